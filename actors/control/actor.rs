use super::command::{Command, ControlError};
use super::core::ControlCore;
use super::event::{Effect, Event, RequestId};
use super::layout::{Incarnation, Layout, LayoutParameters, LayoutUse, LayoutsInUse};
use super::message::Envelope;
use super::rows::{Row, RowError};
use super::snapshot::ControlSnapshot;
use super::status::{ControlStatus, Readiness};
use crate::layout::ShardSet;
use actix::prelude::*;
use arc_swap::ArcSwap;
use bytes::Bytes;
use futures_util::FutureExt;
use futures_util::future::{BoxFuture, ready};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::{oneshot, watch};
use troupe_base::change_signal::{ChangeListener, ChangeSignal};
use troupe_base::clock::LeaseClock;
use troupe_base::format::FormatVersion;
use troupe_base::ids::{BucketId, NodeId};
use troupe_base::limits::{
    CONTROL_EXCHANGE_MS, CONTROL_INBOX_MAX, CONTROL_TICK_MS, CONTROL_WAKING_MS,
};
use troupe_base::process::cluster_time;
use troupe_store::Write;
use troupe_store::committer::{CommitterHandle, Owner, PersistError};
use troupe_transport::{PeerService, Peers, Refusal, Subsystem};

/// Writes control-plane rows atomically through the committer that the shards also use.
///
/// `grows` tells the store that the rows need more space, so that a full store can reject them. If
/// `raise_to` is set, the same commit raises the store's format version.
pub(super) async fn write_rows(
    committer: CommitterHandle,
    rows: Vec<Row>,
    grows: bool,
    raise_to: Option<FormatVersion>,
) -> Result<(), PersistError> {
    let row = |(key, value)| Write::PutControl { key, value, grows };
    committer
        .store(
            Owner::Control,
            rows.into_iter()
                .map(row)
                .chain(raise_to.map(Write::RaiseFormat))
                .collect(),
        )
        .await
}

/// The actor that performs the I/O for a [`ControlCore`]: it persists rows, publishes snapshots,
/// responds to callers and sends messages to peers.
struct ControlActor {
    core: ControlCore,
    committer: CommitterHandle,
    shared: Arc<PublishedState>,
    start: Option<Event>,
    /// Reports the result of startup to `Control::start`. `None` once the first snapshot is
    /// published or a write has failed.
    starter: Option<oneshot::Sender<Result<(), PersistError>>>,
    callers: BTreeMap<RequestId, oneshot::Sender<Result<(), ControlError>>>,
    next_request: u64,
    /// The timer of the next tick, if it was scheduled at the longer interval because the core was
    /// idle. It is replaced with a shorter timer when activity resumes.
    quiet_tick: Option<SpawnHandle>,
    peers: Peers,
    on_snapshot: OnSnapshot,
    layouts: PublishedLayouts,
}

/// The state that the actor shares with `Control` handles, so that they can read it without sending
/// a message.
struct PublishedState {
    snapshot: ArcSwap<ControlSnapshot>,
    layout_changed: ChangeSignal,
    published: watch::Sender<()>,
    status: ArcSwap<ControlStatus>,
    linked: ArcSwap<BTreeSet<NodeId>>,
    clock: LeaseClock,
}

impl PublishedState {
    fn is_current(&self) -> bool {
        let readiness = self.status.load().readiness;
        let agreed_ms = if let Readiness::AgreedAt(at_ms) = readiness {
            at_ms
        } else {
            0
        };
        readiness.serves(self.clock.latest_uptime_ms(agreed_ms))
    }

    fn is_waking(&self) -> bool {
        let uptime_ms = self.clock.uptime_ms();
        let is_current_without_sleep = self.status.load().readiness.serves(uptime_ms);
        let has_just_leapt = uptime_ms < self.clock.woke_ms() + CONTROL_WAKING_MS;
        is_current_without_sleep && has_just_leapt && !self.is_current()
    }
}

/// A callback that receives each new control-plane snapshot before any request can use it.
pub type OnSnapshot = Box<dyn Fn(&ControlSnapshot) + Send>;

/// A handle to the control plane of a running node. Cheap to clone.
#[derive(Clone)]
pub struct Control {
    actor: Addr<ControlActor>,
    shared: Arc<PublishedState>,
}

