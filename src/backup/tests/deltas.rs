//! Tests one-off backups that store changed chunks as deltas.
//!
//! The randomized test looks for faults that incremental backups have had in other products: a
//! wrong restore from the second delta on, a base that retention has deleted, a new backup that
//! builds on a missing base, a base that is forgotten when a file changes its size class, and a
//! verification that passes although a restore fails. `races` and `seeds` add concurrent commands.

use super::damage::{Fault, damage, repair};
use super::model::{BUCKET, Items, Model, key};
use super::world::{IDENTITY, World, private_keys, recipient};
use crate::cluster::request::{ItemsPage, Request};
use crate::limits::{DELTA_OBJECTS_MAX, DROPPED_DAYS_MAX};
use crate::record::{decode, encode};
use crate::repository::names::{Baseline, Manifest, Name, ObjectId};
use crate::{BackupTime, PartitionFilter, Repository};
use futures_util::TryStreamExt;
use object_store::ObjectStoreExt;
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;
use tokio::time::timeout;
use troupe_base::clock::{WallMs, simulate_clocks};
use troupe_base::format::FormatVersion;
use troupe_test_fakes::effort::tried;

const DAY_MS: u64 = 86_400_000;

/// The most items with which a partition is still a single chunk.
const ITEMS: u32 = 13;

/// A series of backups of a cluster that changes between them.
struct Series {
    world: World,
    /// The items of each backup.
    states: BTreeMap<BackupTime, Items>,
    /// For each value, the last UTC day on which a backup found it in the cluster.
    last_seen: BTreeMap<Vec<u8>, u64>,
    effects: BTreeSet<&'static str>,
}

/// Returns a cluster with `partitions` partitions, each of which is one chunk.
fn with_full_chunks(seed: u64, partitions: u32) -> World {
    let world = World::new(seed);
    for at in 0..partitions * ITEMS {
        overwrite(&world.cluster, at / ITEMS, at % ITEMS);
    }
    world
}

/// Gives an item a value that no item has had before.
fn overwrite(cluster: &Model, partition: u32, item: u32) {
    let value = [(); 2].map(|()| cluster.below(u32::MAX).to_be_bytes());
    cluster.set(key(partition, item), Some(value.concat()));
}

async fn newest(world: &World) -> Manifest {
    let newest = world.repository.manifests().try_next().await.unwrap();
    newest.unwrap()
}

/// Returns the layers of each chunk of a backup, oldest first. Needs the private key.
pub(super) async fn layers(repository: &Repository, manifest: Manifest) -> Vec<Vec<ObjectId>> {
    let contents = repository.contents(manifest).await.unwrap();
    let mut chunks = Vec::new();
    for scan in contents.buckets.values() {
        let baseline: Baseline = repository.get(Name::Items(scan.baseline)).await.unwrap();
        for id in baseline.chunks {
            let bases = repository.layer(id).await.unwrap().bases;
            assert!(bases.iter().all(|base| baseline.others.contains(&base.id)));
            chunks.push(bases.iter().map(|base| base.id).chain([id]).collect());
        }
    }
    chunks
}

#[tokio::test(start_paused = true)]
async fn every_backup_of_a_series_restores_whatever_happens_to_its_predecessors() {
    let mut effects = BTreeSet::new();
    // The cluster into which backups are restored has the id of seed 0.
    for seed in 1..=tried(24, 4) {
        println!("seed {seed}");
        let mut series = Series::new(seed);
        for step in 0..30 {
            // Some repositories begin in the format of release 0.1.0.
            let is_old = seed % 4 >= 2 && step < 3;
            let format = [FormatVersion::V0_2, FormatVersion::FIRST][usize::from(is_old)];
            series.world.cluster.format.set(format);
            series.step().await;
        }
        series.check_all().await;
        effects.append(&mut series.effects);
    }
    assert_eq!(
        Vec::from_iter(effects),
        ["a base is damaged", "a chunk has three layers", "a prune"]
    );
}

impl Series {
    fn new(seed: u64) -> Series {
        let mut world = with_full_chunks(seed, 4);
        if seed % 2 == 1 {
            world.use_keys(Some(private_keys(IDENTITY)), Some(recipient()));
        }
        Series {
            world,
            states: BTreeMap::new(),
            last_seen: BTreeMap::new(),
            effects: BTreeSet::new(),
        }
    }

