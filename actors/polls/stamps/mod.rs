//! Checks and renews subscribers' history stamps. A history stamp records the last commit of each
//! replica at the time of a subscriber's read, so that a later rollback can be detected. See
//! `actors/polls/design/commit-history.md`.
//!
//! ```text
//! mod.rs       the I/O shell: collects the progress that peers have reported, and queries the replicas
//! core.rs      when to query, what the subscriber is told, and what the next stamp contains
//! decision.rs  whether the replicas of one shard still have everything that a stamp covers
//! held.rs      the stamps that a subscriber has sent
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

/// Checks and renews one subscriber's history stamp, which detects whether the cluster has lost
/// data that the subscriber has received.
pub struct StampKeeper {
    router: Arc<Router>,
    core: StampCore,
    /// A mark taken when this keeper was created. Peer responses from before the mark are ignored,
    /// because they may predate a rollback.
    since: HeardMark,
}

/// Queries the replicas, and returns a history stamp that covers everything read from or written to
/// `shards` before this call.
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
    /// Creates a keeper for a subscriber of `shards`. Create it before the subscriber's first read,
    /// because it uses only replica responses that arrive later.
    pub(crate) fn new(router: &Arc<Router>, shards: ShardSet) -> StampKeeper {
        StampKeeper {
            router: Arc::clone(router),
            core: StampCore::new(shards),
            since: router.history().mark(),
        }
    }

    /// Adds the history stamps that the subscriber has sent for `shards`. See [`StampCore::add`].
    pub(crate) fn add(&mut self, shards: ShardSet, stamps: &[HistoryStamp]) {
        self.core.add(shards, stamps);
    }

    /// Forces the next renewal to query the replicas. See [`StampCore::ask_next_time`].
    pub(crate) fn ask_next_time(&mut self) {
        self.core.ask_next_time();
    }

    /// Makes the next stamp record that the subscriber has received data, even if the page has no
    /// items. See [`StampCore::advance_next_time`].
    pub(crate) fn advance_next_time(&mut self) {
        self.core.advance_next_time();
    }

    /// Updates a just-renewed `stamp` to record that items are sent with it. See
    /// [`StampCore::advance`].
    pub(crate) fn advance(&mut self, stamp: &mut HistoryStamp) {
        self.core.advance(stamp);
    }

    /// Returns and clears the shards whose stamps have failed their check. See
    /// [`StampCore::take_gaps`].
    pub(crate) fn take_gaps(&mut self) -> Gaps {
        self.core.take_gaps()
    }

    /// Checks the subscriber's history stamps, and returns a new stamp. Call this after each read,
    /// before the subscriber receives any of its results. The new stamp assumes that the read found
    /// nothing, so call [`StampKeeper::advance`] if items are sent with it.
    ///
    /// # Errors
    /// [`ReadError::Poll`] if the check has found [`Gaps`], or [`ReadError::Unavailable`].
    pub(crate) async fn renew(&mut self) -> Result<HistoryStamp, ReadError> {
        let layout = self.router.layout();
        let mut scope = self.core.begin(&layout)?;
        let mut contacts = self.contacts(scope.replicas());

        let mut reports = None;
        if let Some(query) = self.core.query(&layout, &mut scope, &contacts) {
            // Boxed to keep the future of a waiting subscriber small.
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

    /// Returns `read` unchanged, unless it failed with an expired marker and the subscriber's
    /// stamps show a data loss. The loss is then returned instead. See [`may_hide_a_loss`].
    pub(crate) async fn loss_before_expiry<T>(
        &mut self,
        read: Result<T, ReadError>,
    ) -> Result<T, ReadError> {
        if read.as_ref().is_err_and(may_hide_a_loss) {
            self.renew().await?;
        }
        read
    }

    /// Updates this node's entry in a just-renewed `stamp` to the node's latest commit, so that the
    /// stamp also covers a local snapshot taken after the renewal.
    pub(crate) fn with_own_progress(&self, stamp: HistoryStamp) -> HistoryStamp {
        let last = self.router.shards().store().timelines().last_change();
        with_progress(stamp, self.router.node(), last)
    }

    /// Returns what this node currently knows about each of `replicas`, without sending a request.
    fn contacts(&self, replicas: &[NodeId]) -> Contacts {
        let history = self.router.history();
        let contact = |node: &NodeId| Contact {
            answered: history.last_change(*node, self.since),
            shown: history.last_shown(*node),
            is_reachable: self.router.is_reachable(*node),
        };
        replicas.iter().map(|node| (*node, contact(node))).collect()
    }

    /// Sends `query` to all reachable `replicas` and collects their reports. Stops waiting for slow
    /// replicas after the hedge delay, but only if the reports so far show that nothing is lost.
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
