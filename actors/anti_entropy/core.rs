//! The state machine of anti-entropy. It decides when each shard is compared with each peer, starts
//! repairs for the differences, and responds to peers' requests.

use super::event::{
    AntiEntropyView, AskId, CompareNow, Effect, Event, IncomingId, MergeId, MergeResult,
};
use super::limits::{AntiEntropyLimits, Throttle};
use super::progress::{AntiEntropyProgress, FillProgress, RepairFailure};
use super::repair_queue::{
    ComparisonStart, RepairWait, Repairs, RequestPurpose, RunningRepair, SentComparison,
};
use super::schedule::{Comparisons, FinishedComparison, ReplicaPair, Schedule, Urgency};
use crate::catch_up::{CatchUp, Counterpart, ShardTask, ShardView};
use crate::message::{
    AntiEntropyRequest, AntiEntropyResponse, ClockDigest, ComparisonSide, ExpectedSides,
    RepairStart,
};
use crate::repair::{Repair, RepairInput, RepairOutput, ResponseLimits};
use crate::replica::LocalReplica;
use std::collections::{BTreeMap, BTreeSet};
use troupe_base::ids::{NodeId, ShardIndex};
use troupe_base::limits::{ANTI_ENTROPY_PAGES_IN_FLIGHT, ANTI_ENTROPY_PUSHES_MAX};
use troupe_causality::Context;
use troupe_shard::{PeerSide, Register, RepairEnd, ReplicaStatus, States};
use troupe_store::StoreError;

/// The state machine of anti-entropy on one node.
pub(crate) struct AntiEntropyCore {
    me: NodeId,
    boot: u64,
    limits: AntiEntropyLimits,
    /// This node's logical time: the number of events that the core has handled. It is used to
    /// check whether a comparison began after an event, because a comparison proves nothing about
    /// events after its start.
    moment: u64,
    shards: BTreeMap<ShardIndex, TrackedShard>,
    schedule: Schedule,
    repairs: Repairs,
    throttle: Throttle,
    /// The `Push` requests from peers whose states are being merged, each with its request id and
    /// shard.
    pushes: BTreeMap<MergeId, (IncomingId, ShardIndex)>,
    next_id: u64,
    progress: AntiEntropyProgress,
    /// The nodes whose disk was found to be full, possibly including this node. The value is the
    /// time in milliseconds at which storing states on that node is tried again.
    full: BTreeMap<NodeId, u64>,
    /// For each layout version, the logical time (`moment`) at which this node learned that all
    /// nodes send their writes to that version's replicas.
    acked_at: BTreeMap<u64, u64>,
    /// For each peer, the logical time (`moment`) at which this node learned that the peer has
    /// invalidated the acknowledgements from before this node's last data loss. Only later
    /// comparisons with the peer count towards the recovery.
    invalidated_at: BTreeMap<NodeId, u64>,
    /// For progress reports: the highest item count that a peer has reported for each shard that
    /// was out of sync locally. Cleared when all these shards have caught up and no repair is
    /// queued.
    to_fill: BTreeMap<ShardIndex, u64>,
}

/// The anti-entropy state of a shard that this node stores, or has stored before.
struct TrackedShard {
    view: ShardView,
    /// The shard's replicas in all live layout versions, excluding this node.
    peers: BTreeSet<NodeId>,
    catch_up: CatchUp,
    is_being_removed: bool,
}

impl TrackedShard {
    fn new(status: Option<ReplicaStatus>) -> TrackedShard {
        TrackedShard {
            view: ShardView::default(),
            peers: BTreeSet::new(),
            catch_up: CatchUp::new(status),
            is_being_removed: false,
        }
    }

    fn serves(&self, peer: NodeId) -> bool {
        self.catch_up.is_served() && self.peers.contains(&peer)
    }
}

impl AntiEntropyCore {
    /// Creates the state machine for node `me`. `boot` is an id of this run of the process.
    /// `stored` lists the shards that have a metadata row in the store, each with its status.
    pub(crate) fn new(
        me: NodeId,
        boot: u64,
        limits: AntiEntropyLimits,
        stored: impl IntoIterator<Item = (ShardIndex, ReplicaStatus)>,
    ) -> AntiEntropyCore {
        let shards = stored
            .into_iter()
            .map(|(shard, status)| (shard, TrackedShard::new(Some(status))))
            .collect();
        AntiEntropyCore {
            me,
            boot,
            limits,
            moment: 0,
            shards,
            schedule: Schedule::new(limits),
            repairs: Repairs::default(),
            throttle: Throttle::new(limits.rate),
            pushes: BTreeMap::new(),
            next_id: 0,
            progress: AntiEntropyProgress::default(),
            full: BTreeMap::new(),
            acked_at: BTreeMap::new(),
            invalidated_at: BTreeMap::new(),
            to_fill: BTreeMap::new(),
        }
    }

    /// Handles one event, and returns the effects that the caller must execute in order. `now_ms`
    /// is the time on the caller's monotonic clock.
    pub(crate) fn step(
        &mut self,
        now_ms: u64,
        event: Event,
        replica: &dyn LocalReplica,
    ) -> Vec<Effect> {
        self.moment += 1;
        let mut effects = Vec::new();
        match event {
            Event::Tick => self.tick(now_ms, replica, &mut effects),
            Event::Layout(view) => {
                self.layout_changed(view, &mut effects);
                self.follow_shards(replica, &mut effects);
                self.abort_stale_repairs(now_ms);
            }
            Event::Link { peer, is_up } => self.schedule.link(peer, is_up),
            Event::Answered { ask, answer, bytes } => {
                self.answered(now_ms, ask, answer, bytes, replica, &mut effects);
                self.begin_repairs(now_ms, replica, &mut effects);
            }
            Event::Asked {
                request,
                from,
                question,
            } => {
                self.asked(now_ms, request, from, question, replica, &mut effects);
            }
            Event::Merged { merge, result } => {
                self.merged(now_ms, merge, result, replica, &mut effects);
                self.begin_repairs(now_ms, replica, &mut effects);
            }
            Event::Removed(shard) => self.removed(shard, replica, &mut effects),
            Event::StatusChanged => self.follow_shards(replica, &mut effects),
            Event::Invalidated { peer } => self.invalidated(peer),
            Event::Rate(rate) => self.throttle.set_rate(rate),
            Event::CompareNow(what) => self.compare_now(what),
        }

        self.assert_invariants();
        effects
    }

