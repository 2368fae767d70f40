//! Tests of clocks that are temporarily wrong. They change the times of backups, but not their
//! order.

use super::model::{Model, key};
use super::repository::filled;
use super::world::World;
use crate::catalog::KeyEntry;
use crate::repository::names::{Manifest, Name};
use crate::repository::order::PointInTime;
use crate::{
    BackupError, BackupTime, Cluster, PartitionFilter, Restore, RestoreMode, RestoreOptions,
    RestoreReport, RestoreTime, Retention,
};
use object_store::ObjectStoreExt;
use std::time::Duration;
use tokio::time::sleep;
use troupe_base::clock::{WallMs, simulate_clocks};
use troupe_control::Limits;

/// In hours, as all times here.
const DAY: i64 = 24;
const YEAR: i64 = 365 * DAY;

/// So many hours after some midnight.
fn hour(hours: i64) -> BackupTime {
    BackupTime(u64::try_from(30 * YEAR + hours).unwrap() * 3_600_000)
}

fn set_clock(hours: i64) {
    simulate_clocks(WallMs(hour(hours).0));
}

fn write(world: &World, value: u8) {
    world.cluster.set(key(0, 0), Some(vec![value]));
}

async fn restored(world: &World, at: Option<BackupTime>) -> u8 {
    world.restored(at).await.unwrap()[&key(0, 0)][0]
}

async fn newest(world: &World) -> Manifest {
    world
        .repository
        .newest(PointInTime::END)
        .await
        .unwrap()
        .unwrap()
}

pub(super) fn access_key(id: &str) -> KeyEntry {
    KeyEntry {
        id: id.to_owned(),
        name: String::new(),
        secret: Some("secret".to_owned()),
        expires_ms: None,
        may_create_buckets: false,
        is_imported: false,
        limits: Limits::default(),
    }
}

/// The plan of a restore into a new cluster.
async fn planned(world: &World, at: BackupTime) -> RestoreReport {
    let options = RestoreOptions {
        bucket: None,
        partitions: PartitionFilter::All,
        into: None,
        at: Some(RestoreTime::At(at)),
        mode: Some(RestoreMode::Missing),
        restores_revoked_access: false,
        restores_expiring_and_jobs: false,
        skips_damaged: false,
    };
    let target = Model::new(0);
    let plan = Restore::plan(Cluster(&target), &world.repository, &options, &world.meter);
    plan.await.unwrap().report().clone()
}

/// One backup just after each of these hours. Each holds its index.
async fn backed_up_at(hours: &[i64]) -> World {
    let world = World::new(1);
    for (index, hours) in (0..).zip(hours) {
        set_clock(*hours);
        write(&world, index);
        world.create().await.unwrap();
    }
    world
}

/// What the backups hold, the oldest first. Each is restored by its exact time.
async fn remaining(world: &World) -> Vec<u8> {
    let mut values = Vec::new();
    for time in world.times().await.into_iter().rev() {
        values.push(restored(world, Some(time)).await);
    }
    values
}

#[tokio::test(start_paused = true)]
async fn the_last_backup_is_the_newest_whatever_any_clock_says() {
    for hours in [
        [0, 2, 1],
        [0, YEAR, 30 * DAY],
        [0, 1, -YEAR],
        [2, 1, 0],
        [0, 1, YEAR],
    ] {
        let world = backed_up_at(&hours).await;
        let last = world.times().await[0];
        for now in [-DAY, 1, DAY, 2 * YEAR] {
            set_clock(now);
            assert_eq!(restored(&world, None).await, 2, "{hours:?} at {now}");
            assert_eq!(remaining(&world).await, [0, 1, 2]);
            assert_eq!(world.verify().await.all_as_of, Some(last));
        }
        world.prune(0).await.unwrap();
        assert_eq!(restored(&world, None).await, 2, "{hours:?}");
    }
}

#[tokio::test(start_paused = true)]
async fn a_deleted_key_stays_deleted_whichever_clock_was_wrong() {
    for (deleted, now) in [(1, -DAY), (YEAR, 2), (-DAY, 2)] {
        let world = World::new(1);
        world
            .cluster
            .keys
            .replace(["kept", "deleted"].map(access_key).into());
        set_clock(0);
        let before = world.create().await.unwrap().time;
        world.cluster.keys.borrow_mut().pop();
        set_clock(deleted);
        world.create().await.unwrap();

        set_clock(now);
        let report = planned(&world, before).await;
        assert_eq!(report.time, before);
        assert_eq!(report.keys, ["kept"], "deleted at {deleted}");
        assert_eq!(report.warnings.concat().contains("future"), deleted > now);
    }
}

