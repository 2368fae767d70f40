//! Random steps on real engines, against the plain model of [`state`]: writes, changes of keys and
//! permissions, single and continuous backups, changes of the backup key, copies of the cluster,
//! prunes, and restores with every option.
//!
//! * Each point that is listed restores to what the cluster had.
//! * After a restore, the whole cluster equals the model. So nothing outside the selection has
//!   changed, and no right has got wider.
//! * A command is refused exactly when the model says so, and has then changed nothing.
//!
//! [`super::races`] has the commands that run at once, under faults.

mod site;
mod state;

use super::world::{private_keys, slow};
use crate::capture::BackupRun;
use crate::catalog::Catalog;
use crate::cluster::request::Request;
use crate::history;
use crate::repository::lease::{Leases, Purpose};
use crate::repository::names::{Manifest, Name, RunId};
use crate::{
    BackupError, BackupOptions, BackupRequest, BackupTime, Cluster, ClusterAccess, Meter,
    PartitionFilter, Recipient, Repository, Restore, RestoreCounts, RestoreMode, RestoreOptions,
    RestoreReport, RestoreTime, Retention,
};
use age::secrecy::ExposeSecret;
use futures_util::TryStreamExt;
use futures_util::future::LocalBoxFuture;
use object_store::ObjectStore;
use object_store::memory::InMemory;
use site::{HOUR_MS, NAMES, PARTITIONS, Site};
use state::{Outcome, Point, Restoration, choose};
use std::cell::RefCell;
use std::collections::{BTreeMap, BTreeSet};
use std::ops::ControlFlow;
use std::sync::Arc;
use std::thread::JoinHandle;
use std::time::Duration;
use tokio::time::sleep;
use troupe_base::clock::{WallMs, simulate_clocks};
use troupe_base::ids::PartitionKey;
use troupe_test_engines::with_paused_time;
use troupe_test_kit::effort::tried;

const STEPS: usize = 70;

/// Seeds that run at the same time.
const THREADS: usize = 6;

/// The test fails unless each of these has happened.
const EFFECTS: [&str; 23] = [
    "a single backup",
    "a continuous backup",
    "a backup of some buckets",
    "the key changes",
    "a copy of this cluster writes",
    "holds the backups of another cluster",
    "encrypted to another key",
    "a prune deletes",
    "a day is thinned",
    "an item is added",
    "an item is changed",
    "an item is deleted",
    "an item is kept",
    "a restore of everything",
    "a bucket returns",
    "a restore is interrupted",
    "access is revived",
    "a right stays revoked",
    "a right stays denied",
    "a key is created",
    "a key stays deleted",
    "a key gets an earlier expiry",
    "a history is adopted",
];

struct Story {
    /// The cluster that is backed up, and another one.
    sites: [Site; 2],
    store: Arc<InMemory>,
    /// The backup keys so far, with their private keys. The last one is in use.
    keys: Vec<(Recipient, String)>,
    /// The oldest first.
    points: Vec<Point>,
    /// The notes of a copy of the cluster, and when it was made.
    copy: (BTreeMap<RunId, u64>, BackupTime),
    is_forked: bool,
    effects: BTreeSet<&'static str>,
}

#[test]
fn each_point_restores_what_the_model_had_and_nothing_else_changes() {
    let seeds =
        std::env::var("TROUPE_TEST_BACKUP_SEEDS").map_or(tried(36, 6), |it| it.parse().unwrap());
    let mut effects = BTreeSet::new();
    for batch in Vec::from_iter(0..seeds).chunks(THREADS) {
        // A failure names its thread, and so its seed.
        let start = |&seed: &u64| {
            let thread = std::thread::Builder::new().name(format!("seed {seed}"));
            let story = move || with_paused_time(Box::pin(run(seed)));
            thread.stack_size(16 << 20).spawn(story).unwrap()
        };
        let threads: Vec<_> = batch.iter().map(start).collect();
        let ends: Vec<_> = threads.into_iter().map(JoinHandle::join).collect();
        effects.extend(ends.into_iter().flat_map(Result::unwrap));
    }
    let lacking: Vec<_> = EFFECTS.iter().filter(|it| !effects.contains(*it)).collect();
    assert!(lacking.is_empty(), "never happened: {lacking:?}");
}

