//! The leader's state machine: it decides one group of conditional writes.
//!
//! This is CASPaxos (Rystsov: "CASPaxos: Replicated State Machines without logs", 2018), in which the register's value
//! is the newest change and the state lies in the rows. Three rules go beyond the paper:
//!
//! * A proposal is *finished* before the next one is evaluated: chosen, and stored at a majority of each live layout
//!   version. So the rows of any majority show all earlier conditional writes.
//! * The leader's own replica is part of every majority. So a replica that loses its disk finds at the leader whatever
//!   its answers have helped to decide.
//! * A leader keeps its ballot from one group to the next, unless one of its proposals may be open.

use super::group::{ConditionalRequest, Evaluation, Group, LeaderTime, MergedItems, RequestOutcome};
use crate::causality::Context;
use crate::coverage::{self, Situation};
use crate::ids::{NodeId, ShardIndex};
use crate::layout::{Layout, ReplicaSet};
use crate::limits::CONDITIONAL_BALLOTS_MAX;
use crate::mutation::{Mutation, is_on};
use crate::shard::{
    Proposal, ProposalId, Register, RegisterBallot, RegisterPromise, RegisterReply, RegisterRequest,
    ShardLimits, States, UnknownCause, WriteError,
};
use std::collections::BTreeMap;

/// What a leader remembers from one group to the next. It may be forgotten at any time.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct LeaderTerm {
    /// The ballot that the last group ended with, if it may be used again.
    ballot: Option<RegisterBallot>,
    /// The highest round that the leader has seen.
    round: u64,
    /// The newest proposal that it knows to be finished.
    finished: ProposalId,
    /// Whether the leader was outbid, or its own replica has failed, since that replica last accepted a value.
    was_refused: bool,
}

/// The circumstances in which a group is decided.
#[derive(Clone, Debug)]
pub struct DecisionPlan {
    /// This node. It must be in the shard's read set.
    pub node: NodeId,
    /// The shard.
    pub shard: ShardIndex,
    /// The layout. It is held until the decision ends, like that of any write.
    pub layout: Layout,
    /// The other replicas of all live versions that can be reached, the nearest first.
    pub peers: Vec<NodeId>,
    /// A random number other than 0, which makes new ballots unique.
    pub leader: u64,
    /// The limits on items and proposals.
    pub limits: ShardLimits,
}

/// Identifies a phase within one decision. A reply to an earlier phase is ignored.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug, Default)]
pub struct PhaseId(u32);

/// An input of [`Decision::step`].
#[derive(Clone, Debug)]
pub enum Event {
    /// The result of [`Effect::Ask`]. Each request needs exactly one, if only an error after a deadline.
    Replied {
        /// The phase of the request.
        phase: PhaseId,
        /// The replica.
        node: NodeId,
        /// Its reply.
        reply: Result<RegisterReply, WriteError>,
    },
    /// The result of [`Effect::Store`].
    Stored(Result<(), WriteError>),
    /// The replies take longer than usual. The replicas that were not needed so far are asked too.
    Late,
    /// Another replica has lost data, so its replies no longer count. It must arrive before any reply that is handled
    /// after this node has confirmed the loss to that replica.
    PeerLostData,
}

/// An output of [`Decision::step`].
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Effect {
    /// Send a request to a replica, which may be this node's own.
    Ask {
        /// Comes back in [`Event::Replied`].
        phase: PhaseId,
        /// The replica.
        node: NodeId,
        /// The request.
        request: RegisterRequest,
    },
    /// Have this node's shard merge the states and replicate them to a majority of each live version.
    Store(States),
    /// Answer the first requests of the group, and queue the others again. This is the last effect.
    Finish(Vec<RequestOutcome>),
}

/// The decision of one group. A group without writes only finishes the open proposal, and reports that to all replicas.
#[derive(Clone, Debug)]
pub struct Decision {
    plan: DecisionPlan,
    term: LeaderTerm,
    group: Group,
    ballot: RegisterBallot,
    ballots_used: u32,
    phase: Phase,
    phase_id: PhaseId,
    /// The replicas that were asked in this phase.
    votes: BTreeMap<NodeId, Vote>,
    /// Whether this phase asks all replicas, and not only as many as its quorum needs.
    asks_all: bool,
    /// The evaluated group, from the moment when it may take effect.
    own: Option<OwnProposal>,
}

