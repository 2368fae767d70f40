//! Reads the files of a closed environment without using LMDB, and without changing them.
//!
//! This is the first step of both opening and salvaging a store. The files are passed to LMDB only
//! after this module has verified the meta page, the main tree and the free list of the sealed
//! commit (the newest commit whose checksums are durable).

use super::checksum_file::{
    self, COPIED_KEYS, ChecksumTable, Header, PageTag, ReadError, digest_of,
};
use super::commit_check::for_each_child;
use super::cursor::Cursor;
use super::error::{OpenError, Unusable};
use super::page::{
    KeyBounds, Link, META_PAGES, Meta, PAGE_SIZES, Page, TreeId, TreeRecord, free_pages,
};
use super::page_map::{PageMap, Pages};
use super::page_set::PageSet;
use super::{data_file, device};
use crate::keys::environment::{self, FORMAT_KEY};
use crate::keys::name_of;
use crate::migration::{FORMER_IDEMPOTENCY_NAME, WITHOUT_CHECKSUMS};
use crate::rows::Keyspace;
use crate::{Damage, platform};
use std::collections::BTreeSet;
use std::fs::File;
use std::io;
use std::ops::Range;
use std::path::Path;
use troupe_base::format::{FormatVersion, SUPPORTED};
use troupe_base::limits::PAGE_CHECK_STEP_BYTES;

/// The format version that marks an on-disk snapshot as incomplete. No release opens a store with
/// this version.
pub(super) const UNFINISHED: FormatVersion = FormatVersion(0);

/// The trees of the keyspaces, in the order of [`Keyspace::ALL`].
pub(super) type KeyspaceTrees = [TreeRecord; Keyspace::ALL.len()];

/// How much of `data.mdb` is verified when the files of an environment are read.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum Verification {
    /// Verify only the meta page, LMDB's main tree and the free list.
    Roots,
    /// Verify the whole file. The file is read with system calls, so that an unreadable sector
    /// causes an error instead of SIGBUS.
    AllPages,
}

/// The state of a closed environment as read from its files: the newest commit whose checksums are
/// durable, and any damage that was found.
pub(super) struct StoredFiles {
    pub(super) header: Header,
    pub(super) map: PageMap,
    pub(super) trees: KeyspaceTrees,
    /// The pages in use, or `None` if LMDB's free list is damaged.
    pub(super) live: Option<PageSet>,
    /// The tree and height of each page of the file, indexed by page number, or `None` for a page
    /// that is damaged or was never written. Empty unless the files were read with
    /// [`Verification::AllPages`].
    pub(super) tags: Vec<Option<PageTag>>,
    /// The first damage that was found. LMDB must not open the files if there is any.
    pub(super) damage: Option<Damage>,
    pub(super) checksum_source: ChecksumSource,
}

/// Where the page checksums of [`StoredFiles`] come from.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum ChecksumSource {
    /// `data.sums` is intact.
    File,
    /// `data.sums` is damaged, so the checksums were computed from the pages. The digest in the
    /// header has confirmed them.
    Pages,
    /// Both files are damaged. Only the intact sectors of `data.sums` were read, and the pages of
    /// the other sectors count as damaged.
    IntactSectors,
}

/// The result of reading one page from the disk and comparing it with its checksum.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum PageState {
    Intact(PageTag),
    Mismatching,
    Unreadable,
}

impl StoredFiles {
    /// Reads `data.mdb` and `data.sums` in `dir`, and verifies the pages that `verification`
    /// selects. The caller must hold the directory's lock, and must have called
    /// [`check_stored_format`].
    ///
    /// # Errors
    /// [`OpenError::Unusable`] if the checksum file has no usable header, or if LMDB's main
    /// tree cannot be verified.
    /// Other damage is
    /// not an error, and is returned in [`StoredFiles::damage`].
    pub(super) fn read(dir: &Path, verification: Verification) -> Result<StoredFiles, OpenError> {
        let io = |source| OpenError::io(dir, source);
        let data = File::open(dir.join(data_file::NAME)).map_err(io)?;
        let refusal = |error| match error {
            ReadError::Io(source) => OpenError::io(dir, source),
            ReadError::Damaged(fault) => OpenError::unusable(dir, Unusable::Checksums(fault)),
        };
        let header = checksum_file::read_header(dir).map_err(refusal)?;
        let meta = header.meta;
        let read = |table, source| {
            StoredFiles::read_with(dir, &data, header.clone(), table, source, verification)
        };

        let stored = checksum_file::read_table(dir, meta.pages()).map_err(refusal);
        let has_bad_sectors = stored.is_err();
        let error = match stored.and_then(|table| read(table, ChecksumSource::File)) {
            Err(error @ OpenError::Unusable { .. }) if fits(&data, &meta).map_err(io)? => error,
            result => return result,
        };

        // If the pages match the digest, they are all intact, and only `data.sums` is wrong.
        let computed = compute_checksums(&map_unverified(&data, &meta).map_err(io)?, meta);
        match computed {
            Ok((computed, table)) if computed.digest == header.digest => {
                let files = read(table, ChecksumSource::Pages)?;
                log::error!(
                    "{}: `data.sums` was damaged, and is restored from the pages, which are \
                     intact: check the disk",
                    dir.display()
                );
                Ok(files)
            }
            _ if has_bad_sectors => {
                let table = checksum_file::read_intact_checksums(dir, meta.pages()).map_err(io)?;
                read(table, ChecksumSource::IntactSectors).or(Err(error))
            }
            _ => Err(error),
        }
    }

