//! Batches that many shards share.

use super::Shards;
use crate::ids::ShardIndex;
use crate::limits::SHARD_REQUESTS_MAX;
use crate::request_timing::TimedWrite;
use crate::shard::mail::Request;
use crate::shard::tally::Tally;
use crate::shard::{ItemWrite, States, WriteError, WritePlan};
use crate::store::set::lane_of;
use crate::store::{Snapshot, StoreSnapshot};
use std::sync::Arc;

/// What a batch writes to one shard.
#[derive(Clone, Debug)]
pub struct BatchPart {
    /// The shard.
    pub shard: ShardIndex,
    /// To its items.
    pub writes: Arc<Vec<ItemWrite>>,
}

impl Shards {
    /// Writes the parts of one client's batch, each in one transaction, and waits for all of them at once. The outcomes are those that
    /// [`Shards::write`] would have, in the order of the parts.
    pub async fn write_all(&self, parts: Vec<(BatchPart, WritePlan)>) -> Vec<Result<(), WriteError>> {
        let (tally, answers) = Tally::new(parts.len());
        let room = parts.first().and_then(|(part, _)| self.room_of(&part.writes));
        let followed = TimedWrite::begin();
        for ((BatchPart { shard, writes }, plan), answer) in parts.into_iter().zip(answers) {
            let (plan, followed) = (WritePlan { room, ..plan }, followed.clone());
            self.ask_or_answer(shard, Request::Write { writes, plan, followed, answer });
        }
        let outcomes = tally.outcomes().await;
        if let Some(followed) = followed {
            followed.answered();
        }
        outcomes
    }

    /// Merges what another replica sent of several shards, each in one transaction, and waits for all of them at once. The outcomes are
    /// those that [`Shards::merge`] would have, in the order of the requests.
    pub(in crate::shard) async fn merge_all(
        &self,
        merges: Vec<(ShardIndex, States)>,
    ) -> Vec<Result<(), WriteError>> {
        let (tally, answers) = Tally::new(merges.len());
        for ((shard, states), answer) in merges.into_iter().zip(answers) {
            self.ask_or_answer(shard, Request::Merge { states, answer });
        }
        tally.outcomes().await
    }

    /// Of the items of one client's batch, whether each has no row, its shard has room for requests, and its bucket no quota: then nothing
    /// can be foreseen that speaks against the write.
    pub fn take_as_new<'w>(&self, writes: impl IntoIterator<Item = &'w ItemWrite>) -> Vec<bool> {
        let mut writes = writes.into_iter().peekable();
        let has_quota =
            writes.peek().is_some_and(|write| self.room_of(std::slice::from_ref(write)).is_some());
        // One for each lane: a batch is read as of one moment.
        let mut snapshots: Vec<Option<StoreSnapshot<'_>>> = self.stores().iter().map(|_| None).collect();
        let mut is_new = |write: &ItemWrite| {
            let shard = write.partition.shard();
            let snapshot = &mut snapshots[lane_of(shard, self.stores().len())];
            if snapshot.is_none() {
                *snapshot = self.store(shard).snapshot().ok();
            }
            let item = snapshot.as_ref()?.stored_item(&write.key()).ok()?;
            Some(item.is_none())
        };
        let takes = |write: &ItemWrite| {
            let has_room = self.queue(write.partition.shard()).requests() < SHARD_REQUESTS_MAX;
            !has_quota && has_room && is_new(write).unwrap_or(false)
        };
        writes.map(takes).collect()
    }

    /// Puts a request into its shard's queue. Where that takes none, the request is answered so.
    fn ask_or_answer(&self, shard: ShardIndex, request: Request) {
        let Err(refused) = self.queue(shard).try_send(request) else { return };
        if let (why, Request::Write { answer, .. } | Request::Merge { answer, .. }) = refused.into_parts() {
            answer.send(Err(why));
        }
    }
}
