//! Ordinary records, as other programs read and write them: CSV, JSON lines and JSON arrays.
//!
//! A record is stored as a JSON object. Its values stay JSON text and are never parsed into
//! numbers, so no digit is lost.

mod csv_reader;
mod input;
mod json_reader;
mod jsonl_reader;
mod reader;
mod record;
mod writer;

pub(crate) use input::{Input, Lines, Place, ReadError};
pub(crate) use reader::RecordReader;
pub(crate) use record::{Record, RecordFormat, field_list};
pub(crate) use writer::{RecordWriter, WriteError};

#[cfg(test)]
mod tests;
