//! Determines the delimiter and quoting rules of a CSV or TSV file, from the user's options and the
//! start of the file.

use super::fault::Fault;
use super::record::RecordFormat;
use csv::ByteRecord;
use std::io::Read;

/// The cell delimiters that are detected automatically. If several match a file equally badly, the
/// last of them in this list is chosen.
pub(super) const DELIMITERS: [u8; 4] = *b"\t|;,";

/// The number of rows after the header that are examined to detect the delimiter.
const ROWS_COMPARED: usize = 10;

/// The user's options for parsing a file of records.
#[derive(Default)]
pub(crate) struct ReadOptions<'a> {
    /// The file format, if the user specified it. If neither a format nor a delimiter is given, the
    /// format is detected from the first non-whitespace character.
    pub(crate) format: Option<RecordFormat>,
    /// The cell delimiter, if the user specified it. Only applies to CSV.
    pub(crate) delimiter: Option<u8>,
    pub(crate) allows_short_rows: bool,
    /// Whether blank lines are always skipped. If false, a blank line in a single-column table is a
    /// row with an empty cell.
    pub(crate) skips_blank_lines: bool,
    /// The fields from which the keys are taken. The header of a CSV or TSV file must contain all
    /// of them.
    pub(crate) key_fields: Vec<&'a str>,
}

#[derive(Clone, Copy)]
pub(super) struct Dialect {
    pub(super) delimiter: u8,
    pub(super) quotes: Quotes,
}

/// How a double quote at the start of a CSV or TSV cell is interpreted.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Quotes {
    /// Quotes enclose the cell. This applies to all CSV, and to TSV written by spreadsheets.
    Enclose,
    /// Quotes are part of the cell's text, as in the TSV that most tools other than spreadsheets
    /// write.
    AreText,
    /// The meaning of quotes is not known. Reading fails at the first cell that starts with a
    /// quote; until then, both interpretations give the same result.
    Unknown,
}

impl Dialect {
    pub(super) fn of(head: &[u8], options: &ReadOptions<'_>) -> Result<Self, Fault> {
        if let Some([_, b'\r' | b'\n', ..]) = head.strip_prefix(b"sep=") {
            return Err(Fault::DelimiterLine);
        }

        let dialect = |delimiter, quotes| Ok(Self { delimiter, quotes });
        match (options.format, options.delimiter) {
            (Some(RecordFormat::TsvPlain), _) => return dialect(b'\t', Quotes::AreText),
            (Some(RecordFormat::TsvQuoted), _) => return dialect(b'\t', Quotes::Enclose),
            (_, Some(delimiter)) => return dialect(delimiter, Quotes::Enclose),
            _ => {}
        }

        let fits = DELIMITERS.map(|delimiter| Fit::of(head, delimiter, &options.key_fields));
        let best = fits.into_iter().max_by_key(|fit| (fit.rank(), fit.columns));
        let best = best.unwrap_or(fits[0]);
        if options.format.is_none() && !best.names_keys {
            check_no_comments(head)?;
        }

        // A single-column file contains no delimiter, so it could be TSV, in which the meaning of
        // quotes is unknown.
        if best.columns < 2 && options.format.is_none() {
            return dialect(best.delimiter, Quotes::Unknown);
        }

        let tied = fits.iter().filter(|fit| fit.rank() == best.rank());
        let tied: Vec<_> = tied.map(|fit| char::from(fit.delimiter)).collect();
        if best.columns > 1 && tied.contains(&'\t') {
            return dialect(b'\t', Quotes::Unknown);
        }

        // If no delimiter yields a header with the key fields, let the caller report the missing
        // field instead of an ambiguous delimiter.
        let has_keys = best.names_keys || options.key_fields.is_empty();
        if best.columns > 1 && tied.len() > 1 && has_keys {
            return Err(Fault::UnclearDelimiter(tied));
        }
        dialect(best.delimiter, Quotes::Enclose)
    }

    pub(super) fn parser<R: Read>(self, source: R) -> csv::Reader<R> {
        csv::ReaderBuilder::new()
            .delimiter(self.delimiter)
            .quoting(self.quotes == Quotes::Enclose)
            .has_headers(false)
            .flexible(true)
            .from_reader(source)
    }
}

/// Returns whether `row` is correctly quoted in `text`, the raw input from which it was parsed:
/// each cell that begins with a quote must end with a quote, and any quotes inside that cell must
/// be doubled.
pub(super) fn has_regular_quotes(text: &[u8], row: &ByteRecord) -> bool {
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

/// How well one candidate delimiter matches the first rows of a file. Used to detect the delimiter.
#[derive(Clone, Copy)]
struct Fit {
    delimiter: u8,
    /// Whether key fields were requested and the header, split at this delimiter, contains all of
    /// them.
    names_keys: bool,
    /// Whether the header's first cell is well-formed with this delimiter. False if that cell is
    /// quoted and its closing quote is followed by another character, such as a different
    /// delimiter.
    ends_first_cell: bool,
    columns: usize,
    /// Whether this delimiter splits both the header and at least one of the first rows into
    /// several cells.
    ///
    /// Equal row lengths would be a poor test: one short row would rule out the real delimiter, and
    /// decimal commas can give equal lengths for a wrong delimiter.
    splits_rows: bool,
}

impl Fit {
    fn of(head: &[u8], delimiter: u8, key_fields: &[&str]) -> Self {
        let blank = head.iter().take_while(|byte| b"\r\n".contains(byte));
        let head = &head[blank.count()..];
        let quotes = Quotes::Enclose;
        let parser = Dialect { delimiter, quotes }.parser(head);
        let mut rows = parser.into_byte_records().map_while(Result::ok);
        let header = rows.next().unwrap_or_default();

        let is_named = |field: &&str| header.iter().any(|name| name == field.as_bytes());
        let first_cell = ByteRecord::from_iter(header.iter().take(1));
        let columns = header.len();
        Self {
            delimiter,
            names_keys: !key_fields.is_empty() && key_fields.iter().all(is_named),
            ends_first_cell: has_regular_quotes(head, &first_cell),
            columns,
            splits_rows: columns > 1 && rows.take(ROWS_COMPARED).any(|row| row.len() > 1),
        }
    }

    fn rank(self) -> [bool; 4] {
        [
            self.names_keys,
            self.ends_first_cell,
            self.splits_rows,
            self.columns > 1,
        ]
    }
}

/// Fails with `Fault::Comments` if the file starts with `#` comment lines, which would otherwise be
/// mistaken for the header of a single-column table. Headers such as `#id` and `#,name` are not
/// treated as comments.
fn check_no_comments(head: &[u8]) -> Result<(), Fault> {
    if !matches!(head, [b'#', b' ' | b'#' | b'\r' | b'\n', ..]) {
        return Ok(());
    }
    let lines = head.split(|byte| *byte == b'\n');
    let comments = lines.take_while(|line| line.starts_with(b"#"));
    Err(Fault::Comments(comments.count()))
}
