//! Transact: atomically reads, checks and changes items of one partition. The required permissions
//! depend on the operations.

use super::attached::{AttachedValues, RawValue};
use super::expiry::{push_expiry, requested_expiry};
use super::idempotency_key::idempotency;
use super::item_json::push_live_values;
use super::item_version::ItemVersion;
use super::request::{List, Nullable, Text, null_is_false, parse};
use super::seconds::{Seconds, SecondsOrNever};
use super::service::{Admitted, CallResult, Service, json_ok};
use super::transactor::{transaction_of, with_failed_items};
use crate::call::Access;
use crate::http::error::ApiError;
use crate::http::grant::Grant;
use crate::http::json::{push_bool, push_list, push_number, push_string};
use crate::http::preconditions::parse_condition;
use crate::http::response_budget::attach_share_if_any;
use crate::http::sigv4::BodyHash;
use serde::Deserialize;
use std::collections::BTreeSet;
use std::sync::Arc;
use troupe_base::cluster_time::ClusterTime;
use troupe_base::ids::{Partition, SortKey, WriterId};
use troupe_base::limits::{CONDITIONAL_ITEMS_MAX, JOB_DELAY_MS_MAX};
use troupe_causality::{TokenKey, Value};
use troupe_quorum::message::transaction::{
    ItemAction, ItemOperation, JobKey, OperationResult, RequeueReason, Transaction,
};
use troupe_shard::WrittenVersion;

pub(super) async fn serve(
    service: &Service,
    request: &Admitted<'_>,
) -> Result<CallResult, ApiError> {
    // Without a signed body, the holder of a presigned URL could read and replace the whole
    // partition.
    if request.is_body_open {
        return Err(ApiError::Transaction {
            rule: "be signed: presign the URL with the hash of its body",
        });
    }

    let partition = request
        .grant
        .partition(request.target.partition_key.as_deref().unwrap_or_default())?;
    let bytes_max = service.value_bytes_max;
    let now = service.replicas.time().now();
    let hash = BodyHash::stated(request.headers);
    let mut transaction = request
        .parse(move |body, grant| parse_transact(body, hash, grant, partition, bytes_max, now))
        .await?;

    // Only the operations tell which permissions the request needs.
    let access = if transaction.writes() {
        Access::Write
    } else {
        Access::Read
    };
    let grant = request.grant.for_access(request.control, access)?;
    grant.admit(transaction.partition.key.as_str())?;
    let shows_items = grant.may_read() || transaction.operations().iter().any(reveals_item);
    if shows_items {
        grant.require_read()?;
    }

    for _ in transaction.operations() {
        request.count_as(Some(&transaction.partition), access);
    }

    let transactor = service.transactor(request, &grant);
    let tokens = request.control.token_key.clone();
    let answer = async move {
        let result = transactor.run(&mut transaction).await;
        let (results, share) =
            result.map_err(|error| with_failed_items(error, &transaction.partition, &tokens))?;
        let body = transact_answer(&transaction, &results, shows_items, &tokens);
        Ok(attach_share_if_any(json_ok(body), share))
    };
    Ok(CallResult::Revised {
        grant,
        is_poll: false,
        answer: Box::pin(answer),
    })
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
pub(super) struct RawTransaction<'b> {
    /// The idempotency key, which makes the request safe to retry.
    #[serde(borrow, default)]
    id: Option<Text<'b>>,
    #[serde(borrow)]
    ops: List<RawOperation<'b>, CONDITIONAL_ITEMS_MAX>,
}

/// One operation of a Transact request. Unknown fields are rejected, because ignoring a misspelt
/// `if` or `max` would allow a write that should fail.
#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
pub(super) struct RawOperation<'b> {
    /// The item's sort key, or the job's name in an `enqueue` operation.
    #[serde(borrow)]
    sk: Text<'b>,
    /// The operation's condition: `absent`, `exists`, or the ETag that the item must have.
    #[serde(borrow, default, rename = "if")]
    condition: Option<Text<'b>>,
    #[serde(default, deserialize_with = "null_is_false")]
    get: bool,
    /// The value to write. `null` is rejected, because it deletes the item in an InsertBatch but
    /// would do nothing here.
    #[serde(borrow, default)]
    set: Nullable<RawValue<'b>>,
    #[serde(default, deserialize_with = "null_is_false")]
    delete: bool,
    add: Option<i64>,
    #[serde(default, deserialize_with = "null_is_false")]
    touch: bool,
    #[serde(borrow, default)]
    enqueue: Option<RawValue<'b>>,
    #[serde(default, deserialize_with = "null_is_false")]
    requeue: bool,
    min: Option<i64>,
    max: Option<i64>,
    delay: Option<Seconds>,
    lease: Option<Seconds>,
    ttl: Option<Seconds>,
    expires: Option<SecondsOrNever>,
}

