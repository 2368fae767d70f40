//! A request's permission to access a bucket, or a prefix of its partition keys. The permission is
//! checked when the request arrives, and again after every wait.
//!
//! Handlers can obtain partitions and ranges of partition keys only from a [`Grant`], so no handler
//! can omit the prefix check. The grant records which partitions it has returned, and a later check
//! fails if the permission no longer covers all of them.

use super::error::ApiError;
use super::k2v::listing::Listing;
use super::limits::GRANT_CHECK_INTERVAL;
use super::requester::{Requester, may_count};
use crate::budget::{BudgetOwner, Share};
use crate::call::{Access, Call};
use crate::edge::{Credential, Purpose, ShareUsedUp};
use crate::rate::{Allowance, Traffic};
use futures_util::future::OptionFuture;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::Duration;
use troupe_base::ids::{BucketId, Partition, PartitionKey};
use troupe_base::lock;
use troupe_base::process::cluster_now;
use troupe_control::{
    AccessKey, Bucket, Control, ControlSnapshot, KeyId, Limits, PartitionScope, Quotas,
};
use troupe_data_plane::UserRevocations;
use troupe_data_plane::quota::{CallerQuotas, QuotaScope};
use troupe_store::range::KeyRange;

/// A request's permission to read or write a bucket. It records which partitions the request
/// accesses, so that the permission can be checked again later. Clones share that record, even
/// across threads.
#[derive(Debug, Clone)]
pub struct Grant {
    terms: Arc<GrantTerms>,
}

#[derive(Debug)]
struct GrantTerms {
    requester: Requester,
    /// The access key's rate and storage limits at the time when the request was authorised.
    key_limits: Limits,
    bucket: BucketId,
    access: Access,
    /// The partitions on which `access` was permitted when the request was authorised.
    scope: PartitionScope,
    /// The partitions that the requester could read when the request was authorised, or `None`
    /// without read permission. Used by writes that also read.
    read_scope: Option<PartitionScope>,
    /// Whether the request is a write that also reads.
    also_reads: AtomicBool,
    /// The smallest scope that covers everything that the request has accessed, or `None` before
    /// the first access. A permission covers all these accesses exactly if it covers this scope.
    used: Mutex<Option<PartitionScope>>,
}

impl Grant {
    /// Resolves the bucket `name` for `requester`, and checks that the credentials are valid and
    /// permit `access` to that bucket.
    pub fn new(
        control: &ControlSnapshot,
        requester: &Requester,
        name: &str,
        access: Access,
    ) -> Result<Grant, ApiError> {
        let key = requester.live_key(control)?;
        let is_delegated = |bucket: &&Bucket| {
            requester
                .policy
                .as_deref()
                .is_none_or(|policy| policy.bucket_id(control, key) == Some(bucket.id))
        };
        let bucket = control.resolve_bucket(name, key).filter(is_delegated);
        Grant::on(bucket, requester, key, access)
    }

    /// Returns a grant for the same requester and bucket with the permission `access`. If `access`
    /// differs from this grant's permission, it is checked against `control`.
    pub(super) fn for_access(
        &self,
        control: &ControlSnapshot,
        access: Access,
    ) -> Result<Grant, ApiError> {
        if access == self.terms.access {
            return Ok(self.clone());
        }
        let requester = &self.terms.requester;
        Grant::on(
            control.bucket(self.bucket()),
            requester,
            requester.live_key_in(control, Some(self.bucket()))?,
            access,
        )
    }

    fn on(
        bucket: Option<&Bucket>,
        requester: &Requester,
        key: &AccessKey,
        access: Access,
    ) -> Result<Grant, ApiError> {
        let scope = requester.authorise(key, bucket, access)?;
        let bucket = bucket.ok_or(ApiError::Forbidden { needed: access })?.id;
        let read_scope = match access {
            Access::Read => Some(scope.clone()),
            Access::Write => requester.scope(key, bucket, Access::Read),
        };
        Ok(Grant::of(
            requester.clone(),
            key.limits,
            bucket,
            access,
            scope,
            read_scope,
        ))
    }

    /// Creates a grant that permits everything, for testing parsers without a control plane. It
    /// belongs to no access key, so [`Grant::check`] fails for it.
    #[cfg(test)]
    pub(crate) fn unrestricted(bucket: BucketId) -> Grant {
        let requester = Requester::unknown();
        Grant::of(
            requester,
            Limits::default(),
            bucket,
            Access::Write,
            PartitionScope::ALL,
            Some(PartitionScope::ALL),
        )
    }

    fn of(
        requester: Requester,
        key_limits: Limits,
        bucket: BucketId,
        access: Access,
        scope: PartitionScope,
        read_scope: Option<PartitionScope>,
    ) -> Grant {
        let also_reads = AtomicBool::new(false);
        let used = Mutex::new(None);
        Grant {
            terms: Arc::new(GrantTerms {
                requester,
                key_limits,
                bucket,
                access,
                scope,
                read_scope,
                also_reads,
                used,
            }),
        }
    }

