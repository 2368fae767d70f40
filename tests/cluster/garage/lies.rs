//! Following a server that answers as the test says.

use super::follow::{following, wait_for_alarm, wait_for_read, wait_for_write};
use serde_json::{Value, json};
use std::collections::BTreeMap;
use std::io::{BufRead, BufReader, Write};
use std::net::{SocketAddr, TcpListener, TcpStream};
use std::sync::{Arc, Mutex};
use std::thread;
use troupe_harness::{Client, Cluster, Credentials, wait_for_text};

/// The status of a call that is never answered.
const HANGS: u16 = 0;

/// Statuses and bodies by the call's name, or by the `id` in its query.
type Answers = Mutex<BTreeMap<String, (u16, Value)>>;

pub(super) struct FakeGarage {
    pub(super) addr: SocketAddr,
    answers: Arc<Answers>,
}

impl FakeGarage {
    pub(super) fn start(bucket: &str, keys: std::ops::Range<usize>) -> FakeGarage {
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let garage = FakeGarage { addr: listener.local_addr().unwrap(), answers: Arc::default() };
        garage.hold(bucket, keys);
        let answers = Arc::downgrade(&garage.answers);
        thread::spawn(move || {
            while let (Ok((stream, _)), Some(answers)) = (listener.accept(), answers.upgrade()) {
                thread::spawn(move || serve(&stream, &answers));
            }
        });
        garage
    }

    /// Becomes an honest Garage whose keys may use its one bucket, `mail`.
    fn hold(&self, bucket: &str, keys: std::ops::Range<usize>) {
        let all = json!({ "read": true, "write": true, "owner": false });
        let grants = keys.clone().map(|at| json!({ "accessKeyId": key(at).key_id, "permissions": all }));
        let lists = [
            (bucket.to_owned(), json!({ "keys": grants.collect::<Value>() })),
            (
                "ListKeys".to_owned(),
                keys.clone().map(|at| json!({ "id": key(at).key_id, "name": "" })).collect(),
            ),
            (
                "ListBuckets".to_owned(),
                json!([{ "id": bucket, "globalAliases": ["mail"], "localAliases": [] }]),
            ),
        ];
        let answers = keys.map(|at| (key(at).key_id, key_info(at, bucket, true))).chain(lists);
        *self.answers.lock().unwrap() = answers.map(|(name, body)| (name, (200, body))).collect();
    }

    pub(super) fn answer(&self, name: &str, status: u16, body: Value) {
        self.answers.lock().unwrap().insert(name.to_owned(), (status, body));
    }
}

fn serve(mut stream: &TcpStream, answers: &Answers) {
    for line in BufReader::new(stream).lines().map_while(Result::ok) {
        let Some((_, target)) = line.split_once(" /v2/") else { continue };
        let name = target.rsplit("?id=").next().unwrap().split(['?', '&', ' ']).next().unwrap();
        let answer = answers.lock().unwrap().get(name).cloned();
        let code = if name.starts_with("GK") { "NoSuchAccessKey" } else { "NoSuchBucket" };
        let (status, body) = answer.unwrap_or((404, json!({ "code": code })));
        if status != HANGS {
            let length = body.to_string().len();
            let _ = stream.write_all(
                format!("HTTP/1.1 {status} X\r\ncontent-length: {length}\r\n\r\n{body}").as_bytes(),
            );
        }
    }
}

fn key(at: usize) -> Credentials {
    Credentials::new(&format!("GK{at:024}"), &format!("{at:064}"))
}

fn key_info(at: usize, bucket: &str, may: bool) -> Value {
    json!({
        "accessKeyId": key(at).key_id, "secretAccessKey": key(at).secret, "name": "", "permissions": {},
        "buckets": [{ "id": bucket, "permissions": { "read": may, "write": may, "owner": false } }],
    })
}

fn client(cluster: &Cluster, at: usize) -> Client {
    cluster.client(0).with_key(&key(at)).in_bucket("mail")
}

#[test]
fn empty_lists_errors_and_partial_answers_raise_alarms_and_take_nothing_away() {
    let bucket = "a".repeat(64);
    let garage = FakeGarage::start(&bucket, 0..1);
    let cluster = following(1, garage.addr, "token");
    let id = key(0).key_id;
    wait_for_write(&client(&cluster, 0), 204);
    let mut partial = key_info(0, &bucket, true);
    partial.as_object_mut().unwrap().remove("buckets");
    for (name, status, body, alarm) in [
        (id.as_str(), 404, json!("a page of a proxy"), "status 404"),
        (&id, 500, json!({ "code": "InternalError" }), "status 500"),
        (&id, 200, partial, "incomplete"),
        ("ListBuckets", 200, json!([]), "lists no buckets"),
        ("ListKeys", 200, json!([]), "lists no keys"),
        (&id, 200, key_info(0, &bucket, true), "may still work here"),
    ] {
        garage.answer(name, status, body);
        wait_for_alarm(&cluster, alarm);
        client(&cluster, 0).get("p", "s").expect(200);
    }
    garage.hold(&bucket, 0..1);
    for finding in ["garage_late", "garage_failed"] {
        wait_for_text(&format!("finding=\"{finding}\",severity=\"warning\"}} 0"), || {
            cluster.admin(0).metrics()
        });
    }
}

#[test]
fn another_garage_at_the_address_sees_no_items_and_the_return_of_the_first_undoes_all() {
    let garage = FakeGarage::start(&"a".repeat(64), 0..1);
    let cluster = following(1, garage.addr, "token");
    wait_for_write(&client(&cluster, 0), 204);
    garage.hold(&"b".repeat(64), 1..2);
    wait_for_read(&client(&cluster, 0), 403);
    wait_for_read(&client(&cluster, 1), 404);
    garage.hold(&"a".repeat(64), 0..1);
    wait_for_read(&client(&cluster, 0), 200);
    wait_for_read(&client(&cluster, 1), 403);
}

#[test]
fn revocations_pass_a_thousand_keys_a_failing_list_and_more_hanging_calls_than_are_made_at_once() {
    let bucket = "a".repeat(64);
    let garage = FakeGarage::start(&bucket, 0..1000);
    let cluster = following(1, garage.addr, "token");
    let clients = [998, 999].map(|at| client(&cluster, at));
    clients.iter().for_each(|client| wait_for_write(client, 204));
    (0..5).for_each(|at| garage.answer(&key(at).key_id, HANGS, Value::Null));
    garage.answer("ListBuckets", 500, Value::Null);
    wait_for_alarm(&cluster, "status 500");
    garage.answer(&key(998).key_id, 200, key_info(998, &bucket, false));
    garage.answer(&key(999).key_id, 404, json!({ "code": "NoSuchAccessKey" }));
    clients.iter().for_each(|client| wait_for_read(client, 403));
    client(&cluster, 0).get("p", "s").expect(200);
}
