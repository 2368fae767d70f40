//! Follows a Garage in rounds. A round applies whatever it could read in its time, so neither a
//! call that fails nor one that hangs holds up a revocation.

use crate::admin_api::{GarageAdmin, List};
use crate::error::GarageError;
use crate::limits::{
    CALL_TIMEOUT, CALLS_MAX, INFO_LIST_TIME, INFO_RETRY_INTERVAL, NEW_KEYS_AHEAD_MAX,
    ROUND_CALLS_TIME, ROUND_INTERVAL, ROUND_TIMEOUT, STATE_AGE_MAX,
};
use crate::plan::GarageState;
use crate::report::SyncReport;
use crate::service::{Baseline, FollowerStatus, Request, TroupeAccess};
use futures_util::{FutureExt, StreamExt, stream};
use std::collections::BTreeMap;
use std::time::Instant;
use tokio::time::{sleep, timeout};
use troupe_base::clock::lease_now;

/// Keeps keys, buckets, aliases and grants as Garage has them. Any number of followers may run at
/// once.
pub struct GarageFollower<'a> {
    garage: &'a GarageAdmin,
    troupe: &'a dyn TroupeAccess,
    schedule: Schedule,
    /// The lists with grants are not asked for before this time.
    info_due: Instant,
    /// Of the last round.
    problems: Vec<String>,
}

