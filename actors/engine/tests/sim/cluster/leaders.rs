//! The simulated shell of transactions: the leaders' queues, and the registers' replies.

use super::conditions::Sender;
use super::frame::{Ask, CallNumber, PeerAnswer, Then};
use super::machine::Inside;
use super::shards::Origin;
use super::world::Cluster;
use crate::disk::stored_row;
use crate::invariants::Violation;
use crate::keyspace::{BANK_SHARD, ItemIndex, SHARDS};
use crate::limits::SHARD_LIMITS;
use crate::oracle::{Histories, History};
use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;
use troupe_base::clock::WallMs;
use troupe_base::ids::{ItemKey, NodeId};
use troupe_control::layout::Layout;
use troupe_quorum::message::transaction::RequestOutcome;
use troupe_quorum::write::core::write_plan;
use troupe_shard::{
    self, HeadScan, RegisterReply, RegisterRequest, RequestId, States, UnknownCause, Verdict,
    WriteError,
};
use troupe_store::outcomes;
use troupe_transactions::core::{Decision, DecisionPlan, Effect, Event, LeaderTerm, PhaseId};
use troupe_transactions::{LeaderTime, QueuedTransaction, group_size, list_candidates};

/// The percentage of requests that go to the replicas in a random order, as if nodes disagreed
/// about who is up.
const ASTRAY_PERCENT: u64 = 35;

/// The registers of all shards mint under one writer id, and the oracle names a write by its dot
/// alone. So the times of different shards lie this far apart.
const SHARDS_APART_MS: u64 = 1 << 40;

/// The conditional writes of one process.
#[derive(Default)]
pub(crate) struct Leading {
    queues: BTreeMap<usize, Queue>,
    /// The replies of registers that wait for their commit.
    replies: BTreeMap<(usize, RequestId), Reply>,
}

#[derive(Default)]
struct Queue {
    waiting: VecDeque<Waiting>,
    term: LeaderTerm,
    deciding: Option<Deciding>,
}

pub(super) struct Waiting {
    pub(super) sender: Sender,
    pub(super) request: QueuedTransaction,
}

struct Deciding {
    number: u64,
    core: Decision,
    layout: Layout,
    group: Vec<Waiting>,
    /// The joined histories of the replicas that have promised.
    seen: Box<Histories>,
}

/// The decision that a reply belongs to.
#[derive(Clone, Copy)]
pub(crate) struct Place {
    shard: usize,
    number: u64,
}

/// Who has asked a register.
#[derive(Clone, Copy)]
pub(crate) enum RegisterCaller {
    Own(Place, PhaseId),
    Peer(usize, CallNumber),
}

/// A register's reply, and the oracle's histories of its replica.
pub(crate) type Reply = (Result<RegisterReply, WriteError>, Box<Histories>);

/// A message inside one node.
pub(crate) enum LeaderStep {
    AskOwn {
        place: Place,
        phase: PhaseId,
        request: RegisterRequest,
        is_sole: bool,
    },
    Store(Place, PhaseId, Arc<States>, Vec<(ItemIndex, History)>),
    Event(Place, Event),
}

impl Cluster {
    /// The replicas that a node tries for a conditional write.
    pub(super) fn leaders_of(&mut self, node: usize, layout: &Layout, shard: usize) -> Vec<NodeId> {
        let in_order: Vec<NodeId> = layout.leaders(SHARDS[shard]).collect();
        let reachable = self.reachable(node, &in_order);
        match self.random.percent(ASTRAY_PERCENT) {
            true => reachable,
            false => in_order
                .into_iter()
                .filter(|leader| reachable.contains(leader))
                .collect(),
        }
    }

    /// Has a node finish the proposals that are open at it.
    pub(super) fn finish_open_proposals(&mut self, node: usize) -> Result<(), Violation> {
        for shard in 0..SHARDS.len() {
            let Some(process) = &self.machines[node].process else {
                return Ok(());
            };
            let is_idle = process
                .leading
                .queues
                .get(&shard)
                .is_none_or(|queue| queue.deciding.is_none());
            if is_idle && process.shards[shard].register().open.is_some() {
                self.begin_decision(node, shard, Vec::new())?;
            }
        }
        Ok(())
    }

