//! Reads the items to import: either the lines of an export, or records whose keys are chosen by
//! the user's options.

use crate::failure::Failure;
use crate::output::{Line, printable};
use crate::records::{
    Fault, Input, Lines, Place, ReadError, ReadOptions, Record, RecordFormat, RecordReader,
    has_too_many_values,
};
use clap::builder::NonEmptyStringValueParser;
use clap::{ArgGroup, Args};
use k2v_client::Value;

/// The width to which `--sk-row-number` pads row numbers with zeros, so that the keys, which sort
/// as text, are in numeric order.
const NUMBER_DIGITS: usize = 10;

#[derive(Clone, Debug, Args)]
#[command(next_help_heading = "Records")]
#[command(group = ArgGroup::new("partition").args(["pk", "pk_field"]).requires("sort"))]
#[command(group = ArgGroup::new("sort").args(["sk_field", "sk_row_number"]).requires("partition"))]
pub(super) struct RecordOptions {
    /// The partition key of all records
    #[arg(long, value_parser = NonEmptyStringValueParser::new())]
    pub(super) pk: Option<String>,
    /// The field that contains a record's partition key, or a path as for --sk-field
    #[arg(long, value_name = "FIELD")]
    pub(super) pk_field: Option<String>,
    /// The field that contains a record's sort key, or a path to it, such as '_id.$oid'
    #[arg(long, value_name = "FIELD")]
    pub(super) sk_field: Option<String>,
    /// Use each record's number in the file as its sort key, starting at 0000000001
    #[arg(long)]
    pub(super) sk_row_number: bool,
    /// Store only this field as the value, instead of the whole record: a string as its text, and
    /// anything else as JSON
    #[arg(long, value_name = "FIELD", requires = "sort")]
    pub(super) value_field: Option<String>,
    /// The format of the file [default: jsonl if it begins with a brace, json with a bracket,
    /// otherwise CSV or TSV]
    #[arg(long, value_enum, requires = "sort")]
    pub(super) format: Option<RecordFormat>,
    /// The character between the cells of CSV [default: a comma, semicolon or |, whichever fits]
    #[arg(long, value_name = "CHARACTER", requires = "sort", value_parser = delimiter)]
    pub(super) delimiter: Option<u8>,
    /// The line of a table that names the fields; the lines above it are skipped [default: the
    /// first row, or a row below a shorter title that names the key fields]
    #[arg(long, value_name = "N", requires = "sort", value_parser = clap::value_parser!(u64).range(1..))]
    pub(super) header_line: Option<u64>,
    /// Read a table exactly as it is: keep empty rows, spaces around names and cells, and the prefix
    /// "' " that export puts before formulas
    #[arg(long, requires = "sort")]
    pub(super) verbatim: bool,
    /// Pad rows that are shorter than the header with empty cells
    #[arg(long, requires = "sort")]
    pub(super) allow_short_rows: bool,
}

impl RecordOptions {
    pub(super) fn are_given(&self) -> bool {
        self.sk_field.is_some() || self.sk_row_number
    }

    /// Fails if the options contradict each other.
    pub(super) fn check(&self) -> Result<(), Failure> {
        if self.delimiter.is_some() && !matches!(self.format, None | Some(RecordFormat::Csv)) {
            return Err(Failure::usage("--delimiter is only for --format csv"));
        }
        if self.header_line.is_some() && self.format.is_some_and(|format| !format.is_table()) {
            return Err(Failure::usage("--header-line is only for CSV and TSV"));
        }
        Ok(())
    }

    fn item(&self, record: &Record, number: u64) -> Result<Line, Fault> {
        let pk = match &self.pk_field {
            Some(field) => record.key(field)?,
            None => self.pk.clone().unwrap_or_default(),
        };
        let sk = match &self.sk_field {
            Some(field) => record.key(field)?,
            None => format!("{number:0NUMBER_DIGITS$}"),
        };
        let data = match &self.value_field {
            Some(field) => record.value(field)?.into_bytes(),
            None => record.to_json(),
        };
        Ok(Line::of_values(
            &pk,
            sk,
            vec![(Value::Data(data.into()), None)],
        ))
    }
}

fn delimiter(text: &str) -> Result<u8, &'static str> {
    match text.as_bytes() {
        [byte] if byte.is_ascii_punctuation() && *byte != b'"' => Ok(*byte),
        _ => Err(
            "it must be one ASCII punctuation character; for tabs, use --format tsv-plain or \
             tsv-quoted",
        ),
    }
}

pub(super) enum Source<'a> {
    Export(Lines),
    Records {
        reader: RecordReader,
        options: &'a RecordOptions,
        /// The number of records read so far. Invalid records are counted too, so that correcting a
        /// record does not renumber the later records.
        count: u64,
    },
}

impl<'a> Source<'a> {
    pub(super) fn open(input: Input, options: &'a RecordOptions) -> Result<Self, ReadError> {
        if !options.are_given() {
            return Ok(Self::Export(Lines::of_export(input)));
        }
        let fields = [&options.pk_field, &options.sk_field, &options.value_field];
        let reading = ReadOptions {
            format: options.format,
            delimiter: options.delimiter,
            header_line: options.header_line,
            allows_short_rows: options.allow_short_rows,
            is_verbatim: options.verbatim,
            needs_keys: options.sk_field.is_some(),
            fields: fields.into_iter().flatten().map(String::as_str).collect(),
        };
        Ok(Self::Records {
            reader: RecordReader::open(input, &reading)?,
            options,
            count: 0,
        })
    }

    /// Returns a notice for the user if parts of a table were left out.
    pub(super) fn omissions(&self) -> Option<String> {
        let Self::Records { reader, .. } = self else {
            return None;
        };
        let omissions = reader.omissions().join(", ");
        (!omissions.is_empty()).then(|| format!("left out: {omissions}"))
    }

    pub(super) fn read(&mut self) -> Result<Option<(Place, Line)>, ReadError> {
        match self {
            Self::Export(lines) => lines.read(parse),
            Self::Records {
                reader,
                options,
                count,
            } => {
                *count += 1;
                reader
                    .read()?
                    .map(|(place, record)| place.locate(options.item(&record, *count)))
                    .transpose()
            }
        }
    }
}

fn parse(text: &[u8]) -> Result<Line, Fault> {
    if has_too_many_values(text) {
        return Err("is not an exported item (it has too many values)".into());
    }
    let line: Line = serde_json::from_slice(text).map_err(|error| {
        // Escape the message, because the parser copies the names of unknown fields from the input
        // verbatim.
        let cause = printable(&error.to_string());
        format!("is not an exported item ({cause})")
    })?;
    if line.v.is_empty() {
        return Err("has no value, not even null".into());
    }
    if !line.expires.is_empty() && line.expires.len() != line.v.len() {
        return Err("needs one entry in `expires` for each value".into());
    }
    Ok(line)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_name_of_an_unknown_field_cannot_control_the_terminal() {
        let fault = parse(br#"{"\u001b[2J\nhint":1}"#).err().unwrap();
        assert!(fault.to_string().contains(r"\u{1b}[2J\nhint"), "{fault}");
    }
}
