//! Reads and writes ordinary records, in the formats that other applications use: CSV, TSV, JSON
//! lines and JSON arrays.
//!
//! A record is stored as a JSON object. Its field values are kept as JSON text and never parsed
//! into numbers, so no precision is lost.

mod csv_reader;
mod dialect;
mod fault;
mod formula;
mod header;
mod input;
mod json_reader;
mod jsonl_reader;
mod reader;
mod record;
mod rows;
mod wrapper;
mod writer;

pub(crate) use dialect::ReadOptions;
pub(crate) use fault::Fault;
pub(crate) use input::{Input, Lines, Place, ReadError, has_too_many_values, without_mark};
pub(crate) use reader::RecordReader;
pub(crate) use record::{Record, RecordFormat, field_list};
pub(crate) use writer::{RecordWriter, WriteError};

#[cfg(test)]
mod tests;
