//! Continuously imports from Garage, in *rounds* that each read Garage and apply the differences. A
//! round applies whatever it could read within its time limit, so a call that fails or hangs does
//! not block other revocations.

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

/// Keeps Troupe's access keys, buckets, aliases and grants in sync with Garage by polling Garage's
/// admin API. Any number of followers may run concurrently.
pub struct GarageFollower<'a> {
    garage: &'a GarageAdmin,
    troupe: &'a dyn TroupeAccess,
    schedule: Schedule,
    /// The earliest time at which the detailed lists, which include grants, are requested again. It
    /// is moved into the future when Garage does not provide these lists.
    info_due: Instant,
    /// Messages about what the last round could not read or import.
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

    /// Checks that Troupe and Garage are both reachable and accept their tokens, by making a few
    /// read-only calls.
    pub async fn check(&self) -> Result<(), GarageError> {
        Request::Baseline.send::<Baseline>(self.troupe).await?;
        let key = first_id(self.garage.keys(CALL_TIMEOUT).await)?.map(Subject::Key);
        let bucket = first_id(self.garage.buckets(CALL_TIMEOUT).await)?.map(Subject::Bucket);
        for subject in key.into_iter().chain(bucket) {
            self.read(subject).await?;
        }
        Ok(())
    }

    /// Imports from Garage repeatedly until the future `stop` completes. After each round, calls
    /// `on_round` with descriptions of the applied changes and the new status.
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
                    // The state that was read is outdated, so start the next round immediately.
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

    /// Runs one round: reads as much from Garage as the time limits allow, and applies the
    /// differences. Returns a description of each applied change.
    async fn round(&mut self) -> Result<Vec<String>, GarageError> {
        let began = Instant::now();
        let too_old = lease_now() + STATE_AGE_MAX;
        let baseline: Baseline = Request::Baseline.send(self.troupe).await?;
        let (mut state, mut problems) = self.read_lists(&baseline).await;
        let has_lists = problems.is_empty();

        // The stream is lazy, so `calls` records only the calls that start before the time limit.
        // Each call counts as unanswered until its response is merged.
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
                // A problem with the lists has already been reported.
                Err(_) => {}
            }
        }

        // If the process was suspended, the state that was read may grant access that Garage has
        // revoked since.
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

    /// Reads Garage's lists of keys and buckets, with their grants if Garage provides them. Also
    /// returns a message for each list that is incomplete or unexpectedly empty.
    async fn read_lists(&mut self, baseline: &Baseline) -> (GarageState, Vec<String>) {
        let now = Instant::now();
        let is_info_due = now >= self.info_due;
        let garage = self.garage;
        let mut state = GarageState {
            revision: baseline.revision,
            ..GarageState::default()
        };

        // Either of the two detailed lists contains all grants, so one suffices. Older Garage
        // versions have neither, and the token's scope may exclude them.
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
            // A detailed entry replaces the basic entry of the same key.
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
        // Ignore failures. If the node misses this update, the lag that it reports keeps growing.
        let _ = timeout(
            CALL_TIMEOUT,
            Request::Status(status).send::<()>(self.troupe),
        )
        .await;
    }
}

/// Returns the first id in `list`, or `None` if the list is empty. Returns the list's error only if
/// no entry was read, because a follower can still revoke keys with an incomplete list.
fn first_id<T>(list: List<T>) -> Result<Option<String>, GarageError> {
    match list.entries.keys().next() {
        Some(id) => Ok(Some(id.clone())),
        None => list.whole().map(|_| None),
    }
}

/// Returns a message if `list` is incomplete, or if it is empty although entries of its kind were
/// imported earlier (`has_imported`). `what` is "keys" or "buckets".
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
