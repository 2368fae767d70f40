//! How peers come to hold the same rows: each change is sent to all at once, and what got lost is found by comparing
//! digests.
//!
//! ```text
//! A ── Summary ──▶ B      the same: B answers Same
//! A ◀── Buckets ── B      not the same; if they are by now, A asks again
//! A ── Rows, Wanted ─▶ B  of the buckets that differ
//! A ◀── Rows ──── B
//! A ◀─ Summary ─▶ B       once they are durable: one a tick
//! ```

use super::{ControlCore, Effect, Job, Own};
use crate::clock::WallMs;
use crate::control::digests::BUCKETS;
use crate::control::message::{ControlMessage, Envelope};
use crate::control::rows::Row;
use crate::control::state::ControlState;
use crate::ids::NodeId;
use crate::limits::{
    CONTROL_EXCHANGE_MS, CONTROL_MESSAGE_BYTES_MAX, CONTROL_MESSAGES_PER_EXCHANGE, CONTROL_PEERS_PER_EXCHANGE,
};
use crate::mutation::{Mutation, is_on};
use std::collections::BTreeSet;
use std::ops::Bound;

/// When rows that a peer sent are answered with a summary: at once, but with one summary a tick. An exchange whose rows come
/// in several messages, or while others change, would begin one more exchange with each of them: these multiply, and an
/// actor that only receives hears nothing of its disk and never becomes equal.
#[derive(Debug, Default)]
pub(super) struct Summaries {
    sent_in_this_tick: BTreeSet<NodeId>,
    due: BTreeSet<NodeId>,
}

impl ControlCore {
    /// Starts an exchange with a peer, now or at the next tick.
    pub(super) fn summarise_paced(&mut self, now: WallMs, to: NodeId) -> Vec<Effect> {
        if self.summaries.sent_in_this_tick.insert(to) {
            return vec![self.summarise(now, to)];
        }
        self.summaries.due.insert(to);
        Vec::new()
    }

    fn summarise_due(&mut self, now: WallMs) -> Vec<Effect> {
        self.summaries.sent_in_this_tick = std::mem::take(&mut self.summaries.due);
        self.summaries.sent_in_this_tick.iter().map(|peer| self.summarise(now, *peer)).collect()
    }

    pub(super) fn receive(&mut self, now: WallMs, from: NodeId, mut envelope: Envelope) -> Vec<Effect> {
        if !self.may_listen(from, &envelope) {
            return Vec::new();
        }
        if !self.admit(from, &mut envelope) {
            return self.receive_untrusted(now, from, &envelope);
        }
        let decreed = envelope.message.decree().map(|decree| ControlState::from_peer(&decree.rows));
        if decreed.is_some_and(|state| !self.can_overwrite(now, &state)) {
            return Vec::new();
        }
        self.peer_clocks_ms.insert(from, envelope.wall_ms);
        self.heard.clock(from, now, envelope.wall_ms);
        let mut effects = self.learn_from(now, from, &envelope);
        effects.extend(self.hear(now, from, envelope));
        effects
    }

    fn hear(&mut self, now: WallMs, from: NodeId, envelope: Envelope) -> Vec<Effect> {
        match envelope.message {
            ControlMessage::Rows { is_news, rows } => {
                let (state, sender) = (Box::new(ControlState::from_peer(&rows)), (!is_news).then_some(from));
                if self.can_overwrite(now, &state) {
                    self.wait_for_peer(Job::Take { sender, state, cluster: envelope.cluster });
                }
                Vec::new()
            }
            ControlMessage::Decided { change, decree } => {
                let sender = change.map(|change| (from, change));
                self.wait_for_peer(Job::Hold { decree: Box::new(decree), sender });
                Vec::new()
            }
            ControlMessage::Held { change } => self.hear_held(from, change),
            ControlMessage::Summary { digest, asked_ms, remembers } => {
                self.hear_summary(now, from, digest, asked_ms, remembers)
            }
            ControlMessage::Same { asked_ms, remembers } => {
                let counts = remembers || is_on(Mutation::RecoveringNodeConfirms);
                self.hear_same(from, counts.then_some(asked_ms))
            }
            ControlMessage::Buckets { digests } if digests.len() == BUCKETS => {
                let buckets = self.digests.differing(&digests);
                if buckets.is_empty() {
                    // The differing rows have arrived meanwhile. No rows will follow to trigger another summary, so
                    // send one.
                    return self.summarise_paced(now, from);
                }
                let mut effects = self.send_buckets(now, from, &buckets);
                effects.push(self.send(now, from, ControlMessage::Wanted { buckets }));
                effects
            }
            ControlMessage::Buckets { digests: _ } => Vec::new(),
            ControlMessage::Wanted { buckets } => self.send_buckets(now, from, &buckets),
            ControlMessage::Decree(message) => self.hear_decree(now, from, message),
            ControlMessage::LayoutWanted { after } => self.send_layout(now, from, after),
        }
    }

    /// `remembers` is false if the peer may have lost data, so that agreeing with it does not count.
    fn hear_summary(
        &mut self,
        now: WallMs,
        from: NodeId,
        digest: u64,
        asked_ms: u64,
        remembers: bool,
    ) -> Vec<Effect> {
        if digest != self.digests.summary() {
            let digests = self.digests.buckets().to_vec();
            return vec![self.send(now, from, ControlMessage::Buckets { digests })];
        }
        let same = ControlMessage::Same { asked_ms, remembers: self.remembers };
        let mut effects = vec![self.send(now, from, same)];
        if remembers && !self.heard.has_agreed(from) {
            // This may be the first peer that agrees, but its summary carries no local time. Ask it back: this node
            // serves once it replies.
            effects.push(self.summarise(now, from));
        }
        effects.extend(self.join());
        effects
    }

