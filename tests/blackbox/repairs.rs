//! Scrubs and compactions, and the commands that control them.

use serde_json::json;
use troupe_harness::{Home, Node, wait_for_text, wait_until};

/// Runs a repair and returns its report once it is over.
pub(crate) fn repair(node: &Node, kind: &str, command: &str) -> String {
    let admin = node.admin();
    let started = admin.post(
        "/v2/LaunchRepairOperation",
        &[],
        &json!({ "repairType": { kind: command } }),
    );
    assert_eq!(started.expect(200).json()["error"], json!({}));
    wait_until("the repair is over", || match worker(node) {
        worker if worker["state"] == "idle" => Ok(worker["freeform"].to_string()),
        worker => Err(worker.to_string()),
    })
}

fn worker(node: &Node) -> serde_json::Value {
    let answer = node
        .admin()
        .post("/v2/ListWorkers", &[], &json!({}))
        .expect(200)
        .json();
    let of_node = answer["success"]
        .as_object()
        .unwrap()
        .values()
        .next()
        .unwrap();
    of_node
        .as_array()
        .unwrap()
        .iter()
        .find(|worker| worker["name"] == "Scrub")
        .unwrap()
        .clone()
}

#[test]
fn a_repair_that_was_paused_is_still_so_after_a_restart_and_goes_on() {
    let node = Node::dev();
    node.client().fill("pk", &["a", "b"]);
    let order = |node: &Node, command: &str| {
        let body = json!({ "repairType": { "scrub": command } });
        node.admin()
            .post("/v2/LaunchRepairOperation", &[], &body)
            .expect(200)
            .json()["error"]
            .to_string()
    };
    let set_rate = |node: &Node, rate: &str| {
        let body = json!({ "variable": "repair-bytes-per-second", "value": rate });
        node.admin()
            .post("/v2/SetWorkerVariable", &[], &body)
            .expect(200);
    };
    set_rate(&node, "1");
    assert!(order(&node, "pause").contains("no scrub is in progress"));
    assert_eq!(order(&node, "start"), "{}");
    assert!(order(&node, "start").contains("cancel it first"));
    assert_eq!(order(&node, "pause"), "{}");
    let node = Node::dev_in(node.stop(), &[]);
    assert!(
        worker(&node)["progress"]
            .to_string()
            .contains("/1024 shards"),
        "{}",
        worker(&node)
    );
    set_rate(&node, "1GiB");
    let said = repair(&node, "scrub", "resume");
    assert!(
        said.contains("last scrub: 0 partitions corrected"),
        "{said}"
    );
}

#[test]
fn a_wait_for_a_compaction_fails_if_that_is_cancelled_or_paused() {
    let node = Node::dev();
    node.client()
        .put("pk", "sk", None, vec![7; 1 << 16])
        .expect(204);
    let cli = &node.cli;
    cli.run(&["worker", "set", "repair-bytes-per-second", "1"]);

    for order in ["cancel", "pause"] {
        std::thread::scope(|scope| {
            let waiting = scope.spawn(|| cli.fail(&["repair", "compact", "--wait"]));
            wait_for_text("busy", || worker(&node)["state"].to_string());
            cli.run(&["repair", "compact", order]);
            let said = waiting.join().unwrap().err;
            assert!(said.contains("has not finished"), "{order}: {said}");
        });
    }
}

#[test]
#[ignore = "slow: run `.ci/run slow_tests`"]
fn a_compaction_right_after_deletions_frees_their_space_and_keeps_the_rest() {
    let node = Node::dev();
    let client = node.client();
    let keys: Vec<String> = (0..40).map(|number| format!("{number:02}")).collect();
    for key in &keys {
        client.write("pk", key, None, vec![7; 1 << 19]);
    }
    let home = node.stop();
    let length = |home: &Home| {
        std::fs::metadata(home.path().join("node/store/db/data.mdb"))
            .unwrap()
            .len()
    };
    let before = length(&home);
    let node = Node::dev_in(home, &[]);

    // The next compaction must not pass this one's file off as its own.
    node.cli.run(&["repair", "compact", "--wait"]);
    // These deletions are only in the journal when it begins.
    let client = node.client();
    for key in keys.iter().filter(|key| *key != "07") {
        let token = client.read("pk", key).token;
        client.delete("pk", key, Some(&token)).expect(204);
    }
    let said = node.cli.run(&["repair", "compact", "--wait"]);
    assert!(said.contains("after the node's next stop"), "{said}");
    node.client().put("pk", "late", None, "value").expect(204);
    let home = node.stop();
    assert!(length(&home) < before / 2, "{} of {before}", length(&home));
    let node = Node::dev_in(home, &[]);
    assert!(node.client().read("pk", "late").holds(&[Some("value")]));
    assert_eq!(
        node.client().read("pk", "07").values,
        [Some(vec![7; 1 << 19])]
    );
}
