//! Tests of recovery after crashes, and of the rejection of corrupt journals.

use super::super::JournalHeader;
use super::super::log::{Journal, ReplayError, ReplayStart};
use super::super::record::RecordBuilder;
use super::*;
use crate::rows::{Keyspace, RowChange};
use proptest::prelude::*;
use std::collections::BTreeMap;
use std::sync::{Arc, Mutex};
use troupe_test_fakes::effort::tried;

const CAPACITY: u64 = 16 * SECTOR_BYTES as u64;
const HEADER: JournalHeader = JournalHeader {
    environment: 0x7e57,
    capacity: CAPACITY,
};

/// A disk that separates synced content from the sectors written since.
#[derive(Clone, Debug)]
struct Disk(Arc<Mutex<(Vec<u8>, Unsynced)>>);

/// Sectors by offset.
type Unsynced = BTreeMap<u64, Vec<u8>>;

impl Disk {
    fn new() -> Disk {
        Disk(Arc::new(Mutex::new((
            vec![0; (HEADER_BYTES + CAPACITY) as usize],
            BTreeMap::new(),
        ))))
    }

    /// The disk after a crash. `keeps` decides for each unsynced sector whether it survives.
    fn crash(&self, mut keeps: impl FnMut() -> bool) -> Disk {
        let mut state = self.0.lock().unwrap().clone();
        for (offset, sector) in std::mem::take(&mut state.1) {
            if keeps() {
                state.0[offset as usize..][..sector.len()].copy_from_slice(&sector);
            }
        }
        Disk(Arc::new(Mutex::new(state)))
    }

    /// Damages a byte beyond correction.
    fn damage(&self, offset: u64) {
        self.flip(offset, 0b11);
    }

    fn flip(&self, offset: u64, bits: u8) {
        self.0.lock().unwrap().0[offset as usize] ^= bits;
    }
}

impl JournalFile for Disk {
    fn read_at(&self, bytes: &mut [u8], offset: u64) -> io::Result<()> {
        let image = self.crash(|| true);
        bytes.copy_from_slice(&image.0.lock().unwrap().0[offset as usize..][..bytes.len()]);
        Ok(())
    }

    fn write_at(&self, bytes: &[u8], offset: u64) -> io::Result<()> {
        let mut state = self.0.lock().unwrap();
        for (at, sector) in (offset..)
            .step_by(SECTOR_BYTES)
            .zip(bytes.chunks(SECTOR_BYTES))
        {
            state.1.insert(at, sector.to_vec());
        }
        Ok(())
    }

    fn sync(&self) -> io::Result<()> {
        let synced = self.crash(|| true);
        let image = synced.0.lock().unwrap().clone();
        *self.0.lock().unwrap() = image;
        Ok(())
    }
}

/// Opens the journal, and returns the value of the only row of each replayed record.
fn replay(disk: &Disk, known: ReplayStart) -> Result<(Journal<Disk>, Vec<u64>), ReplayError> {
    let mut replayed = Vec::new();
    let journal = Journal::replay(disk.clone(), HEADER, known, |bytes, _| {
        let (row, _) = record::row_at(&bytes, record::HEAD_BYTES).unwrap();
        replayed.push(u64::from_be_bytes(
            row.value.unwrap()[..8].try_into().unwrap(),
        ));
    })?;
    Ok((journal, replayed))
}

fn known(applied: Lsn, openings: u64) -> ReplayStart {
    ReplayStart {
        applied,
        written: applied.sequence,
        openings,
    }
}

/// Appends a record whose row holds `content`, over this many sectors.
fn append(journal: &mut Journal<Disk>, content: u64, sectors: usize) -> Option<Lsn> {
    let mut value = content.to_be_bytes().to_vec();
    value.resize(8 + (sectors - 1) * SECTOR_BYTES, content as u8);
    let mut builder = RecordBuilder::with_capacity(value.len());
    builder.push(&RowChange {
        keyspace: Keyspace::Items,
        key: b"k",
        value: Some(&value),
    });
    journal.append(builder).unwrap().map(|(_, stamp)| stamp)
}

fn sync(journal: &mut Journal<Disk>) {
    journal.file().sync().unwrap();
    journal.synced(journal.last().sequence);
}

fn stamp(opening: u64, sequence: u64) -> Lsn {
    Lsn { opening, sequence }
}

/// A journal with records 1 to `count`, each two sectors long and synced.
fn filled(count: u64) -> Disk {
    let disk = Disk::new();
    let (mut journal, _) = replay(&disk, known(Lsn::default(), 0)).unwrap();
    for content in 1..=count {
        append(&mut journal, content, 2).unwrap();
        sync(&mut journal);
    }
    disk
}