#[derive(Clone, Debug)]
enum Phase {
    Prepare {
        items: MergedItems,
        /// The join of the registers that were reported.
        newest: Register,
        newest_time: u64,
    },
    Accept(ProposalId, Proposal),
    /// The proposal is chosen. Without one, only repairs are stored.
    Store(Option<(ProposalId, Proposal)>),
    Done,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Vote {
    Asked,
    /// The replica promised or accepted. `sent_states` is false if it confirmed hashes instead.
    Granted {
        is_complete: bool,
        sent_states: bool,
    },
    Failed,
}

#[derive(Clone, Debug)]
struct OwnProposal {
    evaluation: Evaluation,
    /// The ballot under which it was first proposed.
    origin: RegisterBallot,
}

/// The replicas that may lead a shard, in the order in which every node tries them. Shards begin at different replicas,
/// which spreads the work. Two nodes that disagree about the leader only slow each other down.
pub fn leaders(layout: &Layout, shard: ShardIndex) -> impl Iterator<Item = NodeId> {
    let nodes = &layout.read_set(shard).nodes;
    nodes.iter().copied().cycle().skip(shard.index() % nodes.len().max(1)).take(nodes.len())
}

impl Decision {
    /// Begins to decide `requests`. No other decision of this node may be under way for the shard.
    pub fn start(
        term: LeaderTerm,
        plan: DecisionPlan,
        requests: Vec<ConditionalRequest>,
    ) -> (Decision, Vec<Effect>) {
        let mut decision = Decision {
            plan,
            term,
            group: Group::new(requests),
            ballot: term.ballot.unwrap_or_default(),
            ballots_used: 0,
            phase: Phase::Done,
            phase_id: PhaseId::default(),
            votes: BTreeMap::new(),
            asks_all: false,
            own: None,
        };
        let mut effects = Vec::new();
        match term.ballot {
            Some(_) => decision.prepare(&mut effects),
            None => decision.retry(&mut effects),
        }
        (decision, effects)
    }

    /// Handles one event.
    pub fn step(&mut self, now: LeaderTime, event: Event) -> Vec<Effect> {
        let mut effects = Vec::new();
        let is_voting = matches!(self.phase, Phase::Prepare { .. } | Phase::Accept(..));
        match event {
            Event::Replied { phase, node, reply } if phase == self.phase_id && is_voting => {
                self.replied(now, node, reply, &mut effects);
            }
            Event::Stored(outcome) => self.stored(outcome, &mut effects),
            Event::Late if is_voting => {
                self.asks_all = true;
                self.advance(now, &mut effects);
            }
            // The shard voids the acknowledgements of a store itself.
            Event::PeerLostData if is_voting => self.retry(&mut effects),
            Event::Replied { .. } | Event::Late | Event::PeerLostData => {}
        }
        effects
    }

    /// The outcomes that the group's first requests have if the leader's own proposal is chosen; `None` without one.
    pub fn proposed(&self) -> Option<&[RequestOutcome]> {
        Some(&self.own.as_ref()?.evaluation.outcomes)
    }

    /// What the next decision starts with, once this one has finished.
    pub fn term(&self) -> LeaderTerm {
        self.term
    }

    /// Starts over with a higher ballot, or gives up.
    fn retry(&mut self, effects: &mut Vec<Effect>) {
        self.term.ballot = None;
        if self.ballots_used >= CONDITIONAL_BALLOTS_MAX {
            return self.fail(WriteError::Contended, effects);
        }
        self.ballots_used += 1;
        self.term.round = self.term.round.saturating_add(1);
        self.ballot = RegisterBallot { round: self.term.round, leader: self.plan.leader };
        self.prepare(effects);
    }

    fn prepare(&mut self, effects: &mut Vec<Effect>) {
        let phase =
            Phase::Prepare { items: MergedItems::default(), newest: Register::default(), newest_time: 0 };
        self.enter(phase);
        self.asks_all = self.group.is_empty();
        self.ask(self.plan.node, effects);
    }

