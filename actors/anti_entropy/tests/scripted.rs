//! Tests of one anti-entropy core against a scripted peer: which requests the core sends and when,
//! and which digest comparisons it counts. The tests compare its effects as text.

use super::replica::{TestReplica, partitions, put, shard};
use super::world::{id, limits};
use crate::core::AntiEntropyCore;
use crate::event::*;
use crate::*;
use serde_bytes::ByteBuf;
use std::collections::VecDeque;
use std::fmt::Debug;
use troupe_base::ids::{NodeId, ShardIndex, WriterId};
use troupe_base::limits::ANTI_ENTROPY_PUSHES_MAX;
use troupe_causality::Context;
use troupe_shard::{ItemState, Proposal, Register, States, Transition};
use troupe_store::idempotency::{IdempotencySpan, TransactionId};

const START: RepairStart = RepairStart { boot: 0, moment: 0 };
const THEIRS: WriterId = WriterId(2);
/// How long [`Scene::wait`] waits at most.
const NEVER: u64 = 3_000;

/// Node 0, and the replica of its peer, node 1.
struct Scene {
    core: AntiEntropyCore,
    own: TestReplica,
    peer: TestReplica,
    shards: Vec<ShardIndex>,
    now_ms: u64,
    asks: VecDeque<(AskId, AntiEntropyRequest)>,
    merges: VecDeque<(MergeId, States)>,
    reply: Option<AntiEntropyResponse>,
}

fn variant(value: &impl Debug) -> String {
    format!("{value:?}")
        .chars()
        .take_while(char::is_ascii_alphabetic)
        .collect()
}

fn add(replica: &mut TestReplica, keys: &[&str]) {
    let partition = partitions(1).remove(0);
    keys.iter()
        .for_each(|key| _ = put(replica, &partition, key));
}

impl Scene {
    fn of(shards: usize, limits: AntiEntropyLimits, versions: &[&[usize]]) -> Scene {
        let others = ShardIndex::all().filter(|other| *other > shard());
        let shards = std::iter::once(shard())
            .chain(others)
            .take(shards)
            .collect();
        let core = AntiEntropyCore::new(id(0), 0, limits, []);
        let own = TestReplica::new(1);
        let peer = TestReplica::new(2);
        let (asks, merges, reply) = Default::default();
        let mut scene = Scene {
            core,
            own,
            peer,
            shards,
            now_ms: 10_000,
            asks,
            merges,
            reply,
        };
        scene.lay_out(versions, 1);
        scene.step(Event::Link {
            peer: id(1),
            is_up: true,
        });
        scene
    }

    fn new() -> Scene {
        Scene::of(1, limits(), &[&[0, 1]])
    }

    /// Both replicas have an item that the other lacks, and the round has asked for the peer's
    /// segments.
    fn in_a_repair() -> Scene {
        let mut scene = Scene::new();
        add(&mut scene.own, &["a"]);
        add(&mut scene.peer, &["b"]);
        assert_eq!(scene.compare_twice(), "Segments");
        scene
    }

    fn recovering() -> Scene {
        let mut scene = Scene::new();
        scene.compare(|_| {});
        scene.own.sync_state.apply(Transition::DataLost);
        scene.step(Event::StatusChanged);
        scene
    }

    fn lay_out(&mut self, versions: &[&[usize]], acked: u64) -> String {
        let sets = (1..)
            .zip(versions)
            .map(|(number, nodes)| (number, nodes.iter().copied().map(id).collect()));
        let view = ShardView {
            sets: sets.collect(),
            ..ShardView::default()
        };
        let shards = self
            .shards
            .iter()
            .map(|shard| (*shard, view.clone()))
            .collect();
        self.step(Event::Layout(AntiEntropyView { shards, acked }))
    }

    fn step(&mut self, event: Event) -> String {
        let mut names = Vec::new();
        for effect in self.core.step(self.now_ms, event, &self.own) {
            names.push(match &effect {
                Effect::Ask { question, .. } | Effect::Read { question, .. } => variant(question),
                Effect::Reply { answer, .. } => variant(answer),
                Effect::Transition { transition, .. } => variant(transition),
                Effect::Merge { .. } | Effect::RepairStored { .. } | Effect::Remove { .. } => {
                    variant(&effect)
                }
            });
            match effect {
                Effect::Ask { ask, question, .. } => self.asks.push_back((ask, question)),
                Effect::Merge { merge, states, .. } => self.merges.push_back((merge, states)),
                Effect::Transition { transition, .. } => self.own.sync_state.apply(transition),
                Effect::Reply { answer, .. } => self.reply = Some(answer),
                Effect::Read { .. } | Effect::RepairStored { .. } | Effect::Remove { .. } => {}
            }
        }
        names.join(", ")
    }

