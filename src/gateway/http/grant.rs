//! A request's permission to access a bucket, or a prefix of its partition keys. The permission is
//! checked when the request arrives, and again after every wait.
//!
//! Handlers can obtain partitions and ranges of partition keys only from a [`Grant`], so no handler
//! can omit the prefix check. The grant records which partitions it has returned, and a later check
//! fails if the permission no longer covers all of them.

use super::delegation::{Policy, PolicyError};
use super::error::ApiError;
use super::k2v::listing::Listing;
use super::k2v::rules::{check_serving, check_still_open};
use super::limits::GRANT_CHECK_INTERVAL;
use super::sigv4::{Authenticated, SigV4Error};
use crate::budget::{BudgetOwner, Share};
use crate::call::{Access, Call};
use crate::edge::{Credential, Purpose, RequestHandle, ShareUsedUp};
use crate::rate::{Allowance, Traffic};
use actix_web::HttpResponse;
use actix_web::body::{BodySize, BoxBody, MessageBody};
use actix_web::http::StatusCode;
use actix_web::http::header::ETAG;
use bytes::Bytes;
use futures_util::future::OptionFuture;
use std::fmt;
use std::net::IpAddr;
use std::pin::Pin;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, MutexGuard};
use std::task::{Context, Poll};
use std::time::Duration;
use troupe_base::clock::WallMs;
use troupe_base::cluster_time::TimeUnknown;
use troupe_base::format::FormatVersion;
use troupe_base::ids::{BucketId, Partition, PartitionKey};
use troupe_base::lock;
use troupe_base::process::{cluster_now, cluster_time};
use troupe_base::tenant::Tenant;
use troupe_control::{
    AccessKey, Bucket, Control, ControlSnapshot, KeyId, Limits, PartitionScope, Quotas, Revocation,
    User,
};
use troupe_data_plane::quota::{CallerQuotas, QuotaScope};
use troupe_data_plane::{Replicas, UserRevocations};
use troupe_store::range::KeyRange;

/// The identity that signed a request: an access key, and the policy if temporary credentials were
/// used.
#[derive(Debug, Clone)]
pub struct Requester {
    pub(crate) key: KeyId,
    /// The policy from the session token, or `None` if the request was signed with the access key's
    /// own secret.
    pub(crate) policy: Option<Arc<Policy>>,
    /// The user (subject or prefix) of the temporary credentials, or `None` without temporary
    /// credentials.
    user: Option<User>,
    /// The Unix time in seconds at which the presigned URL expires, or `None` if the request is not
    /// presigned.
    url_expires_s: Option<u64>,
    tenant: Tenant,
    /// The revocations that may apply to the temporary credentials. `None` until
    /// [`Requester::fetch_revocations`] has run, and without temporary credentials.
    revocations: Option<UserRevocations>,
    /// The handle through which the request can be charged to its tenant or aborted. Set by
    /// [`Requester::of_request`].
    request: Option<RequestHandle>,
}

impl Requester {
    /// Creates the requester for a request whose signature has been verified. Fails if the session
    /// token does not contain a valid policy.
    pub fn new(
        signed: &Authenticated<KeyId>,
        control: &ControlSnapshot,
    ) -> Result<Requester, ApiError> {
        let policy = signed
            .session_token
            .as_deref()
            .map(Policy::parse)
            .transpose()?
            .map(Arc::new);

        let own = Tenant::of_key(signed.key.fingerprint());
        let key = policy.as_ref().and_then(|_| control.key_by_id(signed.key));
        let tenant = policy.as_ref().map_or(own, |policy| {
            // Identify the tenant by bucket id, because a bucket can have several names. A policy
            // whose bucket does not exist permits nothing, so the default id is harmless.
            let bucket = key.and_then(|key| policy.bucket_id(control, key));
            let bucket = bucket.map_or_default(|id| id.0);
            match &policy.subject {
                Some(subject) => own.subject(bucket, subject.as_str()),
                None => own.user(bucket, policy.prefix()),
            }
        });

        Ok(Requester {
            key: signed.key,
            user: policy.as_deref().map(Policy::user),
            policy,
            url_expires_s: signed.url_expires_s,
            tenant,
            revocations: None,
            request: None,
        })
    }

