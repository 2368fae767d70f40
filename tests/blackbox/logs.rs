//! The log: what operators need, and nothing that is nobody's business.

use crate::harness::{Home, Node, Request};
use serde_json::Value;

#[test]
fn no_secret_and_no_value_is_ever_logged_not_even_when_everything_is() {
    let environment =
        [("TROUPE_LOG", "trace"), ("RUST_LOG", "trace"), ("TROUPE_RPC_SECRET", &"ab".repeat(32))];
    let node = Node::dev_in(Home::new(), &environment);
    let client = node.client();
    let value = "the-value-that-nobody-may-see";
    let written = client.write("pk", "sk", None, value);
    client.fill("pk", &["batched-value-that-nobody-may-see"]);
    client.get("pk", "missing").expect(404);
    client.delete("pk", "sk", Some(&written.token)).expect(204);
    let presigned = client.credentials.presign(client.request("GET", Some("pk"), &[("sort_key", "sk")]));
    client.exchange(&presigned).expect(200);
    let log = node.log();
    assert!(log.contains("started"), "{log}");
    let signature = presigned.query.rsplit("X-Amz-Signature=").next().unwrap();
    let base64 = crate::harness::base64(value);
    for secret in [&client.credentials.secret, value, base64.as_str(), &"ab".repeat(32), signature] {
        let line = log.lines().find(|line| line.contains(secret));
        assert_eq!(line, None);
    }
}

#[test]
fn a_slow_request_is_worth_a_line_and_a_patient_poll_is_not() {
    let node = Node::dev_in(Home::new(), &[("TROUPE_SLOW_REQUEST_MS", "0")]);
    let client = node.client();
    let written = client.write("slow-partition", "sk", None, "x");
    let log = node.log();
    assert!(log.lines().any(|line| line.contains("WARN") && line.contains("slow")), "{log}");
    let before = node.log().len();
    client.poll("slow-partition", "sk", &written.token, "1").expect(304);
    let log = node.log();
    assert!(!log[before..].contains("slow"), "{}", &log[before..]);
}

#[test]
fn a_partition_key_is_logged_on_request_and_cannot_forge_a_line() {
    let node =
        Node::dev_in(Home::new(), &[("TROUPE_SLOW_REQUEST_MS", "0"), ("TROUPE_LOG_PARTITION_KEYS", "true")]);
    node.client().put("ann\nERROR", "sk", None, "x").expect(204);
    assert!(node.log().contains(r#"partition="ann\nERROR""#), "{}", node.log());
}

fn lines_for_programs(node: &Node) -> Vec<Value> {
    node.log().lines().map(|line| serde_json::from_str(line).unwrap_or_else(|_| panic!("{line}"))).collect()
}

#[test]
fn the_log_for_programs_says_who_was_slow_and_where_the_time_went() {
    let node = Node::dev_in(Home::new(), &[("TROUPE_SLOW_REQUEST_MS", "0"), ("TROUPE_LOG_FORMAT", "json")]);
    let client = node.client();
    client.put("partition-of-nobody", "key-of-nobody", None, "value-of-nobody").expect(204);
    let lines = lines_for_programs(&node);
    let slow = lines.iter().find(|line| line["message"] == "slow request").unwrap();
    assert_eq!(
        (&slow["level"], &slow["call"], &slow["status"]),
        (&"warn".into(), &"InsertItem".into(), &204.into())
    );
    assert_eq!(slow["key"], client.credentials.key_id);
    assert_eq!(slow["bucket"], node.admin().bucket_id(&node.bucket));
    let ms = |name: &str| slow[name].as_u64().unwrap_or_else(|| panic!("{name} is not in {slow}"));
    assert!(ms("queue_ms") + ms("journal_ms") + ms("peers_ms") <= ms("ms") + 2, "{slow}");
    assert!(!node.log().contains("of-nobody"), "{}", node.log());
}

#[test]
fn of_many_refusals_one_is_logged_for_each_reason() {
    let node = Node::dev_in(Home::new(), &[("TROUPE_LOG_FORMAT", "json")]);
    let client = node.client();
    for _ in 0..50 {
        client.exchange(&Request::new("GET", "/bucket/pk", "sort_key=sk").with("host", "node")).expect(403);
        client.call(client.raw("GET", "/no-such-bucket/pk", "sort_key=sk")).expect(404);
        client.get("pk", "never written").expect(404);
    }
    let mut refused: Vec<Value> = lines_for_programs(&node);
    refused.retain(|line| line["message"] == "a request was refused");
    let codes: Vec<_> = refused.iter().map(|line| line["code"].as_str().unwrap()).collect();
    assert_eq!(codes, ["AccessDenied", "NoSuchBucket"]);
    assert_eq!(refused[1]["key"], client.credentials.key_id);
}
