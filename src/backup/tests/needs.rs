//! Tests of which objects backups depend on when runs take over from each other, and when some runs
//! cover only some buckets.

use super::model::{Model, key};
use super::repository::{before_midnight, ship_changes, thinned};
use super::world::{IDENTITY, World, private_keys, recipient};
use crate::repository::names::{Baseline, Manifest, Name};
use crate::{
    BackupError, BackupTime, Cluster, PartitionFilter, Restore, RestoreMode, RestoreOptions,
    Retention,
};
use futures_util::TryStreamExt;
use object_store::ObjectStoreExt;
use std::collections::BTreeSet;
use std::time::Duration;
use tokio::time::timeout;
use troupe_base::clock::{WallMs, simulate_clocks};
use troupe_base::ids::PartitionKey;

/// One item, in each of two buckets.
fn small() -> World {
    let world = World::new(1);
    world.cluster.has_twin.set(true);
    world.cluster.set(key(0, 0), Some(vec![1]));
    before_midnight(3600);
    world
}

/// Two continuous runs, of which the second inherits changes. One partition is large.
async fn taken_over() -> World {
    let world = small();
    (0..16).for_each(|item| world.cluster.set(key(9, item), Some(vec![1])));
    for _ in 0..2 {
        ship_changes(&world, 3).await;
    }
    world
}

/// The newest first.
async fn manifests(world: &World) -> Vec<Manifest> {
    world.repository.manifests().try_collect().await.unwrap()
}

async fn needed(world: &World, manifest: Manifest) -> BTreeSet<Name> {
    let mut names = BTreeSet::from_iter(world.repository.needed(manifest).await.unwrap());
    let contents = world.repository.contents(manifest).await.unwrap();
    names.extend(
        contents
            .buckets
            .values()
            .map(|scan| Name::Items(scan.baseline)),
    );
    names.extend([
        Name::Contents(manifest.run, manifest.contents),
        Name::Manifest(manifest),
    ]);
    names
}

async fn stored(world: &World) -> BTreeSet<Name> {
    let paths = world.paths().await;
    paths
        .iter()
        .filter_map(|path| Name::parse(path.as_ref()))
        .collect()
}

#[tokio::test(start_paused = true)]
async fn verify_misses_no_object_of_either_run_or_bucket_after_a_takeover() {
    let world = taken_over().await;
    let mut needs = Vec::new();
    for manifest in manifests(&world).await {
        needs.push((manifest.time, needed(&world, manifest).await));
    }
    let changed = needs[0].1.iter().filter_map(|name| match name {
        Name::Changes(run, bucket, _) => Some((run, bucket)),
        _ => None,
    });
    assert_eq!(changed.collect::<BTreeSet<_>>().len(), 4);

    for name in &needs[0].1 {
        let path = name.to_string().into();
        let object = world.store.get(&path).await.unwrap().bytes().await.unwrap();
        world.store.delete(&path).await.unwrap();
        let found = world.verify().await;
        let (affected, intact): (Vec<_>, Vec<_>) =
            needs.iter().partition(|(_, names)| names.contains(name));
        let faults = found
            .errors
            .iter()
            .map(|it| (it.object.clone(), it.backups as usize));
        assert_eq!(Vec::from_iter(faults), [(name.to_string(), affected.len())]);
        assert_eq!(found.newest_intact, intact.first().map(|(time, _)| *time));
        assert!(found.has_fault_since);
        world.store.put(&path, object.into()).await.unwrap();
    }
}

#[tokio::test(start_paused = true)]
async fn verify_since_a_time_counts_exactly_the_backups_from_then_on() {
    let world = small();
    for _ in 0..3 {
        world.create().await.unwrap();
    }
    let all = manifests(&world).await;
    let lose = async |of: Manifest| {
        let catalog = Name::Catalog(of.run, of.contents);
        world.repository.delete(&[catalog]).await.unwrap();
    };
    let since = async |time| {
        let found = crate::verify(&world.repository, Some(time), &world.meter)
            .await
            .unwrap();
        (found.has_fault_since, found.has_intact_since)
    };

    lose(all[2]).await;
    assert_eq!(since(all[2].complete_until).await, (true, true));
    assert_eq!(since(all[1].complete_until).await, (false, true));
    assert_eq!(since(BackupTime::now()).await, (false, false));
    lose(all[0]).await;
    assert_eq!(since(all[1].complete_until).await, (true, true));
    assert_eq!(since(all[0].complete_until).await, (true, false));
}

#[tokio::test(start_paused = true)]
async fn a_prune_after_a_takeover_leaves_exactly_what_is_needed_and_a_dry_run_all() {
    let world = taken_over().await;
    let newest = manifests(&world).await[0];
    let mut expected = needed(&world, newest).await;
    expected.extend([Name::Repository, Name::CommitMarker(newest)]);

    let before = stored(&world).await;
    let retention = Retention {
        keep: Duration::ZERO,
        thin: None,
    };
    let planned = crate::prune(&world.repository, retention, true, &world.meter)
        .await
        .unwrap();
    assert_eq!(stored(&world).await, before);

    let pruned = world.prune(0).await.unwrap();
    assert_eq!(stored(&world).await, expected);
    assert_eq!(planned.deleted_bytes, pruned.deleted_bytes);
}

