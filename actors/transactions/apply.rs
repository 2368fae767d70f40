//! Applies the operations of one transaction to its items.

use std::collections::BTreeMap;
use troupe_base::clock::WallMs;
use troupe_base::cluster_time::{ClockStep, ClusterTime};
use troupe_base::ids::{Partition, SortKey, WriterId};
use troupe_base::limits::REGISTER_TIMES_PER_MS;
use troupe_causality::{Context, Dot, Expiry, Item, Value};
use troupe_quorum::message::transaction::{
    ItemAction, ItemOperation, JobKey, OperationResult, RequeueReason,
};
use troupe_shard::{
    Condition, FailedCondition, FailureReason, ItemWrite, Quota, ShardLimits, WriteError,
    WrittenVersion, quota_charge,
};
use troupe_store::totals::Growth;

/// The clock readings with which the leader evaluates a group of transactions.
#[derive(Clone, Copy, Debug)]
pub struct LeaderTime {
    /// The leader's wall-clock time, or the cluster's estimate if the other nodes' clocks disagree
    /// with it. The times of new dots are derived from it, so that dots are not reused after all
    /// replicas were restored from a backup.
    pub wall: WallMs,
    /// The cluster time. Values that have expired by this time are treated as deleted.
    pub cluster: ClusterTime,
    /// The time that decides which queued jobs are due.
    pub jobs: WallMs,
    /// The last forward step of the cluster time, which must not end a lock early.
    pub step: ClockStep,
}

impl LeaderTime {
    /// Returns the Unix time in milliseconds at which a job delay or lease of `delay_ms` ends, if
    /// it starts now.
    ///
    /// A non-zero delay starts at the latest cluster time (but not after `wall`) instead of at
    /// `jobs`. `jobs` lags by the network delay of the clock readings, and the next leader's job
    /// time may not, which would end the delay early.
    pub(super) fn due_after(&self, delay_ms: u64) -> u64 {
        let latest = self
            .cluster
            .latest
            .ok()
            .filter(|_| delay_ms > 0)
            .unwrap_or_default();

        let start = latest.min(self.wall).max(self.jobs);
        start.0.saturating_add(delay_ms)
    }
}

/// The items of one partition, by sort key.
pub(super) type ItemsByKey<'i> = BTreeMap<SortKey, Item<'i>>;

/// Applies the transactions of a group to their items, and mints the dots of the new values.
pub(super) struct Applier {
    pub(super) now: LeaderTime,
    pub(super) limits: ShardLimits,
    /// The highest logical time of the shard's Paxos register that has been used so far.
    pub(super) time: u64,
}

