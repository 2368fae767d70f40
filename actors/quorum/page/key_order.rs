//! Checks that the keys of a replica's page are in order.
//!
//! The merge treats a key that is missing from a page as a deleted item, and read repair then
//! deletes the item on the other replicas. One misplaced key would make the merge overlook the keys
//! after it. So a page that fails these checks is never used, and its replica counts as failed.

use super::Selection;
use super::merge::order;
use troupe_base::ids::NodeId;
use troupe_store::range::KeyRange;

impl Selection {
    /// Returns whether `keys` can be a page of this selection: each key is selected, the keys are
    /// strictly in the selection's order, and none comes after `upto`, the last key that the
    /// replica scanned. `upto` must be selected too.
    pub fn has_page<'k>(
        &self,
        keys: impl IntoIterator<Item = &'k str>,
        upto: Option<&str>,
    ) -> bool {
        match self {
            Selection::Range(range) => is_page_of_range(range, keys, upto),
            Selection::Keys(selected) => {
                // The keys that a descending read fetches are listed in descending order, so this
                // compares positions in the list and not the keys themselves.
                let scanned = match upto {
                    Some(upto) => match selected.iter().position(|key| key.as_str() == upto) {
                        Some(last) => &selected[..=last],
                        None => return false,
                    },
                    None => selected,
                };
                let mut rest = scanned.iter();
                keys.into_iter()
                    .all(|key| rest.any(|selected| selected.as_str() == key))
            }
        }
    }
}

/// Like [`Selection::has_page`], for a range of sort keys or partition keys.
pub fn is_page_of_range<'k>(
    range: &KeyRange,
    keys: impl IntoIterator<Item = &'k str>,
    upto: Option<&str>,
) -> bool {
    let mut last = None;
    for key in keys {
        let is_next = last.is_none_or(|last| order(last, key, range.descending).is_lt());
        if !is_next || !range.contains(key) {
            return false;
        }
        last = Some(key);
    }

    upto.is_none_or(|upto| {
        range.contains(upto) && last.is_none_or(|last| order(last, upto, range.descending).is_le())
    })
}

/// Returns `is_in_order`, and logs an error that names `node` if its page is not in order.
pub fn accept_if_in_order(node: NodeId, is_in_order: bool) -> bool {
    if !is_in_order {
        log::error!(
            "node {node} returned keys that are out of order or were not requested: reading from \
             other replicas instead"
        );
    }
    is_in_order
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::ops::Bound;
    use troupe_base::ids::SortKey;

    /// The keys `b` to `e`, as a range and as a list.
    fn selections(descending: bool) -> [Selection; 2] {
        let range = KeyRange {
            low: Bound::Excluded(b"a".to_vec()),
            high: Bound::Included(b"e".to_vec()),
            descending,
        };
        let mut keys = ["b", "c", "d", "e"].map(|key| SortKey::new(key).unwrap());
        if descending {
            keys.reverse();
        }
        [Selection::Range(range), Selection::Keys(keys.to_vec())]
    }

    #[test]
    fn a_page_is_strictly_sorted_and_lies_within_what_was_requested_and_scanned() {
        // The keys, the last scanned key, and whether they are an ascending and a descending page.
        let cases: [(&[&str], _, _); 13] = [
            (&[], None, [true, true]),
            (&[], Some("c"), [true, true]),
            (&["b", "d", "e"], None, [true, false]),
            (&["e", "d", "b"], None, [false, true]),
            (&["b", "d", "c"], None, [false, false]),
            (&["c", "c"], None, [false, false]),
            (&["a", "b"], None, [false, false]),
            (&["f"], None, [false, false]),
            (&["c"], Some("c"), [true, true]),
            (&["c"], Some("d"), [true, false]),
            (&["c"], Some("b"), [false, true]),
            (&[], Some("a"), [false, false]),
            (&["c"], Some("f"), [false, false]),
        ];
        for (keys, upto, expected) in cases {
            for (descending, is_page) in [false, true].into_iter().zip(expected) {
                for selection in selections(descending) {
                    assert_eq!(
                        selection.has_page(keys.iter().copied(), upto),
                        is_page,
                        "{keys:?} up to {upto:?} of {selection:?}"
                    );
                }
            }
        }
    }
}
