//! The requests that wait in a shard's queue.

use super::reply::ReplyTo;
use super::{
    Changes, Event, ItemWrite, PollError, PollId, RegisterReply, RegisterRequest, Removal, States, Watched,
    WriteError, WritePlan,
};
use std::sync::Arc;
use tokio::sync::{Notify, oneshot};
use troupe_base::account::Account;
use troupe_base::clock::WallMs;
use troupe_base::ids::{Partition, PartitionHash, SortKey};
use troupe_base::request_context::TimedWrite;
use troupe_causality::SeenMarker;
use troupe_control::layout::Layout;
use troupe_store::range::KeyRange;
use troupe_store::schedule::ScheduleKey;
use troupe_store::segments::SegmentSet;
use troupe_store::totals::Growth;

/// A request to a shard, with the channel for its answer if it has one.
pub(super) enum ShardRequest {
    /// Write items, all in one transaction.
    Write { writes: Arc<Vec<ItemWrite>>, plan: WritePlan, timing: Option<TimedWrite>, answer: ReplyTo },
    /// A dry run of a write.
    Check {
        writes: Arc<Vec<ItemWrite>>,
        plan: WritePlan,
        answer: oneshot::Sender<Result<Growth, WriteError>>,
    },
    /// Merge what another replica sent, and answer once it is durable.
    Merge { states: States, answer: ReplyTo },
    /// Merge what this node has decided as a leader, and answer once a majority has it.
    Decided { states: Arc<States>, layout: Layout, timing: Option<TimedWrite>, answer: ReplyTo },
    /// A leader's request to the register. `reply` is valid once `answer` reports success.
    Register {
        request: Box<RegisterRequest>,
        is_sole: bool,
        reply: oneshot::Sender<RegisterReply>,
        answer: ReplyTo,
    },
    /// A merge that replaces damaged rows.
    Replace { states: States, answer: ReplyTo },
    /// Remove rows, and answer once they are gone from the disk.
    Remove { why: Removal, rows: Vec<(Partition, SortKey)>, answer: ReplyTo },
    /// Delete the values that are due at `upto` in these items, and answer once that is durable.
    Expire { upto: WallMs, rows: Vec<ScheduleKey>, answer: ReplyTo },
    /// An event about the shard's replicas. It is answered once it is handled.
    Replica { event: Box<Event>, answer: oneshot::Sender<()> },
    /// Add a poller.
    Subscribe {
        poll: PollId,
        watched: Watched,
        signal: Arc<Notify>,
        answer: oneshot::Sender<Result<(), PollError>>,
    },
    /// Remove a poller.
    Unsubscribe(PollId),
    /// Return the changes in a range since a marker.
    Changes {
        partition: PartitionHash,
        range: KeyRange,
        marker: SeenMarker,
        answer: oneshot::Sender<Result<Changes, PollError>>,
    },
    /// Answer once these segments are verified.
    VerifyRows(SegmentSet, oneshot::Sender<()>),
    /// Check the whole shard, repair it if it has a fault, and answer.
    RepairRows(oneshot::Sender<()>),
}

impl ShardRequest {
    /// The account of a client's write.
    pub(super) fn account(&self) -> Option<Account> {
        if let ShardRequest::Write { timing: Some(timing), .. } = self { timing.account() } else { None }
    }

    /// The segments in which it relies on the stored rows, and on what the shard clock implies about absent ones.
    pub(super) fn segments(&self) -> SegmentSet {
        match self {
            ShardRequest::Write { writes, .. } | ShardRequest::Check { writes, .. } => {
                ItemWrite::segments(writes)
            }
            ShardRequest::Merge { states, .. } | ShardRequest::Replace { states, .. } => states.segments(),
            ShardRequest::Decided { states, .. } => states.segments(),
            ShardRequest::Register { request, .. } => request.segments(),
            ShardRequest::Remove { rows, .. } => {
                SegmentSet::of(rows.iter().map(|(partition, _)| partition.hash))
            }
            ShardRequest::Expire { rows, .. } => SegmentSet::of(rows.iter().map(|row| row.item.partition)),
            ShardRequest::Changes { partition, .. } => SegmentSet::of([*partition]),
            ShardRequest::VerifyRows(segments, _) => *segments,
            ShardRequest::RepairRows(_)
            | ShardRequest::Replica { .. }
            | ShardRequest::Subscribe { .. }
            | ShardRequest::Unsubscribe(_) => SegmentSet::NONE,
        }
    }
}