impl Applier {
    /// Checks the conditions of one transaction and applies its operations. `olds` contains the
    /// current state of the items that the operations refer to.
    ///
    /// Returns the new states of the changed items, and one result per operation. Fails if a
    /// condition does not hold or `quota` is exceeded, for example.
    pub(super) fn apply<'i>(
        &mut self,
        partition: &Partition,
        operations: &'i [ItemOperation],
        olds: &ItemsByKey<'i>,
        quota: Option<Quota>,
    ) -> Result<(ItemsByKey<'i>, Vec<OperationResult>), WriteError> {
        let missing = Item::empty();
        let old = |key: &SortKey| olds.get(key).unwrap_or(&missing);

        // Without the cluster's time, it is unknown whether a value with an expiry still exists.
        if self.now.cluster.latest.is_err() {
            let check = |key| self.shown(old(key)).check_unexpired(self.now.cluster);
            let mut keys = operations.iter().filter_map(ItemOperation::item);
            keys.try_for_each(check)
                .map_err(|_| WriteError::TimeUnknown)?;
        }

        // A time to live that started long ago was computed by a node that was suspended. That node
        // would not acknowledge the result, but a retry with the same idempotency key would.
        let mut expiries = operations.iter().filter_map(ItemOperation::expiry);
        if expiries.any(|expiry| expiry.began_long_before(self.now.cluster.earliest)) {
            return Err(WriteError::TimeUnknown);
        }

        // All conditions see the items as they were before the transaction.
        let failure = |operation: &ItemOperation| {
            failure(
                operation,
                &self.shown_to(operation, old(&operation.sort_key).borrowed()),
            )
        };
        let failed: Vec<_> = operations.iter().filter_map(failure).collect();
        if !failed.is_empty() {
            return Err(WriteError::ConditionFailed(failed));
        }

        // After a step of the clock, a lock can look free while its holder still counts on it.
        let takes_running_lease = |operation: &ItemOperation| {
            let leased = || self.leased(old(&operation.sort_key)).etag();
            let fails = |condition: Condition| !condition.holds(leased());
            operation.expiry().is_some() && operation.condition.is_some_and(fails)
        };
        if self.now.step.gain_ms > 0 && operations.iter().any(takes_running_lease) {
            return Err(WriteError::TimeUnknown);
        }

        // Each action sees the effects of the earlier actions.
        let mut news = ItemsByKey::new();
        let mut results = Vec::with_capacity(operations.len());
        for operation in operations {
            let item = operation
                .item()
                .map(|key| news.get(key).unwrap_or_else(|| old(key)).clone());
            results.push(self.act(partition, operation, item.unwrap_or_default(), &mut news)?);
        }
        debug_assert!(
            news.is_empty() || operations.iter().any(|one| one.action.is_some()),
            "conditions and reads change no item"
        );

        if let Some(quota) = quota {
            let only_deletes = operations.iter().all(ItemOperation::adds_no_value);
            let charge = |(key, new): (&SortKey, &Item<'_>)| {
                quota_charge(
                    partition,
                    key,
                    only_deletes || new.is_tombstone(),
                    old(key),
                    new,
                )
            };
            quota.check(news.iter().map(charge).fold(Growth::default(), Growth::and))?;
        }
        Ok((news, results))
    }

    /// Returns `item` as a reader sees it now, with expired values replaced by tombstones. The
    /// result must not be stored, because that would delete the values for good.
    pub(super) fn shown<'i>(&self, item: &'i Item<'_>) -> Item<'i> {
        let mut shown = item.borrowed();
        shown.expire(self.now.cluster);
        shown
    }

    /// Returns `item` like [`Applier::shown`], but with the values that only a forward step of the
    /// clock has hidden.
    fn leased<'i>(&self, item: &'i Item<'_>) -> Item<'i> {
        let mut leased = item.borrowed();
        leased.expire_leases(self.now.cluster, self.now.step);
        leased
    }

    /// Returns `item` as `operation` sees it. An operation with the `ETag` of a value that a step of
    /// the clock has hidden still sees that value, so that a lock's holder can renew or release it.
    fn shown_to<'i>(&self, operation: &ItemOperation, mut item: Item<'i>) -> Item<'i> {
        if let Some(Condition::Matches(etag)) = operation.condition
            && self.now.step.gain_ms > 0
            && self.leased(&item).etag() == etag
        {
            item.expire_leases(self.now.cluster, self.now.step);
        } else {
            item.expire(self.now.cluster);
        }
        item
    }

    /// Allocates the next logical time of the shard's register. The result is above all times used
    /// so far, and keeps up with the wall clock.
    pub(super) fn next_time(&mut self) -> u64 {
        self.time = self
            .time
            .saturating_add(1)
            .max(self.now.wall.0.saturating_mul(REGISTER_TIMES_PER_MS));
        self.time
    }

    /// Applies one operation to `item`, inserts the changed items into `news`, and returns the
    /// operation's result.
    fn act<'i>(
        &mut self,
        partition: &Partition,
        operation: &'i ItemOperation,
        mut item: Item<'i>,
        news: &mut ItemsByKey<'i>,
    ) -> Result<OperationResult, WriteError> {
        let key = &operation.sort_key;
        // The clone borrows the same stored values as `item`, so they are not copied to be written.
        let shown = self.shown_to(operation, item.clone());
        let refusal = |reason| WriteError::ConditionFailed(vec![failed(key, &shown, reason)]);
        let values = || live_values(&shown).cloned().collect::<Vec<_>>();
        let mut result = OperationResult {
            existed: !shown.is_tombstone(),
            ..OperationResult::default()
        };
        if operation.wants_values {
            result.values = values().into_iter().map(Value::into_owned).collect();
        }

        // An action replaces the item's values, creates a job under a new key, or does both.
        let mut job = None;
        let mut replacement = Vec::new();
        match &operation.action {
            None => {}
            // This tests the stored item, so a value that has expired but is still stored is
            // deleted too.
            Some(ItemAction::Set(Value::Tombstone)) if item.is_tombstone() => {}
            Some(ItemAction::Set(value)) => replacement.push(value.borrowed()),
            Some(ItemAction::Insert(context, value)) => {
                let partition = partition.clone();
                let sort_key = key.clone();
                let write = ItemWrite {
                    partition,
                    sort_key,
                    context: context.clone(),
                    value: value.clone(),
                };
                let mut new = item.borrowed();
                let limits = self.limits;
                let now = self.now.cluster;
                let dot = write.apply(&mut new, &limits, now, |context, _| self.mint(context))?;
                result.item_version = write.item_version(dot, &new);
                result.item_version.rewritten_bytes = new.value_bytes_of(|other| other != dot);
                result.expiry = last_expiry(&new);
                news.insert(key.clone(), new.into_owned());
                return Ok(result);
            }
            Some(ItemAction::Add {
                amount,
                min,
                max,
                expiry,
            }) => {
                let sum = sum(&shown, *amount, *min, *max).map_err(refusal)?;
                result.sum = Some(sum);
                let expiry = if result.existed {
                    last_expiry(&shown)
                } else {
                    *expiry
                };
                replacement.push(Value::until(sum.to_string().into_bytes().into(), expiry));
            }
            Some(ItemAction::Touch(expiry)) => {
                replacement.extend(values().into_iter().map(|value| value.with_expiry(*expiry)));
            }
            Some(ItemAction::Enqueue { value, delay_ms }) => {
                job = Some((
                    self.job_key(key.as_str(), 0, false, *delay_ms)
                        .map_err(refusal)?,
                    vec![value.borrowed()],
                ));
            }
            Some(ItemAction::Requeue { delay_ms, reason }) => {
                let old = JobKey::parse(key.as_str())
                    .ok_or(FailureReason::Condition)
                    .map_err(refusal)?;
                let attempts = old
                    .attempts
                    .saturating_add(u32::from(*reason == RequeueReason::Take));
                let is_leased = *reason != RequeueReason::Retry;
                job = Some((
                    self.job_key(old.name, attempts, is_leased, *delay_ms)
                        .map_err(refusal)?,
                    values(),
                ));
                replacement.push(Value::Tombstone);
            }
        }

        // The result describes the new job if there is one, and otherwise the item.
        let is_written = !replacement.is_empty() || job.is_some();
        let mut described = &item;
        if !replacement.is_empty() {
            self.replace(&mut item, replacement);
            described = news.entry(key.clone()).insert_entry(item).into_mut();
        }
        if let Some((key, values)) = job {
            // The key is new, so its item need not be read.
            let job = news.entry(key.clone()).or_default();
            result.sort_key = Some(key);
            self.replace(job, values);
            described = job;
        }

        // A new value gets its own `ETag` even if it has already expired. If the client got the tag
        // of absent items instead, it could renew a lock that it does not hold.
        let shown = if is_written {
            described.borrowed()
        } else {
            self.shown(described)
        };
        let is_rewritten = operation
            .action
            .as_ref()
            .is_some_and(ItemAction::keeps_values);
        let item_version = WrittenVersion {
            context: shown.token_context(),
            etag: shown.etag(),
            rewritten_bytes: shown.value_bytes_of(|_| is_rewritten),
        };
        Ok(OperationResult {
            item_version,
            expiry: last_expiry(&shown),
            ..result
        })
    }

    fn replace<'i>(&mut self, item: &mut Item<'i>, values: Vec<Value<'i>>) {
        let context = item.token_context();
        values
            .into_iter()
            .for_each(|value| item.write(self.mint(&context), &context, value));
    }

    /// Returns a new dot of the writer id `REGISTER` that `context` does not cover. The context
    /// must be checked because a client's token may be ahead of the register after all replicas
    /// were restored.
    fn mint(&mut self, context: &Context) -> Dot {
        self.time = self.time.max(context.time_of(WriterId::REGISTER));
        Dot {
            writer: WriterId::REGISTER,
            time: self.next_time(),
        }
    }

    /// Builds a new, unique sort key for a job that becomes due after `delay_ms`. Fails only if
    /// `name` is invalid, which the gateway has already checked.
    fn job_key(
        &mut self,
        name: &str,
        attempts: u32,
        is_leased: bool,
        delay_ms: u64,
    ) -> Result<SortKey, FailureReason> {
        let due_ms = self.now.due_after(delay_ms);
        let key = JobKey {
            due_ms,
            sequence_number: self.next_time(),
            delay_ms,
            attempts,
            is_leased,
            name,
        };
        SortKey::new(&key.to_string()).map_err(|_| FailureReason::Condition)
    }
}