    /// Queues a request at a leader.
    pub(super) fn lead(
        &mut self,
        node: usize,
        shard: usize,
        waiting: Waiting,
    ) -> Result<(), Violation> {
        let Some(queue) = self.queue(node, shard) else {
            return Ok(());
        };
        queue.waiting.push_back(waiting);
        self.next_group(node, shard)
    }

    pub(super) fn lead_copy(&mut self, node: usize, copy: usize) -> Result<(), Violation> {
        let shares = self.random.percent(40);
        let Some(process) = &mut self.machines[node].process else {
            return Ok(());
        };
        let queue = process.leading.queues.entry(BANK_SHARD).or_default();
        let shared = queue
            .waiting
            .iter()
            .find_map(|waiting| waiting.request.candidates.clone());
        let finished_time = queue
            .term
            .finished_time()
            .max(process.shards[BANK_SHARD].register().finished_time());
        let request = self
            .transactions
            .queued(copy, shared.filter(|_| shares), finished_time);
        self.lead(
            node,
            BANK_SHARD,
            Waiting {
                sender: Sender::Bank { copy },
                request,
            },
        )
    }

    fn queue(&mut self, node: usize, shard: usize) -> Option<&mut Queue> {
        Some(
            self.machines[node]
                .process
                .as_mut()?
                .leading
                .queues
                .entry(shard)
                .or_default(),
        )
    }

    fn deciding(&mut self, node: usize, place: Place) -> Option<&mut Deciding> {
        self.queue(node, place.shard)?
            .deciding
            .as_mut()
            .filter(|deciding| deciding.number == place.number)
    }

    fn next_group(&mut self, node: usize, shard: usize) -> Result<(), Violation> {
        let Some(queue) = self.queue(node, shard) else {
            return Ok(());
        };
        if queue.deciding.is_some() || queue.waiting.is_empty() {
            return Ok(());
        }
        let size = group_size(queue.waiting.iter().map(|waiting| &waiting.request));
        let group = queue.waiting.drain(..size).collect();
        self.begin_decision(node, shard, group)
    }

    fn begin_decision(
        &mut self,
        node: usize,
        shard: usize,
        group: Vec<Waiting>,
    ) -> Result<(), Violation> {
        let size = group.len();
        let term = self
            .queue(node, shard)
            .map(|queue| queue.term)
            .unwrap_or_default();
        let layout = self.layout_of(node);
        let own = self.node_id(node);
        if let Err(error) = write_plan(&layout, own, SHARDS[shard]) {
            return self.answer_group(node, shard, group, vec![Err(error); size], &layout);
        }
        let others: Vec<NodeId> = layout
            .holders(SHARDS[shard])
            .into_iter()
            .filter(|other| *other != own)
            .collect();
        let peers = self.reachable(node, &others);
        let leader = self.random.next().max(1);
        let plan = DecisionPlan {
            node: own,
            shard: SHARDS[shard],
            layout: layout.clone(),
            peers,
            leader,
            limits: SHARD_LIMITS,
            may_offer: !leader.is_multiple_of(4),
        };
        let mut requests: Vec<_> = group
            .iter()
            .map(|waiting| waiting.request.clone())
            .collect();
        if leader.is_multiple_of(3) && !self.is_settling() {
            self.list_own_candidates(node, shard, term, &mut requests);
        }
        let (core, effects) = Decision::start(term, plan, requests);
        self.calls_made += 1;
        let number = self.calls_made;
        self.note(
            "node {}, shard {}: decision {} of {} requests",
            &[node as u64, shard as u64, number, size as u64],
        );
        if let Some(queue) = self.queue(node, shard) {
            queue.deciding = Some(Deciding {
                number,
                core,
                layout,
                group,
                seen: Box::default(),
            });
        }
        self.run_leader_effects(node, Place { shard, number }, effects)
    }

    /// Replaces the candidates of the takes by those of the leader's replica, if that is complete.
    /// All jobs count as due.
    fn list_own_candidates(
        &self,
        node: usize,
        shard: usize,
        term: LeaderTerm,
        requests: &mut [QueuedTransaction],
    ) {
        let machine = &self.machines[node];
        let (Some(process), Ok(snapshot)) = (&machine.process, machine.disk.store.snapshot())
        else {
            return;
        };
        if self.is_allowed_to_vote(node, shard) && process.shards[shard].status().may_vote() {
            let now = LeaderTime {
                wall: self.wall(node),
                cluster: self.wall(node).into(),
                jobs: WallMs(u64::MAX),
            };
            let finished = term
                .finished_time()
                .max(process.shards[shard].register().finished_time());
            requests
                .iter_mut()
                .for_each(|request| request.candidates = None);
            list_candidates(&snapshot, requests, now, finished);
        }
    }

