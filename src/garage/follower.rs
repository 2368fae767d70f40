//! Follows a Garage in rounds. A round applies whatever it could read in its time, so neither a call that fails nor
//! one that hangs holds up a revocation.

use crate::admin_api::GarageAdmin;
use crate::error::GarageError;
use crate::limits::{
    CALL_TIMEOUT, CALLS_MAX, NEW_KEYS_AHEAD_MAX, ROUND_CALLS_TIME, ROUND_INTERVAL, ROUND_TIMEOUT,
    STATE_AGE_MAX,
};
use crate::plan::GarageState;
use crate::report::SyncReport;
use crate::service::{Baseline, FollowerStatus, Request, TroupeAccess};
use futures_util::{FutureExt, StreamExt, stream};
use std::collections::BTreeMap;
use std::time::Instant;
use tokio::time::{sleep, timeout};

/// Keeps keys, buckets, aliases and grants as Garage has them. Any number of followers may run at once.
pub struct GarageFollower<'a> {
    garage: &'a GarageAdmin,
    troupe: &'a dyn TroupeAccess,
    schedule: Schedule,
    /// Of the last round.
    problems: Vec<String>,
}

impl<'a> GarageFollower<'a> {
    /// A follower that has not begun.
    pub fn new(garage: &'a GarageAdmin, troupe: &'a dyn TroupeAccess) -> GarageFollower<'a> {
        GarageFollower { garage, troupe, schedule: Schedule::new(Instant::now()), problems: Vec::new() }
    }

    /// Fails unless both sides answer and accept their tokens.
    pub async fn check(&self) -> Result<(), GarageError> {
        Request::Baseline.send::<Baseline>(self.troupe).await?;
        let key = self.garage.keys().await?.into_keys().take(1).map(Subject::Key);
        for subject in key.chain(self.garage.buckets().await?.into_keys().take(1).map(Subject::Bucket)) {
            self.read(subject).await?;
        }
        Ok(())
    }

    /// Follows until `stop` is ready. `on_round` receives the changes of each round, and the status after it.
    pub async fn run(mut self, stop: impl Future, mut on_round: impl FnMut(&[String], &FollowerStatus)) {
        let rounds = async {
            loop {
                self.publish(Some(self.status())).await;
                let next = sleep(ROUND_INTERVAL);
                let silent = |_| Err(GarageError::Troupe("the node does not answer".to_owned()));
                let changes = match timeout(ROUND_TIMEOUT, self.round()).await.unwrap_or_else(silent) {
                    Ok(changes) => changes,
                    Err(GarageError::Overtaken) => continue,
                    Err(error) => {
                        self.problems = vec![error.to_string()];
                        Vec::new()
                    }
                };
                self.publish(Some(self.status())).await;
                on_round(&changes, &self.status());
                next.await;
            }
        };
        tokio::select! {
            () = rounds => {}
            _ = stop => {}
        }
        self.publish(None).await;
    }

    async fn round(&mut self) -> Result<Vec<String>, GarageError> {
        let began = Instant::now();
        let mut problems = Vec::new();
        let baseline: Baseline = Request::Baseline.send(self.troupe).await?;
        let (listed, buckets) = tokio::join!(self.garage.keys(), self.garage.buckets());
        problems.extend(list_problem("keys", listed.as_ref().map(BTreeMap::len), baseline.has_keys));
        problems.extend(list_problem("buckets", buckets.as_ref().map(BTreeMap::len), baseline.has_buckets));
        problems.dedup();
        let listed_keys = listed.unwrap_or_default();
        let buckets = buckets.unwrap_or_default();
        let has_lists = problems.is_empty();

        let mut state =
            GarageState { revision: baseline.revision, listed_keys, buckets, ..GarageState::default() };
        let subjects = self.schedule.next(&baseline, &state, began);
        let mut calls = BTreeMap::new();
        let reads = stream::iter(subjects).map(|subject| {
            calls.insert(subject.clone(), false);
            self.read(subject.clone()).map(|answer| (subject, answer))
        });
        let answers: Vec<_> =
            reads.buffer_unordered(CALLS_MAX).take_until(sleep(ROUND_CALLS_TIME)).collect().await;
        for (subject, answer) in answers {
            match answer {
                Ok(part) => {
                    state.keys.extend(part.keys);
                    state.grants.extend(part.grants);
                    calls.insert(subject, true);
                }
                Err(error) => problems.extend(has_lists.then(|| format!("{subject:?}: {error}"))),
            }
        }
        if began.elapsed() > STATE_AGE_MAX {
            return Err(GarageError::Overtaken);
        }
        let report: Option<SyncReport> = Request::Apply(state).send(self.troupe).await?;
        let SyncReport { changes, refusals, .. } = report.ok_or(GarageError::Overtaken)?;

        self.schedule.record(began, has_lists, &calls);
        self.problems = [problems, refusals].concat();
        Ok(changes)
    }

    async fn read(&self, subject: Subject) -> Result<GarageState, GarageError> {
        let mut part = GarageState::default();
        match subject {
            Subject::Key(id) => _ = part.keys.insert(id.clone(), self.garage.key(&id).await?),
            Subject::Bucket(id) => _ = part.grants.insert(id.clone(), self.garage.grants(&id).await?),
        }
        Ok(part)
    }

    fn status(&self) -> FollowerStatus {
        let problem = match self.problems.as_slice() {
            [] => None,
            [only] => Some(only.clone()),
            [first, others @ ..] => Some(format!("{first} (and {} more)", others.len())),
        };
        FollowerStatus { age: self.schedule.complete_until().elapsed(), problem }
    }

    async fn publish(&self, status: Option<FollowerStatus>) {
        // A node that misses this lets the age grow.
        let _ = timeout(CALL_TIMEOUT, Request::Status(status).send::<()>(self.troupe)).await;
    }
}

