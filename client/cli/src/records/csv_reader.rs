//! Reads CSV or TSV whose first row names the fields. Every cell is text.
//!
//! The `csv` crate accepts any input: it drops a stray quote, or treats the following rows as part
//! of the quoted cell. Its line numbers are also too low after CRLF or a blank line. This reader
//! therefore compares each row with the bytes that it was parsed from, and counts the lines in
//! those bytes. It also recovers blank lines, which the crate drops but which are rows in a
//! single-column table.

use super::dialect::{Dialect, Quotes, ReadOptions, has_regular_quotes};
use super::fault::Fault;
use super::header::field_names;
use super::input::{Input, Place, RECORD_BYTES_MAX, ReadError, Stream};
use super::record::{Record, check_distinct, no_such_field};
use csv::{ByteRecord, StringRecord};
use std::collections::VecDeque;
use std::io::{self, Read};
use std::ops::Range;

const STRAY_QUOTE: &str = "has a quote that does not close at the end of its cell";

pub(crate) struct CsvReader {
    parser: csv::Reader<Tee>,
    dialect: Dialect,
    names: Vec<String>,
    /// The minimum number of cells in a valid row. Zero with `--allow-short-rows`.
    cells_min: usize,
    row: ByteRecord,
    lines: LineCounter,
    has_blank_rows: bool,
    /// The line numbers of the blank lines before `row` that have not been returned yet. In a
    /// single-column table, each of them is a record.
    blank_lines: Range<u64>,
    /// The result of reading `row`, held back until the blank lines before that row have been
    /// returned as records.
    waiting: Option<Result<Option<Place>, ReadError>>,
    is_at_first_row: bool,
}

impl CsvReader {
    pub(super) fn open(input: Input, options: &ReadOptions<'_>) -> Result<Self, ReadError> {
        let dialect = Dialect::of(input.head(), options).map_err(ReadError::Unreadable)?;
        let tee = Tee {
            stream: input.into_stream(),
            unchecked: VecDeque::new(),
        };
        let mut reader = Self {
            parser: dialect.parser(tee),
            dialect,
            names: Vec::new(),
            cells_min: 0,
            row: ByteRecord::new(),
            lines: LineCounter::default(),
            has_blank_rows: false,
            blank_lines: 0..0,
            waiting: None,
            is_at_first_row: true,
        };

        if let Some(place) = reader.read_row()? {
            reader.names = names(&reader.row, &options.key_fields)
                .map_err(|fault| ReadError::Broken(place, fault))?;
        }
        reader.has_blank_rows = reader.names.len() == 1 && !options.skips_blank_lines;
        if !options.allows_short_rows {
            // A row may omit trailing columns whose header cell is empty.
            let last_named = (0..reader.row.len()).rfind(|index| !reader.row[*index].is_empty());
            reader.cells_min = last_named.map_or(0, |index| index + 1);
        }
        Ok(reader)
    }

    pub(super) fn read(&mut self) -> Result<Option<(Place, Record)>, ReadError> {
        let row = self.waiting.take().unwrap_or_else(|| self.read_row());
        let is_first = std::mem::take(&mut self.is_at_first_row);
        let Some(line) = self.blank_lines.next().filter(|_| self.has_blank_rows) else {
            let locate = |place: Place| place.locate(self.record(&self.row));
            return row?.map(locate).transpose();
        };

        // If the first data row is wider than the single-column header, the header is probably a
        // title above the real table. Fail now, before the blank lines are imported as records.
        if is_first
            && let Ok(Some(place)) = row
            && let Err(fault @ Fault::RowLength { .. }) = self.record(&self.row)
        {
            return Err(ReadError::Broken(place, fault));
        }

        self.waiting = Some(row);
        let record = self.record(&ByteRecord::from(vec![""]));
        Place::line(line).locate(record).map(Some)
    }

    fn record(&self, row: &ByteRecord) -> Result<Record, Fault> {
        let cells = row.len();
        let names = self.names.len();
        if !(self.cells_min..=names).contains(&cells) {
            return Err(Fault::RowLength { cells, names });
        }

        let mut record = Record::default();
        for (index, name) in self.names.iter().enumerate() {
            let cell = row.get(index).unwrap_or_default();
            record.push_text(name, str::from_utf8(cell).map_err(|_| Fault::NotText)?)?;
        }
        Ok(record)
    }