    fn read_with(
        dir: &Path,
        data: &File,
        header: Header,
        table: ChecksumTable,
        checksum_source: ChecksumSource,
        verification: Verification,
    ) -> Result<StoredFiles, OpenError> {
        let io = |source| OpenError::io(dir, source);
        let meta = header.meta;
        let mut damage = check_meta_pages(dir, data, &meta)?;
        let has_all_checksums = checksum_source != ChecksumSource::IntactSectors;
        if !has_all_checksums {
            damage.get_or_insert_with(|| Damage::new("`data.sums` and `data.mdb` are damaged"));
        }

        let mut map =
            PageMap::new(data, meta.page_bytes(), meta.pages(), Some(table)).map_err(io)?;
        let mut tags = Vec::new();
        if verification == Verification::AllPages {
            tags = identify_all_pages(data, &mut map).map_err(io)?;
        }

        let trees = read_keyspace_trees(map.pages(), &meta)
            .map_err(|damage| OpenError::unusable(dir, Unusable::Structure(damage)))?;
        let live = match read_live_pages(map.pages(), &meta) {
            Ok(live) => Some(live),
            Err(found) => {
                damage.get_or_insert(found);
                None
            }
        };

        if let Some(live) = &live {
            if has_all_checksums && digest_of_live(live, map.checksums()) != header.digest {
                let fault = "has checksums that are out of date".to_owned();
                return Err(OpenError::unusable(dir, Unusable::Checksums(fault)));
            }
            let is_lost = |page: &u64| {
                *page >= map.count() || tags.get(*page as usize).is_some_and(Option::is_none)
            };
            let lost = live.iter().find(is_lost).map(|page| {
                Damage::new(format!(
                    "page {page} of `data.mdb` is missing, unreadable or fails its checksum"
                ))
            });
            damage = damage.or(lost);
        }

        Ok(StoredFiles {
            header,
            map,
            trees,
            live,
            tags,
            damage,
            checksum_source,
        })
    }
}

/// Computes the value of [`Header::digest`] from the checksums of the `live` pages.
fn digest_of_live(live: &PageSet, table: &ChecksumTable) -> u64 {
    let digests = live.iter().map(|page| digest_of(page, table.get(page)));
    digests.fold(0, u64::wrapping_add)
}

/// Reads the trees of all keyspaces from the main tree. Only a new file, which has had no commit,
/// may lack them.
pub(super) fn read_keyspace_trees(pages: Pages<'_>, meta: &Meta) -> Result<KeyspaceTrees, Damage> {
    let mut trees = KeyspaceTrees::default();
    if meta.transaction() == 0 {
        return Ok(trees);
    }
    for keyspace in Keyspace::ALL {
        let tree = TreeId::Rows(keyspace);
        let name = stored_name(pages, meta, keyspace)?;
        let record = pages.get(meta.main_tree().root, name.as_bytes())?;
        let record = record.ok_or_else(|| Damage::new(format!("`data.mdb` has lost {tree}")))?;
        trees[keyspace.index()] = TreeRecord::decode(tree, record);
    }
    Ok(trees)
}

/// Returns the name that `keyspace` has in the main tree of this file.
pub(super) fn stored_name(
    pages: Pages<'_>,
    meta: &Meta,
    keyspace: Keyspace,
) -> Result<&'static str, Damage> {
    let former = FORMER_IDEMPOTENCY_NAME;
    let has_former_name = keyspace == Keyspace::IdempotencyRecords
        && pages
            .get(meta.main_tree().root, former.as_bytes())?
            .is_some();
    Ok(if has_former_name {
        former
    } else {
        name_of(keyspace)
    })
}