    /// Replaces the size limits of messages. Repairs that are already running keep their limits.
    pub(crate) fn set_response_limits(&mut self, limits: ResponseLimits) {
        self.limits.answers = limits;
    }

    /// Returns a snapshot of the counters and queue lengths.
    pub(crate) fn progress(&self, now_ms: u64, replica: &dyn LocalReplica) -> AntiEntropyProgress {
        let count =
            |is: fn(&TrackedShard) -> bool| self.shards.values().filter(|shard| is(shard)).count();
        let exhausted = |(index, shard): (&ShardIndex, &TrackedShard)| {
            Some((*index, shard.catch_up.exhausted(self.me, &shard.view)?))
        };
        let (never_compared, oldest) = self.schedule.ages();
        AntiEntropyProgress {
            now_ms,
            waiting: self.repairs.waiting(),
            running: self.repairs.running.len(),
            throttled_ms: self.throttle.owed_ms(now_ms),
            held: count(|shard| shard.catch_up.task() != ShardTask::NotHeld),
            receiving: count(|shard| urgency(Some(shard)) == Urgency::Receiving),
            recovering: count(|shard| urgency(Some(shard)) == Urgency::Recovering),
            exhausted: self.shards.iter().filter_map(exhausted).collect(),
            dropping: count(|shard| shard.catch_up.task() == ShardTask::Remove),
            never_compared,
            oldest_ms: oldest.map_or(0, |oldest| now_ms.saturating_sub(oldest)),
            peers: self.schedule.by_peer(now_ms),
            fill: self.fill(replica),
            ..self.progress.clone()
        }
    }

    fn fill(&self, replica: &dyn LocalReplica) -> FillProgress {
        let stored = |(shard, items): (&ShardIndex, &u64)| match urgency(self.shards.get(shard)) {
            Urgency::Routine => *items,
            Urgency::Receiving | Urgency::Recovering => replica.items(*shard).min(*items),
        };
        FillProgress {
            stored: self.to_fill.iter().map(stored).fold(0, u64::saturating_add),
            items: self.to_fill.values().copied().fold(0, u64::saturating_add),
            ..FillProgress::default()
        }
    }

    /// Returns whether the core is idle: no [`Event::Tick`] up to `until_ms` would have an effect,
    /// unless another event arrives first.
    pub(crate) fn is_idle_until(&self, until_ms: u64) -> bool {
        let Repairs { running, asks, .. } = &self.repairs;
        running.is_empty()
            && asks.is_empty()
            && self.repairs.waiting() == 0
            && until_ms < self.schedule.quiet_until_ms()
    }

    pub(crate) fn comparisons(&self) -> Comparisons {
        self.schedule.comparisons(self.moment)
    }

    /// Returns what anti-entropy is currently doing for `shard`, or `NotHeld` if the shard is not
    /// tracked.
    pub(crate) fn task(&self, shard: ShardIndex) -> ShardTask {
        self.shards
            .get(&shard)
            .map_or(ShardTask::NotHeld, |shard| shard.catch_up.task())
    }

    fn assert_invariants(&self) {
        debug_assert!(
            self.repairs.running.len() <= self.limits.running_max,
            "the number of running repairs is bounded"
        );
        debug_assert!(
            self.pushes.len() <= ANTI_ENTROPY_PUSHES_MAX,
            "the pushes that are being merged are bounded"
        );
        self.repairs.assert_invariants();
    }
}

/// Handling of layout changes, data loss and operators' commands.
impl AntiEntropyCore {
    fn layout_changed(&mut self, mut view: AntiEntropyView, effects: &mut Vec<Effect>) {
        let is_acked_anew = !self.acked_at.contains_key(&view.acked);
        self.acked_at.entry(view.acked).or_insert(self.moment);

        // Keep the entries of older versions as long as a shard is still catching up to such a
        // version.
        let waits_for = self
            .shards
            .values()
            .filter_map(|shard| shard.catch_up.target())
            .min();
        let oldest_needed = waits_for.unwrap_or(view.acked).min(view.acked);
        self.acked_at.retain(|version, _| *version >= oldest_needed);

        for shard in view.shards.keys() {
            self.shards
                .entry(*shard)
                .or_insert_with(|| TrackedShard::new(None));
        }
        for (index, shard) in &mut self.shards {
            shard.view = view.shards.remove(index).unwrap_or_default();
            shard.peers = shard.view.peers(self.me);
            if let Some(transition) = shard.catch_up.layout_changed(self.me, &shard.view) {
                effects.push(Effect::Transition {
                    shard: *index,
                    transition,
                });
            }
            // This also resumes a removal that a restart interrupted.
            if shard.catch_up.task() == ShardTask::Remove && !shard.is_being_removed {
                shard.is_being_removed = true;
                effects.push(Effect::Remove { shard: *index });
            }
        }

        self.schedule_served_shards();
        if is_acked_anew {
            // All nodes now write to the new version's replicas, so comparisons begin to count for
            // the shards that are catching up.
            self.schedule.compare_now(|pair| {
                self.shards
                    .get(&pair.shard)
                    .is_some_and(|held| held.catch_up.target().is_some())
            });
        }
    }

    fn schedule_served_shards(&mut self) {
        let served = self
            .shards
            .iter()
            .filter(|(_, held)| held.catch_up.is_served());
        let pairs = served.flat_map(|(shard, held)| {
            held.peers.iter().map(|peer| ReplicaPair {
                shard: *shard,
                peer: *peer,
            })
        });
        self.schedule.set_pairs(pairs.collect());
    }

    fn compare_now(&mut self, what: CompareNow) {
        if what == CompareNow::Restart {
            // The next tick aborts these repairs as timed out.
            self.repairs
                .running
                .values_mut()
                .for_each(|repair| repair.deadline_ms = 0);
        }
        let is_catching_up = |shard| {
            self.shards.get(&shard).is_some_and(|held| {
                matches!(
                    held.catch_up.task(),
                    ShardTask::Receive | ShardTask::Recover(_)
                )
            })
        };
        self.schedule
            .compare_now(|pair| what != CompareNow::OutOfSync || is_catching_up(pair.shard));
    }

    fn removed(
        &mut self,
        index: ShardIndex,
        replica: &dyn LocalReplica,
        effects: &mut Vec<Effect>,
    ) {
        let Some(shard) = self.shards.get_mut(&index) else {
            return;
        };
        shard.catch_up.removed(replica.status(index));
        shard.is_being_removed = false;

        // The layout may have assigned the shard to this node again.
        if let Some(transition) = shard.catch_up.layout_changed(self.me, &shard.view) {
            effects.push(Effect::Transition {
                shard: index,
                transition,
            });
        }
        self.schedule_served_shards();
    }

