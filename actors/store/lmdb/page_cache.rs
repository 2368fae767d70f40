//! Asks the kernel which pages of the data file are in memory, and prefetches the pages that are
//! not.
//!
//! The kernel's read-ahead is disabled for the memory map, so a page fault fetches one page. A page
//! fault cannot be predicted or interrupted, but a read system call can be made non-blocking
//! (`RWF_NOWAIT`). Such a read fails if the page is not in memory, and starts fetching the page. A
//! *probe* is a lookup that makes such a read before it touches each page, so that it does not
//! block on the disk.
//!
//! A probe costs one system call for each level of the tree. As long as the store finds its pages
//! in memory, it therefore probes only a sample of its reads.

use super::data_file;
use super::page::{KeyBounds, Link, Page};
use super::page_map::Pages;
use crate::platform;
use rustix::io::Errno;
use std::cell::Cell;
use std::fs::File;
use std::io;
use std::num::NonZeroU64;
use std::ops::Range;
use std::path::Path;
use std::sync::atomic::{AtomicU32, Ordering};
use troupe_base::limits::{
    CHECKED_READS_AFTER_MISS, CHECKED_READS_ONE_IN, GUESSES_AFTER_MISS, READ_AHEAD_CALL_BYTES,
    RECENT_LEAVES,
};

thread_local! {
    static UNCHECKED_READS: Cell<u32> = const { Cell::new(0) };
}

/// Checks which pages of the data file are in the kernel's page cache, prefetches pages, and tracks
/// recent cache misses. It stores no pages itself.
#[derive(Debug)]
pub(super) struct PageCache {
    file: File,
    page_bytes: usize,
    /// The number of upcoming reads that must all check whether their pages are in memory. It is
    /// reset after each cache miss. At zero, only a sample of the reads is checked.
    checks_left: AtomicU32,
    /// The number of upcoming leaf lookups that assume a cache miss without asking the kernel.
    /// Recently used leaves are exempt, and are always checked.
    guesses_left: AtomicU32,
    /// The page numbers of recently used leaves, as a direct-mapped table: each page number has one
    /// possible slot, and overwrites the previous entry there.
    recent_leaves: Box<[AtomicU32]>,
    /// Set if the file system cannot report which pages are in memory, as with ZFS, FUSE and tmpfs.
    /// All pages are then assumed to be in memory until the file exceeds this size in bytes, and to
    /// be absent after that.
    present_bytes_max: Option<u64>,
}

/// Whether a read waits for the disk or fails if a page is not in memory.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum OnMiss {
    Wait,
    Fail,
}

impl PageCache {
    /// Opens `data.mdb` in `dir` for page cache checks. `memory_bytes` is the memory limit of the
    /// process, which is used to guess whether the file is cached if the file system cannot report
    /// that.
    pub(super) fn open(dir: &Path, page_bytes: usize, memory_bytes: u64) -> io::Result<PageCache> {
        let file = File::open(dir.join(data_file::NAME))?;
        platform::disable_read_ahead(&file);

        // Not every file system can tell whether a read would wait for the disk.
        let tried = platform::read_cached(&file, &mut [0], 0);
        let can_tell = matches!(tried, Ok(_) | Err(Errno::AGAIN));

        let cache = PageCache {
            file,
            page_bytes,
            checks_left: AtomicU32::new(0),
            guesses_left: AtomicU32::new(0),
            recent_leaves: (0..RECENT_LEAVES).map(|_| AtomicU32::new(0)).collect(),
            present_bytes_max: (!can_tell).then_some(memory_bytes / 2),
        };

        if can_tell {
            cache.missed();
        }
        cache.committed();
        Ok(cache)
    }

    /// Marks the store as not fitting into memory if the data file has grown beyond
    /// `present_bytes_max`. Does nothing on file systems that can report which pages are cached.
    /// Call this after each transaction.
    pub(super) fn committed(&self) {
        if self
            .present_bytes_max
            .is_some_and(|most| self.file.metadata().is_ok_and(|it| it.len() > most))
        {
            self.missed();
        }
    }

    pub(super) fn page_bytes(&self) -> usize {
        self.page_bytes
    }

    /// Returns whether a read has recently missed the page cache, or is assumed to have missed it.
    pub(super) fn is_cold(&self) -> bool {
        self.checks_left.load(Ordering::Relaxed) > 0
    }

    /// Returns whether the next read should first check that its pages are in memory, and counts
    /// that read. All reads are checked for a while after a cache miss, and otherwise one in
    /// [`CHECKED_READS_ONE_IN`]. If the file system cannot report what is cached, returns
    /// [`PageCache::is_cold`].
    pub(super) fn is_check_due(&self) -> bool {
        if self.present_bytes_max.is_some() {
            return self.is_cold();
        }
        take_one(&self.checks_left)
            || UNCHECKED_READS.replace((UNCHECKED_READS.get() + 1) % CHECKED_READS_ONE_IN) == 0
    }

