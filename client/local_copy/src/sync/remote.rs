//! The requests that a local copy sends to the server.

use std::collections::VecDeque;
use std::time::Duration;

use serde::Deserialize;
use serde_json::{Value as Json, json};

use super::events::{Event, EventKind, ListedItem, Parser, Reset, garbled, parse};
use crate::engine::runtime::{Exchange, Runtime};
use crate::engine::{Request, RequestKind, Response};
use crate::file::batches::ReceiptRead;
use crate::rules::record::ItemWrite;
use crate::{Error, ErrorKind, ItemKey, Result, limits};

/// One connection of a watch. It fails at the first interruption, and never reconnects.
pub(super) struct Watch {
    runtime: Runtime,
    exchange: Exchange,
    parser: Parser,
    events: VecDeque<Event>,
    /// The error that ends the watch after `events`.
    end: Option<Error>,
    silence_max: Option<Duration>,
    /// The monotonic time at which the watch was opened or has last received bytes.
    heard_at: Duration,
}

/// The response to a transaction that reads one item.
#[derive(Deserialize)]
struct Results {
    results: [ListedItem; 1],
}

impl Watch {
    /// Watches the items of partitions. With `reverse`, a listing begins with the greatest sort keys.
    pub(super) fn of_partitions(
        runtime: &Runtime,
        keys: &[&str],
        event_id: Option<&str>,
        reverse: bool,
    ) -> Self {
        let mut body = json!({"partitions": keys, "prune": true});
        if reverse {
            body["reverse"] = true.into();
        }
        Self::open(runtime, body, event_id)
    }

    /// Watches which partitions below `prefix` change.
    pub(super) fn of_tags(runtime: &Runtime, prefix: &str, event_id: Option<&str>) -> Self {
        Self::open(runtime, json!({"prefix": prefix, "tags": true}), event_id)
    }

    /// Makes the watch fail if it receives nothing for longer than a node's keep-alive comments allow.
    pub(super) fn failing_on_silence(mut self) -> Self {
        self.silence_max = Some(limits::IDLE_SILENCE_MAX);
        self
    }

    /// Waits for an event, and returns up to `limit` events that have arrived.
    pub(super) async fn next(&mut self, limit: usize) -> Result<Vec<Event>> {
        self.gather(1).await;
        self.take_in(limit);
        match &self.end {
            Some(error) if self.events.is_empty() => Err(error.clone()),
            _ => Ok(self.events.drain(..limit.min(self.events.len())).collect()),
        }
    }

    /// Waits until `count` events have arrived, or a `ready`, or the end of the watch.
    pub(super) async fn gather(&mut self, count: usize) {
        let runtime = self.runtime.clone();
        let has_enough = || {
            let is_full = self.take_in(count);
            let is_ready = |event: &Event| matches!(event.kind, EventKind::Ready);
            is_full || self.end.is_some() || self.events.iter().any(is_ready)
        };
        runtime.until(has_enough).await;
    }

    fn open(runtime: &Runtime, mut body: Json, event_id: Option<&str>) -> Self {
        // The id is in the body, because it grows with the number of partitions, and could exceed a proxy's URL limit.
        if let Some(event_id) = event_id {
            body["lastEventId"] = event_id.into();
        }
        Self {
            runtime: runtime.clone(),
            exchange: runtime.send(post(
                RequestKind::Watch,
                None,
                vec![("watch", String::new())],
                &body,
            )),
            parser: Parser::new(event_id),
            events: VecDeque::new(),
            end: None,
            silence_max: None,
            heard_at: runtime.now().monotonic,
        }
    }

    /// Parses what has arrived, until `count` events are queued or they fill a step. Returns whether that is the case.
    fn take_in(&mut self, count: usize) -> bool {
        let mut bytes: usize = self.events.iter().map(size_of).sum();
        while self.events.len() < count && bytes <= limits::STEP_BYTES {
            if self.end.is_some() {
                return false;
            }
            match self.next_event() {
                Ok(Some(event)) => {
                    bytes += size_of(&event);
                    self.events.push_back(event);
                }
                Ok(None) => return false,
                Err(error) => self.end = Some(error),
            }
        }
        true
    }

    fn next_event(&mut self) -> Result<Option<Event>> {
        loop {
            if let Some(event) = self.parser.next_event()? {
                return Ok(Some(event));
            }
            let bytes = self.exchange.take_bytes();
            if bytes.is_empty() {
                break;
            }
            self.heard_at = self.runtime.now().monotonic;
            self.parser.feed(&bytes);
        }

        if let Some(result) = self.exchange.take_result() {
            return result.and(Err(Error::unavailable("the node ended the stream")));
        }
        if self
            .silence_max
            .is_some_and(|limit| self.runtime.has_passed(self.heard_at + limit))
        {
            return Err(Error::unavailable("the watch has fallen silent"));
        }
        Ok(None)
    }
}

