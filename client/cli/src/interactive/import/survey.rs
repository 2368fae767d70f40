//! Builds the error for an import without key options whose input is not an export. Inspects the
//! start of the input to suggest commands that would import it.

use super::advice::{Advice, Imported};
use crate::failure::Failure;
use crate::records::{
    Fault, Input, ReadError, ReadOptions, Record, RecordReader, field_list, without_mark,
};
use std::collections::BTreeSet;

const OTHER_KEYS: &str = "`--sk-field FIELD` takes the sort key from any field that differs in each record, \
    and `--pk-field FIELD` the partition key.";

/// Checks that the input is an export, for an import without key options. If the start of the input
/// looks like ordinary records instead, returns a usage error that suggests commands for importing
/// them.
pub(super) fn expect_export(input: &Input, advice: &Advice) -> Result<(), Failure> {
    // Accept the input if any line near the start is an exported item, because an export may begin
    // with damaged lines.
    if input.head().split(|byte| *byte == b'\n').any(is_exported) {
        return Ok(());
    }

    // The text may still be an export, so do not suggest keys for it.
    if input.is_binary() {
        let remedy = advice.remedy(&Fault::ZeroByte, Imported::Nothing);
        let failure = Failure::other(format!("the file {}", Fault::ZeroByte));
        return Err(failure.with_hint(remedy.unwrap_or_default()));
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

/// A problem in the input that adding key options would not fix: its description, and a hint with
/// commands that work around it.
struct Obstacle {
    why: String,
    remedy: String,
}

/// Parses the start of the input, and appends the valid records to `records`. Returns an `Obstacle`
/// at the first error for which a corrected command can be suggested.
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
            // Ignore an unclosed object: it may be an export line that is longer than the preview.
            Err(ReadError::Invalid(_, Fault::Unclosed)) => {}
            Err(error @ ReadError::Invalid(..)) => check(&error)?,
            Err(error) => return check(&error),
        }
    }
}

/// Returns the path of the first field that has a different, valid key in every record, and so
/// could serve as `--sk-field`.
fn distinct_field(records: &[Record]) -> Option<String> {
    records.first()?.key_paths().into_iter().find(|path| {
        let mut seen = BTreeSet::new();
        let mut keys = records.iter().map(|record| record.key(path));
        keys.all(|key| key.is_ok_and(|key| seen.insert(key)))
    })
}
