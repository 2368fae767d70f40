use super::Dot;
use serde::{Deserialize, Deserializer, Serialize};
use troupe_base::ids::WriterId;

/// The time of a closed writer id: it mints no more dots, and all of its dots are covered.
pub const CLOSED: u64 = u64::MAX;

/// The pair that marks the context of [`Context::only`]. Writer ids are random, so no shard has
/// this one.
const ONLY: (WriterId, u64) = (WriterId(u64::from_be_bytes(*b"only dot")), 1);

/// A version vector. For each writer id it covers every dot up to a time. That of a token may cover
/// a single dot instead.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize)]
pub struct Context {
    /// Ascending by writer id, each writer id once.
    pairs: Vec<(WriterId, u64)>,
}

impl Context {
    /// Covers nothing: the context of a write without a token.
    pub fn empty() -> Context {
        Context::default()
    }

    /// Covers `dot` and the earlier dots of its writer id.
    pub fn of(dot: Dot) -> Context {
        Context {
            pairs: vec![(dot.writer, dot.time)],
        }
    }

    /// Covers `dot` and no other. It is for tokens, and must not be raised or joined.
    pub fn only(dot: Dot) -> Context {
        let mut only = Context::of(dot);
        only.raise(ONLY.0, ONLY.1);
        only
    }

    /// The dot of a context that [`Context::only`] has made.
    pub(super) fn only_dot(&self) -> Option<Dot> {
        match *self.pairs {
            [ONLY, (writer, time)] | [(writer, time), ONLY] => Some(Dot { writer, time }),
            _ => None,
        }
    }

    /// The newest dot that it covers of each writer id.
    pub fn dots(&self) -> impl Iterator<Item = Dot> {
        self.pairs
            .iter()
            .filter(|pair| **pair != ONLY)
            .map(|&(writer, time)| Dot { writer, time })
    }

    /// Takes pairs that already ascend strictly by writer id; `None` if they do not.
    pub fn from_ascending(pairs: Vec<(WriterId, u64)>) -> Option<Context> {
        pairs
            .is_sorted_by(|a, b| a.0 < b.0)
            .then_some(Context { pairs })
    }

    /// The pairs, ascending by writer id.
    pub fn pairs(&self) -> &[(WriterId, u64)] {
        &self.pairs
    }

    /// The newest time of `writer` that is covered; 0 if none is, [`CLOSED`] if all are and no
    /// other will come.
    pub fn time_of(&self, writer: WriterId) -> u64 {
        self.pairs
            .binary_search_by_key(&writer, |pair| pair.0)
            .map_or(0, |at| self.pairs[at].1)
    }

    /// Whether the write `dot` lies in the causal past that the context describes.
    pub fn covers(&self, dot: Dot) -> bool {
        self.only_dot()
            .map_or_else(|| dot.time <= self.time_of(dot.writer), |only| only == dot)
    }

    /// Extends the context to the writer id's dots up to `time`. Returns whether it changed.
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
        Context::from_ascending(pairs)
            .ok_or_else(|| serde::de::Error::custom("writers do not ascend"))
    }
}
