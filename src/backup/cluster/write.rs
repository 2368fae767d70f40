//! Restores records in the same way as a client would write them: reads each item, and supersedes
//! exactly the values that were read. A write that races with a restore therefore survives as a
//! sibling.

use super::request::{ChangedItem, RestoreCounts, RestoreMode};
use crate::error::BackupError;
use crate::limits::PARTITION_READS_MAX;
use crate::record::{Record, RecordValue};
use futures_util::{StreamExt, TryStreamExt, stream};
use std::collections::BTreeMap;
use std::sync::Arc;
use troupe_base::cluster_time::ClusterTime;
use troupe_base::ids::{BucketId, Partition};
use troupe_base::limits::PAGE_ITEMS_MAX;
use troupe_causality::{Expiry, Item, Value};
use troupe_data_plane::Replicas;
use troupe_quorum::ReadError;
use troupe_quorum::page::items::{ItemFilter, ItemsReader, ReadProgress};
use troupe_quorum::page::{PageLimits, Selection};
use troupe_shard::{BatchPart, ItemWrite, WriteError, WriteErrorClass};

/// Compares `records` with the items in `bucket`, and returns the counts, the changed items and the
/// writes that restore the records in `mode`. Writes nothing.
///
/// If `does_exist` is false, the bucket is not read and all items are treated as absent.
pub(super) async fn plan(
    replicas: &Replicas,
    bucket: BucketId,
    does_exist: bool,
    mode: RestoreMode,
    records: &[Record],
) -> Result<(RestoreCounts, Vec<ChangedItem>, Vec<ItemWrite>), BackupError> {
    if records.len() > PAGE_ITEMS_MAX || !records.is_sorted_by(|a, b| a.key() < b.key()) {
        return Err(BackupError::Protocol);
    }

    let plans = records
        .chunk_by(|a, b| a.partition == b.partition)
        .map(async |mut records| {
            let partition = &Partition::new(bucket, records[0].partition.clone());
            let mut plan = PartitionPlan {
                partition,
                mode,
                now: replicas.time().now(),
                counts: RestoreCounts::default(),
                changed: Vec::new(),
                writes: Vec::new(),
            };

            let mut reader = reader_of(Selection::Keys(
                records
                    .iter()
                    .map(|record| record.sort_key.clone())
                    .collect(),
            ))?;
            // Records and items are both in ascending order, so a record that sorts before the
            // current item has no row.
            let emit = &mut |key: &str, item: &Item<'_>| {
                while let Some(record) = records.split_off_first() {
                    if record.sort_key.as_str() == key {
                        return plan.add(record, item);
                    }
                    plan.add(record, &Item::empty());
                }
            };
            let mut has_more = does_exist;
            while has_more {
                let read = replicas.read_page(partition, &mut reader, PageLimits::default(), emit);
                has_more = read.await? == ReadProgress::More;
            }
            records
                .iter()
                .for_each(|record| plan.add(record, &Item::empty()));
            Ok::<_, BackupError>((plan.counts, plan.changed, plan.writes))
        });

    let mut plans = stream::iter(plans).buffered(PARTITION_READS_MAX);
    let mut counts = RestoreCounts::default();
    let mut changed = Vec::new();
    let mut writes = Vec::new();
    while let Some(plan) = plans.try_next().await? {
        counts += plan.0;
        changed.extend(plan.1);
        writes.extend(plan.2);
    }
    Ok((counts, changed, writes))
}

/// Executes `writes` as one batch per shard. All siblings of an item belong to the same shard, so
/// they are stored atomically.
pub(super) async fn store(replicas: &Replicas, writes: Vec<ItemWrite>) -> Result<(), BackupError> {
    let mut by_shard: BTreeMap<_, Vec<_>> = BTreeMap::new();
    writes.into_iter().for_each(|write| {
        by_shard
            .entry(write.partition.shard())
            .or_default()
            .push(write);
    });
    let parts = by_shard.into_iter().map(|(shard, writes)| BatchPart {
        shard,
        writes: Arc::new(writes),
    });

    let results = replicas
        .write_all(&replicas.layout(), parts.collect(), false)
        .await;
    match results.into_iter().find_map(Result::err) {
        None => Ok(()),
        Some(error) => Err(error.into()),
    }
}

