//! The oracle: causal histories as plain sets, without vectors or clocks.
//!
//! Every write that a client tries has a number and the set of writes that its token covered. A
//! store must return those of an item's applied writes that no other applied write covers.

use crate::keyspace::{ITEM_COUNT, ItemIndex};
use crate::token::Token;
use std::collections::BTreeMap;
use troupe_base::ids::WriterId;
use troupe_causality::{CLOSED, Context, Dot};

/// The most writes that one run tries.
pub(crate) const WRITES_MAX: usize = 512;

/// Write numbers reserved for the end of a run.
const LAST_WRITES: usize = 2 + 2 * ITEM_COUNT;

/// One write that a client tried.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub(crate) struct WriteId(pub(crate) usize);

/// A set of writes.
#[derive(Clone, Copy, PartialEq, Eq, Default)]
pub(crate) struct Writes([u64; WRITES_MAX / 64]);

impl Writes {
    pub(crate) fn insert(&mut self, id: WriteId) {
        self.0[id.0 / 64] |= 1 << (id.0 % 64);
    }

    pub(crate) fn contains(&self, id: WriteId) -> bool {
        self.0[id.0 / 64] & (1 << (id.0 % 64)) != 0
    }

    pub(crate) fn extend(&mut self, other: &Writes) {
        for (word, other) in self.0.iter_mut().zip(other.0) {
            *word |= other;
        }
    }

    pub(crate) fn without(mut self, other: &Writes) -> Writes {
        for (word, other) in self.0.iter_mut().zip(other.0) {
            *word &= !other;
        }
        self
    }

    pub(crate) fn both(mut self, other: &Writes) -> Writes {
        for (word, other) in self.0.iter_mut().zip(other.0) {
            *word &= other;
        }
        self
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.0 == [0; WRITES_MAX / 64]
    }

    pub(crate) fn is_subset(&self, other: &Writes) -> bool {
        self.without(other).is_empty()
    }

    pub(crate) fn iter(self) -> impl Iterator<Item = WriteId> {
        let words = self
            .0
            .into_iter()
            .enumerate()
            .filter(|(_, word)| *word != 0);
        words.flat_map(|(at, word)| {
            (0..64)
                .filter(move |bit| word & (1 << bit) != 0)
                .map(move |bit| WriteId(at * 64 + bit))
        })
    }
}

impl FromIterator<WriteId> for Writes {
    fn from_iter<I: IntoIterator<Item = WriteId>>(ids: I) -> Writes {
        let mut writes = Writes::default();
        ids.into_iter().for_each(|id| writes.insert(id));
        writes
    }
}

impl std::fmt::Debug for Writes {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_set().entries(self.iter().map(|id| id.0)).finish()
    }
}

/// The outcome that the client received for its write.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Fate {
    /// No answer yet, or an unknown outcome.
    Open,
    /// It is durable.
    Acknowledged,
    /// It was not applied.
    Refused,
}

/// One write that a client tried.
#[derive(Debug)]
pub(crate) struct Tried {
    pub(crate) item: ItemIndex,
    /// `None` deletes.
    pub(crate) value: Option<Vec<u8>>,
    /// What the token covered.
    pub(crate) past: Writes,
    pub(crate) dot: Option<Dot>,
    pub(crate) fate: Fate,
    /// The token that a plain write is answered with.
    pub(crate) receipt: Option<Token>,
}

/// The history of one item on one disk.
#[derive(Clone, Copy, PartialEq, Eq, Default, Debug)]
pub(crate) struct History {
    /// Every write that was applied, or covered by one that was: what a reader has seen.
    pub(crate) known: Writes,
    /// Those of them that the token of an applied write covered.
    covered: Writes,
}

impl History {
    /// The writes that a read must return.
    pub(crate) fn live(&self) -> Writes {
        self.known.without(&self.covered)
    }

    /// The history in which all `known` writes but the `live` ones are overwritten.
    pub(crate) fn with_live(known: Writes, live: &Writes) -> History {
        History {
            known,
            covered: known.without(live),
        }
    }

    /// Adds the history of another replica.
    pub(crate) fn join(&mut self, other: &History) {
        self.known.extend(&other.known);
        self.covered.extend(&other.covered);
    }

    /// Marks as overwritten the writes that another replica does not know although it has closed
    /// their writer id.
    pub(crate) fn bury(&mut self, oracle: &Oracle, known_there: &Writes, closed_there: &Context) {
        for id in self.known.without(known_there).iter() {
            let dot = oracle.tried(id).dot;
            if dot.is_some_and(|dot| closed_there.time_of(dot.writer) == CLOSED) {
                self.covered.insert(id);
            }
        }
    }

    fn apply(&mut self, id: WriteId, past: &Writes) {
        self.known.extend(past);
        self.known.insert(id);
        self.covered.extend(past);
    }
}

/// The histories of all items on one disk.
#[derive(Clone, Copy, PartialEq, Eq, Default)]
pub(crate) struct Histories([History; ITEM_COUNT]);

impl Histories {
    pub(crate) fn of(&self, item: ItemIndex) -> &History {
        &self.0[item.0]
    }

    /// Removes the item and its history.
    pub(crate) fn forget(&mut self, item: ItemIndex) {
        self.0[item.0] = History::default();
    }

