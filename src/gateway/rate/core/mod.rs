//! The leaky buckets of all keys and users that are in debt. Times count from any fixed moment.

mod leaky_bucket;

use leaky_bucket::LeakyBucket;
use std::collections::BTreeMap;
use std::num::NonZeroU64;
use std::time::Duration;
use troupe_base::tenant::Tenant;
use troupe_control::Limits;

/// What a rate counts.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub(crate) enum Measure {
    Requests,
    Bytes,
    /// The bytes of small bodies that passed although their account had to wait. They count as
    /// `Bytes` too.
    Reserve,
    /// The bytes that an account rewrites while it is in debt. They count as `Bytes` too. They have
    /// the reserve's rate, and close the reserve only to writes that may rewrite stored values.
    Rewrites,
}

/// An account has separate debts for each of these.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub(crate) enum Traffic {
    /// Reads and writes, whose number and size the caller chooses.
    Calls,
    /// Polls and watches. The writers decide how much these carry, so they must not use up the
    /// rates of the caller's other calls.
    Polls,
}

/// What a caller wants to use.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Usage {
    /// A request, with the length of its body if that is known.
    Request(Option<u64>),
    /// Further bytes of an admitted request, which do not wait for the account's debt.
    Admitted(u64),
    /// The queries of an admitted batch, as so many further requests.
    Queries(u64),
    /// A whole response, or the whole body of a request that announced no length.
    Body(u64),
    /// A part of a response. It leaves `headroom` bytes of the burst to the account's requests.
    Chunk { bytes: u64, headroom: u64 },
    /// What a refused call has used without having been admitted. It is spent, so it never waits.
    Refused { requests: u64, bytes: u64 },
    /// The bytes of stored values that a write has rewritten. They are spent too.
    Rewritten(u64),
}

/// What an admitted usage is charged.
type Costs = [(Measure, u64); 3];

/// An account, and the limits that apply to it.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Allowance {
    pub(crate) tenant: Tenant,
    pub(crate) key: Limits,
    /// Those of its temporary credentials.
    pub(crate) user: Limits,
    pub(crate) traffic: Traffic,
}

/// A caller has to wait.
#[derive(Clone, Copy, PartialEq, Eq, Debug, thiserror::Error)]
#[error(
    "the limit of {per_second} {} a second for {}{} is reached: nothing was done, try again in {} s",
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
    /// The number of buckets that starts the next sweep.
    sweep_at: usize,
}

impl Allowance {
    /// The rates that apply, each with the account that it was set for.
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

    /// Whether any rate applies to `usage`.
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

    /// The longest body that may be charged at once.
    pub(crate) fn body_bytes_max(&self) -> usize {
        self.debt_max(Measure::Bytes).max(BODY_BYTES_AT_ANY_RATE)
    }

    /// The most requests that the queries of one batch may count as.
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

    /// Whether a body of `bytes` may use the reserve.
    pub(crate) fn is_small(&self, bytes: u64) -> bool {
        bytes <= SMALL_BYTES_MAX
            && self
                .rates(Measure::Reserve)
                .all(|(_, rate)| bytes.max(SMALL_BYTES_MIN) <= rate.get())
    }

    /// Its place in the bucket of `owner`. A user is alone in its own bucket, and so takes the
    /// place of the key.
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
    /// Charges `usage`, or nothing if the account has to wait. A debt beyond [`DEBT_S_MAX`] is
    /// forgiven, so the caller bounds a usage by [`Allowance::body_bytes_max`] and
    /// [`Allowance::batch_requests_max`]. What is rewritten has [`REWRITE_DEBT_S_MAX`] instead.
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

    /// Decides like [`RateCore::admit`], and charges nothing.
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
                // Several batches may have been admitted at once. The charge for this request alone
                // causes only a short wait, so a longer one is the debt of another batch.
                let exceeded = wait(Measure::Requests, 0, Some(0));
                return exceeded
                    .filter(|exceeded| exceeded.wait > 2 * BURST)
                    .map_or(Ok(costs), Err);
            }
            Usage::Refused { requests, bytes } => {
                // A pipeline passes a debt as a small request does, whatever its length. Unless it
                // uses up the reserve, the next one passes too.
                let is_in_debt = wait(Measure::Bytes, 0, Some(0)).is_some();
                return Ok([
                    (Measure::Requests, requests),
                    (Measure::Bytes, bytes),
                    (Measure::Reserve, if is_in_debt { bytes } else { 0 }),
                ]);
            }
            Usage::Rewritten(bytes) => {
                // A write that passes a debt as a small request may rewrite megabytes.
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

    /// Checks whether a request with a body of `bytes` may rewrite stored values. It may not if it
    /// needs the reserve, and earlier rewrites have exceeded the reserve's rate. Call this before
    /// the request is charged, because otherwise its own body counts as a debt.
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

    /// The wait for debts similar to `bytes`, and, unless `headroom` is `None`, for the account's
    /// own debt.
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
        // Debts stay, and are paid off at the new rate.
        bucket.per_second = per_second;
        bucket
    }

    /// Drops the empty buckets, and then those of the users with the smallest debts, until half of
    /// the places are free.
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

/// An idle caller may use at once what its rate allows in this time. Beyond it: 429.
const BURST: Duration = Duration::from_secs(1);

/// The largest debt, in seconds of its rate. It is short because all who share an account wait for
/// it, also after the credentials that made it are revoked. A larger body gets 413, a larger batch
/// of queries 400, and a larger response is slowed down.
const DEBT_S_MAX: u64 = 30;

/// The largest debt for rewritten values. Their size is known only afterwards, so writes that were
/// admitted together all run. With [`DEBT_S_MAX`], a caller could repeat such a burst twice a minute.
/// A user's debt with its key stays short, because it takes a share of that rate from other users.
const REWRITE_DEBT_S_MAX: u64 = 3600;

/// Polls and watches get this multiple of a rate. With base64, which adds a third, and the reserve,
/// which adds a quarter, a writer causes events of 1.67 times its rate. So a watch keeps up with one
/// writer who floods at the same rate as its reader has.
const POLLS_FACTOR: NonZeroU64 = NonZeroU64::new(2).expect("it is not zero");

/// A body that no rate makes too large, because a value cannot be split. A batch with a value of
/// the default maximum size fits.
const BODY_BYTES_AT_ANY_RATE: usize = 2 << 20;

/// What a batch of queries may count as at any rate. The clients' own batches fit.
const BATCH_REQUESTS_AT_ANY_RATE: usize = 100;

/// The most leaky buckets of users on a node, and the most users with a debt in one bucket of a
/// key. Each takes about 200 bytes. Beyond it, the smallest debts are forgiven.
const DEBTORS_MAX: usize = if cfg!(test) { 64 } else { 1 << 16 };

/// Small requests and responses may use a rate of bytes divided by this, whatever their account
/// owes.
const RESERVE_DIVISOR: u64 = 4;

/// The largest body that is small. It must also fit into a second of the reserve.
const SMALL_BYTES_MAX: u64 = 4 << 10;

/// The least that a body takes from the reserve, so that a debtor cannot start reads without end.
const SMALL_BYTES_MIN: u64 = 100;

#[cfg(test)]
mod tests;
