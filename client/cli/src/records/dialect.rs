//! Determines the delimiter, the quoting rules and the header line of a CSV or TSV file, from the
//! user's options and the start of the file.

use super::fault::Fault;
use super::header::header_texts;
use super::record::{RecordFormat, find_name};
use super::rows::{Cell, Row, RowReader};
use std::cmp::Reverse;

/// The cell delimiters that are detected automatically. If several match a file equally badly, the
/// last of them in this list is chosen.
pub(super) const DELIMITERS: [u8; 4] = *b"\t|;,";

/// The number of rows after the header that are examined to detect the delimiter, or to recognise
/// that the first row is a title.
const ROWS_COMPARED: usize = 10;

/// The number of rows at the start of a file among which the header is searched for.
const ROWS_SEARCHED: usize = 100;

/// The user's options for parsing a file of records.
#[derive(Default)]
pub(crate) struct ReadOptions<'a> {
    /// The file format, if the user specified it. If no option for tables is given either, the
    /// format is detected from the first non-whitespace character.
    pub(crate) format: Option<RecordFormat>,
    /// The cell delimiter, if the user specified it. Only applies to CSV.
    pub(crate) delimiter: Option<u8>,
    /// The line number of a table's header, if the user specified it.
    pub(crate) header_line: Option<u64>,
    pub(crate) allows_short_rows: bool,
    /// Whether a table is read as it is: with spaces, empty rows and the marks before formulas, and
    /// with the first row as its header.
    pub(crate) is_verbatim: bool,
    /// Whether every record needs a key. If false, a blank line in a single-column table is a row
    /// with an empty cell.
    pub(crate) needs_keys: bool,
    /// The fields from which the keys and the value are taken. The header of a CSV or TSV file must
    /// contain all of them.
    pub(crate) fields: Vec<&'a str>,
}

#[derive(Clone, Copy)]
pub(super) struct Dialect {
    pub(super) delimiter: u8,
    pub(super) quotes: Quotes,
    pub(super) header_line: u64,
    /// Whether rows with text were found above the header.
    pub(super) has_title: bool,
    /// Whether the header has spaces around its names, which are removed.
    pub(super) has_padding: bool,
    /// The first line that names all the requested fields. It is below the header if the rows above
    /// it may be a table, in which those names are data.
    pub(super) fields_line: Option<u64>,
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
        // Excel's line `sep=;` names the delimiter.
        let announced = match head.strip_prefix(b"sep=") {
            Some([delimiter, b'\r' | b'\n', ..]) => Some(*delimiter),
            _ => None,
        };
        let first_line = options
            .header_line
            .unwrap_or(1 + u64::from(announced.is_some()));
        let fit = |delimiter, quotes| Fit::of(head, delimiter, quotes, first_line, options);

        let fits = match (options.format, options.delimiter.or(announced)) {
            (Some(RecordFormat::TsvPlain), _) => vec![fit(b'\t', Quotes::AreText)],
            (Some(RecordFormat::TsvQuoted), _) => vec![fit(b'\t', Quotes::Enclose)],
            (_, Some(delimiter)) => vec![fit(delimiter, Quotes::Enclose)],
            _ => DELIMITERS
                .map(|delimiter| fit(delimiter, Quotes::Enclose))
                .into(),
        };

        // Let the reader report a header with too many cells. With another delimiter, that header
        // would pass as a single name.
        if let Some(fit) = fits.iter().find(|fit| fit.is_too_wide) {
            return Ok(fit.dialect);
        }

        let best = fits.iter().max_by_key(|fit| (fit.rank(), fit.columns()));
        let best = best.unwrap_or(&fits[0]);

        // Let the reader report the missing field, together with the line that has it.
        let fields_line = fits.iter().filter_map(|fit| fit.dialect.fields_line).min();
        if !best.names_fields && fields_line.is_some() {
            return Ok(Self {
                fields_line,
                ..best.dialect
            });
        }

        if !best.names_fields && !options.fixes_header() {
            // A title hides the delimiter if it contains none, or a different one.
            let header_of = |fit: &Fit| {
                let line = fit.line_below_title(options)?;
                (best.columns() < 2 || fit.is(best) || best.is_ragged_at(line)).then_some(line)
            };
            if let Some(header) = fits.iter().find_map(header_of) {
                let title = best.dialect.header_line;
                return Err(Fault::Title { title, header });
            }
        }
        if fits.len() == 1 {
            return Ok(best.dialect);
        }

