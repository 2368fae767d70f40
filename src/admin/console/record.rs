//! Converts JSON objects into table rows ("records").
//!
//! Numbers are copied as text and never parsed, so no digit is lost. A field that occurs several
//! times in an object keeps several values. A record's size is bounded, however large the object
//! is.

use super::limits::{
    CELL_BYTES_MAX, COLUMNS_MAX, FIELD_NAME_BYTES_MAX, RECORD_FIELDS_MAX, REPEATS_MAX,
};
use super::stored_text::token_length;
use serde::Deserializer as _;
use serde::de::{IgnoredAny, MapAccess, Visitor};
use serde_json::value::RawValue;
use std::cmp::Reverse;
use std::collections::BTreeMap;
use std::fmt;

/// A bounded summary of a JSON object, for display as a table row.
#[derive(Hash, PartialEq, Eq, Debug)]
pub(super) struct Record {
    /// The fields in the order in which they appear in the object, with one entry per name.
    fields: Vec<Field<FieldValue>>,
    /// The number of fields that were not kept, because the object has too many fields or their
    /// names are too long.
    dropped: usize,
}

/// A field of a JSON object. It has several values if its name occurs more than once.
#[derive(Hash, PartialEq, Eq, Debug)]
pub(super) struct Field<V> {
    name: String,
    /// Up to [`REPEATS_MAX`] values: the first values, and always the last value, which most JSON
    /// parsers would use.
    pub(super) values: Vec<V>,
    /// How many times the name occurs in the object.
    pub(super) times: usize,
}

/// The value of a JSON field, prepared for a table cell. Long text is truncated to slightly more
/// than a cell can show.
#[derive(Hash, PartialEq, Eq, Debug)]
pub(super) enum FieldValue {
    /// A string that cannot be mistaken for other JSON, without its quotes and escapes.
    Text(String),
    /// A number, exactly as written in the JSON.
    Number(String),
    /// The length of a number that is too long for a cell. The number is not truncated, because its
    /// first digits would look like a different number.
    LongNumber(usize),
    /// Any other value, as JSON on one line.
    Json(String),
}

/// A table column that shows one field of JSON objects.
#[derive(PartialEq, Eq, Debug)]
pub(super) struct FieldColumn {
    pub(super) name: String,
    /// Whether all values in the column are numbers.
    pub(super) is_numeric: bool,
}

impl Record {
    /// Parses a stored value. Returns `None` unless the value is a single JSON object whose field
    /// names are valid Unicode.
    pub(super) fn parse(value: &[u8]) -> Option<Record> {
        let mut json = serde_json::Deserializer::from_str(str::from_utf8(value).ok()?);
        let record = json.deserialize_map(RecordVisitor).ok()?;
        json.end().ok()?;
        Some(record)
    }

    pub(super) fn field(&self, name: &str) -> Option<&Field<FieldValue>> {
        self.fields.iter().find(|field| field.name == name)
    }

    /// Returns the number of the object's fields that are not shown in `columns`.
    pub(super) fn fields_outside(&self, columns: &[FieldColumn]) -> usize {
        let shown = columns.iter().filter_map(|column| self.field(&column.name));
        self.dropped + self.fields.len() - shown.count()
    }
}

/// Chooses the table columns for `records`, in the order in which the fields first appear. If there
/// are more than [`COLUMNS_MAX`] fields, chooses the most common fields, so that one unusual record
/// cannot displace the fields of the other records.
pub(super) fn columns<'r>(records: impl Iterator<Item = &'r Record>) -> Vec<FieldColumn> {
    struct Tally {
        position: usize,
        records: usize,
        is_numeric: bool,
    }

    let mut tallies: BTreeMap<&str, Tally> = BTreeMap::new();
    for field in records.flat_map(|record| &record.fields) {
        let position = tallies.len();
        let tally = tallies.entry(&field.name).or_insert(Tally {
            position,
            records: 0,
            is_numeric: true,
        });
        tally.records += 1;
        tally.is_numeric &= field.values.iter().all(FieldValue::is_number);
    }

    let mut chosen = Vec::from_iter(tallies);
    chosen.sort_by_key(|(_, tally)| (Reverse(tally.records), tally.position));
    chosen.truncate(COLUMNS_MAX);
    chosen.sort_by_key(|(_, tally)| tally.position);

    let column = |(name, tally): (&str, Tally)| FieldColumn {
        name: name.to_owned(),
        is_numeric: tally.is_numeric,
    };
    chosen.into_iter().map(column).collect()
}

impl FieldValue {
    fn of(raw: &RawValue) -> FieldValue {
        let json = raw.get();
        if json.starts_with(|c: char| c == '-' || c.is_ascii_digit()) {
            return match json.len() {
                ..=CELL_BYTES_MAX => FieldValue::Number(json.to_owned()),
                length => FieldValue::LongNumber(length),
            };
        }

        // The strings "7" and "null" keep their quotes, to distinguish them from 7 and null.
        let is_plain =
            |text: &String| !text.is_empty() && serde_json::from_str::<IgnoredAny>(text).is_err();
        match serde_json::from_str::<String>(json).ok().filter(is_plain) {
            Some(text) => FieldValue::Text(beginning(&text).to_owned()),
            None => FieldValue::Json(on_one_line(json)),
        }
    }

    fn is_number(&self) -> bool {
        matches!(self, FieldValue::Number(_) | FieldValue::LongNumber(_))
    }
}

