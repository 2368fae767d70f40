//! The shell of [`EntropyCore`]: requests over the bulk link, merges through the shards, and timers.

use super::core::EntropyCore;
use super::event::{AskId, CompareNow, Effect, EntropyView, Event, IncomingId, MergeId};
use super::handle::{Entropy, EntropyService, IncomingIds, IncomingRequest};
use super::limits::EntropyLimits;
use super::notifier::{NotifierAction, PendingUpdates, ShardNotifier};
use super::pace::Pace;
use super::progress::EntropyProgress;
use super::throttle::Rate;
use crate::anti_entropy::catch_up::ShardTask;
use crate::anti_entropy::message::{EntropyRequest, EntropyResponse};
use crate::anti_entropy::removal::remove;
use crate::anti_entropy::round::{ResponseLimits, respond};
use crate::anti_entropy::stored::StoredReplica;
use actix::prelude::*;
use arc_swap::ArcSwap;
use futures_util::future::{OptionFuture, join};
use futures_util::stream::{poll_fn, unfold};
use std::collections::{BTreeMap, BTreeSet};
use std::rc::Rc;
use std::sync::{Arc, Mutex, PoisonError};
use std::time::{Duration, Instant};
use tokio::sync::{Semaphore, mpsc, oneshot, watch};
use troupe_base::clock::monotonic_now;
use troupe_base::ids::{NodeId, ShardIndex};
use troupe_base::limits::{
    ENTROPY_BUSY_TICK_MS, ENTROPY_IDLE_TICK_MS, ENTROPY_INBOX_MAX, ENTROPY_KEYS_MAX, ENTROPY_PROGRESS_MS,
    ENTROPY_READS_MAX, ENTROPY_TICK_MS,
};
use troupe_control::layout::{CurrentLayout, LayoutUse, ShardSet};
use troupe_shard::{Shards, States};
use troupe_store::{Snapshot, StoreError};
use troupe_transport::{Link, Peers, Subsystem};

/// What the anti-entropy actor depends on.
pub struct EntropyParts {
    /// This node.
    pub node: NodeId,
    /// Distinguishes this run of the process from others.
    pub boot: u64,
    /// Its shards.
    pub shards: Shards,
    /// The transport to the other nodes.
    pub peers: Peers,
    /// The source of the current layout.
    pub layout: CurrentLayout,
    /// Returns the peers that have voided the acknowledgements of this node's earlier incarnations.
    pub voided_by: Arc<dyn Fn() -> BTreeSet<NodeId> + Send + Sync>,
    /// Called once a second with the layout version that replicas catch up to, and the local shards that have reached
    /// it.
    pub on_synced: Arc<dyn Fn(u64, ShardSet) + Send + Sync>,
}

impl Entropy {
    /// Starts the actor. It needs an arbiter of its own, because it blocks on store reads.
    ///
    /// # Errors
    /// [`StoreError`] if the rows of the shards cannot be read.
    pub fn start(
        parts: EntropyParts,
        arbiter: &ArbiterHandle,
    ) -> Result<(Entropy, EntropyService), StoreError> {
        let (sender, mut inputs) = mpsc::channel(ENTROPY_INBOX_MAX);
        // Subscribe first, so that no change after reading the statuses is missed.
        let changes = status_changes(parts.shards.status_changes());
        let mut stored = Vec::new();
        for shard in ShardIndex::all() {
            let has_row = match parts.shards.store().snapshot()?.shard_meta(shard) {
                // The shard has logged the damage, and is recovering.
                Err(StoreError::Corrupt { .. }) => true,
                meta => meta?.is_some(),
            };
            stored.extend(has_row.then(|| (shard, parts.shards.status(shard))));
        }
        let core = EntropyCore::new(parts.node, parts.boot, EntropyLimits::default(), stored);
        let progress = Arc::new(ArcSwap::from_pointee(EntropyProgress::default()));
        let published = Arc::clone(&progress);
        let rate = Arc::new(ArcSwap::from_pointee(Rate::UNLIMITED));
        let wanted = Arc::clone(&rate);
        let manual_comparisons = Arc::new(Mutex::new(Vec::new()));
        let requested = Arc::clone(&manual_comparisons);
        let (results, mut finished_tasks) = mpsc::unbounded_channel();
        drop(EntropyActor::start_in_arbiter(arbiter, move |context| {
            context.add_stream(poll_fn(move |waker| inputs.poll_recv(waker)));
            context.add_stream(poll_fn(move |waker| finished_tasks.poll_recv(waker)));
            context.add_stream(changes);
            let shards = parts.shards.clone();
            EntropyActor {
                pace: Rc::new(Pace::new(Box::new(move || shards.client_requests()))),
                reads: Rc::new(Semaphore::new(ENTROPY_READS_MAX)),
                core,
                replica: StoredReplica { shards: parts.shards.clone() },
                parts,
                started: monotonic_now(),
                responders: BTreeMap::new(),
                requests: IncomingIds::default(),
                notifier: ShardNotifier::default(),
                results,
                links: BTreeSet::new(),
                layout: None,
                last_tick_ms: 0,
                progress: published,
                rate: Rate::UNLIMITED,
                wanted,
                manual_comparisons: requested,
            }
        }));
        Ok((Entropy { progress, rate, manual_comparisons }, EntropyService { inputs: sender }))
    }
}

