//! Moments of a rollback that the simulator's scenario `Rollbacks` does not reach.

use crate::queues::simulate_with_limits;
use crate::watches::subscriber::list_feed;
use std::time::Duration;
use tokio::time::sleep;
use troupe_base::clock::{WallMs, wall_now};
use troupe_base::mutation::Mutation;
use troupe_causality::{Context, Value};
use troupe_control::layout::ShardSet;
use troupe_control::{Command, KeyId, Limits, SecretKey};
use troupe_polls::feed::{BucketPosition, Feed, FeedEvent};
use troupe_quorum::history::vouched_shards;
use troupe_quorum::message::{HistoryPurpose, HistoryQuery};
use troupe_shard::ShardLimits;
use troupe_test_engines::{BUCKET, Cluster, partition, with_cluster};

const GATEWAY: usize = 3;
const PARTITIONS: [&str; 4] = ["a", "b", "c", "d"];
const SETTLING: Duration = Duration::from_secs(2);

/// Lists all partitions, and replaces the gateway's links after the first, when the others have
/// been read ahead. Returns how many pages fail.
async fn failures_of_a_listing(cluster: &Cluster, mut feed: impl Feed) -> usize {
    let mut listed = Vec::new();
    let mut has_reconnected = false;
    let mut failures = 0;

    while listed.len() < PARTITIONS.len() {
        let mut collect = |event: FeedEvent<'_, _>| {
            if let FeedEvent::Item(partition, ..) = event {
                listed.push(partition.key.as_str().to_owned());
            }
        };
        if feed.next_page(usize::MAX, &mut collect).await.is_err() {
            assert_eq!(listed.len(), 1, "no page from before the new links is sent");
            failures += 1;
        }

        if listed.len() == 1 && !has_reconnected {
            cluster.sever(GATEWAY);
            cluster.reconnect(GATEWAY);
            has_reconnected = true;
        }
        sleep(SETTLING).await;
    }

    assert_eq!(listed, PARTITIONS);
    failures
}

#[test]
fn pages_that_were_read_ahead_are_read_again_if_their_replicas_may_have_gone_back() {
    with_cluster(async |cluster| {
        for key in PARTITIONS {
            let value = Value::Bytes(b"v"[..].into());
            let written = cluster.write_to(0, key, "sk", Context::empty(), value);
            written.await.expect("all nodes are up");
        }
        sleep(SETTLING).await;

        let replicas = &cluster.nodes[GATEWAY].replicas;
        let list = list_feed(replicas, &PARTITIONS, &Vec::new(), false);
        assert_eq!(failures_of_a_listing(&cluster, list).await, 1);

        let bucket = replicas.bucket_feed(BUCKET, String::new(), BucketPosition::default());
        assert_eq!(failures_of_a_listing(&cluster, bucket).await, 1);
    });
}

#[test]
fn a_stamp_that_is_dated_in_the_future_signs_users_out_only_once() {
    with_cluster(async |cluster| {
        let node = &cluster.nodes[0];
        let id = KeyId::from_random([7; 12]);
        let create = Command::CreateKey {
            id,
            secret: SecretKey::from_random([1; 32]),
            name: "app".parse().expect("it is short"),
            expires_ms: None,
            may_create_buckets: false,
            limits: Limits::default(),
        };
        node.control.change(create).await.expect("a majority");

        let stamp = node.replicas.stamp(&partition("pk")).await;
        let mut stamp = stamp.expect("all nodes are up");
        stamp.issued = WallMs(wall_now().0 + 86_400_000);
        let revoked_after_a_report = async || {
            node.replicas.router().history().report_rollback(&stamp);
            sleep(SETTLING).await;
            let control = node.control.snapshot();
            let key = control.key_by_id(id).expect("it was created");
            control.all_revoked_up_to_ms(key, wall_now())
        };

        let first = revoked_after_a_report().await;
        assert!(first.is_some());
        assert_eq!(revoked_after_a_report().await, first);
    });
}

/// Regression: a former replica without further writes vouched for what its successor had lost.
#[test]
fn a_history_that_was_handed_over_vouches_for_no_later_stamp() {
    let vouches = |mutation| {
        simulate_with_limits(1, ShardLimits::default(), mutation, async |cluster| {
            let replicas = &cluster.nodes[0].replicas;
            let query = HistoryQuery {
                shards: ShardSet::ALL,
                changes: Vec::new(),
                purpose: HistoryPurpose::HandOver,
            };
            let entries = replicas.router().own_history(&query).await.entries;

            let stamp = replicas.stamp(&partition("pk")).await;
            let read = stamp.expect("the node is up").read;
            read.missing(|change| !vouched_shards(&entries, change).is_empty()) == 0
        })
    };
    assert!(!vouches(None));
    assert!(vouches(Some(Mutation::HandOverLeavesNoChange)));
}
