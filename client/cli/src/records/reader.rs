//! Reads records one at a time, in any of the supported formats.

use super::csv_reader::CsvReader;
use super::dialect::ReadOptions;
use super::fault::Fault;
use super::input::{Input, Place, ReadError};
use super::json_reader::ArrayReader;
use super::jsonl_reader::JsonlReader;
use super::record::{Record, RecordFormat};
use super::wrapper::check_unwrapped;

pub(crate) enum RecordReader {
    Csv(Box<CsvReader>),
    Lines(JsonlReader),
    Array(ArrayReader),
}

impl RecordReader {
    pub(crate) fn open(input: Input, options: &ReadOptions<'_>) -> Result<Self, ReadError> {
        if input.is_binary() {
            return Err(ReadError::Unreadable(Fault::ZeroByte));
        }

        let is_table = options.delimiter.is_some() || options.header_line.is_some();
        let apparent = match input.head().trim_ascii_start().first() {
            Some(b'{') if !is_table => RecordFormat::Jsonl,
            Some(b'[') if !is_table => RecordFormat::Json,
            _ => RecordFormat::Csv,
        };
        if options.format.is_none() && !is_table && is_json_below_comment(input.head()) {
            let why = "begins with a comment or a Markdown fence, which JSON does not allow";
            return Err(ReadError::Unreadable(why.into()));
        }

        let may_be_wrapped = matches!(options.format, None | Some(RecordFormat::Json));
        if apparent == RecordFormat::Jsonl && may_be_wrapped {
            check_unwrapped(&input, &options.fields).map_err(ReadError::Unreadable)?;
        }

        Ok(match options.format.unwrap_or(apparent) {
            RecordFormat::Csv | RecordFormat::TsvPlain | RecordFormat::TsvQuoted => {
                Self::Csv(Box::new(CsvReader::open(input, options)?))
            }
            RecordFormat::Jsonl => Self::Lines(JsonlReader::new(input)),
            RecordFormat::Json => Self::Array(ArrayReader::open(input)?),
        })
    }

    /// Describes the parts of a table that were left out so far, for the user.
    pub(crate) fn omissions(&self) -> Vec<String> {
        match self {
            Self::Csv(rows) => rows.omissions(),
            Self::Lines(_) | Self::Array(_) => Vec::new(),
        }
    }

    /// Returns the next record and its position, or `None` at the end of the input. Must not be
    /// called again after it has returned `None`.
    pub(crate) fn read(&mut self) -> Result<Option<(Place, Record)>, ReadError> {
        match self {
            Self::Csv(rows) => rows.read(),
            Self::Lines(lines) => lines.read(),
            Self::Array(elements) => elements.read(),
        }
    }
}

/// Returns whether `head` is JSON below lines that would make it pass as a table.
fn is_json_below_comment(head: &[u8]) -> bool {
    let is_comment = |line: &[u8]| matches!(line, [b'#', ..] | [b'/', b'/', ..] | [b'`', b'`', ..]);
    let lines = head.split(|byte| *byte == b'\n').map(<[u8]>::trim_ascii);
    let mut lines = lines.filter(|line| !line.is_empty());
    lines.next().is_some_and(is_comment)
        && matches!(
            lines.find(|line| !is_comment(line)),
            Some([b'{' | b'[', ..])
        )
}
