//! The simulated tree (LMDB's replacement) behind the journal. It can fill up, fail, have
//! unreadable ranges, and run a hook just before a reader opens a view.

use super::damage::{Damage, DamagedView};
use super::fuse::{Done, Fuse, failed};
use super::space::Space;
use crate::store::{Image, MemorySnapshot, MemoryTree};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, OnceLock};
use troupe_store::rows::{Keyspace, RowChange};
use troupe_store::tree::{SpaceNeed, Tree};
use troupe_store::{CommitError, Epoch, FailureCause, StoreError};

type Hook = Box<dyn FnOnce() + Send>;

pub struct DiskTree {
    rows: MemoryTree,
    space: Mutex<Space>,
    fuse: Arc<Fuse>,
    damage: Arc<Damage>,
    /// Set during [`DiskTree::ignoring_damage`].
    ignores_damage: AtomicBool,
    meanwhile: Mutex<Option<Hook>>,
    /// The rows before the first failed transaction. As in LMDB, only the next opening finds what
    /// that one has stored.
    before_failure: OnceLock<MemorySnapshot>,
}

impl DiskTree {
    pub fn new(image: Image, epoch: Epoch, space: Space, fuse: Arc<Fuse>) -> DiskTree {
        DiskTree {
            rows: MemoryTree::from_image(image, epoch),
            space: Mutex::new(space),
            fuse,
            damage: Arc::default(),
            ignores_damage: AtomicBool::new(false),
            meanwhile: Mutex::new(None),
            before_failure: OnceLock::new(),
        }
    }

    /// Makes the reads and transactions fail that touch a range of `damage`.
    #[must_use]
    pub fn with_damage(self, damage: Arc<Damage>) -> DiskTree {
        DiskTree { damage, ..self }
    }

    /// Runs `inspect`. The views that it takes can read every row, and detect no damage.
    pub fn ignoring_damage<T>(&self, inspect: impl FnOnce() -> T) -> T {
        self.ignores_damage.store(true, Ordering::Relaxed);
        let result = inspect();
        self.ignores_damage.store(false, Ordering::Relaxed);
        result
    }

    pub fn image(&self) -> Image {
        self.rows.image()
    }

    pub fn epoch_ends(&self) -> bool {
        self.rows.epoch_ends()
    }

    pub fn set_space(&self, space: Space) {
        *lock(&self.space) = space;
    }

    /// Runs `meanwhile` just before the next view is taken.
    pub fn interrupt(&self, meanwhile: Hook) {
        *lock(&self.meanwhile) = Some(meanwhile);
    }
}

impl Tree for DiskTree {
    type View<'t> = DamagedView;

    fn view(&self) -> Result<DamagedView, StoreError> {
        let meanwhile = lock(&self.meanwhile).take();
        if let Some(meanwhile) = meanwhile {
            meanwhile();
        }
        let rows = self
            .before_failure
            .get()
            .cloned()
            .map_or_else(|| self.rows.view(), Ok)?;
        let damage = match self.ignores_damage.load(Ordering::Relaxed) {
            true => Arc::default(),
            false => Arc::clone(&self.damage),
        };
        Ok(DamagedView { rows, damage })
    }

    fn apply(&self, rows: &mut dyn Iterator<Item = RowChange<'_>>) -> Result<(), CommitError> {
        let rows: Vec<RowChange<'_>> = rows.collect();
        for row in &rows {
            self.damage.check_key(row.keyspace, row.key)?;
        }

        // The environment's own rows are updated in place and need no space.
        let taking = rows
            .iter()
            .filter(|row| row.keyspace != Keyspace::Environment);
        let written = taking
            .map(|row| (row.key.len() + row.value.map_or(0, <[u8]>::len)) as u64)
            .sum();
        if written > 0 {
            lock(&self.space).take(self.image().bytes(), written, false)?;
        }
        let done = self.fuse.operation();
        if done != Done::Whole {
            let before = self.rows.view()?;
            self.before_failure.get_or_init(|| before);
        }
        if matches!(done, Done::Whole) || matches!(done, Done::Parts(parts) if parts & 1 != 0) {
            self.rows.apply(&mut rows.into_iter())?;
        }
        if done == Done::Whole {
            Ok(())
        } else {
            Err(FailureCause::Io(failed()).into())
        }
    }

    fn reserve_space(&self, need: SpaceNeed) -> Result<(), CommitError> {
        lock(&self.space).take(
            self.image().bytes(),
            need.shared_bytes + need.own_bytes,
            true,
        )
    }

    fn epoch(&self) -> Epoch {
        self.rows.epoch()
    }

    fn end_epoch(&self) {
        self.rows.end_epoch();
    }
}

fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex
        .lock()
        .expect("nothing panics while it holds this lock")
}
