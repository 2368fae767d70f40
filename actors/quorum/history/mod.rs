//! This node's commit history: the commits, made on this node or on others, whose data this node
//! has. Subscribers' history stamps are checked against the commit histories of a shard's replicas.
//! See `actors/polls/design/commit-history.md`.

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

/// How long the alarm for a proven rollback stays active. It is long enough for a daily check to
/// see the alarm.
const ROLLBACK_ALARM: Duration = Duration::from_secs(24 * 3600);

/// A logical timestamp that orders the responses which this node receives from its peers.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub struct HeardMark(u64);

/// This node's commit history, and the latest commit that each peer has reported.
pub struct CommitHistory {
    node: NodeId,
    shards: Shards,
    /// The history adopted from other nodes. This in-memory copy always matches the stored record.
    adopted: Mutex<AdoptedHistory>,
    /// Locked while an update of `adopted` is being written to disk, so that updates run one at a
    /// time.
    storing: tokio::sync::Mutex<()>,
    heard: Mutex<BTreeMap<NodeId, (HeardMark, StoreProgress)>>,
    /// For each peer, the mark of its last response over a link that has since been replaced.
    forgotten: Mutex<BTreeMap<NodeId, HeardMark>>,
    next_mark: AtomicU64,
    is_unconfirmed_copy: AtomicBool,
    /// The newest layout version for which this process has received shards.
    received_for: AtomicU64,
    /// The shards that [`CommitHistory::received`] has recorded in this process, by layout version.
    received_shards: Mutex<BTreeMap<u64, ShardSet>>,
    /// The newest history stamp that proves a rollback and has not been handled yet.
    rollback_proof: Mutex<Option<HistoryStamp>>,
    rollback_proved: Notify,
    /// The time at which this process last raised the rollback alarm.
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

    /// Builds this node's response to a history `query`. `complete` is the set of shards in which
    /// this node is in sync. For a hand-over, this also commits an empty change.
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

    /// Records the `progress` (latest commit) that `node` has reported in a response. Keeps the
    /// known progress if the response is older, because responses can be reordered.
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

    /// Discards the recorded progress of `node` when its link is re-established, because the node
    /// may have restarted.
    pub fn link_changed(&self, node: NodeId) {
        let mut heard = lock(&self.heard);
        if let Some((mark, _)) = heard.remove(&node) {
            lock(&self.forgotten).insert(node, mark);
        }
    }

    /// Returns whether `node` responded after `mark` and has reconnected since. The node may then
    /// have restarted, so a newly issued history stamp may not cover that response.
    pub fn has_forgotten(&self, node: NodeId, mark: HeardMark) -> bool {
        let last = lock(&self.forgotten).get(&node).copied();
        last.is_some_and(|last| last > mark)
    }

    /// Returns the latest commit that `node` has reported over its current link.
    pub fn last_shown(&self, node: NodeId) -> Option<StoreChange> {
        let (_, progress) = *lock(&self.heard).get(&node)?;
        Some(progress.last)
    }

    /// Returns a mark that is earlier than every peer response recorded after this call.
    pub fn mark(&self) -> HeardMark {
        HeardMark(self.next_mark.fetch_add(1, Ordering::Relaxed))
    }

    /// Returns the latest commit of `node`. Returns `None` if the node has no commits, or if it is
    /// a peer that has not responded since `mark`.
    pub fn last_change(&self, node: NodeId, mark: HeardMark) -> Option<StoreChange> {
        let last = if node == self.node {
            self.timelines().last_change()
        } else {
            let (heard, progress) = *lock(&self.heard).get(&node)?;
            (heard > mark).then_some(progress.last)?
        };
        (last.commit_number > 0).then_some(last)
    }

    /// Returns the shards for which this node has the data of the commit `change`, from either its
    /// own or its adopted history.
    pub fn shards_with(&self, change: StoreChange) -> ShardSet {
        let adopted = lock(&self.adopted);
        let mut shards = adopted.shards_with(change);
        if self.timelines().contains(change) {
            shards.extend_with(&adopted.shards_owned_at(change.commit_number));
        }
        shards
    }

    /// Adds other nodes' commit histories to this node's history, and stores the result. This node
    /// must already have synced the shards in each history's entries from that history's node.
    ///
    /// # Errors
    /// [`PersistError`], in which case nothing was adopted.
    pub async fn adopt(&self, histories: Vec<Vec<HistoryEntry>>) -> Result<(), PersistError> {
        // This must not count as a new commit, or two idle replicas would adopt from each other
        // forever.
        self.update(None, |adopted| adopted.adopt(histories)).await
    }

