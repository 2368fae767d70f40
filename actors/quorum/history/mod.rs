//! This node's history: the changes of any store that it vouches for. Subscribers' stamps are
//! checked against the histories of a shard's replicas. See `docs/design/history.md`.

mod record;

pub use record::{covered_shards, merge_entries};

use crate::message::{HistoryAnswer, HistoryEntry, HistoryPurpose, HistoryQuery, decode, encode};
use record::AdoptedHistory;
use std::collections::BTreeMap;
use std::sync::Mutex;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::{Duration, Instant};
use tokio::sync::Notify;
use troupe_base::ids::NodeId;
use troupe_base::limits::HISTORY_ENTRIES_MAX;
use troupe_base::lock;
use troupe_base::process::lease_now;
use troupe_causality::{HistoryStamp, StoreChange, Timeline};
use troupe_control::layout::ShardSet;
use troupe_shard::Shards;
use troupe_store::Write;
use troupe_store::committer::{Owner, PersistError};
use troupe_store::timelines::{StoreProgress, Timelines};

/// How long a proven rollback is a finding: long enough for a daily check to see it.
const ROLLBACK_ALARM: Duration = Duration::from_secs(24 * 3600);

/// Orders what a node hears from its peers.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub struct HeardMark(u64);

/// This node's history, and how far it has heard that its peers have come.
pub struct CommitHistory {
    node: NodeId,
    shards: Shards,
    /// As it is stored.
    adopted: Mutex<AdoptedHistory>,
    /// Held while a change of `adopted` is on its way to the disk.
    storing: tokio::sync::Mutex<()>,
    heard: Mutex<BTreeMap<NodeId, (HeardMark, StoreProgress)>>,
    /// When each peer last answered over a link that has been replaced since.
    forgotten: Mutex<BTreeMap<NodeId, HeardMark>>,
    next_mark: AtomicU64,
    is_unconfirmed_copy: AtomicBool,
    /// The newest layout version for which this process has received shards.
    received_for: AtomicU64,
    /// The shards that [`CommitHistory::received`] has recorded in this process, by layout version.
    received_shards: Mutex<BTreeMap<u64, ShardSet>>,
    /// The newest stamp that proves a rollback, until it is handled.
    rollback_proof: Mutex<Option<HistoryStamp>>,
    rollback_proved: Notify,
    /// When the last proof was reported to the operator.
    rollback_alarm: Mutex<Option<Instant>>,
}

impl CommitHistory {
    pub(crate) fn open(node: NodeId, shards: Shards) -> CommitHistory {
        let stored = shards.store().timelines().adopted_at_opening();
        CommitHistory {
            node,
            shards,
            adopted: Mutex::new(decode(&stored).unwrap_or_default()),
            storing: tokio::sync::Mutex::default(),
            heard: Mutex::default(),
            forgotten: Mutex::default(),
            next_mark: AtomicU64::default(),
            is_unconfirmed_copy: AtomicBool::default(),
            received_for: AtomicU64::default(),
            received_shards: Mutex::default(),
            rollback_proof: Mutex::default(),
            rollback_proved: Notify::new(),
            rollback_alarm: Mutex::default(),
        }
    }

    /// The answer of a node that counts towards reads in the shards `complete`.
    pub(crate) async fn answer(&self, query: &HistoryQuery, complete: ShardSet) -> HistoryAnswer {
        let entries = match query.purpose {
            HistoryPurpose::Check => Vec::new(),
            HistoryPurpose::Adoption | HistoryPurpose::HandOver => self.entries_for(&complete),
        };
        if query.purpose == HistoryPurpose::HandOver {
            self.move_past_hand_over().await;
        }

        let covered = query.changes.iter().map(|it| self.shards_with(*it));
        HistoryAnswer {
            progress: self.timelines().progress(),
            complete,
            covered: covered.collect(),
            entries,
            is_unconfirmed_copy: self.is_unconfirmed_copy.load(Ordering::Relaxed),
        }
    }

