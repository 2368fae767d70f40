use crate::cluster::world::Cluster;
use crate::disk::stored_item;
use crate::invariants::Violation;
use crate::keyspace::{ItemIndex, SHARDS};
use crate::oracle::{Fate, WriteId, Writes};
use troupe_anti_entropy::ShardTask;
use troupe_causality::{CLOSED, Item};

pub(crate) const TRUE: &str = "a replica claims to know nothing that it never took in";
pub(crate) const WHOLE: &str = "a replica at rest knows everything that it took in";

/// The state that a replica sends for an item, filled with its shard clock.
fn claims(cluster: &Cluster, node: usize, at: ItemIndex) -> Option<Item<'static>> {
    let machine = &cluster.machines[node];
    // A replica sends nothing if it has no peer, or is being removed.
    let held = machine
        .process
        .as_ref()?
        .entropy
        .core
        .task(SHARDS[at.shard()]);
    if cluster.is_alone() || held == ShardTask::Remove {
        return None;
    }
    let core = &machine.process.as_ref()?.shards[at.shard()];
    let mut item = stored_item(&machine.disk, at.key())
        .unwrap_or_default()
        .into_owned();
    item.fill(&core.clock().advertised());
    Some(item)
}

fn named<'c>(
    cluster: &'c Cluster,
    at: ItemIndex,
    context: &'c Item<'static>,
) -> impl Iterator<Item = (WriteId, bool)> {
    let dots = cluster.oracle.dots();
    let dots = dots.filter(move |(_, id)| cluster.oracle.tried(*id).item == at);
    dots.map(|(dot, id)| (id, context.covers(dot)))
}

/// Unpromised writes that arrived after the replica had closed their writer id. Some replicas hold
/// them, and others treat them as overwritten.
pub(crate) fn late(cluster: &Cluster, node: usize, at: ItemIndex) -> Writes {
    let Some(context) = claims(cluster, node, at) else {
        return Writes::default();
    };
    let promised = cluster.promises.of(at);
    let is_closed = |id: WriteId| {
        cluster
            .oracle
            .tried(id)
            .dot
            .is_some_and(|dot| context.newest_time_of(dot.writer) == CLOSED)
    };
    named(cluster, at, &context)
        .map(|(id, _)| id)
        .filter(|id| is_closed(*id) && !promised.contains(*id))
        .collect()
}

/// Of these writes, those that the replica does not claim to know.
pub(crate) fn unclaimed(cluster: &Cluster, node: usize, at: ItemIndex, writes: Writes) -> Writes {
    let Some(context) = claims(cluster, node, at) else {
        return Writes::default();
    };
    let named = named(cluster, at, &context)
        .filter(|(id, is_claimed)| !*is_claimed && writes.contains(*id));
    named.map(|(id, _)| id).collect()
}

/// Checks that a replica knows every write that its context claims. It may also claim unpromised
/// writes that arrived too late, because a closed writer id mints no more dots.
pub(crate) fn check(cluster: &Cluster, node: usize, at: ItemIndex) -> Result<(), Violation> {
    let Some(context) = claims(cluster, node, at) else {
        return Ok(());
    };
    let known = cluster.machines[node].disk.held.of(at).known;
    let promised = cluster.promises.of(at);
    let is_closed = |id: WriteId| {
        cluster
            .oracle
            .tried(id)
            .dot
            .is_some_and(|dot| context.newest_time_of(dot.writer) == CLOSED)
    };
    let is_late = |id: WriteId| is_closed(id) && !promised.contains(id);
    let mut claimed = named(cluster, at, &context).filter(|(_, is_claimed)| *is_claimed);
    // No replica holds a refused write.
    let is_buried = |id: WriteId| {
        cluster.oracle.buried.contains(id) || cluster.oracle.tried(id).fate == Fate::Refused
    };
    match claimed.find(|(id, _)| !known.contains(*id) && !is_late(*id) && !is_buried(*id)) {
        None => Ok(()),
        Some((id, _)) => {
            let what = format!(
                "node {node} claims to know {id:?} of {at:?}: {context:?}, known: {known:?}"
            );
            Err(Violation {
                invariant: TRUE,
                what,
            })
        }
    }
}

/// Checks, at rest, that a replica's context claims every write that it knows.
pub(crate) fn check_at_rest(
    cluster: &Cluster,
    node: usize,
    at: ItemIndex,
) -> Result<(), Violation> {
    check(cluster, node, at)?;
    let Some(context) = claims(cluster, node, at) else {
        return Ok(());
    };
    let known = cluster.machines[node].disk.held.of(at).known;
    match named(cluster, at, &context).find(|(id, is_claimed)| !*is_claimed && known.contains(*id))
    {
        None => Ok(()),
        Some((id, _)) => {
            let what =
                format!("node {node} forgot {id:?} of {at:?}: {context:?}, known: {known:?}");
            Err(Violation {
                invariant: WHOLE,
                what,
            })
        }
    }
}
