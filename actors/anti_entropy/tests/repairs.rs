//! Tests of repairs between two or three replicas, over links that lose no messages.

use super::replica::{Row, key, partitions, put, shard};
use super::world::{World, limits};
use crate::{AntiEntropyLimits, ShardTask};
use troupe_base::ids::{SortKey, WriterId};
use troupe_causality::{Context, Dot, Item, Value};
use troupe_shard::{ItemState, States};
use troupe_test_fakes::effort::tried;

/// Two nodes with production limits, except for the comparison interval.
fn two_nodes() -> World {
    World::new(
        1,
        2,
        AntiEntropyLimits {
            interval_ms: 1_000,
            ..AntiEntropyLimits::default()
        },
    )
}

fn check_equal(world: &World) {
    let first = world.nodes[0].replica.live();
    assert!(
        world.nodes.iter().all(|node| node.replica.live() == first),
        "{}",
        world.history()
    );
}

#[test]
fn a_replica_that_missed_writes_gets_them_and_gives_its_own() {
    let mut world = two_nodes();
    let partitions = partitions(20);
    for (number, partition) in partitions.iter().enumerate() {
        put(&mut world.nodes[number % 2].replica, partition, "here");
        put(&mut world.nodes[0].replica, partition, "more");
    }
    world.pass(3_000);
    assert_eq!(world.nodes[1].replica.live().len(), 40);
    check_equal(&world);
}

#[test]
fn no_repair_is_based_on_a_scan_that_is_out_of_order() {
    let mut world = two_nodes();
    let partition = &partitions(1)[0];
    put(&mut world.nodes[0].replica, partition, "a");
    put(&mut world.nodes[0].replica, partition, "b");
    world.pass(3_000);

    // The faulty replica neither responds with a listing nor compares its rows with one.
    world.nodes[0].replica.is_scan_reversed = true;
    put(&mut world.nodes[0].replica, partition, "c");
    world.pass(10_000);
    let items = |world: &World| [0, 1].map(|node| world.nodes[node].replica.live().len());
    assert_eq!(items(&world), [3, 2]);

    world.nodes[0].replica.is_scan_reversed = false;
    world.pass(60_000);
    assert_eq!(items(&world), [3, 3]);
}

#[test]
fn a_large_partition_is_narrowed_down_to_the_item_that_differs() {
    let mut world = two_nodes();
    let partition = &partitions(1)[0];
    for number in 0..3_000 {
        let name = format!("item {number:05}");
        let (_, _, state) = world.nodes[0].replica.write(
            partition,
            &name,
            &Context::empty(),
            Value::Bytes(vec![7; 100].into()),
        );
        let clock = world.nodes[0].replica.clock.advertised();
        world.nodes[1]
            .replica
            .merge(&States::new(clock, vec![state]));
    }
    for node in &mut world.nodes {
        while node.replica.commit(0).is_some() {}
    }
    world.pass(3_000);
    put(&mut world.nodes[1].replica, partition, "item 01234");
    let before = world.bytes;
    world.pass(3_000);
    check_equal(&world);
    let bytes = world.bytes - before;
    assert!(bytes < 20_000, "{bytes} bytes for one of 3,000 items");
}

#[test]
fn an_item_that_one_replica_knows_to_be_dead_dies_at_the_other() {
    let mut world = two_nodes();
    let partition = &partitions(1)[0];
    put(&mut world.nodes[0].replica, partition, "a");
    world.pass(3_000);
    let key = key(partition, "a");
    assert!(world.nodes[1].replica.live().contains_key(&key));
    let token = world.nodes[1].replica.disk.rows[&key].item.token_context();
    world.nodes[1]
        .replica
        .write(partition, "a", &token, Value::Tombstone);
    world.pass(10_000);
    for node in 0..2 {
        world.collect_tombstones(node);
    }
    world.pass(10_000);
    for node in &world.nodes {
        assert!(
            node.replica.disk.rows.is_empty(),
            "{:?}\n{}",
            node.replica.live(),
            world.history()
        );
    }
}

/// One replica knows more about the absent third than the other does, and passes that on with the
/// deletion. The first can confirm it in place of the third. A tombstone that neither clock covers
/// has to wait.
#[test]
fn tombstones_are_collected_while_a_replica_is_away() {
    for seed in 0..tried(30, 4) {
        let mut world = World::new(seed, 3, limits());
        let partition = &partitions(1)[0];
        for item in 0..20 {
            put(
                &mut world.nodes[item % 3].replica,
                partition,
                &format!("item {item}"),
            );
            world.pass(200);
        }
        world.crash(2, None, u64::MAX / 2);
        world.pass(3_000);
        for (key, row) in world.nodes[0].replica.disk.rows.clone() {
            world.nodes[0].replica.write(
                partition,
                key.sort_key.as_str(),
                &row.item.token_context(),
                Value::Tombstone,
            );
        }
        for node in [0, 1, 0, 1, 0, 1] {
            world.pass(5_000);
            world.collect_tombstones(node);
        }
        world.pass(1_000);
        let mut known = world.nodes[0].replica.clock.advertised();
        known.join(&world.nodes[1].replica.clock.advertised());
        for node in &world.nodes[..2] {
            let is_left = |row: &&Row| row.item.is_known_to(&known);
            let left: Vec<_> = node.replica.disk.rows.values().filter(is_left).collect();
            assert!(
                left.is_empty(),
                "seed {seed}: {left:?}\n{}",
                world.history()
            );
        }
    }
}

