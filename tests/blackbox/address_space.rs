//! Tests a node whose address space is smaller than the default size of LMDB's memory map.

use crate::repairs::repair;
use crate::snapshots::{restore, take};
use std::process::Command;
use troupe_harness::{Home, Node, binary, dev_command, run};

/// 512 GiB, as under a kernel with addresses of 39 bits.
const LIMIT: &str = "ulimit -v 536870912";

#[test]
fn the_default_map_shrinks_to_what_fits() {
    let node = Node::dev_under(Home::new(), LIMIT);
    node.client().put("pk", "sk", None, "value").expect(204);
    assert!(node.log().contains("`lmdb_map_size`"), "{}", node.log());
    assert_eq!(node.admin().gauge("store_map_bytes"), 128 << 30);
}

#[test]
fn a_map_that_the_system_refuses_is_named_by_its_setting() {
    let home = Home::new();
    let mut shell = Command::new("sh");
    shell
        .args(["-c", &format!("{LIMIT}; exec \"$0\" \"$@\"")])
        .arg(binary());
    shell.env("TROUPE_LMDB_MAP_SIZE", "524287MiB");
    let ran = run(dev_command(shell, &home, "127.0.0.1:0"));
    assert!(ran.err.contains("lower `lmdb_map_size`"), "{ran:?}");
}

#[test]
#[ignore = "slow: run `.ci/run slow_tests`"]
fn a_map_that_fits_only_once_leaves_room_for_copies_that_grow() {
    let node = Node::dev_under(
        Home::new(),
        &format!("{LIMIT}; export TROUPE_LMDB_MAP_SIZE=300GiB"),
    );
    assert!(repair(&node, "compact", "start").contains("after the node's next stop"));
    // More than the first map of a copy: the compacted file follows these writes.
    let items = || (0..20_u8).map(|number| (number.to_string(), vec![number; 1 << 20]));
    for (key, value) in items() {
        node.client().put("pk", &key, None, value).expect(204);
    }
    let snapshot = take(&node);
    let holds_all = |node: &Node| {
        let read = |key: &str| {
            node.client()
                .get_accepting("pk", key, "application/octet-stream")
                .expect(200)
        };
        items().all(|(key, value)| read(&key).body == value)
    };
    let node = Node::dev_in(node.stop(), &[]);
    assert!(
        node.log().contains("the compacted file took the place"),
        "{}",
        node.log()
    );
    assert!(holds_all(&node));
    let home = node.kill();
    restore(&home, &snapshot);
    assert!(holds_all(&Node::dev_in(home, &[])));
}
