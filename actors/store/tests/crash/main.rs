//! Tests a crash at every possible point. The journal and tree files track which sectors are
//! synced, and a crash keeps or loses each unsynced sector. The reopened store must contain every
//! acknowledged group, and each other group completely or not at all. Some runs end with a failed
//! sync instead, and the next run begins with the page cache that the failure left. Other runs end
//! by erasing the journal.
//!
//! `TROUPE_TEST_CRASH_IMAGES` sets the number of crash images.
//!
//! This is a separate test binary because a process forked by another test would hold the file
//! locks until it calls `exec`.

#![expect(clippy::unwrap_used, reason = "a test that cannot go on fails")]

mod file;
mod moment;
mod tree;

use file::{CrashFile, FileState};
use moment::{Moment, Moments};
use rand::rngs::StdRng;
use rand::{Rng, RngExt, SeedableRng};
use std::fs;
use std::path::Path;
use std::sync::Arc;
use tree::{CrashTree, TreeFiles, TreeState};
use troupe_store::journal::JournalHeader;
use troupe_store::journalled::{Durability, JournalledStore};
use troupe_store::lmdb::{LmdbTree, OpenError};
use troupe_store::{Store, Write};
use troupe_test_fakes::effort::tried;
use troupe_test_fakes::model::{Model, options};

/// In a whole and in a short test run.
const IMAGES_DEFAULT: [usize; 2] = [10_000, 300];

/// Small enough to wrap around every few groups.
const HEADER: JournalHeader = JournalHeader {
    environment: 0xC4A5,
    capacity: 12 << 10,
};

/// The most operations between two crashes.
const STEPS_MAX: usize = 14;

type CrashStore = JournalledStore<CrashTree, CrashFile>;

/// A sequence of crashes of one store, and the states that it may hold.
struct CrashScenario {
    random: StdRng,
    durability: Durability,
    /// The model after each group, from the empty one on.
    models: Vec<Model>,
    /// The groups that must survive from earlier runs.
    promised: usize,
    images: usize,
}

impl CrashScenario {
    /// Runs the store repeatedly, each time from a crash image of the previous run. Returns the
    /// number of images checked.
    fn run(seed: u64, dir: &Path, new_tree: &TreeFiles, images_max: usize) -> usize {
        let mut random = StdRng::seed_from_u64(seed);
        let durability = if random.random_bool(0.5) {
            Durability::Strict
        } else {
            Durability::Relaxed
        };
        let models = vec![Model::default()];
        let mut scenario = CrashScenario {
            random,
            durability,
            models,
            promised: 0,
            images: 0,
        };
        let mut disk = (new_tree.clone(), FileState::new(HEADER));
        while scenario.images < images_max && scenario.models.len() < 80 {
            disk = scenario.run_once(dir, &disk);
        }
        scenario.images
    }

    /// Opens the store, runs some operations, checks a crash image for each crash point, and
    /// returns the disk for the next run.
    fn run_once(&mut self, dir: &Path, disk: &(TreeFiles, FileState)) -> (TreeFiles, FileState) {
        let (store, file, moments) = self.open(dir, disk, self.promised).unwrap();
        let groups = store.last_commit().sequence as usize;
        assert!(
            groups >= self.promised,
            "{groups} groups are left of {}",
            self.promised
        );
        self.models.truncate(groups + 1);
        for _ in 0..self.random.random_range(1..=STEPS_MAX) {
            self.step(&store, &moments);
        }
        self.models.last().unwrap().check(&store);
        let has_failed = self.random.random_bool(0.25);
        if has_failed {
            self.fail_a_sync(&store, &file);
        } else if self.random.random_bool(0.25) {
            self.erase_journal(&store, &moments);
        }
        drop(store);
        let moments = moments.take();
        let all = self.models.clone();
        let mut left = None;
        for moment in &moments {
            let keeps = self.random.random_range(0..=4);
            let keeps_one = |random: &mut StdRng| random.random_range(0..4) < keeps;
            let tree = moment.tree.after_crash(|| keeps_one(&mut self.random));
            let journal = moment.journal.after_crash(|| keeps_one(&mut self.random));
            let disk = (tree, journal);
            let groups = self.check(dir, &disk, moment, &all);
            if left.is_none() || self.random.random_range(0..moments.len()) == 0 {
                left = Some((disk, groups));
            }
        }
        let (disk, groups) = match moments.last() {
            Some(last) if has_failed => {
                let evicted = [0.0, 0.0, 0.3][self.random.random_range(0..3)];
                let journal = last.journal.after_exit(|| self.random.random_bool(evicted));
                ((last.tree.after_crash(|| true), journal), last.promised)
            }
            Some(_) | None => left.expect("opening the store is a crash point"),
        };
        self.promised = groups;
        disk
    }

    /// Writes one more group, whose sync fails.
    fn fail_a_sync(&mut self, store: &CrashStore, file: &CrashFile) {
        file.fail_next_sync(self.random.next_u64());
        let writes = self.group();
        // A relaxed commit does not sync.
        let _ = store.commit(&mut writes.iter());
        assert!(store.sync_journal().is_err());
        assert!(
            store.sync_journal().is_err(),
            "a sync after a failed one proves nothing"
        );
    }

