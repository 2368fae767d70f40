//! The names of repository objects, and the types of their contents.
//!
//! ```text
//! repository                                            empty: like every object, it has the cluster id in its header
//! fork                                                  empty: a cluster has found backups from a clone of itself
//! items/3f/3f…                                          a Layer, its Fingerprints, a list: [ObjectId], a chunk map or a Baseline
//! runs/RUN/BUCKET/changes-N                             [Record], in the order in which they were read
//! runs/RUN/catalog-N, runs/RUN/contents-N               a Catalog, and the Contents that belong to it
//! manifests/GENERATION-HOUR/UNTIL-TIME-RUN-ORDINAL-…    a ManifestBody; the name has the fields of Manifest
//! committed/…                                           empty: the manifest of the same name was written
//! ```
//!
//! A *backup run* is one `backup create`, or the continuous backup for as long as one node runs it.
//! Layers, change objects and catalogs are encrypted. The other objects contain only ids, keyed
//! hashes, counts and times, so that `list`, `verify` and `prune` need no private key.
//!
//! A name is never reused for different contents, so an authentic object cannot be replaced by an
//! older version of itself.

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
    /// An empty object that is written after the manifest and deleted before it, so that the loss
    /// of the manifest can be detected. Restoring a backup does not require its marker.
    CommitMarker(Manifest),
}

/// The id of a chunk or of an object in `items/`: the first 16 bytes of a SHA-256 hash.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug, Serialize, Deserialize)]
pub(crate) struct ObjectId([u8; 16]);

/// The random id of a backup run or a prune. See also [`crate::DirectoryId`].
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug, Serialize, Deserialize)]
pub(crate) struct RunId(pub(crate) u64);

/// Identifies one backup. All fields are encoded in the name of the manifest object, so a listing
/// alone shows which backups share their [`Contents`], even among half a million.
///
/// A backup compares greater than the backups that it [follows](super::order). This is not always
/// the order of completion: a stalled backup can finish after newer backups.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub(crate) struct Manifest {
    /// A counter that is incremented whenever a backup finds that the clock has moved backwards.
    /// Backup times are comparable only within one generation.
    pub(crate) generation: u64,
    /// The backup contains every write that was acknowledged before this time.
    pub(crate) complete_until: BackupTime,
    /// The backup contains no write that began after this time.
    pub(crate) time: BackupTime,
    pub(crate) run: RunId,
    /// The position of the backup within its span (a run's series of backups without a gap),
    /// starting at zero.
    pub(crate) ordinal: u64,
    /// The number in the names of the backup's [`Contents`] object and catalog.
    pub(crate) contents: u64,
    /// The total number of change objects that the run had written at the time of this backup. If
    /// the run starts to track a bucket later, that bucket's object numbers are at least this high.
    pub(crate) changes: u64,
}

#[derive(Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct ManifestBody {
    /// The last manifest sequence number that the cluster has recorded for the run, used for clone
    /// detection. Zero if no number could be recorded yet, for example because the disks are full.
    pub(crate) recorded: u64,
    /// How far the changes of each bucket are stored, in the order of [`Contents::buckets`].
    pub(crate) buckets: Vec<Followed>,
    /// The frequently changing `current` entries of the [`troupe_data_plane::ClusterHistory`]. The
    /// catalog stores the `past` entries.
    pub(crate) current_history: Vec<HistoryEntry>,
}

/// Records in a manifest how far the changes of one bucket have been stored.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Followed {
    /// The number of the bucket's first change object that is not part of this backup.
    pub(crate) changes: u64,
    /// The size of the bucket's changes since its latest scan, in bytes.
    pub(crate) bytes: u64,
    /// The position in each node's change log, from which a later run resumes.
    pub(crate) positions: BTreeMap<NodeId, LogPosition>,
}

/// The metadata of one backup: its manifest's name and body, and the contents object that the
/// manifest references.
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

/// Lists the buckets of a backup and the scan of each bucket. Consecutive backups of a run share
/// this object until a scan or the catalog changes.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Contents {
    /// Whether the backup contains all buckets of the cluster.
    pub(crate) is_whole: bool,
    pub(crate) is_encrypted: bool,
    pub(crate) has_secrets: bool,
    /// The node that made the backup as part of the continuous backup, or `None` for a one-off
    /// backup.
    pub(crate) shipper: Option<NodeId>,
    pub(crate) buckets: BTreeMap<BucketId, Scan>,
}

#[derive(Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Scan {
    pub(crate) baseline: ObjectId,
    /// The UTC day ([`BackupTime::day`]) on which the scan was requested.
    pub(crate) day: u64,
    /// The ranges of change objects that earlier runs stored since this scan, oldest first. They
    /// override the scanned items.
    pub(crate) inherited: Vec<(RunId, Range<u64>)>,
    /// The number of the current run's first change object that applies to this scan. This object
    /// and later objects override both the scanned items and the `inherited` changes.
    pub(crate) first_changes: u64,
    pub(crate) items: u64,
    /// The total size of the scanned values, in bytes.
    pub(crate) bytes: u64,
}

/// The result of scanning a bucket: the ids of the objects that contain its items.
#[derive(Serialize, Deserialize)]
pub(crate) struct Baseline {
    /// The newest [layer](super::layer) of each chunk, in key order. No chunk is empty.
    pub(crate) chunks: Vec<ObjectId>,
    /// All other objects that a prune must keep for this scan: the bases of its deltas, and the
    /// chunk lists, fingerprints and chunk map that the next scan reads. The chunk map comes last.
    pub(crate) others: Vec<ObjectId>,
}

impl Baseline {
    /// Returns the names of all objects that the baseline lists, beginning with its chunks.
    pub(crate) fn objects(&self) -> impl Iterator<Item = Name> {
        let ids = self.chunks.iter().chain(&self.others);
        ids.copied().map(Name::Items)
    }
}

impl ObjectId {
    pub(crate) fn of(value: &impl Serialize) -> ObjectId {
        let hash = Sha256::digest(encode(value));
        ObjectId(std::array::from_fn(|at| hash[at]))
    }

    /// Returns a number below `modulus`. Ids are spread evenly over these numbers.
    pub(crate) fn residue(self, modulus: u64) -> u64 {
        (u128::from_be_bytes(self.0) % u128::from(modulus)) as u64
    }
}

impl RunId {
    /// Derives an id from `value`. The cluster stores the backups' other notes under such ids, next
    /// to the manifest sequence numbers of real runs.
    pub(crate) fn of(value: &impl Serialize) -> RunId {
        let hash = Sha256::digest(encode(value));
        RunId(u64::from_be_bytes(std::array::from_fn(|at| hash[at])))
    }
}

impl Manifest {
    pub(crate) fn day(self) -> u64 {
        self.complete_until.day()
    }
}

impl Backup {
    /// Assembles a backup from its parts. Returns `None` if `body` and `contents` have different
    /// numbers of buckets, or if a bucket references more than `CHANGE_OBJECTS_MAX` change objects.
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
    /// Returns the change objects that the backup needs for this bucket, as non-empty ranges of
    /// object numbers per run, oldest first.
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
    /// Parses a path within the repository. Returns `None` if the path is not a valid object name.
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

        // Accept only the canonical spelling. This also validates the parts that were skipped
        // above.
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
