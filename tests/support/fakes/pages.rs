//! Damages the bytes of a store's `data.mdb`, as a failing disk would.
//!
//! This module has its own parser of LMDB's format, so that a bug in the store's parser cannot hide
//! from the tests.

use crate::random::Random;
use std::collections::{BTreeMap, BTreeSet};
use std::fs::{self, File};
use std::ops::Range;
use std::os::unix::fs::FileExt;
use std::path::Path;

/// The name of the tree that maps the name of each keyspace to its root.
pub const MAIN_TREE: &str = "main tree";
/// The name of the tree of free pages.
pub const FREE_LIST: &str = "free list";

const HEADER_BYTES: usize = 16;
const SECTOR_BYTES: usize = 512;

/// What a disk does to a file.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub enum Fault {
    /// Flips a bit in a key of a leaf.
    KeyBit,
    /// Flips a bit in a value in a leaf.
    ValueBit,
    /// Flips a bit in the header of a row, which has its lengths.
    NodeHeaderBit,
    /// Flips a bit in the header of a page, or in the offsets of its rows.
    PageHeaderBit,
    /// Flips a bit in a key or a page number of a branch.
    BranchBit,
    /// Flips a bit in a page of a large value.
    OverflowBit,
    ZeroedSector,
    ZeroedPage,
    /// Overwrites up to 16 adjacent pages with random bytes, whichever trees they belong to.
    GarbledExtent,
    /// Leaves a page with an outdated version of a page of the file, under its own number.
    LostWrite,
    /// Overwrites a page with another live page.
    MisdirectedWrite,
    /// Flips a bit in the newest meta page.
    MetaBit,
    /// Flips a bit in the number of the main tree's root, in the newest meta page.
    RootNumberBit,
    /// Cuts off the file before a live page. Under a running process this raises SIGBUS.
    Truncation,
}

/// The damage that was done.
#[derive(Clone, Debug, Default)]
pub struct Injected {
    pub description: String,
    /// The trees of which a page has changed.
    pub trees: BTreeSet<String>,
    /// The trees of which a branch has changed.
    pub trees_with_branches: BTreeSet<String>,
    /// By tree, the keys of the rows whose leaf or overflow pages have changed.
    pub rows: BTreeMap<String, BTreeSet<Vec<u8>>>,
}

/// The content of a `data.mdb`, as of its newest meta page.
pub struct DataFile {
    bytes: Vec<u8>,
    page_bytes: usize,
    /// The offset of the newest meta page.
    meta_at: usize,
    pages: Vec<LivePage>,
}

/// A page that a tree uses.
#[derive(Clone, Debug)]
pub struct LivePage {
    pub tree: String,
    pub number: usize,
    pub kind: PageKind,
    /// The keys of a leaf or a branch, or the key of the row that an overflow page belongs to.
    pub keys: Vec<Vec<u8>>,
    nodes: Vec<Node>,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum PageKind {
    Branch,
    Leaf,
    Overflow,
}

/// The offsets of a node's parts in the file.
#[derive(Clone, Debug)]
struct Node {
    header: Range<usize>,
    key: Range<usize>,
    value: Range<usize>,
}

impl Fault {
    pub const ALL: [Fault; 14] = [
        Fault::KeyBit,
        Fault::ValueBit,
        Fault::NodeHeaderBit,
        Fault::PageHeaderBit,
        Fault::BranchBit,
        Fault::OverflowBit,
        Fault::ZeroedSector,
        Fault::ZeroedPage,
        Fault::GarbledExtent,
        Fault::LostWrite,
        Fault::MisdirectedWrite,
        Fault::MetaBit,
        Fault::RootNumberBit,
        Fault::Truncation,
    ];

