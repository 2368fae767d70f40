//! The end of a run: all nodes are up and linked, and every promised write must be readable through
//! any node.

use super::client::ClientRequest;
use super::invariants::{agreed, context, converged, held, readable};
use super::world::Cluster;
use crate::disk::stored_item;
use crate::invariants::{Violation, require, rest, tokens};
use crate::keyspace::{ItemIndex, PARTITION_COUNT, SHARDS};
use crate::oracle::{WriteId, Writes};
use crate::shape::Part;
use crate::token::{SentToken, Token};

/// Anti-entropy periods, each long enough to compare every pair of replicas. The first limit is for
/// recovering all nodes and retiring all layout versions but one. The periods afterwards let former
/// replicas remove their rows, and let ended writer ids be closed.
const PERIODS_UNTIL_RECOVERED_MAX: u64 = 10;
const PERIODS_AFTERWARDS: u64 = 4;

/// After this many periods, operators vouch for the disks of nodes that cannot decide whether they
/// lost data.
const PERIODS_UNTIL_TRUSTED: u64 = 2;

/// Milliseconds that each period lasts beyond the interval between two comparisons.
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
        self.check_bank()?;
        self.read_everything()?;
        self.check_polls()?;
        let last = self.write_once_more()?;
        rest::check_taken(&self.oracle, &last)?;
        self.read_everything()?;
        self.check_polls()?;
        if self.is_alone() {
            return self.delete_on_a_full_disk();
        }
        if self.has_newcomers() {
            self.newcomers_die()
        } else {
            self.check_membership()
        }
    }

    /// Checks a node's disk against the oracle.
    pub(super) fn check_replica(&self, node: usize) -> Result<(), Violation> {
        ItemIndex::all().try_for_each(|at| self.check_item(node, at))?;
        held::check_index(&self.oracle, &self.machines[node].disk)
    }

    /// Checks an item on a node's disk, and the context that leaves the node with it: towards its
    /// peers or, from a single node, in a token.
    pub(super) fn check_item(&self, node: usize, at: ItemIndex) -> Result<(), Violation> {
        let disk = &self.machines[node].disk;
        let item = stored_item(disk, at.key()).unwrap_or_default();
        let history = disk.held.of(at);
        held::check_item(&self.oracle, &disk.held, at, &item)?;
        if !self.is_alone() {
            return context::check(self, node, at);
        }
        require(
            held::EXACT,
            item.is_empty() == history.live().is_empty(),
            || format!("{at:?} exists, or does not: {item:?}"),
        )?;
        let token = Token::of(&item, &self.oracle, &history.known);
        tokens::check(&self.oracle, at, &token, &history.known, &history.live())
    }

    /// Runs anti-entropy until the replicas must have converged.
    fn compare_everything(&mut self) -> Result<(), Violation> {
        for time in 0..PERIODS_UNTIL_RECOVERED_MAX {
            self.run_anti_entropy()?;
            if time == PERIODS_UNTIL_TRUSTED {
                self.operators_trust()?;
            }
            if self.is_settled() && self.gaining().is_empty() {
                break;
            }
        }
        for node in (0..self.machines.len())
            .filter(|_| self.conditions.are_on())
            .collect::<Vec<_>>()
        {
            self.finish_open_proposals(node)?;
            self.come_to_rest()?;
        }
        (0..PERIODS_AFTERWARDS).try_for_each(|_| self.run_anti_entropy())?;
        if !self.shape.has(Part::TombstoneCollection) {
            return self.run_anti_entropy();
        }
        // A tombstone that a clock covers only after the first comparison is collected in the
        // second iteration.
        for _ in 0..2 {
            self.collect_all_tombstones()?;
            self.run_anti_entropy()?;
        }
        Ok(())
    }

    /// One pass marks tombstones and the next removes them. A sole replica closes ended writer ids
    /// in the first pass.
    fn collect_all_tombstones(&mut self) -> Result<(), Violation> {
        self.collection_us = self.scheduler.now_us();
        for _ in 0..3 {
            (0..self.machines.len()).try_for_each(|node| self.collect_tombstones(node))?;
            self.come_to_rest()?;
        }
        Ok(())
    }

    pub(super) fn run_anti_entropy(&mut self) -> Result<(), Violation> {
        self.entropy_works_for(
            2_000 * self.entropy_limits.interval_ms + self.stretched(1_000 * CALM_MS),
        );
        self.come_to_rest()
    }

    /// Checks that all replicas are equal and keep no more metadata than they need.
    fn check_equal(&self) -> Result<(), Violation> {
        for shard in 0..SHARDS.len() {
            let replicas = self.layout.replicas(shard);
            for node in (0..self.machines.len()).filter(|node| !replicas.contains(node)) {
                converged::check_gone(self, node, shard)?;
            }
            for at in ItemIndex::all().filter(|at| at.shard() == shard) {
                converged::check(self, &replicas, at)?;
                if self.shape.has(Part::TombstoneCollection) {
                    converged::check_collected(self, &replicas, at)?;
                }
                for node in &replicas {
                    context::check_at_rest(self, *node, at)?;
                }
            }
        }
        Ok(())
    }

    /// Reads every item, each through a random node.
    pub(super) fn read_everything(&mut self) -> Result<(), Violation> {
        for at in ItemIndex::all() {
            let node = self.any_with_role();
            self.asks(node, 0, ClientRequest::Read(at))?;
            self.come_to_rest()?;
            readable::check_answered(self.clients[0].waits())?;
        }
        Ok(())
    }

    /// Writes once more to each shard: a deletion or, at a single node, a value.
    pub(super) fn write_once_more(&mut self) -> Result<Vec<WriteId>, Violation> {
        let mut ids = Vec::new();
        for partition in [0, PARTITION_COUNT - 1] {
            let Some(item) = ItemIndex::all().find(|item| item.partition() == partition) else {
                continue;
            };
            ids.push(self.overwrite(item, !self.is_alone())?);
        }
        Ok(ids)
    }

    /// Writes over what the first client has last read of an item, through a random node.
    pub(super) fn overwrite(
        &mut self,
        item: ItemIndex,
        is_delete: bool,
    ) -> Result<WriteId, Violation> {
        let token = self.clients[0].newest_token(item);
        let seen = token.as_ref().map_or(Writes::default(), |token| token.seen);
        let id = self.oracle.try_write(item, is_delete, seen);
        let token = token.map(|token| SentToken::new(item, &token));
        let node = self.any_with_role();
        self.asks(node, 0, ClientRequest::Write(vec![(id, token)]))?;
        self.come_to_rest()?;
        Ok(id)
    }
}
