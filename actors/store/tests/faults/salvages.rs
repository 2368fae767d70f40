//! A node's store is damaged, and salvaged at its next opening.

use crate::workload::{Acknowledged, Missing, file, new_store, options};
use crate::{for_each_seed, page_bytes};
use std::collections::BTreeMap;
use std::fs;
use std::ops::ControlFlow;
use std::path::Path;
use troupe_store::journalled::NodeStore;
use troupe_store::lmdb::{OpenError, Unusable};
use troupe_store::salvage::reports;
use troupe_store::{Epoch, Store};
use troupe_test_fakes::model::partition;
use troupe_test_fakes::pages::{FREE_LIST, Fault, Injected, MAIN_TREE, damage};
use troupe_test_fakes::random::Random;

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Moment {
    Stopped,
    /// The journal has records that the tree lacks, and a checkpoint may be half done.
    Killed,
    Running,
}

/// Verifies all pages, as a node does after its start. Returns whether they are intact.
pub(crate) fn is_intact(store: &NodeStore) -> bool {
    let mut offset = 0;
    while let Ok(step) = store.tree().verify_pages(offset) {
        if step.next_offset == step.file_bytes {
            break;
        }
        offset = step.next_offset;
    }
    store.tree().damage().borrow().is_none()
}

/// Opens the store, and opens it again if it finds damage, as a node does.
pub(crate) fn open_repaired(home: &Path) -> Result<NodeStore, OpenError> {
    let store = NodeStore::open_in(home, &options(2))?;
    if is_intact(&store) {
        return Ok(store);
    }
    drop(store);
    let store = NodeStore::open_in(home, &options(3))?;
    assert!(is_intact(&store));
    Ok(store)
}

/// Uses a store that may be damaged. Whatever succeeds must be right.
fn use_damaged(store: &NodeStore, acknowledged: &mut Acknowledged, random: &mut Random) {
    for _ in 0..random.below(5) {
        match random.below(4) {
            0 => _ = acknowledged.read(store),
            1 => _ = store.checkpoint(),
            2 => _ = acknowledged.write(store, 30, random),
            _ => {
                let copy = tempfile::tempdir().unwrap();
                let copied = store.copy_to(copy.path(), &mut |_| ControlFlow::Continue(()));
                if copied.is_ok() {
                    let missing = acknowledged.check_salvaged(&open_repaired(copy.path()).unwrap());
                    assert!(missing.marked_shards.is_empty(), "{missing:?}");
                }
            }
        }
    }
}

/// Checks that only items of damaged pages are missing, and that the report names their partitions.
fn check_bound_of_loss(missing: &Missing, injected: &Injected, report: &str) {
    let has = |tree: &str| injected.trees.contains(tree);
    let may_lose_names = (has("names") && (has("partitions") || has("unlisted")))
        || (has("buckets") && has("environment"));
    let may_lose_orphans = has(FREE_LIST) && !injected.trees_with_branches.is_empty();
    if may_lose_names || may_lose_orphans {
        return;
    }

    for (name, sort_key) in &missing.items {
        let key = [&partition(name).hash.0, sort_key.as_bytes()].concat();
        let rows = |tree| injected.rows.get(tree).into_iter().flatten();
        let was_hit = rows("items").any(|hit| *hit == key)
            || rows("values").any(|hit| hit[..hit.len() - 16] == key);
        assert!(was_hit, "{name} {sort_key} was on no damaged page");
        assert!(
            report.contains(&format!("partition {name:?}: ")),
            "{name}: {report}"
        );
    }

    if !has("shards") && !has("environment") {
        assert_eq!(missing.contexts, 0);
    }

    // Only lost metadata and outcomes mark a shard that has all its items.
    if !has("shards") && !has("idempotency") && !has("environment") {
        let shards = missing
            .items
            .iter()
            .map(|(name, _)| partition(name).shard());
        assert_eq!(missing.marked_shards, shards.collect());
    }
}

#[test]
fn a_salvage_loses_only_the_damaged_pages_and_marks_their_shards() {
    let mut results: BTreeMap<&str, usize> = BTreeMap::new();
    for_each_seed(30, |random| {
        let home = tempfile::tempdir().unwrap();
        let home = home.path();
        let store = new_store(home, page_bytes(random));
        let mut acknowledged = Acknowledged::default();
        let count = *random.pick(&[3, 40, 200]);
        for _ in 0..4 {
            assert!(acknowledged.write(&store, count, random));
            store.checkpoint().unwrap();
        }

        let fault = *random.pick(&Fault::ALL);
        let moment = *random.pick(&[Moment::Stopped, Moment::Killed, Moment::Running]);
        let tree = random.percent(35).then_some("items");
        if moment == Moment::Stopped {
            store.close_clean().unwrap();
        } else {
            assert!(acknowledged.write(&store, 30, random));
            (0..random.below(3)).for_each(|_| _ = store.checkpoint_step(20).unwrap());
        }
        let is_running = moment == Moment::Running && fault != Fault::Truncation;
        let identity = store.environment_number();
        let mut last_commit = store.last_commit().sequence;
        let running = is_running.then_some(store);

        let injected = damage(&file(home, "data.mdb"), fault, tree, random);
        println!("{moment:?}: {}", injected.description);
        if let Some(store) = running {
            use_damaged(&store, &mut acknowledged, random);
            last_commit = store.last_commit().sequence;
        }

        let store = match open_repaired(home) {
            Ok(store) => store,
            Err(OpenError::Unusable {
                cause: Unusable::Structure(_),
                ..
            }) => {
                assert!(injected.trees.contains(MAIN_TREE) || injected.trees.contains("control"));
                assert!(reports(home).unwrap().is_empty());
                assert_eq!(fs::read_dir(home.join("store")).unwrap().count(), 1);
                return *results.entry("unusable").or_default() += 1;
            }
            Err(error) => panic!("{error}"),
        };
        assert_eq!(
            (store.environment_number(), store.last_commit().sequence),
            (identity, last_commit)
        );

        let missing = acknowledged.check_salvaged(&store);
        let report = reports(home).unwrap().pop();
        check_bound_of_loss(
            &missing,
            &injected,
            report.as_ref().map_or("", |it| &it.text),
        );
        let result = match report {
            None => "harmless",
            Some(_) if missing.marked_shards.is_empty() => "salvaged without a loss",
            Some(_) => "salvaged with marked shards",
        };
        assert!(report.is_none_or(|report| report.has_files && store.epoch() != Epoch(1)));
        *results.entry(result).or_default() += 1;

        // The salvaged store works, and a crash keeps its marks.
        for item in &missing.items {
            acknowledged.items.remove(item);
        }
        assert!(acknowledged.write(&store, 0, random));
        drop(store);
        let again = acknowledged.check_salvaged(&open_repaired(home).unwrap());
        assert_eq!(
            (again.items, again.marked_shards),
            (Vec::new(), missing.marked_shards)
        );
    });
    println!("{results:?}");
}
