mod confirm;
mod deciding;
mod exchange;
mod heard;
mod meeting;
mod own;
mod recalling;
mod stamps;
mod trust;

use super::command::{Command, ControlError};
use super::decree::{Acceptor, AcceptorRecovery, Decree, DecreeMessage};
use super::digests::Digests;
use super::event::{Effect, Event, RequestId};
use super::merge::Merge;
use super::message::{ControlMessage, Envelope};
use super::place::Place;
use super::rows::{Row, RowError, acceptor_row, is_local, place_row, read_acceptor, read_place};
use super::snapshot::ControlSnapshot;
use super::state::ControlState;
use super::trusted::Trusted;
use crate::clock::WallMs;
use crate::ids::{ClusterId, NodeId};
use crate::layout::{Incarnation, Layout, LayoutParameters, LayoutsInUse};
use crate::limits::{CONTROL_INBOX_MAX, CONTROL_MERGE_BATCH_MAX, CONTROL_QUEUE_MAX};
use crate::mutation::{Mutation, is_on};
use crate::store::lane::PersistError;
use confirm::Confirming;
use deciding::{Asked, Deciding, Recent};
use ed25519_dalek::SigningKey;
use exchange::Summaries;
use heard::Heard;
use own::Own;
use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::sync::Arc;

/// Work that waits for the disk.
#[derive(Debug)]
enum Job {
    /// Merge rows from a peer.
    Take {
        /// The peer that expects a summary afterwards.
        sender: Option<NodeId>,
        state: Box<ControlState>,
        /// The cluster that the sender belonged to.
        cluster: Option<ClusterId>,
    },
    /// Persist a chosen decree. `sender` is a peer that waits for a confirmation, with its change number.
    Hold { decree: Box<Decree>, sender: Option<(NodeId, u64)> },
    /// Record that this node has the rows of all decrees up to `decided`, which it received by gossip.
    Complete { decided: u64 },
    /// Join a cluster.
    Join { cluster: ClusterId, peer: NodeId },
    /// Pass a proposer's request to this node's acceptor.
    Ask { from: NodeId, question: DecreeMessage },
    /// Restore the acceptor from a finished recovery.
    RestoreAcceptor,
    /// Persist an update that the node makes on its own.
    Own(Own),
}

/// The change that is being persisted.
#[derive(Debug, Default)]
struct InFlight {
    delta: ControlState,
    /// The keys of the rows to delete.
    dropped: BTreeSet<Vec<u8>>,
    acceptor: Option<Acceptor>,
    place: Option<Place>,
    then: Then,
}

/// The action to take once a change is durable.
#[derive(Debug, Default)]
enum Then {
    /// End this node's proposal if its number is decided by now.
    #[default]
    Settle,
    /// Broadcast the rows and answer the caller.
    Answer { request: RequestId },
    /// Broadcast the rows.
    Spread,
    /// Compare digests with the peers that sent the rows.
    Compare(Vec<NodeId>),
    /// Confirm the decree to its sender and continue with the next one.
    Held { decree: Box<Decree>, sender: Option<(NodeId, u64)> },
    /// Reply to a proposer.
    Say { to: NodeId, answer: DecreeMessage },
}

