//! Verifies a repository: reads every object, and finds the backups that need a damaged or missing
//! object. Writes nothing.

use crate::error::BackupError;
use crate::limits::{DOWNLOADS_MAX, FAULTS_MAX};
use crate::meter::Meter;
use crate::record::BackupTime;
use crate::repository::Repository;
use crate::repository::names::{
    Backup, Baseline, Contents, Manifest, ManifestBody, Name, ObjectId, RunId,
};
use crate::repository::order::PointInTime;
use futures_util::future::LocalBoxFuture;
use futures_util::{StreamExt, TryStreamExt, stream};
use serde::Serialize;
use std::collections::{BTreeMap, BTreeSet};
use std::future::ready;
use troupe_base::ids::BucketId;

/// The result of verifying a repository with [`verify`].
#[derive(Clone, Debug, Default, Serialize)]
#[serde(rename_all = "camelCase")]
pub struct Verification {
    pub backups: u64,
    /// The time of the newest backup whose objects are all present and intact.
    pub newest_intact: Option<BackupTime>,
    /// The time up to which all buckets are backed up: a restore without `--at` finds a backup of
    /// this time or later for every bucket. `None` if there is no readable backup, or if some
    /// bucket may be in no backup.
    pub all_as_of: Option<BackupTime>,
    /// The id of the bucket whose newest backup is the oldest.
    pub stalest_bucket: Option<String>,
    /// Whether the repository has a `fork` marker, which a cluster writes when it finds backups
    /// from a clone of itself.
    pub forked: bool,
    /// The number of objects that were read.
    pub objects: u64,
    pub bytes: u64,
    /// The number of encrypted objects whose checksum was verified, but that were not decrypted
    /// because no private key was given.
    pub not_decrypted: u64,
    pub errors: Vec<ObjectFault>,
    /// Whether a faulty object affects a backup made at or after the `since` time of the
    /// verification. If no `since` time was given, any faulty object counts.
    #[serde(skip)]
    pub has_fault_since: bool,
    /// Whether at least one backup made at or after the `since` time of the verification is intact.
    #[serde(skip)]
    pub has_intact_since: bool,
}

/// A repository object that verification found to be unusable, with a summary of the backups that
/// need it.
#[derive(Clone, Debug, Serialize)]
pub struct ObjectFault {
    /// The object's path in the repository.
    pub object: String,
    /// The kind of fault: `DAMAGED`, `MISSING`, `NOT_AUTHENTIC` or `OTHER_FORMAT`.
    pub fault: &'static str,
    /// The number of backups that need the object.
    pub backups: u64,
    /// The time of the oldest backup that needs the object.
    pub from: Option<BackupTime>,
    /// The time of the newest backup that needs the object.
    pub to: Option<BackupTime>,
}

impl ObjectFault {
    /// The object's checksum is wrong, or its content cannot be decoded.
    pub const DAMAGED: &str = "damaged";
    pub const MISSING: &str = "missing";
    /// The object is intact, but was written with a different key or by a different cluster.
    pub const NOT_AUTHENTIC: &str = "not authentic";
    /// The object is intact, but was written in a different format by another version of Troupe.
    pub const OTHER_FORMAT: &str = "other format";
}

struct Verifier<'r> {
    repository: &'r Repository,
    since: Option<PointInTime>,
    result: Verification,
    /// The objects that have been read, stored as hashes of their names to save memory.
    read: BTreeSet<ObjectId>,
    errors: BTreeMap<Name, ObjectFault>,
    /// For each baseline (the result of a bucket scan) that has been checked, the faulty objects
    /// that it needs.
    baselines: BTreeMap<ObjectId, Vec<Name>>,
    /// How far each range of change objects has been checked. Maps the run, the bucket and the
    /// first object number of a range to the first unchecked number.
    ranges: BTreeMap<(RunId, BucketId, u64), u64>,
    /// For each backup run, the result of checking its most recently visited contents object.
    runs: BTreeMap<RunId, VisitedContents>,
    /// The buckets that the backups visited so far contain. Becomes `None` once a backup of all
    /// buckets has been visited, because older backups do not affect `all_as_of`.
    current: Option<BTreeSet<BucketId>>,
    /// Whether a continuous backup that omits a bucket was visited before any backup of all
    /// buckets. The omitted bucket may then be in no backup at all.
    has_omission: bool,
}

struct VisitedContents {
    number: u64,
    contents: Option<Contents>,
    /// The faulty objects among the contents object itself, the catalog, and the baselines with
    /// their chunks.
    errors: Vec<Name>,
}

