//! The control plane's state machine. It does no I/O: [`ControlCore::step`] takes an event and returns effects.
//!
//! At most one change is being persisted at a time. Other work waits in a queue of jobs, and operators' commands in a
//! queue of their own. The methods are grouped in this order:
//!
//! 1. Events, and the queue for the disk.
//! 2. Proposing a command as a decree, voting on decrees, and applying them.
//! 3. Confirming a decree on a majority.
//! 4. Recovering an acceptor that lost its promises.
//! 5. Exchanging rows with peers.
//! 6. Joining a cluster.
//! 7. Restricting peers without a role.
//! 8. The node's own updates.
//! 9. Raising the format version.
//! 10. Readiness to serve.

use super::change;
use super::command::{Command, ControlError};
use super::decree::{Acceptor, AcceptorRecovery, Decree, DecreeMessage, Proposer, ProposerPhase};
use super::entities::{ClusterSecret, Secrets};
use super::event::{Effect, Event, RequestId};
use super::exchange::{BUCKETS, ExchangeSchedule, RecentDecrees, RowDigests, in_messages};
use super::merge::{Latest, Merge};
use super::message::{ControlMessage, Envelope};
use super::newcomers::{self, Absences};
use super::rows::{
    DecreePosition, Row, RowError, acceptor_row, is_decreed, is_kept_before_layout, is_local, is_public,
    position_row, read_acceptor, read_position,
};
use super::snapshot::{ControlSnapshot, Trusted};
use super::stamps::HybridClock;
use super::state::{ControlState, LayoutSignature};
use super::status::{ClusterFormat, Readiness, StatusTracker};
use crate::layout::{Incarnation, Layout, LayoutParameters, LayoutsInUse, ShardSet, Tracker};
use ed25519_dalek::SigningKey;
use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::sync::Arc;
use troupe_base::clock::WallMs;
use troupe_base::coverage;
use troupe_base::coverage::Situation;
use troupe_base::format::{FormatRange, FormatVersion, SUPPORTED};
use troupe_base::ids::{ClusterId, NodeId};
use troupe_base::limits::{
    CONTROL_CONFIRM_S, CONTROL_INBOX_MAX, CONTROL_MERGE_BATCH_MAX, CONTROL_QUEUE_MAX,
    DECREE_FINISHED_AFTER_MS, DECREE_STAGGER_MS, LAYOUT_ANSWER_VERSIONS_MAX, LAYOUT_ANSWERS_PER_TICK_MAX,
};
use troupe_base::mutation::{Mutation, is_on};
use troupe_store::lane::PersistError;

/// The control plane of one node. It votes on operators' changes one decree at a time, publishes only durable state,
/// and keeps its rows equal to those of its peers.
#[derive(Debug)]
pub struct ControlCore {
    node: NodeId,
    first_parameters: LayoutParameters,
    state: ControlState,
    layout: Layout,
    position: DecreePosition,
    digests: RowDigests,
    /// The length of each durable row, by key.
    row_bytes: BTreeMap<Vec<u8>, usize>,
    acceptor: Acceptor,
    clock: HybridClock,
    signing_key: Option<SigningKey>,
    trusted: Trusted,
    /// The oldest layout version whose nodes are trusted because they vote, or did so until a moment ago.
    trusted_electorate: u64,
    /// The peers that were sent the layout in this tick.
    layout_sent: BTreeSet<NodeId>,
    uptime_ms: u64,
    token_key: [u8; 32],
    incarnation: Incarnation,
    /// Whether the local state counts as the cluster's. A joining node must first agree with a peer.
    has_joined: bool,
    /// Whether this node still has every row that it confirmed. Agreeing with a node that lost data proves nothing.
    is_intact: bool,
    in_use: LayoutsInUse,
    in_flight: Option<PendingPersist>,
    waiting: VecDeque<Job>,
    /// Commands that are not proposed yet.
    commands: VecDeque<PendingCommand>,
    proposal: Option<Proposal>,
    recent: RecentDecrees,
    /// The number for which the acceptor holds a decree that is not known to be chosen, and the uptime since then.
    open_since: Option<(u64, u64)>,
    linked: BTreeSet<NodeId>,
    absences: Absences,
    unconfirmed: BTreeMap<u64, UnconfirmedChange>,
    next_change: u64,
    recovery: Option<AcceptorRecovery>,
    status: StatusTracker,
    exchanges: ExchangeSchedule,
    /// The format versions that this program supports.
    program: FormatRange,
    /// The store has at least this format version.
    store_format: FormatVersion,
    /// The format versions of the peers' stores, as reported over their present links.
    peer_store_formats: BTreeMap<NodeId, FormatVersion>,
}

/// Work that waits for the disk.
#[derive(Debug)]
enum Job {
    MergeRows {
        /// The peer that expects a summary afterwards.
        sender: Option<NodeId>,
        state: Box<ControlState>,
        /// The cluster that the sender belonged to.
        cluster: Option<ClusterId>,
    },
    /// Persist a chosen decree. `sender` is a peer that waits for a confirmation, with its change number.
    ApplyDecree {
        decree: Box<Decree>,
        sender: Option<(NodeId, u64)>,
    },
    /// Record that this node has the rows of all decrees up to `decided`, which it received by gossip.
    AdvancePosition {
        decided: u64,
    },
    Join {
        cluster: ClusterId,
        peer: NodeId,
    },
    /// Pass a proposer's request to this node's acceptor.
    AcceptorRequest {
        from: NodeId,
        request: DecreeMessage,
    },
    /// Restore the acceptor from a finished recovery.
    RestoreAcceptor,
    /// Raise the store to the finalised format version.
    RaiseStore,
    /// Persist an update that the node makes on its own.
    OwnUpdate(OwnUpdate),
}

/// The change that is being persisted.
#[derive(Debug, Default)]
struct PendingPersist {
    delta: ControlState,
    /// The keys of the rows to delete.
    dropped: BTreeSet<Vec<u8>>,
    acceptor: Option<Acceptor>,
    position: Option<DecreePosition>,
    then: AfterPersist,
}

/// The action to take once a change is durable.
#[derive(Debug, Default)]
enum AfterPersist {
    /// End this node's proposal if its number is decided by now.
    #[default]
    Settle,
    /// Broadcast the rows and answer the caller.
    Answer {
        request: RequestId,
    },
    Broadcast,
    /// Compare digests with the peers that sent the rows.
    Compare(Vec<NodeId>),
    /// Confirm the decree to its sender and continue with the next one.
    DecreeApplied {
        decree: Box<Decree>,
        sender: Option<(NodeId, u64)>,
    },
    Reply {
        to: NodeId,
        answer: DecreeMessage,
    },
}

/// An update that the node makes without an operator. Its content is computed when it reaches the head of the queue.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum OwnUpdate {
    Secret,
    Incarnation,
    Progress,
    Synced { version: u64, shards: ShardSet },
}

/// A command that waits for its outcome.
#[derive(Debug)]
struct PendingCommand {
    /// The request to answer. `None` for a command that the node issues itself.
    request: Option<RequestId>,
    command: Command,
    /// The node's uptime when the command arrived.
    since_ms: u64,
}

/// This node's proposal for the next decree number.
#[derive(Debug)]
struct Proposal {
    number: u64,
    /// The command behind the proposal. `None` if this node completes another node's abandoned proposal.
    pending: Option<PendingCommand>,
    /// The decree for the command, once it is computed.
    mine: Option<Decree>,
    /// `None` if this node is the only voter and is persisting the decree.
    proposer: Option<Proposer>,
    since_ms: u64,
}

/// A decree that is durable here and waits for confirmations from a majority.
#[derive(Debug)]
struct UnconfirmedChange {
    pending: PendingCommand,
    decree: Decree,
    held_by: BTreeSet<NodeId>,
    since_ms: u64,
    /// Ticks to skip before the decree is sent again.
    pause_ticks: u32,
}

impl ControlCore {
    /// Restores the core from its persisted rows.
    ///
    /// # Errors
    /// [`RowError`] if a row cannot be decoded. The node must not start then.
    pub fn load(
        node: NodeId,
        first_parameters: LayoutParameters,
        rows: &[Row],
    ) -> Result<ControlCore, RowError> {
        let state = ControlState::from_rows(rows)?;
        let mut core = ControlCore {
            node,
            first_parameters,
            layout: state.layout(),
            position: read_position(rows)?,
            digests: RowDigests::of(&state.to_rows()),
            row_bytes: rows.iter().map(|(key, value)| (key.clone(), value.len())).collect(),
            acceptor: read_acceptor(rows)?,
            clock: HybridClock::new(node, state.newest_ms()),
            signing_key: None,
            trusted: Trusted::Anyone,
            trusted_electorate: 0,
            layout_sent: BTreeSet::new(),
            state,
            uptime_ms: 0,
            token_key: [0; 32],
            incarnation: Incarnation(0),
            has_joined: true,
            is_intact: true,
            in_use: LayoutsInUse::NONE,
            in_flight: None,
            waiting: VecDeque::new(),
            commands: VecDeque::new(),
            proposal: None,
            recent: RecentDecrees::default(),
            open_since: None,
            linked: BTreeSet::new(),
            absences: Absences::default(),
            unconfirmed: BTreeMap::new(),
            next_change: 0,
            recovery: None,
            status: StatusTracker::default(),
            exchanges: ExchangeSchedule::new(node),
            program: SUPPORTED,
            store_format: SUPPORTED.oldest,
            peer_store_formats: BTreeMap::new(),
        };
        core.update_trusted(true);
        Ok(core)
    }

