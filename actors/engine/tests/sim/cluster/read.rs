//! Reads of one item at a quorum of its replicas.

use super::client::{Reply, RequestNumber};
use super::frame::{Ask, PeerAnswer, Then};
use super::invariants::{held, readable};
use super::layout::is_promised;
use super::machine::Inside;
use super::polls::Asker;
use super::shards::Origin;
use super::world::Cluster;
use crate::disk::stored_item;
use crate::invariants::{Violation, tokens};
use crate::keyspace::{ItemIndex, PARTITIONS, SHARDS};
use crate::oracle::{History, Writes};
use crate::token::Token;
use std::collections::BTreeSet;
use troupe_base::coverage::{self, Situation};
use troupe_base::ids::NodeId;
use troupe_causality::{Context, Item};
use troupe_control::layout::Layout;
use troupe_quorum::item_read::core::{Effect, Event, ItemRead, ReplicaItem};
use troupe_shard::{ItemState, States};

/// An open item read.
pub(crate) struct Reading {
    pub(super) asker: Asker,
    at: ItemIndex,
    /// The promised writes when the read began.
    promised: Writes,
    core: ItemRead,
    /// The joined histories of the replicas that returned their states.
    known: History,
    /// Replicas that cannot be reached, may not vote, or failed a repair.
    out: BTreeSet<NodeId>,
    /// Held until the read ends.
    layout: Layout,
}

/// What a read requests from a replica.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum ReadKind {
    State,
    Hash,
}

impl Cluster {
    pub(super) fn read_begins(
        &mut self,
        node: usize,
        asker: Asker,
        request: RequestNumber,
        at: ItemIndex,
    ) -> Result<(), Violation> {
        let layout = self.layout_of(node);
        let set = layout.read_set(SHARDS[at.shard()]).clone();
        let candidates = self.reachable(node, &set.nodes);
        let out = set
            .nodes
            .iter()
            .filter(|replica| !candidates.contains(replica))
            .copied()
            .collect();
        let others = layout.other_sets(SHARDS[at.shard()]);
        let (core, effects) = ItemRead::start(candidates, &set, others);
        let promised = self.promises.of(at);
        let known = History::default();
        if let Some(process) = &mut self.machines[node].process {
            let reading = Reading {
                asker,
                at,
                promised,
                core,
                known,
                out,
                layout,
            };
            process.reads.insert(request, reading);
        }
        self.run_read_effects(node, request, effects)
    }

    /// A replica's state of an item. `None` if the replica may not vote.
    pub(super) fn show(
        &self,
        node: usize,
        at: ItemIndex,
    ) -> Result<Option<(ReplicaItem, History)>, Violation> {
        let machine = &self.machines[node];
        let Some(process) = &machine.process else {
            return Ok(None);
        };
        let core = &process.shards[at.shard()];
        if !self.may_vote(node, at.shard()) {
            return Ok(None);
        }
        held::check(&self.oracle, &machine.disk, at)?;
        let clock = core.clock().advertised();
        let item = stored_item(&machine.disk, at.key()).unwrap_or_default();
        Ok(Some((
            ReplicaItem { item, clock },
            *machine.disk.held.of(at),
        )))
    }

    pub(super) fn read_locally(
        &mut self,
        node: usize,
        request: RequestNumber,
        part: ReadKind,
    ) -> Result<(), Violation> {
        let process = self.machines[node].process.as_ref();
        let Some(reading) = process.and_then(|process| process.reads.get(&request)) else {
            return Ok(());
        };
        let returned = self.show(node, reading.at)?;
        let answer = match part {
            ReadKind::State => PeerAnswer::State(returned.map(Box::new)),
            ReadKind::Hash => {
                PeerAnswer::Hash(returned.map(|(returned, _)| returned.item.state_hash()))
            }
        };
        self.read_receives(node, request, node, Some(answer))
    }

    /// Handles a replica's answer to a read, or its absence.
    pub(super) fn read_receives(
        &mut self,
        node: usize,
        request: RequestNumber,
        replica: usize,
        answer: Option<PeerAnswer>,
    ) -> Result<(), Violation> {
        let id = self.node_id(replica);
        let (event, known) = match answer {
            Some(PeerAnswer::State(Some(returned))) => (Event::State(id, returned.0), returned.1),
            Some(PeerAnswer::Hash(Some(hash))) => (Event::Hash(id, hash), History::default()),
            _ => (Event::Failed(id), History::default()),
        };
        let process = self.machines[node].process.as_mut();
        if let Some(reading) = process.and_then(|process| process.reads.get_mut(&request)) {
            reading.known.join(&known);
        }
        self.read_steps(node, request, event)
    }

    pub(super) fn read_steps(
        &mut self,
        node: usize,
        request: RequestNumber,
        event: Event,
    ) -> Result<(), Violation> {
        let process = self.machines[node].process.as_mut();
        let Some(reading) = process.and_then(|process| process.reads.get_mut(&request)) else {
            return Ok(());
        };
        match &event {
            Event::Failed(replica) | Event::Repaired(replica, false) => {
                _ = reading.out.insert(*replica);
            }
            Event::Repaired(replica, true) => _ = reading.out.remove(replica),
            Event::State(..) | Event::Hash(..) | Event::Late => {}
        }
        let effects = reading.core.step(event);
        self.run_read_effects(node, request, effects)
    }

