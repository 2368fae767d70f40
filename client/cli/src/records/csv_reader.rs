//! Reads CSV or TSV whose header names the fields. Every cell is text.

use super::dialect::{Dialect, Quotes, ReadOptions};
use super::fault::Fault;
use super::formula::unescape;
use super::header::{field_names, header_texts};
use super::input::{Input, Place, ReadError, Stream};
use super::record::{Record, check_distinct, find_name, no_such_field};
use super::rows::{Cell, Row, RowReader};
use crate::output::count;
use std::ops::Range;

const STRAY_QUOTE: &str = "has a quote that does not close at the end of its cell";

pub(crate) struct CsvReader {
    rows: RowReader<Stream>,
    dialect: Dialect,
    is_verbatim: bool,
    /// Whether every record needs a key, so that a row without text cannot be a record.
    needs_keys: bool,
    names: Vec<String>,
    /// The minimum number of cells in a valid row. Zero with `--allow-short-rows`.
    cells_min: usize,
    /// The line numbers of the blank lines before `waiting` that have not been returned yet. In a
    /// single-column table, each of them is a record.
    blank_lines: Range<u64>,
    /// The result of reading a row, held back until the blank lines before that row have been
    /// returned as records.
    waiting: Option<Result<Option<Row>, ReadError>>,
    is_at_first_row: bool,
    empty_rows: u64,
}

impl CsvReader {
    pub(super) fn open(input: Input, options: &ReadOptions<'_>) -> Result<Self, ReadError> {
        let dialect = Dialect::of(input.head(), options).map_err(ReadError::Unreadable)?;
        let has_quotes = dialect.quotes == Quotes::Enclose;
        let mut reader = Self {
            rows: RowReader::new(input.into_stream(), dialect.delimiter, has_quotes),
            dialect,
            is_verbatim: options.is_verbatim,
            needs_keys: options.needs_keys,
            names: Vec::new(),
            cells_min: 0,
            blank_lines: 0..0,
            waiting: None,
            is_at_first_row: true,
            empty_rows: 0,
        };

        reader.rows.skip_to(dialect.header_line)?;
        reader.rows.trims = dialect.trims_names(options);
        let Some(header) = reader.rows.read()? else {
            return Ok(reader);
        };
        reader.check_quotes(&header)?;
        reader.names = names(&header, options)
            .map_err(|fault| match (fault, dialect.fields_line) {
                (Fault::NoField { why, .. }, Some(line)) if line > header.place.line => {
                    Fault::FieldsBelow { why, header: line }
                }
                (fault, _) => fault,
            })
            .map_err(|fault| ReadError::Broken(header.place, fault))?;

        // If a space follows every delimiter of the header, the spaces only lay out the table.
        let later = &header.cells[1..];
        reader.rows.trims = !later.is_empty() && later.iter().all(|cell| cell.is_indented);
        if !options.allows_short_rows {
            // A row may omit trailing columns whose header cell is empty.
            let last_named = header.cells.iter().rposition(|cell| !cell.bytes.is_empty());
            reader.cells_min = last_named.map_or(0, |index| index + 1);
        }
        Ok(reader)
    }

    pub(super) fn read(&mut self) -> Result<Option<(Place, Record)>, ReadError> {
        let row = self.waiting.take().unwrap_or_else(|| self.read_row());
        let is_first = std::mem::take(&mut self.is_at_first_row);
        let has_blank_rows = self.names.len() == 1 && !self.needs_keys;
        let Some(line) = self.blank_lines.next().filter(|_| has_blank_rows) else {
            let locate = |row: Row| row.place.locate(self.record(&row.cells));
            return row?.map(locate).transpose();
        };

        // If the first data row is wider than the single-column header, the header is probably a
        // title above the real table. Fail now, before the blank lines are imported as records.
        if is_first
            && let Ok(Some(row)) = &row
            && let Err(fault @ Fault::RowLength { .. }) = self.record(&row.cells)
        {
            return Err(ReadError::Broken(row.place, fault));
        }

        self.waiting = Some(row);
        let record = self.record(&[Cell::default()]);
        Place::line(line).locate(record).map(Some)
    }