/// Why a list is not credible.
fn list_problem(what: &str, length: Result<usize, &GarageError>, has_imported: bool) -> Option<String> {
    match length {
        Ok(0) if has_imported => Some(format!(
            "Garage lists no {what}, although some were imported: check that it is the same Garage, or delete them in Troupe too"
        )),
        length => length.err().map(ToString::to_string),
    }
}

// Which calls a follower makes next. Each costs Garage milliseconds of processor time, and none lists all grants.
// They are read by key or by bucket, whichever takes fewer calls.

/// What one call asks for, by its id.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Debug)]
enum Subject {
    Key(String),
    Bucket(String),
}

struct Schedule {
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
    fn new(now: Instant) -> Schedule {
        Schedule { listed: now, subjects: BTreeMap::new(), refreshed: None }
    }

    /// The calls of a round, which makes as many as it has time for. What has left a list comes first, since it was
    /// probably deleted. The others take turns.
    fn next(&mut self, troupe: &Baseline, lists: &GarageState, now: Instant) -> Vec<Subject> {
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
    fn record(&mut self, began: Instant, has_lists: bool, calls: &BTreeMap<Subject, bool>) {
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
    fn complete_until(&self) -> Instant {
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
        let key = |id: &str| Subject::Key(id.to_owned());
        let bucket = Subject::Bucket("0000".to_owned());
        assert_eq!(calls(sides(5000, 5000, 1)), [key("0000"), bucket]);
        assert_eq!(calls(sides(1, 1, 5000)), [key("0000")]);
        assert_eq!(calls(sides(5000, 4999, 5000))[0], key("4999"));
        assert_eq!(calls(sides(1, 5000, 5000))[NEW_KEYS_AHEAD_MAX], key("0000"));
    }

    #[test]
    fn calls_take_turns_and_the_age_is_that_of_the_oldest_answer() {
        let (troupe, garage) = sides(3, 3, 3);
        let start = Instant::now();
        let mut schedule = Schedule::new(start);
        let at = |seconds| start + Duration::from_secs(seconds);
        for (round, complete_until) in (1..).zip([0, 0, 1, 2, 3]) {
            let first = schedule.next(&troupe, &garage, at(round)).remove(0);
            schedule.record(at(round), true, &[(first, true)].into());
            assert_eq!(schedule.complete_until(), at(complete_until));
        }
    }
}
