//! Early results, which save a forwarded transaction its third round trip.
//!
//! The *forwarder* is the node that has sent the transaction to the leader. If the leader and the
//! forwarder are a majority, a chosen proposal is finished once both have stored it. The forwarder
//! can know this one round trip before the leader could tell it:
//!
//! ```text
//! leader      chosen ─┬─▶ commit ─┐                        ┌─▶ finished ─┐
//!                   merge   early result            acknowledgement   response
//! forwarder           └─▶ commit ─┴─▶ responds to client ──┘             └─▶ ignored
//! ```
//!
//! The leader's Store phase and its regular response do not change. The forwarder uses whichever
//! comes first, so if an early result is lost or delayed, only the time saving is lost.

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

/// Returns whether the round trip to `peer` is long enough for an early result to be worth the
/// extra message. This uses the shortest measured round trip, so a peer that is merely busy does
/// not qualify: the message would only add to its load.
pub(crate) fn is_distant(router: &Router, peer: NodeId) -> bool {
    let links = router.peers().links();
    let round_trip_us = links.get(&peer).and_then(|link| link.least_round_trip_us);
    round_trip_us >= Some(EARLY_RESULT_ROUND_TRIP_US_MIN)
}

/// The results of one chosen proposal that the leader sends early to the nodes that forwarded the
/// transactions.
pub(crate) struct EarlyResults {
    proposal: ProposalId,
    by_node: ResultsByNode,
}

impl EarlyResults {
    /// Selects the early results of a `decision` that is starting its Store phase. `forwarders` has
    /// one entry per request. Returns `None` if no request qualifies.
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

    /// Waits until the local replica has stored the proposal, and then sends the early results to
    /// the forwarding nodes. Never returns if the local replica fails to store the proposal.
    pub(crate) async fn send_once_stored(self, router: &Router, shard: ShardIndex) {
        router.shards().proposal_stored(shard, self.proposal).await;

        let proposal = self.proposal;
        for (node, results) in self.by_node {
            let body = Message::EarlyResults { proposal, results }.encode();
            // Errors are ignored, because the regular responses follow in any case.
            let _ = router
                .peers()
                .tell(node, Subsystem::Replication, body.into());
        }
    }
}

/// The transactions that this node has forwarded to a leader, and for which it may receive an early
/// result (a result that is sent before the proposal is finished).
#[derive(Default)]
pub struct ForwardedCalls(Mutex<BTreeMap<CallKey, oneshot::Sender<EarlyResult>>>);

/// Identifies a forwarded transaction: the leader's node id, and this node's call number.
type CallKey = (NodeId, u64);

/// A transaction's result, and the id of the proposal that must be stored locally before the result
/// may be used.
type EarlyResult = (ProposalId, RequestResult);

/// A forwarded transaction that waits for an early result. Dropping it removes its entry from
/// [`ForwardedCalls`].
pub(crate) struct ForwardedCall<'c> {
    calls: &'c ForwardedCalls,
    key: CallKey,
    received: oneshot::Receiver<EarlyResult>,
    shards: &'c Shards,
    shard: ShardIndex,
    /// The number of data losses of the shard's other replicas that were known when the call was
    /// registered.
    peer_losses: u64,
    /// The number of data losses of the local replica when the call was registered.
    own_losses: LossCount,
}

impl ForwardedCalls {
    /// Handles a [`Message::EarlyResults`] from `leader` by passing each result to its waiting
    /// call. Results for calls that have already ended are ignored.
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

    /// Registers a call so that it can receive an early result. This must happen before the
    /// transaction is sent to the leader.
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
    /// Waits for the early result, and then until the local replica has stored the result's
    /// proposal too. Returns `None` if a replica has lost data in the meantime.
    ///
    /// The future may never complete. The caller must hold its reference to the layout while it
    /// waits, like the coordinator of any write.
    pub(crate) async fn finished(mut self) -> Option<RequestResult> {
        let (proposal, result) = (&mut self.received).await.ok()?;
        self.shards.proposal_stored(self.shard, proposal).await;

        // If the leader or this node has lost its data, it may have synced again before the other
        // one committed the proposal. The proposal would then not be on a majority.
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
