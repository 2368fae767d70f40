//! The state of one client connection, shared between its stream, its requests and the registry.

use super::capacity::{Capacity, PROBES, Purpose, ShareUsedUp, Slot};
use super::connection::{CloseReason, ConnectionCore};
use super::limits::{
    ANSWER_BYTES_PER_S_MIN, ANSWER_CREDIT_BYTES_MAX, ANSWER_GRACE_S, PROGRESS_BYTES_PER_S_MIN,
    REVOKED_SWEEPS_MAX, STALLED_AFTER, SWEEP_INTERVAL,
};
use super::shedding::{Candidate, ClientNetwork, Holder};
use crate::budget::{RequestActivity, Share};
use futures_util::future::AbortHandle;
use std::fmt::Debug;
use std::net::IpAddr;
use std::sync::{Arc, Mutex, MutexGuard};
use std::task::{Context, Waker};
use std::time::{Duration, Instant};
use troupe_base::lock;
use troupe_base::tenant::Tenant;
use troupe_control::Control;

/// The shared state of one client connection: its phase, its slots and its requests in flight.
///
/// The lock is held only for a few instructions at a time. It is normally taken by the connection's
/// worker thread. Other threads take it only to check deadlines or to make room for other requests.
#[derive(Debug)]
pub struct ClientLink {
    /// The client's IP address, or `None` for a Unix socket.
    pub(super) address: Option<IpAddr>,
    pub(super) source: ClientNetwork,
    pub(super) capacity: Arc<Capacity>,
    state: Mutex<LinkInner>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct RequestNumber(u64);

/// The credential with which a request was authorised. It is checked again while the request waits
/// for its client.
pub(crate) trait Credential: Debug + Send + Sync {
    /// Returns whether the credential would still authorise the request under the control-plane
    /// state `control`.
    fn is_valid(self: Arc<Self>, control: &Control) -> bool;
}

/// The tenant, credential and reserved slots of an authenticated request.
#[derive(Debug)]
pub(super) struct Claim {
    pub(super) tenant: Tenant,
    pub(super) purpose: Purpose,
    pub(super) credential: Option<Arc<dyn Credential>>,
    pub(super) _shares: Vec<Share>,
}

#[derive(Debug)]
struct LinkInner {
    connection: ConnectionCore,
    /// Wakes the task that drives the connection.
    waker: Option<Waker>,
    /// The connection slots in use: one for each concurrent request, and at least one until the
    /// connection is closed.
    slots: Vec<Slot>,
    /// The requests in flight, ordered by request number.
    requests: Vec<OpenRequest>,
    requests_begun: u64,
    /// The tenant of the last completed request, if that request was authenticated. The connection
    /// is attributed to this tenant while it is idle.
    tenant: Option<Tenant>,
    pace: AnswerPace,
}

#[derive(Debug)]
struct OpenRequest {
    number: RequestNumber,
    claim: Option<Claim>,
    is_answered: bool,
    /// The number of periodic checks that have found this request stalled on the client with an
    /// invalid credential. The request is aborted at [`REVOKED_SWEEPS_MAX`].
    revoked_sweeps: u8,
    progress: TransferProgress,
    /// Resets the request's HTTP/2 stream.
    abort: Option<AbortHandle>,
}

impl ClientLink {
    pub(super) fn new(
        connection: ConnectionCore,
        slot: Slot,
        address: Option<IpAddr>,
    ) -> ClientLink {
        let capacity = Arc::clone(&slot.0);
        let slots = vec![slot];
        let requests = Vec::with_capacity(1);
        let state = LinkInner {
            connection,
            waker: None,
            slots,
            requests,
            requests_begun: 0,
            tenant: None,
            pace: AnswerPace::FRESH,
        };
        ClientLink {
            address,
            source: address.map_or_default(ClientNetwork::of),
            capacity,
            state: Mutex::new(state),
        }
    }

    /// Registers a new HTTP/1.1 request, and returns its number. Returns `None` if the connection
    /// is closed.
    pub(super) fn begin(&self, has_body: bool, now: Instant) -> Option<RequestNumber> {
        let mut state = self.lock();
        state
            .connection
            .begin(has_body, now)
            .then(|| state.add(None))
    }

    /// Registers a new HTTP/2 request, and returns its number. Returns `None` if the connection is
    /// closed. The caller must pass an additional `slot` if the connection already has other
    /// requests.
    pub(super) fn begin_stream(
        &self,
        slot: Option<Slot>,
        abort: AbortHandle,
        now: Instant,
    ) -> Option<RequestNumber> {
        let mut state = self.lock();
        state.connection.begin_stream(now).then(|| {
            state.slots.extend(slot);
            state.add(Some(abort))
        })
    }

