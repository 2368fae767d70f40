//! The actor that runs `IncarnationCore` and performs its I/O: saving the incarnation file, running
//! the timer, and sending messages to peers.

use super::core::{Effect, Event, IncarnationCore};
use super::message::Message;
use super::record::{DataState, IncarnationRecord, RecordError, StoreOrigin};
use actix::prelude::*;
use arc_swap::ArcSwap;
use bytes::Bytes;
use futures_util::FutureExt;
use futures_util::future::BoxFuture;
use futures_util::stream::poll_fn;
use std::collections::BTreeSet;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::mpsc;
use troupe_base::blocking;
use troupe_base::change_signal::{ChangeListener, ChangeSignal};
use troupe_base::ids::NodeId;
use troupe_base::limits::MEMBERSHIP_INBOX_MAX;
use troupe_base::whole_file::{self, WholeFile};
use troupe_transport::{Environment, Peers};

const FILE: &str = "incarnation";

const TICK: Duration = Duration::from_secs(1);

/// A function that encodes a data loss detection message as a membership message, for sending to a
/// peer.
pub type EncodeMessage = fn(super::Message) -> Bytes;

/// A function that returns the id of this node's store and the number of its newest durable commit.
pub type CommitPositions = Arc<dyn Fn() -> Environment + Send + Sync>;

/// The dependencies of the incarnation actor, which detects data loss.
pub struct IncarnationParts {
    pub peers: Peers,
    /// The message encoder.
    pub wrap: EncodeMessage,
    /// Provides the id of this node's store and the number of its newest durable commit.
    pub store: CommitPositions,
    pub shards: Arc<dyn LocalShards>,
}

/// The incarnation file cannot be read, decoded or written.
#[derive(Debug, thiserror::Error)]
pub enum IncarnationError {
    /// An IO operation failed.
    #[error("{}: {source}", path.display())]
    Io { path: PathBuf, source: io::Error },
    /// The file's contents are invalid.
    #[error("{}: {source}", path.display())]
    Record { path: PathBuf, source: RecordError },
}

/// An incarnation actor (the data loss detector) whose state has been loaded and saved, but which
/// has not started yet.
///
/// Create this before anything is committed to the store, because the saved state records the
/// commit position that peers will verify.
#[derive(Debug)]
pub struct OpenedIncarnation {
    core: IncarnationCore,
    file: Option<WholeFile>,
    handle: IncarnationHandle,
    events: mpsc::Receiver<Event>,
}

impl OpenedIncarnation {
    /// Loads the incarnation file from the directory `home`, and durably records this start. The
    /// node then begins to verify its data, unless it is still recovering from an earlier loss.
    ///
    /// `boot` is the boot number of this start, and `fresh_id` is a random value for new
    /// incarnation ids.
    ///
    /// # Errors
    /// [`IncarnationError`]. The node must not start in that case.
    pub fn open(
        home: &Path,
        store: Environment,
        origin: StoreOrigin,
        boot: u64,
        fresh_id: u64,
    ) -> Result<OpenedIncarnation, IncarnationError> {
        let path = home.join(FILE);
        let kept = match whole_file::read(&path) {
            Ok(bytes) => Some(IncarnationRecord::decode(&bytes).map_err(|source| {
                IncarnationError::Record {
                    path: path.clone(),
                    source,
                }
            })?),
            Err(error) if error.kind() == io::ErrorKind::NotFound => None,
            Err(source) => return Err(IncarnationError::Io { path, source }),
        };
        let core = IncarnationCore::new(kept, store, origin, boot, fresh_id);
        let file = WholeFile::new(home, FILE);
        file.save(core.state().encode())
            .map_err(|source| IncarnationError::Io { path, source })?;
        Ok(OpenedIncarnation::new(core, Some(file)))
    }

    /// Creates the incarnation state for the first start of a node with an in-memory store. Nothing
    /// is written to a file.
    pub fn in_memory(store: Environment, boot: u64, fresh_id: u64) -> OpenedIncarnation {
        OpenedIncarnation::new(
            IncarnationCore::new(None, store, StoreOrigin::Own, boot, fresh_id),
            None,
        )
    }

    fn new(core: IncarnationCore, file: Option<WholeFile>) -> OpenedIncarnation {
        let (sender, events) = mpsc::channel(MEMBERSHIP_INBOX_MAX);
        let status = Arc::new(ArcSwap::from_pointee(status(&core)));
        let handle = IncarnationHandle {
            status,
            status_changed: ChangeSignal::default(),
            events: sender,
        };
        OpenedIncarnation {
            core,
            file,
            handle,
            events,
        }
    }

