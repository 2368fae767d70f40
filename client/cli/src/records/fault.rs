//! The errors that can be found in an input file or in one of its records.

use crate::output::count;

/// An error in the content of an input file.
///
/// Each message is a predicate that follows a subject such as "line 3" or "the file". Errors for
/// which a corrected command can be suggested have their own variants, and the rest use `Other`.
#[derive(Clone, Debug, thiserror::Error)]
pub(crate) enum Fault {
    #[error("is not text in its encoding: its first line has a zero byte")]
    ZeroByte,
    #[error("has bytes that are not text in its encoding")]
    NotText,
    /// The first row of a table, on the line `title`, is probably not its header.
    #[error("seems to have a title or a comment on line {title}, above a header on line {header}")]
    Title { title: u64, header: u64 },
    /// The first row lacks a field that the user named, and the row on the line `header` has them all.
    #[error("{why}, but line {header} does")]
    FieldsBelow { why: String, header: u64 },
    #[error("is a table with more than one possible delimiter")]
    UnclearDelimiter(Vec<char>),
    #[error("has a cell that begins with a quote, which may or may not be part of its text")]
    UnclearQuote { has_tabs: bool },
    #[error("has {}, but the header has {names}", count(*.cells as u64, "cell"))]
    RowLength { cells: usize, names: usize },
    /// The file is a single JSON object whose records are in nested arrays. Contains the field path
    /// to each array of objects.
    #[error("is one JSON object, with its records in an array")]
    Wrapped(Vec<Vec<String>>),
    #[error("ends within its JSON: each object must be on one line")]
    Unclosed,
    #[error("may continue the JSON of the line before it")]
    Continued,
    /// The record lacks a field that the user named, or the field contains the wanted one.
    #[error("{why}")]
    NoField {
        why: String,
        /// The name or path that the user gave.
        field: String,
        /// The path of a field that the user may have meant. Suggested as a correction.
        similar: Option<String>,
    },
    /// The key field exists, but its value cannot be a key.
    #[error("{0}")]
    NoKey(String),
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
