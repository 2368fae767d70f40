use crate::incarnation::core::{Effect, Event, IncarnationCore};
use crate::incarnation::{
    CommitReport, DataLoss, DataState, IncarnationId, IncarnationRecord, Message, QueryReply,
    SavedState, StoreOrigin,
};
use std::collections::{BTreeMap, BTreeSet};
use troupe_base::ids::NodeId;
use troupe_base::limits::{ANSWERS_AWAITED_TICKS, MEMBERS_MAX, PEER_COMMITS_SAVE_TICKS};
use troupe_transport::Environment;

const B: NodeId = NodeId([2; 32]);
const C: NodeId = NodeId([3; 32]);
const INCARNATION: IncarnationId = IncarnationId { number: 4, id: 77 };

fn store(sequence: u64) -> Environment {
    Environment { id: 5, sequence }
}

fn report(incarnation: IncarnationId, sequence: u64) -> CommitReport {
    CommitReport {
        incarnation,
        boot: 1,
        store: store(sequence),
    }
}

/// A node that was intact, starts at this commit, and shares its shards with B and C.
fn started(sequence: u64) -> IncarnationCore {
    let saved = SavedState::Intact { store: store(1) };
    let kept = IncarnationRecord {
        incarnation: INCARNATION,
        saved,
        starts: vec![1],
        heard: BTreeMap::new(),
    };
    with(Some(kept), sequence)
}

fn with(kept: Option<IncarnationRecord>, sequence: u64) -> IncarnationCore {
    let mut core = IncarnationCore::new(kept, store(sequence), StoreOrigin::Own, 2, 1);
    core.step(
        store(sequence),
        Event::Replicas(BTreeSet::from([BTreeSet::from([B, C])])),
    );
    core
}

fn query(report: CommitReport) -> Message {
    Message::Query {
        starts: vec![report.boot],
        report,
    }
}

fn answer(from: NodeId, heard: Option<CommitReport>) -> Event {
    Event::Received {
        from,
        message: Message::Reply(QueryReply {
            heard,
            is_lost: false,
        }),
    }
}

/// Ticks for as long as a node waits for silent peers.
fn wait(core: &mut IncarnationCore, sequence: u64) -> Vec<Effect> {
    (0..ANSWERS_AWAITED_TICKS)
        .flat_map(|_| core.step(store(sequence), Event::Tick))
        .collect()
}

/// Regression: B had been cut off and did not know the lost commit. It replied first, and the node
/// voted until C replied.
#[test]
fn a_node_waits_for_peers_that_may_know_a_later_commit() {
    let mut core = started(10);
    // The wait only begins once a majority has replied.
    wait(&mut core, 10);
    core.step(store(10), answer(B, Some(report(INCARNATION, 9))));
    assert_eq!(core.data_state(), DataState::Verifying);
    core.step(store(10), answer(C, Some(report(INCARNATION, 11))));
    assert_eq!(
        core.data_state(),
        DataState::Lost(DataLoss::RolledBack {
            heard: 11,
            mine: 10
        })
    );
}

#[test]
fn a_node_whose_disk_went_back_votes_neither_before_the_replies_nor_after_them() {
    let mut core = started(10);
    assert!(!core.data_state().may_vote());

    core.step(store(10), answer(B, None));
    core.step(store(10), answer(C, Some(report(INCARNATION, 11))));
    assert!(!core.data_state().may_vote());
}

/// Regression: a clone recovered and acknowledged a write before its next heartbeat. The peer that
/// was restarted then could not tell the original, and the two denied the write.
#[test]
fn a_new_incarnation_is_announced_before_its_recovery_and_saved_at_once_by_the_peer() {
    let mut clone = started(10);
    clone.step(store(10), Event::LinkUp(B));
    clone.step(store(10), answer(B, Some(report(INCARNATION, 11))));
    let announced = CommitReport {
        boot: 2,
        ..report(clone.state().incarnation, 10)
    };
    let message = Message::Heartbeat(announced.clone());
    let effects = clone.step(store(10), Event::Saved);
    assert_eq!(
        effects,
        [
            Effect::Send {
                to: B,
                message: message.clone()
            },
            Effect::Recover
        ]
    );

    let mut peer = started(10);
    let of_original = Message::Heartbeat(report(INCARNATION, 11));
    assert_eq!(
        peer.step(
            store(10),
            Event::Received {
                from: C,
                message: of_original
            }
        ),
        []
    );
    let effects = peer.step(store(10), Event::Received { from: C, message });
    assert_eq!(effects, [Effect::Save(peer.state().clone())]);
    assert_eq!(peer.state().heard[&C], announced);
}

