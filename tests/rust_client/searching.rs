//! `find` and `du --depth`.

use crate::binary::Binary;
use serde_json::json;

#[test]
fn find_searches_small_and_large_partitions_below_a_prefix() {
    let binary = Binary::shared("find");
    let cake = r#"{"title":"Caf\u00e9","tags":["kids"]}"#;
    for (pk, sk, value) in [
        ("u/ann/a", "1", cake),
        ("u/ann/a", "2", "CAFÉ"),
        ("u/ann/a", "deleted", cake),
        ("u/ann/a", "~copy/1", cake),
        ("u/ann/large", "z", cake),
        ("u/bob/a", "1", cake),
    ] {
        binary.ok_args(&["set", pk, sk, value]);
    }
    binary.ok("rm u/ann/a deleted");
    let keys: Vec<String> = (0..1_000).map(|key| key.to_string()).collect();
    let mut set_many = vec!["set-many", "u/ann/large"];
    set_many.extend(keys.iter().flat_map(|key| [key, "tea"]));
    binary.ok_args(&set_many);

    let by_text = binary.ok("find café --prefix u/ann/ -o raw");
    assert_eq!(by_text.text(), "u/ann/a\t1\nu/ann/a\t2\nu/ann/large\tz\n");
    assert!(by_text.err.contains("found 3 among 1"), "{by_text:?}");
    let by_field = binary.ok("find --field tags=kids -o raw");
    assert_eq!(by_field.text(), "u/ann/a\t1\nu/ann/large\tz\nu/bob/a\t1\n");
    assert_eq!(binary.ok("find coffee -o json").json(), json!([]));

    let refused = binary.run("find --field tags");
    assert!(
        refused.code == 2 && refused.err.contains("NAME=VALUE"),
        "{refused:?}"
    );
    assert_eq!(binary.run("find --prefix u/").code, 2);
}

#[test]
fn du_adds_up_folders_and_lists_the_largest_first() {
    let binary = Binary::shared("depth");
    for (pk, value) in [
        ("u/ann", "1"),
        ("u/ann/a/2025", "22"),
        ("u/ann/a/2026", "333"),
        ("u/bob/a", "88888888"),
        ("z", "4444"),
    ] {
        binary.ok_args(&["set", pk, "sk", value]);
    }

    let users = binary.ok("du --prefix u/ --depth 1 -o raw");
    assert_eq!(users.text(), "8\tu/bob/\n5\tu/ann/\n1\tu/ann\n14\n");
    assert_eq!(
        binary.ok("du --depth 1 -o raw").text(),
        "14\tu/\n4\tz\n18\n"
    );
    assert_eq!(
        binary.ok("du --depth 1 -o json").json()["total"]["partitions"],
        5
    );
}
