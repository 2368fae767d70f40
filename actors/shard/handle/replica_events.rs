//! Methods that notify a shard of events concerning its replicas. Each method returns once the
//! shard has handled the event.

use super::Shards;
use crate::request::ShardRequest;
use crate::{Event, PollError, RepairEnd, Transition};
use troupe_base::ids::{NodeId, ShardIndex};
use troupe_control::layout::ReplicaSet;
use troupe_store::SequenceNumber;

impl Shards {
    /// Tells the shard that an anti-entropy repair has finished and that everything it fetched is
    /// stored locally, so that the shard can advance its clock.
    ///
    /// # Errors
    /// [`PollError::Stopping`] if the node is stopping.
    pub async fn repair_is_stored(
        &self,
        shard: ShardIndex,
        end: RepairEnd,
    ) -> Result<(), PollError> {
        self.notify(shard, Event::RepairStored(end)).await
    }

    /// Tells the shard that `peer` has lost data, which invalidates the peer's acknowledgements of
    /// the writes that are still waiting for a quorum. The repair that completes the peer's
    /// recovery must begin after this call returns.
    ///
    /// # Errors
    /// [`PollError::Stopping`] if the node is stopping.
    pub async fn peer_lost_data(&self, shard: ShardIndex, peer: NodeId) -> Result<(), PollError> {
        self.published(shard).count_peer_loss();
        self.notify(shard, Event::PeerLostData { peer }).await
    }

    /// Applies `transition` to the sync state of the shard's replica. The resulting status is
    /// published by the time this call returns.
    ///
    /// # Errors
    /// [`PollError::Stopping`] if the node is stopping.
    pub async fn transition(
        &self,
        shard: ShardIndex,
        transition: Transition,
    ) -> Result<(), PollError> {
        self.notify(shard, Event::Transition(transition)).await
    }

    /// Tells the shard that some of its rows are missing. The shard resets its clock, and is out of
    /// sync until it has been repaired from every other replica.
    ///
    /// # Errors
    /// [`PollError::Stopping`] if the node is stopping.
    pub async fn distrust(&self, shard: ShardIndex) -> Result<(), PollError> {
        self.notify(shard, Event::Distrusted).await
    }

    /// Raises the shard's collection horizon to `upto`, which allows tombstones up to that sequence
    /// number to be removed and expires older seen markers. If `is_sole_replica`, the shard also
    /// closes the writer ids that have ended.
    ///
    /// # Errors
    /// [`PollError::Stopping`] if the node is stopping.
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

    /// Tells the shard that old tombstones cannot be collected until its clock covers the
    /// conditional writes up to `time`. The shard then advances the clock as far as a majority of
    /// `read_set` allows. See [`Event::TombstonesOverdue`].
    ///
    /// # Errors
    /// [`PollError::Stopping`] if the node is stopping.
    pub async fn report_overdue(
        &self,
        shard: ShardIndex,
        time: u64,
        read_set: ReplicaSet,
    ) -> Result<(), PollError> {
        self.notify(shard, Event::TombstonesOverdue { time, read_set })
            .await
    }

    /// Completes the removal of a shard from this node by resetting its clock and its Paxos
    /// register. Must be called after the shard's last row has been removed.
    ///
    /// # Errors
    /// [`PollError::Stopping`] if the node is stopping.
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
