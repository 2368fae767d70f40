//! Tests the `troupe` commands from another machine, which has only the node's admin port and an
//! admin token.

use serde_json::json;
use std::io::{Read, Write};
use std::net::TcpListener;
use troupe_harness::{Home, Node, free_address, run, troupe, wait_until};

/// An operator's machine.
pub(crate) struct Workstation {
    pub(crate) home: Home,
    pub(crate) endpoint: String,
    pub(crate) token: String,
}

impl Workstation {
    fn with_scope(node: &Node, scope: &str) -> Workstation {
        let made = node.admin().post(
            "/v2/CreateAdminToken",
            &[],
            &json!({ "name": scope, "scope": [scope] }),
        );
        let token = made.expect(200).json()["secretToken"]
            .as_str()
            .unwrap()
            .to_owned();
        Workstation {
            home: Home::new(),
            endpoint: format!("http://{}", node.admin_addr()),
            token,
        }
    }

    /// Runs a command that must exit with `code`, and returns everything that it printed.
    #[track_caller]
    pub(crate) fn run(&self, line: &str, code: i32) -> String {
        let mut command = troupe();
        command
            .current_dir(self.home.path())
            .env("TROUPE_ADMIN__ADMIN_TOKEN", &self.token);
        // A proxy would see the token.
        command
            .env("ALL_PROXY", format!("http://{}", free_address()))
            .env_remove("NO_PROXY")
            .env_remove("no_proxy");
        command
            .args(["--endpoint", &self.endpoint])
            .args(line.split(' '));
        let ran = run(command);
        assert_eq!(ran.code, code, "{line}: {ran:?}");
        ran.printed()
    }

    #[track_caller]
    pub(crate) fn check(&self, line: &str, code: i32, expected: &str) {
        let printed = self.run(line, code);
        assert!(printed.contains(expected), "{line}: {printed}");
    }
}

#[test]
fn commands_work_through_the_admin_port_or_say_why_not() {
    let node = Node::dev();
    node.client().put("pk", "sk", None, [7; 123]).expect(204);
    let mut remote = Workstation::with_scope(&node, "*");
    for line in [
        "stats",
        "healthcheck --wait 2m",
        "worker list",
        "layout show",
        "repair tables",
        "admin-token list",
        "json-api ListKeys",
    ] {
        remote.run(line, 0);
    }
    remote.check("status", 0, &remote.run("node id -q", 0)[..16]);
    remote.check("bucket list", 0, "123 B");
    let metrics = node.admin().get("/metrics", &[]);
    assert!(
        metrics
            .text()
            .contains(&format!("troupe_bucket_bytes{{bucket=\"{}\",", node.bucket)),
        "{metrics}"
    );

    remote.check(
        "key list --admin-token wrong",
        1,
        "ListKeys: the token is unknown",
    );
    remote.check("meta new-cluster --yes", 2, "run it on the node's machine");
    remote.endpoint = format!("http://{}", free_address());
    remote.check("status", 3, "cannot be reached");
    remote.token.clear();
    remote.check("status", 2, "needs a token");
    for endpoint in ["node:3903", "http://node:99999", "http://user@node"] {
        remote.endpoint = endpoint.to_owned();
        remote.check("status", 2, "such as https://");
    }
    remote.endpoint = "http://user:secret@node".to_owned();
    remote.check("status", 2, "a URL with a secret");
}

#[test]
fn deleting_a_key_first_names_a_way_to_disable_it_that_can_be_undone() {
    let node = Node::dev();
    let remote = Workstation::with_scope(&node, "*");
    let key = &node.credentials.key_id;
    let asked = remote.run(&format!("key delete {key}"), 2);
    remote.run(
        asked
            .lines()
            .find_map(|line| line.trim().strip_prefix("troupe "))
            .unwrap(),
        0,
    );
    let put = || node.client().put("pk", "sk", None, "value");
    wait_until("the key is refused", || {
        if put().status == 403 {
            Ok(())
        } else {
            Err(String::new())
        }
    });
    remote.run(&format!("key set {key} --never-expires"), 0);
    put().expect(204);
}

#[test]
#[ignore = "slow: run `.ci/run slow_tests`"]
fn commands_end_beside_a_frozen_node() {
    let node = Node::dev();
    let remote = Workstation::with_scope(&node, "*");
    node.signal("STOP");
    std::thread::scope(|scope| {
        for line in ["healthcheck --wait 2s", "status", "meta snapshot"] {
            let cli = &node.cli;
            let remote = &remote;
            scope.spawn(move || remote.check(line, 3, "does not answer"));
            scope.spawn(move || {
                let ran = cli.try_run(&Vec::from_iter(line.split(' ')));
                assert!(
                    ran.code == 3 && ran.err.contains("does not answer"),
                    "{line}: {ran:?}"
                );
            });
        }
    });
    node.signal("CONT");
    remote.run("healthcheck --wait 1m", 0);
}

#[test]
fn a_port_that_speaks_no_http_is_named() {
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let endpoint = format!("http://{}", listener.local_addr().unwrap());
    let server = std::thread::spawn(move || {
        let (mut stream, _) = listener.accept().unwrap();
        stream.read_exact(&mut [0]).unwrap();
        stream.write_all(b"SSH-2.0\r\n\r\n").unwrap();
        stream
    });
    Workstation {
        home: Home::new(),
        endpoint,
        token: "token".to_owned(),
    }
    .check("status", 3, "is not HTTP");
    server.join().unwrap();
}
