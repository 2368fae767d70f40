//! The simulated journal file. It tracks which sectors are durable and which a power cut may lose.

use super::fuse::{Done, Fuse, failed};
use crate::random::Random;
use std::collections::BTreeMap;
use std::io;
use std::sync::{Arc, Mutex, MutexGuard};
use troupe_store::journal::{HEADER_BYTES, JournalFile, JournalHeader, SECTOR_BYTES};

type Sector = [u8; SECTOR_BYTES];

/// The contents of the file after its header page.
#[derive(Clone, Debug)]
pub struct Records {
    /// What a reader sees.
    written: Vec<Sector>,
    /// The durable contents of the sectors that were written since the last sync.
    unsynced: BTreeMap<usize, Sector>,
}

impl Records {
    pub fn none(header: JournalHeader) -> Records {
        let sectors = header.capacity as usize / SECTOR_BYTES;
        Records {
            written: vec![[0; SECTOR_BYTES]; sectors],
            unsynced: BTreeMap::new(),
        }
    }
}

/// The file. Clones are the same file.
#[derive(Clone, Debug)]
pub struct DiskJournal {
    records: Arc<Mutex<Records>>,
    fuse: Arc<Fuse>,
}

impl DiskJournal {
    pub fn new(records: Records, fuse: Arc<Fuse>) -> DiskJournal {
        DiskJournal {
            records: Arc::new(Mutex::new(records)),
            fuse,
        }
    }

    /// The contents that a backup of the file reads.
    pub fn read(&self) -> Records {
        Records {
            written: self.lock().written.clone(),
            unsynced: BTreeMap::new(),
        }
    }

    /// The synced and unsynced contents, which the operating system keeps when the process is
    /// killed.
    pub fn left(&self) -> Records {
        self.lock().clone()
    }

    pub fn is_synced(&self) -> bool {
        self.lock().unsynced.is_empty()
    }

    /// Cuts the power: a random subset of the unsynced sectors is lost. Returns how many.
    pub fn cut_power(&self, random: &mut Random) -> u64 {
        let mut records = self.lock();
        let lost_percent = *random.pick(&[0, 25, 50, 75, 100]);
        let mut lost = 0;
        for (at, sector) in std::mem::take(&mut records.unsynced) {
            if random.percent(lost_percent) {
                records.written[at] = sector;
                lost += 1;
            }
        }
        lost
    }

    fn lock(&self) -> MutexGuard<'_, Records> {
        self.records
            .lock()
            .expect("nothing panics while it holds this lock")
    }
}

impl JournalFile for DiskJournal {
    fn read_at(&self, bytes: &mut [u8], offset: u64) -> io::Result<()> {
        let records = self.lock();
        let all = records.written.as_flattened();
        let from = (offset - HEADER_BYTES) as usize;
        let read = all.get(from..).and_then(|rest| rest.get(..bytes.len()));
        bytes.copy_from_slice(read.ok_or(io::ErrorKind::UnexpectedEof)?);
        Ok(())
    }

    fn write_at(&self, bytes: &[u8], offset: u64) -> io::Result<()> {
        let done = self.fuse.operation();
        let mut records = self.lock();
        let first = (offset - HEADER_BYTES) as usize / SECTOR_BYTES;
        for (at, written) in bytes.chunks(SECTOR_BYTES).enumerate() {
            let is_done = match done {
                Done::Whole => true,
                Done::Parts(parts) => parts & (1 << (at % 64)) != 0,
                Done::Nothing => false,
            };
            if is_done {
                let Records {
                    written: sectors,
                    unsynced,
                } = &mut *records;
                let sector = &mut sectors[first + at];
                unsynced.entry(first + at).or_insert(*sector);
                sector[..written.len()].copy_from_slice(written);
            }
        }
        if done == Done::Whole {
            Ok(())
        } else {
            Err(failed())
        }
    }

    fn sync(&self) -> io::Result<()> {
        if self.fuse.operation() != Done::Whole {
            return Err(failed());
        }
        self.lock().unsynced.clear();
        Ok(())
    }
}
