use super::core::{ChangedPage, ChangesRead, Effect, Event, ItemsRead, PollQuorums};
use super::marker::{ReplicaChanges, RowsSince};
use std::collections::{BTreeMap, BTreeSet};
use troupe_base::clock::WallMs;
use troupe_base::cluster_time::ClusterTime;
use troupe_base::ids::{NodeId, SortKey, WriterId};
use troupe_causality::{Context, Dot, Expiry, Item, SeenMarker, Value};
use troupe_control::layout::{Consistency, ReplicaSet};
use troupe_quorum::page::ChangedKeys;
use troupe_store::range::KeyRange;

const NODES: [NodeId; 3] = [NodeId([1; 32]), NodeId([2; 32]), NodeId([3; 32])];

fn written() -> Item<'static> {
    let mut item = Item::empty();
    item.write(
        Dot {
            writer: WriterId(1),
            time: 5,
        },
        &Context::empty(),
        Value::Bytes(b"v".to_vec().into()),
    );
    item
}

/// Of three replicas, the first has committed and reported an item that the others lack.
fn read() -> ChangesRead {
    read_since(marker())
}

fn marker() -> SeenMarker {
    SeenMarker {
        seen: (1..=3).map(|writer| (WriterId(writer), 4)).collect(),
    }
}

fn read_since(seen: SeenMarker) -> ChangesRead {
    let replica = |(at, node): (usize, &NodeId)| {
        let keys = if at == 0 {
            BTreeSet::from(["k".to_owned()])
        } else {
            BTreeSet::new()
        };
        ReplicaChanges {
            node: *node,
            reach: Some((WriterId(at as u64 + 1), 10)),
            since: RowsSince::Recent(keys),
            hashes: BTreeMap::new(),
        }
    };
    let replicas = NODES.iter().enumerate().map(replica).collect();
    ChangesRead::new(
        KeyRange::all(),
        seen,
        replicas,
        PollQuorums {
            read: ReplicaSet::new(&NODES, Consistency::Consistent),
            others: Vec::new(),
        },
    )
}

fn key() -> SortKey {
    SortKey::new("k").unwrap()
}

/// The replies of replicas that hold the item, and of those that do not.
fn returned(replica_nodes: &[NodeId]) -> Event {
    let held = BTreeMap::from([("k".to_owned(), written().state_hash())]);
    let hashes = |node: &NodeId| {
        if replica_nodes.contains(node) {
            held.clone()
        } else {
            BTreeMap::new()
        }
    };
    let row = vec![("k".into(), written())];
    Event::Read(Ok(ItemsRead {
        items: row.clone(),
        upto: None,
        differing: if replica_nodes.len() < 3 {
            row
        } else {
            Vec::new()
        },
        clock: Context::empty(),
        hashes: NODES.iter().map(|node| (*node, hashes(node))).collect(),
        time: ClusterTime::default(),
    }))
}

/// The replicas received the item between their list of changes and the read. They report it when
/// asked again.
fn step_with_doubt(read: &mut ChangesRead, returned: Event) -> Vec<Effect> {
    assert!(matches!(read.step(returned).as_slice(), [Effect::List(_, asked)] if asked.len() == 3));
    let changed = ChangedKeys {
        keys: BTreeSet::from(["k".to_owned()]),
        upto: None,
    };
    read.step(Event::Listed(vec![Some(changed); 3]))
}

fn page() -> Effect {
    Effect::Emit(ChangedPage {
        items: vec![("k".into(), written())],
        is_last: true,
    })
}

#[test]
fn items_are_read_at_every_replica_that_the_marker_covers() {
    let mut read = read();
    assert_eq!(
        read.next_page(),
        [Effect::Read(NODES.to_vec(), vec![key()])]
    );
    assert_eq!(step_with_doubt(&mut read, returned(&NODES)), [page()]);
    assert_eq!(
        read.marker().seen,
        [(WriterId(1), 10), (WriterId(2), 10), (WriterId(3), 10)]
    );
}

