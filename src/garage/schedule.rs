//! Which calls a follower makes next. Each costs Garage milliseconds of processor time, and none lists all grants.
//! They are read by key or by bucket, whichever takes fewer calls.

use crate::limits::NEW_KEYS_AHEAD_MAX;
use crate::service::Baseline;
use crate::state::GarageState;
use std::collections::BTreeMap;
use std::time::Instant;

/// What one call asks for, by its id.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub(crate) enum Subject {
    Key(String),
    Bucket(String),
}

pub(crate) struct Schedule {
    /// The start of the last round that applied both lists.
    listed: Instant,
    subjects: BTreeMap<Subject, Times>,
    /// While grants are read by bucket, each round also reads one key, for what only that call shows.
    refreshed: Option<String>,
}

/// The starts of the last rounds that asked for a subject, and that applied an answer.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
struct Times {
    asked: Instant,
    applied: Instant,
}

impl Schedule {
    pub(crate) fn new(now: Instant) -> Schedule {
        Schedule { listed: now, subjects: BTreeMap::new(), refreshed: None }
    }

    /// The calls of a round, which makes as many as it has time for. What has left a list comes first, since it was
    /// probably deleted. The others take turns.
    pub(crate) fn next(&mut self, troupe: &Baseline, lists: &GarageState, now: Instant) -> Vec<Subject> {
        let GarageState { listed_keys, buckets, .. } = lists;
        let (kept, gone): (Vec<_>, Vec<_>) =
            troupe.keys.iter().cloned().partition(|id| listed_keys.contains_key(id));
        let mut unlisted: Vec<_> = gone.into_iter().map(Subject::Key).collect();
        if !buckets.is_empty() {
            unlisted.extend(
                troupe.buckets.iter().filter(|id| !buckets.contains_key(*id)).cloned().map(Subject::Bucket),
            );
        }
        let grants = if (1..kept.len()).contains(&buckets.len()) {
            self.refreshed =
                kept.iter().find(|id| Some(*id) > self.refreshed.as_ref()).or(kept.first()).cloned();
            buckets.keys().cloned().map(Subject::Bucket).collect()
        } else {
            self.refreshed = None;
            kept.into_iter().map(Subject::Key).collect()
        };
        let new =
            listed_keys.keys().filter(|id| !troupe.keys.contains(*id)).cloned().map(Subject::Key).collect();

        let unknown = Times { asked: now, applied: self.complete_until() };
        let before = std::mem::take(&mut self.subjects);
        let [unlisted, grants, new] = [unlisted, grants, new].map(|mut group| {
            self.subjects.extend(
                group.iter().map(|subject| (subject.clone(), *before.get(subject).unwrap_or(&unknown))),
            );
            group.sort_by_cached_key(|subject| self.subjects[subject]);
            group
        });
        let (ahead, behind) = new.split_at(new.len().min(NEW_KEYS_AHEAD_MAX));
        [&unlisted, ahead, self.refreshed.clone().map(Subject::Key).as_slice(), &grants, behind].concat()
    }

    /// Records a round that was applied, and for each of its calls whether it was answered.
    pub(crate) fn record(&mut self, began: Instant, has_lists: bool, calls: &BTreeMap<Subject, bool>) {
        for (subject, times) in &mut self.subjects {
            match calls.get(subject) {
                Some(true) => *times = Times { asked: began, applied: began },
                Some(false) => times.asked = began,
                None => {}
            }
        }
        if has_lists {
            self.listed = began;
        }
    }

    /// Troupe has every revocation that Garage made before this time.
    pub(crate) fn complete_until(&self) -> Instant {
        self.subjects.values().map(|times| times.applied).fold(self.listed, Instant::min)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::time::Duration;

    fn sides(imported: usize, keys: usize, buckets: usize) -> (Baseline, GarageState) {
        let ids = |count| (0..count).map(|at| format!("{at:04}"));
        let garage = GarageState {
            listed_keys: ids(keys).map(|id| (id, Default::default())).collect(),
            buckets: ids(buckets).map(|id| (id, Default::default())).collect(),
            ..GarageState::default()
        };
        (Baseline { keys: ids(imported).collect(), ..Baseline::default() }, garage)
    }

    #[test]
    fn thousands_of_keys_or_of_buckets_do_not_delay_the_calls_that_find_a_revocation() {
        let calls = |(troupe, garage)| Schedule::new(Instant::now()).next(&troupe, &garage, Instant::now());
        let (key, bucket) = (|id: &str| Subject::Key(id.to_owned()), Subject::Bucket("0000".to_owned()));
        assert_eq!(calls(sides(5000, 5000, 1)), [key("0000"), bucket]);
        assert_eq!(calls(sides(1, 1, 5000)), [key("0000")]);
        assert_eq!(calls(sides(5000, 4999, 5000))[0], key("4999"));
        assert_eq!(calls(sides(1, 5000, 5000))[NEW_KEYS_AHEAD_MAX], key("0000"));
    }

    #[test]
    fn calls_take_turns_and_the_age_is_that_of_the_oldest_answer() {
        let ((troupe, garage), start) = (sides(3, 3, 3), Instant::now());
        let (mut schedule, at) = (Schedule::new(start), |seconds| start + Duration::from_secs(seconds));
        for (round, complete_until) in (1..).zip([0, 0, 1, 2, 3]) {
            let first = schedule.next(&troupe, &garage, at(round)).remove(0);
            schedule.record(at(round), true, &[(first, true)].into());
            assert_eq!(schedule.complete_until(), at(complete_until));
        }
    }
}
