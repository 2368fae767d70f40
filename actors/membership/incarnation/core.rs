use super::message::{CommitReport, IncarnationId, Message, QueryReply};
use super::record::{DataLoss, DataState, IncarnationRecord, SavedState, StoreOrigin};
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
    /// This node's shards or their replicas have changed. The field contains each distinct set of
    /// other replicas. A shard stored only on this node gives an empty set, and a node without
    /// shards has no sets.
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

/// An action that the incarnation actor must perform. The effects of one step must be performed in
/// order.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) enum Effect {
    /// Send a message, which may be lost.
    Send { to: NodeId, message: Message },
    /// Durably replace the saved record, then report [`Event::Saved`]. At most one save is in
    /// flight.
    Save(IncarnationRecord),
    /// Make every shard invalidate the peer's acknowledgements of writes that are still in flight,
    /// then report [`Event::AcksInvalidated`]. The peer's query is answered only after that.
    InvalidateAcks(NodeId),
    /// Make every shard that the node may have stored before the data loss recover from its other
    /// replicas, then report [`Event::Recovered`].
    ///
    /// A node without a layout must first learn which shards these are. A repair counts towards
    /// recovery only if it began after its peer appeared in [`IncarnationCore::answered`]. This
    /// effect is emitted only after the loss is durably recorded.
    Recover,
    /// End the recovery of all shards, because an operator accepted the loss.
    AcceptLoss,
    /// Publish the node's new data state, which determines whether the node counts towards read
    /// quorums. If the new state excludes the node from quorums, this effect precedes the other
    /// effects.
    Publish(DataState),
}

/// The state machine that detects whether this node has lost data, by comparing the node's commits
/// with its peers' records. It does no I/O.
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
    /// The peers that have replied since this start. The value is whether the reply counts towards
    /// a majority, which it does not if the peer has lost its own records.
    answered: BTreeMap<NodeId, bool>,
    /// Whether the store is an image that was taken while the node was running or after a crash.
    /// Such an image may lack commits that were acknowledged but never reported.
    is_crash_image: bool,
    /// On a crash image, the peers whose records come from the image and have not been renewed by
    /// a heartbeat.
    inherited: BTreeSet<NodeId>,
    /// For each peer, the boot number for which the shards' write acknowledgements are known to be
    /// valid.
    boots: BTreeMap<NodeId, u64>,
    /// The peers whose queries are waiting until their old acknowledgements have been invalidated,
    /// each with its new boot number.
    invalidating: BTreeMap<NodeId, u64>,
    saving: Saving,
    /// Whether the last change of the data state has been saved. Heartbeats are sent only while
    /// this is set. Otherwise, a restart would resume verification from an old commit position, and
    /// would treat the commits reported since then as lost.
    is_state_durable: bool,
    /// Whether peers' commit reports have changed since the last save. They are saved periodically
    /// instead of immediately.
    has_unsaved_reports: bool,
    ticks: u32,
    /// The commit report sent in the last heartbeats, and the number of ticks for which it has been
    /// unchanged. `None` if a peer may not have the report, which causes it to be resent.
    reported: Option<(CommitReport, u32)>,
    /// The number of ticks left to wait for the remaining peers after a majority has replied. The
    /// wait is useful because the peer that knows of a later commit may reply last.
    grace_ticks: u32,
    /// Whether an [`Effect::Recover`] must be emitted once the data loss has been durably recorded.
    is_recovery_pending: bool,
}

/// Whether an [`Effect::Save`] is in progress.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Saving {
    Idle,
    Current,
    /// A save is in progress, but the state has changed since it began, so another save must
    /// follow.
    Outdated,
}

impl IncarnationCore {
    /// Creates the state machine at node startup. `kept` is the saved record, if any, `boot` is the
    /// boot number of this start, and `fresh_id` is a random value for new incarnation ids.
    ///
    /// The caller must persist [`IncarnationCore::state`] before anything is committed to the
    /// store.
    pub(crate) fn new(
        kept: Option<IncarnationRecord>,
        store: Environment,
        origin: StoreOrigin,
        boot: u64,
        fresh_id: u64,
    ) -> IncarnationCore {
        // A clean stop during the verification of a crash image does not make the image complete.
        let was_verifying = kept
            .as_ref()
            .is_some_and(|kept| matches!(kept.saved, SavedState::Verifying { .. }));
        let is_crash_image = match origin {
            StoreOrigin::Own => false,
            StoreOrigin::CleanCopy => was_verifying,
            StoreOrigin::CrashImage => true,
        };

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
        let inherited = state.heard.keys().filter(|_| is_crash_image);
        IncarnationCore {
            is_crash_image,
            inherited: inherited.copied().collect(),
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

    /// Returns the record to persist in the incarnation file.
    pub(crate) fn state(&self) -> &IncarnationRecord {
        &self.state
    }

    /// Returns whether this node's data is being verified, is known to be lost, or is intact.
    pub(crate) fn data_state(&self) -> DataState {
        match &self.state.saved {
            SavedState::Verifying { .. } => DataState::Verifying,
            SavedState::Lost(loss) => DataState::Lost(*loss),
            SavedState::Intact { .. } => DataState::Intact,
        }
    }

    /// Returns the peers that have replied since this start. These peers have invalidated the write
    /// acknowledgements of this node's earlier incarnations.
    pub(crate) fn answered(&self) -> impl Iterator<Item = NodeId> {
        self.answered.keys().copied()
    }

    /// Whether the core considers the link to `peer` up.
    pub(super) fn is_linked(&self, peer: NodeId) -> bool {
        self.linked.contains(&peer)
    }

    /// Handles one event and returns the effects to perform. `store` is the id of this node's store
    /// and the number of its newest durable commit.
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
                // Start now, because a newly assigned shard could be synced before the next tick,
                // and would then be marked as recovering. Without any link, wait, because no peer
                // would get the heartbeats.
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
                    self.check_inherited(from, &report, &starts);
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
            "each change of the data state is published"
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
            "each change of the data state is saved"
        );
    }

