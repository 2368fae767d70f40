//! Tests anonymous clients and tenants that try to occupy all connections. Each must be limited to
//! its share, so that other clients are still served.

use crate::tls::Secure;
use serde_json::json;
use std::net::{SocketAddr, TcpStream};
use troupe_harness::admin::wait_for_pollers;
use troupe_harness::flood::{self, Windowless};
use troupe_harness::tls::{self, Signed};
use troupe_harness::{
    Client, Connection, Credentials, Home, Node, Request, Signing, bystander, check_error,
    wait_for_status,
};

const PLACES: usize = 32;
const ADMIN_PLACES: usize = 256;

fn small_node() -> Node {
    Node::dev_in(
        Home::new(),
        &[("TROUPE_CONNECTIONS_MAX", &PLACES.to_string())],
    )
}

fn another_tenant(node: &Node) -> Client {
    let admin = node.admin();
    let client = node.client().once();
    let key = admin.create_key("another", &client.credentials.region);
    admin.allow(&admin.bucket_id(&client.bucket), &key, &["read", "write"]);
    client.with_key(&key)
}

fn index(client: &Client) -> Request {
    client.credentials.sign(client.request("GET", None, &[]))
}

/// Sends `request` on a new connection each time: before, during and after the beginning of
/// `attack`.
fn new_connections_during<T>(
    name: &str,
    addr: SocketAddr,
    request: &Request,
    attack: impl FnOnce() -> T,
) -> T {
    let call = || {
        drop(
            Connection::open_at(addr)
                .unwrap()
                .call(request)
                .unwrap()
                .expect(200),
        );
    };
    let held = bystander::calling_during(name, call, attack);
    call();
    held
}

/// A PUT from a client that knows the key's id but not its secret. The signature cannot be checked
/// before the body arrives.
fn unproven_put(client: &Client) -> Request {
    let guessed = Credentials {
        secret: "0".repeat(64),
        ..client.credentials.clone()
    };
    guessed.sign_as(
        client.put_request("pk", "sk", None, "never"),
        &Signing {
            states_payload: false,
            ..Signing::default()
        },
    )
}

#[test]
fn bodies_that_never_come_lock_nobody_out_with_or_without_a_secret() {
    // The slots that the attacker and the unauthenticated clients leave free must also cover new
    // connections whose close a busy node has not noticed yet.
    let places = 4 * PLACES;
    let node = Node::dev_in(
        Home::new(),
        &[("TROUPE_CONNECTIONS_MAX", &places.to_string())],
    );
    let attacker = node.client().once();
    let tenant = another_tenant(&node);
    let mut idle = Connection::open_at(node.addr).unwrap();
    idle.call(&index(&tenant)).unwrap().expect(200);
    let signed = attacker
        .credentials
        .sign(attacker.put_request("pk", "sk", None, "never"));
    for (name, put) in [
        ("bodies with a key id", unproven_put(&attacker)),
        ("signed bodies", signed),
    ] {
        new_connections_during(name, node.addr, &index(&tenant), || {
            flood::send(node.addr, &put.head(), 3 * places)
        });
        idle.call(&index(&tenant))
            .expect("the idle connection was kept")
            .expect(200);
    }
}

#[test]
fn the_polls_of_one_key_leave_places_for_other_keys_and_for_its_own_writes() {
    let node = small_node();
    let greedy = node.client().once();
    let tenant = another_tenant(&node);
    let seen = greedy.write("pk", "sk", None, "seen");
    let poll = |client: &Client| {
        client
            .credentials
            .sign(client.poll_request("pk", "sk", &seen.token, "600"))
    };
    let _polls = new_connections_during("polls", node.addr, &index(&tenant), || {
        let polls = flood::send(node.addr, &poll(&greedy).to_bytes(), 20);
        wait_for_pollers(&node, 20);
        (
            polls,
            flood::send(node.addr, &poll(&greedy).to_bytes(), 2 * PLACES),
        )
    });
    let refusal = check_error(&greedy.exchange(&poll(&greedy)), 503, "ServiceUnavailable");
    assert!(refusal.contains("share"), "{refusal}");
    let mut waiting = Connection::open_at(node.addr).unwrap();
    waiting.send(&poll(&tenant).to_bytes()).unwrap();
    wait_for_pollers(&node, 21);
    greedy
        .put("pk", "sk", Some(&seen.token), "news")
        .expect(204);
    waiting.receive().unwrap().expect(200);
}

#[test]
fn a_stalled_body_and_an_answer_that_is_not_taken_give_up_the_last_place() {
    let node = Node::dev_in(
        Home::new(),
        &[
            ("TROUPE_CONNECTIONS_MAX", "1"),
            ("TROUPE_HTTP_WORKERS", "1"),
        ],
    );
    let client = node.client().once();
    client
        .put("pk", "sk", None, vec![b'v'; 256 << 10])
        .expect(204);
    let queries = json!(vec![json!({ "partitionKey": "pk" }); 100]).to_string();
    let download = client
        .credentials
        .sign(client.request("SEARCH", None, &[]).with_body(queries));
    let upload = client.credentials.sign(
        client
            .put_request("pk", "sk", None, "never")
            .with("expect", "100-continue"),
    );
    for request in [download.to_bytes(), upload.head()] {
        let stalled: TcpStream = flood::send(node.addr, &request, 1).remove(0);
        assert_eq!(stalled.peek(&mut [0]).unwrap(), 1);
        // New connections are rejected until the node considers the request stalled.
        while Connection::open_at(node.addr)
            .unwrap()
            .call(&index(&client))
            .is_err()
        {
            std::thread::sleep(std::time::Duration::from_millis(50));
        }
        let mut received = Vec::new();
        Connection::of(stalled)
            .read_to_end(&mut received)
            .expect("it was shed before the kernel reset it");
        assert!(
            !String::from_utf8_lossy(&received).contains("RequestTimeout"),
            "it was shed before its deadline"
        );
    }
}

