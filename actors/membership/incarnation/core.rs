use super::message::{CommitReport, IncarnationId, Message, QueryReply};
use super::record::{DataLoss, DataState, IncarnationRecord, SavedState};
use std::collections::btree_map::Entry;
use std::collections::{BTreeMap, BTreeSet};
use troupe_base::ids::NodeId;
use troupe_base::limits::{
    ANSWERS_AWAITED_TICKS, COMMIT_REPORT_QUIET_TICKS, COMMIT_REPORT_REPEATS, MEMBERS_MAX,
    PEER_COMMITS_SAVE_TICKS,
};
use troupe_transport::Environment;

/// The inputs of [`IncarnationCore`].
#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) enum Event {
    /// This node's shards or their replicas changed. Holds each distinct set of other replicas: an
    /// empty set for a shard that this node holds alone, and no sets if it holds no shards.
    Replicas(BTreeSet<BTreeSet<NodeId>>),
    /// A link to a peer came up.
    LinkUp(NodeId),
    /// The last link to a peer went down.
    LinkDown(NodeId),
    /// A peer sent a message.
    Received {
        /// The sender, authenticated by the link.
        from: NodeId,
        message: Message,
    },
    /// An [`Effect::InvalidateAcks`] has finished.
    AcksInvalidated(NodeId),
    /// The last [`Effect::Save`] is durable.
    Saved,
    /// A second has passed.
    Tick,
    /// Every affected shard has recovered since the last [`Effect::Recover`].
    Recovered,
    /// An operator accepted the possible data loss.
    LossAccepted,
}

/// What the shell must do, in order.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) enum Effect {
    /// Send a message, which may be lost.
    Send { to: NodeId, message: Message },
    /// Durably replace the saved record, then report [`Event::Saved`]. At most one save is in
    /// flight.
    Save(IncarnationRecord),
    /// Make every shard void `peer`'s acknowledgements of unanswered writes, then report
    /// [`Event::AcksInvalidated`]. The peer's query is answered only after that.
    InvalidateAcks(NodeId),
    /// Make every shard that the node may have held before the loss recover from its other
    /// replicas, then report [`Event::Recovered`]. A node without a layout must first learn which
    /// shards those are. A comparison counts if it began after its peer appeared in
    /// [`IncarnationCore::answered`]. Only emitted once the loss is durably recorded.
    Recover,
    /// End the recovery of all shards, because an operator accepted the loss.
    AcceptLoss,
    /// Publish the new state, which decides whether the node votes. If it ends voting, it precedes
    /// the other effects.
    Publish(DataState),
}

/// Detects whether this node has lost data.
#[derive(Debug)]
pub(crate) struct IncarnationCore {
    boot: u64,
    /// The seed of the next incarnation's id.
    fresh_id: u64,
    state: IncarnationRecord,
    store: Environment,
    replicas: BTreeSet<BTreeSet<NodeId>>,
    linked: BTreeSet<NodeId>,
    /// Peers whose link went down or was replaced since this start. Their acknowledgements may come
    /// from an earlier boot.
    reconnected: BTreeSet<NodeId>,
    /// The peers that replied since this start, and whether each reply counts.
    answered: BTreeMap<NodeId, bool>,
    /// The boot of each peer that the shards know of.
    boots: BTreeMap<NodeId, u64>,
    /// Peers whose query waits until the shards know of their current boot.
    invalidating: BTreeMap<NodeId, u64>,
    saving: Saving,
    /// Heartbeats wait for this. Otherwise a restart would resume verifying from an old position,
    /// and take the commits reported since for lost.
    is_state_durable: bool,
    /// Peers' reports changed. Saving them is not urgent.
    has_unsaved_reports: bool,
    ticks: u32,
    /// The report of the last heartbeats, and for how many ticks the peers have known it. `None` if
    /// one may lack it.
    reported: Option<(CommitReport, u32)>,
    /// Ticks left before a majority suffices. The peer that knows of a later commit may reply last.
    grace_ticks: u32,
    /// [`Effect::Recover`] waits until the loss is durable.
    is_recovery_pending: bool,
}

