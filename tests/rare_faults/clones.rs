//! A second machine boots from an image of the disk of a running node.

use crate::writers;
use std::process::Command;
use troupe_harness::load::Load;
use troupe_harness::{
    BUCKET, Client, Cluster, Config, Home, Node, free_address, wait_for_status, wait_for_text,
    wait_until,
};

/// Copies the third node's folder at one instant. The node goes on, so the image gets outdated.
fn image(cluster: &Cluster, load: &Load) -> (Home, Config) {
    writers::wait_for_progress(load);
    let home = Home::new();
    let meta = cluster.node(2).home.path().join("meta");
    cluster.signal(2, "STOP");
    wait_until("the folder is copied", || {
        // A thread may still finish a system call, and rename a file under `cp`.
        let copied = Command::new("cp")
            .arg("-a")
            .arg(&meta)
            .arg(home.path())
            .status()
            .unwrap();
        if copied.success() {
            Ok(())
        } else {
            Err(copied.to_string())
        }
    });
    cluster.signal(2, "CONT");
    (0..2).for_each(|_| writers::wait_for_progress(load));
    (
        home,
        cluster.config(2, free_address(), free_address(), free_address()),
    )
}

#[test]
fn a_clone_that_is_restarted_beside_its_original_exits_each_time() {
    let mut cluster = Cluster::start(3);
    let load = writers::start(&cluster, &[0, 1, 2], 1);
    let (home, config) = image(&cluster, &load);
    for _ in 0..3 {
        let error = home.configure(&config).fail(&["server"]).err;
        assert!(error.contains("leave it stopped"), "{error}");
    }
    cluster.kill(1);
    writers::check(&cluster, &[0, 2], load);
}

/// A write is acknowledged by the clone and the first node. The original and the second node then
/// form a quorum.
#[test]
fn an_original_that_wakes_does_not_deny_what_its_clone_acknowledged() {
    let mut cluster = Cluster::start(3);
    let load = writers::start(&cluster, &[0], 1);
    let (home, config) = image(&cluster, &load);
    cluster.signal(2, "STOP");
    let clone = Node::server(home, &config, &[]);
    let client = Client::new(clone.addr, cluster.credentials.clone(), BUCKET);
    wait_for_status("the clone serves", 204, || {
        client.put("pk", "first", None, "value")
    });
    clone.cli.run(&["healthcheck", "--wait", "50s"]);
    cluster.stop(1);
    wait_for_status("the clone acknowledges", 204, || {
        client.put("pk", "second", None, "value")
    });
    drop(clone);
    cluster.stop(0);

    cluster.signal(2, "CONT");
    cluster.start_node(1);
    cluster.wait_until_all_are_linked();
    for _ in 0..100 {
        (1..3).for_each(|at| _ = cluster.client(at).get("pk", "second").expect(503));
        std::thread::sleep(std::time::Duration::from_millis(50));
    }
    cluster.start_node(0);
    wait_for_text("lost", || cluster.node(2).log());
    writers::check(&cluster, &[0, 1, 2], load);
    assert!(
        cluster
            .client(2)
            .read("pk", "second")
            .holds(&[Some("value")])
    );
}
