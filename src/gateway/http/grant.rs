//! A request's permission for a bucket, or for a prefix of its partition keys. It is checked when
//! the request arrives, and again after every wait.
//!
//! Calls get partitions and ranges of partition keys only from a [`Grant`], so none can omit the
//! check of the prefix. The grant remembers what it handed out, and a later check fails if the
//! permission no longer covers all of that.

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
use troupe_base::ids::{BucketId, Partition, PartitionKey};
use troupe_base::lock;
use troupe_base::process::{cluster_now, cluster_time};
use troupe_base::tenant::Tenant;
use troupe_control::{
    AccessKey, Bucket, Control, ControlSnapshot, KeyId, Limits, Quotas, Revocation, User,
};
use troupe_data_plane::quota::{CallerQuotas, QuotaScope};
use troupe_data_plane::{Replicas, UserRevocations};
use troupe_store::range::KeyRange;

/// Who signed a request.
#[derive(Debug, Clone)]
pub struct Requester {
    pub(crate) key: KeyId,
    /// The policy of temporary credentials.
    pub(crate) policy: Option<Arc<Policy>>,
    /// The user that the policy names.
    user: Option<User>,
    /// For a presigned URL: the first second in which it is refused, since 1970.
    url_expires_s: Option<u64>,
    tenant: Tenant,
    /// For temporary credentials, once [`Requester::fetch_revocations`] has run.
    revocations: Option<UserRevocations>,
    /// The request on its connection, once it is admitted.
    request: Option<RequestHandle>,
}

impl Requester {
    /// The signer of a verified request. Fails if its session token is no policy.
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
            // By the id, because a bucket has several names. A policy that names no bucket permits
            // nothing.
            let bucket = key.and_then(|key| policy.bucket_id(control, key));
            let bucket = bucket.map(|id| id.0).unwrap_or_default();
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

    /// Makes every later check cover the revocations of its prefix and its subject.
    pub(super) async fn fetch_revocations(&mut self, replicas: &Replicas) {
        if let Some(policy) = &self.policy {
            let fetch = replicas.revocations(self.key, policy.prefix_key(), policy.subject.clone());
            self.revocations = Some(fetch.await);
        }
    }

    /// The account that its work is charged to.
    pub(crate) fn tenant(&self) -> Tenant {
        self.tenant
    }

    /// The user of temporary credentials. `None` for the key's own credentials.
    pub(crate) fn user(&self) -> Option<&User> {
        self.user.as_ref()
    }

    /// The same signer, with the request that ends if its shares are taken away.
    pub(super) fn of_request(self, request: Option<RequestHandle>) -> Requester {
        Requester { request, ..self }
    }

    /// The peer of its connection; `None` for a Unix socket.
    pub(super) fn address(&self) -> Option<IpAddr> {
        self.request.as_ref()?.address()
    }

    pub(super) fn budget_owner(&self) -> BudgetOwner {
        BudgetOwner {
            tenant: self.tenant(),
            request: self.request.clone(),
        }
    }

    /// Its rates, given the limits of its key.
    pub(super) fn allowance(&self, key: Limits) -> Allowance {
        let user = self
            .policy
            .as_deref()
            .map(Policy::limits)
            .unwrap_or_default();
        Allowance {
            tenant: self.tenant(),
            key,
            user,
            traffic: Traffic::Calls,
        }
    }