    /// Handles a peer's confirmation that it held the same rows when this node asked. This node therefore knows
    /// everything that the peer knew at `asked_ms`, which is `None` if the agreement does not count.
    fn hear_same(&mut self, from: NodeId, asked_ms: Option<u64>) -> Vec<Effect> {
        // A time in the future belongs to a request from before a restart.
        if let Some(asked_ms) = asked_ms.filter(|asked_ms| *asked_ms <= self.uptime_ms) {
            self.heard.agreed(from, asked_ms);
        }
        self.join()
    }

    /// Records whether this node's data is intact, and notifies all peers of a change at once.
    pub(super) fn remember(&mut self, now: WallMs, remembers: bool) -> Vec<Effect> {
        if std::mem::replace(&mut self.remembers, remembers) == remembers {
            return Vec::new();
        }
        self.heard.outdate();
        self.linked.iter().map(|peer| self.summarise(now, *peer)).collect()
    }

    pub(super) fn link(&mut self, now: WallMs, peer: NodeId, is_up: bool) -> Vec<Effect> {
        if !is_up {
            self.linked.remove(&peer);
            self.peer_clocks_ms.remove(&peer);
            return Vec::new();
        }
        self.linked.insert(peer);
        vec![self.summarise(now, peer)]
    }

    pub(super) fn tick(&mut self, now: WallMs, uptime_ms: u64) -> Vec<Effect> {
        self.uptime_ms = uptime_ms;
        self.layout_sent.clear();
        self.heard.outdate();
        let mut effects = self.summarise_due(now);
        if self.has_joined && self.state.secrets.oldest().is_none() {
            // The disk was full when the node started.
            effects.extend(self.wait_for_own(Own::Secret));
        }
        // Layout changes wait for this node's tracker. An earlier update may have hit a full disk or a crash.
        effects.extend(self.wait_for_own(Own::Progress));
        effects.extend(self.confirm_again(now));
        self.move_electorate();
        effects.extend(self.decide_again(now));
        effects.extend(self.recall_again(now));
        let (mut peer, last_ms) = self.exchanged;
        if uptime_ms.saturating_sub(last_ms) < CONTROL_EXCHANGE_MS {
            return effects;
        }
        let count = 1 + self.linked.len() / CONTROL_PEERS_PER_EXCHANGE;
        for _ in 0..count.min(self.linked.len()) {
            let after = self.linked.range((Bound::Excluded(peer), Bound::Unbounded)).next();
            let Some(next) = after.or(self.linked.first()) else { break };
            peer = *next;
            effects.push(self.summarise(now, peer));
        }
        self.exchanged = (peer, uptime_ms);
        effects
    }

    /// Begins a digest exchange.
    pub(super) fn summarise(&self, now: WallMs, to: NodeId) -> Effect {
        if !self.trusted.contains(self.node) {
            return self.send(now, to, self.layout_wanted());
        }
        let (digest, asked_ms) = (self.digests.summary(), self.uptime_ms);
        self.send(now, to, ControlMessage::Summary { digest, asked_ms, remembers: self.remembers })
    }

    /// Sends rows to every linked peer.
    pub(super) fn spread(&self, now: WallMs, rows: &[Row]) -> Vec<Effect> {
        if rows.is_empty() {
            return Vec::new();
        }
        let message = ControlMessage::Rows { is_news: true, rows: rows.to_vec() };
        self.linked.iter().map(|peer| self.send(now, *peer, message.clone())).collect()
    }

    /// Records that this node has caught up with the cluster.
    fn join(&mut self) -> Vec<Effect> {
        if self.has_joined {
            return Vec::new();
        }
        self.has_joined = true;
        self.heard.outdate();
        match self.state.secrets.oldest() {
            None => self.wait_for_own(Own::Secret),
            Some(_) => self.wait_for_own(Own::Incarnation),
        }
    }

    fn send_buckets(&self, now: WallMs, to: NodeId, buckets: &[u8]) -> Vec<Effect> {
        // Send whole buckets in order, so that they converge one by one if one exchange cannot carry them all.
        let buckets: BTreeSet<u8> = buckets.iter().copied().collect();
        let keys = buckets.into_iter().flat_map(|bucket| self.digests.keys(bucket));
        let rows = keys.filter_map(|key| Some((key.to_vec(), self.state.to_row(key)?)));
        let messages = in_messages(rows).into_iter();
        messages.map(|rows| self.send(now, to, ControlMessage::Rows { is_news: false, rows })).collect()
    }
}

/// Packs rows into messages, up to the limit of one exchange.
fn in_messages(rows: impl Iterator<Item = Row>) -> Vec<Vec<Row>> {
    let mut messages: Vec<Vec<Row>> = Vec::new();
    let mut bytes = 0;
    for row in rows {
        let row_bytes = row.0.len() + row.1.len();
        let count = messages.len();
        match messages.last_mut() {
            Some(message) if bytes + row_bytes <= CONTROL_MESSAGE_BYTES_MAX => {
                bytes += row_bytes;
                message.push(row);
            }
            Some(_) if count == CONTROL_MESSAGES_PER_EXCHANGE => break,
            Some(_) | None => {
                bytes = row_bytes;
                messages.push(vec![row]);
            }
        }
    }
    messages
}
