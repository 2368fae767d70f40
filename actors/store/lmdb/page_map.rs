//! The store's own read-only memory map of `data.mdb`, through which all rows are read.
//!
//! LMDB trusts the contents of its file, so a flipped bit can make it return an old row, miss a
//! row, or crash. LMDB is therefore used only for writing, and readers use [`Pages`], which
//! verifies each page before parsing it.

use super::checksum_file::{ChecksumTable, PageTag};
use super::page::{HEADER_BYTES, Link, META_PAGES, Page, StoredValue};
use crate::Damage;
use memmap2::{Advice, Mmap, MmapOptions};
use std::collections::BTreeSet;
use std::fs::File;
use std::io;
use std::ops::Range;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use troupe_base::limits::{COPY_MAP_GROWTH_PARTS, COPY_MAP_STEP_BYTES};

/// A read-only memory map of `data.mdb` that covers the pages of one commit, together with the page
/// checksums. Clones share the memory map.
#[derive(Clone, Debug)]
pub(super) struct PageMap {
    map: Arc<Mmap>,
    /// The checksum of each page, or `None` if the pages are read without verification, for example
    /// because `data.sums` is lost.
    checksums: Option<Arc<ChecksumTable>>,
    page_bytes: usize,
    /// The number of the commit's pages that exist in the file. Accessing the memory map beyond the
    /// end of the file raises SIGBUS.
    count: u64,
    /// The pages that are known to be unreadable on the disk. Accessing them through the memory map
    /// would raise SIGBUS.
    unreadable: Arc<BTreeSet<u64>>,
}

/// A small cache of the page numbers that one short-lived reader has verified most recently. It
/// lets lookups of adjacent keys verify their common path from the root only once.
#[derive(Debug, Default)]
pub(super) struct RecentPages([AtomicU64; 16]);

/// A reader for the pages of a [`PageMap`] that verifies each page against its checksum before use.
#[derive(Clone, Copy)]
pub(super) struct Pages<'m> {
    map: &'m PageMap,
    recent: Option<&'m RecentPages>,
}

/// A position in a leaf page: either a row, or the end of the leaf.
#[derive(Clone, Copy)]
pub(super) struct Position<'m> {
    pub(super) leaf: Page<'m>,
    pub(super) node: usize,
}

impl PageMap {
    /// Maps the first `count` pages of `file`, or as many of them as the file has.
    pub(super) fn new(
        file: &File,
        page_bytes: usize,
        count: u64,
        checksums: Option<ChecksumTable>,
    ) -> io::Result<PageMap> {
        let count = count.min(file.metadata()?.len() / page_bytes as u64);
        Ok(PageMap {
            map: Arc::new(map_with_headroom(file, count as usize * page_bytes)?),
            checksums: checksums.map(Arc::new),
            page_bytes,
            count,
            unreadable: Arc::default(),
        })
    }

    /// Returns a page map for a later commit, which has `count` pages. Allocates a larger memory
    /// map or checksum table if necessary, while earlier commits keep using the existing map and
    /// table.
    pub(super) fn grown_to(&self, file: &File, count: u64) -> io::Result<PageMap> {
        let mut grown = PageMap {
            count: count.min(file.metadata()?.len() / self.page_bytes as u64),
            ..self.clone()
        };
        let bytes = grown.count as usize * self.page_bytes;
        if bytes > self.map.len() {
            grown.map = Arc::new(map_with_headroom(file, bytes)?);
        }

        if let Some(checksums) = &mut grown.checksums
            && checksums.capacity() < grown.count
        {
            *checksums = Arc::new(checksums.resized((grown.map.len() / self.page_bytes) as u64));
        }
        Ok(grown)
    }

    /// Marks `pages` as unreadable, so that reading them returns an error instead of raising
    /// SIGBUS.
    pub(super) fn set_unreadable(&mut self, pages: BTreeSet<u64>) {
        self.unreadable = Arc::new(pages);
    }

    /// Returns the table of page checksums.
    ///
    /// # Panics
    /// If the map was created without checksums.
    pub(super) fn checksums(&self) -> &ChecksumTable {
        let checksums = self.checksums.as_deref();
        checksums.expect("only a rebuild of the checksums maps a file without them")
    }

    pub(super) fn page_bytes(&self) -> usize {
        self.page_bytes
    }

    /// Returns the number of pages that can be read through this map.
    pub(super) fn count(&self) -> u64 {
        self.count
    }

    /// Returns a reader that verifies a page each time it is read.
    pub(super) fn pages(&self) -> Pages<'_> {
        Pages {
            map: self,
            recent: None,
        }
    }

    /// Returns a reader that skips the verification of the pages in `recent`.
    pub(super) fn pages_with<'m>(&'m self, recent: &'m RecentPages) -> Pages<'m> {
        Pages {
            map: self,
            recent: Some(recent),
        }
    }

    /// Returns the bytes of `pages`, which begin with the page of `link`, without verifying them.
    pub(super) fn unverified(&self, link: Link, pages: Range<u64>) -> Result<&[u8], Damage> {
        if pages.start < META_PAGES || pages.end > self.count || pages.is_empty() {
            return Err(link.damage("lies outside the file"));
        }
        if !self.unreadable.is_empty() && self.unreadable.range(pages.clone()).next().is_some() {
            return Err(link.damage("cannot be read from the disk"));
        }
        Ok(&self.map[pages.start as usize * self.page_bytes..pages.end as usize * self.page_bytes])
    }

    /// Returns the bytes of the single page that `link` refers to, without verifying its checksum.
    /// See [`PageMap::unverified`].
    pub(super) fn unverified_page(&self, link: Link) -> Result<&[u8], Damage> {
        self.unverified(link, link.page..link.page.saturating_add(1))
    }

    fn verify(&self, link: Link, bytes: &[u8]) -> Result<(), Damage> {
        let Some(checksums) = &self.checksums else {
            return Ok(());
        };
        let tag = PageTag::of(link);
        for (page, bytes) in (link.page..).zip(bytes.chunks(self.page_bytes)) {
            if tag.checksum(bytes) != checksums.get(page) {
                return Err(Link { page, ..link }.damage("fails its checksum"));
            }
        }
        Ok(())
    }
}

