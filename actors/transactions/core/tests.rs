//! Tests of a leader against scripted replicas. Node 1 leads, and the tests compare its effects as
//! text.

use super::*;
use std::sync::OnceLock;
use troupe_base::clock::WallMs;
use troupe_base::cluster_time::ClusterTime;
use troupe_base::ids::{BucketId, Partition, PartitionKey, SortKey, WriterId};
use troupe_base::limits::LINEAGE_LEADERS_MAX;
use troupe_causality::{Dot, Item, Value};
use troupe_quorum::message::transaction::{
    ItemAction, ItemOperation, Transaction, TransactionBody,
};
use troupe_shard::Condition;
use troupe_test_fakes::layouts::{held_by, versions};

const ACCEPTED: RegisterReply = RegisterReply::Accepted { is_in_sync: true };
const COMPETITOR: RegisterBallot = RegisterBallot {
    round: 50,
    leader: 9,
};
const PREEMPTED: RegisterReply = RegisterReply::Rejected(COMPETITOR);
const UNKNOWN: WriteError = WriteError::Unknown(UnknownCause::Replicas);

fn node(number: u8) -> NodeId {
    NodeId([number; 32])
}

fn partition() -> Partition {
    Partition::new(BucketId([1; 32]), PartitionKey::new("pk").unwrap())
}

fn plan(nodes: u8) -> DecisionPlan {
    static LAYOUTS: [OnceLock<Layout>; 6] = [const { OnceLock::new() }; 6];
    let nodes: Vec<NodeId> = (1..=nodes).map(node).collect();
    let layout = LAYOUTS[nodes.len()].get_or_init(|| held_by(&nodes)).clone();
    let peers = nodes[1..].to_vec();
    let limits = ShardLimits::default();
    DecisionPlan {
        node: node(1),
        shard: partition().shard(),
        layout,
        peers,
        leader: 1,
        limits,
        may_offer: false,
        may_omit_copies: true,
    }
}

fn group(condition: Option<Condition>, value: Value<'static>) -> Vec<QueuedTransaction> {
    let sort_key = SortKey::new("key").unwrap();
    let action = Some(ItemAction::Set(value));
    let body = TransactionBody::Operations(vec![ItemOperation {
        sort_key,
        condition,
        wants_values: false,
        action,
    }]);
    let transaction = Transaction {
        partition: partition(),
        once: None,
        body,
        answer_bytes_max: 0,
        quota: None,
    };
    vec![QueuedTransaction {
        transaction: transaction.into(),
        candidates: None,
        quota: None,
        may_record: true,
    }]
}

fn create() -> Vec<QueuedTransaction> {
    group(Some(Condition::Absent), Value::Bytes(b"new"[..].into()))
}

fn existing() -> Item<'static> {
    let mut item = Item::empty();
    item.write(
        Dot {
            writer: WriterId(7),
            time: 1,
        },
        &Context::empty(),
        Value::Bytes(b"old"[..].into()),
    );
    item
}

/// A register whose proposal of no items is open.
fn open(accepted: ProposalId, origin: RegisterBallot) -> Register {
    let open = Some(Proposal {
        origin,
        previous: 0,
        states: Arc::default(),
    });
    let lineage = Lineage::default().followed_by(ProposalId {
        ballot: origin,
        ..accepted
    });
    Register {
        promised: accepted.ballot,
        accepted,
        open,
        lineage,
    }
}

/// Returns a register in which the competing leader has finished a proposal that follows the
/// proposals in `lineage`.
fn finished_after(lineage: Lineage) -> Register {
    let accepted = ProposalId {
        ballot: COMPETITOR,
        time: 1 << 40,
    };
    Register {
        promised: COMPETITOR,
        accepted,
        open: None,
        lineage: lineage.followed_by(accepted),
    }
}

/// A lineage of so many other leaders that it says nothing about earlier proposals.
fn displaced() -> Lineage {
    let id = |leader| ProposalId {
        ballot: RegisterBallot { round: 40, leader },
        time: 1 << 30,
    };
    (100..)
        .take(LINEAGE_LEADERS_MAX)
        .map(id)
        .fold(Lineage::default(), Lineage::followed_by)
}

