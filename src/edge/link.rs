//! One connection, shared between its stream, its requests and the registry.

use super::capacity::{Claim, Seat};
use super::connection::{Connection, Cut};
use super::limits::STALLED_AFTER;
use super::progress::Progress;
use super::shares::{Party, Purpose, ShareUsedUp};
use super::shedding::{Candidate, Holder, Source};
use futures_util::future::AbortHandle;
use smallvec::{SmallVec, smallvec};
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::task::{Context, Waker};
use std::time::Instant;

/// A connection as its worker and the registry see it. Its lock is held for some instructions at a time and, but for the
/// second in which the registry looks at it, taken by its worker alone.
#[derive(Debug)]
pub(super) struct Link {
    pub(super) source: Source,
    state: Mutex<State>,
}

/// The number of a request on its connection.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct RequestNumber(u64);

#[derive(Debug)]
struct State {
    connection: Connection,
    /// Wakes the task that drives the connection.
    waker: Option<Waker>,
    /// One for each request, and at least one until the connection is closed.
    seats: SmallVec<[Seat; 1]>,
    /// Ordered by number.
    requests: SmallVec<[OpenRequest; 1]>,
    requests_begun: u64,
    /// The party of the last request. It holds the connection until the next one.
    party: Option<Party>,
}

#[derive(Debug)]
struct OpenRequest {
    number: RequestNumber,
    claim: Option<Claim>,
    progress: Progress,
    /// Resets its stream of HTTP/2.
    abort: Option<AbortHandle>,
}

impl Link {
    pub(super) fn new(connection: Connection, seat: Seat, source: Source) -> Link {
        let (seats, requests) = (smallvec![seat], SmallVec::new());
        let state = State { connection, waker: None, seats, requests, requests_begun: 0, party: None };
        Link { source, state: Mutex::new(state) }
    }

    /// Begins a request of HTTP/1.1, unless the connection was cut.
    pub(super) fn begin(&self, has_body: bool, now: Instant) -> Option<RequestNumber> {
        let mut state = self.lock();
        state.connection.begin(has_body, now).then(|| state.add(None))
    }

    /// Begins a request of HTTP/2, unless the connection was cut. A request beside another brings a `seat`.
    pub(super) fn begin_stream(
        &self,
        seat: Option<Seat>,
        abort: AbortHandle,
        now: Instant,
    ) -> Option<RequestNumber> {
        let mut state = self.lock();
        state.connection.begin_stream(now).then(|| {
            state.seats.extend(seat);
            state.add(Some(abort))
        })
    }

    /// Moves a request into the share of `party`. Also fails if the request was shed.
    pub(super) fn claim(
        &self,
        number: RequestNumber,
        party: Party,
        purpose: Purpose,
    ) -> Result<(), ShareUsedUp> {
        let mut state = self.lock();
        let (at, seat) = state.position(number).zip(state.seats.first()).ok_or(ShareUsedUp)?;
        state.requests[at].claim = Some(seat.claim(party, purpose)?);
        Ok(())
    }

    /// `None` for the request of a stranger.
    pub(super) fn party_of(&self, number: RequestNumber) -> Option<Party> {
        let state = self.lock();
        state.requests[state.position(number)?].party()
    }

    pub(super) fn report(&self, number: RequestNumber, event: impl FnOnce(&mut Progress)) {
        let mut state = self.lock();
        if let Some(at) = state.position(number) {
            event(&mut state.requests[at].progress);
        }
    }

    /// The answer has left, or never will.
    pub(super) fn end(&self, number: RequestNumber, now: Instant) {
        let mut state = self.lock();
        let Some(at) = state.position(number) else { return };
        // Anybody can send a probe, so it gives the connection no rights.
        state.party = state.requests[at].party().filter(|party| *party != Party::Probes);
        if state.connection.is_multiplexed() {
            state.remove_stream(at, now);
        } else {
            state.requests.remove(at);
            if state.connection.end(now) {
                drop(state);
                self.wake();
            }
        }
    }

