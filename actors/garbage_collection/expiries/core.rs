//! Scans the expiry schedule for items with expired values, one page at a time.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::ControlFlow;
use std::time::{Duration, Instant};
use troupe_base::clock::WallMs;
use troupe_base::ids::{ItemKey, ShardIndex, SortKey};
use troupe_base::limits::{
    EXPIRY_BACKLOG_DIVISOR, EXPIRY_COMMIT_ROWS, EXPIRY_LATE_MS, EXPIRY_OUT_OF_ORDER_ROWS_MAX,
    EXPIRY_QUIET_MS, EXPIRY_STEP_BYTES, EXPIRY_STEP_ROWS,
};
use troupe_causality::{Expiry, StoreChange};
use troupe_store::schedule::ScheduleKey;
use troupe_store::{Snapshot, StoreError};

/// One page of due rows from the expiry schedule, as returned by a step of an [`ExpiryPass`].
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct DuePage {
    /// The expiry time of the first row that the step has read, which is the earliest in the page.
    pub oldest: Expiry,
    pub rows: BTreeMap<ShardIndex, Vec<ScheduleKey>>,
    /// Whether the step stopped at its row or byte limit, in which case more rows may be due.
    pub is_full: bool,
}

impl DuePage {
    /// Splits the page into commits of at most [`EXPIRY_COMMIT_ROWS`] rows, each grouped by shard.
    ///
    /// Returns the whole page as a single commit if the store [`is_quiet`](OtherWrites::is_quiet),
    /// or if the oldest row has been due for [`EXPIRY_LATE_MS`], so that the deletion catches up.
    pub(super) fn into_commits(
        self,
        now: WallMs,
        is_quiet: bool,
    ) -> Vec<BTreeMap<ShardIndex, Vec<ScheduleKey>>> {
        if is_quiet || now.0.saturating_sub(self.oldest.unix_ms()) >= EXPIRY_LATE_MS {
            return vec![self.rows];
        }
        let mut commits: Vec<BTreeMap<ShardIndex, Vec<ScheduleKey>>> = Vec::new();
        for (at, row) in self.rows.into_values().flatten().enumerate() {
            commits.resize_with(at / EXPIRY_COMMIT_ROWS + 1, BTreeMap::new);
            commits[at / EXPIRY_COMMIT_ROWS]
                .entry(row.item.partition.shard())
                .or_default()
                .push(row);
        }
        debug_assert!(
            commits
                .iter()
                .map(|commit| commit.values().map(Vec::len).sum::<usize>())
                .all(|rows| (1..=EXPIRY_COMMIT_ROWS).contains(&rows)),
            "a commit that is on time is small, and not empty"
        );
        commits
    }
}

/// Detects whether a store commits items other than the deletions of expired values.
///
/// A write is noticed if it commits between two deletions. The deletion rests for at least half of
/// the time, so steady writes are soon noticed.
#[derive(Debug)]
pub(super) struct OtherWrites {
    /// The store's latest commit at the last call.
    known: StoreChange,
    noticed_at: Instant,
}

impl OtherWrites {
    /// Assumes that `last`, the store's latest commit, was a write at `now`.
    pub(super) fn new(now: Instant, last: StoreChange) -> OtherWrites {
        OtherWrites {
            known: last,
            noticed_at: now,
        }
    }

    /// Records the store's latest commit after a period without deletions.
    pub(super) fn observe(&mut self, now: Instant, last: StoreChange) {
        if last != self.known {
            *self = OtherWrites::new(now, last);
        }
    }

    /// Records the store's latest commit right after a deletion.
    pub(super) fn skip_to(&mut self, last: StoreChange) {
        self.known = last;
    }

    /// Returns whether no write has been noticed for [`EXPIRY_QUIET_MS`].
    pub(super) fn is_quiet(&self, now: Instant) -> bool {
        now >= self.noticed_at + Duration::from_millis(EXPIRY_QUIET_MS)
    }
}

/// A cursor for one pass over a store's expiry schedule, in order of expiry time.
///
/// The cursor only moves forward. A row that cannot be processed is therefore left for the next
/// pass, and does not block later rows.
#[derive(Clone, Debug)]
pub struct ExpiryPass {
    upto: WallMs,
    after: Option<ScheduleKey>,
}

impl ExpiryPass {
    /// Creates a pass over the schedule rows whose expiry time is at or before `upto`.
    pub fn new(upto: WallMs) -> ExpiryPass {
        ExpiryPass { upto, after: None }
    }

