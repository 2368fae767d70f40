//! Restores from a repository with damaged and missing objects. `seeds/damage.rs` adds random
//! combinations of faults on real engines.

use super::deltas::layers;
use super::model::{BUCKET, Items, Key, Model, TWIN, key};
use super::repository::filled;
use super::world::{IDENTITY, World, private_keys, recipient, slow};
use crate::catalog::{Catalog, KeyEntry};
use crate::cluster::request::Request;
use crate::record::{Record, encode};
use crate::repository::names::{Backup, Baseline, Name};
use crate::repository::order::PointInTime;
use crate::repository::storage::Storage;
use crate::{
    BackupError, BackupRequest, BackupTime, Cluster, ClusterAccess, KeyBound, KeyGap,
    MissingExtent, PartitionFilter, Repository, RepositoryLocation, Restore, RestoreMode,
    RestoreOptions, RestoreReport, RestoreTime,
};
use age::secrecy::ExposeSecret;
use futures_util::future::LocalBoxFuture;
use object_store::ObjectStoreExt;
use std::cell::Cell;
use std::fs;
use std::rc::Rc;
use std::time::Duration;
use tokio::time::sleep;

const LIVE: &[u8] = b"written after the backup";

#[derive(Clone, Copy, Debug)]
pub(super) enum Fault {
    FlippedBit,
    Truncated,
    Deleted,
}

impl Fault {
    pub(super) const ALL: [Fault; 3] = [Fault::FlippedBit, Fault::Truncated, Fault::Deleted];

    /// Returns what is left of `object` after the fault at `offset`, modulo its length.
    pub(super) fn applied(self, object: &[u8], offset: usize) -> Option<Vec<u8>> {
        let mut bytes = object.to_vec();
        match self {
            Fault::FlippedBit => bytes[offset % object.len()] ^= 1 << (offset % 8),
            Fault::Truncated => bytes.truncate(offset % object.len()),
            Fault::Deleted => return None,
        }
        Some(bytes)
    }
}

/// A model that keeps its items in `missing` mode, as a node does.
struct Live(Model);

impl ClusterAccess for Live {
    fn call<'a>(
        &'a self,
        request: &'a BackupRequest,
    ) -> LocalBoxFuture<'a, Result<Vec<u8>, BackupError>> {
        Box::pin(async {
            let mut request = BackupRequest::decode(&request.encode())?;
            if let Request::Write {
                mode: RestoreMode::Missing,
                records,
                ..
            } = &mut request.0
            {
                let items = self.0.items();
                records.retain(|record| !items.contains_key(&key_of(record)));
            }
            self.0.call(&request).await
        })
    }
}

fn key_of(record: &Record) -> Key {
    (record.partition.clone(), record.sort_key.clone())
}

/// A cluster that has every second one of `items` with another value, and items of its own.
fn live(items: &Items) -> Live {
    let model = Model::new(0);
    let own = (0..9).map(|partition| key(partition, 99));
    for key in items.keys().step_by(2).cloned().chain(own) {
        model.set(key, Some(LIVE.to_vec()));
    }
    Live(model)
}

fn skipping() -> RestoreOptions {
    RestoreOptions {
        bucket: Some("mail".to_owned()),
        partitions: PartitionFilter::All,
        into: None,
        at: None,
        mode: Some(RestoreMode::Exact),
        restores_revoked_access: false,
        restores_expiring_and_jobs: false,
        skips_damaged: true,
    }
}

async fn restore(
    world: &World,
    target: &Live,
    options: &RestoreOptions,
) -> Result<RestoreReport, BackupError> {
    let plan = Restore::plan(Cluster(target), &world.repository, options, &world.meter);
    plan.await?.apply().await
}