        let with_unknown_quotes = |fit: &Fit| Self {
            quotes: Quotes::Unknown,
            ..fit.dialect
        };
        // A single-column file contains no delimiter, so it could be TSV, in which the meaning of
        // quotes is unknown.
        if best.columns() < 2 {
            return Ok(match options.format {
                None => with_unknown_quotes(best),
                Some(_) => best.dialect,
            });
        }

        let tied: Vec<_> = fits
            .iter()
            .filter(|fit| fit.rank() == best.rank())
            .collect();
        if let Some(tabs) = tied.iter().find(|fit| fit.dialect.delimiter == b'\t') {
            // Quotes around every name show that quotes enclose the cells.
            let is_enclosed = |cell: &Cell| cell.is_quoted && !cell.has_stray_quote;
            return Ok(match tabs.rows[0].cells.iter().all(is_enclosed) {
                true => tabs.dialect,
                false => with_unknown_quotes(tabs),
            });
        }

        // If no delimiter yields a header with the fields, let the caller report the missing field
        // instead of an ambiguous delimiter.
        if tied.len() > 1 && (best.names_fields || options.fields.is_empty()) {
            let delimiters = tied.iter().map(|fit| char::from(fit.dialect.delimiter));
            return Err(Fault::UnclearDelimiter(delimiters.collect()));
        }
        Ok(best.dialect)
    }

    /// Returns whether spaces around the names of the header are removed. Plain TSV keeps them,
    /// because it has no quotes that could protect a name.
    pub(super) fn trims_names(self, options: &ReadOptions<'_>) -> bool {
        !options.is_verbatim && self.quotes != Quotes::AreText
    }
}

impl ReadOptions<'_> {
    /// Returns whether the user has said which line is the header.
    fn fixes_header(&self) -> bool {
        self.header_line.is_some() || self.is_verbatim
    }
}

/// The first rows of a file, split at one candidate delimiter. Used to detect the delimiter.
struct Fit {
    dialect: Dialect,
    /// The header, followed by the next rows. Empty if the file is empty.
    rows: Vec<Row>,
    /// Whether fields were requested and the header contains all of them.
    names_fields: bool,
    /// Whether the first row has more cells than a table may have.
    is_too_wide: bool,
}

impl Fit {
    fn of(
        head: &[u8],
        delimiter: u8,
        quotes: Quotes,
        line: u64,
        options: &ReadOptions<'_>,
    ) -> Self {
        let mut dialect = Dialect {
            delimiter,
            quotes,
            header_line: line,
            has_title: false,
            has_padding: false,
            fields_line: None,
        };
        let rows_from = |line, trims| {
            let mut reader = RowReader::new(head, delimiter, quotes == Quotes::Enclose);
            reader.trims = trims;
            // Reading from a slice cannot fail.
            let _ = reader.skip_to(line);
            std::iter::from_fn(move || reader.read().transpose()).take(ROWS_SEARCHED)
        };
        let trims = dialect.trims_names(options);
        let mut rows = rows_from(line, trims).peekable();
        let is_too_wide = matches!(rows.peek(), Some(Err(_)));
        let rows = rows
            .map_while(Result::ok)
            .filter(|row| options.fixes_header() || !row.is_empty());
        let mut rows: Vec<_> = rows.collect();

        let position = rows.iter().position(|row| names_fields(row, options));
        dialect.fields_line = position.map(|position| rows[position].place.line);
        let position = position.filter(|position| is_header(&rows, *position, options));
        dialect.has_title = position > Some(0);
        rows.drain(..position.unwrap_or(0));
        rows.truncate(1 + ROWS_COMPARED);

        if let Some(header) = rows.first() {
            dialect.header_line = header.place.line;
            let size = |row: &Row| row.cells.iter().map(|cell| cell.bytes.len()).sum::<usize>();
            let untrimmed = rows_from(header.place.line, false).next();
            dialect.has_padding = untrimmed
                .and_then(Result::ok)
                .is_some_and(|row| size(&row) != size(header));
        }
        Self {
            dialect,
            rows,
            names_fields: position.is_some(),
            is_too_wide,
        }
    }

