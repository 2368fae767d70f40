//! `export`: writes a bucket's items as lossless JSON lines, or as ordinary JSON, CSV or TSV
//! records.

mod catch_up;
mod conversion;
mod file;
mod partitions;
mod snapshot;
mod target;

use self::conversion::{Conversion, RecordOptions};
use self::file::{ExportFile, ExportSource, Interrupted};
use self::partitions::PartitionReader;
pub(super) use self::partitions::scan;
use crate::failure::Failure;
use crate::output::{Line, count, key};
use crate::session::Session;
use crate::terminal::{self, Terminal};
use clap::Args;
use indicatif::ProgressBar;
use k2v_client::{Bucket, Entry, Item, KeyRange};
use std::path::{Path, PathBuf};

/// Export a bucket, or some partitions, as JSON, CSV or TSV
///
/// The default format is lossless. Each line is an item: {"pk":…,"sk":…,"v":[BASE64 or null,…]}, in
/// key order, with all concurrent values.
///
/// --format writes records for jq and spreadsheets instead: only the values, without expiry times.
/// An item whose value is not a single JSON object is an error. CSV and TSV have a column for every
/// field, with an empty cell for null and JSON for nested values. All formats are UTF-8.
///
/// Each partition is exported as it was at one moment, with whole transactions. A large partition
/// needs space in TMPDIR for that.
///
/// With --file NAME, the export is written to NAME.partial and renamed when it is complete.
/// NAME.partial.run records its source. After an interruption, the same command starts over, so
/// that all items are current.
///
/// An existing NAME must be a regular file, or a symbolic link to a regular file. Its permissions
/// are preserved.
#[derive(Debug, Args)]
pub(crate) struct Export {
    /// Only these partitions
    pk: Vec<String>,
    /// Only partitions whose key begins with this prefix
    #[arg(short, long, value_name = "TEXT", conflicts_with = "pk", value_parser = clap::builder::NonEmptyStringValueParser::new())]
    prefix: Option<String>,
    /// Include deleted items (only in partitions with at least one value, because K2V does not list
    /// other partitions)
    #[arg(short, long)]
    tombstones: bool,
    /// Write into this file instead of the standard output
    #[arg(short, long)]
    file: Option<PathBuf>,
    /// Continue an interrupted export. The partitions that it completed are not read again, however
    /// old they are
    #[arg(long, requires = "file", conflicts_with = "restart")]
    resume: bool,
    /// Discard an interrupted export even if it has another bucket, server or selection
    #[arg(long, requires = "file")]
    restart: bool,
    /// Read each item once, without waiting for a consistent state of its partition. The export may
    /// then contain part of a transaction
    #[arg(long)]
    no_snapshot: bool,
    #[command(flatten)]
    records: RecordOptions,
}

/// The number of bytes that [`weight`] adds for each value, so that a limit on the weight also limits
/// the number of values.
const VALUE_OVERHEAD_BYTES: usize = 32;

/// A callback that receives each exported item and writes it to the output.
type Sink<'a> = dyn FnMut(&Line) -> Result<(), Failure> + 'a;

impl Export {
    pub(crate) async fn run(self, session: &mut Session) -> Result<(), Failure> {
        if self.pk.iter().any(String::is_empty) {
            return Err(Failure::usage("a partition key is empty"));
        }
        let bucket = session.persistent_bucket()?;
        if let Some(path) = &self.file {
            return self.export_to_file(session, &bucket, path).await;
        }
        // At a terminal, the output itself shows the progress.
        let bar = match session.out.is_terminal() {
            true => ProgressBar::hidden(),
            false => self.bar(session, &bucket).await?,
        };

        let out = &mut session.out;
        let mut conversion = Conversion::new(&self.records);
        let mut sink = |line: &Line| match &mut conversion {
            Some(conversion) => conversion.write(line, &mut out.untrusted()),
            None => out.json_line(line),
        };
        let exported = self
            .export(session.terminal, &bucket, &mut sink, None, &bar)
            .await;
        bar.finish_and_clear();
        exported?;

        match conversion {
            Some(conversion) => conversion.finish(&mut out.untrusted(), session.terminal),
            None => Ok(()),
        }
    }

