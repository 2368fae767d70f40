//! Reads the rows of a damaged environment that can still be verified, for a
//! [salvage](crate::salvage).
//!
//! The rows of a damaged leaf are lost. A damaged branch normally loses no rows. The pages below it
//! become *orphans*, which are in use although no intact page refers to them. Orphans can be
//! recovered because each page's checksum identifies the page's tree and height.

use super::OpenError;
use super::checksum_file::{COPIED_KEYS, PageTag};
use super::cursor::Cursor;
use super::environment::used_bytes;
use super::page::{KeyBounds, Link, StoredValue, TreeId};
use super::page_cache::{OnMiss, PageCache};
use super::page_set::PageSet;
use super::read_ahead::ReadAhead;
use super::stored_files::{StoredFiles, Verification};
use crate::rows::{Keyspace, RawRow, RowBounds, RowIter, RowView};
use crate::salvage::Gap;
use crate::{Damage, StoreError};
use std::cmp::Reverse;
use std::ops::Bound;
use std::path::Path;
use troupe_base::machine;

/// A read-only view of the intact rows of a damaged environment. The key ranges in which rows may
/// be missing are reported as [`Gap`]s.
pub(crate) struct Remains {
    files: StoredFiles,
    cache: PageCache,
    /// For each keyspace, the maximal subtrees that contain no damaged branch or leaf. Each entry
    /// has the subtree's first key and root, and the entries are sorted by that key.
    subtrees: [Vec<(Vec<u8>, Link)>; Keyspace::ALL.len()],
    gaps: Vec<Gap>,
}

/// The state of a walk that finds the intact subtrees and the damaged pages of all keyspaces. The
/// walk reads only branch pages, because an earlier pass over the whole file has already determined
/// which leaves are intact.
struct Survey<'f> {
    files: &'f StoredFiles,
    /// The pages that the walk has found a reference to.
    reached: PageSet,
    subtrees: Vec<Link>,
    /// The damaged branches and leaves, with the bounds of their keys.
    damaged: Vec<(Link, KeyBounds<'f>)>,
    /// The number of intact leaves of each keyspace.
    leaves: [u64; Keyspace::ALL.len()],
}

impl Remains {
    /// Reads and verifies all of `data.mdb` in `dir`. The caller must hold the folder's lock.
    ///
    /// # Errors
    /// As for [`StoredFiles::read`], and [`OpenError::Damaged`] if a page that was intact at its
    /// first reading is damaged at its second.
    pub(crate) fn survey(dir: &Path) -> Result<Remains, OpenError> {
        let io = |source| OpenError::io(dir, source);
        let files = StoredFiles::read(dir, Verification::AllPages)?;

        let cache = PageCache::open(dir, files.map.page_bytes(), machine::memory_limit_bytes());
        let mut remains = Remains {
            files,
            cache: cache.map_err(io)?,
            subtrees: Default::default(),
            gaps: Vec::new(),
        };
        let surveyed = remains.find_subtrees_and_gaps();
        surveyed.map_err(|damage| OpenError::damaged(dir, damage))?;
        Ok(remains)
    }

    /// Returns the key ranges in which rows may be missing because of damaged pages.
    pub(crate) fn gaps(&self) -> &[Gap] {
        &self.gaps
    }

    /// Adds key ranges in which rows may be missing although their pages are intact.
    pub(crate) fn add_gaps(&mut self, gaps: Vec<Gap>) {
        self.gaps.extend(gaps);
    }

    /// Returns the first damage that was found in the files, if any.
    pub(crate) fn damage(&self) -> Option<Damage> {
        self.files.damage.clone()
    }

    /// Returns the total size in bytes of the pages that the damaged environment uses.
    pub(crate) fn used_bytes(&self) -> u64 {
        used_bytes(&self.files.header.meta, &self.files.trees)
    }

    pub(crate) fn page_bytes(&self) -> usize {
        self.files.map.page_bytes()
    }

    fn find_subtrees_and_gaps(&mut self) -> Result<(), Damage> {
        let mut survey = Survey {
            files: &self.files,
            reached: PageSet::default(),
            subtrees: Vec::new(),
            damaged: Vec::new(),
            leaves: Default::default(),
        };
        for root in self.files.trees.iter().filter_map(|tree| tree.root) {
            survey.visit(root, KeyBounds::default())?;
        }
        survey.adopt_orphans()?;

        for &link in &survey.subtrees {
            let first = Cursor::all(self.files.map.pages(), Some(link)).next();
            if let (TreeId::Rows(keyspace), Some(first)) = (link.tree, first.transpose()?) {
                self.subtrees[keyspace.index()].push((first.key().to_vec(), link));
            }
        }
        for subtrees in &mut self.subtrees {
            subtrees.sort_by(|a, b| a.0.cmp(&b.0));
        }

        let mut gaps = survey.gaps();
        if survey.may_have_damaged_values() {
            gaps.extend(self.gaps_of_damaged_values()?);
        }
        self.gaps = gaps.into_iter().filter_map(without_copied_rows).collect();
        Ok(())
    }

