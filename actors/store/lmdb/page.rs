//! The layout of LMDB's pages. This is the store's only parser of `data.mdb`.
//!
//! ```text
//! page:      number u64 ‖ unused u16 ‖ flags u16 ‖ end of the slots u16 ‖ start of the nodes u16 ‖ slot u16 … ‖ free ‖ nodes
//! branch:    child u48 ‖ key length u16 ‖ key                    the key of the first node is ignored
//! leaf:      value length u32 ‖ flags u16 ‖ key length u16 ‖ key ‖ value, or its first overflow page u64
//! overflow:  number u64 ‖ unused u16 ‖ flags u16 ‖ pages u32 ‖ value, which continues on the next pages
//! tree:      page size u32 ‖ flags u16 ‖ height u16 ‖ branches u64 ‖ leaves u64 ‖ overflow pages u64 ‖ rows u64 ‖ root u64
//! meta:      header[16] ‖ magic u32 ‖ version u32 ‖ address u64 ‖ map size u64
//!            ‖ the free list's tree ‖ the main tree ‖ last page u64 ‖ transaction u64
//! ```
//!
//! Pages 0 and 1 are meta pages. The main tree maps the name of each keyspace to its tree. The free
//! list maps a transaction to `count u64 ‖ page u64 …`. Integers are little-endian.
//!
//! No content of a page makes these functions panic, but only a verified page gives right results.

use crate::Damage;
use crate::keys::name_of;
use crate::rows::Keyspace;
use std::fmt;
use std::ops::Range;

pub(super) const HEADER_BYTES: usize = 16;
const NODE_HEADER_BYTES: usize = 8;
/// The per-row overhead in a page: the node's header plus its 2-byte slot.
pub(super) const ROW_HEADER_BYTES: usize = NODE_HEADER_BYTES + 2;

/// The number of meta pages at the start of the file. This is also the lowest page number that a
/// tree can use.
pub(super) const META_PAGES: u64 = 2;

/// The maximum height of a tree, which is the size of LMDB's cursor stack.
pub(super) const HEIGHT_MAX: u8 = 32;

/// The page sizes that LMDB supports and that can hold the longest key.
pub(super) const PAGE_SIZES: [usize; 4] = [4 << 10, 8 << 10, 16 << 10, 32 << 10];

// Flags of a page.
const BRANCH: u16 = 1;
const LEAF: u16 = 2;
const OVERFLOW: u16 = 4;
const META: u16 = 8;

// Flags of a leaf's node.
const HAS_OVERFLOW: u16 = 1;
const IS_TREE: u16 = 2;

const MAGIC: u32 = 0xBEEF_C0DE;
const DATA_VERSION: u32 = 1;
const INTEGER_KEYS: u16 = 8;
const TREE_BYTES: usize = 48;

/// One of the B+ trees in the file.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub(super) enum TreeId {
    FreeList,
    Main,
    Rows(Keyspace),
}

/// A reference to a page, together with the tree and the height that the page is expected to have.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) struct Link {
    pub(super) page: u64,
    pub(super) tree: TreeId,
    /// The page's height in its tree: 0 for an overflow page, 1 for a leaf, and 2 or more for a
    /// branch.
    pub(super) height: u8,
}

/// LMDB's description of one B+ tree: its root page, its page and row counts, and its flags.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub(super) struct TreeRecord {
    /// The root page, or `None` if the tree is empty.
    pub(super) root: Option<Link>,
    /// The total number of branch, leaf and overflow pages.
    pub(super) pages: u64,
    pub(super) leaves: u64,
    pub(super) rows: u64,
    /// LMDB's flags, which select the order of the keys and the layout of the leaves.
    pub(super) flags: u16,
}

/// The part of an LMDB meta page that describes a commit: the records of the free list and the main
/// tree, the last page number and the transaction id.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) struct Meta(pub(super) [u8; Meta::BYTES]);

