//! Damage to the journal of a store that was killed or stopped.

use crate::for_each_seed;
use crate::workload::{file, new_store, options};
use std::fs;
use std::ops::Range;
use std::path::Path;
use tempfile::TempDir;
use troupe_base::limits::SHARD_COUNT;
use troupe_store::Snapshot;
use troupe_store::journal::{HEADER_BYTES, SECTOR_BYTES};
use troupe_store::journalled::{NodeStore, StoreOptions};
use troupe_store::lmdb::{OpenError, Unusable};
use troupe_store::salvage::reports;
use troupe_test_fakes::model::{Model, commit, key, partition};
use troupe_test_fakes::random::Random;

/// An item that one commit has created.
struct Written {
    name: String,
    sort_key: String,
    /// The bytes of the journal that have the only copy of the item, if any.
    record: Range<usize>,
}

/// Returns a store whose journal has records that the tree lacks, unless `is_stopped`.
fn store_with_records(is_stopped: bool, random: &mut Random) -> (TempDir, Model, Vec<Written>) {
    let home = tempfile::tempdir().unwrap();
    let store = new_store(home.path(), 4096);
    let mut model = Model::default();
    let mut written: Vec<Written> = Vec::new();
    let mut at = HEADER_BYTES as usize;
    let checkpointed = random.below(10);
    for number in 0..30 {
        if number == checkpointed {
            store.checkpoint().unwrap();
            written.iter_mut().for_each(|item| item.record = 0..0);
        }
        let name = format!("p{}", random.below(8));
        let sort_key = number.to_string();
        let value = vec![1; *random.pick(&[10, 100, 900, 5000])];
        let before = store.journal_stats().journal_bytes;
        commit(&store, &[model.put(&name, &sort_key, Some(&value))]);

        let start = at;
        at += (store.journal_stats().journal_bytes - before) as usize;
        written.push(Written {
            name,
            sort_key,
            record: start..at,
        });
    }
    if is_stopped {
        store.close_clean().unwrap();
        written.iter_mut().for_each(|item| item.record = 0..0);
    }
    (home, model, written)
}

fn open_with_peers(home: &Path) -> Result<NodeStore, OpenError> {
    let options = StoreOptions {
        may_resume_epoch: false,
        ..options(2)
    };
    NodeStore::open_in(home, &options)
}

#[test]
fn a_single_node_loses_only_the_destroyed_records_and_says_so() {
    for_each_seed(40, |random| {
        let is_stopped = random.percent(20);
        let (home, model, written) = store_with_records(is_stopped, random);
        let home = home.path();
        let path = file(home, "journal");
        let mut bytes = fs::read(&path).unwrap();
        let end = written.last().unwrap().record.end.max(16 << 10);
        let sector = random.below(end / SECTOR_BYTES) * SECTOR_BYTES;
        let zeroed = match random.below(6) {
            0 => 0..SECTOR_BYTES,
            1 => 0..bytes.len(),
            2 => end - SECTOR_BYTES..end,
            3 => sector..end,
            4 => sector..sector + 4096,
            _ => sector..sector + SECTOR_BYTES,
        };
        let length = bytes.len();
        let is_cut = random.percent(40);
        let destroyed = zeroed.start..if is_cut { length } else { zeroed.end };
        bytes[zeroed].fill(0);
        bytes.truncate(if is_cut { destroyed.start } else { length });
        fs::write(&path, &bytes).unwrap();
        if bytes.is_empty() {
            fs::remove_file(&path).unwrap();
        }
        // A short file proves the damage even if a power cut has lost the confirmations.
        let is_confirmed = is_stopped || !is_cut || random.percent(50);
        if !is_confirmed {
            fs::write(file(home, "journal-end"), "").unwrap();
        }
        let is_hit =
            |item: &Written| item.record.start < destroyed.end && destroyed.start < item.record.end;

        if !written.iter().any(is_hit) {
            model.check(&open_with_peers(home).unwrap());
            assert_eq!(reports(home).unwrap(), []);
            assert_eq!(fs::read(&path).unwrap().len(), length);
            return;
        }

        // A node with peers may have lost a promise, so it must not use this store.
        let refused = open_with_peers(home).unwrap_err();
        assert!(
            matches!(
                refused,
                OpenError::Unusable {
                    cause: Unusable::Journal(_),
                    ..
                }
            ),
            "{refused}"
        );

        let store = NodeStore::open_in(home, &options(2)).unwrap();
        let snapshot = store.snapshot().unwrap();
        for item in &written {
            let found = snapshot.item(&key(&item.name, &item.sort_key)).unwrap();
            assert_eq!(found.is_none(), is_hit(item), "{}", item.sort_key);
            assert!(snapshot.shard_meta(partition(&item.name).shard()).is_err());
        }
        assert!(!is_confirmed || store.last_commit().sequence == written.len() as u64);
        let report = reports(home).unwrap().remove(0).text;
        assert!(
            report.contains(&format!("{SHARD_COUNT} of its shards")),
            "{report}"
        );
        assert!(report.contains("access keys"), "{report}");
    });
}

#[test]
fn a_missing_damaged_or_left_over_confirmation_raises_no_alarm() {
    let (home, model, _) = store_with_records(false, &mut Random::new(1));
    let home = home.path();
    let end = file(home, "journal-end");
    fs::remove_file(&end).unwrap();
    model.check(&open_with_peers(home).unwrap());
    fs::write(&end, [0xff; 28]).unwrap();
    model.check(&open_with_peers(home).unwrap());

    // An older copy of the other files is restored, as an older build would have made it.
    let paths = ["data.mdb", "data.sums", "journal"].map(|name| file(home, name));
    let copies = paths.each_ref().map(|path| fs::read(path).unwrap());
    let later = Model::default().put("later", "s", Some(b"v"));
    commit(&open_with_peers(home).unwrap(), &[later]);
    for (path, copy) in paths.iter().zip(copies) {
        fs::write(path, copy).unwrap();
    }
    for _ in 0..2 {
        model.check(&open_with_peers(home).unwrap());
    }
}
