//! Enforces the quotas of access keys and users (temporary credentials), on the node that receives
//! a write.
//!
//! ```text
//! count what the caller stores ─▶ reserve what the write may add ─▶ the coordinator checks the real growth
//! (only if room is short)         (until the next count)            (against the quota sent with the write)
//! ```
//!
//! No usage record is stored for a user, so an idle user costs nothing. Instead, usage is counted
//! on demand from the index rows of the partitions under the user's prefix.

mod core;

pub use self::core::{CallerQuotas, QuotaScope, WriteDemand};

use self::core::{PerScope, Recount, ScopeCount, ScopeUsage};
use crate::totals;
use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::{Duration, Instant};
use tokio::sync::OwnedMutexGuard;
use troupe_base::clock::monotonic_now;
use troupe_base::limits::{QUOTA_SCOPES_MAX, SHARD_COUNT, WRITE_TIMEOUT_S};
use troupe_base::lock;
use troupe_base::request_context::{current_tenant, for_tenant};
use troupe_quorum::router::Router;
use troupe_shard::Quota;
use troupe_store::totals::Growth;

/// This node's usage estimates for all quota scopes (the sets of partitions that quotas apply to).
#[derive(Default)]
pub(crate) struct QuotaScopes {
    /// One table each for access keys, users and buckets. The bucket table tracks only writes in
    /// flight, because the shards count a bucket's stored usage.
    tables: PerScope<ScopeTable>,
}

/// Room reserved for one write in the quotas of its access key, user and bucket.
///
/// If the reservation is dropped without a call to `end`, the write's outcome is unknown, and the
/// room counts as used.
#[must_use]
pub struct QuotaReservation {
    router: Arc<Router>,
    scopes: PerScope<Option<Arc<TrackedScope>>>,
    reserved: Growth,
    quota: Quota,
}

#[derive(Default)]
struct ScopeTable(Mutex<BTreeMap<Arc<QuotaScope>, Arc<TrackedScope>>>);

struct TrackedScope {
    scope: Arc<QuotaScope>,
    created: Instant,
    /// The usage estimate. The lock order across scopes is access key, then user, then bucket.
    usage: Mutex<ScopeUsage>,
    /// Locked while a count runs, so that the scope has only one count at a time.
    counting: Arc<tokio::sync::Mutex<()>>,
}

impl QuotaScopes {
    /// Reserves quota for a write, recounting the caller's usage first if necessary. See
    /// [`super::Replicas::reserve`].
    pub(crate) async fn reserve(
        &self,
        router: &Arc<Router>,
        caller: &CallerQuotas,
        demand: WriteDemand,
    ) -> QuotaReservation {
        let tables = &self.tables;
        let whole_bucket = || QuotaScope::of_prefix(caller.bucket, "");
        let bucket_quota = router.shards().quota(caller.bucket);
        let scopes = PerScope {
            key: caller.key.as_ref().map(|(scope, _)| tables.key.get(scope)),
            user: caller
                .user
                .as_ref()
                .map(|(scope, _)| tables.user.get(scope)),
            bucket: bucket_quota.map(|_| tables.bucket.get(&whole_bucket())),
        };
        let quotas = |usage| {
            let bucket = router.shards().quota(caller.bucket).unwrap_or_default();
            caller.quotas(
                bucket,
                usage,
                demand.factor,
                router.shards().store().free_bytes(),
            )
        };

        // Recount the scopes of the access key and the user if necessary. The write may wait for
        // the key's count, so the usage is read again before the decision about the user's count.
        let usage = || {
            let of_scope = |scope: &Option<Arc<TrackedScope>>| Some(*scope.as_ref()?.usage());
            scopes.each_ref().map(|it| of_scope(it).unwrap_or_default())
        };
        let nodes = router.layout().version().roles.len();
        let growth = demand.growth;
        let grows = growth != Growth::default();
        if grows && let Some(scope) = &scopes.key {
            let usage = usage();
            let has_credit = usage.key.has_credit(quotas(usage).key, growth, nodes);
            scope.count_if_due(router, usage.key, has_credit).await;
        }
        if grows && let Some(scope) = &scopes.user {
            let usage = usage();
            let has_credit = usage.user.has_credit(quotas(usage).user, growth, nodes);
            scope.count_if_due(router, usage.user, has_credit).await;
        }

        // Keep all scopes locked until the room is reserved, so that no other write gets the same
        // room.
        let locked = scopes
            .each_ref()
            .map(|scope| scope.as_deref().map(TrackedScope::usage));
        let usage = locked
            .each_ref()
            .map(|usage| usage.as_deref().copied().unwrap_or_default());
        let quota = quotas(usage).combined();
        let reserved = demand.within(quota);
        for mut usage in locked.into_values().flatten() {
            usage.begin_write(reserved);
        }

        QuotaReservation {
            router: Arc::clone(router),
            scopes,
            reserved,
            quota,
        }
    }

    /// Recounts the usage in an access key's scope, unless the scope is known to be large. See
    /// [`super::Replicas::recount_key`].
    pub(crate) async fn recount_key(&self, router: &Arc<Router>, scope: &QuotaScope) {
        let scope = self.tables.key.get(scope);
        let counts_begun = scope.usage().counts_begun();
        scope.count_after(router, counts_begun).await;
    }

    /// Returns the bytes stored in an access key's scope according to the last count. See
    /// [`super::Replicas::stored_bytes_of_key`].
    pub(crate) fn stored_bytes_of_key(&self, router: &Arc<Router>, scope: &QuotaScope) -> u64 {
        let scope = self.tables.key.get(scope);
        let usage = *scope.usage();
        if usage.recount(scope.now_ms(), usage.has_changed()) != Recount::NotYet {
            scope.count_in_background(router);
        }
        usage.counted().bytes.unsigned_abs()
    }
}

