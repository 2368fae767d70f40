//! A transaction and its result. Transact requests, conditional writes and takes are all sent in
//! this form. A *take* is a transaction that removes or leases the first items of a range.
//!
//! Both are encoded with postcard, so the order of fields and variants is the wire format. The
//! result of a request with an idempotency key is also stored, as its idempotency record.

pub use super::job_key::JobKey;

use super::receipt;
use serde::{Deserialize, Deserializer, Serialize};
use troupe_base::clock::WallMs;
use troupe_base::ids::{BucketId, Partition, SortKey};
use troupe_base::limits::JOB_QUOTA_FACTOR;
use troupe_base::tenant::Tenant;
use troupe_causality::{Context, Expiry, Value};
use troupe_shard::{Condition, ProposalStatus, Quota, WriteError, WrittenVersion};
use troupe_store::idempotency::TransactionId;
use troupe_store::range::KeyRange;

/// A transaction on the items of one partition. It takes effect atomically, and is ordered with the
/// partition's other transactions.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Transaction {
    /// The partition that contains all items of the transaction.
    pub partition: Partition,
    /// The request's idempotency key, if any. Every retry with the same key gets the result of the
    /// first attempt.
    pub once: Option<Idempotency>,
    /// The operations to perform.
    pub body: TransactionBody,
    /// The maximum bytes of values in the response, for which the caller has reserved memory. A
    /// take returns fewer items to stay within the limit. If the response still does not fit, the
    /// transaction fails with [`WriteError::AnswerTooLarge`].
    pub answer_bytes_max: usize,
    /// The quota of the client's access key and prefix. The leader also applies the bucket's quota.
    pub quota: Option<Quota>,
}

/// The idempotency key and fingerprint by which the retries of a request are recognized.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Idempotency {
    pub id: TransactionId,
    /// A hash of the request as the client sent it. The transaction itself can differ between
    /// retries, because each gateway converts a time to live into an absolute expiry time.
    pub fingerprint: [u8; 8],
}

/// The content of a transaction: explicit operations, or a take, for which the leader selects the
/// items.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum TransactionBody {
    /// 1 to [`troupe_base::limits::CONDITIONAL_ITEMS_MAX`] operations. Conditions are checked
    /// against the state before the transaction, and then the actions are applied in order.
    Operations(Vec<ItemOperation>),
    /// A take: deletes or leases the first items of a range, and returns them.
    Take(TakeQuery),
}

/// One operation of a transaction: an optional condition and an optional action on one item.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct ItemOperation {
    /// The item's sort key. For [`ItemAction::Enqueue`], this is the job's name instead, of at most
    /// [`JobKey::NAME_BYTES_MAX`] bytes.
    pub sort_key: SortKey,
    /// The condition that the item must satisfy before the transaction.
    pub condition: Option<Condition>,
    /// Whether the result must include the item's values from before the action.
    pub wants_values: bool,
    /// The change to apply. With `None`, the operation only reads the item or checks the condition.
    pub action: Option<ItemAction>,
}

/// A change that a transaction applies to one item.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub enum ItemAction {
    /// Replaces all values. A tombstone deletes them, and writes nothing if there are none.
    Set(#[serde(deserialize_with = "owned_value")] Value<'static>),
    /// Adds a value, and replaces only the values that the causal context covers, as a plain
    /// (non-transactional) write does.
    Insert(
        Context,
        #[serde(deserialize_with = "owned_value")] Value<'static>,
    ),
    /// Adds `amount` to the item's value, a 64-bit integer in decimal notation. A missing item
    /// counts as 0.
    Add {
        amount: i64,
        /// The lowest sum that is allowed.
        min: Option<i64>,
        /// The highest sum that is allowed.
        max: Option<i64>,
        /// The expiry to set if the operation creates the item. An existing item keeps its expiry.
        expiry: Option<Expiry>,
    },
    /// Rewrites each of the item's values with this expiry. Does nothing if the item has no values.
    Touch(Option<Expiry>),
    /// Creates a job, under a new [`JobKey`].
    Enqueue {
        /// The job's content.
        #[serde(deserialize_with = "owned_value")]
        value: Value<'static>,
        /// The milliseconds until the job is due, at most
        /// [`troupe_base::limits::JOB_DELAY_MS_MAX`].
        delay_ms: u64,
    },
    /// Moves a job, which must exist, to a new [`JobKey`].
    Requeue {
        /// The milliseconds until the job is due again, at most
        /// [`troupe_base::limits::JOB_DELAY_MS_MAX`].
        delay_ms: u64,
        /// The reason why the job is moved.
        reason: RequeueReason,
    },
}

/// Why a job moves to a new key.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub enum RequeueReason {
    /// The worker returns the job to the queue for a later retry.
    Retry,
    /// A worker leases the job, which counts as an attempt.
    Take,
    /// The worker extends its lease of the job.
    Extension,
}

