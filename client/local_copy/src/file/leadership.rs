//! The lock that elects the one process that syncs a shared file. The operating system releases it if that process dies.

use std::path::{Path, PathBuf};
use std::time::Duration;

use parking_lot::Mutex;

use super::connection::{Database, naming};
use crate::{Result, Sharing};

/// This process's bid for the lock.
pub(crate) enum Candidacy {
    /// No other process opens the file, so there is no lock file.
    Unopposed,
    /// The lock is a transaction on an empty SQLite file, as in earlier libraries, so that it excludes those too. The
    /// connection is `None` once it is closed.
    Contested(Mutex<Option<Database>>),
}

/// The lock, which is released when this value is dropped.
pub(crate) struct Leadership<'a>(&'a Candidacy);

impl Candidacy {
    pub(crate) fn new(path: &Path, sharing: Sharing) -> Result<Self> {
        if sharing == Sharing::OneProcess {
            return Ok(Self::Unopposed);
        }
        let path = lock_path_of(path);
        let database = Database::open_or_create(&path).map_err(|error| naming(&path, error))?;
        database.0.busy_timeout(Duration::ZERO)?;
        Ok(Self::Contested(Mutex::new(Some(database))))
    }

    /// Takes the lock unless another process has it.
    pub(crate) fn take(&self) -> Option<Leadership<'_>> {
        if let Self::Contested(lock) = self {
            let lock = lock.lock();
            let database = lock.as_ref()?;
            // A journal on the disk would need free space, and the lock must work on a full disk.
            database.set_journal_mode("MEMORY").ok()?;
            database.execute("BEGIN IMMEDIATE", []).ok()?;
        }
        Some(Leadership(self))
    }

    /// Closes the lock file, unless another thread is using it at this moment.
    pub(crate) fn close(&self) {
        if let Self::Contested(lock) = self
            && let Some(mut database) = lock.try_lock()
        {
            *database = None;
        }
    }
}

impl Drop for Leadership<'_> {
    fn drop(&mut self) {
        if let Candidacy::Contested(lock) = self.0
            && let Some(database) = &*lock.lock()
        {
            database.execute("ROLLBACK", []).ok();
        }
    }
}

pub(super) fn lock_path_of(path: &Path) -> PathBuf {
    let mut name = path.as_os_str().to_owned();
    name.push("-lock");
    name.into()
}
