//! Creates an on-disk snapshot by copying a read snapshot row by row into a new LMDB environment.
//!
//! LMDB's built-in copy function is not used because it does not report which transaction it
//! captured, so the rows that are only in the journal could not be added to the copy. Copying in
//! key order also fills pages completely and omits free pages.

use super::OpenError;
use super::databases::lock_folder;
use super::destination::{Destination, RowBatch};
use super::stored_files::UNFINISHED;
use crate::StoreError;
use crate::keys::environment::{self, FORMAT_KEY};
use crate::rows::{Keyspace, RowChange, RowView};
use std::fs;
use std::ops::ControlFlow;
use std::path::Path;
use troupe_base::whole_file::sync_dir;

/// An error while creating an on-disk snapshot or compacting the store.
#[derive(Debug, thiserror::Error)]
pub enum CopyError {
    #[error("it was cancelled")]
    Cancelled,
    #[error("the disk has too little free space: it takes up to {needed} bytes")]
    NoSpace {
        /// The free disk space that is required, in bytes: the size of the data to copy, plus the
        /// space that must stay free.
        needed: u64,
    },
    /// The source store could not be read.
    #[error(transparent)]
    Unreadable(#[from] StoreError),
    /// The destination files could not be written.
    #[error(transparent)]
    Unwritten(#[from] OpenError),
}

/// Copies the rows of `view` into a new LMDB environment in `dir`. The store's own metadata is
/// omitted, so the copy starts with a new epoch and a new journal when it is opened.
///
/// `on_progress` is called with the size in bytes of each batch except the last, and can cancel the
/// copy.
pub(crate) fn copy_rows(
    view: &impl RowView,
    dir: &Path,
    on_progress: &mut dyn FnMut(usize) -> ControlFlow<()>,
) -> Result<(), CopyError> {
    let io = |source| OpenError::io(dir, source);
    fs::create_dir_all(dir).map_err(io)?;
    let in_use = lock_folder(dir)?;
    let mut copy = Destination::create(dir, None)?.apply(&[environment_row(
        FORMAT_KEY,
        &environment::encode_format(UNFINISHED),
    )])?;

    let keyspaces = Keyspace::ALL.into_iter();
    let keyspaces = keyspaces.filter(|keyspace| *keyspace != Keyspace::Environment);
    let mut position = None;
    loop {
        let batch = RowBatch::read(view, keyspaces.clone(), position.as_ref())?;
        copy = copy.append(&batch)?;
        if batch.is_last {
            break;
        }
        position = batch.end();
        if on_progress(batch.bytes).is_break() {
            return Err(CopyError::Cancelled);
        }
    }

    // Write the real format version last, so that a node refuses to open an incomplete copy.
    let format = environment::encode_format(environment::read_format(view)?);
    drop(copy.apply(&[environment_row(FORMAT_KEY, &format)])?);

    // The lock files are only needed by this process. They are recreated when the copy is opened.
    drop(in_use);
    let _ = fs::remove_file(dir.join(super::databases::LOCK_FILE));
    fs::remove_file(dir.join("in-use")).map_err(io)?;
    sync_dir(dir).map_err(io)?;
    Ok(())
}

fn environment_row<'r>(key: &'r [u8], value: &'r [u8]) -> RowChange<'r> {
    RowChange {
        keyspace: Keyspace::Environment,
        key,
        value: Some(value),
    }
}
