//! Checks what the replicas' stores must contain once the clients have stopped.

use crate::clients::{items, locks, partitions};
use crate::disk::DiskStore;
use crate::durable::check_idempotency_records;
use crate::node::id_of;
use crate::plan::Workload;
use crate::replica::{recount, state, stored};
use crate::run::Run;
use std::collections::BTreeSet;
use std::sync::Arc;
use troupe_base::clock::WallMs;
use troupe_base::limits::{EXPIRY_PROMPT_ITEM_BYTES_MAX, TOMBSTONE_DELAY_MS_DEFAULT};
use troupe_causality::{Expiry, Item, Value};
use troupe_control::layout::Layout;
use troupe_in_memory_cluster::partition;

/// Names some work that anti-entropy or the garbage collection still has to do. The deletion of
/// expired values `may_lag` while a clock is untrusted, which lasts up to an hour.
pub(crate) fn unfinished(run: &Run, layout: &Layout, may_lag: bool) -> Option<String> {
    partitions()
        .find_map(|name| difference(run, layout, name, may_lag && expires(run, name)))
        .or_else(|| garbage(run, may_lag))
}

/// Whether the partition has values that expire.
fn expires(run: &Run, name: &str) -> bool {
    let has_locks = run.plan.workloads.contains(&Workload::Locks);
    name == items::SESSIONS || (has_locks && name == locks::LOCK.0)
}

fn difference(run: &Run, layout: &Layout, name: &str, may_lag: bool) -> Option<String> {
    let mut states = Vec::new();
    for (machine, store) in run.stores.borrow().iter() {
        let state = state(store, name);
        if layout.is_replica(id_of(*machine), partition(name).shard()) {
            // Each replica deletes expired values by itself, and none before its own clock has
            // reached them. That changes the counters, but not the digest.
            states.push((state.digest, (!may_lag).then_some(state.counters)));
        } else if state.rows > 0 {
            return Some(format!("node {machine} still has rows of {name}"));
        }
    }
    let differs = states.iter().any(|state| *state != states[0]);
    differs.then(|| format!("the replicas of {name} have {states:?}"))
}

fn garbage(run: &Run, may_lag: bool) -> Option<String> {
    let collects = run.plan.tombstone_delay_ms < TOMBSTONE_DELAY_MS_DEFAULT;
    let due = if may_lag { WallMs(0) } else { run.true_wall() };

    for (machine, store) in run.stores.borrow().iter() {
        let item = stored(store, items::LAST_DELETED);
        if collects && item.sibling_count() > 0 && item.is_tombstone() {
            return Some(format!("node {machine} has not collected {item:?}"));
        }
        for key in items::keys_of(items::SESSIONS)
            .into_iter()
            .chain([locks::LOCK])
        {
            if is_deletion_due(&stored(store, key), due) {
                return Some(format!("node {machine} has expired values of {key:?}"));
            }
        }
    }
    None
}

/// Returns whether a replica must have deleted a value of `item` by `now`.
///
/// According to `actors/garbage_collection/design/expiry.md`, a large item is rewritten only at the last moment at which
/// one of its values expires, at the second to last, at the fourth to last, and so on.
fn is_deletion_due(item: &Item<'_>, now: WallMs) -> bool {
    let values = || item.siblings().map(|(_, value)| value);
    let bytes: usize = values().filter_map(Value::bytes).map(<[u8]>::len).sum();
    let expiries = values().filter_map(Value::expiry);
    let moments: BTreeSet<WallMs> = expiries.map(Expiry::moment).collect();

    let is_scheduled =
        |from_last: usize| bytes <= EXPIRY_PROMPT_ITEM_BYTES_MAX || from_last.is_power_of_two();
    let mut numbered = moments.into_iter().rev().zip(1..);
    numbered.any(|(moment, from_last)| moment <= now && is_scheduled(from_last))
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
            recount(run, &store, name);
        }
    }
    check_idempotency_records(run, layout);
}

fn replicas(run: &Run, layout: &Layout, name: &str) -> Vec<Arc<DiskStore>> {
    let mut stores = run.stores.borrow().clone();
    stores.retain(|machine, _| layout.is_replica(id_of(*machine), partition(name).shard()));
    stores.into_values().collect()
}
