//! Makes a node write every kind of row, and records the node's files and responses.
//!
//! The same items are written twice. The items whose partition keys begin with `tree/` are in LMDB,
//! the snapshot and the backups. The items under `journal/` are only in the journal. All expiry
//! times are far in the past or centuries in the future.

use crate::stored::{self, items};
use serde_json::{Value, json};
use std::fs;
use std::ops::Bound;
use std::path::Path;
use troupe_base::limits::DELETED_RUN_ROWS_MIN;
use troupe_harness::home::find;
use troupe_harness::{
    BUCKET, Client, Config, Credentials, Home, Node, PROVISIONED, base64, now_s, wait_until,
};
use troupe_store::journalled::NodeStore;
use troupe_store::rows::{Keyspace, RowView};
use troupe_store::tree::Tree;

const RECIPIENT: &str = "age1vtqq9lm7s7s72un8c632p9zev6zkl6vdan53ttavsfjjxu5qw5mqvpj2gf";
const IDENTITY: &str = "AGE-SECRET-KEY-1UMK4CE9KMA8G4X8GA7ZT7QUJ6T4C9KZWWJFTFQYXMSNVFCESPEYQCTKYGJ";
const AUTH_KEY: &str = "93a575a589accf85580b13b658d3e738ef09bf4606649ccb83ebe08077342ff2e6b1931a";

const YEAR_2001_S: u64 = 978_307_200;
const YEAR_3000_S: u64 = 32_503_680_000;

/// The archive and the content of `answers.json`.
pub(crate) fn files_and_answers() -> (Vec<u8>, Value) {
    let home = Home::new();
    home.write("identity", IDENTITY);
    let repository = home.path().join("continuous");
    let backup = format!(
        "[backup]\nrepository = {repository:?}\nrecipient = {RECIPIENT:?}\nauth_key = {AUTH_KEY:?}\ninterval = \"1s\""
    );
    let node = Node::server(home, &Config::new(1).ending_with(&backup), PROVISIONED);
    configure(&node, "tree");
    // What follows the first backup is shipped as changes.
    wait_until_shipped(&node);
    write_items(&node.client(), "tree");
    let tree = client_state(&node.client(), "tree");
    wait_until_shipped(&node);
    stored::succeed(&node, "backup create plain --plaintext-secrets");
    let snapshot = node.cli.run(&["meta", "snapshot", "-q"]);
    fs::rename(snapshot.trim(), node.home.path().join("snapshot")).unwrap();
    let admin_token = stored::succeed(&node, "admin-token create script --scope ListKeys");
    let backed_up = items(&node.client());
    let Credentials { key_id, secret, .. } = &node.credentials;
    let key = format!("--key-id {key_id} --secret {secret} --bucket {BUCKET}");
    stored::k2v_cli(&node, &format!("profile add home {key}"));
    stored::k2v_cli(&node, "export --file export.jsonl");

    let node = Node::server(node.stop(), &Config::new(1), &[]);
    configure(&node, "journal");
    write_items(&node.client(), "journal");
    let journal = client_state(&node.client(), "journal");
    let answers = json!({
        "time": now_s(),
        "adminToken": admin_token["secretToken"],
        "backedUp": backed_up,
        "items": items(&node.client()),
        "index": node.client().index(&[]).expect(200).json(),
        "settings": settings(&node),
        "clients": { "tree": tree, "journal": journal },
    });
    let home = node.kill();
    let archive = pack(home.path());
    check_coverage(&home.path().join("meta"));
    (archive, answers)
}

fn wait_until_shipped(node: &Node) {
    let line = format!(
        "backup restore continuous --identity identity --bucket {BUCKET} --mode exact --dry-run"
    );
    wait_until("the backup equals the bucket", || {
        match stored::command(node, &line) {
            ran if ran.is_success()
                && ["added", "changed", "deleted"]
                    .iter()
                    .all(|count| ran.json()["buckets"][0][count] == 0) =>
            {
                Ok(())
            }
            ran => Err(format!("{ran:?}")),
        }
    });
}

fn configure(node: &Node, part: &str) {
    let lines = format!(
        "bucket create {part}
         bucket set-quotas {part} --max-size 1G --max-objects 1000
         key import imported-{part} the-secret-of-an-imported-key -n {part} --yes
         key set {part} --expires-at 3000-01-01T00:00:00Z --requests-per-second 500 --stored-bytes 1M
         bucket allow {part} --key {part} --read --write --prefix u/
         bucket alias {part} local-name --local {part}
         admin-token create {part} --scope ListBuckets --expires-at 3000-01-01T00:00:00Z
         bucket create deleted-{part}
         bucket delete deleted-{part} --yes
         key create deleted-{part}
         key delete deleted-{part} --yes
         layout assign {} --zone {part} --capacity 1G --tag staged
         worker set anti-entropy-bytes-per-second 5M",
        node.cli.node_id()
    );
    for line in lines.lines() {
        stored::succeed(node, line);
    }
    let rules = json!([{ "AllowedOrigin": ["https://app.example"], "AllowedMethod": ["GET"], "MaxAgeSeconds": 60 }]);
    node.admin().set_cors(&node.admin().bucket_id(part), &rules);
}

