//! Encodes the benchmark's operations as signed K2V requests.

use crate::load::send_all;
use crate::node::Node;
use crate::response::Protocol;
use crate::workload::{Key, Operation, VALUE};
use troupe_harness::{RawSigner, Request, base64};

/// Renders requests for one node. Their signatures expire, so a client serves for one measurement.
pub(crate) struct Client {
    /// Makes the single calls that a request depends on.
    node: troupe_harness::Client,
    signer: RawSigner,
}

impl Client {
    pub(crate) fn new(node: &Node) -> Client {
        Client::of(node.client())
    }

    pub(crate) fn of(node: troupe_harness::Client) -> Client {
        Client {
            signer: RawSigner::new(&node.credentials),
            node,
        }
    }

    /// For a replacement or a PollItem, this writes the item first, so that it exists or to get an
    /// outdated token.
    pub(crate) fn request(&self, operation: &Operation, value: &[u8]) -> Vec<u8> {
        match operation {
            Operation::Read(key) => {
                self.render(self.on_item("GET", key), "application/octet-stream")
            }
            Operation::Insert(key) => self.render(self.insert(key, value), "*/*"),
            Operation::Create(key) => {
                self.render(self.insert(key, value).with("if-none-match", "*"), "*/*")
            }
            Operation::Set(Key { partition, sort }) => {
                self.post_with_id(partition, "transact", &set_ops(sort, value))
            }
            Operation::Replace(key) => {
                self.write(key);
                self.render(self.insert(key, value).with("if-match", "*"), "*/*")
            }
            Operation::Batch(keys) | Operation::SortedBatch(keys) => {
                let value = base64(value);
                let item = |Key { partition, sort }: &Key| {
                    format!(r#"{{"pk":"{partition}","sk":"{sort}","ct":null,"v":"{value}"}}"#)
                };
                self.on_bucket("POST", &keys.iter().map(item).collect::<Vec<_>>().join(","))
            }
            Operation::Range(Key { partition, sort }, limit) => {
                let search =
                    format!(r#"{{"partitionKey":"{partition}","start":"{sort}","limit":{limit}}}"#);
                self.on_bucket("SEARCH", &search)
            }
            Operation::PollItem(key) => {
                self.write(key);
                let poll = self.poll(key);
                self.write(key);
                poll
            }
            Operation::PollRange(Key { partition, sort }) => {
                let request = self
                    .node
                    .request("SEARCH", Some(partition), &[("poll_range", "")]);
                self.render(
                    request.with_body(format!(r#"{{"prefix":"{sort}"}}"#)),
                    "application/json",
                )
            }
        }
    }

    /// A Pipeline of reads and `set`s.
    pub(crate) fn pipeline(&self, operations: &[Operation], value: &[u8]) -> Vec<u8> {
        let entry = |operation: &Operation| match operation {
            Operation::Read(Key { partition, sort }) => {
                format!(r#"{{"pk":"{partition}","sk":"{sort}"}}"#)
            }
            Operation::Set(Key { partition, sort }) => {
                let transact = with_id(&set_ops(sort, value));
                format!(r#"{{"pk":"{partition}","transact":{transact}}}"#)
            }
            _ => unreachable!("no other operation is pipelined"),
        };
        let entries = operations.iter().map(entry).collect::<Vec<_>>().join(",");
        let request = self.node.request("POST", None, &[("pipeline", "")]);
        self.render(
            request.with_body(format!(r#"{{"entries":[{entries}]}}"#)),
            "*/*",
        )
    }

    /// A batch request. `elements` is the content of its JSON list.
    pub(crate) fn on_bucket(&self, method: &str, elements: &str) -> Vec<u8> {
        self.render(
            self.node
                .request(method, None, &[])
                .with_body(format!("[{elements}]")),
            "application/json",
        )
    }

    /// A Transact or a Take with a new id. `fields` is the rest of its JSON object.
    pub(crate) fn post_with_id(&self, partition: &str, call: &str, fields: &str) -> Vec<u8> {
        let request = self.node.request("POST", Some(partition), &[(call, "")]);
        self.render(request.with_body(with_id(fields)), "application/json")
    }

    /// [`Operation::Create`] of [`VALUE`], with a new id.
    pub(crate) fn create_with_id(&self, Key { partition, sort }: &Key) -> Vec<u8> {
        let request = self.node.request(
            "PUT",
            Some(partition),
            &[("id", &new_id()), ("sort_key", sort)],
        );
        self.render(request.with_body(VALUE).with("if-none-match", "*"), "*/*")
    }

    /// A write that takes effect if the item still has this ETag.
    pub(crate) fn swap(&self, key: &Key, etag: &str, value: &[u8]) -> Vec<u8> {
        self.render(self.insert(key, value).with("if-match", etag), "*/*")
    }

    /// A PollItem that waits for the next write of a stored item.
    pub(crate) fn poll(&self, Key { partition, sort }: &Key) -> Vec<u8> {
        let token = self.node.get(partition, sort).token();
        let query = [
            ("causality_token", token.as_str()),
            ("sort_key", sort),
            ("timeout", "120"),
        ];
        self.render(self.node.request("GET", Some(partition), &query), "*/*")
    }

    /// Whether the node checks conditions. An older build ignores or refuses them.
    pub(crate) fn knows_conditions(&self) -> bool {
        let key = Key {
            partition: "conditions".to_owned(),
            sort: "probe".to_owned(),
        };
        self.write(&key);
        self.node
            .call(self.insert(&key, &VALUE).with("if-none-match", "*"))
            .status
            == 412
    }

    fn write(&self, key: &Key) {
        self.node
            .exchange(&self.signer.sign(self.insert(key, &VALUE)));
    }

    fn insert(&self, key: &Key, value: &[u8]) -> Request {
        self.on_item("PUT", key).with_body(value)
    }

    fn on_item(&self, method: &str, key: &Key) -> Request {
        self.node
            .request(method, Some(&key.partition), &[("sort_key", &key.sort)])
    }

    fn render(&self, request: Request, accept: &str) -> Vec<u8> {
        let length = request.body.len().to_string();
        self.signer
            .sign(request)
            .with("accept", accept)
            .with("content-length", &length)
            .to_bytes()
    }
}

/// Sends any number of batches to a node, with [`VALUE`] in every item.
pub(crate) fn store(node: &troupe_harness::Client, batches: impl Iterator<Item = Operation>) {
    send_all(
        node.addr,
        Protocol::Http,
        batches.map(|batch| Client::of(node.clone()).request(&batch, &VALUE)),
    );
}

/// The field of a Transact that sets one item.
fn set_ops(sort: &str, value: &[u8]) -> String {
    format!(r#""ops":[{{"sk":"{sort}","set":"{}"}}]"#, base64(value))
}

/// A JSON object with a new id, and these other fields.
fn with_id(fields: &str) -> String {
    format!(r#"{{"id":"{}",{fields}}}"#, new_id())
}

fn new_id() -> String {
    format!(
        "{}-{:032x}",
        jiff::Timestamp::now().as_millisecond(),
        rand::random::<u128>()
    )
}
