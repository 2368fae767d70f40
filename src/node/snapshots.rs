//! On-disk snapshots of this node's data, taken while the node runs.
//!
//! ```text
//! metadata_dir/snapshots/20300131T120000Z             requested by an operator
//!                       /20300131T180000Z-auto        by `metadata_auto_snapshot_interval`
//!                       /20310201T000000Z.partial     being written or removed, or left by a crash
//! ```
//!
//! Each snapshot is a complete `metadata_dir` from which a node can start. It contains the store,
//! the node's key, the node's last saved time, and checksums of these files.

use super::identity;
use jiff::Timestamp;
use jiff::civil::DateTime;
use jiff::tz::TimeZone;
use std::ffi::OsStr;
use std::fs;
use std::fs::File;
use std::io;
use std::ops::ControlFlow;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant, SystemTime};
use tokio::sync::Semaphore;
use troupe_admin::limits::SNAPSHOTS_REQUESTED_MAX;
use troupe_admin::local::free_space;
use troupe_base::job::{Progress, Stop};
use troupe_base::limits::COPY_FREE_BYTES_MIN as FREE_BYTES_MIN;
use troupe_base::lock;
use troupe_base::process::cluster_now;
use troupe_base::whole_file::{create_dir, sync_dir};
use troupe_base::{blocking, job};
use troupe_config::{Bytes, SnapshotConfig};
use troupe_engine::last_time;
use troupe_integrity::checksums;
use troupe_store::StoreError;
use troupe_store::journalled::NodeStore;
use troupe_store::lmdb::CopyError;

/// The default snapshot directory, relative to `metadata_dir`. `metadata_snapshots_dir` overrides
/// it.
const FOLDER: &str = "snapshots";
const NAME_FORMAT: &str = "%Y%m%dT%H%M%SZ";
const AUTOMATIC: &str = "-auto";
const PARTIAL: &str = "partial";

/// The number of automatic snapshots that are kept. If the disk has no room for a new snapshot, all
/// but the newest are deleted first, provided that this frees enough space.
const AUTOMATIC_MAX: usize = 2;

/// How often the node checks whether an automatic snapshot is due. Also the longest delay before a
/// failed automatic snapshot is retried.
const CHECK_INTERVAL: Duration = Duration::from_secs(60);

#[derive(Debug, thiserror::Error)]
pub(super) enum SnapshotError {
    #[error(
        "the disk of {} has no room for a snapshot: it needs up to {}, and {} are free. Free some space, or set \
         `metadata_snapshots_dir` to another disk",
        dir.display(), Bytes(*needed), Bytes(*free)
    )]
    NoRoom {
        dir: PathBuf,
        needed: u64,
        free: u64,
    },
    #[error("the node is stopping")]
    Stopping,
    #[error(
        "a node takes one requested snapshot at a time: try again when the other one is finished"
    )]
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

/// The handle for taking on-disk snapshots of the node's data. Only one snapshot is taken at a
/// time.
#[derive(Clone)]
pub(super) struct Snapshots(Arc<SnapshotsInner>);

struct SnapshotsInner {
    store: Arc<NodeStore>,
    metadata_dir: PathBuf,
    dir: PathBuf,
    stop: Stop,
    /// The lock that is held while a snapshot is being taken.
    taking: Mutex<()>,
    progress: Progress<SnapshotProgress>,
    /// A single permit, held while an operator's snapshot request runs. A second request fails
    /// immediately instead of blocking a thread.
    requested: Semaphore,
}

/// The progress of the snapshot being taken, and the results of earlier snapshots.
#[derive(Clone, Debug, Default)]
pub(super) struct SnapshotProgress {
    pub(super) is_busy: bool,
    pub(super) copied_bytes: u64,
    pub(super) all_bytes: u64,
    pub(super) failures: u64,
    pub(super) consecutive_failures: u64,
    pub(super) last_failure: Option<(String, Instant)>,
    /// The error of the most recent automatic snapshot, or `None` if it succeeded.
    pub(super) automatic_failure: Option<String>,
    pub(super) last: Option<PathBuf>,
}

impl Snapshots {
    pub(super) fn new(
        config: &SnapshotConfig,
        metadata_dir: &Path,
        store: Arc<NodeStore>,
        stop: Stop,
    ) -> Snapshots {
        let dir = config
            .dir
            .clone()
            .unwrap_or_else(|| metadata_dir.join(FOLDER));
        Snapshots(Arc::new(SnapshotsInner {
            store,
            metadata_dir: metadata_dir.to_owned(),
            dir,
            stop,
            taking: Mutex::new(()),
            progress: Progress::default(),
            requested: Semaphore::new(1),
        }))
    }

