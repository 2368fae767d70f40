//! Revocations of temporary credentials. The cluster does not know which credentials exist or when they expire, so a
//! revocation can never be dropped.
//!
//! A key has a fixed number of slots, each one row. When all are taken, a new revocation displaces the oldest, which from
//! then on applies to every prefix of the key. Its time stays in the same row, so no order of gossip lifts it.
//!
//! A user can make its backend revoke, by signing out. [`Revocations::wait_ms`] keeps a flood of that from displacing young revocations.

use super::limits::{PACED_REVOCATIONS_MAX, REVOCATION_KEPT_MS, REVOCATION_PACE_MS, UNPACED_REVOCATIONS_MAX};
use super::names::Alias;
use serde::{Deserialize, Serialize};
use std::collections::BTreeSet;
use troupe_base::ids::{BucketId, PartitionKey};

/// Ends a key's temporary credentials for exactly one prefix of one bucket.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Debug, Serialize, Deserialize)]
pub struct Revocation {
    /// `None` for the credentials for all partitions.
    pub prefix: Option<PartitionKey>,
    pub bucket: BucketId,
    /// The names that it had. Credentials with one of them stay revoked if the name goes to another bucket.
    pub aliases: BTreeSet<Alias>,
    /// The latest time of issue that is refused, in milliseconds since 1970.
    pub up_to_ms: u64,
    /// The latest `up_to_ms` of the revocations that had this slot before.
    pub displaced_ms: Option<u64>,
}

impl Revocation {
    /// The prefix; empty for all partitions.
    pub fn prefix(&self) -> &str {
        self.prefix.as_ref().map_or("", PartitionKey::as_str)
    }

    /// Adds it to `slots` and returns its slot. Whatever the slots refused before, they still refuse.
    pub(super) fn add_to(mut self, slots: &mut Vec<Revocation>, slots_max: usize) -> usize {
        let same = slots.iter().position(|old| old.prefix == self.prefix && old.bucket == self.bucket);
        let oldest = || (0..slots.len()).min_by_key(|slot| slots[*slot].up_to_ms);
        let Some(slot) = same.or_else(|| if slots.len() < slots_max { None } else { oldest() }) else {
            slots.push(self);
            return slots.len() - 1;
        };
        let old = &mut slots[slot];
        self.displaced_ms = self.displaced_ms.max(old.displaced_ms);
        if same.is_some() {
            self.up_to_ms = self.up_to_ms.max(old.up_to_ms);
            self.aliases.append(&mut old.aliases);
        } else {
            self.displaced_ms = self.displaced_ms.max(Some(old.up_to_ms));
        }
        *old = self;
        slot
    }
}

/// All revocations of one key.
#[derive(Clone, Debug, Default)]
pub struct Revocations {
    by_prefix: Vec<Revocation>,
    all_up_to_ms: Option<u64>,
}

impl Revocations {
    /// Whether credentials are revoked. They call their bucket `name`, which now means `bucket`.
    pub fn covers(&self, name: &str, bucket: Option<BucketId>, prefix: &str, issued_ms: u64) -> bool {
        let first = self.by_prefix.partition_point(|revocation| revocation.prefix() < prefix);
        let names_bucket = |revocation: &Revocation| {
            Some(revocation.bucket) == bucket || revocation.aliases.iter().any(|alias| alias.as_str() == name)
        };
        Some(issued_ms) <= self.all_up_to_ms
            || self.by_prefix[first..]
                .iter()
                .take_while(|revocation| revocation.prefix() == prefix)
                .any(|revocation| issued_ms <= revocation.up_to_ms && names_bucket(revocation))
    }

    /// How long the key has to wait from `now_ms` before it may ask for another revocation. `None` if it may do so now.
    pub fn wait_ms(&self, now_ms: u64) -> Option<u64> {
        let ages = self.by_prefix.iter().map(|revocation| now_ms.saturating_sub(revocation.up_to_ms));
        let mut young: Vec<u64> = ages.filter(|age| *age < REVOCATION_KEPT_MS).collect();
        if young.len() < UNPACED_REVOCATIONS_MAX {
            return None;
        }
        let (_, age, _) = young.select_nth_unstable(PACED_REVOCATIONS_MAX - 1);
        REVOCATION_PACE_MS.checked_sub(*age).filter(|wait| *wait > 0)
    }

    /// The revocations, ordered by prefix.
    pub fn as_slice(&self) -> &[Revocation] {
        &self.by_prefix
    }

    /// The latest time of issue that is refused for every prefix, if revocations were displaced.
    pub fn all_up_to_ms(&self) -> Option<u64> {
        self.all_up_to_ms
    }
}

impl FromIterator<Revocation> for Revocations {
    fn from_iter<I: IntoIterator<Item = Revocation>>(revocations: I) -> Revocations {
        let mut by_prefix: Vec<Revocation> = revocations.into_iter().collect();
        by_prefix.sort_by(|left, right| left.prefix().cmp(right.prefix()));
        let all_up_to_ms = by_prefix.iter().filter_map(|revocation| revocation.displaced_ms).max();
        Revocations { by_prefix, all_up_to_ms }
    }
}