#[test]
fn both_answers_of_two_peers_settle_it_at_once() {
    let mut core = started(10);
    core.step(store(10), answer(B, Some(report(INCARNATION, 10))));
    core.step(store(10), answer(C, None));
    assert_eq!(core.data_state(), DataState::Intact);
}

#[test]
fn one_answer_of_two_peers_makes_a_majority_with_the_node_itself() {
    let mut core = started(10);
    core.step(store(12), answer(B, Some(report(INCARNATION, 10))));
    assert_eq!(core.data_state(), DataState::Verifying);
    let effects = wait(&mut core, 12);
    let saved = core.state().clone();
    assert_eq!(saved.saved, SavedState::Intact { store: store(12) });
    assert_eq!(
        effects,
        [Effect::Publish(DataState::Intact), Effect::Save(saved)]
    );
}

#[test]
fn one_record_of_a_later_commit_outweighs_all_other_replies() {
    let mut core = started(10);
    core.step(store(10), answer(B, None));
    core.step(store(10), Event::Saved);
    let effects = core.step(store(10), answer(C, Some(report(INCARNATION, 11))));
    let lost = DataState::Lost(DataLoss::RolledBack {
        heard: 11,
        mine: 10,
    });
    let saved = core.state().clone();
    assert_eq!(saved.incarnation.number, 5, "a new incarnation");
    assert_eq!(effects, [Effect::Publish(lost), Effect::Save(saved)]);
    assert_eq!(
        core.step(store(10), Event::Recovered),
        [],
        "nothing was compared since"
    );
    assert_eq!(core.step(store(10), Event::Saved), [Effect::Recover]);
    let effects = core.step(store(20), Event::Recovered);
    assert_eq!(effects[0], Effect::Publish(DataState::Intact));
}

#[test]
fn commits_during_verification_do_not_hide_a_loss() {
    let mut core = started(10);
    let effects = core.step(store(100), answer(B, Some(report(INCARNATION, 50))));
    assert_eq!(
        effects[0],
        Effect::Publish(DataState::Lost(DataLoss::RolledBack {
            heard: 50,
            mine: 10
        }))
    );
    // Nor does another start.
    let mut core = with(Some(started(10).state().clone()), 100);
    let effects = core.step(store(100), answer(B, Some(report(INCARNATION, 50))));
    assert_eq!(
        effects[0],
        Effect::Publish(DataState::Lost(DataLoss::RolledBack {
            heard: 50,
            mine: 10
        }))
    );
}

#[test]
fn an_empty_disk_is_a_loss_only_if_peers_know_the_node() {
    let empty = || {
        let mut core = IncarnationCore::new(None, store(0), StoreOrigin::Own, 2, 1);
        core.step(
            store(0),
            Event::Replicas(BTreeSet::from([BTreeSet::from([B, C])])),
        );
        core
    };
    let mut wiped = empty();
    wiped.step(store(3), answer(B, Some(report(INCARNATION, 50))));
    assert_eq!(wiped.data_state(), DataState::Lost(DataLoss::Wiped));
    assert_eq!(wiped.state().incarnation.number, INCARNATION.number + 1);
    let mut fresh = empty();
    fresh.step(store(3), answer(B, None));
    fresh.step(store(3), answer(C, None));
    assert_eq!(fresh.data_state(), DataState::Intact);
}

