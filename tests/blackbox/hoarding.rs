//! Tests users of one access key who occupy as many connections and as much memory as possible. The
//! node must reclaim these resources when other users need them, and when the credentials end.

use crate::temporary_credentials::delegate;
use crate::tls::Secure;
use serde_json::{Value, json};
use std::io::{Read, Write};
use std::net::TcpStream;
use std::time::Duration;
use troupe_harness::events::Subscriber;
use troupe_harness::flood::{self, Windowless};
use troupe_harness::tls::Signed;
use troupe_harness::{Client, Connection, Home, Node, Request, check_error, wait_within};

fn user(app: &Client, name: &str) -> Client {
    delegate(app, &json!({ "prefix": format!("u/{name}/") }))
}

fn search(client: &Client, queries: &[Value]) -> Request {
    client.sign(
        client
            .request("SEARCH", None, &[])
            .with_body(json!(queries).to_string()),
    )
}

/// Sends a request and reads only the status. `None` unless that is 200.
fn leave_unread(node: &Node, request: &Request) -> Option<TcpStream> {
    let mut tcp = flood::send(node.addr, &request.to_bytes(), 1).remove(0);
    let mut status = [0; 12];
    tcp.read_exact(&mut status).unwrap();
    status.ends_with(b"200").then_some(tcp)
}

fn try_watch(client: &Client, query: &[(&str, &str)]) -> Option<Subscriber> {
    let request = client.sign(client.watch_request(query));
    let mut subscriber = Subscriber::try_open(Connection::open(client.addr).unwrap(), &request)?;
    subscriber.until("ready");
    Some(subscriber)
}

/// Nested prefixes, so that all these users can read one partition.
fn many_users(app: &Client, count: usize) -> (Vec<Client>, String) {
    let prefix = |length| "e/".repeat(length);
    (
        (1..=count)
            .map(|length| delegate(app, &json!({ "prefix": prefix(length) })))
            .collect(),
        prefix(count),
    )
}

#[test]
fn unread_answers_of_many_users_make_room_for_each_new_connection() {
    let node = Node::fresh(&[("TROUPE_VALUE_BYTES_MAX", "8MiB")]);
    let app = node.client().once();
    let (users, pk) = many_users(&app, 24);
    app.put(&pk, "sk", None, vec![b'v'; 8 << 20]).expect(204);
    let get = |client: &Client| {
        client.sign(
            client
                .request("GET", Some(&pk), &[("sort_key", "sk")])
                .with("accept", "application/octet-stream"),
        )
    };
    // Together they are half as much again as a key may hold.
    let _unread: Vec<_> = users
        .iter()
        .map(|user| leave_unread(&node, &get(user)).unwrap())
        .collect();
    app.exchange(&search(
        &user(&app, "ann"),
        &[json!({ "partitionKey": "u/ann/a" })],
    ))
    .expect(200);
    assert_eq!(app.exchange(&get(&app)).expect(200).body.len(), 8 << 20);
}

#[test]
#[ignore = "slow: run `.ci/run slow_tests`"]
fn unread_listings_leave_other_users_the_memory_to_write() {
    let node = Node::fresh(&[]);
    let app = node.client().once();
    let (users, pk) = many_users(&app, 8);
    app.put(&pk, "sk", None, vec![b'v'; 256 << 10]).expect(204);
    // A brace may begin a query, so each of these requests reserves 20 MB.
    let mut queries = vec![json!({ "partitionKey": pk }); 1000];
    queries.extend(vec![
        json!({ "partitionKey": pk, "prefix": "{".repeat(1000) });
        50
    ]);
    let hoard = |user| leave_unread(&node, &search(user, &queries));
    let mut unread: Vec<_> = (0..16).map_while(|_| hoard(&users[0])).collect();
    assert!((5..10).contains(&unread.len()), "{}", unread.len());
    unread.extend(
        users[1..]
            .iter()
            .map(|user| hoard(user).expect("the first user makes room")),
    );
    for client in [user(&app, "ann"), app] {
        client
            .put("u/ann/a", "sk", None, vec![b'v'; 1 << 20])
            .expect(204);
    }
}

#[test]
fn watches_are_taken_from_the_users_with_the_most() {
    let node = Node::dev_in(Home::new(), &[("TROUPE_CONNECTIONS_MAX", "64")]);
    let app = node.client().once();
    let mut ann = try_watch(&user(&app, "ann"), &[]).unwrap();
    let hoard = |user: &Client| std::iter::from_fn(|| try_watch(user, &[])).collect::<Vec<_>>();
    let mut hoards: Vec<_> = many_users(&app, 4).0.iter().map(hoard).collect();
    assert!(hoards[3].len() >= 8, "the last one gets an equal part");
    let [mut bob, mut backend] =
        [&user(&app, "bob"), &app].map(|client| try_watch(client, &[]).unwrap());
    ["u/ann/a", "u/bob/a", "eeee"]
        .iter()
        .for_each(|pk| app.fill(pk, &["1"]));
    ann.until("item u/ann/a/1");
    bob.until("item u/bob/a/1");
    backend.until("item eeee/1");
    assert_eq!(hoards[0][0].next_event(), None);
}

