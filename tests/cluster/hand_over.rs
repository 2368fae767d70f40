//! Tests that dead joining nodes and slow clients neither stop reads during a layout change nor
//! delay the change.

use crate::membership::wait_until_converged;
use serde_json::{Value, json};
use std::io::{Read, Write};
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;
use troupe_harness::{
    Client, Cluster, Connection, Request, base64, wait_for_status, wait_until, wait_within,
};

const ITEMS: usize = 40;

/// Three nodes with items, and layout version 2, which gives many shards to two dead nodes.
fn with_two_dead_joining_nodes() -> Cluster {
    let mut cluster = Cluster::start(3);
    let client = cluster.client(0);
    (0..ITEMS).for_each(|at| {
        _ = client
            .put(&format!("pk-{at}"), "sk", None, "kept")
            .expect(204)
    });
    for at in [cluster.add_node(), cluster.add_node()] {
        cluster.command(
            0,
            &[
                "layout",
                "assign",
                "-z",
                &format!("zone{at}"),
                "-c",
                "2G",
                &cluster.members[at].id,
            ],
        );
        cluster.kill(at);
    }
    cluster.command(
        0,
        &["layout", "apply", "--version", "2", "--allow-down-nodes"],
    );
    cluster
}

fn check_reads(client: &Client) {
    for pk in (0..ITEMS).map(|at| format!("pk-{at}")) {
        assert!(client.read(&pk, "sk").holds(&[Some("kept")]));
        assert_eq!(
            client.poll_range(&pk, &json!({})).expect(200).json()["items"][0]["sk"],
            "sk"
        );
    }
    assert_eq!(
        client.index(&[]).expect(200).json()["partitionKeys"]
            .as_array()
            .unwrap()
            .len(),
        ITEMS
    );
}

fn check_writes(cluster: &Cluster) {
    let client = cluster.client(0);
    for at in 0..ITEMS {
        // Another node may coordinate the write, and learn a moment later that the change is over.
        wait_for_status("a write is acknowledged", 204, || {
            client.put(&format!("pk-{at}"), "then", None, "new")
        });
    }
}

#[test]
fn a_version_whose_new_nodes_died_takes_nothing_offline_and_is_cancelled() {
    let cluster = with_two_dead_joining_nodes();
    (0..3).for_each(|at| check_reads(&cluster.client(at).once()));
    let status = cluster.command(0, &["status"]);
    assert!(
        status.contains("troupe layout cancel --version 2"),
        "{status}"
    );
    for (arguments, words) in [
        (&["1", "--yes"][..], "cannot be cancelled"),
        (&["2"], "loses its role"),
    ] {
        let output =
            cluster.try_command(0, &[&["layout", "cancel", "--version"], arguments].concat());
        let said = &output.err;
        assert!(!output.is_success() && said.contains(words), "{said}");
    }
    assert_eq!(cluster.layout_version(), 2);

    cluster.command(0, &["layout", "cancel", "--version", "2", "--yes"]);
    wait_until_converged(&cluster);
    check_writes(&cluster);
    check_reads(&cluster.client(1));
}

/// Nothing happens for a minute of this test.
#[test]
fn writes_go_on_without_an_operator_after_the_second_of_two_nodes_died_as_a_joining_node() {
    let mut cluster = Cluster::start(1);
    let client = cluster.client(0);
    (0..ITEMS).for_each(|at| {
        _ = client
            .put(&format!("pk-{at}"), "sk", None, "kept")
            .expect(204)
    });
    let new = cluster.add_node();
    cluster.command(
        0,
        &[
            "layout",
            "assign",
            "-z",
            "other",
            "-c",
            "2G",
            &cluster.members[new].id,
        ],
    );
    cluster.command(0, &["layout", "config", "--replication-factor", "2"]);
    cluster.kill(new);
    cluster.command(
        0,
        &["layout", "apply", "--version", "2", "--allow-down-nodes"],
    );
    client.put("pk-0", "refused", None, "new").expect(503);

    cluster.release_permit();
    wait_within(Duration::from_secs(300), "the version is withdrawn", || {
        if cluster.layout_version() == 3 {
            Ok(())
        } else {
            Err("version 2".to_owned())
        }
    });
    check_writes(&cluster);
    let create = client.request("PUT", Some("pk-0"), &[("sort_key", "with a condition")]);
    cluster
        .client(0)
        .call(create.with("if-none-match", "*").with_body("new"))
        .expect(204);
    assert!((0..ITEMS).all(|at| {
        cluster
            .client(0)
            .read(&format!("pk-{at}"), "sk")
            .holds(&[Some("kept")])
    }));
    let is_reported = || {
        cluster
            .command(0, &["status"])
            .contains("layout version 2 was cancelled")
    };
    assert!(is_reported());
    cluster.command(0, &["layout", "revert"]);
    assert!(!is_reported());
}

#[test]
fn a_version_whose_new_nodes_died_is_replaced_without_giving_up_data() {
    let cluster = with_two_dead_joining_nodes();
    (3..5).for_each(|at| _ = cluster.command(0, &["layout", "remove", &cluster.members[at].id]));
    cluster.apply();
    cluster.command(0, &["layout", "skip-dead-nodes", "--version", "3"]);
    wait_until_converged(&cluster);
    check_writes(&cluster);
    check_reads(&cluster.client(1));
}

