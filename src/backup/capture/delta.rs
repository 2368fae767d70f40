//! Decides which items of a changed chunk are taken from stored [layers](crate::repository::layer).
//!
//! A backup cannot decrypt the layers, so it compares its items with their *fingerprints*: keyed
//! hashes of each item's key and dots (write identifiers). They cover no value, so even a holder of
//! the hash key cannot use them to confirm a guessed value.

use crate::limits::{ANCHORS, LAYER_BYTES_FACTOR_MAX, LAYER_RATIO, LAYERS_MAX};
use crate::record::{Record, encode};
use crate::repository::names::ObjectId;
use serde::{Deserialize, Serialize};
use sha2::{Digest, Sha256};
use siphasher::sip::SipHasher24;
use std::collections::{BTreeMap, BTreeSet};

/// Identifies the state of a scanned item.
pub(super) struct ItemVersion {
    hash: [u8; 32],
    /// The hash of the item's key, or `None` if the item is deleted.
    live_key: Option<[u8; 32]>,
    /// The [weight](Record::weight) of the item's record.
    bytes: u64,
}

/// The unencrypted object that describes the records of one layer to later backups.
#[derive(Serialize, Deserialize)]
pub(super) struct Fingerprints {
    /// The [`anchors`] of the chunk for which the layer was written.
    pub(super) anchors: Vec<u32>,
    /// The total weight of the layer's records.
    bytes: u64,
    /// A fingerprint for each record, in the order of the records.
    records: Vec<[u8; 8]>,
    /// A fingerprint of each record's key, or `None` if the record has no value. A collision only
    /// makes a deleted item count as overwritten.
    keys: Vec<Option<[u8; 4]>>,
}

/// A stored layer on which a chunk could build.
pub(super) struct Candidate {
    pub(super) id: ObjectId,
    pub(super) fingerprints: Fingerprints,
    /// The hasher with which `fingerprints` were computed.
    pub(super) hasher: SipHasher24,
}

/// The items that a chunk has in common with a stored layer.
pub(super) struct Overlap {
    pub(super) id: ObjectId,
    /// For each record of the layer, whether the chunk takes it.
    pub(super) is_kept: Vec<bool>,
    /// The positions of the common items in the chunk.
    pub(super) items: Vec<usize>,
    /// Whether the layer has a value of an item that the chunk no longer has.
    has_deleted_items: bool,
    kept_bytes: u64,
    stored_bytes: u64,
}

/// Returns the *anchors* of a chunk, which are derived from the smallest hashes of its items.
///
/// Two chunks that share most items almost always share an anchor, wherever their boundaries are
/// (Broder, "On the Resemblance and Containment of Documents", 1997). A wrong match costs only a
/// download of fingerprints.
pub(super) fn anchors(items: &[ItemVersion], hasher: SipHasher24) -> Vec<u32> {
    let mut hashes: Vec<u64> = items.iter().map(|item| hasher.hash(&item.hash)).collect();
    hashes.sort_unstable();
    // The high bits of the smallest hashes are mostly zero.
    let low_bits = |hash: &u64| (hash & u64::from(u32::MAX)) as u32;
    hashes.iter().take(ANCHORS).map(low_bits).collect()
}

/// Selects the bases of a chunk with `items` among `candidates`, which are ordered oldest first. An
/// empty result means that the chunk is stored whole.
///
/// A layer with a value of a deleted item is never selected, so that a prune erases the value as
/// early as without deltas. A layer with overwritten values is selected only if `may_drop` is set.
pub(super) fn select_bases(
    items: &[ItemVersion],
    candidates: &[Candidate],
    may_drop: bool,
) -> Vec<Overlap> {
    let mut is_covered = vec![false; items.len()];
    let mut bases = Vec::new();
    for candidate in candidates {
        let overlap = candidate.overlap(items, &is_covered);
        let is_allowed = !overlap.has_deleted_items && (may_drop || !overlap.drops_records());
        if is_allowed && !overlap.items.is_empty() {
            overlap.items.iter().for_each(|at| is_covered[*at] = true);
            bases.push(overlap);
        }
    }

    // Move the newest bases' items into the new layer until the limits hold. Layers then shrink
    // geometrically, so an item is uploaded again only a logarithmic number of times.
    let chunk_bytes: u64 = items.iter().map(|item| item.bytes).sum();
    while let Some(newest) = bases.last() {
        let new_bytes = chunk_bytes - bases.iter().map(|base| base.kept_bytes).sum::<u64>();
        let stored = bases.iter().map(|base| base.stored_bytes);
        let read_bytes = stored.fold(new_bytes, u64::saturating_add);

        let is_compact = read_bytes <= LAYER_BYTES_FACTOR_MAX * chunk_bytes;
        let is_shrinking = newest.kept_bytes > LAYER_RATIO * new_bytes;
        if is_compact && is_shrinking && bases.len() < LAYERS_MAX {
            break;
        }
        bases.pop();
    }
    bases
}

impl ItemVersion {
    /// Identifies `record`, whose item has `digest`. The digest does not change when a sibling
    /// expires, so the result also covers which siblings have a value.
    pub(super) fn of(record: &Record, digest: u64) -> ItemVersion {
        let has_value: Vec<bool> = record.values.iter().map(Option::is_some).collect();
        ItemVersion {
            hash: Sha256::digest(encode(&(record.key(), digest, has_value))).into(),
            live_key: (!record.is_deleted()).then(|| Sha256::digest(encode(&record.key())).into()),
            bytes: record.weight() as u64,
        }
    }

