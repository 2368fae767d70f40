//! The hash by which two replicas compare their states of an item.

use super::Dot;
use super::item::{Item, Value};
use troupe_base::mutation::{Mutation, is_on};

impl Item<'_> {
    /// A hash of the live dots and of which of them are tombstones; 0 without any, as for an item without a row.
    ///
    /// Contexts are omitted: equal contexts do not imply equal states, and equal states may have different contexts
    /// because clocks differ. Values are omitted because a dot identifies its value. Nodes exchange this hash, so it
    /// must never change. It is unkeyed because clients do not choose dots.
    ///
    /// Reads compare this hash. It tells an expired value from one that is still stored, as it tells any deletion from
    /// the value before it.
    pub fn state_hash(&self) -> u64 {
        self.hash_with(self.siblings(), is_deleted)
    }

    /// Like [`Item::state_hash`], of the siblings that a reader is shown.
    pub(super) fn shown_hash(&self) -> u64 {
        self.hash_with(self.shown_siblings(), is_deleted)
    }

    /// Like [`Item::state_hash`], but of each value as it was written, with its time of expiry. It does not change when
    /// a value expires, so anti-entropy finds no difference between replicas that delete it at different moments.
    pub fn written_hash(&self) -> u64 {
        self.hash_with(self.siblings(), |value| match value {
            Value::Bytes(_) => 0,
            Value::Tombstone => 1,
            Value::Expiring(_, expiry) | Value::Expired(expiry) => 2 + expiry.unix_ms(),
        })
    }

    fn hash_with<'v>(
        &self,
        siblings: impl Iterator<Item = (Dot, &'v Value<'v>)>,
        kind: impl Fn(&Value<'_>) -> u64,
    ) -> u64 {
        let mut hash = 0;
        if is_on(Mutation::ContextTakenForState) {
            return self
                .branches()
                .iter()
                .fold(0, |hash, branch| mixed(mixed(hash, branch.writer.0), branch.seen));
        }
        for (dot, value) in siblings {
            hash = mixed(hash, dot.writer.0);
            hash = mixed(hash, dot.time);
            hash = mixed(hash, kind(value));
        }
        hash
    }
}

fn is_deleted(value: &Value<'_>) -> u64 {
    u64::from(value.bytes().is_none())
}

/// Mixes one word into the hash with the finaliser of `SplitMix64` (Steele, Lea, Flood: "Fast Splittable Pseudorandom
/// Number Generators", 2014, after Stafford's variant 13).
fn mixed(hash: u64, word: u64) -> u64 {
    let mut z = (hash ^ word).wrapping_add(0x9e37_79b9_7f4a_7c15);
    z = (z ^ (z >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
    z = (z ^ (z >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
    z ^ (z >> 31)
}
