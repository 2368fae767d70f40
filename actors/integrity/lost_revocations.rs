//! A store that has gone back may lack revocations, and nobody knows which. So all temporary
//! credentials are revoked: on a copy that no peer confirms, and when a subscriber proves a
//! rollback.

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

/// How often peers are asked to confirm a copy. One that has just started needs a few seconds until
/// it is verified itself.
const CONFIRMATION_ATTEMPTS: usize = 8;

/// For the first start on a copy of the store, at `started`, once the peers have compared it with
/// what they remember.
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

/// Raises an alarm when a subscriber proves a rollback. Also revokes all temporary credentials,
/// unless that has been done since its stamp was issued. Never returns.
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

            // If a clock was ahead, the stamp's date alone would make it news again.
            if let Err(error) = router.history().rollback_handled(&stamp).await {
                log::warn!("the rollback is not recorded, and may sign users out again: {error}");
            }
        }
    }
}

/// Whether each shard of this node has a complete replica that is no fresh copy itself. That one
/// would know if this node had gone back. Nodes that were restored together cannot tell.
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

/// Revokes what was issued before `moment`, as soon as the time is known and the disk takes it.
async fn revoke_all(router: &Router, control: &Control, moment: Instant) {
    loop {
        let is_assigned = router.layout().is_assigned();
        let time = router.shards().time().now();
        if is_assigned && let Ok(now) = time.for_revocations() {
            // A date from before a clock was set back need not have advanced during the wait.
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
