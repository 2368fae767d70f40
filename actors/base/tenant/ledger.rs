//! Divides a limited resource, such as memory or connections, among tenants.
//!
//! An access key may use a multiple of the amount that remains free, and each of its users may use
//! as much as remains of the key's share. This is the dynamic threshold scheme of network switches
//! (Choudhury, Hahne: "Dynamic Queue Length Thresholds for Shared-Memory Packet Switches", 1998).
//! Enough tenants can exhaust any threshold, so the ledger also identifies the tenants that must
//! release resources.

use super::Tenant;
use crate::limits::KEY_RESERVE_DIVISOR;
use std::cmp::Reverse;
use std::collections::BTreeMap;

/// Tracks how much of a limited resource each tenant is using, and computes each tenant's fair
/// share. Tenants with no usage take no memory.
#[derive(Debug)]
pub struct Ledger {
    size: u64,
    per_free: u64,
    /// The usage of each access key, including the usage of its users.
    keys: Ranking,
    /// The usage of each user, grouped by access key.
    users: BTreeMap<Tenant, Ranking>,
}

/// Tenants ordered by usage, largest first. Among tenants with equal usage, the tenant whose usage
/// has been unchanged longest comes first.
#[derive(Debug, Default)]
struct Ranking {
    total: u64,
    changes: u64,
    ranks: BTreeMap<Tenant, (Reverse<u64>, u64)>,
    order: BTreeMap<(Reverse<u64>, u64), Tenant>,
}

/// A tenant that must release resources because it uses more than a tenant that requests them.
///
/// The usage is compared at the level of the hierarchy at which the two tenants differ: between two
/// access keys, between a key's own credentials and all its users together, or between two users.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct LargerHolder {
    /// The tenant that must release resources.
    pub tenant: Tenant,
    /// The usage on the side of `tenant`, at the level at which the two tenants are compared.
    pub held: u64,
    /// The usage on the side of the requesting tenant, at the level at which the two tenants are
    /// compared.
    pub asker_held: u64,
}

impl Ledger {
    /// Creates a ledger for a resource of `size` units. An access key may use `per_free` units for
    /// each unit that remains free.
    pub fn new(size: u64, per_free: u64) -> Ledger {
        Ledger {
            size,
            per_free,
            keys: Ranking::default(),
            users: BTreeMap::new(),
        }
    }

    /// Changes the total size of the resource. The new size may be less than the current usage.
    pub fn resize(&mut self, size: u64) {
        self.size = size;
    }

    /// Returns the total usage of all tenants.
    pub fn total(&self) -> u64 {
        self.keys.total
    }

    /// Returns the usage of `tenant`. For an access key, this excludes the usage of the key's
    /// users.
    pub fn held(&self, tenant: Tenant) -> u64 {
        if tenant.is_user() {
            self.users
                .get(&tenant.key())
                .map_or(0, |users| users.held(tenant))
        } else {
            self.keys.held(tenant) - self.held_by_users(tenant)
        }
    }

    /// Returns approximately the largest amount that `tenant` can get when the resource is
    /// otherwise unused. The returned amount always fits in that case.
    pub fn lone_share(&self, tenant: Tenant) -> u64 {
        let share = self.size / (self.per_free + 1) * self.per_free;
        if tenant.is_user() {
            share - share.div_ceil(KEY_RESERVE_DIVISOR)
        } else {
            share
        }
    }

    /// Returns whether `tenant` would stay within its fair share after using `amount` more.
    pub fn fits(&self, tenant: Tenant, amount: u64) -> bool {
        let Some(free) = self.size.checked_sub(self.total().saturating_add(amount)) else {
            return false;
        };
        let key = tenant.key();
        let share = free.saturating_add(1).saturating_mul(self.per_free);
        if !tenant.is_user() {
            return self.keys.held(key) + amount <= share;
        }
        let reserve = self.held(key).max(share / KEY_RESERVE_DIVISOR);
        let left = share.checked_sub(reserve + self.held_by_users(key) + amount);
        left.is_some_and(|left| self.held(tenant) <= left)
    }

    /// Adds `amount` to the usage of `tenant`, without checking that it fits.
    pub fn charge(&mut self, tenant: Tenant, amount: u64) {
        self.change(tenant, |held| held + amount);
    }

    /// Subtracts a previously charged `amount` from the usage of `tenant`.
    pub fn release(&mut self, tenant: Tenant, amount: u64) {
        debug_assert!(
            amount <= self.held(tenant),
            "only what was charged is released"
        );
        self.change(tenant, |held| held - amount);
    }

    /// Returns the tenants that use more than `asker` and must release resources for it, largest
    /// first. Tenants of access keys with a higher total usage come before the other tenants of the
    /// asker's own key.
    pub fn larger_holders(&self, asker: Tenant) -> impl Iterator<Item = LargerHolder> {
        let key = asker.key();
        let asker_held = self.keys.held(key);

        let larger_keys = self
            .keys
            .largest_first()
            .take_while(move |(_, held)| *held > asker_held);
        let of_others = larger_keys.flat_map(move |(other, held)| {
            self.members(other).map(move |(tenant, _)| LargerHolder {
                tenant,
                held,
                asker_held,
            })
        });

        // Within an access key, two users are compared directly, and the key's own credentials are
        // compared with all its users together.
        let own = self.held(key);
        let users = self.held_by_users(key);
        let alone = self.held(asker);
        let of_same = self.members(key).map(move |(tenant, held)| {
            let (held, asker_held) = match (tenant.is_user(), asker.is_user()) {
                (true, false) => (users, own),
                (false, true) => (own, users),
                (true, true) | (false, false) => (held, alone),
            };
            LargerHolder {
                tenant,
                held,
                asker_held,
            }
        });

        of_others.chain(of_same.take_while(|holder| holder.held > holder.asker_held))
    }

