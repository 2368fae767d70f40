use super::{Context, Dot, Expiry};
use serde::{Deserialize, Serialize};
use std::borrow::Cow;
use std::collections::{BTreeMap, BTreeSet};
use troupe_base::ids::WriterId;

/// The value of one write, which may be a tombstone. Use [`Value::bytes`] to distinguish data from
/// a deletion.
///
/// A later format version adds a field by adding a variant. Modify a value only through methods
/// that match on all variants, so that the compiler finds each place that must preserve such a
/// field.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub enum Value<'a> {
    /// The item was deleted.
    Tombstone,
    /// Opaque bytes that never expire. They may be empty.
    Bytes(#[serde(borrow, with = "serde_bytes")] Cow<'a, [u8]>),
    /// Opaque bytes that expire at the given time.
    Expiring(#[serde(borrow, with = "serde_bytes")] Cow<'a, [u8]>, Expiry),
    /// The tombstone that replaces a [`Value::Expiring`] when it expires. The dot stays the same.
    Expired(Expiry),
}

impl<'a> Value<'a> {
    /// Creates a value that expires at `expiry`, or never if `expiry` is `None`.
    pub fn until(bytes: Cow<'a, [u8]>, expiry: Option<Expiry>) -> Value<'a> {
        match expiry {
            Some(expiry) => Value::Expiring(bytes, expiry),
            None => Value::Bytes(bytes),
        }
    }

    /// Converts the value into one that owns its bytes.
    pub fn into_owned(self) -> Value<'static> {
        match self {
            Value::Tombstone => Value::Tombstone,
            Value::Bytes(bytes) => Value::Bytes(Cow::Owned(bytes.into_owned())),
            Value::Expiring(bytes, expiry) => {
                Value::Expiring(Cow::Owned(bytes.into_owned()), expiry)
            }
            Value::Expired(expiry) => Value::Expired(expiry),
        }
    }

    /// Returns a copy of the value that borrows its bytes from `self`.
    pub fn borrowed(&self) -> Value<'_> {
        match self {
            Value::Tombstone => Value::Tombstone,
            Value::Bytes(bytes) => Value::Bytes(Cow::Borrowed(bytes)),
            Value::Expiring(bytes, expiry) => Value::Expiring(Cow::Borrowed(bytes), *expiry),
            Value::Expired(expiry) => Value::Expired(*expiry),
        }
    }

    /// Returns the value with its expiry replaced by `expiry`, where `None` means that it never
    /// expires. A tombstone is returned unchanged.
    #[must_use]
    pub fn with_expiry(self, expiry: Option<Expiry>) -> Value<'a> {
        match self {
            Value::Bytes(bytes) | Value::Expiring(bytes, _) => Value::until(bytes, expiry),
            Value::Tombstone | Value::Expired(_) => self,
        }
    }

    /// Returns the value's bytes, or `None` for a tombstone.
    pub fn bytes(&self) -> Option<&[u8]> {
        match self {
            Value::Tombstone | Value::Expired(_) => None,
            Value::Bytes(bytes) | Value::Expiring(bytes, _) => Some(bytes),
        }
    }

    /// Returns a mutable reference to the value's bytes, or `None` for a tombstone.
    pub fn bytes_mut(&mut self) -> Option<&mut Cow<'a, [u8]>> {
        match self {
            Value::Tombstone | Value::Expired(_) => None,
            Value::Bytes(bytes) | Value::Expiring(bytes, _) => Some(bytes),
        }
    }

    /// Returns when the value expires. Returns `None` if it never expires or is a tombstone.
    pub fn expiry(&self) -> Option<Expiry> {
        match self {
            Value::Expiring(_, expiry) => Some(*expiry),
            Value::Tombstone | Value::Bytes(_) | Value::Expired(_) => None,
        }
    }

    /// Returns the expiry that the value was written with, even if the value has already expired.
    /// Returns `None` if the value was written without an expiry.
    pub(super) fn written_expiry_mut(&mut self) -> Option<&mut Expiry> {
        match self {
            Value::Expiring(_, expiry) | Value::Expired(expiry) => Some(expiry),
            Value::Tombstone | Value::Bytes(_) => None,
        }
    }
}

