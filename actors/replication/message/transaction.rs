//! A transaction on its way to the shard's leader.
//!
//! ```text
//! transaction  bucket[32] ‖ partition key ‖ (0 | 1 ‖ time ‖ hash[16] ‖ fingerprint[8] ‖ owner[4]) ‖ body ‖ answer_bytes_max ‖ quota
//! body         0 ‖ [operation] | 1 ‖ (0 ‖ range | 1 ‖ lease_ms) ‖ items_max ‖ will_wait
//! ```

use super::{MessageError, WireRange};
use crate::transact::request::{
    Idempotency, ItemOperation, TakeKind, TakeQuery, Transaction, TransactionBody,
};
use serde::{Deserialize, Serialize};
use std::borrow::Cow;
use troupe_base::ids::{BucketId, Partition, PartitionKey};
use troupe_base::limits::CONDITIONAL_ITEMS_MAX;
use troupe_shard::Quota;

/// The wire form of a [`Transaction`].
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct WireTransaction<'a> {
    bucket: BucketId,
    partition_key: &'a str,
    once: Option<Idempotency>,
    #[serde(borrow)]
    body: WireBody<'a>,
    answer_bytes_max: usize,
    quota: Option<Quota>,
}

#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
enum WireBody<'a> {
    Operations(Cow<'a, [ItemOperation]>),
    Take {
        #[serde(borrow)]
        kind: WireTakeKind<'a>,
        items_max: usize,
        will_wait: bool,
    },
}

#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
enum WireTakeKind<'a> {
    Delete(#[serde(borrow)] WireRange<'a>),
    Lease(u64),
}

impl<'a> WireTransaction<'a> {
    /// Borrows a transaction for sending.
    pub fn of(transaction: &'a Transaction) -> WireTransaction<'a> {
        let &Transaction { ref partition, once, ref body, answer_bytes_max, quota } = transaction;
        let body = match body {
            TransactionBody::Operations(operations) => WireBody::Operations(Cow::Borrowed(operations)),
            &TransactionBody::Take(TakeQuery { ref kind, items_max, will_wait }) => {
                let kind = match kind {
                    TakeKind::Delete(range) => WireTakeKind::Delete(WireRange::of(range)),
                    TakeKind::Lease { lease_ms } => WireTakeKind::Lease(*lease_ms),
                };
                WireBody::Take { kind, items_max, will_wait }
            }
        };
        let (bucket, partition_key) = (partition.bucket, partition.key.as_str());
        WireTransaction { bucket, partition_key, once, body, answer_bytes_max, quota }
    }

    /// Validates the transaction.
    ///
    /// # Errors
    /// [`MessageError`].
    pub fn open(self) -> Result<Transaction, MessageError> {
        let WireTransaction { bucket, partition_key, once, body, answer_bytes_max, quota } = self;
        let (items, body) = match body {
            WireBody::Operations(all) => (all.len(), TransactionBody::Operations(all.into_owned())),
            WireBody::Take { kind, items_max, will_wait } => {
                let kind = match kind {
                    WireTakeKind::Delete(range) => TakeKind::Delete(range.open()?),
                    WireTakeKind::Lease(lease_ms) => TakeKind::Lease { lease_ms },
                };
                (items_max, TransactionBody::Take(TakeQuery { kind, items_max, will_wait }))
            }
        };
        if !(1..=CONDITIONAL_ITEMS_MAX).contains(&items) {
            return Err(MessageError::Bound("items of a transaction"));
        }
        let key = PartitionKey::new(partition_key).map_err(|_| MessageError::Malformed)?;
        Ok(Transaction { partition: Partition::new(bucket, key), once, body, answer_bytes_max, quota })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::message::{decode, encode};
    use crate::transact::request::ItemAction;
    use troupe_base::ids::SortKey;
    use troupe_causality::{Context, Value};
    use troupe_shard::Condition;
    use troupe_store::outcomes::TransactionId;
    use troupe_store::range::KeyRange;

    fn transaction(body: TransactionBody) -> Transaction {
        let partition = Partition::new(BucketId([7; 32]), PartitionKey::new("pk").unwrap());
        let once = Idempotency { id: TransactionId { time_ms: 5, hash: [8; 16] }, fingerprint: [8; 8] };
        Transaction { partition, once: Some(once), body, answer_bytes_max: 300, quota: None }
    }

    fn take(kind: TakeKind, items_max: usize) -> TransactionBody {
        TransactionBody::Take(TakeQuery { kind, items_max, will_wait: true })
    }

    #[test]
    fn the_bytes_of_a_transaction_never_change() {
        let value = || Value::Bytes(b"v"[..].into());
        let one = |action, bytes| {
            let (sort_key, condition) = (SortKey::new("k").unwrap(), Some(Condition::Exists));
            let operation = ItemOperation { sort_key, condition, wants_values: false, action: Some(action) };
            (TransactionBody::Operations(vec![operation]), format!("0001016b01010001{bytes}"))
        };
        for (body, bytes) in [
            one(ItemAction::Set(value()), "00010176"),
            one(ItemAction::Insert(Context::empty(), Value::Tombstone), "010000"),
            one(ItemAction::Add { amount: -1, min: None, max: Some(2), expiry: None }, "020100010400"),
            one(ItemAction::Touch(None), "0300"),
            one(ItemAction::Enqueue { value: value(), delay_ms: 9 }, "0401017609"),
            one(ItemAction::Requeue { delay_ms: 9, is_attempt: false }, "050900"),
            (take(TakeKind::Delete(KeyRange::all()), 2), "01000202000201".to_owned()),
            (take(TakeKind::Lease { lease_ms: 9 }, 2), "0101090201".to_owned()),
        ] {
            let sent = transaction(body);
            let encoded = encode(&WireTransaction::of(&sent));
            let expected = format!("{}02706b0105{}{bytes}ac0200", "07".repeat(32), "08".repeat(24));
            assert_eq!(hex::encode(&encoded), expected);
            assert_eq!(decode::<WireTransaction<'_>>(&encoded).unwrap().open(), Ok(sent));
        }
    }

    #[test]
    fn a_transaction_without_items_or_with_too_many_is_refused() {
        let too_many = take(TakeKind::Lease { lease_ms: 1 }, CONDITIONAL_ITEMS_MAX + 1);
        for body in [TransactionBody::Operations(Vec::new()), too_many] {
            assert!(WireTransaction::of(&transaction(body)).open().is_err());
        }
    }
}
