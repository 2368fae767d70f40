use super::model::{Replica, joined, live, replicas};
use crate::page::merge::{
    HashPage, MergedPage, differences, merge_differences, merge_fetched, order,
};
use proptest::prelude::*;
use troupe_base::ids::SortKey;
use troupe_causality::{Dot, Item, Value};

/// A page of the replicas together: states of the first, hashes of the others, states of what
/// differs. Each takes its own number of rows into a page.
fn page(
    replicas: &[Replica],
    wanted: &dyn Fn(&str) -> bool,
    is_descending: bool,
    rows_max: &[usize],
) -> (usize, MergedPage<'static>) {
    let states = replicas[0].page(wanted, is_descending, rows_max[0]);
    let others = &replicas[1..];
    let hashes: Vec<_> = others
        .iter()
        .zip(&rows_max[1..])
        .map(|(other, rows_max)| other.hashes(wanted, is_descending, *rows_max))
        .collect();
    let differences = differences(&states.page, &hashes, is_descending);
    let is_asked = |key: &str| differences.keys.iter().any(|asked| asked.as_str() == key);
    let pages = others
        .iter()
        .zip(rows_max[1..].iter().rev())
        .map(|(other, rows_max)| other.page(&is_asked, is_descending, *rows_max))
        .collect();
    let merged = merge_differences(states, &differences, pages, is_descending);
    let owned = |(key, item): (std::borrow::Cow<'_, str>, Item<'_>)| {
        (key.into_owned().into(), item.into_owned())
    };
    let upto = merged.page.upto.map(|key| key.into_owned().into());
    let items = merged.page.items.into_iter().map(owned).collect();
    let repairs = merged.repairs.into_iter().map(owned).collect();
    let page = crate::page::items::SourcePage { items, upto };
    (
        differences.keys.len(),
        MergedPage {
            page,
            repairs,
            clock: merged.clock,
        },
    )
}