    /// Updates each shard's catch-up state from the status that the shard publishes. Restarts the
    /// catch-up after a new data loss, and ends a recovery if an operator has accepted the loss. If
    /// a recovery starts, all comparisons become due.
    fn follow_shards(&mut self, replica: &dyn LocalReplica, effects: &mut Vec<Effect>) {
        let mut has_new_loss = false;
        for (index, shard) in &mut self.shards {
            // Before the first layout, a shard's replicas are unknown.
            if shard.view.sets.is_empty() {
                continue;
            }

            let status = replica.status(*index);
            has_new_loss |= shard.catch_up.restart_after_loss(status, self.moment);
            if let Some(transition) = shard.catch_up.end_if_accepted(status, self.me, &shard.view) {
                effects.push(Effect::Transition {
                    shard: *index,
                    transition,
                });
            }
        }

        if has_new_loss {
            self.invalidated_at.clear();
            self.schedule.compare_now(|_| true);
        }
    }

    /// Records that `peer` has invalidated its acknowledgements. The earlier comparisons with the
    /// peer do not count towards a recovery, so those of the recovering shards become due.
    fn invalidated(&mut self, peer: NodeId) {
        if self.invalidated_at.contains_key(&peer) {
            return;
        }
        self.invalidated_at.insert(peer, self.moment);
        self.schedule.compare_now(|pair| {
            pair.peer == peer && urgency(self.shards.get(&pair.shard)) == Urgency::Recovering
        });
    }

    /// Builds the local replica's summary of `shard` for a comparison with `peer`. Returns `None`
    /// if this node does not serve the shard, if `peer` is not a replica of the shard, or if the
    /// shard cannot be read.
    fn side_for(
        &self,
        peer: NodeId,
        shard: ShardIndex,
        replica: &dyn LocalReplica,
    ) -> Option<ComparisonSide> {
        let held = self.shards.get(&shard).filter(|held| held.serves(peer))?;
        // During a removal, the shard clock covers rows that are already gone, so the peer would
        // treat these items as deleted.
        debug_assert!(
            !held.is_being_removed,
            "a shard is not compared during its removal"
        );

        let summary = replica.summary(shard).ok()?;
        let is_in_step = held
            .peers
            .iter()
            .any(|&peer| self.schedule.is_in_step(ReplicaPair { shard, peer }));

        Some(ComparisonSide {
            writer: summary.writer,
            committed: summary.committed,
            // The shard may not have received `Transition::Gained` yet.
            is_in_sync: summary.may_vote && held.catch_up.task() != ShardTask::Receive,
            digest: summary.digest,
            learned: summary.learned,
            in_progress: summary.in_progress,
            finished: summary.finished,
            items: replica.items(shard),
            // A replica with a full disk starts no repairs, so its peers must not leave a repair to
            // it.
            is_returning: !is_in_step && !self.full.contains_key(&self.me),
            ..ComparisonSide::default()
        })
    }

    /// Records a comparison whose differences are all merged and durable locally. Tells the shard
    /// to raise its clock, and counts the comparison towards the shard's catch-up if it qualifies.
    ///
    /// Returns `true` if the comparison should be retried soon, because the local replica still
    /// needs a qualifying comparison with the same peer in order to catch up.
    fn compared(
        &mut self,
        result: &FinishedComparison,
        replica: &dyn LocalReplica,
        effects: &mut Vec<Effect>,
    ) -> Result<bool, StoreError> {
        let &FinishedComparison {
            pair,
            ref own,
            ref theirs,
            began,
            is_answer,
        } = result;
        let ReplicaPair { shard: index, peer } = pair;
        debug_assert!(
            !is_answer || began < self.moment,
            "a comparison's logical time is that of its request, not of its end"
        );

        // If the result is the same as last time, do not notify the shard, so that an idle node
        // does not wake its shards.
        if urgency(self.shards.get(&index)) == Urgency::Routine && self.schedule.is_repeated(result)
        {
            self.schedule.caught_up(result);
            return Ok(false);
        }
        // If the local writer id has changed since the comparison began, the replica may have lost
        // the data that was compared.
        if replica.summary(index)?.writer != own.writer {
            return Ok(self.awaits(pair));
        }
        self.schedule.caught_up(result);
        let Some(shard) = self.shards.get_mut(&index) else {
            return Ok(false);
        };

        // The logical time from which comparisons count towards catching up, or `None` if they do
        // not count yet.
        let acked_at = |version: u64| self.acked_at.range(version..).map(|(_, at)| *at).min();
        let since = match shard.catch_up.task() {
            ShardTask::Receive | ShardTask::Maintain(_) => {
                shard.catch_up.target().and_then(acked_at)
            }
            ShardTask::Recover(_) => self.invalidated_at.get(&peer).copied(),
            ShardTask::NotHeld | ShardTask::Remove => None,
        };

        let register = theirs
            .register
            .as_deref()
            .filter(|register| register.is_of(index));
        effects.push(Effect::RepairStored {
            shard: index,
            end: repair_end(result, &shard.peers, register),
        });

        // An out-of-sync replica also needs the peer's clock, because only the clock records
        // deletions whose tombstones have been collected. A replica that is catching up needs the
        // peer's Paxos register, because a proposal may be chosen but not yet stored in any row.
        let has_all = (own.is_in_sync || theirs.clock.is_some()) && register.is_some();
        let counts_since = since.filter(|_| is_answer && has_all);
        let with = Counterpart {
            peer,
            is_in_sync: theirs.is_in_sync,
            is_recovering: theirs.wants_register,
            began,
        };
        let transition = shard
            .catch_up
            .compared(with, self.me, &shard.view, counts_since);
        if let Some(transition) = transition {
            effects.push(Effect::Transition {
                shard: index,
                transition,
            });
        }

        Ok(since.is_some() && self.awaits(pair))
    }

    fn next_id(&mut self) -> u64 {
        self.next_id += 1;
        self.next_id
    }
}

