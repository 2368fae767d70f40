//! The input of an import: sequential reading, its limits, and the positions reported in errors.

use super::fault::Fault;
use crate::encoding::Decoder;
use encoding_rs::Encoding;
use std::fmt;
use std::io::{self, BufRead, BufReader, Cursor, Read};

/// The size limit for one record, which is read into memory. It is twice the size of the largest
/// request that a server accepts by default.
pub(super) const RECORD_BYTES_MAX: u64 = 128 * 1024 * 1024;

/// The size limit for one line of an export, which has all values of an item in base64.
const EXPORTED_BYTES_MAX: u64 = 512 * 1024 * 1024;

/// The number of bytes that are read ahead to detect a file's format. This is enough for a header
/// with a few thousand columns.
const HEAD_BYTES_MAX: u64 = 64 * 1024;

/// The maximum number of commas, colons and brackets in JSON that is not a record. Only keys can contain many
/// of them, and the 1,000 longest keys of a transaction have fewer bytes.
const SEPARATORS_MAX: usize = 1_100_000;

/// Returns whether `json`, an exported item or a transaction, has more values than any valid one.
/// Parsing such JSON would take many times its size in memory.
pub(crate) fn has_too_many_values(json: &[u8]) -> bool {
    let mut separators = json
        .iter()
        .filter(|byte| matches!(byte, b',' | b':' | b'['));
    separators.nth(SEPARATORS_MAX).is_some()
}

pub(super) type Stream = BufReader<Box<dyn Read>>;

/// A file or a pipe, converted to UTF-8, whose start can be inspected before it is read.
pub(crate) struct Input {
    head: Vec<u8>,
    /// The unread input after `head`. `None` if `head` contains the whole file.
    rest: Option<Box<dyn Read>>,
    encoding: &'static Encoding,
}

impl Input {
    /// Reads the start of `file`, which is in `encoding` unless it begins with a byte order mark.
    pub(crate) fn new(file: Box<dyn Read>, encoding: &'static Encoding) -> io::Result<Self> {
        let mut text = Decoder::new(file, encoding);
        let mut head = Vec::new();
        text.by_ref().take(HEAD_BYTES_MAX).read_to_end(&mut head)?;

        let is_whole = (head.len() as u64) < HEAD_BYTES_MAX;
        Ok(Self {
            head,
            encoding: text.encoding(),
            rest: (!is_whole).then(|| Box::new(text) as Box<dyn Read>),
        })
    }

    /// Returns the buffered start of the input, as UTF-8 and without a byte order mark.
    pub(crate) fn head(&self) -> &[u8] {
        &self.head
    }

    /// Returns whether the first line has a zero byte. That byte is valid UTF-8, so a header would
    /// otherwise accept UTF-16 or an archive as text.
    pub(crate) fn is_binary(&self) -> bool {
        let mut first_line = self.head.iter().take_while(|byte| **byte != b'\n');
        first_line.any(|byte| *byte == 0)
    }

    /// Returns whether `head` contains the entire input.
    pub(super) fn is_whole(&self) -> bool {
        self.rest.is_none()
    }

    pub(crate) fn encoding(&self) -> &'static Encoding {
        self.encoding
    }

    /// Returns a separate `Input` that contains only the buffered start of this input, so that it
    /// can be parsed without consuming anything. If the input is longer, the copy is cut after its
    /// last complete line, if it has one.
    pub(crate) fn preview(&self) -> Self {
        let mut head = self.head.clone();
        let mut rest: Option<Box<dyn Read>> = None;
        if !self.is_whole() {
            let line_end = head.iter().rposition(|byte| b"\r\n".contains(byte));
            head.truncate(line_end.unwrap_or(head.len()));
            rest = Some(Box::new(io::empty()));
        }
        Self {
            head,
            rest,
            encoding: self.encoding,
        }
    }

    pub(super) fn into_stream(self) -> Stream {
        let rest = self.rest.unwrap_or_else(|| Box::new(io::empty()));
        BufReader::new(Box::new(Cursor::new(self.head).chain(rest)))
    }
}

