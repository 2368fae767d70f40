//! Finds the chunks of a scan in the repository, and uploads the missing chunks, whole or as
//! [deltas](super::delta).
//!
//! A whole chunk is stored under its own id. A delta also depends on its bases, so a scan finds it
//! through the *chunk map* of its *parent*, which is the bucket's scan in the newest one-off backup.
//! The map only saves work: the scan checks every object that it takes from the map, and lists all
//! of them in its own baseline.

use super::audit::ChunkAudit;
use super::delta::{self, Candidate, Fingerprints, ItemVersion, Overlap};
use crate::error::BackupError;
use crate::limits::{DELTA_OBJECTS_MAX, DROPPED_DAYS_MAX, PREDECESSORS_MAX};
use crate::record::Record;
use crate::repository::encryption::Recipient;
use crate::repository::layer::{Base, Layer};
use crate::repository::names::{Baseline, Contents, Name, ObjectId, Scan};
use crate::repository::{Repository, intact};
use futures_util::future::{try_join, try_join_all};
use futures_util::{StreamExt, TryStreamExt};
use serde::{Deserialize, Serialize};
use std::cell::Cell;
use std::collections::{BTreeMap, BTreeSet};
use troupe_base::ids::BucketId;

/// Stores the chunks of one scan of one bucket.
pub(super) struct ChunkStore<'a> {
    repository: &'a Repository,
    audit: &'a ChunkAudit<'a>,
    bucket: BucketId,
    /// The UTC day on which the scan was requested.
    day: u64,
    parent: Parent,
    /// How many more objects the baseline may list for the sake of deltas. At zero, chunks are
    /// stored whole and without fingerprints.
    room: Cell<usize>,
}

/// How a chunk is stored. A chunk map is a sequence of these entries.
#[derive(Clone, Serialize, Deserialize)]
pub(super) struct StoredChunk {
    /// The chunk's id, which depends only on its items.
    pub(super) id: ObjectId,
    /// The chunk's layers, oldest first. Empty if the chunk is stored whole under `id`.
    layers: Vec<ObjectId>,
    /// The chunk's [anchors](delta::anchors). Empty if its layers have no fingerprints.
    anchors: Vec<u32>,
    /// If the bases contain records that the chunk has dropped, a UTC day on which none of these
    /// records had been overwritten or deleted yet.
    dropped_since: Option<u64>,
}

/// The chunk map of the parent scan.
#[derive(Default)]
struct Parent {
    day: u64,
    chunks: BTreeMap<ObjectId, StoredChunk>,
    /// Maps each anchor to the id of its chunk.
    anchors: BTreeMap<u32, ObjectId>,
}

/// Returns the scan of each of `buckets` in the newest one-off backup that has the bucket. Passes
/// over unreadable backups, and searches at most `PREDECESSORS_MAX` backups.
pub(super) async fn find_parents(
    repository: &Repository,
    buckets: &[BucketId],
) -> Result<BTreeMap<BucketId, Scan>, BackupError> {
    let mut parents = BTreeMap::new();
    let mut visited = BTreeSet::new();
    let mut manifests = repository.manifests().take(PREDECESSORS_MAX);
    while let Some(manifest) = manifests.try_next().await? {
        let name = Name::Contents(manifest.run, manifest.contents);
        if visited.insert(name)
            && let Some(contents) = repository.get_if_readable::<Contents>(name).await?
            && contents.shipper.is_none()
        {
            for (bucket, scan) in contents.buckets {
                parents.entry(bucket).or_insert(scan);
            }
            if contents.is_whole || buckets.iter().all(|id| parents.contains_key(id)) {
                break;
            }
        }
    }
    Ok(parents)
}