impl<'m> Pages<'m> {
    pub(super) fn page_bytes(self) -> usize {
        self.map.page_bytes
    }

    /// Verifies the checksum of the branch or leaf page that `link` refers to, and parses the page.
    pub(super) fn page(self, link: Link) -> Result<Page<'m>, Damage> {
        Page::parse(self.page_content(link)?, link)
    }

    /// Verifies the first overflow page of a value, and returns the range of all pages that LMDB
    /// allocated for the value.
    pub(super) fn allocated_pages(self, first: Link) -> Result<Range<u64>, Damage> {
        first.allocated_pages(self.page_content(first)?)
    }

    /// Returns the bytes of a stored value. If the value is in overflow pages, verifies those pages
    /// first.
    pub(super) fn value(self, stored: &StoredValue<'m>) -> Result<&'m [u8], Damage> {
        match *stored {
            StoredValue::Inline(value) => Ok(value),
            StoredValue::Overflow { first, bytes } => {
                let pages = first.overflow_pages(bytes, self.map.page_bytes);
                let content = self.map.unverified(first, pages)?;
                self.map.verify(first, content)?;
                Ok(&content[HEADER_BYTES..HEADER_BYTES + bytes])
            }
        }
    }

    /// Returns the place where `key` is or would be inserted, in the tree under `root`.
    pub(super) fn locate(self, root: Link, key: &[u8]) -> Result<Position<'m>, Damage> {
        let mut page = self.page(root)?;
        while !page.is_leaf() {
            page = self.page(page.child(page.node_of(key)))?;
        }
        Ok(Position {
            leaf: page,
            node: page.partition_point(|other| other < key),
        })
    }

    /// Looks up `key` in the tree under `root`, and does not touch the value's overflow pages.
    pub(super) fn find(
        self,
        root: Option<Link>,
        key: &[u8],
    ) -> Result<Option<StoredValue<'m>>, Damage> {
        let Some(root) = root else { return Ok(None) };
        let position = self.locate(root, key)?;
        position.has_key(key).then(|| position.value()).transpose()
    }

    /// Returns the value of `key` in the tree under `root`.
    pub(super) fn get(self, root: Option<Link>, key: &[u8]) -> Result<Option<&'m [u8]>, Damage> {
        let stored = self.find(root, key)?;
        stored.map(|stored| self.value(&stored)).transpose()
    }

    fn page_content(self, link: Link) -> Result<&'m [u8], Damage> {
        let bytes = self.map.unverified_page(link)?;
        let slot = self
            .recent
            .map(|recent| &recent.0[link.page as usize % recent.0.len()]);
        if slot.is_none_or(|slot| slot.load(Ordering::Relaxed) != link.page) {
            self.map.verify(link, bytes)?;
            slot.inspect(|slot| slot.store(link.page, Ordering::Relaxed));
        }
        Ok(bytes)
    }
}

impl<'m> Position<'m> {
    /// Whether the position is a row, and not the end of its leaf.
    pub(super) fn is_row(&self) -> bool {
        self.node < self.leaf.nodes()
    }

    pub(super) fn has_key(&self, key: &[u8]) -> bool {
        self.is_row() && self.key() == key
    }

    pub(super) fn key(&self) -> &'m [u8] {
        self.leaf.key(self.node)
    }

    pub(super) fn value(&self) -> Result<StoredValue<'m>, Damage> {
        self.leaf.value(self.node)
    }
}

/// Maps `bytes` bytes of the file plus some headroom, so that a growing file rarely has to be
/// mapped again. Unlike LMDB's own map, this map does not extend to the store's size limit, because
/// two maps of that size may not fit into the address space.
#[expect(
    unsafe_code,
    reason = "it maps the store's file into memory; the proof is at the block"
)]
fn map_with_headroom(file: &File, bytes: usize) -> io::Result<Mmap> {
    let length = bytes + COPY_MAP_STEP_BYTES.max(bytes / COPY_MAP_GROWTH_PARTS);

    // SAFETY: The map is sound as long as no page changes while it is borrowed. This process holds
    // the folder's lock, so only its own LMDB environment writes the file. LMDB writes only pages
    // that no read transaction reaches, and each `SealedCommit` holds a read transaction. The meta
    // pages, which do change, are never read through this map.
    let map = unsafe { MmapOptions::new().len(length).map(file) }?;

    // Scans read ahead along the tree, so the kernel's read-ahead would only waste memory.
    let _ = map.advise(Advice::Random);
    Ok(map)
}
