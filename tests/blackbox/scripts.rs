//! The commands in scripts: JSON, bare ids and secrets, any call of the admin API.

use serde_json::{Value, json};
use std::io::Write;
use std::path::{Path, PathBuf};
use std::process::{Output, Stdio};
use troupe_harness::{Client, Credentials, Node, troupe};

/// A command whose configuration file is named after its words, with something on its standard input.
fn run(file: &Path, arguments: &[&str], input: &str) -> Output {
    let mut command = troupe();
    command.args(arguments).arg("--config").arg(file);
    let piped = command.stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(Stdio::piped());
    let mut child = piped.spawn().unwrap();
    child.stdin.take().unwrap().write_all(input.as_bytes()).unwrap();
    child.wait_with_output().unwrap()
}

#[track_caller]
fn succeed(file: &Path, arguments: &[&str]) -> String {
    let output = run(file, arguments, "");
    assert!(output.status.success(), "{arguments:?}: {}", String::from_utf8_lossy(&output.stderr));
    String::from_utf8(output.stdout).unwrap().trim_end().to_owned()
}

#[track_caller]
fn json_of(file: &Path, arguments: &[&str]) -> Value {
    serde_json::from_str(&succeed(file, arguments)).unwrap()
}

#[track_caller]
fn fail(file: &Path, arguments: &[&str], message: &str) {
    let output = run(file, arguments, "");
    let said = String::from_utf8(output.stderr).unwrap();
    assert_eq!(output.status.code(), Some(2), "{said}");
    assert!(said.contains(message), "{said}");
}

fn dev() -> (Node, PathBuf) {
    let node = Node::dev();
    let file = node.home.path().join("node/troupe.toml");
    (node, file)
}

#[test]
fn any_call_of_the_admin_api_is_made_with_json() {
    let (_node, file) = dev();
    assert_eq!(json_of(&file, &["json-api", "GetClusterHealth"])["status"], "healthy");
    let key = json_of(&file, &["json-api", "CreateKey", r#"{"name": "x"}"#]);
    let id = key["accessKeyId"].as_str().unwrap();
    let shown =
        json_of(&file, &["json-api", "GetKeyInfo", &json!({ "id": id, "showSecretKey": true }).to_string()]);
    assert_eq!(shown, key);
    let renamed = run(&file, &["json-api", "UpdateKey", "-"], &json!({ "id": id, "name": "y" }).to_string());
    let renamed: Value = serde_json::from_slice(&renamed.stdout).unwrap();
    assert_eq!(renamed["name"], "y");
    let worker = json_of(&file, &["json-api", "GetWorkerInfo", r#"{"node": "self", "body": {"id": 1}}"#]);
    assert_eq!(worker["success"].as_object().unwrap().len(), 1, "{worker}");
    fail(&file, &["json-api", "GetClusterHelth"], "did you mean GetClusterHealth?");
    fail(&file, &["json-api", "CreateKey", "{name: x}"], "not JSON");
    fail(&file, &["json-api", "ListKeys", r#"{"nmae": "x"}"#], "ListKeys does not take");
}

#[test]
fn a_script_gets_json_or_bare_values() {
    let (node, file) = dev();
    let bucket = succeed(&file, &["bucket", "create", "photos", "-q"]);
    assert_eq!(bucket.len(), 64, "{bucket}");
    let key = succeed(&file, &["-q", "key", "create", "app", "--expires-in", "30d"]);
    let (key_id, secret) = key.split_once(':').unwrap();
    assert_eq!(succeed(&file, &["bucket", "allow", &bucket, "--write", "--key", key_id, "-q"]), "");
    let credentials =
        Credentials { key_id: key_id.to_owned(), secret: secret.to_owned(), region: "garage".to_owned() };
    Client::new(node.addr, credentials, "photos").put("pk", "sk", None, "x").expect(204);
    assert_eq!(json_of(&file, &["key", "info", "app", "-o", "json"])["buckets"][0]["id"], json!(bucket));
    assert_eq!(json_of(&file, &["status", "-o", "json"])["health"]["status"], "healthy");
    fail(&file, &["key", "delete", "app"], "add --yes");
    assert!(succeed(&file, &["key", "list", "-q"]).contains(key_id));
}

#[test]
fn completions_and_man_pages_know_every_command() {
    let (node, file) = dev();
    assert!(succeed(&file, &["completions", "bash"]).contains("json-api"));
    let folder = node.home.path().join("man1");
    succeed(&file, &["man", folder.to_str().unwrap()]);
    let page = std::fs::read_to_string(folder.join("troupe-bucket-create.1")).unwrap();
    assert!(page.contains("Create a bucket"), "{page}");
}
