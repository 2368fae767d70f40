//! Recognises an encrypted partition, so that a local copy without a key ring sends no plaintext there.
//!
//! A plain binary value may look encrypted by chance, and a plain partition may have a key ring above it. So a partition
//! counts as encrypted only if both signs agree. `client/encryption.md` explains the rule.

use std::collections::BTreeSet;

use super::remote;
use crate::encryption::{OWNER_SORT_KEY, RING_PARTITION, key_id_in};
use crate::engine::runtime::Runtime;
use crate::file::rows::Rows;
use crate::file::state::PartitionState;
use crate::options::is_separator;
use crate::rules::key_range::KeyRange;
use crate::{Error, ErrorKind, Result, code, limits};

/// Returns whether most of the partition's first values on the server have the encrypted format. An empty partition
/// looks encrypted if it `is_under_listed_ring`.
pub(super) fn looks_encrypted(
    rows: &Rows<'_>,
    state: &PartitionState,
    is_under_listed_ring: bool,
) -> Result<bool> {
    let mut values = Vec::new();
    let mut keys = KeyRange::default();
    while values.len() < limits::ENCRYPTION_SAMPLE_VALUES {
        let page = rows.page(&keys)?;
        let Some(last) = page.last() else { break };
        keys = keys.above(&last.key);
        values.extend(page.into_iter().flat_map(|record| record.base));
    }
    if values.is_empty() {
        return Ok(is_under_listed_ring);
    }
    values.truncate(limits::ENCRYPTION_SAMPLE_VALUES);

    let ids = Vec::from_iter(values.iter().filter_map(|value| key_id_in(&value.0)));
    let has_repeated_id = BTreeSet::from_iter(&ids).len() < ids.len();
    // Otherwise an application that keeps replacing one random value would sooner or later lock itself out.
    let is_conclusive = state.batches == 0 || has_repeated_id;
    Ok(ids.len() * 2 > values.len() && is_conclusive)
}

/// Returns whether the credentials can read a key ring for a prefix of `partition_key`. The candidates are the empty
/// prefix, the whole key, and each prefix that ends with a separator.
pub(super) async fn has_ring(runtime: &Runtime, partition_key: &str) -> Result<bool> {
    let separators = partition_key.match_indices(is_separator);
    let mut ends = BTreeSet::from([0, partition_key.len()]);
    ends.extend(separators.map(|(at, _)| at + 1));

    for end in ends {
        let ring = format!("{}{RING_PARTITION}", &partition_key[..end]);
        match remote::has_item(runtime, &ring, OWNER_SORT_KEY).await {
            Ok(true) => return Ok(true),
            Ok(false) => {}
            Err(error) if [code::ACCESS_DENIED, code::KEY_TOO_LONG].contains(&&*error.code) => {}
            Err(error) => return Err(error),
        }
    }
    Ok(false)
}

pub(super) fn refusal() -> Error {
    let message = "the partition lies under a key ring and is encrypted or empty, but this local copy was created \
                   without `encryption`: make the edit in a copy with that option, or outside the ring's prefix";
    Error::new(ErrorKind::Denied, code::NEEDS_KEY, message)
}