#[test]
fn recovery_starts_over_whenever_the_node_learns_of_other_shards() {
    let mut wiped = IncarnationCore::new(None, store(0), StoreOrigin::Own, 2, 1);
    wiped.step(store(0), answer(B, Some(report(INCARNATION, 50))));
    let replicas = || Event::Replicas(BTreeSet::from([BTreeSet::from([B, C])]));
    assert_eq!(wiped.step(store(0), Event::Saved), [Effect::Recover]);

    // The layout may come in pieces. Without a link, the recovery waits for the next tick.
    assert_eq!(wiped.step(store(1), replicas()), []);
    assert_eq!(wiped.step(store(1), Event::Recovered), []);
    assert!(wiped.step(store(1), Event::Tick).contains(&Effect::Recover));
    wiped.step(store(1), Event::LinkUp(B));
    assert!(wiped.step(store(1), replicas()).contains(&Effect::Recover));

    wiped.step(store(2), Event::Recovered);
    assert_eq!(wiped.data_state(), DataState::Intact);
}

/// Regression: the node stayed lost, and later marked the shards that it had gained as recovering.
#[test]
fn a_node_without_shards_ends_its_recovery_before_it_gains_shards() {
    let mut wiped = IncarnationCore::new(None, store(0), StoreOrigin::Own, 2, 1);
    wiped.step(store(0), Event::LinkUp(B));
    wiped.step(store(0), answer(B, Some(report(INCARNATION, 50))));
    assert_eq!(wiped.step(store(0), Event::Saved), [Effect::Recover]);
    wiped.step(store(1), Event::Recovered);
    wiped.step(store(1), Event::Saved);

    let replicas = Event::Replicas(BTreeSet::from([BTreeSet::from([B, C])]));
    assert_eq!(wiped.step(store(1), replicas), []);
    assert!(!wiped.step(store(1), Event::Tick).contains(&Effect::Recover));
    assert_eq!(wiped.data_state(), DataState::Intact);
}

#[test]
fn a_node_that_holds_its_shards_alone_is_intact_at_once() {
    let mut core = IncarnationCore::new(None, store(9), StoreOrigin::Own, 1, 1);
    core.step(store(9), Event::Replicas(BTreeSet::from([BTreeSet::new()])));
    assert_eq!(core.data_state(), DataState::Intact);
}

#[test]
fn a_node_without_shards_keeps_its_replies_until_it_gets_shards() {
    let mut core = IncarnationCore::new(None, store(0), StoreOrigin::Own, 1, 1);
    core.step(store(0), Event::LinkUp(B));
    core.step(store(0), answer(B, None));
    assert_eq!(core.data_state(), DataState::Verifying);
    core.step(
        store(1),
        Event::Replicas(BTreeSet::from([BTreeSet::from([B, C])])),
    );
    wait(&mut core, 1);
    assert_eq!(core.data_state(), DataState::Intact);
}

#[test]
fn the_reply_of_a_peer_that_lost_data_does_not_count() {
    let mut core = started(10);
    let message = Message::Reply(QueryReply {
        heard: None,
        is_lost: true,
    });
    core.step(store(10), Event::Received { from: B, message });
    wait(&mut core, 10);
    assert_eq!(core.data_state(), DataState::Verifying);
    core.step(store(10), answer(C, None));
    assert_eq!(core.data_state(), DataState::Intact);
}

#[test]
fn a_peer_that_lost_data_confirms_reports_received_since() {
    let mut core = started(10);
    let delivery = |from, message| Event::Received { from, message };
    core.step(
        store(10),
        delivery(B, Message::Heartbeat(report(INCARNATION, 30))),
    );
    core.step(store(10), answer(C, Some(report(INCARNATION, 50))));
    assert!(matches!(core.data_state(), DataState::Lost(_)));
    let mut answered = |question| core.step(store(10), delivery(B, query(question)));
    let answer = |heard: Option<CommitReport>, is_lost| {
        [Effect::Send {
            to: B,
            message: Message::Reply(QueryReply { heard, is_lost }),
        }]
    };
    assert_eq!(
        answered(report(INCARNATION, 30)),
        answer(None, true),
        "what it had heard may be as old as its disk"
    );
    core.step(
        store(10),
        delivery(B, Message::Heartbeat(report(INCARNATION, 31))),
    );
    let effects = core.step(store(10), delivery(B, query(report(INCARNATION, 31))));
    assert_eq!(effects, answer(Some(report(INCARNATION, 31)), false));
}