    fn propose(&mut self, time: u64, proposal: Proposal, effects: &mut Vec<Effect>) {
        // The replicas that have just answered are the likeliest to answer again.
        let votes = &self.votes;
        self.plan.peers.sort_by_key(|peer| !matches!(votes.get(peer), Some(Vote::Granted { .. })));
        self.enter(Phase::Accept(ProposalId { ballot: self.ballot, time }, proposal));
        // Until this proposal is finished, a second one under the same ballot could be outranked by it.
        self.term.ballot = self.term.ballot.filter(|_| is_on(Mutation::BallotKeptOverAnOpenProposal));
        self.ask(self.plan.node, effects);
        self.ask_peers_early(effects);
    }

    /// Lets the other replicas commit a proposal at the same time as this node's own. If that one then refuses, the
    /// outcome is unknown, so a leader that was refused lately waits for it.
    ///
    /// So does a leader while replica sets differ. It may be the sole replica of one, and then refuses a proposal if it
    /// has decided a write alone in the meantime.
    fn ask_peers_early(&mut self, effects: &mut Vec<Effect>) {
        let layout = self.plan.layout.clone();
        let sets = layout.write_sets(self.plan.shard);
        let is_stable = sets.len() == 1 || is_on(Mutation::PeersAskedEarlyDuringHandOver);
        if is_stable && !self.term.was_refused {
            sets.iter().for_each(|set| _ = self.recruit(set, false, effects));
        }
    }

    fn enter(&mut self, phase: Phase) {
        (self.phase, self.phase_id, self.asks_all) = (phase, PhaseId(self.phase_id.0 + 1), false);
        self.votes.clear();
    }

    fn ask(&mut self, node: NodeId, effects: &mut Vec<Effect>) {
        let request = match &self.phase {
            Phase::Prepare { items, .. } => {
                let items =
                    if node == self.plan.node { self.group.keys() } else { self.group.keys_of(items) };
                RegisterRequest::Prepare { ballot: self.ballot, finished: self.term.finished, items }
            }
            Phase::Accept(id, proposal) => RegisterRequest::Accept { id: *id, proposal: proposal.clone() },
            Phase::Store(_) | Phase::Done => return,
        };
        self.votes.insert(node, Vote::Asked);
        effects.push(Effect::Ask { phase: self.phase_id, node, request });
    }

    fn replied(
        &mut self,
        now: LeaderTime,
        node: NodeId,
        reply: Result<RegisterReply, WriteError>,
        effects: &mut Vec<Effect>,
    ) {
        let is_own = node == self.plan.node;
        let did_nothing = match &reply {
            Ok(reply) => matches!(reply, RegisterReply::Rejected(_)),
            Err(error) => error.is_certainly_not_stored(),
        };
        let is_only_asked = is_own && (self.votes.len() == 1 || is_on(Mutation::SentProposalWithdrawn));
        if is_only_asked && did_nothing && self.own.as_ref().is_some_and(|own| own.origin == self.ballot) {
            // No other replica has received the proposal.
            self.own = None;
        }
        let vote = match (reply, &self.phase) {
            (Ok(RegisterReply::Rejected(promised)), _) => {
                coverage::reach_if(Situation::LeaderOutbidDuringAccept, || {
                    matches!(self.phase, Phase::Accept(..))
                });
                (self.term.round, self.term.was_refused) = (self.term.round.max(promised.round), true);
                return self.retry(effects);
            }
            (Err(error), _) if is_own => {
                self.term.was_refused = true;
                return self.fail(error, effects);
            }
            (Ok(RegisterReply::Promised(promise)), Phase::Prepare { .. }) => self.promised(is_own, &promise),
            (Ok(RegisterReply::Accepted { is_complete }), Phase::Accept(_, proposal)) => {
                // A full disk still accepts deletions.
                self.term.was_refused = self.term.was_refused && !(is_own && proposal.has_value());
                Some(Vote::Granted { is_complete, sent_states: true })
            }
            (Ok(RegisterReply::Promised(_) | RegisterReply::Accepted { .. }) | Err(_), _) => None,
        };
        self.votes.insert(node, vote.unwrap_or(Vote::Failed));
        self.advance(now, effects);
    }

