//! Delivers anti-entropy's messages to a shard, and updates the oracle.

use super::ShardInput;
use crate::cluster::invariants::{context, held};
use crate::cluster::shards::Origin;
use crate::cluster::world::Cluster;
use crate::invariants::Violation;
use crate::keyspace::{ItemIndex, SHARDS};
use troupe_anti_entropy::ShardTask;
use troupe_shard::{self as shard, Removal, Transition};

impl Cluster {
    /// Delivers one message from anti-entropy to a shard.
    pub(in crate::cluster) fn shard_receives(
        &mut self,
        node: usize,
        shard: usize,
        input: ShardInput,
    ) -> Result<(), Violation> {
        match input {
            ShardInput::Merge {
                merge,
                states,
                known,
            } => {
                return self.merge(node, shard, Origin::AntiEntropy(merge), &states, known);
            }
            ShardInput::RoundStored { end, known } => {
                let process = self.machines[node].process.as_ref();
                // A round with a copy that is being removed, or was removed, does not count for the
                // next copy.
                let counts = process.is_some_and(|process| {
                    process.entropy.core.task(SHARDS[shard]) != ShardTask::Remove
                        && process.shards[shard].clock().is_of_this_copy(end.began)
                });
                let items = || ItemIndex::all().filter(|at| counts && at.shard() == shard);
                let before = self.machines[node].disk.held;
                // For equal items, the clock will now cover the writes that the other replica knows
                // to be overwritten.
                for at in items() {
                    self.machines[node].disk.held.join(at, known.of(at));
                    self.accept_disk_state(node, at)?;
                    held::check(&self.oracle, &self.machines[node].disk, at)?;
                }
                self.note(
                    "node {}, shard {}: what a round brought is stored",
                    &[node as u64, shard as u64],
                );
                self.shard_steps(node, shard, shard::Event::RoundStored(*end), Vec::new())?;
                // The exception is what only the other replica's rows record, if the rows held the
                // same values or were collected.
                for at in items() {
                    let learned = self.machines[node]
                        .disk
                        .held
                        .of(at)
                        .known
                        .without(&before.of(at).known);
                    let unclaimed = context::unclaimed(self, node, at, learned);
                    self.machines[node]
                        .disk
                        .held
                        .remove_from_history(at, &unclaimed);
                }
            }
            ShardInput::Transition(transition) => {
                self.shard_steps(
                    node,
                    shard,
                    shard::Event::Transition(transition),
                    Vec::new(),
                )?;
            }
            ShardInput::Remove => {
                let dropping = shard::Event::Transition(Transition::Dropped);
                self.note("node {} removes shard {}", &[node as u64, shard as u64]);
                self.shard_steps(node, shard, dropping, Vec::new())?;
                self.removes_rows(node, shard, Removal::Dropped, &[])?;
            }
        }
        self.stores_row(node, shard)
    }
}