    /// The access key, unless it, the temporary credentials or the presigned URL have expired or
    /// are revoked.
    pub(super) fn live_key<'c>(
        &self,
        control: &'c ControlSnapshot,
    ) -> Result<&'c AccessKey, ApiError> {
        self.live_key_in(control, None)
    }

    /// Like [`Requester::live_key`]. `granted` is the bucket to which the request was admitted.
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

        // Fails if the clocks cannot tell whether the first of the expiries has passed. Otherwise
        // the checks below say which one has.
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
        // Even new credentials would be refused until the date is stored, so clients should wait.
        if control.awaits_date(key, now) {
            return Err(TimeUnknown.into());
        }

        let issued_ms = policy.issued.unwrap_or(0);
        let covers = |one: &Revocation| {
            // A request that is under way stays with its bucket, even if that has lost the name.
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

    /// Checks the permission on the bucket, and returns the prefix within which both key and policy
    /// give it.
    fn authorise(
        &self,
        key: &AccessKey,
        bucket: Option<&Bucket>,
        needed: Access,
    ) -> Result<String, ApiError> {
        let Some(bucket) = bucket else {
            // The right to create buckets includes knowing which names are free. It is not
            // delegated.
            let may_know = key.may_create_buckets && self.policy.is_none();
            return Err(if may_know {
                ApiError::NoSuchBucket
            } else {
                ApiError::Forbidden { needed }
            });
        };

        let prefix = self
            .prefix(key, bucket.id, needed)
            .ok_or(ApiError::Forbidden { needed })?;
        if needed == Access::Write && bucket.closed.is_some() {
            return Err(ApiError::BucketClosing);
        }

        let has_quota = self
            .policy
            .as_ref()
            .is_some_and(|policy| policy.stored_bytes.is_some());
        if needed == Access::Write && has_quota && !may_count(key, bucket.id, &prefix) {
            return Err(PolicyError::UnreadableQuota.into());
        }
        Ok(prefix)
    }

    /// Empty for the whole bucket; `None` without the permission.
    fn prefix(&self, key: &AccessKey, bucket: BucketId, access: Access) -> Option<String> {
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
        let prefix = prefix.as_ref().map_or("", PartitionKey::as_str);
        narrower(prefix, policy.map_or("", Policy::prefix))
            .filter(|_| is_allowed)
            .map(str::to_owned)
    }
}

/// The subject or else the prefix of temporary credentials, or a dash. It is quoted, so that it
/// cannot forge a field or a line.
pub(super) struct LoggedUser<'r>(Option<&'r User>);

