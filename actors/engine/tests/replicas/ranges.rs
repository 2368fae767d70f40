//! Tests of what a range read repairs before it responds, and of how much work it does before it
//! yields.

use futures_util::future::join_all;
use std::collections::BTreeMap;
use std::ops::Bound;
use std::sync::Arc;
use std::time::Duration;
use troupe_base::format::SUPPORTED;
use troupe_base::ids::{ItemKey, NodeId, SortKey};
use troupe_base::limits::{PAGE_ITEMS_MAX, PAGE_SIBLINGS_MAX};
use troupe_causality::{Context, Item, Value};
use troupe_control::layout::{Layout, LayoutParameters, NodeRole, StagedRole};
use troupe_data_plane::Replicas;
use troupe_in_memory_cluster::{
    Cluster, layout_of_copies, partition, with_cluster, with_nodes, with_paused_time,
};
use troupe_quorum::page::items::{ItemFilter, ItemsReader, ReadProgress};
use troupe_quorum::page::{PageBudget, PageLimits, Selection};
use troupe_quorum::range_read::deletion;
use troupe_shard::{ItemWrite, WritePlan};
use troupe_store::range::KeyRange;
use troupe_test_fakes::layouts::held_by;
use troupe_transport::{Services, Subsystem};

/// Writes `count` concurrent tombstones at one replica only.
async fn delete_only_at(
    cluster: &Cluster,
    at: usize,
    sort_key: &str,
    context: &Context,
    count: usize,
) {
    let write = |_| ItemWrite {
        partition: partition("pk"),
        sort_key: SortKey::new(sort_key).expect("it is short"),
        context: context.clone(),
        value: Value::Tombstone,
    };
    let node = &cluster.nodes[at];
    let writes = Arc::new((0..count).map(write).collect());
    let plan = WritePlan::new(held_by(&[node.id]));
    node.shards
        .write(partition("pk").shard(), writes, plan)
        .await
        .expect("the replica is up");
}

async fn keys(replicas: &Replicas, range: KeyRange) -> Option<Vec<String>> {
    let mut reader = deletion(range);
    let mut keys = Vec::new();
    let mut emit = |key: &str, _: &Item<'_>| keys.push(key.to_owned());
    replicas
        .read_page(
            &partition("pk"),
            &mut reader,
            PageLimits::default(),
            &mut emit,
        )
        .await
        .ok()?;
    Some(keys)
}

fn replica_count(cluster: &Cluster, sort_key: &str, value: &str) -> usize {
    (0..cluster.nodes.len())
        .filter(|at| cluster.held(*at, sort_key) == [value])
        .count()
}

/// Replica 0 alone has the item `key`. Replica `at` answers reads, but stores no merge.
async fn refuse_the_repair(cluster: &Cluster, at: usize) {
    cluster
        .write_only_at(0, "key", Context::empty(), "new")
        .await;
    let node = &cluster.nodes[at];
    let layout = cluster.layout.clone();
    let peers = cluster.network.node(node.id);
    let layouts = Arc::new(move || layout.clone());
    let (_, service) = Replicas::new(
        node.id,
        node.shards.clone(),
        peers,
        layouts,
        Arc::new(|| SUPPORTED.newest),
    );
    cluster.network.start(
        node.id,
        2,
        Services::default().with(Subsystem::Replication, Arc::new(service)),
    );
}

#[test]
#[ignore = "slow: run `.ci/run slow_tests`"]
fn a_write_quorum_holds_what_a_range_read_returns() {
    for (copies, write_quorum) in [(2, 2), (3, 2), (4, 3), (5, 3)] {
        with_paused_time(async {
            let cluster =
                Cluster::with_layout(layout_of_copies(copies, copies, copies), copies).await;
            cluster
                .write_only_at(0, "key", Context::empty(), "new")
                .await;
            cluster
                .nodes
                .iter()
                .for_each(|node| node.disk.stall(Duration::from_millis(100)));
            assert_eq!(
                keys(&cluster.nodes[0].replicas, KeyRange::all())
                    .await
                    .expect("a quorum"),
                ["key"]
            );
            assert!(
                replica_count(&cluster, "key", "new") >= write_quorum,
                "of {copies}"
            );
        });
    }
}

