//! The shard clock: a version vector that records, for each writer id, the time up to which this
//! replica has received all dots of that writer id.
//!
//! ```text
//!                      own commits ──▶ committed ─┐
//!         stored repairs ──▶ taken_in ────────────┴─▶ advertised to other nodes
//!                               └─▶ strips the rows of the batch that stores it, and of later batches
//! ```
//!
//! A *writer id* is the id under which one replica mints dots. To save space, the context entries
//! that the clock covers are removed from a stored item (*stripping*), and added again before a
//! merge (*filling*). A *repair* is one run of anti-entropy for one shard with one peer.
//!
//! * The entry for this replica's own writer id covers what is *committed*, not what is minted.
//!   Otherwise a read would treat a peer's copy of an uncommitted write as overwritten.
//! * A repair raises the entry for the peer's writer id to the time that the peer had committed
//!   when the repair began. This happens once everything that the repair fetched is stored locally.
//! * A writer id has *ended* when it mints no more dots. It is *closed* once this replica has
//!   completed a repair with every other replica, where each repair began after the end and the
//!   peer was in sync.
//! * A repair does not compare values that were *in flight* when it began, so it does not count
//!   towards closing their writer ids (see `in_flight.rs`). An ended writer id has no new values,
//!   so its in-flight values drain however busy the shard is. From then on each of its values is in
//!   some store, and another replica can get the value only from a replica that this replica
//!   repairs with.
//! * The dots of conditional writes belong to [`WriterId::REGISTER`], which belongs to no node. A
//!   finished proposal is stored at a majority. The entry could therefore be raised to a time after
//!   repairs with a majority of in-sync replicas that know the proposals up to that time to be
//!   finished. However, that would discard a proposal that a damaged disk has lost and that only an
//!   unavailable replica still has. The entry therefore waits for all replicas, until a tombstone
//!   is overdue for collection.
//! * Rows are stripped only by a clock that is stored before them or in the same batch. Otherwise a
//!   crash could roll back the clock but keep the rows, and nothing would record which values the
//!   rows had overwritten.

use super::RepairEnd;
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, BTreeSet};
use troupe_base::ids::{NodeId, WriterId};
use troupe_base::limits::OPEN_WRITERS_MAX;
use troupe_causality::{CLOSED, Context};
use troupe_control::layout::ReplicaSet;

/// A logical timestamp that orders the changes of one shard clock relative to the start of
/// anti-entropy repairs.
///
/// It increases whenever the clock learns something new, so repeating a repair that began at the
/// same moment has no effect.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug, Default, Serialize, Deserialize)]
pub struct Moment(pub u64);

impl Moment {
    fn advance(&mut self) -> Moment {
        self.0 += 1;
        *self
    }
}

/// The state that a peer replica reported when an anti-entropy repair with it began.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct PeerSide {
    pub peer: NodeId,
    pub writer: WriterId,
    /// The time up to which the peer had committed every dot of `writer`.
    pub committed: u64,
    /// Whether the peer was in sync, that is, had every write that it ever acknowledged.
    pub is_in_sync: bool,
    /// The time up to which the peer knew all conditional writes to be finished (chosen and stored
    /// at a majority).
    pub finished: u64,
}

/// The progress towards closing one writer id, that is, establishing that it mints no more dots and
/// that this replica has all its surviving values.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Debug, Default)]
struct OpenWriter {
    /// When this replica first saw the writer id.
    first_seen: Moment,
    /// When this replica learned that the writer id mints no more dots. `None` if the writer id may
    /// still be in use.
    ended: Option<Moment>,
    /// A sorted list of replicas. While `ended` is `None`, these are the replicas known not to use
    /// this writer id. Afterwards, they are the in-sync replicas with which this replica has
    /// completed a repair since the end.
    replicas: Vec<NodeId>,
}

