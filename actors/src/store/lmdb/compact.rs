//! Giving room back to the disk. LMDB uses freed pages again, and its file never becomes shorter.
//!
//! The rows are written into a new file while the store goes on, in the order of their keys, some at a time:
//!
//! ```text
//! data.mdb             what is read and written
//! compact/data.mdb     the same rows, up to the last one that was copied
//!                      a later change of one of these goes to both files, the old one first
//! ```
//!
//! Once all rows were copied the two hold the same. The new file takes the old one's place when the store is closed cleanly:
//! nobody reads or writes then. After anything else it is thrown away.

use super::copy::CopyError;
use super::destination::Destination;
use super::{LmdbStore, OpenError, witness};
use crate::limits::{CHECKPOINT_STEP_BYTES_MAX, COPY_FREE_BYTES_MIN};
use crate::store::keys::environment::{self, CLEAN_KEY};
use crate::store::memtable::ordered_key;
use crate::store::rows::{Keyspace, RowChange, RowView};
use std::fs;
use std::io::ErrorKind;
use std::ops::Bound;
use std::path::Path;
use std::sync::{MutexGuard, PoisonError};

const FOLDER: &str = "compact";

/// The new file.
#[derive(Debug)]
pub(super) struct Compaction {
    file: Destination,
    /// The last row that was copied.
    last: Option<(Keyspace, Vec<u8>)>,
    is_complete: bool,
}

/// The steps of putting the new file in the place of the old one.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum InstallStep {
    /// The new file says, as the old one does, that it was closed cleanly. The witness that proves it comes last of all.
    Marked,
    /// It is closed.
    Closed,
    /// It has the old one's name.
    Renamed,
    /// Its folder is gone.
    CleanedUp,
}

/// What a step copied.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct CompactionStep {
    /// Bytes of rows.
    pub bytes: usize,
    /// Whether the new file holds everything.
    pub is_complete: bool,
}

impl LmdbStore {
    /// Copies some more rows into a new file, which is begun if there is none.
    ///
    /// # Errors
    /// [`CopyError`]; then there is no new file any more, and nothing else is lost.
    pub fn compact_step(&self) -> Result<CompactionStep, CopyError> {
        let mut compaction = self.compaction();
        let (advanced, bytes) = self.step(compaction.take()).inspect_err(|_| discard(&self.dir))?;
        Ok(CompactionStep { bytes, is_complete: compaction.insert(advanced).is_complete })
    }

    /// Throws the new file away.
    pub fn stop_compaction(&self) {
        let mut compaction = self.compaction();
        if compaction.take().is_some() {
            discard(&self.dir);
        }
    }

    /// Nothing is applied to the tree while this is held.
    pub(super) fn compaction(&self) -> MutexGuard<'_, Option<Compaction>> {
        self.compaction.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// The compaction after one more step, and the bytes that it copied.
    fn step(&self, compaction: Option<Compaction>) -> Result<(Compaction, usize), CopyError> {
        let compaction = match compaction {
            Some(compaction) => compaction,
            None => {
                self.has_space_for(self.stats()?.used_bytes)?;
                Compaction::begin(&self.dir)?
            }
        };
        self.has_space_for(CHECKPOINT_STEP_BYTES_MAX as u64)?;
        if compaction.is_complete { Ok((compaction, 0)) } else { compaction.copy(&self.snapshot()?) }
    }

    fn has_space_for(&self, bytes: u64) -> Result<(), CopyError> {
        let needed = bytes.saturating_add(COPY_FREE_BYTES_MIN);
        if self.reserve.has_left(needed) { Ok(()) } else { Err(CopyError::NoSpace { needed }) }
    }