/// One replica holds two values of a writer id, the other knows that the first of them is dead:
/// their contexts are equal.
#[test]
fn equal_contexts_are_not_taken_for_equal_values() {
    let mut world = two_nodes();
    let partition = &partitions(1)[0];
    let ended = WriterId(99);
    let value = || Value::Bytes(b"v".as_slice().into());
    let mut item = Item::empty();
    for time in [2, 3] {
        item.write(
            Dot {
                writer: ended,
                time,
            },
            &Context::empty(),
            value(),
        );
    }
    let state = |item: &Item<'_>| {
        let partition = partition.clone();
        let sort_key = SortKey::new("a").unwrap();
        States {
            items: ItemState::new(partition, sort_key, item.encode().into())
                .into_iter()
                .collect(),
            ..States::default()
        }
    };
    world.nodes[0].replica.merge(&state(&item));
    let mut later = Item::empty();
    later.write(
        Dot {
            writer: ended,
            time: 3,
        },
        &Context::from_ascending(vec![(ended, 2)]).unwrap(),
        value(),
    );
    world.nodes[1].replica.merge(&state(&later));
    world.pass(5_000);
    assert_eq!(world.nodes[0].replica.live(), world.nodes[1].replica.live());
}

#[test]
fn replicas_that_agree_exchange_a_few_bytes_for_each_comparison() {
    let mut world = two_nodes();
    let partition = &partitions(1)[0];
    put(&mut world.nodes[0].replica, partition, "a");
    world.pass(5_000);
    let before = world.bytes;
    world.pass(10_000);
    // Each of the two asks once a second.
    let comparisons = 20;
    let bytes = (world.bytes - before) / comparisons;
    assert!(bytes <= 80, "{bytes} bytes");
}

#[test]
fn replicas_become_equal_with_small_limits_too() {
    for seed in 0..tried(20, 3) {
        let mut world = World::new(seed, 3, limits());
        for (number, partition) in partitions(6).iter().enumerate() {
            for item in 0..number * 2 {
                put(
                    &mut world.nodes[item % 3].replica,
                    partition,
                    &format!("item {item}"),
                );
            }
        }
        world.pass(20_000);
        assert_eq!(
            world.nodes[0].replica.live().len(),
            30,
            "{}",
            world.history()
        );
        check_equal(&world);
    }
}

#[test]
fn replicas_that_one_version_swaps_and_the_next_one_swaps_back_do_not_wait_for_each_other() {
    let mut world = World::new(1, 4, limits());
    let mut change = |version: u64, nodes: [usize; 3]| {
        world.versions.push((version, nodes.into()));
        world.lay_out();
    };
    change(2, [0, 1, 3]);
    change(3, [0, 1, 2]);
    world.acked = 3;
    world.lay_out();
    world.pass(5_000);
    for node in 0..3 {
        assert_eq!(
            world.nodes[node].core.task(shard()),
            ShardTask::Maintain(3),
            "node {node}\n{}",
            world.history()
        );
    }
}

/// Regression: a disk was full for hours, and its peers kept resending the same repairs.
#[test]
fn a_full_replica_is_sent_little_until_it_has_space() {
    let mut world = two_nodes();
    for partition in &partitions(200) {
        let value = Value::Bytes(vec![7; 1_000].into());
        world.nodes[0]
            .replica
            .write(partition, "large", &Context::empty(), value);
    }
    world.nodes[1].is_full = true;
    let before = world.bytes;
    world.pass(300_000);
    let bytes = world.bytes - before;
    // The 200 values are sent once. After that, a single value occasionally probes for free space.
    assert!(bytes < 3 * 220_000, "{bytes} bytes in five minutes");
    assert!(world.nodes[1].replica.live().is_empty());
    world.nodes[1].is_full = false;
    world.pass(40_000);
    check_equal(&world);
}

/// Moving shards to another node is how an operator relieves a full disk.
#[test]
fn shards_leave_a_full_replica_although_it_lacks_items() {
    let mut world = World::new(
        1,
        3,
        AntiEntropyLimits {
            interval_ms: 1_000,
            ..AntiEntropyLimits::default()
        },
    );
    world.versions = vec![(1, [0, 1].into())];
    world.lay_out();
    let partitions = partitions(3);
    put(
        &mut world.nodes[1].replica,
        &partitions[0],
        "only the full one has it",
    );
    world.nodes[1].is_full = true;
    put(
        &mut world.nodes[0].replica,
        &partitions[1],
        "the full one lacks it",
    );
    while world.nodes[1].replica.commit(0).is_some() {}
    world.versions.push((2, [0, 2].into()));
    world.acked = 2;
    world.lay_out();
    world.pass(60_000);
    assert_eq!(
        world.nodes[2].core.task(shard()),
        ShardTask::Maintain(2),
        "{}",
        world.history()
    );
    for node in [0, 2] {
        assert_eq!(
            world.nodes[node].replica.live().len(),
            2,
            "node {node}\n{}",
            world.history()
        );
    }
}

#[test]
fn a_full_replica_does_not_claim_items_that_it_refused() {
    let mut world = two_nodes();
    world.nodes[1].is_full = true;
    put(&mut world.nodes[0].replica, &partitions(1)[0], "a");
    world.pass(10_000);
    world.nodes[1].is_full = false;
    world.pass(60_000);
    for node in &world.nodes {
        assert_eq!(node.replica.live().len(), 1);
    }
}
