//! A file that is read once from start to end, and the places of its faults.

use super::decoder::Decoder;
use super::fault::Fault;
use crate::encoding::{Foreign, without_mark};
use encoding_rs::{Encoding, UTF_8, UTF_16BE, UTF_16LE};
use std::fmt;
use std::io::{self, BufRead, BufReader, Cursor, Read, Seek, Write};
use tempfile::SpooledTempFile;

/// The longest record that is read into memory: longer than the largest item that a server allows.
pub(super) const RECORD_BYTES_MAX: u64 = 512 * 1024 * 1024;

/// How much of a file is read ahead to recognise its form: a header of some thousand columns.
const HEAD_BYTES_MAX: u64 = 64 * 1024;

/// If more than this is read ahead to check an encoding, it waits in a temporary file.
const MEMORY_BYTES_MAX: usize = 1024 * 1024;

pub(super) type Stream = BufReader<Box<dyn Read>>;

/// A file or a pipe, converted to UTF-8, whose start can be inspected before it is read.
pub(crate) struct Input {
    head: Vec<u8>,
    /// `None` if the head is the whole file.
    rest: Option<Box<dyn Read>>,
    encoding: TextEncoding,
}

/// The encoding in which an input is read.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum TextEncoding {
    /// UTF-8, although the start of the file does not show it.
    Assumed,
    /// UTF-8, as most of the start of the file is.
    Apparent,
    Known(&'static Encoding),
}

impl Input {
    /// A byte order mark outranks the encoding that the user has `named`.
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
            // Such an encoding accepts any bytes, so no later check would notice.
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

        // A terminal reports its end only once, so it is not read again.
        let rest = (head.len() as u64 == HEAD_BYTES_MAX).then_some(file);
        Ok(Self {
            head,
            rest,
            encoding,
        })
    }

    /// Reads ahead to the first byte that is not UTF-8, and keeps what it has read. The head cannot
    /// tell: a file with a later such byte could then be read neither with its encoding nor without.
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

    /// The start, without a byte order mark.
    pub(crate) fn head(&self) -> &[u8] {
        &self.head
    }

    /// Whether the head is all there is.
    pub(super) fn is_whole(&self) -> bool {
        self.rest.is_none()
    }

    pub(crate) fn encoding(&self) -> TextEncoding {
        self.encoding
    }

    /// An input that ends with the last whole line of the head, if that has one.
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
        // No other encoding would help a file with zero bytes, which is binary.
        (None, None) if head.contains(&0) => Ok(TextEncoding::Known(UTF_8)),
        (None, None) if is_mostly_utf_8(head) => Ok(TextEncoding::Apparent),
        (None, None) => Ok(TextEncoding::Assumed),
    }
}

/// Whether the file, in this kind of UTF-16, has a line end or begins with ASCII, as JSON does.
/// Almost any bytes are valid UTF-16. Those of another encoding give one long line, which would pass
/// for a header without rows.
fn has_utf_16_lines(head: &[u8], encoding: &'static Encoding) -> bool {
    let (text, _) = encoding.decode_without_bom_handling(head);
    text.chars().next().is_none_or(|first| first.is_ascii()) || text.contains(['\r', '\n'])
}

/// Whether most of what is not ASCII is valid UTF-8, as it hardly ever is in another encoding.
fn is_mostly_utf_8(bytes: &[u8]) -> bool {
    let mut valid = 0;
    let mut invalid = 0;
    for chunk in bytes.utf8_chunks() {
        valid += chunk.valid().chars().filter(|c| !c.is_ascii()).count();
        invalid += chunk.invalid().len();
    }
    valid > invalid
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

    /// Parses the next line.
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

/// Where a record begins. Both numbers count from 1.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Place {
    pub(crate) line: u64,
    /// Its number in a JSON array, which may be a single line.
    pub(crate) element: Option<u64>,
}

impl Place {
    pub(super) fn line(line: u64) -> Self {
        Self {
            line,
            element: None,
        }
    }

    /// What identifies the record among its kind: see [`Self::unit`].
    pub(crate) fn number(self) -> u64 {
        self.element.unwrap_or(self.line)
    }

    /// What [`Self::number`] counts.
    pub(crate) fn unit(self) -> &'static str {
        match self.element {
            Some(_) => "record",
            None => "line",
        }
    }

    /// Adds this place to a record, or to the reason why it is invalid.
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

/// Why the next record cannot be read. Reading can go on only after `Invalid`.
#[derive(Debug, thiserror::Error)]
pub(crate) enum ReadError {
    #[error("{0} {1}")]
    Invalid(Place, Fault),
    /// The fault is in the header, or hides where the next record begins.
    #[error("{0} {1}")]
    Broken(Place, Fault),
    /// The fault is that of the whole file.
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