    pub(super) fn progress(&self) -> SnapshotProgress {
        self.0.progress.get()
    }

    /// Takes a snapshot that an operator requested, and returns its path. Blocks until the snapshot
    /// is durable. Fails if another requested snapshot is in progress, or if
    /// `SNAPSHOTS_REQUESTED_MAX` requested snapshots exist.
    pub(super) fn take(&self) -> Result<PathBuf, SnapshotError> {
        let _permit = self
            .0
            .requested
            .try_acquire()
            .map_err(|_| SnapshotError::Busy)?;
        if of_kind(&self.0.dir, "").len() >= SNAPSHOTS_REQUESTED_MAX {
            return Err(SnapshotError::TooMany {
                dir: self.0.dir.clone(),
            });
        }
        self.0.take("")
    }

    /// Spawns a task that takes an automatic snapshot whenever the newest automatic snapshot is
    /// older than `interval`. The task keeps the newest `AUTOMATIC_MAX` automatic snapshots and
    /// deletes older snapshots of that kind.
    pub(super) fn keep_taking(&self, interval: Duration) {
        let parts = Arc::clone(&self.0);
        actix_rt::spawn(job::repeat(async move || {
            let inner = Arc::clone(&parts);
            let failure = match blocking::run(move || inner.take_if_due(interval)).await {
                Ok(Ok(wait)) => {
                    parts.progress.lock().automatic_failure = None;
                    return Some(wait.min(CHECK_INTERVAL));
                }
                Ok(Err(SnapshotError::Stopping)) => return None,
                Ok(Err(error)) => error.to_string(),
                Err(error) => error.to_string(),
            };
            log::warn!("the automatic snapshot failed and will be retried: {failure}");
            parts.progress.lock().automatic_failure = Some(failure);
            Some(CHECK_INTERVAL.min(interval))
        }));
    }
}

impl SnapshotsInner {
    /// Takes an automatic snapshot if one is due, and then deletes the oldest automatic snapshots
    /// beyond `AUTOMATIC_MAX`. Returns the time until the next check.
    fn take_if_due(&self, interval: Duration) -> Result<Duration, SnapshotError> {
        let wait = self.until_due(interval);
        if !wait.is_zero() {
            return Ok(wait);
        }
        let path = self.take(AUTOMATIC)?;
        log::info!("took the snapshot {}", path.display());
        let mut older = of_kind(&self.dir, AUTOMATIC);
        older.truncate(older.len().saturating_sub(AUTOMATIC_MAX));
        for (_, path) in older {
            discard(&path).map_err(failed(&path))?;
        }
        Ok(Duration::ZERO)
    }

    /// Returns the time until the next automatic snapshot is due. Snapshots dated in the future are
    /// ignored, because they were taken with a wrong clock.
    fn until_due(&self, interval: Duration) -> Duration {
        let newest = of_kind(&self.dir, AUTOMATIC).pop();
        let age = newest.and_then(|(taken, _)| age(taken));
        age.map_or(Duration::ZERO, |age| interval.saturating_sub(age))
    }

    fn take(&self, kind: &str) -> Result<PathBuf, SnapshotError> {
        // Wait for the snapshot in progress.
        let _taking = lock(&self.taking);
        self.progress.lock().is_busy = true;
        let taken = self.take_alone(kind);
        let mut progress = self.progress.lock();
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
        if self.stop.has_begun() {
            return Err(SnapshotError::Stopping);
        }
        create_dir(&self.dir).map_err(failed(&self.dir))?;
        remove_partial(&self.dir).map_err(failed(&self.dir))?;

        let all_bytes = self.bytes()?;
        let needed = all_bytes.saturating_add(FREE_BYTES_MIN);
        let mut free = free_bytes(&self.dir);
        if free < needed && kind == AUTOMATIC {
            free += make_room(&self.dir, needed - free).map_err(failed(&self.dir))?;
        }
        if free < needed {
            return Err(SnapshotError::NoRoom {
                dir: self.dir.clone(),
                needed,
                free,
            });
        }

        {
            let mut progress = self.progress.lock();
            progress.copied_bytes = 0;
            progress.all_bytes = all_bytes;
        }

        let path = unused_name(&self.dir, kind);
        let partial = path.with_added_extension(PARTIAL);
        let written = self.write(&partial).and_then(|()| {
            // The rename marks the snapshot as complete.
            fs::rename(&partial, &path)
                .and_then(|()| sync_dir(&self.dir))
                .map_err(failed(&path))
        });
        if let Err(error) = written {
            // If this fails, the next snapshot removes the partial directory.
            let _ = fs::remove_dir_all(&partial);
            return Err(error);
        }
        Ok(path)
    }