/// Whether an [`Effect::Save`] is under way.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Saving {
    Idle,
    Current,
    /// The state has changed since it began, so another one follows.
    Outdated,
}

impl IncarnationCore {
    /// The core for a node's `boot`-th start. `kept` is its saved record, and `fresh_id` is random.
    ///
    /// [`IncarnationCore::state`] must be made durable before anything is committed to the store.
    pub(crate) fn new(
        kept: Option<IncarnationRecord>,
        store: Environment,
        boot: u64,
        fresh_id: u64,
    ) -> IncarnationCore {
        let mut state = kept.map_or_else(
            || IncarnationRecord {
                incarnation: IncarnationId {
                    number: 0,
                    id: fresh_id,
                },
                saved: SavedState::Verifying {
                    since: store,
                    is_new: store.sequence == 0,
                },
                heard: BTreeMap::new(),
                starts: Vec::new(),
            },
            |kept| resumed(kept, store),
        );
        state.started(boot);

        let is_recovery_pending = matches!(state.saved, SavedState::Lost(_));
        IncarnationCore {
            boot,
            fresh_id: fresh_id.wrapping_mul(0x9e37_79b9_7f4a_7c15).wrapping_add(1),
            state,
            store,
            replicas: BTreeSet::new(),
            linked: BTreeSet::new(),
            reconnected: BTreeSet::new(),
            answered: BTreeMap::new(),
            boots: BTreeMap::new(),
            invalidating: BTreeMap::new(),
            saving: Saving::Idle,
            is_state_durable: true,
            has_unsaved_reports: false,
            ticks: 0,
            reported: None,
            grace_ticks: ANSWERS_AWAITED_TICKS,
            is_recovery_pending,
        }
    }

    /// The record to save.
    pub(crate) fn state(&self) -> &IncarnationRecord {
        &self.state
    }

    /// Whether this node's data is known to be intact.
    pub(crate) fn data_state(&self) -> DataState {
        match &self.state.saved {
            SavedState::Verifying { .. } => DataState::Verifying,
            SavedState::Lost(loss) => DataState::Lost(*loss),
            SavedState::Intact { .. } => DataState::Intact,
        }
    }

    /// The peers that replied since this start. They have voided the acknowledgements of this
    /// node's earlier incarnations.
    pub(crate) fn answered(&self) -> impl Iterator<Item = NodeId> {
        self.answered.keys().copied()
    }

    /// Whether the core considers the link to `peer` up.
    pub(super) fn is_linked(&self, peer: NodeId) -> bool {
        self.linked.contains(&peer)
    }

    /// Handles one event. `store` is this node's store with its newest durable commit.
    pub(crate) fn step(&mut self, store: Environment, event: Event) -> Vec<Effect> {
        self.store = store;
        let before = self.data_state();
        let mut effects = Vec::new();
        match event {
            Event::Replicas(replicas) => {
                self.replicas = replicas;
                self.reported = None;
                // The loss may also affect shards that the node learns of only now.
                self.is_recovery_pending |= matches!(self.state.saved, SavedState::Lost(_));
                // A gained shard could be received before the next tick, and would then be marked
                // as recovering. Without a link, no peer would get the heartbeats.
                if !self.linked.is_empty() {
                    self.recover_if_pending(&mut effects);
                }
                self.decide(&mut effects);
            }
            Event::LinkUp(peer) => {
                let was_linked = !self.linked.insert(peer);
                if was_linked {
                    self.reconnected.insert(peer);
                }
                self.reported = None;
                effects.push(Effect::Send {
                    to: peer,
                    message: self.query(),
                });
            }
            Event::LinkDown(peer) => {
                self.linked.remove(&peer);
                self.reconnected.insert(peer);
            }
            Event::Received { from, message } => match message {
                Message::Query { report, starts } => {
                    self.record_start(from, &report, &starts);
                    self.query_received(from, &report, &mut effects);
                }
                Message::Reply(answer) => self.reply_received(from, &answer, &mut effects),
                Message::Heartbeat(report) => self.heartbeat_received(from, report, &mut effects),
                Message::Contradiction(heard) => _ = self.compare(&heard, &mut effects),
            },
            Event::AcksInvalidated(peer) => {
                if let Some(boot) = self.invalidating.remove(&peer) {
                    self.boots.insert(peer, boot);
                    self.answer(peer, &mut effects);
                }
            }
            Event::Saved => self.saved(&mut effects),
            Event::Tick => self.tick(&mut effects),
            Event::Recovered => {
                if matches!(self.state.saved, SavedState::Lost(_)) && !self.is_recovery_pending {
                    self.become_intact(&mut effects);
                }
            }
            Event::LossAccepted => self.accept_loss(&mut effects),
        }

        debug_assert!(
            self.data_state() == before || effects.contains(&Effect::Publish(self.data_state())),
            "each finding is published"
        );
        debug_assert!(
            before == DataState::Verifying || self.data_state() != DataState::Verifying,
            "a node verifies its data only after a start"
        );
        debug_assert!(
            self.is_state_durable || !effects.contains(&Effect::Recover),
            "a loss is durable before its recovery begins"
        );
        self.assert_invariants();
        effects
    }

