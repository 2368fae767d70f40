//! The implementation of [`LocalReplica`] that reads the shards of a running node.

use super::replica::{FetchedStates, LocalReplica, ShardSummary, Span};
use std::ops::ControlFlow;
use troupe_base::ids::{ItemKey, Partition, PartitionHash, ShardIndex, SortKey};
use troupe_base::limits::SHARD_SEGMENTS;
use troupe_causality::Context;
use troupe_shard::{ItemState, Register, ReplicaStatus, StoredShards, View};
use troupe_store::idempotency::{IdempotencyRecords, IdempotencySpan};
use troupe_store::partition::item_digest;
use troupe_store::segments::Segment;
use troupe_store::{Snapshot, StoreError, StoredItem, idempotency};

/// The [`LocalReplica`] implementation that reads from a node's shards and store.
pub(crate) struct StoredReplica<S> {
    pub shards: S,
}

impl<S: StoredShards> StoredReplica<S> {
    /// Returns the digest to report to peers in place of `digest`, which covers one item or is the
    /// XOR of many.
    ///
    /// If the shard has lost its clock, the digest is altered so that equal rows appear to differ.
    /// This forces a merge, which is needed because a peer may know that the rows overwrote an
    /// older value that a third replica still stores.
    fn reported_digest(&self, shard: ShardIndex, digest: u64) -> u64 {
        let differs = self.shards.status(shard).is_clockless();
        digest.rotate_left(u32::from(differs))
    }
}

impl<S: StoredShards> LocalReplica for StoredReplica<S> {
    fn status(&self, shard: ShardIndex) -> ReplicaStatus {
        self.shards.status(shard)
    }

    fn register(&self, shard: ShardIndex) -> Register {
        self.shards.register(shard)
    }

    fn newest_idempotency_record_ms(&self, shard: ShardIndex) -> Result<Option<u64>, StoreError> {
        idempotency::newest_ms(&self.shards.store().snapshot()?, shard)
    }

    fn idempotency_records(
        &self,
        shard: ShardIndex,
        span: IdempotencySpan,
        rows_max: usize,
        bytes_max: usize,
    ) -> Result<(IdempotencyRecords, bool), StoreError> {
        idempotency::page(
            &self.shards.store().snapshot()?,
            shard,
            span,
            rows_max,
            bytes_max,
        )
    }

    fn summary(&self, shard: ShardIndex) -> Result<ShardSummary, StoreError> {
        let learned = self.shards.moment(shard);
        let finished = self.shards.finished(shard);

        // Read the writer ids with values in flight both before and after taking the view. A value
        // that was no longer in flight at the first read is in the view. The second read finds the
        // values of a writer id that ended in between.
        let mut in_progress = self.shards.in_progress(shard);
        let View {
            writer, committed, ..
        } = self.shards.view(shard)?;

        // Read the digest last. A commit updates the digests before the shard learns of the commit,
        // so the digest includes everything up to `committed`.
        let digest = self.reported_digest(shard, self.shards.store().digests().shard(shard));
        let may_vote = self.shards.may_vote(shard);
        in_progress.append(&mut self.shards.in_progress(shard));

        Ok(ShardSummary {
            writer,
            committed,
            learned,
            may_vote,
            digest,
            in_progress,
            finished,
        })
    }

    fn items(&self, shard: ShardIndex) -> u64 {
        self.shards.store().digests().buckets().items_of(shard)
    }

    fn segments(&self, shard: ShardIndex) -> Result<Vec<u64>, StoreError> {
        let digests: [u64; SHARD_SEGMENTS] = self.shards.store().digests().segments(shard);
        Ok(digests
            .map(|digest| self.reported_digest(shard, digest))
            .to_vec())
    }

    fn scan(
        &self,
        shard: ShardIndex,
        span: &Span,
        visit: &mut dyn FnMut(ItemKey, u64) -> ControlFlow<()>,
    ) -> Result<(), StoreError> {
        let snapshot = self.shards.view(shard)?.snapshot;
        let segment = Segment {
            shard,
            index: span.segment,
        };

        snapshot.scan_segment(
            segment,
            span.after.as_ref(),
            &mut |partition, name, stored| {
                // Stored keys were validated when they were written.
                let Ok(sort_key) = SortKey::new(name) else {
                    return ControlFlow::Continue(());
                };
                let key = ItemKey {
                    partition,
                    sort_key,
                };
                if span.last.as_ref().is_some_and(|last| key > *last) {
                    return ControlFlow::Break(());
                }

                match item_digest(partition, name, &stored.item) {
                    0 => ControlFlow::Continue(()),
                    digest => visit(key, self.reported_digest(shard, digest)),
                }
            },
        )
    }

