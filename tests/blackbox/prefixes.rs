//! Tests permissions that are limited to a prefix of a bucket's partition keys. All other
//! partitions must return 403, and appear in no listing.

use crate::temporary_credentials::delegate;
use serde_json::{Value, json};
use troupe_harness::admin::{READ, WRITE, wait_for_pollers};
use troupe_harness::{Client, Connection, Node, Response, check_error, shared_node, unique};

pub(crate) const ANN: &str = "u/ann/";

/// The partitions of ann, and the nearest ones on both sides of them.
const INSIDE: [&str; 3] = ["u/ann/", "u/ann/a", "u/ann/é"];
const OUTSIDE: [&str; 6] = ["a", "u/", "u/ann", "u/ann.", "u/ann0", "u/bob/a"];

/// A bucket with one item `sk` in each partition.
pub(crate) struct Tenants<'n> {
    pub(crate) node: &'n Node,
    pub(crate) id: String,
    /// A client with a key of its own for the whole bucket.
    pub(crate) master: Client,
}

impl Tenants<'_> {
    pub(crate) fn new(node: &Node) -> Tenants<'_> {
        let admin = node.admin();
        let name = unique("tenants");
        let id = admin.create_bucket(&name);
        let key = admin.create_key(&unique("master"), &node.credentials.region);
        admin.allow(&id, &key, &[READ, WRITE]);
        let master = node.client().in_bucket(&name).with_key(&key);
        let items = INSIDE
            .iter()
            .chain(&OUTSIDE)
            .map(|pk| json!({ "pk": pk, "sk": "sk", "v": "eA==" }));
        master.insert_batch(&items.collect()).expect(204);
        Tenants { node, id, master }
    }

    /// A client with a new key.
    pub(crate) fn restricted(&self, permissions: &[&str], prefix: &str) -> Client {
        let key = self
            .node
            .admin()
            .create_key(&unique("user"), &self.node.credentials.region);
        self.node
            .admin()
            .allow_prefix(&self.id, &key, permissions, prefix);
        self.master.with_key(&key)
    }

    /// Checks that all calls on the partition that read, and all that write, are served or denied.
    #[track_caller]
    pub(crate) fn check_rights(&self, client: &Client, pk: &str, may_read: bool, may_write: bool) {
        let old = self.master.read(pk, "sk").token;
        let token = self.master.write(pk, "sk", Some(&old), "x").token;
        let reads = [
            client.get(pk, "sk"),
            client.poll(pk, "sk", &old, "1"),
            client.search(&json!([{ "partitionKey": pk }])),
            client.poll_range(pk, &json!({})),
        ];
        let writes = [
            client.put(pk, "sk", Some(&token), "y"),
            client.delete(pk, "sk", Some(&token)),
            client.insert_batch(&json!([{ "pk": pk, "sk": "other", "v": "" }])),
            client.delete_batch(&json!([{ "partitionKey": pk, "prefix": "other" }])),
        ];
        for (answers, is_allowed) in [(reads, may_read), (writes, may_write)] {
            for answer in answers {
                match is_allowed {
                    true => assert!(matches!(answer.status, 200 | 204), "{pk}: {answer}"),
                    false => drop(check_error(&answer, 403, "AccessDenied")),
                }
            }
        }
        assert_eq!(
            self.master.read(pk, "sk").token == token,
            !may_write,
            "{pk}"
        );
    }

    /// Checks that the client reads, writes and lists the partitions of ann, and no other.
    #[track_caller]
    pub(crate) fn check_is_confined(&self, client: &Client) {
        assert_eq!(
            listed(client, &[]),
            (INSIDE.map(String::from).to_vec(), Value::Null)
        );
        for pk in INSIDE {
            self.check_rights(client, pk, true, true);
        }
        for pk in OUTSIDE {
            self.check_rights(client, pk, false, false);
        }
    }

    /// Starts a poll of the item `sk` and one of its partition, which both wait.
    pub(crate) fn polls(&self, client: &Client, pk: &str) -> [Connection; 2] {
        let page = self.master.poll_range(pk, &json!({})).expect(200).json();
        let item = client.poll_request(pk, "sk", &self.master.read(pk, "sk").token, "600");
        let range = client.poll_range_request(
            pk,
            &json!({ "seenMarker": page["seenMarker"], "timeout": 600 }),
        );
        [item, range].map(|request| Connection::sending(self.node.addr, &client.sign(request)))
    }

    /// The answers to `polls` after a write to their item.
    pub(crate) fn wake(&self, mut polls: [Connection; 2], pk: &str) -> [Response; 2] {
        self.master.put(pk, "sk", None, "news").expect(204);
        polls.each_mut().map(|poll| poll.receive().unwrap())
    }
}

