//! The names of objects, and what the objects hold.
//!
//! ```text
//! repository                                            nothing: like every object, it names the cluster
//! fork                                                  nothing: a cluster has found the backups of a copy of itself
//! items/3f/3f…                                          a chunk: [Record]; a list: [ObjectId]; or a Baseline
//! runs/RUN/BUCKET/changes-N                             [Record], in the order in which they were read
//! runs/RUN/catalog-N, runs/RUN/contents-N               a Catalog, and the Contents that belong to it
//! manifests/GENERATION-HOUR/UNTIL-TIME-RUN-ORDINAL-…    a ManifestBody; the name has the fields of Manifest
//! committed/…                                           nothing: the manifest of the same name was written
//! ```
//!
//! A *backup run* is one `backup create`, or a continuous backup for as long as one node makes it.
//! Chunks, changes and catalogs are encrypted. The other objects hold only ids, counts and times,
//! so that `list`, `verify` and `prune` need no private key.
//!
//! No name is ever given to two different contents. So an authentic object cannot be replaced by an
//! older one.

use crate::limits::CHANGE_OBJECTS_MAX;
use crate::record::{BackupTime, encode};
use serde::{Deserialize, Serialize};
use sha2::{Digest, Sha256};
use std::collections::BTreeMap;
use std::fmt;
use std::ops::Range;
use troupe_base::ids::{BucketId, NodeId};
use troupe_quorum::message::HistoryEntry;
use troupe_shard::LogPosition;

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub(crate) enum Name {
    Repository,
    Fork,
    Items(ObjectId),
    Changes(RunId, BucketId, u64),
    Catalog(RunId, u64),
    Contents(RunId, u64),
    Manifest(Manifest),
    /// Written after its manifest and deleted before it, so that a lost manifest is noticed. No
    /// restore needs it.
    CommitMarker(Manifest),
}

/// The first half of a SHA-256.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug, Serialize, Deserialize)]
pub(crate) struct ObjectId([u8; 16]);

/// Random.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug, Serialize, Deserialize)]
pub(crate) struct RunId(pub(crate) u64);

/// The name of one backup. A listing tells which of half a million share their [`Contents`].
///
/// A backup is greater than those that it [follows](super::order). One that has stalled may end
/// after newer ones.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub(crate) struct Manifest {
    /// How often the clock was found set back. Times are comparable only within one generation.
    pub(crate) generation: u64,
    /// The backup holds every write that was acknowledged earlier.
    pub(crate) complete_until: BackupTime,
    /// It holds no write that began later.
    pub(crate) time: BackupTime,
    pub(crate) run: RunId,
    /// How many backups precede it in its span.
    pub(crate) ordinal: u64,
    /// The number of its [`Contents`] and its catalog.
    pub(crate) contents: u64,
    /// How many objects of changes the run had written. The numbers of a bucket that it learns of
    /// later are not lower.
    pub(crate) changes: u64,
}

#[derive(Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct ManifestBody {
    /// The last number that the cluster has noted for the run; zero if its disks were always full.
    pub(crate) recorded: u64,
    /// In the order of [`Contents::buckets`].
    pub(crate) buckets: Vec<Followed>,
    /// See [`troupe_data_plane::ClusterHistory`]. The catalog has the rest.
    pub(crate) current_history: Vec<HistoryEntry>,
}

/// How far the changes of a bucket were stored.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Followed {
    /// The number of the next object.
    pub(crate) changes: u64,
    /// Their bytes since the latest scan.
    pub(crate) bytes: u64,
    /// Where a later run continues.
    pub(crate) positions: BTreeMap<NodeId, LogPosition>,
}

/// A manifest with what it says.
pub(crate) struct Backup {
    pub(crate) manifest: Manifest,
    pub(crate) body: ManifestBody,
    pub(crate) contents: Contents,
}

#[derive(Clone, Copy)]
pub(crate) struct BucketBackup<'b> {
    run: RunId,
    pub(crate) id: BucketId,
    pub(crate) scan: &'b Scan,
    pub(crate) followed: &'b Followed,
}

/// The buckets of a backup.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Contents {
    /// Whether these are all buckets of the cluster.
    pub(crate) is_whole: bool,
    pub(crate) is_encrypted: bool,
    pub(crate) has_secrets: bool,
    /// The node whose continuous backup it is.
    pub(crate) shipper: Option<NodeId>,
    pub(crate) buckets: BTreeMap<BucketId, Scan>,
}

#[derive(Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Scan {
    pub(crate) baseline: ObjectId,
    /// The [`BackupTime::day`] on which it was ordered.
    pub(crate) day: u64,
    /// The changes of earlier runs that override the baseline, the oldest first.
    pub(crate) inherited: Vec<(RunId, Range<u64>)>,
    /// The changes of this run from this number on override those.
    pub(crate) first_changes: u64,
    pub(crate) items: u64,
    /// Bytes of values.
    pub(crate) bytes: u64,
}

/// The items that a scan has found.
#[derive(Default, Serialize, Deserialize)]
pub(crate) struct Baseline {
    /// In the order of their keys. None is empty.
    pub(crate) chunks: Vec<ObjectId>,
    /// The lists by which the next scan finds the chunks of large partitions.
    pub(crate) lists: Vec<ObjectId>,
}

