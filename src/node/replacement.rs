//! Replaces a store that cannot be salvaged with an empty one, which the node then fills from its
//! peers.
//!
//! A missing file can look like such damage, and it can be missing on all nodes at once. So the
//! node replaces its store only after every other replica of its shards has confirmed that it is in
//! sync. The node cannot read its own layout, so each confirmation also names those replicas:
//!
//! ```text
//! damaged node                           each connected peer
//!   ── ConfirmReplicas ────────────▶       checks its own replicas of the damaged node's shards
//!   ◀── all other replicas, or why not ──
//! ```

use super::rpc::BoundTransport;
use super::{NodeError, identity, known_peers, operator};
use futures_util::future::join_all;
use std::collections::{BTreeMap, BTreeSet};
use std::fs::File;
use std::io;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;
use tokio::time::{sleep, timeout};
use troupe_admin::{LocalAnswer, LocalCall, LocalOtherReplicas};
use troupe_base::blocking;
use troupe_base::ids::{NodeId, ShardIndex};
use troupe_base::whole_file::sync_dir;
use troupe_config::Config;
use troupe_engine::Engine;
use troupe_store::journalled::{NodeStore, StoreOptions};
use troupe_store::lmdb::{OpenError, Unusable};
use troupe_store::salvage::SalvageError;
use troupe_transport::{DiskState, Services, Transport};

/// The name of an empty marker file in `metadata_dir`, which is created before the store is
/// replaced.
///
/// The marker prevents the node from mistaking its empty store for a fresh installation and
/// creating a new cluster. It has no effect once the store has a layout, so it is never removed.
const FILE: &str = "store-replaced";

/// How long a node with a damaged store waits for all peers to confirm that they have its data. The
/// peers may be starting at the same time.
const CONFIRMATION_TIMEOUT: Duration = Duration::from_secs(30);

/// The interval between attempts to collect the confirmations.
const ATTEMPT_INTERVAL: Duration = Duration::from_millis(250);

/// Returns whether the node in `home` has ever replaced its store.
pub(super) fn has_happened(home: &Path) -> Result<bool, NodeError> {
    home.join(FILE).try_exists().map_err(failed_in(home))
}

/// Moves the damaged store aside and creates an empty store, if the peers confirm that they have
/// its data. `unusable` is the error with which the store failed to open.
///
/// # Errors
/// `unusable` if the node knows no peer, and [`NodeError::NotReplaced`] if a confirmation is
/// missing. The store is unchanged in both cases.
pub(super) async fn replace_if_peers_are_healthy(
    config: &Config,
    options: &StoreOptions,
    unusable: OpenError,
) -> Result<(), NodeError> {
    let home = &config.metadata_dir;
    let saved = known_peers::read(home).map_err(failed_in(home))?;
    let knows_peers = !config.rpc.bootstrap_peers.is_empty() || !saved.peers.addrs.is_empty();
    let Some(identity) = identity::read(home)?.filter(|_| knows_peers) else {
        return Err(unusable.into());
    };

    let cause = cause_without_advice(&unusable);
    log::error!(
        "the store is damaged and cannot be salvaged: {cause}. Asking the other nodes whether \
         they have all of its data"
    );

    // Without services, the node rejects the requests of its peers, which then use other replicas.
    let tcp = BoundTransport::bind(config, &identity, Arc::new(|| DiskState::Writable))?.tcp;
    tcp.start(Services::default()).map_err(NodeError::Thread)?;
    let confirmed = await_confirmations(&*tcp, identity.node).await;
    tcp.stop().await;
    if let Err(reason) = confirmed {
        return Err(NodeError::NotReplaced {
            unusable: Box::new(unusable),
            reason,
        });
    }

    log::warn!(
        "all other replicas are in sync: the node moves its damaged store aside, and fetches its \
         data from them"
    );
    let home = home.clone();
    let options = options.clone();
    let replace = move || {
        File::create(home.join(FILE))
            .and_then(|_| sync_dir(&home))
            .map_err(failed_in(&home))?;
        Ok(NodeStore::replace_with_empty(&home, &options, &cause)?)
    };
    blocking::run_or_inline(replace).await?
}

/// Handles [`LocalCall::ConfirmReplicas`] on the local node `own`: checks whether the node
/// `damaged` can discard its store without losing data.
///
/// Returns the other replicas of all shards of `damaged`, each of which must confirm too.
///
/// # Errors
/// The reason why `damaged` must keep its store.
pub(super) fn confirm_replicas(
    engine: &Engine,
    own: NodeId,
    damaged: NodeId,
) -> Result<LocalOtherReplicas, String> {
    // An outdated layout may lack shards that the damaged node has received since.
    if !engine.control.is_current() || engine.control.status().is_recovering_promises {
        return Err("it is not in sync with a majority of the cluster".to_owned());
    }

    let layout = engine.control.snapshot().layout.clone();
    if !layout.is_assigned() {
        return Err("it has no layout".to_owned());
    }

    let mut nodes = BTreeSet::new();
    for shard in ShardIndex::all().filter(|shard| layout.keeps(damaged, *shard)) {
        let mut others = layout.replica_nodes(shard);
        others.remove(&damaged);

        // Every write goes to the oldest live version. A replica that only a newer version has may
        // be waiting for the damaged node, so it need not be in sync.
        let versions = layout.live_replicas(shard);
        let oldest = versions.first().map_or(&[][..], |(_, nodes)| nodes);
        if oldest.iter().all(|node| *node == damaged) {
            return Err("its layout has shards without another replica".to_owned());
        }
        if oldest.contains(&own) && !engine.shards.may_vote(shard) {
            return Err("some of its replicas are not in sync".to_owned());
        }
        nodes.append(&mut others);
    }
    if layout.may_have_unreplicated_writes(damaged) {
        return Err("its layout lets a single replica acknowledge a write".to_owned());
    }
    Ok(LocalOtherReplicas { nodes })
}

