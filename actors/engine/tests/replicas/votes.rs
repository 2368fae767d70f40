//! A replica that gains or loses its vote while it reads.

use actix::Arbiter;
use rand::SeedableRng;
use rand::rngs::StdRng;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use troupe_base::cluster_time::ClusterClock;
use troupe_base::ids::{ItemKey, NodeId, ShardIndex, SortKey};
use troupe_in_memory_cluster::{BUCKET, partition, with_paused_time};
use troupe_quorum::local_replica::{PageRequest, item_hash, item_state, pages, partitions};
use troupe_quorum::message::PageForm;
use troupe_quorum::page::PageLimits;
use troupe_shard::{ShardLimits, ShardParts, Shards};
use troupe_store::Epoch;
use troupe_store::committer::CommitterHandle;
use troupe_store::committer::actor::CommitterActor;
use troupe_store::range::KeyRange;
use troupe_test_fakes::network::MemoryNetwork;
use troupe_test_fakes::store::memory_store;

fn start(may_read: impl Fn(ShardIndex) -> bool + Send + Sync + 'static) -> Shards {
    let node = NodeId([1; 32]);
    let here = Arbiter::current();
    let store = Arc::new(memory_store(Epoch(1)));
    let committer = CommitterActor::start_on(&here, Arc::clone(&store) as _, Box::new(|_| ()));
    let parts = ShardParts {
        node,
        peers: MemoryNetwork::new().node(node),
        clock: ClusterClock::start(),
        limits: ShardLimits::default(),
        store,
        committer: CommitterHandle::new(committer.recipient()),
        threads: vec![here],
        may_vote: Arc::new(|_| true),
        may_read: Arc::new(may_read),
        quotas: Arc::new(|_| None),
    };
    Shards::start(parts, &mut StdRng::seed_from_u64(1)).expect("an empty store")
}

#[test]
fn a_reply_counts_only_if_the_replica_had_its_vote_before_and_after_the_read() {
    let key = ItemKey {
        partition: partition("pk").hash,
        sort_key: SortKey::new("key").expect("a short key"),
    };
    let shard = key.partition.shard();
    let request = PageRequest {
        partition: key.partition,
        queries: &[],
        limits: PageLimits::default(),
    };

    for (before, after) in [(true, true), (true, false), (false, true)] {
        with_paused_time(async {
            // The vote changes once a read has looked at it.
            let has_vote = Arc::new(AtomicBool::new(before));
            let shared = Arc::clone(&has_vote);
            let shards = start(move |at| at == shard && shared.swap(after, Ordering::SeqCst));
            let check = |read: &str, counts: Option<bool>| {
                assert_eq!(counts, Some(before && after), "{read}: {before}, {after}");
                has_vote.store(before, Ordering::SeqCst);
            };

            let vote = item_hash(&shards, &key).await;
            check("hash", vote.ok().map(|vote| vote.counts));

            let counts = item_state(&shards, &key, usize::MAX, |vote| vote.counts).await;
            check("state", counts.ok());

            let counts = pages(&shards, request, PageForm::States, |vote| vote.counts).await;
            check("pages", counts.ok());

            let page = partitions(&shards, BUCKET, &KeyRange::all(), 1).await;
            check(
                "index",
                page.ok().map(|page| !page.voteless.contains(&shard)),
            );
        });
    }
}
