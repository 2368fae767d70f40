//! Tests of rollback timings that the simulator's scenario `Rollbacks` does not reach.

use crate::queues::simulate_with_limits;
use crate::watches::subscriber::list_feed;
use std::time::Duration;
use tokio::time::sleep;
use troupe_base::clock::{WallMs, wall_now};
use troupe_base::ids::NodeId;
use troupe_base::limits::ANTI_ENTROPY_INTERVAL_MS;
use troupe_causality::{Context, StoreChange, Timeline, Value};
use troupe_control::PartitionScope;
use troupe_control::layout::ShardSet;
use troupe_control::{Command, KeyId, Limits, SecretKey};
use troupe_in_memory_cluster::{
    BUCKET, Cluster, partition, until, with_cluster, with_nodes, with_paused_time,
};
use troupe_polls::feed::{BucketListed, BucketPosition, Feed, FeedEvent};
use troupe_quorum::history::covered_shards;
use troupe_quorum::message::{HistoryPurpose, HistoryQuery};
use troupe_shard::{ShardLimits, Transition};
use troupe_store::timelines::StoreProgress;

const KEY: KeyId = KeyId::from_random([7; 12]);
const GATEWAY: usize = 3;
const PARTITIONS: [&str; 4] = ["a", "b", "c", "d"];
const CONVERGING: Duration = Duration::from_secs(2);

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
        sleep(CONVERGING).await;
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
        sleep(CONVERGING).await;

        let replicas = &cluster.nodes[GATEWAY].replicas;
        let list = list_feed(replicas, &PARTITIONS, &Vec::new(), false);
        assert_eq!(failures_of_a_listing(&cluster, list).await, 1);

        let bucket = replicas.bucket_feed(
            BUCKET,
            PartitionScope::ALL,
            BucketListed::Items,
            BucketPosition::default(),
        );
        assert_eq!(failures_of_a_listing(&cluster, bucket).await, 1);
    });
}

async fn create_key(cluster: &Cluster) {
    let create = Command::CreateKey {
        id: KEY,
        secret: SecretKey::from_random([1; 32]),
        name: "app".parse().expect("it is short"),
        expires_ms: None,
        may_create_buckets: false,
        limits: Limits::default(),
    };
    let created = cluster.nodes[0].control.change(create).await;
    created.expect("a majority");
}

fn all_revoked_up_to_ms(cluster: &Cluster) -> Option<u64> {
    let control = cluster.nodes[0].control.snapshot();
    let key = control.key_by_id(KEY).expect("it was created");
    control.all_revoked_up_to_ms(key, wall_now())
}

#[test]
fn a_copy_signs_users_out_only_if_all_other_replicas_are_fresh_copies_too() {
    for (copies, signs_out) in [(2, false), (3, true)] {
        with_cluster(async |cluster| {
            create_key(&cluster).await;
            let folder = tempfile::tempdir().expect("a temporary folder");
            for node in &cluster.nodes[..copies] {
                node.engine.review_copy(folder.path().to_owned());
            }

            sleep(Duration::from_secs(30)).await;
            assert_eq!(all_revoked_up_to_ms(&cluster).is_some(), signs_out);
        });
    }
}

#[test]
fn a_stamp_that_is_dated_in_the_future_signs_users_out_only_once() {
    with_cluster(async |cluster| {
        let node = &cluster.nodes[0];
        create_key(&cluster).await;

        let stamp = node.replicas.stamp(&partition("pk")).await;
        let mut stamp = stamp.expect("all nodes are up");
        stamp.issued = WallMs(wall_now().0 + 86_400_000);
        let revoked_after_a_report = async || {
            node.replicas.router().history().report_rollback(&stamp);
            sleep(CONVERGING).await;
            all_revoked_up_to_ms(&cluster)
        };

        let first = revoked_after_a_report().await;
        assert!(first.is_some());
        assert_eq!(revoked_after_a_report().await, first);
    });
}

/// Regression test: a former replica that had no further writes confirmed commits that its
/// successor had lost.
#[test]
fn a_history_that_was_handed_over_confirms_no_later_stamp() {
    let covers = simulate_with_limits(1, ShardLimits::default(), async |cluster| {
        let replicas = &cluster.nodes[0].replicas;
        let query = HistoryQuery {
            shards: ShardSet::ALL,
            changes: Vec::new(),
            purpose: HistoryPurpose::HandOver,
        };
        let entries = replicas.router().own_history(&query).await.entries;

        let stamp = replicas.stamp(&partition("pk")).await;
        let read = stamp.expect("the node is up").read;
        read.missing(|change| !covered_shards(&entries, change).is_empty()) == 0
    });
    assert!(!covers);
}

fn progress_of(cluster: &Cluster, at: usize) -> StoreProgress {
    cluster.nodes[at].shards.store().timelines().progress()
}

