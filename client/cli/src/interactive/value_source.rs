//! Reads the value to write from an argument, a file or the standard input.

use crate::failure::Failure;
use crate::output::quoted;
use crate::session::Session;
use crate::terminal::read_input;
use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use clap::Args;
use std::io::IsTerminal;
use std::path::Path;

#[derive(Debug, Args)]
pub(super) struct ValueSource {
    /// The value, as text
    #[arg(allow_hyphen_values = true)]
    value: Option<String>,
    /// Read the value from this file; - is the standard input
    #[arg(short, long, value_name = "FILE", conflicts_with_all = ["value", "base64"])]
    file: Option<String>,
    /// The value, in base64
    #[arg(
        long,
        value_name = "BASE64",
        allow_hyphen_values = true,
        conflicts_with = "value"
    )]
    base64: Option<String>,
}

impl ValueSource {
    pub(super) fn read(&self, session: &Session) -> Result<Vec<u8>, Failure> {
        if let Some(value) = &self.value {
            if let Some(path) = named_file(value) {
                let remark = format!(
                    "the value is the text {value}: `--file {}` writes what is in the file",
                    quoted(path)
                );
                session.terminal.remark(&remark);
            }
            return Ok(value.clone().into_bytes());
        }
        if let Some(base64) = &self.base64 {
            let decoded = STANDARD.decode(base64.trim());
            return decoded
                .map_err(|error| Failure::usage(format!("the value is not base64: {error}")));
        }
        if let Some(path) = &self.file {
            return read_input(path);
        }

        if std::io::stdin().is_terminal() {
            return Err(Failure::usage(
                "there is no value: give it as the last argument, with --file, or on the standard input",
            ));
        }
        let value = read_input("-")?;
        if value.is_empty() {
            // The likely cause is an empty, unquoted variable in a script.
            return Err(Failure::usage(
                "there is no value, and the standard input is empty: write \"\" or --file - for a value of no bytes",
            ));
        }
        Ok(value)
    }
}

/// Returns the path if `value` names an existing file, either directly or as `@PATH` or
/// `file://PATH`. Used to warn a user who probably meant `--file`.
fn named_file(value: &str) -> Option<&str> {
    let path = ["@", "file://"]
        .into_iter()
        .find_map(|before| value.strip_prefix(before))
        .unwrap_or(value);
    Path::new(path).is_file().then_some(path)
}
