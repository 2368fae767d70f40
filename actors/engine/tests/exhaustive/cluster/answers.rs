//! Handles a shard's response after the shard has stored a request.

use super::*;

impl Cluster {
    pub(super) fn answered(&mut self, at: usize, asked: Requester) {
        match asked {
            Requester::Client { write } => self.writes[write].is_acknowledged = true,
            Requester::Coordinator {
                at: coordinator,
                incarnation,
                batch,
            } => {
                if self.replicas[coordinator].incarnation == incarnation {
                    self.received
                        .insert(Received::Stored(incarnation, batch, at));
                    let batch = BatchId(batch);
                    let peer = node(at);
                    self.feed(
                        coordinator,
                        Event::PeerAnswered {
                            batch,
                            peer,
                            durable: true,
                        },
                    );
                }
            }
            Requester::Repair {
                other,
                began,
                writer,
                committed,
                is_in_sync,
                in_progress,
            } => {
                let side = PeerSide {
                    peer: node(other),
                    writer,
                    committed,
                    is_in_sync,
                    finished: 0,
                };
                let others = (0..self.copies())
                    .filter(|peer| *peer != at)
                    .map(node)
                    .collect();
                self.learns(
                    at,
                    Event::RepairStored(RepairEnd {
                        register: Default::default(),
                        began: Moment(began),
                        side,
                        others,
                        in_progress,
                        // Both sides were read at the same moment.
                        is_answer: true,
                        clock: Context::empty(),
                    }),
                );
                // Anti-entropy decides the same way while the layout does not change.
                let others = self.copies() - 1;
                let replica = &mut self.replicas[at];
                if replica.core.status().is_recovering() && is_in_sync {
                    replica.compared.insert(other);
                    if replica.compared.len() == others {
                        let caught_up = Transition::CaughtUp(replica.core.status().losses);
                        self.learns(at, Event::Transition(caught_up));
                    }
                }
            }
        }
    }
}
