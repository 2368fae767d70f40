//! The revocation of one user's temporary credentials. It is stored as a K2V item, and also sent
//! directly to the other nodes.

use super::clock_corrections::RevocationDate;
use super::names::{Alias, KeyId};
use super::snapshot::Bucket;
use super::user::User;
use serde::{Deserialize, Serialize};
use std::collections::BTreeSet;
use troupe_base::ids::BucketId;

/// A revocation of the temporary credentials that were issued with one access key, for one bucket
/// and one user (a prefix or a subject).
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Revocation {
    pub key: KeyId,
    /// The user whose credentials are revoked. Revoking a prefix also revokes the credentials for
    /// the prefixes that it covers, with or without a subject.
    pub user: User,
    pub bucket: BucketId,
    /// The aliases that the bucket had at the time of the revocation. Credentials that name one of
    /// these aliases stay revoked even if the alias is moved to another bucket.
    pub aliases: BTreeSet<Alias>,
    /// The time of the revocation. Credentials that were issued up to this time are rejected.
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

    /// Returns whether this revocation covers credentials that refer to their bucket as `name`,
    /// where `bucket` is the bucket that `name` currently resolves to. The caller must check that
    /// the key and the user match.
    pub fn applies_to(&self, name: &str, bucket: Option<BucketId>) -> bool {
        Some(self.bucket) == bucket || self.aliases.iter().any(|alias| alias.as_str() == name)
    }

    /// Adds this revocation to `others`, the existing revocations for the same key and user.
    ///
    /// It is merged with an entry for the same bucket if one of the two dates covers the other. A
    /// bucket therefore normally has one entry, and gets a second entry if a clock correction has
    /// left the first dated in the future.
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
