//! Decides what to do with one item, by a three-way comparison of the source item, the target item
//! and the record of their last common state.

#[cfg(test)]
mod tests;

use crate::limits::TOMBSTONE_LIFE_S;
use bytes::Bytes;
use etcetera::BaseStrategy;
use k2v_client::{BatchInsert, CausalityToken, Expiry, Item, Seconds, Value};
use serde::{Deserialize, Serialize};
use sha2::{Digest as _, Sha256};
use std::path::PathBuf;
use std::time::SystemTime;

/// The reason why a copy leaves an item different between the source and the target.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Difference {
    /// Only the target has added, changed or deleted the item. The source has no change that still
    /// needs to be copied.
    Newer,
    /// The item was changed in both buckets, or the items differ and no record shows which bucket
    /// changed.
    Conflict,
    /// The item was copied earlier, but the target now has neither a value nor a tombstone for it.
    /// Either the target was emptied, or the item was deleted there and its tombstone has been
    /// garbage-collected.
    GoneFromTarget,
    /// The target has the item, but the source has neither a value nor a tombstone for it, for
    /// example because the source was emptied, or the item was deleted there and its tombstone has
    /// been garbage-collected.
    GoneFromSource,
    /// The given bucket has an old version of the item that an earlier copy saw being replaced,
    /// which means that the bucket was restored to an older state.
    RolledBack(Side),
    /// The given server refuses to read or write the item.
    Refused(Side),
}

/// What a copy does with one item.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Decision {
    /// Both buckets have the same content. Write nothing, and record that content as the last
    /// common state.
    Equal,
    /// Copy the item. First journal the intended write, and then write the source's values, or a
    /// tombstone, with the causality token that was read from the target.
    Write,
    /// Leave the target's item and the record unchanged, and report the difference.
    Keep(Difference),
}

/// The first 128 bits of a SHA-256 hash.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub(crate) struct Digest(pub(crate) u128);

/// The state of an item as it was read from one bucket, reduced to hashes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Observation {
    bucket: Digest,
    /// A hash of the item's values and their expiry times. `None` if the item is deleted or absent.
    content: Option<Digest>,
    /// A hash of the item's values and causality token, which also changes when the same value is
    /// written again. `None` if the item is absent.
    version: Option<Digest>,
}

/// What earlier copies have recorded about one item: its last common state in both buckets, and any
/// write that may still be unconfirmed. Copies in both directions use the same record.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Record {
    base: Option<Base>,
    intent: Option<Intent>,
    /// The item's version hashes in the common state that preceded `base`. A bucket that shows one
    /// of these versions again has been rolled back.
    replaced: [Option<Digest>; 2],
}

/// The state of an item when it was last equal in both buckets.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
struct Base {
    content: Option<Digest>,
    /// The item's version hash in each of the two buckets, in either order. The hashes include
    /// causality tokens, which no third bucket has, so a record from a copy between other buckets
    /// never matches.
    versions: [Option<Digest>; 2],
}

/// A write that the copy journaled before sending it, and that may or may not have been applied.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
struct Intent {
    bucket: Digest,
    content: Option<Digest>,
    source_version: Option<Digest>,
    at_s: u64,
}

/// Decides whether an item is already equal in both buckets, must be written to the target, or is
/// left different.
///
/// The caller must first pass both `source` and `target` to [`Record::observe`]. `now_s` is the
/// current Unix time in seconds.
pub(crate) fn decide(
    source: Observation,
    target: Observation,
    record: Record,
    options: &Options,
    now_s: u64,
) -> Decision {
    // Otherwise a write made by the copy itself would be mistaken for a write by an application at
    // the target.
    debug_assert_eq!(
        record.observe(source).observe(target),
        record,
        "the record has observed both sides"
    );

    if source.content == target.content {
        // Copy a tombstone once, so that a client that moves its poll from the source to the target
        // still sees the deletion.
        let lacks_tombstone =
            source.is_present() && !target.is_present() && record == Record::default();
        return if lacks_tombstone {
            Decision::Write
        } else {
            Decision::Equal
        };
    }

    let write_if = |is_allowed, otherwise| {
        if is_allowed {
            Decision::Write
        } else {
            Decision::Keep(otherwise)
        }
    };
    if !target.is_present() {
        let is_allowed = options.add_missing || options.overwrite;
        return write_if(
            is_allowed || !record.may_be_collected(now_s),
            Difference::GoneFromTarget,
        );
    }

    // A bucket that shows a version which was already replaced has been rolled back, for example by
    // a restore.
    for (side, seen) in [(Side::Source, source), (Side::Target, target)] {
        if !options.overwrite
            && seen.is_present()
            && record.replaced.contains(&seen.version)
            && !record.is_base(seen)
        {
            return Decision::Keep(Difference::RolledBack(side));
        }
    }

    // If the target is unchanged since the last copy, overwriting it loses nothing.
    if options.overwrite || record.is_base(target) {
        return write_if(
            source.is_present() || options.delete,
            Difference::GoneFromSource,
        );
    }

    // The target has a write that did not come from a copy.
    let has_source_changed = record
        .base
        .map_or(source.is_present(), |base| base.content != source.content);
    Decision::Keep(if has_source_changed {
        Difference::Conflict
    } else {
        Difference::Newer
    })
}

