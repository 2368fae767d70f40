use super::model::{Replica, joined, live, replicas};
use crate::item_read::core::{Effect, Event, ItemRead, ReplicaItem};
use proptest::prelude::*;
use troupe_base::ids::{NodeId, WriterId};
use troupe_causality::{Context, Dot, Item, Value};
use troupe_control::layout::{Consistency, ReplicaSet};

fn node(number: u8) -> NodeId {
    NodeId([number; 32])
}

/// An item that was written at times up to `time`, each time with the token of the time before.
fn written(time: u64) -> Item<'static> {
    let mut item = Item::empty();
    for time in 1..=time {
        let context = item.token_context();
        item.write(
            Dot {
                writer: WriterId(1),
                time,
            },
            &context,
            Value::Bytes(vec![time as u8].into()),
        );
    }
    item
}

fn state(time: u64) -> ReplicaItem {
    ReplicaItem {
        item: written(time),
        clock: Context::empty(),
    }
}

fn set(nodes: &[u8]) -> ReplicaSet {
    let nodes: Vec<NodeId> = nodes.iter().copied().map(node).collect();
    ReplicaSet::new(&nodes, Consistency::Consistent)
}

fn started() -> (ItemRead, Vec<Effect>) {
    ItemRead::start(
        vec![node(1), node(2), node(3)],
        &set(&[1, 2, 3]),
        Vec::new(),
    )
}

/// The effects of a read at three replicas: those of the start, then those of each event.
fn check(events: Vec<Event>, expected: &[&[Effect]]) {
    let (mut read, first) = started();
    let effects: Vec<_> = std::iter::once(first)
        .chain(events.into_iter().map(|event| read.step(event)))
        .collect();
    assert_eq!(effects, expected);
}

const START: fn() -> [Effect; 3] = || {
    [
        Effect::AskState(node(1)),
        Effect::AskHash(node(2)),
        Effect::Hedge,
    ]
};

/// A poll trusts the later states of a replica for which `is_answer_of` is true. That must exclude
/// a replica that was behind, or a late signal from that replica could confirm an older state.
#[test]
fn a_replica_that_was_behind_has_not_returned_the_answer() {
    let (mut read, _) = started();
    assert!(!read.is_answer_of(node(1)));
    read.step(Event::State(node(1), state(1)));
    read.step(Event::State(node(2), state(2)));
    assert_eq!(
        read.step(Event::Repaired(node(1), true)),
        [Effect::Answer(written(2))]
    );
    assert_eq!(
        [1, 2, 3].map(|number| read.is_answer_of(node(number))),
        [false, true, false]
    );
}

#[test]
fn equal_replicas_answer_with_one_state_and_one_hash() {
    check(
        vec![
            Event::State(node(1), state(1)),
            Event::Hash(node(2), written(1).state_hash()),
        ],
        &[&START(), &[], &[Effect::Answer(written(1))]],
    );
    check(
        vec![
            Event::Hash(node(2), written(1).state_hash()),
            Event::State(node(1), state(1)),
        ],
        &[&START(), &[], &[Effect::Answer(written(1))]],
    );
}

#[test]
fn a_newer_state_is_fetched_merged_and_repaired_before_the_answer() {
    check(
        vec![
            Event::State(node(1), state(1)),
            Event::Hash(node(2), written(2).state_hash()),
            Event::State(node(2), state(2)),
            Event::Repaired(node(1), true),
        ],
        &[
            &START(),
            &[],
            &[Effect::AskState(node(2))],
            &[Effect::Repair(vec![node(1)], written(2))],
            &[Effect::Answer(written(2))],
        ],
    );
}

