//! Rebuilds `data.sums` from the current, unverified contents of `data.mdb`, for the command
//! `troupe meta rebuild-checksums`.

use super::checksum_file::{self, ChecksumFile, ChecksumTable, Header, PageTag};
use super::commit_check::for_each_child;
use super::environment::read_copied_rows;
use super::error::{OpenError, Unusable};
use super::page::{KeyBounds, Link, Meta, Page};
use super::page_map::PageMap;
use super::page_set::PageSet;
use super::stored_files::{
    StoredFiles, Verification, check_stored_format, digest_of_live, read_keyspace_trees,
    read_live_pages, read_unverified_meta,
};
use super::{damage_record, data_file, replacement};
use crate::Damage;
use crate::salvage::RebuildResult;
use std::fs::{self, File};
use std::io;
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

/// Recomputes the page checksums of `data`, and returns whether their digest equals the digest in
/// the header `sealed`. If so, all pages are intact, and any stored checksum that does not match
/// its page is out of date. Reads the whole file.
pub(super) fn matches_digest(mut data: &File, sealed: &Header) -> bool {
    // Read the file with system calls first, because an unreadable sector would raise SIGBUS if it
    // were accessed through the memory map.
    if io::copy(&mut data, &mut io::sink()).is_err() {
        return false;
    }
    let meta = sealed.meta;
    PageMap::new(data, meta.page_bytes(), meta.pages(), None).is_ok_and(|map| {
        compute_checksums(&map, meta).is_ok_and(|(header, _)| header.digest == sealed.digest)
    })
}

/// Computes the header and the checksum table of `data.sums` for the commit `meta`, from the
/// unverified pages of `map`.
fn compute_checksums(map: &PageMap, meta: Meta) -> Result<(Header, ChecksumTable), Damage> {
    let trees = read_keyspace_trees(map.pages(), &meta)?;
    let mut rebuild = Rebuild {
        map,
        table: ChecksumTable::with_capacity(map.count()),
        visited: PageSet::default(),
    };
    for tree in [meta.main_tree(), meta.free_list()].iter().chain(&trees) {
        if let Some(root) = tree.root {
            rebuild.visit(root, KeyBounds::default());
        }
    }

    let live = read_live_pages(map.pages(), &meta).unwrap_or_default();
    let header = Header {
        meta,
        digest: digest_of_live(&live, &rebuild.table),
        copied_rows: read_copied_rows(map.pages(), &trees)?,
    };
    Ok((header, rebuild.table))
}

struct Rebuild<'m> {
    map: &'m PageMap,
    table: ChecksumTable,
    visited: PageSet,
}

impl<'m> Rebuild<'m> {
    /// Computes the checksums of all pages in the subtree at `link`. A malformed page is logged and
    /// keeps the checksum 0, so that the salvage treats it as damaged.
    fn visit(&mut self, link: Link, bounds: KeyBounds<'m>) {
        if let Err(damage) = self.visit_if_well_formed(link, bounds) {
            log::error!("{damage}");
        }
    }

    fn visit_if_well_formed(&mut self, link: Link, bounds: KeyBounds<'m>) -> Result<(), Damage> {
        let bytes = self.map.unverified_page(link)?;
        if link.height == 0 {
            let mut pages = link.allocated_pages(bytes)?;
            return pages.try_for_each(|page| self.trust(Link { page, ..link }));
        }

        let page = Page::parse(bytes, link)?;
        page.check_structure(bounds)?;
        for_each_child(page, bounds, |_, _| Ok(()))?;
        self.trust(link)?;
        for_each_child(page, bounds, |child, bounds| {
            self.visit(child, bounds);
            Ok(())
        })
    }

    fn trust(&mut self, link: Link) -> Result<(), Damage> {
        let bytes = self.map.unverified_page(link)?;
        if self.visited.contains(link.page) {
            return Err(link.damage("is in use in two places"));
        }
        self.visited.insert(link.page);
        self.table.set(link.page, PageTag::of(link).checksum(bytes));
        Ok(())
    }
}
