//! The store's commit history, which is used to detect rollbacks. A *timeline* is one run of the
//! store, from a start to a stop, and the history records the last commit number of each timeline.
//!
//! The history rows are committed together with the items, so a rollback of the items also rolls
//! back the history. See `actors/polls/design/commit-history.md`.
//!
//! ```text
//! timeline u64 BE  →  its last commit number u64 BE ‖ CRC32C u32 BE
//! "adopted"        →  the content of `Write::PutAdoptedHistory` ‖ CRC32C u32 BE
//! ```

use crate::group::CommitGroup;
use crate::keys::environment::{decode_u64, decode_u64s, encode_u64, encode_u64s};
use crate::rows::{Keyspace, RowView, damaged};
use crate::{CommitError, StoreError};
use arc_swap::ArcSwapOption;
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use std::ops::Bound;
use std::sync::{Arc, Mutex};
use troupe_base::clock::LeaseClock;
use troupe_base::lock;
use troupe_causality::{StoreChange, Timeline};

pub(crate) const NAME: &str = "history";

const ADOPTED_KEY: &[u8] = b"adopted";

/// A store's position in its commit history at the time when it responded to a peer.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub struct StoreProgress {
    /// The id of the store's current run. It lets a peer distinguish a reordered older response,
    /// which has the same id, from a response after a rollback.
    pub running: Timeline,
    pub last: StoreChange,
}

/// An in-memory copy of the store's commit history: the last commit number of each timeline (one
/// run of the store). No method waits for the disk.
#[derive(Debug, Default)]
pub struct Timelines {
    state: Mutex<State>,
    /// The change that [`Timelines::commit_in_one_step`] is currently committing, if any.
    in_progress: ArcSwapOption<StoreChange>,
}

#[derive(Debug, Default)]
struct State {
    /// The current timeline, with a clock that was started at the same time and detects whether the
    /// machine has been suspended since.
    running: Option<(Timeline, LeaseClock)>,
    ends: BTreeMap<Timeline, u64>,
    last: StoreChange,
    adopted_at_opening: Vec<u8>,
}

impl Timelines {
    /// Starts recording changes under a new `timeline`. The timeline is stored only with its first
    /// change, so losing a run without changes does not count as a rollback.
    pub fn begin(&self, timeline: Timeline) {
        lock(&self.state).running = Some((timeline, LeaseClock::start()));
    }

    /// Returns the store's latest change. No snapshot taken before this call contains a later
    /// change. The commit number is 0 if the store has no changes yet.
    pub fn last_change(&self) -> StoreChange {
        lock(&self.state).last
    }

    /// Returns the current timeline and the latest change. Nothing that was read or committed
    /// before this call is newer than that change.
    pub fn progress(&self) -> StoreProgress {
        let state = lock(&self.state);
        let running = state.running.as_ref().map(|(timeline, _)| *timeline);
        StoreProgress {
            running: running.unwrap_or_default(),
            last: state.last,
        }
    }

    /// Returns whether this store has committed `change` and has not lost it in a rollback.
    pub fn contains(&self, change: StoreChange) -> bool {
        let end = lock(&self.state).ends.get(&change.timeline).copied();
        end.is_some_and(|end| change.commit_number <= end)
    }

    /// Returns the last change of each timeline, newest first.
    pub fn ends(&self) -> Vec<StoreChange> {
        let change = |(&timeline, &commit_number)| StoreChange {
            timeline,
            commit_number,
        };
        let state = lock(&self.state);
        let mut ends: Vec<StoreChange> = state.ends.iter().map(change).collect();
        ends.sort_by_key(|end| std::cmp::Reverse(end.commit_number));
        ends
    }

    /// Returns the content of the last [`crate::Write::PutAdoptedHistory`] that was committed
    /// before the store was opened, or an empty vector if there was no such write.
    pub fn adopted_at_opening(&self) -> Vec<u8> {
        lock(&self.state).adopted_at_opening.clone()
    }

    pub(crate) fn load(&self, view: &impl RowView) -> Result<(), StoreError> {
        let all = (Bound::Unbounded, Bound::Unbounded);
        for row in view.range(Keyspace::History, all, false)? {
            let (key, value) = row?;
            self.load_row(key, value)
                .ok_or_else(|| damaged(view, NAME, key))?;
        }
        Ok(())
    }

    /// Loads one row of the commit history into memory. Returns `None` if the row is damaged.
    pub(crate) fn load_row(&self, key: &[u8], value: &[u8]) -> Option<()> {
        if key == ADOPTED_KEY {
            let (content, sum) = value.split_last_chunk()?;
            let is_whole = crc32c::crc32c(content) == u32::from_be_bytes(*sum);
            lock(&self.state).adopted_at_opening = is_whole.then(|| content.to_vec())?;
        } else {
            let timeline = Timeline::new(decode_u64(key)?);
            let [commit_number] = decode_u64s(value)?;
            self.committed(StoreChange {
                timeline,
                commit_number,
            });
        }
        Some(())
    }

