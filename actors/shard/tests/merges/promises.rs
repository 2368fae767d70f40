//! Tests of a replica as a Paxos acceptor: what it promises and accepts for a leader, and when it
//! responds.

use super::*;
use crate::ItemQuery;
use crate::acceptor::read_for_leader;
use serde_bytes::ByteBuf;
use std::sync::Arc;
use troupe_base::limits::CONDITIONAL_ITEMS_MAX;
use troupe_control::layout::Consistency;
use troupe_store::idempotency::{IdempotencyState, TransactionId};

const ID: TransactionId = TransactionId {
    time_ms: 1,
    hash: [1; 16],
};

fn ballot(round: u64) -> RegisterBallot {
    RegisterBallot { round, leader: 1 }
}

fn id(round: u64, time: u64) -> ProposalId {
    ProposalId {
        ballot: ballot(round),
        time,
    }
}

fn query(key: &str, hash: Option<u64>) -> ItemQuery {
    ItemQuery {
        key: item_key(key),
        hash,
        known: Context::empty(),
    }
}

/// Reads these items, and reports the proposal `finished`.
fn prepare_after(
    round: u64,
    finished: ProposalId,
    items: &[(&str, Option<u64>)],
) -> RegisterRequest {
    let items = items.iter().map(|(key, hash)| query(key, *hash)).collect();
    RegisterRequest::Prepare {
        ballot: ballot(round),
        finished,
        lineage: Lineage::default(),
        items,
        ids: vec![],
        heads: vec![],
        offer: None,
    }
}

fn prepare(round: u64) -> RegisterRequest {
    prepare_after(round, ProposalId::default(), &[("k", None)])
}

fn proposal(id: ProposalId, item: &Item<'_>) -> Proposal {
    Proposal {
        origin: id.ballot,
        previous: 0,
        states: states("k", item, Context::empty()).into(),
    }
}

fn decided(time: u64) -> Item<'static> {
    value(WriterId::REGISTER, time, b"decided")
}

fn accept_of(id: ProposalId, item: &Item<'_>) -> RegisterRequest {
    RegisterRequest::Accept {
        id,
        proposal: proposal(id, item),
        lineage: Lineage::default(),
    }
}

fn accept(round: u64, time: u64) -> RegisterRequest {
    accept_of(id(round, time), &decided(time))
}

fn promise_of(reply: RegisterReply) -> RegisterPromise {
    let RegisterReply::Promised(promise) = reply else {
        panic!("{reply:?}")
    };
    *promise
}

impl Replica {
    fn stage(
        &mut self,
        request: &RegisterRequest,
        is_sole: bool,
    ) -> Result<(Staged, RegisterReply), WriteError> {
        let rows = &self.rows;
        let mut read = |key: &ItemKey| rows.get(key).map_or(Ok(None), found);
        self.core.stage_register(
            NOW,
            request,
            is_sole,
            &mut read,
            &|_| Ok(IdempotencyState::Unseen),
            Some(&[]),
        )
    }

    /// The reply, and whether it waits for a commit.
    fn ask(&mut self, request: &RegisterRequest, is_sole: bool) -> (RegisterReply, bool) {
        let (staged, reply) = self.stage(request, is_sole).unwrap();
        (reply, self.submit(staged).is_empty())
    }

    fn copy(&mut self, register: &Register) {
        let Event::RepairStored(end) = round(side(B, THEIRS, 0), self.core.clock().moment()) else {
            panic!()
        };
        self.step(Event::RepairStored(RepairEnd {
            register: register.clone(),
            ..end
        }));
    }
}