/// Damages an object, and returns its intact bytes.
pub(super) async fn damage(world: &World, name: Name, fault: Fault) -> Vec<u8> {
    let path = name.to_string().into();
    let intact = world.store.get(&path).await.unwrap().bytes().await.unwrap();
    match fault.applied(&intact, world.cluster.below(u32::MAX) as usize) {
        Some(bytes) => _ = world.store.put(&path, bytes.into()).await.unwrap(),
        None => world.store.delete(&path).await.unwrap(),
    }
    intact.to_vec()
}

pub(super) async fn repair(world: &World, name: Name, intact: Vec<u8>) {
    let path = name.to_string().into();
    world.store.put(&path, intact.into()).await.unwrap();
}

async fn newest(world: &World) -> Backup {
    let manifest = world.repository.newest(PointInTime::END).await.unwrap();
    world.repository.backup(manifest.unwrap()).await.unwrap()
}

async fn chunks(world: &World) -> Vec<Name> {
    let name = Name::Items(newest(world).await.contents.buckets[&BUCKET].baseline);
    let Baseline { chunks, .. } = world.repository.get(name).await.unwrap();
    chunks.into_iter().map(Name::Items).collect()
}

async fn keys_in(world: &World, name: Name) -> Vec<Key> {
    let records: Vec<Record> = world.repository.get(name).await.unwrap();
    records.iter().map(key_of).collect()
}

/// Returns whether `gap` contains the key.
pub(super) fn contains(gap: &KeyGap, partition: &str, sort_key: &str) -> bool {
    let order = |bound: &KeyBound| {
        (bound.partition_key.as_str(), bound.sort_key.as_str()).cmp(&(partition, sort_key))
    };
    gap.after.as_ref().is_none_or(|it| order(it).is_lt())
        && gap.before.as_ref().is_none_or(|it| order(it).is_gt())
}

/// A continuous backup of two runs, with one object of changes for each step. Also returns the
/// time of each step.
async fn with_changes() -> (World, Vec<BackupTime>) {
    let world = filled(8);
    let mut times = Vec::new();
    for run in 0..2 {
        let write = async {
            for step in 2 * run..2 * run + 2 {
                sleep(Duration::from_secs(3)).await;
                times.push(BackupTime::now());
                world.cluster.set(key(step, 0), None);
                world.cluster.set(key(step, 1), Some(vec![step as u8]));
                world.cluster.set(key(step, 7), Some(vec![step as u8]));
                world.cluster.set(key(7, 2), Some(vec![step as u8]));
            }
        };
        tokio::join!(world.ship(9), write).0.unwrap();
    }
    (world, times)
}

#[tokio::test(start_paused = true)]
async fn no_fault_in_any_object_costs_a_live_item_or_goes_unreported() {
    let (world, _) = with_changes().await;
    check_each_fault(&world).await;

    let world = filled(8);
    (0..12).for_each(|item| world.cluster.set(key(1, item), Some(vec![0])));
    world.create().await.unwrap();
    world.cluster.set(key(1, 4), Some(vec![1]));
    world.cluster.set(key(1, 5), Some(vec![2]));
    world.create().await.unwrap();
    let chunks = layers(&world.repository, newest(&world).await.manifest).await;
    assert!(chunks.iter().any(|layers| layers.len() > 1));
    check_each_fault(&world).await;
}

/// Damages each object in each way, and restores the newest backup into a live cluster.
async fn check_each_fault(world: &World) {
    let wanted = world.cluster.items();
    let strict = RestoreOptions {
        skips_damaged: false,
        ..skipping()
    };

    for path in world.paths().await {
        let Some(name) = Name::parse(path.as_ref()) else {
            continue;
        };
        for fault in Fault::ALL {
            let intact = damage(world, name, fault).await;
            let refusal = restore(world, &live(&wanted), &strict).await.err();
            let target = live(&wanted);
            let before = target.0.items();
            let report = restore(world, &target, &skipping()).await.unwrap();
            let after = target.0.items();
            repair(world, name, intact).await;

            let Some(refusal) = refusal.map(|error| error.to_string()) else {
                assert!(report.missing.is_empty(), "{name}");
                assert_eq!(after, wanted, "{name}");
                continue;
            };
            assert!(refusal.contains(path.as_ref()) && refusal.contains("--skip-damaged"));
            let [missing] = &report.missing[..] else {
                panic!("{name}, {fault:?}: {report:?}")
            };
            assert_eq!(missing.objects, [name.to_string()]);

            for key in before.keys().chain(wanted.keys()).chain(after.keys()) {
                let is_kept = after.get(key) == before.get(key);
                let is_excused = match &missing.extent {
                    MissingExtent::Items(gap) => {
                        is_kept && contains(gap, key.0.as_str(), key.1.as_str())
                    }
                    MissingExtent::Writes { .. } => is_kept || !before.contains_key(key),
                    MissingExtent::Settings => false,
                };
                let is_restored = after.get(key) == wanted.get(key);
                assert!(is_restored || is_excused, "{name}, {fault:?}: {key:?}");
            }
        }
    }
}

