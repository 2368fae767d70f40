//! Tests that a node's memory stays bounded while new users keep arriving. A node keeps some state
//! for each user and each change, in tables that normally take hours to fill. The test fills them
//! within minutes, and checks that memory use then stops growing.

use serde_json::{Value, json};
use std::ops::Range;
use std::time::Duration;
use troupe_base::limits::{QUOTA_SCOPES_MAX, RECENT_CHANGES_MAX, SHARD_COUNT};
use troupe_harness::memory::{anonymous_kib, steady_kib};
use troupe_harness::{Client, Node, base64, now_s};

/// The users of one round. They fill the table of quotas, which the next user empties.
const USERS: usize = QUOTA_SCOPES_MAX;

/// The items of each user of the first round. Users fall on shards at random, so it takes a quarter
/// more changes than all shards remember to fill nearly each of them. That also fills a change log.
const FILLING_ITEMS: usize = SHARD_COUNT * RECENT_CHANGES_MAX * 5 / 4 / USERS;

/// The items of each user of the second round.
const LATER_ITEMS: usize = 2;

/// Clients that run at once, so that they share the node's flushes.
const CLIENTS: usize = 8;

/// Long enough for an idle node to empty its memtable, and for the allocator to return that memory.
/// No event tells when that is done. If a machine needs longer, the first figure is too high.
const REST: Duration = Duration::from_secs(30);

/// What the second round may add: 128 bytes for each user.
const GROWTH_KIB_MAX: u64 = 4 << 10;

/// Each user has its own prefix, subject, quota and rates, writes one batch, and never returns.
fn visit(parent: &Client, user: usize, items: usize) {
    let prefix = format!("users/{user:08}/");
    let client = parent.delegated(&json!({
        "expires": now_s() + 3600, "bucket": parent.bucket, "prefix": prefix, "subject": format!("person {user}"),
        "write": true, "storedBytes": 100_000, "requestsPerSecond": 20, "bytesPerSecond": 100_000,
    }));
    let item = |at| json!({ "pk": format!("{prefix}notes"), "sk": format!("note {at}"), "v": base64("text") });
    let batch: Value = (0..items).map(item).collect();
    client.insert_batch(&batch).expect(204);
}

fn visit_all(node: &Node, users: &Range<usize>, items: usize) {
    std::thread::scope(|scope| {
        for first in 0..CLIENTS {
            let parent = node.client();
            let own = users.clone().skip(first).step_by(CLIENTS);
            scope.spawn(move || own.for_each(|user| visit(&parent, user, items)));
        }
    });
}

#[test]
fn the_memory_of_a_node_stops_growing_although_new_users_keep_coming() {
    let node = Node::fresh(&[]);
    // A bucket has a change log only while it is watched or backed up.
    let _watch = node.client().watch(&[("prefix", "nobody/")]);
    println!("{} KiB at the start", anonymous_kib(node.pid()));

    visit_all(&node, &(0..USERS), FILLING_ITEMS);
    std::thread::sleep(REST);
    let full_kib = anonymous_kib(node.pid());
    println!("{full_kib} KiB after {USERS} users");

    visit_all(&node, &(USERS..2 * USERS), LATER_ITEMS);
    std::thread::sleep(REST);
    let last_kib = steady_kib(node.pid(), full_kib + GROWTH_KIB_MAX);
    println!("{last_kib} KiB after {} users", 2 * USERS);
    assert!(
        last_kib <= full_kib + GROWTH_KIB_MAX,
        "the last {USERS} users took the node from {full_kib} KiB to {last_kib} KiB"
    );
}