impl Record {
    /// Returns the record for an item that is equal in both buckets, with their current state as
    /// the last common state.
    ///
    /// If the item is absent from both buckets, because both have garbage-collected their
    /// tombstones, returns an empty record, which deletes the stored record.
    pub(crate) fn equal(self, source: Observation, target: Observation) -> Self {
        let base = Base {
            content: source.content,
            versions: [source.version, target.version],
        };
        if source.is_present() || target.is_present() {
            self.with_base(base)
        } else {
            Self::default()
        }
    }

    /// Returns this record with the intent to write the content of `source` to `target`. The result
    /// must be journaled before the write is sent. `at_s` is the current Unix time in seconds.
    pub(crate) fn intend(self, source: Observation, target: Observation, at_s: u64) -> Self {
        let intent = Intent {
            bucket: target.bucket,
            content: source.content,
            source_version: source.version,
            at_s,
        };
        Self {
            intent: Some(intent),
            ..self
        }
    }

    /// Returns this record with its intended write marked as applied, if `seen` comes from the
    /// bucket that was written to and has the intended content. Otherwise returns the record
    /// unchanged.
    pub(crate) fn observe(self, seen: Observation) -> Self {
        match self.intent {
            Some(intent)
                if seen.is_present()
                    && (intent.bucket, intent.content) == (seen.bucket, seen.content) =>
            {
                self.with_base(intent.applied(seen.version))
            }
            Some(_) | None => self,
        }
    }

    /// Returns this record with its intended write marked as applied, after the target has
    /// acknowledged the write.
    ///
    /// `read_back` is the target's item as read after the write. If an application has changed the
    /// item in between, the target's version is not recorded, so later decisions treat the target
    /// as changed.
    pub(crate) fn acknowledge(self, read_back: Observation) -> Self {
        let record = self.observe(read_back);
        record
            .intent
            .map_or(record, |intent| record.with_base(intent.applied(None)))
    }

    /// Returns this record without its intended write. Used when the write is known not to have
    /// been applied.
    pub(crate) fn cancel(self) -> Self {
        Self {
            intent: None,
            ..self
        }
    }

    /// Returns whether the item `seen` is unchanged since it was last equal in both buckets.
    pub(crate) fn is_base(self, seen: Observation) -> bool {
        seen.is_present()
            && self
                .base
                .is_some_and(|base| base.versions.contains(&seen.version))
    }

    fn with_base(self, base: Base) -> Self {
        let replaced = self
            .base
            .filter(|old| old.content != base.content)
            .map_or(self.replaced, |old| old.versions);
        Self {
            base: Some(base),
            intent: None,
            replaced,
        }
    }

    /// Returns whether an item that is now absent from the target may have been copied there and
    /// then deleted, with its tombstone garbage-collected since.
    ///
    /// This is the case if the last common state had a value, or if an unconfirmed write is at
    /// least `TOMBSTONE_LIFE_S` old.
    fn may_be_collected(self, now_s: u64) -> bool {
        self.base.is_some_and(|base| base.content.is_some())
            || self
                .intent
                .is_some_and(|intent| now_s.abs_diff(intent.at_s) >= TOMBSTONE_LIFE_S)
    }
}

impl Intent {
    fn applied(self, version: Option<Digest>) -> Base {
        Base {
            content: self.content,
            versions: [self.source_version, version],
        }
    }
}

impl Observation {
    pub(crate) fn new(bucket: Digest, item: Option<&Item>) -> Self {
        let Some(item) = item else {
            return Self {
                bucket,
                content: None,
                version: None,
            };
        };
        let content = Digest::of(ValueSet::of(Some(item)).values().iter().map(
            |(value, expiry)| {
                let expiry = expiry.map_or(u64::MAX, Seconds::millis).to_be_bytes();
                value
                    .data()
                    .map_or(0, |data| Digest::of([&data[..], &expiry]).0)
                    .to_be_bytes()
            },
        ));
        let version = Digest::of([item.token.as_str().as_bytes(), &content.0.to_be_bytes()]);
        Self {
            bucket,
            content: (!item.is_tombstone()).then_some(content),
            version: Some(version),
        }
    }