#[tokio::test(start_paused = true)]
async fn a_damaged_chunk_costs_only_its_own_items_with_any_choice_of_partitions() {
    let world = filled(8);
    world.create().await.unwrap();
    let filters = (0..8).map(|partition| PartitionFilter::One(key(partition, 0).0));
    let filters = Vec::from_iter(filters.chain([PartitionFilter::All]));

    for chunk in chunks(&world).await {
        let lost = keys_in(&world, chunk).await;
        let intact = damage(&world, chunk, Fault::FlippedBit).await;
        for filter in &filters {
            let options = RestoreOptions {
                partitions: filter.clone(),
                ..skipping()
            };
            let target = Live(Model::new(0));
            let report = restore(&world, &target, &options).await.unwrap();

            let is_chosen = |key: &Key| match filter {
                PartitionFilter::One(partition) => key.0 == *partition,
                _ => true,
            };
            let mut expected = world.cluster.items();
            expected.retain(|key, _| is_chosen(key) && !lost.contains(key));
            assert_eq!(target.0.items(), expected, "{chunk}, {filter:?}");
            assert!(!report.missing.is_empty() || !lost.iter().any(is_chosen));
        }
        repair(&world, chunk, intact).await;
    }
}

#[tokio::test(start_paused = true)]
async fn skipped_changes_are_dated_and_only_later_changes_overwrite_or_delete() {
    let (world, times) = with_changes().await;
    let changes = Vec::from_iter(newest(&world).await.bucket(BUCKET).unwrap().changes());
    assert_eq!(changes.len(), times.len());
    damage(&world, changes[1], Fault::Truncated).await;

    let target = Live(Model::new(0));
    let keys = [(0, 0), (0, 1), (1, 7), (2, 0), (2, 1), (7, 2), (7, 99)];
    let keys = keys.map(|(partition, item)| key(partition, item));
    for key in &keys {
        target.0.set(key.clone(), Some(LIVE.to_vec()));
    }
    let report = restore(&world, &target, &skipping()).await.unwrap();

    let items = target.0.items();
    let kept = Some(LIVE);
    assert_eq!(
        keys.map(|key| items.get(&key).map(Vec::as_slice)),
        [kept, kept, kept, None, Some(&[2]), Some(&[3]), kept]
    );
    // The skipped object has deleted this item, so it returns, and the report says why.
    assert!(items.contains_key(&key(1, 0)));
    let MissingExtent::Writes { from, to } = report.missing[0].extent else {
        panic!("{report:?}")
    };
    assert!((times[0]..=times[1]).contains(&from.unwrap()), "{report:?}");
    assert!((times[1]..times[2]).contains(&to), "{report:?}");
}

#[tokio::test(start_paused = true)]
async fn the_only_backup_is_restored_without_its_manifest_but_not_without_its_contents() {
    let world = filled(3);
    world.create().await.unwrap();
    let manifest = newest(&world).await.manifest;

    damage(&world, Name::Manifest(manifest), Fault::Deleted).await;
    let target = Live(Model::new(0));
    restore(&world, &target, &skipping()).await.unwrap();
    assert_eq!(target.0.items(), world.cluster.items());

    let contents = Name::Contents(manifest.run, manifest.contents);
    damage(&world, contents, Fault::FlippedBit).await;
    let error = restore(&world, &target, &skipping()).await.unwrap_err();
    assert!(matches!(error, BackupError::ContentsLost(_)), "{error}");
}

