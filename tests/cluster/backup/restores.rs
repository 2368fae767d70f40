use super::repository::{AUTH_KEY, IDENTITY, RECIPIENT, Repository, fill, items, text, written};
use serde_json::{Value, json};
use troupe_harness::{
    Admin, BUCKET, Cluster, Node, base64, binary, check_error, now_s, wait_for_status, wait_until,
};

/// What `bucket info` shows of a bucket's settings.
fn settings(admin: &Admin, alias: &str) -> [Value; 4] {
    let info = admin
        .get("/v2/GetBucketInfo", &[("globalAlias", alias)])
        .expect(200)
        .json();
    ["globalAliases", "keys", "quotas", "corsRules"].map(|field| info.get(field).unwrap().clone())
}

/// Creates the bucket `mail` with every kind of setting.
fn create_mail(cluster: &Cluster) {
    let admin = cluster.admin(0);
    let key = &cluster.credentials;
    let id = admin.create_bucket("mail");
    admin.allow(&id, key, &["read", "write"]);
    admin.allow_prefix(&id, &admin.create_key("ann", "garage"), &["read"], "ann/");
    admin.add_local_alias(&id, key, "mine");
    admin.set_cors(
        &id,
        &json!([{ "allowedOrigins": ["*"], "allowedMethods": ["GET"] }]),
    );
    cluster.command(0, &["bucket", "alias", "mail", "post"]);
    cluster.command(
        0,
        &["bucket", "set-quotas", "--max-objects", "100000", "mail"],
    );
}

#[test]
fn an_encrypted_backup_of_four_nodes_brings_everything_back_on_one() {
    let cluster = Cluster::start(4);
    let repository = Repository::folder();
    create_mail(&cluster);
    let client = cluster.client(0).in_bucket("mine");
    let expires = now_s() + 9_000;
    fill(&client, "session", 1_200, 1, 10);
    fill(&client, "large", 1, 2_500, 600);
    fill(&client, "wide", 2, 3, 1 << 20);
    fill(&client, "within", 3, 1, 300 << 10);
    let odd = |sk: &str, v: Value| json!({ "pk": "ü/\u{1}%", "sk": sk, "v": v });
    let lease = json!({ "pk": "lease", "sk": "l", "v": "", "expires": expires });
    let batch = [
        odd("two", base64("a").into()),
        odd("two", base64("b").into()),
        odd("two", Value::Null),
        odd("gone", Value::Null),
        lease,
    ];
    client.insert_batch(&json!(batch)).expect(204);
    let stored = items(&client);
    assert_eq!(
        stored[&("lease".into(), "l".into())],
        [format!("\"\" {expires}")]
    );
    repository.refuses(
        &cluster.members[0].cli,
        &format!("create --recipient {RECIPIENT}"),
        "auth-key",
    );
    let misplaced =
        cluster.members[0]
            .cli
            .fail(&["backup", "create", "x", "--recipient", IDENTITY]);
    assert!(!misplaced.err.contains(&IDENTITY[20..]), "{misplaced:?}");
    let auth_key = repository.home.write("auth", AUTH_KEY);
    let create = format!(
        "create --recipient {RECIPIENT} --auth-key {}",
        auth_key.display()
    );
    assert_eq!(
        repository.run(&cluster.members[0].cli, &create)["items"],
        stored.len()
    );
    let again = repository.run(&cluster.members[3].cli, &create);
    assert!(again["uploadedBytes"].as_u64().unwrap() < 10_000, "{again}");

    let new = Cluster::start_at_once(&binary(), 1, "", &[]);
    let cli = &new.members[0].cli;
    let restore = format!(
        "restore --yes --identity {}",
        repository.home.write("key", IDENTITY).display()
    );
    repository.refuses(cli, "restore --yes", "--identity");
    repository.refuses(&cluster.members[0].cli, &restore, "--bucket");
    repository.refuses(cli, &create, "another cluster");
    for _ in 0..2 {
        repository.run(cli, &restore);
        assert!(
            items(
                &new.client(0)
                    .with_key(&cluster.credentials)
                    .in_bucket("mine")
            ) == stored
        );
        assert_eq!(
            settings(&new.admin(0), "mail"),
            settings(&cluster.admin(0), "mail")
        );
    }
}

