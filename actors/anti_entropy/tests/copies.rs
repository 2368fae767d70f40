//! Tests of repairs that copy a shard to an empty replica.

use super::replica::{Disk, key, partitions, put, shard};
use super::world::{World, limits};
use crate::event::Event;
use crate::{
    AntiEntropyLimits, AntiEntropyRequest, AntiEntropyResponse, LocalReplica, Rate, ResponseLimits,
    Span, respond,
};
use std::sync::LazyLock;
use troupe_base::ids::Partition;
use troupe_base::limits::ANTI_ENTROPY_PAGES_IN_FLIGHT;
use troupe_causality::Value;
use troupe_shard::Transition;

const ITEMS: usize = 200;
const PAGE: usize = 10;

static PARTITIONS: LazyLock<Vec<Partition>> = LazyLock::new(|| partitions(20));

/// Three equal replicas, of which the last has just lost its disk.
fn emptied(seed: u64) -> World {
    let answers = ResponseLimits {
        response_rows: PAGE,
        ..ResponseLimits::default()
    };
    let mut world = World::new(
        seed,
        3,
        AntiEntropyLimits {
            answers,
            ask_ms: 5_000,
            ..limits()
        },
    );
    for item in 0..ITEMS {
        put(
            &mut world.nodes[0].replica,
            &PARTITIONS[item % PARTITIONS.len()],
            &format!("item {item}"),
        );
    }
    until(&mut world, |world| {
        world
            .nodes
            .iter()
            .all(|node| node.replica.disk.rows.len() == ITEMS)
    });
    world.pass(3_000);
    for node in &mut world.nodes {
        node.copied = 0;
        node.merged = 0;
    }
    world.crash(2, Some(Disk::default()), 0);
    world
}

fn until(world: &mut World, is_so: impl Fn(&World) -> bool) {
    for _ in 0..10_000 {
        if is_so(world) {
            return;
        }
        world.pass(5);
    }
    panic!("it does not happen\n{}", world.history());
}

fn until_complete(world: &mut World) {
    until(world, |world| !world.is_any_recovering());
    assert_eq!(world.nodes[2].replica.live(), world.nodes[0].replica.live());
}

fn until_it_has(world: &mut World, items: usize) {
    until(world, |world| {
        world.nodes[2].replica.disk.rows.len() >= items
    });
}

#[test]
fn an_emptied_replica_receives_each_item_once_and_from_one_source() {
    let mut world = emptied(1);
    until_complete(&mut world);
    let mut copied = [world.nodes[0].copied, world.nodes[1].copied];
    copied.sort_unstable();
    assert_eq!((copied, world.nodes[2].merged), ([0, ITEMS], ITEMS));
}

#[test]
fn the_next_page_is_fetched_while_one_is_stored_and_no_more() {
    let mut world = emptied(1);
    let mut most = 0;
    while world.is_any_recovering() {
        world.pass(5);
        most = most.max(world.nodes[2].merges.len());
    }
    assert_eq!(most, ANTI_ENTROPY_PAGES_IN_FLIGHT);
}

/// Clients' writes reach every segment of a large store long before its turn.
#[test]
fn segments_that_clients_have_written_to_are_still_copied() {
    let mut world = emptied(1);
    for partition in &*PARTITIONS {
        put(&mut world.nodes[2].replica, partition, "written meanwhile");
    }
    until_complete(&mut world);
    assert_eq!(world.nodes[0].copied + world.nodes[1].copied, ITEMS);
    assert_eq!(
        world.nodes[0].replica.live().len(),
        ITEMS + PARTITIONS.len()
    );
}

/// Elsewhere, a rebuild that begins anew after each restart never ends.
#[test]
fn a_fill_resumes_after_restarts_of_the_receiver_and_of_both_sources() {
    for seed in 0..4 {
        let mut world = emptied(seed);
        for (items, nodes) in [(40, [2].as_slice()), (80, &[0, 1]), (150, &[2])] {
            until_it_has(&mut world, items);
            nodes.iter().for_each(|node| world.crash(*node, None, 0));
        }
        until_complete(&mut world);
        let merged = world.nodes[2].merged;
        let again_max = 3 * (ANTI_ENTROPY_PAGES_IN_FLIGHT + 1) * PAGE;
        assert!(merged <= ITEMS + again_max, "seed {seed}: {merged} states");
    }
}

#[test]
fn a_source_that_loses_its_disk_during_a_fill_does_not_make_the_replica_complete() {
    let mut world = emptied(1);
    until_it_has(&mut world, 50);
    let source = usize::from(world.nodes[1].copied > 0);
    world.crash(1 - source, None, 5_000);
    world.crash(source, Some(Disk::default()), 0);
    world.pass(4_000);
    assert!(world.status(2).is_recovering());
    until(&mut world, |world| {
        world
            .nodes
            .iter()
            .all(|node| node.replica.live().len() == ITEMS)
    });
}

#[test]
fn progress_counts_the_items_that_have_arrived_of_those_that_the_peers_hold() {
    let mut world = emptied(1);
    let fill = |world: &World| {
        world.nodes[2]
            .core
            .progress(world.now_ms, &world.nodes[2].replica)
            .fill
    };
    until_it_has(&mut world, 50);
    assert_eq!(
        (fill(&world).stored, fill(&world).items),
        (50, ITEMS as u64)
    );
    until_complete(&mut world);
    world.pass(100);
    assert_eq!(fill(&world).items, 0);
}

/// One replica has deleted an item and collected the tombstone, so its segment is empty. The other
/// missed all of that. The value is gone there after the first round that this replica finishes.
#[test]
fn a_copy_does_not_prove_that_the_source_has_what_the_empty_replica_knows() {
    let mut world = World::new(1, 2, limits());
    let partition = &PARTITIONS[0];
    put(&mut world.nodes[0].replica, partition, "a");
    world.pass(3_000);
    world.crash(1, None, 20_000);
    let token = world.nodes[0].replica.disk.rows[&key(partition, "a")]
        .item
        .token_context();
    world.nodes[0]
        .replica
        .write(partition, "a", &token, Value::Tombstone);
    world.pass(10_000);
    world.collect_tombstones(0);
    world.pass(100);
    assert!(world.nodes[0].replica.disk.rows.is_empty());
    // The rounds of the other replica must not come first.
    world.step(1, Event::Rate(Rate { bytes_per_s: 1 }));
    let repairs = |world: &World| {
        world.nodes[0]
            .core
            .progress(0, &world.nodes[0].replica)
            .repairs
    };
    let before = repairs(&world);
    until(&mut world, |world| repairs(world) > before);
    assert!(world.nodes[1].replica.live().is_empty());
}

/// A read waits for its turn on another thread, and the layout does not wait for it.
#[test]
fn a_read_that_runs_after_the_removal_of_its_shard_began_is_declined() {
    let mut world = World::new(1, 1, limits());
    let replica = &mut world.nodes[0].replica;
    let key = put(replica, &PARTITIONS[0], "a");
    let questions = [
        AntiEntropyRequest::Fetch(shard(), vec![key]),
        AntiEntropyRequest::List(shard(), vec![Span::segment(0)]),
    ];
    let declined = |replica: &dyn LocalReplica| {
        questions.each_ref().map(|question| {
            respond(replica, question, limits().answers) == AntiEntropyResponse::Declined
        })
    };
    assert_eq!(declined(replica), [false; 2]);
    replica.sync_state.apply(Transition::Dropped);
    assert_eq!(declined(replica), [true; 2]);
}