    /// Returns a handle to the actor. Events sent through the handle are queued until
    /// [`OpenedIncarnation::start`] is called.
    pub fn handle(&self) -> IncarnationHandle {
        self.handle.clone()
    }

    /// Starts the incarnation actor on the current Actix arbiter.
    pub fn start(self, parts: IncarnationParts) {
        let OpenedIncarnation {
            core,
            file,
            handle,
            mut events,
        } = self;
        let IncarnationHandle {
            status,
            status_changed,
            ..
        } = handle;

        IncarnationActor::create(|context| {
            context.add_stream(poll_fn(move |waker| events.poll_recv(waker)));
            context.run_interval(TICK, IncarnationActor::tick);
            IncarnationActor {
                core,
                file,
                parts,
                status,
                status_changed,
                recovery: None,
            }
        });
    }
}

/// The actor that runs an [`IncarnationCore`] and performs its effects.
struct IncarnationActor {
    core: IncarnationCore,
    /// The incarnation file, or `None` if the store is in memory.
    file: Option<WholeFile>,
    parts: IncarnationParts,
    status: Arc<ArcSwap<IncarnationStatus>>,
    status_changed: ChangeSignal,
    /// The task that waits for the shards to recover.
    recovery: Option<SpawnHandle>,
}

impl Actor for IncarnationActor {
    type Context = Context<Self>;

    fn started(&mut self, context: &mut Context<Self>) {
        self.check_links(context);
    }
}

impl StreamHandler<Event> for IncarnationActor {
    fn handle(&mut self, event: Event, context: &mut Context<Self>) {
        self.run(event, context);
    }
}

impl IncarnationActor {
    fn tick(&mut self, context: &mut Context<Self>) {
        self.check_links(context);
        self.run(Event::Tick, context);
    }

    /// Compares the transport's links with the core's view, and reports any differences to the
    /// core. This recovers link events that were dropped because the inbox was full.
    fn check_links(&mut self, context: &mut Context<Self>) {
        for (peer, link) in self.parts.peers.links().iter() {
            if link.is_up != self.core.is_linked(*peer) {
                self.run(
                    if link.is_up {
                        Event::LinkUp(*peer)
                    } else {
                        Event::LinkDown(*peer)
                    },
                    context,
                );
            }
        }
    }

    fn run(&mut self, event: Event, context: &mut Context<Self>) {
        let effects = self.core.step((self.parts.store)(), event);
        for effect in effects {
            match effect {
                Effect::Send { to, message } => {
                    // Lost messages are resent at the next tick.
                    let body = (self.parts.wrap)(message);
                    let _ =
                        self.parts
                            .peers
                            .tell(to, troupe_transport::Subsystem::Membership, body);
                }
                Effect::Save(state) => self.save(state, context),
                Effect::InvalidateAcks(peer) => {
                    let invalidating = self.parts.shards.invalidate_acks(peer);
                    self.report_when(invalidating, Event::AcksInvalidated(peer), context);
                }
                Effect::Recover => {
                    self.cancel_recovery(context);
                    let recovery = self.parts.shards.recover();
                    self.recovery = Some(self.report_when(recovery, Event::Recovered, context));
                }
                Effect::AcceptLoss => {
                    self.cancel_recovery(context);
                    context.spawn(self.parts.shards.accept_loss().into_actor(self));
                }
                Effect::Publish(data_state) => log_change(self.status.load().data, data_state),
            }
        }

        let now = status(&self.core);
        if **self.status.load() != now {
            self.status.store(Arc::new(now));
            self.status_changed.notify();
        }
    }

    /// Spawns `work`, and passes `event` to the core when `work` has finished.
    fn report_when(
        &self,
        work: BoxFuture<'static, ()>,
        event: Event,
        context: &mut Context<Self>,
    ) -> SpawnHandle {
        context.spawn(
            work.into_actor(self)
                .map(move |(), actor, context| actor.run(event, context)),
        )
    }

    /// Stops waiting for the current recovery, so that its completion is not mistaken for the
    /// recovery from a later data loss.
    fn cancel_recovery(&mut self, context: &mut Context<Self>) {
        if let Some(recovery) = self.recovery.take() {
            context.cancel_future(recovery);
        }
    }

