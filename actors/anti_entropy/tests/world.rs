//! A simulated cluster for anti-entropy tests: nodes with one shard each, lossy links, and disks
//! that may lose data.

use super::replica::{Disk, TestReplica, shard};
use crate::core::AntiEntropyCore;
use crate::event::{AntiEntropyView, AskId, Effect, Event, IncomingId, MergeId, MergeResult};
use crate::{
    AntiEntropyLimits, AntiEntropyRequest, AntiEntropyResponse, Rate, ResponseLimits, ShardView,
    respond,
};
use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};
use std::collections::{BTreeMap, BTreeSet};
use troupe_base::ids::NodeId;
use troupe_base::limits::ANTI_ENTROPY_TICK_MS;
use troupe_causality::Context;
use troupe_shard::{ItemState, ReplicaStatus, States};
use troupe_store::ShardState;

/// How long tombstones are kept in the tests.
pub(super) const DELAY_MS: u64 = 3_000;

pub(super) fn limits() -> AntiEntropyLimits {
    AntiEntropyLimits {
        interval_ms: 1_000,
        retry_ms: 150,
        recheck_ms: 60,
        full_backoff_ms: 500,
        ask_ms: 500,
        repairs_max: 2,
        running_max: 2,
        answers: ResponseLimits {
            list_rows: 2,
            scan_rows: 4,
            response_rows: 3,
            states_bytes: 120,
        },
        rate: Rate {
            bytes_per_s: 1 << 20,
        },
    }
}

pub(super) fn id(node: usize) -> NodeId {
    NodeId([u8::try_from(node).unwrap() + 1; 32])
}

pub(super) struct Node {
    pub(super) core: AntiEntropyCore,
    pub(super) replica: TestReplica,
    pub(super) boot: u64,
    /// Incremented at each data loss, which voids earlier acks.
    pub(super) incarnation: u64,
    pub(super) image: Option<Disk>,
    pub(super) down_until_ms: u64,
    next_tick_ms: u64,
    pub(super) merges: Vec<(u64, MergeId)>,
    /// Acks to send to coordinators once their batch is stored.
    pub(super) acks: Vec<(u64, usize)>,
    pub(super) is_being_removed: bool,
    /// Its disk is full, so it merges nothing.
    pub(super) is_full: bool,
    /// The states that it has sent in copies.
    pub(super) copied: usize,
    /// The states that rounds have made it merge.
    pub(super) merged: usize,
}

enum Payload {
    Request {
        ask: AskId,
        question: Vec<u8>,
    },
    Response {
        ask: AskId,
        answer: Option<(Vec<u8>, u64)>,
    },
    Write {
        write: usize,
        clock: Context,
        state: ItemState,
    },
    Ack {
        write: usize,
        incarnation: u64,
    },
}

struct Envelope {
    from: usize,
    to: usize,
    /// The boots of sender and receiver. A link does not outlive either.
    boots: (u64, u64),
    due_ms: u64,
    payload: Payload,
}

/// Outstanding requests: the requester, its id for the request, and the responder.
type OpenRequests = BTreeMap<IncomingId, (usize, AskId, usize)>;

pub(super) struct World {
    pub(super) rng: StdRng,
    pub(super) now_ms: u64,
    pub(super) nodes: Vec<Node>,
    pub(super) versions: Vec<(u64, BTreeSet<usize>)>,
    pub(super) acked: u64,
    /// The percentage of messages that are lost.
    pub(super) lost: u32,
    in_flight: Vec<Envelope>,
    requests: OpenRequests,
    next_request: u64,
    pub(super) next_writer: u64,
    /// Acks that arrived: write, node, incarnation.
    pub(super) arrived: Vec<(usize, usize, u64)>,
    pub(super) bytes: u64,
    pub(super) limits: AntiEntropyLimits,
    pub(super) history: Vec<String>,
}

