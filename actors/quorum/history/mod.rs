//! This node's history: the changes of any store that it vouches for. Followers' stamps are
//! checked against the histories of a shard's replicas. See `docs/design/history.md`.

mod record;

pub use record::HistoryEntry;

use crate::message::{Message, decode, encode};
use crate::router::Router;
use record::AdoptedHistory;
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use std::sync::Mutex;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use tokio::sync::Notify;
use troupe_base::ids::NodeId;
use troupe_base::limits::HISTORY_ENTRIES_MAX;
use troupe_base::lock;
use troupe_causality::{HistoryStamp, StoreChange, Timeline};
use troupe_control::layout::ShardSet;
use troupe_shard::Shards;
use troupe_store::Write;
use troupe_store::lane::{Owner, PersistError};
use troupe_store::timelines::{StoreProgress, Timelines};

/// The content of [`Message::History`].
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub struct HistoryQuery {
    /// Of which shards the sender wants to know whether they are complete.
    pub shards: ShardSet,
    /// At most [`HISTORY_ENTRIES_MAX`].
    pub changes: Vec<StoreChange>,
    /// Whether the sender is going to adopt the history of `shards`.
    pub wants_entries: bool,
}

/// The answer to a [`HistoryQuery`].
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub struct HistoryAnswer {
    pub progress: StoreProgress,
    /// Those of the query's shards in which the node counts towards a read.
    pub complete: ShardSet,
    /// For each of the query's changes, the shards for which the node vouches for it.
    pub vouched: Vec<ShardSet>,
    /// If they were wanted: the entries for the shards in `complete`, about the newest first.
    pub entries: Vec<HistoryEntry>,
    /// See [`History::set_unconfirmed_copy`].
    pub is_unconfirmed_copy: bool,
}

/// Orders what a node hears from its peers.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub struct HeardMark(u64);

/// This node's history, and how far it has heard that its peers have come.
pub struct History {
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
    /// The newest stamp that proves a rollback, until it is handled.
    rollback_proof: Mutex<Option<HistoryStamp>>,
    rollback_proved: Notify,
}

impl History {
    pub(crate) fn open(node: NodeId, shards: Shards) -> History {
        let stored = shards.store().timelines().adopted_at_opening();
        History {
            node,
            shards,
            adopted: Mutex::new(decode(&stored).unwrap_or_default()),
            storing: tokio::sync::Mutex::default(),
            heard: Mutex::default(),
            forgotten: Mutex::default(),
            next_mark: AtomicU64::default(),
            is_unconfirmed_copy: AtomicBool::default(),
            received_for: AtomicU64::default(),
            rollback_proof: Mutex::default(),
            rollback_proved: Notify::new(),
        }
    }