struct Leader {
    decision: Decision,
    /// The last request to each replica.
    asked: BTreeMap<u8, (PhaseId, RegisterRequest)>,
    storing: PhaseId,
    /// The first effects.
    began: String,
    /// What the replicas report with their promises.
    item: Item<'static>,
    newer: Option<Register>,
}

impl Leader {
    fn of((decision, effects): (Decision, Vec<Effect>)) -> Leader {
        let (asked, storing, began) = Default::default();
        let mut leader = Leader {
            decision,
            asked,
            storing,
            began,
            item: Item::empty(),
            newer: None,
        };
        leader.began = leader.describe(effects);
        leader
    }

    fn new(plan: DecisionPlan) -> Leader {
        Leader::of(Decision::start(LeaderTerm::default(), plan, create()))
    }

    /// A leader that has asked itself and node 2 to accept its proposal.
    fn proposing() -> Leader {
        let mut leader = Leader::new(plan(3));
        assert_eq!(leader.promised(), "accept 1, accept 2");
        leader
    }

    /// A leader that has kept its ballot, and has made node 2 an offer.
    fn offering() -> Leader {
        let mut earlier = Leader::proposing();
        earlier.finished();
        let plan = DecisionPlan {
            may_offer: true,
            ..plan(3)
        };
        let mut leader = Leader::of(Decision::start(earlier.decision.term(), plan, create()));
        assert_eq!(leader.promise(1), "offer 2");
        leader
    }

    fn next(&self, requests: Vec<QueuedTransaction>) -> Leader {
        Leader::of(Decision::start(
            self.decision.term(),
            DecisionPlan {
                leader: 2,
                ..plan(3)
            },
            requests,
        ))
    }

    fn describe(&mut self, effects: Vec<Effect>) -> String {
        let describe = |effect| match effect {
            Effect::Ask {
                phase,
                node,
                request,
            } => {
                let name = match request {
                    RegisterRequest::Accept { .. } => "accept",
                    RegisterRequest::Prepare { offer: Some(_), .. } => "offer",
                    RegisterRequest::Prepare { offer: None, .. } => "prepare",
                };
                self.asked.insert(node.0[0], (phase, request));
                format!("{name} {}", node.0[0])
            }
            Effect::Store(phase, states, _) => {
                self.storing = phase;
                format!("store {}", states.items.len())
            }
            Effect::HandOver(_) => "hand over".to_owned(),
            Effect::Backoff(ms) => format!("pause {ms}"),
            Effect::Finish(results) => match &results[..] {
                [] => "done".to_owned(),
                [Ok(_)] => "applied".to_owned(),
                [Err(WriteError::ConditionFailed(_))] => "ConditionFailed".to_owned(),
                [Err(error)] => format!("{error:?}"),
                _ => panic!("{results:?}"),
            },
        };
        effects
            .into_iter()
            .map(describe)
            .collect::<Vec<_>>()
            .join(", ")
    }

    fn step(&mut self, event: Event) -> String {
        let now = LeaderTime {
            wall: WallMs(1000),
            cluster: ClusterTime::default(),
            jobs: WallMs(1000),
            step: troupe_base::cluster_time::ClockStep::default(),
        };
        let effects = self.decision.step(now, event);
        self.describe(effects)
    }

    fn replied(&self, from: u8, reply: Result<RegisterReply, WriteError>) -> Event {
        Event::Replied {
            phase: self.asked[&from].0,
            node: node(from),
            reply,
        }
    }

    fn reply(&mut self, from: u8, reply: RegisterReply) -> String {
        self.step(self.replied(from, Ok(reply)))
    }

    fn fail(&mut self, from: u8, error: WriteError) -> String {
        self.step(self.replied(from, Err(error)))
    }

    fn promise_of(&self, from: u8, is_in_sync: bool) -> RegisterReply {
        let RegisterRequest::Prepare { items, .. } = &self.asked[&from].1 else {
            panic!("no promise is due")
        };
        let state =
            |hash| (hash != Some(self.item.state_hash())).then(|| self.item.encode().into());
        let items = items.iter().map(|query| state(query.hash)).collect();
        let newer = self.newer.clone();
        let (idempotency_records, clock) = Default::default();
        RegisterReply::Promised(Box::new(RegisterPromise {
            is_in_sync,
            newer,
            newest_time: 0,
            items,
            idempotency_records,
            clock,
            has_unlisted_keys: false,
        }))
    }

