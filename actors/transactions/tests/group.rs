//! Tests that evaluate groups of transactions against scripted Paxos promises.

use crate::group::{
    Evaluation, MergedItems, Predecessor, TransactionGroup, group_size, list_candidates,
};
use crate::{LeaderTime, QueuedTransaction, TakeCandidates};
use std::sync::Arc;
use troupe_base::clock::WallMs;
use troupe_base::ids::{NodeId, SortKey, WriterId};
use troupe_base::limits::{
    CONDITIONAL_ITEMS_MAX, IDEMPOTENCY_KEPT_MS, TRANSACTION_GROUP_BYTES_MAX,
};
use troupe_causality::{Context, Dot, Item, Value};
use troupe_quorum::message::transaction::{
    Idempotency, ItemAction, ItemOperation, JobKey, RequestResult, RequeueReason, TakeKind,
    TakeQuery, Transaction, TransactionBody,
};
use troupe_shard::{Condition, ItemQuery, RegisterPromise, ShardLimits, WriteError};
use troupe_store::Epoch;
use troupe_store::idempotency::{IdempotencyState, TransactionId};
use troupe_store::range::KeyRange;
use troupe_test_fakes::model::{Model, commit, partition};
use troupe_test_fakes::store::memory_store;

pub(super) const NOW: WallMs = WallMs(2 * IDEMPOTENCY_KEPT_MS);

/// The time of the proposal before the group.
const FINISHED: u64 = 10;

const LEASE: TakeKind = TakeKind::Lease { lease_ms: 1000 };

pub(super) fn now() -> LeaderTime {
    LeaderTime {
        wall: NOW,
        cluster: NOW.into(),
        jobs: NOW,
        step: troupe_base::cluster_time::ClockStep::default(),
    }
}

pub(super) fn key(text: &str) -> SortKey {
    SortKey::new(text).unwrap()
}

pub(super) fn value(text: &str) -> Value<'static> {
    Value::Bytes(text.as_bytes().to_vec().into())
}

