//! Reads LMDB's list of free pages from a file that is not mapped.
//!
//! ```text
//! a row of the tree of free pages:   transaction u64  →  count u64 ‖ page u64 …
//! ```

use super::page::{HEADER_BYTES, Page, Root};
use std::collections::BTreeSet;
use std::fs::File;
use std::ops::Range;
use std::os::unix::fs::FileExt;

/// Whether the list names all of `pages`. `tree` is its entry in a meta page. A list that cannot be
/// read names none.
pub(crate) fn are_free(file: &File, page_bytes: u64, tree: &[u8], pages: &Range<u64>) -> bool {
    free_among(file, page_bytes, tree, pages).is_some_and(|free| free.into_iter().eq(pages.clone()))
}

fn free_among(
    file: &File,
    page_bytes: u64,
    tree: &[u8],
    wanted: &Range<u64>,
) -> Option<BTreeSet<u64>> {
    let file_pages = file.metadata().ok()?.len() / page_bytes;
    let read = |pages: Range<u64>| {
        let mut bytes = (pages.end <= file_pages)
            .then(|| vec![0; ((pages.end - pages.start) * page_bytes) as usize])?;
        file.read_exact_at(&mut bytes, pages.start * page_bytes)
            .ok()
            .map(|()| bytes)
    };

    let mut free = BTreeSet::new();
    let mut visited = BTreeSet::new();
    let mut pending = vec![Root::decode(tree)?];
    while let Some(at) = pending.pop() {
        // A damaged tree may have a cycle.
        if at.depth == 0 || !visited.insert(at.page) {
            return None;
        }
        let page = Page::decode(read(at.page..at.page.checked_add(1)?)?, at)?;
        for node in 0..page.nodes() {
            if at.depth > 1 {
                pending.push(page.child(at, node));
                continue;
            }

            let row = match page.own_pages(node) {
                Some(pages) => read(pages)?.split_off(HEADER_BYTES),
                None => page.value(node)?.to_vec(),
            };
            let mut numbers = row
                .as_chunks()
                .0
                .iter()
                .map(|bytes| u64::from_le_bytes(*bytes));
            let count = usize::try_from(numbers.next()?).ok()?;
            free.extend(numbers.take(count).filter(|page| wanted.contains(page)));
        }
    }
    Some(free)
}