/// Digest comparisons, which cover many shards in one request.
impl AntiEntropyCore {
    /// Sends a `Compare` request to each connected peer that has comparisons due and no such
    /// request in flight. The request contains the local summaries of the due shards, except that a
    /// single hash replaces the summaries of all shards that are unchanged since their last
    /// comparison.
    fn compare_due(&mut self, now_ms: u64, replica: &dyn LocalReplica, effects: &mut Vec<Effect>) {
        let by_peer = self
            .schedule
            .due(now_ms, |shard| urgency(self.shards.get(&shard)));
        for (peer, due) in by_peer {
            let mut sides = Vec::with_capacity(due.len());
            let mut expected = BTreeMap::new();
            for shard in due {
                let pair = ReplicaPair { shard, peer };
                let Some(own) = self.asking_side(pair, replica) else {
                    // The shard may be readable at the next attempt.
                    self.schedule.failed(pair, now_ms);
                    continue;
                };
                match self.schedule.expected(pair, &own) {
                    Some(theirs) => _ = expected.insert(shard, (own, theirs)),
                    None => sides.push((shard, own)),
                }
            }
            if sides.is_empty() && expected.is_empty() {
                continue;
            }

            let theirs = expected
                .iter()
                .map(|(shard, (_, theirs))| (*shard, *theirs));
            let hash = (!expected.is_empty()).then(|| Box::new(ExpectedSides::of(theirs)));
            let ask = AskId(self.next_id());
            let sent = SentComparison {
                peer,
                sides: sides.clone(),
                expected,
                moment: self.moment,
            };
            self.repairs.asks.insert(ask, RequestPurpose::Compare(sent));
            self.schedule.asked(peer, true);
            effects.push(Effect::Ask {
                ask,
                peer,
                question: AntiEntropyRequest::Compare(sides, hash),
            });
        }
    }

    /// Builds the local summary for a comparison that this node initiates. In addition to the
    /// result of `side_for`, the summary requests the peer's clock and Paxos register if they are
    /// needed.
    fn asking_side(&self, pair: ReplicaPair, replica: &dyn LocalReplica) -> Option<ComparisonSide> {
        let mut side = self.side_for(pair.peer, pair.shard, replica)?;
        let held = self.shards.get(&pair.shard);
        if let Some(reached) = self.schedule.reached_writers(pair, &held?.peers, &side) {
            let clock = replica.states(pair.shard, &[], 0).ok()?.clock;
            side.clock_digest = Some(ClockDigest::of(&clock, reached));
        }
        side.wants_register = urgency(held) != Urgency::Routine;
        Some(side)
    }

    /// Handles the response to a [`AntiEntropyRequest::Compare`], or its failure.
    fn compared_with(
        &mut self,
        now_ms: u64,
        sent: SentComparison,
        mut answer: Option<AntiEntropyResponse>,
        replica: &dyn LocalReplica,
        effects: &mut Vec<Effect>,
    ) {
        let SentComparison {
            peer,
            mut sides,
            expected,
            moment,
        } = sent;
        self.schedule.asked(peer, false);

        if let Some(AntiEntropyResponse::Compared(_, theirs)) = &mut answer
            && theirs.len() == sides.len()
        {
            // The hash matched, so the peer has omitted the summaries of the unchanged shards. Add
            // the expected summaries instead.
            theirs.extend(expected.values().map(|(_, theirs)| Some(theirs.side())));
        }
        sides.extend(expected.into_iter().map(|(shard, (own, _))| (shard, own)));
        let (their_moment, theirs) = match answer {
            Some(AntiEntropyResponse::Compared(moment, theirs)) if theirs.len() == sides.len() => {
                (moment, theirs)
            }
            // If the request failed or the response does not match it, the comparison has failed
            // for every shard.
            Some(_) | None => (RepairStart::default(), vec![None; sides.len()]),
        };

        for ((shard, own), theirs) in sides.into_iter().zip(theirs) {
            let pair = ReplicaPair { shard, peer };
            let Some(mut theirs) = theirs else {
                self.schedule.failed(pair, now_ms);
                continue;
            };
            if !own.is_in_sync {
                let items = self.to_fill.entry(shard).or_default();
                *items = theirs.items.max(*items);
            }

            // Idempotency records are copied only from a peer that the catch-up still needs. If
            // they are skipped, also drop the register, so that the comparison does not count
            // towards the catch-up.
            if !self.awaits(pair) && theirs.idempotency_records_upto_ms.take().is_some() {
                theirs.register = None;
            }

            let is_equal = own.digest == theirs.digest;
            let start = ComparisonStart {
                pair,
                own,
                theirs,
                own_moment: moment,
                their_moment,
            };
            if start.theirs.idempotency_records_upto_ms.is_some() {
                // Digests do not cover idempotency records, so copying the records needs a repair
                // even if the digests are equal.
                self.schedule.needs_repair(pair);
                self.repairs.wait(urgency(self.shards.get(&shard)), start);
            } else if is_equal {
                self.record_equal(now_ms, &start.result(), replica, effects);
            } else {
                self.differs(now_ms, start);
            }
        }
    }

    /// Returns whether the local replica of `pair.shard` still needs a comparison with `pair.peer`
    /// in order to catch up after a layout change or data loss.
    fn awaits(&self, pair: ReplicaPair) -> bool {
        self.shards
            .get(&pair.shard)
            .is_some_and(|held| held.catch_up.waits_for(pair.peer, self.me, &held.view))
    }

    /// Handles a comparison that found different digests. If the peer is expected to start the
    /// repair and the local catch-up does not need this peer, postpones the next comparison.
    /// Otherwise queues a repair if the previous comparison also found a difference, or else
    /// schedules a recheck.
    fn differs(&mut self, now_ms: u64, start: ComparisonStart) {
        let peer = start.pair.peer;
        let is_awaited = self.awaits(start.pair);
        let peer_will_fetch =
            start.theirs.fetches_from(&start.own) && !self.full.contains_key(&peer);
        if peer_will_fetch && !is_awaited {
            self.schedule.left_to_peer(start.pair, now_ms);
        } else if self.schedule.found_different(start.pair, now_ms) {
            self.repairs
                .wait(urgency(self.shards.get(&start.pair.shard)), start);
        }
    }

    /// Records that both replicas hold the same durable data, and schedules their next comparison.
    fn record_equal(
        &mut self,
        now_ms: u64,
        result: &FinishedComparison,
        replica: &dyn LocalReplica,
        effects: &mut Vec<Effect>,
    ) {
        let is_awaited = self.compared(result, replica, effects);
        if is_awaited.is_ok() {
            self.progress.comparisons += 1;
            self.schedule.found_equal(result, now_ms);
        }

        // After a read error, or if the catch-up still needs a comparison with this peer, retry
        // soon.
        if is_awaited.unwrap_or(true) {
            self.schedule.failed(result.pair, now_ms);
        }
    }

