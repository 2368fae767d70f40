//! The write path from any node to the replica that coordinates the write.
//!
//! ```text
//!   Writer::write ─▶ Coordination ─┬─ this node ─────────────────────────┬─▶ write_here ─▶ Shards::write
//!                         ▲        └─ another node: Message::Coordinate ─┘                      │
//!                         └─────────────── not applied: try the next replica ◀──────────────────┘
//! ```
//!
//! The coordinator's shard assigns each write its dot (the write's unique id), and sends the new
//! item states to the other replicas.

pub mod core;

use self::core::{
    Coordination, Effect, WriteAttempt, candidates, reaches_write_quorum, write_plan,
};
use crate::message::{Message, WireWrite, WriteAnswer, Written};
use crate::router::Router;
use futures_util::future::{join, join_all};
use std::borrow::Cow;
use std::sync::Arc;
use std::time::Duration;
use troupe_base::ids::{NodeId, ShardIndex};
use troupe_base::limits::COORDINATE_TIMEOUT_S;
use troupe_control::layout::{Layout, LayoutLag};
use troupe_shard::{
    BatchPart, ItemWrite, Quota, UnknownCause, WriteError, WritePlan, WrittenVersion,
};
use troupe_store::totals::Growth;
use troupe_transport::RequestError;

/// Whether the coordinating replica commits a write or only checks it.
#[derive(Clone, Copy, Debug)]
pub enum WriteMode {
    Commit {
        wants_item_versions: bool,
    },
    /// Store nothing, and report whether the write would be rejected and how much of the quota it
    /// needs.
    DryRun,
}

/// Routes each write to a replica that coordinates it.
#[derive(Clone, Copy)]
pub struct Writer<'r> {
    pub router: &'r Router,
    pub quota: Option<Quota>,
}