/// The parameters of a take, a transaction that deletes or leases the first items of a range and
/// returns them.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct TakeQuery {
    /// Which items are taken, and whether they are deleted or leased.
    pub kind: TakeKind,
    /// The maximum number of items to take, from 1 to [`troupe_base::limits::TAKE_ITEMS_MAX`].
    pub items_max: usize,
    /// Whether the caller will wait and retry if no item is available. If so, an empty result is
    /// not stored as the request's idempotency record.
    pub will_wait: bool,
}

#[derive(Clone, PartialEq, Eq, Debug)]
pub enum TakeKind {
    /// Deletes the first items of the range. Jobs are skipped unless the range's lower bound starts
    /// with the prefix of job keys. Receipts are skipped unless the range can contain nothing else.
    Delete(KeyRange),
    /// Leases the jobs that are due, by moving their due time to the end of the lease. A job
    /// becomes available again unless it is deleted before then.
    Lease {
        /// The duration of the lease in milliseconds, from 1 to
        /// [`troupe_base::limits::JOB_DELAY_MS_MAX`].
        lease_ms: u64,
    },
}

#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub struct OperationResult {
    /// The item's sort key, if the request did not specify it: the key of a taken item, or a job's
    /// new key.
    pub sort_key: Option<SortKey>,
    /// Whether the item had a value before the operation.
    pub existed: bool,
    /// The item's version after the operation: its ETag and the context for its causality token.
    pub item_version: WrittenVersion,
    /// When the item's last value expires, after the operation.
    pub expiry: Option<Expiry>,
    /// The result of [`ItemAction::Add`].
    pub sum: Option<i64>,
    /// The item's distinct values before the operation, without tombstones. Empty unless the values
    /// were requested, which a take always does.
    #[serde(deserialize_with = "owned_values")]
    pub values: Vec<Value<'static>>,
}

/// The result of a transaction: one result for each operation or taken item, or an error.
pub type RequestResult = Result<Vec<OperationResult>, WriteError>;

/// A group of idempotency records whose sizes are counted together. The order of the variants is
/// the wire format.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug, Serialize, Deserialize)]
pub enum IdempotencyPool {
    /// The records of all callers on a node.
    Node,
    Bucket(BucketId),
    /// The records of one access key, including its temporary credentials.
    Key(Tenant),
}

impl Transaction {
    /// Returns whether the transaction may change an item.
    pub fn writes(&self) -> bool {
        matches!(self.body, TransactionBody::Take(_))
            || self.operations().iter().any(|one| one.action.is_some())
    }

    /// Returns the transaction's explicit operations. The result is empty for a take.
    pub fn operations(&self) -> &[ItemOperation] {
        if let TransactionBody::Operations(operations) = &self.body {
            operations
        } else {
            &[]
        }
    }

    /// Returns the maximum number of items that the transaction takes, or 0 if it is not a take.
    pub fn takes_max(&self) -> usize {
        if let TransactionBody::Take(query) = &self.body {
            query.items_max
        } else {
            0
        }
    }

    /// Returns the factor by which quota limits are multiplied for this transaction:
    /// `JOB_QUOTA_FACTOR` if it only moves jobs or takes items, and 1 otherwise.
    pub fn quota_factor(&self) -> u64 {
        let is_move = |one: &ItemOperation| matches!(one.action, Some(ItemAction::Requeue { .. }));
        if self.operations().iter().all(is_move) {
            JOB_QUOTA_FACTOR
        } else {
            1
        }
    }

    /// Returns whether the transaction only reads and deletes items.
    pub fn adds_no_value(&self) -> bool {
        !matches!(
            self.body,
            TransactionBody::Take(TakeQuery {
                kind: TakeKind::Lease { .. },
                ..
            })
        ) && self.operations().iter().all(ItemOperation::adds_no_value)
    }

    /// Returns whether `result` is final, and so is stored as the idempotency record if the
    /// transaction has an idempotency key. After a result that is not final, a retry may run the
    /// transaction again.
    pub fn ends_with(&self, result: &RequestResult) -> bool {
        match result {
            Ok(results) => {
                let will_wait = matches!(&self.body, TransactionBody::Take(take) if take.will_wait);
                !results.is_empty() || !will_wait
            }
            Err(refusal) => matches!(
                refusal,
                WriteError::ConditionFailed(_)
                    | WriteError::QuotaExceeded(_)
                    | WriteError::BatchTooLarge { .. }
                    | WriteError::TooManyConcurrentValues { .. }
                    | WriteError::TooManyConcurrentBytes { .. }
            ),
        }
    }
}

impl ItemOperation {
    /// Returns the sort key of the item that the operation reads, or `None` if the operation
    /// enqueues a new job.
    pub fn item(&self) -> Option<&SortKey> {
        (!matches!(self.action, Some(ItemAction::Enqueue { .. }))).then_some(&self.sort_key)
    }

