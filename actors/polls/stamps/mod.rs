//! Checks a subscriber's stamps, and gives it new ones. See `docs/design/history.md`.
//!
//! ```text
//! mod.rs      the shell: collects what this node has heard, and asks the replicas
//! core.rs     when to ask, what the subscriber is told, and what the next stamp names
//! verdict.rs  whether the replicas of one shard still have all that one stamp covers
//! held.rs     the stamps that a subscriber has brought
//! ```

mod core;
mod decision;
mod held;
#[cfg(test)]
mod tests;

pub(crate) use self::core::Gaps;

use self::core::{Contact, Contacts, StampCore, may_hide_a_loss, with_progress};
use self::decision::{ReplicaReport, ReplicaReports};
use futures_util::stream::{FuturesUnordered, StreamExt};
use std::sync::Arc;
use troupe_base::ids::NodeId;
use troupe_causality::HistoryStamp;
use troupe_control::layout::{Layout, ShardSet};
use troupe_quorum::ReadError;
use troupe_quorum::history::HeardMark;
use troupe_quorum::message::HistoryQuery;
use troupe_quorum::router::Router;

/// Keeps the stamp of one subscriber up to date.
pub struct StampKeeper {
    router: Arc<Router>,
    core: StampCore,
    /// Earlier answers of peers may be from before a rollback.
    since: HeardMark,
}

/// A stamp that covers all that was read from or written to `shards` before this call.
///
/// # Errors
/// [`ReadError::Unavailable`].
pub async fn fresh_stamp(
    router: &Arc<Router>,
    shards: ShardSet,
) -> Result<HistoryStamp, ReadError> {
    let mut keeper = StampKeeper::new(router, shards);
    keeper.ask_next_time();
    keeper.renew().await
}

impl StampKeeper {
    /// For a subscriber of `shards`. Create it before the first read.
    pub(crate) fn new(router: &Arc<Router>, shards: ShardSet) -> StampKeeper {
        StampKeeper {
            router: Arc::clone(router),
            core: StampCore::new(shards),
            since: router.history().mark(),
        }
    }

    /// See [`StampCore::add`].
    pub(crate) fn add(&mut self, shards: ShardSet, stamps: &[HistoryStamp]) {
        self.core.add(shards, stamps);
    }

    /// See [`StampCore::ask_next_time`].
    pub(crate) fn ask_next_time(&mut self) {
        self.core.ask_next_time();
    }

    /// See [`StampCore::advance_next_time`].
    pub(crate) fn advance_next_time(&mut self) {
        self.core.advance_next_time();
    }

    /// See [`StampCore::advance`].
    pub(crate) fn advance(&mut self, stamp: &mut HistoryStamp) {
        self.core.advance(stamp);
    }

    /// See [`StampCore::take_gaps`].
    pub(crate) fn take_gaps(&mut self) -> Gaps {
        self.core.take_gaps()
    }

    /// Checks the subscriber's stamps, and returns the one for a read that has found nothing. Call
    /// it after each read, before the subscriber gets anything of that read.
    ///
    /// # Errors
    /// That of the [`Gaps`]. [`ReadError::Unavailable`].
    pub(crate) async fn renew(&mut self) -> Result<HistoryStamp, ReadError> {
        let layout = self.router.layout();
        let mut scope = self.core.begin(&layout)?;
        let mut contacts = self.contacts(scope.replicas());

        let mut reports = None;
        if let Some(query) = self.core.query(&layout, &mut scope, &contacts) {
            // Boxed, so that a waiting subscriber does not carry the memory for it.
            let answers = Box::pin(self.ask(&layout, scope.replicas(), query)).await;
            for proof in self.core.check(&layout, &answers)? {
                self.router.history().report_rollback(&proof);
            }
            contacts = self.contacts(scope.replicas());
            reports = Some(answers);
        }

        let now = self.router.shards().time().now().earliest;
        let finished = self
            .core
            .finish(&layout, scope, &contacts, reports.as_ref(), now);
        Ok(finished?)
    }

    /// Passes on the outcome of a read, but checks the stamps first if it [`may_hide_a_loss`].
    pub(crate) async fn loss_before_expiry<T>(
        &mut self,
        read: Result<T, ReadError>,
    ) -> Result<T, ReadError> {
        if read.as_ref().is_err_and(may_hide_a_loss) {
            self.renew().await?;
        }
        read
    }

    /// Extends a stamp that was just renewed over a snapshot that this node has taken since.
    pub(crate) fn with_own_progress(&self, stamp: HistoryStamp) -> HistoryStamp {
        let last = self.router.shards().store().timelines().last_change();
        with_progress(stamp, self.router.node(), last)
    }

    /// What this node knows of each of `replicas` now.
    fn contacts(&self, replicas: &[NodeId]) -> Contacts {
        let history = self.router.history();
        let contact = |node: &NodeId| Contact {
            answered: history.last_change(*node, self.since),
            shown: history.last_shown(*node),
            is_reachable: self.router.is_reachable(*node),
        };
        replicas.iter().map(|node| (*node, contact(node))).collect()
    }

    /// Asks all replicas. It gives up on a slow one only if the others show that nothing is lost.
    async fn ask(
        &self,
        layout: &Layout,
        replicas: &[NodeId],
        query: HistoryQuery,
    ) -> ReplicaReports {
        let query = &query;
        let router = &*self.router;
        let nodes = router.nearest(replicas);
        let mut hedge_delay = std::pin::pin!(tokio::time::sleep(router.hedge_delay(&nodes)));
        let ask = |node| async move { (node, router.history_of(node, query).await) };
        let mut pending: FuturesUnordered<_> = nodes.into_iter().map(ask).collect();

        let mut reports = ReplicaReports::new();
        let mut is_late = false;
        while !(pending.is_empty() || (is_late && self.core.are_enough(layout, &reports))) {
            tokio::select! {
                biased;
                answer = pending.next() => if let Some((node, Some(answer))) = answer {
                    let covered = query.changes.iter().copied().zip(answer.covered).collect();
                    reports.insert(node, ReplicaReport { complete: answer.complete, covered });
                },
                () = &mut hedge_delay, if !is_late => is_late = true,
            }
        }
        reports
    }
}