    async fn step(&mut self) {
        self.change();
        self.back_up().await;

        let world = &self.world;
        match world.cluster.below(10) {
            0 => {
                self.check_all().await;
                world.prune(world.cluster.below(3).into()).await.unwrap();
                self.check_all().await;
                self.effects.insert("a prune");
            }
            1 | 2 => self.back_up_over_damage().await,
            3 => {
                self.change();
                let lifetime = Duration::from_millis(world.cluster.below(900).into());
                let _ = timeout(lifetime, world.create()).await;
                world.expire_leases().await;
                for time in world.times().await {
                    let items = world.cluster.items();
                    self.states.entry(time).or_insert(items);
                }
                self.record_values();
            }
            4 | 5 => {
                let days = u64::from(1 + world.cluster.below(5));
                simulate_clocks(WallMs(BackupTime::now().0 + days * DAY_MS));
                // Dropped values must also leave a chunk that does not change any more.
                self.back_up().await;
            }
            _ => {}
        }
    }

    /// Overwrites, deletes and adds items. A partition with more than [`ITEMS`] items is split.
    fn change(&self) {
        let cluster = &self.world.cluster;
        for _ in 0..=cluster.below(4) {
            let partition = cluster.below(5);
            match cluster.below(12) {
                0 | 1 => cluster.set(key(partition, cluster.below(ITEMS)), None),
                2 => (ITEMS..ITEMS + 4).for_each(|item| cluster.set(key(partition, item), None)),
                3 => overwrite(cluster, partition, ITEMS + cluster.below(4)),
                _ => overwrite(cluster, partition, cluster.below(ITEMS)),
            }
        }
    }

    fn record_values(&mut self) {
        let today = BackupTime::now().day();
        let values = self.world.cluster.items().into_values();
        self.last_seen.extend(values.map(|value| (value, today)));
    }

    /// Makes a backup, and checks its items and what else its layers contain.
    async fn back_up(&mut self) {
        let time = self.world.create().await.unwrap().time;
        self.record_values();
        let world = &self.world;
        self.states.insert(time, world.cluster.items());
        assert_eq!(world.restored(None).await.unwrap(), world.cluster.items());

        for chunk in layers(&world.repository, newest(world).await).await {
            assert!(chunk.len() == 1 || world.cluster.format.get() != FormatVersion::FIRST);
            self.effects
                .extend((chunk.len() > 2).then_some("a chunk has three layers"));
            for id in chunk {
                let layer = world.repository.layer(id).await.unwrap();
                let values = layer.records.iter().flat_map(|it| &it.values).flatten();
                for value in values {
                    assert!(time.day() <= self.last_seen[&value.bytes] + DROPPED_DAYS_MAX);
                }

                for record in layer.records.iter().filter(|it| !it.is_deleted()) {
                    let key = (record.partition.clone(), record.sort_key.clone());
                    assert!(self.states[&time].contains_key(&key), "{key:?} was deleted");
                }

                // Release 0.1.0 must reject exactly the deltas by their format byte.
                let path = Name::Items(id).to_string().into();
                let object = world.store.get(&path).await.unwrap().bytes().await.unwrap();
                assert_eq!(object[6], if layer.bases.is_empty() { 5 } else { 6 });
            }
        }
    }

    /// Damages an object of the newest backup, and checks that the next backup does not need it.
    async fn back_up_over_damage(&mut self) {
        let world = &self.world;
        let manifest = newest(world).await;
        let chunks = layers(&world.repository, manifest).await;
        let bases = chunks.iter().flat_map(|chunk| &chunk[..chunk.len() - 1]);
        let bases: Vec<Name> = bases.copied().map(Name::Items).collect();

        let mut names = bases.clone();
        if names.is_empty() || world.cluster.below(2) == 0 {
            let contents = world.repository.contents(manifest).await.unwrap();
            names = world.repository.needed(manifest).await.unwrap();
            names.retain(|name| matches!(name, Name::Items(_)));
            names.push(Name::Items(contents.buckets[&BUCKET].baseline));
            names.push(Name::Contents(manifest.run, manifest.contents));
        }
        let name = names[world.cluster.below(names.len() as u32) as usize];
        let intact = damage(world, name, Fault::ALL[world.cluster.below(3) as usize]).await;

        let found = world.verify().await;
        let faults = found.errors.iter().map(|it| (it.object.clone(), it.to));
        assert_eq!(
            Vec::from_iter(faults),
            [(name.to_string(), Some(manifest.time))]
        );
        if bases.contains(&name) {
            let error = world.restored(None).await.unwrap_err().to_string();
            assert!(error.contains(&name.to_string()), "{error}");
            self.effects.insert("a base is damaged");
        }

        if world.cluster.below(2) == 0 {
            self.change();
        }
        self.back_up().await;
        let world = &self.world;
        let found = world.verify().await;
        assert_eq!(found.newest_intact, Some(newest(world).await.time));
        repair(world, name, intact).await;
    }

