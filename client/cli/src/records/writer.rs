//! Writes records of any form, one at a time.

use super::record::{Record, RecordFormat};
use std::collections::BTreeMap;
use std::io::{self, BufRead, BufReader, BufWriter, Seek, Write};
use tempfile::SpooledTempFile;

/// As many as spreadsheets open. Records whose field names are data could have millions.
const COLUMNS_MAX: usize = 16_384;

/// More rows than fit into this wait in a temporary file.
const MEMORY_BYTES_MAX: usize = 1024 * 1024;

pub(crate) enum RecordWriter {
    Csv(CsvTable),
    Lines,
    Array { is_empty: bool },
}

impl RecordWriter {
    pub(crate) fn new(format: RecordFormat) -> Self {
        match format {
            RecordFormat::Csv => Self::Csv(CsvTable {
                columns: BTreeMap::new(),
                rows: BufWriter::new(SpooledTempFile::new(MEMORY_BYTES_MAX)),
            }),
            RecordFormat::Jsonl => Self::Lines,
            RecordFormat::Json => Self::Array { is_empty: true },
        }
    }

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
    /// The form cannot hold the record. The text completes a sentence about its item.
    #[error("{0}")]
    Unfit(String),
    #[error(transparent)]
    Io(#[from] io::Error),
}

/// Any record may add a column, so the rows wait until the header is known.
pub(crate) struct CsvTable {
    /// The position of each column, by its name.
    columns: BTreeMap<String, usize>,
    /// A line for each row, with a JSON array of its cells. It lacks the columns that came later.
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
        out.write_all(&csv_row(&header)?)?;

        let mut rows = self.rows.into_inner()?;
        rows.rewind()?;
        for line in BufReader::new(rows).lines() {
            let mut row: Vec<String> = serde_json::from_str(&line?)?;
            row.resize(header.len(), String::new());
            out.write_all(&csv_row(&row)?)?;
        }
        Ok(())
    }
}

/// Each row is one write, so that the output can escape whole characters for a terminal.
fn csv_row(cells: &[String]) -> io::Result<Vec<u8>> {
    let mut writer = csv::Writer::from_writer(Vec::new());
    writer.write_record(cells)?;
    writer.into_inner().map_err(csv::IntoInnerError::into_error)
}
