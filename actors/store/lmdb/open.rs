//! The first transaction after opening an environment: it checks the format and the lane, and chooses the epoch.

use super::databases::{Databases, RowTable};
use super::env::LmdbOptions;
use super::error::{OpenAbort, OpenError};
use crate::Epoch;
use crate::epoch::{CloseEvidence, FileIdentity};
use crate::integrity::witness;
use crate::keys::environment::{self, LANE_KEY, ONLY_LANE};
use heed::{Env, RwTxn, WithoutTls};
use std::path::Path;
use troupe_base::format::{FormatVersion, SUPPORTED};

/// Runs the transaction. `data_file` is the identity of the file before it was opened.
pub(super) fn set_up(
    dir: &Path,
    env: &Env<WithoutTls>,
    options: &LmdbOptions,
    data_file: Option<FileIdentity>,
) -> Result<(Databases, Epoch), OpenAbort> {
    let mut epoch = options.fresh_epoch;
    let tables = Databases::open(env, |txn, environment| {
        check_format(dir, txn, environment)?;
        check_lane(dir, txn, environment)?;
        epoch = begin_epoch(dir, txn, environment, options.fresh_epoch, data_file)?;
        Ok(())
    })?;
    Ok((tables, epoch))
}

/// Refuses a format that this version cannot read, before anything is changed. A new store gets the oldest one, because
/// its cluster may still use that.
fn check_format(dir: &Path, txn: &mut RwTxn<'_>, environment: RowTable<'_>) -> Result<(), OpenAbort> {
    let Some(row) = environment.get(txn, environment::FORMAT_KEY)? else {
        return Ok(environment.put(
            txn,
            environment::FORMAT_KEY,
            &environment::encode_format(SUPPORTED.oldest),
        )?);
    };
    let found =
        environment::decode_format(row).filter(|found| found.0 > 0).ok_or_else(|| corrupt(dir, "format"))?;
    let dir = dir.to_path_buf();
    Err(OpenAbort::Known(match found {
        found if found > SUPPORTED.newest => OpenError::NewerFormat { dir, found },
        found if found < FormatVersion::FIRST => OpenError::UnreleasedFormat { dir },
        found if found < SUPPORTED.oldest => OpenError::OlderFormat { dir, found },
        _ => return Ok(()),
    }))
}

/// Refuses an environment that holds only some of the shards.
fn check_lane(dir: &Path, txn: &mut RwTxn<'_>, table: RowTable<'_>) -> Result<(), OpenAbort> {
    if table.get(txn, LANE_KEY)?.is_some_and(|row| row != ONLY_LANE) {
        return Err(corrupt(dir, "lane"));
    }
    table.put(txn, LANE_KEY, ONLY_LANE)?;
    Ok(())
}

/// Resumes the epoch if the same file was closed cleanly, and begins a new one otherwise. In both cases it removes the
/// evidence of the clean close.
fn begin_epoch(
    dir: &Path,
    txn: &mut RwTxn<'_>,
    table: RowTable<'_>,
    fresh: Epoch,
    data_file: Option<FileIdentity>,
) -> Result<Epoch, OpenAbort> {
    let stored = table.get(txn, environment::EPOCH_KEY)?.and_then(environment::decode_u64);
    let mark = table.get(txn, environment::CLEAN_KEY)?.and_then(environment::decode_u64);
    let evidence =
        CloseEvidence { epoch: stored.map(Epoch), mark, witness: witness::read(dir), file: data_file };
    let epoch = evidence.epoch(fresh);
    witness::remove(dir).map_err(|source| OpenAbort::Known(OpenError::io(dir, source)))?;
    table.delete(txn, environment::CLEAN_KEY)?;
    table.put(txn, environment::EPOCH_KEY, &environment::encode_u64(epoch.0))?;
    Ok(epoch)
}

fn corrupt(dir: &Path, row: &'static str) -> OpenAbort {
    OpenAbort::Known(OpenError::Corrupt { dir: dir.to_path_buf(), row })
}
