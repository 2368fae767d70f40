//! A journal file that separates synced from unsynced writes.

use std::collections::BTreeMap;
use std::io;
use std::sync::{Arc, Mutex};
use troupe_store::journal::{HEADER_BYTES, JournalFile, JournalHeader, Lsn, SECTOR_BYTES};

/// A file in memory. Clones are the same file.
#[derive(Clone, Debug)]
pub(crate) struct RecordedFile(Arc<Mutex<State>>);

#[derive(Clone, Debug, Default)]
struct State {
    synced: Vec<u8>,
    /// Sectors written since the last sync, by offset.
    unsynced: BTreeMap<usize, Vec<u8>>,
    /// Whether syncs fail.
    is_broken: bool,
    confirmed: Lsn,
    synced_confirmation: Lsn,
}

impl RecordedFile {
    /// An empty journal.
    pub(crate) fn new(header: JournalHeader) -> RecordedFile {
        let mut synced = vec![0; (HEADER_BYTES + header.capacity) as usize];
        let first = header.encode();
        synced[..first.len()].copy_from_slice(&first);
        RecordedFile(Arc::new(Mutex::new(State {
            synced,
            ..State::default()
        })))
    }

    /// The disk fails from now on.
    pub(crate) fn breaks(&self) {
        self.0.lock().unwrap().is_broken = true;
    }

    /// The confirmation that would survive a power cut.
    pub(crate) fn synced_confirmation(&self) -> Lsn {
        self.0.lock().unwrap().synced_confirmation
    }

    /// The durable content and the unsynced sectors.
    pub(crate) fn state(&self) -> (Vec<u8>, BTreeMap<usize, Vec<u8>>) {
        let state = self.0.lock().unwrap();
        (state.synced.clone(), state.unsynced.clone())
    }

    /// The file after a crash. `keeps` decides for each unsynced sector whether it survives.
    pub(crate) fn after_crash(&self, mut keeps: impl FnMut() -> bool) -> RecordedFile {
        let (mut synced, unsynced) = self.state();
        for (at, sector) in unsynced.into_iter().filter(|_| keeps()) {
            synced[at..at + sector.len()].copy_from_slice(&sector);
        }
        RecordedFile(Arc::new(Mutex::new(State {
            synced,
            ..State::default()
        })))
    }
}

impl JournalFile for RecordedFile {
    fn read_at(&self, bytes: &mut [u8], offset: u64) -> io::Result<()> {
        let (whole, _) = self.after_crash(|| true).state();
        let from = whole
            .get(offset as usize..)
            .and_then(|rest| rest.get(..bytes.len()));
        bytes.copy_from_slice(from.ok_or(io::ErrorKind::UnexpectedEof)?);
        Ok(())
    }

    fn write_at(&self, bytes: &[u8], offset: u64) -> io::Result<()> {
        let mut state = self.0.lock().unwrap();
        for (at, sector) in (offset as usize..)
            .step_by(SECTOR_BYTES)
            .zip(bytes.chunks(SECTOR_BYTES))
        {
            state.unsynced.insert(at, sector.to_vec());
        }
        Ok(())
    }

    fn confirm(&self, last: Lsn) {
        self.0.lock().unwrap().confirmed = last;
    }

    fn sync_confirmation(&self) {
        let mut state = self.0.lock().unwrap();
        state.synced_confirmation = state.confirmed;
    }

    fn sync(&self) -> io::Result<()> {
        if self.0.lock().unwrap().is_broken {
            return Err(io::Error::other("the disk is broken"));
        }
        let synced = self.after_crash(|| true).state().0;
        let mut state = self.0.lock().unwrap();
        state.synced = synced;
        state.unsynced.clear();
        Ok(())
    }
}
