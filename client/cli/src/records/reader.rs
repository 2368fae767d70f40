//! Reads records of any form, one at a time.

use super::csv_reader::CsvReader;
use super::input::{Input, Place, ReadError};
use super::json_reader::ArrayReader;
use super::jsonl_reader::JsonlReader;
use super::record::{Record, RecordFormat};

pub(crate) enum RecordReader {
    Csv(Box<CsvReader>),
    Lines(JsonlReader),
    Array(ArrayReader),
}

impl RecordReader {
    /// Without a format, the first character decides. A CSV's header must name the `key_fields`.
    pub(crate) fn open(
        input: Input,
        format: Option<RecordFormat>,
        key_fields: &[&str],
    ) -> Result<Self, ReadError> {
        let apparent = match input.head().trim_ascii_start().first() {
            Some(b'{') => RecordFormat::Jsonl,
            Some(b'[') => RecordFormat::Json,
            _ => RecordFormat::Csv,
        };
        Ok(match format.unwrap_or(apparent) {
            RecordFormat::Csv => Self::Csv(Box::new(CsvReader::open(input, key_fields)?)),
            RecordFormat::Jsonl => Self::Lines(JsonlReader::new(input)),
            RecordFormat::Json => Self::Array(ArrayReader::open(input)?),
        })
    }

    /// `None` at the end, after which it must not be called again.
    pub(crate) fn read(&mut self) -> Result<Option<(Place, Record)>, ReadError> {
        match self {
            Self::Csv(rows) => rows.read(),
            Self::Lines(lines) => lines.read(),
            Self::Array(elements) => elements.read(),
        }
    }

    /// The first valid record near the start of an input, if there is one.
    pub(crate) fn sample(input: &Input) -> Option<Record> {
        let mut reader = Self::open(input.preview(), None, &[]).ok()?;
        loop {
            match reader.read() {
                Ok(Some((_, record))) => return Some(record),
                Err(ReadError::Invalid(..)) => {}
                Ok(None) | Err(_) => return None,
            }
        }
    }
}
