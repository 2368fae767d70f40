//! Tests against an attacker who can write to an encrypted repository but has none of its keys.

use super::model::{Items, key};
use super::repository::{filled, ship_changes};
use super::world::{IDENTITY, World, private_keys, recipient};
use crate::record::encode;
use crate::repository::names::{Manifest, ManifestBody, Name};
use crate::{BackupError, BackupTime};
use object_store::ObjectStoreExt;
use sha2::{Digest, Sha256};
use std::time::Duration;

/// The lengths of an object's header, and of its tag and checksum.
const HEADER: usize = 40;
const TRAILER: usize = 64;

/// Continuous backups of two buckets.
async fn encrypted() -> World {
    let mut world = filled(2);
    world.cluster.has_twin.set(true);
    world.use_keys(Some(private_keys(IDENTITY)), Some(recipient()));
    ship_changes(&world, 4).await;
    world
}

async fn read(world: &World, name: Name) -> Vec<u8> {
    world
        .store
        .get(&name.to_string().into())
        .await
        .unwrap()
        .bytes()
        .await
        .unwrap()
        .to_vec()
}

/// Stores an object under any name, with a right checksum.
async fn forge(world: &World, name: Name, object: &[u8]) {
    let (body, trailer) = object.split_at(object.len() - TRAILER);
    let digest = Sha256::digest([name.to_string().as_bytes(), &[0], body].concat());
    let checksum = Sha256::digest([&digest[..], &trailer[..32]].concat());
    world
        .store
        .put(
            &name.to_string().into(),
            [body, &trailer[..32], &checksum[..]].concat().into(),
        )
        .await
        .unwrap();
}

/// All but `repository`, which holds nothing.
async fn names(world: &World) -> Vec<Name> {
    let paths = world.paths().await;
    paths
        .iter()
        .filter_map(|path| Name::parse(path.as_ref()))
        .filter(|name| *name != Name::Repository)
        .collect()
}

async fn check_refused(world: &World, name: Name, genuine: &Items) {
    let found = world.verify().await;
    let is_named = found
        .errors
        .iter()
        .any(|fault| fault.object == name.to_string() && fault.fault == "not authentic");
    assert!(is_named, "{name}: {found:?}");
    assert!(
        world
            .restored(None)
            .await
            .ok()
            .is_none_or(|items| items == *genuine),
        "{name}"
    );
}

#[tokio::test(start_paused = true)]
#[ignore = "slow: run `.ci/run slow_tests`"]
async fn an_object_that_is_moved_cut_extended_relabelled_or_inflated_is_not_authentic() {
    let world = encrypted().await;
    let genuine = world.restored(None).await.unwrap();
    let names = names(&world).await;
    let bomb = zstd::bulk::compress(&vec![0; 16 << 20], 1).unwrap();
    let mut kinds = Vec::new();
    // Neighbours are of one kind, except at the borders.
    for (&name, &neighbour) in names.iter().zip(names.iter().cycle().skip(1)) {
        let kind = std::mem::discriminant(&name);
        if kinds.iter().filter(|other| **other == kind).count() == 2 {
            continue;
        }
        kinds.push(kind);
        let original = read(&world, name).await;
        let (body, trailer) = original.split_at(original.len() - TRAILER);
        let mut relabelled = original.clone();
        relabelled[HEADER - 1] ^= 1;
        for forged in [
            read(&world, neighbour).await,
            [&body[..body.len() - 1], trailer].concat(),
            [body, &[0], trailer].concat(),
            [body, &[0; TRAILER]].concat(),
            relabelled,
            [&body[..HEADER - 1], &[0], &bomb, trailer].concat(),
        ] {
            forge(&world, name, &forged).await;
            check_refused(&world, name, &genuine).await;
        }
        forge(&world, name, &original).await;
    }
    assert!(kinds.len() >= 10 && world.verify().await.errors.is_empty());
}

