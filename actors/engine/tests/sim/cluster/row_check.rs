//! The production row check, and its consequences for a shard whose disk lost rows. It runs before
//! the node serves any read.

use super::invariants::context;
use super::shards::Origin;
use super::world::Cluster;
use crate::invariants::{Violation, require};
use crate::keyspace::{ItemIndex, SHARDS};
use troupe_base::coverage::{self, Situation};
use troupe_shard::{Effect, Event};
use troupe_store::Write;
use troupe_store::integrity::row_check::plan_repair;

const ROWS_VERIFIED: &str = "a shard that lacks rows fails its row check, and stores that";

impl Cluster {
    /// Verifies the rows of every shard that has other replicas against the stored summary.
    pub(super) fn run_row_check(&mut self, node: usize) -> Result<(), Violation> {
        let shared: Vec<usize> = (0..SHARDS.len())
            .filter(|shard| !self.is_sole_replica(node, *shard))
            .collect();
        for shard in shared {
            let found = plan_repair(&*self.machines[node].disk.store, SHARDS[shard], true);
            let repair = found.map_err(|error| Violation {
                invariant: ROWS_VERIFIED,
                what: error.to_string(),
            })?;
            if let Some(repair) = repair {
                require(ROWS_VERIFIED, repair.is_loss, || {
                    format!("only items were lost: {repair:?}")
                })?;
                coverage::reach(Situation::RowCheckFindsMissingRows);
                self.lacks(node, shard, repair.writes)?;
            }
        }
        Ok(())
    }

    /// Stores that the shard lacks rows. The shard's queue waits until then.
    fn lacks(&mut self, node: usize, shard: usize, recounts: Vec<Write>) -> Result<(), Violation> {
        self.note("node {}, shard {} lacks rows", &[node as u64, shard as u64]);
        // On a full disk the node would retry with the next request.
        self.free_disks();
        let request = self.request_to_shard(node, shard, Origin::RowCheck);
        let Some(process) = &mut self.machines[node].process else {
            return Ok(());
        };
        for effect in process.shards[shard].step(Event::RowsMissing { request, recounts }) {
            let Effect::Persist { batch, writes, .. } = effect else {
                continue;
            };
            let mut held = self.machines[node].disk.held;
            for at in ItemIndex::all().filter(|at| at.shard() == shard) {
                let forgotten = context::unclaimed(self, node, at, held.of(at).known);
                if !forgotten.is_empty() {
                    let unpromised = held.of(at).live().without(&self.promises.of(at));
                    self.oracle.torn.extend(&unpromised);
                }
                held.remove_from_history(at, &forgotten);
            }
            let writes: Vec<&Write> = writes.iter().collect();
            let stored = self.machines[node].disk.commit(held, &[], &writes);
            stored.map_err(|error| Violation {
                invariant: ROWS_VERIFIED,
                what: error.to_string(),
            })?;
            self.shard_steps(
                node,
                shard,
                Event::Persisted {
                    batch,
                    outcome: Ok(()),
                },
                Vec::new(),
            )?;
        }
        Ok(())
    }
}
