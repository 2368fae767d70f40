//! Runs random steps on real engines and compares them with the simple model in [`state`]: writes,
//! changes of keys and permissions, one-off backups, changes of the backup key, clones of the
//! cluster, prunes, and restores with every option. A continuous backup runs during most steps.
//! Each seed has its own [`circumstances`].
//!
//! * Each listed restore point restores what the cluster contained, with all siblings.
//! * After a restore, the whole cluster equals the model. So nothing outside the selection has
//!   changed, and no permission was widened.
//! * A command is rejected exactly when the model rejects it, with the error that the model names,
//!   and has then changed nothing.
//! * After a change of the backup key, the newest backup uses the new key, and the old key decrypts
//!   no later write.
//! * A restore that skips damaged objects reports everything that is missing, and harms no live
//!   item.
//! * A backup that follows damage to a small repository's chunks can be restored.
//!
//! `TROUPE_TEST_SEED` sets the first seed, and `TROUPE_TEST_BACKUP_SEEDS` the number of seeds.
//! Backup keys and run ids do not depend on the seed, so a replay may need several tries.
//! [`super::races`] tests concurrent commands under faults.

mod circumstances;
mod damage;
mod place;
mod shipper;
mod site;
mod state;

use super::deltas::layers;
use super::world::private_keys;
use crate::catalog::Catalog;
use crate::clone_detection;
use crate::cluster::request::Request;
use crate::repository::names::{Manifest, Name, RunId};
use crate::{
    BackupError, BackupOptions, BackupRequest, BackupTime, Cluster, ClusterAccess, Meter,
    PartitionFilter, Recipient, Repository, Restore, RestoreCounts, RestoreMode, RestoreOptions,
    RestoreReport, RestoreTime, Retention,
};
use age::secrecy::ExposeSecret;
use circumstances::Circumstances;
use futures_util::TryStreamExt;
use futures_util::future::LocalBoxFuture;
use place::Place;
use shipper::Shipper;
use site::{HOUR_MS, NAMES, Pause, Site};
use state::{Point, Restoration, RunResult, choose};
use std::cell::RefCell;
use std::collections::{BTreeMap, BTreeSet};
use std::rc::Rc;
use std::thread::JoinHandle;
use std::time::Duration;
use tokio::time::sleep;
use troupe_base::clock::{WallMs, simulate_clocks};
use troupe_base::ids::{BucketId, PartitionKey};
use troupe_base::{knob, process};
use troupe_in_memory_cluster::with_paused_time;
use troupe_test_fakes::effort::tried;

const DAY_MS: u64 = 24 * HOUR_MS;

const MODES: [RestoreMode; 3] = [
    RestoreMode::Missing,
    RestoreMode::Replace,
    RestoreMode::Exact,
];

/// Seeds that run at the same time.
const THREADS: usize = 7;

/// The test fails unless each of these has happened.
const EFFECTS: [&str; 23] = [
    "a chunk is stored as a delta",
    "an item is left out",
    "a damaged chunk is replaced",
    "a single backup",
    "a continuous backup",
    "a backup of some buckets",
    "the key changes",
    "a new key stops the continuous backup",
    "a prune deletes",
    "a prune beside the continuous backup",
    "a restore beside the continuous backup",
    "an item is added",
    "an item is changed",
    "an item is deleted",
    "an item is kept",
    "an item differs only in some siblings",
    "a restore of everything",
    "a bucket returns",
    "a restore is interrupted",
    "a right stays revoked",
    "a key is created",
    "a history is adopted",
    "a damaged object is skipped",
];

/// A whole run must also have these, which a few seeds may lack.
const RARE_EFFECTS: [&str; 15] = [
    "is in use",
    "not from this backup",
    "a copy of this cluster writes",
    "holds the backups of another cluster",
    "encrypted to another key",
    "this one would not be",
    "a first key stops the continuous backup",
    "a continuous backup passes midnight",
    "a day is thinned",
    "access is revived",
    "a right stays denied",
    "a key stays deleted",
    "a key stays throttled",
    "a key gets an earlier expiry",
    "a restore is refused",
];

struct Scenario {
    circumstances: Rc<Circumstances>,
    /// The cluster that is backed up, and another one.
    sites: [Rc<Site>; 2],
    place: Place,
    /// The backup keys so far, with their private keys. The last one is in use.
    keys: Vec<(Recipient, String)>,
    /// The oldest first. It lacks what the continuous backup has added since the last look.
    points: Vec<Point>,
    /// Of the last single backup, and of the last continuous one.
    settings: [Settings; 2],
    shipper: Option<Shipper>,
    /// The notes of a copy of the cluster.
    copy: BTreeMap<RunId, u64>,
    is_forked: bool,
    effects: BTreeSet<&'static str>,
}

/// What a run was asked for.
#[derive(Clone, Default)]
struct Settings {
    /// None for all.
    buckets: BTreeSet<BucketId>,
    has_plaintext_secrets: bool,
    /// The number of its key.
    key: Option<usize>,
}

