//! The archive of an access key's revocations: items in a bucket that no client can name.
//!
//! ```text
//! bucket   hash of the key's id[16] ‖ "revocation store"
//! item     the prefix, or "/" for all partitions; sort key "r"  →  postcard: [Revocation], one for each bucket
//! ```

use crate::quota::{CallerQuotas, QuotaScope, WriteDemand};
use crate::replicas::Replicas;
use std::sync::Arc;
use troupe_base::ids::{BucketId, ItemKey, Partition, PartitionKey, SortKey};
use troupe_base::limits::{ITEM_BYTES_MAX_DEFAULT, REVOCATION_ARCHIVE_BYTES_MAX, REVOCATION_ARCHIVE_MS};
use troupe_causality::{Context, Expiry, Item, Value};
use troupe_control::{KeyId, Revocation};
use troupe_quorum::ReadError;
use troupe_quorum::message::{decode, encode};
use troupe_shard::ItemWrite;

/// Items are kept this much longer than they are needed, for nodes whose clocks differ.
const MARGIN_MS: u64 = 3_600_000;

/// The archived revocations of a prefix.
///
/// # Errors
/// They cannot be read now.
pub async fn read(replicas: &Replicas, key: KeyId, prefix: &str) -> Result<Vec<Revocation>, ReadError> {
    let (partition, sort_key) = item_of(key, prefix).ok_or(ReadError::Unavailable)?;
    Ok(read_item(replicas, &partition, &sort_key).await?.0)
}

/// Archives a revocation. `None` if that may have failed.
pub async fn write(replicas: &Replicas, key: KeyId, revocation: Revocation) -> Option<()> {
    let (partition, sort_key) = item_of(key, revocation.prefix())?;
    let (earlier, context) = read_item(replicas, &partition, &sort_key).await.ok()?;
    let mut merged = Vec::new();
    earlier.into_iter().chain([revocation]).for_each(|one| _ = one.add_to(&mut merged, usize::MAX, 0));
    let expiry =
        Expiry::at_ms(merged.iter().map(|one| one.up_to_ms).max()? + REVOCATION_ARCHIVE_MS + MARGIN_MS);
    let value = Value::until(encode(&merged).into(), expiry);
    let bucket = partition.bucket;
    let shard = partition.shard();
    let writes = vec![ItemWrite { partition, sort_key, context, value }];
    let key = Some((QuotaScope::of_prefix(bucket, ""), REVOCATION_ARCHIVE_BYTES_MAX));
    let caller = CallerQuotas { bucket, key, user: None, has_neighbours: false };
    let room = replicas.reserve(&caller, WriteDemand::of_writes(&writes)).await;
    let written =
        replicas.clone().within(Some(&room)).write(&replicas.layout(), shard, Arc::new(writes)).await;
    room.end(true);
    written.ok().map(drop)
}

async fn read_item(
    replicas: &Replicas,
    partition: &Partition,
    sort_key: &SortKey,
) -> Result<(Vec<Revocation>, Context), ReadError> {
    let key = ItemKey { partition: partition.hash, sort_key: sort_key.clone() };
    let render = |item: &Item<'_>| {
        let values = item.values().into_iter().filter_map(Value::bytes);
        let lists: Result<Vec<Vec<Revocation>>, _> = values.map(decode).collect();
        Some((lists.ok()?.concat(), item.token_context()))
    };
    replicas.read_item(partition, &key, ITEM_BYTES_MAX_DEFAULT, render).await?.0.ok_or(ReadError::Unavailable)
}

fn item_of(key: KeyId, prefix: &str) -> Option<(Partition, SortKey)> {
    let hash = Partition::new(BucketId([0; 32]), PartitionKey::new(key.as_str()).ok()?).hash;
    let bucket = BucketId([hash.0, *b"revocation store"].concat().try_into().ok()?);
    let name = PartitionKey::new(if prefix.is_empty() { "/" } else { prefix }).ok()?;
    Some((Partition::new(bucket, name), SortKey::new("r").ok()?))
}