#[test]
fn a_promise_is_answered_after_its_commit_and_binds_before_it() {
    let mut replica = Replica::new();
    assert!(matches!(
        replica.ask(&prepare(5), false),
        (RegisterReply::Promised(_), true)
    ));
    for lower in [prepare(4), accept(4, 7)] {
        assert_eq!(
            replica.ask(&lower, false),
            (RegisterReply::Rejected(ballot(5)), false)
        );
    }
    assert!(matches!(
        replica.ask(&prepare(5), false),
        (RegisterReply::Promised(_), true)
    ));
    assert_eq!(
        replica.pending.len(),
        1,
        "the repetition waits for the same commit"
    );
    assert_eq!(replica.commit(), [ok(1), ok(4)]);
    assert_eq!(
        replica.register,
        Some(Register {
            promised: ballot(5),
            ..Register::default()
        })
    );
    assert_eq!(replica.register.as_ref(), Some(replica.core.register()));
    assert!(matches!(
        replica.ask(&prepare(5), false),
        (RegisterReply::Promised(_), false)
    ));
    for request in [accept(5, 7), accept(6, 8)] {
        assert_eq!(
            replica.ask(&request, false),
            (RegisterReply::Accepted { is_in_sync: true }, true)
        );
    }
}

#[test]
fn an_accepted_proposal_is_reported_until_a_leader_records_its_end() {
    let mut replica = Replica::new();
    let (staged, _) = replica.stage(&accept(5, 7), false).unwrap();
    let open = proposal(id(5, 7), &decided(7));
    assert_eq!(staged.bytes(), open.bytes());
    replica.submit(staged);
    replica.commit();
    let accepted = Register {
        promised: ballot(5),
        accepted: id(5, 7),
        open: Some(open),
        ..Register::default()
    };
    assert_eq!(replica.register.as_ref(), Some(&accepted));
    assert_eq!(replica.row("k"), Item::empty(), "it is not chosen yet");
    let promise = promise_of(replica.ask(&prepare(5), false).0);
    assert_eq!((promise.newer, promise.newest_time), (Some(accepted), 7));

    let (reply, waits) = replica.ask(&prepare_after(5, id(5, 7), &[("k", None)]), false);
    assert_eq!(
        (promise_of(reply).newer, waits),
        (None, false),
        "the next proposal will record it"
    );
    replica.ask(&prepare_after(5, id(5, 7), &[]), false);
    assert_eq!(replica.core.clock().finished(), 0);
    replica.commit();
    assert_eq!(
        (
            &replica.core.register().open,
            replica.core.clock().finished()
        ),
        (&None, 7)
    );
}

#[test]
fn a_promise_has_the_items_that_the_leader_does_not_expect_and_waits_for_their_commit() {
    let mut replica = Replica::new();
    let item = value(THEIRS, 5, b"v");
    replica.ask(&prepare(5), false);
    replica.commit();
    replica.merge(&states("k", &item, Context::empty()));
    let hash = item.state_hash();
    let encoded = Some(ByteBuf::from(item.encode()));
    let request = prepare_after(
        5,
        ProposalId::default(),
        &[None, Some(hash), Some(!hash)].map(|hash| ("k", hash)),
    );
    for is_uncommitted in [true, false] {
        let (reply, waits) = replica.ask(&request, false);
        assert_eq!(
            (promise_of(reply).items, waits),
            (vec![encoded.clone(), None, encoded.clone()], is_uncommitted)
        );
        replica.commit();
    }
}

#[test]
fn a_promise_has_no_value_that_the_leader_knows() {
    let mut item = value(THEIRS, 5, b"known");
    let known = item.token_context();
    item.write(
        Dot {
            writer: THEIRS,
            time: 6,
        },
        &Context::empty(),
        Value::Bytes(b"new"[..].into()),
    );
    let answer = ItemQuery {
        known,
        ..query("k", None)
    }
    .answer(item.clone())
    .unwrap();
    let sent = Item::decode(&answer).unwrap();
    assert!(
        sent.siblings()
            .filter_map(|(_, value)| value.bytes())
            .eq([&b""[..], b"new"])
    );
    assert_eq!(sent.state_hash(), item.state_hash());
}

/// Regression: a promise that was cut before the row that differs seemed to report nothing.
#[test]
fn an_offer_is_not_accepted_over_a_row_that_is_too_large_to_report() {
    let mut request = prepare_after(5, id(5, 7), &[("a", Some(0)), ("k", Some(0))]);
    let RegisterRequest::Prepare { offer, .. } = &mut request else {
        panic!()
    };
    *offer = Some(Box::new(Register {
        promised: ballot(5),
        accepted: id(5, 9),
        open: Some(proposal(id(5, 9), &decided(9))),
        ..Register::default()
    }));

    let mut replica = Replica::new();
    let large = vec![0; troupe_base::limits::PROPOSAL_BYTES_MAX + 1].leak();
    replica.merge(&states(
        "k",
        &value(WriterId(77), 1, large),
        Context::empty(),
    ));
    replica.commit();

    let (reply, _) = replica.ask(&request, false);
    assert_eq!(promise_of(reply).items, [None]);
}

