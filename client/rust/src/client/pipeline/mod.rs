//! Combines concurrent calls into one HTTP request, using the API's `Pipeline` call.
//!
//! A pipeline carries single *attempts*. It works below the retry loops, so each call keeps its own
//! deadline, errors and idempotency key.
//!
//! The clients for other languages batch the calls made in one turn of the event loop, but Tokio
//! has no such turns. Here the first attempt opens a queue and spawns a task. That task lets the
//! runtime's other ready tasks run, closes the queue, and sends the attempts that have been queued.
//! No timer is involved, so a call never waits for later calls, and pipelining also works when
//! Tokio's clock is paused.
//!
//! Each queue belongs to one runtime. If queues were shared, a runtime that shuts down or is no
//! longer driven would block the calls of other runtimes. Within a runtime, any worker thread can
//! run the queue's task, so a blocked worker thread blocks no call.

mod request;
mod wire;

use std::collections::BTreeMap;
use std::future::poll_fn;
use std::mem;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::task::Poll;
use std::time::Duration;

use tokio::runtime::{self, Handle};
use tokio::sync::{mpsc, oneshot};
use tokio::time::Instant;

use self::request::Pipeline;
use crate::call::{Call, CallQueue};
use crate::client::{CallResponse, K2vClient};
use crate::endpoint_pool::ChosenEndpoint;
use crate::error::Error;
use crate::retry::Safety;
use crate::sign::Signer;
use crate::trace::{self, TraceSource};
use crate::{limits, outage};

/// How many times the task that collects a pipeline's calls yields to other ready tasks before it
/// closes its queue.
///
/// Three tasks run between a response and the same caller's next entry: the old attempt, the
/// caller, and the new attempt.
const GATHERING_TURNS: u32 = 3;

/// When the client sends eligible calls in a pipeline request instead of individually.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Pipelining {
    Off,
    ConcurrentCalls,
    /// Use a pipeline request even for a single call. The client's behaviour tests run a second
    /// time in this mode.
    EveryCall,
}

#[derive(Debug)]
pub(super) struct Pipelines {
    mode: Pipelining,
    /// The number of attempts in progress in each [`CallQueue`] that are eligible for pipelining.
    usual_candidates: AtomicUsize,
    lease_candidates: AtomicUsize,
    state: Mutex<State>,
}

#[derive(Debug, Default)]
struct State {
    /// The queues that collect attempts for pipeline requests. Only a few are open at a time, and
    /// closed queues are removed when the next queue is opened.
    queues: Vec<Queue>,
    /// When each endpoint last rejected a pipeline request, by endpoint index.
    refused_at: BTreeMap<usize, Instant>,
}

/// The sending end of a queue whose task collects attempts for pipeline requests. There is one open
/// queue per runtime and route.
#[derive(Debug)]
struct Queue {
    runtime: runtime::Id,
    route: Route,
    /// The channel to the collecting task. It needs no bound, because it only contains the calls
    /// made before the task closes it, a few scheduler turns later.
    entries: mpsc::UnboundedSender<Entry>,
}

/// The endpoint, bucket and signer of a pipeline request. Only attempts with the same route can
/// share a request.
#[derive(Clone, Debug)]
struct Route {
    endpoint: usize,
    bucket_path: String,
    /// The call queue of all attempts in the request. Calls on a lease have their own pipelines, so
    /// that the lease does not run out while other calls are transferred.
    line: CallQueue,
    /// The signer of all attempts in the request. It must be the same for all, because each call
    /// needs to know which credentials a rejection refers to, and which access key signed its
    /// write.
    signer: Arc<Signer>,
}

impl PartialEq for Route {
    fn eq(&self, other: &Self) -> bool {
        self.endpoint == other.endpoint
            && self.bucket_path == other.bucket_path
            && self.line == other.line
            && Arc::ptr_eq(&self.signer, &other.signer)
    }
}

