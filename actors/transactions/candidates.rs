//! The *candidates* of a take: the first keys of its range that may have a value.
//!
//! The leader first lists the candidates from its local replica, and the other replicas in its
//! majority check that they have no additional keys. If that check fails, a quorum read finds the
//! candidates while the leader continues to decide other transactions. The leader adds the keys
//! that those transactions write, so a take sees either all or none of an earlier transaction. The
//! leader cannot do that for another leader's proposals, so in that case the range is read again.

use std::collections::VecDeque;
use std::ops::ControlFlow;
use troupe_base::clock::WallMs;
use troupe_base::cluster_time::ClusterTime;
use troupe_base::ids::{PartitionHash, SortKey};
use troupe_base::limits::TAKE_ITEMS_MAX;
use troupe_quorum::message::transaction::TakeKind;
use troupe_quorum::page::merge::order;
use troupe_shard::{HeadScan, RangeHead, Register};
use troupe_store::Snapshot;
use troupe_store::range::KeyRange;

/// The keys that a take (a request that removes or leases the first items of a range) can choose
/// from. The list contains every key that has a value in the first part of the range, and possibly
/// keys that no longer have a value.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct TakeCandidates {
    partition: PartitionHash,
    kind: TakeKind,
    /// The first part of the take's range, for which `keys` is complete.
    covered: KeyRange,
    /// The candidate keys, in the order of the range. There are at most [`TAKE_ITEMS_MAX`].
    keys: VecDeque<SortKey>,
    /// Whether there may be items to take beyond `covered`.
    has_more: bool,
    /// The logical time of the newest finished proposal whose writes are reflected in `keys`.
    finished: u64,
    /// The value for [`RangeHead::omitted`], with which other replicas check the list. `None`
    /// unless the keys were read from the leader's replica alone.
    omitted: Option<u64>,
}

impl TakeCandidates {
    /// Creates an empty candidate list for a read of the range that is about to start. All
    /// proposals up to the logical time `finished` must already be finished, so that the read sees
    /// their writes.
    pub fn new(
        partition: PartitionHash,
        kind: TakeKind,
        now: WallMs,
        finished: u64,
    ) -> TakeCandidates {
        let covered = kind.range_at(now);
        TakeCandidates {
            partition,
            kind,
            covered,
            keys: VecDeque::new(),
            has_more: false,
            finished,
            omitted: None,
        }
    }

    /// Adds the `keys` that a read has found, which must be in the order of the range. If
    /// `has_more` is set, the range continues after the last key, and `keys` must not be empty.
    pub(crate) fn add_read(&mut self, keys: &[SortKey], has_more: bool) {
        debug_assert!(
            !has_more || !keys.is_empty(),
            "a read goes on until it finds a key"
        );
        if let Some(last) = keys
            .last()
            .filter(|last| has_more && self.covered.contains(last.as_str()))
        {
            self.end_at(last);
        }
        keys.iter().for_each(|key| self.add(key));
        self.assert_invariants();
    }

    /// Adds the `keys` that were read from the leader's replica alone, like
    /// `TakeCandidates::add_read`. Also stores `omitted`, which the other replicas need to check
    /// the list.
    pub fn add_local(&mut self, keys: &[SortKey], has_more: bool, omitted: u64) {
        self.omitted = Some(omitted);
        self.add_read(keys, has_more);
    }

    /// Scans the leader's replica, and returns the candidates with up to `wanted` keys added.
    /// Returns `None` if the scan fails, or meets a value that cannot be taken, such as an expired
    /// value.
    pub(super) fn scanned(
        mut self,
        scan: &mut HeadScan<'_, impl Snapshot>,
        now: ClusterTime,
        wanted: usize,
    ) -> Option<TakeCandidates> {
        let mut keys = Vec::new();
        let mut are_offered = true;
        let omitted = scan.values(self.partition, &self.covered, |key, mut item| {
            item.expire(now);
            are_offered = self.kind.offers(key.as_str()) && !item.is_tombstone();
            keys.push(key);
            if are_offered && keys.len() < wanted {
                ControlFlow::Continue(())
            } else {
                ControlFlow::Break(())
            }
        })?;
        self.add_local(&keys, keys.len() == wanted && wanted > 0, omitted);
        (are_offered && keys.len() <= wanted).then_some(self)
    }

    /// Returns the range and keys that the other replicas must check during Prepare. Returns `None`
    /// if the keys came from a quorum read and need no check.
    pub(super) fn head(&self) -> Option<RangeHead> {
        self.omitted.map(|omitted| RangeHead {
            omitted,
            partition: self.partition,
            range: self.covered.clone(),
            keys: self.keys.iter().cloned().collect(),
        })
    }

    /// Adds the keys that the proposal in `register` has written. The proposal must be finished.
    ///
    /// Does nothing unless the proposal is the direct successor of those that the candidates
    /// already reflect.
    pub fn follow(&mut self, register: &Register, now: WallMs) {
        let Some(proposal) = &register.open else {
            return;
        };
        let is_next = (proposal.previous..register.accepted.time).contains(&self.finished);
        if !is_next {
            return;
        }

        self.finished = register.accepted.time;
        for state in &proposal.states.items {
            if state.partition.hash == self.partition && !state.item().is_tombstone() {
                self.add_written(state.partition.hash, &state.sort_key, now);
            }
        }
    }

