//! Tests two processes with the same node id, as after cloning a machine or copying a data
//! directory.

use std::net::SocketAddr;
use std::process::Command;
use troupe_harness::{Cluster, Config, Home, Node, free_address, wait_until};

/// Copies the folder of a stopped node, for a second process on other ports.
struct Copied {
    home: Home,
    config: Config,
}

impl Copied {
    fn of(cluster: &Cluster, at: usize) -> Copied {
        let home = Home::new();
        let original = cluster.home(at).path();
        let copied = Command::new("cp")
            .arg("-a")
            .arg(original.join("meta"))
            .arg(home.path())
            .status();
        assert!(copied.expect("there is cp").success());
        Copied {
            home,
            config: cluster.config(at, free_address(), free_address(), free_address()),
        }
    }
}

fn check_named(text: &str, addrs: [SocketAddr; 2], whose: &str) {
    for addr in addrs {
        assert!(
            text.contains(&addr.to_string()),
            "{whose} does not name {addr}:\n{text}"
        );
    }
}

#[test]
fn a_copy_that_starts_beside_its_original_exits_and_both_addresses_are_reported() {
    let mut cluster = Cluster::start(3);
    cluster
        .client(0)
        .put("pk", "before", None, "value")
        .expect(204);
    cluster.stop(2);
    let copy = Copied::of(&cluster, 2);
    cluster.start_node(2);
    cluster.wait_until_all_are_linked();
    cluster.wait_until_served(2);
    let both = [cluster.members[2].rpc_addr, copy.config.rpc];

    let ended = copy.home.configure(&copy.config).try_run(&["server"]);
    let said = ended.err;
    assert_eq!(ended.code, 1, "{said}");
    // Other threads may still log after it.
    let error = said.lines().find(|line| line.contains("leave it stopped"));
    check_named(error.unwrap_or_else(|| panic!("{said}")), both, "the copy");

    for at in 0..3 {
        wait_until(&format!("`status` of node {at} names both"), || {
            let status = cluster.command(at, &["status"]);
            let is_named = |addr: &SocketAddr| {
                status
                    .lines()
                    .any(|line| line.starts_with("Critical") && line.contains(&addr.to_string()))
            };
            if both.iter().all(is_named) {
                Ok(())
            } else {
                Err(status)
            }
        });
        wait_until(&format!("the log of node {at} names both"), || {
            let log = cluster.node(at).log();
            let is_named = |line: &str| both.iter().all(|addr| line.contains(&addr.to_string()));
            if log.lines().any(is_named) {
                Ok(())
            } else {
                Err(log)
            }
        });
        assert!(
            cluster
                .client(at)
                .read("pk", "before")
                .holds(&[Some("value")])
        );
        cluster
            .client(at)
            .put("pk", &format!("after {at}"), None, "value")
            .expect(204);
    }
    assert!(cluster.is_running(2), "the original goes on");
}

/// The copy is indistinguishable from a node that has moved, until the original is started again.
#[test]
fn a_copy_that_took_the_place_of_a_stopped_node_stays_and_the_original_ends() {
    let mut cluster = Cluster::start(3);
    cluster.stop(2);
    let copy = Copied::of(&cluster, 2);
    let mut running = Node::server(copy.home, &copy.config, &[]);
    running.credentials = cluster.credentials.clone();
    running.client().put("pk", "sk", None, "value").expect(204);

    let ended = cluster.try_command(2, &["server"]);
    let said = ended.err;
    assert_eq!(ended.code, 1, "{said}");
    check_named(
        &said,
        [cluster.members[2].rpc_addr, copy.config.rpc],
        "the original",
    );
    running
        .client()
        .put("pk", "later", None, "value")
        .expect(204);

    // The copy stops and the original returns. It lacks what the copy stored, and detects that.
    drop(running);
    cluster.start_node(2);
    cluster.wait_until_served(2);
    wait_until("the original has what its copy stored", || {
        let items = ["sk", "later"].map(|sk| cluster.client(2).get("pk", sk));
        if items.iter().all(|item| item.status == 200) {
            Ok(())
        } else {
            Err(items[1].to_string())
        }
    });
}

/// A node loses power and restarts while the others still wait for a response over the old link.
#[test]
fn a_killed_node_rejoins_at_once_and_is_not_reported_as_a_copy() {
    let mut cluster = Cluster::start(3);
    for _ in 0..3 {
        cluster.kill(1);
        cluster.start_node(1);
        cluster.wait_until_served(1);
    }
    for at in 0..3 {
        let status = cluster.command(at, &["status"]);
        assert!(!status.contains("runs twice"), "{status}");
    }
}