async fn run(seed: u64) -> BTreeSet<&'static str> {
    // Steps take seconds and the clock jumps by hours, so no step spans a midnight.
    simulate_clocks(WallMs(300_000 * HOUR_MS));
    let mut story = Story {
        sites: [Site::start(seed).await, Site::start(!seed).await],
        store: Arc::default(),
        keys: Vec::new(),
        points: Vec::new(),
        copy: (BTreeMap::new(), BackupTime(0)),
        is_forked: false,
        effects: BTreeSet::new(),
    };
    story.sites[0].populate().await;

    for _ in 0..STEPS {
        let site = &story.sites[0];
        match site.below(20) {
            _ if story.points.is_empty() => story.back_up().await,
            0..5 => story.back_up().await,
            5..7 => story.prune().await,
            7 => story.sites[1].change().await,
            8 if site.one_in(2) => story.copy = (site.notes.borrow().clone(), BackupTime::now()),
            8 => story.sites[1] = Site::start(site.below(usize::MAX) as u64).await,
            9 | 10 => {
                // A prune takes a longer gap for a wrong clock.
                let now = BackupTime::now();
                if now.0 - story.points.last().unwrap().time.0 < 72 * HOUR_MS {
                    simulate_clocks(WallMs(now.0 + site.pick(&[3, 13, 24]) * HOUR_MS));
                }
            }
            _ => story.restore().await,
        }
        sleep(Duration::from_millis(400)).await;
        if story.sites[0].one_in(2) {
            story.sites[0].change().await;
        }
    }

    for point in &story.points {
        story.check_point(point).await;
    }
    story.effects
}

impl Story {
    async fn back_up(&mut self) {
        let dice = &self.sites[0];
        let is_stranger = !self.points.is_empty() && dice.one_in(10);
        let is_stale = self.points.last().is_some_and(|it| it.time > self.copy.1);
        let is_copy = is_stale && !is_stranger && dice.one_in(5);
        let site = &self.sites[usize::from(is_stranger)];
        let is_continuous = dice.one_in(2);

        let new_key = dice.one_in(if is_copy { 2 } else { 5 }).then(new_key);
        let key = new_key
            .as_ref()
            .or(self.keys.last().filter(|_| !dice.one_in(12)));
        let recipient = key.map(|(recipient, _)| recipient.clone());
        let state = site.state(BackupTime::now()).await;
        let mut chosen: BTreeSet<_> = state.buckets.keys().copied().collect();
        let is_partial = !is_continuous && dice.one_in(2);
        chosen.retain(|_| is_partial && dice.one_in(2));
        let options = BackupOptions {
            buckets: chosen.iter().map(ToString::to_string).collect(),
            has_plain_secrets: dice.one_in(2),
            is_repository_new: dice.one_in(4),
            is_key_new: !is_continuous && !dice.one_in(3),
        };
        let refusal = if is_stranger {
            Some("holds the backups of another cluster")
        } else if is_copy {
            Some("a copy of this cluster writes")
        } else if recipient.is_none() && !self.keys.is_empty() {
            Some("this one would not be")
        } else if new_key.is_some() && !self.keys.is_empty() && !options.is_key_new {
            Some("encrypted to another key")
        } else {
            None
        };

        let before = (self.objects().await, site.notes.borrow().clone());
        let has_secrets = recipient.is_some() || options.has_plain_secrets;
        let repository = slow(&self.store, None, recipient);
        let is_busy = refusal.is_none() && chosen.is_empty();
        site.busy_rounds
            .set(if is_busy { dice.pick(&[0, 3, 6]) } else { 0 });
        site.notes_of_copy
            .replace(is_copy.then(|| self.copy.0.clone()));
        site.states.replace(Some(BTreeMap::new()));
        let outcome = match is_continuous {
            true => self.ship(site, &repository, &options).await,
            false => crate::create(Cluster(site), &repository, &options, &Meter::default())
                .await
                .map(drop),
        };
        site.notes_of_copy.take();
        site.busy_rounds.take();
        let states = site.states.take().unwrap();

        if let Some(refusal) = refusal {
            let error = outcome.unwrap_err();
            assert!(error.to_string().contains(refusal), "{refusal}: {error}");
            assert!(
                (self.objects().await, site.notes.borrow().clone()) == before,
                "{error}"
            );
            self.is_forked |= matches!(error, BackupError::Diverged(_));
            self.effects.insert(refusal);
            return;
        }
        outcome.unwrap();

        self.effects.insert(if is_continuous {
            "a continuous backup"
        } else {
            "a single backup"
        });
        self.effects
            .extend(chosen.first().map(|_| "a backup of some buckets"));
        if let Some(key) = new_key {
            self.effects
                .extend(self.keys.first().map(|_| "the key changes"));
            self.keys.push(key);
        }

        let known = self.points.last().map(|point| point.time);
        let listed = self.manifests().await;
        self.points
            .retain(|point| listed.iter().any(|it| it.time == point.time));
        assert!(listed.last().map(|it| it.time) > known);
        for manifest in listed.into_iter().filter(|it| Some(it.time) > known) {
            let state = states[&manifest.time].clone();
            let contents = repository.contents(manifest).await.unwrap();
            let held: BTreeSet<_> = contents.buckets.into_keys().collect();
            let is_whole = chosen.is_empty() && held.iter().eq(state.buckets.keys());
            assert!(is_whole || held == chosen || is_continuous);
            assert_eq!(contents.is_whole, is_whole);

            let point = Point {
                time: manifest.time,
                run: manifest.run.0,
                state,
                held,
                is_whole,
                is_continuous,
                has_secrets,
                has_history: has_secrets && chosen.is_empty(),
                key: self.keys.len().checked_sub(1),
            };
            self.check_secrecy(&point, manifest).await;
            self.points.push(point);
        }

        let point = self.points.last().unwrap();
        let span = self.reader(None).spans().await.unwrap().pop().unwrap();
        assert_eq!(
            (span.to, span.buckets),
            (point.time, Some(point.held.len()))
        );
        assert_eq!(
            [span.whole, span.encrypted, span.secrets],
            [point.is_whole, point.key.is_some(), has_secrets]
        );
        self.check_point(point).await;
    }

