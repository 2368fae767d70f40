//! The named LMDB databases of an environment, one for each keyspace.

use super::data_file;
use super::error::OpenError;
use crate::Epoch;
use crate::keys::environment;
use crate::rows::Keyspace;
use heed::types::Bytes;
use heed::{CommitOrAbort, Database, Env, EnvFlags, EnvOpenOptions, WithoutTls};
use std::fs::{self, File, Permissions, TryLockError};
use std::io::{self, ErrorKind};
use std::os::unix::fs::{PermissionsExt, symlink};
use std::path::Path;
use tempfile::TempDir;
use troupe_base::limits::STORE_READERS_MAX;

/// The name of LMDB's lock file. It is beside `data.mdb` only on a system without `/dev/shm`.
pub(super) const LOCK_FILE: &str = "lock.mdb";

/// The size of LMDB's lock file, which has 64 bytes for each reader and a small header.
const LOCK_FILE_BYTES: usize = 64 * STORE_READERS_MAX as usize + 4096;

/// The LMDB database that stores one keyspace.
pub(super) type RowTable<'e> = Database<'e, Bytes, Bytes>;

/// The LMDB databases of all keyspaces, in the order of [`Keyspace::ALL`].
#[derive(Clone, Copy, Debug)]
pub(super) struct Databases([RowTable<'static>; Keyspace::ALL.len()]);

impl Databases {
    /// Opens the database of each keyspace, and creates any that are missing. Databases are missing
    /// only in a newly created file. `names` are in the order of [`Keyspace::ALL`].
    pub(super) fn open(
        env: &Env<WithoutTls>,
        names: [&str; Keyspace::ALL.len()],
    ) -> heed::Result<Databases> {
        let created = env.create_databases_and_commit(env.write_txn()?, |opener, txn| {
            let mut tables =
                [opener.create_database(txn, Some(environment::NAME))?; Keyspace::ALL.len()];
            for keyspace in Keyspace::ALL {
                tables[keyspace.index()] =
                    opener.create_database::<Bytes, Bytes>(txn, Some(names[keyspace.index()]))?;
            }
            Ok::<_, heed::Error>(CommitOrAbort::<_, ()>::Commit(tables))
        })?;
        Ok(Databases(created.unwrap_commit()))
    }

    /// Returns the LMDB database that stores `keyspace`.
    pub(super) fn of(&self, keyspace: Keyspace) -> &RowTable<'static> {
        &self.0[keyspace.index()]
    }
}

/// Options for opening an environment.
#[derive(Clone, Debug)]
pub struct LmdbOptions {
    /// The size of the memory map in bytes, which is the maximum size that the environment can grow
    /// to. It is rounded up to a multiple of 64 KiB.
    pub map_size: usize,
    /// A random number that must be generated anew each time the store is opened. It becomes the
    /// store's epoch unless the previous epoch is resumed after a clean shutdown. It is also the
    /// nonce in the next clean-shutdown marker.
    pub fresh_epoch: Epoch,
}

/// An exclusive lock that prevents other processes from opening the environment in a directory.
/// Dropping the value releases the lock.
#[derive(Debug)]
pub(crate) struct FolderLock(File);

impl Drop for FolderLock {
    fn drop(&mut self) {
        // Closing the file would not release the lock while a forked child that has not called
        // `exec` yet shares it.
        let _ = self.0.unlock();
    }
}

/// Locks the directory `dir` exclusively, or fails with [`OpenError::InUse`] if it is already
/// locked. LMDB's own lock is not sufficient, because it allows several processes to open an
/// environment.
pub(crate) fn lock_folder(dir: &Path) -> Result<FolderLock, OpenError> {
    let path = dir.join("in-use");
    let file = File::options()
        .create(true)
        .truncate(false)
        .write(true)
        .open(path);
    let file = file.map_err(|source| OpenError::io(dir, source))?;
    match file.try_lock() {
        Ok(()) => Ok(FolderLock(file)),
        Err(TryLockError::WouldBlock) => Err(OpenError::InUse {
            dir: dir.to_path_buf(),
        }),
        Err(TryLockError::Error(source)) => Err(OpenError::io(dir, source)),
    }
}

#[expect(
    unsafe_code,
    reason = "LMDB maps a file into memory; the proof is at the block"
)]
pub(super) fn open_environment(dir: &Path, map_size: usize) -> Result<Env<WithoutTls>, OpenError> {
    let page_bytes = 1 << 16; // A multiple of every page size in use.
    let mut open = EnvOpenOptions::new().read_txn_without_tls();
    open.map_size(
        map_size
            .div_ceil(page_bytes)
            .max(1)
            .saturating_mul(page_bytes),
    );
    open.max_dbs(Keyspace::ALL.len() as u32)
        .max_readers(STORE_READERS_MAX);

    let in_memory = link_from_memory(dir);
    let path = in_memory.as_ref().map_or(dir, TempDir::path);

    // SAFETY: A memory map is sound as long as no other process changes the mapped file. This
    // process already holds the directory's lock (`lock_folder`), so no other Troupe process maps
    // or writes `data.mdb`. LMDB itself only writes pages that no reader can reach, and coordinates
    // this through its own lock file, which is always enabled (`NO_LOCK` is never set). The
    // directory's lock also excludes a second opening in this process. `NO_READ_AHEAD` is only
    // advice to the kernel.
    let opened = unsafe { open.flags(EnvFlags::NO_READ_AHEAD).open(path) };

    opened.map_err(|error| match error {
        heed::Error::Io(cause) if cause.kind() == ErrorKind::OutOfMemory => {
            OpenError::AddressSpace {
                dir: dir.to_path_buf(),
                map_size,
            }
        }
        error => OpenError::lmdb(dir, error),
    })
}

/// Creates a temporary directory in memory with LMDB's lock file and a link to `data.mdb` in `dir`.
/// The directory can be removed once LMDB has opened it.
///
/// LMDB writes its lock file through a memory map. On a disk, such a write raises SIGBUS if the
/// block is unreadable, or if a copy-on-write file system is full.
fn link_from_memory(dir: &Path) -> io::Result<TempDir> {
    let folder = tempfile::Builder::new()
        .prefix("troupe-")
        .permissions(Permissions::from_mode(0o700))
        .tempdir_in("/dev/shm")?;
    let data = std::path::absolute(dir.join(data_file::NAME))?;
    symlink(data, folder.path().join(data_file::NAME))?;

    // Allocate the file now, because its memory may be exhausted later.
    fs::write(folder.path().join(LOCK_FILE), vec![0; LOCK_FILE_BYTES])?;
    Ok(folder)
}
