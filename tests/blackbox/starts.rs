//! Tests that a node that finds an unexpected state at startup reports it and damages nothing.

use std::collections::BTreeMap;
use std::fs;
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Duration;
use troupe_harness::{
    Cli, Config, Home, KEY, Node, PROVISIONED, Process, binary, dev_command, free_address, run,
    troupe, unconfigured, wait_for_text, wait_until,
};

const KEY_ID: &str = KEY.split_at(26).0;

/// Every plain file below a folder, with its content. Leaves out the store's files and those that
/// the running node keeps writing: its incarnation and its known peers.
fn contents(dir: &Path) -> BTreeMap<PathBuf, Vec<u8>> {
    let mut found = BTreeMap::new();
    for path in fs::read_dir(dir)
        .unwrap()
        .map(|entry| entry.unwrap().path())
    {
        if path.is_dir() {
            found.extend(contents(&path));
        } else if path.is_file() && !is_written_by_the_node(&path) {
            found.insert(path.clone(), fs::read(&path).unwrap());
        }
    }
    found
}

fn is_written_by_the_node(path: &Path) -> bool {
    let is_of_the_node =
        |name: &str| ["heartbeat", "incarnation", "last-time", "peers"].contains(&name);
    path.parent().is_some_and(|dir| dir.ends_with("store/db"))
        || path
            .file_stem()
            .is_some_and(|name| name.to_str().is_some_and(is_of_the_node))
}

#[test]
fn a_second_dev_in_a_folder_in_use_changes_nothing_there() {
    let node = Node::dev();
    let folder = node.home.path().join("node");
    let before = contents(&folder);
    let mut second = troupe();
    second.args(["dev", "--dir"]).arg(&folder);
    for option in ["--k2v-addr", "--admin-addr", "--rpc-addr"] {
        second.args([option, "127.0.0.1:1"]);
    }
    let output = run(second);
    assert_eq!(output.code, 1);
    assert!(output.err.contains("in use"), "{output:?}");
    assert_eq!(contents(&folder), before);
    assert!(node.cli.try_run(&["status"]).is_success());
    node.client().put("pk", "sk", None, "x").expect(204);
}

/// An address that is reserved for documentation.
const ABSENT: &str = "198.51.100.1:3901";

#[test]
fn a_node_waits_for_the_address_of_each_listener_and_can_be_stopped_meanwhile() {
    let absent = ABSENT.parse().unwrap();
    for (what, config) in [
        ("RPC", Config::at(free_address(), absent, 1)),
        ("K2V API", Config::at(absent, free_address(), 1)),
        (
            "admin API",
            Config::new(1).ending_with(&format!("[admin]\napi_bind_addr = \"{ABSENT}\"\n")),
        ),
    ] {
        let home = Home::new();
        let mut process = home.start(home.configure(&config).command(&["server"]));
        wait_for_text(&format!("waiting to listen on {ABSENT} ({what})"), || {
            process.log()
        });
        process.stop();
    }
}

#[test]
#[ignore = "needs root"]
fn a_node_starts_when_its_address_arrives() {
    let home = Home::new();
    let config = Config::at(free_address(), ABSENT.parse().unwrap(), 1).write(home.path());
    let mut server = unconfigured(Path::new("unshare"));
    server.args([
        "--net",
        "sh",
        "-c",
        "ip link set lo up && exec \"$@\"",
        "sh",
    ]);
    server
        .arg(binary())
        .arg("-c")
        .arg(config)
        .args(["server", "--single-node"]);
    let mut process = home.start(server);
    wait_for_text("waiting to listen", || process.log());
    let mut add = Command::new("nsenter");
    add.args(["--net", "--target", &process.id().to_string()]);
    add.args(["ip", "address", "add", "198.51.100.1/32", "dev", "lo"]);
    assert!(run(add).is_success());
    wait_for_text(&format!("RPC on {ABSENT}"), || process.log());
    process.stop();
}

#[test]
fn a_default_key_that_was_deleted_or_has_expired_stops_no_start() {
    let node = Node::server(Home::new(), &Config::new(1), PROVISIONED);
    node.client().put("pk", "sk", None, "x").expect(204);
    let expired = node
        .cli
        .try_run(&["key", "set", KEY_ID, "--expires-at", "2020-01-01T00:00:00Z"]);
    assert!(expired.is_success(), "{expired:?}");
    let node = Node::server(node.kill(), &Config::new(1), PROVISIONED);
    assert!(node.cli.try_run(&["status"]).is_success());
    assert!(node.log().contains("has expired"), "{}", node.log());
    assert!(
        node.cli
            .try_run(&["key", "delete", "--yes", KEY_ID])
            .is_success()
    );

    let node = Node::server(node.kill(), &Config::new(1), PROVISIONED);
    assert!(node.cli.try_run(&["status"]).is_success());
    assert!(node.log().contains("was deleted"), "{}", node.log());
    node.client().get("pk", "sk").expect(403);
}