    fn applies_to(self, kind: PageKind) -> bool {
        match self {
            Fault::KeyBit | Fault::ValueBit | Fault::NodeHeaderBit => kind == PageKind::Leaf,
            Fault::PageHeaderBit => kind != PageKind::Overflow,
            Fault::BranchBit => kind == PageKind::Branch,
            Fault::OverflowBit => kind == PageKind::Overflow,
            _ => true,
        }
    }
}

/// Applies `fault` to a live page of the file at `path`. No commit may be in progress.
///
/// The page belongs to `tree` if that has a suitable page, and otherwise to a tree that is drawn at
/// random. If no page suits the fault, a page is zeroed instead.
pub fn damage(path: &Path, fault: Fault, tree: Option<&str>, random: &mut Random) -> Injected {
    let file = DataFile::read(path);
    let suitable = |fault: Fault| {
        let pages = file.pages.iter();
        pages.filter(move |page| fault.applies_to(page.kind))
    };
    let fault = match suitable(fault).next() {
        Some(_) => fault,
        None => Fault::ZeroedPage,
    };

    let trees: BTreeSet<&str> = suitable(fault).map(|page| &page.tree[..]).collect();
    let drawn = *random.pick(&Vec::from_iter(trees.iter().copied()));
    let tree = tree.filter(|tree| trees.contains(tree)).unwrap_or(drawn);
    let pages: Vec<&LivePage> = suitable(fault).filter(|page| page.tree == tree).collect();
    let page = pages[random.below(pages.len())];
    file.damage_page(path, fault, page, random)
}

impl DataFile {
    /// # Panics
    /// If the file is damaged.
    pub fn read(path: &Path) -> DataFile {
        let mut file = DataFile {
            bytes: fs::read(path).unwrap(),
            page_bytes: 0,
            meta_at: 0,
            pages: Vec::new(),
        };
        file.page_bytes = file.number(40, 4);
        if file.number(file.page_bytes + 144, 8) > file.number(144, 8) {
            file.meta_at = file.page_bytes;
        }
        file.walk(FREE_LIST, file.number(file.meta_at + 80, 8));
        file.walk(MAIN_TREE, file.number(file.meta_at + 128, 8));
        file
    }

    /// The live pages. Those of one tree are in the order of their keys.
    pub fn pages(&self) -> &[LivePage] {
        &self.pages
    }

    /// Applies `fault` to `page`, in the file at `path` from which this content was read.
    pub fn damage_page(
        &self,
        path: &Path,
        fault: Fault,
        page: &LivePage,
        random: &mut Random,
    ) -> Injected {
        let file = File::options().write(true).open(path).unwrap();
        let mut damaged = self.bytes.clone();
        if fault == Fault::Truncation {
            damaged.truncate(self.span(page.number).start);
            file.set_len(damaged.len() as u64).unwrap();
        } else {
            let (at, content) = self.faulty_bytes(fault, page, random);
            damaged[at..at + content.len()].copy_from_slice(&content);
            file.write_all_at(&content, at as u64).unwrap();
        }

        let mut injected = Injected {
            description: format!("{fault:?} in page {} of {}", page.number, page.tree),
            ..Injected::default()
        };
        for page in &self.pages {
            let span = self.span(page.number);
            if damaged.get(span.clone()) == Some(&self.bytes[span]) {
                continue;
            }
            injected.trees.insert(page.tree.clone());
            if page.kind == PageKind::Branch {
                injected.trees_with_branches.insert(page.tree.clone());
            } else {
                let rows = injected.rows.entry(page.tree.clone()).or_default();
                rows.extend(page.keys.iter().cloned());
            }
        }
        injected
    }

    /// Returns an offset in the file, and the bytes that `fault` puts there.
    fn faulty_bytes(&self, fault: Fault, page: &LivePage, random: &mut Random) -> (usize, Vec<u8>) {
        let span = self.span(page.number);
        let node = (!page.nodes.is_empty()).then(|| random.pick(&page.nodes).clone());
        let node = || node.clone().unwrap();
        let flipped = match fault {
            Fault::KeyBit => node().key,
            Fault::ValueBit => node().value,
            Fault::NodeHeaderBit => node().header,
            Fault::BranchBit => node().header.start..node().key.end,
            Fault::PageHeaderBit => span.start..span.start + HEADER_BYTES + 2 * page.nodes.len(),
            Fault::OverflowBit => span,
            Fault::MetaBit => self.meta_at + 40..self.meta_at + 152,
            Fault::RootNumberBit => self.meta_at + 128..self.meta_at + 129,
            _ => return self.replaced_bytes(fault, page, random),
        };
        // An empty value has no byte of its own, so the byte before it is taken.
        let at = flipped.end - 1 - random.below(flipped.len().max(1));
        (at, vec![self.bytes[at] ^ 1 << random.below(8)])
    }