    /// Notes the progress in an answer of `node`.
    pub fn hear(&self, node: NodeId, progress: StoreProgress) {
        let mut heard = lock(&self.heard);
        let mark = self.mark();
        let (last_mark, known) = heard.entry(node).or_insert((mark, progress));
        *last_mark = mark;

        let is_overtaken =
            known.running == progress.running && known.last.position > progress.last.position;
        if !is_overtaken {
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

    /// Whether `node` has shown, over its present link, that it has `change`.
    pub fn has_heard_of(&self, node: NodeId, change: StoreChange) -> bool {
        let heard = lock(&self.heard).get(&node).copied();
        heard.is_some_and(|(_, progress)| progress.last.continues(change))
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
        (last.position > 0).then_some(last)
    }

    /// Takes over what other nodes vouch for. This node must have been compared with each of them
    /// in the shards of its entries.
    ///
    /// # Errors
    /// [`PersistError`]. Nothing was adopted.
    pub async fn adopt(&self, histories: Vec<Vec<HistoryEntry>>) -> Result<(), PersistError> {
        self.update(|adopted| adopted.adopt(histories)).await
    }

    /// Records that this node has only now received `shards`, for a layout version. What it knew of
    /// them in an earlier one went with their rows, and may have been lost since.
    ///
    /// # Errors
    /// [`PersistError`].
    pub async fn received(&self, version: u64, shards: &ShardSet) -> Result<(), PersistError> {
        if self.received_for.fetch_max(version, Ordering::Relaxed) < version {
            self.end_timeline();
        }
        let upto = self.timelines().last_change().position;
        self.update(|adopted| adopted.forget(shards, upto)).await
    }

    /// Vouches for nothing that has happened to `shards` so far, because rows are gone while the
    /// history has stayed.
    ///
    /// # Errors
    /// [`PersistError`].
    pub async fn forget(&self, shards: &ShardSet) -> Result<(), PersistError> {
        self.end_timeline();
        let upto = self.timelines().last_change().position;
        self.update(|adopted| adopted.forget(shards, upto)).await
    }

    /// Sets whether this node runs on a copy of its store that may be a restore. Such a node cannot
    /// confirm the copy of another.
    pub fn set_unconfirmed_copy(&self, is_unconfirmed: bool) {
        self.is_unconfirmed_copy
            .store(is_unconfirmed, Ordering::Relaxed);
    }

    /// Reports a stamp that proves a rollback.
    pub fn report_rollback(&self, stamp: &HistoryStamp) {
        let is_handled = lock(&self.adopted).knows_rollback(stamp);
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
            if let Some(stamp) = proof.filter(|it| !lock(&self.adopted).knows_rollback(it)) {
                return stamp;
            }
        }
    }

    /// Records that users were signed out because of `stamp`.
    ///
    /// # Errors
    /// [`PersistError`].
    pub async fn rollback_handled(&self, stamp: &HistoryStamp) -> Result<(), PersistError> {
        self.update(|adopted| adopted.note_rollback(stamp)).await
    }

    /// A stamp of the running timeline is not checked. So it must end before anything is forgotten.
    fn end_timeline(&self) {
        let running = self.timelines().progress().running;
        self.timelines().begin(Timeline::new(running.number() + 1));
    }

    fn timelines(&self) -> &Timelines {
        self.shards.store().timelines()
    }

    async fn update(&self, change: impl FnOnce(&mut AdoptedHistory)) -> Result<(), PersistError> {
        let _storing = self.storing.lock().await;
        let mut adopted = lock(&self.adopted).clone();
        change(&mut adopted);

        let write = Write::PutAdoptedHistory(encode(&adopted));
        let lane = self.shards.lane();
        lane.store(Owner::Repair, vec![write]).await?;
        *lock(&self.adopted) = adopted;
        Ok(())
    }

    fn shards_with(&self, change: StoreChange) -> ShardSet {
        let adopted = lock(&self.adopted);
        let mut shards = adopted.shards_with(change);
        if self.timelines().contains(change) {
            shards.extend_with(&adopted.shards_owned_at(change.position));
        }
        shards
    }

    fn entries_for(&self, shards: &ShardSet) -> Vec<HistoryEntry> {
        let adopted = lock(&self.adopted);
        let own = self.timelines().ends().into_iter();
        own.map(|end| (end, adopted.shards_owned_at(end.position)))
            .chain(adopted.entries().iter().copied())
            .map(|(end, vouched)| (end, vouched.within(shards)))
            .filter(|(_, vouched)| !vouched.is_empty())
            .take(HISTORY_ENTRIES_MAX)
            .collect()
    }
}

/// This node's answer to a query.
pub fn answer(router: &Router, query: &HistoryQuery) -> HistoryAnswer {
    let history = router.history();
    let layout = router.layout();
    let is_complete = |shard: &_| {
        let is_readable = router.shards().may_read(*shard) || router.is_sole(&layout, *shard);
        is_readable && layout.is_holder(router.node(), *shard)
    };
    let complete = query.shards.indexes().filter(is_complete).collect();

    let entries = match query.wants_entries {
        true => history.entries_for(&complete),
        false => Vec::new(),
    };
    let vouched = query.changes.iter().map(|it| history.shards_with(*it));
    HistoryAnswer {
        progress: history.timelines().progress(),
        complete,
        vouched: vouched.collect(),
        entries,
        is_unconfirmed_copy: history.is_unconfirmed_copy.load(Ordering::Relaxed),
    }
}

/// Asks any node, also this one. `None` if it does not answer.
pub async fn ask(router: &Router, node: NodeId, query: &HistoryQuery) -> Option<HistoryAnswer> {
    if node == router.node() {
        return Some(answer(router, query));
    }

    let body = router.ask(node, &Message::History(Box::new(query.clone())));
    let answer: HistoryAnswer = decode(&body.await.ok()?).ok()?;
    router.history().hear(node, answer.progress);
    (answer.vouched.len() == query.changes.len()).then_some(answer)
}
