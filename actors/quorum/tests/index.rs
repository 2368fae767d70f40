use super::model::{Replica, joined, replicas};
use crate::index::core::{IndexRead, IndexStep, ReadSets};
use crate::page::merge::{ReplicaPage, merge_pages};
use crate::page::outline::{counters_of_outline, outline};
use crate::page::partitions::{CountedPartition, PartitionsPage};
use proptest::prelude::*;
use std::collections::{BTreeMap, BTreeSet};
use troupe_base::ids::{BucketId, NodeId, PartitionHash, ShardIndex};
use troupe_base::limits::SHARD_COUNT;
use troupe_store::partition::PartitionCounters;
use troupe_store::range::KeyRange;

const BUCKET: BucketId = BucketId([7; 32]);

fn node(at: usize) -> NodeId {
    NodeId([at as u8; 32])
}

/// A bucket on several nodes: every sort key of a replica is a partition that holds this one item.
fn partitions(replica: &Replica) -> Vec<CountedPartition> {
    let rows = replica.items.iter().map(|(key, item)| CountedPartition {
        key: key.clone(),
        counters: PartitionCounters::of(item),
        digest: item.state_hash(),
    });
    rows.filter(|row| row.counters.entries > 0).collect()
}

fn sets(nodes: usize, quorum: usize) -> ReadSets {
    ReadSets {
        sets: vec![((0..nodes).map(node).collect(), quorum)],
        by_shard: vec![0; SHARD_COUNT],
    }
}

/// The listed partitions, and the first one that was left out.
type Listed = (Vec<(String, PartitionCounters)>, Option<String>);

