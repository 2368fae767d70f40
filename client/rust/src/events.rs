//! Watches for changes. Several partitions or a whole bucket are watched through one connection of
//! server-sent events, and a range of one partition by long polling.

use crate::bucket::Bucket;
use crate::call::{Call, WireWatch};
use crate::error::{Error, InvalidResponse};
use crate::item::{Entry, WireEntry};
use crate::poll::{Changes, PollRange};
use crate::raw::RawEvents;
use crate::receipts::is_receipt;
use crate::throttle::Throttle;
use crate::token::SeenMarker;
use crate::{limits, trace};
use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use bytes::BytesMut;
use futures_util::stream::BoxStream;
use futures_util::{Stream, StreamExt, stream};
use serde::Deserialize;
use std::collections::{BTreeSet, VecDeque};
use std::pin::Pin;
use std::task::{Context, Poll};
use std::time::Duration;
use tokio::time::sleep;

/// An event in the stream returned by [`Bucket::watch_partitions`] and the other watch methods.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum Event {
    /// The current state of an item that was listed or has changed. The item may be a tombstone,
    /// and the same state may be reported twice.
    Item {
        /// The partition key.
        partition_key: String,
        /// The item with its sort key.
        entry: Entry,
    },
    /// The watch starts a full listing: the following events contain all current items, not only
    /// changes. A watch without a cursor begins with this event.
    Reset {
        /// The partition that is listed again, or `None` for all watched partitions.
        partition_key: Option<String>,
        /// Why the watch lists all items. This determines whether an item that you have cached, but
        /// that is missing from the listing, was deleted or may have been lost.
        reason: ResetReason,
        /// Whether the cursor was issued neither for this bucket nor for a bucket that it was
        /// restored from. The reason is then [`ResetReason::Lost`], but do not write your items
        /// back, because they may belong to another store. A watch by long polling never sets this.
        is_foreign: bool,
    },
    /// Identifies the items of a key range that were deleted while the watch's cursor was expired.
    /// Sent only if [`Events::prune`] was called.
    Prune(Prune),
    /// The watch has caught up: the events so far describe the current content of everything that
    /// is watched.
    Ready,
    /// A cursor that marks the position after all events so far, even in the middle of a listing.
    /// Store it and pass it to [`Events::since`] to resume the watch.
    Cursor(SeenMarker),
}

/// The reason why a watch lists all items instead of only the changes.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Deserialize)]
#[serde(rename_all = "lowercase")]
#[non_exhaustive]
pub enum ResetReason {
    /// The watch was started without a cursor.
    New,
    /// The watch's cursor was too old to resume from. Items that are missing from the listing were
    /// deleted.
    Expired,
    /// The server may have lost writes, for example in a restore. An item that is missing from the
    /// listing may have been lost and not deleted, so your local copy of it may be the only one
    /// left.
    #[serde(other)]
    Lost,
}

/// Identifies the deleted items in one range of sort keys, for a watch that resumes from an expired
/// cursor. Call [`is_deleted`](Self::is_deleted) for each item that you have cached.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Prune {
    /// The partition key.
    pub partition_key: String,
    after: Option<String>,
    upto: Option<String>,
    keep: BTreeSet<u64>,
}

impl Prune {
    /// Returns whether `sort_key` is in this event's key range and its item no longer exists. Call
    /// this for each item of the partition that you have cached.
    pub fn is_deleted(&self, sort_key: &str) -> bool {
        let fnv1a = |hash: u64, byte| (hash ^ u64::from(byte)).wrapping_mul(0x100_0000_01b3);
        self.after.as_deref().is_none_or(|after| after < sort_key)
            && self.upto.as_deref().is_none_or(|upto| sort_key <= upto)
            && !self
                .keep
                .contains(&sort_key.bytes().fold(0xcbf2_9ce4_8422_2325, fnv1a))
    }
}

/// The stream of events returned by [`Bucket::watch_partitions`] and the other watch methods.
/// Options must be set before the stream is first polled, and have no effect afterwards.
#[must_use = "a stream does nothing until it is polled"]
pub struct Events {
    unstarted: Option<Subscriber>,
    started: BoxStream<'static, Result<Event, Error>>,
}

