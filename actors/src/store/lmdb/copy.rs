//! Writing what a store holds at one moment into a new environment, row by row: what a backup is made of.
//!
//! LMDB's own copy cannot tell of which moment it is, so that what the journal holds beyond it could not be added. Rows
//! that come in order fill their pages, and what was freed in the original takes no room in the copy.

use super::destination::Destination;
use super::env::lock;
use super::{LmdbStore, OpenError, witness};
use crate::limits::CHECKPOINT_STEP_BYTES_MAX;
use crate::store::StoreError;
use crate::store::keys::environment::{self, FORMAT, FORMAT_KEY, LANE_KEY, LaneId};
use crate::store::rows::{Keyspace, RowChange, RowView};
use std::fs;
use std::ops::{Bound, ControlFlow};
use std::path::Path;

/// The format of a copy that is not finished. Every version refuses it.
const UNFINISHED: u32 = 0;

/// There is no copy.
#[derive(Debug, thiserror::Error)]
pub enum CopyError {
    /// Whoever asked for it does not want it any more.
    #[error("it was given up")]
    GivenUp,
    /// There is too little room for it on the disk.
    #[error("the disk has no room for it: it takes up to {needed} bytes")]
    NoRoom {
        /// What it takes, and what has to stay free.
        needed: u64,
    },
    /// The original cannot be read.
    #[error(transparent)]
    Unreadable(#[from] StoreError),
    /// The copy cannot be written.
    #[error(transparent)]
    Unwritten(#[from] OpenError),
}

impl LmdbStore {
    /// Writes the rows of `view` into a new environment in `dir`. What an environment knows of itself is left out, so that
    /// whoever opens the copy begins a new epoch and a new journal.
    pub(in crate::store) fn copy(
        view: &impl RowView,
        dir: &Path,
        lane: LaneId,
        go_on: &mut dyn FnMut(usize) -> ControlFlow<()>,
    ) -> Result<(), CopyError> {
        let io = |source| OpenError::io(dir, source);
        fs::create_dir_all(dir).map_err(io)?;
        let in_use = lock(dir)?;
        let mut copy = Destination::create(dir)?.apply(&[
            environment_row(FORMAT_KEY, &environment::encode_format(UNFINISHED)),
            environment_row(LANE_KEY, &environment::encode_lane(lane)),
        ])?;

        let (mut rows, mut bytes) = (Vec::new(), 0);
        for keyspace in Keyspace::ALL.into_iter().filter(|keyspace| *keyspace != Keyspace::Environment) {
            for row in view.range(keyspace, (Bound::Unbounded, Bound::Unbounded), false)? {
                let (key, value) = row?;
                rows.push((keyspace, key, value));
                bytes += key.len() + value.len();
                if bytes >= CHECKPOINT_STEP_BYTES_MAX {
                    copy = copy.append(&rows)?;
                    rows.clear();
                    if go_on(std::mem::take(&mut bytes)).is_break() {
                        return Err(CopyError::GivenUp);
                    }
                }
            }
        }
        let format = environment::encode_format(FORMAT);
        copy.append(&rows)?.apply(&[environment_row(FORMAT_KEY, &format)])?.close()?;
        // Locks of this process, which whoever opens the copy makes for itself.
        drop(in_use);
        ["lock.mdb", "in-use"].iter().try_for_each(|name| fs::remove_file(dir.join(name))).map_err(io)?;
        witness::sync_dir(dir).map_err(io)?;
        Ok(())
    }
}

fn environment_row<'r>(key: &'r [u8], value: &'r [u8]) -> RowChange<'r> {
    RowChange { keyspace: Keyspace::Environment, key, value: Some(value) }
}