impl QuotaReservation {
    /// Returns the quota to send with the write. The coordinating replica checks the write's real
    /// growth against it.
    pub fn quota(&self) -> Quota {
        self.quota
    }

    /// Returns whether the write was made with temporary credentials.
    pub fn is_of_user(&self) -> bool {
        self.scopes.user.is_some()
    }

    /// Releases the reservation once the write's outcome is known. If `is_stored` is set, the
    /// reserved room counts as used until the next count. Pass `false` only if the write will
    /// certainly never be stored.
    pub fn end(mut self, is_stored: bool) {
        let reserved = std::mem::take(&mut self.reserved);
        for scope in self.scopes.each_ref().into_values().flatten() {
            scope.usage().end_write(reserved, is_stored);
        }
    }
}

impl Drop for QuotaReservation {
    /// Keeps the room reserved for another `WRITE_TIMEOUT_S`, and then counts it as used. A write
    /// continues after its client disconnects, so a count that starts earlier could miss the write.
    fn drop(&mut self) {
        if self.reserved != Growth::default() {
            let scopes = std::mem::take(&mut self.scopes);
            let reserved = self.reserved;
            self.router.spawn(async move {
                tokio::time::sleep(Duration::from_secs(WRITE_TIMEOUT_S)).await;
                for scope in scopes.into_values().flatten() {
                    scope.usage().end_write(reserved, true);
                }
            });
        }
    }
}

impl ScopeTable {
    fn get(&self, scope: &QuotaScope) -> Arc<TrackedScope> {
        let mut table = lock(&self.0);
        if let Some(tracked) = table.get(scope) {
            return Arc::clone(tracked);
        }
        if table.len() >= QUOTA_SCOPES_MAX {
            table.retain(|_, tracked| Arc::strong_count(tracked) > 1);
        }

        let tracked = Arc::new(TrackedScope {
            scope: Arc::new(scope.clone()),
            created: monotonic_now(),
            usage: Mutex::default(),
            counting: Arc::default(),
        });
        table.insert(Arc::clone(&tracked.scope), Arc::clone(&tracked));
        tracked
    }
}

impl TrackedScope {
    fn usage(&self) -> MutexGuard<'_, ScopeUsage> {
        lock(&self.usage)
    }

    fn now_ms(&self) -> u64 {
        let age = monotonic_now().saturating_duration_since(self.created);
        u64::try_from(age.as_millis()).unwrap_or(u64::MAX)
    }

    /// Recounts the scope if `usage` is out of date, or if `has_credit` is false (this node has too
    /// little room to admit the write without a count).
    ///
    /// Waits for the count if it is the first, or if credit is short and the scope is small.
    /// Otherwise the count runs in the background.
    async fn count_if_due(
        self: &Arc<Self>,
        router: &Arc<Router>,
        usage: ScopeUsage,
        has_credit: bool,
    ) {
        match usage.recount(self.now_ms(), !has_credit) {
            Recount::NotYet => {}
            Recount::InBackground => self.count_in_background(router),
            Recount::BeforeTheWrite => self.count_after(router, usage.counts_begun()).await,
        }
    }

    fn count_in_background(self: &Arc<Self>, router: &Arc<Router>) {
        if let Ok(guard) = Arc::clone(&self.counting).try_lock_owned() {
            router.spawn(for_tenant(
                current_tenant(),
                Arc::clone(self).count(Arc::clone(router), guard),
            ));
        }
    }

    /// Waits for a new count of the scope. `counts_begun` is the number of counts that had started
    /// when the caller read the usage. If another count has started since, that count is enough, so
    /// concurrent writes share one count. Does not count a scope that is known to be large.
    async fn count_after(self: &Arc<Self>, router: &Arc<Router>, counts_begun: u64) {
        let guard = Arc::clone(&self.counting).lock_owned().await;
        let usage = *self.usage();
        if usage.counts_begun() == counts_begun
            && usage.recount(self.now_ms(), true) == Recount::BeforeTheWrite
        {
            if let delay_ms @ 1.. = usage.delay_left_ms(self.now_ms()) {
                tokio::time::sleep(Duration::from_millis(delay_ms)).await;
            }
            // Count in a separate task, which continues if the client disconnects. The task fails
            // only if the node shuts down.
            let count = Arc::clone(self).count(Arc::clone(router), guard);
            let _ = router.spawn(for_tenant(current_tenant(), count)).await;
        }
    }

    async fn count(self: Arc<Self>, router: Arc<Router>, _guard: OwnedMutexGuard<()>) {
        self.usage().begin_count();

        // A prefix is counted from the index rows of its partitions. The totals of whole buckets
        // are in memory, and are requested together.
        let mut count = ScopeCount::default();
        let mut buckets = Vec::new();
        for (bucket, partitions) in &self.scope.0 {
            if partitions.is_all() {
                buckets.push(*bucket);
                continue;
            }
            let found = totals::of_range(&router, *bucket, &partitions.range(), u64::MAX).await;
            count.stored = count.stored.and(found.stored);
            count.scanned += found.partitions;
            count.is_partial |= found.shards.len() < SHARD_COUNT;
        }

        if !buckets.is_empty() {
            let found = totals::collect(&router, &buckets).await;
            count.stored = found
                .held
                .into_values()
                .map(Growth::from)
                .fold(count.stored, Growth::and);
            count.is_partial |= found.shards.len() < SHARD_COUNT;
        }

        self.usage().end_count(self.now_ms(), count);
    }
}
