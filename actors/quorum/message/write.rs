//! The wire form in which a client's write is sent to the replica that coordinates it.
//!
//! ```text
//! write   bucket[32] ‖ partition key ‖ sort key ‖ context [(writer, time)] ‖ 0 | 1 len bytes
//! answer  0 ‖ items ‖ bytes ‖ item versions [(context, etag[8])] | 1 ‖ WriteError
//! ```

use super::MessageError;
use serde::{Deserialize, Serialize};
use std::borrow::Cow;
use troupe_base::ids::{BucketId, Partition, PartitionKey, ShardIndex, SortKey, WriterId};
use troupe_base::limits::TOKEN_WRITERS_MAX;
use troupe_causality::{Context, Value};
use troupe_shard::{ItemWrite, WriteError, WrittenVersion};
use troupe_store::totals::Growth;

/// The wire form of an [`ItemWrite`].
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct WireWrite<'a> {
    bucket: BucketId,
    partition_key: Cow<'a, str>,
    sort_key: Cow<'a, str>,
    context: Vec<(WriterId, u64)>,
    #[serde(borrow)]
    value: Value<'a>,
}

impl<'a> WireWrite<'a> {
    /// Converts `write` to its wire form, borrowing its keys and value.
    pub fn of(write: &'a ItemWrite) -> WireWrite<'a> {
        WireWrite {
            bucket: write.partition.bucket,
            partition_key: Cow::Borrowed(write.partition.key.as_str()),
            sort_key: Cow::Borrowed(write.sort_key.as_str()),
            context: write.context.pairs().to_vec(),
            value: write.value.borrowed(),
        }
    }

    fn open(self) -> Result<ItemWrite, MessageError> {
        if self.context.len() > TOKEN_WRITERS_MAX {
            return Err(MessageError::Bound("writers of a token"));
        }
        let key = PartitionKey::new(&self.partition_key).map_err(|_| MessageError::Malformed)?;
        Ok(ItemWrite {
            partition: Partition::new(self.bucket, key),
            sort_key: SortKey::new(&self.sort_key).map_err(|_| MessageError::Malformed)?,
            context: Context::from_ascending(self.context).ok_or(MessageError::Malformed)?,
            value: self.value.into_owned(),
        })
    }

    /// Validates the writes of one message, and returns them with their shard.
    ///
    /// # Errors
    /// [`MessageError`] if there are no writes, one is invalid, or they belong to several shards.
    pub fn open_all(
        writes: Vec<WireWrite<'a>>,
    ) -> Result<(ShardIndex, Vec<ItemWrite>), MessageError> {
        let writes = writes
            .into_iter()
            .map(WireWrite::open)
            .collect::<Result<Vec<_>, _>>()?;
        let shard = writes
            .first()
            .ok_or(MessageError::Malformed)?
            .partition
            .shard();
        let is_one_shard = writes.iter().all(|write| write.partition.shard() == shard);
        if is_one_shard {
            Ok((shard, writes))
        } else {
            Err(MessageError::Malformed)
        }
    }
}

/// The coordinating replica's response to a write. Success means that the writes are durable at a
/// write quorum or, for a dry run, that they would be accepted.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct WriteAnswer(pub Result<Written, WriteError>);

/// The coordinating replica's report about writes that it has accepted.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub struct Written {
    /// How much of the bucket's quota the writes need. This is set only for a dry run, and is zero
    /// otherwise.
    pub growth: Growth,
    /// The new item version for each write, in order. Empty unless item versions were requested.
    pub item_versions: Vec<WrittenVersion>,
}
