//! Writes records one at a time, in any of the supported formats.

use super::dialect::DELIMITERS;
use super::header::header_cells;
use super::record::{Record, RecordFormat};
use csv::QuoteStyle;
use std::collections::BTreeMap;
use std::io::{self, BufRead, BufReader, BufWriter, Seek, Write};
use tempfile::SpooledTempFile;

/// The maximum number of columns in exported CSV or TSV, which matches the limit of spreadsheets.
/// Without a limit, records that use data as field names could produce millions of columns.
const COLUMNS_MAX: usize = 16_384;

/// The maximum number of bytes of CSV or TSV rows that are buffered in memory. Beyond this size,
/// the rows are buffered in a temporary file.
const MEMORY_BYTES_MAX: usize = 1024 * 1024;

pub(crate) enum RecordWriter {
    Csv(CsvTable),
    Lines,
    Array { is_empty: bool },
}

impl RecordWriter {
    pub(crate) fn new(format: RecordFormat) -> Self {
        let table = |delimiter, quotes| {
            Self::Csv(CsvTable {
                delimiter,
                quotes,
                columns: BTreeMap::new(),
                rows: BufWriter::new(SpooledTempFile::new(MEMORY_BYTES_MAX)),
            })
        };
        match format {
            RecordFormat::Csv => table(b',', QuoteStyle::Necessary),
            RecordFormat::TsvPlain => table(b'\t', QuoteStyle::Never),
            RecordFormat::TsvQuoted => table(b'\t', QuoteStyle::Necessary),
            RecordFormat::Jsonl => Self::Lines,
            RecordFormat::Json => Self::Array { is_empty: true },
        }
    }

    /// Writes one record to `out`. CSV and TSV rows are buffered until `finish`. The record must
    /// have passed [`RecordFormat::check`].
    pub(crate) fn write(&mut self, record: &Record, out: &mut dyn Write) -> Result<(), WriteError> {
        match self {
            Self::Csv(table) => table.push(record)?,
            Self::Lines => {
                out.write_all(&record.to_json())?;
                out.write_all(b"\n")?;
            }
            Self::Array { is_empty } => {
                out.write_all(if *is_empty { b"[\n" } else { b",\n" })?;
                out.write_all(&record.to_json())?;
                *is_empty = false;
            }
        }
        Ok(())
    }

    pub(crate) fn finish(self, out: &mut dyn Write) -> io::Result<()> {
        match self {
            Self::Csv(table) => table.finish(out),
            Self::Lines => Ok(()),
            Self::Array { is_empty: true } => out.write_all(b"[]\n"),
            Self::Array { is_empty: false } => out.write_all(b"\n]\n"),
        }
    }
}

#[derive(Debug, thiserror::Error)]
pub(crate) enum WriteError {
    /// The output format cannot represent the record. The text is a predicate, to be printed after
    /// the item's keys.
    #[error("{0}")]
    Unfit(String),
    #[error(transparent)]
    Io(#[from] io::Error),
}

/// A CSV or TSV table that is being exported. Any record may add a column, so all rows are buffered
/// until the header is known at the end.
pub(crate) struct CsvTable {
    delimiter: u8,
    quotes: QuoteStyle,
    /// The position of each column, by its name.
    columns: BTreeMap<String, usize>,
    /// The buffered rows, one per line, each as a JSON array of cells. A row lacks the columns that
    /// later records added.
    rows: BufWriter<SpooledTempFile>,
}

impl CsvTable {
    fn push(&mut self, record: &Record) -> Result<(), WriteError> {
        let cells = record.cells().map_err(WriteError::Unfit)?;
        let mut row = vec![String::new(); self.columns.len()];
        for (name, cell) in record.names().zip(cells) {
            if let Some(&position) = self.columns.get(name) {
                row[position] = cell;
            } else {
                self.columns.insert(name.to_owned(), row.len());
                row.push(cell);
            }
        }
        if row.len() > COLUMNS_MAX {
            let why = format!("would widen the table beyond {COLUMNS_MAX} columns");
            return Err(WriteError::Unfit(why));
        }

        serde_json::to_writer(&mut self.rows, &row).map_err(io::Error::from)?;
        Ok(self.rows.write_all(b"\n")?)
    }

    fn finish(self, out: &mut dyn Write) -> io::Result<()> {
        let mut header: Vec<_> = self.columns.keys().cloned().collect();
        header.sort_by_key(|name| self.columns[name]);
        if header.is_empty() {
            return Ok(());
        }

        // `import` detects the format and delimiter from the header, so quote the header if a name
        // could mislead that detection.
        let is_misleading = |name: &String| {
            name.trim_start().starts_with(['{', '[', '#', '\u{feff}'])
                || name.bytes().any(|byte| DELIMITERS.contains(&byte))
        };
        let quotes = match self.delimiter == b',' && header.iter().any(is_misleading) {
            true => QuoteStyle::Always,
            false => self.quotes,
        };
        out.write_all(&csv_row(&header_cells(&header), self.delimiter, quotes)?)?;

        let mut rows = self.rows.into_inner()?;
        rows.rewind()?;
        for line in BufReader::new(rows).lines() {
            let mut row: Vec<String> = serde_json::from_str(&line?)?;
            row.resize(header.len(), String::new());
            out.write_all(&csv_row(&row, self.delimiter, self.quotes)?)?;
        }
        Ok(())
    }
}

/// Encodes one CSV or TSV row. The caller writes the row with a single call, because the writer
/// that escapes text for a terminal needs whole characters.
fn csv_row(cells: &[String], delimiter: u8, quotes: QuoteStyle) -> io::Result<Vec<u8>> {
    let mut writer = csv::WriterBuilder::new()
        .delimiter(delimiter)
        .quote_style(quotes)
        .from_writer(Vec::new());
    writer.write_record(cells)?;
    writer.into_inner().map_err(csv::IntoInnerError::into_error)
}
