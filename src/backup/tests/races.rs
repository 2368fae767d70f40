//! The promise: every manifest restores the state after some whole batch, which includes the
//! batches that ended before the backup began and none that began after its time. It holds beside
//! writers, other backups, prunes and interruptions.

use super::model::{Flaw, Model};
use super::world::World;
use crate::{BackupError, BackupTime, PartitionFilter};
use std::time::Duration;
use tokio::time::timeout;
use troupe_test_kit::effort::tried;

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
        let faults = world.verify().await.faults;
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
            let outcome = match command {
                0 => world.ship(usize::MAX).await.map(drop),
                1 => world.create().await.map(drop),
                _ => world.prune(cluster.below(5).into()).await.map(drop),
            };
            assert!(
                matches!(outcome, Ok(()) | Err(BackupError::Outpaced(_))),
                "{outcome:?}"
            );
        }
    };
    let began = tokio::time::Instant::now();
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
async fn each_flaw_breaks_the_promise() {
    'flaws: for flaw in [
        Flaw::HoldIgnored,
        Flaw::ExpiredHoldConfirmed,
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