    /// Returns the candidate keys in the order of the range.
    pub fn keys(&self) -> impl ExactSizeIterator<Item = &SortKey> {
        self.keys.iter()
    }

    /// Returns whether the range may have more items after the candidates. If so, a take that finds
    /// all candidates deleted must read the range again.
    pub(super) fn has_more(&self) -> bool {
        self.has_more
    }

    /// Returns whether the candidate list is still complete. It must reflect all proposals up to
    /// the logical time `finished`. If it was read from the leader's replica alone, no other
    /// replica may have reported additional keys (`others_have_more`).
    pub(super) fn are_current(&self, finished: u64, others_have_more: bool) -> bool {
        self.finished >= finished && !(self.omitted.is_some() && others_have_more)
    }

    /// Records that a transaction has written a value to `key`, and adds the key to the candidates
    /// if it is in the covered range and can be taken.
    pub(super) fn add_written(&mut self, partition: PartitionHash, key: &SortKey, now: WallMs) {
        if partition != self.partition || !self.kind.offers(key.as_str()) {
            return;
        }
        // A new job can already be due, but sort after the range that the read covered.
        self.has_more = self.has_more
            || (!self.covered.contains(key.as_str())
                && self.kind.range_at(now).contains(key.as_str()));
        self.add(key);
        self.assert_invariants();
    }

    /// Removes the first `count` candidates, which the caller has found to have no value.
    pub(super) fn skip(&mut self, count: usize) {
        self.keys.drain(..count);
    }

    fn add(&mut self, key: &SortKey) {
        if !self.covered.contains(key.as_str()) {
            return;
        }
        if let Err(at) = self
            .keys
            .binary_search_by(|own| order(own.as_str(), key.as_str(), self.covered.descending))
        {
            self.keys.insert(at, key.clone());
        }
        if self.keys.len() > TAKE_ITEMS_MAX {
            let last = self.keys[TAKE_ITEMS_MAX - 1].clone();
            self.end_at(&last);
        }
    }

    fn end_at(&mut self, last: &SortKey) {
        // The range must not grow, because there may be keys beyond it that no read has listed.
        debug_assert!(
            self.covered.contains(last.as_str()),
            "the covered range only shrinks"
        );

        self.covered.end_at(last.as_str());
        self.keys.truncate(
            self.keys
                .partition_point(|key| self.covered.contains(key.as_str())),
        );
        self.has_more = true;
    }

    fn assert_invariants(&self) {
        debug_assert!(
            self.keys.len() <= TAKE_ITEMS_MAX,
            "the candidates fit into one take"
        );
        debug_assert!(
            [self.keys.front(), self.keys.back()]
                .into_iter()
                .flatten()
                .all(|key| self.covered.contains(key.as_str())),
            "the candidates lie in the covered range"
        );
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use troupe_quorum::message::transaction::JobKey;

    const PARTITION: PartitionHash = PartitionHash([1; 16]);

    fn key(text: &str) -> SortKey {
        SortKey::new(text).unwrap()
    }

    fn listed(candidates: &TakeCandidates) -> String {
        candidates.keys().map(SortKey::as_str).collect()
    }

    #[test]
    fn a_written_key_becomes_a_candidate_only_within_the_range_that_was_read() {
        for (descending, read, expected) in
            [(false, ["b", "d"], "abcd"), (true, ["d", "b"], "edcb")]
        {
            let kind = TakeKind::Delete(KeyRange {
                descending,
                ..KeyRange::all()
            });
            let mut candidates = TakeCandidates::new(PARTITION, kind, WallMs(0), 0);
            ["a", "e"]
                .iter()
                .for_each(|text| candidates.add_written(PARTITION, &key(text), WallMs(0)));
            candidates.add_read(&read.map(key), true);
            ["a", "b", "c", "e"]
                .iter()
                .for_each(|text| candidates.add_written(PARTITION, &key(text), WallMs(0)));
            candidates.add_written(PartitionHash([2; 16]), &key("cc"), WallMs(0));
            assert_eq!(listed(&candidates), expected);
        }
    }

    #[test]
    fn there_are_never_more_candidates_than_a_take_may_ask_for() {
        let mut candidates =
            TakeCandidates::new(PARTITION, TakeKind::Delete(KeyRange::all()), WallMs(0), 0);
        for number in (0..=TAKE_ITEMS_MAX).rev() {
            assert!(!candidates.has_more());
            candidates.add_written(PARTITION, &key(&format!("{number:05}")), WallMs(0));
        }
        assert_eq!(
            (candidates.keys().len(), candidates.has_more()),
            (TAKE_ITEMS_MAX, true)
        );
        assert_eq!(candidates.keys().next(), Some(&key("00000")));
    }

    #[test]
    fn a_job_that_is_due_only_since_the_read_keeps_a_take_from_answering_that_there_is_none() {
        let mut candidates =
            TakeCandidates::new(PARTITION, TakeKind::Lease { lease_ms: 1 }, WallMs(10), 0);
        for (due_ms, has_more) in [(21, false), (20, true)] {
            let job = JobKey {
                due_ms,
                sequence_number: 1,
                delay_ms: 0,
                attempts: 0,
                is_leased: false,
                name: "job",
            };
            candidates.add_written(PARTITION, &key(&job.to_string()), WallMs(20));
            assert_eq!(
                (candidates.keys().len(), candidates.has_more()),
                (0, has_more)
            );
        }
    }
}