    fn replaced_bytes(
        &self,
        fault: Fault,
        page: &LivePage,
        random: &mut Random,
    ) -> (usize, Vec<u8>) {
        let span = self.span(page.number);
        let content = match fault {
            Fault::ZeroedSector => {
                let sectors = span.step_by(SECTOR_BYTES);
                let is_used = |at: &usize| self.bytes[*at..*at + SECTOR_BYTES] != [0; SECTOR_BYTES];
                let used: Vec<usize> = sectors.filter(is_used).collect();
                let at = used.get(random.below(used.len().max(1))).copied();
                return (
                    at.unwrap_or(page.number * self.page_bytes),
                    vec![0; SECTOR_BYTES],
                );
            }
            Fault::GarbledExtent => {
                let bytes = (1 + random.below(16)) * self.page_bytes;
                let bytes = bytes.min(self.bytes.len() - span.start);
                (0..bytes).map(|_| random.next() as u8).collect()
            }
            Fault::LostWrite => self.outdated_version(page, random),
            Fault::MisdirectedWrite => {
                let others: Vec<_> = self
                    .pages
                    .iter()
                    .filter(|it| it.number != page.number)
                    .collect();
                self.bytes[self.span(random.pick(&others).number)].to_vec()
            }
            _ => vec![0; self.page_bytes],
        };
        (span.start, content)
    }

    /// Returns a free page under the number of `page`, preferably an earlier version of that page.
    fn outdated_version(&self, page: &LivePage, random: &mut Random) -> Vec<u8> {
        let live: BTreeSet<usize> = self.pages.iter().map(|page| page.number).collect();
        let free = (2..self.bytes.len() / self.page_bytes).filter(|number| !live.contains(number));
        let written: Vec<usize> = free
            .filter(|number| self.number(self.span(*number).start, 8) == *number)
            .collect();

        let last_key = page.keys.last().unwrap();
        let has_last_key = |number: &&usize| {
            let bytes = &self.bytes[self.span(**number)];
            bytes
                .windows(last_key.len().max(1))
                .any(|window| window == last_key)
        };
        let earlier = written.iter().take(64).find(has_last_key);
        let Some(source) = earlier.or_else(|| written.get(random.below(written.len().max(1))))
        else {
            return vec![0; self.page_bytes];
        };

        let mut bytes = self.bytes[self.span(*source)].to_vec();
        bytes[..8].copy_from_slice(&(page.number as u64).to_le_bytes());
        bytes
    }

    fn walk(&mut self, tree: &str, number: usize) {
        if number as u64 == u64::MAX {
            return;
        }
        let at = self.span(number).start;
        assert_eq!(self.number(at, 8), number, "a page has its own number");
        let is_leaf = self.number(at + 10, 2) == 2;
        let slots = (at + HEADER_BYTES..at + self.number(at + 12, 2)).step_by(2);
        let nodes: Vec<Node> = slots
            .map(|slot| self.node(at + self.number(slot, 2)))
            .collect();
        let keys = nodes
            .iter()
            .map(|node| self.bytes[node.key.clone()].to_vec());
        self.pages.push(LivePage {
            tree: tree.to_owned(),
            number,
            kind: if is_leaf {
                PageKind::Leaf
            } else {
                PageKind::Branch
            },
            keys: keys.collect(),
            nodes: nodes.clone(),
        });

        for node in nodes {
            let key = self.bytes[node.key.clone()].to_vec();
            match self.number(node.header.start + 4, 2) {
                _ if !is_leaf => self.walk(tree, self.number(node.header.start, 6)),
                1 => self.add_overflow_pages(tree, &key, &node),
                2 => self.walk(
                    &String::from_utf8(key).unwrap(),
                    self.number(node.value.start + 40, 8),
                ),
                _ => {}
            }
        }
    }

    fn add_overflow_pages(&mut self, tree: &str, key: &[u8], node: &Node) {
        let first = self.number(node.value.start, 8);
        let count = (HEADER_BYTES + self.number(node.header.start, 4)).div_ceil(self.page_bytes);
        self.pages
            .extend((first..first + count).map(|number| LivePage {
                tree: tree.to_owned(),
                number,
                kind: PageKind::Overflow,
                keys: vec![key.to_vec()],
                nodes: Vec::new(),
            }));
    }

    /// The value is meaningless for a node of a branch.
    fn node(&self, at: usize) -> Node {
        let key = at + 8..at + 8 + self.number(at + 6, 2);
        let has_overflow = self.number(at + 4, 2) == 1;
        let value_bytes = if has_overflow { 8 } else { self.number(at, 4) };
        Node {
            header: at..at + 8,
            value: key.end..key.end + value_bytes,
            key,
        }
    }

    fn span(&self, page: usize) -> Range<usize> {
        page * self.page_bytes..(page + 1) * self.page_bytes
    }

    /// Reads a little-endian number.
    fn number(&self, at: usize, bytes: usize) -> usize {
        let bytes = self.bytes[at..at + bytes].iter().rev();
        bytes.fold(0, |number, byte| number << 8 | usize::from(*byte))
    }
}