    /// Ticks until there is an effect. Returns it after the milliseconds that have passed.
    fn wait(&mut self) -> String {
        for waited_ms in (0..NEVER).step_by(10) {
            let effects = self.step(Event::Tick);
            if !effects.is_empty() {
                return format!("{waited_ms} {effects}");
            }
            self.now_ms += 10;
        }
        "never".to_owned()
    }

    fn side(&self) -> ComparisonSide {
        let ShardSummary {
            writer,
            committed,
            learned,
            digest,
            in_progress,
            finished,
            ..
        } = self.peer.summary(shard()).unwrap();
        ComparisonSide {
            writer,
            committed,
            is_in_sync: true,
            digest,
            learned,
            in_progress,
            clock_digest: None,
            clock: Some(Context::empty()),
            finished,
            wants_register: false,
            register: Some(Box::default()),
            items: self.peer.items(shard()),
            idempotency_records_upto_ms: None,
            is_returning: false,
        }
    }

    /// Answers the oldest request.
    fn answer_with(&mut self, answer: Option<AntiEntropyResponse>, bytes: u64) -> String {
        let (ask, _) = self.asks.pop_front().unwrap();
        self.step(Event::Answered { ask, answer, bytes })
    }

    fn true_answer(&self) -> AntiEntropyResponse {
        match &self.asks[0].1 {
            AntiEntropyRequest::Compare(sides, expected) => {
                let count = sides.len()
                    + expected
                        .as_ref()
                        .map_or(0, |expected| expected.shards.len());
                AntiEntropyResponse::Compared(START, vec![Some(self.side()); count])
            }
            AntiEntropyRequest::Push(..) => AntiEntropyResponse::Pushed(THEIRS),
            question => respond(&self.peer, question, limits().answers),
        }
    }

    fn answer(&mut self) -> String {
        self.answer_with(Some(self.true_answer()), 0)
    }

    fn compared(&mut self, change: impl Fn(&mut ComparisonSide)) -> String {
        let AntiEntropyResponse::Compared(_, mut sides) = self.true_answer() else {
            panic!("no comparison")
        };
        sides.iter_mut().flatten().for_each(change);
        self.answer_with(Some(AntiEntropyResponse::Compared(START, sides)), 0)
    }

    fn compare(&mut self, change: impl Fn(&mut ComparisonSide)) -> String {
        assert!(self.wait().ends_with("Compare"));
        self.compared(change)
    }

    /// A round begins only if the replicas differ twice.
    fn compare_twice(&mut self) -> String {
        assert_eq!(self.compare(|_| {}), "");
        self.compare(|_| {})
    }

    fn merged(&mut self, result: MergeResult) -> String {
        let (merge, states) = self.merges.pop_front().unwrap();
        if result == MergeResult::Stored {
            self.own.merge(&states);
            while self.own.commit(0).is_some() {}
        }
        self.step(Event::Merged { merge, result })
    }

    fn asked(&mut self, from: NodeId, question: AntiEntropyRequest) -> String {
        self.step(Event::Asked {
            request: IncomingId(0),
            from,
            question,
        })
    }

    /// This node's sides in answer to a comparison of all shards.
    fn sides_for(&mut self, from: NodeId, theirs: &ComparisonSide) -> Vec<Option<ComparisonSide>> {
        self.asked(
            from,
            AntiEntropyRequest::Compare(
                self.shards
                    .iter()
                    .map(|shard| (*shard, theirs.clone()))
                    .collect(),
                None,
            ),
        );
        let Some(AntiEntropyResponse::Compared(_, sides)) = self.reply.take() else {
            panic!("no comparison")
        };
        sides
    }

    fn pushed(&mut self) -> String {
        self.asked(id(1), AntiEntropyRequest::Push(shard(), States::default()))
    }

    fn progress(&self) -> AntiEntropyProgress {
        self.core.progress(self.now_ms, &self.own)
    }

    /// Goes on from the request for segments to that for the items that differ.
    fn until_the_fetch(&mut self) {
        assert_eq!(
            [self.answer(), self.answer(), self.wait(), self.answer()],
            ["List", "", "60 Digests", "Fetch"]
        );
    }
}