/// The control plane of one node. It votes on operators' changes one decree at a time, publishes only durable state,
/// and keeps its rows equal to those of its peers.
#[derive(Debug)]
pub struct ControlCore {
    node: NodeId,
    first_parameters: LayoutParameters,
    state: ControlState,
    layout: Layout,
    place: Place,
    digests: Digests,
    /// The length of each durable row, by key.
    row_bytes: BTreeMap<Vec<u8>, usize>,
    acceptor: Acceptor,
    clock_ms: u64,
    /// The last reading of each trusted peer's wall clock, while it is linked.
    peer_clocks_ms: BTreeMap<NodeId, u64>,
    /// What the last proposal's ballot was made of. Unlike stamps, it never steps back while the node runs.
    attempt_ms: u64,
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
    remembers: bool,
    held: LayoutsInUse,
    in_flight: Option<InFlight>,
    waiting: VecDeque<Job>,
    /// Commands that are not proposed yet.
    commands: VecDeque<Asked>,
    deciding: Option<Deciding>,
    recent: Recent,
    linked: BTreeSet<NodeId>,
    confirming: Confirming,
    recall: Option<AcceptorRecovery>,
    heard: Heard,
    /// The peer that the last exchange was begun with, and when.
    exchanged: (NodeId, u64),
    summaries: Summaries,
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
            place: read_place(rows)?,
            digests: Digests::of(&state.to_rows()),
            row_bytes: rows.iter().map(|(key, value)| (key.clone(), value.len())).collect(),
            acceptor: read_acceptor(rows)?,
            clock_ms: state.newest_ms(),
            peer_clocks_ms: BTreeMap::new(),
            attempt_ms: state.newest_ms(),
            signing_key: None,
            trusted: Trusted::Anyone,
            trusted_electorate: 0,
            layout_sent: BTreeSet::new(),
            state,
            uptime_ms: 0,
            token_key: [0; 32],
            incarnation: Incarnation(0),
            has_joined: true,
            remembers: true,
            held: LayoutsInUse::NONE,
            in_flight: None,
            waiting: VecDeque::new(),
            commands: VecDeque::new(),
            deciding: None,
            recent: Recent::default(),
            linked: BTreeSet::new(),
            confirming: Confirming::default(),
            recall: None,
            heard: Heard::default(),
            exchanged: (node, 0),
            summaries: Summaries::default(),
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