    /// Returns the approximate size in bytes of a snapshot taken now.
    fn bytes(&self) -> Result<u64, StoreError> {
        let stats = self.store.stats()?;
        Ok(stats.tree.used_bytes + stats.journal.memtable_bytes)
    }

    fn write(&self, partial: &Path) -> Result<(), SnapshotError> {
        let mut abort_reason = None;
        let mut began = Instant::now();
        let copied = self.store.copy_to(partial, &mut |bytes| {
            self.progress.lock().copied_bytes += bytes as u64;
            if self.stop.has_begun() {
                abort_reason = Some(SnapshotError::Stopping);
                return ControlFlow::Break(());
            }
            let free = free_bytes(&self.dir);
            if free < FREE_BYTES_MIN {
                let dir = self.dir.clone();
                abort_reason = Some(SnapshotError::NoRoom {
                    dir,
                    needed: FREE_BYTES_MIN,
                    free,
                });
                return ControlFlow::Break(());
            }

            // Sleep for as long as the copying took, to leave half of the disk's time to writers.
            std::thread::sleep(job::delay_for_share(began, 1));
            began = Instant::now();
            ControlFlow::Continue(())
        });
        match (copied, abort_reason) {
            (Err(CopyError::Cancelled), Some(reason)) => return Err(reason),
            (copied, _) => copied?,
        }

        let copy = |name| {
            let path = partial.join(name);
            fs::copy(self.metadata_dir.join(name), &path)
                .and_then(|_| File::open(&path)?.sync_all())
        };
        copy(identity::KEY_FILE).map_err(failed(partial))?;
        // The saved time lets a node that starts from the snapshot detect a clock that is behind.
        // The file may be missing if the disk was full.
        let _ = copy(last_time::FILE);
        checksums::write(partial).map_err(failed(partial))
    }
}

fn failed(path: &Path) -> impl Fn(io::Error) -> SnapshotError {
    move |source| SnapshotError::Io {
        path: path.to_owned(),
        source,
    }
}

fn now() -> SystemTime {
    SystemTime::UNIX_EPOCH + Duration::from_millis(cluster_now().0)
}

/// Returns the age of a snapshot dated `taken`, or `None` if the date is more than `CHECK_INTERVAL`
/// in the future. The tolerance exists because [`unused_name`] may date a snapshot slightly ahead.
fn age(taken: SystemTime) -> Option<Duration> {
    let now = now();
    (taken <= now + CHECK_INTERVAL).then(|| now.duration_since(taken).unwrap_or_default())
}

/// Returns the date and path of each snapshot in `dir` whose name has the suffix `kind`, oldest
/// first. Snapshots dated in the future are sorted as the oldest.
fn of_kind(dir: &Path, kind: &str) -> Vec<(SystemTime, PathBuf)> {
    let taken = |name: &OsStr| {
        let name = name.to_str()?.strip_suffix(kind)?;
        let taken = DateTime::strptime(NAME_FORMAT, name)
            .ok()?
            .to_zoned_datetime(TimeZone::UTC)
            .ok()?;
        SystemTime::try_from(taken.timestamp()).ok()
    };
    let entries = fs::read_dir(dir).into_iter().flatten().flatten();
    let mut found: Vec<_> = entries
        .filter_map(|entry| Some((taken(&entry.file_name())?, entry.path())))
        .collect();
    found.sort_by_cached_key(|(taken, _)| (age(*taken).is_some(), *taken));
    found
}

/// Returns the path for a new snapshot in `dir`: the current time followed by the suffix `kind`. If
/// a snapshot with that time exists, the next unused second is used.
fn unused_name(dir: &Path, kind: &str) -> PathBuf {
    let now = Timestamp::try_from(now()).unwrap_or(Timestamp::MAX);
    let names = (0..).map(|later| now.saturating_add(Duration::from_secs(later)));
    let mut names = names.map(|time| time.unwrap_or(now).strftime(NAME_FORMAT).to_string());
    let is_free = |name: &String| {
        ["", AUTOMATIC]
            .iter()
            .all(|kind| !dir.join(format!("{name}{kind}")).exists())
    };
    let name = names.find(is_free).unwrap_or_default();
    dir.join(format!("{name}{kind}"))
}

/// Deletes a snapshot. The directory is renamed first, so that after a crash the snapshot is either
/// complete or no longer recognizable as a snapshot.
fn discard(path: &Path) -> io::Result<()> {
    let partial = path.with_added_extension(PARTIAL);
    fs::rename(path, &partial)?;
    fs::remove_dir_all(partial)
}