impl Control {
    /// Starts the control-plane actor on the current arbiter, and waits until it has published its
    /// first snapshot.
    ///
    /// `rows` are the control-plane rows that were read from the store. `committer` writes to the
    /// same store, in the same LMDB transactions as the shards.
    pub async fn start(
        rows: &[Row],
        committer: CommitterHandle,
        peers: Peers,
        on_snapshot: OnSnapshot,
        options: ControlOptions,
    ) -> Result<Control, StartError> {
        let ControlOptions {
            node,
            node_key,
            first_parameters,
            token_key,
            incarnation,
            has_peers,
        } = options;
        let core = ControlCore::load(node, first_parameters, rows)?.signing_with(&node_key);

        let status = ControlStatus {
            readiness: Readiness::Joining,
            serves_when_cut_off: false,
            foreign: BTreeSet::new(),
            is_recovering_promises: false,
            closed_buckets: BTreeSet::new(),
        };
        let shared = Arc::new(PublishedState {
            snapshot: ArcSwap::from_pointee(ControlSnapshot::empty(&token_key)),
            layout_changed: ChangeSignal::default(),
            published: watch::Sender::default(),
            status: ArcSwap::from_pointee(status),
            linked: ArcSwap::default(),
            clock: LeaseClock::start(),
        });

        let (sender, receiver) = oneshot::channel();
        let actor = ControlActor {
            core,
            committer,
            shared: Arc::clone(&shared),
            start: Some(Event::Start {
                token_key,
                incarnation,
                has_peers,
            }),
            starter: Some(sender),
            callers: BTreeMap::new(),
            next_request: 0,
            quiet_tick: None,
            peers,
            on_snapshot,
            layouts: PublishedLayouts::default(),
        };

        let actor = actor.start();
        receiver.await.map_err(|_| StartError::Stopped)??;
        Ok(Control { actor, shared })
    }

    /// Returns the newest control-plane snapshot.
    ///
    /// Keep the snapshot for the duration of exactly one request. The request then sees one
    /// consistent state, and a layout change waits for requests that still use an older snapshot.
    pub fn snapshot(&self) -> Arc<ControlSnapshot> {
        self.shared.snapshot.load_full()
    }

    /// Calls `look` with the newest snapshot, and returns its result. Unlike [`Control::snapshot`],
    /// this does not update the reference count that all threads share. `look` must not block.
    pub fn with_snapshot<T>(&self, look: impl FnOnce(&ControlSnapshot) -> T) -> T {
        look(&self.shared.snapshot.load())
    }

    /// Returns whether `node` may read and write items and make admin calls. See
    /// [`Trusted`](super::Trusted).
    pub fn trusts(&self, node: NodeId) -> bool {
        self.shared.snapshot.load().trusted.contains(node)
    }

    /// Returns whether `bucket` exists and accepts writes. Returns `false` as soon as this node
    /// learns that the bucket was closed for deletion, even if that change is not stored yet.
    pub fn is_open(&self, bucket: BucketId) -> bool {
        // Read the status first. A closed bucket is removed from the status only after the snapshot
        // shows it as closed, so this order cannot miss it.
        if self.shared.status.load().closed_buckets.contains(&bucket) {
            return false;
        }
        let snapshot = self.shared.snapshot.load();
        let bucket = snapshot.bucket(bucket);
        bucket.is_some_and(|bucket| bucket.closed.is_none())
    }

    /// Returns whether this node is connected to `peer`.
    pub fn is_linked(&self, peer: NodeId) -> bool {
        self.shared.linked.load().contains(&peer)
    }

    /// Subscribes to new snapshots.
    pub fn changes(&self) -> watch::Receiver<()> {
        self.shared.published.subscribe()
    }

    /// Subscribes to changes of the layout, including progress of a layout change.
    pub fn layout_changes(&self) -> ChangeListener {
        self.shared.layout_changed.subscribe()
    }

    /// Returns this node's readiness to serve requests, and the problems that it has detected with
    /// its peers.
    pub fn status(&self) -> Arc<ControlStatus> {
        self.shared.status.load_full()
    }

    /// Returns whether this node may serve requests. It may if its control-plane state
    /// [is current](Control::is_current), or if the consistency mode allows serving during a
    /// network partition.
    pub fn serves(&self) -> bool {
        self.shared.status.load().serves_when_cut_off || self.is_current()
    }

    /// Returns whether this node's control-plane state is recent enough to serve requests: the node
    /// has joined the cluster, and has synced with enough voters (storage nodes) within
    /// `CUT_OFF_AFTER_MS` or needs no such sync.
    pub fn is_current(&self) -> bool {
        self.shared.is_current()
    }