    /// Signs the layout versions that are applied here with the node's secret key. Peers accept unsigned versions only
    /// from nodes that they already trust.
    #[must_use]
    pub fn signing_with(self, node_key: &[u8; 32]) -> ControlCore {
        ControlCore { signing_key: Some(SigningKey::from_bytes(node_key)), ..self }
    }

    /// The core of a program that supports other format versions than this build.
    #[cfg(test)]
    pub(super) fn of_program(self, program: FormatRange) -> ControlCore {
        ControlCore { program, store_format: program.oldest, ..self }
    }

    /// Handles one event and returns the effects to run, in order.
    pub fn step(&mut self, now: WallMs, event: Event) -> Vec<Effect> {
        let mut effects = match event {
            Event::Start { token_key, incarnation, has_peers } => {
                self.start(token_key, incarnation, has_peers)
            }
            Event::PeersAreSelf => self.join_alone(),
            Event::Command { request, command } => self.enqueue(request, command),
            Event::Persisted => self.on_persisted(now),
            Event::PersistFailed(error) => self.on_persist_failed(now, error),
            Event::Received { from, envelope } => self.receive(now, from, envelope),
            Event::Link { peer, is_up } => self.link(now, peer, is_up),
            Event::Tick { uptime_ms } => self.tick(now, uptime_ms),
            Event::LayoutsInUse(in_use) => {
                self.in_use = in_use;
                self.queue_own_update(OwnUpdate::Progress)
            }
            Event::DataIntact(is_intact) => self.set_data_intact(now, is_intact),
            Event::PromisesLost => self.accept_lost_promises(),
            Event::Synced { version, shards } => self.queue_own_update(OwnUpdate::Synced { version, shards }),
        };
        effects.extend(self.advance(now));
        effects.extend(self.report());
        effects.into_iter().filter_map(|effect| self.restrict(effect)).collect()
    }

    fn start(&mut self, token_key: [u8; 32], incarnation: Incarnation, has_peers: bool) -> Vec<Effect> {
        self.token_key = token_key;
        self.incarnation = incarnation;
        let is_new = self.state.secrets.oldest().is_none();
        self.has_joined = !is_new || !has_peers;
        self.status.mark_stale();
        if is_new && self.has_joined {
            return self.queue_own_update(OwnUpdate::Secret);
        }
        let mut effects = vec![self.publish()];
        effects.extend(self.queue_own_update(OwnUpdate::Incarnation));
        effects
    }

    fn enqueue(&mut self, request: RequestId, command: Command) -> Vec<Effect> {
        if self.commands.len() >= CONTROL_QUEUE_MAX {
            return vec![Effect::Answer { request, result: Err(ControlError::Busy) }];
        }
        self.commands.push_back(PendingCommand { request: Some(request), command, since_ms: self.uptime_ms });
        Vec::new()
    }

    fn queue_own_update(&mut self, own: OwnUpdate) -> Vec<Effect> {
        let is_waiting =
            self.waiting.iter().any(|job| matches!(job, Job::OwnUpdate(waiting) if *waiting == own));
        if !is_waiting {
            self.waiting.push_back(Job::OwnUpdate(own));
        }
        Vec::new()
    }

    /// Queues work for a peer's message, or drops it if the queue is full.
    fn queue_peer_job(&mut self, job: Job) {
        if self.waiting.len() < CONTROL_INBOX_MAX {
            self.waiting.push_back(job);
        }
    }

    fn on_persisted(&mut self, now: WallMs) -> Vec<Effect> {
        let raised = self.due_raise();
        let Some(PendingPersist { delta, dropped, acceptor, position, then }) = self.in_flight.take() else {
            return Vec::new();
        };
        let mut effects = Vec::new();
        let rows = delta.to_rows();
        self.row_bytes.extend(rows.iter().map(|(key, value)| (key.clone(), value.len())));
        dropped.iter().for_each(|key| _ = self.row_bytes.insert(key.clone(), 0));
        self.acceptor = acceptor.unwrap_or_else(|| self.acceptor.clone());
        self.position = position.unwrap_or(self.position);
        self.store_format = raised.unwrap_or(self.store_format);
        if !dropped.is_empty() {
            let kept = self.state.to_rows().into_iter().filter(|(key, _)| !dropped.contains(key));
            let kept: Vec<Row> = kept.collect();
            self.state = ControlState::from_peer(&kept);
            self.digests = RowDigests::of(&kept);
        }
        let has_changed = delta != ControlState::default() || !dropped.is_empty();
        if has_changed {
            self.clock.observe(delta.newest_ms());
            self.state.merge_with(&delta);
            self.digests.put(&rows);
            effects.extend(self.update_layout(&delta, &dropped));
        }
        let trusted_before = self.update_trusted(position.is_some());
        if has_changed || trusted_before.is_some() {
            effects.push(self.publish());
        }
        if trusted_before == Some(Trusted::Anyone) {
            // These rows were admitted from any peer.
            self.waiting.retain(|job| !matches!(job, Job::MergeRows { cluster: None, .. }));
        }
        effects.extend(self.after_persist(now, then, &rows));
        effects.extend(trusted_before.iter().flat_map(|before| self.greet_newly_trusted(now, before)));
        effects
    }

    /// Recomputes the layout after a change.
    fn update_layout(&mut self, delta: &ControlState, dropped: &BTreeSet<Vec<u8>>) -> Vec<Effect> {
        let keeps_layout = delta.layouts.is_empty()
            && delta.trackers.is_empty()
            && delta.incarnations.is_empty()
            && delta.skipped.is_empty()
            && dropped.is_empty();
        self.status.mark_stale_if(delta.electorate > 0);
        if keeps_layout {
            return Vec::new();
        }
        let after = self.state.layout_after(&self.layout);
        let before = std::mem::replace(&mut self.layout, after).watch();
        // Requests may still use the previous layout. The shell reports later when they have ended.
        self.in_use = self.in_use.with(before.newest, before.reads_by);
        self.status.mark_stale();
        self.queue_own_update(OwnUpdate::Progress)
    }

    fn after_persist(&mut self, now: WallMs, then: AfterPersist, rows: &[Row]) -> Vec<Effect> {
        match then {
            AfterPersist::Settle => self.settle_proposal(now, None),
            AfterPersist::Answer { request } => {
                let mut effects = self.broadcast(now, rows);
                effects.push(Effect::Answer { request, result: Ok(()) });
                effects
            }
            AfterPersist::Broadcast => self.broadcast(now, rows),
            AfterPersist::Compare(senders) => {
                senders.into_iter().flat_map(|sender| self.summarise_paced(now, sender)).collect()
            }
            AfterPersist::DecreeApplied { decree, sender } => self.on_decree_applied(now, &decree, sender),
            AfterPersist::Reply { to, answer } => {
                let mut effects = self.broadcast(now, rows);
                effects.extend(self.reply_to_proposer(now, to, answer));
                effects
            }
        }
    }

    fn on_persist_failed(&mut self, now: WallMs, error: PersistError) -> Vec<Effect> {
        coverage::reach(Situation::ControlChangeNotStored);
        if is_on(Mutation::RefusedChangeMade) {
            return self.on_persisted(now);
        }
        let Some(PendingPersist { then, .. }) = self.in_flight.take() else { return Vec::new() };
        match then {
            AfterPersist::Answer { request } => {
                vec![Effect::Answer { request, result: Err(ControlError::from(error)) }]
            }
            AfterPersist::DecreeApplied { decree, .. } => self.on_decree_not_stored(&decree, error),
            // A later tick or message retries these.
            AfterPersist::Settle
            | AfterPersist::Broadcast
            | AfterPersist::Compare(_)
            | AfterPersist::Reply { .. } => Vec::new(),
        }
    }

    /// Runs queued jobs and commands until one needs the disk.
    fn advance(&mut self, now: WallMs) -> Vec<Effect> {
        let mut effects = Vec::new();
        loop {
            if self.in_flight.is_none()
                && let Some(job) = self.waiting.pop_front()
            {
                effects.extend(self.run_job(now, job));
            } else if self.may_begin()
                && let Some(pending) = self.commands.pop_front()
            {
                effects.extend(self.begin(now, pending));
            } else {
                return effects;
            }
        }
    }

    fn run_job(&mut self, now: WallMs, job: Job) -> Vec<Effect> {
        match job {
            Job::MergeRows { sender, state, .. } => {
                let (state, senders) = self.merge_queued_rows(*state, sender);
                self.persist(now, &state, AfterPersist::Compare(senders))
            }
            Job::ApplyDecree { decree, sender } => self.apply_decree(now, decree, sender),
            Job::AdvancePosition { decided } if decided > self.position.decided => {
                let position = DecreePosition { decided, ..self.position };
                self.in_flight =
                    Some(PendingPersist { position: Some(position), ..PendingPersist::default() });
                vec![self.persist_effect(vec![position_row(position)])]
            }
            Job::AdvancePosition { .. } => Vec::new(),
            Job::Join { cluster, peer } => self.join_cluster(cluster, peer),
            Job::AcceptorRequest { from, request } => self.ask_acceptor(now, from, request),
            Job::RestoreAcceptor => self.restore_acceptor(now).into_iter().collect(),
            Job::RaiseStore if self.due_raise().is_some() => {
                self.in_flight = Some(PendingPersist::default());
                vec![self.persist_effect(vec![position_row(self.position)])]
            }
            Job::RaiseStore => Vec::new(),
            Job::OwnUpdate(own) => {
                let delta = self.own_delta(now, own);
                self.persist(now, &delta, AfterPersist::Broadcast)
            }
        }
    }