    pub(super) fn leader_steps(&mut self, node: usize, step: LeaderStep) -> Result<(), Violation> {
        match step {
            LeaderStep::AskOwn {
                place,
                phase,
                request,
                is_sole,
            } => self.register_asked(
                node,
                place.shard,
                RegisterCaller::Own(place, phase),
                &request,
                is_sole,
            ),
            LeaderStep::Store(place, phase, states, known) => {
                self.store_decided(node, (place, phase), &states, known)
            }
            LeaderStep::Event(place, event) => self.decision_steps(node, place, event),
        }
    }

    /// Voids the replies that a shard's decision has received.
    pub(super) fn leader_learns_of_loss(
        &mut self,
        node: usize,
        shard: usize,
    ) -> Result<(), Violation> {
        let number = self
            .queue(node, shard)
            .and_then(|queue| Some(queue.deciding.as_ref()?.number));
        number.map_or(Ok(()), |number| {
            self.decision_steps(node, Place { shard, number }, Event::PeerLostData)
        })
    }

    /// Handles a replica's reply, or its absence.
    pub(super) fn leader_receives(
        &mut self,
        node: usize,
        (place, phase): (Place, PhaseId),
        replica: usize,
        reply: Option<Reply>,
    ) -> Result<(), Violation> {
        let (reply, known) = reply.unwrap_or((
            Err(WriteError::Unknown(UnknownCause::Remote)),
            Box::default(),
        ));
        if let Some(deciding) = self.deciding(node, place) {
            ItemIndex::all().for_each(|at| deciding.seen.join(at, known.of(at)));
        }
        self.decision_steps(
            node,
            place,
            Event::Replied {
                phase,
                node: self.node_id(replica),
                reply,
            },
        )
    }

    pub(super) fn decision_steps(
        &mut self,
        node: usize,
        place: Place,
        event: Event,
    ) -> Result<(), Violation> {
        let wall = WallMs(self.wall(node).0 + place.shard as u64 * SHARDS_APART_MS);
        let now = LeaderTime {
            wall,
            cluster: self.wall(node).into(),
            jobs: self.wall(node),
        };
        self.trace
            .explain(|| format!("node {node}, decision {}: {event:?}", place.number));
        let Some(deciding) = self.deciding(node, place) else {
            return Ok(());
        };
        let effects = deciding.core.step(now, event);
        self.run_leader_effects(node, place, effects)
    }

