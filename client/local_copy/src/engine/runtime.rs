//! What the engine's tasks wait for: time, conditions, responses and jobs.
//!
//! There are no wakers. Each *pass* polls all tasks in a fixed order, and a turn repeats passes until no wait has ended.
//! So a task can wait for any condition without anybody having to signal it, and a run depends only on its inputs. An
//! engine has few tasks, which keeps a pass cheap.

use std::collections::BTreeMap;
use std::future::poll_fn;
use std::mem;
use std::panic::{AssertUnwindSafe, catch_unwind, resume_unwind};
use std::sync::Arc;
use std::task::Poll;
use std::time::Duration;

use parking_lot::Mutex;

use super::tasks::race;
use super::{Effect, Host, Job, Now, Request, RequestId, Response, Turn};
use crate::{Result, limits};

/// A timer fires this much early, because a driver may round [`Turn::wake_at`] down.
const TIMER_RESOLUTION: Duration = Duration::from_micros(1);

/// The tasks' access to the driver of their engine.
#[derive(Clone)]
pub(crate) struct Runtime {
    state: Arc<Mutex<State>>,
    host: Arc<dyn Host>,
}

#[derive(Default)]
struct State {
    now: Now,
    effects: Vec<Effect>,
    /// The earliest deadline that a task has waited for in this pass.
    wake_at: Option<Duration>,
    /// Whether a wait has ended in this pass, so that other tasks' conditions may have changed.
    has_progressed: bool,
    /// Whether a task has asked to end the turn after this pass.
    is_yielding: bool,
    last_request: u64,
    inboxes: BTreeMap<RequestId, Inbox>,
}

/// What has arrived for a request, and has not been taken yet.
#[derive(Default)]
struct Inbox {
    bytes: Vec<u8>,
    result: Option<Result<Response>>,
    is_complete: bool,
}

/// A request in flight. Dropping it cancels the request.
pub(crate) struct Exchange {
    runtime: Runtime,
    id: RequestId,
}

impl Runtime {
    pub(crate) fn new(host: Arc<dyn Host>) -> Self {
        let state = Arc::default();
        Self { state, host }
    }

    pub(crate) fn host(&self) -> &Arc<dyn Host> {
        &self.host
    }

    pub(crate) fn now(&self) -> Now {
        self.state.lock().now
    }

    /// Returns the monotonic time after `delay`.
    pub(crate) fn after(&self, delay: Duration) -> Duration {
        self.now().monotonic + delay
    }

    pub(crate) fn emit(&self, effect: Effect) {
        self.state.lock().effects.push(effect);
    }

    /// Returns whether the monotonic time `deadline` has passed. If not, there will be a turn at that time.
    pub(crate) fn has_passed(&self, deadline: Duration) -> bool {
        let mut state = self.state.lock();
        let has_passed = deadline <= state.now.monotonic + TIMER_RESOLUTION;
        if !has_passed {
            state.wake_at = Some(
                state
                    .wake_at
                    .map_or(deadline, |earliest| earliest.min(deadline)),
            );
        }
        has_passed
    }

    /// Waits until `probe` returns something. Every other wait is built on this one.
    pub(crate) fn until_some<T>(
        &self,
        mut probe: impl FnMut() -> Option<T>,
    ) -> impl Future<Output = T> {
        poll_fn(move |_| match probe() {
            Some(found) => {
                self.state.lock().has_progressed = true;
                Poll::Ready(found)
            }
            None => Poll::Pending,
        })
    }

    pub(crate) fn until(&self, mut condition: impl FnMut() -> bool) -> impl Future<Output = ()> {
        self.until_some(move || condition().then_some(()))
    }

    pub(crate) fn sleep(&self, delay: Duration) -> impl Future<Output = ()> {
        let deadline = self.after(delay);
        self.until(move || self.has_passed(deadline))
    }

    /// Runs `work` for at most `limit`, and returns its result unless it was cancelled.
    pub(crate) async fn timeout<T>(
        &self,
        limit: Duration,
        work: impl Future<Output = T>,
    ) -> Option<T> {
        let expiry = async {
            self.sleep(limit).await;
            None
        };
        race(async { Some(work.await) }, expiry).await
    }

    /// Ends the turn, so that the driver can act between the steps of a long task.
    pub(crate) fn yield_now(&self) -> impl Future<Output = ()> {
        let mut has_yielded = false;
        self.until(move || {
            self.state.lock().is_yielding |= !has_yielded;
            mem::replace(&mut has_yielded, true)
        })
    }