    fn is(&self, other: &Self) -> bool {
        self.dialect.delimiter == other.dialect.delimiter
    }

    fn columns(&self) -> usize {
        self.rows.first().map_or(0, |header| header.cells.len())
    }

    /// Returns whether the row on `line` differs in length from the header.
    fn is_ragged_at(&self, line: u64) -> bool {
        let row = self.rows.iter().find(|row| row.place.line == line);
        row.is_some_and(|row| row.cells.len() != self.columns())
    }

    /// Returns a value that is greater for a delimiter that matches the file better.
    fn rank(&self) -> impl Ord + use<> {
        // If a quoted first cell is followed by another character, that is the real delimiter.
        let header = self.rows.first();
        let ends_first_cell = header.is_none_or(|header| !header.cells[0].has_stray_quote);

        // Equal row lengths would be a poor test: one short row would rule out the real delimiter,
        // and decimal commas can give equal lengths for a wrong delimiter.
        let is_split = self.columns() > 1;
        let splits_rows = is_split && self.rows[1..].iter().any(|row| row.cells.len() > 1);

        let names_fields_at = self
            .names_fields
            .then_some(Reverse(self.dialect.header_line));
        (names_fields_at, ends_first_cell, splits_rows, is_split)
    }

    /// If the first row looks like a title or a comment, returns the line of the likely header.
    fn line_below_title(&self, options: &ReadOptions<'_>) -> Option<u64> {
        let (first, below) = self.rows.split_first()?;

        // Headers such as `#id` and `#,name` are not comments.
        let text = first.cells[0].bytes.as_slice();
        let is_remark =
            matches!(text, [b'#', b' ' | b'#', ..]) || (text == b"#" && self.columns() == 1);
        if is_remark && is_comment(first) && options.format.is_none() {
            let header = below.iter().find(|row| !is_comment(row));
            let after = self.rows.last()?.place.line + 1;
            return Some(header.map_or(after, |row| row.place.line));
        }

        // A row that names groups of columns has gaps, and the header below it has none.
        let named = first.cells.iter().rposition(|cell| !cell.bytes.is_empty());
        if !text.is_empty() && named >= Some(first.filled()) {
            let header = below.first().filter(|row| row.filled() == self.columns());
            return header.map(|row| row.place.line);
        }

        if text.is_empty() {
            return None;
        }
        // A title that contains the delimiter is recognised only above a wider table.
        if first.filled() > 1 {
            let is_wider = |row: &Row| row.cells.len() > self.columns();
            let is_table = below.len() > 1 && below.iter().all(is_wider);
            return (is_table && below[0].filled() > self.columns()).then(|| below[0].place.line);
        }

        // Some programs leave the name of the first column empty.
        let width = |row: &Row| row.filled() + usize::from(row.cells[0].bytes.is_empty());
        let widest = below.iter().map(width).max().filter(|width| *width > 1)?;
        let table = &below[below.iter().position(|row| width(row) == widest)?..];

        // A single column may contain a delimiter as text, but hardly in every row.
        let is_table = table.len() > 1 && table.iter().all(|row| row.cells.len() > 1);
        (is_table || self.columns() > 1).then_some(table[0].place.line)
    }
}

/// Returns whether fields were requested and `row` contains all their names.
fn names_fields(row: &Row, options: &ReadOptions<'_>) -> bool {
    let names = header_texts(row, options.is_verbatim).unwrap_or_default();
    let is_named = |field: &&str| find_name(field, names.iter().map(AsRef::as_ref)).is_some();
    !options.fields.is_empty() && options.fields.iter().all(is_named)
}

/// Returns whether the row at `position` can be taken as the header, because the rows before it are
/// comments, or have fewer cells with text, as a title does.
fn is_header(rows: &[Row], position: usize, options: &ReadOptions<'_>) -> bool {
    let is_title = |row: &Row| is_comment(row) || row.filled() < rows[position].filled();
    let may_skip = |row| !options.fixes_header() && is_title(row);
    rows[..position].iter().all(may_skip)
}

fn is_comment(row: &Row) -> bool {
    !row.cells[0].is_quoted && row.cells[0].bytes.starts_with(b"#")
}