#[test]
fn an_offer_is_accepted_only_by_a_complete_replica_that_has_nothing_to_report() {
    let offered = Register {
        promised: ballot(5),
        accepted: id(5, 9),
        open: Some(proposal(id(5, 9), &decided(9))),
        ..Register::default()
    };
    let mut request = prepare_after(5, id(5, 7), &[("k", Some(0))]);
    let RegisterRequest::Prepare { offer, .. } = &mut request else {
        panic!()
    };
    *offer = Some(Box::new(offered.clone()));
    let accepts = |prepare: fn(&mut Replica), unlisted: Option<&[ItemKey]>| {
        let mut replica = Replica::new();
        prepare(&mut replica);
        let unseen = &|_| Ok(IdempotencyState::Unseen);
        let (staged, reply) = replica
            .core
            .stage_register(NOW, &request, false, &mut |_| Ok(None), unseen, unlisted)
            .unwrap();
        assert!(
            replica.submit(staged).is_empty(),
            "the reply waits for a commit"
        );
        replica.commit();
        let is_accepted = reply == RegisterReply::Accepted { is_in_sync: true };
        assert_eq!(replica.register.as_ref() == Some(&offered), is_accepted);
        is_accepted
    };
    assert!(accepts(|_| (), Some(&[])));
    assert!(!accepts(
        |replica| _ = replica.step(Event::Transition(Transition::Gained)),
        Some(&[])
    ));
    assert!(
        !accepts(|replica| _ = replica.ask(&accept(5, 8), false), Some(&[])),
        "a newer proposal"
    );
    let restore = |replica: &mut Replica| {
        replica.core.restore_register(Register {
            accepted: id(4, 8),
            ..Register::default()
        });
    };
    assert!(!accepts(restore, Some(&[])), "a newer time");
    assert!(!accepts(
        |replica| _ = replica.merge(&states("k", &decided(7), Context::empty())),
        Some(&[])
    ));
    assert!(!accepts(|_| (), None), "the scan has failed");
    assert!(!accepts(|_| (), Some(&[item_key("job")])));
    let delete = |replica: &mut Replica| {
        let mut deleted = Item::empty();
        deleted.write(
            Dot {
                writer: WriterId::REGISTER,
                time: 7,
            },
            &Context::empty(),
            Value::Tombstone,
        );
        replica.merge(&states("job", &deleted, Context::empty()));
    };
    assert!(
        accepts(delete, Some(&[item_key("job")])),
        "its deletion is on its way to the disk"
    );
}

#[test]
fn a_promise_has_as_many_rows_as_fit_and_at_least_one() {
    let keys = vec![query("k", None); 4];
    let row = ByteBuf::from([0; 10]);
    let result = |_| Ok(IdempotencyState::Recorded(row.clone()));
    for (bytes_max, count) in [(0, 1), (19, 1), (20, 2), (35, 3), (99, 4)] {
        let (items, idempotency_records) =
            read_for_leader(&keys, &[ID; 4], bytes_max, &result, |_| {
                Ok(Some(row.clone()))
            })
            .unwrap();
        assert_eq!(
            (items.len(), idempotency_records.len()),
            (count, count),
            "{bytes_max}"
        );
    }
}

#[test]
fn a_request_names_only_items_of_its_shard_and_not_too_many() {
    let other = ShardIndex::all().find(|shard| *shard != index()).unwrap();
    let of = |count| prepare_after(1, ProposalId::default(), &vec![("k", None); count]);
    for request in [of(CONDITIONAL_ITEMS_MAX), accept(1, 1)] {
        assert_eq!(
            [index(), other].map(|shard| request.is_of(shard)),
            [true, false]
        );
    }
    assert!(!of(CONDITIONAL_ITEMS_MAX + 1).is_of(index()));
}