    /// Returns the tenants of the access key `key` with their usage, largest user first. The key's
    /// own credentials come first if they use more than all its users together, and last otherwise.
    fn members(&self, key: Tenant) -> impl Iterator<Item = (Tenant, u64)> {
        let own = self.held(key);
        let is_first = own > self.held_by_users(key);
        let users = self
            .users
            .get(&key)
            .into_iter()
            .flat_map(Ranking::largest_first);
        let [first, last] =
            [is_first, !is_first && own > 0].map(|is_here| is_here.then_some((key, own)));
        first.into_iter().chain(users).chain(last)
    }

    fn held_by_users(&self, key: Tenant) -> u64 {
        self.users.get(&key).map_or(0, |users| users.total)
    }

    fn change(&mut self, tenant: Tenant, change: impl Fn(u64) -> u64) {
        self.keys.change(tenant.key(), &change);
        if tenant.is_user() {
            let users = self.users.entry(tenant.key()).or_default();
            users.change(tenant, &change);
            if users.total == 0 {
                self.users.remove(&tenant.key());
            }
        }
    }
}

impl Ranking {
    fn held(&self, tenant: Tenant) -> u64 {
        self.ranks
            .get(&tenant)
            .map_or(0, |(Reverse(held), _)| *held)
    }

    fn largest_first(&self) -> impl Iterator<Item = (Tenant, u64)> {
        self.order
            .iter()
            .map(|((Reverse(held), _), tenant)| (*tenant, *held))
    }

    fn change(&mut self, tenant: Tenant, change: &impl Fn(u64) -> u64) {
        let held = change(self.held(tenant));
        self.total = change(self.total);
        self.changes += 1;
        if let Some(rank) = self.ranks.remove(&tenant) {
            self.order.remove(&rank);
        }
        if held > 0 {
            self.ranks.insert(tenant, (Reverse(held), self.changes));
            self.order.insert((Reverse(held), self.changes), tenant);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const APP: Tenant = Tenant::of_key([1; 12]);
    const OTHER: Tenant = Tenant::of_key([2; 12]);

    fn user(number: u32) -> Tenant {
        APP.user("bucket", &number.to_string())
    }

    fn take_all(ledger: &mut Ledger, tenant: Tenant) -> u64 {
        while ledger.fits(tenant, 1) {
            ledger.charge(tenant, 1);
        }
        ledger.held(tenant)
    }

    fn larger(ledger: &Ledger, asker: Tenant) -> Vec<Tenant> {
        ledger
            .larger_holders(asker)
            .map(|holder| holder.tenant)
            .collect()
    }

    #[test]
    fn a_key_may_hold_only_as_much_as_remains_free() {
        let mut ledger = Ledger::new(1200, 1);
        assert!(
            [APP, user(0)]
                .iter()
                .all(|tenant| ledger.fits(*tenant, ledger.lone_share(*tenant)))
        );
        assert!(!ledger.fits(APP, u64::MAX));
        assert_eq!(
            [APP, OTHER].map(|key| take_all(&mut ledger, key)),
            [600, 300]
        );
    }

    #[test]
    fn users_leave_room_for_each_other_and_all_of_them_for_their_key_and_for_other_keys() {
        let mut ledger = Ledger::new(1200, 1);
        let taken: Vec<_> = (0..100)
            .map(|number| take_all(&mut ledger, user(number)))
            .collect();
        assert!(
            taken[0] < 400 && taken[1] > 100 && taken[99] == 0,
            "{taken:?}"
        );
        assert!(ledger.fits(APP, 16) && ledger.fits(OTHER, 300));
        (0..)
            .zip(taken)
            .for_each(|(number, amount)| ledger.release(user(number), amount));
        assert!(ledger.users.is_empty() && ledger.keys.order.is_empty() && ledger.total() == 0);
    }

    #[test]
    fn the_largest_and_then_the_oldest_holder_makes_room_and_nobody_does_for_a_larger_one() {
        let mut ledger = Ledger::new(100, 1);
        for (tenant, amount) in [
            (user(1), 5),
            (user(2), 5),
            (user(3), 9),
            (APP, 12),
            (OTHER, 20),
        ] {
            ledger.charge(tenant, amount);
        }
        assert_eq!(larger(&ledger, user(0)), [user(3), user(1), user(2)]);
        assert_eq!(larger(&ledger, user(1)), [user(3)]);
        assert_eq!(larger(&ledger, user(3)), []);
        assert_eq!(larger(&ledger, APP), [user(3), user(1), user(2)]);
        assert_eq!(larger(&ledger, OTHER), [user(3), user(1), user(2), APP]);
        ledger.charge(APP, 8);
        assert_eq!(
            (larger(&ledger, user(3)), larger(&ledger, APP)),
            (vec![APP], vec![])
        );
    }
}