type LiveItems = Vec<(String, Vec<(Dot, Value<'static>)>)>;

/// Every page, one after the other.
fn pages(replicas: &[Replica], is_descending: bool, rows_max: &[usize]) -> LiveItems {
    let mut shown: LiveItems = Vec::new();
    let mut behind: Option<String> = None;
    // Every page passes at least one key.
    for _ in 0..100 {
        let wanted = |key: &str| {
            behind
                .as_deref()
                .is_none_or(|behind| order(key, behind, is_descending).is_gt())
        };
        let (_, page) = page(replicas, &wanted, is_descending, rows_max);
        shown.extend(
            page.page
                .items
                .iter()
                .map(|(key, item)| (key.clone().into_owned(), live(item))),
        );
        match page.page.upto {
            Some(upto) => behind = Some(upto.into_owned()),
            None => return shown,
        }
    }
    shown
}

fn expected(replicas: &[Replica], is_descending: bool) -> LiveItems {
    let mut expected: LiveItems = joined(replicas)
        .into_iter()
        .map(|(key, item)| (key, live(&item)))
        .collect();
    if is_descending {
        expected.reverse();
    }
    expected
}

/// The items with a value, page by page, from replicas that omit their tombstones.
fn pages_without_tombstones(
    replicas: &[Replica],
    is_descending: bool,
    rows_max: &[usize],
) -> LiveItems {
    let mut shown: LiveItems = Vec::new();
    let mut behind: Option<String> = None;
    loop {
        let is_listed = |at: usize, key: &str| {
            let is_wanted = behind
                .as_deref()
                .is_none_or(|behind| order(key, behind, is_descending).is_gt());
            is_wanted && !replicas[at].items[key].is_tombstone()
        };
        let states = replicas[0].page(&|key| is_listed(0, key), is_descending, rows_max[0]);
        let hashes =
            |at: usize| replicas[at].hashes(&|key| is_listed(at, key), is_descending, rows_max[at]);
        let hashes: Vec<_> = (1..replicas.len()).map(hashes).collect();
        let differences = differences(&states.page, &hashes, is_descending);
        let is_asked = |key: &str| differences.keys.iter().any(|asked| asked.as_str() == key);
        let fetched = replicas.iter().zip(rows_max.iter().rev());
        let fetched =
            fetched.map(|(replica, rows_max)| replica.page(&is_asked, is_descending, *rows_max));
        let merged = merge_fetched(states, &differences, fetched.collect(), is_descending);
        assert_eq!(merged.clock, replicas[0].clock, "a repair fills with it");
        let page = merged.page;
        let values = page.items.iter().filter(|(_, item)| !item.is_tombstone());
        shown.extend(values.map(|(key, item)| (key.to_string(), live(item))));
        let Some(upto) = page.upto else { return shown };
        behind = Some(upto.into_owned());
    }
}

proptest! {
    #[test]
    fn pages_without_tombstones_merge_to_the_values_of_the_join(
        replicas in replicas(),
        is_descending: bool,
        rows_max in proptest::collection::vec(1..5_usize, 3),
    ) {
        let mut expected = expected(&replicas, is_descending);
        expected.retain(|(_, live)| live.iter().any(|(_, value)| *value != Value::Tombstone));
        prop_assert_eq!(pages_without_tombstones(&replicas, is_descending, &rows_max), expected);
    }

    #[test]
    fn pages_of_replicas_that_differ_merge_to_their_join(
        replicas in replicas(),
        is_descending: bool,
        rows_max in proptest::collection::vec(1..5_usize, 3),
    ) {
        prop_assert_eq!(pages(&replicas, is_descending, &rows_max), expected(&replicas, is_descending));
    }

    #[test]
    fn replicas_that_agree_are_asked_for_no_state_twice(replicas in replicas(), is_descending: bool) {
        let same = vec![replicas[0].clone(), replicas[0].clone()];
        prop_assert_eq!(page(&same, &|_| true, is_descending, &[9, 9]).0, 0);
    }

    #[test]
    fn what_a_page_repairs_makes_its_replicas_equal(replicas in replicas()) {
        let (_, page) = page(&replicas, &|_| true, false, &[99, 99, 99]);
        let mut repaired = joined(&replicas);
        for (key, item) in page.repairs {
            prop_assert_eq!(repaired.remove(key.as_ref()).map_or_default(|joined| live(&joined)), live(&item));
        }
        for (key, item) in repaired {
            for replica in &replicas {
                prop_assert_eq!(replica.state(&key).item.state_hash(), item.state_hash(), "{}", key);
            }
        }
    }
}

/// A replica that wrote `key` and deleted it, one that still holds the value, and one that dropped
/// the tombstone.
fn deleted() -> Vec<Replica> {
    let writer = troupe_base::ids::WriterId(1);
    let key = "a".to_owned();
    let mut item = Item::empty();
    item.write(
        Dot { writer, time: 1 },
        &Default::default(),
        Value::Bytes(b"v"[..].into()),
    );
    let stale = Replica {
        items: [(key.clone(), item.clone())].into(),
        ..Replica::default()
    };
    let context = item.token_context();
    item.write(Dot { writer, time: 2 }, &context, Value::Tombstone);
    let mut deleter = Replica {
        items: [(key, item)].into(),
        ..Replica::default()
    };
    deleter.clock.raise(writer, 2);
    let dropped = Replica {
        clock: deleter.clock.clone(),
        ..Replica::default()
    };
    vec![stale, deleter, dropped]
}

#[test]
fn a_deleted_item_does_not_come_back_from_a_replica_that_missed_the_deletion() {
    let [stale, writer, dropped] = deleted().try_into().unwrap();
    let shown = pages(&[stale.clone(), writer], false, &[9, 9]);
    assert!(
        matches!(&shown[..], [(_, live)] if matches!(&live[..], [(_, Value::Tombstone)])),
        "{shown:?}"
    );
    assert_eq!(pages(&[stale, dropped], false, &[9, 9]), []);
}

#[test]
fn a_merged_page_ends_with_the_shortest_page() {
    let [stale, writer, _] = deleted().try_into().unwrap();
    let mut long = [stale, writer];
    long[1].items.clear();
    long[1].items.insert("b".into(), long[0].items["a"].clone());
    let (_, page) = page(&long, &|_| true, false, &[1, 1]);
    assert_eq!(page.page.upto.as_deref(), Some("a"));
}

#[test]
fn an_omitted_tombstone_is_fetched_although_its_replicas_clock_does_not_cover_the_value() {
    let [stale, mut writer, _] = deleted().try_into().unwrap();
    writer.clock = Default::default();
    let replicas = [writer, stale];
    assert_eq!(pages_without_tombstones(&replicas, false, &[9, 9]), []);
}

#[test]
fn a_page_of_hashes_says_nothing_about_the_keys_beyond_its_end() {
    let page = HashPage {
        rows: vec![("b".to_owned(), 7)],
        upto: Some("b".to_owned()),
    };
    let keys = ["a", "b", "c"].map(|key| SortKey::new(key).unwrap());
    assert_eq!(page.hashes_of(&keys), [0, 7]);
}

#[test]
fn only_the_key_that_differs_is_fetched_and_a_row_without_siblings_is_not_listed() {
    let [stale, writer, _] = deleted().try_into().unwrap();
    let mut emptied = Item::empty();
    emptied.fill(&writer.clock);
    let mut both = [stale, Replica::default()];
    for replica in &mut both {
        replica.items.insert("b".into(), emptied.clone());
    }

    let (fetched, merged) = page(&both, &|_| true, false, &[9, 9]);
    let listed: Vec<_> = merged.page.items.iter().map(|(key, _)| key).collect();
    assert_eq!(fetched, 1);
    assert_eq!(listed, ["a"]);
}