    /// Loads the revocations for the prefix and the subject of the temporary credentials, so that
    /// all later permission checks consider them. If the credentials are dated in the future, first
    /// makes sure that later revocations cover them. Does nothing without temporary credentials.
    pub(super) async fn fetch_revocations(&mut self, replicas: &Replicas, format: FormatVersion) {
        if let Some(policy) = &self.policy {
            let issued_ms = policy.issued.unwrap_or(0);
            replicas
                .record_issue_date(self.key, issued_ms, cluster_now(), format)
                .await;

            let fetch = replicas.revocations(self.key, policy.prefix_key(), policy.subject.clone());
            self.revocations = Some(fetch.await);
        }
    }

    /// Returns the tenant (access key or user) to which the request's resource usage is charged.
    pub(crate) fn tenant(&self) -> Tenant {
        self.tenant
    }

    /// The user of temporary credentials. `None` for the key's own credentials.
    pub(crate) fn user(&self) -> Option<&User> {
        self.user.as_ref()
    }

    /// Attaches the handle of the HTTP request, through which the request can be aborted to free
    /// its memory or connection slot.
    pub(super) fn of_request(self, request: Option<RequestHandle>) -> Requester {
        Requester { request, ..self }
    }

    /// Returns the client's IP address, or `None` for a Unix socket or if the connection is not
    /// known.
    pub(super) fn address(&self) -> Option<IpAddr> {
        self.request.as_ref()?.address()
    }

    pub(super) fn budget_owner(&self) -> BudgetOwner {
        BudgetOwner {
            tenant: self.tenant(),
            request: self.request.clone(),
        }
    }

    /// Returns the rate limits that apply to the requester: the access key's limits, given as
    /// `key`, and the limits in the policy of temporary credentials.
    pub(super) fn allowance(&self, key: Limits) -> Allowance {
        let user = self.policy.as_deref().map_or_default(Policy::limits);
        Allowance {
            tenant: self.tenant(),
            key,
            user,
            traffic: Traffic::Calls,
        }
    }