    fn promise(&mut self, from: u8) -> String {
        self.reply(from, self.promise_of(from, true))
    }

    /// The nodes 1 and 2 promise.
    fn promised(&mut self) -> String {
        assert!(self.promise(1).starts_with("prepare 2"));
        self.promise(2)
    }

    /// The nodes 1 and 2 accept, and the states are stored.
    fn finished(&mut self) -> String {
        self.reply(1, ACCEPTED);
        assert!(self.reply(2, ACCEPTED).starts_with("store"));
        self.stored()
    }

    fn stored(&mut self) -> String {
        self.step(Event::Stored(self.storing, Ok(())))
    }

    fn ballot(&self) -> RegisterBallot {
        match self.asked[&1].1 {
            RegisterRequest::Prepare { ballot, .. } => ballot,
            RegisterRequest::Accept { id, .. } => id.ballot,
        }
    }

    /// The register that the replicas are asked to accept.
    fn proposal(&self) -> Register {
        let RegisterRequest::Accept {
            id,
            proposal,
            lineage,
        } = self.asked[&1].1.clone()
        else {
            panic!()
        };
        Register {
            promised: id.ballot,
            accepted: id,
            open: Some(proposal),
            lineage,
        }
    }

    /// Node 2 rejects the proposal, and the leader starts again after a pause.
    fn preempted(&mut self) -> String {
        assert_eq!(self.reply(2, PREEMPTED), "pause 8");
        self.step(Event::Resumed(vec![node(2), node(3)]))
    }

    /// Preempts every ballot until the leader stops retrying. Returns the backoffs in milliseconds
    /// and the last effect.
    fn preempted_for_ever(&mut self) -> (Vec<u64>, String) {
        let mut backoffs = Vec::new();
        loop {
            let mut effects = (0..CONDITIONAL_BALLOTS_MAX).map(|_| self.reply(1, PREEMPTED));
            let effect = effects
                .find(|effect| effect != "prepare 1")
                .expect("it pauses or gives up");
            let Some(ms) = effect.strip_prefix("pause ") else {
                return (backoffs, effect);
            };
            backoffs.push(ms.parse().unwrap());
            assert_eq!(self.step(Event::Resumed(vec![node(2)])), "prepare 1");
        }
    }
}

#[test]
fn a_write_is_answered_once_a_majority_has_accepted_and_stored_it() {
    let mut leader = Leader::new(plan(3));
    assert_eq!(
        (leader.began.as_str(), leader.ballot()),
        (
            "prepare 1",
            RegisterBallot {
                round: 1,
                leader: 1
            }
        )
    );
    let stale = leader.replied(1, Ok(PREEMPTED));
    let first_phase = leader.asked[&1].0;
    assert_eq!(
        [leader.promise(1), leader.promise(2)],
        ["prepare 2", "accept 1, accept 2"]
    );
    assert!(matches!(leader.decision.proposed(), Some([Ok(_)])));
    assert_eq!(leader.step(stale), "");
    assert_eq!(
        [leader.reply(2, ACCEPTED), leader.reply(1, ACCEPTED)],
        ["", "store 1"]
    );
    let stale = Event::Stored(first_phase, Ok(()));
    for ignored in [
        stale,
        Event::Late,
        Event::PeerLostData,
        Event::Resumed(Vec::new()),
    ] {
        assert_eq!(leader.step(ignored), "");
    }
    assert_eq!(
        [leader.stored(), leader.step(Event::Stalled)],
        ["applied", ""]
    );

    let mut next = leader.next(create());
    assert_eq!(next.promised(), "accept 1, accept 2");
    assert_eq!(next.ballot(), leader.ballot(), "the term goes on");
    assert_eq!(
        next.proposal().finished_time(),
        leader.proposal().accepted.time
    );
    next.step(Event::PeerLostData);
    assert_eq!(
        next.ballot(),
        RegisterBallot {
            round: 2,
            leader: 1
        },
        "the votes so far are void"
    );
}