    pub(crate) fn key(&self) -> KeyId {
        self.terms.requester.key
    }

    pub(super) fn access(&self) -> Access {
        self.terms.access
    }

    /// Returns the identity that signed the request.
    pub(crate) fn requester(&self) -> &Requester {
        &self.terms.requester
    }

    /// Returns the id of the bucket to which the name in the request resolved.
    pub(crate) fn bucket(&self) -> BucketId {
        self.terms.bucket
    }

    pub(super) fn allowance(&self) -> Allowance {
        self.terms.requester.allowance(self.terms.key_limits)
    }

    /// Returns the rate limits that apply to `call`. Unlike [`Grant::allowance`], classifies polls
    /// and watches as poll traffic.
    pub(super) fn allowance_for(&self, call: Call) -> Allowance {
        let traffic = if call.is_poll() {
            Traffic::Polls
        } else {
            Traffic::Calls
        };
        Allowance {
            traffic,
            ..self.allowance()
        }
    }

    /// Waits until a revocation or a control-plane change makes [`Grant::check`] fail, and returns
    /// that error.
    pub(super) async fn ended(&self, control: &Control) -> ApiError {
        let mut changes = control.changes();
        loop {
            let revoked = self.requester().revocations().map(UserRevocations::changed);
            if let Err(error) = self.check(control) {
                return error;
            }
            tokio::select! {
                biased;
                // `changed` cannot fail, because `control` holds the sender.
                _ = changes.changed() => {}
                Some(()) = OptionFuture::from(revoked) => {}
            }
            tokio::time::sleep(GRANT_CHECK_INTERVAL).await;
        }
    }

    /// Returns the tenant and the request to which the request's memory is charged.
    pub(super) fn budget_owner(&self) -> BudgetOwner {
        self.terms.requester.budget_owner()
    }

    /// Marks the request as authenticated, and charges it to its tenant's share of the connection
    /// slots. Also registers this grant with the connection, which aborts a request that keeps
    /// waiting for its client after the grant has become invalid.
    pub(super) fn claim(&self, purpose: Purpose) -> Result<(), ApiError> {
        let requester = &self.terms.requester;
        let Some(request) = requester.request() else {
            return Ok(());
        };
        let terms = Arc::clone(&self.terms);
        request
            .claim(requester.tenant(), purpose, Some(terms))
            .map_err(|ShareUsedUp| ApiError::ShareUsedUp)
    }

    /// Charges `count` extra connection slots to the tenant, until the returned share is dropped.
    /// Returns `None` if the request has no connection.
    pub(super) fn weigh(&self, purpose: Purpose, count: usize) -> Result<Option<Share>, ApiError> {
        let requester = &self.terms.requester;
        let share = requester
            .request()
            .map(|request| request.weigh(requester.tenant(), purpose, count));
        share
            .transpose()
            .map_err(|ShareUsedUp| ApiError::ShareUsedUp)
    }

    /// Returns the storage quotas of the access key and of the user that apply to this request.
    /// Returns `None` if only the bucket's quota can apply.
    pub(super) fn quotas(&self, control: &Control) -> Option<CallerQuotas> {
        let policy = self.terms.requester.policy.as_deref();
        let key_max = self.terms.key_limits.stored_bytes;
        if policy.is_none() && key_max.is_none() {
            return None;
        }

        let control = control.snapshot();
        let bucket = self.bucket();
        let access_key = control.key_by_id(self.key())?;
        let key = key_max.map(|max| (QuotaScope::of_key(access_key), max.get()));

        // A user is limited by its own quota, or by its share of the key's or the bucket's quota.
        // In both cases the usage is measured by prefix, even if the policy has a subject, because
        // an item does not record its writer.
        let has_share = key.is_some() || control.bucket(bucket)?.quotas != Quotas::default();
        let user = policy.filter(|policy| has_share || policy.stored_bytes.is_some());
        let is_counted = may_count(access_key, bucket, &self.terms.scope);
        let has_neighbours = is_counted && user.is_some_and(|policy| !policy.prefix().is_empty());
        let user = user.map(|policy| {
            let scope = is_counted.then(|| QuotaScope::new(bucket, self.terms.scope.clone()));
            (
                scope.unwrap_or_default(),
                policy.stored_bytes.map(u64::from),
            )
        });

        (key.is_some() || user.is_some()).then_some(CallerQuotas {
            bucket,
            key,
            user,
            has_neighbours,
        })
    }

    /// Returns `wait`, capped at the time that remains until the presigned URL or the temporary
    /// credentials expire.
    pub(crate) fn shorten(&self, wait: Duration) -> Duration {
        let left = |end_s: u64| {
            Duration::from_millis(end_s.saturating_mul(1000).saturating_sub(cluster_now().0))
        };
        self.requester()
            .expiries_s()
            .map(left)
            .fold(wait, Duration::min)
    }

