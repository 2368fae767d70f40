//! The leader's state machine: it decides one group of transactions.
//!
//! This is CASPaxos (Rystsov: "CASPaxos: Replicated State Machines without logs", 2018), in which
//! the register's value is the newest change and the state lies in the rows. Six rules go beyond
//! the paper:
//!
//! * A proposal is *finished* before the next one is evaluated: chosen, and stored at a majority of
//!   each live layout version. So the rows of any majority show all earlier conditional writes.
//! * The leader's own replica is part of every majority. So a replica that loses its disk finds at
//!   the leader whatever its answers have helped to decide.
//! * A leader keeps its ballot from one group to the next, unless one of its proposals may be open.
//! * A leader gives no answer before a proposal is finished under its ballot. That voids the open
//!   proposals of earlier leaders, which would otherwise take effect after answers that did not see
//!   them.
//! * If it and one other replica are a majority, a leader that has kept its ballot evaluates on its
//!   own replica alone, and *offers* the proposal with its Prepare. The other replica checks it, so
//!   the leader accepts it last.
//! * A leader that is interrupted after it has proposed finds out what became of its proposal, from
//!   the [`Lineage`] of the newest one. If its own replica fails or stalls, it hands the proposal
//!   over to another leader.

use crate::apply::LeaderTime;
use crate::group::{Evaluation, Group, MergedItems, Predecessor, QueuedTransaction};
use std::collections::BTreeMap;
use std::sync::Arc;
use troupe_base::coverage::{self, Situation};
use troupe_base::ids::{NodeId, ShardIndex};
use troupe_base::limits::{
    CONDITIONAL_BALLOTS_MAX, CONDITIONAL_PAUSES_IN_DOUBT_MAX, CONDITIONAL_PAUSES_MS,
};
use troupe_base::mutation::{Mutation, is_on};
use troupe_causality::Context;
use troupe_control::layout::{Layout, ReplicaSet};
use troupe_quorum::message::transaction::RequestOutcome;
use troupe_shard::{
    Acceptors, Lineage, Proposal, ProposalId, Register, RegisterBallot, RegisterPromise,
    RegisterReply, RegisterRequest, ShardLimits, States, UnknownCause, Verdict, WriteError,
};

/// What a leader remembers from one group to the next. It may be forgotten at any time.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct LeaderTerm {
    /// The ballot that the last group ended with, if it may be used again.
    ballot: Option<RegisterBallot>,
    /// The number in all its ballots, or 0 before the first decision.
    leader: u64,
    /// The highest round that the leader has seen.
    round: u64,
    /// The newest proposal that it knows to be finished.
    finished: ProposalId,
    lineage: Lineage,
    /// Whether the leader was outbid, or its own replica has failed, since that replica last
    /// accepted a value.
    was_refused: bool,
    /// Whether it has lately learned the ballots of its peers. A higher one then belongs to a
    /// leader that is at work.
    is_current: bool,
}

impl LeaderTerm {
    /// A time up to which all chosen proposals are finished.
    pub fn finished_time(&self) -> u64 {
        self.finished.time
    }

    /// The term of a leader that was idle for so long that another one may have come and gone.
    #[must_use]
    pub fn after_idling(self) -> LeaderTerm {
        LeaderTerm {
            is_current: false,
            ..self
        }
    }
}

/// The circumstances in which a group is decided.
#[derive(Clone, Debug)]
pub struct DecisionPlan {
    /// This node. It must be in the shard's read set.
    pub node: NodeId,
    pub shard: ShardIndex,
    /// The layout. It is held until the decision ends, like that of any write.
    pub layout: Layout,
    /// The other replicas of all live versions that can be reached, the nearest first.
    pub peers: Vec<NodeId>,
    /// A random number other than 0, which makes the ballots of a new term unique.
    pub leader: u64,
    /// The limits on items and proposals.
    pub limits: ShardLimits,
    /// Whether an offer is likely to be quicker than Prepare and Accept. It takes a round trip
    /// less, and one more commit in a row.
    pub may_offer: bool,
}

/// Identifies a phase within one decision. A reply to an earlier phase is ignored.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug, Default)]
pub struct PhaseId(u32);

