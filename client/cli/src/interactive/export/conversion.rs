//! Converts exported items to ordinary JSON, CSV or TSV records, for `export --format`.

use crate::failure::Failure;
use crate::output::{Line, count, short_key};
use crate::records::{Record, RecordFormat, RecordWriter, WriteError};
use crate::terminal::Terminal;
use clap::Args;
use k2v_client::Value;
use std::io::Write;

#[derive(Debug, Args)]
#[command(next_help_heading = "Records")]
pub(super) struct RecordOptions {
    /// Write the values, which must be JSON objects, as records in this format
    #[arg(long, value_enum, conflicts_with = "tombstones")]
    format: Option<RecordFormat>,
    /// Add the partition key to each record, as this field
    #[arg(long, value_name = "FIELD", requires = "format")]
    pk_field: Option<String>,
    /// Add the sort key to each record, as this field
    #[arg(long, value_name = "FIELD", requires = "format")]
    sk_field: Option<String>,
    /// In CSV and TSV, write text that a spreadsheet would run as a formula unchanged, for a
    /// program that reads the file. By default such text gets the prefix "' ", which import removes
    #[arg(long, requires = "format")]
    verbatim: bool,
}

impl RecordOptions {
    /// Returns whether the export has the lossless format. Only that format includes the receipts
    /// of local copies.
    pub(super) fn is_lossless(&self) -> bool {
        self.format.is_none()
    }
}

pub(super) struct Conversion<'a> {
    options: &'a RecordOptions,
    format: RecordFormat,
    writer: RecordWriter,
    /// The number of converted items that have an expiry time. Records omit the expiry, so the user
    /// is warned.
    expiring: u64,
}

impl<'a> Conversion<'a> {
    /// Creates a converter for the format given with `--format`. Returns `None` without that
    /// option, because the lossless format needs no conversion.
    pub(super) fn new(options: &'a RecordOptions) -> Option<Self> {
        let format = options.format?;
        Some(Self {
            options,
            format,
            writer: RecordWriter::new(format, options.verbatim),
            expiring: 0,
        })
    }

    /// Converts an exported item to a record, adding the key fields that the options request. Fails
    /// unless the item has exactly one value, which is a JSON object that the output format can
    /// represent.
    pub(super) fn record(&self, line: &Line) -> Result<Record, Failure> {
        let parsed = match line.v.as_slice() {
            [Value::Data(data)] if str::from_utf8(data).is_ok() => {
                Record::parse(data).map_err(|fault| fault.to_string())
            }
            [Value::Data(_)] => Err("holds binary data".to_owned()),
            [Value::Tombstone] => Err("is deleted".to_owned()),
            several => Err(format!("holds {} concurrent values", several.len())),
        };
        let mut record = parsed.map_err(|why| unfit(line, &why))?;

        for (field, key) in [
            (&self.options.sk_field, &line.sk),
            (&self.options.pk_field, &line.pk),
        ] {
            if let Some(field) = field {
                record.add_key(field, key, self.format).map_err(|why| {
                    unfit(line, &why).with_hint("Choose another name for the key's field.")
                })?;
            }
        }

        self.format.check(&record).map_err(|why| {
            unfit(line, &why).with_hint("Export with `--format tsv-quoted` instead.")
        })?;
        Ok(record)
    }

    pub(super) fn write(&mut self, line: &Line, out: &mut dyn Write) -> Result<(), Failure> {
        let record = self.record(line)?;
        self.expiring += u64::from(!line.expires.is_empty());
        self.writer
            .write(&record, out)
            .map_err(|error| match error {
                WriteError::Unfit(why) => unfit(line, &why),
                WriteError::Io(error) => Failure::output(error),
            })
    }

    pub(super) fn finish(self, out: &mut dyn Write, terminal: Terminal) -> Result<(), Failure> {
        self.writer.finish(out).map_err(Failure::output)?;
        if self.expiring > 0 {
            terminal.remark(&format!(
                "{} will expire: only an export without --format says when",
                count(self.expiring, "item")
            ));
        }
        Ok(())
    }
}

fn unfit(line: &Line, why: &str) -> Failure {
    let message = format!(
        "item {} / {} {why}",
        short_key(&line.pk),
        short_key(&line.sk)
    );
    Failure::other(message)
        .with_hint("Without --format, `export` writes the lossless form, which holds any item.")
}
