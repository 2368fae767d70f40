use serde::{Deserialize, Serialize};
use std::fmt;
use troupe_base::mutation::{Mutation, is_on};

/// How a node lost data.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub enum DataLoss {
    /// A store is an older image: a peer recorded a later commit.
    RolledBack {
        /// The commit that a peer recorded.
        heard: u64,
        /// The newest local commit.
        mine: u64,
    },
    /// The stores are new, but a peer has a record of this node.
    Wiped,
    /// A peer recorded a run that this disk does not know: the disk is older, or a copy of it ran.
    Copied,
}

impl fmt::Display for DataLoss {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            DataLoss::RolledBack { heard, mine } => {
                write!(
                    f,
                    "the store is an older image: it ends at commit {mine}, and a peer recorded commit {heard}"
                )
            }
            DataLoss::Copied => f.write_str(
                "the store lacks a whole run of this node: it is an older image, or another process ran on a copy of it",
            ),
            DataLoss::Wiped => f.write_str("the store is new, and peers know of an earlier one of this node"),
        }
    }
}

/// Whether this node still has everything that it acknowledged.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum DataState {
    /// Unknown: too few peers have replied.
    Verifying,
    /// It lost data, and its shards have not all recovered.
    Lost(DataLoss),
    /// It has everything that it ever acknowledged.
    Intact,
}

impl DataState {
    /// Whether this node counts towards the quorum of a read.
    pub fn may_vote(self) -> bool {
        match self {
            DataState::Intact => true,
            DataState::Verifying => is_on(Mutation::UndecidedNodeVotes),
            DataState::Lost(_) => is_on(Mutation::LostNodeVotes) || is_on(Mutation::RecoveringReplicaVotes),
        }
    }
}

impl fmt::Display for DataState {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            DataState::Verifying => f.write_str("asks its peers whether it lost data"),
            DataState::Lost(loss) => write!(f, "lost data and merges it from its peers: {loss}"),
            DataState::Intact => f.write_str("complete"),
        }
    }
}
