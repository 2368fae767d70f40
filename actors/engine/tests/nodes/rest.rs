//! What the replicas' stores must hold once the clients have left.

use crate::clients::{bank, items, queue};
use crate::disk::DiskStore;
use crate::node::id_of;
use crate::run::{Promise, Run};
use std::sync::Arc;
use troupe_base::ids::{ItemKey, SortKey};
use troupe_causality::Item;
use troupe_control::layout::Layout;
use troupe_integrity::audit::PartitionAudit;
use troupe_store::Snapshot;
use troupe_test_engines::partition;

const READABLE: &str = "a store in memory can be read";

/// Names a partition whose replicas differ in their digests or counters.
pub(crate) fn difference(run: &Run, layout: &Layout) -> Option<String> {
    partitions().find_map(|name| {
        let state = |store: &Arc<DiskStore>| {
            let stored = store
                .snapshot()
                .and_then(|it| it.partition(partition(name).hash));
            stored.expect(READABLE).map(|it| it.state)
        };
        let states: Vec<_> = replicas(run, layout, name).iter().map(state).collect();
        let differs = states.iter().any(|state| *state != states[0]);
        differs.then(|| format!("the replicas of {name} have {states:?}"))
    })
}

/// Compares each replica with the oracle, and its counters and digests with its rows.
pub(crate) fn check(run: &Run, layout: &Layout) {
    let mut oracle = run.oracles.items.borrow_mut();
    let now = oracle.now(run);
    for key in items::PARTITIONS.into_iter().flat_map(items::keys_of) {
        for store in replicas(run, layout, key.0) {
            oracle.check_copy(run, now, key, &stored(&store, key));
        }
    }

    for name in partitions() {
        for store in replicas(run, layout, name) {
            let snapshot = store.snapshot().expect(READABLE);
            let mut audit = PartitionAudit::new(partition(name).hash);
            while !audit.step(&snapshot, 1 << 20).expect(READABLE).is_done {}
            if let Some(report) = audit.finish().filter(|it| it.stored.state != it.counted) {
                run.fail(Promise::ReplicasConverge, format_args!("{report:?}"));
            }
        }
    }
}

/// What one store holds of an item.
pub(crate) fn stored(store: &DiskStore, (name, sort_key): (&str, &str)) -> Item<'static> {
    let key = ItemKey {
        partition: partition(name).hash,
        sort_key: SortKey::new(sort_key).expect("it is short"),
    };
    let snapshot = store.snapshot().expect(READABLE);
    snapshot
        .item(&key)
        .expect(READABLE)
        .map(Item::into_owned)
        .unwrap_or_default()
}

fn partitions() -> impl Iterator<Item = &'static str> {
    items::PARTITIONS
        .into_iter()
        .chain(bank::LEDGERS)
        .chain([queue::JOBS])
}

fn replicas(run: &Run, layout: &Layout, name: &str) -> Vec<Arc<DiskStore>> {
    let mut stores = run.stores.borrow().clone();
    stores.retain(|machine, _| layout.is_holder(id_of(*machine), partition(name).shard()));
    stores.into_values().collect()
}
