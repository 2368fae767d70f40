//! The leaky buckets of all keys and users that are in debt. Times count from any fixed moment.

use super::leaky_bucket::LeakyBucket;
use super::limits::{DEBTORS_MAX, REVOCATIONS_PER_S};
use std::collections::BTreeMap;
use std::num::NonZeroU64;
use std::time::Duration;
use troupe_base::account::Account;
use troupe_control::Limits;

/// What a rate counts.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub(crate) enum Measure {
    Requests,
    Bytes,
    Revocations,
}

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
    pub(crate) fn rates(&self, measure: Measure) -> impl Iterator<Item = (Account, NonZeroU64)> + use<> {
        let (key, user) = match measure {
            Measure::Requests => (self.key.requests_per_second, self.user.requests_per_second),
            Measure::Bytes => (self.key.bytes_per_second, self.user.bytes_per_second),
            Measure::Revocations => (REVOCATIONS_PER_S, None),
        };
        [(self.account.key(), key), (self.account, user)]
            .into_iter()
            .filter_map(|(owner, rate)| Some((owner, rate?)))
    }

    /// Its place in the bucket of `owner`. A user is alone in its own bucket, and so takes the place of the key.
    fn debtor(&self, owner: Account) -> Account {
        if owner.is_user() { owner.key() } else { self.account }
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
            Measure::Bytes => "bytes",
            Measure::Revocations => "revocations",
        }
    }

    fn holder(&self) -> &'static str {
        if self.is_of_user { "these temporary credentials" } else { "this access key" }
    }
}

impl RateCore {
    /// Charges all `costs`, or none if the account has to wait for one of their measures. The amounts do not decide that,
    /// so no request is too large for its rate.
    pub(super) fn admit(
        &mut self,
        now: Duration,
        allowance: &Allowance,
        costs: &[(Measure, u64)],
    ) -> Result<(), RateExceeded> {
        let mut longest = None::<RateExceeded>;
        for &(measure, _) in costs {
            for (owner, per_second) in allowance.rates(measure) {
                let wait = self.bucket(now, (owner, measure), per_second).wait(allowance.debtor(owner));
                if wait > longest.map_or(Duration::ZERO, |longest| longest.wait) {
                    longest = Some(RateExceeded { wait, per_second, measure, is_of_user: owner.is_user() });
                }
            }
        }
        longest.map_or(Ok(()), Err)?;
        costs.iter().for_each(|cost| self.charge(now, allowance, *cost));
        Ok(())
    }

    /// Charges what can no longer be refused.
    pub(super) fn charge(&mut self, now: Duration, allowance: &Allowance, (measure, amount): (Measure, u64)) {
        for (owner, per_second) in allowance.rates(measure).filter(|_| amount > 0) {
            self.bucket(now, (owner, measure), per_second).charge(allowance.debtor(owner), amount);
        }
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
        let bucket = self.buckets.entry(name).or_insert_with(|| LeakyBucket::new(now, per_second));
        bucket.drain(now);
        bucket.set_rate(per_second);
        bucket
    }

    /// Drops the empty buckets, and then those of the users with the smallest debts, until half of the places are free.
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
        self.sweep_at = self.buckets.len() + self.buckets.len().clamp(DEBTORS_MAX / 64, DEBTORS_MAX / 2);
    }
}

#[cfg(test)]
mod tests;
