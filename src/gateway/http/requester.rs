//! The identity that signed a request, and the checks of whether its credentials are still valid and
//! what they permit.

use super::delegation::{Policy, PolicyError};
use super::error::ApiError;
use super::sigv4::{Authenticated, SigV4Error};
use crate::budget::BudgetOwner;
use crate::call::Access;
use crate::edge::RequestHandle;
use crate::rate::{Allowance, Traffic};
use std::fmt;
use std::net::IpAddr;
use std::sync::Arc;
use troupe_base::clock::WallMs;
use troupe_base::cluster_time::TimeUnknown;
use troupe_base::format::FormatVersion;
use troupe_base::ids::BucketId;
use troupe_base::process::{cluster_now, cluster_time};
use troupe_base::tenant::Tenant;
use troupe_control::{
    AccessKey, Bucket, ControlSnapshot, KeyId, Limits, PartitionScope, Revocation, User,
};
use troupe_data_plane::{Replicas, UserRevocations};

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

    /// Returns a requester whose access key does not exist.
    #[cfg(test)]
    pub(super) fn unknown() -> Requester {
        Requester {
            key: KeyId::from_random([0; 12]),
            policy: None,
            user: None,
            url_expires_s: None,
            tenant: Tenant::of_key([0; 12]),
            revocations: None,
            request: None,
        }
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

    pub(super) fn request(&self) -> Option<&RequestHandle> {
        self.request.as_ref()
    }

    pub(super) fn revocations(&self) -> Option<&UserRevocations> {
        self.revocations.as_ref()
    }

    /// Returns the Unix times in seconds at which the temporary credentials and the presigned URL
    /// expire, for those that the request uses.
    pub(super) fn expiries_s(&self) -> impl Iterator<Item = u64> {
        let of_policy = self.policy.iter().map(|policy| policy.expires);
        of_policy.chain(self.url_expires_s)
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
    pub(super) fn live_key_in<'c>(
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
        let first_end_ms = self
            .expiries_s()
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
    pub(super) fn authorise(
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
    pub(super) fn scope(
        &self,
        key: &AccessKey,
        bucket: BucketId,
        access: Access,
    ) -> Option<PartitionScope> {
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

/// Returns the access key with this id, or `None` if it does not exist or has expired.
pub(crate) fn live_key(control: &ControlSnapshot, id: KeyId, now: WallMs) -> Option<&AccessKey> {
    control.key_by_id(id).filter(|key| !key.is_expired(now.0))
}

/// Returns whether `key` may read all partitions of `scope`, which is required for a quota on that
/// scope. The key's owner chooses its users' prefixes, so quota errors would otherwise let it
/// discover partitions that it may not read.
pub(super) fn may_count(key: &AccessKey, bucket: BucketId, scope: &PartitionScope) -> bool {
    key.grant(bucket).is_some_and(|(permissions, prefixes)| {
        permissions.read && PartitionScope::of_permission(prefixes.read.as_ref()).covers(scope)
    })
}
