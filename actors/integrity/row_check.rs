//! Runs the row check in the background after a start, for the segments that no request uses and
//! for the index.

use std::sync::Arc;
use troupe_base::clock::monotonic_now;
use troupe_base::ids::{NodeId, ShardIndex};
use troupe_base::job;
use troupe_base::limits::{ROW_CHECK_BYTES_PER_S, ROW_CHECK_PAUSE_FACTOR};
use troupe_control::Control;
use troupe_shard::{HasPeers, Shards};
use troupe_store::segments::SegmentSet;

/// A shard needs its check unless this node is known to be its only replica.
pub fn has_peers(node: NodeId, control: Control) -> HasPeers {
    Arc::new(move |shard| !control.snapshot().layout.is_sole_holder(node, shard))
}

/// Checks the shards that have rows now, one at a time and at a low rate.
pub async fn verify_all_shards(shards: Shards) {
    let stored = ShardIndex::all().filter(|shard| shards.store().digests().holds_any(*shard));
    for shard in stored.collect::<Vec<_>>() {
        let mut left = SegmentSet::ALL;
        job::repeat(async || {
            if left.is_empty() {
                return None;
            }
            let began = monotonic_now();
            let findings = shards.verify_some_rows(shard, left).await;
            left = left.without(findings.checked);
            let at_rate = job::pause_for_rate(findings.bytes as u64, ROW_CHECK_BYTES_PER_S);
            Some(at_rate.max(job::pause_for_share(began, ROW_CHECK_PAUSE_FACTOR)))
        })
        .await;
    }
}