    /// Returns whether the bucket has a value or a tombstone for the item.
    pub(crate) fn is_present(self) -> bool {
        self.version.is_some()
    }

    pub(crate) fn is_live(self) -> bool {
        self.content.is_some()
    }
}

impl Digest {
    pub(crate) fn of(parts: impl IntoIterator<Item = impl AsRef<[u8]>>) -> Self {
        let mut hash = Sha256::new();
        for part in parts {
            hash.update((part.as_ref().len() as u64).to_be_bytes());
            hash.update(part);
        }
        Self(
            hash.finalize()
                .iter()
                .take(16)
                .fold(0, |half, byte| half << 8 | u128::from(*byte)),
        )
    }
}

/// One of the two buckets of a copy.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Side {
    /// The bucket that is only read.
    Source,
    /// The bucket that is written.
    Target,
}

/// A value, and its expiry time in Unix seconds if it has one.
pub type TimedValue = (Value, Option<Seconds>);

/// The values of one item with their expiry times, sorted and without duplicates. The set is empty
/// for an absent item.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ValueSet(Vec<TimedValue>);

impl ValueSet {
    /// Returns the values of `item`, or an empty set if `item` is `None`.
    pub fn of(item: Option<&Item>) -> Self {
        item.into_iter()
            .flat_map(|item| with_expiry(item.values.clone(), &item.expires))
            .collect()
    }

    /// Returns the values with their expiry times, including tombstones.
    pub fn values(&self) -> &[TimedValue] {
        &self.0
    }

    /// Returns the writes that store these values under `pk` and `sk`, one write per value.
    ///
    /// All writes carry `token`, so the first write replaces the values that the token covers, and
    /// the later writes add their values as siblings.
    pub fn writes(&self, pk: &str, sk: &str, token: Option<&CausalityToken>) -> Vec<BatchInsert> {
        let write = |(value, expiry): &TimedValue| {
            let mut write = BatchInsert::new(pk, sk, value.clone());
            write.token = token.cloned();
            write.expiry = expiry.and_then(Seconds::time).map(Expiry::At);
            write
        };
        self.0.iter().map(write).collect()
    }

    /// Returns the length in bytes of each value that is not a tombstone.
    pub(crate) fn lengths(&self) -> impl Iterator<Item = usize> {
        self.0
            .iter()
            .filter_map(|(value, _)| value.data())
            .map(Bytes::len)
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

/// Pairs each value with its expiry time. `expires` is either empty or has one entry per value. A
/// tombstone never gets an expiry time.
pub fn with_expiry(values: Vec<Value>, expires: &[Option<SystemTime>]) -> Vec<TimedValue> {
    let seconds = |index: usize| expires.get(index).copied().flatten().map(Seconds::from);
    let timed = |(index, value): (usize, Value)| {
        let expiry = value.data().and(seconds(index));
        (value, expiry)
    };
    values.into_iter().enumerate().map(timed).collect()
}

/// The command-line options of a copy. Most of them allow something that a copy avoids by default
/// because it could lose data.
#[derive(Clone, Debug, Default, clap::Args)]
pub struct Options {
    /// Also delete previously copied items that are gone from the source without a tombstone; an
    /// import that runs after the switch to Troupe needs this for all deletions
    #[arg(long)]
    pub delete: bool,
    /// Write items that are missing from the target, even if they may have been deleted there
    #[arg(long)]
    pub add_missing: bool,
    /// Overwrite writes and deletes that were made at the target; with --delete, also delete items
    /// that exist only at the target
    #[arg(long)]
    pub overwrite: bool,
    /// Continue if a server rejects an item; the exit code is still 1
    #[arg(long)]
    pub skip_errors: bool,
    /// The directory for the records of what was copied [default: k2v-copy in $XDG_STATE_HOME or
    /// ~/.local/state, or on Windows in %LOCALAPPDATA%]
    #[arg(long, value_name = "FOLDER")]
    pub state: Option<PathBuf>,
}

impl Options {
    pub(crate) fn state_folder(&self) -> Option<PathBuf> {
        self.state.clone().or_else(|| {
            let folders = etcetera::choose_base_strategy().ok()?;
            // Windows has no state directory. Use its cache directory, which is not part of the
            // roaming profile.
            let base = folders.state_dir().unwrap_or_else(|| folders.cache_dir());
            Some(base.join("k2v-copy"))
        })
    }
}