impl Events {
    /// Makes the watch resume after `cursor`, which comes from an [`Event::Cursor`], instead of
    /// starting with a full listing.
    pub fn since(self, cursor: SeenMarker) -> Self {
        self.with(|subscriber| subscriber.request.last_event_id = Some(cursor))
    }

    /// Avoids a full listing when the cursor has expired. The watch then sends only the changed
    /// items, plus [`Event::Prune`] events that identify the deleted items.
    ///
    /// This option applies only to a watch of an explicit list of partitions.
    pub fn prune(self) -> Self {
        self.with(|subscriber| subscriber.request.prune = true)
    }

    /// Makes the watch also deliver the [receipts](crate::RECEIPT_PREFIX) of local copies.
    pub fn receipts(self) -> Self {
        self.with(|subscriber| subscriber.with_receipts = true)
    }

    /// Calls `callback` with each error that the stream retries.
    pub fn on_interruption(self, callback: impl FnMut(&Error) + Send + 'static) -> Self {
        self.with(|subscriber| subscriber.on_interruption = Box::new(callback))
    }

    fn with(mut self, set: impl FnOnce(&mut Subscriber)) -> Self {
        if let Some(subscriber) = &mut self.unstarted {
            set(subscriber);
        }
        self
    }
}

impl Stream for Events {
    type Item = Result<Event, Error>;

    fn poll_next(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Option<Self::Item>> {
        if let Some(subscriber) = self.unstarted.take() {
            let next = |mut subscriber: Subscriber| async move {
                Ok(Some((subscriber.next().await?, subscriber)))
            };
            self.started = stream::try_unfold(subscriber, next).boxed();
        }
        self.started.poll_next_unpin(cx)
    }
}

impl std::fmt::Debug for Events {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Events").finish_non_exhaustive()
    }
}

impl Bucket {
    /// Watches a range of one partition, and returns the same events as
    /// [`watch_partitions`](Self::watch_partitions).
    ///
    /// This method uses long polling, so it works with any K2V server. The initial listing includes
    /// tombstones, and restarts from the beginning if it is interrupted.
    pub fn watch(&self, pk: impl Into<String>, range: PollRange) -> Events {
        self.events(WireWatch::default()).with(|subscriber| {
            subscriber.with_receipts = range.prefix.as_deref().is_some_and(is_receipt);
            subscriber.polled = Some((pk.into(), range));
        })
    }

    /// Watches the given partitions on one connection. The stream first returns their current
    /// items, and then every change. Requires a Troupe server.
    ///
    /// After a lost connection the stream resumes, on another node if necessary, without missing a
    /// change. It ends only on a permanent error, or if the first connection cannot be made.
    ///
    /// ```no_run
    /// # async fn example(bucket: k2v_client::Bucket) -> Result<(), k2v_client::Error> {
    /// use futures_util::TryStreamExt;
    /// use k2v_client::Event;
    /// let mut events = bucket.watch_partitions(["notes", "tags"]);
    /// while let Some(event) = events.try_next().await? {
    ///     if let Event::Item { partition_key, entry } = event {
    ///         println!("{partition_key} / {} is now {:?}", entry.sort_key, entry.item.values);
    ///     }
    /// }
    /// # Ok(())
    /// # }
    /// ```
    pub fn watch_partitions(
        &self,
        partition_keys: impl IntoIterator<Item = impl Into<String>>,
    ) -> Events {
        let partitions = Some(partition_keys.into_iter().map(Into::into).collect());
        self.events(WireWatch {
            partitions,
            ..WireWatch::default()
        })
    }

    /// Watches all partitions whose keys begin with `prefix`, in the same way as
    /// [`watch_partitions`](Self::watch_partitions). The stream fails with
    /// [`Error::InvalidArgument`] if `prefix` is empty.
    pub fn watch_prefix(&self, prefix: impl Into<String>) -> Events {
        self.events(WireWatch {
            prefix: Some(prefix.into()),
            ..WireWatch::default()
        })
    }