#[test]
fn a_peers_progress_goes_back_only_with_a_new_run_and_is_forgotten_with_its_link() {
    with_nodes(1, 1, async |cluster| {
        let history = cluster.nodes[0].replicas.router().history();
        let peer = NodeId([9; 32]);
        let change = |commit_number| StoreChange {
            timeline: Timeline::new(1),
            commit_number,
        };

        let before = history.mark();
        for (run, commit_number, known) in [(1, 5, 5), (1, 7, 7), (1, 6, 7), (2, 3, 3)] {
            let running = Timeline::new(run);
            let last = change(commit_number);
            history.hear(peer, StoreProgress { running, last });
            assert_eq!(history.last_change(peer, before), Some(change(known)));
            assert_eq!(history.last_shown(peer), Some(change(known)));
        }
        let after = history.mark();
        assert_eq!(history.last_change(peer, after), None);

        history.link_changed(peer);
        assert_eq!(history.last_change(peer, before), None);
        assert!(history.has_forgotten(peer, before));
        assert!(!history.has_forgotten(peer, after));
    });
}

#[test]
fn a_replica_that_has_lost_or_received_a_shard_no_longer_confirms_its_past() {
    with_nodes(1, 1, async |cluster| {
        let history = cluster.nodes[0].replicas.router().history();
        let shards: ShardSet = [partition("pk").shard()].into_iter().collect();
        for is_lost in [true, false] {
            let written = cluster.write(0, "sk", Context::empty(), "v").await;
            written.expect("the node is up");
            let before = progress_of(&cluster, 0);

            let stored = match is_lost {
                true => history.forget(&shards).await,
                false => history.received(2, &shards).await,
            };
            stored.expect("the disk works");

            // A stamp of the running timeline would not be checked at all.
            let after = progress_of(&cluster, 0);
            assert_ne!(after.running, before.running);
            assert_eq!(
                history.shards_with(before.last),
                ShardSet::ALL.without(&shards)
            );
            assert_eq!(history.shards_with(after.last), ShardSet::ALL);
        }
    });
}

/// Regression: a repeated report dropped the adopted history just as reads moved to the node.
#[test]
fn a_replica_keeps_what_it_has_adopted_until_it_receives_the_shard_for_a_later_version() {
    with_nodes(1, 1, async |cluster| {
        let history = cluster.nodes[0].replicas.router().history();
        let shards: ShardSet = [partition("pk").shard()].into_iter().collect();
        let source = StoreChange {
            timeline: Timeline::new(7),
            commit_number: 40,
        };
        history.received(2, &shards).await.expect("the disk works");
        let adopted = history.adopt(vec![vec![(source, shards)]]).await;
        adopted.expect("the disk works");

        history.received(2, &shards).await.expect("the disk works");
        assert_eq!(history.shards_with(source), shards);

        history.received(3, &shards).await.expect("the disk works");
        assert_eq!(history.shards_with(source), ShardSet::default());
    });
}

#[test]
fn an_accepted_loss_of_rows_takes_their_shards_out_of_the_history() {
    with_cluster(async |cluster| {
        let node = &cluster.nodes[0];
        cluster.write_only_at(0, "sk", Context::empty(), "v").await;
        let before = progress_of(&cluster, 0).last;

        let shard = partition("pk").shard();
        let lost = node.shards.transition(shard, Transition::DataLost).await;
        lost.expect("the shard runs");
        until(|| node.shards.status(shard).is_recovering()).await;
        let accepted = node.engine.data_loss.accept(wall_now()).await;
        accepted.expect("all nodes are up");

        assert_eq!(
            node.replicas.router().history().shards_with(before),
            ShardSet::ALL.without(&[shard].into_iter().collect())
        );
    });
}

#[test]
#[ignore = "slow: run `.ci/run slow_tests`"]
fn one_of_two_copies_adopts_no_history_from_a_comparison_during_which_either_gave_up_rows() {
    const INTERVAL: Duration = Duration::from_millis(ANTI_ENTROPY_INTERVAL_MS);
    for restless in [0, 1] {
        with_paused_time(async {
            let cluster = Cluster::start_with_anti_entropy(2, 2, |all, id| all.node(id)).await;
            let history = |at: usize| cluster.nodes[at].replicas.router().history();
            let written = cluster.write(1, "sk", Context::empty(), "v").await;
            written.expect("both nodes are up");
            let change = progress_of(&cluster, 1).last;
            let is_adopted = || {
                history(0)
                    .shards_with(change)
                    .contains(partition("pk").shard())
            };

            for _ in 0..8 {
                let forgotten = history(restless).forget(&ShardSet::default()).await;
                forgotten.expect("the disk works");
                sleep(INTERVAL / 4).await;
            }
            assert!(!is_adopted());

            sleep(2 * INTERVAL).await;
            assert!(is_adopted());
        });
    }
}
