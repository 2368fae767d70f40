//! Flips one bit in a single node's journal, node key or control plane. The node must correct the
//! bit or refuse to start, and must never use the corrupted data.

use std::fs;
use troupe_harness::damage::{flip, store_file};
use troupe_harness::home::find;
use troupe_harness::{Config, Home, KEY, Node, PROVISIONED};

/// A single node with one item.
fn node() -> (Node, Config) {
    let config = Config::new(1);
    let node = Node::server(Home::new(), &config, PROVISIONED);
    node.client()
        .put("pk", "sk", None, "the last write")
        .expect(204);
    (node, config)
}

#[test]
fn the_last_write_survives_a_crash_and_a_flipped_bit_in_the_journal() {
    let (node, config) = node();
    let home = node.kill();
    flip(&find(home.path(), "journal").unwrap(), b"the last write");
    let node = Node::server(home, &config, &[]);
    assert!(
        node.client()
            .read("pk", "sk")
            .holds(&[Some("the last write")])
    );
}

#[test]
fn a_node_with_a_flipped_bit_in_its_key_starts_only_when_the_key_is_restored() {
    let (node, config) = node();
    let home = node.stop();
    let path = find(home.path(), "node_key").unwrap();
    let key = fs::read(&path).unwrap();
    flip(&path, &key[..16]);
    for command in [&["node", "id"][..], &["server"]] {
        let error = home.configure(&config).fail(command).err;
        assert!(error.contains("node_key is damaged"), "{error}");
    }
    fs::write(path, key).unwrap();
    Node::server(home, &config, &[])
        .client()
        .get("pk", "sk")
        .expect(200);
}

#[test]
fn a_single_node_with_a_flipped_bit_in_its_control_plane_does_not_start() {
    let (node, config) = node();
    let home = node.stop();
    let (_, secret) = KEY.split_once(':').unwrap();
    let meta = home.path().join("meta");
    flip(&store_file(&meta, "data.mdb"), secret.as_bytes());
    let error = home.configure(&config).fail(&["server"]).err;
    assert!(error.contains("restore"), "{error}");
}