    /// Watches all partitions of the bucket, in the same way as
    /// [`watch_partitions`](Self::watch_partitions).
    pub fn watch_all_partitions(&self) -> Events {
        self.events(WireWatch::default())
    }

    fn events(&self, request: WireWatch) -> Events {
        let subscriber = Subscriber {
            bucket: self.clone(),
            request,
            connection: None,
            is_established: false,
            failures_in_a_row: 0,
            polled: None,
            with_receipts: false,
            reason: ResetReason::New,
            owed: VecDeque::new(),
            on_interruption: Box::new(|_| {}),
        };
        Events {
            unstarted: Some(subscriber),
            started: stream::empty().boxed(),
        }
    }
}

/// The state of a running watch. It produces the events, and reconnects and resumes after a
/// connection is lost.
struct Subscriber {
    bucket: Bucket,
    request: WireWatch,
    connection: Option<EventConnection>,
    /// Whether the watch has received any event or poll response. Until then, a failure may mean a
    /// wrong address, so the number of attempts is limited.
    is_established: bool,
    failures_in_a_row: u32,
    /// The partition key and range to watch by long polling. `None` if the watch uses server-sent
    /// events.
    polled: Option<(String, PollRange)>,
    with_receipts: bool,
    /// The reason to report in the [`Event::Reset`] that follows a poll without a seen marker.
    reason: ResetReason,
    /// Events that were received but not yet returned to the caller.
    owed: VecDeque<Event>,
    on_interruption: Box<dyn FnMut(&Error) + Send>,
}

struct EventConnection {
    stream: RawEvents,
    parser: EventParser,
}

impl EventConnection {
    async fn open(bucket: &Bucket, request: &WireWatch) -> Result<Self, Error> {
        let stream = RawEvents::open(bucket, Call::watch(&bucket.name, request)?).await?;
        Ok(Self {
            stream,
            parser: EventParser::default(),
        })
    }
}

impl Subscriber {
    async fn next(&mut self) -> Result<Event, Error> {
        let mut throttle = Throttle::within(Duration::MAX);
        loop {
            while let Some(event) = self.owed.pop_front() {
                let is_receipt =
                    matches!(&event, Event::Item { entry, .. } if is_receipt(&entry.sort_key));
                if self.with_receipts || !is_receipt {
                    return Ok(event);
                }
            }

            let received = match self.polled.clone() {
                Some((pk, range)) => self.poll(pk, &range).await,
                None => self.receive().await,
            };
            let Err(error) = received else { continue };

            let error = error.in_answer(
                self.connection
                    .take()
                    .and_then(|lost| lost.stream.request_id),
            );
            if matches!(error, Error::SlowDown(_)) {
                (self.on_interruption)(&error);
            }
            let Err(error) = throttle.wait_out(error, Duration::ZERO).await else {
                continue;
            };

            self.failures_in_a_row = self.failures_in_a_row.saturating_add(1);
            let policy = self.bucket.client.retry_policy();
            // `poll_range` has already done its own retries.
            let is_exhausted =
                self.polled.is_some() || self.failures_in_a_row >= policy.attempts_max;
            // If the address has worked before, a TLS failure or a response that is not an event
            // stream may come from a captive portal, and is therefore temporary.
            let may_be_portal = self.is_established
                && matches!(
                    error,
                    Error::Tls { .. } | Error::InvalidResponse(InvalidResponse::ContentType, _)
                );
            let may_pass = error.is_transient() || may_be_portal;
            if !may_pass || (!self.is_established && is_exhausted) {
                return Err(error);
            }

            (self.on_interruption)(&error);
            let pause = policy.pause(self.failures_in_a_row, rand::random());
            trace::retry(&error, pause);
            sleep(pause).await;
        }
    }

