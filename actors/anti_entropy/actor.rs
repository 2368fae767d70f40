//! The actor that performs the I/O for the [`AntiEntropyCore`] state machine: it sends requests
//! over the bulk link, passes merges to the shards, and runs the timers.

use super::core::AntiEntropyCore;
use super::event::{AntiEntropyView, AskId, CompareNow, Effect, Event, IncomingId, MergeId};
use super::limits::{AntiEntropyLimits, Rate};
use super::message::{AntiEntropyRequest, AntiEntropyResponse};
use super::notifier::{NotifierAction, PendingUpdates, ShardNotifier};
use super::pace::Pace;
use super::progress::AntiEntropyProgress;
use super::schedule::Comparisons;
use crate::catch_up::ShardTask;
use crate::repair::{ResponseLimits, respond};
use crate::stored::StoredReplica;
use actix::prelude::*;
use arc_swap::ArcSwap;
use bytes::Bytes;
use futures_util::future::{BoxFuture, OptionFuture, join};
use futures_util::stream::{poll_fn, unfold};
use std::collections::{BTreeMap, BTreeSet};
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::{Semaphore, mpsc, oneshot};
use troupe_base::change_signal::ChangeListener;
use troupe_base::clock::monotonic_now;
use troupe_base::ids::{NodeId, ShardIndex};
use troupe_base::limits::{
    ANTI_ENTROPY_ASK_MS, ANTI_ENTROPY_BUSY_TICK_MS, ANTI_ENTROPY_IDLE_TICK_MS,
    ANTI_ENTROPY_INBOX_MAX, ANTI_ENTROPY_INTERVAL_MS, ANTI_ENTROPY_KEYS_MAX,
    ANTI_ENTROPY_PROGRESS_MS, ANTI_ENTROPY_READS_MAX, ANTI_ENTROPY_TICK_MS,
};
use troupe_base::process::used_shards;
use troupe_control::layout::{CurrentLayout, LayoutUse, ShardSet};
use troupe_garbage_collection::removal::remove;
use troupe_shard::{ReplicaStatus, Shards, States};
use troupe_store::{Snapshot, StoreError};
use troupe_transport::{Link, PeerService, Peers, Refusal, Subsystem};

/// The dependencies of the anti-entropy actor, which are passed to [`AntiEntropy::start`].
pub struct AntiEntropyParts {
    pub node: NodeId,
    /// A random id of this run of the process. It lets the node reject a repair result that refers
    /// to a comparison from before a restart.
    pub boot: u64,
    pub shards: Shards,
    /// The transport to the other nodes.
    pub peers: Peers,
    /// Returns the cluster's current layout.
    pub layout: CurrentLayout,
    /// Returns the peers that have invalidated the write acknowledgements that this node sent in
    /// its earlier incarnations, that is, before it last lost data.
    pub invalidated_by: Arc<dyn Fn() -> BTreeSet<NodeId> + Send + Sync>,
    /// Reports sync progress during a layout change. Receives the layout version that replicas are
    /// syncing to, and the local shards that have synced to that version but are not yet recorded
    /// as synced. Called about once per second while there are such shards.
    pub on_synced: Arc<dyn Fn(u64, ShardSet) + Send + Sync>,
}

impl AntiEntropy {
    /// Starts the anti-entropy actor, and returns its handle and the service that handles peers'
    /// requests. The actor blocks on store reads, so `arbiter` must be a thread for background
    /// work.
    ///
    /// # Errors
    /// [`StoreError`] if the shards' metadata rows cannot be read.
    pub fn start(
        parts: AntiEntropyParts,
        arbiter: &ArbiterHandle,
    ) -> Result<(AntiEntropy, AntiEntropyService), StoreError> {
        // Subscribe first, so that no change after reading the statuses is missed.
        let changes = status_changes(parts.shards.status_changes());
        let stored = stored_statuses(&parts.shards)?;
        let core =
            AntiEntropyCore::new(parts.node, parts.boot, AntiEntropyLimits::default(), stored);

        let (sender, mut inputs) = mpsc::channel(ANTI_ENTROPY_INBOX_MAX);
        let progress = Arc::new(ArcSwap::from_pointee(AntiEntropyProgress::default()));
        let (results, mut finished_tasks) = mpsc::unbounded_channel();
        let rate = Arc::new(ArcSwap::from_pointee(Rate::UNLIMITED));
        let handle = AntiEntropy {
            progress: Arc::clone(&progress),
            rate,
            events: results.clone(),
        };

        AntiEntropyActor::start_in_arbiter(arbiter, move |context| {
            context.add_stream(poll_fn(move |waker| inputs.poll_recv(waker)));
            context.add_stream(poll_fn(move |waker| finished_tasks.poll_recv(waker)));
            context.add_stream(changes);

            let shards = parts.shards.clone();
            AntiEntropyActor {
                pace: Rc::new(Pace::new(Box::new(move || shards.client_requests()))),
                reads: Rc::new(Semaphore::new(ANTI_ENTROPY_READS_MAX)),
                core,
                replica: StoredReplica {
                    shards: parts.shards.clone(),
                },
                parts,
                started: monotonic_now(),
                responders: BTreeMap::new(),
                last_request: 0,
                notifier: ShardNotifier::default(),
                results,
                links: BTreeSet::new(),
                layout: None,
                last_tick_ms: 0,
                has_news: true,
                progress,
            }
        });
        Ok((handle, AntiEntropyService { inputs: sender }))
    }
}