    /// Extends the pass to the rows that expire at or before `upto`. Has no effect if the pass
    /// already reaches that time.
    pub fn extend_to(&mut self, upto: WallMs) {
        self.upto = self.upto.max(upto);
    }

    /// Reads the next page of due rows, and advances the cursor. Returns `None` if no due row is
    /// left.
    ///
    /// A page ends after [`EXPIRY_STEP_ROWS`] rows, or once the expiring values add up to
    /// [`EXPIRY_STEP_BYTES`].
    pub fn next_page(&mut self, snapshot: &impl Snapshot) -> Result<Option<DuePage>, StoreError> {
        self.step(snapshot, |_| {})
    }

    /// Like [`ExpiryPass::next_page`], but omits from a full page the rows that belong to a
    /// backlog, that is, to a large group whose partition keys share a prefix.
    ///
    /// This lets the values of other users be deleted ahead of one user's backlog. The store does
    /// not know about users, but the partition keys of one user have a common prefix.
    pub fn next_out_of_order(
        &mut self,
        snapshot: &impl Snapshot,
    ) -> Result<Option<DuePage>, StoreError> {
        // The name only affects which rows are processed first, so a read error can be ignored
        // here. The shard repeats the read when it expires the row, and reports the error then.
        let name = |hash| {
            let partition = snapshot.partition(hash).ok()??.partition;
            Some([&partition.bucket.0, partition.key.as_str().as_bytes()].concat())
        };
        self.step(snapshot, |rows| {
            // The rows of a partition share one lookup.
            let hashes: BTreeSet<_> = rows.iter().map(|row| row.item.partition).collect();
            let with_name = |hash| (hash, name(hash).unwrap_or_default());
            let names: BTreeMap<_, _> = hashes.into_iter().map(with_name).collect();
            keep_outliers(rows, |row| names[&row.item.partition].clone());
        })
    }

    fn step(
        &mut self,
        snapshot: &impl Snapshot,
        if_full: impl FnOnce(&mut Vec<ScheduleKey>),
    ) -> Result<Option<DuePage>, StoreError> {
        let mut rows = Vec::new();
        let mut bytes = 0_u64;
        let mut is_full = false;
        snapshot.scan_due(self.after.as_ref(), self.upto, &mut |row| {
            let item = SortKey::new(row.sort_key).map(|sort_key| ItemKey {
                partition: row.partition,
                sort_key,
            });
            rows.extend(item.map(|item| ScheduleKey { at: row.at, item }));
            bytes = bytes.saturating_add(row.delta.bytes.unsigned_abs());
            is_full = rows.len() >= EXPIRY_STEP_ROWS || bytes >= EXPIRY_STEP_BYTES;
            if is_full {
                ControlFlow::Break(())
            } else {
                ControlFlow::Continue(())
            }
        })?;

        debug_assert!(rows.len() <= EXPIRY_STEP_ROWS, "a step is bounded");

        let Some(oldest) = rows.first().map(|row| row.at) else {
            return Ok(None);
        };
        self.after = rows.last().cloned();
        if is_full {
            if_full(&mut rows);
        }

        let mut page = DuePage {
            oldest,
            rows: BTreeMap::new(),
            is_full,
        };
        for row in rows {
            page.rows
                .entry(row.item.partition.shard())
                .or_default()
                .push(row);
        }
        debug_assert!(
            page.is_full || !page.rows.is_empty(),
            "only a backlog is overtaken"
        );
        Ok(Some(page))
    }
}