#[test]
fn each_point_restores_what_the_model_had_and_nothing_else_changes() {
    let number = |name| std::env::var(name).ok().map(|it| it.parse().unwrap());
    let first: u64 = number("TROUPE_TEST_SEED").unwrap_or(0);
    let count = number("TROUPE_TEST_BACKUP_SEEDS").unwrap_or(tried(35, 7));

    let mut effects = BTreeSet::new();
    for batch in Vec::from_iter(first..first + count).chunks(THREADS) {
        // A failure names its thread, and so its seed.
        let start = |&seed: &u64| {
            let thread = std::thread::Builder::new().name(format!("seed {seed}"));
            let scenario = move || with_paused_time(Box::pin(run(seed)));
            thread.stack_size(16 << 20).spawn(scenario).unwrap()
        };
        let threads: Vec<_> = batch.iter().map(start).collect();
        let ends: Vec<_> = threads.into_iter().map(JoinHandle::join).collect();
        effects.extend(ends.into_iter().flat_map(Result::unwrap));
    }

    // The replay of one seed need not have them all.
    let wanted = EFFECTS.iter().chain(tried(&RARE_EFFECTS[..], &[]));
    let lacking: Vec<_> = wanted.filter(|it| !effects.contains(*it)).collect();
    assert!(
        count == 1 || lacking.is_empty(),
        "never happened: {lacking:?}"
    );
}

async fn run(seed: u64) -> BTreeSet<&'static str> {
    let circumstances = Rc::new(Circumstances::draw(seed));
    println!("seed {seed}: {circumstances:?}");
    // The seeds must not share the clocks of the real process.
    process::simulate(Rc::default());
    simulate_clocks(WallMs(300_000 * HOUR_MS));
    knob::lower(circumstances.knobs.clone());

    let mut scenario = Scenario {
        sites: [
            Site::start(seed, circumstances.nodes[0], &circumstances).await,
            Site::start(!seed, circumstances.nodes[1], &circumstances).await,
        ],
        place: Place::new(&circumstances),
        circumstances,
        keys: Vec::new(),
        points: Vec::new(),
        settings: Default::default(),
        shipper: None,
        copy: BTreeMap::new(),
        is_forked: false,
        effects: BTreeSet::new(),
    };
    scenario.sites[0].populate().await;

    // Chance alone seldom changes the key at the moment that matters most.
    let steps = scenario.circumstances.steps;
    let key_step = 1 + scenario.sites[0].below(steps - 1);
    for step in 0..steps {
        if step == key_step {
            scenario.change_key_beside_a_shipper().await;
        } else {
            scenario.step().await;
        }
        sleep(Duration::from_millis(400)).await;
        if scenario.sites[0].one_in(2) {
            scenario.sites[0].change().await;
        }
    }

    // Its few steps may not have compared the bulk with a backup.
    if scenario.circumstances.bulk.is_some() {
        scenario.sites[0].change().await;
        scenario.restore(true).await;
    }

    scenario.check_shipped().await;
    scenario.stop_shipper().await;
    let stride = scenario.points.len().div_ceil(tried(30, 3));
    for point in scenario.points.iter().step_by(stride) {
        scenario.check_point(point).await;
    }

    for _ in 0..tried(4, 2) {
        scenario.restore_from_damage().await;
    }
    scenario.back_up_over_damage().await;
    scenario.effects
}

impl Scenario {
    async fn step(&mut self) {
        let site = Rc::clone(&self.sites[0]);
        match site.below(24) {
            _ if self.points.is_empty() => self.back_up(false).await,
            0..6 => self.back_up(false).await,
            6..8 => self.prune().await,
            8 => self.sites[1].change().await,
            9 if site.one_in(2) => self.copy = site.notes.borrow().clone(),
            9 => {
                let seed = site.below(usize::MAX) as u64;
                let nodes = self.circumstances.nodes[1];
                self.sites[1] = Site::start(seed, nodes, &self.circumstances).await;
            }
            10 | 11 => self.jump_ahead().await,
            12 => {
                self.check_shipped().await;
                self.stop_shipper().await;
            }
            13 if self.shipper.is_some() && site.one_in(3) => self.prune_at_any_moment().await,
            13 => self.check_shipped().await,
            _ => self.restore(false).await,
        }
    }