/// The result of a background task.
enum TaskResult {
    /// A peer responded, a merge finished, or a shard was removed.
    Event(Box<Event>),
    /// A shard has received its updates.
    Delivered(ShardIndex),
}

/// At least one shard has published a new status.
struct StatusChanged;

/// The shards' notifications. A short delay lets the thousand of one layout change arrive as a few.
fn status_changes(changes: watch::Receiver<()>) -> impl Stream<Item = StatusChanged> {
    unfold(changes, |mut changes| async move {
        changes.changed().await.ok()?;
        tokio::time::sleep(Duration::from_millis(ENTROPY_BUSY_TICK_MS)).await;
        changes.mark_unchanged();
        Some((StatusChanged, changes))
    })
}

/// Runs an [`EntropyCore`].
struct EntropyActor {
    core: EntropyCore,
    replica: StoredReplica<Shards>,
    parts: EntropyParts,
    started: Instant,
    pace: Rc<Pace>,
    /// A permit for each read that may run.
    reads: Rc<Semaphore>,
    /// Peers' requests that wait for a response.
    responders: BTreeMap<IncomingId, oneshot::Sender<EntropyResponse>>,
    requests: IncomingIds,
    notifier: ShardNotifier,
    /// Background tasks send their results here.
    results: mpsc::UnboundedSender<TaskResult>,
    /// The peers whose link is up.
    links: BTreeSet<NodeId>,
    /// The layout that the core received last. A weak reference, because a strong one would keep its version live.
    layout: Option<LayoutUse>,
    /// When the core received its last [`Event::Tick`].
    last_tick_ms: u64,
    progress: Arc<ArcSwap<EntropyProgress>>,
    /// The rate that the core received last.
    rate: Rate,
    /// The rate that an operator has set.
    wanted: Arc<ArcSwap<Rate>>,
    /// Comparisons that an operator has requested.
    manual_comparisons: Arc<Mutex<Vec<CompareNow>>>,
}

impl Actor for EntropyActor {
    type Context = Context<Self>;

    fn started(&mut self, context: &mut Context<Self>) {
        context.run_later(Duration::from_millis(ENTROPY_TICK_MS), EntropyActor::tick);
    }
}

impl StreamHandler<IncomingRequest> for EntropyActor {
    fn handle(&mut self, input: IncomingRequest, _: &mut Context<Self>) {
        match input {
            IncomingRequest::Asked { from, question, answer } => {
                let request = self.requests.next();
                self.responders.insert(request, answer);
                self.step(Event::Asked { request, from, question: *question });
            }
            IncomingRequest::Linked(peer) => {
                self.links.insert(peer);
                self.step(Event::Link { peer, is_up: true });
            }
        }
    }

    fn finished(&mut self, _: &mut Context<Self>) {
        // The handles keep the inbox open: it ends with the node.
    }
}

