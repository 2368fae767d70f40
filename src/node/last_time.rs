//! The file `last-time` in `metadata_dir`. With it, a node without peers notices that it starts with a clock far ahead.
//!
//! ```text
//! 1798761600000 0     the latest time that the node trusted, and how long it has run since it began to doubt its clock,
//!                     both in milliseconds
//! ```

use std::io::ErrorKind;
use std::path::{Path, PathBuf};
use std::time::Duration;
use tokio::sync::oneshot;
use tokio::task::JoinHandle;
use tokio::time::timeout;
use troupe_actors::antientropy::expiries::ExpiryPass;
use troupe_actors::clock::WallMs;
use troupe_actors::cluster_time::{ClusterClock, SavedTime};
use troupe_actors::limits::{CLOCK_SAVE_INTERVAL_MS, EXPIRY_UNIX_S_MAX};
use troupe_actors::shard::Shards;
use troupe_actors::store::Store;
use troupe_actors::{blocking, whole_file};

const FILE: &str = "last-time";

/// Tells the shards' clock when the node last ran, unless no stored value expires. Call it before values are deleted.
pub(super) fn resume(metadata_dir: &Path, shards: &Shards) {
    if let Some(saved) = read(metadata_dir)
        && shards.stores().iter().any(|store| may_hold_expiring_values(&**store))
    {
        shards.time().resume(saved);
    }
}

/// Saves the time now, every [`CLOCK_SAVE_INTERVAL_MS`], and when it is stopped.
pub(super) struct TimeSaver {
    stop: oneshot::Sender<()>,
    task: JoinHandle<()>,
}

impl TimeSaver {
    pub(super) fn start(metadata_dir: PathBuf, clock: ClusterClock) -> TimeSaver {
        let (stop, mut stopped) = oneshot::channel();
        let task = actix_rt::spawn(async move {
            save(&metadata_dir, &clock).await;
            while timeout(Duration::from_millis(CLOCK_SAVE_INTERVAL_MS), &mut stopped).await.is_err() {
                save(&metadata_dir, &clock).await;
            }
            save(&metadata_dir, &clock).await;
        });
        TimeSaver { stop, task }
    }

    pub(super) async fn stop(self) {
        drop(self.stop);
        // An error means a panic, which was reported.
        let _ = self.task.await;
    }
}

/// A failure leaves an older time in the file, which can only delay deletions after the next start.
async fn save(metadata_dir: &Path, clock: &ClusterClock) {
    let Some(SavedTime { deletes_upto, doubted_ms }) = clock.to_save() else { return };
    let (dir, text) = (metadata_dir.to_owned(), format!("{} {doubted_ms}\n", deletes_upto.0));
    if let Ok(Err(error)) = blocking::run(move || whole_file::replace(&dir, FILE, text.as_bytes())).await {
        log::debug!("cannot write the file `{FILE}`: {error}");
    }
}

fn read(metadata_dir: &Path) -> Option<SavedTime> {
    let path = metadata_dir.join(FILE);
    let saved = match std::fs::read_to_string(&path) {
        Ok(text) => parse(&text).ok_or_else(|| "it is damaged".to_owned()),
        Err(error) if error.kind() == ErrorKind::NotFound => return None,
        Err(error) => Err(error.to_string()),
    };
    let warn = |why: &String| {
        log::warn!(
            "cannot read {}: {why}. Expired values are deleted by this machine's clock: if that is ahead, stop the \
             node and correct it",
            path.display()
        );
    };
    saved.inspect_err(warn).ok()
}

fn parse(text: &str) -> Option<SavedTime> {
    let (time, doubted) = text.trim().split_once(' ')?;
    Some(SavedTime { deletes_upto: WallMs(time.parse().ok()?), doubted_ms: doubted.parse().ok()? })
}

fn may_hold_expiring_values(store: &dyn Store) -> bool {
    let mut everything = ExpiryPass::new(WallMs(EXPIRY_UNIX_S_MAX * 1000));
    !matches!(store.snapshot().and_then(|view| everything.next_page(&view)), Ok(None))
}
