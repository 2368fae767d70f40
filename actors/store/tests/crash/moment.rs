//! Crash points: the disk's state and the acknowledged groups at each point where a machine could
//! stop.

use super::file::FileState;
use super::tree::TreeState;
use std::sync::{Mutex, MutexGuard};

/// One crash point.
#[derive(Clone, Debug)]
pub(crate) struct Moment {
    pub(crate) journal: FileState,
    pub(crate) tree: TreeState,
    /// The number of groups that must survive.
    pub(crate) promised: usize,
}

/// Collects the crash points of one run of a store.
pub(crate) struct Moments(Mutex<State>);

struct State {
    now: Moment,
    /// Crash points that are not checked yet.
    past: Vec<Moment>,
}

impl Moments {
    pub(crate) fn new(now: Moment) -> Moments {
        Moments(Mutex::new(State {
            now,
            past: Vec::new(),
        }))
    }

    /// The journal's file changed.
    pub(crate) fn journal(&self, journal: &FileState) {
        self.change(|now| now.journal = journal.clone());
    }

    /// The tree's file changed.
    pub(crate) fn tree(&self, tree: TreeState) {
        self.change(|now| now.tree = tree);
    }

    /// From now on this many groups must survive.
    pub(crate) fn promise(&self, promised: usize) {
        self.change(|now| now.promised = promised);
    }

    /// Drains the recorded crash points.
    pub(crate) fn take(&self) -> Vec<Moment> {
        std::mem::take(&mut self.lock().past)
    }

    fn change(&self, change: impl FnOnce(&mut Moment)) {
        let mut state = self.lock();
        change(&mut state.now);
        let now = state.now.clone();
        state.past.push(now);
    }

    fn lock(&self) -> MutexGuard<'_, State> {
        self.0.lock().unwrap()
    }
}
