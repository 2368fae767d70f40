//! The time during which this process leads. A term adds up the conditions of its tasks, and publishes the sum as the
//! local copy's health.

use std::collections::{BTreeMap, BTreeSet};
use std::convert::Infallible;
use std::ops::Deref;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;

use super::directory::Directory;
use super::leader::Context;
use super::session::Session;
use crate::engine::tasks::{Task, forever};
use crate::file::state::{Health, Rank, SyncFailure};
use crate::rules::agenda::Agenda;
use crate::{Error, ErrorKind, Result, Scope, code, limits};

pub(super) struct Term {
    context: Arc<Context>,
    /// The partitions of a prefix that have to catch up. It stays empty for a single partition.
    pub(super) agenda: Mutex<Agenda>,
    /// The partitions whose old conflicts have been given to the merge function, which is not asked twice.
    pub(super) merged_backlogs: Mutex<BTreeSet<String>>,
    /// The prefixes of the key rings that the tag watch has named.
    pub(super) listed_rings: Mutex<BTreeSet<String>>,
    state: Mutex<State>,
}

#[derive(Default)]
struct State {
    /// The condition of each session by its partition key, and that of the directory under the empty key.
    conditions: BTreeMap<String, Condition>,
    /// Whether a batch was rejected with `AccessDenied`, and no batch has been applied since.
    is_write_denied: bool,
    lag: Lag,
}

/// How a session or the directory is doing.
#[derive(Clone, Default, PartialEq)]
pub(super) struct Condition {
    /// The errors of the attempts that have failed last, the most important first.
    pub(super) errors: Vec<Error>,
    /// Whether it has caught up with the server, and no watch has failed or begun a full listing since.
    pub(super) is_following: bool,
    /// Whether it is catching up, merging, or losing to concurrent writes.
    pub(super) is_behind: bool,
}

/// A live local copy that stays behind stops reporting `live`, because a user would notice the lag.
#[derive(Clone, Copy, Default, PartialEq)]
enum Lag {
    #[default]
    None,
    ToleratedUntil(Duration),
    Reported,
}

/// The number of consecutive failures of one task, and the most recent error.
#[derive(Clone, Default)]
pub(super) struct Failures {
    pub(super) count: u32,
    pub(super) last: Option<Error>,
}

impl Failures {
    /// Records a failure, and returns the new count.
    pub(super) fn add(&mut self, error: &Error) -> u32 {
        self.last = Some(error.summary());
        self.count += 1;
        self.count
    }
}

impl Deref for Term {
    type Target = Context;

    fn deref(&self) -> &Context {
        &self.context
    }
}

