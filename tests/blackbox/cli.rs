//! Tests the `troupe` commands against a running node.

use troupe_harness::{
    BUCKET, Config, Credentials, Home, KEY, Node, PROVISIONED, RPC_SECRET, check_error,
};

const KEY_ID: &str = KEY.split_at(26).0;
const SECRET: &str = KEY.split_at(27).1;

/// A node that does not know a layout yet, unless the arguments make one.
fn start(home: Home, arguments: &[&str]) -> Node {
    Node::server(home, &Config::new(1).with_peers(RPC_SECRET, &[]), arguments)
}

/// Assigns and applies a layout. A node without a role stores nothing.
fn with_layout() -> Node {
    let node = start(Home::new(), &[]);
    let id = node.cli.node_id();
    assert_eq!(id.len(), 64, "{id}");
    node.cli
        .run(&["layout", "assign", &id, "-z", "dc1", "-c", "1G"]);
    let shown = node.cli.run(&["layout", "show"]);
    assert!(shown.contains("dc1"), "{shown}");
    node.cli.run(&["layout", "apply", "--version", "1"]);
    node
}

/// The value of a line `Name: value`.
fn field(output: &str, name: &str) -> String {
    let line = output.lines().find_map(|line| {
        line.trim_start()
            .strip_prefix(name)?
            .trim_start()
            .strip_prefix(':')
    });
    line.unwrap_or_else(|| panic!("no line '{name}:' in {output}"))
        .trim()
        .to_owned()
}

#[test]
fn a_bucket_and_a_key_are_made_allowed_and_taken_back() {
    let node = with_layout();
    let made = node.cli.run(&["key", "create", "my-app"]);
    let key = Credentials::new(&field(&made, "Key ID"), &field(&made, "Secret key"));
    assert!(
        key.key_id.starts_with("GK") && key.key_id.len() == 26,
        "{made}"
    );
    assert_eq!(key.secret.len(), 64, "{made}");
    node.cli.run(&["bucket", "create", "photos"]);
    let client = node.client().with_key(&key).in_bucket("photos");
    check_error(&client.put("pk", "sk", None, "x"), 403, "AccessDenied");
    node.cli.run(&[
        "bucket", "allow", "photos", "--read", "--write", "--owner", "--key", "my-app",
    ]);
    client.put("pk", "sk", None, "x").expect(204);
    assert!(node.cli.run(&["bucket", "list"]).contains("photos"));
    assert!(
        node.cli
            .run(&["bucket", "info", "photos"])
            .contains(&key.key_id)
    );
    assert!(node.cli.run(&["key", "list"]).contains(&key.key_id));
    let info = node.cli.run(&["key", "info", "my-app"]);
    assert!(
        info.contains("photos") && !info.contains(&key.secret),
        "{info}"
    );
    assert!(
        node.cli
            .run(&["key", "info", "my-app", "--show-secret"])
            .contains(&key.secret)
    );
    node.cli.run(&["bucket", "alias", "photos", "pictures"]);
    assert!(
        node.client()
            .with_key(&key)
            .in_bucket("pictures")
            .read("pk", "sk")
            .holds(&[Some("x")])
    );
    node.cli.run(&["bucket", "unalias", "photos"]);
    check_error(&client.get("pk", "sk"), 403, "AccessDenied");
    node.cli.run(&[
        "bucket",
        "deny",
        "pictures",
        "--write",
        "--key",
        &key.key_id,
    ]);
    let client = node.client().with_key(&key).in_bucket("pictures");
    check_error(&client.put("pk", "sk", None, "y"), 403, "AccessDenied");
    client.get("pk", "sk").expect(200);
    node.cli.run(&["key", "rename", "my-app", "renamed"]);
    assert!(
        node.cli
            .run(&["key", "info", "renamed"])
            .contains(&key.key_id)
    );
    node.cli.run(&["key", "delete", "renamed", "--yes"]);
    check_error(&client.get("pk", "sk"), 403, "AccessDenied");
}

#[test]
fn what_has_expired_is_deleted_at_once() {
    let node = start(Home::new(), &["--single-node"]);
    let past = ["--expires-at", "2020-01-01T00:00:00Z"];
    for kind in ["key", "admin-token"] {
        assert!(
            node.cli
                .run(&[kind, "delete-expired"])
                .contains("has expired"),
            "nothing is asked"
        );
        node.cli.run(&[kind, "create", "lasting"]);
        node.cli
            .run(&[&[kind, "create", "old"][..], &past].concat());
        node.cli
            .run(&[&[kind, "create", "older"][..], &past].concat());
        assert!(
            node.cli
                .fail(&[kind, "delete-expired"])
                .err
                .contains("--yes")
        );
        let deleted = node.cli.run(&[kind, "delete-expired", "--yes", "-q"]);
        assert_eq!(deleted.lines().count(), 2, "{deleted}");
        let left = node.cli.run(&[kind, "list"]);
        assert!(left.contains("lasting") && !left.contains("old"), "{left}");
    }
}