/// Returns the set of pages in use, which are all pages except the meta pages and the pages on
/// LMDB's free list.
fn read_live_pages(pages: Pages<'_>, meta: &Meta) -> Result<PageSet, Damage> {
    let mut live = PageSet::of(META_PAGES..meta.pages());
    for row in Cursor::all(pages, meta.free_list().root) {
        free_pages(pages.value(&row?.value()?)?).for_each(|page| live.remove(page));
    }
    Ok(live)
}

/// Reads the meta page `number`. Returns `None` if it is missing, unreadable or malformed.
pub(super) fn read_meta(data: &File, page_bytes: usize, number: u64) -> io::Result<Option<Meta>> {
    let mut page = [0; Meta::PAGE_PREFIX_BYTES];
    match device::read_exact_at(data, &mut page, number * page_bytes as u64) {
        Ok(()) => Ok(Meta::decode_page(&page)),
        Err(error) if is_lost(&error) => Ok(None),
        Err(error) => Err(error),
    }
}

/// Returns the newest meta page as LMDB would choose it, without any verification.
pub(super) fn read_unverified_meta(data: &File) -> io::Result<Option<Meta>> {
    let mut metas = Vec::new();
    for page_bytes in PAGE_SIZES {
        for number in 0..META_PAGES {
            let meta = read_meta(data, page_bytes, number)?;
            metas.extend(meta.filter(|meta| meta.page_bytes() == page_bytes));
        }
        // Stop at the smallest page size that matches. With a larger size, the offset of the second
        // meta page could point into a value that a client wrote.
        if !metas.is_empty() {
            break;
        }
    }
    Ok(metas.into_iter().max_by_key(Meta::transaction))
}

/// Reads `pages` with system calls, and compares them with their checksums.
pub(super) fn read_page_states(
    data: &File,
    map: &PageMap,
    pages: Range<u64>,
) -> io::Result<Vec<PageState>> {
    let page_bytes = map.page_bytes();
    let mut bytes = vec![0; (pages.end - pages.start) as usize * page_bytes];
    match device::read_exact_at(data, &mut bytes, pages.start * page_bytes as u64) {
        Ok(()) => {
            let state = |(page, bytes)| match map.checksums().identify(page, bytes) {
                Some(tag) => PageState::Intact(tag),
                None => PageState::Mismatching,
            };
            Ok(pages.zip(bytes.chunks(page_bytes)).map(state).collect())
        }
        Err(error) if !is_lost(&error) => Err(error),
        Err(_) if bytes.len() == page_bytes => Ok(vec![PageState::Unreadable]),
        Err(_) => {
            let single = pages.map(|page| read_page_states(data, map, page..page + 1));
            Ok(single.collect::<io::Result<Vec<_>>>()?.concat())
        }
    }
}

/// Checks that this build can open the format version of the store in `dir`, without changing any
/// file. The check also succeeds if the store is missing, or is too damaged for its version to be
/// read.
pub(crate) fn check_stored_format(dir: &Path) -> Result<(), OpenError> {
    let found = match checksum_file::read_header(dir) {
        Ok(header) => header.format(),
        Err(_) => match read_unverified_format(dir) {
            None => return Ok(()),
            found => found,
        },
    };

    let dir = dir.to_path_buf();
    match found {
        None | Some(UNFINISHED) => Err(OpenError::Unfinished { dir }),
        Some(found) if found < WITHOUT_CHECKSUMS => Err(OpenError::UnreleasedFormat { dir, found }),
        Some(found) if found > SUPPORTED.newest => Err(OpenError::NewerFormat { dir, found }),
        Some(_) => Ok(()),
    }
}

/// Returns whether the store in `dir` has the format version without page checksums. Its
/// `data.sums`, if any, is left from an interrupted migration, and the old build may have run since.
pub(crate) fn lacks_checksums(dir: &Path) -> bool {
    let old = Some(WITHOUT_CHECKSUMS);
    let header = checksum_file::read_header(dir).ok();
    header.is_none_or(|header| header.format() == old) && read_unverified_format(dir) == old
}

/// Reads the format version from the newest commit of `data.mdb` in `dir`, without checksums.
fn read_unverified_format(dir: &Path) -> Option<FormatVersion> {
    let data = File::open(dir.join(data_file::NAME)).ok()?;
    let meta = read_unverified_meta(&data).ok()??;
    let map = PageMap::new(&data, meta.page_bytes(), meta.pages(), None).ok()?;
    let pages = map.pages();
    let record = pages.get(meta.main_tree().root, environment::NAME.as_bytes());
    let tree = TreeRecord::decode(TreeId::Rows(Keyspace::Environment), record.ok()??);
    environment::decode_format(pages.get(tree.root, FORMAT_KEY).ok()??)
}

