//! The thread that runs a local copy's engine and its requests, and the thread that calls the
//! application's functions.
//!
//! All sockets belong to a Tokio runtime that only the driver uses. Dropping that runtime closes
//! them at once, including pooled connections and connections that are still being set up, which
//! cancelling the requests would not do.

use std::collections::BTreeMap;
use std::future::poll_fn;
use std::io;
use std::path::Path;
use std::pin::pin;
use std::sync::Arc;
use std::task::{Context, Poll};
use std::thread;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use k2v_client::Bucket;
use tokio::runtime::Runtime;
use tokio::sync::{Notify, mpsc, oneshot};
use tokio::time::Instant;

use super::changes::Subscribers;
use super::network::Network;
use crate::engine::{self, Effect, Engine, Handle, Host, Job, Now, SyncId};
use crate::{Error, ErrorKind, Options, Result, Scope};

/// A call of the application that the driver carries out, in the order of the calls.
pub(super) enum Command {
    Sync(Duration, oneshot::Sender<Result<()>>),
    Suspend(oneshot::Sender<()>),
    Resume,
    NetworkChanged,
    /// The driver drops the sender when it has ended.
    AwaitEnd(oneshot::Sender<()>),
}

/// The application's side of a running driver.
pub(super) struct Link {
    commands: mpsc::UnboundedSender<Command>,
    pub(super) subscribers: Arc<Subscribers>,
}

impl Link {
    /// Queues `command`, or drops it if the driver has ended.
    pub(super) fn send(&self, command: Command) {
        let _ = self.commands.send(command);
    }
}

/// Opens the file, and starts the threads, which end when the local copy is closed.
pub(super) fn start(
    bucket: &Bucket,
    scope: Scope,
    path: &Path,
    options: Options,
) -> Result<(Handle, Link)> {
    let wakeups = Arc::new(Wakeups::default());
    let settings = engine::Driver {
        host: wakeups.clone(),
        seed: rand::random(),
        can_renew_credentials: bucket.client().can_renew_credentials(),
        shared_watch: None,
    };
    let (handle, engine) = engine::open(path, scope, options, settings)?;

    let (commands, inbox) = mpsc::unbounded_channel();
    let (jobs, queued_jobs) = std::sync::mpsc::channel::<Job>();
    let subscribers = Arc::new(Subscribers::new(handle.status()));
    let driver = Driver {
        engine,
        handle: handle.clone(),
        network: Network::new(bucket),
        began: Instant::now(),
        wakeups,
        inbox,
        jobs,
        subscribers: Arc::clone(&subscribers),
        syncs: BTreeMap::new(),
        suspending: Vec::new(),
        awaiting_end: Vec::new(),
    };

    let named = |name: &str| thread::Builder::new().name(name.into());
    named("troupe-jobs")
        .spawn(move || queued_jobs.into_iter().for_each(Job::run))
        .and_then(|_| named("troupe-sync").spawn(move || driver.run()))
        .map_err(|error| no_resources(&error))?;
    Ok((
        handle,
        Link {
            commands,
            subscribers,
        },
    ))
}

/// Returns a Tokio runtime that runs only on the calling thread.
fn runtime() -> Result<Runtime> {
    let runtime = tokio::runtime::Builder::new_current_thread()
        .enable_all()
        .build();
    runtime.map_err(|error| no_resources(&error))
}

/// How long the driver waits before it tries again to create a runtime, which needs file
/// descriptors.
const RUNTIME_RETRY_INTERVAL: Duration = Duration::from_secs(1);

#[derive(Default)]
struct Wakeups(Notify);

impl Host for Wakeups {
    fn wall_time(&self) -> f64 {
        unix_seconds(SystemTime::now())
    }

    fn wake(&self) {
        self.0.notify_one();
    }
}

struct Driver {
    engine: Engine,
    handle: Handle,
    network: Network,
    /// The zero of the engine's monotonic time.
    began: Instant,
    wakeups: Arc<Wakeups>,
    inbox: mpsc::UnboundedReceiver<Command>,
    jobs: std::sync::mpsc::Sender<Job>,
    subscribers: Arc<Subscribers>,
    syncs: BTreeMap<SyncId, WaitingSync>,
    suspending: Vec<oneshot::Sender<()>>,
    awaiting_end: Vec<oneshot::Sender<()>>,
}

struct WaitingSync {
    deadline: Option<Instant>,
    reply: oneshot::Sender<Result<()>>,
}

/// Why the driver drops its runtime.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Disconnect {
    Suspended,
    NetworkChanged,
    Finished,
}

impl Driver {
    fn run(mut self) {
        loop {
            let runtime = match runtime() {
                Ok(runtime) => runtime,
                Err(error) => {
                    log::warn!("{error}");
                    thread::sleep(RUNTIME_RETRY_INTERVAL);
                    continue;
                }
            };
            let reason = runtime.block_on(self.turn_until_disconnect());
            self.network.disconnect();
            // This does not wait for blocking tasks, which the application's credentials function
            // may have started.
            runtime.shutdown_background();

            match reason {
                Disconnect::Suspended => self.suspending.clear(),
                Disconnect::NetworkChanged => {}
                Disconnect::Finished => return,
            }
        }
    }

