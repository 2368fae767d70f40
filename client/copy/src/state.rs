//! Stores the state records of one pair of buckets on disk. Records are only read and written in
//! key order, so memory use does not grow with their number.
//!
//! ```text
//! lock         locked by the running copy
//! records-v1   a line [[pk, sk], record] for each item, in key order, and a last line null
//! journal-v1   a line [number, [[[pk, sk], record], …]] for each batch of the last walk
//! ```
//!
//! Before a batch is written to the target, its records are appended to the journal with the
//! intended writes. Afterwards the updated records are appended under the same batch number. Each
//! line is synced, so a crash can leave only the last line incomplete. The next walk starts by
//! merging the journal into the records file, which is idempotent.

use std::fs::{self, DirBuilder, File, TryLockError};
use std::io::{self, BufRead, BufReader, BufWriter, ErrorKind, Write};
use std::path::{Path, PathBuf};

use serde::Serialize;
use serde::de::DeserializeOwned;

use crate::decision::Record;
use crate::error::CopyError;

/// A partition key and a sort key.
pub(crate) type Key = (String, String);
pub(crate) type Row = (Key, Record);

const RECORDS: &str = "records-v1";
const JOURNAL: &str = "journal-v1";

/// The state directory of one pair of buckets. The directory is locked against other copies while
/// this value exists.
pub(crate) struct State {
    folder: PathBuf,
    _lock: File,
}

/// A cursor that reads the records file in key order.
#[derive(Default)]
pub(crate) struct Records {
    file: Option<BufReader<File>>,
    next: Option<Row>,
}

impl State {
    pub(crate) fn open(folder: PathBuf) -> Result<Self, CopyError> {
        let mut builder = DirBuilder::new();
        // Only the owner gets access, because the records contain the keys of the items.
        #[cfg(unix)]
        std::os::unix::fs::DirBuilderExt::mode(&mut builder, 0o700);
        let lock = builder
            .recursive(true)
            .create(&folder)
            .and_then(|()| File::create(folder.join("lock")));
        match lock
            .map_err(TryLockError::Error)
            .and_then(|lock| lock.try_lock().map(|()| lock))
        {
            Ok(_lock) => Ok(Self { folder, _lock }),
            Err(TryLockError::WouldBlock) => Err(CopyError::Busy),
            Err(TryLockError::Error(error)) => Err(CopyError::State(folder, error)),
        }
    }

    pub(crate) fn folder(&self) -> &Path {
        &self.folder
    }

    /// Returns a closure for `map_err` that wraps an I/O error in a [`CopyError::State`] for this
    /// directory.
    pub(crate) fn failed(&self) -> impl Fn(io::Error) -> CopyError {
        |error| CopyError::State(self.folder.clone(), error)
    }

    /// Prepares the state for a new walk: merges the previous walk's journal into the records file,
    /// and starts an empty journal. Returns a cursor over the records.
    pub(crate) fn begin(&self) -> io::Result<Records> {
        if let Some(mut journal) = open_if_present(&self.folder.join(JOURNAL))?
            && !journal.fill_buf()?.is_empty()
        {
            self.fold(journal)?;
        }
        File::create(self.folder.join(JOURNAL))?.sync_all()?;
        self.sync_folder()?;
        Records::open(&self.folder.join(RECORDS))
    }

    /// Appends the records of batch `number` to the journal, and syncs the file.
    ///
    /// The keys in `rows` must be in ascending order, and greater than the keys of all batches with
    /// lower numbers. An empty record deletes the stored record for its key.
    pub(crate) fn journal(&self, number: u64, rows: &[Row]) -> io::Result<()> {
        let mut file = BufWriter::new(
            File::options()
                .append(true)
                .open(self.folder.join(JOURNAL))?,
        );
        write_line(&mut file, &(number, rows))?;
        file.into_inner()?.sync_data()
    }

    fn fold(&self, mut journal: BufReader<File>) -> io::Result<()> {
        let path = self.folder.join(RECORDS);
        let draft = self.folder.join("draft");
        let mut old = Records::open(&path)?;
        let mut new = BufWriter::new(File::create(&draft)?);

        let mut next = read_batch(&mut journal)?;
        while let Some((number, rows)) = next {
            next = read_batch(&mut journal)?;
            // If the next journal entry has the same batch number, it supersedes this entry.
            if next
                .as_ref()
                .is_some_and(|(following, _)| *following == number)
            {
                continue;
            }

            // Merge by key. A journal row replaces the old record, and a row with an empty record
            // deletes it.
            for row in rows {
                while let Some(earlier) = old.next_if(|key| *key < row.0)? {
                    write_line(&mut new, &earlier)?;
                }
                old.next_if(|key| *key == row.0)?;
                if row.1 != Record::default() {
                    write_line(&mut new, &row)?;
                }
            }
        }
        while let Some(later) = old.next_if(|_| true)? {
            write_line(&mut new, &later)?;
        }

        write_line(&mut new, &None::<Row>)?;
        new.into_inner()?.sync_all()?;

        // Close the old file first, because some file systems on Windows cannot replace an open
        // file.
        drop(old);
        fs::rename(draft, path)?;
        self.sync_folder()
    }

