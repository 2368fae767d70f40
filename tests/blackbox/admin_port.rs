//! Tests the admin port against token guessing and cross-site requests, and tests admin tokens that
//! create other tokens.

use serde_json::{Value, json};
use troupe_harness::{Client, Connection, Home, Node, Request, Response, check_error};

pub(crate) fn send(node: &Node, request: &Request) -> Response {
    Connection::open_at(node.admin_addr())
        .unwrap()
        .call(request)
        .unwrap()
}

pub(crate) fn with_token(method: &str, target: &str, token: &str) -> Request {
    Request::new(method, target, "")
        .with("host", "node")
        .with("authorization", &format!("Bearer {token}"))
}

/// The secret of a token that an operator creates.
pub(crate) fn new_token(node: &Node, scope: &str) -> String {
    secret_of(node.admin().post(
        "/v2/CreateAdminToken",
        &[],
        &json!({ "name": "ci", "scope": [scope] }),
    ))
}

pub(crate) fn id_of(token: &str) -> &str {
    token.split_once('.').unwrap().0
}

fn secret_of(answer: Response) -> String {
    answer.expect(200).json()["secretToken"]
        .as_str()
        .unwrap()
        .to_owned()
}

fn child_of(node: &Node, token: &str) -> String {
    secret_of(send(
        node,
        &with_token("POST", "/v2/CreateAdminToken", token),
    ))
}