    async fn poll(&mut self, pk: String, range: &PollRange) -> Result<(), Error> {
        let seen = &mut self.request.last_event_id;
        let changes = match self
            .bucket
            .poll_range(&pk, range, seen.as_ref(), Some(limits::WATCH_POLL_TIMEOUT))
            .await
        {
            Err(error @ (Error::MarkerExpired(_) | Error::MarkerLost(_))) if seen.is_some() => {
                let is_lost = matches!(error, Error::MarkerLost(_));
                self.reason = if is_lost {
                    ResetReason::Lost
                } else {
                    ResetReason::Expired
                };
                *seen = None;
                return Ok(());
            }
            changes => changes?,
        };

        let is_first = !self.is_established;
        self.is_established = true;
        self.failures_in_a_row = 0;
        let Some(Changes {
            items,
            marker,
            is_whole,
        }) = changes
        else {
            if is_first {
                self.owed.push_back(Event::Ready);
            }
            return Ok(());
        };

        // Convert the poll's response into the events that an event stream would have sent.
        if is_whole {
            self.owed.push_back(Event::Reset {
                partition_key: None,
                reason: self.reason,
                is_foreign: false,
            });
        }
        self.owed.extend(items.into_iter().map(|entry| Event::Item {
            partition_key: pk.clone(),
            entry,
        }));
        if is_whole || is_first {
            self.owed.push_back(Event::Ready);
        }
        *seen = Some(marker.clone());
        self.owed.push_back(Event::Cursor(marker));
        Ok(())
    }

    /// Advances the event stream by one step: opens the connection if there is none, or else
    /// handles the next buffered event, or else reads the next chunk of the response.
    async fn receive(&mut self) -> Result<(), Error> {
        let client = &self.bucket.client;
        let Some(EventConnection { stream, parser }) = &mut self.connection else {
            self.connection = Some(EventConnection::open(&self.bucket, &self.request).await?);
            return Ok(());
        };
        if let Some(raw) = parser.pop() {
            return self.on_event(raw);
        }

        let bytes_max = client.response_bytes_max();
        if parser.held_bytes() > bytes_max {
            return Err(Error::ResponseTooLarge { bytes_max });
        }

        parser.push(&stream.chunk().await?);
        Ok(())
    }

    fn on_event(&mut self, raw: RawEvent) -> Result<(), Error> {
        self.is_established = true;
        // An `error` event has no HTTP status, so treat it as a lost connection. If the cause is
        // permanent, the server rejects the next connection with a status.
        if raw.name == "error" {
            return Err(Error::Disconnected(
                String::from_utf8_lossy(&raw.data).trim().into(),
                None,
            ));
        }
        let event = parse(&raw)?;
        let has_advanced =
            raw.id.is_some() && matches!(event, Some(Event::Item { .. } | Event::Prune(_)));
        if has_advanced || event == Some(Event::Ready) {
            self.failures_in_a_row = 0;
        }
        self.owed.extend(event);
        if let Some(id) = raw.id {
            self.owed.push_back(Event::Cursor(
                self.request.last_event_id.insert(id.into()).clone(),
            ));
        }
        Ok(())
    }
}

#[derive(Deserialize)]
struct WireItem {
    pk: String,
    #[serde(flatten)]
    entry: WireEntry,
}

#[derive(Deserialize)]
struct WireReset {
    pk: Option<String>,
    reason: ResetReason,
    #[serde(default)]
    foreign: bool,
}

#[derive(Deserialize)]
struct WirePrune {
    pk: String,
    after: Option<String>,
    upto: Option<String>,
    keep: String,
}

/// Converts a server-sent event into an [`Event`]. Returns `None` for an event that only carries an
/// id, and for an unknown event type from a newer server.
fn parse(raw: &RawEvent) -> Result<Option<Event>, InvalidResponse> {
    Ok(match raw.name.as_str() {
        "item" => {
            let WireItem { pk, entry } = serde_json::from_slice(&raw.data)?;
            Some(Event::Item {
                partition_key: pk,
                entry: entry.try_into()?,
            })
        }
        "reset" => {
            let WireReset {
                pk,
                reason,
                foreign,
            } = serde_json::from_slice(&raw.data)?;
            Some(Event::Reset {
                partition_key: pk,
                reason,
                is_foreign: foreign,
            })
        }
        "prune" => {
            let WirePrune {
                pk,
                after,
                upto,
                keep,
            } = serde_json::from_slice(&raw.data)?;
            let keep = STANDARD
                .decode(keep)
                .map_err(<serde_json::Error as serde::de::Error>::custom)?;
            let keep = keep
                .as_chunks()
                .0
                .iter()
                .map(|hash| u64::from_be_bytes(*hash))
                .collect();
            Some(Event::Prune(Prune {
                partition_key: pk,
                after,
                upto,
                keep,
            }))
        }
        "ready" => Some(Event::Ready),
        _ => None,
    })
}

