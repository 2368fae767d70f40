//! A minimal store for the unit tests. `troupe_test_fakes` has a more complete store, but it links
//! a second copy of this crate, whose private items these tests cannot access.

use crate::journal::{JournalFile, JournalHeader};
use crate::journalled::{Durability, JournalledStore};
use crate::rows::{Keyspace, RowBounds, RowChange, RowIter, RowView};
use crate::tree::{SpaceNeed, Tree};
use crate::{CommitError, Epoch, StoreError};
use std::collections::BTreeMap;
use std::io;
use std::sync::{Arc, Mutex};

pub(crate) type MemoryStore = JournalledStore<MemoryTree, BlankFile>;

pub(crate) fn memory_store() -> MemoryStore {
    store_over(MemoryTree::default())
}

/// A store in front of `tree`. Its journal is small, so that tests read from both the memtable and
/// the tree.
pub(crate) fn store_over<T: Tree>(tree: T) -> JournalledStore<T, BlankFile> {
    let header = JournalHeader {
        environment: tree.epoch().0,
        capacity: 64 << 10,
    };
    JournalledStore::recover(tree, BlankFile, header, Durability::Strict).unwrap()
}

/// A journal file that keeps nothing. A store reads its journal only when it opens.
pub(crate) struct BlankFile;

impl JournalFile for BlankFile {
    fn read_at(&self, bytes: &mut [u8], _: u64) -> io::Result<()> {
        bytes.fill(0);
        Ok(())
    }

    fn write_at(&self, _: &[u8], _: u64) -> io::Result<()> {
        Ok(())
    }

    fn sync(&self) -> io::Result<()> {
        Ok(())
    }
}

#[derive(Default)]
pub(crate) struct MemoryTree(pub(crate) Mutex<MemorySnapshot>);

#[derive(Clone, Default)]
pub(crate) struct MemorySnapshot(Arc<[RowMap; Keyspace::ALL.len()]>);

type RowMap = BTreeMap<Vec<u8>, Vec<u8>>;

impl Tree for MemoryTree {
    type View<'t> = MemorySnapshot;

    fn view(&self) -> Result<MemorySnapshot, StoreError> {
        Ok(self.0.lock().unwrap().clone())
    }

    fn apply(&self, rows: &mut dyn Iterator<Item = RowChange<'_>>) -> Result<(), CommitError> {
        let mut snapshot = self.0.lock().unwrap();
        let keyspaces = Arc::make_mut(&mut snapshot.0);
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
        Ok(())
    }

    fn epoch(&self) -> Epoch {
        Epoch(1)
    }

    fn end_epoch(&self) {}
}

impl RowView for MemorySnapshot {
    fn row(&self, keyspace: Keyspace, key: &[u8]) -> Result<Option<&[u8]>, StoreError> {
        Ok(self.0[keyspace.index()].get(key).map(Vec::as_slice))
    }

    fn range(
        &self,
        keyspace: Keyspace,
        bounds: RowBounds,
        descending: bool,
    ) -> Result<RowIter<'_>, StoreError> {
        let rows = self.0[keyspace.index()].range(bounds);
        let rows = rows.map(|(key, value)| Ok((key.as_slice(), value.as_slice())));
        Ok(if descending {
            Box::new(rows.rev())
        } else {
            Box::new(rows)
        })
    }
}