/// The partition keys of an index, and its `nextStart`.
#[track_caller]
fn listed(client: &Client, query: &[(&str, &str)]) -> (Vec<String>, Value) {
    let page = client.index(query).expect(200).json();
    assert_eq!(page["more"], !page["nextStart"].is_null());
    let keys = page["partitionKeys"]
        .as_array()
        .unwrap()
        .iter()
        .map(|row| row["pk"].as_str().unwrap().to_owned());
    (keys.collect(), page["nextStart"].clone())
}

#[test]
fn a_key_with_a_prefix_reaches_its_partitions_and_no_other() {
    let node = shared_node();
    let tenants = Tenants::new(&node);
    let ann = tenants.restricted(&[READ, WRITE], ANN);
    tenants.check_is_confined(&ann);
    let [existing, missing] =
        ["u/bob/a", "u/bob/none"].map(|pk| check_error(&ann.get(pk, "sk"), 403, "AccessDenied"));
    assert!(
        existing == missing && existing.contains("'u/ann/'"),
        "{existing}"
    );
    // Paths are not normalised, so this is a partition of ann.
    check_error(&ann.get("u/ann/../bob/a", "sk"), 404, "NoSuchKey");
}

#[test]
fn a_permission_for_one_partition_reaches_none_of_its_neighbours() {
    let node = shared_node();
    let tenants = Tenants::new(&node);
    let user = |policy| delegate(&tenants.master, &policy);
    for (client, own) in [
        (tenants.restricted(&[READ, WRITE], "u/ann"), "u/ann"),
        (user(json!({ "prefix": "u/ann" })), "u/ann"),
        (user(json!({ "partition": ANN })), ANN),
    ] {
        for query in [&[][..], &[("prefix", "u/an")], &[("reverse", "true")]] {
            assert_eq!(listed(&client, query), (vec![own.to_owned()], Value::Null));
        }
        for pk in INSIDE.into_iter().chain(OUTSIDE) {
            tenants.check_rights(&client, pk, pk == own, pk == own);
        }

        let mut subscriber = client.watch(&[]);
        subscriber.until("ready");
        for pk in ["u/ann/a", "u/ann0", own] {
            tenants.master.write(pk, &unique("news"), None, "x");
        }
        tenants.master.write(own, "last", None, "x");
        subscriber.until(&format!("item {own}/last"));
        assert!(subscriber.copy.keys().all(|(pk, _)| pk == own));
    }
}

#[test]
fn the_quota_of_one_partition_counts_none_of_its_neighbours() {
    let node = Node::dev();
    let master = node.client();
    master.put("cart/10", "sk", None, [0; 20_000]).expect(204);
    let user = delegate(
        &master,
        &json!({ "prefix": "cart/1", "storedBytes": 10_000 }),
    );
    user.put("cart/1", "a", None, [0; 6000]).expect(204);
    check_error(
        &user.put("cart/1", "b", None, [0; 6000]),
        403,
        "QuotaExceeded",
    );
}

#[test]
fn the_index_reveals_no_other_partition_from_either_end() {
    let node = shared_node();
    let tenants = Tenants::new(&node);
    let ann = tenants.restricted(&[READ], ANN);
    let check = |query: &[(&str, &str)], keys: &[&str], next: Option<&str>| {
        assert_eq!(json!(listed(&ann, query)), json!([keys, next]), "{query:?}");
    };
    let reverse = ("reverse", "true");
    let [first, second, third] = INSIDE;
    check(&[("limit", "3")], &INSIDE, None);
    check(&[("limit", "3"), reverse], &[third, second, first], None);
    check(&[("limit", "0")], &[], Some(first));
    check(&[("limit", "0"), reverse], &[], Some(third));
    check(
        &[("prefix", "u"), ("limit", "2")],
        &[first, second],
        Some(third),
    );
    check(&[("prefix", "u/ann/a")], &[second], None);
    check(&[("start", "a"), ("end", "z")], &INSIDE, None);
    check(
        &[("start", "u/ann0"), ("end", "a"), reverse],
        &[third, second, first],
        None,
    );
    check(&[("start", "u/ann0"), ("limit", "0")], &[], None);
    check(&[("start", "u/ann."), reverse], &[], None);
    check(&[("end", "u/ann/")], &[], None);
    for prefix in ["a", "u/bob/", "u/ann0"] {
        check_error(&ann.index(&[("prefix", prefix)]), 403, "AccessDenied");
    }
}

#[test]
fn a_batch_with_one_forbidden_entry_does_nothing() {
    let node = shared_node();
    let tenants = Tenants::new(&node);
    let ann = tenants.restricted(&[READ, WRITE], ANN);
    let keys = ["u/ann/a", "u/ann/é", "u/bob/a"];
    let items = json!(keys.map(|pk| json!({ "pk": pk, "sk": "new", "v": "" })));
    let queries = json!(keys.map(|pk| json!({ "partitionKey": pk })));
    for answer in [
        ann.insert_batch(&items),
        ann.delete_batch(&queries),
        ann.search(&queries),
    ] {
        assert!(
            check_error(&answer, 403, "AccessDenied").starts_with("element 2 "),
            "{answer}"
        );
    }
    for pk in keys {
        let items = tenants.master.list(&json!({ "partitionKey": pk }));
        assert_eq!(
            items.iter().map(|(sk, _)| sk.as_str()).collect::<Vec<_>>(),
            ["sk"]
        );
    }
}

