//! The root of a local copy's tasks. It serves the application, and syncs the file unless another process does.
//!
//! The process that syncs a file is the *leader*. It steps down if a process with a higher rank is waiting.

use std::convert::Infallible;
use std::mem;
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use parking_lot::Mutex;
use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};

use super::encryption::save_ring;
use super::shared_watch::{Board, SharedWatch};
use super::term::Term;
use super::{indexer, remote};
use crate::encryption::KeyError;
use crate::engine::runtime::Runtime;
use crate::engine::tasks::{Task, beside, forever, join_all};
use crate::engine::{Change, Driver, Effect, Engine, Handle, SyncId};
use crate::file::disk::Disk;
use crate::file::leadership::Candidacy;
use crate::file::refusals;
use crate::file::state::{Health, Rank};
use crate::handle::OpenCopy;
use crate::{Error, ErrorKind, Options, Result, Scope, Sharing, Status, code, limits};

/// What all tasks of a local copy share.
pub(super) struct Context {
    pub(super) copy: Arc<OpenCopy>,
    pub(super) disk: Arc<Disk>,
    pub(super) runtime: Runtime,
    /// Where an idle partition waits for changes. This engine serves the board, unless there is a shared watch.
    pub(super) board: Arc<Board>,
    shared_watch: Option<SharedWatch>,
    can_renew_credentials: bool,
    has_suspect_credentials: AtomicBool,
    random: Mutex<StdRng>,
}

pub(crate) fn open(
    path: &Path,
    scope: Scope,
    options: Options,
    driver: Driver,
) -> Result<(Handle, Engine)> {
    match &scope {
        Scope::Partition(key) if key.is_empty() => {
            return Err(Error::invalid("the partition key must not be empty"));
        }
        Scope::Partition(_) if options.include.is_some() => {
            return Err(Error::invalid(
                "only the local copy of a prefix can choose its partitions",
            ));
        }
        _ if options.is_feed && options.merge.is_some() => {
            return Err(Error::invalid(
                "a change feed only reads, so it takes no merge function",
            ));
        }
        _ => {}
    }

    let mut random = StdRng::from_seed(driver.seed);
    let disk = Disk::open(path, &scope, &options, StdRng::from_rng(&mut random))?;
    let candidacy = Candidacy::new(path, options.sharing)?;
    // If no process is syncing, the health that the last leader has saved is stale.
    if let Some(_leadership) = candidacy.take() {
        disk.report(Health::default());
    }

    if let Some(ring) = &options.encryption {
        ring.wake_on_growth(&driver.host);
        // The file can be read on a full disk.
        save_ring(&disk, ring).ok();
    }

    let runtime = Runtime::new(driver.host.clone());
    let copy = Arc::new(OpenCopy::new(scope, options, disk, candidacy, driver.host));
    let context = Arc::new(Context {
        disk: copy.disk.clone(),
        copy: copy.clone(),
        board: driver
            .shared_watch
            .as_ref()
            .map_or_else(|| Arc::new(Board::new(runtime.clone())), SharedWatch::board),
        runtime: runtime.clone(),
        shared_watch: driver.shared_watch,
        can_renew_credentials: driver.can_renew_credentials,
        has_suspect_credentials: AtomicBool::new(false),
        random: Mutex::new(random),
    });
    let status = context.disk.status();
    Ok((Handle(copy), Engine::new(runtime, context.run(status))))
}

impl Context {
    /// Returns a random part of `longest`.
    pub(super) fn jitter(&self, longest: Duration) -> Duration {
        longest.mul_f64(self.random.lock().random())
    }

    /// Returns the pause after this many failures in a row. It is random, so that devices do not retry together.
    pub(super) fn backoff(&self, failures: u32) -> Duration {
        let factor = 2_u32.saturating_pow(failures.saturating_sub(1));
        self.jitter(
            limits::BACKOFF_BASE
                .saturating_mul(factor)
                .min(limits::BACKOFF_MAX),
        )
    }

