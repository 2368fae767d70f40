//! Anti-entropy for control-plane rows. Each change is broadcast immediately, and periodic digest
//! exchanges repair lost messages. Rows are grouped into hash buckets by key, which are unrelated
//! to K2V buckets.
//!
//! ```text
//! A ── Summary ──▶ B      equal digests: B replies Same
//! A ◀── Buckets ── B      different digests; if they are equal by now, A sends another summary
//! A ── Rows, Wanted ─▶ B  for the hash buckets that differ
//! A ◀── Rows ──── B
//! A ◀─ Summary ─▶ B       once the rows are durable, at most one per tick
//! ```
//!
//! While changes keep arriving, the overall digests may never be equal. A can still conclude that
//! it has everything that B had when A sent its summary, because each hash bucket either had an
//! equal digest or was received in full.

use super::rows::{Row, is_decreed};
use sha2::{Digest, Sha256};
use std::collections::{BTreeMap, BTreeSet};
use std::ops::Bound;
use troupe_base::ids::NodeId;
use troupe_base::limits::{
    CONTROL_EXCHANGE_MS, CONTROL_MESSAGE_BYTES_MAX, CONTROL_MESSAGES_PER_EXCHANGE,
    CONTROL_PEERS_PER_EXCHANGE, CONTROL_QUIET_MS,
};

/// Decides when to start a digest exchange, and with which peer.
///
/// When a peer sends rows, this node follows up with a new exchange immediately, but at most once
/// per peer and tick. Otherwise an exchange whose rows span several messages, or that overlaps
/// other changes, would start a new exchange for every message. The exchanges would multiply until
/// the actor did nothing but receive messages, never processed the completion of a write, and never
/// converged.
#[derive(Debug)]
pub(super) struct ExchangeSchedule {
    begun_in_this_tick: BTreeSet<NodeId>,
    deferred: BTreeSet<NodeId>,
    /// The peer of the last periodic exchange.
    last_peer: NodeId,
    /// The uptime at the last periodic exchange.
    last_ms: u64,
    /// The uptime in milliseconds at the last event which suggested that a peer may be out of sync.
    news_ms: u64,
}

impl ExchangeSchedule {
    /// A schedule whose round robin starts after `node`, so that nodes start with different peers.
    pub(super) fn new(node: NodeId) -> ExchangeSchedule {
        ExchangeSchedule {
            begun_in_this_tick: BTreeSet::new(),
            deferred: BTreeSet::new(),
            last_peer: node,
            last_ms: 0,
            news_ms: 0,
        }
    }

    /// Returns `true` and records the exchange if no exchange with `peer` was recorded in this
    /// tick. Otherwise defers the exchange to the next tick and returns `false`.
    pub(super) fn begin_or_defer(&mut self, peer: NodeId) -> bool {
        let may_begin = self.begun_in_this_tick.insert(peer);
        if !may_begin {
            self.deferred.insert(peer);
        }
        may_begin
    }

    /// Starts a tick, and returns the peers whose exchanges were deferred to it.
    pub(super) fn start_tick(&mut self) -> Vec<NodeId> {
        self.begun_in_this_tick = std::mem::take(&mut self.deferred);
        self.begun_in_this_tick.iter().copied().collect()
    }

    /// Records that a peer may be out of sync with this node, which keeps digest exchanges at the
    /// normal rate for the next `CONTROL_QUIET_MS`.
    pub(super) fn record_news(&mut self, uptime_ms: u64) {
        self.news_ms = uptime_ms;
    }

    pub(super) fn is_quiet(&self, uptime_ms: u64) -> bool {
        uptime_ms.saturating_sub(self.news_ms) > CONTROL_QUIET_MS
    }

    /// Returns the peers to start a periodic digest exchange with, chosen round-robin from
    /// `linked`, and advances the schedule. Returns an empty list if no exchange is due.
    pub(super) fn periodic(&mut self, uptime_ms: u64, linked: &BTreeSet<NodeId>) -> Vec<NodeId> {
        let quiet_ms = if self.is_quiet(uptime_ms) {
            CONTROL_QUIET_MS / linked.len().max(1) as u64
        } else {
            0
        };
        if uptime_ms.saturating_sub(self.last_ms) < CONTROL_EXCHANGE_MS.max(quiet_ms) {
            return Vec::new();
        }
        let count = (1 + linked.len() / CONTROL_PEERS_PER_EXCHANGE).min(linked.len());
        let after_last = linked.range((Bound::Excluded(self.last_peer), Bound::Unbounded));
        let peers: Vec<NodeId> = after_last.chain(linked).take(count).copied().collect();
        self.last_peer = peers.last().copied().unwrap_or(self.last_peer);
        self.last_ms = uptime_ms;
        peers
    }
}

