//! A transaction and its answer. Transact, conditional writes and takes are all sent in this form.
//!
//! Both are encoded with postcard, so the order of fields and variants is the wire format. An
//! answer is also stored, as the outcome of a request with an id.

pub use super::job_key::JobKey;

use serde::{Deserialize, Deserializer, Serialize};
use troupe_base::clock::WallMs;
use troupe_base::ids::{BucketId, Partition, SortKey};
use troupe_base::limits::JOB_QUOTA_FACTOR;
use troupe_base::tenant::Tenant;
use troupe_causality::{Context, Expiry, Value};
use troupe_shard::{Condition, ProposalStatus, Quota, WriteError, WrittenVersion};
use troupe_store::idempotency::TransactionId;
use troupe_store::range::KeyRange;

/// One step in the order of a partition's conditional writes. All of it takes effect, or nothing.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Transaction {
    /// The partition of all its items.
    pub partition: Partition,
    /// With this, every copy of the request gets the outcome of the first one.
    pub once: Option<Idempotency>,
    /// What it does.
    pub body: TransactionBody,
    /// Bytes of values that the answer may have, because the caller has reserved the memory for
    /// them. A take returns fewer items to stay within it. If that does not help:
    /// [`WriteError::AnswerTooLarge`].
    pub answer_bytes_max: usize,
    /// The quota of the client's key and prefix. The leader adds the bucket's.
    pub quota: Option<Quota>,
}

/// What identifies the copies of one request.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Idempotency {
    pub id: TransactionId,
    /// A hash of the request as the client sent it. The transaction itself differs between copies,
    /// because each gateway turns a time to live into an expiry.
    pub fingerprint: [u8; 8],
}

/// The operations of a transaction, or the rule by which the leader finds them.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum TransactionBody {
    /// 1 to [`troupe_base::limits::CONDITIONAL_ITEMS_MAX`] operations. Conditions are checked
    /// against the state before the transaction, and then the actions are applied in order.
    Operations(Vec<ItemOperation>),
    /// One operation on each of the first items of a range.
    Take(TakeQuery),
}

/// What a transaction does with one item.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct ItemOperation {
    /// The item. For [`ItemAction::Enqueue`], the job's name, of at most [`JobKey::NAME_BYTES_MAX`]
    /// bytes.
    pub sort_key: SortKey,
    /// What the item must be.
    pub condition: Option<Condition>,
    /// Whether the result has the values from before the action.
    pub wants_values: bool,
    /// `None` only reads or checks.
    pub action: Option<ItemAction>,
}

/// A change of one item.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub enum ItemAction {
    /// Replaces all values. A tombstone deletes them, and writes nothing if there are none.
    Set(#[serde(deserialize_with = "owned_value")] Value<'static>),
    /// Replaces the values that the context covers, as a plain write does.
    Insert(
        Context,
        #[serde(deserialize_with = "owned_value")] Value<'static>,
    ),
    /// Adds to a decimal integer of 64 bits. A missing one counts as 0.
    Add {
        amount: i64,
        /// The lowest sum that is allowed.
        min: Option<i64>,
        /// The highest sum that is allowed.
        max: Option<i64>,
        /// The expiry if the item is created. An existing item keeps its own.
        expiry: Option<Expiry>,
    },
    /// Writes each value again with this expiry. It does nothing to an item without values.
    Touch(Option<Expiry>),
    /// Creates a job, under a new [`JobKey`].
    Enqueue {
        /// The job's content.
        #[serde(deserialize_with = "owned_value")]
        value: Value<'static>,
        /// Milliseconds until it is due, at most [`troupe_base::limits::JOB_DELAY_MS_MAX`].
        delay_ms: u64,
    },
    /// Moves a job, which must exist, to a new [`JobKey`].
    Requeue {
        /// Milliseconds until it is due again, at most [`troupe_base::limits::JOB_DELAY_MS_MAX`].
        delay_ms: u64,
        /// Why it moves.
        reason: RequeueReason,
    },
}

/// Why a job moves to a new key.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub enum RequeueReason {
    /// Its worker gives it back.
    Retry,
    /// A worker leases it, which counts as an attempt.
    Take,
    /// Its worker keeps it.
    Extension,
}

/// What a take asks for.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct TakeQuery {
    /// Which items, and what happens to them.
    pub kind: TakeKind,
    /// Items at most: 1 to [`troupe_base::limits::TAKE_ITEMS_MAX`].
    pub items_max: usize,
    /// Whether the caller waits and asks again if there is no item. An empty answer is then not
    /// recorded as the outcome.
    pub will_wait: bool,
}

#[derive(Clone, PartialEq, Eq, Debug)]
pub enum TakeKind {
    /// Deletes the first items of the range. Jobs count only if the range begins among them.
    Delete(KeyRange),
    /// Requeues the jobs that are due, so that they come back unless they are deleted in time.
    Lease {
        /// The lease in milliseconds: 1 to [`troupe_base::limits::JOB_DELAY_MS_MAX`].
        lease_ms: u64,
    },
}

