//! Requests that change rows: writes, merges and removals.

use super::Shards;
use super::prefetch::{all_in_memory, in_memory};
use crate::request::{ShardRequest, Tally};
use crate::{BatchPart, ItemWrite, Quota, Removal, States, WriteError, WritePlan, WrittenVersion};
use std::sync::Arc;
use tokio::sync::oneshot;
use troupe_base::clock::WallMs;
use troupe_base::ids::{BucketId, Partition, ShardIndex, SortKey};
use troupe_base::request_context::TimedWrite;
use troupe_store::schedule::ScheduleKey;
use troupe_store::totals::Growth;
use troupe_store::{Snapshot, StoreSnapshot, prefetch_writes};

impl Shards {
    /// Writes items of one shard atomically, with this node as the coordinator. Returns once the
    /// write is durable on the quorums that `plan` requires. A write that times out, or whose
    /// future is dropped, may still be stored.
    pub async fn write(
        &self,
        shard: ShardIndex,
        writes: Arc<Vec<ItemWrite>>,
        plan: WritePlan,
    ) -> Result<Vec<WrittenVersion>, WriteError> {
        self.count_client_request();
        in_memory(self.fetch_writes(&writes)).await?;

        let expiry_time = self.time().now();
        let plan = WritePlan {
            quota: self.quota_of(&writes, plan.quota),
            expiry_time,
            ..plan
        };

        let timing = TimedWrite::begin();
        let request = |answer| ShardRequest::Write {
            writes,
            plan,
            timing: timing.clone(),
            answer,
        };
        let result = self.commit(shard, request).await;
        if let Some(timing) = timing {
            timing.answered();
        }
        result
    }

    /// Like calling [`Shards::write`] concurrently for each part of one client batch, but wakes the
    /// caller only once. Returns the results in the order of `parts`.
    pub async fn write_all(
        &self,
        parts: &[BatchPart],
        plan: WritePlan,
    ) -> Vec<Result<Vec<WrittenVersion>, WriteError>> {
        self.count_client_request();
        let fetches = parts
            .iter()
            .map(|part| self.fetch_writes(&part.writes))
            .collect();
        if let Err(error) = all_in_memory(fetches).await {
            return parts.iter().map(|_| Err(error.clone())).collect();
        }

        let quota = parts
            .first()
            .and_then(|part| self.quota_of(&part.writes, plan.quota));
        let plan = WritePlan {
            quota,
            expiry_time: self.time().now(),
            ..plan
        };

        let (tally, answers) = Tally::new(parts.len());
        let timing = TimedWrite::begin();
        for (BatchPart { shard, writes }, answer) in parts.iter().zip(answers) {
            let writes = Arc::clone(writes);
            let plan = plan.clone();
            let timing = timing.clone();
            self.send_or_refuse(*shard, answer, |answer| ShardRequest::Write {
                writes,
                plan,
                timing,
                answer,
            });
        }
        // Drop the plan before waiting, because its reference to the layout would delay a layout
        // change.
        drop(plan);

        let results = tally.results(&*self.inner.peers).await;
        if let Some(timing) = timing {
            timing.answered();
        }
        results
    }

    /// Performs a dry run of [`Shards::write`], and returns how much of the bucket's quota the
    /// writes need. A batch that spans several shards checks all its parts this way before it
    /// writes any part.
    ///
    /// # Errors
    /// The error that [`Shards::write`] would return.
    pub async fn check(
        &self,
        shard: ShardIndex,
        writes: Arc<Vec<ItemWrite>>,
        plan: WritePlan,
    ) -> Result<Growth, WriteError> {
        in_memory(self.fetch_writes(&writes)).await?;

        let (answer, answered) = oneshot::channel();
        let plan = WritePlan {
            quota: self.quota_of(&writes, plan.quota),
            expiry_time: self.time().now(),
            ..plan
        };
        self.reserve(shard)?.send(Box::new(ShardRequest::Check {
            writes,
            plan,
            answer,
        }));
        answered.await.unwrap_or(Err(WriteError::Stopping))
    }

