//! Where a poller subscribes, why it wakes, and what the signals prove.
//!
//! In the examples, a shard has the replicas a, b and c. Reads and writes need two of them, and the
//! poller runs on a.

use std::collections::{BTreeMap, BTreeSet};
use std::time::{Duration, Instant};
use troupe_base::cluster_time::ClusterTime;
use troupe_base::ids::NodeId;
use troupe_base::limits::RESUBSCRIBE_BACKOFF_MS;
use troupe_causality::Item;
use troupe_control::layout::ReplicaSet;

/// Why a poller woke up.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum WakeReason {
    /// A replica committed a write since the last wake-up, or confirmed an added subscription.
    Signalled,
    /// A subscription ended: the poller must subscribe and read again.
    Lost,
}

/// Decides when one poller wakes, given the state of its subscriptions at other nodes.
#[derive(Default, Debug)]
pub(super) struct WakeCore {
    extension: Extension,
    /// A read has taken a signal that the poller has yet to be woken for.
    has_kept_signal: bool,
    /// Whether this node's replica returned the result of the last read of an item.
    is_result_held_here: bool,
}

/// The state of a poller's subscriptions at other nodes. Of several, the highest counts.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub(super) enum RemoteState {
    /// Each replica signals its commits. This includes having no subscription at another node.
    Confirmed,
    /// A replica has not answered the request to subscribe yet.
    Unconfirmed,
    /// A replica has refused, or its link has gone down.
    Lost,
}

/// What the shell does next for a poller that waits.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum WaitStep {
    /// Wake the poller now.
    Wake(WakeReason),
    /// Report [`WakeReason::Lost`], but not before this time.
    LoseAt(Instant),
    /// Wake the poller if a commit was signalled. Otherwise wait for any news, and ask again.
    Listen,
}

/// The subscriptions that were added after a read.
///
/// Both kinds of failure are reported only at `retry_at`. Say that c answers reads, but refuses
/// subscriptions. The poller would subscribe at a and b, read at a and c, fail to add c, and start
/// again. The pause allows one such round a second, in place of one for each round trip.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
enum Extension {
    /// There are none, or the poller was woken after their confirmation.
    #[default]
    Idle,
    /// Other nodes have been asked.
    Requested { retry_at: Instant },
    /// This node's own replica has refused.
    Refused { retry_at: Instant },
}

impl WakeCore {
    /// Begins to add subscriptions. Returns `false` if that is useless, because after a loss the
    /// poller subscribes and reads again anyway.
    pub(super) fn begin_extension(&mut self, now: Instant, remote: RemoteState) -> bool {
        if self.is_lost(remote) {
            return false;
        }

        let retry_at = now + Duration::from_millis(RESUBSCRIBE_BACKOFF_MS);
        self.extension = Extension::Requested { retry_at };
        true
    }

    /// This node's own replica has refused to be added.
    pub(super) fn refuse_extension(&mut self) {
        debug_assert_ne!(self.extension, Extension::Idle, "one has begun");
        if let Extension::Requested { retry_at } = self.extension {
            self.extension = Extension::Refused { retry_at };
        }
    }

    /// The next step of a poller that waits.
    pub(super) fn next_step(&mut self, remote: RemoteState) -> WaitStep {
        match (self.extension, remote) {
            (Extension::Idle, RemoteState::Lost) => WaitStep::Wake(WakeReason::Lost),
            (Extension::Refused { retry_at }, _)
            | (Extension::Requested { retry_at }, RemoteState::Lost) => WaitStep::LoseAt(retry_at),

            // If c was read at 0 ms and has confirmed at 20 ms, it has signalled no commit of
            // 10 ms. Only another read can find that.
            (Extension::Requested { .. }, RemoteState::Confirmed) => {
                self.extension = Extension::Idle;
                WaitStep::Wake(WakeReason::Signalled)
            }
            (Extension::Requested { .. } | Extension::Idle, _) => WaitStep::Listen,
        }
    }

    /// A read has taken a signal, to see whether it [proves](is_proven) a state. If it does not, the
    /// read may still miss that commit, so the poller has to be woken for it.
    pub(super) fn keep_signal(&mut self) {
        self.has_kept_signal = true;
    }

    /// Whether the poller wakes for a kept signal. A loss outranks that: it leads to a read too.
    pub(super) fn take_kept_signal(&mut self, remote: RemoteState) -> bool {
        std::mem::take(&mut self.has_kept_signal) && !self.is_lost(remote)
    }

    /// Records the end of a read of an item.
    pub(super) fn has_read(&mut self, is_result_held_here: bool) {
        self.is_result_held_here = is_result_held_here;
    }

    /// Whether signals can [prove](is_proven) this node's state. If the last read returned a value
    /// that only b and c had, a's next state could lack it, and the poller would go back in time.
    pub(super) fn may_prove(&self) -> bool {
        self.is_result_held_here
    }

    fn is_lost(&self, remote: RemoteState) -> bool {
        remote == RemoteState::Lost || matches!(self.extension, Extension::Refused { .. })
    }
}

/// The replicas at which a poll must also subscribe, after a read that found no change at
/// `readers`. Once those subscriptions are confirmed, the poll reads again.
///
/// A read quorum must be both read and subscribed: every write is committed at one of its replicas,
/// either before the read or with a signal after it. Say that the poller is subscribed at a and b,
/// but reads at a and c. A write commits at b, whose signal leads to a read that finds nothing. It
/// then commits at c, and is acknowledged. Unless c signals too, the poller sleeps through it.
///
/// `readers` is empty if this node is the only replica.
pub fn missing_subscriptions(
    readers: &[NodeId],
    read_quorum: usize,
    is_subscribed_at: impl Fn(NodeId) -> bool,
) -> Vec<NodeId> {
    let subscribed = readers
        .iter()
        .filter(|reader| is_subscribed_at(**reader))
        .count();
    let others = readers
        .iter()
        .copied()
        .filter(|reader| !is_subscribed_at(*reader));
    others
        .take(read_quorum.saturating_sub(subscribed))
        .collect()
}

/// Whether a poll of an item may answer with the state of the replica `own`, which has this `hash`,
/// without another read.
///
/// `own` must have returned the result of the poll's last read, so that its state includes every
/// write that was acknowledged or returned before the poll began. The hashes that other replicas
/// have `signalled` since then must complete a write quorum in the `sets` of all live layout
/// versions, so that every later read includes the state. If a has the hash 7 and b signals 7, two
/// replicas hold the state. If b signals 9, a's state may be on a alone, and vanish with its disk.
pub fn is_proven(
    own: NodeId,
    hash: u64,
    signalled: &BTreeMap<NodeId, u64>,
    sets: &[ReplicaSet],
) -> bool {
    debug_assert!(!signalled.contains_key(&own), "a replica counts once");
    let others = signalled
        .iter()
        .filter(|(_, theirs)| **theirs == hash)
        .map(|(node, _)| *node);
    let replica_nodes: BTreeSet<NodeId> = others.chain([own]).collect();
    sets.iter()
        .all(|set| set.count(&replica_nodes) >= set.repair_quorum)
}

/// The [proven](is_proven) state of an item, unless one of its values may have ended by `now`.
///
/// A session that ends at 12:00 on a may have been extended at 11:59 on b and c. Only a quorum read
/// can tell that it has really ended.
pub(super) fn if_unexpired(mut item: Item<'_>, now: ClusterTime) -> Option<Item<'_>> {
    item.check_unexpired(now).ok()?;
    let has_expired = item.expire(now);
    (!has_expired).then_some(item)
}
