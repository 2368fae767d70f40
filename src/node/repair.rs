//! Scrubs and recounts: every row of an item is read, and each partition is held against its rows.
//!
//! ```text
//! metadata_dir/repair      KIND STANDING SHARD DAMAGED HEALED CORRECTED, or nothing
//! ```
//!
//! Both correct what partitions are kept with. A scrub also replaces rows that the disk damaged by what the other replicas hold.

mod pace;
mod partition;
mod progress;

pub(super) use progress::{Kind, Progress, Standing};

use crate::admin::model::{RepairType, ScrubCommand};
use pace::Pace;
use std::ops::ControlFlow;
use std::path::PathBuf;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant};
use tokio::runtime::Handle;
use troupe_actors::control::Control;
use troupe_actors::ids::{PartitionHash, ShardIndex};
use troupe_actors::limits::{REPAIR_BYTES_PER_S, SHARD_COUNT};
use troupe_actors::replication::Replicas;
use troupe_actors::shard::Shards;
use troupe_actors::store::journalled::NodeStore;
use troupe_actors::store::lane::LaneHandle;
use troupe_actors::store::lmdb::CompactionStep;
use troupe_actors::store::segments::Segment;
use troupe_actors::store::set::StoreSet;
use troupe_actors::store::{Snapshot, StoreError};
use troupe_actors::whole_file;

const FILE: &str = "repair";

/// How often it is written down how far a repair is: what a restart has it do again.
const SAVE_INTERVAL: Duration = Duration::from_secs(2);

/// Damaged items that are named. The log names all.
const NAMED_MAX: usize = 10;

/// Repairs of this node's stores, one at a time.
#[derive(Clone)]
pub(super) struct Repairs(Arc<Shared>);

/// What they work with.
#[derive(Clone)]
pub(super) struct Parts {
    pub(super) metadata_dir: PathBuf,
    pub(super) stores: StoreSet<NodeStore>,
    /// By lane.
    pub(super) lanes: Vec<LaneHandle>,
    pub(super) shards: Shards,
    pub(super) replicas: Replicas,
    pub(super) control: Control,
    pub(super) runtime: Handle,
    pub(super) is_leaving: Arc<AtomicBool>,
}

struct Shared {
    parts: Parts,
    /// Held for one partition: two that correct the same one would each take off what it has too much.
    alone: Arc<Mutex<()>>,
    bytes_per_s: AtomicU64,
    progress: Mutex<Progress>,
}

impl Repairs {
    /// Goes on with a repair that the last run of the node did not end.
    pub(super) fn start(parts: Parts) -> Repairs {
        let repairs = Repairs(Arc::new(Shared {
            parts,
            alone: Arc::default(),
            bytes_per_s: AtomicU64::new(REPAIR_BYTES_PER_S),
            progress: Mutex::new(Progress::new(Kind::Scrub, Standing::Idle, 0)),
        }));
        let kept = std::fs::read_to_string(repairs.0.parts.metadata_dir.join(FILE)).unwrap_or_default();
        if let Some(kept) = Progress::of_text(&kept) {
            let is_running = kept.standing == Standing::Running;
            *repairs.0.progress() = kept;
            if is_running {
                repairs.spawn();
            }
        }
        repairs
    }

    pub(super) fn progress(&self) -> Progress {
        self.0.progress().clone()
    }

    pub(super) fn bytes_per_s(&self) -> u64 {
        self.0.bytes_per_s.load(Ordering::Relaxed)
    }

    pub(super) fn set_bytes_per_s(&self, rate: u64) {
        self.0.bytes_per_s.store(rate, Ordering::Relaxed);
    }

