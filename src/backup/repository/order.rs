//! The order of backups, and the place of a time in it.
//!
//! A backup *follows* the newest one that its run had seen when it began to read the last changes.
//! If the clock is not past that one, it begins the next *generation*. Backups are ordered by their
//! generation first, so a wrong clock can mislabel a backup but cannot misplace it.

use super::Repository;
use super::names::{Manifest, Name};
use crate::error::BackupError;
use crate::record::BackupTime;
use futures_util::stream::LocalBoxStream;
use futures_util::{StreamExt, TryStreamExt, stream};
use std::collections::BTreeSet;
use std::time::Duration;

type ManifestStream<'r> = LocalBoxStream<'r, Result<Manifest, BackupError>>;

/// A time, by the clock of one generation.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub(crate) struct PointInTime {
    pub(crate) generation: u64,
    pub(crate) time: BackupTime,
}

impl PointInTime {
    /// After all backups.
    pub(crate) const END: PointInTime = PointInTime::end_of(u64::MAX);

    /// `time` in the generation of the best of its [matches](Repository::matches). Without any, it
    /// is before all backups.
    pub(crate) fn among(matches: &[Manifest], time: BackupTime) -> PointInTime {
        let generation = matches.first().map_or(0, |best| best.generation);
        PointInTime { generation, time }
    }

    /// Whether a backup had ended by then, both by its place and by its time.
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

    /// Places this backup after one that was complete before it began.
    pub(crate) fn follow(&mut self, earlier: Manifest) -> Result<(), BackupError> {
        // Two runs may ask different nodes, whose bounds of the cluster's time overlap.
        let passed = if earlier.run == self.run {
            earlier.time
        } else {
            earlier.complete_until
        };
        if self.time > passed {
            self.generation = earlier.generation;
            // It holds all that the earlier one holds, even if its node's clock is a little behind.
            let just_after = earlier.complete_until.plus(Duration::from_millis(1));
            self.complete_until = self.complete_until.max(just_after);
        } else {
            // Only a forged name has the last generation.
            let forged = || BackupError::Damaged(Name::Manifest(earlier).to_string());
            self.generation = earlier.generation.checked_add(1).ok_or_else(forged)?;
        }
        Ok(())
    }
}

impl Repository {
    /// All backups, the newest first. It lists one hour at a time.
    pub(crate) fn manifests(&self) -> ManifestStream<'_> {
        self.named_in(&["manifests"], PointInTime::END)
    }

    /// The backups that `until` covers, the newest first, with those of which only the commit
    /// marker is left: a restore must not pass over them silently. A time that is exactly that of a
    /// backup names it, so that one leads.
    pub(crate) fn written_manifests(&self, until: PointInTime) -> ManifestStream<'_> {
        self.named_in(&["manifests", "committed"], until)
    }

    /// The first of [`Repository::written_manifests`].
    pub(crate) async fn newest(&self, until: PointInTime) -> Result<Option<Manifest>, BackupError> {
        self.written_manifests(until).try_next().await
    }

    /// The backups that were the newest when the clock passed `time`, the nearest to it first. A
    /// clock that was set back may have passed it once in each generation.
    pub(crate) async fn matches(&self, time: BackupTime) -> Result<Vec<Manifest>, BackupError> {
        let mut matches = Vec::new();
        let mut next = Some(u64::MAX);
        while let Some(at_most) = next
            && let Some(last) = self.newest(PointInTime::end_of(at_most)).await?
        {
            let generation = last.generation;
            next = generation.checked_sub(1);

            // Its clock was set back before it reached the time.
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
    /// The generations and hours that are not listed yet.
    hours: BTreeSet<(u64, String)>,
    /// The backups that are not taken yet. The flag is set if `until` names one exactly, which
    /// sorts it last.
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

    /// No hour before that of a backup's `complete_until` can have a newer one.
    fn may_lack_newest(&self) -> bool {
        self.listed.last().is_none_or(|(_, newest)| {
            self.hours.last() >= Some(&(newest.generation, newest.complete_until.hour()))
        })
    }
}
