//! The items of an import: the lines of an export, or records with the keys that the user names.

use crate::encoding::without_mark;
use crate::failure::Failure;
use crate::output::{Line, quoted};
use crate::records::{
    Input, Lines, Place, ReadError, Record, RecordFormat, RecordReader, field_list,
};
use clap::builder::NonEmptyStringValueParser;
use clap::{ArgGroup, Args};
use k2v_client::Value;
use std::path::Path;

#[derive(Debug, Args)]
#[command(next_help_heading = "Records")]
#[command(group = ArgGroup::new("partition").args(["pk", "pk_field"]).requires("sk_field"))]
pub(super) struct RecordOptions {
    /// The partition key of all records
    #[arg(long, value_parser = NonEmptyStringValueParser::new())]
    pk: Option<String>,
    /// The field that holds a record's partition key
    #[arg(long, value_name = "FIELD")]
    pk_field: Option<String>,
    /// The field that holds a record's sort key
    #[arg(long, value_name = "FIELD", requires = "partition")]
    sk_field: Option<String>,
    /// The form of the file [default: jsonl if it begins with a brace, json with a bracket, or else
    /// csv]
    #[arg(long, value_enum, requires = "sk_field")]
    format: Option<RecordFormat>,
}

impl RecordOptions {
    pub(super) fn are_given(&self) -> bool {
        self.sk_field.is_some()
    }

    fn item(&self, record: &Record) -> Result<Line, String> {
        let key = |field: &Option<String>| record.key(field.as_deref().unwrap_or_default());
        let pk = self.pk.clone().map_or_else(|| key(&self.pk_field), Ok)?;
        let value = Value::Data(record.to_json().into());
        Ok(Line::of_values(
            &pk,
            key(&self.sk_field)?,
            vec![(value, None)],
        ))
    }
}

pub(super) enum Source<'a> {
    Export(Lines),
    Records(RecordReader, &'a RecordOptions),
}

impl<'a> Source<'a> {
    pub(super) fn open(input: Input, options: &'a RecordOptions) -> Result<Self, ReadError> {
        if !options.are_given() {
            return Ok(Self::Export(Lines::new(input)));
        }
        let fields = options.pk_field.iter().chain(&options.sk_field);
        let fields: Vec<_> = fields.map(String::as_str).collect();
        let reader = RecordReader::open(input, options.format, &fields)?;
        Ok(Self::Records(reader, options))
    }

    pub(super) fn read(&mut self) -> Result<Option<(Place, Line)>, ReadError> {
        match self {
            Self::Export(lines) => lines.read(parse),
            Self::Records(reader, options) => reader
                .read()?
                .map(|(place, record)| place.locate(options.item(&record)))
                .transpose(),
        }
    }
}

/// Fails if the input holds records, with the command that imports them from `path`.
pub(super) fn expect_export(input: &Input, path: &str) -> Result<(), Failure> {
    // An export may begin with damaged lines.
    let is_exported = |line: &[u8]| {
        Record::parse(without_mark(line)).is_ok_and(|record| {
            ["pk", "sk", "v"]
                .iter()
                .all(|field| record.names().any(|name| name == *field))
        })
    };
    if input.head().split(|byte| *byte == b'\n').any(is_exported) {
        return Ok(());
    }
    let Some(record) = RecordReader::sample(input) else {
        return Ok(());
    };

    let arguments = match Path::new(path).file_stem().filter(|_| path != "-") {
        Some(stem) => format!("{} --pk {}", quoted(path), quoted(&stem.to_string_lossy())),
        None => "--pk records".to_owned(),
    };
    let fields = field_list(record.names());
    let message = format!("name the keys of these records. Their fields are: {fields}");
    Err(Failure::usage(message).with_hint(format!(
        "Run `k2v-cli import {arguments} --sk-field FIELD`, with a field that differs in each record. \
         `--pk-field FIELD` instead of --pk takes the partition key from a field too."
    )))
}

fn parse(text: &[u8]) -> Result<Line, String> {
    let line: Line = serde_json::from_slice(text)
        .map_err(|error| format!("is not an exported item ({error})"))?;
    if line.v.is_empty() {
        return Err("has no value, not even null".into());
    }
    if !line.expires.is_empty() && line.expires.len() != line.v.len() {
        return Err("needs one entry in `expires` for each value".into());
    }
    Ok(line)
}
