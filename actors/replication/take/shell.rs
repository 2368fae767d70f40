//! Sends a take to the shard's leader, and runs it there.

use super::claims::{Claimant, Claims};
use super::{TakeQuery, Taken};
use crate::error::ReadError;
use crate::message::{Message, TakeAnswer, WireTake};
use crate::range_read;
use crate::range_read::core::{ItemFilter, ItemsReader, ReadProgress};
use crate::range_read::cursor::{PageBudget, PageLimits, Selection, weight};
use crate::repair::read_repair::RepairTime::BeforeAnswer;
use crate::router::Router;
use crate::write::core::{Coordination, Effect, WriteAttempt};
use crate::write::shell::Writer;
use bytes::Bytes;
use futures_util::future::{Either, select};
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;
use troupe_base::ids::{NodeId, SortKey};
use troupe_base::limits::{COORDINATE_TIMEOUT_S, PAGE_BYTES_MAX, TAKE_ATTEMPTS_MAX, TAKE_SEARCH_TIMEOUT_S};
use troupe_base::mutation::{Mutation, is_on};
use troupe_causality::{Context, Item, Value};
use troupe_shard::{Condition, ItemWrite, UnknownCause, WriteError};
use troupe_transport::{Link, RequestError, Subsystem};

/// See [`crate::Replicas::take`]. The next replica is asked only if the one before has certainly deleted
/// nothing.
pub(crate) async fn take(
    router: &Arc<Router>,
    writer: Writer<'_>,
    claims: &Claims,
    query: &TakeQuery,
) -> Result<Taken, WriteError> {
    let (mut coordination, mut effect) = {
        let layout = router.layout();
        if !layout.is_assigned() {
            return Err(WriteError::NoLayout);
        }
        let shard = query.partition.shard();
        Coordination::start(router.leaders(&layout, shard), &layout.read_set(shard).nodes)
    };
    let mut taken = Taken::Items(Vec::new());
    loop {
        let attempt = match effect {
            Effect::Ask(node) if node == router.node() => WriteAttempt::Local(
                take_here(router, writer, claims, query).await.map(|answer| taken = answer),
            ),
            Effect::Ask(node) => match take_at(router, node, query).await {
                Ok(outcome) => WriteAttempt::Remote(outcome.map(|answer| taken = answer)),
                Err(error) => WriteAttempt::NoAnswer(error),
            },
            Effect::Answer(outcome) => return outcome.map(|()| taken),
        };
        effect = coordination.step(attempt);
    }
}

/// Runs a take at this node, for its own gateway or for another node's.
pub(crate) async fn take_here(
    router: &Arc<Router>,
    writer: Writer<'_>,
    claims: &Claims,
    query: &TakeQuery,
) -> Result<Taken, WriteError> {
    // No deletion begins after this, so the node that asked is still waiting when the last one ends.
    let mut deadline = pin!(tokio::time::sleep(Duration::from_secs(TAKE_SEARCH_TIMEOUT_S)));
    for _ in 0..TAKE_ATTEMPTS_MAX {
        let mut claimant = claims.begin(query.partition.hash);
        let found = match select(&mut deadline, pin!(find(router, query, &mut claimant))).await {
            Either::Left(_) => return Err(WriteError::NoCoordinator),
            Either::Right((found, _)) => found,
        };
        let items = match found {
            Ok(Taken::Items(items)) if !items.is_empty() => items,
            Err(WriteError::Contended) => continue,
            Ok(Taken::Items(_) | Taken::TooLarge(_)) | Err(_) => return found,
        };
        let deletions = items.iter().map(|(sort_key, item)| ItemWrite {
            partition: query.partition.clone(),
            sort_key: sort_key.clone(),
            context: Context::empty(),
            value: Value::Tombstone,
            condition: Some(match is_on(Mutation::TakeDeletesWithoutComparing) {
                true => Condition::Exists,
                false => Condition::Matches(item.etag()),
            }),
        });
        let (layout, deletions) = (router.layout(), Arc::new(deletions.collect()));
        match writer.write(&layout, query.partition.shard(), deletions).await {
            Ok(_) => {
                claimant.deleted();
                return Ok(Taken::Items(items));
            }
            Err(WriteError::ConditionFailed(_)) => {}
            Err(error) => return Err(error),
        }
    }
    Err(WriteError::Contended)
}