    /// Marks request `number` as authenticated by attaching `claim`. Fails if the request has
    /// already been aborted.
    pub(super) fn set_claim(&self, number: RequestNumber, claim: Claim) -> Result<(), ShareUsedUp> {
        let mut state = self.lock();
        let at = state.position(number).ok_or(ShareUsedUp)?;
        state.requests[at].claim = Some(claim);
        Ok(())
    }

    pub(super) fn allow_displacement(&self, number: RequestNumber) {
        let mut state = self.lock();
        if let Some(at) = state.position(number)
            && let Some(Claim {
                purpose: purpose @ Purpose::Call,
                ..
            }) = &mut state.requests[at].claim
        {
            *purpose = Purpose::Read;
        }
    }

    /// Returns what request `number` is currently doing, or `None` if it has ended or is
    /// unauthenticated.
    pub(super) fn activity(&self, number: RequestNumber, now: Instant) -> Option<RequestActivity> {
        let state = self.lock();
        let request = &state.requests[state.position(number)?];
        Some(
            match (request.claim.as_ref()?.purpose, request.progress.lag(now)) {
                (_, Some(lag)) if lag >= STALLED_AFTER => RequestActivity::Stalled,
                (Purpose::Poll, _) => RequestActivity::Polling,
                (Purpose::Call, lag) if lag.is_none() || request.is_answered => {
                    RequestActivity::Writing
                }
                (Purpose::Read | Purpose::Call, _) => RequestActivity::Moving,
            },
        )
    }

    /// Records that the response to request `number` is ready, and that the server waits for the
    /// client from `now` on.
    ///
    /// Returns whether the connection must close after this response, which is the case if
    /// `is_last` is set or the request body was not read to its end.
    pub(super) fn answer(&self, number: RequestNumber, is_last: bool, now: Instant) -> bool {
        let mut state = self.lock();
        if let Some(at) = state.position(number) {
            state.requests[at].is_answered = true;
            state.requests[at].progress.wait(now);
        }
        let closes = is_last || !state.connection.is_body_read();
        if closes {
            state.connection.end_keep_alive();
        }
        closes
    }

    /// Credits `bytes` written to the socket towards the client's minimum read rate. Returns the
    /// close reason if the connection is closed.
    pub(super) fn sent(&self, bytes: usize) -> Option<CloseReason> {
        let mut state = self.lock();
        state.pace.sent(bytes);
        state.connection.close_reason()
    }

    /// Returns the tenant of request `number`, or `None` if the request is unauthenticated or has
    /// ended.
    pub(super) fn tenant_of(&self, number: RequestNumber) -> Option<Tenant> {
        let state = self.lock();
        state.requests[state.position(number)?].tenant()
    }

    pub(super) fn report(&self, number: RequestNumber, event: impl FnOnce(&mut TransferProgress)) {
        let mut state = self.lock();
        if let Some(at) = state.position(number) {
            event(&mut state.requests[at].progress);
        }
    }

