//! Names, grants and keys survive new machines, restarts, and concurrent identical commands.

use crate::faults::lose_disk;
use std::collections::BTreeMap;
use troupe_harness::{
    BUCKET, Client, Cluster, Config, Credentials, Home, Node, RPC_SECRET, free_address,
    wait_for_status, wait_for_text,
};

const KEY: &str = "GK0123456789abcdef01234567";
const SECRET: &str = "0123456789abcdef0123456789abcdef0123456789abcdef0123456789abcdef";
const DEFAULT: &str = "shared";
const ITEMS: usize = 50;

/// A cluster whose machines all have the same default bucket and key in their environment.
fn cluster() -> Cluster {
    let pair = format!("{KEY}:{SECRET}");
    let environment = [
        ("TROUPE_DEFAULT_BUCKET", DEFAULT),
        ("TROUPE_DEFAULT_KEY", &pair),
    ];
    let cluster = Cluster::start_under(3, "", &environment);
    (0..3).for_each(|at| wait_for(&cluster, at, 204));
    cluster
}

fn client(cluster: &Cluster, at: usize) -> Client {
    let key_id = KEY.to_owned();
    let secret = SECRET.to_owned();
    let region = "garage".to_owned();
    Client::new(
        cluster.members[at].k2v_addr,
        Credentials {
            key_id,
            secret,
            region,
        },
        DEFAULT,
    )
}

/// Waits until a write with the default key gets this status.
fn wait_for(cluster: &Cluster, at: usize, status: u16) {
    let client = client(cluster, at);
    wait_for_status(&format!("node {at} answers {status}"), status, || {
        client.put("probe", "sk", None, "x")
    });
}

/// The statuses that reads of all items get through a node.
fn statuses(cluster: &Cluster, at: usize) -> BTreeMap<u16, usize> {
    let client = client(cluster, at);
    let mut statuses = BTreeMap::new();
    for item in 0..ITEMS {
        *statuses
            .entry(client.get(&format!("p{item}"), "sk").settled().status)
            .or_default() += 1;
    }
    statuses
}

/// Its environment asks for a bucket that the cluster has, under a name that the cluster gave.
#[test]
fn a_machine_that_starts_anew_takes_no_bucket_name_or_grant() {
    let mut cluster = cluster();
    for item in 0..ITEMS {
        client(&cluster, item % 3)
            .put(&format!("p{item}"), "sk", None, "kept")
            .expect(204);
    }
    let buckets = |cluster: &Cluster, at: usize| cluster.command(at, &["bucket", "list"]);
    let before = buckets(&cluster, 0);
    let other = cluster.command(0, &["bucket", "create", "mine"]);
    assert!(other.contains("mine"), "{other}");
    cluster.command(0, &["bucket", "deny", "mine", "--write", "--key", KEY]);
    cluster.command(0, &["bucket", "deny", DEFAULT, "--owner", "--key", KEY]);

    // A fourth machine with the same environment, and one of the three with an empty disk.
    cluster.wait_until_incarnation_is_persisted(2);
    let unknown_peer = cluster.add_node();
    cluster.kill(2);
    lose_disk(&cluster.home(2).path().join("meta"));
    cluster.start_node(2);
    for at in [0, 1, 2] {
        wait_for(&cluster, at, 204);
        assert_eq!(
            statuses(&cluster, at),
            BTreeMap::from([(200, ITEMS)]),
            "through node {at}"
        );
    }
    wait_for_text("this node has no role", || {
        cluster.command(unknown_peer, &["status"])
    });
    assert_eq!(
        buckets(&cluster, 0).lines().count(),
        before.lines().count() + 1
    );
    let granted = cluster.command(0, &["bucket", "info", DEFAULT]);
    let grant = granted
        .lines()
        .find(|line| line.contains(KEY))
        .unwrap_or_default();
    assert!(
        !grant.contains("owner") && !grant.contains("RWO"),
        "{granted}"
    );
}

#[test]
fn what_was_revoked_stays_revoked_after_every_restart() {
    let mut cluster = cluster();
    cluster.command(1, &["bucket", "deny", DEFAULT, "--write", "--key", KEY]);
    (0..3).for_each(|at| wait_for(&cluster, at, 403));
    for at in 0..3 {
        cluster.stop(at);
        cluster.start_node(at);
        cluster.wait_until_all_are_linked();
        cluster.wait_until_served(at);
    }
    cluster.add_node();
    for at in 0..3 {
        // The default key may still read, which shows that its bucket is the one of before.
        client(&cluster, at).get("probe", "sk").expect(200);
        assert_eq!(
            client(&cluster, at)
                .put("probe", "sk", None, "x")
                .settled()
                .status,
            403,
            "at node {at}"
        );
    }
}

#[test]
fn of_several_operators_who_want_a_name_at_once_one_gets_it() {
    let cluster = Cluster::start(3);
    for round in 0..6 {
        let name = format!("contested-{round}");
        let create = |at| cluster.try_command(at, &["bucket", "create", &name]);
        let outputs = std::thread::scope(|scope| {
            let racers: Vec<_> = (0..3).map(|at| scope.spawn(move || create(at))).collect();
            racers
                .into_iter()
                .map(|racer| racer.join().unwrap())
                .collect::<Vec<_>>()
        });
        let said: Vec<_> = outputs.iter().map(|output| &output.err).collect();
        assert_eq!(
            outputs.iter().filter(|output| output.is_success()).count(),
            1,
            "{said:?}"
        );
        assert_eq!(
            said.iter()
                .filter(|said| said.contains("already taken"))
                .count(),
            2,
            "{said:?}"
        );
    }
    let admin = cluster.admin(1);
    let buckets = admin.get("/v2/ListBuckets", &[]).expect(200).json();
    let names = |bucket: &serde_json::Value| bucket["globalAliases"].as_array().map_or(0, Vec::len);
    let buckets = buckets.as_array().unwrap();
    assert!(
        buckets.iter().all(|bucket| names(bucket) == 1),
        "a bucket has no name: {buckets:?}"
    );
    assert_eq!(buckets.len(), 7, "six rounds, and `{BUCKET}`");
}