#[test]
fn equal_replicas_are_idle_until_the_next_comparison_unless_an_operator_asks_for_one() {
    let mut scene = Scene::new();
    assert_eq!(
        (scene.wait().as_str(), scene.progress().never_compared),
        ("0 Compare", 1)
    );
    assert_eq!(
        scene.answer_with(Some(scene.true_answer()), 7),
        "RepairStored"
    );
    scene.now_ms += 10;
    scene.step(Event::Tick);
    assert_eq!(
        [10_999, 11_000, 11_001].map(|until_ms| scene.core.is_idle_until(until_ms)),
        [true, false, false]
    );
    let peers = [(
        id(1),
        PeerProgress {
            is_up: true,
            shards: 1,
            equal: 1,
            differing: 0,
        },
    )]
    .into();
    let expected = AntiEntropyProgress {
        now_ms: 10_010,
        comparisons: 1,
        bytes: 7,
        held: 1,
        ..Default::default()
    };
    assert_eq!(
        scene.progress(),
        AntiEntropyProgress {
            oldest_ms: 10,
            peers,
            ..expected
        }
    );
    for (what, next) in [
        (CompareNow::OutOfSync, "990 Compare"),
        (CompareNow::All, "0 Compare"),
    ] {
        scene.step(Event::CompareNow(what));
        assert_eq!([scene.wait(), scene.answer()], [next, "RepairStored"]);
    }
    scene.wait();
    let too_many = AntiEntropyResponse::Compared(START, vec![Some(scene.side()); 2]);
    assert_eq!(
        [scene.answer_with(Some(too_many), 0), scene.wait()],
        ["", "150 Compare"]
    );
}

#[test]
fn a_repair_fetches_and_pushes_what_still_differs_after_a_pause() {
    let mut scene = Scene::in_a_repair();
    assert_eq!(
        (scene.progress().running, scene.core.is_idle_until(0)),
        (1, false)
    );
    scene.until_the_fetch();
    assert_eq!(
        [scene.answer(), scene.merged(MergeResult::Stored)],
        ["Merge", "Push"]
    );
    assert_eq!(scene.answer(), "RepairStored, Finish");
    let AntiEntropyProgress {
        repairs,
        items,
        running,
        ..
    } = scene.progress();
    assert_eq!((repairs, items, running), (1, 2, 0));
}

#[test]
fn an_item_is_not_pushed_to_a_peer_that_has_overwritten_it_during_the_pause() {
    let mut scene = Scene::new();
    add(&mut scene.own, &["a"]);
    scene.peer.disk.rows = scene.own.disk.rows.clone();
    add(&mut scene.peer, &["a"]);
    assert_eq!(
        [scene.compare_twice(), scene.answer(), scene.answer()],
        ["Segments", "List", ""]
    );
    add(&mut scene.peer, &["a"]);
    assert_eq!(
        [scene.wait(), scene.answer(), scene.answer()],
        ["60 Digests", "Fetch", "Merge"]
    );
    assert_eq!(scene.merged(MergeResult::Stored), "RepairStored, Finish");
}

#[test]
fn a_repair_that_fails_hangs_or_is_restarted_is_counted_and_tried_again() {
    type End = fn(&mut Scene) -> String;
    let ends: [(End, &str); 4] = [
        (|scene| scene.answer_with(None, 0), "150 Compare"),
        (|_| String::new(), "1150 Compare"),
        (
            |scene| scene.step(Event::CompareNow(CompareNow::All)),
            "1150 Compare",
        ),
        (
            |scene| scene.step(Event::CompareNow(CompareNow::Restart)),
            "150 Compare",
        ),
    ];
    for (end, next) in ends {
        let mut scene = Scene::in_a_repair();
        assert_eq!([end(&mut scene), scene.wait()], ["", next]);
        let AntiEntropyProgress {
            failures,
            consecutive_failures,
            last_failure,
            ..
        } = scene.progress();
        let failure = RepairFailure {
            shard: shard(),
            peer: id(1),
            at_ms: scene.now_ms - 150,
        };
        assert_eq!(
            (failures, consecutive_failures, last_failure),
            (1, 1, Some(failure))
        );
    }
    let mut scene = Scene::in_a_repair();
    scene.lay_out(&[&[0, 2]], 1);
    assert_eq!(
        scene.progress().running,
        0,
        "the peer no longer holds the shard"
    );
}

#[test]
fn the_late_answer_of_an_earlier_repair_does_not_touch_the_next_one() {
    for is_failure in [false, true] {
        let mut scene = Scene::in_a_repair();
        let answer = (!is_failure).then_some(scene.true_answer());
        let (ask, _) = scene.asks.pop_front().unwrap();
        assert_eq!(scene.compare(|_| {}), "Segments");
        assert_eq!(
            [
                scene.step(Event::Answered {
                    ask,
                    answer,
                    bytes: 0
                }),
                scene.answer()
            ],
            ["", "List"]
        );
    }
}