    /// Removes request `number` from the connection, after its response was sent or abandoned.
    pub(super) fn end(&self, number: RequestNumber, now: Instant) {
        let mut state = self.lock();
        let Some(at) = state.position(number) else {
            return;
        };
        // A probe needs no credentials, so its connection stays unauthenticated.
        state.tenant = state.requests[at]
            .tenant()
            .filter(|tenant| *tenant != PROBES);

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

    /// Runs `f` on the connection's state, under the lock. Calls must not be nested.
    pub(super) fn with<T>(&self, f: impl FnOnce(&mut ConnectionCore) -> T) -> T {
        f(&mut self.lock().connection)
    }

    /// Registers the waker of `context`, to be called when the connection is closed or may read
    /// again. Returns the close reason if the connection is already closed.
    pub(super) fn wake_later(&self, context: &Context<'_>) -> Option<CloseReason> {
        let mut state = self.lock();
        match &mut state.waker {
            Some(waker) => waker.clone_from(context.waker()),
            None => state.waker = Some(context.waker().clone()),
        }
        state.connection.close_reason()
    }

    fn wake(&self) {
        let waker = self.lock().waker.clone();
        if let Some(waker) = waker {
            waker.wake();
        }
    }

    /// Calls `visit` for each slot of this connection that a full listener may reclaim. The first
    /// argument is the request that uses the slot, or `None` if the connection is between requests.
    pub(super) fn candidates(
        &self,
        now: Instant,
        mut visit: impl FnMut(Option<RequestNumber>, Candidate),
    ) {
        let state = self.lock();
        for number in state
            .requests
            .iter()
            .map(|request| Some(request.number))
            .chain([None])
        {
            if let Some(candidate) = state.candidate(number, self.source, now) {
                visit(number, candidate);
            }
        }
    }

    /// Reclaims the slot of request `number`, or of the idle connection if `number` is `None`.
    /// Closes the connection unless it has other requests. Returns `false`, and does nothing, if
    /// the slot is no longer eligible for eviction.
    pub(super) fn shed(&self, number: Option<RequestNumber>, now: Instant) -> bool {
        let state = self.lock();
        let is_candidate = state.candidate(number, self.source, now).is_some();
        if is_candidate {
            self.free(state, number, now);
        }
        is_candidate
    }

    /// Aborts request `number` if it is still in flight. Closes the connection unless it has other
    /// requests.
    pub(super) fn cut(&self, number: RequestNumber, now: Instant) {
        let state = self.lock();
        if state.position(number).is_some() {
            self.free(state, Some(number), now);
        }
    }

    /// Runs the periodic check of this connection, and closes it if its deadline has passed. Also
    /// aborts responses that the client reads too slowly, and requests that have waited for the
    /// client for [`REVOKED_SWEEPS_MAX`] checks with an invalid credential.
    pub(super) fn sweep(&self, now: Instant, is_valid: impl Fn(Arc<dyn Credential>) -> bool) {
        let mut state = self.lock();
        state.connection.check_time(now);
        if state.connection.close_reason().is_some() {
            // Wake the connection's task again in case it has not noticed the close, because a
            // disconnect is signalled only once.
            return self.close(state);
        }

        let waits = |request: &OpenRequest| request.progress.lag(now).is_some();
        let is_waiting = state
            .requests
            .iter()
            .any(|request| request.is_answered && waits(request));
        let is_slow = state.pace.sweep(is_waiting);

        let mut ended = Vec::new();
        for request in state.requests.iter_mut().filter(|request| waits(request)) {
            let credential = request
                .claim
                .as_ref()
                .and_then(|claim| claim.credential.clone());
            if credential.is_some_and(|credential| !is_valid(credential)) {
                request.revoked_sweeps += 1;
            }
            if (is_slow && request.is_answered) || request.revoked_sweeps >= REVOKED_SWEEPS_MAX {
                ended.push(request.number);
            }
        }

        // `cut` takes the lock again.
        drop(state);
        ended.into_iter().for_each(|number| self.cut(number, now));
    }

    /// Resets a request's stream, or closes the connection if it has no other request.
    fn free(
        &self,
        mut state: MutexGuard<'_, LinkInner>,
        number: Option<RequestNumber>,
        now: Instant,
    ) {
        match number.and_then(|number| state.position(number)) {
            Some(at) if state.requests.len() > 1 => {
                state
                    .remove_stream(at, now)
                    .abort
                    .inspect(AbortHandle::abort);
            }
            Some(_) | None => {
                state.connection.cut(CloseReason::Idle);
                self.close(state);
            }
        }
    }

    fn close(&self, mut state: MutexGuard<'_, LinkInner>) {
        state.slots.clear();
        state.requests.clear();
        drop(state);
        self.wake();
    }

    fn lock(&self) -> MutexGuard<'_, LinkInner> {
        lock(&self.state)
    }
}

impl LinkInner {
    fn add(&mut self, abort: Option<AbortHandle>) -> RequestNumber {
        self.requests_begun += 1;
        let number = RequestNumber(self.requests_begun);
        self.requests.push(OpenRequest {
            number,
            claim: None,
            is_answered: false,
            revoked_sweeps: 0,
            progress: TransferProgress::default(),
            abort,
        });
        number
    }

    fn position(&self, number: RequestNumber) -> Option<usize> {
        self.requests
            .binary_search_by_key(&number, |request| request.number)
            .ok()
    }

    fn remove_stream(&mut self, at: usize, now: Instant) -> OpenRequest {
        let request = self.requests.remove(at);
        self.connection.end_stream(now);
        self.slots.truncate(self.requests.len().max(1));
        request
    }

