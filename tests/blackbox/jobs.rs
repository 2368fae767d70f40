//! Tests the takes that job queues use: takes that lease jobs, and takes that wait for a job.

use crate::prefixes::Tenants;
use crate::transact::{column, id_at, result_of, transact};
use serde_json::{Value, json};
use troupe_harness::admin::{READ, WRITE, wait_for_pollers};
use troupe_harness::{Client, Connection, Node, base64, check_error, now_s, shared_node, unique};

fn begin_take(client: &Client, pk: &str, mut body: Value) -> Connection {
    body["id"] = id_at(now_s()).into();
    client.begin(
        client
            .request("POST", Some(pk), &[("take", "")])
            .with_body(body.to_string()),
    )
}

#[track_caller]
fn items(mut take: Connection) -> Value {
    take.receive().unwrap().expect(200).json()["items"].take()
}

#[test]
fn a_lease_takes_the_due_jobs_in_their_order_and_no_other_item() {
    let node = shared_node();
    let client = node.client();
    let pk = unique("jobs");
    client.fill(&pk, &["state", "~job/", "~job/0 is no job"]);
    let job =
        |name: &str, delay: u64| json!({ "sk": name, "enqueue": base64(name), "delay": delay });
    transact(
        &client,
        &pk,
        &json!([job("later", 3600), job("z", 0), job("a/é", 0), job("z", 0)]),
    )
    .expect(200);
    let take = || {
        items(begin_take(
            &client,
            &pk,
            json!({ "lease": 3600, "limit": 10 }),
        ))
    };
    let jobs = take();
    assert_eq!(
        (column(&jobs, "name"), column(&jobs, "attempts")),
        (json!(["z", "a/é", "z"]), json!([1, 1, 1]))
    );
    assert_eq!(take(), json!([]));
    result_of(
        &client,
        &pk,
        &json!({ "sk": jobs[1]["sk"], "requeue": true }),
    );
    let again = take();
    assert_eq!(
        (column(&again, "v"), column(&again, "attempts")),
        (json!([[base64("a/é")]]), json!([2]))
    );
    assert_eq!(client.list(&json!({ "partitionKey": pk })).len(), 7);
}

#[test]
fn a_job_that_was_taken_before_shares_its_take_with_no_other() {
    let node = shared_node();
    let client = node.client();
    let pk = unique("alone");
    let enqueue = |name: &str| json!({ "sk": name, "enqueue": "" });
    let take = || {
        items(begin_take(
            &client,
            &pk,
            json!({ "lease": 3600, "limit": 10 }),
        ))
    };
    transact(&client, &pk, &json!([enqueue("a"), enqueue("b")])).expect(200);
    let batch = take();
    let [a, b] = [0, 1].map(|at| json!({ "sk": batch[at]["sk"], "requeue": true }));
    transact(
        &client,
        &pk,
        &json!([enqueue("c"), a, b, enqueue("d"), enqueue("e")]),
    )
    .expect(200);
    let batches = [(); 4].map(|()| column(&take(), "name"));
    assert_eq!(json!(batches), json!([["c"], ["a"], ["b"], ["d", "e"]]));
}

#[test]
fn a_take_that_deletes_leaves_jobs_alone_unless_it_asks_for_them() {
    let node = shared_node();
    let client = node.client();
    let pk = unique("spared");
    client.fill(&pk, &["a", "~z"]);
    let job = result_of(&client, &pk, &json!({ "sk": "job", "enqueue": "" }));
    let take = |body| column(&items(begin_take(&client, &pk, body)), "sk");
    assert_eq!(
        [(); 3].map(|()| take(json!({}))),
        [json!(["a"]), json!(["~z"]), json!([])]
    );
    assert_eq!(take(json!({ "prefix": "~job/" })), json!([job["sk"]]));
}

#[test]
fn a_job_comes_back_when_its_lease_ends_and_its_first_worker_has_lost_it() {
    let node = shared_node();
    let client = node.client();
    let pk = unique("lease");
    result_of(
        &client,
        &pk,
        &json!({ "sk": "job", "enqueue": "", "delay": 0.2 }),
    );
    let [lost, held] = [0.2, 3600.0].map(|lease| {
        items(begin_take(
            &client,
            &pk,
            json!({ "lease": lease, "wait": 600 }),
        ))[0]
            .take()
    });
    assert_eq!(held["attempts"], 2);
    let acknowledge = |job: &Value| {
        result_of(&client, &pk, &json!({ "sk": job["sk"], "delete": true }))["existed"].take()
    };
    assert_eq!(acknowledge(&lost), false);
    transact(
        &client,
        &pk,
        &json!([{ "sk": lost["sk"], "requeue": true }]),
    )
    .expect(412);
    let extended = result_of(
        &client,
        &pk,
        &json!({ "sk": held["sk"], "requeue": true, "lease": 7200 }),
    );
    assert_eq!(acknowledge(&extended), true);
    assert_eq!(client.list(&json!({ "partitionKey": pk })), []);
}

#[test]
fn one_write_serves_as_many_waiting_takes_as_it_has_jobs() {
    let node = shared_node();
    let client = node.client();
    let pk = unique("waiting");
    let takes = [(); 5].map(|()| begin_take(&client, &pk, json!({ "lease": 3600, "wait": 600 })));
    assert_eq!(
        items(begin_take(
            &client,
            &pk,
            json!({ "lease": 3600, "wait": 0.2 })
        )),
        json!([])
    );
    let names = ["a", "b", "c", "d", "e"];
    transact(
        &client,
        &pk,
        &json!(names.map(|name| json!({ "sk": name, "enqueue": "" }))),
    )
    .expect(200);
    let mut taken = takes.map(|take| items(take)[0]["name"].as_str().unwrap().to_owned());
    taken.sort();
    assert_eq!(taken, names);
}

#[test]
fn a_waiting_take_takes_nothing_after_a_hang_up_a_revocation_or_a_stop() {
    let node = Node::dev();
    let tenants = Tenants::new(&node);
    let [client, revoked] = [(); 2].map(|()| tenants.restricted(&[READ, WRITE], "u/"));
    let wait = |client: &Client| {
        wait_for_pollers(&node, 0);
        let take = begin_take(client, "u/queue", json!({ "wait": 600 }));
        wait_for_pollers(&node, 1);
        take
    };
    drop(wait(&client));
    let mut refused = wait(&revoked);
    let next = begin_take(&client, "u/queue", json!({ "wait": 600 }));
    node.admin()
        .deny(&tenants.id, &revoked.credentials, &[READ]);
    client.fill("u/queue", &["a", "b"]);
    check_error(&refused.receive().unwrap(), 403, "AccessDenied");
    assert_eq!(items(next)[0]["sk"], "a");
    assert_eq!(
        items(begin_take(&client, "u/queue", json!({})))[0]["sk"],
        "b"
    );
    let last = wait(&client);
    node.stop();
    assert_eq!(items(last), json!([]));
}

#[test]
fn a_lease_or_a_wait_out_of_bounds_is_refused() {
    let node = shared_node();
    for body in [
        json!({ "lease": 0 }),
        json!({ "lease": 1e18 }),
        json!({ "lease": 1, "prefix": "a" }),
        json!({ "lease": 1, "reverse": true }),
        json!({ "wait": 600.001 }),
        json!({ "wait": -1 }),
    ] {
        check_error(
            &begin_take(&node.client(), "refused", body)
                .receive()
                .unwrap(),
            400,
            "InvalidRequest",
        );
    }
}
