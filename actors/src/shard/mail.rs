//! What waits for one shard: commits, answers of other replicas, requests.
//!
//! A node has a thousand shards, and what a shard looks at was mostly last looked at when the others had all had their turn. So its mail is in
//! one place, behind one lock, and its few places are used again and again. The channels of Tokio, of which a shard had three, go through new
//! memory with every message; a shard spent a fifteenth of its time waiting for it.

use super::tally::Answer;
use super::{
    BatchId, Changes, Event, ItemWrite, PollError, PollId, Removal, States, Watched, WriteError, WritePlan,
};
use crate::causality::SeenMarker;
use crate::ids::{NodeId, Partition, PartitionHash, SortKey};
use crate::limits::SHARD_REQUESTS_MAX;
use crate::request_timing::TimedWrite;
use crate::store::lane::{OnPersisted, Persisted};
use crate::store::range::KeyRange;
use crate::store::totals::Growth;
use std::collections::VecDeque;
use std::fmt;
use std::pin::pin;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::task::{Context, Waker};
use tokio::sync::{Notify, oneshot};

/// A request to a shard. What asks for an answer has a place for it.
pub(super) enum Request {
    /// Write items, all in one transaction.
    Write { writes: Arc<Vec<ItemWrite>>, plan: WritePlan, followed: Option<TimedWrite>, answer: Answer },
    /// Say whether they would be refused, without writing.
    Check {
        writes: Arc<Vec<ItemWrite>>,
        plan: WritePlan,
        answer: oneshot::Sender<Result<Growth, WriteError>>,
    },
    /// Merge what another replica sent, and answer once it is durable.
    Merge { states: States, answer: Answer },
    /// The same, of states that replace damaged rows.
    Heal { states: States, answer: Answer },
    /// Remove rows, and answer once they are gone from the disk.
    Remove { why: Removal, rows: Vec<(Partition, SortKey)>, answer: Answer },
    /// An event of the shard's replicas; answered once it was handled.
    Replica(Box<(Event, oneshot::Sender<()>)>),
    /// Have the signal notified by every commit to what is watched.
    Subscribe(Box<Subscribe>),
    /// Forget a poller.
    Unsubscribe(PollId),
    /// Say what changed in a range since a marker.
    Changes(Box<ChangesSince>),
    /// Say when the shard's rows were looked through.
    LookThrough(oneshot::Sender<()>),
}

impl Request {
    /// Whether it goes by rows, and by what the shard's clock says of those that are not there.
    pub(super) fn goes_by_rows(&self) -> bool {
        match self {
            Request::Write { .. }
            | Request::Check { .. }
            | Request::Merge { .. }
            | Request::Heal { .. }
            | Request::Remove { .. }
            | Request::Changes(_)
            | Request::LookThrough(_) => true,
            Request::Replica(_) | Request::Subscribe(_) | Request::Unsubscribe(_) => false,
        }
    }
}

/// A poller that comes.
pub(super) struct Subscribe {
    pub(super) poll: PollId,
    pub(super) watched: Watched,
    pub(super) signal: Arc<Notify>,
    pub(super) answer: oneshot::Sender<Result<(), PollError>>,
}

/// A question about a range.
pub(super) struct ChangesSince {
    pub(super) partition: PartitionHash,
    pub(super) range: KeyRange,
    pub(super) marker: SeenMarker,
    pub(super) answer: oneshot::Sender<Result<Changes, PollError>>,
}

/// One thing to handle.
pub(super) enum Input {
    Persisted(Persisted),
    PeerAnswered(PeerAnswered),
    Request(Request),
}

/// Another replica is done with a batch, or will not be.
pub(super) struct PeerAnswered {
    pub(super) batch: BatchId,
    pub(super) peer: NodeId,
    pub(super) durable: bool,
}

/// A queue that had more places than this is made anew once it is empty: one flood is not kept for.
const PLACES_KEPT_MAX: usize = 64;

