//! The result of a command, and its output as text, as JSON or in a short form for scripts.

use super::error::CliError;
use clap::ValueEnum;
use comfy_table::{Table, presets};
use serde::Serialize;
use serde_json::{Value, json};
use std::fmt;
use std::io::{self, BufRead, IsTerminal, Write};

/// Prints a line to standard error like `eprintln!`, but escapes control characters and ignores a
/// closed pipe.
macro_rules! note {
    ($($argument:tt)*) => {
        $crate::report::print_note(format_args!($($argument)*))
    };
}
pub(super) use note;

/// The output format.
#[derive(Clone, Copy, PartialEq, Eq, Debug, ValueEnum)]
pub(super) enum Format {
    /// Tables and sentences
    Table,
    /// The response of the admin API
    Json,
}

/// The result of a command: its JSON, text and short forms, and an optional error to exit with
/// after printing.
pub(super) struct Report {
    answer: Value,
    text: String,
    short: Option<String>,
    failure: Option<CliError>,
}

impl Report {
    /// Creates a report with `answer` as its JSON form and `text` as its text form.
    pub(super) fn new(answer: &impl Serialize, text: impl Into<String>) -> Report {
        let answer =
            serde_json::to_value(answer).expect("the bodies of the admin API have a JSON form");
        Report {
            answer,
            text: text.into(),
            short: None,
            failure: None,
        }
    }

    /// Creates a report for an action that has no response body. The JSON form is
    /// `{"message": text}`.
    pub(super) fn done(text: String) -> Report {
        Report::new(&json!({ "message": text }), text)
    }

    /// Creates a report that prints `answer` as JSON in both output formats.
    pub(super) fn json(answer: &impl Serialize) -> Report {
        let report = Report::new(answer, "");
        Report {
            text: harmless_json(&report.answer),
            ..report
        }
    }

    /// Sets the short form that `--quiet` prints for scripts, such as an id or a secret.
    pub(super) fn short(self, short: impl Into<String>) -> Report {
        Report {
            short: Some(short.into()),
            ..self
        }
    }

    /// Adds a paragraph to the text form.
    pub(super) fn followed_by(self, paragraph: &str) -> Report {
        Report {
            text: format!("{}\n\n{paragraph}", self.text),
            ..self
        }
    }

    /// Sets the error with which the command fails after printing the report. With `None`, the
    /// command succeeds.
    pub(super) fn failing(self, failure: Option<CliError>) -> Report {
        Report { failure, ..self }
    }

    /// Prints the report, then returns the report's error if it has one. In quiet mode, a report
    /// without a short form prints nothing.
    pub(super) fn print(self, format: Format, is_quiet: bool) -> Result<(), CliError> {
        let text = self.output(format, is_quiet);
        if !text.is_empty() {
            print(&text)?;
        }
        self.failure.map_or(Ok(()), Err)
    }

    /// Returns the text that [`Report::print`] prints. Control characters are escaped, except in
    /// the short form, which scripts need unchanged.
    pub(super) fn output(&self, format: Format, is_quiet: bool) -> String {
        match (is_quiet, format) {
            (true, _) => self.short.clone().unwrap_or_default(),
            (false, Format::Table) => harmless(&self.text),
            (false, Format::Json) => harmless_json(&self.answer),
        }
    }
}

/// Implements the `note!` macro.
pub(super) fn print_note(text: fmt::Arguments<'_>) {
    let _ = writeln!(io::stderr(), "{}", harmless(&text.to_string()));
}

/// Prints to standard output. A reader that closes early, as `head` does, is not an error.
pub(super) fn print(text: &str) -> io::Result<()> {
    match writeln!(io::stdout(), "{}", text.trim_end()) {
        Err(error) if error.kind() == io::ErrorKind::BrokenPipe => Ok(()),
        result => result,
    }
}

pub(super) fn table(head: &[&str], rows: impl IntoIterator<Item = Vec<String>>) -> String {
    let mut table = plain();
    table.set_header(head.to_vec());
    table.add_rows(
        rows.into_iter()
            .map(|row| row.iter().map(|cell| harmless(cell)).collect::<Vec<_>>()),
    );
    trimmed(&table)
}

/// Formats `rows` as aligned `name: value` lines. A row with an empty name continues the previous
/// value.
pub(super) fn fields(rows: &[(&str, String)]) -> String {
    let mut table = plain();
    let head = |name: &str| {
        if name.is_empty() {
            String::new()
        } else {
            format!("{name}:")
        }
    };
    table.add_rows(
        rows.iter()
            .map(|(name, value)| vec![head(name), harmless(value)]),
    );
    trimmed(&table)
}