/// The result of a listing; `None` if it is unavailable. The first `lost` requests fail.
fn list(
    replicas: &[Replica],
    quorum: usize,
    range: &KeyRange,
    limit: Option<u64>,
    rows_max: usize,
    mut lost: usize,
) -> Option<Listed> {
    let nodes = (0..replicas.len()).map(node).collect();
    let mut read = IndexRead::new(
        BUCKET,
        sets(replicas.len(), quorum),
        nodes,
        range.clone(),
        limit,
    );
    let mut returned = Vec::new();
    loop {
        match read.proceed() {
            IndexStep::Ask(asks) => {
                for (node, range) in asks {
                    if lost > 0 {
                        lost -= 1;
                        read.failed(node);
                        continue;
                    }
                    let mut rows = partitions(&replicas[usize::from(node.0[0])]);
                    rows.retain(|row| range.contains(&row.key));
                    if range.descending {
                        rows.reverse();
                    }
                    rows.truncate(rows_max);
                    let upto = rows.get(rows_max - 1).map(|row| row.key.clone());
                    read.page(
                        node,
                        PartitionsPage {
                            rows,
                            upto,
                            voteless: BTreeSet::new(),
                        },
                    );
                }
            }
            IndexStep::Count(key, nodes) => {
                let outlined = |node: &NodeId| {
                    let replica = &replicas[usize::from(node.0[0])];
                    let mut replica = replica.clone();
                    replica.items = replica
                        .items
                        .iter()
                        .map(|(key, item)| (key.clone(), outline(item)))
                        .collect();
                    replica
                };
                let outlines: Vec<Replica> = nodes.iter().map(outlined).collect();
                let pages = outlines
                    .iter()
                    .map(|replica| replica.page(&|wanted| wanted == key, false, 9));
                let merged = merge_pages(pages.collect::<Vec<ReplicaPage<'_>>>(), false);
                let counters = merged
                    .items
                    .first()
                    .map(|(_, item)| counters_of_outline(item));
                read.counted(key, counters.unwrap_or_default());
            }
            IndexStep::Emit(key, counters, _) => returned.push((key, counters)),
            IndexStep::End(next) => return Some((returned, next)),
            IndexStep::Unavailable => return None,
        }
    }
}

fn expected(replicas: &[Replica], range: &KeyRange, limit: Option<u64>) -> Listed {
    let joined: BTreeMap<_, _> = joined(replicas);
    let counted = joined
        .into_iter()
        .map(|(key, item)| (key, PartitionCounters::of(&item)));
    let mut rows: Vec<_> = counted
        .filter(|(key, counters)| counters.entries > 0 && range.contains(key))
        .collect();
    if range.descending {
        rows.reverse();
    }
    let rest = rows.split_off(limit.map_or(rows.len(), |limit| rows.len().min(limit as usize)));
    (rows, rest.into_iter().next().map(|(key, _)| key))
}

proptest! {
    #[test]
    fn the_index_of_replicas_that_differ_counts_what_they_hold_together(
        replicas in replicas(),
        prefix in "[a-d]{0,1}",
        descending: bool,
        limit in proptest::option::of(0..6_u64),
        rows_max in 1..5_usize,
    ) {
        let range = KeyRange { descending, ..KeyRange::prefix(&prefix) };
        let listed = list(&replicas, replicas.len(), &range, limit, rows_max, 0);
        prop_assert_eq!(listed, Some(expected(&replicas, &range, limit)));
    }

    #[test]
    fn a_listing_does_not_depend_on_who_fails(replicas in replicas(), rows_max in 1..5_usize, lost in 0..2_usize) {
        prop_assume!(replicas.len() == 3);
        let same = vec![replicas[0].clone(); 3];
        let range = KeyRange::all();
        prop_assert_eq!(list(&same, 2, &range, None, rows_max, lost), Some(expected(&same, &range, None)));
    }
}

#[test]
fn a_shard_without_a_quorum_makes_the_listing_unavailable() {
    let replicas = vec![Replica::default(); 3];
    assert_eq!(list(&replicas, 2, &KeyRange::all(), None, 9, 2), None);
}

#[test]
fn rows_of_a_node_without_a_vote_are_not_counted() {
    let key = "a".to_owned();
    let shard =
        PartitionHash::of(BUCKET, &troupe_base::ids::PartitionKey::new(&key).unwrap()).shard();
    let mut read = IndexRead::new(
        BUCKET,
        sets(3, 2),
        (0..3).map(node).collect(),
        KeyRange::all(),
        None,
    );
    let row = |entries| CountedPartition {
        key: key.clone(),
        counters: PartitionCounters {
            entries,
            ..PartitionCounters::default()
        },
        digest: entries,
    };
    let page = |entries, voteless: Option<ShardIndex>| PartitionsPage {
        rows: vec![row(entries)],
        upto: None,
        voteless: voteless.into_iter().collect(),
    };
    assert!(matches!(read.proceed(), IndexStep::Ask(asks) if asks.len() == 2));
    read.page(node(0), page(2, None));
    read.page(node(1), page(1, Some(shard)));
    let IndexStep::Ask(asks) = read.proceed() else {
        panic!("a third node is asked")
    };
    assert_eq!(asks, [(node(2), KeyRange::all())]);
    read.page(node(2), page(2, None));
    assert_eq!(
        read.proceed(),
        IndexStep::Emit(key.clone(), row(2).counters, Some(row(2).digest))
    );
}

#[test]
fn the_index_counts_a_value_that_the_first_replica_lacks() {
    let older = Replica::default();
    let newer = Replica::default();
    let mut replicas = [older, newer];
    let mut item = troupe_causality::Item::empty();
    let dot = |time| troupe_causality::Dot {
        writer: troupe_base::ids::WriterId(1),
        time,
    };
    item.write(
        dot(1),
        &Default::default(),
        troupe_causality::Value::Bytes(b"v"[..].into()),
    );
    replicas[0].items.insert("a".into(), item.clone());
    item.write(
        dot(2),
        &Default::default(),
        troupe_causality::Value::Bytes(b"w"[..].into()),
    );
    replicas[1].items.insert("a".into(), item);
    let range = KeyRange::all();
    let listed = list(&replicas, 2, &range, None, 9, 0);
    assert_eq!(listed, Some(expected(&replicas, &range, None)));
}

#[test]
fn a_listing_goes_on_at_the_replicas_of_a_newer_layout_and_ends_if_too_few_may_vote() {
    let mut read = IndexRead::new(BUCKET, sets(1, 1), vec![node(0)], KeyRange::all(), None);
    let newer = ReadSets {
        sets: vec![(vec![node(1)], 1)],
        ..sets(1, 1)
    };
    read.move_to(newer, vec![node(1)]);
    assert_eq!(
        read.proceed(),
        IndexStep::Ask(vec![(node(1), KeyRange::all())])
    );
    read.page(
        node(1),
        PartitionsPage {
            rows: Vec::new(),
            upto: None,
            voteless: ShardIndex::all().collect(),
        },
    );
    assert_eq!(read.proceed(), IndexStep::Unavailable);
}

#[test]
fn a_partition_is_listed_if_more_replicas_than_a_quorum_vote_on_it() {
    let mut read = IndexRead::new(
        BUCKET,
        sets(2, 1),
        vec![node(0), node(1)],
        KeyRange::all(),
        None,
    );
    let shard =
        PartitionHash::of(BUCKET, &troupe_base::ids::PartitionKey::new("p").unwrap()).shard();
    let counters = PartitionCounters {
        entries: 1,
        ..PartitionCounters::default()
    };
    for at in 0..2 {
        assert_eq!(
            read.proceed(),
            IndexStep::Ask(vec![(node(at), KeyRange::all())])
        );
        let voteless = ShardIndex::all()
            .filter(|other| at == 0 && *other != shard)
            .take(1)
            .collect();
        let rows = vec![CountedPartition {
            key: "p".to_owned(),
            counters,
            digest: 7,
        }];
        read.page(
            node(at),
            PartitionsPage {
                rows,
                upto: None,
                voteless,
            },
        );
    }
    assert_eq!(
        read.proceed(),
        IndexStep::Emit("p".to_owned(), counters, Some(7))
    );
}
