//! The two files by which a process tells the next one to distrust the store.
//!
//! ```text
//! damaged          a description of the first damage; the next opening salvages the store
//! unclean-starts   the number of openings since the last clean close or complete verification
//! ```
//!
//! Some damage ends the process before the damage can be recorded. An unreadable sector raises
//! SIGBUS, and LMDB may crash on a page that was not verified. The count ends such a crash loop:
//! once it reaches [`UNCLEAN_STARTS_MAX`], an opening verifies all pages first.

use crate::Damage;
use std::fs;
use std::io;
use std::path::{Path, PathBuf};
use tokio::sync::watch;
use troupe_base::limits::UNCLEAN_STARTS_MAX;
use troupe_base::whole_file::{self, sync_dir};

const DAMAGED: &str = "damaged";
const UNCLEAN_STARTS: &str = "unclean-starts";

/// Whether an open store has found damage.
#[derive(Debug)]
pub(super) struct DamageRecord {
    dir: PathBuf,
    first: watch::Sender<Option<String>>,
}

impl DamageRecord {
    pub(super) fn new(dir: &Path) -> DamageRecord {
        DamageRecord {
            dir: dir.to_path_buf(),
            first: watch::Sender::new(None),
        }
    }

    /// Logs the first damage, records it on disk, and then notifies the subscribers. Later calls do
    /// nothing. The first call waits for the disk.
    pub(super) fn record(&self, damage: &Damage) {
        if self.first.borrow().is_some() {
            return;
        }
        // Two threads may both get here. Either description will do.
        log::error!("{}: the store is damaged: {damage}", self.dir.display());
        if let Err(error) = write(&self.dir, damage) {
            log::error!(
                "{}: the damage cannot be recorded: {error}",
                self.dir.display()
            );
        }
        self.first.send_replace(Some(damage.to_string()));
    }

    pub(super) fn first(&self) -> Option<Damage> {
        self.first.borrow().as_deref().map(Damage::new)
    }

    pub(super) fn subscribe(&self) -> watch::Receiver<Option<String>> {
        self.first.subscribe()
    }
}

/// Makes the next opening salvage the store in `dir`.
pub(super) fn write(dir: &Path, damage: &Damage) -> io::Result<()> {
    // On a full disk this leaves an empty file, which counts too.
    let written = whole_file::write(&dir.join(DAMAGED), damage.to_string().as_bytes());
    sync_dir(dir).and(written)
}

/// Returns the damage that an earlier process has recorded.
pub(super) fn read(dir: &Path) -> io::Result<Option<Damage>> {
    let path = dir.join(DAMAGED);
    if !fs::exists(&path)? {
        return Ok(None);
    }
    let text = fs::read_to_string(path)
        .ok()
        .filter(|text| !text.is_empty());
    let text = text.unwrap_or_else(|| "an earlier run has found damage".to_owned());
    Ok(Some(Damage::new(text)))
}

/// Counts an opening. Returns whether so many openings have ended without a clean close that all
/// pages must be verified.
pub(super) fn count_start(dir: &Path) -> bool {
    // The count need not survive a power cut, and the store must open on a full disk without it.
    let path = dir.join(UNCLEAN_STARTS);
    let earlier = fs::read_to_string(&path).ok();
    let earlier: u32 = earlier.and_then(|text| text.parse().ok()).unwrap_or(0);
    let _ = fs::write(path, earlier.saturating_add(1).to_string());
    earlier >= UNCLEAN_STARTS_MAX
}

/// Resets the count of openings, after a clean close or a verification of all pages.
pub(super) fn forget_starts(dir: &Path) {
    // A count that stays only causes a needless verification.
    let _ = fs::remove_file(dir.join(UNCLEAN_STARTS));
}
