//! Follows a Garage in rounds. A round applies whatever it could read in its time, so neither a call that fails nor
//! one that hangs holds up a revocation.

use crate::admin_api::GarageAdmin;
use crate::error::GarageError;
use crate::limits::{
    CALL_TIMEOUT, CALLS_MAX, ROUND_CALLS_TIME, ROUND_INTERVAL, ROUND_TIMEOUT, STATE_AGE_MAX,
};
use crate::report::SyncReport;
use crate::schedule::{Schedule, Subject};
use crate::service::{Baseline, FollowerStatus, Request, TroupeAccess};
use crate::state::GarageState;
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
        let (began, mut problems) = (Instant::now(), Vec::new());
        let baseline: Baseline = Request::Baseline.send(self.troupe).await?;
        let (listed, buckets) = tokio::join!(self.garage.keys(), self.garage.buckets());
        problems.extend(list_problem("keys", listed.as_ref().map(BTreeMap::len), baseline.has_keys));
        problems.extend(list_problem("buckets", buckets.as_ref().map(BTreeMap::len), baseline.has_buckets));
        problems.dedup();
        let (listed_keys, buckets) = (listed.unwrap_or_default(), buckets.unwrap_or_default());
        let has_lists = problems.is_empty();

        let mut state =
            GarageState { revision: baseline.revision, listed_keys, buckets, ..GarageState::default() };
        let (subjects, mut calls) = (self.schedule.next(&baseline, &state, began), BTreeMap::new());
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
