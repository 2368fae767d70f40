use super::rows::{Row, is_decreed};
use sha2::{Digest, Sha256};
use std::collections::BTreeMap;

/// The number of hash buckets that rows are divided into by key.
pub(super) const BUCKETS: usize = 256;

/// Hashes of all rows, with which two nodes cheaply find the rows that differ.
#[derive(Clone, Debug)]
pub(super) struct RowDigests {
    /// The hash of each row, by its bucket and its key.
    rows: BTreeMap<(u8, Vec<u8>), u64>,
    /// XOR over the hashes of each bucket's rows.
    buckets: [u64; BUCKETS],
    /// XOR over the hashes of the rows that decrees write.
    decreed: u64,
}

impl RowDigests {
    pub(super) fn of(rows: &[Row]) -> RowDigests {
        let mut digests = RowDigests { rows: BTreeMap::new(), buckets: [0; BUCKETS], decreed: 0 };
        digests.put(rows);
        digests
    }

    /// Adds rows, each replacing the row with the same key.
    pub(super) fn put(&mut self, rows: &[Row]) {
        for (key, value) in rows {
            let hash = row_hash(key, value);
            let bucket = bucket_of(key);
            let before = self.rows.insert((bucket, key.clone()), hash).unwrap_or(0);
            self.buckets[usize::from(bucket)] ^= before ^ hash;
            self.decreed ^= if is_decreed(key) { before ^ hash } else { 0 };
        }
    }

    /// The keys of all rows in a bucket.
    pub(super) fn keys(&self, bucket: u8) -> impl Iterator<Item = &[u8]> {
        let rows = self.rows.range((bucket, Vec::new())..);
        rows.map(|((of, key), _)| (*of, key.as_slice()))
            .take_while(move |(of, _)| *of == bucket)
            .map(|(_, key)| key)
    }

    pub(super) fn summary(&self) -> u64 {
        self.buckets.iter().fold(0, |all, bucket| all ^ bucket)
    }

    pub(super) fn decreed(&self) -> u64 {
        self.decreed
    }

    pub(super) fn buckets(&self) -> &[u64; BUCKETS] {
        &self.buckets
    }

    /// The buckets that differ from a peer's.
    pub(super) fn differing(&self, theirs: &[u64]) -> Vec<u8> {
        let differs = |(bucket, (mine, theirs)): (u8, (&u64, &u64))| (mine != theirs).then_some(bucket);
        (0..=u8::MAX).zip(self.buckets.iter().zip(theirs)).filter_map(differs).collect()
    }
}

/// The bucket of a row's key.
fn bucket_of(key: &[u8]) -> u8 {
    Sha256::digest(key)[0]
}

fn row_hash(key: &[u8], value: &[u8]) -> u64 {
    let mut hasher = Sha256::new();
    hasher.update((key.len() as u64).to_be_bytes());
    hasher.update(key);
    hasher.update(value);
    let mut hash = [0; 8];
    hash.copy_from_slice(&hasher.finalize()[..8]);
    u64::from_be_bytes(hash)
}
