use super::{Context, Dot, Expiry};
use serde::{Deserialize, Serialize};
use std::borrow::Cow;
use std::collections::{BTreeMap, BTreeSet};
use troupe_base::ids::WriterId;

/// The value of one write. [`Value::bytes`] tells a value from a deletion.
///
/// A later format version adds a field as a further variant. So that the compiler finds each place
/// that must keep such a field, change a value only through methods that match all variants.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub enum Value<'a> {
    /// The item was deleted.
    Tombstone,
    /// Opaque bytes, perhaps none.
    Bytes(#[serde(borrow, with = "serde_bytes")] Cow<'a, [u8]>),
    /// Opaque bytes until a time.
    Expiring(#[serde(borrow, with = "serde_bytes")] Cow<'a, [u8]>, Expiry),
    /// The tombstone that [`Value::Expiring`] becomes at its time, under the same dot.
    Expired(Expiry),
}

impl<'a> Value<'a> {
    /// Bytes that last until `expiry`, or for ever.
    pub fn until(bytes: Cow<'a, [u8]>, expiry: Option<Expiry>) -> Value<'a> {
        match expiry {
            Some(expiry) => Value::Expiring(bytes, expiry),
            None => Value::Bytes(bytes),
        }
    }

    /// A copy that owns its bytes.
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

    /// The same value, borrowing its bytes.
    pub fn borrowed(&self) -> Value<'_> {
        match self {
            Value::Tombstone => Value::Tombstone,
            Value::Bytes(bytes) => Value::Bytes(Cow::Borrowed(bytes)),
            Value::Expiring(bytes, expiry) => Value::Expiring(Cow::Borrowed(bytes), *expiry),
            Value::Expired(expiry) => Value::Expired(*expiry),
        }
    }

    /// The same value, but it lasts until `expiry`, or for ever. A tombstone stays as it is.
    #[must_use]
    pub fn with_expiry(self, expiry: Option<Expiry>) -> Value<'a> {
        match self {
            Value::Bytes(bytes) | Value::Expiring(bytes, _) => Value::until(bytes, expiry),
            Value::Tombstone | Value::Expired(_) => self,
        }
    }

    /// The bytes; `None` for a tombstone.
    pub fn bytes(&self) -> Option<&[u8]> {
        match self {
            Value::Tombstone | Value::Expired(_) => None,
            Value::Bytes(bytes) | Value::Expiring(bytes, _) => Some(bytes),
        }
    }

    /// Like [`Value::bytes`], for replacing them.
    pub fn bytes_mut(&mut self) -> Option<&mut Cow<'a, [u8]>> {
        match self {
            Value::Tombstone | Value::Expired(_) => None,
            Value::Bytes(bytes) | Value::Expiring(bytes, _) => Some(bytes),
        }
    }

    /// When the bytes expire; `None` if they never do, and for a tombstone.
    pub fn expiry(&self) -> Option<Expiry> {
        match self {
            Value::Expiring(_, expiry) => Some(*expiry),
            Value::Tombstone | Value::Bytes(_) | Value::Expired(_) => None,
        }
    }

    /// When the bytes expire, or when they did; `None` if the value was written without an expiry.
    pub(super) fn written_expiry_mut(&mut self) -> Option<&mut Expiry> {
        match self {
            Value::Expiring(_, expiry) | Value::Expired(expiry) => Some(expiry),
            Value::Tombstone | Value::Bytes(_) => None,
        }
    }
}

/// A live value and the time of its dot.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Sibling<'a> {
    /// The dot's time; its writer id is the branch's.
    pub time: u64,
    #[serde(borrow)]
    pub value: Value<'a>,
}

/// One writer id's part of an item. It covers every dot up to `seen`; the siblings are the live
/// ones.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Branch<'a> {
    /// The writer id that minted the dots.
    pub writer: WriterId,
    /// Every dot of the writer id up to this time is a sibling here, was overwritten, or belongs to
    /// another item. Never below the newest sibling's time.
    pub seen: u64,
    /// Ascending by time.
    pub siblings: Vec<Sibling<'a>>,
}

