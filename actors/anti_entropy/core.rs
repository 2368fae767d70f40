//! The state machine of anti-entropy: which shard is compared with which peer, what follows, and
//! what peers are answered.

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
use crate::repair::{Repair, RepairInput, RepairOutput};
use crate::replica::LocalReplica;
use std::collections::{BTreeMap, BTreeSet};
use troupe_base::ids::{NodeId, ShardIndex};
use troupe_base::limits::{ANTI_ENTROPY_COPY_PAGES, ANTI_ENTROPY_PUSHES_MAX};
use troupe_causality::Context;
use troupe_shard::{PeerSide, Register, RepairEnd, ReplicaStatus, States};
use troupe_store::StoreError;

/// The state machine of anti-entropy on one node.
pub(crate) struct AntiEntropyCore {
    me: NodeId,
    boot: u64,
    limits: AntiEntropyLimits,
    /// A logical clock that counts events. A comparison proves nothing about events after its
    /// start.
    moment: u64,
    shards: BTreeMap<ShardIndex, TrackedShard>,
    schedule: Schedule,
    repairs: Repairs,
    throttle: Throttle,
    /// Peers' pushes that are being merged.
    pushes: BTreeMap<MergeId, (IncomingId, ShardIndex)>,
    next_id: u64,
    progress: AntiEntropyProgress,
    /// Nodes with a full disk (possibly this one), and when each is tried again.
    full: BTreeMap<NodeId, u64>,
    /// For each layout version, the moment since which all nodes write by it.
    acked_at: BTreeMap<u64, u64>,
    /// For each peer, the moment since which it has voided the acknowledgements from before this
    /// node's last data loss.
    invalidated_at: BTreeMap<NodeId, u64>,
    /// For each shard that was incomplete since the node last had none: the most items that a peer
    /// reported.
    to_fill: BTreeMap<ShardIndex, u64>,
}

/// A shard that this node holds or has held.
struct TrackedShard {
    view: ShardView,
    /// Its other replicas in all live versions.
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
    /// The core for node `me`. `boot` distinguishes this run of the process from others. `stored`
    /// are the shards that have a row, with their status.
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

