//! Bounds the disk space of the outcomes that one node has recorded as a leader.
//!
//! The count is kept in memory, so it starts again with the node.

use super::request::{Transaction, TransactionBody};
use std::collections::{BTreeMap, VecDeque};
use troupe_base::ids::BucketId;
use troupe_base::limits::{OUTCOME_BYTES_MAX, OUTCOME_KEPT_MS, OUTCOME_QUOTA_BYTES_MIN};

/// Outcomes are counted together for this long.
const PERIOD_MS: u64 = 60_000;

/// The bytes of outcomes that are not purged yet. An account may hold at most as many as remain free.
#[derive(Debug, Default)]
pub(super) struct OutcomeBudget {
    /// When each period began, and what was recorded in it. The oldest comes first.
    periods: VecDeque<(u64, BTreeMap<OutcomeAccount, u64>)>,
    total: u64,
}

/// An access key has two accounts in each bucket, so that large jobs leave room for acknowledgements and locks.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub(super) struct OutcomeAccount {
    bucket: BucketId,
    owner: Option<[u8; 4]>,
    has_values: bool,
}

impl OutcomeAccount {
    pub(super) fn of(transaction: &Transaction) -> OutcomeAccount {
        let has_values = matches!(transaction.body, TransactionBody::Take(_))
            || transaction.operations().iter().any(|operation| operation.wants_values);
        OutcomeAccount {
            bucket: transaction.partition.bucket,
            owner: transaction.once.map(|once| once.owner),
            has_values,
        }
    }
}

impl OutcomeBudget {
    /// Whether the account may record more. `now_ms` is monotonic, and `quota` the bucket's quota of bytes.
    pub(super) fn has_room(&mut self, now_ms: u64, account: OutcomeAccount, quota: Option<u64>) -> bool {
        let is_purged = |(began, _): &mut (u64, _)| *began + PERIOD_MS + OUTCOME_KEPT_MS <= now_ms;
        while let Some((_, purged)) = self.periods.pop_front_if(is_purged) {
            self.total -= purged.values().sum::<u64>();
        }
        let held: u64 = self.periods.iter().filter_map(|(_, accounts)| accounts.get(&account)).sum();
        held < OUTCOME_BYTES_MAX.saturating_sub(self.total)
            && quota.is_none_or(|quota| held < quota.max(OUTCOME_QUOTA_BYTES_MIN))
    }

    pub(super) fn charge(&mut self, now_ms: u64, account: OutcomeAccount, bytes: u64) {
        self.total += bytes;
        match self.periods.back_mut().filter(|(began, _)| now_ms < began + PERIOD_MS) {
            Some((_, accounts)) => *accounts.entry(account).or_default() += bytes,
            None => self.periods.push_back((now_ms, [(account, bytes)].into())),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_account_leaves_room_for_others_and_gets_its_own_back_after_the_purge() {
        let [greedy, other] = [true, false].map(|has_values| OutcomeAccount {
            bucket: BucketId([1; 32]),
            owner: None,
            has_values,
        });
        let mut budget = OutcomeBudget::default();
        budget.charge(0, greedy, OUTCOME_QUOTA_BYTES_MIN);
        assert_eq!((budget.has_room(0, greedy, None), budget.has_room(0, greedy, Some(1))), (true, false));
        budget.charge(1, greedy, OUTCOME_BYTES_MAX / 2);
        assert!(!budget.has_room(OUTCOME_KEPT_MS, greedy, None));
        assert!(budget.has_room(OUTCOME_KEPT_MS, other, Some(1)));
        assert!(budget.has_room(OUTCOME_KEPT_MS + PERIOD_MS, greedy, Some(1)));
    }
}