#[test]
#[ignore = "slow: run `.ci/run slow_tests`"]
fn the_next_layout_version_holds_what_a_range_read_returns() {
    with_paused_time(async {
        // The first three nodes hand everything over to the last three.
        let all = layout_of_copies(6, 6, 3);
        let first = layout_of_copies(3, 6, 3);
        let all = all.version();
        let first = first.version();
        let change = |(node, role): (&NodeId, &NodeRole)| match first.roles[node].capacity_bytes {
            Some(_) => (*node, StagedRole::Remove),
            None => (*node, StagedRole::Assign(role.clone())),
        };
        let changes: BTreeMap<_, _> = all.roles.iter().map(change).collect();
        let next = first
            .next(&changes, LayoutParameters::replicated(3))
            .expect("an assignment");
        let layout = Layout::of(
            [Arc::new(first.clone()), Arc::new(next)],
            BTreeMap::new(),
            0,
        );
        let cluster = Cluster::with_layout(layout, 6).await;
        cluster
            .write_only_at(0, "key", Context::empty(), "new")
            .await;
        assert_eq!(
            keys(&cluster.nodes[0].replicas, KeyRange::all())
                .await
                .expect("a quorum"),
            ["key"]
        );
        let replicas = (3..6).filter(|at| cluster.held(*at, "key") == ["new"]);
        assert!(replicas.count() >= 2);
    });
}

#[test]
fn a_value_that_a_listing_lacks_does_not_return_from_a_replica_that_it_did_not_read() {
    with_paused_time(async {
        let cluster = Cluster::start(3, 3).await;
        cluster.sever(1);
        cluster
            .write(0, "key", Context::empty(), "old")
            .await
            .expect("two replicas are up");
        delete_only_at(
            &cluster,
            0,
            "key",
            &cluster.held_of(0, "pk", "key").token_context(),
            1,
        )
        .await;
        cluster.reconnect(1);
        cluster.sever(2);
        assert_eq!(
            keys(&cluster.nodes[0].replicas, KeyRange::all()).await,
            Some(Vec::new())
        );
        cluster.reconnect(2);
        cluster.sever(0);
        assert_eq!(
            keys(&cluster.nodes[1].replicas, KeyRange::all()).await,
            Some(Vec::new())
        );
    });
}

#[test]
#[ignore = "long: run `.ci/run simulator`"]
fn replicas_that_differ_in_more_keys_than_a_page_holds_are_read() {
    with_cluster(async |cluster| {
        cluster.sever(2);
        let names: Vec<String> = (0..2 * PAGE_ITEMS_MAX)
            .map(|number| format!("{number:04}"))
            .collect();
        let write = |(number, name): (usize, _)| {
            cluster.write_only_at(number % 2, name, Context::empty(), "")
        };
        for chunk in names.chunks(50) {
            join_all(chunk.iter().map(String::as_str).enumerate().map(write)).await;
        }
        let mut reader = deletion(KeyRange::all());
        let mut listed = Vec::new();
        let mut emit = |key: &str, _: &Item<'_>| listed.push(key.to_owned());
        let replicas = &cluster.nodes[0].replicas;
        let pk = partition("pk");
        let limits = PageLimits::default();
        while replicas
            .read_page(&pk, &mut reader, limits, &mut emit)
            .await
            .expect("a quorum")
            != ReadProgress::End
        {}
        assert_eq!(listed, names);
    });
}

#[test]
fn half_of_an_even_number_of_replicas_still_lists() {
    with_nodes(2, 2, async |cluster| {
        cluster.sever(1);
        cluster
            .write_only_at(0, "key", Context::empty(), "new")
            .await;
        assert_eq!(
            keys(&cluster.nodes[0].replicas, KeyRange::all())
                .await
                .expect("a quorum"),
            ["key"]
        );
    });
}

#[test]
fn a_value_that_a_listing_has_hidden_does_not_return() {
    with_cluster(async |cluster| {
        cluster.sever(2);
        cluster
            .write(0, "key", Context::empty(), "old")
            .await
            .expect("two replicas are up");
        delete_only_at(
            &cluster,
            0,
            "key",
            &cluster.held_of(0, "pk", "key").token_context(),
            1,
        )
        .await;
        assert_eq!(
            keys(&cluster.nodes[0].replicas, KeyRange::all()).await,
            Some(Vec::new())
        );
        assert_eq!(cluster.held(1, "key"), ["(deleted)"]);
    });
}

