//! The folders of a node's stores: one for each lane, named `lane-N-of-M`.
//!
//! The number of lanes is fixed when the first one is created.

use super::{Durability, JournalOptions, NodeStore};
use crate::integrity::lost_files;
use crate::lmdb::{CopyError, LmdbOptions, OpenError, copy_rows};
use crate::set::StoreSet;
use crate::{Epoch, LaneId};
use std::fs::{self, File};
use std::io::{self, Write};
use std::ops::ControlFlow;
use std::path::Path;
use std::sync::Arc;
use troupe_base::whole_file::sync_dir;

/// Options for opening all stores of a node.
#[derive(Clone, Debug)]
pub struct LanesOptions {
    /// The number of lanes to create if none exists.
    pub lanes_if_new: u16,
    /// The size limit of all trees together, in bytes.
    pub map_size: usize,
    /// When a commit returns.
    pub durability: Durability,
    /// The size of all new journals together, in bytes.
    pub journal_bytes_max: u64,
    /// A random number, new for each call.
    pub fresh_epoch: Epoch,
}

/// The folder of the stores, inside the node's folder.
const FOLDER: &str = "store";

/// A file next to that folder, written once every store exists. With it a missing store is lost; without it the store
/// was never finished.
const MADE: &str = "has-store";

const MADE_TEXT: &str =
    "This node keeps what it stores in the folder `store`. If that is missing, restore it.\n";

impl StoreSet {
    /// Opens or creates the stores of the node whose folder is `home`.
    ///
    /// # Errors
    /// [`OpenError`]; stored data is unchanged.
    pub fn open_all(home: &Path, options: &LanesOptions) -> Result<StoreSet, OpenError> {
        let (dir, made) = (&home.join(FOLDER), home.join(MADE));
        let was_made = fs::exists(&made).map_err(|source| OpenError::io(home, source))?;
        fs::create_dir_all(dir).map_err(|source| OpenError::io(dir, source))?;
        let found = lanes_found(dir).map_err(|source| OpenError::io(dir, source))?;
        let lanes = found.unwrap_or(options.lanes_if_new.max(1));
        let folder = |lane| dir.join(format!("lane-{lane}-of-{lanes}"));
        // Lane 0 is created last, so its existence implies that of the others.
        let others_were_made = was_made || folder(0).is_dir();
        // All lanes are checked before any is opened, because opening one without a clean close ends its epoch.
        for lane in 0..lanes {
            lost_files::check(home, &folder(lane), if lane == 0 { was_made } else { others_were_made })?;
        }
        let journal = JournalOptions {
            bytes_max: options.journal_bytes_max / u64::from(lanes),
            durability: options.durability,
        };
        let open = |lane| {
            let tree = LmdbOptions {
                map_size: options.map_size / usize::from(lanes),
                fresh_epoch: options.fresh_epoch,
                lane: LaneId { lane, lanes },
            };
            NodeStore::open(&folder(lane), &tree, journal).map(Arc::new)
        };
        let mut others = (1..lanes).rev().map(open).collect::<Result<Vec<_>, _>>()?;
        others.reverse();
        let first = open(0)?;
        if !was_made {
            // Syncing the parent makes the new folders survive a crash.
            sync_dir(dir).map_err(|source| OpenError::io(dir, source))?;
            write_durably(&made, MADE_TEXT).map_err(|source| OpenError::io(home, source))?;
        }
        Ok(StoreSet::new(first, others))
    }

    /// Copies the current content of all stores into `home`, a new folder that a node can start from. The copy blocks
    /// no writer, but keeps replaced pages from being reused while it runs.
    ///
    /// `on_progress` receives the bytes copied after each transaction. It may sleep, or cancel the copy.
    ///
    /// An unfinished copy cannot be opened. A finished one opens with a new epoch and journal, so other nodes recognise
    /// it as another store.
    ///
    /// # Errors
    /// [`CopyError`]; the partial copy is left in place.
    pub fn copy_to(
        &self,
        home: &Path,
        on_progress: &mut dyn FnMut(usize) -> ControlFlow<()>,
    ) -> Result<(), CopyError> {
        let (dir, lanes) = (home.join(FOLDER), self.lanes() as u16);
        let failed = |source| CopyError::from(OpenError::io(home, source));
        fs::create_dir_all(&dir).map_err(failed)?;
        // Written first, so that a missing lane counts as lost and is not created empty.
        write_durably(&home.join(MADE), MADE_TEXT).map_err(failed)?;
        let lanes_and_stores: Vec<_> = (0..lanes).zip(self.iter()).collect();
        // Lane 0 comes last. It holds the control plane, which then knows every bucket that the other lanes have items
        // of.
        let views = lanes_and_stores.into_iter().rev().map(|(lane, store)| Ok((lane, store.snapshot()?)));
        for (lane, view) in views.collect::<Result<Vec<_>, CopyError>>()? {
            let folder = dir.join(format!("lane-{lane}-of-{lanes}"));
            copy_rows(&view, &folder, LaneId { lane, lanes }, on_progress)?;
        }
        sync_dir(&dir).map_err(failed)
    }

    /// Marks every store as closed cleanly. The lanes must have stopped.
    ///
    /// # Errors
    /// Stores that were not marked begin a new epoch at their next opening. No data is lost.
    pub fn close_clean(&self) -> Result<(), OpenError> {
        self.iter().try_for_each(|store| store.close_clean())
    }
}

/// The number of lanes according to the folder names. If they disagree, lane 0 decides.
fn lanes_found(dir: &Path) -> io::Result<Option<u16>> {
    let mut found = None;
    for entry in fs::read_dir(dir)? {
        let name = entry?.file_name();
        let numbers = name.to_str().and_then(|name| name.strip_prefix("lane-")?.split_once("-of-"));
        let Some((lane, lanes)) = numbers else { continue };
        let (Ok(lane), Ok(lanes)) = (lane.parse::<u16>(), lanes.parse::<u16>()) else { continue };
        if lane == 0 && lanes > 0 {
            return Ok(Some(lanes));
        }
        found = found.max((lane < lanes).then_some(lanes));
    }
    Ok(found)
}

fn write_durably(path: &Path, text: &str) -> io::Result<()> {
    let mut file = File::create(path)?;
    file.write_all(text.as_bytes())?;
    file.sync_all()?;
    path.parent().map_or(Ok(()), sync_dir)
}