    /// Notes the progress in an answer of `node`.
    pub fn hear(&self, node: NodeId, progress: StoreProgress) {
        let mut heard = lock(&self.heard);
        let mark = self.mark();
        let (last_mark, known) = heard.entry(node).or_insert((mark, progress));
        *last_mark = mark;

        let is_superseded = known.running == progress.running
            && known.last.commit_number > progress.last.commit_number;
        if !is_superseded {
            *known = progress;
        }
    }

    /// Forgets what was heard of `node`, because it may have restarted.
    pub fn link_changed(&self, node: NodeId) {
        let mut heard = lock(&self.heard);
        if let Some((mark, _)) = heard.remove(&node) {
            lock(&self.forgotten).insert(node, mark);
        }
    }

    /// Whether `node` has answered since `mark`, and may have restarted afterwards. A new stamp
    /// then does not cover that answer.
    pub fn has_forgotten(&self, node: NodeId, mark: HeardMark) -> bool {
        let last = lock(&self.forgotten).get(&node).copied();
        last.is_some_and(|last| last > mark)
    }

    /// The last change that `node` has shown over its present link.
    pub fn last_shown(&self, node: NodeId) -> Option<StoreChange> {
        let (_, progress) = *lock(&self.heard).get(&node)?;
        Some(progress.last)
    }

    /// Lies before all that is heard from now on.
    pub fn mark(&self) -> HeardMark {
        HeardMark(self.next_mark.fetch_add(1, Ordering::Relaxed))
    }

    /// The last change of `node`, if it is this node or has answered since `mark`.
    pub fn last_change(&self, node: NodeId, mark: HeardMark) -> Option<StoreChange> {
        let last = if node == self.node {
            self.timelines().last_change()
        } else {
            let (heard, progress) = *lock(&self.heard).get(&node)?;
            (heard > mark).then_some(progress.last)?
        };
        (last.commit_number > 0).then_some(last)
    }

    /// The shards for which this node vouches for `change`.
    pub fn shards_with(&self, change: StoreChange) -> ShardSet {
        let adopted = lock(&self.adopted);
        let mut shards = adopted.shards_with(change);
        if self.timelines().contains(change) {
            shards.extend_with(&adopted.shards_owned_at(change.commit_number));
        }
        shards
    }

    /// Takes over what other nodes vouch for. This node must have been compared with each of them
    /// in the shards of its entries.
    ///
    /// # Errors
    /// [`PersistError`]. Nothing was adopted.
    pub async fn adopt(&self, histories: Vec<Vec<HistoryEntry>>) -> Result<(), PersistError> {
        // It is no change, or two idle replicas would adopt from each other for ever.
        self.update(None, |adopted| adopted.adopt(histories)).await
    }

    /// Records that this node has only now received `shards`, for a layout version. What it knew of
    /// them in an earlier one went with their rows, and may have been lost since.
    ///
    /// A repeated call keeps what the node has adopted since the first call, because the node may
    /// already have reported the shards, and reads may move to it at any moment.
    ///
    /// # Errors
    /// [`PersistError`].
    pub async fn received(&self, version: u64, shards: &ShardSet) -> Result<(), PersistError> {
        if self.received_for.fetch_max(version, Ordering::Relaxed) < version {
            self.end_timeline();
        }

        let recorded = lock(&self.received_shards).get(&version).copied();
        let shards = &shards.without(&recorded.unwrap_or_default());
        self.disown(shards).await?;

        let mut received = lock(&self.received_shards);
        received.entry(version).or_default().extend_with(shards);
        Ok(())
    }

    /// Vouches for nothing that has happened to `shards` so far, because rows are gone while the
    /// history has stayed.
    ///
    /// # Errors
    /// [`PersistError`].
    pub async fn forget(&self, shards: &ShardSet) -> Result<(), PersistError> {
        self.end_timeline();
        self.disown(shards).await
    }

    /// Sets whether this node runs on a copy of its store that may be a restore. Such a node cannot
    /// confirm the copy of another.
    pub fn set_unconfirmed_copy(&self, is_unconfirmed: bool) {
        self.is_unconfirmed_copy
            .store(is_unconfirmed, Ordering::Relaxed);
    }