#[test]
fn an_offer_is_accepted_by_another_replica_first_and_by_the_leader_last() {
    let mut leader = Leader::offering();
    assert_eq!(leader.step(Event::Superseded), "");
    assert_eq!(
        [leader.reply(2, ACCEPTED), leader.reply(1, ACCEPTED)],
        ["accept 1", "store 1"]
    );
    assert_eq!(
        [leader.stored(), leader.next(create()).began],
        ["applied", "prepare 1"]
    );
    let mut leader = Leader::offering();
    assert_eq!(
        [leader.reply(2, ACCEPTED), leader.reply(1, PREEMPTED)],
        ["accept 1", "pause 8"]
    );
    assert!(leader.decision.proposed().is_some(), "node 2 has it");
}

#[test]
fn a_declined_offer_counts_as_a_plain_prepare() {
    let mut leader = Leader::offering();
    let ballot = leader.ballot();
    leader.item = existing();
    assert_eq!(
        [leader.promise(2), leader.stored()],
        ["store 1", "ConditionFailed"]
    );
    assert_eq!(leader.next(create()).ballot(), ballot);
    assert_eq!(
        Leader::offering().fail(2, WriteError::NoCoordinator),
        "prepare 3"
    );
    assert_eq!(
        Leader::offering().fail(2, WriteError::InsufficientStorage(None)),
        "prepare 2"
    );
}

#[test]
fn an_offer_that_may_have_been_accepted_is_outranked_before_the_group_is_evaluated_again() {
    let mut leader = Leader::offering();
    assert_eq!(
        [leader.fail(2, UNKNOWN), leader.reply(3, ACCEPTED)],
        ["offer 3", "accept 1"]
    );
    let mut leader = Leader::offering();
    let ballot = leader.ballot();
    assert_eq!(leader.step(Event::Late), "offer 3");
    leader.item = existing();
    assert_eq!(
        [leader.promise(3), leader.promised()],
        ["prepare 1", "accept 1, accept 2"]
    );
    assert!(leader.ballot() > ballot && leader.proposal().bytes() == 0);
    assert_eq!(
        [leader.finished(), leader.promised()],
        ["prepare 1", "ConditionFailed"]
    );
}

#[test]
fn no_offer_is_made_without_a_kept_ballot_or_if_it_needs_more_than_one_other_replica() {
    let mut earlier = Leader::proposing();
    earlier.finished();
    let changing = Layout::of(versions(&[&[1, 2, 3], &[1, 4, 5]]), BTreeMap::new(), 0);
    for (term, plan, asked) in [
        (LeaderTerm::default(), plan(3), "prepare 2"),
        (earlier.decision.term(), plan(2), "offer 2"),
        (earlier.decision.term(), plan(5), "prepare 2, prepare 3"),
        (
            earlier.decision.term(),
            DecisionPlan {
                layout: changing,
                ..plan(5)
            },
            "prepare 2, prepare 4",
        ),
    ] {
        let mut leader = Leader::of(Decision::start(
            term,
            DecisionPlan {
                may_offer: true,
                ..plan
            },
            create(),
        ));
        assert_eq!(leader.promise(1), asked);
    }
}

#[test]
fn a_leader_that_is_incomplete_or_reaches_no_peer_makes_no_offer() {
    let term = {
        let mut earlier = Leader::proposing();
        earlier.finished();
        earlier.decision.term()
    };
    for (is_in_sync, peers, effects) in [
        (false, plan(3).peers, "prepare 2, prepare 3"),
        (true, Vec::new(), "NoCoordinator"),
    ] {
        let plan = DecisionPlan {
            may_offer: true,
            peers,
            ..plan(3)
        };
        let mut leader = Leader::of(Decision::start(term, plan, create()));
        assert_eq!(leader.reply(1, leader.promise_of(1, is_in_sync)), effects);
    }
}

#[test]
fn a_full_disk_is_not_sent_an_offer_again_that_another_replica_may_have() {
    let mut leader = Leader::offering();
    assert_eq!(leader.fail(2, UNKNOWN), "offer 3");
    assert_eq!(
        leader.fail(3, WriteError::InsufficientStorage(None)),
        "prepare 1"
    );
}

#[test]
fn a_sole_replica_finishes_a_proposal_at_once_and_no_peer_can() {
    let mut leader = Leader::new(plan(1));
    assert_eq!(
        [leader.promise(1), leader.reply(1, RegisterReply::Finished)],
        ["accept 1", "applied"]
    );
    assert_eq!(Leader::proposing().reply(2, RegisterReply::Finished), "");
}

