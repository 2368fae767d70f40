//! When a batch may be acknowledged.

use troupe_base::coverage::{self, Situation};
use troupe_base::ids::{NodeId, ShardIndex};
use troupe_base::mutation::{Mutation, is_on};
use troupe_control::layout::{Layout, ReplicaSet};

/// Tracks which replicas have stored one batch, and which still may.
#[derive(Clone, Debug)]
pub(super) struct Quorum {
    node: NodeId,
    shard: ShardIndex,
    /// `None` if this node's own commit is enough.
    layout: Option<Layout>,
    is_own_durable: bool,
    /// Whether a majority is needed even in a consistency mode that acknowledges fewer copies.
    needs_majority: bool,
    /// The other replicas of all live layout versions, ascending.
    peers: Vec<(NodeId, PeerAck)>,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum PeerAck {
    Pending,
    Durable,
    /// The peer did not store the batch, or did not answer in time.
    Failed,
}

#[derive(Debug, PartialEq, Eq)]
pub(super) enum QuorumStatus {
    Pending,
    Reached,
    Unreachable,
}

impl Quorum {
    /// The quorum of a batch that `node` coordinates.
    pub(super) fn new(node: NodeId, shard: ShardIndex, layout: Option<Layout>) -> Quorum {
        let mut quorum =
            Quorum { node, shard, layout, is_own_durable: false, needs_majority: false, peers: Vec::new() };
        let others = quorum.sets().iter().flat_map(|set| set.nodes.iter()).filter(|peer| **peer != node);
        quorum.peers = others.map(|peer| (*peer, PeerAck::Pending)).collect();
        quorum.peers.sort_unstable_by_key(|(peer, _)| *peer);
        quorum.peers.dedup();
        quorum
    }

    /// Also requires a majority of each replica set.
    pub(super) fn require_majority(&mut self) {
        self.needs_majority = true;
    }

    /// A write quorum of each replica set must be durable. This node's own commit is always required, because its shard
    /// has to remember the dot. That commit counts in each set that contains the node.
    pub(super) fn status(&self) -> QuorumStatus {
        if is_on(Mutation::QuorumCountedOverVersionsTogether) {
            return self.status_over_all_sets();
        }
        let mut is_reached = self.is_own_durable;
        for set in self.sets() {
            let durable = set.nodes.iter().filter(|node| self.ack(**node) == PeerAck::Durable).count();
            let possible = set.nodes.iter().filter(|node| self.ack(**node) != PeerAck::Failed).count();
            let needed = set.write_quorum.max(if self.needs_majority { set.majority() } else { 0 });
            if possible < needed {
                return QuorumStatus::Unreachable;
            }
            is_reached &= durable >= needed;
        }
        if is_reached { QuorumStatus::Reached } else { QuorumStatus::Pending }
    }

    /// Whether the batch is sent to other replicas.
    pub(super) fn has_peers(&self) -> bool {
        !self.peers.is_empty()
    }

    pub(super) fn is_own_durable(&self) -> bool {
        self.is_own_durable
    }

    pub(super) fn awaits_peers(&self) -> bool {
        self.awaited().next().is_some()
    }

    /// The peers that may still answer.
    pub(super) fn awaited(&self) -> impl Iterator<Item = NodeId> {
        self.peers.iter().filter(|(_, ack)| *ack == PeerAck::Pending).map(|(peer, _)| *peer)
    }

    pub(super) fn set_own_durable(&mut self) {
        self.is_own_durable = true;
    }

    pub(super) fn peer_answered(&mut self, peer: NodeId, durable: bool) {
        if let Some((_, ack @ PeerAck::Pending)) = self.peers.iter_mut().find(|(node, _)| *node == peer) {
            *ack = if durable { PeerAck::Durable } else { PeerAck::Failed };
        }
    }

    /// Voids the peer's acknowledgement, which came from a disk that may no longer exist. No later one counts either.
    pub(super) fn peer_lost_data(&mut self, peer: NodeId) {
        coverage::reach_if(Situation::PeerRestartsDuringWrite, || {
            self.peers.iter().any(|(node, _)| *node == peer)
        });
        let counts = |ack| ack == PeerAck::Durable && is_on(Mutation::AckOfAnEarlierIncarnationCounted);
        if let Some((_, ack)) = self.peers.iter_mut().find(|(node, ack)| *node == peer && !counts(*ack)) {
            *ack = PeerAck::Failed;
        }
    }

    /// Counts the peers that have not answered as failed.
    pub(super) fn time_out(&mut self) {
        let pending = self.peers.iter_mut().filter(|(_, ack)| *ack == PeerAck::Pending);
        pending.for_each(|(_, ack)| *ack = PeerAck::Failed);
    }

    fn sets(&self) -> &[ReplicaSet] {
        self.layout.as_ref().map_or(&[], |layout| layout.write_sets(self.shard))
    }

    fn ack(&self, node: NodeId) -> PeerAck {
        if node == self.node {
            return if self.is_own_durable { PeerAck::Durable } else { PeerAck::Pending };
        }
        self.peers.iter().find(|(peer, _)| *peer == node).map_or(PeerAck::Failed, |(_, ack)| *ack)
    }

    fn status_over_all_sets(&self) -> QuorumStatus {
        let needed = self.sets().iter().map(|set| set.write_quorum).max().unwrap_or(0);
        let peers = self.peers.iter().filter(|(_, ack)| *ack == PeerAck::Durable);
        let durable = usize::from(self.is_own_durable) + peers.count();
        if self.is_own_durable && durable >= needed { QuorumStatus::Reached } else { QuorumStatus::Pending }
    }
}
