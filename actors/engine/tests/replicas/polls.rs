use crate::queues::simulate;
use futures_util::FutureExt;
use std::collections::{BTreeMap, BTreeSet};
use std::rc::Rc;
use std::time::Duration;
use troupe_base::ids::{ItemKey, NodeId, SortKey};
use troupe_base::limits::{RESUBSCRIBE_BACKOFF_MS, SUBSCRIBE_TIMEOUT_MS};
use troupe_base::process::{self, ProcessState};
use troupe_causality::{Context, SeenMarker};
use troupe_control::Command;
use troupe_control::layout::StagedRole;
use troupe_in_memory_cluster::{
    Cluster, TIME_LIMIT, partition, texts, with_cluster, with_paused_time,
};
use troupe_polls::poll::core::Event;
use troupe_polls::range_poll::{RangeChange, RangeChanges};
use troupe_quorum::subscription::{QuorumSubscription, WakeReason};
use troupe_shard::Watched;
use troupe_store::range::KeyRange;

fn item(sort_key: &str) -> Watched {
    Watched::Item(ItemKey {
        partition: partition("pk").hash,
        sort_key: SortKey::new(sort_key).expect("nothing fails here"),
    })
}

#[test]
fn a_poller_at_any_node_is_woken_by_a_write_through_any_other() {
    with_cluster(async |cluster| {
        for (waiter, writer) in [(0, 1), (1, 2), (3, 0), (3, 3)] {
            let mut watch = cluster.nodes[waiter]
                .replicas
                .subscribe(item("key"))
                .await
                .expect("nothing fails here");
            cluster
                .write(writer, "key", Context::empty(), "v")
                .await
                .expect("nothing fails here");
            let rung = tokio::time::timeout(TIME_LIMIT, watch.wait()).await;
            assert_eq!(rung, Ok(WakeReason::Signalled), "{waiter} {writer}");
        }
    });
}

#[test]
fn a_poller_is_woken_when_a_replica_is_lost() {
    with_cluster(async |cluster| {
        let mut watch = cluster.nodes[3]
            .replicas
            .subscribe(item("key"))
            .await
            .expect("nothing fails here");
        cluster.sever(3);
        assert_eq!(
            tokio::time::timeout(TIME_LIMIT, watch.wait()).await,
            Ok(WakeReason::Lost)
        );
        assert!(
            cluster.nodes[3]
                .replicas
                .subscribe(item("key"))
                .await
                .is_err()
        );
        cluster.reconnect(3);
        let mut watch = cluster.nodes[3]
            .replicas
            .subscribe(item("key"))
            .await
            .expect("nothing fails here");
        cluster
            .write(0, "key", Context::empty(), "v")
            .await
            .expect("nothing fails here");
        assert_eq!(
            tokio::time::timeout(TIME_LIMIT, watch.wait()).await,
            Ok(WakeReason::Signalled)
        );
    });
}

#[test]
fn a_poller_begins_again_when_its_shard_moves_although_no_link_is_lost() {
    with_paused_time(async {
        let watched = item("key");
        process::simulate(Rc::new(ProcessState::using([watched.shard()].into())));
        let cluster = Cluster::start_with_anti_entropy(1, 2, |network, id| network.node(id)).await;
        let [old, new] = [0, 1].map(|at| &cluster.nodes[at]);
        let changes = old.control.layout_changes();
        let subscribed = old.replicas.subscribe_at_read_set(changes, &watched).await;
        let mut subscription = subscribed.expect("the replica is up");

        // The replica and the gateway exchange their roles.
        let role = |id| StagedRole::Assign(cluster.layout.version().roles[&id].clone());
        let stage = Command::StageLayout {
            roles: [(old.id, role(new.id)), (new.id, role(old.id))].into(),
            parameters: None,
        };
        for command in [stage, Command::ApplyLayout { version: 2 }] {
            old.control.change(command).await.expect("it is valid");
        }

        let event = tokio::time::timeout(TIME_LIMIT, subscription.next_event(&watched, &[])).await;
        assert_eq!(event, Ok(Event::Lost));
    });
}

#[test]
fn a_poller_that_hangs_up_frees_its_places_at_the_replicas() {
    with_cluster(async |cluster| {
        let count = || {
            cluster
                .nodes
                .iter()
                .map(|node| node.shards.poller_count())
                .sum::<usize>()
        };
        let watch = cluster.nodes[3]
            .replicas
            .subscribe(item("key"))
            .await
            .expect("nothing fails here");
        let shared = cluster.nodes[3]
            .replicas
            .subscribe(item("key"))
            .await
            .expect("nothing fails here");
        assert_eq!(count(), 2, "both share one place at each of two replicas");
        drop(watch);
        drop(shared);
        while count() > 0 {
            tokio::time::sleep(Duration::from_millis(1)).await;
        }
    });
}

