//! Tests backups concurrently with writers, other backups, prunes and interruptions.
//!
//! The invariant: every manifest restores the state after some complete batch write. That state
//! includes all batches that ended before the backup began, and no batch that began after the
//! backup's time.

use super::model::{Flaw, Model, key};
use super::repository::filled;
use super::world::{World, slow};
use crate::{BackupError, BackupTime, PartitionFilter, Repository};
use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;
use tokio::time::{Instant, sleep, timeout};
use troupe_test_fakes::effort::tried;

const SEEDS: u64 = 30;

/// Returns how many backups were checked, or the broken promise.
async fn run(seed: u64, flaw: Option<Flaw>) -> Result<usize, String> {
    let mut world = World::new(seed);
    let target = Model::new(seed);
    let mut checked = 0;
    world.cluster.flaw = flaw;
    world.cluster.faults.set(3);
    for _ in 0..3 {
        let lifetime = Duration::from_millis(world.cluster.below(12_000).into());
        work(&world, lifetime).await;
        world.expire_leases().await;
        let faults = world.verify().await.errors;
        if !faults.is_empty() {
            return Err(format!("{faults:?}"));
        }
        for time in world.times().await {
            let (items, report) = world
                .restore(&target, Some(time), PartitionFilter::All)
                .await
                .map_err(|error| error.to_string())?;
            let history = world.cluster.history.borrow();
            let first = history
                .iter()
                .rposition(|(_, ended, _)| *ended < report.complete_until)
                .unwrap();
            if !history[first..]
                .iter()
                .take_while(|(began, ..)| *began <= time)
                .any(|(.., state)| *state == items)
            {
                return Err(format!("the backup of {time} holds no state of its time"));
            }
            assert!(time <= BackupTime::now());
            checked += 1;
        }
    }
    Ok(checked)
}

/// Runs all commands at once beside a writer, and kills them after `lifetime`.
async fn work(world: &World, lifetime: Duration) {
    let cluster = &world.cluster;
    let repeat = async |command: u32| {
        loop {
            cluster.pause(2_000 * command + 1).await;
            let result = match command {
                0 => world.ship(usize::MAX).await.map(drop),
                1 => world.create().await.map(drop),
                _ => world.prune(cluster.below(5).into()).await.map(drop),
            };
            assert!(
                matches!(result, Ok(()) | Err(BackupError::Outpaced(_))),
                "{result:?}"
            );
        }
    };
    let began = Instant::now();
    let write = async {
        while began.elapsed() < lifetime {
            cluster.write_random_batch(8, 12).await;
            if cluster.below(40) == 0 {
                cluster.stall.set(Duration::from_secs(3));
            }
            cluster
                .pause(if cluster.below(20) == 0 { 3_000 } else { 30 })
                .await;
        }
    };
    let _ = tokio::join!(
        write,
        timeout(lifetime, futures_util::future::join_all((0..3).map(repeat)))
    );
}

#[tokio::test(start_paused = true)]
async fn every_backup_restores_a_state_of_its_time_with_whole_batches() {
    let mut checked = 0;
    let seeds = std::env::var("TROUPE_TEST_BACKUP_RACES")
        .map_or(tried(SEEDS, 4), |seeds| seeds.parse().unwrap());
    for seed in 0..seeds {
        checked += run(seed, None)
            .await
            .unwrap_or_else(|broken| panic!("seed {seed}: {broken}"));
    }
    assert!(
        checked > 3 * seeds as usize,
        "only {checked} backups were completed"
    );
}

#[tokio::test(start_paused = true)]
async fn each_flaw_breaks_the_guarantee() {
    'flaws: for flaw in [
        Flaw::PauseIgnored,
        Flaw::ExpiredPauseConfirmed,
        Flaw::GapConcealed,
        Flaw::DigestWithoutVersions,
    ] {
        for seed in 0..4 * SEEDS {
            if run(seed, Some(flaw)).await.is_err() {
                continue 'flaws;
            }
        }
        panic!("no seed catches {flaw:?}");
    }
}

/// The older backup has objects that the newer one does not need.
async fn two_backups() -> World {
    let world = filled(1);
    world.create().await.unwrap();
    world.cluster.set(key(0, 0), None);
    world.create().await.unwrap();
    world
}

pub(crate) async fn repository_of_two_backups() -> Repository {
    two_backups().await.repository
}

#[tokio::test(start_paused = true)]
async fn verify_reports_no_fault_whenever_a_prune_deletes_beside_it() {
    /// The time of each request to the repository.
    const STEP: Duration = Duration::from_millis(15);
    let original = two_backups().await;
    let with_copy_of_repository = || {
        let store = Arc::new(original.store.fork());
        World {
            repository: slow(&store, None, None),
            store,
            ..original.copy()
        }
    };

    let alone = with_copy_of_repository();
    let began = Instant::now();
    let objects = alone.verify().await.objects;
    let verifying = began.elapsed();
    alone.prune(0).await.unwrap();
    let pruning = began.elapsed() - verifying;

    // A prune ends with its deletions. Its end comes at each step of the verification.
    let mut seen = BTreeSet::new();
    let starts = (0..).map(|steps| STEP * steps);
    for start in starts.take_while(|start| *start <= verifying) {
        let world = with_copy_of_repository();
        let prune = async {
            sleep(verifying).await;
            world.prune(0).await.unwrap()
        };
        let verify = async {
            sleep(pruning + start).await;
            world.verify().await
        };
        let (pruned, found) = tokio::join!(prune, verify);

        assert_eq!(pruned.deleted_backups, 1);
        assert!(
            found.errors.is_empty() && !found.has_fault_since && found.has_intact_since,
            "{start:?}: {found:?}"
        );
        seen.insert((found.objects == objects, found.backups));
    }
    assert!(
        seen.contains(&(true, 1)) && seen.contains(&(false, 1)),
        "no backup was pruned after its objects were listed, or none before: {seen:?}"
    );
}