    /// Returns the requester's access key if the credentials are still valid. Fails if the key was
    /// deleted, or if the key, the temporary credentials or the presigned URL have expired or were
    /// revoked.
    pub(super) fn live_key<'c>(
        &self,
        control: &'c ControlSnapshot,
    ) -> Result<&'c AccessKey, ApiError> {
        self.live_key_in(control, None)
    }

    /// Returns the requester's access key if the credentials are still valid, like
    /// [`Requester::live_key`]. If `granted` is set, revocations are matched against that bucket,
    /// instead of the bucket to which the policy's name resolves now.
    fn live_key_in<'c>(
        &self,
        control: &'c ControlSnapshot,
        granted: Option<BucketId>,
    ) -> Result<&'c AccessKey, ApiError> {
        let key = control
            .key_by_id(self.key)
            .ok_or(SigV4Error::AccessDenied)?;

        // Most requests have nothing that expires, and need no clock.
        if key.expires_ms.is_none() && self.url_expires_s.is_none() && self.policy.is_none() {
            return Ok(key);
        }

        // Fail if the cluster time is too uncertain to tell whether the earliest expiry has passed.
        // Otherwise the checks below find out which expiry has passed, if any.
        let time = cluster_time();
        let ends_s = self
            .policy
            .iter()
            .map(|policy| policy.expires)
            .chain(self.url_expires_s);
        let first_end_ms = ends_s
            .map(|end_s| end_s.saturating_mul(1000))
            .chain(key.expires_ms)
            .min();
        if let Some(end_ms) = first_end_ms {
            time.has_passed(end_ms)?;
        }

        let now = time.estimate;
        if key.is_expired(now.0) {
            return Err(SigV4Error::AccessDenied.into());
        }
        if self
            .url_expires_s
            .is_some_and(|expires_s| expires_s <= now.0 / 1000)
        {
            return Err(SigV4Error::Expired.into());
        }
        match &self.policy {
            Some(policy) if policy.is_expired(now) => Err(ApiError::ExpiredToken),
            Some(policy) if policy.is_issued_ahead(now) => Err(ApiError::IssuedAhead),
            Some(policy) if self.is_revoked(control, key, policy, granted, now)? => {
                Err(ApiError::RevokedToken)
            }
            Some(_) | None => Ok(key),
        }
    }

    fn is_revoked(
        &self,
        control: &ControlSnapshot,
        key: &AccessKey,
        policy: &Policy,
        granted: Option<BucketId>,
        now: WallMs,
    ) -> Result<bool, ApiError> {
        // A revocation of this key is waiting for its corrected date to be stored. Until then even
        // new credentials would count as revoked, so return an error that makes clients retry.
        if control.awaits_date(key, now) {
            return Err(TimeUnknown.into());
        }

        let issued_ms = policy.issued.unwrap_or(0);
        let covers = |one: &Revocation| {
            // A request in flight keeps its bucket, even if the alias in the policy has since been
            // removed from that bucket.
            let bucket = granted.or_else(|| policy.bucket_id(control, key));
            issued_ms <= control.clock_corrections.revoked_up_to_ms(one.date, now)
                && one.applies_to(&policy.bucket, bucket)
        };
        Ok(Some(issued_ms) <= control.all_revoked_up_to_ms(key, now)
            || self
                .revocations
                .as_ref()
                .map_or(Ok(false), |revocations| revocations.any(covers))?)
    }

    /// Checks that the requester has the `needed` permission on `bucket`. Returns the partitions on
    /// which both the access key and the policy grant it.
    fn authorise(
        &self,
        key: &AccessKey,
        bucket: Option<&Bucket>,
        needed: Access,
    ) -> Result<PartitionScope, ApiError> {
        let Some(bucket) = bucket else {
            // A key that may create buckets may also learn which names are free. Temporary
            // credentials do not inherit that right.
            let may_know = key.may_create_buckets && self.policy.is_none();
            return Err(if may_know {
                ApiError::NoSuchBucket
            } else {
                ApiError::Forbidden { needed }
            });
        };

        let scope = self
            .scope(key, bucket.id, needed)
            .ok_or(ApiError::Forbidden { needed })?;
        if needed == Access::Write && bucket.closed.is_some() {
            return Err(ApiError::BucketClosing);
        }

        let has_quota = self
            .policy
            .as_ref()
            .is_some_and(|policy| policy.stored_bytes.is_some());
        if needed == Access::Write && has_quota && !may_count(key, bucket.id, &scope) {
            return Err(PolicyError::UnreadableQuota.into());
        }
        Ok(scope)
    }

    /// Returns the partitions on which both `key` and the policy allow `access`, or `None` if there
    /// are none.
    fn scope(&self, key: &AccessKey, bucket: BucketId, access: Access) -> Option<PartitionScope> {
        let (permissions, prefixes) = key.grant(bucket)?;
        let policy = self.policy.as_deref();
        let (is_allowed, prefix) = match access {
            Access::Read => (
                permissions.read && policy.is_none_or(|policy| policy.read),
                &prefixes.read,
            ),
            Access::Write => (
                permissions.write && policy.is_none_or(|policy| policy.write),
                &prefixes.write,
            ),
        };
        PartitionScope::of_permission(prefix.as_ref())
            .intersection(policy.map_or(PartitionScope::ALL, Policy::scope))
            .filter(|_| is_allowed)
    }
}

/// Formats the user of temporary credentials for the log: the subject, or else the prefix, or a
/// dash if there is neither. The value is quoted, so that it cannot forge a log field or line.
pub(super) struct LoggedUser<'r>(Option<&'r User>);

impl<'r> LoggedUser<'r> {
    pub(super) fn of(requester: Option<&'r Requester>) -> LoggedUser<'r> {
        LoggedUser(requester.and_then(Requester::user))
    }

    /// Returns the name of the log field for this user: `subject` or `prefix`.
    pub(super) fn field(&self) -> &'static str {
        match self.0.and_then(User::subject) {
            Some(_) => "subject",
            None => "prefix",
        }
    }
}

