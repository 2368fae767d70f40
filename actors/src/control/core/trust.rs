//! A peer without a role receives the layout and nothing else, and changes nothing.
//!
//! Every message passes [`ControlCore::admit`] on its way in and [`ControlCore::restrict`] on its way out.

use super::{ControlCore, Effect, Job};
use crate::clock::WallMs;
use crate::control::message::{ControlMessage, Envelope};
use crate::control::rows::{Row, is_kept_before_layout, is_public};
use crate::control::state::ControlState;
use crate::control::trusted::Trusted;
use crate::ids::NodeId;
use crate::limits::{LAYOUT_ANSWER_VERSIONS_MAX, LAYOUT_ANSWERS_PER_TICK_MAX};
use crate::mutation::{Mutation, is_on};
use std::sync::Arc;

impl ControlCore {
    /// Whether this node knows the layout and has no role in it.
    pub(super) fn lacks_role(&self) -> bool {
        !self.state.layouts.is_empty() && !self.trusted.contains(self.node)
    }

    /// Recomputes the trusted nodes after a change. Returns the previous set if it differs.
    ///
    /// Earlier voters stay trusted until this node holds the decree that replaced them (`has_decided`). Gossip may
    /// deliver that row first, and the earlier voters may be the only holders of the decrees before it.
    pub(super) fn update_trusted(&mut self, has_decided: bool) -> Option<Trusted> {
        let is_staying = self.layout.has_role(self.node) && self.trusted.contains(self.node);
        if has_decided || !is_staying || self.trusted_electorate == 0 {
            self.trusted_electorate = self.state.electorate;
        }
        let trusted = Trusted::of(&self.state, self.place.cluster, self.oldest_trusted_version());
        if !trusted.contains(self.node) {
            self.heard.forget_agreements();
        }
        (trusted != self.trusted).then(|| std::mem::replace(&mut self.trusted, trusted))
    }

    fn oldest_trusted_version(&self) -> u64 {
        self.layout.oldest_live().min(self.trusted_electorate)
    }

    /// Begins an exchange with each peer that this node newly shares all rows with.
    pub(super) fn greet_newly_trusted(&self, now: WallMs, before: &Trusted) -> Vec<Effect> {
        let shares = |trusted: &Trusted, peer| trusted.contains(self.node) && trusted.contains(peer);
        let new = self.linked.iter().filter(|peer| shares(&self.trusted, **peer) && !shares(before, **peer));
        new.map(|peer| self.summarise(now, *peer)).collect()
    }

    /// Whether a message comes from a trusted peer. Before the first layout, it also removes rows that cannot exist
    /// yet.
    pub(super) fn admit(&self, from: NodeId, envelope: &mut Envelope) -> bool {
        if self.trusted != Trusted::Anyone {
            return self.trusted.contains(from) || is_on(Mutation::NodeWithoutRoleObeyed);
        }
        if envelope.cluster.is_some() {
            // The first layout is being persisted.
            let first = self.founded().map(|(_, first)| ControlState::from_peer(&first.rows));
            return first.is_some_and(|first| first.current_layout().roles.contains_key(&from));
        }
        if let ControlMessage::Rows { rows, .. } = &mut envelope.message {
            rows.retain(|(key, _)| is_kept_before_layout(key));
        }
        envelope.message.decree().is_none_or(|decree| {
            let mut state = ControlState::from_peer(&decree.rows);
            let is_first = decree.number == 1 && state.layouts.remove(&1).is_some();
            is_first && state == ControlState { electorate: 1, ..ControlState::default() }
        })
    }

