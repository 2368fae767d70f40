//! Repairs that an operator starts: scrubs, recounts and compactions.
//!
//! The progress is saved in a file, so that a repair continues after a restart:
//!
//! ```text
//! metadata_dir/repair      KIND STATE SHARD CORRECTED PAGE_OFFSET, or nothing
//! ```
//!
//! A recount reads every item, and corrects the counters and digests of partitions. A scrub also
//! verifies every page of the store. If a repair finds damage, it ends with an error and the node
//! salvages its store.

use crate::page_check;
use crate::recount::{PartitionRecount, RecountReport, RecountStep};
use std::fmt;
use std::ops::ControlFlow;
use std::path::PathBuf;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Duration;
use tokio::runtime::Handle;
use troupe_base::clock::monotonic_now;
use troupe_base::ids::{PartitionHash, ShardIndex};
use troupe_base::job::{Pace, Progress, Stop};
use troupe_base::limits::{
    CHECKPOINT_STEP_ROWS, RECOUNT_STEP_BYTES, REPAIR_BYTES_PER_S, SHARD_COUNT,
};
use troupe_base::lock;
use troupe_base::{blocking, job, whole_file};
use troupe_control::Control;
use troupe_shard::Shards;
use troupe_store::committer::{CommitterHandle, Owner, PersistError};
use troupe_store::journalled::{CheckpointStep, NodeStore};
use troupe_store::lmdb::CompactionStep;
use troupe_store::segments::Segment;
use troupe_store::{Snapshot, StoreError, Write};

const FILE: &str = "repair";

/// How often the progress of a repair is saved. A restart repeats at most this much work.
const SAVE_INTERVAL: Duration = Duration::from_secs(2);

/// A handle that runs scrubs, recounts and compactions of this node's store, one at a time.
#[derive(Clone)]
pub struct Repairs(Arc<RepairsInner>);

/// The dependencies of [`Repairs`].
#[derive(Clone)]
pub struct RepairParts {
    /// The directory that contains the file in which the repair's progress is saved.
    pub metadata_dir: PathBuf,
    /// The store that is repaired.
    pub store: Arc<NodeStore>,
    /// The committer through which corrected counters and digests are written.
    pub committer: CommitterHandle,
    /// This node's shards. A shard is notified when a recount finds that it lacks rows.
    pub shards: Shards,
    /// The control plane, which provides the current layout.
    pub control: Control,
    /// The runtime on which repairs and the background page check run.
    pub runtime: Handle,
    /// The node's shutdown signal, which interrupts a running repair.
    pub stop: Stop,
}

/// An operator's command that controls a scrub, recount or compaction.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum RepairCommand {
    /// Starts a new repair from the beginning.
    Start,
    /// Suspends the repair, and keeps its progress so that it can be resumed.
    Pause,
    /// Continues a paused repair where it stopped.
    Resume,
    /// Stops the repair, and discards its progress.
    Cancel,
}

struct RepairsInner {
    parts: RepairParts,
    /// A lock that is held while one partition is recounted and corrected. Corrections are deltas,
    /// so two concurrent corrections would apply the same delta twice.
    partition_lock: Mutex<()>,
    bytes_per_s: AtomicU64,
    progress: Progress<RepairProgress>,
}

impl Repairs {
    /// Creates the handle, and starts the background check of all pages. Resumes a repair that was
    /// running when the node last stopped.
    pub fn start(parts: RepairParts) -> Repairs {
        let store = Arc::clone(&parts.store);
        let check = page_check::run(store, page_check::INTERVAL, parts.stop.clone());
        parts.runtime.spawn(check);

        let repairs = Repairs(Arc::new(RepairsInner {
            parts,
            partition_lock: Mutex::default(),
            bytes_per_s: AtomicU64::new(REPAIR_BYTES_PER_S),
            progress: Progress::new(RepairProgress::new(RepairKind::Scrub, RepairState::Idle, 0)),
        }));
        let kept =
            whole_file::read_text(&repairs.0.parts.metadata_dir.join(FILE)).unwrap_or_default();
        if let Some(kept) = RepairProgress::of_text(&kept) {
            let is_running = kept.state == RepairState::Running;
            *repairs.0.progress.lock() = kept;
            if is_running {
                repairs.spawn();
            }
        }
        repairs
    }

    /// Returns the progress of the current repair, or the result of the last repair if none is in
    /// progress.
    pub fn progress(&self) -> RepairProgress {
        self.0.progress.get()
    }

    /// Returns the rate limit of repairs, in bytes per second.
    pub fn bytes_per_s(&self) -> u64 {
        self.0.bytes_per_s.load(Ordering::Relaxed)
    }

