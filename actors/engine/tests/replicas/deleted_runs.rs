use std::ops::Range;
use std::sync::Arc;
use troupe_base::ids::SortKey;
use troupe_causality::{Context, Item, Value};
use troupe_in_memory_cluster::{Cluster, partition, texts, with_cluster};
use troupe_quorum::page::items::{ItemFilter, ItemsReader, ReadProgress};
use troupe_quorum::page::{PageBudget, PageLimits, Selection};
use troupe_shard::{ItemWrite, WritePlan};
use troupe_store::range::KeyRange;
use troupe_test_fakes::layouts::held_by;
use troupe_test_fakes::network::MemoryTraffic;

fn name(number: usize) -> String {
    format!("job{number:06}")
}

fn write(number: usize, context: Context, value: Value<'static>) -> ItemWrite {
    let sort_key = SortKey::new(&name(number)).expect("it is short");
    ItemWrite {
        partition: partition("pk"),
        sort_key,
        context,
        value,
    }
}

/// Writes tombstones through the first node.
async fn delete(cluster: &Cluster, numbers: Range<usize>) {
    let numbers: Vec<usize> = numbers.collect();
    for batch in numbers.chunks(500) {
        let writes = batch
            .iter()
            .map(|number| write(*number, Context::empty(), Value::Tombstone));
        let replicas = &cluster.nodes[0].replicas;
        let writes = Arc::new(writes.collect());
        replicas
            .write(&cluster.layout, partition("pk").shard(), writes)
            .await
            .expect("two replicas are up");
    }
}

/// Deletes an item at one replica only.
async fn delete_only_at(cluster: &Cluster, at: usize, number: usize, context: Context) {
    let node = &cluster.nodes[at];
    let writes = Arc::new(vec![write(number, context, Value::Tombstone)]);
    let plan = WritePlan::new(held_by(&[node.id]));
    node.shards
        .write(partition("pk").shard(), writes, plan)
        .await
        .expect("the replica is up");
}

/// The items of one call of `read_range` through node `at`, how it ended, and what it sent.
async fn read(
    cluster: &Cluster,
    at: usize,
    mut reader: ItemsReader,
) -> (Vec<(String, Vec<String>)>, ReadProgress, MemoryTraffic) {
    let limits = PageLimits::default();
    let mut items = Vec::new();
    let before = cluster.network.traffic();
    let mut emit = |key: &str, item: &Item<'_>| items.push((key.to_owned(), texts(item)));
    let replicas = &cluster.nodes[at].replicas;
    let budget = &mut PageBudget::new(limits);
    let progress = replicas
        .read_range(&partition("pk"), &mut reader, limits, budget, &mut emit)
        .await;
    let after = cluster.network.traffic();
    let sent = MemoryTraffic {
        messages: after.messages - before.messages,
        bytes: after.bytes - before.bytes,
    };
    (items, progress.expect("a quorum answers"), sent)
}

#[test]
fn the_one_value_among_thousands_of_tombstones_costs_a_quorum_one_request() {
    with_cluster(async |cluster| {
        // The two others then hold every acknowledged write, and no message is in flight after one.
        cluster.sever(2);
        delete(&cluster, 0..2_000).await;
        cluster
            .write(0, &name(2_000), Context::empty(), "v")
            .await
            .expect("two replicas are up");
        delete(&cluster, 2_001..4_000).await;
        for range in [KeyRange::all(), KeyRange::prefix("job")] {
            for descending in [false, true] {
                let selection = Selection::Range(KeyRange {
                    descending,
                    ..range.clone()
                });
                let reader = ItemsReader::new(selection, ItemFilter::default(), Some(1));
                let (items, progress, sent) = read(&cluster, 0, reader).await;
                assert_eq!(
                    (items, progress),
                    (vec![(name(2_000), vec!["v".to_owned()])], ReadProgress::End)
                );
                assert!(
                    sent.messages == 2 && sent.bytes <= 100,
                    "more than a request and its answer: {sent:?}"
                );
            }
        }
        let with_tombstones = ItemFilter {
            with_tombstones: true,
            ..ItemFilter::default()
        };
        let reader = ItemsReader::new(
            Selection::Range(KeyRange::all()),
            with_tombstones,
            Some(100),
        );
        let (items, progress, _) = read(&cluster, 0, reader).await;
        assert_eq!(
            (items.len(), progress),
            (100, ReadProgress::Limit(name(100)))
        );
    });
}

#[test]
fn a_tombstone_that_one_replica_omits_still_meets_the_value_of_another() {
    for deleter in [0, 1] {
        for reader in [0, 1] {
            with_cluster(async |cluster| {
                cluster.sever(2);
                delete(&cluster, 0..100).await;
                for number in [100, 101] {
                    cluster
                        .write(0, &name(number), Context::empty(), "v")
                        .await
                        .expect("two replicas are up");
                }
                let context = cluster.held_of(deleter, "pk", &name(100)).token_context();
                delete_only_at(&cluster, deleter, 100, context).await;
                delete_only_at(&cluster, deleter, 102, Context::empty()).await;
                cluster
                    .write_only_at(1 - deleter, &name(102), Context::empty(), "w")
                    .await;
                let expected = [
                    (name(101), vec!["v".to_owned()]),
                    (name(102), vec!["(deleted)".to_owned(), "w".to_owned()]),
                ];
                assert_eq!(
                    cluster
                        .range(reader, KeyRange::all())
                        .await
                        .expect("a quorum answers"),
                    expected
                );
            });
        }
    }
}
