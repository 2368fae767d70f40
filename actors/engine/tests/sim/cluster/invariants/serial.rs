use crate::bank::{Bank, number};
use crate::cluster::world::Cluster;
use crate::invariants::{Violation, require};
use crate::keyspace::{BANK, BANK_SHARD};
use std::ops::ControlFlow;
use troupe_base::ids::NodeId;
use troupe_store::Snapshot;
use troupe_store::outcomes::{self, KnownOutcome, TransactionId};
use troupe_store::range::KeyRange;

pub(crate) const SERIAL: &str =
    "a transaction has the outcome that follows from those that were chosen before it";
pub(crate) const ONCE: &str = "all copies of a request have one outcome and at most one effect";
pub(crate) const CHOSEN: &str = "the outcome that a client receives was chosen";
pub(crate) const ISOLATED: &str =
    "a transaction reads a state between two others, and none older than an earlier answer";
pub(crate) const KEPT: &str =
    "every majority has an outcome that was answered, or knows that it is purged";
pub(crate) const EXPIRED: &str = "an id expires only if it is old or may be purged";
pub(crate) const ANSWERED: &str = "a cluster at rest decides every transaction";
pub(crate) const STORED: &str =
    "at rest, every replica holds what the chosen transactions have left";

/// Checks that no leader could take `id` for a new one.
pub(crate) fn check_kept(cluster: &Cluster, id: TransactionId) -> Result<(), Violation> {
    let lacks = |replica: &&NodeId| {
        let replica = cluster.node_of(**replica);
        let snapshot = cluster.machines[replica].disk.store.snapshot();
        cluster.may_vote(replica, BANK_SHARD)
            && snapshot.and_then(|view| outcomes::lookup(&view, BANK.shard(), id))
                == Ok(KnownOutcome::Unseen)
    };
    for node in 0..cluster.machines.len() {
        let layout = cluster.layout_of(node);
        let set = layout.read_set(BANK.shard());
        if set.nodes.contains(&cluster.node_id(node)) {
            let lacking: Vec<&NodeId> = set.nodes.iter().filter(lacks).collect();
            require(KEPT, lacking.len() < set.majority(), || {
                format!(
                    "{lacking:?} lack {id:?}, and node {node} reads {:?}",
                    set.nodes
                )
            })?;
        }
    }
    Ok(())
}

/// Checks the rows of a replica that was compared with all others.
pub(crate) fn check_stored(cluster: &Cluster, node: usize, bank: &Bank) -> Result<(), Violation> {
    let snapshot = cluster.machines[node]
        .disk
        .store
        .snapshot()
        .expect("a store in memory can be read");
    let mut stored = Vec::new();
    let scanned = snapshot.scan_items(BANK.hash, &KeyRange::all(), &mut |key, row| {
        let item = row.unwrap_or_default().item;
        stored.extend(
            item.siblings()
                .filter_map(|(_, value)| Some((key, number(value)?))),
        );
        ControlFlow::Continue(())
    });
    let is_equal = bank
        .0
        .iter()
        .map(|(key, value)| (key.as_str(), *value))
        .eq(stored.iter().copied());
    require(STORED, scanned.is_ok() && is_equal, || {
        format!("node {node} holds {stored:?}, not {bank:?}")
    })
}
