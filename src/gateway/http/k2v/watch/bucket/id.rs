//! The event ids of a bucket's stream.
//!
//! ```text
//! id   = part ("." part)* ["~" partition key]      the key in base64url without padding
//! part = (0, nonce) (log, offset)*                 sealed as a seen marker
//! ```
//!
//! An id has one log for each node, whatever the size of the bucket. Offsets count the writes of all users, so they are
//! encrypted, and the nonce hides whether they have changed.

use crate::http::limits::{WATCH_LOGS_MAX, WATCH_LOGS_PER_SEAL};
use base64::Engine;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use sha2::{Digest, Sha256};
use troupe_base::ids::{BucketId, PartitionHash, WriterId};
use troupe_base::limits::PARTITION_KEY_BYTES_MAX;
use troupe_causality::{SeenMarker, TokenKey};
use troupe_replication::feed::BucketPosition;
use troupe_shard::{LogId, LogPosition};

/// Writes and reads the ids for one prefix of one bucket.
#[derive(Debug)]
pub struct BucketEventIds {
    /// What the parts are sealed for. It is the hash of no partition.
    scope: PartitionHash,
    pub(super) tokens: TokenKey,
}

impl BucketEventIds {
    /// The ids are valid at every node that has `tokens`.
    pub fn new(tokens: TokenKey, bucket: BucketId, prefix: &str) -> BucketEventIds {
        let digest =
            Sha256::new_with_prefix("event id").chain_update(bucket.0).chain_update(prefix).finalize();
        BucketEventIds { scope: PartitionHash(std::array::from_fn(|at| digest[at])), tokens }
    }

    /// Reads the id that a client sends back; `None` unless it was issued for this prefix.
    pub fn open(&self, id: &str) -> Option<BucketPosition> {
        let (parts, listed_upto) = match id.split_once('~') {
            Some((parts, key)) => {
                let key =
                    URL_SAFE_NO_PAD.decode(key).ok().filter(|key| key.len() <= PARTITION_KEY_BYTES_MAX)?;
                (parts, Some(String::from_utf8(key).ok()?))
            }
            None => (id, None),
        };
        let mut logs = Vec::new();
        for part in parts.split('.').take(WATCH_LOGS_MAX.div_ceil(WATCH_LOGS_PER_SEAL)) {
            let pairs = self.tokens.open_marker(self.scope, part).ok()?.seen.into_iter().skip(1);
            logs.extend(pairs.map(|(log, offset)| LogPosition { log: LogId(log.0), offset }));
        }
        Some(BucketPosition { logs, listed_upto })
    }

    pub(super) fn seal(&self, position: &BucketPosition, nonce: u64) -> String {
        let part = |first| {
            let logs = position.logs.iter().skip(first).take(WATCH_LOGS_PER_SEAL);
            let pairs = logs.map(|at| (WriterId(at.log.0), at.offset));
            let seen = std::iter::once((WriterId(0), nonce)).chain(pairs).collect();
            self.tokens.seal_marker(self.scope, &SeenMarker { seen })
        };
        let firsts = (0..position.logs.len().clamp(1, WATCH_LOGS_MAX)).step_by(WATCH_LOGS_PER_SEAL);
        let parts = firsts.map(part).collect::<Vec<_>>().join(".");
        match &position.listed_upto {
            Some(key) => format!("{parts}~{}", URL_SAFE_NO_PAD.encode(key)),
            None => parts,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    proptest! {
        #[test]
        fn an_id_is_read_as_it_was_written_and_only_for_its_prefix(logs: Vec<(u64, u64)>, listed_upto: Option<String>) {
            let ids = |prefix| BucketEventIds::new(TokenKey::new(&[1; 32]), BucketId([2; 32]), prefix);
            let logs = logs.into_iter().map(|(log, offset)| LogPosition { log: LogId(log), offset }).collect();
            let position = BucketPosition { logs, listed_upto };
            let id = ids("a").seal(&position, 7);
            prop_assert_eq!((ids("a").open(&id), ids("b").open(&id)), (Some(position), None));
        }
    }
}
