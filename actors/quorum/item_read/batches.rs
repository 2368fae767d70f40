//! Sends the item reads that start at about the same time to a replica in one message.
//!
//! A message between nodes costs far more than the read of a cached item: it crosses to the
//! transport's thread and back, and wakes the thread that waits for it. So a read joins the open
//! *batch* for its replica, which a task sends once the tasks that are already runnable have run. No
//! timer is involved, so a single read is not delayed. A batch is closed before it is sent, and so
//! each replica reads an item after the client's request has arrived, as for a separate message.
//!
//! Only the reads of one tenant share a batch, because the replica queues disk reads by tenant. A
//! replica waits for its disk for about a round trip, and leaves out the items that it has not
//! read by then. Those are requested again, one by one.

use crate::message::{ItemsAnswer, Message, WireItemRead};
use crate::router::{Router, ask};
use bytes::Bytes;
use std::sync::{Arc, Mutex};
use tokio::runtime::{self, Handle};
use tokio::sync::oneshot;
use troupe_base::ids::{ItemKey, NodeId};
use troupe_base::limits::{
    READ_BATCH_ITEM_BYTES_MAX, READ_BATCH_ITEMS_MAX, READ_BATCH_WAIT_MS_MIN,
};
use troupe_base::lock;
use troupe_base::request_context::{
    CorrelationId, RequestContext, RequestOrigin, TimedPeerRequest, current_correlation_id,
    current_tenant,
};
use troupe_base::tenant::Tenant;
use troupe_transport::Peers;

/// The batches of item reads that a node has not sent yet.
#[derive(Default)]
pub(crate) struct ReadBatches(Arc<Mutex<Vec<Batch>>>);

struct Batch {
    route: Route,
    reads: Vec<QueuedRead>,
}

/// What the reads of a batch have in common.
#[derive(Clone, Copy, PartialEq, Eq)]
struct Route {
    replica: NodeId,
    tenant: Option<Tenant>,
    /// The runtime of the waiting tasks. Only one wake-up for each batch then crosses threads.
    runtime: runtime::Id,
}

struct QueuedRead {
    key: ItemKey,
    bytes_max: Option<usize>,
    id: Option<CorrelationId>,
    /// Receives the replica's encoded answer, which is empty if the read must be requested alone.
    /// Dropped if the request fails.
    answer: oneshot::Sender<Bytes>,
}

/// The right to send a batch. Dropping it fails the batch's reads, so that no read waits for a task
/// that a stopping runtime has dropped.
struct OpenBatch {
    batches: Option<Arc<Mutex<Vec<Batch>>>>,
    route: Route,
}

/// What a read requests from a replica.
#[derive(Clone, Copy)]
pub(super) enum Wanted {
    State,
    Hash,
}

/// Requests the state of the item `key`, or its hash, from `replica`. `bytes_max` is the read's size
/// limit. Returns the encoded answer, or `None` if the request fails.
pub(super) async fn request(
    router: &Router,
    replica: NodeId,
    key: &ItemKey,
    wanted: Wanted,
    bytes_max: usize,
) -> Option<Bytes> {
    let is_small = bytes_max <= READ_BATCH_ITEM_BYTES_MAX;
    let bytes_max = match wanted {
        Wanted::State => Some(bytes_max),
        Wanted::Hash => None,
    };

    if is_small && WireItemRead::has_batches(router.format()) {
        let _timing = TimedPeerRequest::begin(replica);
        let queued = router
            .read_batches()
            .push(router.peers(), replica, key, bytes_max);
        let answer = queued.await.ok()?;
        if !answer.is_empty() {
            return Some(answer);
        }
    }
    router
        .ask(replica, &wire_read(key, bytes_max).alone())
        .await
        .ok()
}

impl ReadBatches {
    /// Adds a read to the open batch for `replica`. If there is none or it is full, opens a batch
    /// and spawns the task that sends it.
    fn push(
        &self,
        peers: &Peers,
        replica: NodeId,
        key: &ItemKey,
        bytes_max: Option<usize>,
    ) -> oneshot::Receiver<Bytes> {
        let runtime = Handle::current();
        let route = Route {
            replica,
            tenant: current_tenant(),
            runtime: runtime.id(),
        };
        let (answer, answered) = oneshot::channel();
        let read = QueuedRead {
            key: key.clone(),
            bytes_max,
            id: current_correlation_id(),
            answer,
        };

        let mut batches = lock(&self.0);
        let has_room =
            |batch: &&mut Batch| batch.route == route && batch.reads.len() < READ_BATCH_ITEMS_MAX;
        if let Some(batch) = batches.iter_mut().find(has_room) {
            batch.reads.push(read);
            return answered;
        }
        batches.push(Batch {
            route,
            reads: vec![read],
        });
        drop(batches);

        let open = OpenBatch {
            batches: Some(Arc::clone(&self.0)),
            route,
        };
        runtime.spawn(open.send(Arc::clone(peers)));
        answered
    }
}

impl OpenBatch {
    /// Closes the batch, sends its reads to the replica, and passes the answers to the reads.
    async fn send(mut self, peers: Peers) {
        let reads = self.close();
        let Route {
            replica, tenant, ..
        } = self.route;
        let ids = reads.iter().filter_map(|read| read.id).collect();
        let context = RequestContext::from(RequestOrigin { tenant, ids });

        let response = context.enter(|| ask(&peers, replica, &message(&peers, replica, &reads)));
        let Ok(body) = response.await else { return };

        let answers = match reads.len() {
            1 => ItemsAnswer::from_iter([&body[..]]),
            _ => ItemsAnswer::decode(&body).unwrap_or(ItemsAnswer(Vec::new())),
        };
        if answers.0.len() == reads.len() {
            for (read, answer) in reads.into_iter().zip(answers.0) {
                // The client may have stopped waiting.
                let _ = read.answer.send(body.slice_ref(answer));
            }
        }
    }

    /// Removes the oldest batch of the route, and returns its reads. Each batch has one
    /// `OpenBatch`, so it does not matter which of a route's batches this is.
    fn close(&mut self) -> Vec<QueuedRead> {
        let Some(batches) = self.batches.take() else {
            return Vec::new();
        };
        let mut batches = lock(&batches);
        let at = batches.iter().position(|batch| batch.route == self.route);
        at.map_or_default(|at| batches.remove(at).reads)
    }
}

impl Drop for OpenBatch {
    fn drop(&mut self) {
        self.close();
    }
}

/// Returns the message that requests `reads` from `replica`.
fn message<'r>(peers: &Peers, replica: NodeId, reads: &'r [QueuedRead]) -> Message<'r> {
    let wire = |read: &'r QueuedRead| wire_read(&read.key, read.bytes_max);
    if let [read] = reads {
        return wire(read).alone();
    }

    // Requesting an item again costs a round trip, so waiting that long for the disk is no loss.
    let links = peers.links();
    let round_trip_us = links
        .get(&replica)
        .and_then(|link| link.least_round_trip_us);
    let round_trip_ms = u16::try_from(round_trip_us.unwrap_or(0) / 1000).unwrap_or(u16::MAX);
    Message::Items {
        reads: reads.iter().map(wire).collect(),
        wait_ms: round_trip_ms.max(READ_BATCH_WAIT_MS_MIN),
    }
}

fn wire_read(key: &ItemKey, bytes_max: Option<usize>) -> WireItemRead<'_> {
    WireItemRead {
        partition: key.partition.0,
        sort_key: key.sort_key.as_str(),
        bytes_max: bytes_max.map(|bytes| bytes as u64),
    }
}
