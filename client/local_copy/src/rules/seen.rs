//! What the application has read from a local copy or written to it, so that its edits replace nothing else.
//!
//! The memory is bounded. The values of recent reads are kept, and of older reads only the revision at which a range of
//! keys was read. Forgetting errs on the safe side: it can make an edit keep a value that the application has seen, but
//! never replace a value that the application has not seen.

use std::collections::BTreeMap;
use std::ops::Bound;

use hashlink::LinkedHashMap;

use super::key_range::KeyRange;
use super::record::{Read, Revision};
use super::value::size_of;
use crate::limits;

/// The revision of keys that were never read. No change is newer, so an edit replaces all values.
const UNREAD: Revision = Revision(u64::MAX);

/// The application's last read of each item. Writing a value counts as reading it.
#[derive(Default)]
pub(crate) struct Seen {
    recent: LinkedHashMap<Place, Recent>,
    recent_bytes: usize,
    spans: Spans,
    /// The highest revision of a read whose values were dropped, or whose span was joined with another.
    forgotten_upto: Option<Revision>,
}

/// A read whose values are remembered.
struct Recent {
    read: Read,
    /// Whether the spans have this read already, because it was part of a listing.
    is_listed: bool,
}

/// A partition key and a sort key in one string of bytes. The places of one partition are adjacent and in order.
type Place = Vec<u8>;

fn place(partition_key: &str, sort_key: impl AsRef<[u8]>) -> Place {
    [partition_key.as_bytes(), &[0xff], sort_key.as_ref()].concat()
}

impl Seen {
    /// Returns the application's last read of an item, or `None` if it has never read the item.
    pub(crate) fn last_read(&self, partition_key: &str, sort_key: &str) -> Option<Read> {
        let place = place(partition_key, sort_key);
        let read = self.recent.get(&place).map(|recent| &recent.read);
        let listed_at = self.spans.revision_at(&place);
        if listed_at == UNREAD || read.is_some_and(|read| read.revision >= listed_at) {
            return read.cloned();
        }
        Some(Read {
            // If nothing has been forgotten since the listing, the item was missing from it.
            values: (Some(listed_at) > self.forgotten_upto).then(Vec::new),
            expires: Vec::new(),
            revision: listed_at,
        })
    }

    /// Records a read of an item, unless a later read or edit has finished first.
    pub(crate) fn note_read(&mut self, partition_key: &str, sort_key: &str, read: Read) {
        let is_listed = false;
        self.remember_if_newer(place(partition_key, sort_key), Recent { read, is_listed });
    }

    /// Does the same as [`note_read`](Self::note_read) for an item of a listing that was noted.
    pub(crate) fn note_listed(&mut self, partition_key: &str, sort_key: &str, read: Read) {
        let is_listed = true;
        self.remember_if_newer(place(partition_key, sort_key), Recent { read, is_listed });
    }

    /// Records the values that the application has written to an item. Its next edit is based on them.
    pub(crate) fn note_edit(&mut self, partition_key: &str, sort_key: &str, written: Read) {
        let recent = Recent {
            read: written,
            is_listed: false,
        };
        self.remember(place(partition_key, sort_key), recent);
    }

    /// Records that the range `keys` was listed. Each of its existing items must also be passed to
    /// [`note_listed`](Self::note_listed), unless [`forget_upto`](Self::forget_upto) covers `revision`.
    pub(crate) fn note_listing(
        &mut self,
        partition_key: &str,
        keys: &KeyRange,
        revision: Revision,
    ) {
        let low = place(partition_key, &keys.low);
        self.spans
            .assign(low, place(partition_key, &keys.high), revision);
        self.bound_spans();
    }

    /// Records that the values of a read at `revision` are not remembered.
    pub(crate) fn forget_upto(&mut self, revision: Revision) {
        self.forgotten_upto = self.forgotten_upto.max(Some(revision));
    }

    fn remember_if_newer(&mut self, place: Place, recent: Recent) {
        let known = self.recent.get(&place);
        if known.is_none_or(|known| known.read.revision <= recent.read.revision) {
            self.remember(place, recent);
        }
    }

    fn remember(&mut self, place: Place, recent: Recent) {
        self.recent_bytes += bytes_of(&recent.read);
        if let Some(known) = self.recent.insert(place, recent) {
            self.recent_bytes -= bytes_of(&known.read);
        }

        while (self.recent.len() > limits::SEEN_ITEMS_MAX
            || self.recent_bytes > limits::SEEN_BYTES_MAX)
            && let Some((place, oldest)) = self.recent.pop_front()
        {
            self.recent_bytes -= bytes_of(&oldest.read);
            self.forget_upto(oldest.read.revision);
            if !oldest.is_listed {
                self.spans.add(&place, oldest.read.revision);
            }
        }
        self.bound_spans();
    }

