//! Tests that later backups do not build on a damaged object.

use super::damage::Fault;
use super::model::key;
use super::repository::filled;
use super::world::World;
use crate::limits::{AUDIT_DAYS, AUDIT_SCAN_BYTES};
use crate::repository::names::Name;
use crate::{BackupError, BackupTime};
use futures_util::TryStreamExt;
use object_store::ObjectStoreExt;
use std::time::Duration;
use tokio::time::sleep;
use troupe_base::clock::{WallMs, simulate_clocks};

/// Flips a bit in each object of the newest backup that `selects` accepts. Returns their number.
async fn damage(world: &World, selects: impl Fn(&Name) -> bool) -> usize {
    let newest = world.repository.manifests().try_next().await.unwrap();
    let mut names = world.repository.needed(newest.unwrap()).await.unwrap();
    names.retain(selects);
    for name in &names {
        let path = name.to_string().into();
        let bytes = world.store.get(&path).await.unwrap().bytes().await.unwrap();
        let damaged = Fault::FlippedBit.applied(&bytes, 300).unwrap();
        world.store.put(&path, damaged.into()).await.unwrap();
    }
    names.len()
}

fn is_chunk(name: &Name) -> bool {
    matches!(name, Name::Items(_))
}

#[tokio::test(start_paused = true)]
async fn the_next_backup_repairs_the_earlier_ones_too() {
    let world = filled(20);
    let first = world.create().await.unwrap().time;
    assert!(damage(&world, is_chunk).await > 5);
    world.create().await.unwrap();
    assert!(world.verify().await.errors.is_empty());
    assert_eq!(
        world.restored(Some(first)).await.unwrap(),
        world.cluster.items()
    );
}

#[tokio::test(start_paused = true)]
async fn a_large_repository_is_checked_in_daily_parts_that_cover_all_of_it() {
    let world = World::new(1);
    let bytes = AUDIT_SCAN_BYTES / 16;
    for partition in 0..60 {
        let value = (0..bytes).map(|_| rand::random()).collect();
        world.cluster.set(key(partition, 0), Some(value));
    }
    world.create().await.unwrap();
    // These come last in a scan, after its allowance is used up.
    let newest = world.repository.manifests().try_next().await.unwrap();
    let names = world.repository.needed(newest.unwrap()).await.unwrap();
    let late = &names[41..61];
    assert_eq!(damage(&world, |name| late.contains(name)).await, 20);

    for day in 0..AUDIT_DAYS {
        simulate_clocks(WallMs(BackupTime::now().0 + 86_400_000));
        world.create().await.unwrap();
        if day == 0 {
            assert!(world.verify().await.errors.len() > 10);
        }
    }
    assert!(world.verify().await.errors.is_empty());
}

#[tokio::test(start_paused = true)]
async fn a_continuous_backup_ends_at_a_damaged_change_object_or_catalog() {
    let kinds: [fn(&Name) -> bool; 2] = [
        |name| matches!(name, Name::Changes(..)),
        |name| matches!(name, Name::Catalog(..)),
    ];
    for kind in kinds {
        let world = filled(2);
        let harm = async {
            sleep(Duration::from_secs(10)).await;
            world.cluster.set(key(1, 1), None);
            sleep(Duration::from_secs(300)).await;
            assert_eq!(damage(&world, kind).await, 1);
        };
        let (ended, ()) = tokio::join!(world.ship(600), harm);
        assert!(matches!(ended, Err(BackupError::Damaged(_))), "{ended:?}");
    }
}
