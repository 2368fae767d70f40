//! A single record, which is an ordered list of named fields, and the file formats for records.

use super::fault::Fault;
use crate::output::short_key;
use clap::ValueEnum;
use serde::Deserialize;
use serde::de::{DeserializeOwned, IgnoredAny};
use std::borrow::Cow;
use std::collections::{BTreeMap, BTreeSet};

/// The maximum number of field names that an error message lists, and of fields that are considered
/// when suggesting a key.
const FIELDS_LISTED_MAX: usize = 100;

/// The maximum number of fields of a JSON record, because each field takes about 150 bytes of
/// memory. A value of the default maximum size has fewer than 200,000.
const FIELDS_MAX: usize = 1_000_000;

/// The maximum nesting depth of a field that an error hint suggests as a key.
const SUGGESTED_DEPTH_MAX: usize = 3;

/// The file format for importing or exporting records.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub(crate) enum RecordFormat {
    /// A row of field names, then a row for each record
    Csv,
    /// Like csv, but tab-separated; quotes are ordinary text, and a cell cannot contain a tab or a
    /// line break
    TsvPlain,
    /// Like csv, but tab-separated; quotes enclose cells, as spreadsheets write them
    TsvQuoted,
    /// One JSON object per line
    Jsonl,
    /// One JSON array of objects
    Json,
}

impl RecordFormat {
    /// Returns whether the format is CSV or TSV, which have flat cells and no nested fields.
    pub(crate) fn is_table(self) -> bool {
        !matches!(self, Self::Jsonl | Self::Json)
    }