fn offset_of(record: u64) -> u64 {
    HEADER_BYTES + (record - 1) * 2 * SECTOR_BYTES as u64
}

#[test]
fn a_journal_that_was_never_written_to_is_empty() {
    assert_eq!(
        replay(&Disk::new(), known(Lsn::default(), 0)).unwrap().1,
        []
    );
}

#[test]
fn applied_records_are_not_replayed() {
    let disk = filled(5);
    assert_eq!(replay(&disk, known(stamp(1, 2), 1)).unwrap().1, [3, 4, 5]);
    assert_eq!(replay(&disk, known(stamp(1, 5), 1)).unwrap().1, []);
}

#[test]
fn any_one_flipped_bit_of_a_record_is_corrected() {
    let records = |disk: Disk| {
        let mut records = Vec::new();
        Journal::replay(disk, HEADER, known(Lsn::default(), 1), |bytes, _| {
            records.push(bytes);
        })
        .unwrap();
        records
    };
    let written = records(filled(2));
    assert_eq!(written.len(), 2);
    for bit in (offset_of(1) * 8..offset_of(3) * 8).step_by(tried(1, 9)) {
        let disk = filled(2);
        disk.flip(bit / 8, 1 << (bit % 8));
        assert_eq!(records(disk), written, "bit {bit}");
    }
}

#[test]
fn damage_that_the_first_checksum_takes_for_one_bit_is_not_corrected() {
    let disk = filled(2);
    // The polynomial of CRC32C leaves that checksum as it is.
    for (at, bits) in (100..).zip([0xf1, 0x76, 0xec, 0x05, 0x01]) {
        disk.flip(offset_of(2) + at, bits);
    }
    disk.flip(offset_of(2) + 200, 1);
    assert_eq!(replay(&disk, known(Lsn::default(), 1)).unwrap().1, [1]);
}

#[test]
fn a_damaged_last_record_is_the_end() {
    for byte in [0, 30, 60, SECTOR_BYTES as u64 + 3] {
        let disk = filled(5);
        disk.damage(offset_of(5) + byte);
        let (journal, replayed) = replay(&disk, known(Lsn::default(), 1)).unwrap();
        assert_eq!((replayed, journal.next()), (vec![1, 2, 3, 4], stamp(2, 5)));
    }
}

#[test]
fn a_damaged_record_followed_by_others_is_refused_with_its_offset() {
    for damaged in [1, 3, 4] {
        let disk = filled(5);
        disk.damage(offset_of(damaged) + 60);
        let error = replay(&disk, known(Lsn::default(), 1)).unwrap_err();
        let ReplayError::Gap(JournalGap::Damaged {
            missing,
            expected_at,
            later,
            later_at,
        }) = error
        else {
            panic!("{error}")
        };
        assert_eq!(
            (missing, later, later_at),
            (damaged, damaged + 1, offset_of(damaged + 1))
        );
        assert_eq!(
            expected_at,
            if damaged == 1 { 0 } else { offset_of(damaged) }
        );
    }
}

#[test]
fn records_that_were_not_durable_may_follow_a_missing_one() {
    let disk = filled(2);
    let (mut journal, _) = replay(&disk, known(Lsn::default(), 1)).unwrap();
    (3..=5).for_each(|content| _ = append(&mut journal, content, 2).unwrap());
    // The sectors of record 3 are lost, those of 4 and 5 are not.
    let mut sector = 0;
    let disk = disk.crash(|| {
        sector += 1;
        sector > 2
    });
    let (mut journal, replayed) = replay(&disk, known(Lsn::default(), 2)).unwrap();
    assert_eq!(replayed, [1, 2]);
    // The next one takes the place of record 3. What is left of 4 and 5 does not follow it.
    append(&mut journal, 33, 2).unwrap();
    sync(&mut journal);
    let (_, replayed) = replay(&disk, known(Lsn::default(), 3)).unwrap();
    assert_eq!(replayed, [1, 2, 33]);
    let (_, replayed) = replay(&disk, known(stamp(3, 3), 4)).unwrap();
    assert_eq!(replayed, []);
}

#[test]
fn a_tree_that_is_older_than_its_journal_is_refused() {
    let disk = filled(6);
    let (mut journal, _) = replay(&disk, known(stamp(1, 6), 1)).unwrap();
    (7..=12).for_each(|content| {
        append(&mut journal, content, 2).unwrap();
        sync(&mut journal);
        journal.release(journal.head());
    });
    let error = replay(&disk, known(stamp(1, 2), 1)).unwrap_err();
    assert!(
        matches!(
            error,
            ReplayError::Gap(JournalGap::Damaged { missing: 3, .. })
        ),
        "{error}"
    );
}

