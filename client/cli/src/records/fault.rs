//! What is wrong with a file or with one of its records.

use crate::output::count;
use encoding_rs::Encoding;

/// Each text completes a sentence about a line, or about the file. A fault has a variant of its own
/// if another command can read the file.
#[derive(Clone, Debug, thiserror::Error)]
pub(crate) enum Fault {
    /// With the command that turns its standard input into text.
    #[error("is {form}")]
    Packed {
        form: &'static str,
        filter: &'static str,
    },
    #[error("is UTF-16 without a byte order mark")]
    UnmarkedUtf16(&'static Encoding),
    #[error("is UTF-8, which would be garbled if it were read as {}", .0.name())]
    WrongEncoding(&'static Encoding),
    #[error("is not UTF-16")]
    NotUtf16,
    #[error("has bytes that are not text in its encoding")]
    NotText,
    /// With the number of their lines.
    #[error("begins with comments, or with a header that looks like one")]
    Comments(usize),
    #[error("begins with Excel's line `sep=`, which is no header")]
    DelimiterLine,
    #[error("is a table with more than one possible delimiter")]
    UnclearDelimiter(Vec<char>),
    #[error("has a cell that begins with a quote, which may or may not be part of its text")]
    UnclearQuote { has_tabs: bool },
    #[error("has {}, but the header has {names}", count(*.cells as u64, "cell"))]
    RowLength { cells: usize, names: usize },
    /// With the path to each array of objects in it.
    #[error("is one JSON object, with its records in an array")]
    Wrapped(Vec<Vec<String>>),
    #[error("ends within its JSON: each object must be on one line")]
    Unclosed,
    #[error("may continue the JSON of the line before it")]
    Continued,
    #[error("{why}")]
    NoKey {
        why: String,
        /// The field that was asked for.
        field: String,
        /// A path that leads through that field to a key.
        nested: Option<String>,
    },
    #[error("repeats the key {key} of {first}")]
    Repeated { key: String, first: String },
    #[error("{0}")]
    Other(String),
}

impl From<String> for Fault {
    fn from(why: String) -> Self {
        Self::Other(why)
    }
}

impl From<&str> for Fault {
    fn from(why: &str) -> Self {
        Self::Other(why.to_owned())
    }
}
