//! A model cluster with one shard of plain values, which nodes commit, acknowledge, lose and
//! recover.

use super::chance::Chance;
use crate::incarnation::core::{Effect, Event, IncarnationCore};
use crate::incarnation::{
    CommitReport, DataState, IncarnationRecord, Message, SavedState, StoreOrigin,
};
use std::collections::{BTreeMap, BTreeSet};
use troupe_base::ids::NodeId;
use troupe_transport::Environment;

/// The synced contents of a disk.
#[derive(Clone)]
struct Disk {
    environment: u64,
    sequence: u64,
    values: BTreeSet<u64>,
    file: Option<IncarnationRecord>,
}

struct Node {
    core: Option<IncarnationCore>,
    disk: Disk,
    images: Vec<Disk>,
    /// A copied store is recognised at each start until it has been verified.
    origin: StoreOrigin,
    /// Whether the running process began on a crash image.
    runs_on_image: bool,
    boot: u64,
    /// Uncommitted values, each with the node to acknowledge it to.
    pending: Vec<(u64, usize)>,
    /// The unanswered writes that this node coordinates, with the nodes that acknowledged them.
    open: BTreeMap<u64, BTreeSet<usize>>,
    /// Its disk lost data, and it has not been compared with every other node since.
    lacks_data: bool,
    has_begun: bool,
    compared: BTreeSet<usize>,
}

/// A message in flight.
enum Envelope {
    CommitReport(Message),
    Merge(u64),
    Ack(u64),
    AcksInvalidated(usize),
    Saved(IncarnationRecord),
    /// A comparison: what each side had when it began, and whether it counts for either.
    Round {
        values: BTreeSet<u64>,
        counts_here: bool,
        counts_there: bool,
    },
}

struct Sent {
    from: usize,
    to: usize,
    boots: (u64, u64),
    envelope: Envelope,
}

/// The cluster.
pub(super) struct World {
    chance: Chance,
    nodes: Vec<Node>,
    sent: Vec<Sent>,
    acknowledged: BTreeSet<u64>,
    next_value: u64,
    /// The percentage of messages that are lost.
    lost_percent: u64,
    pub(super) disks_lost: usize,
    pub(super) history: Vec<String>,
}

fn id(node: usize) -> NodeId {
    NodeId([node as u8 + 1; 32])
}

fn index(node: NodeId) -> usize {
    usize::from(node.0[0]) - 1
}

impl World {
    pub(super) fn new(seed: u64) -> World {
        let mut chance = Chance(seed);
        let count = [3, 3, 4, 5][chance.below(4)];
        let lost_percent = [0, 20, 60][chance.below(3)];
        let nodes = (0..count).map(|_| {
            let disk = Disk {
                environment: chance.next(),
                sequence: 0,
                values: BTreeSet::new(),
                file: None,
            };
            Node {
                core: None,
                disk,
                images: Vec::new(),
                origin: StoreOrigin::Own,
                runs_on_image: false,
                boot: 0,
                pending: Vec::new(),
                open: BTreeMap::new(),
                lacks_data: false,
                has_begun: false,
                compared: BTreeSet::new(),
            }
        });
        let nodes = nodes.collect();
        let sent = Vec::new();
        let acknowledged = BTreeSet::new();
        let history = Vec::new();
        let mut world = World {
            chance,
            nodes,
            sent,
            acknowledged,
            next_value: 1,
            lost_percent,
            disks_lost: 0,
            history,
        };
        (0..count).for_each(|node| world.start(node));
        world
    }

    /// Takes one random step.
    pub(super) fn random_step(&mut self) -> Result<(), String> {
        let node = self.chance.below(self.nodes.len());
        match self.chance.below(100) {
            0..10 => self.write(node),
            10..25 => self.commit(node),
            25..65 => self.deliver(),
            65..80 => self.give(node, Event::Tick),
            80..86 => self.round(node),
            86..89 => self.crash(node),
            89..94 => self.start(node),
            94..97 => {
                let image = self.nodes[node].disk.clone();
                self.nodes[node].images.push(image);
            }
            97..99 => self.lose_disk(node),
            _ if self.chance.percent(10) => (0..self.nodes.len()).for_each(|node| self.crash(node)),
            _ => {}
        }
        self.check()
    }

