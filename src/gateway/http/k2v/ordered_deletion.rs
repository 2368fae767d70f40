//! The ordered form of DeleteBatch, which deletes ranges with transactions.
//!
//! K2V's DeleteBatch replaces only the values that it has read, so an item survives if a concurrent
//! transaction rewrites it, as `touch` does. A transaction deletes whatever the item contains at
//! that time. An ordered deletion therefore leaves no item that existed when the call began.

use super::delete_batch::{DeleteQuery, next_page};
use super::transactor::{Transactor, transaction_of};
use crate::http::error::ApiError;
use crate::http::limits::{JOB_SWEEPS_MAX, ORDERED_QUERIES_AT_ONCE};
use futures_util::{StreamExt, TryStreamExt, stream};
use std::cell::Cell;
use std::sync::Arc;
use troupe_base::ids::{Partition, SortKey};
use troupe_base::limits::{CONDITIONAL_ITEMS_MAX, PAGE_BYTES_MAX, TAKE_ITEMS_MAX};
use troupe_causality::Value;
use troupe_quorum::message::receipt;
use troupe_quorum::message::transaction::{
    ItemAction, ItemOperation, JobKey, TakeKind, TakeQuery, Transaction, TransactionBody,
};
use troupe_quorum::page::items::ReadProgress;
use troupe_quorum::range_read::deletion;
use troupe_shard::WriteError;
use troupe_store::range::KeyRange;

/// Deletes the ranges of `queries`, and returns the number of deleted items for each query. Skips
/// receipts, unless a query asks for them.
pub(super) async fn delete(
    transactor: &Transactor,
    queries: &[DeleteQuery],
) -> Result<Vec<u64>, ApiError> {
    let call = OrderedDeletion {
        transactor,
        possibly_applied: Cell::new(0),
    };
    let counts = stream::iter(queries)
        .map(|query| call.delete_range(query))
        .buffered(ORDERED_QUERIES_AT_ONCE)
        .try_collect()
        .await;

    counts.map_err(|error| match error {
        ApiError::TransactionUnknown(_) => error,
        _ if call.possibly_applied.get() > 0 => ApiError::PartlyDeleted,
        _ => error,
    })
}

struct OrderedDeletion<'c> {
    transactor: &'c Transactor,
    /// The number of transactions that were started and not rejected. While it is above zero, no
    /// error may tell the client that nothing was deleted.
    possibly_applied: Cell<usize>,
}

impl OrderedDeletion<'_> {
    /// Lists the query's range page by page, and deletes the listed items.
    async fn delete_range(&self, query: &DeleteQuery) -> Result<u64, ApiError> {
        let Transactor {
            replicas, memory, ..
        } = self.transactor;
        let mut reader = deletion(query.range.clone());
        let mut deleted = 0;
        loop {
            let (progress, page) =
                next_page(replicas, memory, &query.partition, &mut reader).await?;
            let keys: Vec<SortKey> = (page.into_iter())
                .map(|write| write.sort_key)
                .filter(|key| !receipt::is_hidden(key.as_str(), &query.range))
                .collect();

            deleted += self.delete_items(&query.partition, &keys).await?;
            if progress != ReadProgress::More {
                return Ok(deleted + self.sweep_jobs(query).await?);
            }
        }
    }

    /// Deletes the items `keys`, and returns how many of them existed.
    async fn delete_items(&self, partition: &Partition, keys: &[SortKey]) -> Result<u64, ApiError> {
        let delete = |sort_key: &SortKey| ItemOperation {
            sort_key: sort_key.clone(),
            condition: None,
            wants_values: false,
            action: Some(ItemAction::Set(Value::Tombstone)),
        };

        let mut groups: Vec<&[SortKey]> = keys.chunks(CONDITIONAL_ITEMS_MAX).collect();
        let mut deleted = 0;
        while let Some(group) = groups.pop() {
            let operations = group.iter().map(delete).collect();
            let transaction = transaction_of(partition.clone(), None, operations);
            match self.run(transaction).await {
                // The items have grown since they were listed.
                Err(ApiError::Write(WriteError::BatchTooLarge { .. })) if group.len() > 1 => {
                    groups.extend(group.chunks(group.len().div_ceil(2)));
                }
                existed => deleted += existed?,
            }
        }
        Ok(deleted)
    }

    /// Takes jobs from the query's range until none is left, and returns their number.
    ///
    /// A lease or a retry moves a job to a new key, so a listing can miss the job. A take cannot,
    /// because it is ordered with these moves.
    async fn sweep_jobs(&self, query: &DeleteQuery) -> Result<u64, ApiError> {
        let jobs = query
            .listing
            .range_within(KeyRange::prefix(JobKey::PREFIX))?;
        if query.is_single_item || jobs.is_empty() {
            return Ok(0);
        }

        let take = Arc::new(Transaction {
            partition: query.partition.clone(),
            once: None,
            body: TransactionBody::Take(TakeQuery {
                kind: TakeKind::Delete(jobs),
                items_max: TAKE_ITEMS_MAX,
                will_wait: false,
            }),
            answer_bytes_max: PAGE_BYTES_MAX,
            quota: None,
        });
        let mut deleted = 0;
        for _ in 0..JOB_SWEEPS_MAX {
            match self.run(Arc::clone(&take)).await? {
                0 => return Ok(deleted),
                taken => deleted += taken,
            }
        }
        Err(ApiError::PartlyDeleted)
    }

    /// Runs a transaction that only deletes, and returns the number of items that it has deleted.
    async fn run(&self, mut transaction: Arc<Transaction>) -> Result<u64, ApiError> {
        self.possibly_applied.update(|count| count + 1);
        let outcome = self.transactor.run(&mut transaction).await;

        let is_rejected = |error: &ApiError| !matches!(error, ApiError::TransactionUnknown(_));
        if outcome.as_ref().is_err_and(is_rejected) {
            self.possibly_applied.update(|count| count - 1);
        }
        let (results, _) = outcome?;
        Ok(results.iter().filter(|result| result.existed).count() as u64)
    }
}