#[tokio::test(start_paused = true)]
async fn the_plan_warns_of_a_later_backup_whose_revocations_cannot_be_read() {
    let world = World::new(1);
    world
        .cluster
        .keys
        .replace(["kept", "deleted"].map(access_key).into());
    let before = world.create().await.unwrap().time;
    world.cluster.keys.borrow_mut().pop();
    world.create().await.unwrap();
    world.create().await.unwrap();

    let last = newest(&world).await;
    let catalog = Name::Catalog(last.run, last.contents).to_string();
    world.store.delete(&catalog.into()).await.unwrap();

    // The backup between the two still shows the deletion.
    let report = planned(&world, before).await;
    assert_eq!(report.keys, ["kept"]);
    let warning = format!("The backup of {} cannot be read", last.time);
    assert!(report.warnings.concat().contains(&warning), "{report:?}");
}

#[tokio::test(start_paused = true)]
async fn a_time_means_the_nearest_backup_that_was_the_newest_when_the_clock_passed_it() {
    for (hours, at, expected, is_ambiguous) in [
        ([0, 10, 2, 4], 1, 0, false),
        ([0, 10, 2, 4], 3, 2, true),
        ([0, 10, 2, 4], 11, 3, false),
        ([0, 2, -YEAR, 4], 1, 0, true),
        ([0, 2, -YEAR, 4], 5, 3, false),
    ] {
        let world = backed_up_at(&hours).await;
        set_clock(DAY);
        let target = Model::new(0);
        let restore = world.restore(&target, Some(hour(at)), PartitionFilter::All);
        let (items, report) = restore.await.unwrap();
        assert_eq!(items[&key(0, 0)], [expected], "{hours:?} at {at}");
        assert_eq!(
            report.warnings.concat().contains("moved backwards"),
            is_ambiguous
        );
    }
}

#[tokio::test(start_paused = true)]
async fn only_a_time_that_no_clock_has_shown_is_refused() {
    let world = backed_up_at(&[0, 2]).await;
    set_clock(-DAY);
    assert_eq!(restored(&world, Some(hour(1))).await, 0);
    assert!(matches!(
        world.restored(Some(hour(3))).await,
        Err(BackupError::Future(..))
    ));
}

#[tokio::test(start_paused = true)]
async fn a_run_goes_on_when_its_clock_is_moved_back_and_a_copy_from_before_is_still_noticed() {
    let world = backed_up_at(&[YEAR]).await;
    let correct = async {
        sleep(Duration::from_secs(5)).await;
        // A round that spans the correction would be tried again.
        let notes = world.cluster.notes.borrow().clone();
        write(&world, 1);
        while *world.cluster.notes.borrow() == notes {
            sleep(Duration::from_millis(1)).await;
        }
        let copy = world.copy();
        set_clock(0);
        write(&world, 2);
        copy
    };
    let (shipped, copy) = tokio::join!(world.ship(10), correct);
    shipped.unwrap();
    assert_eq!(restored(&world, None).await, 2);
    let spans = world.repository.spans().await.unwrap();
    assert!(spans.iter().all(|span| span.from <= span.to), "{spans:?}");
    world.ship(1).await.unwrap();
    assert!(matches!(copy.create().await, Err(BackupError::Diverged(_))));
}

#[tokio::test(start_paused = true)]
async fn a_run_overtakes_a_backup_from_the_future_that_was_put_between_its_own() {
    let world = backed_up_at(&[0]).await;
    let ahead = Manifest {
        complete_until: hour(YEAR),
        time: hour(YEAR),
        ..newest(&world).await
    };
    let intrude = async {
        sleep(Duration::from_secs(5)).await;
        world
            .repository
            .put(Name::Manifest(ahead), &())
            .await
            .unwrap();
        write(&world, 1);
    };
    tokio::join!(world.ship(10), intrude).0.unwrap();
    assert_eq!(restored(&world, None).await, 1);
}

