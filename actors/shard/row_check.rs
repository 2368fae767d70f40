//! The row check: a replica treats an absent row as deleted only after it has verified that it lost
//! no rows.
//!
//! ```text
//! first request that ─▶ the queue waits ─▶ check on a reader ───────┬─ nothing is missing ───────────────┬─▶ the queue resumes
//! relies on a segment                                               └─ rows are missing ─▶ store repair ─┘
//! ```
//!
//! The shard clock declares an absent value dead. That is wrong for rows that the disk lost while
//! the store was closed, and a read, merge or write that relies on it spreads the loss. So before a
//! segment of a shard with other replicas is first used, its items are checked against their stored
//! count and digest. Until then the replica returns nothing of it.
//!
//! A shard without other replicas cannot spread a loss, so its requests wait for no check. A shard
//! that was empty when the store was opened needs none.

use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, MutexGuard};
use tokio::sync::Semaphore;
use troupe_base::ids::ShardIndex;
use troupe_base::limits::{ROW_CHECKS_MAX, SHARD_COUNT};
use troupe_base::lock;
use troupe_store::integrity::row_check::{
    CheckDepth, Findings, Repair, check, check_some, plan_repair,
};
use troupe_store::readers::Readers;
use troupe_store::segments::SegmentSet;
use troupe_store::{Store, StoreError};

/// Whether other nodes hold replicas of a shard.
pub type HasPeers = Arc<dyn Fn(ShardIndex) -> bool + Send + Sync>;

/// Runs the row checks of a node's shards, and remembers which segments have passed.
pub(super) struct RowChecker {
    has_peers: HasPeers,
    /// By shard: whether all segments are verified. Every request reads it, so it lies apart from
    /// the state that shards write to.
    is_verified: Box<[AtomicBool]>,
    /// By shard.
    verified: Box<[Mutex<SegmentSet>]>,
    readers: Readers,
    permits: Semaphore,
}

impl RowChecker {
    pub(super) fn new(has_peers: HasPeers, readers: Readers) -> RowChecker {
        let is_verified = (0..SHARD_COUNT).map(|_| AtomicBool::new(false)).collect();
        let verified = (0..SHARD_COUNT).map(|_| Mutex::default()).collect();
        RowChecker {
            has_peers,
            is_verified,
            verified,
            readers,
            permits: Semaphore::new(ROW_CHECKS_MAX),
        }
    }

    /// Those of the segments that have to be verified before they are used. `segments` is called
    /// only shortly after a start.
    pub(super) fn due(
        &self,
        shard: ShardIndex,
        segments: impl FnOnce() -> SegmentSet,
    ) -> SegmentSet {
        if self.is_verified[shard.index()].load(Ordering::Acquire) || !(self.has_peers)(shard) {
            return SegmentSet::NONE;
        }
        segments().without(*self.verified(shard))
    }

    /// After a loss, call this only once the loss has been published.
    pub(super) fn set_verified(&self, shard: ShardIndex, segments: SegmentSet) {
        let mut verified = self.verified(shard);
        *verified = verified.and(segments);
        self.is_verified[shard.index()].store(*verified == SegmentSet::ALL, Ordering::Release);
    }

    /// Checks segments on this thread. Returns whether all of them are intact.
    pub(super) fn verify_here(
        &self,
        store: &dyn Store,
        shard: ShardIndex,
        segments: SegmentSet,
    ) -> bool {
        let findings = check(store, shard, segments, CheckDepth::Items).unwrap_or_default();
        self.set_verified(shard, findings.intact());
        findings.intact() == segments
    }

    /// Like [`RowChecker::verify_here`], on the pool of readers.
    pub(super) async fn verify(
        self: &Arc<Self>,
        store: Arc<dyn Store>,
        shard: ShardIndex,
        segments: SegmentSet,
    ) -> bool {
        let checker = Arc::clone(self);
        self.run(shard, move || {
            Ok(checker.verify_here(&*store, shard, segments))
        })
        .await
        .unwrap_or(false)
    }

    /// Checks the next few of `segments` with their rows in the index. Returns the findings, and
    /// whether the shard needs a repair.
    pub(super) async fn verify_some(
        &self,
        store: Arc<dyn Store>,
        shard: ShardIndex,
        segments: SegmentSet,
    ) -> (Findings, bool) {
        let checked = self
            .run(shard, move || {
                check_some(&*store, shard, segments, CheckDepth::Index)
            })
            .await;
        let Some(findings) = checked else {
            let findings = Findings {
                checked: segments,
                ..Findings::default()
            };
            return (findings, true);
        };

        self.set_verified(shard, findings.intact());
        if !findings.lacking.is_empty() && !(self.has_peers)(shard) {
            log::warn!("items of shard {shard} are missing or damaged: run `troupe repair scrub`");
        }

        // A segment in use differs from its sum for a moment when a damaged row is replaced.
        let lacks_rows = !self.due(shard, || findings.lacking).is_empty();
        (findings, lacks_rows || !findings.misfiled.is_empty())
    }

    /// Checks a whole shard, and returns its repair if it needs one. A shard that cannot be read
    /// counts as missing an unknown part. A shard without other replicas keeps its clock, because
    /// nothing can come back.
    pub(super) async fn plan_repair(
        &self,
        store: Arc<dyn Store>,
        shard: ShardIndex,
    ) -> Option<Repair> {
        let has_peers = (self.has_peers)(shard);
        let planned = self
            .run(shard, move || plan_repair(&*store, shard, has_peers))
            .await;
        let repair = planned.unwrap_or(Some(Repair {
            is_loss: true,
            writes: Vec::new(),
        }))?;

        if repair.is_loss {
            log::error!(
                "shard {shard} lacks rows: it is compared with its other replicas, if it has any"
            );
        } else {
            log::warn!(
                "the disk lost rows of partitions in shard {shard}: they are rebuilt from the items"
            );
        }

        Some(Repair {
            is_loss: repair.is_loss && has_peers,
            ..repair
        })
    }

    /// `None` after an error, which it logs.
    async fn run<T: Send + 'static>(
        &self,
        shard: ShardIndex,
        work: impl FnOnce() -> Result<T, StoreError> + Send + 'static,
    ) -> Option<T> {
        // The semaphore is never closed.
        let _permit = self.permits.acquire().await;
        let outcome = self.readers.run(work).await.and_then(|outcome| outcome);
        outcome
            .inspect_err(|error| {
                log::error!("shard {shard} cannot be checked for missing rows: {error}");
            })
            .ok()
    }

    fn verified(&self, shard: ShardIndex) -> MutexGuard<'_, SegmentSet> {
        lock(&self.verified[shard.index()])
    }
}
