//! Tests a virtual machine that resumes from a snapshot of its memory, either instead of the
//! original machine or alongside it.

use crate::machine::{Image, Machine};
use crate::writers;
use std::time::Duration;
use troupe_harness::load::Load;
use troupe_harness::{Client, Cluster, wait_for_status, wait_until};

/// Boots the third node, and takes a snapshot. Then the node acknowledges a write that the snapshot
/// lacks.
fn outdate_snapshot(cluster: &Cluster, image: &Image) -> (Machine, Load) {
    let mut original = image.boot(cluster);
    wait_for_status("the machine writes", 204, || {
        original.client.put("pk", "before", None, "value")
    });
    wait_for_status("the machine reads", 200, || {
        original.client.get("pk", "before")
    });
    image.snapshot(&mut original);
    wait_for_status("the machine writes again", 204, || {
        original.client.put("pk", "after", None, "value")
    });
    // That takes longer than the interval of pings.
    let load = writers::start(cluster, &[0, 1], 1);
    (0..2).for_each(|_| writers::wait_for_progress(&load));
    (original, load)
}

/// The worst order: the process takes writes while its links seem to be up, and only then reaches a
/// peer. Their dots have the writer id of the forgotten write and later times, so the shard's clock
/// covers that write.
fn resume_until_it_refuses_to_start(cluster: &Cluster, image: &Image) {
    let mut machine = image.resume(cluster);
    let write = |number: u32| {
        std::thread::sleep(Duration::from_millis(200));
        machine.client.begin(
            machine
                .client
                .put_request("pk", &number.to_string(), None, "value"),
        )
    };
    let _unanswered: Vec<_> = (0..15).map(write).collect();
    machine.reach_peers();
    wait_until("the process ends, and so does the next", || {
        check_kept(&cluster.client(0));
        let console = machine.console();
        if console.matches("was reverted to a snapshot").count() >= 2 {
            Ok(())
        } else {
            Err(console)
        }
    });
    let console = machine.console();
    assert!(
        console.contains("exit code 1") && !console.contains("started: K2V API"),
        "{console}"
    );
}

#[track_caller]
fn check_kept(client: &Client) {
    let answer = wait_until("a quorum answers", || match client.get("pk", "after") {
        answer if answer.status == 503 => Err(answer.to_string()),
        answer => Ok(answer),
    });
    assert_eq!(answer.status, 200, "an acknowledged write is lost");
}

#[test]
#[ignore = "needs QEMU"]
fn a_machine_that_is_reverted_to_a_memory_snapshot_ends_and_loses_no_write() {
    let mut cluster = Cluster::start(3);
    let image = Image::of(&mut cluster, 2);
    let (original, load) = outdate_snapshot(&cluster, &image);
    drop(original);
    // The peers must know from their files.
    for at in 0..2 {
        cluster.stop(at);
        cluster.start_node(at);
    }
    resume_until_it_refuses_to_start(&cluster, &image);

    // As the message asks.
    let meta = cluster.home(2).path().join("meta");
    let old = cluster.home(2).path().join("old");
    std::fs::rename(&meta, &old).unwrap();
    std::fs::create_dir(&meta).unwrap();
    std::fs::rename(old.join("node_key"), meta.join("node_key")).unwrap();
    cluster.start_node(2);
    writers::check(&cluster, &[0, 1, 2], load);
    (0..3).for_each(|at| check_kept(&cluster.client(at)));
}

#[test]
#[ignore = "needs QEMU"]
fn a_live_clone_ends_and_its_original_serves_on() {
    let mut cluster = Cluster::start(3);
    let image = Image::of(&mut cluster, 2);
    let (original, load) = outdate_snapshot(&cluster, &image);
    resume_until_it_refuses_to_start(&cluster, &image);
    writers::check(&cluster, &[0, 1], load);
    cluster.kill(1);
    wait_for_status("the original is part of a quorum", 204, || {
        original.client.put("pk", "last", None, "value")
    });
    check_kept(&original.client);
    assert!(
        !original.console().contains("exit code"),
        "{}",
        original.console()
    );
}