/// Describes the damage behind `error` for the log and the salvage report. The error's own message
/// is not used, because its advice to the operator does not apply when the node can repair itself.
fn cause_without_advice(error: &OpenError) -> String {
    let cause = match error {
        OpenError::Unusable { cause, .. } => cause,
        OpenError::NotSalvaged {
            cause: SalvageError::NoSpace { .. },
            ..
        } => return "the disk has no room for a copy of the damaged store".to_owned(),
        OpenError::NotSalvaged { cause, .. } => return cause.to_string(),
        _ => return error.to_string(),
    };
    match cause {
        Unusable::Checksums(fault) => format!("`data.sums` {fault}"),
        Unusable::Structure(damage) => damage.to_string(),
        Unusable::Journal(_) => "the journal is missing or damaged".to_owned(),
    }
}

/// Repeatedly asks the connected peers to confirm that they have this node's data, until one
/// attempt collects all confirmations. After [`CONFIRMATION_TIMEOUT`], returns the reason why the
/// last attempt failed.
pub(super) async fn await_confirmations(tcp: &dyn Transport, own: NodeId) -> Result<(), String> {
    let mut decision = check_confirmations(&BTreeMap::new());
    let attempts = async {
        while decision.is_err() {
            sleep(ATTEMPT_INTERVAL).await;
            let links = tcp.links();
            let connected = links.iter().filter(|(_, link)| link.is_up);
            let asked = connected.map(async |(peer, _)| (*peer, ask(tcp, *peer, own).await));
            decision = check_confirmations(&join_all(asked).await.into_iter().collect());
        }
    };
    let _ = timeout(CONFIRMATION_TIMEOUT, attempts).await;
    decision
}

async fn ask(tcp: &dyn Transport, peer: NodeId, own: NodeId) -> Result<LocalOtherReplicas, String> {
    match operator::ask(tcp, peer, &LocalCall::ConfirmReplicas { of: own }).await {
        LocalAnswer::Success(body) => {
            serde_json::from_value(body).map_err(|_| "its response is invalid".to_owned())
        }
        LocalAnswer::Error(reason) => Err(reason),
    }
}

/// Checks that at least one peer has confirmed that the damaged store may be replaced, and that
/// every replica listed in a confirmation has confirmed too. Otherwise returns the reason.
fn check_confirmations(
    responses: &BTreeMap<NodeId, Result<LocalOtherReplicas, String>>,
) -> Result<(), String> {
    let check = |node: &NodeId| match responses.get(node) {
        Some(Ok(_)) => Ok(()),
        Some(Err(reason)) => Err(format!("node {node} does not confirm that: {reason}")),
        None => Err(format!("node {node} is not connected")),
    };

    if !responses.values().any(Result::is_ok) {
        let first = responses.keys().next();
        return first.map_or_else(|| Err("no other node is connected".to_owned()), check);
    }
    let confirmations = responses.values().flatten();
    confirmations
        .flat_map(|replicas| &replicas.nodes)
        .try_for_each(check)
}

fn failed_in(home: &Path) -> impl Fn(io::Error) -> NodeError {
    move |source| NodeError::MetadataDir {
        path: home.to_owned(),
        source,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Each response is a peer with the replicas that it names, or with `None` if it rejects.
    fn is_confirmed(responses: &[(u8, Option<&[u8]>)]) -> bool {
        let node = |number: &u8| NodeId([*number; 32]);
        let responses = responses.iter().map(|(peer, named)| {
            let replicas = named.map(|named| LocalOtherReplicas {
                nodes: named.iter().map(node).collect(),
            });
            (node(peer), replicas.ok_or_else(String::new))
        });
        check_confirmations(&responses.collect()).is_ok()
    }

    #[test]
    fn every_replica_that_any_peer_names_must_confirm() {
        let both = Some([1, 2].as_slice());
        assert!(is_confirmed(&[(1, both), (2, both)]));
        assert!(is_confirmed(&[(1, both), (2, both), (3, None)]));

        assert!(!is_confirmed(&[]));
        assert!(!is_confirmed(&[(1, None)]));
        assert!(!is_confirmed(&[(1, both)]));
        assert!(!is_confirmed(&[(1, both), (2, None)]));
        assert!(!is_confirmed(&[(1, both), (2, Some(&[1, 2, 3]))]));
    }
}
