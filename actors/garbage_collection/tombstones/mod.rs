//! Garbage collection of tombstones.
//!
//! A pass scans the partitions that contain tombstones, shard by shard. Collecting a tombstone
//! takes two passes. In the first pass, the shard durably raises its *collection horizon*, the
//! sequence number up to which tombstones may be removed, and begins to reject older seen markers.
//! The second pass removes the rows.

mod core;

pub(crate) use self::core::{Sweep, TombstoneAges};

use actix::ArbiterHandle;
use std::time::Duration;
use troupe_base::clock::monotonic_now;
use troupe_base::ids::{NodeId, ShardIndex};
use troupe_base::job;
use troupe_base::job::Progress;
use troupe_base::limits::{
    TOMBSTONE_DELAY_FACTOR, TOMBSTONE_PASS_INTERVAL_MS, TOMBSTONE_PASSES_PER_DELAY,
};
use troupe_base::process::used_shards;
use troupe_control::layout::CurrentLayout;
use troupe_shard::{Removal, Shards};
use troupe_store::SequenceNumber;

/// The dependencies and settings of the tombstone collector.
pub struct CollectorParts {
    pub node: NodeId,
    pub shards: Shards,
    /// A function that returns the current cluster layout.
    pub layout: CurrentLayout,
    /// The minimum age that a tombstone must reach before it is collected.
    pub delay: Duration,
}

/// Counters of tombstone collection.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct CollectionProgress {
    /// The number of tombstone rows removed since the node started.
    pub forgotten: u64,
    /// The number of tombstones that the current or last pass could not collect, because they are
    /// too young or the shard clock does not cover them yet.
    pub kept: u64,
    /// The number of passes over all shards that have begun since the node started.
    pub passes: u64,
    /// The number of shards that the current pass has finished, or `None` between passes.
    pub shards: Option<usize>,
}

/// Spawns the periodic tombstone collection on `arbiter`, and returns a handle to its statistics.
/// The task blocks the arbiter's thread while it reads the store.
pub fn start(parts: CollectorParts, arbiter: &ArbiterHandle) -> Progress<CollectionProgress> {
    let progress = Progress::default();
    let reported = progress.clone();
    let [shortest, longest] = TOMBSTONE_PASS_INTERVAL_MS.map(Duration::from_millis);
    let interval = (parts.delay / TOMBSTONE_PASSES_PER_DELAY).clamp(shortest, longest);
    let mut ages: Vec<_> = ShardIndex::all()
        .map(|_| TombstoneAges::default())
        .collect();
    arbiter.spawn(job::every(interval, async move || {
        pass(&parts, &mut ages, &reported).await;
    }));
    progress
}

/// Runs one pass of tombstone collection over all shards of which this node is a replica, and
/// publishes the progress in `reported`. If a shard fails, logs a warning and continues.
async fn pass(
    parts: &CollectorParts,
    ages: &mut [TombstoneAges],
    reported: &Progress<CollectionProgress>,
) {
    let before = reported.get();
    let mut progress = CollectionProgress {
        kept: 0,
        passes: before.passes + 1,
        ..before
    };

    for shard in used_shards() {
        progress.shards = Some(shard.index());
        *reported.lock() = progress;

        let layout = (parts.layout)();
        if !layout.is_replica(parts.node, shard) {
            continue;
        }
        let is_sole_replica = layout.is_sole_replica(parts.node, shard);
        // Holding the layout during the sweep would delay a layout change.
        drop(layout);

        let ages = &mut ages[shard.index()];
        if let Err(error) = sweep(parts, shard, is_sole_replica, ages, &mut progress).await {
            log::warn!("shard {shard}: cannot collect its tombstones in this pass: {error}");
        }
    }

    progress.shards = None;
    *reported.lock() = progress;
}

async fn sweep(
    parts: &CollectorParts,
    shard: ShardIndex,
    is_sole_replica: bool,
    ages: &mut TombstoneAges,
    progress: &mut CollectionProgress,
) -> Result<(), String> {
    // A tombstone is old enough if its sequence number, which follows the wall clock, is at least
    // `delay` in the past, or if a sweep saw the tombstone at least `delay` ago.
    let delay_ms = u64::try_from(parts.delay.as_millis()).unwrap_or(u64::MAX);
    let now = parts.shards.time().now().deletes_upto;
    let by_time = SequenceNumber(now.0.saturating_sub(delay_ms));
    let upto = by_time.max(ages.old_upto(monotonic_now()));

    let mut newest = SequenceNumber(0);
    let mut next = SequenceNumber(0);
    let mut sweep = Sweep::new(&parts.shards, shard, upto).map_err(|error| error.to_string())?;
    loop {
        let began = monotonic_now();
        let page = sweep
            .next_page(&parts.shards)
            .map_err(|error| error.to_string())?;
        progress.kept += page.kept;
        newest = newest.max(page.newest);
        next = next.max(page.next);

        if !page.rows.is_empty() {
            let rows = page.rows.len() as u64;
            let removed = parts.shards.remove(shard, Removal::Collected, page.rows);
            removed.await.map_err(|error| error.with_source())?;
            progress.forgotten += rows;
        }
        if page.overdue > 0 {
            let read_set = (parts.layout)().read_set(shard).clone();
            // An error only means that the shard has stopped.
            let _ = parts
                .shards
                .report_overdue(shard, page.overdue, read_set)
                .await;
        }

        if page.is_last {
            break;
        }
        job::rest(began, TOMBSTONE_DELAY_FACTOR).await;
    }

    if let Some(old_at) = monotonic_now().checked_add(parts.delay) {
        ages.note(newest, old_at);
    }

    // Raise the collection horizon to cover what the next pass may remove. A sole replica runs no
    // anti-entropy repairs, so it also uses this call to close its ended writer ids.
    if next > SequenceNumber(0) || is_sole_replica {
        // An error only means that the shard has stopped.
        let _ = parts
            .shards
            .allow_collection(shard, next, is_sole_replica)
            .await;
    }
    Ok(())
}