#[test]
fn a_replica_that_is_late_failed_or_incomplete_is_replaced_by_the_next() {
    let reasons: [fn(&Leader) -> Event; 3] = [
        |_| Event::Late,
        |leader| leader.replied(2, Err(UNKNOWN)),
        |leader| leader.replied(2, Ok(leader.promise_of(2, false))),
    ];
    for (reason, next) in reasons.into_iter().zip([3, 3, 2]) {
        let mut leader = Leader::new(plan(3));
        leader.promise(1);
        assert_eq!(leader.step(reason(&leader)), "prepare 3");
        assert_eq!(
            leader.promise(3),
            format!("accept 1, accept {next}"),
            "one that has answered"
        );
    }
}

#[test]
fn without_a_majority_a_leader_refuses_what_it_has_not_proposed_and_asks_again_otherwise() {
    let mut leader = Leader::new(plan(3));
    leader.promise(1);
    assert_eq!(
        [2, 3].map(|peer| leader.fail(peer, UNKNOWN)),
        ["prepare 3", "NoCoordinator"]
    );
    let mut leader = Leader::proposing();
    leader.reply(1, ACCEPTED);
    leader.newer = Some(leader.proposal());
    assert_eq!(
        [2, 3].map(|peer| leader.fail(peer, UNKNOWN)),
        ["accept 3", "prepare 1"]
    );
    assert_eq!(
        [leader.promised(), leader.finished()],
        ["accept 1, accept 2", "applied"]
    );
}

#[test]
fn each_live_version_needs_its_majority_and_receiving_replicas_count_in_the_new_one() {
    let layout = Layout::of(versions(&[&[1, 2, 3], &[1, 4, 5]]), BTreeMap::new(), 0);
    let mut leader = Leader::new(DecisionPlan { layout, ..plan(5) });
    assert_eq!(leader.promise(1), "prepare 2, prepare 4");
    assert_eq!(leader.promise(2), "");
    assert_eq!(
        leader.reply(4, leader.promise_of(4, false)),
        "accept 1, accept 2, accept 4"
    );
}

#[test]
fn a_refusal_is_answered_at_once_unless_it_rests_on_a_value_that_a_majority_may_lack() {
    let mut earlier = Leader::proposing();
    earlier.finished();
    let mut leader = Leader {
        item: existing(),
        ..earlier.next(create())
    };
    assert_eq!(leader.promised(), "ConditionFailed");

    let mut leader = Leader::of(Decision::start(earlier.decision.term(), plan(5), create()));
    assert_eq!(
        [leader.promise(1), leader.promise(2)],
        ["prepare 2, prepare 3", ""]
    );
    leader.item = existing();
    assert_eq!(
        leader.promise(3),
        "prepare 2",
        "an equal hash does not show what its clock covers"
    );
    assert_eq!(
        [leader.promise(2), leader.stored()],
        ["store 1", "ConditionFailed"]
    );
}

#[test]
fn a_value_that_the_leaders_clock_covers_stays_deleted_although_a_peer_holds_it() {
    // The leader has collected the tombstone, and node 2 has missed the deletion.
    let mut leader = Leader::new(plan(3));
    let RegisterReply::Promised(mut own) = leader.promise_of(1, true) else {
        panic!("it is a promise")
    };
    own.clock = existing().token_context();
    leader.reply(1, RegisterReply::Promised(own));
    leader.item = existing();
    leader.promise(2);

    assert_eq!(leader.finished(), "applied");
}

#[test]
fn a_new_leader_proposes_before_its_first_answer_unless_it_is_the_only_replica() {
    let mut leader = Leader {
        item: existing(),
        ..Leader::new(plan(3))
    };
    assert_eq!(
        [leader.promised(), leader.finished()],
        ["accept 1, accept 2", "ConditionFailed"]
    );
    assert_eq!(
        Leader {
            item: existing(),
            ..leader.next(create())
        }
        .promised(),
        "ConditionFailed"
    );
    assert_eq!(
        Leader {
            item: existing(),
            ..Leader::new(plan(1))
        }
        .promise(1),
        "ConditionFailed"
    );
}

