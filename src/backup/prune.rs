//! Deletes old backups, and then the objects that no remaining backup needs. An interrupted prune
//! can leave unneeded objects behind, but never a backup with a missing object.

use crate::error::BackupError;
use crate::limits::{DELETIONS_MAX, PRUNE_GAP, RETRY_BACKOFF};
use crate::meter::Meter;
use crate::record::BackupTime;
use crate::repository::lease::{Leases, Purpose};
use crate::repository::names::{Backup, Baseline, Contents, Manifest, Name, ObjectId, RunId};
use crate::repository::order::PointInTime;
use crate::repository::{Repository, intact};
use futures_util::future::LocalBoxFuture;
use futures_util::{StreamExt, TryStreamExt, stream};
use serde::Serialize;
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;
use tokio::time::sleep;
use troupe_base::ids::BucketId;

/// The policy that determines which backups a prune keeps.
#[derive(Clone, Copy, Debug)]
pub struct Retention {
    /// How far into the past a restore must remain possible.
    pub keep: Duration,
    /// The age at which backups are thinned out. For each UTC day that ended at least this long
    /// ago, only the backups that represent the start and the end of the day are kept. `None`
    /// disables thinning.
    pub thin: Option<Duration>,
}

/// A summary of what a prune has kept and deleted, or would keep and delete in a dry run.
#[derive(Clone, Debug, Default, Serialize)]
#[serde(rename_all = "camelCase")]
pub struct Pruned {
    pub kept_backups: u64,
    /// The time of the oldest backup that was kept.
    pub oldest: Option<BackupTime>,
    pub deleted_backups: u64,
    /// The total size of the deleted objects in bytes, not counting manifests.
    pub deleted_bytes: u64,
    /// Whether the repository is in an S3 bucket that keeps the old versions of deleted objects.
    /// The prune then only hides objects, and a lifecycle rule has to remove them.
    pub versioned: bool,
}

/// The repository objects that a prune must keep, because a remaining backup or a running backup
/// needs them.
#[derive(Default)]
struct Needed {
    items: BTreeSet<ObjectId>,
    /// The needed ranges of change objects. Maps the run, the bucket and the first object number of
    /// a range to its exclusive end.
    changes: BTreeMap<(RunId, BucketId, u64), u64>,
    contents: BTreeSet<(RunId, u64)>,
    /// The backup runs in progress, each with its newest backup of all buckets, if it has one.
    /// Objects with higher numbers than that backup references are kept too, because the run's next
    /// manifest will need them.
    running: BTreeMap<RunId, Option<Backup>>,
    /// The backups that are kept although they are not newer than the cutoff.
    old_manifests: BTreeSet<Manifest>,
}

/// Deletes the backups and objects that are not needed to restore to any time within `retention`.
/// The newest backup is always kept, however old it is. Waits for running scans to finish first. If
/// `is_dry_run` is set, only reports what would be deleted.
///
/// # Errors
/// Returns a [`BackupError`] on failure. Nothing is deleted if the prune cannot determine which
/// objects a remaining backup needs, or if an object of the newest backup is missing.
pub fn prune<'a>(
    repository: &'a Repository,
    retention: Retention,
    is_dry_run: bool,
    meter: &'a Meter,
) -> LocalBoxFuture<'a, Result<Pruned, BackupError>> {
    Box::pin(async move {
        let leases = &Leases::new(repository);
        let work = async {
            // List the runs before taking the lease. A run that starts later stores changes while
            // it waits for this prune, so its directory must not be touched.
            let runs = repository.folders("runs").await?;
            let (now, running) = exclude_scans(leases, meter).await?;

            meter.begin("Finding what is needed", 0);
            // Use the earlier of the two clocks, so that a single clock that is ahead cannot make
            // all backups look old.
            let now = now.min(BackupTime::now());
            let cutoff = find_cutoff(repository, now, retention.keep).await?;
            let thin_day = match retention.thin {
                Some(thin) => find_cutoff(repository, now, thin).await?.time.day(),
                None => 0,
            };
            let (mut pruned, old, needed) = mark(repository, cutoff, thin_day, running).await?;

            let mut commit_markers = Vec::new();
            let mut unneeded = Vec::new();
            let mut objects = stream::iter(runs)
                .flat_map(|run| repository.objects(&format!("runs/{run}")))
                .chain(repository.objects("items"))
                .chain(repository.objects("committed"));
            while let Some((name, bytes)) = objects.try_next().await? {
                let is_old = |manifest| old.binary_search(&Name::Manifest(manifest)).is_ok();
                let is_of_old = matches!(name, Name::CommitMarker(of) if is_old(of));
                if is_of_old || !needed.includes(name, cutoff) {
                    pruned.deleted_bytes += bytes;
                    if let Name::CommitMarker(_) = name {
                        commit_markers.push(name);
                    } else {
                        unneeded.push(name);
                    }
                }
            }

            // If an object of the newest backup is missing, an older backup may be the last one
            // that can be restored, so delete nothing.
            if let Some(newest) = repository.manifests().try_next().await? {
                repository.check_complete(newest).await?;
            }

            // Delete in this order, so that an interruption leaves no commit marker without its
            // manifest, and no manifest without its objects.
            let steps = [commit_markers, old, unneeded];
            meter.begin(
                "Deleting objects",
                steps.iter().map(|names| names.len() as u64).sum(),
            );
            if is_dry_run {
                return Ok(pruned);
            }
            for names in steps.iter().flat_map(|names| names.chunks(DELETIONS_MAX)) {
                leases.check()?;
                repository.delete(names).await?;
                meter.advance(names.len() as u64);
            }
            Ok(pruned)
        };
        let pruned = leases.keep_during(work).await?;
        let versioned = leases.is_storage_versioned().await?;
        Ok(Pruned {
            versioned,
            ..pruned
        })
    })
}

