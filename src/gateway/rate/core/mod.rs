//! The rate limiting logic, with a leaky bucket for each access key and user that has *debt*:
//! recent usage that has not yet drained at the permitted rate. Times are durations since an
//! arbitrary fixed instant.

mod leaky_bucket;

use leaky_bucket::LeakyBucket;
use std::collections::BTreeMap;
use std::num::NonZeroU64;
use std::time::Duration;
use troupe_base::tenant::Tenant;
use troupe_control::Limits;

/// The quantity that a leaky bucket of the rate limiter counts.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub(crate) enum Measure {
    Requests,
    Bytes,
    /// The bytes of small bodies that were admitted although the tenant was over its byte rate
    /// limit. This extra allowance is called the *reserve*. These bytes also count as `Bytes`.
    Reserve,
    /// The bytes of existing values that a tenant's writes stored again while the tenant was over
    /// its byte rate limit. These bytes also count as `Bytes`.
    ///
    /// They are limited to the same rate as `Reserve`. Exceeding that rate blocks only writes that
    /// may store existing values again, and other small requests can still use the reserve.
    Rewrites,
}

/// A class of requests. The rate limiter tracks a tenant's usage separately for each class.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub(crate) enum Traffic {
    /// Reads and writes, whose number and size the caller chooses.
    Calls,
    /// Polls and watches. Their volume depends on what other clients write, so they must not use up
    /// the rate limits for the caller's other calls.
    Polls,
}

/// An amount of requests or bytes to charge to a caller's rate limits.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Usage {
    /// One new request, with the length of its body in bytes if that is known.
    Request(Option<u64>),
    /// Additional bytes of a request that was already admitted. They are not delayed by the
    /// tenant's own earlier usage.
    Admitted(u64),
    /// The queries of a batch that was already admitted, expressed as a number of additional
    /// requests.
    Queries(u64),
    /// The bytes of a whole response, or of a whole request body whose length was not declared in
    /// advance.
    Body(u64),
    /// One chunk of a streamed response. The chunk is admitted only if `headroom` bytes of the
    /// burst allowance are still available for the tenant's requests.
    Chunk { bytes: u64, headroom: u64 },
    /// The requests and bytes that a rejected call has consumed. This usage has already happened,
    /// so it is always charged and never rejected.
    Refused { requests: u64, bytes: u64 },
    /// The bytes of existing values that a write has stored again. This usage has already happened,
    /// so it is always charged and never rejected.
    Rewritten(u64),
}

/// The amounts to charge for an admitted `Usage`, by measure.
type Costs = [(Measure, u64); 3];

/// A tenant, the rate limits that apply to it, and the class of traffic to charge.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Allowance {
    pub(crate) tenant: Tenant,
    pub(crate) key: Limits,
    /// The limits from the tenant's temporary credentials, which apply in addition to the access
    /// key's limits.
    pub(crate) user: Limits,
    pub(crate) traffic: Traffic,
}

/// The error for a caller that has exceeded a rate limit and must wait before it retries.
#[derive(Clone, Copy, PartialEq, Eq, Debug, thiserror::Error)]
#[error(
    "the limit of {per_second} {} per second for {}{} is reached: nothing was done, try again in \
     {} s",
    self.unit(), self.calls(), self.holder(), self.retry_after_s()
)]
pub struct RateExceeded {
    pub(crate) wait: Duration,
    per_second: NonZeroU64,
    measure: Measure,
    traffic: Traffic,
    is_of_user: bool,
}

#[derive(Debug, Default)]
pub(super) struct RateCore {
    buckets: BTreeMap<(Tenant, Traffic, Measure), LeakyBucket>,
    /// The number of leaky buckets at which the next cleanup (`sweep`) runs.
    sweep_at: usize,
}