    /// Responds to a peer's [`AntiEntropyRequest::Compare`], and records the shards that are equal.
    fn respond_to_compare(
        &mut self,
        now_ms: u64,
        from: NodeId,
        theirs: Vec<(ShardIndex, ComparisonSide)>,
        expected: Option<&ExpectedSides>,
        replica: &dyn LocalReplica,
        effects: &mut Vec<Effect>,
    ) -> AntiEntropyResponse {
        let moment = self.moment;
        let mut sides = Vec::with_capacity(theirs.len());
        let mut proposal_bytes = 0;
        for (shard, theirs) in theirs {
            // Read the clock before the digest, so that the clock covers no write that the digest
            // lacks.
            let clock = clock_for(&theirs, shard, replica);
            let Some(own) = self.side_for(from, shard, replica) else {
                sides.push(None);
                continue;
            };

            // Omit a register whose open proposal does not fit in the response. The peer requests
            // it again later.
            let fits = |register: &Register| {
                register.open.is_none() || proposal_bytes < self.limits.answers.states_bytes
            };
            let register = theirs
                .wants_register
                .then(|| replica.register(shard))
                .filter(fits);
            proposal_bytes += register.as_ref().map_or(0, Register::bytes);

            // A register is sent only together with the time of the newest idempotency record, up
            // to which the peer must copy the records.
            let with_idempotency_records = |register| {
                Some((
                    Box::new(register),
                    replica.newest_idempotency_record_ms(shard).ok()?,
                ))
            };
            let (register, newest_ms) = register.and_then(with_idempotency_records).unzip();
            let idempotency_records_upto_ms = newest_ms.flatten();
            sides.push(Some(ComparisonSide {
                clock,
                register,
                idempotency_records_upto_ms,
                wants_register: urgency(self.shards.get(&shard)) == Urgency::Recovering,
                ..own.clone()
            }));

            let pair = ReplicaPair { shard, peer: from };
            if own.digest == theirs.digest {
                // Both replicas have the same live dots, so each replica has every dot that the
                // other has committed.
                let result = FinishedComparison {
                    pair,
                    own,
                    theirs,
                    began: moment,
                    is_answer: false,
                };
                self.record_equal(now_ms, &result, replica, effects);
            } else if own.is_in_sync && own.fetches_from(&theirs) {
                self.schedule.left_to_this_node(pair);
            } else if own.is_in_sync && !self.full.contains_key(&from) {
                self.schedule.left_to_peer(pair, now_ms);
            }
        }

        if let Some(expected) = expected {
            sides.extend(self.unless_expected(expected, from, replica));
        }
        let began = RepairStart {
            boot: self.boot,
            moment,
        };
        AntiEntropyResponse::Compared(began, sides)
    }

    /// Checks the hash in `expected` against the local summaries of the shards that it covers.
    /// Returns an empty list if the hash matches. Otherwise returns the local summary of each of
    /// these shards, with `None` for a shard that is unreadable or not served to `from`.
    fn unless_expected(
        &self,
        expected: &ExpectedSides,
        from: NodeId,
        replica: &dyn LocalReplica,
    ) -> Vec<Option<ComparisonSide>> {
        let shards = ShardIndex::all().filter(|shard| expected.shards.contains(*shard));
        let sides: Vec<_> = shards
            .map(|shard| (shard, self.side_for(from, shard, replica)))
            .collect();
        let quiet = sides
            .iter()
            .filter_map(|(shard, side)| Some((*shard, side.as_ref()?.quiet()?)));
        if ExpectedSides::of(quiet) == *expected {
            return Vec::new();
        }
        sides.into_iter().map(|(_, side)| side).collect()
    }
}

/// Repairs that this node initiates.
impl AntiEntropyCore {
    /// Handles a timer tick: aborts stale repairs, starts the comparisons that are due, resumes
    /// waiting repairs, and starts queued repairs.
    fn tick(&mut self, now_ms: u64, replica: &dyn LocalReplica, effects: &mut Vec<Effect>) {
        self.abort_stale_repairs(now_ms);
        let is_filled = |shard: &ShardIndex| urgency(self.shards.get(shard)) == Urgency::Routine;
        if self.repairs.waiting() == 0 && self.to_fill.keys().all(is_filled) {
            self.to_fill.clear();
        }

        // A node with a full disk starts no comparisons, because it could not store what it
        // fetches. Its peers can still fetch from it.
        if self.has_disk_space(now_ms, self.me) {
            self.compare_due(now_ms, replica, effects);
        }

        self.resume(now_ms, replica, effects);
        self.begin_repairs(now_ms, replica, effects);
    }

    /// Aborts the running repairs that have timed out, and the running or queued repairs of shards
    /// that this node or the peer no longer stores.
    fn abort_stale_repairs(&mut self, now_ms: u64) {
        let is_held = |pair: &ReplicaPair| {
            self.shards
                .get(&pair.shard)
                .is_some_and(|held| held.serves(pair.peer))
        };
        let is_stale = |(pair, running): &(&ReplicaPair, &RunningRepair)| {
            running.deadline_ms <= now_ms || !is_held(pair)
        };
        let stale: Vec<ReplicaPair> = self
            .repairs
            .running
            .iter()
            .filter(is_stale)
            .map(|(pair, _)| *pair)
            .collect();

        let unheld = self.repairs.drop_waiting(is_held);
        for pair in stale.into_iter().chain(unheld) {
            self.abort(now_ms, pair);
        }
    }

    fn abort(&mut self, now_ms: u64, pair: ReplicaPair) {
        if self.repairs.running.remove(&pair).is_some() {
            self.progress.failures += 1;
            self.progress.consecutive_failures += 1;
            let ReplicaPair { shard, peer } = pair;
            self.progress.last_failure = Some(RepairFailure {
                shard,
                peer,
                at_ms: now_ms,
            });
        }
        self.schedule.failed(pair, now_ms);
    }

    /// Returns whether storing states on `node` may be tried. Returns `false` during the backoff
    /// that follows a disk-full error on that node.
    fn has_disk_space(&self, now_ms: u64, node: NodeId) -> bool {
        self.full
            .get(&node)
            .is_none_or(|retry_ms| *retry_ms <= now_ms)
    }

    /// Records that `node` rejected item states because its disk is full, and starts a backoff of
    /// `full_backoff_ms` for that node.
    fn disk_is_full(&mut self, now_ms: u64, node: NodeId) {
        self.full
            .insert(node, now_ms.saturating_add(self.limits.full_backoff_ms));
    }