#[test]
fn only_a_complete_or_sole_replica_counts_and_one_that_may_have_lost_promises_refuses() {
    for (transition, is_sole, counts) in [
        (Transition::Gained, false, Ok(false)),
        (Transition::DataLost, false, Err(WriteError::NoCoordinator)),
        (Transition::DataLost, true, Ok(true)),
        (Transition::Dropped, false, Err(WriteError::NoCoordinator)),
        (Transition::Dropped, true, Err(WriteError::NoCoordinator)),
    ] {
        let mut replica = Replica::new();
        replica.step(Event::Transition(transition));
        let reply = replica.stage(&prepare(5), is_sole);
        assert_eq!(
            reply.map(|(_, reply)| promise_of(reply).is_in_sync),
            counts,
            "{transition:?}"
        );
    }
}

#[test]
fn a_full_disk_refuses_only_a_register_that_holds_a_new_value() {
    let mut deleted = Item::empty();
    deleted.write(
        Dot {
            writer: WriterId::REGISTER,
            time: 9,
        },
        &Context::empty(),
        Value::Tombstone,
    );
    let mut replica = Replica::new();
    for (request, is_sole, expected) in [
        (accept(5, 7), false, true),
        (prepare(6), false, false),
        (accept_of(id(6, 9), &deleted), false, false),
        (accept(6, 11), true, false),
    ] {
        replica.ask(&request, is_sole);
        let writes = &replica.pending.last().unwrap().1;
        let is_expected =
            |write: &Write| matches!(write, Write::PutRegister { grows, .. } if *grows == expected);
        assert!(writes.iter().any(is_expected), "{writes:?}");
    }
}

#[test]
fn a_refused_proposal_is_forgotten_and_the_register_is_stored_again() {
    let mut replica = Replica::new();
    replica.ask(&prepare(5), false);
    replica.commit();
    replica.ask(&accept(6, 7), false);
    replica.refuse();
    replica.register = None;
    replica.store_row();
    assert_eq!(
        replica.register,
        Some(Register {
            promised: ballot(5),
            ..Register::default()
        })
    );
}

#[test]
fn a_sole_replica_stores_a_proposal_in_the_commit_that_accepts_it() {
    let mut replica = Replica::new();
    assert_eq!(
        replica.ask(&accept(5, 7), true),
        (RegisterReply::Finished, true)
    );
    assert_eq!(
        replica.ask(&accept(5, 7), true),
        (RegisterReply::Finished, true)
    );
    replica.commit();
    assert_eq!(
        (replica.row("k"), &replica.core.register().open),
        (decided(7), &None)
    );
    let (older, _) = replica.ask(&accept(5, 3), true);
    assert_eq!(
        older,
        RegisterReply::Accepted { is_in_sync: true },
        "an outranked proposal is not stored"
    );
}

#[test]
fn a_repeated_proposal_waits_for_its_register_even_if_its_rows_are_stored() {
    let mut replica = Replica::new();
    replica.rows.insert(item_key("k"), decided(7));
    for _ in 0..2 {
        assert_eq!(
            replica.ask(&accept(5, 7), true),
            (RegisterReply::Finished, true)
        );
    }
    assert_eq!(replica.commit(), [ok(1), ok(2)]);
}

#[test]
fn no_write_takes_a_proposal_to_other_replicas_before_its_commit_has_chosen_it() {
    let refusal = |replica: &mut Replica, key, plan| {
        replica
            .core
            .stage(NOW, &[item_write(key)], plan, &mut |_| Ok(None))
            .err()
    };
    let mut replica = Replica::new();
    replica.ask(&accept(5, 7), true);
    assert_eq!(
        refusal(&mut replica, "k", replicated_plan()),
        Some(WriteError::Overloaded)
    );
    assert_eq!(refusal(&mut replica, "other", replicated_plan()), None);
    assert_eq!(refusal(&mut replica, "k", sole_plan()), None);
    replica.commit();
    replica.write("k", &decided(7).token_context(), b"in flight");
    assert_eq!(refusal(&mut replica, "k", replicated_plan()), None);
}

