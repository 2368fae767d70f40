//! One record: named fields, in their order.

use crate::output::short_key;
use clap::ValueEnum;
use serde::de::{Deserializer, MapAccess, Visitor};
use serde_json::value::{RawValue, to_raw_value};
use std::borrow::Cow;
use std::collections::BTreeSet;
use std::fmt;

/// How many fields a message lists.
const FIELDS_LISTED_MAX: usize = 100;

/// The form of a file of records.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub(crate) enum RecordFormat {
    /// A row of field names, then a row for each record
    Csv,
    /// One JSON object a line
    Jsonl,
    /// One JSON array of objects
    Json,
}

/// Fields with distinct names.
///
/// An error that is a `String` completes a sentence about the record's line or item.
#[derive(Debug, Default)]
pub(crate) struct Record {
    fields: Vec<(String, Box<RawValue>)>,
}

impl Record {
    pub(crate) fn parse(json: &[u8]) -> Result<Self, String> {
        let mut parser = serde_json::Deserializer::from_slice(json);
        let record = parser
            .deserialize_map(RecordVisitor)
            .and_then(|record| parser.end().map(|()| record))
            .map_err(|error| not_an_object(&error))?;
        check_distinct(record.names())?;
        Ok(record)
    }

    pub(crate) fn names(&self) -> impl Iterator<Item = &str> {
        self.fields.iter().map(|(name, _)| name.as_str())
    }

    /// A field as a key: its text, or its number as it is written.
    pub(crate) fn key(&self, name: &str) -> Result<String, String> {
        let Some((_, value)) = self.fields.iter().find(|(known, _)| known == name) else {
            return Err(no_such_field(name, self.names()));
        };

        let fault = match value.get().as_bytes() {
            b"null" | b"\"\"" => "is empty",
            [b'"' | b'-' | b'0'..=b'9', ..] => return cell(value),
            _ => "is neither text nor a number",
        };
        Err(format!("has no key: the field {} {fault}", short_key(name)))
    }

    /// Adds a key as the first field, unless the record has it already.
    pub(crate) fn add_key(&mut self, name: &str, key: &str) -> Result<(), String> {
        if self.names().all(|known| known != name) {
            self.push_text(name, key)?;
            self.fields.rotate_right(1);
        } else if self.key(name).as_deref() != Ok(key) {
            return Err(format!(
                "has a field {} that is not its key",
                short_key(name)
            ));
        }
        Ok(())
    }

    /// The object on one line. Without white space, a record is the same value in every layout.
    pub(crate) fn to_json(&self) -> Vec<u8> {
        let mut json = vec![b'{'];
        for (name, value) in &self.fields {
            if json.len() > 1 {
                json.push(b',');
            }
            // A vector takes every write.
            let _ = serde_json::to_writer(&mut json, name);
            json.push(b':');
            json.extend_from_slice(compact(value).as_bytes());
        }
        json.push(b'}');
        json
    }

    /// Adds a field, whose name must be new.
    pub(super) fn push_text(&mut self, name: &str, text: &str) -> Result<(), String> {
        let value = to_raw_value(text).map_err(|error| not_an_object(&error))?;
        self.fields.push((name.to_owned(), value));
        Ok(())
    }

    /// The values as cells of a table, in the order of the [names](Self::names).
    pub(super) fn cells(&self) -> Result<Vec<String>, String> {
        self.fields.iter().map(|(_, value)| cell(value)).collect()
    }
}

/// Names of fields, for a message.
pub(crate) fn field_list<'a>(names: impl IntoIterator<Item = &'a str>) -> String {
    let mut names = names.into_iter();
    let mut listed: Vec<_> = names
        .by_ref()
        .take(FIELDS_LISTED_MAX)
        .map(short_key)
        .collect();
    listed.extend(names.next().map(|_| "…".into()));
    listed.join(", ")
}

pub(super) fn no_such_field<'a>(name: &str, names: impl IntoIterator<Item = &'a str>) -> String {
    format!(
        "has no field {} (its fields: {})",
        short_key(name),
        field_list(names)
    )
}

/// Of two fields with one name, most readers of JSON would drop one.
pub(super) fn check_distinct<'a>(names: impl IntoIterator<Item = &'a str>) -> Result<(), String> {
    let mut seen = BTreeSet::new();
    match names.into_iter().find(|name| !seen.insert(*name)) {
        Some(name) => Err(format!("has two fields named {}", short_key(name))),
        None => Ok(()),
    }
}

/// Leaves out the parser's position, which counts from the record and not from the file's start.
pub(super) fn not_an_object(error: &serde_json::Error) -> String {
    if error.is_data() {
        return "is not a JSON object".to_owned();
    }
    let message = error.to_string();
    let cause = message.split(" at line ").next().unwrap_or_default();
    format!("is not a JSON object ({cause})")
}

/// A string's text, nothing for `null`, and the JSON of any other value.
fn cell(value: &RawValue) -> Result<String, String> {
    match value.get() {
        "null" => Ok(String::new()),
        json if json.starts_with('"') => {
            serde_json::from_str(json).map_err(|_| "has a string that is not Unicode".to_owned())
        }
        _ => Ok(compact(value).into_owned()),
    }
}

/// The JSON without white space outside of strings.
fn compact(value: &RawValue) -> Cow<'_, str> {
    let json = value.get();
    if !json.starts_with(['{', '[']) {
        return json.into();
    }

    let mut is_in_string = false;
    let mut is_escaped = false;
    let kept = json.chars().filter(|&character| {
        if character == '"' && !is_escaped {
            is_in_string = !is_in_string;
        }
        is_escaped = character == '\\' && !is_escaped;
        is_in_string || !character.is_ascii_whitespace()
    });
    kept.collect()
}

/// Unlike a map, it keeps the order of the fields, and repeated names.
struct RecordVisitor;

impl<'de> Visitor<'de> for RecordVisitor {
    type Value = Record;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("an object")
    }

    fn visit_map<A: MapAccess<'de>>(self, mut map: A) -> Result<Record, A::Error> {
        let mut fields = Vec::new();
        while let Some(field) = map.next_entry()? {
            fields.push(field);
        }
        Ok(Record { fields })
    }
}
