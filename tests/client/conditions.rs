//! Conditions, expiry, `take` and temporary credentials on the command line.

use crate::harness::{shared_node, unique};
use crate::program::Program;
use k2v_client::{Delegation, K2vClient};
use serde_json::json;
use std::time::Duration;

#[test]
fn a_failed_condition_writes_nothing_and_has_its_own_exit_code() {
    let program = Program::shared("conditions");
    let first = program.ok("put p s one --if-absent -o json").json();
    let stale = first["etag"].as_str().unwrap();
    assert_eq!(program.ok("get p s -o json").json()["etag"], stale);
    // A shell may have removed the quotes.
    program.ok(&format!("put p s two --if-match {}", stale.trim_matches('"')));
    for refused in [
        "put p s x --if-absent".into(),
        format!("put p s x --if-match {stale}"),
        format!("rm p s --if-match {stale}"),
    ] {
        let ran = program.run(&refused);
        assert!(ran.code == 8 && ran.err.contains("Another writer was first"), "{refused}: {ran:?}");
    }
    let item = program.ok("get p s -o json").json();
    assert_eq!(item["v"], json!(["dHdv"]));
    assert_eq!(program.run_args(&["put", "p", "s", "x", "--if-match", ""]).code, 2);
    program.ok(&format!("rm p s --if-match {}", item["etag"].as_str().unwrap()));
    program.ok("put p s three --if-absent");
}

#[test]
fn if_unchanged_notices_a_write_that_comes_while_it_waits_for_its_value() {
    let program = Program::shared("unchanged");
    program.ok("put p s one --if-unchanged");
    // More than a pipe holds, so `head` ends only after the command has read the item and begun to read its value.
    let slow = "{ head -c 200000 /dev/zero; k2v-cli put p s two; } | k2v-cli put p s --if-unchanged";
    assert_eq!(program.shell(slow).code, 8);
    assert_eq!(program.ok("get p s").text(), "two");
}

#[test]
fn force_replaces_concurrent_values() {
    let program = Program::shared("force");
    for options in ["", "--if-unchanged"] {
        program.ok("put p s one --blind");
        program.ok("put p s two --blind");
        assert_eq!(program.run(&format!("put p s three {options}")).code, 4);
        program.ok(&format!("put p s three --force {options}"));
        assert_eq!(program.ok("get p s").text(), "three");
    }
}

#[test]
fn expiry_is_shown_and_kept_by_export_import_copy_and_resolve() {
    let node = shared_node();
    let [source, imported, copied] =
        ["expiry", "imported", "copied"].map(|what| Program::at(&node, &unique(what)));
    for arguments in
        ["one v --ttl 1h", "two b --ttl 2h", "two a --blind", "three a --ttl 1h", "three b --blind --ttl 2d"]
    {
        source.ok(&format!("put p {arguments}"));
    }
    let two = source.ok("get p two -o json").json();
    assert!(two["expires"][0].is_null() && two["expires"][1].is_u64(), "{two}");
    assert!(source.ok("get p one -o table").text().contains("\nexpires: 20"));
    assert_eq!(source.ok("ls p").text().matches("(expires 20").count(), 3);

    let export = source.ok("export").out;
    assert_eq!(imported.run_with_input(&["import"], &export).code, 0);
    source.ok(&format!("copy --to-bucket {}", copied.bucket()));
    assert_eq!((imported.ok("export").out, copied.ok("export").out), (export.clone(), export));

    let last = source.ok("get p three -o json").json()["expires"][1].clone();
    source.ok("resolve p three --value c");
    assert_eq!(source.ok("get p three -o json").json()["expires"], json!([last]));

    let expired = br#"{"pk":"p","sk":"old","v":["dg=="],"expires":[1]}"#;
    assert_eq!(imported.run_with_input(&["import"], expired).code, 0);
    assert_eq!(imported.run("get p old").code, 3);
    let unfit = br#"{"pk":"p","sk":"old","v":["dg=="],"expires":[1,2]}"#;
    assert_eq!(imported.run_with_input(&["import"], unfit).code, 1);
}

#[test]
fn take_prints_every_value_that_it_deletes() {
    let program = Program::shared("take");
    for arguments in ["a 1", "b 2", "b 3 --blind", "c 4", "d 5 --ttl 1h", "e 6"] {
        program.ok(&format!("put q {arguments}"));
    }
    assert_eq!(program.run("take q -o table").code, 2);
    assert_eq!(program.ok("take q").text(), "1");
    assert_eq!(program.ok("take q --reverse").text(), "6");
    assert!(["2\n3", "3\n2"].contains(&program.ok("take q b").text().as_str()));
    let rest = program.ok("take q --limit 10").json_lines();
    assert_eq!(rest[0], json!({"pk": "q", "sk": "c", "v": ["NA=="]}));
    assert!(rest.len() == 2 && rest[1]["expires"][0].is_u64(), "{rest:?}");
    assert_eq!((program.run("take q").code, program.run("take q b").code), (3, 3));
}

#[test]
fn a_session_token_goes_only_with_the_secret_of_the_environment() {
    let node = shared_node();
    let program = Program::at(&node, &unique("delegated"));
    let key = &node.credentials;
    let client = K2vClient::new(&key.region, "http://unused", &key.key_id, &key.secret).unwrap();
    let delegation = Delegation::read_write(Duration::from_secs(3600)).prefix("ann/");
    let ann = client.bucket(program.bucket()).delegate(&delegation).unwrap();
    let ann = program
        .with("AWS_SECRET_ACCESS_KEY", &ann.secret_access_key)
        .with("AWS_SESSION_TOKEN", &ann.session_token);
    ann.ok("put ann/notes s v");
    assert_eq!(ann.run("put bob/notes s v").code, 5);
    ann.ok(&format!("--secret {} put bob/notes s v", key.secret));
    assert_eq!(ann.run("profile add ann").code, 2);
}
