//! Reads every object of a repository, and finds the backups that need a damaged or a missing one. It writes nothing.

use crate::error::BackupError;
use crate::limits::{DOWNLOADS_MAX, FAULTS_MAX, LOOKUPS_MAX};
use crate::meter::Meter;
use crate::record::BackupTime;
use crate::repository::Repository;
use crate::repository::names::{Base, Contents, Manifest, Name, ObjectId, RunId};
use futures_util::future::LocalBoxFuture;
use futures_util::{StreamExt, TryStreamExt, stream};
use serde::Serialize;
use std::collections::{BTreeMap, BTreeSet};
use std::future::ready;
use std::ops::Range;

/// The result of [`verify`].
#[derive(Clone, Debug, Default, Serialize)]
#[serde(rename_all = "camelCase")]
pub struct Verification {
    pub backups: u64,
    /// The time of the newest backup that no fault affects.
    pub newest_intact: Option<BackupTime>,
    /// Whether a node has found that a copy of itself wrote backups here.
    pub forked: bool,
    /// Objects that were read.
    pub objects: u64,
    pub bytes: u64,
    /// Encrypted objects that were checked but not decrypted, for lack of a private key.
    pub not_decrypted: u64,
    /// What is wrong.
    pub faults: Vec<ObjectFault>,
}

/// An object that cannot be used, and the backups that need it.
#[derive(Clone, Debug, Serialize)]
pub struct ObjectFault {
    /// Its path in the repository.
    pub object: String,
    /// `damaged`, `missing` or `not authentic`.
    pub fault: &'static str,
    /// How many backups are affected.
    pub backups: u64,
    /// The time of the first of them.
    pub from: Option<BackupTime>,
    /// The time of the last of them.
    pub to: Option<BackupTime>,
}

const MISSING: &str = "missing";

struct Verifier<'r> {
    repository: &'r Repository,
    result: Verification,
    /// The objects of items and of changes that were listed. These are the many.
    items: BTreeSet<ObjectId>,
    changes: BTreeSet<(RunId, u64)>,
    faults: BTreeMap<Name, ObjectFault>,
    /// The faults of each base that was visited.
    bases: BTreeMap<ObjectId, Vec<Name>>,
    runs: BTreeMap<RunId, VisitedBackup>,
}

/// The last backup that was visited of a run.
struct VisitedBackup {
    manifest: Manifest,
    /// Those of its contents, its catalog and its bases.
    faults: Vec<Name>,
    /// The changes that were looked for.
    changes: Range<u64>,
}

/// Checks a repository. If it was opened with private keys, it also authenticates and decrypts every object.
///
/// # Errors
/// [`BackupError::Store`]. Faults are no errors.
pub fn verify<'a>(
    repository: &'a Repository,
    meter: &'a Meter,
) -> LocalBoxFuture<'a, Result<Verification, BackupError>> {
    Box::pin(async move {
        let (result, items, changes, faults, bases, runs) = Default::default();
        let mut verifier = Verifier { repository, result, items, changes, faults, bases, runs };
        verifier.read_all(meter).await?;
        meter.begin("Looking for missing objects", 0);
        verifier.is_faulty(Name::Repository).await?;
        verifier.result.forked = repository.has(Name::Fork).await?;
        let mut manifests = repository.manifests(None);
        while let Some(manifest) = manifests.try_next().await? {
            verifier.visit(manifest).await?;
        }
        verifier.find_lost_manifests().await?;
        let Verifier { mut result, mut faults, .. } = verifier;
        // A prune beside the verification has deleted these.
        faults.retain(|name, fault| fault.fault != MISSING || fault.backups > 0 || *name == Name::Repository);
        result.faults.extend(faults.into_values());
        Ok(result)
    })
}