    /// A continuous backup for some rounds, at times beside a prune.
    async fn ship(
        &self,
        site: &Site,
        repository: &Repository,
        options: &BackupOptions,
    ) -> Result<(), BackupError> {
        let shipper = Some(site.service.node);
        history::claim(
            Cluster(site),
            site.id,
            repository,
            shipper,
            options.rights(),
        )
        .await?;
        let leases = &Leases::new(repository);
        leases.take(Purpose::Ship(site.service.node)).await?;
        let run = BackupRun {
            cluster: Cluster(site),
            id: site.id,
            leases,
            options,
            meter: &Meter::default(),
            interval: Duration::from_secs(1),
            shipper,
        };
        let on_backup = &mut |backup| match site.busy_rounds.get() {
            0 => ControlFlow::Break(backup),
            _ => ControlFlow::Continue(()),
        };

        let prune = async {
            if site.one_in(6) {
                sleep(Duration::from_millis(site.below(4000) as u64)).await;
                let retention = Retention {
                    keep: Duration::ZERO,
                    thin: None,
                };
                crate::prune(&self.reader(None), retention, false, &Meter::default())
                    .await
                    .unwrap();
            }
        };
        tokio::join!(leases.keep_during(run.capture(on_backup)), prune)
            .0
            .map(drop)
    }

    /// A backup holds no secret that it does not need, and hides all that its key should hide.
    async fn check_secrecy(&self, point: &Point, manifest: Manifest) {
        let name = Name::Catalog(manifest.run, manifest.contents);
        let catalog: Catalog = self.reader(point.key).get(name).await.unwrap();
        assert_eq!(catalog.marker_keys.is_some(), point.has_history);
        assert_eq!(catalog.keys.len(), point.state.keys.len());
        for key in &catalog.keys {
            let mut held = point.held.iter().map(|id| &point.state.buckets[id]);
            let is_needed = point.is_whole || held.any(|bucket| bucket.refers_to(&key.id));
            assert_eq!(key.secret.is_some(), point.has_secrets && is_needed);
        }

        let stranger = self.reader(None);
        let backup = stranger.backup(manifest).await.unwrap();
        let changes = backup
            .buckets()
            .filter_map(|bucket| bucket.changes().last());
        for name in changes.chain([name]) {
            let is_hidden = matches!(stranger.content(name).await, Err(BackupError::NoIdentity));
            assert_eq!(is_hidden, point.key.is_some(), "{name}");
        }
    }

    /// Compares a backup with its cluster's state, with nothing but its own key.
    async fn check_point(&self, point: &Point) {
        let site = &self.sites[0];
        let repository = self.reader(point.key);
        for id in &point.held {
            let options = RestoreOptions {
                bucket: Some(id.to_string()),
                partitions: PartitionFilter::All,
                into: "check".parse().ok(),
                at: Some(RestoreTime::At(point.time)),
                mode: RestoreMode::Missing,
                revives_access: false,
            };
            let sink = Sink(site, RefCell::default());
            let meter = Meter::default();
            let plan = Restore::plan(Cluster(&sink), &repository, &options, &meter).await;
            assert_eq!(plan.unwrap().report().time, point.time);
            let expected = point.state.buckets[id].items.clone();
            assert_eq!(state::unexpired(sink.1.take()), state::unexpired(expected));
        }
    }