    /// Marks the credentials for renewal, and returns whether they can be renewed.
    pub(super) fn suspect_credentials(&self) -> bool {
        if self.can_renew_credentials {
            self.has_suspect_credentials.store(true, Ordering::Relaxed);
            self.runtime.emit(Effect::SuspectCredentials);
        }
        self.can_renew_credentials
    }

    /// Ignores a failure of the renewal, because the next rejected request reports it.
    pub(super) async fn renew_suspect_credentials(&self) {
        if self.has_suspect_credentials.swap(false, Ordering::Relaxed) {
            self.runtime.renew_credentials().response().await.ok();
        }
    }

    async fn run(self: Arc<Self>, mut announced: Status) {
        let tasks: Vec<Task<'_, _>> = vec![
            Box::pin(self.work_unless_suspended()),
            Box::pin(self.inform(&mut announced)),
        ];
        beside(self.runtime.until(|| self.disk.is_closed()), forever(tasks)).await;

        self.copy.candidacy.close();
        self.announce(&mut announced);
        for id in mem::take(&mut self.copy.control.lock().sync_calls).into_keys() {
            self.runtime.emit(Effect::Synced(id, Err(Error::closed())));
        }

        let receipts = self.disk.take_orphaned_receipts();
        let farewell = async {
            for receipts in receipts.chunks(limits::ACTIVE_PARTITIONS) {
                let delete = |receipt| {
                    Box::pin(remote::delete_receipt(&self.runtime, receipt)) as Task<'_, _>
                };
                join_all(receipts.iter().map(delete).collect()).await;
            }
        };
        self.runtime
            .timeout(limits::FAREWELL_TIMEOUT, farewell)
            .await;
    }

    /// Tells the application about changes and failed callbacks, and then ends the calls of `sync` that have a result.
    async fn inform(&self, announced: &mut Status) -> Infallible {
        loop {
            let has_news =
                || self.disk.has_news() || !self.copy.control.lock().callback_failures.is_empty();
            self.runtime
                .until(|| has_news() || self.decided_sync().is_some())
                .await;
            self.announce(announced);
            while let Some((id, rank, result)) = self.decided_sync() {
                self.end_sync(id, rank, result);
            }
        }
    }

    fn announce(&self, announced: &mut Status) {
        let failures = mem::take(&mut self.copy.control.lock().callback_failures);
        for failure in failures {
            self.runtime.emit(Effect::CallbackFailed(failure));
        }

        let Some(news) = self.disk.take_news() else {
            return;
        };
        let status = self.disk.status();
        if news.has_unnamed_changes || !news.keys.is_empty() || status != *announced {
            announced.clone_from(&status);
            let keys = (!news.has_unnamed_changes).then(|| news.keys.into_iter().collect());
            self.runtime.emit(Effect::Changed(Change { keys, status }));
        }
    }

    /// Returns a call of `sync` that a leader has served, with the rank of that leader.
    fn decided_sync(&self) -> Option<(SyncId, Rank, Result<()>)> {
        let header = self.disk.header();
        let calls = self.copy.control.lock().sync_calls.clone();
        calls.into_iter().find_map(|(id, number)| {
            if header.answered >= number {
                return Some((id, header.answered_rank, Ok(())));
            }
            self.disk
                .sync_failure(number)
                .map(|failure| (id, failure.leader_rank, Err(failure.error)))
        })
    }

    fn end_sync(&self, id: SyncId, leader_rank: Rank, mut result: Result<()>) {
        // This process is taking over from a leader with a lower rank, so that leader's result is not final.
        if leader_rank < self.rank() {
            match self.copy.ask_for_sync() {
                Ok(number) => {
                    self.copy
                        .control
                        .lock()
                        .sync_calls
                        .entry(id)
                        .and_modify(|waiting| *waiting = number);
                    return;
                }
                Err(error) => result = Err(error),
            }
        }
        self.copy.control.lock().sync_calls.remove(&id);
        self.runtime.emit(Effect::Synced(
            id,
            result.and_then(|()| check_accepted(&self.disk.status())),
        ));
    }

    /// Runs the background work, and starts it over whenever the application interrupts it.
    async fn work_unless_suspended(self: &Arc<Self>) -> Infallible {
        loop {
            let (interruptions, is_suspended, awaits_suspension) = {
                let mut control = self.copy.control.lock();
                (
                    control.interruptions,
                    control.is_suspended,
                    mem::take(&mut control.awaits_suspension),
                )
            };
            // A suspended local copy is not live. Another process may only take over after this is published.
            if is_suspended && let Some(_leadership) = self.copy.candidacy.take() {
                self.disk.report(Health::default());
            }
            if awaits_suspension {
                self.runtime.emit(Effect::Suspended);
            }

            let interrupted = self
                .runtime
                .until(|| self.copy.control.lock().interruptions != interruptions);
            beside(
                interrupted,
                forever(if is_suspended {
                    Vec::new()
                } else {
                    self.background_tasks()
                }),
            )
            .await;
            self.copy.control.lock().is_leading = false;
            self.copy.restore_rank();
        }
    }

    fn background_tasks(self: &Arc<Self>) -> Vec<Task<'_, Infallible>> {
        let mut tasks: Vec<Task<'_, _>> = vec![
            Box::pin(self.retry(
                refusals::PASSING,
                limits::PASSING_BACKOFF_MIN,
                limits::PASSING_BACKOFF_MAX,
            )),
            Box::pin(self.retry(
                refusals::LASTING,
                limits::REFUSAL_BACKOFF,
                limits::REFUSAL_BACKOFF,
            )),
            Box::pin(indexer::run(self)),
            Box::pin(self.lead()),
        ];
        if let Some(ring) = self.ring() {
            tasks.push(Box::pin(self.keep_ring_saved(ring)));
        }
        if self.shared_watch.is_none() {
            tasks.push(Box::pin(self.board.serve()));
        }
        if self.copy.options.sharing == Sharing::Processes {
            tasks.push(Box::pin(self.notice_other_processes()));
            tasks.push(Box::pin(self.check_access()));
        }
        tasks
    }

    fn rank(&self) -> Rank {
        self.copy.control.lock().rank
    }

    fn is_wanted(&self) -> bool {
        self.copy.options.background || !self.copy.control.lock().sync_calls.is_empty()
    }

    fn is_outranked(&self) -> bool {
        self.copy.options.sharing == Sharing::Processes
            && self.disk.header().waiting_rank > self.rank()
    }

    /// Makes the items that were rejected with any of `codes` due for a retry: at once, and then after a pause that
    /// doubles from `shortest` to `longest` while any item is still rejected.
    async fn retry(&self, codes: &[&str], shortest: Duration, longest: Duration) -> Infallible {
        let counts = || {
            let header = self.disk.header();
            (header.blocked, header.unsent)
        };
        let mut pause = shortest;
        loop {
            self.runtime.until(|| self.is_wanted()).await;
            if self.disk.header().blocked > 0 {
                self.disk.write(|step| step.retry(codes)).ok();
            }

            self.runtime
                .until(|| matches!(counts(), (1.., _) | (_, 0)))
                .await;
            if self.disk.header().blocked == 0 {
                pause = shortest;
            }
            // The pause begins only after all items were tried. Otherwise the oldest of many rejected items would fill
            // every batch.
            self.runtime
                .until(|| matches!(counts(), (blocked @ 1.., unsent) if blocked == unsent))
                .await;
            self.runtime.sleep(pause).await;
            pause = longest.min(pause * 2);
        }
    }

    async fn notice_other_processes(&self) -> Infallible {
        loop {
            self.runtime.sleep(limits::POLL_DELAY).await;
            self.disk.read(|_| Ok(())).ok();
        }
    }

    /// Tests credentials that were denied from time to time, and restores this process's rank if a read succeeds.
    ///
    /// The test does not take over, so a process whose user has signed out does not interrupt other processes.
    async fn check_access(&self) -> Infallible {
        loop {
            self.runtime.sleep(limits::ACCESS_CHECK_INTERVAL).await;
            let is_waiting = self.is_wanted() && !self.copy.control.lock().is_leading;
            // A successful read says nothing about write access, so it must not interrupt a leader whose writes succeed.
            let is_pointless = self.rank() == Rank::CannotWrite && self.disk.header().blocked == 0;
            if !is_waiting || is_pointless || self.rank() == self.copy.best_rank() {
                continue;
            }
            match self.read_anything().await {
                Ok(()) => self.copy.restore_rank(),
                Err(error) if error.kind == ErrorKind::Denied => drop(self.suspect_credentials()),
                Err(_) => {}
            }
        }
    }

    async fn read_anything(&self) -> Result<()> {
        match &self.copy.scope {
            Scope::Prefix(prefix) => remote::count_items(&self.runtime, prefix).await.map(drop),
            Scope::Partition(key) => {
                let receipt = self
                    .disk
                    .read(|snapshot| snapshot.partition_state(key))?
                    .receipt;
                remote::read_receipt(&self.runtime, key, &receipt)
                    .await
                    .map(drop)
            }
        }
    }

    async fn lead(self: &Arc<Self>) -> Infallible {
        loop {
            self.runtime.until(|| self.is_wanted()).await;
            self.runtime
                .timeout(
                    limits::HANDOVER_MAX,
                    self.runtime.until(|| !self.is_outranked()),
                )
                .await;
            if let Some(_leadership) = self.copy.candidacy.take() {
                self.serve_term().await;
                continue;
            }

            let rank = self.rank();
            if rank > self.disk.header().waiting_rank {
                let published = self.disk.write(|step| {
                    step.header.waiting_rank = step.header.waiting_rank.max(rank);
                    Ok(())
                });
                published.ok();
            }
            self.runtime.sleep(limits::POLL_DELAY).await;
        }
    }

    /// Syncs until that is no longer wanted, a process with a higher rank is waiting, or the store is replaced.
    async fn serve_term(self: &Arc<Self>) {
        self.disk.read(|_| Ok(())).ok();
        let began = self.disk.write(|step| {
            step.header.waiting_rank = Rank::default();
            // This process's credentials may allow what those of the last leader did not.
            step.retry(&[code::ACCESS_DENIED])
        });
        // If the file cannot be written, no other process would do better, so this process stays and reports the error.
        let may_make_way = began.is_ok();
        let store_changes = self.disk.header().store_changes;

        self.copy.control.lock().is_leading = true;
        let is_over = || {
            !self.is_wanted()
                || (may_make_way && self.is_outranked())
                || self.disk.header().store_changes != store_changes
        };
        beside(self.runtime.until(is_over), Term::run(self.clone())).await;

        if self.is_outranked() {
            self.disk.report(Health::default());
        }
        self.copy.control.lock().is_leading = false;
    }
}

/// Fails with the code `Unsent` if any item was rejected, is held back or is unreadable. If the secret does not open the
/// server's key ring, which is then the likely cause, the message says so first.
fn check_accepted(status: &Status) -> Result<()> {
    let Some((key, error)) = status
        .refused
        .iter()
        .min_by_key(|(_, error)| error.code == code::HELD_BACK)
    else {
        return Ok(());
    };
    let is_wrong_secret = |error: &&Error| error.code == KeyError::WrongSecret.code();
    let cause = match status.error.as_ref().filter(is_wrong_secret) {
        Some(cause) => format!("{}: {cause}; ", cause.code),
        None => String::new(),
    };
    let items = match status.refused.len() {
        1 => "1 item is".to_owned(),
        count => format!("{count} items are"),
    };
    let message = format!(
        "{cause}{items} not synced (see `status.refused`), such as {:?} with {}: {error}",
        key.sort_key, error.code
    );
    Err(Error::conflict(code::UNSENT, message))
}
