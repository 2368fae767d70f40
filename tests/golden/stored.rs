//! Starts this build on the files that [`crate::record`] wrote. The tests do not depend on the
//! current date.

use crate::{check_kept, folders_with, read, text};
use serde_json::{Value, json};
use std::fs::{self, File};
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::time::UNIX_EPOCH;
use troupe_base::format::SUPPORTED;
use troupe_harness::{
    Client, Config, Home, Node, PROVISIONED, Ran, Response, binary, check_error, faketime,
    free_address, run, unconfigured, wait_for_status,
};
use troupe_store::Epoch;
use troupe_store::journalled::{Durability, StoreOptions};

/// Tombstones stay for centuries, and a node accepts signatures whatever its date is.
const TIMELESS: &str =
    "[troupe]\ntombstone_delay_seconds = 4000000000\nclock_skew_seconds_max = 4000000000";

/// The options with which a test opens a store itself.
pub(crate) const OPTIONS: StoreOptions = StoreOptions {
    map_size: 64 << 20,
    durability: Durability::Strict,
    journal_bytes_max: 1 << 20,
    fresh_epoch: Epoch(1),
    may_resume_epoch: false,
};

/// The values of each item with their expiries, sorted.
pub(crate) fn items(client: &Client) -> Value {
    let mut items = json!({});
    for row in client.index(&[]).expect(200).json()["partitionKeys"]
        .as_array()
        .unwrap()
    {
        let page = client
            .search(&json!([{ "partitionKey": row["pk"] }]))
            .expect(200)
            .json();
        for item in page[0]["items"].as_array().unwrap() {
            let values = item["v"].as_array().unwrap().iter().enumerate();
            let mut values: Vec<Value> = values
                .map(|(at, value)| json!([value, item["expires"][at]]))
                .collect();
            values.sort_by_key(Value::to_string);
            items[text(&row["pk"])][text(&item["sk"])] = values.into();
        }
    }
    items
}

pub(crate) fn post(client: &Client, pk: &str, keyword: &str, body: &str) -> Response {
    client.call(
        client
            .request("POST", Some(pk), &[(keyword, "")])
            .with_body(body),
    )
}

/// Runs `troupe -o json LINE` in the node's directory.
pub(crate) fn command(node: &Node, line: &str) -> Ran {
    let mut command = node.cli.command(&["-o", "json"]);
    command
        .args(line.split_whitespace())
        .current_dir(node.home.path());
    run(command)
}

pub(crate) fn succeed(node: &Node, line: &str) -> Value {
    let ran = command(node, line);
    assert!(ran.is_success(), "{line}: {ran:?}");
    ran.json()
}

/// Runs `k2v-cli LINE` with the node's directory as the user's home, and returns its output.
pub(crate) fn k2v_cli(node: &Node, line: &str) -> String {
    let mut command = unconfigured(&binary().with_file_name("k2v-cli"));
    command
        .args(line.split_whitespace())
        .args(["--endpoint", &format!("http://{}", node.addr)])
        .current_dir(node.home.path())
        .env("HOME", node.home.path())
        .env_remove("XDG_CONFIG_HOME");
    let ran = run(command);
    assert!(ran.is_success(), "{line}: {ran:?}");
    ran.text()
}

fn releases() -> Vec<PathBuf> {
    folders_with("files.tar.zst")
}

/// The files of a version as an upgrade finds them, and its answers.
pub(crate) fn unpack(version: &Path) -> (Home, Value) {
    println!("reading {}", version.display());
    let home = Home::new();
    let archive = zstd::Decoder::new(File::open(version.join("files.tar.zst")).unwrap()).unwrap();
    tar::Archive::new(archive).unpack(home.path()).unwrap();
    // The node would notice that its folder is a copy, and revoke all temporary credentials.
    let store = fs::metadata(home.path().join("meta/store")).unwrap();
    let created = store
        .created()
        .ok()
        .and_then(|time| time.duration_since(UNIX_EPOCH).ok());
    let identity: u128 = created.map_or(store.ino().into(), |time| time.as_nanos());
    home.write("meta/store-identity", &identity.to_string());
    (home, read(&version.join("answers.json")).parse().unwrap())
}

pub(crate) fn start(home: Home, environment: &[(String, String)]) -> Node {
    let config = Config::new(1).ending_with(TIMELESS);
    let mut node = Node::server_unawaited(home, &config, &[], environment);
    node.wait_until_it_responds();
    wait_for_status("the node serves", 200, || node.client().index(&[]));
    node
}

#[test]
fn a_killed_node_starts_with_all_its_data_and_its_clients_carry_on() {
    for version in releases() {
        let (home, answers) = unpack(&version);
        let admin = free_address();
        let node = start(
            home,
            &[("TROUPE_ADMIN__API_BIND_ADDR".to_owned(), admin.to_string())],
        );
        let token = text(&answers["adminToken"]);
        succeed(
            &node,
            &format!("json-api ListKeys --endpoint http://{admin} --admin-token {token}"),
        );
        let client = node.client();
        assert_eq!(items(&client), answers["items"]);
        check_kept("index", &answers["index"], &client.index(&[]).json());
        for (line, answer) in answers["settings"].as_object().unwrap() {
            check_kept(line, answer, &succeed(&node, line));
        }
        for (part, state) in answers["clients"].as_object().unwrap() {
            let pk = &format!("{part}/items");
            assert!(
                client.read(pk, "deleted").holds(&[None])
                    && client.read(pk, "expired").holds(&[None])
            );
            assert!(
                client
                    .read(&format!("{part}/tombstones"), "7")
                    .holds(&[None])
            );
            check_subscribers(&client, pk, state);
            let [valid, revoked] = users(&client, state);
            valid.get(pk, "plain").expect(200);
            check_error(&valid.get("other", "plain"), 403, "AccessDenied");
            check_error(&revoked.get(pk, "plain"), 403, "RevokedToken");
            assert!(
                client
                    .write(pk, "siblings", state["token"].as_str(), "one")
                    .holds(&[Some("one")])
            );
            client
                .call(
                    client
                        .put_request(pk, "plain", None, "new")
                        .with("if-match", text(&state["etag"])),
                )
                .expect(204);
        }
        succeed(&node, "bucket create new");
        succeed(&node, "upgrade finalize --yes");
        let status = succeed(&node, "upgrade status");
        assert_eq!(status["formatVersion"], SUPPORTED.newest.0);

        // Old and new records now share the journal. Then a clean stop brings both into the tree.
        let written = items(&client);
        let node = start(node.kill(), &[]);
        assert_eq!(items(&node.client()), written);
        assert_eq!(items(&start(node.stop(), &[]).client()), written);
    }
}

