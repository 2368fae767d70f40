//! Tests of clone detection: a cluster and its clone use the same repository.

use super::model::key;
use super::repository::{filled, ship_changes};
use super::world::World;
use crate::repository::names::Name;
use crate::{BackupError, BackupTime, PartitionFilter};
use std::time::Duration;
use tokio::time::sleep;
use troupe_base::clock::{WallMs, simulate_clocks};

/// The warnings of a restore of the newest backup into this cluster.
async fn warnings(world: &World) -> String {
    let newest = world.times().await[0];
    world
        .restore(&world.cluster, Some(newest), PartitionFilter::All)
        .await
        .unwrap()
        .1
        .warnings
        .concat()
}

#[tokio::test(start_paused = true)]
async fn the_later_writer_stops_and_every_restore_is_warned() {
    for (is_first_continuous, is_later_continuous) in
        [(false, false), (false, true), (true, false), (true, true)]
    {
        let back_up = async |world: &World, is_continuous| match is_continuous {
            true => world.ship(1).await,
            false => world.create().await,
        };
        let first = filled(2);
        back_up(&first, is_first_continuous).await.unwrap();
        let later = first.copy();
        later.cluster.set(key(1, 1), None);
        back_up(&first, is_first_continuous).await.unwrap();
        assert!(warnings(&first).await.is_empty() && !first.verify().await.forked);
        assert!(matches!(
            back_up(&later, is_later_continuous).await,
            Err(BackupError::Diverged(_))
        ));
        // Only the cluster itself can tell that the newest backup is its own.
        let Err(BackupError::Forked(newest)) = first.restored(None).await else {
            panic!("another cluster has restored from a forked repository");
        };
        assert_eq!(
            first.restored(Some(newest)).await.unwrap(),
            first.cluster.items()
        );
        let in_place = first.restore(&first.cluster, None, PartitionFilter::All);
        assert_eq!(in_place.await.unwrap().1.time, newest);
        assert!(first.verify().await.forked && warnings(&first).await.contains("Two copies"));
        back_up(&first, is_first_continuous).await.unwrap();
    }
}

#[tokio::test(start_paused = true)]
async fn a_copy_that_was_made_during_a_run_does_not_know_the_rest_of_it() {
    let original = filled(2);
    let copy = async {
        sleep(Duration::from_secs(3)).await;
        original.copy()
    };
    let (_, copy) = tokio::join!(ship_changes(&original, 8), copy);
    assert_eq!(copy.cluster.notes.borrow().len(), 1);
    assert!(matches!(copy.create().await, Err(BackupError::Diverged(_))));
}

#[tokio::test(start_paused = true)]
async fn a_continuous_backup_outlasts_a_single_backup_of_a_copy_but_not_a_continuous_one() {
    for (is_busy, is_continuous) in [(false, false), (true, false), (true, true)] {
        let original = filled(2);
        let intrude = async {
            sleep(Duration::from_secs(150)).await;
            let copy = original.copy();
            copy.cluster.set(key(9, 9), Some(b"test data".to_vec()));
            let foreign = match is_continuous {
                true => copy.ship(1).await.unwrap().time,
                false => copy.create().await.unwrap().time,
            };
            let refused = original.restore(&original.cluster, None, PartitionFilter::All);
            let Err(BackupError::ForeignBackup { time, own }) = refused.await else {
                panic!("the backup of the copy was restored");
            };
            assert_eq!(time, foreign);
            assert_eq!(
                original.restored(own).await.unwrap(),
                original.cluster.items()
            );

            if is_busy {
                original.cluster.set(key(1, 1), None);
            }
            copy
        };
        let (shipped, copy) = tokio::join!(original.ship(300), intrude);
        assert!(original.verify().await.forked);
        if is_continuous {
            assert!(matches!(shipped, Err(BackupError::Diverged(_))));
            continue;
        }

        shipped.unwrap();
        assert!(matches!(copy.create().await, Err(BackupError::Diverged(_))));
        let time = original.create().await.unwrap().time;
        assert_eq!(
            original.restored(Some(time)).await.unwrap(),
            original.cluster.items()
        );
    }
}

#[tokio::test(start_paused = true)]
async fn of_two_copies_that_scan_at_once_only_the_faster_one_completes_a_backup() {
    let slow = filled(2);
    let fast = slow.copy();
    (0..600).for_each(|at| slow.cluster.set(key(at / 3, at % 3), Some(vec![1; 20])));
    let (slow, fast) = tokio::join!(slow.create(), fast.create());
    assert!(matches!(
        (slow, fast),
        (Err(BackupError::Diverged(_)), Ok(_))
    ));
}

#[tokio::test(start_paused = true)]
async fn a_backup_from_the_future_hides_no_other_history_and_a_deleted_mark_hides_it_from_no_restore()
 {
    let original = filled(2);
    let now = WallMs(BackupTime::now().0);
    simulate_clocks(WallMs(now.0 + 86_400_000));
    original.create().await.unwrap();
    simulate_clocks(now);
    original.copy().create().await.unwrap();
    assert!(matches!(
        original.create().await,
        Err(BackupError::Diverged(_))
    ));
    original.repository.delete(&[Name::Fork]).await.unwrap();
    let warnings = warnings(&original).await;
    assert!(warnings.contains("does not remember"), "{warnings}");
}

#[tokio::test(start_paused = true)]
async fn a_cluster_that_cannot_store_notes_is_backed_up_and_not_taken_for_a_copy() {
    let world = filled(2);
    world.cluster.is_full.set(true);
    ship_changes(&world, 4).await;
    world.cluster.is_full.set(false);
    assert_eq!(warnings(&world).await, "");
    world.create().await.unwrap();
}

#[tokio::test(start_paused = true)]
async fn an_idle_run_writes_to_its_cluster_once_an_hour_and_a_copy_is_still_noticed() {
    let original = filled(2);
    let early = original.copy();
    let watch = async {
        sleep(Duration::from_secs(30)).await;
        let notes = original.cluster.notes.borrow().clone();
        let hourly = original.copy();
        sleep(Duration::from_secs(3000)).await;
        assert!(original.times().await.len() > 20 && *original.cluster.notes.borrow() == notes);
        assert!(matches!(
            early.create().await,
            Err(BackupError::Diverged(_))
        ));
        sleep(Duration::from_secs(900)).await;
        assert!(matches!(
            hourly.create().await,
            Err(BackupError::Diverged(_))
        ));
    };
    tokio::select! {
        ended = original.ship(usize::MAX) => panic!("{ended:?}"),
        () = watch => {}
    }
}