#[tokio::test(start_paused = true)]
async fn a_backup_follows_one_of_which_only_the_commit_marker_is_left() {
    let world = backed_up_at(&[YEAR]).await;
    let lost = Name::Manifest(newest(&world).await);
    world.repository.delete(&[lost]).await.unwrap();
    set_clock(0);
    let since = world.create().await.unwrap().time;
    assert_eq!(restored(&world, None).await, 0);

    for (since, has_fault) in [(None, true), (Some(hour(-1)), true), (Some(since), false)] {
        let found = crate::verify(&world.repository, since, &world.meter)
            .await
            .unwrap();
        assert_eq!(
            (found.has_fault_since, found.has_intact_since),
            (has_fault, true)
        );
    }
}

#[tokio::test(start_paused = true)]
async fn a_prune_deletes_no_backup_that_only_seems_old() {
    for (hours, now, expected) in [
        // A boot in the past.
        ([0, 2, 8, -YEAR, 1 - YEAR], 13, &[1, 2, 3, 4][..]),
        ([4, 6, 8, -YEAR, 1 - YEAR], 13, &[0, 1, 2, 3, 4]),
        // The prune itself runs during a boot in the future.
        ([0, 2, 8, 13, YEAR], YEAR + 1, &[1, 2, 3, 4]),
        // Neither a real pause nor a wrong date keeps the others for ever.
        ([0, 2, YEAR, YEAR + 2, YEAR + 8], YEAR + 13, &[3, 4]),
        ([0, YEAR, 1, 2, 8], 13, &[1, 3, 4]),
    ] {
        let world = backed_up_at(&hours).await;
        set_clock(now);
        for _ in 0..2 {
            world.prune(10 * 3600).await.unwrap();
            assert_eq!(remaining(&world).await, expected, "{hours:?}");
        }
        assert!(world.verify().await.errors.is_empty());
    }
}

#[tokio::test(start_paused = true)]
async fn a_thinned_day_keeps_the_last_backup_of_each_generation() {
    let world = backed_up_at(&[0, 10, 2, 4, DAY]).await;
    set_clock(5 * DAY);
    let retention = Retention {
        keep: Duration::from_secs(35 * 86_400),
        thin: Some(Duration::from_secs(86_400)),
    };
    crate::prune(&world.repository, retention, false, &world.meter)
        .await
        .unwrap();
    assert_eq!(remaining(&world).await, [1, 3, 4]);
}

#[tokio::test(start_paused = true)]
async fn a_boot_in_the_future_thins_no_recent_day() {
    let world = backed_up_at(&[0, 2, 5 * DAY, 5 * DAY + 2, 6 * DAY, YEAR]).await;
    set_clock(YEAR + 1);
    let retention = Retention {
        keep: Duration::from_secs(35 * 86_400),
        thin: Some(Duration::from_secs(2 * 86_400)),
    };
    crate::prune(&world.repository, retention, false, &world.meter)
        .await
        .unwrap();
    assert_eq!(remaining(&world).await, [1, 2, 3, 4, 5]);
}

#[tokio::test(start_paused = true)]
async fn a_continuous_backup_gains_the_values_that_a_clock_ahead_had_hidden() {
    for is_running in [true, false] {
        // Both times are on one day, because another day begins with a scan anyway.
        let world = backed_up_at(&[5]).await;
        let correct = async {
            sleep(Duration::from_secs(5)).await;
            set_clock(3);
            world.cluster.show_again(key(1, 1), vec![7]);
        };
        let seconds = if is_running { 15 } else { 2 };
        let (shipped, ()) = tokio::join!(world.ship(seconds), correct);

        // A round that spans the correction ends its run.
        if !is_running || shipped.is_err() {
            world.ship(5).await.unwrap();
        }
        assert_eq!(world.restored(None).await.unwrap()[&key(1, 1)], [7]);
    }
}

#[tokio::test(start_paused = true)]
async fn a_scan_that_is_in_progress_when_a_clock_is_corrected_begins_again() {
    // This scan takes over a second, and passes the first partition early.
    let world = filled(200);
    set_clock(5);
    let correct = async {
        sleep(Duration::from_millis(500)).await;
        set_clock(3);
        world.cluster.show_again(key(0, 9), vec![7]);
    };
    let (shipped, ()) = tokio::join!(world.ship(2), correct);

    // A round that spans the correction ends its run.
    if shipped.is_err() {
        world.ship(2).await.unwrap();
    }
    assert_eq!(world.restored(None).await.unwrap(), world.cluster.items());
}
