//! Finds the tombstones that may be collected, a page at a time.

use std::ops::ControlFlow;
use std::time::Instant;
use troupe_base::ids::{Partition, PartitionHash, ShardIndex, SortKey, WriterId};
use troupe_base::knob::Knob;
use troupe_base::limits::{ANTI_ENTROPY_REMOVED_ROWS, TOMBSTONE_STEP_ROWS};
use troupe_shard::StoredShards;
use troupe_shard::may_collect;
use troupe_store::range::KeyRange;
use troupe_store::{SequenceNumber, Snapshot, StoreError};

/// The result of scanning one page of rows in a [`Sweep`].
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub(crate) struct SweepPage {
    /// The highest sequence number of any tombstone in this page.
    pub newest: SequenceNumber,
    /// The keys of the tombstone rows that can be removed now.
    pub rows: Vec<(Partition, SortKey)>,
    /// The highest sequence number of the tombstones that can be removed in the next pass, once the
    /// collection horizon is raised to this number. Zero if there are no such tombstones.
    pub next: SequenceNumber,
    /// The number of tombstone rows that may not be collected yet.
    pub kept: u64,
    /// The highest dot time of a conditional write among the tombstones that are old enough but not
    /// yet covered by the shard clock. Zero if there is no such tombstone, or if this replica is
    /// not in sync.
    pub overdue: u64,
    /// Whether the sweep has finished.
    pub is_last: bool,
}

/// Measures the age of a shard's tombstones with the monotonic clock.
///
/// Sequence numbers normally show the age because they follow the wall clock, but they stay in the
/// future after a clock has been ahead.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct TombstoneAges {
    old_upto: SequenceNumber,
    /// A sequence number that a sweep has seen, and the monotonic time at which tombstones up to
    /// that number become old enough to collect.
    aging: Option<(SequenceNumber, Instant)>,
}

impl TombstoneAges {
    /// Records that tombstones with sequence numbers up to `newest` become old enough to collect at
    /// `old_at`. Does nothing while an earlier record is still waiting for its time.
    pub(crate) fn note(&mut self, newest: SequenceNumber, old_at: Instant) {
        if newest > self.old_upto {
            self.aging.get_or_insert((newest, old_at));
        }
    }

    /// Returns the sequence number up to which tombstones are old enough to collect at `now`.
    pub(crate) fn old_upto(&mut self, now: Instant) -> SequenceNumber {
        if let Some((sequence_number, _)) = self.aging.take_if(|(_, old_at)| *old_at <= now) {
            debug_assert!(
                sequence_number > self.old_upto,
                "an old tombstone stays old"
            );
            self.old_upto = sequence_number;
        }
        self.old_upto
    }
}

/// A cursor that scans one shard for tombstones that can be collected.
#[derive(Clone, Debug)]
pub(crate) struct Sweep {
    shard: ShardIndex,
    /// The highest sequence number of the tombstones that this pass may remove. Tombstones above it
    /// and up to `upto` must wait for the next pass.
    collectable_upto: SequenceNumber,
    upto: SequenceNumber,
    /// The last partition that was visited.
    after: Option<PartitionHash>,
    /// The partition that is being scanned, and the range of its sort keys that remains to be
    /// scanned.
    current: Option<(Partition, KeyRange)>,
}

impl Sweep {
    /// Creates a sweep of `shard` for tombstones whose sequence number is at most `upto`. Reads the
    /// shard's stored collection horizon, which limits what this sweep may remove.
    pub(crate) fn new(
        shards: &impl StoredShards,
        shard: ShardIndex,
        upto: SequenceNumber,
    ) -> Result<Sweep, StoreError> {
        let meta = match shards.store().snapshot()?.shard_meta(shard) {
            // A salvage marks the metadata row as corrupt, and the mark remains until the shard
            // rewrites that row.
            Err(StoreError::Corrupt { .. }) if shards.status(shard).is_clockless() => None,
            meta => meta?,
        };
        let announced = meta.map_or(SequenceNumber(0), |meta| meta.collected_upto);
        Ok(Sweep {
            shard,
            collectable_upto: announced.min(upto),
            upto,
            after: None,
            current: None,
        })
    }

