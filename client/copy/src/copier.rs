//! A copy between two buckets: its settings, and the checks before it begins.

use std::path::PathBuf;

use k2v_client::{Bucket, ItemLimits, KeyRange, RepeatWrites, RetryPolicy};
use tokio::time::{Instant, sleep_until};

use crate::decision::{Digest, Observation, Record, Side};
use crate::error::CopyError;
use crate::limits::{ATTEMPTS_MAX, INDEX_LAG};
use crate::options::Options;
use crate::side_by_side::{SideBySide, Triple};
use crate::state::State;

/// The policy that a copy's clients need. They wait out a restart or a rate limit, but never repeat a write that may
/// have been applied: it would revive a value that a client has deleted in between.
pub fn retry_policy() -> RetryPolicy {
    RetryPolicy {
        repeat_writes: RepeatWrites::Never,
        attempts_max: ATTEMPTS_MAX,
        deadline: k2v_client::limits::DEADLINE_MAX,
        ..RetryPolicy::default()
    }
}

/// The name of a bucket in the records.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Location(pub(crate) Digest);

impl Location {
    /// The bucket of this name at this endpoint.
    pub fn new(endpoint: &str, bucket: &str) -> Self {
        let endpoint = endpoint.trim_end_matches('/').to_ascii_lowercase();
        Self(Digest::of([endpoint.replace("//localhost:", "//127.0.0.1:").as_str(), bucket]))
    }

    /// The folder for the records of copies between two buckets, in either direction.
    pub fn folder(self, other: Self, options: &Options) -> Option<PathBuf> {
        Some(options.state_folder()?.join(format!("{:032x}", self.0.0 ^ other.0.0)))
    }
}

/// A copy from one bucket to another.
#[derive(Debug)]
pub struct Copier<'a> {
    /// The bucket to read.
    pub source: &'a Bucket,
    /// The name of the source.
    pub from: Location,
    /// The name of the target.
    pub to: Location,
    /// What the target [accepts](k2v_client::K2vClient::item_limits).
    pub limits: Option<ItemLimits>,
    /// Only partitions whose key begins with this are copied.
    pub prefix: &'a str,
    /// Whether the target was made for this source. Its gaps may then be deletes even if the two share no key.
    pub is_dedicated: bool,
    /// What the user allows.
    pub options: &'a Options,
    /// When the command began. The copy is to include all writes before that.
    pub started: Instant,
}

impl Copier<'_> {
    /// The arguments of a decision.
    pub(crate) fn observe(&self, triple: &Triple) -> (Observation, Observation, Record) {
        let source = Observation::new(self.from.0, triple.source.as_ref());
        let target = Observation::new(self.to.0, triple.target.as_ref());
        (source, target, triple.record.observe(source).observe(target))
    }

    pub(crate) async fn prepare(&self, target: Option<&Bucket>) -> Result<State, CopyError> {
        let state = State::open(self.from.folder(self.to, self.options).ok_or(CopyError::NoStateFolder)?)?;
        let is_troupe = self.source.client().item_limits().await.map_err(Side::Source.failed())?.is_some();
        if !is_troupe {
            sleep_until(self.started + INDEX_LAG).await;
        }
        if let Some(target) = target.filter(|_| !self.options.add_missing && !self.options.overwrite) {
            self.check_records(target, &state).await?;
        }
        Ok(state)
    }

    /// Refuses to fill the gaps of a target that shares keys with the source, if no record fits these buckets. The records
    /// of an earlier copy are then lost, and the gaps may be deletes. Usually the first item ends this check.
    async fn check_records(&self, target: &Bucket, state: &State) -> Result<(), CopyError> {
        if target.read_index(&KeyRange::all().limit(1)).await.map_err(Side::Target.failed())?.items.is_empty()
        {
            return Ok(());
        }
        let mut triples = SideBySide::new(self.source, Some(target), state, self.prefix)?;
        let (mut shares_keys, mut has_records, mut absent) = (false, false, 0);
        while let Some(triple) = triples.next().await.transpose() {
            let (source, target, record) = match triple {
                Err(CopyError::Refused(_)) => continue,
                triple => self.observe(&triple?),
            };
            if record.is_base(source) || record.is_base(target) {
                return Ok(());
            }
            shares_keys |= source.is_present() && target.is_present() && record == Record::default();
            has_records |= record != Record::default();
            absent += u64::from(source.is_live() && !target.is_present());
        }
        if (shares_keys || self.is_dedicated && !has_records) && absent > 0 {
            return Err(CopyError::Unrecorded { absent, folder: state.folder().into() });
        }
        Ok(())
    }
}
