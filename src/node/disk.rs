//! Whether this node's disk takes what is written to it: peers are told, and operators.

use super::lanes::Lanes;
use actix::Addr;
use futures_util::FutureExt;
use futures_util::future::join_all;
use std::fs::File;
use std::io;
use std::os::unix::fs::FileExt;
use std::path::Path;
use std::sync::{Arc, Mutex, PoisonError};
use std::time::{Duration, Instant};
use tokio::task::JoinHandle;
use tokio::time::timeout;
use troupe_actors::blocking;
use troupe_actors::clock::monotonic_now;
use troupe_actors::store::CommitError;
use troupe_actors::store::lane::actor::{CheckFreeSpace, LaneActor};
use troupe_actors::transport::DiskState;

/// How often the lanes are asked for room.
const LOOK_INTERVAL: Duration = Duration::from_secs(1);

/// How often a byte is written: a disk that hangs is noticed although nobody writes.
const TOUCH_INTERVAL: Duration = Duration::from_secs(10);

/// A disk that takes longer is stuck: clients have waited for most of the time that they wait.
const PATIENCE: Duration = Duration::from_secs(5);

/// The file that is written to.
const FILE: &str = "heartbeat";

/// What the watch found out last. Cheap to clone.
#[derive(Clone, Debug, Default)]
pub(super) struct Disk(Arc<Mutex<DiskState>>);

impl Disk {
    pub(super) fn state(&self) -> DiskState {
        *self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn is(&self, state: DiskState) {
        *self.0.lock().unwrap_or_else(PoisonError::into_inner) = state;
    }

    /// Waits for the disk, which is stuck if that takes long. Nothing else is asked of it meanwhile: it would wait as well.
    async fn waits_for<T>(&self, work: impl Future<Output = T>) -> T {
        tokio::pin!(work);
        if let Ok(outcome) = timeout(PATIENCE, &mut work).await {
            return outcome;
        }
        self.is(DiskState::Stuck);
        work.await
    }

    /// Watches the disk under `dir` until the task is aborted.
    pub(super) fn watch(&self, dir: &Path, lanes: &Lanes) -> JoinHandle<()> {
        let (lanes, dir) = (lanes.actors(), dir.to_owned());
        let look = move || {
            let looks: Vec<_> = lanes.iter().cloned().map(look).collect();
            join_all(looks).map(|states| states.into_iter().max().unwrap_or_default())
        };
        actix_rt::spawn(keep_watching(self.clone(), look, move || _ = touch(&dir)))
    }
}

/// Asks the lanes again and again, which answer as late as they commit, and writes now and then.
async fn keep_watching<Looking: Future<Output = DiskState>>(
    disk: Disk,
    look: impl Fn() -> Looking,
    touch: impl Fn() + Clone + Send + 'static,
) {
    let mut interval = tokio::time::interval(LOOK_INTERVAL);
    let mut touched: Option<Instant> = None;
    loop {
        interval.tick().await;
        if touched.is_none_or(|at| at.elapsed() >= TOUCH_INTERVAL) {
            touched = Some(monotonic_now());
            // Without a thread there is no news of the disk.
            let _ = disk.waits_for(blocking::run(touch.clone())).await;
        }
        let state = disk.waits_for(look()).await;
        disk.is(state);
    }
}

async fn look(lane: Addr<LaneActor>) -> DiskState {
    match lane.send(CheckFreeSpace).await {
        Ok(Err(CommitError::MapFull | CommitError::DiskFull)) => DiskState::Full,
        // A store that failed ends the process, and a lane that ended stops with it.
        Ok(Ok(()) | Err(CommitError::Broken(_))) | Err(_) => DiskState::Writable,
    }
}

/// Has the disk store a byte. One without room keeps the block that it gave before.
fn touch(dir: &Path) -> io::Result<()> {
    let file = File::options().write(true).create(true).truncate(false).open(dir.join(FILE))?;
    file.write_all_at(b"1", 0)?;
    file.sync_data()
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::sync::mpsc;

    async fn becomes(disk: &Disk, state: DiskState) {
        let looking = async {
            while disk.state() != state {
                tokio::time::sleep(Duration::from_millis(10)).await;
            }
        };
        timeout(10 * PATIENCE, looking).await.unwrap_or_else(|_| panic!("it is {:?}", disk.state()));
    }

    #[actix_web::test]
    async fn a_disk_that_takes_no_write_is_stuck_until_it_does() {
        let (go_on, is_over) = mpsc::channel::<()>();
        let is_over = Arc::new(Mutex::new(is_over));
        let touch = move || _ = is_over.lock().unwrap().recv();
        let disk = Disk::default();
        let watching = actix_rt::spawn(keep_watching(disk.clone(), || async { DiskState::Full }, touch));
        becomes(&disk, DiskState::Stuck).await;
        drop(go_on);
        becomes(&disk, DiskState::Full).await;
        watching.abort();
    }

    #[actix_web::test]
    async fn lanes_that_do_not_answer_wait_for_the_disk() {
        let disk = Disk::default();
        let watching = actix_rt::spawn(keep_watching(disk.clone(), std::future::pending, || ()));
        becomes(&disk, DiskState::Stuck).await;
        watching.abort();
    }
}