    /// Collects the item's tombstone: every known write of the item is now overwritten.
    pub(crate) fn collect_tombstone(&mut self, item: ItemIndex) {
        self.0[item.0].covered = self.0[item.0].known;
    }

    /// Accepts `returned` as the live ones among these writes. Some replicas still hold them and
    /// others know that they are overwritten, so either answer is valid until the replicas
    /// converge.
    pub(crate) fn accept_as_live(&mut self, item: ItemIndex, unsure: &Writes, returned: &Writes) {
        let history = &mut self.0[item.0];
        let unsure = history.known.both(unsure);
        history.covered = history.covered.without(&unsure);
        history.covered.extend(&unsure.without(returned));
    }

    /// Removes these writes from the item's history. Other replicas still know them.
    pub(crate) fn remove_from_history(&mut self, item: ItemIndex, writes: &Writes) {
        let history = &mut self.0[item.0];
        *history = History {
            known: history.known.without(writes),
            covered: history.covered.without(writes),
        };
    }

    /// Merges another replica's history of an item.
    pub(crate) fn join(&mut self, item: ItemIndex, other: &History) {
        self.0[item.0].join(other);
    }
}

/// Every write that was ever tried.
#[derive(Default)]
pub(crate) struct Oracle {
    tried: Vec<Tried>,
    by_dot: BTreeMap<Dot, WriteId>,
    /// The writes that some disk held at some time.
    pub(crate) ever_held: Writes,
    pub(crate) acknowledged: Writes,
    /// Tombstones that some replica collected, and the writes that they covered. Every replica may
    /// treat them as overwritten.
    pub(crate) buried: Writes,
    /// Writes that were promised to no client, on a disk that lost its shard clock. The values that
    /// they overwrote may reappear beside them.
    pub(crate) torn: Writes,
}

impl Oracle {
    pub(crate) fn are_deletions(&self, writes: &Writes) -> bool {
        writes.iter().all(|id| self.tried(id).value.is_none())
    }

    pub(crate) fn try_write(&mut self, item: ItemIndex, is_delete: bool, past: Writes) -> WriteId {
        let id = WriteId(self.tried.len());
        // Values differ in length, so that a wrong byte counter is detected.
        let value = format!("{:0width$}", id.0, width = 4 + id.0 % 5).into_bytes();
        let value = (!is_delete).then_some(value);
        self.tried.push(Tried {
            item,
            value,
            past,
            dot: None,
            fate: Fate::Open,
            receipt: None,
        });
        id
    }

    pub(crate) fn has_capacity(&self, writes: usize) -> bool {
        self.tried.len() + writes + LAST_WRITES <= WRITES_MAX
    }

    pub(crate) fn tried(&self, id: WriteId) -> &Tried {
        &self.tried[id.0]
    }

    /// The writes of an item that are covered by the token of a write that may have been applied.
    pub(crate) fn covered(&self, item: ItemIndex) -> Writes {
        let mut covered = Writes::default();
        let tried = self
            .tried
            .iter()
            .filter(|tried| tried.item == item && tried.fate != Fate::Refused);
        tried.for_each(|tried| covered.extend(&tried.past));
        covered
    }

    /// The times of every dot that a writer id minted.
    pub(crate) fn minted(&self, writer: WriterId) -> impl Iterator<Item = u64> {
        self.by_dot
            .keys()
            .filter(move |dot| dot.writer == writer)
            .map(|dot| dot.time)
    }

    /// Every dot that was minted, and for which write.
    pub(crate) fn dots(&self) -> impl Iterator<Item = (Dot, WriteId)> {
        self.by_dot.iter().map(|(dot, id)| (*dot, *id))
    }

    pub(crate) fn by_dot(&self, dot: Dot) -> Option<WriteId> {
        self.by_dot.get(&dot).copied()
    }

    pub(crate) fn name(&mut self, id: WriteId, dot: Dot) {
        self.by_dot.insert(dot, id);
        self.tried[id.0].dot = Some(dot);
    }

    /// Takes back the dot of a write that no disk has stored.
    pub(crate) fn unname(&mut self, id: WriteId) {
        if let Some(dot) = self.tried[id.0].dot.take() {
            self.by_dot.remove(&dot);
        }
    }

    /// Records what a conditional write overwrites, which is known only once it is decided.
    pub(crate) fn overwrites(&mut self, id: WriteId, past: Writes) {
        self.tried[id.0].past = past;
    }

    pub(crate) fn record_receipt(&mut self, id: WriteId, receipt: Token) {
        self.tried[id.0].receipt = Some(receipt);
    }

    pub(crate) fn record_outcome(&mut self, id: WriteId, fate: Fate) {
        self.tried[id.0].fate = fate;
        if fate == Fate::Acknowledged {
            self.acknowledged.insert(id);
        }
    }

    /// Applies the write to a disk's histories.
    pub(crate) fn apply(&self, held: &mut Histories, id: WriteId) {
        let Tried { item, past, .. } = &self.tried[id.0];
        held.0[item.0].apply(id, past);
    }

    /// Records that a disk stored the write.
    pub(crate) fn stored(&mut self, id: WriteId) {
        self.ever_held.insert(id);
    }
}