/// Returns the shards that have a metadata row in the store, each with its current status.
fn stored_statuses(shards: &Shards) -> Result<Vec<(ShardIndex, ReplicaStatus)>, StoreError> {
    let mut stored = Vec::new();
    for shard in used_shards() {
        let has_row = match shards.store().snapshot()?.shard_meta(shard) {
            // The row is corrupt because a salvage of the store has marked the shard as damaged.
            // The shard is therefore recovering.
            Err(StoreError::Corrupt { .. }) => true,
            meta => meta?.is_some(),
        };
        if has_row {
            stored.push((shard, shards.status(shard)));
        }
    }
    Ok(stored)
}

enum TaskResult {
    /// An event for the core: a peer responded, a merge finished, a shard was removed, or an
    /// operator issued a command.
    Event(Box<Event>),
    /// A batch of repair results and state transitions has been delivered to this shard.
    Delivered(ShardIndex),
    /// A request from [`AntiEntropy::comparisons`], with the channel for the response.
    ComparisonsWanted(oneshot::Sender<Comparisons>),
}

impl From<Event> for TaskResult {
    fn from(event: Event) -> TaskResult {
        TaskResult::Event(Box::new(event))
    }
}

/// At least one shard has published a new status.
struct StatusChanged;

/// Converts the shards' status notifications into a stream. Each notification is delayed briefly,
/// so that the thousand notifications of one layout change are coalesced into a few.
fn status_changes(changes: ChangeListener) -> impl Stream<Item = StatusChanged> {
    unfold(changes, |mut changes| async move {
        changes.changed().await;
        tokio::time::sleep(Duration::from_millis(ANTI_ENTROPY_BUSY_TICK_MS)).await;
        changes.mark_unchanged();
        Some((StatusChanged, changes))
    })
}

/// The actor that feeds events to an [`AntiEntropyCore`] and executes the effects that the core
/// returns.
struct AntiEntropyActor {
    core: AntiEntropyCore,
    replica: StoredReplica<Shards>,
    parts: AntiEntropyParts,
    started: std::time::Instant,
    pace: Rc<Pace>,
    /// Limits the number of concurrent store reads that may block on the disk.
    reads: Rc<Semaphore>,
    /// The response channels of the peers' requests that have not been answered yet.
    responders: BTreeMap<IncomingId, oneshot::Sender<AntiEntropyResponse>>,
    last_request: u64,
    notifier: ShardNotifier,
    /// The channel on which spawned tasks send their results back to the actor.
    results: mpsc::UnboundedSender<TaskResult>,
    /// The peers whose link is up.
    links: BTreeSet<NodeId>,
    /// The layout that was last passed to the core. This is a weak reference, because a strong
    /// reference would keep the layout version in use and block a layout change.
    layout: Option<LayoutUse>,
    /// The time at which the core received its last [`Event::Tick`], in milliseconds since the
    /// actor started.
    last_tick_ms: u64,
    /// Whether `progress` may be outdated, because an event other than a tick has occurred since it
    /// was published or because work is in progress. If set, `progress` is published at the shorter
    /// interval.
    has_news: bool,
    progress: Arc<ArcSwap<AntiEntropyProgress>>,
}

impl Actor for AntiEntropyActor {
    type Context = Context<Self>;

