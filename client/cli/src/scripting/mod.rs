//! The commands for scripts. Their names, options and output must not change: `list` follows
//! Garage's public guide, and the other commands match Garage's older `k2v-cli`. The tests replay
//! that tool's output, which is recorded in `tests/rust_client/recorded`.

pub(crate) mod index;
pub(crate) mod item;
mod json_list;
pub(crate) mod range;

use crate::failure::Failure;
use crate::output::{Format, Out, printable, readable};
use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use clap::Args;
use k2v_client::Value;

/// The `--human` and `--json` flags of the scripting commands that print lists. The default is
/// human-readable.
#[derive(Clone, Copy, Debug, Args)]
#[group(multiple = false)]
struct ListOutput {
    /// Human-readable text
    #[arg(short = 'H', long, conflicts_with = "output")]
    human: bool,
    /// JSON
    #[arg(short, long, conflicts_with = "output")]
    json: bool,
}

impl ListOutput {
    /// Returns the format selected by `--human` or `--json`. Without either flag, returns the
    /// `--output` format, which defaults to a table.
    fn format(self, out: &Out) -> Format {
        match (self.human, self.json) {
            (true, _) => Format::Table,
            (false, true) => Format::Json,
            (false, false) => out.format_or(Format::Table),
        }
    }
}

/// Prints the result of a poll that timed out.
fn print_unchanged(out: &mut Out, format: Format) -> Result<(), Failure> {
    match format {
        Format::Json | Format::Jsonl => out.line("null"),
        Format::Table | Format::Raw => out.line("Delay expired and value didn't change."),
    }
}

/// Selects the label printed before a value: `utf-8:` for a single item, or `value(utf-8):` in a
/// list. Binary values use `base64` in place of `utf-8`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Heading {
    Item,
    List,
}

/// Formats a value with its label for human-readable output, without a trailing newline. Binary
/// data is encoded as base64. Text is left unchanged, including line feeds, except that control
/// characters are escaped on a terminal.
fn value_line(value: &Value, heading: Heading, is_terminal: bool) -> String {
    let Some(data) = value.data() else {
        return "  tombstone".to_owned();
    };
    let (encoding, text) = match std::str::from_utf8(data) {
        Ok(_) if is_terminal => ("utf-8", readable(data).unwrap_or_default()),
        Ok(text) => ("utf-8", text.to_owned()),
        Err(_) => ("base64", STANDARD.encode(data)),
    };
    match heading {
        Heading::Item => format!("  {encoding}: {text}"),
        Heading::List => format!("  value({encoding}): {text}"),
    }
}

/// Returns `key` for printing: with control characters escaped if the output is a terminal, and
/// otherwise unchanged.
fn key_text(out: &Out, key: &str) -> String {
    if out.is_terminal() {
        printable(key)
    } else {
        key.to_owned()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn values_are_text_base64_or_a_tombstone() {
        let line = |value: Value| value_line(&value, Heading::List, false);
        assert_eq!(line("one\ntwo".into()), "  value(utf-8): one\ntwo");
        assert_eq!(line([0xff_u8, 0].into()), "  value(base64): /wA=");
        assert_eq!(line(Value::Tombstone), "  tombstone");
        assert_eq!(value_line(&"".into(), Heading::Item, false), "  utf-8: ");
    }

    #[test]
    fn only_a_terminal_is_protected_from_control_characters() {
        let line = |is_terminal| value_line(&"a\x1b[2J\nb".into(), Heading::Item, is_terminal);
        assert_eq!(line(false), "  utf-8: a\x1b[2J\nb");
        assert_eq!(line(true), "  utf-8: a\\u{1b}[2J\nb");
    }
}
