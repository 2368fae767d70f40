//! Converts between the header row of a CSV or TSV file and the field names of its records.
//!
//! A header may repeat a name, most often the empty name, as in `id,name,,`. Field names must be
//! unique, so each duplicate gets its column number as a suffix, such as `(column 4)`. An export
//! removes the suffix again.

use std::collections::BTreeSet;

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
