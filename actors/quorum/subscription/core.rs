//! The subscription logic of a poller, without I/O: at which replicas it subscribes, when it wakes,
//! and when commit signals make a quorum read unnecessary.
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
    /// Whether a read has consumed a commit signal for which the poller must still be woken.
    has_kept_signal: bool,
    /// Whether the local replica returned exactly the state that was the result of the poller's
    /// last item read.
    is_result_held_here: bool,
}

/// The combined state of a poller's subscriptions at other nodes. If the subscriptions are in
/// different states, the variant that is declared last applies.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub(super) enum RemoteState {
    /// All remote replicas have confirmed their subscriptions, or there are no remote
    /// subscriptions.
    Confirmed,
    /// A replica has not responded to the subscribe request yet.
    Unconfirmed,
    /// A replica has rejected the subscription, or its link has gone down.
    Lost,
}

/// The next action for a waiting poller.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum WaitStep {
    /// Wake the poller now.
    Wake(WakeReason),
    /// Report [`WakeReason::Lost`], but not before this time.
    LoseAt(Instant),
    /// Wake the poller if a commit was signalled. Otherwise wait for any notification, and request
    /// the next step again.
    Listen,
}

/// The state of a poller's additional subscriptions. After a read, the poller also subscribes at
/// any replica that served the read and has no subscription yet.
///
/// If that fails, locally or remotely, the poller is told only at `retry_at`. Without this delay, a
/// replica that serves reads but rejects subscriptions would make the poller start again once per
/// round trip, instead of once per second.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
enum Extension {
    /// No subscriptions were added, or they were confirmed and the poller has been woken since.
    #[default]
    Idle,
    /// Additional subscriptions have been requested, and the poller has not been woken for their
    /// confirmation yet.
    Requested { retry_at: Instant },
    /// The local replica has rejected the additional subscription.
    Refused { retry_at: Instant },
}

impl WakeCore {
    /// Records that the poller is adding subscriptions. Returns `false` if a subscription is
    /// already lost. Adding more is then useless, because the poller will subscribe and read again
    /// anyway.
    pub(super) fn begin_extension(&mut self, now: Instant, remote: RemoteState) -> bool {
        if self.is_lost(remote) {
            return false;
        }

        let retry_at = now + Duration::from_millis(RESUBSCRIBE_BACKOFF_MS);
        self.extension = Extension::Requested { retry_at };
        true
    }

    /// Records that the local replica has rejected an additional subscription.
    pub(super) fn refuse_extension(&mut self) {
        debug_assert_ne!(self.extension, Extension::Idle, "one has begun");
        if let Extension::Requested { retry_at } = self.extension {
            self.extension = Extension::Refused { retry_at };
        }
    }

    /// Returns the next action for a waiting poller, given the state of its `remote` subscriptions.
    pub(super) fn next_step(&mut self, remote: RemoteState) -> WaitStep {
        match (self.extension, remote) {
            (Extension::Idle, RemoteState::Lost) => WaitStep::Wake(WakeReason::Lost),
            (Extension::Refused { retry_at }, _)
            | (Extension::Requested { retry_at }, RemoteState::Lost) => WaitStep::LoseAt(retry_at),

            // If replica c was read at 0 ms and confirmed the subscription at 20 ms, it has not
            // signalled a commit made at 10 ms. Only another read can find that commit.
            (Extension::Requested { .. }, RemoteState::Confirmed) => {
                self.extension = Extension::Idle;
                WaitStep::Wake(WakeReason::Signalled)
            }
            (Extension::Requested { .. } | Extension::Idle, _) => WaitStep::Listen,
        }
    }

    /// Records that a read has consumed a commit signal to check whether it [proves](is_proven) a
    /// state. If it does not, the read may still miss that commit, so the poller must be woken for
    /// the signal later.
    pub(super) fn keep_signal(&mut self) {
        self.has_kept_signal = true;
    }

    /// Returns whether the poller must wake for a signal that a read consumed earlier, and clears
    /// that signal. Returns `false` if a subscription is lost, because the loss causes a read
    /// anyway.
    pub(super) fn take_kept_signal(&mut self, remote: RemoteState) -> bool {
        std::mem::take(&mut self.has_kept_signal) && !self.is_lost(remote)
    }

    /// Records that a read of the item has finished, and whether the local replica returned exactly
    /// its result.
    pub(super) fn has_read(&mut self, is_result_held_here: bool) {
        self.is_result_held_here = is_result_held_here;
    }

    /// Returns whether commit signals may be used to [prove](is_proven) the local replica's state
    /// instead of a quorum read.
    ///
    /// This requires that the local replica had the result of the last read. If only other replicas
    /// had that value, the next local state could lack it, and the poller would see an older state
    /// than before.
    pub(super) fn may_prove(&self) -> bool {
        self.is_result_held_here
    }

    fn is_lost(&self, remote: RemoteState) -> bool {
        remote == RemoteState::Lost || matches!(self.extension, Extension::Refused { .. })
    }
}

/// Returns the replicas at which a poll must also subscribe after a read at `readers` has found no
/// change. Once those subscriptions are confirmed, the poll reads again.
///
/// The same read quorum must be both read and subscribed. Every write is then committed at one of
/// its replicas, either before the read or with a signal after it. Suppose that the poller is
/// subscribed at a and b, but reads at a and c. A write commits at b, whose signal causes a read
/// that finds nothing. The write then commits at c and is acknowledged. Unless c also signals, the
/// poller misses the write.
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

/// Returns whether a poll of an item may respond with the state of the local replica `own`, which
/// has this `hash`, without another quorum read.
///
/// This is the case if `own` and the replicas that have `signalled` the same hash form a repair
/// quorum (in `consistent` mode, a write quorum) in each of `sets`, the replica sets of all live
/// layout versions. Every later read then includes the state. For example, if a has the hash 7 and
/// b signals 7, two replicas store the state. If b signals 9, the state may exist only on a, and
/// could be lost with its disk.
///
/// `own` must have returned the result of the poll's last read, so that its state includes every
/// write that was acknowledged or returned before the poll began. The signals must have arrived
/// after that read.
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

/// Returns the [proven](is_proven) state `item`, or `None` if one of its values may have expired by
/// `now`.
///
/// For example, a session that expires at 12:00 on the local replica may have been extended at
/// 11:59 on the other replicas. Only a quorum read can tell whether it has really expired.
pub(super) fn if_unexpired(mut item: Item<'_>, now: ClusterTime) -> Option<Item<'_>> {
    item.check_unexpired(now).ok()?;
    let has_expired = item.expire(now);
    (!has_expired).then_some(item)
}