    /// Does what an operator says, or says why not.
    pub(super) fn order(&self, repair: RepairType) -> Result<(), String> {
        let (kind, command) = match repair {
            RepairType::Scrub(command) => (Kind::Scrub, command),
            RepairType::Recount(command) => (Kind::Recount, command),
            RepairType::Compact(command) => (Kind::Compact, command),
            _ => return Err("Troupe has nothing to repair in that way".to_owned()),
        };
        let mut progress = self.0.progress();
        let is_other = progress.kind != kind || progress.standing == Standing::Idle;
        match command {
            ScrubCommand::Start if progress.standing != Standing::Idle => {
                let Progress { kind, shards, .. } = &*progress;
                return Err(format!("a {kind} has done {shards} of {SHARD_COUNT} shards: cancel it first"));
            }
            ScrubCommand::Start => *progress = Progress::new(kind, Standing::Running, progress.run),
            _ if is_other => return Err(format!("no {kind} is under way")),
            ScrubCommand::Pause => progress.standing = Standing::Paused,
            ScrubCommand::Resume => progress.standing = Standing::Running,
            ScrubCommand::Cancel => progress.standing = Standing::Idle,
        }
        if (kind, command) == (Kind::Compact, ScrubCommand::Cancel) {
            self.0.parts.stores.iter().for_each(|store| store.tree().stop_compaction());
        }
        let (text, is_running) = (progress.to_text(), progress.standing == Standing::Running);
        drop(progress);
        self.0.save(&text);
        if is_running {
            self.spawn();
        }
        Ok(())
    }

    /// Heals the damaged items of one partition, and counts it anew, between the partitions of whatever else is repaired. Blocks as long
    /// as that takes.
    pub(super) fn mend(&self, partition: PartitionHash) -> Result<(), String> {
        let found = Shared {
            parts: self.0.parts.clone(),
            alone: Arc::clone(&self.0.alone),
            bytes_per_s: AtomicU64::new(self.bytes_per_s()),
            progress: Mutex::new(Progress::new(Kind::Scrub, Standing::Running, 0)),
        };
        let store = Arc::clone(found.parts.stores.store_of(partition.shard()));
        let mut run = Run::new(&found, 0);
        run.partition(Kind::Scrub, &store, partition).map(|_| ())
    }

    fn spawn(&self) {
        let shared = Arc::clone(&self.0);
        let run = {
            let mut progress = shared.progress();
            progress.run += 1;
            progress.run
        };
        // It reads all of the store, and pauses: it has a thread of its own, whose loss ends nothing else.
        let thread = std::thread::Builder::new().name("repair".to_owned());
        if let Err(error) = thread.spawn(move || Run::new(&shared, run).go_on()) {
            let mut progress = self.0.progress();
            (progress.standing, progress.failure) = (Standing::Paused, Some(error.to_string()));
        }
    }
}

impl Shared {
    fn progress(&self) -> MutexGuard<'_, Progress> {
        self.progress.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn save(&self, text: &str) {
        if let Err(error) = whole_file::replace(&self.parts.metadata_dir, FILE, text.as_bytes()) {
            log::warn!("after a restart the repair begins where it last could be written down: {error}");
        }
    }
}

/// What a step came to: how many shards are done, that the repair is not wanted any more, or why it cannot go on.
type Outcome = Result<ControlFlow<(), usize>, String>;

/// One thread's work on a repair.
struct Run<'p> {
    shared: &'p Shared,
    run: u64,
    /// Bytes that the compaction of the present store has written.
    copied: u64,
    pace: Pace,
    /// The last shard whose other replicas are asked for what it lacks: once for all of its partitions.
    distrusted: Option<ShardIndex>,
}

