//! The shard clock: for each actor, the time up to which this replica has taken in all its dots.
//!
//! ```text
//!                      own commits ──▶ committed ─┐
//! rounds that are stored ──▶ taken_in ────────────┴─▶ advertised to other nodes
//!                               └─▶ strips the rows of the batch that stores it, and of later batches
//! ```
//!
//! * The own entry is what is *committed*, not what is minted. Otherwise a read would declare a peer's copy of an
//!   uncommitted write dead.
//! * A *round* of anti-entropy with another actor's node raises that actor's entry to what was committed there when the
//!   round began. This happens once everything that the round brought is stored here.
//! * An actor that has *ended* mints no more. It is *closed* once this replica has been compared with every other one,
//!   in rounds that began after the end, each with a complete replica.
//! * A round does not compare values that were *under way* when it began, so it does not count towards closing their
//!   actors (`in_flight.rs`). An ended actor has no new values, so those run out however busy the shard is. From then
//!   on each of its values is in some store, and another replica can only get it from one that this replica is compared
//!   with.
//! * The dots of conditional writes belong to [`ActorId::REGISTER`], which has no node. Its entry rises to a time once
//!   this replica has been compared with every other one, each complete and aware that the proposals up to that time
//!   are finished. A finished proposal is stored at a majority, so one of those rounds has brought it.
//! * Rows are stripped only by a clock that is stored before them or in the same batch. Otherwise a crash could roll
//!   back the clock and keep the rows, and nothing would record what they had overwritten.

use super::RoundEnd;
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, BTreeSet};
use troupe_base::coverage::{self, Situation};
use troupe_base::ids::{ActorId, NodeId};
use troupe_base::limits::OPEN_ACTORS_MAX;
use troupe_base::mutation::{Mutation, is_on};
use troupe_causality::{CLOSED, Context};

/// A logical time of one shard clock. It orders what the shard learns, and only grows while the shard runs.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug, Default, Serialize, Deserialize)]
pub struct Moment(pub u64);

/// What another replica reported about itself when a round with it began.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct PeerSide {
    /// The replica.
    pub peer: NodeId,
    /// Its current actor.
    pub actor: ActorId,
    /// Every dot of `actor` up to this time was committed there.
    pub committed: u64,
    /// Whether it had everything that it ever acknowledged.
    pub is_complete: bool,
    /// It knew that the conditional writes up to this time are finished.
    pub finished: u64,
}

/// The progress towards closing one actor.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Debug, Default)]
struct OpenActor {
    /// When this replica first saw the actor.
    first_seen: Moment,
    /// When this replica learned that the actor mints no more.
    ended: Option<Moment>,
    /// Before `ended`: replicas known not to own this actor. After it: complete replicas that this one was compared
    /// with. Ascending.
    replicas: Vec<NodeId>,
}

impl OpenActor {
    /// Allocates no spare capacity, because every shard has an open actor for each recent crash.
    fn add(&mut self, replica: NodeId) {
        if let Err(at) = self.replicas.binary_search(&replica) {
            self.replicas.reserve_exact(1);
            self.replicas.insert(at, replica);
        }
    }

    fn has_all(&self, replicas: &BTreeSet<NodeId>) -> bool {
        replicas.iter().all(|replica| self.replicas.contains(replica))
    }

    fn end(&mut self, now: Moment) {
        if self.ended.is_none() {
            (self.ended, self.replicas) = (Some(now), Vec::new());
        }
    }
}

/// The clock of one replica of a shard.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct ShardClock {
    actor: ActorId,
    committed: u64,
    /// The own actor's entry is what was committed when the shard's row was last built.
    taken_in: Context,
    /// Whether the shard's newest row, stored or in flight, has an older clock.
    is_dirty: bool,
    /// The actors that are not closed, except the own one.
    open: BTreeMap<ActorId, OpenActor>,
    /// The conditional writes up to this time are stored at a majority, though perhaps not here.
    finished: u64,
    /// For each replica, the newest [`PeerSide::finished`] of a round in which it was complete.
    finished_at: BTreeMap<NodeId, u64>,
    now: Moment,
    /// Rounds that began before this moment were with a copy that has been removed.
    since: Moment,
}

