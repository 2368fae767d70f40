//! One client's access to all nodes: its connections, its deadlines, and the classification of each
//! write's result.

use crate::cluster::K2V_PORT;
use crate::history::{Outcome, Values};
use base64::Engine;
use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};
use serde_json::{Value, json};
use std::collections::BTreeMap;
use std::net::{IpAddr, SocketAddr, TcpStream};
use std::sync::{Arc, Mutex};
use std::time::Duration;
use troupe_harness::percent::{encoded, query_of};
use troupe_harness::{BUCKET, Connection, Credentials, Request, Response, base64};

/// How long a client waits for an answer beyond what it asked to wait for.
const TIMEOUT: Duration = Duration::from_secs(6);

/// Promises that were broken, as they were seen.
#[derive(Clone, Debug, Default)]
pub(crate) struct Violations(Arc<Mutex<Vec<String>>>);

impl Violations {
    pub(crate) fn add(&self, violation: String) {
        eprintln!("BROKEN: {violation}");
        troupe_base::lock(&self.0).push(violation);
    }

    pub(crate) fn check(&self, place: &str, result: Result<(), String>) {
        if let Err(complaint) = result {
            self.add(format!("{place}: {complaint}"));
        }
    }

    pub(crate) fn all(&self) -> Vec<String> {
        troupe_base::lock(&self.0).clone()
    }
}

/// How many requests there were, and what became of the writes.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Count {
    pub(crate) operations: u64,
    pub(crate) acknowledged: u64,
    pub(crate) unknown: u64,
}

impl std::ops::AddAssign for Count {
    fn add_assign(&mut self, other: Count) {
        self.operations += other.operations;
        self.acknowledged += other.acknowledged;
        self.unknown += other.unknown;
    }
}

/// What one item holds.
#[derive(Clone, Debug)]
pub(crate) struct ItemContent {
    /// `None` if there is no such item.
    pub(crate) token: Option<String>,
    pub(crate) values: Values,
}

#[derive(Debug)]
pub(crate) struct Caller {
    pub(crate) rng: StdRng,
    pub(crate) addrs: Vec<IpAddr>,
    pub(crate) count: Count,
    credentials: Credentials,
    connections: BTreeMap<IpAddr, Connection>,
    /// Whether a request may fail with 500, because the run has damaged a page of a store.
    pub(crate) allows_damage: bool,
    /// If not, a write that is not acknowledged must be unsent, or marked as not applied.
    pub(crate) allows_unknown: bool,
    /// Whether the last request found a connection.
    was_sent: bool,
    pub(crate) violations: Violations,
}

impl Caller {
    pub(crate) fn new(
        addrs: Vec<IpAddr>,
        credentials: &Credentials,
        violations: &Violations,
        seed: u64,
    ) -> Caller {
        Caller {
            rng: StdRng::seed_from_u64(seed),
            addrs,
            count: Count::default(),
            credentials: credentials.clone(),
            connections: BTreeMap::new(),
            allows_damage: false,
            allows_unknown: true,
            was_sent: false,
            violations: violations.clone(),
        }
    }

    /// Any node.
    pub(crate) fn pick(&mut self) -> IpAddr {
        self.addrs[self.rng.random_range(0..self.addrs.len())]
    }

    /// One attempt. `None` if there was no response.
    pub(crate) fn call(&mut self, node: IpAddr, request: Request) -> Option<Response> {
        // A client that gives up on a slow machine would cause an unknown outcome itself.
        self.call_within(
            node,
            request,
            if self.allows_unknown {
                TIMEOUT
            } else {
                crate::cluster::TIMEOUT
            },
        )
    }

    /// One attempt with its own timeout.
    pub(crate) fn call_within(
        &mut self,
        node: IpAddr,
        request: Request,
        timeout: Duration,
    ) -> Option<Response> {
        let mut connection = self.send(node, request, timeout)?;
        let answer = connection.receive().ok()?;
        if !answer.is_closing() {
            self.connections.insert(node, connection);
        }
        Some(answer)
    }

    /// Sends a request, and returns the connection on which its response will arrive.
    pub(crate) fn send(
        &mut self,
        node: IpAddr,
        request: Request,
        timeout: Duration,
    ) -> Option<Connection> {
        self.count.operations += 1;
        let addr = SocketAddr::new(node, K2V_PORT);
        let request = self
            .credentials
            .sign(request.with("host", &addr.to_string()));
        let connection = match self
            .connections
            .remove(&node)
            .filter(Connection::is_reusable)
        {
            Some(connection) => Some(connection),
            None => open(addr).ok(),
        };
        self.was_sent = connection.is_some();
        let Some(mut connection) = connection else {
            // The node is down: pause, so that this does not spin.
            std::thread::sleep(Duration::from_millis(20));
            return None;
        };
        connection
            .set_timeout(timeout)
            .and_then(|()| connection.send(&request.to_bytes()))
            .ok()?;
        Some(connection)
    }

