//! Deletes old backups, and then the objects that no backup needs. An interruption leaves only objects too many.

use crate::error::BackupError;
use crate::limits::{DELETIONS_MAX, LOOKUPS_MAX, RETRY_PAUSE};
use crate::meter::Meter;
use crate::record::BackupTime;
use crate::repository::Repository;
use crate::repository::lease::{Leases, Purpose};
use crate::repository::names::{Base, Contents, Manifest, Name, ObjectId, RunId};
use futures_util::future::LocalBoxFuture;
use futures_util::{StreamExt, TryStreamExt, stream};
use serde::Serialize;
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;
use tokio::time::sleep;

/// What a prune has done.
#[derive(Clone, Debug, Default, Serialize)]
#[serde(rename_all = "camelCase")]
pub struct Pruned {
    pub kept_backups: u64,
    /// The time of the oldest of them.
    pub oldest: Option<BackupTime>,
    pub deleted_backups: u64,
    /// The size of all objects that were deleted.
    pub deleted_bytes: u64,
}

/// What the remaining backups need.
#[derive(Default)]
struct Needed {
    items: BTreeSet<ObjectId>,
    /// For each run, the lowest numbers of its contents and of its changes. A run in progress adds higher ones.
    runs: BTreeMap<RunId, (u64, u64)>,
    contents: BTreeSet<(RunId, u64)>,
    /// The backups that remain although they are not newer than the cutoff.
    old_manifests: BTreeSet<Manifest>,
}

/// Deletes what no restore to a time within the last `keep` needs. So the newest backup stays, however old it is. It waits
/// for scans that are under way.
///
/// # Errors
/// [`BackupError`]. If it cannot tell what a remaining backup needs, or if the newest one lacks an object, it deletes nothing.
pub fn prune<'a>(
    repository: &'a Repository,
    keep: Duration,
    is_dry_run: bool,
    meter: &'a Meter,
) -> LocalBoxFuture<'a, Result<Pruned, BackupError>> {
    Box::pin(async move {
        let leases = &Leases::new(repository);
        let work = async {
            // A run that begins later stores changes while it waits for this prune, so its folder is left alone.
            let runs = repository.folders("runs").await?;
            let (now, running) = exclude_scans(leases, meter).await?;
            meter.begin("Finding what is needed", 0);
            // One clock that is ahead must not make all backups old.
            let cutoff = now.min(BackupTime::now()).minus(keep);
            let (mut pruned, old, needed) = mark(repository, cutoff, &running).await?;
            let mut receipts = Vec::new();
            let mut unneeded = Vec::new();
            let mut objects = stream::iter(runs)
                .flat_map(|run| repository.objects(&format!("runs/{run}")))
                .chain(repository.objects("items"))
                .chain(repository.objects("receipts"));
            while let Some((name, bytes)) = objects.try_next().await? {
                if !needed.includes(name, cutoff, &running) {
                    pruned.deleted_bytes += bytes;
                    if let Name::Receipt(_) = name { receipts.push(name) } else { unneeded.push(name) }
                }
            }
            check_newest(repository).await?;
            let steps = [receipts, old, unneeded];
            meter.begin("Deleting objects", steps.iter().map(|names| names.len() as u64).sum());
            for names in steps.iter().flat_map(|names| names.chunks(DELETIONS_MAX)).filter(|_| !is_dry_run) {
                leases.check()?;
                repository.delete(names).await?;
                meter.advance(names.len() as u64);
            }
            Ok(pruned)
        };
        leases.keep_during(work).await
    })
}

/// Fails if the newest backup lacks an object: an older one may then be the last that can be restored.
async fn check_newest(repository: &Repository) -> Result<(), BackupError> {
    let Some(newest) = repository.manifests(None).try_next().await? else { return Ok(()) };
    repository.content(Name::Manifest(newest)).await?;
    let mut needed = Needed::default();
    needed.add(repository, newest).await?;
    let changes =
        (needed.runs[&newest.run].1..newest.changes).map(|number| Name::Changes(newest.run, number));
    let names = needed
        .items
        .into_iter()
        .map(Name::Items)
        .chain(changes)
        .chain([Name::Catalog(newest.run, newest.contents)]);
    let check = async |name| {
        if repository.has(name).await? { Ok(()) } else { Err(BackupError::Missing(name.to_string())) }
    };
    stream::iter(names).map(check).buffer_unordered(LOOKUPS_MAX).try_collect().await
}