#[test]
fn a_member_that_was_down_when_a_removed_node_was_added_again_lets_it_in() {
    let mut cluster = Cluster::start(3);
    let again = cluster.add_node();
    let id = cluster.members[again].id.clone();
    for change in [
        &["layout", "assign", "-z", "z", "-g", &id][..],
        &["layout", "remove", &id],
    ] {
        cluster.command(0, change);
        cluster.apply();
        wait_until_converged(&cluster);
    }
    wait_until("the member has cut the node off", || {
        let status = cluster
            .admin(1)
            .get("/v2/GetClusterStatus", &[])
            .expect(200)
            .json();
        let is_up = |node: &Value| node["id"] == id.as_str() && node["isUp"] == true;
        if status["nodes"].as_array().unwrap().iter().any(is_up) {
            Err(status.to_string())
        } else {
            Ok(())
        }
    });
    cluster.command(1, &["layout", "assign", "-z", "z", "-g", &id]);
    cluster.kill(1);
    cluster.start_node(1);
    cluster.kill(again);
    cluster.start_node_unawaited(again);
    cluster.apply();
    wait_until_converged(&cluster);
    cluster.wait_until_all_are_linked();
}

/// Reads an answer at 40 kB/s, which takes minutes, until `may_hurry`. `begun` is called after its
/// first bytes.
fn read_slowly(
    cluster: &Cluster,
    request: Request,
    begun: impl FnOnce(),
    may_hurry: &AtomicBool,
) -> Value {
    let mut stream = Connection::open_narrow(cluster.members[0].k2v_addr)
        .unwrap()
        .into_stream();
    stream
        .write_all(&cluster.credentials.sign(request).to_bytes())
        .unwrap();
    let mut head = vec![0; 1];
    stream.read_exact(&mut head).unwrap();
    begun();
    while !may_hurry.load(Ordering::Relaxed) {
        assert_eq!(
            (&stream).take(4_000).read_to_end(&mut head).unwrap(),
            4_000,
            "the answer ended early"
        );
        std::thread::sleep(Duration::from_millis(100));
    }
    let mut all = std::io::BufReader::new(head.as_slice().chain(stream));
    troupe_harness::Response::read(&mut all, false)
        .unwrap()
        .expect(200)
        .json()
}

/// Two clients read 16 MB slowly through node 0, while `change` takes the partition to other
/// replicas.
fn check_slow_readers(cluster: &Cluster, change: impl FnOnce()) {
    let client = cluster.client(0);
    let value = vec![b'v'; 100_000];
    let keys: Vec<String> = (0..120).map(|at| format!("{at:03}")).collect();
    keys.iter()
        .for_each(|key| _ = client.put("big", key, None, &value).expect(204));
    let search = client
        .request("POST", None, &[("search", "")])
        .with_body(r#"[{"partitionKey":"big"}]"#);
    let poll = client.poll_range_request("big", &json!({}));
    let may_hurry = &AtomicBool::new(false);
    let (begun, have_begun) = std::sync::mpsc::channel();
    let [search, poll] = std::thread::scope(|scope| {
        let readers = [(search, begun.clone()), (poll, begun)].map(|(request, begun)| {
            scope.spawn(move || {
                read_slowly(cluster, request, move || begun.send(()).unwrap(), may_hurry)
            })
        });
        assert_eq!(have_begun.iter().count(), 2);
        change();
        wait_until_converged(cluster);
        may_hurry.store(true, Ordering::Relaxed);
        readers.map(|reader| reader.join().unwrap())
    });
    let values = json!([base64(&value)]);
    for items in [&search[0]["items"], &poll["items"]].map(|items| items.as_array().unwrap()) {
        assert_eq!(
            items
                .iter()
                .map(|item| item["sk"].as_str().unwrap())
                .collect::<Vec<_>>(),
            keys
        );
        assert!(items.iter().all(|item| item["v"] == values));
    }
}

#[test]
fn slow_readers_hold_no_change_up_and_go_on_at_the_new_replicas() {
    let mut cluster = Cluster::start(3);
    let new = cluster.add_node();
    check_slow_readers(&cluster, || {
        cluster.command(0, &["layout", "assign", "-g", &cluster.members[0].id]);
        cluster.assign(&[new]);
    });
}

#[test]
fn slow_readers_of_a_sole_replica_go_on_when_its_shards_leave() {
    let cluster = Cluster::start(3);
    let assign =
        |at: usize, role| cluster.command(0, &["layout", "assign", role, &cluster.members[at].id]);
    cluster.command(
        0,
        &["layout", "config", "--replication-factor", "1", "--yes"],
    );
    (1..3).for_each(|at| _ = assign(at, "-g"));
    cluster.apply();
    wait_until_converged(&cluster);
    check_slow_readers(&cluster, || {
        assign(0, "-g");
        assign(1, "-c1G");
        cluster.apply();
    });
}
