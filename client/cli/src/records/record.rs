//! One record: named fields, in their order.

use super::fault::Fault;
use crate::output::short_key;
use clap::ValueEnum;
use serde::de::{DeserializeOwned, IgnoredAny};
use std::borrow::Cow;
use std::collections::{BTreeMap, BTreeSet};

/// How many fields a message lists.
const FIELDS_LISTED_MAX: usize = 100;

/// How many objects may enclose a field that is suggested as a key.
const SUGGESTED_DEPTH_MAX: usize = 3;

/// The form of a file of records.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub(crate) enum RecordFormat {
    /// A row of field names, then a row for each record
    Csv,
    /// The same with tabs, where quotes are text and no cell holds a tab or a line end
    TsvPlain,
    /// The same with tabs, where quotes enclose cells, as spreadsheets write it
    TsvQuoted,
    /// One JSON object a line
    Jsonl,
    /// One JSON array of objects
    Json,
}

impl RecordFormat {
    /// Whether it has only cells, and so no nested fields.
    pub(crate) fn is_table(self) -> bool {
        !matches!(self, Self::Jsonl | Self::Json)
    }

    /// Fails if a record would not be read back as it is. The error completes a sentence about it.
    pub(crate) fn check(self, record: &Record) -> Result<(), String> {
        if self != Self::TsvPlain {
            return Ok(());
        }

        let cells = record.cells()?;
        let mut texts = record.names().chain(cells.iter().map(String::as_str));
        if texts.any(|text| text.contains(['\t', '\r', '\n'])) {
            return Err("holds a tab or a line end, which needs quotes".to_owned());
        }
        let is_blank = record
            .names()
            .chain(cells.iter().map(String::as_str))
            .any(str::is_empty);
        if cells.is_empty() || (cells.len() == 1 && is_blank) {
            return Err("would be a blank line without quotes".to_owned());
        }
        Ok(())
    }
}

/// Fields with distinct names.
///
/// An error that is a `String` completes a sentence about the record's line or item.
#[derive(Debug, Default)]
pub(crate) struct Record {
    /// Each name, and the JSON text of its value. That is no `RawValue`, which refuses an object
    /// that has the library's private field name.
    fields: Vec<(String, String)>,
}

impl Record {
    pub(crate) fn parse(json: &[u8]) -> Result<Self, Fault> {
        // This only checks the syntax, since a map loses the order of the fields and repeated names.
        serde_json::from_slice::<BTreeMap<String, IgnoredAny>>(json)
            .map_err(|error| not_an_object(&error))?;

        let mut record = Self::default();
        let mut rest = after(b'{', json);
        while let Some((name, value, following)) = rest.and_then(split_field) {
            let value = str::from_utf8(value).map_err(|_| Fault::NotText)?;
            record.fields.push((name, value.to_owned()));
            rest = after(b',', following);
        }
        check_distinct(record.names())?;
        Ok(record)
    }

    pub(crate) fn names(&self) -> impl Iterator<Item = &str> {
        self.fields.iter().map(|(name, _)| name.as_str())
    }

    /// A field as a key: its text, or its number as it is written. Unless a field has the whole
    /// `path` as its name, a dot leads into a nested object.
    ///
    /// MongoDB wraps a value in the name of its type, as in `{"$oid":…}`, and the records of one
    /// file may have different types. So a last step with `$` also accepts another type, or none.
    pub(crate) fn key(&self, path: &str) -> Result<String, Fault> {
        let why = match self.find(path).as_deref().map(key_of) {
            Some(Ok(key)) => return Ok(key),
            Some(Err(fault)) => format!("has no key: the field {} {fault}", short_key(path)),
            None => no_such_field(path, self.names()),
        };

        // A shell turns `_id.$oid` into `_id.`.
        let parent = format!("{}.", path.trim_end_matches('.'));
        let mut paths = self.key_paths().into_iter();
        Err(Fault::NoKey {
            why,
            field: path.to_owned(),
            nested: paths.find(|nested| nested.starts_with(&parent)),
        })
    }

    /// The paths of the first fields that can be keys.
    pub(crate) fn key_paths(&self) -> Vec<String> {
        let mut paths = Vec::new();
        self.collect_key_paths("", 0, &mut paths);
        paths
    }

