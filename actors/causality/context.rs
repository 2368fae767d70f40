use super::Dot;
use serde::{Deserialize, Deserializer, Serialize};
use troupe_base::ids::WriterId;

/// The time that marks a writer id as closed in a [`Context`]. A closed writer id mints no more
/// dots, and the context covers all of its dots.
pub const CLOSED: u64 = u64::MAX;

/// A sentinel pair that marks a context created by [`Context::only`]. Real writer ids are random,
/// so they do not collide with this one.
const ONLY: (WriterId, u64) = (WriterId(u64::from_be_bytes(*b"only dot")), 1);

/// A version vector: a set of dots (write versions) that is stored as one time per writer id, and
/// covers every dot of that writer id up to that time.
///
/// The context of a causality token may instead cover a single dot. See [`Context::only`].
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize)]
pub struct Context {
    /// The newest covered time of each writer id, sorted by writer id and without duplicates.
    pairs: Vec<(WriterId, u64)>,
}

impl Context {
    /// Returns a context that covers no dots, as used by a write without a causality token.
    pub fn empty() -> Context {
        Context::default()
    }

    /// Returns a context that covers `dot` and all earlier dots of the same writer id.
    pub fn of(dot: Dot) -> Context {
        Context {
            pairs: vec![(dot.writer, dot.time)],
        }
    }

    /// Returns a context that covers exactly `dot`, and not the earlier dots of its writer id.
    ///
    /// The result is only for causality tokens. Do not use it with [`Context::raise`] or
    /// [`Context::join`].
    pub fn only(dot: Dot) -> Context {
        let mut only = Context::of(dot);
        only.raise(ONLY.0, ONLY.1);
        only
    }

    /// Returns the single covered dot if the context was created by [`Context::only`], and `None`
    /// otherwise.
    pub(super) fn only_dot(&self) -> Option<Dot> {
        match *self.pairs {
            [ONLY, (writer, time)] | [(writer, time), ONLY] => Some(Dot { writer, time }),
            _ => None,
        }
    }

    /// Returns the newest covered dot of each writer id.
    pub fn dots(&self) -> impl Iterator<Item = Dot> {
        self.pairs
            .iter()
            .filter(|pair| **pair != ONLY)
            .map(|&(writer, time)| Dot { writer, time })
    }

    /// Creates a context from `(writer id, time)` pairs. Returns `None` unless the pairs are in
    /// strictly ascending order of writer id.
    pub fn from_ascending(pairs: Vec<(WriterId, u64)>) -> Option<Context> {
        pairs
            .is_sorted_by(|a, b| a.0 < b.0)
            .then_some(Context { pairs })
    }

    /// Returns the `(writer id, time)` pairs, sorted by writer id.
    pub fn pairs(&self) -> &[(WriterId, u64)] {
        &self.pairs
    }

    /// Returns the newest time of `writer` that the context covers. Returns 0 if no dot of `writer`
    /// is covered, and [`CLOSED`] if `writer` is closed, so that all of its dots are covered.
    pub fn time_of(&self, writer: WriterId) -> u64 {
        self.pairs
            .binary_search_by_key(&writer, |pair| pair.0)
            .map_or(0, |at| self.pairs[at].1)
    }

    /// Returns whether the context includes `dot`, which means that the write is in the context's
    /// causal past.
    pub fn covers(&self, dot: Dot) -> bool {
        self.only_dot()
            .map_or_else(|| dot.time <= self.time_of(dot.writer), |only| only == dot)
    }

    /// Extends the context to cover all dots of `writer` up to `time`. Returns whether the context
    /// changed.
    pub fn raise(&mut self, writer: WriterId, time: u64) -> bool {
        match self.pairs.binary_search_by_key(&writer, |pair| pair.0) {
            Ok(at) if self.pairs[at].1 < time => self.pairs[at].1 = time,
            Err(at) if time > 0 => self.pairs.insert(at, (writer, time)),
            Ok(_) | Err(_) => return false,
        }
        true
    }

    /// Extends the context to everything that `other` covers.
    pub fn join(&mut self, other: &Context) {
        for &(writer, time) in &other.pairs {
            self.raise(writer, time);
        }
    }
}

impl<'de> Deserialize<'de> for Context {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Context, D::Error> {
        let pairs = Vec::deserialize(deserializer)?;
        Context::from_ascending(pairs).ok_or_else(|| {
            serde::de::Error::custom("the writer ids of a context are not in ascending order")
        })
    }
}
