//! The items that the takes at this node are about to delete. Claims are advice: they live in memory only, and losing or
//! ignoring one costs a retry.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::sync::{Mutex, MutexGuard, PoisonError};
use tokio::sync::watch;
use troupe_base::ids::{PartitionHash, SortKey};
use troupe_causality::ETag;

/// One version of an item. A version that was deleted never returns, and a new value under its key is another version.
type Version = (SortKey, ETag);

/// The claims of all takes at one node. A partition without a take in flight has no entry.
#[derive(Default)]
pub(crate) struct Claims(Mutex<BTreeMap<PartitionHash, PartitionClaims>>);

#[derive(Default)]
struct PartitionClaims {
    /// How many [`Claimant`]s exist.
    claimants: usize,
    /// The number of the next claimant.
    next: u64,
    /// The claimants that are still reading.
    reading: BTreeSet<u64>,
    /// Each becomes true once the version is deleted, and closes if its claimant gives up.
    claimed: BTreeMap<Version, watch::Receiver<bool>>,
    /// Deleted versions that stay claimed, because claimants below that number may have read them before the deletion.
    deleted: VecDeque<(u64, Vec<Version>)>,
}

/// One attempt of a take. Dropping it releases its claims.
pub(super) struct Claimant<'c> {
    claims: &'c Claims,
    partition: PartitionHash,
    number: u64,
    own: Vec<Version>,
    is_deleted: watch::Sender<bool>,
    /// The claims of others that it has skipped.
    skipped: Vec<watch::Receiver<bool>>,
}

impl Claims {
    /// Must be called before the attempt reads.
    pub(super) fn begin(&self, partition: PartitionHash) -> Claimant<'_> {
        let mut partitions = self.lock();
        let of_partition = partitions.entry(partition).or_default();
        let number = of_partition.next;
        of_partition.next += 1;
        of_partition.claimants += 1;
        of_partition.reading.insert(number);
        let is_deleted = watch::Sender::new(false);
        Claimant { claims: self, partition, number, own: Vec::new(), is_deleted, skipped: Vec::new() }
    }

    fn lock(&self) -> MutexGuard<'_, BTreeMap<PartitionHash, PartitionClaims>> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl Claimant<'_> {
    /// How many items of the partition are claimed, and so may have to be skipped.
    pub(super) fn claimed_count(&self) -> usize {
        self.claims.lock().get(&self.partition).map_or(0, |claims| claims.claimed.len())
    }

    /// Claims a version of an item, unless another take has.
    pub(super) fn claim(&mut self, sort_key: &SortKey, etag: ETag) -> bool {
        let mut partitions = self.claims.lock();
        let claimed = &mut partitions.entry(self.partition).or_default().claimed;
        let version = (sort_key.clone(), etag);
        if let Some(other) = claimed.get(&version) {
            self.skipped.push(other.clone());
            return false;
        }
        claimed.insert(version.clone(), self.is_deleted.subscribe());
        self.own.push(version);
        true
    }

    /// Reports that the attempt will claim no more.
    pub(super) fn end_reading(&self) {
        if let Some(claims) = self.claims.lock().get_mut(&self.partition) {
            claims.end_reading(self.number);
        }
    }

    /// Waits for the takes whose claims were skipped, and returns whether all of them deleted their items. Only an attempt
    /// without claims of its own may wait, so no two wait for each other.
    pub(super) async fn are_skipped_deleted(&mut self) -> bool {
        debug_assert!(self.own.is_empty());
        for other in &mut self.skipped {
            if other.wait_for(|is_deleted| *is_deleted).await.is_err() {
                return false;
            }
        }
        true
    }

    /// Reports that the claimed items are deleted.
    pub(super) fn deleted(self) {
        self.is_deleted.send_replace(true);
    }
}

impl Drop for Claimant<'_> {
    fn drop(&mut self) {
        let mut partitions = self.claims.lock();
        let Some(claims) = partitions.get_mut(&self.partition) else { return };
        if *self.is_deleted.borrow() {
            claims.deleted.push_back((claims.next, std::mem::take(&mut self.own)));
        }
        claims.release(&self.own);
        claims.end_reading(self.number);
        claims.claimants -= 1;
        if claims.claimants == 0 {
            partitions.remove(&self.partition);
        }
    }
}

impl PartitionClaims {
    fn end_reading(&mut self, claimant: u64) {
        self.reading.remove(&claimant);
        let oldest = self.reading.first().copied().unwrap_or(self.next);
        while let Some((_, versions)) = self.deleted.pop_front_if(|(below, _)| *below <= oldest) {
            self.release(&versions);
        }
    }

    fn release(&mut self, versions: &[Version]) {
        for version in versions {
            self.claimed.remove(version);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use futures_util::FutureExt;

    const QUEUE: PartitionHash = PartitionHash([1; 16]);

    fn job() -> SortKey {
        SortKey::new("job").unwrap()
    }

    #[test]
    fn a_claim_keeps_others_from_that_version_only() {
        let claims = Claims::default();
        let (mut first, mut second) = (claims.begin(QUEUE), claims.begin(QUEUE));
        assert!(first.claim(&job(), ETag(1)));
        assert!(!second.claim(&job(), ETag(1)));
        assert!(second.claim(&job(), ETag(2)));
        assert!(claims.begin(PartitionHash([2; 16])).claim(&job(), ETag(1)));
        drop((first, second));
        assert!(claims.lock().is_empty());
    }

    #[test]
    fn a_take_that_found_only_claimed_items_learns_whether_they_were_deleted() {
        for is_deleted in [true, false] {
            let claims = Claims::default();
            let (mut first, mut second) = (claims.begin(QUEUE), claims.begin(QUEUE));
            assert!(first.claim(&job(), ETag(1)) && !second.claim(&job(), ETag(1)));
            assert_eq!(second.are_skipped_deleted().now_or_never(), None);
            if is_deleted {
                first.deleted();
            } else {
                drop(first);
            }
            assert_eq!(second.are_skipped_deleted().now_or_never(), Some(is_deleted));
            assert_eq!(claims.begin(QUEUE).claim(&job(), ETag(1)), !is_deleted);
        }
    }

    #[test]
    fn a_deleted_item_stays_claimed_until_the_reads_that_began_before_have_ended() {
        let claims = Claims::default();
        let (mut first, mut stale) = (claims.begin(QUEUE), claims.begin(QUEUE));
        assert!(first.claim(&job(), ETag(1)));
        first.deleted();
        let later = claims.begin(QUEUE);
        assert!(!stale.claim(&job(), ETag(1)));
        stale.end_reading();
        assert_eq!(later.claimed_count(), 0);
    }
}
