use crate::cluster::control::Versions;
use crate::cluster::world::Cluster;
use crate::invariants::Violation;
use std::sync::Arc;
use troupe_base::limits::CUT_OFF_AFTER_MS;
use troupe_control::layout::LayoutVersion;
use troupe_control::{ControlSnapshot, KeyId};

pub(crate) const ONE: &str = "a number names one layout version, at every node";
pub(crate) const KNOWN: &str = "at rest, every node with a role has every acknowledged change";
pub(crate) const REVOKED: &str = "a revoked key opens nothing a minute later, at whichever node";

/// An acknowledged change: a key exists from now on, or is revoked.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Promise {
    pub(crate) key: KeyId,
    pub(crate) is_there: bool,
    pub(crate) since_us: u64,
}

/// Checks the layout versions that a node publishes.
pub(crate) fn check_versions(
    versions: &mut Versions,
    published: &[Arc<LayoutVersion>],
) -> Result<(), Violation> {
    for version in published {
        let known = versions
            .entry(version.number)
            .or_insert_with(|| Arc::clone(version));
        if !Arc::ptr_eq(known, version) && known != version {
            let what = format!(
                "{} is {:?} and {:?}",
                version.number,
                known.id(),
                version.id()
            );
            return Err(Violation {
                invariant: ONE,
                what,
            });
        }
    }
    Ok(())
}

fn published(cluster: &Cluster, node: usize) -> Option<&Arc<ControlSnapshot>> {
    cluster.machines[node].process.as_ref()?.control.snapshot()
}

/// Checks a node at the moment when it answers a client.
pub(crate) fn check_revoked(cluster: &Cluster, node: usize) -> Result<(), Violation> {
    let Some(snapshot) = published(cluster, node) else {
        return Ok(());
    };
    let is_old = |promise: &&Promise| {
        let since_ms = (cluster.busy_us - promise.since_us) * cluster.workload.haste() / 1_000;
        !promise.is_there && since_ms > CUT_OFF_AFTER_MS
    };
    let mut revoked = cluster.operators.promises.iter().filter(is_old);
    match revoked.find(|promise| snapshot.key_by_id(promise.key).is_some()) {
        None => Ok(()),
        Some(promise) => Err(Violation {
            invariant: REVOKED,
            what: format!("node {node}: {promise:?}"),
        }),
    }
}

/// Checks every node's keys when the run is at rest.
pub(crate) fn check_known(cluster: &Cluster) -> Result<(), Violation> {
    for node in (0..cluster.machines.len()).filter(|node| !cluster.lacks_role(*node)) {
        let Some(snapshot) = published(cluster, node) else {
            continue;
        };
        let is_broken =
            |promise: &&Promise| snapshot.key_by_id(promise.key).is_some() != promise.is_there;
        if let Some(promise) = cluster.kept_promises().find(is_broken) {
            return Err(Violation {
                invariant: KNOWN,
                what: format!("node {node}: {promise:?}"),
            });
        }
    }
    if is_same(cluster) {
        return Ok(());
    }
    Err(Violation {
        invariant: KNOWN,
        what: "the nodes have different keys".to_owned(),
    })
}

/// Whether all nodes with a role have the same keys.
pub(crate) fn is_same(cluster: &Cluster) -> bool {
    let keys = |node| {
        let snapshot = published(cluster, node)?;
        Some(
            snapshot
                .keys()
                .into_iter()
                .map(|key| key.id)
                .collect::<Vec<_>>(),
        )
    };
    (1..cluster.machines.len()).all(|node| cluster.lacks_role(node) || keys(node) == keys(0))
}