/// A subscription of the gateway, the replica that it leaves out, and a read quorum with that
/// replica.
async fn subscribe_and_read_elsewhere(
    cluster: &Cluster,
) -> (QuorumSubscription, usize, [NodeId; 2]) {
    let watch = cluster.nodes[3]
        .replicas
        .subscribe(item("key"))
        .await
        .expect("nothing fails here");
    let other = (0..3)
        .find(|at| cluster.nodes[*at].shards.poller_count() == 0)
        .expect("two of three");
    (
        watch,
        other,
        [cluster.nodes[other].id, cluster.nodes[(other + 1) % 3].id],
    )
}

#[test]
fn a_poller_subscribes_at_a_replica_that_it_read() {
    with_cluster(async |cluster| {
        let (mut watch, other, readers) = subscribe_and_read_elsewhere(&cluster).await;
        let replicas = &cluster.nodes[3].replicas;

        replicas
            .subscribe_at_readers(&mut watch, &item("key"), &readers)
            .await;
        assert_eq!(
            tokio::time::timeout(TIME_LIMIT, watch.wait()).await,
            Ok(WakeReason::Signalled)
        );
        replicas
            .subscribe_at_readers(&mut watch, &item("key"), &readers)
            .await;
        assert_eq!(watch.wait().now_or_never(), None, "nothing is missing now");

        cluster
            .write_only_at(other, "key", Context::empty(), "v")
            .await;
        assert_eq!(
            tokio::time::timeout(TIME_LIMIT, watch.wait()).await,
            Ok(WakeReason::Signalled)
        );
    });
}

#[test]
fn a_poller_is_woken_by_a_write_at_a_replica_that_only_its_read_reached() {
    let is_woken = simulate(3, async |cluster| {
        let (mut watch, other, readers) = subscribe_and_read_elsewhere(&cluster).await;
        cluster.nodes[3]
            .replicas
            .subscribe_at_readers(&mut watch, &item("key"), &readers)
            .await;
        // The confirmation of a subscription is a signal too.
        let _ = tokio::time::timeout(Duration::from_secs(1), watch.wait()).await;
        cluster
            .write_only_at(other, "key", Context::empty(), "v")
            .await;
        tokio::time::timeout(Duration::from_secs(1), watch.wait()).await
            == Ok(WakeReason::Signalled)
    });
    assert!(is_woken);
}

#[test]
fn a_poller_that_cannot_subscribe_at_a_replica_that_it_read_begins_again_after_a_pause() {
    with_cluster(async |cluster| {
        let (mut watch, _, readers) = subscribe_and_read_elsewhere(&cluster).await;
        cluster.network.sever(cluster.nodes[3].id, readers[0]);
        let began = tokio::time::Instant::now();

        cluster.nodes[3]
            .replicas
            .subscribe_at_readers(&mut watch, &item("key"), &readers)
            .await;
        assert_eq!(watch.wait().await, WakeReason::Lost);
        assert!(
            began.elapsed() >= Duration::from_millis(RESUBSCRIBE_BACKOFF_MS),
            "in virtual time"
        );
    });
}

#[test]
fn a_poller_begins_again_if_a_replica_that_it_read_does_not_answer_its_subscription() {
    with_cluster(async |cluster| {
        let (mut watch, _, readers) = subscribe_and_read_elsewhere(&cluster).await;
        cluster.network.cut(cluster.nodes[3].id, readers[0]);
        let began = tokio::time::Instant::now();

        cluster.nodes[3]
            .replicas
            .subscribe_at_readers(&mut watch, &item("key"), &readers)
            .await;
        assert_eq!(watch.wait().await, WakeReason::Lost);
        assert!(
            began.elapsed() >= Duration::from_millis(SUBSCRIBE_TIMEOUT_MS),
            "in virtual time"
        );
    });
}

#[test]
fn a_poller_begins_again_if_the_replica_of_its_own_node_has_lost_its_vote_since_the_read() {
    with_cluster(async |cluster| {
        let own = &cluster.nodes[0];
        own.shards
            .distrust(partition("pk").shard())
            .await
            .expect("the shard runs");
        let mut watch = own
            .replicas
            .subscribe(item("key"))
            .await
            .expect("the other two are a quorum");

        own.replicas
            .subscribe_at_readers(&mut watch, &item("key"), &[own.id, cluster.nodes[1].id])
            .await;
        assert_eq!(watch.wait().now_or_never(), None, "it pauses first");
        assert_eq!(watch.wait().await, WakeReason::Lost);
        assert_eq!(own.shards.poller_count(), 0);
    });
}