#[test]
fn an_unchanged_row_does_not_prove_that_the_client_has_seen_the_end_of_its_value() {
    let mut item = Item::empty();
    let dot = written().siblings().next().unwrap().0;
    let value = Value::until(b"v".to_vec().into(), Expiry::at_ms(100));
    item.write(dot, &Context::empty(), value);
    let hashes = BTreeMap::from([("k".to_owned(), item.state_hash())]);
    let items = vec![("k".into(), item)];

    // The first replica has stored the row again as it was, and the others have not yet.
    let effects_at = |now_ms| {
        let mut read = read();
        read.next_page();
        read.step(Event::Read(Ok(ItemsRead {
            items: items.clone(),
            upto: None,
            differing: Vec::new(),
            clock: Context::empty(),
            hashes: NODES.map(|node| (node, hashes.clone())).into(),
            time: WallMs(now_ms).into(),
        })))
    };
    assert!(matches!(effects_at(99)[..], [Effect::List(..)]));
    let page = ChangedPage {
        items: items.clone(),
        is_last: true,
    };
    assert_eq!(effects_at(100), [Effect::Emit(page)]);
}

/// Each replica that has a hash has reported the item with it.
fn read_with_hashes(hashes: [Option<u64>; 3]) -> ChangesRead {
    let replica = |(node, hash): (NodeId, Option<u64>)| {
        let keys = hash.iter().map(|_| "k".to_owned()).collect();
        ReplicaChanges::unreported(node, RowsSince::Recent(keys)).with_hashes(hash)
    };
    let replicas = NODES.into_iter().zip(hashes).map(replica).collect();
    let quorums = PollQuorums {
        read: ReplicaSet::new(&NODES, Consistency::Consistent),
        others: Vec::new(),
    };
    ChangesRead::new(KeyRange::all(), SeenMarker::default(), replicas, quorums)
}

/// Like [`returned`] from the first replica alone.
fn returned_by_the_first() -> Event {
    let Event::Read(Ok(mut read)) = returned(&NODES) else {
        unreachable!()
    };
    read.hashes.truncate(1);
    Event::Read(Ok(read))
}

#[test]
fn a_replica_that_has_reported_the_hash_of_the_merged_item_is_not_read_and_counts_as_storing_it() {
    let hash = Some(written().state_hash());
    let mut read = read_with_hashes([hash; 3]);
    assert_eq!(
        read.next_page(),
        [Effect::Read(vec![NODES[0]], vec![key()])]
    );
    assert_eq!(read.step(returned_by_the_first()), [page()]);
    let lagging = read_with_hashes([hash, None, hash]).next_page();
    assert_eq!(lagging, [Effect::Read(NODES[..2].to_vec(), vec![key()])]);
}

#[test]
fn a_replica_that_has_reported_another_state_is_read() {
    let hash = Some(written().state_hash());
    for other in [0, 7] {
        let mut read = read_with_hashes([hash, hash, Some(other)]);
        read.next_page();
        assert_eq!(
            read.step(returned_by_the_first()),
            [Effect::Read(NODES.to_vec(), vec![key()])]
        );
        assert_eq!(read.step(returned(&NODES)), [page()]);
    }
}

#[test]
fn a_change_on_too_few_replicas_is_repaired_before_it_is_emitted() {
    let lacking = || {
        let mut read = read();
        read.next_page();
        let repair = |node: NodeId| (node, vec![(key(), written())]);
        assert_eq!(
            read.step(returned(&NODES[..1])),
            [Effect::Repair(vec![repair(NODES[1]), repair(NODES[2])])]
        );
        read
    };
    assert_eq!(
        lacking().step(Event::Repaired(BTreeSet::from([NODES[2]]))),
        [page()]
    );
    assert_eq!(
        lacking().step(Event::Repaired(BTreeSet::new())),
        [Effect::Unavailable]
    );
}

