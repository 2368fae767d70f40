//! How a table separates and quotes its cells, as far as its start and the user tell.

use super::fault::Fault;
use super::record::RecordFormat;
use csv::ByteRecord;
use std::io::Read;

/// The delimiters that are recognised. Of those that fit equally badly, the last is taken.
pub(super) const DELIMITERS: [u8; 4] = *b"\t|;,";

/// How many rows are compared with the header to choose a delimiter.
const ROWS_COMPARED: usize = 10;

/// What the user has said about a file.
#[derive(Default)]
pub(crate) struct ReadOptions<'a> {
    /// Without it and without a delimiter, the first character decides.
    pub(crate) format: Option<RecordFormat>,
    /// Only for CSV.
    pub(crate) delimiter: Option<u8>,
    pub(crate) allows_short_rows: bool,
    /// Otherwise, a blank line in a table of one column is a row with an empty cell.
    pub(crate) skips_blank_lines: bool,
    /// A table's header must name them.
    pub(crate) key_fields: Vec<&'a str>,
}

#[derive(Clone, Copy)]
pub(super) struct Dialect {
    pub(super) delimiter: u8,
    pub(super) quotes: Quotes,
}

/// What a quote at the start of a cell means.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Quotes {
    /// It encloses the cell, as in all CSV, and between the tabs of a spreadsheet.
    Enclose,
    /// It is text, as between the tabs of most other programs.
    AreText,
    /// It could be either. Up to the first such cell, both readings agree.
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

        // A single column shows no delimiter, so it may be of a table with tabs.
        if best.columns < 2 && options.format.is_none() {
            return dialect(best.delimiter, Quotes::Unknown);
        }

        let competitors = fits.iter().filter(|fit| fit.rank() == best.rank());
        let competitors: Vec<_> = competitors.map(|fit| char::from(fit.delimiter)).collect();
        if best.columns > 1 && competitors.contains(&'\t') {
            return dialect(b'\t', Quotes::Unknown);
        }

        // If no delimiter gives the header the key fields, that is the fault to report.
        let has_keys = best.names_keys || options.key_fields.is_empty();
        if best.columns > 1 && competitors.len() > 1 && has_keys {
            return Err(Fault::UnclearDelimiter(competitors));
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

/// Whether each cell that begins with a quote ends with one, and doubles those in between.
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

/// What a delimiter makes of the first rows.
#[derive(Clone, Copy)]
struct Fit {
    delimiter: u8,
    /// Whether there are key fields, and the header names them all.
    names_keys: bool,
    /// False if the first cell is quoted, and another delimiter follows it.
    ends_first_cell: bool,
    columns: usize,
    /// Whether it splits the header and some row. That the rows are even would prove nothing: one
    /// short row spoils that for the real delimiter, and decimal commas achieve it for a false one.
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

/// A comment would pass for the header of a single column. `#id` and `#,name` are real headers.
fn check_no_comments(head: &[u8]) -> Result<(), Fault> {
    if !matches!(head, [b'#', b' ' | b'#' | b'\r' | b'\n', ..]) {
        return Ok(());
    }
    let lines = head.split(|byte| *byte == b'\n');
    let comments = lines.take_while(|line| line.starts_with(b"#"));
    Err(Fault::Comments(comments.count()))
}
