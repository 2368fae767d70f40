//! Defines the order of backups, and maps a wall-clock time to a position in that order.
//!
//! A backup *follows* the newest backup that its run had seen when it began to read the last
//! changes. If the clock is not past the time of that predecessor, the new backup starts the next
//! *generation*. Backups are ordered by generation first, so a wrong clock can give a backup a
//! wrong time, but not a wrong position.

use super::Repository;
use super::names::{Manifest, Name};
use crate::error::BackupError;
use crate::record::BackupTime;
use futures_util::stream::LocalBoxStream;
use futures_util::{StreamExt, TryStreamExt, stream};
use std::collections::BTreeSet;
use std::time::Duration;

type ManifestStream<'r> = LocalBoxStream<'r, Result<Manifest, BackupError>>;

/// A position in the order of backups: a wall-clock time within one generation. A new generation
/// starts whenever a backup finds that the clock has moved backwards.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub(crate) struct PointInTime {
    pub(crate) generation: u64,
    pub(crate) time: BackupTime,
}

impl PointInTime {
    /// A position after all backups.
    pub(crate) const END: PointInTime = PointInTime::end_of(u64::MAX);

    /// Returns the position of `time` in the generation of the first (nearest) backup in `matches`,
    /// which come from [`Repository::matches`]. If `matches` is empty, the position is before all
    /// backups.
    pub(crate) fn among(matches: &[Manifest], time: BackupTime) -> PointInTime {
        let generation = matches.first().map_or(0, |best| best.generation);
        PointInTime { generation, time }
    }

    /// Returns whether the backup `manifest` is at or before this position, in terms of both its
    /// generation and its time.
    pub(crate) fn covers(self, manifest: Manifest) -> bool {
        manifest.generation <= self.generation && manifest.time <= self.time
    }

    const fn end_of(generation: u64) -> PointInTime {
        PointInTime {
            generation,
            time: BackupTime(u64::MAX),
        }
    }
}

impl Manifest {
    pub(crate) fn point(self) -> PointInTime {
        PointInTime {
            generation: self.generation,
            time: self.time,
        }
    }

    /// Orders this backup after `earlier`, a backup that was complete before this backup began.
    ///
    /// If the clock has advanced past `earlier`, this backup gets the same generation and a later
    /// `complete_until`. Otherwise it starts the next generation.
    pub(crate) fn follow(&mut self, earlier: Manifest) -> Result<(), BackupError> {
        // Two runs can get the cluster time from different nodes, whose lower and upper bounds
        // overlap. So compare with another run's lower bound.
        let passed = if earlier.run == self.run {
            earlier.time
        } else {
            earlier.complete_until
        };
        if self.time > passed {
            self.generation = earlier.generation;
            // This backup contains everything that the earlier backup contains, even if its node's
            // clock is slightly behind.
            let just_after = earlier.complete_until.plus(Duration::from_millis(1));
            self.complete_until = self.complete_until.max(just_after);
        } else {
            // The generation can overflow only if the manifest's name is forged.
            let forged = || BackupError::Damaged(Name::Manifest(earlier).to_string());
            self.generation = earlier.generation.checked_add(1).ok_or_else(forged)?;
        }
        Ok(())
    }
}

impl Repository {
    /// Streams the manifests of all backups, newest first. Lists the repository lazily, one hour's
    /// directory at a time.
    pub(crate) fn manifests(&self) -> ManifestStream<'_> {
        self.named_in(&["manifests"], PointInTime::END)
    }

    /// Streams the backups at or before `until`, newest first. If `until` is exactly the time of a
    /// backup, that backup comes first.
    ///
    /// Includes backups whose manifest is lost but whose commit marker remains, because a restore
    /// must not skip them silently.
    pub(crate) fn written_manifests(&self, until: PointInTime) -> ManifestStream<'_> {
        self.named_in(&["manifests", "committed"], until)
    }

    /// Returns the newest backup at or before `until`, even if only its commit marker remains. See
    /// [`Repository::written_manifests`].
    pub(crate) async fn newest(&self, until: PointInTime) -> Result<Option<Manifest>, BackupError> {
        self.written_manifests(until).try_next().await
    }

    /// Returns the backups that were the newest when the clock passed `time`, with the backup
    /// nearest to `time` first. There can be one per generation, because a clock that moved
    /// backwards can pass the same time again.
    pub(crate) async fn matches(&self, time: BackupTime) -> Result<Vec<Manifest>, BackupError> {
        let mut matches = Vec::new();
        let mut next = Some(u64::MAX);
        while let Some(at_most) = next
            && let Some(last) = self.newest(PointInTime::end_of(at_most)).await?
        {
            let generation = last.generation;
            next = generation.checked_sub(1);

            // In this generation, the clock moved backwards before it reached `time`.
            let is_superseded = last.time < time && !matches.is_empty();
            let found = self.newest(PointInTime { generation, time }).await?;
            matches.extend(
                found
                    .filter(|found| found.generation == generation)
                    .filter(|found| found.time == time || !is_superseded),
            );
        }
        matches.sort_by_key(|found| time.since(found.time));
        Ok(matches)
    }

    fn named_in(&self, folders: &'static [&'static str], until: PointInTime) -> ManifestStream<'_> {
        let start = async move {
            let mut hours = BTreeSet::new();
            for folder in folders {
                let names = self.folders(folder).await?;
                hours.extend(names.iter().filter_map(|name| {
                    let (generation, hour) = name.split_once('-')?;
                    Some((generation.parse::<u64>().ok()?, hour.to_owned()))
                }));
            }

            let last_hour = until.time.hour();
            hours
                .retain(|(generation, hour)| *generation <= until.generation && *hour <= last_hour);
            Ok::<_, BackupError>(ManifestListing {
                repository: self,
                folders,
                until,
                hours,
                listed: BTreeSet::new(),
            })
        };

        stream::once(start)
            .map_ok(|listing| stream::try_unfold(listing, ManifestListing::take_newest))
            .try_flatten()
            .boxed_local()
    }
}

struct ManifestListing<'r> {
    repository: &'r Repository,
    folders: &'static [&'static str],
    until: PointInTime,
    /// The directories that have not been listed yet, identified by generation and hour.
    hours: BTreeSet<(u64, String)>,
    /// The backups that have been listed but not returned yet. The flag is set if a backup's time
    /// is exactly `until`, so that this backup sorts last and is returned first.
    listed: BTreeSet<(bool, Manifest)>,
}

impl ManifestListing<'_> {
    async fn take_newest(mut self) -> Result<Option<(Manifest, Self)>, BackupError> {
        while self.may_lack_newest()
            && let Some((generation, hour)) = self.hours.pop_last()
        {
            for folder in self.folders {
                let mut names = self
                    .repository
                    .objects(&format!("{folder}/{generation}-{hour}"));
                while let Some((name, _)) = names.try_next().await? {
                    if let Name::Manifest(manifest) | Name::CommitMarker(manifest) = name
                        && self.until.covers(manifest)
                    {
                        self.listed
                            .insert((manifest.point() == self.until, manifest));
                    }
                }
            }
        }
        Ok(self.listed.pop_last().map(|(_, newest)| (newest, self)))
    }

    /// Returns whether a directory that has not been listed yet could contain a backup newer than
    /// all listed backups. A directory for an hour before a backup's `complete_until` cannot
    /// contain a newer backup.
    fn may_lack_newest(&self) -> bool {
        self.listed.last().is_none_or(|(_, newest)| {
            self.hours.last() >= Some(&(newest.generation, newest.complete_until.hour()))
        })
    }
}
