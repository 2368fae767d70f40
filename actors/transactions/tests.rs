//! A leader whose disk stalls while it pauses.

use crate::core::{Decision, DecisionPlan, Effect, Event, LeaderTerm};
use crate::{LeaderTime, QueuedTransaction};
use std::collections::VecDeque;
use troupe_base::clock::WallMs;
use troupe_base::cluster_time::ClusterTime;
use troupe_base::ids::{BucketId, NodeId, Partition, PartitionKey, SortKey};
use troupe_causality::{Context, Item, Value};
use troupe_quorum::message::transaction::{
    ItemAction, ItemOperation, Transaction, TransactionBody,
};
use troupe_shard::{
    Condition, RegisterBallot, RegisterPromise, RegisterReply, RegisterRequest, ShardLimits,
    WriteError,
};
use troupe_test_kit::layouts::held_by;

const NODES: [NodeId; 3] = [NodeId([1; 32]), NodeId([2; 32]), NodeId([3; 32])];

const OUTBID: RegisterReply = RegisterReply::Rejected(RegisterBallot {
    round: 99,
    leader: 9,
});

/// Decides the creation of an item until the leader pauses, and returns the effects of a stall
/// then.
fn stall_in_a_pause(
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
        matches!(effects.make_contiguous(), [Effect::Pause(_)]),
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
fn a_leader_that_stalls_in_a_pause_refuses_what_it_has_not_proposed() {
    assert_eq!(
        stall_in_a_pause(|_, _| OUTBID),
        [Effect::Finish(vec![Err(WriteError::Overloaded)])]
    );
}

#[test]
fn a_leader_that_stalls_in_a_pause_hands_over_what_it_has_proposed() {
    let mut has_proposed = false;
    let effects = stall_in_a_pause(|node, request| {
        has_proposed |= matches!(request, RegisterRequest::Accept { .. });
        let items = vec![(node == NODES[0]).then(|| Item::empty().encode().into())];
        let promise = RegisterPromise {
            is_complete: true,
            newer: None,
            newest_time: 0,
            items,
            outcomes: Vec::new(),
            clock: Context::empty(),
            has_unlisted_keys: false,
        };
        if has_proposed {
            OUTBID
        } else {
            RegisterReply::Promised(Box::new(promise))
        }
    });
    assert!(
        matches!(&effects[..], [Effect::HandOver(register)] if register.open.is_some()),
        "{effects:?}"
    );
}
