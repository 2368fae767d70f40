//! Tests in which the disk of a repository disappears, is swapped, loses a file, or contains
//! unrelated files.
//!
//! The invariant: as long as a run continues, its newest backup can be restored, and the run writes
//! only into its own repository.

use super::model::key;
use super::repository::filled;
use super::world::World;
use crate::repository::claim::ClaimRights;
use crate::{BackupError, BackupOptions, Cluster, Repository, RepositoryLocation};
use futures_util::future::join;
use object_store::ObjectStoreExt;
use object_store::path::Path as ObjectPath;
use std::ffi::OsStr;
use std::fs;
use std::os::unix::ffi::OsStrExt;
use std::path::{Path, PathBuf};
use std::time::Duration;
use tempfile::TempDir;
use tokio::time::sleep;
use troupe_test_fakes::effort::tried;

/// Moves the repository of `world` to the folder `disk` of a new home.
fn in_folder(mut world: World) -> (World, TempDir, PathBuf) {
    let home = TempDir::new().unwrap();
    let disk = home.path().join("disk");
    world.repository =
        Repository::open_or_create(&RepositoryLocation::Folder(disk.clone()), None).unwrap();
    (world, home, disk)
}

/// All files and folders below a folder.
fn tree(folder: &Path) -> Vec<PathBuf> {
    let mut paths: Vec<_> = fs::read_dir(folder)
        .into_iter()
        .flatten()
        .map(|entry| entry.unwrap().path())
        .collect();
    paths.extend(paths.clone().iter().flat_map(|path| tree(path)));
    paths.sort();
    paths
}

/// One backup once landed in the mount point, and all later ones built on it.
#[tokio::test(start_paused = true)]
async fn nothing_is_created_where_the_disk_was_and_the_next_run_goes_on() {
    for place in ["absent", "empty", "another repository"] {
        let (world, home, disk) = in_folder(filled(2));
        let (other, _other_home, other_disk) = in_folder(World::new(2));
        world.create().await.unwrap();
        other.create().await.unwrap();
        let away = home.path().join("away");
        let drop_out = async {
            sleep(Duration::from_millis(5500)).await;
            fs::rename(&disk, &away).unwrap();
            match place {
                "absent" => {}
                "empty" => fs::create_dir(&disk).unwrap(),
                _ => fs::rename(other_disk, &disk).unwrap(),
            }
            world.cluster.set(key(1, 1), None);
            tree(&disk)
        };
        let (shipped, before) = join(world.ship(12), drop_out).await;
        assert!(
            matches!(shipped, Err(BackupError::Store { .. })),
            "{place}: {shipped:?}"
        );
        let next_turn =
            Repository::open_or_create(&RepositoryLocation::Folder(disk.clone()), None).unwrap();
        let refused = next_turn
            .check_claim(world.cluster.id, ClaimRights::default())
            .await;
        assert!(matches!(
            refused,
            Err(BackupError::Vanished(_) | BackupError::OtherCluster(_))
        ));
        let command = crate::create(
            Cluster(&world.cluster),
            &next_turn,
            &world.options,
            &world.meter,
        )
        .await;
        assert!(matches!(
            command,
            Err(BackupError::Vanished(_) | BackupError::OtherCluster(_))
        ));
        assert_eq!(
            (tree(&disk), disk.exists()),
            (before, place != "absent"),
            "{place}"
        );
        // A prune must not take this for a repository whose backups need nothing.
        assert!(matches!(
            world.repository.spans().await,
            Err(BackupError::Store { .. })
        ));

        let _ = fs::remove_dir_all(&disk);
        fs::rename(away, &disk).unwrap();
        world.ship(1).await.unwrap();
        assert_eq!(world.restored(None).await.unwrap(), world.cluster.items());
    }
}

#[tokio::test(start_paused = true)]
async fn a_second_disk_in_the_same_place_gets_a_repository_when_asked() {
    let (world, _home, disk) = in_folder(filled(2));
    world.create().await.unwrap();
    fs::remove_dir_all(&disk).unwrap();
    let second =
        Repository::open_or_create(&RepositoryLocation::Folder(disk.join("")), None).unwrap();
    for (is_repository_new, succeeds) in [(false, false), (true, true), (false, true)] {
        let options = BackupOptions {
            is_repository_new,
            ..BackupOptions::default()
        };
        let made = crate::create(Cluster(&world.cluster), &second, &options, &world.meter).await;
        assert_eq!(made.is_ok(), succeeds, "{:?}", made.err());
        fs::create_dir_all(&disk).unwrap();
    }
}

