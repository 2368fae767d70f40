//! Which partitions of a prefix must catch up, and which of their *tags* may be stored.
//!
//! A tag is the server's digest of a partition. When the tag watch lists the partitions, a partition whose stored tag
//! equals its listed tag needs no request. So a tag may be stored only with exactly the items that it describes:
//!
//! 1. A listed tag that differs from the stored tag is a *candidate*, and its partition is woken.
//! 2. The candidate has *caught up* when a watch of its partition that was opened later is ready.
//! 3. It is stored when a tag watch that was resumed still later is ready, without having reported the partition. This
//!    *barrier* proves that the partition has not changed since it was listed.
//!
//! A candidate is dropped by any sign of a change, because creating and deleting an item restores the earlier tag.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Bound;

use crate::limits;

/// The tag of a partition that the listing lacks.
const UNLISTED: &str = "absent";

/// Orders the events that an [`Agenda`] is told about.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Moment(u64);

/// What the file knows about one of its partitions when a listing begins.
#[derive(Clone, Debug)]
pub(crate) struct Held {
    /// The stored tag. It is `None` if the partition must be woken whatever its tag is.
    pub(crate) tag: Option<String>,
    /// Whether the partition has a cursor, with which it would recognise another store.
    pub(crate) has_cursor: bool,
}

/// The partitions that have to catch up.
#[derive(Debug, Default)]
pub(crate) struct Agenda {
    clock: Moment,
    woken: BTreeMap<String, Waking>,
    /// The candidates that have not caught up, each with the moment at which it was listed.
    listed: BTreeMap<String, (String, Moment)>,
    /// The candidates that wait for a barrier, each with the moment at which it has caught up.
    caught_up: BTreeMap<String, (String, Moment)>,
    listing: Option<Listing>,
    /// The partitions that can tell whether the last listing came from the local copy's own store. Until one of them
    /// has done so, no other partition may sync. Empty once the store is confirmed.
    witnesses: BTreeSet<String>,
    listing_began: Moment,
}

/// The first and the last reason for a catch-up that no catch-up has covered yet.
#[derive(Clone, Copy, Debug)]
struct Waking {
    first: Moment,
    last: Moment,
}

#[derive(Debug)]
struct Listing {
    /// The stored tags of the partitions that have not been listed yet.
    unlisted: BTreeMap<String, Option<String>>,
    /// The partitions that have changed during the listing, so that their listed tags may be outdated.
    changed: BTreeSet<String>,
}

impl Agenda {
    /// Returns a moment after all earlier events.
    pub(crate) fn now(&mut self) -> Moment {
        self.clock.0 += 1;
        self.clock
    }

    /// Handles a reset of the tag watch.
    pub(crate) fn begin_listing(&mut self, held: BTreeMap<String, Held>) {
        self.listed.clear();
        self.caught_up.clear();
        self.listing_began = self.now();
        self.witnesses = held
            .iter()
            .filter(|(_, held)| held.has_cursor)
            .map(|(key, _)| key.clone())
            .collect();
        self.listing = Some(Listing {
            unlisted: held
                .into_iter()
                .map(|(key, held)| (key, held.tag))
                .collect(),
            changed: BTreeSet::new(),
        });
    }

    /// Handles an event of the tag watch: a listed tag, or `None` for a change.
    pub(crate) fn hear(&mut self, key: &str, tag: Option<String>) {
        let stored = self
            .listing
            .as_mut()
            .and_then(|listing| listing.unlisted.remove(key))
            .flatten();
        let is_current = self
            .listing
            .as_ref()
            .is_some_and(|listing| !listing.changed.contains(key));
        match tag.filter(|_| is_current) {
            Some(tag) if stored.as_ref() == Some(&tag) => self.witnesses.clear(),
            Some(tag) => self.propose(key.to_owned(), tag),
            None => {
                self.drop_candidate(key);
                self.wake(key);
            }
        }
    }