    /// Sets the clock to a later hour, or to just before a midnight.
    async fn jump_ahead(&mut self) {
        let site = Rc::clone(&self.sites[0]);
        let now = BackupTime::now();
        // A prune takes a longer gap for a wrong clock.
        if now.0 - self.points.last().unwrap().manifest.time.0 > 72 * HOUR_MS {
            return;
        }

        let hour_ms = (now.0 / HOUR_MS + site.pick(&[3, 13, 24])) * HOUR_MS;
        let is_before_midnight = site.one_in(3);
        let pause = site.pause_for_a_change().await;
        self.sites[1].pause_for_a_change().await;
        simulate_clocks(WallMs(match is_before_midnight {
            true => hour_ms.next_multiple_of(DAY_MS) - 10_000,
            false => hour_ms,
        }));
        for site in &self.sites {
            site.agree_on_the_time().await;
        }
        drop(pause);

        // The run cannot tell the jump from a sleep of its machine. Its node then begins another.
        if let Some(shipper) = self.shipper.take() {
            site.write_text("after a jump").await;
            let failure = shipper.failure().await;
            assert!(failure.contains("has lapsed"), "{failure}");
            self.learn_points().await;
            self.start_shipper(self.settings[1].clone()).await;
        }

        // No other step spans a midnight.
        if is_before_midnight {
            for _ in 0..4 {
                site.change().await;
                sleep(Duration::from_secs(3)).await;
            }
            let is_shipped = self.shipper.is_some();
            self.record_if(is_shipped, "a continuous backup passes midnight");
        }
        self.check_shipped().await;
    }

    async fn change_key_beside_a_shipper(&mut self) {
        if self.shipper.is_none() {
            let settings = Settings {
                key: self.keys.len().checked_sub(1),
                ..Settings::default()
            };
            self.start_shipper(settings).await;
            self.check_shipped().await;
        }
        self.back_up(true).await;
    }