/// The mail of one shard. Any thread sends; the shard takes.
#[derive(Default)]
pub(super) struct Mail {
    letters: Mutex<Letters>,
    /// Requests that found no place may try again.
    place: Notify,
}

#[derive(Default)]
struct Letters {
    persisted: VecDeque<Persisted>,
    answered: VecDeque<PeerAnswered>,
    requests: VecDeque<Request>,
    /// The shard, if it found nothing to do since it was last woken.
    sleeper: Option<Waker>,
    /// Whether answers of other replicas wake it.
    awaits_answers: bool,
    has_ended: bool,
}

/// A request was not taken.
pub(super) enum Refused {
    /// As many wait as may.
    Full(Box<Request>),
    /// The shard has stopped.
    Ended(Box<Request>),
}

impl Refused {
    /// What its asker is told, and the request.
    pub(super) fn into_parts(self) -> (WriteError, Request) {
        match self {
            Refused::Full(request) => (WriteError::Overloaded, *request),
            Refused::Ended(request) => (WriteError::Stopping, *request),
        }
    }
}

/// The shard has stopped.
#[derive(Clone, Copy, Debug)]
pub(super) struct Ended;

impl Mail {
    /// Puts a request in, if there is a place.
    pub(super) fn try_send(&self, request: Request) -> Result<(), Refused> {
        let mut letters = self.letters();
        if letters.has_ended {
            return Err(Refused::Ended(Box::new(request)));
        }
        if letters.requests.len() >= SHARD_REQUESTS_MAX {
            return Err(Refused::Full(Box::new(request)));
        }
        letters.requests.push_back(request);
        wake(letters);
        Ok(())
    }

    /// Puts a request in as soon as there is a place.
    pub(super) async fn send(&self, mut request: Request) -> Result<(), Ended> {
        loop {
            // From here on it hears of places: one that becomes free before it waits is not missed.
            let mut place = pin!(self.place.notified());
            place.as_mut().enable();
            match self.try_send(request) {
                Ok(()) => return Ok(()),
                Err(Refused::Ended(_)) => return Err(Ended),
                Err(Refused::Full(again)) => request = *again,
            }
            place.await;
        }
    }

    /// Another replica is done with a batch.
    pub(super) fn answered(&self, answered: PeerAnswered) {
        let mut letters = self.letters();
        if !letters.has_ended {
            letters.answered.push_back(answered);
            if letters.awaits_answers {
                wake(letters);
            }
        }
    }

    /// How many requests wait.
    pub(super) fn requests(&self) -> usize {
        self.letters().requests.len()
    }

    /// What the shard handles next: what was committed, then what others answered, then requests if it takes some. If there is nothing, its task
    /// is woken by whatever comes; by answers only if they are awaited.
    pub(super) fn take(
        &self,
        task: &Context<'_>,
        takes_requests: bool,
        awaits_answers: bool,
    ) -> Option<Input> {
        let mut letters = self.letters();
        if let Some(persisted) = pop(&mut letters.persisted) {
            return Some(Input::Persisted(persisted));
        }
        if let Some(answered) = pop(&mut letters.answered) {
            return Some(Input::PeerAnswered(answered));
        }
        let was_full = letters.requests.len() >= SHARD_REQUESTS_MAX;
        if takes_requests && let Some(request) = pop(&mut letters.requests) {
            drop(letters);
            if was_full {
                self.place.notify_waiters();
            }
            return Some(Input::Request(request));
        }
        letters.sleeper = Some(task.waker().clone());
        letters.awaits_answers = awaits_answers;
        None
    }

    /// The shard has stopped: what waits for it is dropped, and nothing more is taken.
    pub(super) fn end(&self) {
        let left = std::mem::replace(&mut *self.letters(), Letters { has_ended: true, ..Letters::default() });
        self.place.notify_waiters();
        drop(left);
    }