impl Writer<'_> {
    /// Writes items of one shard in one commit, through the first replica that can coordinate the
    /// write. Returns the new item version for each write.
    pub async fn write(
        &self,
        layout: &Layout,
        shard: ShardIndex,
        writes: Arc<Vec<ItemWrite>>,
    ) -> Result<Vec<WrittenVersion>, WriteError> {
        let mode = WriteMode::Commit {
            wants_item_versions: true,
        };
        Ok(self
            .coordinate(layout, BatchPart { shard, writes }, mode, None)
            .await?
            .item_versions)
    }

    /// Writes each part of one client's batch as [`Writer::write`] does. Returns one result for
    /// each part, in the same order.
    ///
    /// The parts that this node coordinates are submitted to their shards together and complete
    /// together, which keeps the cost per part low.
    pub async fn write_all(
        &self,
        layout: &Layout,
        parts: Vec<BatchPart>,
        wants_item_versions: bool,
    ) -> Vec<Result<Vec<WrittenVersion>, WriteError>> {
        let commit = async |at: usize, part, refusal| {
            let mode = WriteMode::Commit {
                wants_item_versions,
            };
            let written = self.coordinate(layout, part, mode, refusal).await;
            (at, written.map(|written| written.item_versions))
        };

        let (here, elsewhere): (Vec<_>, Vec<_>) = parts
            .into_iter()
            .enumerate()
            .partition(|(_, part)| self.is_first_coordinator(layout, part));
        let (places, here): (Vec<usize>, Vec<BatchPart>) = here.into_iter().unzip();
        let plan = WritePlan {
            wants_item_versions,
            quota: self.quota,
            ..WritePlan::new(layout.clone())
        };
        let (written, mut results) = join(
            self.router.shards().write_all(&here, plan),
            join_all(
                elsewhere
                    .into_iter()
                    .map(|(at, part)| commit(at, part, None)),
            ),
        )
        .await;

        // Retry each part that failed locally at the next candidate, if its error allows a retry.
        let mut retries = Vec::new();
        for ((result, part), at) in written.into_iter().zip(here).zip(places) {
            match result {
                Ok(item_versions) => results.push((at, Ok(item_versions))),
                Err(error) => retries.push(commit(at, part, Some(error))),
            }
        }
        results.extend(join_all(retries).await);

        results.sort_unstable_by_key(|(at, _)| *at);
        results.into_iter().map(|(_, result)| result).collect()
    }

    /// Checks a batch without writing it. Fails if any part would be rejected, or if all parts
    /// together exceed a quota.
    ///
    /// A part that only creates one item, and to which no quota applies, is checked against a
    /// snapshot. This saves a round trip to its shard.
    ///
    /// # Errors
    /// The same as [`Writer::write`].
    pub async fn check_all(&self, layout: &Layout, parts: &[BatchPart]) -> Result<(), WriteError> {
        let shards = self.router.shards();
        let is_single = |part: &&BatchPart| {
            self.quota.is_none()
                && part.writes.len() == 1
                && layout.replicas(part.shard).contains(&self.router.node())
        };
        let (single, mut checked): (Vec<_>, Vec<_>) = parts.iter().partition(is_single);
        let skips = shards.can_skip_check(&single).await;
        for (part, is_skipped) in single.into_iter().zip(skips) {
            if !is_skipped {
                checked.push(part);
            }
        }

        let checks = checked
            .into_iter()
            .map(|part| self.coordinate(layout, part.clone(), WriteMode::DryRun, None));
        let mut total = Growth::default();
        for checked in join_all(checks).await {
            // Parts commit in any order, or fail. So a part that shrinks frees no quota for the
            // others.
            let growth = checked?.growth;
            total = total.and(growth.map(|amount| amount.max(0)));
        }

        let quota = parts
            .first()
            .and_then(|part| shards.quota_of(&part.writes, self.quota));
        match quota {
            Some(quota) => Ok(quota.check(total)?),
            None => Ok(()),
        }
    }

    /// Returns whether this node is the replica that [`Coordination::start`] would try first for
    /// `part`, and has links to a write quorum.
    fn is_first_coordinator(&self, layout: &Layout, part: &BatchPart) -> bool {
        let node = self.router.node();
        let shard = part.shard;
        layout.replicas(shard).contains(&node)
            && layout.read_set(shard).nodes.contains(&node)
            && has_write_quorum(self.router, layout, shard)
    }

    /// Tries the candidate replicas in turn until one of them coordinates the write, or an error
    /// forbids another attempt. `local_refusal` is the error of an attempt that was already made on
    /// this node, as the first candidate.
    async fn coordinate(
        &self,
        layout: &Layout,
        part: BatchPart,
        mode: WriteMode,
        local_refusal: Option<WriteError>,
    ) -> Result<Written, WriteError> {
        if !layout.is_assigned() {
            return Err(WriteError::NoLayout);
        }

        let start = |layout: &Layout| {
            let candidates = candidates(layout, part.shard, |nodes| self.router.nearest(nodes));
            Coordination::start(candidates, &layout.read_set(part.shard).nodes)
        };
        let (mut coordination, mut effect) = start(layout);
        if let Some(error) = local_refusal {
            effect = coordination.step(WriteAttempt::Local(Err(error)));
        }

        // The state machine learns only whether an attempt succeeded, so the coordinator's report
        // is kept here.
        let mut written = Written::default();
        let mut layout = Cow::Borrowed(layout);
        let mut lag = LayoutLag::default();
        loop {
            let attempt = match effect {
                Effect::Ask(node) if node == self.router.node() => {
                    let result = self.write_here(&layout, part.clone(), mode).await;
                    WriteAttempt::Local(result.map(|reported| written = reported))
                }
                Effect::Ask(node) => match self.write_at(node, &layout, &part, mode).await {
                    Ok(result) => WriteAttempt::Remote(result.map(|reported| written = reported)),
                    Err(error) => WriteAttempt::NoAnswer(error),
                },
                Effect::Answer(result) => {
                    if result == Err(WriteError::NotHere) && lag.backoff().await {
                        layout = Cow::Owned(self.router.layout());
                        (coordination, effect) = start(&layout);
                        continue;
                    }
                    return result
                        .map(|()| written)
                        .inspect_err(|error| self.router.counts().write_failed(error));
                }
            };
            effect = coordination.step(attempt);
        }
    }

    async fn write_at(
        &self,
        node: NodeId,
        layout: &Layout,
        part: &BatchPart,
        mode: WriteMode,
    ) -> Result<Result<Written, WriteError>, RequestError> {
        let version = layout.version().number;
        let writes = part.writes.iter().map(WireWrite::of).collect();
        let quota = self.quota;
        let message = match mode {
            WriteMode::Commit {
                wants_item_versions,
            } => Message::Coordinate {
                version,
                writes,
                wants_item_versions,
                quota,
            },
            WriteMode::DryRun => Message::Check {
                version,
                writes,
                quota,
            },
        };

        let answer =
            self.router
                .ask_within(node, &message, Duration::from_secs(COORDINATE_TIMEOUT_S));
        match WriteAnswer::decode(&answer.await?) {
            Ok(WriteAnswer(result)) => Ok(result),
            Err(_) => Ok(Err(WriteError::Unknown(UnknownCause::Remote))),
        }
    }

    /// Coordinates a write at the local replica. The write may come from this node's client, or may
    /// have been forwarded by another node.
    pub async fn write_here(
        &self,
        layout: &Layout,
        part: BatchPart,
        mode: WriteMode,
    ) -> Result<Written, WriteError> {
        let BatchPart { shard, writes } = part;
        if !has_write_quorum(self.router, layout, shard) {
            return Err(WriteError::NoCoordinator);
        }
        let mut plan = write_plan(layout, self.router.node(), shard)?;
        plan.quota = self.quota;

        match mode {
            WriteMode::Commit {
                wants_item_versions,
            } => {
                plan.wants_item_versions = wants_item_versions;
                let item_versions = self.router.shards().write(shard, writes, plan).await?;
                Ok(Written {
                    item_versions,
                    ..Written::default()
                })
            }
            WriteMode::DryRun => {
                let growth = self.router.shards().check(shard, writes, plan).await?;
                Ok(Written {
                    growth,
                    ..Written::default()
                })
            }
        }
    }
}

/// Returns whether this node has links to a write quorum of the shard in every live layout version.
/// Always `true` if this node is the only replica.
pub fn has_write_quorum(router: &Router, layout: &Layout, shard: ShardIndex) -> bool {
    router.is_sole(layout, shard)
        || reaches_write_quorum(layout, router.node(), shard, &router.peers().links())
}