    /// Returns this node's commit report for its peers. During verification, the report contains
    /// the commit position at which verification began instead of the current position.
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

    /// Records that the peer `from` has restarted. This must happen before the reply lets the peer
    /// vote, because the peer may stop again before its first heartbeat.
    ///
    /// If the existing record proves that the peer has lost data, the record is kept, because the
    /// reply that carries the proof may be lost.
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

    /// Stops withholding an inherited record of the peer `from` if the record proves that the peer
    /// has lost data.
    fn check_inherited(&mut self, from: NodeId, report: &CommitReport, starts: &[u64]) {
        let proves_loss = |heard: &CommitReport| {
            heard.contradicts(report.incarnation, report.store)
                || !starts.is_empty() && !heard.is_continued_by(report, starts)
        };
        if self.state.heard.get(&from).is_some_and(proves_loss) {
            self.inherited.remove(&from);
        }
    }

    fn query_received(&mut self, from: NodeId, report: &CommitReport, effects: &mut Vec<Effect>) {
        self.reported = None;
        let shares_shards = self.replicas.iter().any(|others| others.contains(&from));
        // If the peer has never reconnected, all its acknowledgements came over this link, and so
        // belong to its current boot. Invalidating them would fail writes in flight.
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
        // A report received since this node's own data loss is reliable, so a reply with such a
        // report counts. This lets two replicas verify each other.
        let is_lost = matches!(self.state.saved, SavedState::Lost(_)) && heard.is_none();
        // Any record makes a peer on a crash image recover. If all nodes were restored from images,
        // they would then wait for each other, although none of them has later commits.
        let heard = heard.filter(|_| !self.inherited.contains(&to));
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

    /// Compares a peer's record of this node (`heard`) with this node's own state. If the record
    /// proves data loss, enters the state `Lost` and returns `false`. No record can show that a crash
    /// image is complete, so a node that is verifying such an image then also enters `Lost`.
    fn compare(&mut self, heard: &CommitReport, effects: &mut Vec<Effect>) -> bool {
        let may_be_incomplete = self.is_crash_image && self.data_state() == DataState::Verifying;
        let agrees =
            !may_be_incomplete && heard.is_continued_by(&self.report(), &self.state.starts);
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
        self.inherited.remove(&from);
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
                    // A peer with a new incarnation has discarded its records, so resend this
                    // node's report.
                    self.reported = None;
                    // Save immediately. The peer may be a clone, and then only this record can tell
                    // the original node that it lacks writes.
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

    /// Ends verification and declares the data intact if a majority has replied, and either all
    /// replicas have replied or the grace period is over.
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

    /// Returns whether this node is verifying its data and, for every shard, forms a majority of
    /// the replicas together with the peers whose replies count.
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
        // The stored reports of peers may be as outdated as the rest of the disk.
        self.state.heard.clear();
        self.state.saved = SavedState::Lost(loss);
        self.is_recovery_pending = true;
        self.is_state_durable = false;

        effects.push(Effect::Publish(DataState::Lost(loss)));
        self.save(effects);
    }

    fn accept_loss(&mut self, effects: &mut Vec<Effect>) {
        // Even on an intact node, shards may be recovering because rows were found missing.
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

    /// Starts a pending recovery from data loss, unless a save is in flight. A node without shards
    /// also runs the recovery, because it would otherwise treat the shards that it gains later as
    /// affected by the loss.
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
        // A heartbeat overwrites the peers' records, which may be the only proof of data loss.
        debug_assert!(
            self.is_state_durable && self.data_state() != DataState::Verifying,
            "heartbeats are sent only after the result of verification is durable"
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

/// Returns the record with which a node starts, given its saved record `kept` and its current
/// `store`. A node that was intact must verify its data again, and a node that had lost data stays
/// in `Lost`.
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