#[test]
fn a_repair_is_not_waited_for_where_a_quorum_holds_the_items() {
    let mut read = read();
    read.next_page();
    let later = Effect::RepairLater(vec![(NODES[2], vec![(key(), written())])]);
    assert_eq!(
        step_with_doubt(&mut read, returned(&NODES[..2])),
        [later, page()]
    );
}

#[test]
fn a_replica_that_is_lost_before_the_first_page_is_not_covered_by_the_marker() {
    let mut read = read();
    read.next_page();
    let others = NODES[..2].to_vec();
    assert_eq!(
        read.step(Event::Read(Err(NODES[2]))),
        [Effect::Read(others, vec![key()])]
    );
    assert_eq!(
        read.marker().seen,
        [(WriterId(1), 10), (WriterId(2), 10), (WriterId(3), 4)]
    );
    assert_eq!(read.step(Event::Read(Err(NODES[1]))), [Effect::Unavailable]);
}

#[test]
fn a_tombstone_collected_before_it_is_read_expires_the_marker_unless_that_is_lasting() {
    let nothing = Effect::Emit(ChangedPage {
        items: Vec::new(),
        is_last: true,
    });
    for (seen, effect) in [(marker(), Effect::Expired), (marker().lasting(), nothing)] {
        let mut read = read_since(seen);
        read.next_page();
        let hashes = NODES.iter().map(|node| (*node, BTreeMap::new())).collect();
        let items = Vec::new();
        let differing = Vec::new();
        let gone = ItemsRead {
            items,
            upto: None,
            differing,
            clock: Context::empty(),
            hashes,
            time: ClusterTime::default(),
        };
        assert_eq!(read.step(Event::Read(Ok(gone))), [effect]);
    }
}

#[test]
fn a_read_goes_on_at_the_replicas_of_a_newer_layout() {
    let new = [NODES[0], NodeId([4; 32]), NodeId([5; 32])];
    let mut read = read();
    read.move_to(PollQuorums {
        read: ReplicaSet::new(&new, Consistency::Consistent),
        others: Vec::new(),
    });
    let everything = [(new[1], Vec::new()), (new[2], Vec::new())];
    assert!(
        matches!(read.next_page().as_slice(), [Effect::List(_, asked)] if *asked == everything)
    );
    // One of the new replicas is enough.
    read.step(Event::Listed(vec![Some(ChangedKeys::default()), None]));
    let effects = read.step(Event::Listed(vec![Some(ChangedKeys::default())]));
    assert_eq!(effects, [Effect::Read(new[..2].to_vec(), vec![key()])]);
    assert_eq!(read.marker().seen, [(WriterId(1), 10)]);
}

fn quorums(others: &[[u8; 3]]) -> PollQuorums {
    let set = |nodes: &[u8; 3]| {
        ReplicaSet::new(
            &nodes.map(|node| NodeId([node; 32])),
            Consistency::Consistent,
        )
    };
    PollQuorums {
        read: set(&[1, 2, 3]),
        others: others.iter().map(set).collect(),
    }
}

#[test]
fn a_change_is_emitted_only_when_a_quorum_of_the_next_version_holds_it_too() {
    let nodes = |numbers: &[u8]| {
        numbers
            .iter()
            .map(|node| NodeId([*node; 32]))
            .collect::<BTreeSet<_>>()
    };
    for (next, targets, too_few, enough) in [
        ([3, 4, 5], &[2, 3, 4, 5][..], [2, 4], [3, 4]),
        ([2, 3, 4], &[2, 3], [2, 2], [2, 3]),
    ] {
        let repairing = || {
            let mut read = read();
            read.move_to(quorums(&[next]));
            read.next_page();
            let [Effect::Repair(repairs)] = &read.step(returned(&NODES[..1]))[..] else {
                panic!()
            };
            assert_eq!(
                repairs
                    .iter()
                    .map(|(node, _)| *node)
                    .collect::<BTreeSet<_>>(),
                nodes(targets)
            );
            read
        };
        for (stored, is_repaired, effect) in [
            (too_few, false, Effect::Unavailable),
            (enough, true, page()),
        ] {
            assert_eq!(repairing().is_repaired(&nodes(&stored)), is_repaired);
            assert_eq!(repairing().step(Event::Repaired(nodes(&stored))), [effect]);
        }
    }
    let mut read = read();
    read.move_to(quorums(&[[1, 4, 5]]));
    read.next_page();
    assert!(
        matches!(&read.step(returned(&NODES[..1]))[..], [Effect::Repair(repairs)] if repairs.len() == 4)
    );
}

