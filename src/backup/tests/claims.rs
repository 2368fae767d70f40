//! Tests that a repository stays bound to its cluster, its encryption key and its user.

use super::repository::filled;
use super::world::{IDENTITY, World, private_keys, recipient};
use crate::cluster::request::Request;
use crate::repository::names::Name;
use crate::{BackupError, Recipient, Repository, RepositoryLocation};
use age::secrecy::ExposeSecret;
use futures_util::TryStreamExt;
use object_store::ObjectStoreExt;
use std::fs;
use tempfile::TempDir;

fn location(folder: &TempDir) -> RepositoryLocation {
    RepositoryLocation::Folder(folder.path().to_owned())
}

/// Takes a backup as a new process does.
async fn create(
    world: &mut World,
    folder: &TempDir,
    to: Option<Recipient>,
) -> Result<(), BackupError> {
    world.repository = Repository::open_or_create(&location(folder), to)?;
    world.create().await.map(drop)
}

fn new_recipient() -> Recipient {
    let identity = age::pq::Identity::generate();
    let auth_keys = private_keys(identity.to_string().expose_secret()).auth_keys();
    Recipient::new(&identity.to_public().to_string(), &auth_keys[0]).unwrap()
}

#[tokio::test(start_paused = true)]
async fn the_key_of_a_repository_changes_only_when_that_is_asked_for() {
    let mut world = filled(1);
    let folder = TempDir::new().unwrap();
    let old = Some(recipient());
    let new = Some(new_recipient());
    create(&mut world, &folder, None).await.unwrap();
    create(&mut world, &folder, old.clone()).await.unwrap();

    let refused = create(&mut world, &folder, new.clone()).await;
    assert!(matches!(refused, Err(BackupError::OtherKey(_))));
    assert!(matches!(world.ship(1).await, Err(BackupError::OtherKey(_))));

    // A change that fails after its claim leaves the old key in force.
    world.options.is_key_new = true;
    world.cluster.intercept(|request, answer| match request {
        Request::Changes { .. } => Err(BackupError::Protocol),
        _ => Ok(answer),
    });
    let failed = create(&mut world, &folder, new.clone()).await;
    assert!(matches!(failed, Err(BackupError::Protocol)));
    world.cluster.intercept(|_, answer| Ok(answer));
    world.options.is_key_new = false;
    create(&mut world, &folder, old.clone()).await.unwrap();

    world.options.is_key_new = true;
    create(&mut world, &folder, new.clone()).await.unwrap();
    world.options.is_key_new = false;
    create(&mut world, &folder, new).await.unwrap();
    let refused = create(&mut world, &folder, old).await;
    assert!(matches!(refused, Err(BackupError::OtherKey(_))));
}

#[tokio::test(start_paused = true)]
async fn a_first_encrypted_backup_that_fails_lets_no_plaintext_one_follow() {
    for has_plaintext_backup in [false, true] {
        let mut world = filled(1);
        let folder = TempDir::new().unwrap();
        if has_plaintext_backup {
            create(&mut world, &folder, None).await.unwrap();
        }
        world.cluster.intercept(|request, answer| match request {
            Request::Changes { .. } => Err(BackupError::Protocol),
            _ => Ok(answer),
        });
        let failed = create(&mut world, &folder, Some(recipient())).await;
        assert!(matches!(failed, Err(BackupError::Protocol)));
        world.cluster.intercept(|_, answer| Ok(answer));

        let refused = create(&mut world, &folder, None).await;
        assert!(matches!(refused, Err(BackupError::WouldBePlaintext)));
        create(&mut world, &folder, Some(recipient()))
            .await
            .unwrap();
    }
}

#[tokio::test(start_paused = true)]
async fn a_cluster_whose_copy_has_changed_the_key_is_told_of_the_copy() {
    for old in [None, Some(recipient())] {
        let mut original = filled(1);
        original.use_keys(None, old);
        original.create().await.unwrap();
        let mut copy = original.copy();
        copy.use_keys(None, Some(new_recipient()));
        copy.options.is_key_new = true;
        copy.create().await.unwrap();

        let before = original.paths().await;
        let refused = original.create().await;
        assert!(matches!(refused, Err(BackupError::Diverged(_))));
        let mut added = original.paths().await;
        added.retain(|path| !before.contains(path));
        assert_eq!(added, ["fork".into()]);
    }
}

