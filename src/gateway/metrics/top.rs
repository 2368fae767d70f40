//! The busiest partitions, buckets, access keys and users of a gateway.
//!
//! Operations are counted only while an operator takes a sample. At other times an operation costs
//! one atomic load.

use super::{TOP_COUNTED_MAX, TOP_REPORTED_MAX, TOP_SAMPLES_MAX};
use crate::call::Access;
use std::cmp::Reverse;
use std::collections::HashMap;
use std::hash::Hash;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Mutex, MutexGuard};
use troupe_base::ids::{BucketId, Partition};
use troupe_base::lock;
use troupe_control::{KeyId, User};

/// The `troupe top` traffic samples that are in progress on a node. Shared by all HTTP workers.
#[derive(Debug, Default)]
pub struct Top {
    /// The number of slots of `samples` that are in use.
    running: AtomicUsize,
    samples: Mutex<[Option<Sample>; TOP_SAMPLES_MAX]>,
}

/// The error for starting a sample while the maximum number of samples is already in progress.
#[derive(Debug, thiserror::Error)]
#[error(
    "the node takes {TOP_SAMPLES_MAX} samples at a time: try again when another `troupe top` has ended"
)]
pub struct TooManySamples;

/// The operations counted during one sampling period, by partition, bucket, access key and user.
#[derive(Debug, Default)]
pub struct Sample {
    pub partitions: HeavyHitters<Partition>,
    pub buckets: HeavyHitters<BucketId>,
    /// The operation counts by access key.
    pub keys: HeavyHitters<KeyId>,
    /// The operation counts of temporary credentials, by access key, bucket and user.
    pub users: HeavyHitters<(KeyId, BucketId, User)>,
}

/// A handle for a sample in progress. Dropping the handle stops the counting.
pub struct Sampling<'t> {
    top: &'t Top,
    slot: usize,
}

impl Top {
    /// Counts one operation, which is a call or one element of a batch, in every sample in
    /// progress. `user` is set if the request was signed with temporary credentials.
    pub(crate) fn count(
        &self,
        key: &KeyId,
        user: Option<&User>,
        bucket: BucketId,
        partition: Option<&Partition>,
        access: Access,
    ) {
        self.each_sample(|sample| {
            sample.keys.count(*key, access);
            sample.buckets.count(bucket, access);
            if let Some(user) = user {
                sample.users.count((*key, bucket, user.clone()), access);
            }
            if let Some(partition) = partition {
                sample.partitions.count(partition.clone(), access);
            }
        });
    }

    /// Counts a failed request of a user with temporary credentials, in every sample in progress.
    /// Without this, a user that exceeds its rate limit could appear idle, because few of its
    /// operations run.
    pub(crate) fn count_error(&self, key: &KeyId, user: &User, bucket: BucketId) {
        self.each_sample(|sample| sample.users.hit((*key, bucket, user.clone())).errors += 1);
    }

    /// Starts a new sample, which counts operations until the returned handle is finished or
    /// dropped.
    ///
    /// # Errors
    /// [`TooManySamples`] if the maximum number of samples is already in progress.
    pub fn begin(&self) -> Result<Sampling<'_>, TooManySamples> {
        let mut samples = self.samples();
        let slot = samples
            .iter()
            .position(Option::is_none)
            .ok_or(TooManySamples)?;
        samples[slot] = Some(Sample::default());
        self.running.fetch_add(1, Ordering::Relaxed);
        Ok(Sampling { top: self, slot })
    }

    fn each_sample(&self, count: impl FnMut(&mut Sample)) {
        if self.running.load(Ordering::Relaxed) > 0 {
            self.samples().iter_mut().flatten().for_each(count);
        }
    }

    fn samples(&self) -> MutexGuard<'_, [Option<Sample>; TOP_SAMPLES_MAX]> {
        lock(&self.samples)
    }
}

impl Sampling<'_> {
    /// Ends the sample and returns its counts.
    pub fn finish(self) -> Sample {
        self.top.samples()[self.slot]
            .as_mut()
            .map_or_default(std::mem::take)
    }
}

impl Drop for Sampling<'_> {
    fn drop(&mut self) {
        self.top.samples()[self.slot] = None;
        self.top.running.fetch_sub(1, Ordering::Relaxed);
    }
}

