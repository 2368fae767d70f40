//! The output file of an export, and the temporary files that allow an interrupted export to
//! resume.
//!
//! ```text
//! NAME.partial.run   the source, run id and start time; locked while an export runs
//! NAME.partial       the items so far, in the lossless format, which has the keys to resume from
//! NAME.partial.out   with --format, the records converted from NAME.partial at the end
//! NAME               renamed from NAME.partial or NAME.partial.out; the rest are then removed
//! ```

use std::fs::{self, File, OpenOptions, TryLockError};
use std::io::{self, BufRead, BufReader, BufWriter, Read, Seek, SeekFrom, Write};
use std::path::{Path, PathBuf};

use serde::{Deserialize, Serialize};

use super::conversion::Conversion;
use super::target;
use crate::failure::Failure;
use crate::output::{Line, count};
use crate::terminal::Terminal;

/// The server, bucket and selection of items that an export reads. An interrupted export can only
/// be resumed with an equal `ExportSource`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct ExportSource {
    pub(super) endpoint: String,
    pub(super) bucket: String,
    /// The requested partition keys, sorted. Empty if the export is not limited to named
    /// partitions.
    pub(super) partitions: Vec<String>,
    pub(super) prefix: Option<String>,
    pub(super) tombstones: bool,
}

/// The content of `NAME.partial.run`: the random id, start time and source of an export. These stay
/// the same when the export is resumed.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
struct Run {
    run: String,
    started: String,
    #[serde(flatten)]
    subject: ExportSource,
}

/// What an export does with the files of an interrupted export.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Interrupted {
    /// Start over if the source is the same, and otherwise fail.
    DiscardSame,
    /// Start over in any case.
    DiscardAny,
    /// Keep the completed partitions if the source is the same, and otherwise fail.
    Resume,
}

#[derive(Debug)]
pub(super) struct ExportFile {
    path: PathBuf,
    partial: PathBuf,
    run_path: PathBuf,
    run: Run,
    /// The open `NAME.partial.run`. Its file lock prevents a second export from using the same
    /// files.
    _run_file: File,
    lines: BufWriter<File>,
    /// The number of lines that are kept from interrupted attempts.
    pub(super) lines_before: u64,
    /// The partition in which the interrupted attempt stopped. The export resumes with its first item.
    pub(super) start: Option<String>,
}

impl ExportFile {
    /// Opens the temporary files for an export to `path`, and takes the export's file lock.
    ///
    /// Fails if another export holds the lock, or if `interrupted` does not allow to discard the
    /// files of an export with a different source.
    pub(super) fn open(
        path: &Path,
        subject: ExportSource,
        interrupted: Interrupted,
    ) -> Result<Self, Failure> {
        let path = target::resolve(path)?;
        let partial = path.with_added_extension("partial");
        let run_path = partial.with_added_extension("run");
        let doing = |path: &Path| Failure::io(format!("write {}", path.display()));
        let mut run_file = lock(&run_path)?;

        let has_lines = fs::metadata(&partial).is_ok_and(|partial| partial.len() > 0);
        let mut earlier = None;
        if has_lines && interrupted != Interrupted::DiscardAny {
            let run = same_run(&mut run_file, &partial, &subject).inspect_err(|_| {
                // If the run file is empty, `lock` has just created it, so do not leave it behind.
                if run_file.metadata().is_ok_and(|file| file.len() == 0) {
                    let _ = fs::remove_file(&run_path);
                }
            })?;
            earlier = Some(run);
        }

        let run = match earlier {
            Some(run) if interrupted == Interrupted::Resume => run,
            _ => {
                remove(&partial).map_err(doing(&partial))?;
                new_run(&mut run_file, subject).map_err(doing(&run_path))?
            }
        };

        // The last partition of an interrupted export may be incomplete. Remove it, because adding
        // its remaining items now could split a transaction.
        let open = || -> io::Result<_> {
            let mut file = target::open_partial(&partial, &path)?;
            let kept = complete_partitions(&mut BufReader::new(&file))?;
            file.set_len(kept.bytes)?;
            file.seek(SeekFrom::Start(kept.bytes))?;
            Ok((BufWriter::new(file), kept))
        };
        let (lines, kept) = open().map_err(doing(&partial))?;

        Ok(Self {
            path,
            partial,
            run_path,
            run,
            _run_file: run_file,
            lines,
            lines_before: kept.lines,
            start: kept.next,
        })
    }

