//! Syncs the partitions below a prefix, a few at a time.
//!
//! The *tag watch* reports which partitions have changed, but no items. The [`Agenda`](crate::rules::agenda::Agenda)
//! turns its events into woken partitions. Each of these, and each partition with edits, gets a [`Session`] until it has
//! settled.

use std::collections::{BTreeMap, BTreeSet};
use std::convert::Infallible;
use std::future::{pending, poll_fn};
use std::mem;
use std::sync::Arc;
use std::task::Poll;

use parking_lot::{Mutex, MutexGuard};

use super::events::EventKind;
use super::remote::Watch;
use super::session::Session;
use super::term::{Condition, Failures, Term};
use crate::encryption::RING_PARTITION;
use crate::engine::tasks::{Task, beside, race};
use crate::file::state::{Header, PartitionState};
use crate::rules::agenda::{Held, Moment};
use crate::{Result, limits};

pub(super) struct Directory<'a> {
    term: &'a Arc<Term>,
    prefix: &'a str,
    state: Mutex<State>,
}

#[derive(Default)]
struct State {
    /// The id with which the tag watch resumes. A watch that has not finished its listing starts over.
    event_id: Option<Arc<str>>,
    /// The number of the last call of `sync` before the tag watch was opened.
    asked: u64,
    /// When the current tag watch became ready.
    ready_at: Option<Moment>,
    must_restart: bool,
    watching: Failures,
    /// The failures of the directory's own steps.
    stepping: Failures,
    /// Whether the partitions have caught up since the tag watch last failed or was reset.
    is_following: bool,
    reported: Condition,

    sessions: BTreeMap<String, Arc<Session>>,
    last_woken: String,
    /// The partitions that have work, such as unsent edits, but no session yet.
    working: BTreeSet<String>,
    /// The `Header::work_changes` for which `working` is complete.
    work_seen: Option<u64>,
    /// The excluded partitions that are still in the file.
    leaving: BTreeSet<String>,
    /// The header with which `leaving` was last checked for partitions that can be dropped.
    swept: Option<Arc<Header>>,
}

/// The next thing to do for the sessions.
enum Chore {
    /// Stop a session that could not tell its own store from the one that has just sent a listing.
    Interrupt(String),
    /// Drop the excluded partitions that have nothing more to send.
    Sweep,
    /// Give a session a new watch, because its present one is older than a reported change.
    Refresh(Arc<Session>),
    Stop(String),
    StartWorking(String),
    StartWoken(String),
    /// Resume the tag watch, so that its `ready` proves tags or serves a later call of `sync`.
    Barrier,
    /// All partitions have caught up with the listing.
    Follow,
    Report(Condition),
    /// End the calls of `sync` up to this number.
    Answer(u64),
}

type Tasks = BTreeMap<String, Task<'static, Infallible>>;

impl<'a> Directory<'a> {
    pub(super) async fn run(term: &'a Arc<Term>, prefix: &'a str) -> Infallible {
        let directory = Self {
            term,
            prefix,
            state: Mutex::default(),
        };
        while let Err(error) = directory.survey().await {
            directory.back_off_step(&error).await;
        }
        directory.state().stepping = Failures::default();
        race(
            directory.follow_tags(),
            race(directory.find_work(), directory.serve()),
        )
        .await
    }

