//! The input of an import: encoding detection, sequential reading, and the positions reported in
//! errors.

use super::decoder::Decoder;
use super::fault::Fault;
use crate::encoding::{Foreign, without_mark};
use encoding_rs::{Encoding, UTF_8, UTF_16BE, UTF_16LE};
use std::fmt;
use std::io::{self, BufRead, BufReader, Cursor, Read, Seek, Write};
use tempfile::SpooledTempFile;

/// The size limit for one input record, which is read into memory. It is higher than the largest
/// item that a server allows.
pub(super) const RECORD_BYTES_MAX: u64 = 512 * 1024 * 1024;

/// The number of bytes that are read ahead to detect a file's format and encoding. This is enough
/// for a header with a few thousand columns.
const HEAD_BYTES_MAX: u64 = 64 * 1024;

/// The maximum number of bytes kept in memory while reading ahead to check an encoding. Beyond this
/// size, the data is buffered in a temporary file.
const MEMORY_BYTES_MAX: usize = 1024 * 1024;

pub(super) type Stream = BufReader<Box<dyn Read>>;

/// A file or a pipe, converted to UTF-8, whose start can be inspected before it is read.
pub(crate) struct Input {
    head: Vec<u8>,
    /// The unread input after `head`. `None` if `head` contains the whole file.
    rest: Option<Box<dyn Read>>,
    encoding: TextEncoding,
}

/// The encoding in which an input is read.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum TextEncoding {
    /// UTF-8 by default: the start of the file is plain ASCII, or is not mostly valid UTF-8.
    Assumed,
    /// UTF-8, because most of the non-ASCII text at the start of the file is valid UTF-8.
    Apparent,
    Known(&'static Encoding),
}

impl Input {
    /// Reads the start of `file`, determines its encoding, and sets up conversion to UTF-8. A byte
    /// order mark takes precedence over `named`, the encoding that the user specified.
    ///
    /// Fails if the file is compressed, or is evidently in a different encoding.
    pub(crate) fn new(
        file: Box<dyn Read>,
        named: Option<&'static Encoding>,
    ) -> Result<Self, ReadError> {
        let mut input = Self::read_head(file, TextEncoding::Assumed)?;
        input.encoding = encoding_of(&input.head, named).map_err(ReadError::Unreadable)?;
        if let Some((_, mark_bytes)) = Encoding::for_bom(&input.head) {
            input.head.drain(..mark_bytes);
        } else if let Some(named) = named
            && named.is_single_byte()
            && is_mostly_utf_8(&input.head)
            && input.is_all_utf_8()?
        {
            // A single-byte encoding accepts any bytes, so no later check would notice that the
            // text is garbled.
            return Err(ReadError::Unreadable(Fault::WrongEncoding(named)));
        }

        match input.encoding {
            known @ TextEncoding::Known(encoding) if encoding != UTF_8 => {
                let decoder = Decoder::new(input.into_stream(), encoding);
                Ok(Self::read_head(Box::new(decoder), known)?)
            }
            _ => Ok(input),
        }
    }

    fn read_head(mut file: Box<dyn Read>, encoding: TextEncoding) -> io::Result<Self> {
        let mut head = Vec::new();
        file.by_ref().take(HEAD_BYTES_MAX).read_to_end(&mut head)?;

        // Do not read again after end of input, because a terminal reports it only once and would
        // block.
        let rest = (head.len() as u64 == HEAD_BYTES_MAX).then_some(file);
        Ok(Self {
            head,
            rest,
            encoding,
        })
    }

    /// Returns whether the entire input is valid UTF-8. Reads ahead until the first invalid byte,
    /// and buffers the data so that it can still be read afterwards.
    ///
    /// Checking only `head` is not enough: a file whose first non-UTF-8 byte comes later would be
    /// rejected both with and without `--encoding`.
    fn is_all_utf_8(&mut self) -> io::Result<bool> {
        let Some(mut rest) = self.rest.take() else {
            return Ok(str::from_utf8(&self.head).is_ok());
        };

        let mut kept = SpooledTempFile::new(MEMORY_BYTES_MAX);
        let mut unchecked = self.head.clone();
        let is_valid = loop {
            match str::from_utf8(&unchecked) {
                Ok(_) => unchecked.clear(),
                Err(error) if error.error_len().is_some() => break false,
                // The next bytes may complete the last character.
                Err(error) => _ = unchecked.drain(..error.valid_up_to()),
            }

            let cut = unchecked.len();
            let mut chunk = rest.by_ref().take(HEAD_BYTES_MAX);
            if chunk.read_to_end(&mut unchecked)? == 0 {
                break cut == 0;
            }
            kept.write_all(&unchecked[cut..])?;
        };

        kept.rewind()?;
        self.rest = Some(Box::new(kept.chain(rest)));
        Ok(is_valid)
    }

