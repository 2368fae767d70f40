//! The revocation of one user's temporary credentials. It is stored as an item, and sent to the
//! other nodes.

use super::names::{Alias, KeyId};
use super::snapshot::Bucket;
use serde::{Deserialize, Serialize};
use std::collections::BTreeSet;
use troupe_base::ids::{BucketId, PartitionKey};

/// Ends a key's temporary credentials for exactly one prefix of one bucket.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Revocation {
    pub key: KeyId,
    /// `None` for the credentials for all partitions.
    pub prefix: Option<PartitionKey>,
    pub bucket: BucketId,
    /// The names that it had. Credentials with one of them stay revoked if the name goes to another
    /// bucket.
    pub aliases: BTreeSet<Alias>,
    /// The latest time of issue that is refused, in milliseconds since 1970.
    pub up_to_ms: u64,
}

impl Revocation {
    pub fn new(
        key: KeyId,
        prefix: Option<PartitionKey>,
        bucket: &Bucket,
        up_to_ms: u64,
    ) -> Revocation {
        let local = bucket
            .local_aliases
            .iter()
            .filter(|(owner, _)| *owner == key)
            .map(|(_, alias)| alias);
        let aliases = local.chain(&bucket.global_aliases).cloned().collect();
        Revocation {
            key,
            prefix,
            bucket: bucket.id,
            aliases,
            up_to_ms,
        }
    }

    /// Whether it ends credentials of its key and prefix. They call their bucket `name`, which now
    /// means `bucket`.
    pub fn covers(&self, name: &str, bucket: Option<BucketId>, issued_ms: u64) -> bool {
        let is_named = || self.aliases.iter().any(|alias| alias.as_str() == name);
        issued_ms <= self.up_to_ms && (Some(self.bucket) == bucket || is_named())
    }

    /// Adds it to the others of its key and prefix, which have one for each bucket.
    pub fn add_to(mut self, others: &mut Vec<Revocation>) {
        let Some(same) = others.iter_mut().find(|other| other.bucket == self.bucket) else {
            return others.push(self);
        };
        same.up_to_ms = same.up_to_ms.max(self.up_to_ms);
        same.aliases.append(&mut self.aliases);
    }
}
