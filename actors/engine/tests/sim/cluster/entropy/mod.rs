//! The simulated shell of anti-entropy: ticks, links, requests, and notifications to shards. The
//! core and the stores are the production ones.

mod to_shard;

use super::frame::{Ask, CallNumber, PeerAnswer as Reply, Then};
use super::machine::Inside;
use super::sent_histories::Moments;
use super::world::{Channel, Cluster};
use crate::invariants::Violation;
use crate::keyspace::{ItemIndex, SHARDS};
use crate::local_shards::{LocalShards, number_of};
use crate::oracle::{Histories as Known, History};
use crate::random::Random;
use crate::shape::Part;
use std::collections::{BTreeMap, BTreeSet};
use troupe_anti_entropy::{
    AntiEntropyCore, AntiEntropyLimits, AntiEntropyRequest, AntiEntropyResponse, AntiEntropyView,
    AskId, ComparisonSide, Effect, Event, IncomingId, MergeId, Rate, ResponseLimits, ShardTask,
    StoredReplica, respond,
};
use troupe_base::ids::{NodeId, ShardIndex};
use troupe_shard::{self as shard, PeerSide, ReplicaStatus, RoundEnd, States, Transition};

/// How many round openings of one replica are kept until their rounds end.
const SIDES_MAX: usize = 64;

/// How many microseconds anti-entropy runs after a request has woken it.
const AWAKE_US: [u64; 2] = [10_000, 400_000];

/// Sizes so small that listings and copies are cut in every run.
const ANSWERS: ResponseLimits = ResponseLimits {
    list_rows: 2,
    scan_rows: 4,
    response_rows: 3,
    states_bytes: 120,
};

/// Anti-entropy of one process.
pub(crate) struct AntiEntropy {
    pub(super) core: AntiEntropyCore,
    tick_is_planned: bool,
    /// The layout and the links that the core last received.
    view: AntiEntropyView,
    links: BTreeSet<usize>,
    /// Open requests of other replicas.
    requests: BTreeMap<IncomingId, (usize, CallNumber)>,
    requests_made: u64,
    /// How other replicas opened rounds, in requests and in answers.
    sides: BTreeMap<(usize, usize, Direction), Vec<RoundOpening>>,
    moments: Moments,
}

/// How a replica opened a round, and its histories then.
type RoundOpening = (ComparisonSide, Box<Known>);

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
enum Direction {
    Request,
    Response,
}

/// The sender of a message, and the oracle's view of its disk at that time.
#[derive(Clone)]
pub(crate) struct EntropySender {
    from: usize,
    known: Box<Known>,
}

/// A message from anti-entropy to a local shard. These messages keep their order.
pub(crate) enum ShardInput {
    Merge {
        merge: MergeId,
        states: States,
        known: Vec<(ItemIndex, History)>,
    },
    RoundStored {
        end: Box<RoundEnd>,
        known: Box<Known>,
    },
    Transition(Transition),
    Remove,
}

/// Limits so low that every run reaches them.
pub(super) fn limits(random: &mut Random, ask_ms: u64, stretch: u64) -> AntiEntropyLimits {
    let limits = AntiEntropyLimits {
        interval_ms: stretch * *random.pick(&[20, 100, 300]),
        retry_ms: stretch * 20,
        recheck_ms: *random.pick(&[5, 40]),
        full_pause_ms: stretch * *random.pick(&[50, 200]),
        ask_ms: stretch * ask_ms,
        rounds_max: *random.pick(&[1, 2]),
        running_max: 0,
        answers: ANSWERS,
        rate: Rate {
            bytes_per_s: 1 << 20,
        },
    };
    AntiEntropyLimits {
        running_max: limits.rounds_max,
        ..limits
    }
}

impl AntiEntropy {
    pub(super) fn new(
        node: NodeId,
        boot: u64,
        limits: AntiEntropyLimits,
        held: Vec<(ShardIndex, ReplicaStatus)>,
    ) -> AntiEntropy {
        AntiEntropy {
            core: AntiEntropyCore::new(node, boot, limits, held),
            tick_is_planned: false,
            view: AntiEntropyView::default(),
            links: BTreeSet::new(),
            requests: BTreeMap::new(),
            requests_made: 0,
            sides: BTreeMap::new(),
            moments: Moments::default(),
        }
    }

    fn recovering(&self) -> BTreeSet<ShardIndex> {
        SHARDS
            .iter()
            .copied()
            .filter(|shard| matches!(self.core.task(*shard), ShardTask::Recover(_)))
            .collect()
    }

