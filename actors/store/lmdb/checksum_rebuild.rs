//! Rebuilds `data.sums` from the current, unverified contents of `data.mdb`, for the command
//! `troupe meta rebuild-checksums`.

use super::checksum_file::{self, ChecksumFile};
use super::error::{OpenError, Unusable};
use super::page_map::PageMap;
use super::stored_files::{
    StoredFiles, Verification, check_stored_format, compute_checksums, read_unverified_meta,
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
/// Does nothing if `data.sums` is intact, because a rebuild would give valid checksums to damaged
/// pages.
///
/// # Errors
/// [`OpenError::Unusable`] if the roots of the keyspaces are damaged. In that case no file is
/// changed.
pub(crate) fn rebuild_checksums(dir: &Path) -> Result<RebuildResult, OpenError> {
    let io = |source| OpenError::io(dir, source);
    let unusable = |damage| OpenError::unusable(dir, Unusable::Structure(damage));
    replacement::finish(dir).map_err(io)?;
    let data = File::open(dir.join(data_file::NAME)).map_err(io)?;
    check_stored_format(dir)?;
    match StoredFiles::read(dir, Verification::Roots) {
        Ok(_) => return Ok(RebuildResult::NotNeeded),
        Err(OpenError::Unusable {
            cause: Unusable::Checksums(_),
            ..
        }) => {}
        Err(error) => return Err(error),
    }

    // LMDB leaves only a few allocated pages unwritten, so a meta page that counts more than twice
    // the pages of the file must be damaged.
    let file_bytes = data.metadata().map_err(io)?.len();
    let meta = read_unverified_meta(&data)
        .map_err(io)?
        .filter(|meta| meta.transaction() > 0)
        .filter(|meta| meta.pages() <= 2 * file_bytes / meta.page_bytes() as u64)
        .ok_or_else(|| unusable(Damage::new("`data.mdb` has no usable meta page")))?;
    let map = PageMap::new(&data, meta.page_bytes(), meta.pages(), None).map_err(io)?;
    let (header, table) = compute_checksums(&map, meta).map_err(unusable)?;

    let reason = Damage::new("its checksums were rebuilt, so its rows must be checked");
    let staged = dir.join(checksum_file::NAME).with_extension("new");
    damage_record::write(dir, &reason)
        .and_then(|()| ChecksumFile::create(&staged, &header, &table))
        .and_then(|()| fs::rename(&staged, dir.join(checksum_file::NAME)))
        .and_then(|()| sync_dir(dir))
        .map_err(io)?;
    Ok(RebuildResult::Rebuilt)
}
