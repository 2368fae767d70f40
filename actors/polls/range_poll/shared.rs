//! Lets the watches of one node share their reads of a partition's changes.
//!
//! A write wakes all watches of its partition together, and they usually have equal seen markers.
//! The first watch, the *leader*, opens a group and yields its thread until no more watches join.
//! The leader then closes the group, reads the first page, and hands a copy to each *follower*.
//!
//! A shared read thus begins after every member has asked for it, so it finds everything that the
//! member's own read would have found. A watch never waits for an earlier read to end.

use super::{ChangePages, is_from_the_future};
use futures_util::stream::{FuturesUnordered, StreamExt};
use std::collections::BTreeMap;
use std::collections::btree_map::Entry;
use std::sync::{Arc, Mutex};
use std::time::Duration;
use tokio::sync::oneshot;
use tokio::time::{Instant, timeout_at};
use troupe_base::clock::{WallMs, monotonic_now};
use troupe_base::ids::{Partition, PartitionHash, WriterId};
use troupe_base::limits::WATCH_SHARED_READ_MS_MAX;
use troupe_base::lock;
use troupe_causality::SeenMarker;
use troupe_quorum::ReadError;
use troupe_quorum::router::Router;
use troupe_shard::PollError;
use troupe_store::range::KeyRange;

/// The reads that this node's watches can still join. Clones share their state.
#[derive(Clone, Default)]
pub struct SharedReads(Arc<Mutex<BTreeMap<GroupKey, Group>>>);

/// What the members of a group have in common.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord)]
struct GroupKey {
    partition: PartitionHash,
    sequence_numbers: Vec<(WriterId, u64)>,
    bytes_max: usize,
}

struct Group {
    /// The earliest time of issue among the members' markers. The read uses this time, so that it
    /// fails if any of the markers has expired.
    issued: WallMs,
    /// The time at which followers stop waiting for the leader.
    deadline: Instant,
    followers: Vec<oneshot::Sender<Arc<ChangePages>>>,
}

enum Role<'s> {
    Leader(OpenGroup<'s>),
    Follower(oneshot::Receiver<Arc<ChangePages>>, Instant),
    Alone,
}

/// The leader's handle to a group that is still in the table. Dropping the handle releases the
/// followers, which then read for themselves.
struct OpenGroup<'s> {
    reads: &'s SharedReads,
    /// `None` once the group is closed.
    key: Option<GroupKey>,
}

impl SharedReads {
    /// Starts a read like [`ChangePages::new`], and prefetches its first page if that fits into
    /// `bytes_max`. If a shared read fails or is late, each follower reads for itself.
    pub(crate) async fn begin(
        &self,
        router: &Arc<Router>,
        partition: &Partition,
        rest: KeyRange,
        seen: SeenMarker,
        bytes_max: usize,
    ) -> Result<ChangePages, ReadError> {
        let is_ordinary =
            rest == KeyRange::all() && !seen.is_lasting() && !is_from_the_future(router, &seen);
        let role = match seen.issued().filter(|_| is_ordinary) {
            Some(issued) => {
                let key = GroupKey {
                    partition: partition.hash,
                    sequence_numbers: seen.sequence_numbers().collect(),
                    bytes_max,
                };
                self.join(key, issued)
            }
            None => Role::Alone,
        };

        let mut followers = Vec::new();
        let mut shared = None;
        match role {
            Role::Leader(open) => {
                let group = open.close_when_complete().await;
                shared = Some(seen.issued_at(group.issued));
                followers = group.followers;
            }
            Role::Follower(pages, deadline) => {
                if let Ok(Ok(pages)) = timeout_at(deadline, pages).await {
                    return Ok(Arc::unwrap_or_clone(pages));
                }
            }
            Role::Alone => {}
        }

        let marker = shared.unwrap_or_else(|| seen.clone());
        let mut pages = match ChangePages::new(router, partition, rest.clone(), marker).await {
            // Only a follower's marker may have expired, so each watch retries with its own marker.
            Err(ReadError::Poll(PollError::MarkerExpired)) if !followers.is_empty() => {
                followers.clear();
                ChangePages::new(router, partition, rest, seen).await?
            }
            pages => pages?,
        };
        pages.read_ahead(bytes_max).await;

        let pages = Arc::new(pages);
        for follower in followers {
            // Sending fails only if the follower has stopped waiting.
            let _ = follower.send(Arc::clone(&pages));
        }
        Ok(Arc::unwrap_or_clone(pages))
    }

    fn join(&self, key: GroupKey, issued: WallMs) -> Role<'_> {
        let now = Instant::from_std(monotonic_now());
        match lock(&self.0).entry(key) {
            Entry::Vacant(vacant) => {
                let key = Some(vacant.key().clone());
                vacant.insert(Group {
                    issued,
                    deadline: now + Duration::from_millis(WATCH_SHARED_READ_MS_MAX),
                    followers: Vec::new(),
                });
                Role::Leader(OpenGroup { reads: self, key })
            }
            Entry::Occupied(stalled) if stalled.get().deadline <= now => Role::Alone,
            Entry::Occupied(open) => {
                let group = open.into_mut();
                let (sender, receiver) = oneshot::channel();
                group.issued = group.issued.min(issued);
                group.followers.push(sender);
                Role::Follower(receiver, group.deadline)
            }
        }
    }
}

impl OpenGroup<'_> {
    /// Lets the thread's other tasks run until the group stops growing. Then removes the group from
    /// the table, and returns it.
    async fn close_when_complete(mut self) -> Group {
        let mut followers = 0;
        loop {
            // A bare `yield_now` would end as soon as it is polled again, even without a wake-up.
            let mut yielding = FuturesUnordered::from_iter([tokio::task::yield_now()]);
            yielding.next().await;

            let key = self.key.take().expect("the group is open");
            let mut groups = lock(&self.reads.0);
            if groups[&key].followers.len() == followers {
                return groups
                    .remove(&key)
                    .expect("only the leader removes a group");
            }
            followers = groups[&key].followers.len();
            self.key = Some(key);
        }
    }
}

impl Drop for OpenGroup<'_> {
    fn drop(&mut self) {
        if let Some(key) = &self.key {
            lock(&self.reads.0).remove(key);
        }
    }
}
