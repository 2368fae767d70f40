//! Tests `k2v-cli copy` between buckets that both receive writes.

use crate::binary::Binary;
use crate::faulty_proxy::FaultyProxy;
use serde_json::json;
use troupe_harness::{Home, Node, wait_until};

/// Two buckets of a node.
struct Buckets {
    source: Binary,
    target: Binary,
    node: Node,
}

impl Buckets {
    /// The source holds `old` under each of these sort keys, and was copied.
    fn copied(sort_keys: &str, environment: &[(&str, &str)]) -> Self {
        let node = Node::dev_in(Home::new(), environment);
        let source = Binary::at(&node, "source").with("K2V_TO_BUCKET", "target");
        Binary::at(&node, "target");
        let target = source
            .with("K2V_BUCKET", "target")
            .with("K2V_TO_BUCKET", "source");
        for sk in sort_keys.split_whitespace() {
            source.ok(&format!("put p {sk} old"));
        }
        source.ok("copy");
        Self {
            source,
            target,
            node,
        }
    }

    /// As [`copied`](Self::copied). Then the target deletes the item `a`, and collects its
    /// tombstone.
    fn with_collected_delete() -> Self {
        let buckets = Self::copied("a b", &[("TROUPE_TOMBSTONE_DELAY_SECONDS", "1")]);
        buckets.target.ok("rm p a");
        let client = buckets.node.client().in_bucket("target");
        wait_until("the tombstone is collected", || {
            let items = client.list(&json!({"partitionKey": "p", "tombstones": true}));
            if items.len() == 1 {
                Ok(())
            } else {
                Err(format!("{items:?}"))
            }
        });
        buckets
    }
}

#[track_caller]
fn check_fails(binary: &Binary, arguments: &str, parts: &[&str]) {
    let ran = binary.run(arguments);
    let printed = ran.printed();
    assert!(
        ran.code == 1 && !printed.contains("all the same"),
        "{printed}"
    );
    assert!(parts.iter().all(|part| printed.contains(part)), "{printed}");
}

/// The value of each sort key, or `-`.
fn values(binary: &Binary, sort_keys: &str) -> String {
    let read = sort_keys
        .split(' ')
        .map(|sk| binary.run(&format!("get p {sk}")));
    read.map(|ran| {
        if ran.code == 3 {
            "-".into()
        } else {
            ran.text()
        }
    })
    .collect::<Vec<_>>()
    .join(" ")
}

#[test]
fn a_second_copy_keeps_the_writes_of_the_target_and_brings_those_of_the_source() {
    let Buckets { source, target, .. } = &Buckets::copied("a b c d e", &[]);
    for change in ["put p a new", "rm p b", "put p c old", "put p f own"] {
        target.ok(change);
    }
    for change in ["put p c later", "put p d later", "rm p e"] {
        source.ok(change);
    }
    let differences = [
        "3 written only at the target",
        r#""c": written on both sides"#,
    ];
    check_fails(source, "copy --dry-run", &differences);
    assert_eq!(values(target, "d e"), "old old");
    check_fails(source, "copy --delete --add-missing", &differences);
    assert_eq!(values(target, "a b c d e f"), "new - old later - own");
    check_fails(source, "copy --overwrite", &["1 gone from the source"]);
    source.ok("copy --overwrite --delete");
    assert_eq!(values(target, "a b c d e f"), "old old later later - -");
}

#[test]
fn a_collected_delete_is_not_revived_and_is_copied_back_on_request() {
    let Buckets { source, target, .. } = &Buckets::with_collected_delete();
    target.ok("put p b new");
    check_fails(source, "copy", &["1 gone from the target"]);
    check_fails(target, "copy", &["1 gone from the source", "--delete"]);
    assert_eq!(values(source, "a b"), "old new");
    target.ok("copy --delete");
    assert_eq!([values(source, "a b"), values(target, "a b")], ["- new"; 2]);
}

#[test]
fn a_copy_without_its_records_undoes_nothing() {
    let Buckets { source, target, .. } = &Buckets::with_collected_delete();
    target.ok("put p b new");
    let elsewhere = Home::new();
    let copy = format!("copy --state {}", elsewhere.path().display());
    check_fails(source, &copy, &["no record of a copy", "--add-missing"]);
    assert_eq!(values(target, "a b"), "- new");
    check_fails(
        source,
        &format!("{copy} --add-missing"),
        &["1 written on both sides"],
    );
    assert_eq!(values(target, "a b"), "old new");
}

#[test]
fn a_copy_of_a_prefix_leaves_the_other_partitions_and_their_records() {
    let Buckets { source, target, .. } = &Buckets::copied("a", &[]);
    for change in ["put p a new", "put o a x", "put q a x"] {
        source.ok(change);
    }
    for copy in ["copy -p o --delete", "copy -p q --delete", "copy"] {
        assert!(
            source.ok(copy).text().starts_with("1 item copied"),
            "{copy}"
        );
    }
    assert_eq!(values(target, "a"), "new");
}

#[test]
fn a_refused_item_is_foreseen_and_can_be_skipped() {
    let node = Node::dev_in(Home::new(), &[("TROUPE_VALUE_BYTES_MAX", "8")]);
    let target = Binary::at(&node, "target");
    let source = Binary::shared("refused")
        .with("K2V_TO_ENDPOINT", &format!("http://{}", node.addr))
        .with("K2V_TO_ACCESS_KEY_ID", &node.credentials.key_id)
        .with("K2V_TO_SECRET_ACCESS_KEY", &node.credentials.secret)
        .with("K2V_TO_BUCKET", "target");
    for item in ["a 12345678", "b 123456789", "c 1"] {
        source.ok(&format!("put p {item}"));
    }
    for (options, expected) in [
        ("--dry-run", "- - -"),
        ("", "12345678 - -"),
        ("--skip-errors", "12345678 - 1"),
    ] {
        let refusal = [
            r#""b": refused by the target"#,
            "`troupe.value_bytes_max = 9` (now 8)",
        ];
        check_fails(&source, &format!("copy {options}"), &refusal);
        assert_eq!(values(&target, "a b c"), expected);
    }
    for (variable, side) in [
        ("AWS_SECRET_ACCESS_KEY", "source"),
        ("K2V_TO_SECRET_ACCESS_KEY", "target"),
    ] {
        let ran = source.with(variable, &"9".repeat(64)).run("copy");
        assert!(
            ran.code == 5 && ran.err.contains(&format!("at the {side}: access denied")),
            "{ran:?}"
        );
    }
}

#[test]
#[ignore = "needs python3"]
fn a_write_whose_answer_is_lost_is_recognised_also_after_a_kill() {
    let Buckets {
        source,
        target,
        node,
    } = &Buckets::copied("", &[]);
    let proxy = FaultyProxy::start(node.addr, "lose+");
    let source = source.with("K2V_TO_ENDPOINT", &proxy.endpoint);
    source.ok("put p a old");
    let mut copy = source.start(&["copy"]);
    let client = node.client().in_bucket("target");
    wait_until("the write is applied", || {
        client.get("p", "a").with_status(200)
    });
    copy.kill();
    source.ok("put p a new");
    source.ok("copy");
    assert_eq!((values(target, "a").as_str(), proxy.writes()), ("new", 2));
}