/// Reads every object of a repository, and reports the damaged and missing objects and the backups
/// that they affect. If the repository was opened with private keys, also authenticates and
/// decrypts every object.
///
/// `since` selects the backups that `has_fault_since` and `has_intact_since` consider. It is
/// interpreted like the `--at` time of a restore.
///
/// # Errors
/// Returns [`BackupError::Store`] if the repository cannot be accessed. Faulty objects are reported
/// in the result, not as errors.
pub fn verify<'a>(
    repository: &'a Repository,
    since: Option<BackupTime>,
    meter: &'a Meter,
) -> LocalBoxFuture<'a, Result<Verification, BackupError>> {
    Box::pin(async move {
        let since = match since {
            Some(time) => Some(PointInTime::among(&repository.matches(time).await?, time)),
            None => None,
        };
        let mut verifier = Verifier {
            repository,
            since,
            result: Verification::default(),
            read: BTreeSet::new(),
            errors: BTreeMap::new(),
            baselines: BTreeMap::new(),
            ranges: BTreeMap::new(),
            runs: BTreeMap::new(),
            current: Some(BTreeSet::new()),
            has_omission: false,
        };

        verifier.read_all(meter).await?;
        meter.begin("Looking for missing objects", 0);
        verifier.is_faulty(Name::Repository).await?;
        verifier.result.forked = repository.has(Name::Fork).await?;
        let read = async |manifest| Ok((manifest, repository.get(Name::Manifest(manifest)).await));
        let mut manifests = repository
            .written_manifests(PointInTime::END)
            .map_ok(read)
            .try_buffered(DOWNLOADS_MAX);
        while let Some((manifest, body)) = manifests.try_next().await? {
            verifier.visit(manifest, body).await?;
        }

        let Verifier {
            mut result,
            mut errors,
            ..
        } = verifier;
        // Ignore missing objects that no backup needs: a concurrent prune has deleted them.
        errors.retain(|name, fault| {
            fault.fault != ObjectFault::MISSING || fault.backups > 0 || *name == Name::Repository
        });
        result.errors.extend(errors.into_values());
        result.has_fault_since |= since.is_none() && !result.errors.is_empty();
        Ok(result)
    })
}

