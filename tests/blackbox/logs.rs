//! Tests that the log contains what operators need, and no secrets or user data.

use serde_json::Value;
use troupe_harness::{Credentials, Home, Node, Request};

#[test]
fn no_secret_and_no_value_is_ever_logged_not_even_when_everything_is() {
    let environment = [
        ("TROUPE_LOG", "trace"),
        ("RUST_LOG", "trace"),
        ("TROUPE_RPC_SECRET", &"ab".repeat(32)),
    ];
    let node = Node::dev_in(Home::new(), &environment);
    let client = node.client();
    let value = "the-value-that-nobody-may-see";
    let written = client.write("pk", "sk", None, value);
    client.fill("pk", &["batched-value-that-nobody-may-see"]);
    client.get("pk", "missing").expect(404);
    client.delete("pk", "sk", Some(&written.token)).expect(204);
    let presigned =
        client
            .credentials
            .presign(client.request("GET", Some("pk"), &[("sort_key", "sk")]));
    client.exchange(&presigned).expect(200);
    let log = node.log();
    assert!(log.contains("started"), "{log}");
    let signature = presigned.query.rsplit("X-Amz-Signature=").next().unwrap();
    let base64 = troupe_harness::base64(value);
    for secret in [
        &client.credentials.secret,
        value,
        base64.as_str(),
        &"ab".repeat(32),
        signature,
    ] {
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
    assert!(
        log.lines()
            .any(|line| line.contains("WARN") && line.contains("slow")),
        "{log}"
    );
    let before = node.log().len();
    client
        .poll("slow-partition", "sk", &written.token, "1")
        .expect(304);
    let log = node.log();
    assert!(!log[before..].contains("slow"), "{}", &log[before..]);
}

#[test]
fn a_partition_key_is_logged_on_request_and_cannot_forge_a_line() {
    let node = Node::dev_in(
        Home::new(),
        &[
            ("TROUPE_SLOW_REQUEST_MS", "0"),
            ("TROUPE_LOG_PARTITION_KEYS", "true"),
        ],
    );
    node.client().put("ann\nERROR", "sk", None, "x").expect(204);
    assert!(
        node.log().contains(r#"partition="ann\nERROR""#),
        "{}",
        node.log()
    );
}

fn lines_for_programs(node: &Node) -> Vec<Value> {
    node.log()
        .lines()
        .map(|line| serde_json::from_str(line).unwrap_or_else(|_| panic!("{line}")))
        .collect()
}

#[test]
fn the_log_for_programs_says_who_was_slow_and_where_the_time_went() {
    let node = Node::dev_in(
        Home::new(),
        &[
            ("TROUPE_SLOW_REQUEST_MS", "0"),
            ("TROUPE_LOG_FORMAT", "json"),
        ],
    );
    let client = node.client();
    client
        .put(
            "partition-of-nobody",
            "key-of-nobody",
            None,
            "value-of-nobody",
        )
        .expect(204);
    let lines = lines_for_programs(&node);
    let slow = lines
        .iter()
        .find(|line| line["message"] == "slow request")
        .unwrap();
    assert_eq!(
        (&slow["level"], &slow["call"], &slow["status"]),
        (&"warn".into(), &"InsertItem".into(), &204.into())
    );
    assert_eq!(slow["key"], client.credentials.key_id);
    assert_eq!(slow["bucket"], node.admin().bucket_id(&node.bucket));
    let ms = |name: &str| {
        slow[name]
            .as_u64()
            .unwrap_or_else(|| panic!("{name} is not in {slow}"))
    };
    assert!(
        ms("queue_ms") + ms("journal_ms") + ms("peers_ms") <= ms("ms") + 2,
        "{slow}"
    );
    assert!(!node.log().contains("of-nobody"), "{}", node.log());
}

#[test]
fn a_repeated_line_is_counted_instead_of_logged_and_every_change_is_logged() {
    let mut node = Node::dev();
    let client = node.client();
    let admin = node.admin();
    for _ in 0..200 {
        client
            .call(client.raw("GET", "/no-such-bucket/pk", "sort_key=sk"))
            .expect(404);
    }
    client.get("pk", "never written").expect(404);
    for _ in 0..7 {
        admin.set_cors(&admin.bucket_id(&node.bucket), &Value::Array(Vec::new()));
    }
    node.process().terminate();
    node.process().wait();
    let log = node.log();
    let refusals = log
        .lines()
        .filter(|line| line.contains("a request was refused"));
    let count = |line: &str| {
        line.split_once(" similar lines")?
            .0
            .rsplit(' ')
            .next()?
            .parse::<u32>()
            .ok()
    };
    assert!(refusals.clone().count() < 30, "{log}");
    assert_eq!(
        refusals.map(|line| count(line).unwrap_or(1)).sum::<u32>(),
        200,
        "{log}"
    );
    assert_eq!(
        log.matches("action=UpdateBucket result=ok").count(),
        7,
        "{log}"
    );
}

#[test]
fn a_403_is_traced_by_reason_key_and_bucket_in_log_and_metrics() {
    let node = Node::dev();
    let client = node.client();
    let own = &node.credentials;
    let put = || client.put_request("pk", "sk", None, "x");
    let check = |request: Request, reason: &str, logged: &str, counted: &str| {
        node.client().exchange(&request).expect(403);
        let bucket = &node.bucket;
        let log = node.log();
        assert!(
            log.contains(&format!(
                "reason={reason} key={logged} bucket={bucket} prefix=-\n"
            )),
            "{reason}: {log}"
        );
        let metrics = node.admin().get("/metrics", &[]);
        let series = format!(r#"{{reason="{reason}",key="{counted}",bucket="{bucket}"}} 1"#);
        assert!(
            metrics.text().contains(&series),
            "{series}: {}",
            metrics.text()
        );
    };
    check(put(), "unsigned", "-", "-");
    let unknown = Credentials {
        key_id: format!("GK{}", "1".repeat(24)),
        ..own.clone()
    };
    check(unknown.presign(put()), "unknown_key", "GK11111111", "-");
    let guessed = Credentials {
        secret: "guessed".to_owned(),
        ..own.clone()
    };
    let asks_first = guessed.sign(put()).with("expect", "100-continue");
    check(
        asks_first,
        "wrong_signature",
        &own.key_id[..10],
        &own.key_id[..10],
    );
    let other = node.admin().create_key("other", &own.region);
    let short = &other.key_id[..10];
    check(other.sign(put()), "no_write_permission", short, short);
    let expire = serde_json::json!({ "expiration": "2020-01-01T00:00:00Z" });
    node.admin()
        .post("/v2/UpdateKey", &[("id", &other.key_id)], &expire)
        .expect(200);
    check(other.sign(put()), "expired_key", short, short);
}