/// One of an item's current values (possibly a tombstone), with the time of its dot.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Sibling<'a> {
    /// The time of the value's dot. The dot's writer id is that of the enclosing [`Branch`].
    pub time: u64,
    #[serde(borrow)]
    pub value: Value<'a>,
}

/// The part of an item that belongs to one writer id: the current values that this writer id wrote,
/// and the time up to which the item's context covers its dots.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Branch<'a> {
    /// The writer id that minted the dots.
    pub writer: WriterId,
    /// The item's context entry for this writer id. Every dot of the writer id up to this time is
    /// in `siblings`, was overwritten, or belongs to another item. Never below the newest sibling's
    /// time.
    pub seen: u64,
    /// The writer id's values that have not been overwritten, in ascending order of time.
    pub siblings: Vec<Sibling<'a>>,
}

impl<'a> Branch<'a> {
    /// Returns the time of the newest sibling, or `None` if the branch has no siblings.
    pub fn newest_time(&self) -> Option<u64> {
        self.siblings.last().map(|last| last.time)
    }

    fn join(&mut self, theirs: &Branch<'a>) {
        // Our sibling survives if they have it too, or have not seen it.
        self.siblings.retain_mut(|our| {
            let same = theirs
                .siblings
                .binary_search_by_key(&our.time, |their| their.time);
            if let Ok(at) = same {
                our.value.join(&theirs.siblings[at].value);
            }
            same.is_ok() || our.time > theirs.seen
        });

        // Their sibling is added if we have not seen it.
        let unseen = theirs
            .siblings
            .iter()
            .filter(|their| their.time > self.seen);
        self.siblings.extend(unseen.cloned());
        self.seen = self.seen.max(theirs.seen);
    }
}

/// The state of one key: its current values (siblings), and a causal context that records which
/// writes the state has seen.
///
/// A dot that the context covers but that is not a sibling is *dead*: the value was overwritten or
/// discarded. A dot that is not covered is unknown. Stored states omit part of the context: see
/// [`Item::strip`] and [`Item::fill`].
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct Item<'a> {
    /// One branch per writer id, sorted by writer id.
    pub(super) branches: Vec<Branch<'a>>,
    /// Individual dots that a write has overwritten before they reached this replica. Each is above
    /// the `seen` time of its branch. Raising `seen` instead would also mark the earlier dots as
    /// overwritten, although the writing client may not have seen them.
    pub(super) overwritten: BTreeSet<Dot>,
}