    /// The outcome of a write, from its response.
    pub(crate) fn result(&mut self, place: &str, answer: Option<&Response>) -> Outcome {
        match answer.map(|answer| answer.status) {
            Some(200 | 204) => {
                self.count.acknowledged += 1;
                Outcome::Done
            }
            // Too many values, no free space, a clock that is far off, a revoked key, or a node
            // that stops.
            Some(409 | 507 | 403 | 408) => Outcome::Refused,
            None | Some(503) if !self.allows_unknown => {
                if !self.was_sent
                    || answer.is_some_and(|answer| answer.header("x-troupe-applied") == Some("no"))
                {
                    return Outcome::Refused;
                }
                self.count.unknown += 1;
                self.violations.add(format!(
                    "{place}: an unknown outcome: {:?}",
                    answer.map(ToString::to_string)
                ));
                Outcome::Unknown
            }
            None | Some(503) => {
                self.count.unknown += 1;
                Outcome::Unknown
            }
            Some(500) if self.allows_damage => {
                self.count.unknown += 1;
                Outcome::Unknown
            }
            Some(_) => {
                let answer = answer.map_or_else(String::new, ToString::to_string);
                self.violations
                    .add(format!("{place}: no answer that a write may get: {answer}"));
                Outcome::Unknown
            }
        }
    }

    /// Reads one item at a node, unless the node is unavailable.
    pub(crate) fn read(&mut self, node: IpAddr, pk: &str, sk: &str) -> Option<ItemContent> {
        let request = call("GET", pk, &[("sort_key", sk)]).with("accept", "application/json");
        let answer = self.call(node, request)?;
        match answer.status {
            200 => Some(ItemContent {
                token: Some(answer.token()),
                values: values_of(&answer.json()),
            }),
            404 => Some(ItemContent {
                token: None,
                values: Values::new(),
            }),
            _ => self.excuse(&format!("{pk}/{sk} at {node}"), &answer),
        }
    }

    /// Reads the items of a partition whose sort keys have this prefix, tombstones included.
    pub(crate) fn list(
        &mut self,
        node: IpAddr,
        pk: &str,
        prefix: &str,
    ) -> Option<BTreeMap<String, Vec<Option<String>>>> {
        let mut found = BTreeMap::new();
        let mut start = Value::Null;
        loop {
            let query = json!([{ "partitionKey": pk, "prefix": prefix, "start": start, "tombstones": true }]);
            let request = bucket("SEARCH", &[]).with_body(query.to_string());
            let answer = self.call(node, request)?;
            if answer.status != 200 {
                return self.excuse(&format!("{pk} at {node}"), &answer);
            }
            let page = &answer.json()[0];
            for item in page["items"].as_array().into_iter().flatten() {
                found.insert(
                    item["sk"].as_str().unwrap_or_default().to_owned(),
                    sorted(&item["v"]),
                );
            }
            if page["more"] != true {
                return Some(found);
            }
            start = page["nextStart"].clone();
        }
    }

    /// Handles the response to a failed read. Records a violation unless the status is allowed
    /// under faults, and always returns `None`.
    pub(crate) fn excuse<T>(&self, place: &str, answer: &Response) -> Option<T> {
        let is_allowed =
            matches!(answer.status, 503 | 403 | 408) || answer.status == 500 && self.allows_damage;
        if !is_allowed {
            self.violations
                .add(format!("{place}: no answer that a read may get: {answer}"));
        }
        None
    }
}

fn open(addr: SocketAddr) -> std::io::Result<Connection> {
    let stream = TcpStream::connect_timeout(&addr, Duration::from_secs(1))?;
    stream.set_nodelay(true)?;
    Ok(Connection::of(stream))
}

/// A call on one partition.
pub(crate) fn call(method: &str, pk: &str, query: &[(&str, &str)]) -> Request {
    Request::new(
        method,
        &format!("/{BUCKET}/{}", encoded(pk)),
        &query_of(query),
    )
}

/// A call on the whole bucket.
pub(crate) fn bucket(method: &str, query: &[(&str, &str)]) -> Request {
    Request::new(method, &format!("/{BUCKET}"), &query_of(query))
}

/// An entry of an InsertBatch.
pub(crate) fn entry(pk: &str, sk: &str, value: &str) -> Value {
    json!({ "pk": pk, "sk": sk, "v": base64(value) })
}

/// A list of values as JSON has it, sorted; `None` is a tombstone.
pub(crate) fn sorted(list: &Value) -> Vec<Option<String>> {
    let decode = |text: &str| {
        let bytes = base64::engine::general_purpose::STANDARD
            .decode(text)
            .expect("base64");
        String::from_utf8_lossy(&bytes).into_owned()
    };
    let mut values: Vec<_> = list
        .as_array()
        .into_iter()
        .flatten()
        .map(|value| value.as_str().map(decode))
        .collect();
    values.sort();
    values
}

/// The same without tombstones.
pub(crate) fn values_of(list: &Value) -> Values {
    sorted(list).into_iter().flatten().collect()
}
