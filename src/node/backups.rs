//! Snapshots of what this node stores, taken while it runs.
//!
//! ```text
//! metadata_dir/snapshots/20300131T120000Z             as an operator asked for it
//!                       /20300131T180000Z-auto        by `metadata_auto_snapshot_interval`
//!                       /20310201T000000Z.partial     in the making, on its way out, or cut short by a crash
//! ```
//!
//! Each is a `metadata_dir` that a node can start with: the stores, and the node's key.

use super::{archive, identity};
use crate::admin::SnapshotArchive;
use crate::admin::limits::{SNAPSHOT_DOWNLOADS_MAX, SNAPSHOTS_REQUESTED_MAX};
use crate::config::{Bytes, SnapshotConfig};
use jiff::Timestamp;
use jiff::civil::DateTime;
use jiff::tz::TimeZone;
use rustix::fs::statvfs;
use std::ffi::OsStr;
use std::fs::{self, File};
use std::io;
use std::ops::ControlFlow;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant, SystemTime};
use tokio::sync::Semaphore;
use troupe_actors::blocking;
use troupe_actors::limits::COPY_FREE_BYTES_MIN as FREE_BYTES_MIN;
use troupe_actors::store::StoreError;
use troupe_actors::store::journalled::NodeStore;
use troupe_actors::store::lmdb::CopyError;
use troupe_actors::store::set::StoreSet;

/// Below the node's directory, unless `metadata_snapshots_dir` says otherwise.
const FOLDER: &str = "snapshots";
const NAME_FORMAT: &str = "%Y%m%dT%H%M%SZ";
const AUTOMATIC: &str = "-auto";
const PARTIAL: &str = ".partial";

/// How many automatic ones are kept.
const AUTOMATIC_MAX: usize = 2;

/// How often it is looked whether an automatic one is due, and how soon one that failed is tried again.
const LOOK_INTERVAL: Duration = Duration::from_secs(60);