    /// Sets the rate limit of repairs, in bytes per second. The limit also applies to a repair in
    /// progress.
    pub fn set_bytes_per_s(&self, rate: u64) {
        self.0.bytes_per_s.store(rate, Ordering::Relaxed);
    }

    /// Starts, pauses, resumes or cancels a repair of the given `kind`, and saves the new state.
    ///
    /// Returns a message for the operator if `command` is `Start` while a repair is unfinished, or
    /// if another command finds no repair of this kind.
    pub fn order(&self, kind: RepairKind, command: RepairCommand) -> Result<(), String> {
        let mut progress = self.0.progress.lock();
        let is_other = progress.kind != kind || progress.state == RepairState::Idle;
        match command {
            RepairCommand::Start if progress.state != RepairState::Idle => {
                let RepairProgress { kind, shards, .. } = &*progress;
                return Err(format!(
                    "a {kind} has done {shards} of {SHARD_COUNT} shards: `troupe repair {kind} \
                     resume --wait` finishes it. To start anew, cancel it first"
                ));
            }
            RepairCommand::Start => {
                *progress = RepairProgress::new(kind, RepairState::Running, progress.run);
            }
            _ if is_other => return Err(format!("no {kind} is in progress")),
            RepairCommand::Pause => progress.state = RepairState::Paused,
            RepairCommand::Resume => progress.state = RepairState::Running,
            RepairCommand::Cancel => progress.state = RepairState::Idle,
        }

        let text = progress.to_text();
        let is_running = progress.state == RepairState::Running;
        // Release the lock before the disk I/O below, so that status reports are not blocked.
        drop(progress);

        // `Start` also discards the file of a finished compaction, because that file contains the
        // free space of all deletions made since.
        let discards_file = matches!(command, RepairCommand::Start | RepairCommand::Cancel);
        if kind == RepairKind::Compact && discards_file {
            self.0.parts.store.tree().stop_compaction();
        }
        self.0.save(&text);
        if is_running {
            self.spawn();
        }
        Ok(())
    }

    fn spawn(&self) {
        let shared = Arc::clone(&self.0);
        let run = {
            let mut progress = shared.progress.lock();
            progress.run += 1;
            progress.run
        };

        let mut copied = 0;
        self.0.parts.runtime.spawn(job::repeat(async move || {
            let inner = Arc::clone(&shared);
            let pass = move || {
                RepairRun {
                    copied,
                    ..RepairRun::new(&inner, run)
                }
                .pass()
            };
            match blocking::run(pass).await {
                Ok(so_far) => copied = so_far?,
                Err(error) => {
                    let mut progress = shared.progress.lock();
                    if progress.run == run && progress.state == RepairState::Running {
                        progress.state = RepairState::Paused;
                        progress.failure = Some(error.to_string());
                    }
                    return None;
                }
            }
            Some(Duration::ZERO)
        }));
    }
}

impl RepairsInner {
    fn save(&self, text: &str) {
        if let Err(error) = whole_file::replace(&self.parts.metadata_dir, FILE, text.as_bytes()) {
            log::warn!(
                "the progress of the repair cannot be saved, so a restart repeats some of it: {error}"
            );
        }
    }
}

/// The result of one step of a repair: `Continue` with the number of finished shards, `Break` if
/// the repair was stopped, or an error message.
type StepResult = Result<ControlFlow<(), usize>, String>;

/// The state of the worker that executes a repair on a blocking thread.
struct RepairRun<'p> {
    shared: &'p RepairsInner,
    run: u64,
    /// The number of bytes that the compaction has copied so far.
    copied: u64,
    pace: Pace,
    /// The shard that was last marked as out of sync. It avoids marking a shard again for each of
    /// its partitions that lacks rows.
    marked_out_of_sync: Option<ShardIndex>,
    /// The last shard without another replica for which missing rows were logged. It avoids a
    /// warning for each of the shard's partitions.
    reported_loss: Option<ShardIndex>,
}

