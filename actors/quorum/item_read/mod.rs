//! Reads one item at a quorum.

pub(crate) mod batches;
pub mod core;

use self::batches::Wanted;
use self::core::{Effect, Event, ItemRead, ReplicaItem};
use crate::error::ReadError;
use crate::local_replica::{self, Vote};
use crate::message::{DigestAnswer, StateAnswer};
use crate::repair::{RepairTime, read_repair};
use crate::router::Router;
use futures_util::future::BoxFuture;
use futures_util::stream::{FuturesUnordered, StreamExt};
use troupe_base::ids::{ItemKey, NodeId, Partition, ShardIndex};
use troupe_causality::Item;
use troupe_control::layout::{Layout, ReplicaSet};

/// A replica's reply, as an event for the state machine. The error is the size in bytes of a state
/// that exceeds the caller's limit.
type Reply = Result<Event, usize>;

/// The replicas that the result of an item read came from.
#[derive(Default)]
pub struct Sources {
    pub readers: Vec<NodeId>,
    /// Whether the local replica returned exactly the state that the read returned. Always `false`
    /// if this node is the only replica.
    pub is_held_here: bool,
}

/// Reads the item `key` at a quorum, hides its expired values, and passes the merged item to
/// `render`. Returns the result of `render` and the replicas that were read.
pub async fn read<T>(
    router: &Router,
    partition: &Partition,
    key: &ItemKey,
    bytes_max: usize,
    repair_time: RepairTime,
    render: impl FnOnce(&Item<'_>) -> T,
) -> Result<(T, Sources), ReadError> {
    let layout = router.layout();
    let shard = partition.shard();
    if router.reads_alone(&layout, shard)? {
        local_replica::fetch_item(router.shards(), key)
            .done()
            .await?;
        let snapshot = router.shards().store().snapshot()?;
        let mut item =
            local_replica::item_within(&snapshot, key, bytes_max)?.map_err(ReadError::TooLarge)?;
        hide_expired(router, &mut item)?;
        return Ok((render(&item), Sources::default()));
    }

    // Boxed to keep the future of a waiting poll small.
    let (mut item, sources) = Box::pin(read_quorum(
        router,
        &layout,
        partition,
        key,
        bytes_max,
        repair_time,
    ))
    .await?;
    hide_expired(router, &mut item)?;
    Ok((render(&item), sources))
}

/// Hides the item's expired values. Fails if the item has an expiring value and the cluster time is
/// unknown. The clock is read only if the item has an expiring value.
fn hide_expired(router: &Router, item: &mut Item<'_>) -> Result<(), ReadError> {
    if item.next_expiry().is_some() {
        let now = router.shards().time().now();
        item.expire(now);
        item.check_unexpired(now)?;
    }
    Ok(())
}

async fn read_quorum(
    router: &Router,
    layout: &Layout,
    partition: &Partition,
    key: &ItemKey,
    bytes_max: usize,
    repair_time: RepairTime,
) -> Result<(Item<'static>, Sources), ReadError> {
    let shard = partition.shard();
    let own = router.node();
    let candidates = router.nearest(&layout.read_set(shard).nodes);
    let hedge_delay = router.hedge_delay(&candidates);
    let (mut read, mut effects) = start(layout, shard, candidates, repair_time);

    let mut pending: FuturesUnordered<BoxFuture<'_, Reply>> = FuturesUnordered::new();
    let sources = |read: &ItemRead| Sources {
        readers: read.readers(),
        is_held_here: read.is_answer_of(own),
    };
    // A repair is a task of its own, so it goes on when its handle is dropped.
    let repair = |node, item: &Item<'_>| {
        router.counts().repairs += 1;
        let states = [(&key.sort_key, item)];
        router.spawn(read_repair(router, node, partition, states))
    };

    loop {
        for effect in effects {
            match effect {
                Effect::AskState(node) if node == own => {
                    pending.push(Box::pin(local_state(router, key, bytes_max)));
                }
                Effect::AskHash(node) if node == own => {
                    pending.push(Box::pin(local_hash(router, key)));
                }
                Effect::AskState(node) => {
                    let vote = remote_state(router, node, key, bytes_max);
                    pending.push(Box::pin(async move { state_event(node, vote.await) }));
                }
                Effect::AskHash(node) => {
                    pending.push(Box::pin(remote_hash(router, node, key, bytes_max)));
                }
                Effect::Hedge => pending.push(Box::pin(async move {
                    tokio::time::sleep(hedge_delay).await;
                    Ok(Event::Late)
                })),
                Effect::Repair(nodes, item) if repair_time == RepairTime::Background => {
                    nodes.into_iter().for_each(|node| drop(repair(node, &item)));
                    return Ok((item, sources(&read)));
                }
                Effect::Repair(nodes, item) => {
                    for node in nodes {
                        let stored = repair(node, &item);
                        let event =
                            async move { Ok(Event::Repaired(node, stored.await.unwrap_or(false))) };
                        pending.push(Box::pin(event));
                    }
                }
                Effect::RepairLater(nodes, item) => {
                    nodes.into_iter().for_each(|node| drop(repair(node, &item)));
                }
                Effect::Answer(item) => return Ok((item, sources(&read))),
                Effect::Unavailable => {
                    router.counts().quorum_failures += 1;
                    return Err(ReadError::Unavailable);
                }
            }
        }

        let reply = pending.next().await.ok_or(ReadError::Unavailable)?;
        effects = step(router, &mut read, reply.map_err(ReadError::TooLarge)?);
    }
}

