//! Aligned columns without borders, which are easy to read and to process with `cut`.

use comfy_table::{Table, presets};
use std::io::{self, Write};

/// Prints to standard output. A reader that closes early, as `head` does, is not an error.
pub(super) fn print(text: &str) -> io::Result<()> {
    match writeln!(io::stdout(), "{}", text.trim_end()) {
        Err(error) if error.kind() == io::ErrorKind::BrokenPipe => Ok(()),
        result => result,
    }
}

/// A table with a header line.
pub(super) fn table(head: &[&str], rows: impl IntoIterator<Item = Vec<String>>) -> String {
    let mut table = plain();
    table.set_header(head.to_vec());
    table.add_rows(rows);
    trimmed(&table)
}

/// Lines of a name and a value. A line without a name continues the previous value.
pub(super) fn fields(rows: &[(&str, String)]) -> String {
    let mut table = plain();
    let head = |name: &str| if name.is_empty() { String::new() } else { format!("{name}:") };
    table.add_rows(rows.iter().map(|(name, value)| vec![head(name), value.clone()]));
    trimmed(&table)
}

fn plain() -> Table {
    let mut table = Table::new();
    table.load_style(presets::NOTHING);
    table
}

/// Renders a table with each line trimmed.
fn trimmed(table: &Table) -> String {
    let lines = table.lines().map(|line| line.strip_prefix(' ').unwrap_or(&line).trim_end().to_owned());
    lines.collect::<Vec<_>>().join("\n")
}
