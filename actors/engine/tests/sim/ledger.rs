//! The oracle's view of a journal: its contents after each group, and the groups that must survive
//! a crash.

use crate::oracle::{Histories, WriteId};
use std::collections::BTreeMap;

/// The groups of one environment.
#[derive(Clone)]
pub(crate) struct Ledger {
    /// The last group that must survive.
    promised: u64,
    /// The contents after that group and after each later one.
    after: BTreeMap<u64, Entry>,
}

/// The state after one group.
#[derive(Clone)]
pub(crate) struct Entry {
    pub(crate) held: Histories,
    /// What the group wrote.
    pub(crate) ids: Vec<WriteId>,
}

impl Ledger {
    /// The ledger of a new environment.
    pub(crate) fn new() -> Ledger {
        let nothing = Entry {
            held: Histories::default(),
            ids: Vec::new(),
        };
        Ledger {
            promised: 0,
            after: BTreeMap::from([(0, nothing)]),
        }
    }

    /// Records a group that is being committed. The disk holds `held` after it.
    pub(crate) fn begin(&mut self, group: u64, held: Histories, ids: &[WriteId]) {
        self.after.insert(
            group,
            Entry {
                held,
                ids: ids.to_vec(),
            },
        );
    }

    /// Removes a group that was refused.
    pub(crate) fn refuse(&mut self, group: u64) {
        self.after.remove(&group);
    }

    /// Requires this group and all earlier ones to survive from now on.
    pub(crate) fn promise(&mut self, group: u64) {
        self.promised = group;
        self.after = self.after.split_off(&group);
    }

    pub(crate) fn promised(&self) -> u64 {
        self.promised
    }

    /// The contents after a group. `None` if the group never existed, or if a later one must
    /// survive.
    pub(crate) fn after(&self, group: u64) -> Option<&Entry> {
        self.after.get(&group)
    }
}
