use super::model::{BUCKET, Model, TWIN, key};
use super::world::{IDENTITY, World, private_keys, recipient};
use crate::repository::lease::{Leases, Purpose};
use crate::repository::names::Name;
use crate::{BackupError, BackupTime, PartitionFilter, Retention};
use age::secrecy::ExposeSecret;
use object_store::ObjectStoreExt;
use std::time::Duration;
use tokio::time::{sleep, timeout};
use troupe_base::clock::{WallMs, simulate_clocks};
use troupe_base::ids::PartitionKey;

/// `small` partitions of three items, and the large partition 5.
pub(super) fn filled(small: u32) -> World {
    let world = World::new(1);
    let keys = (0..small * 3)
        .map(|at| key(at / 3, at % 3))
        .chain((0..40).map(|item| key(5, item)));
    keys.for_each(|key| world.cluster.set(key, Some(b"a private value".to_vec())));
    world
}

#[tokio::test(start_paused = true)]
async fn a_backup_reads_only_what_has_changed_and_an_interrupted_one_is_continued() {
    let world = filled(200);
    assert!(
        timeout(Duration::from_secs(1), world.create())
            .await
            .is_err()
    );
    let before = world.cluster.items_read.take();
    let all = world.cluster.items().len();
    assert!(before > 100 && world.times().await.is_empty(), "{before}");
    world.create().await.unwrap();
    assert!(world.cluster.items_read.take() < all - before / 2);
    world.create().await.unwrap();
    assert_eq!(world.cluster.items_read.get(), 0);

    let objects = world.paths().await.len();
    world.cluster.set(key(5, 20), None);
    world.cluster.set(key(100, 7), Some(Vec::new()));
    world.create().await.unwrap();
    assert!(world.cluster.items_read.get() < 70 && world.paths().await.len() < objects + 11);
    assert_eq!(world.restored(None).await.unwrap(), world.cluster.items());
}

#[tokio::test(start_paused = true)]
async fn verify_names_each_damaged_or_missing_object_and_every_backup_that_cannot_be_restored() {
    let world = filled(8);
    let write = async {
        for _ in 0..8 {
            world.cluster.write_random_batch(8, 3).await;
            sleep(Duration::from_millis(500)).await;
        }
    };
    tokio::join!(world.ship(4), write).0.unwrap();
    let times = world.times().await;
    let paths = world.paths().await;
    assert!(times.len() > 2 && paths.iter().any(|path| path.as_ref().contains("changes")));
    for (path, is_damaged) in paths.iter().flat_map(|path| [(path, true), (path, false)]) {
        if !is_damaged && path.as_ref().starts_with("committed") {
            continue;
        }
        let intact = world.store.get(path).await.unwrap().bytes().await.unwrap();
        match is_damaged {
            true => {
                _ = world
                    .store
                    .put(path, intact.slice(1..).into())
                    .await
                    .unwrap();
            }
            false => world.store.delete(path).await.unwrap(),
        }
        let found = world.verify().await;
        let [fault] = &found.errors[..] else {
            panic!("{path}: {found:?}")
        };
        assert_eq!(fault.object, path.as_ref());
        for time in world.times().await {
            let target = Model::new(0);
            if world
                .restore(&target, Some(time), PartitionFilter::All)
                .await
                .is_err()
            {
                assert!(
                    (fault.from..=fault.to).contains(&Some(time)),
                    "{path}: {fault:?} lacks {time}"
                );
                assert!(
                    target.items().is_empty(),
                    "{path}: a failed plan writes nothing"
                );
            }
        }
        world.store.put(path, intact.into()).await.unwrap();
    }
    assert!(world.verify().await.errors.is_empty());
}

#[tokio::test(start_paused = true)]
async fn a_backup_that_is_lost_as_a_whole_is_reported_until_it_is_old_enough_to_be_pruned() {
    let world = filled(2);
    let lost = world.create().await.unwrap().time;
    for path in world
        .paths()
        .await
        .iter()
        .filter(|path| path.as_ref().starts_with("manifests"))
    {
        world.store.delete(path).await.unwrap();
    }
    world.create().await.unwrap();
    for (keep_s, reported) in [(1000, vec![Some(lost)]), (0, vec![])] {
        world.prune(keep_s).await.unwrap();
        assert_eq!(
            world
                .verify()
                .await
                .errors
                .iter()
                .map(|fault| fault.from)
                .collect::<Vec<_>>(),
            reported
        );
    }
    assert_eq!(
        world
            .paths()
            .await
            .iter()
            .filter(|path| path.as_ref().starts_with("committed"))
            .count(),
        1
    );
}