    /// Returns whether the page `leaf` is probably in memory.
    ///
    /// Like [`PageCache::holds`], but for a number of lookups after a miss, a leaf that was not
    /// used recently is assumed to be absent without asking the kernel. Checking an absent page
    /// makes the calling thread free memory and start the disk read, which costs more than a whole
    /// cached request. The guess leaves that work to a thread of the reader pool.
    pub(super) fn probably_holds(&self, leaf: u64) -> bool {
        let slot = &self.recent_leaves[leaf as usize % RECENT_LEAVES];
        let is_recent = slot.swap(leaf as u32, Ordering::Relaxed) == leaf as u32;
        if !is_recent && take_one(&self.guesses_left) {
            return false;
        }
        let is_present = self.holds(leaf..leaf + 1);
        if !is_present {
            self.guesses_left
                .store(GUESSES_AFTER_MISS, Ordering::Relaxed);
        }
        is_present
    }

    /// Returns whether all of `pages` are in memory, without waiting for the disk. As a side
    /// effect, the kernel starts fetching the first pages that are absent.
    pub(super) fn holds(&self, pages: Range<u64>) -> bool {
        if pages.end - pages.start == 1 {
            return self.read_if_present(&mut [0], self.offset(pages.start));
        }
        let end = self.offset(pages.end);
        let mut buffer =
            vec![0; (end - self.offset(pages.start)).min(READ_AHEAD_CALL_BYTES) as usize];
        (self.offset(pages.start)..end)
            .step_by(READ_AHEAD_CALL_BYTES as usize)
            .all(|at| {
                let bytes = buffer.len().min((end - at) as usize);
                self.read_if_present(&mut buffer[..bytes], at)
            })
    }

    /// Asks the kernel to prefetch `pages`, and returns without waiting for them.
    pub(super) fn fetch(&self, pages: Range<u64>) {
        let end = self.offset(pages.end);
        for at in (self.offset(pages.start)..end).step_by(READ_AHEAD_CALL_BYTES as usize) {
            let bytes = NonZeroU64::new((end - at).min(READ_AHEAD_CALL_BYTES));
            platform::prefetch(&self.file, at, bytes);
        }
    }

    /// Reads a page on behalf of a prefetch. Returns `None` if the page is damaged, or if it is not
    /// in memory and `on_miss` is [`OnMiss::Fail`]. Damage is not reported here, because the real
    /// read that follows reports it.
    pub(super) fn read<'m>(
        &self,
        pages: Pages<'m>,
        link: Link,
        on_miss: OnMiss,
    ) -> Option<Page<'m>> {
        let may_touch = on_miss == OnMiss::Wait || self.holds(link.page..link.page + 1);
        may_touch.then(|| pages.page(link).ok()).flatten()
    }

    /// Finds the leaf that covers `key` in the subtree at `link`, without reading that leaf.
    /// Returns a link to the leaf and its key bounds, or `None` if a branch on the path is damaged
    /// or not in memory.
    pub(super) fn leaf_of<'m>(
        &self,
        pages: Pages<'m>,
        mut link: Link,
        key: &[u8],
    ) -> Option<(Link, KeyBounds<'m>)> {
        let mut bounds = KeyBounds::default();
        while link.height > 1 {
            let branch = self.read(pages, link, OnMiss::Fail)?;
            let node = branch.node_of(key);
            bounds = branch.child_bounds(node, bounds);
            link = branch.child(node);
        }
        Some((link, bounds))
    }

    /// Asks the kernel to prefetch, in parallel, the leaves that cover `keys` in the subtree at
    /// `link`. `keys` must be in ascending order. Waits for the branch pages above the leaves, but
    /// not for the leaves.
    pub(super) fn fetch_leaves(&self, pages: Pages<'_>, link: Link, keys: &[&[u8]]) {
        let Some(branch) = (link.height > 1).then(|| pages.page(link).ok()).flatten() else {
            return;
        };
        let nodes: Vec<(usize, &[u8])> =
            keys.iter().map(|key| (branch.node_of(key), *key)).collect();
        let groups = || {
            nodes
                .chunk_by(|a, b| a.0 == b.0)
                .map(|group| (branch.child(group[0].0), group))
        };
        groups().for_each(|(child, _)| self.fetch(child.page..child.page + 1));
        for (child, group) in groups().filter(|(child, _)| child.height > 1) {
            let keys: Vec<&[u8]> = group.iter().map(|(_, key)| *key).collect();
            self.fetch_leaves(pages, child, &keys);
        }
    }

    fn read_if_present(&self, bytes: &mut [u8], at: u64) -> bool {
        if self.present_bytes_max.is_some() {
            return !self.is_cold();
        }
        let wanted = bytes.len();
        let is_present = platform::read_cached(&self.file, bytes, at) == Ok(wanted);
        if !is_present {
            self.missed();
        }
        is_present
    }

    fn missed(&self) {
        self.checks_left
            .store(CHECKED_READS_AFTER_MISS, Ordering::Relaxed);
    }

    fn offset(&self, page: u64) -> u64 {
        // Limit the offset, because `preadv2` interprets `u64::MAX` (-1) as the current file
        // position.
        page.saturating_mul(self.page_bytes as u64)
            .min(u64::MAX >> 1)
    }
}

/// Decrements `left` and returns `true`, or returns `false` if `left` is already zero.
fn take_one(left: &AtomicU32) -> bool {
    left.try_update(Ordering::Relaxed, Ordering::Relaxed, |left| {
        left.checked_sub(1)
    })
    .is_ok()
}
