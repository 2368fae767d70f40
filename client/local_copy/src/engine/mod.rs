//! The sync engine, which has no threads, sockets or clock, and the contract with the *driver* that supplies them.
//!
//! [`open`] returns a [`Handle`] for the application's calls, and an [`Engine`] for the driver's loop:
//!
//! 1. Call [`Engine::turn`], and carry out its [`Effect`]s in order.
//! 2. Wait for [`Turn::wake_at`], for [`Host::wake`], or for the network.
//! 3. Pass what has arrived to [`Engine::receive`] or [`Engine::complete`], and repeat until [`Turn::is_finished`].
//!
//! A turn may wait for the disk, but never calls a function of the application.

pub(crate) mod runtime;
pub(crate) mod tasks;

use std::path::Path;
use std::sync::Arc;
use std::task::{Context, Waker};
use std::time::Duration;

pub use crate::handle::{Handle, SyncId};
pub use crate::sync::shared_watch::{SharedWatch, WeakSharedWatch};
use crate::{CallbackError, Error, ItemKey, Options, Result, Scope, Status};
use runtime::Runtime;
use tasks::Task;

/// Opens the local copy of `scope` in the file `path`, or creates the file with mode 0600.
///
/// The file of an earlier library is upgraded. The file of a later library is left unchanged, and the call fails with
/// the code `NewerVersion`.
pub fn open(
    path: &Path,
    scope: Scope,
    options: Options,
    driver: Driver,
) -> Result<(Handle, Engine)> {
    crate::sync::leader::open(path, scope, options, driver)
}

/// What a driver supplies when it opens a local copy.
pub struct Driver {
    /// The driver's side of the calls that the application makes.
    pub host: Arc<dyn Host>,
    /// The source of all ids and jitter. It must come from the operating system's generator, except in a simulation.
    pub seed: [u8; 32],
    /// Whether [`Effect::RenewCredentials`] can yield other credentials.
    pub can_renew_credentials: bool,
    /// The watch that the idle copies of single partitions in this bucket share. Without it, a local copy keeps a watch
    /// of its own.
    pub shared_watch: Option<SharedWatch>,
}

/// The driver's functions that any thread may call. They are never called while a lock is held.
pub trait Host: Send + Sync {
    /// Returns the device's wall-clock time in Unix seconds.
    fn wall_time(&self) -> f64;

    /// Makes the driver call [`Engine::turn`] soon, and once more if a turn is in progress. Must not block.
    fn wake(&self);
}

/// The time at the start of a turn.
#[derive(Clone, Copy, Debug, Default)]
pub struct Now {
    /// The time since any fixed moment, by a clock that never moves backwards.
    pub monotonic: Duration,
    /// The device's wall-clock time in Unix seconds.
    pub wall: f64,
    /// The client's estimate of the nodes' wall-clock time in Unix seconds.
    pub cluster: f64,
    /// The monotonic time at which the head of any response last arrived, if one has.
    pub answered_at: Option<Duration>,
}

/// The background work of a local copy or of a [`SharedWatch`].
pub struct Engine {
    runtime: Runtime,
    root: Option<Task<'static>>,
}

/// The result of [`Engine::turn`].
#[derive(Debug)]
pub struct Turn {
    /// What the driver must do, in order.
    pub effects: Vec<Effect>,
    /// The monotonic time of the next turn, unless something else happens first. It may have passed already.
    pub wake_at: Option<Duration>,
    /// Whether this was the last turn, because the local copy is closed. No request is open afterwards.
    pub is_finished: bool,
}

/// Something that the driver must do for the engine.
#[derive(Debug)]
pub enum Effect {
    /// Sign and send the request, and pass its result to [`Engine::complete`].
    Send(RequestId, Request),
    /// Abandon the request or the renewal, and close its connection. The engine ignores any later result.
    Cancel(RequestId),
    /// Note that the current credentials may be outdated, so that they are renewed before or after their next use.
    SuspectCredentials,
    /// Renew the credentials if they are suspect, and then call [`Engine::complete`] with an empty response.
    RenewCredentials(RequestId),
    /// Call [`Job::run`] outside the driver's loop, because the job calls functions of the application. Run the jobs of
    /// one engine one at a time.
    Run(Job),
    /// Tell the application that items or the status have changed.
    Changed(Change),
    /// End the call of [`Handle::sync`] that has returned this id.
    Synced(SyncId, Result<()>),
    /// Log that a function of the application has failed. The local copy continues.
    CallbackFailed(CallbackFailure),
    /// End the calls of [`Handle::suspend`]. No file is locked, and all requests are cancelled.
    Suspended,
}