    fn assert_invariants(&self) {
        if !cfg!(debug_assertions) {
            return;
        }

        let is_lost = matches!(self.state.saved, SavedState::Lost(_));
        debug_assert!(
            is_lost || !self.is_recovery_pending,
            "only a loss is recovered from"
        );
        debug_assert!(
            self.saving != Saving::Idle || self.is_state_durable,
            "each finding is saved"
        );
    }

    /// This node's report. While verifying, it reports the commits that it had when verification
    /// began.
    fn report(&self) -> CommitReport {
        let store = match &self.state.saved {
            SavedState::Verifying { since, .. } => *since,
            SavedState::Lost(_) | SavedState::Intact { .. } => self.store,
        };
        CommitReport {
            incarnation: self.state.incarnation,
            boot: self.boot,
            store,
        }
    }

    fn query(&self) -> Message {
        let starts = if self.is_state_durable {
            self.state.starts.clone()
        } else {
            Vec::new()
        };
        Message::Query {
            report: self.report(),
            starts,
        }
    }

    /// Records a peer's start before the reply lets it vote, because the run may end before its
    /// first heartbeat. A record that proves a loss stays: the reply that carries it may not
    /// arrive.
    fn record_start(&mut self, from: NodeId, report: &CommitReport, starts: &[u64]) {
        if let Some(heard) = self.state.heard.get_mut(&from)
            && heard.boot != report.boot
            && !starts.is_empty()
            && heard.is_continued_by(report, starts)
        {
            heard.clone_from(report);
            self.has_unsaved_reports = true;
        }
    }

    fn query_received(&mut self, from: NodeId, report: &CommitReport, effects: &mut Vec<Effect>) {
        self.reported = None;
        let shares_shards = self.replicas.iter().any(|others| others.contains(&from));
        // The peer's acknowledgements all came over this link, so they are of this boot. Voiding
        // them would fail writes in flight.
        if !self.reconnected.contains(&from) {
            self.boots.entry(from).or_insert(report.boot);
        }
        let is_known = self.boots.get(&from) == Some(&report.boot);
        if is_known || !shares_shards {
            self.answer(from, effects);
        } else if self.invalidating.insert(from, report.boot).is_none() {
            effects.push(Effect::InvalidateAcks(from));
        }
    }

    fn answer(&self, to: NodeId, effects: &mut Vec<Effect>) {
        let heard = self.state.heard.get(&to).cloned();
        // Reports received since the loss are reliable, so two replicas can verify each other.
        let is_lost = matches!(self.state.saved, SavedState::Lost(_)) && heard.is_none();
        effects.push(Effect::Send {
            to,
            message: Message::Reply(QueryReply { heard, is_lost }),
        });
    }

    fn reply_received(&mut self, from: NodeId, answer: &QueryReply, effects: &mut Vec<Effect>) {
        self.answered.insert(from, !answer.is_lost);
        if answer
            .heard
            .as_ref()
            .is_none_or(|heard| self.compare(heard, effects))
        {
            self.decide(effects);
        }
    }

