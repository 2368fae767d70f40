//! Tests of when a repository lease is valid, and of which commands wait for each other.

use super::repository::filled;
use crate::repository::lease::{Leases, Purpose};
use crate::repository::names::RunId;
use crate::{BackupError, BackupTime, Repository, RepositoryLocation};
use std::fs::File;
use std::time::Duration;
use tokio::time::{sleep, timeout};
use troupe_base::clock::{WallMs, simulate_clocks};

const YEAR_MS: u64 = 365 * 86_400_000;

#[tokio::test(start_paused = true)]
async fn a_lease_is_in_force_within_three_minutes_of_the_stores_time_and_is_then_removed() {
    let mut world = filled(0);
    let folder = tempfile::tempdir().unwrap();
    let location = RepositoryLocation::Folder(folder.path().to_owned());
    world.repository = Repository::open_or_create(&location, None).unwrap();
    world.claim().await.unwrap();

    let path = folder.path().join(format!("lease-{}-prune", RunId(1)));
    for (seconds, is_past, is_in_force) in [
        (120, true, true),
        (181, true, false),
        (170, false, true),
        (900, false, false),
    ] {
        let file = File::create(&path).unwrap();
        let now = file.metadata().unwrap().modified().unwrap();
        let span = Duration::from_secs(seconds);
        file.set_modified(if is_past { now - span } else { now + span })
            .unwrap();

        let (_, others) = Leases::new(&world.repository).in_force().await.unwrap();
        assert_eq!(
            (others.len() == 1, path.exists()),
            (is_in_force, is_in_force),
            "{seconds}"
        );
    }
}

#[tokio::test(start_paused = true)]
async fn a_lease_lasts_while_it_is_renewed_but_not_through_a_suspension_or_its_removal() {
    for fault in ["none", "suspension", "removal"] {
        let world = filled(0);
        let leases = Leases::new(&world.repository);
        let work = async {
            leases.take(Purpose::Scan).await?;
            match fault {
                "suspension" => simulate_clocks(WallMs(BackupTime::now().0 + 120_000)),
                "removal" => world.expire_leases().await,
                _ => {}
            }
            sleep(Duration::from_secs(600)).await;
            leases.check()
        };
        let result = leases.keep_during(work).await;
        assert_eq!(
            matches!(result, Err(BackupError::LeaseLapsed)),
            fault != "none"
        );
        assert!(world.paths().await.is_empty(), "{fault}");
    }
}

#[tokio::test(start_paused = true)]
async fn a_prune_waits_for_another_and_a_resumed_run_waits_for_a_prune() {
    let world = filled(1);
    let minute = Duration::from_secs(60);
    world.ship(1).await.unwrap();
    for run in [0, u64::MAX] {
        let mut other = Leases::new(&world.repository);
        other.run = RunId(run);
        other.take(Purpose::Prune).await.unwrap();
        assert!(timeout(minute, world.prune(0)).await.is_err());
        assert!(timeout(minute, world.ship(1)).await.is_err());
        world.expire_leases().await;
    }

    let both = async { tokio::try_join!(world.prune(0), world.prune(0)) };
    timeout(minute, both).await.unwrap().unwrap();
}

#[tokio::test(start_paused = true)]
async fn a_prune_that_was_suspended_beyond_its_lease_deletes_nothing() {
    let world = filled(1);
    for _ in 0..2 {
        world.create().await.unwrap();
    }
    let suspend = async {
        sleep(Duration::from_millis(100)).await;
        simulate_clocks(WallMs(BackupTime::now().0 + 120_000));
    };
    let (pruned, ()) = tokio::join!(world.prune(0), suspend);
    assert!(matches!(pruned, Err(BackupError::LeaseLapsed)));
    assert_eq!(world.times().await.len(), 2);
}

#[tokio::test(start_paused = true)]
async fn a_prune_takes_no_backup_for_old_that_is_not_old_by_the_stores_clock() {
    let world = filled(1);
    // The store has the real time.
    simulate_clocks(WallMs(500 * YEAR_MS));
    for _ in 0..2 {
        world.create().await.unwrap();
    }
    assert_eq!(world.prune(0).await.unwrap().deleted_backups, 0);
}