impl<'a> GarageFollower<'a> {
    pub fn new(garage: &'a GarageAdmin, troupe: &'a dyn TroupeAccess) -> GarageFollower<'a> {
        let now = Instant::now();
        GarageFollower {
            garage,
            troupe,
            schedule: Schedule::new(now),
            info_due: now,
            problems: Vec::new(),
        }
    }

    /// Fails unless both sides answer and accept their tokens.
    pub async fn check(&self) -> Result<(), GarageError> {
        Request::Baseline.send::<Baseline>(self.troupe).await?;
        let key = first_id(self.garage.keys(CALL_TIMEOUT).await)?.map(Subject::Key);
        let bucket = first_id(self.garage.buckets(CALL_TIMEOUT).await)?.map(Subject::Bucket);
        for subject in key.into_iter().chain(bucket) {
            self.read(subject).await?;
        }
        Ok(())
    }

    /// Follows until `stop` is ready. `on_round` receives the changes of each round, and the status
    /// after it.
    pub async fn run(
        mut self,
        stop: impl Future,
        mut on_round: impl FnMut(&[String], &FollowerStatus),
    ) {
        let rounds = async {
            loop {
                self.publish(Some(self.status())).await;
                let next = sleep(ROUND_INTERVAL);
                let silent = |_| Err(GarageError::Troupe("the node does not answer".to_owned()));
                let changes = match timeout(ROUND_TIMEOUT, self.round())
                    .await
                    .unwrap_or_else(silent)
                {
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
        let too_old = lease_now() + STATE_AGE_MAX;
        let baseline: Baseline = Request::Baseline.send(self.troupe).await?;
        let (mut state, mut problems) = self.read_lists(&baseline).await;
        let has_lists = problems.is_empty();
        let subjects = self.schedule.next(&baseline, &state, began);
        let mut calls = BTreeMap::new();
        let reads = stream::iter(subjects).map(|subject| {
            calls.insert(subject.clone(), false);
            self.read(subject.clone()).map(|answer| (subject, answer))
        });
        let answers: Vec<_> = reads
            .buffer_unordered(CALLS_MAX)
            .take_until(sleep(ROUND_CALLS_TIME))
            .collect()
            .await;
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
        if lease_now() > too_old {
            return Err(GarageError::Overtaken);
        }
        let report: Option<SyncReport> = Request::Apply(state).send(self.troupe).await?;
        let SyncReport {
            changes, refusals, ..
        } = report.ok_or(GarageError::Overtaken)?;

        self.schedule.record(began, has_lists, &calls);
        self.problems = [problems, refusals].concat();
        Ok(changes)
    }

    /// Also returns why a list is not credible.
    async fn read_lists(&mut self, baseline: &Baseline) -> (GarageState, Vec<String>) {
        let now = Instant::now();
        let is_info_due = now >= self.info_due;
        let garage = self.garage;
        let mut state = GarageState {
            revision: baseline.revision,
            ..GarageState::default()
        };
        // Either list has all grants. Garage may lack both, and the token's scope may too.
        let info = async {
            if is_info_due {
                state.listed_keys = garage.keys_info(INFO_LIST_TIME).await.entries;
            }
            if is_info_due && state.listed_keys.is_empty() {
                state.grants = garage.buckets_info(INFO_LIST_TIME).await.entries;
            }
        };
        let (keys, buckets, ()) = tokio::join!(
            garage.keys(CALL_TIMEOUT),
            garage.buckets(CALL_TIMEOUT),
            info
        );
        if is_info_due
            && state.listed_keys.is_empty()
            && state.grants.is_empty()
            && !keys.entries.is_empty()
        {
            self.info_due = now + INFO_RETRY_INTERVAL;
        }
        let mut problems = Vec::from_iter(list_problem("keys", &keys, baseline.has_keys));
        problems.extend(list_problem("buckets", &buckets, baseline.has_buckets));
        problems.dedup();
        let state = GarageState {
            listed_keys: keys.entries.into_iter().chain(state.listed_keys).collect(),
            buckets: buckets.entries,
            are_keys_cut: keys.gap.is_some(),
            are_buckets_cut: buckets.gap.is_some(),
            ..state
        };
        (state, problems)
    }

    async fn read(&self, subject: Subject) -> Result<GarageState, GarageError> {
        let mut part = GarageState::default();
        match subject {
            Subject::Key(id) => _ = part.keys.insert(id.clone(), self.garage.key(&id).await?),
            Subject::Bucket(id) => {
                _ = part
                    .grants
                    .insert(id.clone(), self.garage.grants(&id).await?);
            }
        }
        Ok(part)
    }

    fn status(&self) -> FollowerStatus {
        let problem = match self.problems.as_slice() {
            [] => None,
            [only] => Some(only.clone()),
            [first, others @ ..] => Some(format!("{first} (and {} more)", others.len())),
        };
        FollowerStatus {
            age: self.schedule.complete_until().elapsed(),
            problem,
        }
    }

    async fn publish(&self, status: Option<FollowerStatus>) {
        // A node that misses this lets the age grow.
        let _ = timeout(
            CALL_TIMEOUT,
            Request::Status(status).send::<()>(self.troupe),
        )
        .await;
    }
}

/// A list that is cut fails no check, because following it still revokes keys.
fn first_id<T>(list: List<T>) -> Result<Option<String>, GarageError> {
    match list.entries.keys().next() {
        Some(id) => Ok(Some(id.clone())),
        None => list.whole().map(|_| None),
    }
}

/// Why a list is not credible.
fn list_problem<T>(what: &str, list: &List<T>, has_imported: bool) -> Option<String> {
    match &list.gap {
        None if has_imported && list.entries.is_empty() => Some(format!(
            "Garage lists no {what}, although some were imported: check that it is the same Garage, or delete them in Troupe too"
        )),
        gap => gap.as_ref().map(ToString::to_string),
    }
}

// Which calls a follower makes next. Each costs Garage milliseconds of processor time. The grants
// that no list has shown are read by key or by bucket, whichever takes fewer calls.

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
    /// Unless all keys are read, each round also reads one key, for what only that call shows.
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
        Schedule {
            listed: now,
            subjects: BTreeMap::new(),
            refreshed: None,
        }
    }

    /// The calls of a round, which makes as many as it has time for. What has left a whole list
    /// comes first, since it was probably deleted. The others take turns.
    fn next(&mut self, troupe: &Baseline, lists: &GarageState, now: Instant) -> Vec<Subject> {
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
        let new = listed_keys
            .keys()
            .filter(|id| !troupe.keys.contains(*id))
            .cloned()
            .map(Subject::Key)
            .collect();

        let unknown = Times {
            asked: now,
            applied: self.complete_until(),
        };
        let before = std::mem::take(&mut self.subjects);
        let [unlisted, grants, new] = [unlisted, grants, new].map(|mut group| {
            self.subjects.extend(
                group
                    .iter()
                    .map(|subject| (subject.clone(), *before.get(subject).unwrap_or(&unknown))),
            );
            group.sort_by_cached_key(|subject| self.subjects[subject]);
            group
        });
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
        self.refreshed = next
            .filter(|_| is_by_bucket || keys.len() < kept.len())
            .cloned();
        if is_by_bucket {
            buckets.into_iter().cloned().map(Subject::Bucket).collect()
        } else {
            keys.into_iter().cloned().map(Subject::Key).collect()
        }
    }

    /// Records a round that was applied, and for each of its calls whether it was answered.
    fn record(&mut self, began: Instant, has_lists: bool, calls: &BTreeMap<Subject, bool>) {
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
    fn complete_until(&self) -> Instant {
        self.subjects
            .values()
            .map(|times| times.applied)
            .fold(self.listed, Instant::min)
    }
}

#[cfg(test)]
mod tests;