/// A parsed branch or leaf page. It has at least one node (an entry with a child page or a row).
#[derive(Clone, Copy)]
pub(super) struct Page<'m> {
    bytes: &'m [u8],
    link: Link,
    nodes: usize,
}

/// A value in a leaf page: either the bytes themselves, or a reference to the overflow pages that
/// contain them.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(super) enum StoredValue<'m> {
    Inline(&'m [u8]),
    Overflow { first: Link, bytes: usize },
}

impl fmt::Display for TreeId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            TreeId::FreeList => f.write_str("the list of free pages"),
            TreeId::Main => f.write_str("the main tree"),
            TreeId::Rows(keyspace) => write!(f, "keyspace `{}`", name_of(*keyspace)),
        }
    }
}

impl Link {
    /// Returns an error which reports that the linked page is damaged. `fault` completes the
    /// sentence "page 7 of … ".
    pub(super) fn damage(self, fault: &str) -> Damage {
        Damage::new(format!("page {} of {} {fault}", self.page, self.tree))
    }

    /// Returns the range of overflow pages that a value of `bytes` bytes occupies if it begins at
    /// the linked page.
    pub(super) fn overflow_pages(self, bytes: usize, page_bytes: usize) -> Range<u64> {
        let count = (HEADER_BYTES + bytes).div_ceil(page_bytes) as u64;
        self.page..self.page.saturating_add(count)
    }

    /// Returns the range of overflow pages that LMDB allocated for the value that begins at the
    /// linked page. `bytes` is the content of that first page. The range can be longer than the
    /// value needs if the value shrank within the transaction that wrote it.
    pub(super) fn allocated_pages(self, bytes: &[u8]) -> Result<Range<u64>, Damage> {
        let count = u64::from(u32::from_le_bytes(array_at(bytes, 12)));
        if !self.matches_header(bytes) || count == 0 {
            return Err(self.damage("is malformed"));
        }
        Ok(self.page..self.page.saturating_add(count))
    }

    fn matches_header(self, bytes: &[u8]) -> bool {
        let kind = match self.height {
            0 => OVERFLOW,
            1 => LEAF,
            _ => BRANCH,
        };
        u64_at(bytes, 0) == self.page && u16_at(bytes, 10) == kind
    }
}

impl TreeRecord {
    /// Decodes the record of `tree` from a row value of LMDB's main tree, or from a meta page.
    pub(super) fn decode(tree: TreeId, bytes: &[u8]) -> TreeRecord {
        let page = u64_at(bytes, 40);
        let height = u16_at(bytes, 6).clamp(1, HEIGHT_MAX.into()) as u8;
        let counts = [8, 16, 24].map(|at| u64_at(bytes, at));
        TreeRecord {
            root: (page != u64::MAX).then_some(Link { page, tree, height }),
            pages: counts.into_iter().fold(0, u64::saturating_add),
            leaves: u64_at(bytes, 16),
            rows: u64_at(bytes, 32),
            flags: u16_at(bytes, 4),
        }
    }
}

impl Meta {
    pub(super) const BYTES: usize = 112;
    /// The offset of the [`Meta`] bytes within a meta page.
    const AT: usize = 40;
    /// The number of bytes at the start of a meta page that LMDB uses.
    pub(super) const PAGE_PREFIX_BYTES: usize = Meta::AT + Meta::BYTES;

    /// Returns the commit description of a new, empty file, which has only its two meta pages.
    pub(super) fn empty(page_bytes: usize) -> Meta {
        let mut bytes = [0; Meta::BYTES];
        bytes[..4].copy_from_slice(&(page_bytes as u32).to_le_bytes());
        bytes[4..6].copy_from_slice(&INTEGER_KEYS.to_le_bytes());
        bytes[40..48].fill(0xff);
        bytes[88..96].fill(0xff);
        bytes[96..104].copy_from_slice(&(META_PAGES - 1).to_le_bytes());
        Meta(bytes)
    }