impl StreamHandler<TaskResult> for EntropyActor {
    fn handle(&mut self, outcome: TaskResult, _: &mut Context<Self>) {
        match outcome {
            TaskResult::Event(event) => self.resume(*event),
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

impl StreamHandler<StatusChanged> for EntropyActor {
    fn handle(&mut self, _: StatusChanged, _: &mut Context<Self>) {
        self.step(Event::StatusChanged);
        self.check_voided();
    }
}

impl EntropyActor {
    fn now_ms(&self) -> u64 {
        u64::try_from(monotonic_now().saturating_duration_since(self.started).as_millis()).unwrap_or(u64::MAX)
    }

    fn step(&mut self, event: Event) {
        for effect in self.core.step(self.now_ms(), event, &self.replica) {
            self.run(effect);
        }
    }

    /// Handles a result, then ticks early so that a queued round can take a slot that became free.
    fn resume(&mut self, event: Event) {
        self.step(event);
        if self.now_ms() >= self.last_tick_ms + ENTROPY_BUSY_TICK_MS {
            self.tick_core();
        }
    }

    fn tick_core(&mut self) {
        self.last_tick_ms = self.now_ms();
        self.step(Event::Tick);
    }

    fn tick(&mut self, context: &mut Context<Self>) {
        self.pace.has_clients();
        self.check_layout();
        self.check_links();
        self.check_operator_requests();
        self.tick_core();
        if self.last_tick_ms >= self.progress.load().now_ms + ENTROPY_PROGRESS_MS {
            self.publish_progress();
            self.check_voided();
            self.report_synced();
            // Drop the requests of peers that disconnected or timed out.
            self.responders.retain(|_, answer| !answer.is_closed());
        }
        let layout = (self.parts.layout)();
        let is_settled = layout.is_assigned() && layout.live_versions().count() == 1;
        let is_idle = is_settled && self.core.is_idle_until(self.last_tick_ms + ENTROPY_IDLE_TICK_MS);
        let pause_ms = if is_idle { ENTROPY_IDLE_TICK_MS } else { ENTROPY_TICK_MS };
        context.run_later(Duration::from_millis(pause_ms), EntropyActor::tick);
    }

    fn publish_progress(&self) {
        let (before, mut progress) = (self.progress.load(), self.core.progress(self.now_ms(), &self.replica));
        progress.fill = progress.fill.with_rate(&before.fill, progress.now_ms.saturating_sub(before.now_ms));
        progress.lines_since(&before).iter().for_each(|line| log::info!("{line}"));
        self.progress.store(Arc::new(progress));
    }

    fn check_layout(&mut self) {
        let layout = (self.parts.layout)();
        if !self.layout.as_ref().is_some_and(|seen| seen.is_of(&layout)) {
            self.layout = Some(layout.watch());
            let view = EntropyView::of(&layout, self.parts.node, ShardIndex::all());
            self.step(Event::Layout(view));
        }
    }

    fn check_links(&mut self) {
        let links = self.parts.peers.links();
        let up: BTreeSet<NodeId> =
            links.iter().filter(|(_, link)| link.is_up).map(|(node, _)| *node).collect();
        if up != self.links {
            let before = std::mem::replace(&mut self.links, up.clone());
            for peer in before.symmetric_difference(&up) {
                self.step(Event::Link { peer: *peer, is_up: up.contains(peer) });
            }
        }
    }

    fn check_operator_requests(&mut self) {
        let wanted = **self.wanted.load();
        if wanted != self.rate {
            self.rate = wanted;
            self.step(Event::Rate(wanted));
        }
        let manual_comparisons =
            std::mem::take(&mut *self.manual_comparisons.lock().unwrap_or_else(PoisonError::into_inner));
        for what in manual_comparisons {
            self.step(Event::CompareNow(what));
        }
    }

    fn check_voided(&mut self) {
        for peer in (self.parts.voided_by)() {
            self.step(Event::Voided { peer });
        }
    }

    /// Reports the shards that have caught up to the version that the layout waits for.
    fn report_synced(&self) {
        let layout = (self.parts.layout)();
        let Some(version) = layout.sync_version() else { return };
        let is_synced = |shard: &ShardIndex| matches!(self.core.task(*shard), ShardTask::Maintain(since) if since >= version);
        let mut synced = layout.to_sync(self.parts.node).into_iter().filter(is_synced).peekable();
        if synced.peek().is_some() {
            (self.parts.on_synced)(version, synced.collect());
        }
    }

    fn run(&mut self, effect: Effect) {
        match effect {
            Effect::Ask { ask, peer, question } => self.ask(ask, peer, question),
            Effect::Reply { request, answer } => {
                if let Some(responder) = self.responders.remove(&request) {
                    // The requester may have disconnected.
                    let _ = responder.send(answer);
                }
            }
            Effect::Read { request, question } => self.answer(request, question),
            Effect::Merge { merge, shard, states, .. } => self.merge(merge, shard, states),
            Effect::RoundStored { shard, end } => {
                let next = self.notifier.round_ended(shard, end);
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

    /// Runs `work` as a task of its own. An actor polls all its futures whenever one is ready, so thousands of them
    /// would take quadratic time.
    fn spawn(&self, work: impl Future<Output = TaskResult> + 'static) {
        let results = self.results.clone();
        actix::spawn(async move { _ = results.send(work.await) }); // Unless the actor has ended.
    }

    fn notify(&self, shard: ShardIndex, next: Option<NotifierAction>) {
        let shards = self.parts.shards.clone();
        match next {
            Some(NotifierAction::Deliver(updates)) => self.spawn(async move {
                deliver(&shards, shard, updates).await;
                TaskResult::Delivered(shard)
            }),
            Some(NotifierAction::Remove) => self.spawn(async move {
                remove(shards, shard).await;
                TaskResult::Event(Box::new(Event::Removed(shard)))
            }),
            None => {}
        }
    }

    fn ask(&self, ask: AskId, peer: NodeId, question: EntropyRequest) {
        let body = question.encode();
        let sent = body.len() as u64;
        let deadline = Duration::from_millis(EntropyLimits::default().ask_ms);
        let asked = self.parts.peers.request(peer, Link::Bulk, Subsystem::AntiEntropy, body.into(), deadline);
        // The core compares a listing with the same spans here. Reading them meanwhile keeps it from waiting for the disk.
        let own_rows = matches!(question, EntropyRequest::List(..)).then(|| self.read(question));
        self.spawn(async move {
            let (reply, _) = join(asked, OptionFuture::from(own_rows)).await;
            let received = reply.as_ref().map_or(0, |body| body.len() as u64);
            let answer = reply.ok().and_then(|body| EntropyResponse::decode(&body).ok());
            TaskResult::Event(Box::new(Event::Answered { ask, answer, bytes: sent + received }))
        });
    }

    /// Answers a peer's request that only reads. Pages of states yield to clients.
    fn answer(&mut self, request: IncomingId, question: EntropyRequest) {
        let Some(mut responder) = self.responders.remove(&request) else { return };
        let states = match &question {
            // The digests are in memory.
            EntropyRequest::Segments(_) => {
                let _ = responder.send(respond(&self.replica, &question, ResponseLimits::default()));
                return;
            }
            EntropyRequest::Copy(..) => ENTROPY_KEYS_MAX,
            EntropyRequest::Fetch(_, keys) => keys.len(),
            EntropyRequest::List(..)
            | EntropyRequest::Outcomes(..)
            | EntropyRequest::Digests(..)
            | EntropyRequest::Compare(_)
            | EntropyRequest::Push(..)
            | EntropyRequest::Finish { .. } => 0,
        };
        let (pace, read) = (Rc::clone(&self.pace), self.read(question));
        actix::spawn(async move {
            tokio::select! {
                biased;
                // The peer has disconnected or timed out.
                () = responder.closed() => {}
                answer = pace.read(states, read) => drop(responder.send(answer)),
            }
        });
    }

    /// Reads the answer to `question`, on the pool of readers if it can wait for a disk.
    fn read(&self, question: EntropyRequest) -> impl Future<Output = EntropyResponse> + use<> {
        let (reads, shards) = (Rc::clone(&self.reads), self.parts.shards.clone());
        async move {
            if question.shard().is_none() {
                return EntropyResponse::Declined;
            }
            let replica = StoredReplica { shards: shards.clone() };
            let read = move || respond(&replica, &question, ResponseLimits::default());
            if !shards.store().has_disk() {
                return read();
            }
            // The semaphore is never closed.
            let _permit = reads.acquire().await;
            shards.readers().run(read).await.unwrap_or(EntropyResponse::Declined)
        }
    }

    fn merge(&self, merge: MergeId, shard: ShardIndex, states: States) {
        let (shards, pace) = (self.parts.shards.clone(), Rc::clone(&self.pace));
        self.spawn(async move {
            let outcome = pace.merge(states, async |slice| shards.merge(shard, slice).await).await.into();
            TaskResult::Event(Box::new(Event::Merged { merge, outcome }))
        });
    }
}

/// Delivers updates to a shard. Errors are ignored: they only mean that the shard has stopped.
async fn deliver(shards: &Shards, shard: ShardIndex, updates: PendingUpdates) {
    for end in updates.ends.into_values() {
        let _ = shards.round_is_stored(shard, end).await;
    }
    for transition in updates.transitions {
        let _ = shards.transition(shard, transition).await;
    }
}
