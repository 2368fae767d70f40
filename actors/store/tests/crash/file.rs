//! A journal file that records a crash point at every write and sync. A sync fails as it does on
//! Linux: some sectors miss the disk, reads still return them, and no later sync stores them.

use super::moment::Moments;
use std::collections::BTreeMap;
use std::io;
use std::sync::{Arc, Mutex, MutexGuard};
use troupe_store::journal::{HEADER_BYTES, JournalFile, JournalHeader, Lsn, SECTOR_BYTES};

/// A file in memory. Clones are the same file.
#[derive(Clone)]
pub(crate) struct CrashFile {
    state: Arc<Mutex<FileState>>,
    moments: Arc<Moments>,
}

/// The file's durable content and its unsynced sectors.
#[derive(Clone, Debug)]
pub(crate) struct FileState {
    synced: Vec<u8>,
    /// The content that the running process reads.
    written: Vec<u8>,
    /// Sectors written since the last sync, by offset.
    unsynced: BTreeMap<usize, Vec<u8>>,
    /// If the next sync fails: a bit for each unsynced sector that reaches the disk all the same.
    failure: Option<u64>,
    /// Survives every crash, because only a confirmation that survives can raise a false alarm.
    confirmed: Option<Lsn>,
}

impl FileState {
    /// An empty journal.
    pub(crate) fn new(header: JournalHeader) -> FileState {
        let mut bytes = vec![0; (HEADER_BYTES + header.capacity) as usize];
        let first = header.encode();
        bytes[..first.len()].copy_from_slice(&first);
        FileState::on_disk(bytes)
    }

    fn on_disk(bytes: Vec<u8>) -> FileState {
        FileState {
            written: bytes.clone(),
            synced: bytes,
            unsynced: BTreeMap::new(),
            failure: None,
            confirmed: None,
        }
    }

    /// The file for the next process on the same machine. `evicts` decides for each synced sector
    /// whether the kernel reads it from the disk again.
    pub(crate) fn after_exit(&self, mut evicts: impl FnMut() -> bool) -> FileState {
        let mut state = self.clone();
        let sectors = state
            .written
            .chunks_mut(SECTOR_BYTES)
            .zip(self.synced.chunks(SECTOR_BYTES));
        for (at, (cached, stored)) in (0..).step_by(SECTOR_BYTES).zip(sectors) {
            if !self.unsynced.contains_key(&at) && evicts() {
                cached.copy_from_slice(stored);
            }
        }
        state
    }

    /// The file after a crash. `keeps` decides for each unsynced sector whether it survives.
    pub(crate) fn after_crash(&self, mut keeps: impl FnMut() -> bool) -> FileState {
        let mut bytes = self.synced.clone();
        for (at, sector) in self.unsynced.iter().filter(|_| keeps()) {
            bytes[*at..at + sector.len()].copy_from_slice(sector);
        }
        FileState {
            confirmed: self.confirmed,
            ..FileState::on_disk(bytes)
        }
    }
}

impl CrashFile {
    pub(crate) fn new(state: FileState, moments: Arc<Moments>) -> CrashFile {
        CrashFile {
            state: Arc::new(Mutex::new(state)),
            moments,
        }
    }

    /// Makes the next sync fail. `stored` has a bit for each sector that reaches the disk.
    pub(crate) fn fail_next_sync(&self, stored: u64) {
        self.lock().failure = Some(stored);
    }

    fn lock(&self) -> MutexGuard<'_, FileState> {
        self.state.lock().unwrap()
    }
}

impl JournalFile for CrashFile {
    fn read_at(&self, bytes: &mut [u8], offset: u64) -> io::Result<()> {
        let state = self.lock();
        let from = state
            .written
            .get(offset as usize..)
            .and_then(|rest| rest.get(..bytes.len()));
        bytes.copy_from_slice(from.ok_or(io::ErrorKind::UnexpectedEof)?);
        Ok(())
    }

    fn write_at(&self, bytes: &[u8], offset: u64) -> io::Result<()> {
        let mut state = self.lock();
        state.written[offset as usize..][..bytes.len()].copy_from_slice(bytes);
        for (at, sector) in (offset as usize..)
            .step_by(SECTOR_BYTES)
            .zip(bytes.chunks(SECTOR_BYTES))
        {
            state.unsynced.insert(at, sector.to_vec());
        }
        self.moments.journal(&state);
        Ok(())
    }

    fn confirm(&self, last: Lsn) {
        let mut state = self.lock();
        state.confirmed = Some(last);
        self.moments.journal(&state);
    }

    fn confirmed(&self) -> Option<Lsn> {
        self.lock().confirmed
    }

    fn sync(&self) -> io::Result<()> {
        let mut state = self.lock();
        let failure = state.failure.take();
        for (number, (at, sector)) in std::mem::take(&mut state.unsynced).into_iter().enumerate() {
            if failure.is_none_or(|stored| stored & (1 << (number % 64)) != 0) {
                state.synced[at..at + sector.len()].copy_from_slice(&sector);
            }
        }
        self.moments.journal(&state);
        if failure.is_some() {
            Err(io::Error::other("the disk failed"))
        } else {
            Ok(())
        }
    }
}
