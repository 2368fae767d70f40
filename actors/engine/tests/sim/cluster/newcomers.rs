//! Withdrawals of layout versions: at any moment among the other faults, and at the end of a run
//! because the new nodes have died.

use super::invariants::converged;
use super::world::Cluster;
use crate::invariants::{Violation, rest};
use crate::random::Random;
use crate::shape::Part;
use troupe_base::coverage::{self, Situation};
use troupe_base::ids::ShardIndex;
use troupe_base::limits::NEWCOMER_ABSENT_MS;
use troupe_control::Command;
use troupe_control::layout::{ReplicaSet, StagedRole};

const SERVED: &str = "new nodes that die before they are read take no data offline";

/// Gives these choices their own random stream.
const STREAM: u64 = 5 << 32;

/// The percentage of runs with withdrawals, and the percentage of faults in those runs at which an
/// operator tries one.
const RUNS_PERCENT: u64 = 30;
const FAULTS_PERCENT: u64 = 10;

/// The most withdrawals among the faults of one run. Each adds a live version.
const WITHDRAWALS_MAX: u32 = 2;

/// Events between the command that adds the new nodes and their death.
const LIFE_EVENTS_MAX: u64 = 1_500;

/// The most anti-entropy periods that a layout change may take.
const COMPARISONS_MAX: u32 = 10;

pub(crate) struct Newcomers {
    random: Random,
    is_drawn: bool,
    withdrawals: u32,
    dead: Vec<usize>,
    is_read_required: bool,
}

impl Newcomers {
    pub(super) fn new(seed: u64) -> Newcomers {
        let mut random = Random::new(seed ^ STREAM);
        let is_drawn = random.percent(RUNS_PERCENT);
        Newcomers {
            random,
            is_drawn,
            withdrawals: 0,
            dead: Vec::new(),
            is_read_required: false,
        }
    }

    /// Whether a node stays down.
    pub(super) fn is_dead(&self, node: usize) -> bool {
        self.dead.contains(&node)
    }

    /// Checks a read that found too few replicas.
    pub(super) fn check_unavailable(&self) -> Result<(), Violation> {
        match self.is_read_required {
            true => Err(Violation {
                invariant: SERVED,
                what: format!("dead: {:?}", self.dead),
            }),
            false => Ok(()),
        }
    }
}

impl Cluster {
    /// Whether the run ends with [`Cluster::newcomers_die`].
    pub(super) fn has_newcomers(&self) -> bool {
        self.has_withdrawals() && self.copies.max() < self.machines.len()
    }

    fn has_withdrawals(&self) -> bool {
        self.newcomers.is_drawn && self.shape.has(Part::Withdrawals)
    }

    /// An operator may withdraw the newest version that some node knows.
    pub(super) fn may_withdraw(&mut self) -> Result<(), Violation> {
        let node = self.newcomers.random.below(self.machines.len());
        let is_drawn = self.has_withdrawals() && self.newcomers.random.percent(FAULTS_PERCENT);
        let is_whole = self.machines.iter().all(|machine| machine.loss.is_none());
        if is_drawn
            && is_whole
            && self.is_running(node)
            && self.newcomers.withdrawals < WITHDRAWALS_MAX
        {
            self.withdraw(node)?;
        }
        Ok(())
    }

    fn withdraw(&mut self, node: usize) -> Result<(), Violation> {
        let version = self.layout_of(node).version().number;
        let Some((back_to, _)) = self.layout_of(node).withdrawal(version) else {
            return Ok(());
        };
        self.newcomers.withdrawals += 1;
        let dead: Vec<_> = self
            .newcomers
            .dead
            .iter()
            .map(|dead| self.node_id(*dead))
            .collect();
        self.note(
            "an operator withdraws layout version {}, with {} dead nodes",
            &[version, dead.len() as u64],
        );
        coverage::reach_if(Situation::WithdrawalWithDeadNodes, || !dead.is_empty());
        self.command(
            node,
            Command::WithdrawLayout {
                version,
                back_to,
                dead,
            },
            None,
        )
    }

    /// All spare nodes leave, join again, and die at a random moment of the hand-over. The others
    /// must serve reads and end the change alone: at the command of an operator or, if writes are
    /// blocked, without one.
    pub(super) fn newcomers_die(&mut self) -> Result<(), Violation> {
        let spare: Vec<usize> = (self.copies.max()..self.machines.len()).collect();
        self.change_roles(&spare, &StagedRole::Remove)?;
        self.end_change()?;
        if !spare.iter().all(|node| self.lacks_role(*node)) {
            // The command timed out, because the control plane's clock runs fast here.
            return Ok(());
        }
        let role = self.storage_role();
        self.change_roles(&spare, &role)?;
        self.entropy_works_for(1_000 * self.entropy_limits.interval_ms);
        for _ in 0..self.newcomers.random.between(0, LIFE_EVENTS_MAX) {
            self.go_on()?;
        }
        self.newcomers.dead.clone_from(&spare);
        spare.iter().try_for_each(|node| self.crash(*node))?;
        self.run_anti_entropy()?;
        if !self.layout_of(0).never_read().is_empty() {
            self.write_once_more()?;
            self.newcomers.is_read_required = true;
            self.read_everything()?;
            self.newcomers.is_read_required = false;
            let version = self.layout.newest;
            let is_unattended = self.are_writes_blocked() && self.newcomers.random.percent(50);
            for _ in 0..COMPARISONS_MAX {
                if is_unattended && !self.is_settled() {
                    self.note("no operator acts, and a minute passes", &[]);
                    self.busy_us += NEWCOMER_ABSENT_MS * 1_000 / self.workload.haste();
                    self.run_anti_entropy()?;
                } else if self.layout.newest == version {
                    self.control_ticks(0)?;
                    self.withdraw(0)?;
                    self.run_anti_entropy()?;
                }
            }
            self.end_change()?;
            let last = self.write_once_more()?;
            rest::check_taken(&self.oracle, &last)?;
            self.read_everything()?;
        }
        Ok(())
    }

    /// Whether the dead nodes leave some shard without a majority in a live version.
    fn are_writes_blocked(&self) -> bool {
        let dead = self
            .newcomers
            .dead
            .iter()
            .map(|dead| self.node_id(*dead))
            .collect();
        let is_blocked = |set: &ReplicaSet| set.nodes.len() - set.count(&dead) < set.majority();
        let layout = self.layout_of(0);
        ShardIndex::all().any(|shard| layout.write_sets(shard).iter().any(is_blocked))
    }

    fn change_roles(&mut self, nodes: &[usize], role: &StagedRole) -> Result<(), Violation> {
        // A command's time counts from the last tick.
        self.control_ticks(0)?;
        self.command(0, Command::RevertLayout, None)?;
        let roles = nodes
            .iter()
            .map(|node| (self.node_id(*node), role.clone()))
            .collect();
        self.stage_and_apply(0, roles, None, self.layout.newest + 1)
    }

    fn end_change(&mut self) -> Result<(), Violation> {
        for _ in 0..COMPARISONS_MAX {
            self.run_anti_entropy()?;
            if self.is_settled() {
                break;
            }
        }
        // The voters change after the older version has retired.
        self.run_anti_entropy()?;
        converged::check_retired(self)
    }
}
