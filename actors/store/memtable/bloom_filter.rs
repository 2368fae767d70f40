//! A scalable Bloom filter.
//!
//! Each key sets two bits in one word of the newest layer. A full layer is followed by a larger
//! one, so keys are never rehashed (P. S. Almeida, C. Baquero, N. Preguiça, D. Hutchison: "Scalable
//! Bloom Filters", Information Processing Letters 101, 2007). Clones share their layers: a key
//! added to one clone may be a false positive in another, which only costs a search.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

/// The size of the filter's first layer, in 64-bit words.
const WORDS_MIN: usize = 512;

/// The maximum size of a layer of the filter, in 64-bit words (2 MiB).
const WORDS_MAX: usize = 1 << 18;

/// The size ratio between successive layers.
const GROWTH: usize = 8;

/// The capacity of a layer, in keys per 64-bit word. Three keys set at most six bits of a word,
/// which gives about 1 % false positives.
const KEYS_PER_WORD: usize = 3;

/// A scalable Bloom filter: an approximate set of keys that can report false positives but no false
/// negatives. Keys cannot be removed.
#[derive(Clone, Debug, Default)]
pub(super) struct BloomFilter {
    newest: Option<Arc<FilterLayer>>,
    /// The remaining capacity of the newest layer, in keys.
    keys_left: usize,
}

#[derive(Debug)]
struct FilterLayer {
    /// The layer's bit array. The number of words is a power of two.
    words: Box<[AtomicU64]>,
    older: Option<Arc<FilterLayer>>,
}

impl FilterLayer {
    fn word(&self, hash: u64) -> &AtomicU64 {
        &self.words[(hash >> 20) as usize & (self.words.len() - 1)]
    }
}

impl BloomFilter {
    pub(super) fn add(&mut self, key: &[u8]) {
        let layer = match &self.newest {
            Some(newest) if self.keys_left > 0 => newest,
            full => {
                let words = full
                    .as_ref()
                    .map_or(WORDS_MIN, |full| (full.words.len() * GROWTH).min(WORDS_MAX));
                self.keys_left = words * KEYS_PER_WORD;
                let words = (0..words).map(|_| AtomicU64::new(0)).collect();
                let older = self.newest.take();
                self.newest.insert(Arc::new(FilterLayer { words, older }))
            }
        };
        self.keys_left -= 1;
        let (hash, bits) = locate(key);
        // Relaxed ordering suffices: readers get the filter with its memtable, which is published
        // afterwards.
        layer.word(hash).fetch_or(bits, Ordering::Relaxed);
    }

    /// Returns `false` if `key` was definitely never added, and `true` if it may have been added.
    pub(super) fn may_contain(&self, key: &[u8]) -> bool {
        let (hash, bits) = locate(key);
        let mut layers =
            std::iter::successors(self.newest.as_deref(), |layer| layer.older.as_deref());
        layers.any(|layer| layer.word(hash).load(Ordering::Relaxed) & bits == bits)
    }
}

/// Hashes `key`. Returns the hash that selects the key's word in each layer, and the mask of the
/// key's bits within that word.
fn locate(key: &[u8]) -> (u64, u64) {
    // The multiplication spreads the 32-bit CRC over the high bits (Knuth's multiplicative
    // hashing).
    let hash = u64::from(crc32c::crc32c(key)).wrapping_mul(0x9e37_79b9_7f4a_7c15);
    (hash, 1 << (hash >> 58) | 1 << (hash >> 52 & 63))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_filter_has_no_false_negatives_and_few_false_positives() {
        let key = |number: u32| [&[7; 16][..], format!("item-{number:08}").as_bytes()].concat();
        let mut filter = BloomFilter::default();
        assert!(!filter.may_contain(&key(0)));
        let earlier = filter.clone();
        for number in 0..100_000 {
            filter.add(&key(number));
            assert!(filter.may_contain(&key(number)));
        }
        assert!((0..100_000).all(|number| filter.may_contain(&key(number))));
        assert!(!earlier.may_contain(&key(0)), "it had no layer to share");
        let wrong = (100_000..200_000)
            .filter(|number| filter.may_contain(&key(*number)))
            .count();
        assert!(wrong < 4_000, "{wrong} of 100,000 others seem to be there");
    }
}