#[tokio::test(start_paused = true)]
async fn a_prune_keeps_the_newest_backup_of_each_bucket_and_of_the_whole_cluster() {
    // The bucket of each backup, or "" for all, and the backups that remain.
    for (buckets, kept) in [
        (["", "", "mail", "mail"], vec![3, 1]),
        (["", "twin", "mail", "mail"], vec![3, 1, 0]),
        (["twin", "twin", "mail", "mail"], vec![3, 1]),
        (["", "twin", "mail", ""], vec![3]),
    ] {
        for is_thinned in [false, true] {
            let mut world = small();
            let mut times = Vec::new();
            for bucket in buckets {
                world.options.buckets = bucket.split_whitespace().map(str::to_owned).collect();
                times.push(world.create().await.unwrap().time);
            }
            simulate_clocks(WallMs(BackupTime::now().0 + 86_400_000));
            let retention = Retention {
                keep: Duration::ZERO,
                thin: is_thinned.then_some(Duration::ZERO),
            };
            crate::prune(&world.repository, retention, false, &world.meter)
                .await
                .unwrap();
            let expected = Vec::from_iter(kept.iter().map(|at| times[*at]));
            assert_eq!(world.times().await, expected, "{buckets:?}");
            assert!(world.verify().await.errors.is_empty());
        }
    }
}

#[tokio::test(start_paused = true)]
async fn a_day_is_not_thinned_if_its_first_or_its_last_backup_lacks_an_object() {
    for lacking in [None, Some(0), Some(2)] {
        let world = small();
        for _ in 0..3 {
            world.ship(1).await.unwrap();
        }
        let day = manifests(&world).await;
        if let Some(at) = lacking {
            let catalog = Name::Catalog(day[at].run, day[at].contents);
            world.repository.delete(&[catalog]).await.unwrap();
        }
        before_midnight(0);
        world.create().await.unwrap();
        let kept = thinned(&world).await;
        assert_eq!(kept[1].contains(&day[1].time), lacking.is_some());
        assert!(kept[1].contains(&day[0].time) && kept[1].contains(&day[2].time));
    }
}

#[tokio::test(start_paused = true)]
async fn a_day_is_not_thinned_to_a_backup_of_some_buckets() {
    let mut world = small();
    let whole = world.create().await.unwrap().time;
    world.options.buckets = vec!["mail".to_owned()];
    world.create().await.unwrap();
    before_midnight(0);
    world.create().await.unwrap();
    assert!(thinned(&world).await[1].contains(&whole));
}

#[tokio::test(start_paused = true)]
async fn an_encrypted_run_encrypts_items_changes_and_catalogs_and_builds_on_nothing_plain() {
    let mut world = small();
    ship_changes(&world, 3).await;
    world.use_keys(None, Some(recipient()));
    ship_changes(&world, 3).await;

    let newest = manifests(&world).await[0];
    let mut private = world.repository.needed(newest).await.unwrap();
    assert!(private.iter().any(|name| matches!(name, Name::Changes(..))));
    for scan in world
        .repository
        .contents(newest)
        .await
        .unwrap()
        .buckets
        .values()
    {
        let Baseline { others, .. } = world
            .repository
            .get(Name::Items(scan.baseline))
            .await
            .unwrap();
        private.retain(|name| !others.iter().any(|list| *name == Name::Items(*list)));
    }
    for name in private {
        let read = world.repository.content(name).await;
        assert!(matches!(read, Err(BackupError::NoIdentity)), "{name}");
    }

    let items = world.cluster.items();
    world.use_keys(Some(private_keys(IDENTITY)), None);
    assert_eq!(world.restored(None).await.unwrap(), items);
}

