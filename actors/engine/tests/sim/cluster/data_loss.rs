//! The simulated shell of data loss detection. A node is not notified of what happened to its disk:
//! its peers remember its commits, and the production core decides from their answers whether it
//! lost data.

use super::frame::Tell;
use super::machine::Inside;
use super::world::Cluster;
use crate::invariants::Violation;
use crate::keyspace::SHARDS;
use crate::oracle::Histories;
use std::collections::{BTreeMap, BTreeSet};
use troupe_base::ids::NodeId;
use troupe_base::mutation::{Mutation, is_on};
use troupe_membership as membership;
use troupe_membership::incarnation::{
    DataState, Effect, Event, IncarnationCore, IncarnationRecord,
};
use troupe_shard as shard;
use troupe_store::{ShardState, Snapshot};
use troupe_transport::Environment;

/// Data loss detection of one process.
pub(crate) struct DataLossCheck {
    core: IncarnationCore,
    /// The other replicas of each shard, as the core last received them.
    replicas: BTreeMap<usize, BTreeSet<NodeId>>,
    /// The store's commit position at the last tick.
    store: Environment,
    /// Whether the comparisons that end a recovery are running.
    is_comparing: bool,
}

/// A delayed step of data loss detection.
pub(crate) enum DataLossStep {
    /// The file is replaced.
    Written(Box<IncarnationRecord>),
    /// The core is notified that the file is durable.
    Saved,
    /// The shards void what another node acknowledged.
    NewIncarnation(usize),
    /// The shards are notified that the node lost data.
    Lost,
    /// The shards stop waiting for comparisons.
    StopWaiting,
}

/// The contents of a node's disk before it lost data. Kept until the node has recovered.
pub(super) struct Loss {
    pub(super) held: Histories,
    /// The nodes whose shards have voided what the lost disk acknowledged.
    pub(super) known_at: BTreeSet<usize>,
}

impl DataLossCheck {
    /// Loads the file. Its new contents are durable before the node commits anything.
    pub(super) fn open(
        file: &mut Option<IncarnationRecord>,
        store: Environment,
        boot: u64,
        fresh_id: u64,
    ) -> DataLossCheck {
        let core = IncarnationCore::new(file.take(), store, boot, fresh_id);
        *file = Some(core.state().clone());
        DataLossCheck {
            core,
            replicas: BTreeMap::new(),
            store,
            is_comparing: false,
        }
    }

    pub(super) fn data_state(&self) -> DataState {
        self.core.data_state()
    }

    /// The peers whose shards have voided what this node's earlier processes acknowledged.
    pub(super) fn answered(&self) -> impl Iterator<Item = NodeId> {
        self.core.answered()
    }
}

impl Cluster {
    /// Whether a node's replica of a shard counts towards a quorum.
    pub(super) fn may_vote(&self, node: usize, shard: usize) -> bool {
        let process = self.machines[node].process.as_ref();
        self.is_allowed_to_vote(node, shard)
            && process.is_some_and(|process| process.shards[shard].status().may_vote())
    }

    /// Whether data loss detection lets a shard vote. A sole replica always may, because no peer
    /// could detect a loss.
    pub(super) fn is_allowed_to_vote(&self, node: usize, shard: usize) -> bool {
        let process = self.machines[node].process.as_ref();
        process.is_some_and(|process| process.data_loss.data_state().may_vote())
            || self.is_sole_replica(node, shard)
    }

    /// Whether data loss detection lets a shard's register promise and accept.
    pub(super) fn is_allowed_to_accept(&self, node: usize, shard: usize) -> bool {
        self.is_allowed_to_vote(node, shard) || is_on(Mutation::RecoveringReplicaAccepts)
    }

    /// Whether a node knows of no other replica.
    pub(super) fn is_sole_replica(&self, node: usize, shard: usize) -> bool {
        self.layout_of(node)
            .is_sole_holder(self.node_id(node), SHARDS[shard])
    }

    /// For each shard, whether data loss detection lets it vote.
    pub(super) fn votes(&self, node: usize) -> Vec<bool> {
        (0..SHARDS.len())
            .map(|shard| self.is_allowed_to_vote(node, shard))
            .collect()
    }

    /// The shards that a node holds, each with its other replicas.
    fn other_replicas(&self, node: usize) -> BTreeMap<usize, BTreeSet<NodeId>> {
        let layout = self.layout_of(node);
        let own = self.node_id(node);
        let held = (0..SHARDS.len()).filter(|shard| layout.is_holder(own, SHARDS[*shard]));
        let others = |shard| {
            layout
                .holders(shard)
                .into_iter()
                .filter(|other| *other != own)
                .collect()
        };
        held.map(|shard| (shard, others(SHARDS[shard]))).collect()
    }