impl<'a> Item<'a> {
    /// Returns the state of an item that was never written.
    pub fn empty() -> Item<'a> {
        Item::default()
    }

    /// Returns the item's branches, one per writer id, sorted by writer id.
    pub fn branches(&self) -> &[Branch<'a>] {
        &self.branches
    }

    /// Returns whether the item has neither values nor a context, like an item that was never
    /// written.
    pub fn is_empty(&self) -> bool {
        self.branches.is_empty() && self.overwritten.is_empty()
    }

    /// Returns the writer ids in the item's context. A writer id may appear more than once.
    pub fn writers(&self) -> impl Iterator<Item = WriterId> {
        self.branches
            .iter()
            .map(|branch| branch.writer)
            .chain(self.overwritten.iter().map(|dot| dot.writer))
    }

    /// Returns whether the item's context covers `dot`. A covered dot is either a current sibling
    /// or has been overwritten.
    pub fn covers(&self, dot: Dot) -> bool {
        dot.time <= self.seen(dot.writer) || self.overwritten.contains(&dot)
    }

    fn branch(&self, writer: WriterId) -> Option<&Branch<'a>> {
        self.branches
            .binary_search_by_key(&writer, |branch| branch.writer)
            .ok()
            .map(|at| &self.branches[at])
    }

    fn seen(&self, writer: WriterId) -> u64 {
        self.branch(writer).map_or(0, |branch| branch.seen)
    }

    /// Returns the context for this item's causality token: the dot of the newest sibling of each
    /// writer id. The context covers every value that a read returns, and omits writer ids that
    /// have no sibling.
    pub fn token_context(&self) -> Context {
        let newest = |branch: &Branch<'_>| Some((branch.writer, branch.newest_time()?));
        let pairs = self.branches.iter().filter_map(newest).collect();
        Context::from_ascending(pairs).expect("branches ascend by writer, each of them once")
    }

    /// Returns the number of writer ids that have at least one sibling. This is the number of
    /// writer ids in the item's causality token.
    pub fn live_writer_count(&self) -> usize {
        self.branches
            .iter()
            .filter(|branch| !branch.siblings.is_empty())
            .count()
    }

    /// Returns the writer ids of this item whose siblings have different dots than in `old`.
    pub fn writers_of_other_values(&self, old: &Item<'_>) -> impl Iterator<Item = WriterId> {
        self.branches
            .iter()
            .map(|branch| branch.writer)
            .filter(move |writer| !self.times(*writer).eq(old.times(*writer)))
    }

    /// Returns the dot times of the siblings that `writer` wrote.
    fn times(&self, writer: WriterId) -> impl Iterator<Item = u64> {
        self.branch(writer)
            .into_iter()
            .flat_map(|branch| &branch.siblings)
            .map(|sibling| sibling.time)
    }

    /// Returns whether `context` covers every sibling, so that a reader with this context has seen
    /// all current values.
    pub fn is_covered_by(&self, context: &Context) -> bool {
        self.siblings_not_covered_by(context).next().is_none()
    }

    /// Returns all siblings with their dots, ordered by writer id and time. Tombstones and equal
    /// values are included.
    pub fn siblings(&self) -> impl Iterator<Item = (Dot, &Value<'a>)> {
        self.branches.iter().flat_map(|branch| {
            branch.siblings.iter().map(|sibling| {
                (
                    Dot {
                        writer: branch.writer,
                        time: sibling.time,
                    },
                    &sibling.value,
                )
            })
        })
    }

    /// Like [`Item::siblings`], but returns mutable values. Used to split off and load values that
    /// are stored out of line.
    pub fn siblings_mut(&mut self) -> impl Iterator<Item = (Dot, &mut Value<'a>)> {
        self.branches.iter_mut().flat_map(|branch| {
            let writer = branch.writer;
            branch.siblings.iter_mut().map(move |sibling| {
                (
                    Dot {
                        writer,
                        time: sibling.time,
                    },
                    &mut sibling.value,
                )
            })
        })
    }

    /// Returns the siblings that `context` does not cover. A write with that context would keep
    /// them.
    pub fn siblings_not_covered_by(
        &self,
        context: &Context,
    ) -> impl Iterator<Item = (Dot, &Value<'a>)> {
        self.siblings().filter(|(dot, _)| !context.covers(*dot))
    }

    /// Returns the siblings that are visible to a reader. Tombstones of expired values are omitted
    /// if the item has any value that is not a tombstone, so the result is the same whether or not
    /// a write has already discarded them.
    pub(super) fn shown_siblings(&self) -> impl Iterator<Item = (Dot, &Value<'a>)> {
        let is_tombstone = self.is_tombstone();
        self.siblings()
            .filter(move |(_, value)| is_tombstone || !matches!(value, Value::Expired(_)))
    }

    /// Returns the values that a read returns. Equal values are returned once, as the copy that
    /// expires last. Tombstones of expired values are omitted if the item has any value that is not
    /// a tombstone.
    pub fn values(&self) -> Vec<&Value<'a>> {
        if self.sibling_count() <= 1 {
            return self.siblings().map(|(_, value)| value).collect();
        }

        let mut values: Vec<&Value<'a>> = Vec::new();
        let mut places = BTreeMap::new();
        for (_, value) in self.shown_siblings() {
            let at = *places.entry(value.bytes()).or_insert(values.len());
            match values.get_mut(at) {
                None => values.push(value),
                Some(equal) if value.outlasts(equal) => *equal = value,
                Some(_) => {}
            }
        }
        values
    }

    /// Returns whether all siblings are tombstones. This is also true for an item without siblings.
    pub fn is_tombstone(&self) -> bool {
        self.siblings().all(|(_, value)| value.bytes().is_none())
    }

    /// Returns the number of siblings, including tombstones and equal values.
    pub fn sibling_count(&self) -> usize {
        self.branches
            .iter()
            .map(|branch| branch.siblings.len())
            .sum()
    }

    /// Returns the total size in bytes of the values for whose dots `is_counted` returns true.
    pub fn value_bytes_of(&self, is_counted: impl Fn(Dot) -> bool) -> u64 {
        self.siblings()
            .filter(|(dot, _)| is_counted(*dot))
            .filter_map(|(_, value)| value.bytes())
            .map(|bytes| bytes.len() as u64)
            .sum()
    }

    /// Applies one client write: discards the values that `context` covers, and adds `value` as a
    /// sibling with the version `dot`.
    ///
    /// `dot.time` must be greater than every time that its writer id has minted before, for this
    /// item or any other.
    pub fn write(&mut self, dot: Dot, context: &Context, value: Value<'a>) {
        if let Some(only) = context.only_dot() {
            self.overwritten.insert(only);
        } else {
            for &(writer, time) in context.pairs() {
                self.branch_mut(writer).join(&Branch {
                    writer,
                    seen: time,
                    siblings: Vec::new(),
                });
            }
        }

        let branch = self.branch_mut(dot.writer);
        debug_assert!(
            branch.seen < dot.time,
            "{dot:?} is not above {}",
            branch.seen
        );
        branch.siblings.push(Sibling {
            time: dot.time,
            value,
        });
        branch.seen = dot.time;

        self.discard_overwritten();
        debug_assert!(
            context.dots().all(|seen| self.covers(seen)),
            "an item remembers what a write has overwritten"
        );
        self.assert_invariants();
    }

    /// Checks the item's invariants in debug builds. An item that violates them could be stored,
    /// but not decoded again.
    fn assert_invariants(&self) {
        if !cfg!(debug_assertions) {
            return;
        }

        debug_assert!(self.is_well_formed(), "branches and siblings ascend");
        for branch in &self.branches {
            debug_assert!(
                branch.newest_time() <= Some(branch.seen),
                "the context covers every sibling"
            );
        }
        for dot in &self.overwritten {
            debug_assert!(
                self.branch(dot.writer)
                    .is_none_or(|branch| branch.seen < dot.time),
                "a single overwritten dot lies above its branch"
            );
        }
    }

    /// Removes from `overwritten` each dot that a branch now covers, and discards the sibling with
    /// that dot if there is one.
    fn discard_overwritten(&mut self) {
        self.overwritten.retain(|dot| {
            let mut branches = self.branches.iter_mut();
            let covering =
                branches.find(|branch| branch.writer == dot.writer && branch.seen >= dot.time);
            let Some(branch) = covering else { return true };
            branch.siblings.retain(|sibling| sibling.time != dot.time);
            false
        });
    }

    /// Returns the newest time of `writer` that the item's context covers, or 0 if it covers no dot
    /// of `writer`.
    pub fn newest_time_of(&self, writer: WriterId) -> u64 {
        let overwritten = self.overwritten.iter().rfind(|dot| dot.writer == writer);
        overwritten.map_or(self.seen(writer), |dot| dot.time)
    }

    /// Applies `map` to each value. The dots and the context stay the same.
    #[must_use]
    pub fn map_values<'b>(self, mut map: impl FnMut(Value<'a>) -> Value<'b>) -> Item<'b> {
        let branches = self.branches.into_iter().map(|branch| Branch {
            writer: branch.writer,
            seen: branch.seen,
            siblings: branch
                .siblings
                .into_iter()
                .map(|sibling| Sibling {
                    time: sibling.time,
                    value: map(sibling.value),
                })
                .collect(),
        });
        Item {
            branches: branches.collect(),
            overwritten: self.overwritten,
        }
    }

    /// Returns a copy of the item that borrows its values from `self`.
    pub fn borrowed(&self) -> Item<'_> {
        let branches = self.branches.iter().map(|branch| Branch {
            writer: branch.writer,
            seen: branch.seen,
            siblings: branch
                .siblings
                .iter()
                .map(|sibling| Sibling {
                    time: sibling.time,
                    value: sibling.value.borrowed(),
                })
                .collect(),
        });
        Item {
            branches: branches.collect(),
            overwritten: self.overwritten.clone(),
        }
    }

    /// Converts the item into one that owns its values.
    pub fn into_owned(self) -> Item<'static> {
        self.map_values(Value::into_owned)
    }

    fn branch_mut(&mut self, writer: WriterId) -> &mut Branch<'a> {
        let at = match self
            .branches
            .binary_search_by_key(&writer, |branch| branch.writer)
        {
            Ok(at) => at,
            Err(at) => {
                self.branches.insert(
                    at,
                    Branch {
                        writer,
                        seen: 0,
                        siblings: Vec::new(),
                    },
                );
                at
            }
        };
        &mut self.branches[at]
    }
}

