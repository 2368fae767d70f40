//! Tests nodes that follow a fake Garage server, whose responses the test controls.

use super::follow::{following, wait_for_alarm, wait_for_read, wait_for_write};
use serde_json::{Value, json};
use std::collections::BTreeMap;
use std::io::{BufRead, BufReader, Write};
use std::net::{SocketAddr, TcpListener, TcpStream};
use std::sync::{Arc, Mutex};
use std::thread;
use troupe_garage::limits::BODY_BYTES_MAX;
use troupe_harness::{BUCKET, Client, Cluster, Credentials, Home, wait_for_text, wait_until};

/// The status of a call that is never answered.
const HANGS: u16 = 0;

/// Where Garage cuts a list that has no `limit`.
const LIST_LENGTH_MAX: usize = 10_000;

#[derive(Clone, Copy, Default)]
pub(super) enum Paging {
    /// As before Garage 2.5: the parameters are ignored.
    #[default]
    None,
    Honest,
    /// Each page is full, with ids that are new.
    Endless,
    /// The second page is never answered.
    Hanging,
}

#[derive(Default)]
struct Script {
    /// Statuses and bodies by the call's name, or by the `id` in its query.
    answers: BTreeMap<String, (u16, Value)>,
    paging: Paging,
    /// How often each name or id was asked for.
    calls: BTreeMap<String, usize>,
}

pub(super) struct FakeGarage {
    pub(super) addr: SocketAddr,
    script: Arc<Mutex<Script>>,
}

impl FakeGarage {
    pub(super) fn start(bucket: &str, keys: std::ops::Range<usize>) -> FakeGarage {
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let garage = FakeGarage {
            addr: listener.local_addr().unwrap(),
            script: Arc::default(),
        };
        garage.hold(bucket, keys);
        let script = Arc::downgrade(&garage.script);
        thread::spawn(move || {
            while let (Ok((stream, _)), Some(script)) = (listener.accept(), script.upgrade()) {
                thread::spawn(move || serve(&stream, &script));
            }
        });
        garage
    }

    /// Becomes an honest Garage whose keys may use its one bucket, `mail`.
    fn hold(&self, bucket: &str, keys: std::ops::Range<usize>) {
        let lists = [
            (bucket.to_owned(), bucket_info(bucket, keys.clone())),
            (
                "ListKeys".to_owned(),
                keys.clone().map(|at| entry(&key(at).key_id)).collect(),
            ),
            (
                "ListBuckets".to_owned(),
                json!([{ "id": bucket, "globalAliases": ["mail"], "localAliases": [] }]),
            ),
        ];
        let answers = keys
            .map(|at| (key(at).key_id, key_info(at, bucket, true)))
            .chain(lists);
        self.script.lock().unwrap().answers =
            answers.map(|(name, body)| (name, (200, body))).collect();
    }

    pub(super) fn answer(&self, name: &str, status: u16, body: Value) {
        self.script
            .lock()
            .unwrap()
            .answers
            .insert(name.to_owned(), (status, body));
    }

    pub(super) fn page(&self, paging: Paging) {
        self.script.lock().unwrap().paging = paging;
    }

    /// Puts entries before those of a list, so that the first page holds nothing else. They exist
    /// only in the list.
    pub(super) fn fill_first_page(&self, list: &str) {
        let prefix = if list == "ListKeys" { "GK-" } else { "-" };
        let fillers = (0..LIST_LENGTH_MAX).map(|at| entry(&format!("{prefix}{at:05}")));
        let mut script = self.script.lock().unwrap();
        let (_, entries) = script.answers.get_mut(list).unwrap();
        *entries = fillers.chain(entries.as_array().unwrap().clone()).collect();
    }

    fn calls(&self, name: &str) -> usize {
        self.script
            .lock()
            .unwrap()
            .calls
            .get(name)
            .copied()
            .unwrap_or(0)
    }
}

