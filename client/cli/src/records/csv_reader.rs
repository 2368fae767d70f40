//! Reads CSV whose first row names the fields. Every cell is text.
//!
//! The `csv` crate accepts any input: a stray quote is dropped, or swallows the rows after it. And
//! its line numbers are too low after CRLF or a blank line. So each row is compared with the bytes
//! that it was parsed from, and the lines are counted in those.

use super::input::{Input, Place, RECORD_BYTES_MAX, ReadError, Stream};
use super::record::{Record, check_distinct, no_such_field};
use crate::output::count;
use csv::{ByteRecord, StringRecord};
use std::collections::VecDeque;
use std::io::{self, Read};

/// Of those that fit a header equally well, the last is taken.
const DELIMITERS: [u8; 3] = *b"\t;,";

const NOT_UTF_8: &str =
    "is not UTF-8: save the file as UTF-8, or convert it, as with `iconv -f WINDOWS-1252 -t UTF-8`";

const STRAY_QUOTE: &str = "has a quote that does not close at the end of its cell";

pub(crate) struct CsvReader {
    parser: csv::Reader<Tee>,
    header: StringRecord,
    row: ByteRecord,
    lines: LineCounter,
}

impl CsvReader {
    pub(super) fn open(input: Input, key_fields: &[&str]) -> Result<Self, ReadError> {
        let delimiter = delimiter(input.head(), key_fields);
        let tee = Tee {
            stream: input.into_stream(),
            unchecked: VecDeque::new(),
        };
        let mut reader = Self {
            parser: parser(tee, delimiter),
            header: StringRecord::new(),
            row: ByteRecord::new(),
            lines: LineCounter::default(),
        };

        if let Some(place) = reader.read_row()? {
            reader.header =
                header(&reader.row, key_fields).map_err(|why| ReadError::Broken(place, why))?;
        }
        Ok(reader)
    }

    pub(super) fn read(&mut self) -> Result<Option<(Place, Record)>, ReadError> {
        let place = self.read_row()?;
        place.map(|place| place.locate(self.record())).transpose()
    }

    fn record(&self) -> Result<Record, String> {
        if self.row.len() != self.header.len() {
            let cells = count(self.row.len() as u64, "cell");
            return Err(format!(
                "has {cells}, but the header has {}",
                self.header.len()
            ));
        }

        let mut record = Record::default();
        for (name, cell) in self.header.iter().zip(&self.row) {
            record.push_text(name, str::from_utf8(cell).map_err(|_| NOT_UTF_8)?)?;
        }
        Ok(record)
    }

    fn read_row(&mut self) -> Result<Option<Place>, ReadError> {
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
        self.lines.pass(blank);
        let place = Place::line(self.lines.ended + 1);
        self.lines.pass(text);

        if length >= RECORD_BYTES_MAX {
            Err(ReadError::TooLong(place))
        } else if has_regular_quotes(text, &self.row) {
            Ok(is_row.then_some(place))
        } else if self.row.as_slice().iter().any(is_line_end) {
            // Skipping it would skip the rows that it has swallowed.
            let why = format!("{STRAY_QUOTE}, and so swallows the lines after it");
            Err(ReadError::Broken(place, why))
        } else {
            Err(ReadError::Invalid(place, STRAY_QUOTE.into()))
        }
    }
}

fn parser<R: Read>(source: R, delimiter: u8) -> csv::Reader<R> {
    csv::ReaderBuilder::new()
        .delimiter(delimiter)
        .has_headers(false)
        .flexible(true)
        .from_reader(source)
}

/// The delimiter with which the header names the key fields. If there is none, the one that gives
/// the most fields serves to list them in the error.
fn delimiter(head: &[u8], key_fields: &[&str]) -> u8 {
    let fit = |delimiter: &u8| {
        let header = parser(head, *delimiter).into_byte_records().next()?.ok()?;
        let is_named = |field: &&str| header.iter().any(|name| name == field.as_bytes());
        Some((key_fields.iter().all(is_named), header.len()))
    };
    DELIMITERS.into_iter().max_by_key(fit).unwrap_or(b',')
}

fn header(row: &ByteRecord, key_fields: &[&str]) -> Result<StringRecord, String> {
    let header = StringRecord::from_byte_record(row.clone()).map_err(|_| NOT_UTF_8)?;
    check_distinct(&header)?;
    match key_fields
        .iter()
        .find(|field| header.iter().all(|name| name != **field))
    {
        Some(field) => Err(no_such_field(field, &header)),
        None => Ok(header),
    }
}

/// Whether each cell that begins with a quote ends with one, and doubles those in between.
fn has_regular_quotes(text: &[u8], row: &ByteRecord) -> bool {
    let mut text = text.iter().copied().peekable();
    row.iter().all(|cell| {
        let is_quoted = text.next_if_eq(&b'"').is_some();
        let mut accept = |byte| text.next() == Some(byte);
        let has_content = cell.iter().all(|&byte| match byte {
            b'"' if is_quoted => (0..2).all(|_| accept(byte)),
            _ => accept(byte),
        });
        let is_closed = !is_quoted || accept(b'"');
        let _delimiter = text.next();
        has_content && is_closed
    })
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

/// Keeps a copy of what the parser reads. It ends the input within a row that is too long.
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
