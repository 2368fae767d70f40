//! Monitors whether this node's disk accepts writes. The state is reported to peers, to operators
//! and in health checks.

use super::committer::Committer;
use actix::Addr;
use std::path::Path;
use std::sync::Arc;
use std::time::{Duration, Instant};
use tokio::task::JoinHandle;
use tokio::time::timeout;
use troupe_base::clock::monotonic_now;
use troupe_base::job::Progress;
use troupe_base::{blocking, job, whole_file};
use troupe_store::CommitError;
use troupe_store::committer::actor::{CheckFreeSpace, CommitterActor};
use troupe_transport::DiskState;

/// The interval between test writes, which detect that an idle disk hangs. On a busy disk, slow
/// commits reveal that sooner.
const TOUCH_INTERVAL: Duration = Duration::from_secs(600);

/// The interval between test writes while the store has commits that are not synced yet. It is
/// shorter than `TOUCH_INTERVAL` because with relaxed durability the committer does not wait for
/// the disk, and so does not notice a hang.
const UNSYNCED_TOUCH_INTERVAL: Duration = Duration::from_secs(10);

/// The time after which a disk that has not completed an operation is reported as stuck. By then,
/// clients have used up most of their timeout.
const STUCK_AFTER: Duration = Duration::from_secs(5);

/// The file that receives the test writes.
const FILE: &str = "heartbeat";

/// The last observed state of the disk. Cheap to clone.
#[derive(Clone, Debug, Default)]
pub(super) struct Disk(Progress<DiskState>);

impl Disk {
    pub(super) fn state(&self) -> DiskState {
        self.0.get()
    }

    pub(super) fn is_stuck(&self) -> bool {
        self.state() == DiskState::Stuck
    }

    /// Awaits `work`, and marks the disk as stuck if that takes longer than `STUCK_AFTER`. No other
    /// check runs in the meantime, because it would block too.
    async fn waits_for<T>(&self, work: impl Future<Output = T>) -> T {
        tokio::pin!(work);
        if let Ok(result) = timeout(STUCK_AFTER, &mut work).await {
            return result;
        }
        *self.0.lock() = DiskState::Stuck;
        work.await
    }

    /// Spawns the task that monitors the disk that contains `dir` and updates this state. The task
    /// runs until it is aborted.
    pub(super) fn watch(&self, dir: &Path, committer: &Committer) -> JoinHandle<()> {
        let actor = committer.actor.clone();
        let check_committer = move || check_committer(actor.clone());
        let store = Arc::clone(&committer.store);
        let path = dir.join(FILE);
        // Only the committer decides whether writes are accepted: a full disk may reject this file
        // while the store still has room, and the file can be written after the store was removed.
        let touch = move || {
            if let Err(error) = whole_file::write(&path, b"1") {
                log::warn!("the test write to {} failed: {error}", path.display());
            }
        };
        actix_rt::spawn(keep_watching(
            self.clone(),
            check_committer,
            move || store.is_synced(),
            touch,
        ))
    }
}

/// Updates the state of `disk` every second, and never returns.
///
/// The state comes from `check_committer`, which is slow if commits are slow. The function also
/// calls `touch` periodically to make a test write. If either call takes too long, the disk is
/// marked as stuck.
async fn keep_watching<Check: Future<Output = DiskState>>(
    disk: Disk,
    check_committer: impl Fn() -> Check,
    is_synced: impl Fn() -> bool,
    touch: impl Fn() + Clone + Send + 'static,
) {
    let mut touched: Option<Instant> = None;
    loop {
        let pause = if is_synced() {
            TOUCH_INTERVAL
        } else {
            UNSYNCED_TOUCH_INTERVAL
        };
        if touched.is_none_or(|at| at.elapsed() >= pause) {
            touched = Some(monotonic_now());
            // If no thread can be started, this check is skipped.
            let _ = disk.waits_for(blocking::run(touch.clone())).await;
        }

        let state = disk.waits_for(check_committer()).await;
        *disk.0.lock() = state;
        job::next_second().await;
    }
}

async fn check_committer(committer: Addr<CommitterActor>) -> DiskState {
    match committer.send(CheckFreeSpace).await {
        Ok(Err(CommitError::MapFull | CommitError::DiskFull)) => DiskState::Full,
        Ok(Err(CommitError::FilesMissing)) => DiskState::StoreMissing,
        // Neither error needs a disk state: a broken store ends the process, and the committer
        // exits only when the node stops.
        Ok(Ok(()) | Err(CommitError::Broken(_))) | Err(_) => DiskState::Writable,
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::sync::{Mutex, mpsc};

    async fn becomes(disk: &Disk, state: DiskState) {
        let polling = async {
            while disk.state() != state {
                tokio::time::sleep(Duration::from_millis(10)).await;
            }
        };
        timeout(10 * STUCK_AFTER, polling)
            .await
            .unwrap_or_else(|_| panic!("it is {:?}", disk.state()));
    }

    #[actix_rt::test]
    async fn a_disk_is_stuck_until_its_write_completes() {
        let (go_on, is_over) = mpsc::channel::<()>();
        let is_over = Arc::new(Mutex::new(is_over));
        let touch = move || _ = is_over.lock().unwrap().recv();
        let disk = Disk::default();
        let watching = actix_rt::spawn(keep_watching(
            disk.clone(),
            || async { DiskState::Full },
            || true,
            touch,
        ));
        becomes(&disk, DiskState::Stuck).await;
        drop(go_on);
        becomes(&disk, DiskState::Full).await;
        watching.abort();
    }

    #[actix_rt::test]
    async fn an_unresponsive_committer_marks_the_disk_as_stuck() {
        let disk = Disk::default();
        let watching = actix_rt::spawn(keep_watching(
            disk.clone(),
            std::future::pending,
            || true,
            || (),
        ));
        becomes(&disk, DiskState::Stuck).await;
        watching.abort();
    }
}