/// Deletes all automatic snapshots except the newest, but only if that frees at least
/// `missing_bytes`. Returns the number of bytes freed.
fn make_room(dir: &Path, missing_bytes: u64) -> io::Result<u64> {
    let mut older = of_kind(dir, AUTOMATIC);
    older.pop();
    let bytes = older
        .iter()
        .map(|(_, path)| disk_usage(path))
        .sum::<io::Result<u64>>()?;
    if bytes < missing_bytes {
        return Ok(0);
    }
    older.iter().try_for_each(|(_, path)| discard(path))?;
    Ok(bytes)
}

fn disk_usage(path: &Path) -> io::Result<u64> {
    let found = fs::symlink_metadata(path)?;
    if !found.is_dir() {
        return Ok(found.blocks().saturating_mul(512));
    }
    fs::read_dir(path)?
        .map(|entry| disk_usage(&entry?.path()))
        .sum()
}

/// Removes the partial snapshots that a crash left.
fn remove_partial(dir: &Path) -> io::Result<()> {
    for entry in fs::read_dir(dir)? {
        let path = entry?.path();
        if path
            .extension()
            .is_some_and(|extension| extension == PARTIAL)
        {
            fs::remove_dir_all(path)?;
        }
    }
    Ok(())
}

/// Returns the free space in bytes on the disk that contains `dir`. If the free space is unknown,
/// returns `u64::MAX`, so that the snapshot is attempted and a write fails if the disk is full.
fn free_bytes(dir: &Path) -> u64 {
    free_space(dir).map_or(u64::MAX, |space| space.available)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn automatic_snapshots_are_named_by_time_and_other_files_are_ignored() {
        let dir = tempfile::tempdir().unwrap();
        let taken = [
            "20200131T120000Z",
            "20200131T120001Z-auto",
            "20191231T235959Z-auto",
            "20200131T120002Z-auto.partial",
        ];
        taken
            .iter()
            .for_each(|name| fs::create_dir(dir.path().join(name)).unwrap());
        let found = of_kind(dir.path(), AUTOMATIC);
        let names: Vec<_> = found
            .iter()
            .map(|(_, path)| path.file_name().unwrap().to_str().unwrap())
            .collect();
        assert_eq!(names, ["20191231T235959Z-auto", "20200131T120001Z-auto"]);
        let seconds = found[1]
            .0
            .duration_since(SystemTime::UNIX_EPOCH)
            .unwrap()
            .as_secs();
        assert_eq!(seconds, 1_580_472_001);
        remove_partial(dir.path()).unwrap();
        assert_eq!(fs::read_dir(dir.path()).unwrap().count(), 3);
    }

    #[test]
    fn an_older_automatic_snapshot_makes_room_only_if_that_is_enough_and_the_newest_never() {
        let dir = tempfile::tempdir().unwrap();
        let names = [
            "20200101T000000Z",
            "20200102T000000Z-auto",
            "20200103T000000Z-auto",
        ];
        for name in names {
            fs::create_dir_all(dir.path().join(name).join("store")).unwrap();
            let mut file = File::create(dir.path().join(name).join("store/data")).unwrap();
            let noise: Vec<u8> = (0..100_000).map(|_| rand::random()).collect();
            io::Write::write_all(&mut file, &noise)
                .and_then(|()| file.sync_all())
                .unwrap();
        }
        let left = || names.map(|name| dir.path().join(name).exists());
        assert_eq!(
            (make_room(dir.path(), 190_000).unwrap(), left()),
            (0, [true; 3])
        );
        assert!(make_room(dir.path(), 90_000).unwrap() >= 90_000);
        assert_eq!(
            (make_room(dir.path(), 1).unwrap(), left()),
            (0, [true, false, true])
        );
    }

    #[test]
    fn a_snapshot_from_the_future_is_older_than_the_one_that_was_just_taken() {
        let dir = tempfile::tempdir().unwrap();
        let future = dir.path().join("90000101T000000Z-auto");
        fs::create_dir(&future).unwrap();
        let mut expected = vec![(future, false)];
        for _ in 0..2 {
            let path = unused_name(dir.path(), AUTOMATIC);
            fs::create_dir(&path).unwrap();
            expected.push((path, true));
        }
        let found = of_kind(dir.path(), AUTOMATIC)
            .into_iter()
            .map(|(taken, path)| (path, age(taken).is_some()));
        assert_eq!(found.collect::<Vec<_>>(), expected);
    }

    #[test]
    fn two_snapshots_of_one_second_have_two_names() {
        let dir = tempfile::tempdir().unwrap();
        let first = unused_name(dir.path(), AUTOMATIC);
        fs::create_dir(&first).unwrap();
        let second = unused_name(dir.path(), "");
        assert!(
            !first
                .to_str()
                .unwrap()
                .starts_with(second.to_str().unwrap())
        );
    }
}
