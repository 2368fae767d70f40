//! Asks the kernel which pages of the data file are in memory, and has it fetch others.
//!
//! The map is read without the kernel's read-ahead, so a fault fetches one page. A fault cannot be
//! predicted or interrupted, but a read of the file can be told not to wait (`RWF_NOWAIT`). It then
//! fails if the page is absent, and starts to fetch it. A probe makes such a read before it touches
//! each page that a lookup needs.
//!
//! That costs a system call for each level, so a store that finds its pages in memory checks only a
//! sample of its reads.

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

/// The data file as the page cache holds it.
#[derive(Debug)]
pub(super) struct PageCache {
    file: File,
    page_bytes: usize,
    /// How many more reads are all checked.
    checks_left: AtomicU32,
    /// How many more leaves count as absent without a check, unless they are recent.
    guesses_left: AtomicU32,
    /// The numbers of the leaves that lookups have used lately. Each has one slot, and replaces
    /// what was there.
    recent_leaves: Box<[AtomicU32]>,
    /// Set if the file system cannot tell what is in memory, as ZFS, FUSE and tmpfs. A file of more
    /// bytes than this then counts as absent, and a smaller one as present.
    present_bytes_max: Option<u64>,
}

/// What a read of a page does if the page is not in memory.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum OnMiss {
    Wait,
    Fail,
}

impl PageCache {
    /// For `dir/data.mdb`. The process may use `memory_bytes`.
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

    /// Notices that the file has outgrown the memory, where the file system cannot tell. Call it
    /// after each transaction.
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

    /// Whether a page was absent lately.
    pub(super) fn is_cold(&self) -> bool {
        self.checks_left.load(Ordering::Relaxed) > 0
    }

    /// Whether the pages of the next read are to be checked first.
    pub(super) fn is_check_due(&self) -> bool {
        if self.present_bytes_max.is_some() {
            return self.is_cold();
        }
        take_one(&self.checks_left)
            || UNCHECKED_READS.replace((UNCHECKED_READS.get() + 1) % CHECKED_READS_ONE_IN) == 0
    }

    /// Like [`PageCache::holds`], but while many leaves are absent it guesses that an unfamiliar
    /// one is absent too. That leaves it to a reader to free memory and to start the disk's read,
    /// which costs more than a whole cached request.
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

    /// Whether all of these pages are in memory. The kernel starts to fetch the first absent ones.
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

    /// Has the kernel fetch these pages, and does not wait for them.
    pub(super) fn fetch(&self, pages: Range<u64>) {
        let end = self.offset(pages.end);
        for at in (self.offset(pages.start)..end).step_by(READ_AHEAD_CALL_BYTES as usize) {
            let bytes = NonZeroU64::new((end - at).min(READ_AHEAD_CALL_BYTES));
            platform::prefetch(&self.file, at, bytes);
        }
    }

    /// Reads a page for a prefetch. Returns `None` if the page is absent or damaged. The real read
    /// reports the damage.
    pub(super) fn read<'m>(
        &self,
        pages: Pages<'m>,
        link: Link,
        on_miss: OnMiss,
    ) -> Option<Page<'m>> {
        let may_touch = on_miss == OnMiss::Wait || self.holds(link.page..link.page + 1);
        may_touch.then(|| pages.page(link).ok()).flatten()
    }

    /// Returns the leaf of `key` under `link`, with the bounds of its keys, and does not touch that
    /// leaf. Returns `None` if a branch on the way is not in memory.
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

    /// Has the kernel fetch the leaves of ascending keys all at once. Waits for the branches above
    /// them.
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
        // To `preadv2`, the largest offset means the current position of the file.
        page.saturating_mul(self.page_bytes as u64)
            .min(u64::MAX >> 1)
    }
}

/// Counts down; false at zero.
fn take_one(left: &AtomicU32) -> bool {
    left.fetch_update(Ordering::Relaxed, Ordering::Relaxed, |left| {
        left.checked_sub(1)
    })
    .is_ok()
}