    async fn prune(&mut self) {
        let dice = &self.sites[0];
        // A past day with several backups is rare, so it is mostly thinned and not deleted.
        let days = self.points.chunk_by(|a, b| a.time.day() == b.time.day());
        let must_thin = days.rev().skip(1).any(|day| day.len() > 1) && !dice.one_in(4);

        let cutoff = BackupTime(self.points[dice.below(self.points.len())].time.0 + 20);
        let cutoff = if dice.one_in(2) || must_thin {
            BackupTime(self.points[0].time.0 - 1000)
        } else {
            cutoff
        };
        // The prune reads the clock a little later.
        if self
            .points
            .iter()
            .any(|it| (cutoff.0..cutoff.0 + 100).contains(&it.time.0))
        {
            return;
        }
        let thin = (!dice.one_in(3) || must_thin)
            .then(|| Duration::from_millis(dice.pick(&[1, 24 * HOUR_MS])));
        let thin_day = thin.map_or(0, |thin| BackupTime::now().minus(thin).day());

        let repository = self.reader(None);
        let meter = Meter::default();
        let prune = async |is_dry_run| {
            let keep = BackupTime::now().since(cutoff);
            crate::prune(&repository, Retention { keep, thin }, is_dry_run, &meter)
                .await
                .unwrap()
        };
        let before = self.objects().await;
        let announced = prune(true).await;
        assert!(self.objects().await == before);
        let pruned = prune(false).await;
        assert_eq!(format!("{announced:?}"), format!("{pruned:?}"));

        let listed = self.manifests().await;
        let left: Vec<BackupTime> = listed.iter().map(|it| it.time).collect();
        assert_eq!(left, self.kept(cutoff, thin_day, &left));
        assert_eq!(
            pruned.deleted_backups as usize,
            self.points.len() - left.len()
        );
        for point in self.points.extract_if(.., |it| !left.contains(&it.time)) {
            self.effects.insert(if point.time > cutoff {
                "a day is thinned"
            } else {
                "a prune deletes"
            });
        }

        let mut needed = BTreeSet::from([Name::Repository]);
        for manifest in listed {
            let contents = repository.contents(manifest).await.unwrap();
            needed.extend(
                contents
                    .buckets
                    .values()
                    .map(|scan| Name::Items(scan.baseline)),
            );
            needed.extend(repository.needed(manifest).await.unwrap());
            needed.extend([Name::Manifest(manifest), Name::CommitMarker(manifest)]);
            needed.insert(Name::Contents(manifest.run, manifest.contents));
        }
        let needed: BTreeSet<String> = needed.iter().map(ToString::to_string).collect();
        assert_eq!(
            self.objects().await.into_keys().collect::<BTreeSet<_>>(),
            needed
        );

        let found = crate::verify(&repository, None, &meter).await.unwrap();
        assert!(found.faults.is_empty(), "{found:?}");
        assert_eq!(
            (found.forked, found.backups),
            (self.is_forked, pruned.kept_backups)
        );
    }

    /// The backups that a prune keeps. Of a thinned day, one continuous backup may be `left` too.
    fn kept(&self, cutoff: BackupTime, thin_day: u64, left: &[BackupTime]) -> Vec<BackupTime> {
        let mut wanted = Vec::new();
        for day in self.points.chunk_by(|a, b| a.time.day() == b.time.day()) {
            let number = day[0].time.day();
            let is_thinned = number < thin_day && number < self.points.last().unwrap().time.day();
            let Some(last) = day.iter().rfind(|it| it.is_whole).filter(|_| is_thinned) else {
                wanted.extend(day);
                continue;
            };
            let first = day
                .iter()
                .find(|it| it.is_whole && it.is_continuous && left.contains(&it.time));
            wanted.extend(first.filter(|first| first.time < last.time));
            wanted.push(last);
        }

        let mut kept: Vec<&Point> = Vec::new();
        let mut buckets = BTreeSet::new();
        for point in wanted.into_iter().rev() {
            let is_old = point.time <= cutoff;
            let is_in_kept_run = kept.iter().any(|it| it.run == point.run);
            if !is_old || point.is_whole || is_in_kept_run || !point.held.is_subset(&buckets) {
                kept.push(point);
            }
            if is_old && point.is_whole {
                break;
            }
            buckets.extend(point.held.iter().filter(|_| is_old));
        }
        kept.iter().rev().map(|point| point.time).collect()
    }

