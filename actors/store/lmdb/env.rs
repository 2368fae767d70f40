//! The environment itself: its options, its folder lock, its memory map and its readers.

use super::error::{OpenAbort, OpenError};
use crate::Epoch;
use crate::rows::Keyspace;
use heed::{Env, EnvFlags, EnvOpenOptions, WithoutTls};
use std::fs::{File, TryLockError};
use std::io::ErrorKind;
use std::path::Path;
use troupe_base::limits::STORE_READERS_MAX;

/// Options for opening an environment.
#[derive(Clone, Debug)]
pub struct LmdbOptions {
    /// Size of the memory map in bytes: what the environment can grow to. Rounded up to whole pages.
    pub map_size: usize,
    /// A random number, new for each call. It becomes the epoch if a new one begins, and the nonce of the next clean
    /// close.
    pub fresh_epoch: Epoch,
}

/// Keeps every other process out of a folder for as long as it is held.
#[derive(Debug)]
pub(super) struct FolderLock(File);

impl Drop for FolderLock {
    fn drop(&mut self) {
        // Closing the file would not release the lock while a forked child that has not called `exec` yet shares it.
        let _ = self.0.unlock();
    }
}

/// Locks a folder exclusively. LMDB's own lock admits several processes.
pub(super) fn lock(dir: &Path) -> Result<FolderLock, OpenError> {
    let path = dir.join("in-use");
    let file = File::options().create(true).truncate(false).write(true).open(path);
    let file = file.map_err(|source| OpenError::io(dir, source))?;
    match file.try_lock() {
        Ok(()) => Ok(FolderLock(file)),
        Err(TryLockError::WouldBlock) => Err(OpenError::InUse { dir: dir.to_path_buf() }),
        Err(TryLockError::Error(source)) => Err(OpenError::io(dir, source)),
    }
}

#[expect(unsafe_code, reason = "LMDB maps a file into memory; the proof is at the block")]
pub(super) fn open_environment(dir: &Path, map_size: usize) -> Result<Env<WithoutTls>, OpenAbort> {
    let page_bytes = 1 << 16; // A multiple of every page size in use.
    let mut open = EnvOpenOptions::new().read_txn_without_tls();
    open.map_size(map_size.div_ceil(page_bytes).max(1).saturating_mul(page_bytes));
    open.max_dbs(Keyspace::ALL.len() as u32).max_readers(STORE_READERS_MAX);
    // SAFETY: A memory map is sound as long as no other process changes the file behind it. This process holds the folder's lock
    // (`lock`, taken before), so that no other Troupe maps or writes `data.mdb`, and LMDB itself writes only pages that
    // no reader's root reaches, ordered by its own lock file, which is in use (`NO_LOCK` is never set). Within this
    // process heed refuses a second opening of the same folder. The one flag only advises the kernel.
    let opened = unsafe { open.flags(EnvFlags::NO_READ_AHEAD).open(dir) };
    opened.map_err(|error| match error {
        heed::Error::Io(cause) if cause.kind() == ErrorKind::OutOfMemory => {
            OpenAbort::Known(OpenError::AddressSpace { dir: dir.to_path_buf(), map_size })
        }
        error => OpenAbort::Lmdb(error),
    })
}

/// Releases the snapshots of dead processes, such as a killed `mdb_copy`. They keep replaced pages from being reused
/// until the map is full.
pub(super) fn clear_stale_readers(env: &Env<WithoutTls>, dir: &Path) {
    match env.clear_stale_readers() {
        Ok(0) => {}
        Ok(count) => log::info!("{}: released {count} snapshots of dead processes", dir.display()),
        Err(error) => log::warn!("{}: cannot check for snapshots of dead processes: {error}", dir.display()),
    }
}