impl RepairRun<'_> {
    fn new(shared: &RepairsInner, run: u64) -> RepairRun<'_> {
        RepairRun {
            shared,
            run,
            copied: 0,
            pace: Pace::default(),
            marked_out_of_sync: None,
            reported_loss: None,
        }
    }

    /// Runs repair steps for about [`SAVE_INTERVAL`], and then saves the progress.
    ///
    /// Returns the value of `copied` for the next pass, or `None` if the repair has finished,
    /// failed or been stopped.
    fn pass(mut self) -> Option<u64> {
        let began = monotonic_now();
        while self.is_wanted() {
            let (done, kind) = {
                let progress = self.shared.progress.lock();
                (progress.shards, progress.kind)
            };
            let result = match kind {
                RepairKind::Compact => self.compact(),
                RepairKind::Scrub => ShardIndex::new(done).map(|shard| self.scrub(shard)),
                RepairKind::Recount => ShardIndex::new(done).map(|shard| self.shard(shard)),
            };

            // An operator may have paused, cancelled or restarted the repair meanwhile.
            let mut progress = self.shared.progress.lock();
            if progress.run != self.run || progress.state != RepairState::Running {
                return None;
            }
            match result {
                Some(Ok(ControlFlow::Continue(done))) => progress.shards = done,
                // The node is stopping. The next start resumes the repair.
                Some(Ok(ControlFlow::Break(()))) => return None,
                Some(Err(error)) => {
                    log::error!("the {kind} ended early: {error}");
                    progress.state = RepairState::Idle;
                    progress.failure = Some(error);
                }
                None if kind == RepairKind::Compact => {
                    log::info!(
                        "the store is compacted: the node uses the shorter file after its next stop"
                    );
                    progress.shards = SHARD_COUNT;
                    progress.state = RepairState::Idle;
                }
                None => {
                    log::info!("{kind} done: {} partitions corrected", progress.corrected);
                    progress.state = RepairState::Idle;
                }
            }

            let is_over = progress.state == RepairState::Idle;
            let text = progress.to_text();
            drop(progress);
            if is_over || began.elapsed() >= SAVE_INTERVAL {
                self.shared.save(&text);
                return (!is_over).then_some(self.copied);
            }
        }
        None
    }

    fn is_wanted(&self) -> bool {
        let progress = self.shared.progress.lock();
        let is_current_run = progress.run == self.run && progress.state == RepairState::Running;
        is_current_run && !self.shared.parts.stop.has_begun()
    }

    /// Runs one step of the compaction. Returns `None` if the compaction has finished.
    fn compact(&mut self) -> Option<StepResult> {
        if self.copied == 0 {
            self.checkpoint();
        }

        let tree = self.shared.parts.store.tree();
        let step = match tree.compact_step() {
            Ok(CompactionStep {
                bytes: 0,
                is_complete: true,
            }) => return None,
            Ok(step) => step,
            Err(error) => return Some(Err(error.to_string())),
        };
        self.copied += step.bytes as u64;
        let used = tree.stats().used_bytes.max(1);
        // Stay below 100% until the compaction has finished.
        let copied = self.copied.min(used - 1);
        let done = (u128::from(copied) * SHARD_COUNT as u128 / u128::from(used)) as usize;
        Some(Ok(self.spend(step.bytes).map_continue(|()| done)))
    }

    /// Checkpoints the journal into the LMDB tree before a compaction. A compaction copies only the
    /// tree, so it would otherwise keep the space of items whose deletion is still in the journal.
    fn checkpoint(&self) {
        let store = &self.shared.parts.store;

        // Wait for at most two checkpoints: the first may already be in progress, and the second
        // covers the remaining writes. A busy store would never report `Idle`.
        let mut finished = 0;
        while finished < 2 && self.is_wanted() {
            match store.checkpoint_step(*CHECKPOINT_STEP_ROWS.end()) {
                Ok(CheckpointStep::Partial) => {}
                Ok(CheckpointStep::Finished) => finished += 1,
                Ok(CheckpointStep::Idle) => return,
                // Compact anyway: if the checkpoint failed because the tree is full, the compaction
                // is needed most.
                Err(error) => {
                    log::warn!("the compaction will not free the latest deletions: {error}");
                    return;
                }
            }
        }
    }

    /// Runs one step of a scrub: verifies the next 1/`SHARD_COUNT` of the pages in the store's
    /// file, and then recounts `shard`. The pages are read in file order, so they are unrelated to
    /// the shard.
    fn scrub(&mut self, shard: ShardIndex) -> StepResult {
        let tree = self.shared.parts.store.tree();
        let share = |bytes: u64| bytes.div_ceil(SHARD_COUNT as u64) * (shard.index() as u64 + 1);
        loop {
            let offset = self.shared.progress.lock().page_offset;
            let file_bytes = tree.stats().file_bytes;
            if offset >= file_bytes.min(share(file_bytes)) {
                return self.shard(shard);
            }

            let step = tree
                .verify_pages(offset)
                .map_err(|error| error.to_string())?;
            let mut progress = self.shared.progress.lock();
            if progress.run == self.run {
                progress.page_offset = step.next_offset;
            }
            drop(progress);
            if self.spend((step.next_offset - offset) as usize).is_break() {
                return Ok(ControlFlow::Break(()));
            }
        }
    }

    fn shard(&mut self, shard: ShardIndex) -> StepResult {
        let store = Arc::clone(&self.shared.parts.store);
        for partition in partitions(&store, shard).map_err(|error| error.to_string())? {
            if self.partition(&store, partition)?.is_break() {
                return Ok(ControlFlow::Break(()));
            }
        }
        Ok(ControlFlow::Continue(shard.index() + 1))
    }

    /// Sleeps as long as the rate limit requires after reading `bytes`. Returns `Break` if the
    /// repair should stop.
    fn spend(&mut self, bytes: usize) -> ControlFlow<()> {
        let mut pace = std::mem::take(&mut self.pace);
        let rate = || self.shared.bytes_per_s.load(Ordering::Relaxed);
        let next = pace.spend(bytes, rate, || self.is_wanted());
        self.pace = pace;
        next
    }

    /// Recounts a partition, and corrects its stored counters and digest if they are wrong. If rows
    /// are missing, also marks the shard as out of sync. Returns `Break` if the repair was stopped.
    fn partition(
        &mut self,
        store: &NodeStore,
        partition: PartitionHash,
    ) -> Result<ControlFlow<()>, String> {
        let _guard = lock(&self.shared.partition_lock);
        let recount = match self.recount(store, partition)? {
            ControlFlow::Continue(Some(recount)) => recount,
            ControlFlow::Continue(None) => return Ok(ControlFlow::Continue(())),
            ControlFlow::Break(()) => return Ok(ControlFlow::Break(())),
        };

        if let Some(write) = recount.correction() {
            if recount.lacks_rows() {
                self.mark_out_of_sync(partition.shard())?;
            }
            self.correct(write).map_err(|error| error.to_string())?;
            self.shared.progress.lock().corrected += 1;
        }
        Ok(ControlFlow::Continue(()))
    }

    /// Computes a partition's totals from its rows, and retries if the partition changes meanwhile.
    /// Returns `Continue(None)` if the partition has no rows, and `Break` if the repair was
    /// stopped.
    fn recount(
        &mut self,
        store: &NodeStore,
        partition: PartitionHash,
    ) -> Result<ControlFlow<(), Option<RecountReport>>, String> {
        // If writes keep interfering, the last attempt reads the partition at once and sleeps
        // afterwards.
        for step_bytes in [RECOUNT_STEP_BYTES, RECOUNT_STEP_BYTES, usize::MAX] {
            let mut recount = PartitionRecount::new(partition);
            loop {
                let step = store
                    .snapshot()
                    .and_then(|snapshot| recount.step(&snapshot, step_bytes));
                let RecountStep { bytes, is_done } = step.map_err(|error| error.to_string())?;
                if self.spend(bytes).is_break() {
                    return Ok(ControlFlow::Break(()));
                }
                if is_done {
                    break;
                }
            }

            if recount.is_consistent() {
                return Ok(ControlFlow::Continue(recount.finish()));
            }
        }
        Ok(ControlFlow::Continue(None))
    }

    /// Marks a shard that lacks rows as out of sync, so that it drops its shard clock and is
    /// repaired from the other replicas. Otherwise the clock would cover the missing rows, and
    /// other replicas would treat them as deleted.
    ///
    /// Only logs a warning if the shard has no other replica. Does nothing if the shard was just
    /// marked.
    fn mark_out_of_sync(&mut self, shard: ShardIndex) -> Result<(), String> {
        let RepairParts {
            control,
            shards,
            runtime,
            ..
        } = &self.shared.parts;
        if self.marked_out_of_sync == Some(shard) {
            return Ok(());
        }
        if control.snapshot().layout.replica_nodes(shard).len() <= 1 {
            if self.reported_loss.replace(shard) != Some(shard) {
                log::warn!(
                    "shard {} lacks rows, and has no other replica to fetch them from: items may \
                     be lost, and only a backup can restore them",
                    shard.index()
                );
            }
            return Ok(());
        }
        self.marked_out_of_sync = Some(shard);
        log::warn!(
            "shard {} lacks rows: it is compared with its other replicas",
            shard.index()
        );
        runtime
            .block_on(shards.distrust(shard))
            .map_err(|error| error.to_string())
    }

    fn correct(&self, write: Write) -> Result<(), PersistError> {
        let committer = &self.shared.parts.committer;
        self.shared
            .parts
            .runtime
            .block_on(committer.store(Owner::Repair, vec![write]))
    }
}