/// A reader that yields the non-blank lines of an input, with their line numbers.
pub(crate) struct Lines {
    stream: Stream,
    text: Vec<u8>,
    number: u64,
    bytes_max: u64,
}

impl Lines {
    pub(crate) fn of_export(input: Input) -> Self {
        Self::new(input, EXPORTED_BYTES_MAX)
    }

    pub(super) fn new(input: Input, bytes_max: u64) -> Self {
        Self {
            stream: input.into_stream(),
            text: Vec::new(),
            number: 0,
            bytes_max,
        }
    }

    /// Reads the next non-blank line and parses it with `parse`. Returns the line's position and
    /// the parsed value, or `None` at the end of the input.
    pub(crate) fn read<T>(
        &mut self,
        parse: impl FnOnce(&[u8]) -> Result<T, Fault>,
    ) -> Result<Option<(Place, T)>, ReadError> {
        loop {
            self.text.clear();
            self.number += 1;
            let place = Place::line(self.number);
            let mut bounded = self.stream.by_ref().take(self.bytes_max);
            match bounded.read_until(b'\n', &mut self.text)? as u64 {
                0 => return Ok(None),
                read if read == self.bytes_max => return Err(ReadError::TooLong(place, read)),
                _ => {}
            }

            let text = without_mark(&self.text);
            if !text.trim_ascii().is_empty() {
                return place.locate(parse(text)).map(Some);
            }
        }
    }
}

/// Strips the byte order mark that a line has if two files were concatenated.
pub(crate) fn without_mark(line: &[u8]) -> &[u8] {
    line.strip_prefix("\u{feff}".as_bytes()).unwrap_or(line)
}

/// The position at which a record begins in the input, for error messages. Both numbers start at 1.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Place {
    pub(crate) line: u64,
    /// The record's element number, if the input is a JSON array. The line number is not enough,
    /// because the whole array may be on one line.
    pub(crate) element: Option<u64>,
}

impl Place {
    pub(super) fn line(line: u64) -> Self {
        Self {
            line,
            element: None,
        }
    }

    /// Returns the number that identifies the record in messages: its element number in a JSON
    /// array, and otherwise its line number. See [`Self::unit`].
    pub(crate) fn number(self) -> u64 {
        self.element.unwrap_or(self.line)
    }

    /// Returns the word for what [`Self::number`] counts: "record" in a JSON array, and otherwise
    /// "line".
    pub(crate) fn unit(self) -> &'static str {
        match self.element {
            Some(_) => "record",
            None => "line",
        }
    }

    /// Attaches this position to the result of parsing a record. A parse error becomes
    /// `ReadError::Invalid`.
    pub(crate) fn locate<T>(self, parsed: Result<T, Fault>) -> Result<(Self, T), ReadError> {
        match parsed {
            Ok(record) => Ok((self, record)),
            Err(why) => Err(ReadError::Invalid(self, why)),
        }
    }
}

impl fmt::Display for Place {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.element {
            Some(element) => write!(f, "line {} (record {element})", self.line),
            None => write!(f, "line {}", self.line),
        }
    }
}

/// An error from reading the next record. Reading can continue after `Invalid`, and all other
/// variants are fatal.
#[derive(Debug, thiserror::Error)]
pub(crate) enum ReadError {
    #[error("{0} {1}")]
    Invalid(Place, Fault),
    /// A fatal error at this position: the header is invalid, or the start of the next record
    /// cannot be found.
    #[error("{0} {1}")]
    Broken(Place, Fault),
    /// The file as a whole cannot be read, for example because it is compressed or has the wrong
    /// encoding.
    #[error("the file {0}")]
    Unreadable(Fault),
    #[error("{0} is longer than {1} bytes")]
    TooLong(Place, u64),
    #[error(transparent)]
    Io(#[from] io::Error),
}

impl ReadError {
    pub(crate) fn fault(&self) -> Option<&Fault> {
        match self {
            Self::Invalid(_, fault) | Self::Broken(_, fault) | Self::Unreadable(fault) => {
                Some(fault)
            }
            Self::TooLong(..) | Self::Io(_) => None,
        }
    }
}
