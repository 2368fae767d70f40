//! Reads and writes the file `last-time` in `metadata_dir`, which records when the node last ran.
//! The file lets a node notice that it has started with a wrong clock, and remember across restarts
//! that its clock is untrusted.
//!
//! ```text
//! 1798761600000 0 1798761600000     the fields of `SavedTime` in their order, in milliseconds
//! ```

use std::io::ErrorKind;
use std::path::Path;
use std::time::Duration;
use tokio::sync::oneshot;
use tokio::task::JoinHandle;
use tokio::time::timeout;
use troupe_base::blocking;
use troupe_base::clock::WallMs;
use troupe_base::cluster_time::{ClusterClock, SavedTime};
use troupe_base::limits::{CLOCK_JUMP_MS_MIN, CLOCK_SAVE_INTERVAL_MS};
use troupe_base::process::install_clock;
use troupe_base::whole_file::{self, WholeFile};

/// The name of the file in `metadata_dir` that stores the clock's state.
pub const FILE: &str = "last-time";

/// The interval at which [`TimeSaver`] checks whether the clock has jumped, in milliseconds.
const CHECK_INTERVAL_MS: u64 = 1000;

/// Starts and returns the node's cluster clock. Restores the clock's state from the `last-time`
/// file in `metadata_dir` if that file is readable. Also makes the clock the process-wide source of
/// cluster time, unless the process already has one.
pub fn resumed_clock(metadata_dir: &Path) -> ClusterClock {
    let clock = ClusterClock::start();
    if let Some(saved) = read(metadata_dir) {
        clock.resume(saved);
    }
    install_clock(clock.clone());
    clock
}

/// A background task that saves the clock's state to the `last-time` file: when the task starts,
/// every [`CLOCK_SAVE_INTERVAL_MS`], after a clock jump, and when the task is stopped.
pub struct TimeSaver {
    stop: oneshot::Sender<()>,
    task: JoinHandle<()>,
}

impl TimeSaver {
    pub fn start(metadata_dir: &Path, clock: ClusterClock) -> TimeSaver {
        let file = WholeFile::new(metadata_dir, FILE);
        let (stop, mut stopped) = oneshot::channel();
        let task = actix_rt::spawn(async move {
            let mut saved = clock.to_save();
            let mut waited_ms = 0;
            save(&file, saved).await;
            while timeout(Duration::from_millis(CHECK_INTERVAL_MS), &mut stopped)
                .await
                .is_err()
            {
                let time = clock.to_save();
                waited_ms += CHECK_INTERVAL_MS;

                // After the clock has moved backwards, revocations need the highest time that the
                // node has used. Save that time immediately, so that it survives a crash.
                let is_moved_back = clock.now().estimate.0 + CLOCK_JUMP_MS_MIN < time.highest.0;
                let is_urgent = time.has_jumped_since(&saved)
                    || (is_moved_back && saved.highest < time.highest);
                if waited_ms >= CLOCK_SAVE_INTERVAL_MS || is_urgent {
                    saved = time;
                    waited_ms = 0;
                    save(&file, saved).await;
                }
            }
            save(&file, clock.to_save()).await;
        });
        TimeSaver { stop, task }
    }

    pub async fn stop(self) {
        drop(self.stop);
        // An error means that the task panicked, and the panic has already been reported.
        let _ = self.task.await;
    }
}

/// Writes the clock's state to the `last-time` file. A failure is only logged, and leaves the older
/// state in the file until the next attempt.
async fn save(
    file: &WholeFile,
    SavedTime {
        trusted,
        waited_ms,
        highest,
    }: SavedTime,
) {
    let file = file.clone();
    let text = format!("{} {waited_ms} {}\n", trusted.0, highest.0);
    if let Ok(Err(error)) = blocking::run(move || file.save(text.into_bytes())).await {
        log::debug!("cannot write the file `{FILE}`: {error}");
    }
}

fn read(metadata_dir: &Path) -> Option<SavedTime> {
    let path = metadata_dir.join(FILE);
    let saved = match whole_file::read_text(&path) {
        Ok(text) => parse(&text).ok_or_else(|| "it is damaged".to_owned()),
        Err(error) if error.kind() == ErrorKind::NotFound => return None,
        Err(error) => Err(error.to_string()),
    };
    let warn = |why: &String| {
        log::warn!(
            "cannot read {}: {why}. The node trusts this machine's clock: if that is wrong, stop the \
             node and correct it",
            path.display()
        );
    };
    saved.inspect_err(warn).ok()
}

fn parse(text: &str) -> Option<SavedTime> {
    let mut numbers = text.split_whitespace().map(|number| number.parse().ok());
    let trusted = WallMs(numbers.next()??);
    let waited_ms = numbers.next()??;
    Some(SavedTime {
        trusted,
        waited_ms,
        highest: WallMs(numbers.next().unwrap_or(Some(0))?),
    })
}