/// Merging the states of an item, and keeping stored contexts small.
///
/// A replica's *shard clock* is a version vector that covers dots which the replica has received
/// for any item of the shard, so items need not repeat that information. Before a state is stored,
/// it is *stripped*: the context entries that the clock covers are removed. Before a state is
/// merged, it is *filled*: the clock is added back (Gonçalves, Almeida, Baquero, Fonte: "Concise
/// server-wide causality management for eventually consistent data stores", DAIS 2015). An item
/// without a row is the empty item. Once filled, the empty item marks every dot up to the clock as
/// overwritten.
impl<'a> Item<'a> {
    /// Merges another replica's state of the same item into this state. Both states must first be
    /// filled with their replica's shard clock (see [`Item::fill`]).
    ///
    /// This is the join of causal CRDTs: a value that only one side has is kept unless the other
    /// side's context covers it, and the contexts are joined.
    pub fn merge(&mut self, other: &Item<'a>) {
        for theirs in &other.branches {
            self.branch_mut(theirs.writer).join(theirs);
        }
        self.overwritten.extend(&other.overwritten);
        self.discard_overwritten();

        debug_assert!(
            other.siblings().all(|(dot, _)| self.covers(dot)),
            "a merged value is a sibling, or dead"
        );
        self.assert_invariants();
    }

