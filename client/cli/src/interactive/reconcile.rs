//! Makes a target item equal to a source item, with as few writes as possible.
//!
//! An item is the *set* of its values, each with its time of expiry.
//! To write a set, each value is written with the same causality token, which
//! covers the old values. The first write replaces the old values, and the others become its siblings. This is
//! idempotent, because equal sets are skipped.

use std::time::{Duration, UNIX_EPOCH};

use clap::ValueEnum;
use k2v_client::{BatchInsert, Expiry, Item};

use crate::output::{Line, TimedValue, with_expiry};

/// What to do with an existing item that differs.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub(crate) enum Existing {
    /// Replace it with the imported item
    Replace,
    /// Replace it only if it is deleted
    Missing,
    /// Keep it unchanged, also if it is deleted
    Keep,
    /// Add the imported values as concurrent ones, to resolve later
    Merge,
}

/// The action for one item.
#[derive(Debug, PartialEq, Eq)]
pub(crate) enum Plan {
    /// These writes make the item equal to the wanted one.
    Write(Vec<BatchInsert>),
    /// The item is already equal.
    Unchanged,
    /// The item differs, but [`Existing::Keep`] or [`Existing::Missing`] applies.
    Kept,
}

/// The number of items by outcome.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Tally {
    /// Written, and acknowledged by the server.
    pub(crate) written: u64,
    /// Already equal.
    pub(crate) unchanged: u64,
    /// Different, but kept.
    pub(crate) kept: u64,
}

impl Tally {
    pub(crate) fn total(self) -> u64 {
        self.written + self.unchanged + self.kept
    }
}

/// Plans the writes that make an item equal to `wanted`.
pub(crate) fn plan(wanted: &Line, held: Option<&Item>, existing: Existing) -> Plan {
    let goal = distinct(wanted.timed_values());
    let have = distinct(held.map(|item| with_expiry(item.values.clone(), &item.expires)).unwrap_or_default());
    if goal == have {
        return Plan::Unchanged;
    }
    let write = |(value, expiry): &TimedValue| BatchInsert {
        expiry: expiry
            .and_then(|seconds| UNIX_EPOCH.checked_add(Duration::from_secs(seconds)))
            .map(Expiry::At),
        ..BatchInsert::new(&wanted.pk, &wanted.sk, value.clone())
    };
    let is_new = |(value, _): &&TimedValue| have.iter().all(|(held, _)| held != value);
    let writes: Vec<_> = match (held, existing) {
        (None, _) => goal.iter().map(write).collect(),
        (Some(item), Existing::Missing) if !item.is_tombstone() => return Plan::Kept,
        (Some(item), Existing::Replace | Existing::Missing) => {
            goal.iter().map(|value| write(value).token(&item.token)).collect()
        }
        (Some(_), Existing::Keep) => return Plan::Kept,
        (Some(_), Existing::Merge) => goal.iter().filter(is_new).map(write).collect(),
    };
    if writes.is_empty() { Plan::Unchanged } else { Plan::Write(writes) }
}

/// The values as a set.
fn distinct(mut values: Vec<TimedValue>) -> Vec<TimedValue> {
    values.sort();
    values.dedup();
    values
}

#[cfg(test)]
mod tests {
    use k2v_client::Value;

    use super::*;

    fn line(values: &[&str]) -> Line {
        Line::of_values("p", "s".into(), values.iter().map(|&text| (text.into(), None)).collect())
    }

    fn item(values: &[&str]) -> Item {
        Item {
            token: "tok".into(),
            values: values.iter().map(|&text| text.into()).collect(),
            etag: None,
            expires: Vec::new(),
        }
    }

    /// The writes as text: `value` or `value@token`.
    fn check(wanted: &[&str], held: Option<&[&str]>, existing: Existing, expected: &[&str]) {
        let held = held.map(item);
        let writes = match plan(&line(wanted), held.as_ref(), existing) {
            Plan::Write(writes) => writes,
            Plan::Unchanged | Plan::Kept => Vec::new(),
        };
        let writes: Vec<_> = writes
            .iter()
            .map(|write| {
                let text = String::from_utf8(write.value.data().unwrap().to_vec()).unwrap();
                let token = write.token.as_ref().map(|token| format!("@{token}")).unwrap_or_default();
                text + &token
            })
            .collect();
        assert_eq!(writes, expected);
    }

    #[test]
    fn a_missing_item_is_written_without_a_token() {
        check(&["a", "b"], None, Existing::Replace, &["a", "b"]);
        check(&["a"], None, Existing::Keep, &["a"]);
    }

    #[test]
    fn the_mode_missing_fills_absent_and_deleted_items_only() {
        check(&["a"], None, Existing::Missing, &["a"]);
        check(&["a"], Some(&["newer"]), Existing::Missing, &[]);
        let deleted = Item { values: vec![Value::Tombstone], ..item(&[]) };
        let write = BatchInsert::new("p", "s", "a").token(&"tok".into());
        assert_eq!(plan(&line(&["a"]), Some(&deleted), Existing::Missing), Plan::Write(vec![write]));
    }

    #[test]
    fn an_equal_item_is_skipped_in_any_order() {
        check(&["a", "b"], Some(&["b", "a"]), Existing::Replace, &[]);
        check(&["a", "a"], Some(&["a"]), Existing::Merge, &[]);
    }

    #[test]
    fn a_differing_item_is_replaced_kept_or_merged() {
        check(&["a", "b"], Some(&["b", "c"]), Existing::Replace, &["a@tok", "b@tok"]);
        check(&["a", "b"], Some(&["b", "c"]), Existing::Keep, &[]);
        check(&["a", "b"], Some(&["b", "c"]), Existing::Merge, &["a"]);
        check(&["a"], Some(&["a", "b"]), Existing::Merge, &[]);
    }

    #[test]
    fn a_value_with_another_time_of_expiry_differs() {
        let time = UNIX_EPOCH + Duration::from_secs(7);
        let wanted = Line { expires: vec![Some(7)], ..line(&["a"]) };
        let write = BatchInsert::new("p", "s", "a").token(&"tok".into()).expires_at(time);
        assert_eq!(plan(&wanted, Some(&item(&["a"])), Existing::Replace), Plan::Write(vec![write]));
        let expiring = Item { expires: vec![Some(time)], ..item(&["a"]) };
        assert_eq!(plan(&wanted, Some(&expiring), Existing::Replace), Plan::Unchanged);
        assert_eq!(plan(&wanted, Some(&item(&["a"])), Existing::Merge), Plan::Unchanged);
    }

    #[test]
    fn a_tombstone_is_a_value_like_any_other() {
        let wanted = Line { v: vec![Value::Tombstone, "a".into()], ..line(&[]) };
        let Plan::Write(writes) = plan(&wanted, Some(&item(&["a"])), Existing::Replace) else {
            panic!("it differs");
        };
        assert_eq!(writes.len(), 2);
        assert!(writes[0].value.is_tombstone());
    }
}