    fn restore_options(&self, is_same_cluster: bool) -> RestoreOptions {
        let dice = &self.sites[0];
        let point = &self.points[dice.below(self.points.len())];
        let mut names = vec![dice.pick(&NAMES).to_owned()];
        for (id, bucket) in &point.state.buckets {
            names.extend(bucket.names.iter().cloned().chain([id.to_string()]));
        }
        let is_all = dice.one_in(if is_same_cluster { 15 } else { 2 });
        let partition = PartitionKey::new(dice.pick(&PARTITIONS)).unwrap();
        let partitions = match dice.below(4) {
            0 if !is_all => PartitionFilter::One(partition),
            1 if !is_all => PartitionFilter::Prefix(partition),
            _ => PartitionFilter::All,
        };
        let into = dice
            .pick(&NAMES)
            .parse()
            .ok()
            .filter(|_| !is_all && dice.one_in(5));
        RestoreOptions {
            bucket: (!is_all).then(|| dice.pick(&names)),
            partitions,
            revives_access: into.is_none() && dice.one_in(4),
            into,
            at: (!dice.one_in(5))
                .then(|| RestoreTime::At(BackupTime(point.time.0 + dice.pick(&[0, 9])))),
            mode: dice.pick(&[
                RestoreMode::Missing,
                RestoreMode::Replace,
                RestoreMode::Exact,
            ]),
        }
    }

    async fn restore(&mut self) {
        let is_same_cluster = self.sites[0].one_in(2);
        let site = &self.sites[usize::from(!is_same_cluster)];
        let mut options = self.restore_options(is_same_cluster);
        let began = BackupTime::now();
        let name = options.bucket.clone();
        let lost = site
            .state(began)
            .await
            .named(name.as_deref().unwrap_or_default());
        if let Some(id) = lost.filter(|_| site.one_in(3)) {
            site.delete_bucket(id).await;
        }
        if name.is_none() && site.one_in(2) {
            site.deny_a_held_right().await;
        }
        let present = site.state(began).await;

        let at = if let Some(RestoreTime::At(at)) = options.at {
            at
        } else {
            began
        };
        let chosen = choose(&self.points, at, name.as_deref(), &present);
        let point = chosen.map(|(place, _)| &self.points[place]);
        let mut repository = self.reader_of(0..self.keys.len());
        // A reader accepts either encrypted backups or the others.
        if let Some(point) = point.filter(|it| it.key.is_none() && !self.keys.is_empty()) {
            options.at = Some(RestoreTime::At(point.time));
            repository = self.reader(None);
        }
        let expected = chosen.ok_or("").and_then(|(place, bucket)| {
            let points = &self.points[place..];
            Restoration {
                points,
                bucket,
                options: &options,
                present: &present,
                is_same_cluster,
            }
            .outcome()
        });

        let meter = Meter::default();
        let plan = async || Restore::plan(Cluster(site), &repository, &options, &meter).await;
        site.writes_left.set(0);
        let (restore, expected) = match (plan().await, expected) {
            (Ok(restore), Ok(expected)) => (restore, expected),
            (Err(error), Err(refusal)) => {
                assert!(
                    error.to_string().contains(refusal),
                    "{options:?}: {refusal}: {error}"
                );
                return;
            }
            (plan, model) => panic!(
                "{options:?}: {:?}, but the model says {:?}",
                plan.err(),
                model.err()
            ),
        };
        assert_eq!(restore.report().time, point.unwrap().time, "{options:?}");
        self.check_report(restore.report(), &expected);
        let grants = restore.report().grants.clone();

        site.writes_left.set(if site.one_in(3) {
            site.below(12)
        } else {
            usize::MAX
        });
        let mut effects = expected.effects.clone();
        match restore.apply().await {
            Ok(report) => self.check_report(&report, &expected),
            Err(error) => {
                assert_eq!(error.to_string(), "interrupted");
                site.writes_left.set(usize::MAX);
                plan().await.unwrap().apply().await.unwrap();
                effects.push("a restore is interrupted");
            }
        }
        assert_eq!(site.state(began).await, expected.state, "{options:?}");

        // The plan has named every right that the restore has given, and no other.
        let mut given = 0;
        for (id, bucket) in &expected.state.buckets {
            let held = present.buckets.get(id).map(|it| &it.rights);
            for (right, prefix) in &bucket.rights {
                let is_named = |it: &String| {
                    let has_prefix =
                        prefix.is_empty() || it.contains(&format!("{} within {prefix:?}", right.1));
                    it.starts_with(&right.0) && it.contains(right.1) && has_prefix
                };
                let is_old = held.is_some_and(|held| held.contains_key(right));
                assert!(
                    is_old || grants.iter().any(is_named),
                    "{right:?}: {grants:?}"
                );
                given += usize::from(!is_old);
            }
        }
        let named = grants.iter().map(|grant| grant.split(", ").count());
        assert_eq!(named.sum::<usize>(), given, "{grants:?}");

        for (is_new, counts, _) in &expected.buckets {
            let happened = [
                (counts.added > 0, "an item is added"),
                (counts.changed > 0, "an item is changed"),
                (counts.deleted > 0, "an item is deleted"),
                (counts.kept > 0, "an item is kept"),
                (name.is_none(), "a restore of everything"),
                (
                    *is_new && is_same_cluster && options.into.is_none(),
                    "a bucket returns",
                ),
                (*is_new && options.revives_access, "access is revived"),
            ];
            effects.extend(happened.iter().filter(|it| it.0).map(|it| it.1));
        }
        self.effects.extend(effects);
    }

