//! Operations as signed K2V requests.

use crate::load::send_all;
use crate::node::Node;
use crate::response::Protocol;
use crate::workload::{BATCH, Key, Operation, VALUE};
use troupe_harness::{RawSigner, Request, base64};

/// Batches that are rendered at a time while a store is filled: 80 MB.
const STORED_BATCHES_MAX: usize = 2_000;

/// Renders requests for one node. Their signatures expire, so a client serves for one measurement.
pub(crate) struct Client {
    /// Makes the single calls that a request depends on.
    node: troupe_harness::Client,
    signer: RawSigner,
}

impl Client {
    pub(crate) fn new(node: &Node) -> Client {
        Client { node: node.client(), signer: RawSigner::new(&node.credentials) }
    }

    /// For a replacement or a PollItem, this writes the item first, so that it exists or to get an outdated token.
    pub(crate) fn request(&self, operation: &Operation) -> Vec<u8> {
        match operation {
            Operation::Read(key) => self.render(self.on_item("GET", key), "application/octet-stream"),
            Operation::Insert(key) => self.render(self.insert(key), "*/*"),
            Operation::Create(key) => self.render(self.insert(key).with("if-none-match", "*"), "*/*"),
            Operation::Replace(key) => {
                self.write(key);
                self.render(self.insert(key).with("if-match", "*"), "*/*")
            }
            Operation::Batch(keys) | Operation::SortedBatch(keys) => {
                let value = base64(VALUE);
                let item = |Key { partition, sort }: &Key| {
                    format!(r#"{{"pk":"{partition}","sk":"{sort}","ct":null,"v":"{value}"}}"#)
                };
                self.on_bucket("POST", &keys.iter().map(item).collect::<Vec<_>>().join(","))
            }
            Operation::Range(Key { partition, sort }) => {
                let search = format!(r#"{{"partitionKey":"{partition}","start":"{sort}","limit":{BATCH}}}"#);
                self.on_bucket("SEARCH", &search)
            }
            Operation::PollItem(key) => {
                self.write(key);
                let poll = self.poll(key);
                self.write(key);
                poll
            }
            Operation::PollRange(Key { partition, sort }) => {
                let request = self.node.request("SEARCH", Some(partition), &[("poll_range", "")]);
                self.render(request.with_body(format!(r#"{{"prefix":"{sort}"}}"#)), "application/json")
            }
        }
    }

    /// A batch request. `elements` is the content of its JSON list.
    pub(crate) fn on_bucket(&self, method: &str, elements: &str) -> Vec<u8> {
        self.render(
            self.node.request(method, None, &[]).with_body(format!("[{elements}]")),
            "application/json",
        )
    }

    /// A PollItem that waits for the next write of a stored item.
    pub(crate) fn poll(&self, Key { partition, sort }: &Key) -> Vec<u8> {
        let token = self.node.get(partition, sort).token();
        let query = [("causality_token", token.as_str()), ("sort_key", sort), ("timeout", "120")];
        self.render(self.node.request("GET", Some(partition), &query), "*/*")
    }

    /// Whether the node checks conditions. An older build ignores or refuses them.
    pub(crate) fn knows_conditions(&self) -> bool {
        let key = Key { partition: "conditions".to_owned(), sort: "probe".to_owned() };
        self.write(&key);
        self.node.call(self.insert(&key).with("if-none-match", "*")).status == 412
    }

    fn write(&self, key: &Key) {
        self.node.exchange(&self.signer.sign(self.insert(key)));
    }

    fn insert(&self, key: &Key) -> Request {
        self.on_item("PUT", key).with_body(VALUE)
    }

    fn on_item(&self, method: &str, key: &Key) -> Request {
        self.node.request(method, Some(&key.partition), &[("sort_key", &key.sort)])
    }

    fn render(&self, request: Request, accept: &str) -> Vec<u8> {
        let length = request.body.len().to_string();
        self.signer.sign(request).with("accept", accept).with("content-length", &length).to_bytes()
    }
}

/// Sends any number of batches to a node.
pub(crate) fn store(node: &Node, batches: impl Iterator<Item = Operation>) {
    let mut batches = batches.peekable();
    while batches.peek().is_some() {
        let client = Client::new(node);
        let requests = batches.by_ref().take(STORED_BATCHES_MAX).map(|batch| client.request(&batch));
        send_all(node.server.address, Protocol::Http, requests.collect());
    }
}