    /// Records that `node` has stored item states successfully. If its disk was full before, ends
    /// the backoff and makes all comparisons that involve `node` due, so that it receives the
    /// writes that it missed.
    fn disk_has_space(&mut self, node: NodeId) {
        if self.full.remove(&node).is_some() {
            self.schedule
                .compare_now(|pair| node == self.me || pair.peer == node);
        }
    }

    fn begin_repairs(
        &mut self,
        now_ms: u64,
        replica: &dyn LocalReplica,
        effects: &mut Vec<Effect>,
    ) {
        while self.may_begin_repair(now_ms)
            && let Some(start) = self.repairs.next()
        {
            let pair = start.pair;
            debug_assert!(
                self.repairs
                    .running
                    .keys()
                    .all(|running| running.shard != pair.shard),
                "two repairs of one shard would fetch the same items"
            );

            // A repair with another peer may have filled the shard since the comparison, so read
            // the item count again.
            let own = ComparisonSide {
                items: replica.items(pair.shard),
                ..start.own.clone()
            };
            let mut repair = Repair::new(pair.shard, &own, &start.theirs, self.limits.answers);
            if !self.has_disk_space(now_ms, pair.peer) {
                repair.stop_pushing();
            }

            // Only this repair probes whether the disk has space again. Restart the backoff for all
            // other repairs.
            for node in [pair.peer, self.me] {
                if self.full.contains_key(&node) && self.has_disk_space(now_ms, node) {
                    self.disk_is_full(now_ms, node);
                    repair.begin_with_one();
                }
            }

            let first = RepairOutput::Ask(repair.opening_request());
            let running = RunningRepair {
                start,
                repair,
                // A placeholder, which `run_output` replaces.
                waiting: RepairWait::Pause { until_ms: u64::MAX },
                pages: BTreeSet::new(),
                deadline_ms: self.deadline_ms(now_ms),
            };
            self.repairs.running.insert(pair, running);
            self.run_output(now_ms, pair, first, effects);
        }
    }

    fn may_begin_repair(&self, now_ms: u64) -> bool {
        self.has_free_slot()
            && self.repairs.running.len() < self.limits.running_max
            && self.throttle.is_free(now_ms)
            && self.has_disk_space(now_ms, self.me)
    }

    /// Returns whether fewer than `repairs_max` repairs are active. Repairs that are paused before
    /// a recheck do not count, because the repair of a small shard spends most of its time in that
    /// pause.
    fn has_free_slot(&self) -> bool {
        let is_active =
            |running: &&RunningRepair| !matches!(running.waiting, RepairWait::Pause { .. });
        self.repairs.running.values().filter(is_active).count() < self.limits.repairs_max
    }

    /// Resumes the repairs whose recheck pause has ended, if a slot is free, and sends the requests
    /// that the rate limit no longer delays.
    fn resume(&mut self, now_ms: u64, replica: &dyn LocalReplica, effects: &mut Vec<Effect>) {
        let pairs: Vec<ReplicaPair> = self.repairs.running.keys().copied().collect();
        for pair in pairs {
            let is_free = self.throttle.is_free(now_ms);
            let has_slot = self.has_free_slot();
            let Some(running) = self.repairs.running.get_mut(&pair) else {
                continue;
            };
            match &running.waiting {
                RepairWait::Pause { until_ms } if *until_ms <= now_ms && has_slot => {
                    self.step_repair(now_ms, pair, RepairInput::Paused, replica, effects);
                }
                RepairWait::Throttled(question) if is_free => {
                    let question = (**question).clone();
                    self.ask(now_ms, pair, question, effects);
                }
                RepairWait::Pause { .. }
                | RepairWait::Throttled(_)
                | RepairWait::Response(_)
                | RepairWait::Merge(_)
                | RepairWait::Pages(_) => {}
            }
        }
    }

    /// Handles the response to a request that this node sent. `answer` is `None` if the request
    /// failed, and `bytes` is the combined size of request and response.
    fn answered(
        &mut self,
        now_ms: u64,
        ask: AskId,
        answer: Option<AntiEntropyResponse>,
        bytes: u64,
        replica: &dyn LocalReplica,
        effects: &mut Vec<Effect>,
    ) {
        self.progress.bytes += bytes;
        match self.repairs.asks.remove(&ask) {
            Some(RequestPurpose::Compare(sent)) => {
                self.compared_with(now_ms, sent, answer, replica, effects);
            }
            Some(RequestPurpose::Repair(pair)) => {
                self.throttle.spend(now_ms, bytes);
                let is_awaited = self.repairs.running.get(&pair).is_some_and(
                    |running| matches!(running.waiting, RepairWait::Response(awaited) if awaited == ask),
                );

                // Even a response that no repair waits for shows whether the peer's disk is full.
                match &answer {
                    Some(AntiEntropyResponse::DiskFull(_)) => self.disk_is_full(now_ms, pair.peer),
                    Some(AntiEntropyResponse::Pushed(_)) => self.disk_has_space(pair.peer),
                    Some(_) | None => {}
                }

                match answer {
                    Some(answer) if is_awaited => {
                        let input = RepairInput::Answered(answer);
                        self.step_repair(now_ms, pair, input, replica, effects);
                    }
                    None if is_awaited => self.abort(now_ms, pair),
                    // The repair has ended, or a newer repair has replaced it.
                    Some(_) | None => {}
                }
            }
            Some(RequestPurpose::Finish) | None => {}
        }
    }

    fn repair_merged(
        &mut self,
        now_ms: u64,
        merge: MergeId,
        result: MergeResult,
        replica: &dyn LocalReplica,
        effects: &mut Vec<Effect>,
    ) {
        let Some(pair) = self.repairs.merges.remove(&merge) else {
            return;
        };
        let Some(running) = self.repairs.running.get_mut(&pair) else {
            return;
        };

        // The merge may belong to an earlier repair of the same shard and peer.
        let is_page = running.pages.remove(&merge);
        let is_awaited = matches!(running.waiting, RepairWait::Merge(awaited) if awaited == merge);
        if !is_page && !is_awaited {
            return;
        }

        match result {
            MergeResult::Stored if is_page => self.ask_after_pages(now_ms, pair, effects),
            MergeResult::Stored => {
                self.step_repair(now_ms, pair, RepairInput::Merged, replica, effects);
            }
            // The repair ends, but is not counted as a failure.
            MergeResult::DiskFull => {
                self.repairs.running.remove(&pair);
                self.schedule.failed(pair, now_ms);
            }
            MergeResult::Failed => self.abort(now_ms, pair),
        }
    }