    fn save(&mut self, state: IncarnationRecord, context: &mut Context<Self>) {
        let Some(file) = self.file.clone() else {
            self.report_when(std::future::ready(()).boxed(), Event::Saved, context);
            return;
        };
        let written = blocking::run(move || file.save(state.encode()))
            .map(|written| written.unwrap_or_else(|error| Err(io::Error::other(error))));
        context.spawn(
            written
                .into_actor(self)
                .map(|result, actor, context| match result {
                    Ok(()) => actor.run(Event::Saved, context),
                    Err(error) => {
                        log::error!("cannot save the incarnation file, retrying: {error}");
                        let state = actor.core.state().clone();
                        context.run_later(TICK, move |actor, context| actor.save(state, context));
                    }
                }),
        );
    }
}

fn status(core: &IncarnationCore) -> IncarnationStatus {
    let incarnation = core.state().incarnation.id;
    IncarnationStatus {
        data: core.data_state(),
        incarnation,
        answered: core.answered().collect(),
    }
}

fn log_change(before: DataState, now: DataState) {
    match (before, now) {
        (_, DataState::Lost(_)) => {
            log::warn!("this node {now}; until then it does not count towards read quorums");
        }
        (DataState::Lost(_), DataState::Intact) => {
            log::info!(
                "this node has recovered its lost data from its peers, and counts towards read \
                 quorums again"
            );
        }
        // These states occur at every start, so they are logged only at debug level.
        (_, DataState::Verifying | DataState::Intact) => log::debug!("this node's data: {now}"),
    }
}

/// A snapshot of the state of data loss detection on this node.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct IncarnationStatus {
    /// Whether the node's data is intact.
    pub data: DataState,
    /// The id of the node's current incarnation. The id changes when the node loses data, which
    /// invalidates anything tied to the old id.
    pub incarnation: u64,
    /// The peers that have replied since this node started, and have therefore invalidated the
    /// write acknowledgements of its earlier incarnations. A repair with a peer counts towards
    /// recovery only if it began after that peer's reply.
    pub answered: BTreeSet<NodeId>,
}

/// A handle to the incarnation actor, which detects whether this node has lost data. Cheap to
/// clone.
#[derive(Clone, Debug)]
pub struct IncarnationHandle {
    pub(super) status: Arc<ArcSwap<IncarnationStatus>>,
    status_changed: ChangeSignal,
    pub(super) events: mpsc::Sender<Event>,
}

impl IncarnationHandle {
    pub fn status(&self) -> Arc<IncarnationStatus> {
        self.status.load_full()
    }

    pub fn status_changes(&self) -> ChangeListener {
        self.status_changed.subscribe()
    }

    /// Returns whether this node counts towards read quorums, which requires its data to be
    /// verified as intact.
    pub fn may_vote(&self) -> bool {
        self.status.load().data.may_vote()
    }

    /// Tells the actor which peers replicate this node's shards. Call this when the live layout
    /// versions change.
    ///
    /// `replicas` contains each distinct set of other replicas: see `Event::Replicas`.
    pub async fn set_replicas(&self, replicas: BTreeSet<BTreeSet<NodeId>>) {
        // An error only means that the node is stopping.
        let _ = self.events.send(Event::Replicas(replicas)).await;
    }

    /// Ends data verification and recovery, because an operator has accepted the possible data
    /// loss.
    pub async fn trust(&self) {
        let _ = self.events.send(Event::LossAccepted).await;
    }

    /// Delivers a peer's message. If the queue is full the message is dropped, and the peer resends
    /// it.
    pub fn deliver(&self, from: NodeId, message: Message) {
        let _ = self.events.try_send(Event::Received { from, message });
    }

    /// Reports that the link to `peer` came up or went down. If the actor's queue is full, the
    /// event is dropped, and the actor detects the change at its next tick.
    pub fn link(&self, peer: NodeId, is_up: bool) {
        let _ = self.events.try_send(if is_up {
            Event::LinkUp(peer)
        } else {
            Event::LinkDown(peer)
        });
    }
}

/// The operations on this node's shards that the incarnation actor needs to handle data loss.
pub trait LocalShards: Send + Sync + 'static {
    /// Invalidates the acknowledgements that `peer` has given for writes that are still in flight,
    /// because the peer has restarted and may have lost those writes. The future resolves when this
    /// is done.
    fn invalidate_acks(&self, peer: NodeId) -> BoxFuture<'static, ()>;

    /// Starts recovery after data loss, for every shard that has other replicas and that this node
    /// may have stored before the loss. The future resolves once the node knows which shards these
    /// are, and all of them have recovered.
    fn recover(&self) -> BoxFuture<'static, ()>;

    /// Ends the recovery of every shard, because an operator accepted the loss.
    fn accept_loss(&self) -> BoxFuture<'static, ()>;
}