    fn bound_spans(&mut self) {
        if self.spans.0.len() <= limits::SEEN_SPANS_MAX {
            return;
        }

        // A joined span must not look newer than a recent read of a key within it.
        for (place, recent) in &self.recent {
            self.spans.add(place, recent.read.revision);
        }
        self.forgotten_upto = self.forgotten_upto.max(self.spans.newest());
        while self.spans.0.len() > limits::SEEN_SPANS_MAX / 2 {
            self.spans.join_pairs();
        }
    }
}

fn bytes_of(read: &Read) -> usize {
    read.values.as_deref().map_or(0, size_of)
}

/// Divides all places into consecutive ranges. Maps the start of each range to the revision at which it was last read.
struct Spans(BTreeMap<Place, Revision>);

impl Default for Spans {
    fn default() -> Self {
        Self(BTreeMap::from([(Place::new(), UNREAD)]))
    }
}

impl Spans {
    fn revision_at(&self, place: &[u8]) -> Revision {
        let mut earlier = self
            .0
            .range::<[u8], _>((Bound::Unbounded, Bound::Included(place)));
        earlier
            .next_back()
            .map_or(UNREAD, |(_, revision)| *revision)
    }

    fn newest(&self) -> Option<Revision> {
        self.0
            .values()
            .copied()
            .filter(|revision| *revision != UNREAD)
            .max()
    }

    /// Sets the revision of the places from `low` up to, but not including, `high`.
    fn assign(&mut self, low: Place, high: Place, revision: Revision) {
        if low >= high {
            return;
        }
        let beyond = self.revision_at(&high);
        self.0.extract_if(&low..&high, |_, _| true).for_each(drop);
        self.0.insert(low, revision);
        self.0.insert(high, beyond);
    }

    /// Sets the revision of one place, unless its range was read at least as recently.
    fn add(&mut self, place: &[u8], revision: Revision) {
        let known = self.revision_at(place);
        if known == UNREAD || known < revision {
            self.assign(place.to_vec(), [place, &[0]].concat(), revision);
        }
    }

    /// Halves the number of ranges. Each joined range gets the older revision.
    fn join_pairs(&mut self) {
        let mut spans = std::mem::take(&mut self.0).into_iter();
        let next_pair = || {
            let (start, first) = spans.next()?;
            Some((
                start,
                spans.next().map_or(first, |(_, second)| first.min(second)),
            ))
        };
        self.0 = std::iter::from_fn(next_pair).collect();
    }
}

#[cfg(test)]
mod tests {
    use rand::rngs::StdRng;
    use rand::{RngExt, SeedableRng};

    use super::*;
    use crate::rules::value::Value;

    #[test]
    fn forgetting_never_makes_a_read_look_newer_than_it_was() {
        let mut random = StdRng::seed_from_u64(1);
        let mut seen = Seen::default();
        let mut last_reads = BTreeMap::new();
        let keys = 4 * limits::SEEN_SPANS_MAX;

        for change in 1..3 * limits::SEEN_SPANS_MAX as u64 {
            let place = (
                ["p", "p/q"][random.random_range(0..2)],
                random.random_range(0..keys).to_string(),
            );
            let read = Read {
                values: Some(vec![Value(change.to_string().into())]),
                expires: vec![None],
                revision: Revision::at(change),
            };
            seen.note_read(place.0, &place.1, read.clone());
            last_reads.insert(place, read);
        }

        assert!(
            seen.recent.len() <= limits::SEEN_ITEMS_MAX
                && seen.spans.0.len() <= limits::SEEN_SPANS_MAX
        );
        for ((partition_key, sort_key), actual) in last_reads {
            let known = seen.last_read(partition_key, &sort_key).unwrap();
            assert!(
                known == actual || (known.values.is_none() && known.revision <= actual.revision),
                "{known:?}"
            );
        }
    }

    #[test]
    fn a_listing_shows_the_absence_of_items_only_in_its_own_partition() {
        let mut seen = Seen::default();
        seen.note_listing("p", &KeyRange::default(), Revision::at(1));
        assert_eq!(
            seen.last_read("p", "\u{10ffff}").unwrap().values,
            Some(Vec::new())
        );
        assert_eq!(
            [
                seen.last_read("o", "a"),
                seen.last_read("pa", "a"),
                seen.last_read("q", "a")
            ],
            [None, None, None]
        );
    }
}