impl Allowance {
    /// Returns the per-second limits that apply to `measure`, each with the tenant that it was set
    /// for: the access key, the user, or both.
    pub(crate) fn rates(
        &self,
        measure: Measure,
    ) -> impl Iterator<Item = (Tenant, NonZeroU64)> + use<> {
        let reserve = |limits: Limits| {
            NonZeroU64::new(limits.bytes_per_second?.get().div_ceil(RESERVE_DIVISOR))
        };
        let (key, user) = match measure {
            Measure::Requests => (self.key.requests_per_second, self.user.requests_per_second),
            Measure::Bytes => (self.key.bytes_per_second, self.user.bytes_per_second),
            Measure::Reserve | Measure::Rewrites => (reserve(self.key), reserve(self.user)),
        };
        let factor = match self.traffic {
            Traffic::Calls => NonZeroU64::MIN,
            Traffic::Polls => POLLS_FACTOR,
        };
        [(self.tenant.key(), key), (self.tenant, user)]
            .into_iter()
            .filter_map(move |(owner, rate)| Some((owner, rate?.saturating_mul(factor))))
    }

    /// Returns whether any of the tenant's rate limits applies to `usage`.
    pub(super) fn restricts(&self, usage: Usage) -> bool {
        let has = |measure| self.rates(measure).next().is_some();
        match usage {
            Usage::Request(_) | Usage::Refused { .. } => {
                has(Measure::Requests) || has(Measure::Bytes)
            }
            Usage::Queries(requests) => requests > 0 && has(Measure::Requests),
            Usage::Admitted(bytes)
            | Usage::Body(bytes)
            | Usage::Chunk { bytes, .. }
            | Usage::Rewritten(bytes) => bytes > 0 && has(Measure::Bytes),
        }
    }

    /// Returns the size of the largest body that may be charged at once: `DEBT_S_MAX` seconds of
    /// the lowest byte rate limit, but at least `BODY_BYTES_AT_ANY_RATE`.
    pub(crate) fn body_bytes_max(&self) -> usize {
        self.debt_max(Measure::Bytes).max(BODY_BYTES_AT_ANY_RATE)
    }

    /// Returns the maximum number of requests that the queries of one batch may be charged as:
    /// `DEBT_S_MAX` seconds of the lowest request rate limit, but at least
    /// `BATCH_REQUESTS_AT_ANY_RATE`.
    pub(crate) fn batch_requests_max(&self) -> usize {
        self.debt_max(Measure::Requests)
            .max(BATCH_REQUESTS_AT_ANY_RATE)
    }

    fn debt_max(&self, measure: Measure) -> usize {
        let lowest = self.rates(measure).map(|(_, rate)| rate.get()).min();
        lowest
            .and_then(|rate| usize::try_from(rate.saturating_mul(DEBT_S_MAX)).ok())
            .unwrap_or(usize::MAX)
    }

    /// Returns whether a body of `bytes` is small enough for the reserve, the extra allowance that
    /// admits small bodies while the tenant is over its byte rate limit.
    pub(crate) fn is_small(&self, bytes: u64) -> bool {
        bytes <= SMALL_BYTES_MAX
            && self
                .rates(Measure::Reserve)
                .all(|(_, rate)| bytes.max(SMALL_BYTES_MIN) <= rate.get())
    }

    /// Returns the identity under which this tenant's usage is recorded in the leaky bucket of
    /// `owner`. In an access key's bucket, this is the tenant itself. A user's own bucket has no
    /// other users, so the usage is recorded there as if it were the key's own.
    fn debtor(&self, owner: Tenant) -> Tenant {
        if owner.is_user() {
            owner.key()
        } else {
            self.tenant
        }
    }
}

impl RateExceeded {
    /// The wait in whole seconds, rounded up.
    pub(crate) fn retry_after_s(&self) -> u64 {
        self.wait.as_secs() + u64::from(self.wait.subsec_nanos() > 0)
    }

