//! The id by which the logs of all nodes name a client's request.

use crate::limits::CORRELATION_IDS_MAX;
use serde::{Deserialize, Serialize};
use std::fmt;

/// The `x-amz-request-id` of an answer. The node that receives a request draws it at random, so it tells nothing about
/// other requests. It is not the id that a client chooses to have a request applied only once.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct CorrelationId(pub [u8; 8]);

/// The requests that some work is done for: one, which needs no allocation, or those of a batch.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub struct CorrelationIds {
    first: Option<CorrelationId>,
    others: Vec<CorrelationId>,
}

impl CorrelationId {
    /// Its text: 16 lower-case hex digits.
    pub fn digits(self) -> [u8; 16] {
        let number = u64::from_be_bytes(self.0);
        std::array::from_fn(|at| b"0123456789abcdef"[(number >> (60 - 4 * at) & 15) as usize])
    }
}

impl fmt::Display for CorrelationId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:016x}", u64::from_be_bytes(self.0))
    }
}

impl CorrelationIds {
    /// Whether the work is for no client.
    pub fn is_empty(&self) -> bool {
        self.first.is_none()
    }

    /// The ids, in the order in which they were added.
    pub fn iter(&self) -> impl Iterator<Item = CorrelationId> {
        self.first.iter().chain(&self.others).copied()
    }
}

impl From<CorrelationId> for CorrelationIds {
    fn from(id: CorrelationId) -> CorrelationIds {
        CorrelationIds { first: Some(id), others: Vec::new() }
    }
}

/// Leaves out an id that equals the one before it, and those beyond [`CORRELATION_IDS_MAX`].
impl Extend<CorrelationId> for CorrelationIds {
    fn extend<I: IntoIterator<Item = CorrelationId>>(&mut self, ids: I) {
        for id in ids {
            let last = *self.others.last().unwrap_or(self.first.get_or_insert(id));
            if id != last && 1 + self.others.len() < CORRELATION_IDS_MAX {
                self.others.push(id);
            }
        }
    }
}

impl FromIterator<CorrelationId> for CorrelationIds {
    fn from_iter<I: IntoIterator<Item = CorrelationId>>(ids: I) -> CorrelationIds {
        let mut all = CorrelationIds::default();
        all.extend(ids);
        all
    }
}

/// Separated by commas.
impl fmt::Display for CorrelationIds {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.iter().enumerate().try_for_each(|(at, id)| write!(f, "{}{id}", if at == 0 { "" } else { "," }))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn id(number: u64) -> CorrelationId {
        CorrelationId(number.to_be_bytes())
    }

    #[test]
    fn the_header_and_the_log_spell_an_id_alike() {
        assert_eq!(&id(0x0123_4567_89ab_cdef).digits(), b"0123456789abcdef");
        assert_eq!(id(0x0123_4567_89ab_cdef).to_string(), "0123456789abcdef");
    }

    #[test]
    fn a_batch_names_a_request_once_for_all_its_parts_and_is_bounded() {
        let ids = CorrelationIds::from_iter([1, 1, 2, 2].map(id));
        assert_eq!(ids.to_string(), "0000000000000001,0000000000000002");
        assert_eq!((0..10_000).map(id).collect::<CorrelationIds>().iter().count(), CORRELATION_IDS_MAX);
    }
}