/// Identifies a request among those of one engine.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct RequestId(pub u64);

/// A request to the bucket of a local copy.
#[derive(Clone, Debug)]
pub struct Request {
    /// How the request may be retried, and how its response is delivered.
    pub kind: RequestKind,
    /// `GET` or `POST`.
    pub method: &'static str,
    /// The partition key in the path, if the request has one.
    pub partition_key: Option<String>,
    /// The query parameters, not yet percent-encoded.
    pub query: Vec<(&'static str, String)>,
    /// The JSON body, or no bytes.
    pub body: Vec<u8>,
}

/// The three ways in which a driver sends a [`Request`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum RequestKind {
    /// A read, which the driver may retry like any other read.
    Read,
    /// A conditional batch. The driver adds an idempotency key as the query parameter `id`, and does not retry after a
    /// transient failure.
    Batch,
    /// An event stream, with `accept: text/event-stream`. The driver may retry until the stream is open, but never
    /// reconnects. It passes the body to [`Engine::receive`], and fails the request after 45 s of silence.
    Watch,
}

/// A successful response. The driver turns any other response into an [`Error`], as its client does for other calls.
#[derive(Clone, Debug, Default)]
pub struct Response {
    /// The header `x-troupe-stamp`.
    pub stamp: Option<String>,
    /// The body. It is empty for an event stream that the node has ended.
    pub body: Vec<u8>,
}

/// Work that calls functions of the application, and may therefore take any time.
pub struct Job(Box<dyn FnOnce() + Send>);

impl Job {
    /// Does the work, and then calls [`Host::wake`].
    pub fn run(self) {
        (self.0)();
    }
}

impl std::fmt::Debug for Job {
    fn fmt(&self, formatter: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        formatter.write_str("Job")
    }
}

/// A change of items or of the status.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Change {
    /// The changed items. `None` if any item may have changed, because another process has written the file.
    pub keys: Option<Vec<ItemKey>>,
    /// The status after the change.
    pub status: Status,
}

/// The failure of one call of an application's function.
#[derive(Debug, thiserror::Error)]
#[error("{consequence}: {error}")]
pub struct CallbackFailure {
    /// Names the function and says what the local copy has done instead.
    pub consequence: String,
    /// What the function has returned.
    pub error: CallbackError,
}

impl Engine {
    pub(crate) fn new(runtime: Runtime, root: impl Future<Output = ()> + Send + 'static) -> Self {
        Self {
            runtime,
            root: Some(Box::pin(root)),
        }
    }

    /// Runs the engine's tasks until all of them wait, or until one of them has done a step of a long task.
    pub fn turn(&mut self, now: Now) -> Turn {
        let mut context = Context::from_waker(Waker::noop());
        while let Some(root) = &mut self.root {
            self.runtime.begin_pass(now);
            if root.as_mut().poll(&mut context).is_ready() {
                self.root = None;
            }
            if !self.runtime.needs_another_pass() {
                break;
            }
        }
        self.runtime.end_turn(self.root.is_none())
    }

    /// Returns whether the driver should read more of the event stream `id`. If not, it asks again after the next turn.
    pub fn has_room(&self, id: RequestId) -> bool {
        self.runtime.has_room(id)
    }

    /// Takes the next bytes of the event stream `id`.
    pub fn receive(&mut self, id: RequestId, bytes: &[u8]) {
        self.runtime.receive(id, bytes);
    }

    /// Takes the result of the request `id`, or the end of its event stream.
    pub fn complete(&mut self, id: RequestId, result: Result<Response, Error>) {
        self.runtime.complete(id, result);
    }
}
