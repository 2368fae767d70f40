//! Tests the limits on requests and bytes per second. Each node counts separately, so these tests
//! use a single node. A client that exceeds a limit here stays throttled for half a minute.

use crate::prefixes::{ANN, Tenants};
use crate::temporary_credentials::delegate;
use serde_json::{Value, json};
use std::io::{BufRead, BufReader, Write};
use std::net::TcpStream;
use troupe_harness::{
    Client, Connection, Node, Request, Response, Signing, check_error, wait_for_status, wait_until,
};

const OWN: &str = "u/ann/a";

fn limit_key(tenants: &Tenants<'_>, limits: &Value) -> Response {
    let id = &tenants.master.credentials.key_id;
    tenants
        .node
        .admin()
        .post("/v2/UpdateKey", &[("id", id)], &json!({ "limits": limits }))
}

/// A request that costs no bytes.
fn probe(client: &Client, pk: &str) -> Response {
    client.call(client.request("HEAD", Some(pk), &[("sort_key", "sk")]))
}

/// The head of a poll, whose body is never sent. It gets 100, or 429 during a debt of bytes.
fn probe_polls(client: &Client) -> Response {
    let poll = client.poll_range_request(OWN, &json!({}));
    let poll = client
        .sign(poll.with("transfer-encoding", "chunked"))
        .with("expect", "100-continue");
    let mut connection = Connection::open(client.addr).unwrap();
    connection.send(&poll.head()).unwrap();
    connection.receive().unwrap()
}

/// Lowers the key's rate, writes to [`OWN`], and waits until the reader's watch has used it up.
fn flood_watch(tenants: &Tenants<'_>, reader: &Client) {
    let master = &tenants.master;
    let stale = master.put("u/ann/b", "sk", None, "x").expect(204).token();
    master.put("u/ann/b", "sk", None, "y").expect(204);
    limit_key(tenants, &json!({ "bytesPerSecond": 1 })).expect(200);
    master.put(OWN, "large", None, vec![1; 300_000]).expect(204);

    // A watch leaves a byte to further polls, unless it has only one a second. So the key's own
    // poll takes the other half of the rate.
    let poll = master.poll_range_request("u/ann/empty", &json!({}));
    let padded = format!("{{}}{}", " ".repeat(1000));
    master.call(poll.with_body(padded)).expect(200);

    // This poll costs no bytes.
    let query = [("sort_key", "sk"), ("causality_token", &stale)];
    wait_for_status("the watch uses the rate", 429, || {
        reader.call(reader.request("HEAD", Some("u/ann/b"), &query))
    });
}

#[test]
fn a_user_in_debt_is_refused_before_its_body_also_with_fresh_credentials() {
    let node = Node::dev();
    let tenants = Tenants::new(&node);
    let ann = |issued: u64| {
        delegate(
            &tenants.master,
            &json!({ "prefix": ANN, "bytesPerSecond": 10, "issued": issued }),
        )
    };
    ann(1).put(OWN, "large", None, [0; 10_000]).expect(204);
    let put = ann(2).sign(ann(2).put_request(OWN, "refused", None, "x"));
    for bytes in [
        put.to_bytes(),
        put.head(),
        put.with("expect", "100-continue").head(),
    ] {
        let mut connection = Connection::open(node.addr).unwrap();
        connection.send(&bytes).unwrap();
        let answer = connection.receive().unwrap();
        assert!(check_error(&answer, 429, "SlowDown").contains("10 bytes per second"));
        assert!(
            (1..=30).contains(
                &answer
                    .header("retry-after")
                    .unwrap()
                    .parse::<u64>()
                    .unwrap()
            )
        );
    }
    tenants.master.get(OWN, "refused").expect(404);
}