    /// Ends the faults. Every node must become intact.
    pub(super) fn settle(&mut self) -> Result<(), String> {
        self.lost_percent = 0;
        for node in 0..self.nodes.len() {
            self.start(node);
        }
        for _ in 0..30 {
            for node in 0..self.nodes.len() {
                self.give(node, Event::Tick);
                while !self.nodes[node].pending.is_empty() {
                    self.commit(node);
                }
                self.round(node);
            }
            while !self.sent.is_empty() {
                self.deliver();
                self.check()?;
            }
        }
        match (0..self.nodes.len()).find(|node| self.data_state(*node) != Some(DataState::Intact)) {
            Some(node) => Err(format!(
                "node {node} is not intact after the faults ended: {:?}",
                self.data_state(node)
            )),
            None => Ok(()),
        }
    }

    fn data_state(&self, node: usize) -> Option<DataState> {
        self.nodes[node]
            .core
            .as_ref()
            .map(IncarnationCore::data_state)
    }

    /// Checks that a node that lacks data does not vote, and that every quorum of voters has every
    /// acknowledged value.
    fn check(&self) -> Result<(), String> {
        let may_vote = |node: &usize| self.data_state(*node).is_some_and(DataState::may_vote);
        let voters: Vec<_> = (0..self.nodes.len()).filter(may_vote).collect();
        if let Some(lacking) = voters.iter().find(|node| self.nodes[**node].lacks_data) {
            return Err(format!(
                "node {lacking} votes, and lacks something that it had"
            ));
        }
        let lacking = |value: &u64| {
            voters
                .iter()
                .filter(|node| !self.nodes[**node].disk.values.contains(value))
                .count()
        };
        match self
            .acknowledged
            .iter()
            .find(|value| lacking(value) >= self.majority())
        {
            Some(value) => Err(format!(
                "value {value} was acknowledged, and a quorum of voters lacks it"
            )),
            None => Ok(()),
        }
    }

    fn majority(&self) -> usize {
        self.nodes.len() / 2 + 1
    }

    fn is_up(&self, node: usize) -> bool {
        self.nodes[node].core.is_some()
    }

    fn store(&self, node: usize) -> Environment {
        let disk = &self.nodes[node].disk;
        Environment {
            id: disk.environment,
            sequence: disk.sequence,
        }
    }

    fn start(&mut self, node: usize) {
        if self.is_up(node) {
            return;
        }
        self.nodes[node].boot += 1;
        let boot = self.nodes[node].boot;
        let fresh = self.chance.next();
        let core = IncarnationCore::new(
            self.nodes[node].disk.file.clone(),
            self.store(node),
            self.nodes[node].origin,
            boot,
            fresh,
        );
        self.nodes[node].runs_on_image = self.nodes[node].origin == StoreOrigin::CrashImage;
        self.nodes[node].disk.file = Some(core.state().clone());
        self.log(format!("node {node} starts: {:?}", core.state().saved));
        self.nodes[node].core = Some(core);
        let others: BTreeSet<_> = (0..self.nodes.len()).filter(|peer| *peer != node).collect();
        let replicas = BTreeSet::from([others.iter().map(|peer| id(*peer)).collect()]);
        self.give(node, Event::Replicas(replicas));
        for peer in others {
            if self.is_up(peer) {
                self.give(node, Event::LinkUp(id(peer)));
                self.give(peer, Event::LinkUp(id(node)));
            }
        }
    }

    fn crash(&mut self, node: usize) {
        if !self.is_up(node) {
            return;
        }
        self.log(format!("node {node} crashes"));
        let state = &mut self.nodes[node];
        state.core = None;
        state.has_begun = false;
        state.pending = Vec::new();
        state.open = BTreeMap::new();
        state.compared = BTreeSet::new();
        (0..self.nodes.len()).for_each(|peer| self.give(peer, Event::LinkDown(id(node))));
    }

