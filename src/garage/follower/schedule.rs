//! Decides which calls a follower makes to Garage in each round. Each call costs Garage
//! milliseconds of CPU time. Grants that no list has provided are read either per key or per
//! bucket, whichever takes fewer calls.

use crate::limits::NEW_KEYS_AHEAD_MAX;
use crate::plan::GarageState;
use crate::service::Baseline;
use std::collections::BTreeMap;
use std::time::Instant;

/// The access key or bucket that one call to Garage reads, identified by its id.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub(super) enum Subject {
    Key(String),
    Bucket(String),
}

pub(super) struct Schedule {
    /// The start time of the last round that read and applied complete lists of both keys and
    /// buckets.
    listed: Instant,
    subjects: BTreeMap<Subject, Times>,
    /// The id of the key that was last selected for a full refresh. Unless a round reads every key
    /// anyway, it reads one key in rotation, to update the fields that Garage's lists omit.
    refreshed: Option<String>,
}

/// When a key or bucket was last read from Garage. `asked` is the start of the last round that
/// requested it, and `applied` is the start of the last round that applied a response.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
struct Times {
    asked: Instant,
    applied: Instant,
}

impl Schedule {
    pub(super) fn new(now: Instant) -> Schedule {
        Schedule {
            listed: now,
            subjects: BTreeMap::new(),
            refreshed: None,
        }
    }

    /// Returns the keys and buckets that the next round should read from Garage, in order of
    /// priority. The round reads as many as its time limit allows.
    ///
    /// A key or bucket that is missing from a complete list comes first, because it was probably
    /// deleted. Within each priority, the least recently requested comes first.
    pub(super) fn next(
        &mut self,
        troupe: &Baseline,
        lists: &GarageState,
        now: Instant,
    ) -> Vec<Subject> {
        let GarageState {
            listed_keys,
            buckets,
            ..
        } = lists;
        let (kept, gone): (Vec<_>, Vec<_>) = troupe
            .keys
            .iter()
            .cloned()
            .partition(|id| listed_keys.contains_key(id));
        let mut grants = self.unread_grants(&kept, lists);

        // Absence from an incomplete list is no sign of deletion, so such a key or bucket gets
        // normal priority.
        let mut unlisted = Vec::new();
        let group = if lists.are_keys_cut {
            &mut grants
        } else {
            &mut unlisted
        };
        group.extend(gone.into_iter().map(Subject::Key));

        if !buckets.is_empty() {
            let gone = troupe
                .buckets
                .iter()
                .filter(|id| !buckets.contains_key(*id));
            let group = if lists.are_buckets_cut {
                &mut grants
            } else {
                &mut unlisted
            };
            group.extend(gone.cloned().map(Subject::Bucket));
        }

        let mut new: Vec<_> = listed_keys
            .keys()
            .filter(|id| !troupe.keys.contains(*id))
            .cloned()
            .map(Subject::Key)
            .collect();

        // Each key or bucket keeps its times from earlier rounds. Entries that no longer need a
        // call are dropped.
        let unknown = Times {
            asked: now,
            applied: self.complete_until(),
        };
        let before = std::mem::take(&mut self.subjects);
        for subject in unlisted.iter().chain(&grants).chain(&new) {
            let times = *before.get(subject).unwrap_or(&unknown);
            self.subjects.insert(subject.clone(), times);
        }

        // Within each group, the least recently requested key or bucket comes first.
        for group in [&mut unlisted, &mut grants, &mut new] {
            group.sort_by_cached_key(|subject| self.subjects[subject]);
        }

        // Only a few new keys are read before the grants, so that a large number of new keys cannot
        // delay a revocation.
        let (ahead, behind) = new.split_at(new.len().min(NEW_KEYS_AHEAD_MAX));
        [
            &unlisted,
            ahead,
            self.refreshed.clone().map(Subject::Key).as_slice(),
            &grants,
            behind,
        ]
        .concat()
    }

    /// Returns the keys or buckets to read in order to get the grants of the keys `kept` that
    /// `lists` do not contain. Reads per key or per bucket, whichever takes fewer calls. Also
    /// selects the next key for a full refresh.
    fn unread_grants(&mut self, kept: &[String], lists: &GarageState) -> Vec<Subject> {
        let keys: Vec<_> = kept
            .iter()
            .filter(|id| lists.listed_keys[*id].grants.is_none())
            .collect();
        let buckets: Vec<_> = lists
            .buckets
            .keys()
            .filter(|id| !lists.grants.contains_key(*id))
            .collect();
        let is_by_bucket = !lists.buckets.is_empty() && buckets.len() < keys.len();

        let next = kept
            .iter()
            .find(|id| Some(*id) > self.refreshed.as_ref())
            .or(kept.first());
        let reads_every_key = !is_by_bucket && keys.len() == kept.len();
        self.refreshed = if reads_every_key { None } else { next.cloned() };

        if is_by_bucket {
            buckets.into_iter().cloned().map(Subject::Bucket).collect()
        } else {
            keys.into_iter().cloned().map(Subject::Key).collect()
        }
    }

    /// Updates the schedule after the round that started at `began` has been applied. `calls` tells
    /// for each call that was started whether it succeeded, and `has_lists` tells whether both
    /// lists were read without problems.
    pub(super) fn record(
        &mut self,
        began: Instant,
        has_lists: bool,
        calls: &BTreeMap<Subject, bool>,
    ) {
        for (subject, times) in &mut self.subjects {
            match calls.get(subject) {
                Some(true) => {
                    *times = Times {
                        asked: began,
                        applied: began,
                    }
                }
                Some(false) => times.asked = began,
                None => {}
            }
        }

        if has_lists {
            self.listed = began;
        }
    }

    /// Returns a time such that Troupe has applied every revocation that Garage made before it.
    pub(super) fn complete_until(&self) -> Instant {
        self.subjects
            .values()
            .map(|times| times.applied)
            .fold(self.listed, Instant::min)
    }
}