    fn candidate(
        &self,
        number: Option<RequestNumber>,
        source: ClientNetwork,
        now: Instant,
    ) -> Option<Candidate> {
        if self.connection.close_reason().is_some() {
            return None;
        }

        let (tenant, lag) = match number {
            None => (self.tenant, self.connection.waited(now)?),
            Some(number) => {
                let request = &self.requests[self.position(number)?];
                let lag = request.progress.lag(now).unwrap_or_default();
                // An unauthenticated request changes nothing, so it can be dropped at any moment.
                let may_be_shed = request.claim.is_none() || lag >= STALLED_AFTER;
                if !may_be_shed {
                    return None;
                }
                (request.tenant(), lag)
            }
        };

        let holder = tenant.map_or(
            Holder::UnauthenticatedClient(source, self.connection.head()),
            Holder::Tenant,
        );
        Some(Candidate {
            holder,
            lag,
            is_in_handshake: self.connection.is_in_handshake(),
        })
    }
}

impl OpenRequest {
    fn tenant(&self) -> Option<Tenant> {
        self.claim.as_ref().map(|claim| claim.tenant)
    }
}

/// Tracks how far a client lags behind the minimum transfer rate during one request. The lag grows
/// while the server waits for the client, and shrinks as bytes are transferred. It never drops
/// below zero, so a fast transfer earns no credit for later.
#[derive(Debug, Default)]
pub(super) struct TransferProgress {
    lag: Duration,
    waiting_since: Option<Instant>,
}

impl TransferProgress {
    /// Records that the server starts waiting for the client, unless it is already waiting.
    pub(super) fn wait(&mut self, now: Instant) {
        self.waiting_since.get_or_insert(now);
    }

    /// Records that the client has sent or received `bytes`. This reduces the lag, and ends the
    /// current wait.
    pub(super) fn advance(&mut self, bytes: usize, now: Instant) {
        let earned = Duration::from_secs(bytes as u64) / PROGRESS_BYTES_PER_S_MIN;
        self.lag = self.lag(now).unwrap_or(self.lag).saturating_sub(earned);
        self.waiting_since = None;
    }

    /// Returns the client's accumulated lag, or `None` if the server is not currently waiting for
    /// the client.
    fn lag(&self, now: Instant) -> Option<Duration> {
        Some(self.lag + now.saturating_duration_since(self.waiting_since?))
    }
}

/// Enforces the minimum rate at which a client must read responses.
///
/// The rate is tracked per connection, because HTTP/2 streams share one network path. Time is
/// measured in periodic checks instead of by the clock, so that clients are not penalised if the
/// node itself was suspended.
#[derive(Debug)]
struct AnswerPace {
    credit_bytes: u64,
}

impl AnswerPace {
    const FRESH: AnswerPace = AnswerPace {
        credit_bytes: ANSWER_GRACE_S * ANSWER_BYTES_PER_S_MIN,
    };

    fn sent(&mut self, bytes: usize) {
        self.credit_bytes = ANSWER_CREDIT_BYTES_MAX.min(self.credit_bytes + bytes as u64);
    }

    /// Deducts one check interval from the client's credit, and returns whether the client reads
    /// too slowly. If `is_waiting` is false, no response is waiting for the client, and the credit
    /// is restored to at least its initial value instead.
    fn sweep(&mut self, is_waiting: bool) -> bool {
        let left = self
            .credit_bytes
            .checked_sub(SWEEP_INTERVAL.as_secs() * ANSWER_BYTES_PER_S_MIN);
        let renewed = self.credit_bytes.max(AnswerPace::FRESH.credit_bytes);
        self.credit_bytes = left.filter(|_| is_waiting).unwrap_or(renewed);
        is_waiting && left.is_none()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The lag in milliseconds of a client that moves each of `pieces` after a second.
    fn lag_ms(pieces: &[usize]) -> u128 {
        let mut progress = TransferProgress::default();
        let mut now = Instant::now();
        for bytes in pieces {
            progress.wait(now);
            now += Duration::from_secs(1);
            progress.advance(*bytes, now);
            // The server's own time does not count.
            now += Duration::from_secs(60);
            assert_eq!(progress.lag(now), None);
        }
        progress.wait(now);
        progress.lag(now).unwrap().as_millis()
    }

    #[test]
    fn a_client_at_the_minimum_pace_is_kept_although_its_socket_hides_that_for_minutes() {
        let cut_after_s = |bytes, every_s, is_waiting| {
            let mut pace = AnswerPace::FRESH;
            (0..3600).find(|second| {
                pace.sent(if second % every_s == 0 { bytes } else { 0 });
                pace.sweep(is_waiting)
            })
        };
        assert_eq!(cut_after_s(1440 << 10, 180, true), None);
        assert_eq!(cut_after_s(0, 1, false), None);
        assert_eq!(cut_after_s(1 << 10, 1, true), Some(34));
        assert_eq!(cut_after_s(1 << 30, 3600, true), Some(256));
    }

    #[test]
    fn a_trickle_is_no_progress_and_a_fast_start_does_not_excuse_it() {
        assert_eq!(lag_ms(&[64 << 10; 3]), 0);
        assert_eq!(lag_ms(&[64 << 20, 1, 1, 1]), 2999);
        assert_eq!(lag_ms(&[1, 1, 1, 1 << 20]), 0);
    }
}
