//! Controls the fault-injecting proxy `tests/clients/python_js/proxy.py`, which documents its fault
//! scripts, and loads the fault cases that every client must pass.

use serde_json::Value;
use std::io::{BufRead, BufReader};
use std::net::SocketAddr;
use std::process::{Command, Stdio};
use std::sync::LazyLock;
use troupe_harness::{Connection, Process, Request};

/// One process serves all tests. It ends with this program, which holds its input.
static CONTROL: LazyLock<(Process, SocketAddr)> = LazyLock::new(|| {
    let mut command = Command::new("python3");
    command.arg(concat!(
        env!("CARGO_MANIFEST_DIR"),
        "/tests/clients/python_js/proxy.py"
    ));
    let mut process = Process::spawn(command.stdin(Stdio::piped()).stdout(Stdio::piped()));
    let port = BufReader::new(process.child.stdout.take().unwrap())
        .lines()
        .next()
        .unwrap()
        .unwrap();
    (process, format!("127.0.0.1:{port}").parse().unwrap())
});

/// An endpoint before one node.
pub(crate) struct FaultyProxy {
    pub(crate) endpoint: String,
}

impl FaultyProxy {
    pub(crate) fn start(node: SocketAddr, script: &str) -> Self {
        Self {
            endpoint: control(&format!("/endpoint/{script}"), &node.to_string()),
        }
    }

    /// How many writes have arrived.
    pub(crate) fn writes(&self) -> usize {
        control(&format!("/writes/{}", self.port()), "")
            .parse()
            .unwrap()
    }

    fn port(&self) -> &str {
        self.endpoint.rsplit(':').next().unwrap()
    }
}

/// One call through new endpoints with faults, and its outcome: `ok` or `unknown`.
#[derive(Debug)]
pub(crate) struct FaultCase {
    /// It names the faults, and serves as a sort key.
    pub(crate) name: String,
    pub(crate) endpoints: String,
    pub(crate) call: &'static str,
    pub(crate) result: String,
}

/// The cases of `tests/vectors/faults.json`.
pub(crate) fn fault_cases(node: SocketAddr) -> Vec<FaultCase> {
    let mut cases = Vec::new();
    for fault in serde_json::from_str::<Vec<Value>>(include_str!("../vectors/faults.json")).unwrap()
    {
        let scripts: Vec<_> = fault["endpoints"]
            .as_array()
            .unwrap()
            .iter()
            .filter_map(Value::as_str)
            .collect();
        for call in ["get", "incr", "insert"] {
            let Some(result) = fault[call].as_str() else {
                continue;
            };
            let endpoints: Vec<_> = scripts
                .iter()
                .map(|script| FaultyProxy::start(node, script).endpoint)
                .collect();
            let name = format!("{call}/{}", scripts.join("/"));
            cases.push(FaultCase {
                name,
                endpoints: endpoints.join(","),
                call,
                result: result.to_owned(),
            });
        }
    }
    cases
}

fn control(path: &str, query: &str) -> String {
    Connection::open(CONTROL.1)
        .unwrap()
        .call(&Request::new("POST", path, query))
        .unwrap()
        .text()
        .to_owned()
}
