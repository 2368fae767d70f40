//! Chooses the replica that coordinates a write, and decides what happens if that replica rejects
//! the write or does not respond.
//!
//! If a replica has certainly not applied the write, the next replica is tried. If it may have
//! applied the write, no other replica is tried. A second coordinator would assign a second dot
//! (unique write id) to the same write, and the client would find the write in conflict with
//! itself.

use std::collections::{BTreeMap, VecDeque};
use troupe_base::ids::{NodeId, ShardIndex};
use troupe_control::layout::Layout;
use troupe_shard::{UnknownCause, WriteError, WriteErrorClass, WritePlan};
use troupe_transport::{LinkState, RequestError};

/// The result of asking one replica to coordinate a write.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum WriteAttempt {
    /// The result from the local replica.
    Local(Result<(), WriteError>),
    /// The result that a remote replica returned.
    Remote(Result<(), WriteError>),
    /// The request to a remote replica got no response.
    NoAnswer(RequestError),
}

/// An action that [`Coordination`] asks its caller to perform.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Effect {
    /// Ask this replica to coordinate the write, and report the [`WriteAttempt`]. Only one replica
    /// is asked at a time.
    Ask(NodeId),
    /// Return this result to the client. This is the last effect.
    Answer(Result<(), WriteError>),
}

/// The state machine that tries replicas in turn until one of them coordinates a write.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Coordination {
    candidates: VecDeque<NodeId>,
    /// The error to return if no candidate is left: the first specific error that a candidate
    /// returned. Without a specific error, it is [`WriteError::NotHere`] if a candidate returned
    /// that, which makes the caller retry with its newest layout, and `NoCoordinator` otherwise.
    refusal: WriteError,
}

impl Coordination {
    /// Starts the search for a coordinator, and returns the first effect.
    ///
    /// The [`candidates`] that are in `readers`, the read set, are tried first. The remaining
    /// candidates come last, because they reject the write ([`write_plan`]) unless they have
    /// learned before this node that reads have moved to them.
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
            // To the client, a node that is shutting down or has yielded the request is just
            // another unreachable replica.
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
            // Trying another leader would only add to the contention.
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

/// Returns the nodes that may coordinate a write to `shard`: the replicas in the newest layout
/// version, followed by the members of the read set that lose the shard in that version. `nearest`
/// must drop unreachable nodes and sort the rest.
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

/// Returns the plan for a write to `shard` that `node` coordinates, after checking that `node` may
/// do so.
///
/// Only members of the read set may assign dots (write ids), because every node has acknowledged
/// the layout version that lists them. A replica that did not know the coordinator would find no
/// owner for its writer id. It would close that writer id, and treat the coordinator's new values
/// as deleted.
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

/// Returns whether `node` has links to a write quorum of `shard` in every live layout version.
///
/// Check this before a write. Without those links, the write would fail only after it was stored
/// locally, and reads that need fewer replicas would still return it.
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
