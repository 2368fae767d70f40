//! Opens SQLite connections, runs prepared statements, and translates SQLite's errors.

use std::fs::OpenOptions;
use std::io;
use std::path::Path;

use parking_lot::Mutex;
use rusqlite::config::DbConfig;
use rusqlite::{Connection, OpenFlags, OptionalExtension, Params, Row, ffi};
use serde::Serialize;
use serde::de::DeserializeOwned;

use super::state::Summary;
use crate::{Error, ErrorKind, Result, code, limits};

/// The SQLite `application_id` that marks a file as a local copy, of any version.
pub(super) const APPLICATION_ID: i32 = i32::from_be_bytes(*b"K2Vm");

/// A connection whose statements are prepared only once.
pub(crate) struct Database(pub(super) Connection);

/// A transaction, which is rolled back unless it is committed.
pub(super) struct Transaction<'a>(&'a Database);

impl Database {
    /// Opens an existing file. Statements wait for other processes' locks.
    pub(super) fn open(path: &Path) -> rusqlite::Result<Self> {
        let flags = OpenFlags::SQLITE_OPEN_READ_WRITE | OpenFlags::SQLITE_OPEN_NO_MUTEX;
        let mut connection = Connection::open_with_flags(path, flags)?;
        connection.set_prepared_statement_cache_capacity(limits::STATEMENTS_MAX);
        // Otherwise SQLite plans a query for a range again whenever it gets other bounds.
        connection.set_db_config(DbConfig::SQLITE_DBCONFIG_ENABLE_QPSG, true)?;
        // SQLite's own handler sleeps for up to 0.1 s, and would miss the short gaps between the steps of a first sync.
        connection.busy_handler(Some(|attempts: i32| {
            std::thread::sleep(limits::BUSY_BACKOFF);
            limits::BUSY_BACKOFF * attempts.unsigned_abs() < limits::BUSY_MAX
        }))?;
        Ok(Self(connection))
    }

    /// Opens a file, or creates it with mode 0600. SQLite gives the journal the same mode.
    pub(super) fn open_or_create(path: &Path) -> Result<Self> {
        // Closing a descriptor drops all of this process's locks on its file. So one is opened only if the file does
        // not exist, and no other thread may connect until it is closed.
        static CREATING: Mutex<()> = Mutex::new(());
        let _creating = CREATING.lock();

        let mut options = OpenOptions::new();
        #[cfg(unix)]
        std::os::unix::fs::OpenOptionsExt::mode(&mut options, 0o600);
        match options.write(true).create_new(true).open(path) {
            Err(error) if error.kind() != io::ErrorKind::AlreadyExists => return Err(error.into()),
            file => drop(file),
        }
        Ok(Self::open(path)?)
    }

    /// Makes commits survive a power cut, and makes deletions overwrite their data.
    ///
    /// The file uses a rollback journal, so that opening and reading it write nothing and work on a full disk, and so
    /// that no lock is held between transactions. With a write-ahead log, neither would be true.
    pub(super) fn make_durable(&self) -> Result<()> {
        // On macOS, a plain fsync leaves the data in the disk's own cache. With `secure_delete = FAST`, a long value
        // would stay readable in the free pages of a file that remains after `erase`.
        let settings =
            "PRAGMA fullfsync = ON; PRAGMA synchronous = EXTRA; PRAGMA secure_delete = ON";
        Ok(self.0.execute_batch(settings)?)
    }

    pub(super) fn set_journal_mode(&self, mode: &str) -> Result<()> {
        self.one(&format!("PRAGMA journal_mode = {mode}"), [], |_| Ok(()))
            .map(drop)
    }