    fn unit(&self) -> &'static str {
        match self.measure {
            Measure::Requests => "requests",
            Measure::Bytes | Measure::Reserve | Measure::Rewrites => "bytes",
        }
    }

    fn calls(&self) -> &'static str {
        match self.traffic {
            Traffic::Calls => "",
            Traffic::Polls => "the polls and watches of ",
        }
    }

    fn holder(&self) -> &'static str {
        if self.is_of_user {
            "these temporary credentials"
        } else {
            "this access key"
        }
    }
}

impl RateCore {
    /// Admits `usage` and adds it to the tenant's debt (its recent usage that has not drained yet).
    /// If the tenant must wait, returns an error and charges nothing.
    ///
    /// Debt beyond [`DEBT_S_MAX`] seconds of the rate is not recorded, so the caller must limit
    /// `usage` to [`Allowance::body_bytes_max`] and [`Allowance::batch_requests_max`]. For
    /// `Usage::Rewritten`, the tenant's own debt is capped at [`REWRITE_DEBT_S_MAX`] instead.
    pub(super) fn admit(
        &mut self,
        now: Duration,
        allowance: &Allowance,
        usage: Usage,
    ) -> Result<(), RateExceeded> {
        for (measure, amount) in self.check(now, allowance, usage)? {
            for (owner, per_second) in allowance.rates(measure).filter(|_| amount > 0) {
                let debt_s_max = match usage {
                    Usage::Rewritten(_) if owner == allowance.tenant => REWRITE_DEBT_S_MAX,
                    _ => DEBT_S_MAX,
                };
                self.bucket(now, (owner, allowance.traffic, measure), per_second)
                    .charge(allowance.debtor(owner), amount, debt_s_max);
            }
        }
        Ok(())
    }

    /// Checks whether [`RateCore::admit`] would admit `usage`, and returns the amounts that it
    /// would charge. Charges nothing.
    pub(super) fn check(
        &mut self,
        now: Duration,
        allowance: &Allowance,
        usage: Usage,
    ) -> Result<Costs, RateExceeded> {
        let mut wait =
            |measure, bytes, headroom| self.longest_wait(now, allowance, measure, bytes, headroom);
        let (calls, bytes, headroom) = match usage {
            Usage::Request(bytes) => (Some(Measure::Requests), bytes.unwrap_or(0), Some(0)),
            Usage::Queries(requests) => {
                let costs = [
                    (Measure::Requests, requests),
                    (Measure::Bytes, 0),
                    (Measure::Reserve, 0),
                ];
                // Several batches may have been admitted concurrently. The charge for this request
                // alone causes only a short wait, so a longer wait means that another batch has
                // already used up the limit.
                let exceeded = wait(Measure::Requests, 0, Some(0));
                return exceeded
                    .filter(|exceeded| exceeded.wait > 2 * BURST)
                    .map_or(Ok(costs), Err);
            }
            Usage::Refused { requests, bytes } => {
                // A tenant in debt can get a pipeline of any length admitted as a small request.
                // Charge the reserve too, because otherwise the next pipeline would also be
                // admitted.
                let is_in_debt = wait(Measure::Bytes, 0, Some(0)).is_some();
                return Ok([
                    (Measure::Requests, requests),
                    (Measure::Bytes, bytes),
                    (Measure::Reserve, if is_in_debt { bytes } else { 0 }),
                ]);
            }
            Usage::Rewritten(bytes) => {
                // A write that was admitted as a small request despite a debt may have rewritten
                // megabytes, so track these bytes separately.
                let is_in_debt = wait(Measure::Bytes, 0, Some(0)).is_some();
                return Ok([
                    (Measure::Requests, 0),
                    (Measure::Bytes, bytes),
                    (Measure::Rewrites, if is_in_debt { bytes } else { 0 }),
                ]);
            }
            Usage::Admitted(bytes) => (None, bytes, None),
            Usage::Body(bytes) => (None, bytes, Some(0)),
            Usage::Chunk { bytes, headroom } => (None, bytes, Some(headroom)),
        };

        // A small body that would have to wait may use the reserve instead.
        let mut for_bytes = wait(Measure::Bytes, bytes, headroom);
        let mut reserved = 0;
        if let Some(exceeded) = for_bytes
            && matches!(usage, Usage::Request(Some(_)) | Usage::Body(_))
            && allowance.is_small(bytes)
        {
            reserved = bytes.max(SMALL_BYTES_MIN);
            for_bytes = wait(Measure::Reserve, reserved, Some(0)).map(|reserve| RateExceeded {
                wait: reserve.wait.min(exceeded.wait),
                ..exceeded
            });
        }

        let for_calls = calls.and_then(|measure| wait(measure, 0, Some(0)));
        let longest = for_calls
            .into_iter()
            .chain(for_bytes)
            .max_by_key(|exceeded| exceeded.wait);
        if let Some(exceeded) = longest {
            debug_assert!(
                exceeded.retry_after_s() > 0,
                "a refusal names a time to wait"
            );
            return Err(exceeded);
        }

        let call = calls.map_or((Measure::Requests, 0), |measure| (measure, 1));
        Ok([call, (Measure::Bytes, bytes), (Measure::Reserve, reserved)])
    }