    /// Returns, for each part of one client batch, whether its dry run can be skipped because it
    /// would certainly pass. That is the case if none of the part's items exists yet, the shard's
    /// queue is not full, and the bucket has no quota.
    pub async fn can_skip_check(&self, parts: &[&BatchPart]) -> Vec<bool> {
        let fetches = parts
            .iter()
            .map(|part| self.fetch_writes(&part.writes))
            .collect();
        if all_in_memory(fetches).await.is_err() {
            return vec![false; parts.len()];
        }

        let has_quota = parts
            .first()
            .is_some_and(|part| self.quota_of(&part.writes, None).is_some());
        // Use one snapshot, so that all parts are checked against the same state.
        let snapshot = self.store().snapshot().ok();
        let is_new = |write: &ItemWrite| {
            let item = snapshot.as_ref()?.stored_item(&write.key()).ok()?;
            Some(item.is_none())
        };

        let can_skip = |part: &&BatchPart| {
            let has_capacity = self.queue(part.shard).capacity() > 0;
            !has_quota
                && has_capacity
                && part
                    .writes
                    .iter()
                    .all(|write| is_new(write).unwrap_or(false))
        };
        parts.iter().map(can_skip).collect()
    }

    /// Returns the quota that applies to `writes`: the quota of their bucket combined with the
    /// quota of the `caller`. All writes must belong to the same bucket.
    pub fn quota_of(&self, writes: &[ItemWrite], caller: Option<Quota>) -> Option<Quota> {
        self.quota(writes.first()?.partition.bucket)
            .into_iter()
            .chain(caller)
            .reduce(Quota::and)
    }

    /// The quota of a bucket, if it has one.
    pub fn quota(&self, bucket: BucketId) -> Option<Quota> {
        (self.inner.quotas)(bucket)
    }

    /// Atomically merges another replica's item states into the local shard, and returns once the
    /// result is durable.
    ///
    /// # Errors
    /// [`WriteError`] if the merge fails. The limits on an item's concurrent values and bytes do
    /// not apply to merges.
    pub async fn merge(&self, shard: ShardIndex, states: States) -> Result<(), WriteError> {
        in_memory(self.fetch_states(&states)).await?;
        self.commit(shard, |answer| ShardRequest::Merge { states, answer })
            .await
            .map(drop)
    }

    /// Like [`Shards::merge`] for several shards, but wakes the caller only once. Returns the
    /// results in the order of `merges`.
    pub(crate) async fn merge_all(
        &self,
        merges: Vec<(ShardIndex, States)>,
    ) -> Vec<Result<(), WriteError>> {
        self.count_client_request();
        let fetches = merges
            .iter()
            .map(|(_, states)| self.fetch_states(states))
            .collect();
        if let Err(error) = all_in_memory(fetches).await {
            return merges.iter().map(|_| Err(error.clone())).collect();
        }

        let (tally, answers) = Tally::new(merges.len());
        for ((shard, states), answer) in merges.into_iter().zip(answers) {
            self.send_or_refuse(shard, answer, |answer| ShardRequest::Merge {
                states,
                answer,
            });
        }

        tally
            .results(&*self.inner.peers)
            .await
            .into_iter()
            .map(|result| result.map(drop))
            .collect()
    }

    /// Removes `rows` from the local shard, and returns once the removal is durable. Skips rows
    /// that the given [`Removal`] reason does not allow to be removed, or that have a write in
    /// flight.
    pub async fn remove(
        &self,
        shard: ShardIndex,
        why: Removal,
        rows: Vec<(Partition, SortKey)>,
    ) -> Result<(), WriteError> {
        let prefetch = |rows: &Vec<(Partition, SortKey)>, snapshot: &StoreSnapshot<'_>| {
            prefetch_writes(
                snapshot,
                rows.iter()
                    .map(|(partition, sort_key)| (partition, sort_key)),
            );
        };
        in_memory(self.fetch(|| rows.clone(), prefetch)).await?;
        self.commit(shard, |answer| ShardRequest::Remove { why, rows, answer })
            .await
            .map(drop)
    }

    /// Deletes the values that have expired by `upto` from the items listed in the expiry schedule
    /// `rows`. Returns once the deletion is durable.
    pub async fn expire(
        &self,
        shard: ShardIndex,
        upto: WallMs,
        rows: Vec<ScheduleKey>,
    ) -> Result<(), WriteError> {
        let prefetch = |rows: &Vec<ScheduleKey>, snapshot: &StoreSnapshot<'_>| {
            for row in rows {
                let _ = snapshot.is_scheduled(row);
                let _ = snapshot.partition(row.item.partition);
                let _ = snapshot.stored_item(&row.item);
            }
        };
        in_memory(self.fetch(|| rows.clone(), prefetch)).await?;
        self.commit(shard, |answer| ShardRequest::Expire { upto, rows, answer })
            .await
            .map(drop)
    }
}