#[test]
fn a_restarted_peer_is_answered_once_its_acks_are_void() {
    let delivery = Effect::Send {
        to: B,
        message: Message::Reply(QueryReply {
            heard: None,
            is_lost: false,
        }),
    };
    let question = |boot| Event::Received {
        from: B,
        message: query(CommitReport {
            boot,
            ..report(INCARNATION, 3)
        }),
    };
    // The acknowledgements of the peer's earlier boot are invalidated, whether or not that boot
    // sent a query.
    for has_asked in [true, false] {
        let mut core = started(10);
        if has_asked {
            let effects = core.step(store(10), question(1));
            assert_eq!(
                effects,
                std::slice::from_ref(&delivery),
                "it acknowledged nothing in another start"
            );
        }
        core.step(store(10), Event::LinkDown(B));
        core.step(store(10), Event::LinkUp(B));
        assert_eq!(
            core.step(store(10), question(2)),
            [Effect::InvalidateAcks(B)]
        );
        assert_eq!(
            core.step(store(10), question(2)),
            [],
            "it asks every second"
        );
        assert_eq!(
            core.step(store(10), Event::AcksInvalidated(B)),
            std::slice::from_ref(&delivery)
        );
        assert_eq!(
            core.step(store(10), question(2)),
            std::slice::from_ref(&delivery)
        );
    }
}

#[test]
fn a_heartbeat_that_contradicts_an_earlier_one_is_rejected() {
    let mut core = started(10);
    let heartbeat = |report| Event::Received {
        from: B,
        message: Message::Heartbeat(report),
    };
    core.step(store(10), heartbeat(report(INCARNATION, 30)));
    let effects = core.step(store(10), heartbeat(report(INCARNATION, 29)));
    let message = Message::Contradiction(report(INCARNATION, 30));
    assert_eq!(effects, [Effect::Send { to: B, message }]);
    let next = IncarnationId {
        number: INCARNATION.number + 1,
        id: 3,
    };
    let effects = core.step(store(10), heartbeat(report(next, 29)));
    assert_eq!(
        effects,
        [Effect::Save(core.state().clone())],
        "a new incarnation may have less"
    );
    assert_eq!(core.state().heard[&B], report(next, 29));
}

#[test]
fn an_operator_ends_the_wait() {
    let mut core = started(10);
    core.step(store(10), answer(B, Some(report(INCARNATION, 50))));
    core.step(store(10), Event::Saved);
    let effects = core.step(store(10), Event::LossAccepted);
    assert_eq!(
        effects[..2],
        [Effect::AcceptLoss, Effect::Publish(DataState::Intact)]
    );
    assert!(
        core.state().incarnation.number > INCARNATION.number,
        "peers take it for what it is: a new incarnation"
    );
    let of_single_shards = core.step(store(10), Event::LossAccepted);
    assert_eq!(
        of_single_shards,
        [Effect::AcceptLoss],
        "those that lack rows although the node is intact"
    );
}

#[test]
fn a_loss_outlives_a_restart() {
    let mut core = started(10);
    core.step(store(10), answer(B, Some(report(INCARNATION, 50))));
    let mut again = with(Some(core.state().clone()), 60);
    assert!(matches!(again.data_state(), DataState::Lost(_)));
    again.step(store(60), answer(C, None));
    assert!(matches!(again.data_state(), DataState::Lost(_)));
    assert!(
        again
            .step(store(60), Event::Tick)
            .contains(&Effect::Recover)
    );
}

/// A stopped node's folder was copied, the copy ran for a while, and the original was started
/// again. The original had more commits than the copy ever had.
#[test]
fn a_node_must_recover_after_a_copy_of_it_ran() {
    let heard = |incarnation, boot| {
        answer(
            B,
            Some(CommitReport {
                boot,
                ..report(incarnation, 5)
            }),
        )
    };
    let mut core = started(10);
    core.step(store(10), heard(INCARNATION, 7));
    assert_eq!(core.data_state(), DataState::Lost(DataLoss::Copied));
    // B does not know of the new incarnation yet.
    core.step(store(10), Event::Saved);
    core.step(store(10), Event::Recovered);
    core.step(store(10), heard(INCARNATION, 7));
    assert_eq!(core.data_state(), DataState::Intact);
    let mut core = started(10);
    core.step(store(10), heard(INCARNATION, 1));
    core.step(store(10), answer(C, None));
    assert_eq!(
        core.data_state(),
        DataState::Intact,
        "that was an earlier start of its own"
    );
}