/// An input of [`Decision::step`].
#[derive(Clone, Debug)]
pub enum Event {
    /// The result of [`Effect::Ask`]. Each request needs exactly one, if only an error after a
    /// deadline.
    Replied {
        /// The phase of the request.
        phase: PhaseId,
        node: NodeId,
        reply: Result<RegisterReply, WriteError>,
    },
    /// The result of [`Effect::Store`].
    Stored(PhaseId, Result<(), WriteError>),
    /// The replies take longer than usual. The replicas that were not needed so far are asked too.
    Late,
    /// Another replica has lost data, so its replies no longer count. It must arrive before any
    /// reply that is handled after this node has confirmed the loss to that replica.
    PeerLostData,
    /// The client of the request at this place in the group has gone. A request that is proposed
    /// already stays so.
    Abandoned(usize),
    /// This node's disk has stalled or is slow, and other replicas may be able to lead.
    Stalled,
    /// A replica that comes before this one among the leaders can be reached again.
    Superseded,
    /// The result of [`Effect::HandOver`]; `None` if no other leader could tell.
    Settled(Option<Verdict>),
    /// An [`Effect::Pause`] is over. These replicas can be reached now, as in
    /// [`DecisionPlan::peers`].
    Resumed(Vec<NodeId>),
}

/// An output of [`Decision::step`].
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Effect {
    /// Send a request to a replica, which may be this node's own.
    Ask {
        /// Comes back in [`Event::Replied`].
        phase: PhaseId,
        node: NodeId,
        /// The request. A replica that is the only one in the decision's layout is told so.
        request: RegisterRequest,
    },
    /// Have this node's shard merge the states and replicate them to a majority of each live
    /// version.
    Store(PhaseId, Arc<States>, Option<Acceptors>),
    /// Have another leader [settle](Decision::settle) the open proposal of this register.
    HandOver(Box<Register>),
    /// Wait until another leader can have finished a group, and then for a random time below this
    /// many milliseconds.
    Pause(u64),
    /// Answer the first requests of the group, and queue the others again. This is the last effect.
    Finish(Vec<RequestOutcome>),
}

/// The decision of one group. A group without requests only finishes the open proposal, and reports
/// that to all replicas.
#[derive(Clone, Debug)]
pub struct Decision {
    plan: DecisionPlan,
    term: LeaderTerm,
    group: Group,
    ballot: RegisterBallot,
    ballots_used: u32,
    pauses_made: usize,
    /// Whether it has given way to a leader that has returned. It does so once.
    has_yielded: bool,
    phase: Phase,
    phase_id: PhaseId,
    /// The replicas that were asked in this phase.
    votes: BTreeMap<NodeId, Vote>,
    /// Whether this phase asks all replicas, and not only as many as its quorum needs.
    asks_all: bool,
    /// Whether the Prepare of this phase offers the doubted proposal.
    is_offering: bool,
    /// The outcomes of the evaluated group, from the moment when it may take effect.
    evaluation: Option<Vec<RequestOutcome>>,
    /// A register that holds the proposal whose fate the decision has to find out: the group's, or
    /// one to be settled.
    doubted: Option<Register>,
    verdict: Option<Verdict>,
    /// See [`Decision::last_finished`].
    last_finished: Option<Register>,
}

#[derive(Clone, Debug)]
enum Phase {
    Prepare {
        items: MergedItems,
        /// The join of the registers that were reported.
        newest: Register,
        newest_time: u64,
    },
    /// The register that the replicas are asked to have.
    Accept(Register),
    /// The proposal of this register is chosen. Without one, the group's states are stored and no
    /// register changes.
    Store(Option<Register>),
    /// Another leader is asked, because of this failure.
    HandOver(WriteError),
    Pause,
    Done,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Vote {
    Asked,
    /// The replica promised or accepted.
    Granted {
        is_complete: bool,
    },
    Failed,
}

impl Decision {
    /// Begins to decide `requests`. No other decision of this node may be under way for the shard.
    pub fn start(
        term: LeaderTerm,
        plan: DecisionPlan,
        requests: Vec<QueuedTransaction>,
    ) -> (Decision, Vec<Effect>) {
        Decision::begin(term, plan, requests, None)
    }

    /// Like [`Decision::start`] without requests, but also finds out what became of the open
    /// proposal of `register`, which another node has sent. Afterwards it is finished or void. See
    /// [`Decision::verdict`].
    pub fn settle(
        mut term: LeaderTerm,
        plan: DecisionPlan,
        register: Register,
    ) -> (Decision, Vec<Effect>) {
        term.ballot = term
            .ballot
            .filter(|ballot| *ballot >= register.accepted.ballot);
        term.round = term.round.max(register.accepted.ballot.round);
        Decision::begin(
            term,
            plan,
            Vec::new(),
            Some(register).filter(|register| register.open.is_some()),
        )
    }