    /// Returns the timeline and commit number that committing `group` would get, or `None` if the
    /// group needs no commit number or no timeline has begun.
    ///
    /// A store's first commit always gets a number, so that a client's history stamp can identify
    /// even a store without items.
    pub(crate) fn next_change(&self, group: &CommitGroup<'_>) -> Option<StoreChange> {
        let mut state = lock(&self.state);
        let (timeline, clock) = state.running.as_mut()?;

        // Switch to a new timeline after a suspension. A VM that resumes from a memory snapshot
        // does not restart the process, and only appears to have slept. Its random numbers may
        // repeat, so the new id is derived from the length of the sleep, which does not.
        if let slept_ms @ 1.. = clock.slept_ms() {
            *timeline = Timeline::new(timeline.number().wrapping_add(slept_ms));
            *clock = LeaseClock::start();
        }

        let next = StoreChange {
            timeline: *timeline,
            commit_number: state.last.commit_number + 1,
        };
        (group.is_change || next.commit_number == 1).then_some(next)
    }

    /// Runs `commit`, whose rows become visible at the moment they become durable, and records
    /// `change` if it succeeds.
    ///
    /// The change cannot be recorded beforehand, because the commit may fail. But a reader may see
    /// the rows before this function records the change. The change is therefore published in
    /// `in_progress`, and such a reader records it in [`Timelines::cover`].
    pub(crate) fn commit_in_one_step(
        &self,
        change: Option<StoreChange>,
        commit: impl FnOnce() -> Result<(), CommitError>,
    ) -> Result<(), CommitError> {
        self.in_progress.store(change.map(Arc::new));
        let result = commit();
        if let (Ok(()), Some(change)) = (&result, change) {
            self.committed(change);
        }
        self.in_progress.store(None);
        result
    }

    /// Records the commit in progress if `view` already contains it, so that
    /// [`Timelines::last_change`] is never older than the view. Call this right after taking the
    /// view.
    pub(crate) fn cover(&self, view: &impl RowView) -> Result<(), StoreError> {
        let Some(change) = self.in_progress.load().as_deref().copied() else {
            return Ok(());
        };
        let (key, value) = change_row(change);
        if view.row(Keyspace::History, &key)? == Some(value.as_slice()) {
            self.committed(change);
        }
        Ok(())
    }

    /// Records that `change` was committed. Commit numbers never move backwards, so a slow reader
    /// may safely record the same change again after later changes.
    pub(crate) fn committed(&self, change: StoreChange) {
        let mut state = lock(&self.state);
        let end = state.ends.entry(change.timeline).or_default();
        *end = change.commit_number.max(*end);
        if change.commit_number > state.last.commit_number {
            state.last = change;
        }
    }
}

/// Returns the key and value of the history row that records `change`.
pub(crate) fn change_row(change: StoreChange) -> ([u8; 8], Vec<u8>) {
    let key = encode_u64(change.timeline.number());
    (key, encode_u64s([change.commit_number]))
}

/// Returns the key and value of the row that stores the content of a `Write::PutAdoptedHistory`.
pub(crate) fn adopted_row(content: &[u8]) -> (&'static [u8], Vec<u8>) {
    let sum = crc32c::crc32c(content).to_be_bytes();
    (ADOPTED_KEY, [content, &sum].concat())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::Write;
    use troupe_base::clock::{WallMs, simulate_clocks};

    fn commit(timelines: &Timelines) -> StoreChange {
        let writes = [Write::EmptyChange];
        let group = CommitGroup::of(&mut writes.iter()).unwrap();
        let change = timelines.next_change(&group).unwrap();
        timelines.committed(change);
        change
    }

    /// Every call resumes the same memory, so many hours after its snapshot, and makes a change.
    fn resume_after(hours: u64) -> Timelines {
        simulate_clocks(WallMs(0));
        let timelines = Timelines::default();
        timelines.begin(Timeline::new(7));
        let before = commit(&timelines);

        simulate_clocks(WallMs(hours * 3_600_000));
        commit(&timelines);
        assert!(timelines.contains(before), "a sleep loses nothing");
        timelines
    }

    #[test]
    fn writes_after_a_return_to_a_memory_snapshot_do_not_hide_the_loss() {
        let original = resume_after(0);
        let reverted = resume_after(1);
        let reverted_again = resume_after(2);
        assert!(!reverted.contains(original.last_change()));
        assert!(!reverted_again.contains(reverted.last_change()));

        commit(&reverted_again);
        assert_eq!(
            reverted_again.ends().len(),
            2,
            "one sleep adds one timeline"
        );
    }
}