/// Returns the store's time, and the runs that are in progress.
async fn exclude_scans(
    leases: &Leases<'_>,
    meter: &Meter,
) -> Result<(BackupTime, BTreeSet<RunId>), BackupError> {
    loop {
        let (now, others) = leases.take(Purpose::Prune).await?;
        if others.iter().all(|lease| matches!(lease.purpose, Purpose::Ship(_))) {
            return Ok((now, others.iter().map(|lease| lease.run).collect()));
        }
        // A scan goes first, and of two prunes the one with the lower id.
        if others.iter().any(|lease| {
            lease.purpose == Purpose::Scan || (lease.purpose == Purpose::Prune && lease.run < leases.run)
        }) {
            leases.release(Purpose::Prune).await;
        }
        meter.begin("Waiting for a backup or another prune; one that was killed counts for two minutes", 0);
        sleep(3 * RETRY_PAUSE).await;
    }
}

/// Returns the manifests to delete, the oldest first, and what the others need.
async fn mark(
    repository: &Repository,
    cutoff: BackupTime,
    running: &BTreeSet<RunId>,
) -> Result<(Pruned, Vec<Name>, Needed), BackupError> {
    let mut pruned = Pruned::default();
    let mut old = Vec::new();
    let mut needed = Needed::default();
    // What a restore to the cutoff finds in the backups that were kept for it.
    let mut has_whole = false;
    let mut buckets = BTreeSet::new();
    // A run in progress builds on all since its last backup of every bucket.
    let mut manifests = repository.manifests(None);
    let mut building = running.clone();
    while let Some(manifest) = manifests.try_next().await? {
        let mut is_kept = manifest.time > cutoff || building.contains(&manifest.run);
        if manifest.time <= cutoff && !has_whole {
            let contents = repository.contents(manifest).await?;
            let known = buckets.len();
            buckets.extend(contents.buckets.into_keys());
            has_whole = contents.is_whole;
            is_kept |= has_whole || buckets.len() > known || needed.runs.contains_key(&manifest.run);
        }
        if is_kept {
            needed.old_manifests.extend((manifest.time <= cutoff).then_some(manifest));
            if needed.add(repository, manifest).await?.is_some_and(|contents| contents.is_whole) {
                building.remove(&manifest.run);
            }
            pruned.kept_backups += 1;
            pruned.oldest = Some(manifest.time);
        } else {
            old.push(Name::Manifest(manifest));
        }
    }
    // An interruption must leave no hole in a span.
    old.reverse();
    Ok((Pruned { deleted_backups: old.len() as u64, ..pruned }, old, needed))
}

impl Needed {
    /// Returns the contents, unless they were added before.
    async fn add(
        &mut self,
        repository: &Repository,
        manifest: Manifest,
    ) -> Result<Option<Contents>, BackupError> {
        if !self.contents.insert((manifest.run, manifest.contents)) {
            return Ok(None);
        }
        let contents: Contents = repository.contents(manifest).await?;
        let lowest = self.runs.entry(manifest.run).or_insert((u64::MAX, u64::MAX));
        *lowest = (lowest.0.min(manifest.contents), lowest.1.min(manifest.changes_of(&contents).start));
        for scan in contents.buckets.values() {
            if self.items.insert(scan.base) {
                let Base { chunks, lists } = repository.get(Name::Items(scan.base)).await?;
                self.items.extend(chunks.into_iter().chain(lists));
            }
        }
        Ok(Some(contents))
    }

    fn includes(&self, name: Name, cutoff: BackupTime, running: &BTreeSet<RunId>) -> bool {
        match name {
            Name::Items(id) => self.items.contains(&id),
            Name::Contents(run, number) | Name::Catalog(run, number) => {
                self.runs.get(&run).map_or(running.contains(&run), |lowest| number >= lowest.0)
            }
            Name::Changes(run, number) => {
                self.runs.get(&run).map_or(running.contains(&run), |lowest| number >= lowest.1)
            }
            Name::Receipt(manifest) => manifest.time > cutoff || self.old_manifests.contains(&manifest),
            Name::Repository | Name::Fork | Name::Manifest(_) => true,
        }
    }
}