/// Parses and validates the body of a Transact request. TTLs are counted from `now`.
///
/// `hash` is the verified hash of the HTTP request's body, if it is known. It is used only if `body`
/// has attached values, which a pipeline's entry cannot have.
pub fn parse_transact(
    body: &[u8],
    hash: Option<BodyHash>,
    grant: &Grant,
    partition: Partition,
    value_bytes_max: usize,
    now: ClusterTime,
) -> Result<Arc<Transaction>, ApiError> {
    let (json, mut attached) = AttachedValues::split(body);
    let RawTransaction { id, ops: List(ops) } = parse(json)?;
    if ops.is_empty() {
        return Err(ApiError::Transaction {
            rule: "have an operation in 'ops'",
        });
    }

    // The `sk` of an `enqueue` is a job's name, which may repeat.
    let mut sort_keys = BTreeSet::new();
    let names_each_item_once = ops
        .iter()
        .all(|raw| raw.enqueue.is_some() || sort_keys.insert(&raw.sk.0));
    if !names_each_item_once {
        return Err(ApiError::Transaction {
            rule: "name each item once: one operation can check, get and change it",
        });
    }

    let operations = ops.iter().enumerate().map(|(at, raw)| {
        raw.validate(&mut attached, value_bytes_max, now)
            .map_err(|cause| cause.in_element(at, ops.len()))
    });
    let operations = operations.collect::<Result<Vec<_>, _>>()?;
    attached.check_all_taken()?;

    // A read-only transaction is safe to retry, so it needs no idempotency record.
    let id = id.as_ref().filter(|_| {
        operations
            .iter()
            .any(|operation| operation.action.is_some())
    });

    // A body with attached values is large, so its fingerprint reuses the hash from the signature.
    let has_attached = json.len() < body.len();
    let hash = (has_attached && id.is_some()).then(|| hash.unwrap_or_else(|| BodyHash::of(body)));
    let content: [&[u8]; 2] = match &hash {
        Some(hash) => [b"Transact with attached values", hash.as_bytes()],
        None => [b"Transact", body],
    };
    let once = idempotency(id.map(|id| &*id.0), grant.key(), partition.hash, &content)?;
    Ok(transaction_of(partition, once, operations))
}