/// Regression: a replica that crashed after sending its hash caused a 503, and one that hung also
/// cost the whole timeout, although the third replica could have taken the repair.
#[test]
fn a_replica_that_is_slow_to_store_a_repair_is_replaced_by_another() {
    let until_the_repair = || {
        let (mut read, _) = started();
        read.step(Event::State(node(1), state(1)));
        read.step(Event::Hash(node(2), written(2).state_hash()));
        let effects = read.step(Event::State(node(2), state(2)));
        assert_eq!(effects, [Effect::Repair(vec![node(1)], written(2))]);
        read
    };
    let at_the_third = [Effect::Repair(vec![node(3)], written(2))];
    for sign in [Event::Repaired(node(1), false), Event::Late] {
        let mut read = until_the_repair();
        assert_eq!(read.step(sign.clone()), at_the_third, "{sign:?}");
        assert_eq!(read.step(Event::Late), [], "one stands in at a time");
        assert_eq!(
            read.step(Event::Repaired(node(3), true)),
            [Effect::Answer(written(2))],
            "{sign:?}"
        );
    }
    let mut read = until_the_repair();
    assert_eq!(read.step(Event::Repaired(node(1), false)), at_the_third);
    assert_eq!(
        read.step(Event::Repaired(node(3), false)),
        [Effect::Unavailable],
        "too few hold it"
    );
}

/// Node 1 holds an unacknowledged write, and a read has copied it to node 2. The next layout
/// version has nodes 2, 4 and 5, which synced earlier. A read by that version must not return an
/// older state.
fn read_while_the_layout_changes() -> (ItemRead, Vec<Effect>) {
    let next = vec![set(&[2, 4, 5])];
    let (mut read, _) = ItemRead::start(vec![node(1), node(2), node(3)], &set(&[1, 2, 3]), next);
    read.step(Event::State(node(1), state(1)));
    let effects = read.step(Event::Hash(node(2), written(1).state_hash()));
    (read, effects)
}

#[test]
fn a_state_read_during_a_layout_change_is_on_a_quorum_of_the_next_version() {
    let (mut read, effects) = read_while_the_layout_changes();
    assert_eq!(
        effects,
        [Effect::Repair(vec![node(4), node(5)], written(1))]
    );
    assert_eq!(read.step(Event::Repaired(node(4), false)), []);
    assert_eq!(
        read.step(Event::Repaired(node(5), true)),
        [Effect::Answer(written(1))]
    );
    let (mut read, _) = read_while_the_layout_changes();
    assert_eq!(read.step(Event::Repaired(node(4), false)), []);
    assert_eq!(
        read.step(Event::Repaired(node(5), false)),
        [Effect::Unavailable]
    );
}

#[test]
fn a_repair_is_not_waited_for_where_a_quorum_holds_the_answer() {
    check(
        vec![
            Event::Hash(node(2), written(2).state_hash()),
            Event::Late,
            Event::Hash(node(3), written(2).state_hash()),
            Event::State(node(2), state(2)),
        ],
        &[
            &START(),
            &[],
            &[Effect::AskHash(node(3))],
            // There is no state yet, and two hashes show that one exists.
            &[Effect::AskState(node(2))],
            &[Effect::Answer(written(2))],
        ],
    );
    check(
        vec![
            Event::State(node(1), state(1)),
            Event::Late,
            Event::Hash(node(3), written(2).state_hash()),
            Event::Hash(node(2), written(2).state_hash()),
            Event::State(node(3), state(2)),
        ],
        &[
            &START(),
            &[],
            &[Effect::AskHash(node(3))],
            &[Effect::AskState(node(3))],
            &[Effect::AskState(node(2))],
            &[Effect::Repair(vec![node(1)], written(2))],
        ],
    );
}

#[test]
fn a_replica_without_an_answer_or_a_vote_is_replaced() {
    check(
        vec![
            Event::Failed(node(1)),
            Event::Hash(node(2), written(1).state_hash()),
            Event::Hash(node(3), written(1).state_hash()),
            Event::State(node(2), state(1)),
        ],
        &[
            &START(),
            &[Effect::AskHash(node(3))],
            &[],
            &[Effect::AskState(node(2))],
            &[Effect::Answer(written(1))],
        ],
    );
}

#[test]
fn too_few_replicas_are_no_answer() {
    check(
        vec![Event::Failed(node(1)), Event::Failed(node(2))],
        &[
            &START(),
            &[Effect::AskHash(node(3))],
            &[Effect::Unavailable],
        ],
    );
    let (_, effects) = ItemRead::start(vec![node(1)], &set(&[1, 2, 3]), Vec::new());
    assert_eq!(effects, [Effect::AskState(node(1)), Effect::Unavailable]);
}