    /// Decodes the beginning of a meta page. Returns `None` if LMDB would reject the page.
    pub(super) fn decode_page(page: &[u8; Meta::PAGE_PREFIX_BYTES]) -> Option<Meta> {
        let meta = Meta(array_at(page, Meta::AT));
        let is_meta = u16_at(page, 10) == META
            && array_at(page, 16) == MAGIC.to_le_bytes()
            && array_at(page, 20) == DATA_VERSION.to_le_bytes();
        is_meta.then_some(meta)
    }

    /// Encodes this commit description as the beginning of the meta page with the page number
    /// `number`.
    pub(super) fn encode_page(&self, number: u64) -> [u8; Meta::PAGE_PREFIX_BYTES] {
        let mut page = [0; Meta::PAGE_PREFIX_BYTES];
        page[..8].copy_from_slice(&number.to_le_bytes());
        page[10..12].copy_from_slice(&META.to_le_bytes());
        page[16..20].copy_from_slice(&MAGIC.to_le_bytes());
        page[20..24].copy_from_slice(&DATA_VERSION.to_le_bytes());
        page[Meta::AT..].copy_from_slice(&self.0);
        page
    }

    pub(super) fn page_bytes(&self) -> usize {
        u32::from_le_bytes(array_at(&self.0, 0)) as usize
    }

    pub(super) fn free_list(&self) -> TreeRecord {
        TreeRecord::decode(TreeId::FreeList, &self.0)
    }

    pub(super) fn main_tree(&self) -> TreeRecord {
        TreeRecord::decode(TreeId::Main, &self.0[TREE_BYTES..])
    }

    /// Returns the number of pages, used or free. The file may be shorter than this, because LMDB
    /// does not write trailing pages that a transaction has allocated and freed again.
    pub(super) fn pages(&self) -> u64 {
        u64_at(&self.0, 96).saturating_add(1)
    }

    /// Returns the id of the transaction that made this commit. LMDB writes even ids to meta page
    /// 0, and odd ids to meta page 1.
    pub(super) fn transaction(&self) -> u64 {
        u64_at(&self.0, 104)
    }

    /// Returns a copy of this commit description with a different transaction id.
    pub(super) fn with_transaction(mut self, transaction: u64) -> Meta {
        self.0[104..].copy_from_slice(&transaction.to_le_bytes());
        self
    }
}

impl<'m> Page<'m> {
    /// Parses the header of the page that `link` refers to.
    pub(super) fn parse(bytes: &'m [u8], link: Link) -> Result<Page<'m>, Damage> {
        let nodes = usize::from(u16_at(bytes, 12)).saturating_sub(HEADER_BYTES) / 2;
        if link.height == 0 || !link.matches_header(bytes) || nodes == 0 {
            return Err(link.damage("is malformed"));
        }
        Ok(Page { bytes, link, nodes })
    }

    pub(super) fn link(&self) -> Link {
        self.link
    }

    pub(super) fn is_leaf(&self) -> bool {
        self.link.height == 1
    }

    pub(super) fn nodes(&self) -> usize {
        self.nodes
    }

    /// Returns the number of bytes that the page's nodes and their slots take.
    pub(super) fn used_bytes(&self) -> usize {
        let nodes_at = usize::from(u16_at(self.bytes, 14));
        2 * self.nodes + self.bytes.len().saturating_sub(nodes_at)
    }

    /// Returns the number of bytes that are available for further nodes and their slots.
    pub(super) fn free_bytes(&self) -> usize {
        (self.bytes.len() - HEADER_BYTES).saturating_sub(self.used_bytes())
    }

    /// Returns the number of bytes that the row at index `node` takes in this leaf, including its
    /// header and slot.
    pub(super) fn row_bytes(&self, node: usize) -> usize {
        let value_bytes = match self.value(node) {
            Ok(StoredValue::Inline(value)) => value.len(),
            Ok(StoredValue::Overflow { .. }) | Err(_) => size_of::<u64>(),
        };
        (ROW_HEADER_BYTES + self.key(node).len() + value_bytes).next_multiple_of(2)
    }

    pub(super) fn key(&self, node: usize) -> &'m [u8] {
        let node = self.node(node);
        let end = NODE_HEADER_BYTES + usize::from(u16_at(node, 6));
        node.get(NODE_HEADER_BYTES..end).unwrap_or_default()
    }

