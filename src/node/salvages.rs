//! Manages the old files that are left in `store/damaged-N` when a damaged store is salvaged or
//! replaced.
//!
//! The node deletes these files once it has recovered, or earlier if the recovery needs their
//! space. If the operator accepts a data loss instead, the files may be the last trace of the lost
//! rows, so they are moved to `store/kept-N`, which the node never touches. In all cases the
//! salvage report stays in `store/damaged-N`.

use super::availability::Prober;
use super::replacement;
use std::fs;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex};
use troupe_base::job::{self, Progress};
use troupe_base::{blocking, lock, whole_file};
use troupe_engine::Engine;
use troupe_store::salvage::{self, SalvageReport};
use troupe_transport::DiskState;

/// The file name of the report in a salvage's directory, `store/damaged-N`.
pub(super) const REPORT_FILE: &str = "report.txt";

/// Tracks the past salvages of this node's store and the damaged files that they left. The list is
/// read once at startup, because a salvage happens only while the store is being opened. Cheap to
/// clone.
#[derive(Clone)]
pub(super) struct Salvages {
    /// The number of salvages that have a report.
    pub(super) count: usize,
    home: PathBuf,
    /// The directories of the salvages since the node last recovered, oldest first.
    pending: Progress<Vec<PathBuf>>,
    /// The lock that is held while the damaged files are deleted or moved.
    changing: Arc<Mutex<()>>,
}

impl Salvages {
    /// Reads the salvage reports in the node directory `home`. If they cannot be read, logs a
    /// warning and continues as if there were none.
    pub(super) fn read(home: &Path) -> Salvages {
        // The node can serve without its reports. It then deletes no files.
        let reports = salvage::reports(home).unwrap_or_else(|error| {
            log::warn!("cannot read the reports of earlier salvages: {error}");
            Vec::new()
        });
        let pending = reports.iter().skip_while(|report| !report.has_files);
        Salvages {
            count: reports.len(),
            home: home.to_owned(),
            pending: Progress::new(pending.map(|report| report.dir.clone()).collect()),
            changing: Arc::default(),
        }
    }

    /// Returns the directories of the salvages from which the node has not recovered yet.
    pub(super) fn pending(&self) -> Vec<PathBuf> {
        self.pending.get()
    }

    /// Waits until the node has recovered from the damage to its store, and then deletes the
    /// damaged files that salvages left. Deletes them earlier if the recovery needs their space.
    pub(super) async fn clean_up_after_recovery(self, engine: Engine, prober: Prober) {
        let mut has_files = true;
        while !has_recovered(&engine) && !self.pending().is_empty() {
            if has_files && needs_their_space(&engine, &prober).await {
                log::warn!("the disk is full, so the node deletes the files of its damaged store");
                has_files = self.remove_files().await.is_err();
            }
            job::next_second().await;
        }
        if self.pending().is_empty() {
            return;
        }

        match self.remove_files().await {
            Ok(()) => log::info!(
                "the node has recovered from the damage to its store, and has deleted the old files"
            ),
            Err(error) => log::warn!(
                "the node has recovered from the damage to its store, but cannot delete the old \
                 files, and will try again at its next start: {error}"
            ),
        }
        self.pending.lock().clear();
    }

    async fn remove_files(&self) -> io::Result<()> {
        let salvages = self.clone();
        let removed = blocking::run_or_inline(move || {
            let _changing = lock(&salvages.changing);
            salvage::remove_damaged_files(&salvages.home)
        });
        removed.await.map_err(io::Error::other).flatten()
    }

    /// Moves the damaged files that salvages left to `store/kept-N` directories, which the node
    /// never deletes, and returns those directories. Blocks until the change is durable.
    pub(super) fn keep_files(&self) -> io::Result<Vec<PathBuf>> {
        let _changing = lock(&self.changing);
        if self.pending().is_empty() {
            return Ok(Vec::new());
        }

        let reports = salvage::reports(&self.home)?;
        let with_files = reports.iter().filter(|report| report.has_files);
        let kept = with_files.map(keep).collect::<io::Result<_>>()?;
        self.pending.lock().clear();
        Ok(kept)
    }
}

/// Returns whether the disk is full, and the damaged files have no intact row that exists nowhere
/// else. A salvaged store has all those rows. For a replaced store, the peers must confirm that.
async fn needs_their_space(engine: &Engine, prober: &Prober) -> bool {
    if prober.disk.state() != DiskState::Full || engine.data_loss.unrecoverable_shards() > 0 {
        return false;
    }
    let confirmations = replacement::await_confirmations(&*prober.rpc, prober.node);
    engine.data_loss.is_intact() || confirmations.await.is_ok()
}

/// Returns whether the node's shards, its incarnation and its control plane are all in sync.
fn has_recovered(engine: &Engine) -> bool {
    // An empty store has no recovering shards until it has received the layout.
    engine.control.is_current()
        && engine.control.snapshot().layout.is_assigned()
        && !engine.control.status().is_recovering_promises
        && engine.data_loss.warning().is_none()
        && engine.data_loss.recovering_shards() == 0
}

/// Renames the directory of a salvage to the first free name `kept-N`, and returns the new path.
fn keep(report: &SalvageReport) -> io::Result<PathBuf> {
    let numbered = |number: u32| report.dir.with_file_name(format!("kept-{number}"));
    let mut number = 1;
    while fs::exists(numbered(number))? {
        number += 1;
    }
    let kept = numbered(number);
    fs::rename(&report.dir, &kept)?;
    kept.parent().map_or(Ok(()), whole_file::sync_dir)?;
    log::warn!(
        "the damaged files of the store are kept in {}: remove that directory when you no longer \
         need them",
        kept.display()
    );

    // The report is copied back only so that the salvage is still counted. Ignore a failure,
    // because a full disk must not block the operator here.
    let copied = whole_file::create_dir(&report.dir)
        .and_then(|()| whole_file::write(&report.dir.join(REPORT_FILE), report.text.as_bytes()));
    if let Err(error) = copied {
        log::warn!(
            "cannot copy the report to {}: {error}",
            report.dir.display()
        );
    }
    Ok(kept)
}
