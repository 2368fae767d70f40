//! Revokes all temporary credentials when the store may have been rolled back.
//!
//! A rolled-back store may lack revocations, and there is no way to tell which. All temporary
//! credentials are therefore revoked in two cases: when the node starts on a copied store that no
//! peer confirms as up to date, and when a subscriber's history stamp proves a rollback.

use futures_util::future::join_all;
use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::{Duration, Instant};
use troupe_base::clock::monotonic_now;
use troupe_base::ids::{NodeId, ShardIndex};
use troupe_control::layout::ShardSet;
use troupe_control::{Command, Control};
use troupe_quorum::message::HistoryQuery;
use troupe_quorum::router::Router;

const RETRY_INTERVAL: Duration = Duration::from_secs(1);

/// The maximum number of times that peers are asked to confirm that a copied store is up to date.
/// Retries are needed because a peer that has just started takes a few seconds to be verified
/// itself.
const CONFIRMATION_ATTEMPTS: usize = 8;

/// Revokes all temporary credentials issued before `started`, unless peers confirm that this node's
/// copied store has every revocation.
///
/// Called on the first start on a copied store, after the peers have checked the store against the
/// commit counts that they remember.
pub(crate) async fn revoke_unless_confirmed(router: &Router, control: &Control, started: Instant) {
    if is_confirmed(router).await {
        log::info!("the store was copied or moved, and its peers have every revocation");
        return;
    }

    log::warn!(
        "the store was copied, moved or restored, and no other node can confirm that it has \
         every revocation: all temporary credentials that were issued until now are revoked"
    );
    revoke_all(router, control, started).await;
}

/// Runs forever, and raises an alarm whenever a subscriber's history stamp proves that the store
/// was rolled back. Also revokes all temporary credentials, unless that has already been done since
/// the stamp was issued.
pub async fn revoke_after_rollbacks(router: Arc<Router>, control: Control) {
    loop {
        let stamp = router.history().next_rollback().await;
        router.history().raise_rollback_alarm(&stamp).await;

        let now = router.shards().time().now().estimate;
        let snapshot = control.snapshot();
        let is_news = snapshot
            .keys()
            .into_iter()
            .any(|key| snapshot.all_revoked_up_to_ms(key, now) < Some(stamp.issued.0));
        drop(snapshot);

        if is_news {
            log::error!(
                "a client has seen writes that the store no longer has, so the store was rolled \
                 back: all temporary credentials that were issued until now are revoked. Keys and \
                 permissions that were removed since the snapshot may be back: check them"
            );
            revoke_all(&router, &control, monotonic_now()).await;

            // Record the rollback as handled. If a clock was ahead, the stamp's issue time is in
            // the future, and the stamp would otherwise trigger another revocation.
            if let Err(error) = router.history().rollback_handled(&stamp).await {
                log::warn!("the rollback is not recorded, and may sign users out again: {error}");
            }
        }
    }
}

/// Returns whether every shard of this node has an in-sync replica whose own store is not an
/// unconfirmed copy. Asks the replicas up to `CONFIRMATION_ATTEMPTS` times.
///
/// Such a replica would know if this node had been rolled back, whereas nodes that were restored
/// together cannot tell. Returns `false` if this node is the sole replica of any shard.
async fn is_confirmed(router: &Router) -> bool {
    let layout = router.layout();
    if layout.holds_any_alone(router.node()) {
        return false;
    }
    let is_held = |shard: &ShardIndex| layout.is_replica(router.node(), *shard);
    let mut query = HistoryQuery {
        shards: ShardIndex::all().filter(is_held).collect::<ShardSet>(),
        ..HistoryQuery::default()
    };
    let replicas = query
        .shards
        .indexes()
        .flat_map(|it| layout.replica_nodes(it));
    let replicas: BTreeSet<NodeId> = replicas.collect();
    drop(layout);

    for _ in 0..CONFIRMATION_ATTEMPTS {
        let answers = replicas.iter().map(|it| router.history_of(*it, &query));
        let answers = join_all(answers).await;
        for answer in answers
            .iter()
            .flatten()
            .filter(|it| !it.is_unconfirmed_copy)
        {
            query.shards = query.shards.without(&answer.complete);
        }
        if query.shards.is_empty() {
            return true;
        }
        tokio::time::sleep(RETRY_INTERVAL).await;
    }
    false
}

/// Revokes all temporary credentials issued before `moment`. Retries until the cluster has a
/// layout, the cluster time is known, and the revocation is stored.
async fn revoke_all(router: &Router, control: &Control, moment: Instant) {
    loop {
        let is_assigned = router.layout().is_assigned();
        let time = router.shards().time().now();
        if is_assigned && let Ok(now) = time.for_revocations() {
            // If `now` dates from before a clock moved backwards, it may not have advanced during
            // the wait, so do not subtract the wait.
            let waited_ms = if now > time.estimate {
                0
            } else {
                monotonic_now().duration_since(moment).as_millis()
            };
            let command = Command::RevokeAll {
                key: None,
                up_to_ms: now.0.saturating_sub(waited_ms.try_into().unwrap_or(0)),
            };
            match control.change(command).await {
                Ok(_) => return,
                Err(error) => log::warn!("the revocation is not stored yet: {error}"),
            }
        }
        tokio::time::sleep(RETRY_INTERVAL).await;
    }
}
