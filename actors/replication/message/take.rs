//! A take on its way to the shard's leader, and the answer.
//!
//! ```text
//! take    bucket[32] ‖ partition key ‖ range ‖ items_max ‖ bytes_max
//! answer  0 ‖ [(sort key, item)] | 1 ‖ bytes of the item that is too large | 2 ‖ WriteError
//! ```

use super::{MessageError, WireItem, WireRange, decode, encode};
use crate::take::{TakeQuery, Taken};
use serde::{Deserialize, Serialize};
use troupe_base::ids::{BucketId, Partition, PartitionKey, SortKey};
use troupe_base::limits::{BATCH_BYTES_MAX, TAKE_ITEMS_MAX};
use troupe_shard::WriteError;

/// The wire form of a [`TakeQuery`].
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct WireTake<'a> {
    bucket: BucketId,
    partition_key: &'a str,
    #[serde(borrow)]
    range: WireRange<'a>,
    items_max: usize,
    bytes_max: usize,
}

impl<'a> WireTake<'a> {
    /// Borrows a query for sending.
    pub fn of(query: &'a TakeQuery) -> WireTake<'a> {
        WireTake {
            bucket: query.partition.bucket,
            partition_key: query.partition.key.as_str(),
            range: WireRange::of(&query.range),
            items_max: query.items_max,
            bytes_max: query.bytes_max,
        }
    }

    /// Validates the query. It may take only as many bytes as one answer can carry.
    ///
    /// # Errors
    /// [`MessageError`].
    pub fn open(self) -> Result<TakeQuery, MessageError> {
        if !(1..=TAKE_ITEMS_MAX).contains(&self.items_max) || self.bytes_max > BATCH_BYTES_MAX {
            return Err(MessageError::Bound("a take"));
        }
        let key = PartitionKey::new(self.partition_key).map_err(|_| MessageError::Malformed)?;
        let (partition, range) = (Partition::new(self.bucket, key), self.range.open()?);
        Ok(TakeQuery { partition, range, items_max: self.items_max, bytes_max: self.bytes_max })
    }
}

/// The answer to [`super::Message::Take`]. The order of the variants is the wire format.
#[derive(Debug, Serialize, Deserialize)]
pub enum TakeAnswer<'a> {
    /// [`Taken::Items`].
    Items(#[serde(borrow)] Vec<(SortKey, WireItem<'a>)>),
    /// [`Taken::TooLarge`].
    TooLarge(usize),
    /// The take failed.
    Failed(WriteError),
}

impl TakeAnswer<'_> {
    /// Encodes the outcome of a take.
    pub fn encode(outcome: Result<Taken, WriteError>) -> Vec<u8> {
        encode(&match outcome {
            Ok(Taken::Items(items)) => {
                TakeAnswer::Items(items.into_iter().map(|(key, item)| (key, WireItem::of(&item))).collect())
            }
            Ok(Taken::TooLarge(bytes)) => TakeAnswer::TooLarge(bytes),
            Err(error) => TakeAnswer::Failed(error),
        })
    }

    /// Decodes what [`TakeAnswer::encode`] wrote.
    ///
    /// # Errors
    /// [`MessageError::Malformed`].
    pub fn decode(body: &[u8]) -> Result<Result<Taken, WriteError>, MessageError> {
        Ok(match decode(body)? {
            TakeAnswer::Items(items) => {
                let items = items.iter().map(|(key, item)| Ok((key.clone(), item.open()?.into_owned())));
                Ok(Taken::Items(items.collect::<Result<_, MessageError>>()?))
            }
            TakeAnswer::TooLarge(bytes) => Ok(Taken::TooLarge(bytes)),
            TakeAnswer::Failed(error) => Err(error),
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use troupe_base::ids::WriterId;
    use troupe_causality::{Context, Dot, Item, Value};
    use troupe_store::range::KeyRange;

    #[test]
    fn the_bytes_of_a_take_never_change_and_its_bounds_are_checked() {
        let partition = Partition::new(BucketId([7; 32]), PartitionKey::new("pk").unwrap());
        let query = TakeQuery { partition, range: KeyRange::all(), items_max: 2, bytes_max: 300 };
        let bytes = encode(&WireTake::of(&query));
        assert_eq!(hex::encode(&bytes), format!("{}02706b02020002ac02", "07".repeat(32)));
        assert_eq!(decode::<WireTake<'_>>(&bytes).unwrap().open().as_ref(), Ok(&query));
        for (items_max, bytes_max) in [(0, 1), (TAKE_ITEMS_MAX + 1, 1), (1, BATCH_BYTES_MAX + 1)] {
            assert!(WireTake { items_max, bytes_max, ..WireTake::of(&query) }.open().is_err());
        }
    }

    #[test]
    fn the_bytes_of_its_answers_never_change() {
        let mut item = Item::empty();
        item.write(Dot { writer: WriterId(1), time: 2 }, &Context::empty(), Value::Bytes(b"v"[..].into()));
        for (outcome, bytes) in [
            (
                Ok(Taken::Items(vec![(SortKey::new("k").unwrap(), item)])),
                "0001016b0f010100000000000000000102010176",
            ),
            (Ok(Taken::TooLarge(300)), "01ac02"),
            (Err(WriteError::Overloaded), "0205"),
        ] {
            assert_eq!(hex::encode(TakeAnswer::encode(outcome.clone())), bytes);
            assert_eq!(TakeAnswer::decode(&hex::decode(bytes).unwrap()), Ok(outcome));
        }
    }
}
