//! One client that inserts and deletes batches, and records which batches were acknowledged.
//!
//! The client sends one request at a time, and only when a scenario tells it to, so that every run
//! of a scenario causes nearly the same flushes.

use crate::caller::{bucket, entry, values_of};
use crate::history::{Batch, Outcome};
use serde_json::{Value, json};
use std::collections::{BTreeMap, VecDeque};
use std::net::SocketAddr;
use troupe_harness::{Connection, Credentials, KEY, Request, Response};

/// The values of a batch: within a sector, across sectors, and across blocks.
const VALUE_BYTES: [usize; 4] = [10, 20, 700, 9000];

/// A batch is deleted when so many newer ones exist, and forgotten at twice that age.
const BATCHES_LIVE: usize = 16;

#[derive(Default)]
pub(super) struct Ledger {
    /// Each has a partition of its own. The newest is first.
    batches: VecDeque<(String, Batch)>,
    sent: u64,
    pub(super) acknowledged: u64,
}

impl Ledger {
    /// Inserts a batch, and deletes an old one.
    pub(super) fn write(&mut self, node: SocketAddr) -> Result<(), String> {
        self.sent += 1;
        let pk = format!("batch-{}", self.sent);
        let items = BTreeMap::from(
            VALUE_BYTES.map(|bytes| (bytes.to_string(), pk.repeat(bytes / pk.len() + 1))),
        );
        let entries: Value = items
            .iter()
            .map(|(sk, value)| entry(&pk, sk, value))
            .collect();
        self.batches.push_front((pk, Batch::new(items)));
        send(node, bucket("POST", &[]).with_body(entries.to_string()))?;
        self.batches[0].1.end(Outcome::Done);
        self.acknowledged += 1;
        self.batches.truncate(2 * BATCHES_LIVE);
        if let Some((pk, old)) = self
            .batches
            .get_mut(BATCHES_LIVE)
            .filter(|(_, old)| old.is_there())
        {
            old.end_deletion(Outcome::Unknown);
            delete(node, pk)?;
            old.end_deletion(Outcome::Done);
            self.acknowledged += 1;
        }
        Ok(())
    }

    /// Forgets the batches, when their disks are erased.
    pub(super) fn clear(&mut self) {
        self.batches.clear();
    }

    /// Reads all batches, for [`Ledger::check`].
    pub(super) fn read(&self, node: SocketAddr) -> Result<Value, String> {
        let partitions = self
            .batches
            .iter()
            .map(|(pk, _)| pk.as_str())
            .chain(["empty"]);
        let queries: Value = partitions.map(|pk| json!({ "partitionKey": pk })).collect();
        Ok(send(node, bucket("SEARCH", &[]).with_body(queries.to_string()))?.json())
    }

    pub(super) fn check(&self, pages: &Value, may_be_torn: bool) -> Result<(), String> {
        self.batches
            .iter()
            .enumerate()
            .try_for_each(|(at, (pk, batch))| {
                let item = |item: &Value| {
                    (
                        item["sk"].as_str().unwrap_or_default().to_owned(),
                        values_of(&item["v"]),
                    )
                };
                let shown = pages[at]["items"]
                    .as_array()
                    .into_iter()
                    .flatten()
                    .map(item)
                    .collect();
                batch
                    .check(&shown, may_be_torn)
                    .map_err(|error| format!("{pk}: {error}"))
            })
    }
}

/// Deletes a partition.
pub(super) fn delete(node: SocketAddr, pk: &str) -> Result<Response, String> {
    send(
        node,
        bucket("POST", &[("delete", "")]).with_body(json!([{ "partitionKey": pk }]).to_string()),
    )
}

/// One attempt. Any answer but a success is an error.
pub(super) fn send(node: SocketAddr, request: Request) -> Result<Response, String> {
    let sign = || Credentials::of(KEY).sign(request.with("host", &node.to_string()));
    let answer = Connection::open_at(node).and_then(|mut connection| connection.call(&sign()));
    let answer = answer.map_err(|error| format!("{node}: {error}"))?;
    if answer.status < 300 {
        Ok(answer)
    } else {
        Err(answer.to_string())
    }
}
