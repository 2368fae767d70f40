//! The shard clock: for each writer id, the time up to which this replica has taken in all its
//! dots.
//!
//! ```text
//!                      own commits ──▶ committed ─┐
//! rounds that are stored ──▶ taken_in ────────────┴─▶ advertised to other nodes
//!                               └─▶ strips the rows of the batch that stores it, and of later batches
//! ```
//!
//! * The own entry is what is *committed*, not what is minted. Otherwise a read would declare a
//!   peer's copy of an uncommitted write dead.
//! * A *round* of anti-entropy with another writer id's node raises that writer id's entry to what
//!   was committed there when the round began. This happens once everything that the round brought
//!   is stored here.
//! * A writer id that has *ended* mints no more. It is *closed* once this replica has been compared
//!   with every other one, in rounds that began after the end, each with a complete replica.
//! * A round does not compare values that were *under way* when it began, so it does not count
//!   towards closing their writer ids (`in_flight.rs`). An ended writer id has no new values, so
//!   those run out however busy the shard is. From then on each of its values is in some store, and
//!   another replica can only get it from one that this replica is compared with.
//! * The dots of conditional writes belong to [`WriterId::REGISTER`], which has no node. A finished
//!   proposal is stored at a majority. So the entry may rise to a time after rounds with a
//!   majority, each replica complete and aware that the proposals up to that time are finished.
//!   That would lose a proposal which a damaged disk has lost and an absent replica still has, so
//!   the entry waits for all replicas until a tombstone is overdue.
//! * Rows are stripped only by a clock that is stored before them or in the same batch. Otherwise a
//!   crash could roll back the clock and keep the rows, and nothing would record what they had
//!   overwritten.

use super::RepairEnd;
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, BTreeSet};
use troupe_base::ids::{NodeId, WriterId};
use troupe_base::limits::OPEN_WRITERS_MAX;
use troupe_causality::{CLOSED, Context};
use troupe_control::layout::ReplicaSet;

/// A logical time of one shard clock. It grows whenever the shard learns something, so a repeated
/// round that began at the same moment has no effect.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug, Default, Serialize, Deserialize)]
pub struct Moment(pub u64);

impl Moment {
    fn advance(&mut self) -> Moment {
        self.0 += 1;
        *self
    }
}

/// What another replica reported about itself when a round with it began.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct PeerSide {
    pub peer: NodeId,
    pub writer: WriterId,
    /// Every dot of `writer` up to this time was committed there.
    pub committed: u64,
    /// Whether it had everything that it ever acknowledged.
    pub is_in_sync: bool,
    /// It knew that the conditional writes up to this time are finished.
    pub finished: u64,
}

/// The progress towards closing one writer id.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Debug, Default)]
struct OpenWriter {
    /// When this replica first saw the writer id.
    first_seen: Moment,
    /// When this replica learned that the writer id mints no more.
    ended: Option<Moment>,
    /// Before `ended`: replicas known not to own this writer id. After it: complete replicas that
    /// this one was compared with. Ascending.
    replicas: Vec<NodeId>,
}

impl OpenWriter {
    /// Allocates no spare capacity, because every shard has an open writer id for each recent
    /// crash.
    fn add(&mut self, replica: NodeId) {
        if let Err(at) = self.replicas.binary_search(&replica) {
            self.replicas.reserve_exact(1);
            self.replicas.insert(at, replica);
        }
    }

    fn has_all(&self, replicas: &BTreeSet<NodeId>) -> bool {
        replicas
            .iter()
            .all(|replica| self.replicas.contains(replica))
    }

    fn end(&mut self, now: Moment) {
        if self.ended.is_none() {
            self.ended = Some(now);
            self.replicas = Vec::new();
        }
    }
}

#[derive(Clone, PartialEq, Eq, Debug)]
pub struct ShardClock {
    writer: WriterId,
    committed: u64,
    /// The own writer id's entry is what was committed when the shard's row was last built.
    taken_in: Context,
    /// Whether the shard's newest row, stored or in flight, has an older clock.
    is_dirty: bool,
    /// The writer ids that are not closed, except the own one.
    open: BTreeMap<WriterId, OpenWriter>,
    /// The conditional writes up to this time are stored at a majority, though perhaps not here.
    finished: u64,
    /// For each replica, the newest [`PeerSide::finished`] of a round in which it was complete.
    finished_at: BTreeMap<NodeId, u64>,
    now: Moment,
    /// Rounds that began before this moment were with a copy that has been removed.
    since: Moment,
}