#[test]
fn one_replica_is_enough_in_a_mode_in_which_reads_may_miss_writes() {
    let degraded = ReplicaSet::new(&[node(1), node(2), node(3)], Consistency::Degraded);
    let (mut read, effects) = ItemRead::start(vec![node(1), node(2)], &degraded, Vec::new());
    assert_eq!(effects, [Effect::AskState(node(1)), Effect::Hedge]);
    assert_eq!(
        read.step(Event::State(node(1), state(1))),
        [Effect::Answer(written(1))]
    );
}

/// With two replicas a read needs one and a write both. The other replica may be read next, so it
/// must hold the result.
#[test]
fn both_of_two_reachable_replicas_hold_the_result_of_a_read() {
    let both = [
        Effect::AskState(node(1)),
        Effect::AskHash(node(2)),
        Effect::Hedge,
    ];
    let begin = |candidates| ItemRead::start(candidates, &set(&[1, 2]), Vec::new());
    let (mut read, effects) = begin(vec![node(1), node(2)]);
    assert_eq!(effects, both);
    assert_eq!(read.step(Event::State(node(1), state(2))), []);
    assert_eq!(
        read.step(Event::Hash(node(2), written(1).state_hash())),
        [Effect::AskState(node(2))]
    );
    let repair = [Effect::Repair(vec![node(2)], written(2))];
    assert_eq!(read.step(Event::State(node(2), state(1))), repair);
    let mut refused = read.clone();
    assert_eq!(
        read.step(Event::Repaired(node(2), true)),
        [Effect::Answer(written(2))]
    );
    // It holds every write that was acknowledged all the same.
    assert_eq!(
        refused.step(Event::Repaired(node(2), false)),
        [Effect::Answer(written(2))]
    );

    let (mut read, _) = begin(vec![node(1), node(2)]);
    assert_eq!(read.step(Event::State(node(1), state(2))), []);
    assert_eq!(
        read.step(Event::Failed(node(2))),
        [Effect::Answer(written(2))],
        "it ended meanwhile"
    );
    let (mut read, effects) = begin(vec![node(2)]);
    assert_eq!(
        effects,
        [Effect::AskState(node(2)), Effect::Hedge],
        "node 1 cannot be reached"
    );
    assert_eq!(
        read.step(Event::State(node(2), state(1))),
        [Effect::Answer(written(1))]
    );
    assert_eq!(begin(Vec::new()).1, [Effect::Unavailable]);
}

/// Of four replicas two are enough for a read, and any three meet them.
#[test]
fn a_read_succeeds_with_two_of_four_replicas() {
    let all = vec![node(1), node(2), node(3), node(4)];
    let (mut read, effects) = ItemRead::start(all, &set(&[1, 2, 3, 4]), Vec::new());
    assert_eq!(
        effects.len(),
        4,
        "a state, two hashes, and a look at the time"
    );
    assert_eq!(
        read.step(Event::Failed(node(2))),
        [Effect::AskHash(node(4))]
    );
    assert_eq!(read.step(Event::Failed(node(3))), []);
    assert_eq!(read.step(Event::State(node(1), state(1))), []);
    let mut alone = read.clone();
    assert_eq!(
        read.step(Event::Hash(node(4), written(1).state_hash())),
        [Effect::Answer(written(1))]
    );
    assert_eq!(alone.step(Event::Failed(node(4))), [Effect::Unavailable]);
}

#[test]
fn an_item_that_nobody_holds_is_answered_as_empty() {
    let (mut read, _) = started();
    read.step(Event::State(
        node(1),
        ReplicaItem {
            item: Item::empty(),
            clock: Context::empty(),
        },
    ));
    assert_eq!(
        read.step(Event::Hash(node(2), 0)),
        [Effect::Answer(Item::empty())]
    );
}

