//! The server side of replication, which receives merges from other nodes.

use super::message::{MergeAnswer, MergeRequest, MergedProposal};
use super::short_clock;
use super::{Register, Shards, States, WriteError};
use bytes::Bytes;
use futures_util::FutureExt;
use futures_util::future::BoxFuture;
use std::sync::Arc;
use troupe_base::ids::{NodeId, ShardIndex};
use troupe_control::layout::LayoutLag;
use troupe_transport::{PeerService, Refusal};

/// A callback that returns whether this node is a replica of a shard in any layout version that is
/// live or draining.
pub type Holds = Arc<dyn Fn(ShardIndex) -> bool + Send + Sync>;

/// The service that merges the item states sent by write coordinators into the local shards, and
/// responds after the commit.
pub struct MergeServer {
    shards: Shards,
    holds: Holds,
}

impl MergeServer {
    /// Creates the service. It accepts merges only for the shards for which `holds` returns `true`.
    pub fn new(shards: Shards, holds: Holds) -> MergeServer {
        MergeServer { shards, holds }
    }
}

impl PeerService for MergeServer {
    fn serve(&self, _: NodeId, body: Bytes) -> BoxFuture<'static, Result<Bytes, Refusal>> {
        let shards = self.shards.clone();
        let holds = Arc::clone(&self.holds);
        async move {
            let merges = MergeRequest::decode(&body).map_err(|_| Refusal::Malformed)?;
            let proposals: Vec<_> = merges
                .iter()
                .map(|merge| (merge.shard, merge.proposal))
                .collect();

            // The sender may have learned before this node that this node has gained a shard, so
            // wait briefly for the new layout.
            let holds_all = || merges.iter().all(|merge| holds(merge.shard));
            LayoutLag::default().until(holds_all).await;

            // `refusals` has one entry per merge, which is `None` if the merge is passed to its
            // shard.
            let mut taken = Vec::new();
            let mut refusals = Vec::new();
            for merge in merges {
                let shard = merge.shard;
                let states = match holds(shard) {
                    true => restored(&shards, merge).await,
                    false => Err(MergeAnswer::Refused(WriteError::NotHere)),
                };
                match states {
                    Ok(states) => {
                        taken.push((shard, states));
                        refusals.push(None);
                    }
                    Err(refusal) => refusals.push(Some(refusal)),
                }
            }

            // Replace the `None` entries with the shards' results, so that the responses are in the
            // order of the merges.
            let results = shards.merge_all(taken).await;
            let mut results = results.into_iter().map(|result| match result {
                Ok(()) => MergeAnswer::Stored,
                Err(error) => MergeAnswer::Refused(error),
            });
            let answers: Vec<_> = refusals
                .into_iter()
                .filter_map(|refusal| refusal.or_else(|| results.next()))
                .collect();

            for ((shard, proposal), answer) in proposals.into_iter().zip(&answers) {
                if *answer == MergeAnswer::Stored
                    && let Some(proposal) = proposal
                {
                    shards.published(shard).set_stored_proposal(proposal.id);
                }
            }
            let progress = shards.store().timelines().progress();
            Ok(MergeAnswer::encode_all(progress, &answers).into())
        }
        .boxed()
    }

    fn on_tell(&self, _: NodeId, _: Bytes) {
        // The sender of a merge always waits for the answer, so there are no one-way messages.
    }

    fn link(&self, _: NodeId, _: bool) {
        // Requests on a lost link end by themselves.
    }
}

/// Returns the item states of `merge`, after restoring the proposal values, copies and clock
/// entries that the sender has omitted. If they cannot be restored, returns the response that asks
/// the sender for the full merge.
async fn restored(shards: &Shards, merge: MergeRequest) -> Result<States, MergeAnswer> {
    let MergeRequest {
        shard,
        mut states,
        omitted,
        proposal,
        copies,
    } = merge;

    if !copies.is_empty() {
        // Boxed to keep the future of an ordinary merge small.
        let restored = Box::pin(shards.restore_copies(&states.items, &copies)).await;
        states.items = restored.ok_or(MergeAnswer::OtherProposal)?;
    }

    if let Some(MergedProposal {
        id,
        is_omitted: true,
    }) = proposal
    {
        let Register { accepted, open, .. } = shards.register(shard);
        let proposed = open
            .filter(|_| accepted == id)
            .ok_or(MergeAnswer::OtherProposal)?
            .states;
        states.items = states.replace_values_of(&proposed, |value| value);
        states.idempotency_records = proposed.idempotency_records.clone();
    }

    let Some(omitted) = omitted else {
        return Ok(states);
    };
    let own = shards.clock(shard);
    let clock =
        short_clock::restore(&states.clock, omitted, &own).ok_or(MergeAnswer::OtherClock(own))?;
    Ok(States { clock, ..states })
}