/// One server-sent event whose data has not been parsed yet. A server may send an id without any
/// data.
#[derive(Debug, Default, PartialEq, Eq)]
struct RawEvent {
    name: String,
    data: Vec<u8>,
    id: Option<String>,
}

/// An incremental parser for server-sent events. It accepts chunks of any size, and returns
/// complete events. Lines end in LF or CR LF.
#[derive(Debug, Default)]
struct EventParser {
    unparsed: BytesMut,
    /// How many bytes at the start of `unparsed` are already known to contain no line feed.
    searched: usize,
    event: RawEvent,
}

impl EventParser {
    fn push(&mut self, chunk: &[u8]) {
        self.unparsed.extend_from_slice(chunk);
    }

    /// Returns the number of bytes buffered for events that have not been returned yet.
    fn held_bytes(&self) -> usize {
        self.unparsed.len() + self.event.data.len()
    }

    /// Removes and returns the next complete event, or returns `None` if more input is needed.
    fn pop(&mut self) -> Option<RawEvent> {
        while let Some(found) = self.unparsed[self.searched..]
            .iter()
            .position(|&byte| byte == b'\n')
        {
            let line = self
                .unparsed
                .split_to(std::mem::take(&mut self.searched) + found + 1);
            let line = &line[..line.len() - 1];
            match line.strip_suffix(b"\r").unwrap_or(line) {
                [] => return Some(std::mem::take(&mut self.event)),
                line => self.on_field(line),
            }
        }
        self.searched = self.unparsed.len();
        None
    }

    fn on_field(&mut self, line: &[u8]) {
        let mut parts = line.splitn(2, |&byte| byte == b':');
        let field = parts.next().unwrap_or_default();
        let value = parts.next().unwrap_or_default();
        let value = value.strip_prefix(b" ").unwrap_or(value);
        match field {
            b"event" => self.event.name = String::from_utf8_lossy(value).into_owned(),
            b"id" => self.event.id = Some(String::from_utf8_lossy(value).into_owned()),
            b"data" => {
                self.event.data.extend_from_slice(value);
                self.event.data.push(b'\n');
            }
            // Ignore comments and unknown fields.
            _ => {}
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_reset_tells_whether_the_cursor_is_from_another_store() {
        let is_foreign = |data: &str| {
            let raw = RawEvent {
                name: "reset".into(),
                data: data.into(),
                id: None,
            };
            matches!(
                parse(&raw),
                Ok(Some(Event::Reset {
                    is_foreign: true,
                    ..
                }))
            )
        };
        assert!(is_foreign(r#"{"pk":"p","reason":"lost","foreign":true}"#));
        assert!(!is_foreign(r#"{"pk":"p","reason":"lost"}"#));
    }

    #[test]
    fn events_are_the_same_in_chunks_of_any_size() {
        let stream =
            b": hello\nevent: item\r\ndata: {\r\ndata:}\r\nid: a:1\r\n\r\nid:2\n\nevent: cut\ndata: x\n";
        for size in 1..=stream.len() {
            let mut parser = EventParser::default();
            let mut events = Vec::new();
            for chunk in stream.chunks(size) {
                parser.push(chunk);
                events.extend(std::iter::from_fn(|| parser.pop()));
            }
            let item = RawEvent {
                name: "item".into(),
                data: b"{\n}\n".into(),
                id: Some("a:1".into()),
            };
            assert_eq!(
                events,
                [
                    item,
                    RawEvent {
                        id: Some("2".into()),
                        ..RawEvent::default()
                    }
                ]
            );
        }
    }
}
