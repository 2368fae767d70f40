//! Which replica coordinates a write, and what happens if it refuses or does not answer.
//!
//! If a replica has certainly not applied the write, the next one is tried. If it may have, no
//! other one is: a second replica would mint a second dot for the same write, and the client would
//! find the write in conflict with itself.

use std::collections::{BTreeMap, VecDeque};
use troupe_base::ids::{NodeId, ShardIndex};
use troupe_control::layout::Layout;
use troupe_shard::{UnknownCause, WriteError, WriteErrorClass, WritePlan};
use troupe_transport::{LinkState, RequestError};

/// The result of asking one replica to coordinate a write.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum WriteAttempt {
    /// The answer of this node's own replica.
    Local(Result<(), WriteError>),
    /// The answer of another node's replica.
    Remote(Result<(), WriteError>),
    /// The request to another node got no answer.
    NoAnswer(RequestError),
}

/// What to do next.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Effect {
    /// Ask this replica to coordinate the write, and report the [`WriteAttempt`]. Only one is asked
    /// at a time.
    Ask(NodeId),
    /// Answer the client. This is the last effect.
    Answer(Result<(), WriteError>),
}

/// The search for the coordinator of one write.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Coordination {
    candidates: VecDeque<NodeId>,
    /// The answer if no candidate is left: the first specific reason that one gave. Without
    /// one, [`WriteError::NotHere`] tells the caller to try again by its newest layout.
    refusal: WriteError,
}

impl Coordination {
    /// Starts with the first of the [`candidates`] that is in `readers`, the read set. The others
    /// come last: they refuse ([`write_plan`]) unless they have learned before this node that reads
    /// have moved to them.
    pub fn start(mut candidates: Vec<NodeId>, readers: &[NodeId]) -> (Coordination, Effect) {
        candidates.sort_by_key(|candidate| !readers.contains(candidate));
        let mut coordination = Coordination {
            candidates: candidates.into(),
            refusal: WriteError::NoCoordinator,
        };
        let first = coordination.next();
        (coordination, first)
    }

    /// Handles the result of the last [`Effect::Ask`].
    pub fn step(&mut self, attempt: WriteAttempt) -> Effect {
        let error = match attempt {
            WriteAttempt::Local(Ok(())) | WriteAttempt::Remote(Ok(())) => {
                return Effect::Answer(Ok(()));
            }
            // For the client, a node that is stopping or has yielded is one more replica that
            // cannot be reached.
            WriteAttempt::Remote(Err(WriteError::Stopping | WriteError::Yielded)) => {
                WriteError::NoCoordinator
            }
            WriteAttempt::Local(Err(error)) | WriteAttempt::Remote(Err(error)) => error,
            WriteAttempt::NoAnswer(error) if error.may_be_executed() => {
                WriteError::Unknown(UnknownCause::Remote)
            }
            WriteAttempt::NoAnswer(_) => WriteError::NoCoordinator,
        };

        match error.class() {
            // One more leader would only add to the contention.
            WriteErrorClass::NotApplied if error.is_contention() => Effect::Answer(Err(error)),
            WriteErrorClass::CallerFault | WriteErrorClass::OutcomeUnknown => {
                Effect::Answer(Err(error))
            }
            WriteErrorClass::NotApplied => {
                let is_vague = matches!(
                    self.refusal,
                    WriteError::NoCoordinator | WriteError::NotHere
                );
                if is_vague && error != WriteError::NoCoordinator {
                    self.refusal = error;
                }
                self.next()
            }
        }
    }

    fn next(&mut self) -> Effect {
        debug_assert!(
            self.refusal.class() == WriteErrorClass::NotApplied,
            "the search goes on only past replicas that have applied nothing"
        );
        debug_assert!(!self.refusal.is_contention(), "contention ends the search");

        match self.candidates.pop_front() {
            Some(node) => Effect::Ask(node),
            None => Effect::Answer(Err(self.refusal.clone())),
        }
    }
}

/// The nodes that may coordinate a write to `shard`: the replicas of the newest layout version,
/// followed by the members of the read set that lose the shard in that version. `nearest` drops
/// unreachable nodes and sorts the rest.
pub fn candidates(
    layout: &Layout,
    shard: ShardIndex,
    mut nearest: impl FnMut(&[NodeId]) -> Vec<NodeId>,
) -> Vec<NodeId> {
    let newest = layout.replicas(shard);
    let mut candidates = nearest(newest);
    let is_leaving = |node: &&NodeId| !newest.contains(node);
    let leaving: Vec<NodeId> = layout
        .read_set(shard)
        .nodes
        .iter()
        .filter(is_leaving)
        .copied()
        .collect();
    if !leaving.is_empty() {
        candidates.extend(nearest(&leaving));
    }
    candidates
}

/// The plan of a write that `node` coordinates.
///
/// Only members of the read set mint dots, because every node has acknowledged the layout version
/// that names them. A replica that did not know the minting node would find no owner for its writer
/// id, close the writer id, and take its new values for dead.
///
/// # Errors
/// [`WriteError::NoLayout`], or [`WriteError::NotHere`] if `node` is not in the read set.
pub fn write_plan(
    layout: &Layout,
    node: NodeId,
    shard: ShardIndex,
) -> Result<WritePlan, WriteError> {
    if !layout.is_assigned() {
        return Err(WriteError::NoLayout);
    }
    if !layout.read_set(shard).nodes.contains(&node) {
        return Err(WriteError::NotHere);
    }
    Ok(WritePlan::new(layout.clone()))
}

/// Whether `node` has links to a write quorum of every live layout version. Without them the write
/// would fail after it was stored here, and reads that need fewer replicas would still return it.
pub fn reaches_write_quorum(
    layout: &Layout,
    node: NodeId,
    shard: ShardIndex,
    links: &BTreeMap<NodeId, LinkState>,
) -> bool {
    let is_up =
        |replica: &&NodeId| **replica == node || links.get(replica).is_some_and(|link| link.is_up);
    layout
        .write_sets(shard)
        .iter()
        .all(|set| set.nodes.iter().filter(is_up).count() >= set.write_quorum)
}