/// Runs a read of `key` to its end, the events in the order that `picks` chooses.
fn run(
    replicas: &[Replica],
    key: &str,
    quorum: usize,
    picks: &[usize],
    lost: usize,
) -> (Option<Item<'static>>, usize) {
    let nodes: Vec<NodeId> = (0..replicas.len()).map(|at| node(at as u8)).collect();
    let set = ReplicaSet {
        read_quorum: quorum,
        repair_quorum: quorum,
        ..set(&[])
    };
    let replica = |asked: &NodeId| &replicas[usize::from(asked.0[0])];
    let (mut read, mut effects) = ItemRead::start(nodes, &set, Vec::new());
    let mut pending = Vec::new();
    let mut lost = lost;
    let mut repaired = 0;
    for pick in picks.iter().cycle() {
        for effect in effects {
            match effect {
                Effect::AskState(node) | Effect::AskHash(node) if lost > 0 => {
                    lost -= 1;
                    pending.push(Event::Failed(node));
                }
                Effect::AskState(node) => {
                    pending.push(Event::State(node, replica(&node).state(key)));
                }
                Effect::AskHash(node) => {
                    pending.push(Event::Hash(
                        node,
                        replica(&node).state(key).item.state_hash(),
                    ));
                }
                Effect::Hedge => pending.push(Event::Late),
                Effect::Repair(replicas, _) => {
                    repaired += 1;
                    pending.extend(replicas.into_iter().map(|node| Event::Repaired(node, true)));
                }
                Effect::RepairLater(..) => {}
                Effect::Answer(item) => return (Some(item), repaired),
                Effect::Unavailable => return (None, repaired),
            }
        }
        assert!(!pending.is_empty(), "the read waits for nothing");
        let event = pending.swap_remove(pick % pending.len());
        effects = read.step(event);
    }
    unreachable!("the picks repeat")
}

proptest! {
    #[test]
    fn a_read_of_all_replicas_returns_their_join(
        replicas in replicas(),
        key in "[a-d]{1,2}",
        picks in proptest::collection::vec(0..9_usize, 1..9),
    ) {
        let (item, _) = run(&replicas, &key, replicas.len(), &picks, 0);
        let expected = joined(&replicas).get(&key).map_or_default(live);
        prop_assert_eq!(item.as_ref().map(live), Some(expected));
    }

    #[test]
    fn a_read_returns_what_every_quorum_holds_whichever_replica_fails(
        replicas in replicas(),
        key in "[a-d]{1,2}",
        picks in proptest::collection::vec(0..9_usize, 1..9),
    ) {
        prop_assume!(replicas.len() == 3);
        // The state that a majority was repaired to is as durable as an acknowledged write.
        let (all, _) = run(&replicas, &key, 3, &picks, 0);
        let item = all.unwrap();
        for at in 0..3 {
            let mut repaired = replicas.clone();
            for other in (0..3).filter(|other| *other != at) {
                repaired[other].items.insert(key.clone(), item.clone());
            }
            let (shown, _) = run(&repaired, &key, 2, &picks, 1);
            prop_assert_eq!(shown.as_ref().map(live), Some(live(&item)));
        }
    }
}

#[test]
fn a_value_that_the_clock_of_the_second_replica_covers_is_not_returned() {
    let stale = Replica {
        items: [("a".to_owned(), written(1))].into(),
        ..Replica::default()
    };
    let mut newer = Replica::default();
    newer.clock.raise(WriterId(1), 1);
    let replicas = [stale, newer];
    assert_eq!(live(&run(&replicas, "a", 2, &[0], 0).0.unwrap()), []);
}

#[test]
fn only_one_replica_is_added_for_lateness_and_the_readers_are_those_that_the_answer_includes() {
    let (mut read, _) = ItemRead::start((1..=4).map(node).collect(), &set(&[1, 2, 3]), Vec::new());
    assert_eq!(
        [read.step(Event::Late), read.step(Event::Late)],
        [vec![Effect::AskHash(node(3))], vec![]]
    );
    read.step(Event::State(node(1), state(1)));
    assert_eq!(
        read.step(Event::Hash(node(3), written(1).state_hash())),
        [Effect::Answer(written(1))]
    );
    assert_eq!(read.readers(), [node(1), node(3)]);
}

#[test]
fn a_state_that_the_next_version_holds_already_is_answered_without_a_repair() {
    let (mut read, _) = ItemRead::start(
        vec![node(1), node(2)],
        &set(&[1, 2, 3]),
        vec![set(&[1, 2, 4])],
    );
    read.step(Event::State(node(1), state(1)));
    assert_eq!(
        read.step(Event::Hash(node(2), written(1).state_hash())),
        [Effect::Answer(written(1))]
    );
}
