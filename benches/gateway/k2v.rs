//! Operations as signed K2V requests.

use crate::load::{head_of, header_of, send_all};
use crate::node::Node;
use crate::response::Protocol;
use crate::sign::Signer;
use crate::workload::{BATCH, Key, Operation, VALUE};
use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use std::net::SocketAddr;

/// Batches that are rendered at a time while a store is filled: 80 MB.
const STORED_BATCHES_MAX: usize = 2_000;

/// Renders requests for one node. Their signatures expire, so a client serves for one measurement.
pub(crate) struct Client {
    address: SocketAddr,
    bucket: String,
    signer: Signer,
}

impl Client {
    pub(crate) fn new(node: &Node) -> Client {
        let address = node.server.address;
        let signer = Signer::new(&node.key_id, &node.secret, &node.region, &address.to_string());
        Client { address, bucket: node.bucket.clone(), signer }
    }

    /// For a replacement or a PollItem, this writes the item first, so that it exists or to get an outdated token.
    pub(crate) fn request(&self, operation: &Operation) -> Vec<u8> {
        match operation {
            Operation::Read(key) => self.read(key),
            Operation::Insert(key) => self.insert(key),
            Operation::Create(key) => self.insert_if(Some("if-none-match"), key),
            Operation::Replace(key) => {
                head_of(self.address, &self.insert(key));
                self.insert_if(Some("if-match"), key)
            }
            Operation::Batch(keys) | Operation::SortedBatch(keys) => {
                let value = STANDARD.encode(VALUE);
                let item = |Key { partition, sort }: &Key| {
                    format!(r#"{{"pk":"{partition}","sk":"{sort}","ct":null,"v":"{value}"}}"#)
                };
                self.on_bucket("POST", "", &keys.iter().map(item).collect::<Vec<_>>().join(","))
            }
            Operation::Range(Key { partition, sort }) => {
                let search = format!(r#"{{"partitionKey":"{partition}","start":"{sort}","limit":{BATCH}}}"#);
                self.on_bucket("SEARCH", "", &search)
            }
            Operation::PollItem(key) => {
                head_of(self.address, &self.insert(key));
                let poll = self.poll(key);
                head_of(self.address, &self.insert(key));
                poll
            }
            Operation::PollRange(key) => {
                let (path, body) = (self.path(key), format!(r#"{{"prefix":"{}"}}"#, key.sort));
                self.signer.request("SEARCH", &path, "poll_range=", "application/json", body.as_bytes())
            }
        }
    }

    /// A batch request. `elements` is the content of its JSON list.
    pub(crate) fn on_bucket(&self, method: &str, query: &str, elements: &str) -> Vec<u8> {
        let (path, body) = (format!("/{}", self.bucket), format!("[{elements}]"));
        self.signer.request(method, &path, query, "application/json", body.as_bytes())
    }

    /// A PollItem that waits for the next write of a stored item.
    pub(crate) fn poll(&self, key: &Key) -> Vec<u8> {
        let token = header_of(self.address, &self.read(key), "x-garage-causality-token");
        let query = format!("causality_token={token}&sort_key={}&timeout=120", key.sort);
        self.signer.request("GET", &self.path(key), &query, "*/*", b"")
    }

    /// Whether the node checks conditions. An older build ignores or refuses them.
    pub(crate) fn knows_conditions(&self) -> bool {
        let key = Key { partition: "conditions".to_owned(), sort: "probe".to_owned() };
        head_of(self.address, &self.insert(&key));
        head_of(self.address, &self.request(&Operation::Create(key))).starts_with("HTTP/1.1 412")
    }

    fn read(&self, key: &Key) -> Vec<u8> {
        let query = format!("sort_key={}", key.sort);
        self.signer.request("GET", &self.path(key), &query, "application/octet-stream", b"")
    }

    fn insert(&self, key: &Key) -> Vec<u8> {
        self.insert_if(None, key)
    }

    fn insert_if(&self, condition: Option<&str>, key: &Key) -> Vec<u8> {
        let query = format!("sort_key={}", key.sort);
        self.signer.request_if(condition, "PUT", &self.path(key), &query, "*/*", &VALUE)
    }

    fn path(&self, key: &Key) -> String {
        format!("/{}/{}", self.bucket, key.partition)
    }
}

/// Sends any number of batches to a node.
pub(crate) fn store(node: &Node, batches: impl Iterator<Item = Operation>) {
    let mut batches = batches.peekable();
    while batches.peek().is_some() {
        let client = Client::new(node);
        let requests = batches.by_ref().take(STORED_BATCHES_MAX).map(|batch| client.request(&batch));
        send_all(client.address, Protocol::Http, requests.collect());
    }
}