    /// Merges a peer's rows with those queued right behind them. An update that every node broadcasts then costs one
    /// transaction and one snapshot, not one per node.
    fn merge_queued_rows(
        &mut self,
        mut state: ControlState,
        first: Option<NodeId>,
    ) -> (ControlState, Vec<NodeId>) {
        let mut senders: Vec<NodeId> = first.into_iter().collect();
        for _ in 1..CONTROL_MERGE_BATCH_MAX {
            let Some(Job::MergeRows { sender, state: next, .. }) =
                self.waiting.pop_front_if(|job| matches!(job, Job::MergeRows { .. }))
            else {
                break;
            };
            state.merge_with(&next);
            senders.extend(sender);
        }
        (state, senders)
    }

    /// Persists what `delta` changes. If it changes nothing, runs `then` at once.
    fn persist(&mut self, now: WallMs, delta: &ControlState, then: AfterPersist) -> Vec<Effect> {
        let delta = self.state.gain(delta);
        let mut rows = delta.to_rows();
        if rows.is_empty() {
            return self.after_persist(now, then, &rows);
        }
        let acceptor = self.acceptor_after_loss(&delta, &then);
        rows.extend(acceptor.as_ref().map(acceptor_row));
        self.in_flight = Some(PendingPersist { delta, acceptor, then, ..PendingPersist::default() });
        vec![self.persist_effect(rows)]
    }

    /// Local rows never count as growth: they are small, and the store reserves space for them.
    fn persist_effect(&self, rows: Vec<Row>) -> Effect {
        let grows = |(key, value): &Row| {
            !is_local(key) && self.row_bytes.get(key).is_none_or(|bytes| value.len() > *bytes)
        };
        let grows = rows.iter().any(grows);
        Effect::Persist { rows, grows, raise_to: self.due_raise() }
    }

    fn publish(&self) -> Effect {
        let mut snapshot = ControlSnapshot::of(
            &self.state,
            self.position.cluster,
            &self.token_key,
            &self.layout,
            self.trusted.clone(),
        );
        snapshot.format = snapshot.format.seen_by(self.program);
        Effect::Publish(Arc::new(snapshot))
    }

    fn send(&self, now: WallMs, to: NodeId, message: ControlMessage) -> Effect {
        let DecreePosition { cluster, decided } = self.position;
        let envelope =
            Envelope { cluster, decided, decreed: self.digests.decreed(), wall_ms: now.0, message };
        Effect::Send { to, envelope }
    }

    // ---- Proposing, voting on and applying decrees ----

    /// Whether the next command can start.
    fn may_begin(&self) -> bool {
        let is_settled = self.position.cluster.is_none() || self.position.decided > 0 || self.lacks_role();
        let is_next = is_settled && self.proposal.is_none() && !self.commands.is_empty();
        // A sole voter writes at once, so it needs an idle disk.
        is_next && (self.in_flight.is_none() || self.state.voters().len() > 1)
    }

    fn begin(&mut self, now: WallMs, pending: PendingCommand) -> Vec<Effect> {
        if self.lacks_role() {
            return answer(&pending, Err(ControlError::NoRole));
        }
        let voters = self.state.voters();
        if voters.is_empty() {
            return self.begin_before_first_layout(now, pending);
        }
        let number = self.position.decided + 1;
        if voters == BTreeSet::from([self.node]) {
            if let Some(open) = self.acceptor.accepted(number) {
                // The only voter accepted this decree, so it is chosen. A node that does not vote proposed it.
                let decree = open.decree.clone();
                self.commands.push_front(pending);
                return self.apply_decree(now, decree, None);
            }
            return match self.compute_decree(now, &pending.command) {
                Ok(Some(decree)) => {
                    let held = self.apply_decree(now, Box::new(decree.clone()), None);
                    let since_ms = pending.since_ms;
                    self.proposal = Some(Proposal {
                        number,
                        pending: Some(pending),
                        mine: Some(decree),
                        proposer: None,
                        since_ms,
                    });
                    held
                }
                unchanged => answer(&pending, unchanged.map(|_| ())),
            };
        }
        let attempt = self.clock.next_attempt(now, &self.state);
        let proposer = Some(Proposer::new(self.node, voters, number, attempt));
        let since_ms = pending.since_ms;
        self.proposal = Some(Proposal { number, pending: Some(pending), mine: None, proposer, since_ms });
        self.send_proposer_requests(now)
    }

    /// Handles a command before the first layout: staged roles spread by gossip, and applying them founds the cluster.
    fn begin_before_first_layout(&mut self, now: WallMs, pending: PendingCommand) -> Vec<Effect> {
        let Some(request) = pending.request else { return Vec::new() };
        let refuse = |error| vec![Effect::Answer { request, result: Err(error) }];
        match &pending.command {
            Command::StageLayout { .. } | Command::RevertLayout => {
                let stamp = self.clock.next_stamp(now, &self.state);
                match change::delta_of(&self.state, stamp, self.first_parameters, pending.command) {
                    Ok(delta) => self.persist(now, &delta, AfterPersist::Answer { request }),
                    Err(error) => refuse(error),
                }
            }
            Command::ApplyLayout { .. } if !self.has_joined => refuse(ControlError::Unacquainted),
            Command::ApplyLayout { .. } => match self.compute_decree(now, &pending.command) {
                Ok(Some(first)) => self.found_cluster(now, pending, first),
                Ok(None) => refuse(ControlError::NothingStaged),
                Err(error) => refuse(error),
            },
            _ => refuse(ControlError::NoLayout),
        }
    }

    /// Proposes the first decree. It contains only the layout and the format version, and discards the staged changes on
    /// every node.
    fn found_cluster(&mut self, now: WallMs, pending: PendingCommand, mut first: Decree) -> Vec<Effect> {
        let ControlState { layouts, electorate, .. } = ControlState::from_peer(&first.rows);
        first.founders = layouts.values().flat_map(|version| version.storage_nodes()).collect();
        let format = ClusterFormat::founded_by(self.program);
        first.rows = ControlState { layouts, electorate, format, ..ControlState::default() }.to_rows();
        let founders = first.founders.clone();
        let since_ms = pending.since_ms;
        let attempt = self.clock.next_attempt(now, &self.state);
        let is_alone = founders == BTreeSet::from([self.node]) && self.acceptor.accepted(1).is_none();
        let proposer = (!is_alone).then(|| Proposer::founding(self.node, first.clone(), attempt));
        self.proposal = Some(Proposal {
            number: 1,
            pending: Some(pending),
            mine: Some(first.clone()),
            proposer,
            since_ms,
        });
        if is_alone {
            self.apply_decree(now, Box::new(first), None)
        } else {
            self.send_proposer_requests(now)
        }
    }

    /// Computes the decree for a command, or `None` if nothing changes. The state must include all earlier decrees.
    fn compute_decree(&mut self, now: WallMs, command: &Command) -> Result<Option<Decree>, ControlError> {
        let stamp = self.clock.next_stamp(now, &self.state);
        let mut delta = change::delta_of(&self.state, stamp, self.first_parameters, command.clone())?;
        if let Some(version) = delta.layouts.values().find(|version| version.number > 1) {
            // Every node that lacks the version must trust its signer. A withdrawal repeats a version that cannot have
            // retired, and its nodes may be the only ones that run.
            let is_withdrawal = !matches!(command.change(), Command::ApplyLayout { .. });
            let is_back = is_withdrawal && version.roles.contains_key(&self.node);
            if !self.layout.version().roles.contains_key(&self.node) && !is_back {
                return Err(ControlError::NoRole);
            }
            let signature = self.signing_key.as_ref().map(|key| LayoutSignature::new(key, version));
            delta.layout_signatures.extend(signature.map(|signature| (version.number, signature)));
        }
        let rows = self.state.gain(&delta).to_rows();
        let decree = Decree { number: self.position.decided + 1, founders: BTreeSet::new(), rows };
        Ok((!decree.rows.is_empty()).then_some(decree))
    }

    fn send_proposer_requests(&mut self, now: WallMs) -> Vec<Effect> {
        let proposer = self.proposal.as_ref().and_then(|proposal| proposal.proposer.as_ref());
        let mut effects = Vec::new();
        for (to, request) in proposer.into_iter().flat_map(Proposer::requests) {
            if to == self.node {
                self.waiting.push_back(Job::AcceptorRequest { from: to, request });
            } else {
                effects.push(self.send(now, to, ControlMessage::Decree(request)));
            }
        }
        effects
    }

    fn on_decree_message(&mut self, now: WallMs, from: NodeId, message: DecreeMessage) -> Vec<Effect> {
        match message {
            DecreeMessage::Prepare { .. } | DecreeMessage::Accept { .. } => {
                self.queue_peer_job(Job::AcceptorRequest { from, request: message });
                Vec::new()
            }
            DecreeMessage::Promise { .. }
            | DecreeMessage::Accepted { .. }
            | DecreeMessage::Refused { .. } => self.on_acceptor_reply(now, from, message),
        }
    }

    fn on_acceptor_reply(&mut self, now: WallMs, from: NodeId, answer: DecreeMessage) -> Vec<Effect> {
        self.on_recovery_reply(from, &answer);
        let is_refusal = matches!(answer, DecreeMessage::Refused { .. });
        let proposer = self.proposal.as_mut().and_then(|proposal| proposal.proposer.as_mut());
        let Some(proposer) = proposer else { return Vec::new() };
        if !proposer.on_reply(from, answer) {
            return Vec::new();
        }
        match proposer.stage() {
            ProposerPhase::Promised => self.propose(now),
            ProposerPhase::Chosen => {
                let chosen = proposer.chosen().cloned().map(Box::new);
                self.waiting.extend(chosen.map(|decree| Job::ApplyDecree { decree, sender: None }));
                Vec::new()
            }
            // Retry at a later tick. Two proposers that retried at once would preempt each other forever.
            ProposerPhase::Preparing if is_refusal => Vec::new(),
            ProposerPhase::Preparing | ProposerPhase::Proposed => self.send_proposer_requests(now),
        }
    }