    fn started(&mut self, context: &mut Context<Self>) {
        context.run_later(
            Duration::from_millis(ANTI_ENTROPY_TICK_MS),
            AntiEntropyActor::tick,
        );
    }
}

impl StreamHandler<IncomingRequest> for AntiEntropyActor {
    fn handle(&mut self, input: IncomingRequest, _: &mut Context<Self>) {
        match input {
            IncomingRequest::Asked {
                from,
                question,
                answer,
            } => {
                let asks_for_states = matches!(
                    *question,
                    AntiEntropyRequest::Copy(..) | AntiEntropyRequest::Fetch(..)
                );
                if asks_for_states && self.is_backlogged(from) {
                    // The requester may have disconnected.
                    let _ = answer.send(AntiEntropyResponse::Declined);
                    return;
                }

                self.last_request += 1;
                let request = IncomingId(self.last_request);
                self.responders.insert(request, answer);
                self.step(Event::Asked {
                    request,
                    from,
                    question: *question,
                });
            }
            IncomingRequest::Linked(peer) => {
                self.links.insert(peer);
                self.step(Event::Link { peer, is_up: true });
                // If this process was suspended, its other links have broken too. The core must
                // learn that before it responds to this peer.
                self.check_links();
            }
        }
    }

    fn finished(&mut self, _: &mut Context<Self>) {
        // The service handles keep the channel open, so the stream ends only when the node stops.
    }
}

impl StreamHandler<TaskResult> for AntiEntropyActor {
    fn handle(&mut self, result: TaskResult, _: &mut Context<Self>) {
        match result {
            TaskResult::Event(event) => self.resume(*event),
            TaskResult::ComparisonsWanted(answer) => _ = answer.send(self.core.comparisons()),
            TaskResult::Delivered(shard) => {
                let next = self.notifier.delivered(shard);
                self.notify(shard, next);
            }
        }
    }

    fn finished(&mut self, _: &mut Context<Self>) {
        // The actor holds a sender, so the stream only ends with the actor.
    }
}

impl StreamHandler<StatusChanged> for AntiEntropyActor {
    fn handle(&mut self, _: StatusChanged, _: &mut Context<Self>) {
        self.step(Event::StatusChanged);
        self.check_invalidated();
    }
}

impl AntiEntropyActor {
    fn now_ms(&self) -> u64 {
        let elapsed = monotonic_now().saturating_duration_since(self.started);
        u64::try_from(elapsed.as_millis()).unwrap_or(u64::MAX)
    }

    fn step(&mut self, event: Event) {
        self.has_news |= !matches!(event, Event::Tick);
        for effect in self.core.step(self.now_ms(), event, &self.replica) {
            self.run(effect);
        }
    }

    /// Passes a spawned task's result to the core. Then ticks the core, unless it was ticked very
    /// recently, so that a queued repair can use a slot that has become free.
    fn resume(&mut self, event: Event) {
        self.step(event);
        if self.now_ms() >= self.last_tick_ms + ANTI_ENTROPY_BUSY_TICK_MS {
            self.tick_core();
        }
    }

    fn tick_core(&mut self) {
        // These limits are constant in a real node, but the simulator lowers and restores them
        // while its nodes run. See `troupe_base::knob`.
        self.core.set_response_limits(ResponseLimits::default());
        self.last_tick_ms = self.now_ms();
        self.step(Event::Tick);
    }

    fn tick(&mut self, context: &mut Context<Self>) {
        self.pace.record_requests();
        self.check_layout();
        self.check_links();
        // A recovery that waits for an invalidation is idle, so the check below would be 20 s late.
        if self.progress.load().recovering > 0 {
            self.check_invalidated();
        }
        self.tick_core();

        let layout = (self.parts.layout)();
        let is_layout_stable = layout.is_assigned() && layout.live_versions().count() == 1;
        let is_idle = is_layout_stable
            && self
                .core
                .is_idle_until(self.last_tick_ms + ANTI_ENTROPY_IDLE_TICK_MS);

        // Publish the progress often while there is activity, and rarely otherwise.
        self.has_news |= !is_idle || self.progress.load().is_handing_over();
        let interval_ms = if self.has_news {
            ANTI_ENTROPY_PROGRESS_MS
        } else {
            ANTI_ENTROPY_INTERVAL_MS
        };
        if self.last_tick_ms >= self.progress.load().now_ms + interval_ms {
            self.publish_progress();
            self.check_invalidated();
            self.has_news = false;
            self.report_synced();
            // Drop the requests of peers that disconnected or timed out.
            self.responders.retain(|_, answer| !answer.is_closed());
        }

        let delay_ms = if is_idle {
            ANTI_ENTROPY_IDLE_TICK_MS
        } else {
            ANTI_ENTROPY_TICK_MS
        };
        context.run_later(Duration::from_millis(delay_ms), AntiEntropyActor::tick);
    }

