//! Damage to whole files, and interrupted salvages.

use crate::for_each_seed;
use crate::salvages::{is_intact, open_repaired};
use crate::workload::{Acknowledged, file, new_store, options};
use std::fs;
use std::ops::ControlFlow;
use std::path::Path;
use tempfile::TempDir;
use troupe_base::limits::{DAMAGED_STORES_MAX, UNCLEAN_STARTS_MAX};
use troupe_store::Snapshot;
use troupe_store::journalled::NodeStore;
use troupe_store::lmdb::{OpenError, Unusable};
use troupe_store::salvage::{RebuildResult, rebuild_checksums, remove_damaged_files, reports};
use troupe_test_fakes::pages::{Fault, MAIN_TREE, damage};
use troupe_test_fakes::random::Random;

fn stopped_node(random: &mut Random) -> (TempDir, Acknowledged) {
    let home = tempfile::tempdir().unwrap();
    let store = new_store(home.path(), 4096);
    let mut acknowledged = Acknowledged::default();
    for _ in 0..3 {
        assert!(acknowledged.write(&store, 100, random));
        store.checkpoint().unwrap();
    }
    store.close_clean().unwrap();
    (home, acknowledged)
}

fn damage_an_item(home: &Path, random: &mut Random) {
    damage(
        &file(home, "data.mdb"),
        Fault::KeyBit,
        Some("items"),
        random,
    );
}

#[track_caller]
fn unusable(home: &Path) -> Unusable {
    match NodeStore::open_in(home, &options(2)) {
        Err(OpenError::Unusable { cause, .. }) => cause,
        other => panic!("{:?}", other.map(drop)),
    }
}

/// Returns a stopped node, and the content that `data.sums` had some commits earlier.
fn stopped_node_and_older_checksums(random: &mut Random) -> (TempDir, Acknowledged, Vec<u8>) {
    let (home, mut acknowledged) = stopped_node(random);
    let older = fs::read(file(home.path(), "data.sums")).unwrap();
    let store = NodeStore::open_in(home.path(), &options(2)).unwrap();
    assert!(acknowledged.write(&store, 100, random));
    store.close_clean().unwrap();
    (home, acknowledged, older)
}

#[test]
fn damaged_checksums_of_intact_pages_repair_themselves() {
    let mut turn = 0;
    for_each_seed(8, |random| {
        let (home, acknowledged, older) = stopped_node_and_older_checksums(random);
        let home = home.path();
        let path = file(home, "data.sums");
        let mut bytes = fs::read(&path).unwrap();
        let copy = bytes.len() - 4096;
        turn += 1;
        match turn % 8 {
            0 => bytes[random.below(512)] ^= 1 << random.below(8),
            1 => bytes[4096 + random.below(4096)] ^= 1 << random.below(8),
            2 => bytes[4096..8192].fill(0),
            3 => bytes.truncate(512 + random.below(7680)),
            4 => bytes[..copy].fill(0),
            5 => bytes[copy..].fill(0),
            // The writes of the checksums or of the header are lost.
            6 => bytes[4096..8192].copy_from_slice(&older[4096..8192]),
            _ => bytes[..4096].copy_from_slice(&older[..4096]),
        }
        fs::write(&path, &bytes).unwrap();

        // The repair includes the header's copy, and needs no clean shutdown.
        assert_eq!(
            acknowledged.read(&NodeStore::open_in(home, &options(3)).unwrap()),
            0
        );
        let mut bytes = fs::read(&path).unwrap();
        bytes[..4096].fill(0);
        fs::write(&path, &bytes).unwrap();
        assert_eq!(acknowledged.read(&open_repaired(home).unwrap()), 0);
        assert_eq!(reports(home).unwrap(), []);
    });
}

#[test]
fn a_bad_sector_of_checksums_hides_no_damaged_page() {
    let mut salvages = 0;
    for_each_seed(8, |random| {
        let (home, acknowledged) = stopped_node(random);
        let home = home.path();
        damage_an_item(home, random);
        let path = file(home, "data.sums");
        let mut bytes = fs::read(&path).unwrap();
        bytes[4096 + 512 * random.below(4)..][..512].fill(0);
        fs::write(&path, bytes).unwrap();

        match open_repaired(home) {
            Ok(store) => {
                salvages += 1;
                acknowledged.check_salvaged(&store);
            }
            // The sector covers pages without which no salvage is possible.
            Err(error) => assert!(matches!(error, OpenError::Unusable { .. }), "{error}"),
        }
    });
    assert!(salvages > 0);
}

