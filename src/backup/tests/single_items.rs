//! Tests the history of one item, and restores of selected items.

use super::model::key;
use super::repository::filled;
use super::world::World;
use crate::repository::names::Name;
use crate::{HistoryOptions, ItemHistory, PartitionFilter, ShownContent, ShownValue, item_history};
use object_store::ObjectStoreExt;
use std::time::Duration;
use tokio::time::sleep;
use troupe_base::ids::{PartitionKey, SortKey};

async fn history_of(
    world: &World,
    (partition, sort_key): super::model::Key,
    limit: usize,
) -> ItemHistory {
    let options = HistoryOptions {
        bucket: "mail".to_owned(),
        partition,
        sort_key,
        since: None,
        limit,
    };
    item_history(&world.repository, &options, &world.meter)
        .await
        .unwrap()
}

fn texts(values: &[ShownValue]) -> Vec<Vec<u8>> {
    let text = |value: &ShownValue| match &value.content {
        ShownContent::Text(text) => text.clone().into_bytes(),
        ShownContent::Hex(digits) => hex::decode(digits).unwrap(),
    };
    values.iter().map(text).collect()
}

#[tokio::test(start_paused = true)]
async fn the_history_agrees_with_a_restore_of_each_backup() {
    for seed in 0..2 {
        let world = World::new(seed);
        let cluster = &world.cluster;
        let backups = async {
            world.create().await.unwrap();
            world.ship(14).await.unwrap();
            world.create().await.unwrap();
            world.ship(6).await.unwrap();
        };
        // With so few values, an item often returns to an earlier value.
        let writes = async {
            loop {
                let value = cluster.below(3);
                let value = (value > 0).then(|| vec![b'0' + value as u8]);
                cluster.set(key(cluster.below(2), cluster.below(2)), value);
                sleep(Duration::from_millis(400)).await;
            }
        };
        tokio::select! { biased; () = backups => {}, () = writes => {} }

        let mut restored = Vec::new();
        for time in world.times().await {
            restored.push((time, world.restored(Some(time)).await.unwrap()));
        }
        for item in [key(0, 0), key(1, 1), key(0, 7)] {
            let expected: Vec<_> = restored
                .chunk_by(|a, b| a.1.get(&item) == b.1.get(&item))
                .map(|same| {
                    (
                        same[same.len() - 1].0,
                        same[0].0,
                        Vec::from_iter(same[0].1.get(&item).cloned()),
                    )
                })
                .collect();
            assert!(expected.len() > 1 || item == key(0, 7));

            for limit in [1, 100] {
                let history = history_of(&world, item.clone(), limit).await;
                let versions = history.versions.iter();
                let found: Vec<_> = versions
                    .map(|it| (it.from, it.until, texts(&it.values)))
                    .collect();
                assert_eq!(found, expected[..limit.min(expected.len())], "seed {seed}");
                assert_eq!(history.has_more, limit < expected.len());
            }
        }
    }
}

#[tokio::test(start_paused = true)]
async fn a_damaged_backup_does_not_hide_the_versions_in_other_backups() {
    let world = World::new(0);
    for value in ["tea", "milk", "coffee"] {
        world.cluster.set(key(0, 0), Some(value.into()));
        world.create().await.unwrap();
        sleep(Duration::from_secs(5)).await;
    }
    let time = world.times().await[1];
    let manifest = world.repository.matches(time).await.unwrap()[0];
    let lost = Name::Contents(manifest.run, manifest.contents).to_string();
    world.store.delete(&lost.as_str().into()).await.unwrap();

    let history = history_of(&world, key(0, 0), 9).await;
    let values: Vec<_> = history
        .versions
        .iter()
        .flat_map(|it| texts(&it.values))
        .collect();
    assert_eq!(values, [&b"coffee"[..], b"tea"]);
    assert_eq!(Vec::from_iter(history.unreadable), [lost]);
}

#[tokio::test(start_paused = true)]
async fn a_restore_of_selected_items_leaves_their_neighbours() {
    let world = filled(20);
    for item in 0..300 {
        world.cluster.set(key(3, item), Some(vec![b'a'; 100]));
    }
    world.create().await.unwrap();
    let backed_up = world.cluster.items();
    for item in 0..310 {
        world
            .cluster
            .set(key(3, item), (item != 150).then(|| b"new".to_vec()));
    }

    let selected = [0, 150, 299, 305].map(|item| key(3, item));
    let mut expected = world.cluster.items();
    for item in &selected {
        expected.remove(item);
        expected.extend(
            backed_up
                .get(item)
                .map(|value| (item.clone(), value.clone())),
        );
    }
    let sort_keys = selected.into_iter().map(|(_, sort_key)| sort_key).collect();
    let filter = PartitionFilter::Items(key(3, 0).0, sort_keys);
    let (items, _) = world.restore(&world.cluster, None, filter).await.unwrap();
    assert_eq!(items, expected);
}

#[tokio::test(start_paused = true)]
async fn a_restore_rolls_back_a_key_ring_only_if_its_partition_is_named() {
    let world = World::new(0);
    let at = |partition, sort_key| {
        (
            PartitionKey::new(partition).unwrap(),
            SortKey::new(sort_key).unwrap(),
        )
    };
    let set = |partition, sort_key, value: Option<&[u8]>| {
        world
            .cluster
            .set(at(partition, sort_key), value.map(<[u8]>::to_vec));
    };
    for partition in ["g/kept/~keys", "g/lost/~keys"] {
        set(partition, "ring", Some(b"\xf5 with Bob"));
        set(partition, "member/bob", Some(b"\xf5 for Bob"));
    }
    set("g/plain/~keys", "ring", Some(b"old"));
    world.create().await.unwrap();
    let backed_up = world.cluster.items();

    set("g/kept/~keys", "ring", Some(b"\xf5 with Cy"));
    set("g/kept/~keys", "member/bob", None);
    set("g/kept/~keys", "member/cy", Some(b"\xf5 for Cy"));
    let expected = world.cluster.items();
    set("g/lost/~keys", "ring", None);
    set("g/lost/~keys", "member/bob", None);
    set("g/plain/~keys", "ring", Some(b"new"));

    let (items, report) = world
        .restore(&world.cluster, None, PartitionFilter::All)
        .await
        .unwrap();
    assert_eq!(items, expected);
    assert!(
        report
            .warnings
            .iter()
            .any(|warning| warning.contains("key rings"))
    );

    let named = PartitionFilter::One(at("g/kept/~keys", "ring").0);
    let (items, _) = world.restore(&world.cluster, None, named).await.unwrap();
    assert_eq!(items, backed_up);
}
