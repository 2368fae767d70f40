//! The pollers of one shard, indexed by what they watch.

use super::{Effect, PollId, Watched};
use std::collections::{BTreeMap, BTreeSet};
use troupe_base::ids::{ItemKey, PartitionHash};
use troupe_causality::Dot;
use troupe_store::range::KeyRange;

#[derive(Clone, Debug, Default)]
pub(super) struct Pollers {
    watched: BTreeMap<PollId, Watched>,
    by_item: BTreeMap<ItemKey, BTreeSet<PollId>>,
    by_partition: BTreeMap<PartitionHash, BTreeMap<PollId, KeyRange>>,
}

impl Pollers {
    pub(super) fn add(&mut self, poll: PollId, watched: Watched) {
        match &watched {
            Watched::Item(key) => {
                self.by_item.entry(key.clone()).or_default().insert(poll);
            }
            Watched::Range(partition, range) => {
                self.by_partition
                    .entry(*partition)
                    .or_default()
                    .insert(poll, range.clone());
            }
        }
        self.watched.insert(poll, watched);
    }

    pub(super) fn remove(&mut self, poll: PollId) {
        match self.watched.remove(&poll) {
            Some(Watched::Item(key)) => {
                if let Some(polls) = self.by_item.get_mut(&key) {
                    polls.remove(&poll);
                    if polls.is_empty() {
                        self.by_item.remove(&key);
                    }
                }
            }
            Some(Watched::Range(partition, _)) => {
                if let Some(polls) = self.by_partition.get_mut(&partition) {
                    polls.remove(&poll);
                    if polls.is_empty() {
                        self.by_partition.remove(&partition);
                    }
                }
            }
            None => {}
        }
    }

    /// Appends one `Effect::Wake` to `effects` for each poller that watches any of the changed
    /// items.
    pub(super) fn wake(&self, changes: &[(Dot, ItemKey)], effects: &mut Vec<Effect>) {
        if self.watched.is_empty() {
            return;
        }
        let mut woken = BTreeSet::new();
        changes
            .iter()
            .for_each(|(_, key)| self.collect(key, &mut woken));
        debug_assert!(
            woken.iter().all(|poll| self.watched.contains_key(poll)),
            "only subscribed pollers are woken"
        );
        effects.extend(woken.into_iter().map(|poll| Effect::Wake { poll }));
    }

    /// Adds every poller that watches `key` to `woken`.
    fn collect(&self, key: &ItemKey, woken: &mut BTreeSet<PollId>) {
        if let Some(polls) = self.by_item.get(key) {
            woken.extend(polls);
        }
        if let Some(polls) = self.by_partition.get(&key.partition) {
            let hit = polls
                .iter()
                .filter(|(_, range)| range.contains(key.sort_key.as_str()));
            woken.extend(hit.map(|(poll, _)| *poll));
        }
    }

    pub(super) fn len(&self) -> usize {
        self.watched.len()
    }

    pub(super) fn assert_invariants(&self) {
        debug_assert!(
            self.by_item.len() + self.by_partition.len() <= self.len(),
            "an entry of an index ends with its last poller"
        );
        debug_assert!(
            self.watched.is_empty() || !self.by_item.is_empty() || !self.by_partition.is_empty(),
            "pollers are indexed"
        );
    }
}