    /// Records a promise. `None` if it is malformed.
    fn promised(&mut self, is_own: bool, promise: &RegisterPromise) -> Option<Vote> {
        let Phase::Prepare { items, newest, newest_time } = &mut self.phase else { return None };
        if let Some(newer) = &promise.newer {
            newer.is_of(self.plan.shard).then(|| newest.join(newer))?;
        }
        *newest_time = promise.newest_time.max(*newest_time);
        match is_own {
            true => *items = MergedItems::new(promise)?,
            false if is_on(Mutation::ConditionCheckedAtTheLeaderOnly) => {}
            false => items.merge(promise)?,
        }
        let sent_states = promise.items.iter().all(Option::is_some);
        Some(Vote::Granted { is_complete: promise.is_complete, sent_states })
    }

    /// Asks as many replicas as the phase still needs, and ends it once each replica set has a majority.
    fn advance(&mut self, now: LeaderTime, effects: &mut Vec<Effect>) {
        match self.votes.get(&self.plan.node) {
            Some(Vote::Granted { .. }) => {}
            Some(Vote::Asked) => return,
            Some(Vote::Failed) | None => return self.fail(WriteError::NoCoordinator, effects),
        }
        if matches!(&self.phase, Phase::Prepare { items, .. } if items.differ()) {
            self.votes.retain(|_, vote| !matches!(vote, Vote::Granted { sent_states: false, .. }));
        }
        let layout = self.plan.layout.clone();
        let mut sets = layout.write_sets(self.plan.shard);
        if is_on(Mutation::MajorityOfTheNewestVersionOnly) {
            sets = &sets[sets.len().saturating_sub(1)..];
        }
        let mut is_reached = true;
        for set in sets {
            let is_read = set.nodes == layout.read_set(self.plan.shard).nodes;
            let (granted, asked) = self.recruit(set, is_read, effects);
            if granted + asked < set.majority() {
                return match self.phase {
                    // The proposal may be chosen. A new ballot finds out, if the replicas answer it.
                    Phase::Accept(..) => self.retry(effects),
                    Phase::Prepare { .. } | Phase::Store(_) | Phase::Done => {
                        self.fail(WriteError::NoCoordinator, effects);
                    }
                };
            }
            is_reached &= granted >= set.majority();
        }
        match std::mem::replace(&mut self.phase, Phase::Done) {
            Phase::Prepare { items, newest, newest_time } if is_reached => {
                self.prepared(now, &items, newest, newest_time, effects);
            }
            Phase::Accept(id, proposal) if is_reached => self.store(Some((id, proposal)), effects),
            phase => self.phase = phase,
        }
    }

    /// Asks further members of `set` if it needs them. Returns how many have granted the request, and how many still may.
    /// In the set that is read, only complete replicas count.
    fn recruit(&mut self, set: &ReplicaSet, is_read: bool, effects: &mut Vec<Effect>) -> (usize, usize) {
        let (mut granted, mut asked) = (0, 0);
        for vote in set.nodes.iter().filter_map(|node| self.votes.get(node)) {
            match vote {
                Vote::Granted { is_complete, .. } => granted += usize::from(*is_complete || !is_read),
                Vote::Asked => asked += 1,
                Vote::Failed => {}
            }
        }
        for at in 0..self.plan.peers.len() {
            let peer = self.plan.peers[at];
            let is_needed = self.asks_all || granted + asked < set.majority();
            if is_needed && set.nodes.contains(&peer) && !self.votes.contains_key(&peer) {
                self.ask(peer, effects);
                asked += 1;
            }
        }
        (granted, asked)
    }

