//! The rate limit of the log. It applies to each log statement separately, so no statement needs a limit of its own.

use super::limits::{EQUAL_LINES_MAX, SITE_LINES_MAX};
use log::Level;
use std::collections::BTreeMap;
use std::hash::{BuildHasher, RandomState};

/// A log statement.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub(super) struct Site {
    pub(super) module: &'static str,
    pub(super) line: u32,
    pub(super) level: Level,
}

/// The lines of one statement that were left out in a window.
#[derive(Default, PartialEq, Eq, Debug)]
pub(super) struct Suppressed {
    pub(super) count: u64,
    pub(super) last: String,
}

/// The lines of the current window.
#[derive(Default)]
pub(super) struct Limiter {
    hasher: RandomState,
    /// Hashes of the lines that were written.
    written: BTreeMap<Site, Vec<u64>>,
    suppressed: BTreeMap<Site, Suppressed>,
}

impl Limiter {
    /// Counts a line, and returns whether to write it.
    pub(super) fn admit(&mut self, site: Site, text: String) -> bool {
        let (hash, written) = (self.hasher.hash_one(&text), self.written.entry(site).or_default());
        let equal = written.iter().filter(|earlier| **earlier == hash);
        if written.len() < SITE_LINES_MAX && equal.count() < EQUAL_LINES_MAX {
            written.push(hash);
            return true;
        }
        let suppressed = self.suppressed.entry(site).or_default();
        *suppressed = Suppressed { count: suppressed.count + 1, last: text };
        false
    }

    /// Begins the next window, and returns the lines that this one suppressed.
    pub(super) fn end_window(&mut self) -> BTreeMap<Site, Suppressed> {
        std::mem::take(self).suppressed
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const SITE: Site = Site { module: "troupe", line: 1, level: Level::Error };

    #[test]
    fn a_repeated_line_is_counted_and_hides_no_other() {
        let mut limiter = Limiter::default();
        assert_eq!((0..500).filter(|_| limiter.admit(SITE, "same".into())).count(), EQUAL_LINES_MAX);
        assert!(limiter.admit(SITE, "other".into()));
        let suppressed = Suppressed { count: 500 - EQUAL_LINES_MAX as u64, last: "same".into() };
        assert_eq!(limiter.end_window(), BTreeMap::from([(SITE, suppressed)]));
        assert!(limiter.admit(SITE, "same".into()));
        assert!(limiter.end_window().is_empty());
    }

    #[test]
    fn lines_that_differ_are_limited_for_their_statement_alone() {
        let mut limiter = Limiter::default();
        assert_eq!((0..500).filter(|n| limiter.admit(SITE, n.to_string())).count(), SITE_LINES_MAX);
        assert!(limiter.admit(Site { line: 2, ..SITE }, "0".into()));
    }
}