#[tokio::test(start_paused = true)]
async fn files_of_other_applications_stop_no_command_and_stay() {
    let (world, _home, disk) = in_folder(filled(2));
    world.create().await.unwrap();
    let folders = tree(&disk)
        .into_iter()
        .chain([disk.clone()])
        .filter(|path| path.is_dir());
    let names = [&b"Icon\r"[..], b"\xff", b".DS_Store", b"notes"].map(OsStr::from_bytes);
    let foreign: Vec<_> = folders
        .flat_map(|folder| names.map(|name| folder.join(name)))
        .collect();
    foreign.iter().for_each(|path| fs::write(path, "").unwrap());
    world.cluster.set(key(1, 1), None);
    world.create().await.unwrap();
    assert_eq!(world.prune(0).await.unwrap().deleted_backups, 1);
    assert!(world.verify().await.errors.is_empty() && foreign.iter().all(|path| path.exists()));
    assert_eq!(world.restored(None).await.unwrap(), world.cluster.items());
}

#[tokio::test(start_paused = true)]
async fn a_prune_leaves_no_empty_folder() {
    let (world, _home, disk) = in_folder(filled(2));
    for _ in 0..2 {
        world.create().await.unwrap();
    }
    world.prune(0).await.unwrap();
    assert_eq!(fs::read_dir(disk.join("runs")).unwrap().count(), 1);
}

type Image = Vec<(ObjectPath, Vec<u8>)>;

/// `world.store` does not wait, so no run sees a part of this or of [`mount`].
async fn image(world: &World) -> Image {
    let mut image = Vec::new();
    for path in world.paths().await {
        let bytes = world.store.get(&path).await.unwrap().bytes().await.unwrap();
        image.push((path, bytes.into()));
    }
    image
}

/// Returns the disk that it replaces.
async fn mount(world: &World, disk: Image) -> Image {
    let replaced = image(world).await;
    for (path, _) in &replaced {
        world.store.delete(path).await.unwrap();
    }
    for (path, bytes) in disk {
        world.store.put(&path, bytes.into()).await.unwrap();
    }
    replaced
}

/// The copy has the run's leases. Dozens of backups were once added to it, and none could be
/// restored.
#[tokio::test(start_paused = true)]
async fn no_backup_is_added_to_a_disk_that_lacks_what_it_needs() {
    let mut noticed = 0;
    let seeds = tried(60, 12);
    for seed in 0..seeds {
        let world = World::new(seed);
        let cluster = &world.cluster;
        (0..120).for_each(|at| cluster.set(key(at / 3, at % 3), Some(vec![1; 20])));
        let is_continuous = seed % 2 == 0;
        let span_ms = if is_continuous { 3000 } else { 600 };
        let run = async {
            loop {
                match if is_continuous {
                    world.ship(usize::MAX).await
                } else {
                    world.create().await
                } {
                    Ok(_) => {}
                    Err(BackupError::Missing(_) | BackupError::LeaseLapsed) => noticed += 1,
                    // The copy is older than the repository. The operator begins anew on it.
                    Err(BackupError::Vanished(_)) => {
                        world.claim().await.unwrap();
                    }
                    Err(error) => panic!("seed {seed}: {error}"),
                }
            }
        };
        let write = async {
            loop {
                cluster.write_random_batch(40, 3).await;
                cluster.pause(400).await;
            }
        };
        let swap = async {
            cluster.pause(span_ms).await;
            let mut other = image(&world).await;
            for _ in 0..=cluster.below(2) {
                cluster.pause(span_ms).await;
                other = mount(&world, other).await;
            }
            sleep(Duration::from_secs(6)).await;
        };
        tokio::select! { () = swap => {}, _ = join(run, write) => {} }
        let found = world.verify().await;
        // A swap can part a manifest from its commit marker.
        let is_sound = found
            .errors
            .iter()
            .all(|fault| fault.object.starts_with("manifests"));
        assert!(
            is_sound && found.newest_intact.is_some(),
            "seed {seed}: {found:?}"
        );
    }
    assert!(noticed > seeds / 3, "{noticed}");
}

#[tokio::test(start_paused = true)]
async fn an_idle_run_notices_the_loss_of_any_object_that_its_newest_backup_needs() {
    for kind in ["items", "changes", "catalog", "contents", "manifests"] {
        let world = filled(2);
        let lose = async {
            sleep(Duration::from_secs(3)).await;
            world.cluster.set(key(1, 1), None);
            sleep(Duration::from_secs(5)).await;
            let path = world
                .paths()
                .await
                .into_iter()
                .rfind(|path| path.as_ref().contains(kind))
                .unwrap();
            world.store.delete(&path).await.unwrap();
            assert!(world.restored(None).await.is_err(), "{path}");
        };
        let (shipped, ()) = join(world.ship(130), lose).await;
        assert!(
            matches!(shipped, Err(BackupError::Missing(_))),
            "{kind}: {shipped:?}"
        );
        world.ship(1).await.unwrap();
        assert_eq!(
            world.restored(None).await.unwrap(),
            world.cluster.items(),
            "{kind}"
        );
    }
}