    fn step_repair(
        &mut self,
        now_ms: u64,
        pair: ReplicaPair,
        input: RepairInput,
        replica: &dyn LocalReplica,
        effects: &mut Vec<Effect>,
    ) {
        let deadline_ms = self.deadline_ms(now_ms);
        let Some(running) = self.repairs.running.get_mut(&pair) else {
            return;
        };
        running.deadline_ms = deadline_ms;
        match running.repair.step(input, replica) {
            Ok(RepairOutput::Equal) => self.finish(now_ms, pair, replica, effects),
            Ok(output) => self.run_output(now_ms, pair, output, effects),
            // The store may be readable at the next attempt.
            Err(StoreError::Unreadable(_) | StoreError::Corrupt { .. }) => self.abort(now_ms, pair),
        }
    }

    fn run_output(
        &mut self,
        now_ms: u64,
        pair: ReplicaPair,
        output: RepairOutput,
        effects: &mut Vec<Effect>,
    ) {
        let merge_id = MergeId(self.next_id());
        let Some(running) = self.repairs.running.get_mut(&pair) else {
            return;
        };

        match output {
            RepairOutput::Ask(question) if self.throttle.is_free(now_ms) => {
                self.ask(now_ms, pair, question, effects);
            }
            RepairOutput::Ask(question) => {
                running.waiting = RepairWait::Throttled(Box::new(question));
            }
            RepairOutput::Pause => {
                let until_ms = now_ms.saturating_add(self.limits.recheck_ms);
                running.waiting = RepairWait::Pause { until_ms };
            }
            RepairOutput::Merge(states) => {
                running.waiting = RepairWait::Merge(merge_id);
                self.merge(merge_id, pair, states, effects);
            }
            RepairOutput::Store { page, next } => {
                running.waiting = RepairWait::Pages(Box::new(next));
                if !page.items.is_empty() || !page.idempotency_records.is_empty() {
                    running.pages.insert(merge_id);
                    self.merge(merge_id, pair, page, effects);
                }
                self.ask_after_pages(now_ms, pair, effects);
            }
            // `Equal` never reaches this point, because `step_repair` handles it by finishing the
            // repair.
            RepairOutput::Equal | RepairOutput::Abort => self.abort(now_ms, pair),
        }
    }

    fn merge(
        &mut self,
        merge: MergeId,
        pair: ReplicaPair,
        states: States,
        effects: &mut Vec<Effect>,
    ) {
        self.repairs.merges.insert(merge, pair);
        effects.push(Effect::Merge {
            merge,
            shard: pair.shard,
            from: pair.peer,
            states,
        });
    }

    /// Sends a repair's next request if it was waiting for copied pages to be merged. A request for
    /// another page is sent if fewer than `ANTI_ENTROPY_PAGES_IN_FLIGHT` pages are being merged.
    /// Any other request is sent only when all pages are durable.
    fn ask_after_pages(&mut self, now_ms: u64, pair: ReplicaPair, effects: &mut Vec<Effect>) {
        let Some(RunningRepair {
            waiting: RepairWait::Pages(next),
            pages,
            ..
        }) = self.repairs.running.get(&pair)
        else {
            return;
        };
        let is_copy = matches!(
            **next,
            AntiEntropyRequest::Copy(..) | AntiEntropyRequest::IdempotencyRecords(..)
        );
        if pages.is_empty() || (is_copy && pages.len() < ANTI_ENTROPY_PAGES_IN_FLIGHT) {
            self.run_output(now_ms, pair, RepairOutput::Ask((**next).clone()), effects);
        }
    }

    fn ask(
        &mut self,
        now_ms: u64,
        pair: ReplicaPair,
        question: AntiEntropyRequest,
        effects: &mut Vec<Effect>,
    ) {
        let ask = AskId(self.next_id());
        let deadline_ms = self.deadline_ms(now_ms);
        if let Some(running) = self.repairs.running.get_mut(&pair) {
            running.waiting = RepairWait::Response(ask);
            running.deadline_ms = deadline_ms;
            self.repairs.asks.insert(ask, RequestPurpose::Repair(pair));
            effects.push(Effect::Ask {
                ask,
                peer: pair.peer,
                question,
            });
        }
    }

    /// Completes a repair whose differences are all merged and durable: updates the counters,
    /// records the result, and sends `Finish` to the peer. `Finish` is not sent if the repair only
    /// fetched because the peer's disk is full.
    fn finish(
        &mut self,
        now_ms: u64,
        pair: ReplicaPair,
        replica: &dyn LocalReplica,
        effects: &mut Vec<Effect>,
    ) {
        let Some(RunningRepair {
            start,
            repair,
            pages,
            ..
        }) = self.repairs.running.remove(&pair)
        else {
            return;
        };
        debug_assert!(
            pages.is_empty(),
            "the clock rises only once every copied page is durable"
        );

        self.progress.repairs += 1;
        self.progress.consecutive_failures = 0;
        self.progress.items += repair.items();

        if repair.is_one_sided() {
            // The local replica has everything that the peer has. The peer may still lack items, so
            // it must not receive `Finish`.
            return match self.compared(&start.result(), replica, effects) {
                Ok(false) => self
                    .schedule
                    .postpone(pair, now_ms.saturating_add(self.limits.full_backoff_ms)),
                // Retry soon, because the catch-up still needs a comparison with this peer or the
                // store could not be read.
                Ok(true) | Err(_) => self.schedule.failed(pair, now_ms),
            };
        }

        self.record_equal(now_ms, &start.result(), replica, effects);
        let ask = AskId(self.next_id());
        self.repairs.asks.insert(ask, RequestPurpose::Finish);
        effects.push(Effect::Ask {
            ask,
            peer: pair.peer,
            question: start.finish(),
        });
    }

    fn deadline_ms(&self, now_ms: u64) -> u64 {
        // Twice the request timeout, so that the request normally times out first.
        now_ms.saturating_add(self.limits.ask_ms.saturating_mul(2))
    }
}

