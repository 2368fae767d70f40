//! The faults and clients that a run includes. It includes all of them unless it is being shrunk.

use crate::standing::StandingCondition;
use troupe_base::limits::DELETED_RUN_ROWS_MIN;

/// A kind of fault or client that a run can leave out. Its random choices are still drawn, so that
/// the rest of the run changes little.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Part {
    Crashes,
    PowerCuts,
    RelaxedJournals,
    Stops,
    FullDisks,
    BrokenDisks,
    Clocks,
    SlowMessages,
    Batches,
    Ranges,
    RangeDeletions,
    ItemPollers,
    Followers,
    Operators,
    LostMessages,
    Cuts,
    Rounds,
    Rollbacks,
    Layouts,
    TombstoneCollection,
    Hangs,
    /// Any replication factor. Without this part it is three, and occasionally one or two.
    Factors,
    /// Layout versions that are withdrawn, some because their new nodes died.
    Withdrawals,
    /// Layout changes that begin while a node is recovering lost data.
    LayoutsDuringRecovery,
    /// A poll subscribes at a read quorum of the replicas that it has read. Without this part, at
    /// one of them.
    PollQuorums,
    /// Transactions with ids, their repetitions, and purges. Only runs with conditional writes have
    /// them.
    Transactions,
    /// Writes with the token of the client's last write.
    Saves,
}

impl Part {
    /// The parts of a run of one node.
    pub(crate) const OF_A_NODE: &[Part] = &[
        Part::Crashes,
        Part::PowerCuts,
        Part::RelaxedJournals,
        Part::Stops,
        Part::FullDisks,
        Part::BrokenDisks,
        Part::Rollbacks,
        Part::Clocks,
        Part::SlowMessages,
        Part::Batches,
        Part::Ranges,
        Part::RangeDeletions,
        Part::ItemPollers,
        Part::Followers,
        Part::Operators,
        Part::TombstoneCollection,
        Part::Saves,
    ];

    /// The parts of a run of a cluster.
    pub(crate) const OF_A_CLUSTER: &[Part] = &[
        Part::Crashes,
        Part::PowerCuts,
        Part::Stops,
        Part::FullDisks,
        Part::BrokenDisks,
        Part::Clocks,
        Part::SlowMessages,
        Part::LostMessages,
        Part::Cuts,
        Part::Batches,
        Part::Rounds,
        Part::Rollbacks,
        Part::Layouts,
        Part::Operators,
        Part::Ranges,
        Part::ItemPollers,
        Part::Followers,
        Part::TombstoneCollection,
        Part::Hangs,
        Part::Factors,
        Part::Withdrawals,
        Part::LayoutsDuringRecovery,
        Part::PollQuorums,
        Part::Transactions,
        Part::Saves,
    ];
}

#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) struct Shape {
    /// The most requests that clients make.
    pub(crate) requests_max: u32,
    pub(crate) without: Vec<Part>,
    /// Whether stores record runs of one or two tombstones, and replicas omit tombstones from the
    /// pages of ranges. Such runs have seeds of their own (`deleted_runs.rs`).
    pub(crate) has_deleted_runs: bool,
    pub(crate) standing: StandingCondition,
}

impl Shape {
    pub(crate) fn whole() -> Shape {
        Shape {
            requests_max: u32::MAX,
            without: Vec::new(),
            has_deleted_runs: false,
            standing: StandingCondition::None,
        }
    }

    /// The shape of the recorded seeds: without the parts that were added after those seeds were
    /// found.
    pub(crate) fn of_kept_runs() -> Shape {
        Shape {
            without: vec![
                Part::Factors,
                Part::Withdrawals,
                Part::LayoutsDuringRecovery,
                Part::PollQuorums,
                Part::Saves,
            ],
            ..Shape::whole()
        }
    }

    /// How many tombstones make a deleted run. No partition has as many items as a real store
    /// needs.
    pub(crate) fn deleted_run_rows_min(&self, seed: u64) -> usize {
        if self.has_deleted_runs {
            1 + (seed % 2) as usize
        } else {
            DELETED_RUN_ROWS_MIN
        }
    }

    /// This shape in a simulation that has only these parts.
    pub(crate) fn within(&self, parts: &[Part]) -> Shape {
        let all = Part::OF_A_NODE.iter().chain(Part::OF_A_CLUSTER).copied();
        Shape {
            without: all
                .filter(|part| !parts.contains(part) || !self.has(*part))
                .collect(),
            ..*self
        }
    }

    pub(crate) fn has(&self, part: Part) -> bool {
        !self.without.contains(&part)
    }
}