impl Script {
    fn answer(&mut self, target: &str) -> (u16, String) {
        let mut parts = target.split(['?', '&']);
        let call = parts.next().unwrap();
        let query: BTreeMap<_, _> = parts.filter_map(|pair| pair.split_once('=')).collect();
        let name = query.get("id").copied().unwrap_or(call);
        *self.calls.entry(name.to_owned()).or_default() += 1;
        let code = if name.starts_with("GK") {
            "NoSuchAccessKey"
        } else {
            "NoSuchBucket"
        };
        let entries = match self.answers.get(name) {
            Some((200, Value::Array(entries))) => entries.iter(),
            Some((status, body)) => return (*status, body.to_string()),
            None => return (404, json!({ "code": code }).to_string()),
        };
        let limit: usize = query["limit"].parse().unwrap();
        let offset = query.get("offset").copied();
        let page: Value = match self.paging {
            Paging::None => entries.take(LIST_LENGTH_MAX).cloned().collect(),
            Paging::Hanging if offset.is_some() => return (HANGS, String::new()),
            Paging::Honest | Paging::Hanging => {
                let is_due = |entry: &&Value| {
                    entry["id"].as_str().or(entry["accessKeyId"].as_str()) >= offset
                };
                entries.filter(is_due).take(limit).cloned().collect()
            }
            Paging::Endless => {
                let first = offset.map_or(0, |id| id.parse().unwrap());
                return (200, heavy_page(first..first + limit));
            }
        };
        (200, page.to_string())
    }
}

/// A page of a quarter of what a list may take. It is made as text and filled with spaces: without
/// optimisation, so much JSON would take a busy machine longer than the import waits for a page.
fn heavy_page(ids: std::ops::Range<usize>) -> String {
    let template = entry("ID").to_string();
    let (before, after) = template.split_once("ID").unwrap();
    let entries: Vec<String> = ids.map(|id| format!("{before}{id:09}{after}")).collect();
    format!("[{}]{}", entries.join(","), " ".repeat(BODY_BYTES_MAX / 4))
}

fn serve(mut stream: &TcpStream, script: &Mutex<Script>) {
    for line in BufReader::new(stream).lines().map_while(Result::ok) {
        let Some((_, target)) = line.split_once(" /v2/") else {
            continue;
        };
        let (status, body) = script
            .lock()
            .unwrap()
            .answer(target.split(' ').next().unwrap());
        if status != HANGS {
            let head = format!(
                "HTTP/1.1 {status} X\r\ncontent-length: {}\r\n\r\n",
                body.len()
            );
            let _ = stream.write_all((head + &body).as_bytes());
        }
    }
}

/// It fits the lists of keys and of buckets.
pub(super) fn entry(id: &str) -> Value {
    json!({ "id": id, "name": "", "globalAliases": [], "localAliases": [] })
}

fn bucket_info(bucket: &str, keys: std::ops::Range<usize>) -> Value {
    let all = json!({ "read": true, "write": true, "owner": false });
    let grants = keys.map(|at| json!({ "accessKeyId": key(at).key_id, "permissions": all }));
    json!({ "id": bucket, "keys": grants.collect::<Value>() })
}