    /// Unless it `must_change_key`, it may also begin a continuous backup, or be refused.
    async fn back_up(&mut self, must_change_key: bool) {
        let dice = Rc::clone(&self.sites[0]);
        let pause = self.settle().await;
        let newest = self.points.last().map(|point| point.manifest);
        let is_unknown = newest.is_some() && !must_change_key && dice.one_in(10);
        let is_stale =
            newest.is_some_and(|it| self.copy.get(&it.run) != dice.notes.borrow().get(&it.run));
        let is_copy = is_stale && !is_unknown && !must_change_key && dice.one_in(7);
        let site = Rc::clone(&self.sites[usize::from(is_unknown)]);
        let is_continuous =
            !must_change_key && dice.one_in(if self.shipper.is_some() { 5 } else { 2 });

        let is_key_drawn = match newest {
            None => self.circumstances.begins_with_a_key,
            Some(_) if must_change_key => true,
            Some(_) if is_copy => dice.one_in(2),
            Some(_) if self.shipper.is_some() => dice.one_in(4),
            Some(_) => dice.one_in(8),
        };
        let new_key = is_key_drawn.then(new_key);
        let key = new_key
            .as_ref()
            .or(self.keys.last().filter(|_| !dice.one_in(12)));
        let recipient = key.map(|(recipient, _)| recipient.clone());
        let control = site.service.control.snapshot().clone();
        let mut chosen: BTreeSet<_> = control.buckets().iter().map(|it| it.id).collect();
        let is_partial = !is_continuous && dice.one_in(if is_key_drawn { 5 } else { 2 });
        chosen.retain(|_| is_partial && dice.one_in(2));
        let some_name = |id: &BucketId| {
            let aliases = control.bucket(*id).unwrap().global_aliases.iter();
            let names = aliases.map(ToString::to_string).chain([id.to_string()]);
            dice.pick(&Vec::from_iter(names))
        };
        let options = BackupOptions {
            buckets: chosen.iter().map(some_name).collect(),
            has_plaintext_secrets: dice.one_in(2),
            is_repository_new: dice.one_in(4),
            is_key_new: must_change_key || (!is_continuous && !dice.one_in(4)),
        };
        let refusal = if is_unknown {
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

        let repository = self.place.open(None, recipient);
        let command = async {
            if is_continuous {
                claim(&site, &repository, &options).await
            } else {
                let meter = Meter::default();
                let created = crate::create(Cluster(&*site), &repository, &options, &meter).await;
                created.map(drop)
            }
        };
        if let Some(refusal) = refusal {
            site.notes_of_copy
                .replace(is_copy.then(|| self.copy.clone()));
            self.check_refused(&site, command, refusal).await;
            site.notes_of_copy.take();
            return;
        }

        drop(pause);
        let is_busy = chosen.is_empty() && !is_continuous;
        site.busy_steps.set(match is_busy {
            true if is_key_drawn => dice.pick(&[0, 8, 8, 8]),
            true => dice.pick(&[0, 3, 8]),
            false => 0,
        });
        command.await.unwrap();
        site.busy_steps.take();

        let has_new_key = new_key.is_some();
        self.record_if(has_new_key && !self.keys.is_empty(), "the key changes");
        self.record_if(!chosen.is_empty(), "a backup of some buckets");
        self.record_if(!is_continuous, "a single backup");
        self.record_if(is_continuous, "a continuous backup");
        self.keys.extend(new_key);
        let settings = Settings {
            buckets: chosen,
            has_plaintext_secrets: options.has_plaintext_secrets,
            key: self.keys.len().checked_sub(1),
        };
        if !is_continuous {
            self.settings[0] = settings.clone();
        }

        if has_new_key {
            self.check_old_key_is_out().await;
        }
        if is_continuous {
            self.stop_shipper().await;
            self.start_shipper(settings).await;
            self.check_shipped().await;
        }
        self.check_newest(newest).await;
    }

    async fn check_refused(
        &mut self,
        site: &Site,
        command: impl Future<Output = Result<(), BackupError>>,
        refusal: &'static str,
    ) {
        let traces = async || {
            let notes = site.notes.borrow().clone();
            (self.place.objects().await, self.place.leases().await, notes)
        };
        let before = traces().await;
        let error = command.await.unwrap_err();
        assert!(error.to_string().contains(refusal), "{refusal}: {error}");
        assert!(traces().await == before, "{error}");

        self.is_forked |= matches!(error, BackupError::Diverged(_));
        self.effects.insert(refusal);
    }

    /// A continuous backup that was forgotten at a change of the key stops, and ships nothing new.
    async fn check_old_key_is_out(&mut self) {
        let Some(shipper) = self.shipper.take() else {
            return;
        };
        let before = self.place.objects().await;
        let text = format!("written after key {}", self.keys.len());
        self.sites[0].write_text(&text).await;

        let old_key = self.settings[1].key;
        let (refusal, effect) = match old_key {
            _ if self.circumstances.is_folder => ("was replaced", "a folder notices a new key"),
            Some(_) => ("another key", "a new key stops the continuous backup"),
            None => ("would not be", "a first key stops the continuous backup"),
        };
        let failure = shipper.failure().await;
        assert!(failure.contains(refusal), "{refusal}: {failure}");
        self.effects.insert(effect);

        let reader = self.reader(old_key);
        let mut added = self.place.objects().await;
        added.retain(|name, _| !before.contains_key(name));
        for name in added.keys() {
            let content = reader.content(Name::parse(name).unwrap()).await.unwrap();
            let is_shown = String::from_utf8_lossy(&content).contains(&text);
            assert!(!is_shown, "the old key opens a later write in {name}");
        }

        // A folder whose file `repository` was replaced does not let the run release them.
        assert!(self.circumstances.is_folder || self.place.leases().await.is_empty());
        self.place.expire_leases().await;
    }

    /// Checks the newest backup, which follows the one that was `known`.
    async fn check_newest(&mut self, known: Option<Manifest>) {
        let _pause = self.sites[0].pause().await;
        self.learn_points().await;
        let point = self.points.last().unwrap();
        assert!(Some(point.manifest) > known);
        assert_eq!(point.key, self.keys.len().checked_sub(1));

        let span = self.reader(None).spans().await.unwrap().pop().unwrap();
        assert_eq!(
            (span.to, span.buckets),
            (point.manifest.time, Some(point.held.len()))
        );
        assert_eq!(
            [span.all_buckets, span.encrypted, span.secrets],
            [point.is_whole, point.key.is_some(), point.has_secrets]
        );
        // `check_shipped` has compared a continuous one.
        if !point.is_continuous {
            self.check_point(point).await;
            let chunks = layers(&self.reader(point.key), point.manifest).await;
            let has_delta = chunks.iter().any(|layers| layers.len() > 1);
            self.record_if(has_delta, "a chunk is stored as a delta");
        }
    }

    async fn start_shipper(&mut self, settings: Settings) {
        let site = &self.sites[0];
        let recipient = settings.key.map(|key| self.keys[key].0.clone());
        let repository = self.place.open(None, recipient);
        let options = BackupOptions {
            has_plaintext_secrets: settings.has_plaintext_secrets,
            ..BackupOptions::default()
        };
        claim(site, &repository, &options).await.unwrap();

        self.shipper = Some(Shipper::start(site, repository, options).await);
        self.settings[1] = settings;
        for _ in 0..site.pick(&[0, 0, 3]) {
            sleep(Duration::from_millis(site.below(1000) as u64)).await;
            site.change().await;
        }
    }

    async fn stop_shipper(&mut self) {
        let _pause = self.sites[0].pause().await;
        if let Some(shipper) = self.shipper.take() {
            shipper.kill().await;
            // A folder finishes the writes that have begun.
            sleep(Duration::from_millis(1)).await;
            self.place.expire_leases().await;
        }
        self.learn_points().await;
    }

    /// The continuous backup catches up with the cluster, even if it sees no reason to write.
    async fn check_shipped(&mut self) {
        let Some(shipper) = &mut self.shipper else {
            return;
        };
        shipper.catch_up().await;
        let run = shipper.run;

        let _pause = self.sites[0].pause().await;
        self.learn_points().await;
        let newest = self.points.iter().rfind(|it| it.manifest.run == run);
        let state = self.sites[0].state(BackupTime::now()).await;
        let present = Point {
            held: state.buckets.keys().copied().collect(),
            state: Rc::new(state),
            ..newest.unwrap().clone()
        };
        self.check_point(&present).await;
    }

    /// Pauses the continuous backup at a moment when it scans nothing, so that the repository stays
    /// as it is.
    async fn settle(&mut self) -> Pause {
        loop {
            let pause = self.sites[0].pause().await;
            // The last round may have ordered a scan, which has yet to take its lease.
            sleep(2 * self.circumstances.latency).await;
            let leases = self.place.leases().await;
            if !leases.iter().any(|name| name.ends_with("-scan")) {
                self.place.renew_leases().await;
                self.learn_points().await;
                return pause;
            }
            drop(pause);
            self.shipper.as_mut().unwrap().catch_up().await;
        }
    }

    /// Adds the backups that are new. No other one may be gone.
    async fn learn_points(&mut self) {
        let mut listed = self.manifests().await;
        assert!(self.points.iter().all(|it| listed.contains(&it.manifest)));
        listed.retain(|manifest| self.points.iter().all(|it| it.manifest != *manifest));

        for manifest in listed {
            let contents = self.reader(None).contents(manifest).await.unwrap();
            let is_continuous = contents.shipper.is_some();
            let settings = &self.settings[usize::from(is_continuous)];
            let state = Rc::clone(&self.sites[0].states.borrow()[&manifest.time]);
            let held: BTreeSet<_> = contents.buckets.into_keys().collect();
            let is_whole = settings.buckets.is_empty() && held.iter().eq(state.buckets.keys());
            assert!(is_whole || held == settings.buckets || is_continuous);
            assert_eq!(contents.is_whole, is_whole);

            let has_secrets = settings.key.is_some() || settings.has_plaintext_secrets;
            let point = Point {
                manifest,
                state,
                held,
                is_whole,
                is_continuous,
                has_secrets,
                has_secret_marker_keys: has_secrets && settings.buckets.is_empty(),
                key: settings.key,
            };
            self.check_secrecy(&point).await;
            self.points.push(point);
        }
        self.points.sort_by_key(|point| point.manifest);
    }

    fn record_if(&mut self, has_happened: bool, effect: &'static str) {
        self.effects.extend(has_happened.then_some(effect));
    }

    /// A backup holds no secret that it does not need, and hides all that its key should hide.
    async fn check_secrecy(&self, point: &Point) {
        let manifest = point.manifest;
        let name = Name::Catalog(manifest.run, manifest.contents);
        let catalog: Catalog = self.reader(point.key).get(name).await.unwrap();
        let control = self.sites[0].service.control.snapshot();
        let secret = control.token_key.marker_keys();
        let expected = if point.has_secret_marker_keys {
            secret.clone()
        } else {
            secret.portable()
        };
        assert_eq!(catalog.marker_keys, Some(expected));
        assert_eq!(catalog.keys.len(), point.state.keys.len());
        for key in &catalog.keys {
            let mut held = point.held.iter().map(|id| &point.state.buckets[id]);
            let is_needed = point.is_whole || held.any(|bucket| bucket.refers_to(&key.id));
            assert_eq!(key.secret.is_some(), point.has_secrets && is_needed);
        }

        let unknown_peer = self.reader(None);
        let backup = unknown_peer.backup(manifest).await.unwrap();
        let changes = backup
            .buckets()
            .filter_map(|bucket| bucket.changes().last());
        for name in changes.chain([name]) {
            let is_hidden = matches!(
                unknown_peer.content(name).await,
                Err(BackupError::NoIdentity)
            );
            assert_eq!(is_hidden, point.key.is_some(), "{name}");
        }
    }

    /// Compares a backup with its cluster's state, with nothing but its own key.
    ///
    /// Two runs may end a backup in the same millisecond, and with different keys. That time then
    /// names the last one that has the bucket, which must hold the same items.
    async fn check_point(&self, point: &Point) {
        let site = &self.sites[0];
        let mut tied: Vec<&Point> = self.points.iter().collect();
        tied.retain(|it| it.manifest.time == point.manifest.time && it.manifest > point.manifest);
        tied.insert(0, point);

        for id in &point.held {
            let named = tied.iter().rposition(|it| it.held.contains(id)).unwrap();
            let repository = self.reader_of(tied[named..].iter().filter_map(|it| it.key));
            let options = RestoreOptions {
                bucket: Some(id.to_string()),
                partitions: PartitionFilter::All,
                into: "check".parse().ok(),
                at: Some(RestoreTime::At(point.manifest.time)),
                mode: Some(RestoreMode::Missing),
                restores_revoked_access: false,
                restores_expiring_and_jobs: false,
                skips_damaged: false,
            };
            let sink = Sink(site, RefCell::default());
            let meter = Meter::default();
            let plan = Restore::plan(Cluster(&sink), &repository, &options, &meter).await;
            assert_eq!(plan.unwrap().report().time, point.manifest.time);
            let expected = point.state.buckets[id].items.clone();
            assert_eq!(state::unexpired(sink.1.take()), state::unexpired(expected));
        }
    }

    /// A prune that keeps as little as it may, while the continuous backup scans and ships.
    async fn prune_at_any_moment(&mut self) {
        self.sites[0].change().await;
        sleep(Duration::from_millis(self.sites[0].below(2000) as u64)).await;
        let retention = Retention {
            keep: Duration::ZERO,
            thin: None,
        };
        let pruned = crate::prune(&self.reader(None), retention, false, &Meter::default()).await;
        pruned.unwrap();

        let listed = self.manifests().await;
        self.points.retain(|it| listed.contains(&it.manifest));
        self.check_shipped().await;
    }

    async fn prune(&mut self) {
        let _pause = self.settle().await;
        let dice = Rc::clone(&self.sites[0]);
        // A past day with several backups is rare, so it is mostly thinned and not deleted.
        let days = self.points.chunk_by(is_same_day);
        let must_thin = days.rev().skip(1).any(|day| day.len() > 1) && !dice.one_in(4);

        let cutoff = BackupTime(self.points[dice.below(self.points.len())].manifest.time.0 + 20);
        let cutoff = if dice.one_in(2) || must_thin {
            BackupTime(self.points[0].manifest.time.0 - 1000)
        } else {
            cutoff
        };
        // The prune reads the clock a little later, and the cutoff must have come.
        let is_near = |time: BackupTime| (cutoff.0..cutoff.0 + 100).contains(&time.0);
        if self.points.iter().any(|it| is_near(it.manifest.time)) {
            return;
        }
        sleep(Duration::from_millis(20)).await;
        let thin =
            (!dice.one_in(3) || must_thin).then(|| Duration::from_millis(dice.pick(&[1, DAY_MS])));
        let thin_day = thin.map_or(0, |thin| BackupTime::now().minus(thin).day());

        let repository = self.reader(None);
        let meter = Meter::default();
        let prune = async |is_dry_run| {
            let keep = BackupTime::now().since(cutoff);
            crate::prune(&repository, Retention { keep, thin }, is_dry_run, &meter)
                .await
                .unwrap()
        };
        let before = self.place.objects().await;
        let announced = prune(true).await;
        assert!(self.place.objects().await == before);
        let pruned = prune(false).await;
        assert_eq!(format!("{announced:?}"), format!("{pruned:?}"));

        let listed = self.manifests().await;
        assert_eq!(listed, self.kept(cutoff, thin_day, &listed));
        assert_eq!(
            pruned.deleted_backups as usize,
            self.points.len() - listed.len()
        );
        let is_deleted = |point: &mut Point| !listed.contains(&point.manifest);
        for point in self.points.extract_if(.., is_deleted) {
            self.effects.insert(if point.manifest.time > cutoff {
                "a day is thinned"
            } else {
                "a prune deletes"
            });
        }
        let running = self.shipper.as_ref().map(|shipper| shipper.run);
        self.record_if(running.is_some(), "a prune beside the continuous backup");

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
            needed.insert(Name::Manifest(manifest));
            needed.insert(Name::Contents(manifest.run, manifest.contents));
            // A run that was stopped may not have written it.
            let marker = Name::CommitMarker(manifest);
            needed.extend(before.contains_key(&marker.to_string()).then_some(marker));
        }
        let objects = self.place.objects().await.into_keys();
        let mut left: BTreeSet<Name> = objects.map(|name| Name::parse(&name).unwrap()).collect();
        // The next backup of a run may need the changes that it has stored since its last one.
        left.retain(|name| {
            needed.contains(name)
                || !matches!(name, Name::Changes(run, ..) if Some(*run) == running)
        });
        assert_eq!(left, needed);

        let found = crate::verify(&repository, None, &meter).await.unwrap();
        assert!(found.errors.is_empty(), "{found:?}");
        assert_eq!(
            (found.forked, found.backups),
            (self.is_forked, pruned.kept_backups)
        );
    }