#[test]
fn an_answer_with_no_rows_or_more_than_were_asked_for_ends_the_repair() {
    for (is_fetch, count) in [(false, 0), (false, 2), (true, 0), (true, 3)] {
        let mut scene = Scene::in_a_repair();
        if is_fetch {
            scene.until_the_fetch();
        } else {
            scene.answer();
        }
        let mut answer = scene.true_answer();
        match &mut answer {
            AntiEntropyResponse::Listed(_, parts) => parts.resize(count, parts[0].clone()),
            AntiEntropyResponse::Fetched { states, .. } => states.resize(count, None),
            other => panic!("{other:?}"),
        }
        assert_eq!(
            (
                scene.answer_with(Some(answer), 0).as_str(),
                scene.progress().failures
            ),
            ("", 1)
        );
    }
}

#[test]
fn requests_and_new_repairs_wait_until_the_rate_allows_them() {
    let limits = AntiEntropyLimits {
        rate: Rate { bytes_per_s: 1000 },
        running_max: 1,
        ..limits()
    };
    let mut scene = Scene::of(2, limits, &[&[0, 1]]);
    add(&mut scene.peer, &["b"]);
    assert_eq!(
        (scene.compare_twice().as_str(), scene.progress().waiting),
        ("Segments", 1)
    );
    assert_eq!(scene.answer_with(Some(scene.true_answer()), 200), "");
    assert_eq!(
        (scene.progress().throttled_ms, scene.wait().as_str()),
        (200, "200 Copy")
    );
    assert_eq!(
        (
            scene.answer_with(None, 100).as_str(),
            scene.progress().running
        ),
        ("", 0)
    );
    assert_eq!(scene.wait(), "100 Segments");
}

#[test]
fn a_paused_repair_lends_its_slot_to_another_and_goes_on_when_that_is_free() {
    let mut scene = Scene::of(
        2,
        AntiEntropyLimits {
            repairs_max: 1,
            ..limits()
        },
        &[&[0, 1]],
    );
    add(&mut scene.own, &["a"]);
    add(&mut scene.peer, &["b"]);
    assert_eq!(
        [scene.compare_twice(), scene.answer(), scene.answer()],
        ["Segments", "List", "Segments"]
    );
    scene.now_ms += 100;
    assert_eq!(
        [
            scene.step(Event::Tick),
            scene.answer_with(None, 0),
            scene.wait()
        ],
        ["", "", "0 Digests"]
    );
}

#[test]
fn a_copy_asks_for_one_page_ahead_and_compares_again_when_all_are_stored() {
    let mut scene = Scene::new();
    add(&mut scene.peer, &["a", "b", "c"]);
    assert_eq!(
        [scene.compare_twice(), scene.answer()],
        ["Segments", "Copy"]
    );
    let answer_one_item = |scene: &mut Scene| {
        let answers = ResponseLimits {
            states_bytes: 1,
            ..limits().answers
        };
        scene.answer_with(Some(respond(&scene.peer, &scene.asks[0].1, answers)), 0)
    };
    assert_eq!(
        [(); 2].map(|()| answer_one_item(&mut scene)),
        ["Merge, Copy", "Merge"]
    );
    assert_eq!(
        [scene.merged(MergeResult::Stored), scene.answer()],
        ["Copy", "Merge"]
    );
    assert_eq!(
        [(); 2].map(|()| scene.merged(MergeResult::Stored)),
        ["", "Segments"]
    );
    assert_eq!(
        (scene.answer().as_str(), scene.progress().items),
        ("RepairStored, Finish", 3)
    );
}

#[test]
fn a_full_disk_pauses_the_comparisons_until_a_probe_of_one_item_is_stored() {
    let mut scene = Scene::new();
    add(&mut scene.peer, &["a", "b"]);
    assert_eq!(
        [scene.compare_twice(), scene.answer(), scene.answer()],
        ["Segments", "Copy", "Merge"]
    );
    assert_eq!(
        [
            scene.merged(MergeResult::DiskFull),
            scene.wait(),
            scene.answer()
        ],
        ["", "500 Compare", "Segments"]
    );
    scene.until_the_fetch();
    assert!(matches!(&scene.asks[0].1, AntiEntropyRequest::Fetch(_, keys) if keys.len() == 1));
}

#[test]
fn a_disk_that_has_space_again_is_compared_at_once() {
    let mut scene = Scene::new();
    scene.compare(|_| {});
    for (result, answer) in [
        (MergeResult::DiskFull, "DiskFull"),
        (MergeResult::Stored, "Pushed"),
    ] {
        assert_eq!([scene.pushed(), scene.merged(result)], ["Merge", answer]);
    }
    assert_eq!(scene.wait(), "0 Compare");
}

