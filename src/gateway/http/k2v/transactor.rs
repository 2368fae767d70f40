//! Sends transactions to a partition's leader. Used by Transact, Take and conditional writes.

use super::expiry::push_expiry;
use super::hang_up::despite_hang_up;
use super::item_version::ItemVersion;
use super::quotas::{self, LimitedCaller};
use super::rules::check_serving;
use crate::budget::Share;
use crate::budget::limits::UNCOUNTED_BYTES_MAX;
use crate::http::error::ApiError;
use crate::http::grant::Grant;
use crate::http::json::{push_list, push_string};
use crate::http::limits::RESULT_BYTES_ESTIMATE;
use crate::http::response_budget::ResponseBudget;
use crate::http::rewrites::RewriteMeter;
use std::pin::pin;
use std::rc::Rc;
use std::sync::Arc;
use troupe_base::ids::{Partition, SortKey};
use troupe_causality::{TokenKey, Value};
use troupe_control::Control;
use troupe_data_plane::Replicas;
use troupe_data_plane::quota::WriteDemand;
use troupe_quorum::message::transaction::{
    Idempotency, ItemAction, ItemOperation, OperationResult, RequestResult, TakeKind, Transaction,
    TransactionBody,
};
use troupe_shard::{Condition, FailureReason, UnknownCause, WriteError};

/// Runs the transactions of one request.
pub(super) struct Transactor {
    pub(super) replicas: Replicas,
    pub(super) control: Control,
    pub(super) grant: Grant,
    pub(super) memory: ResponseBudget,
    pub(super) rewrites: Option<Rc<RewriteMeter>>,
}

impl Transactor {
    /// Runs `transaction`. Returns one result per operation or taken item and, if the response may
    /// be large, the memory budget share that covers it.
    ///
    /// Memory for the response is reserved first, because the response may be the only copy of the
    /// deleted values. If the reservation is too small, the transaction has no effect and is
    /// retried with a larger reservation.
    pub(super) async fn run(
        &self,
        transaction: &mut Arc<Transaction>,
    ) -> Result<(Vec<OperationResult>, Option<Share>), ApiError> {
        if let Some(rewrites) = &self.rewrites
            && may_rewrite(transaction)
        {
            rewrites.check()?;
        }

        loop {
            let reserved = transaction.answer_bytes_max;
            let share = if reserved > UNCOUNTED_BYTES_MAX {
                Some(self.memory.item(reserved).await?)
            } else {
                None
            };

            let caller = LimitedCaller::of(&self.grant, &self.control);
            let room = quotas::reserve(caller, &self.replicas, || {
                WriteDemand::of_transaction(transaction)
            })
            .await?;
            if let Some(room) = &room {
                Arc::make_mut(transaction).quota = Some(room.quota());
            }

            let result = self.attempt(transaction).await;
            match quotas::end_reservation(room, result) {
                // Reserve an eighth more than needed, so that a growing item does not cause endless
                // retries.
                Err(ApiError::Write(WriteError::AnswerTooLarge { bytes })) if bytes > reserved => {
                    Arc::make_mut(transaction).answer_bytes_max = bytes.saturating_add(bytes / 8);
                }
                results => return Ok((results?, share)),
            }
        }
    }

    async fn attempt(
        &self,
        transaction: &Arc<Transaction>,
    ) -> Result<Vec<OperationResult>, ApiError> {
        let mut batch = match is_batch(transaction) {
            true => Some(
                self.replicas
                    .begin_batch(transaction.partition.bucket)
                    .await,
            ),
            false => None,
        };

        self.control.until_awake().await;

        // Check after the last wait, because the permission may have expired or been revoked during
        // it.
        check_serving(&self.control)?;
        self.grant.check(&self.control)?;

        let result = self.transact(transaction);
        let result = match &mut batch {
            Some(batch) => batch.decide(transaction, pin!(result)).await,
            None => result.await,
        };

        match result {
            // Only a faulty peer returns fewer results than there are operations.
            Ok(results) if results.len() < transaction.operations().len() => Err(
                ApiError::TransactionUnknown(WriteError::Unknown(UnknownCause::Remote)),
            ),
            Ok(results) => Ok(results),
            Err(error) if error.is_certainly_not_stored() => Err(error.into()),
            Err(error) => Err(ApiError::TransactionUnknown(error)),
        }
    }

    /// Sends the transaction to the partition's leader. If the caller has a byte rate limit, also
    /// charges it for existing values that the transaction stored again, even if the client
    /// disconnects.
    async fn transact(&self, transaction: &Arc<Transaction>) -> RequestResult {
        let transaction = Arc::clone(transaction);
        let rewrites = match &self.rewrites {
            Some(rewrites) if may_rewrite(&transaction) => Rc::clone(rewrites),
            Some(_) | None => return self.replicas.transact(transaction).await,
        };

        let replicas = self.replicas.clone();
        let outcome = async move {
            let results = replicas.transact(transaction).await?;
            rewrites.count(results.iter().map(|result| &result.item_version));
            Ok(results)
        };
        despite_hang_up(Box::pin(outcome))
            .await
            .unwrap_or(Err(WriteError::Unknown(UnknownCause::Stopping)))
    }
}

