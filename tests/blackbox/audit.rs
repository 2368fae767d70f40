//! Tests that the audit log records who did what, from which address, and with which result.

use crate::admin_port::{id_of, new_token, send, with_token};
use serde_json::{Value, json};
use troupe_harness::{Cluster, Connection, Home, Node, Request, wait_for_text};

/// The calls that change nothing, and reveal no secret and no item. The reference lists all others.
const NOT_AUDITED: &str = "CheckDomain CleanupIncompleteUploads GetAdminTokenInfo GetBlockInfo GetBucketInfo \
    GetBucketTotals GetClusterHealth GetClusterLayout GetClusterLayoutHistory GetClusterStatistics GetClusterStatus \
    GetCurrentAdminTokenInfo GetNodeInfo GetNodeStatistics GetPollers GetShardMap GetTop GetTraffic GetUpgradeStatus GetWorkerInfo \
    GetWorkerVariable Health InspectObject K2vOpenApi ListAdminTokens ListBlockErrors ListBuckets ListBucketsInfo ListConflicts \
    ListDeletedBuckets ListAlarms ListKeys ListKeysInfo ListLargestPartitions ListRecentRequests ListWorkers Live Metrics \
    OpenApi PreviewClusterLayoutChanges PurgeBlocks Ready RetryBlockResync";

/// A node that logs JSON, and otherwise only errors.
fn quiet_node() -> Node {
    let node = Node::dev_in(
        Home::new(),
        &[("TROUPE_LOG_FORMAT", "json"), ("RUST_LOG", "error")],
    );
    // The last line of the start.
    wait_for_text("CreateConsoleLink", || node.log());
    node
}

fn lines(node: &Node) -> Vec<Value> {
    let log = node.log();
    let lines = log.lines().map(|line| line.parse::<Value>().unwrap());
    lines
        .filter(|line| line["target"] == "troupe_audit")
        .collect()
}

/// Checks `who`, `via`, `action` and `result` of the last line, and returns its details.
#[track_caller]
fn check_last(node: &Node, expected: [&str; 4]) -> Value {
    let line = lines(node).pop().unwrap();
    assert_eq!(
        ["who", "via", "action", "result"].map(|field| line[field].as_str().unwrap()),
        expected
    );
    line["details"].clone()
}

#[test]
fn every_call_is_either_audited_and_documented_or_known_to_be_harmless() {
    let node = quiet_node();
    let reference = include_str!("../../docs/reference/audit-log.md");
    let token = new_token(&node, "Nothing");
    for (path, methods) in node.admin().get("/openapi.json", &[]).json()["paths"]
        .as_object()
        .unwrap()
    {
        let (method, call) = methods.as_object().unwrap().iter().next().unwrap();
        let name = call["operationId"].as_str().unwrap();
        let is_audited = reference.contains(&format!("`{name}`"));
        assert_ne!(
            is_audited,
            NOT_AUDITED.split(' ').any(|other| other == name),
            "classify {name}"
        );
        let before = lines(&node).len();
        send(
            &node,
            &with_token(
                &method.to_uppercase(),
                &format!("{path}?showSecretKey=true"),
                &token,
            ),
        );
        assert_eq!(
            lines(&node).len() - before,
            usize::from(is_audited),
            "{name}"
        );
        if is_audited {
            check_last(
                &node,
                [&format!("token:{}", id_of(&token)), "port", name, "denied"],
            );
        }
    }
}

#[test]
fn a_line_names_the_caller_its_address_and_the_object_but_no_secret() {
    let node = quiet_node();
    assert!(
        lines(&node)
            .iter()
            .any(|line| line["via"] == "startup" && line["action"] == "CreateKey")
    );
    let admin = node.admin();
    let token = new_token(&node, "*");
    assert_eq!(
        check_last(&node, ["operator", "socket", "CreateAdminToken", "ok"])["id"],
        id_of(&token)
    );
    let create =
        with_token("POST", "/v2/CreateKey", &token).with("x-forwarded-for", "claimed, 10.0.0.7");
    let key = send(&node, &create).expect(200).json();
    let [id, secret] = ["accessKeyId", "secretAccessKey"].map(|field| key[field].as_str().unwrap());
    admin.get("/v2/GetKeyInfo", &[("id", id)]).expect(200);
    send(&node, &with_token("POST", "/v2/DeleteKey", secret)).expect(403);
    assert_eq!(
        check_last(
            &node,
            [
                &format!("token:{}", id_of(&token)),
                "port",
                "CreateKey",
                "ok"
            ]
        ),
        json!({ "id": id, "tokenName": "ci", "forwardedFor": "10.0.0.7", "applied": true })
    );
    assert!(
        lines(&node).pop().unwrap()["from"]
            .as_str()
            .unwrap()
            .starts_with("127.")
    );

    admin
        .get(
            "/v2/GetKeyInfo",
            &[("search", &id[..12]), ("showSecretKey", "true")],
        )
        .expect(200);
    assert_eq!(
        check_last(&node, ["operator", "socket", "GetKeyInfo", "ok"])["id"],
        id
    );
    for status in [200, 409] {
        admin
            .post(
                "/v2/ImportKey",
                &[],
                &json!({ "accessKeyId": "imported", "secretAccessKey": secret }),
            )
            .expect(status);
    }
    assert_eq!(
        check_last(&node, ["operator", "socket", "ImportKey", "refused"])["accessKeyId"],
        "imported"
    );
    admin
        .post("/v2/DeleteKey", &[("id", secret)], &Value::Null)
        .expect(404);
    admin
        .post("/v2/DeleteAdminToken", &[("id", &token)], &Value::Null)
        .expect(404);
    node.cli.run(&[
        "backup",
        "create",
        "--plaintext-secrets",
        node.home.path().join("backup").to_str().unwrap(),
    ]);
    let log = node.log();
    assert!(
        log.contains("with secrets") && !log.contains(secret) && !log.contains(&token),
        "{log}"
    );
}