#[tokio::test(start_paused = true)]
async fn a_restore_names_the_backup_before_a_lost_one_instead_of_taking_it() {
    let world = filled(2);
    let older = world.create().await.unwrap().time;
    let kept = world.paths().await;
    world.cluster.set(key(5, 20), None);
    world.create().await.unwrap();
    for path in world.paths().await {
        if path.as_ref().starts_with("manifests") && !kept.contains(&path) {
            world.store.delete(&path).await.unwrap();
        }
    }
    let error = world.restored(None).await.unwrap_err();
    let BackupError::Unrestorable { times, .. } = &error else {
        panic!("{error}")
    };
    assert_eq!(*times, older.to_string());
    assert_ne!(
        world.restored(Some(older)).await.unwrap(),
        world.cluster.items()
    );
}

#[tokio::test(start_paused = true)]
async fn a_new_backup_replaces_lost_chunks_and_so_repairs_the_old_one() {
    let world = filled(8);
    world.create().await.unwrap();
    for path in world
        .paths()
        .await
        .iter()
        .filter(|path| path.as_ref().starts_with("items"))
    {
        world.store.delete(path).await.unwrap();
        world.create().await.unwrap();
        assert!(world.verify().await.errors.is_empty(), "{path}");
    }
}

#[tokio::test(start_paused = true)]
async fn a_partition_or_a_prefix_is_restored_and_nothing_beside_it() {
    let world = filled(30);
    world.create().await.unwrap();
    for text in ["a", "p", "p000", "p005", "p01", "p029", "z"] {
        let name = PartitionKey::new(text).unwrap();
        for (filter, is_prefix) in [
            (PartitionFilter::One(name.clone()), false),
            (PartitionFilter::Prefix(name), true),
        ] {
            let is_covered = |key: &PartitionKey| {
                key.as_str() == text || (is_prefix && key.as_str().starts_with(text))
            };
            let target = Model::new(0);
            let mut expected = world.cluster.items();
            (0..31).for_each(|partition| target.set(key(partition, 99), Some(Vec::new())));
            expected.retain(|key, _| is_covered(&key.0));
            expected.extend(
                target
                    .items()
                    .into_iter()
                    .filter(|(key, _)| !is_covered(&key.0)),
            );
            assert_eq!(
                world.restore(&target, None, filter).await.unwrap().0,
                expected,
                "{text}"
            );
        }
    }
}

#[tokio::test(start_paused = true)]
async fn only_a_restore_needs_the_private_key_and_no_plaintext_backup_follows_an_encrypted_one() {
    let mut world = filled(2);
    world.create().await.unwrap();
    world.use_keys(None, Some(recipient()));
    world.create().await.unwrap();
    assert_eq!(world.prune(0).await.unwrap().deleted_backups, 1);
    for path in world.paths().await {
        let name = Name::parse(path.as_ref()).unwrap();
        let readable =
            String::from_utf8_lossy(&world.repository.content(name).await.unwrap_or_default())
                .into_owned();
        assert!(
            !["private", "p005", "mail"]
                .iter()
                .any(|word| readable.contains(word)),
            "{path}"
        );
    }
    let found = world.verify().await;
    assert!(found.errors.is_empty() && found.not_decrypted > 0);
    assert!(matches!(
        world.restored(None).await,
        Err(BackupError::NoIdentity)
    ));
    world.use_keys(Some(private_keys(IDENTITY)), None);
    assert_eq!(world.restored(None).await.unwrap(), world.cluster.items());
    world.use_keys(None, None);
    assert!(matches!(
        world.create().await,
        Err(BackupError::WouldBePlaintext)
    ));
}

#[tokio::test(start_paused = true)]
async fn a_prune_deletes_nothing_if_it_cannot_read_what_a_backup_needs() {
    let world = filled(8);
    world.create().await.unwrap();
    let paths = world.paths().await;
    let contents = paths
        .iter()
        .find(|path| path.as_ref().contains("contents"))
        .unwrap();
    world.store.put(contents, "".into()).await.unwrap();
    assert!(matches!(
        world.prune(1000).await,
        Err(BackupError::Damaged(_))
    ));
    assert_eq!(world.paths().await, paths);
}

#[tokio::test(start_paused = true)]
async fn a_scan_and_a_prune_wait_for_each_other() {
    let world = filled(8);
    let minute = Duration::from_secs(60);
    world.create().await.unwrap();
    let other = Leases::new(&world.repository);
    other.take(Purpose::Scan).await.unwrap();
    assert!(timeout(minute, world.prune(0)).await.is_err());
    world.expire_leases().await;
    other.take(Purpose::Prune).await.unwrap();
    assert!(timeout(minute, world.create()).await.is_err());
}