    /// Checks that `record` can be written in this format and read back unchanged. Only `TsvPlain`
    /// has restrictions. The error text is a predicate, to be printed after the item's keys.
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

/// One imported or exported record: an ordered list of fields with unique names.
///
/// The `String` errors of its methods are predicates, to be printed after the record's line number
/// or item keys.
#[derive(Debug, Default)]
pub(crate) struct Record {
    /// Each field's name and the JSON text of its value. `RawValue` is not used, because it rejects
    /// an object that contains the private field name which `serde_json` reserves for it.
    fields: Vec<(String, String)>,
}

/// A valid field name. All names are equal, so a map with such keys stays small.
#[derive(PartialEq, Eq, PartialOrd, Ord, Deserialize)]
#[serde(from = "String")]
struct AnyName;

impl From<String> for AnyName {
    fn from(_: String) -> Self {
        Self
    }
}

impl Record {
    pub(crate) fn parse(json: &[u8]) -> Result<Self, Fault> {
        // Parse into a map only to check the syntax, because a map loses the field order and
        // duplicate names.
        serde_json::from_slice::<BTreeMap<AnyName, IgnoredAny>>(json)
            .map_err(|error| not_an_object(&error))?;

        let mut record = Self::default();
        let mut rest = after(b'{', json);
        while let Some((name, value, following)) = rest.and_then(split_field) {
            if record.fields.len() == FIELDS_MAX {
                return Err(format!("has more than {FIELDS_MAX} fields").into());
            }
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

    /// Returns the value of the field at `path` for use as a key: a string's content, or a number
    /// exactly as written. Dots in `path` select nested fields, unless a field has the whole `path`
    /// as its name.
    ///
    /// MongoDB wraps a value in an object that names its type, as in `{"$oid":…}`, and the records
    /// of one file may have different types. A last path segment that starts with `$` therefore
    /// also matches another type name, or an unwrapped value.
    pub(crate) fn key(&self, path: &str) -> Result<String, Fault> {
        let unfit = match key_of(&self.require(path)?) {
            Ok(key) => return Ok(key),
            Err(unfit) => unfit,
        };

        let why = format!("has no key: the field {} {unfit}", short_key(path));
        let paths = self.key_paths();
        Err(match similar_path(path, paths.iter().map(String::as_str)) {
            None => Fault::NoKey(why),
            similar => Fault::NoField {
                why,
                field: path.to_owned(),
                similar,
            },
        })
    }

    /// Returns the field at `path` for use as an item's value: a string's content, or else compact
    /// JSON.
    pub(crate) fn value(&self, path: &str) -> Result<String, Fault> {
        match self.require(path)? {
            json if json == "null" => Ok(json),
            json => Ok(cell(&json)?),
        }
    }

    /// Returns the JSON text of the field at `path`, or else of the field that [`find_name`] finds.
    fn require(&self, path: &str) -> Result<String, Fault> {
        let found = self.find(path);
        let found = found.or_else(|| self.find(find_name(path, self.names())?));
        found.ok_or_else(|| {
            let paths = self.key_paths();
            no_such_field(path, self.names(), paths.iter().map(String::as_str))
        })
    }

    /// Returns the dotted paths of up to `FIELDS_LISTED_MAX` fields whose values can be used as
    /// keys, that is, non-empty strings and numbers.
    pub(crate) fn key_paths(&self) -> Vec<String> {
        let mut paths = Vec::new();
        self.collect_key_paths("", 0, &mut paths);
        paths
    }

    /// Inserts a first field with the name `path` and the value `key`. Fails if the record has a
    /// different value at `path`.
    ///
    /// If the record has the same value at `path`, nothing is inserted, except that in CSV and TSV
    /// a value in a nested field still gets its own column.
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

    /// Serializes the record as a compact JSON object. Whitespace is removed, so that the stored
    /// value does not depend on how the input was formatted.
    pub(crate) fn to_json(&self) -> Vec<u8> {
        let mut json = vec![b'{'];
        for (name, value) in &self.fields {
            if json.len() > 1 {
                json.push(b',');
            }
            // Writing to a `Vec` cannot fail.
            let _ = serde_json::to_writer(&mut json, name);
            json.push(b':');
            json.extend_from_slice(compact(value).as_bytes());
        }
        json.push(b'}');
        json
    }

    /// Appends a field with the string value `text`. The caller must ensure that the record has no
    /// field called `name` yet.
    pub(super) fn push_text(&mut self, name: &str, text: &str) -> Result<(), String> {
        let value = serde_json::to_string(text).map_err(|error| error.to_string())?;
        self.fields.push((name.to_owned(), value));
        Ok(())
    }

    /// Returns the field values as CSV or TSV cells, in the same order as the [names](Self::names).
    pub(super) fn cells(&self) -> Result<Vec<String>, String> {
        self.fields.iter().map(|(_, value)| cell(value)).collect()
    }
}

/// Formats field names as a comma-separated list for an error message, truncated after
/// `FIELDS_LISTED_MAX` names.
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

/// Returns the one of `names` that the user means by `field`: the same name, or else the only name
/// that differs just in letter case and surrounding spaces.
pub(super) fn find_name<'a>(field: &str, names: impl Iterator<Item = &'a str>) -> Option<&'a str> {
    let folded = field.trim().to_lowercase();
    let names: Vec<_> = names
        .filter(|name| name.trim().to_lowercase() == folded)
        .collect();
    match names[..] {
        [only] => Some(only),
        _ => names.into_iter().find(|name| *name == field),
    }
}

/// Builds the error for a record with the fields `names` that lacks `field`. `paths` are the fields
/// that may be suggested instead.
pub(super) fn no_such_field<'a, 'b>(
    field: &str,
    names: impl Iterator<Item = &'a str>,
    paths: impl Iterator<Item = &'b str>,
) -> Fault {
    let names = field_list(names);
    Fault::NoField {
        why: format!("has no field {} (its fields: {names})", short_key(field)),
        field: field.to_owned(),
        similar: similar_path(field, paths),
    }
}

/// Returns the one of `paths` that a user who wrote `field` may have meant: a path within `field`,
/// or else a path whose whole text or last segment has the same letters and digits.
fn similar_path<'a>(field: &str, paths: impl Iterator<Item = &'a str>) -> Option<String> {
    let letters = |text: &str| {
        text.to_lowercase()
            .replace(|c: char| !c.is_alphanumeric(), "")
    };
    let wanted = letters(field);
    let is_alike = |path: &str| {
        let last = path.rsplit('.').next().unwrap_or(path);
        [path, last].into_iter().any(|text| letters(text) == wanted)
    };

    // Ignore a trailing dot, because a shell expands an unquoted `_id.$oid` to `_id.`.
    let parent = format!("{}.", field.trim_end_matches('.'));
    let paths: Vec<_> = paths.collect();
    let within = paths.iter().find(|path| path.starts_with(&parent));
    let similar = within.or_else(|| paths.iter().find(|path| is_alike(path)));
    similar.map(|path| (*path).to_owned())
}

