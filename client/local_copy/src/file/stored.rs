//! Lists and erases the files of local copies, of any version, whether or not a process has them open.

use std::path::{Path, PathBuf};
use std::{fs, io, thread};

use rusqlite::ErrorCode;

use super::connection::{APPLICATION_ID, Database, is_own_table, naming};
use super::leadership::lock_path_of;
use super::state::Summary;
use crate::{Error, Result, Scope, code, limits};

/// The error with which Windows refuses to delete a file that is open.
const SHARING_VIOLATION: i32 = 32;

/// The file of a local copy, as [`list_all`] finds it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct StoredCopy {
    /// The file.
    pub path: PathBuf,
    /// The partitions that the local copy covers.
    pub scope: Scope,
    /// The number of items with edits that the server has not confirmed.
    pub unsent: u64,
}

/// Returns the local copies in a directory, sorted by path. Skips subdirectories and other files.
///
/// An unreadable file may be a local copy, so it fails the call.
pub fn list_all(directory: &Path) -> Result<Vec<StoredCopy>> {
    let mut copies = Vec::new();
    for path in files_in(directory)? {
        if let Some(summary) = with_local_copy(&path, Database::summary)?.flatten() {
            let scope = summary.scope();
            let unsent = summary.unsent;
            copies.push(StoredCopy {
                path,
                scope,
                unsent,
            });
        }
    }
    Ok(copies)
}

/// Erases all local copies that [`list_all`] finds, which closes them in all processes. Their receipts stay on the server.
///
/// If any of them has unsent edits and `discard_unsent` is false, fails with the code `Unsent` and erases nothing. An
/// edit that another process makes during the call causes the same error, but other local copies may be erased by then.
///
/// An unreadable file is left in place, and the error names it. Because that file may contain unsent edits, the other
/// local copies are then erased only with `discard_unsent`.
pub fn erase_all(directory: &Path, discard_unsent: bool) -> Result<()> {
    if !discard_unsent {
        check_sent(
            list_all(directory)?
                .iter()
                .map(|copy| (copy.scope.key(), copy.unsent)),
        )?;
    }
    let empty_file = |database: &Database| {
        database.make_durable()?;
        empty(database, |summary| {
            summary.map_or(Ok(()), |summary| check_erasable(summary, discard_unsent))
        })
    };

    // The loops go on after a failure, so that one damaged file does not leave the user's other data on the device. All
    // files are emptied first, because a removal may wait for another process.
    let files = files_in(directory)?;
    let mut result = Ok(());
    for path in &files {
        // `Closed` means that another process, which is also signing out, has removed the file first.
        let emptied = with_local_copy(path, empty_file).map(drop);
        result = result.and(emptied.or_else(|error| {
            if error.code == code::CLOSED {
                Ok(())
            } else {
                Err(error)
            }
        }));
    }
    for path in &files {
        result = result.and(remove_erased(path));
    }
    result
}

/// Removes the files of a local copy that was erased. Keeps the database if the application has added tables to it, or
/// if a new local copy has been created in it.
///
/// Windows cannot delete an open file, so there the call waits up to five seconds for other processes to close it. After
/// that, the emptied file remains until the next [`erase_all`].
pub fn remove_erased(path: &Path) -> Result<()> {
    let path = &fs::canonicalize(path).unwrap_or_else(|_| path.to_owned());
    let inspect = |database: &Database| {
        let is_shared = !database
            .table_names()?
            .iter()
            .all(|name| is_own_table(name));
        Ok(database.header_json()?.is_none().then_some(is_shared))
    };

    for _ in 0..limits::REMOVAL_MAX.div_duration_f32(limits::POLL_DELAY) as u32 {
        let Some(is_shared) = with_local_copy(path, inspect)?.flatten() else {
            break;
        };
        match remove(&lock_path_of(path))
            .and_then(|()| if is_shared { Ok(()) } else { remove(path) })
        {
            Err(error) if cfg!(windows) && error.raw_os_error() == Some(SHARING_VIOLATION) => {
                thread::sleep(limits::POLL_DELAY);
            }
            result => return result.map_err(|error| naming(path, error.into())),
        }
    }
    Ok(())
}

/// Overwrites all data of a local copy if `check` allows it, so that the data is gone even if the file cannot be removed.
/// `check` runs in the same transaction, and gets `None` if the file is empty already.
pub(super) fn empty<T>(
    database: &Database,
    check: impl Fn(Option<&Summary>) -> Result<T>,
) -> Result<T> {
    let attempt = || {
        let transaction = database.begin_writing()?;
        let checked = check(database.summary()?.as_ref())?;
        for table in database
            .table_names()?
            .iter()
            .filter(|name| is_own_table(name))
        {
            database.0.execute(&format!("DELETE FROM {table}"), [])?;
        }
        transaction.commit().map(|()| checked)
    };

    match attempt() {
        // With the journal in memory, deleting needs no free space, but a crash during the commit may corrupt the file.
        Err::<_, Error>(error) if error.code == code::DEVICE_FULL => {
            database.set_journal_mode("MEMORY")?;
            let result = attempt();
            database.set_journal_mode("DELETE").and(result)
        }
        result => result,
    }
}

pub(super) fn check_erasable(summary: &Summary, discard_unsent: bool) -> Result<()> {
    if discard_unsent {
        Ok(())
    } else {
        check_sent([(summary.scope().key(), summary.unsent)])
    }
}

fn check_sent<'a>(copies: impl IntoIterator<Item = (&'a str, u64)>) -> Result<()> {
    let unsent = copies.into_iter().filter(|(_, unsent)| *unsent > 0);
    let counts: Vec<_> = unsent
        .map(|(key, unsent)| format!("{unsent} in {key:?}"))
        .collect();
    if counts.is_empty() {
        return Ok(());
    }
    let counts = counts.join(", ");
    let message = format!(
        "only this device has the edits of some items ({counts}): sync, or pass `discard_unsent`"
    );
    Err(Error::conflict(code::UNSENT, message))
}

fn files_in(directory: &Path) -> Result<Vec<PathBuf>> {
    let entries = fs::read_dir(directory)
        .and_then(|entries| entries.map(|entry| Ok(entry?.path())).collect());
    let mut paths: Vec<PathBuf> = match entries {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Vec::new(),
        entries => entries.map_err(|error| naming(directory, error.into()))?,
    };
    paths.retain(|path| path.is_file());
    paths.sort();
    Ok(paths)
}

/// Runs `action` on the file `path`. Returns `None` if the file does not exist or is not a local copy.
fn with_local_copy<T>(
    path: &Path,
    action: impl FnOnce(&Database) -> Result<T>,
) -> Result<Option<T>> {
    let opened = Database::open(path).and_then(|database| {
        let owner: i32 = database
            .0
            .query_row("PRAGMA application_id", [], |row| row.get(0))?;
        Ok((owner == APPLICATION_ID).then_some(database))
    });
    let result = match opened {
        Ok(database) => database.as_ref().map(action).transpose(),
        Err(error) if error.sqlite_error_code() == Some(ErrorCode::NotADatabase) => Ok(None),
        Err(error) => Err(error.into()),
    };
    result.or_else(|error| {
        if path.exists() {
            Err(naming(path, error))
        } else {
            Ok(None)
        }
    })
}

fn remove(path: &Path) -> io::Result<()> {
    fs::remove_file(path).or_else(|error| {
        if error.kind() == io::ErrorKind::NotFound {
            Ok(())
        } else {
            Err(error)
        }
    })
}