    /// Reports a stamp that proves a rollback.
    pub fn report_rollback(&self, stamp: &HistoryStamp) {
        let is_handled = lock(&self.adopted).signed_out.has(stamp);
        let mut proof = lock(&self.rollback_proof);
        if !is_handled && proof.as_ref().is_none_or(|it| it.issued < stamp.issued) {
            *proof = Some(stamp.clone());
            self.rollback_proved.notify_one();
        }
    }

    /// Waits for such a stamp, of other timelines than those that are handled.
    pub async fn next_rollback(&self) -> HistoryStamp {
        loop {
            self.rollback_proved.notified().await;
            let proof = lock(&self.rollback_proof).take();
            if let Some(stamp) = proof.filter(|it| !lock(&self.adopted).signed_out.has(it)) {
                return stamp;
            }
        }
    }

    /// Records that users were signed out because of `stamp`.
    ///
    /// # Errors
    /// [`PersistError`].
    pub async fn rollback_handled(&self, stamp: &HistoryStamp) -> Result<(), PersistError> {
        self.update(None, |adopted| adopted.signed_out.add(stamp))
            .await
    }

    /// Raises the alarm, once for the timelines of `stamp`.
    pub async fn raise_rollback_alarm(&self, stamp: &HistoryStamp) {
        if lock(&self.adopted).reported.has(stamp) {
            return;
        }
        *lock(&self.rollback_alarm) = Some(lease_now());

        // If that is not stored, the next proof raises the alarm again.
        let _ = self
            .update(None, |adopted| adopted.reported.add(stamp))
            .await;
    }

    /// Whether this process has raised that alarm within the last day.
    pub fn has_rollback_alarm(&self) -> bool {
        lock(&self.rollback_alarm).is_some_and(|raised| lease_now() < raised + ROLLBACK_ALARM)
    }

    /// Commits an empty change, because this node may have given up shards since its last change.
    /// Later stamps still name this node, for its other shards. If they named the change that was
    /// adopted, that would vouch for writes which this node has never had.
    pub async fn move_past_hand_over(&self) {
        // The shards must be able to leave a disk that has failed.
        let committer = self.shards.committer();
        if !committer.is_stalled() {
            let _ = committer
                .store(Owner::Repair, vec![Write::EmptyChange])
                .await;
        }
    }

    /// Also makes a change that counts for `shards`, so that the next stamp can name one.
    async fn disown(&self, shards: &ShardSet) -> Result<(), PersistError> {
        let upto = self.timelines().last_change().commit_number;
        let forget = |adopted: &mut AdoptedHistory| adopted.forget(shards, upto);
        self.update(Some(Write::EmptyChange), forget).await
    }

    /// A stamp of the running timeline is not checked. So it must end before anything is forgotten.
    fn end_timeline(&self) {
        let running = self.timelines().progress().running;
        self.timelines().begin(Timeline::new(running.number() + 1));
    }

    fn timelines(&self) -> &Timelines {
        self.shards.store().timelines()
    }

    async fn update(
        &self,
        along: Option<Write>,
        change: impl FnOnce(&mut AdoptedHistory),
    ) -> Result<(), PersistError> {
        let _storing = self.storing.lock().await;
        let mut adopted = lock(&self.adopted).clone();
        change(&mut adopted);

        let mut writes = vec![Write::PutAdoptedHistory(encode(&adopted))];
        writes.extend(along);
        let committer = self.shards.committer();
        committer.store(Owner::Repair, writes).await?;
        *lock(&self.adopted) = adopted;
        Ok(())
    }

    fn entries_for(&self, shards: &ShardSet) -> Vec<HistoryEntry> {
        let adopted = lock(&self.adopted);
        let own = self.timelines().ends().into_iter();
        own.map(|end| (end, adopted.shards_owned_at(end.commit_number)))
            .chain(adopted.entries().iter().copied())
            .map(|(end, covered)| (end, covered.within(shards)))
            .filter(|(_, covered)| !covered.is_empty())
            .take(HISTORY_ENTRIES_MAX)
            .collect()
    }
}
