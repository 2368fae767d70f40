//! The shell of [`IncarnationCore`]: the file, the timer, and messages to peers.

use super::core::{Effect, Event, IncarnationCore};
use super::handle::{Incarnation, IncarnationInbox, Remembering, Shown};
use super::standing::Standing;
use super::state::{State, StateError};
use crate::aside;
use crate::transport::{Environment, Peers};
use crate::whole_file;
use actix::prelude::*;
use arc_swap::ArcSwap;
use bytes::Bytes;
use futures_util::FutureExt;
use futures_util::future::BoxFuture;
use futures_util::stream::poll_fn;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

const FILE: &str = "incarnation";

const TICK: Duration = Duration::from_secs(1);

/// Encodes a message for the membership subsystem, which carries it.
pub type Wrap = fn(super::Message) -> Bytes;

/// What the incarnation actor depends on.
pub struct IncarnationParts {
    /// The transport to the peers.
    pub peers: Peers,
    /// The message encoder.
    pub wrap: Wrap,
    /// Returns this node's stores with their newest durable commits.
    pub stores: Arc<dyn Fn() -> Vec<Environment> + Send + Sync>,
    /// The shards.
    pub remembering: Arc<dyn Remembering>,
}

/// The incarnation file cannot be read, decoded or written.
#[derive(Debug, thiserror::Error)]
pub enum IncarnationError {
    /// An IO operation failed.
    #[error("{}: {source}", path.display())]
    Io {
        /// The file.
        path: PathBuf,
        /// The cause.
        source: io::Error,
    },
    /// The contents are invalid.
    #[error("{}: {source}", path.display())]
    State {
        /// The file.
        path: PathBuf,
        /// The cause.
        source: StateError,
    },
}

/// A core whose file durably records that the node is verifying its data. Must be created before any commit.
#[derive(Debug)]
pub struct Opened {
    core: IncarnationCore,
    home: PathBuf,
}

impl Opened {
    /// Reads the file in `home` and records that the node is verifying. `boot` numbers this start; `fresh_id` is
    /// random.
    ///
    /// # Errors
    /// [`IncarnationError`]; the node must not start then.
    pub fn open(
        home: &Path,
        stores: Vec<Environment>,
        boot: u64,
        fresh_id: u64,
    ) -> Result<Opened, IncarnationError> {
        let path = home.join(FILE);
        let kept = match std::fs::read(&path) {
            Ok(bytes) => {
                Some(State::decode(&bytes).map_err(|source| IncarnationError::State { path, source })?)
            }
            Err(error) if error.kind() == io::ErrorKind::NotFound => None,
            Err(source) => return Err(IncarnationError::Io { path, source }),
        };
        let core = IncarnationCore::new(kept, stores, boot, fresh_id);
        write(home, core.state())?;
        Ok(Opened { core, home: home.to_owned() })
    }

    /// The id of this node's incarnation, which changes when data loss is detected.
    pub fn life(&self) -> u64 {
        self.core.state().life.id
    }

    /// Starts the actor on the current arbiter.
    pub fn start(self, inbox: IncarnationInbox, parts: IncarnationParts) -> Incarnation {
        let IncarnationInbox { mut events, sender } = inbox;
        let shown = Arc::new(ArcSwap::from_pointee(shown(&self.core)));
        let published = Arc::clone(&shown);
        IncarnationActor::create(|context| {
            context.add_stream(poll_fn(move |waker| events.poll_recv(waker)));
            context.run_interval(TICK, IncarnationActor::tick);
            IncarnationActor {
                core: self.core,
                home: self.home,
                parts,
                shown: published,
                is_comparing: false,
            }
        });
        Incarnation { shown, events: sender }
    }
}

/// Runs an [`IncarnationCore`].
struct IncarnationActor {
    core: IncarnationCore,
    home: PathBuf,
    parts: IncarnationParts,
    shown: Arc<ArcSwap<Shown>>,
    /// Comparisons are under way that end a loss.
    is_comparing: bool,
}

impl Actor for IncarnationActor {
    type Context = Context<Self>;