    pub(super) fn hash(&self) -> [u8; 32] {
        self.hash
    }

    fn fingerprint(&self, hasher: SipHasher24) -> [u8; 8] {
        hasher.hash(&self.hash).to_le_bytes()
    }

    fn key_fingerprint(&self, hasher: SipHasher24) -> Option<[u8; 4]> {
        let hash = hasher.hash(&self.live_key?).to_le_bytes();
        hash.first_chunk().copied()
    }
}

impl Fingerprints {
    /// Describes a layer that contains `items`, and that is written for a chunk with `anchors`.
    pub(super) fn of(items: &[ItemVersion], anchors: Vec<u32>, hasher: SipHasher24) -> Self {
        Fingerprints {
            anchors,
            bytes: items.iter().map(|item| item.bytes).sum(),
            records: items.iter().map(|item| item.fingerprint(hasher)).collect(),
            keys: items
                .iter()
                .map(|item| item.key_fingerprint(hasher))
                .collect(),
        }
    }
}

impl Candidate {
    /// Finds the layer's records among those of `items` for which `is_covered` is not set.
    fn overlap(&self, items: &[ItemVersion], is_covered: &[bool]) -> Overlap {
        let Fingerprints {
            bytes,
            records,
            keys,
            ..
        } = &self.fingerprints;
        let live_key = |item: &ItemVersion| item.key_fingerprint(self.hasher);
        let live_keys: BTreeSet<[u8; 4]> = items.iter().filter_map(live_key).collect();

        let mut positions: BTreeMap<&[u8; 8], usize> = records.iter().zip(0..).collect();
        let mut overlap = Overlap {
            id: self.id,
            is_kept: vec![false; records.len()],
            items: Vec::new(),
            has_deleted_items: keys.iter().flatten().any(|key| !live_keys.contains(key)),
            kept_bytes: 0,
            stored_bytes: *bytes,
        };

        for (at, item) in items.iter().enumerate() {
            if !is_covered[at]
                && let Some(position) = positions.remove(&item.fingerprint(self.hasher))
            {
                overlap.is_kept[position] = true;
                overlap.items.push(at);
                overlap.kept_bytes += item.bytes;
            }
        }
        overlap
    }
}

impl Overlap {
    /// Returns whether the layer has records that the chunk does not take, because their items were
    /// overwritten.
    pub(super) fn drops_records(&self) -> bool {
        self.items.len() < self.is_kept.len()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use rand::rngs::StdRng;
    use rand::{RngExt, SeedableRng};

    const ITEMS: usize = 400;
    const BYTES: u64 = 100;

    fn item(live_key: Option<[u8; 32]>, hash: [u8; 32]) -> ItemVersion {
        ItemVersion {
            hash,
            live_key,
            bytes: BYTES,
        }
    }

    #[test]
    fn a_long_series_of_backups_has_few_and_small_layers_and_uploads_little() {
        for (changes, deletions) in [(1, 0), (2, 0), (20, 0), (300, 0), (0, 3), (2, 3)] {
            let rng = &mut StdRng::seed_from_u64(changes + deletions);
            let mut items: Vec<ItemVersion> = (0..ITEMS)
                .map(|_| item(Some(rng.random()), rng.random()))
                .collect();
            let mut layers = Vec::<Candidate>::new();
            let mut deleted = Vec::new();
            let mut uploaded = 0;

            for backup in 0..100_u64 {
                let bases = select_bases(&items, &layers, true);
                let is_new = |at: &usize| bases.iter().all(|base| !base.items.contains(at));
                let new = (0..items.len()).filter(is_new);
                let new: Vec<ItemVersion> = new
                    .map(|at| item(items[at].live_key, items[at].hash))
                    .collect();
                uploaded += new.len() as u64;

                let hasher = SipHasher24::new_with_keys(backup, 0);
                layers.retain(|layer| bases.iter().any(|base| base.id == layer.id));
                layers.push(Candidate {
                    id: ObjectId::of(&backup),
                    fingerprints: Fingerprints::of(&new, Vec::new(), hasher),
                    hasher,
                });
                let stored: u64 = layers.iter().map(|layer| layer.fingerprints.bytes).sum();
                assert!(stored <= LAYER_BYTES_FACTOR_MAX * BYTES * items.len() as u64);
                assert!(layers.len() <= LAYERS_MAX);

                for layer in &layers {
                    let is_stored = |item: &ItemVersion| {
                        let key = item.key_fingerprint(layer.hasher);
                        layer.fingerprints.keys.contains(&key)
                    };
                    assert!(!deleted.iter().any(is_stored));
                }

                for _ in 0..deletions {
                    deleted.push(items.remove(rng.random_range(0..items.len())));
                }
                for _ in 0..changes {
                    let at = rng.random_range(0..items.len());
                    items[at] = item(items[at].live_key, rng.random());
                }
            }

            // A deletion costs an upload of the layer that has the item.
            if deletions == 0 {
                let factor = (uploaded - ITEMS as u64) / (99 * changes);
                assert!(factor < 10, "{changes}: {factor}");
            }
        }
    }
}
