//! Tests every form of every call with every kind of credentials.
//!
//! Each row of the table lists the permissions that a call needs, and each column the permissions
//! that the credentials have. [`expected`] derives the expected result from both. A rejected call
//! must leave its item unchanged.

use crate::prefixes::{ANN, Tenants};
use crate::temporary_credentials::delegate;
use Need::{AnyRight, Nothing, OwnKey, Read, ReadAndWrite, Write};
use serde_json::{Value, json};
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;
use troupe_harness::admin::{OWNER, READ, WRITE};
use troupe_harness::events::Subscriber;
use troupe_harness::{
    Client, Connection, Credentials, Item, Request, Response, Signing, base64, now_ms, now_s,
    shared_node, unique,
};

/// The partition of all calls, within [`ANN`]. Its item `sk` is only read.
const PK: &str = "u/ann/a";

/// Stands for the sort key of the item that a call may change. Each cell has its own.
const CELL: &str = "CELL";

const TOKEN_HEADER: &str = "x-garage-causality-token";

/// A prefix that does not cover [`PK`].
const BOB: &str = "u/bob/";

/// What a call needs of its credentials.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Need {
    Nothing,
    Read,
    Write,
    ReadAndWrite,
    /// A right in any part of the bucket.
    AnyRight,
    /// The same, and the secret of the access key itself.
    OwnKey,
}

/// How much of a request its signature must cover.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Cover {
    /// A presigned URL, whose holder chooses the body.
    Url,
    /// A header that leaves the body unsigned. The signer has still chosen that body.
    Head,
    Body,
}

struct Row {
    /// Its name in the OpenAPI description.
    operation: &'static str,
    request: Request,
    need: Need,
    cover: Cover,
    /// Whether it changes its item if it is served.
    has_effect: bool,
}

impl Row {
    fn covering(self, cover: Cover) -> Row {
        Row { cover, ..self }
    }

    fn without_effect(self) -> Row {
        Row {
            has_effect: false,
            ..self
        }
    }

    /// Puts the item of a cell in the place of [`CELL`].
    fn aimed_at(mut self, sk: &str, item: &Item) -> Row {
        let request = &mut self.request;
        request.query = request.query.replace(CELL, sk);
        request.body = String::from_utf8_lossy(&request.body)
            .replace(CELL, sk)
            .into();
        request.replace(TOKEN_HEADER, |_| item.token.clone());
        self
    }
}

