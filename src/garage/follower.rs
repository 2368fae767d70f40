//! Follows a Garage in rounds. A round applies whatever it could read in its time, so neither a call that fails nor
//! one that hangs holds up a revocation.

use crate::admin_api::GarageAdmin;
use crate::error::GarageError;
use crate::limits::{CALL_TIMEOUT, CALLS_MAX, ROUND_INTERVAL, ROUND_KEYS_TIME, ROUND_TIMEOUT, STATE_AGE_MAX};
use crate::report::SyncReport;
use crate::service::{Baseline, FollowerStatus, Request, TroupeAccess};
use crate::state::{GarageKey, GarageState};
use futures_util::{StreamExt, stream};
use std::collections::{BTreeMap, BTreeSet};
use std::time::Instant;
use tokio::time::{sleep, timeout};

/// Keeps keys, buckets, aliases and grants as Garage has them. Any number of followers may run at once.
pub struct GarageFollower<'a> {
    garage: &'a GarageAdmin,
    troupe: &'a dyn TroupeAccess,
    /// The start of the last round that applied both lists.
    listed: Instant,
    keys: BTreeMap<String, KeyTimes>,
    /// Of the last round.
    problems: Vec<String>,
}

/// The starts of the last rounds that asked for a key, and that applied an answer.
#[derive(Clone, Copy)]
struct KeyTimes {
    asked: Instant,
    applied: Instant,
}

/// The result of asking for keys. A call without an answer ran out of time.
type Answers = BTreeMap<String, Option<Result<Option<GarageKey>, GarageError>>>;

impl<'a> GarageFollower<'a> {
    /// A follower that has not begun.
    pub fn new(garage: &'a GarageAdmin, troupe: &'a dyn TroupeAccess) -> GarageFollower<'a> {
        GarageFollower { garage, troupe, listed: Instant::now(), keys: BTreeMap::new(), problems: Vec::new() }
    }

    /// Fails unless both sides answer and accept their tokens.
    pub async fn check(&self) -> Result<(), GarageError> {
        Request::Baseline.send::<Baseline>(self.troupe).await?;
        self.garage.buckets().await?;
        match self.garage.key_ids().await?.first() {
            Some(id) => self.garage.key(id).await.map(drop),
            None => Ok(()),
        }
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
        let (listed, buckets) = tokio::join!(self.garage.key_ids(), self.garage.buckets());
        problems.extend(list_problem("keys", listed.as_ref().map(BTreeSet::len), baseline.has_keys));
        problems.extend(list_problem("buckets", buckets.as_ref().map(BTreeMap::len), baseline.has_buckets));
        problems.dedup();
        let (listed, buckets) = (listed.unwrap_or_default(), buckets.unwrap_or_default());
        let has_lists = problems.is_empty();

        let order = self.order(&listed, &baseline.keys);
        let answers = self.ask(order).await;
        let mut state = GarageState { revision: baseline.revision, keys: BTreeMap::new(), buckets };
        for (id, answer) in &answers {
            match answer {
                Some(Ok(key)) => _ = state.keys.insert(id.clone(), key.clone()),
                Some(Err(error)) if has_lists => problems.push(format!("key {id:?}: {error}")),
                Some(Err(_)) | None => {}
            }
        }
        if began.elapsed() > STATE_AGE_MAX {
            return Err(GarageError::Overtaken);
        }
        let report: Option<SyncReport> = Request::Apply(state).send(self.troupe).await?;
        let SyncReport { changes, refusals, .. } = report.ok_or(GarageError::Overtaken)?;

        for (id, times) in &mut self.keys {
            match answers.get(id) {
                Some(Some(Ok(_))) => *times = KeyTimes { asked: began, applied: began },
                Some(_) => times.asked = began,
                None => {}
            }
        }
        if has_lists {
            self.listed = began;
        }
        self.problems = [problems, refusals].concat();
        Ok(changes)
    }

    /// Keys that have left the list come first, since they were probably deleted. The others take turns.
    fn order(&mut self, listed: &BTreeSet<String>, imported: &BTreeSet<String>) -> Vec<String> {
        let new = KeyTimes { asked: Instant::now(), applied: self.listed };
        self.keys =
            listed.union(imported).map(|id| (id.clone(), *self.keys.get(id).unwrap_or(&new))).collect();
        let mut order: Vec<_> = self.keys.iter().collect();
        order.sort_by_cached_key(|(id, times)| {
            (listed.contains(*id), times.asked, !imported.contains(*id), times.applied)
        });
        order.into_iter().map(|(id, _)| id.clone()).collect()
    }

    async fn ask(&self, order: Vec<String>) -> Answers {
        let mut answers = Answers::new();
        let calls = stream::iter(order).map(|id| {
            answers.insert(id.clone(), None);
            async move { (id.clone(), Some(self.garage.key(&id).await)) }
        });
        let answered: Vec<_> =
            calls.buffer_unordered(CALLS_MAX).take_until(sleep(ROUND_KEYS_TIME)).collect().await;
        answers.extend(answered);
        answers
    }

    fn status(&self) -> FollowerStatus {
        let problem = match self.problems.as_slice() {
            [] => None,
            [only] => Some(only.clone()),
            [first, others @ ..] => Some(format!("{first} (and {} more)", others.len())),
        };
        let oldest = self.keys.values().map(|times| times.applied).fold(self.listed, Instant::min);
        FollowerStatus { age: oldest.elapsed(), problem }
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
