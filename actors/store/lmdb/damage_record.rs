//! Two files that tell the next process that the store may be damaged.
//!
//! ```text
//! damaged          a description of the first damage found; the next startup salvages the store
//! unclean-starts   the number of starts since the last clean shutdown or complete verification
//! ```
//!
//! Some damage kills the process before the damage can be recorded: an unreadable sector raises
//! SIGBUS, and LMDB may crash on a page that was not verified. The counter ends such a crash loop.
//! Once it reaches [`UNCLEAN_STARTS_MAX`], all pages are verified before the store is opened.

use crate::Damage;
use std::fs;
use std::io;
use std::path::{Path, PathBuf};
use tokio::sync::watch;
use troupe_base::limits::UNCLEAN_STARTS_MAX;
use troupe_base::whole_file::{self, sync_dir};

const DAMAGED: &str = "damaged";
const UNCLEAN_STARTS: &str = "unclean-starts";

/// Records the first damage that is found in an open store, and notifies subscribers of it.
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

    /// Logs `damage`, records it on disk, and then notifies the subscribers. Only the first call
    /// has an effect, and that call blocks on disk I/O.
    pub(super) fn record(&self, damage: &Damage) {
        if self.first.borrow().is_some() {
            return;
        }
        // Two threads may both get here. That is harmless, because either description of the damage
        // is sufficient.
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

/// Durably writes the file `damaged` in `dir` with a description of `damage`, so that the store is
/// salvaged when it is next opened.
pub(super) fn write(dir: &Path, damage: &Damage) -> io::Result<()> {
    // On a full disk this leaves an empty file, which still marks the store as damaged.
    let written = whole_file::write(&dir.join(DAMAGED), damage.to_string().as_bytes());
    sync_dir(dir).and(written)
}

/// Returns the damage that an earlier process recorded in `dir`, or `None` if the store is not
/// marked as damaged.
pub(super) fn read(dir: &Path) -> io::Result<Option<Damage>> {
    let path = dir.join(DAMAGED);
    if !fs::exists(&path)? {
        return Ok(None);
    }
    let text = whole_file::read_text(&path)
        .ok()
        .filter(|text| !text.is_empty());
    let text = text.unwrap_or_else(|| "an earlier run has found damage".to_owned());
    Ok(Some(Damage::new(text)))
}

/// Increments the counter of starts since the last clean shutdown. Returns `true` if the counter
/// had already reached [`UNCLEAN_STARTS_MAX`], in which case the caller must verify all pages.
pub(super) fn count_start(dir: &Path) -> bool {
    // The counter is not synced because it need not survive a power cut. Errors are ignored because
    // the store must also open on a full disk.
    let path = dir.join(UNCLEAN_STARTS);
    let earlier = whole_file::read_text(&path).ok();
    let earlier: u32 = earlier.and_then(|text| text.parse().ok()).unwrap_or(0);
    let _ = fs::write(path, earlier.saturating_add(1).to_string());
    earlier >= UNCLEAN_STARTS_MAX
}

/// Resets the counter of unclean starts. Called after a clean shutdown, or after all pages have
/// been verified.
pub(super) fn forget_starts(dir: &Path) {
    // If the removal fails, the only effect is an unnecessary verification.
    let _ = fs::remove_file(dir.join(UNCLEAN_STARTS));
}
