//! The simulated shells of one node. They feed events to the shard cores and the lane's core, and run the effects.

use crate::control::Control;
use crate::disk::Disk;
use crate::invariants::{Violation, counters, digests, dots, durable, refused};
use crate::keyspace::{ItemIndex, NODE};
use crate::lane::{LaneBatch, Sender};
use crate::mailbox::Lane;
use crate::oracle::{Fate, WriteId};
use crate::polls::{Poll, PollStep};
use crate::scheduler::Channel;
use crate::streams::Stream;
use crate::world::{Message, RequestNumber, World, outcome_number};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::LazyLock;
use troupe_actors::causality::{Item, SeenMarker};
use troupe_actors::ids::ItemKey;
use troupe_actors::shard::{
    Effect, Event, ItemWrite, PollId, RequestId, ShardCore, Watched, WriteError, WritePlan,
};
use troupe_actors::store::lane::Batch;
use troupe_actors::store::lane::{BatchId, PersistError};
use troupe_actors::store::{CommitError, Snapshot, StoredItem, Write};

/// Computed once, because a plan holds a whole layout.
static PLAN: LazyLock<WritePlan> = LazyLock::new(|| WritePlan::sole_replica(NODE));

/// One process of the node, from a start to the next stop or crash.
pub(crate) struct Node {
    pub(crate) shards: Vec<ShardCore>,
    pub(crate) lane: Lane<LaneBatch>,
    pub(crate) control: Control,
    /// The open write requests of each shard.
    pub(crate) writing: BTreeMap<(usize, RequestId), GroupOfWrites>,
    pub(crate) requests_to_shards: u64,
    /// The open tombstone collection requests of each shard.
    pub(crate) collecting: BTreeSet<(usize, RequestId)>,
    /// Parts of client requests that shards have not answered yet.
    pub(crate) open_parts: BTreeMap<RequestNumber, usize>,
    pub(crate) polls: BTreeMap<PollId, Poll>,
    pub(crate) polls_made: u64,
    /// Answers that are being read page by page.
    pub(crate) streams: BTreeMap<RequestNumber, Stream>,
    /// The number of messages in flight inside this node.
    pub(crate) under_way: u64,
    pub(crate) is_stopping: bool,
}

/// The writes of one request to one shard.
pub(crate) struct GroupOfWrites {
    pub(crate) client: usize,
    pub(crate) request: RequestNumber,
    pub(crate) ids: Vec<WriteId>,
}

/// A message between the parts of one node.
pub(crate) enum Inside {
    /// A shard gets writes.
    Write { shard: usize, group: GroupOfWrites, writes: Vec<ItemWrite> },
    /// A shard is notified of a commit.
    Persisted { shard: usize, batch: BatchId, outcome: Result<(), PersistError> },
    /// The control plane is notified of a commit.
    ControlPersisted(Result<(), PersistError>),
    /// A shard gets a poller.
    Subscribe { shard: usize, poll: PollId, watched: Watched },
    /// A shard loses a poller.
    Unsubscribe { shard: usize, poll: PollId },
    /// A shard is asked what changed in the range of a poll.
    ChangesSince { shard: usize, poll: PollId, marker: SeenMarker },
    /// The lane gets a batch.
    Persist(Batch<LaneBatch>),
    /// The lane processes its mailbox.
    RunLane,
    /// The items of a lane's transaction are on disk. Only a store with a mutation stops here.
    ItemsCommitted,
    /// The transaction of a lane is on disk, or will never be.
    Committed,
    /// The lane's thread resumes after a commit.
    CommitReturned(Result<(), CommitError>),
    /// The process exits because its environment failed.
    Exit,
    /// A read takes its snapshot.
    Read { client: usize, request: RequestNumber, item: ItemIndex },
    /// An answer of several pages takes its next snapshot.
    Page(RequestNumber),
    /// The next step of a poll.
    Poll(PollId, PollStep),
}

impl World {
    pub(crate) fn inside(&mut self, delay_us: u64, inside: Inside) {
        if let Some(node) = &mut self.node {
            node.under_way += 1;
            self.scheduler.send(delay_us, Message::Inside(self.boots, inside));
        }
    }