impl Verifier<'_> {
    async fn read_all(&mut self, meter: &Meter) -> Result<(), BackupError> {
        let repository = self.repository;
        let objects = || {
            stream::iter(["manifests", "receipts", "runs", "items"])
                .flat_map(|folder| repository.objects(folder))
        };
        meter
            .begin("Reading objects", objects().try_fold(0, |sum, (_, bytes)| ready(Ok(sum + bytes))).await?);
        let read = async |(name, bytes)| Ok((name, bytes, repository.content(name).await.map(drop)));
        let mut outcomes = objects().map_ok(read).try_buffer_unordered(DOWNLOADS_MAX);
        while let Some((name, bytes, outcome)) = outcomes.try_next().await? {
            meter.advance(bytes);
            self.result.objects += 1;
            self.result.bytes += bytes;
            self.result.not_decrypted += u64::from(matches!(outcome, Err(BackupError::NoIdentity)));
            self.note(name, outcome)?;
        }
        Ok(())
    }

    async fn find_lost_manifests(&mut self) -> Result<(), BackupError> {
        let repository = self.repository;
        let look = async |(receipt, _)| {
            let Name::Receipt(manifest) = receipt else { return Ok(None) };
            // A prune may have deleted both since the listing.
            let is_lost = !repository.has(Name::Manifest(manifest)).await? && repository.has(receipt).await?;
            Ok(is_lost.then_some(manifest))
        };
        let mut outcomes = repository.objects("receipts").map_ok(look).try_buffer_unordered(LOOKUPS_MAX);
        while self.faults.len() <= FAULTS_MAX
            && let Some(lost) = outcomes.try_next().await?
        {
            self.faults.extend(lost.map(|manifest| {
                let name = Name::Manifest(manifest);
                let time = Some(manifest.time);
                (
                    name,
                    ObjectFault {
                        object: name.to_string(),
                        fault: MISSING,
                        backups: 1,
                        from: time,
                        to: time,
                    },
                )
            }));
        }
        Ok(())
    }

    /// Records how the read of an object has ended.
    fn note<T>(&mut self, name: Name, outcome: Result<T, BackupError>) -> Result<Option<T>, BackupError> {
        match name {
            Name::Items(id) => _ = self.items.insert(id),
            Name::Changes(run, number) => _ = self.changes.insert((run, number)),
            _ => {}
        }
        let fault = match outcome {
            Err(BackupError::NoIdentity) => return Ok(None),
            Err(BackupError::Missing(_)) => MISSING,
            Err(BackupError::Damaged(_) | BackupError::OtherFormat(_)) => "damaged",
            Err(BackupError::NotAuthentic(_)) => "not authentic",
            outcome => return outcome.map(Some),
        };
        self.faults.entry(name).or_insert(ObjectFault {
            object: name.to_string(),
            fault,
            backups: 0,
            from: None,
            to: None,
        });
        Ok(None)
    }

    /// An object that was not listed may have been written since.
    async fn is_faulty(&mut self, name: Name) -> Result<bool, BackupError> {
        let is_read = match name {
            Name::Items(id) => self.items.contains(&id),
            Name::Changes(run, number) => self.changes.contains(&(run, number)),
            _ => false,
        };
        if !is_read {
            self.note(name, self.repository.content(name).await)?;
        }
        Ok(self.faults.contains_key(&name))
    }

    /// Backups are visited from the newest to the oldest.
    async fn visit(&mut self, manifest: Manifest) -> Result<(), BackupError> {
        let Manifest { run, time, .. } = manifest;
        let visited = match self.runs.remove(&run) {
            // Its numbers mean nothing. So the next backup shares nothing with it.
            _ if self.faults.contains_key(&Name::Manifest(manifest)) => VisitedBackup {
                manifest: Manifest { contents: u64::MAX, ..manifest },
                faults: Vec::new(),
                changes: u64::MAX..u64::MAX,
            },
            Some(later)
                if later.manifest.contents == manifest.contents && manifest.changes <= later.changes.end =>
            {
                VisitedBackup { manifest, ..later }
            }
            _ => self.look_up(manifest).await?,
        };
        let changes = Name::Changes(run, visited.changes.start.min(manifest.changes))
            ..Name::Changes(run, manifest.changes);
        let own = self.faults.range(changes).chain(self.faults.get_key_value(&Name::Manifest(manifest)));
        let faults: Vec<Name> = own.map(|(name, _)| name).chain(&visited.faults).copied().collect();
        self.runs.insert(run, visited);
        if faults.is_empty() {
            self.result.newest_intact.get_or_insert(time);
        } else if !self.repository.has(Name::Manifest(manifest)).await? {
            return Ok(());
        }
        self.result.backups += 1;
        for name in faults {
            self.faults.entry(name).and_modify(|fault| {
                fault.backups += 1;
                fault.from = Some(time);
                fault.to = fault.to.or(Some(time));
            });
        }
        Ok(())
    }

    /// Looks for all that a backup needs.
    async fn look_up(&mut self, manifest: Manifest) -> Result<VisitedBackup, BackupError> {
        let catalog = Name::Catalog(manifest.run, manifest.contents);
        let name = Name::Contents(manifest.run, manifest.contents);
        let mut faults = Vec::from_iter(self.is_faulty(catalog).await?.then_some(catalog));
        let Some(contents) = self.note::<Contents>(name, self.repository.get(name).await)? else {
            faults.push(name);
            return Ok(VisitedBackup { manifest, faults, changes: manifest.changes..manifest.changes });
        };
        for scan in contents.buckets.values() {
            if !self.bases.contains_key(&scan.base) {
                let found = self.faults_of_base(Name::Items(scan.base)).await?;
                self.bases.insert(scan.base, found);
            }
            faults.extend(&self.bases[&scan.base]);
        }
        for number in manifest.changes_of(&contents) {
            if self.is_faulty(Name::Changes(manifest.run, number)).await? && self.faults.len() > FAULTS_MAX {
                break;
            }
        }
        Ok(VisitedBackup { manifest, faults, changes: manifest.changes_of(&contents) })
    }

    async fn faults_of_base(&mut self, name: Name) -> Result<Vec<Name>, BackupError> {
        let Some(Base { chunks, lists }) = self.note(name, self.repository.get(name).await)? else {
            return Ok(vec![name]);
        };
        let mut faults = Vec::new();
        for name in chunks.into_iter().chain(lists).map(Name::Items) {
            faults.extend(self.is_faulty(name).await?.then_some(name));
        }
        Ok(faults)
    }
}