    /// Computes and proposes the decree. At this point a majority, and this node, hold all earlier decrees.
    fn propose(&mut self, now: WallMs) -> Vec<Effect> {
        let Some(mut proposal) = self.proposal.take() else { return Vec::new() };
        if proposal.mine.is_none()
            && let Some(pending) = &proposal.pending
        {
            match self.compute_decree(now, &pending.command) {
                Ok(Some(decree)) => proposal.mine = Some(decree),
                unchanged => return answer(pending, unchanged.map(|_| ())),
            }
        }
        if let (Some(mine), Some(proposer)) = (&proposal.mine, &mut proposal.proposer) {
            proposer.propose(mine.clone());
        }
        self.proposal = Some(proposal);
        self.send_proposer_requests(now)
    }

    /// Passes a request to the local acceptor, whose new state is persisted before it replies.
    fn ask_acceptor(&mut self, now: WallMs, from: NodeId, request: DecreeMessage) -> Vec<Effect> {
        let number = match &request {
            DecreeMessage::Prepare { number, .. } => *number,
            DecreeMessage::Accept { decree, .. } => decree.number,
            DecreeMessage::Promise { .. }
            | DecreeMessage::Accepted { .. }
            | DecreeMessage::Refused { .. } => return Vec::new(),
        };
        let next = self.position.decided + 1;
        if number != next && from == self.node {
            return Vec::new();
        }
        if number < next {
            return self.send_missing_decrees(now, from, number);
        }
        if number > next {
            // This node missed a decree. It votes once it has caught up.
            return self.summarise_paced(now, from);
        }
        let is_ahead = matches!(&request, DecreeMessage::Accept { decree, .. }
            if self.clock.is_stamped_ahead(now, &self.state, from, decree));
        if is_ahead || !self.may_promise(number) {
            return Vec::new();
        }
        self.open_since = None;
        let mut acceptor = self.acceptor.clone();
        let Some(answer) = acceptor.answer(request) else { return Vec::new() };
        if acceptor == self.acceptor {
            return self.reply_to_proposer(now, from, answer);
        }
        let mut effects = Vec::new();
        let mut then = AfterPersist::Reply { to: from, answer };
        if is_on(Mutation::AcceptorAnswersBeforePersist)
            && let AfterPersist::Reply { to, answer } = then
        {
            effects.extend(self.reply_to_proposer(now, to, answer));
            then = AfterPersist::Broadcast;
        }
        effects.push(self.persist_acceptor(now, acceptor, then));
        effects
    }

    fn reply_to_proposer(&mut self, now: WallMs, to: NodeId, answer: DecreeMessage) -> Vec<Effect> {
        match to == self.node {
            true => self.on_acceptor_reply(now, to, answer),
            false => vec![self.send(now, to, ControlMessage::Decree(answer))],
        }
    }

    /// Sends a peer the decrees that it lacks, or starts a digest exchange if they are no longer kept.
    fn send_missing_decrees(&mut self, now: WallMs, to: NodeId, from_number: u64) -> Vec<Effect> {
        let missing = self.recent.since(from_number).map(|decrees| decrees.cloned().collect::<Vec<_>>());
        match missing {
            Some(decrees) => {
                let message = |decree| ControlMessage::Decided { change: None, decree };
                decrees.into_iter().map(|decree| self.send(now, to, message(decree))).collect()
            }
            None => self.summarise_paced(now, to),
        }
    }

    /// Persists a chosen decree: its rows and its number in one transaction.
    fn apply_decree(
        &mut self,
        now: WallMs,
        decree: Box<Decree>,
        sender: Option<(NodeId, u64)>,
    ) -> Vec<Effect> {
        if decree.number <= self.position.decided {
            return sender
                .map(|(to, change)| self.send(now, to, ControlMessage::Held { change }))
                .into_iter()
                .collect();
        }
        let state = ControlState::from_peer(&decree.rows);
        if decree.number > self.position.decided + 1 {
            // The decree's rows take effect at once, although earlier decrees are missing.
            let mut effects = self.persist(now, &state, AfterPersist::Compare(Vec::new()));
            effects.extend(sender.into_iter().flat_map(|(from, _)| self.summarise_paced(now, from)));
            return effects;
        }
        let delta = self.state.gain(&state);
        let mut rows = delta.to_rows();
        let dropped: BTreeSet<Vec<u8>> =
            if decree.number == 1 { self.staged_before(&decree.rows) } else { BTreeSet::new() };
        rows.extend(dropped.iter().map(|key| (key.clone(), Vec::new())));
        let first = state.cluster_id().filter(|_| decree.number == 1);
        let position = DecreePosition { cluster: first.or(self.position.cluster), decided: decree.number };
        rows.push(position_row(position));
        let then = AfterPersist::DecreeApplied { decree, sender };
        self.in_flight =
            Some(PendingPersist { delta, dropped, acceptor: None, position: Some(position), then });
        let mut effects = vec![self.persist_effect(rows)];
        if is_on(Mutation::PublishBeforePersist) {
            effects.extend(self.on_persisted(now));
        }
        effects
    }

    /// The rows that the first decree replaces.
    fn staged_before(&self, first: &[Row]) -> BTreeSet<Vec<u8>> {
        let keys = self.state.to_rows().into_iter().map(|(key, _)| key);
        keys.filter(|key| is_decreed(key) && !first.iter().any(|(kept, _)| kept == key)).collect()
    }

    /// Continues after a decree became durable.
    fn on_decree_applied(
        &mut self,
        now: WallMs,
        decree: &Decree,
        sender: Option<(NodeId, u64)>,
    ) -> Vec<Effect> {
        self.recent.push(decree.clone());
        self.open_since = None;
        let held = sender.map(|(to, change)| self.send(now, to, ControlMessage::Held { change }));
        let mut effects: Vec<Effect> = held.into_iter().collect();
        effects.extend(self.settle_proposal(now, Some(decree)));
        effects
    }

    /// Ends this node's proposal if its number is decided. `decree` is the chosen decree, if known.
    fn settle_proposal(&mut self, now: WallMs, decree: Option<&Decree>) -> Vec<Effect> {
        let Some(proposal) = self.proposal.take_if(|proposal| proposal.number <= self.position.decided)
        else {
            return Vec::new();
        };
        let is_mine = proposal.mine.as_ref().is_some_and(|mine| match decree {
            Some(decree) => mine == decree,
            None => mine.rows.iter().all(|(key, value)| self.state.to_row(key).as_ref() == Some(value)),
        });
        match (proposal.pending, proposal.mine.filter(|_| is_mine)) {
            (pending, Some(mine)) => self.confirm(now, pending, mine),
            // Another proposal won. The command is computed again on the new state.
            (Some(pending), None) => {
                self.commands.push_front(pending);
                Vec::new()
            }
            (None, None) => Vec::new(),
        }
    }

    /// Answers the caller when a chosen decree cannot be stored. The node stores it once there is space.
    fn on_decree_not_stored(&mut self, decree: &Decree, error: PersistError) -> Vec<Effect> {
        let is_alone = self.state.voters().iter().all(|voter| *voter == self.node);
        let Some(proposal) = self.proposal.take_if(|proposal| proposal.number <= decree.number) else {
            return Vec::new();
        };
        let Some(pending) = proposal.pending else { return Vec::new() };
        let missing = vec![self.node];
        // For a sole voter, nothing is decided until it is written.
        answer(
            &pending,
            Err(if is_alone { ControlError::from(error) } else { ControlError::Undecided { missing } }),
        )
    }

    /// Resends requests to the acceptors, and fails commands that timed out.
    fn retry_proposal(&mut self, now: WallMs) -> Vec<Effect> {
        let mut effects = self.refuse_late_commands();
        effects.extend(self.complete_abandoned_proposal(now));
        let Some(Proposal { since_ms, proposer: Some(proposer), number, .. }) = &mut self.proposal else {
            return effects;
        };
        let is_late = self.uptime_ms.saturating_sub(*since_ms) >= CONTROL_CONFIRM_S * 1000;
        if proposer.stage() == ProposerPhase::Chosen {
            // The decree waits for the disk. The proposal ends when it is stored or refused.
            return effects;
        }
        if !is_late {
            if proposer.tick() {
                effects.extend(self.send_proposer_requests(now));
            }
            return effects;
        }
        let missing: Vec<NodeId> = proposer.waits_for().into_iter().collect();
        let error = match (proposer.has_proposed(), *number) {
            (true, _) => ControlError::Undecided { missing },
            (false, 1) => ControlError::NoMajority { needed: "every node that is to hold shards", missing },
            (false, _) => {
                ControlError::NoMajority { needed: "a majority of the nodes that hold shards", missing }
            }
        };
        let pending = self.proposal.take().and_then(|proposal| proposal.pending);
        effects.extend(pending.into_iter().flat_map(|pending| answer(&pending, Err(error.clone()))));
        effects
    }

    /// Fails the commands that timed out in the queue.
    fn refuse_late_commands(&mut self) -> Vec<Effect> {
        let uptime_ms = self.uptime_ms;
        let missing = self.state.voters();
        let missing: Vec<NodeId> =
            missing.difference(&self.linked).copied().filter(|node| *node != self.node).collect();
        let is_late = |pending: &mut PendingCommand| {
            uptime_ms.saturating_sub(pending.since_ms) >= CONTROL_CONFIRM_S * 1000
        };
        let mut effects = Vec::new();
        while let Some(pending) = self.commands.pop_front_if(is_late) {
            let needed = "a majority of the nodes that hold shards";
            effects
                .extend(answer(&pending, Err(ControlError::NoMajority { needed, missing: missing.clone() })));
        }
        effects
    }