/// Formats an optional value for a table cell, with `-` for `None`.
pub(super) fn or_dash(value: Option<impl ToString>) -> String {
    value.map_or("-".to_owned(), |value| value.to_string())
}

/// Escapes control characters, including line feeds, so that text from another program cannot forge
/// a line of a report.
pub(super) fn harmless_line(text: &str) -> String {
    harmless(text).replace('\n', "\\n")
}

/// Escapes terminal control characters and Unicode direction controls, but keeps line feeds. Output
/// needs this because it contains names and error messages from other users and programs.
fn harmless(cell: &str) -> String {
    cell.chars()
        .map(|c| {
            if is_command(c) {
                c.escape_default().to_string()
            } else {
                c.to_string()
            }
        })
        .collect()
}

/// Pretty-prints `value` as JSON, with terminal control characters and Unicode direction controls
/// as `\u` escapes. The result is still valid JSON, because these characters can occur only inside
/// strings.
fn harmless_json(value: &Value) -> String {
    let escaped = |c: char| {
        if is_command(c) {
            format!("\\u{:04x}", u32::from(c))
        } else {
            c.to_string()
        }
    };
    format!("{value:#}").chars().map(escaped).collect()
}

fn is_command(c: char) -> bool {
    (c.is_control() && c != '\n')
        || matches!(c, '\u{61c}' | '\u{200e}' | '\u{200f}' | '\u{2028}'..='\u{202e}' | '\u{2066}'..='\u{2069}')
}

fn plain() -> Table {
    let mut table = Table::new();
    table.load_style(presets::NOTHING);
    table
}

fn trimmed(table: &Table) -> String {
    let lines = table.lines().map(|line| {
        line.strip_prefix(' ')
            .unwrap_or(&line)
            .trim_end()
            .to_owned()
    });
    lines.collect::<Vec<_>>().join("\n")
}

/// Asks `question` on the terminal unless `is_confirmed` (`--yes`) is set. Fails if the user does
/// not answer yes, or if there is no terminal.
pub(super) fn confirm(is_confirmed: bool, question: &str) -> Result<(), CliError> {
    if is_confirmed {
        return Ok(());
    }
    if !io::stdin().is_terminal() || !io::stderr().is_terminal() {
        return Err(CliError::NeedsYes {
            question: question.to_owned(),
        });
    }
    ask(question, &mut io::stdin().lock(), &mut io::stderr())
}

fn ask(question: &str, answers: &mut impl BufRead, out: &mut impl Write) -> Result<(), CliError> {
    write!(out, "{} [y/N] ", harmless(question))?;
    out.flush()?;
    let mut answer = String::new();
    answers.read_line(&mut answer).map_err(CliError::Input)?;
    match answer.trim().to_ascii_lowercase().as_str() {
        "y" | "yes" => Ok(()),
        _ => Err(CliError::Declined),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn no_text_commands_the_terminal() {
        let cell = "é\u{1b}[2J\r\u{9b}\u{2028}\u{202e}".to_owned();
        for text in [
            table(&["Name"], [vec![cell.clone()]]),
            Report::done(cell.clone()).output(Format::Table, false),
            fields(&[("Name", cell)]),
        ] {
            assert!(
                text.ends_with(r"é\u{1b}[2J\r\u{9b}\u{2028}\u{202e}"),
                "{text}"
            );
        }
    }

    #[test]
    fn no_json_commands_the_terminal() {
        let value = json!(["é\\\u{9b}\u{202e}\n"]);
        let text = Report::json(&value).text;
        assert!(text.contains(r"é\\\u009b\u202e\n"), "{text}");
        assert_eq!(serde_json::from_str::<Value>(&text).unwrap(), value);
    }

    #[test]
    fn only_yes_confirms() {
        for (answer, is_yes) in [
            ("y\n", true),
            ("Yes\n", true),
            ("\n", false),
            ("", false),
            ("yellow\n", false),
        ] {
            let mut shown = Vec::new();
            assert_eq!(
                ask("Delete it?", &mut answer.as_bytes(), &mut shown).is_ok(),
                is_yes,
                "{answer:?}"
            );
            assert_eq!(shown, b"Delete it? [y/N] ");
        }
    }
}
