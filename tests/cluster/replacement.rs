//! Layout commands while nodes are down: none of them lowers redundancy without a warning.

use std::process::Stdio;
use std::time::{Duration, Instant};
use troupe_harness::wait::TIMEOUT;
use troupe_harness::{Cluster, Item, Process, wait_until};

/// What `layout show` says of a node, in the current layout and among the staged changes.
fn rows<'s>(shown: &'s str, id: &str) -> Vec<&'s str> {
    shown.lines().filter(|line| line.starts_with(id)).collect()
}

#[test]
fn a_layout_with_a_node_that_is_down_is_applied_only_if_the_operator_confirms() {
    let mut cluster = Cluster::start(3);
    let [one, down] = [1, 2].map(|at| cluster.members[at].id.clone());
    cluster.kill(2);
    cluster.command(0, &["layout", "assign", "-z", "elsewhere", &one]);
    cluster.command(0, &["layout", "assign", "-z", "elsewhere too", &down]);
    let shown = cluster.command(0, &["layout", "show"]);
    assert!(
        rows(&shown, &one).iter().all(|row| row.ends_with(" up")),
        "{shown}"
    );
    let rows_of_down = rows(&shown, &down);
    let is_marked = |row: &&str| row.contains("down for") || row.contains("not connected for");
    assert!(
        rows_of_down.len() == 2 && rows_of_down.iter().all(is_marked),
        "{shown}"
    );

    let said = cluster.members[0]
        .cli
        .fail(&["layout", "apply", "--version", "2"])
        .err;
    let wanted = [
        &down,
        "1024 shards",
        "fewer copies",
        "layout apply --version 2 --allow-down-nodes",
    ];
    assert!(
        wanted.iter().all(|part| said.contains(part)) && !said.contains(&one),
        "{said}"
    );
    assert_eq!(cluster.layout_version(), 1);
    cluster.command(
        0,
        &["layout", "apply", "--version", "2", "--allow-down-nodes"],
    );
    assert_eq!(cluster.layout_version(), 2);
}

/// Starts `layout replace` repeatedly and kills it a little later each time, until it completes.
fn replace_with_interruptions(cluster: &Cluster, arguments: &[&str]) -> u32 {
    let home = &cluster.node(0).home;
    for round in 1.. {
        let mut command = cluster.members[0].cli.command(arguments);
        command.stdout(Stdio::null());
        let mut process = Process::start(command, &home.path().join("replace.log"));
        let began = Instant::now();
        let timeout = Duration::from_millis(50) * round;
        while began.elapsed() < timeout.min(TIMEOUT) {
            if let Some(status) = process.has_ended() {
                assert!(status.success(), "round {round}: {}", process.log());
                return round;
            }
            std::thread::sleep(Duration::from_millis(5));
        }
        process.kill();
    }
    unreachable!("it ends")
}

#[test]
fn a_node_that_lost_its_disk_and_its_key_is_replaced_by_one_command_whatever_interrupts_it() {
    let mut cluster = Cluster::start(3);
    let written = cluster.client(0);
    (0..50).for_each(|at| {
        _ = written
            .put(&format!("pk-{at}"), "sk", None, "kept")
            .expect(204)
    });
    cluster.kill(2);
    let dead = cluster.members[2].id.clone();
    let new = cluster.add_node();
    let new_id = cluster.members[new].id.clone();
    let replace = ["layout", "replace", &dead[..16], &new_id[..16], "--yes"];

    // Another replica of the same shards is down as well.
    let other = cluster.members[1].id.clone();
    cluster.kill(1);
    let said = cluster.members[0].cli.fail(&replace).err;
    assert!(
        said.contains(&other) && said.contains("without a majority"),
        "{said}"
    );
    let shown = cluster.command(0, &["layout", "show"]);
    assert!(
        !shown.contains("STAGED"),
        "a refused command leaves nothing behind: {shown}"
    );
    cluster.start_node(1);
    cluster.wait_until_all_are_linked();

    let said = cluster.members[0].cli.fail(&replace[..4]).err;
    assert!(
        said.contains("takes its place") && said.contains("--yes"),
        "{said}"
    );
    let rounds = replace_with_interruptions(&cluster, &replace);
    println!("the command came to its end when it was run {rounds} times");
    let again = cluster.command(0, &replace);
    assert!(again.contains("holds all of its shards"), "{again}");
    let layout = cluster
        .admin(0)
        .get("/v2/GetClusterLayout", &[])
        .expect(200)
        .json();
    assert_eq!(layout["version"], 2, "it was applied once");
    let roles = layout["roles"].as_array().unwrap();
    let role = roles
        .iter()
        .find(|role| role["id"] == new_id.as_str())
        .expect("the new node has a role");
    assert_eq!(
        (&role["zone"], &role["capacity"]),
        (&"zone2".into(), &1_000_000_000_u64.into())
    );

    cluster.kill(1);
    for at in 0..50 {
        let client = cluster.client(new);
        let key = format!("pk-{at}");
        wait_until("the item is read", || {
            match client.get_accepting(&key, "sk", "application/json") {
                answer if answer.status == 503 => Err(answer.to_string()),
                answer => {
                    assert!(Item::of_answer(&answer.expect(200)).holds(&[Some("kept")]));
                    Ok(())
                }
            }
        });
    }
}
