//! Checks that an LMDB commit changed exactly what it was told to, before its pages get checksums.
//!
//! LMDB copies pages on write, so the trees before and after a commit share most of their pages:
//!
//! ```text
//!        before            after
//!       ┌──────┐          ┌─────┐
//!       │  R1  │          │ F1  │          R   replaced: only in the old tree
//!       └─┬──┬─┘          └─┬─┬─┘          F   fresh: only in the new tree
//!     ┌───┘  └───┐   ┌──────┘ └───┐        K   kept: in both trees, with all pages below it
//!  ┌──▼─┐       ┌▼───▼┐        ┌──▼─┐
//!  │ R2 │       │  K  │        │ F2 │
//!  └────┘       └─────┘        └────┘
//! ```
//!
//! A fresh page has no checksum yet. LMDB may have built it from a damaged page, or the kernel may
//! already have evicted it and read something else back from the disk. So the check trusts no fresh
//! page, and proves for each tree that:
//!
//! 1. the replaced pages match their checksums;
//! 2. the fresh pages are well formed, and all keys lie between the separator keys above them;
//! 3. the rows of the fresh leaves are the rows of the replaced leaves with the changes applied.
//!
//! For a keyspace, it also checks the flags and the numbers of leaves and rows in the main tree.
//!
//! It also proves that the free list has gained the replaced pages and lost the fresh ones. The
//! replaced pages are found by walking the old trees, and not from the free list, because LMDB takes
//! the number of a freed page from the page's own header, which may be damaged.

use super::checksum_file::{PageTag, digest_of};
use super::cursor::Cursor;
use super::page::{KeyBounds, Link, Page, StoredValue, TreeId, TreeRecord, free_pages};
use super::page_map::{PageMap, Position, RecentPages};
use super::page_set::PageSet;
use crate::Damage;
use crate::rows::RowChange;
use std::collections::{BTreeMap, BTreeSet};
use std::ops::{Bound, Range};

/// The check of one commit. It stores the checksums of the fresh pages in the table of `map`. That
/// is harmless even if the check fails, because no snapshot reaches those pages.
pub(super) struct CommitCheck<'m> {
    /// The file after the commit.
    map: &'m PageMap,
    /// The pages that were in use before the commit.
    live: &'m PageSet,
    fresh: BTreeSet<u64>,
    replaced: Vec<u64>,
    /// The change of the free list, as a wrapping sum of [`digest_of`] its pages.
    freed_digest: u64,
}

/// The pages that a commit has begun and ceased to use.
pub(super) struct PageChanges {
    pub(super) fresh: BTreeSet<u64>,
    pub(super) replaced: Vec<u64>,
}

/// The difference between two versions of one tree.
#[derive(Default)]
struct TreeDifference<'m> {
    /// The kept pages that the new tree refers to and the walk of the old tree has not met yet,
    /// with their bounds in the new tree.
    kept: BTreeMap<u64, (Link, KeyBounds<'m>)>,
    /// In the order of their keys.
    fresh_leaves: Vec<Page<'m>>,
    /// In the order of their keys.
    replaced_leaves: Vec<Page<'m>>,
}

impl TreeDifference<'_> {
    /// Checks that the record `new` is the record `old` with this difference applied. A salvage
    /// relies on the number of leaves to tell whether a keyspace has lost any.
    fn check_record(&self, old: TreeRecord, new: TreeRecord) -> Result<(), Damage> {
        let after = |before: u64, count: fn(&[Page<'_>]) -> usize| {
            before
                .wrapping_add(count(&self.fresh_leaves) as u64)
                .wrapping_sub(count(&self.replaced_leaves) as u64)
        };
        let leaves = after(old.leaves, |leaves| leaves.len());
        let rows = after(old.rows, |leaves| leaves.iter().map(Page::nodes).sum());
        if (new.flags, new.leaves, new.rows) != (old.flags, leaves, rows) {
            return Err(Damage::new(
                "a commit has written a wrong row to the main tree",
            ));
        }
        Ok(())
    }
}