    /// Returns the buffered start of the input, as UTF-8 and without a byte order mark.
    pub(crate) fn head(&self) -> &[u8] {
        &self.head
    }

    /// Returns whether `head` contains the entire input.
    pub(super) fn is_whole(&self) -> bool {
        self.rest.is_none()
    }

    pub(crate) fn encoding(&self) -> TextEncoding {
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

fn encoding_of(head: &[u8], named: Option<&'static Encoding>) -> Result<TextEncoding, Fault> {
    let marked = Encoding::for_bom(head).map(|(encoding, _)| encoding);
    let is_utf_16 = [Some(UTF_16LE), Some(UTF_16BE)].contains(&marked.or(named));
    match Foreign::recognise(head) {
        Some(Foreign::Packed { form, filter }) => return Err(Fault::Packed { form, filter }),
        Some(Foreign::Utf16(encoding)) if !is_utf_16 => {
            return Err(Fault::UnmarkedUtf16(encoding));
        }
        Some(zip @ Foreign::Zip) => return Err(format!("is {zip}").into()),
        Some(Foreign::Utf16(_)) | None => {}
    }

    match (marked, named) {
        (None, Some(named)) if is_utf_16 && !has_utf_16_lines(head, named) => {
            let other = if named == UTF_16LE {
                UTF_16BE
            } else {
                UTF_16LE
            };
            match has_utf_16_lines(head, other) {
                true => Err(Fault::UnmarkedUtf16(other)),
                false => Err(Fault::NotUtf16),
            }
        }
        (Some(encoding), _) | (None, Some(encoding)) => Ok(TextEncoding::Known(encoding)),
        // A file with zero bytes is binary. Mark its encoding as known, so that no other encoding
        // is suggested.
        (None, None) if head.contains(&0) => Ok(TextEncoding::Known(UTF_8)),
        (None, None) if is_mostly_utf_8(head) => Ok(TextEncoding::Apparent),
        (None, None) => Ok(TextEncoding::Assumed),
    }
}

/// Returns whether `head` is plausibly in the UTF-16 variant `encoding`: when decoded, it contains
/// a line ending or begins with an ASCII character, as JSON does.
///
/// Almost any bytes are valid UTF-16. Text in another encoding decodes to one long line, which
/// would be mistaken for a header without rows.
fn has_utf_16_lines(head: &[u8], encoding: &'static Encoding) -> bool {
    let (text, _) = encoding.decode_without_bom_handling(head);
    text.chars().next().is_none_or(|first| first.is_ascii()) || text.contains(['\r', '\n'])
}

/// Returns whether `bytes` contains more valid non-ASCII UTF-8 characters than invalid bytes. This
/// is very rarely true of text in another encoding.
fn is_mostly_utf_8(bytes: &[u8]) -> bool {
    let mut valid = 0;
    let mut invalid = 0;
    for chunk in bytes.utf8_chunks() {
        valid += chunk.valid().chars().filter(|c| !c.is_ascii()).count();
        invalid += chunk.invalid().len();
    }
    valid > invalid
}

/// A reader that yields the non-blank lines of an input, with their line numbers.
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
    #[error("{0} is longer than {RECORD_BYTES_MAX} bytes")]
    TooLong(Place),
    #[error(transparent)]
    Io(#[from] io::Error),
}

impl ReadError {
    pub(crate) fn fault(&self) -> Option<&Fault> {
        match self {
            Self::Invalid(_, fault) | Self::Broken(_, fault) | Self::Unreadable(fault) => {
                Some(fault)
            }
            Self::TooLong(_) | Self::Io(_) => None,
        }
    }
}