    /// Merges two stripped states without filling them completely. `ours` is the shard clock of
    /// this state's replica, and `theirs` is the shard clock of the replica that sent `other`.
    ///
    /// The resulting values are the same as from [`Item::merge`] on the filled states. The result
    /// is stripped by `stripped_by`, which `ours` must cover.
    pub fn merge_stripped(
        &mut self,
        ours: &Context,
        mut other: Item<'a>,
        theirs: &Context,
        stripped_by: &Context,
    ) {
        // Filling both states would add a branch for each writer id in the clocks. From their
        // clock, we only need the entries that can discard one of our values, or that remain after
        // stripping.
        for branch in &self.branches {
            other.cover(branch.writer, theirs.time_of(branch.writer));
        }
        for &(writer, time) in theirs.pairs() {
            if !stripped_by.covers(Dot { writer, time }) {
                other.cover(writer, time);
            }
        }

        // From our clock, we only need the entries that can discard one of their values.
        for branch in &other.branches {
            if let Some(newest) = branch.newest_time() {
                self.cover(branch.writer, ours.time_of(branch.writer).min(newest));
            }
        }

        self.merge(&other);
        self.strip(stripped_by);
    }

    /// Adds the shard clock `clock` to the item's context, which reverses [`Item::strip`]. States
    /// of different replicas must be filled before they are compared or merged.
    pub fn fill(&mut self, clock: &Context) {
        for &(writer, time) in clock.pairs() {
            self.cover(writer, time);
        }
        self.discard_overwritten();
        self.assert_invariants();
    }

    /// Removes the context entries that the shard clock `clock` covers, so that the item takes less
    /// space when stored.
    ///
    /// The clock must be stored together with the item or earlier. Otherwise a crash loses the
    /// record of which values were overwritten, and a delayed message can bring them back.
    pub fn strip(&mut self, clock: &Context) {
        self.branches.retain_mut(|branch| {
            if clock.covers(Dot {
                writer: branch.writer,
                time: branch.seen,
            }) {
                branch.seen = branch.newest_time().unwrap_or(0);
            }
            branch.seen > 0
        });
        self.overwritten.retain(|dot| !clock.covers(*dot));
        self.assert_invariants();
    }

    fn cover(&mut self, writer: WriterId, time: u64) {
        if time > 0 {
            let branch = self.branch_mut(writer);
            branch.seen = branch.seen.max(time);
        }
    }

    /// Returns whether the shard clock `clock` covers the item's whole context. If so, the replica
    /// can garbage-collect the item's tombstone, because the clock still marks those dots as
    /// overwritten.
    pub fn is_known_to(&self, clock: &Context) -> bool {
        self.branches.iter().all(|branch| {
            clock.covers(Dot {
                writer: branch.writer,
                time: branch.seen,
            })
        }) && self.overwritten.iter().all(|dot| clock.covers(*dot))
    }
}
