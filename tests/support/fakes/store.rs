//! In-memory replacements for LMDB (the *tree*) and the journal file, for the simulator and for
//! tests of the code above the store.

use std::collections::BTreeMap;
use std::io;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex};
use troupe_base::lock;
use troupe_store::journal::{HEADER_BYTES, JournalError, JournalFile, JournalHeader};
use troupe_store::journalled::{Durability, JournalledStore};
use troupe_store::rows::{Keyspace, RowBounds, RowChange, RowIter, RowView};
use troupe_store::tree::{SpaceNeed, Tree};
use troupe_store::{CommitError, Epoch, StoreError};

/// The store that nodes run, without a disk. It has no background thread: a commit that finds the
/// journal full runs the checkpoint itself.
pub type MemoryStore = JournalledStore<MemoryTree, MemoryFile>;

/// The capacity of a [`MemoryStore`]'s journal. It is small, so that tests read from both the
/// memtable and the tree.
const JOURNAL_BYTES: u64 = 64 << 10;

/// An empty store.
pub fn memory_store(epoch: Epoch) -> MemoryStore {
    store_over(MemoryTree::new(epoch)).expect("an empty tree in memory accepts an empty journal")
}

/// A store with an empty journal in memory in front of `tree`.
///
/// # Errors
/// As for [`JournalledStore::recover`].
pub fn store_over<T: Tree>(tree: T) -> Result<JournalledStore<T, MemoryFile>, JournalError> {
    let header = JournalHeader {
        environment: tree.epoch().0,
        capacity: JOURNAL_BYTES,
    };
    let file = MemoryFile(Mutex::new(vec![0; (HEADER_BYTES + JOURNAL_BYTES) as usize]));
    JournalledStore::recover(tree, file, header, Durability::Strict)
}

/// A journal file in which every write is durable at once.
#[derive(Debug)]
pub struct MemoryFile(Mutex<Vec<u8>>);

impl JournalFile for MemoryFile {
    fn read_at(&self, bytes: &mut [u8], offset: u64) -> io::Result<()> {
        let file = lock(&self.0);
        let at = offset as usize;
        bytes.copy_from_slice(
            file.get(at..at + bytes.len())
                .ok_or(io::ErrorKind::UnexpectedEof)?,
        );
        Ok(())
    }

    fn write_at(&self, bytes: &[u8], offset: u64) -> io::Result<()> {
        let mut file = lock(&self.0);
        let at = offset as usize;
        file.get_mut(at..at + bytes.len())
            .ok_or(io::ErrorKind::UnexpectedEof)?
            .copy_from_slice(bytes);
        Ok(())
    }

    fn sync(&self) -> io::Result<()> {
        Ok(())
    }
}

/// The rows of a [`MemoryTree`] at one time. Clones share them until the tree changes.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct Image(Arc<[RowMap; Keyspace::ALL.len()]>);

type RowMap = BTreeMap<Vec<u8>, Vec<u8>>;

impl Image {
    /// Bytes of all keys and values.
    pub fn bytes(&self) -> u64 {
        self.0
            .iter()
            .flatten()
            .map(|(key, row)| (key.len() + row.len()) as u64)
            .sum()
    }
}

/// A tree that tests can copy, restore and make fail.
#[derive(Debug)]
pub struct MemoryTree {
    epoch: Epoch,
    epoch_ends: AtomicBool,
    image: Mutex<Image>,
    failure: Mutex<Option<CommitError>>,
}

impl MemoryTree {
    /// An empty tree.
    pub fn new(epoch: Epoch) -> MemoryTree {
        MemoryTree::from_image(Image::default(), epoch)
    }

    /// A tree with the rows of `image`. Reuse the image's epoch only if nothing can have been lost
    /// since.
    pub fn from_image(image: Image, epoch: Epoch) -> MemoryTree {
        MemoryTree {
            epoch,
            epoch_ends: AtomicBool::new(false),
            image: Mutex::new(image),
            failure: Mutex::new(None),
        }
    }

    /// The current rows.
    pub fn image(&self) -> Image {
        lock(&self.image).clone()
    }

    /// Sets or clears a failure. It refuses reservations, and so every growing commit.
    /// [`CommitError::Broken`] also fails transactions.
    pub fn fail(&self, failure: Option<CommitError>) {
        *lock(&self.failure) = failure;
    }

    /// Whether [`Tree::end_epoch`] was called.
    pub fn epoch_ends(&self) -> bool {
        self.epoch_ends.load(Ordering::Acquire)
    }
}

impl Tree for MemoryTree {
    type View<'t> = MemorySnapshot;

    fn view(&self) -> Result<MemorySnapshot, StoreError> {
        Ok(MemorySnapshot(self.image()))
    }

    fn apply(&self, rows: &mut dyn Iterator<Item = RowChange<'_>>) -> Result<(), CommitError> {
        if let Some(failure @ CommitError::Broken(_)) = &*lock(&self.failure) {
            return Err(failure.clone());
        }
        let mut image = lock(&self.image);
        let keyspaces = Arc::make_mut(&mut image.0);
        for RowChange {
            keyspace,
            key,
            value,
        } in rows
        {
            match value {
                Some(value) => keyspaces[keyspace.index()].insert(key.to_vec(), value.to_vec()),
                None => keyspaces[keyspace.index()].remove(key),
            };
        }
        Ok(())
    }

    fn reserve_space(&self, _: SpaceNeed) -> Result<(), CommitError> {
        lock(&self.failure).clone().map_or(Ok(()), Err)
    }

    fn epoch(&self) -> Epoch {
        self.epoch
    }

    fn end_epoch(&self) {
        self.epoch_ends.store(true, Ordering::Release);
    }
}

/// A view of a [`MemoryTree`].
#[derive(Clone, Debug)]
pub struct MemorySnapshot(Image);

impl RowView for MemorySnapshot {
    fn row(&self, keyspace: Keyspace, key: &[u8]) -> Result<Option<&[u8]>, StoreError> {
        Ok(self.0.0[keyspace.index()].get(key).map(Vec::as_slice))
    }

    fn range(
        &self,
        keyspace: Keyspace,
        bounds: RowBounds,
        descending: bool,
    ) -> Result<RowIter<'_>, StoreError> {
        let rows = self.0.0[keyspace.index()].range(bounds);
        let rows = rows.map(|(key, value)| Ok((key.as_slice(), value.as_slice())));
        Ok(if descending {
            Box::new(rows.rev())
        } else {
            Box::new(rows)
        })
    }
}