impl<'a> Branch<'a> {
    /// The time of the newest sibling; `None` without one.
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

/// An item: its live values, and a context that determines which other dots are dead.
///
/// A covered dot that is not a sibling is dead. A dot that is not covered is unknown. Stored states
/// omit part of the context: see [`Item::strip`] and [`Item::fill`].
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct Item<'a> {
    /// Ascending by writer id, each writer id once.
    pub(super) branches: Vec<Branch<'a>>,
    /// Dots above their branch's `seen` that a write has overwritten before they arrived. Raising
    /// `seen` would also declare the dots below them dead, which that write's client may not have
    /// seen.
    pub(super) overwritten: BTreeSet<Dot>,
}

impl<'a> Item<'a> {
    /// An item that was never written.
    pub fn empty() -> Item<'a> {
        Item::default()
    }

    /// The branches, ascending by writer id.
    pub fn branches(&self) -> &[Branch<'a>] {
        &self.branches
    }

    /// Whether it was never written.
    pub fn is_empty(&self) -> bool {
        self.branches.is_empty() && self.overwritten.is_empty()
    }

    /// The writer ids that its context names, some perhaps twice.
    pub fn writers(&self) -> impl Iterator<Item = WriterId> {
        self.branches
            .iter()
            .map(|branch| branch.writer)
            .chain(self.overwritten.iter().map(|dot| dot.writer))
    }

    /// Whether its context covers `dot`, which is then a sibling, or dead.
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

    /// The context of a causality token for this item: the newest live dot of each writer id. It
    /// covers every value that a read returns, and omits writer ids without a live value.
    pub fn token_context(&self) -> Context {
        let newest = |branch: &Branch<'_>| Some((branch.writer, branch.newest_time()?));
        let pairs = self.branches.iter().filter_map(newest).collect();
        Context::from_ascending(pairs).expect("branches ascend by writer, each of them once")
    }

    /// How many writer ids have a live value: as many as the item's token names.
    pub fn live_writer_count(&self) -> usize {
        self.branches
            .iter()
            .filter(|branch| !branch.siblings.is_empty())
            .count()
    }

    /// The writer ids whose live values differ from those in `old`.
    pub fn writers_of_other_values(&self, old: &Item<'_>) -> impl Iterator<Item = WriterId> {
        self.branches
            .iter()
            .map(|branch| branch.writer)
            .filter(move |writer| !self.times(*writer).eq(old.times(*writer)))
    }

    /// The times of a writer id's live values.
    fn times(&self, writer: WriterId) -> impl Iterator<Item = u64> {
        self.branch(writer)
            .into_iter()
            .flat_map(|branch| &branch.siblings)
            .map(|sibling| sibling.time)
    }

    /// Whether a reader who holds `context` has seen every live value.
    pub fn is_covered_by(&self, context: &Context) -> bool {
        self.siblings_not_covered_by(context).next().is_none()
    }

    /// All live values, duplicates included, by writer id and time.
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

    /// Like [`Item::siblings`], mutably, for splitting off and loading out-of-line values.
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

    /// The live values that survive a write with `context`.
    pub fn siblings_not_covered_by(
        &self,
        context: &Context,
    ) -> impl Iterator<Item = (Dot, &Value<'a>)> {
        self.siblings().filter(|(dot, _)| !context.covers(*dot))
    }

    /// The siblings that a reader is shown. An expired value is left out beside one that exists, so
    /// it makes no difference whether a write has discarded it.
    pub(super) fn shown_siblings(&self) -> impl Iterator<Item = (Dot, &Value<'a>)> {
        let is_tombstone = self.is_tombstone();
        self.siblings()
            .filter(move |(_, value)| is_tombstone || !matches!(value, Value::Expired(_)))
    }

    /// The live values as a reader sees them, without duplicates, and without expired ones beside
    /// one that exists. Of equal values, the one that lasts longest stands for all.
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

    /// Whether every live value is a tombstone.
    pub fn is_tombstone(&self) -> bool {
        self.siblings().all(|(_, value)| value.bytes().is_none())
    }

    /// How many values are alive, duplicates included.
    pub fn sibling_count(&self) -> usize {
        self.branches
            .iter()
            .map(|branch| branch.siblings.len())
            .sum()
    }

    /// The bytes of the values whose dots `is_counted` accepts.
    pub fn value_bytes_of(&self, is_counted: impl Fn(Dot) -> bool) -> u64 {
        self.siblings()
            .filter(|(dot, _)| is_counted(*dot))
            .filter_map(|(_, value)| value.bytes())
            .map(|bytes| bytes.len() as u64)
            .sum()
    }

    /// Applies one client write: what `context` covers is discarded, `value` is added as `dot`.
    ///
    /// `dot.time` must exceed every time that its writer id ever minted, here or elsewhere.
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

    /// An item that breaks one of these could be stored, but not decoded again.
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

    /// Discards the siblings in `overwritten`, and keeps there only the dots that no branch covers.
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

    /// The newest time of `writer` that the item's context covers; 0 if none.
    pub fn newest_time_of(&self, writer: WriterId) -> u64 {
        let overwritten = self.overwritten.iter().rfind(|dot| dot.writer == writer);
        overwritten.map_or(self.seen(writer), |dot| dot.time)
    }

    /// The same item with other values under the same dots.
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

    /// The same item, borrowing its values.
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

    /// A copy that borrows nothing.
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
/// A replica's *shard clock* covers every dot that it has received for any item of the shard, so
/// items need not repeat it. A state is *stripped* of the clock when it is stored. It is *filled*
/// with the clock before it is sent or merged (Gonçalves, Almeida, Baquero, Fonte: "Concise
/// server-wide causality management for eventually consistent data stores", DAIS 2015). An item
/// without a row is the empty item: once filled, it declares every dot up to the clock dead.
impl<'a> Item<'a> {
    /// Merges another replica's state of the same item. Both states must be filled.
    ///
    /// This is the join of causal CRDTs: a value on only one side survives unless the other side's
    /// context covers it, and the contexts are joined.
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