    /// Rolls a disk back or wipes it, but only if every majority of peers includes one that
    /// recorded a later commit. For a recognised crash image, any record is enough.
    fn lose_disk(&mut self, node: usize) {
        if self.is_up(node) || self.nodes.iter().any(|other| other.lacks_data) {
            return;
        }
        let environment = self.chance.next();
        let pick = self.chance.below(4);
        let fresh = Disk {
            environment,
            sequence: 0,
            values: BTreeSet::new(),
            file: None,
        };
        let image = match self.nodes[node].images.len() {
            0 => fresh,
            _ if pick == 0 => fresh,
            count => {
                let image = self.nodes[node].images[self.chance.below(count)].clone();
                // Restore the store alone, or the incarnation file as well.
                let file = if pick == 1 {
                    self.nodes[node].disk.file.clone()
                } else {
                    image.file
                };
                // A disk that ran on while a copy of it acted as this node has more commits than
                // any peer recorded.
                let ahead = if pick == 2 {
                    self.nodes[node].disk.sequence + 10
                } else {
                    0
                };
                Disk {
                    file,
                    sequence: image.sequence.max(ahead),
                    ..image
                }
            }
        };
        let state = self.nodes[node].disk.file.as_ref();
        let incarnation = image
            .file
            .as_ref()
            .map_or_else(Default::default, |file| file.incarnation);
        let starts = image
            .file
            .as_ref()
            .map_or_else(Vec::new, |file| file.starts.clone());
        let store = Environment {
            id: image.environment,
            sequence: image.sequence,
        };
        let is_recognised = pick == 3 && image.file.is_some();
        let has_recorded = |peer: &usize| {
            let file = self.nodes[*peer].disk.file.as_ref();
            let heard = file.and_then(|file| file.heard.get(&id(node)));
            let is_of_a_copy = |heard: &CommitReport| {
                heard.incarnation == incarnation && !starts.contains(&heard.boot)
            };
            let is_witness = is_recognised && !self.nodes[*peer].runs_on_image;
            heard.is_some_and(|heard| {
                is_witness && heard.incarnation == incarnation
                    || heard.contradicts(incarnation, store)
                    || is_of_a_copy(heard)
            })
        };
        let witnesses = (0..self.nodes.len()).filter(has_recorded).count();
        let had_everything = image.values.is_superset(&self.nodes[node].disk.values)
            && image.environment == self.nodes[node].disk.environment;
        if had_everything || state.is_none() || witnesses < self.nodes.len() - self.nodes.len() / 2
        {
            return;
        }
        self.disks_lost += 1;
        self.log(format!(
            "node {node} gets a disk that ends at {}",
            image.sequence
        ));
        let state = &mut self.nodes[node];
        state.disk = image;
        state.lacks_data = true;
        if is_recognised {
            state.origin = StoreOrigin::CrashImage;
        }
        state.images.clear();
    }

    fn write(&mut self, node: usize) {
        if self.is_up(node) {
            let value = self.next_value;
            self.next_value += 1;
            self.nodes[node].open.insert(value, BTreeSet::new());
            self.nodes[node].pending.push((value, node));
            for peer in (0..self.nodes.len()).filter(|peer| *peer != node) {
                self.send(node, peer, Envelope::Merge(value));
            }
        }
    }

    fn commit(&mut self, node: usize) {
        if self.is_up(node) && !self.nodes[node].pending.is_empty() {
            let (value, coordinator) = self.nodes[node].pending.remove(0);
            let disk = &mut self.nodes[node].disk;
            disk.sequence += 1;
            disk.values.insert(value);
            if coordinator == node {
                self.acknowledge(node, value, node);
            } else {
                self.send(node, coordinator, Envelope::Ack(value));
            }
        }
    }

    fn acknowledge(&mut self, node: usize, value: u64, by: usize) {
        let majority = self.majority();
        if let Some(acks) = self.nodes[node].open.get_mut(&value) {
            acks.insert(by);
            if acks.contains(&node) && acks.len() >= majority {
                self.nodes[node].open.remove(&value);
                self.acknowledged.insert(value);
                self.log(format!("value {value} is acknowledged by {node}"));
            }
        }
    }