    /// Completes a proposal that its proposer abandoned. Voters start at staggered times, so that they do not preempt
    /// each other.
    fn complete_abandoned_proposal(&mut self, now: WallMs) -> Vec<Effect> {
        let number = self.position.decided + 1;
        let Some(accepted) = self.acceptor.accepted(number) else { return Vec::new() };
        let decree = (*accepted.decree).clone();
        let since_ms = match self.open_since {
            Some((open, since_ms)) if open == number => since_ms,
            Some(_) | None => {
                self.open_since = Some((number, self.uptime_ms));
                return Vec::new();
            }
        };
        let voters = if decree.founders.is_empty() { self.state.voters() } else { decree.founders.clone() };
        let rank = voters.iter().position(|voter| *voter == self.node).unwrap_or(voters.len()) as u64;
        let due_ms = since_ms + DECREE_FINISHED_AFTER_MS + rank * DECREE_STAGGER_MS;
        if self.proposal.is_some() || self.uptime_ms < due_ms {
            return Vec::new();
        }
        self.open_since = Some((number, self.uptime_ms));
        let attempt = self.clock.next_attempt(now, &self.state);
        let proposer = Some(match number {
            1 => Proposer::founding(self.node, decree.clone(), attempt),
            _ => Proposer::new(self.node, voters, number, attempt),
        });
        let since_ms = self.uptime_ms;
        self.proposal = Some(Proposal { number, pending: None, mine: Some(decree), proposer, since_ms });
        self.send_proposer_requests(now)
    }

    /// Makes the storage nodes of the oldest live layout version the voters, once all older versions have retired. The
    /// first reachable voter proposes the change.
    fn move_electorate(&mut self) {
        let version = self.layout.oldest_live();
        let voters = self.state.voters();
        let is_first = voters.iter().find(|voter| **voter == self.node || self.linked.contains(voter))
            == Some(&self.node);
        let is_idle = self.commands.is_empty() && self.proposal.is_none();
        if is_first && is_idle && version > self.state.electorate {
            let command = Command::MoveElectorate { version };
            self.commands.push_back(PendingCommand { request: None, command, since_ms: self.uptime_ms });
        }
    }

    /// Reports absent new nodes to the other voters, and proposes to go on without them once a majority agrees.
    fn give_up_absent_newcomers(&mut self, now: WallMs) -> Vec<Effect> {
        let is_unlinked = |node: &NodeId| *node != self.node && !self.linked.contains(node);
        let nodes = self.absences.tick(self.uptime_ms, self.layout.nodes().into_iter().filter(is_unlinked));
        let voters = self.state.voters();
        let version = self.layout.version().number;
        if !voters.contains(&self.node) || newcomers::next_step(&self.layout, &voters, &nodes).is_none() {
            return Vec::new();
        }
        // Only a node with a role in the newest version, or in the one that repeats an older one, can sign that.
        let may_sign = self.layout.version().roles.contains_key(&self.node)
            || self.layout.withdrawal(version).is_some_and(|(_, next)| next.roles.contains_key(&self.node));
        if may_sign && self.commands.is_empty() && self.proposal.is_none() {
            let agreed = self.absences.agreed(&nodes, &voters, version);
            let pending = |command| PendingCommand { request: None, command, since_ms: self.uptime_ms };
            self.commands.extend(newcomers::next_step(&self.layout, &voters, &agreed).map(pending));
        }
        let report = ControlMessage::Absent { version, nodes };
        voters.intersection(&self.linked).map(|voter| self.send(now, *voter, report.clone())).collect()
    }

    /// The first decree that this node accepted and its cluster id, while the outcome is unknown.
    fn accepted_first_decree(&self) -> Option<(ClusterId, Box<Decree>)> {
        let accepted = self.acceptor.accepted(1).filter(|_| self.position.decided == 0)?;
        let cluster = ControlState::from_peer(&accepted.decree.rows).cluster_id()?;
        Some((cluster, accepted.decree.clone()))
    }

    // ---- Confirming a decree ----
    //
    // A change is acknowledged once a majority of the voters have applied it.

    /// Announces a decree that this node got chosen to all peers. The caller is answered once a majority of the voters
    /// holds it.
    fn confirm(&mut self, now: WallMs, pending: Option<PendingCommand>, decree: Decree) -> Vec<Effect> {
        let number = pending.as_ref().map(|_| self.next_change);
        let message = ControlMessage::Decided { change: number, decree: decree.clone() };
        let mut effects: Vec<Effect> =
            self.linked.iter().map(|peer| self.send(now, *peer, message.clone())).collect();
        if let (Some(pending), Some(number)) = (pending, number) {
            self.next_change += 1;
            let change = UnconfirmedChange {
                pause_ticks: decree.resend_pause_ticks(),
                pending,
                decree,
                held_by: BTreeSet::from([self.node]),
                since_ms: self.uptime_ms,
            };
            self.unconfirmed.insert(number, change);
            effects.extend(self.settle_confirmation(number));
        }
        effects
    }

    fn on_held(&mut self, from: NodeId, number: u64) -> Vec<Effect> {
        if let Some(change) = self.unconfirmed.get_mut(&number) {
            change.held_by.insert(from);
        }
        self.settle_confirmation(number).into_iter().collect()
    }

    /// Resends unconfirmed decrees, and fails those that timed out.
    fn retry_confirmations(&mut self, now: WallMs) -> Vec<Effect> {
        let mut effects = Vec::new();
        let numbers: Vec<u64> = self.unconfirmed.keys().copied().collect();
        for number in numbers {
            effects.extend(self.settle_confirmation(number));
            let Some(change) = self.unconfirmed.get_mut(&number) else { continue };
            if self.uptime_ms.saturating_sub(change.since_ms) < CONTROL_CONFIRM_S * 1000 {
                if change.pause_ticks > 0 {
                    change.pause_ticks -= 1;
                    continue;
                }
                change.pause_ticks = change.decree.resend_pause_ticks();
                let change = &self.unconfirmed[&number];
                let missing = self.linked.difference(&change.held_by);
                let message = ControlMessage::Decided { change: Some(number), decree: change.decree.clone() };
                effects.extend(missing.map(|peer| self.send(now, *peer, message.clone())));
                continue;
            }
            let (held, needed) = self.count(&self.unconfirmed[&number].held_by);
            let change = self.unconfirmed.remove(&number);
            let result = Err(ControlError::Unconfirmed { held, needed });
            effects.extend(change.into_iter().flat_map(|change| answer(&change.pending, result.clone())));
        }
        effects
    }

    fn settle_confirmation(&mut self, number: u64) -> Vec<Effect> {
        let Some(change) = self.unconfirmed.get(&number) else { return Vec::new() };
        let (held, needed) = self.count(&change.held_by);
        // Closing a bucket waits for every reachable node, so that none writes to it while the caller checks that it is
        // empty.
        let by_all = matches!(change.pending.command.change(), Command::CloseBucket { .. });
        let mut missing = self.linked.difference(&change.held_by);
        let is_everywhere = !by_all || !missing.any(|peer| self.trusted.contains(*peer));
        let is_enough = held >= needed || is_on(Mutation::ChangeAcknowledgedWithoutMajority);
        if !is_enough || !is_everywhere {
            return Vec::new();
        }
        let change = self.unconfirmed.remove(&number);
        change.into_iter().flat_map(|change| answer(&change.pending, Ok(()))).collect()
    }

    /// The number of voters that hold a change, and the number required.
    fn count(&self, held_by: &BTreeSet<NodeId>) -> (usize, usize) {
        let voters = self.state.voters();
        (voters.intersection(held_by).count(), voters.len() / 2 + 1)
    }

    // ---- Recovering the acceptor ----
    //
    // A lost disk, or an older copy of it, looks like one on which nothing was promised. So each promise leaves a
    // trace with the peers: the node's incarnation row, which only the node itself writes, gets a new stamp in the
    // same transaction and is broadcast before the reply. A node that receives a newer stamp than it holds has
    // lost its promises.

    /// Whether the acceptor may answer for a decree number. It must first agree with a majority, which reveals lost
    /// promises. The first decree has no voters to ask.
    fn may_promise(&self, number: u64) -> bool {
        match number {
            1 => self.has_joined && self.position.cluster.is_none(),
            _ => self.has_checked_for_loss(),
        }
    }

    /// Persists the acceptor's state together with a new stamp on this node's incarnation row.
    fn persist_acceptor(&mut self, now: WallMs, acceptor: Acceptor, then: AfterPersist) -> Effect {
        let mut delta = ControlState::default();
        // A node that is wiped before the first layout counts as a new node.
        if self.position.decided > 0 {
            let stamp = self.clock.next_stamp(now, &self.state);
            let trace = Latest::after(self.state.incarnations.get(&self.node), stamp, self.incarnation);
            delta.incarnations.insert(self.node, trace);
        }
        let mut rows = delta.to_rows();
        rows.push(acceptor_row(&acceptor));
        self.in_flight =
            Some(PendingPersist { delta, acceptor: Some(acceptor), then, ..PendingPersist::default() });
        self.persist_effect(rows)
    }

    /// The acceptor marked as having lost its promises, if a peer's rows have a newer incarnation stamp for this node.
    fn acceptor_after_loss(&self, gained: &ControlState, then: &AfterPersist) -> Option<Acceptor> {
        let is_lost =
            matches!(then, AfterPersist::Compare(_)) && gained.incarnations.contains_key(&self.node);
        is_lost.then(|| {
            let mut acceptor = self.acceptor.clone();
            acceptor.mark_lost();
            acceptor
        })
    }

