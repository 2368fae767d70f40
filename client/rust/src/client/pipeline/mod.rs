//! Lets concurrent calls share a request, the API's Pipeline.
//!
//! A pipeline carries *attempts*. It lies below the loops that repeat a call, so deadlines, errors
//! and request ids stay each call's own.
//!
//! Tokio has no turns of an event loop, which the other clients gather their calls by. Here the
//! first attempt opens a queue and spawns a task. That task lets the runtime's other ready tasks
//! run, closes the queue, and sends what has gathered. No timer is involved, so no call waits for
//! another to be made, and a paused clock stops nothing.
//!
//! A queue belongs to one runtime. If it were shared, a runtime that ends, or that nobody drives,
//! would hold the calls of the others. Within a runtime, any worker thread can run the queue's task,
//! so one that is blocked holds no call.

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

/// How often the other ready tasks run before a queue closes. From an answer to its caller's next
/// entry, three tasks run: the old attempt, the caller, and the new attempt.
const GATHERING_TURNS: u32 = 3;

/// Which of the calls that may share a request do so.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Pipelining {
    Off,
    ConcurrentCalls,
    /// Also a lone one. The tests of a client's behaviours run a second time in this way.
    EveryCall,
}

#[derive(Debug)]
pub(super) struct Pipelines {
    mode: Pipelining,
    /// The attempts in progress that may share a request.
    candidates: AtomicUsize,
    state: Mutex<State>,
}

#[derive(Debug, Default)]
struct State {
    /// Few are open at a time. Closed ones are removed when the next one opens.
    queues: Vec<Queue>,
    /// When an endpoint, by its index, last refused a pipeline.
    refused_at: BTreeMap<usize, Instant>,
}

/// The way to the task that gathers attempts for one bucket, endpoint and signer.
#[derive(Debug)]
struct Queue {
    runtime: runtime::Id,
    route: Route,
    /// It needs no bound of its own: it holds only the calls that were made until the task's next
    /// turn.
    entries: mpsc::UnboundedSender<Entry>,
}

/// What the attempts of one request have in common.
#[derive(Clone, Debug)]
struct Route {
    endpoint: usize,
    bucket_path: String,
    /// Each call must know which credentials a refusal is about, and which key has signed its write.
    signer: Arc<Signer>,
}

impl PartialEq for Route {
    fn eq(&self, other: &Self) -> bool {
        self.endpoint == other.endpoint
            && self.bucket_path == other.bucket_path
            && Arc::ptr_eq(&self.signer, &other.signer)
    }
}

/// One attempt in a queue or a pipeline.
#[derive(Debug)]
struct Entry {
    json: Vec<u8>,
    is_read: bool,
    /// For how long the endpoint may be silent.
    timeout: Duration,
    /// It is closed when the call is cancelled.
    caller: oneshot::Sender<CallResult>,
}

/// The answer that an attempt would have had alone. `None` if it has had no effect, and is to be
/// sent alone.
type CallResult = Option<Result<CallResponse, Error>>;

/// Counts an attempt that may share a request, until it is dropped.
pub(super) struct Candidate<'a>(&'a Pipelines);

impl Pipelines {
    pub(super) fn new(mode: Pipelining) -> Self {
        Self {
            mode,
            candidates: AtomicUsize::new(0),
            state: Mutex::default(),
        }
    }

    /// `None` if the attempt travels alone whatever else is in progress.
    pub(super) fn candidate(&self, call: &Call, failures: u32) -> Option<Candidate<'_>> {
        // Repetitions travel alone, so a fault that only pipelines meet costs a call one attempt.
        if self.mode == Pipelining::Off || failures > 0 {
            return None;
        }
        call.shareable.as_ref()?;
        // A lease must not depend on other calls, and a wait must know whether its write has left.
        if matches!(call.line, CallQueue::Leases) || outage::is_in_wait() {
            return None;
        }

        self.candidates.fetch_add(1, Ordering::Relaxed);
        Some(Candidate(self))
    }

    /// Whether so many calls are worth a pipeline.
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

    /// Adds an entry to its open queue. If there is none, it opens one and returns the other end.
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
        self.0.candidates.fetch_sub(1, Ordering::Relaxed);
    }
}

impl Entry {
    fn complete(self, result: CallResult) {
        // The call may have been cancelled.
        _ = self.caller.send(result);
    }
}

impl K2vClient {
    /// Makes the attempt of a [`Candidate`] in a pipeline, if others are in progress. Dropping the
    /// future leaves the other entries running.
    pub(super) async fn exchange_in_pipeline(
        &self,
        chosen: ChosenEndpoint<'_>,
        call: &Call,
        timeout: Duration,
    ) -> CallResult {
        let pipelines = &self.inner.pipelines;
        let candidates = pipelines.candidates.load(Ordering::Relaxed);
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
            signer: call.signer.clone()?,
        };
        if let Some(queue) = pipelines.enqueue(&route, entry) {
            tokio::spawn(self.clone().gather(route, queue));
        }
        result.await.unwrap_or_else(|_| {
            let cause = "the runtime has ended the pipeline's task";
            Some(Err(Error::Disconnected(cause.into(), None)))
        })
    }

    /// Empties a queue into pipelines, each of which runs in a task of its own.
    async fn gather(self, route: Route, mut queue: mpsc::UnboundedReceiver<Entry>) {
        // The answers of one pipeline wake many callers, whose next calls belong together again.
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
                // The entries have trace contexts, and the request has none.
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

/// Puts the present task at the back of its worker's run queue, from which other workers can steal.
///
/// `tokio::task::yield_now` would put it on a list that only this worker reads. If the worker's next
/// task blocked, as a password hash does, all calls of the runtime would wait in the open queue.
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

/// Divides entries into requests that a node accepts.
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