    /// Handles one event. `now_ms` is the caller's monotonic clock.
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
            Event::Invalidated { peer } => {
                _ = self.invalidated_at.entry(peer).or_insert(self.moment)
            }
            Event::Rate(rate) => self.throttle.set_rate(rate),
            Event::CompareNow(what) => self.compare_now(what),
        }

        self.assert_invariants();
        effects
    }

    /// A snapshot of the counters and queues.
    pub(crate) fn progress(&self, now_ms: u64, replica: &dyn LocalReplica) -> AntiEntropyProgress {
        let count =
            |is: fn(&TrackedShard) -> bool| self.shards.values().filter(|shard| is(shard)).count();
        let (never_compared, oldest) = self.schedule.ages();
        AntiEntropyProgress {
            now_ms,
            waiting: self.repairs.waiting(),
            running: self.repairs.running.len(),
            throttled_ms: self.throttle.owed_ms(now_ms),
            held: count(|shard| shard.catch_up.task() != ShardTask::NotHeld),
            receiving: count(|shard| urgency(Some(shard)) == Urgency::Receiving),
            recovering: count(|shard| urgency(Some(shard)) == Urgency::Recovering),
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

    /// Whether no [`Event::Tick`] up to `until_ms` would have an effect, unless another event comes
    /// first.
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

    /// What anti-entropy is doing for the shard.
    pub(crate) fn task(&self, shard: ShardIndex) -> ShardTask {
        self.shards
            .get(&shard)
            .map_or(ShardTask::NotHeld, |shard| shard.catch_up.task())
    }

    fn assert_invariants(&self) {
        debug_assert!(
            self.repairs.running.len() <= self.limits.running_max,
            "the running rounds are bounded"
        );
        debug_assert!(
            self.pushes.len() <= ANTI_ENTROPY_PUSHES_MAX,
            "the pushes that are being merged are bounded"
        );
        self.repairs.assert_invariants();
    }
}

/// The layout, data loss and operators.
impl AntiEntropyCore {
    fn layout_changed(&mut self, mut view: AntiEntropyView, effects: &mut Vec<Effect>) {
        let is_acked_anew = !self.acked_at.contains_key(&view.acked);
        self.acked_at.entry(view.acked).or_insert(self.moment);

        // The moments of older versions are kept while a shard still catches up to one of them.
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
            // Comparisons now count for gained shards.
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
            // The next tick aborts them as timed out.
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
            .compare_now(|pair| what != CompareNow::Incomplete || is_catching_up(pair.shard));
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

    /// Adapts the progress of each shard to the status that the shard publishes.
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

    /// This replica's side at the start of a comparison; `None` if the shard is not served to
    /// `peer`, or cannot be read.
    fn side_for(
        &self,
        peer: NodeId,
        shard: ShardIndex,
        replica: &dyn LocalReplica,
    ) -> Option<ComparisonSide> {
        let held = self.shards.get(&shard).filter(|held| held.serves(peer))?;
        // Its clock covers rows that are gone, so the peer would take them for deleted.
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
            // A replica with a full disk starts no rounds, so its peers must not wait for that.
            is_returning: !is_in_step && !self.full.contains_key(&self.me),
            ..ComparisonSide::default()
        })
    }

    /// Records a comparison whose differences are all merged and durable here. Returns whether this
    /// replica still needs a comparison with the same peer, which may count soon.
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
            "a comparison is dated by its request, not by its end"
        );

        // An idle node does not wake its shards.
        if urgency(self.shards.get(&index)) == Urgency::Routine && self.schedule.is_repeated(result)
        {
            self.schedule.caught_up(result);
            return Ok(false);
        }
        // A replica that has changed its writer id meanwhile may have lost what was compared.
        if replica.summary(index)?.writer != own.writer {
            return Ok(self.awaits(pair));
        }
        self.schedule.caught_up(result);
        let Some(shard) = self.shards.get_mut(&index) else {
            return Ok(false);
        };

        // The moment from which comparisons count towards catching up, if it has come.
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

        // An incomplete replica also needs the peer's clock: only the clock covers collected
        // tombstones. A replica that catches up needs the peer's register: a proposal may be chosen
        // and not be in any row yet.
        let has_all = (own.is_in_sync || theirs.clock.is_some()) && register.is_some();
        let counts_since = since.filter(|_| is_answer && has_all);
        let with = Counterpart {
            peer,
            is_in_sync: theirs.is_in_sync,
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

/// Comparisons of many shards at once.
impl AntiEntropyCore {
    /// Sends each available peer the sides of the shards that are due, and one hash for those that
    /// have not changed.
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

    /// This node's side of a comparison that it initiates.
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
            // The hash was right, so the peer has left these sides out.
            theirs.extend(expected.values().map(|(_, theirs)| Some(theirs.side())));
        }
        sides.extend(expected.into_iter().map(|(shard, (own, _))| (shard, own)));
        let (their_moment, theirs) = match answer {
            Some(AntiEntropyResponse::Compared(moment, theirs)) if theirs.len() == sides.len() => {
                (moment, theirs)
            }
            // Without an answer that fits the request, the comparison of every shard has failed.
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

            // Outcomes are copied only from a peer that is awaited. Without the register, a
            // comparison does not count.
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
                // No digest covers outcomes, so they need a round even between equal replicas.
                self.schedule.needs_repair(pair);
                self.repairs.wait(urgency(self.shards.get(&shard)), start);
            } else if is_equal {
                self.record_equal(now_ms, &start.result(), replica, effects);
            } else {
                self.differs(now_ms, start);
            }
        }
    }

    /// Whether this replica needs a comparison with the peer to catch up.
    fn awaits(&self, pair: ReplicaPair) -> bool {
        self.shards
            .get(&pair.shard)
            .is_some_and(|held| held.catch_up.waits_for(pair.peer, self.me, &held.view))
    }

    /// Leaves a difference to the peer if that will fetch, or queues a round once it has lasted.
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

        // After a read error, or a comparison that did not count, the next one is due soon.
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
            // The clock is read before the digest, so it covers nothing that the digest lacks.
            let clock = clock_for(&theirs, shard, replica);
            let Some(own) = self.side_for(from, shard, replica) else {
                sides.push(None);
                continue;
            };

            // The peer asks again for the registers whose proposals do not fit.
            let fits = |register: &Register| {
                register.open.is_none() || proposal_bytes < self.limits.answers.states_bytes
            };
            let register = theirs
                .wants_register
                .then(|| replica.register(shard))
                .filter(fits);
            proposal_bytes += register.as_ref().map_or(0, Register::bytes);

            // A register is sent only together with the time up to which outcomes are to be copied.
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
                ..own.clone()
            }));

            let pair = ReplicaPair { shard, peer: from };
            if own.digest == theirs.digest {
                // Both hold the same live dots, so each has every dot that the other has committed.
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

    /// This node's sides of the expected shards; none if they are as `from` expects them.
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

/// Rounds that this node initiates.
impl AntiEntropyCore {
    /// Starts the comparisons that are due and advances the rounds.
    fn tick(&mut self, now_ms: u64, replica: &dyn LocalReplica, effects: &mut Vec<Effect>) {
        self.abort_stale_repairs(now_ms);
        let is_filled = |shard: &ShardIndex| urgency(self.shards.get(shard)) == Urgency::Routine;
        if self.repairs.waiting() == 0 && self.to_fill.keys().all(is_filled) {
            self.to_fill.clear();
        }

        // A replica with a full disk could not store what it fetches. Its peers still fetch from
        // it.
        if self.has_disk_space(now_ms, self.me) {
            self.compare_due(now_ms, replica, effects);
        }

        self.resume(now_ms, replica, effects);
        self.begin_repairs(now_ms, replica, effects);
    }

    /// Aborts rounds that timed out, and those of shards that this node or the peer no longer
    /// holds.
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

    /// False while `node` is backed off because its disk was full.
    fn has_disk_space(&self, now_ms: u64, node: NodeId) -> bool {
        self.full
            .get(&node)
            .is_none_or(|retry_ms| *retry_ms <= now_ms)
    }

    /// `node` refused states because its disk is full: backs off from it.
    fn disk_is_full(&mut self, now_ms: u64, node: NodeId) {
        self.full
            .insert(node, now_ms.saturating_add(self.limits.full_backoff_ms));
    }

    /// `node` stored states. If its disk was full before, the shards that it missed are compared
    /// now.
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
                "two rounds of a shard would fetch the same items"
            );

            // A round with another peer may have filled the shard since the comparison.
            let own = ComparisonSide {
                items: replica.items(pair.shard),
                ..start.own.clone()
            };
            let mut repair = Repair::new(pair.shard, &own, &start.theirs, self.limits.answers);
            if !self.has_disk_space(now_ms, pair.peer) {
                repair.stop_pushing();
            }

            // A single round probes whether a disk has space again, so the pause begins anew for
            // the others.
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
                // `run_output` replaces this.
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

    /// Whether another round may become active. Paused rounds do not count: a small shard's round
    /// is mostly its pause.
    fn has_free_slot(&self) -> bool {
        let is_active =
            |running: &&RunningRepair| !matches!(running.waiting, RepairWait::Pause { .. });
        self.repairs.running.values().filter(is_active).count() < self.limits.repairs_max
    }

    /// Resumes rounds whose pause is over or that are no longer throttled.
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

    /// Handles a response, or the failure of a request.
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

                // A late answer still tells the state of the peer's disk.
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
                    // The round has ended, or a newer one has replaced it.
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

        // The merge may belong to an earlier round of the same pair.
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
            // The round ends, but is not counted as a failure.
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
            // `Equal` never comes here: `step_repair` has finished the round.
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

    /// Sends the request that waits for copied pages, if few enough of them are still being merged.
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
        if pages.is_empty() || (is_copy && pages.len() < ANTI_ENTROPY_COPY_PAGES) {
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

    /// Ends a round whose differences are all merged and durable.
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
            // This replica has everything that the peer has. The reverse is not true, so the peer
            // gets no `Finish`.
            return match self.compared(&start.result(), replica, effects) {
                Ok(false) => self
                    .schedule
                    .postpone(pair, now_ms.saturating_add(self.limits.full_backoff_ms)),
                // Retry soon: this replica still needs a comparison that counts.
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
    /// Handles a peer's request.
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
                    // `merged` replies, once the states are durable.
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

    /// Handles the outcome of a merge, either of a peer's push or of a local round.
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

    /// The initiator reports that its round has finished. The round counts only if this replica's
    /// boot and writer id are unchanged.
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

    /// Whether this node serves `shard` and `from` is one of its replicas.
    fn serves(&self, shard: ShardIndex, from: NodeId) -> bool {
        self.shards
            .get(&shard)
            .is_some_and(|held| held.serves(from))
    }
}

/// What a comparison proves to the shard, whose other replicas are `others`. `register` is the
/// peer's, if it has sent a valid one.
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

/// This replica's clock, if the initiator of a comparison needs it.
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

/// The priority of a shard's comparisons.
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
