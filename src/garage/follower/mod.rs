//! Follows a Garage in rounds. A round applies whatever it could read in its time, so neither a
//! call that fails nor one that hangs holds up a revocation.

mod schedule;

use crate::admin_api::{GarageAdmin, List};
use crate::error::GarageError;
use crate::limits::{
    CALL_TIMEOUT, CALLS_MAX, INFO_LIST_TIME, INFO_RETRY_INTERVAL, ROUND_CALLS_TIME, ROUND_INTERVAL,
    ROUND_TIMEOUT, STATE_AGE_MAX,
};
use crate::plan::GarageState;
use crate::report::SyncReport;
use crate::service::{Baseline, FollowerStatus, Request, TroupeAccess};
use futures_util::{FutureExt, StreamExt, stream};
use schedule::{Schedule, Subject};
use std::collections::BTreeMap;
use std::time::Instant;
use tokio::time::{sleep, timeout};
use troupe_base::process::lease_now;

/// Keeps keys, buckets, aliases and grants as Garage has them. Any number of followers may run at
/// once.
pub struct GarageFollower<'a> {
    garage: &'a GarageAdmin,
    troupe: &'a dyn TroupeAccess,
    schedule: Schedule,
    /// The lists with grants are not asked for before this time.
    info_due: Instant,
    /// The problems of the last round.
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
                let round = timeout(ROUND_TIMEOUT, self.round()).await;
                let changes = match round.unwrap_or_else(silent) {
                    Ok(changes) => changes,
                    // What was read is outdated, so it is read again at once.
                    Err(GarageError::Superseded) => continue,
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

    /// Reads Garage once and applies what was read. Returns the changes in words.
    async fn round(&mut self) -> Result<Vec<String>, GarageError> {
        let began = Instant::now();
        let too_old = lease_now() + STATE_AGE_MAX;
        let baseline: Baseline = Request::Baseline.send(self.troupe).await?;
        let (mut state, mut problems) = self.read_lists(&baseline).await;
        let has_lists = problems.is_empty();

        // The stream is lazy, so `calls` gets only the calls that begin before the time is up. Each
        // counts as unanswered until its answer is merged.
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
                Err(error) if has_lists => problems.push(format!("{subject:?}: {error}")),
                // The problem with the lists is reported already.
                Err(_) => {}
            }
        }

        // After a suspension, what was read may grant what Garage has revoked since.
        if lease_now() > too_old {
            return Err(GarageError::Superseded);
        }
        let report: Option<SyncReport> = Request::Apply(state).send(self.troupe).await?;
        let SyncReport {
            changes, refusals, ..
        } = report.ok_or(GarageError::Superseded)?;

        self.schedule.record(began, has_lists, &calls);
        self.problems = [problems, refusals].concat();
        Ok(changes)
    }

    /// Reads the lists of keys and buckets. Also returns why a list is not credible.
    async fn read_lists(&mut self, baseline: &Baseline) -> (GarageState, Vec<String>) {
        let now = Instant::now();
        let is_info_due = now >= self.info_due;
        let garage = self.garage;
        let mut state = GarageState {
            revision: baseline.revision,
            ..GarageState::default()
        };

        // Each of the two detailed lists has all grants, so one suffices. An older Garage has
        // neither, and the token's scope may exclude them.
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

        let is_info_empty = state.listed_keys.is_empty() && state.grants.is_empty();
        let has_keys = !keys.entries.is_empty();
        if is_info_due && is_info_empty && has_keys {
            self.info_due = now + INFO_RETRY_INTERVAL;
        }

        let mut problems = Vec::from_iter(list_problem("keys", &keys, baseline.has_keys));
        problems.extend(list_problem("buckets", &buckets, baseline.has_buckets));
        problems.dedup();
        let state = GarageState {
            // A detailed entry replaces the plain one of the same key.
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

/// The first id of a list. A list that is cut is no error here, because following it still revokes
/// keys.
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

#[cfg(test)]
mod tests;