#[test]
fn a_key_is_imported_and_a_bucket_with_items_is_not_deleted() {
    let node = with_layout();
    node.cli
        .run(&["key", "import", KEY_ID, SECRET, "-n", "imported", "--yes"]);
    node.cli.run(&["bucket", "create", "full"]);
    node.cli.run(&[
        "bucket", "allow", "full", "--read", "--write", "--key", "imported",
    ]);
    let client = node.client().in_bucket("full");
    let written = client.write("pk", "sk", None, "x");
    let refusal = node.cli.fail(&["bucket", "delete", "full", "--yes"]).err;
    assert!(refusal.contains("empty"), "{refusal}");
    client.delete("pk", "sk", Some(&written.token)).expect(204);
    node.cli.run(&["bucket", "delete", "full", "--yes"]);
    check_error(&client.get("pk", "sk"), 403, "AccessDenied");
}

#[test]
fn the_status_and_a_metric_name_the_same_commit_as_the_binary() {
    let node = start(Home::new(), &["--single-node"]);
    let printed = node.cli.run(&["--version"]);
    let build = printed.trim().strip_prefix("troupe ").unwrap();
    let (version, commit) = build.trim_end_matches(')').split_once(" (commit ").unwrap();
    let status = node.cli.run(&["status"]);
    assert!(status.contains(build), "{status}");
    assert_eq!(
        node.admin().gauge(&format!(
            r#"build_info{{version="{version}",commit="{commit}"}}"#
        )),
        1
    );
}

#[test]
fn mistakes_are_explained() {
    let mut node = start(Home::new(), &["--single-node"]);
    node.cli.run(&["status"]);
    assert!(
        node.cli
            .fail(&["bucket", "info", "missing"])
            .err
            .contains("missing")
    );
    node.cli.run(&["bucket", "create", "taken"]);
    assert!(
        node.cli
            .fail(&["bucket", "create", "taken"])
            .err
            .contains("taken")
    );
    node.cli.fail(&["bucket", "create", "Not A Name!"]);
    node.cli
        .fail(&["bucket", "allow", "taken", "--read", "--key", "nobody"]);
    node.cli.fail(&["layout", "apply", "--version", "99"]);
    node.cli.fail(&["no-such-command"]);
    node.process().kill();
    let said = node.cli.fail(&["bucket", "list"]).err;
    assert!(
        said.contains("running") || said.contains("connect"),
        "{said}"
    );
}

#[test]
fn a_single_node_with_a_default_bucket_and_key_is_the_same_after_every_start() {
    let mut home = Home::new();
    for round in 0..3 {
        let node = start(home, PROVISIONED);
        let client = node.client();
        client
            .put("pk", &format!("round-{round}"), None, "x")
            .expect(204);
        assert_eq!(
            client
                .list(&serde_json::json!({ "partitionKey": "pk" }))
                .len(),
            round + 1
        );
        let keys = node.cli.run(&["key", "list"]);
        assert_eq!(keys.matches(KEY_ID).count(), 1, "{keys}");
        assert_eq!(node.cli.run(&["bucket", "list"]).matches(BUCKET).count(), 1);
        home = node.kill();
    }
}

#[test]
fn a_default_key_with_another_secret_is_an_error_and_not_a_new_secret() {
    let mut node = start(Home::new(), PROVISIONED);
    // The node accepts connections before it has created the key: only a response shows that the
    // key exists.
    node.client().put("pk", "sk", None, "x").expect(204);
    node.process().kill();
    let other = format!("{KEY_ID}:{}", "0".repeat(64));
    let said = node
        .cli
        .fail(&[
            "server",
            "--single-node",
            "--default-bucket",
            BUCKET,
            "--default-key",
            &other,
        ])
        .err;
    assert!(
        said.contains(KEY_ID) && !said.contains(&"0".repeat(64)) && !said.contains(SECRET),
        "{said}"
    );
}

#[test]
fn the_layout_is_needed_before_anything_is_stored() {
    let node = start(Home::new(), &[]);
    let said = node.cli.fail(&["bucket", "create", "early"]).err;
    assert!(said.contains("troupe layout assign"), "{said}");
    let client = node.client().in_bucket("early");
    check_error(&client.put("pk", "sk", None, "x"), 403, "AccessDenied");
    let id = node.cli.node_id();
    node.cli
        .run(&["layout", "assign", &id, "-z", "dc1", "-c", "1G"]);
    node.cli.run(&["layout", "apply", "--version", "1"]);
    node.cli
        .run(&["key", "import", KEY_ID, SECRET, "-n", "k", "--yes"]);
    node.cli.run(&["bucket", "create", "early"]);
    node.cli.run(&[
        "bucket", "allow", "early", "--read", "--write", "--key", "k",
    ]);
    client.put("pk", "sk", None, "x").expect(204);
}