/// Compares the meta pages of `data.mdb` with the `sealed` commit that `data.sums` describes. LMDB
/// alternates between two meta pages, so one page must equal the sealed commit, and the other page
/// is normally its predecessor or successor.
///
/// Returns `None` if the sealed commit's meta page matches, and otherwise the damage. Fails with
/// [`OpenError::Unusable`] if the two files appear to come from different points in time.
fn check_meta_pages(dir: &Path, data: &File, sealed: &Meta) -> Result<Option<Damage>, OpenError> {
    let read = |transaction: u64| {
        read_meta(data, sealed.page_bytes(), transaction % META_PAGES)
            .map_err(|source| OpenError::io(dir, source))
    };
    let own = read(sealed.transaction())?;
    if own == Some(*sealed) {
        return Ok(None);
    }

    // If both meta pages are well formed and neither fits the sealed commit, `data.mdb` and
    // `data.sums` come from different points in time.
    let other = read(sealed.transaction() + 1)?;
    let is_foreign = |meta: Meta| meta.transaction().abs_diff(sealed.transaction()) != 1;
    if own.is_some() && other.is_some_and(is_foreign) {
        let fault = "does not belong to this `data.mdb`".to_owned();
        return Err(OpenError::unusable(dir, Unusable::Checksums(fault)));
    }
    Ok(Some(Damage::new("a meta page of `data.mdb` has changed")))
}

/// Reads and verifies every page of the file. Returns the tag (tree and height) of each page, or
/// `None` for a damaged page. Also marks unreadable pages in `map`, so that they are never accessed
/// through the memory map.
fn identify_all_pages(data: &File, map: &mut PageMap) -> io::Result<Vec<Option<PageTag>>> {
    let step = PAGE_CHECK_STEP_BYTES / map.page_bytes();
    let mut tags = Vec::new();
    let mut unreadable = BTreeSet::new();
    for first in (0..map.count()).step_by(step) {
        let pages = first..map.count().min(first + step as u64);
        for (page, state) in pages.clone().zip(read_page_states(data, map, pages)?) {
            if state == PageState::Unreadable {
                unreadable.insert(page);
            }
            tags.push(match state {
                PageState::Intact(tag) => Some(tag),
                PageState::Mismatching | PageState::Unreadable => None,
            });
        }
    }
    map.set_unreadable(unreadable);
    Ok(tags)
}

/// Whether a read has failed because the file is too short or the disk cannot deliver the bytes.
fn is_lost(error: &io::Error) -> bool {
    error.kind() == io::ErrorKind::UnexpectedEof || platform::is_unreadable(error)
}

/// Reads the metadata rows that are copied into the header of `data.sums` as
/// [`Header::copied_rows`].
pub(super) fn read_copied_rows(
    pages: Pages<'_>,
    trees: &KeyspaceTrees,
) -> Result<[Vec<u8>; COPIED_KEYS.len()], Damage> {
    let root = trees[Keyspace::Environment.index()].root;
    let mut rows = <[Vec<u8>; COPIED_KEYS.len()]>::default();
    for (row, key) in rows.iter_mut().zip(COPIED_KEYS) {
        row.extend(pages.get(root, key)?.unwrap_or_default());
    }
    Ok(rows)
}

/// Returns whether the commit `meta` can belong to `data`. LMDB leaves only a few allocated pages
/// unwritten, so a commit never has more than twice the pages of its file.
pub(super) fn fits(data: &File, meta: &Meta) -> io::Result<bool> {
    Ok(meta.pages() <= 2 * data.metadata()?.len() / meta.page_bytes() as u64)
}

/// Maps the pages of the commit `meta` without checksums. Reads the whole file with system calls
/// first, because an unreadable page would raise SIGBUS if it were accessed through the map.
pub(super) fn map_unverified(data: &File, meta: &Meta) -> io::Result<PageMap> {
    let mut map = PageMap::new(data, meta.page_bytes(), meta.pages(), None)?;
    let mut bytes = vec![0; meta.page_bytes()];
    let mut unreadable = BTreeSet::new();
    for page in 0..map.count() {
        match device::read_exact_at(data, &mut bytes, page * meta.page_bytes() as u64) {
            Err(error) if is_lost(&error) => _ = unreadable.insert(page),
            read => read?,
        }
    }
    map.set_unreadable(unreadable);
    Ok(map)
}

/// Computes the header and the checksum table of `data.sums` for the commit `meta`, from the
/// unverified pages of `map`.
pub(super) fn compute_checksums(
    map: &PageMap,
    meta: Meta,
) -> Result<(Header, ChecksumTable), Damage> {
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
