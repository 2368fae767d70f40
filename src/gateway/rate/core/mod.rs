//! The leaky buckets of all keys and users that are in debt. Times count from any fixed moment.

use std::collections::{BTreeMap, BTreeSet};
use std::num::NonZeroU64;
use std::time::Duration;
use troupe_base::account::Account;
use troupe_control::Limits;

/// What a rate counts.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub(crate) enum Measure {
    Requests,
    Bytes,
    /// The bytes of small bodies that passed although their account had to wait. They count as
    /// `Bytes` too.
    Reserve,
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
    /// A whole response.
    Response(u64),
    /// A part of a response. It leaves `headroom` bytes of the burst to the account's requests.
    Slice { bytes: u64, headroom: u64 },
}

/// What an admitted usage is charged.
type Costs = [(Measure, u64); 3];

/// An account, and the limits that apply to it.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Allowance {
    pub(crate) account: Account,
    pub(crate) key: Limits,
    /// Those of its temporary credentials.
    pub(crate) user: Limits,
}

/// A caller has to wait.
#[derive(Clone, Copy, PartialEq, Eq, Debug, thiserror::Error)]
#[error(
    "the limit of {per_second} {} a second for {} is reached: nothing was done, try again in {} s",
    self.unit(), self.holder(), self.retry_after_s()
)]
pub struct RateExceeded {
    pub(crate) wait: Duration,
    per_second: NonZeroU64,
    measure: Measure,
    is_of_user: bool,
}

#[derive(Debug, Default)]
pub(super) struct RateCore {
    buckets: BTreeMap<(Account, Measure), LeakyBucket>,
    /// The number of buckets that starts the next sweep.
    sweep_at: usize,
}

impl Allowance {
    /// The rates that apply, each with the account that it was set for.
    pub(crate) fn rates(
        &self,
        measure: Measure,
    ) -> impl Iterator<Item = (Account, NonZeroU64)> + use<> {
        let reserve = |limits: Limits| {
            NonZeroU64::new(limits.bytes_per_second?.get().div_ceil(RESERVE_DIVISOR))
        };
        let (key, user) = match measure {
            Measure::Requests => (self.key.requests_per_second, self.user.requests_per_second),
            Measure::Bytes => (self.key.bytes_per_second, self.user.bytes_per_second),
            Measure::Reserve => (reserve(self.key), reserve(self.user)),
        };
        [(self.account.key(), key), (self.account, user)]
            .into_iter()
            .filter_map(|(owner, rate)| Some((owner, rate?)))
    }