fn size_of(event: &Event) -> usize {
    match &event.kind {
        EventKind::Item { item, .. } => item.values.iter().map(|value| value.0.len()).sum(),
        _ => 0,
    }
}

/// Returns the reset with which a watch from `event_id` would begin, or `None` if the server still has everything that
/// the id covers.
pub(super) async fn reset_for(
    runtime: &Runtime,
    partition_key: &str,
    event_id: Option<&str>,
) -> Result<Option<Reset>> {
    let mut events = Watch::of_partitions(runtime, &[partition_key], event_id, false)
        .next(1)
        .await?;
    Ok(match events.swap_remove(0).kind {
        EventKind::Reset(reset) => Some(reset),
        _ => None,
    })
}

/// Sends a batch once, and returns the history stamp of the response. A response without a stamp counts as lost.
///
/// Retrying an item that cannot be delivered would block all other items.
pub(super) async fn write_batch(
    runtime: &Runtime,
    partition_key: &str,
    writes: &[ItemWrite],
) -> Result<String> {
    let entry = |write: &ItemWrite| {
        let mut entry = json!({"pk": partition_key, "sk": write.key, "v": write.values.first()});
        if let Some(expires) = write.expires {
            entry["expires"] = expires.into();
        }
        if let Some(token) = &write.token {
            entry["ct"] = token.as_str().into();
        }
        if let Some(etag) = &write.etag {
            entry["if"] = etag.as_str().into();
        }
        entry
    };
    let query = vec![("stamp", partition_key.to_owned())];
    let request = post(
        RequestKind::Batch,
        None,
        query,
        &writes.iter().map(entry).collect(),
    );
    stamp_in(
        &runtime.send(request).response().await?,
        ErrorKind::OutcomeUnknown,
    )
}

/// Reads the device's receipt. The read is a transaction, so it reflects every batch of which a watch has delivered a part.
pub(super) async fn read_receipt(
    runtime: &Runtime,
    partition_key: &str,
    key: &str,
) -> Result<ReceiptRead> {
    let query = vec![
        ("transact", String::new()),
        ("stamp", partition_key.to_owned()),
    ];
    let request = post(
        RequestKind::Read,
        Some(partition_key),
        query,
        &json!({"ops": [{"sk": key, "get": true}]}),
    );
    let response = runtime.send(request).response().await?;
    let Results { results: [item] } = parse(&response.body)?;
    Ok(ReceiptRead {
        item: item.into_remote(),
        stamp: Some(stamp_in(&response, ErrorKind::Unavailable)?),
    })
}

pub(super) async fn has_item(runtime: &Runtime, partition_key: &str, key: &str) -> Result<bool> {
    let body = json!({"ops": [{"sk": key, "get": true}]});
    let response = transact(runtime, partition_key, body.to_string()).await?;
    let Results { results: [item] } = parse(&response.body)?;
    Ok(item.into_remote().exists())
}

/// Deletes a receipt that no file uses any more, so the request is as safe to retry as a read.
pub(super) async fn delete_receipt(runtime: &Runtime, receipt: &ItemKey) -> Result<()> {
    let body = json!({"ops": [{"sk": receipt.sort_key, "delete": true}]});
    transact(runtime, &receipt.partition_key, body.to_string())
        .await
        .map(drop)
}

/// Sends a transaction that is as safe to retry as a read.
pub(super) async fn transact(
    runtime: &Runtime,
    partition_key: &str,
    body: String,
) -> Result<Response> {
    let request = Request {
        kind: RequestKind::Read,
        method: "POST",
        partition_key: Some(partition_key.to_owned()),
        query: vec![("transact", String::new())],
        body: body.into_bytes(),
    };
    runtime.send(request).response().await
}

/// Returns the number of items in the first partition whose key begins with `prefix`.
pub(super) async fn count_items(runtime: &Runtime, prefix: &str) -> Result<u64> {
    #[derive(Deserialize)]
    struct Index {
        #[serde(rename = "partitionKeys")]
        partitions: Vec<Counts>,
    }
    #[derive(Deserialize)]
    struct Counts {
        entries: u64,
    }

    let request = Request {
        kind: RequestKind::Read,
        method: "GET",
        partition_key: None,
        query: vec![("prefix", prefix.to_owned()), ("limit", "1".to_owned())],
        body: Vec::new(),
    };
    let index: Index = parse(&runtime.send(request).response().await?.body)?;
    Ok(index.partitions.first().map_or(0, |counts| counts.entries))
}

fn post(
    kind: RequestKind,
    partition_key: Option<&str>,
    query: Vec<(&'static str, String)>,
    body: &Json,
) -> Request {
    Request {
        kind,
        method: "POST",
        partition_key: partition_key.map(str::to_owned),
        query,
        body: body.to_string().into_bytes(),
    }
}

fn stamp_in(response: &Response, kind: ErrorKind) -> Result<String> {
    response
        .stamp
        .clone()
        .ok_or_else(|| garbled(kind, "it lacks the header x-troupe-stamp"))
}