    fn read_row(&mut self) -> Result<Option<Place>, ReadError> {
        self.blank_lines = 0..0;
        let start = self.parser.position().byte();
        let is_row = self
            .parser
            .read_byte_record(&mut self.row)
            .map_err(io::Error::from)?;
        let length = self.parser.position().byte() - start;
        let unchecked = &mut self.parser.get_mut().unchecked;
        let bytes: Vec<u8> = unchecked.drain(..length as usize).collect();

        let blank = bytes.iter().take_while(|byte| is_line_end(byte)).count();
        let (blank, text) = bytes.split_at(blank);
        let first_line = self.lines.ended + 1;
        self.lines.pass(blank);
        let place = Place::line(self.lines.ended + 1);
        self.blank_lines = first_line..place.line;
        self.lines.pass(text);

        if length >= RECORD_BYTES_MAX {
            return Err(ReadError::TooLong(place));
        }
        self.check_quotes(text, place)?;
        Ok(is_row.then_some(place))
    }

    /// Checks the row that was just parsed for stray quotes, and for quotes whose meaning is
    /// ambiguous. `text` is the raw input from which the row was parsed.
    fn check_quotes(&self, text: &[u8], place: Place) -> Result<(), ReadError> {
        let Dialect { delimiter, quotes } = self.dialect;
        if quotes == Quotes::Unknown && self.row.iter().any(|cell| cell.starts_with(b"\"")) {
            let has_tabs = delimiter == b'\t';
            Err(ReadError::Broken(place, Fault::UnclearQuote { has_tabs }))
        } else if quotes != Quotes::Enclose || has_regular_quotes(text, &self.row) {
            Ok(())
        } else if self.row.as_slice().iter().any(is_line_end) {
            // This error is fatal, because skipping the row would also skip the later lines that
            // were parsed as part of its unclosed cell.
            let why = format!("{STRAY_QUOTE}, and so swallows the lines after it");
            Err(ReadError::Broken(place, why.into()))
        } else {
            Err(ReadError::Invalid(place, STRAY_QUOTE.into()))
        }
    }
}

fn names(row: &ByteRecord, key_fields: &[&str]) -> Result<Vec<String>, Fault> {
    let header = StringRecord::from_byte_record(row.clone()).map_err(|_| Fault::NotText)?;
    let names = field_names(&header);
    let listed = || names.iter().map(String::as_str);
    check_distinct(listed())?;

    let is_missing = |field: &&&str| listed().all(|name| name != **field);
    match key_fields.iter().find(is_missing) {
        Some(field) => Err(Fault::NoKey {
            why: no_such_field(field, listed()),
            field: (*field).to_owned(),
            nested: None,
        }),
        None => Ok(names),
    }
}

fn is_line_end(byte: &u8) -> bool {
    matches!(byte, b'\r' | b'\n')
}

/// Counts lines that end with LF, CRLF or CR.
#[derive(Default)]
struct LineCounter {
    ended: u64,
    last_byte: u8,
}

impl LineCounter {
    fn pass(&mut self, bytes: &[u8]) {
        for &byte in bytes {
            match (self.last_byte, byte) {
                (b'\r', b'\n') => {}
                (_, b'\r' | b'\n') => self.ended += 1,
                _ => {}
            }
            self.last_byte = byte;
        }
    }
}

/// A reader that keeps a copy of the bytes passed to the CSV parser, so that each row can be
/// checked against its raw text. Reports end of input once `RECORD_BYTES_MAX` bytes are unchecked,
/// which bounds the memory used by an overlong row.
struct Tee {
    stream: Stream,
    unchecked: VecDeque<u8>,
}

impl Read for Tee {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        if self.unchecked.len() as u64 >= RECORD_BYTES_MAX {
            return Ok(0);
        }
        let length = self.stream.read(buffer)?;
        self.unchecked.extend(&buffer[..length]);
        Ok(length)
    }
}
