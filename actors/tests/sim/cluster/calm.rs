//! How a run ends: everything is up and linked, and what was promised can be read through every node.

use super::client::Wish;
use super::invariants::{agreed, context, converged, held, readable};
use super::world::Cluster;
use crate::invariants::{Violation, rest};
use crate::keyspace::{ItemIndex, PARTITION_COUNT, SHARDS};
use crate::oracle::{WriteId, Writes};
use crate::shape::Part;

/// Times that anti-entropy works for so long that each pair of replicas is compared at least once: until everybody is whole and
/// one layout version is left; and from then on, until leavers have removed what they had, and it is seen that actors have
/// ended, and they are closed.
const TIMES_UNTIL_WHOLE_MAX: u64 = 10;
const TIMES_AFTERWARDS: u64 = 4;

/// After so many of them operators help nodes that ask in vain what they lost.
const TIMES_UNTIL_TRUSTED: u64 = 2;

/// Milliseconds of each of these times, beyond the interval between two comparisons.
const CALM_MS: u64 = 600;

impl Cluster {
    pub(super) fn calm(&mut self) -> Result<(), Violation> {
        for node in 0..self.machines.len() {
            self.start(node)?;
            self.check_replica(node)?;
        }
        self.compare_everything()?;
        converged::check_gained(&self.gaining())?;
        converged::check_retired(self)?;
        agreed::check_known(self)?;
        self.check_equal()?;
        self.read_everything()?;
        self.check_polls()?;
        let last = self.write_once_more()?;
        rest::check_taken(&self.oracle, &last)?;
        self.read_everything()?;
        self.check_polls()?;
        if self.has_newcomers() { self.newcomers_die() } else { self.everybody_is_shown() }
    }

    /// What a node holds is what the oracle says it holds.
    pub(super) fn check_replica(&self, node: usize) -> Result<(), Violation> {
        let disk = &self.machines[node].disk;
        for at in ItemIndex::all() {
            held::check(&self.oracle, disk, at)?;
            context::check(self, node, at)?;
        }
        held::check_index(&self.oracle, disk)
    }

    /// Anti-entropy is at work until nothing can be left to learn.
    fn compare_everything(&mut self) -> Result<(), Violation> {
        for time in 0..TIMES_UNTIL_WHOLE_MAX {
            self.everybody_compares()?;
            if time == TIMES_UNTIL_TRUSTED {
                self.operators_trust()?;
            }
            if self.is_settled() && self.gaining().is_empty() {
                break;
            }
        }
        (0..TIMES_AFTERWARDS).try_for_each(|_| self.everybody_compares())?;
        if !self.shape.has(Part::Forgetting) {
            return self.everybody_compares();
        }
        // What a clock covers only after the first comparison goes with the second time.
        for _ in 0..2 {
            self.everybody_forgets()?;
            self.everybody_compares()?;
        }
        Ok(())
    }

    /// One pass has the shards take note, the next one removes. A sole replica closes ended actors with the first one.
    fn everybody_forgets(&mut self) -> Result<(), Violation> {
        self.forgetting_us = self.scheduler.now_us();
        for _ in 0..3 {
            (0..self.machines.len()).try_for_each(|node| self.forgets_deletions(node))?;
            self.come_to_rest()?;
        }
        Ok(())
    }

    pub(super) fn everybody_compares(&mut self) -> Result<(), Violation> {
        self.entropy_works_for(1_000 * (2 * self.entropy_limits.interval_ms + CALM_MS));
        self.come_to_rest()
    }

    /// Whatever was compared is equal, and nobody remembers more than it has to.
    fn check_equal(&self) -> Result<(), Violation> {
        for shard in 0..SHARDS.len() {
            let replicas = self.layout.replicas(shard);
            for node in (0..self.machines.len()).filter(|node| !replicas.contains(node)) {
                converged::check_gone(self, node, shard)?;
            }
            for at in ItemIndex::all().filter(|at| at.shard() == shard) {
                converged::check(self, &replicas, at)?;
                if self.shape.has(Part::Forgetting) {
                    converged::check_forgotten(self, &replicas, at)?;
                }
                for node in &replicas {
                    context::check_at_rest(self, *node, at)?;
                }
            }
        }
        Ok(())
    }

    /// Every item, each through another node.
    pub(super) fn read_everything(&mut self) -> Result<(), Violation> {
        for at in ItemIndex::all() {
            let node = self.any_with_role();
            self.asks(node, 0, Wish::Read(at))?;
            self.come_to_rest()?;
            readable::check_answered(self.clients[0].waits())?;
        }
        Ok(())
    }

    /// One more write to each shard, through any node.
    pub(super) fn write_once_more(&mut self) -> Result<Vec<WriteId>, Violation> {
        let mut ids = Vec::new();
        for partition in [0, PARTITION_COUNT - 1] {
            let Some(item) = ItemIndex::all().find(|item| item.partition() == partition) else { continue };
            let token = self.clients[0].newest_token(item);
            let seen = token.as_ref().map_or(Writes::default(), |token| token.seen);
            let id = self.oracle.try_write(item, true, seen);
            let token = token.map(|token| crate::token::SentToken::new(item, &token));
            let node = self.any_with_role();
            self.asks(node, 0, Wish::Write(vec![(id, token)]))?;
            self.come_to_rest()?;
            ids.push(id);
        }
        Ok(ids)
    }
}