fn check_subscribers(client: &Client, pk: &str, state: &Value) {
    let changes = client
        .poll_range(pk, &json!({ "seenMarker": state["marker"] }))
        .expect(200)
        .json();
    let has = |sk: &str| {
        changes["items"]
            .as_array()
            .unwrap()
            .iter()
            .any(|item| item["sk"] == sk)
    };
    assert!(has("unseen") && !has("plain"), "{changes}");

    let list = json!([pk]).to_string();
    let events = client
        .watch(&[
            ("partitions", &list),
            ("last_event_id", text(&state["listEventId"])),
        ])
        .until("ready");
    assert!(events.contains(&format!("item {pk}/unseen")), "{events:?}");
    assert!(
        !events.iter().any(|event| event.starts_with("reset")),
        "{events:?}"
    );

    // The change log of a bucket ends with its process.
    let mut subscriber = client.watch(&[("last_event_id", text(&state["bucketEventId"]))]);
    assert_eq!(subscriber.until("ready")[0], "reset *");
}

/// The clients of the valid and of the revoked temporary credentials.
fn users(client: &Client, state: &Value) -> [Client; 2] {
    ["credentials", "revokedCredentials"].map(|name| {
        let mut user = client.clone();
        text(&state[name]["secret"]).clone_into(&mut user.credentials.secret);
        user.session_token = Some(text(&state[name]["sessionToken"]).to_owned());
        user
    })
}

/// Outcomes last for minutes, so the node's clock is set to the time of the recording.
#[test]
#[ignore = "needs libfaketime"]
fn a_repeated_request_gets_its_recorded_result_and_a_job_is_delivered() {
    let library = faketime().expect("libfaketime is installed");
    for version in releases() {
        let (home, answers) = unpack(&version);
        let time = jiff::Timestamp::from_second(answers["time"].as_i64().unwrap() + 10).unwrap();
        let time = time.strftime("@%F %T").to_string();
        let clock = [
            ("LD_PRELOAD", library.to_str().unwrap()),
            ("FAKETIME", time.as_str()),
            ("TZ", "UTC"),
            ("DONT_FAKE_MONOTONIC", "1"),
        ];
        let node = start(
            home,
            &clock.map(|(name, value)| (name.to_owned(), value.to_owned())),
        );
        for (part, state) in answers["clients"].as_object().unwrap() {
            let again = post(
                &node.client(),
                &format!("{part}/counter"),
                "transact",
                text(&state["request"]),
            );
            check_kept("outcome", &state["outcome"], &again.expect(200).json());
            let taken = post(
                &node.client(),
                &format!("{part}/jobs"),
                "take",
                r#"{"lease":30}"#,
            );
            check_kept(
                "take",
                &json!({ "items": [{ "name": "job", "attempts": 1 }] }),
                &taken.json(),
            );
        }
        node.stop();
    }
}

#[test]
fn a_node_starts_from_a_snapshot() {
    for version in releases() {
        let (files, answers) = unpack(&version);
        let home = Home::new();
        fs::rename(files.path().join("snapshot"), home.path().join("meta")).unwrap();
        assert_eq!(items(&start(home, &[]).client()), answers["backedUp"]);
    }
}

#[test]
fn an_export_is_imported_with_the_credentials_of_a_saved_profile() {
    for version in releases() {
        let (home, answers) = unpack(&version);
        fs::remove_dir_all(home.path().join("meta")).unwrap();
        let node = Node::server(home, &Config::new(1), PROVISIONED);
        k2v_cli(&node, "import export.jsonl --profile home");
        assert_eq!(items(&node.client()), answers["backedUp"]);
    }
}

#[test]
fn a_plain_and_an_encrypted_continuous_backup_are_restored_into_a_new_cluster() {
    for version in releases() {
        let (mut home, answers) = unpack(&version);
        for repository in ["plain", "continuous --identity identity"] {
            fs::remove_dir_all(home.path().join("meta")).unwrap();
            let node = Node::server(home, &Config::new(1), &["--single-node"]);
            let verified = succeed(&node, &format!("backup verify {repository}"));
            let time = text(&verified["newestIntact"]);
            succeed(
                &node,
                &format!("backup restore {repository} --at {time} --yes"),
            );
            assert_eq!(items(&node.client()), answers["backedUp"]);
            for line in ["bucket info tree", "key info tree --show-secret"] {
                let mut recorded = answers["settings"][line].clone();
                recorded.as_object_mut().unwrap().remove("created");
                check_kept(line, &recorded, &succeed(&node, line));
            }
            // A backup has no revocations, so another cluster trusts no earlier credentials.
            for user in users(&node.client(), &answers["clients"]["tree"]) {
                check_error(&user.get("tree/items", "plain"), 403, "RevokedToken");
            }
            home = node.kill();
        }
    }
}