/// Creates a reader for `selection` that also returns deleted items. Fails if an explicit list of
/// keys is not strictly ascending or does not fit into one page.
pub(super) fn reader_of(selection: Selection) -> Result<ItemsReader, BackupError> {
    match &selection {
        Selection::Keys(keys)
            if keys.len() > PAGE_ITEMS_MAX || !keys.is_sorted_by(|a, b| a < b) =>
        {
            Err(BackupError::Protocol)
        }
        _ => Ok(ItemsReader::new(
            selection,
            ItemFilter {
                with_tombstones: true,
                ..ItemFilter::default()
            },
            None,
        )),
    }
}

pub(super) fn values_of(item: &Item<'_>) -> Vec<Option<RecordValue>> {
    let value = |value: &Value<'_>| {
        Some(RecordValue {
            bytes: value.bytes()?.to_vec(),
            expires_ms: value.expiry().map(Expiry::unix_ms),
        })
    };
    let mut values = if item.is_tombstone() {
        Vec::new()
    } else {
        item.values().into_iter().map(value).collect()
    };
    values.sort_unstable();
    values
}

struct PartitionPlan<'p> {
    partition: &'p Partition,
    mode: RestoreMode,
    now: ClusterTime,
    counts: RestoreCounts,
    changed: Vec<ChangedItem>,
    writes: Vec<ItemWrite>,
}

impl PartitionPlan<'_> {
    fn add(&mut self, record: &Record, present: &Item<'_>) {
        let expiry = |value: &RecordValue| value.expires_ms.and_then(Expiry::at_ms);
        let mut wanted = record.values.clone();
        wanted.retain(|value| {
            value
                .as_ref()
                .and_then(expiry)
                .is_none_or(|expiry| expiry.left_ms(self.now) > 0)
        });
        let is_wanted = wanted.iter().any(Option::is_some);
        let is_present = !present.is_tombstone();

        let counts = &mut self.counts;
        match (is_wanted, is_present, self.mode) {
            (true, false, _) => counts.added += 1,
            (true, true, _) if wanted == values_of(present) => {
                counts.unchanged += 1;
                return;
            }
            (true, true, RestoreMode::Missing) => {
                counts.kept += 1;
                return;
            }
            (true, true, _) => counts.changed += 1,
            (false, true, RestoreMode::Exact) => {
                counts.deleted += 1;
                wanted = vec![None];
            }
            (false, ..) => {
                counts.expired += u64::from(!record.is_deleted());
                return;
            }
        }

        let action = match (is_wanted, is_present) {
            (true, false) => "add",
            (true, true) => "change",
            (false, _) => "delete",
        };
        self.changed.push(ChangedItem {
            partition_key: record.partition.as_str().to_owned(),
            sort_key: record.sort_key.as_str().to_owned(),
            action: action.to_owned(),
        });
        self.writes
            .extend(wanted.into_iter().map(|value| ItemWrite {
                partition: self.partition.clone(),
                sort_key: record.sort_key.clone(),
                context: present.token_context(),
                value: value.map_or(Value::Tombstone, |value| {
                    let expiry = expiry(&value);
                    Value::until(value.bytes.into(), expiry)
                }),
            }));
    }
}

impl From<WriteError> for BackupError {
    fn from(error: WriteError) -> BackupError {
        if matches!(error, WriteError::DataLost) {
            ReadError::DataLost.into()
        } else if error.class() == WriteErrorClass::CallerFault
            || matches!(error, WriteError::InsufficientStorage(_))
        {
            BackupError::Refused(format!(
                "the restore has stopped at a write that was refused ({error}). Raise that limit, and run the command again"
            ))
        } else {
            BackupError::Unavailable(error.to_string())
        }
    }
}

impl From<ReadError> for BackupError {
    fn from(error: ReadError) -> BackupError {
        match error {
            // Only an operator can clear this state, so a retry would not help.
            ReadError::DataLost => BackupError::Refused(
                "the node's disk has lost data that no other node has: read the report that `troupe status` names, \
                 run `troupe repair accept-data-loss`, and then run this command again"
                    .to_owned(),
            ),
            error => BackupError::Unavailable(error.to_string()),
        }
    }
}