impl Run<'_> {
    fn new(shared: &Shared, run: u64) -> Run<'_> {
        Run { shared, run, copied: 0, pace: Pace::default(), distrusted: None }
    }

    fn go_on(mut self) {
        let mut saved = Instant::now();
        while self.is_wanted() {
            let (done, kind) = {
                let progress = self.shared.progress();
                (progress.shards, progress.kind)
            };
            let outcome = match kind {
                Kind::Compact => self.compact(),
                _ => ShardIndex::new(done).map(|shard| self.shard(kind, shard)),
            };
            let mut progress = self.shared.progress();
            if progress.run != self.run || progress.standing != Standing::Running {
                return;
            }
            match outcome {
                Some(Ok(ControlFlow::Continue(done))) => progress.shards = done,
                // The node stops; the next start goes on.
                Some(Ok(ControlFlow::Break(()))) => return,
                Some(Err(error)) => {
                    log::error!("the {kind} ended early: {error}");
                    (progress.standing, progress.failure) = (Standing::Idle, Some(error));
                }
                None if kind == Kind::Compact => {
                    log::info!(
                        "the stores are compacted: the node uses the shorter files after its next stop"
                    );
                    progress.standing = Standing::Idle;
                }
                None => {
                    let Progress { damaged, healed, corrected, .. } = *progress;
                    log::info!(
                        "{kind} done: {damaged} damaged items, {healed} healed, {corrected} partitions corrected"
                    );
                    progress.standing = Standing::Idle;
                }
            }
            let is_over = progress.standing == Standing::Idle;
            let text = progress.to_text();
            drop(progress);
            if is_over || saved.elapsed() >= SAVE_INTERVAL {
                self.shared.save(&text);
                saved = Instant::now();
            }
        }
    }

    fn is_wanted(&self) -> bool {
        let progress = self.shared.progress();
        let is_mine = progress.run == self.run && progress.standing == Standing::Running;
        is_mine && !self.shared.parts.is_leaving.load(Ordering::Relaxed)
    }

    /// One step of the first store that is not done; `None` if all are.
    fn compact(&mut self) -> Option<Outcome> {
        let stores: Vec<_> = self.shared.parts.stores.iter().cloned().collect();
        for (number, store) in stores.iter().enumerate() {
            let step = match store.tree().compact_step() {
                Ok(CompactionStep { bytes: 0, is_complete: true }) => continue,
                Ok(step) => step,
                Err(error) => return Some(Err(error.to_string())),
            };
            self.copied += step.bytes as u64;
            if step.is_complete {
                self.copied = 0;
            }
            let used = store.tree().stats().map_or(u64::MAX, |stats| stats.used_bytes.max(1));
            let of_store =
                (self.copied.min(used - 1) as u128 * SHARD_COUNT as u128 / u128::from(used)) as usize;
            let before = number + usize::from(step.is_complete);
            let done = (before * SHARD_COUNT + of_store) / stores.len();
            return Some(Ok(match self.spend(step.bytes) {
                ControlFlow::Continue(()) => ControlFlow::Continue(done),
                ControlFlow::Break(()) => ControlFlow::Break(()),
            }));
        }
        None
    }

    fn shard(&mut self, kind: Kind, shard: ShardIndex) -> Outcome {
        let store = Arc::clone(self.shared.parts.stores.store_of(shard));
        for partition in partitions(&store, shard).map_err(|error| error.to_string())? {
            if self.partition(kind, &store, partition)?.is_break() {
                return Ok(ControlFlow::Break(()));
            }
        }
        Ok(ControlFlow::Continue(shard.index() + 1))
    }

    /// Waits until what was read is paid for.
    fn spend(&mut self, bytes: usize) -> ControlFlow<()> {
        let mut pace = std::mem::take(&mut self.pace);
        let rate = || self.shared.bytes_per_s.load(Ordering::Relaxed);
        let next = pace.spend(bytes, rate, || self.is_wanted());
        self.pace = pace;
        next
    }
}

/// The partitions of a shard that have rows.
fn partitions(store: &NodeStore, shard: ShardIndex) -> Result<Vec<PartitionHash>, StoreError> {
    let (snapshot, mut found) = (store.snapshot()?, Vec::new());
    for segment in Segment::all_of(shard) {
        snapshot.scan_segment_partitions(segment, None, &mut |stored| {
            found.push(stored.partition.hash);
            ControlFlow::Continue(())
        })?;
    }
    Ok(found)
}