    /// Returns a notice for the user if this export resumes an interrupted export.
    pub(super) fn resumed(&self) -> Option<String> {
        let Run { run, started, .. } = &self.run;
        let items = count(self.lines_before, "item");
        (self.lines_before > 0).then(|| {
            format!("resuming the export that was started {started} (run {run}), after its {items}")
        })
    }

    pub(super) fn line(&mut self, line: &Line) -> Result<(), Failure> {
        serde_json::to_string(line)
            .map_err(io::Error::from)
            .and_then(|json| writeln!(self.lines, "{}", crate::output::text::printable_json(&json)))
            .map_err(Failure::io(format!("write {}", self.partial.display())))
    }

    /// Flushes the lines written so far to `NAME.partial`, and syncs the file to disk.
    pub(super) fn save(&mut self) -> Result<(), Failure> {
        let saved = self
            .lines
            .flush()
            .and_then(|()| self.lines.get_ref().sync_all());
        saved.map_err(Failure::io(format!("write {}", self.partial.display())))
    }

    /// Finishes the export: converts the saved lines if `conversion` is set, renames the result to
    /// its final name, and removes the temporary files.
    ///
    /// Fails instead of replacing a non-empty file with an empty export, which may be caused by a
    /// mistyped partition key.
    pub(super) fn complete(
        self,
        conversion: Option<Conversion<'_>>,
        terminal: Terminal,
    ) -> Result<(), Failure> {
        let has_content = |path: &Path| fs::metadata(path).is_ok_and(|file| file.len() > 0);
        if !has_content(&self.partial) && has_content(&self.path) {
            // There are no exported lines to resume from, so the temporary files are not needed.
            let _ = (remove(&self.partial), remove(&self.run_path));
            let path = self.path.display();
            return Err(Failure::other(format!(
                "no item was found, so {path} is kept: check the keys, or remove the file"
            )));
        }

        let mut finished = self.partial.clone();
        if let Some(conversion) = conversion {
            finished.add_extension("out");
            self.convert(conversion, &finished, terminal)
                .inspect_err(|_| _ = remove(&finished))?;
        }

        let rename = || -> io::Result<()> {
            target::replace(&finished, &self.path)?;
            sync_directory_of(&self.path)?;
            remove(&self.partial)?;
            remove(&self.run_path)
        };
        rename().map_err(Failure::io(format!("write {}", self.path.display())))
    }

    /// Converts the lines in `NAME.partial` to records, writes them to `path`, and syncs that file
    /// to disk.
    fn convert(
        &self,
        mut conversion: Conversion<'_>,
        path: &Path,
        terminal: Terminal,
    ) -> Result<(), Failure> {
        let reading = || Failure::io(format!("read {}", self.partial.display()));
        let writing = || Failure::io(format!("write {}", path.display()));
        let lines = BufReader::new(File::open(&self.partial).map_err(reading())?);
        remove(path).map_err(writing())?;
        let mut out = BufWriter::new(target::open_partial(path, &self.path).map_err(writing())?);

        for line in serde_json::Deserializer::from_reader(lines).into_iter::<Line>() {
            let line = line.map_err(|error| reading()(error.into()))?;
            conversion.write(&line, &mut out)?;
        }
        conversion.finish(&mut out, terminal)?;
        out.flush()
            .and_then(|()| out.get_ref().sync_all())
            .map_err(writing())
    }
}

/// Opens or creates the run file (`NAME.partial.run`) at `path`, and locks it exclusively. Fails if
/// another export holds the lock.
fn lock(path: &Path) -> Result<File, Failure> {
    let doing = || Failure::io(format!("write {}", path.display()));
    loop {
        let mut options = OpenOptions::new();
        let file = options
            .read(true)
            .write(true)
            .create(true)
            .truncate(false)
            .open(path)
            .map_err(doing())?;

        match file.try_lock() {
            // Another export has finished and removed the file since it was opened here, so create
            // it again.
            Ok(()) if !path.exists() => {}
            Ok(()) => return Ok(file),
            Err(TryLockError::WouldBlock) => {
                let message = format!(
                    "another export is writing {}: wait for its end",
                    path.display()
                );
                return Err(Failure::other(message));
            }
            Err(TryLockError::Error(error)) => return Err(doing()(error)),
        }
    }
}