/// Fails if a field name occurs twice, because most JSON parsers would silently drop one of the two
/// fields.
pub(super) fn check_distinct<'a>(names: impl IntoIterator<Item = &'a str>) -> Result<(), String> {
    let mut seen = BTreeSet::new();
    match names.into_iter().find(|name| !seen.insert(*name)) {
        Some(name) => Err(format!("has two fields named {}", short_key(name))),
        None => Ok(()),
    }
}

/// Converts a JSON parse error of a record to a `Fault`. Omits the parser's line and column, which
/// are relative to the record and not to the file.
pub(super) fn not_an_object(error: &serde_json::Error) -> Fault {
    if error.is_data() {
        return "is not a JSON object".into();
    }
    let message = error.to_string();
    match message.split(" at line ").next().unwrap_or_default() {
        // `serde_json` exposes this kind of error only through its message.
        "invalid unicode code point" => Fault::NotText,
        cause => format!("is not a JSON object ({cause})").into(),
    }
}

/// Converts the JSON text of a field's value to a key. Fails unless the value is a non-empty string
/// or a number. The error text is a predicate, to be printed after the field's name.
fn key_of(value: &str) -> Result<String, String> {
    match value.as_bytes() {
        b"null" | b"\"\"" => Err("is empty".to_owned()),
        [b'"' | b'-' | b'0'..=b'9', ..] => cell(value),
        _ => Err("is neither text nor a number".to_owned()),
    }
}

/// Converts the JSON text of a value to a CSV or TSV cell: a string's content, an empty cell for
/// `null`, and compact JSON for any other value.
fn cell(value: &str) -> Result<String, String> {
    match value {
        "null" => Ok(String::new()),
        json if json.starts_with('"') => {
            serde_json::from_str(json).map_err(|_| "has a string that is not Unicode".to_owned())
        }
        _ => Ok(compact(value).into_owned()),
    }
}

/// Removes all whitespace outside of strings from a JSON value.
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

/// Parses the `"name": value` pair at the start of `json`. Returns the name, the JSON text of the
/// value, and the remaining input.
fn split_field(json: &[u8]) -> Option<(String, &[u8], &[u8])> {
    let (name, rest) = split_value(json)?;
    let value = after(b':', rest)?.trim_ascii_start();
    let (IgnoredAny, following) = split_value(value)?;
    Some((name, &value[..value.len() - following.len()], following))
}

/// Skips leading whitespace and the byte `sign`, and returns the rest of `json`. Returns `None` if
/// `sign` does not come next.
pub(super) fn after(sign: u8, json: &[u8]) -> Option<&[u8]> {
    json.trim_ascii_start().strip_prefix(&[sign])
}

/// Parses the JSON value at the start of `json`. Returns the value and the remaining input, or
/// `None` if the value is invalid or incomplete.
pub(super) fn split_value<T: DeserializeOwned>(json: &[u8]) -> Option<(T, &[u8])> {
    let mut values = serde_json::Deserializer::from_slice(json).into_iter();
    let value = values.next()?.ok()?;
    Some((value, &json[values.byte_offset()..]))
}
