//! Repeats the tests of each call against a cluster, where every request goes to a random node.

use std::process::Command;

/// The files whose tests are repeated.
const CALLS: [&str; 15] = [
    "items::",
    "concurrent::",
    "tokens::",
    "insert_batch::",
    "read_batch::",
    "delete_batch::",
    "index::",
    "poll_item::",
    "poll_range::",
    "watch::calls::",
    "watch::tags::",
    "expiry::",
    "transact::",
    "idempotency_keys::",
    "jobs::",
];

#[test]
#[ignore = "slow: run `.ci/run slow_tests`"]
fn a_cluster_answers_every_call_as_one_node_does() {
    const CLUSTER: &str = "TROUPE_TEST_CLUSTER";
    if std::env::var_os(CLUSTER).is_some() {
        // All tests already run against a cluster.
        return;
    }
    let binary = std::env::current_exe().unwrap();
    let output = Command::new(binary)
        .args(CALLS)
        .args(["--include-ignored", "--skip", "large_items::"])
        .env(CLUSTER, "spread")
        .output()
        .unwrap();
    assert!(
        output.status.success(),
        "{}",
        String::from_utf8_lossy(&output.stdout)
    );
}
