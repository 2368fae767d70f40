//! Parses the server-sent events of a watch.

use std::collections::BTreeSet;
use std::mem;
use std::sync::Arc;

use serde::Deserialize;

use crate::rules::key_range::KeyRange;
use crate::rules::record::{RemoteItem, Sibling};
use crate::rules::value::{Expiry, Value};
use crate::{Error, ErrorKind, Result, code, limits};

pub(super) struct Event {
    /// The id with which a watch resumes after this event.
    pub(super) id: Option<Arc<str>>,
    pub(super) kind: EventKind,
}

pub(super) enum EventKind {
    /// The current state of an item, which may be deleted.
    Item {
        partition_key: String,
        sort_key: String,
        item: RemoteItem,
    },
    /// Only the id is new.
    Moved,
    Reset(Reset),
    Prune(Prune),
    /// The watch has caught up.
    Ready,
    /// In a tag watch, a partition's listed tag, or `None` for a change.
    Partition(PartitionTag),
}

/// A full listing follows.
#[derive(Deserialize)]
pub(super) struct Reset {
    #[serde(rename = "pk")]
    pub(super) partition_key: Option<String>,
    reason: Option<String>,
    /// Whether the cursor is from another bucket or cluster.
    #[serde(default, rename = "foreign")]
    pub(super) is_foreign: bool,
}

/// Tells which items in a range of sort keys still exist, after a cursor has expired.
#[derive(Deserialize)]
pub(super) struct Prune {
    #[serde(rename = "pk")]
    pub(super) partition_key: String,
    after: Option<String>,
    upto: Option<String>,
    #[serde(deserialize_with = "hashes")]
    keep: BTreeSet<u64>,
}

#[derive(Deserialize)]
pub(super) struct PartitionTag {
    #[serde(rename = "pk")]
    pub(super) key: String,
    pub(super) tag: Option<String>,
}

/// An item in an event or in the result of a transaction.
#[derive(Deserialize)]
pub(super) struct ListedItem {
    #[serde(default)]
    pk: String,
    sk: String,
    /// A tombstone is `None`.
    v: Vec<Option<Value>>,
    #[serde(alias = "vExpires")]
    expires: Option<Vec<Expiry>>,
    cts: Option<Vec<Option<String>>>,
    etag: String,
}

#[derive(Deserialize)]
struct StreamError {
    code: String,
    message: String,
}

/// Parses the events of one connection.
#[derive(Default)]
pub(super) struct Parser {
    bytes: Vec<u8>,
    /// How many of `bytes` are parsed, and up to where the rest is known to have no line feed.
    parsed: usize,
    searched: usize,
    name: Vec<u8>,
    data: Vec<u8>,
    id: Option<Arc<str>>,
    delivered_id: Option<Arc<str>>,
}

impl Reset {
    pub(super) fn is_new(&self) -> bool {
        self.reason.as_deref() == Some("new")
    }

    /// Returns whether the server may have lost writes, which is also the safe reading of an unknown reason.
    pub(super) fn is_loss(&self) -> bool {
        !matches!(self.reason.as_deref(), Some("new" | "expired"))
    }
}

impl Prune {
    pub(super) fn keys(&self) -> KeyRange {
        let keys = KeyRange::default().above(self.after.as_deref().unwrap_or_default());
        self.upto.iter().fold(keys, KeyRange::at_most)
    }

    /// Returns whether `key` is in the range, and its item does not exist.
    pub(super) fn is_deleted(&self, key: &str) -> bool {
        let is_within = self.after.as_deref().is_none_or(|after| key > after)
            && self.upto.as_deref().is_none_or(|upto| key <= upto);
        let fnv1a = key.bytes().fold(0xcbf2_9ce4_8422_2325_u64, |hash, byte| {
            (hash ^ u64::from(byte)).wrapping_mul(0x100_0000_01b3)
        });
        is_within && !self.keep.contains(&fnv1a)
    }
}

fn hashes<'de, D: serde::Deserializer<'de>>(deserializer: D) -> Result<BTreeSet<u64>, D::Error> {
    let Value(bytes) = Value::deserialize(deserializer)?;
    let (hashes, []) = bytes.as_chunks() else {
        return Err(serde::de::Error::custom("a hash is cut short"));
    };
    Ok(hashes.iter().copied().map(u64::from_be_bytes).collect())
}

impl ListedItem {
    pub(super) fn into_remote(self) -> RemoteItem {
        let mut expires = self.expires.into_iter().flatten();
        let mut tokens = self.cts.into_iter().flatten();
        let sibling = |value: Option<Value>| {
            let expires = expires.next().flatten();
            let token = tokens.next().flatten();
            Some(Sibling {
                value: value?,
                expires,
                token,
            })
        };
        RemoteItem::new(self.v.into_iter().filter_map(sibling).collect(), self.etag)
    }
}

impl Parser {
    /// Creates the parser of a watch that resumes from `id`.
    pub(super) fn new(id: Option<&str>) -> Self {
        Self {
            id: id.map(Arc::from),
            delivered_id: id.map(Arc::from),
            ..Self::default()
        }
    }

    pub(super) fn feed(&mut self, bytes: &[u8]) {
        self.bytes.drain(..self.parsed);
        self.searched -= mem::take(&mut self.parsed);
        self.bytes.extend_from_slice(bytes);
    }

