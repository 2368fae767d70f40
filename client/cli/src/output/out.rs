//! The standard output, and its formats.

use super::text::{printable, printable_json, wrap};
use crate::failure::Failure;
use clap::ValueEnum;
use serde::Serialize;
use std::io::{self, BufWriter, IsTerminal, Stdout, Write};
use terminal_size::{Height, Width};

/// The buffered standard output of a command, with the requested format and colour setting.
///
/// Bytes are written unchanged. If colours are off, styles are never emitted, so no filter is
/// needed that would also strip escape sequences from stored values.
pub(crate) struct Out {
    writer: BufWriter<Stdout>,
    format: Option<Format>,
    is_terminal: bool,
    has_colours: bool,
}

/// The assumed width of a terminal that does not report one.
const WIDTH_UNKNOWN: usize = 80;

/// Returns the width of the terminal attached to the standard error, or `WIDTH_UNKNOWN` if the
/// width is not available.
pub(crate) fn stderr_width() -> usize {
    columns(terminal_size::terminal_size_of(io::stderr()))
}

/// Returns the number of columns in a terminal size. Falls back to `WIDTH_UNKNOWN` if the size is
/// missing or 0, as some terminals report.
fn columns(size: Option<(Width, Height)>) -> usize {
    match size {
        Some((Width(columns), _)) if columns > 0 => usize::from(columns),
        Some(_) | None => WIDTH_UNKNOWN,
    }
}

impl Out {
    pub(crate) fn new(format: Option<Format>) -> Self {
        let stdout = io::stdout();
        let choice = anstream::AutoStream::choice(&stdout);
        Self {
            is_terminal: stdout.is_terminal(),
            has_colours: choice != anstream::ColorChoice::Never,
            writer: BufWriter::new(stdout),
            format,
        }
    }

    /// Returns the format requested with `--output`, or `default` if none was requested.
    pub(crate) fn format_or(&self, default: Format) -> Format {
        self.format.unwrap_or(default)
    }

    pub(crate) fn format(&self) -> Option<Format> {
        self.format
    }

    pub(crate) fn is_terminal(&self) -> bool {
        self.is_terminal
    }

    /// Returns the width of the terminal. Returns `None` if the standard output is not a terminal,
    /// so that nothing is truncated.
    pub(crate) fn width(&self) -> Option<usize> {
        if !self.is_terminal {
            return None;
        }
        Some(columns(terminal_size::terminal_size_of(io::stdout())))
    }

    /// Wraps a text that starts at column `indent` to the terminal's width.
    pub(crate) fn wrapped(&self, text: &str, indent: usize) -> Vec<String> {
        wrap(text, self.width().map(|width| width.saturating_sub(indent)))
    }

    /// Returns `text` wrapped in the escape sequences for `style`, or unchanged if colours are off.
    pub(crate) fn styled(&self, style: anstyle::Style, text: &str) -> String {
        if self.has_colours {
            format!("{style}{text}{style:#}")
        } else {
            text.to_owned()
        }
    }

    pub(crate) fn bytes(&mut self, bytes: &[u8]) -> Result<(), Failure> {
        self.writer.write_all(bytes).map_err(Failure::output)
    }

    pub(crate) fn text(&mut self, text: &str) -> Result<(), Failure> {
        self.bytes(text.as_bytes())
    }

    pub(crate) fn line(&mut self, text: &str) -> Result<(), Failure> {
        self.text(text)?;
        self.text("\n")
    }

    /// Writes `value` as compact JSON, without a trailing newline.
    pub(crate) fn json(&mut self, value: &impl Serialize) -> Result<(), Failure> {
        let text = serde_json::to_string(value).map_err(|error| Failure::output(error.into()))?;
        self.text(&printable_json(&text))
    }

    /// Writes `value` as compact JSON, followed by a newline.
    pub(crate) fn json_line(&mut self, value: &impl Serialize) -> Result<(), Failure> {
        self.json(value)?;
        self.text("\n")
    }

    /// Writes `value` as pretty-printed JSON, without a trailing newline. Every line except the
    /// first is indented by `spaces` additional spaces.
    pub(crate) fn json_indented(
        &mut self,
        value: &impl Serialize,
        spaces: usize,
    ) -> Result<(), Failure> {
        let text =
            serde_json::to_string_pretty(value).map_err(|error| Failure::output(error.into()))?;
        // This replacement cannot alter JSON strings, because their line feeds are escaped.
        self.text(&printable_json(&text).replace('\n', &format!("\n{}", " ".repeat(spaces))))
    }

    /// Writes `value` as JSON followed by a newline: pretty-printed on a terminal, and otherwise on
    /// one line.
    pub(crate) fn json_document(&mut self, value: &impl Serialize) -> Result<(), Failure> {
        if self.is_terminal {
            self.json_indented(value, 0)?;
            return self.text("\n");
        }
        self.json_line(value)
    }

    /// Returns a writer for untrusted text, such as stored values. On a terminal, the writer
    /// escapes control characters except line feeds, so each write must contain whole UTF-8
    /// characters.
    pub(crate) fn untrusted(&mut self) -> impl Write {
        Untrusted(self)
    }

    /// Drops the buffered bytes after a failed write, so that the final flush does not print them.
    pub(crate) fn discard(&mut self) {
        let failed = std::mem::replace(&mut self.writer, BufWriter::new(io::stdout()));
        drop(failed.into_parts());
    }

    pub(crate) fn flush(&mut self) -> Result<(), Failure> {
        self.writer.flush().map_err(Failure::output)
    }
}

struct Untrusted<'a>(&'a mut Out);

impl Write for Untrusted<'_> {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        if !self.0.is_terminal {
            return self.0.writer.write(bytes);
        }
        let text = String::from_utf8_lossy(bytes);
        let lines: Vec<_> = text.split('\n').map(printable).collect();
        self.0.writer.write_all(lines.join("\n").as_bytes())?;
        Ok(bytes.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        self.0.writer.flush()
    }
}

/// How results are printed.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub(crate) enum Format {
    /// A human-readable table
    Table,
    /// One JSON document
    Json,
    /// One JSON object per line
    Jsonl,
    /// Only the values, or only the keys
    Raw,
}

impl Format {
    /// Whether results and errors are printed as JSON.
    pub(crate) fn is_json(self) -> bool {
        matches!(self, Self::Json | Self::Jsonl)
    }
}

/// When colours are used.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, ValueEnum)]
pub(crate) enum ColorChoice {
    /// On a terminal, unless NO_COLOR is set
    #[default]
    Auto,
    /// Always
    Always,
    /// Never
    Never,
}

impl ColorChoice {
    /// Sets this choice as the process-wide colour setting of `anstream`.
    pub(crate) fn apply(self) {
        let choice = match self {
            Self::Auto => anstream::ColorChoice::Auto,
            Self::Always => anstream::ColorChoice::Always,
            Self::Never => anstream::ColorChoice::Never,
        };
        choice.write_global();
    }
}