    /// Returns the index of the first node whose key does not satisfy `is_before`, by binary
    /// search. In a branch the result is at least 1, because the first node has no key.
    pub(super) fn partition_point(&self, is_before: impl Fn(&[u8]) -> bool) -> usize {
        let mut low = usize::from(!self.is_leaf());
        let mut high = self.nodes;
        while low < high {
            let middle = low.midpoint(high);
            if is_before(self.key(middle)) {
                low = middle + 1;
            } else {
                high = middle;
            }
        }
        low
    }

    /// Returns the index of the node in this branch page whose subtree covers `key`.
    pub(super) fn node_of(&self, key: &[u8]) -> usize {
        self.partition_point(|other| other <= key) - 1
    }

    /// Returns a link to the child page at index `node` of this branch page.
    pub(super) fn child(&self, node: usize) -> Link {
        Link {
            page: u64_at(self.node(node), 0) & ((1 << 48) - 1),
            height: self.link.height - 1,
            ..self.link
        }
    }

    /// Returns the value at index `node` of this leaf page, or a reference to its overflow pages if
    /// the value is large.
    pub(super) fn value(&self, node: usize) -> Result<StoredValue<'m>, Damage> {
        let node = self.node(node);
        let bytes = u32::from_le_bytes(array_at(node, 0)) as usize;
        let rest = node.get(NODE_HEADER_BYTES + usize::from(u16_at(node, 6))..);

        let flags = u16_at(node, 4);
        let inline_flags = if self.link.tree == TreeId::Main {
            IS_TREE
        } else {
            0
        };
        let value = rest.and_then(|rest| match flags {
            HAS_OVERFLOW => {
                let first = Link {
                    page: u64::from_le_bytes(*rest.first_chunk()?),
                    height: 0,
                    ..self.link
                };
                Some(StoredValue::Overflow { first, bytes })
            }
            _ if flags == inline_flags => rest.get(..bytes).map(StoredValue::Inline),
            _ => None,
        });
        value.ok_or_else(|| self.link.damage("has a malformed row"))
    }

    /// Checks that each node lies within the page, and that the keys ascend within `bounds`.
    pub(super) fn check_structure(&self, bounds: KeyBounds<'_>) -> Result<(), Damage> {
        let slots_end = HEADER_BYTES + 2 * self.nodes;
        let nodes_at = usize::from(u16_at(self.bytes, 14));
        let is_within_page = |node| {
            let at = usize::from(u16_at(self.bytes, HEADER_BYTES + 2 * node));
            let key_bytes = usize::from(u16_at(self.node(node), 6));
            at >= nodes_at && at + NODE_HEADER_BYTES + key_bytes <= self.bytes.len()
        };
        if slots_end > nodes_at || !(0..self.nodes).all(is_within_page) {
            return Err(self.link.damage("is malformed"));
        }

        // The keys of the free list are little-endian numbers, so their bytes have no order.
        if self.link.tree == TreeId::FreeList {
            return Ok(());
        }
        let first = usize::from(!self.is_leaf());
        let ascends = (first..self.nodes)
            .map(|node| self.key(node))
            .is_sorted_by(|earlier, later| earlier < later);
        let ends = [first, self.nodes - 1];
        let is_within_bounds =
            first == self.nodes || ends.iter().all(|node| bounds.contains(self.key(*node)));
        if !ascends || !is_within_bounds {
            return Err(self.link.damage("has keys out of order"));
        }
        Ok(())
    }

    /// Returns the key bounds of the child at index `node` of this branch page. `bounds` are the
    /// key bounds of the branch itself.
    pub(super) fn child_bounds(&self, node: usize, bounds: KeyBounds<'m>) -> KeyBounds<'m> {
        let low = if node == 0 {
            bounds.low
        } else {
            self.key(node)
        };
        let high = if node + 1 == self.nodes {
            bounds.high
        } else {
            Some(self.key(node + 1))
        };
        KeyBounds { low, high }
    }

    fn node(&self, node: usize) -> &'m [u8] {
        let at = usize::from(u16_at(self.bytes, HEADER_BYTES + 2 * node));
        self.bytes.get(at..).unwrap_or_default()
    }
}

