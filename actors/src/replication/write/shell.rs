//! Writes as any node takes them: each by itself, and batches over many shards.

use crate::ids::{NodeId, ShardIndex};
use crate::layout::Layout;
use crate::limits::COORDINATE_TIMEOUT_S;
use crate::replication::message::{Message, WireWrite, WriteAnswer, WriteRefusal};
use crate::replication::router::Router;
use crate::replication::write::core::{CoordinateError, Coordination, Effect, Outcome, candidates};
use crate::replication::write::plan::{can_be_acknowledged, write_plan};
use crate::shard::{BatchPart, ItemWrite, WriteError, WritePlan};
use crate::store::totals::Growth;
use crate::transport::{Link, Subsystem};
use bytes::Bytes;
use futures_util::future::{join, join_all};
use std::sync::Arc;
use std::time::Duration;

/// Routes writes to their coordinators.
pub(crate) struct Writer<'r> {
    router: &'r Router,
}

impl<'r> Writer<'r> {
    pub(crate) fn new(router: &'r Router) -> Writer<'r> {
        Writer { router }
    }

    /// Writes items of one shard in one transaction, at whichever replica can coordinate them.
    ///
    /// # Errors
    /// [`CoordinateError`] says what may have happened.
    pub(crate) async fn write(
        &self,
        layout: &Layout,
        shard: ShardIndex,
        writes: Arc<Vec<ItemWrite>>,
    ) -> Result<(), CoordinateError> {
        self.coordinate(layout, BatchPart { shard, writes }, None).await
    }

    /// Writes the parts of one client's batch, each as [`Writer::write`] does. What became of each, in no order.
    ///
    /// This node's shards take theirs together, and answer together: what a part costs beside its shard's work is little.
    pub(crate) async fn write_all(
        &self,
        layout: &Layout,
        parts: Vec<BatchPart>,
    ) -> Vec<Result<(), CoordinateError>> {
        let (mut here, mut elsewhere) = (Vec::with_capacity(parts.len()), Vec::new());
        for part in parts {
            match self.plan_here(layout, part.shard) {
                Some(plan) => here.push((part, plan)),
                None => elsewhere.push(self.coordinate(layout, part, None)),
            }
        }
        let of_here: Vec<BatchPart> = here.iter().map(|(part, _)| part.clone()).collect();
        let (written, mut outcomes) = join(self.router.shards().write_all(here), join_all(elsewhere)).await;
        let mut refused = Vec::new();
        for (outcome, part) in written.into_iter().zip(of_here) {
            match outcome {
                Ok(()) => outcomes.push(Ok(())),
                Err(error) => refused.push(self.after_this_node(layout, part, error)),
            }
        }
        outcomes.extend(join_all(refused).await);
        outcomes
    }

    /// Whether any part of a batch would be refused as things stand, or all of them together exceed the bucket's quota. New items of a
    /// bucket without a quota are not refused: snapshots say so, and save the way to their shards and back.
    ///
    /// # Errors
    /// As [`Writer::write`].
    pub(crate) async fn check_all(
        &self,
        layout: &Layout,
        parts: &[BatchPart],
    ) -> Result<(), CoordinateError> {
        let single = |part: &&BatchPart| {
            part.writes.len() == 1 && layout.replicas(part.shard).contains(&self.router.node())
        };
        let (single, mut asked): (Vec<_>, Vec<_>) = parts.iter().partition(single);
        let are_new = self.router.shards().take_as_new(single.iter().map(|part| &part.writes[0]));
        asked.extend(single.into_iter().zip(are_new).filter(|(_, is_new)| !is_new).map(|(part, _)| part));
        let mut growths = vec![Growth::default(); asked.len()];
        let checks = asked
            .into_iter()
            .zip(&mut growths)
            .map(|(part, growth)| self.coordinate(layout, part.clone(), Some(growth)));
        join_all(checks).await.into_iter().collect::<Result<(), _>>()?;
        let Some(room) = parts.first().and_then(|part| self.router.shards().room_of(&part.writes)) else {
            return Ok(());
        };
        // Parts commit in any order, or fail: one that shrinks makes no room for the others.
        let growths = growths.into_iter().map(|growth| Growth { bytes: growth.bytes.max(0), ..growth });
        Ok(room.check(growths.fold(Growth::default(), Growth::and)).map_err(WriteError::from)?)
    }

    /// The plan of a write that this node is the first to coordinate, and can at once.
    fn plan_here(&self, layout: &Layout, shard: ShardIndex) -> Option<WritePlan> {
        let node = self.router.node();
        // As `Coordination::start` has it: this node is the nearest one.
        let is_first = layout.replicas(shard).contains(&node) && layout.read_set(shard).nodes.contains(&node);
        if !is_first || !self.router.shards().is_looked_through(shard) {
            return None;
        }
        write_plan(layout, node, shard).ok().filter(|plan| self.reaches_enough(plan))
    }

    fn reaches_enough(&self, plan: &WritePlan) -> bool {
        let node = self.router.node();
        plan.is_sole_replica(node) || can_be_acknowledged(plan, node, &self.router.peers().links())
    }

    /// With `check` nothing is written, and it receives what the part needs of the quota.
    async fn coordinate(
        &self,
        layout: &Layout,
        part: BatchPart,
        check: Option<&mut Growth>,
    ) -> Result<(), CoordinateError> {
        let (coordination, first) = self.coordination(layout, part.shard);
        self.go_on(layout, part, check, coordination, first).await
    }

    /// This node was the first to be asked, and refused.
    async fn after_this_node(
        &self,
        layout: &Layout,
        part: BatchPart,
        error: WriteError,
    ) -> Result<(), CoordinateError> {
        let (mut coordination, _) = self.coordination(layout, part.shard);
        let next = coordination.step(Outcome::Own(Err(error)));
        self.go_on(layout, part, None, coordination, next).await
    }

    fn coordination(&self, layout: &Layout, shard: ShardIndex) -> (Coordination, Effect) {
        let candidates = candidates(layout, shard, |nodes| self.router.nearest(nodes));
        Coordination::start(candidates, &layout.read_set(shard).nodes)
    }

    async fn go_on(
        &self,
        layout: &Layout,
        part: BatchPart,
        mut check: Option<&mut Growth>,
        mut coordination: Coordination,
        mut effect: Effect,
    ) -> Result<(), CoordinateError> {
        let mut body = None;
        loop {
            let node = match effect {
                Effect::Ask(node) => node,
                Effect::Answer(outcome) => {
                    self.router.counts().written(&outcome);
                    return outcome;
                }
            };
            let outcome = if node == self.router.node() {
                self.write_here(layout, part.clone(), check.as_deref_mut()).await
            } else {
                let body = body.get_or_insert_with(|| coordinate_body(layout, &part.writes, check.is_some()));
                self.write_at(node, body.clone(), check.as_deref_mut()).await
            };
            effect = coordination.step(outcome);
        }
    }

    async fn write_here(&self, layout: &Layout, part: BatchPart, check: Option<&mut Growth>) -> Outcome {
        let BatchPart { shard, writes } = part;
        // A layout that does not give this node the shard does not name it as a candidate.
        let plan =
            write_plan(layout, self.router.node(), shard).ok().filter(|plan| self.reaches_enough(plan));
        let Some(plan) = plan else { return Outcome::Refused(WriteRefusal::NotCoordinator) };
        let shards = self.router.shards();
        Outcome::Own(if let Some(check) = check {
            shards.check(shard, writes, plan).await.map(|growth| *check = growth)
        } else {
            shards.write(shard, writes, plan).await
        })
    }

    async fn write_at(&self, node: NodeId, body: Bytes, check: Option<&mut Growth>) -> Outcome {
        let deadline = Duration::from_secs(COORDINATE_TIMEOUT_S);
        let answer = self.router.peers().request(node, Link::Request, Subsystem::Replication, body, deadline);
        match answer.await.map(|answer| WriteAnswer::decode(&answer)) {
            Ok(Ok(WriteAnswer::Stored)) => Outcome::Stored,
            Ok(Ok(WriteAnswer::Fits(growth))) => match check {
                Some(check) => {
                    *check = growth;
                    Outcome::Stored
                }
                None => Outcome::Refused(WriteRefusal::Unknown),
            },
            Ok(Ok(WriteAnswer::Refused(refusal))) => Outcome::Refused(refusal),
            Ok(Err(_)) => Outcome::Refused(WriteRefusal::Unknown),
            Err(error) => Outcome::NoAnswer(error),
        }
    }
}

fn coordinate_body(layout: &Layout, writes: &[ItemWrite], is_check: bool) -> Bytes {
    let version = layout.version().number;
    let writes = writes.iter().map(WireWrite::of).collect();
    let message =
        if is_check { Message::Check { version, writes } } else { Message::Coordinate { version, writes } };
    message.encode().into()
}