    fn begin(
        term: LeaderTerm,
        plan: DecisionPlan,
        requests: Vec<QueuedTransaction>,
        doubted: Option<Register>,
    ) -> (Decision, Vec<Effect>) {
        let mut decision = Decision {
            term: LeaderTerm {
                leader: if term.leader == 0 {
                    plan.leader
                } else {
                    term.leader
                },
                ..term
            },
            plan,
            group: Group::new(requests),
            ballot: term.ballot.unwrap_or_default(),
            ballots_used: 0,
            pauses_made: 0,
            has_yielded: false,
            phase: Phase::Done,
            phase_id: PhaseId::default(),
            votes: BTreeMap::new(),
            asks_all: false,
            is_offering: false,
            evaluation: None,
            doubted,
            verdict: None,
            last_finished: None,
        };
        let mut effects = Vec::new();
        match term.ballot {
            Some(_) => decision.prepare(&mut effects),
            None => decision.retry(&mut effects),
        }
        (decision, effects)
    }

    pub fn step(&mut self, now: LeaderTime, event: Event) -> Vec<Effect> {
        let mut effects = Vec::new();
        let is_voting = matches!(self.phase, Phase::Prepare { .. } | Phase::Accept(..));
        match event {
            Event::Replied { phase, node, reply } if phase == self.phase_id && is_voting => {
                self.replied(now, node, reply, &mut effects);
            }
            Event::Stored(phase, outcome) if phase == self.phase_id => {
                self.stored(outcome, &mut effects)
            }
            Event::Late if is_voting => {
                self.asks_all = true;
                self.advance(now, &mut effects);
            }
            // The shard voids the acknowledgements of a store itself.
            Event::PeerLostData if is_voting => self.retry(&mut effects),
            Event::Abandoned(request) => self.group.abandon(request),
            Event::Stalled
                if (is_voting || matches!(self.phase, Phase::Store(_) | Phase::Pause))
                    && !is_on(Mutation::StalledLeaderStays) =>
            {
                self.term.was_refused = true;
                self.fail(WriteError::Overloaded, &mut effects);
            }
            Event::Superseded
                if matches!(self.phase, Phase::Prepare { .. } | Phase::Pause)
                    && !self.is_offering
                    && !self.has_yielded =>
            {
                self.has_yielded = true;
                // The ballots of the leader that takes over are no reason to pause once that one
                // has gone again.
                self.term.is_current = false;
                self.fail(WriteError::NotHere, &mut effects);
            }
            Event::Settled(verdict) => self.settled(verdict, &mut effects),
            Event::Resumed(peers) if matches!(self.phase, Phase::Pause) => {
                self.plan.peers = peers;
                self.ballots_used = 0;
                self.retry(&mut effects);
            }
            Event::Replied { .. }
            | Event::Stored(..)
            | Event::Late
            | Event::PeerLostData
            | Event::Stalled
            | Event::Superseded
            | Event::Resumed(_) => {}
        }
        effects
    }

    /// The outcomes that the group's first requests have if the leader's own proposal is chosen;
    /// `None` without one.
    pub fn proposed(&self) -> Option<&[RequestOutcome]> {
        self.evaluation.as_deref()
    }

    /// The bytes that this node's replica has read for each request, if `event` is its promise.
    pub(super) fn bytes_read(&self, event: &Event) -> Option<Vec<usize>> {
        let Event::Replied {
            node,
            reply: Ok(RegisterReply::Promised(promise)),
            ..
        } = event
        else {
            return None;
        };
        (*node == self.plan.node).then(|| self.group.bytes_read(promise))
    }

    /// The result of [`Decision::settle`], once the decision has finished. `None` if it could not
    /// find out.
    pub fn verdict(&self) -> Option<Verdict> {
        self.verdict
    }

    /// A register that holds the last proposal which this decision has finished.
    pub fn last_finished(&self) -> Option<&Register> {
        self.last_finished.as_ref()
    }

    /// What the next decision starts with, once this one has finished.
    pub fn term(&self) -> LeaderTerm {
        self.term
    }

    /// Starts over with a higher ballot, after a pause if several have failed.
    fn retry(&mut self, effects: &mut Vec<Effect>) {
        self.term.ballot = None;
        if self.ballots_used >= CONDITIONAL_BALLOTS_MAX {
            return self.pause(WriteError::Contended, effects);
        }
        self.ballots_used += 1;
        self.term.round = self.term.round.saturating_add(1);
        self.ballot = RegisterBallot {
            round: self.term.round,
            leader: self.term.leader,
        };
        self.prepare(effects);
    }

    /// Waits before the next ballot, or gives up because of `cause`.
    fn pause(&mut self, cause: WriteError, effects: &mut Vec<Effect>) {
        self.term.ballot = None;
        self.term.is_current = false;
        let pauses_max = if self.is_in_doubt() {
            CONDITIONAL_PAUSES_IN_DOUBT_MAX
        } else {
            CONDITIONAL_PAUSES_MS.len()
        };
        if self.pauses_made >= pauses_max {
            return self.give_up(cause, effects);
        }
        self.enter(Phase::Pause);
        effects.push(Effect::Pause(
            CONDITIONAL_PAUSES_MS[self.pauses_made.min(CONDITIONAL_PAUSES_MS.len() - 1)],
        ));
        self.pauses_made += 1;
    }

