//! The errors that can be found in an input file or in one of its records.

use crate::output::count;
use encoding_rs::Encoding;

/// An error in the content of an input file.
///
/// Each message is a predicate that follows a subject such as "line 3" or "the file". Errors for
/// which a corrected command can be suggested have their own variants, and the rest use `Other`.
#[derive(Clone, Debug, thiserror::Error)]
pub(crate) enum Fault {
    /// The file is compressed or in UTF-32. `form` describes the format, and `filter` is a shell
    /// command that converts the file to text.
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
    /// The file begins with this many lines that look like `#` comments.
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
    /// The file is a single JSON object whose records are in nested arrays. Contains the field path
    /// to each array of objects.
    #[error("is one JSON object, with its records in an array")]
    Wrapped(Vec<Vec<String>>),
    #[error("ends within its JSON: each object must be on one line")]
    Unclosed,
    #[error("may continue the JSON of the line before it")]
    Continued,
    #[error("{why}")]
    NoKey {
        why: String,
        /// The name or path of the key field that the user requested.
        field: String,
        /// The path of a usable key nested inside the requested field, if there is one. Suggested
        /// to the user as a correction.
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