#[tokio::test(start_paused = true)]
async fn a_backup_that_was_suspended_beyond_its_lease_fails() {
    let world = filled(8);
    let mut backup = std::pin::pin!(world.create());
    assert!(
        timeout(Duration::from_millis(300), &mut backup)
            .await
            .is_err()
    );
    sleep(Duration::from_secs(120)).await;
    assert!(matches!(backup.await, Err(BackupError::LeaseLapsed)));
    assert!(world.times().await.is_empty());
}

#[tokio::test(start_paused = true)]
async fn a_continuous_backup_notices_that_its_repository_was_emptied() {
    let world = filled(8);
    let empty = async {
        sleep(Duration::from_secs(5)).await;
        for path in world.paths().await {
            world.store.delete(&path).await.unwrap();
        }
    };
    assert!(matches!(
        tokio::join!(world.ship(30), empty).0,
        Err(BackupError::Missing(_) | BackupError::LeaseLapsed)
    ));
}

#[tokio::test(start_paused = true)]
async fn a_prune_keeps_the_last_intact_backup_if_the_newest_lacks_an_object() {
    let world = filled(8);
    world.create().await.unwrap();
    let old = world.paths().await;
    world.cluster.set(key(1, 1), None);
    world.create().await.unwrap();
    for path in world.paths().await.iter().filter(|path| {
        !old.contains(path)
            && ["runs", "items"]
                .iter()
                .any(|folder| path.as_ref().starts_with(folder))
    }) {
        world.store.rename(path, &"aside".into()).await.unwrap();
        assert!(
            matches!(world.prune(0).await, Err(BackupError::Missing(_))),
            "{path}"
        );
        world.store.rename(&"aside".into(), path).await.unwrap();
    }
    assert_eq!(world.prune(0).await.unwrap().deleted_backups, 1);
}

#[tokio::test(start_paused = true)]
async fn a_private_key_accepts_neither_plain_backups_nor_those_for_another_key() {
    let other = age::pq::Identity::generate().to_string();
    for recipient in [None, Some(recipient())] {
        let is_encrypted = recipient.is_some();
        let mut world = filled(1);
        world.use_keys(None, recipient);
        world.create().await.unwrap();
        world.use_keys(Some(private_keys(other.expose_secret())), None);
        let found = world.verify().await;
        assert!(
            found.newest_intact.is_none()
                && found
                    .errors
                    .iter()
                    .all(|fault| fault.fault == "not authentic")
        );
        assert!(matches!(
            world.restored(None).await,
            Err(BackupError::NotAuthentic(_))
        ));
        world.use_keys(
            Some(private_keys(&format!(
                "{}\n# old\n{IDENTITY}",
                other.expose_secret()
            ))),
            None,
        );
        assert_eq!(world.verify().await.errors.is_empty(), is_encrypted);
    }
}

/// Ships `count` backups beside a writer.
pub(super) async fn ship_changes(world: &World, count: usize) {
    let write = async {
        for _ in 1..count {
            sleep(Duration::from_secs(1)).await;
            world.cluster.write_random_batch(8, 3).await;
        }
    };
    tokio::join!(world.ship(count), write).0.unwrap();
}

#[tokio::test(start_paused = true)]
#[ignore = "slow: run `.ci/run slow_tests`"]
async fn no_object_that_somebody_else_has_written_is_accepted() {
    let mut world = filled(3);
    world.use_keys(Some(private_keys(IDENTITY)), Some(recipient()));
    ship_changes(&world, 4).await;
    let forger = World::new(1).repository;
    forger.cluster.set(Some(world.cluster.id));
    let mut staging = World::new(2);
    staging.use_keys(None, Some(recipient()));
    simulate_clocks(WallMs(world.times().await[0].0));
    let mut refused = 0;
    for path in world
        .paths()
        .await
        .iter()
        .filter(|path| path.as_ref() != "repository")
    {
        let name = Name::parse(path.as_ref()).unwrap();
        let content = world.repository.content(name).await.unwrap();
        let original = world.store.get(path).await.unwrap().bytes().await.unwrap();
        for (writer, to) in [
            (&forger, None),
            (&forger, Some(recipient())),
            (&staging.repository, Some(recipient())),
        ] {
            world
                .store
                .put(
                    path,
                    writer.pack(name, &content, to.as_ref()).unwrap().into(),
                )
                .await
                .unwrap();
            let found = world.verify().await;
            let [fault] = &found.errors[..] else {
                panic!("{path}: {found:?}")
            };
            assert_eq!(
                (fault.object.as_str(), fault.fault),
                (path.as_ref(), "not authentic")
            );
            refused += usize::from(world.restored(None).await.is_err());
        }
        world.store.put(path, original.into()).await.unwrap();
    }
    assert!(
        refused >= 3 * 6,
        "the manifest, the contents, the catalog, the baseline, chunks and changes: {refused}"
    );
}

