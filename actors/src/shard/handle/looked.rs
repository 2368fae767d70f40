//! Using a shard only once it was looked through.

use super::Shards;
use crate::ids::ShardIndex;
use crate::limits::ROW_CHECK_WAIT_MS;
use crate::shard::WriteError;
use crate::shard::looks::HasOthers;
use crate::shard::mail::Request;
use crate::store::{FailureCause, StoreError, StoreSnapshot};
use std::time::Duration;
use tokio::sync::oneshot;
use tokio::time::timeout;

impl Shards {
    /// From now on shards of which other nodes hold replicas are looked through before they are used for the first time. The first call
    /// holds.
    pub fn look_through_first(&self, has_others: HasOthers) {
        self.inner.looks.begin(has_others);
    }

    /// Whether a shard may be shown.
    pub fn is_looked_through(&self, shard: ShardIndex) -> bool {
        !self.inner.looks.are_due(shard, &self.inner.shown[shard.index()])
    }

    /// Waits until a shard may be shown, but not for long: other replicas can take its place. Whether it may.
    pub async fn is_soon_looked_through(&self, shard: ShardIndex) -> bool {
        let patience = Duration::from_millis(ROW_CHECK_WAIT_MS);
        self.is_looked_through(shard) || timeout(patience, self.look_through(shard)).await.is_ok()
    }

    /// Returns once a shard was looked through, or has stopped.
    pub async fn look_through(&self, shard: ShardIndex) {
        if !self.is_looked_through(shard) {
            let (answer, answered) = oneshot::channel();
            // A shard that has stopped shows nothing more.
            let _ = self.queue(shard).send(Request::LookThrough(answer)).await;
            let _ = answered.await;
        }
    }

    /// A client's write is coordinated by another replica if this one is not ready soon.
    pub(super) async fn wait_for_a_look(&self, shard: ShardIndex) -> Result<(), WriteError> {
        if self.is_soon_looked_through(shard).await { Ok(()) } else { Err(WriteError::Overloaded) }
    }

    /// A snapshot of a shard without its clock.
    ///
    /// # Errors
    /// [`StoreError`] if none can be taken, or the shard has to be looked through before.
    pub fn rows(&self, shard: ShardIndex) -> Result<StoreSnapshot<'_>, StoreError> {
        self.hold_back(shard)?;
        self.store(shard).snapshot()
    }

    pub(super) fn hold_back(&self, shard: ShardIndex) -> Result<(), StoreError> {
        match self.is_looked_through(shard) {
            true => Ok(()),
            false => Err(StoreError::Unreadable(FailureCause::RowsNotVerified.into())),
        }
    }
}