#[test]
fn a_peer_that_stores_a_push_again_is_compared_at_once_even_if_the_repair_has_ended() {
    let mut scene = Scene::in_a_repair();
    scene.answer_with(Some(AntiEntropyResponse::DiskFull(THEIRS)), 0);
    assert_eq!(scene.compare(|_| {}), "Segments");
    let (ask, _) = scene.asks.pop_front().unwrap();
    scene.peer.disk.rows = scene.own.disk.rows.clone();
    assert_eq!(scene.compare(|_| {}), "RepairStored");
    scene.step(Event::Answered {
        ask,
        answer: Some(AntiEntropyResponse::Pushed(THEIRS)),
        bytes: 0,
    });
    assert_eq!(scene.wait(), "0 Compare");
}

#[test]
fn a_complete_replica_leaves_the_repair_to_a_peer_that_fetches() {
    let mut scene = Scene::new();
    add(&mut scene.peer, &["a"]);
    scene.compare(|side| side.is_in_sync = false);
    assert_eq!(scene.wait(), "1000 Compare");
    let mut in_step = Scene::new();
    in_step.compare(|_| {});
    in_step.now_ms += 500;
    for (mut scene, next) in [
        (in_step, "1000 Compare"),
        (Scene::recovering(), "0 Compare"),
    ] {
        scene.sides_for(
            id(1),
            &ComparisonSide {
                digest: 1,
                ..scene.side()
            },
        );
        assert_eq!(scene.wait(), next);
    }
}

#[test]
fn a_returning_replica_fetches_and_a_peer_that_stayed_leaves_the_repair_to_it() {
    let stayed = || {
        let mut scene = Scene::new();
        scene.compare(|_| {});
        add(&mut scene.peer, &["a"]);
        scene
    };
    for (is_relinked, next) in [(false, "1000 Compare"), (true, "60 Compare")] {
        let mut scene = stayed();
        if is_relinked {
            scene.step(Event::Link {
                peer: id(1),
                is_up: true,
            });
        }
        scene.compare(|side| side.is_returning = true);
        assert_eq!(
            scene.wait(),
            next,
            "if both return, neither waits for the other"
        );
    }
    let mut scene = stayed();
    scene.step(Event::Link {
        peer: id(1),
        is_up: true,
    });
    scene.compare(|_| {});
    let is_returning = |scene: &mut Scene| {
        scene
            .sides_for(id(1), &scene.side())
            .remove(0)
            .unwrap()
            .is_returning
    };
    assert_eq!(
        (is_returning(&mut scene), scene.wait().as_str()),
        (true, "0 Compare")
    );
    scene.pushed();
    scene.merged(MergeResult::DiskFull);
    assert!(!is_returning(&mut scene), "it starts no rounds");
}

/// The shards of the oldest comparison in flight: how many are listed, and how many stand under the
/// hash.
fn listed_and_expected(scene: &Scene) -> (usize, usize) {
    let AntiEntropyRequest::Compare(sides, expected) = &scene.asks[0].1 else {
        panic!("no comparison")
    };
    (
        sides.len(),
        expected
            .as_ref()
            .map_or(0, |expected| expected.shards.len()),
    )
}

#[test]
fn one_hash_stands_for_the_shards_that_have_not_changed_and_proves_as_much_as_their_sides() {
    let mut scene = Scene::of(3, limits(), &[&[0, 1]]);
    scene.compare(|_| {});
    scene.own.clock.observe(WriterId(9));
    let stored = ["RepairStored"; 3].join(", ");
    assert_eq!(
        (scene.wait().as_str(), listed_and_expected(&scene)),
        ("1000 Compare", (0, 3))
    );
    assert_eq!(
        scene.answer_with(Some(AntiEntropyResponse::Compared(START, Vec::new())), 0),
        stored
    );

    add(&mut scene.peer, &["missed"]);
    assert_eq!(
        (scene.wait().as_str(), listed_and_expected(&scene)),
        ("1000 Compare", (0, 3))
    );
    assert_eq!(
        [scene.answer(), scene.wait()],
        ["", "60 Compare"],
        "a wrong hash costs no round trip"
    );
    assert_eq!(listed_and_expected(&scene), (3, 0));
}

#[test]
fn a_repeated_comparison_is_reported_to_the_shard_only_if_its_clock_has_learned_something() {
    let mut scene = Scene::new();
    let repeat = |scene: &mut Scene| scene.compare(|side| side.clock = None);
    assert_eq!(
        [repeat(&mut scene), repeat(&mut scene)],
        ["RepairStored", ""]
    );
    scene.own.clock.observe(WriterId(9));
    assert_eq!(
        [repeat(&mut scene), repeat(&mut scene)],
        ["RepairStored", ""]
    );
    scene.lay_out(&[&[0, 1]], 1);
    assert_eq!(repeat(&mut scene), "RepairStored");
}

