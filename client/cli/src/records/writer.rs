//! Writes records one at a time, in any of the supported formats.

use super::dialect::DELIMITERS;
use super::formula::escape;
use super::header::header_cells;
use super::record::{Record, RecordFormat};
use super::rows::COLUMNS_MAX;
use csv::QuoteStyle;
use std::collections::BTreeMap;
use std::io::{self, BufRead, BufReader, BufWriter, Seek, Write};
use tempfile::SpooledTempFile;

/// The maximum number of bytes of CSV or TSV rows that are buffered in memory. Beyond this size,
/// the rows are buffered in a temporary file.
const MEMORY_BYTES_MAX: usize = 1024 * 1024;

pub(crate) enum RecordWriter {
    Csv(CsvTable),
    Lines,
    Array { is_empty: bool },
}

impl RecordWriter {
    /// Creates a writer. In a table, it escapes formulas unless `is_verbatim` is set.
    pub(crate) fn new(format: RecordFormat, is_verbatim: bool) -> Self {
        let table = |delimiter, quotes| {
            Self::Csv(CsvTable {
                delimiter,
                quotes,
                is_verbatim,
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
    is_verbatim: bool,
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

    fn finish(mut self, out: &mut dyn Write) -> io::Result<()> {
        let mut header: Vec<_> = self.columns.keys().cloned().collect();
        header.sort_by_key(|name| self.columns[name]);
        if header.is_empty() {
            return Ok(());
        }

        // `import` detects the format and delimiter from the header, so quote the header if a name
        // could mislead that detection. `import` also removes spaces around names without quotes.
        let is_misleading = |name: &String| {
            name.trim_start().starts_with(['{', '[', '#', '\u{feff}'])
                || name.bytes().any(|byte| DELIMITERS.contains(&byte))
        };
        let is_padded = |name: &String| name.trim_matches(' ') != name;
        let needs_quotes = header.iter().any(is_padded)
            || (self.delimiter == b',' && header.iter().any(is_misleading));
        out.write_all(&self.encode(&header_cells(&header), needs_quotes)?)?;

        self.rows.rewind()?;
        let rows = std::mem::replace(self.rows.get_mut(), SpooledTempFile::new(0));
        for line in BufReader::new(rows).lines() {
            let mut row: Vec<String> = serde_json::from_str(&line?)?;
            row.resize(header.len(), String::new());
            // `import` skips a row that consists only of delimiters.
            let is_empty = row.iter().all(String::is_empty);
            out.write_all(&self.encode(&row, is_empty)?)?;
        }
        Ok(())
    }

    /// Encodes one row, with quotes around all cells if `needs_quotes` is set and the format has
    /// quotes. The caller writes the row with a single call, because the writer that escapes text
    /// for a terminal needs whole characters.
    fn encode(&self, cells: &[String], needs_quotes: bool) -> io::Result<Vec<u8>> {
        let quotes = match self.quotes {
            QuoteStyle::Necessary if needs_quotes => QuoteStyle::Always,
            quotes => quotes,
        };
        let mut writer = csv::WriterBuilder::new()
            .delimiter(self.delimiter)
            .quote_style(quotes)
            .from_writer(Vec::new());

        for cell in cells {
            let text = if self.is_verbatim {
                cell.into()
            } else {
                escape(cell)
            };
            writer.write_field(text.as_bytes())?;
        }
        writer.write_record(None::<&[u8]>)?;
        writer.into_inner().map_err(csv::IntoInnerError::into_error)
    }
}