impl Verifier<'_> {
    async fn read_all(&mut self, meter: &Meter) -> Result<(), BackupError> {
        let repository = self.repository;
        let objects = || {
            stream::iter(["manifests", "committed", "runs", "items"])
                .flat_map(|folder| repository.objects(folder))
        };
        meter.begin(
            "Reading objects",
            objects()
                .try_fold(0, |sum, (_, bytes)| ready(Ok(sum + bytes)))
                .await?,
        );

        let read = async |(name, bytes)| match name {
            // Manifests are read later, when their backups are visited.
            Name::Manifest(_) => Ok((name, bytes, Ok(()))),
            _ => Ok((name, bytes, repository.content(name).await.map(drop))),
        };
        let mut results = objects().map_ok(read).try_buffer_unordered(DOWNLOADS_MAX);
        while let Some((name, bytes, result)) = results.try_next().await? {
            meter.advance(bytes);
            self.result.objects += 1;
            self.result.bytes += bytes;
            self.result.not_decrypted += u64::from(matches!(result, Err(BackupError::NoIdentity)));
            self.note(name, result)?;
        }
        Ok(())
    }

    /// Marks the object `name` as read, and records a fault if `result` shows one. Returns the
    /// value that was read, or `None` if the object is faulty or cannot be decrypted. Other errors
    /// are propagated.
    fn note<T>(
        &mut self,
        name: Name,
        result: Result<T, BackupError>,
    ) -> Result<Option<T>, BackupError> {
        self.read.insert(ObjectId::of(&name.to_string()));
        let fault = match result {
            Err(BackupError::NoIdentity) => return Ok(None),
            Err(BackupError::Missing(_)) => ObjectFault::MISSING,
            Err(BackupError::Damaged(_)) => ObjectFault::DAMAGED,
            Err(BackupError::OtherFormat(_)) => ObjectFault::OTHER_FORMAT,
            Err(BackupError::NotAuthentic(_)) => ObjectFault::NOT_AUTHENTIC,
            result => return result.map(Some),
        };
        self.errors.entry(name).or_insert(ObjectFault {
            object: name.to_string(),
            fault,
            backups: 0,
            from: None,
            to: None,
        });
        Ok(None)
    }

    /// Returns whether the object `name` is faulty or missing. Reads the object if it has not been
    /// read yet, because it may have been written after the repository was listed.
    async fn is_faulty(&mut self, name: Name) -> Result<bool, BackupError> {
        if !self.read.contains(&ObjectId::of(&name.to_string())) {
            self.note(name, self.repository.content(name).await)?;
        }
        Ok(self.errors.contains_key(&name))
    }

    /// Checks one backup and adds it to the verification result. `body` is the result of reading
    /// its manifest. Backups must be visited newest first.
    async fn visit(
        &mut self,
        manifest: Manifest,
        body: Result<ManifestBody, BackupError>,
    ) -> Result<(), BackupError> {
        let time = manifest.time;
        let errors = match self.note(Name::Manifest(manifest), body)? {
            Some(body) => self.faults_of(manifest, body).await?,
            None => vec![Name::Manifest(manifest)],
        };
        if errors.is_empty() {
            self.result.newest_intact.get_or_insert(time);
        } else if !self.repository.has(Name::Manifest(manifest)).await?
            && !self.repository.has(Name::CommitMarker(manifest)).await?
        {
            // A concurrent prune has deleted the manifest and its commit marker since they were
            // listed.
            return Ok(());
        }

        self.result.backups += 1;
        if self.since.is_none_or(|since| manifest.point() >= since) {
            self.result.has_intact_since |= errors.is_empty();
            self.result.has_fault_since |= !errors.is_empty();
        }
        for name in errors {
            self.errors.entry(name).and_modify(|fault| {
                fault.backups += 1;
                fault.from = Some(time);
                fault.to = fault.to.or(Some(time));
            });
        }
        Ok(())
    }

    /// Checks all objects that a backup needs, and returns the names of the faulty or missing
    /// objects.
    async fn faults_of(
        &mut self,
        manifest: Manifest,
        body: ManifestBody,
    ) -> Result<Vec<Name>, BackupError> {
        let is_visited = self
            .runs
            .get(&manifest.run)
            .is_some_and(|later| later.number == manifest.contents);
        if !is_visited {
            let visited = self.visit_contents(manifest).await?;
            self.runs.insert(manifest.run, visited);
        }

        let visited = &self.runs[&manifest.run];
        let mut errors = visited.errors.clone();
        let Some(contents) = visited.contents.clone() else {
            return Ok(errors);
        };
        let name = Name::Manifest(manifest);
        let backup = Backup::new(manifest, body, contents)
            .ok_or_else(|| BackupError::Damaged(name.to_string()));
        let Some(backup) = self.note(name, backup)? else {
            return Ok(vec![name]);
        };
        self.record_age(&backup);

        for bucket in backup.buckets() {
            for (run, numbers) in bucket.ranges() {
                let name = |number| Name::Changes(run, bucket.id, number);
                let looked = self
                    .ranges
                    .entry((run, bucket.id, numbers.start))
                    .or_insert(numbers.start);
                let unknown = *looked..numbers.end;
                *looked = numbers.end.max(*looked);
                for number in unknown {
                    if self.is_faulty(name(number)).await? && self.errors.len() > FAULTS_MAX {
                        break;
                    }
                }
                errors.extend(
                    self.errors
                        .range(name(numbers.start)..name(numbers.end))
                        .map(|(name, _)| *name),
                );
            }
        }
        Ok(errors)
    }

    /// Updates `all_as_of` and `stalest_bucket` with the next older backup. Only the newest backup
    /// that contains a bucket counts for that bucket, because a restore would use that backup.
    fn record_age(
        &mut self,
        Backup {
            manifest, contents, ..
        }: &Backup,
    ) {
        let Some(current) = self.current.as_mut() else {
            return;
        };
        self.result.all_as_of.get_or_insert(manifest.time);
        for bucket in contents.buckets.keys() {
            let is_first_seen = current.insert(*bucket);
            if is_first_seen {
                self.result.all_as_of = Some(manifest.time);
                self.result.stalest_bucket = Some(bucket.to_string());
            }
        }

        self.has_omission |= contents.shipper.is_some() && !contents.is_whole;
        if self.has_omission {
            self.result.all_as_of = contents.is_whole.then_some(manifest.time);
        }
        if contents.is_whole {
            self.current = None;
        }
    }

    async fn visit_contents(&mut self, manifest: Manifest) -> Result<VisitedContents, BackupError> {
        let catalog = Name::Catalog(manifest.run, manifest.contents);
        let name = Name::Contents(manifest.run, manifest.contents);
        let mut errors = Vec::from_iter(self.is_faulty(catalog).await?.then_some(catalog));
        let contents = self.note::<Contents>(name, self.repository.get(name).await)?;
        errors.extend(contents.is_none().then_some(name));
        for scan in contents
            .iter()
            .flat_map(|contents| contents.buckets.values())
        {
            if !self.baselines.contains_key(&scan.baseline) {
                let found = self.faults_of_baseline(Name::Items(scan.baseline)).await?;
                self.baselines.insert(scan.baseline, found);
            }
            errors.extend(&self.baselines[&scan.baseline]);
        }
        Ok(VisitedContents {
            number: manifest.contents,
            contents,
            errors,
        })
    }

    async fn faults_of_baseline(&mut self, name: Name) -> Result<Vec<Name>, BackupError> {
        let Some(baseline) = self.note::<Baseline>(name, self.repository.get(name).await)? else {
            return Ok(vec![name]);
        };
        let mut errors = Vec::new();
        for name in baseline.objects() {
            errors.extend(self.is_faulty(name).await?.then_some(name));
        }
        Ok(errors)
    }
}