#[test]
fn a_replica_that_was_not_read_stands_in_only_if_a_write_quorum_was_read() {
    let four = [1, 2, 3, 4].map(|node| NodeId([node; 32]));
    let stand_ins = |set: &[NodeId], readers: usize| {
        let replica = |node: &NodeId| ReplicaChanges::unreported(*node, RowsSince::Everything);
        let quorums = PollQuorums {
            read: ReplicaSet::new(set, Consistency::Consistent),
            others: Vec::new(),
        };
        let replicas = set[..readers].iter().map(replica).collect();
        ChangesRead::new(KeyRange::all(), SeenMarker::default(), replicas, quorums).stand_ins()
    };
    assert_eq!(
        [stand_ins(&four, 3), stand_ins(&four, 2)],
        [vec![four[3]], vec![]]
    );
}

#[test]
fn an_item_counts_as_seen_only_if_the_second_list_reaches_its_key() {
    let seen = Effect::Emit(ChangedPage {
        items: Vec::new(),
        is_last: true,
    });
    for (upto, effect) in [(None, &seen), (Some("k"), &seen), (Some("j"), &page())] {
        let mut read = read();
        read.next_page();
        read.step(returned(&NODES));
        let unchanged = ChangedKeys {
            keys: BTreeSet::new(),
            upto: upto.map(str::to_owned),
        };
        assert_eq!(
            read.step(Event::Listed(vec![Some(unchanged); 3])),
            std::slice::from_ref(effect),
            "{upto:?}"
        );
    }
}

/// A read whose first page ends at this key, and has no items.
fn read_upto(upto: &str) -> (ChangesRead, Vec<Effect>) {
    let mut read = read();
    let none = |node: &NodeId| (*node, BTreeMap::new());
    let items = Vec::new();
    let differing = Vec::new();
    let upto = Some(upto.to_owned());
    read.next_page();
    let items = ItemsRead {
        items,
        upto,
        differing,
        clock: Context::empty(),
        hashes: NODES.iter().map(none).collect(),
        time: ClusterTime::default(),
    };
    let effects = read.step(Event::Read(Ok(items)));
    (read, effects)
}

#[test]
fn a_listed_key_is_missed_only_within_the_page() {
    assert_eq!(
        read_upto("j").1,
        [Effect::Emit(ChangedPage {
            items: Vec::new(),
            is_last: false
        })]
    );
    assert_eq!(read_upto("k").1, [Effect::Expired]);
}

#[test]
fn after_the_first_page_only_a_replica_that_the_marker_does_not_cover_may_be_lost() {
    let (mut read, _) = read_upto("j");
    read.next_page();
    assert_eq!(read.step(Event::Read(Err(NODES[2]))), [Effect::Unavailable]);

    let (mut read, _) = read_upto("j");
    let new = [NODES[0], NODES[1], NodeId([4; 32])];
    read.move_to(PollQuorums {
        read: ReplicaSet::new(&new, Consistency::Consistent),
        others: Vec::new(),
    });
    read.next_page();
    assert_eq!(
        read.step(Event::Listed(vec![None])),
        [Effect::Read(NODES[..2].to_vec(), vec![key()])]
    );
}