#[test]
fn a_query_for_one_item_repairs_a_replica_that_has_no_row() {
    with_cluster(async |cluster| {
        cluster.sever(2);
        delete_only_at(&cluster, 0, "key", &Context::empty(), 1).await;
        let key = Bound::Included(b"key".to_vec());
        let range = KeyRange {
            low: key.clone(),
            high: key,
            descending: false,
        };
        assert_eq!(
            keys(&cluster.nodes[0].replicas, range).await,
            Some(Vec::new())
        );
        assert_eq!(cluster.held(1, "key"), ["(deleted)"]);
    });
}

#[test]
fn a_page_that_cannot_be_repaired_is_returned_only_to_a_non_monotonic_read() {
    for is_monotonic in [true, false] {
        with_cluster(async |cluster| {
            cluster.sever(2);
            refuse_the_repair(&cluster, 1).await;
            let replicas = &cluster.nodes[0].replicas;
            let replicas = if is_monotonic {
                replicas.clone()
            } else {
                replicas.non_monotonic()
            };
            assert_eq!(
                keys(&replicas, KeyRange::all()).await.is_none(),
                is_monotonic
            );
        });
    }
}

#[test]
fn a_non_monotonic_read_of_an_item_does_not_wait_for_its_repair() {
    with_cluster(async |cluster| {
        cluster.sever(2);
        refuse_the_repair(&cluster, 1).await;
        let pk = partition("pk");
        let replicas = cluster.nodes[0].replicas.non_monotonic();
        let key = ItemKey {
            partition: pk.hash,
            sort_key: SortKey::new("key").expect("it is short"),
        };
        let read = replicas
            .read_item(&pk, &key, usize::MAX, |item| item.siblings().count())
            .await;
        assert_eq!(
            (
                read.expect("a quorum").0,
                replica_count(&cluster, "key", "new")
            ),
            (1, 1)
        );
    });
}

#[test]
fn another_replica_stands_in_for_one_that_does_not_store_the_repair() {
    for (refuses, other) in [(1, 2), (2, 1)] {
        with_cluster(async |cluster| {
            refuse_the_repair(&cluster, refuses).await;
            assert_eq!(
                keys(&cluster.nodes[0].replicas, KeyRange::all())
                    .await
                    .expect("a quorum"),
                ["key"]
            );
            assert_eq!(cluster.held(other, "key"), ["new"]);
        });
    }
}

#[test]
fn siblings_are_charged_although_no_item_is_returned() {
    with_nodes(1, 1, async |cluster| {
        for number in 0..PAGE_SIBLINGS_MAX / 250 {
            delete_only_at(&cluster, 0, &format!("key{number}"), &Context::empty(), 250).await;
        }
        let limits = PageLimits::default();
        let replicas = &cluster.nodes[0].replicas;
        let pk = partition("pk");
        // With the limit 0, each query decodes one item. Without tombstones, it decodes all of
        // them.
        for (with_tombstones, expected) in [(true, PAGE_SIBLINGS_MAX / 250), (false, 1)] {
            let mut budget = PageBudget::new(limits);
            let mut queries = 0;
            while !budget.is_spent() && queries <= expected {
                let filter = ItemFilter {
                    with_tombstones,
                    ..ItemFilter::default()
                };
                let mut reader =
                    ItemsReader::new(Selection::Range(KeyRange::all()), filter, Some(0));
                let mut emit = |key: &str, _: &Item<'_>| assert_eq!(key, "", "nothing is returned");
                let read = replicas
                    .read_range(&pk, &mut reader, limits, &mut budget, &mut emit)
                    .await;
                assert_ne!(read.expect("the replica is up"), ReadProgress::End);
                queries += 1;
            }
            assert_eq!(queries, expected);
        }
    });
}

#[test]
fn pages_without_a_result_yield_also_if_no_other_node_is_asked() {
    // A page of a quorum yields once more, because what its replicas omit is charged to no budget.
    for (nodes, yields) in [(1, 10), (2, 20)] {
        with_nodes(nodes, nodes, async |cluster| {
            cluster.sever(0);
            let mut pages = std::pin::pin!(async {
                for _ in 0..10 {
                    assert_eq!(
                        keys(&cluster.nodes[0].replicas, KeyRange::all()).await,
                        Some(Vec::new())
                    );
                }
            });
            let mut polls = 0;
            let counted = std::future::poll_fn(|cx| {
                polls += 1;
                pages.as_mut().poll(cx)
            });
            counted.await;
            assert!(polls > yields, "{polls} polls with {nodes} nodes");
        });
    }
}