#[test]
fn while_a_replica_is_away_the_others_are_idle_and_compare_clocks_only_after_a_commit() {
    let mut scene = Scene::of(1, limits(), &[&[0, 1, 2]]);
    let asks_for_clock = |scene: &mut Scene| {
        scene.wait();
        let AntiEntropyRequest::Compare(sides, _) = &scene.asks[0].1 else {
            panic!("no comparison")
        };
        let asks = sides.iter().any(|(_, side)| side.clock_digest.is_some());
        scene.answer();
        asks
    };
    assert_eq!([(); 2].map(|()| asks_for_clock(&mut scene)), [true, false]);
    scene.step(Event::Tick);
    assert!(scene.core.is_idle_until(scene.now_ms + 999));
    add(&mut scene.own, &["a"]);
    scene.peer.disk.rows = scene.own.disk.rows.clone();
    assert_eq!([(); 2].map(|()| asks_for_clock(&mut scene)), [true, false]);
}

#[test]
fn a_clock_is_sent_only_if_it_differs_in_a_writer_id_that_the_initiator_does_not_reach() {
    let mut scene = Scene::new();
    add(&mut scene.own, &["a"]);
    for (reached, is_sent) in [(vec![WriterId(1), THEIRS], false), (vec![THEIRS], true)] {
        let clock_digest = Some(ClockDigest::of(
            &Context::empty(),
            reached.into_iter().collect(),
        ));
        let side = scene
            .sides_for(
                id(1),
                &ComparisonSide {
                    clock_digest,
                    ..scene.side()
                },
            )
            .remove(0);
        assert_eq!(side.unwrap().clock.is_some(), is_sent);
    }
}

#[test]
fn a_replica_that_has_changed_or_wants_something_sends_its_side() {
    let changes: [fn(&mut Scene); 3] = [
        |scene| add(&mut scene.own, &["a"]),
        |scene| _ = scene.lay_out(&[&[0, 1, 2]], 1),
        |scene| scene.own.sync_state.apply(Transition::DataLost),
    ];
    for change in changes {
        let mut scene = Scene::new();
        scene.compare(|_| {});
        change(&mut scene);
        scene.wait();
        assert_eq!(listed_and_expected(&scene), (1, 0));
    }
}

#[test]
fn a_responder_sends_its_sides_if_anything_that_the_initiator_would_learn_has_changed() {
    let mut scene = Scene::new();
    let own = scene.sides_for(id(1), &scene.side()).remove(0).unwrap();
    let mut sides_sent = |from, expected: &ComparisonSide| {
        let expected = ExpectedSides::of([(shard(), expected.quiet().unwrap())]);
        let effects = scene.asked(
            id(from),
            AntiEntropyRequest::Compare(Vec::new(), Some(Box::new(expected))),
        );
        assert_eq!(effects, "Compared", "it learns nothing from a hash");
        let Some(AntiEntropyResponse::Compared(_, sides)) = scene.reply.take() else {
            panic!()
        };
        sides.len()
    };
    assert_eq!([sides_sent(1, &own), sides_sent(2, &own)], [0, 1]);
    for other in [
        ComparisonSide {
            writer: THEIRS,
            ..own.clone()
        },
        ComparisonSide {
            committed: 7,
            ..own.clone()
        },
        ComparisonSide {
            digest: 7,
            ..own.clone()
        },
        ComparisonSide {
            finished: 7,
            ..own.clone()
        },
    ] {
        assert_eq!(sides_sent(1, &other), 1, "{other:?}");
    }
}

#[test]
fn quiet_shards_that_were_compared_at_different_times_come_to_share_a_hash() {
    let mut scene = Scene::of(2, limits(), &[&[0, 1]]);
    scene.compare(|_| {});
    scene.now_ms += 700;
    scene.asked(
        id(1),
        AntiEntropyRequest::Compare(vec![(shard(), scene.side())], None),
    );
    for expected in [
        ("300 Compare", (0, 1)),
        ("700 Compare", (0, 2)),
        ("1000 Compare", (0, 2)),
    ] {
        assert_eq!(
            (scene.wait().as_str(), listed_and_expected(&scene)),
            expected
        );
        scene.answer();
    }
}