    /// The backups that a prune keeps. Of a thinned day, one continuous backup may be `left` too.
    fn kept(&self, cutoff: BackupTime, thin_day: u64, left: &[Manifest]) -> Vec<Manifest> {
        let mut wanted = BTreeSet::new();
        let mut days = self.points.chunk_by(is_same_day).peekable();
        while let Some(day) = days.next() {
            let next_day = days.peek().filter(|_| day[0].manifest.day() < thin_day);
            let Some((last, next_day)) = day.iter().rfind(|it| it.is_whole).zip(next_day) else {
                wanted.extend(day.iter().map(|it| it.manifest));
                continue;
            };
            let is_first = |it: &&Point| it.is_whole && it.is_continuous;
            let first = day
                .iter()
                .filter(is_first)
                .find(|it| left.contains(&it.manifest));
            wanted.extend(first.map(|it| it.manifest));

            // If the run went on through midnight, its first backup of the next day can stand in.
            let goes_on = next_day
                .iter()
                .any(|it| it.manifest.run == last.manifest.run);
            if first.is_none() || !goes_on {
                wanted.insert(last.manifest);
            }
        }

        let mut kept: Vec<Manifest> = Vec::new();
        let mut buckets = BTreeSet::new();
        let mut has_whole = false;
        // The continuous backup builds on all since its last backup of every bucket.
        let mut building = self.shipper.as_ref().map(|shipper| shipper.run);
        for point in self.points.iter().rev() {
            let manifest = point.manifest;
            let is_wanted = wanted.contains(&manifest);
            let is_built_on = building == Some(manifest.run);
            building = building.filter(|_| !(is_built_on && point.is_whole));

            let mut is_kept = is_built_on || (is_wanted && manifest.time > cutoff);
            if is_wanted && manifest.time <= cutoff && !has_whole {
                let is_in_kept_run = kept.iter().any(|it| it.run == manifest.run);
                is_kept |= point.is_whole || is_in_kept_run || !point.held.is_subset(&buckets);
                has_whole = point.is_whole;
                buckets.extend(&point.held);
            }
            kept.extend(is_kept.then_some(manifest));
        }
        kept.reverse();
        kept
    }