    /// Runs the actor's tick, except for its check of the links.
    pub(super) fn data_loss_ticks(&mut self, node: usize) -> Result<(), Violation> {
        let replicas = self.other_replicas(node);
        let environment = self.machines[node].disk.environment();
        let Some(process) = &mut self.machines[node].process else {
            return Ok(());
        };
        let data_loss = &mut process.data_loss;
        data_loss.store = environment;
        let is_complete = data_loss.is_comparing
            && !process
                .shards
                .iter()
                .any(|shard| shard.status().is_recovering());
        data_loss.is_comparing &= !is_complete;
        if data_loss.replicas != replicas {
            data_loss.replicas.clone_from(&replicas);
            self.data_loss_steps(node, Event::Replicas(replicas.into_values().collect()))?;
        }
        if is_complete {
            self.data_loss_steps(node, Event::Recovered)?;
        }
        self.data_loss_steps(node, Event::Tick)?;
        self.end_loss_if_recovered(node);
        Ok(())
    }

    /// Handles another node's membership or incarnation message.
    pub(super) fn membership_receives(
        &mut self,
        node: usize,
        from: usize,
        body: &[u8],
    ) -> Result<(), Violation> {
        let message = membership::Message::decode(body).map_err(|error| Violation {
            invariant: "what members send can be read",
            what: error.to_string(),
        })?;
        let from = self.node_id(from);
        match message {
            membership::Message::Incarnation(message) => {
                self.data_loss_steps(node, Event::Received { from, message })
            }
            membership::Message::Gossip { .. } | membership::Message::About(_) => Ok(()),
        }
    }

    /// Feeds an event to the core and runs the effects.
    pub(super) fn data_loss_steps(&mut self, node: usize, event: Event) -> Result<(), Violation> {
        let Some(process) = &mut self.machines[node].process else {
            return Ok(());
        };
        for effect in process.data_loss.core.step(process.data_loss.store, event) {
            match effect {
                Effect::Send { to, message } => {
                    let to = self.node_of(to);
                    let body = membership::Message::Incarnation(message).encode();
                    self.tell(node, to, Tell::Membership(body));
                }
                Effect::Save(state) => {
                    let delay_us =
                        self.random.between(50, 20_000) + self.shape.standing.flush_us(node);
                    self.inside(
                        node,
                        delay_us,
                        Inside::DataLoss(DataLossStep::Written(Box::new(state))),
                    );
                }
                Effect::VoidAcks(peer) => {
                    let peer = self.node_of(peer);
                    let delay_us = self.hop_us();
                    self.inside(
                        node,
                        delay_us,
                        Inside::DataLoss(DataLossStep::NewIncarnation(peer)),
                    );
                }
                Effect::Recover => {
                    let delay_us = self.hop_us();
                    self.inside(node, delay_us, Inside::DataLoss(DataLossStep::Lost));
                }
                Effect::AcceptLoss => {
                    let delay_us = self.hop_us();
                    self.inside(node, delay_us, Inside::DataLoss(DataLossStep::StopWaiting));
                }
                Effect::Publish(data_state) => {
                    let number = match data_state {
                        DataState::Verifying => 0,
                        DataState::Lost(_) => 1,
                        DataState::Intact => 2,
                    };
                    self.note(
                        "node {} {?is checking for data loss|has lost data|has all its data}",
                        &[node as u64, number],
                    );
                }
            }
        }
        Ok(())
    }