    async fn export_to_file(
        &self,
        session: &Session,
        bucket: &Bucket,
        path: &Path,
    ) -> Result<(), Failure> {
        let subject = ExportSource {
            endpoint: session.connection()?.endpoint.value,
            bucket: bucket.name().to_owned(),
            partitions: self.partitions(),
            prefix: self.prefix.clone(),
            tombstones: self.tombstones,
        };
        let interrupted = match (self.resume, self.restart) {
            (true, _) => Interrupted::Resume,
            (_, true) => Interrupted::DiscardAny,
            _ => Interrupted::DiscardSame,
        };
        let mut file = ExportFile::open(path, subject, interrupted)?;
        if let Some(resumed) = file.resumed() {
            session.terminal.remark(&resumed);
        }

        let bar = self.bar(session, bucket).await?;
        bar.inc(file.lines_before);
        let start = file.start.take();
        let conversion = Conversion::new(&self.records);
        let mut sink = |line: &Line| {
            // Check the conversion now, so that the export stops in the partition of an item that
            // cannot be converted, and a resumed export reads the corrected item.
            if let Some(conversion) = &conversion {
                conversion.record(line)?;
            }
            file.line(line)
        };
        let exported = self
            .export(session.terminal, bucket, &mut sink, start, &bar)
            .await;
        bar.finish_and_clear();

        // Save the lines before an error too, so that `--resume` can continue after them.
        file.save()?;
        match exported {
            Ok(exported) => {
                let total = count(file.lines_before + exported, "item");
                file.complete(conversion, session.terminal)?;
                session.terminal.remark(&format!("{total} exported"));
                Ok(())
            }
            Err(failure) => {
                if failure.is_transient() {
                    session.terminal.remark(
                        "Start the export again. With --resume, it keeps the completed partitions.",
                    );
                }
                Err(failure)
            }
        }
    }

    async fn bar(&self, session: &Session, bucket: &Bucket) -> Result<ProgressBar, Failure> {
        if self.pk.is_empty() {
            return Ok(terminal::bar(session.terminal, bucket, self.prefix.as_deref()).await?);
        }
        Ok(session.terminal.counter())
    }

    /// Returns the partition keys given as arguments, sorted and without duplicates.
    fn partitions(&self) -> Vec<String> {
        let mut keys = self.pk.clone();
        keys.sort();
        keys.dedup();
        keys
    }

    /// Passes the selected items to `sink` in key order, and returns how many were exported. A
    /// resumed export begins with the partition `start`.
    async fn export(
        &self,
        terminal: Terminal,
        bucket: &Bucket,
        sink: &mut Sink<'_>,
        start: Option<String>,
        bar: &ProgressBar,
    ) -> Result<u64, Failure> {
        let mut reader = PartitionReader {
            bucket,
            sink: &mut |line| sink(line),
            bar,
            has_tombstones: self.tombstones,
            has_receipts: self.records.is_lossless(),
            takes_snapshots: !self.no_snapshot,
            rested: None,
            exported: 0,
        };
        if self.pk.is_empty() {
            let mut range = KeyRange::all();
            range.prefix.clone_from(&self.prefix);
            range.start = start;
            reader.range(range).await?;
            return Ok(reader.exported);
        }

        let keys = self.partitions();
        for pk in keys.iter().filter(|pk| Some(*pk) >= start.as_ref()) {
            let before = reader.exported;
            reader.one(pk).await?;
            if reader.exported == before {
                bar.suspend(|| {
                    terminal.remark(&format!("the partition {} holds nothing", key(pk)));
                });
            }
        }
        Ok(reader.exported)
    }
}

/// Converts an item to a line of an export. Omits the causality token and the ETag: they are
/// useless in another bucket, and without them equal buckets give identical exports.
fn line_of(pk: &str, entry: Entry) -> Line {
    Line {
        ct: None,
        etag: None,
        ..Line::new(pk, entry)
    }
}

/// Returns the approximate size of an item with its sort key, in bytes.
fn weight(sort_key: &str, item: &Item) -> usize {
    let values = item.values.iter();
    let sizes =
        values.map(|value| VALUE_OVERHEAD_BYTES + value.data().map_or(0, bytes::Bytes::len));
    sort_key.len() + sizes.sum::<usize>()
}