    /// Checks a peer's record of this node. Returns `false` if it proves data loss.
    fn compare(&mut self, heard: &CommitReport, effects: &mut Vec<Effect>) -> bool {
        let agrees = heard.is_continued_by(&self.report(), &self.state.starts);
        if !agrees {
            self.lose(heard, effects);
        }
        agrees
    }

    fn heartbeat_received(
        &mut self,
        from: NodeId,
        report: CommitReport,
        effects: &mut Vec<Effect>,
    ) {
        let known = self.state.heard.len();
        match self.state.heard.entry(from) {
            Entry::Occupied(heard) if *heard.get() == report => {}
            Entry::Occupied(heard) if heard.get().contradicts(report.incarnation, report.store) => {
                let message = Message::Contradiction(heard.get().clone());
                effects.push(Effect::Send { to: from, message });
            }
            Entry::Occupied(mut heard) => {
                let is_new_incarnation = heard.get().incarnation != report.incarnation;
                heard.insert(report);
                self.has_unsaved_reports = true;
                if is_new_incarnation {
                    // It has dropped the reports of its peers.
                    self.reported = None;
                    // It may be a clone, and then only this record tells the original that it lacks
                    // writes.
                    self.save(effects);
                }
            }
            Entry::Vacant(place) if known < MEMBERS_MAX => {
                self.reported = None;
                place.insert(report);
                self.has_unsaved_reports = true;
            }
            Entry::Vacant(_) => {}
        }
    }

    /// Declares the data intact if a majority has replied, and either all peers have or the wait is
    /// over.
    fn decide(&mut self, effects: &mut Vec<Effect>) {
        let have_all = self
            .replicas
            .iter()
            .flatten()
            .all(|peer| self.answered.contains_key(peer));
        if self.has_majority() && (have_all || self.grace_ticks == 0) {
            self.become_intact(effects);
        }
    }

    /// Whether this node is verifying and, for every shard, forms a majority with the peers that
    /// replied.
    fn has_majority(&self) -> bool {
        let is_enough = |others: &BTreeSet<NodeId>| {
            let answered = others
                .iter()
                .filter(|peer| self.answered.get(peer) == Some(&true))
                .count();
            answered >= others.len().div_ceil(2)
        };
        let is_verifying = matches!(self.state.saved, SavedState::Verifying { .. });
        is_verifying && !self.replicas.is_empty() && self.replicas.iter().all(is_enough)
    }

    fn become_intact(&mut self, effects: &mut Vec<Effect>) {
        self.state.saved = SavedState::Intact { store: self.store };
        self.is_state_durable = false;
        effects.push(Effect::Publish(DataState::Intact));
        self.save(effects);
    }

    fn lose(&mut self, heard: &CommitReport, effects: &mut Vec<Effect>) {
        let is_new = matches!(self.state.saved, SavedState::Verifying { is_new: true, .. });
        let report = self.report();
        let loss = match heard.contradicts(report.incarnation, report.store) {
            _ if is_new => DataLoss::Wiped,
            true => {
                let mine = if heard.store.id == report.store.id {
                    report.store.sequence
                } else {
                    0
                };
                DataLoss::RolledBack {
                    heard: heard.store.sequence,
                    mine,
                }
            }
            false => DataLoss::Copied,
        };
        self.next_incarnation(heard.incarnation.number);
        // The peers' reports may be as old as the disk.
        self.state.heard.clear();
        self.state.saved = SavedState::Lost(loss);
        self.is_recovery_pending = true;
        self.is_state_durable = false;

        effects.push(Effect::Publish(DataState::Lost(loss)));
        self.save(effects);
    }

    fn accept_loss(&mut self, effects: &mut Vec<Effect>) {
        // Shards of an intact node may be recovering, too, if rows were missing.
        effects.push(Effect::AcceptLoss);
        if matches!(self.state.saved, SavedState::Intact { .. }) {
            return;
        }
        self.next_incarnation(self.state.incarnation.number);
        self.is_recovery_pending = false;
        self.become_intact(effects);
    }