impl OpenWriter {
    /// Adds `replica` to the sorted list, unless it is already there. Allocates no spare capacity,
    /// because every shard keeps such a list for each recent crash.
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

/// A version vector for one whole replica. For each writer id, it records the time up to which the
/// replica has received all dots. See the module documentation.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct ShardClock {
    writer: WriterId,
    committed: u64,
    /// For each writer id, the time up to which this replica has received all dots. The entry for
    /// the current writer id is updated only when the shard's metadata row is built, so it may lag
    /// behind `committed`.
    taken_in: Context,
    /// Whether the next batch must store the shard's metadata row, usually because the clock has
    /// changed since that row was last built.
    is_dirty: bool,
    /// The known writer ids that are not closed yet, excluding this replica's current writer id.
    open: BTreeMap<WriterId, OpenWriter>,
    /// The time up to which all conditional writes are known to be stored at a majority, though not
    /// necessarily at this replica.
    finished: u64,
    /// For each other replica, the highest [`PeerSide::finished`] that it has reported in a repair
    /// while it was in sync.
    finished_at: BTreeMap<NodeId, u64>,
    now: Moment,
    /// The moment at which the clock was last reset. Repairs that began earlier refer to data that
    /// this replica has since removed or lost.
    since: Moment,
}

impl ShardClock {
    /// Creates the clock from the value `stored` in the shard's metadata row.
    ///
    /// `writer` is the current writer id, which has committed all dots up to `committed`. `earlier`
    /// lists the writer ids that the shard has used on this node. All of them except `writer` are
    /// marked as ended.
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

    /// Resets the clock to empty, with `writer` as the current writer id. Repairs that began before
    /// the reset no longer count.
    pub(super) fn reset(&mut self, writer: WriterId) {
        let since = self.now.advance();
        *self = ShardClock {
            now: since,
            since,
            ..ShardClock::open(Context::empty(), writer, 0, &[])
        };
    }

    /// Returns whether a repair that began at `began` started after the clock was last reset. An
    /// older repair must be ignored, because it would make the clock cover values that have since
    /// been removed from this replica.
    pub(crate) fn is_of_this_copy(&self, began: Moment) -> bool {
        began >= self.since
    }

    /// Returns the writer id under which this replica currently mints dots.
    pub fn writer(&self) -> WriterId {
        self.writer
    }

    /// The time up to which all dots of the current writer id are committed.
    pub fn committed(&self) -> u64 {
        self.committed
    }

    /// Returns the clock that is sent to other nodes, which use it to restore the full contexts of
    /// this replica's items. It covers the committed dots of the current writer id, and the
    /// received dots of all other writer ids.
    pub fn advertised(&self) -> Context {
        self.known(self.committed)
    }

    /// Returns the clock used to restore the full context of a local item before another replica's
    /// state is merged into it.
    ///
    /// The entry for the current writer id is `minted`, its newest dot time, because every dot that
    /// it has minted is either stored or in flight.
    pub fn known(&self, minted: u64) -> Context {
        let mut known = self.taken_in.clone();
        known.raise(self.writer, minted);
        known
    }

    /// Returns the clock by which the items of the next batch are stripped: context entries that
    /// this clock covers are not stored. If [`ShardClock::is_dirty`], that batch also stores the
    /// clock in the shard's metadata row.
    pub fn strips_by(&self) -> &Context {
        &self.taken_in
    }

    /// Returns the current logical time of this clock. A repair that starts now records this value,
    /// which orders it after everything that the clock has learned so far.
    pub fn moment(&self) -> Moment {
        self.now
    }

    /// Records that the current writer id has committed everything up to `time`.
    pub fn committed_up_to(&mut self, time: u64) {
        self.committed = self.committed.max(time);
    }

    /// Returns a time up to which all conditional writes are known to be finished (chosen and
    /// stored at a majority).
    pub fn finished(&self) -> u64 {
        self.finished
    }

    /// Records that all conditional writes up to `time` are finished (chosen and stored at a
    /// majority).
    pub fn finished_up_to(&mut self, time: u64) {
        self.finished = self.finished.max(time);
    }

    /// Switches to the new writer id `writer`, and marks the previous writer id as ended.
    pub fn writer_begins(&mut self, writer: WriterId) {
        assert_ne!(writer, self.writer, "a retired writer id mints no more");
        self.raise(self.writer, self.committed);
        self.has_ended(self.writer);
        self.writer = writer;
        self.committed = 0;
    }

    /// Starts tracking a writer id seen in an item state or in another node's clock, so that
    /// anti-entropy repairs can later establish that it has ended and close it.
    ///
    /// At most [`OPEN_WRITERS_MAX`] writer ids are tracked. For any further writer id, items keep
    /// their own context entries until a slot is free.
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