#[test]
fn an_unset_variable_or_a_misspelt_field_opens_nothing() {
    let node = with_layout();
    node.cli.run(&["bucket", "create", "photos"]);
    let id = node.cli.run(&["bucket", "info", "photos", "-q"]);
    let key = node.cli.run(&["key", "create", "app", "-q"]);
    node.cli.run(&[
        "bucket", "allow", "photos", "--read", "--key", "app", "--prefix", "u/",
    ]);
    node.cli
        .run(&["admin-token", "create", "only", "--scope", "ListKeys"]);
    let state = || {
        ["key info app", "key list", "admin-token list"]
            .map(|line| node.cli.run(&line.split(' ').collect::<Vec<_>>()))
    };
    let before = state();
    let misspelt = format!(
        r#"json-api AllowBucketKey {{"bucketId":"{}","accessKeyId":"{}","permissions":{{"write":true}},"prefixes":["u/"]}}"#,
        id.trim(),
        key.split(':').next().unwrap(),
    );
    for line in [
        "bucket allow photos --write --key app --prefix $UNSET",
        "bucket allow photos --write --key app --prefix cart/1",
        "bucket allow photos --write --key app --partition cart/",
        "key delegate app --expires-in 1h --prefix u/ann",
        "bucket allow photos --write --key $UNSET",
        "bucket allow $UNSET --write --key app",
        "bucket delete --yes $UNSET",
        "key delete --yes $UNSET",
        "key create other --expires-at $UNSET",
        "key delegate app --expires-in 1h",
        "key delegate app --expires-in 1h --prefix $UNSET",
        "key delegate app --expires-in 1h --prefix u/ --all-partitions",
        "key delegate app --expires-in 1h --prefix u/ --bucket $UNSET",
        "admin-token create ci --scope $UNSET",
        "admin-token delete --yes $UNSET",
        "admin-token set $UNSET --scope *",
        "bucket deny photos --read --key $UNSET",
        "bucket deny $UNSET --read --key app",
        "bucket unalias $UNSET",
        "bucket unalias --local $UNSET photos",
        "bucket cors photos --set $UNSET",
        "bucket set-quotas photos --max-size $UNSET",
        "key set app --expires-in $UNSET",
        "layout remove $UNSET",
        "json-api CreateAdminToken $UNSET",
        r#"json-api CreateAdminToken {"scopes":["ListKeys"]}"#,
        r#"json-api CreateKey {"expires":"2030-01-01T00:00:00Z"}"#,
        &misspelt,
    ] {
        node.cli
            .fail(&line.replace("$UNSET", "").split(' ').collect::<Vec<_>>());
    }
    assert_eq!(state(), before);
    let delegated = node.cli.run(&[
        "key",
        "delegate",
        "app",
        "--expires-in",
        "1h",
        "--all-partitions",
        "-o",
        "json",
    ]);
    assert!(delegated.contains("allPartitions"), "{delegated}");
}

#[test]
fn delegated_credentials_write_only_if_asked_to_and_an_unlimited_token_comes_with_a_warning() {
    let node = with_layout();
    node.cli.run(&["bucket", "create", "photos"]);
    node.cli.run(&["key", "create", "app"]);
    node.cli.run(&[
        "bucket", "allow", "photos", "--read", "--write", "--key", "app",
    ]);
    for (flags, read, write) in [
        ("", true, false),
        ("--write", false, true),
        ("--read --write", true, true),
    ] {
        let line = format!("key delegate app --expires-in 1h --prefix u/ -o json {flags}");
        let made: serde_json::Value =
            serde_json::from_str(&node.cli.run(&line.split_whitespace().collect::<Vec<_>>()))
                .unwrap();
        assert!(
            made["policy"]["read"] == read && made["policy"]["write"] == write,
            "{flags}: {made}"
        );
    }
    for (scope, is_warned) in [(&[][..], true), (&["--scope", "*"], false)] {
        let output = node
            .cli
            .try_run(&[&["admin-token", "create", "ci", "-q"], scope].concat());
        assert!(output.is_success());
        assert_eq!(output.err.contains("every call"), is_warned);
    }
}

#[test]
fn an_argument_with_a_secret_in_a_url_is_refused_and_not_repeated() {
    for arguments in [
        ["backup", "list", "s3://id:hu/sh@store/b"],
        ["bucket", "info", "k2v://GK1:hu/sh@node/b"],
    ] {
        let mut command = troupe_harness::troupe();
        command.args(arguments);
        let ran = troupe_harness::run(command);
        assert!(
            ran.code == 2 && ran.err.contains("a URL with a secret") && !ran.err.contains("hu/sh"),
            "{ran:?}"
        );
    }
}