    /// Ends the run like the close after a compaction.
    fn erase_journal(&self, store: &CrashStore, moments: &Moments) {
        // This is refused while the tree lacks a record, and otherwise does no harm.
        let _ = store.erase_journal();

        store.checkpoint().unwrap();
        moments.promise(self.models.len() - 1);
        store.erase_journal().unwrap();
    }

    /// Checks that a crash image holds every group acknowledged at that point. Returns the number
    /// of groups in it.
    fn check(
        &mut self,
        dir: &Path,
        disk: &(TreeFiles, FileState),
        moment: &Moment,
        all: &[Model],
    ) -> usize {
        self.images += 1;
        let (store, ..) = self
            .open(dir, disk, 0)
            .unwrap_or_else(|error| panic!("not opened: {error}"));
        let groups = store.last_commit().sequence as usize;
        assert!(
            groups >= moment.promised,
            "{groups} groups are left of {} that were promised",
            moment.promised
        );
        assert!(
            groups < all.len(),
            "{groups} groups of {} that were ever written",
            all.len() - 1
        );
        all[groups].check(&store);
        if self.random.random_bool(0.2) {
            store.checkpoint().unwrap();
            all[groups].check(&store);
        }
        groups
    }

    fn open(
        &self,
        dir: &Path,
        (tree, journal): &(TreeFiles, FileState),
        promised: usize,
    ) -> Result<(CrashStore, CrashFile, Arc<Moments>), troupe_store::journal::JournalError> {
        clear(dir);
        tree.write(dir);
        // A process forked by another test holds the inherited lock until it calls `exec`.
        let tree = loop {
            match LmdbTree::open(dir, &options(1)) {
                Err(OpenError::InUse { .. }) => std::thread::yield_now(),
                opened => break opened.unwrap(),
            }
        };
        let now = Moment {
            journal: journal.clone(),
            tree: TreeState::synced(TreeFiles::read(dir)),
            promised,
        };
        let moments = Arc::new(Moments::new(now));
        let tree = CrashTree::new(tree, dir, Arc::clone(&moments));
        let file = CrashFile::new(journal.clone(), Arc::clone(&moments));
        let store = JournalledStore::recover(tree, file.clone(), HEADER, self.durability)?;
        // A group that was visible once must survive.
        moments.promise(store.last_commit().sequence as usize);
        Ok((store, file, moments))
    }

    fn step(&mut self, store: &CrashStore, moments: &Moments) {
        match self.random.random_range(0..10) {
            0..6 => {
                let writes = self.group();
                store.commit(&mut writes.iter()).unwrap();
                if self.durability == Durability::Strict {
                    moments.promise(self.models.len() - 1);
                }
            }
            6..9 => {
                let rows = self.random.random_range(1..8);
                store.checkpoint_step(rows).unwrap();
            }
            _ => {
                store.sync_journal().unwrap();
                moments.promise(self.models.len() - 1);
            }
        }
    }

    /// The next group. It is added to the models.
    fn group(&mut self) -> Vec<Write> {
        let mut model = self.models.last().unwrap().clone();
        let writes = (0..self.random.random_range(1..4))
            .map(|_| self.write(&mut model))
            .collect();
        self.models.push(model);
        writes
    }

    fn write(&mut self, model: &mut Model) -> Write {
        let partition = ["p", "q"][self.random.random_range(0..2)];
        let sort_key = self.random.random_range(0..6);
        let length = if self.random.random_bool(0.1) {
            2500
        } else {
            self.random.random_range(0..300)
        };
        let value = vec![self.random.next_u32() as u8; length];
        let value = self.random.random_bool(0.8).then_some(value.as_slice());
        model.put(partition, &sort_key.to_string(), value)
    }
}

/// Removes the store but keeps the reserve file, which is slow to create.
fn clear(dir: &Path) {
    for name in [
        "data.mdb",
        "data.sums",
        "lock.mdb",
        "closed-cleanly",
        "unclean-starts",
    ] {
        let _ = fs::remove_file(dir.join(name));
    }
}

/// A folder in memory if possible, because each image is synced several times.
fn folder() -> tempfile::TempDir {
    let in_memory = Path::new("/dev/shm");
    if in_memory.is_dir() {
        tempfile::tempdir_in(in_memory).unwrap()
    } else {
        tempfile::tempdir().unwrap()
    }
}

/// Runs scenarios until `images_max` images are checked.
fn run_scenarios(first_seed: u64, images_max: usize) {
    let dir = folder();
    drop(LmdbTree::open(dir.path(), &options(1)).unwrap());
    let new_tree = TreeFiles::read(dir.path());
    let mut images = 0;
    let mut seed = first_seed;
    while images < images_max {
        let checked = std::panic::catch_unwind(|| {
            CrashScenario::run(seed, dir.path(), &new_tree, images_max - images)
        });
        images += checked.unwrap_or_else(|panic| {
            println!("the scenario of seed {seed} failed");
            std::panic::resume_unwind(panic)
        });
        seed += 1;
    }
}

#[test]
fn whatever_a_crash_leaves_every_acknowledged_group_is_there() {
    let [whole, part] = IMAGES_DEFAULT;
    let images = std::env::var("TROUPE_TEST_CRASH_IMAGES")
        .map_or_else(|_| tried(whole, part), |text| text.parse().unwrap());
    std::thread::scope(|scope| {
        for thread in 0..2 {
            scope.spawn(move || run_scenarios(thread << 32, images / 2));
        }
    });
}
