//! A leaky bucket whose drain is shared fairly: generalised processor sharing (Parekh, Gallager
//! 1993), in two levels.
//!
//! What an account uses becomes its debt. Half of the rate pays off the key's own credentials, and
//! half pays off its users in equal parts. A part that is not needed goes to the others.

use super::{BURST, DEBT_S_MAX, DEBTORS_MAX};
use std::collections::{BTreeMap, BTreeSet};
use std::num::NonZeroU64;
use std::time::Duration;
use troupe_base::tenant::Tenant;

/// Debts count billionths of a request or byte, so that a rate times nanoseconds is a debt.
const UNIT: u128 = 1_000_000_000;

/// Users of a key who may owe similar amounts of bytes, if those add up to more than a second's
/// worth. Beyond it, a request of that size gets 429, and a response is slowed down.
const SIMILAR_DEBTORS_MAX: usize = 3;

/// Amounts are similar if they differ by at most this factor.
const SIMILAR_FACTOR: u128 = 4;

#[derive(Debug)]
pub(super) struct LeakyBucket {
    pub(super) per_second: NonZeroU64,
    drained_at: Duration,
    own_debt: u128,
    /// What would have been paid off for a user who was always in debt.
    virtual_time: u128,
    /// The virtual time at which the debt of each user ends.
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

    /// How long `tenant` has to wait until its debt is `headroom` below the allowed one, or paid.
    pub(super) fn wait(&self, tenant: Tenant, headroom: u64) -> Duration {
        let users = self.ends.len() as u128;
        let (debt, sharers) = match self.ends.get(&tenant) {
            Some(end) => (end - self.virtual_time, self.sharers_of_user()),
            // Otherwise ever new users would exceed the rate together, with one request each.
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

    /// How long `tenant` has to wait until few enough users owe about `amount`. This bounds what
    /// new users can take together, and with it the number of large debts. Much larger debts do not
    /// count, so they lock nobody out.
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

    /// Forgives what would take the debt beyond `debt_s_max` seconds of the rate.
    pub(super) fn charge(&mut self, tenant: Tenant, amount: u64, debt_s_max: u64) {
        // A debt from a higher rate may exceed the maximum. It stays, or credentials with a low
        // rate could erase it.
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

    /// The nanoseconds in which the whole rate pays off all debts. At zero it is as good as a new
    /// bucket.
    pub(super) fn backlog_ns(&self) -> u128 {
        let users: u128 = self.ends.values().map(|end| end - self.virtual_time).sum();
        (self.own_debt + users).div_ceil(self.rate())
    }

    fn rate(&self) -> u128 {
        self.per_second.get().into()
    }

    /// The debt that the whole rate pays off in `seconds`.
    fn debt_of(&self, seconds: u64) -> u128 {
        self.rate() * u128::from(seconds) * UNIT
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