    /// Starts or continues the acceptor's recovery while it may not vote on the next decree.
    fn retry_recovery(&mut self, now: WallMs) -> Vec<Effect> {
        let next = self.position.decided + 1;
        let voters = self.state.voters();
        if next == 1 || self.acceptor.knows_promises(next) || !voters.contains(&self.node) {
            self.status.mark_stale_if(self.recovery.take().is_some());
            return Vec::new();
        }
        if self.recovery.as_ref().is_none_or(|recovery| recovery.number() != next) {
            self.recovery = Some(AcceptorRecovery::new(self.node, &voters, next));
            self.status.mark_stale();
        }
        let Some(recovery) = &self.recovery else { return Vec::new() };
        if recovery.recovered().is_some() {
            self.waiting.push_back(Job::RestoreAcceptor);
            return Vec::new();
        }
        let requests = recovery.requests().into_iter();
        requests.map(|(to, request)| self.send(now, to, ControlMessage::Decree(request))).collect()
    }

    /// Ends the recovery with the replies so far. A decree that only nodes with lost disks had accepted is abandoned.
    fn accept_lost_promises(&mut self) -> Vec<Effect> {
        if let Some(recovery) = &mut self.recovery {
            recovery.accept_losses();
            self.waiting.push_back(Job::RestoreAcceptor);
        }
        Vec::new()
    }

    /// Passes a reply to the recovery. Its next requests are sent at the next tick.
    fn on_recovery_reply(&mut self, from: NodeId, answer: &DecreeMessage) {
        let has_progressed = self.recovery.as_mut().is_some_and(|recovery| recovery.on_reply(from, answer));
        if has_progressed && self.recovery.as_ref().is_some_and(|recovery| recovery.recovered().is_some()) {
            self.waiting.push_back(Job::RestoreAcceptor);
        }
    }

    fn restore_acceptor(&mut self, now: WallMs) -> Option<Effect> {
        let recovered = self.recovery.take()?.recovered()?;
        let mut acceptor = self.acceptor.clone();
        acceptor.restore(recovered);
        Some(self.persist_acceptor(now, acceptor, AfterPersist::Broadcast))
    }

    // ---- Exchanging rows with peers ----
    //
    // The protocol is drawn in `exchange.rs`.

    /// Starts an exchange with a peer, now or at the next tick.
    fn summarise_paced(&mut self, now: WallMs, to: NodeId) -> Vec<Effect> {
        if self.exchanges.begin_or_defer(to) { vec![self.summarise(now, to)] } else { Vec::new() }
    }

    fn receive(&mut self, now: WallMs, from: NodeId, mut envelope: Envelope) -> Vec<Effect> {
        if !self.check_cluster(from, &envelope) {
            return Vec::new();
        }
        if !self.admit(from, &mut envelope) {
            return self.receive_untrusted(now, from, &envelope);
        }
        let decreed = envelope.message.decree().map(|decree| ControlState::from_peer(&decree.rows));
        if decreed.is_some_and(|state| !self.may_merge(now, &state)) {
            return Vec::new();
        }
        self.absences.record_contact(from);
        self.clock.set_peer_clock(from, envelope.wall_ms);
        self.status.record_clock(from, now, envelope.wall_ms);
        let mut effects = self.catch_up_with(now, from, &envelope);
        effects.extend(self.on_message(now, from, envelope));
        effects
    }

    /// Whether a peer's rows are acceptable. A program that is too old for them leaves its store as it can read it.
    fn may_merge(&self, now: WallMs, offered: &ControlState) -> bool {
        offered.format.active <= self.program.newest && self.clock.can_overwrite(now, &self.state, offered)
    }

    fn on_message(&mut self, now: WallMs, from: NodeId, envelope: Envelope) -> Vec<Effect> {
        match envelope.message {
            ControlMessage::Rows { is_broadcast, rows } => {
                let state = Box::new(ControlState::from_peer(&rows));
                let sender = (!is_broadcast).then_some(from);
                if self.may_merge(now, &state) {
                    self.queue_peer_job(Job::MergeRows { sender, state, cluster: envelope.cluster });
                }
                Vec::new()
            }
            ControlMessage::Decided { change, decree } => {
                let sender = change.map(|change| (from, change));
                self.queue_peer_job(Job::ApplyDecree { decree: Box::new(decree), sender });
                Vec::new()
            }
            ControlMessage::Held { change } => self.on_held(from, change),
            ControlMessage::Summary { digest, asked_ms, is_intact } => {
                self.on_summary(now, from, digest, asked_ms, is_intact)
            }
            ControlMessage::Same { asked_ms, is_intact } => {
                let counts = is_intact || is_on(Mutation::RecoveringNodeConfirms);
                self.on_same(from, counts.then_some(asked_ms))
            }
            ControlMessage::Buckets { digests } if digests.len() == BUCKETS => {
                let buckets = self.digests.differing(&digests);
                if buckets.is_empty() {
                    // The differing rows have arrived meanwhile. No rows will follow to trigger another summary, so
                    // send one.
                    return self.summarise_paced(now, from);
                }
                let mut effects = self.send_buckets(now, from, &buckets);
                effects.push(self.send(now, from, ControlMessage::Wanted { buckets }));
                effects
            }
            ControlMessage::Buckets { digests: _ } => Vec::new(),
            ControlMessage::Wanted { buckets } => self.send_buckets(now, from, &buckets),
            ControlMessage::Decree(message) => self.on_decree_message(now, from, message),
            ControlMessage::LayoutWanted { after } => self.send_layout(now, from, after),
            ControlMessage::StoreRaised { version } => {
                self.peer_store_formats.insert(from, version);
                Vec::new()
            }
            ControlMessage::Absent { version, nodes } => {
                self.absences.record_report(from, version, nodes);
                Vec::new()
            }
        }
    }

    /// `is_intact` is false if the peer may have lost data, so that agreeing with it does not count.
    fn on_summary(
        &mut self,
        now: WallMs,
        from: NodeId,
        digest: u64,
        asked_ms: u64,
        is_intact: bool,
    ) -> Vec<Effect> {
        if digest != self.digests.summary() {
            let digests = self.digests.buckets().to_vec();
            return vec![self.send(now, from, ControlMessage::Buckets { digests })];
        }
        let same = ControlMessage::Same { asked_ms, is_intact: self.is_intact };
        let mut effects = vec![self.send(now, from, same)];
        if is_intact && !self.status.has_agreed(from) {
            // This may be the first peer that agrees, but its summary carries no local time. Ask it back: this node
            // serves once it replies.
            effects.push(self.summarise(now, from));
        }
        effects.extend(self.join());
        effects
    }

    /// Handles a peer's confirmation that it held the same rows when this node asked. This node therefore knows
    /// everything that the peer knew at `asked_ms`, which is `None` if the agreement does not count.
    fn on_same(&mut self, from: NodeId, asked_ms: Option<u64>) -> Vec<Effect> {
        // A time in the future belongs to a request from before a restart.
        if let Some(asked_ms) = asked_ms.filter(|asked_ms| *asked_ms <= self.uptime_ms) {
            self.status.record_agreement(from, asked_ms);
        }
        self.join()
    }

    /// Records whether this node's data is intact, and notifies all peers of a change at once.
    fn set_data_intact(&mut self, now: WallMs, is_intact: bool) -> Vec<Effect> {
        if std::mem::replace(&mut self.is_intact, is_intact) == is_intact {
            return Vec::new();
        }
        self.status.mark_stale();
        self.linked.iter().map(|peer| self.summarise(now, *peer)).collect()
    }

    fn link(&mut self, now: WallMs, peer: NodeId, is_up: bool) -> Vec<Effect> {
        if !is_up {
            self.linked.remove(&peer);
            // The peer may return with another disk.
            self.peer_store_formats.remove(&peer);
            self.clock.remove_peer(peer);
            return Vec::new();
        }
        self.linked.insert(peer);
        vec![self.summarise(now, peer)]
    }

    fn tick(&mut self, now: WallMs, uptime_ms: u64) -> Vec<Effect> {
        self.uptime_ms = uptime_ms;
        self.layout_sent.clear();
        self.status.mark_stale();
        let deferred = self.exchanges.start_tick();
        let mut effects: Vec<Effect> = deferred.into_iter().map(|peer| self.summarise(now, peer)).collect();
        if self.has_joined && self.state.secrets.oldest().is_none() {
            // The disk was full when the node started.
            effects.extend(self.queue_own_update(OwnUpdate::Secret));
        }
        // Layout changes wait for this node's tracker. An earlier update may have hit a full disk or a crash.
        effects.extend(self.queue_own_update(OwnUpdate::Progress));
        effects.extend(self.retry_confirmations(now));
        self.move_electorate();
        effects.extend(self.continue_upgrade(now));
        effects.extend(self.give_up_absent_newcomers(now));
        effects.extend(self.retry_proposal(now));
        effects.extend(self.retry_recovery(now));
        let peers = self.exchanges.periodic(uptime_ms, &self.linked);
        effects.extend(peers.into_iter().map(|peer| self.summarise(now, peer)));
        effects
    }

    /// Begins a digest exchange.
    fn summarise(&self, now: WallMs, to: NodeId) -> Effect {
        if !self.trusted.contains(self.node) {
            return self.send(now, to, self.layout_wanted());
        }
        let digest = self.digests.summary();
        let asked_ms = self.uptime_ms;
        self.send(now, to, ControlMessage::Summary { digest, asked_ms, is_intact: self.is_intact })
    }