    /// Describes the parts of the table that were left out so far, for the user.
    pub(super) fn omissions(&self) -> Vec<String> {
        let mut omissions = Vec::new();
        if self.dialect.has_title {
            omissions.push(format!("the lines above line {}", self.dialect.header_line));
        }
        if self.dialect.has_padding {
            let what = if self.rows.trims {
                "cells"
            } else {
                "field names"
            };
            omissions.push(format!("the spaces around {what}"));
        }
        if self.empty_rows > 0 {
            omissions.push(count(self.empty_rows, "empty row"));
        }
        omissions
    }

    fn record(&self, row: &[Cell]) -> Result<Record, Fault> {
        let cells = row.len();
        let names = self.names.len();
        if !(self.cells_min..=names).contains(&cells) {
            return Err(Fault::RowLength { cells, names });
        }

        let mut record = Record::default();
        for (index, name) in self.names.iter().enumerate() {
            let bytes = row.get(index).map_or_default(|cell| cell.bytes.as_slice());
            let text = str::from_utf8(bytes).map_err(|_| Fault::NotText)?;
            let text = if self.is_verbatim {
                text.into()
            } else {
                unescape(text)
            };
            record.push_text(name, &text)?;
        }
        Ok(record)
    }

    /// Reads the next row that is not empty, and notes the blank lines before it.
    fn read_row(&mut self) -> Result<Option<Row>, ReadError> {
        loop {
            let first_line = self.rows.line();
            self.blank_lines = 0..0;
            let Some(row) = self.rows.read()? else {
                self.blank_lines = first_line..self.rows.line();
                return Ok(None);
            };
            self.blank_lines = first_line..row.place.line;
            self.check_quotes(&row)?;

            if !self.is_skipped(&row) {
                return Ok(Some(row));
            }
            self.empty_rows += 1;
        }
    }

    /// Returns whether `row` is an empty row of a spreadsheet, or a line of spaces in a wider table.
    /// An export quotes the cells of a record that is empty.
    fn is_skipped(&self, row: &Row) -> bool {
        let is_blank = matches!(&row.cells[..], [cell] if cell.bytes.trim_ascii().is_empty());
        let is_layout = self.names.len() > 1 && (row.is_empty() || is_blank);
        !self.is_verbatim && (is_layout || (self.needs_keys && row.filled() == 0))
    }

    /// Checks `row` for stray quotes, and for quotes whose meaning is ambiguous.
    fn check_quotes(&self, row: &Row) -> Result<(), ReadError> {
        let cells = || row.cells.iter();
        let has_line_end = |cell: &Cell| cell.bytes.iter().any(|byte| b"\r\n".contains(byte));
        let has_leading_quote = || cells().any(|cell| cell.bytes.starts_with(b"\""));

        if self.dialect.quotes == Quotes::Unknown && has_leading_quote() {
            let has_tabs = self.dialect.delimiter == b'\t';
            Err(ReadError::Broken(
                row.place,
                Fault::UnclearQuote { has_tabs },
            ))
        } else if cells().all(|cell| !cell.has_stray_quote) {
            Ok(())
        } else if cells().any(has_line_end) {
            // This error is fatal, because skipping the row would also skip the later lines that
            // were parsed as part of its unclosed cell.
            let why = format!("{STRAY_QUOTE}, and so swallows the lines after it");
            Err(ReadError::Broken(row.place, why.into()))
        } else {
            Err(ReadError::Invalid(row.place, STRAY_QUOTE.into()))
        }
    }
}

fn names(header: &Row, options: &ReadOptions<'_>) -> Result<Vec<String>, Fault> {
    let texts = header_texts(header, options.is_verbatim)?;
    let names = field_names(texts.iter().map(AsRef::as_ref));
    let listed = || names.iter().map(String::as_str);
    check_distinct(listed())?;

    let mut fields = options.fields.iter();
    match fields.find(|field| find_name(field, listed()).is_none()) {
        Some(field) => Err(no_such_field(field, listed(), listed())),
        None => Ok(names),
    }
}
