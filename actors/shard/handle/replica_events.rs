//! Events about a shard's replicas. Each call returns once the shard has handled its event.

use super::Shards;
use crate::request::ShardRequest;
use crate::{Event, PollError, RepairEnd, Transition};
use troupe_base::ids::{NodeId, ShardIndex};
use troupe_control::layout::ReplicaSet;
use troupe_store::SequenceNumber;

impl Shards {
    /// Raises the shard's clock, because everything that a round of anti-entropy brought is stored
    /// here.
    ///
    /// # Errors
    /// [`PollError::Stopping`].
    pub async fn repair_is_stored(
        &self,
        shard: ShardIndex,
        end: RepairEnd,
    ) -> Result<(), PollError> {
        self.notify(shard, Event::RepairStored(end)).await
    }

    /// Voids a peer's acknowledgements of the shard's unanswered writes, because the peer has lost
    /// data. The round that ends the peer's recovery must begin after this returns.
    ///
    /// # Errors
    /// [`PollError::Stopping`].
    pub async fn peer_lost_data(&self, shard: ShardIndex, peer: NodeId) -> Result<(), PollError> {
        self.published(shard).count_peer_loss();
        self.notify(shard, Event::PeerLostData { peer }).await
    }

    /// Reports an event that may change whether the replica is complete. The outcome is published
    /// when this returns.
    ///
    /// # Errors
    /// [`PollError::Stopping`].
    pub async fn transition(
        &self,
        shard: ShardIndex,
        transition: Transition,
    ) -> Result<(), PollError> {
        self.notify(shard, Event::Transition(transition)).await
    }

    /// Has a shard compared with every other replica, because some of its rows are missing.
    ///
    /// # Errors
    /// [`PollError::Stopping`].
    pub async fn distrust(&self, shard: ShardIndex) -> Result<(), PollError> {
        self.notify(shard, Event::Distrusted).await
    }

    /// Allows the collection of the tombstones that this replica stored up to `upto`, and so
    /// expires older seen markers. A sole replica also closes the writer ids that have ended.
    ///
    /// # Errors
    /// [`PollError::Stopping`].
    pub async fn allow_collection(
        &self,
        shard: ShardIndex,
        upto: SequenceNumber,
        is_sole_replica: bool,
    ) -> Result<(), PollError> {
        self.notify(
            shard,
            Event::AllowCollection {
                upto,
                is_sole_replica,
            },
        )
        .await
    }

    /// Sends [`Event::TombstonesOverdue`].
    ///
    /// # Errors
    /// [`PollError::Stopping`].
    pub async fn report_overdue(
        &self,
        shard: ShardIndex,
        time: u64,
        read_set: ReplicaSet,
    ) -> Result<(), PollError> {
        self.notify(shard, Event::TombstonesOverdue { time, read_set })
            .await
    }

    /// Resets the clock of a shard that this node is dropping, once its last row has been removed.
    ///
    /// # Errors
    /// [`PollError::Stopping`].
    pub async fn finish_removal(&self, shard: ShardIndex) -> Result<(), PollError> {
        self.notify(shard, Event::Removed).await
    }

    async fn notify(&self, shard: ShardIndex, event: Event) -> Result<(), PollError> {
        self.ask(shard, |answer| ShardRequest::Replica {
            event: Box::new(event),
            answer,
        })
        .await
    }
}
