//! Selects the waiting batches for the next commit.
//!
//! The oldest batch is always selected, however large, so that no batch starves. The smallest
//! batches follow, up to [`COMMIT_GROUP_BYTES_MAX`], so that a small write does not wait for all
//! large writes before it. An owner's batches keep their order: a batch is a candidate only after
//! the owner's earlier batches are selected.

use crate::committer::{Batch, Owner};
use std::collections::{BTreeMap, BTreeSet, VecDeque};
use troupe_base::knob::Knob;
use troupe_base::limits::{COMMIT_GROUP_BATCHES_MAX, COMMIT_GROUP_BYTES_MAX};

/// The batches that wait for a commit, in order of arrival.
#[derive(Debug)]
pub(super) struct BatchQueue<B>(VecDeque<Batch<B>>);

impl<B> Default for BatchQueue<B> {
    fn default() -> BatchQueue<B> {
        BatchQueue(VecDeque::new())
    }
}

impl<B> BatchQueue<B> {
    pub(super) fn push(&mut self, batch: Batch<B>) {
        self.0.push_back(batch);
    }

    pub(super) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// Removes the batches of the next commit from the queue, and returns them in order of arrival.
    /// The result is empty if the queue is empty.
    pub(super) fn take_group(&mut self) -> Vec<Batch<B>> {
        if self.fits_whole() {
            return std::mem::take(&mut self.0).into();
        }
        let chosen = self.choose();
        debug_assert!(chosen.contains(&0), "the oldest batch never starves");
        debug_assert!(
            self.keeps_order_of_owners(&chosen),
            "no batch overtakes an earlier one of its owner"
        );

        let mut group = Vec::with_capacity(chosen.len());
        let mut rest = VecDeque::with_capacity(self.0.len() - chosen.len());
        for (at, batch) in std::mem::take(&mut self.0).into_iter().enumerate() {
            if chosen.contains(&at) {
                group.push(batch);
            } else {
                rest.push_back(batch);
            }
        }
        self.0 = rest;
        group
    }

    fn keeps_order_of_owners(&self, chosen: &BTreeSet<usize>) -> bool {
        let mut waiting = BTreeSet::new();
        for (at, batch) in self.0.iter().enumerate() {
            if !chosen.contains(&at) {
                waiting.insert(batch.owner);
            } else if waiting.contains(&batch.owner) {
                return false;
            }
        }
        true
    }

    fn fits_whole(&self) -> bool {
        let bytes = self
            .0
            .iter()
            .skip(1)
            .map(|batch| batch.bytes)
            .fold(0, usize::saturating_add);
        self.0.len() <= Knob::CommitGroupBatches.or(COMMIT_GROUP_BATCHES_MAX)
            && bytes <= COMMIT_GROUP_BYTES_MAX
    }

    /// Returns the queue positions of the batches for the next commit: the oldest batch, and then
    /// the smallest batches that fit, without reordering any owner's batches.
    fn choose(&self) -> BTreeSet<usize> {
        let mut of_owner: BTreeMap<Owner, VecDeque<usize>> = BTreeMap::new();
        for (at, batch) in self.0.iter().enumerate() {
            of_owner.entry(batch.owner).or_default().push_back(at);
        }

        // The candidates: the next batch of each owner, ordered by size.
        let mut heads = BTreeSet::new();
        let mut chosen = BTreeSet::new();
        for places in of_owner.values_mut() {
            // Always select the oldest batch, which is necessarily the first batch of its owner.
            let oldest = places.pop_front_if(|at| *at == 0);
            chosen.extend(oldest);
            heads.extend(places.pop_front().map(|at| (self.0[at].bytes, at)));
        }

        let mut bytes = 0_usize;
        while let Some((of_batch, at)) = heads.pop_first() {
            bytes = bytes.saturating_add(of_batch);
            if chosen.len() == Knob::CommitGroupBatches.or(COMMIT_GROUP_BATCHES_MAX)
                || bytes > COMMIT_GROUP_BYTES_MAX
            {
                break;
            }
            chosen.insert(at);
            let next = of_owner
                .get_mut(&self.0[at].owner)
                .and_then(VecDeque::pop_front);
            heads.extend(next.map(|at| (self.0[at].bytes, at)));
        }
        chosen
    }
}
