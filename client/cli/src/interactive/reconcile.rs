//! What `import` writes for a line, given the stored item. Equal items are skipped, so an import is idempotent.

use clap::ValueEnum;
use k2v_client::{BatchInsert, Item};
use k2v_copy::ValueSet;

use crate::output::Line;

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
    let (goal, have) = (ValueSet::from_iter(wanted.timed_values()), ValueSet::of(held));
    if goal == have {
        return Plan::Unchanged;
    }
    let write = |token| goal.writes(&wanted.pk, &wanted.sk, token);
    let is_new = |write: &BatchInsert| have.values().iter().all(|(held, _)| *held != write.value);
    let writes: Vec<_> = match (held, existing) {
        (None, _) => write(None),
        (Some(item), Existing::Missing) if !item.is_tombstone() => return Plan::Kept,
        (Some(item), Existing::Replace | Existing::Missing) => write(Some(&item.token)),
        (Some(_), Existing::Keep) => return Plan::Kept,
        (Some(_), Existing::Merge) => write(None).into_iter().filter(is_new).collect(),
    };
    if writes.is_empty() { Plan::Unchanged } else { Plan::Write(writes) }
}

#[cfg(test)]
mod tests {
    use std::time::{Duration, UNIX_EPOCH};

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
        let time = UNIX_EPOCH + Duration::from_millis(7_001);
        let wanted = Line { expires: vec![Some(time.into())], ..line(&["a"]) };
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