    /// Records the other replica's histories when it opens a round.
    fn remember(&mut self, event: &Event, sender: &EntropySender, asked: Option<&[ShardIndex]>) {
        let (way, sides): (Direction, Vec<(ShardIndex, ComparisonSide)>) = match event {
            Event::Asked {
                question: AntiEntropyRequest::Compare(sides, _),
                ..
            } => (Direction::Request, sides.clone()),
            Event::Answered {
                answer: Some(AntiEntropyResponse::Compared(_, sides)),
                ..
            } => {
                let sides = asked.unwrap_or_default().iter().zip(sides);
                (
                    Direction::Response,
                    sides
                        .filter_map(|(shard, side)| Some((*shard, side.clone()?)))
                        .collect(),
                )
            }
            _ => return,
        };
        for (shard, side) in sides {
            let of_peer = self
                .sides
                .entry((sender.from, number_of(shard), way))
                .or_default();
            of_peer.push((side, sender.known.clone()));
            let surplus = of_peer.len().saturating_sub(SIDES_MAX);
            of_peer.drain(..surplus);
        }
    }

    /// The other replica's histories when it opened the round that has ended. `began` is that
    /// opening, if the replica sent it along.
    fn known_at_begin(
        &self,
        peer: usize,
        shard: usize,
        way: Direction,
        end: &PeerSide,
        began: Option<&ComparisonSide>,
    ) -> Option<Box<Known>> {
        let sides = self.sides.get(&(peer, shard, way))?;
        let is_it = |side: &ComparisonSide| match began {
            Some(began) => side == began,
            None => (side.writer, side.committed) == (end.writer, end.committed),
        };
        sides
            .iter()
            .rfind(|(side, _)| is_it(side))
            .map(|(_, known)| known.clone())
    }
}

impl Cluster {
    /// Sometimes starts a period of anti-entropy.
    pub(super) fn wake_entropy(&mut self) {
        if self.random.percent(self.workload.round_percent()) && self.shape.has(Part::Rounds) {
            let awake_us = self.random.between(AWAKE_US[0], AWAKE_US[1]);
            self.entropy_works_for(self.stretched(awake_us));
        }
    }

    pub(super) fn entropy_works_for(&mut self, awake_us: u64) {
        self.entropy_until_us = self
            .entropy_until_us
            .max(self.scheduler.now_us() + awake_us);
        for node in 0..self.machines.len() {
            self.plan_beat(node);
            self.plan_tick(node);
        }
    }

    pub(super) fn plan_tick(&mut self, node: usize) {
        if self.scheduler.now_us() >= self.entropy_until_us {
            return;
        }
        let Some(process) = &mut self.machines[node].process else {
            return;
        };
        if !std::mem::replace(&mut process.entropy.tick_is_planned, true) {
            let delay_us = self
                .random
                .between(1_000, if self.is_settling() { 30_000 } else { 10_000 });
            self.inside(node, self.stretched(delay_us), Inside::EntropyTick);
        }
    }

    /// Runs the actor's tick.
    pub(super) fn entropy_ticks(&mut self, node: usize) -> Result<(), Violation> {
        let view = self.entropy_view(node);
        let links: BTreeSet<usize> = (0..self.machines.len())
            .filter(|other| *other != node && self.is_linked(node, *other))
            .collect();
        let Some(process) = &mut self.machines[node].process else {
            return Ok(());
        };
        process.entropy.tick_is_planned = false;
        let recovering = process.entropy.recovering();
        if process.entropy.view != view {
            process.entropy.view = view.clone();
            self.entropy_steps(node, Event::Layout(view), None, None)?;
        }
        let Some(process) = &mut self.machines[node].process else {
            return Ok(());
        };
        let before = std::mem::replace(&mut process.entropy.links, links.clone());
        for other in before.symmetric_difference(&links) {
            let event = Event::Link {
                peer: self.node_id(*other),
                is_up: links.contains(other),
            };
            self.entropy_steps(node, event, None, None)?;
        }
        self.follow_shards(node, &recovering)?;
        self.entropy_steps(node, Event::Tick, None, None)?;
        // The end of a run schedules its own passes. A replica that collects tombstones during the
        // last round would differ from the others.
        if self.random.percent(10)
            && self.shape.has(Part::TombstoneCollection)
            && !self.is_settling()
        {
            self.collect_tombstones(node)?;
        }
        self.plan_tick(node);
        Ok(())
    }