    /// Returns whether this node's control-plane state counts as stale only because its clock has
    /// just jumped forward.
    ///
    /// The node cannot tell a clock correction from a suspend of the machine, during which an
    /// access key may have been deleted. It therefore syncs with its peers before it counts as
    /// current again.
    pub fn is_waking(&self) -> bool {
        self.shared.is_waking()
    }

    /// Waits while the node cannot serve requests because its clock has just jumped forward (see
    /// [`Control::is_waking`]). The wait ends at most [`CONTROL_WAKING_MS`] after the jump.
    pub async fn until_awake(&self) {
        while !self.serves() && self.is_waking() {
            // Boxed, so that the future of every request stays small.
            Box::pin(tokio::time::sleep(Duration::from_millis(CONTROL_TICK_MS))).await;
        }
    }

    /// Applies a command to the cluster's control-plane state.
    ///
    /// On `Ok`, the change is durable, every later [`Control::snapshot`] contains it, and a
    /// majority of the voters (the storage nodes) have stored it. Every connected node with a role
    /// has stored it too, unless that node is about a second slower than the majority. Changes that
    /// need no consensus, such as revoking the temporary credentials of all keys, do not wait for a
    /// majority.
    ///
    /// # Errors
    /// [`ControlError`] gives the reason why the change was not made or not confirmed.
    pub async fn change(&self, command: Command) -> Result<(), ControlError> {
        self.actor
            .send(Submit(command))
            .await
            .unwrap_or(Err(ControlError::Stopped))
    }

    /// Reports that this node has fetched all data of `shards` from the replicas in older layout
    /// versions. `version` is the layout's `sync_version` for which the shards were synced.
    pub async fn synced(&self, version: u64, shards: ShardSet) {
        // Sending fails only if the node is stopping. It then syncs again after the restart.
        let _ = self
            .actor
            .send(CoreEvent(Event::Synced { version, shards }))
            .await;
    }

    /// Tells the control plane whether this node still has all data that it ever stored, that is,
    /// whether no data loss is suspected. The initial value is `true`.
    pub async fn set_data_intact(&self, is_intact: bool) {
        // Sending fails only if the node is stopping. It then checks again after the restart.
        let _ = self
            .actor
            .send(CoreEvent(Event::DataIntact(is_intact)))
            .await;
    }

    /// Reports that every configured peer address leads to this node itself, so that the node stops
    /// waiting for peers.
    pub async fn peers_are_self(&self) {
        // Sending fails only if the node is stopping. It then detects this again after the restart.
        let _ = self.actor.send(CoreEvent(Event::PeersAreSelf)).await;
    }

    /// Reports that a peer has rejected this node because this node was removed from the layout.
    pub async fn turned_away(&self) {
        // Sending fails only if the node is stopping. It is then rejected again after the restart.
        let _ = self.actor.send(CoreEvent(Event::TurnedAway)).await;
    }

    /// Ends the recovery of the Paxos promises that this node lost with its disk, although too few
    /// voters have replied, so that the node can vote again. A change that only the missing voters
    /// had accepted may be lost.
    pub async fn accept_lost_promises(&self) {
        // Sending fails only if the node is stopping. The operator then retries the command.
        let _ = self.actor.send(CoreEvent(Event::PromisesLost)).await;
    }

    /// Returns the service that handles control-plane messages from peers. Register it as
    /// [`Subsystem::Control`].
    pub fn service(&self) -> Arc<dyn PeerService> {
        Arc::new(ControlService {
            actor: self.actor.clone(),
        })
    }
}

impl std::fmt::Debug for Control {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Control").finish_non_exhaustive()
    }
}

/// Forwards messages from peers to the control-plane actor. If the mailbox is full, the message is
/// dropped, and the next digest exchange repairs the loss.
struct ControlService {
    actor: Addr<ControlActor>,
}

impl PeerService for ControlService {
    fn serve(&self, _: NodeId, _: Bytes) -> BoxFuture<'static, Result<Bytes, Refusal>> {
        ready(Err(Refusal::NotServed)).boxed()
    }

    fn on_tell(&self, from: NodeId, body: Bytes) {
        if let Some(envelope) = Envelope::decode(&body) {
            let _ = self
                .actor
                .try_send(CoreEvent(Event::Received { from, envelope }));
        }
    }

    fn on_untrusted_tell(&self, from: NodeId, body: Bytes) {
        // The core filters messages from untrusted peers.
        self.on_tell(from, body);
    }

    fn link(&self, _: NodeId, _: bool) {
        let _ = self.actor.try_send(SyncLinks);
    }
}

