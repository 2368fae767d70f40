//! Polls of ranges over replicas: what asks, for [`crate::replication::range_poll::core`], which decides.

use crate::causality::SeenMarker;
use crate::ids::{ActorId, NodeId, Partition};
use crate::replication::message::{
    ChangesAnswer, Form, Message, PageAnswer, PageRows, WireRange, WireSelection, WireSince,
};
use crate::replication::range_poll::core::{ChangedPage, ChangesRead, Effect, Event, Quorums, Repair};
use crate::replication::range_poll::marker::{ChangedKeys, RowsSince, Teller};
use crate::replication::range_read::cursor::{PageLimits, Selection};
use crate::replication::range_read::shell::Missing;
use crate::replication::replicas::{ReadError, Replicas};
use crate::replication::serve::changed_rows;
use crate::shard::PollError;
use crate::store::range::KeyRange;
use futures_util::future::{BoxFuture, join_all};
use futures_util::stream::{FuturesUnordered, StreamExt};
use std::collections::BTreeSet;
use std::sync::Arc;

/// A poll of a range cannot tell what changed.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum ChangesError {
    /// A shard refuses.
    #[error(transparent)]
    Poll(#[from] PollError),
    /// Too few replicas answer.
    #[error(transparent)]
    Read(#[from] ReadError),
}

/// What changed in a range, while it is read.
pub struct RangeChanges {
    replicas: Replicas,
    partition: Partition,
    read: ChangesRead,
}

impl Replicas {
    /// Asks every replica what changed in a range since `seen`, and goes on when a write quorum has answered: what is late
    /// is waited for only as long as answers usually take. A read quorum is enough if no more can be reached.
    ///
    /// # Errors
    /// [`ChangesError`].
    pub async fn changes(
        &self,
        partition: &Partition,
        range: KeyRange,
        seen: SeenMarker,
    ) -> Result<RangeChanges, ChangesError> {
        let layout = self.layout();
        let (nodes, _) = self.readers(&layout, partition.shard());
        let quorums = Quorums::of(&layout, partition.shard());
        let (needed, wanted) = (quorums.read.read_quorum, quorums.read.repair_quorum);
        let mut pending: FuturesUnordered<_> = nodes
            .iter()
            .filter(|node| **node != self.inner.node)
            .map(|node| self.changes_at(*node, partition, &range, &seen))
            .collect();
        let mut tellers = Vec::new();
        let is_replica = nodes.contains(&self.inner.node);
        if is_replica && self.inner.shards.may_vote(partition.shard()) {
            tellers.push(self.changes_here(partition, &range, &seen).await?);
        }
        let grace = tokio::time::sleep(self.hedge(&nodes));
        let mut grace = std::pin::pin!(grace);
        let mut is_patient = true;
        while !pending.is_empty() && (is_patient || tellers.len() < wanted) {
            tokio::select! {
                biased;
                answer = pending.next() => match answer {
                    Some(Ok(Some(teller))) => tellers.push(teller),
                    Some(Err(error @ PollError::MarkerExpired)) => return Err(error.into()),
                    Some(Ok(None) | Err(PollError::TooMany | PollError::Stopping)) | None => {}
                },
                () = &mut grace, if is_patient => is_patient = false,
            }
        }
        if tellers.len() < needed {
            return Err(ReadError::Unavailable.into());
        }
        let read = ChangesRead::new(range, seen, tellers, quorums);
        Ok(RangeChanges { replicas: self.clone(), partition: partition.clone(), read })
    }

    async fn changes_here(
        &self,
        partition: &Partition,
        range: &KeyRange,
        seen: &SeenMarker,
    ) -> Result<Teller, PollError> {
        let changes = self.inner.shards.changes(partition.hash, range.clone(), seen.clone()).await?;
        Ok(Teller::of(self.inner.node, changes))
    }

    fn changes_at(
        &self,
        node: NodeId,
        partition: &Partition,
        range: &KeyRange,
        seen: &SeenMarker,
    ) -> BoxFuture<'static, Result<Option<Teller>, PollError>> {
        let (partition, marker) = (partition.hash.0, seen.seen.clone());
        let answer = self.ask(node, &Message::Changes { partition, range: WireRange::of(range), marker });
        Box::pin(async move {
            let Ok(body) = answer.await else { return Ok(None) };
            let Ok(answer) = ChangesAnswer::decode(&body) else { return Ok(None) };
            if !answer.may_vote {
                return Ok(None);
            }
            let since = match answer.since {
                WireSince::Everything => RowsSince::Everything,
                WireSince::Recent(keys) => RowsSince::Recent(keys.into_iter().map(Into::into).collect()),
                WireSince::Unseen => RowsSince::Unseen,
                WireSince::Expired => return Err(PollError::MarkerExpired),
            };
            Ok(Some(Teller { node, reach: answer.reach, since }))
        })
    }
}

