//! Delivers anti-entropy's results to each shard in order, one batch at a time.
//!
//! Concurrent deliveries could overtake each other. A shard that received "live" before "receiving" would never vote
//! again. One that received "live" before the round that completed it would vote with a clock that lacks collected
//! tombstones.
//!
//! Updates that arrive during a delivery wait here and replace those that they make obsolete, so a busy shard needs no
//! more memory than an idle one.

use crate::ids::{NodeId, ShardIndex};
use crate::shard::RoundEnd;
use crate::store::ShardState;
use std::collections::BTreeMap;
use std::collections::btree_map::Entry;

/// One batch of updates. The shard receives the rounds first.
#[derive(Debug, Default)]
pub(super) struct News {
    /// The last round with each peer.
    pub(super) ends: BTreeMap<NodeId, RoundEnd>,
    /// How it is held from now on, if that changed. That it was received in between is told first: it mints under another actor then.
    pub(super) states: Vec<ShardState>,
}

/// What the shell must do next for a shard.
#[derive(Debug)]
pub(super) enum Next {
    /// Deliver these updates, then call [`Telling::told`].
    Tell(News),
    /// Remove the shard's rows.
    Remove,
}

/// The shards with a delivery in flight.
#[derive(Debug, Default)]
pub(super) struct Telling {
    shards: BTreeMap<ShardIndex, Told>,
}

/// A delivery in flight, and what follows it.
#[derive(Debug, Default)]
struct Told {
    /// The state that is on its way.
    state: Option<ShardState>,
    /// The next batch.
    next: News,
    /// Whether the shard is to be removed after the last batch.
    is_leaving: bool,
}

impl Telling {
    /// Queues the result of a round whose merges are durable.
    pub(super) fn round_ended(&mut self, shard: ShardIndex, end: RoundEnd) -> Option<Next> {
        self.add(shard, |next| match next.ends.entry(end.side.peer) {
            Entry::Vacant(place) => _ = place.insert(end),
            Entry::Occupied(mut earlier) => {
                let merged = merged(earlier.get(), end);
                earlier.insert(merged);
            }
        })
    }

    /// The shard is held like this from now on.
    pub(super) fn held(&mut self, shard: ShardIndex, state: ShardState) -> Option<Next> {
        self.add(shard, |next| {
            next.states.retain(|earlier| *earlier == ShardState::Receiving && state != *earlier);
            next.states.push(state);
        })
    }

    /// Queues the removal of the shard.
    pub(super) fn removed(&mut self, shard: ShardIndex) -> Option<Next> {
        match self.shards.get_mut(&shard) {
            Some(told) => {
                told.is_leaving = true;
                None
            }
            None => Some(Next::Remove),
        }
    }

    /// The shard has received the batch in flight.
    pub(super) fn told(&mut self, shard: ShardIndex) -> Option<Next> {
        let told = self.shards.get_mut(&shard)?;
        if told.next.ends.is_empty() && told.next.states.is_empty() {
            let is_leaving = self.shards.remove(&shard).is_some_and(|told| told.is_leaving);
            return is_leaving.then_some(Next::Remove);
        }
        Some(told.tell())
    }

    /// How a shard is about to hear that it is held, if at all: what it says of itself until then is of the past.
    pub(super) fn state(&self, shard: ShardIndex) -> Option<ShardState> {
        self.shards.get(&shard).and_then(|told| told.next.states.last().copied().or(told.state))
    }

    fn add(&mut self, shard: ShardIndex, add: impl FnOnce(&mut News)) -> Option<Next> {
        match self.shards.entry(shard) {
            Entry::Occupied(mut told) => {
                add(&mut told.get_mut().next);
                None
            }
            Entry::Vacant(place) => {
                let told = place.insert(Told::default());
                add(&mut told.next);
                Some(told.tell())
            }
        }
    }
}

impl Told {
    fn tell(&mut self) -> Next {
        self.state = self.next.states.last().copied();
        Next::Tell(std::mem::take(&mut self.next))
    }
}

