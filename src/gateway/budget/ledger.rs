//! Accounting for one budget: the bytes that each owner holds, and whether it may take more.

use super::limits::ESTIMATES_MAX;
use std::collections::BTreeMap;
use troupe_control::KeyId;

/// The account to which bytes are charged.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Owner {
    /// All unauthenticated clients together.
    Anonymous,
    /// An access key.
    Key(KeyId),
}

/// The size of a budget and its use by owner.
///
/// An owner may hold at most as many bytes as are free: one owner gets half of the budget, two get a third each, and so
/// on. A new owner therefore always finds free space, without a reservation. This is the dynamic threshold that
/// switches use to share memory between ports (Choudhury and Hahne, "Dynamic Queue Length Thresholds for Shared-Memory
/// Packet Switches", 1998).
#[derive(Debug)]
pub(super) struct Ledger {
    bytes_max: usize,
    /// The limit for [`Owner::Anonymous`].
    anonymous_bytes_max: usize,
    taken: usize,
    /// Owners that hold nothing are not listed.
    owned: BTreeMap<Owner, usize>,
    /// The number of estimates that are not settled yet.
    estimates: usize,
}

impl Ledger {
    pub(super) fn new(bytes_max: usize, anonymous_bytes_max: usize) -> Ledger {
        Ledger { bytes_max, anonymous_bytes_max, taken: 0, owned: BTreeMap::new(), estimates: 0 }
    }

    /// The most that an owner gets when no other owner holds anything.
    pub(super) fn single_owner_limit(&self) -> usize {
        self.bytes_max / 2
    }

    /// Charges `bytes` to `owner`. Returns false, and charges nothing, if they exceed its limit.
    pub(super) fn take(&mut self, owner: Owner, bytes: usize) -> bool {
        let taken = self.taken.saturating_add(bytes);
        let owned = self.owned.get(&owner).copied().unwrap_or(0).saturating_add(bytes);
        let exceeds_anonymous_limit = owner == Owner::Anonymous && owned > self.anonymous_bytes_max;
        if owned > self.bytes_max.saturating_sub(taken) || exceeds_anonymous_limit {
            return false;
        }
        self.taken = taken;
        self.owned.insert(owner, owned);
        true
    }

    /// Like [`Ledger::take`] for an estimated size, which [`Ledger::settle`] corrects later. Estimates may be far off,
    /// because only a few are open at a time.
    pub(super) fn estimate(&mut self, owner: Owner, bytes: usize) -> bool {
        let is_granted = self.estimates < ESTIMATES_MAX && self.take(owner, bytes);
        self.estimates += usize::from(is_granted);
        is_granted
    }

    /// Replaces an estimate with the real size. This may overdraw the budget: later requests then wait.
    pub(super) fn settle(&mut self, owner: Owner, estimate: usize, bytes: usize) {
        self.estimates -= 1;
        self.release(owner, estimate);
        self.force_take(owner, bytes);
    }

    /// Charges bytes that are already allocated to `owner`, even beyond its limit.
    pub(super) fn force_take(&mut self, owner: Owner, bytes: usize) {
        if bytes > 0 {
            self.taken = self.taken.saturating_add(bytes);
            let owned = self.owned.entry(owner).or_insert(0);
            *owned = owned.saturating_add(bytes);
        }
    }

    pub(super) fn release(&mut self, owner: Owner, bytes: usize) {
        self.taken = self.taken.saturating_sub(bytes);
        if let Some(owned) = self.owned.get_mut(&owner) {
            *owned = owned.saturating_sub(bytes);
            if *owned == 0 {
                self.owned.remove(&owner);
            }
        }
    }

    /// The bytes held by all owners.
    #[cfg(test)]
    pub(super) fn taken(&self) -> usize {
        self.taken
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    fn key(digit: u8) -> Owner {
        Owner::Key(format!("GK{digit:024x}").parse().unwrap())
    }

    #[test]
    fn each_newcomer_finds_as_much_as_the_greediest_owner_holds() {
        let mut ledger = Ledger::new(1200, 1200);
        let take_all = |ledger: &mut Ledger, owner| (0..).take_while(|_| ledger.take(owner, 1)).count();
        assert_eq!(take_all(&mut ledger, key(1)), 600);
        assert_eq!(take_all(&mut ledger, key(2)), 300);
        assert!(!ledger.take(key(1), 1));
        // Bytes that the first owner releases are available to both.
        ledger.release(key(1), 300);
        assert_eq!(take_all(&mut ledger, key(2)), 150);
        assert_eq!(take_all(&mut ledger, Owner::Anonymous), 225);
    }

    #[test]
    fn a_single_request_is_granted_up_to_the_lone_share() {
        let mut ledger = Ledger::new(1000, 1000);
        assert!(!ledger.take(key(1), 501));
        assert!(!ledger.take(key(1), usize::MAX));
        assert!(ledger.take(key(1), ledger.single_owner_limit()));
        ledger.release(key(1), 500);
        assert_eq!((ledger.taken(), ledger.owned.len()), (0, 0));
    }

    #[test]
    fn anonymous_clients_have_a_lower_limit_and_their_bytes_move_to_the_key() {
        let mut ledger = Ledger::new(1000, 100);
        assert!(ledger.take(Owner::Anonymous, 100));
        assert!(!ledger.take(Owner::Anonymous, 1));
        ledger.release(Owner::Anonymous, 100);
        ledger.force_take(key(1), 100);
        assert!(ledger.take(Owner::Anonymous, 100));
        assert_eq!(ledger.taken(), 200);
    }

    #[test]
    fn estimates_may_be_wrong_as_few_are_open_at_a_time() {
        let mut ledger = Ledger::new(1000, 0);
        let given = (0..).take_while(|_| ledger.estimate(key(1), 1)).count();
        assert_eq!(given, ESTIMATES_MAX);
        ledger.settle(key(1), 1, 5000);
        assert!(!ledger.estimate(key(1), 1) && !ledger.estimate(key(2), 1), "there is no room");
        ledger.release(key(1), 5000);
        assert!(ledger.estimate(key(2), 1));
    }

    proptest! {
        #[test]
        fn the_total_never_exceeds_the_budget(asks in prop::collection::vec((0u8..4, 0usize..500), 0..200)) {
            let mut ledger = Ledger::new(1000, 1000);
            let mut held = Vec::new();
            for (owner, bytes) in asks {
                if ledger.take(key(owner), bytes) {
                    held.push((owner, bytes));
                } else if let Some((owner, bytes)) = held.pop() {
                    ledger.release(key(owner), bytes);
                }
                prop_assert_eq!(ledger.taken(), held.iter().map(|(_, bytes)| bytes).sum::<usize>());
                prop_assert!(ledger.taken() <= 1000);
            }
        }
    }
}