    /// Looks at the connection, or tells it something. Not to be nested.
    pub(super) fn with<T>(&self, f: impl FnOnce(&mut Connection) -> T) -> T {
        f(&mut self.lock().connection)
    }

    /// Wakes the task of `context` when the connection is cut, or may read again. `Some` if it is cut already.
    pub(super) fn wake_later(&self, context: &Context<'_>) -> Option<Cut> {
        let mut state = self.lock();
        match &mut state.waker {
            Some(waker) => waker.clone_from(context.waker()),
            None => state.waker = Some(context.waker().clone()),
        }
        state.connection.cut_reason()
    }

    fn wake(&self) {
        let waker = self.lock().waker.clone();
        if let Some(waker) = waker {
            waker.wake();
        }
    }

    /// Visits the places that may be shed: those of requests, or without a number that of the connection itself.
    pub(super) fn candidates(&self, now: Instant, mut visit: impl FnMut(Option<RequestNumber>, Candidate)) {
        let state = self.lock();
        for number in state.requests.iter().map(|request| Some(request.number)).chain([None]) {
            if let Some(candidate) = state.candidate(number, self.source, now) {
                visit(number, candidate);
            }
        }
    }

    /// Frees a seat at once, if the place is still a candidate. The connection is closed unless it has other requests.
    pub(super) fn shed(&self, number: Option<RequestNumber>, now: Instant) -> bool {
        let mut state = self.lock();
        if state.candidate(number, self.source, now).is_none() {
            return false;
        }
        match number.and_then(|number| state.position(number)) {
            Some(at) if state.requests.len() > 1 => {
                state.remove_stream(at, now).abort.inspect(AbortHandle::abort);
            }
            Some(_) | None => {
                state.connection.cut(Cut::Idle);
                self.close(state);
            }
        }
        true
    }

    /// Closes it if its time is over.
    pub(super) fn sweep(&self, now: Instant) {
        let mut state = self.lock();
        state.connection.check_time(now);
        if state.connection.cut_reason().is_some() {
            // Woken once more if it did not run since: a task that hangs up says so only once.
            self.close(state);
        }
    }

    fn close(&self, mut state: MutexGuard<'_, State>) {
        state.seats.clear();
        state.requests.clear();
        drop(state);
        self.wake();
    }

    fn lock(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl State {
    fn add(&mut self, abort: Option<AbortHandle>) -> RequestNumber {
        self.requests_begun += 1;
        let number = RequestNumber(self.requests_begun);
        self.requests.push(OpenRequest { number, claim: None, progress: Progress::default(), abort });
        number
    }

    fn position(&self, number: RequestNumber) -> Option<usize> {
        self.requests.binary_search_by_key(&number, |request| request.number).ok()
    }

    fn remove_stream(&mut self, at: usize, now: Instant) -> OpenRequest {
        let request = self.requests.remove(at);
        self.connection.end_stream(now);
        self.seats.truncate(self.requests.len().max(1));
        request
    }

    fn candidate(&self, number: Option<RequestNumber>, source: Source, now: Instant) -> Option<Candidate> {
        if self.connection.cut_reason().is_some() {
            return None;
        }
        let (party, lag) = match number {
            None => (self.party, self.connection.waited(now)?),
            Some(number) => {
                let request = &self.requests[self.position(number)?];
                let lag = request.progress.lag(now).unwrap_or_default();
                // The request of a stranger changes nothing, so it can end at any moment.
                (request.claim.is_none() || lag >= STALLED_AFTER).then_some((request.party(), lag))?
            }
        };
        let holder = party.map_or(Holder::Stranger(source), Holder::Party);
        Some(Candidate { holder, lag, is_in_handshake: self.connection.is_in_handshake() })
    }
}

impl OpenRequest {
    fn party(&self) -> Option<Party> {
        self.claim.as_ref().map(|claim| claim.party)
    }
}