/// Regression: a node was copied, ran for less than a second, and was restored. It had sent no
/// heartbeat, so it kept voting without the outcomes that it had acknowledged, and three requests
/// took effect twice.
#[test]
fn an_image_from_before_a_run_is_noticed_however_short_the_run_was() {
    let mut peer = started(10);
    let image = started(10).state().clone();
    peer.step(
        store(10),
        Event::Received {
            from: B,
            message: Message::Heartbeat(report(INCARNATION, 10)),
        },
    );
    let mut run = |kept, boot| {
        let mut node = IncarnationCore::new(Some(kept), store(10), StoreOrigin::Own, boot, 1);
        node.step(
            store(10),
            Event::Replicas(BTreeSet::from([BTreeSet::from([C])])),
        );
        let sent = |from, effects: Vec<Effect>| match effects.last() {
            Some(Effect::Send { message, .. }) => Event::Received {
                from,
                message: message.clone(),
            },
            other => panic!("{other:?} sends nothing"),
        };
        let query = sent(B, node.step(store(10), Event::LinkUp(C)));
        // The first reply is lost.
        peer.step(store(10), query.clone());
        peer.step(store(10), Event::AcksInvalidated(B));
        node.step(store(10), sent(C, peer.step(store(10), query)));
        node
    };
    let short = run(image.clone(), 3);
    assert_eq!(short.data_state(), DataState::Intact);
    assert_eq!(
        run(image, 4).data_state(),
        DataState::Lost(DataLoss::Copied)
    );
    assert_eq!(
        run(short.state().clone(), 5).data_state(),
        DataState::Intact,
        "this disk has the run"
    );
}

#[test]
fn old_boots_are_not_mistaken_for_those_of_a_copy() {
    let mut kept = started(10).state().clone();
    for boot in 3..1_000 {
        kept = IncarnationCore::new(Some(kept), store(10), StoreOrigin::Own, boot, 1)
            .state()
            .clone();
    }
    assert_eq!(
        kept.starts.len(),
        troupe_base::limits::STARTS_REMEMBERED_MAX
    );
    let mut core = with(Some(kept), 10);
    core.step(store(10), answer(B, Some(report(INCARNATION, 5))));
    core.step(store(10), answer(C, None));
    assert_eq!(core.data_state(), DataState::Intact);
}

fn heartbeat(from: NodeId, sequence: u64) -> Event {
    Event::Received {
        from,
        message: Message::Heartbeat(report(INCARNATION, sequence)),
    }
}

#[test]
fn a_verifying_node_repeats_its_query_to_linked_peers_that_have_not_replied_and_sends_no_heartbeat()
{
    let mut core = started(10);
    for event in [Event::LinkUp(B), Event::LinkUp(C), answer(B, None)] {
        core.step(store(10), event);
    }
    let effects = core.step(store(10), Event::Tick);
    assert!(
        matches!(
            effects[..],
            [Effect::Send {
                to: C,
                message: Message::Query { .. }
            }]
        ),
        "{effects:?}"
    );
    core.step(store(10), Event::LinkDown(C));
    assert_eq!([B, C].map(|peer| core.is_linked(peer)), [true, false]);
}

#[test]
fn the_reports_of_a_bounded_number_of_peers_are_saved_when_they_have_changed() {
    let mut core = started(10);
    let mut saves = |event| {
        core.step(store(10), event);
        let ticks = (0..PEER_COMMITS_SAVE_TICKS).flat_map(|_| core.step(store(10), Event::Tick));
        let count = ticks.count();
        core.step(store(10), Event::Saved);
        count
    };
    assert_eq!(
        [1, 1, 2].map(|sequence| saves(heartbeat(B, sequence))),
        [1, 0, 1]
    );
    for number in 0..MEMBERS_MAX {
        let mut peer = [9; 32];
        peer[..8].copy_from_slice(&(number as u64).to_be_bytes());
        core.step(store(10), heartbeat(NodeId(peer), 1));
    }
    assert_eq!(core.state().heard.len(), MEMBERS_MAX);
}