    /// Handles the `ready` of a tag watch that was opened at the moment `opened`. Returns the tags to store.
    pub(crate) fn become_ready(&mut self, opened: Moment) -> Vec<(String, String)> {
        if let Some(listing) = self.listing.take() {
            // Only its own cursor can tell whether a missing partition was deleted or lost.
            for (key, stored) in listing.unlisted {
                if stored.as_deref() != Some(UNLISTED) {
                    self.propose(key, UNLISTED.to_owned());
                }
            }
            if !self
                .witnesses
                .iter()
                .any(|key| self.woken.contains_key(key))
                && let Some(witness) = self.witnesses.first().cloned()
            {
                self.wake(&witness);
            }
        }
        let proven = self
            .caught_up
            .extract_if(.., |_, (_, caught_up)| *caught_up < opened);
        proven.map(|(key, (tag, _))| (key, tag)).collect()
    }

    pub(crate) fn wake(&mut self, key: &str) {
        let now = self.now();
        let waking = self.woken.entry(key.to_owned()).or_insert(Waking {
            first: now,
            last: now,
        });
        waking.last = now;
    }

    /// Records that a batch is sent to a partition. Any call of `sync` then waits until the partition has caught up.
    pub(crate) fn note_batch(&mut self, key: &str) {
        self.drop_candidate(key);
        let waking = Waking {
            first: Moment::default(),
            last: self.now(),
        };
        self.woken.insert(key.to_owned(), waking);
    }

    /// Records that the watch of a partition, which was opened at `opened`, has delivered something from its own store.
    pub(crate) fn note_answer(&mut self, key: &str, opened: Moment, has_changes: bool) {
        if has_changes {
            self.caught_up.remove(key);
        }
        if opened > self.listing_began && self.witnesses.contains(key) {
            self.witnesses.clear();
        }
    }

    /// Records that the watch of a partition, which was opened at `opened`, is ready.
    pub(crate) fn note_catch_up(&mut self, key: &str, opened: Moment) {
        match self.woken.get_mut(key) {
            Some(waking) if waking.last < opened => drop(self.woken.remove(key)),
            Some(waking) => waking.first = waking.first.max(opened),
            None => {}
        }
        if self
            .listed
            .get(key)
            .is_some_and(|(_, listed)| *listed < opened)
            && let Some((key, (tag, _))) = self.listed.remove_entry(key)
        {
            let now = self.now();
            self.caught_up.insert(key, (tag, now));
        }
    }

    /// Forgets a partition that the device no longer holds.
    pub(crate) fn forget(&mut self, key: &str) {
        self.drop_candidate(key);
        self.woken.remove(key);
        if let Some(listing) = &mut self.listing {
            listing.unlisted.remove(key);
        }
        if self.witnesses.remove(key)
            && let Some(witness) = self.witnesses.first().cloned()
        {
            self.wake(&witness);
        }
    }

    pub(crate) fn is_store_confirmed(&self) -> bool {
        self.witnesses.is_empty()
    }

    /// Returns whether a partition may sync without the risk of mixing two stores.
    pub(crate) fn may_sync(&self, key: &str) -> bool {
        self.is_store_confirmed() || self.witnesses.contains(key)
    }