#[test]
fn a_read_does_not_name_a_silent_replica_as_read() {
    with_cluster(async |cluster| {
        let replicas = &cluster.nodes[3].replicas;
        let partition = partition("pk");
        let key = ItemKey {
            partition: partition.hash,
            sort_key: SortKey::new("key").expect("it is short"),
        };
        cluster
            .network
            .cut(cluster.nodes[3].id, cluster.nodes[0].id);
        let expected = BTreeSet::from([cluster.nodes[1].id, cluster.nodes[2].id]);

        let ((), readers) = replicas
            .read_item(&partition, &key, usize::MAX, |_| ())
            .await
            .expect("a quorum");
        assert_eq!(BTreeSet::from_iter(readers), expected);
        let changes = replicas
            .changes(&partition, KeyRange::all(), SeenMarker::default())
            .await;
        assert_eq!(
            BTreeSet::from_iter(changes.expect("a quorum").readers()),
            expected
        );
    });
}

/// Everything that changed since a marker, and the next one.
async fn changes(cluster: &Cluster, at: usize, seen: &SeenMarker) -> (Vec<String>, SeenMarker) {
    let replicas = &cluster.nodes[at].replicas;
    let partition = partition("pk");
    let range = KeyRange::all();
    let changes = replicas.changes(&partition, range, seen.clone()).await;
    let (items, marker) = read_all(changes.expect("nothing fails here")).await;
    (items.into_iter().map(|(key, _)| key).collect(), marker)
}

/// The keys and values of all pages, and the next marker.
async fn read_all(mut changes: RangeChanges) -> (Vec<(String, Vec<String>)>, SeenMarker) {
    let mut items = Vec::new();
    let mut marker = None;
    let mut emit = |change: RangeChange<'_>| match change {
        RangeChange::Marker(next) => {
            assert_eq!(marker.replace(next.clone()), None, "a second marker");
        }
        RangeChange::Item(key, item) => items.push((key.to_owned(), texts(item))),
    };
    while !changes
        .next_page(usize::MAX, &mut emit)
        .await
        .expect("nothing fails here")
    {}
    (items, marker.expect("the first page brings a marker"))
}

#[test]
fn a_poll_of_a_range_returns_each_change_once_through_every_node() {
    with_cluster(async |cluster| {
        let (shown, mut marker) = changes(&cluster, 0, &SeenMarker::default()).await;
        assert!(shown.is_empty());
        for number in 0..12 {
            let key = format!("key{number:02}");
            cluster
                .write(number % 4, &key, Context::empty(), "v")
                .await
                .expect("nothing fails here");
            let reader = (number + 1) % 4;
            let (shown, next) = changes(&cluster, reader, &marker).await;
            assert_eq!(shown, [key], "through {reader}");
            marker = next;
            for reader in 0..4 {
                let (shown, _) = changes(&cluster, reader, &marker).await;
                assert!(shown.is_empty(), "{shown:?} through {reader}");
            }
        }
    });
}

#[test]
fn a_change_is_not_missed_while_a_replica_is_away() {
    with_cluster(async |cluster| {
        cluster
            .write(0, "a", Context::empty(), "v")
            .await
            .expect("nothing fails here");
        let (_, marker) = changes(&cluster, 0, &SeenMarker::default()).await;
        cluster.sever(0);
        cluster
            .write(1, "b", Context::empty(), "v")
            .await
            .expect("nothing fails here");
        let (shown, marker) = changes(&cluster, 1, &marker).await;
        assert_eq!(shown, ["b"]);
        cluster.reconnect(0);
        cluster.sever(1);
        let (shown, marker) = changes(&cluster, 0, &marker).await;
        assert!(shown.is_empty(), "{shown:?}");
        cluster.reconnect(1);
        cluster
            .write(2, "c", Context::empty(), "v")
            .await
            .expect("nothing fails here");
        assert_eq!(changes(&cluster, 3, &marker).await.0, ["c"]);
    });
}