impl<'m> CommitCheck<'m> {
    pub(super) fn new(map: &'m PageMap, live: &'m PageSet) -> CommitCheck<'m> {
        CommitCheck {
            map,
            live,
            fresh: BTreeSet::new(),
            replaced: Vec::new(),
            freed_digest: 0,
        }
    }

    /// Checks the pages of the main tree. Its rows are the roots that the caller then passes to
    /// [`CommitCheck::keyspace`].
    pub(super) fn main_tree(&mut self, old: TreeRecord, new: TreeRecord) -> Result<(), Damage> {
        self.compare(old, new).map(drop)
    }

    /// Checks the tree of a keyspace. `changes` must ascend by key, without duplicates.
    pub(super) fn keyspace(
        &mut self,
        old: TreeRecord,
        new: TreeRecord,
        changes: &[RowChange<'_>],
    ) -> Result<(), Damage> {
        let difference = self.compare(old, new)?;
        let recent = RecentPages::default();
        let pages = self.map.pages_with(&recent);
        let mut old_rows = rows_of(&difference.replaced_leaves).peekable();
        let mut new_rows = rows_of(&difference.fresh_leaves);

        for change in changes {
            while let Some(old_row) = old_rows.next_if(|row| row.key() < change.key) {
                self.check_unchanged(old_row, new_rows.next())?;
            }
            let was_in_replaced_leaf = old_rows.next_if(|row| row.key() == change.key).is_some();

            let is_applied = match change.value {
                Some(value) => match new_rows.next().filter(|row| row.key() == change.key) {
                    Some(row) => pages.value(&row.value()?)? == value,
                    None => false,
                },
                // LMDB silently skips a deletion if a damaged page hides the row.
                None => was_in_replaced_leaf || pages.find(new.root, change.key)?.is_none(),
            };
            if !is_applied {
                let tree = TreeId::Rows(change.keyspace);
                return Err(Damage::new(format!("a commit to {tree} lacks a change")));
            }
        }

        old_rows.try_for_each(|old_row| self.check_unchanged(old_row, new_rows.next()))?;
        match new_rows.next() {
            Some(row) => Err(row.leaf.link().damage("has a row that was not written")),
            None => difference.check_record(old, new),
        }
    }

    /// Checks the tree of the free list. Call it after the other trees are checked. `transaction` is
    /// the id of this commit, and `oldest_read` the id of the oldest commit that is still read.
    ///
    /// The key of a row is the id of the transaction that freed its pages. A lowered id would let
    /// LMDB reuse pages that a reader needs. LMDB itself removes and rewrites only rows with ids
    /// below `oldest_read` (see `mdb_freelist_save`), and adds one row for `transaction`.
    pub(super) fn free_list(
        &mut self,
        old: TreeRecord,
        new: TreeRecord,
        oldest_read: u64,
        transaction: u64,
    ) -> Result<(), Damage> {
        let difference = self.compare(old, new)?;
        let old_ids = transaction_ids(&difference.replaced_leaves)?;
        let new_ids = transaction_ids(&difference.fresh_leaves)?;
        let earlier_ids = new_ids.strip_suffix(&[transaction]);
        let is_pinned = |id: &&u64| **id >= oldest_read;
        let pinned_ids = earlier_ids.unwrap_or(&new_ids).iter().filter(is_pinned);
        let are_ids_right = new_ids.is_sorted_by(|earlier, later| earlier < later)
            && (earlier_ids.is_some() || self.replaced.is_empty())
            && pinned_ids.eq(old_ids.iter().filter(is_pinned));
        if !are_ids_right {
            return Err(Damage::new(
                "a commit has listed free pages under a wrong transaction",
            ));
        }

        let digest = |leaves| {
            rows_of(leaves).try_fold(0_u64, |sum, row| {
                let list = self.map.pages().value(&row.value()?)?;
                Ok::<_, Damage>(sum.wrapping_add(digest_of_pages(free_pages(list))))
            })
        };
        let gained = digest(&difference.fresh_leaves)?;
        self.freed_digest = gained.wrapping_sub(digest(&difference.replaced_leaves)?);
        Ok(())
    }

    /// Checks that each page is either in a tree or in the free list. Call it after all trees are
    /// checked. `appended` are the pages by which the commit has extended the file.
    pub(super) fn finish(self, appended: Range<u64>) -> Result<PageChanges, Damage> {
        let became_free = digest_of_pages(self.replaced.iter().copied().chain(appended));
        let became_used = digest_of_pages(self.fresh.iter().copied());
        if self.freed_digest != became_free.wrapping_sub(became_used) {
            return Err(Damage::new(
                "a commit has written a wrong list of free pages",
            ));
        }
        Ok(PageChanges {
            fresh: self.fresh,
            replaced: self.replaced,
        })
    }

    fn compare(&mut self, old: TreeRecord, new: TreeRecord) -> Result<TreeDifference<'m>, Damage> {
        let mut difference = TreeDifference::default();
        if let Some(root) = new.root {
            self.walk_new(root, KeyBounds::default(), &mut difference)?;
        }
        if let Some(root) = old.root {
            self.walk_old(root, KeyBounds::default(), &mut difference)?;
        }
        match difference.kept.first_key_value() {
            Some((_, (link, _))) => Err(link.damage("is in use in two places")),
            None => Ok(difference),
        }
    }

    /// Walks the new tree down to the kept pages, and computes the checksums of the fresh pages.
    fn walk_new(
        &mut self,
        link: Link,
        bounds: KeyBounds<'m>,
        difference: &mut TreeDifference<'m>,
    ) -> Result<(), Damage> {
        if self.live.contains(link.page) {
            return match difference.kept.insert(link.page, (link, bounds)) {
                Some(_) => Err(link.damage("is in use in two places")),
                None => Ok(()),
            };
        }

        // The checksum comes first, so that it covers the content that is checked below.
        let bytes = self.add_fresh(link)?;
        if link.height == 0 {
            let mut further = link.allocated_pages(bytes)?.skip(1);
            return further.try_for_each(|page| self.add_fresh(Link { page, ..link }).map(drop));
        }

        let page = Page::parse(bytes, link)?;
        page.check_structure(bounds)?;
        if page.is_leaf() {
            difference.fresh_leaves.push(page);
        }
        for_each_child(page, bounds, |child, bounds| {
            self.walk_new(child, bounds, difference)
        })
    }

    fn add_fresh(&mut self, link: Link) -> Result<&'m [u8], Damage> {
        let bytes = self.map.unverified_page(link)?;
        if self.live.contains(link.page) || !self.fresh.insert(link.page) {
            return Err(link.damage("is in use in two places"));
        }
        let checksum = PageTag::of(link).checksum(bytes);
        self.map.checksums().set(link.page, checksum);
        Ok(bytes)
    }

    /// Walks the old tree down to the kept pages, and verifies the replaced pages.
    fn walk_old(
        &mut self,
        link: Link,
        bounds: KeyBounds<'m>,
        difference: &mut TreeDifference<'m>,
    ) -> Result<(), Damage> {
        if let Some((new_link, new_bounds)) = difference.kept.remove(&link.page) {
            if new_link != link {
                return Err(link.damage("has moved to another level of its tree"));
            }
            return self.check_kept(link, bounds, new_bounds);
        }

        // LMDB reads only the first page of a value that it frees.
        if link.height == 0 {
            self.replaced
                .extend(self.map.pages().allocated_pages(link)?);
            return Ok(());
        }

        let page = self.map.pages().page(link)?;
        self.replaced.push(link.page);
        if page.is_leaf() {
            difference.replaced_leaves.push(page);
        }
        for_each_child(page, bounds, |child, bounds| {
            self.walk_old(child, bounds, difference)
        })
    }

    /// Checks that the keys under a kept page lie within its new bounds. They lie within the old
    /// bounds, so only a bound that has moved inwards needs a lookup. When LMDB rebalances branches,
    /// it takes such a separator key from a leaf that it does not replace.
    fn check_kept(&self, link: Link, old: KeyBounds<'_>, new: KeyBounds<'_>) -> Result<(), Damage> {
        if link.height == 0 || link.tree == TreeId::FreeList || old == new {
            return Ok(());
        }
        let has_low_risen = new.low > old.low;
        let has_high_fallen = new
            .high
            .is_some_and(|new| old.high.is_none_or(|old| new < old));

        for (has_moved, is_descending) in [(has_low_risen, false), (has_high_fallen, true)] {
            if !has_moved {
                continue;
            }
            let all = (Bound::<&[u8]>::Unbounded, Bound::Unbounded);
            let mut rows = Cursor::new(self.map.pages(), Some(link), all, is_descending);
            let outermost = rows.next().transpose()?;
            if outermost.is_some_and(|row| !new.contains(row.key())) {
                return Err(link.damage("lies under a wrong separator key"));
            }
        }
        Ok(())
    }

    fn check_unchanged(&self, old: Position<'m>, new: Option<Position<'m>>) -> Result<(), Damage> {
        if let Some(new) = new.filter(|new| new.key() == old.key()) {
            let old_value = old.value()?;
            let new_value = new.value()?;
            let pages = self.map.pages();
            if old_value == new_value || pages.value(&old_value)? == pages.value(&new_value)? {
                return Ok(());
            }
        }
        Err(old.leaf.link().damage("was not copied correctly"))
    }
}