/// The model applies every record that it gets, so this shows which ones a restore sends.
#[tokio::test(start_paused = true)]
async fn each_mode_sends_only_the_chosen_partitions_and_only_an_exact_one_deletes() {
    let item = |partition, number| (PartitionKey::new(partition).unwrap(), key(0, number).1);
    let partitions = ["a", "b", "bb", "c"];
    let world = World::new(1);
    // Item 0 is scanned, 1 is changed, 2 is deleted, 3 is added, and 4 is only in the target.
    for partition in partitions {
        (0..3).for_each(|number| world.cluster.set(item(partition, number), Some(vec![0])));
    }
    world.ship(1).await.unwrap();
    for partition in partitions {
        for (number, value) in [(1, Some(vec![1])), (2, None), (3, Some(vec![3]))] {
            world.cluster.set(item(partition, number), value);
        }
    }
    world.ship(1).await.unwrap();

    let chosen = item("b", 0).0;
    for (filter, admitted) in [
        (PartitionFilter::All, &partitions[..]),
        (PartitionFilter::One(chosen.clone()), &["b"]),
        (PartitionFilter::Prefix(chosen), &["b", "bb"]),
    ] {
        for mode in [
            RestoreMode::Missing,
            RestoreMode::Replace,
            RestoreMode::Exact,
        ] {
            let target = Model::new(0);
            for partition in partitions {
                (0..5).for_each(|number| target.set(item(partition, number), Some(vec![9])));
            }
            let is_admitted = |partition: &PartitionKey| admitted.contains(&partition.as_str());
            let mut expected = target.items();
            expected.retain(|key, _| mode != RestoreMode::Exact || !is_admitted(&key.0));
            let backed_up = world.cluster.items().into_iter();
            expected.extend(backed_up.filter(|(key, _)| is_admitted(&key.0)));

            let options = RestoreOptions {
                bucket: Some("mail".to_owned()),
                partitions: filter.clone(),
                into: None,
                at: None,
                mode: Some(mode),
                restores_revoked_access: false,
                restores_expiring_and_jobs: false,
                skips_damaged: false,
            };
            let plan = Restore::plan(Cluster(&target), &world.repository, &options, &world.meter);
            plan.await.unwrap().apply().await.unwrap();
            assert_eq!(target.items(), expected, "{filter:?}, {mode:?}");
        }
    }
}

#[tokio::test(start_paused = true)]
async fn a_prune_deletes_nothing_whichever_object_the_newest_backup_lacks() {
    let world = taken_over().await;
    let newest = manifests(&world).await[0];
    let mut names = needed(&world, newest).await;
    names.remove(&Name::Manifest(newest));
    for name in names {
        let path = name.to_string().into();
        let object = world.store.get(&path).await.unwrap().bytes().await.unwrap();
        world.store.delete(&path).await.unwrap();
        let before = stored(&world).await;
        assert!(world.prune(0).await.is_err(), "{name}");
        assert_eq!(stored(&world).await, before);
        world.store.put(&path, object.into()).await.unwrap();
    }
}

#[tokio::test(start_paused = true)]
async fn buckets_with_equal_digests_share_no_chunk() {
    let world = taken_over().await;
    let contents = world
        .repository
        .contents(manifests(&world).await[0])
        .await
        .unwrap();
    let mut seen = BTreeSet::new();
    for scan in contents.buckets.values() {
        let Baseline { chunks, others } = world
            .repository
            .get(Name::Items(scan.baseline))
            .await
            .unwrap();
        assert!(!others.is_empty());
        assert!(chunks.into_iter().chain(others).all(|id| seen.insert(id)));
    }
}

#[tokio::test(start_paused = true)]
async fn a_bucket_is_taken_from_the_newest_backup_that_holds_it_unless_it_was_deleted_since() {
    let mut world = small();
    let mut times = Vec::new();
    for bucket in ["", "twin", "mail"] {
        world.options.buckets = bucket.split_whitespace().map(str::to_owned).collect();
        times.push(world.create().await.unwrap().time);
    }
    let chosen = async |world: &World, bucket: Option<&str>| {
        let options = RestoreOptions {
            bucket: bucket.map(str::to_owned),
            partitions: PartitionFilter::All,
            into: None,
            at: None,
            mode: Some(RestoreMode::Missing),
            restores_revoked_access: false,
            restores_expiring_and_jobs: false,
            skips_damaged: false,
        };
        let target = Model::new(0);
        let plan = Restore::plan(Cluster(&target), &world.repository, &options, &world.meter);
        plan.await.map(|restore| restore.report().time)
    };
    for (bucket, time) in [None, Some("twin"), Some("mail")].into_iter().zip(&times) {
        assert_eq!(chosen(&world, bucket).await.unwrap(), *time);
    }
    assert_eq!(world.verify().await.all_as_of, Some(times[1]));

    world.cluster.has_twin.set(false);
    world.options.buckets.clear();
    let last = world.create().await.unwrap().time;
    let refused = chosen(&world, Some("twin")).await;
    assert!(matches!(refused, Err(BackupError::NotInBackup { .. })));
    assert_eq!(world.verify().await.all_as_of, Some(last));
}

#[tokio::test(start_paused = true)]
async fn backups_that_omit_a_bucket_do_not_pass_for_fresh_or_replace_the_last_of_all() {
    for has_whole in [false, true] {
        let world = small();
        let whole = match has_whole {
            true => Some(world.create().await.unwrap().time),
            false => None,
        };
        world.cluster.has_flooded_bucket.set(true);
        assert!(
            timeout(Duration::from_secs(10), world.ship(1))
                .await
                .is_err()
        );
        world.expire_leases().await;

        world.prune(0).await.unwrap();
        let found = world.verify().await;
        assert!(found.newest_intact > whole && found.errors.is_empty());
        assert_eq!(found.all_as_of, whole);
    }
}
