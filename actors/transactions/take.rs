//! Finds the candidate keys of takes with a quorum read, if the candidates from the leader's own
//! replica were not enough.
//!
//! The takes of one range wait in a queue. A task reads the start of the range once for all waiting
//! takes, and submits them to the leader with the keys that it found. So the cost of a take does
//! not grow with the number of clients, and a slow read does not delay other transactions. Only the
//! leader's evaluation decides which take gets an item.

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

/// The range of items that concurrent takes compete for: a partition and the kind of take.
#[derive(Clone)]
pub(super) struct TakeSource {
    partition: Partition,
    /// Determines the range, and which keys can be taken. The duration of a lease is ignored.
    kind: TakeKind,
}

/// Identifies a [`TakeSource`]: its full key range, and whether it is for takes that lease jobs.
pub(super) type SourceKey = (WireWatched<'static>, bool);

/// The takes on this node that wait for a quorum read of their candidates, in one queue per range.
/// Each queue is served by its own task. Clones share the queues.
#[derive(Clone, Default)]
pub(crate) struct TakeQueues(Arc<Mutex<BTreeMap<SourceKey, VecDeque<WaitingTake>>>>);

struct WaitingTake {
    origin: RequestOrigin,
    transaction: Arc<Transaction>,
    items_max: usize,
    waits_for_disk: bool,
    /// The number of attempts in which this take was the first of its batch. Retries stop at
    /// [`TAKE_ATTEMPTS_MAX`].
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

    /// Returns the range of all keys that a take from this source can ever get, including jobs that
    /// are not due yet.
    pub(super) fn watched(&self) -> Watched {
        Watched::Range(self.partition.hash, self.kind.range_at(WallMs(u64::MAX)))
    }

    /// Reads from a quorum up to `wanted` keys that can be taken at `now`. Stops after the first
    /// page that contains such a key. Returns the keys, and whether the range may have more.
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
                // None of these keys can be taken. Continue with full pages, to skip such keys
                // faster.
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
    /// Adds a take to the queue of its range, and starts the queue's task if necessary. Returns a
    /// receiver for the result. Dropping the receiver cancels the take, unless it has already been
    /// proposed.
    pub(super) fn enqueue(
        &self,
        router: &Arc<Router>,
        leaders: &LeaderQueues,
        transaction: &Arc<Transaction>,
        query: &TakeQuery,
        waits_for_disk: bool,
    ) -> Result<oneshot::Receiver<RequestResult>, WriteError> {
        let source = TakeSource::new(&transaction.partition, &query.kind);
        let mut queues = lock(&self.0);
        let queue = queues.entry(source.key()).or_insert_with(|| {
            let task = self
                .clone()
                .serve(Arc::clone(router), leaders.clone(), source);
            router
                .shards()
                .spawn_beside(transaction.partition.shard(), task);
            VecDeque::new()
        });
        if queue.len() >= CONDITIONAL_QUEUE_MAX {
            return Err(WriteError::QueueFull);
        }

        let (answer, answered) = oneshot::channel();
        let transaction = Arc::clone(transaction);
        queue.push_back(WaitingTake {
            origin: RequestOrigin::current(),
            transaction,
            items_max: query.items_max,
            waits_for_disk,
            attempts: 0,
            answer,
        });
        Ok(answered)
    }

    /// Serves the queue of `source` until it is empty: reads candidates for a batch of waiting
    /// takes, and submits the takes to the leader.
    async fn serve(self, router: Arc<Router>, leaders: LeaderQueues, source: TakeSource) {
        let key = source.key();
        let mut batch = Vec::new();
        while let Some(wanted) = self.fill(&key, &mut batch) {
            // The read is charged to the tenant of the take that has waited longest.
            let tenant = batch[0].origin.tenant;
            let ids = batch
                .iter()
                .flat_map(|take| take.origin.ids.iter())
                .collect();
            let context = RequestContext::from(RequestOrigin { tenant, ids });

            // Register the candidates before the read, so that they include every proposal that the
            // leader finishes during the read.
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

            // The takes that find all candidates already taken stay in the batch for the next read.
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

    /// Moves waiting takes from the queue `key` into `batch`, and returns how many items the batch
    /// wants in total, at most [`TAKE_ITEMS_MAX`]. If there are no takes, removes the queue and
    /// returns `None`, and the queue's task must end.
    fn fill(&self, key: &SourceKey, batch: &mut Vec<WaitingTake>) -> Option<usize> {
        let mut queues = lock(&self.0);
        let queue = queues.get_mut(key)?;
        queue.retain(|take| !take.answer.is_closed());
        batch.extend(queue.drain(..queue.len().min(TAKE_ITEMS_MAX - batch.len())));

        let Some(first) = batch.first_mut() else {
            queues.remove(key);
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
    /// Waits for the leader's result, and sends it to the take's client. Returns the take instead
    /// if it failed because of contention and should be retried.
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
        // The client may have disconnected.
        let _ = self.answer.send(result);
        None
    }
}
