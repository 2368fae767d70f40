//! The *receipt*: an item of each device in a partition, which records the device's last applied batch.
//!
//! Every batch also writes the receipt, on the condition that the receipt still has its previous ETag.

use serde::{Deserialize, Deserializer, Serialize, Serializer, de};

use super::record::{Edit, Record, RemoteItem, is_default};
use super::value::Value;
use crate::limits;

/// The prefix of the sort key of every receipt. The application cannot edit such keys.
pub const RECEIPT_PREFIX: &str = "~copy/";

/// Returns the Unix time at which the receipt `value` was written, or `None` if the value is not a receipt.
pub fn receipt_time(value: &[u8]) -> Option<u64> {
    Some(Receipt::decode(value)?.time).filter(|time| *time > 0)
}

/// The content of a device's receipt. It is serialized like this in the file, and as [`Wire`] on the server.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct Receipt {
    /// The id of the batch that wrote this receipt. Empty if the receipt was written to cancel a batch.
    pub(crate) batch: String,
    /// The number of batches that the device had prepared when it wrote this receipt.
    pub(crate) number: u64,
    /// When this receipt was written, in Unix seconds.
    pub(crate) time: u64,
    pub(crate) instances: Instances,
    /// The [`Record::since`] of the oldest items that remained unsent after this batch, in ascending order.
    pub(crate) left: Vec<u64>,
    /// The keys of contended items that other devices are asked not to write, for at most `wait_ms`.
    pub(crate) wants: Vec<String>,
    pub(crate) wait_ms: i64,
    /// The first half of the id of the batch that this receipt has cancelled. That makes a cancellation exactly as long
    /// as the receipt of a batch, so that it fits into a full quota.
    pub(crate) cancels: String,
}

/// The most recent *instances* (calls of `open`) of a device, each with the number of its last edit, the latest last.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Instances(pub(crate) Vec<(String, u64)>);

/// A receipt as the server stores it.
#[derive(Serialize, Deserialize)]
struct Wire {
    batch: String,
    number: u64,
    time: u64,
    instances: Vec<(String, u64)>,
    left: Vec<u64>,
    #[serde(default, skip_serializing_if = "String::is_empty")]
    of: String,
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    wants: Vec<String>,
    #[serde(default, rename = "waitMs", skip_serializing_if = "is_default")]
    wait_ms: i64,
}

impl Receipt {
    /// Parses the receipt in `item`. Returns an empty receipt if the item is missing or malformed, which any client that
    /// may write to the partition can cause.
    pub(crate) fn of(item: &RemoteItem) -> Self {
        let value = item.values.first();
        value
            .and_then(|value| Self::decode(&value.0))
            .unwrap_or_default()
    }

    pub(crate) fn encode(&self) -> Value {
        let wire = Wire {
            batch: self.batch.clone(),
            number: self.number,
            time: self.time,
            instances: self.instances.0.clone(),
            left: self.left.clone(),
            of: self.cancels.clone(),
            wants: self.wants.clone(),
            wait_ms: self.wait_ms,
        };
        let mut bytes = serde_json::to_vec(&wire).expect("a receipt has only strings and integers");
        bytes.resize(
            bytes.len().next_multiple_of(limits::RECEIPT_BLOCK_BYTES),
            b' ',
        );
        Value(bytes.into())
    }

    /// Returns whether this receipt was written by the batch `batch_id`, or by its cancellation.
    pub(crate) fn names(&self, batch_id: &str) -> bool {
        self.batch == batch_id || self.cancels == short_id(batch_id)
    }

    /// Returns the number of the last edit that a file with these `instances` shares with this receipt's writer.
    ///
    /// `last_edit` is the file's last edit when it was opened, which is assumed if the instances are forgotten.
    pub(crate) fn last_shared_edit(&self, instances: &Instances, last_edit: u64) -> u64 {
        if self.number == 0 {
            return u64::MAX;
        }
        let shared = |(name, number): &(String, u64)| Some(self.instances.get(name)?.min(*number));
        let may_be_forgotten = instances.is_full() || self.instances.is_full();
        let assumed = if may_be_forgotten { last_edit } else { 0 };
        instances
            .0
            .iter()
            .filter_map(shared)
            .max()
            .unwrap_or(assumed)
    }