/// The keys that a subtree may contain: from `low`, inclusive, to `high`, exclusive. The default is
/// all keys.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub(super) struct KeyBounds<'m> {
    pub(super) low: &'m [u8],
    pub(super) high: Option<&'m [u8]>,
}

impl KeyBounds<'_> {
    pub(super) fn contains(&self, key: &[u8]) -> bool {
        self.low <= key && self.high.is_none_or(|high| key < high)
    }
}

/// Returns the free page numbers that are listed in one row value of LMDB's free list.
pub(super) fn free_pages(value: &[u8]) -> impl Iterator<Item = u64> {
    let count = usize::try_from(u64_at(value, 0)).unwrap_or(usize::MAX);
    let numbers = value.as_chunks().0.iter().skip(1).take(count);
    numbers.map(|bytes| u64::from_le_bytes(*bytes))
}

/// Returns the `N` bytes at offset `at`, or all zeros if `bytes` is too short.
fn array_at<const N: usize>(bytes: &[u8], at: usize) -> [u8; N] {
    match bytes.get(at..).and_then(<[u8]>::first_chunk) {
        Some(array) => *array,
        None => [0; N],
    }
}

fn u16_at(bytes: &[u8], at: usize) -> u16 {
    u16::from_le_bytes(array_at(bytes, at))
}

fn u64_at(bytes: &[u8], at: usize) -> u64 {
    u64::from_le_bytes(array_at(bytes, at))
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    proptest! {
        #[test]
        fn no_content_makes_a_page_panic(
            nodes in 1..400_u16, height in 1..3_u8, rest in prop::collection::vec(0..=1_u8, 498), key: Vec<u8>,
        ) {
            let link = Link { page: 7, tree: TreeId::Rows(Keyspace::Items), height };
            let flags = if height == 1 { LEAF } else { BRANCH };
            let slots_end = HEADER_BYTES as u16 + 2 * nodes;
            let bytes = [&7_u64.to_le_bytes()[..], &[0, 0], &flags.to_le_bytes(), &slots_end.to_le_bytes(), &rest].concat();
            let other = Link { page: 8, ..link };
            prop_assert!(Page::parse(&bytes, other).is_err());

            let page = Page::parse(&bytes, link).unwrap();
            prop_assert!(page.partition_point(|other| other < &key[..]) <= page.nodes());
            let _ = (page.check_structure(KeyBounds::default()), page.used_bytes());
            for node in 0..page.nodes() {
                let _ = (page.key(node), page.child(node), page.value(node), page.row_bytes(node));
            }
        }
    }

    #[test]
    fn a_meta_page_is_decoded_as_it_was_encoded() {
        let meta = Meta::empty(16 << 10).with_transaction(7);
        let decoded = Meta::decode_page(&meta.encode_page(1)).unwrap();
        assert_eq!(decoded, meta);
        assert_eq!((decoded.page_bytes(), decoded.pages()), (16 << 10, 2));
        assert_eq!(decoded.transaction(), 7);
        assert_eq!(decoded.main_tree(), TreeRecord::default());
        assert_eq!(Meta::decode_page(&[0; Meta::PAGE_PREFIX_BYTES]), None);
    }
}
