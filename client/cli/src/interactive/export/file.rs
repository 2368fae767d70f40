//! The output file of an export, and the partial files that allow resuming it.
//!
//! ```text
//! NAME.partial.run   the source, run id and start time; locked while an export runs
//! NAME.partial       the lines so far, in the lossless form, which has the keys to resume from
//! NAME.partial.out   with --format, the records that are made of these lines at the end
//! NAME               renamed from the last of these; the others are removed after that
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

/// The source and selection of an export. An export can resume another one only if they are equal.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct ExportSource {
    pub(super) endpoint: String,
    pub(super) bucket: String,
    /// Sorted; empty means all partitions.
    pub(super) partitions: Vec<String>,
    pub(super) prefix: Option<String>,
    pub(super) tombstones: bool,
}

/// Identifies one export across its interruptions.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
struct Run {
    run: String,
    started: String,
    #[serde(flatten)]
    subject: ExportSource,
}

#[derive(Debug)]
pub(super) struct ExportFile {
    path: PathBuf,
    partial: PathBuf,
    run_path: PathBuf,
    run: Run,
    /// Its lock keeps a second export from using the same files.
    _run_file: File,
    lines: BufWriter<File>,
    /// How many lines earlier attempts have written.
    pub(super) lines_before: u64,
    /// The last line that earlier attempts wrote.
    pub(super) last: Option<Line>,
}

impl ExportFile {
    /// Starts an export, or resumes an interrupted one.
    pub(super) fn open(
        path: &Path,
        subject: ExportSource,
        is_restart: bool,
    ) -> Result<Self, Failure> {
        let path = target::resolve(path)?;
        let partial = path.with_added_extension("partial");
        let run_path = partial.with_added_extension("run");
        let doing = |path: &Path| Failure::io(format!("write {}", path.display()));
        let mut run_file = lock(&run_path)?;
        if is_restart {
            remove(&partial).map_err(doing(&partial))?;
        }

        let has_lines = fs::metadata(&partial).is_ok_and(|partial| partial.len() > 0);
        let run = if has_lines {
            same_run(&mut run_file, &partial, &subject).inspect_err(|_| {
                // A run file that was just created does not describe any existing lines.
                if run_file.metadata().is_ok_and(|file| file.len() == 0) {
                    let _ = fs::remove_file(&run_path);
                }
            })?
        } else {
            new_run(&mut run_file, subject).map_err(doing(&run_path))?
        };

        // An interrupted export may have left half a line, which is cut off.
        let open = || -> io::Result<_> {
            let mut file = target::open_partial(&partial, &path)?;
            let kept = complete_lines(&mut BufReader::new(&file))?;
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
            last: kept.last,
        })
    }

    /// A notice for the user if this export resumes an earlier one.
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

    /// Makes the lines written so far durable.
    pub(super) fn save(&mut self) -> Result<(), Failure> {
        let saved = self
            .lines
            .flush()
            .and_then(|()| self.lines.get_ref().sync_all());
        saved.map_err(Failure::io(format!("write {}", self.partial.display())))
    }

    /// Renames the saved file to its final name. An export without items, as of a mistyped
    /// partition, replaces no content.
    pub(super) fn complete(
        self,
        conversion: Option<Conversion<'_>>,
        terminal: Terminal,
    ) -> Result<(), Failure> {
        let has_content = |path: &Path| fs::metadata(path).is_ok_and(|file| file.len() > 0);
        if !has_content(&self.partial) && has_content(&self.path) {
            // Neither holds anything.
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

    /// Writes the saved lines to `path` as records, durably.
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
            conversion.write(&line, &mut out).inspect_err(|_| {
                terminal.remark("The items that were read are kept. --restart reads them again.");
            })?;
        }
        conversion.finish(&mut out, terminal)?;
        out.flush()
            .and_then(|()| out.get_ref().sync_all())
            .map_err(writing())
    }
}

/// Opens the file of the run and locks it.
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
            // An export that finished meanwhile has removed the file.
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

/// The run that wrote the existing lines, if it has the same source and selection.
fn same_run(file: &mut File, partial: &Path, subject: &ExportSource) -> Result<Run, Failure> {
    let mut text = String::new();
    file.read_to_string(&mut text)
        .map_err(Failure::io("read what an interrupted export is of"))?;
    let ways = "finish that one with its own command, or drop it with --restart";
    let partial = partial.display();
    match serde_json::from_str::<Run>(&text) {
        Ok(run) if run.subject == *subject => Ok(run),
        Ok(run) => Err(Failure::usage(format!(
            "{partial} is an interrupted export of {}, and this one is of {}: {ways}",
            run.subject.describe(),
            subject.describe()
        ))),
        Err(_) => Err(Failure::usage(format!(
            "{partial} does not say which export it is of: drop it with --restart, or choose another file"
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

/// A rename is durable only once its directory is synced.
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

/// The intact part of an interrupted export.
#[derive(Debug, Default, PartialEq, Eq)]
struct IntactPart {
    bytes: u64,
    lines: u64,
    last: Option<Line>,
}

/// Reads up to the first truncated line: one that does not end in a line feed or is not an item.
fn complete_lines(reader: &mut dyn BufRead) -> io::Result<IntactPart> {
    let mut text = Vec::new();
    let mut whole = IntactPart::default();
    loop {
        text.clear();
        let read = reader.read_until(b'\n', &mut text)?;
        if text.last() != Some(&b'\n') {
            return Ok(whole);
        }
        let Ok(line) = serde_json::from_slice(&text) else {
            return Ok(whole);
        };
        whole = IntactPart {
            bytes: whole.bytes + read as u64,
            lines: whole.lines + 1,
            last: Some(line),
        };
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_truncated_export_resumes_after_its_last_complete_line() {
        assert_eq!(
            complete_lines(&mut io::empty()).unwrap(),
            IntactPart::default()
        );
        let whole = "{\"pk\":\"p\",\"sk\":\"a\",\"v\":[null]}\n";
        let found =
            complete_lines(&mut format!("{whole}{{\"pk\":\"p\",\"sk\":").as_bytes()).unwrap();
        assert_eq!((found.bytes, found.lines), (whole.len() as u64, 1));
        assert_eq!(found.last.unwrap().sk, "a");
    }
}