    /// Adjusts a record of a restored or copied file, so that an edit that both files have is not applied twice.
    ///
    /// `self` is the other file's last receipt. If it shows that an edit was sent, the values of that edit become the
    /// record's merge base. If the other file may have sent an edit, or may still send it, the record is in doubt.
    ///
    /// `item` is the server's current item. Edits with numbers above `last_edit` were made after this file was opened.
    pub(crate) fn account_for(
        &self,
        mut record: Record,
        item: &RemoteItem,
        last_edit: u64,
    ) -> Record {
        let is_inherited = std::mem::take(&mut record.is_inherited);
        let doubted_if = |is_doubted: bool, mut record: Record| {
            record.is_in_doubt |= is_doubted;
            record
        };
        if record.is_recovering() {
            return record;
        }
        if self.number == 0 {
            let has_changed = record.maybe_sent.is_empty() && item.values != record.base;
            return doubted_if(is_inherited && has_changed, record);
        }

        let is_unchanged = item.exists() && item.etag == record.etag;
        if is_unchanged || self.left.contains(&record.since) {
            return doubted_if(is_inherited, record);
        }
        // An instance that was open while the file was copied has overwritten the edit that the other file knows.
        let is_later = |edit: &Edit| {
            self.instances
                .get(&edit.instance)
                .is_some_and(|last| edit.number > last)
        };
        if is_inherited && record.edits.iter().any(is_later) {
            return doubted_if(true, record);
        }

        let may_be_left = self.may_omit(&record);
        let mut edits = record.edits.clone();
        edits.retain(|edit| self.may_cover(edit, last_edit));
        for edit in edits.iter().rev() {
            let values = edit.values.clone().unwrap_or_else(|| record.local.clone());
            let is_listed = self.instances.get(&edit.instance).is_some();
            let is_certain = is_listed && !may_be_left && !record.may_lack_edits_after(edit);
            // With a merge function, another device may have made an equal edit, and two edits that add 1 both count.
            if is_certain || (values == item.values && !record.expects_merge) {
                return record.rebased(&values);
            }
            if is_listed {
                break;
            }
        }
        doubted_if(is_inherited || !edits.is_empty(), record)
    }

    /// Returns whether another copy of the file has sent an inherited edit of `record`, even if a later edit has
    /// overwritten the inherited edit's values.
    pub(crate) fn shows_sent(&self, record: &Record) -> bool {
        let may_be_left = self.left.contains(&record.since) || self.may_omit(record);
        self.number > 0 && record.is_inherited && !record.is_recovering() && !may_be_left
    }

    /// Returns whether the list of unsent items is full, and ends before `record`.
    fn may_omit(&self, record: &Record) -> bool {
        self.left.len() >= limits::RECEIPT_LEFT_MAX && Some(&record.since) > self.left.last()
    }

    fn may_cover(&self, edit: &Edit, last_edit: u64) -> bool {
        if let Some(last) = self.instances.get(&edit.instance) {
            return edit.number <= last;
        }
        let may_be_forgotten = self.instances.is_full() && edit.number <= last_edit;
        may_be_forgotten && self.instances.0.iter().all(|(_, last)| edit.number < *last)
    }

    fn decode(bytes: &[u8]) -> Option<Self> {
        let wire: Wire = serde_json::from_slice(bytes).ok()?;
        Some(Self {
            batch: wire.batch,
            number: wire.number,
            time: wire.time,
            instances: Instances(wire.instances),
            left: wire.left,
            wants: wire.wants,
            wait_ms: wire.wait_ms,
            cancels: wire.of,
        })
    }
}

pub(crate) fn short_id(batch_id: &str) -> &str {
    batch_id.get(..8).unwrap_or(batch_id)
}

impl Instances {
    /// Records the latest edit, and forgets the instance that has not edited for the longest time if there are too many.
    pub(crate) fn note(&mut self, edit: &Edit) {
        self.0.retain(|(name, _)| *name != edit.instance);
        self.0.push((edit.instance.clone(), edit.number));
        if self.0.len() > limits::INSTANCES_MAX {
            self.0.remove(0);
        }
    }

    fn get(&self, instance: &str) -> Option<u64> {
        self.0
            .iter()
            .find(|(name, _)| name == instance)
            .map(|(_, last)| *last)
    }

    fn is_full(&self) -> bool {
        self.0.len() >= limits::INSTANCES_MAX
    }
}

/// The file has the instances as an object, whose order matters.
impl Serialize for Instances {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.collect_map(self.0.iter().map(|(name, last)| (name, last)))
    }
}

impl<'de> Deserialize<'de> for Instances {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        struct InOrder;

        impl<'de> de::Visitor<'de> for InOrder {
            type Value = Instances;

            fn expecting(&self, formatter: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
                formatter.write_str("an object of edit numbers")
            }

            fn visit_map<Map: de::MapAccess<'de>>(
                self,
                mut map: Map,
            ) -> Result<Instances, Map::Error> {
                let entries = std::iter::from_fn(|| map.next_entry().transpose());
                entries.collect::<Result<_, _>>().map(Instances)
            }
        }

        deserializer.deserialize_map(InOrder)
    }
}
