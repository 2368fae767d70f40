//! Tests that several nodes discover and connect to each other.

use serde_json::Value;
use std::io::{Read, Write};
use std::net::{SocketAddr, TcpStream};
use std::time::{Duration, Instant};
use troupe_harness::memory::{Watch, anonymous_kib};
use troupe_harness::{
    Config, Credentials, Home, Node, PROVISIONED, RPC_SECRET, free_address, promised,
    wait_for_status, wait_until, wait_within,
};

/// A node and its RPC address.
struct Member {
    node: Node,
    rpc: SocketAddr,
}

/// Starts a node with these bootstrap peers.
fn start(home: Home, rpc: SocketAddr, secret: &str, peers: &[String]) -> Member {
    let config = Config::at(free_address(), rpc, 3).with_peers(secret, peers);
    Member {
        node: Node::server(home, &config, &[]),
        rpc,
    }
}

impl Member {
    /// Runs a command at this node. Returns whether it succeeded, and its output.
    fn says(&self, words: &[&str]) -> (bool, String) {
        let ran = self.node.cli.try_run(words);
        (ran.is_success(), ran.printed())
    }

    fn id(&self) -> String {
        self.node.cli.node_id()
    }

    /// Waits until `status` shows so many nodes as up.
    fn sees(&self, count: usize) {
        wait_until(&format!("{count} nodes are up"), || {
            let (_, status) = self.says(&["status"]);
            let up = status
                .lines()
                .filter(|line| line.trim_end().ends_with(" up"))
                .count();
            if up == count {
                Ok(())
            } else {
                Err(format!("{status}\n{}", self.node.log()))
            }
        });
    }
}

#[test]
#[ignore = "slow: run `.ci/run slow_tests`"]
fn three_nodes_find_each_other_and_again_after_each_was_killed() {
    let addrs = [(); 3].map(|()| free_address());
    let a = start(Home::new(), addrs[0], RPC_SECRET, &[]);
    let named = format!("{}@{}", a.id(), addrs[0]);
    let b = start(Home::new(), addrs[1], RPC_SECRET, &[named]);
    // The third node knows only an address, and nothing of the second node.
    let c = start(Home::new(), addrs[2], RPC_SECRET, &[addrs[0].to_string()]);
    for member in [&a, &b, &c] {
        member.sees(3);
    }
    let (is_well, said) = c.says(&["node", "connect", &format!("{}@{}", b.id(), b.rpc)]);
    assert!(is_well && said.starts_with("Connected to"), "{said}");
    // The nodes reconnect through their persisted peers: the configuration no longer names any.
    let mut members = [a, b, c];
    for rpc in addrs {
        let [first, second, third] = members;
        let home = first.node.kill();
        second.sees(2);
        members = [second, third, start(home, rpc, RPC_SECRET, &[])];
        members.iter().for_each(|member| member.sees(3));
    }
}

#[test]
fn nodes_with_different_secrets_do_not_connect_and_report_why() {
    let a = start(Home::new(), free_address(), RPC_SECRET, &[]);
    let b = start(Home::new(), free_address(), "another secret", &[]);
    let (is_well, said) = b.says(&["node", "connect", &a.rpc.to_string()]);
    assert!(
        !is_well && said.contains("different values of `rpc_secret`"),
        "{said}"
    );
    a.sees(1);
    b.sees(1);
}

#[test]
fn connecting_comes_to_an_end_and_what_fails_leaves_no_node_behind() {
    let a = start(Home::new(), free_address(), RPC_SECRET, &[]);
    let own = format!("{}@{}", a.id(), a.rpc);
    for oneself in [&own, &a.rpc.to_string()] {
        let (is_well, said) = a.says(&["node", "connect", oneself]);
        assert!(is_well, "{said}");
    }
    // This listener accepts connections and never responds.
    let silent = std::net::TcpListener::bind("127.0.0.1:0").expect("a port is free");
    let phantom = "ab".repeat(32);
    let nowhere = format!("{phantom}@{}", silent.local_addr().expect("it is bound"));
    let (is_well, said) = a.says(&["node", "connect", &nowhere]);
    assert!(!is_well && said.contains("no link"), "{said}");
    let (_, status) = a.says(&["status"]);
    assert!(
        !status.contains(&phantom[..16]) && !status.contains("FAILED NODES"),
        "{status}"
    );
}

#[test]
#[ignore = "slow: run `.ci/run slow_tests`"]
fn a_thousand_unauthenticated_clients_cost_no_memory_and_keep_no_peer_out() {
    let a = start(Home::new(), free_address(), RPC_SECRET, &[]);
    let b_addr = free_address();
    let before_kib = anonymous_kib(a.node.pid());
    let watch = Watch::begin(a.node.pid());
    // They connect, begin a handshake, and stall.
    let mut unauthenticated_clients = Vec::new();
    for _ in 0..1000 {
        let mut unauthenticated_client = TcpStream::connect(a.rpc).expect("the port is open");
        // The node may have closed it already.
        let _ = unauthenticated_client.write_all(&[0x16, 0x03, 0x01, 0x40, 0x00, 0x01]);
        unauthenticated_clients.push(unauthenticated_client);
    }
    let b = start(Home::new(), b_addr, RPC_SECRET, &[a.rpc.to_string()]);
    a.sees(2);
    b.sees(2);
    for mut unauthenticated_client in unauthenticated_clients {
        unauthenticated_client
            .set_read_timeout(Some(Duration::from_secs(30)))
            .expect("it is a socket");
        // The end of the stream, or a reset.
        assert!(
            !matches!(unauthenticated_client.read(&mut [0; 64]), Ok(1..)),
            "the node sends nothing to an unknown peer"
        );
    }
    let peak_kib = watch.peak_kib();
    assert!(
        peak_kib < before_kib + (16 << 10),
        "{peak_kib} KiB at most, {before_kib} KiB before"
    );
}