#[tokio::test(start_paused = true)]
async fn a_bucket_that_cannot_be_followed_fails_a_single_backup_and_is_omitted_from_continuous_ones()
 {
    let world = filled(2);
    let flood = async {
        sleep(Duration::from_secs(3)).await;
        world.cluster.has_flooded_bucket.set(true);
        assert!(
            matches!(world.create().await, Err(BackupError::Outpaced(name)) if name == "flooded")
        );
        world.cluster.set(key(1, 1), None);
        sleep(Duration::from_secs(15)).await;
        assert_eq!(world.restored(None).await.unwrap(), world.cluster.items());
        let whole = world.repository.spans().await.unwrap()[0].to;
        assert_eq!(
            world.verify().await.all_as_of,
            Some(whole),
            "the new bucket is in no backup"
        );
        world.cluster.has_flooded_bucket.set(false);
    };
    tokio::join!(world.ship(8), flood).0.unwrap();
    let spans = world.repository.spans().await.unwrap();
    assert_eq!(
        spans
            .iter()
            .map(|span| span.all_buckets)
            .collect::<Vec<_>>(),
        [true, false, true]
    );
    world.prune(12).await.unwrap();
    assert!(
        world.verify().await.errors.is_empty()
            && world.repository.spans().await.unwrap()[0].all_buckets
    );
}

#[tokio::test(start_paused = true)]
async fn the_age_of_backups_is_that_of_the_stalest_bucket() {
    let mut world = filled(1);
    world.cluster.has_twin.set(true);
    let whole = world.create().await.unwrap().time;
    world.options.buckets.push("mail".to_owned());
    world.create().await.unwrap();
    let found = world.verify().await;
    assert_eq!(
        (found.all_as_of, found.stalest_bucket),
        (Some(whole), Some(TWIN.to_string()))
    );
}

#[tokio::test(start_paused = true)]
async fn a_run_continues_the_one_before_it_unless_that_lacks_an_object() {
    let world = filled(100);
    world.ship(1).await.unwrap();
    let all = world.cluster.items_read.take();
    for round in 0..3 {
        (0..100)
            .step_by(10)
            .for_each(|partition| world.cluster.set(key(partition, round), Some(vec![1])));
        sleep(Duration::from_secs(600)).await;
        world.ship(1).await.unwrap();
        assert_eq!(world.cluster.items_read.take(), 10, "of {all}");
        world.prune(0).await.unwrap();
        assert_eq!(world.restored(None).await.unwrap(), world.cluster.items());
    }
    let paths = world.paths().await;
    world
        .store
        .delete(
            paths
                .iter()
                .find(|path| path.as_ref().contains("changes"))
                .unwrap(),
        )
        .await
        .unwrap();
    world.ship(1).await.unwrap();
    assert_eq!(world.restored(None).await.unwrap(), world.cluster.items());
}

#[tokio::test(start_paused = true)]
async fn lost_changes_cost_only_their_bucket_and_the_error_names_the_nearest_backups() {
    let world = filled(2);
    world.cluster.has_twin.set(true);
    ship_changes(&world, 6).await;
    let last = world.times().await[0];
    let later = world.create().await.unwrap().time;
    let paths = world.paths().await;
    let changes_of = |bucket: String| {
        paths
            .iter()
            .filter(move |path| path.as_ref().contains(&bucket))
    };
    for path in changes_of(TWIN.to_string()) {
        world.store.delete(path).await.unwrap();
    }
    world.restored(Some(last)).await.unwrap();
    world
        .store
        .delete(changes_of(BUCKET.to_string()).next_back().unwrap())
        .await
        .unwrap();
    let mut earlier = world.times().await;
    earlier.retain(|time| *time < last);
    while world.restored(Some(earlier[0])).await.is_err() {
        earlier.remove(0);
    }
    let error = world.restored(Some(last)).await.unwrap_err().to_string();
    assert!(
        error.ends_with(&format!("{} and {later}", earlier[0])),
        "{error}"
    );
}

/// Sets the clock to so many seconds before the next midnight.
pub(super) fn before_midnight(seconds: u64) {
    simulate_clocks(WallMs(
        (BackupTime::now().day() + 1) * 86_400_000 - seconds * 1000,
    ));
}

