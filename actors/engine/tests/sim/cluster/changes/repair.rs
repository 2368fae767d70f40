//! Read repair for range polls.

use super::ChangesStep;
use crate::cluster::change_reports::ChangesAnswer;
use crate::cluster::client::RequestNumber;
use crate::cluster::frame::{Ask, Then};
use crate::cluster::shards::Origin;
use crate::cluster::world::Cluster;
use crate::invariants::Violation;
use crate::keyspace::{ItemIndex, PARTITIONS, shard_of};
use troupe_base::ids::{ItemKey, SortKey};
use troupe_causality::{Context, Item};
use troupe_polls::range_poll::core::ReplicaRepair;
use troupe_shard::{ItemState, States};

impl Cluster {
    pub(super) fn changes_repair(
        &mut self,
        node: usize,
        read_id: RequestNumber,
        step: u64,
        repairs: Vec<ReplicaRepair>,
    ) -> Result<(), Violation> {
        for (at, (replica, items)) in repairs.into_iter().enumerate() {
            let Some(changing) = self.changing(node, read_id) else {
                return Ok(());
            };
            let partition = PARTITIONS[changing.partition].clone();
            let shard = shard_of(changing.partition);
            let index = |sort_key: &SortKey| {
                ItemIndex::of(&ItemKey {
                    partition: partition.hash,
                    sort_key: sort_key.clone(),
                })
            };
            let known = items
                .iter()
                .filter_map(|(key, _)| index(key))
                .map(|at| (at, *changing.known.of(at)));
            let known: Vec<_> = known.collect();
            let state = |(key, item): (SortKey, Item<'static>)| {
                ItemState::new(partition.clone(), key, item.encode().into())
            };
            let states = States::new(
                Context::empty(),
                items.into_iter().filter_map(state).collect(),
            );
            let to = self.node_of(replica);
            let place = ChangesStep { read_id, step, at };
            if to == node && !self.is_holder(node, shard) {
                self.changes_stored(node, place, false)?;
            } else if to == node {
                self.merge(node, shard, Origin::Changes(place), &states, known)?;
            } else {
                self.call(
                    node,
                    to,
                    Ask::Merge {
                        shard,
                        states,
                        known,
                    },
                    Then::ChangesStored(place),
                );
            }
        }
        Ok(())
    }

    /// Handles the outcome of a repair at one replica.
    pub(in crate::cluster) fn changes_stored(
        &mut self,
        node: usize,
        place: ChangesStep,
        durable: bool,
    ) -> Result<(), Violation> {
        self.changes_come(node, place, durable.then_some(ChangesAnswer::Stored))
    }
}