    fn digests(&self, shard: ShardIndex, keys: &[ItemKey]) -> Result<Vec<Option<u64>>, StoreError> {
        let snapshot = self.shards.view(shard)?.snapshot;
        let digest = |key: &ItemKey| {
            let item = snapshot.item(key)?;
            let digest = item.map_or(0, |item| {
                item_digest(key.partition, key.sort_key.as_str(), &item)
            });
            Ok((digest != 0).then_some(self.reported_digest(shard, digest)))
        };
        keys.iter().map(digest).collect()
    }

    fn states(
        &self,
        shard: ShardIndex,
        keys: &[ItemKey],
        bytes_max: usize,
    ) -> Result<FetchedStates, StoreError> {
        let view = self.shards.view(shard)?;
        let mut named = None;
        let mut states = Vec::new();
        let mut bytes = 0;

        for key in keys {
            let Some(item) = view.snapshot.item(key)? else {
                states.push(None);
                continue;
            };
            let partition = partition_of(&view.snapshot, &mut named, key.partition)?;
            let state = ItemState::own(partition, key.sort_key.clone(), item.encode().into());

            bytes += state.bytes();
            if bytes > bytes_max && !states.is_empty() {
                break;
            }
            states.push(Some(state));
        }

        Ok(FetchedStates {
            clock: view.clock,
            states,
        })
    }

    fn scan_states(
        &self,
        shard: ShardIndex,
        spans: &[Span],
        visit: &mut dyn FnMut(ItemState) -> ControlFlow<()>,
    ) -> Result<Context, StoreError> {
        let View {
            snapshot, clock, ..
        } = self.shards.view(shard)?;
        let mut named = None;

        // Adjacent spans are read in one scan.
        let adjoin = |a: &Span, b: &Span| {
            a.segment.checked_add(1) == Some(b.segment) && a.last.is_none() && b.after.is_none()
        };
        for spans in spans.chunk_by(adjoin) {
            let (Some(first), Some(last)) = (spans.first(), spans.last()) else {
                continue;
            };
            let segment = |index| Segment { shard, index };
            let segments = segment(first.segment)..=segment(last.segment);

            // Carries an error, or a `Break` from `visit`, out of the scan.
            let mut flow = Ok(ControlFlow::Continue(()));
            snapshot.scan_segments(
                segments,
                first.after.as_ref(),
                &mut |partition, name, stored| {
                    let Ok(sort_key) = SortKey::new(name) else {
                        return ControlFlow::Continue(());
                    };
                    let key = ItemKey {
                        partition,
                        sort_key,
                    };
                    if last.last.as_ref().is_some_and(|last| key > *last) {
                        return ControlFlow::Break(());
                    }
                    let state = state_of(&snapshot, &mut named, key, stored);
                    flow = state.map(|state| state.map_or(ControlFlow::Continue(()), &mut *visit));
                    *flow.as_ref().unwrap_or(&ControlFlow::Break(()))
                },
            )?;

            if flow?.is_break() {
                break;
            }
        }
        Ok(clock)
    }
}

/// Converts a scanned row into an item state. Returns `None` if the item has neither a value nor a
/// tombstone. `named` caches the previous row's partition, to avoid a lookup for each row.
fn state_of(
    snapshot: &impl Snapshot,
    named: &mut Option<Partition>,
    key: ItemKey,
    stored: StoredItem<'_>,
) -> Result<Option<ItemState>, StoreError> {
    let item = stored.item;
    let partition = partition_of(snapshot, named, key.partition)?;
    Ok((item.sibling_count() > 0)
        .then(|| ItemState::own(partition, key.sort_key, item.encode().into())))
}

/// Returns the partition (bucket and partition key) that has the given `hash`. `named` caches the
/// previous result, so the store is read only when the hash changes.
fn partition_of(
    snapshot: &impl Snapshot,
    named: &mut Option<Partition>,
    hash: PartitionHash,
) -> Result<Partition, StoreError> {
    match named {
        Some(partition) if partition.hash == hash => Ok(partition.clone()),
        Some(_) | None => Ok(named.insert(snapshot.partition_of_item(hash)?).clone()),
    }
}
