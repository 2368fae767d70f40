//! Compaction, which returns free space to the file system. LMDB reuses free pages but never
//! shrinks its file.
//!
//! The rows are copied to a new file in key order, step by step, while the store keeps running:
//!
//! ```text
//! data.mdb             serves reads and writes
//! compact/data.mdb     has the same rows, up to the last row that was copied;
//!                      a later change to a copied row is applied to the old file, then to this file
//! ```
//!
//! Once all rows are copied, both files have the same content. The new file replaces the old file
//! during the next clean shutdown, when there are no readers or writers. After an unclean shutdown,
//! the new file is discarded.

use super::copy::CopyError;
use super::destination::{CopyPosition, Destination, RowBatch};
use super::reserve::DiskReserve;
use super::{OpenError, replacement};
use crate::keys::environment::{self, CLEAN_KEY};
use crate::rows::{Keyspace, RowChange, RowView};
use std::io;
use std::path::{Path, PathBuf};
use troupe_base::limits::{CHECKPOINT_STEP_BYTES_MAX, COPY_FREE_BYTES_MIN};

const FOLDER: &str = "compact";

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct CompactionStep {
    /// The size of the keys and values that this step copied, in bytes.
    pub bytes: usize,
    /// Whether all rows have now been copied to the compacted file.
    pub is_complete: bool,
}

/// The steps of replacing the store's data file with the compacted file, in order. Tests stop after
/// a step to simulate a crash.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum InstallStep {
    /// The clean-shutdown row has been written to the compacted file. The marker file that confirms
    /// this row is written only after all steps.
    Marked,
    /// The compacted file has been closed.
    Closed,
    /// The replacement has been committed, so it would be finished at the next startup after a
    /// crash.
    Committed,
    /// The compacted data file and its checksum file have replaced the old files.
    Finished,
}

/// Runs the compactions of one environment.
#[derive(Debug)]
pub(super) struct Compactor {
    dir: PathBuf,
    running: Option<Compaction>,
}

#[derive(Debug)]
struct Compaction {
    file: Destination,
    /// The keyspace and key of the last row that was copied, or `None` if no row has been copied
    /// yet.
    last: Option<CopyPosition>,
    is_complete: bool,
}

impl Compactor {
    /// Creates an idle compactor for the environment in `dir`, and removes any files left by an
    /// interrupted compaction.
    pub(super) fn new(dir: &Path) -> io::Result<Compactor> {
        remove_leftover(dir)?;
        Ok(Compactor {
            dir: dir.to_path_buf(),
            running: None,
        })
    }

    /// Copies the next batch of rows from `view` to the compacted file, and starts a compaction
    /// first if none is running. `used_bytes` is the size of the store's pages in use, for which
    /// the disk must have space. Any error cancels the compaction.
    pub(super) fn step(
        &mut self,
        view: &impl RowView,
        used_bytes: u64,
        disk: &DiskReserve,
    ) -> Result<CompactionStep, CopyError> {
        let check_space = |bytes: u64| {
            let needed = bytes.saturating_add(COPY_FREE_BYTES_MIN);
            if disk.has_left(needed) {
                Ok(())
            } else {
                Err(CopyError::NoSpace { needed })
            }
        };

        let advance = |running| {
            let compaction = match running {
                Some(compaction) => compaction,
                None => {
                    check_space(used_bytes)?;
                    Compaction::begin(&self.dir)?
                }
            };
            check_space(CHECKPOINT_STEP_BYTES_MAX as u64)?;
            if compaction.is_complete {
                Ok((compaction, 0))
            } else {
                compaction.copy(view)
            }
        };

        let (advanced, bytes) = advance(self.running.take()).inspect_err(|_| discard(&self.dir))?;
        Ok(CompactionStep {
            bytes,
            is_complete: self.running.insert(advanced).is_complete,
        })
    }

    /// Returns whether a compaction is running and has copied all rows.
    pub(super) fn is_complete(&self) -> bool {
        self.running.as_ref().is_some_and(|copy| copy.is_complete)
    }