/// Packs the rows of hash buckets into messages, and returns the bucket numbers and the rows of
/// each message.
///
/// Buckets that do not fit into `CONTROL_MESSAGES_PER_EXCHANGE` messages are left for a later
/// exchange. A bucket is never split, so each exchange brings some buckets fully in sync.
pub(super) fn in_messages(
    buckets: impl Iterator<Item = (u8, Vec<Row>)>,
) -> Vec<(Vec<u8>, Vec<Row>)> {
    let mut messages: Vec<(Vec<u8>, Vec<Row>)> = Vec::new();
    let mut bytes = 0;
    for (bucket, rows) in buckets {
        let added: usize = rows
            .iter()
            .map(|(key, value)| key.len() + value.len())
            .sum();

        let count = messages.len();
        match messages.last_mut() {
            Some((its_buckets, its_rows)) if bytes + added <= CONTROL_MESSAGE_BYTES_MAX => {
                bytes += added;
                its_buckets.push(bucket);
                its_rows.extend(rows);
            }
            Some(_) if count == CONTROL_MESSAGES_PER_EXCHANGE => break,
            Some(_) | None => {
                bytes = added;
                messages.push((vec![bucket], rows));
            }
        }
    }
    messages
}

/// The number of hash buckets that rows are divided into by key.
pub(super) const BUCKETS: usize = 256;

/// Hashes of all rows, with which two nodes cheaply find the rows that differ.
#[derive(Clone, Debug)]
pub(super) struct RowDigests {
    /// The hash of each row, keyed by the row's hash bucket and key.
    rows: BTreeMap<(u8, Vec<u8>), u64>,
    /// The digest of each hash bucket: the XOR of the hashes of its rows.
    buckets: [u64; BUCKETS],
    /// The XOR of the hashes of all rows that are changed only by consensus (decrees).
    decreed: u64,
}

impl RowDigests {
    pub(super) fn of(rows: &[Row]) -> RowDigests {
        let mut digests = RowDigests {
            rows: BTreeMap::new(),
            buckets: [0; BUCKETS],
            decreed: 0,
        };
        digests.put(rows);
        digests
    }

    /// Updates the digests for `rows`. Each row replaces any earlier row with the same key.
    pub(super) fn put(&mut self, rows: &[Row]) {
        for (key, value) in rows {
            let hash = row_hash(key, value);
            let bucket = bucket_of(key);
            let before = self.rows.insert((bucket, key.clone()), hash).unwrap_or(0);
            self.buckets[usize::from(bucket)] ^= before ^ hash;
            self.decreed ^= if is_decreed(key) { before ^ hash } else { 0 };
        }
    }

    /// Returns the keys of all rows in the hash bucket `bucket`.
    pub(super) fn keys(&self, bucket: u8) -> impl Iterator<Item = &[u8]> {
        let rows = self.rows.range((bucket, Vec::new())..);
        rows.map(|((of, key), _)| (*of, key.as_slice()))
            .take_while(move |(of, _)| *of == bucket)
            .map(|(_, key)| key)
    }

    pub(super) fn summary(&self) -> u64 {
        self.buckets.iter().fold(0, |all, bucket| all ^ bucket)
    }

    pub(super) fn decreed(&self) -> u64 {
        self.decreed
    }

    pub(super) fn buckets(&self) -> &[u64; BUCKETS] {
        &self.buckets
    }

    /// Compares the local digest of each hash bucket with a peer's digests `theirs`. Returns the
    /// buckets that differ, and the buckets that are equal.
    pub(super) fn compare(&self, theirs: &[u64]) -> (Vec<u8>, Vec<u8>) {
        (0..=u8::MAX).partition(|bucket| {
            theirs.get(usize::from(*bucket)) != self.buckets.get(usize::from(*bucket))
        })
    }
}

/// Returns the hash bucket that the row with this key belongs to.
fn bucket_of(key: &[u8]) -> u8 {
    Sha256::digest(key)[0]
}

fn row_hash(key: &[u8], value: &[u8]) -> u64 {
    let mut hasher = Sha256::new();
    hasher.update((key.len() as u64).to_be_bytes());
    hasher.update(key);
    hasher.update(value);
    let mut hash = [0; 8];
    hash.copy_from_slice(&hasher.finalize()[..8]);
    u64::from_be_bytes(hash)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn periodic_exchanges_visit_the_peers_round_robin() {
        let node = |number| NodeId([number; 32]);
        let linked = BTreeSet::from([1, 3, 4].map(node));
        let mut schedule = ExchangeSchedule::new(node(2));
        assert_eq!(schedule.periodic(CONTROL_EXCHANGE_MS - 1, &linked), []);
        let visited =
            (1..=4).flat_map(|round| schedule.periodic(round * CONTROL_EXCHANGE_MS, &linked));
        assert_eq!(visited.collect::<Vec<_>>(), [3, 4, 1, 3].map(node));
    }
}