    /// Sends rows to every linked peer.
    fn broadcast(&self, now: WallMs, rows: &[Row]) -> Vec<Effect> {
        if rows.is_empty() {
            return Vec::new();
        }
        let message = ControlMessage::Rows { is_broadcast: true, rows: rows.to_vec() };
        self.linked.iter().map(|peer| self.send(now, *peer, message.clone())).collect()
    }

    /// Stops waiting for peers, unless a node of a cluster has connected and this one is catching up with it.
    fn join_alone(&mut self) -> Vec<Effect> {
        let position = self.in_flight.as_ref().and_then(|pending| pending.position).unwrap_or(self.position);
        if position.cluster.is_some() { Vec::new() } else { self.join() }
    }

    /// Records that this node has caught up with the cluster.
    fn join(&mut self) -> Vec<Effect> {
        if self.has_joined {
            return Vec::new();
        }
        self.has_joined = true;
        self.status.mark_stale();
        match self.state.secrets.oldest() {
            None => self.queue_own_update(OwnUpdate::Secret),
            Some(_) => self.queue_own_update(OwnUpdate::Incarnation),
        }
    }

    fn send_buckets(&self, now: WallMs, to: NodeId, buckets: &[u8]) -> Vec<Effect> {
        // Send whole buckets in order, so that they converge one by one if one exchange cannot carry them all.
        let buckets: BTreeSet<u8> = buckets.iter().copied().collect();
        let keys = buckets.into_iter().flat_map(|bucket| self.digests.keys(bucket));
        let rows = keys.filter_map(|key| Some((key.to_vec(), self.state.to_row(key)?)));
        let messages = in_messages(rows).into_iter();
        messages.map(|rows| self.send(now, to, ControlMessage::Rows { is_broadcast: false, rows })).collect()
    }

    // ---- Joining a cluster ----
    //
    // A node without a cluster that meets one drops its own rows, which no cluster ever agreed on, and takes the
    // cluster's state. A new or wiped machine therefore adds nothing to the cluster's state.

    /// Checks the sender's cluster before a message is handled. Returns `false` if the message must be ignored.
    fn check_cluster(&mut self, from: NodeId, envelope: &Envelope) -> bool {
        match (self.position.cluster, envelope.cluster) {
            (Some(mine), Some(theirs)) if mine != theirs => {
                self.status.record_foreign(from);
                false
            }
            (None, Some(theirs)) => self.meet_cluster(theirs, from),
            // A node without a cluster contributes no rows. Any reply makes it aware of this cluster.
            (Some(_), None) => !matches!(
                envelope.message,
                ControlMessage::Rows { .. } | ControlMessage::Buckets { .. } | ControlMessage::Decided { .. }
            ),
            (Some(_), Some(_)) | (None, None) => true,
        }
    }

    fn meet_cluster(&mut self, cluster: ClusterId, peer: NodeId) -> bool {
        match self.accepted_first_decree() {
            // The first decree that this node accepted was chosen.
            Some((founded, first)) if founded == cluster => {
                self.queue_peer_job(Job::ApplyDecree { decree: first, sender: None });
                true
            }
            Some(_) => {
                self.status.record_foreign(peer);
                false
            }
            None => {
                let is_waiting = self.waiting.iter().any(|job| matches!(job, Job::Join { .. }));
                if !is_waiting {
                    self.queue_peer_job(Job::Join { cluster, peer });
                }
                false
            }
        }
    }

    fn join_cluster(&mut self, cluster: ClusterId, peer: NodeId) -> Vec<Effect> {
        if self.position.cluster.is_some() || self.accepted_first_decree().is_some() {
            return Vec::new();
        }
        let position = DecreePosition { cluster: Some(cluster), decided: 0 };
        let dropped: BTreeSet<Vec<u8>> = self.state.to_rows().into_iter().map(|(key, _)| key).collect();
        let mut rows: Vec<_> = dropped.iter().map(|key| (key.clone(), Vec::new())).collect();
        rows.push(position_row(position));
        // A pending command is computed again on the cluster's state.
        self.commands.extend(self.proposal.take().and_then(|proposal| proposal.pending));
        self.has_joined = false;
        self.status.mark_stale();
        let then = AfterPersist::Compare(vec![peer]);
        self.in_flight =
            Some(PendingPersist { dropped, position: Some(position), then, ..PendingPersist::default() });
        vec![self.persist_effect(rows)]
    }

    /// Catches up with a peer that holds more decrees. If both have the same decreed rows, this node holds those
    /// decrees too.
    fn catch_up_with(&mut self, now: WallMs, from: NodeId, envelope: &Envelope) -> Vec<Effect> {
        let Envelope { decided, decreed, .. } = *envelope;
        if decided <= self.position.decided || envelope.cluster.is_none() {
            return Vec::new();
        }
        if decreed == self.digests.decreed() {
            self.queue_peer_job(Job::AdvancePosition { decided });
            return Vec::new();
        }
        self.summarise_paced(now, from)
    }

    // ---- Restricting peers without a role ----
    //
    // Such a peer receives only the layout, and changes nothing. Every incoming message passes `admit`, and every
    // outgoing one passes `restrict`.

    /// Whether this node knows the layout and has no role in it.
    fn lacks_role(&self) -> bool {
        !self.state.layouts.is_empty() && !self.trusted.contains(self.node)
    }

    /// Recomputes the trusted nodes after a change. Returns the previous set if it differs.
    ///
    /// Earlier voters stay trusted until this node holds the decree that replaced them (`has_decided`). Gossip may
    /// deliver that row first, and the earlier voters may be the only holders of the decrees before it.
    fn update_trusted(&mut self, has_decided: bool) -> Option<Trusted> {
        let is_staying = self.layout.has_role(self.node) && self.trusted.contains(self.node);
        if has_decided || !is_staying || self.trusted_electorate == 0 {
            self.trusted_electorate = self.state.electorate;
        }
        let trusted = Trusted::of(&self.state, self.position.cluster, self.oldest_trusted_version());
        if !trusted.contains(self.node) {
            self.status.clear_agreements();
        }
        (trusted != self.trusted).then(|| std::mem::replace(&mut self.trusted, trusted))
    }

    fn oldest_trusted_version(&self) -> u64 {
        self.layout.oldest_live().min(self.trusted_electorate)
    }

    /// Begins an exchange with each peer that this node newly shares all rows with.
    fn greet_newly_trusted(&self, now: WallMs, before: &Trusted) -> Vec<Effect> {
        let shares = |trusted: &Trusted, peer| trusted.contains(self.node) && trusted.contains(peer);
        let new = self.linked.iter().filter(|peer| shares(&self.trusted, **peer) && !shares(before, **peer));
        new.map(|peer| self.summarise(now, *peer)).collect()
    }

    /// Whether a message comes from a trusted peer. Before the first layout, it also removes rows that cannot exist
    /// yet.
    fn admit(&self, from: NodeId, envelope: &mut Envelope) -> bool {
        if self.trusted != Trusted::Anyone {
            return self.trusted.contains(from) || is_on(Mutation::NodeWithoutRoleObeyed);
        }
        if envelope.cluster.is_some() {
            // The first layout is being persisted.
            let first = self.accepted_first_decree().map(|(_, first)| ControlState::from_peer(&first.rows));
            return first.is_some_and(|first| first.current_layout().roles.contains_key(&from));
        }
        if let ControlMessage::Rows { rows, .. } = &mut envelope.message {
            rows.retain(|(key, _)| is_kept_before_layout(key));
        }
        envelope.message.decree().is_none_or(|decree| {
            let mut state = ControlState::from_peer(&decree.rows);
            let is_first = decree.number == 1 && state.layouts.remove(&1).is_some();
            is_first
                && state == ControlState { electorate: 1, format: state.format, ..ControlState::default() }
        })
    }

    /// Handles a message that was not admitted.
    fn receive_untrusted(&mut self, now: WallMs, from: NodeId, envelope: &Envelope) -> Vec<Effect> {
        match &envelope.message {
            ControlMessage::LayoutWanted { after } => self.send_layout(now, from, *after),
            // The peer does not know yet that it lost its role.
            ControlMessage::Summary { .. } if envelope.cluster.is_some() => {
                self.send_layout(now, from, self.oldest_trusted_version().saturating_sub(1))
            }
            ControlMessage::Rows { rows, .. } => {
                self.take_proven_layout(now, from, rows);
                Vec::new()
            }
            // The peer applied a layout that removes its own role, and its operator waits for the confirmation.
            ControlMessage::Decided { change: Some(change), decree }
                if decree.number <= self.position.decided =>
            {
                vec![self.send(now, from, ControlMessage::Held { change: *change })]
            }
            _ => Vec::new(),
        }
    }

    /// Accepts the layout versions that can be verified, and the other rows only if these versions give the sender a
    /// role.
    fn take_proven_layout(&mut self, now: WallMs, from: NodeId, rows: &[Row]) {
        let offered = ControlState::from_peer(rows);
        let proven =
            self.state.proven_layouts(self.position.cluster, self.oldest_trusted_version(), &offered);
        if proven.layouts.is_empty() || !self.may_merge(now, &offered) {
            return;
        }
        let has_role = proven.layouts.values().any(|version| version.roles.contains_key(&from));
        let state = Box::new(if has_role { offered } else { proven });
        self.queue_peer_job(Job::MergeRows { sender: None, state, cluster: self.position.cluster });
    }

    /// The request for newer layout versions: the only exchange between two nodes if one has no role.
    fn layout_wanted(&self) -> ControlMessage {
        ControlMessage::LayoutWanted { after: self.layout.version().number }
    }

