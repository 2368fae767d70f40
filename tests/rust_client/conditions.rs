//! Transactions, conditions, expiry, `take` and temporary credentials on the command line.

use crate::binary::Binary;
use crate::faulty_proxy::FaultyProxy;
use k2v_client::{Delegation, K2vClient, Scope};
use serde_json::json;
use std::time::Duration;
use troupe_harness::{shared_node, unique};

#[test]
fn a_failed_condition_writes_nothing_and_has_its_own_exit_code() {
    let binary = Binary::shared("conditions");
    let first = binary.ok("set p s one --if-absent -o json").json();
    let stale = first["etag"].as_str().unwrap();
    assert_eq!(binary.ok("get p s -o json").json()["etag"], stale);
    // A shell may have removed the quotes.
    binary.ok(&format!(
        "set p s two --if-match {}",
        stale.trim_matches('"')
    ));
    for refused in [
        "set p s x --if-absent".into(),
        format!("set p s x --if-match {stale}"),
        format!("rm p s --if-match {stale}"),
    ] {
        let ran = binary.run(&refused);
        assert!(
            ran.code == 8 && ran.err.contains("Another writer was first"),
            "{refused}: {ran:?}"
        );
    }
    let item = binary.ok("get p s -o json").json();
    assert_eq!(item["v"], json!(["dHdv"]));
    assert_eq!(
        binary
            .run_args(&["set", "p", "s", "x", "--if-match", ""])
            .code,
        2
    );
    binary.ok(&format!(
        "rm p s --if-match {}",
        item["etag"].as_str().unwrap()
    ));
    binary.ok("set p s three --if-absent");
}

#[test]
fn set_and_a_forced_put_replace_concurrent_values() {
    let binary = Binary::shared("force");
    for command in ["set", "put --force"] {
        binary.ok("put p s one --blind");
        binary.ok("put p s two --blind");
        assert_eq!(binary.run("put p s three").code, 4);
        binary.ok(&format!("{command} p s three"));
        assert_eq!(binary.ok("get p s").text(), "three");
    }
}

