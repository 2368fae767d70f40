//! Consensus on operators' changes: the storage nodes choose one decree per number.
//!
//! Gossip alone would let two operators, each in one half of a cluster, give the same name to two buckets or apply two
//! different layouts. Every change by an operator is therefore a *decree*: the rows that it writes, under the next
//! number. Each decree is chosen by single-decree Paxos (Lamport: "Paxos made simple", 2001) among the *voters*, the
//! nodes that hold shards.
//!
//! ```text
//! Proposer ── Prepare(ballot) ──▶ Acceptors   promise, durable before it is sent: no smaller ballot any more
//!          ◀─ Promise(accepted) ─             the accepted decree of the greatest ballot has to be proposed again
//!          ── Accept(ballot, decree) ──▶      accepted, durable before it is sent
//!          ◀─ Accepted ──────────────         by a majority: chosen
//! ```
//!
//! **An acceptor answers for one number only**: the one after the last decree that its node holds. A majority that
//! answers for number `n + 1` therefore holds every decree up to `n`. A proposer computes its change after it has these
//! promises, so it knows every earlier change.
//!
//! **The first decree** is the first layout version, so there are no voters yet. Instead, every storage node of that
//! version (its *founders*) must accept it. Two first decrees with a common founder cannot both be chosen. Two without
//! one create two clusters, which refuse each other's connections. Founders differ between proposals, so a proposer
//! asks every founder of the decree that it will propose. It adopts an accepted decree only if that may have been
//! chosen, that is, if no founder that replied lacks it.
//!
//! **An acceptor that lost its state** answers no proposer, because two majorities that share only this node could
//! choose two decrees. It *recovers* by getting a promise from `⌈n / 2⌉` of the *other* voters, which intersect every
//! majority in a node other than this one. It then adopts that ballot, and the decree with the greatest ballot that
//! those voters accepted (after the recovery of replicas in Liskov, Cowling: "Viewstamped Replication revisited", 2012,
//! section 4.3).
//!
//! * *A lost promise may still be in flight* to a proposer that no other node knows of. The recovery ballot is
//!   therefore in a new *era*, above every ballot that the acceptor can have promised: proposers increment the turn by
//!   one, and only a recovery begins an era. Any majority that includes the old promise also includes a voter that now
//!   refuses its ballot.
//! * If the other voters accepted a decree, it may have been chosen, and the acceptor may have made a promise for the
//!   next number. It then recovers that number too.
//! * The first decree has no voters to ask. A node that is wiped before the first decree counts as a new node.
//!
//! This is safe as long as fewer than half of the voters lack their state at a time, and no voter loses its state while
//! another one recovers. With up to five voters the second condition is not needed.

mod acceptor;
mod proposer;
mod recovery;
#[cfg(test)]
mod tests;

pub use acceptor::{Accepted, Acceptor};
pub use proposer::{Proposer, ProposerPhase};
pub use recovery::{AcceptorRecovery, RecoveredPromise};

use serde::{Deserialize, Serialize};
use std::collections::BTreeSet;
use troupe_base::ids::NodeId;
use troupe_store::ControlRows;

/// One change of the control plane.
///
/// Persisted and sent as postcard, fields in this order.
#[derive(Clone, PartialEq, Eq, Hash, Debug, Default, Serialize, Deserialize)]
pub struct Decree {
    /// Counted from 1, without gaps.
    pub number: u64,
    /// The nodes that must accept the first decree. Empty in all later decrees, which the current voters choose.
    pub founders: BTreeSet<NodeId>,
    /// The rows that it writes, to be merged with the existing ones.
    pub rows: ControlRows,
}

/// The turns of an era, a power of two. Proposers take at most four a second, and seldom more than two for one decree.
const ERA_TURNS: u32 = 1 << 16;

/// Orders proposals. No two proposers use the same one, nor one proposer for two proposals.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug, Serialize, Deserialize)]
pub struct Ballot {
    /// The upper half is the turn, which is above that of every round that the proposer has seen. The lower half is the
    /// proposer's attempt, because each new proposal, also after a restart, begins with turn 1.
    pub round: u64,
    /// The proposer.
    pub node: NodeId,
}

impl Ballot {
    /// Below every ballot of a proposer.
    pub const ZERO: Ballot = Ballot { round: 0, node: NodeId([0; 32]) };

    fn of_attempt(turn: u32, attempt: u32, node: NodeId) -> Ballot {
        Ballot { round: u64::from(turn) << 32 | u64::from(attempt), node }
    }

    /// The first ballot of the era after that of `greatest`. Proposers that increment the turn never reach it.
    fn of_next_era(greatest: Ballot, node: NodeId) -> Ballot {
        let end_of_era = Ballot::turn(greatest.round) | (ERA_TURNS - 1);
        Ballot::of_attempt(end_of_era.saturating_add(1), 0, node)
    }

    /// The turn of a round.
    fn turn(round: u64) -> u32 {
        (round >> 32) as u32
    }
}

/// A Paxos message about the decree with one number.
#[derive(Clone, PartialEq, Eq, Hash, Debug, Serialize, Deserialize)]
pub enum DecreeMessage {
    /// Asks for a promise.
    Prepare {
        /// The number of the decree.
        number: u64,
        /// The proposer's ballot.
        ballot: Ballot,
    },
    /// No smaller ballot will be accepted. Durable.
    Promise {
        /// Echoed from the request.
        number: u64,
        /// Echoed from the request.
        ballot: Ballot,
        /// The decree accepted so far.
        accepted: Option<Accepted>,
    },
    /// Asks to accept a decree.
    Accept {
        /// The proposer's ballot.
        ballot: Ballot,
        /// The proposed decree, which contains the number.
        decree: Box<Decree>,
    },
    /// Accepted. Durable.
    Accepted {
        /// Echoed from the request.
        number: u64,
        /// Echoed from the request.
        ballot: Ballot,
    },
    /// The request was refused: a greater ballot was promised, or the number is decided.
    Refused {
        /// Echoed from the request.
        number: u64,
        /// Echoed from the request.
        ballot: Ballot,
        /// The ballot that was promised instead.
        promised: Ballot,
    },
}