impl World {
    pub(super) fn new(seed: u64, nodes: usize, limits: AntiEntropyLimits) -> World {
        let versions = vec![(1, (0..nodes.min(3)).collect())];
        let mut world = World {
            rng: StdRng::seed_from_u64(seed),
            now_ms: 10_000,
            nodes: Vec::new(),
            versions,
            acked: 1,
            lost: 0,
            in_flight: Vec::new(),
            requests: BTreeMap::new(),
            next_request: 0,
            next_writer: 0,
            arrived: Vec::new(),
            bytes: 0,
            limits,
            history: Vec::new(),
        };
        for node in 0..nodes {
            world.next_writer += 1;
            world.nodes.push(Node {
                core: AntiEntropyCore::new(id(node), 0, limits, []),
                replica: TestReplica::new(world.next_writer),
                boot: 0,
                incarnation: 0,
                image: None,
                down_until_ms: 0,
                next_tick_ms: 0,
                merges: Vec::new(),
                acks: Vec::new(),
                is_being_removed: false,
                is_full: false,
                copied: 0,
                merged: 0,
            });
        }
        world.lay_out();
        for node in 0..nodes {
            world.links_of(node, true);
        }
        world
    }

    pub(super) fn log(&mut self, what: &str) {
        self.history.push(format!("{} {what}", self.now_ms));
    }

    pub(super) fn history(&self) -> String {
        self.history[self.history.len().saturating_sub(80)..].join("\n")
    }

    pub(super) fn members(&self) -> BTreeSet<usize> {
        self.versions
            .iter()
            .flat_map(|(_, nodes)| nodes)
            .copied()
            .collect()
    }

    pub(super) fn chance(&mut self, percent: u32) -> bool {
        self.rng.random_range(0..100) < percent
    }

    fn is_up(&self, node: usize) -> bool {
        self.nodes[node].down_until_ms <= self.now_ms
    }

    pub(super) fn status(&self, node: usize) -> ReplicaStatus {
        self.nodes[node].replica.sync_state.status()
    }

    /// Whether a node's copy counts in read quorums.
    pub(super) fn counts(&self, node: usize) -> bool {
        self.is_up(node) && self.members().contains(&node) && self.status(node).may_vote()
    }

    pub(super) fn is_any_recovering(&self) -> bool {
        (0..self.nodes.len()).any(|node| self.status(node).is_recovering())
    }

    pub(super) fn is_receiving(&self, node: usize) -> bool {
        self.status(node).state == ShardState::Receiving
    }

    pub(super) fn accepts(&self, node: usize) -> bool {
        self.is_up(node)
            && self.status(node).state != ShardState::Dropping
            && self.members().contains(&node)
    }

    /// Sends the live versions to every node.
    pub(super) fn lay_out(&mut self) {
        for node in 0..self.nodes.len() {
            let view = self.view(node);
            self.step(node, Event::Layout(view));
        }
    }

    pub(super) fn view(&self, node: usize) -> AntiEntropyView {
        let set = |(version, nodes): &(u64, BTreeSet<usize>)| {
            (*version, nodes.iter().map(|node| id(*node)).collect())
        };
        let sets = self.versions.iter().map(set).collect();
        let is_member = self.members().contains(&node);
        let shards = is_member
            .then_some((
                shard(),
                ShardView {
                    sets,
                    ..ShardView::default()
                },
            ))
            .into_iter()
            .collect();
        AntiEntropyView {
            shards,
            acked: self.acked,
        }
    }

    pub(super) fn links_of(&mut self, node: usize, is_up: bool) {
        for other in 0..self.nodes.len() {
            if other != node && self.is_up(other) {
                self.step(
                    node,
                    Event::Link {
                        peer: id(other),
                        is_up,
                    },
                );
                self.step(
                    other,
                    Event::Link {
                        peer: id(node),
                        is_up,
                    },
                );
            }
        }
    }

    pub(super) fn step(&mut self, node: usize, event: Event) {
        let Node { core, replica, .. } = &mut self.nodes[node];
        for effect in core.step(self.now_ms, event, replica) {
            self.run(node, effect);
        }
    }

