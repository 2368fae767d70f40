//! Anti-entropy repairs, and the state to which a cluster converges after enough repairs.

use super::{Cluster, Received, RepairHalf, Requester, node, partition, sort_key};
use crate::step::Step;
use std::rc::Rc;
use troupe_shard::{Event, ItemState, States};

impl Cluster {
    pub(super) fn repair_begins(&mut self, a: usize, b: usize) {
        self.spent.repairs += 1;
        for (one, other) in [(a, b), (b, a)] {
            if !self.votes(one) {
                self.received.insert(Received::Restarted(
                    self.replicas[other].incarnation,
                    one,
                    self.spent.repairs,
                ));
                self.learns(other, Event::PeerLostData { peer: node(one) });
            }
        }
        for (to, other) in [(a, b), (b, a)] {
            let shows = &self.replicas[other];
            let clock = shows.core.clock();
            let asked = Requester::Repair {
                other,
                began: self.replicas[to].core.clock().moment().0,
                writer: clock.writer(),
                committed: clock.committed(),
                is_in_sync: self.votes(other),
                in_progress: [to, other]
                    .iter()
                    .flat_map(|at| self.replicas[*at].core.in_progress())
                    .collect(),
            };
            let item = shows.disk.row.clone().unwrap_or_default();
            let state = ItemState::new(partition(), sort_key(), item.encode().into());
            let state = state.expect("it was encoded as an item");
            let states = Rc::new(States::new(clock.advertised(), vec![state]));
            self.halves.push(RepairHalf {
                to,
                incarnation: self.replicas[to].incarnation,
                asked,
                states,
            });
        }
    }

    /// Delivers every message, commits every batch, and compares every pair of replicas, several
    /// times.
    pub(crate) fn becomes_quiescent(&mut self) {
        for message in 0..self.messages.len() {
            self.apply(Step::Arrive { message });
        }
        for _ in 0..3 {
            for (a, b) in self.pairs() {
                self.repair_begins(a, b);
                while !self.halves.is_empty() {
                    self.apply(Step::RepairArrives { half: 0 });
                    (0..self.copies()).for_each(|at| self.commit_all(at));
                }
            }
        }
    }

    pub(super) fn commit_all(&mut self, at: usize) {
        while self.has_pending(at) {
            self.commit(at);
        }
    }
}
