//! Prevents a slow device from starving on an item that a faster device keeps changing.
//!
//! After repeated conflicts, a device asks for a *turn* by listing the item in its receipt, which other devices watch.
//! Those devices then hold back their writes of the item for a while.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use super::receipt::Receipt;
use crate::limits;

/// This device's contended items, and the turns of other devices. Times are monotonic.
#[derive(Default)]
pub(crate) struct Turns {
    /// Whether the next batch must omit the contended items, so that it succeeds and delivers the request for a turn.
    pub(crate) must_ask: bool,
    /// How often in a row the write of each item has lost to a concurrent write.
    losses: BTreeMap<String, u32>,
    /// The receipts that ask for a turn by their keys, each with the end of that turn.
    claims: BTreeMap<String, (Receipt, Duration)>,
}

impl Turns {
    /// Records that the writes of `keys` have lost to concurrent writes. After repeated losses, sets `must_ask`.
    pub(crate) fn lose(&mut self, keys: impl IntoIterator<Item = String>) {
        self.must_ask = false;
        for key in keys {
            let losses = self.losses.entry(key).or_default();
            *losses += 1;
            self.must_ask |= *losses >= limits::LOSSES_TO_ASK;
        }
    }

    pub(crate) fn forget(&mut self, key: &str) {
        self.losses.remove(key);
    }

    pub(crate) fn forget_all(&mut self) {
        self.losses.clear();
    }

    pub(crate) fn has_losses(&self) -> bool {
        !self.losses.is_empty()
    }

    /// Returns the keys of the items whose writes have lost at least `times` times in a row.
    pub(crate) fn lost(&self, times: u32) -> impl Iterator<Item = &String> {
        let losses = self.losses.iter();
        losses
            .filter(move |(_, losses)| **losses >= times)
            .map(|(key, _)| key)
    }

    /// Takes note of another device's receipt. The same receipt does not prolong a turn.
    pub(crate) fn hear(&mut self, receipt_key: &str, receipt: Receipt, now: Duration) {
        if receipt.wants.is_empty() {
            self.claims.remove(receipt_key);
        } else if self
            .claims
            .get(receipt_key)
            .is_none_or(|(known, _)| *known != receipt)
        {
            let wait = Duration::from_millis(receipt.wait_ms.try_into().unwrap_or(0))
                .min(limits::TURN_MAX);
            self.claims
                .insert(receipt_key.to_owned(), (receipt, now + wait));
        }
    }

    /// Returns the keys that the next batch must omit: those that other devices have asked for and, if `must_ask` is
    /// set, this device's own contended items.
    pub(crate) fn held(&self, now: Duration) -> BTreeSet<String> {
        let current = self.claims.values().filter(|(_, until)| now < *until);
        let claimed: BTreeSet<_> = current
            .flat_map(|(receipt, _)| receipt.wants.clone())
            .collect();
        let wanted = self.lost(limits::LOSSES_TO_ASK).cloned().collect();
        if self.must_ask {
            &claimed | &wanted
        } else {
            &claimed - &wanted
        }
    }
}