#[test]
fn metrics_show_bucket_names_and_key_ids_only_to_a_scraper_with_a_token() {
    let node = Node::dev();
    let bucket = node.admin().create_bucket("payroll");
    let client = node.client().in_bucket("payroll");
    client.get("pk", "sk").expect(403);
    node.admin().allow(&bucket, &node.credentials, &["write"]);
    client.put("pk", "sk", None, "x").expect(204);

    let anonymous = Request::new("GET", "/metrics", "").with("host", "node");
    let wrong = with_token("GET", "/metrics", "wrong");
    let scraper = with_token("GET", "/metrics", &new_token(&node, "Metrics"));
    for (request, shows_names) in [(anonymous, false), (wrong, false), (scraper, true)] {
        let metrics = send(&node, &request).expect(200);
        let text = metrics.text();
        assert!(text.contains(r#"troupe_denied_requests_total{reason="no_read_permission""#));
        for name in ["payroll", &node.credentials.key_id[..10]] {
            assert_eq!(text.contains(name), shows_names, "{name}");
        }
    }
}

#[test]
fn documents_inside_the_strings_of_a_body_do_not_overflow_the_stack() {
    let node = Node::dev();
    let token = new_token(&node, "*");
    let nested = (0..150).fold("1".to_owned(), |inner, _| {
        let inner = inner.replace('\\', r"\u005c").replace('"', r"\u0022");
        let object = format!(r#"{{"\u0024serde_json::private::RawValue":"{inner}"}}"#);
        ["[".repeat(120), object, "]".repeat(120)].concat()
    });

    for (method, path) in [("POST", "/v2/CreateKey"), ("GET", "/v2/ListKeys")] {
        let request = with_token(method, path, &token).with_body(format!(r#"{{"a":{nested}}}"#));
        send(&node, &request).expect(400);
    }
}

#[test]
fn a_token_is_deleted_with_its_descendants_even_if_one_in_between_is_gone() {
    let node = Node::dev();
    let root = new_token(&node, "*");
    let other = new_token(&node, "*");
    let child = child_of(&node, &root);
    let grandchild = child_of(&node, &child);
    let info = |token: &str| {
        node.admin()
            .get("/v2/GetAdminTokenInfo", &[("id", id_of(token))])
    };
    assert_eq!(info(&root).json()["createdBy"], "operator");
    assert!(
        node.cli
            .run(&["admin-token", "info", id_of(&child)])
            .contains(id_of(&root))
    );

    let printed = node
        .cli
        .run(&["admin-token", "delete", id_of(&child), "--yes"]);
    assert!(
        printed.contains("were kept") && printed.contains(id_of(&grandchild)),
        "{printed}"
    );
    assert_eq!(info(&grandchild).json()["createdBy"], id_of(&child));
    assert!(
        node.cli
            .run(&["admin-token", "info", id_of(&root)])
            .contains(id_of(&grandchild))
    );
    node.cli.run(&[
        "admin-token",
        "delete",
        id_of(&root),
        "--with-descendants",
        "--yes",
    ]);
    assert_eq!(
        [root, grandchild, other].map(|token| info(&token).status),
        [404, 404, 200]
    );
}

#[test]
fn a_token_cannot_delete_a_stronger_descendant() {
    let node = Node::dev();
    let root = new_token(&node, "*");
    child_of(&node, &root);
    let narrow = json!({ "scope": ["DeleteAdminToken"] });
    node.admin()
        .post("/v2/UpdateAdminToken", &[("id", id_of(&root))], &narrow)
        .expect(200);
    let delete = format!("/v2/DeleteAdminToken?id={}", id_of(&root));
    send(
        &node,
        &with_token("POST", &format!("{delete}&withDescendants=true"), &root),
    )
    .expect(403);
    send(&node, &with_token("POST", &delete, &root)).expect(200);
}

#[test]
fn a_chain_of_creators_is_bounded_and_deleted_tokens_do_not_count() {
    let node = Node::dev();
    let root = new_token(&node, "*");
    let last = (0..64).fold(root.clone(), |token, _| child_of(&node, &token));
    let create = with_token("POST", "/v2/CreateAdminToken", &last);
    send(&node, &create).expect(400);
    node.admin()
        .post(
            "/v2/DeleteAdminToken",
            &[("id", id_of(&root))],
            &Value::Null,
        )
        .expect(200);
    send(&node, &create).expect(200);
}

#[test]
fn a_short_token_gets_a_warning_and_works_beside_a_guesser_at_the_same_address() {
    let node = Node::dev_in(Home::new(), &[("TROUPE_ADMIN__ADMIN_TOKEN", "ab")]);
    assert!(
        node.log()
            .contains("`admin.admin_token` is short enough to be guessed"),
        "{}",
        node.log()
    );
    let attempt = |token| with_token("GET", "/v2/ListKeys", token);
    let guesses: Vec<_> = (0..10)
        .map(|_| Connection::sending(node.admin_addr(), &attempt("aa")))
        .collect();
    send(&node, &attempt("ab")).expect(200);
    for mut guess in guesses {
        guess.receive().unwrap().expect(403);
    }
    let names_guesser =
        |line: &str| line.contains("token was presented") && line.contains("from=127.");
    assert!(node.log().lines().any(names_guesser), "{}", node.log());

    let asks_first = with_token("POST", "/v2/CreateKey", "aa")
        .with("expect", "100-continue")
        .with_body("{}");
    let mut connection = Connection::open_at(node.admin_addr()).unwrap();
    connection.send(&asks_first.head()).unwrap();
    assert_eq!(
        connection.receive().unwrap().status,
        100,
        "a refusal would not have waited in the queue"
    );
}

#[test]
fn only_a_browser_without_tls_under_a_foreign_name_is_refused() {
    let settings = [
        ("TROUPE_ADMIN__ALLOWED_HOSTS", "Own.example.com"),
        ("TROUPE_ADMIN__ADMIN_TOKEN", "ab"),
    ];
    let node = Node::dev_in(Home::new(), &settings);
    let tool = |path, host| Request::new("GET", path, "").with("host", host);
    let browser = |path, host| tool(path, host).with("accept-language", "en");
    for path in ["/metrics", "/console/login"] {
        for host in [
            "evil.com:3903",
            "evil.com.",
            "127.0.0.1.evil.com",
            "localhost.evil.com",
            "a{.evil.com",
        ] {
            assert!(
                send(&node, &browser(path, host))
                    .expect(421)
                    .text()
                    .contains("allowed_hosts")
            );
        }
        for host in [
            "10.0.0.1:80",
            "[::1]:3903",
            "troupe",
            "a.b.svc.cluster.local",
            "own.EXAMPLE.com:1",
        ] {
            send(&node, &browser(path, host)).expect(200);
        }
        send(&node, &tool(path, "any.com")).expect(200);
        send(
            &node,
            &browser(path, "any.com").with("sec-fetch-mode", "navigate"),
        )
        .expect(200);
    }
    send(&node, &browser("/livez", "any.com")).expect(200);
    for (token, status) in [("aa", 421), ("ab", 421), (&new_token(&node, "*"), 200)] {
        send(
            &node,
            &browser("/v2/ListKeys", "any.com").with("authorization", &format!("Bearer {token}")),
        )
        .expect(status);
    }
}

#[test]
fn a_scope_with_control_characters_is_refused() {
    let node = Node::dev();
    let id = id_of(&new_token(&node, "CallOfANewerServer")).to_owned();
    for scope in ["\u{1b}[2J", "ListKeys\nforged row"] {
        let body = json!({ "scope": [scope] });
        node.admin()
            .post("/v2/CreateAdminToken", &[], &body)
            .expect(400);
        node.admin()
            .post("/v2/UpdateAdminToken", &[("id", &id)], &body)
            .expect(400);
    }
}

#[test]
fn slow_probes_outlast_a_flood_of_unfinished_requests_from_their_own_address() {
    let node = Node::dev();
    let unfinished = |_| {
        let mut connection = Connection::open_at(node.admin_addr()).unwrap();
        let _ = connection.send(b"GET /health HTTP/1.1\r\nhost: ");
        connection
    };
    let mut flood: Vec<_> = (0..300).map(unfinished).collect();
    let probe = Request::new("GET", "/livez", "").with("host", "node");
    // Its request arrives after more connections than the port has places.
    let mut slow = Connection::open_at(node.admin_addr()).unwrap();
    for _ in 0..10 {
        flood.extend((0..30).map(unfinished));
        send(&node, &probe).expect(200);
    }
    slow.call(&probe).unwrap().expect(200);
}

#[test]
fn probes_outlast_a_burst_of_probes_whose_bodies_never_come() {
    let node = Node::dev();
    let probe = Request::new("GET", "/livez", "").with("host", "node");
    let stall = |_| {
        let mut connection = Connection::open_at(node.admin_addr()).unwrap();
        let head = b"GET /livez HTTP/1.1\r\nhost: node\r\ncontent-length: 9\r\n\r\n";
        connection.send(head).unwrap();
        connection
    };

    // The node finds more connections at once than the port has places.
    node.signal("STOP");
    let mut probes = Vec::new();
    let mut flood = Vec::new();
    for _ in 0..30 {
        probes.push(Connection::sending(node.admin_addr(), &probe));
        flood.extend((0..10).map(stall));
    }
    node.signal("CONT");

    for mut probe in probes {
        probe.receive().unwrap().expect(200);
    }
}

#[test]
fn a_k2v_client_is_told_which_api_this_is_whatever_its_bucket_is_called() {
    let node = Node::dev();
    for bucket in ["data", "health", "metrics", "check", "console"] {
        let client = Client::new(node.addr, node.credentials.clone(), bucket);
        for request in [
            client.request("GET", None, &[]),
            client.request("POST", None, &[]),
            client.request("GET", Some("pk"), &[("sort_key", "sk")]),
        ] {
            let answer = send(&node, &client.sign(request));
            assert!(check_error(&answer, 404, "InvalidRequest").contains("the admin API"));
        }
    }
}