    /// Whether writes of the group are in a proposal that a replica may have accepted.
    fn is_in_doubt(&self) -> bool {
        self.evaluation.is_some() && self.doubted.is_some()
    }

    /// Whether the open proposal of `register` is the doubted one. A leader proposes many times
    /// under one ballot, so the ballot alone does not identify it.
    fn is_doubted(&self, register: &Register) -> bool {
        register
            .origin()
            .zip(self.doubted.as_ref().and_then(Register::origin))
            .is_some_and(|(one, other)| {
                one.ballot == other.ballot
                    && (one.time == other.time || is_on(Mutation::ProposalKnownByItsBallot))
            })
    }

    fn prepare(&mut self, effects: &mut Vec<Effect>) {
        let LeaderTerm {
            finished, lineage, ..
        } = self.term;
        let mut newest = Register {
            accepted: finished,
            lineage,
            ..Register::default()
        };
        if let Some(doubted) = self
            .doubted
            .as_ref()
            .filter(|_| is_on(Mutation::UnreportedProposalAdopted))
        {
            newest.join(doubted);
        }
        self.enter(Phase::Prepare {
            items: MergedItems::default(),
            newest,
            newest_time: 0,
        });
        self.asks_all = self.group.is_empty();
        self.ask(self.plan.node, effects);
    }

    /// Proposes the open proposal of `register` under this leader's ballot.
    fn propose(&mut self, mut register: Register, effects: &mut Vec<Effect>) {
        debug_assert!(
            register.open.is_some(),
            "a finished proposal is not proposed again"
        );
        // The replicas that have just answered are the likeliest to answer again.
        let votes = &self.votes;
        self.plan
            .peers
            .sort_by_key(|peer| !matches!(votes.get(peer), Some(Vote::Granted { .. })));
        register.accepted.ballot = self.ballot;
        self.enter(Phase::Accept(register));
        // Until this proposal is finished, a second one under the same ballot could be outranked by
        // it.
        self.term.ballot = self
            .term
            .ballot
            .filter(|_| is_on(Mutation::BallotKeptOverAnOpenProposal));
        self.ask(self.plan.node, effects);
        self.ask_peers_early(effects);
    }

    /// Evaluates the group on the promise of this node's replica, if that of one other replica is
    /// all that is missing. The other one accepts the proposal only if its promise would have led
    /// to the same one.
    fn offer(&mut self, now: LeaderTime, effects: &mut Vec<Effect>) {
        let Phase::Prepare {
            items,
            newest,
            newest_time,
        } = &self.phase
        else {
            return;
        };
        let is_pair = matches!(self.plan.layout.write_sets(self.plan.shard), [set] if set.majority() == 2)
            || is_on(Mutation::OfferCheckedByAMinority);
        let is_settled = self.term.ballot == Some(self.ballot)
            && newest.accepted == self.term.finished
            && self.doubted.is_none();
        let is_worthwhile = self.plan.may_offer && !self.term.was_refused && self.group.writes();
        if !(is_pair && is_settled && is_worthwhile) || self.plan.peers.is_empty() {
            return;
        }
        let evaluation = self.evaluation_of(now, items, *newest_time);
        if evaluation.time.is_none() {
            return;
        }
        self.adopt(evaluation);
        self.is_offering = true;
        self.term.ballot = None;
        if let Some(Register {
            accepted,
            open: Some(proposal),
            lineage,
            ..
        }) = self
            .doubted
            .clone()
            .filter(|_| is_on(Mutation::OfferAcceptedByTheLeaderFirst))
        {
            let request = RegisterRequest::Accept {
                id: accepted,
                proposal,
                lineage,
            };
            effects.push(Effect::Ask {
                phase: PhaseId::default(),
                node: self.plan.node,
                request,
            });
        }
    }

    /// Another replica has checked and accepted the offer. It is chosen once this node's replica
    /// accepts it too.
    fn offer_accepted(&mut self, node: NodeId, effects: &mut Vec<Effect>) {
        let Some(offer) = self.doubted.clone() else {
            return;
        };
        if is_on(Mutation::OfferChosenWithoutTheLeader) {
            return self.store(states_of(&offer), Some(offer), effects);
        }
        let mut votes = std::mem::take(&mut self.votes);
        votes.remove(&self.plan.node);
        votes.insert(node, Vote::Granted { is_complete: true });
        self.enter(Phase::Accept(offer));
        self.votes = votes;
        self.ask(self.plan.node, effects);
    }