    fn run_read_effects(
        &mut self,
        node: usize,
        request: RequestNumber,
        effects: Vec<Effect>,
    ) -> Result<(), Violation> {
        for effect in effects {
            match effect {
                Effect::AskState(replica) => {
                    self.read_asks(node, request, replica, ReadKind::State)?;
                }
                Effect::AskHash(replica) => {
                    self.read_asks(node, request, replica, ReadKind::Hash)?;
                }
                Effect::Hedge => {
                    let delay_us = self.random.between(200, 50_000);
                    self.inside(node, delay_us, Inside::Late { request });
                }
                Effect::Repair(replicas, item) | Effect::RepairLater(replicas, item) => {
                    self.repair(node, request, &replicas, &item)?;
                }
                Effect::Answer(item) => self.read_ends(node, request, &item)?,
                Effect::Unavailable => {
                    self.newcomers.check_unavailable()?;
                    self.read_fails(node, request)?;
                }
            }
        }
        Ok(())
    }

    fn read_asks(
        &mut self,
        node: usize,
        request: RequestNumber,
        replica: NodeId,
        part: ReadKind,
    ) -> Result<(), Violation> {
        let to = self.node_of(replica);
        let process = self.machines[node].process.as_ref();
        let Some(at) = process
            .and_then(|process| process.reads.get(&request))
            .map(|reading| reading.at)
        else {
            return Ok(());
        };
        if to == node {
            let delay_us = self.hop_us();
            self.inside(node, delay_us, Inside::ReadLocally { request, part });
            return Ok(());
        }
        if !self.is_linked(node, to) {
            return self.read_steps(node, request, Event::Failed(replica));
        }
        let ask = match part {
            ReadKind::State => Ask::State(at),
            ReadKind::Hash => Ask::Hash(at),
        };
        self.call(node, to, ask, Then::Read { request });
        Ok(())
    }

    /// Sends the merged state to the replicas that are behind.
    fn repair(
        &mut self,
        node: usize,
        request: RequestNumber,
        replicas: &[NodeId],
        item: &Item<'static>,
    ) -> Result<(), Violation> {
        let process = self.machines[node].process.as_ref();
        let Some(reading) = process.and_then(|process| process.reads.get(&request)) else {
            return Ok(());
        };
        let at = reading.at;
        let known = vec![(reading.at, reading.known)];
        coverage::reach_if(Situation::ReadRepairDuringHandOver, || {
            let read_set = reading.layout.read_set(SHARDS[at.shard()]);
            replicas
                .iter()
                .any(|replica| !read_set.nodes.contains(replica))
        });
        let partition = PARTITIONS[at.partition()].clone();
        let state = ItemState::new(partition, at.key().sort_key.clone(), item.encode().into());
        let states = States::new(Context::empty(), state.into_iter().collect());
        for replica in replicas {
            let to = self.node_of(*replica);
            if to == node && !self.is_holder(node, at.shard()) {
                self.repaired(node, request, node, false)?;
            } else if to == node {
                self.merge(
                    node,
                    at.shard(),
                    Origin::Repair(request),
                    &states,
                    known.clone(),
                )?;
            } else {
                let ask = Ask::Merge {
                    shard: at.shard(),
                    states: states.clone(),
                    known: known.clone(),
                };
                self.call(node, to, ask, Then::Repaired { request });
            }
        }
        Ok(())
    }

    /// Handles the outcome of a repair at one replica.
    pub(super) fn repaired(
        &mut self,
        node: usize,
        request: RequestNumber,
        replica: usize,
        is_durable: bool,
    ) -> Result<(), Violation> {
        let repaired = Event::Repaired(self.node_id(replica), is_durable);
        self.read_steps(node, request, repaired)
    }

    fn read_ends(
        &mut self,
        node: usize,
        request: RequestNumber,
        item: &Item<'static>,
    ) -> Result<(), Violation> {
        let process = self.machines[node].process.as_mut();
        let Some(reading) = process.and_then(|process| process.reads.remove(&request)) else {
            return Ok(());
        };
        let Reading {
            asker,
            at,
            promised,
            known,
            out,
            layout,
            core,
        } = reading;
        let is_promised = is_promised(&layout, SHARDS[at.shard()], &out);
        let live = readable::returned(&self.oracle, at, item)?;
        self.note(
            "node {}: item {} is read: {} values",
            &[node as u64, at.0 as u64, item.sibling_count() as u64],
        );
        self.trace.explain(|| format!("{live:?}"));
        readable::check(&self.oracle, at, &promised, &live)?;
        let token = Token::of(item, &self.oracle, &known.known);
        tokens::check(&self.oracle, at, &token, &known.known, &live)?;
        match asker {
            Asker::Client(client) => {
                if is_promised {
                    self.promises.keep_all(at, &live);
                }
                self.conditions
                    .client_has_read(client, at, item.etag(), live);
                self.reply(client, request, Reply::Item(at, token));
                Ok(())
            }
            Asker::Poll(poll) => {
                let is_result_held_here = !self.is_alone() && core.is_answer_of(self.node_id(node));
                if let Some(poll) = self.poll_of(node, poll) {
                    poll.watch.is_result_held_here = is_result_held_here;
                    poll.watch.hashes.clear();
                    poll.watch.last_read_at = core.readers();
                }
                let has_changes = |seen: &Token| !item.is_covered_by(&seen.context);
                self.poll_has_read(node, poll, token, has_changes, (&live, is_promised))
            }
        }
    }

    fn read_fails(&mut self, node: usize, request: RequestNumber) -> Result<(), Violation> {
        let process = self.machines[node].process.as_mut();
        match process
            .and_then(|process| process.reads.remove(&request))
            .map(|reading| reading.asker)
        {
            Some(Asker::Client(client)) => self.reply(client, request, Reply::Unavailable),
            Some(Asker::Poll(poll)) => return self.poll_ends(node, poll, Reply::Unavailable),
            None => {}
        }
        Ok(())
    }
}
