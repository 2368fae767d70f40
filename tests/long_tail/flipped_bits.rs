//! One flipped bit in a node's files is corrected, or keeps the node from starting. It never takes
//! effect.

use crate::writers;
use std::fs;
use std::path::Path;
use troupe_harness::home::{find, hide_rows};
use troupe_harness::{BUCKET, Cluster, Config, Home, Node, PROVISIONED};

/// Flips the lowest bit of the last byte of each occurrence of `bytes` in a file below `dir`.
pub(crate) fn flip(dir: &Path, file: &str, bytes: &[u8]) {
    let path = find(dir, file).unwrap();
    let mut data = fs::read(&path).unwrap();
    let places: Vec<usize> = memchr::memmem::find_iter(&data, bytes).collect();
    assert!(
        !places.is_empty(),
        "{file} does not hold what is to be damaged"
    );
    places
        .into_iter()
        .for_each(|at| data[at + bytes.len() - 1] ^= 1);
    fs::write(path, data).unwrap();
}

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
    flip(home.path(), "journal", b"the last write");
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
    flip(home.path(), "node_key", &key[..16]);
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
fn a_node_that_lost_a_row_of_the_control_plane_does_not_start() {
    let (node, config) = node();
    let home = node.stop();
    assert!(hide_rows(home.path(), |key| key.ends_with(BUCKET.as_bytes())) > 0);
    let error = home.configure(&config).fail(&["server"]).err;
    assert!(error.contains("restore a snapshot"), "{error}");
}

#[test]
fn a_flipped_bit_in_a_permission_opens_no_other_prefix_and_the_advice_restores_the_node() {
    let mut cluster = Cluster::start(3);
    let load = writers::start(&cluster, &[0, 1], 1);
    let admin = cluster.admin(2);
    let key = admin.create_key("tenant", "garage");
    admin.allow_prefix(&admin.bucket_id(BUCKET), &key, &["read"], "tenant-2");
    cluster.wait_until_incarnation_is_persisted(2);
    cluster.stop(2);
    let home = cluster.home(2).path();
    flip(home, "data.mdb", b"tenant-2");
    let error = cluster.members[2].cli.fail(&["server"]).err;
    assert!(error.contains("everything except `node_key`"), "{error}");

    fs::rename(home.join("meta"), home.join("damaged")).unwrap();
    fs::create_dir(home.join("meta")).unwrap();
    fs::rename(home.join("damaged/node_key"), home.join("meta/node_key")).unwrap();
    cluster.start_node(2);
    writers::check(&cluster, &[0, 1, 2], load);
    for at in 0..3 {
        let tenant = cluster.client(at).with_key(&key);
        tenant.get("tenant-2", "sk").expect(404);
        tenant.get("tenant-3", "sk").expect(403);
    }
}