#[test]
fn a_recovery_ends_with_an_answer_that_has_clock_and_register_and_was_asked_for_after_the_invalidation()
 {
    let mut scene = Scene::recovering();
    assert_eq!(
        (scene.progress().recovering, scene.wait().as_str()),
        (1, "0 Compare")
    );
    let AntiEntropyRequest::Compare(sides, _) = &scene.asks[0].1 else {
        panic!()
    };
    assert!(!sides[0].1.is_in_sync && sides[0].1.wants_register);
    scene.step(Event::Invalidated { peer: id(1) });
    assert_eq!(scene.answer(), "RepairStored");
    let omissions: [fn(&mut ComparisonSide); 2] =
        [|side| side.clock = None, |side| side.register = None];
    for omit in omissions {
        assert_eq!(
            [scene.wait(), scene.compared(omit)],
            ["150 Compare", "RepairStored"]
        );
    }
    assert_eq!(
        scene.asked(
            id(1),
            AntiEntropyRequest::Compare(vec![(shard(), scene.side())], None)
        ),
        "RepairStored, Compared"
    );
    assert_eq!(
        [scene.compare(|_| {}), scene.wait()],
        ["RepairStored, CaughtUp", "1000 Compare"]
    );
}

#[test]
fn a_recovery_that_waits_only_for_an_invalidation_compares_again_as_soon_as_that_arrives() {
    let mut scene = Scene::recovering();
    assert_eq!(scene.compare(|_| {}), "RepairStored");
    scene.step(Event::Invalidated { peer: id(1) });
    assert_eq!(
        [scene.wait(), scene.answer()],
        ["0 Compare", "RepairStored, CaughtUp"]
    );

    scene.step(Event::Invalidated { peer: id(1) });
    assert_eq!(scene.wait(), "1000 Compare");
}

#[test]
fn a_gained_shard_is_compared_again_once_all_nodes_write_to_it() {
    let versions: &[&[usize]] = &[&[1], &[0, 1]];
    let mut scene = Scene::of(1, limits(), versions);
    assert_eq!(
        (scene.progress().receiving, scene.progress().dropping),
        (1, 0)
    );
    assert_eq!(scene.compare(|_| {}), "RepairStored");
    scene.lay_out(versions, 1);
    assert_eq!(
        [scene.wait(), scene.answer()],
        ["1000 Compare", "RepairStored"]
    );
    scene.step(Event::CompareNow(CompareNow::OutOfSync));
    assert_eq!(
        [scene.wait(), scene.answer()],
        ["0 Compare", "RepairStored"]
    );
    scene.lay_out(versions, 2);
    assert_eq!(
        [scene.wait(), scene.answer()],
        ["0 Compare", "RepairStored, CaughtUp"]
    );
}

#[test]
fn the_progress_of_a_fill_is_kept_until_the_shard_is_complete() {
    let mut scene = Scene::recovering();
    add(&mut scene.peer, &["a", "b"]);
    assert_eq!([scene.compare(|_| {}), scene.wait()], ["", "60 Compare"]);
    add(&mut scene.own, &["c"]);
    assert_eq!(
        [scene.answer(), scene.answer()],
        ["Segments", "List"],
        "it has too many items for a copy by now"
    );
    assert_eq!(
        scene.answer(),
        "Fetch",
        "an incomplete replica does not pause"
    );
    scene.step(Event::Tick);
    assert_eq!(
        scene.progress().fill,
        FillProgress {
            items: 2,
            stored: 1,
            ..FillProgress::default()
        }
    );
    scene.own.sync_state.apply(Transition::LossAccepted);
    assert_eq!(
        [scene.step(Event::StatusChanged), scene.step(Event::Tick)],
        ["CaughtUp", ""]
    );
    assert_eq!(scene.progress().fill, FillProgress::default());
}

#[test]
fn idempotency_records_are_copied_page_by_page_and_only_by_a_replica_that_catches_up() {
    let has_idempotency_records =
        |side: &mut ComparisonSide| side.idempotency_records_upto_ms = Some(9);
    assert_eq!(
        Scene::new().compare(has_idempotency_records),
        "RepairStored"
    );
    let request = |time_ms| TransactionId {
        time_ms,
        hash: [0; 16],
    };
    let page = |time_ms, is_cut, items| {
        let mut states = States::new(Context::empty(), items);
        states
            .idempotency_records
            .recorded
            .push((request(time_ms), ByteBuf::new()));
        Some(AntiEntropyResponse::Copied(
            THEIRS,
            CopiedPage { states, is_cut },
        ))
    };
    let item = ItemState::lacking(
        partitions(1).remove(0),
        troupe_base::ids::SortKey::new("a").unwrap(),
    );
    for (second, effects) in [
        (page(6, true, vec![]), "Merge, IdempotencyRecords"),
        (page(6, false, vec![]), "Merge"),
        (page(4, false, vec![]), ""),
        (page(5, false, vec![]), ""),
        (page(5, true, vec![]), ""),
        (page(6, false, vec![item]), ""),
    ] {
        let mut scene = Scene::recovering();
        assert_eq!(scene.compare(has_idempotency_records), "IdempotencyRecords");
        assert_eq!(
            scene.answer_with(page(5, true, vec![]), 0),
            "Merge, IdempotencyRecords"
        );
        let rest = IdempotencySpan {
            after: Some(request(5)),
            upto_ms: 9,
        };
        assert_eq!(
            scene.asks[0].1,
            AntiEntropyRequest::IdempotencyRecords(shard(), rest)
        );
        assert_eq!(
            [
                scene.merged(MergeResult::Stored),
                scene.answer_with(second, 0)
            ],
            ["", effects]
        );
    }
}