/// Calls `visit` with each page that `page` refers to: the children of a branch with the bounds of
/// their keys, or the first overflow pages of a leaf.
pub(super) fn for_each_child<'m>(
    page: Page<'m>,
    bounds: KeyBounds<'m>,
    mut visit: impl FnMut(Link, KeyBounds<'m>) -> Result<(), Damage>,
) -> Result<(), Damage> {
    for node in 0..page.nodes() {
        if !page.is_leaf() {
            visit(page.child(node), page.child_bounds(node, bounds))?;
        } else if let StoredValue::Overflow { first, .. } = page.value(node)? {
            visit(first, KeyBounds::default())?;
        }
    }
    Ok(())
}

fn rows_of<'m>(leaves: &[Page<'m>]) -> impl Iterator<Item = Position<'m>> {
    leaves
        .iter()
        .flat_map(|&leaf| (0..leaf.nodes()).map(move |node| Position { leaf, node }))
}

/// Returns the keys of these leaves of the free list.
fn transaction_ids(leaves: &[Page<'_>]) -> Result<Vec<u64>, Damage> {
    let ids = rows_of(leaves).map(|row| match row.key().try_into() {
        Ok(bytes) => Ok(u64::from_le_bytes(bytes)),
        Err(_) => Err(row.leaf.link().damage("has a malformed row")),
    });
    ids.collect()
}

fn digest_of_pages(pages: impl Iterator<Item = u64>) -> u64 {
    pages.fold(0, |sum, page| sum.wrapping_add(digest_of(page, 0)))
}
