//! What a shard is told of itself as one replica among others.

use super::{Shards, outcome};
use crate::ids::{NodeId, Partition, ShardIndex, SortKey};
use crate::shard::mail::Request;
use crate::shard::{Event, PollError, Removal, RoundEnd, WriteError};
use crate::store::{Position, ShardState};
use tokio::sync::oneshot;

impl Shards {
    /// Everything that a round of anti-entropy brought is stored here: the shard's clock is raised.
    ///
    /// # Errors
    /// [`PollError::Stopping`].
    pub async fn round_is_stored(&self, shard: ShardIndex, end: RoundEnd) -> Result<(), PollError> {
        self.tell(shard, Event::RoundStored(end)).await
    }

    /// A peer lost its memory, or part of it: what it acknowledged of writes to the shard that are not answered yet does not
    /// count. The round that ends its amnesia has to begin after this returns.
    ///
    /// # Errors
    /// [`PollError::Stopping`].
    pub async fn peer_is_reborn(&self, shard: ShardIndex, peer: NodeId) -> Result<(), PollError> {
        self.tell(shard, Event::PeerReborn { peer }).await
    }

    /// Tells a shard how complete this node's replica is. Rounds with every other replica complete it.
    ///
    /// # Errors
    /// [`PollError::Stopping`].
    pub async fn set_state(&self, shard: ShardIndex, state: ShardState) -> Result<(), PollError> {
        self.tell(shard, Event::Standing(state)).await
    }

    /// Has a shard compared with every other replica, as part of what it stored is damaged or missing.
    ///
    /// # Errors
    /// [`PollError::Stopping`].
    pub async fn distrust(&self, shard: ShardIndex) -> Result<(), PollError> {
        self.tell(shard, Event::Distrusted).await
    }

    /// Removes rows of a shard, those that may go ([`Removal`]). They are gone from the disk when it returns.
    ///
    /// # Errors
    /// [`WriteError`] says what may have happened.
    pub async fn remove(
        &self,
        shard: ShardIndex,
        why: Removal,
        rows: Vec<(Partition, SortKey)>,
    ) -> Result<(), WriteError> {
        let (answer, answered) = oneshot::channel();
        self.ask(shard, Request::Remove { why, rows, answer: answer.into() })?;
        outcome(answered).await
    }

    /// Deletions that this replica took up to `upto` may be forgotten: whoever has not seen them is told to begin again. A sole
    /// replica closes the actors that have ended.
    ///
    /// # Errors
    /// [`PollError::Stopping`].
    pub async fn forget(
        &self,
        shard: ShardIndex,
        upto: Position,
        is_sole_replica: bool,
    ) -> Result<(), PollError> {
        self.tell(shard, Event::Forget { upto, is_sole_replica }).await
    }

    /// No row is left of a shard that was on its way out: its clock goes, too.
    ///
    /// # Errors
    /// [`PollError::Stopping`].
    pub async fn is_removed(&self, shard: ShardIndex) -> Result<(), PollError> {
        self.tell(shard, Event::Removed).await
    }

    async fn tell(&self, shard: ShardIndex, event: Event) -> Result<(), PollError> {
        let (answer, answered) = oneshot::channel();
        let request = Request::Replica(Box::new((event, answer)));
        self.queue(shard).send(request).await.map_err(|_| PollError::Stopping)?;
        answered.await.map_err(|_| PollError::Stopping)
    }
}