/// Truncates `text` to slightly more than a cell can show, so that the cell still detects the
/// overflow and adds an ellipsis.
fn beginning(text: &str) -> &str {
    &text[..text.floor_char_boundary(CELL_BYTES_MAX + 8)]
}

/// Formats valid JSON on one line, with a space only after each comma and colon. Stops once the
/// line is longer than a cell.
fn on_one_line(json: &str) -> String {
    let mut line = String::new();
    let mut rest = json;
    while !rest.is_empty() && line.len() <= CELL_BYTES_MAX {
        let (token, after) = rest.split_at(token_length(rest));
        line.push_str(beginning(token));
        if matches!(token, "," | ":") {
            line.push(' ');
        }
        rest = after.trim_ascii_start();
    }
    line
}

struct RecordVisitor;

impl<'de> Visitor<'de> for RecordVisitor {
    type Value = Record;

    fn expecting(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.write_str("an object")
    }

    fn visit_map<A: MapAccess<'de>>(self, mut object: A) -> Result<Record, A::Error> {
        let mut fields: Vec<Field<&RawValue>> = Vec::new();
        let mut dropped = 0;
        while let Some((name, value)) = object.next_entry::<String, &RawValue>()? {
            if let Some(field) = fields.iter_mut().find(|field| field.name == name) {
                field.values.truncate(REPEATS_MAX - 1);
                field.values.push(value);
                field.times += 1;
            } else if fields.len() < RECORD_FIELDS_MAX && name.len() <= FIELD_NAME_BYTES_MAX {
                fields.push(Field {
                    name,
                    values: vec![value],
                    times: 1,
                });
            } else {
                dropped += 1;
            }
        }

        let shorten = |field: Field<&RawValue>| Field {
            name: field.name,
            values: field.values.into_iter().map(FieldValue::of).collect(),
            times: field.times,
        };
        Ok(Record {
            fields: fields.into_iter().map(shorten).collect(),
            dropped,
        })
    }
}

#[cfg(test)]
mod tests {
    use super::FieldValue::{Json, LongNumber, Number, Text};
    use super::*;

    fn record(json: &str) -> Record {
        Record::parse(json.as_bytes()).unwrap()
    }

    /// `"0":0,"1":0,` and so on.
    fn numbered_fields(count: usize) -> String {
        let fields: Vec<_> = (0..count).map(|at| format!(r#""{at}":0"#)).collect();
        fields.join(",")
    }

    #[test]
    fn a_value_keeps_its_digits_and_cannot_pass_for_one_of_another_type() {
        let digits = "9".repeat(CELL_BYTES_MAX + 1);
        for (json, expected) in [
            ("9007199254740993", Number("9007199254740993".into())),
            ("-1.10e999", Number("-1.10e999".into())),
            (&digits, LongNumber(digits.len())),
            (r#""caf\u00e9""#, Text("café".into())),
            (r#""7""#, Json(r#""7""#.into())),
            (r#""null""#, Json(r#""null""#.into())),
            (r#""""#, Json(r#""""#.into())),
            (r#""\ud800""#, Json(r#""\ud800""#.into())),
            ("[\n 1.0,\"a  b\" ]", Json(r#"[1.0, "a  b"]"#.into())),
        ] {
            let record = record(&format!(r#"{{"a": {json} }}"#));
            assert_eq!(record.field("a").unwrap().values, [expected]);
        }
    }

    #[test]
    fn only_a_whole_object_is_a_record() {
        for value in ["", "7", "[{}]", "{", "{} {}", r#"{"\ud800":1}"#] {
            assert_eq!(Record::parse(value.as_bytes()), None, "{value}");
        }
        assert_eq!(Record::parse(b"{\"a\":\"\xff\"}"), None);
    }

    #[test]
    fn the_last_value_of_a_repeated_field_is_kept_behind_any_number_of_others() {
        let others = numbered_fields(1000);
        let record = record(&format!(r#"{{"a":1,"a":2,"a":3,{others},"\u0061":4}}"#));
        let field = record.field("a").unwrap();
        assert_eq!(field.values, ["1", "2", "4"].map(|n| Number(n.into())));
        assert_eq!(field.times, 4);
    }

    #[test]
    fn a_record_is_small_whatever_its_object_holds() {
        let long = "é".repeat(10_000);
        let deep = "[".repeat(10_000) + &"]".repeat(10_000);
        let others = numbered_fields(10_000);
        let record = record(&format!(
            r#"{{"{long}":1,"text":"{long}","list":["{long}"],"deep":{deep},{others}}}"#
        ));
        assert!(format!("{record:?}").len() < 4_000);
        assert_eq!(record.fields_outside(&[]), 10_004);
    }

    #[test]
    fn an_odd_record_does_not_displace_the_columns_of_the_others() {
        let records = [
            record(&format!("{{{}}}", numbered_fields(100))),
            record(r#"{"what":"tea","cents":250}"#),
            record(r#"{"cents":90,"what":7}"#),
        ];
        let columns = columns(records.iter());
        let last_two: Vec<_> = columns[COLUMNS_MAX - 2..]
            .iter()
            .map(|column| (column.name.as_str(), column.is_numeric))
            .collect();
        assert_eq!(last_two, [("what", false), ("cents", true)]);

        let outside = records.map(|record| record.fields_outside(&columns));
        assert_eq!(outside, [100 - (COLUMNS_MAX - 2), 0, 0]);
    }
}