    /// Begins a comparison with another node.
    fn round(&mut self, node: usize) {
        let peer = self.chance.below(self.nodes.len());
        if peer == node || !self.is_up(node) || !self.is_up(peer) {
            return;
        }
        let counts = |here: usize, there: usize| {
            let core = self.nodes[here].core.as_ref();
            let has_answered =
                core.is_some_and(|core| core.answered().any(|peer| peer == id(there)));
            self.nodes[here].has_begun
                && has_answered
                && self.data_state(there) == Some(DataState::Intact)
        };
        let counts_here = counts(node, peer);
        let counts_there = counts(peer, node);
        let values = &self.nodes[node].disk.values | &self.nodes[peer].disk.values;
        let boots = (self.nodes[node].boot, self.nodes[peer].boot);
        let envelope = Envelope::Round {
            values,
            counts_here,
            counts_there,
        };
        self.sent.push(Sent {
            from: node,
            to: peer,
            boots,
            envelope,
        });
    }

    fn send(&mut self, from: usize, to: usize, envelope: Envelope) {
        let is_lost = from != to && self.chance.percent(self.lost_percent);
        if !is_lost && self.is_up(from) && self.is_up(to) {
            let boots = (self.nodes[from].boot, self.nodes[to].boot);
            self.sent.push(Sent {
                from,
                to,
                boots,
                envelope,
            });
        }
    }

    fn deliver(&mut self) {
        if self.sent.is_empty() {
            return;
        }
        let Sent {
            from,
            to,
            boots,
            envelope,
        } = self.sent.remove(self.chance.below(self.sent.len()));
        // Messages from an old link are dropped.
        if (self.nodes[from].boot, self.nodes[to].boot) != boots
            || !self.is_up(from)
            || !self.is_up(to)
        {
            return;
        }
        match envelope {
            Envelope::CommitReport(message) => self.give(
                to,
                Event::Received {
                    from: id(from),
                    message,
                },
            ),
            Envelope::Merge(value) => self.nodes[to].pending.push((value, from)),
            Envelope::Ack(value) => self.acknowledge(to, value, from),
            Envelope::AcksInvalidated(peer) => self.give(to, Event::AcksInvalidated(id(peer))),
            Envelope::Saved(state) => {
                if !matches!(state.saved, SavedState::Verifying { .. }) {
                    self.nodes[to].origin = StoreOrigin::Own;
                }
                self.nodes[to].disk.file = Some(state);
                self.give(to, Event::Saved);
            }
            Envelope::Round {
                values,
                counts_here,
                counts_there,
            } => {
                self.end_round(from, to, &values, counts_here);
                self.end_round(to, from, &values, counts_there);
            }
        }
    }

    fn end_round(&mut self, node: usize, peer: usize, values: &BTreeSet<u64>, counts: bool) {
        let others = self.nodes.len() - 1;
        let state = &mut self.nodes[node];
        state.disk.values.extend(values);
        state.disk.sequence += 1;
        // A comparison that began before the loss was known does not count.
        if counts
            && state.has_begun
            && state.compared.insert(peer)
            && state.compared.len() == others
        {
            state.lacks_data = false;
            self.log(format!("node {node} is complete"));
            self.give(node, Event::Recovered);
        }
    }

    fn give(&mut self, node: usize, event: Event) {
        let store = self.store(node);
        let Some(core) = &mut self.nodes[node].core else {
            return;
        };
        for effect in core.step(store, event) {
            match effect {
                Effect::Send { to, message } => {
                    self.send(node, index(to), Envelope::CommitReport(message));
                }
                Effect::Save(state) => self.send(node, node, Envelope::Saved(state)),
                Effect::InvalidateAcks(peer) => {
                    let peer = index(peer);
                    self.nodes[node]
                        .open
                        .values_mut()
                        .for_each(|acks| _ = acks.remove(&peer));
                    self.send(node, node, Envelope::AcksInvalidated(peer));
                }
                Effect::Recover => {
                    self.nodes[node].has_begun = true;
                    self.nodes[node].compared = BTreeSet::new();
                }
                Effect::AcceptLoss => {}
                Effect::Publish(data_state) => self.log(format!("node {node}: {data_state}")),
            }
        }
    }

    fn log(&mut self, line: String) {
        self.history.push(line);
    }
}