    /// Puts a new file that holds everything in the place of the old one, which nobody uses any more but to close it.
    /// The process may end behind each step; all of them are taken unless a test ends it there.
    pub(super) fn place_compacted(&self, last: InstallStep) -> Result<(), OpenError> {
        let mut compaction = self.compaction();
        let Some(whole) = compaction.take().filter(|compaction| compaction.is_complete) else {
            discard(&self.dir);
            return Ok(());
        };
        let clean = environment::encode_u64(self.nonce);
        let clean = RowChange { keyspace: Keyspace::Environment, key: CLEAN_KEY, value: Some(&clean) };
        let dir = self.dir.join(FOLDER);
        let io = |error| OpenError::io(&dir, error);
        let file = whole.file.apply(&[clean])?;
        if last == InstallStep::Marked {
            return Ok(());
        }
        file.close()?;
        if last == InstallStep::Closed {
            return Ok(());
        }
        fs::rename(dir.join("data.mdb"), self.dir.join("data.mdb")).map_err(io)?;
        witness::sync_dir(&self.dir).map_err(io)?;
        if last == InstallStep::Renamed {
            return Ok(());
        }
        log::info!("{}: the compacted file took the place of the old one", self.dir.display());
        remove_leftover(&self.dir).map_err(io)
    }
}

impl Compaction {
    fn begin(store: &Path) -> Result<Compaction, OpenError> {
        let dir = store.join(FOLDER);
        remove_leftover(store).map_err(|error| OpenError::io(&dir, error))?;
        fs::create_dir_all(&dir).map_err(|error| OpenError::io(&dir, error))?;
        // Every row comes from the store, those that it knows of itself by included.
        Ok(Compaction { file: Destination::create(&dir)?, last: None, is_complete: false })
    }

    fn copy(self, view: &impl RowView) -> Result<(Compaction, usize), CopyError> {
        let (first, mut low) = match &self.last {
            Some((keyspace, key)) => (*keyspace, Bound::Excluded(key.clone())),
            None => (Keyspace::ALL[0], Bound::Unbounded),
        };
        let (mut rows, mut bytes) = (Vec::new(), 0);
        'rows: for keyspace in Keyspace::ALL.into_iter().filter(|keyspace| *keyspace >= first) {
            let bounds = (std::mem::replace(&mut low, Bound::Unbounded), Bound::Unbounded);
            for row in view.range(keyspace, bounds, false)? {
                if bytes >= CHECKPOINT_STEP_BYTES_MAX {
                    break 'rows;
                }
                let (key, value) = row?;
                rows.push((keyspace, key, value));
                bytes += key.len() + value.len();
            }
        }
        let file = self.file.append(&rows)?;
        let last = rows.last().map(|(keyspace, key, _)| (*keyspace, key.to_vec())).or(self.last);
        Ok((Compaction { file, last, is_complete: bytes < CHECKPOINT_STEP_BYTES_MAX }, bytes))
    }

    /// Whether the place of this row was copied already.
    pub(super) fn has_passed(&self, row: &RowChange<'_>) -> bool {
        let is_before = |(keyspace, key): &(Keyspace, Vec<u8>)| {
            ordered_key(row.keyspace, row.key) <= ordered_key(*keyspace, key)
        };
        self.is_complete || self.last.as_ref().is_some_and(is_before)
    }
}

/// Has the new file follow the old one, or throws it away.
pub(super) fn follow(store: &Path, compaction: &mut Option<Compaction>, changed: &[RowChange<'_>]) {
    let Some(before) = compaction.take_if(|_| !changed.is_empty()) else { return };
    match before.file.apply(changed) {
        Ok(file) => *compaction = Some(Compaction { file, ..before }),
        Err(error) => {
            log::warn!("the compaction is given up, as its file cannot be written: {error}");
            discard(store);
        }
    }
}

/// Removes the new file, which must be closed.
fn discard(store: &Path) {
    if let Err(error) = remove_leftover(store) {
        log::warn!("{}: {error}", store.join(FOLDER).display());
    }
}

/// Removes what an earlier run of the node left.
pub(super) fn remove_leftover(store: &Path) -> std::io::Result<()> {
    match fs::remove_dir_all(store.join(FOLDER)) {
        Err(error) if error.kind() != ErrorKind::NotFound => Err(error),
        Ok(()) | Err(_) => Ok(()),
    }
}

#[cfg(test)]
mod tests;