/// Returns the hashes of all partitions of `shard` that have rows.
fn partitions(store: &NodeStore, shard: ShardIndex) -> Result<Vec<PartitionHash>, StoreError> {
    let snapshot = store.snapshot()?;
    let mut found = Vec::new();
    for segment in Segment::all_of(shard) {
        snapshot.scan_segment_partitions(segment, None, &mut |stored| {
            found.push(stored.partition.hash);
            ControlFlow::Continue(())
        })?;
    }
    Ok(found)
}

/// The kinds of repair that an operator can start.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum RepairKind {
    /// Verifies every page of the store, and corrects the counters and digests of partitions.
    Scrub,
    /// Reads every item, and corrects the counters and digests of partitions.
    Recount,
    /// Reclaims the free space in the store's file.
    Compact,
}

/// Whether a scrub, recount or compaction is running, paused or not in progress.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum RepairState {
    /// No repair is in progress: none was started, or the last repair has ended.
    Idle,
    /// The repair is running. It continues automatically after a restart.
    Running,
    /// The repair is paused. It keeps its progress until it is resumed.
    Paused,
}

/// The progress of the current repair, or the result of the last one.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct RepairProgress {
    /// Whether the repair is a scrub, a recount or a compaction.
    pub kind: RepairKind,
    pub state: RepairState,
    /// The number of finished shards. For a compaction, the finished fraction in units of
    /// 1/[`SHARD_COUNT`].
    pub shards: usize,
    /// The number of partitions that were corrected because their counters or digest did not match
    /// their rows.
    pub corrected: u64,
    /// The error that ended the repair early, if any.
    pub failure: Option<String>,
    /// The offset in `data.mdb` up to which a scrub has verified the pages.
    page_offset: u64,
    /// A generation number that is incremented whenever a worker is spawned. A worker with an older
    /// number stops.
    run: u64,
}