/// Only nodes that hold shards vote on changes and on who is cut off.
#[test]
fn storage_nodes_go_on_without_their_gateways() {
    let mut cluster = Cluster::start(3);
    let gateways: Vec<usize> = (0..3).map(|_| cluster.add_node()).collect();
    for &at in &gateways {
        let id = cluster.members[at].id.clone();
        cluster.command(0, &["layout", "assign", "-z", "edge", "-g", &id]);
    }
    cluster.apply();
    gateways
        .iter()
        .for_each(|&at| cluster.wait_until_served(at));
    gateways.iter().for_each(|&at| cluster.kill(at));
    cluster.command(1, &["bucket", "create", "made-without-them"]);
    // After a restart, a node must reach a majority again.
    cluster.stop(0);
    cluster.start_node(0);
    cluster.wait_until_served(0);
    cluster.client(0).put("pk", "sk", None, "x").expect(204);
}

/// The two nodes with the smaller ids advertise addresses at which nothing listens, so only the
/// third can be reached.
#[test]
fn two_nodes_behind_nat_name_their_missing_link_and_found_a_cluster_through_the_third() {
    let mut homes = [(); 3].map(|()| {
        let home = Home::new();
        (home.configure(&Config::new(3)).node_id(), home)
    });
    homes.sort_by(|(one, _), (other, _)| one.cmp(other));
    let [(first_id, first), (second_id, second), (hub_id, hub)] = homes;
    let hub_addr = free_address();
    let environment = [
        ("TROUPE_DEFAULT_BUCKET", DEFAULT.to_owned()),
        ("TROUPE_DEFAULT_KEY", format!("{KEY}:{SECRET}")),
    ];
    let environment = environment.map(|(name, value)| (name.to_owned(), value));
    let start = |home, rpc, peers: &[String], public_addr, expect: usize| {
        let config = Config::at(free_address(), rpc, 3)
            .with(&format!("rpc_public_addr = \"{public_addr}\""))
            .with_peers(RPC_SECRET, peers)
            .ending_with(&format!("[troupe]\nbootstrap_expect = {expect}"));
        let mut node = Node::server_unawaited(home, &config, &[], &environment);
        node.wait_until_it_responds();
        node
    };
    // The third node founds nothing yet, so that the others have time to complain.
    let hub = start(hub, hub_addr, &[], hub_addr, 4);
    let peers = [format!("{hub_id}@{hub_addr}")];
    let hidden = [first, second].map(|home| start(home, free_address(), &peers, free_address(), 3));
    wait_for_text(&format!("no link with node {}", &second_id[..16]), || {
        hidden[0].log()
    });
    wait_for_text(&format!("no link with node {}", &first_id[..16]), || {
        hidden[1].log()
    });

    let _hub = start(hub.stop(), hub_addr, &[], hub_addr, 3);
    let [writer, reader] = hidden.each_ref().map(|node| {
        let region = "garage".to_owned();
        Client::new(
            node.addr,
            Credentials {
                key_id: KEY.to_owned(),
                secret: SECRET.to_owned(),
                region,
            },
            DEFAULT,
        )
    });
    wait_for_status("one hidden node takes writes", 204, || {
        writer.put("pk", "sk", None, "x")
    });
    wait_for_status("the other returns them", 200, || reader.get("pk", "sk"));
}

#[test]
fn nodes_without_public_addresses_serve_on_without_the_one_that_introduced_them() {
    let start = |port: u16, peers: &[String]| {
        let config = Config::at(free_address(), ([0, 0, 0, 0], port).into(), 3)
            .with_peers(RPC_SECRET, peers)
            .ending_with("[troupe]\nbootstrap_expect = 3");
        let arguments = [
            "--default-bucket",
            BUCKET,
            "--default-key",
            troupe_harness::KEY,
        ];
        Node::server(Home::new(), &config, &arguments)
    };
    let first_addr = free_address();
    let first = start(first_addr.port(), &[]);
    let peers = [first_addr.to_string()];
    let ports = [(); 2].map(|()| free_address().port());
    let [second, third] = ports.map(|port| start(port, &peers));

    wait_for_text(&format!("127.0.0.1:{}", ports[1]), || {
        second.cli.try_run(&["status"]).text()
    });
    for node in [&second, &third] {
        wait_for_status("the node serves", 204, || {
            node.client().put("pk", "before", None, "x")
        });
        troupe_harness::wait_until("the cluster is healthy", || {
            let health = node.cli.try_run(&["healthcheck"]);
            health
                .is_success()
                .then_some(())
                .ok_or_else(|| health.printed())
        });
    }

    first.kill();
    wait_for_status("the second node writes", 204, || {
        second.client().put("pk", "sk", None, "x")
    });
    wait_for_status("the third reads", 200, || third.client().get("pk", "sk"));
}
