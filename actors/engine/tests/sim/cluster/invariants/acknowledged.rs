use crate::cluster::layout::Sets;
use crate::cluster::world::Cluster;
use crate::invariants::Violation;
use crate::keyspace::SHARDS;
use crate::oracle::WriteId;
use troupe_base::ids::NodeId;

pub(crate) const DURABLE: &str =
    "an acknowledged write is durable at a write quorum of its replicas in every layout version";

pub(crate) const READ: &str =
    "what was acknowledged is at one replica of every read quorum that some node may ask";

/// Checks that every read of a shard finds the promised writes `ids`.
pub(crate) fn check_readers(
    cluster: &Cluster,
    shard: usize,
    ids: impl Iterator<Item = WriteId>,
) -> Result<(), Violation> {
    let is_reader = |node: &usize| {
        cluster.machines[*node].process.is_some()
            && cluster
                .layout_of(*node)
                .has_role(cluster.machines[*node].id)
    };
    let layouts: Vec<_> = (0..cluster.machines.len())
        .filter(is_reader)
        .map(|node| (node, cluster.layout_of(node)))
        .collect();
    for id in ids {
        let at = cluster.oracle.tried(id).item;
        for (node, layout) in &layouts {
            let set = layout.read_set(SHARDS[shard]);
            let lacks = |replica: &&NodeId| {
                let replica = cluster.node_of(**replica);
                let machine = &cluster.machines[replica];
                cluster.may_vote(replica, shard) && !machine.disk.held.of(at).known.contains(id)
            };
            let lacking = set.nodes.iter().filter(lacks).count();
            if lacking >= set.read_quorum {
                let what = format!(
                    "{id:?} of {at:?}: {lacking} of {:?}, whom node {node} reads",
                    set.nodes
                );
                return Err(Violation {
                    invariant: READ,
                    what,
                });
            }
        }
    }
    Ok(())
}

/// Checks a write at the moment when a node acknowledges it for these replica sets. Replicas of
/// retired versions may have dropped it. A replica's lost disk counts until the node is notified of
/// the loss.
pub(crate) fn check(
    cluster: &Cluster,
    coordinator: usize,
    sets: &Sets,
    id: WriteId,
) -> Result<(), Violation> {
    let at = cluster.oracle.tried(id).item;
    let is_held = |node: &&usize| {
        let machine = &cluster.machines[**node];
        let loss = machine
            .loss
            .as_ref()
            .filter(|loss| !loss.known_at.contains(&coordinator));
        machine.disk.held.of(at).known.contains(id)
            || loss.is_some_and(|loss| loss.held.of(at).known.contains(id))
    };
    let live = sets
        .iter()
        .filter(|(version, _)| *version >= cluster.oldest_anywhere);
    for (_, replicas) in live {
        let holders = replicas.iter().filter(is_held).count();
        if holders <= replicas.len() / 2 {
            let what = format!("{id:?} is at {holders} of {replicas:?}");
            return Err(Violation {
                invariant: DURABLE,
                what,
            });
        }
    }
    check_readers(cluster, at.shard(), std::iter::once(id))
}
