//! Splits CSV or TSV into rows of cells.
//!
//! The parser of `csv_core` accepts any input: it drops a stray quote, or treats the following rows
//! as part of the quoted cell. It also drops blank lines, and has no limits. This reader therefore
//! calls it for one cell at a time, and watches the bytes that it consumes.

use super::input::{Place, RECORD_BYTES_MAX, ReadError};
use csv_core::ReadFieldResult;
use std::io::{self, BufRead};

/// The maximum number of columns of a table, which matches the limit of spreadsheets. Without a
/// limit, an export of records that use data as field names could have millions of columns, and a
/// row of commas would take many times its size in memory.
pub(super) const COLUMNS_MAX: usize = 16_384;

/// The size of a control character in JSON, such as `\u0001`. It counts as this many bytes towards
/// `RECORD_BYTES_MAX`.
const CONTROL_BYTES: u64 = 6;

#[derive(Default)]
pub(super) struct Cell {
    /// The content, without enclosing quotes.
    pub(super) bytes: Vec<u8>,
    pub(super) is_quoted: bool,
    /// Whether spaces before the cell were removed.
    pub(super) is_indented: bool,
    /// Whether the cell begins with a quote that does not close at the end of the cell.
    pub(super) has_stray_quote: bool,
}

pub(super) struct Row {
    pub(super) place: Place,
    /// The cells, of which there is at least one.
    pub(super) cells: Vec<Cell>,
}

impl Row {
    /// Returns the number of cells that are not empty.
    pub(super) fn filled(&self) -> usize {
        let cells = self.cells.iter();
        cells.filter(|cell| !cell.bytes.is_empty()).count()
    }

    /// Returns whether the row consists only of delimiters, as a spreadsheet saves an empty row.
    pub(super) fn is_empty(&self) -> bool {
        self.filled() == 0 && self.cells.iter().all(|cell| !cell.is_quoted)
    }
}

pub(super) struct RowReader<R> {
    source: R,
    parser: csv_core::Reader,
    has_quotes: bool,
    /// Whether the spaces around each cell are removed.
    pub(super) trims: bool,
    lines: LineCounter,
    output: Box<[u8; 4096]>,
}

impl<R: BufRead> RowReader<R> {
    /// Creates a reader of `source`. If `has_quotes` is false, quotes are ordinary text.
    pub(super) fn new(source: R, delimiter: u8, has_quotes: bool) -> Self {
        let mut parser = csv_core::ReaderBuilder::new();
        Self {
            source,
            parser: parser.delimiter(delimiter).quoting(has_quotes).build(),
            has_quotes,
            trims: false,
            lines: LineCounter::default(),
            output: Box::new([0; _]),
        }
    }

    /// Returns the number of the line that is read next, starting at 1.
    pub(super) fn line(&self) -> u64 {
        self.lines.ended + 1
    }

    /// Skips the lines before the line with the number `line`, whatever quotes they contain.
    pub(super) fn skip_to(&mut self, line: u64) -> io::Result<()> {
        while self.line() < line && self.skip_if(|_| true)? {}
        Ok(())
    }

    /// Skips blank lines, and reads the next row. Returns `None` at the end of the input.
    pub(super) fn read(&mut self) -> Result<Option<Row>, ReadError> {
        let trims = self.trims;
        while self.skip_if(|byte| matches!(byte, b'\r' | b'\n') || (trims && byte == b' '))? {}
        if self.source.fill_buf()?.is_empty() {
            return Ok(None);
        }

        let place = Place::line(self.line());
        let mut cells = Vec::new();
        let mut bytes = 0;
        while cells.len() < COLUMNS_MAX {
            let (cell, is_last) = self.read_cell(place, &mut bytes)?;
            cells.push(cell);
            if is_last {
                return Ok(Some(Row { place, cells }));
            }
        }
        let why = format!("has more than {COLUMNS_MAX} cells");
        Err(ReadError::Broken(place, why.into()))
    }

    /// Reads a cell of the row at `place`, and adds its size to `row_bytes`. Also returns whether
    /// the cell is the last of its row.
    fn read_cell(&mut self, place: Place, row_bytes: &mut u64) -> Result<(Cell, bool), ReadError> {
        let mut cell = Cell::default();
        while self.trims && self.skip_if(|byte| byte == b' ')? {
            cell.is_indented = true;
        }
        cell.is_quoted = self.has_quotes && self.source.fill_buf()?.starts_with(b"\"");

        // The number of quotes in the cell's input, and of the bytes after the last of them.
        let mut quotes = 0;
        let mut tail = 0;
        let is_last = loop {
            let input = self.source.fill_buf()?;
            let (result, read, written) = self.parser.read_field(input, &mut *self.output);
            self.lines.pass(&input[..read]);

            // The last byte of a finished cell is its delimiter or its line end.
            let is_finished = matches!(result, ReadFieldResult::Field { .. });
            for byte in &input[..read.saturating_sub(is_finished.into())] {
                (quotes, tail) = if *byte == b'"' {
                    (quotes + 1, 0)
                } else {
                    (quotes, tail + 1)
                };
            }
            self.source.consume(read);

            let content = &self.output[..written];
            let size = |byte: &u8| {
                if *byte < b'\t' || (b'\x0e'..b' ').contains(byte) {
                    CONTROL_BYTES
                } else {
                    1
                }
            };
            *row_bytes += content.iter().map(size).sum::<u64>();
            if *row_bytes > RECORD_BYTES_MAX {
                return Err(too_long(place, cell.is_quoted));
            }
            cell.bytes.extend_from_slice(content);

            match result {
                ReadFieldResult::Field { record_end } => break record_end,
                ReadFieldResult::End => break true,
                ReadFieldResult::InputEmpty | ReadFieldResult::OutputFull => {}
            }
        };

        let spaces = cell.bytes.iter().rev().take_while(|byte| **byte == b' ');
        let spaces = spaces.count();
        if cell.is_quoted {
            // The input has each quote of the content twice, and only spaces after the closing quote.
            let inner = cell.bytes.iter().filter(|byte| **byte == b'"').count();
            cell.has_stray_quote = quotes != 2 * inner + 2 || tail > spaces;
            cell.bytes.truncate(cell.bytes.len() - tail.min(spaces));
        } else if self.trims {
            cell.bytes.truncate(cell.bytes.len() - spaces);
        }
        Ok((cell, is_last))
    }

    /// Consumes the next byte if `is_skipped` accepts it, and returns whether it did.
    fn skip_if(&mut self, is_skipped: impl Fn(u8) -> bool) -> io::Result<bool> {
        let next = self.source.fill_buf()?.first().copied();
        let Some(byte) = next.filter(|byte| is_skipped(*byte)) else {
            return Ok(false);
        };
        self.lines.pass(&[byte]);
        self.source.consume(1);
        Ok(true)
    }
}

fn too_long(place: Place, is_quoted: bool) -> ReadError {
    if is_quoted {
        let why = format!("has a quote that does not close within {RECORD_BYTES_MAX} bytes");
        return ReadError::Broken(place, why.into());
    }
    ReadError::TooLong(place, RECORD_BYTES_MAX)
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
