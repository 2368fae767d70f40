//! The requests that wait in a shard's queue.

use super::{
    Acceptors, Changes, Event, ItemWrite, PollError, PollId, RegisterReply, RegisterRequest,
    Removal, States, UnknownCause, Watched, WriteError, WritePlan, WrittenVersion,
};
use futures_util::task::AtomicWaker;
use std::pin::Pin;
use std::sync::{Arc, Mutex, MutexGuard};
use std::task::{Context, Poll};
use std::time::Duration;
use tokio::sync::{Notify, oneshot};
use troupe_base::clock::WallMs;
use troupe_base::ids::{Partition, PartitionHash, SortKey};
use troupe_base::limits::WRITE_TIMEOUT_S;
use troupe_base::lock;
use troupe_base::request_context::TimedWrite;
use troupe_base::tenant::Tenant;
use troupe_causality::SeenMarker;
use troupe_control::layout::Layout;
use troupe_store::range::KeyRange;
use troupe_store::schedule::ScheduleKey;
use troupe_store::totals::Growth;
use troupe_transport::{Transport, wait_for_peers};

/// A request to a shard's actor, including the channel for its response if it has one.
pub(super) enum ShardRequest {
    /// Write items atomically, with this replica as the coordinator.
    Write {
        writes: Arc<Vec<ItemWrite>>,
        plan: WritePlan,
        timing: Option<TimedWrite>,
        answer: ReplyTo,
    },
    /// Check whether a write would be accepted, without applying it.
    Check {
        writes: Arc<Vec<ItemWrite>>,
        plan: WritePlan,
        answer: oneshot::Sender<Result<Growth, WriteError>>,
    },
    /// Merge the item states that another replica has sent, and respond once the result is durable.
    Merge { states: States, answer: ReplyTo },
    /// Store the item states that this node has decided as the Paxos leader, and respond once a
    /// majority has stored them.
    Decided {
        states: Arc<States>,
        acceptors: Option<Acceptors>,
        layout: Layout,
        timing: Option<TimedWrite>,
        answer: ReplyTo,
    },
    /// Process a leader's Paxos request. The value sent to `reply` is valid only once `answer`
    /// reports success.
    Register {
        request: Box<RegisterRequest>,
        is_sole: bool,
        reply: oneshot::Sender<RegisterReply>,
        answer: ReplyTo,
    },
    /// Remove rows, and respond once the removal is durable.
    Remove {
        why: Removal,
        rows: Vec<(Partition, SortKey)>,
        answer: ReplyTo,
    },
    /// Delete the values of these items that have expired by `upto`, and respond once the deletion
    /// is durable.
    Expire {
        upto: WallMs,
        rows: Vec<ScheduleKey>,
        answer: ReplyTo,
    },
    /// Pass an event about the state of the shard's replicas to the core, and respond once it is
    /// handled.
    Replica {
        event: Box<Event>,
        answer: oneshot::Sender<()>,
    },
    /// Add a poller.
    Subscribe {
        poll: PollId,
        watched: Watched,
        signal: Arc<Notify>,
        answer: oneshot::Sender<Result<(), PollError>>,
    },
    /// Remove a poller.
    Unsubscribe(PollId),
    /// Return the changes in a range since a marker.
    Changes {
        partition: PartitionHash,
        range: KeyRange,
        marker: SeenMarker,
        answer: oneshot::Sender<Result<Changes, PollError>>,
    },
}

impl ShardRequest {
    /// Returns the tenant of a client's write, for fair queueing. Returns `None` for all other
    /// requests.
    pub(super) fn tenant(&self) -> Option<Tenant> {
        if let ShardRequest::Write {
            timing: Some(timing),
            ..
        } = self
        {
            timing.tenant()
        } else {
            None
        }
    }
}

/// The result of a request that changes rows. On success, the list is empty unless the request is a
/// client's write that asked for item versions.
pub(super) type WriteResult = Result<Vec<WrittenVersion>, WriteError>;

/// The channel to which a shard sends the result of a request.
#[derive(Debug)]
pub(super) enum ReplyTo {
    /// The caller waits for this shard alone.
    One(oneshot::Sender<WriteResult>),
    /// The caller waits for several shards, and this slot receives the result of one shard.
    Part(TallySlot),
}

impl ReplyTo {
    /// Sends `result` to the caller. If the caller is no longer waiting, the result is dropped, but
    /// the write is not undone.
    pub(super) fn send(self, result: WriteResult) {
        match self {
            ReplyTo::One(sender) => _ = sender.send(result),
            ReplyTo::Part(part) => part.send(result),
        }
    }
}

impl From<oneshot::Sender<WriteResult>> for ReplyTo {
    fn from(sender: oneshot::Sender<WriteResult>) -> ReplyTo {
        ReplyTo::One(sender)
    }
}

