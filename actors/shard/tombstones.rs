//! The rules for collecting tombstones at one replica, and for expiring the seen markers that
//! depend on them.
//!
//! A tombstone prevents a deleted value from reappearing when another replica sends that value.
//! Once this replica's shard clock covers the item's whole context, the clock has the same effect.
//! Each replica therefore collects tombstones independently, without coordinating with other
//! replicas.
//!
//! Tombstones are still kept for a while for range polls, which cannot report a deletion whose
//! tombstone is gone. Collection therefore takes two steps. First the shard records the *collection
//! horizon*, the sequence number up to which tombstones may be removed. From then on, a poll with
//! an older marker must start over. The rows are removed only in the next pass, by which time
//! earlier reads have finished.

use super::changes::Changes;
use troupe_base::clock::WallMs;
use troupe_causality::{Context, Item, SeenMarker};
use troupe_store::SequenceNumber;

/// Returns whether an item's row may be garbage collected. The row must contain only tombstones,
/// its last change (`changed`) must be at or before the collection horizon `upto`, and this
/// replica's shard `clock` must cover its whole context.
///
/// The age is not taken from the time of a dot, because another replica's wall clock may be wrong.
pub fn may_collect(
    item: &Item<'_>,
    changed: SequenceNumber,
    upto: SequenceNumber,
    clock: &Context,
) -> bool {
    changed <= upto && item.is_tombstone() && item.is_known_to(clock)
}

/// A shard's collection horizon: the sequence number up to which tombstones may be removed.
#[derive(Clone, Debug)]
pub(super) struct CollectionHorizon {
    /// The sequence number up to which tombstones may already have been removed.
    upto: SequenceNumber,
    /// The minimum time in milliseconds for which tombstones are kept.
    delay_ms: u64,
    is_dirty: bool,
}

impl CollectionHorizon {
    pub(super) fn new(upto: SequenceNumber, delay_ms: u64) -> CollectionHorizon {
        CollectionHorizon {
            upto,
            delay_ms,
            is_dirty: false,
        }
    }

    pub(super) fn upto(&self) -> SequenceNumber {
        self.upto
    }

    /// Raises the horizon to `upto` if that is higher, which allows tombstones up to that sequence
    /// number to be removed.
    pub(super) fn raise(&mut self, upto: SequenceNumber) {
        self.is_dirty |= upto > self.upto;
        self.upto = self.upto.max(upto);
    }

    /// Returns whether `marker` has expired, because its client may have missed a deletion whose
    /// tombstone has been collected. `changes` is what this replica has computed for the marker.
    ///
    /// If the marker contains a sequence number of this replica, it normally expires when that
    /// number is below the horizon. Otherwise other replicas issued the marker, and it is trusted
    /// for half the tombstone delay, after which they may have collected tombstones. Only half the
    /// delay is used because the nodes' wall clocks differ. A marker dated that far in the future
    /// is not trusted either.
    ///
    /// A marker issued by several replicas is also trusted for half the delay, even if this
    /// replica's number in it is below the horizon. A replica that was unavailable may only now
    /// learn of deletions that the other replicas reported long ago.
    pub(super) fn expires(&self, now: WallMs, marker: &SeenMarker, changes: &Changes) -> bool {
        let newest = |marker: &SeenMarker| marker.sequence_numbers().map(|pair| pair.1).max();
        let is_old = |time: u64| time.abs_diff(now.0) > self.delay_ms / 2;
        let issued = marker.issued().map(|time| time.0);
        let has_several_issuers = marker.sequence_numbers().count() > 1;
        if has_several_issuers && issued.is_some_and(|time| !is_old(time)) {
            return false;
        }

        match (changes.unseen, issued.or_else(|| newest(marker))) {
            // Cap the horizon at what is committed: an uncommitted change may never be stored, so
            // no marker could cover it.
            (Some(unseen), _) => newest(&changes.marker)
                .is_some_and(|reach| unseen.is_unseen(self.upto.min(SequenceNumber(reach)))),
            (None, None) => false,
            // The shard was empty when the marker was issued. The poll may have returned slightly
            // newer items, whose age is unknown. Therefore treat any tombstone collected here as
            // newer than the marker.
            (None, Some(0)) => self.upto > SequenceNumber(0),
            (None, Some(time)) => is_old(time),
        }
    }

    pub(super) fn is_dirty(&self) -> bool {
        self.is_dirty
    }

    pub(super) fn for_row(&mut self) -> SequenceNumber {
        self.is_dirty = false;
        self.upto
    }

    pub(super) fn mark_dirty(&mut self) {
        self.is_dirty = true;
    }
}