/// An item that the last finished proposal has written.
pub(super) fn item(value: Value<'static>) -> Item<'static> {
    item_at(FINISHED, value)
}

fn item_at(time: u64, value: Value<'static>) -> Item<'static> {
    let writer = WriterId::REGISTER;
    let mut item = Item::empty();
    item.write(Dot { writer, time }, &Context::empty(), value);
    item
}

/// The key of a job that is due.
pub(super) fn job(sequence_number: u64, attempts: u32) -> String {
    let job = JobKey {
        due_ms: 1,
        sequence_number,
        delay_ms: 0,
        attempts,
        is_leased: false,
        name: "job",
    };
    job.to_string()
}

pub(super) fn get(sort_key: &str) -> ItemOperation {
    ItemOperation {
        sort_key: key(sort_key),
        condition: None,
        wants_values: true,
        action: None,
    }
}

pub(super) fn act(sort_key: &str, action: ItemAction) -> ItemOperation {
    ItemOperation {
        action: Some(action),
        ..get(sort_key)
    }
}

pub(super) fn set(sort_key: &str, value: Value<'static>) -> ItemOperation {
    act(sort_key, ItemAction::Set(value))
}

fn queued(body: TransactionBody) -> QueuedTransaction {
    let transaction = Transaction {
        partition: partition("pk"),
        once: None,
        body,
        answer_bytes_max: usize::MAX,
        quota: None,
    };
    QueuedTransaction {
        transaction: transaction.into(),
        candidates: None,
        quota: None,
        may_record: true,
    }
}

fn request(operations: impl Into<Vec<ItemOperation>>) -> QueuedTransaction {
    queued(TransactionBody::Operations(operations.into()))
}

fn take(kind: TakeKind, items_max: usize) -> QueuedTransaction {
    queued(TransactionBody::Take(TakeQuery {
        kind,
        items_max,
        will_wait: false,
    }))
}

/// Takes with these limits, which share the candidates `keys` of the leader's replica.
fn takes(
    kind: &TakeKind,
    limits: &[usize],
    keys: &[&str],
    has_more: bool,
) -> Vec<QueuedTransaction> {
    let keys: Vec<_> = keys.iter().copied().map(key).collect();
    let mut candidates = TakeCandidates::new(partition("pk").hash, kind.clone(), NOW, FINISHED);
    candidates.add_local(&keys, has_more, 0);

    let candidates = Arc::new(candidates);
    let take = |items_max: &usize| QueuedTransaction {
        candidates: Some(Arc::clone(&candidates)),
        ..take(kind.clone(), *items_max)
    };
    limits.iter().map(take).collect()
}

fn deleting(prefix: &str) -> TakeKind {
    TakeKind::Delete(KeyRange::prefix(prefix))
}

fn with_id(mut request: QueuedTransaction, time_ms: u64, fingerprint: u8) -> QueuedTransaction {
    let hash = [1; 16];
    Arc::make_mut(&mut request.transaction).once = Some(Idempotency {
        id: TransactionId { time_ms, hash },
        fingerprint: [fingerprint; 8],
    });
    request
}

/// A group with the promises of the leader's replica and of one peer.
struct Prepared {
    group: TransactionGroup,
    own: RegisterPromise,
    peer: RegisterPromise,
    predecessor: Predecessor,
    limits: ShardLimits,
}

impl Prepared {
    /// Both replicas have the items `stored`, and no outcome.
    fn new(requests: impl Into<Vec<QueuedTransaction>>, stored: &[(&str, Item<'_>)]) -> Prepared {
        let group = TransactionGroup::new(requests.into());
        let state = |query: &ItemQuery| {
            let mut stored = stored.iter();
            let found = stored.find(|(key, _)| *key == query.key.sort_key.as_str());
            let item = found.map_or_else(Item::empty, |(_, item)| item.clone());
            Some(item.encode().into())
        };
        let own = RegisterPromise {
            is_in_sync: true,
            newer: None,
            newest_time: 0,
            items: group.queries().iter().map(state).collect(),
            clock: Context::empty(),
            idempotency_records: vec![IdempotencyState::Unseen; group.ids().len()],
            has_unlisted_keys: false,
        };
        Prepared {
            group,
            peer: own.clone(),
            own,
            predecessor: Predecessor {
                time: FINISHED,
                ..Predecessor::default()
            },
            limits: ShardLimits::default(),
        }
    }

    fn merged(&self) -> Option<MergedItems> {
        let mut merged = MergedItems::new(&self.own)?;
        merged.merge(NodeId([2; 32]), &self.peer)?;
        Some(merged)
    }

    fn evaluate(&self) -> Evaluation {
        let merged = self.merged().expect("the promises are well formed");
        self.group
            .evaluate(&merged, self.predecessor, now(), self.limits)
    }

    /// For each request that is answered: the values that it has read or taken, or its refusal.
    fn answers(&self) -> Vec<String> {
        let describe = |outcome: RequestResult| match outcome {
            Ok(results) => {
                let values = results.iter().flat_map(|result| &result.values);
                let bytes = values.filter_map(Value::bytes);
                bytes.map(String::from_utf8_lossy).collect()
            }
            Err(WriteError::ConditionFailed(_)) => "ConditionFailed".to_owned(),
            Err(refusal) => format!("{refusal:?}"),
        };
        self.evaluate().results.into_iter().map(describe).collect()
    }

    fn answers_within(mut self, proposal_bytes_max: usize) -> Vec<String> {
        self.limits.proposal_bytes_max = proposal_bytes_max;
        self.answers()
    }
}

/// Items whose values are their keys.
fn named<'k>(keys: &[&'k str]) -> Vec<(&'k str, Item<'static>)> {
    keys.iter().map(|key| (*key, item(value(key)))).collect()
}

#[test]
fn a_group_ends_before_it_has_too_many_items_requests_or_bytes_and_is_never_empty() {
    const MAX: usize = CONDITIONAL_ITEMS_MAX;
    let size = |queue: &[QueuedTransaction]| group_size(queue.iter());
    let reads = |count| request(vec![get("k"); count]);
    let write = |bytes| request([set("k", value(&"v".repeat(bytes)))]);
    let listed = takes(&deleting(""), &[MAX; 2], &["a", "b", "c"], false);

    assert_eq!(size(&[reads(MAX - 2), reads(2), reads(1)]), 2);
    assert_eq!(size(&[reads(MAX - 2), take(LEASE, 2), take(LEASE, 3)]), 2);
    assert_eq!(
        size(&[&listed[..], &[reads(MAX - 3), reads(1)]].concat()),
        3
    );
    assert_eq!(size(&vec![take(LEASE, 1); MAX + 1]), MAX);

    let most = TRANSACTION_GROUP_BYTES_MAX;
    assert_eq!(size(&[write(most - 2), write(2), write(1)]), 2);
    assert_eq!(size(&[write(most + 1), write(1)]), 1);
}

#[test]
fn takes_of_one_range_share_their_candidates_and_all_share_the_room_of_the_group() {
    let store = memory_store(Epoch(1));
    let mut model = Model::default();
    let keys = ["a1", "a2", "a3", "a4", "b1", "b2", "b3"];
    commit(&store, &keys.map(|key| model.put("pk", key, Some(b"v"))));

    let mut requests = [
        request(vec![get("k"); CONDITIONAL_ITEMS_MAX - 5]),
        take(deleting("a"), 1),
        take(deleting("b"), 9),
        take(deleting("a"), 2),
    ];
    list_candidates(&store.snapshot().unwrap(), &mut requests, now(), FINISHED);

    let listed = requests.each_ref().map(|request| {
        let keys = request.candidates.iter().flat_map(|shared| shared.keys());
        keys.map(SortKey::as_str).collect::<String>()
    });
    assert_eq!(listed, ["", "a1a2a3", "b1b2", "a1a2a3"]);
    assert_eq!(TransactionGroup::new(requests.into()).heads().len(), 2);
}

#[test]
fn a_read_that_may_see_a_part_of_a_newer_proposal_is_proposed_above_it() {
    const NEWER: u64 = 1 << 50;
    let read = |time| Prepared::new([request([get("k")])], &[("k", item_at(time, value("v")))]);
    assert_eq!(read(FINISHED).evaluate().time, None);
    assert_eq!(read(NEWER).evaluate().time, Some(NEWER + 1));

    // A retry finds the idempotency record that the newer proposal has stored.
    let once = || with_id(request([set("k", value("new"))]), NOW.0, 1);
    let newer = Prepared::new([once()], &[("k", item_at(NEWER, value("v")))]).evaluate();
    let mut repeated = Prepared::new([once()], &[]);
    repeated.peer.idempotency_records = vec![IdempotencyState::Recorded(
        newer.recorded.recorded[0].1.clone(),
    )];
    assert!(repeated.evaluate().time >= newer.time);
}

#[test]
fn a_request_with_an_id_is_evaluated_only_if_neither_replica_can_have_seen_it() {
    use IdempotencyState::{Forgotten, Recorded, Unseen};
    let swap =
        |time_ms, fingerprint| with_id(request([set("k", value("1"))]), time_ms, fingerprint);

    let twice = Prepared::new([1, 1, 2].map(|print| swap(NOW.0, print)), &named(&["k"]));
    assert_eq!(twice.answers(), ["k", "k", "IdReused"]);
    let record = Recorded(twice.evaluate().recorded.recorded.remove(0).1);

    let oldest = NOW.0 - IDEMPOTENCY_KEPT_MS;
    for (time_ms, may_record, known, answer) in [
        (NOW.0, true, [&record, &Unseen], "k"),
        (NOW.0, false, [&Forgotten, &record], "k"),
        (NOW.0, true, [&Unseen, &Forgotten], "IdExpired"),
        (oldest - 1, true, [&Unseen, &Unseen], "IdExpired"),
        (
            NOW.0,
            false,
            [&Unseen, &Unseen],
            "TooManyIdempotencyRecords",
        ),
        (oldest, true, [&Unseen, &Unseen], ""),
    ] {
        let request = QueuedTransaction {
            may_record,
            ..swap(time_ms, 1)
        };
        let mut prepared = Prepared::new([request], &[]);
        [
            prepared.own.idempotency_records,
            prepared.peer.idempotency_records,
        ] = known.map(|it| vec![it.clone()]);
        assert_eq!(prepared.answers(), [answer]);

        let is_new = answer.is_empty();
        let evaluation = prepared.evaluate();
        assert_eq!(evaluation.states.len(), usize::from(is_new));
        assert_eq!(evaluation.recorded.recorded.len(), usize::from(is_new));
    }
}

#[test]
fn the_refusal_of_a_request_with_an_id_is_proposed() {
    let check = ItemOperation {
        condition: Some(Condition::Exists),
        ..get("k")
    };
    let prepared = Prepared::new([with_id(request([check]), NOW.0, 1)], &[]);
    assert_eq!(prepared.answers(), ["ConditionFailed"]);
    assert!(prepared.evaluate().time.is_some());
}

#[test]
fn no_request_is_decided_on_an_item_or_an_idempotency_record_that_a_replica_has_not_reported() {
    let cut = |requests: &[QueuedTransaction], items, records| {
        let mut prepared = Prepared::new(requests, &named(&["a", "b"]));
        prepared.peer.items.truncate(items);
        prepared.peer.idempotency_records.truncate(records);
        prepared
    };
    let reads = [("a", 0), ("b", 1)].map(|(key, at)| with_id(request([get(key)]), NOW.0 + at, 1));
    assert_eq!(cut(&reads, 2, 2).answers(), ["a", "b"]);
    assert_eq!(cut(&reads, 1, 2).answers(), ["a"]);
    assert_eq!(cut(&reads, 2, 1).answers(), ["a"]);
    assert!(cut(&reads, 0, 2).merged().is_none());
    assert!(cut(&reads, 2, 0).merged().is_none());

    // The first request would never fit.
    let both = cut(&[request([get("a"), get("b")])], 1, 0).answers();
    assert!(both[0].starts_with("BatchTooLarge"), "{both:?}");
}

#[test]
fn a_request_waits_if_the_proposal_is_full_and_is_refused_if_it_is_too_large_alone() {
    let stored = named(&["aaa", "bbb", "ccc"]);
    let swap = |key| set(key, value("new"));
    let three = || {
        Prepared::new(
            ["aaa", "bbb", "ccc"].map(|key| request([swap(key)])),
            &stored,
        )
    };
    let written = three().evaluate().states[0].item().encoded_bytes();

    // The answers count too.
    let each = written + "aaa".len();
    assert_eq!(three().answers_within(3 * each), ["aaa", "bbb", "ccc"]);
    assert_eq!(three().answers_within(3 * each - 1), ["aaa", "bbb"]);
    assert_eq!(three().answers_within(0), ["aaa"]);

    let pair = |keys: [_; 2]| Prepared::new([request(keys.map(swap))], &stored);
    assert_eq!(pair(["aaa", "bbb"]).answers_within(2 * written), ["aaabbb"]);
    assert!(pair(["aaa", "bbb"]).answers_within(2 * written - 1)[0].starts_with("BatchTooLarge"));

    // Neither one item nor the move of a job can be split.
    assert_eq!(pair(["aaa", "aaa"]).answers_within(0), ["aaanew"]);
    let job = job(1, 0);
    let retry = ItemAction::Requeue {
        delay_ms: 0,
        reason: RequeueReason::Retry,
    };
    let moved = Prepared::new([request([act(&job, retry)])], &named(&[&job]));
    assert_eq!(moved.answers_within(0), [job]);
}

#[test]
fn a_request_whose_answer_has_no_memory_changes_nothing() {
    for (answer_bytes_max, answer, states) in [(3, "aaa", 1), (2, "AnswerTooLarge { bytes: 3 }", 0)]
    {
        let mut pop = request([set("aaa", Value::Tombstone)]);
        Arc::make_mut(&mut pop.transaction).answer_bytes_max = answer_bytes_max;
        let prepared = Prepared::new([pop], &named(&["aaa"]));
        assert_eq!(prepared.answers(), [answer]);
        assert_eq!(prepared.evaluate().states.len(), states);
    }
}

#[test]
fn a_take_gets_the_first_values_that_the_requests_before_it_have_left() {
    let stored = named(&["b", "d", "f"]);
    for (has_more, last) in [(false, ""), (true, "OutOfCandidates")] {
        let mut requests = takes(
            &deleting(""),
            &[2, 2, 2],
            &["a", "b", "c", "d", "f"],
            has_more,
        );
        requests.insert(1, request([set("e", value("e"))]));
        let prepared = Prepared::new(requests, &stored);
        assert_eq!(prepared.answers(), ["bd", "", "ef", last]);
    }
}

#[test]
fn a_take_needs_new_candidates_if_they_may_lack_an_item() {
    let prepared = || {
        Prepared::new(
            takes(&deleting(""), &[1], &["a", "b"], false),
            &named(&["b"]),
        )
    };
    assert_eq!(prepared().answers(), ["b"]);

    let reasons: [fn(&mut Prepared); 3] = [
        |it| it.peer.has_unlisted_keys = true,
        |it| it.peer.items.truncate(1),
        |it| it.predecessor.time += 1,
    ];
    for reason in reasons {
        let mut prepared = prepared();
        reason(&mut prepared);
        assert_eq!(prepared.answers(), ["OutOfCandidates"]);
    }
}

#[test]
fn a_take_stops_before_an_item_that_does_not_fit_and_returns_at_least_one() {
    let keys = ["aaa", "bbb", "ccc"];
    let prepared = || Prepared::new(takes(&deleting(""), &[9], &keys, false), &named(&keys));

    // An item weighs its key and its value.
    for (bytes_max, taken) in [(12, "aaabbb"), (11, "aaa"), (0, "aaa")] {
        assert_eq!(prepared().answers_within(bytes_max), [taken]);
    }
}

#[test]
fn a_job_that_was_taken_before_is_leased_alone() {
    let keys = [job(1, 0), job(2, 1), job(3, 0), job(4, 0)];
    let keys = keys.each_ref().map(String::as_str);
    let values = ["1", "2", "3", "4"].map(|text| item(value(text)));
    let stored: Vec<_> = keys.into_iter().zip(values).collect();
    let prepared = Prepared::new(takes(&LEASE, &[9; 3], &keys, false), &stored);
    assert_eq!(prepared.answers(), ["1", "2", "34"]);
}