#[test]
fn a_proposal_for_which_the_committer_had_no_room_holds_back_no_write() {
    let mut replica = Replica::new();
    drop(replica.stage(&accept(5, 7), true).unwrap());

    replica.write("k", &Context::empty(), b"in flight");
    let writes = [item_write("k")];
    let staged = replica
        .core
        .stage(NOW, &writes, replicated_plan(), &mut |_| Ok(None));
    assert_eq!(staged.err(), None);
}

#[test]
fn a_copied_promise_binds_at_once_and_is_stored_before_it_is_repeated() {
    let mut replica = Replica::new();
    let theirs = Register {
        promised: ballot(5),
        ..Register::default()
    };
    let state = |replica: &Replica| {
        let acceptor = replica.core.acceptor();
        (acceptor.revision(), acceptor.is_promise_stored())
    };
    replica.copy(&theirs);
    assert_eq!(state(&replica), (1, false));
    assert_eq!(
        replica.ask(&prepare(4), false).0,
        RegisterReply::Rejected(ballot(5))
    );
    assert!(replica.ask(&prepare(5), false).1);
    replica.commit();
    replica.copy(&theirs);
    assert_eq!(
        (state(&replica), &replica.register),
        ((2, true), &Some(theirs))
    );
    assert!(!replica.store_row());

    replica.step(Event::Removed);
    assert_eq!(state(&replica), (3, true));
    replica.store_row();
    assert_eq!(
        replica.register,
        Some(Register::default()),
        "the shard's new replicas have it"
    );
}

#[test]
fn a_stored_register_binds_after_a_restart() {
    let mut replica = Replica::new();
    let stored = Register {
        promised: ballot(5),
        accepted: id(5, 7),
        ..Register::default()
    };
    replica.core.restore_register(stored);
    assert_eq!(
        replica.ask(&prepare(4), false).0,
        RegisterReply::Rejected(ballot(5))
    );
    assert_eq!(replica.core.clock().finished(), 7);
    assert!(replica.core.acceptor().is_promise_stored());
}

/// The replicas that lack the states may be a majority, so the leader's own copy is not enough.
#[test]
fn decided_states_go_to_the_other_replicas_even_if_they_change_nothing_here() {
    let mut replica = Replica::new();
    let sent = states("k", &decided(7), Context::empty());
    let layout = replicated_plan().layout;
    let staged = replica
        .core
        .stage_decided(NOW, &sent, layout, &mut |_| found(&decided(7)))
        .unwrap();
    let effects = replica.submit(staged);
    assert!(
        matches!(&effects[..], [Effect::SendMerge { states, .. }, Effect::ScheduleTick] if *states == sent)
    );
    assert!(!replica.core.awaits_answers());
    assert_eq!(replica.commit(), []);
    assert!(replica.core.awaits_answers());
    assert_eq!(
        replica.step(Event::PeerAnswered {
            batch: BatchId(0),
            peer: B,
            durable: true
        }),
        [ok(1)]
    );
}

#[test]
fn idempotency_records_are_stored_and_count_towards_the_bytes_in_flight() {
    let mut replica = Replica::new();
    let mut sent = States::default();
    sent.idempotency_records
        .recorded
        .push((ID, ByteBuf::from([0; 10])));
    assert_eq!(replica.merge(&sent), []);
    assert_eq!(
        replica.core.bytes_in_flight(),
        sent.idempotency_records.bytes()
    );
    let writes = &replica.pending[0].1;
    assert!(
        matches!(&writes[..], [Write::IdempotencyRecords { added, grows: true, .. }] if *added == sent.idempotency_records)
    );
}

#[test]
fn decided_states_need_a_majority_even_where_a_write_needs_one_copy() {
    let mut version = Arc::unwrap_or_clone(versions(&[&[1, 2, 3]]).remove(0));
    version.parameters.consistency = Consistency::Dangerous;
    let mut replica = Replica::new();
    let sent = states("k", &decided(7), Context::empty());
    let staged = replica
        .core
        .stage_decided(NOW, &sent, Layout::new(version.into()), &mut |_| Ok(None))
        .unwrap();
    replica.submit(staged);
    assert_eq!(replica.commit(), []);
}