/// Checks the preconditions of `operation` against `shown`, the item as a reader sees it. Returns
/// the failure, or `None` if the operation can be applied.
fn failure(operation: &ItemOperation, shown: &Item<'_>) -> Option<FailedCondition> {
    let reason = match operation.action {
        _ if operation
            .condition
            .is_some_and(|condition| !condition.holds(shown.etag())) =>
        {
            FailureReason::Condition
        }
        Some(ItemAction::Requeue { .. }) if shown.is_tombstone() => FailureReason::Condition,
        Some(ItemAction::Add {
            amount, min, max, ..
        }) => sum(shown, amount, min, max).err()?,
        Some(_) | None => return None,
    };
    Some(failed(&operation.sort_key, shown, reason))
}

fn failed(sort_key: &SortKey, shown: &Item<'_>, reason: FailureReason) -> FailedCondition {
    let etag = shown.etag();
    let context = shown.token_context();
    let expiry = last_expiry(shown);
    FailedCondition {
        sort_key: sort_key.clone(),
        etag,
        context,
        reason,
        expiry,
    }
}

fn sum(
    shown: &Item<'_>,
    amount: i64,
    min: Option<i64>,
    max: Option<i64>,
) -> Result<i64, FailureReason> {
    let mut values = live_values(shown).filter_map(Value::bytes);
    let number = match (values.next(), values.next()) {
        (None, _) => 0,
        (Some(bytes), None) => integer(bytes).ok_or(FailureReason::NotInteger)?,
        (Some(_), Some(_)) => return Err(FailureReason::SeveralValues),
    };
    match number.checked_add(amount) {
        None => Err(FailureReason::Overflow),
        Some(sum) if min.is_some_and(|min| sum < min) => Err(FailureReason::BelowMin),
        Some(sum) if max.is_some_and(|max| sum > max) => Err(FailureReason::AboveMax),
        Some(sum) => Ok(sum),
    }
}

/// Parses a counter value. Accepts only the canonical decimal form that an addition writes, so that
/// a postcode with a leading zero, for example, is not treated as a counter.
fn integer(bytes: &[u8]) -> Option<i64> {
    let number: i64 = str::from_utf8(bytes).ok()?.parse().ok()?;
    (number.to_string().as_bytes() == bytes).then_some(number)
}

fn live_values<'s, 'i>(shown: &'s Item<'i>) -> impl Iterator<Item = &'s Value<'i>> {
    shown
        .values()
        .into_iter()
        .filter(|value| value.bytes().is_some())
}

/// Returns the latest expiry among the item's values. Returns `None` if the item has no value, or
/// if any value never expires.
fn last_expiry(shown: &Item<'_>) -> Option<Expiry> {
    let mut values = shown
        .siblings()
        .filter(|(_, value)| value.bytes().is_some());
    values.try_fold(None, |last, (_, value)| {
        Some(last.max(Some(value.expiry()?)))
    })?
}