impl RawOperation<'_> {
    fn validate(
        &self,
        attached: &mut AttachedValues<'_>,
        value_bytes_max: usize,
        now: ClusterTime,
    ) -> Result<ItemOperation, ApiError> {
        if let Some(rule) = self.broken_rule() {
            return Err(ApiError::Operation { rule });
        }
        Ok(ItemOperation {
            sort_key: SortKey::new(&self.sk.0)?,
            condition: self
                .condition
                .as_ref()
                .map(|text| parse_condition(&text.0))
                .transpose()?,
            wants_values: self.get,
            action: self.action(attached, value_bytes_max, now)?,
        })
    }

    /// Returns an error message if the operation's fields are an invalid combination, and `None`
    /// otherwise. A field that does not apply to the operation is an error and is never ignored.
    fn broken_rule(&self) -> Option<&'static str> {
        let sets = self.set != Nullable::Absent;
        let adds = self.add.is_some();
        let enqueues = self.enqueue.is_some();
        let actions = [sets, self.delete, adds, self.touch, enqueues, self.requeue]
            .into_iter()
            .filter(|is| *is)
            .count();
        let reads = self.get || self.condition.is_some();
        let has_expiry = self.ttl.is_some() || self.expires.is_some();

        let rules = [
            (
                self.set == Nullable::Null,
                "'set' needs a value: to delete, send 'delete'",
            ),
            (
                actions > 1,
                "only one of 'set', 'delete', 'add', 'touch', 'enqueue' and 'requeue' is allowed",
            ),
            (actions == 0 && !reads, "it needs 'if', 'get' or an action"),
            (
                !adds && self.min.or(self.max).is_some(),
                "'min' and 'max' need 'add'",
            ),
            (
                self.min.zip(self.max).is_some_and(|(min, max)| min > max),
                "'min' may not exceed 'max'",
            ),
            (
                self.delay.is_some() && !enqueues && !self.requeue,
                "'delay' needs 'enqueue' or 'requeue'",
            ),
            (
                self.lease.is_some() && !self.requeue,
                "'lease' needs 'requeue'",
            ),
            (
                self.lease.is_some() && self.delay.is_some(),
                "'lease' cannot be combined with 'delay'",
            ),
            (
                has_expiry && !(sets || adds || self.touch || enqueues),
                "'ttl' and 'expires' need 'set', 'add', 'touch' or 'enqueue'",
            ),
            (
                self.ttl.is_some() && self.expires.is_some(),
                "'ttl' cannot be combined with 'expires'",
            ),
            (
                self.touch && !has_expiry,
                "'touch' needs 'ttl' or 'expires', which may be \"never\"",
            ),
            (
                enqueues && reads,
                "'enqueue' creates a new item, so it takes neither 'if' nor 'get'",
            ),
            (
                self.requeue && JobKey::parse(&self.sk.0).is_none(),
                "'requeue' needs a job's key as 'sk', not its name",
            ),
        ];

        rules
            .into_iter()
            .find_map(|(is_broken, rule)| is_broken.then_some(rule))
    }

    fn action(
        &self,
        attached: &mut AttachedValues<'_>,
        value_bytes_max: usize,
        now: ClusterTime,
    ) -> Result<Option<ItemAction>, ApiError> {
        let expiry =
            requested_expiry(self.ttl, self.expires.and_then(|expires| expires.0), || now)?;
        let delay_ms = self.delay.map_or(Ok(0), |delay| {
            delay.ms_within("delay", 0..=JOB_DELAY_MS_MAX)
        })?;
        if delay_ms > 0 || self.lease.is_some() {
            // A job's due time cannot be computed while the cluster time is unknown.
            now.latest?;
        }

        let mut value = |raw| attached.resolve(raw, expiry, value_bytes_max);
        Ok(Some(match self {
            Self {
                set: Nullable::Given(raw),
                ..
            } => ItemAction::Set(value(raw)?),
            Self { delete: true, .. } => ItemAction::Set(Value::Tombstone),
            &Self {
                add: Some(amount),
                min,
                max,
                ..
            } => ItemAction::Add {
                amount,
                min,
                max,
                expiry,
            },
            Self { touch: true, .. } => ItemAction::Touch(expiry),
            Self {
                enqueue: Some(_),
                sk,
                ..
            } if sk.0.len() > JobKey::NAME_BYTES_MAX => {
                return Err(ApiError::JobNameTooLong {
                    bytes_max: JobKey::NAME_BYTES_MAX,
                });
            }
            Self {
                enqueue: Some(raw), ..
            } => ItemAction::Enqueue {
                value: value(raw)?,
                delay_ms,
            },
            Self {
                lease: Some(lease), ..
            } => ItemAction::Requeue {
                delay_ms: lease.ms_within("lease", 1..=JOB_DELAY_MS_MAX)?,
                reason: RequeueReason::Extension,
            },
            Self { requeue: true, .. } => ItemAction::Requeue {
                delay_ms,
                reason: RequeueReason::Retry,
            },
            Self { .. } => return Ok(None),
        }))
    }
}

/// Returns whether the operation's result or error can reveal the item's current state, in which
/// case the caller needs read permission.
fn reveals_item(operation: &ItemOperation) -> bool {
    let is_blind = matches!(
        operation.action,
        Some(ItemAction::Set(_) | ItemAction::Enqueue { .. })
    );
    !is_blind || operation.wants_values || operation.condition.is_some()
}

/// Builds the Transact response body `{"results":[{"sk":…,"ct":…,"etag":…,"existed":…},…]}`. If
/// `shows_items` is false, each result contains only the sort key.
pub fn transact_answer(
    transaction: &Transaction,
    results: &[OperationResult],
    shows_items: bool,
    tokens: &TokenKey,
) -> Vec<u8> {
    let mut out = br#"{"results":"#.to_vec();
    push_list(
        &mut out,
        transaction.operations().iter().zip(results),
        |out, (operation, result)| {
            let sort_key = result.sort_key.as_ref().unwrap_or(&operation.sort_key);
            out.extend_from_slice(br#"{"sk":"#);
            push_string(out, sort_key.as_str());
            if shows_items {
                let WrittenVersion { context, etag, .. } = &result.item_version;
                out.push(b',');
                ItemVersion::seal(transaction.partition.hash, sort_key, context, *etag, tokens)
                    .push_fields(out);
                out.extend_from_slice(br#","existed":"#);
                push_bool(out, result.existed);
                push_expiry(out, result.expiry);

                if matches!(&operation.action, Some(ItemAction::Set(value)) if value.bytes().is_some())
                {
                    out.extend_from_slice(br#","revision":"#);
                    push_number(out, context.time_of(WriterId::REGISTER));
                }
                if let Some(sum) = result.sum {
                    out.extend_from_slice(format!(r#","sum":{sum}"#).as_bytes());
                }
                if operation.wants_values {
                    push_live_values(out, &result.values, "vExpires");
                }
            }
            out.push(b'}');
        },
    );
    out.push(b'}');
    out
}
