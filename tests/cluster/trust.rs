//! Tests that `rpc_secret` allows a peer only to connect, and that it can be rotated while clients
//! are served.

use troupe_harness::raw_peer::RawPeer;
use troupe_harness::{BUCKET, Cluster, RPC_SECRET, bystander, wait_for_text};
use troupe_hostile_peer::{self as hostile_peer, FORGED};

#[test]
fn a_hostile_node_changes_nothing_and_learns_only_the_layout() {
    let cluster = Cluster::start(3);
    let bucket = cluster.admin(0).bucket_id(BUCKET);
    bystander::during("hostile node", &cluster.client(0), || {
        assert!(
            hostile_peer::send_bad_frames(cluster.members[0].rpc_addr).unwrap(),
            "a connection stays open"
        );
        for member in &cluster.members {
            assert_eq!(
                hostile_peer::forge(member.rpc_addr, RPC_SECRET, &bucket),
                Some(Vec::new())
            );
        }
    });
    for at in 0..3 {
        assert!(!cluster.node(at).log().contains("lost data and merges"));
        cluster.client(at).get(FORGED, FORGED).expect(404);
        cluster.client(at).put("pk", "sk", None, "x").expect(204);
    }
}

#[test]
fn a_machine_with_the_secret_and_a_fresh_key_gets_nothing_until_it_has_a_role() {
    let mut cluster = Cluster::start(3);
    let new = cluster.add_node();
    let id = &cluster.members[new].id;
    let key = &cluster.credentials.key_id;
    wait_for_text("this node has no role", || {
        cluster.command(new, &["status"])
    });
    for command in [
        &["admin-token", "create", "mine"][..],
        &["layout", "assign", "-z", "z", "-g", id],
    ] {
        let output = cluster.try_command(new, command);
        let error = &output.err;
        assert!(
            !output.is_success() && error.contains("no role"),
            "{command:?}: {error}"
        );
    }
    assert!(!cluster.command(new, &["key", "list"]).contains(key));
    cluster.client(new).get("pk", "sk").expect(503);

    cluster.command(0, &["layout", "assign", "-z", "z", "-g", id]);
    cluster.apply();
    cluster.wait_until_served(new);
    assert!(cluster.command(new, &["key", "list"]).contains(key));

    cluster.command(0, &["layout", "remove", id]);
    let applied = cluster.command(0, &["layout", "apply", "--version", "3"]);
    assert!(
        applied.contains(&format!("{id} still knows `rpc_secret`")),
        "{applied}"
    );
}

#[test]
fn the_secret_is_rotated_while_clients_are_served() {
    let mut cluster = Cluster::start(3);
    let new = "5a".repeat(32);
    let both = [
        ("TROUPE_RPC_SECRET", new.as_str()),
        ("TROUPE_RPC_SECRET_PREVIOUS", RPC_SECRET),
    ];
    for environment in [&both[..], &both[..1]] {
        for at in 0..3 {
            cluster.stop(at);
            // This needs the link between the two others, which may be in different steps.
            cluster
                .client((at + 1) % 3)
                .once()
                .put("pk", "sk", None, "x")
                .expect(204);
            cluster.start_node_under(at, environment);
            cluster.wait_until_all_are_linked();
            cluster.command(at, &["healthcheck", "--wait", "1m"]);
        }
    }
    for member in &cluster.members {
        let mut removed = RawPeer::connect(member.rpc_addr, 1);
        removed.greet(&hex::FromHex::from_hex(RPC_SECRET).unwrap(), None);
        assert_eq!(
            removed.hear(),
            Some(vec![1, 0]),
            "a goodbye, because of the secret"
        );
    }
}
