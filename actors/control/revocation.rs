//! The revocation of one user's temporary credentials. It is stored as an item, and sent to the
//! other nodes.

use super::clock_corrections::RevocationDate;
use super::names::{Alias, KeyId};
use super::snapshot::Bucket;
use super::user::User;
use serde::{Deserialize, Serialize};
use std::collections::BTreeSet;
use troupe_base::ids::BucketId;

/// Ends a key's temporary credentials for exactly one prefix or subject of one bucket.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Revocation {
    pub key: KeyId,
    /// Whose credentials it ends. A prefix includes those that also have a subject.
    pub user: User,
    pub bucket: BucketId,
    /// The names that it had. Credentials with one of them stay revoked if the name goes to another
    /// bucket.
    pub aliases: BTreeSet<Alias>,
    /// Credentials that were issued until then are refused.
    pub date: RevocationDate,
}

impl Revocation {
    pub fn new(key: KeyId, user: User, bucket: &Bucket, date: RevocationDate) -> Revocation {
        let local = bucket
            .local_aliases
            .iter()
            .filter(|(owner, _)| *owner == key)
            .map(|(_, alias)| alias);
        let aliases = local.chain(&bucket.global_aliases).cloned().collect();
        Revocation {
            key,
            user,
            bucket: bucket.id,
            aliases,
            date,
        }
    }

    /// Whether it applies to credentials of its key and user that call their bucket `name`, which
    /// now means `bucket`.
    pub fn applies_to(&self, name: &str, bucket: Option<BucketId>) -> bool {
        Some(self.bucket) == bucket || self.aliases.iter().any(|alias| alias.as_str() == name)
    }

    /// Adds it to the others of its key and user. They have one for each bucket, and one more
    /// after a correction of the clocks has left that one in the future.
    pub fn add_to(mut self, others: &mut Vec<Revocation>) {
        let can_merge = |other: &&mut Revocation| {
            let are_ordered = self.date.includes(other.date) || other.date.includes(self.date);
            other.bucket == self.bucket && are_ordered
        };
        let Some(same) = others.iter_mut().find(can_merge) else {
            return others.push(self);
        };
        if self.date.includes(same.date) {
            same.date = self.date;
        }
        same.aliases.append(&mut self.aliases);
    }
}