    fn publish_progress(&self) {
        let before = self.progress.load();
        let mut progress = self.core.progress(self.now_ms(), &self.replica);
        let elapsed_ms = progress.now_ms.saturating_sub(before.now_ms);
        progress.fill = progress.fill.with_rate(&before.fill, elapsed_ms);

        for line in progress.lines_since(&before) {
            log::info!("{line}");
        }
        self.progress.store(Arc::new(progress));
    }

    fn check_layout(&mut self) {
        let layout = (self.parts.layout)();
        if !self.layout.as_ref().is_some_and(|seen| seen.is_of(&layout)) {
            self.layout = Some(layout.watch());
            let view = AntiEntropyView::of(&layout, self.parts.node, used_shards());
            self.step(Event::Layout(view));
        }
    }

    fn check_links(&mut self) {
        let links = self.parts.peers.links();
        let up: BTreeSet<NodeId> = links
            .iter()
            .filter(|(_, link)| link.is_up)
            .map(|(node, _)| *node)
            .collect();
        if up != self.links {
            let before = std::mem::replace(&mut self.links, up.clone());
            for peer in before.symmetric_difference(&up) {
                self.step(Event::Link {
                    peer: *peer,
                    is_up: up.contains(peer),
                });
            }
            // A peer has disconnected. Its last writes can now be fetched only from the remaining
            // replicas, so compare all shards.
            if !before.is_subset(&up) {
                self.step(Event::CompareNow(CompareNow::All));
            }
        }
    }

    fn check_invalidated(&mut self) {
        for peer in (self.parts.invalidated_by)() {
            self.step(Event::Invalidated { peer });
        }
    }

    /// During a layout change, calls `on_synced` with the local shards that have caught up to the
    /// layout version that is being synced.
    fn report_synced(&self) {
        let layout = (self.parts.layout)();
        let Some(version) = layout.sync_version() else {
            return;
        };

        let is_synced = |shard: &ShardIndex| {
            let task = self.core.task(*shard);
            matches!(task, ShardTask::Maintain(since) if since >= version)
        };
        let used = used_shards();
        let mut synced = layout
            .to_sync(self.parts.node)
            .into_iter()
            .filter(|shard| is_synced(shard) || used.binary_search(shard).is_err())
            .peekable();
        if synced.peek().is_some() {
            (self.parts.on_synced)(version, synced.collect());
        }
    }

    fn run(&mut self, effect: Effect) {
        match effect {
            Effect::Ask {
                ask,
                peer,
                question,
            } => self.ask(ask, peer, question),
            Effect::Reply { request, answer } => {
                if let Some(responder) = self.responders.remove(&request) {
                    // The requester may have disconnected.
                    let _ = responder.send(answer);
                }
            }
            Effect::Read { request, question } => self.answer(request, question),
            Effect::Merge {
                merge,
                shard,
                states,
                ..
            } => self.merge(merge, shard, states),
            Effect::RepairStored { shard, end } => {
                let next = self.notifier.repair_ended(shard, end);
                self.notify(shard, next);
            }
            Effect::Transition { shard, transition } => {
                log::debug!("shard {shard}: {transition:?}");
                let next = self.notifier.transition(shard, transition);
                self.notify(shard, next);
            }
            Effect::Remove { shard } => {
                let next = self.notifier.removed(shard);
                self.notify(shard, next);
            }
        }
    }

    /// Runs `work` as a separate task, and sends its result to the actor. The future does not run
    /// in the actor's context, because an actor polls all its futures whenever any of them is
    /// ready, which takes quadratic time with thousands of futures.
    fn spawn(&self, work: impl Future<Output = TaskResult> + 'static) {
        let results = self.results.clone();
        // Sending fails only if the actor has ended.
        actix::spawn(async move { _ = results.send(work.await) });
    }