#[test]
fn a_preempted_leader_backs_off_ever_longer_and_tries_harder_once_it_has_proposed() {
    let mut leader = Leader::new(plan(3));
    assert_eq!(
        leader.preempted_for_ever(),
        (CONDITIONAL_BACKOFFS_MS.to_vec(), "Preempted".to_owned())
    );
    assert!(leader.ballot() > COMPETITOR);
    let mut longer = CONDITIONAL_BACKOFFS_MS.to_vec();
    longer.resize(CONDITIONAL_BACKOFFS_IN_DOUBT_MAX, longer[longer.len() - 1]);
    assert_eq!(
        Leader::proposing().preempted_for_ever(),
        (longer, format!("{UNKNOWN:?}"))
    );
    let mut resolver = Leader::of(Decision::resolve(
        LeaderTerm::default(),
        plan(3),
        Leader::proposing().proposal(),
    ));
    assert_eq!(
        resolver.preempted_for_ever(),
        (CONDITIONAL_BACKOFFS_MS.to_vec(), "done".to_owned())
    );
}

#[test]
fn a_preempted_decision_without_requests_ends_instead_of_backing_off() {
    let mut busy = Leader::proposing();
    busy.finished();
    let mut empty = busy.next(Vec::new());
    assert_eq!(empty.reply(1, PREEMPTED), "done");
    assert!(empty.next(create()).ballot() > COMPETITOR);

    let nothing = Register::default();
    let mut idle = Leader::of(Decision::resolve(LeaderTerm::default(), plan(3), nothing));
    assert_eq!(idle.preempted_for_ever(), (Vec::new(), "done".to_owned()));
}

#[test]
fn a_leader_backs_off_for_a_competitor_at_work_but_not_for_ballots_that_it_has_missed() {
    let mut leader = Leader::new(plan(3));
    assert_eq!(
        [leader.reply(1, PREEMPTED), leader.promise(1)],
        ["prepare 1", "prepare 2"]
    );
    assert_eq!(
        [leader.reply(2, PREEMPTED), leader.promise(1)],
        ["prepare 1", "prepare 2"]
    );
    assert_eq!(leader.reply(2, PREEMPTED), "pause 8");

    let mut busy = Leader::proposing();
    busy.finished();
    assert_eq!(busy.next(create()).reply(1, PREEMPTED), "pause 8");
    let mut idle = Leader::of(Decision::start(
        busy.decision.term().after_idling(),
        plan(3),
        create(),
    ));
    assert_eq!(idle.reply(1, PREEMPTED), "prepare 1");
    let mut superseded = busy.next(create());
    assert_eq!(superseded.step(Event::Superseded), "Yielded");
    assert_eq!(superseded.next(create()).reply(1, PREEMPTED), "prepare 1");
}

#[test]
fn a_leader_gives_way_once_to_one_that_has_returned_unless_it_is_about_to_finish() {
    assert_eq!(Leader::new(plan(3)).step(Event::Superseded), "Yielded");
    let mut leader = Leader::proposing();
    assert_eq!(
        [leader.step(Event::Superseded), leader.reply(2, PREEMPTED)],
        ["", "pause 8"]
    );
    assert_eq!(
        [
            leader.step(Event::Superseded),
            leader.step(Event::Resolved(None))
        ],
        ["hand over", "pause 32"]
    );
    assert_eq!(leader.step(Event::Superseded), "");
}

#[test]
fn a_leader_whose_hand_over_has_failed_yields_again_once_it_is_preempted() {
    let mut leader = Leader::proposing();
    assert_eq!(leader.reply(2, PREEMPTED), "pause 8");
    assert_eq!(leader.step(Event::Superseded), "hand over");
    assert_eq!(leader.step(Event::Resolved(None)), "pause 32");
    assert_eq!(leader.step(Event::Resumed(vec![node(2)])), "prepare 1");
    assert_eq!(leader.step(Event::Superseded), "");

    assert_eq!(leader.reply(1, PREEMPTED), "prepare 1");
    assert_eq!(leader.step(Event::Superseded), "hand over");
}

