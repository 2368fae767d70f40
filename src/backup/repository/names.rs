//! The names of objects, and what the objects hold.
//!
//! ```text
//! repository                                            nothing: like every object, it names the cluster
//! fork                                                  nothing: a node has found the backups of a copy of itself
//! items/3f/3f…                                          a chunk: [Record]; a list: [ObjectId]; or a Base
//! runs/RUN/changes-N                                    [(BucketId, Record)], in the order in which they were read
//! runs/RUN/catalog-N, runs/RUN/contents-N               a Catalog, and the Contents that belong to it
//! manifests/HOUR/TIME-RUN-POSITION-CONTENTS-CHANGES     the time at which the backup began
//! receipts/…                                            nothing: the manifest of the same name was written
//! ```
//!
//! A *run* is one `backup create`, or one node's turn at a continuous backup. Chunks, changes and catalogs are encrypted.
//! The other objects hold only ids, counts and times, so that `list`, `verify` and `prune` need no private key.
//!
//! No name is ever given to two different contents. So an authentic object cannot be replaced by an older one.

use crate::record::{BackupTime, encode};
use serde::{Deserialize, Serialize};
use sha2::{Digest, Sha256};
use std::collections::BTreeMap;
use std::fmt;
use std::ops::Range;
use troupe_base::ids::{BucketId, NodeId};

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub(crate) enum Name {
    Repository,
    Fork,
    Items(ObjectId),
    Changes(RunId, u64),
    Catalog(RunId, u64),
    Contents(RunId, u64),
    Manifest(Manifest),
    /// Written after its manifest and deleted before it, so that a lost manifest is noticed. No restore needs it.
    Receipt(Manifest),
}

/// The first half of a SHA-256.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug, Serialize, Deserialize)]
pub(crate) struct ObjectId([u8; 16]);

/// Random.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug, Serialize, Deserialize)]
pub(crate) struct RunId(pub(crate) u64);

/// One backup. All of it is in the name, so that a listing tells what half a million of them need.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub(crate) struct Manifest {
    /// The backup holds no write that began later.
    pub(crate) time: BackupTime,
    pub(crate) run: RunId,
    /// How many backups precede it in its span.
    pub(crate) position: u64,
    /// The number of its [`Contents`] and its catalog.
    pub(crate) contents: u64,
    /// How many objects of changes the run had written.
    pub(crate) changes: u64,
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

#[derive(Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Scan {
    pub(crate) base: ObjectId,
    /// The changes from this number on override the base.
    pub(crate) first_changes: u64,
    pub(crate) items: u64,
    /// Bytes of values.
    pub(crate) bytes: u64,
}

/// The items that a scan has found.
#[derive(Default, Serialize, Deserialize)]
pub(crate) struct Base {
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
    /// The numbers of the changes that it needs.
    pub(crate) fn changes_of(&self, contents: &Contents) -> Range<u64> {
        contents.buckets.values().map(|scan| scan.first_changes).fold(self.changes, u64::min)..self.changes
    }
}

impl Name {
    /// `None` for a path that is no object of a backup.
    pub(crate) fn parse(path: &str) -> Option<Name> {
        let run = |digits| u64::from_str_radix(digits, 16).ok().map(RunId);
        let name = match path.split(['/', '-']).collect::<Vec<_>>()[..] {
            ["repository"] => Name::Repository,
            ["fork"] => Name::Fork,
            ["items", _, id] => Name::Items(ObjectId(u128::from_str_radix(id, 16).ok()?.to_be_bytes())),
            ["runs", id, "changes", number] => Name::Changes(run(id)?, number.parse().ok()?),
            ["runs", id, "catalog", number] => Name::Catalog(run(id)?, number.parse().ok()?),
            ["runs", id, "contents", number] => Name::Contents(run(id)?, number.parse().ok()?),
            [folder, .., time, id, position, contents, changes] => {
                let manifest = Manifest {
                    time: BackupTime(time.parse().ok()?),
                    run: run(id)?,
                    position: position.parse().ok()?,
                    contents: contents.parse().ok()?,
                    changes: changes.parse().ok()?,
                };
                if folder == "receipts" { Name::Receipt(manifest) } else { Name::Manifest(manifest) }
            }
            _ => return None,
        };
        (name.to_string() == path).then_some(name)
    }
}

impl fmt::Display for Name {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Name::Repository => f.write_str("repository"),
            Name::Fork => f.write_str("fork"),
            Name::Items(ObjectId(id)) => write!(f, "items/{:02x}/{:032x}", id[0], u128::from_be_bytes(*id)),
            Name::Changes(run, number) => write!(f, "runs/{run}/changes-{number}"),
            Name::Catalog(run, number) => write!(f, "runs/{run}/catalog-{number}"),
            Name::Contents(run, number) => write!(f, "runs/{run}/contents-{number}"),
            Name::Manifest(manifest) => write!(f, "manifests/{manifest}"),
            Name::Receipt(manifest) => write!(f, "receipts/{manifest}"),
        }
    }
}

impl fmt::Display for Manifest {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Manifest { time, run, position, contents, changes } = self;
        write!(f, "{}/{}-{run}-{position}-{contents}-{changes}", time.hour(), time.0)
    }
}

impl fmt::Display for RunId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:016x}", self.0)
    }
}
