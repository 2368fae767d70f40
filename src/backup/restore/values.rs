//! Reads the values of the items that a restore plans to change, for a dry run.

use super::Restore;
use super::source::{ItemState, Records};
use crate::cluster::request::{ChangedItem, Keys};
use crate::error::BackupError;
use crate::record::Record;
use crate::shown_value::ShownValue;
use futures_util::future::LocalBoxFuture;
use serde::Serialize;
use std::collections::BTreeMap;

/// An item that a restore adds, overwrites or deletes.
#[derive(Clone, Debug, Serialize)]
pub struct ListedItem {
    #[serde(flatten)]
    pub item: ChangedItem,
    /// Set by [`Restore::read_values`].
    #[serde(flatten)]
    pub values: Option<ValueChange>,
}

/// The concurrent values of an item before and after a restore. A deleted item has none.
#[derive(Clone, Debug, Default, Serialize)]
pub struct ValueChange {
    pub current: Vec<ShownValue>,
    pub restored: Vec<ShownValue>,
}

impl Restore<'_> {
    /// Adds the current and the backed-up values to each item that the plan lists.
    ///
    /// # Errors
    /// Returns a [`BackupError`] if the cluster or the backup can no longer be read.
    pub fn read_values(&mut self) -> LocalBoxFuture<'_, Result<(), BackupError>> {
        Box::pin(async {
            for (part, bucket) in self.parts.iter().zip(&mut self.report.buckets) {
                let keys = |ListedItem { item, .. }: &ListedItem| {
                    (item.partition_key.clone(), item.sort_key.clone())
                };
                let mut changes: BTreeMap<_, _> = (bucket.listed.iter_mut())
                    .map(|listed| (keys(listed), listed.values.insert(ValueChange::default())))
                    .collect();
                let key_of = |record: &Record| {
                    (
                        record.partition.as_str().to_owned(),
                        record.sort_key.as_str().to_owned(),
                    )
                };

                let overlay = self.sorter.entries(part.target.settings.id);
                let overlay = overlay.map_err(BackupError::TemporaryFile)?;
                let filter = &self.options.partitions;
                let mut source =
                    Records::new(self.repository, filter, &part.objects, overlay, false);
                let mut reads = Vec::new();
                while reads.len() < changes.len()
                    && let Some(ItemState::Certain(record) | ItemState::PossiblyStale(record)) =
                        source.next().await?
                {
                    if let Some(change) = changes.get_mut(&key_of(&record)) {
                        change.restored = ShownValue::all_of(&record);
                        reads.push((record.partition, Keys::Logged(vec![record.sort_key])));
                    }
                }

                let Some(id) = part.target.id() else { continue };
                let note = async |record: Record, _| {
                    if let Some(change) = changes.get_mut(&key_of(&record)) {
                        change.current = ShownValue::all_of(&record);
                    }
                    Ok(())
                };
                self.cluster.read(id, &reads, note).await?;
            }
            Ok(())
        })
    }
}