/// The most frequent keys of a stream, in bounded memory: a Misra-Gries summary that decrements by
/// the median (Anderson et al., "A High-Performance Algorithm for Identifying Frequent Items in
/// Data Streams", 2017).
#[derive(Debug)]
pub struct HeavyHitters<K>(HashMap<K, Operations>);

/// The operation counts of one key in a `HeavyHitters` table. They are lower bounds, because
/// counting starts only when the key enters the table.
#[derive(Clone, Copy, Debug, Default)]
pub struct Operations {
    pub reads: u64,
    /// The number of write operations.
    pub writes: u64,
    /// The number of failed requests. Counted only in the table of users.
    pub errors: u64,
    /// The Misra-Gries counter: the sum of reads, writes and errors, minus the decrements applied
    /// when the table was full. The key is evicted when this reaches zero.
    weight: u64,
}

impl<K> Default for HeavyHitters<K> {
    fn default() -> Self {
        HeavyHitters(HashMap::new())
    }
}

impl<K: Eq + Hash> HeavyHitters<K> {
    /// Returns up to `TOP_REPORTED_MAX` keys with their counts, busiest first.
    pub fn busiest(self) -> impl Iterator<Item = (K, Operations)> {
        let mut rows: Vec<_> = self.0.into_iter().collect();
        rows.sort_unstable_by_key(|(_, row)| Reverse(row.reads + row.writes + row.errors));
        rows.into_iter().take(TOP_REPORTED_MAX)
    }

    fn count(&mut self, key: K, access: Access) {
        match access {
            Access::Read => self.hit(key).reads += 1,
            Access::Write => self.hit(key).writes += 1,
        }
    }

    fn hit(&mut self, key: K) -> &mut Operations {
        if self.0.len() >= TOP_COUNTED_MAX {
            self.decrement();
        }
        let row = self.0.entry(key).or_default();
        row.weight += 1;
        row
    }

    fn decrement(&mut self) {
        let mut weights: Vec<u64> = self.0.values().map(|row| row.weight).collect();
        let median = *weights.select_nth_unstable(self.0.len() / 2).1;
        self.0.retain(|_, row| {
            row.weight = row.weight.saturating_sub(median);
            row.weight > 0
        });
    }
}

/// Returns the identifier of a partition for use in logs: the first 8 bytes of its hash, in hex.
pub fn partition_digest(partition: &Partition) -> String {
    hex::encode(&partition.hash.0[..8])
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_busy_key_that_comes_late_is_found_among_more_keys_than_fit() {
        let mut table = HeavyHitters::default();
        for key in 1..=50_000 {
            table.count(key, Access::Read);
            if key > 20_000 && key % 100 == 0 {
                table.count(0, Access::Write);
            }
            assert!(table.0.len() <= TOP_COUNTED_MAX);
        }
        let (key, counted) = table.busiest().next().unwrap();
        assert_eq!((key, counted.reads), (0, 0));
        assert!(
            (300 - 50_300 / 512..=300).contains(&counted.writes),
            "{counted:?}"
        );
    }

    #[test]
    fn a_user_who_is_only_refused_is_found_among_ten_thousand() {
        let top = Top::default();
        let key = KeyId::from_random([1; 12]);
        let bucket = BucketId([2; 32]);
        let sampling = top.begin().unwrap();
        let subject = |name: &str| User::Subject(name.parse().unwrap());
        for user in 0..10_000 {
            top.count(
                &key,
                Some(&subject(&user.to_string())),
                bucket,
                None,
                Access::Read,
            );
            if user % 100 == 0 {
                top.count_error(&key, &subject("eve"), bucket);
            }
        }
        let ((_, _, user), counted) = sampling.finish().users.busiest().next().unwrap();
        assert_eq!((user, counted.errors), (subject("eve"), 100));
    }

    #[test]
    fn each_sample_counts_its_own_time_and_frees_its_slot() {
        let top = Top::default();
        let read = || {
            top.count(
                &KeyId::from_random([1; 12]),
                None,
                BucketId([2; 32]),
                None,
                Access::Read,
            );
        };
        read();
        let first = top.begin().unwrap();
        read();
        let others: Vec<_> = (1..TOP_SAMPLES_MAX).map(|_| top.begin().unwrap()).collect();
        assert!(top.begin().is_err());
        read();
        drop(others);
        assert_eq!(first.finish().keys.busiest().next().unwrap().1.reads, 2);
        assert_eq!(top.running.load(Ordering::Relaxed), 0);
        assert_eq!(top.begin().unwrap().finish().keys.busiest().count(), 0);
    }
}