    /// Records that this node has newly received `shards` for the layout `version`, and discards
    /// its earlier commit history for them. That history belongs to rows that the node has since
    /// removed, and which may have been lost.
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

    /// Discards this node's commit history for `shards`, and begins a new timeline. Call this if
    /// rows of these shards were lost while the history survived.
    ///
    /// # Errors
    /// [`PersistError`].
    pub async fn forget(&self, shards: &ShardSet) -> Result<(), PersistError> {
        self.end_timeline();
        self.disown(shards).await
    }

    /// Sets whether this node runs on a copied store that may have been restored from an older
    /// state. Such a node cannot confirm that another node's copied store is up to date.
    pub fn set_unconfirmed_copy(&self, is_unconfirmed: bool) {
        self.is_unconfirmed_copy
            .store(is_unconfirmed, Ordering::Relaxed);
    }

    /// Queues a history stamp that proves a rollback, for [`CommitHistory::next_rollback`]. Ignores
    /// the stamp if its rollback was already handled or a newer stamp is queued.
    pub fn report_rollback(&self, stamp: &HistoryStamp) {
        let is_handled = lock(&self.adopted).signed_out.has(stamp);
        let mut proof = lock(&self.rollback_proof);
        if !is_handled && proof.as_ref().is_none_or(|it| it.issued < stamp.issued) {
            *proof = Some(stamp.clone());
            self.rollback_proved.notify_one();
        }
    }

    /// Waits for a history stamp that proves a rollback which has not been handled yet, and returns
    /// that stamp.
    pub async fn next_rollback(&self) -> HistoryStamp {
        loop {
            self.rollback_proved.notified().await;
            let proof = lock(&self.rollback_proof).take();
            if let Some(stamp) = proof.filter(|it| !lock(&self.adopted).signed_out.has(it)) {
                return stamp;
            }
        }
    }

    /// Durably records that temporary credentials were revoked because of the rollback that `stamp`
    /// proves, so that the same rollback is not handled again.
    ///
    /// # Errors
    /// [`PersistError`].
    pub async fn rollback_handled(&self, stamp: &HistoryStamp) -> Result<(), PersistError> {
        self.update(None, |adopted| adopted.signed_out.add(stamp))
            .await
    }

    /// Raises the rollback alarm, unless it was already raised for the timelines in `stamp`.
    pub async fn raise_rollback_alarm(&self, stamp: &HistoryStamp) {
        if lock(&self.adopted).reported.has(stamp) {
            return;
        }
        *lock(&self.rollback_alarm) = Some(lease_now());

        // If this write fails, the next proof merely raises the alarm again.
        let _ = self
            .update(None, |adopted| adopted.reported.add(stamp))
            .await;
    }

    /// Returns whether this process has raised the rollback alarm within the last day.
    pub fn has_rollback_alarm(&self) -> bool {
        lock(&self.rollback_alarm).is_some_and(|raised| lease_now() < raised + ROLLBACK_ALARM)
    }

    /// Commits an empty change, because this node may have handed over shards since its last
    /// commit.
    ///
    /// Later history stamps still include this node, for its other shards. If they contained the
    /// same commit that the new replica has adopted, the adopted history would wrongly confirm
    /// later writes that this node never had.
    pub async fn move_past_hand_over(&self) {
        // Skip the commit if the disk has stalled, because shards must be able to move off a failed
        // disk.
        let committer = self.shards.committer();
        if !committer.is_stalled() {
            let _ = committer
                .store(Owner::Repair, vec![Write::EmptyChange])
                .await;
        }
    }

    /// Durably removes `shards` from the commit history so far. Also commits an empty change, so
    /// that the next history stamp has a commit that is valid for `shards`.
    async fn disown(&self, shards: &ShardSet) -> Result<(), PersistError> {
        let upto = self.timelines().last_change().commit_number;
        let forget = |adopted: &mut AdoptedHistory| adopted.forget(shards, upto);
        self.update(Some(Write::EmptyChange), forget).await
    }

    /// Ends the current timeline and begins a new one. Call this before discarding any history,
    /// because stamps on the current timeline are accepted without a check.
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
