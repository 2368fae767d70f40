//! What buckets with a quota hold in the whole cluster, as far as this node knows.
//!
//! Every second one replica of each shard is asked for its sums. In between a bucket grows by as much as this node's copies of it do.
//! Where no replica of a shard answers, the shards that do stand for it.

use super::totals::{Found, Totals, usage};
use crate::admin::BucketUsage;
use arc_swap::ArcSwap;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;
use tokio::time::sleep;
use troupe_actors::control::{self, ControlSnapshot};
use troupe_actors::ids::{BucketId, ShardIndex};
use troupe_actors::limits::SHARD_COUNT;
use troupe_actors::shard::BucketRoom;
use troupe_actors::store::totals::BucketTotal;

/// Between two rounds of questions: for so long a node may not know of what others let in.
const INTERVAL: Duration = Duration::from_secs(1);

/// The same for each node of a large cluster.
const INTERVAL_PER_NODE: Duration = Duration::from_millis(50);

/// The sums of this node and of the others.
#[derive(Clone)]
struct Quotas {
    totals: Totals,
    heard: Arc<ArcSwap<Heard>>,
}

/// What a quota is about.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
struct Held {
    items: u64,
    bytes: u64,
}

/// What the last round of questions brought.
#[derive(Debug, Default)]
struct Heard {
    /// What buckets held in the whole cluster.
    held: BTreeMap<BucketId, Held>,
    /// What this node stored of them then.
    own: BTreeMap<BucketId, Held>,
    /// Of how many shards this node has a copy.
    own_copies: usize,
}

/// From now on this node's shards refuse what goes beyond a quota.
pub(super) fn hold_to(totals: Totals) {
    let heard = Heard { own_copies: copies(&totals), ..Heard::default() };
    let shards = totals.shards.clone();
    let quotas = Quotas { totals, heard: Arc::new(ArcSwap::from_pointee(heard)) };
    let held_to = quotas.clone();
    shards.hold_to_quotas(Arc::new(move |bucket| held_to.room(bucket)));
    // It ends with the runtime.
    actix_rt::spawn(quotas.keep_asking());
}

impl Quotas {
    fn own(&self, bucket: BucketId) -> Held {
        let stores = self.totals.shards.stores().iter();
        let sum = stores.map(|store| store.digests().buckets().of(bucket));
        usage(sum.fold(BucketTotal::default(), BucketTotal::and)).into()
    }

    fn room(&self, bucket: BucketId) -> Option<BucketRoom> {
        let control::Quotas { bytes_max, items_max } = self.totals.control.snapshot().bucket(bucket)?.quotas;
        if bytes_max.is_none() && items_max.is_none() {
            return None;
        }
        let Held { items, bytes } = self.heard.load().and_since(bucket, self.own(bucket));
        Some(BucketRoom { items_max, bytes_max, items, bytes })
    }

    async fn keep_asking(self) {
        loop {
            let snapshot = self.totals.control.snapshot();
            let nodes = snapshot.layout.nodes().len();
            let buckets: Vec<BucketId> = with_quota(&snapshot).collect();
            drop(snapshot);
            if !buckets.is_empty() {
                let own = buckets.iter().map(|bucket| (*bucket, self.own(*bucket))).collect();
                let Found { held, shards } = self.totals.find(&buckets).await;
                let whole = |usage: BucketUsage| Held::from(usage).of_one_copy(shards.len());
                let held = held.into_iter().map(|(bucket, usage)| (bucket, whole(usage))).collect();
                self.heard.store(Arc::new(Heard { held, own, own_copies: copies(&self.totals) }));
            }
            sleep(INTERVAL.max(INTERVAL_PER_NODE * u32::try_from(nodes).unwrap_or(u32::MAX))).await;
        }
    }
}

impl Heard {
    /// What a bucket holds now that this node stores `own` of it.
    fn and_since(&self, bucket: BucketId, own: Held) -> Held {
        let held = self.held.get(&bucket).copied().unwrap_or_default();
        let then = self.own.get(&bucket).copied().unwrap_or_default();
        let less = then.without(own).of_one_copy(self.own_copies);
        held.and(own.without(then).of_one_copy(self.own_copies)).without(less)
    }
}

impl From<BucketUsage> for Held {
    fn from(usage: BucketUsage) -> Held {
        Held { items: usage.stored_items, bytes: usage.stored_bytes }
    }
}

impl Held {
    fn and(self, other: Held) -> Held {
        Held { items: self.items.saturating_add(other.items), bytes: self.bytes.saturating_add(other.bytes) }
    }

    fn without(self, other: Held) -> Held {
        Held { items: self.items.saturating_sub(other.items), bytes: self.bytes.saturating_sub(other.bytes) }
    }

    /// What a bucket holds, out of what is in so many shards; before there is any, all of it.
    fn of_one_copy(self, copies: usize) -> Held {
        if copies == 0 {
            return self;
        }
        let one = |sum: u64| {
            let sum = u128::from(sum) * SHARD_COUNT as u128 / copies as u128;
            u64::try_from(sum).unwrap_or(u64::MAX)
        };
        Held { items: one(self.items), bytes: one(self.bytes) }
    }
}

fn with_quota(snapshot: &ControlSnapshot) -> impl Iterator<Item = BucketId> {
    let buckets = snapshot.buckets().into_iter();
    buckets.filter(|bucket| bucket.quotas != control::Quotas::default()).map(|bucket| bucket.id)
}

/// How many shards this node holds.
fn copies(totals: &Totals) -> usize {
    let layout = &totals.control.snapshot().layout;
    ShardIndex::all().filter(|shard| layout.is_holder(totals.node, *shard)).count()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn shards_that_answer_stand_for_those_that_do_not() {
        let held = Held { items: 7, bytes: 1000 };
        assert_eq!(held.of_one_copy(SHARD_COUNT), held);
        // Of half of the shards no replica answers.
        let twice = held.and(held);
        assert_eq!(held.of_one_copy(SHARD_COUNT / 2), twice);
        assert_eq!(Held { items: u64::MAX, bytes: 0 }.of_one_copy(1).items, u64::MAX);
        assert_eq!(held.of_one_copy(0), held);
    }

    #[test]
    fn between_two_questions_a_bucket_changes_as_the_copies_here_do() {
        let (bucket, total) = (BucketId([1; 32]), |items, bytes| Held { items, bytes });
        let heard = Heard {
            held: BTreeMap::from([(bucket, total(100, 1000))]),
            own: BTreeMap::from([(bucket, total(50, 500))]),
            own_copies: SHARD_COUNT / 2,
        };
        assert_eq!(heard.and_since(bucket, total(50, 500)), total(100, 1000));
        assert_eq!(heard.and_since(bucket, total(51, 400)), total(102, 800));
        assert_eq!(
            heard.and_since(BucketId([2; 32]), total(3, 4)),
            total(6, 8),
            "nobody was asked about it yet"
        );
    }
}
