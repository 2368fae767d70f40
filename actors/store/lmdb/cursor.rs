//! A cursor over the rows of one tree, in either direction.

use super::page::{Link, Page};
use super::page_map::{Pages, Position};
use crate::Damage;
use std::ops::{Bound, Range, RangeBounds};

/// An iterator over the positions of the rows between two key bounds in one B+ tree. It reads only
/// the leaves whose key range overlaps the bounds, and ends after the first error.
pub(super) struct Cursor<'m, K> {
    pages: Pages<'m>,
    bounds: (Bound<K>, Bound<K>),
    is_descending: bool,
    /// The root page of the tree. Taken when the cursor first descends to a leaf.
    root: Option<Link>,
    /// The branch pages from the root down to the current leaf, each with the range of child nodes
    /// that remain to be visited.
    path: Vec<(Link, Range<usize>)>,
    /// The current leaf, with the nodes that remain to be visited.
    leaf: Option<(Page<'m>, Range<usize>)>,
}

impl<'m> Cursor<'m, &'static [u8]> {
    /// Returns a cursor over all rows of the tree under `root`, in ascending order.
    pub(super) fn all(pages: Pages<'m>, root: Option<Link>) -> Self {
        Cursor::new(pages, root, (Bound::Unbounded, Bound::Unbounded), false)
    }
}

impl<'m, K: AsRef<[u8]>> Cursor<'m, K> {
    /// Returns a cursor over the tree under `root`. No page is read yet.
    pub(super) fn new(
        pages: Pages<'m>,
        root: Option<Link>,
        bounds: (Bound<K>, Bound<K>),
        is_descending: bool,
    ) -> Self {
        Cursor {
            pages,
            bounds,
            is_descending,
            root,
            path: Vec::new(),
            leaf: None,
        }
    }

    /// Skips the rest of the current leaf, and returns the next leaf.
    fn next_leaf(&mut self) -> Result<Option<Page<'m>>, Damage> {
        self.leaf = None;
        self.descend().inspect_err(|_| self.path.clear())?;
        Ok(self.leaf.as_ref().map(|(leaf, _)| *leaf))
    }

    fn descend(&mut self) -> Result<(), Damage> {
        let mut next = match self.root.take() {
            Some(root) => Some(root),
            None => self.next_subtree()?,
        };
        while let Some(link) = next {
            let page = self.pages.page(link)?;
            let mut nodes = self.nodes_within_bounds(page);
            if page.is_leaf() {
                self.leaf = Some((page, nodes));
                break;
            }
            next = take_next(&mut nodes, self.is_descending).map(|node| page.child(node));
            self.path.push((link, nodes));
        }
        Ok(())
    }

    /// Returns the next unvisited child of the deepest branch on the path that still has such a
    /// child, or `None` if the scan is finished.
    fn next_subtree(&mut self) -> Result<Option<Link>, Damage> {
        while let Some((branch, nodes)) = self.path.last_mut() {
            // The branch is verified again, because a long scan gives the kernel time to evict the
            // page and to read it again from the disk.
            if let Some(node) = take_next(nodes, self.is_descending) {
                return Ok(Some(self.pages.page(*branch)?.child(node)));
            }
            self.path.pop();
        }
        Ok(None)
    }

    fn nodes_within_bounds(&self, page: Page<'m>) -> Range<usize> {
        let start = match self.bounds.start_bound().map(K::as_ref) {
            Bound::Unbounded => 0,
            Bound::Included(low) | Bound::Excluded(low) if !page.is_leaf() => page.node_of(low),
            Bound::Included(low) => page.partition_point(|key| key < low),
            Bound::Excluded(low) => page.partition_point(|key| key <= low),
        };
        let end = match self.bounds.end_bound().map(K::as_ref) {
            Bound::Unbounded => page.nodes(),
            Bound::Included(high) => page.partition_point(|key| key <= high),
            Bound::Excluded(high) => page.partition_point(|key| key < high),
        };
        start..end
    }
}

impl<'m, K: AsRef<[u8]>> Iterator for Cursor<'m, K> {
    type Item = Result<Position<'m>, Damage>;

    fn next(&mut self) -> Option<Self::Item> {
        loop {
            if let Some((leaf, nodes)) = &mut self.leaf
                && let Some(node) = take_next(nodes, self.is_descending)
            {
                return Some(Ok(Position { leaf: *leaf, node }));
            }
            if let Err(damage) = self.next_leaf().transpose()? {
                return Some(Err(damage));
            }
        }
    }
}

fn take_next(nodes: &mut Range<usize>, is_descending: bool) -> Option<usize> {
    if is_descending {
        nodes.next_back()
    } else {
        nodes.next()
    }
}