/// Collects the responses of several shards, and wakes the caller only when the last response
/// arrives. Otherwise a batch over a hundred partitions would wake its task a hundred times.
#[derive(Debug)]
pub(super) struct Tally(Arc<TallyShared>);

#[derive(Debug)]
struct TallyShared {
    parts: Mutex<TallyState>,
    task: AtomicWaker,
}

#[derive(Debug)]
struct TallyState {
    results: Vec<Option<WriteResult>>,
    open: usize,
}

/// The slot for one shard's response in a `Tally`. Dropping it without a response means that the
/// shard has stopped, and records an unknown outcome.
#[derive(Debug)]
pub(super) struct TallySlot {
    tally: Arc<TallyShared>,
    at: usize,
    is_answered: bool,
}

impl Tally {
    /// Creates a tally for `parts` responses, and returns it with one reply channel per response.
    pub(super) fn new(parts: usize) -> (Tally, impl Iterator<Item = ReplyTo>) {
        let state = TallyState {
            results: vec![None; parts],
            open: parts,
        };
        let tally = Arc::new(TallyShared {
            parts: Mutex::new(state),
            task: AtomicWaker::new(),
        });
        let shared = Arc::clone(&tally);
        let part = move |at| {
            ReplyTo::Part(TallySlot {
                tally: Arc::clone(&shared),
                at,
                is_answered: false,
            })
        };
        (Tally(tally), (0..parts).map(part))
    }

    /// Waits for all responses, and returns them in order. A part that has not responded within the
    /// write timeout gets `UnknownCause::Timeout`. The timeout is extended while the links of
    /// `peers` have a backlog.
    pub(super) async fn results(mut self, peers: &dyn Transport) -> Vec<WriteResult> {
        // Only the parts that time out have an unknown outcome.
        wait_for_peers(peers, Duration::from_secs(WRITE_TIMEOUT_S), &mut self).await;
        let results = std::mem::take(&mut self.0.parts().results);
        let late = || Err(WriteError::Unknown(UnknownCause::Timeout));
        results
            .into_iter()
            .map(|result| result.unwrap_or_else(late))
            .collect()
    }
}

impl Future for Tally {
    type Output = ();

    fn poll(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<()> {
        self.0.task.register(cx.waker());
        if self.0.parts().open == 0 {
            Poll::Ready(())
        } else {
            Poll::Pending
        }
    }
}

impl TallyShared {
    fn parts(&self) -> MutexGuard<'_, TallyState> {
        lock(&self.parts)
    }

    fn record(&self, at: usize, result: WriteResult) {
        let mut parts = self.parts();
        parts.open -= 1;
        let is_last = parts.open == 0;
        // The results have already been taken if the caller has timed out.
        if let Some(slot) = parts.results.get_mut(at) {
            *slot = Some(result);
        }
        drop(parts);
        if is_last {
            self.task.wake();
        }
    }
}

impl TallySlot {
    fn send(mut self, result: WriteResult) {
        self.is_answered = true;
        self.tally.record(self.at, result);
    }
}

impl Drop for TallySlot {
    fn drop(&mut self) {
        if !self.is_answered {
            self.tally
                .record(self.at, Err(WriteError::Unknown(UnknownCause::Stopping)));
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use futures_util::FutureExt;
    use troupe_test_fakes::no_peers::NoPeers;

    #[tokio::test(start_paused = true)]
    async fn each_part_has_its_own_result_and_the_last_one_ends_the_wait() {
        let (tally, answers) = Tally::new(3);
        let mut answers: Vec<ReplyTo> = answers.collect();
        let mut results = Box::pin(tally.results(&NoPeers));
        answers.remove(1).send(Err(WriteError::Overloaded));
        answers.remove(0).send(Ok(vec![]));
        assert!(results.as_mut().now_or_never().is_none(), "one is open");
        drop(answers);
        let stopped = Err(WriteError::Unknown(UnknownCause::Stopping));
        assert_eq!(
            results.await,
            [Ok(vec![]), Err(WriteError::Overloaded), stopped]
        );
    }

    #[tokio::test(start_paused = true)]
    async fn a_part_that_times_out_does_not_affect_the_others() {
        let (tally, answers) = Tally::new(2);
        let mut answers: Vec<ReplyTo> = answers.collect();
        answers.remove(0).send(Ok(vec![]));
        let late = Err(WriteError::Unknown(UnknownCause::Timeout));
        assert_eq!(tally.results(&NoPeers).await, [Ok(vec![]), late]);
        answers.remove(0).send(Ok(vec![]));
    }

    #[tokio::test]
    async fn a_tally_without_parts_is_ready_at_once() {
        assert_eq!(Tally::new(0).0.results(&NoPeers).await, []);
    }
}