#[tokio::test(start_paused = true)]
async fn an_old_backup_that_is_dated_anew_is_neither_restored_nor_fresh_nor_continued() {
    let world = encrypted().await;
    let genuine = world.verify().await.all_as_of;
    let Some(Name::Manifest(old)) = names(&world)
        .await
        .into_iter()
        .find(|name| matches!(name, Name::Manifest(_)))
    else {
        panic!("there is a manifest")
    };
    tokio::time::sleep(Duration::from_secs(3600)).await;
    let redated = Manifest {
        complete_until: BackupTime::now(),
        time: BackupTime::now(),
        ..old
    };
    for name in [Name::Manifest, Name::CommitMarker] {
        forge(&world, name(redated), &read(&world, name(old)).await).await;
    }
    let found = world.verify().await;
    assert_eq!((found.errors.len(), found.all_as_of), (2, genuine));
    assert!(
        world
            .restored(None)
            .await
            .unwrap_err()
            .to_string()
            .contains("not authentic")
    );
    world.cluster.set(key(1, 1), None);
    world.ship(1).await.unwrap();
    assert_eq!(world.restored(None).await.unwrap(), world.cluster.items());
}

#[tokio::test(start_paused = true)]
async fn a_backup_of_another_cluster_with_the_same_key_is_refused_among_ones_own() {
    let mut other = World::new(2);
    let mut world = encrypted().await;
    other.use_keys(None, Some(recipient()));
    other.create().await.unwrap();
    for name in names(&other).await {
        forge(&world, name, &read(&other, name).await).await;
    }
    assert!(
        world
            .restored(None)
            .await
            .unwrap_err()
            .to_string()
            .contains("not authentic")
    );
    assert!(!world.verify().await.errors.is_empty());

    forge(
        &world,
        Name::Repository,
        &read(&other, Name::Repository).await,
    )
    .await;
    assert!(matches!(
        world.create().await,
        Err(BackupError::OtherCluster(_))
    ));
    world.use_keys(Some(private_keys(IDENTITY)), None);
    world.repository.cluster.set(Some(other.cluster.id));
    assert!(
        !world.verify().await.errors.is_empty(),
        "the own backups are refused instead"
    );
}

#[tokio::test(start_paused = true)]
async fn a_backup_of_a_copy_that_is_brought_in_is_noticed_by_the_restore_and_by_the_next_backup() {
    let mut copy = World::new(1);
    let world = encrypted().await;
    copy.use_keys(None, Some(recipient()));
    copy.create().await.unwrap();
    for name in names(&copy).await {
        forge(&world, name, &read(&copy, name).await).await;
    }
    let restore = |at| world.restore(&world.cluster, at, crate::PartitionFilter::All);
    let Err(BackupError::ForeignBackup { time, .. }) = restore(None).await else {
        panic!("the backup of the copy was restored");
    };
    let (_, report) = restore(Some(time)).await.unwrap();
    assert!(report.warnings.concat().contains("does not remember"));
    assert!(matches!(
        world.create().await,
        Err(BackupError::Diverged(_))
    ));
    assert!(world.verify().await.forked);
}

#[tokio::test(start_paused = true)]
async fn forged_leases_and_marks_change_no_restore() {
    let world = encrypted().await;
    let genuine = world.restored(None).await.unwrap();
    for path in [
        "lease-1-prune",
        "lease-2-scan",
        "lease-x-scan",
        "lease-3-",
        "fork",
        "manifests/9-9999-01-01T00/x",
    ] {
        world
            .store
            .put(&path.into(), "forged".into())
            .await
            .unwrap();
    }
    // The mark of a fork only makes the operator name the backup.
    let Err(BackupError::Forked(newest)) = world.restored(None).await else {
        panic!("the mark of the fork was ignored");
    };
    assert_eq!(world.restored(Some(newest)).await.unwrap(), genuine);
    let found = world.verify().await;
    assert!(found.errors.is_empty() && found.forked);
}

#[tokio::test(start_paused = true)]
async fn a_manifest_of_another_format_or_with_other_buckets_is_a_fault_and_stops_a_prune() {
    let world = filled(1);
    world.create().await.unwrap();
    let names = names(&world).await;
    let name = *names
        .iter()
        .find(|it| matches!(it, Name::Manifest(_)))
        .unwrap();
    let mut other_format = read(&world, name).await;
    other_format["troupe".len()] = u8::MAX;
    let mut body: ManifestBody = world.repository.get(name).await.unwrap();
    body.buckets.clear();
    let other_buckets = world.repository.pack(name, &encode(&body), None).unwrap();

    for (object, fault) in [(other_format, "other format"), (other_buckets, "damaged")] {
        forge(&world, name, &object).await;
        let found = world.verify().await;
        assert_eq!((found.errors[0].fault, found.newest_intact), (fault, None));
        assert!(world.prune(0).await.is_err() && world.restored(None).await.is_err());
    }
}
