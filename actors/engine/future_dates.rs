//! Undoes the dates that a clock which was ahead has given to revocations, values and jobs.
//!
//! A time to live, a delay or a lease that exists cannot start in the future. If its dates say
//! that it does, it starts now. It has really started earlier, so it is never cut short.
//!
//! That holds only if the clock is right now. So durations are restarted on an operator's command
//! alone, whereas a correction, which rewrites nothing, may be recorded on a node's own evidence.

use super::Engine;
use std::collections::BTreeMap;
use std::ops::ControlFlow;
use std::sync::Arc;
use std::time::{Duration, Instant};
use tokio::time::sleep;
use troupe_base::clock::{WallMs, monotonic_now, wall_now};
use troupe_base::ids::{Partition, PartitionHash, ShardIndex, SortKey};
use troupe_base::job;
use troupe_base::limits::{
    CLOCK_OFF_MS, DECREE_STAGGER_MS, EXPIRY_UNIX_MS_MAX, JOB_DELAY_MS_MAX, SORT_KEY_BYTES_MAX,
};
use troupe_causality::Context;
use troupe_control::{Command, ControlError};
use troupe_garbage_collection::expiries::ExpiryPass;
use troupe_quorum::message::transaction::{
    ItemAction, ItemOperation, JobKey, RequeueReason, Transaction, TransactionBody,
};
use troupe_shard::{ItemState, States, WriteError};
use troupe_store::range::KeyRange;
use troupe_store::schedule::{ScheduleKey, still_scheduled};
use troupe_store::{Snapshot, StoreError, StoreSnapshot};

/// How many pauses of [`DECREE_STAGGER_MS`] a node leaves each one before it to record a
/// correction. A decree takes three commits, which may last a second each on slow disks.
const PAUSES_PER_TURN: usize = 3;

/// After so many pauses a node proposes the correction itself.
const PAUSES_MAX: usize = 10;

/// Partitions or jobs that are read from one snapshot.
const PAGE_ROWS: usize = 512;

/// The pause after a pass that has failed. A peer's corrected clock is believed within it.
const RETRY_BACKOFF: Duration = Duration::from_secs(5);

/// Further passes after a failure. They leave an operator five minutes to confirm the other nodes.
const RETRIES_MAX: usize = 60;

impl Engine {
    /// Has the cluster record that its clocks were set right, and show `now`.
    ///
    /// # Errors
    /// Neither this node nor another one is known to have recorded it.
    pub async fn record_clock_correction(&self, now: WallMs) -> Result<(), ControlError> {
        let known = self.control.snapshot().clock_corrections.count();
        let is_recorded = || {
            let snapshot = self.control.snapshot();
            snapshot.clock_corrections.has_recorded(known, now.0)
        };

        // All nodes come here at once, and their ballots would preempt each other. So they take
        // turns, and most find the work done.
        let rank = self.control.snapshot().voters.range(..self.node).count();
        for _ in 0..PAUSES_MAX.min(rank * PAUSES_PER_TURN) {
            sleep(Duration::from_millis(DECREE_STAGGER_MS)).await;
            if is_recorded() {
                return Ok(());
            }
        }

        let command = Command::RecordClockCorrection {
            known,
            now_ms: now.0,
        };
        match self.control.change(command).await {
            Err(_) if is_recorded() => Ok(()),
            result => result,
        }
    }

    /// Restarts the times to live, delays and leases in this node's store that start in the future.
    /// That runs in the background, and logs its result.
    ///
    /// Call it only when an operator has just confirmed this node's clock.
    pub fn restart_future_durations(&self) {
        let search = FutureDateSearch {
            engine: self.clone(),
            confirmed: wall_now(),
            began: monotonic_now(),
            restarted: 0,
        };

        self.background_thread.spawn(search.run());
    }
}

/// The search of one node's store.
struct FutureDateSearch {
    engine: Engine,
    /// The time that the operator has confirmed, at the moment `began`.
    confirmed: WallMs,
    began: Instant,
    restarted: usize,
}

