//! What to say about a file that was given without keys, and is no export.

use super::advice::{Advice, Imported};
use crate::encoding::without_mark;
use crate::failure::Failure;
use crate::records::{Fault, Input, ReadError, ReadOptions, Record, RecordReader, field_list};
use std::collections::BTreeSet;

const OTHER_KEYS: &str = "`--sk-field FIELD` takes the sort key from any field that differs in each record, \
    and `--pk-field FIELD` the partition key.";

/// Fails if the input holds records, with commands that import them.
pub(super) fn expect_export(input: &Input, advice: &Advice) -> Result<(), Failure> {
    // An export may begin with damaged lines.
    if input.head().split(|byte| *byte == b'\n').any(is_exported) {
        return Ok(());
    }

    let numbered = advice.numbered();
    let mut records = Vec::new();
    let obstacle = read_start(input, &numbered, &mut records).err();

    let mut message = "name the keys of these records".to_owned();
    if let Some(first) = records.first() {
        message += &format!(". Their fields are: {}", field_list(first.names()));
    }
    let commands = match obstacle {
        Some(Obstacle { why, remedy }) => {
            message += &format!(". Also, {why}");
            remedy
        }
        None if records.is_empty() => return Ok(()),
        None => {
            let by_field = distinct_field(&records).map(|field| {
                let purpose = "To use a field that differs in the first records";
                advice.keyed(&field).offer(purpose) + "\n"
            });
            by_field.unwrap_or_default() + &numbered.offer("To number the records")
        }
    };
    Err(Failure::usage(message).with_hint(format!("{commands}\n{OTHER_KEYS}")))
}

fn is_exported(line: &[u8]) -> bool {
    Record::parse(without_mark(line)).is_ok_and(|record| {
        ["pk", "sk", "v"]
            .iter()
            .all(|field| record.names().any(|name| name == *field))
    })
}

/// A fault that keys alone would not get past, and the commands that do.
struct Obstacle {
    why: String,
    remedy: String,
}

/// Collects the valid records near the start of the input.
fn read_start(input: &Input, advice: &Advice, records: &mut Vec<Record>) -> Result<(), Obstacle> {
    let remedy_for = |error: &ReadError| advice.remedy(error.fault()?, Imported::Nothing);
    let check = |error: &ReadError| match remedy_for(error) {
        Some(remedy) => Err(Obstacle {
            why: error.to_string(),
            remedy,
        }),
        None => Ok(()),
    };

    let mut reader = match RecordReader::open(input.preview(), &ReadOptions::default()) {
        Ok(reader) => reader,
        Err(error) => return check(&error),
    };
    loop {
        match reader.read() {
            Ok(Some((_, record))) => records.push(record),
            Ok(None) => return Ok(()),
            // It may be a line of an export that is longer than the preview.
            Err(ReadError::Invalid(_, Fault::Unclosed)) => {}
            Err(error @ ReadError::Invalid(..)) => check(&error)?,
            Err(error) => return check(&error),
        }
    }
}

/// The first field that gives each record a key of its own.
fn distinct_field(records: &[Record]) -> Option<String> {
    records.first()?.key_paths().into_iter().find(|path| {
        let mut seen = BTreeSet::new();
        let mut keys = records.iter().map(|record| record.key(path));
        keys.all(|key| key.is_ok_and(|key| seen.insert(key)))
    })
}