    /// Delivers the shards' notifications, as late as this tick. `recovering` are the recoveries
    /// from before the tick.
    fn follow_shards(
        &mut self,
        node: usize,
        recovering: &BTreeSet<ShardIndex>,
    ) -> Result<(), Violation> {
        self.entropy_steps(node, Event::StatusChanged, None, None)?;
        let Some(process) = &self.machines[node].process else {
            return Ok(());
        };
        let voided: Vec<NodeId> = process.data_loss.answered().collect();
        // A node may report the same loss again while a shard recovers. Here it always does.
        for shard in &process.entropy.recovering() - recovering {
            self.send_to_shard(node, shard, ShardInput::Transition(Transition::DataLost));
        }
        voided
            .into_iter()
            .try_for_each(|peer| self.entropy_steps(node, Event::Voided { peer }, None, None))
    }

    /// Handles another replica's request.
    pub(super) fn entropy_asked(
        &mut self,
        node: usize,
        call: CallNumber,
        body: &[u8],
        sender: &EntropySender,
    ) -> Result<(), Violation> {
        let Some(process) = &mut self.machines[node].process else {
            return Ok(());
        };
        let question = AntiEntropyRequest::decode(body).map_err(malformed)?;
        let from = sender.from;
        process.entropy.requests_made += 1;
        let request = IncomingId(process.entropy.requests_made);
        process.entropy.requests.insert(request, (from, call));
        let event = Event::Asked {
            request,
            from: self.node_id(from),
            question,
        };
        self.entropy_steps(node, event, Some(sender), None)
    }

    /// Handles another replica's answer, or its absence.
    pub(super) fn entropy_answered(
        &mut self,
        node: usize,
        ask: AskId,
        asked: &[ShardIndex],
        answer: Option<Reply>,
    ) -> Result<(), Violation> {
        let (answer, sender) = match answer {
            Some(Reply::AntiEntropy(body, sender)) => (Some(body), Some(sender)),
            _ => (None, None),
        };
        let bytes = answer.as_ref().map_or(0, |body| body.len() as u64);
        let answer = answer
            .map(|body| AntiEntropyResponse::decode(&body).map_err(malformed))
            .transpose()?;
        if matches!(&answer, Some(AntiEntropyResponse::Compared(_, sides)) if sides.len() < asked.len())
        {
            self.note("node {}: one hash shows equal shards", &[node as u64]);
        }
        self.entropy_steps(
            node,
            Event::Answered { ask, answer, bytes },
            sender.as_ref(),
            Some(asked),
        )
    }

    fn sender(&self, node: usize) -> EntropySender {
        EntropySender {
            from: node,
            known: Box::new(self.machines[node].disk.held),
        }
    }