#[test]
fn a_journal_that_is_older_than_its_tree_is_refused() {
    let disk = filled(3);
    let known = ReplayStart {
        applied: stamp(1, 2),
        written: 5,
        openings: 1,
    };
    let error = replay(&disk, known).unwrap_err();
    let expected = JournalGap::Older {
        missing: 4,
        expected_at: offset_of(4),
        written: 5,
    };
    assert!(
        matches!(error, ReplayError::Gap(gap) if gap == expected),
        "{error}"
    );
}

#[test]
fn records_of_another_environment_are_not_seen() {
    let disk = filled(5);
    assert_eq!(
        scan(&disk, HEADER.environment, CAPACITY)
            .unwrap()
            .records
            .len(),
        5
    );
    assert_eq!(
        scan(&disk, HEADER.environment + 1, CAPACITY)
            .unwrap()
            .records,
        []
    );
}

/// A disk with a block that cannot be read, or written in part, until all of it is overwritten.
#[derive(Debug)]
struct BadBlock {
    disk: Disk,
    block: Mutex<Range<u64>>,
    confirmed: Lsn,
}

impl BadBlock {
    fn check(&self, offset: u64, bytes: usize) -> io::Result<()> {
        let block = self.block.lock().unwrap();
        if block.start < offset + bytes as u64 && offset < block.end {
            return Err(rustix::io::Errno::IO.into());
        }
        Ok(())
    }
}

impl JournalFile for BadBlock {
    fn read_at(&self, bytes: &mut [u8], offset: u64) -> io::Result<()> {
        self.check(offset, bytes.len())?;
        self.disk.read_at(bytes, offset)
    }

    fn write_at(&self, bytes: &[u8], offset: u64) -> io::Result<()> {
        let mut block = self.block.lock().unwrap();
        if offset <= block.start && block.end <= offset + bytes.len() as u64 {
            *block = 0..0;
        }
        drop(block);
        self.check(offset, bytes.len())?;
        self.disk.write_at(bytes, offset)
    }

    fn sync(&self) -> io::Result<()> {
        self.disk.sync()
    }

    fn confirmed(&self) -> Option<Lsn> {
        Some(self.confirmed)
    }
}

/// Each block has room for eight sectors. A power cut may have lost any of the confirmations.
#[test]
fn an_unreadable_block_never_hides_a_record_and_is_harmless_after_a_clean_stop() {
    for sectors in 1..=3 {
        let disk = Disk::new();
        let (mut journal, _) = replay(&disk, known(Lsn::default(), 0)).unwrap();
        for records in 1..=24 {
            // The tree lacks up to two records, and the ring wraps around.
            let before = journal.head();
            append(&mut journal, records, sectors).unwrap();
            sync(&mut journal);
            journal.release(before);

            for (applied, confirmed) in [
                (records.saturating_sub(2), stamp(1, 0)),
                (records - 1, stamp(1, 0)),
                (records - 1, stamp(1, records)),
                (records, stamp(2, records)),
            ] {
                for start in [HEADER_BYTES, HEADER_BYTES + BLOCK_BYTES] {
                    let file = BadBlock {
                        disk: disk.crash(|| true),
                        block: Mutex::new(start..start + BLOCK_BYTES),
                        confirmed,
                    };
                    match Journal::replay(file, HEADER, known(stamp(1, applied), 1), |_, _| {}) {
                        Ok(journal) => {
                            assert_eq!(journal.last().sequence, records);
                            journal.file().write_at(&[1; SECTOR_BYTES], start).unwrap();
                        }
                        Err(ReplayError::Gap(_)) if applied < records => {}
                        Err(error) => panic!("{error}"),
                    }
                }
            }
        }
    }
}

#[test]
fn an_unreadable_block_beyond_the_end_is_harmless_after_a_crash() {
    let start = HEADER_BYTES + BLOCK_BYTES;
    let file = BadBlock {
        disk: filled(3),
        block: Mutex::new(start..start + BLOCK_BYTES),
        confirmed: Lsn::default(),
    };
    let journal = Journal::replay(file, HEADER, known(Lsn::default(), 1), |_, _| {}).unwrap();
    assert_eq!(journal.last().sequence, 3);
}