    fn notify(&self, shard: ShardIndex, next: Option<NotifierAction>) {
        let shards = self.parts.shards.clone();
        match next {
            Some(NotifierAction::Deliver(updates)) => self.spawn(async move {
                deliver(&shards, shard, updates).await;
                TaskResult::Delivered(shard)
            }),
            Some(NotifierAction::Remove) => {
                let node = self.parts.node;
                let layout = Arc::clone(&self.parts.layout);
                self.spawn(async move {
                    while layout().is_draining(node, shard) {
                        tokio::time::sleep(Duration::from_millis(ANTI_ENTROPY_IDLE_TICK_MS)).await;
                    }
                    remove(shards, shard).await;
                    Event::Removed(shard).into()
                });
            }
            None => {}
        }
    }

    /// Returns whether replicated writes are queuing up on the link to `peer`. Anti-entropy sends
    /// no item states to such a peer, because the states would probably duplicate the queued writes
    /// and would delay them.
    fn is_backlogged(&self, peer: NodeId) -> bool {
        self.parts
            .peers
            .links()
            .get(&peer)
            .is_some_and(|link| link.is_backlogged)
    }

    fn ask(&self, ask: AskId, peer: NodeId, question: AntiEntropyRequest) {
        if matches!(question, AntiEntropyRequest::Push(..)) && self.is_backlogged(peer) {
            // Report the request as failed, so that the core retries the repair later.
            return self.spawn(async move {
                Event::Answered {
                    ask,
                    answer: None,
                    bytes: 0,
                }
                .into()
            });
        }

        let body = question.encode();
        let sent = body.len() as u64;
        let deadline = Duration::from_millis(ANTI_ENTROPY_ASK_MS);
        let asked = self.parts.peers.request(
            peer,
            Link::Bulk,
            Subsystem::AntiEntropy,
            body.into(),
            deadline,
        );

        // The core will compare the peer's listing with the same spans of the local store. Read
        // these spans into the cache while the request is in flight, so that the core does not
        // block on the disk.
        let own_rows =
            matches!(question, AntiEntropyRequest::List(..)).then(|| self.read(question));

        self.spawn(async move {
            let (reply, _) = join(asked, OptionFuture::from(own_rows)).await;
            let received = reply.as_ref().map_or(0, |body| body.len() as u64);
            let answer = reply
                .ok()
                .and_then(|body| AntiEntropyResponse::decode(&body).ok());
            Event::Answered {
                ask,
                answer,
                bytes: sent + received,
            }
            .into()
        });
    }

    /// Responds to a peer's read-only request. Reads that return item states are paced, so that
    /// client requests take priority.
    fn answer(&mut self, request: IncomingId, question: AntiEntropyRequest) {
        let Some(mut responder) = self.responders.remove(&request) else {
            return;
        };

        let states = match &question {
            // Segment digests are kept in memory, so respond immediately.
            AntiEntropyRequest::Segments(_) => {
                let _ =
                    responder.send(respond(&self.replica, &question, ResponseLimits::default()));
                return;
            }
            AntiEntropyRequest::Copy(..) => ANTI_ENTROPY_KEYS_MAX,
            AntiEntropyRequest::Fetch(_, keys) => keys.len(),
            AntiEntropyRequest::List(..)
            | AntiEntropyRequest::IdempotencyRecords(..)
            | AntiEntropyRequest::Digests(..)
            | AntiEntropyRequest::Compare(..)
            | AntiEntropyRequest::Push(..)
            | AntiEntropyRequest::Finish { .. } => 0,
        };

        let pace = Rc::clone(&self.pace);
        let read = self.read(question);
        actix::spawn(async move {
            tokio::select! {
                biased;
                // The peer has disconnected or timed out.
                () = responder.closed() => {}
                answer = pace.read(states, read) => drop(responder.send(answer)),
            }
        });
    }

    /// Returns a future that builds the response to `question` from the local store. If the store
    /// is on a disk, the read runs on the reader thread pool.
    fn read(
        &self,
        question: AntiEntropyRequest,
    ) -> impl Future<Output = AntiEntropyResponse> + use<> {
        let reads = Rc::clone(&self.reads);
        let shards = self.parts.shards.clone();
        async move {
            let replica = StoredReplica {
                shards: shards.clone(),
            };
            let read = move || respond(&replica, &question, ResponseLimits::default());
            if !shards.store().has_disk() {
                return read();
            }

            // The semaphore is never closed.
            let _permit = reads.acquire().await;
            shards
                .readers()
                .run(read)
                .await
                .unwrap_or(AntiEntropyResponse::Declined)
        }
    }