#[test]
fn recovery_does_not_begin_before_the_loss_is_saved() {
    let mut core = started(10);
    core.step(store(10), answer(B, Some(report(INCARNATION, 11))));
    assert_eq!(core.step(store(10), Event::Tick), []);
    assert_eq!(core.step(store(10), Event::Saved), [Effect::Recover]);
}

#[test]
fn a_store_that_is_replaced_during_verification_counts_as_wiped() {
    let kept = started(10).state().clone();
    let core = IncarnationCore::new(
        Some(kept),
        Environment { id: 6, sequence: 3 },
        StoreOrigin::Own,
        3,
        1,
    );
    let since = Environment { id: 6, sequence: 0 };
    assert_eq!(
        core.state().saved,
        SavedState::Verifying {
            since,
            is_new: true
        }
    );
}

#[test]
fn a_report_is_sent_three_times_after_any_news_and_then_twice_a_minute() {
    let mut core = started(10);
    for event in [
        Event::LinkUp(B),
        answer(B, None),
        answer(C, None),
        Event::Saved,
        heartbeat(B, 1),
    ] {
        core.step(store(10), event);
    }
    let sent_at = |core: &mut IncarnationCore, sequence| -> Vec<u32> {
        let is_heartbeat = |effect: &Effect| {
            matches!(
                effect,
                Effect::Send {
                    message: Message::Heartbeat(_),
                    ..
                }
            )
        };
        (0..40)
            .filter(|_| {
                core.step(store(sequence), Event::Tick)
                    .iter()
                    .any(is_heartbeat)
            })
            .collect()
    };
    assert_eq!(sent_at(&mut core, 10), [0, 1, 2, 30]);
    core.step(store(10), heartbeat(B, 2));
    assert_eq!(sent_at(&mut core, 10), [20], "a peer's commits are no news");
    assert_eq!(sent_at(&mut core, 11), [0, 1, 2, 30]);
    let next = IncarnationId { number: 5, id: 1 };
    for news in [
        Event::LinkUp(B),
        Event::Replicas(BTreeSet::from([BTreeSet::from([B])])),
        Event::Received {
            from: B,
            message: query(report(INCARNATION, 2)),
        },
        Event::Received {
            from: B,
            message: Message::Heartbeat(report(next, 0)),
        },
        heartbeat(C, 1),
    ] {
        core.step(store(11), news.clone());
        assert_eq!(sent_at(&mut core, 11), [0, 1, 2, 30], "{news:?}");
    }
}

/// A node that starts at commit 10 on a store of this origin, with a record of B's commit 10.
fn started_on(origin: StoreOrigin) -> IncarnationCore {
    let kept = IncarnationRecord {
        incarnation: INCARNATION,
        saved: SavedState::Intact { store: store(1) },
        starts: vec![1],
        heard: BTreeMap::from([(B, report(INCARNATION, 10))]),
    };
    let mut core = IncarnationCore::new(Some(kept), store(10), origin, 2, 1);
    let replicas = BTreeSet::from([BTreeSet::from([B, C])]);
    core.step(store(10), Event::Replicas(replicas));
    core
}

#[test]
fn a_crash_image_recovers_although_it_has_every_reported_commit_and_a_clean_copy_does_not() {
    let verified = |origin| {
        let mut core = started_on(origin);
        core.step(store(10), answer(B, Some(report(INCARNATION, 10))));
        core.step(store(10), answer(C, None));
        core.data_state()
    };
    assert_eq!(
        verified(StoreOrigin::CrashImage),
        DataState::Lost(DataLoss::Copied)
    );
    assert_eq!(verified(StoreOrigin::CleanCopy), DataState::Intact);
}

#[test]
fn a_crash_image_replies_with_an_inherited_record_only_to_prove_a_loss() {
    let reply_to = |sequence| {
        let mut core = started_on(StoreOrigin::CrashImage);
        let message = query(report(INCARNATION, sequence));
        match &core.step(store(10), Event::Received { from: B, message })[..] {
            [
                Effect::Send {
                    message: Message::Reply(reply),
                    ..
                },
            ] => reply.heard.clone(),
            effects => panic!("{effects:?}"),
        }
    };
    assert_eq!(reply_to(10), None);
    assert_eq!(reply_to(9), Some(report(INCARNATION, 10)));
}