/// One attempt of a call that is queued for a pipeline request, or has been sent in one.
#[derive(Debug)]
struct Entry {
    json: Vec<u8>,
    is_read: bool,
    /// How long the endpoint may send nothing before this attempt times out.
    timeout: Duration,
    /// The channel for sending the result to the call. Its receiver is dropped if the call is
    /// cancelled.
    caller: oneshot::Sender<CallResult>,
}

/// The result of a pipelined attempt, in the same form as for an individual request. `None` means
/// that the attempt had no effect, and must be sent as an individual request.
type CallResult = Option<Result<CallResponse, Error>>;

/// A guard that counts one attempt in `Pipelines::candidates`, the number of attempts eligible for
/// pipelining, until it is dropped.
pub(super) struct Candidate<'a>(&'a AtomicUsize);

impl Pipelines {
    pub(super) fn new(mode: Pipelining) -> Self {
        Self {
            mode,
            usual_candidates: AtomicUsize::new(0),
            lease_candidates: AtomicUsize::new(0),
            state: Mutex::default(),
        }
    }

    pub(super) fn with_same_mode(&self) -> Self {
        Self::new(self.mode)
    }

    /// Registers an attempt of `call` as eligible for pipelining, and returns the guard that counts
    /// it.
    ///
    /// Returns `None` if the attempt must be sent individually: pipelining is off, the attempt is a
    /// retry, this kind of call cannot be pipelined, or the call belongs to a wait for a job or
    /// lock.
    pub(super) fn candidate(&self, call: &Call, failures: u32) -> Option<Candidate<'_>> {
        // Send retries individually, so that a fault which affects only pipelines costs a call only
        // one attempt.
        if self.mode == Pipelining::Off || failures > 0 {
            return None;
        }
        call.shareable.as_ref()?;
        // A wait for a job or lock must know whether its write has been sent.
        if outage::is_in_wait() {
            return None;
        }

        let candidates = self.candidates(call.line);
        candidates.fetch_add(1, Ordering::Relaxed);
        Some(Candidate(candidates))
    }

    fn candidates(&self, line: CallQueue) -> &AtomicUsize {
        match line {
            CallQueue::Usual => &self.usual_candidates,
            CallQueue::Leases => &self.lease_candidates,
        }
    }

    /// Returns whether `calls` concurrent calls are enough to use a pipeline request in the
    /// configured mode.
    fn are_enough(&self, calls: usize) -> bool {
        match self.mode {
            Pipelining::Off => false,
            Pipelining::ConcurrentCalls => calls > 1,
            Pipelining::EveryCall => calls > 0,
        }
    }

    fn pause(&self, endpoint: usize) {
        self.state().refused_at.insert(endpoint, Instant::now());
    }

    fn is_paused(&self, endpoint: usize) -> bool {
        let refused_at = self.state().refused_at.get(&endpoint).copied();
        refused_at.is_some_and(|at| at.elapsed() < limits::PIPELINE_BACKOFF)
    }

    /// Adds `entry` to the open queue for `route` and the current runtime, and returns `None`.
    ///
    /// If there is no open queue, creates a queue with the entry and returns its receiver. The
    /// caller must then spawn the task that reads the queue.
    fn enqueue(&self, route: &Route, mut entry: Entry) -> Option<mpsc::UnboundedReceiver<Entry>> {
        let runtime = Handle::current().id();
        let mut state = self.state();
        let found = state
            .queues
            .iter()
            .find(|queue| queue.runtime == runtime && queue.route == *route);
        if let Some(queue) = found {
            match queue.entries.send(entry) {
                Ok(()) => return None,
                Err(closed) => entry = closed.0,
            }
        }

        let (entries, gathered) = mpsc::unbounded_channel();
        _ = entries.send(entry);
        state.queues.retain(|queue| !queue.entries.is_closed());
        state.queues.push(Queue {
            runtime,
            route: route.clone(),
            entries,
        });
        Some(gathered)
    }

    fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl Drop for Candidate<'_> {
    fn drop(&mut self) {
        self.0.fetch_sub(1, Ordering::Relaxed);
    }
}