async fn take_at(
    router: &Router,
    node: NodeId,
    query: &TakeQuery,
) -> Result<Result<Taken, WriteError>, RequestError> {
    let call = router.calls().begin(router.peers(), node);
    let body = Bytes::from(Message::Take(call.number, WireTake::of(query)).encode());
    let deadline = Duration::from_secs(TAKE_SEARCH_TIMEOUT_S + COORDINATE_TIMEOUT_S + 1);
    let answer = router.peers().request(node, Link::Request, Subsystem::Replication, body, deadline).await?;
    call.answered();
    Ok(TakeAnswer::decode(&answer).unwrap_or(Err(WriteError::Unknown(UnknownCause::Remote))))
}

/// Claims the items that the attempt is to delete. A range in which others have claimed everything counts as empty only
/// once they have deleted it. If one of them gives up instead, the result is [`WriteError::Contended`].
async fn find(router: &Router, query: &TakeQuery, claimant: &mut Claimant<'_>) -> Result<Taken, WriteError> {
    let mut page = ClaimedPage { query, items: Vec::new(), bytes: 0, next_bytes: None };
    let read = page.fill(router, claimant).await;
    claimant.end_reading();
    if !page.items.is_empty() {
        return Ok(Taken::Items(page.items));
    }
    match (read, page.next_bytes) {
        (_, Some(bytes)) | (Err(ReadError::TooLarge(bytes)), None) => Ok(Taken::TooLarge(bytes)),
        (Err(ReadError::Store(error)), None) => Err(error.into()),
        (Err(ReadError::Unavailable | ReadError::Poll(_)), None) => Err(WriteError::NoCoordinator),
        (Ok(()), None) if claimant.are_skipped_deleted().await => Ok(Taken::Items(Vec::new())),
        (Ok(()), None) => Err(WriteError::Contended),
    }
}

/// The items that one attempt has claimed.
struct ClaimedPage<'q> {
    query: &'q TakeQuery,
    items: Vec<(SortKey, Item<'static>)>,
    bytes: usize,
    /// The size of the first item that did not fit.
    next_bytes: Option<usize>,
}

impl ClaimedPage<'_> {
    /// Reads until one page of the range has brought an item, or the range ends.
    async fn fill(&mut self, router: &Router, claimant: &mut Claimant<'_>) -> Result<(), ReadError> {
        let query = self.query;
        let limits =
            PageLimits { item_bytes_max: query.bytes_max.max(PAGE_BYTES_MAX), ..PageLimits::default() };
        let reader_of = |range, claimant: &Claimant<'_>| {
            let limit = (query.items_max + claimant.claimed_count()) as u64;
            ItemsReader::new(Selection::Range(range), ItemFilter::default(), Some(limit))
        };
        let mut reader = reader_of(query.range.clone(), claimant);
        loop {
            let mut emit = |sort_key: &str, item: &Item<'_>| self.offer(sort_key, item, claimant);
            let budget = &mut PageBudget::new(limits);
            let progress = range_read::shell::read_one(
                router,
                &query.partition,
                &mut reader,
                limits,
                BeforeAnswer,
                budget,
                &mut emit,
            )
            .await?;
            match progress {
                _ if !self.items.is_empty() || self.next_bytes.is_some() => return Ok(()),
                ReadProgress::End => return Ok(()),
                // Others have claimed more since the reader was made.
                ReadProgress::Limit(next) => {
                    let mut rest = query.range.clone();
                    rest.begin_at(&next);
                    reader = reader_of(rest, claimant);
                }
                ReadProgress::More => tokio::task::yield_now().await,
            }
        }
    }

    /// Adds the item if it fits and nobody else has claimed it. The page ends before the first item that does not fit.
    fn offer(&mut self, sort_key: &str, item: &Item<'_>, claimant: &mut Claimant<'_>) {
        if self.items.len() >= self.query.items_max || self.next_bytes.is_some() {
            return;
        }
        let bytes = weight(sort_key, item);
        if self.bytes + bytes > self.query.bytes_max {
            self.next_bytes = Some(bytes);
        } else if let Ok(sort_key) = SortKey::new(sort_key)
            && claimant.claim(&sort_key, item.etag())
        {
            self.bytes += bytes;
            self.items.push((sort_key, item.clone().into_owned()));
        }
    }
}
