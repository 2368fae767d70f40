use crate::cluster::world::Cluster;
use crate::invariants::{Violation, polls, ranges};
use crate::keyspace::ItemIndex;
use crate::oracle::{Histories, Writes};

pub(crate) const WAITS: &str = "at rest, a follower waits at some node for what comes next";

/// The live writes of an item. All replicas are equal by now.
fn held(cluster: &Cluster, at: ItemIndex) -> &Histories {
    let replica = cluster.layout.readers(at.shard())[0];
    &cluster.machines[replica].disk.held
}

pub(crate) fn check_waits(waits: bool) -> Result<(), Violation> {
    if waits {
        Ok(())
    } else {
        Err(Violation {
            invariant: WAITS,
            what: "it was let down".to_owned(),
        })
    }
}

pub(crate) fn check_asleep(
    cluster: &Cluster,
    at: ItemIndex,
    seen: &Writes,
) -> Result<(), Violation> {
    polls::check_asleep(held(cluster, at), at, seen)
}

/// Checks that the last state that a follower received is the item's final state.
pub(crate) fn check_view(cluster: &Cluster, at: ItemIndex, view: &Writes) -> Result<(), Violation> {
    ranges::check_view(&cluster.oracle, at, view, &held(cluster, at).of(at).live())
}
