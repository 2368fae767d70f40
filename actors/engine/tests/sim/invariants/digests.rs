use super::{Violation, require};
use crate::keyspace::{BANK, PARTITIONS};
use std::collections::BTreeMap;
use std::ops::ControlFlow;
use troupe_store::partition::PartitionState;
use troupe_store::range::KeyRange;
use troupe_store::segments::Segment;
use troupe_store::{Snapshot, Store, StoreError};

pub(crate) const EXACT: &str = "digests and numbers of rows are those of the rows";

/// Checks a store's partition and segment digests against a full scan of its rows.
pub(crate) fn check(store: &impl Store) -> Result<(), Violation> {
    let failed = |error: StoreError| Violation {
        invariant: EXACT,
        what: error.to_string(),
    };
    let snapshot = store.snapshot().map_err(failed)?;
    let mut segments: BTreeMap<Segment, u64> = BTreeMap::new();
    for partition in PARTITIONS.iter().chain([&*BANK]) {
        let mut rows = 0;
        let mut digest = 0;
        let mut bytes = [0, 0];
        let scanned = snapshot.scan_items(
            partition.hash,
            &KeyRange::all(),
            &mut |sort_key, returned| {
                let one = returned
                    .map(|stored| PartitionState::of(partition.hash, sort_key, &stored.item));
                rows += 1;
                let one = one.unwrap_or_default();
                digest ^= one.digest;
                bytes = [bytes[0] + one.stored_bytes, bytes[1] + one.tombstone_bytes];
                ControlFlow::Continue(())
            },
        );
        scanned.map_err(failed)?;
        *segments.entry(Segment::of(partition.hash)).or_default() ^= digest;
        let stored = snapshot.partition(partition.hash).map_err(failed)?;
        require(EXACT, stored.is_some() == (rows > 0), || {
            format!("{stored:?} is kept of {rows} rows")
        })?;
        let state = stored.map(|stored| stored.state).unwrap_or_default();
        let kept_bytes = [state.stored_bytes, state.tombstone_bytes];
        require(
            EXACT,
            (state.rows, state.digest, kept_bytes) == (rows, digest, bytes),
            || {
                format!(
                    "{state:?} is kept of {rows} rows with {bytes:?} bytes and the digest {digest}"
                )
            },
        )?;
    }
    for (segment, digest) in segments {
        let kept = store.digests().segments(segment.shard)[usize::from(segment.index)];
        require(EXACT, kept == digest, || {
            format!("{segment:?} has {digest}, {kept} is kept")
        })?;
    }
    Ok(())
}
