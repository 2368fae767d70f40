//! Ranges of keys in the order of their bytes.

use crate::Range;

/// The keys from `low` up to, but not including, `high`.
///
/// The default is all keys, because neither UTF-8 nor an encoded index key has the byte 0xff where a prefix can end.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct KeyRange {
    pub(crate) low: Vec<u8>,
    pub(crate) high: Vec<u8>,
}

impl Default for KeyRange {
    fn default() -> Self {
        Self {
            low: Vec::new(),
            high: vec![0xff],
        }
    }
}

impl KeyRange {
    /// Returns the sort keys within the bounds of `range`.
    pub(crate) fn of(range: &Range) -> Self {
        let mut keys = Self::default();
        if let Some(prefix) = &range.prefix {
            keys = keys.with_prefix(prefix);
        }
        if let Some(start) = &range.start {
            keys = if range.reverse {
                keys.at_most(start)
            } else {
                keys.at_least(start)
            };
        }
        match &range.end {
            Some(end) => keys.before(end, range.reverse),
            None => keys,
        }
    }

    pub(crate) fn with_prefix(self, prefix: impl AsRef<[u8]>) -> Self {
        self.at_least(&prefix)
            .below([prefix.as_ref(), &[0xff]].concat())
    }

    pub(crate) fn at_least(mut self, key: impl AsRef<[u8]>) -> Self {
        self.low = self.low.max(key.as_ref().to_vec());
        self
    }

    pub(crate) fn below(mut self, key: impl AsRef<[u8]>) -> Self {
        self.high = self.high.min(key.as_ref().to_vec());
        self
    }

    pub(crate) fn above(self, key: impl AsRef<[u8]>) -> Self {
        self.at_least([key.as_ref(), &[0]].concat())
    }

    pub(crate) fn at_most(self, key: impl AsRef<[u8]>) -> Self {
        self.below([key.as_ref(), &[0]].concat())
    }

    /// Returns the keys that a listing in this direction reaches after `key`.
    pub(crate) fn after(self, key: impl AsRef<[u8]>, reverse: bool) -> Self {
        if reverse {
            self.below(key)
        } else {
            self.above(key)
        }
    }

    /// Returns the keys that a listing in this direction reaches before `key`.
    pub(crate) fn before(self, key: impl AsRef<[u8]>, reverse: bool) -> Self {
        self.after(key, !reverse)
    }
}
