//! Runs the row check in the background, for shards that no request has used yet.

use std::sync::Arc;
use std::time::Duration;
use troupe_base::clock::monotonic_now;
use troupe_base::ids::{NodeId, ShardIndex};
use troupe_base::job;
use troupe_control::Control;
use troupe_shard::{HasPeers, Shards};

/// No pause follows a check that is shorter than this.
const SHORT: Duration = Duration::from_millis(1);

/// The pause between passes. A shard needs its check as soon as it gains another replica.
const INTERVAL: Duration = Duration::from_secs(1);

/// A shard needs its check unless this node is known to be its only replica.
pub(crate) fn has_peers(node: NodeId, control: Control) -> HasPeers {
    Arc::new(move |shard| !control.snapshot().layout.is_sole_holder(node, shard))
}

/// Checks one shard at a time, for at most half of the time, because requests trigger checks too. Runs forever.
pub(crate) async fn verify_all_shards(shards: Shards) {
    job::repeat(async move || {
        for shard in ShardIndex::all() {
            let began = monotonic_now();
            shards.verify_rows(shard).await;
            if began.elapsed() > SHORT {
                job::rest(began, 1).await;
            }
        }
        Some(INTERVAL)
    })
    .await;
}