#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub struct OperationResult {
    /// The item's key, if the request did not name it: that of a taken item, or a job's new one.
    pub sort_key: Option<SortKey>,
    /// Whether the item had a value before the operation.
    pub existed: bool,
    /// The item's tag and the context of its causality token, after the operation.
    pub item_version: WrittenVersion,
    /// When the item's last value expires, after the operation.
    pub expiry: Option<Expiry>,
    /// The result of [`ItemAction::Add`].
    pub sum: Option<i64>,
    /// The distinct values before the operation, without tombstones, if they were asked for. A take
    /// always asks.
    #[serde(deserialize_with = "owned_values")]
    pub values: Vec<Value<'static>>,
}

/// The answer to a transaction: a result for each operation or taken item, or why there is none.
pub type RequestResult = Result<Vec<OperationResult>, WriteError>;

/// Whose outcomes count together. The order of the variants is the wire format.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug, Serialize, Deserialize)]
pub enum IdempotencyPool {
    /// Those of all callers.
    Node,
    Bucket(BucketId),
    /// Those of an access key and its users.
    Key(Tenant),
}

impl Transaction {
    /// Whether it may change an item.
    pub fn writes(&self) -> bool {
        matches!(self.body, TransactionBody::Take(_))
            || self.operations().iter().any(|one| one.action.is_some())
    }

    /// The operations that it names. A take names none.
    pub fn operations(&self) -> &[ItemOperation] {
        if let TransactionBody::Operations(operations) = &self.body {
            operations
        } else {
            &[]
        }
    }

    /// The most items that it takes; 0 unless it is a take.
    pub fn takes_max(&self) -> usize {
        if let TransactionBody::Take(query) = &self.body {
            query.items_max
        } else {
            0
        }
    }

    /// The multiple of a quota that it may fill: more than one if it only moves or takes items.
    pub fn quota_factor(&self) -> u64 {
        let is_move = |one: &ItemOperation| matches!(one.action, Some(ItemAction::Requeue { .. }));
        if self.operations().iter().all(is_move) {
            JOB_QUOTA_FACTOR
        } else {
            1
        }
    }

    /// Whether it only reads and deletes.
    pub fn adds_no_value(&self) -> bool {
        !matches!(
            self.body,
            TransactionBody::Take(TakeQuery {
                kind: TakeKind::Lease { .. },
                ..
            })
        ) && self.operations().iter().all(ItemOperation::adds_no_value)
    }

    /// Whether `result` is final, and so is recorded if the transaction has an id. After any other
    /// it may be evaluated again.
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
    /// The item that it reads. A new job has none.
    pub fn item(&self) -> Option<&SortKey> {
        (!matches!(self.action, Some(ItemAction::Enqueue { .. }))).then_some(&self.sort_key)
    }

    /// Whether it only reads or deletes.
    pub fn adds_no_value(&self) -> bool {
        matches!(
            self.action,
            None | Some(
                ItemAction::Set(Value::Tombstone) | ItemAction::Insert(_, Value::Tombstone)
            )
        )
    }

    /// The expiry that it asks for.
    pub fn expiry(&self) -> Option<Expiry> {
        match self.action.as_ref()? {
            ItemAction::Set(value)
            | ItemAction::Insert(_, value)
            | ItemAction::Enqueue { value, .. } => value.expiry(),
            ItemAction::Add { expiry, .. } | ItemAction::Touch(expiry) => *expiry,
            ItemAction::Requeue { .. } => None,
        }
    }

    /// The size of the value that it brings.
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
    /// Whether what it writes may include values that are stored already.
    pub fn keeps_values(&self) -> bool {
        match self {
            ItemAction::Insert(..) | ItemAction::Touch(_) | ItemAction::Requeue { .. } => true,
            ItemAction::Set(_) | ItemAction::Add { .. } | ItemAction::Enqueue { .. } => false,
        }
    }
}

impl TakeKind {
    /// The keys among which a take chooses at `now`.
    pub fn range_at(&self, now: WallMs) -> KeyRange {
        match self {
            TakeKind::Delete(range) => range.clone(),
            TakeKind::Lease { .. } => JobKey::due_range(now),
        }
    }

    /// A lease takes only jobs. A deleting take leaves them alone, unless its range asks for them.
    pub fn offers(&self, sort_key: &str) -> bool {
        let is_job = JobKey::parse(sort_key).is_some();
        match self {
            TakeKind::Delete(range) => !is_job || JobKey::begins(range),
            TakeKind::Lease { .. } => is_job,
        }
    }

    /// Whether the item shares its take with no other. A job that was taken before may have crashed
    /// its worker, and would use up the attempts of the jobs beside it.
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
    /// What it counts towards [`Transaction::answer_bytes_max`]: its values and its key.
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

/// The answer to [`Message::Resolve`](super::Message::Settle). The order of the variants is the wire
/// format.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub enum Resolution {
    /// The node could not lead. Another one may.
    Failed,
    Known(ProposalStatus),
    /// The proposal is finished or void, and later ones have displaced the record of which. No
    /// other node can tell either.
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