#[tokio::test(start_paused = true)]
async fn an_earlier_backup_that_replaces_an_unreadable_one_undoes_nothing_even_when_repeated() {
    let world = filled(3);
    let earlier = world.create().await.unwrap().time;
    world.cluster.set(key(0, 0), Some(LIVE.to_vec()));
    world.cluster.set(key(0, 9), Some(LIVE.to_vec()));
    world.create().await.unwrap();
    let manifest = newest(&world).await.manifest;
    let contents = Name::Contents(manifest.run, manifest.contents);
    damage(&world, contents, Fault::Truncated).await;

    let target = Live(world.cluster.copy());
    let mut options = skipping();
    for _ in 0..2 {
        let report = restore(&world, &target, &options).await.unwrap();
        assert_eq!((report.time, report.missing.len()), (earlier, 1));
        assert_eq!(target.0.items(), world.cluster.items());
        options.at = Some(RestoreTime::At(report.selected_time));
    }
}

#[tokio::test(start_paused = true)]
async fn without_its_catalog_a_bucket_gets_its_name_from_another_backup_but_no_key_returns() {
    let mut world = filled(3);
    world.options.has_plaintext_secrets = true;
    world.cluster.has_twin.set(true);
    world.cluster.keys.borrow_mut().push(KeyEntry {
        id: "revoked".to_owned(),
        name: String::new(),
        secret: Some("secret".to_owned()),
        expires_ms: None,
        may_create_buckets: false,
        is_imported: false,
        limits: troupe_control::Limits::default(),
    });
    world.create().await.unwrap();
    let first = newest(&world).await.manifest;
    world.cluster.keys.take();
    world.create().await.unwrap();
    let last = newest(&world).await.manifest;
    damage(&world, Name::Catalog(last.run, 0), Fault::FlippedBit).await;

    let everything = RestoreOptions {
        bucket: None,
        ..skipping()
    };
    let report = restore(&world, &Live(Model::new(0)), &everything).await;
    let report = report.unwrap();
    let names = Vec::from_iter(report.buckets.iter().map(|bucket| &bucket.name));
    assert_eq!(names, ["mail", "twin"]);
    assert_eq!((report.time, report.keys.len()), (last.time, 0));

    // Without any catalog, the error shows the id by which the bucket can be restored.
    damage(&world, Name::Catalog(first.run, 0), Fault::Deleted).await;
    let twin = RestoreOptions {
        bucket: Some("twin".to_owned()),
        ..skipping()
    };
    let error = restore(&world, &Live(Model::new(0)), &twin).await;
    let id = TWIN.to_string();
    assert!(error.unwrap_err().to_string().contains(&id));
}

#[tokio::test(start_paused = true)]
async fn an_object_that_is_damaged_after_the_plan_stops_the_restore() {
    let world = filled(8);
    world.create().await.unwrap();
    let target = live(&world.cluster.items());
    let options = skipping();
    let plan = Restore::plan(Cluster(&target), &world.repository, &options, &world.meter);
    let plan = plan.await.unwrap();

    damage(&world, chunks(&world).await[1], Fault::Deleted).await;
    let error = plan.apply().await.unwrap_err();
    assert!(matches!(error, BackupError::Skippable(_)), "{error}");
}