/// `old_token` is an outdated one of the item `sk`, so that a poll ends at once.
fn rows(client: &Client, old_token: &str) -> Vec<Row> {
    let sk = CELL;
    let row = |operation, need, request| Row {
        operation,
        request,
        need,
        cover: Cover::Url,
        has_effect: matches!(need, Write | ReadAndWrite),
    };
    let post = |pk, keyword, body: Value| {
        client
            .request("POST", pk, &[(keyword, "")])
            .with_body(body.to_string())
    };
    let read = |method| client.request(method, Some(PK), &[("sort_key", "sk")]);
    let put = || client.put_request(PK, sk, None, "2");
    let delete = || client.request("DELETE", Some(PK), &[("sort_key", sk)]);
    let batch = |item| {
        client
            .request("POST", None, &[])
            .with_body(json!([item]).to_string())
    };
    let take = |body| row("Take", ReadAndWrite, post(Some(PK), "take", body)).covering(Cover::Head);
    let entry = |need, entry| {
        row("Pipeline", need, client.pipeline_request(&[entry])).covering(Cover::Body)
    };

    let item = json!({ "pk": PK, "sk": sk, "v": "" });
    let range = json!({ "partitionKey": PK, "start": sk, "singleItem": true });
    let partitions = json!([PK]).to_string();
    let mut rows = vec![
        row(
            "ReadLimits",
            Nothing,
            client.raw("GET", "/.well-known/k2v-limits", ""),
        ),
        row("ReadItem", Read, read("GET")),
        row(
            "ReadItem",
            Read,
            client.poll_request(PK, "sk", old_token, "600"),
        ),
        row("HeadItem", Read, read("HEAD")),
        row(
            "ReadIndex",
            Read,
            client.request("GET", None, &[("prefix", PK)]),
        ),
        row("ReadBatch", Read, post(None, "search", json!([range]))),
        row(
            "PollRange",
            Read,
            client.poll_range_request(PK, &json!({ "prefix": "sk" })),
        ),
        row(
            "Watch",
            Read,
            client.watch_request(&[("partitions", &partitions)]),
        ),
        row("Watch", Read, client.watch_request(&[("prefix", PK)])),
        row(
            "WatchWithBody",
            Read,
            post(None, "watch", json!({ "partitions": [PK] })),
        ),
        row("InsertItem", Write, put()),
        row("InsertItem", ReadAndWrite, put().with("if-match", "*")),
        row("DeleteItem", Write, delete().with(TOKEN_HEADER, "")),
        row("DeleteItem", ReadAndWrite, delete().with("if-match", "*")),
        row("InsertBatch", Write, batch(item.clone())),
        row(
            "InsertBatch",
            ReadAndWrite,
            batch(json!({ "pk": PK, "sk": sk, "v": "", "if": "exists" })),
        )
        .covering(Cover::Head),
        row(
            "InsertBatchWithTokens",
            Write,
            post(None, "tokens", json!([item])),
        ),
        row("DeleteBatch", Write, post(None, "delete", json!([range]))),
        take(json!({ "start": sk, "singleItem": true })),
        take(json!({ "lease": 1 })).without_effect(),
        row(
            "Revoke",
            OwnKey,
            post(None, "revoke", json!({ "prefix": "nobody/" })),
        )
        .covering(Cover::Head),
        entry(Read, json!({ "pk": PK, "sk": "sk" })),
        // Its entry is refused for the empty key, so only the pipeline's own check shows.
        entry(AnyRight, json!({ "pk": "", "sk": "sk" })),
    ];

    for (need, mut operation) in [
        (Read, json!({ "get": true })),
        (Read, json!({ "if": "absent" })),
        (Write, json!({ "set": "" })),
        (Write, json!({ "delete": true })),
        (Write, json!({ "enqueue": "" })),
        (ReadAndWrite, json!({ "set": "", "if": "exists" })),
        (ReadAndWrite, json!({ "delete": true, "get": true })),
        (ReadAndWrite, json!({ "add": 1 })),
        (ReadAndWrite, json!({ "touch": true, "ttl": 3600 })),
    ] {
        operation["sk"] = sk.into();
        let body = json!({ "ops": [operation] });
        let lone = row("Transact", need, post(Some(PK), "transact", body.clone()));
        for mut row in [
            lone.covering(Cover::Head),
            entry(need, json!({ "pk": PK, "transact": body })),
        ] {
            // A job is an item of its own.
            row.has_effect &= operation.get("enqueue").is_none();
            rows.push(row);
        }
    }
    rows
}

/// What credentials have.
#[derive(Clone, Copy)]
enum Rights {
    /// Rights in the bucket, of which these cover [`PK`].
    Some { read: bool, write: bool },
    /// Every call gets a 403 with this code.
    Refused(&'static str),
}

const BOTH: Rights = Rights::Some {
    read: true,
    write: true,
};
const READS: Rights = Rights::Some {
    read: true,
    write: false,
};
const WRITES: Rights = Rights::Some {
    read: false,
    write: true,
};
const ELSEWHERE: Rights = Rights::Some {
    read: false,
    write: false,
};
const DENIED: Rights = Rights::Refused("AccessDenied");

struct Column {
    name: &'static str,
    rights: Rights,
    client: Client,
    /// `None` sends no signature.
    signing: Option<Signing>,
}

impl Column {
    fn new(name: &'static str, rights: Rights, client: Client) -> Column {
        let signing = Some(client.signing());
        Column {
            name,
            rights,
            client,
            signing,
        }
    }