    fn run_leader_effects(
        &mut self,
        node: usize,
        place: Place,
        effects: Vec<Effect>,
    ) -> Result<(), Violation> {
        let shard = place.shard;
        let own = self.node_id(node);
        for effect in effects {
            let delay_us = self.hop_us();
            let Some(queue) = self.machines[node]
                .process
                .as_mut()
                .and_then(|p| p.leading.queues.get_mut(&shard))
            else {
                return Ok(());
            };
            let Some(deciding) = &queue.deciding else {
                return Ok(());
            };
            match effect {
                Effect::Ask {
                    phase,
                    node: replica,
                    request,
                } => {
                    let version = deciding.layout.version().number;
                    let proposed = match &request {
                        RegisterRequest::Accept { id, lineage, .. } => Some((id, lineage)),
                        RegisterRequest::Prepare { offer, .. } => offer
                            .as_ref()
                            .map(|offer| (&offer.accepted, &offer.lineage)),
                    };
                    if let Some(((id, lineage), proposal)) = proposed.zip(request.proposal()) {
                        // A proposal that only outranks another one is not in its own lineage.
                        let has_requests =
                            lineage.verdict(*id, proposal.previous) == Some(Verdict::Finished);
                        let outcomes = deciding
                            .core
                            .proposed()
                            .filter(|_| has_requests)
                            .unwrap_or_default();
                        let senders = deciding.group.iter().map(|waiting| waiting.sender.clone());
                        let requests = senders.zip(outcomes.iter().cloned()).collect();
                        self.conditions.proposed(
                            deciding.number,
                            *id,
                            proposal,
                            requests,
                            &deciding.seen,
                        );
                    }
                    if replica == own {
                        let is_sole = deciding.layout.is_sole_holder(own, SHARDS[shard]);
                        let step = LeaderStep::AskOwn {
                            place,
                            phase,
                            request,
                            is_sole,
                        };
                        self.inside(node, delay_us, Inside::Leader(Box::new(step)));
                        continue;
                    }
                    let to = self.node_of(replica);
                    self.call(
                        node,
                        to,
                        Ask::Register {
                            shard,
                            version,
                            request,
                        },
                        Then::Register(place, phase),
                    );
                    let late_us = self.random.between(200, 100_000);
                    self.later(node, late_us, place, Event::Late);
                }
                Effect::Store(phase, states, _) => {
                    let seen = deciding.seen.clone();
                    let known = self.chosen(place.number, &states, &seen)?;
                    self.inside(
                        node,
                        delay_us,
                        Inside::Leader(Box::new(LeaderStep::Store(place, phase, states, known))),
                    );
                }
                // The exhaustive search and the real shells have leaders that settle a proposal.
                Effect::HandOver(_) => self.later(node, delay_us, place, Event::Settled(None)),
                Effect::Pause(pause_ms) => {
                    let holders = deciding.layout.holders(SHARDS[shard]);
                    let others: Vec<NodeId> =
                        holders.into_iter().filter(|other| *other != own).collect();
                    let peers = self.reachable(node, &others);
                    let pause_us = self.random.between(1, 1_000 * pause_ms);
                    self.later(node, pause_us, place, Event::Resumed(peers));
                }
                Effect::Finish(outcomes) => {
                    let Some(Deciding {
                        core,
                        layout,
                        mut group,
                        ..
                    }) = queue.deciding.take()
                    else {
                        return Ok(());
                    };
                    queue.term = core.term();
                    let undecided = group[outcomes.len()..].iter_mut().chain(&mut queue.waiting);
                    for candidates in
                        undecided.filter_map(|waiting| waiting.request.candidates.as_mut())
                    {
                        if let Some(register) = core.last_finished() {
                            Arc::make_mut(candidates).follow(register, WallMs(u64::MAX));
                        }
                    }
                    return self.answer_group(node, shard, group, outcomes, &layout);
                }
            }
        }
        Ok(())
    }

    fn later(&mut self, node: usize, delay_us: u64, place: Place, event: Event) {
        self.inside(
            node,
            delay_us,
            Inside::Leader(Box::new(LeaderStep::Event(place, event))),
        );
    }

    fn answer_group(
        &mut self,
        node: usize,
        shard: usize,
        mut group: Vec<Waiting>,
        outcomes: Vec<RequestOutcome>,
        layout: &Layout,
    ) -> Result<(), Violation> {
        let deferred = group.split_off(outcomes.len());
        if let Some(queue) = self.queue(node, shard) {
            deferred
                .into_iter()
                .rev()
                .for_each(|waiting| queue.waiting.push_front(waiting));
        }
        for (waiting, outcome) in group.into_iter().zip(outcomes) {
            match waiting.sender {
                Sender::Writes(request, _) => {
                    self.replan(node, shard, request, layout.clone());
                    self.shard_answers(node, shard, request, outcome.map(drop))?;
                }
                Sender::Bank { copy } => self.copy_is_answered(node, copy, &outcome)?,
            }
        }
        self.next_group(node, shard)
    }

    fn store_decided(
        &mut self,
        node: usize,
        (place, phase): (Place, PhaseId),
        states: &States,
        known: Vec<(ItemIndex, History)>,
    ) -> Result<(), Violation> {
        let Some(layout) = self
            .deciding(node, place)
            .map(|deciding| deciding.layout.clone())
        else {
            return Ok(());
        };
        let now = self.wall(node);
        let shard = place.shard;
        let changes = self.merge_changes(node, states, known);
        let machine = &mut self.machines[node];
        let Some(process) = &mut machine.process else {
            return Ok(());
        };
        let mut read = |key: &ItemKey| Ok(stored_row(&machine.disk, key));
        let staged = process.shards[shard].stage_decided(now, states, layout, &mut read);
        let request = self.request_to_shard(node, shard, Origin::Decided(place, phase));
        match staged {
            Ok(staged) => self.shard_steps(
                node,
                shard,
                troupe_shard::Event::Submit { request, staged },
                changes,
            ),
            Err(error) => self.shard_answers(node, shard, request, Err(error)),
        }
    }