/// Requests from peers.
impl AntiEntropyCore {
    /// Handles a peer's request. `Compare` and `Finish` are answered immediately, `Push` starts a
    /// merge, and all other requests become an [`Effect::Read`]. A request is declined if this node
    /// does not serve the shard to `from`.
    fn asked(
        &mut self,
        now_ms: u64,
        request: IncomingId,
        from: NodeId,
        question: AntiEntropyRequest,
        replica: &dyn LocalReplica,
        effects: &mut Vec<Effect>,
    ) {
        let answer = match question {
            AntiEntropyRequest::Compare(sides, expected) => {
                self.respond_to_compare(now_ms, from, sides, expected.as_deref(), replica, effects)
            }
            AntiEntropyRequest::Push(shard, states) => {
                if !self.serves(shard, from) || self.pushes.len() >= ANTI_ENTROPY_PUSHES_MAX {
                    AntiEntropyResponse::Declined
                } else {
                    // `merged` sends the response once the states are durable.
                    let merge = MergeId(self.next_id());
                    self.pushes.insert(merge, (request, shard));
                    effects.push(Effect::Merge {
                        merge,
                        shard,
                        from,
                        states,
                    });
                    return;
                }
            }
            AntiEntropyRequest::Finish {
                shard,
                began,
                asker,
                asked,
            } => {
                let pair = ReplicaPair { shard, peer: from };
                let result = FinishedComparison {
                    pair,
                    own: asked,
                    theirs: asker,
                    began: began.moment,
                    is_answer: false,
                };
                self.finished(now_ms, began, &result, replica, effects)
            }
            AntiEntropyRequest::Segments(shard)
            | AntiEntropyRequest::List(shard, _)
            | AntiEntropyRequest::Digests(shard, _)
            | AntiEntropyRequest::Fetch(shard, _)
            | AntiEntropyRequest::IdempotencyRecords(shard, _)
            | AntiEntropyRequest::Copy(shard, _) => {
                if self.serves(shard, from) {
                    return effects.push(Effect::Read { request, question });
                }
                AntiEntropyResponse::Declined
            }
        };

        effects.push(Effect::Reply { request, answer });
    }

    /// Handles the result of a merge, and records whether the local disk is full. Then responds to
    /// the peer if the merge was for a `Push` request, or else continues the local repair that
    /// started the merge.
    fn merged(
        &mut self,
        now_ms: u64,
        merge: MergeId,
        result: MergeResult,
        replica: &dyn LocalReplica,
        effects: &mut Vec<Effect>,
    ) {
        match result {
            MergeResult::Stored => self.disk_has_space(self.me),
            MergeResult::DiskFull => self.disk_is_full(now_ms, self.me),
            MergeResult::Failed => {}
        }

        let Some((request, shard)) = self.pushes.remove(&merge) else {
            return self.repair_merged(now_ms, merge, result, replica, effects);
        };
        let answer = match (result, replica.summary(shard)) {
            (MergeResult::Stored, Ok(summary)) => AntiEntropyResponse::Pushed(summary.writer),
            (MergeResult::DiskFull, Ok(summary)) => AntiEntropyResponse::DiskFull(summary.writer),
            (MergeResult::Failed, _) | (_, Err(_)) => AntiEntropyResponse::Declined,
        };
        effects.push(Effect::Reply { request, answer });
    }

    /// Handles a `Finish` request, with which a peer reports that its repair has made both replicas
    /// equal, and records the result. Returns `Declined` if this process has restarted or the local
    /// writer id has changed since the repair began, or if the shard is no longer served to the
    /// peer.
    fn finished(
        &mut self,
        now_ms: u64,
        began: RepairStart,
        result: &FinishedComparison,
        replica: &dyn LocalReplica,
        effects: &mut Vec<Effect>,
    ) -> AntiEntropyResponse {
        let ReplicaPair { shard, peer } = result.pair;
        let has_same_writer = replica
            .summary(shard)
            .is_ok_and(|now| now.writer == result.own.writer);
        if began.boot != self.boot || !has_same_writer || !self.serves(shard, peer) {
            return AntiEntropyResponse::Declined;
        }
        self.record_equal(now_ms, result, replica, effects);
        AntiEntropyResponse::Finished
    }

    /// Returns whether this node serves anti-entropy requests for `shard` and `from` is one of the
    /// shard's other replicas.
    fn serves(&self, shard: ShardIndex, from: NodeId) -> bool {
        self.shards
            .get(&shard)
            .is_some_and(|held| held.serves(from))
    }
}

/// Converts a finished comparison into the `RepairEnd` with which the local shard raises its clock.
/// `others` are the shard's other replicas. `register` is the peer's Paxos register, if the peer
/// has sent a valid register.
fn repair_end(
    result: &FinishedComparison,
    others: &BTreeSet<NodeId>,
    register: Option<&Register>,
) -> RepairEnd {
    let FinishedComparison { own, theirs, .. } = result;
    RepairEnd {
        began: own.learned,
        side: PeerSide {
            peer: result.pair.peer,
            writer: theirs.writer,
            committed: theirs.committed,
            is_in_sync: theirs.is_in_sync,
            finished: theirs.finished,
        },
        others: others.clone(),
        in_progress: own
            .in_progress
            .union(&theirs.in_progress)
            .copied()
            .collect(),
        is_answer: result.is_answer,
        clock: theirs.clock.clone().unwrap_or_default(),
        register: register.cloned().unwrap_or_default(),
    }
}

/// Returns the local shard clock if the initiator of a comparison (`asker`) needs it: either the
/// initiator is out of sync, or it sent a clock digest that differs from the local clock's digest.
/// Returns `None` otherwise, or if the clock cannot be read.
fn clock_for(
    asker: &ComparisonSide,
    shard: ShardIndex,
    replica: &dyn LocalReplica,
) -> Option<Context> {
    let read = || Some(replica.states(shard, &[], 0).ok()?.clock);
    match &asker.clock_digest {
        _ if !asker.is_in_sync => read(),
        Some(digest) => {
            read().filter(|clock| ClockDigest::of(clock, digest.reached.clone()) != *digest)
        }
        None => None,
    }
}

/// Returns the priority of a shard's comparisons and repairs, which depends on whether the shard is
/// catching up to a layout version, recovering from data loss, or neither.
fn urgency(shard: Option<&TrackedShard>) -> Urgency {
    let Some(catch_up) = shard.map(|shard| &shard.catch_up) else {
        return Urgency::Routine;
    };
    match catch_up.task() {
        ShardTask::Receive | ShardTask::Maintain(_) if catch_up.target().is_some() => {
            Urgency::Receiving
        }
        ShardTask::Recover(_) => Urgency::Recovering,
        ShardTask::NotHeld | ShardTask::Receive | ShardTask::Maintain(_) | ShardTask::Remove => {
            Urgency::Routine
        }
    }
}
