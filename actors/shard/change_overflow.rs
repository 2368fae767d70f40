//! The changes that were evicted from a full change log. Changes under busy partition key prefixes
//! are dropped first, so that a flood of writes under one prefix does not invalidate the positions
//! of readers of other prefixes.
//!
//! Merges and expiries belong to no tenant, so the busy prefix is determined from the keys
//! themselves.

use std::collections::VecDeque;
use troupe_base::ids::{PartitionKey, SortKey};
use troupe_base::limits::{CHANGE_BYTES_FIXED, CHANGE_SAMPLES, CHANGE_SAMPLES_BUSY};

#[derive(Debug, Default)]
pub(super) struct Overflow {
    /// The retained changes with their log offsets, in ascending order of offset.
    changes: Vec<(u64, (PartitionKey, SortKey))>,
    bytes: usize,
    /// The records of dropped changes, in ascending order of offset. Each is an offset, and a
    /// partition key prefix whose changes before that offset were dropped.
    gaps: VecDeque<(u64, Box<[u8]>)>,
    gap_bytes: usize,
    /// The offset before which changes under any prefix may be missing.
    first: u64,
}

impl Overflow {
    pub(super) fn push(&mut self, offset: u64, change: (PartitionKey, SortKey)) {
        self.bytes += change_bytes(&change);
        self.changes.push((offset, change));
    }

    /// Drops the changes of the busiest prefixes until the remaining changes fit into `bytes_max`,
    /// and then the oldest gap records until those fit into `bytes_max` too. `end` is an offset
    /// after all retained changes.
    pub(super) fn trim(&mut self, bytes_max: usize, end: u64) {
        while self.bytes > bytes_max {
            let prefix = self.busy_prefix();
            self.changes
                .retain(|(_, (key, _))| !key.as_str().as_bytes().starts_with(&prefix));
            self.changes.shrink_to(bytes_max / CHANGE_BYTES_FIXED + 1);

            self.bytes = self
                .changes
                .iter()
                .map(|(_, change)| change_bytes(change))
                .sum();
            self.gap_bytes += CHANGE_BYTES_FIXED + prefix.len();
            self.gaps.push_back((end, prefix));
        }

        // Without the gap record the prefix is unknown, so a change under any prefix may be missing
        // before the gap's end.
        while self.gap_bytes > bytes_max
            && let Some((end, prefix)) = self.gaps.pop_front()
        {
            self.gap_bytes -= CHANGE_BYTES_FIXED + prefix.len();
            self.first = end;
        }
    }

    /// Returns the retained changes from offset `from` onwards, for all prefixes. Returns `None` if
    /// a change under `prefix` may have been dropped from that range.
    pub(super) fn since(
        &self,
        from: u64,
        prefix: &str,
    ) -> Option<&[(u64, (PartitionKey, SortKey))]> {
        // Two prefixes have keys in common if one of them begins with the other.
        let mut later = self.gaps.iter().rev().take_while(|(end, _)| from < *end);
        let has_gap = later.any(|(_, gap)| {
            gap.iter()
                .zip(prefix.as_bytes())
                .all(|(one, other)| one == other)
        });

        let skipped = self.changes.partition_point(|(offset, _)| *offset < from);
        (from >= self.first && !has_gap).then(|| &self.changes[skipped..])
    }

    /// Estimates, from a sample, the longest partition key prefix that many of the retained changes
    /// share. There must be at least one change.
    fn busy_prefix(&self) -> Box<[u8]> {
        // Sample the middle change of each of `CHANGE_SAMPLES` equal parts.
        let sample = |number: usize| {
            let middle = (2 * number + 1) * self.changes.len() / (2 * CHANGE_SAMPLES);
            let (_, (partition_key, _)) = &self.changes[middle];
            partition_key.as_str().as_bytes()
        };
        let mut samples: [&[u8]; CHANGE_SAMPLES] = std::array::from_fn(sample);
        samples.sort_unstable();

        // Narrow the window a second time, to exclude an unrelated key that merely sorts next to
        // the keys of the busy prefix.
        let run = closest(&samples, CHANGE_SAMPLES_BUSY);
        shared_prefix(closest(run, CHANGE_SAMPLES_BUSY / 2)).into()
    }
}

/// Returns the memory in bytes that one change uses in a change log or in its overflow.
pub(super) fn change_bytes((partition_key, sort_key): &(PartitionKey, SortKey)) -> usize {
    CHANGE_BYTES_FIXED + partition_key.as_str().len() + sort_key.as_str().len()
}

/// Returns the window of `count` adjacent keys that has the longest common prefix. `keys` must be
/// sorted.
fn closest<'k>(keys: &'k [&'k [u8]], count: usize) -> &'k [&'k [u8]] {
    keys.windows(count)
        .max_by_key(|run| shared_prefix(run).len())
        .unwrap_or(keys)
}

/// Returns the longest common prefix of `keys`, which must be sorted and not empty.
fn shared_prefix<'k>(keys: &[&'k [u8]]) -> &'k [u8] {
    let low = keys[0];
    let high = keys[keys.len() - 1];
    let shared = low.iter().zip(high).take_while(|(one, other)| one == other);
    &low[..shared.count()]
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    fn filled(keys: impl IntoIterator<Item = String>, bytes_max: usize) -> Overflow {
        let mut overflow = Overflow::default();
        for (offset, key) in (0..).zip(keys) {
            overflow.push(
                offset,
                (PartitionKey::new(&key).unwrap(), SortKey::new("s").unwrap()),
            );
            overflow.trim(bytes_max, offset + 1);
            assert!(overflow.bytes <= bytes_max && overflow.gap_bytes <= bytes_max);
        }
        overflow
    }

    #[test]
    fn four_users_who_flood_many_partitions_lose_only_their_own_changes() {
        let flood = (0..20_000)
            .map(|number| format!("u/{}/{number}", ["a", "annie", "b", "c"][number % 4]));
        let overflow = filled(std::iter::once("u/ann/x".to_owned()).chain(flood), 64 << 10);
        assert_eq!(overflow.since(0, "u/ann/").unwrap()[0].0, 0);
        assert_eq!(
            ["", "u/", "u/annie/"].map(|prefix| overflow.since(0, prefix)),
            [None; 3]
        );
    }

    proptest! {
        #[test]
        fn a_position_that_is_continued_misses_no_change_under_its_prefix(
            keys in prop::collection::vec("[abé]{1,3}", 0..60),
            prefix in "[abé]{0,3}",
            from in 0_usize..60,
        ) {
            if let Some(kept) = filled(keys.clone(), 800).since(from as u64, &prefix) {
                let kept = kept.iter().map(|(_, (key, _))| key.as_str()).filter(|key| key.starts_with(&prefix));
                prop_assert!(kept.eq(keys.iter().skip(from).filter(|key| key.starts_with(&prefix))));
            }
        }
    }
}
