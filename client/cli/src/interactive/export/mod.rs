//! `export`: writes a bucket's items as lossless JSON lines, or as ordinary JSON, CSV or TSV
//! records.

mod conversion;
mod file;
mod target;

use self::conversion::{Conversion, RecordOptions};
use self::file::{ExportFile, ExportSource};
use crate::failure::Failure;
use crate::output::{Line, count, key};
use crate::session::Session;
use crate::terminal::{self, Terminal};
use clap::Args;
use futures_util::TryStreamExt;
use indicatif::ProgressBar;
use k2v_client::{Bucket, KeyRange};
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
/// With --file NAME, the export is written to NAME.partial and renamed when it is complete.
/// NAME.partial.run records its source. An interrupted export resumes when the same command is run
/// again. Resuming with a different bucket, server or selection is rejected, so that a file never
/// mixes two exports. Items that were exported before the interruption are not read again; use
/// --restart to start over.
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
    /// Discard an interrupted export and start over
    #[arg(long, requires = "file")]
    restart: bool,
    #[command(flatten)]
    records: RecordOptions,
}

/// A callback that receives each exported item and writes it to the output.
type Sink<'a> = dyn FnMut(&Line) -> Result<(), Failure> + 'a;

impl Export {
    pub(crate) async fn run(self, session: &mut Session) -> Result<(), Failure> {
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
        let mut file = ExportFile::open(path, subject, self.restart)?;
        if let Some(resumed) = file.resumed() {
            session.terminal.remark(&resumed);
        }

        let bar = self.bar(session, bucket).await?;
        bar.inc(file.lines_before);
        let last = file.last.take();
        let conversion = Conversion::new(&self.records);
        let mut sink = |line: &Line| {
            // Check the conversion before saving the line. An item that cannot be converted is then
            // not saved, and a resumed export reads it again after the user has corrected it.
            if let Some(conversion) = &conversion {
                conversion.record(line)?;
            }
            file.line(line)
        };
        let exported = self
            .export(session.terminal, bucket, &mut sink, last, &bar)
            .await;
        bar.finish_and_clear();

        // Save the lines before an error too, so that the next attempt resumes after them.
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
                    session
                        .terminal
                        .remark("Start the same export again: it resumes where this one stopped.");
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

    /// Passes the selected items to `sink` in key order, and returns how many were exported. To
    /// resume an interrupted export, `last` is the last item already written, and only later items
    /// are exported.
    async fn export(
        &self,
        terminal: Terminal,
        bucket: &Bucket,
        sink: &mut Sink<'_>,
        last: Option<Line>,
        bar: &ProgressBar,
    ) -> Result<u64, Failure> {
        let mut exported = 0;
        if self.pk.is_empty() {
            let mut range = KeyRange::all();
            range.prefix.clone_from(&self.prefix);
            range.start = last.as_ref().map(|line| line.pk.clone());
            let mut partitions = bucket.partitions().receipts().range(range);
            while let Some(partition) = partitions.try_next().await? {
                let pk = partition.partition_key;
                exported += self
                    .export_partition(bucket, &pk, sink, last.as_ref(), bar)
                    .await?;
            }
            return Ok(exported);
        }

        let keys = self.partitions();
        for pk in keys
            .iter()
            .filter(|pk| last.as_ref().is_none_or(|line| **pk >= line.pk))
        {
            let of_partition = self
                .export_partition(bucket, pk, sink, last.as_ref(), bar)
                .await?;
            if of_partition == 0 && last.as_ref().is_none_or(|line| line.pk != *pk) {
                bar.suspend(|| {
                    terminal.remark(&format!("the partition {} holds nothing", key(pk)));
                });
            }
            exported += of_partition;
        }
        Ok(exported)
    }

    async fn export_partition(
        &self,
        bucket: &Bucket,
        pk: &str,
        sink: &mut Sink<'_>,
        last: Option<&Line>,
        bar: &ProgressBar,
    ) -> Result<u64, Failure> {
        let mut items = bucket.items(pk);
        if self.records.is_lossless() {
            items = items.receipts();
        }
        if self.tombstones {
            items = items.tombstones();
        }
        if let Some(last) = last.filter(|line| line.pk == pk) {
            // Appending a zero byte gives the smallest key that is greater than the last exported
            // key.
            items = items.start(format!("{}\0", last.sk));
        }

        let mut exported = 0;
        while let Some(entry) = items.try_next().await? {
            // Omit causality tokens: they are useless in another bucket, and without them equal
            // buckets give identical exports.
            sink(&Line {
                ct: None,
                ..Line::new(pk, entry)
            })?;
            exported += 1;
            bar.inc(1);
        }
        Ok(exported)
    }
}