impl<'r> LoggedUser<'r> {
    pub(super) fn of(requester: Option<&'r Requester>) -> LoggedUser<'r> {
        LoggedUser(requester.and_then(Requester::user))
    }

    /// The name of its field in a line of the log.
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

/// The permission that admitted a request. Clones share what was handed out, also with a thread
/// that parses the body.
#[derive(Debug, Clone)]
pub struct Grant {
    terms: Arc<GrantTerms>,
}

#[derive(Debug)]
struct GrantTerms {
    requester: Requester,
    /// The limits of the key at admission.
    key_limits: Limits,
    bucket: BucketId,
    access: Access,
    /// The prefix for `access` at admission; empty for the whole bucket.
    prefix: String,
    /// For a write: the prefix for reading at admission, or `None` without that permission.
    read_prefix: Option<String>,
    /// Whether the request is a write that also reads.
    also_reads: AtomicBool,
    /// The longest common prefix of the keys and prefixes that were handed out. A prefix covers all
    /// of them exactly if it covers this. `None` before the first.
    used: Mutex<Option<Vec<u8>>>,
}

impl Grant {
    /// The permission of `requester` for the bucket that it calls `name`.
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

    /// The same requester's permission for the same bucket and `access`.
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
        let prefix = requester.authorise(key, bucket, access)?;
        let bucket = bucket.ok_or(ApiError::Forbidden { needed: access })?.id;
        let read_prefix = match access {
            Access::Read => Some(prefix.clone()),
            Access::Write => requester.prefix(key, bucket, Access::Read),
        };
        Ok(Grant::of(
            requester.clone(),
            key.limits,
            bucket,
            access,
            prefix,
            read_prefix,
        ))
    }

    /// A grant for running parsers without a control plane. It belongs to no key, so
    /// [`Grant::check`] refuses it.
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
            String::new(),
            Some(String::new()),
        )
    }

    fn of(
        requester: Requester,
        key_limits: Limits,
        bucket: BucketId,
        access: Access,
        prefix: String,
        read_prefix: Option<String>,
    ) -> Grant {
        let also_reads = AtomicBool::new(false);
        let used = Mutex::new(None);
        Grant {
            terms: Arc::new(GrantTerms {
                requester,
                key_limits,
                bucket,
                access,
                prefix,
                read_prefix,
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

    /// Who was admitted.
    pub(crate) fn requester(&self) -> &Requester {
        &self.terms.requester
    }

    /// The bucket that the request's name resolved to.
    pub(crate) fn bucket(&self) -> BucketId {
        self.terms.bucket
    }

    pub(super) fn allowance(&self) -> Allowance {
        self.terms.requester.allowance(self.terms.key_limits)
    }

    /// Like [`Grant::allowance`], for a call that may be a poll or a watch.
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

    /// Waits until a revocation or a change of the control plane makes [`Grant::check`] fail.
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
                // It cannot fail, because `control` holds the sender.
                _ = changes.changed() => {}
                Some(()) = OptionFuture::from(revoked) => {}
            }
            tokio::time::sleep(GRANT_CHECK_INTERVAL).await;
        }
    }

    /// Who is charged for what the request holds.
    pub(super) fn budget_owner(&self) -> BudgetOwner {
        self.terms.requester.budget_owner()
    }

    /// Moves the request into its account's share of the connections, for as long as this grant is
    /// valid.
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

    /// Counts the request as `count` further ones of this purpose.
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

    /// The quotas of the key and the user. `None` if only the bucket's own can apply.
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

        // A user is limited by a quota of its own, or by its share of the key's or the bucket's.
        // Both count the prefix, also with a subject, because an item does not record its writer.
        let has_share = key.is_some() || control.bucket(bucket)?.quotas != Quotas::default();
        let user = policy.filter(|policy| has_share || policy.stored_bytes.is_some());
        let is_counted = may_count(access_key, bucket, &self.terms.prefix);
        let has_neighbours = is_counted && user.is_some_and(|policy| !policy.prefix().is_empty());
        let user = user.map(|policy| {
            let scope = is_counted.then(|| QuotaScope::of_prefix(bucket, &self.terms.prefix));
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

    /// `wait`, or less if the presigned URL or the temporary credentials expire before its end.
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

    /// The partition that a client's key names.
    ///
    /// # Errors
    /// 400 for an invalid key, 403 for one outside the prefix.
    pub fn partition(&self, key: &str) -> Result<Partition, ApiError> {
        let key = PartitionKey::new(key)?;
        self.admit(key.as_str())?;
        Ok(Partition::new(self.terms.bucket, key))
    }

    /// The prefix of the partition keys that begin with `asked` and are permitted.
    ///
    /// # Errors
    /// 403 if there can be no such key.
    pub(crate) fn partition_prefix(&self, asked: &str) -> Result<String, ApiError> {
        let prefix = narrower(asked, &self.terms.prefix).unwrap_or(asked);
        self.admit(prefix)?;
        Ok(prefix.to_owned())
    }

    /// The partition keys that `listing` selects and that are permitted.
    ///
    /// # Errors
    /// 403 if its prefix lies outside the permitted one.
    pub(crate) fn partition_range(&self, listing: &Listing) -> Result<KeyRange, ApiError> {
        self.partition_prefix(listing.prefix.as_deref().unwrap_or_default())?;
        Ok(listing.range_within(&self.terms.prefix)?)
    }

    /// Whether [`Grant::require_read`] would succeed.
    pub(super) fn may_read(&self) -> bool {
        self.terms
            .read_prefix
            .as_deref()
            .is_some_and(|prefix| self.check_used(prefix, Access::Read).is_ok())
    }

    /// Makes a write need the permission to read as well, for the partitions that it names before
    /// and after this call.
    pub(crate) fn require_read(&self) -> Result<(), ApiError> {
        let prefix = self
            .terms
            .read_prefix
            .as_deref()
            .ok_or(ApiError::Forbidden {
                needed: Access::Read,
            })?;
        self.terms.also_reads.store(true, Ordering::Relaxed);
        self.check_used(prefix, Access::Read)
    }

    /// Checks that the permission covers `key` and every key that begins with it, and remembers
    /// that it has to.
    pub(super) fn admit(&self, key: &str) -> Result<(), ApiError> {
        let GrantTerms {
            access,
            prefix,
            read_prefix,
            also_reads,
            ..
        } = &*self.terms;
        check_covered(key.as_bytes(), prefix, *access)?;
        if let Some(prefix) = read_prefix
            && also_reads.load(Ordering::Relaxed)
        {
            check_covered(key.as_bytes(), prefix, Access::Read)?;
        }

        let mut used = self.used();
        let used = used.get_or_insert_with(|| key.as_bytes().to_vec());
        let common_bytes = used
            .iter()
            .zip(key.as_bytes())
            .take_while(|(left, right)| left == right)
            .count();
        used.truncate(common_bytes);
        Ok(())
    }

    /// Checks the permission against the newest snapshot and the clock, for all that was handed
    /// out.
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

    fn used(&self) -> MutexGuard<'_, Option<Vec<u8>>> {
        lock(&self.terms.used)
    }

    fn check_used(&self, prefix: &str, needed: Access) -> Result<(), ApiError> {
        if prefix.is_empty() {
            return Ok(());
        }
        self.used()
            .as_deref()
            .map_or(Ok(()), |used| check_covered(used, prefix, needed))
    }

    /// Logs the error that ends a response after its status was sent. It is no warning, because
    /// credentials expire all the time.
    pub(super) fn log_stream_failure(&self, error: &ApiError) {
        let user = LoggedUser::of(Some(self.requester()));
        log::info!(
            target: "troupe::http",
            code = error.code(), bucket:% = self.bucket(), key:% = self.key(), (user.field()):% = user;
            "a stream ended with an error"
        );
    }

    /// Checks the permission once more before a response is returned.
    pub(crate) fn release(
        &self,
        control: &Control,
        answer: Result<HttpResponse, ApiError>,
    ) -> Result<HttpResponse, ApiError> {
        if matches!(self.terms.access, Access::Write) {
            // A failed condition stored nothing and describes the item: it was a read.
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
        // The 304 of a poll that timed out tells nothing about an item, unlike that of a read.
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

/// The key with this id, unless it has expired.
pub(crate) fn live_key(control: &ControlSnapshot, id: KeyId, now: WallMs) -> Option<&AccessKey> {
    control.key_by_id(id).filter(|key| !key.is_expired(now.0))
}

/// Whether a quota may depend on what a prefix holds. A key chooses its users' prefixes, so
/// refusals would let it list partitions that it may not read.
fn may_count(key: &AccessKey, bucket: BucketId, prefix: &str) -> bool {
    key.grant(bucket).is_some_and(|(permissions, prefixes)| {
        permissions.read
            && prefixes
                .read
                .as_ref()
                .is_none_or(|readable| prefix.starts_with(readable.as_str()))
    })
}

/// The prefix of the keys that begin with both; `None` if no key does.
fn narrower<'p>(left: &'p str, right: &'p str) -> Option<&'p str> {
    let (short, long) = if left.len() < right.len() {
        (left, right)
    } else {
        (right, left)
    };
    // Some processors compare empty strings slowly, because those point to no memory.
    (short.is_empty() || long.starts_with(short)).then_some(long)
}

fn check_covered(key: &[u8], prefix: &str, needed: Access) -> Result<(), ApiError> {
    if prefix.is_empty() || key.starts_with(prefix.as_bytes()) {
        return Ok(());
    }
    Err(ApiError::OutsidePrefix {
        needed,
        prefix: prefix.to_owned(),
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
        // Checked after the page was read, so that it holds nothing that was written after a
        // revocation.
        match check_serving(&self.control).and_then(|()| self.grant.check(&self.control)) {
            Ok(()) => page,
            Err(error) => {
                self.grant.log_stream_failure(&error);
                Poll::Ready(Some(Err(error.into())))
            }
        }
    }
}