#[test]
fn a_caller_can_neither_forge_a_line_nor_hide_a_detail_nor_escape_by_hanging_up() {
    let node = Node::dev();
    let forged = "\"}\n\r\u{85}\u{2028}\u{1b}[2K😀 who=forged";
    let details = |path: &str, body: Value| {
        node.admin().post(path, &[], &body).expect(200);
        let line = node
            .log()
            .lines()
            .rfind(|line| line.contains("who=forged"))
            .unwrap()
            .to_owned();
        assert!(
            line.len() < 5000 && line.bytes().all(|byte| matches!(byte, b' '..=b'~')),
            "{line}"
        );
        line.split_once("result=ok details=")
            .unwrap()
            .1
            .parse::<Value>()
            .unwrap()
    };
    let role = json!({ "id": "ab".repeat(32), "zone": "z", "capacity": null, "tags": [forged] });
    assert_eq!(
        details("/v2/UpdateClusterLayout", json!({ "roles": [role] }))["roles"][0]["tags"][0],
        forged
    );
    // A scope has no control characters.
    let scope = vec![forged.replace(char::is_control, ""); 128];
    assert_eq!(
        details(
            "/v2/CreateAdminToken",
            json!({ "name": "shown", "scope": scope })
        )["name"],
        "shown"
    );

    let request =
        with_token("POST", "/v2/CreateKey", &new_token(&node, "*")).with("expect", "100-continue");
    let mut connection = Connection::open_at(node.admin_addr()).unwrap();
    connection.send(&request.with_body("{}").head()).unwrap();
    connection.receive().unwrap().expect(100);
    drop(connection);
    wait_for_text("via=port", || node.log());
}

#[test]
fn the_console_records_signing_in_changes_and_access_to_items() {
    let node = quiet_node();
    let etag = node
        .client()
        .put("private-pk", "private-sk", None, "private-value")
        .etag();
    let token = new_token(&node, "ReadItems");
    let check = |action, result| {
        check_last(
            &node,
            [
                &format!("token:{}", id_of(&token)),
                "console",
                action,
                result,
            ],
        )
    };
    let login = Request::new("POST", "/console/login", "").with("host", "node");
    let session = send(&node, &login.with_body(format!("token={token}"))).expect(303);
    check("SignIn", "ok");
    let cookie = session
        .header("set-cookie")
        .unwrap()
        .split(';')
        .next()
        .unwrap();
    let item = format!("bucket={}&pk=private-pk&sk=private-sk", node.bucket);
    let request = |method, path| {
        Request::new(method, path, &item)
            .with("host", "node")
            .with("cookie", cookie)
    };
    let page = send(&node, &request("GET", "/console/item")).expect(200);
    let read = check("ReadItems", "ok");
    assert!(
        read["bucketId"] == node.admin().bucket_id(&node.bucket) && read["partition"].is_string(),
        "{read}"
    );

    let form_token = page
        .text()
        .split_once(r#"name="form_token" value=""#)
        .unwrap()
        .1
        .split('"')
        .next()
        .unwrap();
    let form = format!(
        "form_token={form_token}&name=new&value=private-too&etag={}",
        etag.trim_matches('"')
    );
    for result in ["denied", "ok"] {
        for (path, action) in [
            ("/console/item/save", "WriteItems"),
            ("/console/key/create", "CreateKey"),
        ] {
            send(&node, &request("POST", path).with_body(form.clone()));
            check(action, result);
        }
        node.cli.run(&["admin-token", "set", "ci", "--scope", "*"]);
    }
    let log = node.log();
    assert!(
        ["private-", &token, form_token, cookie]
            .iter()
            .all(|secret| !log.contains(secret)),
        "{log}"
    );
}

#[test]
#[ignore = "slow: run `.ci/run slow_tests`"]
fn a_forwarded_call_has_a_line_at_both_nodes() {
    let cluster = Cluster::start(3);
    cluster.wait_until_all_are_linked();
    let unknown = json!({ "variable": "unknown", "value": "1" });
    cluster
        .admin(0)
        .post("/v2/SetWorkerVariable", &[("node", "*")], &unknown)
        .expect(200);
    let forwarder = format!("who=node:{} via=rpc", cluster.node(0).cli.node_id());
    for (at, caller) in [(0, "who=operator via=socket"), (1, &forwarder)] {
        wait_for_text(
            &format!("{caller} from=- action=SetWorkerVariable result=failed"),
            || cluster.node(at).log(),
        );
    }
}

#[test]
fn a_log_that_cannot_be_written_is_an_alarm() {
    let node = Node::dev_under(Home::new(), "exec 2>/dev/full");
    node.cli.run(&["key", "create", "audited"]);
    wait_for_text("alarm=\"log_failed\",severity=\"warning\"} 1", || {
        node.admin().metrics()
    });
    assert_eq!(
        node.admin().gauge("log_lost_lines_total"),
        0,
        "the lines wait"
    );
}