    /// Merges `other`, from a replica with clock `theirs`, into this state, from a replica with
    /// clock `ours`. The values are those of merging the filled states, but the result is stripped
    /// by `stripped_by`, which `ours` must cover.
    pub fn merge_stripped(
        &mut self,
        ours: &Context,
        mut other: Item<'a>,
        theirs: &Context,
        stripped_by: &Context,
    ) {
        // Filling both states would add a branch for each writer id of the clocks. Of their clock,
        // only those entries matter that can discard a value here, or that survive the stripping.
        for branch in &self.branches {
            other.cover(branch.writer, theirs.time_of(branch.writer));
        }
        for &(writer, time) in theirs.pairs() {
            if !stripped_by.covers(Dot { writer, time }) {
                other.cover(writer, time);
            }
        }

        // Of our clock, only those entries matter that can discard one of their values.
        for branch in &other.branches {
            if let Some(newest) = branch.newest_time() {
                self.cover(branch.writer, ours.time_of(branch.writer).min(newest));
            }
        }

        self.merge(&other);
        self.strip(stripped_by);
    }

    /// Adds `clock` to the context. States must be filled before they are compared between
    /// replicas.
    pub fn fill(&mut self, clock: &Context) {
        for &(writer, time) in clock.pairs() {
            self.cover(writer, time);
        }
        self.discard_overwritten();
        self.assert_invariants();
    }

    /// Removes from the context what `clock` covers, for storing the state. The clock must be
    /// stored in the same record or earlier. Otherwise a crash loses the knowledge of what was
    /// overwritten, and a late message revives it.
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

    /// Whether `clock` covers the item's whole context. If so, the replica can collect the
    /// tombstone, because its clock still declares those dots dead.
    pub fn is_known_to(&self, clock: &Context) -> bool {
        self.branches.iter().all(|branch| {
            clock.covers(Dot {
                writer: branch.writer,
                time: branch.seen,
            })
        }) && self.overwritten.iter().all(|dot| clock.covers(*dot))
    }
}