/// Each command goes to a different node, and its result is valid at all nodes within two seconds.
#[test]
fn a_command_at_one_node_takes_effect_at_all_nodes() {
    let addrs = [(); 3].map(|()| free_address());
    let bootstrap = [addrs[0].to_string()];
    let members = addrs.map(|rpc| {
        let peers: &[String] = if rpc == addrs[0] { &[] } else { &bootstrap };
        start(Home::new(), rpc, RPC_SECRET, peers)
    });
    members.iter().for_each(|member| member.sees(3));
    let tell = |at: usize, words: &[&str]| {
        let (is_well, said) = members[at].says(words);
        assert!(is_well, "{words:?}: {said}\n{}", members[at].node.log());
        said
    };
    let ids: Vec<String> = members.iter().map(Member::id).collect();
    for id in &ids {
        tell(1, &["layout", "assign", id, "-z", "dc1", "-c", "1G"]);
    }

    // A command waits only about a second for the other nodes. A busy machine can take longer.
    let reaches = |at: usize, call: &str, is_known: &dyn Fn(&Value) -> bool| {
        wait_within(promised(Duration::ZERO), call, || {
            let known = members[at].node.admin().get(call, &[]).expect(200).json();
            is_known(&known).then_some(()).ok_or(known.to_string())
        });
    };
    reaches(2, "/v2/GetClusterLayout", &|layout| {
        layout["stagedRoleChanges"][2].is_object()
    });
    tell(2, &["layout", "apply", "--version", "1"]);
    for at in 0..members.len() {
        reaches(at, "/v2/GetClusterLayout", &|layout| layout["version"] == 1);
    }

    tell(0, &["bucket", "create", "photos"]);
    let made = tell(1, &["key", "create", "app"]);
    let field = |name: &str| {
        let line = made
            .lines()
            .find(|line| line.starts_with(name))
            .expect("the key is shown");
        line.rsplit(' ').next().expect("a value").to_owned()
    };
    let key = Credentials::new(&field("Key ID:"), &field("Secret key:"));

    reaches(2, "/v2/ListKeys", &|keys| keys[0]["name"] == "app");
    // The next answer counts what the bucket holds, which takes a quorum of every shard.
    members[2].node.admin().bucket_id("photos");
    tell(
        2,
        &[
            "bucket", "allow", "--read", "--write", "photos", "--key", "app",
        ],
    );

    let clients = members
        .each_ref()
        .map(|member| member.node.client().with_key(&key).in_bucket("photos"));
    let deadline = Instant::now() + promised(Duration::from_secs(2));
    for (number, client) in clients.iter().enumerate() {
        while client
            .put("album", &number.to_string(), None, "a picture")
            .status
            != 204
        {
            assert!(
                Instant::now() < deadline,
                "node {number}: {}",
                members[number].node.log()
            );
            // A node refuses the request until it has received the key and reached the other nodes
            // of the layout.
            std::thread::sleep(Duration::from_millis(50));
        }
    }
    for reader in &clients {
        for number in 0..clients.len() {
            reader.get("album", &number.to_string()).expect(200);
        }
    }

    tell(0, &["key", "delete", "--yes", "app"]);
    let deadline = Instant::now() + promised(Duration::from_secs(2));
    while clients
        .iter()
        .any(|client| client.get("album", "0").status != 403)
    {
        assert!(
            Instant::now() < deadline,
            "a deleted key is refused everywhere"
        );
        std::thread::sleep(Duration::from_millis(50));
    }
}

#[test]
fn connecting_does_not_tell_open_ports_from_closed_ones() {
    let a = start(Home::new(), free_address(), RPC_SECRET, &[]);
    let silent = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
    let ports = serde_json::json!([silent.local_addr().unwrap(), a.node.addr, "127.0.0.1:1"]);
    let results = a
        .node
        .admin()
        .post("/v2/ConnectClusterNodes", &[], &ports)
        .expect(200)
        .json();
    assert_eq!(results[0]["success"], false);
    assert_eq!([&results[1], &results[2]], [&results[0]; 2]);
}

/// One configuration for every size of cluster names the node itself.
#[test]
fn a_new_node_whose_only_bootstrap_peer_is_itself_founds_a_cluster() {
    for (host, arguments) in [("localhost", &PROVISIONED[1..]), ("127.0.0.1", PROVISIONED)] {
        let config = Config::new(1).ending_with("[troupe]\nbootstrap_expect = 1");
        let itself = format!("{host}:{}", config.rpc.port());
        let node = Node::server(
            Home::new(),
            &config.with_peers(RPC_SECRET, &[itself]),
            arguments,
        );
        wait_for_status("the node serves", 204, || {
            node.client().put("pk", "sk", None, "value")
        });
    }
}