#[test]
fn a_narrowed_permission_ends_the_polls_outside_of_it_and_no_others() {
    let node = Node::fresh(&[]);
    let tenants = Tenants::new(&node);
    let user = tenants.restricted(&[READ], "u/");
    let [inside, outside] = ["u/ann/a", "u/bob/a"].map(|pk| tenants.polls(&user, pk));
    wait_for_pollers(&node, 4);
    node.admin()
        .allow_prefix(&tenants.id, &user.credentials, &[READ], ANN);
    assert_eq!(
        tenants.wake(inside, "u/ann/a").map(|answer| answer.status),
        [200, 200]
    );
    for answer in tenants.wake(outside, "u/bob/a") {
        check_error(&answer, 403, "AccessDenied");
    }
}

#[test]
fn a_long_answer_breaks_off_when_one_of_its_partitions_is_no_longer_permitted() {
    let node = shared_node();
    let tenants = Tenants::new(&node);
    let user = tenants.restricted(&[READ], "u/");
    tenants
        .master
        .put("u/ann/large", "sk", None, vec![0; 500_000])
        .expect(204);
    // Far more than the buffers of a socket hold.
    let mut queries = vec![json!({ "partitionKey": "u/ann/large" }); 60];
    queries.push(json!({ "partitionKey": "u/bob/a" }));
    let request = user
        .request("SEARCH", None, &[])
        .with_body(json!(queries).to_string());
    let mut connection = Connection::open_narrow(node.addr).unwrap();
    connection
        .send(&user.sign(request).with("connection", "close").to_bytes())
        .unwrap();
    assert!(!connection.is_closed_by_server(), "the answer begins");
    node.admin()
        .allow_prefix(&tenants.id, &user.credentials, &[READ], ANN);
    let mut answer = Vec::new();
    // It may end in a reset.
    let _ = connection.read_to_end(&mut answer);
    assert!(answer.starts_with(b"HTTP/1.1 200") && !answer.ends_with(b"\r\n0\r\n\r\n"));
    assert_eq!(memchr::memmem::find(&answer, b"u/bob/a"), None);
}

#[test]
fn a_tool_that_knows_no_prefixes_cannot_widen_a_permission() {
    let node = shared_node();
    let tenants = Tenants::new(&node);
    let admin = node.admin();
    let ann = tenants.restricted(&[READ], ANN);
    admin.allow(&tenants.id, &ann.credentials, &[READ, WRITE, "owner"]);
    tenants.check_rights(&ann, "u/bob/a", false, false);
    admin.deny(&tenants.id, &ann.credentials, &[READ, WRITE, "owner"]);
    tenants.check_rights(&ann, "u/ann/a", false, false);
    admin.allow(&tenants.id, &ann.credentials, &[READ, WRITE]);
    tenants.check_rights(&ann, "u/ann/a", true, true);
    tenants.check_rights(&ann, "u/bob/a", false, false);
}

#[test]
fn the_admin_api_shows_prefixes_and_refuses_requests_that_are_ambiguous() {
    let node = shared_node();
    let tenants = Tenants::new(&node);
    let admin = node.admin();
    let key = tenants.restricted(&[READ, WRITE], ANN).credentials.key_id;
    let change = |call: &str, mut body: Value| {
        body["bucketId"] = json!(tenants.id);
        body["accessKeyId"] = json!(key);
        admin.post(&format!("/v2/{call}BucketKey"), &[], &body)
    };
    let read = json!({ "read": true });
    for (call, body) in [
        ("Allow", json!({ "permissions": read, "prefix": "" })),
        (
            "Allow",
            json!({ "permissions": read, "prefix": "p".repeat(1025) }),
        ),
        (
            "Allow",
            json!({ "permissions": read, "prefix": "a", "wholeBucket": true }),
        ),
        (
            "Allow",
            json!({ "permissions": { "read": true, "owner": true }, "prefix": "a" }),
        ),
        ("Deny", json!({ "permissions": read, "prefix": "a" })),
    ] {
        check_error(&change(call, body), 400, "InvalidRequest");
    }
    let shown = || {
        admin
            .get("/v2/GetKeyInfo", &[("id", &key)])
            .expect(200)
            .json()["buckets"][0]
            .clone()
    };
    assert_eq!(
        [&shown()["readPrefix"], &shown()["writePrefix"]],
        [ANN, ANN]
    );
    change("Allow", json!({ "permissions": read, "wholeBucket": true })).expect(200);
    assert_eq!(
        (shown().get("readPrefix"), &shown()["writePrefix"]),
        (None, &json!(ANN))
    );
}