    async fn check_all(&self) {
        let world = &self.world;
        assert!(world.verify().await.errors.is_empty());
        for time in world.times().await {
            let partition = key(world.cluster.below(5), 0).0;
            let mut expected = self.states[&time].clone();
            assert_eq!(world.restored(Some(time)).await.unwrap(), expected);

            expected.retain(|key, _| key.0 == partition);
            let target = Model::new(0);
            let restored = world.restore(&target, Some(time), PartitionFilter::One(partition));
            assert_eq!(restored.await.unwrap().0, expected);
        }
    }
}

#[tokio::test(start_paused = true)]
async fn a_backup_without_the_private_key_uploads_only_the_changed_items_and_reuses_its_deltas() {
    for first_format in [FormatVersion::FIRST, FormatVersion::V0_2] {
        let mut world = with_full_chunks(1, 6);
        world.use_keys(None, Some(recipient()));
        // After an upgrade, a backup adds the fingerprints to the chunks that already exist.
        for format in [first_format, FormatVersion::V0_2] {
            world.cluster.format.set(format);
            world.create().await.unwrap();
        }
        let before = world.paths().await;

        (0..6).for_each(|partition| overwrite(&world.cluster, partition, partition));
        world.create().await.unwrap();
        world.cluster.items_read.take();
        world.create().await.unwrap();
        assert_eq!(world.cluster.items_read.get(), 0);

        world.use_keys(Some(private_keys(IDENTITY)), None);
        let chunks = layers(&world.repository, newest(&world).await).await;
        assert_eq!(chunks.len(), 6);
        for chunk in chunks {
            let [base, delta] = chunk[..] else {
                panic!("{chunk:?}")
            };
            assert!(before.contains(&Name::Items(base).to_string().into()));
            assert_eq!(
                world.repository.layer(delta).await.unwrap().records.len(),
                1
            );
        }
    }
}

#[test]
fn the_hashes_of_items_depend_on_the_authentication_key_and_on_the_salt() {
    let hash = |recipient, salt: u8| {
        let repository = super::world::slow(&std::sync::Arc::default(), None, recipient);
        repository.hasher(&salt).hash(b"item")
    };
    let keyed = hash(Some(recipient()), 0);
    assert!(keyed != hash(None, 0) && keyed != hash(Some(recipient()), 1));
}

#[tokio::test(start_paused = true)]
async fn a_continuous_backup_keeps_no_overwritten_value_after_its_scan() {
    let world = with_full_chunks(1, 1);
    world.create().await.unwrap();
    overwrite(&world.cluster, 0, 0);
    world.create().await.unwrap();
    world.ship(1).await.unwrap();
    let chunks = layers(&world.repository, newest(&world).await).await;
    assert_eq!(chunks.concat().len(), 1);
}

#[tokio::test(start_paused = true)]
async fn scans_that_disagree_on_which_item_has_expired_do_not_confuse_the_positions_in_a_base() {
    let world = with_full_chunks(1, 1);
    for (expired, is_changed) in [(0, false), (ITEMS - 1, false), (ITEMS - 1, true)] {
        world.cluster.intercept(move |request, answer| {
            let Request::Items { .. } = request else {
                return Ok(answer);
            };
            let mut pages: Vec<ItemsPage> = decode(&answer).unwrap();
            for (record, _) in pages.iter_mut().flat_map(|page| &mut page.items) {
                record.values[0].as_mut().unwrap().expires_ms = Some(u64::MAX / 2);
                if record.sort_key == key(0, expired).1 {
                    record.values.clear();
                }
            }
            Ok(encode(&pages))
        });
        if is_changed {
            overwrite(&world.cluster, 0, 5);
        }

        world.create().await.unwrap();
        let mut expected = world.cluster.items();
        expected.remove(&key(0, expired));
        assert_eq!(world.restored(None).await.unwrap(), expected);
    }
}

#[tokio::test(start_paused = true)]
async fn a_scan_stores_whole_chunks_once_its_baseline_has_no_more_room() {
    let partitions = DELTA_OBJECTS_MAX as u32 / 2 + 10;
    let world = with_full_chunks(1, partitions);
    world.create().await.unwrap();
    for _ in 0..2 {
        (0..partitions).for_each(|partition| overwrite(&world.cluster, partition, 0));
        world.create().await.unwrap();
    }

    let chunks = layers(&world.repository, newest(&world).await).await;
    assert_eq!((chunks[0].len(), chunks.last().unwrap().len()), (2, 1));
    assert_eq!(world.restored(None).await.unwrap(), world.cluster.items());
}
