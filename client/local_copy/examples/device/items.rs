//! The device's calls that read and edit the items of one partition.

use std::collections::BTreeMap;

use serde_json::{Value, json};
use troupe_local_copy::{Bytes, Edit, Item, LocalPartition, Range, Result};

use crate::functions::{decoded, joined, words_of};
use crate::{list, text};

/// The items on which later edits may be based, by their names.
#[derive(Default)]
pub(crate) struct Forms(BTreeMap<String, Item>);

impl Forms {
    pub(crate) fn call(
        &mut self,
        items: &LocalPartition,
        name: &str,
        arguments: &Value,
    ) -> Result<Value> {
        let key = arguments[0].as_str().unwrap_or_default();
        let mut result = Value::Null;
        match name {
            "edit" => items.update(key, |item| {
                let mut removed = Vec::from_iter(words_of(&item.values));
                let count =
                    (removed.len() as f64 * arguments[2].as_f64().unwrap()).round_ties_even();
                let kept = removed.split_off(count as usize);
                result = json!(removed);
                let added = list(&arguments[1]).iter().map(|word| text(word).to_owned());
                Ok(joined(kept.into_iter().chain(added)))
            })?,
            "replace" => items.update(key, |item| {
                result = item.values.iter().map(decoded).collect();
                Ok(value_of(&arguments[1]))
            })?,
            "count" => items.update("count", |item| {
                let sum = item.json::<i64>()?.unwrap_or(0) + arguments[0].as_i64().unwrap_or(1);
                Ok(Some(sum.to_string().into()))
            })?,
            "set" => {
                for edit in edits(&arguments[0]) {
                    items.set_many([edit])?;
                }
            }
            "setMany" => self.set_many(items, edits(&arguments[0]), list(&arguments[1]))?,
            "save" => match (arguments[2].as_str(), value_of(&arguments[1])) {
                // `replace` takes its key from the item, so Rust cannot even express this mistake.
                (Some(form), _) if self.0[form].sort_key != key => result = json!("InvalidRequest"),
                (Some(form), value) => items.replace(self.0.get_mut(form).unwrap(), value)?,
                (None, Some(value)) => items.set(key, value)?,
                (None, None) => items.delete(key)?,
            },
            "delete" => items.delete(key)?,
            "revert" => items.revert(key)?,
            "discardUnreadable" => items.discard_unreadable(key)?,
            "read" => {
                let item = items.get(key)?;
                result = json!(texts(&item));
                self.0
                    .insert(arguments[1].as_str().unwrap_or_default().into(), item);
            }
            "readMany" => {
                let numbers = 0..arguments[1].as_u64().unwrap();
                items.get_many(&Vec::from_iter(
                    numbers.map(|number| format!("{key}{number}")),
                ))?;
            }
            "keys" => {
                let found = items.entries(&range(&arguments[0], |bound| text(bound).to_owned()))?;
                result = found.into_iter().map(|item| item.sort_key).collect();
            }
            "details" => {
                let found =
                    items.get_many(&Vec::from_iter(list(&arguments[0]).iter().map(text)))?;
                result = found.iter().map(details).collect();
            }
            "expires" => result = json!(items.get(key)?.expires),
            "entries" => result = entries(items)?,
            _ => panic!("the Rust device has no call {name}"),
        }
        Ok(result)
    }

    fn set_many(
        &mut self,
        items: &LocalPartition,
        mut edits: Vec<Edit>,
        forms: &[Value],
    ) -> Result<()> {
        let form_of = |edit: &Edit| {
            forms
                .iter()
                .map(text)
                .find(|form| self.0[*form].sort_key == edit.sort_key)
        };
        let forms: Vec<_> = edits.iter().map(form_of).collect();
        for (edit, form) in edits.iter_mut().zip(&forms) {
            edit.based_on = form.map(|form| self.0[form].basis());
        }

        for (basis, form) in items.set_many(edits)?.into_iter().zip(forms) {
            if let Some((basis, form)) = basis.zip(form) {
                self.0.get_mut(form).unwrap().rebase(basis);
            }
        }
        Ok(())
    }
}

pub(crate) fn entries(items: &LocalPartition) -> Result<Value> {
    let found = items.entries(&Range::all())?;
    Ok(found
        .iter()
        .map(|item| (&item.sort_key, texts(item)))
        .collect())
}

pub(crate) fn texts(item: &Item) -> Vec<String> {
    let mut texts: Vec<_> = item.values.iter().map(decoded).collect();
    texts.sort();
    texts
}

pub(crate) fn range<Key>(bounds: &Value, parse: impl Fn(&Value) -> Key) -> Range<Key> {
    Range {
        prefix: bounds.get("prefix").map(&parse),
        start: bounds.get("start").map(&parse),
        end: bounds.get("end").map(&parse),
        reverse: bounds["reverse"] == true,
        limit: bounds["limit"].as_u64().map(|limit| limit as usize),
    }
}

fn details(item: &Item) -> Value {
    let mut pairs: Vec<_> = item.values.iter().map(decoded).zip(&item.expires).collect();
    pairs.sort_by(|one, other| one.0.cmp(&other.0));
    json!([item.is_unsent, pairs])
}

/// Parses a list of pairs, each of a sort key and its value. A JSON object would lose the order of
/// the edits.
fn edits(pairs: &Value) -> Vec<Edit> {
    let edit = |pair: &Value| Edit {
        value: value_of(&pair[1]),
        ..Edit::delete(text(&pair[0]))
    };
    list(pairs).iter().map(edit).collect()
}

/// Converts a value as Python does, which stores anything but a string as JSON.
fn value_of(value: &Value) -> Option<Bytes> {
    match value {
        Value::Null => None,
        Value::String(text) => Some(text.clone().into()),
        other => Some(other.to_string().into()),
    }
}
