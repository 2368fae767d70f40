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
use troupe_base::clock::WallMs;
use troupe_base::ids::NodeId;
use troupe_base::limits::HISTORY_ENTRIES_MAX;
use troupe_base::lock;
use troupe_causality::{StoreChange, Timeline};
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
    next_mark: AtomicU64,
    is_unconfirmed_copy: AtomicBool,
    /// The latest time of issue of a stamp that has proved a rollback.
    rollback_after_ms: AtomicU64,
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
            next_mark: AtomicU64::default(),
            is_unconfirmed_copy: AtomicBool::default(),
            rollback_after_ms: AtomicU64::default(),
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

    /// Records that this node has only now received `shards`. A stamp may name its earlier changes
    /// because of other shards.
    ///
    /// # Errors
    /// [`PersistError`].
    pub async fn received(&self, shards: &ShardSet) -> Result<(), PersistError> {
        let upto = self.timelines().last_change().position;
        self.update(|adopted| adopted.disown(shards, upto)).await
    }

    /// Vouches for nothing that has happened to `shards` so far, because rows are gone while the
    /// history has stayed.
    ///
    /// # Errors
    /// [`PersistError`].
    pub async fn forget(&self, shards: &ShardSet) -> Result<(), PersistError> {
        // A stamp of the running timeline is not checked, so that one must end.
        let timelines = self.timelines();
        timelines.begin(Timeline::new(timelines.progress().running.number() + 1));

        let upto = timelines.last_change().position;
        self.update(|adopted| {
            adopted.disown(shards, upto);
            adopted.forget(shards);
        })
        .await
    }

    /// Sets whether this node runs on a copy of its store that may be a restore. Such a node cannot
    /// confirm the copy of another.
    pub fn set_unconfirmed_copy(&self, is_unconfirmed: bool) {
        self.is_unconfirmed_copy
            .store(is_unconfirmed, Ordering::Relaxed);
    }

    /// Reports that a stamp which was issued at `issued` proves a rollback.
    pub fn report_rollback(&self, issued: WallMs) {
        // No revocation would be later than a date in the future, so it would be news each time.
        if issued <= self.shards.time().now().estimate {
            self.rollback_after_ms
                .fetch_max(issued.0, Ordering::Relaxed);
            self.rollback_proved.notify_one();
        }
    }

    /// Waits for such a report, and returns a time that lies before the rollback.
    pub async fn next_rollback(&self) -> WallMs {
        self.rollback_proved.notified().await;
        WallMs(self.rollback_after_ms.swap(0, Ordering::Relaxed))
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
