//! PollRange: what changed in a range since a seen marker, as soon as anything has.
//!
//! Subscribe, ask the shard how far its history reaches, read. Whatever is committed after the subscription wakes the
//! poll; whatever was committed before the shard answered is in the snapshots that are taken afterwards. So the marker
//! never covers a change that the client was not shown.

use super::item_json::push_item;
use super::listing::Listing;
use super::pages::{PageEnd, Pages, json_response_from, next_page};
use super::poll::{Ears, Terms, poll_timeout, wait_for_news};
use super::request::{parse, range_query};
use super::service::{Admitted, Outcome, Route, Service};
use crate::http::error::ApiError;
use crate::http::held::Room;
use crate::http::json::push_string;
use actix_web::HttpResponse;
use serde::Deserialize;
use std::sync::Arc;
use std::time::Duration;
use troupe_actors::causality::{Item, SeenMarker, TokenKey};
use troupe_actors::ids::{Partition, PartitionHash};
use troupe_actors::replication::local_replica::read_items;
use troupe_actors::replication::range_poll::shell::RangeChanges;
use troupe_actors::replication::range_poll::sole::{ChangesReader, Verdict};
use troupe_actors::replication::range_read::core::Progress;
use troupe_actors::replication::range_read::cursor::{PageBudget, PageLimits};
use troupe_actors::replication::replicas::Replicas;
use troupe_actors::shard::{Shards, Watched};
use troupe_actors::store::Store;
use troupe_actors::store::range::KeyRange;

pub(super) fn serve(service: &Service, request: &Admitted<'_>) -> Result<Outcome, ApiError> {
    let partition = request.partition()?;
    let tokens = request.control.token_key.clone();
    let poll = parse_poll_range(request.body, &partition, &tokens)?;
    let is_own = matches!(service.route(request.control, partition.shard())?, Route::Own);
    let (shards, replicas, room) = (service.shards.clone(), service.replicas.clone(), service.room(request));
    let terms = Terms::new(service, request, partition.shard(), poll.timeout);
    Outcome::later(async move {
        let subscribe = async || {
            let range = poll.range.clone();
            if is_own {
                return Ok(Ears::Own(shards.subscribe_range(partition.hash, range).await?));
            }
            // A poll may outlive several layouts.
            Ok(Ears::Replicas(
                replicas.watch(&replicas.layout(), Watched::Range(partition.hash, range)).await?,
            ))
        };
        let look = async || {
            let pages = ChangedItems::begin(&poll, &partition, &shards, &replicas, &tokens).await?;
            news(pages, poll.seen.is_none(), &room).await
        };
        wait_for_news(subscribe, terms, look).await
    })
}

range_query! {
    /// The body as it came.
    struct RawPoll {
        #[serde(default)]
        timeout: Option<u64>,
        #[serde(default)]
        seen_marker: Option<String>,
    }
}

/// What a poll waits for, validated.
#[derive(Debug)]
pub(super) struct PollRange {
    range: KeyRange,
    timeout: Duration,
    /// `None`: the client has seen nothing and waits for nothing.
    seen: Option<SeenMarker>,
}

/// Reads and validates the whole body.
pub(super) fn parse_poll_range(
    body: &[u8],
    partition: &Partition,
    tokens: &TokenKey,
) -> Result<PollRange, ApiError> {
    let mut poll: RawPoll = parse(body)?;
    let listing = poll.take_bounds();
    let seen = poll.seen_marker.map(|marker| tokens.open_marker(partition.hash, &marker)).transpose()?;
    Ok(PollRange { range: listing.range()?, timeout: poll_timeout(poll.timeout), seen })
}

/// The answer, if there is something to say. `is_first`: the client has no marker, and gets one in any case.
async fn news(
    mut pages: ChangedItems,
    is_first: bool,
    room: &Room,
) -> Result<Option<HttpResponse>, ApiError> {
    let mut first = Vec::new();
    // Nothing is sent before it is known that there is something to send.
    loop {
        // One commit may wake thousands: they look one after the other.
        let (end, share) = next_page(&mut pages, &mut first, room).await?;
        match Verdict::of(pages.has_items, end == PageEnd::Last, is_first) {
            Verdict::News => return Ok(Some(json_response_from(first, end, pages, share, room.clone()))),
            Verdict::NotYet => drop(share),
            Verdict::Nothing => return Ok(None),
        }
        tokio::task::yield_now().await;
    }
}