    /// Handles a message that was not admitted.
    pub(super) fn receive_untrusted(
        &mut self,
        now: WallMs,
        from: NodeId,
        envelope: &Envelope,
    ) -> Vec<Effect> {
        match &envelope.message {
            ControlMessage::LayoutWanted { after } => self.send_layout(now, from, *after),
            // The peer does not know yet that it lost its role.
            ControlMessage::Summary { .. } if envelope.cluster.is_some() => {
                self.send_layout(now, from, self.oldest_trusted_version().saturating_sub(1))
            }
            ControlMessage::Rows { rows, .. } => {
                self.take_proven_layout(now, from, rows);
                Vec::new()
            }
            // The peer applied a layout that removes its own role, and its operator waits for the confirmation.
            ControlMessage::Decided { change: Some(change), decree }
                if decree.number <= self.place.decided =>
            {
                vec![self.send(now, from, ControlMessage::Held { change: *change })]
            }
            _ => Vec::new(),
        }
    }

    /// Accepts the layout versions that can be verified, and the other rows only if these versions give the sender a
    /// role.
    fn take_proven_layout(&mut self, now: WallMs, from: NodeId, rows: &[Row]) {
        let offered = ControlState::from_peer(rows);
        let proven = self.state.proven_layouts(self.place.cluster, &offered);
        if proven.layouts.is_empty() || !self.can_overwrite(now, &offered) {
            return;
        }
        let has_role = proven.layouts.values().any(|version| version.roles.contains_key(&from));
        let state = Box::new(if has_role { offered } else { proven });
        self.wait_for_peer(Job::Take { sender: None, state, cluster: self.place.cluster });
    }

    /// The request for newer layout versions: the only exchange between two nodes if one has no role.
    pub(super) fn layout_wanted(&self) -> ControlMessage {
        ControlMessage::LayoutWanted { after: self.layout.version().number }
    }

    /// Sends the versions above `after` and the other public rows, to each peer at most once a tick.
    pub(super) fn send_layout(&mut self, now: WallMs, to: NodeId, after: u64) -> Vec<Effect> {
        let has_turn = self.trusted.contains(to) || self.layout_sent.len() < LAYOUT_ANSWERS_PER_TICK_MAX;
        if !self.trusted.contains(self.node) || !has_turn || !self.layout_sent.insert(to) {
            return Vec::new();
        }
        let state = &self.state;
        let mut public = ControlState {
            staged_roles: state.staged_roles.clone(),
            staged_parameters: state.staged_parameters.clone(),
            incarnations: state.incarnations.clone(),
            trackers: state.trackers.clone(),
            skipped: state.skipped.clone(),
            electorate: state.electorate,
            ..ControlState::default()
        };
        let newer = state.layouts.iter().filter(|(number, _)| **number > after);
        for (number, version) in newer.take(LAYOUT_ANSWER_VERSIONS_MAX) {
            public.layouts.insert(*number, Arc::clone(version));
            let signature = state.layout_signatures.get(number);
            public.layout_signatures.extend(signature.map(|signature| (*number, signature.clone())));
        }
        vec![self.send(now, to, ControlMessage::Rows { is_news: true, rows: public.to_rows() })]
    }

    /// Reduces a message for an untrusted peer to what is public. Other effects pass unchanged.
    pub(super) fn restrict(&self, effect: Effect) -> Option<Effect> {
        let Effect::Send { to, envelope } = effect else { return Some(effect) };
        if self.trusted.contains(to) || is_on(Mutation::SecretsSentToNodeWithoutRole) {
            return Some(Effect::Send { to, envelope });
        }
        let public = |mut rows: Vec<Row>| {
            rows.retain(|(key, _)| is_public(key));
            (!rows.is_empty()).then_some(ControlMessage::Rows { is_news: true, rows })
        };
        let message = match envelope.message {
            ControlMessage::Rows { rows, .. } => public(rows)?,
            ControlMessage::Decided { decree, .. } => public(decree.rows)?,
            ControlMessage::Summary { .. } => self.layout_wanted(),
            message @ (ControlMessage::LayoutWanted { .. } | ControlMessage::Held { .. }) => message,
            ControlMessage::Same { .. }
            | ControlMessage::Buckets { .. }
            | ControlMessage::Wanted { .. }
            | ControlMessage::Decree(_) => return None,
        };
        Some(Effect::Send { to, envelope: Envelope { decided: 0, decreed: 0, message, ..envelope } })
    }
}