impl Term {
    pub(super) async fn run(context: Arc<Context>) -> Infallible {
        let term = Arc::new(Self {
            context,
            agenda: Mutex::default(),
            merged_backlogs: Mutex::default(),
            listed_rings: Mutex::default(),
            state: Mutex::default(),
        });
        term.report("", Condition::default());

        let mut tasks: Vec<Task<'_, _>> = if term.copy.lacks_key() {
            vec![Box::pin(term.report_missing_key())]
        } else {
            vec![Box::pin(term.sync()), Box::pin(term.report_lag())]
        };
        if let Some(ring) = term.ring() {
            tasks.push(Box::pin(term.watch_ring(ring)));
            if term.is_prefix() {
                tasks.push(Box::pin(term.wake_unreadable(ring)));
            }
        }
        forever(tasks).await
    }

    pub(super) fn is_under_listed_ring(&self, partition_key: &str) -> bool {
        let rings = self.listed_rings.lock();
        rings.iter().any(|prefix| partition_key.starts_with(prefix))
    }

    pub(super) fn is_prefix(&self) -> bool {
        matches!(self.copy.scope, Scope::Prefix(_))
    }

    /// Records the condition of the session of a partition, or of the directory, and publishes the new health.
    pub(super) fn report(&self, partition_key: &str, condition: Condition) {
        self.publish(|state| drop(state.conditions.insert(partition_key.to_owned(), condition)));
    }

    /// Forgets the condition of a session that has ended.
    pub(super) fn withdraw(&self, partition_key: &str) {
        self.publish(|state| drop(state.conditions.remove(partition_key)));
    }

    pub(super) fn is_reporting(&self, partition_key: &str) -> bool {
        self.state.lock().conditions.contains_key(partition_key)
    }

    /// Returns whether all conditions but that of one partition have caught up, and have no error.
    pub(super) fn is_live_apart_from(&self, partition_key: &str) -> bool {
        let is_live = |condition: &Condition| condition.is_following && condition.errors.is_empty();
        self.state
            .lock()
            .conditions
            .iter()
            .all(|(key, condition)| key == partition_key || is_live(condition))
    }

    pub(super) fn set_write_denied(&self, is_denied: bool) {
        self.state.lock().is_write_denied = is_denied;
        self.update_rank();
    }

    /// Lets the calls of `sync` up to the number `asked` succeed.
    pub(super) fn answer_syncs(&self, asked: u64) -> Result<()> {
        if asked <= self.disk.header().answered {
            return Ok(());
        }
        let rank = self.copy.control.lock().rank;
        self.disk.write(|step| {
            step.header.answered = asked;
            step.header.answered_rank = rank;
            Ok(())
        })
    }

    /// Waits after the last of `failures` failed attempts in a row, with exponential backoff.
    ///
    /// `asked` is the number of the last call of `sync` before the attempt. Such calls fail with `error`, unless it is an
    /// outage or rate limiting. The backoff ends early if `sync` is called again, or if `has_new_chance` holds.
    pub(super) async fn back_off(
        &self,
        error: &Error,
        failures: u32,
        asked: u64,
        has_new_chance: impl Fn() -> bool,
    ) {
        if error.kind == ErrorKind::SlowDown {
            self.runtime.sleep(error.retry_after).await;
        } else if !error.is_outage() {
            let leader_rank = self.copy.control.lock().rank;
            self.disk.fail_syncs(SyncFailure {
                upto: asked,
                leader_rank,
                error: error.summary(),
            });
        }
        self.runtime.yield_now().await;
        let new_chance = self
            .runtime
            .until(|| self.disk.header().asked > asked || has_new_chance());
        self.runtime
            .timeout(self.backoff(failures), new_chance)
            .await;
    }

    /// Does the same as [`back_off`](Self::back_off) after a failed watch, and renews credentials that were denied.
    pub(super) async fn back_off_watch(&self, error: &Error, failures: u32, asked: u64) {
        let is_denied = error.kind == ErrorKind::Denied;
        if is_denied {
            self.suspect_credentials();
        }
        self.back_off(error, failures, asked, || false).await;
        if is_denied {
            self.renew_suspect_credentials().await;
        }
    }

    /// Waits briefly and returns true if a node has ended a watch because its credentials have become invalid. That is no
    /// outage: the next watch renews them, or is denied.
    pub(super) async fn excuses(&self, error: &Error) -> bool {
        let codes = ["ExpiredToken", "RevokedToken", code::ACCESS_DENIED];
        let is_excused =
            error.kind == ErrorKind::Unavailable && codes.contains(&error.code.as_str());
        if is_excused {
            self.runtime.sleep(self.backoff(1)).await;
        }
        is_excused
    }

    /// Returns an error if no endpoint responds soon after this call, and otherwise never returns. Requests take minutes
    /// to fail if the network silently drops packets.
    pub(super) async fn notice_silence(&self) -> Error {
        let began = self.runtime.now().monotonic;
        self.runtime.sleep(limits::SILENCE_UNTIL_OFFLINE).await;
        if self.runtime.now().answered_at > Some(began) {
            return std::future::pending().await;
        }
        Error::unavailable("no endpoint answers")
    }

    async fn sync(self: &Arc<Self>) -> Infallible {
        match &self.copy.scope {
            Scope::Prefix(prefix) => Directory::run(self, prefix).await,
            Scope::Partition(key) => self.open_session(key).await.run().await,
        }
    }

    async fn open_session(self: &Arc<Self>, key: &str) -> Session {
        let mut failures = Failures::default();
        loop {
            let asked = self.disk.header().asked;
            match Session::new(self.clone(), key) {
                Ok(session) => {
                    self.state.lock().conditions.clear();
                    return session;
                }
                Err(error) => {
                    self.report(
                        "",
                        Condition {
                            errors: vec![error.summary()],
                            ..Condition::default()
                        },
                    );
                    self.back_off(&error, failures.add(&error), asked, || false)
                        .await;
                }
            }
        }
    }

    fn publish(&self, change: impl FnOnce(&mut State)) {
        change(&mut self.state.lock());
        self.update_rank();

        let mut state = self.state.lock();
        let error = state
            .conditions
            .values()
            .find_map(|condition| condition.errors.first())
            .cloned();
        let is_following = state
            .conditions
            .values()
            .all(|condition| condition.is_following);
        let health = Health {
            live: error.is_none() && is_following && self.copy.options.background,
            offline: error.as_ref().is_some_and(Error::is_outage),
            error,
        };

        let lags = health.live
            && state
                .conditions
                .values()
                .any(|condition| condition.is_behind);
        if lags && state.lag != Lag::None {
            return;
        }
        state.lag = if lags {
            Lag::ToleratedUntil(self.runtime.after(limits::LAG_MAX))
        } else {
            Lag::None
        };
        drop(state);
        self.disk.report(health);
    }

    fn update_rank(&self) {
        let lacks_access = |error: &Error| {
            error.kind == ErrorKind::Denied
                || [code::NO_CREDENTIALS, code::UNKNOWN_STORE].contains(&error.code.as_str())
        };
        let state = self.state.lock();
        self.copy.control.lock().rank = if state
            .conditions
            .values()
            .flat_map(|each| &each.errors)
            .any(lacks_access)
        {
            Rank::CannotRead
        } else if state.is_write_denied {
            Rank::CannotWrite
        } else {
            self.copy.best_rank()
        };
    }

    async fn report_lag(&self) -> Infallible {
        loop {
            let is_due = || matches!(self.state.lock().lag, Lag::ToleratedUntil(end) if self.runtime.has_passed(end));
            self.runtime.until(is_due).await;
            self.state.lock().lag = Lag::Reported;
            self.disk.report(Health::default());
        }
    }
}