#[test]
fn items_are_set_counted_touched_and_read_together() {
    let binary = Binary::shared("transact");
    binary.ok("set-many p a -5 b text --expires-at 4102444800.007");
    assert_eq!(binary.ok("incr p a --by -2 --min -7").text(), "-7\n");
    for (refused, hint) in [
        ("incr p a --max -7", "would exceed 'max'"),
        ("incr p b", "integer"),
        (
            r#"transact p [{"sk":"a","add":1},{"sk":"b","if":"absent"}]"#,
            "Another writer",
        ),
    ] {
        let ran = binary.run(refused);
        assert!(
            ran.code == 8 && ran.err.contains(hint),
            "{refused}: {ran:?}"
        );
    }
    assert_eq!(
        binary
            .run(r#"transact p [{"sk":"a","delete":true,"iff":"absent"}]"#)
            .code,
        1
    );
    assert_eq!(
        binary.ok(r#"transact p [{"sk":"a","add":7}]"#).json()[0]["sum"],
        0
    );
    binary.ok("touch p b --never-expires");
    assert_eq!(binary.run("touch p c --ttl 0.5").code, 3);
    let read = binary.run("get-many p c b a -o jsonl");
    let expiries: Vec<_> = read
        .json_lines()
        .iter()
        .map(|line| line["expires"].to_string())
        .collect();
    assert_eq!(
        (read.code, expiries.join(" ").as_str()),
        (3, "[4102444800.007] null")
    );
}

#[test]
fn expiry_is_shown_and_kept_by_export_import_copy_and_resolve() {
    let node = shared_node();
    let [source, imported, copied] =
        ["expiry", "imported", "copied"].map(|what| Binary::at(&node, &unique(what)));
    for arguments in [
        "one v --expires-at 4000000000.001",
        "two b --ttl 2h",
        "two a --blind",
        "three a --ttl 1h",
        "three b --blind --ttl 2d",
    ] {
        source.ok(&format!("put p {arguments}"));
    }
    let two = source.ok("get p two -o json").json();
    assert!(
        two["expires"][0].is_null() && two["expires"][1].is_number(),
        "{two}"
    );
    assert!(
        source
            .ok("get p one -o table")
            .text()
            .contains("\nexpires: 20")
    );
    assert_eq!(source.ok("ls p").text().matches("(expires 20").count(), 3);

    let export = source.ok("export").out;
    assert_eq!(imported.run_with_input(&["import"], &export).code, 0);
    source.ok(&format!("copy --to-bucket {}", copied.bucket()));
    assert_eq!(
        (imported.ok("export").out, copied.ok("export").out),
        (export.clone(), export)
    );

    let last = source.ok("get p three -o json").json()["expires"][1].clone();
    source.ok("resolve p three --value c");
    assert_eq!(
        source.ok("get p three -o json").json()["expires"],
        json!([last])
    );

    let expired = br#"{"pk":"p","sk":"old","v":["dg=="],"expires":[1]}"#;
    assert_eq!(imported.run_with_input(&["import"], expired).code, 0);
    assert_eq!(imported.run("get p old").code, 3);
    let unfit = br#"{"pk":"p","sk":"old","v":["dg=="],"expires":[1,2]}"#;
    assert_eq!(imported.run_with_input(&["import"], unfit).code, 1);
}

#[test]
fn put_and_resolve_take_a_time_of_expiry_and_the_editor_keeps_it() {
    let binary = Binary::shared("expires-at").with("VISUAL", "sed -i /^b$/d");
    let expires = || binary.ok("get p s -o json").json()["expires"].clone();
    binary.ok("put p s v --expires-at 2100-01-01T01:00:00+01:00");
    assert_eq!(expires(), json!([4_102_444_800_u64]));
    for refused in ["3600", "2100-01-01", "4102444800000", "4102444800 --ttl 1h"] {
        assert_eq!(
            binary
                .run(&format!("put p s w --expires-at {refused}"))
                .code,
            2,
            "{refused}"
        );
    }
    for (options, expected) in [
        ("--edit", json!([4_102_444_802_u64])),
        (
            "--keep 1 --expires-at 4102444803",
            json!([4_102_444_803_u64]),
        ),
        ("--keep 1 --never-expires", json!(null)),
    ] {
        binary.ok("put p s a --expires-at 4102444801");
        binary.ok("put p s b --expires-at 4102444802 --blind");
        binary.ok(&format!("resolve p s {options}"));
        assert_eq!(expires(), expected, "{options}");
    }
}

#[test]
#[ignore = "needs python3"]
fn a_lock_that_was_won_behind_a_repeating_proxy_is_not_reported_as_lost() {
    let node = shared_node();
    let binary = Binary::at(&node, &unique("repeated"));
    let proxy = FaultyProxy::start(node.addr, "repeat+");
    binary
        .with("K2V_ENDPOINT", &proxy.endpoint)
        .ok("set locks backup mine --if-absent");
    assert_eq!(binary.ok("get locks backup").text(), "mine");
}

#[test]
#[ignore = "needs python3"]
fn an_expiring_value_is_not_moved_to_a_server_that_would_keep_it_for_ever() {
    let node = shared_node();
    let [source, target] = ["expiring", "for-ever"].map(|what| Binary::at(&node, &unique(what)));
    let proxy = FaultyProxy::start(node.addr, "all:plain+");
    source.ok("put p s v --ttl 1h");
    let export = source.ok("export").out;
    for ran in [
        target
            .with("K2V_ENDPOINT", &proxy.endpoint)
            .run_with_input(&["import"], &export),
        source.run(&format!(
            "copy --to-endpoint {} --to-bucket {}",
            proxy.endpoint,
            target.bucket()
        )),
    ] {
        assert!(ran.code == 1 && ran.err.contains("nor expiry"), "{ran:?}");
    }
    assert_eq!(proxy.writes(), 0);
}

#[test]
fn take_prints_every_value_that_it_deletes() {
    let binary = Binary::shared("take");
    for arguments in ["a 1", "b 2", "b 3 --blind", "c 4", "d 5 --ttl 1h", "e 6"] {
        binary.ok(&format!("put q {arguments}"));
    }
    assert_eq!(binary.run("pop q a -o table").code, 2);
    assert_eq!(binary.ok("take q --first").text(), "1");
    assert_eq!(binary.ok("take q --reverse").text(), "6");
    assert!(["2\n3", "3\n2"].contains(&binary.ok("pop q b").text().as_str()));
    let rest = binary.ok("take q --limit 10").json_lines();
    assert_eq!(rest[0], json!({"pk": "q", "sk": "c", "v": ["NA=="]}));
    assert!(
        rest.len() == 2 && rest[1]["expires"][0].is_number(),
        "{rest:?}"
    );
    assert_eq!(
        (
            binary.run("take q --first").code,
            binary.run("pop q b").code
        ),
        (3, 3)
    );
}

#[test]
fn a_session_token_goes_only_with_the_secret_of_the_environment() {
    let node = shared_node();
    let binary = Binary::at(&node, &unique("delegated"));
    let key = &node.credentials;
    let client = K2vClient::new(&key.region, "http://unused", &key.key_id, &key.secret).unwrap();
    let mut delegation =
        Delegation::read_write(Scope::Prefix("ann/".into()), Duration::from_secs(3600));
    delegation.stored_bytes = std::num::NonZeroU64::new(1000);
    let ann = client
        .bucket(binary.bucket())
        .delegate(&delegation)
        .unwrap();
    let ann = binary
        .with("AWS_SECRET_ACCESS_KEY", &ann.secret_access_key)
        .with("AWS_SESSION_TOKEN", &ann.session_token);
    ann.ok("put ann/notes s v");
    ann.ok("doctor");
    let full = ann.run(&format!("set ann/notes s {}", "v".repeat(1000)));
    assert!(
        full.code == 5 && full.err.contains("quota") && !full.err.contains("disk"),
        "{full:?}"
    );
    let outside = ann.run("put bob/notes s v");
    assert!(
        outside.code == 5 && outside.err.contains("credentials that cover it"),
        "{outside:?}"
    );
    ann.ok(&format!("--secret {} put bob/notes s v", key.secret));
    assert_eq!(
        ["du bob/notes", "du ann", "du ann/none"].map(|it| ann.run(it).code),
        [5, 5, 0]
    );

    let cart = Delegation::read_write(Scope::Partition("cart/1".into()), Duration::from_secs(3600));
    let cart = client.bucket(binary.bucket()).delegate(&cart).unwrap();
    let cart = binary
        .with("AWS_SECRET_ACCESS_KEY", &cart.secret_access_key)
        .with("AWS_SESSION_TOKEN", &cart.session_token);
    assert!(cart.ok("doctor").text().contains("skipped"));
    assert_eq!(ann.run("profile add ann").code, 2);
}