    /// Returns the next complete event, or `None` if more bytes are needed. A malformed event is an error, because
    /// skipping it would lose a change.
    pub(super) fn next_event(&mut self) -> Result<Option<Event>> {
        while let Some(length) = memchr::memchr(b'\n', &self.bytes[self.searched..]) {
            let line = &self.bytes[self.parsed..self.searched + length];
            self.searched += length + 1;
            self.parsed = self.searched;

            let line = line.strip_suffix(b"\r").unwrap_or(line);
            let (field, value) = line.split_at(memchr::memchr(b':', line).unwrap_or(line.len()));
            let value = value.get(1..).unwrap_or_default();
            let value = value.strip_prefix(b" ").unwrap_or(value);
            match field {
                b"event" => value.clone_into(&mut self.name),
                b"data" => self.data.extend(value.iter().chain(b"\n")),
                b"id" => {
                    self.id = (!value.is_empty()).then(|| String::from_utf8_lossy(value).into());
                }
                _ if line.is_empty() => {
                    if let Some(kind) = self.end_event()? {
                        return Ok(Some(Event {
                            id: self.id.clone(),
                            kind,
                        }));
                    }
                }
                _ => {}
            }
        }

        self.searched = self.bytes.len();
        if self.bytes.len() - self.parsed + self.data.len() > limits::EVENT_BYTES_MAX {
            let message = format!("an event exceeds {} bytes", limits::EVENT_BYTES_MAX);
            return Err(Error::new(
                ErrorKind::Unavailable,
                code::RESPONSE_TOO_LARGE,
                message,
            ));
        }
        Ok(None)
    }

    /// Returns the event that an empty line has ended, unless it is of an unknown kind or has nothing new.
    fn end_event(&mut self) -> Result<Option<EventKind>> {
        let has_moved = mem::replace(&mut self.delivered_id, self.id.clone()) != self.id;
        let kind = match self.name.as_slice() {
            _ if self.data.is_empty() => has_moved.then_some(EventKind::Moved),
            b"item" => {
                let mut item: ListedItem = parse(&self.data)?;
                Some(EventKind::Item {
                    partition_key: mem::take(&mut item.pk),
                    sort_key: mem::take(&mut item.sk),
                    item: item.into_remote(),
                })
            }
            b"reset" => Some(EventKind::Reset(parse(&self.data)?)),
            b"prune" => Some(EventKind::Prune(parse(&self.data)?)),
            b"partition" => Some(EventKind::Partition(parse(&self.data)?)),
            b"ready" => Some(EventKind::Ready),
            b"error" => {
                // If the cause persists, the next watch is rejected with an HTTP status, which determines its kind.
                let StreamError { code, message } = parse(&self.data)?;
                return Err(Error::new(
                    ErrorKind::Unavailable,
                    code,
                    format!("the node ended the stream: {message}"),
                ));
            }
            _ => None,
        };
        self.name.clear();
        self.data.clear();
        Ok(kind)
    }
}

/// Parses the JSON of an event or of the response to a read.
pub(super) fn parse<'a, T: Deserialize<'a>>(json: &'a [u8]) -> Result<T> {
    serde_json::from_slice(json).map_err(|error| garbled(ErrorKind::Unavailable, error))
}

pub(super) fn garbled(kind: ErrorKind, cause: impl std::fmt::Display) -> Error {
    Error::new(
        kind,
        code::INVALID_RESPONSE,
        format!("the response is not a valid Troupe response: {cause}"),
    )
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    const STREAM: &str = ": keep-alive\n\nevent: reset\r\nid:\r\ndata: {\"pk\": null, \"reason\": \"later\"}\r\n\r\n\
        event: item\ndata: {\"pk\": \"p\", \"sk\": \"a\", \"v\": [\"Yg==\", null, \"YQ==\"],\n\
        data: \"expires\": [7, null, null], \"cts\": [\"b\", \"-\", \"a\"], \"etag\": \"e\"}\n\n\
        id: 1\n\nid: 1\n\nevent: unknown\ndata: x\n\nevent: ready\nid: 2\ndata: {}\n\nevent: item\ndata: {";

    fn describe(event: Event) -> String {
        let kind = match event.kind {
            EventKind::Item { item, .. } => format!("{:?} {:?}", item.tokens, item.expires),
            EventKind::Reset(reset) => format!("loss: {}", reset.is_loss()),
            EventKind::Moved => "moved".to_owned(),
            EventKind::Ready => "ready".to_owned(),
            EventKind::Prune(_) | EventKind::Partition(_) => "unexpected".to_owned(),
        };
        format!("{} {kind}", event.id.as_deref().unwrap_or("-"))
    }

    proptest! {
        #[test]
        fn the_events_do_not_depend_on_the_chunks(size in 1..STREAM.len()) {
            let mut parser = Parser::new(Some("0"));
            let mut events = Vec::new();
            for chunk in STREAM.as_bytes().chunks(size) {
                parser.feed(chunk);
                events.extend(std::iter::from_fn(|| parser.next_event().unwrap()).map(describe));
            }
            prop_assert_eq!(events, ["- loss: true", "- [\"a\", \"b\"] [None, Some(7.0)]", "1 moved", "2 ready"]);
        }
    }

    #[test]
    fn a_malformed_event_is_an_outage_and_is_not_skipped() {
        let mut parser = Parser::new(None);
        parser.feed(b"event: item\ndata: {\"sk\": \"a\", \"v\": [\"!\"], \"etag\": \"e\"}\n\n");
        assert!(parser.next_event().is_err_and(|error| error.is_outage()));
    }
}
