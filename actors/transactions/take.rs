//! Finds the candidates of takes at a quorum if those of the leader's replica were not enough.
//!
//! The takes of one range wait in line. A task reads the head of the range once for all that are
//! waiting, and queues them for the leader with these keys. So the cost of a take does not grow
//! with the number of takers, and a slow read holds up no other transaction. Only the leader's
//! evaluation decides which take gets an item.

use crate::shell::{self, LeaderQueues};
use futures_util::future::join_all;
use std::collections::{BTreeMap, VecDeque};
use std::sync::{Arc, Mutex};
use std::time::Duration;
use tokio::sync::oneshot;
use tokio::time::timeout;
use troupe_base::clock::WallMs;
use troupe_base::ids::{Partition, SortKey};
use troupe_base::limits::{
    CONDITIONAL_QUEUE_MAX, TAKE_ATTEMPTS_MAX, TAKE_ITEMS_MAX, TAKE_SEARCH_TIMEOUT_S,
};
use troupe_base::lock;
use troupe_base::request_context::{RequestContext, RequestOrigin};
use troupe_causality::Item;
use troupe_quorum::message::WireWatched;
use troupe_quorum::message::transaction::{RequestResult, TakeKind, TakeQuery, Transaction};
use troupe_quorum::page::items::{ItemFilter, ItemsReader, ReadProgress};
use troupe_quorum::page::{PageBudget, PageLimits, Selection};
use troupe_quorum::repair::RepairTime::BeforeAnswer;
use troupe_quorum::router::Router;
use troupe_quorum::{ReadError, range_read};
use troupe_shard::{UnknownCause, Watched, WriteError};

/// What takes compete for.
#[derive(Clone)]
pub(super) struct TakeSource {
    partition: Partition,
    /// The length of a lease does not matter.
    kind: TakeKind,
}

/// Equal for takes of the same source.
pub(super) type SourceKey = (WireWatched<'static>, bool);

/// The takes that wait for candidates at this node. Each entry has a task. Clones share them.
#[derive(Clone, Default)]
pub(crate) struct TakeQueues(Arc<Mutex<BTreeMap<SourceKey, VecDeque<WaitingTake>>>>);

struct WaitingTake {
    origin: RequestOrigin,
    transaction: Arc<Transaction>,
    items_max: usize,
    waits_for_disk: bool,
    /// How often it was the first of a batch.
    attempts: usize,
    answer: oneshot::Sender<RequestResult>,
}

impl TakeSource {
    pub(super) fn new(partition: &Partition, kind: &TakeKind) -> TakeSource {
        TakeSource {
            partition: partition.clone(),
            kind: kind.clone(),
        }
    }

    pub(super) fn key(&self) -> SourceKey {
        (WireWatched::of(&self.watched()), self.is_of_jobs())
    }

    pub(super) fn is_of_jobs(&self) -> bool {
        matches!(self.kind, TakeKind::Lease { .. })
    }

    /// Every key that a take may ever get.
    pub(super) fn watched(&self) -> Watched {
        Watched::Range(self.partition.hash, self.kind.range_at(WallMs(u64::MAX)))
    }

    /// Reads up to `wanted` keys that can be taken at `now`, and whether there are more. It ends
    /// with the first page that has one.
    pub(super) async fn read(
        &self,
        router: &Router,
        now: WallMs,
        wanted: usize,
    ) -> Result<(Vec<SortKey>, bool), ReadError> {
        let reader_of = |range, limit: usize| {
            ItemsReader::new(
                Selection::Range(range),
                ItemFilter::default(),
                Some(limit as u64),
            )
        };
        let mut range = self.kind.range_at(now);
        let limits = PageLimits::default();
        let mut keys = Vec::new();
        let mut reader = reader_of(range.clone(), wanted);

        loop {
            let emit = &mut |key: &str, _: &Item<'_>| {
                if self.kind.offers(key) {
                    keys.extend(SortKey::new(key));
                }
            };
            let partition = &self.partition;
            let budget = &mut PageBudget::new(limits);
            let read = range_read::read_one(
                router,
                partition,
                &mut reader,
                limits,
                BeforeAnswer,
                budget,
                emit,
            );

            match read.await? {
                ReadProgress::End if keys.len() <= wanted => return Ok((keys, false)),
                _ if !keys.is_empty() => {
                    keys.truncate(wanted);
                    return Ok((keys, true));
                }
                // Items that are not offered are passed in whole pages.
                ReadProgress::Limit(next) => {
                    range.begin_at(&next);
                    reader = reader_of(range.clone(), TAKE_ITEMS_MAX);
                }
                ReadProgress::More | ReadProgress::End => {}
            }
            tokio::task::yield_now().await;
        }
    }
}