#[test]
fn a_damaged_last_time_is_reported_and_replaced() {
    let node = Node::server(Home::new(), &Config::new(1), PROVISIONED);
    node.client().put("pk", "sk", None, "x").expect(204);
    let home = node.kill();
    let file = home.path().join("meta/last-time");
    fs::write(&file, "yesterday").unwrap();

    let node = Node::server(home, &Config::new(1), PROVISIONED);
    node.client().get("pk", "sk").expect(200);
    assert!(
        node.log().contains("last-time: it is damaged"),
        "{}",
        node.log()
    );
    wait_until("the time is saved", || {
        match fs::read_to_string(&file).unwrap() {
            text if text.starts_with(|first: char| first.is_ascii_digit()) => Ok(()),
            text => Err(text),
        }
    });
}

#[test]
fn a_default_key_may_come_from_a_file() {
    let home = Home::new();
    let secret = home.write("key", &format!("{KEY}\n"));
    fs::set_permissions(&secret, fs::Permissions::from_mode(0o600)).unwrap();
    let arguments = [
        "--single-node",
        "--default-bucket",
        "data",
        "--default-key-file",
        secret.to_str().unwrap(),
    ];
    let mut node = Node::server(home, &Config::new(1), &arguments);
    node.client().put("pk", "sk", None, "x").expect(204);
    fs::set_permissions(&secret, fs::Permissions::from_mode(0o644)).unwrap();
    node.process().kill();
    let output = node
        .cli
        .try_run(&["server", "--default-key-file", secret.to_str().unwrap()]);
    assert_eq!(output.code, 2);
    assert!(output.err.contains("chmod 600"), "{output:?}");
}

/// Scripts that set up a cluster wait for the first node, and search its output.
#[test]
fn status_succeeds_once_the_node_answers_and_healthcheck_once_it_serves() {
    let node = Node::server(Home::new(), &Config::new(1), &[]);
    let output = node.cli.try_run(&["status"]);
    assert!(output.is_success(), "{output:?}");
    let shown = output.text();
    let words = [
        "==== HEALTHY NODES ====",
        "NO ROLE ASSIGNED",
        "No nodes currently have a role",
        "troupe layout assign",
        "0 of 1024 shards served",
    ];
    for expected in words {
        assert!(shown.contains(expected), "{expected}: {shown}");
    }
    let output = node.cli.try_run(&["healthcheck"]);
    assert_eq!(output.code, 1);
    assert!(output.err.contains("no layout"), "{output:?}");
    let node = Node::server(node.kill(), &Config::new(1), &["--single-node"]);
    let output = node.cli.try_run(&["status"]);
    assert!(!output.text().contains("NO ROLE ASSIGNED"));
    node.cli.run(&["healthcheck", "--wait", "2m"]);
}

/// The layout decides the number of copies. A configuration that differs must neither change it nor
/// keep the node from starting.
#[test]
fn a_configuration_that_differs_from_the_layout_is_reported_in_the_log_and_in_status() {
    let node = Node::server(Home::new(), &Config::new(1), &["--single-node"]);
    let other = Config::new(3).with("consistency_mode = \"dangerous\"");
    let node = Node::server(node.kill(), &other, &["--single-node"]);
    let output = node.cli.try_run(&["status"]);
    assert!(output.is_success(), "every shard is served");
    let shown = output.text();
    for expected in [
        "`replication_factor` is 3 in this node's configuration and 1 in the cluster's layout",
        "troupe layout config --replication-factor 3",
        "`consistency_mode` is dangerous in this node's configuration and consistent in the cluster's layout",
    ] {
        assert!(shown.contains(expected), "{shown}");
        assert!(node.log().contains(expected), "{}", node.log());
    }
}

#[test]
fn a_configuration_with_secrets_that_others_can_read_is_reported() {
    let secret =
        "rpc_secret = \"4425f5c26c5e11581d3223904324dcb5b5d5dfb14e5e7f35e38c595424f5f1e6\"";
    let warning = "holds secrets (`rpc_secret`) and can be read by others";
    let config = || Config::new(1).with(secret);
    let home = Home::new();
    let open = |home: &Home, mode: u32| {
        let file = home.write("troupe.toml", "");
        fs::set_permissions(file, fs::Permissions::from_mode(mode)).unwrap();
    };
    open(&home, 0o644);
    let node = Node::server(home, &config(), &[]);
    assert!(node.log().contains(warning), "{}", node.log());
    assert!(!node.log().contains("4425f5"));
    for (mode, config) in [
        (0o640, config()),
        (0o644, config().with("allow_world_readable_secrets = true")),
    ] {
        let home = Home::new();
        open(&home, mode);
        let node = Node::server(home, &config, &[]);
        assert!(!node.log().contains(warning), "{}", node.log());
    }
}

