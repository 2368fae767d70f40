//! A set of page numbers, with one bit for each page of the file.

use std::ops::Range;

#[derive(Clone, Debug, Default)]
pub(super) struct PageSet(Vec<u64>);

impl PageSet {
    pub(super) fn of(pages: Range<u64>) -> PageSet {
        let mut set = PageSet::default();
        pages.for_each(|page| set.insert(page));
        set
    }

    pub(super) fn contains(&self, page: u64) -> bool {
        let word = self.0.get((page / 64) as usize);
        word.is_some_and(|word| word & 1 << (page % 64) != 0)
    }

    /// Adds `page` to the set. The bitmap grows up to that page number, so the caller must ensure
    /// that the page lies within the file.
    pub(super) fn insert(&mut self, page: u64) {
        let word = (page / 64) as usize;
        if word >= self.0.len() {
            self.0.resize(word + 1, 0);
        }
        self.0[word] |= 1 << (page % 64);
    }

    pub(super) fn remove(&mut self, page: u64) {
        if let Some(word) = self.0.get_mut((page / 64) as usize) {
            *word &= !(1 << (page % 64));
        }
    }

    /// Returns the pages in ascending order.
    pub(super) fn iter(&self) -> impl Iterator<Item = u64> {
        (0..self.0.len() as u64 * 64).filter(|page| self.contains(*page))
    }
}