    /// Lets the other replicas commit a proposal at the same time as this node's own. If that one
    /// then refuses, the proposal has to be handed over, so a leader that was refused lately waits
    /// for it.
    fn ask_peers_early(&mut self, effects: &mut Vec<Effect>) {
        if !self.term.was_refused {
            let layout = self.plan.layout.clone();
            layout
                .write_sets(self.plan.shard)
                .iter()
                .for_each(|set| _ = self.recruit(set, false, effects));
        }
    }

    fn enter(&mut self, phase: Phase) {
        self.phase = phase;
        self.phase_id = PhaseId(self.phase_id.0 + 1);
        self.asks_all = false;
        self.is_offering = false;
        self.votes.clear();
    }

    fn ask(&mut self, node: NodeId, effects: &mut Vec<Effect>) {
        let request = match &self.phase {
            Phase::Prepare { items, .. } => {
                let (items, heads) = match node == self.plan.node {
                    true => (self.group.queries(), Vec::new()),
                    false => (self.group.queries_of(items), self.group.heads()),
                };
                let LeaderTerm {
                    finished, lineage, ..
                } = self.term;
                RegisterRequest::Prepare {
                    ballot: self.ballot,
                    finished,
                    lineage,
                    items,
                    ids: self.group.ids(),
                    heads,
                    offer: self
                        .doubted
                        .as_ref()
                        .filter(|_| self.is_offering)
                        .cloned()
                        .map(Box::new),
                }
            }
            Phase::Accept(Register {
                accepted,
                open: Some(proposal),
                lineage,
                ..
            }) => RegisterRequest::Accept {
                id: *accepted,
                proposal: proposal.clone(),
                lineage: *lineage,
            },
            Phase::Accept(_)
            | Phase::Store(_)
            | Phase::HandOver(_)
            | Phase::Pause
            | Phase::Done => return,
        };
        let earlier = self.votes.insert(node, Vote::Asked);
        debug_assert_eq!(earlier, None, "a replica has one vote in a phase");
        effects.push(Effect::Ask {
            phase: self.phase_id,
            node,
            request,
        });
    }

    fn replied(
        &mut self,
        now: LeaderTime,
        node: NodeId,
        reply: Result<RegisterReply, WriteError>,
        effects: &mut Vec<Effect>,
    ) {
        let is_own = node == self.plan.node;
        let was_offering = self.is_offering;
        self.withdraw_if_declined(is_own, &reply);
        let was_current = self.term.is_current;
        self.term.is_current = was_current || (!is_own && reply.is_ok());
        let vote = match (reply, &self.phase) {
            (Ok(RegisterReply::Rejected(promised)), _) => {
                coverage::reach_if(Situation::LeaderOutbidDuringAccept, || {
                    matches!(self.phase, Phase::Accept(..))
                });
                self.term.round = self.term.round.max(promised.round);
                self.term.was_refused = true;
                if is_on(Mutation::OutbidLeaderGivesUp) && self.is_in_doubt() {
                    return self.give_up(WriteError::Contended, effects);
                }
                // A new ballot would interrupt the rival, which would do the same in turn.
                if was_current {
                    return self.pause(WriteError::Contended, effects);
                }
                return self.retry(effects);
            }
            (Err(error), _) if is_own => {
                self.term.was_refused = true;
                return self.fail(error, effects);
            }
            (Ok(RegisterReply::Accepted { is_complete: true }), _) if self.is_offering => {
                return self.offer_accepted(node, effects);
            }
            // The other replica may still accept the offer, so no other proposal can have this
            // ballot.
            (Ok(_), _) if self.is_offering => return self.retry(effects),
            // A full disk still promises.
            (Err(WriteError::InsufficientStorage(_)), _) if was_offering && !self.is_offering => {
                self.votes.remove(&node);
                return self.advance(now, effects);
            }
            (Ok(RegisterReply::Promised(promise)), Phase::Prepare { .. }) => {
                self.promised(node, &promise)
            }
            (Ok(RegisterReply::Accepted { is_complete }), Phase::Accept(register)) => {
                // A full disk still accepts deletions.
                let grows = register.open.as_ref().is_some_and(Proposal::grows);
                self.term.was_refused = self.term.was_refused && !(is_own && grows);
                Some(Vote::Granted { is_complete })
            }
            (Ok(RegisterReply::Finished), Phase::Accept(register)) if is_own => {
                self.enter(Phase::Store(Some(register.clone())));
                return self.stored(Ok(()), effects);
            }
            (Ok(_) | Err(_), _) => None,
        };
        self.votes.insert(node, vote.unwrap_or(Vote::Failed));
        if is_own && vote == Some(Vote::Granted { is_complete: true }) {
            self.offer(now, effects);
        }
        self.advance(now, effects);
    }