    pub(crate) fn inside_on(&mut self, channel: Channel, delay_us: u64, inside: Inside) {
        if let Some(node) = &mut self.node {
            node.under_way += 1;
            self.scheduler.send_on(channel, delay_us, Message::Inside(self.boots, inside));
        }
    }

    pub(crate) fn node_handles(&mut self, boot: u64, inside: Inside) -> Result<(), Violation> {
        if boot != self.boots {
            return Ok(());
        }
        let Some(node) = &mut self.node else { return Ok(()) };
        node.under_way -= 1;
        match inside {
            Inside::Write { shard, group, writes } => self.shard_writes(shard, group, &writes),
            Inside::Persisted { shard, batch, outcome } => {
                self.unnotified -= usize::from(outcome.is_ok());
                self.note(
                    "shard {} is notified of batch {}: {?stored|full|fenced|unknown}",
                    &[shard as u64, batch.0, outcome_number(&outcome)],
                );
                self.shard_steps(shard, Event::Persisted { batch, outcome }, &[])
            }
            Inside::ControlPersisted(outcome) => {
                self.note(
                    "the control plane is notified: {?stored|full|fenced|unknown}",
                    &[outcome_number(&outcome)],
                );
                self.control_persisted(outcome)
            }
            Inside::Subscribe { shard, poll, watched } => {
                self.note("shard {} gets poll {}", &[shard as u64, poll.0]);
                self.shard_steps(shard, Event::Subscribe { poll, watched }, &[])?;
                let delay_us = self.hop_us();
                self.inside(delay_us, Inside::Poll(poll, PollStep::Subscribed));
                Ok(())
            }
            Inside::Unsubscribe { shard, poll } => {
                self.note("shard {} loses poll {}", &[shard as u64, poll.0]);
                self.shard_steps(shard, Event::Unsubscribe { poll }, &[])
            }
            Inside::ChangesSince { shard, poll, marker } => {
                self.shard_reports_changes(shard, poll, &marker);
                Ok(())
            }
            Inside::Persist(batch) => {
                self.lane_gets(batch);
                Ok(())
            }
            Inside::RunLane => {
                self.run_lane();
                Ok(())
            }
            Inside::ItemsCommitted => {
                self.items_committed();
                Ok(())
            }
            Inside::Committed => self.committed(),
            Inside::CommitReturned(outcome) => {
                self.commit_returned(outcome);
                Ok(())
            }
            Inside::Exit => self.crash(),
            Inside::Read { client, request, item } => self.read(client, request, item),
            Inside::Page(request) => self.page(request),
            Inside::Poll(poll, step) => self.poll_steps(poll, step),
        }
    }

    fn shard_writes(
        &mut self,
        shard: usize,
        group: GroupOfWrites,
        writes: &[ItemWrite],
    ) -> Result<(), Violation> {
        let now = self.wall();
        let Some(node) = &mut self.node else { return Ok(()) };
        let plan = PLAN.clone();
        let mut read = |key: &ItemKey| Ok(stored_item(&self.disk, key));
        let staged = node.shards[shard].stage(now, writes, plan, &mut read);
        node.requests_to_shards += 1;
        let request = RequestId(node.requests_to_shards);
        let ids = group.ids.clone();
        node.writing.insert((shard, request), group);
        self.note("shard {}, request {}: {} writes", &[shard as u64, request.0, ids.len() as u64]);
        match staged {
            Ok(staged) => self.shard_steps(shard, Event::Submit { request, staged }, &ids),
            Err(error) => self.answer(shard, request, &Err(error)),
        }
    }

    /// Feeds an event to a shard's core and runs the effects. `ids` are the writes in the event.
    pub(crate) fn shard_steps(
        &mut self,
        shard: usize,
        event: Event,
        ids: &[WriteId],
    ) -> Result<(), Violation> {
        let Some(node) = &mut self.node else { return Ok(()) };
        for effect in node.shards[shard].step(event) {
            match effect {
                Effect::Persist { batch, fence, writes } => {
                    self.check_minting(&writes, ids)?;
                    let from = Sender::Shard(shard);
                    let payload = LaneBatch { from, batch, ids: ids.to_vec(), writes };
                    self.persist(shard, fence, payload);
                }
                Effect::SendMerge { .. } | Effect::ScheduleTick => {
                    let what = "there is no other replica".to_owned();
                    return Err(Violation { invariant: "every message has a receiver", what });
                }
                Effect::Answer { request, outcome } => self.answer(shard, request, &outcome)?,
                Effect::Wake { poll } => self.wake(poll),
            }
        }
        Ok(())
    }

