//! The stock merge function for JSON objects.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use serde_json::value::RawValue;
use serde_json::{Map, Value};

use crate::{Base, CallbackError, Conflict};

/// From this magnitude on, JavaScript would round an integer.
const INEXACT: f64 = (1_u64 << 53) as f64;

type Object = Map<String, Value>;

/// The error with which a merge function keeps both values as siblings on purpose. It is not reported as a failure.
#[derive(Clone, Copy, Debug, thiserror::Error)]
#[error("both versions stay")]
pub struct KeepBoth;

/// Merges two JSON objects field by field, including nested objects. Arrays count as whole values.
///
/// Both versions stay as siblings if both sides have changed a field differently, if one side has deleted the item, if
/// the base is unknown, or if a version is not an object or has a number of magnitude 2<sup>53</sup> or more.
pub fn merge_fields(conflict: &Conflict<'_>) -> Result<Option<Bytes>, CallbackError> {
    let base = match conflict.base {
        Base::Value(value) => parse(value),
        Base::Absent => Some(Object::new()),
        Base::Unknown => None,
    };
    let merged =
        base.and_then(|base| merge(&base, &parse(conflict.local?)?, &parse(conflict.remote?)?));
    Ok(Some(serde_json::to_vec(&merged.ok_or(KeepBoth)?)?.into()))
}

fn merge(base: &Object, local: &Object, remote: &Object) -> Option<Object> {
    let mut merged = Object::new();
    for name in local.keys().chain(remote.keys()).collect::<BTreeSet<_>>() {
        let field = match (base.get(name), local.get(name), remote.get(name)) {
            (old, ours, others) if ours == old => others.cloned(),
            (old, ours, others) if others == old || others == ours => ours.cloned(),
            (old, Some(Value::Object(ours)), Some(Value::Object(others))) => {
                let none = Object::new();
                Some(
                    merge(
                        old.and_then(Value::as_object).unwrap_or(&none),
                        ours,
                        others,
                    )?
                    .into(),
                )
            }
            _ => return None,
        };
        merged.extend(field.map(|field| (name.clone(), field)));
    }
    Some(merged)
}

fn parse(bytes: &Bytes) -> Option<Object> {
    // This also limits the depth of the document, and thus the recursion of `normalized`.
    serde_json::from_slice::<Object>(bytes).ok()?;
    match normalized(serde_json::from_slice(bytes).ok()?)? {
        Value::Object(object) => Some(object),
        _ => None,
    }
}

/// Sorts the names, and gives equal numbers one form, such as 1 for 1.0. Returns `None` if a number may be rounded.
///
/// The numbers are parsed from their text, because `serde_json` may be wrong in the last bit of a fraction.
fn normalized(json: &RawValue) -> Option<Value> {
    let text = json.get();
    match text.as_bytes().first()? {
        b'{' => {
            let fields: BTreeMap<String, &RawValue> = serde_json::from_str(text).ok()?;
            let field = |(name, value)| Some((name, normalized(value)?));
            let object: Option<Object> = fields.into_iter().map(field).collect();
            object.map(Value::Object)
        }
        b'[' => {
            let values: Vec<&RawValue> = serde_json::from_str(text).ok()?;
            values.into_iter().map(normalized).collect()
        }
        b'-' | b'0'..=b'9' => {
            let number = text.parse::<f64>().ok();
            let number = number.filter(|number| number.abs() < INEXACT)?;
            Some(if number.fract() == 0.0 {
                (number as i64).into()
            } else {
                number.into()
            })
        }
        _ => serde_json::from_str(text).ok(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn merges_give_the_text_of_the_shared_vectors() {
        let vectors: Value =
            serde_json::from_str(include_str!("../../../../tests/vectors/merge-fields.json"))
                .unwrap();
        for case in vectors["cases"].as_array().unwrap() {
            let [base, local, remote, expected] = ["base", "local", "remote", "merged"]
                .map(|side| case[side].as_str().map(|text| Bytes::from(text.to_owned())));
            let known = base.as_ref().map_or(Base::Absent, Base::Value);
            let merged = merge_fields(&Conflict {
                key: &crate::ItemKey::new("p", "s"),
                base: if case["isBaseUnknown"] == true {
                    Base::Unknown
                } else {
                    known
                },
                local: local.as_ref(),
                remote: remote.as_ref(),
            });
            assert_eq!(
                merged.map_err(|error| error.is::<KeepBoth>()),
                expected.map(Some).ok_or(true),
                "{}",
                case["name"]
            );
        }
    }
}