    fn cover(&self) -> Cover {
        match &self.signing {
            Some(signing) if signing.covers_body => Cover::Body,
            Some(signing) if signing.presigned_for.is_none() => Cover::Head,
            Some(_) | None => Cover::Url,
        }
    }
}

#[derive(Debug, PartialEq, Eq)]
enum Decision {
    Served,
    /// The status and the error's code. The answer to a HEAD has no code.
    Refused(u16, Option<String>),
}

/// The rules of `docs/reference/k2v-api.md`. `None` where a request breaks two of them, so that
/// either refusal is right.
fn expected(row: &Row, column: &Column) -> Option<Decision> {
    let refused = |status, code: &str| {
        let code = (row.request.method != "HEAD").then(|| code.to_owned());
        Some(Decision::Refused(status, code))
    };
    let is_covered = column.cover() >= row.cover;

    let is_allowed = match (row.need, column.rights) {
        (Nothing, _) => true,
        (_, Rights::Refused(code)) => return refused(403, code),
        (Read, Rights::Some { read, .. }) => read,
        (Write, Rights::Some { write, .. }) => write,
        (ReadAndWrite, Rights::Some { read, write }) => read && write,
        (OwnKey, _) if !is_covered => return refused(403, "AccessDenied"),
        (OwnKey, _) => column.client.session_token.is_none(),
        (AnyRight, _) => true,
    };
    match (is_allowed, is_covered) {
        (true, true) => Some(Decision::Served),
        (true, false) => refused(400, "InvalidRequest"),
        (false, true) => refused(403, "AccessDenied"),
        (false, false) => None,
    }
}

fn send(row: &Row, column: &Column) -> Decision {
    let Column {
        client, signing, ..
    } = column;
    let request = match signing {
        Some(signing) => client.credentials.sign_as(row.request.clone(), signing),
        None => row.request.clone(),
    };

    // A watch that is served never ends.
    if row.operation.starts_with("Watch")
        && let Some(mut watch) =
            Subscriber::try_open(Connection::open(client.addr).unwrap(), &request)
    {
        watch.until("ready");
        return Decision::Served;
    }

    let answer = client.exchange(&request).settled();
    if row.operation != "Pipeline" || answer.status != 200 || row.need == AnyRight {
        return decision_of(&answer);
    }
    let entry = answer.entries().remove(0).expect("the entry is small");
    if entry.is_unapplied() {
        return send(row, column);
    }
    decision_of(&entry)
}

fn decision_of(answer: &Response) -> Decision {
    // A failed condition describes its item, as a read does.
    if matches!(answer.status, 200 | 204 | 412) {
        return Decision::Served;
    }
    let code =
        (!answer.body.is_empty()).then(|| answer.json()["code"].as_str().unwrap().to_owned());
    Decision::Refused(answer.status, code)
}

/// Checks all cells of these columns.
fn check(tenants: &Tenants<'_>, columns: &[Column]) {
    let master = &tenants.master;
    let old_token = master.read(PK, "sk").token;
    master.put(PK, "sk", Some(&old_token), "new").expect(204);
    let row_count = rows(master, "").len();

    let mut faults = Vec::new();
    for column in columns {
        // Each cell has an item of its own, which holds a number so that `add` applies.
        let sort_keys: Vec<_> = (0..row_count).map(|at| format!("cell-{at}")).collect();
        let before = reset(master, &sort_keys);

        let mut results = Vec::new();
        for (row, sk) in rows(&column.client, &old_token).into_iter().zip(&sort_keys) {
            let row = row.aimed_at(sk, &before[sk]);
            let decision = send(&row, column);
            results.push((sk, row, decision));
        }

        let after = cells(master);
        for (sk, row, decision) in results {
            let is_served = decision == Decision::Served;
            let expected = expected(&row, column);
            let is_right = expected
                .as_ref()
                .map_or(!is_served, |expected| *expected == decision);
            let is_changed = after.get(sk).map(|item| &item.token) != Some(&before[sk].token);
            if !is_right || is_changed != (is_served && row.has_effect) {
                let Request { method, body, .. } = &row.request;
                faults.push(format!(
                    "{}: {method} {} {}: {decision:?}, expected {expected:?}, item changed: {is_changed}",
                    column.name,
                    row.request.target(),
                    String::from_utf8_lossy(body),
                ));
            }
        }
    }
    assert!(faults.is_empty(), "{}", faults.join("\n"));
}

/// Gives each of these items the only value 1.
fn reset(master: &Client, sort_keys: &[String]) -> BTreeMap<String, Item> {
    let set = |sk| json!({ "sk": sk, "set": base64("1") });
    let body = json!({ "ops": sort_keys.iter().map(set).collect::<Value>() });
    master
        .alone(&json!({ "pk": PK, "transact": body }))
        .expect(200);
    cells(master)
}

fn cells(master: &Client) -> BTreeMap<String, Item> {
    let query = json!({ "partitionKey": PK, "prefix": "cell-" });
    master.list(&query).into_iter().collect()
}

/// A client with a new key that has these permissions on the whole bucket.
fn key_with(tenants: &Tenants<'_>, permissions: &[&str]) -> Client {
    let admin = tenants.node.admin();
    let key = admin.create_key(&unique("key"), &tenants.node.credentials.region);
    admin.allow(&tenants.id, &key, permissions);
    tenants.master.with_key(&key)
}

fn change_key(tenants: &Tenants<'_>, client: &Client, call: &str, body: &Value) {
    let id = [("id", client.credentials.key_id.as_str())];
    tenants.node.admin().post(call, &id, body).expect(200);
}

/// The unit tests of the gateway check that every call has an operation.
#[test]
fn every_operation_has_a_row() {
    let document: Value =
        serde_json::from_str(include_str!("../../docs/k2v-openapi.json")).unwrap();
    let paths = document["paths"].as_object().unwrap().values();
    let operations = paths.flat_map(|path| path.as_object().unwrap().values());
    let described: BTreeSet<_> = operations
        .filter_map(|it| it["operationId"].as_str())
        .collect();

    let nobody = Client::new(([127, 0, 0, 1], 0).into(), Credentials::new("", ""), "app");
    let listed: BTreeSet<_> = rows(&nobody, "").iter().map(|row| row.operation).collect();
    assert_eq!(listed, described);
}

#[test]
fn an_access_key_has_the_rights_that_it_was_given() {
    let node = shared_node();
    let tenants = Tenants::new(&node);
    let key = |permissions: &[&str]| key_with(&tenants, permissions);
    let split = |here, elsewhere| {
        let client = tenants.restricted(&[here], ANN);
        node.admin()
            .allow_prefix(&tenants.id, &client.credentials, &[elsewhere], BOB);
        client
    };

    let [deleted, expired, cancelled] = [(); 3].map(|()| key(&[READ, WRITE]));
    change_key(&tenants, &deleted, "/v2/DeleteKey", &Value::Null);
    change_key(
        &tenants,
        &expired,
        "/v2/UpdateKey",
        &json!({ "expiration": "2020-01-01T00:00:00Z" }),
    );
    node.admin()
        .deny(&tenants.id, &cancelled.credentials, &[WRITE]);
    let mut guesser = tenants.master.clone();
    guesser.credentials.secret = "0".repeat(64);

    check(
        &tenants,
        &[
            Column::new("read and write", BOTH, key(&[READ, WRITE])),
            Column::new("read", READS, key(&[READ])),
            Column::new("write", WRITES, key(&[WRITE])),
            Column::new("owner", DENIED, key(&[OWNER])),
            Column::new("no permission", DENIED, key(&[])),
            Column::new("write taken back", READS, cancelled),
            Column::new("this prefix", BOTH, tenants.restricted(&[READ, WRITE], ANN)),
            Column::new(
                "another prefix",
                ELSEWHERE,
                tenants.restricted(&[READ, WRITE], BOB),
            ),
            Column::new("reads here, writes elsewhere", READS, split(READ, WRITE)),
            Column::new("writes here, reads elsewhere", WRITES, split(WRITE, READ)),
            Column::new("deleted", DENIED, deleted),
            Column::new("expired", DENIED, expired),
            Column::new("wrong secret", DENIED, guesser),
        ],
    );
}

#[test]
fn temporary_credentials_have_the_rights_that_both_their_policy_and_their_key_have_now() {
    let node = shared_node();
    let tenants = Tenants::new(&node);
    let user = |policy| delegate(&tenants.master, &policy);
    let ann_of = |parent: &Client| delegate(parent, &json!({ "prefix": ANN }));
    let bobs_key = tenants.restricted(&[READ, WRITE], BOB);

    let other_bucket = node.admin().create_bucket(&unique("other"));
    node.admin()
        .allow(&other_bucket, &tenants.master.credentials, &[READ, WRITE]);
    let deleted = key_with(&tenants, &[READ, WRITE]);
    change_key(&tenants, &deleted, "/v2/DeleteKey", &Value::Null);
    let revoked = user(json!({ "prefix": "u/a", "issued": now_ms() }));
    tenants
        .master
        .revoke(&json!({ "prefix": "u/a" }))
        .expect(204);
    let signed_out = user(json!({ "prefix": ANN, "subject": "eve", "issued": now_ms() }));
    tenants
        .master
        .revoke(&json!({ "subject": "eve" }))
        .expect(204);

    check(
        &tenants,
        &[
            Column::new("all partitions", BOTH, user(json!({}))),
            Column::new("this prefix", BOTH, ann_of(&tenants.master)),
            Column::new("another prefix", ELSEWHERE, user(json!({ "prefix": BOB }))),
            Column::new(
                "read",
                READS,
                user(json!({ "prefix": ANN, "write": false })),
            ),
            Column::new(
                "write",
                WRITES,
                user(json!({ "bucket": tenants.id, "read": false })),
            ),
            Column::new(
                "subject",
                BOTH,
                user(json!({ "prefix": ANN, "subject": "ann" })),
            ),
            Column::new(
                "subject of another prefix",
                ELSEWHERE,
                user(json!({ "prefix": BOB, "subject": "ann" })),
            ),
            Column::new(
                "of a key that reads",
                READS,
                ann_of(&key_with(&tenants, &[READ])),
            ),
            Column::new(
                "of a key that writes",
                WRITES,
                ann_of(&key_with(&tenants, &[WRITE])),
            ),
            Column::new(
                "wider than their key",
                ELSEWHERE,
                delegate(&bobs_key, &json!({})),
            ),
            Column::new("beside their key", DENIED, ann_of(&bobs_key)),
            Column::new("of a deleted key", DENIED, ann_of(&deleted)),
            Column::new("of temporary credentials", DENIED, ann_of(&user(json!({})))),
            Column::new(
                "another bucket",
                DENIED,
                user(json!({ "bucket": other_bucket })),
            ),
            Column::new(
                "expired",
                Rights::Refused("ExpiredToken"),
                user(json!({ "expires": now_s() - 60 })),
            ),
            Column::new("revoked prefix", Rights::Refused("RevokedToken"), revoked),
            Column::new(
                "revoked subject",
                Rights::Refused("RevokedToken"),
                signed_out,
            ),
        ],
    );
}

#[test]
fn no_form_of_signature_gives_more_rights_and_an_open_body_gives_fewer() {
    let node = shared_node();
    let tenants = Tenants::new(&node);
    let master = &tenants.master;
    let reader = delegate(master, &json!({ "prefix": ANN, "write": false }));
    let column =
        |name, rights, client: &Client, presigned_for, covers_body, states_payload| Column {
            signing: Some(Signing {
                presigned_for,
                covers_body,
                states_payload,
                ..client.signing()
            }),
            ..Column::new(name, rights, client.clone())
        };
    let hour = Some(Duration::from_secs(3600));

    check(
        &tenants,
        &[
            Column {
                signing: None,
                ..Column::new("no signature", DENIED, master.clone())
            },
            column("unsigned payload", BOTH, master, None, false, true),
            column("unstated hash", BOTH, master, None, true, false),
            column(
                "unstated hash of a reader",
                READS,
                &reader,
                None,
                true,
                false,
            ),
            column("URL with a hash", BOTH, master, hour, true, true),
            column("open URL", BOTH, master, hour, false, true),
            column("open URL of a reader", READS, &reader, hour, false, true),
        ],
    );
}