    fn next_incarnation(&mut self, heard: u64) {
        let number = self.state.incarnation.number.max(heard).saturating_add(1);
        self.state.incarnation = IncarnationId {
            number,
            id: self.fresh_id ^ number,
        };
    }

    fn save(&mut self, effects: &mut Vec<Effect>) {
        if self.saving != Saving::Idle {
            self.saving = Saving::Outdated;
            return;
        }
        self.saving = Saving::Current;
        self.has_unsaved_reports = false;
        effects.push(Effect::Save(self.state.clone()));
    }

    fn saved(&mut self, effects: &mut Vec<Effect>) {
        let is_outdated = self.saving == Saving::Outdated;
        self.saving = Saving::Idle;
        if is_outdated {
            self.save(effects);
            return;
        }
        self.is_state_durable = true;
        self.recover_if_pending(effects);
    }

    /// Begins a pending recovery, unless a save is in flight. A node without shards recovers too,
    /// because it would otherwise apply the loss to the shards that it gains later.
    fn recover_if_pending(&mut self, effects: &mut Vec<Effect>) {
        if self.is_recovery_pending && self.saving == Saving::Idle {
            self.is_recovery_pending = false;
            // A recovery can end before the next tick, and the peers must know the new incarnation
            // before it votes.
            self.send_heartbeats(effects);
            effects.push(Effect::Recover);
        }
    }

    fn tick(&mut self, effects: &mut Vec<Effect>) {
        self.ticks = self.ticks.saturating_add(1);
        if self.has_majority() {
            self.grace_ticks = self.grace_ticks.saturating_sub(1);
            self.decide(effects);
        }

        self.recover_if_pending(effects);
        if self.has_unsaved_reports
            && self.saving == Saving::Idle
            && self.ticks.is_multiple_of(PEER_COMMITS_SAVE_TICKS)
        {
            self.save(effects);
        }

        // Repeat the query until each peer's reply counts: recovery needs all of them.
        let is_open = |peer: &&NodeId| self.answered.get(peer) != Some(&true);
        for peer in self.linked.iter().filter(is_open) {
            effects.push(Effect::Send {
                to: *peer,
                message: self.query(),
            });
        }

        if self.is_state_durable && !matches!(self.state.saved, SavedState::Verifying { .. }) {
            self.send_heartbeats(effects);
        }
    }

    fn send_heartbeats(&mut self, effects: &mut Vec<Effect>) {
        // A heartbeat replaces the peers' records, which may be the only proof of a loss.
        debug_assert!(
            self.is_state_durable && self.data_state() != DataState::Verifying,
            "heartbeats follow a durable finding"
        );

        let report = self.report();
        let same = self.reported.take().filter(|(last, _)| *last == report);
        let age_ticks = same.map_or(0, |(_, ticks)| ticks.wrapping_add(1));
        if age_ticks < COMMIT_REPORT_REPEATS || age_ticks.is_multiple_of(COMMIT_REPORT_QUIET_TICKS)
        {
            let peers: BTreeSet<NodeId> = self.replicas.iter().flatten().copied().collect();
            for peer in peers.intersection(&self.linked) {
                effects.push(Effect::Send {
                    to: *peer,
                    message: Message::Heartbeat(report.clone()),
                });
            }
        }
        self.reported = Some((report, age_ticks));
    }
}

/// The record at the next start. A node that was intact must verify its data again.
fn resumed(kept: IncarnationRecord, store: Environment) -> IncarnationRecord {
    let saved = match kept.saved {
        SavedState::Lost(loss) => SavedState::Lost(loss),
        SavedState::Verifying { since, is_new } => {
            // The store may have been rolled back or replaced since.
            let is_same = since.id == store.id;
            let sequence = if is_same {
                store.sequence.min(since.sequence)
            } else {
                0
            };
            SavedState::Verifying {
                since: Environment { sequence, ..store },
                is_new: is_new || !is_same,
            }
        }
        SavedState::Intact { store: had } => SavedState::Verifying {
            since: store,
            is_new: had.id != store.id,
        },
    };
    IncarnationRecord { saved, ..kept }
}