    pub(super) fn begin_reading(&self) -> Result<Transaction<'_>> {
        self.execute("BEGIN", []).map(|_| Transaction(self))
    }

    pub(super) fn begin_writing(&self) -> Result<Transaction<'_>> {
        self.execute("BEGIN IMMEDIATE", [])
            .map(|_| Transaction(self))
    }

    /// Returns the JSON of the header, or `None` if the local copy was erased.
    pub(super) fn header_json(&self) -> Result<Option<String>> {
        self.one("SELECT json FROM state", [], |row| row.get(0))
    }

    pub(super) fn summary(&self) -> Result<Option<Summary>> {
        self.header_json()?.as_deref().map(from_json).transpose()
    }

    pub(super) fn table_names(&self) -> Result<Vec<String>> {
        self.all(
            "SELECT name FROM sqlite_master WHERE type = 'table'",
            [],
            |row| row.get(0),
        )
    }

    /// Returns the number of rows that the statement has changed.
    pub(super) fn execute(&self, sql: &str, params: impl Params) -> Result<u64> {
        Ok(self.0.prepare_cached(sql)?.execute(params)? as u64)
    }

    /// Returns the first row, if there is one.
    pub(super) fn one<T>(
        &self,
        sql: &str,
        params: impl Params,
        decode: impl FnOnce(&Row<'_>) -> rusqlite::Result<T>,
    ) -> Result<Option<T>> {
        Ok(self
            .0
            .prepare_cached(sql)?
            .query_row(params, decode)
            .optional()?)
    }

    pub(super) fn all<T>(
        &self,
        sql: &str,
        params: impl Params,
        decode: impl FnMut(&Row<'_>) -> rusqlite::Result<T>,
    ) -> Result<Vec<T>> {
        let mut statement = self.0.prepare_cached(sql)?;
        Ok(statement
            .query_map(params, decode)?
            .collect::<Result<_, _>>()?)
    }

    /// Passes rows to `visit` as long as it returns true.
    pub(super) fn scan(
        &self,
        sql: &str,
        params: impl Params,
        mut visit: impl FnMut(&Row<'_>) -> Result<bool>,
    ) -> Result<()> {
        let mut statement = self.0.prepare_cached(sql)?;
        let mut rows = statement.query(params)?;
        while let Some(row) = rows.next()?
            && visit(row)?
        {}
        Ok(())
    }
}

impl Transaction<'_> {
    pub(super) fn commit(self) -> Result<()> {
        self.0.execute("COMMIT", []).map(drop)
    }
}

impl Drop for Transaction<'_> {
    fn drop(&mut self) {
        // If the rollback fails, the journal stays, and SQLite completes the rollback before the next read.
        if !self.0.0.is_autocommit() {
            self.0.execute("ROLLBACK", []).ok();
        }
    }
}

/// Returns whether a table belongs to the local copy, in any version, and not to the application.
pub(super) fn is_own_table(name: &str) -> bool {
    let is_word = |rest: &str| {
        rest.chars()
            .all(|letter| letter.is_ascii_alphanumeric() || letter == '_')
    };
    ["state", "items", "refusals", "batches"].contains(&name)
        || name.strip_prefix("troupe_k2v_").is_some_and(is_word)
}

/// Adds `path` to a failure of the storage while that file was opened. An unreadable file is the caller's to repair.
pub(super) fn naming(path: &Path, error: Error) -> Error {
    if error.code != code::STORAGE_UNAVAILABLE {
        return error;
    }
    Error::invalid(format!("{} cannot be opened: {error}", path.display()))
}

pub(super) fn from_json<T: DeserializeOwned>(json: &str) -> Result<T> {
    serde_json::from_str(json).map_err(damaged)
}

pub(super) fn to_json(value: &impl Serialize) -> String {
    serde_json::to_string(value).expect("the keys of all stored maps are strings")
}

pub(super) fn damaged(cause: impl std::fmt::Display) -> Error {
    let message = format!(
        "the file is damaged ({cause}). Delete the file, unless you want to salvage its unsent edits"
    );
    Error::new(ErrorKind::Other, code::STORAGE_UNAVAILABLE, message)
}

fn device_full(cause: impl std::fmt::Display) -> Error {
    let message =
        format!("the local copy cannot be written ({cause}): free some room on this device");
    Error::new(ErrorKind::Other, code::DEVICE_FULL, message)
}

impl From<rusqlite::Error> for Error {
    fn from(error: rusqlite::Error) -> Self {
        match error.sqlite_extended_error_code() {
            // An exceeded disk quota or file size limit gives `SQLITE_IOERR_WRITE`.
            Some(ffi::SQLITE_FULL | ffi::SQLITE_IOERR_WRITE) => device_full(error),
            // SQLite rejects all further writes to a file that was deleted or replaced.
            Some(ffi::SQLITE_READONLY_DBMOVED) => Self::closed(),
            Some(ffi::SQLITE_CORRUPT) | None => damaged(error),
            Some(_) => Self::new(
                ErrorKind::Other,
                code::STORAGE_UNAVAILABLE,
                error.to_string(),
            ),
        }
    }
}

impl From<io::Error> for Error {
    fn from(error: io::Error) -> Self {
        match error.kind() {
            io::ErrorKind::StorageFull | io::ErrorKind::QuotaExceeded => device_full(error),
            _ => Self::new(
                ErrorKind::Other,
                code::STORAGE_UNAVAILABLE,
                error.to_string(),
            ),
        }
    }
}