    /// Cancels the running compaction, if there is one.
    pub(super) fn cancel(&mut self) {
        if self.running.take().is_some() {
            discard(&self.dir);
        }
    }

    /// Returns whether the running compaction has already copied past this row's key. If so, a
    /// change to the row must also be applied to the compacted file.
    pub(super) fn has_passed(&self, row: &RowChange<'_>) -> bool {
        let is_before = |(keyspace, key): &(Keyspace, Vec<u8>)| {
            (row.keyspace, row.key) <= (*keyspace, key.as_slice())
        };
        self.running
            .as_ref()
            .is_some_and(|copy| copy.is_complete || copy.last.as_ref().is_some_and(is_before))
    }

    /// Applies changes that were committed to the store to the compacted file too. If that fails,
    /// logs a warning and cancels the compaction.
    pub(super) fn mirror(&mut self, changed: &[RowChange<'_>]) {
        let Some(before) = self.running.take_if(|_| !changed.is_empty()) else {
            return;
        };
        match before.file.apply(changed) {
            Ok(file) => self.running = Some(Compaction { file, ..before }),
            Err(error) => {
                log::warn!(
                    "the compaction is cancelled because its file cannot be written: {error}"
                );
                discard(&self.dir);
            }
        }
    }

    /// Replaces the store's data file with the compacted file, after writing a clean-shutdown row
    /// with `nonce` to the compacted file. An incomplete compaction is discarded instead. The store
    /// must have no readers or writers.
    ///
    /// Stops after the step `last`, so that tests can simulate a crash.
    pub(super) fn install(&mut self, nonce: u64, last: InstallStep) -> Result<(), OpenError> {
        let Some(complete) = self
            .running
            .take()
            .filter(|compaction| compaction.is_complete)
        else {
            discard(&self.dir);
            return Ok(());
        };

        let clean = environment::encode_u64(nonce);
        let clean = RowChange {
            keyspace: Keyspace::Environment,
            key: CLEAN_KEY,
            value: Some(&clean),
        };
        let dir = self.dir.join(FOLDER);
        let io = |error| OpenError::io(&dir, error);
        let file = complete.file.apply(&[clean])?;
        if last == InstallStep::Marked {
            return Ok(());
        }

        drop(file);
        if last == InstallStep::Closed {
            return Ok(());
        }

        replacement::commit(&self.dir, &dir).map_err(io)?;
        if last == InstallStep::Committed {
            return Ok(());
        }

        replacement::finish(&self.dir).map_err(io)?;
        log::info!(
            "{}: the compacted file took the place of the old one",
            self.dir.display()
        );
        Ok(())
    }
}

impl Compaction {
    fn begin(store: &Path) -> Result<Compaction, OpenError> {
        let dir = store.join(FOLDER);
        remove_leftover(store).map_err(|error| OpenError::io(&dir, error))?;
        // Unlike an on-disk snapshot, a compaction also copies the store's own metadata.
        Ok(Compaction {
            file: Destination::create(&dir, None)?,
            last: None,
            is_complete: false,
        })
    }

    fn copy(self, view: &impl RowView) -> Result<(Compaction, usize), CopyError> {
        let batch = RowBatch::read(view, Keyspace::ALL, self.last.as_ref())?;
        let advanced = Compaction {
            file: self.file.append(&batch)?,
            last: batch.end().or(self.last),
            is_complete: batch.is_last,
        };
        Ok((advanced, batch.bytes))
    }
}

/// Removes the compaction's directory from `store`, and logs a warning if that fails. The compacted
/// file must already be closed.
fn discard(store: &Path) {
    if let Err(error) = remove_leftover(store) {
        log::warn!("{}: {error}", store.join(FOLDER).display());
    }
}

fn remove_leftover(store: &Path) -> io::Result<()> {
    replacement::remove_folder(&store.join(FOLDER))
}