impl RepairProgress {
    pub(super) fn new(kind: RepairKind, state: RepairState, run: u64) -> RepairProgress {
        let failure = None;
        RepairProgress {
            kind,
            state,
            shards: 0,
            corrected: 0,
            page_offset: 0,
            failure,
            run,
        }
    }

    /// Formats the progress for the file `metadata_dir/repair`. Returns an empty string if no
    /// repair is in progress.
    fn to_text(&self) -> String {
        let RepairProgress {
            kind,
            state,
            shards,
            corrected,
            page_offset,
            ..
        } = self;
        match state {
            RepairState::Idle => String::new(),
            RepairState::Running => {
                format!("{kind} running {shards} {corrected} {page_offset}\n")
            }
            RepairState::Paused => {
                format!("{kind} paused {shards} {corrected} {page_offset}\n")
            }
        }
    }

    fn of_text(text: &str) -> Option<RepairProgress> {
        let words: Vec<&str> = text.split_whitespace().collect();
        let [kind, state, numbers @ ..] = words.as_slice() else {
            return None;
        };
        let numbers: Vec<u64> = numbers
            .iter()
            .map(|number| number.parse().ok())
            .collect::<Option<_>>()?;
        let [shards, corrected, page_offset] = *numbers else {
            return None;
        };

        let kind = [RepairKind::Scrub, RepairKind::Recount, RepairKind::Compact]
            .into_iter()
            .find(|known| known.to_string() == *kind)?;
        let state = match *state {
            "running" => RepairState::Running,
            "paused" => RepairState::Paused,
            _ => return None,
        };
        let shards = usize::try_from(shards)
            .ok()
            .filter(|shards| *shards <= SHARD_COUNT)?;

        Some(RepairProgress {
            shards,
            corrected,
            page_offset,
            ..RepairProgress::new(kind, state, 0)
        })
    }
}

impl fmt::Display for RepairKind {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            RepairKind::Scrub => "scrub",
            RepairKind::Recount => "recount",
            RepairKind::Compact => "compact",
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn saved_progress_survives_a_round_trip() {
        for (kind, state) in [
            (RepairKind::Scrub, RepairState::Running),
            (RepairKind::Recount, RepairState::Paused),
        ] {
            let progress = RepairProgress {
                shards: 1000,
                corrected: 1,
                page_offset: 4096,
                ..RepairProgress::new(kind, state, 0)
            };
            assert_eq!(RepairProgress::of_text(&progress.to_text()), Some(progress));
        }
        let over = RepairProgress::new(RepairKind::Scrub, RepairState::Idle, 0);
        assert_eq!(RepairProgress::of_text(&over.to_text()), None);
        for text in [
            "scrub running 1025 0 0",
            "scrub running 1 0",
            "wash running 1 0 0",
            "scrub idle 1 0 0",
        ] {
            assert_eq!(RepairProgress::of_text(text), None, "{text}");
        }
    }
}