/// The start fails with a message that names the rule, without a panic or a half-started node.
#[test]
fn what_no_node_can_run_with_is_refused_with_a_message() {
    let meta = |home: &Home| {
        format!(
            "metadata_dir = \"{}\"\n",
            home.path().join("meta").display()
        )
    };
    let k2v = "[k2v_api]\napi_bind_addr = \"127.0.0.1:0\"\n";
    for (name, wrong) in [
        (
            "metadata_dir",
            "metadata_dir = \"\"\nreplication_factor = 1\n".to_owned() + k2v,
        ),
        ("s3_region", format!("META{k2v}s3_region = \"\"\n")),
        (
            "http_workers",
            format!("META{k2v}[troupe]\nhttp_workers = 1000000\n"),
        ),
        (
            "shard_workers",
            format!("META{k2v}[troupe]\nshard_workers = 1000000\n"),
        ),
    ] {
        let home = Home::new();
        let text = wrong.replace("META", &format!("{}replication_factor = 1\n", meta(&home)));
        let output =
            Cli::new(home.write("troupe.toml", &text)).try_run(&["server", "--single-node"]);
        assert_eq!(output.code, 2, "{name}: {}", output.err);
        assert!(
            output.err.contains(name) && !output.err.contains("panicked"),
            "{output:?}"
        );
        assert!(
            !home.path().join("meta").exists(),
            "{name}: nothing was written"
        );
    }
}

#[test]
fn too_few_file_descriptors_are_refused_with_a_message() {
    for descriptors in [12, 40, 63] {
        let home = Home::new();
        let mut shell = Command::new("sh");
        let script = format!("ulimit -n {descriptors}; exec \"$0\" \"$@\"");
        shell
            .args(["-c", &script])
            .arg(binary())
            .args(["dev", "--dir"])
            .arg(home.path().join("node"));
        let output = run(shell);
        assert_eq!(output.code, 1, "{descriptors}: {}", output.err);
        let expected = format!("the limit of open files is {descriptors}");
        assert!(
            output.err.contains(&expected) && !output.err.contains("panicked"),
            "{output:?}"
        );
        assert!(
            !home.path().join("node/store").exists(),
            "nothing was started"
        );
    }
}

/// Regression: a thread that the system refused ended the start with a panic, or left a node that
/// served no requests.
#[test]
#[ignore = "needs root"]
fn a_node_that_is_refused_a_thread_logs_it_and_exits() {
    // The limit applies to a user, and not to root.
    let user = 200_000 + std::process::id() % 100_000;
    let home = Home::new();
    std::os::unix::fs::chown(home.path(), Some(user), None).expect("root gives the folder away");
    // The folder of the build may be private.
    let copy = home.path().join("troupe");
    assert!(
        Command::new("install")
            .arg(binary())
            .arg(&copy)
            .status()
            .unwrap()
            .success()
    );
    let mut refused = 0;
    for threads in 2..100 {
        let mut command = Command::new("setpriv");
        let script = format!("ulimit -u {threads}; exec \"$0\" \"$@\"");
        command.args([
            &format!("--reuid={user}"),
            "--clear-groups",
            "bash",
            "-c",
            &script,
        ]);
        command.arg(&copy);
        let log = home.path().join(format!("{threads}.log"));
        let mut process = Process::start(dev_command(command, &home, "127.0.0.1:0"), &log);
        loop {
            if let Some(status) = process.has_ended() {
                assert_eq!(
                    status.code(),
                    Some(1),
                    "with {threads} threads: {}",
                    process.log()
                );
                assert!(
                    process.log().contains("error: "),
                    "with {threads} threads: {}",
                    process.log()
                );
                refused += 1;
                break;
            }
            let socket = home.path().join("node/admin.sock");
            if std::os::unix::net::UnixStream::connect(socket).is_ok()
                && process.log().contains(" started: ")
            {
                // The node may still find that a server has no threads.
                std::thread::sleep(Duration::from_millis(200));
                if process.has_ended().is_none() {
                    assert!(refused > 3, "{refused} limits were too low");
                    return;
                }
            }
            std::thread::sleep(Duration::from_millis(5));
        }
    }
    panic!("it never starts");
}