impl ShardClock {
    /// The clock of a shard whose row holds `stored`. `actor` mints now, and has committed everything up to
    /// `committed`. The `earlier` actors minted on this node before.
    pub fn open(stored: Context, actor: ActorId, committed: u64, earlier: &[ActorId]) -> ShardClock {
        let mut clock = ShardClock {
            actor,
            committed,
            finished: stored.time_of(ActorId::REGISTER),
            finished_at: BTreeMap::new(),
            taken_in: stored,
            is_dirty: false,
            open: BTreeMap::new(),
            now: Moment(1),
            since: Moment(0),
        };
        for &earlier in earlier.iter().filter(|&&earlier| earlier != actor) {
            clock.has_ended(earlier);
        }
        let known: Vec<ActorId> = clock.taken_in.pairs().iter().map(|pair| pair.0).collect();
        known.into_iter().for_each(|actor| clock.observe(actor));
        clock
    }

    /// Starts over with an empty clock, in which `actor` mints.
    pub(super) fn reset(&mut self, actor: ActorId) {
        let since = self.tick();
        *self = ShardClock { now: since, since, ..ShardClock::open(Context::empty(), actor, 0, &[]) };
    }

    /// Whether a round that began at `began` was with this copy. A round with a removed copy would raise the clock over
    /// values that were removed with it.
    pub fn is_of_this_copy(&self, began: Moment) -> bool {
        began >= self.since
    }

    /// The actor that mints now.
    pub fn actor(&self) -> ActorId {
        self.actor
    }

    /// The time up to which all dots of the current actor are committed.
    pub fn committed(&self) -> u64 {
        self.committed
    }

    /// The clock that other nodes receive, and fill this replica's states with. It holds what the own actor has
    /// committed, and what was taken in of other actors.
    pub fn advertised(&self) -> Context {
        self.known(self.committed)
    }

    /// The clock that fills this replica's state before another replica's state is merged into it. `minted` is the
    /// newest time of the current actor: everything that it minted is in a row or in flight.
    pub fn known(&self, minted: u64) -> Context {
        let mut known = self.taken_in.clone();
        known.raise(self.actor, minted);
        known
    }

    /// The clock that strips the rows of the next batch. If [`ShardClock::is_dirty`], that batch also stores the
    /// shard's row.
    pub fn strips_by(&self) -> &Context {
        &self.taken_in
    }

    /// The current moment. A round that begins now begins after everything that was learned so far.
    pub fn moment(&self) -> Moment {
        self.now
    }

    /// Records that the current actor has committed everything up to `time`.
    pub fn committed_up_to(&mut self, time: u64) {
        self.committed = self.committed.max(time);
    }

    /// A time up to which all conditional writes are known to be finished.
    pub fn finished(&self) -> u64 {
        self.finished
    }

    /// Records that the conditional writes up to `time` are finished.
    pub fn finished_up_to(&mut self, time: u64) {
        self.finished = self.finished.max(time);
    }

    /// Retires the current actor. `actor` mints from now on.
    pub fn actor_begins(&mut self, actor: ActorId) {
        self.is_dirty |= self.taken_in.raise(self.actor, self.committed);
        self.has_ended(self.actor);
        (self.actor, self.committed) = (actor, 0);
    }

    /// Records an actor that a state or another node's clock named. Only rounds can establish that it has ended. At
    /// most [`OPEN_ACTORS_MAX`] actors are tracked; the items keep their own entries for the others until a slot is
    /// free.
    pub fn observe(&mut self, actor: ActorId) {
        let is_open =
            actor != self.actor && actor != ActorId::REGISTER && self.taken_in.time_of(actor) != CLOSED;
        if is_open && !self.open.contains_key(&actor) && self.open.len() < OPEN_ACTORS_MAX {
            let first_seen = self.tick();
            self.open.insert(actor, OpenActor { first_seen, ..OpenActor::default() });
        }
    }

    /// Records that everything that a round brought is stored here.
    pub fn round_is_stored(&mut self, end: &RoundEnd) {
        self.compared(end);
        self.cover_finished(end);
        self.adopt(&end.clock);
    }

    fn cover_finished(&mut self, end: &RoundEnd) {
        let RoundEnd { side, others, .. } = end;
        self.finished_up_to(side.finished);
        if !side.is_complete || side.finished == 0 {
            return;
        }
        self.finished_at.retain(|replica, _| others.contains(replica));
        let newest = self.finished_at.entry(side.peer).or_default();
        *newest = side.finished.max(*newest);
        let at_all = others.iter().map(|replica| self.finished_at.get(replica).copied().unwrap_or(0)).min();
        let time =
            if is_on(Mutation::RegisterCoveredByOneRound) { side.finished } else { at_all.unwrap_or(0) };
        self.is_dirty |= self.taken_in.raise(ActorId::REGISTER, time);
    }