#[test]
fn a_watch_of_many_partitions_counts_as_many_polls() {
    let node = Node::dev_in(Home::new(), &[("TROUPE_CONNECTIONS_MAX", "64")]);
    let eve = user(&node.client().once(), "eve");
    let partitions = json!(
        (0..64)
            .map(|number| format!("u/eve/{number}"))
            .collect::<Vec<_>>()
    )
    .to_string();
    let query = [("partitions", partitions.as_str())];
    let _watches = [(); 2].map(|()| try_watch(&eve, &query).unwrap());
    assert!(try_watch(&eve, &query).is_none());
    try_watch(&eve, &[]).unwrap();
}

#[test]
fn a_watch_of_a_bucket_with_a_long_id_counts_as_several_polls() {
    let admitted = |id_bytes| {
        let node = Node::dev_in(Home::new(), &[("TROUPE_CONNECTIONS_MAX", "64")]);
        let eve = user(&node.client().once(), "eve");
        let id = "a".repeat(id_bytes);
        let watch = |_| try_watch(&eve, &[("last_event_id", &id)]);
        let watches: Vec<_> = (0..64).map_while(watch).collect();
        watches.len()
    };
    assert_eq!(admitted(17 << 10), admitted(1) / 2);
}

#[test]
fn a_stuck_answer_and_an_unfinished_body_end_with_their_credentials() {
    let node = Node::fresh(&[("TROUPE_VALUE_BYTES_MAX", "8MiB")]);
    let app = node.client().once();
    let eve = user(&app, "eve");
    let put = eve.sign(eve.put_request("u/eve/a", "sk", None, vec![b'v'; 8 << 20]));
    eve.exchange(&put).expect(204);
    let get = eve
        .request("GET", Some("u/eve/a"), &[("sort_key", "sk")])
        .with("accept", "application/octet-stream");
    let mut answer = leave_unread(&node, &eve.sign(get)).unwrap();
    // This much earns the body two minutes.
    let mut body = flood::send(node.addr, &put.to_bytes()[..8 << 20], 1).remove(0);
    app.call(
        app.request("POST", None, &[("revoke", "")])
            .with_body(r#"{"prefix":"u/eve/"}"#),
    )
    .expect(204);
    check_error(&eve.get("u/eve/a", "sk"), 403, "RevokedToken");
    assert_eq!(body.read(&mut [0]).unwrap(), 0);
    // A closed socket answers with a reset.
    // That is sooner than a silent client is disconnected anyway.
    wait_within(Duration::from_secs(55), "the answer ends", || {
        answer.write(b"\n").err().ok_or_else(String::new)
    });
}

#[test]
#[ignore = "slow: run `.ci/run slow_tests`"]
fn an_answer_of_http2_that_is_taken_at_a_trickle_breaks_off() {
    let signed = Signed::new();
    let secure = Secure::start(&signed, "");
    let mut slow = Windowless::open(secure.k2v, &signed).unwrap();
    let client = secure.client();
    slow.ask(
        &client.sign(client.request("GET", None, &[("prefix", &"p".repeat(1000))])),
        1,
    )
    .unwrap();
    // The answer repeats the prefix, so it outlasts these bytes.
    let is_closed = |_| {
        std::thread::sleep(Duration::from_millis(250));
        slow.trickle().is_err()
    };
    assert!((0..500).any(is_closed));
}

#[test]
fn a_flood_of_one_user_neither_resets_the_watch_of_another_nor_shows_in_its_ids() {
    let node = Node::fresh(&[]);
    let app = node.client().once();
    let admin = node.admin();
    // With 64 logs, each has one MiB.
    for name in (1..64).map(|number| format!("other{number}")) {
        admin.allow(&admin.create_bucket(&name), &app.credentials, &["read"]);
        try_watch(&app.in_bucket(&name), &[]).unwrap();
    }
    let [ann, eve] = ["ann", "eve"].map(|name| user(&app, name));
    let [quiet, twin, busy] =
        [&ann, &ann, &eve].map(|user| try_watch(user, &[]).unwrap().last_id.unwrap());
    assert_ne!(quiet, twin, "equal ids would tell that nobody wrote");
    ann.fill("u/ann/a", &["1"]);
    let item = |number| json!({ "pk": "u/eve/a", "sk": format!("{number:01000}"), "v": "" });
    let batch = Value::from_iter((0..1500).map(item)).to_string();
    eve.call(eve.request("POST", None, &[]).with_body(batch))
        .expect(204);
    assert_eq!(
        ann.watch(&[("last_event_id", &quiet)]).until("ready"),
        ["item u/ann/a/1", "ready"]
    );
    assert_eq!(
        eve.watch(&[("last_event_id", &busy)]).until("ready")[0],
        "reset *"
    );
}
