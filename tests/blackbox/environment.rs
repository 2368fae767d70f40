//! Tests a node in common restricted environments: no privileges, few file descriptors, a caching
//! proxy, and file systems that are not designed for databases.

use rustix::process::{Pid, Resource, Rlimit, getrlimit, prlimit};
use std::fs;
use std::process::Command;
use troupe_harness::{Config, Connection, Home, Node, PROVISIONED, Request, flood, run, troupe};

#[test]
#[ignore = "needs root"]
fn the_nodes_of_these_tests_have_no_capabilities() {
    for node in [
        Node::dev(),
        Node::server(Home::new(), &Config::new(1), PROVISIONED),
    ] {
        let status = fs::read_to_string(format!("/proc/{}/status", node.pid())).unwrap();
        assert!(status.contains("CapPrm:\t0000000000000000"), "{status}");
    }
}

#[test]
fn no_answer_may_be_kept_by_a_proxy() {
    let node = Node::dev();
    let client = node.client();
    let index = || client.request("GET", None, &[]);
    let unsigned = Request::new("GET", "/v2/ListKeys", "").with("host", "localhost");

    let answers = [
        client.get("pk", "sk").expect(404),
        client.put("pk", "sk", None, "x").expect(204),
        client.get("pk", "sk").expect(200),
        client.call(index()).expect(200),
        client.exchange(&index()).expect(403),
        node.admin().get("/v2/ListKeys", &[]).expect(200),
        Connection::open_at(node.admin_addr())
            .unwrap()
            .call(&unsigned)
            .unwrap(),
    ];
    for (at, answer) in answers.iter().enumerate() {
        assert_eq!(answer.header("cache-control"), Some("no-store"), "{at}");
    }
}

#[test]
fn a_burst_of_connections_leaves_descriptors_for_the_store() {
    let node = Node::dev_under(Home::new(), "ulimit -n 128; export TROUPE_HTTP_WORKERS=1");

    // The node finds the whole burst in its backlog.
    node.signal("STOP");
    let _burst = flood::send(node.addr, b"", 200);
    node.signal("CONT");

    node.client().put("pk", "sk", None, "x").expect(204);
    assert!(
        !node.log().contains("Too many open files"),
        "{}",
        node.log()
    );
}

#[test]
fn the_store_takes_writes_while_no_file_can_be_opened() {
    let node = Node::dev();
    let client = node.client();
    client.put("pk", "first", None, "x").expect(204);
    let limit_files = |current| {
        let pid = Pid::from_raw(node.pid().cast_signed());
        let maximum = getrlimit(Resource::Nofile).maximum;
        prlimit(pid, Resource::Nofile, Rlimit { current, maximum })
            .unwrap()
            .current
    };

    // The client keeps its connection.
    let usual = limit_files(Some(0));
    let value = vec![b'v'; 512 << 10];
    let keys: Vec<String> = (0..16).map(|number| number.to_string()).collect();
    for key in &keys {
        client.put("pk", key, None, value.clone()).expect(204);
    }
    limit_files(usual);

    let node = Node::dev_in(node.stop(), &[]);
    let index = node.client().call(node.client().request("GET", None, &[]));
    assert_eq!(
        index.expect(200).json()["partitionKeys"][0]["entries"],
        keys.len() + 1
    );
}

/// A file system at `disk` in a temporary folder.
struct Mounted(Home);

impl Mounted {
    fn by(script: &str) -> Mounted {
        let mounted = Mounted(Home::new());
        let script = format!("mkdir disk branch && truncate -s 1G image && {script}");
        assert!(mounted.shell(&script), "{script}");
        mounted
    }

    fn shell(&self, script: &str) -> bool {
        let mut shell = Command::new("sh");
        shell.current_dir(self.0.path()).arg("-c");
        // A driver that stays in the background must not keep the test's output open.
        shell.arg(format!("exec >log 2>&1; {script}"));
        shell.status().unwrap().success()
    }
}

impl Drop for Mounted {
    fn drop(&mut self) {
        self.shell("umount disk");
    }
}

#[test]
#[ignore = "needs FUSE"]
fn a_file_system_that_cannot_hold_a_node_is_told_what_it_lacks() {
    for (mount, lacks) in [
        (
            "mergerfs -o cache.files=off \"$PWD/branch\" disk",
            "lacks shared memory maps",
        ),
        (
            "mkfs.exfat image && mount -t exfat-fuse -o loop image disk",
            "lacks file permissions and hard links",
        ),
        (
            "mkfs.ntfs -QF image && ntfs-3g image disk",
            "lacks file permissions, ",
        ),
    ] {
        let mounted = Mounted::by(mount);
        let file = Config::new(1).write(&mounted.0.path().join("disk"));

        // What the first attempt leaves behind does not change the advice.
        for _ in 0..2 {
            let mut server = troupe();
            server
                .arg("-c")
                .arg(&file)
                .args(["server", "--single-node"]);
            let ended = run(server);
            assert_eq!(ended.code, 1, "{mount}: {ended:?}");
            assert!(ended.err.contains(lacks), "{mount}: {ended:?}");
        }
    }
}
