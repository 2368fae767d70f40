//! The rate limit of the log. It applies to each log statement separately, so no statement needs a limit of its own.

use super::limits::{EQUAL_LINES_MAX, FIRST_LINES_MAX, SITE_LINES_MAX, USER_LINES_MAX};
use log::Level;
use std::collections::BTreeMap;
use std::hash::{BuildHasher, RandomState};
use troupe_base::account::Account;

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
    /// Hashes of the lines that were written, and their users.
    written: BTreeMap<Site, Vec<(u64, Option<Account>)>>,
    suppressed: BTreeMap<Site, Suppressed>,
}

impl Limiter {
    /// Counts a line, and returns whether to write it.
    pub(super) fn admit(&mut self, site: Site, user: Option<Account>, text: String) -> bool {
        let (hash, written) = (self.hasher.hash_one(&text), self.written.entry(site).or_default());
        let equal = written.iter().filter(|(earlier, _)| *earlier == hash);
        let of_user = written.iter().filter(|(_, earlier)| user.is_some() && *earlier == user).count();
        let lines_max = if user.is_some() && of_user == 0 { FIRST_LINES_MAX } else { SITE_LINES_MAX };
        if written.len() < lines_max && equal.count() < EQUAL_LINES_MAX && of_user < USER_LINES_MAX {
            written.push((hash, user));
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
        assert_eq!((0..500).filter(|_| limiter.admit(SITE, None, "same".into())).count(), EQUAL_LINES_MAX);
        assert!(limiter.admit(SITE, None, "other".into()));
        let suppressed = Suppressed { count: 500 - EQUAL_LINES_MAX as u64, last: "same".into() };
        assert_eq!(limiter.end_window(), BTreeMap::from([(SITE, suppressed)]));
        assert!(limiter.admit(SITE, None, "same".into()));
        assert!(limiter.end_window().is_empty());
    }

    #[test]
    fn the_lines_of_one_user_leave_room_for_another() {
        let mut limiter = Limiter::default();
        let [eve, ann] = ["eve", "ann"].map(|prefix| Some(Account::of_key([1; 12]).user("app", prefix)));
        assert_eq!((0..500).filter(|n| limiter.admit(SITE, eve, n.to_string())).count(), USER_LINES_MAX);
        assert!(limiter.admit(SITE, ann, "0".into()));
    }

    #[test]
    fn decoys_that_use_up_a_statement_do_not_hide_the_first_line_of_another_user() {
        let mut limiter = Limiter::default();
        let mut admit = |n: usize| {
            limiter.admit(SITE, Some(Account::of_key([1; 12]).user("app", &n.to_string())), n.to_string())
        };
        assert_eq!((0..200).filter(|n| admit(n % 40)).count(), SITE_LINES_MAX);
        assert_eq!([40, 40].map(&mut admit), [true, false]);
        assert_eq!((41..2000).filter(|n| admit(*n)).count(), FIRST_LINES_MAX - SITE_LINES_MAX - 1);
    }

    #[test]
    fn lines_that_differ_are_limited_for_their_statement_alone() {
        let mut limiter = Limiter::default();
        assert_eq!((0..500).filter(|n| limiter.admit(SITE, None, n.to_string())).count(), SITE_LINES_MAX);
        assert!(limiter.admit(Site { line: 2, ..SITE }, None, "0".into()));
    }
}