    /// Handles another node's request to a register.
    pub(super) fn register_asked_by_peer(
        &mut self,
        node: usize,
        shard: usize,
        version: u64,
        caller: RegisterCaller,
        request: &RegisterRequest,
    ) -> Result<(), Violation> {
        match self.is_holder(node, shard) && self.layout_of(node).oldest_live() <= version {
            true => self.register_asked(node, shard, caller, request, false),
            false => {
                self.register_replies(node, caller, (Err(WriteError::NotHere), Box::default()))
            }
        }
    }

    fn register_asked(
        &mut self,
        node: usize,
        shard: usize,
        caller: RegisterCaller,
        request: &RegisterRequest,
        is_sole: bool,
    ) -> Result<(), Violation> {
        if !is_sole && !self.is_allowed_to_accept(node, shard) {
            return self.register_replies(
                node,
                caller,
                (Err(WriteError::NoCoordinator), Box::default()),
            );
        }
        let mut known = Box::<Histories>::default();
        if let RegisterRequest::Prepare { items, .. } = request {
            let items = items.iter().filter_map(|item| ItemIndex::of(&item.key));
            items.for_each(|at| known.join(at, &self.known_to_shard(node, at)));
        }
        let id = self.request_to_shard(node, shard, Origin::Register(caller));
        let now = self.wall(node);
        let machine = &mut self.machines[node];
        let Some(process) = &mut machine.process else {
            return Ok(());
        };
        let mut read = |key: &ItemKey| Ok(stored_row(&machine.disk, key));
        let outcome = |id| outcomes::lookup(&machine.disk.store.snapshot()?, SHARDS[shard], id);
        let snapshot = machine.disk.store.snapshot().ok();
        let unlisted =
            snapshot.and_then(|snapshot| HeadScan::new(&snapshot).unlisted(request.heads()));
        let (staged, reply) = match process.shards[shard].stage_register(
            now,
            request,
            is_sole,
            &mut read,
            &outcome,
            unlisted.as_deref(),
        ) {
            Ok(staged) => staged,
            Err(error) => return self.shard_answers(node, shard, id, Err(error)),
        };
        let is_stored = reply == RegisterReply::Finished;
        process
            .leading
            .replies
            .insert((shard, id), (Ok(reply), known));
        let changes = match request {
            RegisterRequest::Accept {
                id: accepted,
                proposal,
                ..
            } if is_stored => {
                let known = self.sole_commit_begins((node, shard, id), *accepted, proposal)?;
                self.merge_changes(node, &proposal.states, known)
            }
            RegisterRequest::Accept { .. } | RegisterRequest::Prepare { .. } => Vec::new(),
        };
        self.shard_steps(
            node,
            shard,
            troupe_shard::Event::Submit {
                request: id,
                staged,
            },
            changes,
        )
    }

    /// Sends a register's reply, now that its shard has answered.
    pub(super) fn register_answered(
        &mut self,
        node: usize,
        request: (usize, RequestId),
        caller: RegisterCaller,
        outcome: Result<(), WriteError>,
    ) -> Result<(), Violation> {
        let reply = self.machines[node]
            .process
            .as_mut()
            .and_then(|process| process.leading.replies.remove(&request));
        if outcome
            .as_ref()
            .err()
            .is_none_or(WriteError::is_certainly_not_stored)
        {
            self.sole_commit_ends((node, request.0, request.1), outcome.is_ok())?;
        }
        let reply = match outcome {
            Ok(()) => reply.expect("a request that succeeds was staged"),
            Err(error) => (Err(error), Box::default()),
        };
        self.register_replies(node, caller, reply)
    }

    fn register_replies(
        &mut self,
        node: usize,
        caller: RegisterCaller,
        reply: Reply,
    ) -> Result<(), Violation> {
        match caller {
            RegisterCaller::Own(place, phase) => {
                return self.leader_receives(node, (place, phase), node, Some(reply));
            }
            RegisterCaller::Peer(from, call) => {
                self.answer_call(node, from, call, PeerAnswer::Register(reply));
            }
        }
        Ok(())
    }
}