/// An operation on a journal.
#[derive(Clone, Debug)]
enum Step {
    Append {
        sectors: usize,
    },
    Sync,
    /// A checkpoint applies this many synced records.
    Apply {
        records: u64,
    },
    /// The machine stops. Unsynced sectors survive if their bit is set.
    Crash {
        kept: u64,
    },
}

fn step() -> impl Strategy<Value = Step> {
    prop_oneof![
        4 => (1..5usize).prop_map(|sectors| Step::Append { sectors }),
        3 => Just(Step::Sync),
        2 => (1..4u64).prop_map(|records| Step::Apply { records }),
        1 => any::<u64>().prop_map(|kept| Step::Crash { kept }),
    ]
}

proptest! {
    /// Every synced record is replayed in order, followed by a prefix of the others.
    #[test]
    fn every_synced_record_survives_any_crash(steps in prop::collection::vec(step(), 1..60)) {
        let mut disk = Disk::new();
        let (mut journal, _) = replay(&disk, known(Lsn::default(), 0)).unwrap();
        let mut openings = 1;
        let mut contents = 0;
        // For each record that the tree lacks: its stamp, its content, and the head after it.
        let mut live: Vec<(Lsn, u64, u64)> = Vec::new();
        let mut applied = Lsn::default();
        let mut synced = 0;
        for step in steps {
            match step {
                Step::Append { sectors } => {
                    contents += 1;
                    if let Some(stamp) = append(&mut journal, contents, sectors) {
                        live.push((stamp, contents, journal.head()));
                    }
                }
                Step::Sync => {
                    sync(&mut journal);
                    synced = live.len();
                }
                Step::Apply { records } => {
                    let records = synced.min(records as usize);
                    if let Some((last, _, head)) = live.drain(..records).next_back() {
                        applied = last;
                        journal.release(head);
                    }
                    synced -= records;
                }
                Step::Crash { mut kept } => {
                    disk = disk.crash(|| {
                        kept = kept.rotate_left(1);
                        kept & 1 == 1
                    });
                    let (again, replayed) = replay(&disk, known(applied, openings)).unwrap();
                    openings += 1;
                    let contents: Vec<u64> = live.iter().map(|(_, content, _)| *content).collect();
                    prop_assert!(replayed.len() >= synced && contents.starts_with(&replayed), "{replayed:?} of {contents:?}");
                    live.truncate(replayed.len());
                    synced = live.len();
                    journal = again;
                    // Positions restart with the new ring.
                    let mut ends = Vec::new();
                    let found = scan(&disk, HEADER.environment, CAPACITY).unwrap().records;
                    for (stamp, _, _) in &live {
                        let at = found.iter().find(|found| found.head.stamp == *stamp).unwrap();
                        ends.push(at.end() - HEADER_BYTES);
                    }
                    let mut round = 0;
                    let mut before = 0;
                    for (record, end) in live.iter_mut().zip(ends) {
                        round += if end < before { CAPACITY } else { 0 };
                        before = end;
                        record.2 = round + end;
                    }
                }
            }
        }
    }
}

/// An intact record of no rows, whose offset is unique.
fn intact(opening: u64, sequence: u64, durable: u64) -> IntactRecord {
    let head = RecordHead {
        environment: 0,
        stamp: stamp(opening, sequence),
        durable,
        rows_bytes: 0,
    };
    IntactRecord {
        head,
        offset: (opening * 10 + sequence) * SECTOR_BYTES as u64,
    }
}

#[test]
fn of_two_records_with_one_sequence_the_later_opening_counts_unless_the_tree_has_applied_the_other()
{
    let chain = |found: &[(u64, u64)], applied| {
        let found = found
            .iter()
            .map(|(opening, sequence)| intact(*opening, *sequence, 0))
            .collect();
        let chain = follow(found, applied, 0).unwrap();
        chain
            .iter()
            .map(|record| (record.head.stamp.opening, record.head.stamp.sequence))
            .collect::<Vec<_>>()
    };
    assert_eq!(
        chain(&[(1, 1), (1, 2), (2, 2), (1, 3)], stamp(0, 0)),
        [(1, 1), (2, 2)]
    );
    assert_eq!(chain(&[(1, 1), (2, 1), (1, 2)], stamp(1, 1)), [(1, 2)]);
}

#[test]
fn a_gap_right_after_the_applied_record_is_reported_at_its_end() {
    let applied = intact(1, 1, 0);
    let later = intact(1, 3, 2);
    let gap = follow(vec![applied, later], applied.head.stamp, 1).unwrap_err();
    assert!(
        matches!(gap, JournalGap::Damaged { missing: 2, expected_at, .. } if expected_at == applied.end())
    );
}
