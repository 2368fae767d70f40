//! The first row of a table, and the names that it gives to the fields.
//!
//! A header may repeat a name, most often the empty one, as in `id,name,,`. The fields of a record
//! must differ, so each repetition gets the number of its column. An export takes it off again.

use std::collections::BTreeSet;

pub(super) fn field_names<'a>(header: impl IntoIterator<Item = &'a str>) -> Vec<String> {
    let mut seen = BTreeSet::new();
    let name = |(index, cell): (usize, &'a str)| match seen.insert(cell) {
        true => cell.to_owned(),
        false => format!("{cell}{}", suffix(index)),
    };
    header.into_iter().enumerate().map(name).collect()
}

/// The inverse of [`field_names`].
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
