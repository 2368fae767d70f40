//! Reads records one at a time, in any of the supported formats.

use super::csv_reader::CsvReader;
use super::dialect::ReadOptions;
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
        let apparent = match input.head().trim_ascii_start().first() {
            Some(b'{') if options.delimiter.is_none() => RecordFormat::Jsonl,
            Some(b'[') if options.delimiter.is_none() => RecordFormat::Json,
            _ => RecordFormat::Csv,
        };
        let may_be_wrapped = matches!(options.format, None | Some(RecordFormat::Json));
        if apparent == RecordFormat::Jsonl && may_be_wrapped {
            check_unwrapped(&input, &options.key_fields).map_err(ReadError::Unreadable)?;
        }

        Ok(match options.format.unwrap_or(apparent) {
            RecordFormat::Csv | RecordFormat::TsvPlain | RecordFormat::TsvQuoted => {
                Self::Csv(Box::new(CsvReader::open(input, options)?))
            }
            RecordFormat::Jsonl => Self::Lines(JsonlReader::new(input)),
            RecordFormat::Json => Self::Array(ArrayReader::open(input)?),
        })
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
