//! Tests what generic HTTP tools expect: every GET also supports HEAD, and unsupported headers are
//! rejected rather than ignored.

use troupe_harness::{Connection, Home, Node, Request, check_error, shared_node, unique};

#[test]
fn every_get_of_every_port_has_its_head() {
    let node = Node::dev_in(Home::new(), &[("TROUPE_ADMIN__ADMIN_TOKEN", "root")]);
    // HEAD goes first on each connection: a body behind its answer would spoil the next one.
    let mut port = Connection::open(node.admin_addr()).unwrap();
    let description = node.admin().get("/openapi.json", &[]).json();
    let gets = description["paths"]
        .as_object()
        .unwrap()
        .iter()
        .filter(|(_, call)| call["get"].is_object());
    assert!(gets.clone().count() > 15);
    for (path, _) in gets {
        let [head, get] = ["HEAD", "GET"].map(|method| {
            let request = Request::new(method, path, "")
                .with("host", "node")
                .with("authorization", "Bearer root");
            port.call(&request).unwrap().status
        });
        assert!(head == get && get != 403, "{path}: HEAD {head}, GET {get}");
    }
    let client = node.client();
    let old = client.write("pk", "sk", None, "old").token;
    client.write("pk", "sk", Some(&old), "new");
    let poll = [("sort_key", "sk"), ("causality_token", old.as_str())];
    for (pk, query) in [
        (None, &poll[..0]),
        (Some("pk"), &poll[..1]),
        (Some("pk"), &poll[..]),
    ] {
        for method in ["HEAD", "GET"] {
            client.call(client.request(method, pk, query)).expect(200);
        }
    }
}

#[test]
fn a_write_with_an_unsupported_condition_or_an_encoding_is_refused_and_stores_nothing() {
    let node = shared_node();
    let client = node.client();
    let pk = unique("conditions");
    let put = || client.put_request(&pk, "sk", None, "x");
    for name in ["if-unmodified-since", "content-range"] {
        check_error(&client.call(put().with(name, "*")), 501, "NotImplemented");
    }
    for put in [put(), put().with("content-encoding", "identity")] {
        check_error(
            &client.call(put.with("content-encoding", "gzip")),
            415,
            "UnsupportedMediaType",
        );
    }
    client.get(&pk, "sk").expect(404);
}

#[test]
fn an_answer_and_a_refusal_echo_a_short_header_of_their_request() {
    let node = shared_node();
    let client = node.client();
    let echo = |query: &[_], text: &str| {
        let answer = client.call(
            client
                .request("GET", None, query)
                .with("x-troupe-echo", text),
        );
        (answer.status, answer.header("x-troupe-echo").map(str::len))
    };
    assert_eq!(echo(&[("limit", "0")], &"e".repeat(64)), (200, Some(64)));
    assert_eq!(echo(&[("limit", "none")], "e"), (400, Some(1)));
    assert_eq!(echo(&[("limit", "0")], &"e".repeat(65)), (200, None));
}
