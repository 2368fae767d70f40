//! The format of a *layer*, which is an object with scanned items.
//!
//! A chunk is usually a single layer. If an earlier backup has most of its items, the chunk is a
//! *delta* instead: a layer that contains only the other items, and selects the rest from earlier
//! layers, its *bases*. A delta names all of its bases itself, so the bases' own selections are
//! never needed.
//!
//! ```text
//! layer  count ‖ record… | 0 ‖ 0 ‖ "delta" ‖ count ‖ base… ‖ count ‖ record…      postcard
//! base   id ‖ number of its records ‖ length ‖ a bit for each record, lowest bit first: 1 keeps it
//! ```

use super::Repository;
use super::names::{Name, ObjectId};
use crate::error::BackupError;
use crate::limits::LAYERS_MAX;
use crate::record::{Record, decode};
use futures_util::future::try_join_all;
use serde::{Deserialize, Serialize};
use troupe_base::format::FormatVersion;

/// The first bytes of a delta. No other object in `items/` begins like this.
const DELTA_MARK: [u8; 7] = *b"\0\0delta";

#[derive(Serialize, Deserialize)]
pub(crate) struct Layer {
    /// The layers that contain the chunk's other items. Empty unless this layer is a delta.
    pub(crate) bases: Vec<Base>,
    /// The layer's own items, in key order.
    pub(crate) records: Vec<Record>,
}

/// The records that a delta takes from an earlier layer.
#[derive(Serialize, Deserialize)]
pub(crate) struct Base {
    pub(crate) id: ObjectId,
    records: usize,
    kept_bits: Vec<u8>,
}

/// Returns whether backups may contain deltas if the cluster's active format is `version`.
pub(crate) fn has_deltas(version: FormatVersion) -> bool {
    version >= FormatVersion::V0_2
}

/// Returns whether `content`, the content of the object `name`, is a delta.
pub(super) fn is_delta(name: Name, content: &[u8]) -> bool {
    matches!(name, Name::Items(_)) && content.starts_with(&DELTA_MARK)
}

impl Repository {
    /// Reads the items of a chunk, in key order. `id` is an entry of a baseline's `chunks`.
    ///
    /// If the chunk is a delta and one of its bases is missing or damaged, the error names the base.
    pub(crate) async fn chunk(&self, id: ObjectId) -> Result<Vec<Record>, BackupError> {
        let Layer { bases, mut records } = self.layer(id).await?;
        if bases.is_empty() {
            return Ok(records);
        }

        let read = async |base: &Base| {
            let stored = self.layer(base.id).await?.records;
            base.select(stored).ok_or_else(|| damaged(base.id))
        };
        let kept = try_join_all(bases.iter().map(read)).await?;
        records.extend(kept.into_iter().flatten());
        records.sort_by(|a, b| a.key().cmp(&b.key()));

        if records.is_empty() || !records.is_sorted_by(|a, b| a.key() < b.key()) {
            return Err(damaged(id));
        }
        Ok(records)
    }

    /// Stores `layer` under `id`, encrypted if the repository has a recipient.
    pub(crate) async fn put_layer(&self, id: ObjectId, layer: &Layer) -> Result<(), BackupError> {
        let name = Name::Items(id);
        if layer.bases.is_empty() {
            self.put_private(name, &layer.records).await
        } else {
            self.put_private(name, &(DELTA_MARK, layer)).await
        }
    }

    /// Reads the layer `id` without its bases.
    pub(crate) async fn layer(&self, id: ObjectId) -> Result<Layer, BackupError> {
        let content = self.content(Name::Items(id)).await?;
        Layer::decode(&content).ok_or_else(|| damaged(id))
    }
}

impl Layer {
    fn decode(content: &[u8]) -> Option<Layer> {
        match content.strip_prefix(&DELTA_MARK) {
            Some(delta) => decode(delta).filter(|it: &Layer| it.bases.len() < LAYERS_MAX),
            None => Some(Layer {
                bases: Vec::new(),
                records: decode(content)?,
            }),
        }
    }
}

impl Base {
    /// Selects records of the layer `id`. `is_kept` has an entry for each record of that layer.
    pub(crate) fn new(id: ObjectId, is_kept: &[bool]) -> Base {
        let byte = |bits: &[bool]| bits.iter().rfold(0, |byte, bit| 2 * byte + u8::from(*bit));
        Base {
            id,
            records: is_kept.len(),
            kept_bits: is_kept.chunks(8).map(byte).collect(),
        }
    }

    /// Returns the kept records among `stored`, or `None` if the selection was made for a different
    /// number of records.
    fn select(&self, stored: Vec<Record>) -> Option<Vec<Record>> {
        if stored.len() != self.records || self.kept_bits.len() != self.records.div_ceil(8) {
            return None;
        }
        let is_kept = |at: usize| self.kept_bits[at / 8] & (1 << (at % 8)) != 0;
        let kept = stored
            .into_iter()
            .enumerate()
            .filter(|(at, _)| is_kept(*at));
        Some(kept.map(|(_, record)| record).collect())
    }
}

fn damaged(id: ObjectId) -> BackupError {
    BackupError::Damaged(Name::Items(id).to_string())
}
