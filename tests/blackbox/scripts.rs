//! Tests the use of `troupe` in scripts: JSON output, output of only an id or a secret, and
//! arbitrary admin API calls.

use serde_json::{Value, json};
use troupe_harness::wait::TIMEOUT;
use troupe_harness::{Client, Credentials, Node, Ran, run_with_input, troupe};

/// A command whose configuration file is named after its words, with something on its standard
/// input.
fn run(node: &Node, arguments: &[&str], input: &str) -> Ran {
    let mut command = troupe();
    command.args(arguments).arg("--config").arg(&node.cli.file);
    run_with_input(command, input.as_bytes(), TIMEOUT)
}

#[track_caller]
fn succeed(node: &Node, arguments: &[&str]) -> String {
    let output = run(node, arguments, "");
    assert!(output.is_success(), "{arguments:?}: {}", output.err);
    output.text().trim_end().to_owned()
}

#[track_caller]
fn json_of(node: &Node, arguments: &[&str]) -> Value {
    serde_json::from_str(&succeed(node, arguments)).unwrap()
}

#[track_caller]
fn fail(node: &Node, arguments: &[&str], message: &str) {
    let output = run(node, arguments, "");
    let said = output.err;
    assert_eq!(output.code, 2, "{said}");
    assert!(said.contains(message), "{said}");
}

#[test]
fn any_call_of_the_admin_api_is_made_with_json() {
    let node = Node::dev();
    assert_eq!(
        json_of(&node, &["json-api", "GetClusterHealth"])["status"],
        "healthy"
    );
    let key = json_of(&node, &["json-api", "CreateKey", r#"{"name": "x"}"#]);
    let id = key["accessKeyId"].as_str().unwrap();
    let shown = json_of(
        &node,
        &[
            "json-api",
            "GetKeyInfo",
            &json!({ "id": id, "showSecretKey": true }).to_string(),
        ],
    );
    assert_eq!(shown, key);
    let renamed = run(
        &node,
        &["json-api", "UpdateKey", "-"],
        &json!({ "id": id, "name": "y" }).to_string(),
    )
    .json();
    assert_eq!(renamed["name"], "y");
    let worker = json_of(
        &node,
        &[
            "json-api",
            "GetWorkerInfo",
            r#"{"node": "self", "body": {"id": 1}}"#,
        ],
    );
    assert_eq!(worker["success"].as_object().unwrap().len(), 1, "{worker}");
    fail(
        &node,
        &["json-api", "GetClusterHelth"],
        "did you mean GetClusterHealth?",
    );
    fail(&node, &["json-api", "CreateKey", "{name: x}"], "not JSON");
    fail(
        &node,
        &["json-api", "ListKeys", r#"{"nmae": "x"}"#],
        "ListKeys does not take",
    );
}

#[test]
fn a_script_gets_json_or_bare_values() {
    let node = Node::dev();
    let bucket = succeed(&node, &["bucket", "create", "photos", "-q"]);
    assert_eq!(bucket.len(), 64, "{bucket}");
    let key = succeed(
        &node,
        &["-q", "key", "create", "app", "--expires-in", "30d"],
    );
    let credentials = Credentials::of(&key);
    let key_id = credentials.key_id.as_str();
    assert_eq!(
        succeed(
            &node,
            &["bucket", "allow", &bucket, "--write", "--key", key_id, "-q"]
        ),
        ""
    );
    Client::new(node.addr, credentials.clone(), "photos")
        .put("pk", "sk", None, "x")
        .expect(204);
    assert_eq!(
        json_of(&node, &["key", "info", "app", "-o", "json"])["buckets"][0]["id"],
        json!(bucket)
    );
    assert_eq!(
        json_of(&node, &["status", "-o", "json"])["health"]["status"],
        "healthy"
    );
    fail(&node, &["key", "delete", "app"], "add --yes");
    assert!(succeed(&node, &["key", "list", "-q"]).contains(key_id));
}

#[test]
fn completions_and_man_pages_know_every_command() {
    let node = Node::dev();
    assert!(succeed(&node, &["completions", "bash"]).contains("json-api"));
    let folder = node.home.path().join("man1");
    succeed(&node, &["man", folder.to_str().unwrap()]);
    let page = std::fs::read_to_string(folder.join("troupe-bucket-create.1")).unwrap();
    assert!(page.contains("Create a bucket"), "{page}");
}