/// Removes from `rows` the rows that belong to a backlog, and keeps at most
/// `EXPIRY_OUT_OF_ORDER_ROWS_MAX` of the remaining rows.
///
/// Each row is grouped under the longest prefix of its `name` that is shared by many rows (at least
/// one in `EXPIRY_BACKLOG_DIVISOR`). A group with that many rows is a backlog. Among the other
/// groups, the smallest are kept first.
fn keep_outliers<T>(rows: &mut Vec<T>, name: impl Fn(&T) -> Vec<u8>) {
    let many = rows.len().div_ceil(EXPIRY_BACKLOG_DIVISOR).max(2);
    let mut names: Vec<_> = rows.iter().map(name).zip(0_usize..).collect();
    names.sort_unstable();

    // For each name, find the longest prefix that it shares with a window of `many` adjacent names.
    // The names are sorted, so the common prefix of a window is that of its first and last name.
    let mut shared = vec![0; names.len()];
    for (first, run) in names.windows(many).enumerate() {
        let (lowest, _) = &run[0];
        let (highest, _) = &run[many - 1];
        let common = lowest
            .iter()
            .zip(highest)
            .take_while(|(low, high)| low == high)
            .count();
        for bytes in &mut shared[first..first + many] {
            *bytes = common.max(*bytes);
        }
    }

    let mut groups: BTreeMap<&[u8], Vec<usize>> = BTreeMap::new();
    for ((name, row), bytes) in names.iter().zip(shared) {
        groups.entry(&name[..bytes]).or_default().push(*row);
    }
    let mut small: Vec<_> = groups
        .into_values()
        .filter(|group| group.len() < many)
        .collect();
    small.sort_by_key(Vec::len);
    let kept: BTreeSet<_> = small
        .into_iter()
        .flatten()
        .take(EXPIRY_OUT_OF_ORDER_ROWS_MAX)
        .collect();

    let numbered = std::mem::take(rows).into_iter().enumerate();
    rows.extend(numbered.filter_map(|(at, row)| kept.contains(&at).then_some(row)));
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_step_is_split_into_short_commits_unless_it_is_late_or_the_store_is_quiet() {
        let at = Expiry::at_ms(0).unwrap();
        let partition = troupe_base::ids::PartitionHash::of_bytes(b"p");
        let row = ScheduleKey {
            at,
            item: ItemKey {
                partition,
                sort_key: SortKey::new("s").unwrap(),
            },
        };
        let rows = BTreeMap::from([(partition.shard(), vec![row; EXPIRY_COMMIT_ROWS + 1])]);
        let page = DuePage {
            oldest: at,
            rows,
            is_full: false,
        };
        let sizes = |now, is_quiet| -> Vec<usize> {
            page.clone()
                .into_commits(WallMs(now), is_quiet)
                .iter()
                .map(|rows| rows[&partition.shard()].len())
                .collect()
        };
        assert_eq!(sizes(EXPIRY_LATE_MS - 1, false), [EXPIRY_COMMIT_ROWS, 1]);
        assert_eq!(sizes(EXPIRY_LATE_MS, false), [EXPIRY_COMMIT_ROWS + 1]);
        assert_eq!(sizes(0, true), [EXPIRY_COMMIT_ROWS + 1]);
    }

    #[test]
    fn a_store_is_quiet_while_only_deletions_commit() {
        let start = troupe_base::clock::monotonic_now();
        let at = |ms| start + Duration::from_millis(ms);
        let commit = |commit_number| StoreChange {
            commit_number,
            ..StoreChange::default()
        };
        let mut others = OtherWrites::new(start, commit(1));
        assert!(!others.is_quiet(at(EXPIRY_QUIET_MS - 1)));

        others.skip_to(commit(2));
        others.observe(at(EXPIRY_QUIET_MS), commit(2));
        assert!(others.is_quiet(at(EXPIRY_QUIET_MS)));

        others.observe(at(EXPIRY_QUIET_MS), commit(3));
        assert!(!others.is_quiet(at(2 * EXPIRY_QUIET_MS - 1)));
        assert!(others.is_quiet(at(2 * EXPIRY_QUIET_MS)));
    }

    #[test]
    fn other_users_overtake_those_that_fill_a_page_with_any_number_of_partitions() {
        let users = ["eve", "bob", "kim", "max", "eve2"];
        let others = ["u/zoe/x", "u/eva/x", "u/ann/x"];
        for backlogs in 1..=users.len() {
            for partitions in [1, 7, 500] {
                let name = |n| format!("u/{}/{}", users[n % backlogs], n / backlogs % partitions);
                let mut rows: Vec<_> = (0..500).map(name).collect();
                rows.splice(250..250, others.map(String::from));
                keep_outliers(&mut rows, |row| row.clone().into_bytes());
                assert_eq!(
                    rows, others,
                    "{backlogs} backlogs in {partitions} partitions each"
                );
            }
        }
    }

    #[test]
    fn a_backlog_that_poses_as_many_small_groups_overtakes_only_in_part() {
        let name = |n: usize| format!("u/eve/{}-{n}", "/".repeat(n / 8));
        let mut rows: Vec<_> = (0..500).map(name).chain(["u/zoe/x".to_owned()]).collect();
        keep_outliers(&mut rows, |row| row.clone().into_bytes());
        assert_eq!(
            (rows.len(), rows.last().unwrap().as_str()),
            (EXPIRY_OUT_OF_ORDER_ROWS_MAX, "u/zoe/x")
        );
    }
}