    /// Adds a key as the first field, unless the record has it already. A table can hold no path,
    /// so there a nested key gets a column of its own.
    pub(crate) fn add_key(
        &mut self,
        path: &str,
        key: &str,
        format: RecordFormat,
    ) -> Result<(), String> {
        let held = self.find(path);
        if held
            .as_deref()
            .is_some_and(|held| key_of(held).as_deref() != Ok(key))
        {
            return Err(format!(
                "has a field {} that is not its key",
                short_key(path)
            ));
        }

        let is_nested = self.names().all(|name| name != path);
        if held.is_none() || (is_nested && format.is_table()) {
            self.push_text(path, key)?;
            self.fields.rotate_right(1);
        }
        Ok(())
    }

    fn find(&self, path: &str) -> Option<String> {
        if let Some((_, value)) = self.fields.iter().find(|(name, _)| name == path) {
            return Some(value.clone());
        }
        self.fields.iter().find_map(|(name, value)| {
            let rest = path.strip_prefix(name.as_str())?.strip_prefix('.')?;
            let is_type = rest.starts_with('$') && !rest.contains('.');
            let Ok(nested) = Self::parse(value.as_bytes()) else {
                return is_type.then(|| value.clone());
            };
            match nested.fields.as_slice() {
                [(other, typed)] if is_type && other.starts_with('$') => Some(typed.clone()),
                _ => nested.find(rest),
            }
        })
    }

    fn collect_key_paths(&self, prefix: &str, depth: usize, paths: &mut Vec<String>) {
        for (name, value) in &self.fields {
            if paths.len() == FIELDS_LISTED_MAX {
                return;
            }
            if key_of(value).is_ok() {
                paths.push(format!("{prefix}{name}"));
            } else if depth < SUGGESTED_DEPTH_MAX
                && let Ok(nested) = Self::parse(value.as_bytes())
            {
                nested.collect_key_paths(&format!("{prefix}{name}."), depth + 1, paths);
            }
        }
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
        let value = serde_json::to_string(text).map_err(|error| error.to_string())?;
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
pub(super) fn not_an_object(error: &serde_json::Error) -> Fault {
    if error.is_data() {
        return "is not a JSON object".into();
    }
    let message = error.to_string();
    match message.split(" at line ").next().unwrap_or_default() {
        // The parser has no other way to tell.
        "invalid unicode code point" => Fault::NotText,
        cause => format!("is not a JSON object ({cause})").into(),
    }
}

/// The error completes a sentence about the field.
fn key_of(value: &str) -> Result<String, String> {
    match value.as_bytes() {
        b"null" | b"\"\"" => Err("is empty".to_owned()),
        [b'"' | b'-' | b'0'..=b'9', ..] => cell(value),
        _ => Err("is neither text nor a number".to_owned()),
    }
}

/// A string's text, nothing for `null`, and the JSON of any other value.
fn cell(value: &str) -> Result<String, String> {
    match value {
        "null" => Ok(String::new()),
        json if json.starts_with('"') => {
            serde_json::from_str(json).map_err(|_| "has a string that is not Unicode".to_owned())
        }
        _ => Ok(compact(value).into_owned()),
    }
}

/// The JSON without white space outside of strings.
fn compact(json: &str) -> Cow<'_, str> {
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

/// The name of the field at the start of `json`, the text of its value, and what follows.
fn split_field(json: &[u8]) -> Option<(String, &[u8], &[u8])> {
    let (name, rest) = split_value(json)?;
    let value = after(b':', rest)?.trim_ascii_start();
    let (IgnoredAny, following) = split_value(value)?;
    Some((name, &value[..value.len() - following.len()], following))
}

/// What follows `sign`, if only white space precedes it.
pub(super) fn after(sign: u8, json: &[u8]) -> Option<&[u8]> {
    json.trim_ascii_start().strip_prefix(&[sign])
}

/// The value at the start of `json`, and what follows it.
pub(super) fn split_value<T: DeserializeOwned>(json: &[u8]) -> Option<(T, &[u8])> {
    let mut values = serde_json::Deserializer::from_slice(json).into_iter();
    let value = values.next()?.ok()?;
    Some((value, &json[values.byte_offset()..]))
}