    async fn turn_until_disconnect(&mut self) -> Disconnect {
        loop {
            let turn = self.engine.turn(self.now());
            let mut is_suspended = false;
            for effect in turn.effects {
                is_suspended |= matches!(effect, Effect::Suspended);
                self.carry_out(effect);
            }
            if turn.is_finished {
                return Disconnect::Finished;
            }
            if is_suspended {
                return Disconnect::Suspended;
            }

            let wake_at = turn.wake_at.and_then(|time| self.began.checked_add(time));
            if let Some(command) = self.wait(wake_at).await
                && let Some(reason) = self.obey(command)
            {
                return reason;
            }
            self.network.deliver_all(&mut self.engine).await;
        }
    }

    fn now(&self) -> Now {
        Now {
            monotonic: self.began.elapsed(),
            wall: self.wakeups.wall_time(),
            cluster: unix_seconds(self.network.node_time()),
            answered_at: self.network.answered_at().map(|time| time - self.began),
        }
    }

    fn carry_out(&mut self, effect: Effect) {
        match effect {
            Effect::Send(id, request) => self.network.send(id, request),
            Effect::Cancel(id) => self.network.cancel(id),
            Effect::SuspectCredentials => self.network.suspect_credentials(),
            Effect::RenewCredentials(id) => self.network.renew_credentials(id),
            Effect::Run(job) => drop(self.jobs.send(job)),
            Effect::Changed(change) => self.subscribers.announce(change),
            Effect::Synced(id, result) => {
                if let Some(sync) = self.syncs.remove(&id) {
                    let _ = sync.reply.send(result);
                }
            }
            Effect::CallbackFailed(failure) => {
                log::warn!("{failure}");
                self.subscribers.report(&failure.to_string());
            }
            Effect::Suspended => {}
        }
    }

    /// Waits until the engine needs another turn, and returns the application's command if that is
    /// the reason.
    async fn wait(&mut self, wake_at: Option<Instant>) -> Option<Command> {
        let deadlines = self.syncs.values().filter_map(|sync| sync.deadline);
        let wake_at = deadlines.chain(wake_at).min();
        // Tokio's timers have a resolution of a millisecond, which would delay each step of a long
        // task.
        let is_due = wake_at.is_some_and(|time| time <= Instant::now());
        let mut timer = pin!(wake_at.map(tokio::time::sleep_until));
        let wakeups = Arc::clone(&self.wakeups);
        let mut woken = pin!(wakeups.0.notified());

        poll_fn(|context| {
            let has_ended_sync = self.end_unwanted_syncs(context);
            if let Poll::Ready(Some(command)) = self.inbox.poll_recv(context) {
                return Poll::Ready(Some(command));
            }
            let needs_turn = is_due
                || has_ended_sync
                || self.network.deliver(&mut self.engine, context)
                || woken.as_mut().poll(context).is_ready()
                || timer
                    .as_mut()
                    .as_pin_mut()
                    .is_some_and(|timer| timer.poll(context).is_ready());
            if needs_turn {
                Poll::Ready(None)
            } else {
                Poll::Pending
            }
        })
        .await
    }

    /// Ends the calls of `sync` that have timed out or were dropped, and returns whether there were
    /// any.
    fn end_unwanted_syncs(&mut self, context: &mut Context<'_>) -> bool {
        let now = Instant::now();
        let unwanted = self.syncs.extract_if(.., |_, sync| {
            sync.deadline.is_some_and(|deadline| deadline <= now)
                || sync.reply.poll_closed(context).is_ready()
        });
        let mut has_any = false;
        for (id, sync) in unwanted {
            self.handle.cancel_sync(id);
            let _ = sync.reply.send(Err(super::timed_out()));
            has_any = true;
        }
        has_any
    }

    fn obey(&mut self, command: Command) -> Option<Disconnect> {
        match command {
            Command::Sync(timeout, reply) => match self.handle.sync() {
                Ok(id) => {
                    let deadline = Instant::now().checked_add(timeout);
                    self.syncs.insert(id, WaitingSync { deadline, reply });
                }
                Err(error) => drop(reply.send(Err(error))),
            },
            Command::Suspend(reply) => {
                self.suspending.push(reply);
                self.handle.suspend();
            }
            Command::Resume => {
                // A suspension that has not finished yet is no longer wanted.
                self.suspending.clear();
                self.handle.resume();
                return self.obey(Command::NetworkChanged);
            }
            Command::NetworkChanged => {
                self.handle.network_changed();
                return Some(Disconnect::NetworkChanged);
            }
            Command::AwaitEnd(reply) => self.awaiting_end.push(reply),
        }
        None
    }
}

/// Closes the local copy also if the thread panics or cannot be started, so that no edit is
/// accepted that nothing sends.
impl Drop for Driver {
    fn drop(&mut self) {
        let _ = self.handle.close();
        self.subscribers.end();
    }
}

fn unix_seconds(time: SystemTime) -> f64 {
    time.duration_since(UNIX_EPOCH)
        .unwrap_or_default()
        .as_secs_f64()
}

fn no_resources(error: &io::Error) -> Error {
    let message = format!("the local copy cannot get a thread or a file descriptor: {error}");
    Error::new(ErrorKind::Other, "", message)
}