    fn run(&mut self, node: usize, effect: Effect) {
        match effect {
            Effect::Ask {
                ask,
                peer,
                question,
            } => {
                let to = self.node_of(peer);
                self.send(
                    node,
                    to,
                    Payload::Request {
                        ask,
                        question: question.encode(),
                    },
                );
            }
            Effect::Reply { request, answer } => {
                if let Some((asker, ask, asked)) = self.requests.remove(&request) {
                    let answer = answer.encode();
                    let bytes = answer.len() as u64;
                    self.send(
                        asked,
                        asker,
                        Payload::Response {
                            ask,
                            answer: Some((answer, bytes)),
                        },
                    );
                }
            }
            Effect::Read { request, question } => {
                let answer = respond(&self.nodes[node].replica, &question, self.limits.answers);
                if let AntiEntropyResponse::Copied(_, page) = &answer {
                    self.nodes[node].copied += page.states.items.len();
                }
                self.run(node, Effect::Reply { request, answer });
            }
            Effect::Merge { merge, .. } if self.nodes[node].is_full => {
                self.step(
                    node,
                    Event::Merged {
                        merge,
                        result: MergeResult::DiskFull,
                    },
                );
            }
            Effect::Merge { merge, states, .. } => {
                let names: Vec<_> = states
                    .items
                    .iter()
                    .map(|state| state.sort_key.as_str())
                    .collect();
                self.history.push(format!(
                    "{} node {node} merges {names:?} in a round",
                    self.now_ms
                ));
                self.nodes[node].merged += states.items.len();
                let batch = self.nodes[node].replica.merge(&states);
                self.nodes[node].merges.push((batch, merge));
            }
            Effect::RepairStored { end, .. } => self.nodes[node].replica.repair_is_stored(&end),
            Effect::Transition { transition, .. } => {
                self.history
                    .push(format!("{} node {node}: {transition:?}", self.now_ms));
                self.nodes[node].replica.sync_state.apply(transition);
            }
            Effect::Remove { .. } => {
                let own = &mut self.nodes[node];
                own.replica
                    .sync_state
                    .apply(troupe_shard::Transition::Dropped);
                own.is_being_removed = true;
            }
        }
    }

    fn node_of(&self, peer: NodeId) -> usize {
        (0..self.nodes.len())
            .find(|node| id(*node) == peer)
            .unwrap()
    }

    fn send(&mut self, from: usize, to: usize, payload: Payload) {
        self.bytes += match &payload {
            Payload::Request { question, .. } => question.len() as u64,
            Payload::Response { answer, .. } => answer.as_ref().map_or(0, |(_, bytes)| *bytes),
            Payload::Write { .. } | Payload::Ack { .. } => 0,
        };
        let due_ms = self.now_ms + self.rng.random_range(1..40);
        let boots = (self.nodes[from].boot, self.nodes[to].boot);
        self.in_flight.push(Envelope {
            from,
            to,
            boots,
            due_ms,
            payload,
        });
    }

    /// Sends a write's state to the other replicas.
    pub(super) fn send_write(&mut self, from: usize, write: usize, state: &ItemState) {
        let clock = self.nodes[from].replica.clock.advertised();
        for to in self.members() {
            if to != from {
                self.send(
                    from,
                    to,
                    Payload::Write {
                        write,
                        clock: clock.clone(),
                        state: state.clone(),
                    },
                );
            }
        }
    }

    /// Counts the coordinator's own commit as an ack.
    pub(super) fn ack_own(&mut self, node: usize, batch: u64, write: usize) {
        self.nodes[node].acks.push((batch, write));
    }

    /// Advances time and runs everything that is due.
    pub(super) fn pass(&mut self, ms: u64) {
        for _ in 0..ms.div_ceil(5) {
            self.now_ms += 5;
            self.wake_nodes();
            let (due, later) = std::mem::take(&mut self.in_flight)
                .into_iter()
                .partition(|envelope: &Envelope| envelope.due_ms <= self.now_ms);
            self.in_flight = later;
            due.into_iter().for_each(|envelope| self.deliver(envelope));
            for node in 0..self.nodes.len() {
                if self.is_up(node) && self.nodes[node].next_tick_ms <= self.now_ms {
                    self.nodes[node].next_tick_ms = self.now_ms + ANTI_ENTROPY_TICK_MS;
                    self.step(node, Event::Tick);
                    self.remove_rows(node);
                }
                if self.chance(30) {
                    self.commit(node);
                }
            }
        }
    }