/// Reads the description of the interrupted export from the run file `file`. Fails if the
/// description is invalid, or if its source and selection differ from `subject`.
fn same_run(file: &mut File, partial: &Path, subject: &ExportSource) -> Result<Run, Failure> {
    let mut text = String::new();
    file.read_to_string(&mut text).map_err(Failure::io(
        "read the description of the interrupted export",
    ))?;
    let ways = "finish that export with its original command, or discard it with --restart";
    let partial = partial.display();
    match serde_json::from_str::<Run>(&text) {
        Ok(run) if run.subject == *subject => Ok(run),
        Ok(run) => Err(Failure::usage(format!(
            "{partial} is an interrupted export of {}, and this one is of {}: {ways}",
            run.subject.describe(),
            subject.describe()
        ))),
        Err(_) => Err(Failure::usage(format!(
            "{partial} does not say which export it belongs to: discard it with --restart, or \
             choose another file"
        ))),
    }
}

fn new_run(file: &mut File, subject: ExportSource) -> io::Result<Run> {
    let run = Run {
        run: format!("{:08x}", rand::random::<u32>()),
        started: jiff::Timestamp::now()
            .strftime("%a, %d %b %Y %H:%M:%S GMT")
            .to_string(),
        subject,
    };
    file.set_len(0)?;
    file.rewind()?;
    serde_json::to_writer(&mut *file, &run)?;
    file.write_all(b"\n")?;
    file.sync_all()?;
    Ok(run)
}

impl ExportSource {
    fn describe(&self) -> String {
        let choice = match (&self.prefix, self.partitions.as_slice()) {
            (Some(prefix), _) => format!(", partitions with the prefix {prefix:?}"),
            (None, []) => String::new(),
            (None, partitions) => format!(", partitions {}", partitions.join(", ")),
        };
        let tombstones = if self.tombstones {
            ", with tombstones"
        } else {
            ""
        };
        format!(
            "bucket {} at {}{choice}{tombstones}",
            self.bucket, self.endpoint
        )
    }
}

fn remove(path: &Path) -> io::Result<()> {
    match fs::remove_file(path) {
        Err(error) if error.kind() != io::ErrorKind::NotFound => Err(error),
        _ => Ok(()),
    }
}

/// Syncs the directory that contains `path`, which makes a rename durable. Does nothing on systems
/// other than Unix.
fn sync_directory_of(path: &Path) -> io::Result<()> {
    let directory = path
        .parent()
        .filter(|directory| !directory.as_os_str().is_empty());
    if cfg!(unix) {
        File::open(directory.unwrap_or(Path::new(".")))?.sync_all()
    } else {
        Ok(())
    }
}

/// The start of an interrupted export's file that contains only complete partitions: its length in
/// bytes and in lines, and the key of the partition that follows.
#[derive(Debug, Default, PartialEq, Eq)]
struct IntactPart {
    bytes: u64,
    lines: u64,
    next: Option<String>,
}

/// Reads an interrupted export up to the first damaged line, and returns the extent of the
/// partitions before the last one. A line is damaged if it cannot be parsed as an item.
fn complete_partitions(reader: &mut dyn BufRead) -> io::Result<IntactPart> {
    let mut text = Vec::new();
    let mut intact = IntactPart::default();
    let mut bytes = 0;
    for lines in 0.. {
        text.clear();
        reader.read_until(b'\n', &mut text)?;
        let Ok(Line { pk, .. }) = serde_json::from_slice(&text) else {
            break;
        };
        if intact.next.as_ref() != Some(&pk) {
            let next = Some(pk);
            intact = IntactPart { bytes, lines, next };
        }
        bytes += text.len() as u64;
    }
    Ok(intact)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_truncated_export_resumes_with_the_first_item_of_its_last_partition() {
        assert_eq!(
            complete_partitions(&mut io::empty()).unwrap(),
            IntactPart::default()
        );
        let line = |pk| format!("{{\"pk\":\"{pk}\",\"sk\":\"a\",\"v\":[null]}}\n");
        let file = ["p", "p", "q", "q"].map(line).concat() + "{\"pk\":\"r\",\"sk\":";
        assert_eq!(
            complete_partitions(&mut file.as_bytes()).unwrap(),
            IntactPart {
                bytes: 2 * line("p").len() as u64,
                lines: 2,
                next: Some("q".into())
            }
        );
    }
}