#[test]
fn a_proposal_is_cancelled_only_if_no_replica_can_have_it() {
    let mut refused = Leader::new(plan(3));
    assert_eq!(refused.fail(1, UNKNOWN), "NoCoordinator");
    for (error, effect) in [
        (WriteError::Overloaded, "Overloaded"),
        (UNKNOWN, "hand over"),
    ] {
        let mut leader = refused.next(create());
        assert_eq!(
            [leader.promised(), leader.fail(1, error)],
            ["accept 1", effect]
        );
    }
    let mut leader = Leader::proposing();
    assert_eq!(
        leader.fail(1, WriteError::Overloaded),
        "hand over",
        "node 2 was asked too"
    );
    assert!(leader.next(create()).ballot() > leader.ballot());
    let mut leader = Leader::proposing();
    assert_eq!(
        [leader.preempted(), leader.promised()],
        ["prepare 1", "accept 1"]
    );
    assert_eq!(
        leader.fail(1, WriteError::Overloaded),
        "hand over",
        "node 2 was asked before"
    );
}

#[test]
fn a_refused_leader_asks_its_own_replica_first_until_that_has_accepted_a_value() {
    let mut leader = Leader::new(plan(3));
    assert_eq!(leader.step(Event::Stalled), "Overloaded");
    let set = |value| group(None, value);
    for (value, asked) in [
        (Value::Tombstone, "accept 1"),
        (Value::Bytes(b"1"[..].into()), "accept 1"),
        (Value::Tombstone, "accept 1, accept 2"),
        (Value::Tombstone, "accept 1, accept 2"),
    ] {
        leader = Leader {
            item: existing(),
            ..leader.next(set(value))
        };
        assert_eq!([leader.promised(), leader.finished()], [asked, "applied"]);
    }
}

#[test]
fn a_leader_that_has_handed_over_answers_by_the_status() {
    for (status, effect) in [
        (Some(ProposalStatus::Finished), "applied"),
        (Some(ProposalStatus::Aborted), "Overloaded"),
        (None, "pause 8"),
    ] {
        let mut leader = Leader::proposing();
        assert_eq!(
            [leader.step(Event::Stalled), leader.step(Event::Stalled)],
            ["hand over", ""]
        );
        assert_eq!(leader.step(Event::Resolved(status)), effect);
    }
}

#[test]
fn an_interrupted_leader_finds_the_fate_of_its_proposal_in_the_lineage() {
    let interrupted = |lineage: Lineage| {
        let mut leader = Leader {
            newer: Some(finished_after(lineage)),
            ..Leader::proposing()
        };
        leader.preempted();
        (leader.promised(), leader)
    };
    let (effect, mut chosen) = interrupted(Leader::proposing().proposal().lineage);
    assert_eq!([effect, chosen.stored()], ["store 1", "applied"]);
    let (effect, mut aborted) = interrupted(Lineage::default());
    assert_eq!(
        (effect.as_str(), aborted.decision.proposed()),
        ("prepare 1", None)
    );
    aborted.item = existing();
    aborted.promised();
    assert_eq!(
        aborted.finished(),
        "ConditionFailed",
        "it is evaluated again, on the rows after the rival's"
    );
    assert_eq!(interrupted(displaced()).0, format!("{UNKNOWN:?}"));
}

#[test]
fn results_count_as_chosen_only_while_the_groups_own_proposal_is_stored() {
    let mut leader = Leader::proposing();
    let own = leader.proposal().accepted;
    leader.reply(1, ACCEPTED);
    assert_eq!(leader.decision.chosen(), None);
    leader.reply(2, ACCEPTED);
    assert_eq!(leader.decision.chosen().map(|(id, _)| id), Some(own));

    // This leader still has its own results while it stores the competing proposal that invalidates
    // them.
    let mut leader = Leader::proposing();
    leader.newer = Some(open(
        ProposalId {
            ballot: COMPETITOR,
            ..own
        },
        COMPETITOR,
    ));
    leader.preempted();
    leader.promised();
    leader.reply(1, ACCEPTED);
    assert_eq!(leader.reply(2, ACCEPTED), "store 0");
    assert_eq!(leader.decision.chosen(), None);
}