    /// Sends the versions above `after` and the other public rows, to each peer at most once a tick.
    fn send_layout(&mut self, now: WallMs, to: NodeId, after: u64) -> Vec<Effect> {
        let is_within_limit =
            self.trusted.contains(to) || self.layout_sent.len() < LAYOUT_ANSWERS_PER_TICK_MAX;
        if !self.trusted.contains(self.node) || !is_within_limit || !self.layout_sent.insert(to) {
            return Vec::new();
        }
        let state = &self.state;
        let mut public = ControlState {
            staged_roles: state.staged_roles.clone(),
            staged_parameters: state.staged_parameters.clone(),
            incarnations: state.incarnations.clone(),
            trackers: state.trackers.clone(),
            skipped: state.skipped.clone(),
            electorate: state.electorate,
            format: state.format,
            ..ControlState::default()
        };
        let newer = state.layouts.iter().filter(|(number, _)| **number > after);
        for (number, version) in newer.take(LAYOUT_ANSWER_VERSIONS_MAX) {
            public.layouts.insert(*number, Arc::clone(version));
            let signature = state.layout_signatures.get(number);
            public.layout_signatures.extend(signature.map(|signature| (*number, signature.clone())));
        }
        vec![self.send(now, to, ControlMessage::Rows { is_broadcast: true, rows: public.to_rows() })]
    }

    /// Reduces a message for an untrusted peer to what is public. Other effects pass unchanged.
    fn restrict(&self, effect: Effect) -> Option<Effect> {
        let Effect::Send { to, envelope } = effect else { return Some(effect) };
        if self.trusted.contains(to) || is_on(Mutation::SecretsSentToNodeWithoutRole) {
            return Some(Effect::Send { to, envelope });
        }
        let public = |mut rows: Vec<Row>| {
            rows.retain(|(key, _)| is_public(key));
            (!rows.is_empty()).then_some(ControlMessage::Rows { is_broadcast: true, rows })
        };
        let message = match envelope.message {
            ControlMessage::Rows { rows, .. } => public(rows)?,
            ControlMessage::Decided { decree, .. } => public(decree.rows)?,
            ControlMessage::Summary { .. } => self.layout_wanted(),
            message @ (ControlMessage::LayoutWanted { .. } | ControlMessage::Held { .. }) => message,
            ControlMessage::Same { .. }
            | ControlMessage::Buckets { .. }
            | ControlMessage::Wanted { .. }
            | ControlMessage::Absent { .. }
            | ControlMessage::StoreRaised { .. }
            | ControlMessage::Decree(_) => return None,
        };
        Some(Effect::Send { to, envelope: Envelope { decided: 0, decreed: 0, message, ..envelope } })
    }

    // ---- The node's own updates ----

    /// Computes the delta of an own update from the current state.
    fn own_delta(&mut self, now: WallMs, own: OwnUpdate) -> ControlState {
        let mut delta = ControlState::default();
        match own {
            OwnUpdate::Secret => {
                let secret = ClusterSecret {
                    drawn: self.clock.next_stamp(now, &self.state),
                    token_key: self.token_key,
                };
                if self.state.secrets.oldest().is_none() {
                    delta.secrets = Secrets::from_iter([secret]);
                }
            }
            OwnUpdate::Incarnation => {}
            OwnUpdate::Progress => {
                let tracker = self.layout.own_tracker(self.node, self.in_use);
                if tracker != Tracker::default() {
                    delta.trackers.insert((self.node, self.incarnation), tracker);
                }
            }
            OwnUpdate::Synced { version, shards } if self.layout.sync_version() == Some(version) => {
                let synced = BTreeMap::from([(version, shards)]);
                delta
                    .trackers
                    .insert((self.node, self.incarnation), Tracker { synced, ..Tracker::default() });
            }
            // The layout has moved on. The shards are compared again for the current version.
            OwnUpdate::Synced { .. } => {}
        }
        let current = self.state.incarnations.get(&self.node).cloned();
        let is_new = current.as_ref().is_none_or(|current| *current.get() != self.incarnation);
        if is_new && self.has_joined && (own_needs_incarnation(&delta) || self.layout.has_role(self.node)) {
            let stamp = self.clock.next_stamp(now, &self.state);
            delta.incarnations.insert(self.node, Latest::after(current.as_ref(), stamp, self.incarnation));
        }
        delta
    }

    // ---- Raising the format version ----
    //
    // The protocol is drawn in `change/upgrade.rs`.

    /// The version to which the store is raised before the change in flight is written. A target counts only once it is
    /// durable, because a sole voter has decided nothing before that.
    fn due_raise(&self) -> Option<FormatVersion> {
        let arriving = self.in_flight.as_ref().map(|change| change.delta.format.active);
        arriving.max(Some(self.state.format.of_store(self.program))).filter(|due| *due > self.store_format)
    }

    /// Takes this node's next step towards the finalised version.
    fn continue_upgrade(&mut self, now: WallMs) -> Option<Effect> {
        let ClusterFormat { active, target: version } = self.state.format;
        if version <= active || !self.program.contains(version) {
            return None;
        }
        if self.store_format < version && !is_on(Mutation::RaiseReportedBeforePersist) {
            if !self.waiting.iter().any(|job| matches!(job, Job::RaiseStore)) {
                self.waiting.push_back(Job::RaiseStore);
            }
            return None;
        }
        let first_voter = *self.state.voters().first()?;
        if first_voter != self.node {
            return Some(self.send(now, first_voter, ControlMessage::StoreRaised { version }));
        }
        let peers = self.peer_store_formats.iter().filter(|(_, theirs)| **theirs >= version);
        let raised = peers.map(|(peer, _)| *peer).chain([self.node]).collect();
        let proposed = self.proposal.iter().flat_map(|proposal| &proposal.pending);
        let is_under_way = proposed
            .chain(&self.commands)
            .any(|pending| matches!(pending.command, Command::ActivateFormat { .. }));
        if !is_under_way && change::are_all(&self.state, &self.layout, &raised) {
            let command = Command::ActivateFormat { version, raised };
            self.commands.push_back(PendingCommand { request: None, command, since_ms: self.uptime_ms });
        }
        None
    }

    // ---- Readiness to serve ----

    /// Reports the node's status if it changed.
    fn report(&mut self) -> Option<Effect> {
        if !self.status.is_stale() {
            return None;
        }
        self.status.update(self.readiness(), self.recovery.is_some()).map(Effect::Report)
    }

    /// Whether this node may serve. Every acknowledged change is on a majority, so this node and the peers that it
    /// agreed with must intersect every majority. One of two voters therefore needs no peer.
    fn readiness(&self) -> Readiness {
        self.readiness_with(|voters| voters.div_ceil(2) - 1)
    }

    /// Whether this node has agreed with a majority since it started, which would have revealed any lost promises.
    fn has_checked_for_loss(&self) -> bool {
        self.readiness_with(|voters| voters / 2) != Readiness::Joining
    }

    /// `others` maps the number of voters to the number of other voters that a voter must agree with.
    fn readiness_with(&self, others: fn(usize) -> usize) -> Readiness {
        if !self.has_joined || self.lacks_role() {
            return Readiness::Joining;
        }
        let voters = self.state.voters();
        let needed = match voters.contains(&self.node) {
            false => voters.len() / 2 + 1,
            true if self.is_intact => others(voters.len()),
            // Enough other voters to intersect every majority without this node.
            true => voters.len().div_ceil(2).min(voters.len() - 1),
        };
        match needed {
            // The node belongs to a cluster and does not hold its state yet.
            _ if voters.is_empty() && self.position.cluster.is_some() => Readiness::Joining,
            _ if voters.is_empty() => Readiness::Alone,
            0 => Readiness::Alone,
            needed => {
                let is_other_voter = |peer| peer != self.node && voters.contains(&peer);
                self.status
                    .agreed_with(needed, is_other_voter)
                    .map_or(Readiness::Joining, Readiness::AgreedAt)
            }
        }
    }
}

fn answer(pending: &PendingCommand, result: Result<(), ControlError>) -> Vec<Effect> {
    pending.request.map(|request| Effect::Answer { request, result }).into_iter().collect()
}

fn own_needs_incarnation(delta: &ControlState) -> bool {
    !delta.trackers.is_empty()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::layout::{LayoutVersion, NodeRole, StagedRole};

    /// The readiness of one of `voters` voters that agrees with `agreeing` others.
    fn readiness(voters: u8, agreeing: u8) -> Readiness {
        let role = NodeRole { zone: "here".to_owned(), capacity_bytes: Some(1_000_000), tags: Vec::new() };
        let role = StagedRole::Assign(role);
        let nodes: Vec<NodeId> = (1..=voters).map(|number| NodeId([number; 32])).collect();
        let parameters = LayoutParameters::replicated(1);
        let version =
            LayoutVersion::empty().next(nodes.iter().map(|node| (node, &role)), parameters).unwrap();
        let layouts = [(1, Arc::new(version))].into();
        let state = ControlState { electorate: 1, layouts, ..ControlState::default() };
        let mut core = ControlCore::load(nodes[0], parameters, &state.to_rows()).unwrap();
        nodes
            .iter()
            .skip(1)
            .take(usize::from(agreeing))
            .for_each(|node| core.status.record_agreement(*node, 1));
        core.readiness()
    }

    /// Every decision needs both of two voters, so the remaining one knows every acknowledged change and keeps serving.
    #[test]
    fn a_voter_serves_while_no_change_can_be_acknowledged_without_its_knowledge() {
        let needed = |voters| (0..voters).find(|agreeing| readiness(voters, *agreeing) != Readiness::Joining);
        assert_eq!([1, 2, 3, 4, 5].map(needed), [0, 0, 1, 1, 2].map(Some));
    }
}