pub(super) fn key(at: usize) -> Credentials {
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
    for finding in ["garage_lagging", "garage_failed"] {
        wait_for_text(
            &format!("alarm=\"{finding}\",severity=\"warning\"}} 0"),
            || cluster.admin(0).metrics(),
        );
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
    clients
        .iter()
        .for_each(|client| wait_for_write(client, 204));
    (0..5).for_each(|at| garage.answer(&key(at).key_id, HANGS, Value::Null));
    garage.answer("ListBuckets", 500, Value::Null);
    wait_for_alarm(&cluster, "status 500");
    garage.answer(&key(998).key_id, 200, key_info(998, &bucket, false));
    garage.answer(&key(999).key_id, 404, json!({ "code": "NoSuchAccessKey" }));
    clients.iter().for_each(|client| wait_for_read(client, 403));
    client(&cluster, 0).get("p", "s").expect(200);
}

/// Returns once a round has begun and ended.
fn wait_for_a_round(garage: &FakeGarage) {
    let due = garage.calls("ListBuckets") + 2;
    wait_until("a round", || {
        if garage.calls("ListBuckets") >= due {
            Ok(())
        } else {
            Err("none".to_owned())
        }
    });
}

#[test]
fn what_lies_behind_the_end_of_a_list_keeps_working_and_can_be_revoked() {
    let bucket = "a".repeat(64);
    let garage = FakeGarage::start(&bucket, 0..3);
    let cluster = following(1, garage.addr, "token");
    (0..3).for_each(|at| wait_for_write(&client(&cluster, at), 204));
    garage.fill_first_page("ListKeys");
    garage.fill_first_page("ListBuckets");
    for (paging, alarm, revoked) in [
        (Paging::None, "is cut", 1),
        (Paging::Hanging, "cannot be reached", 2),
    ] {
        garage.page(paging);
        wait_for_alarm(&cluster, alarm);
        garage.answer(
            &key(revoked).key_id,
            404,
            json!({ "code": "NoSuchAccessKey" }),
        );
        wait_for_read(&client(&cluster, revoked), 403);
        client(&cluster, 0).get("p", "s").expect(200);
    }
}

#[test]
fn a_follower_finds_a_bucket_on_the_second_page() {
    let garage = FakeGarage::start(&"a".repeat(64), 0..1);
    garage.fill_first_page("ListBuckets");
    garage.page(Paging::Honest);
    wait_for_write(&client(&following(1, garage.addr, "token"), 0), 204);
}

#[test]
fn either_list_with_grants_saves_the_calls_for_each_bucket_and_brings_denials() {
    let bucket = "a".repeat(64);
    let keys_info = |granted: usize| {
        let without_secret = |at| {
            let mut info = key_info(at, &bucket, at < granted);
            info["secretAccessKey"] = Value::Null;
            info
        };
        (0..3).map(without_secret).collect::<Value>()
    };
    let buckets_info = |granted| json!([bucket_info(&bucket, 0..granted)]);
    for (list, before, after) in [
        ("ListKeysInfo", keys_info(3), keys_info(2)),
        ("ListBucketsInfo", buckets_info(3), buckets_info(2)),
    ] {
        let garage = FakeGarage::start(&bucket, 0..3);
        garage.answer("ListKeysInfo", 403, json!({ "code": "AccessDenied" }));
        garage.answer(list, 200, before);
        let cluster = following(1, garage.addr, "token");
        wait_for_write(&client(&cluster, 2), 204);
        let calls = garage.calls(&bucket);
        garage.answer(&key(2).key_id, 500, Value::Null);
        garage.answer(list, 200, after);
        wait_for_read(&client(&cluster, 2), 403);
        client(&cluster, 0).get("p", "s").expect(200);
        assert_eq!(garage.calls(&bucket), calls, "{list}");
    }
}

#[test]
fn a_key_that_the_list_with_grants_omits_keeps_its_grants() {
    let bucket = "a".repeat(64);
    let garage = FakeGarage::start(&bucket, 0..2);
    garage.answer("ListKeysInfo", 200, json!([key_info(0, &bucket, true)]));
    let cluster = following(1, garage.addr, "token");
    wait_for_write(&client(&cluster, 1), 204);
    wait_for_a_round(&garage);
    client(&cluster, 1).get("p", "s").expect(200);
    assert!(!cluster.node(0).log().contains("deny key"));
    garage.answer(&key(1).key_id, 200, key_info(1, &bucket, false));
    wait_for_read(&client(&cluster, 1), 403);
}

#[test]
fn a_garage_without_the_lists_with_grants_is_not_asked_for_them_in_each_round() {
    let garage = FakeGarage::start(&"a".repeat(64), 0..1);
    let _cluster = following(1, garage.addr, "token");
    wait_for_a_round(&garage);
    wait_for_a_round(&garage);
    assert!((1..garage.calls("ListKeys") - 1).contains(&garage.calls("ListKeysInfo")));
}

#[test]
fn a_server_that_lists_the_id_of_an_own_bucket_does_not_gain_it() {
    let garage = FakeGarage::start(&"a".repeat(64), 0..0);
    let cluster = following(1, garage.addr, "token");
    cluster.client(0).put("p", "s", None, "private").expect(204);
    let own = cluster.admin(0).bucket_id(BUCKET);
    garage.hold(&own, 0..1);
    wait_for_alarm(&cluster, "created in Troupe");
    wait_for_text("import key", || cluster.node(0).log());
    wait_for_a_round(&garage);
    for name in [own.as_str(), BUCKET, "mail"] {
        client(&cluster, 0)
            .in_bucket(name)
            .get("p", "s")
            .expect(403);
    }
    cluster.client(0).get("p", "s").expect(200);
}

#[test]
fn a_server_that_lists_the_id_of_an_own_bucket_before_its_restore_does_not_get_its_items() {
    let home = Home::new();
    let repository = home.path().join("backups").display().to_string();
    let old = Cluster::start(1);
    let id = old.admin(0).create_bucket("notes");
    old.admin(0).allow(&id, &old.credentials, &["write"]);
    old.client(0)
        .in_bucket("notes")
        .put("p", "s", None, "private")
        .expect(204);
    old.command(0, &["backup", "create", &repository]);
    drop(old);

    let garage = FakeGarage::start(&id, 0..1);
    let new = following(1, garage.addr, "token");
    wait_for_read(&client(&new, 0), 404);
    let restore = [
        "backup",
        "restore",
        &repository,
        "--bucket",
        "notes",
        "--yes",
    ];
    let refused = new.try_command(0, &restore);
    assert!(
        !refused.is_success() && refused.err.contains("Garage manages"),
        "{refused:?}"
    );
    new.command(0, &[&restore[..], &["--into", "notes"]].concat());
    client(&new, 0).get("p", "s").expect(404);
}
