//! Read-ahead for range scans.
//!
//! The leaves of a key range are scattered over the file, so the kernel's sequential read-ahead
//! does not help a scan. Instead, the scan reads the page numbers of its next leaves from the
//! branch pages, and prefetches a group of them, called a *window*. When the scan enters the last
//! leaf of a window, it prefetches the next, larger window.

use super::page::{Link, Page, StoredValue};
use super::page_cache::{OnMiss, PageCache};
use super::page_map::Pages;
use crate::rows::RowBounds;
use std::ops::{Bound, ControlFlow, Range};
use troupe_base::limits::{READ_AHEAD_AFTER_BYTES, READ_AHEAD_PAGES};

/// A page that the scan needs is not in memory.
#[derive(Debug)]
pub(super) struct Absent;

/// The read-ahead state of one range scan, which works on windows (groups of upcoming pages). With
/// [`OnMiss::Wait`] it prefetches each window. With [`OnMiss::Fail`] it checks that each window is
/// in memory.
pub(super) struct ReadAhead<'c> {
    cache: &'c PageCache,
    pages: Pages<'c>,
    root: Option<Link>,
    on_miss: OnMiss,
    is_descending: bool,
    /// The key at which the scan ends, or `None` if the scan is unbounded. For prefetching, it does
    /// not matter whether the bound is inclusive.
    end: Option<Vec<u8>>,
    window_pages: u64,
    /// Whether the scan has encountered a value with overflow pages. Only then does the read-ahead
    /// parse upcoming leaves to find more such values.
    has_large_values: bool,
    next: NextWindow,
}

enum NextWindow {
    /// Start the next window after the scan has read this many more bytes. This is used while the
    /// store is probably in memory, so that a short scan does no read-ahead at all.
    AfterBytes(usize),
    AtKey(Vec<u8>),
    Never,
}

/// The state of the tree walk that finds, and prefetches or checks, the next group of pages of a
/// scan.
struct Window<'w> {
    scan: &'w ReadAhead<'w>,
    from: Option<&'w [u8]>,
    with_values: bool,
    pages_left: u64,
    is_first_leaf: bool,
    /// A range of adjacent pages that have been collected for one prefetch request, but not
    /// requested yet.
    run: Range<u64>,
    is_present: bool,
}

impl<'c> ReadAhead<'c> {
    /// Creates the read-ahead state for a scan of `bounds`, and prefetches or checks the scan's
    /// first pages. With [`OnMiss::Wait`], the prefetch is postponed if the store is probably in
    /// memory. Returns [`Absent`] only with [`OnMiss::Fail`].
    pub(super) fn begin(
        cache: &'c PageCache,
        pages: Pages<'c>,
        root: Option<Link>,
        bounds: &RowBounds,
        is_descending: bool,
        on_miss: OnMiss,
    ) -> Result<ReadAhead<'c>, Absent> {
        let (from, end) = if is_descending {
            (&bounds.1, &bounds.0)
        } else {
            (&bounds.0, &bounds.1)
        };

        let mut scan = ReadAhead {
            cache,
            pages,
            root,
            on_miss,
            is_descending,
            end: key_of(end).map(<[u8]>::to_vec),
            window_pages: *READ_AHEAD_PAGES.start(),
            has_large_values: false,
            next: NextWindow::AfterBytes(READ_AHEAD_AFTER_BYTES),
        };
        if on_miss == OnMiss::Fail || cache.is_check_due() {
            scan.advance(key_of(from))?;
        }
        Ok(scan)
    }

    /// Prepares for reading the overflow pages of one value, if it has any. With [`OnMiss::Fail`],
    /// returns [`Absent`] if the pages are not in memory. With [`OnMiss::Wait`], prefetches the
    /// pages if the value is very large or the store has had recent cache misses.
    pub(super) fn value(
        cache: &PageCache,
        value: &StoredValue<'_>,
        on_miss: OnMiss,
    ) -> Result<(), Absent> {
        let StoredValue::Overflow { first, bytes } = *value else {
            return Ok(());
        };
        let pages = first.overflow_pages(bytes, cache.page_bytes());
        match on_miss {
            OnMiss::Fail if !cache.holds(pages.clone()) => return Err(Absent),
            OnMiss::Wait if bytes >= READ_AHEAD_AFTER_BYTES || cache.is_cold() => {
                cache.fetch(pages);
            }
            OnMiss::Fail | OnMiss::Wait => {}
        }
        Ok(())
    }

    /// Records that the scan has reached a row, and prefetches or checks the next group of pages if
    /// that is due. Call this for each row before reading the row's value.
    pub(super) fn reached(&mut self, key: &[u8], value: &StoredValue<'_>) -> Result<(), Absent> {
        let (is_large, value_bytes) = match *value {
            StoredValue::Inline(value) => (false, value.len()),
            StoredValue::Overflow { bytes, .. } => (true, bytes),
        };
        let is_first_large = is_large && !self.has_large_values;
        self.has_large_values |= is_large;
        let is_due = match &mut self.next {
            NextWindow::AfterBytes(bytes) => {
                *bytes = bytes.saturating_sub(key.len() + value_bytes);
                *bytes == 0
            }
            NextWindow::AtKey(at) => {
                is_first_large || key == at || (key > &at[..]) != self.is_descending
            }
            NextWindow::Never => is_first_large,
        };
        if is_due {
            self.advance(Some(key))
        } else {
            Ok(())
        }
    }

    fn advance(&mut self, from: Option<&[u8]>) -> Result<(), Absent> {
        if self.has_large_values && self.on_miss == OnMiss::Wait {
            // Prefetch the leaves first, because they contain the page numbers of the large values.
            self.window(from, false)?;
        }
        self.next = self.window(from, self.has_large_values)?;
        self.window_pages = (4 * self.window_pages).min(*READ_AHEAD_PAGES.end());
        Ok(())
    }

    fn window(&self, from: Option<&[u8]>, with_values: bool) -> Result<NextWindow, Absent> {
        let mut window = Window {
            scan: self,
            from,
            with_values,
            pages_left: self.window_pages,
            is_first_leaf: true,
            run: 0..0,
            is_present: true,
        };
        let next = match self.root {
            Some(root) => window.visit(root, from.unwrap_or_default()),
            None => ControlFlow::Continue(()),
        };
        self.cache.fetch(window.run);
        if window.is_present || self.on_miss == OnMiss::Wait {
            Ok(next.break_value().unwrap_or(NextWindow::Never))
        } else {
            Err(Absent)
        }
    }

    /// Returns whether `key` comes after `other` in the direction of the scan.
    fn is_later(&self, key: &[u8], other: &[u8]) -> bool {
        if self.is_descending {
            key < other
        } else {
            key > other
        }
    }

    fn is_past_end(&self, key: &[u8]) -> bool {
        self.end.as_ref().is_some_and(|end| self.is_later(key, end))
    }

    /// Returns the node indexes of `page` in the direction of the scan, starting at `first` if it
    /// is given.
    fn nodes(&self, page: &Page<'_>, first: Option<usize>) -> impl Iterator<Item = usize> + use<> {
        let last = page.nodes() - 1;
        let is_descending = self.is_descending;
        let turn = move |node| if is_descending { last - node } else { node };
        (first.map_or(0, turn)..=last).map(turn)
    }
}