    fn state(&self) -> MutexGuard<'_, State> {
        self.state
            .try_lock()
            .expect("the state is not borrowed twice")
    }

    /// Finds the partitions in the file that are excluded, or that have old conflicts for the merge function.
    async fn survey(&self) -> Result<()> {
        let held = self
            .term
            .disk
            .read(|snapshot| snapshot.each_partition(|state| state.is_held().then_some(())))?;
        let excluded = self
            .excluded_among(held.into_iter().map(|(key, ())| key).collect())
            .await;
        self.state().leaving = excluded;

        if self.term.copy.options.merge.is_some() {
            for key in self
                .term
                .disk
                .read(|snapshot| snapshot.unmerged_partitions())?
            {
                self.term.agenda.lock().wake(&key);
            }
        }
        Ok(())
    }

    async fn excluded_among(&self, mut keys: BTreeSet<String>) -> BTreeSet<String> {
        let include = self.term.copy.control.lock().include.clone();
        let Some(include) = include.filter(|_| !keys.is_empty()) else {
            return BTreeSet::new();
        };
        let copy = self.term.copy.clone();
        let filter = move || {
            keys.retain(|key| !copy.is_included(&include, key));
            keys
        };
        self.term.runtime.run_job(filter).await
    }

    async fn back_off_step(&self, error: &crate::Error) {
        let failures = self.state().stepping.add(error);
        self.report();
        self.term
            .back_off(error, failures, self.term.disk.header().asked, || false)
            .await;
    }

    async fn follow_tags(&self) -> Infallible {
        loop {
            let restarted = self
                .term
                .runtime
                .until(|| mem::take(&mut self.state().must_restart));
            race(
                restarted,
                beside(self.try_to_watch(), self.report_silence()),
            )
            .await;
        }
    }

    async fn report_silence(&self) -> Infallible {
        let error = self.term.notice_silence().await;
        if self.state().ready_at.is_none() {
            self.state().watching.last.get_or_insert(error);
        }
        pending().await
    }

    async fn try_to_watch(&self) {
        let asked = self.term.disk.header().asked;
        self.state().asked = asked;
        let Err(error) = self.watch().await;
        self.state().ready_at = None;
        if self.term.excuses(&error).await {
            return;
        }

        self.state().is_following = false;
        let failures = self.state().watching.add(&error);
        self.report();
        self.term.back_off_watch(&error, failures, asked).await;
    }

    async fn watch(&self) -> Result<Infallible> {
        let opened = self.term.agenda.lock().now();
        let event_id = self.state().event_id.clone();
        let mut watch = Watch::of_tags(&self.term.runtime, self.prefix, event_id.as_deref())
            .failing_on_silence();
        loop {
            let events = watch.next(limits::LONG_STEP_ITEMS).await?;
            let keys = events.iter().filter_map(|event| match &event.kind {
                EventKind::Partition(partition) => Some(partition.key.clone()),
                _ => None,
            });
            let excluded = self.excluded_among(keys.collect()).await;

            for event in events {
                match event.kind {
                    EventKind::Reset(_) => self.begin_listing()?,
                    EventKind::Ready => self.become_ready(opened)?,
                    EventKind::Partition(partition) => {
                        let ring = partition.key.strip_suffix(RING_PARTITION);
                        self.term
                            .listed_rings
                            .lock()
                            .extend(ring.map(str::to_owned));

                        let is_held = !excluded.contains(&partition.key)
                            || self.state().leaving.contains(&partition.key);
                        if is_held
                            && self.term.copy.scope.covers(&partition.key)
                            && !self.term.copy.is_ring(&partition.key)
                        {
                            self.term.agenda.lock().hear(&partition.key, partition.tag);
                        }
                    }
                    EventKind::Moved | EventKind::Item { .. } | EventKind::Prune(_) => {}
                }
                let mut state = self.state();
                if state.ready_at.is_some() {
                    state.event_id = event.id;
                }
            }
            self.state().watching = Failures::default();
        }
    }

    fn begin_listing(&self) -> Result<()> {
        {
            let mut state = self.state();
            state.event_id = None;
            state.ready_at = None;
            state.is_following = false;
        }
        let held = |state: PartitionState| {
            state.is_held().then(|| Held {
                has_cursor: state.position.proof().is_some(),
                tag: state
                    .tag
                    .clone()
                    .filter(|_| state.is_clean() && !state.has_work()),
            })
        };
        let held = self
            .term
            .disk
            .read(|snapshot| snapshot.each_partition(held))?;
        self.term
            .agenda
            .lock()
            .begin_listing(held.into_iter().collect());
        Ok(())
    }

    fn become_ready(&self, opened: Moment) -> Result<()> {
        let tags = self.term.agenda.lock().become_ready(opened);
        self.term.disk.write(|step| {
            tags.into_iter().try_for_each(|(key, tag)| {
                step.partition(&key, |step| {
                    step.state.tag = step.state.is_clean().then_some(tag);
                    Ok(())
                })
            })
        })?;
        self.state().ready_at = Some(self.term.agenda.lock().now());
        Ok(())
    }

    /// Notices the partitions that get work in any process.
    async fn find_work(&self) -> Infallible {
        loop {
            let work_changes = || self.term.disk.header().work_changes;
            self.term
                .runtime
                .until(|| self.state().work_seen != Some(work_changes()))
                .await;
            let found = self.term.disk.read(|snapshot| {
                Ok((snapshot.header.work_changes, snapshot.working_partitions()?))
            });
            let (work_changes, mut keys) = match found {
                Ok(found) => found,
                Err(error) => {
                    self.back_off_step(&error).await;
                    self.state().stepping = Failures::default();
                    continue;
                }
            };

            keys.retain(|key| !self.state().working.contains(key));
            let excluded = self.excluded_among(keys.iter().cloned().collect()).await;
            let mut state = self.state();
            keys.retain(|key| !state.sessions.contains_key(key));
            state.working.extend(keys);
            state.leaving.extend(excluded);
            state.swept = None;
            state.work_seen = Some(work_changes);
        }
    }

    /// Runs the sessions, and does the chores.
    async fn serve(&self) -> Infallible {
        let mut tasks = Tasks::new();
        loop {
            let chore = beside(
                self.term.runtime.until_some(|| self.next_chore()),
                run_all(&mut tasks),
            )
            .await;
            if let Err(error) = self.carry_out(chore, &mut tasks) {
                beside(self.back_off_step(&error), run_all(&mut tasks)).await;
                self.state().stepping.last = None;
            }
        }
    }

    /// Returns the most urgent chore. This runs in every pass, so it does not visit all woken partitions.
    fn next_chore(&self) -> Option<Chore> {
        let condition = self.condition();
        let header = self.term.disk.header();
        let state = self.state();
        let agenda = self.term.agenda.lock();

        let lacks_cursor = |session: &Session| session.partition.state().position.proof().is_none();
        if let Some((key, _)) = state
            .sessions
            .iter()
            .find(|(key, session)| !agenda.may_sync(key) && lacks_cursor(session))
        {
            return Some(Chore::Interrupt(key.clone()));
        }
        if !state.leaving.is_empty()
            && state
                .swept
                .as_ref()
                .is_none_or(|swept| !Arc::ptr_eq(swept, &header))
        {
            return Some(Chore::Sweep);
        }

        // Sessions start only after a complete listing, so that they start in order and in the right store.
        let may_start = state.event_id.is_some() && state.watching.last.is_none();
        let is_startable =
            |key: &&String| !state.sessions.contains_key(*key) && agenda.may_sync(key);
        let working = may_start
            .then(|| state.working.iter().find(is_startable))
            .flatten();
        let descending = self.term.copy.options.newest_first;
        let woken = may_start
            .then(|| {
                agenda
                    .woken_after(&state.last_woken, descending)
                    .find(is_startable)
            })
            .flatten();

        // A session that waits after a failure leaves its place to others, unless the store itself is in doubt.
        let is_busy =
            |session: &&Arc<Session>| !session.is_failing() || !agenda.is_store_confirmed();
        let busy = state.sessions.values().filter(is_busy).count();
        let has_room = |limit| busy < limit && state.sessions.len() < limits::LOADED_PARTITIONS_MAX;
        if let Some(key) = working.filter(|_| has_room(2 * limits::ACTIVE_PARTITIONS)) {
            return Some(Chore::StartWorking(key.clone()));
        }
        if let Some(key) = woken.filter(|_| has_room(limits::ACTIVE_PARTITIONS)) {
            return Some(Chore::StartWoken(key.clone()));
        }

        // A session with an open watch receives most changes by itself, so it is only refreshed if somebody waits.
        let is_sync_waiting = header.asked > header.answered;
        let is_awaited = is_sync_waiting || !state.is_following;
        for (key, session) in &state.sessions {
            let is_owed = state
                .ready_at
                .is_some_and(|ready_at| agenda.owes(key, ready_at));
            let is_between_steps = session.flags().is_ready && !session.flags().is_receiving;
            if is_owed
                && is_awaited
                && is_between_steps
                && session.partition.state().batch.is_none()
            {
                return Some(Chore::Refresh(session.clone()));
            }
            let idle_at = session.flags().idle_at;
            let is_in_the_way = working.is_some() || woken.is_some();
            if session.is_settled() && (is_in_the_way || self.term.runtime.has_passed(idle_at)) {
                return Some(Chore::Stop(key.clone()));
            }
        }

        if condition != state.reported {
            return Some(Chore::Report(condition));
        }
        let ready_at = state.ready_at?;
        if header.asked > state.asked.max(header.answered) || agenda.needs_barrier() {
            return Some(Chore::Barrier);
        }
        if !is_awaited || !agenda.has_caught_up(ready_at) {
            return None;
        }
        if !state.is_following {
            return Some(Chore::Follow);
        }
        let has_work = state
            .sessions
            .values()
            .any(|session| session.partition.state().has_work());
        let is_sent =
            state.work_seen == Some(header.work_changes) && state.working.is_empty() && !has_work;
        is_sent.then_some(Chore::Answer(state.asked))
    }

    fn carry_out(&self, chore: Chore, tasks: &mut Tasks) -> Result<()> {
        match chore {
            Chore::Interrupt(key) => {
                self.stop(&key, tasks);
                self.term.agenda.lock().wake(&key);
                self.state().work_seen = None;
            }
            Chore::Sweep => self.sweep(tasks)?,
            Chore::Refresh(session) => session.restart_watch(),
            Chore::Stop(key) => self.stop(&key, tasks),
            Chore::StartWorking(key) => self.start(key, tasks)?,
            Chore::StartWoken(key) => {
                self.state().last_woken.clone_from(&key);
                self.start(key, tasks)?;
            }
            Chore::Barrier => {
                let mut state = self.state();
                state.ready_at = None;
                state.must_restart = true;
            }
            Chore::Follow => {
                self.term
                    .disk
                    .write(|step| Ok(step.header.progress.take()))?;
                self.state().is_following = true;
            }
            Chore::Report(condition) => self.publish(condition),
            Chore::Answer(asked) => self.term.answer_syncs(asked)?,
        }
        Ok(())
    }

    fn start(&self, key: String, tasks: &mut Tasks) -> Result<()> {
        let session = Arc::new(Session::new(self.term.clone(), &key)?);
        let mut state = self.state();
        state.working.remove(&key);
        state.sessions.insert(key.clone(), session.clone());
        tasks.insert(key, Box::pin(async move { session.run().await }));
        Ok(())
    }

    fn stop(&self, key: &str, tasks: &mut Tasks) {
        tasks.remove(key);
        self.state().sessions.remove(key);
        self.term.withdraw(key);
    }

    fn sweep(&self, tasks: &mut Tasks) -> Result<()> {
        let leaving = self.state().leaving.clone();
        for key in &leaving {
            let is_dropped = self.term.disk.write(|step| {
                step.partition(key, |step| {
                    if step.state.is_clean() {
                        step.drop_items().map(|()| true)
                    } else {
                        Ok(false)
                    }
                })
            })?;
            if is_dropped {
                self.stop(key, tasks);
                self.term.agenda.lock().forget(key);
                self.state().leaving.remove(key);
                self.state().working.remove(key);
            }
        }
        self.state().swept = Some(self.term.disk.header());
        Ok(())
    }

    fn condition(&self) -> Condition {
        let state = self.state();
        Condition {
            errors: state
                .watching
                .last
                .iter()
                .chain(&state.stepping.last)
                .cloned()
                .collect(),
            is_following: state.is_following,
            is_behind: state.ready_at.is_none(),
        }
    }

    fn report(&self) {
        self.publish(self.condition());
    }

    fn publish(&self, condition: Condition) {
        self.state().reported.clone_from(&condition);
        self.term.report("", condition);
    }
}

fn run_all(tasks: &mut Tasks) -> impl Future<Output = Infallible> {
    poll_fn(|context| {
        for task in tasks.values_mut() {
            let Poll::Pending = task.as_mut().poll(context);
        }
        Poll::Pending
    })
}