    /// Returns the woken partitions in ascending or descending order. They begin after the partition `last` and wrap
    /// around, so that busy partitions do not starve the others.
    pub(crate) fn woken_after<'a>(
        &'a self,
        last: &'a str,
        descending: bool,
    ) -> Box<dyn Iterator<Item = &'a String> + 'a> {
        let range = |low, high| self.woken.range::<str, _>((low, high)).map(|(key, _)| key);
        if descending {
            let lower = range(Bound::Unbounded, Bound::Excluded(last));
            Box::new(
                lower
                    .rev()
                    .chain(range(Bound::Included(last), Bound::Unbounded).rev()),
            )
        } else {
            let higher = range(Bound::Excluded(last), Bound::Unbounded);
            Box::new(higher.chain(range(Bound::Unbounded, Bound::Included(last))))
        }
    }

    /// Returns whether a partition has not caught up with an event before `moment`.
    pub(crate) fn owes(&self, key: &str, moment: Moment) -> bool {
        self.woken
            .get(key)
            .is_some_and(|waking| waking.first < moment)
    }

    /// Returns whether all partitions have caught up with the events before `moment`.
    pub(crate) fn has_caught_up(&self, moment: Moment) -> bool {
        self.woken.values().all(|waking| waking.first >= moment)
    }

    /// Returns whether it is time to resume the tag watch, so that its `ready` proves the candidates that have caught up.
    pub(crate) fn needs_barrier(&self) -> bool {
        let is_worthwhile =
            self.listed.is_empty() || self.caught_up.len() >= limits::UNSTORED_TAGS_MAX;
        !self.caught_up.is_empty() && is_worthwhile
    }

    fn propose(&mut self, key: String, tag: String) {
        self.wake(&key);
        self.listed.insert(key, (tag, self.clock));
    }

    fn drop_candidate(&mut self, key: &str) {
        self.listed.remove(key);
        self.caught_up.remove(key);
        if let Some(listing) = &mut self.listing {
            listing.changed.insert(key.to_owned());
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn held(tag: &str) -> Held {
        Held {
            tag: Some(tag.to_owned()),
            has_cursor: true,
        }
    }

    /// Lists the partition `p` with a new tag, and lets it catch up. `disturb` is called before each step, with its number.
    fn tags_after(disturb: impl Fn(&mut Agenda, u32)) -> Vec<(String, String)> {
        let mut agenda = Agenda::default();
        let listing = agenda.now();
        agenda.begin_listing(BTreeMap::new());
        disturb(&mut agenda, 0);
        agenda.hear("p", Some("tag".to_owned()));
        assert_eq!(agenda.become_ready(listing), []);
        disturb(&mut agenda, 1);
        let watch = agenda.now();
        agenda.note_catch_up("p", watch);
        disturb(&mut agenda, 2);
        let barrier = agenda.now();
        disturb(&mut agenda, 3);
        agenda.become_ready(barrier)
    }

    #[test]
    fn a_tag_is_stored_only_if_nothing_has_touched_its_partition_up_to_the_barrier() {
        assert_eq!(tags_after(|_, _| {}), [("p".to_owned(), "tag".to_owned())]);
        type Disturbance = fn(&mut Agenda);
        let disturbances: [(Disturbance, u32); 4] = [
            (|agenda| agenda.hear("p", None), 0),
            (|agenda| agenda.note_batch("p"), 0),
            (|agenda| agenda.begin_listing(BTreeMap::new()), 1),
            (|agenda| agenda.note_answer("p", Moment::default(), true), 2),
        ];
        for (disturb, first_step) in disturbances {
            for step in first_step..4 {
                assert_eq!(
                    tags_after(|agenda, now| if now == step {
                        disturb(agenda);
                    }),
                    [],
                    "step {step}"
                );
            }
        }
    }

    #[test]
    fn a_watch_covers_only_the_changes_from_before_it_was_opened() {
        let mut agenda = Agenda::default();
        agenda.hear("p", None);
        let opened = agenda.now();
        agenda.hear("p", None);
        agenda.note_catch_up("p", opened);
        let now = agenda.now();
        assert!(agenda.has_caught_up(opened) && !agenda.has_caught_up(now));
    }

    #[test]
    fn a_new_partition_waits_until_a_cursor_has_confirmed_the_store() {
        let mut agenda = Agenda::default();
        let earlier = agenda.now();
        agenda.begin_listing(BTreeMap::from([("old".to_owned(), held(UNLISTED))]));
        agenda.hear("new", Some("tag".to_owned()));
        agenda.become_ready(earlier);
        assert_eq!(
            agenda.woken_after("", true).collect::<Vec<_>>(),
            ["old", "new"]
        );

        agenda.note_answer("old", earlier, false);
        assert!(agenda.may_sync("old") && !agenda.may_sync("new"));
        let opened = agenda.now();
        agenda.note_answer("old", opened, false);
        assert!(agenda.may_sync("new"));
    }
}