impl ObjectId {
    pub(crate) fn of(value: &impl Serialize) -> ObjectId {
        let hash = Sha256::digest(encode(value));
        ObjectId(std::array::from_fn(|at| hash[at]))
    }
}

impl Manifest {
    pub(crate) fn day(self) -> u64 {
        self.complete_until.day()
    }
}

impl Backup {
    /// `None` if the parts do not fit together.
    pub(crate) fn new(
        manifest: Manifest,
        body: ManifestBody,
        contents: Contents,
    ) -> Option<Backup> {
        let backup = Backup {
            manifest,
            body,
            contents,
        };
        let is_sound = backup.body.buckets.len() == backup.contents.buckets.len()
            && backup
                .buckets()
                .all(|bucket| bucket.change_count() <= CHANGE_OBJECTS_MAX);
        is_sound.then_some(backup)
    }

    pub(crate) fn buckets(&self) -> impl Iterator<Item = BucketBackup<'_>> {
        let buckets = self.contents.buckets.iter().zip(&self.body.buckets);
        buckets.map(|((id, scan), followed)| BucketBackup {
            run: self.manifest.run,
            id: *id,
            scan,
            followed,
        })
    }

    pub(crate) fn bucket(&self, id: BucketId) -> Option<BucketBackup<'_>> {
        self.buckets().find(|bucket| bucket.id == id)
    }
}

impl BucketBackup<'_> {
    /// The numbers of the changes that it needs, the oldest first.
    pub(crate) fn ranges(self) -> impl Iterator<Item = (RunId, Range<u64>)> {
        let own = (self.run, self.scan.first_changes..self.followed.changes);
        self.scan
            .inherited
            .iter()
            .cloned()
            .chain([own])
            .filter(|(_, numbers)| !numbers.is_empty())
    }

    pub(crate) fn changes(self) -> impl Iterator<Item = Name> {
        let id = self.id;
        self.ranges().flat_map(move |(run, numbers)| {
            numbers.map(move |number| Name::Changes(run, id, number))
        })
    }

    pub(crate) fn change_count(self) -> u64 {
        self.ranges()
            .map(|(_, numbers)| numbers.end - numbers.start)
            .fold(0, u64::saturating_add)
    }
}

impl Name {
    /// `None` for a path that is no object of a backup.
    pub(crate) fn parse(path: &str) -> Option<Name> {
        let run = |digits| u64::from_str_radix(digits, 16).ok().map(RunId);
        let name = match path.split(['/', '-']).collect::<Vec<_>>()[..] {
            ["repository"] => Name::Repository,
            ["items", _, id] => {
                Name::Items(ObjectId(u128::from_str_radix(id, 16).ok()?.to_be_bytes()))
            }
            ["fork"] => Name::Fork,
            ["runs", id, bucket, "changes", number] => {
                Name::Changes(run(id)?, bucket.parse().ok()?, number.parse().ok()?)
            }
            ["runs", id, "catalog", number] => Name::Catalog(run(id)?, number.parse().ok()?),
            ["runs", id, "contents", number] => Name::Contents(run(id)?, number.parse().ok()?),
            [
                folder,
                generation,
                ..,
                until,
                time,
                id,
                ordinal,
                contents,
                changes,
            ] => {
                let time = BackupTime(time.parse().ok()?);
                let manifest = Manifest {
                    generation: generation.parse().ok()?,
                    complete_until: BackupTime(until.parse().ok()?).min(time),
                    time,
                    run: run(id)?,
                    ordinal: ordinal.parse().ok()?,
                    contents: contents.parse().ok()?,
                    changes: changes.parse().ok()?,
                };
                if folder == "committed" {
                    Name::CommitMarker(manifest)
                } else {
                    Name::Manifest(manifest)
                }
            }
            _ => return None,
        };

        // Only the exact spelling counts, which also checks the parts that were skipped above.
        (name.to_string() == path).then_some(name)
    }
}

impl fmt::Display for Name {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Name::Repository => f.write_str("repository"),
            Name::Items(ObjectId(id)) => {
                write!(f, "items/{:02x}/{:032x}", id[0], u128::from_be_bytes(*id))
            }
            Name::Fork => f.write_str("fork"),
            Name::Changes(run, bucket, number) => write!(f, "runs/{run}/{bucket}/changes-{number}"),
            Name::Catalog(run, number) => write!(f, "runs/{run}/catalog-{number}"),
            Name::Contents(run, number) => write!(f, "runs/{run}/contents-{number}"),
            Name::Manifest(manifest) => write!(f, "manifests/{manifest}"),
            Name::CommitMarker(manifest) => write!(f, "committed/{manifest}"),
        }
    }
}

impl fmt::Display for Manifest {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Manifest {
            generation,
            complete_until,
            time,
            run,
            ordinal,
            contents,
            changes,
        } = self;
        write!(
            f,
            "{generation}-{}/{}-{}-{run}-{ordinal}-{contents}-{changes}",
            time.hour(),
            complete_until.0,
            time.0
        )
    }
}

impl fmt::Display for RunId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:016x}", self.0)
    }
}