    fn started(&mut self, context: &mut Context<Self>) {
        self.look_at_links(context);
    }
}

impl StreamHandler<Event> for IncarnationActor {
    fn handle(&mut self, event: Event, context: &mut Context<Self>) {
        self.run(event, context);
    }
}

impl IncarnationActor {
    fn tick(&mut self, context: &mut Context<Self>) {
        if self.is_comparing && self.parts.remembering.is_complete() {
            self.is_comparing = false;
            self.run(Event::Complete, context);
        }
        self.look_at_links(context);
        self.run(Event::Tick, context);
    }

    /// Finds link changes that were dropped because the inbox was full.
    fn look_at_links(&mut self, context: &mut Context<Self>) {
        for (peer, link) in self.parts.peers.links().iter() {
            if link.is_up != self.core.is_linked(*peer) {
                self.run(if link.is_up { Event::LinkUp(*peer) } else { Event::LinkDown(*peer) }, context);
            }
        }
    }

    fn run(&mut self, event: Event, context: &mut Context<Self>) {
        let effects = self.core.step(&(self.parts.stores)(), event);
        for effect in effects {
            match effect {
                Effect::Tell { to, message } => {
                    // Lost messages are resent at the next tick.
                    let body = (self.parts.wrap)(message);
                    let _ = self.parts.peers.tell(to, crate::transport::Subsystem::Membership, body);
                }
                Effect::Save(state) => self.save(state, context),
                Effect::Reborn(peer) => {
                    let told = self.parts.remembering.peer_is_reborn(peer);
                    self.then(told, context, move |actor, context| {
                        actor.run(Event::RebornTold(peer), context);
                    });
                }
                Effect::LostMemory => {
                    let told = self.parts.remembering.lost_memory();
                    self.then(told, context, |actor, _| actor.is_comparing = true);
                }
                Effect::StopWaiting => {
                    self.is_comparing = false;
                    let told = self.parts.remembering.stop_waiting();
                    self.then(told, context, |_, _| {});
                }
                Effect::Show(standing) => log_standing(self.shown.load().standing, standing),
            }
        }
        let now = shown(&self.core);
        if **self.shown.load() != now {
            self.shown.store(Arc::new(now));
        }
    }

    fn then(
        &mut self,
        told: BoxFuture<'static, ()>,
        context: &mut Context<Self>,
        then: impl FnOnce(&mut Self, &mut Context<Self>) + 'static,
    ) {
        context.spawn(told.into_actor(self).map(move |(), actor, context| then(actor, context)));
    }

    fn save(&mut self, state: State, context: &mut Context<Self>) {
        let home = self.home.clone();
        let path = home.join(FILE);
        let written = aside::run(move || write(&home, &state)).map(|written| {
            let failed = |error| IncarnationError::Io { path, source: io::Error::other(error) };
            written.unwrap_or_else(|error| Err(failed(error)))
        });
        context.spawn(written.into_actor(self).map(|outcome, actor, context| match outcome {
            Ok(()) => actor.run(Event::Saved, context),
            Err(error) => {
                log::error!("cannot save the incarnation file, retrying: {error}");
                let state = actor.core.state().clone();
                context.run_later(TICK, move |actor, context| actor.save(state, context));
            }
        }));
    }
}

fn shown(core: &IncarnationCore) -> Shown {
    let life = core.state().life.id;
    Shown { standing: core.standing(), life, answered: core.answered().collect() }
}

fn log_standing(before: Standing, now: Standing) {
    match (before, now) {
        (_, Standing::Lost(_)) => log::warn!("this node {now}; until then it votes in no read"),
        (Standing::Lost(_), Standing::Whole) => {
            log::info!("this node has recovered its lost data from its peers: it votes in reads again");
        }
        // Every start passes through these.
        (_, Standing::Asking | Standing::Whole) => log::debug!("this node's data: {now}"),
    }
}

/// Replaces the file atomically and durably.
fn write(home: &Path, state: &State) -> Result<(), IncarnationError> {
    whole_file::replace(home, FILE, &state.encode())
        .map_err(|source| IncarnationError::Io { path: home.join(FILE), source })
}
