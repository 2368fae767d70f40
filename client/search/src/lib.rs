//! Decides whether an item matches an operator's search. `k2v-cli find` and the console share these
//! rules.

use serde_json::{Number, Value};
use std::str::FromStr;

/// What a search looks for. An item must meet every condition that is given.
#[derive(Clone, Debug)]
pub struct Query {
    /// The text in lower case.
    text: Option<String>,
    field: Option<FieldCondition>,
}

/// A condition on a field of a JSON value, parsed from `NAME=VALUE`.
///
/// Dots in `NAME` lead into nested objects. An array meets the condition if any of its elements
/// does. `VALUE` is compared with strings as it is, and with numbers, booleans and null as JSON, so
/// `year=2026` finds both `2026` and `"2026"`.
#[derive(Clone, Debug)]
pub struct FieldCondition {
    path: String,
    text: String,
    json: Option<Value>,
}

/// The error for a [`FieldCondition`] that has no name or no `=`.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
#[error("a field is searched as NAME=VALUE, such as album=summer or camera.model=X100")]
pub struct InvalidField;

impl Query {
    /// Creates a query for items that contain `text` in their sort key or in a value, regardless of
    /// letter case, and that have a value which meets `field`.
    pub fn new(text: Option<&str>, field: Option<FieldCondition>) -> Query {
        let text = text.map(str::to_lowercase);
        Query { text, field }
    }

    /// Returns whether the item with this sort key and these concurrent values matches.
    pub fn matches<'v>(&self, sort_key: &str, mut values: impl Iterator<Item = &'v [u8]>) -> bool {
        let text = self.text.as_deref();
        let text_in_value = text.filter(|text| !contains(sort_key, text));
        values.any(|value| {
            text_in_value.is_none_or(|text| value_contains(value, text))
                && self.field.as_ref().is_none_or(|field| field.holds(value))
        })
    }
}

impl FromStr for FieldCondition {
    type Err = InvalidField;

    fn from_str(condition: &str) -> Result<FieldCondition, InvalidField> {
        let (path, text) = condition.split_once('=').ok_or(InvalidField)?;
        if path.trim().is_empty() {
            return Err(InvalidField);
        }
        Ok(FieldCondition {
            path: path.trim().to_owned(),
            text: text.trim().to_owned(),
            json: serde_json::from_str(text).ok(),
        })
    }
}

impl FieldCondition {
    fn holds(&self, value: &[u8]) -> bool {
        serde_json::from_slice(value).is_ok_and(|json| self.holds_at(&json, &self.path))
    }

    fn holds_at(&self, json: &Value, path: &str) -> bool {
        match json {
            Value::Array(elements) => elements.iter().any(|element| self.holds_at(element, path)),
            // A field's name may itself contain dots, so try every field that begins the path.
            Value::Object(fields) => {
                fields
                    .iter()
                    .any(|(name, field)| match path.strip_prefix(name.as_str()) {
                        Some("") => self.equals(field),
                        Some(rest) => {
                            (rest.strip_prefix('.')).is_some_and(|rest| self.holds_at(field, rest))
                        }
                        None => false,
                    })
            }
            _ => false,
        }
    }

    fn equals(&self, field: &Value) -> bool {
        match (field, &self.json) {
            (Value::Number(stored), Some(Value::Number(wanted))) => is_same_number(stored, wanted),
            (_, Some(wanted)) if field == wanted => true,
            (Value::String(stored), _) => *stored == self.text,
            (Value::Array(elements), _) => elements.iter().any(|element| self.equals(element)),
            _ => false,
        }
    }
}

/// Compares two integers exactly, because large ids differ in digits that a float does not have.
fn is_same_number(a: &Number, b: &Number) -> bool {
    if a.is_f64() || b.is_f64() {
        a.as_f64() == b.as_f64()
    } else {
        a == b
    }
}

fn contains(haystack: &str, lower_case: &str) -> bool {
    haystack.to_lowercase().contains(lower_case)
}

fn value_contains(value: &[u8], lower_case: &str) -> bool {
    // Many JSON libraries write `é` as `\u00e9`, so also search the decoded strings.
    let in_escaped_json = || {
        value.contains(&b'\\')
            && serde_json::from_slice(value).is_ok_and(|json| json_contains(&json, lower_case))
    };
    // Binary values are left out, because images and encrypted values contain short words by chance.
    str::from_utf8(value).is_ok_and(|text| contains(text, lower_case) || in_escaped_json())
}

fn json_contains(json: &Value, lower_case: &str) -> bool {
    match json {
        Value::String(text) => contains(text, lower_case),
        Value::Array(elements) => elements.iter().any(|json| json_contains(json, lower_case)),
        Value::Object(fields) => fields
            .iter()
            .any(|(name, json)| contains(name, lower_case) || json_contains(json, lower_case)),
        _ => false,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const PHOTO: &str = r#"{"title":"Caf\u00e9 \"Nord\"","year":2026,"id":9007199254740993,"zip":"01234",
        "tags":["kids","a=b"],"camera":{"model":"X100"},"a.b":true,"people":[{"name":"Ann"}],"gone":null}"#;

    fn finds(text: Option<&str>, field: Option<&str>, values: &[&str]) -> bool {
        let query = Query::new(text, field.map(|field| field.parse().unwrap()));
        query.matches("Photo/1", values.iter().map(|value| value.as_bytes()))
    }

    #[test]
    fn text_is_found_in_any_letter_case_and_behind_escapes() {
        for text in ["CAFÉ", "é \"nord\"", "x100", "photo/"] {
            assert!(finds(Some(text), None, &["other", PHOTO]), "{text}");
        }
        assert!(!finds(Some("tea"), None, &[PHOTO]));
        assert!(!finds(Some("photo/"), None, &[]));
        assert!(!Query::new(Some("tea"), None).matches("1", [&b"\xfftea"[..]].into_iter()));
    }

    #[test]
    fn a_field_is_compared_as_a_whole_value() {
        for (field, is_found) in [
            ("year=2026", true),
            ("year = 2026.0", true),
            ("year=202", false),
            ("year=\"2026\"", false),
            ("id=9007199254740993", true),
            ("id=9007199254740992", false),
            ("zip=01234", true),
            ("tags=kids", true),
            ("tags=a=b", true),
            ("tags=kid", false),
            ("camera.model=X100", true),
            ("model=X100", false),
            ("a.b=true", true),
            ("people.name=Ann", true),
            ("gone=null", true),
            ("absent=null", false),
        ] {
            assert_eq!(finds(None, Some(field), &[PHOTO]), is_found, "{field}");
        }
        assert!(!finds(
            None,
            Some("year=2026"),
            &["year=2026", &"[".repeat(100_000)]
        ));
    }

    #[test]
    fn one_sibling_must_meet_both_conditions() {
        assert!(finds(Some("nord"), Some("year=2026"), &[PHOTO]));
        assert!(!finds(Some("tea"), Some("year=2026"), &["tea", PHOTO]));
    }

    #[test]
    fn a_field_needs_a_name_and_a_value() {
        for condition in ["", "year", "=2026"] {
            assert_eq!(
                condition.parse::<FieldCondition>().err(),
                Some(InvalidField)
            );
        }
    }
}