impl ShardClock {
    /// The clock of a shard whose row holds `stored`. `writer` mints now, and has committed
    /// everything up to `committed`. The `earlier` writer ids minted on this node before.
    pub fn open(
        stored: Context,
        writer: WriterId,
        committed: u64,
        earlier: &[WriterId],
    ) -> ShardClock {
        let mut clock = ShardClock {
            writer,
            committed,
            finished: stored.time_of(WriterId::REGISTER),
            finished_at: BTreeMap::new(),
            taken_in: stored,
            is_dirty: false,
            open: BTreeMap::new(),
            now: Moment(1),
            since: Moment(0),
        };

        for &earlier in earlier.iter().filter(|&&earlier| earlier != writer) {
            clock.has_ended(earlier);
        }
        for dot in clock.taken_in.clone().dots() {
            clock.observe(dot.writer);
        }
        clock
    }

    /// Starts over with an empty clock, in which `writer` mints.
    pub(super) fn reset(&mut self, writer: WriterId) {
        let since = self.now.advance();
        *self = ShardClock {
            now: since,
            since,
            ..ShardClock::open(Context::empty(), writer, 0, &[])
        };
    }

    /// Whether a round that began at `began` was with this copy. A round with a removed copy would
    /// raise the clock over values that were removed with it.
    pub(crate) fn is_of_this_copy(&self, began: Moment) -> bool {
        began >= self.since
    }

    /// The writer id that mints now.
    pub fn writer(&self) -> WriterId {
        self.writer
    }

    /// The time up to which all dots of the current writer id are committed.
    pub fn committed(&self) -> u64 {
        self.committed
    }

    /// The clock that other nodes receive, and fill this replica's states with. It holds what the
    /// own writer id has committed, and what was taken in of other writer ids.
    pub fn advertised(&self) -> Context {
        self.known(self.committed)
    }

    /// The clock that fills this replica's state before another replica's state is merged into it.
    /// `minted` is the newest time of the current writer id: everything that it minted is in a row
    /// or in flight.
    pub fn known(&self, minted: u64) -> Context {
        let mut known = self.taken_in.clone();
        known.raise(self.writer, minted);
        known
    }

    /// The clock that strips the rows of the next batch. If [`ShardClock::is_dirty`], that batch
    /// also stores the shard's row.
    pub fn strips_by(&self) -> &Context {
        &self.taken_in
    }

    /// The current moment. A round that begins now begins after everything that was learned so far.
    pub fn moment(&self) -> Moment {
        self.now
    }

    /// Records that the current writer id has committed everything up to `time`.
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

    /// Retires the current writer id. `writer` mints from now on.
    pub fn writer_begins(&mut self, writer: WriterId) {
        assert_ne!(writer, self.writer, "a retired writer id mints no more");
        self.raise(self.writer, self.committed);
        self.has_ended(self.writer);
        self.writer = writer;
        self.committed = 0;
    }

    /// Records a writer id that a state or another node's clock named. Only rounds can establish
    /// that it has ended. At most [`OPEN_WRITERS_MAX`] writer ids are tracked; the items keep their
    /// own entries for the others until a slot is free.
    pub fn observe(&mut self, writer: WriterId) {
        let is_open = writer != self.writer
            && writer != WriterId::REGISTER
            && self.taken_in.time_of(writer) != CLOSED;
        if is_open && !self.open.contains_key(&writer) && self.open.len() < OPEN_WRITERS_MAX {
            let first_seen = self.now.advance();
            self.open.insert(
                writer,
                OpenWriter {
                    first_seen,
                    ..OpenWriter::default()
                },
            );
        }
    }

    /// Records that everything that a round brought is stored here.
    pub fn repair_is_stored(&mut self, end: &RepairEnd) {
        self.compared(end);
        self.cover_finished(end);
        // The round has brought everything that the other replica's clock covers.
        let own = self.writer;
        end.clock
            .dots()
            .filter(|dot| dot.writer != own)
            .for_each(|dot| self.raise(dot.writer, dot.time));
        self.assert_invariants();
    }

    /// Covers the conditional writes up to the time that every other replica has shown as finished.
    fn cover_finished(&mut self, end: &RepairEnd) {
        let RepairEnd { side, others, .. } = end;
        self.finished_up_to(side.finished);
        if !side.is_in_sync || side.finished == 0 {
            return;
        }

        self.finished_at
            .retain(|replica, _| others.contains(replica));
        let newest = self.finished_at.entry(side.peer).or_default();
        *newest = side.finished.max(*newest);

        let at_all = others
            .iter()
            .map(|replica| self.finished_at.get(replica).copied().unwrap_or(0))
            .min();
        self.raise(WriterId::REGISTER, at_all.unwrap_or(0));
    }

    /// Covers the conditional writes up to `time`, as far as a majority of the read set has shown
    /// them. This replica, on `node`, must be complete.
    pub fn cover_by_majority(&mut self, time: u64, node: NodeId, read_set: &ReplicaSet) {
        let shown = |replica: &NodeId| match self.finished_at.get(replica) {
            _ if *replica == node => self.finished,
            finished => finished.copied().unwrap_or(0),
        };
        let mut times: Vec<u64> = read_set.nodes.iter().map(shown).collect();
        times.sort_unstable();
        let majority = read_set.majority();
        let by_majority = times
            .into_iter()
            .nth_back(majority.saturating_sub(1))
            .unwrap_or(0);
        self.raise(WriterId::REGISTER, time.min(by_majority));
    }