#[test]
fn checksums_without_a_current_header_change_nothing_until_they_are_rebuilt() {
    let mut turn = 0;
    for_each_seed(3, |random| {
        let (home, acknowledged, older) = stopped_node_and_older_checksums(random);
        let home = home.path();
        let path = file(home, "data.sums");
        turn += 1;
        match turn % 3 {
            0 => fs::write(&path, vec![0; older.len()]).unwrap(),
            1 => fs::write(&path, older).unwrap(),
            _ => fs::remove_file(&path).unwrap(),
        }

        let data = fs::read(file(home, "data.mdb")).unwrap();
        let advice = unusable(home).to_string();
        assert!(advice.contains("troupe meta rebuild-checksums"), "{advice}");
        assert!(fs::read(file(home, "data.mdb")).unwrap() == data);

        rebuild_checksums(home).unwrap();
        let missing = acknowledged.check_salvaged(&open_repaired(home).unwrap());
        assert!(missing.marked_shards.is_empty(), "{missing:?}");
    });
}

/// A rebuild trusts the pages, so only the checksums of the rows and the summary remain.
#[test]
fn a_rebuild_of_the_checksums_hides_no_damage_to_items() {
    for_each_seed(10, |random| {
        let (home, acknowledged) = stopped_node(random);
        let home = home.path();
        let fault = *random.pick(&Fault::ALL[..11]);
        let injected = damage(&file(home, "data.mdb"), fault, Some("items"), random);
        println!("{}", injected.description);
        if injected.trees.iter().any(|tree| tree != "items") {
            return;
        }

        fs::remove_file(file(home, "data.sums")).unwrap();
        rebuild_checksums(home).unwrap();
        acknowledged.check_salvaged_or_marked(&open_repaired(home).unwrap());
    });
}

#[test]
fn intact_checksums_are_not_rebuilt_over_damaged_pages() {
    for tree in ["control", MAIN_TREE] {
        let random = &mut Random::new(1);
        let (home, _) = stopped_node(random);
        let home = home.path();
        damage(&file(home, "data.mdb"), Fault::KeyBit, Some(tree), random);
        let advice = unusable(home).to_string();
        assert!(!advice.contains("rebuild-checksums"), "{advice}");

        let checksums = fs::read(file(home, "data.sums")).unwrap();
        assert_ne!(rebuild_checksums(home).ok(), Some(RebuildResult::Rebuilt));
        assert!(fs::read(file(home, "data.sums")).unwrap() == checksums);
        assert!(matches!(unusable(home), Unusable::Structure(_)));
    }
}

/// A copy has no summary, and its first opening reads the index to compute one.
#[test]
fn a_copy_that_is_damaged_before_its_first_opening_marks_the_shards_that_lost_items() {
    for_each_seed(6, |random| {
        let (original, acknowledged) = stopped_node(random);
        let home = tempfile::tempdir().unwrap();
        let home = home.path();
        let store = open_repaired(original.path()).unwrap();
        store
            .copy_to(home, &mut |_| ControlFlow::Continue(()))
            .unwrap();

        let path = file(home, "data.mdb");
        let loses_items = random.percent(50);
        if loses_items {
            damage_an_item(home, random);
        }
        damage(&path, Fault::KeyBit, Some("partitions"), random);

        let missing = acknowledged.check_salvaged(&open_repaired(home).unwrap());
        assert!(
            loses_items || missing.marked_shards.is_empty(),
            "{missing:?}"
        );
    });
}

#[test]
fn a_store_that_stops_for_damage_restores_its_checksums_for_the_salvage() {
    let random = &mut Random::new(1);
    let (home, mut acknowledged) = stopped_node(random);
    let home = home.path();
    let store = open_repaired(home).unwrap();
    assert!(acknowledged.write(&store, 1, random));
    damage_an_item(home, random);
    assert!(!is_intact(&store));
    fs::write(file(home, "data.sums"), []).unwrap();

    store.close_clean().unwrap();
    drop(store);
    acknowledged.check_salvaged(&open_repaired(home).unwrap());
}

#[test]
fn a_running_store_restores_its_damaged_checksums() {
    let random = &mut Random::new(1);
    let (home, acknowledged) = stopped_node(random);
    let zero_checksums = || {
        let path = file(home.path(), "data.sums");
        fs::write(&path, vec![0; fs::read(&path).unwrap().len()]).unwrap();
    };

    let store = open_repaired(home.path()).unwrap();
    zero_checksums();
    assert!(is_intact(&store));
    drop(store);

    let store = open_repaired(home.path()).unwrap();
    zero_checksums();
    store.close_clean().unwrap();
    drop(store);

    assert_eq!(acknowledged.read(&open_repaired(home.path()).unwrap()), 0);
    assert_eq!(reports(home.path()).unwrap(), []);
}