    /// Forgets a new proposal if the only replica that has received it has not accepted it.
    fn withdraw_if_declined(&mut self, is_own: bool, reply: &Result<RegisterReply, WriteError>) {
        let is_declined = match reply {
            Ok(RegisterReply::Rejected(_)) => true,
            Ok(RegisterReply::Promised(_)) => self.is_offering,
            Ok(RegisterReply::Accepted { .. } | RegisterReply::Finished) => false,
            Err(error) => error.is_certainly_not_stored(),
        };
        let is_only_asked = match self.is_offering {
            true => self.votes.len() == 2 || is_on(Mutation::SentOfferWithdrawn),
            false => is_own && (self.votes.len() == 1 || is_on(Mutation::SentProposalWithdrawn)),
        };
        let is_new = self
            .doubted
            .as_ref()
            .is_some_and(|doubted| doubted.accepted.ballot == self.ballot);
        if is_only_asked && is_declined && is_new && self.is_in_doubt() {
            self.evaluation = None;
            self.doubted = None;
            if std::mem::take(&mut self.is_offering) {
                self.term.ballot = Some(self.ballot);
            }
        }
    }

    /// Records a promise. `None` if it is malformed.
    fn promised(&mut self, node: NodeId, promise: &RegisterPromise) -> Option<Vote> {
        let Phase::Prepare {
            items,
            newest,
            newest_time,
        } = &mut self.phase
        else {
            return None;
        };
        if let Some(newer) = &promise.newer {
            newer.is_of(self.plan.shard).then(|| newest.join(newer))?;
        }
        *newest_time = promise.newest_time.max(*newest_time);
        match node == self.plan.node {
            true => *items = MergedItems::new(promise)?,
            false if is_on(Mutation::ConditionCheckedAtTheLeaderOnly) => {}
            false => items.merge(node, promise)?,
        }
        Some(Vote::Granted {
            is_complete: promise.is_complete,
        })
    }

    /// Asks as many replicas as the phase still needs, and ends it once each replica set has a
    /// majority.
    fn advance(&mut self, now: LeaderTime, effects: &mut Vec<Effect>) {
        match self.votes.get(&self.plan.node) {
            Some(Vote::Granted { .. }) => {}
            Some(Vote::Asked) => return,
            Some(Vote::Failed) | None => return self.fail(WriteError::NoCoordinator, effects),
        }
        if let Phase::Prepare { items, .. } = &mut self.phase {
            for unsure in items.take_unsure() {
                self.votes
                    .retain(|node, vote| *node != unsure || !matches!(vote, Vote::Granted { .. }));
            }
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
                // The proposal may be accepted. A new ballot finds out, if the replicas answer it.
                if matches!(self.phase, Phase::Accept(..)) || self.is_offering {
                    return self.retry(effects);
                }
                return self.fail(WriteError::NoCoordinator, effects);
            }
            is_reached &= granted >= set.majority();
        }
        match std::mem::replace(&mut self.phase, Phase::Done) {
            Phase::Prepare {
                items,
                newest,
                newest_time,
            } if is_reached => {
                self.prepared(now, &items, newest, newest_time, effects);
            }
            Phase::Accept(chosen) if is_reached => {
                self.store(states_of(&chosen), Some(chosen), effects)
            }
            phase => self.phase = phase,
        }
    }