    /// Takes in the peer's own dots, and counts the round towards ending and closing writer ids.
    fn compared(&mut self, end: &RepairEnd) {
        let &RepairEnd {
            began,
            side,
            ref others,
            ref in_progress,
            is_answer,
            ..
        } = end;

        // This node's own writer id is known by its own commits. A writer id that has committed
        // nothing is not tracked until a state names it. Otherwise each crash would leave a closed
        // writer id in every idle shard.
        if side.writer != self.writer && side.committed > 0 {
            self.raise(side.writer, side.committed);
        }

        // A request of the peer may predate what this replica has learned, so only answers count.
        if !is_answer {
            return;
        }

        let mut closed = Vec::new();
        let is_quiescent =
            |writer: &WriterId| *writer != side.writer && !in_progress.contains(writer);
        for (&writer, open) in self
            .open
            .iter_mut()
            .filter(|(writer, _)| is_quiescent(writer))
        {
            let is_evidence = match open.ended {
                // The writer id existed before the round, and the peer mints under another one.
                None => open.first_seen <= began,
                // The round has brought all values of the writer id that the peer has.
                Some(ended) => side.is_in_sync && ended <= began,
            };
            if is_evidence {
                open.add(side.peer);
            }

            // No replica mints under it. Ending it starts the list of replicas anew.
            if open.ended.is_none() && open.has_all(others) {
                open.end(self.now.advance());
            }
            if open.ended.is_some() && open.has_all(others) {
                closed.push(writer);
            }
        }

        for writer in closed {
            self.raise(writer, CLOSED);
        }
    }

    /// Closes every writer id that has ended. Valid only if no other node holds the shard, as far
    /// as this node knows. The other open writer ids may belong to replicas in a layout version
    /// that this node has not received yet.
    pub fn close_ended_writers(&mut self) {
        // A sole replica is the majority that has the finished conditional writes.
        self.raise(WriterId::REGISTER, self.finished);
        let ended = self
            .open
            .iter()
            .filter(|(_, open)| open.ended.is_some())
            .map(|(writer, _)| *writer);
        for writer in ended.collect::<Vec<_>>() {
            self.raise(writer, CLOSED);
        }
    }

    /// Whether the next batch has to store the shard's row.
    pub fn is_dirty(&self) -> bool {
        self.is_dirty
    }

    /// The clock for the shard's row that the next batch stores.
    pub fn for_row(&mut self) -> Context {
        self.taken_in.raise(self.writer, self.committed);
        self.is_dirty = false;
        self.taken_in.clone()
    }

    /// Has the next batch store the shard's row, because that batch removes tombstones and the
    /// clock takes their place.
    pub fn require_stored(&mut self) {
        self.is_dirty = true;
    }

    /// Has the next batch store the shard's row, for example because the batch that carried it may
    /// have been refused.
    pub fn mark_dirty(&mut self) {
        self.is_dirty = true;
        // A round makes the shard store its row, so the next one is no repetition.
        self.now.advance();
    }

    /// Walks the open writer ids, so it follows only rounds, which walk them too.
    fn assert_invariants(&self) {
        if !cfg!(debug_assertions) {
            return;
        }

        debug_assert!(
            self.is_of_this_copy(self.now),
            "a round that begins now counts"
        );
        for (writer, open) in &self.open {
            debug_assert_ne!(
                self.taken_in.time_of(*writer),
                CLOSED,
                "a closed writer id stays closed"
            );
            debug_assert!(
                open.ended
                    .is_none_or(|ended| open.first_seen < ended && ended <= self.now),
                "a writer id ends after it was seen, and before the next round"
            );
            debug_assert!(
                open.replicas.is_sorted_by(|a, b| a < b),
                "each replica counts once"
            );
        }
    }

    fn has_ended(&mut self, writer: WriterId) {
        if self.taken_in.time_of(writer) != CLOSED {
            self.open.entry(writer).or_default().end(self.now.advance());
        }
    }

    /// Records that every dot of `writer` up to `time` was taken in.
    fn raise(&mut self, writer: WriterId, time: u64) {
        debug_assert!(
            writer != self.writer || time <= self.committed,
            "only its own commits raise the entry of the writer id that mints"
        );
        if self.taken_in.raise(writer, time) {
            self.mark_dirty();
            self.observe(writer);
        }
        if time == CLOSED {
            debug_assert_ne!(
                writer, self.writer,
                "the writer id that mints is never closed"
            );
            self.open.remove(&writer);
        }
    }
}
