//! Applies single rules to cases in JSON, so that a test can compare them with the rules of the JavaScript client.
//!
//! The test is tests/clients/python_js/local_copy/simulation/twin_scenarios.py, and `rules.js` beside it is the
//! counterpart of this file.

use serde::Deserialize;
use serde::de::DeserializeOwned;
use serde_json::{Result, Value as Json, json};

use crate::rules::position::Position;
use crate::rules::receipt::Receipt;
use crate::rules::record::{
    Edit, Editing, ItemWrite, Loss, MergeValues, Read, Record, RemoteItem, Revision,
};
use crate::rules::value::{Expiry, Value, Values};

/// A call of the method `name` on the value `before`.
#[derive(Deserialize)]
struct Case<T> {
    before: T,
    name: String,
    parameters: Json,
    /// The time at which the result is looked at.
    #[serde(default)]
    now: f64,
}

#[derive(Deserialize)]
struct Seen {
    values: Option<Values>,
    expires: Vec<Expiry>,
}

#[derive(Deserialize)]
struct KeyedRecord {
    key: String,
    #[serde(flatten)]
    record: Record,
}

/// Applies the rule `name` to `case`, and returns the result. Fails if the case is malformed.
pub fn apply(name: &str, case: &str) -> Result<String> {
    match name {
        "record" => Ok(record(serde_json::from_str(case)?)?.to_string()),
        "position" => Ok(position(serde_json::from_str(case)?)?.to_string()),
        "receipt" => serde_json::to_string(&Receipt::of(&RemoteItem {
            values: vec![serde_json::from_str(case)?],
            ..RemoteItem::absent()
        })),
        "encoded_receipt" => {
            serde_json::to_string(&serde_json::from_str::<Receipt>(case)?.encode())
        }
        _ => Err(unknown(name)),
    }
}

fn record(case: Case<KeyedRecord>) -> Result<Json> {
    let KeyedRecord { key, record } = case.before;
    let after = changed(Record { key, ..record }, &case.name, case.parameters)?;

    // After a write to siblings, a local copy first receives their new tokens.
    let can_write = after.differs() && (after.base.len() < 2 || !after.tokens.is_empty());
    let expiries: Vec<_> = after
        .local
        .iter()
        .map(|value| after.expiry_of(value))
        .collect();
    let derived = json!({
        "differs": after.differs(),
        "is_unsent": after.is_unsent(),
        "is_sendable": after.is_sendable(),
        "unmerged": after.unmerged(),
        "growth": after.growth(),
        "shown": after.shown(case.now),
        "expiries": expiries,
        "next_write": can_write.then(|| after.next_write()),
    });
    let mut fields = serde_json::to_value(&after)?;
    fields["key"] = after.key.into();
    Ok(json!([fields, derived]))
}

fn changed(record: Record, name: &str, parameters: Json) -> Result<Record> {
    let merge_if = |has_merge: bool| has_merge.then_some(&merge as MergeValues<'_>);
    Ok(match name {
        "unchanged" => record,
        "withoutBase" => record.without_base(),
        "edited" => {
            let (values, edit, now, is_update, has_merge): (Values, Edit, _, bool, _) =
                parse(parameters)?;
            let editing = Editing { now, has_merge };
            if is_update {
                record.updated(&values, &edit, editing)
            } else {
                record.edited(&values, None, &edit, editing)
            }
        }
        "editedConcurrently" => {
            let (seen, values, edit, now, has_merge): (Seen, Values, Edit, _, _) =
                parse(parameters)?;
            let read = Read {
                values: seen.values,
                expires: seen.expires,
                revision: Revision::at(0),
            };
            match record.merged_edit(&read, &values, now, merge_if(has_merge)) {
                Some(outcome) => {
                    record.edited_concurrently(&outcome, &edit, Editing { now, has_merge })
                }
                None => record,
            }
        }
        "reverted" => {
            let (edit, refusal): (Edit, Option<String>) = parse(parameters)?;
            record.reverted(&edit, refusal.as_deref())
        }
        "received" => {
            let (item, has_merge, replaced, may_be_sent): (RemoteItem, _, _, _) =
                parse(parameters)?;
            record.received_after(
                &Loss {
                    replaced,
                    may_be_sent,
                },
                &item,
                merge_if(has_merge),
            )
        }
        "confirmed" => {
            let (write,): (ItemWrite,) = parse(parameters)?;
            record.confirmed(&write)
        }
        "accountFor" => {
            let (receipt, item, last_edit): (Receipt, RemoteItem, _) = parse(parameters)?;
            receipt.account_for(record, &item, last_edit)
        }
        _ => return Err(unknown(name)),
    })
}

fn position(case: Case<Position>) -> Result<Json> {
    let mut position = case.before;
    let (event_id, is_ready): (Option<String>, _) = parse(case.parameters)?;
    match case.name.as_str() {
        "unchanged" => {}
        "see" => position.see(event_id.as_deref()),
        "advance" => position.advance(event_id.as_deref(), is_ready),
        "rewind" => position.rewind(),
        name => return Err(unknown(name)),
    }

    let mut fields = serde_json::to_value(&position)?;
    fields["event_id"] = position.event_id().into();
    Ok(fields)
}

/// A merge whose result depends on each side, and may be a deletion or a failure.
fn merge(base: Option<&[Value]>, local: &[Value], remote: &[Value]) -> Option<Values> {
    let letter = |side: &[Value]| side.first().map_or(b'-', |value| value.0[0]);
    let letters = [base.map_or(b'?', letter), letter(local), letter(remote)];
    let digest = (1..)
        .zip(letters)
        .map(|(weight, letter)| weight * usize::from(letter))
        .sum::<usize>()
        % 7;

    let value = b"abcde"
        .get(digest)
        .map(|letter| Value(vec![*letter].into()));
    (digest != 6).then(|| value.into_iter().collect())
}

fn parse<T: DeserializeOwned>(parameters: Json) -> Result<T> {
    serde_json::from_value(parameters)
}

fn unknown(name: &str) -> serde_json::Error {
    serde::de::Error::custom(format!("there is no rule {name:?}"))
}