/// The answers of commands that show the control plane.
fn settings(node: &Node) -> Value {
    let lines = [
        "bucket info tree",
        "bucket info journal",
        "key info tree --show-secret",
        "key info journal --show-secret",
        "key list",
        "admin-token list",
        "json-api ListBuckets",
        "json-api GetClusterLayout",
        "worker get anti-entropy-bytes-per-second",
    ];
    lines
        .into_iter()
        .map(|line| (line, stored::succeed(node, line)))
        .collect()
}

fn write_items(client: &Client, part: &str) {
    let pk = &format!("{part}/items");
    client.fill(
        pk,
        &[
            "plain",
            "siblings",
            "deleted",
            "beside a tombstone",
            "large",
            "ключ/../🔑",
        ],
    );
    client
        .delete(pk, "deleted", Some(&client.read(pk, "deleted").token))
        .expect(204);
    let more = json!([
        { "pk": pk, "sk": "empty", "v": "" },
        { "pk": pk, "sk": "siblings", "v": base64([0, 255]) },
        { "pk": pk, "sk": "beside a tombstone", "v": null },
        { "pk": pk, "sk": "large", "v": base64("0123456789".repeat(500)) },
        { "pk": pk, "sk": "expiring", "v": base64("later"), "expires": YEAR_3000_S as f64 + 0.25 },
        { "pk": pk, "sk": "expired", "v": base64("earlier"), "expires": YEAR_2001_S },
    ]);
    client.insert_batch(&more).expect(204);
    let job = json!({ "ops": [{ "sk": "job", "enqueue": base64("work") }] });
    stored::post(
        client,
        &format!("{part}/jobs"),
        "transact",
        &job.to_string(),
    )
    .expect(200);

    let pk = format!("{part}/tombstones");
    let run =
        (0..2 * DELETED_RUN_ROWS_MIN).map(|at| json!({ "pk": pk, "sk": at.to_string(), "v": "" }));
    client.insert_batch(&run.collect()).expect(204);
    client
        .delete_batch(&json!([{ "partitionKey": pk }]))
        .expect(200);
}

/// What a client keeps across an upgrade. One write follows its marker and its event ids.
fn client_state(client: &Client, part: &str) -> Value {
    let pk = &format!("{part}/items");
    let event_id = |query: &[(&str, &str)]| {
        let mut subscriber = client.watch(query);
        subscriber.until("ready");
        subscriber.last_id.unwrap()
    };
    let credentials = |prefix: &str| {
        let policy = json!({
            "bucket": BUCKET, "prefix": prefix, "read": true, "issued": YEAR_2001_S * 1000, "expires": YEAR_3000_S,
            "requestsPerSecond": 1000, "bytesPerSecond": 1_000_000, "storedBytes": 1_000_000,
        });
        let user = client.delegated(&policy);
        json!({ "secret": user.credentials.secret, "sessionToken": user.session_token })
    };
    let id = format!("{}000-{}", now_s(), "ab".repeat(12));
    let request = json!({ "id": id, "ops": [{ "sk": "sum", "add": 1 }] }).to_string();
    let state = json!({
        "token": client.read(pk, "siblings").token,
        "etag": client.get(pk, "plain").etag(),
        "marker": client.poll_range(pk, &json!({})).expect(200).json()["seenMarker"],
        "listEventId": event_id(&[("partitions", &json!([pk]).to_string())]),
        "bucketEventId": event_id(&[]),
        "credentials": credentials(pk),
        "revokedCredentials": credentials(part),
        "request": request,
        "outcome": stored::post(client, &format!("{part}/counter"), "transact", &request).expect(200).json(),
    });
    client.revoke(&json!({ "prefix": part })).expect(204);
    client.fill(pk, &["unseen"]);
    state
}

fn pack(home: &Path) -> Vec<u8> {
    // These belong to one process or one machine.
    for name in ["admin.sock", "lock.mdb", "troupe.toml", "stderr.log"] {
        while let Some(file) = find(home, name) {
            fs::remove_file(file).unwrap();
        }
    }
    let mut archive = tar::Builder::new(zstd::Encoder::new(Vec::new(), 15).unwrap());
    archive.append_dir_all(".", home).unwrap();
    archive.into_inner().unwrap().finish().unwrap()
}

fn check_coverage(meta: &Path) {
    let data_file = find(meta, "data.mdb").unwrap();
    let is_applied =
        memchr::memmem::find(&fs::read(data_file).unwrap(), b"imported-journal").is_some();
    assert!(
        !is_applied,
        "a checkpoint has emptied the journal: try again on an idle machine"
    );
    let store = NodeStore::open_in(meta, &stored::OPTIONS).unwrap();
    let view = store.tree().view().unwrap();
    for keyspace in Keyspace::ALL {
        let mut rows = view
            .range(keyspace, (Bound::Unbounded, Bound::Unbounded), false)
            .unwrap();
        assert!(
            rows.next().is_some(),
            "{keyspace:?} has no row: add one in `write_items`"
        );
    }
}
