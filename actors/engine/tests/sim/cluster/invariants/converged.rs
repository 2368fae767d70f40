use crate::cluster::world::Cluster;
use crate::disk::{stored_item, stored_row};
use crate::invariants::Violation;
use crate::keyspace::{ItemIndex, SHARDS};
use crate::limits::SHARD_LIMITS;
use troupe_anti_entropy::ShardTask;
use troupe_shard::may_collect;
use troupe_store::{Position, StoredItem};

pub(crate) const EQUAL: &str = "replicas that were compared in calm are equal";
pub(crate) const GAINED: &str =
    "a replica that was compared with all others in calm has everything";
pub(crate) const RETIRED: &str = "at rest, one layout version is left";
pub(crate) const GONE: &str = "a node that has handed over a shard holds nothing of it";
pub(crate) const FORGOTTEN: &str =
    "at rest, old tombstones that every replica knows of are collected";
pub(crate) const SHORT: &str = "at rest, shard clocks know everything that was overwritten";

/// Checks that the replicas of an item hold the same values, and that their rows are stripped by
/// their clocks.
pub(crate) fn check(cluster: &Cluster, replicas: &[usize], at: ItemIndex) -> Result<(), Violation> {
    let item =
        |node: usize| stored_item(&cluster.machines[node].disk, at.key()).unwrap_or_default();
    let first = item(replicas[0]);
    for node in replicas {
        let other = item(*node);
        if other.state_hash() != first.state_hash() {
            let what = format!(
                "{at:?} is {first:?} at node {} and {other:?} at node {node}",
                replicas[0]
            );
            return Err(Violation {
                invariant: EQUAL,
                what,
            });
        }
        let process = cluster.machines[*node].process.as_ref();
        let clock = process
            .map(|process| process.shards[at.shard()].clock().advertised())
            .unwrap_or_default();
        let mut stripped = other.clone();
        stripped.strip(&clock);
        // A writer id that only an idle item names is not tracked until that item is touched.
        let mut tracked = stripped
            .branches()
            .iter()
            .filter(|branch| clock.time_of(branch.writer) > 0);
        // A sole replica runs no rounds, so it never learns that the writer id of a former replica
        // has ended.
        let is_compared = replicas.len() > 1;
        if is_compared && tracked.any(|branch| branch.newest_time() != Some(branch.seen)) {
            let what = format!("{at:?} at node {node}: {stripped:?}, clock {clock:?}");
            return Err(Violation {
                invariant: SHORT,
                what,
            });
        }
    }
    Ok(())
}

/// Checks that a tombstone has no row once the clocks of all replicas cover it.
pub(crate) fn check_collected(
    cluster: &Cluster,
    replicas: &[usize],
    at: ItemIndex,
) -> Result<(), Violation> {
    let mut left = Vec::new();
    let mut is_known = true;
    for node in replicas {
        let Some(process) = &cluster.machines[*node].process else {
            continue;
        };
        let Some(StoredItem { changed, item }) =
            stored_row(&cluster.machines[*node].disk, at.key())
        else {
            continue;
        };
        let clock = process.shards[at.shard()].clock().advertised();
        // A clock that was set back makes a tombstone young again. It must be old before the last
        // passes.
        let then = cluster.machines[*node].wall(cluster.collection_us);
        let upto = Position(then.0.saturating_sub(2 * SHARD_LIMITS.tombstone_delay_ms));
        is_known &= may_collect(&item, changed, upto, &clock);
        // A merge that brought only another replica's clock leaves a row without a dot. That row
        // has its own delay.
        left.extend((item.sibling_count() > 0).then_some((*node, item)));
    }
    if left.is_empty() || !is_known {
        return Ok(());
    }
    Err(Violation {
        invariant: FORGOTTEN,
        what: format!("{at:?}: {left:?}"),
    })
}

/// Checks that every node that gained a shard was compared with all of its holders.
pub(crate) fn check_gained(gaining: &[(usize, usize)]) -> Result<(), Violation> {
    if gaining.is_empty() {
        return Ok(());
    }
    Err(Violation {
        invariant: GAINED,
        what: format!("nodes and shards: {gaining:?}"),
    })
}

pub(crate) fn check_retired(cluster: &Cluster) -> Result<(), Violation> {
    let progress = (0..cluster.machines.len()).map(|node| {
        let layout = cluster.layout_of(node);
        let progress = layout
            .progress(cluster.machines[node].id)
            .map(|progress| &progress.tracker)
            .cloned();
        format!(
            "\nnode {node}: {} to {}, {progress:?}",
            layout.oldest_live(),
            layout.version().number
        )
    });
    let what = progress.collect::<String>();
    if cluster.is_settled() {
        Ok(())
    } else {
        Err(Violation {
            invariant: RETIRED,
            what,
        })
    }
}

/// A node that is no replica of a shard has no row of it.
pub(crate) fn check_gone(cluster: &Cluster, node: usize, shard: usize) -> Result<(), Violation> {
    let machine = &cluster.machines[node];
    let held = machine
        .process
        .as_ref()
        .map(|process| process.entropy.core.task(SHARDS[shard]));
    let is_left =
        |at: &ItemIndex| at.shard() == shard && stored_item(&machine.disk, at.key()).is_some();
    let left: Vec<ItemIndex> = ItemIndex::all().filter(is_left).collect();
    if left.is_empty() && held == Some(ShardTask::NotHeld) {
        return Ok(());
    }
    Err(Violation {
        invariant: GONE,
        what: format!("node {node}, shard {shard}: {held:?}, {left:?}"),
    })
}