    fn check_report(&self, report: &RestoreReport, expected: &Outcome) {
        let buckets = report.buckets.iter().map(|bucket| {
            let listed = bucket.listed.iter().cloned();
            let listed: Vec<_> = listed
                .map(|it| [it.partition_key, it.sort_key, it.action])
                .collect();
            // A backup may or may not hold values that had expired before it.
            (
                bucket.new,
                RestoreCounts {
                    expired: 0,
                    ..bucket.items
                },
                listed,
            )
        });
        assert_eq!(buckets.collect::<Vec<_>>(), expected.buckets);
        assert_eq!(report.keys, expected.created_keys);

        let warnings = report.warnings.concat();
        for warning in &expected.warnings {
            assert!(warnings.contains(warning), "{warning}: {warnings}");
        }
        assert_eq!(warnings.contains("Two copies"), self.is_forked);
        assert!(!warnings.contains("does not remember"), "{warnings}");
    }

    fn reader(&self, key: Option<usize>) -> Repository {
        self.reader_of(key.into_iter())
    }

    fn reader_of(&self, keys: impl Iterator<Item = usize>) -> Repository {
        let lines: Vec<&str> = keys.map(|key| self.keys[key].1.as_str()).collect();
        let keys = (!lines.is_empty()).then(|| private_keys(&lines.join("\n")));
        slow(&self.store, keys, None)
    }

    /// The oldest first.
    async fn manifests(&self) -> Vec<Manifest> {
        let mut manifests: Vec<_> = self.reader(None).manifests().try_collect().await.unwrap();
        manifests.reverse();
        manifests
    }

    /// The version of each object but the mark of a fork.
    async fn objects(&self) -> BTreeMap<String, Option<String>> {
        let versions = self
            .store
            .list(None)
            .map_ok(|it| (it.location.to_string(), it.e_tag));
        let mut objects: BTreeMap<_, _> = versions.try_collect().await.unwrap();
        objects.remove("fork");
        objects
    }
}

/// A site that keeps the items which a restore plans to write.
struct Sink<'a>(&'a Site, RefCell<state::Items>);

impl ClusterAccess for Sink<'_> {
    fn call<'a>(
        &'a self,
        request: &'a BackupRequest,
    ) -> LocalBoxFuture<'a, Result<Vec<u8>, BackupError>> {
        if let Request::Write { records, .. } = &request.0 {
            for record in records {
                let key = (
                    record.partition.as_str().to_owned(),
                    record.sort_key.as_str().to_owned(),
                );
                let values = record.values.iter().cloned();
                let values = values.map(|value| value.map(|it| (it.bytes, it.expires_ms)));
                self.1.borrow_mut().insert(key, values.collect());
            }
        }
        self.0.service.call(request)
    }
}

fn new_key() -> (Recipient, String) {
    #[expect(deprecated, reason = "`age-keygen` makes X25519 keys by default")]
    let identity = age::x25519::Identity::generate();
    let private = identity.to_string().expose_secret().to_owned();
    let auth_keys = private_keys(&private).auth_keys();
    let recipient = Recipient::new(&identity.to_public().to_string(), &auth_keys[0]).unwrap();
    (recipient, private)
}
