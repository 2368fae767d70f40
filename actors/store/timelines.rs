//! The store's own history: how far each of its runs has come. The rows are committed with the
//! items, so they go back with them. See `docs/design/history.md`.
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

/// How far a store had come when it answered a peer.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub struct StoreProgress {
    /// Tells an answer that was overtaken from one after a rollback.
    pub running: Timeline,
    pub last: StoreChange,
}

/// The rows of the history, in memory. No method waits for the disk.
#[derive(Debug, Default)]
pub struct Timelines {
    state: Mutex<State>,
    /// The change of a running [`Timelines::commit_in_one_step`].
    in_progress: ArcSwapOption<StoreChange>,
}

#[derive(Debug, Default)]
struct State {
    /// With a clock that was started together with it.
    running: Option<(Timeline, LeaseClock)>,
    ends: BTreeMap<Timeline, u64>,
    last: StoreChange,
    adopted_at_opening: Vec<u8>,
}

impl Timelines {
    /// Records the changes from now on in a new timeline. It gets a row with its first change, so
    /// the loss of a run in which nothing changed is no loss.
    pub fn begin(&self, timeline: Timeline) {
        lock(&self.state).running = Some((timeline, LeaseClock::start()));
    }

    /// Covers every snapshot that was taken before this call. Its commit number is 0 if there is
    /// none.
    pub fn last_change(&self) -> StoreChange {
        lock(&self.state).last
    }

    /// Covers all that was read or committed before this call.
    pub fn progress(&self) -> StoreProgress {
        let state = lock(&self.state);
        let running = state.running.as_ref().map(|(timeline, _)| *timeline);
        StoreProgress {
            running: running.unwrap_or_default(),
            last: state.last,
        }
    }

    /// Whether this store has made the change, and still has it.
    pub fn contains(&self, change: StoreChange) -> bool {
        let end = lock(&self.state).ends.get(&change.timeline).copied();
        end.is_some_and(|end| change.commit_number <= end)
    }

    /// The last change of each timeline, the newest first.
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

    /// The last [`crate::Write::PutAdoptedHistory`] before the store was opened; empty without one.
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

    /// Returns `None` if the row is damaged.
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

    /// The change that committing `group` would be. A store's first commit always is one, so that
    /// a stamp can name a store without items too.
    pub(crate) fn next_change(&self, group: &CommitGroup<'_>) -> Option<StoreChange> {
        let mut state = lock(&self.state);
        let (timeline, clock) = state.running.as_mut()?;

        // A machine that continues from a snapshot of its memory does not start again: it only
        // seems to have slept. Its random numbers may repeat, but not the length of that sleep.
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

    /// Runs a commit whose rows become visible as they become durable. Its change can be recorded
    /// neither before, because it may fail, nor only afterwards, because a reader may be faster.
    /// So such a reader records it, in [`Timelines::cover`].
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

    /// Ensures that the last change covers a view that has just been taken.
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

    /// Records a change. A slow reader may repeat this after later changes.
    pub(crate) fn committed(&self, change: StoreChange) {
        let mut state = lock(&self.state);
        let end = state.ends.entry(change.timeline).or_default();
        *end = change.commit_number.max(*end);
        if change.commit_number > state.last.commit_number {
            state.last = change;
        }
    }
}

/// The key and value of the row that records a change.
pub(crate) fn change_row(change: StoreChange) -> ([u8; 8], Vec<u8>) {
    let key = encode_u64(change.timeline.number());
    (key, encode_u64s([change.commit_number]))
}

/// The key and value of the row with the adopted history.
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