#[test]
fn a_higher_open_proposal_is_finished_first_and_not_mistaken_for_the_leaders_own() {
    let own = Leader::proposing().proposal().accepted;
    for (origin, time) in [(COMPETITOR, own.time), (own.ballot, own.time - 1)] {
        let mut leader = Leader {
            newer: Some(open(
                ProposalId {
                    ballot: COMPETITOR,
                    time,
                },
                origin,
            )),
            ..Leader::proposing()
        };
        assert_eq!(
            [leader.preempted(), leader.promised()],
            ["prepare 1", "accept 1"]
        );
        assert_eq!(
            leader.proposal().origin(),
            Some(ProposalId {
                ballot: origin,
                time
            })
        );
        assert!(
            leader.decision.proposed().is_some(),
            "the own one is void only once that is chosen"
        );
        assert_eq!(
            [leader.finished(), leader.promised()],
            ["prepare 1", "accept 1"]
        );
        let Register {
            accepted, lineage, ..
        } = leader.proposal();
        assert_eq!(
            lineage,
            leader.newer.as_ref().unwrap().lineage.followed_by(accepted)
        );
        assert_eq!(leader.proposal().finished_time(), time);
    }
}

#[test]
fn a_leader_that_finishes_an_earlier_proposal_of_its_ballot_does_not_answer_for_the_present_one() {
    let own = Leader::proposing().proposal().accepted;
    let earlier = open(
        ProposalId {
            ballot: COMPETITOR,
            time: own.time - 1,
        },
        own.ballot,
    );
    let mut leader = Leader {
        newer: Some(earlier),
        ..Leader::proposing()
    };
    leader.preempted();
    leader.promised();
    assert_eq!(leader.finished(), "prepare 1");
}

#[test]
fn resolving_finishes_or_outranks_a_proposal_and_tells_all_replicas() {
    let mut earlier = Leader::proposing();
    earlier.finished();
    let ballot = RegisterBallot {
        round: 7,
        leader: 7,
    };
    let doubted = open(
        ProposalId {
            ballot,
            time: 1 << 20,
        },
        ballot,
    );
    let resolve =
        |doubted| Leader::of(Decision::resolve(earlier.decision.term(), plan(3), doubted));
    for (newer, status) in [
        (Some(doubted.clone()), ProposalStatus::Finished),
        (None, ProposalStatus::Aborted),
    ] {
        let mut leader = Leader {
            newer,
            ..resolve(doubted.clone())
        };
        assert!(leader.ballot() > doubted.accepted.ballot);
        assert_eq!(
            [leader.promised(), leader.finished()],
            ["accept 1, accept 2", "prepare 1"]
        );
        assert_eq!(
            [leader.promise(1), leader.promise(2)],
            ["prepare 2, prepare 3", "done"]
        );
        assert_eq!(leader.decision.proposal_status(), Some(status));
    }

    for (lineage, status) in [
        (Lineage::default(), Some(ProposalStatus::Aborted)),
        (displaced(), None),
    ] {
        let mut leader = Leader {
            newer: Some(finished_after(lineage)),
            ..resolve(doubted.clone())
        };
        assert_eq!(
            [leader.promised(), leader.promised()],
            ["prepare 1", "done"]
        );
        assert_eq!(leader.decision.proposal_status(), status);
    }
}

#[test]
fn a_request_whose_client_has_gone_is_not_proposed() {
    let mut leader = Leader::new(plan(3));
    assert_eq!(
        [leader.step(Event::Abandoned(0)), leader.promised()],
        ["", "Abandoned"]
    );
}

#[test]
fn only_what_the_own_replica_reads_is_charged_to_the_requests() {
    let leader = Leader {
        item: existing(),
        ..Leader::new(plan(3))
    };
    let reply = Ok(leader.promise_of(1, true));
    let of = |from| Event::Replied {
        phase: leader.asked[&1].0,
        node: node(from),
        reply: reply.clone(),
    };
    assert_eq!(
        [1, 2].map(|from| leader.decision.bytes_read(&of(from))),
        [Some(vec![existing().encoded_bytes()]), None]
    );
}

#[test]
fn shards_begin_at_different_leaders() {
    let layout = plan(3).layout;
    for shard in ShardIndex::all().take(7) {
        let mut expected = layout.read_set(shard).nodes.to_vec();
        expected.rotate_left(shard.index() % 3);
        assert_eq!(layout.leaders(shard).collect::<Vec<_>>(), expected);
    }
}
