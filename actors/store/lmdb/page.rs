//! The layout of LMDB's pages, as far as finding the pages of a key needs it.
//!
//! ```text
//! page:   number u64 ‖ unused u16 ‖ flags u16 ‖ end of the slots u16 ‖ start of the nodes u16 ‖ slot u16 … ‖ free ‖ nodes
//! branch: child u48 ‖ key length u16 ‖ key                       the first node has no key
//! leaf:   value length u32 ‖ flags u16 ‖ key length u16 ‖ key ‖ value, or the first of its own pages u64
//! tree:   …[6] ‖ depth u16 ‖ …[32] ‖ root u64                    a value of the main tree, under the tree's name
//! meta:   …[88] ‖ the main tree ‖ …[8] ‖ transaction u64         pages 0 and 1
//! ```
//!
//! Integers are little-endian. A page is read without a transaction, so it may hold anything. While
//! the store is open, no result of this module is more than a hint for the page cache.

use std::ops::Range;

pub(super) const HEADER_BYTES: usize = 16;
const NODE_HEADER_BYTES: usize = 8;
/// The header of a node, and its slot.
pub(super) const ROW_HEADER_BYTES: usize = NODE_HEADER_BYTES + 2;

const BRANCH: u16 = 1;
const LEAF: u16 = 2;
const HAS_OWN_PAGES: u16 = 1;

/// The top of a tree.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub(super) struct Root {
    pub(super) page: u64,
    /// 1 if the root is a leaf, and 0 if the tree is empty.
    pub(super) depth: u16,
}

impl Root {
    /// From a value of the main tree.
    pub(super) fn decode(tree: &[u8]) -> Option<Root> {
        Some(Root {
            depth: u16_at(tree, 6)?,
            page: u64_at(tree, 40)?,
        })
    }

    /// The transaction of a meta page, and the root of its main tree.
    pub(super) fn of_meta(page: &[u8]) -> Option<(u64, Root)> {
        u64_at(page, 144).zip(Root::decode(page.get(88..)?))
    }
}

/// A branch or a leaf, with at least one node.
pub(super) struct Page {
    bytes: Vec<u8>,
    nodes: usize,
}

impl Page {
    /// `None` unless the bytes are the page that `at` refers to.
    pub(super) fn decode(bytes: Vec<u8>, at: Root) -> Option<Page> {
        let kind = if at.depth == 1 { LEAF } else { BRANCH };
        let nodes = usize::from(u16_at(&bytes, 12)?).checked_sub(HEADER_BYTES)? / 2;
        let is_expected =
            u64_at(&bytes, 0)? == at.page && u16_at(&bytes, 10)? & (BRANCH | LEAF) == kind;
        (is_expected && nodes > 0).then_some(Page { bytes, nodes })
    }

    pub(super) fn nodes(&self) -> usize {
        self.nodes
    }

    pub(super) fn key(&self, node: usize) -> &[u8] {
        self.key_and_rest(node).map_or(&[], |(key, _)| key)
    }

    /// The node of a branch under which `key` lies.
    pub(super) fn node_of(&self, key: &[u8]) -> usize {
        let mut low = 0;
        let mut high = self.nodes;
        while high - low > 1 {
            let middle = low.midpoint(high);
            if self.key(middle) <= key {
                low = middle;
            } else {
                high = middle;
            }
        }
        low
    }

    /// The child of a node of this branch, which is at `at`.
    pub(super) fn child(&self, at: Root, node: usize) -> Root {
        let page = self
            .node(node)
            .and_then(|node| u64_at(node, 0))
            .unwrap_or(0)
            & ((1 << 48) - 1);
        Root {
            page,
            depth: at.depth - 1,
        }
    }

    /// The value of a leaf's node, followed by the rest of the page.
    pub(super) fn value(&self, node: usize) -> Option<&[u8]> {
        self.key_and_rest(node).map(|(_, rest)| rest)
    }

    /// The pages of a value that is too large for its leaf.
    pub(super) fn own_pages(&self, node: usize) -> Option<Range<u64>> {
        let header = self
            .node(node)
            .filter(|header| u16_at(header, 4).unwrap_or(0) & HAS_OWN_PAGES != 0)?;
        let bytes = (u64_at(header, 0)? & u64::from(u32::MAX)) + HEADER_BYTES as u64;
        let first = u64_at(self.value(node)?, 0)?;
        Some(first..first.checked_add(bytes.div_ceil(self.bytes.len() as u64))?)
    }

    fn node(&self, node: usize) -> Option<&[u8]> {
        self.bytes
            .get(usize::from(u16_at(&self.bytes, HEADER_BYTES + 2 * node)?)..)
    }

    fn key_and_rest(&self, node: usize) -> Option<(&[u8], &[u8])> {
        let node = self.node(node)?;
        node.get(NODE_HEADER_BYTES..)?
            .split_at_checked(usize::from(u16_at(node, 6)?))
    }
}

/// Whether a row may be too large for a leaf, which must hold two rows.
pub(super) fn may_have_own_pages(key: &[u8], value: &[u8], page_bytes: usize) -> bool {
    2 * (key.len() + value.len() + NODE_HEADER_BYTES + HEADER_BYTES) > page_bytes
}

fn u16_at(bytes: &[u8], at: usize) -> Option<u16> {
    bytes
        .get(at..)?
        .first_chunk()
        .map(|bytes| u16::from_le_bytes(*bytes))
}

fn u64_at(bytes: &[u8], at: usize) -> Option<u64> {
    bytes
        .get(at..)?
        .first_chunk()
        .map(|bytes| u64::from_le_bytes(*bytes))
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    proptest! {
        #[test]
        fn no_content_makes_a_page_panic(
            nodes in 1..100_u16, depth in 1..3_u16, rest in prop::collection::vec(0..=1_u8, 498), key: Vec<u8>,
        ) {
            let at = Root { page: 7, depth };
            let flags = if depth == 1 { LEAF } else { BRANCH };
            let slots_end = HEADER_BYTES as u16 + 2 * nodes;
            let bytes = [&7_u64.to_le_bytes()[..], &[0, 0], &flags.to_le_bytes(), &slots_end.to_le_bytes(), &rest];
            let other = Root { page: 8, ..at };
            prop_assert!(Page::decode(bytes.concat(), other).is_none());
            let page = Page::decode(bytes.concat(), at).unwrap();
            prop_assert!(page.node_of(&key) < page.nodes());
            for node in 0..page.nodes() {
                let _ = (page.key(node), page.child(at, node), page.own_pages(node));
            }
        }
    }
}