impl<'a> ChunkStore<'a> {
    /// Creates a store that writes only whole chunks, which every release can read.
    pub(super) fn new(
        repository: &'a Repository,
        audit: &'a ChunkAudit<'a>,
        bucket: BucketId,
        day: u64,
    ) -> ChunkStore<'a> {
        ChunkStore {
            repository,
            audit,
            bucket,
            day,
            parent: Parent::default(),
            room: Cell::new(0),
        }
    }

    /// Makes the store write fingerprints, and deltas against `parent` if that scan has a readable
    /// chunk map.
    pub(super) async fn enable_deltas(&mut self, parent: Option<&Scan>) -> Result<(), BackupError> {
        self.room.set(DELTA_OBJECTS_MAX);
        let Some(scan) = parent else { return Ok(()) };

        self.parent.day = scan.day;
        for chunk in self.read_map(scan.baseline).await?.unwrap_or_default() {
            let anchors = chunk.anchors.iter().map(|anchor| (*anchor, chunk.id));
            self.parent.anchors.extend(anchors);
            self.parent.chunks.insert(chunk.id, chunk);
        }
        Ok(())
    }

    /// Returns whether further chunks get fingerprints, and may be stored as deltas.
    pub(super) fn writes_deltas(&self) -> bool {
        self.room.get() > 0
    }

    /// Looks up the chunk `id`. Returns `None` if its items must be read from the cluster, because
    /// an object is missing or damaged, or because the chunk has dropped records for too long.
    pub(super) async fn find(&self, id: ObjectId) -> Result<Option<StoredChunk>, BackupError> {
        if let Some(chunk) = self.find_in_parent(id).await? {
            return Ok(Some(self.counted(chunk)));
        }
        if !self.audit.is_reusable(id, self.day).await? {
            return Ok(None);
        }
        if !self.writes_deltas() {
            return Ok(Some(StoredChunk::whole(id, Vec::new())));
        }
        let fingerprints = self.read_fingerprints(id).await?;
        Ok(fingerprints.map(|it| self.counted(StoredChunk::whole(id, it.anchors))))
    }

    /// Stores the chunk `id`, and uploads only the objects that the repository lacks. `digests` has
    /// the digest and the number of values of each of `records`.
    ///
    /// If the store [writes deltas](Self::writes_deltas), `id` must determine the keys of `records`
    /// exactly, because later deltas select records by their positions.
    pub(super) async fn put(
        &self,
        id: ObjectId,
        records: Vec<Record>,
        digests: &[(u64, usize)],
    ) -> Result<StoredChunk, BackupError> {
        let mut layer = Layer {
            bases: Vec::new(),
            records,
        };
        if !self.writes_deltas() {
            self.put_layer(id, &layer).await?;
            return Ok(StoredChunk::whole(id, Vec::new()));
        }
        if let Some(chunk) = self.find_in_parent(id).await? {
            return Ok(self.counted(chunk));
        }

        let version =
            |(record, (digest, _)): (&Record, &(u64, _))| ItemVersion::of(record, *digest);
        let mut items: Vec<ItemVersion> = layer.records.iter().zip(digests).map(version).collect();
        let anchors = delta::anchors(&items, self.repository.hasher(&self.bucket));
        let mut chunk = StoredChunk::whole(id, anchors);

        // A whole chunk that is already stored needs no upload, and is better than any delta.
        if let Some(similar) = self.parent.similar_to(&chunk)
            && !self.audit.is_reusable(id, self.day).await?
        {
            let since = similar.dropped_since.unwrap_or(self.parent.day);
            let candidates = self.candidates(similar).await?;
            let bases = delta::select_bases(&items, &candidates, self.may_drop(since));
            chunk.dropped_since = bases.iter().any(Overlap::drops_records).then_some(since);
            subtract(&mut layer, &mut items, &bases);
        }
        if !layer.bases.is_empty() {
            let hashes: Vec<[u8; 32]> = items.iter().map(ItemVersion::hash).collect();
            let delta = self.id("delta", &(id, &layer.bases, hashes));
            let bases = layer.bases.iter().map(|base| base.id);
            chunk.layers = bases.chain([delta]).collect();
        }

        let top = chunk.top_layer();
        let hasher = self.repository.hasher(&top);
        let fingerprints = Fingerprints::of(&items, chunk.anchors.clone(), hasher);
        try_join(
            self.put_layer(top, &layer),
            self.put_unencrypted(fingerprints_id(top), &fingerprints),
        )
        .await?;
        Ok(self.counted(chunk))
    }

    /// Stores the baseline of a scan that consists of `chunks` and `lists`, together with its chunk
    /// map. Returns the baseline's id. Fails if an object that the baseline lists is missing.
    pub(super) async fn put_baseline(
        &self,
        mut chunks: Vec<StoredChunk>,
        lists: Vec<ObjectId>,
    ) -> Result<ObjectId, BackupError> {
        let mut baseline = Baseline {
            chunks: chunks.iter().map(StoredChunk::top_layer).collect(),
            others: lists,
        };
        // The halves of a chunk that was split share their bases.
        let others: BTreeSet<_> = chunks.iter().flat_map(StoredChunk::other_objects).collect();
        baseline.others.extend(others);

        chunks.retain(|chunk| !chunk.anchors.is_empty());
        if !chunks.is_empty() {
            let map = self.id("map", &chunks);
            self.put_unencrypted(map, &chunks).await?;
            baseline.others.push(map);
        }
        let id = self.id("base", &baseline);
        self.put_unencrypted(id, &baseline).await?;

        // Check the objects, because the disk may have been swapped during the scan. Later checks
        // before a manifest look up only the baseline.
        self.repository.check_present(baseline.objects()).await?;
        Ok(id)
    }

    /// Stores `content` under `id` unless the repository has an intact object with that id.
    pub(super) async fn put_unencrypted(
        &self,
        id: ObjectId,
        content: &impl Serialize,
    ) -> Result<(), BackupError> {
        let name = Name::Items(id);
        if intact(self.repository.check_intact(name).await)?.is_none() {
            self.repository.put(name, content).await?;
        }
        Ok(())
    }

    /// Computes an object id by hashing `kind`, the recipient, the bucket id and `versions`.
    ///
    /// The recipient is included so that a backup never reuses an object that was encrypted to an
    /// earlier key. The digests in `versions` are hashes of dots (write identifiers), not of
    /// values, so an id cannot be used to confirm a guessed value.
    pub(super) fn id(&self, kind: &str, versions: &impl Serialize) -> ObjectId {
        ObjectId::of(&(
            kind,
            self.repository.recipient.as_ref().map(Recipient::as_str),
            self.bucket,
            versions,
        ))
    }

    /// Reads the chunk map of `baseline`. Returns `None` if the baseline has no readable map.
    async fn read_map(&self, baseline: ObjectId) -> Result<Option<Vec<StoredChunk>>, BackupError> {
        let repository = self.repository;
        let baseline: Option<Baseline> = repository.get_if_readable(Name::Items(baseline)).await?;
        let Some(last) = baseline.and_then(|mut baseline| baseline.others.pop()) else {
            return Ok(None);
        };

        // The id shows whether the object is a chunk map, and was written for the current key.
        let map = repository.get_if_readable(Name::Items(last)).await?;
        Ok(map.filter(|map| self.id("map", map) == last))
    }

    async fn find_in_parent(&self, id: ObjectId) -> Result<Option<StoredChunk>, BackupError> {
        let Some(chunk) = self.parent.chunks.get(&id) else {
            return Ok(None);
        };
        let is_too_old = chunk.dropped_since.is_some_and(|it| !self.may_drop(it));
        if is_too_old || !self.writes_deltas() {
            return Ok(None);
        }

        let objects: Vec<ObjectId> = chunk.other_objects().chain([chunk.top_layer()]).collect();
        let is_reusable = self.audit.are_reusable(&objects, self.day).await?;
        Ok(is_reusable.then(|| chunk.clone()))
    }

    /// Returns the layers of `chunk` that are reusable and have readable fingerprints.
    async fn candidates(&self, chunk: &StoredChunk) -> Result<Vec<Candidate>, BackupError> {
        let candidate = async |id: ObjectId| {
            let is_reusable = self.audit.is_reusable(id, self.day);
            let (is_reusable, read) = try_join(is_reusable, self.read_fingerprints(id)).await?;
            let candidate = |fingerprints| Candidate {
                id,
                fingerprints,
                hasher: self.repository.hasher(&id),
            };
            Ok::<_, BackupError>(read.filter(|_| is_reusable).map(candidate))
        };
        let candidates = try_join_all(chunk.layers().iter().copied().map(candidate)).await?;
        Ok(candidates.into_iter().flatten().collect())
    }

    async fn read_fingerprints(&self, id: ObjectId) -> Result<Option<Fingerprints>, BackupError> {
        let name = Name::Items(fingerprints_id(id));
        self.audit
            .limited(self.repository.get_if_readable(name))
            .await
    }

    async fn put_layer(&self, id: ObjectId, layer: &Layer) -> Result<(), BackupError> {
        if !self.audit.is_reusable(id, self.day).await? {
            self.repository.put_layer(id, layer).await?;
        }
        Ok(())
    }

    /// Returns whether this scan may depend on records that were overwritten or deleted on or after
    /// the UTC day `since`. A day in the future proves nothing, because a clock was wrong.
    fn may_drop(&self, since: u64) -> bool {
        let age = self.day.checked_sub(since);
        age.is_some_and(|age| age <= DROPPED_DAYS_MAX)
    }

    /// Subtracts from `room` what `chunk` adds to the baseline, and returns the chunk.
    fn counted(&self, chunk: StoredChunk) -> StoredChunk {
        // The additional object is the list that a chunk with expiring values gets.
        let objects = chunk.other_objects().count() + 1;
        self.room.update(|room| room.saturating_sub(objects));
        chunk
    }
}

