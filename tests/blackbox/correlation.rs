//! Tests that an operator can match a response to its request in the logs, and find the user who
//! sent the request.

use crate::temporary_credentials::delegate;
use serde_json::{Value, json};
use std::collections::BTreeSet;
use troupe_harness::{Home, Node, Request, Response, wait_until};

const TRACEPARENT: &str = "00-4bf92f3577b34da6a3ce929d0e0e4736-00f067aa0ba902b7-01";

fn id_of(answer: &Response) -> String {
    answer
        .header("x-amz-request-id")
        .unwrap_or_else(|| panic!("{answer}"))
        .to_owned()
}

fn line_with(text: &str, id: &str) -> String {
    text.lines()
        .find(|line| line.contains(id))
        .unwrap_or_else(|| panic!("{id} is not in {text}"))
        .to_owned()
}

fn logged(node: &Node, id: &str) -> String {
    let has_it = || {
        if node.log().contains(id) {
            Ok(())
        } else {
            Err(node.log())
        }
    };
    wait_until("the log has the id", has_it);
    line_with(&node.log(), id)
}

#[test]
fn every_kind_of_answer_has_an_id_of_its_own_which_the_client_cannot_choose() {
    let node = Node::dev();
    let client = node.client();
    let chosen = "0123456789abcdef";
    let put = || client.put_request("pk", "sk", None, "x");
    let answers = [
        client
            .call(put().with("x-amz-request-id", chosen))
            .expect(204),
        client.get("pk", "sk").expect(200),
        client
            .exchange(&client.raw("OPTIONS", "/bucket", ""))
            .expect(400),
        client
            .exchange(&put().with("expect", "100-continue"))
            .expect(403),
        node.admin().get("/health", &[]),
        node.admin().get("/no/such/call", &[]),
    ];
    let ids: BTreeSet<String> = answers.iter().map(id_of).collect();
    assert_eq!(ids.len(), answers.len());
    assert!(
        ids.iter().all(|id| id.len() == 16 && id != chosen),
        "{ids:?}"
    );
}

#[test]
fn warnings_and_audit_lines_carry_the_id_and_a_valid_traceparent() {
    let node = Node::dev_in(Home::new(), &[("TROUPE_LOG_FORMAT", "json")]);
    let client = node.client();
    let line = |id: &str| serde_json::from_str::<Value>(&logged(&node, id)).unwrap();
    let refused = |request: Request| line(&id_of(&client.exchange(&request).expect(400)));
    let invalid = || client.sign(client.put_request("pk", "", None, "x"));
    assert_eq!(
        refused(invalid().with("traceparent", TRACEPARENT))["traceparent"],
        TRACEPARENT
    );
    assert_eq!(
        refused(invalid().with("traceparent", "00 key=forged"))["traceparent"],
        Value::Null
    );

    let shown = node.cli.fail(&["bucket", "create", &node.bucket]).err;
    let id = &shown
        .split_once("(request ")
        .unwrap_or_else(|| panic!("{shown}"))
        .1[..16];
    assert_eq!(
        (&line(id)["request"], &line(id)["action"]),
        (&json!(id), &json!("CreateBucket"))
    );
}

#[test]
fn the_error_that_ends_a_stream_names_its_request_and_is_logged() {
    let node = Node::dev();
    let ann = delegate(&node.client(), &json!({ "prefix": "u/ann/" }));
    let mut subscriber = ann.watch(&[("prefix", "u/ann/")]);
    subscriber.until("ready");
    node.client()
        .revoke(&json!({ "prefix": "u/ann/" }))
        .expect(204);
    let error = std::iter::from_fn(|| subscriber.next_event())
        .last()
        .unwrap();
    let line = logged(&node, error["requestId"].as_str().unwrap());
    assert!(
        line.contains("code=RevokedToken") && line.contains(r#"prefix="u/ann/""#),
        "{line}"
    );
}

#[test]
fn a_user_who_floods_is_named_safely_in_every_view_and_hides_no_other() {
    let node = Node::dev();
    let prefix = "eve\n\u{1b}\"";
    let escaped = r#""eve\n\u{1b}\"""#;
    let eve = delegate(
        &node.client(),
        &json!({ "prefix": prefix, "requestsPerSecond": 1 }),
    );
    let ann = delegate(&node.client(), &json!({ "prefix": "ann" }));
    let denied = id_of(&ann.get("bob", "sk").expect(403));
    let slowed = id_of(&wait_until("the rate is used up", || {
        eve.get(prefix, "sk").with_status(429)
    }));
    assert!(logged(&node, &slowed).ends_with(&format!("status=429 prefix={escaped}")));
    assert!(logged(&node, &denied).ends_with(r#"prefix="ann""#));
    wait_until("top counts the refusals", || {
        let shown = std::thread::scope(|scope| {
            let top = scope.spawn(|| node.cli.run(&["top", "--seconds", "1"]));
            while !top.is_finished() {
                eve.get(prefix, "sk");
            }
            top.join().unwrap()
        });
        let is_it =
            |row: &str| row.ends_with(escaped) && row.split_whitespace().nth(2) != Some("0.0");
        if shown.lines().any(is_it) {
            Ok(())
        } else {
            Err(shown)
        }
    });
    let activity = node.cli.run(&["activity"]);
    assert!(
        line_with(&activity, "SlowDown").contains(escaped),
        "{activity}"
    );
    assert!(
        line_with(&activity, &denied).contains(r#""ann""#),
        "{activity}"
    );
}

#[test]
fn a_failed_admin_call_that_is_not_audited_is_logged() {
    let node = Node::dev();
    let shown = node
        .cli
        .fail(&["key", "revoke", "nokey", "--prefix", "a/"])
        .err;
    logged(
        &node,
        &shown
            .split_once("(request ")
            .unwrap_or_else(|| panic!("{shown}"))
            .1[..16],
    );
}

#[test]
fn activity_escapes_what_a_refusal_quotes() {
    let node = Node::dev();
    let client = node.client();
    client
        .call(client.request("PUT", Some("pk"), &[("sort_key", "sk"), ("a\u{202e}", "1")]))
        .expect(400);
    let activity = node.cli.run(&["activity"]);
    assert!(
        activity.contains(r"a\u{202e}") && !activity.contains('\u{202e}'),
        "{activity}"
    );
}

#[test]
fn top_names_users_who_send_only_empty_batches_or_ask_for_a_missing_bucket() {
    let node = Node::dev();
    let prefixes = ["u/empty/", "u/lost/"];
    let [empty, lost] =
        prefixes.map(|prefix| delegate(&node.client(), &json!({ "prefix": prefix })));
    wait_until("top names both", || {
        let shown = std::thread::scope(|scope| {
            let top = scope.spawn(|| node.cli.run(&["top", "--seconds", "1"]));
            while !top.is_finished() {
                empty.search(&json!([])).expect(200);
                lost.call(lost.raw("GET", "/missing", "")).expect(403);
            }
            top.join().unwrap()
        });
        if prefixes.iter().all(|prefix| shown.contains(prefix)) {
            Ok(())
        } else {
            Err(shown)
        }
    });
}