/// The cluster that replaced a lost one once claimed the folder, and no old backup was authentic.
#[tokio::test(start_paused = true)]
async fn only_the_cluster_and_key_of_the_backups_replace_a_lost_object_repository() {
    for is_moved_out in [true, false] {
        let mut replacement = World::new(2);
        replacement.options.is_repository_new = true;
        let mut world = filled(1);
        let folder = TempDir::new().unwrap();
        create(&mut world, &folder, Some(recipient()))
            .await
            .unwrap();
        let marker = folder.path().join("repository");
        let intact = fs::read(&marker).unwrap();
        if is_moved_out {
            fs::remove_file(&marker).unwrap();
        } else {
            fs::write(&marker, "damaged").unwrap();
        }

        let refused = create(&mut replacement, &folder, Some(recipient())).await;
        assert!(matches!(refused, Err(BackupError::OtherCluster(_))));
        let refused = create(&mut world, &folder, Some(new_recipient())).await;
        assert!(matches!(refused, Err(BackupError::OtherKey(_))));

        let keys = Some(private_keys(IDENTITY));
        world.repository = Repository::open(&location(&folder), keys).await.unwrap();
        assert_eq!(world.restored(None).await.unwrap(), world.cluster.items());
        assert!(!is_moved_out || world.prune(0).await.is_err());

        create(&mut world, &folder, Some(recipient()))
            .await
            .unwrap();
        assert_eq!(fs::read(&marker).unwrap(), intact);
    }
}

#[tokio::test(start_paused = true)]
async fn one_intact_manifest_keeps_a_repository_with_its_cluster_and_key() {
    for intact in 0..3 {
        for is_marker_lost in [true, false] {
            let mut world = filled(1);
            world.use_keys(None, Some(recipient()));
            for _ in 0..3 {
                world.create().await.unwrap();
            }

            let manifests = world.repository.manifests().map_ok(Name::Manifest);
            let mut damaged: Vec<Name> = manifests.try_collect().await.unwrap();
            damaged.remove(intact);
            if is_marker_lost {
                world.repository.delete(&[Name::Repository]).await.unwrap();
            } else {
                damaged.push(Name::Repository);
            }
            for name in damaged {
                let path = name.to_string().into();
                world.store.put(&path, "damaged".into()).await.unwrap();
            }

            let case = format!("manifest {intact} is intact, marker lost: {is_marker_lost}");
            world.use_keys(None, None);
            let refused = world.claim().await;
            assert!(
                matches!(refused, Err(BackupError::WouldBePlaintext)),
                "{case}"
            );
            world.use_keys(None, Some(new_recipient()));
            let refused = world.claim().await;
            assert!(matches!(refused, Err(BackupError::OtherKey(_))), "{case}");

            world.use_keys(None, Some(recipient()));
            let mut unknown_peer = world.copy();
            unknown_peer.cluster.id.0[0] ^= 1;
            unknown_peer.use_keys(None, Some(recipient()));
            let refused = unknown_peer.claim().await;
            assert!(
                matches!(refused, Err(BackupError::OtherCluster(_))),
                "{case}"
            );
            world.claim().await.unwrap();
        }
    }
}

#[tokio::test(start_paused = true)]
async fn a_file_of_another_application_that_is_called_repository_is_not_replaced() {
    let folder = TempDir::new().unwrap();
    let file = folder.path().join("repository");
    fs::write(&file, "notes").unwrap();

    assert!(create(&mut filled(1), &folder, None).await.is_err());
    assert_eq!(fs::read(file).unwrap(), b"notes");
}

#[tokio::test(start_paused = true)]
#[ignore = "needs root"]
async fn root_begins_no_repository_in_the_empty_folder_of_another_user() {
    // This is `nobody`, who also owns the files of root on an NFS share.
    const OWNER: u32 = 65534;
    let folder = TempDir::new().unwrap();
    std::os::unix::fs::chown(&folder, Some(OWNER), None).unwrap();

    let refused = create(&mut filled(1), &folder, None).await;
    assert!(matches!(refused, Err(BackupError::OtherOwner(OWNER))));
    assert_eq!(fs::read_dir(&folder).unwrap().count(), 0);
}
