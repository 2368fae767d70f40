//! The content of an item: the set of its values, each with its time of expiry.

use std::time::SystemTime;

use bytes::Bytes;
use k2v_client::{BatchInsert, CausalityToken, Expiry, Item, Seconds, Value};

/// A value, and when it expires in Unix seconds.
pub type TimedValue = (Value, Option<Seconds>);

/// Distinct values, in order. It is empty for an absent item.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ValueSet(Vec<TimedValue>);

impl ValueSet {
    /// The content of an item that was read.
    pub fn of(item: Option<&Item>) -> Self {
        item.into_iter().flat_map(|item| with_expiry(item.values.clone(), &item.expires)).collect()
    }

    /// The values, tombstones included.
    pub fn values(&self) -> &[TimedValue] {
        &self.0
    }

    /// The writes that store this set. All carry the same token, so the first replaces what it covers, and the others
    /// become its siblings.
    pub fn writes(&self, pk: &str, sk: &str, token: Option<&CausalityToken>) -> Vec<BatchInsert> {
        let write = |(value, expiry): &TimedValue| BatchInsert {
            token: token.cloned(),
            expiry: expiry.and_then(Seconds::time).map(Expiry::At),
            ..BatchInsert::new(pk, sk, value.clone())
        };
        self.0.iter().map(write).collect()
    }

    /// The length of each live value.
    pub(crate) fn lengths(&self) -> impl Iterator<Item = usize> {
        self.0.iter().filter_map(|(value, _)| value.data()).map(Bytes::len)
    }
}

impl FromIterator<TimedValue> for ValueSet {
    fn from_iter<I: IntoIterator<Item = TimedValue>>(values: I) -> Self {
        let mut values = Vec::from_iter(values);
        values.sort();
        values.dedup();
        Self(values)
    }
}

/// Pairs values with their times of expiry, of which there are none or one each. A tombstone has none.
pub fn with_expiry(values: Vec<Value>, expires: &[Option<SystemTime>]) -> Vec<TimedValue> {
    let seconds = |index: usize| expires.get(index).copied().flatten().map(Seconds::from);
    let timed = |(index, value): (usize, Value)| {
        let expiry = value.data().and(seconds(index));
        (value, expiry)
    };
    values.into_iter().enumerate().map(timed).collect()
}
