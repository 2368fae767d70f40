//! A group of items that `import` compares with the server's in one request.

use std::collections::BTreeSet;

use bytes::Bytes;
use k2v_client::Value;

use crate::output::Line;

/// How many items are compared at a time.
const ITEMS_MAX: usize = 500;

/// How many bytes of values are compared at a time.
const BYTES_MAX: usize = 4 * 1024 * 1024;

/// An item with its line number.
pub(super) struct Numbered {
    pub(super) number: u64,
    pub(super) line: Line,
}

/// Items with distinct keys.
#[derive(Default)]
pub(super) struct Group {
    items: Vec<Numbered>,
    keys: BTreeSet<(String, String)>,
    bytes: usize,
}

impl Group {
    pub(super) fn push(&mut self, item: Numbered) {
        self.bytes += item.line.v.iter().filter_map(Value::data).map(Bytes::len).sum::<usize>();
        self.keys.insert((item.line.pk.clone(), item.line.sk.clone()));
        self.items.push(item);
    }

    /// Whether there is an item of the same key.
    pub(super) fn holds(&self, line: &Line) -> bool {
        self.keys.contains(&(line.pk.clone(), line.sk.clone()))
    }

    pub(super) fn is_full(&self) -> bool {
        self.items.len() >= ITEMS_MAX || self.bytes >= BYTES_MAX
    }

    pub(super) fn into_items(self) -> Vec<Numbered> {
        self.items
    }
}
