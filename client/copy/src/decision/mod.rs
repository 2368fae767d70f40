//! The three-way decision for one item: from the source, the target, and the record of their last
//! common state.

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

/// Why an item stays different.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Difference {
    /// Only the target has added, changed or deleted it. Nothing of the source's is lacking.
    Newer,
    /// Both sides have changed it, or no record tells which.
    Conflict,
    /// It was copied, and the target has not even a tombstone. The target was emptied, or deleted
    /// it long ago.
    GoneFromTarget,
    /// The same at the source.
    GoneFromSource,
    /// This side has a version that it had replaced already. It was restored from an older state.
    RolledBack(Side),
    /// A server does not read or write it.
    Refused(Side),
}

/// What to do with an item.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Decision {
    /// Record the common state.
    Equal,
    /// Record the intent durably. Then write the source's values, or a tombstone, with the token
    /// that was read.
    Write,
    /// Leave the item and its record alone.
    Keep(Difference),
}

/// The first half of a SHA-256.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub(crate) struct Digest(pub(crate) u128);

/// An item as one bucket returned it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Observation {
    bucket: Digest,
    /// Of the values. `None` if the item is deleted or absent.
    content: Option<Digest>,
    /// Of the values and the token, so it also changes when the same value is written again. `None`
    /// if the item is absent.
    version: Option<Digest>,
}

/// What earlier copies know of an item. It serves both directions.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Record {
    base: Option<Base>,
    intent: Option<Intent>,
    /// The versions of the common state before `base`.
    replaced: [Option<Digest>; 2],
}

/// The last state that both buckets had.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
struct Base {
    content: Option<Digest>,
    /// Its versions in the two buckets, in any order. No third bucket has these tokens, so a
    /// foreign record matches nothing.
    versions: [Option<Digest>; 2],
}

/// A write that may have been applied.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
struct Intent {
    bucket: Digest,
    content: Option<Digest>,
    source_version: Option<Digest>,
    at_s: u64,
}

/// Decides for one item. The record must have [observed](Record::observe) both sides.
pub(crate) fn decide(
    source: Observation,
    target: Observation,
    record: Record,
    options: &Options,
    now_s: u64,
) -> Decision {
    // Otherwise a write of this copy would pass for one of the target's clients.
    debug_assert_eq!(
        record.observe(source).observe(target),
        record,
        "the record has observed both sides"
    );

    if source.content == target.content {
        // A tombstone is copied once, for clients that poll across the move.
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

    // A side that shows a version which was already replaced has been set back, as by a restore.
    for (side, seen) in [(Side::Source, source), (Side::Target, target)] {
        if !options.overwrite
            && seen.is_present()
            && record.replaced.contains(&seen.version)
            && !record.is_base(seen)
        {
            return Decision::Keep(Difference::RolledBack(side));
        }
    }

    // A target that is unchanged since the last copy loses nothing by a write.
    if options.overwrite || record.is_base(target) {
        return write_if(
            source.is_present() || options.delete,
            Difference::GoneFromSource,
        );
    }

    // The target has a write of its own.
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
    /// The record of two equal items. It is empty, and so removed, once both have collected their
    /// tombstones.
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

    /// The record before a write is sent.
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

    /// Takes the intended write as applied if its bucket shows its content.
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

    /// The record after the write was acknowledged and read back. A client may have changed the
    /// item in between.
    pub(crate) fn acknowledge(self, read_back: Observation) -> Self {
        let record = self.observe(read_back);
        record
            .intent
            .map_or(record, |intent| record.with_base(intent.applied(None)))
    }

    /// The record after the write was refused.
    pub(crate) fn withdraw(self) -> Self {
        Self {
            intent: None,
            ..self
        }
    }

    /// Whether the item is unchanged since the common state.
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

    /// Whether an absent item may have held a value, whose tombstone was collected since.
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

    /// Whether the bucket holds a value or a tombstone.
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

/// One of the two buckets.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Side {
    /// The bucket that is only read.
    Source,
    /// The bucket that is written.
    Target,
}

/// A value, and when it expires in Unix seconds.
pub type TimedValue = (Value, Option<Seconds>);

/// Distinct values, in order. It is empty for an absent item.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ValueSet(Vec<TimedValue>);

impl ValueSet {
    /// The content of an item that was read.
    pub fn of(item: Option<&Item>) -> Self {
        item.into_iter()
            .flat_map(|item| with_expiry(item.values.clone(), &item.expires))
            .collect()
    }

    /// The values, tombstones included.
    pub fn values(&self) -> &[TimedValue] {
        &self.0
    }

    /// The writes that store this set. All carry the same token, so the first replaces what it
    /// covers, and the others become its siblings.
    pub fn writes(&self, pk: &str, sk: &str, token: Option<&CausalityToken>) -> Vec<BatchInsert> {
        let write = |(value, expiry): &TimedValue| {
            let mut write = BatchInsert::new(pk, sk, value.clone());
            write.token = token.cloned();
            write.expiry = expiry.and_then(Seconds::time).map(Expiry::At);
            write
        };
        self.0.iter().map(write).collect()
    }

    /// The length of each live value.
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

/// Pairs values with their times of expiry, of which there are none or one each. A tombstone has
/// none.
pub fn with_expiry(values: Vec<Value>, expires: &[Option<SystemTime>]) -> Vec<TimedValue> {
    let seconds = |index: usize| expires.get(index).copied().flatten().map(Seconds::from);
    let timed = |(index, value): (usize, Value)| {
        let expiry = value.data().and(seconds(index));
        (value, expiry)
    };
    values.into_iter().enumerate().map(timed).collect()
}

/// What a copy may do beyond the safe default.
#[derive(Clone, Debug, Default, clap::Args)]
pub struct Options {
    /// Also delete copied items of which the source has no tombstone any more; an import after the
    /// switch needs it for every deletion
    #[arg(long)]
    pub delete: bool,
    /// Write items that the target lacks, even if it may have deleted them
    #[arg(long)]
    pub add_missing: bool,
    /// Undo the target's own writes and deletes; with --delete, also remove the items that it has
    /// added
    #[arg(long)]
    pub overwrite: bool,
    /// Continue after items that a server refuses; the exit code is still 1
    #[arg(long)]
    pub skip_errors: bool,
    /// The folder for the records of what was copied [default: k2v-copy in $XDG_STATE_HOME or
    /// ~/.local/state, or on Windows in %LOCALAPPDATA%]
    #[arg(long, value_name = "FOLDER")]
    pub state: Option<PathBuf>,
}

impl Options {
    pub(crate) fn state_folder(&self) -> Option<PathBuf> {
        self.state.clone().or_else(|| {
            let folders = etcetera::choose_base_strategy().ok()?;
            // Windows has no folder for state. The other one is the folder that does not roam.
            let base = folders.state_dir().unwrap_or_else(|| folders.cache_dir());
            Some(base.join("k2v-copy"))
        })
    }
}