#[test]
fn probes_are_answered_before_their_bodies_and_beside_a_flood() {
    let node = Node::dev();
    let probe = |path| Request::new("GET", path, "").with("host", "node");
    let addr = node.admin_addr();
    for path in ["/livez", "/readyz", "/health"] {
        // A node whose disk stalls is rightly not ready.
        wait_for_status(path, 200, || {
            let unfinished = flood::send(addr, &probe(path).with_body("never").head(), 1).remove(0);
            Connection::of(unfinished).receive().unwrap()
        });
    }
    let head = probe("/livez").with_body("never").head();
    new_connections_during("probes with bodies", addr, &probe("/livez"), || {
        flood::send(addr, &head, ADMIN_PLACES + 50)
    });
}

#[test]
#[ignore = "slow: run `.ci/run slow_tests`"]
fn a_probe_that_has_just_connected_outlasts_withheld_bodies_from_its_own_address() {
    let node = Node::dev();
    let addr = node.admin_addr();
    let probe = || Request::new("GET", "/livez", "").with("host", "node");

    let mut first = Connection::of(flood::send(addr, b"", 1).remove(0));

    let mut others = flood::send(addr, &probe().with_body("never").head(), ADMIN_PLACES + 20);
    // Its answer or its end shows that the node has made room for all.
    let _ = Connection::of(others.pop().unwrap()).receive();

    first.call(&probe()).unwrap().expect(200);
}

#[test]
fn refusals_and_probes_of_http2_wait_for_no_body_and_no_window() {
    let signed = Signed::new();
    let secure = Secure::start(&signed, "");
    for (addr, path) in [
        (secure.k2v, "/first"),
        (secure.admin, "/v2/ListKeys"),
        (secure.admin, "/livez"),
    ] {
        let mut unauthenticated_client = Windowless::open(addr, &signed).unwrap();
        unauthenticated_client
            .ask(&Request::new("GET", path, "").with_body("never"), 1)
            .unwrap();
        assert!(unauthenticated_client.wait_for_end().unwrap(), "{path}");
    }
}

#[test]
#[ignore = "slow: run `.ci/run slow_tests`"]
fn streams_without_bodies_or_windows_lock_nobody_out() {
    let signed = Signed::new();
    let secure = Secure::start(&signed, &format!("[troupe]\nconnections_max = {PLACES}\n"));
    let client = secure.client();
    let get = |path| Request::new("GET", path, "").with("host", "node");
    for (name, addr, hostile, honest) in [
        (
            "streams without bodies",
            secure.k2v,
            unproven_put(&client),
            index(&client),
        ),
        (
            "streams without windows",
            secure.admin,
            get("/metrics"),
            get("/livez"),
        ),
    ] {
        let attack = |_| {
            let mut unauthenticated_client = Windowless::open(addr, &signed).unwrap();
            unauthenticated_client.ask(&hostile, 90).unwrap();
            unauthenticated_client.trickle().unwrap();
            // The answer to this one shows that the node has read the others.
            unauthenticated_client.ask(&get("/"), 1).unwrap();
            unauthenticated_client.wait_for_end().unwrap();
            unauthenticated_client
        };
        let mut open = tls::connect(addr, &signed).unwrap();
        let call = || drop(tls::call(&mut open, &honest).unwrap().expect(200));
        let _unauthenticated_clients =
            bystander::calling_during(name, call, || [0, 1, 2].map(attack));
        tls::call(&mut tls::connect(addr, &signed).unwrap(), &honest)
            .unwrap()
            .expect(200);
    }
}

#[test]
fn takes_that_wait_leave_their_key_the_places_to_write() {
    let node = small_node();
    let client = node.client().once();
    let take = |pk: &str, wait: f64| {
        client
            .request("POST", Some(pk), &[("take", "")])
            .with_body(json!({ "wait": wait }).to_string())
    };
    let mut waiting = Vec::new();
    while client.call(take("probe", 0.001)).status == 200 {
        // The probe may still be counted, and would then pass for the next take.
        wait_for_pollers(&node, u32::try_from(waiting.len()).unwrap());
        waiting.push(client.begin(take(&waiting.len().to_string(), 600.0)));
        wait_for_pollers(&node, u32::try_from(waiting.len()).unwrap());
    }
    client.call(take("probe", 0.0)).expect(200);
    client.put("0", "job", None, "").expect(204);
    assert_eq!(
        waiting[0].receive().unwrap().expect(200).json()["items"][0]["sk"],
        "job"
    );
}