#[derive(Debug, thiserror::Error)]
enum FutureDateError {
    #[error("the cluster's time is not the one that was confirmed")]
    OtherTime,
    #[error(transparent)]
    Store(#[from] StoreError),
    #[error(transparent)]
    Write(#[from] WriteError),
}

impl FutureDateSearch {
    async fn run(mut self) {
        let mut result = self.pass().await;
        for _ in 0..RETRIES_MAX {
            if result.is_ok() {
                break;
            }
            sleep(RETRY_BACKOFF).await;
            result = self.pass().await;
        }

        match result {
            Ok(()) => log::info!(
                "restarted {} times to live, delays and leases that were dated in the future",
                self.restarted
            ),
            Err(error) => log::warn!(
                "times to live and jobs may still be dated in the future: {error}. Run `troupe \
                 repair trust-clock -a` again"
            ),
        }
    }

    /// Returns the first error. A shard or a queue that fails holds up no other.
    async fn pass(&mut self) -> Result<(), FutureDateError> {
        // Jobs come first, because a job that moves takes its time to live along.
        let mut result = Ok(());
        for shard in ShardIndex::all() {
            result = result.and(self.restart_queues(shard).await);
        }

        let mut schedule = ExpiryPass::new(WallMs(EXPIRY_UNIX_MS_MAX));
        loop {
            let began = monotonic_now();
            let Some(page) = self.read(|snapshot, _| schedule.next_page(snapshot))? else {
                return result;
            };
            for (shard, rows) in page.rows {
                result = result.and(self.restart_ttls(shard, rows).await);
            }
            job::rest(began, 1).await;
        }
    }

    /// Changes only this replica. Anti-entropy takes the earlier ends to the others.
    async fn restart_ttls(
        &mut self,
        shard: ShardIndex,
        rows: Vec<ScheduleKey>,
    ) -> Result<(), FutureDateError> {
        let items = self.read(|snapshot, now| restarted_items(snapshot, rows, now))?;
        let count = items.len();
        let node = self.engine.node;
        if count == 0 || !self.engine.replicas.layout().is_replica(node, shard) {
            return Ok(());
        }

        // Unlike a write, a merge cannot bring back a value that a client has deleted meanwhile.
        let states = States::new(Context::empty(), items);
        self.engine.shards.merge(shard, states).await?;
        self.restarted += count;
        Ok(())
    }

    async fn restart_queues(&mut self, shard: ShardIndex) -> Result<(), FutureDateError> {
        let mut result = Ok(());
        let mut after = None;
        loop {
            let began = monotonic_now();
            let (queues, last) =
                self.read(|snapshot, now| next_queues(snapshot, shard, after, now))?;
            job::rest(began, 1).await;

            for queue in queues {
                result = result.and(self.restart_jobs(&queue).await);
            }
            if last.is_none() {
                return result;
            }
            after = last;
        }
    }

    /// Moves one job at a time, so that they keep their order also if several nodes do this.
    async fn restart_jobs(&mut self, queue: &Partition) -> Result<(), FutureDateError> {
        let hash = queue.hash;
        let mut range = JobKey::pending_range(self.now()?);
        loop {
            let keys = self.read(|snapshot, _| live_keys(snapshot, hash, &range))?;
            let is_last_page = keys.len() < PAGE_ROWS;
            for key in keys {
                range.pass(key.as_str());
                self.restart_job(queue, key).await?;
            }
            if is_last_page {
                return Ok(());
            }
            tokio::task::yield_now().await;
        }
    }

    async fn restart_job(
        &mut self,
        queue: &Partition,
        key: SortKey,
    ) -> Result<(), FutureDateError> {
        let Some(action) = requeue_if_ahead(&key, self.now()?) else {
            return Ok(());
        };
        let operation = ItemOperation {
            sort_key: key,
            condition: None,
            wants_values: false,
            action: Some(action),
        };
        let transaction = Transaction {
            partition: queue.clone(),
            once: None,
            body: TransactionBody::Operations(vec![operation]),
            answer_bytes_max: SORT_KEY_BYTES_MAX,
            quota: None,
        };
        let results = match self.engine.replicas.transact(Arc::new(transaction)).await {
            // A worker or another node has moved or deleted the job.
            Err(WriteError::ConditionFailed(_)) => return Ok(()),
            outcome => outcome?,
        };

        // The leader dates the new key, and may not have learnt the right time yet.
        let now = self.now()?;
        let mut new_keys = results.iter().filter_map(|result| result.sort_key.as_ref());
        if new_keys.any(|key| requeue_if_ahead(key, now).is_some()) {
            return Err(FutureDateError::OtherTime);
        }
        self.restarted += 1;
        Ok(())
    }

    /// The latest time that it can be. Fails if the confirmed clock is outvoted, or has jumped.
    fn now(&self) -> Result<WallMs, FutureDateError> {
        let elapsed = monotonic_now().saturating_duration_since(self.began);
        let elapsed_ms = u64::try_from(elapsed.as_millis()).unwrap_or(u64::MAX);
        let confirmed = WallMs(self.confirmed.0.saturating_add(elapsed_ms));
        match self.engine.shards.time().now().latest {
            Ok(latest) if latest.0.abs_diff(confirmed.0) <= CLOCK_OFF_MS => {
                Ok(latest.max(confirmed))
            }
            Ok(_) | Err(_) => Err(FutureDateError::OtherTime),
        }
    }

    /// Runs `step` with a snapshot and the time.
    fn read<T>(
        &self,
        step: impl FnOnce(&StoreSnapshot<'_>, WallMs) -> Result<T, StoreError>,
    ) -> Result<T, FutureDateError> {
        // The time is read second, so that nothing in the snapshot has started after it.
        let snapshot = self.engine.shards.store().snapshot()?;
        Ok(step(&snapshot, self.now()?)?)
    }
}

/// The new states of those items of `rows` that have a time to live from the future.
fn restarted_items(
    snapshot: &impl Snapshot,
    rows: Vec<ScheduleKey>,
    now: WallMs,
) -> Result<Vec<ItemState>, StoreError> {
    // An item has a row for each moment at which values of it expire.
    let mut states = BTreeMap::new();
    for (partition, row) in still_scheduled(snapshot, rows)? {
        if let Some(mut item) = snapshot.item(&row.item)?
            && item.restart_future_ttls(now)
        {
            let state = ItemState::own(partition, row.item.sort_key, item.encode().into());
            states.insert(state.key(), state);
        }
    }
    Ok(states.into_values().collect())
}

/// The queues with pending jobs among a page of partitions, and where the next page begins.
fn next_queues(
    snapshot: &impl Snapshot,
    shard: ShardIndex,
    after: Option<PartitionHash>,
    now: WallMs,
) -> Result<(Vec<Partition>, Option<PartitionHash>), StoreError> {
    let mut partitions = Vec::new();
    snapshot.scan_shard_partitions(shard, after, &mut |stored| {
        partitions.push(stored.partition);
        until_full(&partitions)
    })?;
    let last = partitions.get(PAGE_ROWS - 1).map(|last| last.hash);

    let pending = JobKey::pending_range(now);
    let mut queues = Vec::new();
    for partition in partitions {
        if !live_keys(snapshot, partition.hash, &pending)?.is_empty() {
            queues.push(partition);
        }
    }
    Ok((queues, last))
}

/// The first page of the keys in `range` that are not deleted.
fn live_keys(
    snapshot: &impl Snapshot,
    partition: PartitionHash,
    range: &KeyRange,
) -> Result<Vec<SortKey>, StoreError> {
    let mut keys = Vec::new();
    snapshot.scan_items_skipping_runs(partition, range, &mut |key, stored| {
        if !stored.item.is_tombstone() {
            keys.extend(SortKey::new(key));
        }
        until_full(&keys)
    })?;
    Ok(keys)
}

fn until_full<T>(page: &[T]) -> ControlFlow<()> {
    if page.len() < PAGE_ROWS {
        ControlFlow::Continue(())
    } else {
        ControlFlow::Break(())
    }
}

/// The action that restarts a job's delay or lease, if that starts in the future.
fn requeue_if_ahead(key: &SortKey, now: WallMs) -> Option<ItemAction> {
    let job = JobKey::parse(key.as_str()).filter(|job| job.starts_ahead_of(now))?;
    let reason = if job.is_leased {
        RequeueReason::Extension
    } else {
        RequeueReason::Retry
    };
    Some(ItemAction::Requeue {
        delay_ms: job.delay_ms.min(JOB_DELAY_MS_MAX),
        reason,
    })
}