/// Local copies would delete the items that the restore lacks, and they may be the last copies.
#[tokio::test(start_paused = true)]
async fn an_incomplete_restore_does_not_adopt_the_history_of_the_backup() {
    let world = filled(3);
    world.create().await.unwrap();
    let manifest = newest(&world).await.manifest;
    let name = Name::Catalog(manifest.run, manifest.contents);
    let mut catalog: Catalog = world.repository.get(name).await.unwrap();
    catalog.marker_keys = Some(troupe_causality::MarkerKeys::default());
    catalog.past_history = vec![Default::default()];
    world.repository.put(name, &catalog).await.unwrap();

    let adopts = async || {
        let has_adopted = Rc::new(Cell::new(false));
        let seen = Rc::clone(&has_adopted);
        let target = Live(Model::new(0));
        target.0.intercept(move |request, answer| {
            if let Request::SetOrigin(_, backup) = request {
                seen.set(seen.get() || !backup.history.is_empty());
            }
            Ok(answer)
        });
        restore(&world, &target, &skipping()).await.unwrap();
        has_adopted.get()
    };
    assert!(adopts().await);
    for name in [chunks(&world).await[0], Name::Manifest(manifest)] {
        let intact = damage(&world, name, Fault::FlippedBit).await;
        assert!(!adopts().await, "{name}");
        repair(&world, name, intact).await;
    }
}

#[tokio::test(start_paused = true)]
async fn a_wrong_key_is_not_skipped() {
    let mut world = filled(3);
    world.use_keys(Some(private_keys(IDENTITY)), Some(recipient()));
    world.create().await.unwrap();
    let target = Live(Model::new(0));

    // A chunk with the right checksum, but without the repository's key.
    let chunk = chunks(&world).await[0];
    let unknown_peer = slow(&world.store, None, None);
    unknown_peer.cluster.set(Some(world.cluster.id));
    let forged = unknown_peer.pack(chunk, &encode(&Vec::<Record>::new()), None);
    repair(&world, chunk, forged.unwrap()).await;

    #[expect(deprecated, reason = "`age-keygen` makes X25519 keys by default")]
    let other = age::x25519::Identity::generate().to_string();
    for (identity, reason) in [
        (Some(IDENTITY), "is not authentic"),
        (Some(other.expose_secret()), "is not authentic"),
        (None, "is encrypted"),
    ] {
        world.use_keys(identity.map(private_keys), None);
        let error = restore(&world, &target, &skipping()).await.unwrap_err();
        assert!(error.to_string().contains(reason), "{error}");
    }
    assert!(target.0.items().is_empty());
}

#[tokio::test(start_paused = true)]
async fn an_io_error_is_not_skipped_and_names_its_file() {
    let (mut world, _) = with_changes().await;
    let backup = newest(&world).await;
    let manifest = backup.manifest;
    let names = [
        chunks(&world).await[0],
        backup.bucket(BUCKET).unwrap().changes().next().unwrap(),
        Name::Items(backup.contents.buckets[&BUCKET].baseline),
        Name::Catalog(manifest.run, manifest.contents),
        Name::Contents(manifest.run, manifest.contents),
        Name::Manifest(manifest),
    ];

    let folder = tempfile::tempdir().unwrap();
    for path in world.paths().await {
        let bytes = world.store.get(&path).await.unwrap().bytes().await.unwrap();
        let file = folder.path().join(path.as_ref());
        fs::create_dir_all(file.parent().unwrap()).unwrap();
        fs::write(file, bytes).unwrap();
    }
    let storage = Storage::folder(folder.path().to_owned());
    let location = RepositoryLocation::Folder(folder.path().to_owned());
    world.repository = Repository::new(storage, location, None, None);

    for name in names {
        // A directory can be opened, but every read of it fails.
        let file = folder.path().join(name.to_string());
        let intact = fs::read(&file).unwrap();
        fs::remove_file(&file).unwrap();
        fs::create_dir(&file).unwrap();

        let error = restore(&world, &Live(Model::new(0)), &skipping()).await;
        let error = error.unwrap_err();
        assert!(matches!(error, BackupError::Store { .. }), "{error}");
        assert!(error.to_string().contains(&name.to_string()), "{error}");
        fs::remove_dir(&file).unwrap();
        fs::write(&file, intact).unwrap();
    }
}
