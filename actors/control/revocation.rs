//! Revocations of temporary credentials. The cluster does not know which credentials exist or when they expire, so a
//! revocation can never be dropped.
//!
//! A key has a fixed number of slots, each one row. When all are taken, a new revocation displaces an old one, whose time stays
//! in the same row. Credentials up to that time are looked up in the key's *archive*, which is stored like items. If the
//! displaced revocation is not archived, they are refused. So no order of gossip lifts a revocation.
//!
//! A displaced time that lay in the future would refuse new credentials too, so such a revocation keeps its slot.

use super::limits::KEY_REVOCATIONS_MAX;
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
    /// The latest `up_to_ms` of the revocations that had this slot before, and are not archived.
    pub displaced_ms: Option<u64>,
    /// The same for the archived ones.
    pub archived_ms: Option<u64>,
    /// Whether the key's archive has this one.
    pub is_archived: bool,
    /// Its position in the order of the key's revocations, which the decree assigns.
    pub serial: u64,
}

impl Revocation {
    /// The prefix; empty for all partitions.
    pub fn prefix(&self) -> &str {
        self.prefix.as_ref().map_or("", PartitionKey::as_str)
    }

    /// The revocation for a cluster that lacks the archive. It refuses at least as much.
    #[must_use]
    pub fn without_archive(self) -> Revocation {
        let displaced_ms = self.displaced_ms.max(self.archived_ms);
        Revocation { displaced_ms, archived_ms: None, is_archived: false, serial: 0, ..self }
    }

    /// Adds it to `slots` and returns its slot. Whatever the slots and the archive refused before, they still refuse.
    /// It takes up to twice `slots_max`, if it would otherwise displace a time after `now_ms`.
    pub fn add_to(mut self, slots: &mut Vec<Revocation>, slots_max: usize, now_ms: u64) -> usize {
        self.serial = slots.iter().map(|old| old.serial + 1).max().unwrap_or(0);
        let same = slots.iter().position(|old| old.prefix == self.prefix && old.bucket == self.bucket);
        let oldest = || {
            // Archived ones go first, but stay for half a round of the slots: see `Revocations::may_have_dropped`.
            let is_archived = slots.iter().filter(|old| old.is_archived).count() > slots_max / 2;
            let has_stayed = |old: &Revocation| self.serial - old.serial > slots_max as u64 / 2;
            let may_go =
                |old: &Revocation| old.is_archived == is_archived && (!is_archived || has_stayed(old));
            let candidates = slots.iter().enumerate().filter(|(_, old)| may_go(old));
            let (slot, old) = candidates.min_by_key(|(_, old)| (old.up_to_ms, old.serial))?;
            (old.up_to_ms <= now_ms || slots.len() / 2 >= slots_max).then_some(slot)
        };
        let Some(slot) = same.or_else(|| if slots.len() < slots_max { None } else { oldest() }) else {
            slots.push(self);
            return slots.len() - 1;
        };
        let old = &mut slots[slot];
        self.displaced_ms = self.displaced_ms.max(old.displaced_ms);
        self.archived_ms = self.archived_ms.max(old.archived_ms);
        if same.is_some() {
            self.is_archived &= old.is_archived;
            self.up_to_ms = self.up_to_ms.max(old.up_to_ms);
            self.aliases.append(&mut old.aliases);
        } else if old.is_archived {
            self.archived_ms = self.archived_ms.max(Some(old.up_to_ms));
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
    archived_up_to_ms: Option<u64>,
    serial: u64,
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

    /// Whether a revocation that only the archive has may cover credentials of this time.
    pub fn needs_archive(&self, issued_ms: u64) -> bool {
        Some(issued_ms) <= self.archived_up_to_ms
    }

    /// The highest [`Revocation::serial`].
    pub fn serial(&self) -> u64 {
        self.serial
    }

    /// Whether a revocation that came after `serial` may have been left to the archive already.
    pub fn may_have_dropped(&self, serial: u64) -> bool {
        self.serial.saturating_sub(serial) >= u64::from(KEY_REVOCATIONS_MAX / 2)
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
        let archived_up_to_ms = by_prefix.iter().filter_map(|revocation| revocation.archived_ms).max();
        let serial = by_prefix.iter().map(|revocation| revocation.serial).max().unwrap_or(0);
        Revocations { by_prefix, all_up_to_ms, archived_up_to_ms, serial }
    }
}