#[test]
fn a_store_that_cannot_be_salvaged_is_replaced_only_on_request() {
    let random = &mut Random::new(1);
    let (home, _) = stopped_node(random);
    let home = home.path();
    fs::remove_file(file(home, "data.sums")).unwrap();
    assert!(matches!(unusable(home), Unusable::Checksums(_)));
    let data = fs::read(file(home, "data.mdb")).unwrap();

    NodeStore::replace_with_empty(home, &options(3), "a file is missing").unwrap();
    let store = NodeStore::open_in(home, &options(3)).unwrap();
    assert_eq!(store.snapshot().unwrap().control(), Ok(Vec::new()));
    assert_eq!(store.environment_number(), 3);

    let report = reports(home).unwrap().remove(0);
    assert!(report.has_files && report.text.contains("a file is missing"));
    assert!(fs::read(report.dir.join("data.mdb")).unwrap() == data);
    remove_damaged_files(home).unwrap();
    let kept = reports(home).unwrap().remove(0);
    assert_eq!((kept.has_files, kept.text), (false, report.text));
}

#[test]
fn a_stray_directory_with_the_name_of_a_salvaged_store_does_not_replace_the_store() {
    let (home, _) = stopped_node(&mut Random::new(1));
    let stray = home.path().join("store/salvaged");
    fs::create_dir(&stray).unwrap();
    let Err(error) = NodeStore::open_in(home.path(), &options(1)) else {
        panic!("the store has opened");
    };
    assert!(error.to_string().contains("move that directory"), "{error}");

    fs::remove_dir(stray).unwrap();
    NodeStore::open_in(home.path(), &options(1)).unwrap();
    assert_eq!(reports(home.path()).unwrap(), []);
}

#[test]
fn a_salvage_that_is_killed_at_any_step_is_finished_by_the_next_opening() {
    for step in 0..4 {
        let random = &mut Random::new(1);
        let (home, acknowledged) = stopped_node(random);
        damage_an_item(home.path(), random);
        let expected = acknowledged.check_salvaged(&open_repaired(home.path()).unwrap());

        // Undo the last steps of that salvage.
        let store = home.path().join("store");
        let rename = |from: &str, to: &str| fs::rename(store.join(from), store.join(to)).unwrap();
        let renames = [
            ("db", "salvaged"),
            ("damaged-1", "db"),
            ("db/report.txt", "salvaged/report.txt"),
            ("salvaged", "salvaging"),
        ];
        renames[..=step]
            .iter()
            .for_each(|(from, to)| rename(from, to));
        if step == 3 {
            fs::write(store.join("salvaging/data.mdb"), "half written").unwrap();
        }

        let missing = acknowledged.check_salvaged(&open_repaired(home.path()).unwrap());
        assert!(!missing.items.is_empty() && missing.items == expected.items);
        let [report] = &reports(home.path()).unwrap()[..] else {
            panic!("step {step}");
        };
        assert!(report.text.contains("partition"), "{}", report.text);
        assert_eq!(fs::read_dir(&store).unwrap().count(), 2);
    }
}

#[test]
fn a_salvage_that_runs_out_of_space_changes_nothing_and_can_be_repeated() {
    let random = &mut Random::new(1);
    let (home, acknowledged) = stopped_node(random);
    let home = home.path();
    damage_an_item(home, random);
    assert!(!is_intact(&NodeStore::open_in(home, &options(2)).unwrap()));
    let data = fs::read(file(home, "data.mdb")).unwrap();

    let mut too_small = options(3);
    too_small.map_size = 128 << 10;
    let error = NodeStore::open_in(home, &too_small).unwrap_err();
    assert!(matches!(error, OpenError::NotSalvaged { .. }), "{error}");
    assert!(fs::read(file(home, "data.mdb")).unwrap() == data);
    assert_eq!(fs::read_dir(home.join("store")).unwrap().count(), 1);

    acknowledged.check_salvaged(&open_repaired(home).unwrap());
}

#[test]
fn a_disk_that_keeps_failing_is_not_filled_with_copies() {
    let random = &mut Random::new(1);
    let (home, acknowledged) = stopped_node(random);
    let home = home.path();
    for _ in 0..DAMAGED_STORES_MAX + 2 {
        damage_an_item(home, random);
        acknowledged.check_salvaged(&open_repaired(home).unwrap());
    }

    let reports = reports(home).unwrap();
    let have_files: Vec<bool> = reports.iter().map(|report| report.has_files).collect();
    assert_eq!(have_files, [true, true, false, false, true]);
}

/// An unreadable sector ends the process with SIGBUS before it can record the damage.
#[test]
fn a_store_whose_process_keeps_crashing_verifies_all_pages_before_it_opens() {
    let random = &mut Random::new(1);
    let (home, acknowledged) = stopped_node(random);
    let home = home.path();
    damage_an_item(home, random);
    for _ in 0..UNCLEAN_STARTS_MAX {
        drop(NodeStore::open_in(home, &options(2)).unwrap());
        assert_eq!(reports(home).unwrap(), []);
    }

    let store = NodeStore::open_in(home, &options(2)).unwrap();
    assert!(!acknowledged.check_salvaged(&store).items.is_empty());
}