/// Takes the prune lease, and waits until no scan and no other prune holds a lease. Returns the
/// current time by the repository's clock, and the continuous backup runs that are in progress.
async fn exclude_scans(
    leases: &Leases<'_>,
    meter: &Meter,
) -> Result<(BackupTime, BTreeSet<RunId>), BackupError> {
    loop {
        let (now, others) = leases.take(Purpose::Prune).await?;
        let only_shippers = others
            .iter()
            .all(|lease| matches!(lease.purpose, Purpose::Ship(_)));
        if only_shippers {
            return Ok((now, others.iter().map(|lease| lease.run).collect()));
        }

        // A scan has priority over a prune. Of two prunes, the prune with the lower run id has
        // priority.
        let must_yield = others.iter().any(|lease| {
            lease.purpose == Purpose::Scan
                || (lease.purpose == Purpose::Prune && lease.run < leases.run)
        });
        if must_yield {
            leases.release(Purpose::Prune).await;
        }
        meter.begin(
            "Waiting for a backup or another prune; the lease of a killed process expires after \
             three minutes",
            0,
        );
        sleep(3 * RETRY_BACKOFF).await;
    }
}

/// Returns the prune's cutoff, which is normally `keep` before `now`. Only backups that the cutoff
/// covers count as old.
///
/// If no backup was made for more than `PRUNE_GAP` before that time, the clock may have jumped
/// ahead, and the cutoff is instead `keep` before the last backup that precedes the gap.
async fn find_cutoff(
    repository: &Repository,
    now: BackupTime,
    keep: Duration,
) -> Result<PointInTime, BackupError> {
    let mut time = now.minus(keep);
    let mut matches = repository.matches(time).await?;

    // A clock that has jumped a year ahead looks like a year without backups.
    if let Some(last) = matches.first()
        && time.since(last.time) > PRUNE_GAP
    {
        time = last.time.minus(keep);
        matches = repository.matches(time).await?;
    }
    Ok(PointInTime::among(&matches, time))
}

/// Decides which backups to keep. Days before `thin_day` are thinned out. Returns the statistics,
/// the manifests to delete (oldest first), and the objects that the remaining backups need.
async fn mark(
    repository: &Repository,
    cutoff: PointInTime,
    thin_day: u64,
    running: BTreeSet<RunId>,
) -> Result<(Pruned, Vec<Name>, Needed), BackupError> {
    let mut pruned = Pruned::default();
    let mut old = Vec::new();
    let mut needed = Needed {
        running: running.into_iter().map(|run| (run, None)).collect(),
        ..Needed::default()
    };
    // Track the buckets in the backups that have been kept so far for a restore to the cutoff time.
    let mut has_whole = false;
    let mut buckets = BTreeSet::new();
    let mut kept_runs = BTreeSet::new();

    let manifests: Vec<Manifest> = repository.manifests().try_collect().await?;
    let mut next_day: &[Manifest] = &[];
    for of_day in manifests.chunk_by(|a, b| (a.generation, a.day()) == (b.generation, b.day())) {
        let has_newest = next_day.is_empty();
        let is_thinned = !has_whole && !has_newest && of_day[0].day() < thin_day;
        let daily = if is_thinned {
            daily_backups(repository, of_day, next_day).await?
        } else {
            BTreeSet::new()
        };
        next_day = of_day;

        for &manifest in of_day {
            let is_wanted = daily.is_empty() || daily.contains(&manifest);
            // A run in progress depends on its last backup of all buckets, and on all of its later
            // backups.
            let is_built_on = needed
                .running
                .get(&manifest.run)
                .is_some_and(Option::is_none);
            let mut is_kept = is_built_on || (is_wanted && !cutoff.covers(manifest));
            // A restore to the cutoff takes each bucket from the newest backup that contains it, so
            // keep older backups until one contains all buckets.
            if is_wanted && cutoff.covers(manifest) && !has_whole {
                let contents = repository.contents(manifest).await?;
                let known = buckets.len();
                buckets.extend(contents.buckets.into_keys());
                has_whole = contents.is_whole;
                is_kept |= has_whole || buckets.len() > known || kept_runs.contains(&manifest.run);
            }

            if is_kept {
                needed
                    .old_manifests
                    .extend(cutoff.covers(manifest).then_some(manifest));
                needed.add(repository, manifest).await?;
                kept_runs.insert(manifest.run);
                pruned.kept_backups += 1;
                pruned.oldest = Some(manifest.time);
            } else {
                old.push(Name::Manifest(manifest));
            }
        }
    }

    old.reverse();
    Ok((
        Pruned {
            deleted_backups: old.len() as u64,
            ..pruned
        },
        old,
        needed,
    ))
}