impl StoredChunk {
    fn whole(id: ObjectId, anchors: Vec<u32>) -> StoredChunk {
        StoredChunk {
            id,
            layers: Vec::new(),
            anchors,
            dropped_since: None,
        }
    }

    fn layers(&self) -> &[ObjectId] {
        if self.layers.is_empty() {
            std::slice::from_ref(&self.id)
        } else {
            &self.layers
        }
    }

    /// Returns the layer from which a restore starts to read the chunk.
    fn top_layer(&self) -> ObjectId {
        *self.layers.last().unwrap_or(&self.id)
    }

    /// Returns the chunk's bases, and the fingerprints of all its layers.
    fn other_objects(&self) -> impl Iterator<Item = ObjectId> {
        let layers = self.layers();
        let bases = &layers[..layers.len() - 1];
        let described = layers.iter().filter(|_| !self.anchors.is_empty());
        let fingerprints = described.copied().map(fingerprints_id);
        bases.iter().copied().chain(fingerprints)
    }
}

impl Parent {
    /// Returns a chunk of the parent that shares an anchor with `chunk`.
    fn similar_to(&self, chunk: &StoredChunk) -> Option<&StoredChunk> {
        let id = chunk.anchors.iter().find_map(|it| self.anchors.get(it))?;
        self.chunks.get(id)
    }
}

/// Turns the whole chunk `layer` into a delta against `bases`. Removes the items that the bases
/// provide from both `layer` and `items`, which describes its records.
fn subtract(layer: &mut Layer, items: &mut Vec<ItemVersion>, bases: &[Overlap]) {
    let mut is_new = vec![true; items.len()];
    for base in bases {
        base.items.iter().for_each(|at| is_new[*at] = false);
        layer.bases.push(Base::new(base.id, &base.is_kept));
    }

    let mut flags = is_new.iter();
    layer.records.retain(|_| flags.next() == Some(&true));
    let mut flags = is_new.iter();
    items.retain(|_| flags.next() == Some(&true));
}

fn fingerprints_id(layer: ObjectId) -> ObjectId {
    ObjectId::of(&("fingerprints", layer))
}