    fn compared(&mut self, end: &RoundEnd) {
        let &RoundEnd { began, side, ref others, ref under_way, is_answer, .. } = end;
        // This node's own actor is known by its own commits. An actor that has committed nothing is not tracked until a
        // state names it. Otherwise each crash would leave a closed actor in every idle shard.
        if side.actor != self.actor && side.committed > 0 {
            self.is_dirty |= self.taken_in.raise(side.actor, side.committed);
            self.observe(side.actor);
        }
        let now = self.tick();
        let closes_early = is_on(Mutation::ClosedOverWhatIsUnderWay);
        if !is_answer && !closes_early {
            return;
        }
        coverage::reach_if(Situation::ActorKeptOpenByWritesInFlight, || {
            self.open.keys().any(|actor| *actor != side.actor && under_way.contains(actor))
        });
        let mut closed = Vec::new();
        let is_at_rest =
            |actor: &ActorId| *actor != side.actor && (!under_way.contains(actor) || closes_early);
        for (&actor, open) in self.open.iter_mut().filter(|(actor, _)| is_at_rest(actor)) {
            let counts = side.is_complete || is_on(Mutation::IncompleteReplicaClosesActors);
            if open.ended.map_or(open.first_seen <= began, |ended| counts && ended <= began) {
                open.add(side.peer);
            }
            if open.has_all(others) {
                open.end(now);
            }
            if open.ended.is_some() && open.has_all(others) {
                coverage::reach(Situation::ActorClosedByRounds);
                closed.push(actor);
            }
        }
        closed.into_iter().for_each(|actor| self.close(actor));
    }

    /// Adopts another replica's clock, after a round has brought everything that it covers. The own actor's entry is
    /// left alone.
    fn adopt(&mut self, theirs: &Context) {
        for &(actor, time) in theirs.pairs() {
            if actor == self.actor {
                continue;
            }
            if time == CLOSED {
                self.close(actor);
            } else {
                self.is_dirty |= self.taken_in.raise(actor, time);
                self.observe(actor);
            }
        }
    }

    /// Closes every actor that has ended. Valid only if no other node holds the shard, as far as this node knows. The
    /// other open actors may belong to replicas in a layout version that this node has not received yet.
    pub fn close_ended_actors(&mut self) {
        // A sole replica is the majority that has the finished conditional writes.
        if self.taken_in.raise(ActorId::REGISTER, self.finished) {
            self.is_dirty = true;
            self.tick();
        }
        let ended = self.open.iter().filter(|(_, open)| open.ended.is_some()).map(|(actor, _)| *actor);
        ended.collect::<Vec<_>>().into_iter().for_each(|actor| self.close(actor));
    }

    /// Whether the next batch has to store the shard's row.
    pub fn is_dirty(&self) -> bool {
        self.is_dirty && !is_on(Mutation::StrippedByAClockNotStored)
    }

    /// The clock for the shard's row that the next batch stores.
    pub fn for_row(&mut self) -> Context {
        self.taken_in.raise(self.actor, self.committed);
        self.is_dirty = false;
        self.taken_in.clone()
    }

    /// Has the next batch store the shard's row, because that batch removes tombstones and the clock takes their place.
    pub fn require_stored(&mut self) {
        self.is_dirty |= !is_on(Mutation::DroppedWithoutTheClock);
    }

    /// Has the next batch store the shard's row, for example because the batch that carried it may have been refused.
    pub fn mark_dirty(&mut self) {
        self.is_dirty = true;
    }

    fn has_ended(&mut self, actor: ActorId) {
        if self.taken_in.time_of(actor) != CLOSED {
            let now = self.tick();
            self.open.entry(actor).or_default().end(now);
        }
    }

    fn close(&mut self, actor: ActorId) {
        self.open.remove(&actor);
        self.is_dirty |= self.taken_in.raise(actor, CLOSED);
    }

    fn tick(&mut self) -> Moment {
        self.now = Moment(self.now.0 + 1);
        self.now
    }
}