#[derive(Message)]
#[rtype(result = "Result<(), ControlError>")]
struct Submit(Command);

#[derive(Message)]
#[rtype(result = "()")]
struct CoreEvent(Event);

#[derive(Message)]
#[rtype(result = "()")]
struct SyncLinks;

impl Actor for ControlActor {
    type Context = Context<Self>;

    fn started(&mut self, context: &mut Context<Self>) {
        context.set_mailbox_capacity(CONTROL_INBOX_MAX);
        if let Some(start) = self.start.take() {
            self.run(start, context);
        }
        self.schedule_tick(context);
    }
}

impl Handler<Submit> for ControlActor {
    type Result = ResponseFuture<Result<(), ControlError>>;

    fn handle(&mut self, Submit(command): Submit, context: &mut Context<Self>) -> Self::Result {
        let (sender, receiver) = oneshot::channel();
        let request = RequestId(self.next_request);
        self.next_request += 1;
        self.callers.insert(request, sender);
        self.run(Event::Command { request, command }, context);
        Box::pin(async { receiver.await.unwrap_or(Err(ControlError::Stopped)) })
    }
}

impl Handler<CoreEvent> for ControlActor {
    type Result = ();

    fn handle(&mut self, CoreEvent(event): CoreEvent, context: &mut Context<Self>) {
        self.run(event, context);
    }
}

impl Handler<SyncLinks> for ControlActor {
    type Result = ();

    fn handle(&mut self, _: SyncLinks, context: &mut Context<Self>) {
        self.sync_links(context);
    }
}

impl ControlActor {
    fn schedule_tick(&mut self, context: &mut Context<Self>) {
        let is_quiet = self.core.is_quiet();
        let delay_ms = if is_quiet {
            CONTROL_EXCHANGE_MS
        } else {
            CONTROL_TICK_MS
        };
        let tick = context.run_later(Duration::from_millis(delay_ms), |actor, context| {
            actor.quiet_tick = None;
            actor.sync_links(context);
            if actor.shared.is_waking() {
                actor.core.hasten_exchanges();
            }
            let uptime_ms = actor.shared.clock.uptime_ms();
            actor.run(Event::Tick { uptime_ms }, context);
            actor.schedule_tick(context);
        });
        self.quiet_tick = is_quiet.then_some(tick);
    }

    fn run(&mut self, event: Event, context: &mut Context<Self>) {
        for effect in self.core.step(cluster_time(), event) {
            match effect {
                Effect::Persist {
                    rows,
                    grows,
                    raise_to,
                } => self.persist(rows, grows, raise_to, context),
                Effect::Publish(snapshot) => {
                    self.publish(snapshot);
                    self.shared.published.send_replace(());
                }
                Effect::Answer { request, result } => {
                    // Sending fails only if the caller has stopped waiting.
                    let _ = self
                        .callers
                        .remove(&request)
                        .map(|caller| caller.send(result));
                }
                Effect::Send { to, envelope } => {
                    // If the message cannot be sent, the next digest exchange repairs the loss.
                    let _ = self.peers.tell(to, Subsystem::Control, envelope.encode());
                }
                Effect::Report(status) => self.report(status),
            }
        }

        if let Some(tick) = self.quiet_tick.take_if(|_| !self.core.is_quiet()) {
            context.cancel_future(tick);
            self.schedule_tick(context);
        }
        if let Some(held) = self.layouts.in_use_update() {
            self.run(Event::LayoutsInUse(held), context);
        }
    }

    fn publish(&mut self, snapshot: Arc<ControlSnapshot>) {
        let is_new = self.layouts.publish(&snapshot.layout);
        (self.on_snapshot)(&snapshot);
        self.shared.snapshot.store(snapshot);
        if is_new {
            self.shared.layout_changed.notify();
        }
        self.report_start(Ok(()));
    }

    fn report(&self, status: ControlStatus) {
        let before = self.shared.status.load_full();
        for peer in status.foreign.difference(&before.foreign) {
            log::warn!("control: node {peer} belongs to another cluster: its messages are ignored");
        }
        let is_joining = |status: &ControlStatus| status.readiness == Readiness::Joining;
        if is_joining(&before) && !is_joining(&status) {
            log::info!("control: this node has caught up with the cluster and serves requests");
        }
        self.shared.status.store(Arc::new(status));
    }