#[test]
fn a_batch_that_would_make_a_long_debt_is_refused_and_makes_none() {
    let node = Node::dev();
    let ann = delegate(
        &node.client(),
        &json!({ "prefix": ANN, "bytesPerSecond": 100_000, "requestsPerSecond": 5 }),
    );
    let batch = ann.sign(
        ann.request("POST", None, &[])
            .with_body(vec![b' '; 3_000_001]),
    );
    let mut connection = Connection::open(node.addr).unwrap();
    connection.send(&batch.head()).unwrap();
    let answer = connection.receive().unwrap();
    assert!(check_error(&answer, 413, "EntityTooLarge").contains("at most 3000000 bytes"));

    let answer = ann.search(&json!(vec![json!({ "partitionKey": OWN }); 1501]));
    assert!(check_error(&answer, 400, "InvalidRequest").contains("at most 1500 elements"));
    ann.put(OWN, "large", None, [0; 10_000]).expect(204);
}

#[test]
fn ten_queries_of_a_batch_count_as_a_request() {
    let node = Node::dev();
    let tenants = Tenants::new(&node);
    for (prefix, call) in [(ANN, "delete"), ("u/bob/", "search")] {
        let user = delegate(
            &tenants.master,
            &json!({ "prefix": prefix, "requestsPerSecond": 1 }),
        );
        let queries = json!(vec![json!({ "partitionKey": prefix }); 1000]);
        user.call(
            user.request("POST", None, &[(call, "")])
                .with_body(queries.to_string()),
        )
        .expect(200);
        let refused = probe(&user, prefix).expect(429);
        assert!(
            (2..=30).contains(
                &refused
                    .header("retry-after")
                    .unwrap()
                    .parse::<u64>()
                    .unwrap()
            )
        );
    }
}

#[test]
fn a_user_has_one_debt_and_one_quota_under_the_alias_and_the_id_of_its_bucket() {
    let node = Node::dev();
    let tenants = Tenants::new(&node);
    let by_alias_and_id = |prefix: &str, limit: &str, max: u64| {
        [json!(tenants.master.bucket), json!(tenants.id)].map(|bucket| {
            delegate(
                &tenants.master,
                &json!({ "bucket": bucket, "prefix": prefix, limit: max }),
            )
        })
    };
    let [by_alias, by_id] = by_alias_and_id(ANN, "bytesPerSecond", 10);
    by_alias.put(OWN, "large", None, [0; 10_000]).expect(204);
    check_error(&by_id.put(OWN, "refused", None, "x"), 429, "SlowDown");

    let [by_alias, by_id] = by_alias_and_id("u/eve/", "storedBytes", 15_000);
    by_alias
        .put("u/eve/a", "large", None, [0; 10_000])
        .expect(204);
    check_error(
        &by_id.put("u/eve/b", "refused", None, [0; 10_000]),
        403,
        "QuotaExceeded",
    );
}

#[test]
fn answers_and_chunked_bodies_use_up_only_their_senders_part_of_the_keys_bytes() {
    let node = Node::dev();
    let tenants = Tenants::new(&node);
    let master = &tenants.master;
    master.put(OWN, "large", None, [0; 10_000]).expect(204);
    limit_key(&tenants, &json!({ "bytesPerSecond": 10 })).expect(200);
    let [ann, bob] = [ANN, "u/bob/"].map(|prefix| delegate(master, &json!({ "prefix": prefix })));
    ann.get(OWN, "large").expect(200);
    probe(&ann, OWN).expect(429);

    let value = "x".repeat(0x2000);
    let put = bob.sign(
        bob.put_request("u/bob/a", "large", None, &value)
            .with("transfer-encoding", "chunked"),
    );
    let mut connection = Connection::open(node.addr).unwrap();
    connection
        .send(&[put.head(), format!("2000\r\n{value}\r\n0\r\n\r\n").into()].concat())
        .unwrap();
    connection.receive().unwrap().expect(204);
    probe(&bob, "u/bob/a").expect(429);

    master.get(OWN, "large").expect(200);
    probe(master, OWN).expect(429);
    master.revoke(&json!({ "prefix": "u/bob/" })).expect(204);
    limit_key(&tenants, &json!({ "bytesPerSecond": null })).expect(200);
    probe(&ann, OWN).expect(200);
}