    /// Returns a single-key gap for each row whose overflow pages are damaged. Reads all intact
    /// leaves to find such rows.
    fn gaps_of_damaged_values(&self) -> Result<Vec<Gap>, Damage> {
        let mut gaps = Vec::new();
        for keyspace in Keyspace::ALL {
            for (_, root) in &self.subtrees[keyspace.index()] {
                let all = (Bound::Unbounded, Bound::Unbounded);
                for row in self.stored_rows(*root, all, false) {
                    let (key, value) = row?;
                    if self.is_damaged(&value) {
                        gaps.push(Gap::of_row(keyspace, key));
                    }
                }
            }
        }
        Ok(gaps)
    }

    fn is_damaged(&self, value: &StoredValue<'_>) -> bool {
        let StoredValue::Overflow { first, bytes } = *value else {
            return false;
        };
        let mut pages = first.overflow_pages(bytes, self.page_bytes());
        pages.any(|page| !is_intact(&self.files, Link { page, ..first }))
    }

    /// Returns an iterator over the rows within `bounds` in the intact subtree at `root`. The
    /// iterator prefetches the pages ahead of its position.
    fn stored_rows(
        &self,
        root: Link,
        bounds: RowBounds,
        descending: bool,
    ) -> impl Iterator<Item = Result<(&[u8], StoredValue<'_>), Damage>> {
        let pages = self.files.map.pages();
        let root = Some(root);
        let ahead = ReadAhead::begin(&self.cache, pages, root, &bounds, descending, OnMiss::Wait);
        // A read-ahead that waits for the disk never fails.
        let mut ahead = ahead.ok();
        Cursor::new(pages, root, bounds, descending).map(move |row| {
            let row = row?;
            let value = row.value()?;
            if let Some(ahead) = &mut ahead {
                let _ = ahead.reached(row.key(), &value);
            }
            Ok((row.key(), value))
        })
    }

    /// Returns the bytes of a stored value, or `None` if any of its overflow pages is damaged.
    fn value<'v>(&'v self, stored: &StoredValue<'v>) -> Result<Option<&'v [u8]>, Damage> {
        if self.is_damaged(stored) {
            return Ok(None);
        }
        self.files.map.pages().value(stored).map(Some)
    }

    /// Returns the number of subtrees of `keyspace` whose first key is at most `key`.
    fn subtrees_up_to(&self, keyspace: Keyspace, key: &[u8]) -> usize {
        self.subtrees[keyspace.index()].partition_point(|(first, _)| &first[..] <= key)
    }
}

impl RowView for &Remains {
    fn row(&self, keyspace: Keyspace, key: &[u8]) -> Result<Option<&[u8]>, StoreError> {
        if keyspace == Keyspace::Environment
            && let Some(row) = self.files.header.copied_row(key)
        {
            return Ok(row);
        }

        let subtree = self.subtrees_up_to(keyspace, key).checked_sub(1);
        let root = subtree.map(|at| self.subtrees[keyspace.index()][at].1);
        let Some(stored) = self.files.map.pages().find(root, key)? else {
            return Ok(None);
        };
        let _ = ReadAhead::value(&self.cache, &stored, OnMiss::Wait);
        Ok(self.value(&stored)?)
    }

    fn range(
        &self,
        keyspace: Keyspace,
        bounds: RowBounds,
        descending: bool,
    ) -> Result<RowIter<'_>, StoreError> {
        let all = &self.subtrees[keyspace.index()];
        let count_up_to = |bound: &Bound<Vec<u8>>| match bound {
            Bound::Included(key) | Bound::Excluded(key) => Some(self.subtrees_up_to(keyspace, key)),
            Bound::Unbounded => None,
        };
        let start = count_up_to(&bounds.0).unwrap_or(0).saturating_sub(1);
        let end = count_up_to(&bounds.1).unwrap_or(all.len());
        let mut roots: Vec<Link> = (start..end).map(|at| all[at].1).collect();
        if descending {
            roots.reverse();
        }

        let rows = roots
            .into_iter()
            .flat_map(move |root| self.stored_rows(root, bounds.clone(), descending));
        let intact = |row: Result<_, Damage>| -> Result<Option<RawRow<'_>>, StoreError> {
            let (key, stored) = row?;
            Ok(self.value(&stored)?.map(|value| (key, value)))
        };
        Ok(Box::new(
            rows.filter_map(move |row| intact(row).transpose()),
        ))
    }
}