    fn sync_folder(&self) -> io::Result<()> {
        if cfg!(unix) {
            File::open(&self.folder)?.sync_all()
        } else {
            Ok(())
        }
    }
}

impl Records {
    fn open(path: &Path) -> io::Result<Self> {
        let Some(mut file) = open_if_present(path)? else {
            return Ok(Self::default());
        };
        Ok(Self {
            next: read_line(&mut file)?,
            file: Some(file),
        })
    }

    pub(crate) fn peek(&self) -> Option<&Key> {
        self.next.as_ref().map(|(key, _)| key)
    }

    pub(crate) fn next_if(
        &mut self,
        is_wanted: impl FnOnce(&Key) -> bool,
    ) -> io::Result<Option<Row>> {
        let (Some(file), Some(row)) =
            (&mut self.file, self.next.take_if(|(key, _)| is_wanted(key)))
        else {
            return Ok(None);
        };
        self.next = read_line(file)?;
        if self.peek().is_some_and(|next| *next <= row.0) {
            Err(damaged())
        } else {
            Ok(Some(row))
        }
    }
}

fn open_if_present(path: &Path) -> io::Result<Option<BufReader<File>>> {
    match File::open(path) {
        Err(error) if error.kind() == ErrorKind::NotFound => Ok(None),
        file => Ok(Some(BufReader::new(file?))),
    }
}

/// Reads the next batch number and its rows from the journal. Returns `None` at the end of the
/// journal, or if a crash left the last line incomplete.
fn read_batch(journal: &mut BufReader<File>) -> io::Result<Option<(u64, Vec<Row>)>> {
    match read_line(journal) {
        Err(error) if error.kind() == ErrorKind::InvalidData && journal.fill_buf()?.is_empty() => {
            Ok(None)
        }
        batch => batch.map(Some),
    }
}

fn read_line<T: DeserializeOwned>(file: &mut BufReader<File>) -> io::Result<T> {
    let mut line = Vec::new();
    file.read_until(b'\n', &mut line)?;
    serde_json::from_slice(&line).map_err(|_| damaged())
}

fn write_line(file: &mut BufWriter<File>, value: &impl Serialize) -> io::Result<()> {
    serde_json::to_writer(&mut *file, value)?;
    file.write_all(b"\n")
}

fn damaged() -> io::Error {
    io::Error::new(
        ErrorKind::InvalidData,
        "the records are damaged; remove the directory to continue without them",
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    const GOLDEN: &str = concat!(
        r#"[["p","a"],{"base":{"content":340282366920938463463374607431768211455,"versions":[2,null]},"#,
        r#""intent":{"bucket":3,"content":null,"source_version":4,"at_s":5},"replaced":[6,null]}]"#
    );

    fn row(sk: &str) -> Row {
        (
            ("p".into(), sk.into()),
            serde_json::from_str::<Row>(GOLDEN).unwrap().1,
        )
    }

    fn sort_keys(state: &State) -> io::Result<String> {
        let mut records = state.begin()?;
        std::iter::from_fn(|| records.next_if(|_| true).transpose())
            .map(|row| Ok(row?.0.1))
            .collect()
    }

    fn state_of(rows: &[Row]) -> (tempfile::TempDir, State) {
        let folder = tempfile::tempdir().unwrap();
        let state = State::open(folder.path().into()).unwrap();
        state.begin().unwrap();
        state.journal(0, rows).unwrap();
        state.begin().unwrap();
        (folder, state)
    }

    #[test]
    fn a_journal_that_is_torn_anywhere_yields_its_whole_batches() {
        let (folder, state) = state_of(&[row("b"), row("d"), row("f")]);
        state.journal(0, &[row("a"), row("b")]).unwrap();
        state
            .journal(0, &[row("a"), (row("b").0, Record::default())])
            .unwrap();
        state.journal(1, &[row("e")]).unwrap();
        let [records, journal] =
            [RECORDS, JOURNAL].map(|name| fs::read(folder.path().join(name)).unwrap());
        let mut seen = Vec::new();
        for length in (0..=journal.len()).rev().step_by(23) {
            fs::write(folder.path().join(RECORDS), &records).unwrap();
            fs::write(folder.path().join(JOURNAL), &journal[..length]).unwrap();
            seen.push(sort_keys(&state).unwrap());
        }
        seen.dedup();
        assert_eq!(seen, ["adef", "adf", "abdf", "bdf"]);
    }

    #[test]
    fn records_keep_their_format_and_damage_is_an_error() {
        let (folder, state) = state_of(&[row("a")]);
        let path = folder.path().join(RECORDS);
        assert_eq!(
            fs::read_to_string(&path).unwrap(),
            format!("{GOLDEN}\nnull\n")
        );
        for damaged in [
            String::new(),
            format!("{GOLDEN}\n"),
            format!("{GOLDEN}\n{GOLDEN}\nnull\n"),
        ] {
            fs::write(&path, damaged).unwrap();
            assert_eq!(
                sort_keys(&state).unwrap_err().kind(),
                ErrorKind::InvalidData
            );
        }
    }

    #[test]
    fn two_copies_never_share_the_records() {
        let (folder, _state) = state_of(&[]);
        assert!(matches!(
            State::open(folder.path().into()),
            Err(CopyError::Busy)
        ));
    }
}
