//! Tests of a leader whose disk stalls during a backoff, and of the times that a leader uses to
//! evaluate requests.

mod group;
mod operations;

use crate::apply::{Applier, ItemsByKey};
use crate::core::{Decision, DecisionPlan, Effect, Event, LeaderTerm};
use crate::{LeaderTime, QueuedTransaction};
use std::collections::VecDeque;
use troupe_base::clock::WallMs;
use troupe_base::cluster_time::{ClockCore, ClockReading, ClusterTime};
use troupe_base::ids::{BucketId, NodeId, Partition, PartitionKey, SortKey};
use troupe_causality::{Context, Expiry, Item, Value};
use troupe_quorum::message::transaction::{
    ItemAction, ItemOperation, Transaction, TransactionBody,
};
use troupe_shard::{
    Condition, RegisterBallot, RegisterPromise, RegisterReply, RegisterRequest, ShardLimits,
    WriteError,
};
use troupe_test_fakes::layouts::held_by;

const NODES: [NodeId; 3] = [NodeId([1; 32]), NodeId([2; 32]), NodeId([3; 32])];

const PREEMPTED: RegisterReply = RegisterReply::Rejected(RegisterBallot {
    round: 99,
    leader: 9,
});

/// Decides the creation of an item until the leader pauses, and returns the effects of a stall
/// then.
fn stall_in_a_backoff(
    mut reply: impl FnMut(NodeId, &RegisterRequest) -> RegisterReply,
) -> Vec<Effect> {
    let partition = Partition::new(BucketId([1; 32]), PartitionKey::new("pk").unwrap());
    let plan = DecisionPlan {
        node: NODES[0],
        shard: partition.shard(),
        layout: held_by(&NODES),
        peers: NODES[1..].to_vec(),
        leader: 1,
        limits: ShardLimits::default(),
        may_offer: false,
        may_omit_copies: true,
    };
    let create = ItemOperation {
        sort_key: SortKey::new("key").unwrap(),
        condition: Some(Condition::Absent),
        wants_values: false,
        action: Some(ItemAction::Set(Value::Bytes(b"value"[..].into()))),
    };
    let body = TransactionBody::Operations(vec![create]);
    let transaction = Transaction {
        partition,
        once: None,
        body,
        answer_bytes_max: 0,
        quota: None,
    }
    .into();
    let request = QueuedTransaction {
        transaction,
        candidates: None,
        quota: None,
        may_record: true,
    };
    let now = LeaderTime {
        wall: WallMs(1000),
        cluster: ClusterTime::default(),
        jobs: WallMs(1000),
        step: troupe_base::cluster_time::ClockStep::default(),
    };
    let (mut decision, effects) = Decision::start(LeaderTerm::default(), plan, vec![request]);
    let mut effects = VecDeque::from(effects);
    while let Some(Effect::Ask {
        phase,
        node,
        request,
    }) = effects.pop_front_if(|effect| matches!(effect, Effect::Ask { .. }))
    {
        effects.extend(decision.step(
            now,
            Event::Replied {
                phase,
                node,
                reply: Ok(reply(node, &request)),
            },
        ));
    }
    assert!(
        matches!(effects.make_contiguous(), [Effect::Backoff(_)]),
        "{effects:?}"
    );
    let stalled = decision.step(now, Event::Stalled);
    assert_eq!(
        decision.step(now, Event::Resumed(NODES[1..].to_vec())),
        [],
        "the pause is over already"
    );
    stalled
}

#[test]
fn a_leader_that_stalls_in_a_backoff_refuses_what_it_has_not_proposed() {
    assert_eq!(
        stall_in_a_backoff(|_, _| PREEMPTED),
        [Effect::Finish(vec![Err(WriteError::Overloaded)])]
    );
}

#[test]
fn a_leader_that_stalls_in_a_backoff_hands_over_what_it_has_proposed() {
    let mut has_proposed = false;
    let effects = stall_in_a_backoff(|node, request| {
        has_proposed |= matches!(request, RegisterRequest::Accept { .. });
        let items = vec![(node == NODES[0]).then(|| Item::empty().encode().into())];
        let promise = RegisterPromise {
            is_in_sync: true,
            newer: None,
            newest_time: 0,
            items,
            idempotency_records: Vec::new(),
            clock: Context::empty(),
            has_unlisted_keys: false,
        };
        if has_proposed {
            PREEMPTED
        } else {
            RegisterReply::Promised(Box::new(promise))
        }
    });
    assert!(
        matches!(&effects[..], [Effect::HandOver(register)] if register.open.is_some()),
        "{effects:?}"
    );
}

#[test]
fn a_delay_that_begins_after_a_sleep_of_eight_hours_lasts_as_long_as_it_was_asked_to() {
    const MINUTE: u64 = 60_000;
    let reading = |awake: u64, slept: u64| ClockReading {
        wall: WallMs((awake + slept) * MINUTE),
        monotonic_ms: awake * MINUTE,
    };
    let mut clock = ClockCore::new(reading(0, 0));
    clock.tick(reading(0, 480));
    let time = |minute| clock.estimate().at(reading(minute, 480));

    for start in [0, 30, 59, 60] {
        let cluster = time(start);
        let now = LeaderTime {
            wall: cluster.estimate,
            cluster,
            jobs: cluster.earliest,
            step: troupe_base::cluster_time::ClockStep::default(),
        };
        for delay in [0, 1, 30, 31, 60, 120, 240] {
            let due = WallMs(now.due_after(delay * MINUTE));
            let end = (start..1000).find(|minute| due <= time(*minute).earliest);
            assert_eq!(
                end,
                Some(start + delay),
                "{delay} minutes from minute {start}"
            );
        }
    }
}

#[test]
fn a_time_to_live_that_was_dated_before_a_backoff_is_refused_and_a_date_is_not() {
    let now = WallMs(600_000);
    let partition = Partition::new(BucketId([1; 32]), PartitionKey::new("pk").unwrap());
    let refusal = |expiry| {
        let mut applier = Applier {
            now: LeaderTime {
                wall: now,
                cluster: now.into(),
                jobs: now,
                step: troupe_base::cluster_time::ClockStep::default(),
            },
            limits: ShardLimits::default(),
            time: 0,
        };
        let set = ItemOperation {
            sort_key: SortKey::new("key").unwrap(),
            condition: None,
            wants_values: false,
            action: Some(ItemAction::Set(Value::until(b"v"[..].into(), expiry))),
        };
        applier
            .apply(&partition, &[set], &ItemsByKey::new(), None)
            .err()
    };

    let ttl_from = |start_ms| Expiry::after(WallMs(start_ms).into(), 300_000);
    assert_eq!(refusal(ttl_from(0)), Some(WriteError::TimeUnknown));
    assert_eq!(refusal(ttl_from(590_000)), None);
    assert_eq!(refusal(Expiry::at_ms(300_000)), None);
}
