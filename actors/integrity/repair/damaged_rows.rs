//! Replaces the damaged rows that readers find with the other replicas' states, without waiting for a scrub.

use super::Repairs;
use std::collections::{BTreeMap, BTreeSet};
use std::time::{Duration, Instant};
use troupe_base::blocking;
use troupe_base::clock::monotonic_now;
use troupe_base::ids::PartitionHash;
use troupe_base::job;
use troupe_base::limits::DAMAGED_ITEMS_MAX;

/// How often the reported damage is collected.
const INTERVAL: Duration = Duration::from_secs(1);

/// The pause between two attempts on the same partition doubles up to this. It begins short, because the first attempt
/// often comes right after a start, when the other replicas cannot answer yet.
const PAUSE_MAX: Duration = Duration::from_secs(60);

/// Runs until the runtime ends.
pub(super) async fn keep_replacing(repairs: Repairs) {
    let mut tried: BTreeMap<PartitionHash, (Instant, Duration)> = BTreeMap::new();
    job::every(INTERVAL, async move || {
        tried.retain(|_, (at, pause)| at.elapsed() < *pause + PAUSE_MAX);
        let found = repairs.0.parts.store.tree().damage().take().into_iter();
        let partitions: BTreeSet<PartitionHash> = found.map(|key| key.partition).collect();
        for partition in partitions {
            let pause = match tried.get(&partition) {
                Some((at, pause)) if at.elapsed() >= *pause => PAUSE_MAX.min(*pause * 2),
                None if tried.len() < DAMAGED_ITEMS_MAX => INTERVAL,
                Some(_) | None => continue,
            };
            let repairs = repairs.clone();
            // The outcome for each item is logged there.
            if let Ok(Err(error)) = blocking::run(move || repairs.repair_partition(partition)).await {
                log::error!("a partition with damaged items cannot be read: {error}");
            }
            tried.insert(partition, (monotonic_now(), pause));
        }
    })
    .await;
}
