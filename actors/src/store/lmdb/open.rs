//! Opening: one process at a time, a known format, and the epoch that follows from how the environment was left.

use super::compact;
use super::env::{LmdbOptions, RowTable, lock, make_tables, open_environment};
use super::error::{OpenAbort, OpenError};
use super::growth::DataFile;
use super::loss;
use super::readers;
use super::reserve::DiskReserve;
use super::witness;
use super::{Databases, LmdbStore};
use crate::store::Epoch;
use crate::store::epoch::{CloseEvidence, FileIdentity};
use crate::store::integrity::damage::DamagedRows;
use crate::store::keys::environment::{self, LaneId};
use crate::store::segments::SegmentDigests;
use heed::{Env, RwTxn, WithoutTls};
use std::fs;
use std::path::Path;
use std::sync::Mutex;
use std::sync::atomic::AtomicBool;

impl LmdbStore {
    /// Opens the environment in `dir`, or makes a new one there.
    ///
    /// # Errors
    /// [`OpenError`]; what was stored is as it was.
    pub fn open(dir: &Path, options: &LmdbOptions) -> Result<LmdbStore, OpenError> {
        let store = LmdbStore::open_tree(dir, options)?;
        store.digests.rebuild(&store.snapshot()?)?;
        Ok(store)
    }

    /// Opens the environment as the tree behind a journal.
    pub(in crate::store) fn open_tree(dir: &Path, options: &LmdbOptions) -> Result<LmdbStore, OpenError> {
        fs::create_dir_all(dir).map_err(|source| OpenError::io(dir, source))?;
        let in_use = lock(dir)?;
        loss::check(dir, dir, false)?;
        compact::remove_leftover(dir).map_err(|source| OpenError::io(dir, source))?;
        let left_as = witness::file_identity(dir).ok();
        let reserve = DiskReserve::find(dir).map_err(|source| OpenError::io(dir, source))?;
        let set_up = || {
            let env = open_environment(dir, options.map_size)?;
            readers::clear(&env, dir);
            set_up(dir, &env, options, left_as).map(|(tables, epoch)| (env, tables, epoch))
        };
        let done = match set_up() {
            Err(OpenAbort::Lmdb(error)) if reserve.is_disk_full(&error) => {
                reserve.release();
                set_up()
            }
            done => done,
        };
        let (env, tables, epoch) = done.map_err(|refusal| refusal.at(dir))?;
        // With relaxed durability the commit above is not on the disk yet, and the clean mark must be gone for good.
        env.force_sync().map_err(|error| OpenError::lmdb(dir, error))?;
        witness::sync_dir(dir).map_err(|source| OpenError::io(dir, source))?;
        if !reserve.take() {
            log::warn!("{}: the disk is almost full: writes that grow may be refused", dir.display());
        }
        let growth = DataFile::open(dir).map_err(|source| OpenError::io(dir, source))?;
        let nonce = options.fresh_epoch.0;
        let store = LmdbStore {
            env,
            tables,
            epoch,
            epoch_ends: AtomicBool::new(false),
            nonce,
            dir: dir.to_path_buf(),
            reserve,
            growth,
            compaction: Mutex::new(None),
            digests: SegmentDigests::default(),
            damage: DamagedRows::default(),
            _in_use: in_use,
        };
        store.cover();
        Ok(store)
    }
}

/// Checks the format and the lane, and chooses the epoch, in one transaction.
fn set_up(
    dir: &Path,
    env: &Env<WithoutTls>,
    options: &LmdbOptions,
    left_as: Option<FileIdentity>,
) -> Result<(Databases, Epoch), OpenAbort> {
    let mut epoch = options.fresh_epoch;
    let tables = make_tables(env, |txn, environment| {
        check_format(dir, txn, environment)?;
        check_lane(dir, txn, environment, options.lane)?;
        epoch = begin_epoch(dir, txn, environment, options.fresh_epoch, left_as)?;
        Ok(())
    })?;
    Ok((tables, epoch))
}

/// Refuses every format but this version's, before anything is changed.
fn check_format(dir: &Path, txn: &mut RwTxn<'_>, environment: RowTable<'_>) -> Result<(), OpenAbort> {
    let found = match environment.get(txn, environment::FORMAT_KEY)? {
        Some(row) => environment::decode_format(row).ok_or_else(|| corrupt(dir, "format"))?,
        None => environment::FORMAT,
    };
    if found == 0 {
        return Err(corrupt(dir, "format"));
    }
    if found > environment::FORMAT {
        let (dir, supported) = (dir.to_path_buf(), environment::FORMAT);
        return Err(OpenAbort::Known(OpenError::NewerFormat { dir, found, supported }));
    }
    if found < environment::FORMAT || environment.get(txn, environment::UNCONVERTED_KEY)?.is_some() {
        return Err(OpenAbort::Known(OpenError::OlderFormat { dir: dir.to_path_buf() }));
    }
    environment.put(txn, environment::FORMAT_KEY, &environment::encode_format(found))?;
    Ok(())
}

