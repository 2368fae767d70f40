//! The oracle of transactions: accounts and a queue of jobs in a plain map, to which the chosen
//! transactions are applied one after the other. No plain write touches them, so every answer is
//! known exactly.

use std::collections::BTreeMap;
use troupe_base::ids::SortKey;
use troupe_causality::Value;
use troupe_quorum::message::transaction::{
    ItemAction, ItemOperation, JobKey, OperationResult, RequestOutcome, RequeueReason, TakeKind,
    TransactionBody,
};
use troupe_shard::WriteError;
use troupe_transactions::QueuedTransaction;

/// The items that have a value. All values are numbers.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub(crate) struct Bank(pub(crate) BTreeMap<SortKey, i64>);

impl Bank {
    /// The state after a request with this final outcome. `None` if the request cannot have that
    /// outcome here.
    pub(crate) fn after(
        &self,
        request: &QueuedTransaction,
        outcome: &RequestOutcome,
    ) -> Option<Bank> {
        let named = request.transaction.operations();
        let refused: Vec<&SortKey> = named
            .iter()
            .filter(|one| self.refuses(one))
            .map(|one| &one.sort_key)
            .collect();
        let results = match outcome {
            Ok(results) if refused.is_empty() => results,
            Err(WriteError::ConditionFailed(failed)) => {
                return failed
                    .iter()
                    .map(|failed| &failed.sort_key)
                    .eq(refused)
                    .then(|| self.clone());
            }
            // The limit is so low that long contexts reach it.
            Err(WriteError::BatchTooLarge { .. }) => return Some(self.clone()),
            Ok(_) | Err(_) => return None,
        };
        let operations = self
            .operations(request, results.len())
            .filter(|all| all.len() == results.len())?;
        let mut bank = self.clone();
        operations
            .iter()
            .zip(results)
            .try_for_each(|(operation, result)| bank.apply(operation, result))?;
        Some(bank)
    }

    pub(crate) fn jobs(&self) -> Vec<SortKey> {
        self.0
            .keys()
            .filter(|key| JobKey::parse(key.as_str()).is_some())
            .cloned()
            .collect()
    }

    fn refuses(&self, operation: &ItemOperation) -> bool {
        let old = self.0.get(&operation.sort_key);
        match operation.action {
            Some(ItemAction::Add {
                amount,
                min: Some(min),
                ..
            }) => old.unwrap_or(&0) + amount < min,
            Some(ItemAction::Requeue { .. }) => old.is_none(),
            _ => false,
        }
    }

    /// A take gets the first jobs. It may get fewer than it wants, but none only if there is none.
    fn operations(
        &self,
        request: &QueuedTransaction,
        results: usize,
    ) -> Option<Vec<ItemOperation>> {
        let TransactionBody::Take(query) = &request.transaction.body else {
            return Some(request.transaction.operations().to_vec());
        };
        let action = match query.kind {
            TakeKind::Delete(_) => ItemAction::Set(Value::Tombstone),
            TakeKind::Lease { lease_ms } => ItemAction::Requeue {
                delay_ms: lease_ms,
                reason: RequeueReason::Take,
            },
        };
        let taken = self
            .jobs()
            .into_iter()
            .take(results.clamp(1, query.items_max));
        Some(
            taken
                .map(|key| operation(key.as_str(), Some(action.clone())))
                .collect(),
        )
    }

    fn apply(&mut self, operation: &ItemOperation, result: &OperationResult) -> Option<()> {
        let key = &operation.sort_key;
        let old = self.0.get(&operation.sort_key).copied();
        (result.existed == old.is_some() && result.values.iter().filter_map(number).eq(old))
            .then_some(())?;
        match &operation.action {
            None => {}
            Some(ItemAction::Set(Value::Tombstone)) => _ = self.0.remove(key),
            Some(ItemAction::Add { amount, .. }) => {
                self.0.insert(
                    key.clone(),
                    result.sum.filter(|sum| *sum == old.unwrap_or(0) + amount)?,
                );
            }
            Some(ItemAction::Enqueue { value, .. }) => {
                self.add_job(result, key.as_str(), 0, number(value)?)?;
            }
            Some(ItemAction::Requeue { reason, .. }) => {
                let job = JobKey::parse(key.as_str())?;
                self.add_job(
                    result,
                    job.name,
                    job.attempts + u32::from(*reason == RequeueReason::Take),
                    old?,
                )?;
                self.0.remove(key);
            }
            Some(other) => unreachable!("no client of the bank sends {other:?}"),
        }
        Some(())
    }

    /// The leader chooses the key. It must be new.
    fn add_job(
        &mut self,
        result: &OperationResult,
        name: &str,
        attempts: u32,
        value: i64,
    ) -> Option<()> {
        let key = result.sort_key.as_ref()?;
        JobKey::parse(key.as_str()).filter(|job| (job.name, job.attempts) == (name, attempts))?;
        self.0.insert(key.clone(), value).is_none().then_some(())
    }
}

/// An operation that also returns the value before it.
pub(crate) fn operation(key: &str, action: Option<ItemAction>) -> ItemOperation {
    ItemOperation {
        sort_key: SortKey::new(key).expect("a short key"),
        condition: None,
        wants_values: true,
        action,
    }
}

/// `None` for a tombstone.
pub(crate) fn number(value: &Value<'_>) -> Option<i64> {
    Some(
        String::from_utf8_lossy(value.bytes()?)
            .parse()
            .expect("the bank holds numbers"),
    )
}
