//! The methods that a transaction's leader calls on a replica: to promise a ballot, to accept a
//! proposal, and to store a chosen proposal.

use super::prefetch::in_memory;
use super::{Shards, StoredShards};
use crate::acceptor::read_for_leader;
use crate::copies::{self, ValueCopy};
use crate::published::View;
use crate::register::Register;
use crate::request::ShardRequest;
use crate::{
    Acceptors, HeadScan, ItemState, ProposalId, RegisterPromise, RegisterReply, RegisterRequest,
    States, UnknownCause, WriteError,
};
use std::collections::BTreeSet;
use std::sync::Arc;
use tokio::sync::{Notify, oneshot};
use troupe_base::ids::{ItemKey, ShardIndex};
use troupe_base::request_context::TimedWrite;
use troupe_control::layout::Layout;
use troupe_store::{Snapshot, StoreError, idempotency};

impl Shards {
    /// Passes a leader's Paxos request to the local replica of `shard`, and returns the reply once
    /// the state that it reports is durable. `is_sole` means that this node is both the leader and
    /// the only replica (see [`crate::ShardCore::stage_register`]).
    ///
    /// # Errors
    /// [`WriteError`] if the request cannot be processed. A node that may have lost data returns an
    /// error, because its register may have forgotten a promise.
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

    /// Restores the values that [`RegisterRequest::without_copies`] has emptied, from this node's
    /// rows. Returns `None` if that is not possible, so that the leader must send the values.
    pub async fn restore_request(
        &self,
        mut request: RegisterRequest,
        copies: &[ValueCopy],
    ) -> Option<RegisterRequest> {
        let states = request.proposed_mut()?;
        states.items = self.restore_copies(&states.items, copies).await?;
        Some(request)
    }

    /// Loads the sources of `copies` into memory, and calls [`copies::restore`] on a snapshot.
    pub(crate) async fn restore_copies(
        &self,
        items: &[ItemState],
        copies: &[ValueCopy],
    ) -> Option<Vec<ItemState>> {
        let fetch = self.fetch(
            || copies.iter().map(ValueCopy::source_key).collect(),
            |keys: &BTreeSet<ItemKey>, snapshot| {
                for key in keys {
                    let _ = snapshot.stored_item(key);
                }
            },
        );
        fetch.done().await.ok()?;
        copies::restore(items, copies, &self.store().snapshot().ok()?)
    }

    /// The fast path for a `Prepare` that only reads, under a ballot that is already durably
    /// promised. Returns `None` if the request must go to the shard's actor instead.
    ///
    /// Such a request changes nothing, so it is served from a snapshot. This is safe because the
    /// snapshot contains every write that this replica has acknowledged. If a higher promise is
    /// still being written to disk, the replica will reject the leader's proposal later.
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
        // Range checks need the actor, because only the actor knows about the uncommitted deletions
        // of the last take.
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

    /// Stores and replicates the item states that this node has decided as the Paxos leader.
    /// Returns once they are durable at a majority in each live version of `layout`.
    ///
    /// The replicas in `acceptors` already have the proposal, so its values are not sent to them
    /// again.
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

    /// Waits until this node's replica has durably stored the item states of the chosen proposal
    /// `id`.
    ///
    /// Only the last stored proposal is remembered, so this may never return. The caller needs a
    /// timeout or another way to stop waiting.
    pub async fn proposal_stored(&self, shard: ShardIndex, id: ProposalId) {
        self.published(shard).proposal_stored(id).await;
    }

    /// Returns the shard's Paxos register, which includes every promise and acceptance that the
    /// replica has reported to a leader.
    pub fn register(&self, shard: ShardIndex) -> Register {
        self.published(shard).register()
    }

    /// Returns a `Notify` that wakes one waiting task whenever any shard has accepted a proposal.
    pub fn proposal_accepted(&self) -> Arc<Notify> {
        Arc::clone(&self.inner.proposal_accepted)
    }

    /// Returns the number of times that other replicas of the shard have reported a data loss. The
    /// number is incremented before [`Shards::peer_lost_data`] returns.
    pub fn peer_losses(&self, shard: ShardIndex) -> u64 {
        self.published(shard).peer_losses()
    }
}
