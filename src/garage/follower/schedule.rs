//! Which calls a follower makes next. Each costs Garage milliseconds of processor time. The grants
//! that no list has shown are read by key or by bucket, whichever takes fewer calls.

use crate::limits::NEW_KEYS_AHEAD_MAX;
use crate::plan::GarageState;
use crate::service::Baseline;
use std::collections::BTreeMap;
use std::time::Instant;

/// What one call asks for, by its id.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub(super) enum Subject {
    Key(String),
    Bucket(String),
}

pub(super) struct Schedule {
    /// The start of the last round that applied both lists.
    listed: Instant,
    subjects: BTreeMap<Subject, Times>,
    /// The key that was refreshed last. Unless a round reads all keys, it reads one in turn, for
    /// the fields that no list shows.
    refreshed: Option<String>,
}

/// The starts of the last rounds that asked for a subject, and that applied an answer.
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

    /// The calls of a round, which makes as many as it has time for. A key or bucket that is
    /// missing from a complete list comes first, since it was probably deleted. The others take
    /// turns.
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

        // Absence from a list that is cut suggests nothing, so such a subject waits for its turn.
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

        // A subject keeps its times from earlier rounds. Those that need no call any more are
        // dropped.
        let unknown = Times {
            asked: now,
            applied: self.complete_until(),
        };
        let before = std::mem::take(&mut self.subjects);
        for subject in unlisted.iter().chain(&grants).chain(&new) {
            let times = *before.get(subject).unwrap_or(&unknown);
            self.subjects.insert(subject.clone(), times);
        }

        // Within each group, the subject that was asked for longest ago comes first.
        for group in [&mut unlisted, &mut grants, &mut new] {
            group.sort_by_cached_key(|subject| self.subjects[subject]);
        }

        // Only a few new keys go ahead of the grants, so that many of them delay no revocation.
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

    /// The calls for the grants of these listed keys. It also chooses the key to refresh.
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

    /// Records a round that was applied, and for each of its calls whether it was answered.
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

    /// Troupe has every revocation that Garage made before this time.
    pub(super) fn complete_until(&self) -> Instant {
        self.subjects
            .values()
            .map(|times| times.applied)
            .fold(self.listed, Instant::min)
    }
}