    /// Checks whether a request with a body of `bytes` may store existing values again. Fails if
    /// the tenant is over its byte rate limit, and its earlier rewrites have also exceeded the rate
    /// of the reserve for small requests.
    ///
    /// Call this before the request is charged, because otherwise the request's own body counts
    /// against the limit.
    pub(super) fn check_rewrite(
        &mut self,
        now: Duration,
        allowance: &Allowance,
        bytes: u64,
    ) -> Result<(), RateExceeded> {
        let mut wait = |measure, bytes| self.longest_wait(now, allowance, measure, bytes, Some(0));
        match (wait(Measure::Bytes, bytes), wait(Measure::Rewrites, 0)) {
            (Some(exceeded), Some(rewrites)) => Err(RateExceeded {
                wait: rewrites.wait.min(exceeded.wait),
                ..exceeded
            }),
            (None, _) | (_, None) => Ok(()),
        }
    }

    /// Returns the longest wait that the access key's or the user's limit on `measure` imposes, or
    /// `None` if the tenant need not wait.
    ///
    /// The tenant waits if too many users have a debt of about `bytes`. Unless `headroom` is
    /// `None`, it also waits until its own debt is `headroom` below the burst allowance.
    fn longest_wait(
        &mut self,
        now: Duration,
        allowance: &Allowance,
        measure: Measure,
        bytes: u64,
        headroom: Option<u64>,
    ) -> Option<RateExceeded> {
        let waits = allowance.rates(measure).map(|(owner, per_second)| {
            let bucket = self.bucket(now, (owner, allowance.traffic, measure), per_second);
            let debtor = allowance.debtor(owner);
            let own = headroom.map_or(Duration::ZERO, |headroom| bucket.wait(debtor, headroom));
            let wait = own.max(bucket.wait_for_similar(debtor, bytes));
            RateExceeded {
                wait,
                per_second,
                measure,
                traffic: allowance.traffic,
                is_of_user: owner.is_user(),
            }
        });
        waits
            .filter(|exceeded| !exceeded.wait.is_zero())
            .max_by_key(|exceeded| exceeded.wait)
    }

    fn bucket(
        &mut self,
        now: Duration,
        name: (Tenant, Traffic, Measure),
        per_second: NonZeroU64,
    ) -> &mut LeakyBucket {
        if self.buckets.len() >= self.sweep_at && !self.buckets.contains_key(&name) {
            self.sweep(now);
        }
        debug_assert!(
            self.buckets.len() < self.sweep_at || self.buckets.contains_key(&name),
            "a sweep leaves room for a new bucket"
        );

        let bucket = self
            .buckets
            .entry(name)
            .or_insert_with(|| LeakyBucket::new(now, per_second));
        bucket.drain(now);
        // If the limit has changed, existing debts remain and drain at the new rate.
        bucket.per_second = per_second;
        bucket
    }