    /// Scans up to [`TOMBSTONE_STEP_ROWS`] further partition and item rows, and returns the
    /// tombstones found. Stops early once it has a full batch of rows to remove.
    pub(crate) fn next_page(
        &mut self,
        shards: &impl StoredShards,
    ) -> Result<SweepPage, StoreError> {
        let totals = shards.store().digests().buckets();
        if !totals.has_tombstones(self.shard) {
            return Ok(SweepPage {
                is_last: true,
                ..SweepPage::default()
            });
        }

        let view = shards.view(self.shard)?;

        let mut page = SweepPage::default();
        let mut rows_left = Knob::TombstoneStepRows.or(TOMBSTONE_STEP_ROWS);
        while rows_left > 0 && page.rows.len() < ANTI_ENTROPY_REMOVED_ROWS {
            let Some((partition, rest)) = &mut self.current else {
                self.next_partition(&view.snapshot, &mut rows_left)?;
                if self.current.is_none() && rows_left > 0 {
                    page.is_last = true;
                    break;
                }
                continue;
            };

            let mut last = None;
            view.snapshot
                .scan_items(partition.hash, rest, &mut |name, stored| {
                    rows_left -= 1;
                    if let Ok(sort_key) = SortKey::new(name)
                        && stored.item.is_tombstone()
                    {
                        page.newest = page.newest.max(stored.changed);
                        let is_old = stored.changed <= self.upto;
                        let is_announced = stored.changed <= self.collectable_upto;

                        if !may_collect(&stored.item, stored.changed, self.upto, &view.clock) {
                            page.kept += 1;
                            if is_old && shards.may_vote(self.shard) {
                                let time = stored.item.newest_time_of(WriterId::REGISTER);
                                page.overdue = page.overdue.max(time);
                            }
                        } else if is_announced {
                            page.rows.push((partition.clone(), sort_key));
                        } else {
                            page.next = page.next.max(stored.changed);
                        }
                    }

                    if rows_left > 0 && page.rows.len() < ANTI_ENTROPY_REMOVED_ROWS {
                        return ControlFlow::Continue(());
                    }
                    last = Some(name.to_owned());
                    ControlFlow::Break(())
                })?;

            match last {
                Some(last) => rest.pass(&last),
                None => self.current = None,
            }
        }

        debug_assert!(
            page.rows.len() <= ANTI_ENTROPY_REMOVED_ROWS,
            "a removal is bounded"
        );
        // A higher collection horizon would expire seen markers that have not missed any deletion.
        debug_assert!(
            page.next <= self.upto.min(page.newest),
            "the horizon rises only to an old tombstone"
        );
        self.assert_invariants();
        Ok(page)
    }

    fn assert_invariants(&self) {
        debug_assert!(
            self.collectable_upto <= self.upto,
            "only old tombstones are collected"
        );
        debug_assert!(
            self.current
                .as_ref()
                .is_none_or(|(partition, _)| self.after == Some(partition.hash)),
            "a sweep resumes after its current partition"
        );
    }

    /// Advances to the next partition that contains tombstones, and stores it in `self.current`.
    /// Decrements `rows_left` for each partition visited, and stops when it reaches zero.
    fn next_partition(
        &mut self,
        snapshot: &impl Snapshot,
        rows_left: &mut usize,
    ) -> Result<(), StoreError> {
        snapshot.scan_shard_partitions(self.shard, self.after, &mut |stored| {
            *rows_left -= 1;
            self.after = Some(stored.partition.hash);
            if stored.state.rows > stored.state.counters.entries {
                self.current = Some((stored.partition, KeyRange::all()));
            }
            let continues = self.current.is_none() && *rows_left > 0;
            if continues {
                ControlFlow::Continue(())
            } else {
                ControlFlow::Break(())
            }
        })
    }
}