    /// A majority of each replica set has promised.
    fn prepared(
        &mut self,
        now: LeaderTime,
        items: &MergedItems,
        newest: Register,
        newest_time: u64,
        effects: &mut Vec<Effect>,
    ) {
        self.term.ballot = Some(self.ballot);
        let is_news = newest.accepted > self.term.finished;
        let open = newest.open.filter(|_| is_news && !is_on(Mutation::OpenProposalIgnored));
        // A leader proposes many times under one ballot, so the ballot alone does not identify its proposal.
        let is_found = |own: &OwnProposal| {
            open.as_ref().is_some_and(|open| open.origin == own.origin)
                && (newest.accepted.time == own.evaluation.time || is_on(Mutation::ProposalKnownByItsBallot))
        };
        if self.own.as_ref().is_some_and(|own| !is_found(own)) {
            // Another leader has finished this leader's proposal, or has replaced it. No replica records which.
            return self.fail(WriteError::Contended, effects);
        }
        if let Some(open) = open {
            coverage::reach_if(Situation::OpenProposalFinishedByAnotherLeader, || self.own.is_none());
            return self.propose(newest.accepted.time, open, effects);
        }
        self.term.finished = self.term.finished.max(newest.accepted);
        if self.group.is_empty() {
            let outcomes = vec![Ok(Vec::new()); self.group.len()];
            return if is_news { self.prepare(effects) } else { self.finish(outcomes, effects) };
        }
        let previous = self.term.finished.time;
        let evaluation = self.group.evaluate(items, newest_time.max(previous), now, &self.plan.limits);
        let (time, origin) = (evaluation.time, self.ballot);
        let proposal = Proposal { origin, previous, items: evaluation.written.as_slice().into() };
        let needs_repair = !evaluation.repairs.is_empty() && !is_on(Mutation::RefusedWithoutTheRepair);
        if proposal.items.is_empty() && !needs_repair {
            return self.finish(evaluation.outcomes, effects);
        }
        self.own = Some(OwnProposal { evaluation, origin });
        match proposal.items.is_empty() {
            true => self.store(None, effects),
            false => self.propose(time, proposal, effects),
        }
    }

    fn store(&mut self, chosen: Option<(ProposalId, Proposal)>, effects: &mut Vec<Effect>) {
        let mut items = chosen.as_ref().map_or_else(Vec::new, |(_, proposal)| proposal.items.to_vec());
        items.extend(self.own.iter().flat_map(|own| &own.evaluation.repairs).cloned());
        self.enter(Phase::Store(chosen));
        // The contexts are in the states.
        effects.push(Effect::Store(States { clock: Context::empty(), items }));
        if is_on(Mutation::AnsweredBeforeTheStore) && self.own.is_some() {
            self.stored(Ok(()), effects);
        }
    }

    fn stored(&mut self, outcome: Result<(), WriteError>, effects: &mut Vec<Effect>) {
        let Phase::Store(chosen) = &self.phase else { return };
        if let Err(error) = outcome {
            return self.fail(error, effects);
        }
        if let Some((id, _)) = chosen {
            (self.term.finished, self.term.ballot) = (*id, Some(self.ballot));
        }
        match self.own.take() {
            Some(own) => self.finish(own.evaluation.outcomes, effects),
            None => self.prepare(effects),
        }
    }

    /// Ends without a decision. Only the writes in a proposal that a replica may have accepted have an unknown outcome.
    fn fail(&mut self, cause: WriteError, effects: &mut Vec<Effect>) {
        let (not_applied, unknown) = match cause {
            WriteError::Unknown(_) => (WriteError::NoCoordinator, cause),
            _ => (cause, WriteError::Unknown(UnknownCause::Replicas)),
        };
        let outcomes = match self.own.take().filter(|own| !own.evaluation.written.is_empty()) {
            // A refusal may rest on the writes before it, so it cannot be answered either.
            Some(own) => own.evaluation.outcomes.iter().map(Result::is_ok).collect(),
            None => vec![false; self.group.len()],
        };
        let error = |is_proposed| Err(if is_proposed { unknown.clone() } else { not_applied.clone() });
        self.finish(outcomes.into_iter().map(error).collect(), effects);
    }

    fn finish(&mut self, outcomes: Vec<RequestOutcome>, effects: &mut Vec<Effect>) {
        self.enter(Phase::Done);
        effects.push(Effect::Finish(outcomes));
    }
}