/// Builds a transaction from `operations`, with an initial estimate of the response size. The
/// estimate is small enough to need no memory reservation, unless many operations return values or
/// job keys.
pub fn transaction_of(
    partition: Partition,
    once: Option<Idempotency>,
    operations: Vec<ItemOperation>,
) -> Arc<Transaction> {
    let returns_bytes = |operation: &&ItemOperation| {
        operation.wants_values
            || matches!(
                operation.action,
                Some(ItemAction::Enqueue { .. } | ItemAction::Requeue { .. })
            )
    };
    let estimate = operations.iter().filter(returns_bytes).count() * RESULT_BYTES_ESTIMATE;
    let body = TransactionBody::Operations(operations);
    let answer_bytes_max = estimate.max(UNCOUNTED_BYTES_MAX);

    Arc::new(Transaction {
        partition,
        once,
        body,
        answer_bytes_max,
        quota: None,
    })
}

/// Builds a conditional write operation. If `condition` holds, `value` replaces all values that the
/// condition was checked against.
pub fn set_if(sort_key: SortKey, condition: Condition, value: Value<'static>) -> ItemOperation {
    ItemOperation {
        sort_key,
        condition: Some(condition),
        wants_values: false,
        action: Some(ItemAction::Set(value)),
    }
}

/// Converts a `ConditionFailed` error into a 412 error that lists the failed items as
/// `[{"pk":…,"sk":…,"reason":…,"ct":…,"etag":…},…]`. Returns any other error unchanged.
pub fn with_failed_items(error: ApiError, partition: &Partition, tokens: &TokenKey) -> ApiError {
    let ApiError::Write(WriteError::ConditionFailed(items)) = error else {
        return error;
    };

    let mut failed = Vec::new();
    push_list(&mut failed, &items, |out, item| {
        out.extend_from_slice(br#"{"pk":"#);
        push_string(out, partition.key.as_str());
        out.extend_from_slice(br#","sk":"#);
        push_string(out, item.sort_key.as_str());
        out.extend_from_slice(br#","reason":"#);
        push_string(out, name_and_problem(item.reason).0);
        out.push(b',');
        ItemVersion::seal(
            partition.hash,
            &item.sort_key,
            &item.context,
            item.etag,
            tokens,
        )
        .push_fields(out);
        push_expiry(out, item.expiry);
        out.push(b'}');
    });

    let (_, problem) = name_and_problem(
        items
            .first()
            .map_or(FailureReason::Condition, |item| item.reason),
    );
    ApiError::BatchPreconditionFailed { failed, problem }
}

/// Returns the code of a failure for the JSON field `reason`, and the phrase that describes the
/// item's problem in the error message.
fn name_and_problem(reason: FailureReason) -> (&'static str, &'static str) {
    match reason {
        FailureReason::Condition => ("condition", "does not meet its condition"),
        FailureReason::NotInteger => ("notInteger", "is not an integer"),
        FailureReason::SeveralValues => ("severalValues", "has several values, not one integer"),
        FailureReason::Overflow => ("overflow", "would not fit into 64 bits"),
        FailureReason::BelowMin => ("belowMin", "would fall below 'min'"),
        FailureReason::AboveMax => ("aboveMax", "would exceed 'max'"),
    }
}

/// Returns whether the transaction may write several items, which a backup must capture together.
/// Requeuing or leasing a job changes its key, and therefore writes two items.
fn is_batch(transaction: &Transaction) -> bool {
    match &transaction.body {
        TransactionBody::Operations(operations) => {
            let mut actions = operations
                .iter()
                .filter_map(|operation| operation.action.as_ref());
            let is_requeue = matches!(actions.next(), Some(ItemAction::Requeue { .. }));
            let has_second_action = actions.next().is_some();
            is_requeue || has_second_action
        }
        TransactionBody::Take(query) => matches!(query.kind, TakeKind::Lease { .. }),
    }
}

/// Returns whether the transaction may store existing values again, in addition to the values in
/// the request. Examples are changing an expiry time and leasing a job.
fn may_rewrite(transaction: &Transaction) -> bool {
    match &transaction.body {
        TransactionBody::Operations(operations) => operations
            .iter()
            .filter_map(|operation| operation.action.as_ref())
            .any(ItemAction::keeps_values),
        TransactionBody::Take(query) => matches!(query.kind, TakeKind::Lease { .. }),
    }
}
