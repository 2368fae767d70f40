//! How many slots of a listener the requests of one principal may hold.
//!
//! The rule is the dynamic threshold of the memory budgets: a principal may hold a multiple of the free slots, so the
//! next principal always finds some. Polls are counted separately from other calls, so a key whose polls are at their
//! limit can still write.
//!
//! Temporary credentials count towards the share of their key, because its holder can derive any number of them. Each
//! user of such credentials gets only a part of that share.

use super::limits::{ASSURED_DIVISOR, NO_POLLS_DIVISOR, SHARE_PER_FREE_SLOT, UNAUTHENTICATED_DIVISOR};
use std::collections::BTreeMap;
use troupe_control::{AdminTokenId, KeyId};

/// The owner of a share. A request without one is unauthenticated.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Principal {
    /// An access key whose signature was verified.
    Key(KeyId),
    /// An admin token of the control plane.
    Token(AdminTokenId),
    /// The admin socket, or the admin token of the configuration.
    Operator,
    /// The metrics token of the configuration.
    Scraper,
    /// All health probes together.
    Probes,
    /// Temporary credentials of an access key. The number tells their users apart.
    Delegate(KeyId, u64),
}

impl Principal {
    /// The principal whose share it uses: the access key of temporary credentials, otherwise itself.
    pub(super) fn share_owner(self) -> Principal {
        if let Principal::Delegate(key, _) = self { Principal::Key(key) } else { self }
    }
}

/// What a slot is used for.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Purpose {
    /// A request that is answered as soon as possible.
    Call,
    /// A request that may wait for minutes.
    Poll,
}

/// The principal already holds its whole share.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct ShareUsedUp;

/// The requests in progress at one listener, by principal.
#[derive(Debug)]
pub(super) struct Shares {
    slots: usize,
    taken: usize,
    polls: usize,
    /// Principals that hold nothing are not listed.
    held: BTreeMap<(Principal, Purpose), usize>,
}

impl Shares {
    pub(super) fn new(slots: usize) -> Shares {
        Shares { slots, taken: 0, polls: 0, held: BTreeMap::new() }
    }

    pub(super) fn take(&mut self, principal: Principal, purpose: Purpose) -> Result<(), ShareUsedUp> {
        let held = |principal| self.held.get(&(principal, purpose)).copied().unwrap_or(0);
        let owner = principal.share_owner();
        let left = self.share(purpose).saturating_sub(held(owner));
        if left == 0 || (principal != owner && held(principal) >= left) {
            return Err(ShareUsedUp);
        }
        for account in accounts(principal) {
            *self.held.entry((account, purpose)).or_default() += 1;
        }
        self.taken += 1;
        self.polls += usize::from(purpose == Purpose::Poll);
        Ok(())
    }

    pub(super) fn release(&mut self, principal: Principal, purpose: Purpose) {
        for account in accounts(principal) {
            match self.held.get_mut(&(account, purpose)) {
                Some(held @ 2..) => *held -= 1,
                Some(_) | None => _ = self.held.remove(&(account, purpose)),
            }
        }
        self.taken -= 1;
        self.polls -= usize::from(purpose == Purpose::Poll);
    }

    pub(super) fn is_empty(&self) -> bool {
        self.held.is_empty()
    }

    fn share(&self, purpose: Purpose) -> usize {
        let all_but = |divisor| self.slots - self.slots / divisor;
        let free = all_but(UNAUTHENTICATED_DIVISOR).saturating_sub(self.taken);
        let (free, assured) = match purpose {
            Purpose::Call => (free, self.slots.div_ceil(ASSURED_DIVISOR)),
            Purpose::Poll => (free.min(all_but(NO_POLLS_DIVISOR) - self.polls), 0),
        };
        free.saturating_mul(SHARE_PER_FREE_SLOT).max(assured)
    }
}

/// The principals for which a request of `principal` is counted.
fn accounts(principal: Principal) -> impl Iterator<Item = Principal> {
    let owner = principal.share_owner();
    std::iter::once(owner).chain((principal != owner).then_some(principal))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::edge::limits::CONNECTIONS_MAX_DEFAULT;

    fn key(number: u8) -> Principal {
        Principal::Key(KeyId::from_random([number; 12]))
    }

    fn take_all(shares: &mut Shares, number: u8, purpose: Purpose) -> usize {
        std::iter::from_fn(|| shares.take(key(number), purpose).ok()).count()
    }

    #[test]
    fn polls_leave_slots_for_other_keys_and_shares_even_out_as_polls_are_renewed() {
        let mut shares = Shares::new(CONNECTIONS_MAX_DEFAULT);
        assert_eq!([0, 1].map(|number| take_all(&mut shares, number, Purpose::Poll)), [10_240, 1707]);
        for _ in 0..10_240 {
            shares.release(key(0), Purpose::Poll);
            take_all(&mut shares, 0, Purpose::Poll);
            take_all(&mut shares, 1, Purpose::Poll);
        }
        assert!(shares.held.values().all(|held| (5580..5590).contains(held)), "{shares:?}");
    }

    #[test]
    fn users_of_temporary_credentials_leave_slots_for_each_other_and_together_get_one_share() {
        let mut shares = Shares::new(CONNECTIONS_MAX_DEFAULT);
        let user = |number| Principal::Delegate(KeyId::from_random([0; 12]), number);
        let taken: Vec<_> = (0..100)
            .map(|number| std::iter::from_fn(|| shares.take(user(number), Purpose::Poll).ok()).count())
            .collect();
        assert_eq!((&taken[..2], taken.iter().sum()), (&[8778, 1254][..], 10_240));
        assert_eq!([0, 1].map(|number| take_all(&mut shares, number, Purpose::Poll)), [0, 1707]);
        for (number, count) in (0..).zip(taken) {
            (0..count).for_each(|_| shares.release(user(number), Purpose::Poll));
        }
        assert_eq!(shares.held.keys().collect::<Vec<_>>(), [&(key(1), Purpose::Poll)]);
    }

    #[test]
    fn no_number_of_keys_takes_the_slots_that_another_key_needs_for_its_calls() {
        let mut shares = Shares::new(CONNECTIONS_MAX_DEFAULT);
        assert_eq!(
            (0..100).map(|number| take_all(&mut shares, number, Purpose::Poll)).sum::<usize>(),
            12_288
        );
        assert_eq!(
            [0, 1, 2, 3].map(|number| take_all(&mut shares, number, Purpose::Call)),
            [1707, 285, 256, 256]
        );
    }
}