    /// Validates the partition key `key`, checks that the grant covers it, and returns the
    /// partition.
    ///
    /// # Errors
    /// 400 for an invalid key, and 403 for a key outside the permitted prefix.
    pub fn partition(&self, key: &str) -> Result<Partition, ApiError> {
        let key = PartitionKey::new(key)?;
        self.admit(key.as_str())?;
        Ok(Partition::new(self.terms.bucket, key))
    }

    /// Returns the permitted partitions whose keys begin with the bytes of `asked`.
    ///
    /// # Errors
    /// 403 if there can be no such partition.
    pub(crate) fn partitions_under(&self, asked: &str) -> Result<PartitionScope, ApiError> {
        let asked = PartitionScope::Under(asked.to_owned());
        let permitted = self.terms.scope.clone().intersection(asked.clone());
        let scope = permitted.unwrap_or(asked);
        self.admit_scope(scope.clone())?;
        Ok(scope)
    }

    /// Returns the range of partition keys that `listing` selects, restricted to the permitted
    /// prefix.
    ///
    /// # Errors
    /// 403 if the listing's prefix lies outside the permitted prefix.
    pub(crate) fn partition_range(&self, listing: &Listing) -> Result<KeyRange, ApiError> {
        self.partitions_under(listing.prefix.as_deref().unwrap_or_default())?;
        Ok(listing.range_within(self.terms.scope.range())?)
    }

    /// Returns whether the requester may also read the partitions accessed so far, that is, whether
    /// [`Grant::require_read`] would succeed.
    pub(super) fn may_read(&self) -> bool {
        self.terms
            .read_scope
            .as_ref()
            .is_some_and(|scope| self.check_used(scope, Access::Read).is_ok())
    }

    /// Marks a write request as also reading. Checks the read permission for the partitions
    /// accessed so far, and requires it for all partitions accessed later.
    pub(crate) fn require_read(&self) -> Result<(), ApiError> {
        let scope = self.terms.read_scope.as_ref().ok_or(ApiError::Forbidden {
            needed: Access::Read,
        })?;
        self.terms.also_reads.store(true, Ordering::Relaxed);
        self.check_used(scope, Access::Read)
    }

    /// Checks that the grant covers the partition `key`. Records the access, so that later
    /// permission checks include it.
    pub(super) fn admit(&self, key: &str) -> Result<(), ApiError> {
        self.admit_scope(PartitionScope::One(key.to_owned()))
    }

    fn admit_scope(&self, accessed: PartitionScope) -> Result<(), ApiError> {
        let GrantTerms {
            access,
            scope,
            read_scope,
            also_reads,
            ..
        } = &*self.terms;
        check_covered(&accessed, scope, *access)?;
        if let Some(scope) = read_scope
            && also_reads.load(Ordering::Relaxed)
        {
            check_covered(&accessed, scope, Access::Read)?;
        }

        match &mut *self.used() {
            Some(used) => used.widen_to(&accessed),
            used @ None => *used = Some(accessed),
        }
        Ok(())
    }

    /// Checks again, with the newest control-plane snapshot and the current time, that the
    /// credentials are valid and permit all partitions that the request has accessed.
    pub(crate) fn check(&self, control: &Control) -> Result<(), ApiError> {
        let GrantTerms {
            requester,
            bucket,
            access,
            also_reads,
            ..
        } = &*self.terms;
        control.with_snapshot(|control| {
            let key = requester.live_key_in(control, Some(*bucket))?;
            let bucket = control.bucket(*bucket);
            let check =
                |access| self.check_used(&requester.authorise(key, bucket, access)?, access);
            check(*access)?;
            if also_reads.load(Ordering::Relaxed) {
                check(Access::Read)
            } else {
                Ok(())
            }
        })
    }

    fn used(&self) -> MutexGuard<'_, Option<PartitionScope>> {
        lock(&self.terms.used)
    }

    fn check_used(&self, scope: &PartitionScope, needed: Access) -> Result<(), ApiError> {
        if scope.is_all() {
            return Ok(());
        }
        self.used()
            .as_ref()
            .map_or(Ok(()), |used| check_covered(used, scope, needed))
    }
}

impl Credential for GrantTerms {
    fn is_valid(self: Arc<Self>, control: &Control) -> bool {
        Grant { terms: self }.check(control).is_ok()
    }
}

fn check_covered(
    accessed: &PartitionScope,
    permitted: &PartitionScope,
    needed: Access,
) -> Result<(), ApiError> {
    if permitted.covers(accessed) {
        return Ok(());
    }
    Err(ApiError::OutsidePrefix {
        needed,
        scope: permitted.clone(),
    })
}
