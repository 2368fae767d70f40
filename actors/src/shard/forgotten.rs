//! What a shard has forgotten of its deletions, and who has to be told of that.
//!
//! A tombstone keeps an overwritten value dead as long as somebody may still show it. Once this replica's clock covers
//! everything that the item knows, the clock says the same: whoever shows an older state is told that it is dead. So a
//! replica drops a tombstone for itself; nobody has to agree, or to be waited for.
//!
//! Followers of a range are the reason why tombstones stay for a while: a deletion that is forgotten cannot be shown any
//! more. So rows go in two steps. First the shard takes note up to which position they may go; from then on a follower who
//! has seen less is told to begin again. Only the next pass removes them: whoever was reading before is done by then.

use super::changes::Changes;
use crate::causality::{Context, Item, SeenMarker};
use crate::clock::WallMs;
use crate::mutation::{Mutation, is_on};
use crate::store::Position;

/// Whether the row of an item may go: it holds nothing but tombstones, it last changed in a part of this replica's history that
/// may be forgotten, and everything that it knows is covered by the replica's own clock. The time of a dot says nothing: another
/// replica's clock may be wrong.
pub fn may_forget(item: &Item<'_>, changed: Position, upto: Position, clock: &Context) -> bool {
    let is_known = item.is_known_to(clock) || is_on(Mutation::UnknownTombstoneDropped);
    changed <= upto && item.is_tombstone() && is_known
}

/// How far deletions may be forgotten.
#[derive(Clone, Debug)]
pub(super) struct Forgotten {
    /// Of the deletions up to here some may be gone.
    upto: Position,
    /// How long deletions are kept.
    delay_ms: u64,
    has_more_to_store: bool,
}

impl Forgotten {
    pub(super) fn new(upto: Position, delay_ms: u64) -> Forgotten {
        Forgotten { upto, delay_ms, has_more_to_store: false }
    }

    pub(super) fn upto(&self) -> Position {
        self.upto
    }

    /// Deletions up to `upto` may be gone from now on.
    pub(super) fn raise(&mut self, upto: Position) {
        self.has_more_to_store |= upto > self.upto;
        self.upto = self.upto.max(upto);
    }

    /// Whether a follower may have missed a deletion that cannot be shown any more. `changes` is what this replica makes of its
    /// marker. If it can place no pair of it, other replicas saw the follower last: no longer ago than half the delay, or they may
    /// have forgotten something since. (Half, as the nodes' clocks differ. A marker from later than that tells nothing.)
    pub(super) fn hides_from(&self, now: WallMs, marker: &SeenMarker, changes: &Changes) -> bool {
        if is_on(Mutation::CollectedDeletionNotReported) {
            return false;
        }
        let newest = |marker: &SeenMarker| marker.seen.iter().map(|pair| pair.1).max();
        match (changes.unseen, newest(marker)) {
            // What is on its way to the disk may never get there: nobody could come back having seen it.
            (Some(unseen), _) => {
                newest(&changes.marker).is_some_and(|reach| unseen.is_unseen(self.upto.min(Position(reach))))
            }
            (None, None) => false,
            // Nothing had been stored yet when it asked. What it was shown may be a little newer, and no time says how old that is: what is
            // forgotten here came later.
            (None, Some(0)) => self.upto > Position(0),
            (None, Some(newest)) => newest.abs_diff(now.0) > self.delay_ms / 2,
        }
    }

    pub(super) fn has_more_to_store(&self) -> bool {
        self.has_more_to_store
    }

    pub(super) fn for_row(&mut self) -> Position {
        self.has_more_to_store = false;
        self.upto
    }

    pub(super) fn was_refused(&mut self) {
        self.has_more_to_store = true;
    }
}

#[cfg(test)]
mod tests {
    use super::super::changes::{Since, Unseen};
    use super::*;
    use crate::causality::{Dot, Value};
    use crate::ids::ActorId;

    fn clock(pairs: &[(u64, u64)]) -> Context {
        Context::from_ascending(pairs.iter().map(|(actor, time)| (ActorId(*actor), *time)).collect()).unwrap()
    }

    fn item(value: Value<'static>) -> Item<'static> {
        let mut item = Item::empty();
        item.write(Dot { actor: ActorId(1), time: 5 }, &clock(&[(2, 7)]), value);
        item
    }

    #[test]
    fn a_tombstone_goes_once_the_clock_covers_it_and_what_it_discarded() {
        let (tombstone, upto) = (item(Value::Tombstone), Position(900));
        let may_go =
            |changed, pairs: &[(u64, u64)]| may_forget(&tombstone, Position(changed), upto, &clock(pairs));
        assert!(may_go(900, &[(1, 5), (2, 7)]));
        assert!(!may_go(901, &[(1, 5), (2, 7)]), "too young");
        assert!(!may_go(0, &[(1, 4), (2, 7)]), "its dot is not covered");
        assert!(!may_go(0, &[(1, 5), (2, 6)]), "nor what it discarded");
    }

    #[test]
    fn a_value_stays() {
        let value = item(Value::Bytes(b"v".as_slice().into()));
        assert!(!may_forget(&value, Position(0), Position(900), &clock(&[(1, 5), (2, 7)])));
    }

    fn changes(after: Option<u64>, reach: u64) -> Changes {
        let marker = SeenMarker { seen: vec![(ActorId(1), reach)] };
        Changes { marker, since: Since::Unseen, unseen: after.map(|after| Unseen::after(Position(after))) }
    }

    #[test]
    fn a_follower_who_has_seen_what_was_forgotten_goes_on() {
        let marker = SeenMarker { seen: vec![(ActorId(1), 30)] };
        let hides = |after, reach| {
            Forgotten::new(Position(40), 100).hides_from(WallMs(0), &marker, &changes(Some(after), reach))
        };
        assert!(hides(30, 50));
        assert!(!hides(40, 50));
        assert!(!hides(30, 30), "what would be missing was never stored");
    }

    #[test]
    fn a_follower_whom_nobody_here_knows_is_trusted_for_half_the_delay() {
        let forgotten = Forgotten::new(Position(0), 100);
        let hides = |now, marker: &SeenMarker| forgotten.hides_from(WallMs(now), marker, &changes(None, 90));
        let marker = SeenMarker { seen: vec![(ActorId(8), 20), (ActorId(9), 50)] };
        assert!(!hides(100, &marker));
        assert!(hides(101, &marker));
        assert!(!hides(0, &marker));
        let later = SeenMarker { seen: vec![(ActorId(9), 51)] };
        assert!(hides(0, &later), "a clock was set back by more than that");
        assert!(!hides(101, &SeenMarker::default()), "it has seen nothing");
        let of_nothing = SeenMarker { seen: vec![(ActorId(9), 0)] };
        assert!(!hides(101, &of_nothing), "nothing was stored where it looked");
        let has_forgotten = Forgotten::new(Position(1), 100);
        assert!(
            has_forgotten.hides_from(WallMs(0), &of_nothing, &changes(None, 90)),
            "but something since, and it is gone"
        );
    }
}