    /// Reads the transport's current connections, and sends the core an event for each peer that
    /// has connected or disconnected since the last call. Polling is needed because a full mailbox
    /// drops connection events.
    fn sync_links(&mut self, context: &mut Context<Self>) {
        let links = self.peers.links();
        let up: BTreeSet<NodeId> = links
            .iter()
            .filter(|(_, link)| link.is_up)
            .map(|(peer, _)| *peer)
            .collect();
        let before = self.shared.linked.swap(Arc::new(up.clone()));

        for &peer in before.difference(&up) {
            self.run(Event::Link { peer, is_up: false }, context);
        }
        for &peer in up.difference(&before) {
            self.run(Event::Link { peer, is_up: true }, context);
        }
    }

    fn persist(
        &mut self,
        rows: Vec<Row>,
        grows: bool,
        raise_to: Option<FormatVersion>,
        context: &mut Context<Self>,
    ) {
        let result = write_rows(self.committer.clone(), rows, grows, raise_to);
        context.spawn(result.into_actor(self).map(|result, actor, context| {
            if let Err(error) = &result {
                log::error!("control: a change could not be made durable: {error}");
                actor.report_start(Err(error.clone()));
            }
            actor.run(
                result.map_or_else(Event::PersistFailed, |()| Event::Persisted),
                context,
            );
        }));
    }

    fn report_start(&mut self, result: Result<(), PersistError>) {
        // The caller that started the node may have given up waiting.
        let _ = self.starter.take().map(|starter| starter.send(result));
    }
}

/// Tracks the newest published layout, and the earlier layouts that in-flight requests still use.
#[derive(Debug, Default)]
pub struct PublishedLayouts {
    /// The tracked layouts, oldest first.
    layouts: Vec<LayoutUse>,
    /// The last value that `in_use_update` returned. Reset to `None` when a new layout is
    /// published.
    reported: Option<LayoutsInUse>,
}

impl PublishedLayouts {
    /// Records that a snapshot with this layout is published. Returns `false` if the layout is
    /// unchanged.
    pub fn publish(&mut self, layout: &Layout) -> bool {
        let layout = layout.watch();
        let is_new = self.newest().is_none_or(|newest| !newest.is_same(&layout));
        if is_new {
            self.layouts.push(layout);
            self.reported = None;
        }
        is_new
    }

    pub fn newest(&self) -> Option<&LayoutUse> {
        self.layouts.last()
    }

    /// Returns the lowest version numbers among the earlier layouts that requests still use, or
    /// `None` if they are unchanged since the last call. Forgets layouts that are no longer used.
    ///
    /// Until the core receives this update, it assumes that the previous layout is still in use.
    pub fn in_use_update(&mut self) -> Option<LayoutsInUse> {
        let newest = self.layouts.pop();
        self.layouts.retain(LayoutUse::is_held);
        let in_use = self
            .layouts
            .iter()
            .fold(LayoutsInUse::NONE, |in_use, old| in_use.with(old.versions));
        self.layouts.extend(newest);
        (self.reported.replace(in_use) != Some(in_use)).then_some(in_use)
    }
}

/// The identity and startup settings of the node that the control plane runs on.
#[derive(Clone)]
pub struct ControlOptions {
    pub node: NodeId,
    /// The node's Ed25519 private key, whose public key is the node id. It signs the layout
    /// versions that this node applies.
    pub node_key: [u8; 32],
    /// The configured parameters of the first layout version. Each later version inherits those of
    /// its parent.
    pub first_parameters: LayoutParameters,
    /// A newly generated random key. If the cluster has no key for sealing causality tokens yet,
    /// this key is used.
    pub token_key: [u8; 32],
    pub incarnation: Incarnation,
    /// Whether peers are configured. If so, a new node must contact them before it may assume that
    /// no cluster exists yet.
    pub has_peers: bool,
}

/// An error that prevents the control plane from starting. The stored state is unchanged.
#[derive(Debug, thiserror::Error)]
pub enum StartError {
    /// A stored control-plane row cannot be decoded.
    #[error(transparent)]
    Row(#[from] RowError),
    #[error("the cluster's secret could not be made durable: {0}")]
    Persist(#[from] PersistError),
    /// The system is stopping.
    #[error("the node is stopping")]
    Stopped,
}
