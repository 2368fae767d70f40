//! Rebuilds `data.sums` from the current, unverified contents of `data.mdb`, for the command
//! `troupe meta rebuild-checksums` and for a [migration](crate::migration).

use super::checksum_file::{self, ChecksumFile};
use super::error::{OpenError, Unusable};
use super::reserve::DiskReserve;
use super::stored_files::{
    ChecksumSource, StoredFiles, Verification, check_stored_format, compute_checksums, fits,
    map_unverified, read_unverified_meta,
};
use super::{damage_record, data_file, replacement};
use crate::Damage;
use crate::salvage::RebuildResult;
use std::fs::{self, File};
use std::path::Path;
use troupe_base::whole_file::sync_dir;

/// Rebuilds `data.sums` in `dir` by computing a checksum for each well-formed page of the newest
/// LMDB commit. Also marks the store as damaged, so that it is salvaged when it is next opened. The
/// salvage drops the malformed pages, and checks the rows against their own checksums and the
/// summary. The caller must hold the directory's lock.
///
/// Does nothing if `data.sums` is intact or repairs itself, because a rebuild would give valid checksums to damaged
/// pages.
///
/// # Errors
/// [`OpenError::Unusable`] if the roots of the keyspaces are damaged. In that case no file is
/// changed.
pub(crate) fn rebuild_checksums(dir: &Path) -> Result<RebuildResult, OpenError> {
    let io = |source| OpenError::io(dir, source);
    replacement::finish(dir).map_err(io)?;
    check_stored_format(dir)?;
    match StoredFiles::read(dir, Verification::Roots) {
        Ok(files) if files.checksum_source == ChecksumSource::IntactSectors => {}
        Ok(_) => return Ok(RebuildResult::NotNeeded),
        Err(OpenError::Unusable {
            cause: Unusable::Checksums(_),
            ..
        }) => {}
        Err(error) => return Err(error),
    }

    let reason = Damage::new("its checksums were rebuilt, so its rows must be checked");
    write_checksums_of_pages(dir, Some(&reason))?;
    Ok(RebuildResult::Rebuilt)
}

/// Atomically replaces `data.sums` in `dir` with the checksums of the well-formed pages of the
/// newest LMDB commit. Before that, marks the store as damaged if `damage` is given. The caller must
/// hold the directory's lock.
pub(crate) fn write_checksums_of_pages(
    dir: &Path,
    damage: Option<&Damage>,
) -> Result<(), OpenError> {
    let io = |source| OpenError::io(dir, source);
    let unusable = |damage| OpenError::unusable(dir, Unusable::Structure(damage));
    let data = File::open(dir.join(data_file::NAME)).map_err(io)?;
    let meta = read_unverified_meta(&data)
        .map_err(io)?
        .filter(|meta| meta.transaction() > 0 && fits(&data, meta).unwrap_or(false))
        .ok_or_else(|| unusable(Damage::new("`data.mdb` has no usable meta page")))?;
    let map = map_unverified(&data, &meta).map_err(io)?;
    let (header, table) = compute_checksums(&map, meta).map_err(unusable)?;

    let staged = dir.join(checksum_file::NAME).with_extension("new");
    let write = || {
        damage.map_or(Ok(()), |damage| damage_record::write(dir, damage))?;
        ChecksumFile::create(&staged, &header, &table)?;
        fs::rename(&staged, dir.join(checksum_file::NAME))?;
        sync_dir(dir)
    };
    let written = DiskReserve::find(dir).and_then(|reserve| reserve.release_if_needed(write));
    written
        .inspect_err(|_| _ = fs::remove_file(&staged))
        .map_err(io)
}