    fn restore_options(&self, is_same_cluster: bool) -> RestoreOptions {
        let dice = &self.sites[0];
        let point = &self.points[dice.below(self.points.len())];
        let mut names = vec![dice.pick(&NAMES).to_owned()];
        for (id, bucket) in &point.state.buckets {
            names.extend(bucket.names.iter().cloned().chain([id.to_string()]));
        }
        let is_all = dice.one_in(if is_same_cluster { 15 } else { 2 });
        let partition = PartitionKey::new(&dice.pick(&self.circumstances.partitions)).unwrap();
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
            restores_revoked_access: into.is_none() && dice.one_in(4),
            restores_expiring_and_jobs: into.is_none() && !is_all && dice.one_in(4),
            skips_damaged: false,
            into,
            at: (!dice.one_in(5))
                .then(|| RestoreTime::At(BackupTime(point.manifest.time.0 + dice.pick(&[0, 9])))),
            mode: Some(dice.pick(&MODES)),
        }
    }

    /// One that `is_of_the_bulk` sets that whole bucket back to its oldest backup.
    async fn restore(&mut self, is_of_the_bulk: bool) {
        let pause = self.sites[0].pause().await;
        self.learn_points().await;
        let is_same_cluster = is_of_the_bulk || self.sites[0].one_in(2);
        let site = &*self.sites[usize::from(!is_same_cluster)];
        let mut options = self.restore_options(is_same_cluster);
        if is_of_the_bulk {
            options.bucket = Some(NAMES[0].to_owned());
            options.partitions = PartitionFilter::All;
            options.into = None;
            options.at = Some(RestoreTime::At(self.points[0].manifest.time));
        }
        let began = BackupTime::now();
        let name = options.bucket.clone();
        let control = site.service.control.snapshot().clone();
        let lost = name.as_ref().and_then(|name| control.resolve_global(name));
        let lost = lost.map(|bucket| bucket.id);
        if let Some(id) = lost.filter(|_| !is_of_the_bulk && site.one_in(4)) {
            site.delete_bucket(id).await;
        }
        if name.is_none() && site.one_in(2) {
            site.deny_a_held_right().await;
        }
        let present = site.state(began).await;

        let time_of = |options: &RestoreOptions| match options.at {
            Some(RestoreTime::At(at)) => at,
            _ => BackupTime(u64::MAX),
        };
        let choice = |at, is_authentic: &dyn Fn(&Point) -> bool| {
            choose(&self.points, at, name.as_deref(), &present, is_authentic)
        };

        // A reader with keys accepts only encrypted backups, so mostly the operator leaves them out
        // for an older one.
        let mut keys = 0..self.keys.len();
        if let Ok((place, _)) = choice(time_of(&options), &|_| true)
            && self.points[place].key.is_none()
            && !keys.is_empty()
            && !site.one_in(6)
        {
            options.at = Some(RestoreTime::At(self.points[place].manifest.time));
            keys = 0..0;
        }
        let chosen = choice(time_of(&options), &|it| it.key.is_some() || keys.is_empty());
        let repository = self.reader_of(keys);
        let expect = |options: &RestoreOptions| -> Result<_, String> {
            let (place, bucket) = chosen.clone()?;
            let restoration = Restoration {
                points: &self.points[place..],
                bucket,
                options,
                present: &present,
                is_same_cluster,
                is_forked: self.is_forked,
            };
            Ok((self.points[place].manifest.time, restoration.result()?))
        };

        let meter = Meter::default();
        let plan = async || Restore::plan(Cluster(site), &repository, &options, &meter).await;
        site.writes_left.set(0);
        let (restore, (time, expected)) = match (plan().await, expect(&options)) {
            (Ok(restore), Ok(expected)) => (restore, expected),
            (Err(error), Err(refusal)) => {
                assert!(
                    error.to_string().contains(&refusal),
                    "{options:?}: {refusal}: {error}"
                );
                self.effects.insert("a restore is refused");
                return;
            }
            (plan, model) => panic!(
                "{options:?}: {:?}, but the model says {:?}",
                plan.err(),
                model.err()
            ),
        };
        assert_eq!(restore.report().time, time, "{options:?}");
        self.check_report(restore.report(), &expected);
        let grants = restore.report().grants.clone();

        // The modes differ only in a bucket that exists, and a plan costs less than a step.
        let mut effects = expected.effects.clone();
        let is_any_in_use = expected.buckets.iter().any(|(is_new, ..)| !is_new);
        for mode in MODES.map(Some).into_iter().chain([None]) {
            if is_any_in_use && mode != options.mode {
                let options = RestoreOptions {
                    mode,
                    ..options.clone()
                };
                let other = Restore::plan(Cluster(site), &repository, &options, &meter).await;
                let (_, expected) = expect(&options).unwrap();
                let other = other.unwrap();
                self.check_report(other.report(), &expected);
                match expected.lacks_mode {
                    // The site refuses all writes, so this error also shows that none was tried.
                    Some(refusal) => {
                        let error = other.apply().await.unwrap_err().to_string();
                        assert!(error.contains(refusal), "{refusal}: {error}");
                    }
                    None => other.check_mode().unwrap(),
                }
                effects.extend(expected.lacks_mode);
                effects.extend(expected.effects.iter().filter(|it| it.contains("left out")));
                effects.extend(effects_on_items(&expected));
            }
        }

        // The continuous backup sees the restore at each of its stages. It waits for one that is
        // interrupted, because the second plan would go by its newer backups.
        let may_be_interrupted = site.one_in(3) && !expected.creates_a_nameless_bucket;
        let _pause = may_be_interrupted.then_some(pause);
        site.writes_left.set(if may_be_interrupted {
            site.below(12)
        } else {
            usize::MAX
        });
        if is_same_cluster && self.shipper.is_some() && !may_be_interrupted {
            effects.push("a restore beside the continuous backup");
        }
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
                    let is_one =
                        prefix.ends_with(|it: char| it.is_ascii_alphanumeric() || !it.is_ascii());
                    let extent = if is_one { "only" } else { "within" };
                    let has_prefix = prefix.is_empty()
                        || it.contains(&format!("{} {extent} {prefix:?}", right.1));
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

        effects.extend(effects_on_items(&expected));
        for (is_new, ..) in &expected.buckets {
            let happened = [
                (name.is_none(), "a restore of everything"),
                (
                    *is_new && is_same_cluster && options.into.is_none(),
                    "a bucket returns",
                ),
                (
                    *is_new && options.restores_revoked_access,
                    "access is revived",
                ),
            ];
            effects.extend(happened.iter().filter(|it| it.0).map(|it| it.1));
        }
        self.effects.extend(effects);
    }

    fn check_report(&self, report: &RestoreReport, expected: &RunResult) {
        let buckets = report.buckets.iter().map(|bucket| {
            let listed = bucket.listed.iter().cloned();
            let listed: Vec<_> = listed
                .map(|it| [it.item.partition_key, it.item.sort_key, it.item.action])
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
        let left_out = report.buckets.iter().map(|bucket| bucket.left_out);
        assert_eq!(left_out.collect::<Vec<_>>(), expected.left_out);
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
        self.place.open(keys, None)
    }

    /// The oldest first.
    async fn manifests(&self) -> Vec<Manifest> {
        let mut manifests: Vec<_> = self.reader(None).manifests().try_collect().await.unwrap();
        manifests.reverse();
        manifests
    }
}

/// Claims the repository as a node does before it ships.
async fn claim(
    site: &Site,
    repository: &Repository,
    options: &BackupOptions,
) -> Result<(), BackupError> {
    let node = Some(site.service.node);
    let claimed =
        clone_detection::claim(Cluster(site), site.id, repository, node, options.rights());
    claimed.await.map(drop)
}

fn effects_on_items(result: &RunResult) -> impl Iterator<Item = &'static str> {
    let happened = result.buckets.iter().flat_map(|(_, counts, _)| {
        [
            (counts.added, "an item is added"),
            (counts.changed, "an item is changed"),
            (counts.deleted, "an item is deleted"),
            (counts.kept, "an item is kept"),
        ]
    });
    happened.filter_map(|(count, effect)| (count > 0).then_some(effect))
}

fn is_same_day(first: &Point, second: &Point) -> bool {
    first.manifest.day() == second.manifest.day()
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
