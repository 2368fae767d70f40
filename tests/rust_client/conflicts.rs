//! Tests that `k2v-cli` finds and resolves many conflicts.

use crate::binary::Binary;
use std::collections::BTreeSet;

const ITEMS: usize = 10_000;
const PARTITIONS: usize = 40;

/// Every hundredth item has two values, or a value beside a tombstone.
fn lines() -> (String, BTreeSet<(String, String)>) {
    let mut lines = String::new();
    let mut conflicts = BTreeSet::new();
    for number in 0..ITEMS {
        let pk = format!("p{:02}", number % PARTITIONS);
        let sk = format!("{number:05}");
        let values = match (number % 100, number % 200) {
            (7, 7) => r#""b25l","dHdv""#,
            (7, _) => r#"null,"dHdv""#,
            _ => r#""b25l""#,
        };
        if number % 100 == 7 {
            conflicts.insert((pk.clone(), sk.clone()));
        }
        lines += &format!("{{\"pk\":\"{pk}\",\"sk\":\"{sk}\",\"v\":[{values}]}}\n");
    }
    (lines, conflicts)
}

#[test]
fn a_hundred_conflicts_among_ten_thousand_items_are_found_and_resolved() {
    let binary = Binary::shared("conflicts");
    let (lines, planted) = lines();
    assert_eq!(planted.len(), 100);
    assert_eq!(binary.run_with_input(&["import"], lines.as_bytes()).code, 0);

    let found = binary.ok("conflicts ls -o jsonl").json_lines();
    let text = |line: &serde_json::Value, field: &str| line[field].as_str().unwrap().to_owned();
    let found: Vec<_> = found
        .iter()
        .map(|line| (text(line, "pk"), text(line, "sk")))
        .collect();
    assert_eq!(found.len(), 100);
    assert_eq!(found.iter().cloned().collect::<BTreeSet<_>>(), planted);
    assert_eq!(binary.ok("du -o json").json()["total"]["conflicts"], 100);

    let (pk, sk) = &found[0];
    binary.ok_args(&["resolve", pk, sk, "--keep", "1"]);
    let dry = binary.ok("resolve --all-partitions --keep 1 --dry-run");
    assert!(
        dry.err.contains("99 conflicts would be resolved"),
        "{}",
        dry.err
    );
    binary.ok_args(&["resolve", "--all", pk, "--merge", "printf merged"]);
    binary.ok("resolve --all-partitions --keep 2");
    assert_eq!(binary.ok("du -o json").json()["total"]["conflicts"], 0);
    assert_eq!(
        binary.ok("conflicts ls -o json").json(),
        serde_json::json!([])
    );
    let entries = binary.ok("du -o json").json()["total"]["entries"]
        .as_u64()
        .unwrap();
    assert!(
        entries >= ITEMS as u64 - 1,
        "at most the one resolved by hand is deleted: {entries}"
    );
}

#[test]
fn a_merge_that_fails_keeps_the_earlier_results_and_a_second_run_resolves_the_rest() {
    let binary = Binary::shared("conflicts-in-groups");
    let line =
        |number| format!("{{\"pk\":\"p\",\"sk\":\"{number:03}\",\"v\":[\"YQ==\",\"Yg==\"]}}\n");
    let lines: String = (0..450).map(line).collect();
    assert_eq!(binary.run_with_input(&["import"], lines.as_bytes()).code, 0);

    let merge = r#"[ "$K2V_SORT_KEY" != 210 ] && printf "m$K2V_SORT_KEY""#;
    let failed = binary.run_args(&["resolve", "--all", "p", "--merge", merge]);
    assert_ne!(failed.code, 0);
    assert_eq!(binary.ok("du -o json").json()["total"]["conflicts"], 240);

    let second = binary.ok("resolve --all p --keep 2");
    assert!(
        second.err.contains("240 conflicts resolved"),
        "{}",
        second.err
    );
    let items = binary.ok("ls p -o jsonl").json_lines();
    assert!(
        items
            .iter()
            .all(|item| item["v"].as_array().unwrap().len() == 1)
    );
    // These are "m000", "m209" and "b" in base64.
    let values = [0, 209, 210, 449].map(|at| items[at]["v"][0].as_str().unwrap());
    assert_eq!(values, ["bTAwMA==", "bTIwOQ==", "Yg==", "Yg=="]);
}