    fn deliver(&mut self, envelope: Envelope) {
        let Envelope {
            from,
            to,
            boots,
            payload,
            ..
        } = envelope;
        let is_linked = boots == (self.nodes[from].boot, self.nodes[to].boot);
        let is_lost = self.lost > 0 && self.chance(self.lost);
        let arrives = is_linked && self.is_up(to) && !is_lost;
        match payload {
            Payload::Request { ask, question } if arrives => {
                let request = IncomingId(self.next_request);
                self.next_request += 1;
                self.requests.insert(request, (from, ask, to));
                let question =
                    AntiEntropyRequest::decode(&question).expect("what a core asks can be read");
                self.step(
                    to,
                    Event::Asked {
                        request,
                        from: id(from),
                        question,
                    },
                );
            }
            // The link fails, or the request times out.
            Payload::Request { ask, .. } => {
                self.send(to, from, Payload::Response { ask, answer: None });
            }
            Payload::Response { ask, answer } => {
                let answer = answer.filter(|_| arrives);
                let bytes = answer.as_ref().map_or(0, |(_, bytes)| *bytes);
                let answer = answer.map(|(answer, _)| {
                    AntiEntropyResponse::decode(&answer).expect("an answer can be read")
                });
                if self.nodes[to].boot == boots.1 {
                    self.step(to, Event::Answered { ask, answer, bytes });
                }
            }
            Payload::Write {
                write,
                clock,
                state,
            } => {
                // Late and duplicated messages from older links are the worst case for a merge.
                if self.accepts(to) && !is_lost && !self.nodes[to].is_full {
                    let states = States::new(clock.clone(), vec![state.clone()]);
                    let batch = self.nodes[to].replica.merge(&states);
                    self.nodes[to].acks.push((batch, write));
                }
                if self.chance(15) {
                    let due_ms = self.now_ms + self.rng.random_range(1..1_500);
                    let payload = Payload::Write {
                        write,
                        clock,
                        state,
                    };
                    self.in_flight.push(Envelope {
                        from,
                        to,
                        boots,
                        due_ms,
                        payload,
                    });
                }
            }
            Payload::Ack { write, incarnation } => {
                if arrives {
                    self.arrived.push((write, from, incarnation));
                }
            }
        }
    }

    fn wake_nodes(&mut self) {
        for node in 0..self.nodes.len() {
            let down = self.nodes[node].down_until_ms;
            if down > 0 && down <= self.now_ms {
                self.nodes[node].down_until_ms = 0;
                self.links_of(node, true);
            }
        }
    }

    fn commit(&mut self, node: usize) {
        let now_ms = self.now_ms;
        let Some(batch) = self.nodes[node].replica.commit(now_ms) else {
            return;
        };
        let own = &mut self.nodes[node];
        let incarnation = own.incarnation;
        let (stored, waiting) = own.merges.drain(..).partition(|(last, _)| *last <= batch);
        own.merges = waiting;
        let (acked, waiting) = own.acks.drain(..).partition(|(last, _)| *last <= batch);
        own.acks = waiting;
        let stored: Vec<(u64, MergeId)> = stored;
        for (_, merge) in stored {
            self.step(
                node,
                Event::Merged {
                    merge,
                    result: MergeResult::Stored,
                },
            );
        }
        let acked: Vec<(u64, usize)> = acked;
        for (_, write) in acked {
            let coordinator = self.coordinator_of(write);
            if coordinator == node {
                self.arrived.push((write, node, incarnation));
            } else {
                self.send(node, coordinator, Payload::Ack { write, incarnation });
            }
        }
    }

    fn coordinator_of(&self, write: usize) -> usize {
        // A write's number encodes its coordinator.
        write % self.nodes.len()
    }
}
