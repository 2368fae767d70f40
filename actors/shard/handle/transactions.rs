//! What the leader of a transaction asks of a replica: to promise, to accept and to store.

use super::prefetch::in_memory;
use super::{Shards, StoredShards};
use crate::acceptor::read_for_leader;
use crate::published::View;
use crate::register::Register;
use crate::request::ShardRequest;
use crate::{
    Acceptors, HeadScan, ProposalId, RegisterPromise, RegisterReply, RegisterRequest, States,
    UnknownCause, WriteError,
};
use std::sync::Arc;
use tokio::sync::{Notify, oneshot};
use troupe_base::ids::ShardIndex;
use troupe_base::request_context::TimedWrite;
use troupe_control::layout::Layout;
use troupe_store::{Snapshot, StoreError, idempotency};

impl Shards {
    /// Has the shard's register answer a leader. [`crate::ShardCore::stage_register`] explains
    /// `is_sole`.
    ///
    /// # Errors
    /// [`WriteError`]. A node that may have lost data refuses, because its register may have
    /// forgotten a promise.
    pub async fn ask_register(
        &self,
        shard: ShardIndex,
        request: RegisterRequest,
        is_sole: bool,
    ) -> Result<RegisterReply, WriteError> {
        self.count_client_request();

        // Bring the rows that the answer needs into memory.
        match &request {
            RegisterRequest::Prepare {
                items, ids, heads, ..
            } => {
                let fetch = self.fetch(
                    || (shard, items.clone(), ids.clone(), heads.clone()),
                    |(shard, items, ids, heads), snapshot| {
                        HeadScan::new(snapshot).unlisted(heads);
                        for item in items {
                            let _ = snapshot.stored_item(&item.key);
                        }
                        for id in ids {
                            let _ = idempotency::lookup(snapshot, *shard, *id);
                        }
                    },
                );
                in_memory(fetch).await?;
            }
            RegisterRequest::Accept { proposal, .. } if is_sole => {
                in_memory(self.fetch_states(&proposal.states)).await?;
            }
            RegisterRequest::Accept { .. } => {}
        }

        if !is_sole && self.is_held_back(shard) {
            return Err(WriteError::NoCoordinator);
        }
        if let Some(promise) = self.standing_promise(shard, &request)? {
            return Ok(RegisterReply::Promised(Box::new(promise)));
        }

        let (reply, mut replied) = oneshot::channel();
        self.commit(shard, |answer| ShardRequest::Register {
            request: Box::new(request),
            is_sole,
            reply,
            answer,
        })
        .await?;
        replied
            .try_recv()
            .map_err(|_| WriteError::Unknown(UnknownCause::Stopping))
    }

    /// Answers a leader that only reads under the ballot which is promised already. That changes
    /// nothing, so like any read it uses a snapshot and not the shard's actor. A write that the
    /// snapshot lacks is not acknowledged here, and a promise that is still on its way rejects the
    /// leader's proposal later.
    fn standing_promise(
        &self,
        shard: ShardIndex,
        request: &RegisterRequest,
    ) -> Result<Option<RegisterPromise>, StoreError> {
        let RegisterRequest::Prepare {
            ballot,
            finished,
            items,
            ids,
            heads,
            offer: None,
            ..
        } = request
        else {
            return Ok(None);
        };
        // Only the actor knows that the keys of the last take are about to be deleted.
        if !heads.is_empty() {
            return Ok(None);
        }

        let Some(register) = self.published(shard).register_if_promised(*ballot) else {
            return Ok(None);
        };
        if !request.reads() || !self.may_vote(shard) {
            return Ok(None);
        }

        let View {
            snapshot, clock, ..
        } = self.view(shard)?;
        let result = &|id| idempotency::lookup(&snapshot, shard, id);
        let rows = read_for_leader(
            items,
            ids,
            self.inner.limits.proposal_bytes_max,
            result,
            |query| Ok(query.answer(snapshot.item(&query.key)?.unwrap_or_default())),
        )?;

        // The replica may have lost rows, or begun to remove them, before the snapshot was taken.
        if !self.may_vote(shard) {
            return Ok(None);
        }
        let promise = RegisterPromise::new(register, *finished, self.finished(shard), rows, clock);
        Ok(Some(promise))
    }

    /// Merges the states that this node has decided as a leader, and returns once they are durable
    /// at a majority of each live version of `layout`.
    pub async fn store_decided(
        &self,
        shard: ShardIndex,
        states: Arc<States>,
        acceptors: Option<Acceptors>,
        layout: Layout,
    ) -> Result<(), WriteError> {
        in_memory(self.fetch_states(&states)).await?;
        let timing = TimedWrite::begin();
        let request = |answer| ShardRequest::Decided {
            states,
            acceptors,
            layout,
            timing,
            answer,
        };
        self.commit(shard, request).await.map(drop)
    }

    /// Returns once this node's replica has durably stored the states of a chosen proposal. Only
    /// the last one is remembered, so it may never return: the caller needs another way to end.
    pub async fn proposal_stored(&self, shard: ShardIndex, id: ProposalId) {
        self.published(shard).proposal_stored(id).await;
    }

    /// The register of a shard, with everything that it has answered.
    pub fn register(&self, shard: ShardIndex) -> Register {
        self.published(shard).register()
    }

    /// Notifies one task when any shard has accepted a proposal.
    pub fn proposal_accepted(&self) -> Arc<Notify> {
        Arc::clone(&self.inner.proposal_accepted)
    }

    /// How often other replicas of the shard have reported a loss of data. It changes before
    /// [`Shards::peer_lost_data`] returns.
    pub fn peer_losses(&self, shard: ShardIndex) -> u64 {
        self.published(shard).peer_losses()
    }
}
