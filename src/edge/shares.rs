//! How many slots of a listener the requests of one principal may hold.
//!
//! The rule is the dynamic threshold of the memory budgets: a principal may hold a multiple of the free slots, so the
//! next principal always finds some. Polls are counted separately from other calls, so a key whose polls are at their
//! limit can still write.

use super::limits::{ASSURED_DIVISOR, NO_POLLS_DIVISOR, SHARE_PER_FREE_SLOT, UNAUTHENTICATED_DIVISOR};
use std::collections::BTreeMap;
use troupe_actors::control::{AdminTokenId, KeyId};

/// The owner of a share. A request without one is unauthenticated.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Principal {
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
}

/// What a slot is used for.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Purpose {
    /// A request that is answered as soon as possible.
    Call,
    /// A request that may wait for minutes.
    Poll,
}

/// The principal already holds its whole share.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct ShareUsedUp;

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
        let held = self.held.get(&(principal, purpose)).copied().unwrap_or(0);
        if held >= self.share(purpose) {
            return Err(ShareUsedUp);
        }
        self.held.insert((principal, purpose), held + 1);
        self.taken += 1;
        self.polls += usize::from(purpose == Purpose::Poll);
        Ok(())
    }

    pub(super) fn release(&mut self, principal: Principal, purpose: Purpose) {
        if let Some(held @ 2..) = self.held.remove(&(principal, purpose)) {
            self.held.insert((principal, purpose), held - 1);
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

#[cfg(test)]
mod tests {
    use super::*;
    use crate::edge::limits::CONNECTIONS_MAX_DEFAULT;

    fn key(number: u8) -> Principal {
        Principal::Key(KeyId([number; 12]))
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
