//! Early outcomes, which save a forwarded transaction its third round trip.
//!
//! If the leader and the forwarder are a majority, a chosen proposal is finished once both have
//! stored it. The forwarder can know that a round trip before the leader could tell it:
//!
//! ```text
//! leader      chosen ─┬─▶ commit ─┐                        ┌─▶ finished ─┐
//!                   merge   early outcome           acknowledgement    answer
//! forwarder           └─▶ commit ─┴─▶ answers its client ──┘             └─▶ ignored
//! ```
//!
//! The leader's Store phase and its answer do not change. The forwarder takes whichever comes
//! first, so a lost or slow step here costs only the saving.

mod core;

pub use self::core::Forwarder;

use self::core::{ResultsByNode, select};
use crate::core::Decision;
use std::collections::BTreeMap;
use std::sync::Mutex;
use tokio::sync::oneshot;
use troupe_base::ids::{NodeId, ShardIndex};
use troupe_base::limits::EARLY_RESULT_ROUND_TRIP_US_MIN;
use troupe_base::lock;
use troupe_control::layout::ReplicaSet;
use troupe_quorum::message::Message;
use troupe_quorum::message::transaction::RequestResult;
use troupe_quorum::router::Router;
use troupe_shard::{LossCount, ProposalId, Shards};
use troupe_transport::Subsystem;

/// Whether a round trip to `peer` is long enough to be worth one more message. A peer that is only
/// busy does not count: the message would add to its load.
pub(crate) fn is_distant(router: &Router, peer: NodeId) -> bool {
    let links = router.peers().links();
    let round_trip_us = links.get(&peer).and_then(|link| link.least_round_trip_us);
    round_trip_us >= Some(EARLY_RESULT_ROUND_TRIP_US_MIN)
}

/// The leader's side: the early outcomes of one proposal.
pub(crate) struct EarlyResults {
    proposal: ProposalId,
    by_node: ResultsByNode,
}

impl EarlyResults {
    /// Those of a decision that begins a Store phase. `forwarders` has an entry for each request.
    pub(crate) fn of(
        decision: &Decision,
        leader: NodeId,
        sets: &[ReplicaSet],
        forwarders: impl Iterator<Item = Option<Forwarder>>,
    ) -> Option<EarlyResults> {
        let (proposal, results) = decision.chosen()?;
        let forwarded = forwarders
            .zip(results)
            .filter_map(|(forwarder, result)| Some((forwarder?, result)));
        let by_node = select(leader, sets, forwarded);
        (!by_node.is_empty()).then_some(EarlyResults { proposal, by_node })
    }

    /// Never returns if this node's replica fails to store the proposal.
    pub(crate) async fn send_once_stored(self, router: &Router, shard: ShardIndex) {
        router.shards().proposal_stored(shard, self.proposal).await;

        let proposal = self.proposal;
        for (node, results) in self.by_node {
            let body = Message::EarlyResults { proposal, results }.encode();
            // The answers follow in any case.
            let _ = router
                .peers()
                .tell(node, Subsystem::Replication, body.into());
        }
    }
}

/// The forwarder's side: its calls that may get an early outcome.
#[derive(Default)]
pub struct ForwardedCalls(Mutex<BTreeMap<CallKey, oneshot::Sender<EarlyResult>>>);

/// The leader, and the number of the call.
type CallKey = (NodeId, u64);

/// An outcome, and the proposal on which it rests.
type EarlyResult = (ProposalId, RequestResult);

/// An entry of [`ForwardedCalls`]. Dropping it removes the entry.
pub(crate) struct ForwardedCall<'c> {
    calls: &'c ForwardedCalls,
    key: CallKey,
    received: oneshot::Receiver<EarlyResult>,
    shards: &'c Shards,
    shard: ShardIndex,
    /// The data losses of other replicas before the call was sent.
    peer_losses: u64,
    /// Those of this node's replica.
    own_losses: LossCount,
}

impl ForwardedCalls {
    /// Handles a [`Message::EarlyResults`]. Calls that have ended are skipped.
    pub fn receive(
        &self,
        leader: NodeId,
        proposal: ProposalId,
        results: Vec<(u64, RequestResult)>,
    ) {
        let mut calls = lock(&self.0);
        for (call, result) in results {
            if let Some(waiting) = calls.remove(&(leader, call)) {
                let _ = waiting.send((proposal, result));
            }
        }
    }

    /// Adds a call, which must not be sent yet.
    pub(crate) fn add<'c>(
        &'c self,
        key: CallKey,
        shards: &'c Shards,
        shard: ShardIndex,
    ) -> ForwardedCall<'c> {
        let (sender, received) = oneshot::channel();
        lock(&self.0).insert(key, sender);
        ForwardedCall {
            calls: self,
            key,
            received,
            shards,
            shard,
            peer_losses: shards.peer_losses(shard),
            own_losses: shards.status(shard).losses,
        }
    }
}

impl ForwardedCall<'_> {
    /// The early outcome, once this node's replica has stored its proposal too. It may never
    /// return. The caller must hold its layout meanwhile, as the coordinator of any write does.
    pub(crate) async fn finished(mut self) -> Option<RequestResult> {
        let (proposal, result) = (&mut self.received).await.ok()?;
        self.shards.proposal_stored(self.shard, proposal).await;

        // If one of the two has lost its copy, it may have been refilled before the other's commit.
        let has_lost_data = self.shards.peer_losses(self.shard) != self.peer_losses
            || self.shards.status(self.shard).losses != self.own_losses;
        (!has_lost_data).then_some(result)
    }
}

impl Drop for ForwardedCall<'_> {
    fn drop(&mut self) {
        lock(&self.calls.0).remove(&self.key);
    }
}