#[cfg(test)]
mod tests {
    use super::super::changes::{Since, Unseen};
    use super::*;
    use troupe_base::ids::WriterId;
    use troupe_causality::{Dot, Value};

    fn clock(pairs: &[(u64, u64)]) -> Context {
        Context::from_ascending(
            pairs
                .iter()
                .map(|(writer, time)| (WriterId(*writer), *time))
                .collect(),
        )
        .unwrap()
    }

    fn item(value: Value<'static>) -> Item<'static> {
        let mut item = Item::empty();
        item.write(
            Dot {
                writer: WriterId(1),
                time: 5,
            },
            &clock(&[(2, 7)]),
            value,
        );
        item
    }

    #[test]
    fn a_tombstone_is_collected_once_the_clock_covers_it_and_what_it_discarded() {
        let tombstone = item(Value::Tombstone);
        let upto = SequenceNumber(900);
        let is_collected = |changed, pairs: &[(u64, u64)]| {
            may_collect(&tombstone, SequenceNumber(changed), upto, &clock(pairs))
        };
        assert!(is_collected(900, &[(1, 5), (2, 7)]));
        assert!(!is_collected(901, &[(1, 5), (2, 7)]), "too young");
        assert!(
            !is_collected(0, &[(1, 4), (2, 7)]),
            "its dot is not covered"
        );
        assert!(!is_collected(0, &[(1, 5), (2, 6)]), "nor what it discarded");
    }

    #[test]
    fn a_live_value_is_never_collected() {
        let value = item(Value::Bytes(b"v".as_slice().into()));
        assert!(!may_collect(
            &value,
            SequenceNumber(0),
            SequenceNumber(900),
            &clock(&[(1, 5), (2, 7)])
        ));
    }

    fn changes(after: Option<u64>, reach: u64) -> Changes {
        let marker = SeenMarker {
            seen: vec![(WriterId(1), reach)],
        };
        Changes {
            marker,
            since: Since::Unseen,
            unseen: after.map(|after| Unseen::after(SequenceNumber(after))),
        }
    }

    #[test]
    fn a_marker_that_covers_the_collected_tombstones_stays_valid() {
        let marker = SeenMarker {
            seen: vec![(WriterId(1), 30)],
        };
        let expires = |after, reach| {
            CollectionHorizon::new(SequenceNumber(40), 100).expires(
                WallMs(0),
                &marker,
                &changes(Some(after), reach),
            )
        };
        assert!(expires(30, 50));
        assert!(!expires(40, 50));
        assert!(!expires(30, 30), "what would be missing was never stored");
    }

    #[test]
    fn a_marker_is_as_old_as_its_issue_and_not_as_the_last_commit() {
        let horizon = CollectionHorizon::new(SequenceNumber(40), 100);
        let expires = |now, seen: &[(WriterId, u64)], after| {
            let marker = SeenMarker {
                seen: seen.to_vec(),
            }
            .issued_at(WallMs(1000));
            horizon.expires(WallMs(now), &marker, &changes(after, 90))
        };
        let mine = (WriterId(1), 30);
        let theirs = (WriterId(9), 20);
        assert!(!expires(1050, &[theirs], None));
        assert!(expires(1051, &[theirs], None));
        assert!(
            !expires(1050, &[mine, theirs], Some(30)),
            "this replica was away"
        );
        assert!(expires(1051, &[mine, theirs], Some(30)));
        assert!(
            expires(1000, &[mine], Some(30)),
            "no other replica has reported the deletions"
        );
    }

    #[test]
    fn a_marker_of_other_replicas_is_trusted_for_half_the_delay() {
        let horizon = CollectionHorizon::new(SequenceNumber(0), 100);
        let expires =
            |now, marker: &SeenMarker| horizon.expires(WallMs(now), marker, &changes(None, 90));
        let marker = SeenMarker {
            seen: vec![(WriterId(8), 20), (WriterId(9), 50)],
        };
        assert!(!expires(100, &marker));
        assert!(expires(101, &marker));
        assert!(!expires(0, &marker));
        let later = SeenMarker {
            seen: vec![(WriterId(9), 51)],
        };
        assert!(expires(0, &later), "a clock was set back by more than that");
        assert!(!expires(101, &SeenMarker::default()), "it has seen nothing");
        let of_nothing = SeenMarker {
            seen: vec![(WriterId(9), 0)],
        };
        assert!(
            !expires(101, &of_nothing),
            "nothing was stored when it was issued"
        );
        let has_collected = CollectionHorizon::new(SequenceNumber(1), 100);
        assert!(
            has_collected.expires(WallMs(0), &of_nothing, &changes(None, 90)),
            "something was stored and collected since"
        );
    }
}