impl fmt::Display for LoggedUser<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.0.and_then(|user| user.subject().or(user.prefix())) {
            Some(name) => write!(f, "{name:?}"),
            None => f.write_str("-"),
        }
    }
}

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
        let requester = Requester {
            key: KeyId::from_random([0; 12]),
            policy: None,
            user: None,
            url_expires_s: None,
            tenant: Tenant::of_key([0; 12]),
            revocations: None,
            request: None,
        };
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
            let revoked = self
                .requester()
                .revocations
                .as_ref()
                .map(UserRevocations::changed);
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
        let Some(request) = &requester.request else {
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
            .request
            .as_ref()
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
        let Requester {
            policy,
            url_expires_s,
            ..
        } = &self.terms.requester;
        let ends_s = policy
            .iter()
            .map(|policy| policy.expires)
            .chain(*url_expires_s);
        let left = |end_s: u64| {
            Duration::from_millis(end_s.saturating_mul(1000).saturating_sub(cluster_now().0))
        };
        ends_s.map(left).fold(wait, Duration::min)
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

    /// Logs an error that ends a streamed response after its status was sent. Uses the info level,
    /// because credentials expire routinely.
    pub(super) fn log_stream_failure(&self, error: &ApiError) {
        let user = LoggedUser::of(Some(self.requester()));
        log::info!(
            target: "troupe::http",
            code = error.code(), bucket:% = self.bucket(), key:% = self.key(), (user.field()):% = user;
            "a stream ended with an error"
        );
    }

    /// Runs the final checks before a call's result is sent, and returns either `answer` or the
    /// error of a check.
    ///
    /// For a read, checks the permission again, and makes a streamed body abort if the permission
    /// ends. For a successful write, checks only that the deletion of the bucket has not begun.
    pub(crate) fn release(
        &self,
        control: &Control,
        answer: Result<HttpResponse, ApiError>,
    ) -> Result<HttpResponse, ApiError> {
        if matches!(self.terms.access, Access::Write) {
            // A write whose condition failed stored nothing but reveals the item's state, so check
            // the permission again as for a read.
            let has_failed_condition = answer
                .as_ref()
                .is_err_and(|error| error.status() == StatusCode::PRECONDITION_FAILED);
            if has_failed_condition {
                self.check(control)?;
            }
            return answer
                .and_then(|response| check_still_open(control, self.bucket()).map(|()| response));
        }

        self.check(control)?;
        let response = answer?;
        // The 304 of a poll that timed out reveals nothing about an item, unlike the 304 of a
        // conditional read.
        let is_poll_timeout =
            response.status() == StatusCode::NOT_MODIFIED && !response.headers().contains_key(ETAG);
        if !is_poll_timeout {
            check_serving(control)?;
        }

        if response.body().size() != BodySize::Stream {
            return Ok(response);
        }
        Ok(response.map_body(|_, body| {
            BoxBody::new(Revocable {
                body,
                grant: self.clone(),
                control: control.clone(),
            })
        }))
    }
}

impl Credential for GrantTerms {
    fn is_valid(self: Arc<Self>, control: &Control) -> bool {
        Grant { terms: self }.check(control).is_ok()
    }
}

/// Returns the access key with this id, or `None` if it does not exist or has expired.
pub(crate) fn live_key(control: &ControlSnapshot, id: KeyId, now: WallMs) -> Option<&AccessKey> {
    control.key_by_id(id).filter(|key| !key.is_expired(now.0))
}

/// Returns whether `key` may read all partitions of `scope`, which is required for a quota on that
/// scope. The key's owner chooses its users' prefixes, so quota errors would otherwise let it
/// discover partitions that it may not read.
fn may_count(key: &AccessKey, bucket: BucketId, scope: &PartitionScope) -> bool {
    key.grant(bucket).is_some_and(|(permissions, prefixes)| {
        permissions.read && PartitionScope::of_permission(prefixes.read.as_ref()).covers(scope)
    })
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

/// A streamed response that is aborted when its grant is revoked.
struct Revocable {
    body: BoxBody,
    grant: Grant,
    control: Control,
}

impl MessageBody for Revocable {
    type Error = <BoxBody as MessageBody>::Error;

    fn size(&self) -> BodySize {
        BodySize::Stream
    }

    fn poll_next(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
    ) -> Poll<Option<Result<Bytes, Self::Error>>> {
        let page = Pin::new(&mut self.body).poll_next(context);
        // Check after reading the page, so that no data written after a revocation is sent.
        match check_serving(&self.control).and_then(|()| self.grant.check(&self.control)) {
            Ok(()) => page,
            Err(error) => {
                self.grant.log_stream_failure(&error);
                Poll::Ready(Some(Err(error.into())))
            }
        }
    }
}