impl Window<'_> {
    /// Prefetches or checks the pages in the subtree at `at`, in scan order. `edge` is the key at
    /// which the scan enters the subtree. Breaks with the condition for starting the next window if
    /// this window is full, the scan ends, or a branch cannot be read.
    fn visit(&mut self, at: Link, edge: &[u8]) -> ControlFlow<NextWindow> {
        let scan = self.scan;
        if at.height == 1 {
            return self.visit_leaf(at, edge);
        }
        let Some(branch) = scan.cache.read(scan.pages, at, scan.on_miss) else {
            self.is_present = false;
            return ControlFlow::Break(NextWindow::AfterBytes(scan.cache.page_bytes()));
        };

        let first = self.from.map(|from| branch.node_of(from));
        for (visited, node) in scan.nodes(&branch, first).enumerate() {
            let edge = if visited == 0 {
                edge
            } else {
                branch.key(node + usize::from(scan.is_descending))
            };
            if visited > 0 && scan.is_past_end(edge) {
                return ControlFlow::Break(NextWindow::Never);
            }
            self.visit(branch.child(node), edge)?;
        }
        ControlFlow::Continue(())
    }

    fn visit_leaf(&mut self, at: Link, edge: &[u8]) -> ControlFlow<NextWindow> {
        let scan = self.scan;
        let pages = at.page..at.page + 1;
        let is_first = std::mem::take(&mut self.is_first_leaf);

        let is_read = self.with_values || scan.on_miss == OnMiss::Fail;
        let leaf = is_read
            .then(|| scan.cache.read(scan.pages, at, scan.on_miss))
            .flatten();
        if is_read {
            self.is_present &= leaf.is_some();
        } else if !is_first || !scan.cache.holds(pages.clone()) {
            // The first leaf is checked with `holds` because that records a cache miss, which tells
            // the `PageCache` that the store is not fully in memory.
            self.fetch(pages);
        }

        self.pages_left = self.pages_left.saturating_sub(1);
        if self.pages_left == 0 && !is_first {
            return ControlFlow::Break(NextWindow::AtKey(edge.to_vec()));
        }

        let Some(leaf) = leaf else {
            return ControlFlow::Continue(());
        };

        // Also prefetch or check the overflow pages of the large values in this leaf.
        for node in scan.nodes(&leaf, None) {
            let key = leaf.key(node);
            if scan.is_past_end(key) {
                return ControlFlow::Break(NextWindow::Never);
            }
            let is_ahead = self.from.is_none_or(|from| !scan.is_later(from, key));
            let pages = match leaf.value(node) {
                Ok(StoredValue::Overflow { first, bytes }) if self.with_values && is_ahead => {
                    first.overflow_pages(bytes, scan.cache.page_bytes())
                }
                Ok(_) | Err(_) => continue,
            };

            if self.pages_left == 0 {
                return ControlFlow::Break(NextWindow::AtKey(key.to_vec()));
            }
            self.pages_left = self.pages_left.saturating_sub(pages.end - pages.start);
            match scan.on_miss {
                OnMiss::Wait => self.fetch(pages),
                OnMiss::Fail => self.is_present &= scan.cache.holds(pages),
            }
        }
        ControlFlow::Continue(())
    }

    /// Adds `pages` to the pending prefetch request if they are adjacent to it, so that the disk
    /// gets a single request. Otherwise issues the pending request, and starts a new request with
    /// `pages`.
    fn fetch(&mut self, pages: Range<u64>) {
        if pages.start == self.run.end {
            self.run.end = pages.end;
        } else if pages.end == self.run.start {
            self.run.start = pages.start;
        } else {
            self.scan
                .cache
                .fetch(std::mem::replace(&mut self.run, pages));
        }
    }
}

fn key_of(bound: &Bound<Vec<u8>>) -> Option<&[u8]> {
    match bound {
        Bound::Included(key) | Bound::Excluded(key) => Some(key),
        Bound::Unbounded => None,
    }
}

#[cfg(test)]
mod tests;