#[test]
fn a_whole_restore_into_another_cluster_is_a_loss_only_for_those_who_have_seen_more() {
    let old = Node::dev();
    let bucket = &old.bucket;
    let repository = Repository::folder();
    let queries = [("partitions", r#"["p0"]"#), ("prefix", "p")];
    let cursors = || {
        let ids = queries.map(|query| {
            let mut subscriber = old.client().watch(&[query]);
            subscriber.until("ready");
            subscriber.last_id.unwrap()
        });
        let page = old.client().poll_range("p0", &json!({})).expect(200).json();
        (ids, json!({ "seenMarker": page["seenMarker"] }))
    };
    fill(&old.client(), "p", 2, 1, 4);
    wait_until("the cluster issues portable markers", || {
        let status = old
            .admin()
            .get("/troupe/v1/GetUpgradeStatus", &[])
            .expect(200)
            .json();
        (status["formatVersion"] != 12)
            .then_some(())
            .ok_or(status.to_string())
    });
    let before = cursors();
    repository.run(&old.cli, "create");
    let others = [
        "--plaintext-secrets".to_owned(),
        format!("--plaintext-secrets --bucket {bucket}"),
    ];
    let others = others.map(|options| {
        let other = Repository::folder();
        other.run(&old.cli, &format!("create {options}"));
        other
    });
    let token = old.client().write("p0", "late", None, "v").token;
    let after = cursors();

    // Its default bucket has the same name, and another id.
    let new = Node::dev();
    let client = new.client();
    let restore = |options: &str| {
        repository.run(
            &new.cli,
            &format!("restore --bucket {bucket} --yes {options}"),
        );
    };
    let check = |(ids, poll): &([String; 2], Value), reason: &str, code: &str| {
        for (query, id) in queries.into_iter().zip(ids) {
            let mut subscriber = client.watch(&[query, ("last_event_id", id)]);
            subscriber.until("ready");
            assert_eq!(subscriber.reasons, [reason], "{query:?}");
            assert_eq!(subscriber.is_foreign, code == "InvalidRequest", "{query:?}");
        }
        check_error(&client.poll_range("p0", poll), 400, code);
    };

    check(&before, "lost", "InvalidRequest");
    restore("--partition p1");
    check(&before, "lost", "InvalidRequest");

    // One item is kept in the place of the backup's, and another is added.
    let restore_in_part = || {
        client.write("p0", "0", None, "other");
        let token = client.read("p1", "0").token;
        client.delete("p1", "0", Some(&token)).expect(204);
        let whole = format!("restore --bucket {bucket} --yes");
        repository.refuses(&new.cli, &whole, "not from this backup");
        restore("--mode missing");
    };
    restore_in_part();
    check(&before, "lost", "SeenMarkerLost");

    // A restore that finds nothing to write stores no origin, so each of these gets an item to write.
    for repository in [&repository, &others[0], &others[1]] {
        client.write("p0", "0", None, "other");
        repository.run(
            &new.cli,
            &format!("restore --bucket {bucket} --yes --mode replace"),
        );
        check(&before, "expired", "SeenMarkerExpired");
        check(&after, "lost", "SeenMarkerLost");
    }

    // A later incomplete restore does not take the history away.
    restore_in_part();
    check(&before, "expired", "SeenMarkerExpired");
    client.put("p0", "late", Some(&token), "v").expect(400);
}

#[test]
fn each_mode_changes_what_it_announces_and_subscribers_see_it() {
    let node = Node::dev();
    let repository = Repository::folder();
    let client = node.client();
    let cli = &node.cli;
    fill(&client, "p", 2, 3, 4);
    let before = items(&client);
    repository.run(cli, "create");
    for partition in ["p0", "p1"] {
        client
            .delete(partition, "0", Some(&client.read(partition, "0").token))
            .expect(204);
        client.write(
            partition,
            "1",
            Some(&client.read(partition, "1").token),
            "newer",
        );
        client.write(partition, "3", None, "new");
    }
    let changed = items(&client);
    let mut subscriber = client.watch(&[]);
    subscriber.until("ready");
    let restore = |options: &str| {
        written(&repository.run(cli, &format!("restore --bucket {} {options}", node.bucket)))
    };
    assert_eq!(restore("--mode exact --dry-run --yes"), [2, 2, 2]);
    let plan = repository.run(
        cli,
        &format!(
            "restore --bucket {} --partition p1 --mode exact --dry-run",
            node.bucket
        ),
    );
    let listed = [("0", "add"), ("1", "change"), ("3", "delete")]
        .map(|(sk, action)| json!({ "partitionKey": "p1", "sortKey": sk, "action": action }));
    let mut shown = plan["buckets"][0]["listed"].clone();
    let values = [0, 1, 2].map(|at| {
        let item = shown[at].as_object_mut().unwrap();
        ["current", "restored"].map(|side| item.remove(side).unwrap().as_array().unwrap().len())
    });
    assert_eq!((shown, values), (json!(listed), [[0, 1], [1, 1], [1, 0]]));

    let item = format!("--bucket {} --partition p1 --sort-key 1", node.bucket);
    let history = repository.run(cli, &format!("history {item}"));
    assert_eq!(
        history["versions"][0]["values"],
        plan["buckets"][0]["listed"][1]["restored"]
    );
    assert_eq!(
        restore("--partition p1 --sort-key 1 --mode exact --dry-run"),
        [0, 1, 0]
    );
    repository.refuses(
        cli,
        &format!("restore --bucket {} --yes", node.bucket),
        "--mode missing",
    );
    repository.refuses(
        cli,
        &format!("restore --bucket {} --mode missing", node.bucket),
        "--yes",
    );
    repository.refuses(
        cli,
        &format!("restore --bucket {0} --into {0} --yes", node.bucket),
        "is taken",
    );
    repository.refuses(cli, "restore --bucket typo --yes", "has no bucket");
    assert_eq!(items(&client), changed);
    assert_eq!(restore("--partition p0 --yes"), [1, 0, 0]);
    assert!(client.read("p0", "1").holds(&[Some("newer")]));
    let neighbours = format!("restore --bucket {} --prefix p --yes", node.bucket);
    repository.refuses(cli, &neighbours, "must end with a separator");
    assert_eq!(restore("--mode replace --yes"), [1, 2, 0]);
    assert!(client.read("p0", "3").holds(&[Some("new")]));
    assert_eq!(restore("--mode exact --yes"), [0, 0, 2]);
    assert_eq!(items(&client), before);
    subscriber.until_equal(&client.contents());
}

#[test]
fn a_closed_session_is_left_out_and_reported_unless_the_operator_asks_for_it() {
    let node = Node::dev();
    let repository = Repository::folder();
    let client = node.client();
    let session = json!([{ "pk": "sessions", "sk": "ann", "v": "", "expires": now_s() + 9_000 }]);
    client.insert_batch(&session).expect(204);
    repository.run(&node.cli, "create");
    client
        .delete_batch(&json!([{ "partitionKey": "sessions" }]))
        .expect(200);

    let restore = format!(
        "restore --bucket {} --partition sessions --yes",
        node.bucket
    );
    assert_eq!(
        repository.run(&node.cli, &restore)["buckets"][0]["leftOut"],
        1
    );
    assert!(items(&client).is_empty());
    repository.run(&node.cli, &format!("{restore} --restore-expiring-and-jobs"));
    assert_eq!(items(&client).len(), 1);
}

#[test]
fn a_deleted_bucket_returns_by_undelete_or_from_a_backup_but_a_revoked_permission_does_not() {
    let cluster = Cluster::start(3);
    let repository = Repository::folder();
    create_mail(&cluster);
    let client = cluster.client(0).in_bucket("mail");
    let cli = &cluster.members[0].cli;
    let admin = cluster.admin(0);
    fill(&client, "p", 1, 3, 4);
    let before = (items(&client), settings(&admin, "mail"));
    repository.run(cli, "create --bucket mail");
    repository.run(cli, &format!("create --bucket {BUCKET}"));
    let empty = || {
        client
            .delete_batch(&json!([{ "partitionKey": "p0" }]))
            .expect(200)
    };
    for is_undeleted in [true, false, false] {
        empty();
        cli.run(&["bucket", "delete", "mail", "--yes"]);
        client.index(&[]).expect(403);
        if is_undeleted {
            cli.run(&["bucket", "undelete", "post"]);
            assert_eq!(settings(&admin, "mail"), before.1);
            wait_for_status("every node serves it", 200, || {
                cluster.client(2).in_bucket("mine").index(&[])
            });
        }
        let mode = if is_undeleted { "--mode exact" } else { "" };
        repository.run(cli, &format!("restore --bucket mail --yes {mode}"));
        assert_eq!((items(&client), settings(&admin, "mail")), before);
    }
    assert!(
        cli.fail(&["bucket", "undelete", "mail"])
            .err
            .contains("2 buckets")
    );
    empty();
    admin.deny(&admin.bucket_id("mail"), &cluster.credentials, &["write"]);
    assert_eq!(
        written(&repository.run(cli, "restore --bucket mail --mode missing --yes")),
        [3, 0, 0]
    );
    client.put("p0", "x", None, "v").expect(403);
    admin.allow(&admin.bucket_id("mail"), &cluster.credentials, &["write"]);
    empty();
    admin.deny(&admin.bucket_id("mail"), &cluster.credentials, &["write"]);
    cli.run(&["bucket", "delete", "mail", "--yes"]);
    repository.run(cli, "restore --bucket mail --yes");
    assert_eq!(items(&client), before.0);
    client.put("p0", "x", None, "v").expect(403);
}

#[test]
fn items_go_back_in_time_but_revocations_do_not_unless_the_operator_asks() {
    let [old, new, revived] = [(); 3].map(|()| Cluster::start_at_once(&binary(), 1, "", &[]));
    let repository = Repository::folder();
    let admin = old.admin(0);
    let mail = admin.create_bucket("mail");
    let keys =
        ["kept", "deleted", "denied", "disabled"].map(|name| admin.create_key(name, "garage"));
    keys.iter()
        .for_each(|key| admin.allow(&mail, key, &["read"]));
    let policy = |issued_s: u64| json!({ "expires": now_s() + 3600, "issued": issued_s * 1000, "bucket": "mail", "prefix": "u/ann/", "read": true });
    let before = policy(now_s());
    let time = text(&repository.run(&old.members[0].cli, "create --plaintext-secrets")["time"]);
    old.command(0, &["key", "delete", "deleted", "--yes"]);
    admin.deny(&mail, &keys[2], &["read"]);
    let past = json!({ "expiration": "2020-01-01T00:00:00Z" });
    admin
        .post("/v2/UpdateKey", &[("id", &keys[3].key_id)], &past)
        .expect(200);
    repository.run(&old.members[0].cli, "create --plaintext-secrets");
    repository.run(
        &old.members[0].cli,
        "create --plaintext-secrets --bucket mail",
    );
    // No backup can know of this.
    old.command(0, &["key", "revoke", "kept", "--prefix", "u/ann/"]);
    for (cluster, option, expected) in [
        (&new, "", [200, 403, 403, 403]),
        (&revived, "--restore-revoked-access", [200; 4]),
    ] {
        let report = repository.run(
            &cluster.members[0].cli,
            &format!("restore --at {time} --yes {option}"),
        );
        let read = |key, policy| {
            cluster
                .client(0)
                .with_key(key)
                .in_bucket("mail")
                .delegated(policy)
                .index(&[])
                .status
        };
        let after = policy(now_s() + 1);
        assert_eq!(
            keys.each_ref().map(|key| read(key, &after)),
            expected,
            "{report}"
        );
        assert_eq!(read(&keys[0], &before), 403);
        assert!(
            report["grants"]
                .to_string()
                .contains(&format!("{} on mail: read", keys[0].key_id))
        );
    }
}

#[test]
fn a_plaintext_backup_holds_secrets_only_on_request_and_a_token_for_backups_cannot_restore() {
    let node = Node::dev();
    let new = Node::dev();
    let repository = Repository::folder();
    let key = node.admin().create_key("app", "garage");
    node.admin().create_bucket("mail");
    let token = node.cli.run(&[
        "admin-token",
        "create",
        "backups",
        "--scope",
        "CreateBackup",
        "-q",
    ]);
    let remote = format!(
        "--endpoint http://{} --admin-token {token}",
        node.admin_addr()
    );
    repository.run(&node.cli, &format!("create {remote}"));
    repository.refuses(
        &node.cli,
        &format!("restore --bucket {} --yes {remote}", node.bucket),
        "RestoreBackup",
    );
    let report = repository.run(&new.cli, "restore --yes");
    assert!(
        report["keys"] == json!([]) && text(&report["warnings"][0]).contains("key import"),
        "{report}"
    );
    repository.run(&node.cli, &format!("create --plaintext-secrets {remote}"));
    repository.run(&new.cli, "restore --yes");
    assert!(
        new.cli
            .run(&["key", "info", "app", "--show-secret"])
            .contains(&key.secret)
    );
    for step in ["create key", "create bucket", "restore the names"] {
        assert!(
            new.log()
                .contains(&format!(r#""applied":true,"step":"{step}"#)),
            "{}",
            new.log()
        );
    }
    assert!(!new.log().contains(r#""applied":true,"step":"read"#));
}

#[test]
fn a_renamed_bucket_is_found_by_its_new_name_and_its_successor_gets_a_warning() {
    let node = Node::dev();
    let repository = Repository::folder();
    let cli = &node.cli;
    let name = node.bucket.as_str();
    fill(&node.client(), "p", 1, 3, 4);
    repository.run(cli, "create");
    cli.run(&["bucket", "alias", name, "archive"]);
    cli.run(&["bucket", "unalias", name]);
    cli.run(&["bucket", "create", name]);
    let plan = repository.run(cli, &format!("restore --bucket {name} --dry-run"));
    assert!(
        text(&plan["warnings"][0]).contains("--bucket archive"),
        "{plan}"
    );
    assert_eq!(
        repository.run(cli, "restore --bucket archive --dry-run")["buckets"][0]["unchanged"],
        3
    );
    repository.refuses(
        cli,
        "restore --bucket archive --partition typo --yes",
        "check the key",
    );
}