    /// Handles one event and returns the effects to run, in order.
    pub fn step(&mut self, now: WallMs, event: Event) -> Vec<Effect> {
        let mut effects = match event {
            Event::Start { token_key, incarnation, has_peers } => {
                self.start(token_key, incarnation, has_peers)
            }
            Event::Command { request, command } => self.enqueue(request, command),
            Event::Persisted => self.finish(now),
            Event::PersistFailed(error) => self.give_up(now, error),
            Event::Received { from, envelope } => self.receive(now, from, envelope),
            Event::Link { peer, is_up } => self.link(now, peer, is_up),
            Event::Tick { uptime_ms } => self.tick(now, uptime_ms),
            Event::LayoutsInUse(held) => {
                self.held = held;
                self.wait_for_own(Own::Progress)
            }
            Event::DataIntact(remembers) => self.remember(now, remembers),
            Event::PromisesLost => self.accept_lost_promises(),
            Event::Synced { version, shards } => self.wait_for_own(Own::Synced { version, shards }),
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
        self.heard.outdate();
        if is_new && self.has_joined {
            return self.wait_for_own(Own::Secret);
        }
        let mut effects = vec![self.publish()];
        effects.extend(self.wait_for_own(Own::Incarnation));
        effects
    }

    fn enqueue(&mut self, request: RequestId, command: Command) -> Vec<Effect> {
        if self.commands.len() >= CONTROL_QUEUE_MAX {
            return vec![Effect::Answer { request, result: Err(ControlError::Busy) }];
        }
        self.commands.push_back(Asked { request: Some(request), command, since_ms: self.uptime_ms });
        Vec::new()
    }

    fn wait_for_own(&mut self, own: Own) -> Vec<Effect> {
        let is_waiting = self.waiting.iter().any(|job| matches!(job, Job::Own(waiting) if *waiting == own));
        if !is_waiting {
            self.waiting.push_back(Job::Own(own));
        }
        Vec::new()
    }

    /// Queues work for a peer's message, or drops it if the queue is full.
    fn wait_for_peer(&mut self, job: Job) {
        if self.waiting.len() < CONTROL_INBOX_MAX {
            self.waiting.push_back(job);
        }
    }

    fn finish(&mut self, now: WallMs) -> Vec<Effect> {
        let Some(InFlight { delta, dropped, acceptor, place, then }) = self.in_flight.take() else {
            return Vec::new();
        };
        let mut effects = Vec::new();
        let rows = delta.to_rows();
        self.row_bytes.extend(rows.iter().map(|(key, value)| (key.clone(), value.len())));
        dropped.iter().for_each(|key| _ = self.row_bytes.insert(key.clone(), 0));
        self.acceptor = acceptor.unwrap_or_else(|| self.acceptor.clone());
        self.place = place.unwrap_or(self.place);
        if !dropped.is_empty() {
            let kept = self.state.to_rows().into_iter().filter(|(key, _)| !dropped.contains(key));
            let kept: Vec<Row> = kept.collect();
            self.state = ControlState::from_peer(&kept);
            self.digests = Digests::of(&kept);
        }
        let has_changed = delta != ControlState::default() || !dropped.is_empty();
        if has_changed {
            self.clock_ms = self.clock_ms.max(delta.newest_ms());
            self.state.merge_with(&delta);
            self.digests.put(&rows);
            effects.extend(self.follow_layout(&delta, &dropped));
        }
        let trusted_before = self.update_trusted(place.is_some());
        if has_changed || trusted_before.is_some() {
            effects.push(self.publish());
        }
        if trusted_before == Some(Trusted::Anyone) {
            // These rows were admitted from any peer.
            self.waiting.retain(|job| !matches!(job, Job::Take { cluster: None, .. }));
        }
        effects.extend(self.follow(now, then, &rows));
        effects.extend(trusted_before.iter().flat_map(|before| self.greet_newly_trusted(now, before)));
        effects
    }

    /// Recomputes the layout after a change.
    fn follow_layout(&mut self, delta: &ControlState, dropped: &BTreeSet<Vec<u8>>) -> Vec<Effect> {
        let says_nothing = delta.layouts.is_empty()
            && delta.trackers.is_empty()
            && delta.incarnations.is_empty()
            && delta.skipped.is_empty()
            && dropped.is_empty();
        self.heard.outdate_if(delta.electorate > 0);
        if says_nothing {
            return Vec::new();
        }
        let after = self.state.layout_after(&self.layout);
        let before = std::mem::replace(&mut self.layout, after).watch();
        // Requests may still use the previous layout. The shell reports later when they have ended.
        self.held = self.held.with(before.newest, before.reads_by);
        self.heard.outdate();
        self.wait_for_own(Own::Progress)
    }

    fn follow(&mut self, now: WallMs, then: Then, rows: &[Row]) -> Vec<Effect> {
        match then {
            Then::Settle => self.settle_deciding(now, None),
            Then::Answer { request } => {
                let mut effects = self.spread(now, rows);
                effects.push(Effect::Answer { request, result: Ok(()) });
                effects
            }
            Then::Spread => self.spread(now, rows),
            Then::Compare(senders) => {
                senders.into_iter().flat_map(|sender| self.summarise_paced(now, sender)).collect()
            }
            Then::Held { decree, sender } => self.go_on_after(now, &decree, sender),
            Then::Say { to, answer } => {
                let mut effects = self.spread(now, rows);
                effects.extend(self.say(now, to, answer));
                effects
            }
        }
    }

    fn give_up(&mut self, now: WallMs, error: PersistError) -> Vec<Effect> {
        if is_on(Mutation::RefusedChangeMade) {
            return self.finish(now);
        }
        let Some(InFlight { then, .. }) = self.in_flight.take() else { return Vec::new() };
        match then {
            Then::Answer { request } => {
                vec![Effect::Answer { request, result: Err(ControlError::from(error)) }]
            }
            Then::Held { decree, .. } => self.cannot_hold(&decree, error),
            // A later tick or message retries these.
            Then::Settle | Then::Spread | Then::Compare(_) | Then::Say { .. } => Vec::new(),
        }
    }

    /// Runs queued jobs and commands until one needs the disk.
    fn advance(&mut self, now: WallMs) -> Vec<Effect> {
        let mut effects = Vec::new();
        loop {
            if self.in_flight.is_none()
                && let Some(job) = self.waiting.pop_front()
            {
                effects.extend(self.work_off(now, job));
            } else if self.may_begin()
                && let Some(asked) = self.commands.pop_front()
            {
                effects.extend(self.begin(now, asked));
            } else {
                return effects;
            }
        }
    }

    fn work_off(&mut self, now: WallMs, job: Job) -> Vec<Effect> {
        match job {
            Job::Take { sender, state, .. } => {
                let (state, senders) = self.take_together(*state, sender);
                self.persist(now, &state, Then::Compare(senders))
            }
            Job::Hold { decree, sender } => self.hold(now, decree, sender),
            Job::Complete { decided } if decided > self.place.decided => {
                let place = Place { decided, ..self.place };
                self.in_flight = Some(InFlight { place: Some(place), ..InFlight::default() });
                vec![self.persist_effect(vec![place_row(place)])]
            }
            Job::Complete { .. } => Vec::new(),
            Job::Join { cluster, peer } => self.join_cluster(cluster, peer),
            Job::Ask { from, question } => self.ask_acceptor(now, from, question),
            Job::RestoreAcceptor => self.restore(now).into_iter().collect(),
            Job::Own(own) => {
                let delta = self.own_delta(now, own);
                self.persist(now, &delta, Then::Spread)
            }
        }
    }

    /// Merges a peer's rows with those queued right behind them. An update that every node broadcasts then costs one
    /// transaction and one snapshot, not one per node.
    fn take_together(
        &mut self,
        mut state: ControlState,
        first: Option<NodeId>,
    ) -> (ControlState, Vec<NodeId>) {
        let mut senders: Vec<NodeId> = first.into_iter().collect();
        for _ in 1..CONTROL_MERGE_BATCH_MAX {
            let Some(Job::Take { sender, state: next, .. }) =
                self.waiting.pop_front_if(|job| matches!(job, Job::Take { .. }))
            else {
                break;
            };
            state.merge_with(&next);
            senders.extend(sender);
        }
        (state, senders)
    }

    /// Persists what `delta` changes. If it changes nothing, runs `then` at once.
    fn persist(&mut self, now: WallMs, delta: &ControlState, then: Then) -> Vec<Effect> {
        let delta = self.state.gain(delta);
        let mut rows = delta.to_rows();
        if rows.is_empty() {
            return self.follow(now, then, &rows);
        }
        let acceptor = self.forgetful_acceptor(&delta, &then);
        rows.extend(acceptor.as_ref().map(acceptor_row));
        self.in_flight = Some(InFlight { delta, acceptor, then, ..InFlight::default() });
        vec![self.persist_effect(rows)]
    }

    /// Local rows never count as growth: they are small, and the store reserves space for them.
    fn persist_effect(&self, rows: Vec<Row>) -> Effect {
        let grows = |(key, value): &Row| {
            !is_local(key) && self.row_bytes.get(key).is_none_or(|bytes| value.len() > *bytes)
        };
        let grows = rows.iter().any(grows);
        Effect::Persist { rows, grows }
    }

    fn publish(&self) -> Effect {
        Effect::Publish(Arc::new(ControlSnapshot::of(
            &self.state,
            self.place.cluster,
            &self.token_key,
            &self.layout,
            self.trusted.clone(),
        )))
    }

    fn send(&self, now: WallMs, to: NodeId, message: ControlMessage) -> Effect {
        let Place { cluster, decided } = self.place;
        let envelope =
            Envelope { cluster, decided, decreed: self.digests.decreed(), wall_ms: now.0, message };
        Effect::Send { to, envelope }
    }
}
