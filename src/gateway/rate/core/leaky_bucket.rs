//! A leaky bucket whose drain rate is shared fairly, using two-level generalised processor sharing
//! (Parekh, Gallager 1993).
//!
//! A tenant's usage is added to its *debt*, which drains at the bucket's rate. Half of the rate
//! drains the debt of the access key's own credentials, and the other half is divided equally among
//! the key's users that have debt. Any unused share goes to the remaining debtors.

use super::{BURST, DEBT_S_MAX, DEBTORS_MAX};
use std::collections::{BTreeMap, BTreeSet};
use std::num::NonZeroU64;
use std::time::Duration;
use troupe_base::tenant::Tenant;

/// The number of debt units per request or byte. Debts are stored in billionths, so that a
/// per-second rate multiplied by nanoseconds gives a debt.
const UNIT: u128 = 1_000_000_000;

/// The number of an access key's users that may have a similar amount of outstanding bytes, if
/// these amounts add up to more than one second of the key's rate limit. If exceeded, a request of
/// that size fails with 429, and a response is throttled.
const SIMILAR_DEBTORS_MAX: usize = 3;

/// The maximum factor by which two amounts may differ to count as similar for
/// `SIMILAR_DEBTORS_MAX`.
const SIMILAR_FACTOR: u128 = 4;

#[derive(Debug)]
pub(super) struct LeakyBucket {
    pub(super) per_second: NonZeroU64,
    drained_at: Duration,
    own_debt: u128,
    /// The virtual clock of fair queueing: the total debt that would have drained so far for a user
    /// who was always in debt.
    virtual_time: u128,
    /// For each user in debt, the value of `virtual_time` at which that user's debt will have
    /// drained.
    ends: BTreeMap<Tenant, u128>,
    by_end: BTreeSet<(u128, Tenant)>,
}

impl LeakyBucket {
    pub(super) fn new(now: Duration, per_second: NonZeroU64) -> LeakyBucket {
        LeakyBucket {
            per_second,
            drained_at: now,
            own_debt: 0,
            virtual_time: 0,
            ends: BTreeMap::new(),
            by_end: BTreeSet::new(),
        }
    }

    pub(super) fn drain(&mut self, now: Duration) {
        let paid = now
            .saturating_sub(self.drained_at)
            .as_nanos()
            .saturating_mul(self.rate());
        self.drained_at = self.drained_at.max(now);

        let own = self.own_debt.min(paid / 2);
        let unused = self.pay_users(paid - own);
        self.own_debt = self.own_debt.saturating_sub(own + unused);

        debug_assert!(
            self.ends.is_empty() || unused < self.ends.len() as u128,
            "users in debt leave only a rounding error of their part"
        );
        debug_assert!(
            self.by_end
                .first()
                .is_none_or(|(end, _)| *end > self.virtual_time),
            "paid debts are dropped"
        );
        self.assert_invariants();
    }

    /// Returns how long `tenant` must wait until its debt is at least `headroom` below its share of
    /// the burst allowance, or has drained completely.
    pub(super) fn wait(&self, tenant: Tenant, headroom: u64) -> Duration {
        let users = self.ends.len() as u128;
        let (debt, sharers) = match self.ends.get(&tenant) {
            Some(end) => (end - self.virtual_time, self.sharers_of_user()),
            // Limit the number of users in debt. Otherwise a stream of new users, with one request
            // each, could exceed the rate together.
            None if tenant.is_user() => {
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

    /// Returns how long `tenant` must wait until few enough users have a debt similar to `amount`.
    /// The wait is zero for an access key's own credentials.
    ///
    /// This limits how much new users can consume together, and therefore the number of large
    /// debts. Much larger debts are not counted, so they do not block smaller requests.
    pub(super) fn wait_for_similar(&self, tenant: Tenant, amount: u64) -> Duration {
        let fitting = self
            .per_second
            .get()
            .checked_div(amount)
            .and_then(|count| usize::try_from(count).ok());
        let places = fitting.unwrap_or(usize::MAX).max(SIMILAR_DEBTORS_MAX);
        if !tenant.is_user() || self.ends.len() < places {
            return Duration::ZERO;
        }

        let debt = self.debt_of(DEBT_S_MAX).min(u128::from(amount) * UNIT);
        let low = self.virtual_time + debt / SIMILAR_FACTOR;
        let high = self.virtual_time + debt * SIMILAR_FACTOR;
        let last = self
            .by_end
            .range((low, tenant)..(high, tenant))
            .nth_back(places - 1);
        last.map_or(Duration::ZERO, |(end, _)| {
            self.time_to_pay(end - low, self.sharers_of_user())
        })
    }

    /// Adds `amount` to the tenant's debt, but does not raise the debt above `debt_s_max` seconds
    /// of the rate.
    pub(super) fn charge(&mut self, tenant: Tenant, amount: u64, debt_s_max: u64) {
        // A debt that was incurred at a higher rate may already exceed the maximum. Keep it,
        // because otherwise credentials with a low rate could erase it.
        let debt_max = self.debt_of(debt_s_max);
        let added = |owed: u128| debt_max.saturating_sub(owed).min(u128::from(amount) * UNIT);
        if !tenant.is_user() {
            self.own_debt += added(self.own_debt);
            return;
        }

        let end = self.ends.entry(tenant).or_insert(self.virtual_time);
        self.by_end.remove(&(*end, tenant));
        *end += added(*end - self.virtual_time);
        self.by_end.insert((*end, tenant));
        if self.ends.len() > DEBTORS_MAX {
            self.remove_smallest();
        }
        self.assert_invariants();
    }

    /// Returns the nanoseconds needed to drain all debts at the full rate. If this is zero, the
    /// bucket is empty and can be dropped.
    pub(super) fn backlog_ns(&self) -> u128 {
        let users: u128 = self.ends.values().map(|end| end - self.virtual_time).sum();
        (self.own_debt + users).div_ceil(self.rate())
    }

    fn rate(&self) -> u128 {
        self.per_second.get().into()
    }

    /// Returns the amount of debt that drains in `seconds` at the full rate, in billionths of a
    /// request or byte.
    fn debt_of(&self, seconds: u64) -> u128 {
        self.rate() * u128::from(seconds) * UNIT
    }

    /// Returns the number by which the bucket's rate is divided to get the drain rate of one user
    /// in debt.
    fn sharers_of_user(&self) -> u128 {
        self.ends.len() as u128 * if self.own_debt > 0 { 2 } else { 1 }
    }

    /// Returns the time needed to drain `debt` at the bucket's rate divided by `sharers`. Assumes
    /// that the number of tenants in debt does not change.
    fn time_to_pay(&self, debt: u128, sharers: u128) -> Duration {
        let nanos = debt.saturating_mul(sharers).div_ceil(self.rate());
        Duration::from_nanos(u64::try_from(nanos).unwrap_or(u64::MAX))
    }

    /// Distributes `amount` equally among the users to reduce their debts, and removes the users
    /// whose debt reaches zero. Returns the unused remainder.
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
        if let Some((_, tenant)) = self.by_end.pop_first() {
            self.ends.remove(&tenant);
        }
    }

    fn assert_invariants(&self) {
        debug_assert_eq!(
            self.ends.len(),
            self.by_end.len(),
            "each debtor is in both orders"
        );
        debug_assert!(self.ends.len() <= DEBTORS_MAX, "the debtors are bounded");
        debug_assert!(
            self.by_end
                .first()
                .is_none_or(|(end, tenant)| self.ends.get(tenant) == Some(end)),
            "both orders agree on the debt that ends next"
        );
    }
}
