use troupe_base::ids::{ItemKey, SortKey};
use troupe_causality::{Context, Item, Value};
use troupe_in_memory_cluster::{partition, with_cluster, with_nodes};
use troupe_quorum::ReadError;
use troupe_quorum::item_read::remote_state;
use troupe_quorum::page::items::{ItemFilter, ItemsReader, ReadProgress};
use troupe_quorum::page::{PageBudget, PageLimits, Selection};
use troupe_store::CommitError;
use troupe_store::range::KeyRange;

#[test]
fn a_read_repairs_a_replica_that_was_behind_before_it_answers() {
    with_cluster(async |cluster| {
        cluster
            .write(0, "key", Context::empty(), "old")
            .await
            .expect("nothing fails here");
        let context = cluster
            .item(0, "key")
            .await
            .expect("nothing fails here")
            .token_context();
        // Only the third replica has it: it was not acknowledged.
        cluster.write_only_at(2, "key", context, "new").await;
        assert_eq!(
            cluster.values(2, "key").await.expect("nothing fails here"),
            ["new"]
        );
        let replica_nodes = (0..3)
            .filter(|at| cluster.held(*at, "key") == ["new"])
            .count();
        assert!(replica_nodes >= 2, "every later read returns it");
        cluster.sever(2);
        assert_eq!(
            cluster.values(0, "key").await.expect("nothing fails here"),
            ["new"]
        );
    });
}

#[test]
fn a_read_fails_if_the_disk_of_the_stale_replica_refuses_its_repair() {
    with_cluster(async |cluster| {
        cluster.sever(2);
        cluster
            .write_only_at(0, "key", Context::empty(), "new")
            .await;
        let stale = cluster.nodes[1].store.tree();
        stale.fail(Some(CommitError::DiskFull));

        let read = cluster.values(0, "key").await;
        assert!(read.is_err(), "a later read could lack it: {read:?}");
    });
}

/// Without it, a stale replica's value returns if only that clock records its deletion.
#[test]
fn the_state_of_another_replica_comes_with_its_shard_clock() {
    with_cluster(async |cluster| {
        cluster.write_only_at(1, "key", Context::empty(), "v").await;
        let written = cluster.held_of(1, "pk", "key").token_context();
        let key = ItemKey {
            partition: partition("pk").hash,
            sort_key: SortKey::new("key").expect("it is short"),
        };

        let router = cluster.nodes[0].replicas.router();
        let vote = remote_state(router, cluster.nodes[1].id, &key, usize::MAX).await;
        let state = vote.expect("the node is up").reply.expect("it is short");
        assert!(written.dots().all(|dot| state.clock.covers(dot)));
        assert_ne!(state.clock, Context::empty());
    });
}

#[test]
fn a_read_needs_a_majority() {
    with_cluster(async |cluster| {
        cluster
            .write(0, "key", Context::empty(), "value")
            .await
            .expect("nothing fails here");
        cluster.sever(1);
        assert_eq!(
            cluster.values(0, "key").await.expect("nothing fails here"),
            ["value"]
        );
        assert!(cluster.values(1, "key").await.is_err());
        cluster.sever(2);
        assert!(cluster.values(0, "key").await.is_err());
        cluster.reconnect(2);
        assert_eq!(
            cluster.values(2, "key").await.expect("nothing fails here"),
            ["value"]
        );
    });
}

#[test]
fn a_slow_replica_is_not_waited_for() {
    with_cluster(async |cluster| {
        cluster
            .write(0, "key", Context::empty(), "value")
            .await
            .expect("nothing fails here");
        let nodes = &cluster.nodes;
        for at in [0, 2] {
            cluster.network.lose(nodes[1].id, nodes[at].id);
        }
        let read =
            tokio::time::timeout(std::time::Duration::from_secs(2), cluster.values(0, "key")).await;
        assert_eq!(
            read.expect("another one is asked in its place")
                .expect("nothing fails here"),
            ["value"]
        );
    });
}

