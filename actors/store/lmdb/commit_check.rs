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

/// The state for checking that one LMDB commit made exactly the intended changes.
///
/// The check also stores the checksums of the newly written pages in the checksum table of `map`.
/// This is harmless even if the check fails, because no read snapshot can reach those pages.
pub(super) struct CommitCheck<'m> {
    /// The memory map of `data.mdb` after the commit.
    map: &'m PageMap,
    /// The pages that were in use before the commit.
    live: &'m PageSet,
    fresh: BTreeSet<u64>,
    replaced: Vec<u64>,
    /// The net change to LMDB's free list: the wrapping sum of [`digest_of`] over the pages that
    /// were added, minus the sum over the pages that were removed.
    freed_digest: u64,
}

/// The pages that a commit started to use (`fresh`) and stopped using (`replaced`).
pub(super) struct PageChanges {
    pub(super) fresh: BTreeSet<u64>,
    pub(super) replaced: Vec<u64>,
}

/// The difference between the versions of one B+ tree before and after a commit.
#[derive(Default)]
struct TreeDifference<'m> {
    /// The unchanged pages that the new tree refers to but the walk of the old tree has not reached
    /// yet, by page number. Each entry has the page's link and key bounds in the new tree.
    kept: BTreeMap<u64, (Link, KeyBounds<'m>)>,
    /// The leaves that exist only in the new tree, in key order.
    fresh_leaves: Vec<Page<'m>>,
    /// The leaves that exist only in the old tree, in key order.
    replaced_leaves: Vec<Page<'m>>,
}

impl TreeDifference<'_> {
    /// Checks that the leaf and row counts in the tree record `new` equal the counts in `old`
    /// adjusted by this difference, and that the flags are unchanged. A salvage relies on the leaf
    /// count to tell whether a keyspace has lost any leaves.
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

    /// Checks the pages that the commit changed in LMDB's main tree. The rows of the main tree
    /// contain the roots of the keyspaces, which the caller then passes to
    /// [`CommitCheck::keyspace`].
    pub(super) fn main_tree(&mut self, old: TreeRecord, new: TreeRecord) -> Result<(), Damage> {
        self.compare(old, new).map(drop)
    }

    /// Checks that a keyspace's tree after the commit (`new`) has exactly the rows of `old` with
    /// `changes` applied. `changes` must be sorted by key, without duplicates.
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

    /// Checks the commit's changes to LMDB's free list. Call this after checking all other trees.
    /// `transaction` is the id of this commit, and `oldest_read` is the id of the oldest commit
    /// that a reader still uses.
    ///
    /// The key of each free-list row is the id of the transaction that freed the listed pages. If
    /// damage lowered an id, LMDB could reuse pages that a reader still needs. LMDB itself only
    /// removes or rewrites rows with ids below `oldest_read` (see `mdb_freelist_save`), and adds
    /// one row for `transaction`.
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

    /// Checks that the free list has gained exactly the pages that the commit stopped using and
    /// lost the pages that the commit started to use, and returns both sets of pages. Call this
    /// after checking all trees. `appended` is the range of pages by which the commit extended the
    /// file.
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

    /// Walks the subtree at `link` in the new tree, stopping at pages that the old tree also uses.
    /// Computes the checksum and checks the structure of each newly written page.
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

        // Compute the checksum first, so that any damage that it covers is also seen by the checks
        // below.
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

    /// Walks the subtree at `link` in the old tree, stopping at pages that the new tree also uses.
    /// Verifies and records the pages that the commit replaced.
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

        // When LMDB frees a large value, it reads only the first overflow page, so only that page
        // is verified.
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

    /// Checks that the keys below an unchanged page lie within the page's key bounds in the new
    /// tree.
    ///
    /// The keys are known to lie within the `old` bounds, so a lookup is needed only for a bound
    /// that has become tighter. This happens when LMDB rebalances branches and takes a separator
    /// key from a leaf that it does not replace.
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

/// Calls `visit` for each page that `page` refers to. For a branch, these are its children, with
/// their key bounds. For a leaf, these are the first overflow pages of its large values.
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

/// Returns the transaction ids that are the keys in the given leaves of LMDB's free list.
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
