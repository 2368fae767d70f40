//! A node without a cluster meets one. What it held before was never agreed on by anybody: it goes, and the cluster's state comes in
//! its place. So a machine that starts new, or with an emptied disk, adds nothing to what the cluster knows.

use super::deciding::Deciding;
use super::{ControlCore, Effect, InFlight, Job, Then};
use crate::clock::WallMs;
use crate::control::message::{ControlMessage, Envelope};
use crate::control::place::Place;
use crate::control::rows::place_row;
use crate::ids::{ClusterId, NodeId};
use std::collections::BTreeSet;

impl ControlCore {
    /// Checks the sender's cluster before a message is handled. Returns `false` if the message must be ignored.
    pub(super) fn may_listen(&mut self, from: NodeId, envelope: &Envelope) -> bool {
        match (self.place.cluster, envelope.cluster) {
            (Some(mine), Some(theirs)) if mine != theirs => {
                self.heard.foreign(from);
                false
            }
            (None, Some(theirs)) => self.meet(theirs, from),
            // A node without a cluster contributes no rows. Any reply makes it aware of this cluster.
            (Some(_), None) => !matches!(
                envelope.message,
                ControlMessage::Rows { .. } | ControlMessage::Buckets { .. } | ControlMessage::Decided { .. }
            ),
            (Some(_), Some(_)) | (None, None) => true,
        }
    }

    fn meet(&mut self, cluster: ClusterId, peer: NodeId) -> bool {
        match self.founded() {
            // The first decree that this node accepted was chosen.
            Some((founded, first)) if founded == cluster => {
                self.wait_for_peer(Job::Hold { decree: first, sender: None });
                true
            }
            Some(_) => {
                self.heard.foreign(peer);
                false
            }
            None => {
                let is_waiting = self.waiting.iter().any(|job| matches!(job, Job::Join { .. }));
                if !is_waiting {
                    self.wait_for_peer(Job::Join { cluster, peer });
                }
                false
            }
        }
    }

    pub(super) fn join_cluster(&mut self, cluster: ClusterId, peer: NodeId) -> Vec<Effect> {
        if self.place.cluster.is_some() || self.founded().is_some() {
            return Vec::new();
        }
        let place = Place { cluster: Some(cluster), decided: 0 };
        let dropped: BTreeSet<Vec<u8>> = self.state.to_rows().into_iter().map(|(key, _)| key).collect();
        let mut rows: Vec<_> = dropped.iter().map(|key| (key.clone(), Vec::new())).collect();
        rows.push(place_row(place));
        // A pending command is computed again on the cluster's state.
        self.commands.extend(self.deciding.take().and_then(Deciding::into_asked));
        self.has_joined = false;
        self.heard.outdate();
        let then = Then::Compare(vec![peer]);
        self.in_flight = Some(InFlight { dropped, place: Some(place), then, ..InFlight::default() });
        vec![self.persist_effect(rows)]
    }

    /// Catches up with a peer that holds more decrees. If both have the same decreed rows, this node holds those
    /// decrees too.
    pub(super) fn learn_from(&mut self, now: WallMs, from: NodeId, envelope: &Envelope) -> Vec<Effect> {
        let Envelope { decided, decreed, .. } = *envelope;
        if decided <= self.place.decided || envelope.cluster.is_none() {
            return Vec::new();
        }
        if decreed == self.digests.decreed() {
            self.wait_for_peer(Job::Complete { decided });
            return Vec::new();
        }
        self.summarise_paced(now, from)
    }
}