    /// Asks further members of `set` if it needs them. Returns how many have granted the request,
    /// and how many still may. In the set that is read, only complete replicas count.
    fn recruit(
        &mut self,
        set: &ReplicaSet,
        is_read: bool,
        effects: &mut Vec<Effect>,
    ) -> (usize, usize) {
        let mut granted = 0;
        let mut asked = 0;
        for vote in set.nodes.iter().filter_map(|node| self.votes.get(node)) {
            match vote {
                Vote::Granted { is_complete, .. } => {
                    granted += usize::from(*is_complete || !is_read)
                }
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
        mut newest: Register,
        newest_time: u64,
        effects: &mut Vec<Effect>,
    ) {
        self.term.ballot = Some(self.ballot);
        let is_news = newest.accepted > self.term.finished;
        if is_on(Mutation::OutcomeAnsweredWhileOpen)
            && self.doubted.is_none()
            && self.group.is_repeated(items)
        {
            let evaluation =
                self.group
                    .evaluate(items, Predecessor::default(), now, self.plan.limits);
            return self.finish(evaluation.outcomes, effects);
        }
        if is_on(Mutation::OpenProposalIgnored) {
            newest.open = None;
        }
        if let Some(outranking) = self.outranking(&newest, newest_time) {
            return self.propose(outranking, effects);
        }
        if !self.is_doubted(&newest)
            && let Some(doubted) = &self.doubted
            && let Some(origin) = doubted.origin()
        {
            match newest.lineage.verdict(origin, doubted.finished_time()) {
                Some(Verdict::Finished) if !is_on(Mutation::LineageIgnored) => {
                    if self.evaluation.is_some() {
                        // The other leader may have known fewer layout versions.
                        return self.store(states_of(doubted), None, effects);
                    }
                    self.doubted = None;
                    self.verdict = Some(Verdict::Finished);
                }
                // A proposal that outranks the doubted one makes it void only once it is chosen.
                Some(_) | None if newest.open.is_some() => {}
                Some(_) => {
                    self.evaluation = None;
                    self.doubted = None;
                    self.verdict = Some(Verdict::Void);
                }
                None if self.evaluation.is_some() => {
                    return self.give_up(WriteError::Contended, effects);
                }
                None => self.doubted = None,
            }
        }
        if newest.open.is_some() {
            coverage::reach_if(Situation::OpenProposalFinishedByAnotherLeader, || {
                !self.is_doubted(&newest)
            });
            return self.propose(newest, effects);
        }
        self.term.finished = newest.accepted;
        self.term.lineage = newest.lineage;
        // The replica that knows the proposal to be finished need not have its rows, and the others
        // may have reported theirs before it was stored. Replies to a new request have them.
        if is_news && (self.group.is_empty() || !is_on(Mutation::EvaluatedOnRowsBeforeTheFinish)) {
            return self.prepare(effects);
        }
        match self.group.is_empty() {
            true => self.finish(Vec::new(), effects),
            false => self.evaluate(now, items, newest_time, effects),
        }
    }

    /// An empty proposal, if nothing that the majority has reported outranks the doubted one. A
    /// replica that was not asked may have accepted that one. It cannot simply be proposed again,
    /// because it may be an offer that no replica has checked.
    fn outranking(&self, newest: &Register, newest_time: u64) -> Option<Register> {
        let doubted = self.doubted.as_ref()?.accepted;
        if newest.open.is_some()
            || newest.accepted >= doubted
            || is_on(Mutation::UnseenProposalTakenForVoid)
        {
            return None;
        }
        let previous = newest.accepted.time;
        let time = newest_time
            .max(previous)
            .max(doubted.time)
            .saturating_add(1);
        let open = Some(Proposal {
            origin: self.ballot,
            previous,
            states: Arc::default(),
        });
        // It stays out of the lineage, where it would displace the record by which the doubted one
        // is known to be void.
        let accepted = ProposalId {
            ballot: self.ballot,
            time,
        };
        Some(Register {
            promised: self.ballot,
            accepted,
            open,
            lineage: newest.lineage,
        })
    }

    fn evaluate(
        &mut self,
        now: LeaderTime,
        items: &MergedItems,
        newest_time: u64,
        effects: &mut Vec<Effect>,
    ) {
        let evaluation = self.evaluation_of(now, items, newest_time);
        if evaluation.time.is_none() && evaluation.states.is_empty() {
            return self.finish(evaluation.outcomes, effects);
        }
        let states = self.adopt(evaluation);
        match self.doubted.clone() {
            Some(register) => self.propose(register, effects),
            None => self.store(states, None, effects),
        }
    }

    fn evaluation_of(&self, now: LeaderTime, items: &MergedItems, newest_time: u64) -> Evaluation {
        debug_assert!(
            self.evaluation.is_none(),
            "a group is evaluated again only once its proposal is void"
        );
        debug_assert_eq!(
            self.term.ballot,
            Some(self.ballot),
            "a majority has promised the ballot"
        );
        let may_have_rival = self.term.finished.ballot != self.ballot
            && !self
                .plan
                .layout
                .is_sole_holder(self.plan.node, self.plan.shard)
            && !is_on(Mutation::AnsweredBeforeTheFirstProposal);
        let predecessor = Predecessor {
            time: self.term.finished.time,
            newest_time,
            may_have_rival,
        };
        self.group
            .evaluate(items, predecessor, now, self.plan.limits)
    }

    /// Keeps the outcomes of an evaluation, makes its proposal the doubted one if it needs any, and
    /// returns its states.
    fn adopt(
        &mut self,
        Evaluation {
            outcomes,
            states,
            recorded,
            time,
        }: Evaluation,
    ) -> Arc<States> {
        self.evaluation = Some(outcomes);
        // The contexts are in the states.
        let states = Arc::new(States {
            clock: Context::empty(),
            items: states,
            outcomes: recorded,
        });
        let previous = self.term.finished.time;
        self.doubted = time.map(|time| {
            debug_assert!(
                time > previous,
                "times ascend from one proposal to the next"
            );
            let id = ProposalId {
                ballot: self.ballot,
                time,
            };
            let open = Some(Proposal {
                origin: id.ballot,
                previous,
                states: Arc::clone(&states),
            });
            Register {
                promised: id.ballot,
                accepted: id,
                open,
                lineage: self.term.lineage.followed_by(id),
            }
        });
        states
    }

    fn store(&mut self, states: Arc<States>, chosen: Option<Register>, effects: &mut Vec<Effect>) {
        let answers_early = is_on(Mutation::AnsweredBeforeTheStore)
            && self.evaluation.is_some()
            && chosen.as_ref().is_none_or(|chosen| self.is_doubted(chosen));
        let asked = self
            .votes
            .iter()
            .filter(|(node, vote)| **node != self.plan.node && **vote != Vote::Failed);
        let nodes = asked.map(|(node, _)| *node).collect();
        let acceptors = chosen.as_ref().map(|chosen| Acceptors {
            id: chosen.accepted,
            nodes,
        });
        self.enter(Phase::Store(chosen));
        effects.push(Effect::Store(self.phase_id, states, acceptors));
        if answers_early {
            self.stored(Ok(()), effects);
        }
    }

    fn stored(&mut self, outcome: Result<(), WriteError>, effects: &mut Vec<Effect>) {
        let Phase::Store(chosen) = &self.phase else {
            return;
        };
        if let Err(error) = outcome {
            return self.fail(error, effects);
        }
        let is_own = chosen.as_ref().is_none_or(|chosen| self.is_doubted(chosen));
        if let Some(Register {
            accepted, lineage, ..
        }) = chosen
        {
            self.term.finished = *accepted;
            self.term.lineage = *lineage;
            self.term.ballot = Some(self.ballot);
            self.last_finished.clone_from(chosen);
        }
        match self.evaluation.take_if(|_| is_own) {
            Some(outcomes) => self.finish(outcomes, effects),
            None => self.prepare(effects),
        }
    }

    /// This leader cannot go on. If it has proposed the group's writes, another one may finish
    /// them.
    fn fail(&mut self, cause: WriteError, effects: &mut Vec<Effect>) {
        match self.doubted.clone().filter(|_| self.evaluation.is_some()) {
            Some(doubted) => {
                self.term.ballot = None;
                self.enter(Phase::HandOver(cause));
                effects.push(Effect::HandOver(Box::new(doubted)));
            }
            None => self.give_up(cause, effects),
        }
    }

    fn settled(&mut self, verdict: Option<Verdict>, effects: &mut Vec<Effect>) {
        let Phase::HandOver(cause) = &self.phase else {
            return;
        };
        let cause = cause.clone();
        let Some(verdict) = verdict else {
            return self.pause(cause, effects);
        };
        match self
            .evaluation
            .take()
            .filter(|_| verdict == Verdict::Finished)
        {
            Some(outcomes) => self.finish(outcomes, effects),
            None => self.give_up(cause, effects),
        }
    }

    /// Ends without a decision. Only the writes in a proposal that a replica may have accepted have
    /// an unknown outcome.
    fn give_up(&mut self, cause: WriteError, effects: &mut Vec<Effect>) {
        let (not_applied, unknown) = match cause {
            WriteError::Unknown(_) => (WriteError::NoCoordinator, cause),
            _ => (cause, WriteError::Unknown(UnknownCause::Replicas)),
        };
        let outcomes = match self.evaluation.take().filter(|_| self.doubted.is_some()) {
            // A refusal may rest on the writes before it, so it cannot be answered either.
            Some(outcomes) => outcomes.iter().map(Result::is_ok).collect(),
            None => vec![false; self.group.len()],
        };
        let error = |is_proposed| {
            Err(if is_proposed {
                unknown.clone()
            } else {
                not_applied.clone()
            })
        };
        self.finish(outcomes.into_iter().map(error).collect(), effects);
    }

    fn finish(&mut self, outcomes: Vec<RequestOutcome>, effects: &mut Vec<Effect>) {
        debug_assert!(
            outcomes.len() <= self.group.len(),
            "a request has one outcome"
        );
        self.enter(Phase::Done);
        effects.push(Effect::Finish(outcomes));
    }
}

/// What the open proposal of a register stores.
fn states_of(register: &Register) -> Arc<States> {
    register
        .open
        .as_ref()
        .map(|open| Arc::clone(&open.states))
        .unwrap_or_default()
}

#[cfg(test)]
mod tests;