/// Refuses an environment that was created for another lane.
fn check_lane(
    dir: &Path,
    txn: &mut RwTxn<'_>,
    table: RowTable<'_>,
    expected: LaneId,
) -> Result<(), OpenAbort> {
    let found = match table.get(txn, environment::LANE_KEY)? {
        Some(row) => environment::decode_lane(row).ok_or_else(|| corrupt(dir, "lane"))?,
        None => expected,
    };
    if found != expected {
        return Err(OpenAbort::Known(OpenError::OtherLane { dir: dir.to_path_buf(), found, expected }));
    }
    table.put(txn, environment::LANE_KEY, &environment::encode_lane(expected))?;
    Ok(())
}

/// Resumes the epoch if the same file was closed cleanly, and begins a new one otherwise. In both cases it removes the
/// evidence of the clean close.
fn begin_epoch(
    dir: &Path,
    txn: &mut RwTxn<'_>,
    table: RowTable<'_>,
    fresh: Epoch,
    left_as: Option<FileIdentity>,
) -> Result<Epoch, OpenAbort> {
    let stored = table.get(txn, environment::EPOCH_KEY)?.and_then(environment::decode_u64);
    let mark = table.get(txn, environment::CLEAN_KEY)?.and_then(environment::decode_u64);
    let left = CloseEvidence { epoch: stored.map(Epoch), mark, witness: witness::read(dir), file: left_as };
    let epoch = left.epoch(fresh);
    witness::remove(dir).map_err(|source| OpenAbort::Known(OpenError::io(dir, source)))?;
    table.delete(txn, environment::CLEAN_KEY)?;
    table.put(txn, environment::EPOCH_KEY, &environment::encode_u64(epoch.0))?;
    Ok(epoch)
}

fn corrupt(dir: &Path, row: &'static str) -> OpenAbort {
    OpenAbort::Known(OpenError::Corrupt { dir: dir.to_path_buf(), row })
}

#[cfg(test)]
mod tests {
    use super::*;

    fn options() -> LmdbOptions {
        LmdbOptions { map_size: 8 << 20, fresh_epoch: Epoch(1), lane: LaneId { lane: 0, lanes: 1 } }
    }

    /// Creates a store, overwrites one of its own metadata rows, and opens it again. A refusal must not change the file.
    fn reopen_with(key: &[u8], row: &[u8]) -> Result<LmdbStore, OpenError> {
        let dir = tempfile::tempdir().unwrap();
        let store = LmdbStore::open(dir.path(), &options()).unwrap();
        let mut txn = store.env.write_txn().unwrap();
        store.tables.environment.put(&mut txn, key, row).unwrap();
        txn.commit().unwrap();
        drop(store);
        let file = || fs::read(dir.path().join("data.mdb")).unwrap();
        let before = file();
        LmdbStore::open(dir.path(), &options()).inspect_err(|_| assert!(file() == before, "the file changed"))
    }

    #[test]
    fn an_older_format_is_refused_with_the_commands_that_move_its_data() {
        let older = (1..environment::FORMAT)
            .map(|format| (environment::FORMAT_KEY, environment::encode_format(format)));
        for (key, row) in older.chain([(environment::UNCONVERTED_KEY, [0; 4])]) {
            let error = reopen_with(key, &row).unwrap_err();
            assert!(matches!(error, OpenError::OlderFormat { .. }), "{error}");
            let message = error.to_string();
            assert!(
                message.contains("`k2v-cli export`") && message.contains("`k2v-cli import`"),
                "{message}"
            );
        }
    }

    #[test]
    fn a_newer_format_is_refused_and_left_alone() {
        let newer = environment::encode_format(environment::FORMAT + 1);
        let error = reopen_with(environment::FORMAT_KEY, &newer).unwrap_err();
        assert!(matches!(error, OpenError::NewerFormat { found: 6, supported: 5, .. }), "{error}");
        assert!(error.to_string().contains("format 6"), "{error}");
    }

    #[test]
    fn a_row_that_no_version_writes_is_refused() {
        for (key, row) in [(environment::FORMAT_KEY, &b"x"[..]), (environment::FORMAT_KEY, &[0; 4])] {
            let error = reopen_with(key, row).unwrap_err();
            assert!(matches!(error, OpenError::Corrupt { row: "format", .. }), "{error}");
        }
        let error = reopen_with(environment::LANE_KEY, b"x").unwrap_err();
        assert!(matches!(error, OpenError::Corrupt { row: "lane", .. }), "{error}");
    }

    #[test]
    fn a_clean_mark_without_its_witness_proves_nothing() {
        let mark = environment::encode_u64(1);
        let store = reopen_with(environment::CLEAN_KEY, &mark).unwrap();
        assert_eq!(store.epoch, Epoch(1));
        let txn = store.env.read_txn().unwrap();
        assert_eq!(store.tables.environment.get(&txn, environment::CLEAN_KEY).unwrap(), None);
    }
}
