//! Converts between the header row of a CSV or TSV file and the field names of its records.
//!
//! A header may repeat a name, most often the empty name, as in `id,name,,`. Field names must be
//! unique, so each duplicate gets its column number as a suffix, such as `(column 4)`. An export
//! removes the suffix again.

use super::fault::Fault;
use super::formula::unescape;
use super::rows::Row;
use std::borrow::Cow;
use std::collections::BTreeSet;

/// Returns the text of each cell of `header`, without the marks before formulas unless
/// `is_verbatim` is set.
pub(super) fn header_texts(header: &Row, is_verbatim: bool) -> Result<Vec<Cow<'_, str>>, Fault> {
    let texts = header.cells.iter().map(|cell| {
        let text = str::from_utf8(&cell.bytes).map_err(|_| Fault::NotText)?;
        Ok(if is_verbatim {
            text.into()
        } else {
            unescape(text)
        })
    });
    texts.collect()
}

pub(super) fn field_names<'a>(header: impl IntoIterator<Item = &'a str>) -> Vec<String> {
    let mut seen = BTreeSet::new();
    let name = |(index, cell): (usize, &'a str)| match seen.insert(cell) {
        true => cell.to_owned(),
        false => format!("{cell}{}", suffix(index)),
    };
    header.into_iter().enumerate().map(name).collect()
}

/// Converts field names back to header cells, by removing the `(column N)` suffixes that
/// [`field_names`] adds to duplicate names.
pub(super) fn header_cells(names: &[String]) -> Vec<String> {
    let mut seen = BTreeSet::new();
    let mut cells = Vec::new();
    for (index, name) in names.iter().enumerate() {
        let repeated = name.strip_suffix(&suffix(index));
        let cell = repeated.filter(|cell| seen.contains(cell)).unwrap_or(name);
        seen.insert(cell);
        cells.push(cell.to_owned());
    }
    cells
}

fn suffix(index: usize) -> String {
    format!("(column {})", index + 1)
}