    fn merge(&self, merge: MergeId, shard: ShardIndex, states: States) {
        let shards = self.parts.shards.clone();
        let pace = Rc::clone(&self.pace);
        self.spawn(async move {
            let result = pace
                .merge(states, async |chunk| shards.merge(shard, chunk).await)
                .await
                .into();
            Event::Merged { merge, result }.into()
        });
    }
}

/// Delivers repair results and then state transitions to a shard, in order. Errors are ignored,
/// because they only mean that the shard has stopped.
async fn deliver(shards: &Shards, shard: ShardIndex, updates: PendingUpdates) {
    for end in updates.ends.into_values() {
        let _ = shards.repair_is_stored(shard, end).await;
    }
    for transition in updates.transitions {
        let _ = shards.transition(shard, transition).await;
    }
}

/// A message from the transport's threads to the anti-entropy actor.
enum IncomingRequest {
    /// A peer's request, with the channel for its response.
    Asked {
        from: NodeId,
        question: Box<AntiEntropyRequest>,
        answer: oneshot::Sender<AntiEntropyResponse>,
    },
    /// The link to this peer has come up. The actor needs this message because a link can break and
    /// reconnect between two ticks, which polling would not notice.
    Linked(NodeId),
}

/// A handle to the anti-entropy actor. Cheap to clone.
#[derive(Clone)]
pub struct AntiEntropy {
    progress: Arc<ArcSwap<AntiEntropyProgress>>,
    rate: Arc<ArcSwap<Rate>>,
    events: mpsc::UnboundedSender<TaskResult>,
}

impl AntiEntropy {
    /// Returns the most recently published counters and queue lengths. They lag behind by about one
    /// second.
    pub fn progress(&self) -> Arc<AntiEntropyProgress> {
        self.progress.load_full()
    }

    /// Requests digest comparisons ahead of schedule for the shards that `what` selects. The
    /// request is dropped only if the actor has stopped.
    pub fn compare_now(&self, what: CompareNow) {
        let _ = self.events.send(Event::CompareNow(what).into());
    }

    /// Returns, for each shard and peer, when the latest finished comparison began. Returns `None`
    /// if the actor has stopped.
    pub async fn comparisons(&self) -> Option<Comparisons> {
        let (answer, answered) = oneshot::channel();
        self.events
            .send(TaskResult::ComparisonsWanted(answer))
            .ok()?;
        answered.await.ok()
    }

    /// Returns the current limit on the network traffic of repairs.
    pub fn rate(&self) -> Rate {
        **self.rate.load()
    }

    /// Changes the limit on the network traffic of the repairs that this node initiates.
    pub fn set_rate(&self, rate: Rate) {
        self.rate.store(Arc::new(rate));
        let _ = self.events.send(Event::Rate(rate).into());
    }
}

/// The transport service that receives peers' anti-entropy requests and passes them to the actor.
#[derive(Clone)]
pub struct AntiEntropyService {
    inputs: mpsc::Sender<IncomingRequest>,
}

impl PeerService for AntiEntropyService {
    fn serve(&self, from: NodeId, body: Bytes) -> BoxFuture<'static, Result<Bytes, Refusal>> {
        let inputs = self.inputs.clone();
        Box::pin(async move {
            let question =
                Box::new(AntiEntropyRequest::decode(&body).map_err(|_| Refusal::Malformed)?);
            let (answer, answered) = oneshot::channel();
            inputs
                .try_send(IncomingRequest::Asked {
                    from,
                    question,
                    answer,
                })
                .map_err(|_| Refusal::Busy)?;
            // The sender is dropped when the actor stops.
            let answer = answered.await.map_err(|_| Refusal::Stopping)?;
            Ok(answer.encode().into())
        })
    }

    fn on_tell(&self, _: NodeId, _: Bytes) {
        // The protocol has no one-way messages.
    }

    fn link(&self, peer: NodeId, is_up: bool) {
        // If the queue is full, the actor only learns of the link later: it also polls the link
        // table at each tick.
        if is_up {
            let _ = self.inputs.try_send(IncomingRequest::Linked(peer));
        }
    }
}
