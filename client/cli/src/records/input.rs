//! A file that is read once from start to end, and the places of its faults.

use crate::encoding::without_mark;
use std::fmt;
use std::io::{self, BufRead, BufReader, Cursor, Read};

/// The longest record that is read into memory: longer than the largest item that a server allows.
pub(super) const RECORD_BYTES_MAX: u64 = 512 * 1024 * 1024;

/// How much of a file is read ahead to recognise its form: a header of some thousand columns.
const HEAD_BYTES_MAX: u64 = 64 * 1024;

pub(super) type Stream = BufReader<Box<dyn Read>>;

/// A file or a pipe whose start can be inspected before it is read.
pub(crate) struct Input {
    head: Vec<u8>,
    rest: Box<dyn Read>,
}

impl Input {
    pub(crate) fn new(mut rest: Box<dyn Read>) -> io::Result<Self> {
        let mut head = Vec::new();
        rest.by_ref().take(HEAD_BYTES_MAX).read_to_end(&mut head)?;
        if (head.len() as u64) < HEAD_BYTES_MAX {
            // A terminal reports its end only once.
            rest = Box::new(io::empty());
        }
        Ok(Self {
            head: without_mark(&head).to_vec(),
            rest,
        })
    }

    /// The start, without a byte order mark.
    pub(crate) fn head(&self) -> &[u8] {
        &self.head
    }

    /// An input that ends after the head.
    pub(crate) fn preview(&self) -> Self {
        Self {
            head: self.head.clone(),
            rest: Box::new(io::empty()),
        }
    }

    pub(super) fn into_stream(self) -> Stream {
        BufReader::new(Box::new(Cursor::new(self.head).chain(self.rest)))
    }
}

/// The lines that are not blank.
pub(crate) struct Lines {
    stream: Stream,
    text: Vec<u8>,
    number: u64,
}

impl Lines {
    pub(crate) fn new(input: Input) -> Self {
        Self {
            stream: input.into_stream(),
            text: Vec::new(),
            number: 0,
        }
    }

    /// Parses the next line. The error of `parse` completes a sentence about that line.
    pub(crate) fn read<T>(
        &mut self,
        parse: impl FnOnce(&[u8]) -> Result<T, String>,
    ) -> Result<Option<(Place, T)>, ReadError> {
        loop {
            self.text.clear();
            self.number += 1;
            let place = Place::line(self.number);
            let mut bounded = self.stream.by_ref().take(RECORD_BYTES_MAX);
            match bounded.read_until(b'\n', &mut self.text)? as u64 {
                0 => return Ok(None),
                RECORD_BYTES_MAX => return Err(ReadError::TooLong(place)),
                _ => {}
            }

            // In concatenated files, any line may start with a byte order mark.
            let text = without_mark(&self.text);
            if !text.trim_ascii().is_empty() {
                return place.locate(parse(text)).map(Some);
            }
        }
    }
}

/// Where a record begins. Both numbers count from 1.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Place {
    pub(crate) line: u64,
    /// Its number in a JSON array, which may be a single line.
    pub(super) element: Option<u64>,
}

impl Place {
    pub(super) fn line(line: u64) -> Self {
        Self {
            line,
            element: None,
        }
    }

    /// Adds this place to a record, or to the reason why it is invalid.
    pub(crate) fn locate<T>(self, parsed: Result<T, String>) -> Result<(Self, T), ReadError> {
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

/// Why the next record cannot be read. Reading can go on only after `Invalid`.
#[derive(Debug, thiserror::Error)]
pub(crate) enum ReadError {
    #[error("{0} {1}")]
    Invalid(Place, String),
    /// The fault is in the header, or hides where the next record begins.
    #[error("{0} {1}")]
    Broken(Place, String),
    #[error("{0} is longer than {RECORD_BYTES_MAX} bytes")]
    TooLong(Place),
    #[error(transparent)]
    Io(#[from] io::Error),
}