/// Why a snapshot was not taken.
#[derive(Debug, thiserror::Error)]
pub(super) enum SnapshotError {
    #[error(
        "the disk of {} has no room for a snapshot: it takes up to {}, of which {} are free. Free some, or have \
         `metadata_snapshots_dir` name another disk",
        dir.display(), Bytes(*needed), Bytes(*free)
    )]
    NoRoom { dir: PathBuf, needed: u64, free: u64 },
    #[error("the node is stopping")]
    Stopping,
    #[error("a node sends one snapshot at a time: try again when the other download has ended")]
    Downloading,
    #[error("a node takes one requested snapshot at a time: try again when the other one is finished")]
    Busy,
    #[error("a node keeps at most {SNAPSHOTS_REQUESTED_MAX} requested snapshots: move or remove some in {}", dir.display())]
    TooMany { dir: PathBuf },
    #[error("{}: {source}", path.display())]
    Io { path: PathBuf, source: io::Error },
    #[error(transparent)]
    Store(#[from] StoreError),
    #[error(transparent)]
    Copy(#[from] CopyError),
}

/// Takes snapshots, one at a time.
#[derive(Clone)]
pub(super) struct Backups(Arc<Parts>);

struct Parts {
    stores: StoreSet<NodeStore>,
    metadata_dir: PathBuf,
    dir: PathBuf,
    is_leaving: Arc<AtomicBool>,
    /// Held while one is taken.
    taking: Mutex<()>,
    progress: Mutex<SnapshotProgress>,
    downloads: Arc<Semaphore>,
    /// Held by a request, so that requests do not queue up on threads.
    requested: Semaphore,
}

/// How far a snapshot is, and what became of those before.
#[derive(Clone, Debug, Default)]
pub(super) struct SnapshotProgress {
    pub(super) is_busy: bool,
    pub(super) copied_bytes: u64,
    pub(super) all_bytes: u64,
    pub(super) failures: u64,
    pub(super) consecutive_failures: u64,
    pub(super) last_failure: Option<(String, Instant)>,
    pub(super) last: Option<PathBuf>,
}

impl Backups {
    pub(super) fn new(
        config: &SnapshotConfig,
        metadata_dir: &Path,
        stores: StoreSet<NodeStore>,
        is_leaving: Arc<AtomicBool>,
    ) -> Backups {
        let dir = config.dir.clone().unwrap_or_else(|| metadata_dir.join(FOLDER));
        Backups(Arc::new(Parts {
            stores,
            metadata_dir: metadata_dir.to_owned(),
            dir,
            is_leaving,
            taking: Mutex::new(()),
            progress: Mutex::default(),
            downloads: Arc::new(Semaphore::new(SNAPSHOT_DOWNLOADS_MAX)),
            requested: Semaphore::new(1),
        }))
    }

    pub(super) fn progress(&self) -> SnapshotProgress {
        self.0.progress().clone()
    }

    /// Takes one, and says where it is. Blocks until it is durable.
    pub(super) fn take(&self) -> Result<PathBuf, SnapshotError> {
        let _permit = self.0.requested.try_acquire().map_err(|_| SnapshotError::Busy)?;
        if of_kind(&self.0.dir, "").len() >= SNAPSHOTS_REQUESTED_MAX {
            return Err(SnapshotError::TooMany { dir: self.0.dir.clone() });
        }
        self.0.take("")
    }

    /// Takes one for a download. Its files are open and unlinked, so nothing stays on the disk however the download ends.
    pub(super) fn archive(&self) -> Result<SnapshotArchive, SnapshotError> {
        let permit =
            Arc::clone(&self.0.downloads).try_acquire_owned().map_err(|_| SnapshotError::Downloading)?;
        let _taking = self.0.taking.lock().unwrap_or_else(PoisonError::into_inner);
        self.0.progress().is_busy = true;
        // Under this name the next snapshot removes what a crash or a failure leaves.
        let taken = self.0.take_alone(PARTIAL);
        self.0.progress().is_busy = false;
        let path = taken?;
        let archive = archive::open(&path, permit);
        let _ = fs::remove_dir_all(&path);
        archive.map_err(|source| SnapshotError::Io { path, source })
    }

    /// Takes one whenever the newest automatic one is as old as `interval`, and keeps the latest of these.
    pub(super) fn keep_taking(&self, interval: Duration) {
        let parts = Arc::clone(&self.0);
        actix_rt::spawn(async move {
            loop {
                let wait = parts.until_due(interval);
                tokio::time::sleep(wait.min(LOOK_INTERVAL)).await;
                if !parts.until_due(interval).is_zero() {
                    continue;
                }
                let taker = Arc::clone(&parts);
                let taken = blocking::run(move || taker.take_automatic()).await;
                match taken {
                    Ok(Ok(path)) => log::info!("took the snapshot {}", path.display()),
                    Ok(Err(SnapshotError::Stopping)) => return,
                    Ok(Err(error)) => {
                        log::warn!("no automatic snapshot was taken, another attempt follows: {error}");
                        tokio::time::sleep(LOOK_INTERVAL.min(interval)).await;
                    }
                    Err(error) => {
                        log::warn!("no automatic snapshot was taken, another attempt follows: {error}");
                        tokio::time::sleep(LOOK_INTERVAL.min(interval)).await;
                    }
                }
            }
        });
    }
}

impl Parts {
    fn progress(&self) -> MutexGuard<'_, SnapshotProgress> {
        self.progress.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn take_automatic(&self) -> Result<PathBuf, SnapshotError> {
        let path = self.take(AUTOMATIC)?;
        let mut older = of_kind(&self.dir, AUTOMATIC);
        older.truncate(older.len().saturating_sub(AUTOMATIC_MAX));
        for (_, path) in older {
            discard(&path).map_err(|source| SnapshotError::Io { path, source })?;
        }
        Ok(path)
    }

    /// How long the newest automatic one stays young enough. One of the future says nothing: the clock was wrong.
    fn until_due(&self, interval: Duration) -> Duration {
        let newest = of_kind(&self.dir, AUTOMATIC).pop();
        let age = newest.and_then(|(taken, _)| SystemTime::now().duration_since(taken).ok());
        age.map_or(Duration::ZERO, |age| interval.saturating_sub(age))
    }

    fn take(&self, kind: &str) -> Result<PathBuf, SnapshotError> {
        // After the one that is being taken.
        let _taking = self.taking.lock().unwrap_or_else(PoisonError::into_inner);
        self.progress().is_busy = true;
        let taken = self.take_alone(kind);
        let mut progress = self.progress();
        progress.is_busy = false;
        match &taken {
            Ok(path) => {
                progress.last = Some(path.clone());
                progress.consecutive_failures = 0;
            }
            Err(error) => {
                progress.failures += 1;
                progress.consecutive_failures += 1;
                progress.last_failure = Some((error.to_string(), Instant::now()));
            }
        }
        taken
    }

    fn take_alone(&self, kind: &str) -> Result<PathBuf, SnapshotError> {
        let failed = |path: &Path| {
            let path = path.to_owned();
            move |source| SnapshotError::Io { path, source }
        };
        if self.is_leaving.load(Ordering::Relaxed) {
            return Err(SnapshotError::Stopping);
        }
        fs::create_dir_all(&self.dir).map_err(failed(&self.dir))?;
        remove_partial(&self.dir).map_err(failed(&self.dir))?;
        let all_bytes = self.bytes()?;
        let free = free_bytes(&self.dir).map_err(failed(&self.dir))?;
        let needed = all_bytes.saturating_add(FREE_BYTES_MIN);
        if free < needed {
            return Err(SnapshotError::NoRoom { dir: self.dir.clone(), needed, free });
        }
        {
            let mut progress = self.progress();
            (progress.copied_bytes, progress.all_bytes) = (0, all_bytes);
        }
        let path = unused_name(&self.dir, kind);
        let partial = with_suffix(&path, PARTIAL);
        let written = self.write(&partial).and_then(|()| {
            // From here on it is whole.
            fs::rename(&partial, &path).and_then(|()| sync_dir(&self.dir)).map_err(failed(&path))
        });
        if let Err(error) = written {
            // Else the next one removes it.
            let _ = fs::remove_dir_all(&partial);
            return Err(error);
        }
        Ok(path)
    }

    /// About how many bytes a copy takes.
    fn bytes(&self) -> Result<u64, StoreError> {
        self.stores.iter().try_fold(0, |sum, store| {
            let stats = store.stats()?;
            Ok(sum + stats.tree.used_bytes + stats.journal.memtable_bytes)
        })
    }

    fn write(&self, partial: &Path) -> Result<(), SnapshotError> {
        let mut why_not = None;
        let mut began = Instant::now();
        let copied = self.stores.copy_to(partial, &mut |bytes| {
            let took = began.elapsed();
            self.progress().copied_bytes += bytes as u64;
            if self.is_leaving.load(Ordering::Relaxed) {
                why_not = Some(SnapshotError::Stopping);
                return ControlFlow::Break(());
            }
            let free = free_bytes(&self.dir).unwrap_or(u64::MAX);
            if free < FREE_BYTES_MIN {
                let dir = self.dir.clone();
                why_not = Some(SnapshotError::NoRoom { dir, needed: FREE_BYTES_MIN, free });
                return ControlFlow::Break(());
            }
            // Half of the disk's time is left to those who write.
            std::thread::sleep(took);
            began = Instant::now();
            ControlFlow::Continue(())
        });
        match (copied, why_not) {
            (Err(CopyError::Cancelled), Some(reason)) => return Err(reason),
            (copied, _) => copied?,
        }
        let key = partial.join(identity::KEY_FILE);
        fs::copy(self.metadata_dir.join(identity::KEY_FILE), &key)
            .and_then(|_| File::open(&key)?.sync_all())
            .and_then(|()| sync_dir(partial))
            .map_err(|source| SnapshotError::Io { path: key, source })
    }
}

/// The snapshots of one kind and when they were taken, the newest last.
fn of_kind(dir: &Path, kind: &str) -> Vec<(SystemTime, PathBuf)> {
    let taken = |name: &OsStr| {
        let name = name.to_str()?.strip_suffix(kind)?;
        let taken = DateTime::strptime(NAME_FORMAT, name).ok()?.to_zoned(TimeZone::UTC).ok()?;
        Some(SystemTime::from(taken.timestamp()))
    };
    let entries = fs::read_dir(dir).into_iter().flatten().flatten();
    let mut found: Vec<_> =
        entries.filter_map(|entry| Some((taken(&entry.file_name())?, entry.path()))).collect();
    found.sort();
    found
}

/// The first name from this second on that no snapshot has.
fn unused_name(dir: &Path, kind: &str) -> PathBuf {
    let now = Timestamp::now();
    let names = (0..).map(|later| now.saturating_add(Duration::from_secs(later)));
    let mut names = names.map(|time| time.unwrap_or(now).strftime(NAME_FORMAT).to_string());
    let is_free =
        |name: &String| ["", AUTOMATIC].iter().all(|kind| !dir.join(format!("{name}{kind}")).exists());
    let name = names.find(is_free).unwrap_or_default();
    dir.join(format!("{name}{kind}"))
}

fn with_suffix(path: &Path, suffix: &str) -> PathBuf {
    let mut name = path.as_os_str().to_owned();
    name.push(suffix);
    name.into()
}

/// Removes a snapshot. After a crash it is whole, or nothing that could be taken for one.
fn discard(path: &Path) -> io::Result<()> {
    let partial = with_suffix(path, PARTIAL);
    fs::rename(path, &partial)?;
    fs::remove_dir_all(partial)
}

/// Removes what a crash left.
fn remove_partial(dir: &Path) -> io::Result<()> {
    for entry in fs::read_dir(dir)? {
        let path = entry?.path();
        if path.extension().is_some_and(|extension| extension == &PARTIAL[1..]) {
            fs::remove_dir_all(path)?;
        }
    }
    Ok(())
}

fn free_bytes(dir: &Path) -> io::Result<u64> {
    let disk = statvfs(dir)?;
    Ok(disk.f_bavail.saturating_mul(disk.f_frsize))
}

fn sync_dir(dir: &Path) -> io::Result<()> {
    File::open(dir)?.sync_all()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_names_of_automatic_snapshots_tell_their_time_and_others_are_left_alone() {
        let dir = tempfile::tempdir().unwrap();
        let taken = [
            "20300131T120000Z",
            "20300131T120001Z-auto",
            "20291231T235959Z-auto",
            "20300131T120002Z-auto.partial",
        ];
        taken.iter().for_each(|name| fs::create_dir(dir.path().join(name)).unwrap());
        let found = of_kind(dir.path(), AUTOMATIC);
        let names: Vec<_> =
            found.iter().map(|(_, path)| path.file_name().unwrap().to_str().unwrap()).collect();
        assert_eq!(names, ["20291231T235959Z-auto", "20300131T120001Z-auto"]);
        let seconds = found[1].0.duration_since(SystemTime::UNIX_EPOCH).unwrap().as_secs();
        assert_eq!(seconds, 1_896_091_201);
        remove_partial(dir.path()).unwrap();
        assert_eq!(fs::read_dir(dir.path()).unwrap().count(), 3);
    }

    #[test]
    fn two_snapshots_of_one_second_have_two_names() {
        let dir = tempfile::tempdir().unwrap();
        let first = unused_name(dir.path(), AUTOMATIC);
        fs::create_dir(&first).unwrap();
        let second = unused_name(dir.path(), "");
        assert!(!first.to_str().unwrap().starts_with(second.to_str().unwrap()));
    }
}