    /// Feeds an event to the core and runs the effects. `sender` sent the message in the event, and
    /// `asked` are the shards of the request that it answers.
    pub(super) fn entropy_steps(
        &mut self,
        node: usize,
        event: Event,
        sender: Option<&EntropySender>,
        asked: Option<&[ShardIndex]>,
    ) -> Result<(), Violation> {
        let now_ms = self.scheduler.now_us() / 1_000;
        let votes = self.votes(node);
        let machine = &mut self.machines[node];
        let Some(process) = &mut machine.process else {
            return Ok(());
        };
        if let Some(sender) = sender {
            process.entropy.remember(&event, sender, asked);
        }
        process.entropy.moments.add(&machine.disk.held);
        let is_asked = matches!(event, Event::Asked { .. });
        // The answer may leave out sides, so it is its own record.
        let is_compared = matches!(
            event,
            Event::Answered {
                answer: Some(AntiEntropyResponse::Compared(..)),
                ..
            }
        );
        let began = match &event {
            Event::Asked {
                question: AntiEntropyRequest::Finish { asker, .. },
                ..
            } => Some(asker.clone()),
            _ => None,
        };
        let shards = LocalShards {
            store: &machine.disk.store,
            shards: &process.shards,
            votes: &votes,
        };
        let replica = StoredReplica { shards };
        let effects = process
            .entropy
            .core
            .step(now_ms, event, &replica)
            .into_iter()
            .map(|effect| match effect {
                Effect::Read { request, question } => Effect::Reply {
                    request,
                    answer: respond(&replica, &question, ANSWERS),
                },
                other => other,
            });
        for effect in effects.collect::<Vec<_>>() {
            match effect {
                Effect::Ask {
                    ask,
                    peer,
                    question,
                } => {
                    let asked = match &question {
                        AntiEntropyRequest::Compare(sides, expected) => {
                            let is_expected = |shard: &ShardIndex| {
                                expected.iter().any(|it| it.shards.contains(*shard))
                            };
                            let expected =
                                BTreeSet::from_iter(SHARDS.iter().copied().filter(is_expected));
                            sides
                                .iter()
                                .map(|(shard, _)| *shard)
                                .chain(expected)
                                .collect()
                        }
                        other => other.shard().into_iter().collect(),
                    };
                    let to = self.node_of(peer);
                    let body = question.encode();
                    let mut sender = self.sender(node);
                    if let (AntiEntropyRequest::Push(_, states), Some(process)) =
                        (&question, &self.machines[node].process)
                    {
                        sender.known = process.entropy.moments.of(&self.oracle, states)?;
                    }
                    self.call(
                        node,
                        to,
                        Ask::AntiEntropy(body, sender),
                        Then::AntiEntropy(ask, asked),
                    );
                }
                Effect::Reply { request, answer } => {
                    let process = self.machines[node].process.as_mut();
                    let asker =
                        process.and_then(|process| process.entropy.requests.remove(&request));
                    if let Some((from, call)) = asker {
                        self.answer_call(
                            node,
                            from,
                            call,
                            Reply::AntiEntropy(answer.encode(), self.sender(node)),
                        );
                    }
                }
                Effect::Merge {
                    merge,
                    shard,
                    states,
                    ..
                } => {
                    let known = |state: &shard::ItemState| {
                        let at = ItemIndex::of(&state.key())?;
                        Some((at, *sender?.known.of(at)))
                    };
                    let known = states.items.iter().filter_map(known).collect();
                    self.send_to_shard(
                        node,
                        shard,
                        ShardInput::Merge {
                            merge,
                            states,
                            known,
                        },
                    );
                }
                Effect::RoundStored { shard, end } => {
                    let way = if is_asked {
                        Direction::Request
                    } else {
                        Direction::Response
                    };
                    let peer = self.node_of(end.side.peer);
                    let process = self.machines[node].process.as_ref();
                    let known = process.and_then(|process| {
                        process.entropy.known_at_begin(
                            peer,
                            number_of(shard),
                            way,
                            &end.side,
                            began.as_ref(),
                        )
                    });
                    let known = sender
                        .filter(|_| is_compared)
                        .map(|sender| sender.known.clone())
                        .or(known);
                    let known = known.ok_or_else(|| Violation {
                        invariant: "a round that has ended had begun",
                        what: format!("{end:?}"),
                    })?;
                    self.send_to_shard(
                        node,
                        shard,
                        ShardInput::RoundStored {
                            end: Box::new(end),
                            known,
                        },
                    );
                }
                Effect::Transition { shard, transition } => {
                    self.trace
                        .explain(|| format!("node {node}, shard {shard}: {transition:?}"));
                    self.send_to_shard(node, shard, ShardInput::Transition(transition));
                }
                Effect::Read { .. } => unreachable!("it was read above"),
                Effect::Remove { shard } => self.send_to_shard(node, shard, ShardInput::Remove),
            }
        }
        Ok(())
    }

    fn send_to_shard(&mut self, node: usize, shard: ShardIndex, input: ShardInput) {
        let shard = number_of(shard);
        let delay_us = self.hop_us();
        let channel = Channel::EntropyToShard { node, shard };
        self.inside_on(
            channel,
            node,
            delay_us,
            Inside::EntropyToShard {
                shard,
                input: Box::new(input),
            },
        );
    }

    pub(super) fn stores_row(&mut self, node: usize, shard: usize) -> Result<(), Violation> {
        let process = self.machines[node].process.as_ref();
        if process.is_some_and(|process| process.shards[shard].has_row_to_store()) {
            self.shard_steps(node, shard, shard::Event::StoreRow, Vec::new())?;
        }
        Ok(())
    }

    /// Reports the end of a merge or a removal to anti-entropy.
    pub(super) fn notify_entropy(&mut self, node: usize, event: Event) {
        let delay_us = self.hop_us();
        self.inside(
            node,
            delay_us,
            Inside::AntiEntropyCompletion(Box::new(event)),
        );
    }
}

fn malformed(error: troupe_anti_entropy::MalformedAntiEntropyMessage) -> Violation {
    Violation {
        invariant: "what anti-entropy sends can be read",
        what: error.to_string(),
    }
}