/// Selects the backups to keep when the day with the manifests `of_day` is thinned out. An empty
/// result means that all of them must be kept. `of_day` and `next_day` are sorted newest first.
///
/// Selects the first continuous backup of all buckets after the day's scans, and the day's last
/// backup of all buckets. The last backup needs all changes of the day, so it is dropped if there
/// is such a first backup and its run continues on the next day. The first backup after the next
/// day's scans then represents the end of the day.
async fn daily_backups(
    repository: &Repository,
    of_day: &[Manifest],
    next_day: &[Manifest],
) -> Result<BTreeSet<Manifest>, BackupError> {
    let is_scanned = |contents: &Contents| {
        let scans = || contents.buckets.values();
        let is_of_day = scans().all(|scan| scan.day == of_day[0].day());
        contents.shipper.is_some() && is_of_day && scans().any(|scan| scan.items > 0)
    };
    let first = find_whole(repository, of_day.iter().rev(), is_scanned).await?;
    let last = find_whole(repository, of_day.iter(), |_| true).await?;
    let last =
        last.filter(|last| first.is_none() || next_day.iter().all(|next| next.run != last.run));
    let daily: BTreeSet<Manifest> = first.into_iter().chain(last).collect();
    for &manifest in daily.iter().filter(|_| daily.len() < of_day.len()) {
        if intact(repository.check_complete(manifest).await)?.is_none() {
            return Ok(BTreeSet::new());
        }
    }
    Ok(daily)
}

/// Returns the first of `manifests` whose backup contains all buckets and whose contents satisfy
/// `fits`.
async fn find_whole(
    repository: &Repository,
    manifests: impl Iterator<Item = &Manifest>,
    fits: impl Fn(&Contents) -> bool,
) -> Result<Option<Manifest>, BackupError> {
    let mut seen = BTreeSet::new();
    for &manifest in manifests.filter(|manifest| seen.insert((manifest.run, manifest.contents))) {
        let contents = repository.contents(manifest).await?;
        if contents.is_whole && fits(&contents) {
            return Ok(Some(manifest));
        }
    }
    Ok(None)
}

impl Needed {
    /// Marks the objects that the backup `manifest` references as needed.
    ///
    /// Backups must be added newest first. Among backups that share a contents object, the newest
    /// references all objects that the older backups do, so those are skipped.
    async fn add(
        &mut self,
        repository: &Repository,
        manifest: Manifest,
    ) -> Result<(), BackupError> {
        if !self.contents.insert((manifest.run, manifest.contents)) {
            return Ok(());
        }

        let backup = repository.backup(manifest).await?;
        for bucket in backup.buckets() {
            for (run, numbers) in bucket.ranges() {
                let end = self
                    .changes
                    .entry((run, bucket.id, numbers.start))
                    .or_default();
                *end = numbers.end.max(*end);
            }
            if self.items.insert(bucket.scan.baseline) {
                let Baseline { chunks, others } =
                    repository.get(Name::Items(bucket.scan.baseline)).await?;
                self.items.extend(chunks.into_iter().chain(others));
            }
        }

        if backup.contents.is_whole
            && let Some(newest) = self.running.get_mut(&manifest.run)
        {
            newest.get_or_insert(backup);
        }
        Ok(())
    }

    fn includes(&self, name: Name, cutoff: PointInTime) -> bool {
        let is_ahead = |run, number, next: &dyn Fn(&Backup) -> u64| {
            self.running
                .get(&run)
                .is_some_and(|newest| number >= newest.as_ref().map_or(0, next))
        };

        match name {
            Name::Items(id) => self.items.contains(&id),
            Name::Contents(run, number) | Name::Catalog(run, number) => {
                self.contents.contains(&(run, number))
                    || is_ahead(run, number, &|newest| newest.manifest.contents)
            }
            Name::Changes(run, bucket, number) => {
                let next = |newest: &Backup| {
                    newest
                        .bucket(bucket)
                        .map_or(newest.manifest.changes, |bucket| bucket.followed.changes)
                };
                self.changes
                    .range((run, bucket, 0)..=(run, bucket, number))
                    .any(|(_, end)| number < *end)
                    || is_ahead(run, number, &next)
            }
            Name::CommitMarker(manifest) => {
                !cutoff.covers(manifest) || self.old_manifests.contains(&manifest)
            }
            Name::Repository | Name::Fork | Name::Manifest(_) => true,
        }
    }
}
