//! Corrects the future timestamps that a clock that was ahead has given to revocations, values and
//! queue jobs.
//!
//! An existing time to live, delay or lease cannot have started in the future. If its timestamps
//! say so, it is restarted at the current time. Its real start was earlier, so restarting never
//! shortens it.
//!
//! This reasoning holds only if the clock is correct now, so durations are restarted only on an
//! operator's command. Recording a clock correction in the control plane rewrites no data, so a
//! node may do that on its own evidence.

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
    CLOCK_SKEW_MS, DECREE_STAGGER_MS, EXPIRY_UNIX_MS_MAX, JOB_DELAY_MS_MAX, SORT_KEY_BYTES_MAX,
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

/// The time that a node allows each voter with a lower node id to record a clock correction before
/// the node tries itself, in units of [`DECREE_STAGGER_MS`]. The Paxos decree takes three commits,
/// and each commit may take a second on a slow disk.
const STAGGERS_PER_TURN: usize = 3;

/// The longest time that a node waits before it proposes a clock correction itself, in units of
/// [`DECREE_STAGGER_MS`].
const STAGGERS_MAX: usize = 10;

/// The maximum number of partitions or jobs that are read from one store snapshot.
const PAGE_ROWS: usize = 512;

/// The backoff after a failed pass over the store. It is long enough for this node to accept a
/// peer's corrected clock.
const RETRY_BACKOFF: Duration = Duration::from_secs(5);

/// The maximum number of retries after a failed pass over the store. The retries give an operator
/// five minutes to confirm the clocks of the other nodes.
const RETRIES_MAX: usize = 60;

impl Engine {
    /// Records in the control plane that the cluster's clocks have been corrected and that the time
    /// is `now`. Waits first for voters with lower node ids to record the same correction, and
    /// proposes it only if none of them does.
    ///
    /// # Errors
    /// [`ControlError`] if the proposal fails and no other node is known to have recorded the
    /// correction.
    pub async fn record_clock_correction(&self, now: WallMs) -> Result<(), ControlError> {
        let known = self.control.snapshot().clock_corrections.count();
        let is_recorded = || {
            let snapshot = self.control.snapshot();
            snapshot.clock_corrections.has_recorded(known, now.0)
        };

        // All nodes call this at about the same time, and their Paxos ballots would preempt each
        // other. They therefore take turns in node id order, and most find that the correction is
        // already recorded.
        let rank = self.control.snapshot().voters.range(..self.node).count();
        for _ in 0..STAGGERS_MAX.min(rank * STAGGERS_PER_TURN) {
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

    /// Starts a background task that finds the times to live, job delays and leases in this node's
    /// store that start in the future, and restarts them at the current time. The task logs its
    /// result.
    ///
    /// Call this only when an operator has just confirmed that this node's clock is correct.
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

/// The background task that scans this node's store for times to live, job delays and leases that
/// start in the future, and restarts them.
struct FutureDateSearch {
    engine: Engine,
    /// The wall-clock time that the operator confirmed as correct. It was read at the monotonic
    /// instant `began`.
    confirmed: WallMs,
    began: Instant,
    restarted: usize,
}

#[derive(Debug, thiserror::Error)]
enum FutureDateError {
    #[error("the cluster time differs from the time that the operator confirmed")]
    TimeMismatch,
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

    /// Makes one pass over the store and restarts, at the current time, every duration that starts
    /// in the future: first job delays and leases, then TTLs.
    ///
    /// A failure in one shard or queue does not stop the pass, and the first such error is returned
    /// at the end. A failure to read the expiry schedule ends the pass immediately.
    async fn pass(&mut self) -> Result<(), FutureDateError> {
        // Handle jobs first, because a job that moves to a new key keeps its time to live.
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

    /// Restarts the times to live that start in the future among the items in the expiry schedule
    /// rows `rows`. Changes only the local replica of `shard`: anti-entropy carries the earlier
    /// expiry times to the other replicas.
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

        // Use a merge, because a write could bring back a value that a client has deleted in the
        // meantime.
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

    /// Restarts the delays and leases of the jobs in `queue` that start in the future. Moves one
    /// job at a time, so that the jobs keep their order even if several nodes do this concurrently.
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

        // The leader timestamps the job's new key, and its clock may not have been corrected yet.
        let now = self.now()?;
        let mut new_keys = results.iter().filter_map(|result| result.sort_key.as_ref());
        if new_keys.any(|key| requeue_if_ahead(key, now).is_some()) {
            return Err(FutureDateError::TimeMismatch);
        }
        self.restarted += 1;
        Ok(())
    }

    /// Returns an upper bound on the current time. Takes the later of two estimates: the latest
    /// possible cluster time, and the operator-confirmed time advanced by the monotonic clock.
    ///
    /// Fails with `TimeMismatch` if the cluster time is unknown, or if the estimates differ by more
    /// than `CLOCK_SKEW_MS`. They can differ if the other nodes' clocks outvote the confirmed
    /// clock, or if the clock has jumped.
    fn now(&self) -> Result<WallMs, FutureDateError> {
        let elapsed = monotonic_now().saturating_duration_since(self.began);
        let elapsed_ms = u64::try_from(elapsed.as_millis()).unwrap_or(u64::MAX);
        let confirmed = WallMs(self.confirmed.0.saturating_add(elapsed_ms));
        match self.engine.shards.time().now().latest {
            Ok(latest) if latest.0.abs_diff(confirmed.0) <= CLOCK_SKEW_MS => {
                Ok(latest.max(confirmed))
            }
            Ok(_) | Err(_) => Err(FutureDateError::TimeMismatch),
        }
    }

    /// Takes a store snapshot, and calls `step` with the snapshot and the current time.
    fn read<T>(
        &self,
        step: impl FnOnce(&StoreSnapshot<'_>, WallMs) -> Result<T, StoreError>,
    ) -> Result<T, FutureDateError> {
        // Read the time after taking the snapshot, so that no correctly dated duration in the
        // snapshot starts after that time.
        let snapshot = self.engine.shards.store().snapshot()?;
        Ok(step(&snapshot, self.now()?)?)
    }
}

/// Returns the new states of the items in the expiry schedule rows `rows` that have a time to live
/// that starts in the future. In these states, the time to live restarts at `now`.
fn restarted_items(
    snapshot: &impl Snapshot,
    rows: Vec<ScheduleKey>,
    now: WallMs,
) -> Result<Vec<ItemState>, StoreError> {
    // An item has one schedule row for each expiry time of its values, so deduplicate by key.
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

/// Scans one page of the partitions of `shard` that follow `after`. Returns the partitions that are
/// queues with delayed or leased jobs, and the value of `after` for the next page, which is `None`
/// if this page was not full.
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

/// Returns the first `PAGE_ROWS` sort keys in `range` of `partition`, skipping deleted items.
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

/// Returns the action that restarts the delay or lease of the job with sort key `key`. Returns
/// `None` if `key` is not a job key, or if the delay or lease does not start in the future.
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