#[test]
fn a_peer_gets_the_clock_and_as_many_proposals_as_fit_if_it_asks_for_them() {
    let mut states = States::default();
    states.idempotency_records.recorded.push((
        TransactionId {
            time_ms: 0,
            hash: [0; 16],
        },
        ByteBuf::new(),
    ));
    let open = Some(Proposal {
        origin: Default::default(),
        previous: 0,
        states: states.into(),
    });
    let register = Register {
        open,
        ..Register::default()
    };
    let answers = ResponseLimits {
        states_bytes: 2 * register.bytes(),
        ..limits().answers
    };
    let mut scene = Scene::of(
        4,
        AntiEntropyLimits {
            answers,
            ..limits()
        },
        &[&[0, 1]],
    );
    scene.own.register = register;
    scene.own.newest_idempotency_record_ms = Some(9);
    let mut told = |wants: bool| {
        let sides = scene.sides_for(
            id(1),
            &ComparisonSide {
                is_in_sync: !wants,
                wants_register: wants,
                ..scene.side()
            },
        );
        let told = |side: ComparisonSide| {
            (
                side.clock.is_some(),
                side.register.is_some(),
                side.idempotency_records_upto_ms,
            )
        };
        sides.into_iter().flatten().map(told).collect::<Vec<_>>()
    };
    assert_eq!(told(false), [(false, false, None); 4]);
    assert_eq!(
        told(true),
        [
            (true, true, Some(9)),
            (true, true, Some(9)),
            (true, false, None),
            (true, false, None)
        ]
    );
}

#[test]
fn only_a_replica_of_a_shard_that_is_held_is_served() {
    let mut scene = Scene::new();
    let segments =
        |scene: &mut Scene, from| scene.asked(id(from), AntiEntropyRequest::Segments(shard()));
    assert_eq!(
        [1, 2].map(|from| segments(&mut scene, from)),
        ["Segments", "Declined"]
    );
    assert_eq!(
        scene.asked(id(2), AntiEntropyRequest::Push(shard(), States::default())),
        "Declined"
    );
    assert_eq!(scene.sides_for(id(2), &scene.side()), [None]);
    (0..ANTI_ENTROPY_PUSHES_MAX).for_each(|_| assert_eq!(scene.pushed(), "Merge"));
    assert_eq!(scene.pushed(), "Declined");
    assert_eq!(scene.lay_out(&[&[1, 2]], 1), "Remove");
    assert_eq!(
        (segments(&mut scene, 1).as_str(), scene.progress().dropping),
        ("Declined", 1)
    );
}

#[test]
fn the_end_of_a_peers_repair_counts_only_for_the_boot_and_writer_that_it_began_with() {
    for (from, boot, writer, effects) in [
        (1, 0, 1, "RepairStored, Finished"),
        (1, 1, 1, "Declined"),
        (1, 0, 7, "Declined"),
        (2, 0, 1, "Declined"),
    ] {
        let mut scene = Scene::new();
        let asker = scene.side();
        let asked = ComparisonSide {
            writer: WriterId(writer),
            ..scene.side()
        };
        let finish = AntiEntropyRequest::Finish {
            shard: shard(),
            began: RepairStart { boot, ..START },
            asker,
            asked,
        };
        assert_eq!(scene.asked(id(from), finish), effects);
    }
}

#[test]
fn a_repair_finishes_a_full_page_of_items_before_it_lists_more() {
    for (response_rows, next) in [(2, ""), (3, "List")] {
        let answers = ResponseLimits {
            response_rows,
            ..limits().answers
        };
        let mut scene = Scene::of(
            1,
            AntiEntropyLimits {
                answers,
                ..limits()
            },
            &[&[0, 1]],
        );
        for partition in partitions(2) {
            put(&mut scene.own, &partition, "a");
            put(&mut scene.peer, &partition, "b");
        }
        assert_eq!(
            [scene.compare_twice(), scene.answer()],
            ["Segments", "List"]
        );
        let AntiEntropyResponse::Listed(_, mut parts) = scene.true_answer() else {
            panic!()
        };
        parts.truncate(1);
        assert_eq!(
            scene.answer_with(Some(AntiEntropyResponse::Listed(THEIRS, parts)), 0),
            next
        );
    }
}