    pub(crate) fn send(&self, request: Request) -> Exchange {
        self.begin(|id| Effect::Send(id, request))
    }

    pub(crate) fn renew_credentials(&self) -> Exchange {
        self.begin(Effect::RenewCredentials)
    }

    /// Has the driver run `work`, which may call the application's functions, and waits for its result.
    pub(crate) async fn run_job<T: Send + 'static>(
        &self,
        work: impl FnOnce() -> T + Send + 'static,
    ) -> T {
        let result = Arc::new(Mutex::new(None));
        let slot = Arc::downgrade(&result);
        let host = self.host.clone();
        self.emit(Effect::Run(Job(Box::new(move || {
            // The task may have been cancelled while the job was queued.
            if let Some(slot) = slot.upgrade() {
                let outcome = catch_unwind(AssertUnwindSafe(work));
                *slot.lock() = Some(outcome);
                host.wake();
            }
        }))));
        let outcome = self.until_some(|| result.lock().take()).await;
        outcome.unwrap_or_else(|panic| resume_unwind(panic))
    }

    pub(super) fn begin_pass(&self, now: Now) {
        let mut state = self.state.lock();
        state.now = now;
        state.wake_at = None;
        state.has_progressed = false;
    }

    pub(super) fn needs_another_pass(&self) -> bool {
        let state = self.state.lock();
        state.has_progressed && !state.is_yielding
    }

    pub(super) fn end_turn(&self, is_finished: bool) -> Turn {
        let mut state = self.state.lock();
        if mem::take(&mut state.is_yielding) {
            state.wake_at = Some(state.now.monotonic);
        }
        Turn {
            effects: mem::take(&mut state.effects),
            wake_at: state.wake_at.filter(|_| !is_finished),
            is_finished,
        }
    }

    pub(super) fn has_room(&self, id: RequestId) -> bool {
        let state = self.state.lock();
        let inbox = state.inboxes.get(&id);
        inbox.is_none_or(|inbox| inbox.bytes.len() < limits::STREAM_BUFFER_BYTES)
    }

    pub(super) fn receive(&self, id: RequestId, bytes: &[u8]) {
        if let Some(inbox) = self.state.lock().inboxes.get_mut(&id) {
            inbox.bytes.extend_from_slice(bytes);
        }
    }

    pub(super) fn complete(&self, id: RequestId, result: Result<Response>) {
        if let Some(inbox) = self.state.lock().inboxes.get_mut(&id) {
            inbox.result = Some(result);
            inbox.is_complete = true;
        }
    }

    fn begin(&self, effect: impl FnOnce(RequestId) -> Effect) -> Exchange {
        let mut state = self.state.lock();
        state.last_request += 1;
        let id = RequestId(state.last_request);
        state.inboxes.insert(id, Inbox::default());
        state.effects.push(effect(id));

        let runtime = self.clone();
        Exchange { runtime, id }
    }
}

impl Exchange {
    pub(crate) async fn response(self) -> Result<Response> {
        self.runtime.until_some(|| self.take_result()).await
    }

    /// Takes the bytes of an event stream that have arrived since the last call.
    pub(crate) fn take_bytes(&self) -> Vec<u8> {
        self.with_inbox(|inbox| mem::take(&mut inbox.bytes))
    }

    /// Takes the result if it has arrived. The end of an event stream comes after all of its bytes.
    pub(crate) fn take_result(&self) -> Option<Result<Response>> {
        self.with_inbox(|inbox| inbox.result.take_if(|_| inbox.bytes.is_empty()))
    }

    fn with_inbox<T>(&self, action: impl FnOnce(&mut Inbox) -> T) -> T {
        let mut state = self.runtime.state.lock();
        action(
            state
                .inboxes
                .get_mut(&self.id)
                .expect("an exchange owns its inbox"),
        )
    }
}

impl Drop for Exchange {
    fn drop(&mut self) {
        let mut state = self.runtime.state.lock();
        if state
            .inboxes
            .remove(&self.id)
            .is_none_or(|inbox| inbox.is_complete)
        {
            return;
        }

        // A request that the driver has not seen yet is never sent.
        let is_start = |effect: &Effect| matches!(effect, Effect::Send(id, _) if *id == self.id);
        match state.effects.iter().position(is_start) {
            Some(at) => drop(state.effects.remove(at)),
            None => state.effects.push(Effect::Cancel(self.id)),
        }
    }
}