    /// Returns whether the operation only reads or deletes its item.
    pub fn adds_no_value(&self) -> bool {
        matches!(
            self.action,
            None | Some(
                ItemAction::Set(Value::Tombstone) | ItemAction::Insert(_, Value::Tombstone)
            )
        )
    }

    /// Returns the expiry that the operation's action specifies, if any.
    pub fn expiry(&self) -> Option<Expiry> {
        match self.action.as_ref()? {
            ItemAction::Set(value)
            | ItemAction::Insert(_, value)
            | ItemAction::Enqueue { value, .. } => value.expiry(),
            ItemAction::Add { expiry, .. } | ItemAction::Touch(expiry) => *expiry,
            ItemAction::Requeue { .. } => None,
        }
    }

    /// Returns the size in bytes of the value that the operation carries, or 0 if it carries none.
    pub fn value_bytes(&self) -> usize {
        match &self.action {
            Some(
                ItemAction::Set(value)
                | ItemAction::Insert(_, value)
                | ItemAction::Enqueue { value, .. },
            ) => value.bytes().map_or(0, <[u8]>::len),
            Some(ItemAction::Add { .. } | ItemAction::Touch(_) | ItemAction::Requeue { .. })
            | None => 0,
        }
    }
}

impl ItemAction {
    /// Returns whether the state that the action writes may include values that are already stored.
    pub fn keeps_values(&self) -> bool {
        match self {
            ItemAction::Insert(..) | ItemAction::Touch(_) | ItemAction::Requeue { .. } => true,
            ItemAction::Set(_) | ItemAction::Add { .. } | ItemAction::Enqueue { .. } => false,
        }
    }
}

impl TakeKind {
    /// Returns the key range from which a take selects items at the time `now`.
    pub fn range_at(&self, now: WallMs) -> KeyRange {
        match self {
            TakeKind::Delete(range) => range.clone(),
            TakeKind::Lease { .. } => JobKey::due_range(now),
        }
    }

    /// Returns whether a take of this kind may take the item with `sort_key`. A lease takes only
    /// jobs. A deleting take skips jobs, unless its range's lower bound starts with the prefix of
    /// job keys. It also skips the receipts that its range [hides](receipt::is_hidden).
    pub fn offers(&self, sort_key: &str) -> bool {
        let is_job = JobKey::parse(sort_key).is_some();
        match self {
            TakeKind::Delete(range) if is_job => JobKey::begins(range),
            TakeKind::Delete(range) => !receipt::is_hidden(sort_key, range),
            TakeKind::Lease { .. } => is_job,
        }
    }

    /// Returns whether the item must be the only item that a take returns. This applies when
    /// leasing a job that was leased before: the job may have crashed its worker, and would use up
    /// the attempts of the jobs that are taken with it.
    pub fn takes_alone(&self, sort_key: &str) -> bool {
        matches!(self, TakeKind::Lease { .. })
            && JobKey::parse(sort_key).is_some_and(|job| job.attempts > 0)
    }

    pub fn operation(&self, sort_key: SortKey) -> ItemOperation {
        let action = match *self {
            TakeKind::Delete(_) => ItemAction::Set(Value::Tombstone),
            TakeKind::Lease { lease_ms } => ItemAction::Requeue {
                delay_ms: lease_ms,
                reason: RequeueReason::Take,
            },
        };
        ItemOperation {
            sort_key,
            condition: None,
            wants_values: true,
            action: Some(action),
        }
    }
}

impl OperationResult {
    /// Returns the bytes that this result counts towards [`Transaction::answer_bytes_max`]: the
    /// size of its values and its sort key.
    pub fn bytes(&self) -> usize {
        let values = self
            .values
            .iter()
            .filter_map(Value::bytes)
            .map(<[u8]>::len)
            .sum::<usize>();
        values + self.sort_key.as_ref().map_or(0, |key| key.as_str().len())
    }
}

fn owned_value<'de, D: Deserializer<'de>>(deserializer: D) -> Result<Value<'static>, D::Error> {
    Value::deserialize(deserializer).map(Value::into_owned)
}

fn owned_values<'de, D: Deserializer<'de>>(
    deserializer: D,
) -> Result<Vec<Value<'static>>, D::Error> {
    Ok(Vec::<Value<'de>>::deserialize(deserializer)?
        .into_iter()
        .map(Value::into_owned)
        .collect())
}

/// The response to [`Message::Resolve`](super::Message::Resolve). The order of the variants is the
/// wire format.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub enum Resolution {
    /// The node could not act as the leader, so it did not resolve the proposal. Another node may
    /// succeed.
    Failed,
    Known(ProposalStatus),
    /// The proposal was either finished or aborted, but later proposals have displaced the record
    /// that tells which. No other node can tell either.
    Forgotten,
}

impl Resolution {
    pub fn status(self) -> Option<ProposalStatus> {
        match self {
            Resolution::Known(status) => Some(status),
            Resolution::Failed | Resolution::Forgotten => None,
        }
    }
}