    fn letters(&self) -> MutexGuard<'_, Letters> {
        self.letters.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl OnPersisted for Mail {
    fn persisted(&self, persisted: Persisted) {
        let mut letters = self.letters();
        if !letters.has_ended {
            letters.persisted.push_back(persisted);
            wake(letters);
        }
    }
}

impl fmt::Debug for Mail {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Mail").field("requests", &self.requests()).finish_non_exhaustive()
    }
}

fn wake(mut letters: MutexGuard<'_, Letters>) {
    let sleeper = letters.sleeper.take();
    drop(letters);
    if let Some(sleeper) = sleeper {
        sleeper.wake();
    }
}

fn pop<T>(queue: &mut VecDeque<T>) -> Option<T> {
    let first = queue.pop_front();
    if queue.is_empty() && queue.capacity() > PLACES_KEPT_MAX {
        *queue = VecDeque::new();
    }
    first
}

#[cfg(test)]
mod tests {
    use super::*;
    use futures_util::FutureExt;
    use futures_util::task::noop_waker_ref;
    use std::sync::atomic::{AtomicUsize, Ordering};
    use std::task::Wake;

    #[derive(Default)]
    struct Woken(AtomicUsize);

    impl Wake for Woken {
        fn wake(self: Arc<Self>) {
            self.0.fetch_add(1, Ordering::Relaxed);
        }
    }

    fn answer(batch: u64) -> PeerAnswered {
        PeerAnswered { batch: BatchId(batch), peer: NodeId([1; 32]), durable: true }
    }

    fn request(number: u64) -> Request {
        Request::Unsubscribe(PollId(number))
    }

    #[test]
    fn answers_come_before_requests_and_wake_the_shard_only_if_they_are_awaited() {
        let (mail, woken) = (Mail::default(), Arc::new(Woken::default()));
        let waker = Waker::from(Arc::clone(&woken));
        let task = Context::from_waker(&waker);
        let wakes = || woken.0.load(Ordering::Relaxed);
        assert!(mail.take(&task, true, false).is_none());
        mail.answered(answer(1));
        assert_eq!(wakes(), 0);
        assert!(mail.try_send(request(1)).is_ok() && mail.try_send(request(2)).is_ok());
        assert_eq!(wakes(), 1, "once until it looks again");
        assert!(matches!(mail.take(&task, true, false), Some(Input::PeerAnswered(_))));
        assert!(mail.take(&task, false, true).is_none(), "it takes no requests now");
        mail.answered(answer(2));
        assert_eq!(wakes(), 2);
        assert!(matches!(mail.take(&task, true, false), Some(Input::PeerAnswered(_))));
        assert!(matches!(
            mail.take(&task, true, false),
            Some(Input::Request(Request::Unsubscribe(PollId(1))))
        ));
    }

    #[test]
    fn a_request_waits_for_a_place_and_hears_of_the_end() {
        let mail = Mail::default();
        let task = Context::from_waker(noop_waker_ref());
        (0..SHARD_REQUESTS_MAX as u64).for_each(|number| assert!(mail.try_send(request(number)).is_ok()));
        assert!(matches!(mail.try_send(request(0)), Err(Refused::Full(_))));
        let (mut first, mut second) = (Box::pin(mail.send(request(1))), Box::pin(mail.send(request(2))));
        assert!(first.as_mut().now_or_never().is_none() && second.as_mut().now_or_never().is_none());
        assert!(mail.take(&task, true, false).is_some());
        assert!(matches!(first.as_mut().now_or_never(), Some(Ok(()))), "there is a place");
        assert!(second.as_mut().now_or_never().is_none());
        mail.end();
        assert!(matches!(second.as_mut().now_or_never(), Some(Err(Ended))));
        assert!(matches!(mail.try_send(request(0)), Err(Refused::Ended(_))));
        assert!(mail.take(&task, true, false).is_none(), "what waited is gone");
    }
}