#[test]
fn a_rate_of_requests_recovers_while_its_refusals_are_ignored() {
    let node = Node::dev();
    let tenants = Tenants::new(&node);
    for invalid in [json!({ "requestsPerSecond": 0 }), json!({ "requests": 1 })] {
        limit_key(&tenants, &invalid).expect(400);
    }
    let ann = delegate(
        &tenants.master,
        &json!({ "prefix": ANN, "requestsPerSecond": 1 }),
    );
    let refusal = wait_for_status("the rate is used up", 429, || probe(&ann, OWN));
    assert_eq!(refusal.header("retry-after"), Some("1"));
    wait_for_status("the rate recovers", 200, || probe(&ann, OWN));
}

#[test]
fn a_stream_follows_the_present_rate_of_its_key_and_loses_nothing() {
    let node = Node::dev();
    let tenants = Tenants::new(&node);
    let master = &tenants.master;
    let ann = delegate(&tenants.master, &json!({ "prefix": ANN }));
    let mut subscriber = ann.watch(&[("partitions", r#"["u/ann/a"]"#)]);
    subscriber.until("ready");
    flood_watch(&tenants, &ann);
    limit_key(&tenants, &json!({ "bytesPerSecond": null })).expect(200);
    subscriber.until("item u/ann/a/large");

    let slow = delegate(master, &json!({ "prefix": ANN, "bytesPerSecond": 300_000 }));
    let query = json!([{ "partitionKey": OWN }]);
    let listing = slow.search(&query).expect(200);
    assert_eq!(listing.header("transfer-encoding"), Some("chunked"));
    assert!(listing.json() == master.search(&query).json());
}

#[test]
#[ignore = "slow: run `.ci/run slow_tests`"]
fn a_watch_does_not_fall_silent_during_a_debt() {
    let node = Node::dev();
    let tenants = Tenants::new(&node);
    let ann = delegate(
        &tenants.master,
        &json!({ "prefix": ANN, "bytesPerSecond": 4000 }),
    );
    let poll = ann.poll_range_request("u/ann/empty", &json!({}));
    ann.call(poll.with_body(format!("{{}}{}", " ".repeat(1_000_000))))
        .expect(200);

    ann.watch(&[("partitions", r#"["u/ann/a"]"#)])
        .until("ready");
    // The debt has not ended meanwhile.
    check_error(&probe_polls(&ann), 429, "SlowDown");
}

#[test]
fn what_a_watch_brings_uses_up_no_rate_of_other_calls() {
    let node = Node::dev();
    let tenants = Tenants::new(&node);
    let ann = delegate(&tenants.master, &json!({ "prefix": ANN }));
    let mut page = ann.watch(&[("partitions", r#"["u/ann/a"]"#)]);
    page.until("ready");

    flood_watch(&tenants, &ann);
    ann.put("u/ann/b", "own", None, [0; 6000]).expect(204);
}

#[test]
fn what_a_poll_brings_uses_up_no_rate_of_other_calls() {
    let node = Node::dev();
    let master = node.client();
    let token = master.put(OWN, "large", None, "x").expect(204).token();
    master.put(OWN, "large", None, [0; 100_000]).expect(204);

    let ann = delegate(&master, &json!({ "prefix": ANN, "bytesPerSecond": 1000 }));
    ann.poll(OWN, "large", &token, "60").expect(200);
    ann.put(OWN, "own", None, [0; 10_000]).expect(204);

    let said = check_error(&probe_polls(&ann), 429, "SlowDown");
    assert!(
        said.contains("2000 bytes per second for the polls"),
        "{said}"
    );
}

#[test]
fn a_change_of_one_limit_keeps_the_others() {
    let node = Node::dev();
    let tenants = Tenants::new(&node);
    let cli = &node.cli;
    let key = &tenants.master.credentials.key_id;
    std::thread::scope(|threads| {
        for option in [
            "--requests-per-second",
            "--bytes-per-second",
            "--stored-bytes",
        ] {
            threads.spawn(move || cli.run(&["key", "set", key, option, "7"]));
        }
    });
    limit_key(&tenants, &json!({ "bytePerSecond": null })).expect(400);
    let info = limit_key(&tenants, &json!({ "bytesPerSecond": null }))
        .expect(200)
        .json();
    assert_eq!(
        info["limits"],
        json!({ "requestsPerSecond": 7, "bytesPerSecond": null, "storedBytes": 7 })
    );
}

#[test]
fn refused_requests_count_unless_their_credentials_have_expired() {
    let node = Node::dev();
    let user = |prefix: &str| {
        delegate(
            &node.client(),
            &json!({ "prefix": prefix, "requestsPerSecond": 1 }),
        )
    };
    let bob = user("u/bob/");
    let eve = user("u/eve/");
    wait_for_status("a foreign prefix counts", 429, || probe(&bob, OWN));
    wait_for_status("a wrong method counts", 429, || {
        eve.call(eve.request("PATCH", Some("u/eve/a"), &[]))
    });
    let expired = delegate(
        &node.client(),
        &json!({ "prefix": ANN, "requestsPerSecond": 1, "expires": 5 }),
    );
    probe(&expired, OWN).expect(403);
    probe(&user(ANN), OWN).expect(404);
}

/// Signed requests of about 100 kB that a node reads, and of which it stores nothing.
fn fruitless_requests(user: &Client, own: &str) -> Vec<(&'static str, Request)> {
    let transaction =
        json!({ "ops": [{ "sk": "k", "set": "AAAA".repeat(25_000), "if": "exists" }] });
    let pipeline = |pk| user.pipeline_request(&[json!({ "pk": pk, "transact": transaction })]);
    let lone = |pk| {
        let request = user.request("POST", Some(pk), &[("transact", "")]);
        request.with_body(transaction.to_string())
    };
    let padded = |padding| {
        let mut request = user.pipeline_request(&[json!({ "pk": own, "sk": "k" })]);
        request.body.resize(100_000, padding);
        user.sign(request)
    };
    let altered = |request| {
        let mut signed = user.sign(request);
        signed.body.reverse();
        signed
    };
    let chunked = |mut request: Request| {
        let size = format!("{:x}\r\n", request.body.len());
        request.body = [size.as_bytes(), &request.body, b"\r\n0\r\n\r\n"].concat();
        request.with("transfer-encoding", "chunked")
    };
    let unsigned = Signing {
        covers_body: false,
        ..user.signing()
    };
    let unstated = Signing {
        states_payload: false,
        ..user.signing()
    };
    let sign_as = |request, signing| user.credentials.sign_as(request, signing);

    vec![
        ("a wrong digest", altered(lone(own))),
        ("a pipeline with a wrong digest", altered(pipeline(own))),
        ("the same in chunks", chunked(altered(pipeline(own)))),
        ("an unsigned pipeline", sign_as(pipeline(own), &unsigned)),
        ("a padded pipeline", padded(b' ')),
        ("a malformed pipeline", padded(b'x')),
        ("an entry that a debt refuses", user.sign(pipeline(own))),
        ("a forbidden entry", user.sign(pipeline("other"))),
        (
            "a forbidden call that states no hash",
            sign_as(lone("other"), &unstated),
        ),
    ]
}

#[test]
fn a_body_that_was_read_counts_however_its_request_fails() {
    let node = Node::dev();
    let master = node.client();
    for at in 0..fruitless_requests(&master, OWN).len() {
        let own = format!("u/{at}/");
        let user = delegate(&master, &json!({ "prefix": own, "bytesPerSecond": 1000 }));
        let (name, request) = fruitless_requests(&user, &own).swap_remove(at);
        // The node may hang up before it has read the body, which only a 429 lets it do.
        let is_refused = || {
            let answer = Connection::open(node.addr).unwrap().call(&request);
            answer.map_or(true, |answer| answer.status == 429)
        };

        assert!(!is_refused(), "{name}");
        // A pipeline passes a debt once, because its entries may be small.
        assert!(is_refused() || is_refused(), "{name}");
    }
}

#[test]
fn the_error_for_a_forbidden_request_counts_towards_the_rate_of_bytes() {
    let node = Node::dev();
    let ann = delegate(
        &node.client(),
        &json!({ "prefix": ANN, "bytesPerSecond": 10 }),
    );
    // The error repeats the path.
    ann.get(&"x".repeat(1000), "sk").expect(403);
    probe(&ann, OWN).expect(429);
}

#[test]
fn an_aborted_chunked_body_costs_its_bytes() {
    let node = Node::dev();
    let ann = delegate(
        &node.client(),
        &json!({ "prefix": ANN, "bytesPerSecond": 10 }),
    );
    let value = "x".repeat(0x2000);
    let put = ann.sign(
        ann.put_request(OWN, "large", None, &value)
            .with("transfer-encoding", "chunked"),
    );
    wait_for_status("the bytes are charged", 429, || {
        let mut connection = Connection::open(node.addr).unwrap();
        connection
            .send(&[put.head(), format!("2000\r\n{value}\r\n").into()].concat())
            .unwrap();
        probe(&ann, OWN)
    });
}

#[test]
fn a_debtor_gets_small_answers_and_its_large_answer_waits_for_the_rate() {
    let node = Node::dev();
    let tenants = Tenants::new(&node);
    let ann = delegate(&tenants.master, &json!({ "prefix": ANN }));
    limit_key(&tenants, &json!({ "bytesPerSecond": 2000 })).expect(200);
    let echoed = json!([{ "partitionKey": OWN, "start": "x".repeat(1000) }]).to_string()
        + &" ".repeat(600_000);
    tenants
        .master
        .put(OWN, "large", None, vec![1; 600_000])
        .expect(204);
    let answer = ann
        .call(
            ann.request("POST", None, &[("delete", "")])
                .with_body(echoed),
        )
        .expect(200);
    assert!(
        answer.header("content-length").is_some(),
        "an answer waits for the debt of its own request"
    );
    ann.put(OWN, "small", None, "x").expect(204);
    ann.get(OWN, "small").expect(200);

    let mut socket = TcpStream::connect(node.addr).unwrap();
    socket
        .write_all(
            &ann.sign(ann.request("GET", Some(OWN), &[("sort_key", "large")]))
                .to_bytes(),
        )
        .unwrap();
    let mut lines = BufReader::new(socket).lines().map(Result::unwrap);
    let head: Vec<_> = lines.by_ref().take_while(|line| !line.is_empty()).collect();
    assert!(
        head.iter().any(|line| line == "transfer-encoding: chunked"),
        "{head:?}"
    );
    limit_key(&tenants, &json!({ "bytesPerSecond": null })).expect(200);
    assert!(
        lines
            .take_while(|line| line != "0")
            .map(|line| line.len())
            .sum::<usize>()
            > 600_000
    );
}

#[test]
fn a_value_that_is_fetched_but_not_sent_counts_towards_the_rate_of_bytes() {
    let node = Node::dev();
    let master = node.client();
    let user = |subject: &str| {
        let policy = json!({ "prefix": ANN, "subject": subject, "bytesPerSecond": 400 });
        delegate(&master, &policy)
    };

    // The node reads small and large items in different ways.
    for (sk, bytes) in [("small", 15_000), ("large", 900_000)] {
        master.put(OWN, sk, None, vec![1; bytes]).expect(204);
        let stored = master.get(OWN, sk).expect(200);
        let read = |method| master.request(method, Some(OWN), &[("sort_key", sk)]);
        let unchanged = read("GET").with("if-none-match", stored.header("etag").unwrap());

        // The first read makes a debt, and the second uses up the reserve for small requests.
        for (request, status) in [(read("HEAD"), 200), (unchanged, 304)] {
            let user = user(&format!("{sk} {status}"));
            for status in [status, status, 429] {
                user.call(request.clone()).expect(status);
            }
        }

        let user = user(sk);
        user.get(OWN, sk).expect(200);
        let mut abandoned = TcpStream::connect(node.addr).unwrap();
        abandoned
            .write_all(&user.sign(read("GET")).to_bytes())
            .unwrap();
        BufReader::new(abandoned).lines().next().unwrap().unwrap();
        wait_until("the abandoned response is charged", || {
            match probe(&user, OWN).header("retry-after") {
                Some(seconds) if seconds.parse::<u64>().unwrap() > 5 => Ok(()),
                seconds => Err(format!("Retry-After is {seconds:?}")),
            }
        });
    }
}

/// Stores an item and a job of 30 kB each in the partition `own`, and returns small requests that
/// rewrite one of them.
fn rewriting_requests(master: &Client, own: &str) -> Vec<(&'static str, Request)> {
    let post = |call, body: Value| {
        let request = master.request("POST", Some(own), &[(call, "")]);
        request.with_body(body.to_string())
    };
    let batch = |item: Value| {
        let request = master.request("POST", None, &[]);
        request.with_body(json!([item]).to_string())
    };

    let stale = master.put(own, "large", None, "x").expect(204).token();
    master.put(own, "large", None, [0; 30_000]).expect(204);
    let enqueue = json!({ "ops": [{ "sk": "job", "enqueue": "AAAA".repeat(10_000) }] });
    let enqueued = master.call(post("transact", enqueue)).expect(200).json();
    let job = &enqueued["results"][0]["sk"];

    let touch = json!({ "ops": [{ "sk": "large", "touch": true, "ttl": 9000 }] });
    let requeue = json!({ "ops": [{ "sk": job, "requeue": true }] });
    let sibling = json!({ "pk": own, "sk": "large", "v": "eA==" });
    let conditional = json!([sibling, { "pk": own, "sk": "new", "v": "", "if": "absent" }]);
    let delete = master.request("DELETE", Some(own), &[("sort_key", "large")]);
    vec![
        ("a touch", post("transact", touch.clone())),
        (
            "a touch in a pipeline",
            master.pipeline_request(&[json!({ "pk": own, "transact": touch })]),
        ),
        ("a job that is given back", post("transact", requeue)),
        ("a sibling", master.put_request(own, "large", None, "y")),
        ("a sibling in a batch", batch(sibling)),
        (
            "a sibling in a batch with a condition",
            master
                .request("POST", None, &[])
                .with_body(conditional.to_string()),
        ),
        (
            "a deletion with a stale token",
            delete.with("x-garage-causality-token", &stale),
        ),
    ]
}

#[test]
fn a_small_write_pays_for_the_values_that_it_rewrites() {
    let node = Node::dev();
    let master = node.client();
    for at in 0..rewriting_requests(&master, OWN).len() {
        let own = format!("u/{at}/");
        let (name, request) = rewriting_requests(&master, &own).swap_remove(at);
        let user = delegate(&master, &json!({ "prefix": own, "bytesPerSecond": 1000 }));

        let answer = user.call(request);
        assert!((200..300).contains(&answer.status), "{name}");
        let large = user.put(&own, "refused", None, [0; 5000]);
        assert_eq!(large.status, 429, "{name}");
    }
}

#[test]
fn after_the_take_of_a_large_job_only_requests_that_may_rewrite_values_wait() {
    let node = Node::dev();
    let master = node.client();
    let ann = delegate(&master, &json!({ "prefix": ANN, "bytesPerSecond": 4000 }));
    let jobs = "u/ann/jobs";
    let post = |call, body: Value| {
        let request = master.request("POST", Some(jobs), &[(call, "")]);
        request.with_body(body.to_string())
    };
    let transact = |operation: Value| post("transact", json!({ "ops": [operation] }));
    let take = post("take", json!({ "lease": 9000 }));
    let mut rewriting = rewriting_requests(&master, OWN);
    rewriting.push(("a take", take.clone()));
    let enqueue = json!({ "sk": "job", "enqueue": "AAAA".repeat(300_000) });
    master.call(transact(enqueue)).expect(200);

    // The take rewrites the bytes of 225 seconds.
    let taken = ann.call(take).expect(200).json();
    let job = &taken["items"][0]["sk"];
    // A 429 for an exhausted reserve asks for a wait of a second.
    for (name, request) in rewriting {
        wait_until(name, || {
            let answer = ann.call(request.clone());
            let text = answer.text();
            assert!(text.contains("SlowDown"), "{name}: {answer}");
            let is_short = ["in 1 s", "in 2 s"].iter().any(|wait| text.contains(wait));
            if is_short {
                Err(answer.to_string())
            } else {
                Ok(())
            }
        });
    }

    let ack = transact(json!({ "sk": job, "delete": true }));
    wait_for_status("the job is acknowledged", 200, || ann.call(ack.clone()));
    ann.put(OWN, "refused", None, "x").expect(429);
    ann.put(OWN, "refused", None, [0; 5000]).expect(429);
}

#[test]
fn touches_that_were_admitted_together_are_all_answered_and_all_paid() {
    let node = Node::dev();
    let master = node.client();
    master.put(OWN, "large", None, [0; 900_000]).expect(204);
    let ann = delegate(&master, &json!({ "prefix": ANN, "bytesPerSecond": 5000 }));

    let touch = json!({ "ops": [{ "sk": "large", "touch": true, "ttl": 9000 }] });
    let entries = vec![json!({ "pk": OWN, "transact": touch }); 5];
    let answer = ann.call(ann.pipeline_request(&entries)).expect(200);
    assert_eq!(answer.text().matches("results").count(), 5);

    // Each has rewritten the bytes of 180 seconds.
    let refused = ann.put(OWN, "sk", None, "x").expect(429);
    let seconds: u64 = refused.header("retry-after").unwrap().parse().unwrap();
    assert!(seconds > 4 * 180, "{seconds}");
}

#[test]
fn a_write_that_replaces_or_deletes_a_large_value_pays_nothing_for_it() {
    let node = Node::dev();
    let master = node.client();
    let ann = delegate(&master, &json!({ "prefix": ANN, "bytesPerSecond": 1000 }));
    let token = |sk| master.put(OWN, sk, None, [0; 30_000]).expect(204).token();

    ann.put(OWN, "a", Some(&token("a")), "x").expect(204);
    ann.delete(OWN, "b", Some(&token("b"))).expect(204);
    ann.put(OWN, "c", None, [0; 5000]).expect(204);
}

#[test]
fn a_writer_that_hangs_up_pays_for_the_values_that_it_rewrites() {
    let node = Node::dev();
    let master = node.client();
    master.put(OWN, "large", None, [0; 900_000]).expect(204);
    let ann = delegate(&master, &json!({ "prefix": ANN, "bytesPerSecond": 100 }));
    let touch = json!({ "ops": [{ "sk": "large", "touch": true, "ttl": 9000 }] });
    let request = ann.request("POST", Some(OWN), &[("transact", "")]);
    let request = request.with_body(touch.to_string());

    // A request may be dropped before it has begun, and then rewrites nothing.
    wait_until("the item is touched", || {
        let item = master.get(OWN, "large").expect(200);
        if item.header("x-troupe-expires").is_some() {
            return Ok(());
        }
        drop(Connection::sending(node.addr, &ann.sign(request.clone())));
        Err("it has no expiry".to_owned())
    });

    // The debt for the bodies alone would end within two seconds.
    wait_until("the rewritten bytes are charged", || {
        match probe(&ann, OWN).header("retry-after") {
            Some(seconds) if seconds.parse::<u64>().unwrap() > 5 => Ok(()),
            seconds => Err(format!("Retry-After is {seconds:?}")),
        }
    });
}
