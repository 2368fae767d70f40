//! Tests of the item versions that writes return, and of writes that store the same value again.

use super::writes::item_write;
use super::*;
use proptest::prelude::*;
use troupe_base::ids::WriterId;

#[test]
fn item_versions_come_in_the_order_of_the_client_and_only_on_request() {
    let writes = ["b", "a", "b"].map(|key| item_write(key, &Context::empty(), b"v"));
    let times = |wants_item_versions| {
        let plan = WritePlan {
            wants_item_versions,
            ..sole_plan()
        };
        let item_versions = shard()
            .stage(NOW, &writes, plan, &mut |_| Ok(None))
            .unwrap()
            .take_item_versions();
        item_versions
            .iter()
            .flat_map(|item_version| item_version.context.dots())
            .map(|dot| dot.time)
            .collect::<Vec<_>>()
    };
    assert_eq!(times(true), [1_001, 1_000, 1_002]);
    assert_eq!(times(false), []);
}

#[test]
fn a_batch_reports_the_stored_siblings_of_an_item_once() {
    let mut stored = Item::empty();
    let dot = Dot {
        writer: WriterId(99),
        time: 1,
    };
    stored.write(dot, &Context::empty(), Value::Bytes(vec![0; 500].into()));

    let rewritten = |context: &Context| {
        let limits = ShardLimits::default();
        let mut shard = ShardCore::open(index(), NODE, None, Epoch(1), limits, FENCE, [7; 32]);
        let writes = [b"a", b"b"].map(|value| item_write("k", context, value));
        let plan = WritePlan {
            wants_item_versions: true,
            ..sole_plan()
        };
        let item_versions = shard
            .stage(NOW, &writes, plan, &mut |_| Ok(Some(stored.clone())))
            .unwrap()
            .take_item_versions();
        [0, 1].map(|at| item_versions[at].rewritten_bytes)
    };
    assert_eq!(rewritten(&Context::empty()), [500, 0]);
    assert_eq!(rewritten(&Context::of(dot)), [0, 0]);
}

proptest! {
    /// Each step is a client, the writer id that coordinates it, whether it reads first, and
    /// whether it deletes.
    #[test]
    fn an_item_version_covers_the_new_value_and_no_value_of_another_writer(
        steps in proptest::collection::vec((0..3_usize, 0..2_u64, any::<bool>(), any::<bool>()), 1..12),
    ) {
        let writes: Vec<ItemWrite> = steps.iter().map(|_| item_write("k", &Context::empty(), b"v")).collect();
        let mut item = Item::empty();
        let mut tokens = [Context::empty(), Context::empty(), Context::empty()];
        for ((time, (client, writer, reads, deletes)), write) in (1..).zip(steps).zip(writes) {
            let context = if reads { item.token_context() } else { tokens[client].clone() };
            let value = if deletes { Value::Tombstone } else { write.value.clone() };
            let write = ItemWrite { context, value, ..write };
            let mut new = item.clone();
            let mint = |_: &Context, _: &Item<'_>| Dot { writer: WriterId(writer), time };
            let dot = write.apply(&mut new, &ShardLimits::default(), NOW.into(), mint).unwrap();
            let item_version = write.item_version(dot, &new);
            let others: Vec<Dot> =
                new.siblings().filter(|(other, value)| *other != dot && value.bytes().is_some()).map(|(dot, _)| dot).collect();
            prop_assert!(others.iter().all(|other| !item_version.context.covers(*other)));
            prop_assert!(item_version.context.covers(dot));
            if new.sibling_count() == 1 {
                prop_assert_eq!((&item_version.context, item_version.etag), (&new.token_context(), new.etag()));
            } else if !others.is_empty() {
                prop_assert_ne!(item_version.etag, new.etag());
            }
            tokens[client] = item_version.context;
            item = new.into_owned();
        }
    }
}

#[test]
fn a_heartbeat_that_repeats_its_value_is_never_refused() {
    let limits = ShardLimits {
        concurrent_values_max: 2,
        ..ShardLimits::default()
    };
    let beat = |item: &Item<'static>, time, bytes: &'static [u8], until| {
        let value = Value::until(bytes.into(), troupe_causality::Expiry::at_ms(until * 1000));
        let write = ItemWrite {
            value,
            ..item_write("k", &Context::empty(), b"")
        };
        let mut new = item.borrowed();
        write.apply(&mut new, &limits, NOW.into(), |_, _| Dot {
            writer: WriterId(1),
            time,
        })?;
        Ok::<_, WriteError>(new.into_owned())
    };
    let item = (1..=6).fold(Item::empty(), |item, time| {
        beat(&item, time, b"up", 100 + time).unwrap()
    });
    assert_eq!(item.sibling_count(), 2);
    assert!(
        beat(&item, 7, b"other", 200).is_err(),
        "the live values differ from it"
    );
    assert!(
        beat(&item, 7, b"up", 50).is_err(),
        "the live values last longer"
    );
}