impl TakeQueues {
    /// Puts a take in line. Dropping the receiver withdraws it, unless it is proposed already.
    pub(super) fn enqueue(
        &self,
        router: &Arc<Router>,
        leaders: &LeaderQueues,
        transaction: &Arc<Transaction>,
        query: &TakeQuery,
        waits_for_disk: bool,
    ) -> Result<oneshot::Receiver<RequestResult>, WriteError> {
        let source = TakeSource::new(&transaction.partition, &query.kind);
        let mut lines = lock(&self.0);
        let line = lines.entry(source.key()).or_insert_with(|| {
            let task = self
                .clone()
                .serve(Arc::clone(router), leaders.clone(), source);
            router
                .shards()
                .spawn_beside(transaction.partition.shard(), task);
            VecDeque::new()
        });
        if line.len() >= CONDITIONAL_QUEUE_MAX {
            return Err(WriteError::QueueFull);
        }

        let (answer, answered) = oneshot::channel();
        let transaction = Arc::clone(transaction);
        line.push_back(WaitingTake {
            origin: RequestOrigin::current(),
            transaction,
            items_max: query.items_max,
            waits_for_disk,
            attempts: 0,
            answer,
        });
        Ok(answered)
    }

    /// The task of one line. It ends when the line is empty.
    async fn serve(self, router: Arc<Router>, leaders: LeaderQueues, source: TakeSource) {
        let key = source.key();
        let mut batch = Vec::new();
        while let Some(wanted) = self.fill(&key, &mut batch) {
            // The read runs on the account of the take that has waited longest.
            let tenant = batch[0].origin.tenant;
            let ids = batch
                .iter()
                .flat_map(|take| take.origin.ids.iter())
                .collect();
            let context = RequestContext::from(RequestOrigin { tenant, ids });

            // The candidates follow the leader's proposals from before the read, and so miss none.
            let now = leaders.job_time(&router);
            let shared =
                leaders.begin_candidates(&router, &source.partition, source.kind.clone(), now);
            let read = context.scope(source.read(&router, now, wanted));
            let candidates = match timeout(Duration::from_secs(TAKE_SEARCH_TIMEOUT_S), read).await {
                Ok(Ok((keys, has_more))) => {
                    shared.change(|candidates| candidates.add_read(&keys, has_more));
                    Ok(shared)
                }
                Ok(Err(ReadError::Store(error))) => Err(error.into()),
                Ok(Err(ReadError::DataLost)) => Err(WriteError::DataLost),
                Ok(Err(_)) | Err(_) => Err(WriteError::NoCoordinator),
            };

            // The takes that find all candidates gone stay in the batch for the next read.
            let attempts = batch.into_iter().map(|take| {
                let queued = candidates.clone().map(|candidates| {
                    shell::enqueue(
                        &router,
                        &leaders,
                        RequestOrigin {
                            tenant: take.origin.tenant,
                            ids: take.origin.ids.clone(),
                        },
                        &take.transaction,
                        Some(candidates),
                        take.waits_for_disk,
                        None,
                    )
                });
                take.finish(queued)
            });
            batch = join_all(attempts).await.into_iter().flatten().collect();
        }
    }

    /// Adds waiting takes to `batch`, and returns how many items they want. If there is no take,
    /// the task has to end.
    fn fill(&self, key: &SourceKey, batch: &mut Vec<WaitingTake>) -> Option<usize> {
        let mut lines = lock(&self.0);
        let line = lines.get_mut(key)?;
        line.retain(|take| !take.answer.is_closed());
        batch.extend(line.drain(..line.len().min(TAKE_ITEMS_MAX - batch.len())));

        let Some(first) = batch.first_mut() else {
            lines.remove(key);
            return None;
        };
        first.attempts += 1;
        Some(
            batch
                .iter()
                .map(|take| take.items_max)
                .sum::<usize>()
                .min(TAKE_ITEMS_MAX),
        )
    }
}

impl WaitingTake {
    /// Passes the leader's outcome on. Returns the take if it is to be tried again.
    async fn finish(
        mut self,
        queued: Result<oneshot::Receiver<RequestResult>, WriteError>,
    ) -> Option<WaitingTake> {
        let decided = async {
            queued?
                .await
                .unwrap_or(Err(WriteError::Unknown(UnknownCause::Stopping)))
        };
        let result = tokio::select! {
            biased;
            () = self.answer.closed() => return None,
            result = decided => result,
        };
        if result.as_ref().is_err_and(WriteError::is_contention)
            && self.attempts < TAKE_ATTEMPTS_MAX
        {
            return Some(self);
        }
        // The client may have hung up.
        let _ = self.answer.send(result);
        None
    }
}
