//! Grows a cluster from one node to three and shrinks it again, with the exact commands of the
//! guides. Also tests what a node reports if it ran alone before it met the cluster.

use crate::guide::{Machine, Site, Step, serves, set_up, steps_of};
use std::collections::BTreeMap;
use troupe_harness::{
    Client, ClusterPermit, Config, Credentials, Home, Node, RPC_SECRET, wait_for_text, wait_until,
};

pub(crate) const PAGES: &str = include_str!("../../docs/how-to/grow.md");

const MACHINE_1: &str = "machine 1";
const OTHERS: &str = "machines 2 and 3";

/// Runs `troupe dev` on a machine until it is asked to stop, in the folder where an operator would
/// have typed it.
fn run_dev(machine: &Machine, meanwhile: impl FnOnce(&Client)) -> Credentials {
    machine.run(
        "install -m 755 troupe /usr/local/bin/troupe
        troupe dev --k2v-addr $ADDRESS:3904 --admin-addr $ADDRESS:3903 --rpc-addr $ADDRESS:3901 \\
            </dev/null >$MACHINE/exports 2>>$MACHINE/log & echo $! >$MACHINE/pid",
    );
    wait_for_text("K2V_BUCKET", || machine.run("cat $MACHINE/exports"));
    let said = machine.run("cat $MACHINE/exports");
    let exports: BTreeMap<&str, &str> = said
        .lines()
        .filter_map(|line| line.strip_prefix("export ")?.split_once('='))
        .collect();
    let credentials = Credentials {
        key_id: exports["AWS_ACCESS_KEY_ID"].to_owned(),
        secret: exports["AWS_SECRET_ACCESS_KEY"].to_owned(),
        region: exports["AWS_REGION"].to_owned(),
    };
    meanwhile(&client(machine, &credentials));
    machine.run("systemctl stop troupe");
    credentials
}

/// A client of the bucket that `troupe dev` makes.
fn client(machine: &Machine, credentials: &Credentials) -> Client {
    let addr = format!("{}:3904", machine.address()).parse().unwrap();
    Client::new(addr, credentials.clone(), "dev")
}

fn reads(machine: &Machine, credentials: &Credentials, key: &str, value: &str) {
    let client = client(machine, credentials);
    wait_until(&format!("{key} is read at {}", machine.address()), || {
        let answer = client.get_accepting("fruit", key, "application/octet-stream");
        if answer.status == 200 && answer.text() == value {
            Ok(())
        } else {
            Err(answer.to_string())
        }
    });
}

#[test]
fn what_one_node_holds_lies_on_three_and_then_on_one_again() {
    let _permit = ClusterPermit::take(3);
    let machines: Vec<Machine> = (1..=3)
        .map(|number| Machine::new(Site::Growing, number))
        .collect();
    let (first, others) = machines.split_first().unwrap();
    let key = run_dev(first, |client| {
        _ = client.put("fruit", "apple", None, "red").expect(204)
    });
    let mut steps = steps_of(PAGES)
        .into_iter()
        .filter(|step| [MACHINE_1, OTHERS].contains(&step.place));
    let mut follow = |place: &str| {
        let Step {
            place: named,
            script,
        } = steps.next().unwrap();
        assert_eq!(named, place);
        let on = if place == OTHERS {
            others
        } else {
            std::slice::from_ref(first)
        };
        // The page waits for an hour. The test uses its own timeout.
        let script = script.replace("--wait 1h", "--wait 5m");
        let script = match script.contains("ID2") {
            true => script
                .replace("ID2", &others[0].id())
                .replace("ID3", &others[1].id()),
            false => script,
        };
        on.iter().for_each(|machine| _ = machine.run(&script));
    };

    follow(MACHINE_1);
    machines.iter().for_each(set_up);
    wait_until("the new nodes have found the first one", || {
        let shown = others
            .iter()
            .map(|machine| machine.run("troupe status || true"));
        let shown: Vec<String> = shown.collect();
        if shown
            .iter()
            .all(|shown| shown.contains("layout version 1,"))
        {
            Ok(())
        } else {
            Err(shown.concat())
        }
    });
    reads(first, &key, "apple", "red");
    follow(MACHINE_1);
    machines.iter().for_each(serves);
    machines
        .iter()
        .for_each(|machine| reads(machine, &key, "apple", "red"));
    client(&others[1], &key)
        .put("fruit", "pear", None, "green")
        .expect(204);
    // Any one of three may be away now, the one that was alone before as well.
    first.run("systemctl stop troupe");
    others
        .iter()
        .for_each(|machine| reads(machine, &key, "apple", "red"));
    first.run("systemctl start troupe");
    machines.iter().for_each(serves);

    follow(OTHERS);
    follow(MACHINE_1);
    others
        .iter()
        .for_each(|machine| _ = machine.run("systemctl stop troupe"));
    wait_for_text("1024 of 1024 shards served", || {
        first.run("troupe status || true")
    });
    for (item, value) in [("apple", "red"), ("pear", "green")] {
        reads(first, &key, item, value);
    }
    client(first, &key)
        .put("fruit", "plum", None, "blue")
        .expect(204);
    assert!(
        steps.next().is_none(),
        "the page has steps that nobody tried"
    );
}

/// A node with a cluster of its own.
fn alone(secret: &str) -> (Node, String) {
    let config = Config::new(1).with_peers(secret, &[]);
    (
        Node::server(Home::new(), &config, &["--single-node"]),
        config.rpc.to_string(),
    )
}

#[test]
fn a_node_that_was_started_alone_says_what_to_do_when_it_meets_a_cluster() {
    let (node, _) = alone(RPC_SECRET);
    let (_other, rpc) = alone(RPC_SECRET);
    let command = |arguments: &[&str]| {
        let ran = node.cli.try_run(arguments);
        (ran.is_success(), ran.printed())
    };
    let (is_connected, said) = command(&["node", "connect", &rpc]);
    assert!(!is_connected, "{said}");
    let advises = |said: &str| {
        said.contains("different clusters") && said.contains("out of its `metadata_dir`")
    };
    assert!(advises(&said), "{said}");
    // The command may get its answer first.
    wait_until("the log says it too", || {
        if advises(&node.log()) {
            Ok(())
        } else {
            Err(node.log())
        }
    });
    let (_, status) = command(&["status"]);
    assert!(
        !status.contains(&rpc),
        "a failed connect leaves nothing behind: {status}"
    );
}
