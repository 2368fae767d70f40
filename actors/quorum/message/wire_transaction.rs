//! The wire form in which a transaction is sent to the shard's leader.
//!
//! ```text
//! transaction  bucket[32] ‖ partition key ‖ (0 | 1 ‖ time ‖ hash[16] ‖ fingerprint[8] ‖ owner[4]) ‖ body ‖ answer_bytes_max ‖ quota
//! body         0 ‖ [operation] | 1 ‖ (0 ‖ range | 1 ‖ lease_ms) ‖ items_max ‖ will_wait
//! ```

use super::transaction::{
    Idempotency, ItemOperation, TakeKind, TakeQuery, Transaction, TransactionBody,
};
use super::{MessageError, WireRange};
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
    /// Converts `transaction` to its wire form, borrowing its contents.
    pub fn of(transaction: &'a Transaction) -> WireTransaction<'a> {
        let body = match &transaction.body {
            TransactionBody::Operations(operations) => {
                WireBody::Operations(Cow::Borrowed(operations))
            }
            &TransactionBody::Take(TakeQuery {
                ref kind,
                items_max,
                will_wait,
            }) => {
                let kind = match kind {
                    TakeKind::Delete(range) => WireTakeKind::Delete(WireRange::of(range)),
                    TakeKind::Lease { lease_ms } => WireTakeKind::Lease(*lease_ms),
                };
                WireBody::Take {
                    kind,
                    items_max,
                    will_wait,
                }
            }
        };

        WireTransaction {
            bucket: transaction.partition.bucket,
            partition_key: transaction.partition.key.as_str(),
            once: transaction.once,
            body,
            answer_bytes_max: transaction.answer_bytes_max,
            quota: transaction.quota,
        }
    }

    /// Validates the received transaction and converts it to a `Transaction`.
    pub fn open(self) -> Result<Transaction, MessageError> {
        let (items, body) = match self.body {
            WireBody::Operations(all) => (all.len(), TransactionBody::Operations(all.into_owned())),
            WireBody::Take {
                kind,
                items_max,
                will_wait,
            } => {
                let kind = match kind {
                    WireTakeKind::Delete(range) => TakeKind::Delete(range.open()?),
                    WireTakeKind::Lease(lease_ms) => TakeKind::Lease { lease_ms },
                };
                let query = TakeQuery {
                    kind,
                    items_max,
                    will_wait,
                };
                (items_max, TransactionBody::Take(query))
            }
        };
        if !(1..=CONDITIONAL_ITEMS_MAX).contains(&items) {
            return Err(MessageError::Bound("items of a transaction"));
        }

        let key = PartitionKey::new(self.partition_key).map_err(|_| MessageError::Malformed)?;
        Ok(Transaction {
            partition: Partition::new(self.bucket, key),
            once: self.once,
            body,
            answer_bytes_max: self.answer_bytes_max,
            quota: self.quota,
        })
    }
}
