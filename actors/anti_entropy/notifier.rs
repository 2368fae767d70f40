//! Delivers repair results and state transitions to each shard in order, one batch at a time.
//!
//! Concurrent deliveries could be reordered. A shard that received `CaughtUp` before `Gained` would
//! never count towards read quorums again. A shard that received `CaughtUp` before the result of
//! its last repair would serve reads with a clock that does not cover deletions whose tombstones
//! have been collected.
//!
//! Updates that arrive during a delivery are queued here and replace the queued updates that they
//! make obsolete, so a busy shard needs no more memory than an idle shard.

use std::collections::BTreeMap;
use troupe_base::ids::{NodeId, ShardIndex};
use troupe_shard::{RepairEnd, Transition};

/// One batch of updates for a shard. The repair results (`ends`) are delivered before the state
/// transitions.
#[derive(Debug, Default)]
pub(super) struct PendingUpdates {
    /// For each peer, the combined result of the comparisons and repairs that have finished since
    /// the previous batch.
    pub(super) ends: BTreeMap<NodeId, RepairEnd>,
    /// The latest state transition, preceded by `Gained` if that was queued earlier. `Gained` is
    /// never dropped, because it makes the shard change its writer id.
    pub(super) transitions: Vec<Transition>,
}

/// The next action that the anti-entropy actor must perform for a shard.
#[derive(Debug)]
pub(super) enum NotifierAction {
    /// Deliver these updates, then call [`ShardNotifier::delivered`].
    Deliver(PendingUpdates),
    /// Remove the shard's rows.
    Remove,
}

/// Serializes the delivery of repair results and state transitions to each shard. It has an entry
/// for each shard with a delivery in flight.
#[derive(Debug, Default)]
pub(super) struct ShardNotifier {
    shards: BTreeMap<ShardIndex, InFlightUpdate>,
}

/// The work that is queued for a shard while a delivery to that shard is in flight.
#[derive(Debug, Default)]
struct InFlightUpdate {
    /// The updates to deliver when the current delivery has finished.
    next: PendingUpdates,
    /// Whether the shard's rows must be removed once all queued updates have been delivered.
    is_leaving: bool,
}

impl ShardNotifier {
    /// Queues the result of a comparison or repair whose merges are durable, combining it with any
    /// queued result for the same peer. Returns the delivery to start, or `None` if a delivery to
    /// the shard is already in flight.
    pub(super) fn repair_ended(
        &mut self,
        shard: ShardIndex,
        end: RepairEnd,
    ) -> Option<NotifierAction> {
        self.enqueue(shard, |next| {
            let peer = end.side.peer;
            let end = match next.ends.remove(&peer) {
                Some(earlier) => merged(end, earlier),
                None => end,
            };
            next.ends.insert(peer, end);
        })
    }

    pub(super) fn transition(
        &mut self,
        shard: ShardIndex,
        transition: Transition,
    ) -> Option<NotifierAction> {
        self.enqueue(shard, |next| {
            next.transitions
                .retain(|earlier| *earlier == Transition::Gained && transition != *earlier);
            next.transitions.push(transition);
        })
    }

    /// Requests the removal of the shard's rows. Returns `Remove` if the removal can start now, or
    /// `None` if it has been queued behind a delivery in flight.
    pub(super) fn removed(&mut self, shard: ShardIndex) -> Option<NotifierAction> {
        match self.shards.get_mut(&shard) {
            Some(in_flight) => {
                in_flight.is_leaving = true;
                None
            }
            None => Some(NotifierAction::Remove),
        }
    }

    /// Records that the delivery in flight to `shard` has finished. Returns the next action for the
    /// shard, if any: the next batch of updates, or else a queued removal.
    pub(super) fn delivered(&mut self, shard: ShardIndex) -> Option<NotifierAction> {
        let in_flight = self.shards.get_mut(&shard)?;
        if in_flight.next.ends.is_empty() && in_flight.next.transitions.is_empty() {
            let is_leaving = self
                .shards
                .remove(&shard)
                .is_some_and(|in_flight| in_flight.is_leaving);
            return is_leaving.then_some(NotifierAction::Remove);
        }
        Some(in_flight.take_batch())
    }

    fn enqueue(
        &mut self,
        shard: ShardIndex,
        update: impl FnOnce(&mut PendingUpdates),
    ) -> Option<NotifierAction> {
        let is_idle = !self.shards.contains_key(&shard);
        let in_flight = self.shards.entry(shard).or_default();
        update(&mut in_flight.next);
        is_idle.then(|| in_flight.take_batch())
    }
}

impl InFlightUpdate {
    fn take_batch(&mut self) -> NotifierAction {
        NotifierAction::Deliver(std::mem::take(&mut self.next))
    }
}

