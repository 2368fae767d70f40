//! Reads a JSON array one element at a time, because the array may not fit in memory.

use super::input::{Input, Place, RECORD_BYTES_MAX, ReadError, Stream};
use super::record::{Record, not_an_object};
use serde::Deserialize;
use serde::de::IgnoredAny;
use std::io::{self, BufRead, Read};

pub(crate) struct ArrayReader {
    stream: Stream,
    line: u64,
    elements: u64,
}

impl ArrayReader {
    pub(super) fn open(input: Input) -> Result<Self, ReadError> {
        let mut reader = Self {
            stream: input.into_stream(),
            line: 1,
            elements: 0,
        };
        if !reader.accept(b'[')? {
            return Err(reader.broken("does not begin a JSON array"));
        }
        Ok(reader)
    }

    pub(super) fn read(&mut self) -> Result<Option<(Place, Record)>, ReadError> {
        if self.accept(b']')? {
            return match self.skip_while(u8::is_ascii_whitespace)? {
                Some(_) => Err(self.broken("has text after the end of the array")),
                None => Ok(None),
            };
        }
        if self.elements > 0 && !self.accept(b',')? {
            return Err(self.broken(&format!("needs `,` or `]` after record {}", self.elements)));
        }

        let first = self.skip_while(u8::is_ascii_whitespace)?;
        self.elements += 1;
        let place = Place {
            line: self.line,
            element: Some(self.elements),
        };

        // Skip a number by hand, because the JSON parser would consume the following comma to find
        // the number's end.
        if matches!(first, Some(b'-' | b'0'..=b'9')) {
            self.skip_while(|byte| b"0123456789+-.eE".contains(byte))?;
            return Err(ReadError::Invalid(place, "is not a JSON object".into()));
        }

        let element = self.read_element(place)?;
        self.line += element.iter().filter(|byte| **byte == b'\n').count() as u64;
        place.locate(Record::parse(&element)).map(Some)
    }

    fn read_element(&mut self, place: Place) -> Result<Vec<u8>, ReadError> {
        let mut element = Recording {
            source: self.stream.by_ref().take(RECORD_BYTES_MAX),
            bytes: Vec::new(),
        };
        let mut parser = serde_json::Deserializer::from_reader(&mut element);
        match IgnoredAny::deserialize(&mut parser) {
            Ok(IgnoredAny) => Ok(element.bytes),
            Err(error) if error.is_io() => Err(ReadError::Io(error.into())),
            Err(_) if element.source.limit() == 0 => {
                Err(ReadError::TooLong(place, RECORD_BYTES_MAX))
            }
            Err(error) => Err(ReadError::Broken(place, not_an_object(&error))),
        }
    }

    /// Skips whitespace, then consumes the byte `sign` if it comes next. Returns whether `sign` was
    /// consumed.
    fn accept(&mut self, sign: u8) -> io::Result<bool> {
        let is_next = self.skip_while(u8::is_ascii_whitespace)? == Some(sign);
        if is_next {
            self.stream.consume(1);
        }
        Ok(is_next)
    }

    /// Consumes bytes while `is_skipped` is true, counting lines. Returns the next byte without
    /// consuming it, or `None` at the end of the input.
    fn skip_while(&mut self, is_skipped: impl Fn(&u8) -> bool) -> io::Result<Option<u8>> {
        loop {
            match self.stream.fill_buf()?.first() {
                Some(byte) if is_skipped(byte) => self.line += u64::from(*byte == b'\n'),
                next => return Ok(next.copied()),
            }
            self.stream.consume(1);
        }
    }

    fn broken(&self, why: &str) -> ReadError {
        ReadError::Broken(Place::line(self.line), why.into())
    }
}

/// A reader that keeps a copy of all bytes read through it. Used to capture the raw text of one
/// JSON array element.
struct Recording<R> {
    source: R,
    bytes: Vec<u8>,
}

impl<R: Read> Read for Recording<R> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        let length = self.source.read(buffer)?;
        self.bytes.extend_from_slice(&buffer[..length]);
        Ok(length)
    }
}