impl<'f> Survey<'f> {
    /// Records the intact subtrees and the damaged pages under `link`. Returns whether all of its
    /// branches and leaves are intact.
    fn visit(&mut self, link: Link, bounds: KeyBounds<'f>) -> Result<bool, Damage> {
        if link.page < self.files.header.meta.pages() {
            self.reached.insert(link.page);
        }
        if !is_intact(self.files, link) {
            self.damaged.push((link, bounds));
            return Ok(false);
        }

        let earlier_subtrees = self.subtrees.len();
        let mut are_all_intact = true;
        if link.height > 1 {
            let branch = self.files.map.pages().page(link)?;
            for node in 0..branch.nodes() {
                let child_bounds = branch.child_bounds(node, bounds);
                are_all_intact &= self.visit(branch.child(node), child_bounds)?;
            }
        } else if let TreeId::Rows(keyspace) = link.tree {
            self.leaves[keyspace.index()] += 1;
        }

        // If all children are intact, replace their entries with one entry for this subtree.
        if are_all_intact {
            self.subtrees.truncate(earlier_subtrees);
            self.subtrees.push(link);
        }
        Ok(are_all_intact)
    }

    /// Finds and visits the orphans: pages that are in use but were not reached because a branch
    /// above them is damaged. Does nothing if LMDB's free list is damaged too, because an orphan
    /// then cannot be distinguished from an outdated free page.
    fn adopt_orphans(&mut self) -> Result<(), Damage> {
        let Some(live) = &self.files.live else {
            return Ok(());
        };
        let has_lost_parent = |orphan: &Link| {
            let mut damaged = self.damaged.iter();
            orphan.height > 0
                && damaged.any(|(lost, _)| lost.tree == orphan.tree && lost.height > orphan.height)
        };
        let unreached = live.iter().filter(|page| !self.reached.contains(*page));
        let mut orphans: Vec<Link> = unreached
            .filter_map(|page| tag_of(self.files, page)?.link_to(page))
            .filter(has_lost_parent)
            .collect();

        // Visit the highest orphans first, because each visit also reaches the orphans below.
        // Damage that is found there needs no entry, because it lies within the key bounds of the
        // damaged branch, which are already recorded.
        orphans.sort_by_key(|orphan| Reverse(orphan.height));
        let recorded = self.damaged.len();
        for orphan in orphans {
            if !self.reached.contains(orphan.page) {
                self.visit(orphan, KeyBounds::default())?;
            }
        }
        self.damaged.truncate(recorded);
        Ok(())
    }

    /// Returns the key ranges of the damaged branches and leaves, with adjacent ranges merged. A
    /// damaged branch is omitted if all leaves of its keyspace were still found intact.
    fn gaps(&self) -> Vec<Gap> {
        let gap = |(link, bounds): &(Link, KeyBounds<'_>)| {
            let TreeId::Rows(keyspace) = link.tree else {
                return None;
            };
            let has_all_leaves =
                self.leaves[keyspace.index()] == self.files.trees[keyspace.index()].leaves;
            (link.height == 1 || !has_all_leaves).then(|| Gap {
                keyspace,
                low: bounds.low.to_vec(),
                high: bounds.high.map(<[u8]>::to_vec),
            })
        };

        // Adjacent pages become one gap. The walk has visited them in the order of their keys.
        let mut gaps: Vec<Gap> = Vec::new();
        for gap in self.damaged.iter().filter_map(gap) {
            match gaps.last_mut() {
                Some(last)
                    if last.keyspace == gap.keyspace && last.high.as_ref() == Some(&gap.low) =>
                {
                    last.high = gap.high;
                }
                Some(_) | None => gaps.push(gap),
            }
        }
        gaps
    }

    /// Returns whether an overflow page may be damaged. This is the case if a damaged page is in
    /// use but was not reached as a branch or leaf, or if the set of pages in use is unknown.
    fn may_have_damaged_values(&self) -> bool {
        self.files.live.as_ref().is_none_or(|live| {
            live.iter()
                .any(|page| tag_of(self.files, page).is_none() && !self.reached.contains(page))
        })
    }
}

fn tag_of(files: &StoredFiles, page: u64) -> Option<PageTag> {
    *files.tags.get(page as usize)?
}

fn is_intact(files: &StoredFiles, link: Link) -> bool {
    tag_of(files, link.page) == Some(PageTag::of(link))
}

/// Shrinks a gap to exclude the rows that are not lost because the header of `data.sums` has copies
/// of them. Returns `None` if nothing remains of the gap. Raising the gap's lower bound is
/// sufficient, because the copied rows sort before all other rows that a salvage reads from their
/// keyspace.
fn without_copied_rows(mut gap: Gap) -> Option<Gap> {
    if gap.keyspace == Keyspace::Environment {
        let last_copied = COPIED_KEYS.into_iter().max().unwrap_or_default();
        gap.low = gap.low.max([last_copied, &[0]].concat());
    }
    let is_empty = gap.high.as_ref().is_some_and(|high| *high <= gap.low);
    (!is_empty).then_some(gap)
}