impl RangeChanges {
    /// For the client to come back with: final once there is a first page.
    pub fn marker(&self) -> SeenMarker {
        self.read.marker()
    }

    /// The next page, whose items have at most so many bytes each. After [`ReadError::NeedsRoom`] it is asked for again.
    ///
    /// # Errors
    /// [`ChangesError`].
    pub async fn next_page(&mut self, item_bytes_max: usize) -> Result<ChangedPage, ChangesError> {
        let limits = PageLimits { item_bytes_max, ..PageLimits::default() };
        // Held until the page is read.
        let layout = self.replicas.layout();
        self.read.move_to(Quorums::of(&layout, self.partition.shard()));
        let mut effects = self.read.next_page();
        loop {
            let mut event = None;
            for effect in effects {
                event = Some(match effect {
                    Effect::List(selection, since) => {
                        let lists =
                            since.into_iter().map(|(node, since)| self.rows_at(node, &selection, since));
                        Event::Listed(join_all(lists).await)
                    }
                    Effect::Read(nodes, keys) => {
                        match self.replicas.items_at(&nodes, &self.partition, keys, limits).await {
                            Ok(read) => Event::Read(Ok(read)),
                            Err(Missing::Replica(node)) => Event::Read(Err(node)),
                            Err(Missing::Larger(bytes)) => return Err(ReadError::NeedsRoom(bytes).into()),
                        }
                    }
                    Effect::Repair(repairs) => Event::Repaired(self.repair(repairs).await),
                    Effect::RepairLater(repairs) => {
                        self.replicas.inner.runtime.spawn(self.repair(repairs));
                        continue;
                    }
                    Effect::Show(page) => return Ok(page),
                    Effect::Expired => return Err(PollError::MarkerExpired.into()),
                    Effect::Unavailable => return Err(ReadError::Unavailable.into()),
                });
            }
            effects = self.read.step(event.ok_or(ReadError::Unavailable)?);
        }
    }

    /// Ends with those that hold what they were sent.
    fn repair(&self, repairs: Vec<Repair>) -> BoxFuture<'static, BTreeSet<NodeId>> {
        let mend = |(node, states): Repair| {
            let stored = self.replicas.mend(node, &self.partition, &states);
            async move { stored.await.then_some(node) }
        };
        let stored = join_all(repairs.into_iter().map(mend).collect::<Vec<_>>());
        Box::pin(async move { stored.await.into_iter().flatten().collect() })
    }

    fn rows_at(
        &self,
        node: NodeId,
        selection: &Selection,
        changed_since: Vec<(ActorId, u64)>,
    ) -> BoxFuture<'static, Option<ChangedKeys>> {
        let limits = PageLimits::default();
        let inner = &self.replicas.inner;
        if node == inner.node {
            let inner = Arc::clone(inner);
            let (partition, selection) = (self.partition.hash, selection.clone());
            return Box::pin(async move {
                let rows =
                    changed_rows(&inner.shards, partition, &selection, &changed_since, limits).await.ok()?;
                let keys = rows.rows.into_iter().map(|(key, _)| key).collect();
                Some(ChangedKeys { keys, upto: rows.upto })
            });
        }
        let answer = self.replicas.ask(
            node,
            &Message::ItemsPage {
                partition: self.partition.hash.0,
                selection: WireSelection::of(selection),
                items_max: u32::try_from(limits.items_max).unwrap_or(u32::MAX),
                bytes_max: u32::try_from(limits.bytes_max).unwrap_or(u32::MAX),
                item_bytes_max: u64::MAX,
                form: Form::Hashes,
                changed_since: Some(changed_since),
            },
        );
        Box::pin(async move {
            let body = answer.await.ok()?;
            let answer = PageAnswer::decode(&body).ok()?;
            let PageRows::Hashes(rows) = answer.rows else { return None };
            let keys = rows.into_iter().map(|(key, _)| key.to_owned()).collect();
            Some(ChangedKeys { keys, upto: answer.upto.map(Into::into) })
        })
    }
}