/// A replica receives a write between its list of changes and its page. It then has the merged
/// state, in a row that it reported as unchanged.
#[test]
fn a_change_that_a_replica_receives_during_the_poll_is_returned() {
    with_cluster(async |cluster| {
        cluster
            .write(0, "a", Context::empty(), "v")
            .await
            .expect("nothing fails here");
        let (_, marker) = changes(&cluster, 0, &SeenMarker::default()).await;
        cluster.write_only_at(1, "b", Context::empty(), "v").await;
        let replicas = &cluster.nodes[0].replicas;
        let range = KeyRange::all();
        let changes = replicas.changes(&partition("pk"), range, marker).await;
        let changes = changes.expect("nothing fails here");
        // The other replicas are repaired by reads. The poll's own links to them stay up.
        let [polling, gateway] = [0, 3].map(|at| cluster.nodes[at].id);
        cluster.network.sever(polling, gateway);
        while [0, 1, 2].iter().any(|at| cluster.held(*at, "b") != ["v"]) {
            cluster.item(0, "b").await.expect("nothing fails here");
            cluster.item(3, "b").await.expect("nothing fails here");
        }
        let shown: Vec<_> = read_all(changes)
            .await
            .0
            .into_iter()
            .map(|(key, _)| key)
            .collect();
        assert_eq!(shown, ["b"]);
    });
}

/// A client that polls a range, and the last state that it received of each item.
#[derive(Default)]
struct Subscriber {
    marker: SeenMarker,
    shown: BTreeMap<String, Vec<String>>,
}

impl Subscriber {
    async fn poll(&mut self, cluster: &Cluster, at: usize) {
        let replicas = &cluster.nodes[at].replicas;
        let partition = partition("pk");
        let range = KeyRange::all();
        let changes = replicas
            .changes(&partition, range, self.marker.clone())
            .await;
        let (items, marker) = read_all(changes.expect("nothing fails here")).await;
        self.shown.extend(items);
        self.marker = marker;
    }
}

/// One replica has committed a write that the others lack. It reports the write, and the marker
/// covers it, so the client must receive it whichever replicas are read.
#[test]
fn a_subscriber_receives_a_write_that_one_replica_had_first() {
    with_cluster(async |cluster| {
        let mut subscriber = Subscriber::default();
        let mut expected = BTreeMap::new();
        for (first, through) in (0..3).flat_map(|first| (0..4).map(move |through| (first, through)))
        {
            let key = format!("first{first}{through}");
            let other = format!("other{first}{through}");
            cluster
                .write_only_at(first, &key, Context::empty(), "v")
                .await;
            cluster
                .write(through, &other, Context::empty(), "v")
                .await
                .expect("nothing fails here");
            subscriber.poll(&cluster, through).await;
            while (0..3).any(|at| cluster.held(at, &key) != ["v"]) {
                for away in 0..3 {
                    cluster.sever(away);
                    cluster.item(3, &key).await.expect("nothing fails here");
                    cluster.reconnect(away);
                }
            }
            expected.extend([(key, vec!["v".to_owned()]), (other, vec!["v".to_owned()])]);
            for through in 0..4 {
                subscriber.poll(&cluster, through).await;
            }
            assert_eq!(
                subscriber.shown, expected,
                "first at {first}, polled through {through}"
            );
        }
    });
}

/// The other replicas commit a write of the poller's node after they have been asked for their
/// changes.
#[test]
fn a_replica_waits_for_a_commit_that_the_poller_has_but_no_longer_than_a_round_trip() {
    const ROUND_TRIP: Duration = Duration::from_millis(100);
    simulate(3, async |cluster| {
        cluster
            .write(0, "a", Context::empty(), "v")
            .await
            .expect("nothing fails here");
        tokio::time::sleep(ROUND_TRIP).await;
        let (_, marker) = changes(&cluster, 0, &SeenMarker::default()).await;
        cluster.network.measure_delays();
        for other in &cluster.nodes[1..3] {
            cluster
                .network
                .delay(cluster.nodes[0].id, other.id, ROUND_TRIP / 2);
            cluster
                .network
                .delay(other.id, cluster.nodes[0].id, ROUND_TRIP / 2);
            other.disk.set_flush(ROUND_TRIP / 4);
        }
        let timed = async |marker: &SeenMarker| {
            tokio::time::sleep(Duration::from_millis(2)).await;
            let began = tokio::time::Instant::now();
            let (shown, marker) = changes(&cluster, 0, marker).await;
            (shown, marker, began.elapsed().div_duration_f64(ROUND_TRIP))
        };
        let write = cluster.write(0, "b", Context::empty(), "v");
        let (_, (shown, marker, trips)) = futures_util::future::join(write, timed(&marker)).await;
        assert!(
            shown == ["b"] && trips < 1.5,
            "{shown:?} after {trips} round trips"
        );

        // No commit comes: one round trip each to ask, to wait, to compare, to fetch and to repair,
        // and a flush.
        cluster.write_only_at(0, "c", Context::empty(), "v").await;
        let (shown, _, trips) = timed(&marker).await;
        assert!(
            shown == ["c"] && trips < 5.5,
            "{shown:?} after {trips} round trips"
        );
    });
}