    /// Whether any rate applies to `usage`.
    pub(super) fn restricts(&self, usage: Usage) -> bool {
        let has = |measure| self.rates(measure).next().is_some();
        match usage {
            Usage::Request(_) => has(Measure::Requests) || has(Measure::Bytes),
            Usage::Queries(requests) => requests > 0 && has(Measure::Requests),
            Usage::Admitted(bytes) | Usage::Response(bytes) | Usage::Slice { bytes, .. } => {
                bytes > 0 && has(Measure::Bytes)
            }
        }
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
    fn debtor(&self, owner: Account) -> Account {
        if owner.is_user() {
            owner.key()
        } else {
            self.account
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
            Measure::Bytes | Measure::Reserve => "bytes",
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
    /// Charges `usage`, or nothing if the account has to wait. No usage is too large for an idle
    /// rate.
    pub(super) fn admit(
        &mut self,
        now: Duration,
        allowance: &Allowance,
        usage: Usage,
    ) -> Result<(), RateExceeded> {
        for (measure, amount) in self.check(now, allowance, usage)? {
            for (owner, per_second) in allowance.rates(measure).filter(|_| amount > 0) {
                self.bucket(now, (owner, measure), per_second)
                    .charge(allowance.debtor(owner), amount);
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
                // Other batches may have been admitted with it. Its own request explains only a
                // short wait.
                let exceeded = wait(Measure::Requests, 0, Some(0));
                return exceeded
                    .filter(|exceeded| exceeded.wait > 2 * BURST)
                    .map_or(Ok(costs), Err);
            }
            Usage::Admitted(bytes) => (None, bytes, None),
            Usage::Response(bytes) => (None, bytes, Some(0)),
            Usage::Slice { bytes, headroom } => (None, bytes, Some(headroom)),
        };
        let mut for_bytes = wait(Measure::Bytes, bytes, headroom);
        let mut reserved = 0;
        if let Some(exceeded) = for_bytes
            && matches!(usage, Usage::Request(Some(_)) | Usage::Response(_))
            && allowance.is_small(bytes)
        {
            reserved = bytes.max(SMALL_BYTES_MIN);
            for_bytes = wait(Measure::Reserve, reserved, Some(0)).map(|reserve| RateExceeded {
                wait: reserve.wait.min(exceeded.wait),
                ..exceeded
            });
        }
        let for_calls = calls.and_then(|measure| wait(measure, 0, Some(0)));
        for_calls
            .into_iter()
            .chain(for_bytes)
            .max_by_key(|exceeded| exceeded.wait)
            .map_or(Ok(()), Err)?;
        let call = calls.map_or((Measure::Requests, 0), |measure| (measure, 1));
        Ok([call, (Measure::Bytes, bytes), (Measure::Reserve, reserved)])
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
            let bucket = self.bucket(now, (owner, measure), per_second);
            let debtor = allowance.debtor(owner);
            let own = headroom.map_or(Duration::ZERO, |headroom| bucket.wait(debtor, headroom));
            let wait = own.max(bucket.wait_for_similar(debtor, bytes));
            RateExceeded {
                wait,
                per_second,
                measure,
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
        name: (Account, Measure),
        per_second: NonZeroU64,
    ) -> &mut LeakyBucket {
        if self.buckets.len() >= self.sweep_at && !self.buckets.contains_key(&name) {
            self.sweep(now);
        }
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
        self.sweep_at =
            self.buckets.len() + self.buckets.len().clamp(DEBTORS_MAX / 64, DEBTORS_MAX / 2);
    }
}

#[cfg(test)]
mod tests;

// A leaky bucket whose drain is shared fairly: generalised processor sharing (Parekh, Gallager
// 1993), in two levels.
//
// What an account uses becomes its debt. Half of the rate pays off the key's own credentials, and
// half pays off its users in equal parts. A part that is not needed goes to the others.

/// Debts count billionths of a request or byte, so that a rate times nanoseconds is a debt.
const UNIT: u128 = 1_000_000_000;

#[derive(Debug)]
struct LeakyBucket {
    per_second: NonZeroU64,
    drained_at: Duration,
    own_debt: u128,
    /// What would have been paid off for a user who was always in debt.
    virtual_time: u128,
    /// The virtual time at which the debt of each user ends.
    ends: BTreeMap<Account, u128>,
    by_end: BTreeSet<(u128, Account)>,
}

impl LeakyBucket {
    fn new(now: Duration, per_second: NonZeroU64) -> LeakyBucket {
        let (ends, by_end) = Default::default();
        LeakyBucket {
            per_second,
            drained_at: now,
            own_debt: 0,
            virtual_time: 0,
            ends,
            by_end,
        }
    }

    fn drain(&mut self, now: Duration) {
        let paid = now
            .saturating_sub(self.drained_at)
            .as_nanos()
            .saturating_mul(self.rate());
        self.drained_at = self.drained_at.max(now);
        let own = self.own_debt.min(paid / 2);
        let unused = self.pay_users(paid - own);
        self.own_debt = self.own_debt.saturating_sub(own + unused);
        debug_assert_eq!(
            self.ends.len(),
            self.by_end.len(),
            "each debtor is in both orders"
        );
        debug_assert!(
            self.by_end
                .first()
                .is_none_or(|(end, _)| *end > self.virtual_time),
            "paid debts are dropped"
        );
    }

    /// How long `account` has to wait until its debt is `headroom` below the allowed one, or paid.
    fn wait(&self, account: Account, headroom: u64) -> Duration {
        let users = self.ends.len() as u128;
        let (debt, sharers) = match self.ends.get(&account) {
            Some(end) => (end - self.virtual_time, self.sharers_of_user()),
            // Otherwise ever new users would exceed the rate together, with one request each.
            None if account.is_user() => {
                return if users < self.rate() {
                    Duration::ZERO
                } else {
                    BURST
                };
            }
            None => (self.own_debt, if users > 0 { 2 } else { 1 }),
        };
        let allowed = (BURST.as_nanos() * self.rate() / sharers)
            .saturating_sub((1 + u128::from(headroom)) * UNIT);
        self.time_to_pay(debt.saturating_sub(allowed), sharers)
    }

    /// How long `account` has to wait until few enough users owe about `amount`. This bounds what
    /// new users can take together, and with it the number of large debts. Much larger debts do not
    /// count, so they lock nobody out.
    fn wait_for_similar(&self, account: Account, amount: u64) -> Duration {
        let fitting = self
            .per_second
            .get()
            .checked_div(amount)
            .and_then(|count| usize::try_from(count).ok());
        let places = fitting.unwrap_or(usize::MAX).max(SIMILAR_DEBTORS_MAX);
        if !account.is_user() || self.ends.len() < places {
            return Duration::ZERO;
        }
        let debt = u128::from(amount) * UNIT;
        let low = self.virtual_time + debt / SIMILAR_FACTOR;
        let high = self.virtual_time + debt * SIMILAR_FACTOR;
        let last = self
            .by_end
            .range((low, account)..(high, account))
            .nth_back(places - 1);
        last.map_or(Duration::ZERO, |(end, _)| {
            self.time_to_pay(end - low, self.sharers_of_user())
        })
    }

    fn charge(&mut self, account: Account, amount: u64) {
        let debt = u128::from(amount) * UNIT;
        if !account.is_user() {
            self.own_debt += debt;
            return;
        }
        let end = self.ends.entry(account).or_insert(self.virtual_time);
        self.by_end.remove(&(*end, account));
        *end += debt;
        self.by_end.insert((*end, account));
        if self.ends.len() > DEBTORS_MAX {
            self.remove_smallest();
        }
    }

    /// The nanoseconds in which the whole rate pays off all debts. At zero it is as good as a new
    /// bucket.
    fn backlog_ns(&self) -> u128 {
        let users: u128 = self.ends.values().map(|end| end - self.virtual_time).sum();
        (self.own_debt + users).div_ceil(self.rate())
    }

    fn rate(&self) -> u128 {
        self.per_second.get().into()
    }

    /// A user in debt gets the rate divided by this.
    fn sharers_of_user(&self) -> u128 {
        self.ends.len() as u128 * if self.own_debt > 0 { 2 } else { 1 }
    }

    /// It assumes that the number of debtors stays as it is.
    fn time_to_pay(&self, debt: u128, sharers: u128) -> Duration {
        let nanos = debt.saturating_mul(sharers).div_ceil(self.rate());
        Duration::from_nanos(u64::try_from(nanos).unwrap_or(u64::MAX))
    }

    /// Returns what the users did not need of `amount`.
    fn pay_users(&mut self, mut amount: u128) -> u128 {
        while let Some(&(end, _)) = self.by_end.first() {
            let users = self.ends.len() as u128;
            let each = (end - self.virtual_time).min(amount / users);
            self.virtual_time += each;
            amount -= each * users;
            if self.virtual_time < end {
                break;
            }
            self.remove_smallest();
        }
        amount
    }

    fn remove_smallest(&mut self) {
        if let Some((_, account)) = self.by_end.pop_first() {
            self.ends.remove(&account);
        }
    }
}

/// An idle caller may use at once what its rate allows in this time. Beyond it: 429.
const BURST: Duration = Duration::from_secs(1);

/// The most leaky buckets of users on a node, and the most users with a debt in one bucket of a
/// key. Each takes about 200 bytes. Beyond it, the smallest debts are forgiven.
const DEBTORS_MAX: usize = if cfg!(test) { 64 } else { 1 << 16 };

/// Users of a key who may owe similar amounts of bytes, if those add up to more than a second's
/// worth. Beyond it, a request of that size gets 429, and a response is slowed down.
const SIMILAR_DEBTORS_MAX: usize = 3;

/// Amounts are similar if they differ by at most this factor.
const SIMILAR_FACTOR: u128 = 4;

/// Small requests and responses may use a rate of bytes divided by this, whatever their account
/// owes.
const RESERVE_DIVISOR: u64 = 4;

/// The largest body that is small. It must also fit into a second of the reserve.
const SMALL_BYTES_MAX: u64 = 4 << 10;

/// The least that a body takes from the reserve, so that a debtor cannot start reads without end.
const SMALL_BYTES_MIN: u64 = 100;