/// Combines two undelivered results of comparisons with the same peer. The clocks and the Paxos
/// registers are joined, and `others` is taken from `later`. The remaining fields also come from
/// `later`, unless this node initiated only the `earlier` comparison: only a comparison that this
/// node initiated lets the shard close writer ids.
fn merged(later: RepairEnd, earlier: RepairEnd) -> RepairEnd {
    let mut clock = later.clock.clone();
    clock.join(&earlier.clock);
    let mut register = later.register.clone();
    register.join(&earlier.register);
    let others = later.others.clone();
    let preferred = if earlier.is_answer && !later.is_answer {
        earlier
    } else {
        later
    };
    RepairEnd {
        clock,
        register,
        others,
        ..preferred
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use troupe_base::ids::WriterId;
    use troupe_causality::Context;
    use troupe_shard::{LossCount, Moment, PeerSide};

    const CAUGHT_UP: Transition = Transition::CaughtUp(LossCount(1));

    fn shard() -> ShardIndex {
        ShardIndex::all().next().unwrap()
    }

    fn end(peer: u8, committed: u64, is_answer: bool, seen: u64) -> RepairEnd {
        let side = PeerSide {
            peer: NodeId([peer; 32]),
            writer: WriterId(peer.into()),
            committed,
            is_in_sync: true,
            finished: 0,
        };
        let clock = Context::from_ascending(vec![(WriterId(seen), 1)]).unwrap();
        let (others, in_progress) = Default::default();
        RepairEnd {
            began: Moment::default(),
            side,
            others,
            in_progress,
            is_answer,
            clock,
            register: Default::default(),
        }
    }

    fn delivered(next: Option<NotifierAction>) -> PendingUpdates {
        match next {
            Some(NotifierAction::Deliver(updates)) => updates,
            Some(NotifierAction::Remove) | None => {
                panic!("there is something to deliver: {next:?}")
            }
        }
    }

    #[test]
    fn updates_queue_behind_a_delivery_and_the_last_one_wins() {
        let mut notifier = ShardNotifier::default();
        assert_eq!(
            delivered(notifier.transition(shard(), Transition::Gained)).transitions,
            [Transition::Gained]
        );
        assert!(
            notifier
                .transition(shard(), Transition::CaughtUp(LossCount(0)))
                .is_none()
        );
        assert!(notifier.transition(shard(), CAUGHT_UP).is_none());
        assert_eq!(
            delivered(notifier.delivered(shard())).transitions,
            [CAUGHT_UP]
        );
        assert!(notifier.delivered(shard()).is_none());
        assert_eq!(
            delivered(notifier.transition(shard(), Transition::Gained)).transitions,
            [Transition::Gained]
        );
    }

    /// Otherwise it would keep its writer id, which other replicas may have closed.
    #[test]
    fn a_busy_shard_still_learns_that_it_was_gained() {
        let mut notifier = ShardNotifier::default();
        delivered(notifier.repair_ended(shard(), end(1, 3, true, 7)));
        for transition in [Transition::Gained, CAUGHT_UP, Transition::Gained, CAUGHT_UP] {
            assert!(notifier.transition(shard(), transition).is_none());
        }
        assert_eq!(
            delivered(notifier.delivered(shard())).transitions,
            [Transition::Gained, CAUGHT_UP]
        );
    }

    #[test]
    fn removal_waits_for_the_delivery_in_flight() {
        let mut notifier = ShardNotifier::default();
        assert!(
            matches!(notifier.removed(shard()), Some(NotifierAction::Remove)),
            "nothing is under way"
        );
        delivered(notifier.transition(shard(), CAUGHT_UP));
        assert!(notifier.removed(shard()).is_none());
        assert!(matches!(
            notifier.delivered(shard()),
            Some(NotifierAction::Remove)
        ));
        delivered(notifier.transition(shard(), Transition::Gained));
        assert!(notifier.delivered(shard()).is_none());
    }

    #[test]
    fn repairs_that_end_while_a_shard_is_busy_wait_as_one_for_each_replica() {
        let mut notifier = ShardNotifier::default();
        assert_eq!(
            delivered(notifier.repair_ended(shard(), end(1, 3, true, 7)))
                .ends
                .len(),
            1
        );
        for (committed, is_answer, seen) in [(4, true, 7), (5, false, 8), (6, false, 9)] {
            assert!(
                notifier
                    .repair_ended(shard(), end(1, committed, is_answer, seen))
                    .is_none()
            );
            assert!(
                notifier
                    .repair_ended(shard(), end(2, committed, true, seen))
                    .is_none()
            );
        }
        assert!(notifier.transition(shard(), CAUGHT_UP).is_none());
        let updates = delivered(notifier.delivered(shard()));
        assert_eq!(updates.transitions, [CAUGHT_UP]);
        let delivered = |peer: u8| {
            let end = &updates.ends[&NodeId([peer; 32])];
            let seen: Vec<u64> = end
                .clock
                .pairs()
                .iter()
                .map(|(writer, _)| writer.0)
                .collect();
            (end.side.committed, end.is_answer, seen)
        };
        assert_eq!(
            delivered(1),
            (4, true, vec![7, 8, 9]),
            "the round that this node initiated is preferred"
        );
        assert_eq!(delivered(2), (6, true, vec![7, 8, 9]));
        assert!(notifier.delivered(shard()).is_none());
    }
}