    pub(super) fn remembers(&mut self, node: usize, later: DataLossStep) -> Result<(), Violation> {
        match later {
            DataLossStep::Written(state) => {
                self.machines[node].disk.incarnation_file = Some(*state);
                let delay_us = self.hop_us();
                self.inside(node, delay_us, Inside::DataLoss(DataLossStep::Saved));
                Ok(())
            }
            DataLossStep::Saved => self.data_loss_steps(node, Event::Saved),
            DataLossStep::NewIncarnation(other) => {
                let peer = self.node_id(other);
                for shard in 0..SHARDS.len() {
                    if self.is_holder(node, shard)
                        && self.layout_of(node).is_holder(peer, SHARDS[shard])
                    {
                        self.shard_steps(
                            node,
                            shard,
                            shard::Event::PeerLostData { peer },
                            Vec::new(),
                        )?;
                        self.leader_learns_of_loss(node, shard)?;
                    }
                }
                if let Some(loss) = &mut self.machines[other].loss {
                    loss.known_at.insert(node);
                }
                self.data_loss_steps(node, Event::AcksVoided(peer))
            }
            DataLossStep::StopWaiting => (0..SHARDS.len()).try_for_each(|shard| {
                let process = self.machines[node].process.as_ref();
                if process.is_some_and(|process| process.shards[shard].status().is_recovering()) {
                    let accepted = shard::Event::Transition(shard::Transition::LossAccepted);
                    self.shard_steps(node, shard, accepted, Vec::new())?;
                }
                self.stores_row(node, shard)
            }),
            DataLossStep::Lost => {
                for shard in 0..SHARDS.len() {
                    if self.is_holder(node, shard) && !self.is_sole_replica(node, shard) {
                        let lost = shard::Event::Transition(shard::Transition::DataLost);
                        self.shard_steps(node, shard, lost, Vec::new())?;
                        self.stores_row(node, shard)?;
                    }
                }
                if let Some(process) = &mut self.machines[node].process {
                    process.data_loss.is_comparing = true;
                }
                Ok(())
            }
        }
    }

    /// An operator vouches for the intact disks of nodes that cannot decide. If one of two replicas
    /// lost data and has had no contact with the other since, no peer can confirm the other's disk.
    pub(super) fn operators_trust(&mut self) -> Result<(), Violation> {
        for node in 0..self.machines.len() {
            let process = self.machines[node].process.as_ref();
            let asks = process
                .is_some_and(|process| process.data_loss.data_state() == DataState::Verifying);
            if asks && self.machines[node].loss.is_none() && !self.other_replicas(node).is_empty() {
                self.note("an operator trusts the disk of node {}", &[node as u64]);
                self.data_loss_steps(node, Event::LossAccepted)?;
            }
        }
        Ok(())
    }

    /// Ends a node's loss once it votes again. After that any node may lose its disk.
    fn end_loss_if_recovered(&mut self, node: usize) {
        let is_held = |shard: &usize| self.layout.replicas(*shard).contains(&node);
        let process = self.machines[node].process.as_ref();
        let is_whole =
            process.is_some_and(|process| process.data_loss.data_state() == DataState::Intact);
        let is_forgiven = |shard| self.may_vote(node, shard) && self.is_stored_as_live(node, shard);
        if is_whole && (0..SHARDS.len()).filter(is_held).all(is_forgiven) {
            self.machines[node].loss = None;
            self.machines[node].ended_in_doubt = false;
        }
    }

    /// Whether a shard votes after the next start, too.
    fn is_stored_as_live(&self, node: usize, shard: usize) -> bool {
        let snapshot = self.machines[node].disk.store.snapshot();
        let meta = snapshot.and_then(|snapshot| snapshot.shard_meta(SHARDS[shard]));
        meta.is_ok_and(|meta| meta.is_none_or(|meta| meta.state == ShardState::Live))
    }

    /// Whether peers will detect the loss if a node starts with this store and this file. For some
    /// shard, every sufficient group of its other replicas must include one that remembers a later
    /// commit.
    pub(super) fn is_noticed(
        &self,
        node: usize,
        store: Environment,
        file: Option<&IncarnationRecord>,
    ) -> bool {
        let incarnation = file.map(|file| file.incarnation).unwrap_or_default();
        let remembers = |peer: &&NodeId| {
            let file = self.machines[self.node_of(**peer)]
                .disk
                .incarnation_file
                .as_ref();
            file.and_then(|file| file.heard.get(&self.node_id(node)))
                .is_some_and(|heard| {
                    if heard.incarnation == incarnation {
                        heard.store.id != store.id || heard.store.sequence > store.sequence
                    } else {
                        heard.incarnation.number >= incarnation.number
                    }
                })
        };
        let notices = |others: &BTreeSet<NodeId>| {
            others.len() - others.iter().filter(remembers).count() < others.len().div_ceil(2)
        };
        let replicas = (0..SHARDS.len()).map(|shard| self.layout.replicas(shard));
        let others = |replicas: Vec<usize>| {
            replicas
                .into_iter()
                .filter(|other| *other != node)
                .map(|other| self.node_id(other))
                .collect()
        };
        replicas
            .filter(|replicas| replicas.contains(&node))
            .any(|replicas| notices(&others(replicas)))
    }
}