/// The items that changed, while they are sent: `{"seenMarker":…,"items":[…]}`.
struct ChangedItems {
    replicas: Replicas,
    source: Source,
    tokens: TokenKey,
    partition: Partition,
    is_begun: bool,
    has_items: bool,
}

/// Where the changes are read.
enum Source {
    /// In this node's store, as long as it holds the shard alone. The replicas go on with `rest` and `seen` when that ends.
    Own { store: Arc<dyn Store>, reader: Box<ChangesReader>, rest: KeyRange, seen: SeenMarker },
    /// At as many replicas as the layout asks for.
    Replicas(Box<RangeChanges>),
}

impl ChangedItems {
    async fn begin(
        poll: &PollRange,
        partition: &Partition,
        shards: &Shards,
        replicas: &Replicas,
        tokens: &TokenKey,
    ) -> Result<ChangedItems, ApiError> {
        let (rest, seen) = (poll.range.clone(), poll.seen.clone().unwrap_or_default());
        let layout = replicas.layout();
        let source = if replicas.is_sole(&layout, partition.shard()) {
            let changes = shards.changes(partition.hash, rest.clone(), seen.clone()).await?;
            let reader = Box::new(ChangesReader::new(rest.clone(), changes, poll.seen.is_none()));
            Source::Own { store: Arc::clone(shards.store(partition.shard())), reader, rest, seen }
        } else {
            // Boxed, as every waiting poll would otherwise keep room for it.
            Source::Replicas(Box::new(Box::pin(replicas.changes(partition, rest, seen)).await?))
        };
        let (replicas, tokens, partition) = (replicas.clone(), tokens.clone(), partition.clone());
        Ok(ChangedItems { replicas, source, tokens, partition, is_begun: false, has_items: false })
    }
}

impl Pages for ChangedItems {
    fn waits(&self) -> bool {
        matches!(self.source, Source::Replicas(_))
    }

    async fn next_page(&mut self, out: &mut Vec<u8>, item_bytes_max: usize) -> Result<PageEnd, ApiError> {
        let ChangedItems { replicas, source, tokens, partition, is_begun, has_items } = self;
        let mut begin = |out: &mut Vec<u8>, marker: &SeenMarker| {
            if !std::mem::replace(is_begun, true) {
                push_marker(out, tokens, partition.hash, marker);
            }
        };
        let mut show = |out: &mut Vec<u8>, sort_key: &str, item: &Item<'_>| {
            if std::mem::replace(has_items, true) {
                out.push(b',');
            }
            push_item(out, partition.hash, sort_key, item, tokens);
        };
        // Held until the page is read.
        let layout = replicas.layout();
        let progress = match source {
            Source::Own { store, reader, rest, .. } if replicas.is_sole(&layout, partition.shard()) => {
                begin(out, &reader.marker);
                let mut budget = PageBudget::new(PageLimits::default());
                read_items(
                    &store.snapshot()?,
                    partition.hash,
                    &mut reader.items,
                    &mut budget,
                    &mut |key, item| {
                        rest.pass(key);
                        show(out, key, item);
                    },
                )?
            }
            Source::Own { rest, seen, .. } => {
                let changes = Box::pin(replicas.changes(partition, rest.clone(), seen.clone())).await?;
                *source = Source::Replicas(Box::new(changes));
                Progress::More
            }
            Source::Replicas(changes) => {
                let page = Box::pin(changes.next_page(item_bytes_max)).await?;
                begin(out, &changes.marker());
                page.items.iter().for_each(|(key, item)| show(out, key, item));
                if page.is_last { Progress::End } else { Progress::More }
            }
        };
        Ok(end_of(&progress, out))
    }
}

fn push_marker(out: &mut Vec<u8>, tokens: &TokenKey, partition: PartitionHash, marker: &SeenMarker) {
    out.extend_from_slice(br#"{"seenMarker":"#);
    push_string(out, &tokens.seal_marker(partition, marker));
    out.extend_from_slice(br#","items":["#);
}

/// Closes the list behind its last page.
fn end_of(progress: &Progress, out: &mut Vec<u8>) -> PageEnd {
    match progress {
        Progress::More => PageEnd::More,
        Progress::End | Progress::Limit(_) => {
            out.extend_from_slice(b"]}");
            PageEnd::Last
        }
    }
}