    /// Updates the clock after an anti-entropy repair, once everything that the repair fetched is
    /// stored locally. Raises the entries that the repair has covered, and closes writer ids where
    /// possible.
    pub fn repair_is_stored(&mut self, end: &RepairEnd) {
        self.compared(end);
        self.cover_finished(end);
        // The repair has fetched everything that the peer's clock covers.
        let own = self.writer;
        end.clock
            .dots()
            .filter(|dot| dot.writer != own)
            .for_each(|dot| self.raise(dot.writer, dot.time));
        self.assert_invariants();
    }

    /// Records up to which time the repair's peer knows conditional writes to be finished. Then
    /// raises the clock's entry for conditional writes to the lowest such time among all other
    /// replicas.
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

    /// Raises the clock's entry for conditional writes to `time`, but no further than a majority of
    /// `read_set` has reported them as finished. Used when tombstones are overdue for collection
    /// because a replica is unavailable.
    ///
    /// `node` is the local node, whose replica must be in sync.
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

    /// Applies a completed repair: raises the entry for the peer's writer id, and counts the repair
    /// as evidence for ending and closing other writer ids.
    fn compared(&mut self, end: &RepairEnd) {
        let &RepairEnd {
            began,
            side,
            ref others,
            ref in_progress,
            is_answer,
            ..
        } = end;

        // Only local commits raise the entry for this node's writer id. A writer id that has
        // committed nothing is not tracked until an item state names it, because otherwise each
        // crash would leave a closed writer id in every idle shard.
        if side.writer != self.writer && side.committed > 0 {
            self.raise(side.writer, side.committed);
        }

        // Only a response to this replica's own request is evidence, because a request from the
        // peer may predate what this replica has learned.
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
                // The writer id existed before the repair began, and the peer uses a different
                // writer id.
                None => open.first_seen <= began,
                // The repair has fetched all values of the writer id that the peer has.
                Some(ended) => side.is_in_sync && ended <= began,
            };
            if is_evidence {
                open.add(side.peer);
            }

            // No replica uses the writer id, so it has ended. `end` clears the list of replicas for
            // the closing phase.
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

    /// Closes every writer id that has ended, without waiting for repairs, and makes the clock
    /// cover the finished conditional writes. May be called only if this node is the shard's sole
    /// replica according to its layout.
    ///
    /// Writer ids that have not ended stay open, because they may belong to replicas in a layout
    /// version that this node has not received yet.
    pub fn close_ended_writers(&mut self) {
        // A sole replica is a majority by itself, so it has all finished conditional writes.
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

    /// Returns whether the next batch must store the clock in the shard's metadata row.
    pub fn is_dirty(&self) -> bool {
        self.is_dirty
    }

    /// Returns the clock to write to the shard's metadata row in the next batch, and clears the
    /// dirty flag. First raises the current writer id's entry to its committed time.
    pub fn for_row(&mut self) -> Context {
        self.taken_in.raise(self.writer, self.committed);
        self.is_dirty = false;
        self.taken_in.clone()
    }

    /// Forces the next batch to store the clock. Needed when that batch removes tombstones, because
    /// the stored clock then becomes the only record of the deletions.
    pub fn require_stored(&mut self) {
        self.is_dirty = true;
    }

    /// Forces the next batch to store the clock, and advances the clock's logical time. Called when
    /// the clock has changed, or when the batch that contained it may have been rejected.
    pub fn mark_dirty(&mut self) {
        self.is_dirty = true;
        // Advance the moment, so that the next repair is not skipped as a duplicate. A repair makes
        // the shard store its metadata row.
        self.now.advance();
    }

    /// Checks the clock's invariants in debug builds. This iterates over all open writer ids, so it
    /// is called only after a repair, which iterates over them anyway.
    fn assert_invariants(&self) {
        if !cfg!(debug_assertions) {
            return;
        }

        debug_assert!(
            self.is_of_this_copy(self.now),
            "a repair that begins now counts"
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
                "a writer id ends after it was seen, and before the next repair"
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

    /// Records that this replica has received every dot of `writer` up to `time`. A `time` of
    /// `CLOSED` closes the writer id.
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