fn start(
    layout: &Layout,
    shard: ShardIndex,
    candidates: Vec<NodeId>,
    repair_time: RepairTime,
) -> (ItemRead, Vec<Effect>) {
    let set = layout.read_set(shard);
    match repair_time {
        RepairTime::BeforeAnswer => ItemRead::start(candidates, set, layout.other_sets(shard)),
        // A non-monotonic read guarantees nothing about later reads, so a read quorum is enough.
        RepairTime::Background => {
            let set = ReplicaSet {
                repair_quorum: set.read_quorum,
                ..set.clone()
            };
            ItemRead::start(candidates, &set, Vec::new())
        }
    }
}

/// Passes `event` to the state machine and returns its effects. Increments the `hedges` counter if
/// the hedge delay caused an extra request.
fn step(router: &Router, read: &mut ItemRead, event: Event) -> Vec<Effect> {
    let is_late = matches!(event, Event::Late);
    let effects = read.step(event);
    let is_request = |effect: &Effect| matches!(effect, Effect::AskState(_) | Effect::AskHash(_));
    if is_late && effects.iter().any(is_request) {
        router.counts().hedges += 1;
    }
    effects
}

async fn local_state(router: &Router, key: &ItemKey, bytes_max: usize) -> Reply {
    let vote = local_replica::item_state(router.shards(), key, bytes_max, |vote| {
        let (item, clock) = vote.reply;
        Vote {
            counts: vote.counts,
            reply: item.map(|item| ReplicaItem {
                item: item.into_owned(),
                clock,
            }),
        }
    });
    state_event(router.node(), local_replica::or_log(vote.await))
}

async fn local_hash(router: &Router, key: &ItemKey) -> Reply {
    let vote = local_replica::item_hash(router.shards(), key).await;
    Ok(hash_event(router.node(), local_replica::or_log(vote)))
}

/// Requests an item's state from the replica `node`. The reply is the item's size instead if the
/// item exceeds `bytes_max`. Resolves to `None` if there is no valid response.
pub async fn remote_state(
    router: &Router,
    node: NodeId,
    key: &ItemKey,
    bytes_max: usize,
) -> Option<Vote<Result<ReplicaItem, usize>>> {
    let body = batches::request(router, node, key, Wanted::State, bytes_max).await?;
    let StateAnswer {
        may_vote,
        clock,
        item,
    } = StateAnswer::decode(&body).ok()?;
    let item = item.open().ok()?;
    let clock = clock.open().ok()?;
    Some(Vote {
        counts: may_vote,
        reply: item.map(|item| ReplicaItem { item, clock }),
    })
}

async fn remote_hash(router: &Router, node: NodeId, key: &ItemKey, bytes_max: usize) -> Reply {
    let body = batches::request(router, node, key, Wanted::Hash, bytes_max).await;
    let answer = body.and_then(|body| DigestAnswer::decode(&body).ok());
    let vote = answer.map(|answer| Vote {
        counts: answer.may_vote,
        reply: answer.hash.map(|hash| hash.0),
    });
    Ok(hash_event(node, vote))
}

fn state_event(node: NodeId, vote: Option<Vote<Result<ReplicaItem, usize>>>) -> Reply {
    vote.and_then(Vote::counted)
        .map_or(Ok(Event::Failed(node)), |state| {
            Ok(Event::State(node, state?))
        })
}

fn hash_event(node: NodeId, vote: Option<Vote<Option<u64>>>) -> Event {
    vote.and_then(Vote::counted)
        .map_or(Event::Failed(node), |hash| {
            Event::Hash(node, hash.unwrap_or(0))
        })
}