    fn check_minting(&mut self, writes: &[Write], ids: &[WriteId]) -> Result<(), Violation> {
        for write in writes {
            let Write::PutItem { partition, sort_key, row, .. } = write else { continue };
            let key = ItemKey { partition: partition.hash, sort_key: sort_key.clone() };
            let item = row.item();
            let (Some(at), Some(item)) = (ItemIndex::of(&key), Item::decode(&item)) else {
                let what = format!("{write:?}");
                return Err(Violation { invariant: "a shard stores items that were written", what });
            };
            let minted: Vec<WriteId> =
                ids.iter().copied().filter(|id| self.oracle.tried(*id).item == at).collect();
            dots::check(&mut self.oracle, at, &item, &minted)?;
        }
        Ok(())
    }

    fn answer(
        &mut self,
        shard: usize,
        request: RequestId,
        outcome: &Result<(), WriteError>,
    ) -> Result<(), Violation> {
        let Some(node) = &mut self.node else { return Ok(()) };
        if node.collecting.remove(&(shard, request)) {
            return Ok(());
        }
        let Some(group) = node.writing.remove(&(shard, request)) else {
            let what = format!("{request:?} of shard {shard}");
            return Err(Violation { invariant: "a request is answered once", what });
        };
        let fate = match outcome {
            Ok(()) => Fate::Acknowledged,
            Err(error) if error.is_certainly_not_stored() => Fate::Refused,
            Err(_) => Fate::Open,
        };
        self.note(
            "request {}, part {}: {?unknown|acknowledged|refused}",
            &[group.request.0, request.0, fate as u64],
        );
        for &id in &group.ids {
            match fate {
                Fate::Acknowledged => durable::check(&self.oracle, &self.disk.held, id)?,
                Fate::Refused => refused::check_answer(&self.oracle, id)?,
                Fate::Open => {}
            }
            self.oracle.record_outcome(id, fate);
        }
        if fate != Fate::Acknowledged {
            // A deletion that was refused reads no further.
            self.drop_stream(group.request);
        }
        self.part_is_answered(group.client, group.request);
        Ok(())
    }

    pub(crate) fn check_counters(&self) -> Result<(), Violation> {
        match self.disk.store.snapshot() {
            Ok(snapshot) => counters::check(&self.oracle, &self.disk.held, &snapshot)?,
            Err(error) => {
                return Err(Violation { invariant: "a store can be read", what: error.to_string() });
            }
        }
        digests::check(&*self.disk.store)
    }
}

impl Node {
    /// Whether the node has finished all its requests.
    pub(crate) fn is_drained(&self) -> bool {
        self.under_way == 0 && self.lane.is_idle()
    }
}

pub(crate) fn stored_item(disk: &Disk, key: &ItemKey) -> Option<Item<'static>> {
    Some(stored_row(disk, key)?.item)
}

pub(crate) fn stored_row(disk: &Disk, key: &ItemKey) -> Option<StoredItem<'static>> {
    let snapshot = disk.store.snapshot().ok()?;
    let StoredItem { changed, item } = snapshot.stored_item(key).ok()??;
    Some(StoredItem { changed, item: item.into_owned() })
}

/// The items whose rows a batch removes.
pub(crate) fn removed(writes: &[Write]) -> Vec<ItemKey> {
    let key = |write: &Write| match write {
        Write::RemoveItem { partition, sort_key, .. } => {
            Some(ItemKey { partition: partition.hash, sort_key: sort_key.clone() })
        }
        Write::PutItem { .. }
        | Write::PutShardMeta { .. }
        | Write::PutRegister { .. }
        | Write::PutControl { .. }
        | Write::Recount { .. } => None,
    };
    writes.iter().filter_map(key).collect()
}
