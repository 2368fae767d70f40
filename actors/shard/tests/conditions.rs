//! Conditions at a sole replica, and the receipts of writes.

use super::writes::{batch, item_write};
use super::*;
use proptest::prelude::*;
use troupe_base::ids::WriterId;
use troupe_causality::ETag;

fn write_if(request: u64, condition: Condition, stored: Option<&Item<'static>>) -> Request {
    let mut request = write(request, "k", &Context::empty(), b"new", stored);
    request.writes[0].condition = Some(condition);
    request
}

fn item_of(values: &[Option<&'static [u8]>]) -> Item<'static> {
    let mut item = Item::empty();
    for (time, value) in (1..).zip(values) {
        let value = value.map_or(Value::Tombstone, |bytes| Value::Bytes(bytes.into()));
        item.write(Dot { writer: WriterId(time), time }, &Context::empty(), value);
    }
    item
}

fn refusal(request: u64, keys: &[&str], item: &Item<'_>) -> Effect {
    let failed = |key: &&str| FailedCondition {
        sort_key: SortKey::new(key).unwrap(),
        etag: item.etag(),
        context: item.token_context(),
    };
    let outcome = Err(WriteError::ConditionFailed(keys.iter().map(failed).collect()));
    Effect::Answer { request: RequestId(request), outcome }
}

#[test]
fn a_write_whose_condition_holds_replaces_all_siblings() {
    let (deleted, conflict) = (item_of(&[None, None]), item_of(&[Some(b"a"), None, Some(b"b")]));
    for (condition, stored) in [
        (Condition::Absent, None),
        (Condition::Absent, Some(&deleted)),
        (Condition::Matches(ETag::ABSENT), Some(&deleted)),
        (Condition::Exists, Some(&conflict)),
        (Condition::Matches(conflict.etag()), Some(&conflict)),
    ] {
        let item = stored_item(&shard().feed(NOW, write_if(1, condition, stored)));
        assert_eq!(item.values(), [&Value::Bytes(b"new"[..].into())], "{condition:?}");
    }
}

#[test]
fn a_write_whose_condition_fails_is_told_what_the_item_is() {
    let (deleted, live) = (item_of(&[None]), item_of(&[Some(b"a")]));
    for (condition, stored) in [
        (Condition::Absent, &live),
        (Condition::Exists, &deleted),
        (Condition::Matches(live.etag()), &deleted),
        (Condition::Matches(ETag::ABSENT), &live),
    ] {
        assert_eq!(shard().feed(NOW, write_if(1, condition, Some(stored))), [refusal(1, &["k"], stored)]);
    }
}

#[test]
fn a_batch_stores_nothing_if_a_condition_fails_and_names_each_that_did() {
    let none = Context::empty();
    let mut request =
        batch(1, &[("d", &none, b"1"), ("c", &none, b"2"), ("b", &none, b"3"), ("a", &none, b"4")]);
    let conditions = [Some(Condition::Exists), Some(Condition::Absent), None, Some(Condition::Exists)];
    request.writes.iter_mut().zip(conditions).for_each(|(write, condition)| write.condition = condition);
    assert_eq!(shard().feed(NOW, request), [refusal(1, &["d", "a"], &Item::empty())]);
}

#[test]
fn the_loser_of_a_race_is_refused_only_once_the_winner_is_durable() {
    let mut shard = shard();
    let winner = stored_item(&shard.feed(NOW, write_if(1, Condition::Absent, None)));
    assert_eq!(shard.feed(NOW, write_if(2, Condition::Absent, None)), []);
    let won = Effect::Answer { request: RequestId(1), outcome: Ok(()) };
    assert_eq!(shard.feed(NOW, persisted(0)), [won, refusal(2, &["k"], &winner)]);
}

#[test]
fn the_loser_of_a_race_is_not_told_of_a_winner_that_was_never_stored() {
    let mut shard = shard();
    shard.feed(NOW, write_if(1, Condition::Absent, None));
    shard.feed(NOW, write_if(2, Condition::Absent, None));
    let full = PersistError::Full(CommitError::DiskFull);
    let failed = |request| Effect::Answer { request: RequestId(request), outcome: Err(full.clone().into()) };
    let effects = shard.feed(NOW, Event::Persisted { batch: BatchId(0), outcome: Err(full.clone()) });
    assert_eq!(effects, [failed(1), failed(2)]);
    assert_eq!(stored_item(&shard.feed(NOW, write_if(3, Condition::Absent, None))).sibling_count(), 1);
}

#[test]
fn one_of_several_replicas_does_not_decide_a_condition_by_itself() {
    let request = Request { plan: replicated_plan(), ..write_if(1, Condition::Absent, None) };
    let outcome = Err(WriteError::NoCoordinator);
    assert_eq!(shard().feed(NOW, request), [Effect::Answer { request: RequestId(1), outcome }]);
}

#[test]
fn receipts_come_in_the_order_of_the_client_and_only_on_request() {
    let writes = ["b", "a", "b"].map(|key| item_write(key, &Context::empty(), b"v"));
    let times = |wants_receipts| {
        let plan = WritePlan { wants_receipts, ..sole_plan() };
        let receipts = shard().stage(NOW, &writes, plan, &mut |_| Ok(None)).unwrap().take_receipts();
        let time = |receipt: &Receipt| receipt.context.pairs().first().map(|pair| pair.1);
        receipts.iter().map(time).collect::<Vec<_>>()
    };
    assert_eq!(times(true), [Some(1_001), Some(1_000), None], "the second write to b has not seen the first");
    assert_eq!(times(false), []);
}

proptest! {
    /// Each step is a client, the writer id that coordinates it, whether it reads first, and whether it deletes.
    #[test]
    fn a_receipt_covers_no_value_of_another_writer(
        steps in proptest::collection::vec((0..3_usize, 0..2_u64, any::<bool>(), any::<bool>()), 1..12),
    ) {
        let writes: Vec<ItemWrite> = steps.iter().map(|_| item_write("k", &Context::empty(), b"v")).collect();
        let (mut item, mut tokens) = (Item::empty(), [Context::empty(), Context::empty(), Context::empty()]);
        for ((time, (client, writer, reads, deletes)), write) in (1..).zip(steps).zip(writes) {
            let context = if reads { item.token_context() } else { tokens[client].clone() };
            let value = if deletes { Value::Tombstone } else { write.value.clone() };
            let write = ItemWrite { context, value, ..write };
            let mut new = item.clone();
            let mint = |_: &Context, _: &Item<'_>| Dot { writer: WriterId(writer), time };
            let dot = write.apply(&mut new, &ShardLimits::default(), NOW.into(), mint).unwrap();
            let receipt = write.receipt(dot, &new);
            let others: Vec<Dot> =
                new.siblings().filter(|(other, value)| *other != dot && value.bytes().is_some()).map(|(dot, _)| dot).collect();
            prop_assert!(others.iter().all(|other| !receipt.context.covers(*other)));
            prop_assert_eq!(receipt.context.covers(dot), others.iter().all(|other| other.writer != dot.writer));
            if new.sibling_count() == 1 {
                prop_assert_eq!((&receipt.context, receipt.etag), (&new.token_context(), new.etag()));
            } else if !others.is_empty() {
                prop_assert_ne!(receipt.etag, new.etag());
            }
            (tokens[client], item) = (receipt.context, new.into_owned());
        }
    }
}

#[test]
fn a_heartbeat_that_repeats_its_value_is_never_refused() {
    let limits = ShardLimits { concurrent_values_max: 2, ..ShardLimits::default() };
    let beat = |item: &Item<'static>, time, bytes: &'static [u8], until| {
        let value = Value::until(bytes.into(), troupe_causality::Expiry::at_ms(until * 1000));
        let write = ItemWrite { value, ..item_write("k", &Context::empty(), b"") };
        let mut new = item.borrowed();
        write.apply(&mut new, &limits, NOW.into(), |_, _| Dot { writer: WriterId(1), time })?;
        Ok::<_, WriteError>(new.into_owned())
    };
    let item = (1..=6).fold(Item::empty(), |item, time| beat(&item, time, b"up", 100 + time).unwrap());
    assert_eq!(item.sibling_count(), 2);
    assert!(beat(&item, 7, b"other", 200).is_err(), "the live values differ from it");
    assert!(beat(&item, 7, b"up", 50).is_err(), "the live values last longer");
}