    /// Frees memory by dropping all empty leaky buckets. If more than half of `DEBTORS_MAX` buckets
    /// of users remain, also drops the users' buckets with the smallest backlog until that many are
    /// left. Then sets the threshold for the next sweep.
    fn sweep(&mut self, now: Duration) {
        let mut users = Vec::new();
        self.buckets.retain(|name, bucket| {
            bucket.drain(now);
            let backlog_ns = bucket.backlog_ns();
            if backlog_ns > 0 && name.0.is_user() {
                users.push((backlog_ns, *name));
            }
            backlog_ns > 0
        });

        if let Some(excess) = users.len().checked_sub(DEBTORS_MAX / 2) {
            for (_, name) in users.select_nth_unstable(excess).0 {
                self.buckets.remove(name);
            }
        }
        debug_assert!(
            self.buckets.keys().filter(|name| name.0.is_user()).count() <= DEBTORS_MAX / 2,
            "a sweep frees half of the users' places"
        );

        self.sweep_at =
            self.buckets.len() + self.buckets.len().clamp(DEBTORS_MAX / 64, DEBTORS_MAX / 2);
    }
}

/// The burst allowance: an idle caller may use this much time's worth of its rate limit at once. If
/// exceeded, further requests fail with 429.
const BURST: Duration = Duration::from_secs(1);

/// The maximum debt (usage that has not yet drained from the leaky bucket), in seconds of the rate
/// limit.
///
/// It is short because all clients of a tenant must wait for the debt to drain, even after the
/// credentials that caused it are revoked. A request body that exceeds it fails with 413, a batch
/// of queries with 400, and a response is throttled.
const DEBT_S_MAX: u64 = 30;

/// The maximum debt (usage that has not yet drained) for existing values that writes store again,
/// in seconds of the rate limit.
///
/// The size of these values is known only after the write, so all concurrently admitted writes run.
/// With a cap of [`DEBT_S_MAX`], a caller could repeat such a burst twice per minute. A user's debt
/// against its access key's limit keeps the shorter cap, because that debt reduces the rate
/// available to other users.
const REWRITE_DEBT_S_MAX: u64 = 3600;

/// The factor by which rate limits are multiplied for polls and watches.
///
/// A writer can cause events at 1.67 times its own byte rate limit: base64 adds a third, and the
/// reserve for small requests adds a quarter. With this factor, a watch keeps up with one writer
/// that saturates a limit equal to the reader's.
const POLLS_FACTOR: NonZeroU64 = NonZeroU64::new(2).expect("it is not zero");

/// The body size in bytes that is accepted however low the rate limit is, because a client cannot
/// split a value. It is enough for a batch with one value of the default maximum size.
const BODY_BYTES_AT_ANY_RATE: usize = 2 << 20;

/// The number of requests that one batch of queries may be charged as, however low the rate limit
/// is. It is enough for the batches that the client libraries build.
const BATCH_REQUESTS_AT_ANY_RATE: usize = 100;

/// The maximum number of per-user leaky buckets on a node, and also of users that one access key's
/// bucket tracks. Each takes about 200 bytes. If exceeded, the users with the smallest outstanding
/// usage are forgotten.
const DEBTORS_MAX: usize = if cfg!(test) { 64 } else { 1 << 16 };

/// The byte rate limit divided by this number gives the *reserve*: an extra rate that small
/// requests and responses may use even while the tenant is over its limit.
const RESERVE_DIVISOR: u64 = 4;

/// The maximum size of a body that may use the reserve, the extra rate for small requests of a
/// tenant that is over its byte rate limit. The body must also be no larger than one second of the
/// reserve's rate.
const SMALL_BYTES_MAX: u64 = 4 << 10;

/// The minimum number of bytes that a body is charged to the reserve for small requests. Without
/// it, a tenant that is over its byte rate limit could start unlimited reads, because they have no
/// body.
const SMALL_BYTES_MIN: u64 = 100;

#[cfg(test)]
mod tests;