/// Combines two rounds with the same peer. The clocks are joined. A round that this node initiated is preferred,
/// because only it can close actors.
fn merged(earlier: &RoundEnd, later: RoundEnd) -> RoundEnd {
    let mut clock = later.clock.clone();
    clock.join(&earlier.clock);
    let others = later.others.clone();
    let telling = if earlier.is_answer && !later.is_answer { earlier.clone() } else { later };
    RoundEnd { clock, others, ..telling }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::causality::Context;
    use crate::ids::ActorId;
    use crate::shard::{Moment, PeerSide};

    fn shard() -> ShardIndex {
        ShardIndex::all().next().unwrap()
    }

    fn end(peer: u8, committed: u64, is_answer: bool, seen: u64) -> RoundEnd {
        let side =
            PeerSide { peer: NodeId([peer; 32]), actor: ActorId(peer.into()), committed, is_complete: true };
        let clock = Context::from_ascending(vec![(ActorId(seen), 1)]).unwrap();
        let (others, under_way) = Default::default();
        RoundEnd { began: Moment::default(), side, others, under_way, is_answer, clock }
    }

    fn told(next: Option<Next>) -> News {
        match next {
            Some(Next::Tell(news)) => news,
            Some(Next::Remove) | None => panic!("there is something to tell: {next:?}"),
        }
    }

    #[test]
    fn what_comes_while_a_shard_is_told_follows_and_the_last_word_counts() {
        let mut telling = Telling::default();
        assert_eq!(told(telling.held(shard(), ShardState::Receiving)).states, [ShardState::Receiving]);
        assert!(telling.held(shard(), ShardState::Amnesiac).is_none());
        assert!(telling.held(shard(), ShardState::Live).is_none());
        assert_eq!(telling.state(shard()), Some(ShardState::Live));
        assert_eq!(told(telling.told(shard())).states, [ShardState::Live]);
        assert_eq!(telling.state(shard()), Some(ShardState::Live));
        assert!(telling.told(shard()).is_none());
        assert_eq!(telling.state(shard()), None);
        assert_eq!(told(telling.held(shard(), ShardState::Receiving)).states, [ShardState::Receiving]);
    }

    /// Otherwise it would keep its actor id, which other replicas may have closed.
    #[test]
    fn a_busy_shard_hears_that_it_was_received() {
        let mut telling = Telling::default();
        told(telling.round_ended(shard(), end(1, 3, true, 7)));
        for state in [ShardState::Receiving, ShardState::Live, ShardState::Receiving, ShardState::Live] {
            assert!(telling.held(shard(), state).is_none());
        }
        assert_eq!(told(telling.told(shard())).states, [ShardState::Receiving, ShardState::Live]);
    }

    #[test]
    fn a_shard_is_removed_once_it_was_told_what_is_under_way() {
        let mut telling = Telling::default();
        assert!(matches!(telling.removed(shard()), Some(Next::Remove)), "nothing is under way");
        told(telling.held(shard(), ShardState::Live));
        assert!(telling.removed(shard()).is_none());
        assert!(matches!(telling.told(shard()), Some(Next::Remove)));
        told(telling.held(shard(), ShardState::Receiving));
        assert!(telling.told(shard()).is_none());
    }

    #[test]
    fn rounds_that_end_while_a_shard_is_busy_wait_as_one_for_each_replica() {
        let mut telling = Telling::default();
        assert_eq!(told(telling.round_ended(shard(), end(1, 3, true, 7))).ends.len(), 1);
        for (committed, is_answer, seen) in [(4, true, 7), (5, false, 8), (6, false, 9)] {
            assert!(telling.round_ended(shard(), end(1, committed, is_answer, seen)).is_none());
            assert!(telling.round_ended(shard(), end(2, committed, true, seen)).is_none());
        }
        assert!(telling.held(shard(), ShardState::Live).is_none());
        let news = told(telling.told(shard()));
        assert_eq!(news.states, [ShardState::Live]);
        let told = |peer: u8| {
            let end = &news.ends[&NodeId([peer; 32])];
            let seen: Vec<u64> = end.clock.pairs().iter().map(|(actor, _)| actor.0).collect();
            (end.side.committed, end.is_answer, seen)
        };
        assert_eq!(told(1), (4, true, vec![7, 8, 9]), "only an answer says what is not under way");
        assert_eq!(told(2), (6, true, vec![7, 8, 9]));
        assert!(telling.told(shard()).is_none());
    }
}