impl Entry {
    fn complete(self, result: CallResult) {
        // The call may have been cancelled.
        _ = self.caller.send(result);
    }
}

impl K2vClient {
    /// Sends the attempt of a [`Candidate`] in a pipeline request, and returns its result.
    ///
    /// Returns `None` if the attempt must be sent individually, for example because no other
    /// eligible attempt is in progress. Dropping the future does not affect the other calls in the
    /// pipeline.
    pub(super) async fn exchange_in_pipeline(
        &self,
        chosen: ChosenEndpoint<'_>,
        call: &Call,
        timeout: Duration,
    ) -> CallResult {
        let pipelines = &self.inner.pipelines;
        let candidates = pipelines.candidates(call.line).load(Ordering::Relaxed);
        if !pipelines.are_enough(candidates) || pipelines.is_paused(chosen.index) {
            return None;
        }

        let traceparent = self.inner.trace.as_ref().and_then(TraceSource::current);
        let (caller, result) = oneshot::channel();
        let entry = Entry {
            json: wire::entry(call, traceparent.as_ref())?,
            is_read: call.safety == Safety::Read,
            timeout,
            caller,
        };

        let route = Route {
            endpoint: chosen.index,
            bucket_path: call.bucket_path().to_owned(),
            line: call.line,
            signer: call.signer.clone()?,
        };
        if let Some(queue) = pipelines.enqueue(&route, entry) {
            tokio::spawn(self.clone().gather(route, queue));
        }
        result.await.unwrap_or_else(|_| {
            let cause = "the runtime has stopped the pipeline's task";
            Some(Err(Error::Disconnected(cause.into(), None)))
        })
    }

    /// Collects attempts from `queue` while the other ready tasks run, and then closes the queue
    /// and sends the attempts as pipeline requests, each in its own task. An attempt that ends up
    /// alone is handed back to be sent individually.
    async fn gather(self, route: Route, mut queue: mpsc::UnboundedReceiver<Entry>) {
        // One pipeline's response wakes many callers. Give them time to queue their next calls, so
        // that these share a request again.
        for _ in 0..GATHERING_TURNS {
            let_ready_tasks_run().await;
        }
        queue.close();

        let mut entries = Vec::with_capacity(queue.len());
        while let Some(entry) = queue.recv().await {
            if !entry.caller.is_closed() {
                entries.push(entry);
            }
        }

        for group in groups(entries) {
            if self.inner.pipelines.are_enough(group.len()) {
                let pipeline = Pipeline::new(&route, group);
                // Each entry has its own trace context, so the request itself gets none.
                tokio::spawn(trace::inherit(
                    None,
                    pipeline.run(self.clone(), route.endpoint),
                ));
            } else {
                group.into_iter().for_each(|entry| entry.complete(None));
            }
        }
    }
}

/// Yields by putting the current task at the back of its worker thread's run queue, from which
/// other workers can steal it.
///
/// `tokio::task::yield_now` would put the task on a list that only this worker reads. If the
/// worker's next task then blocked, for example to hash a password, all calls of the runtime would
/// be stuck in the open pipeline queue.
async fn let_ready_tasks_run() {
    let mut has_yielded = false;
    poll_fn(|context| {
        if has_yielded {
            return Poll::Ready(());
        }
        has_yielded = true;
        context.waker().wake_by_ref();
        Poll::Pending
    })
    .await;
}

/// Splits `entries` into groups that each fit in one pipeline request, according to
/// `PIPELINE_ENTRIES_MAX` and `PIPELINE_BYTES_MAX`.
fn groups(entries: Vec<Entry>) -> Vec<Vec<Entry>> {
    let mut groups = Vec::new();
    let mut group = Vec::new();
    let mut bytes = 0;
    for entry in entries {
        bytes += entry.json.len();
        if group.len() == limits::PIPELINE_ENTRIES_MAX || bytes > limits::PIPELINE_BYTES_MAX {
            groups.push(mem::take(&mut group));
            bytes = entry.json.len();
        }
        group.push(entry);
    }
    groups.push(group);
    groups
}