/// Thins all days but the last one, twice. Returns the backups that remain of each day, the newest
/// first.
pub(super) async fn thinned(world: &World) -> Vec<Vec<BackupTime>> {
    before_midnight(60);
    let retention = Retention {
        keep: Duration::from_secs(35 * 86_400),
        thin: Some(Duration::from_secs(1)),
    };
    crate::prune(&world.repository, retention, false, &world.meter)
        .await
        .unwrap();
    let again = crate::prune(&world.repository, retention, false, &world.meter)
        .await
        .unwrap();
    assert_eq!(again.deleted_backups, 0);
    world
        .times()
        .await
        .chunk_by(|a, b| a.day() == b.day())
        .map(<[_]>::to_vec)
        .collect()
}

#[tokio::test(start_paused = true)]
async fn a_thinned_day_keeps_one_backup_and_few_changes_and_the_last_day_keeps_all() {
    let world = filled(2);
    for _ in 0..3 {
        before_midnight(15);
        ship_changes(&world, 22).await;
    }
    let before = world.times().await;
    let mut states = std::collections::BTreeMap::new();
    for time in &before {
        states.insert(*time, world.restored(Some(*time)).await.unwrap());
    }
    let changes = async || {
        world
            .paths()
            .await
            .iter()
            .filter(|path| path.as_ref().contains("changes"))
            .count()
    };
    let all_changes = changes().await;
    let days = thinned(&world).await;
    let of_last_day = before
        .iter()
        .filter(|time| time.day() == before[0].day())
        .count();
    assert_eq!(
        days.iter().map(Vec::len).collect::<Vec<_>>(),
        [of_last_day, 1, 1, 1]
    );
    assert!(changes().await < all_changes * 2 / 3 && world.verify().await.errors.is_empty());
    for time in days.concat() {
        assert_eq!(world.restored(Some(time)).await.unwrap(), states[&time]);
    }
}

#[tokio::test(start_paused = true)]
async fn a_thinned_day_keeps_its_last_backup_if_no_run_goes_on_and_not_an_empty_first_one() {
    let world = World::new(1);
    let mut last = Vec::new();
    for is_continuous in [true, true, false, false] {
        before_midnight(0);
        for _ in 0..2 {
            match is_continuous {
                true => ship_changes(&world, 5).await,
                false => _ = world.create().await.unwrap(),
            }
        }
        last.insert(0, world.times().await[0]);
    }
    let days = thinned(&world).await;
    assert_eq!(days.iter().map(|day| day[0]).collect::<Vec<_>>(), last);
    assert_eq!(days.iter().map(Vec::len).collect::<Vec<_>>(), [2, 1, 2, 1]);
}

#[tokio::test(start_paused = true)]
async fn a_day_is_not_thinned_to_a_backup_that_lacks_an_object() {
    let world = filled(2);
    let intact = world.create().await.unwrap().time;
    let before = world.paths().await;
    world.create().await.unwrap();
    let mut catalogs = world.paths().await;
    catalogs.retain(|path| path.as_ref().contains("catalog") && !before.contains(path));
    world.store.delete(&catalogs[0]).await.unwrap();
    before_midnight(0);
    world.create().await.unwrap();
    assert!(thinned(&world).await[1].contains(&intact));
}

/// A backup that had lost its node before its manifest once hid all that were made meanwhile.
#[tokio::test(start_paused = true)]
async fn a_backup_that_ends_after_a_newer_one_is_restored_only_by_its_own_time() {
    // The end of the stall is on the same day, or in the folder of the next hour and day.
    for seconds in [600, 20] {
        let world = filled(2);
        let old = world.cluster.items();
        before_midnight(seconds);
        world.cluster.stall.set(Duration::from_secs(30));
        let meanwhile = async {
            sleep(Duration::from_secs(10)).await;
            world.cluster.set(key(1, 1), None);
            world.ship(1).await.unwrap().time
        };
        let (stalled, newer) = tokio::join!(world.create(), meanwhile);
        let stalled = stalled.unwrap().time;
        assert!(newer < stalled);
        for at in [None, Some(BackupTime(stalled.0 + 1)), Some(newer)] {
            assert_eq!(
                world.restored(at).await.unwrap(),
                world.cluster.items(),
                "{at:?}"
            );
        }
        assert_eq!(world.restored(Some(stalled)).await.unwrap(), old);
        assert_eq!(
            world.repository.spans().await.unwrap().last().unwrap().to,
            newer
        );
        assert_eq!(world.verify().await.newest_intact, Some(newer));
        world.prune(0).await.unwrap();
        assert_eq!(world.times().await, [newer]);
    }
}
