//! The result of a command, and its output as text, as JSON or in a short form for scripts.

use super::error::CliError;
use super::table::print;
use clap::ValueEnum;
use serde::Serialize;
use serde_json::{Value, json};

/// The output format.
#[derive(Clone, Copy, PartialEq, Eq, Debug, ValueEnum)]
pub(super) enum Format {
    /// Tables and sentences
    Table,
    /// The response of the admin API
    Json,
}

/// The result of a command.
pub(super) struct Report {
    answer: Value,
    text: String,
    short: Option<String>,
    failure: Option<CliError>,
}

impl Report {
    /// A response of the node with its text form.
    pub(super) fn new(answer: &impl Serialize, text: impl Into<String>) -> Report {
        let answer = serde_json::to_value(answer).expect("the bodies of the admin API have a JSON form");
        Report { answer, text: text.into(), short: None, failure: None }
    }

    /// The result of an action that has no response body.
    pub(super) fn done(text: String) -> Report {
        Report::new(&json!({ "message": text }), text)
    }

    /// A response whose text form is JSON too.
    pub(super) fn json(answer: &impl Serialize) -> Report {
        let report = Report::new(answer, "");
        Report { text: format!("{:#}", report.answer), ..report }
    }

    /// Sets the short form for scripts: the id or the secret.
    pub(super) fn short(self, short: impl Into<String>) -> Report {
        Report { short: Some(short.into()), ..self }
    }

    /// Makes the command fail after the report is printed.
    pub(super) fn failing(self, failure: Option<CliError>) -> Report {
        Report { failure, ..self }
    }

    /// Prints the report. In quiet mode, a report without a short form prints nothing.
    pub(super) fn print(self, format: Format, is_quiet: bool) -> Result<(), CliError> {
        let text = match (is_quiet, format) {
            (true, _) => self.short.unwrap_or_default(),
            (false, Format::Table) => self.text,
            (false, Format::Json) => format!("{:#}", self.answer),
        };
        if !text.is_empty() {
            print(&text)?;
        }
        self.failure.map_or(Ok(()), Err)
    }
}