#[test]
fn ranges_return_the_join_of_the_replicas_through_every_node() {
    with_cluster(async |cluster| {
        for number in 0..10 {
            cluster
                .write(number % 4, &format!("key{number}"), Context::empty(), "v")
                .await
                .expect("nothing fails here");
        }
        let context = cluster
            .item(0, "key3")
            .await
            .expect("nothing fails here")
            .token_context();
        cluster
            .write_to(1, "pk", "key3", context, Value::Tombstone)
            .await
            .expect("nothing fails here");
        cluster
            .write_only_at(0, "only0", Context::empty(), "0")
            .await;
        cluster
            .write_only_at(1, "only1", Context::empty(), "1")
            .await;
        cluster
            .write_only_at(1, "key5", Context::empty(), "w")
            .await;
        cluster.sever(2);
        let mut expected: Vec<(String, Vec<String>)> = (0..10)
            .filter(|number| *number != 3)
            .map(|number| (format!("key{number}"), vec!["v".to_owned()]))
            .collect();
        expected[4].1.push("w".to_owned());
        expected.extend([
            ("only0".to_owned(), vec!["0".to_owned()]),
            ("only1".to_owned(), vec!["1".to_owned()]),
        ]);
        for reader in [0, 1] {
            assert_eq!(
                cluster
                    .range(reader, KeyRange::all())
                    .await
                    .expect("nothing fails here"),
                expected
            );
        }
        expected.reverse();
        let descending = KeyRange {
            descending: true,
            ..KeyRange::all()
        };
        assert_eq!(
            cluster
                .range(1, descending)
                .await
                .expect("nothing fails here"),
            expected
        );
    });
}

#[test]
fn replicas_send_no_item_above_the_readers_limit() {
    with_cluster(async |cluster| {
        for (key, bytes) in [("a", 1), ("large", 300), ("z", 1)] {
            let value = "v".repeat(bytes);
            cluster
                .write(0, key, Context::empty(), &value)
                .await
                .expect("nothing fails here");
        }
        let pk = partition("pk");
        let large = ItemKey {
            partition: pk.hash,
            sort_key: SortKey::new("large").expect("it is short"),
        };
        // Through a replica, and through a node that holds nothing itself.
        for at in [0, 3] {
            let replicas = &cluster.nodes[at].replicas;
            let siblings = async |bytes_max| {
                let read =
                    replicas.read_item(&pk, &large, bytes_max, |item| item.siblings().count());
                read.await.map(|(count, _)| count)
            };
            assert_eq!(siblings(299).await, Err(ReadError::TooLarge(300)));
            assert_eq!(siblings(300).await, Ok(1));

            let mut reader = ItemsReader::new(
                Selection::Range(KeyRange::all()),
                ItemFilter::default(),
                None,
            );
            let mut read = async |item_bytes_max| {
                let limits = PageLimits {
                    item_bytes_max,
                    ..PageLimits::default()
                };
                let mut keys = Vec::new();
                let mut emit = |key: &str, _: &Item<'_>| keys.push(key.to_owned());
                let end = replicas
                    .read_range(
                        &pk,
                        &mut reader,
                        limits,
                        &mut PageBudget::new(limits),
                        &mut emit,
                    )
                    .await;
                (keys.join(" "), end)
            };
            // The key counts as well. The reader stops before the item, and continues there.
            assert_eq!(
                read(304).await,
                ("a".to_owned(), Err(ReadError::TooLarge(305)))
            );
            assert_eq!(
                read(305).await,
                ("large z".to_owned(), Ok(ReadProgress::End))
            );
        }
    });
}

/// Regression: 500 users each had an item of 4 MiB rendered on the estimate for one page, while the
/// others waited.
#[test]
fn a_sole_replica_lists_no_item_above_the_readers_limit() {
    with_nodes(1, 1, async |cluster| {
        for (key, bytes) in [("a", 1), ("large", 300), ("z", 1)] {
            cluster
                .write(0, key, Context::empty(), &"v".repeat(bytes))
                .await
                .expect("nothing fails here");
        }
        let pk = partition("pk");
        let replicas = &cluster.nodes[0].replicas;
        let mut reader = ItemsReader::new(
            Selection::Range(KeyRange::all()),
            ItemFilter::default(),
            None,
        );
        for (item_bytes_max, keys, end) in [
            (304, "a", Ok(ReadProgress::More)),
            (304, "", Err(ReadError::TooLarge(305))),
            (305, "large z", Ok(ReadProgress::End)),
        ] {
            let limits = PageLimits {
                item_bytes_max,
                ..PageLimits::default()
            };
            let mut read = Vec::new();
            let budget = &mut PageBudget::new(limits);
            let emit = &mut |key: &str, _: &Item<'_>| read.push(key.to_owned());
            assert_eq!(
                replicas
                    .read_range(&pk, &mut reader, limits, budget, emit)
                    .await,
                end
            );
            assert_eq!(read.join(" "), keys);
        }
    });
}
