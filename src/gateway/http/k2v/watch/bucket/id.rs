//! The event id of a bucket's stream.
//!
//! ```text
//! id = scope ("." log "-" offset)* ["~" partition key]      numbers in hex, the key in base64url without padding
//! ```
//!
//! It has one log for each node, whatever the size of the bucket. It is not sealed: it grants nothing, and a client that
//! invents one only misses events.

use crate::http::limits::WATCH_LOGS_MAX;
use base64::Engine;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use std::fmt;
use troupe_base::limits::PARTITION_KEY_BYTES_MAX;
use troupe_replication::feed::BucketPosition;
use troupe_shard::{LogId, LogPosition};

/// What a client has received, and of what.
#[derive(Debug, PartialEq, Eq)]
pub struct BucketEventId {
    /// A hash of the bucket and the prefix.
    pub(super) scope: u64,
    pub(super) position: BucketPosition,
}

impl BucketEventId {
    /// Reads the id that a client sends back; `None` if it is malformed.
    pub fn parse(id: &str) -> Option<BucketEventId> {
        let number = |digits| u64::from_str_radix(digits, 16).ok();
        let (numbers, listed_upto) = match id.split_once('~') {
            Some((numbers, key)) => {
                let key =
                    URL_SAFE_NO_PAD.decode(key).ok().filter(|key| key.len() <= PARTITION_KEY_BYTES_MAX)?;
                (numbers, Some(String::from_utf8(key).ok()?))
            }
            None => (id, None),
        };
        let mut parts = numbers.split('.');
        let scope = number(parts.next()?)?;
        let logs = parts.take(WATCH_LOGS_MAX).map(|part| {
            let (log, offset) = part.split_once('-')?;
            Some(LogPosition { log: LogId(number(log)?), offset: number(offset)? })
        });
        Some(BucketEventId {
            scope,
            position: BucketPosition { logs: logs.collect::<Option<_>>()?, listed_upto },
        })
    }
}

impl fmt::Display for BucketEventId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:x}", self.scope)?;
        for LogPosition { log, offset } in self.position.logs.iter().take(WATCH_LOGS_MAX) {
            write!(f, ".{:x}-{offset:x}", log.0)?;
        }
        self.position.listed_upto.iter().try_for_each(|key| write!(f, "~{}", URL_SAFE_NO_PAD.encode(key)))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    #[test]
    fn the_text_of_an_id_never_changes() {
        let logs = vec![LogPosition { log: LogId(0xbeef), offset: 17 }];
        let position = BucketPosition { logs, listed_upto: Some("é".to_owned()) };
        assert_eq!(BucketEventId { scope: 10, position }.to_string(), "a.beef-11~w6k");
    }

    proptest! {
        #[test]
        fn an_id_is_read_as_it_was_written(scope: u64, logs: Vec<(u64, u64)>, listed_upto: Option<String>) {
            let logs = logs.into_iter().map(|(log, offset)| LogPosition { log: LogId(log), offset }).collect();
            let id = BucketEventId { scope, position: BucketPosition { logs, listed_upto } };
            prop_assert_eq!(BucketEventId::parse(&id.to_string()), Some(id));
        }
    }
}
