//! Copies (*adopts*) the commit histories of peers, once this node has synced with those peers.
//!
//! A subscriber's history stamp names the last commits that it has seen at some nodes. After
//! adopting the history of such a node, this node can confirm that it has those commits too.
//! Without adoption, subscribers would be told of a data loss once the nodes in their stamps are
//! replaced.

use futures_util::future::join_all;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;
use tokio::time::sleep;
use troupe_anti_entropy::{AntiEntropy, CompareNow};
use troupe_base::ids::{NodeId, ShardIndex};
use troupe_base::limits::ANTI_ENTROPY_INTERVAL_MS;
use troupe_base::process::used_shards;
use troupe_control::layout::ShardSet;
use troupe_quorum::message::{HistoryEntry, HistoryPurpose, HistoryQuery};
use troupe_quorum::router::Router;
use troupe_store::timelines::StoreProgress;

/// The duration of each of the two sleeps in an iteration of [`after_comparisons`]. An iteration
/// thus takes one anti-entropy interval.
const PAUSE: Duration = Duration::from_millis(ANTI_ENTROPY_INTERVAL_MS / 2);

/// Maps each peer to the shards for which this node adopts that peer's commit history.
type Sources = BTreeMap<NodeId, ShardSet>;

/// A commit history fetched from a peer. This node may adopt it only after it has synced with that
/// peer.
struct PendingHistory {
    peer: NodeId,
    progress: StoreProgress,
    entries: Vec<HistoryEntry>,
}

/// Adopts the peers' commit histories for the shards that have `recovered` from a data loss.
///
/// Returns `true` on success, after which the node may count towards quorums again. Returns `false`
/// if the caller must retry. Shards that the node has gained since the loss are handled by
/// [`after_sync`].
pub(crate) async fn after_recovery(router: &Router, recovered: &ShardSet) -> bool {
    let layout = router.layout();
    let mut sources = Sources::new();
    let is_complete = |shard: &ShardIndex| router.shards().status(*shard).may_vote();
    for shard in recovered.indexes().filter(is_complete) {
        // Recovery syncs with the replicas of the oldest layout version that assigns the shard to
        // this node.
        let mut sets = layout.write_sets(shard).iter();
        let set = sets.find(|set| set.nodes.contains(&router.node()));
        for peer in set.into_iter().flat_map(|set| set.nodes.iter()) {
            sources.entry(*peer).or_default().insert(shard);
        }
    }
    drop(layout);

    if !adopt(router, sources, recovered, HistoryPurpose::Adoption).await {
        return false;
    }

    // A rolled-back disk may lack the empty commit that the node made after it handed shards over.
    router.history().move_past_hand_over().await;
    true
}

/// Adopts the commit histories of the peers from which this node has synced the shards `synced` for
/// layout version `version`.
///
/// Returns `true` if the node may now report these shards as synced, and `false` if the caller must
/// retry later.
pub async fn after_sync(router: &Router, version: u64, synced: &ShardSet) -> bool {
    let node = router.node();
    let layout = router.layout();
    let is_gained = |shard: &ShardIndex| !layout.read_set(*shard).nodes.contains(&node);
    let gained: ShardSet = synced.indexes().filter(is_gained).collect();

    // An existing replica syncs only if the new version's quorums could miss earlier writes.
    let compares_all = !layout.comparing_all().is_empty();
    if gained.is_empty() && !compares_all {
        return true;
    }

    // Include the shards that were reported earlier, so that their history entries merge into one.
    let tracker = layout.progress(node).map(|progress| &progress.tracker);
    let was_reported = |shard| tracker.is_some_and(|it| it.has_synced(shard, version));
    let compared = ShardIndex::all()
        .filter(|shard| synced.contains(*shard) || was_reported(*shard))
        .filter(|shard| compares_all || is_gained(shard));
    let mut sources = Sources::new();
    for shard in compared {
        for peer in layout.sources(shard, version) {
            sources.entry(peer).or_default().insert(shard);
        }
    }
    drop(layout);

    // The order matters. It ensures that every history stamp contains either adopted commits of the
    // sources, or a commit of this node that is valid for the shards.
    router.history().received(version, &gained).await.is_ok()
        && adopt(router, sources, synced, HistoryPurpose::HandOver).await
}

/// Periodically adopts the peers' commit histories for shards whose read quorum is less than a
/// majority. Never returns.
///
/// If one replica is enough for a read, a subscriber's history stamp may name only that replica.
/// The other replicas must then have adopted its history before its disk fails.
pub async fn after_comparisons(router: Arc<Router>, entropy: AntiEntropy) {
    loop {
        sleep(PAUSE).await;
        compare_and_adopt(&router, &entropy).await;
    }
}

/// Fetches the peers' new commit histories, runs anti-entropy with the peers, and adopts the
/// histories for the shards that were compared. Returns `None` if nothing was adopted.
///
/// The histories are fetched first, so that they contain no commit that the comparisons could have
/// missed.
async fn compare_and_adopt(router: &Router, entropy: &AntiEntropy) -> Option<()> {
    let own_timeline = || router.shards().store().timelines().progress().running;
    let timeline = own_timeline();
    let reads = peers_that_read_alone(router)
        .into_iter()
        .map(|(peer, shards)| read_if_new(router, peer, shards));
    let pending: Vec<_> = join_all(reads).await.into_iter().flatten().collect();
    if pending.is_empty() {
        return None;
    }

    let moment = entropy.comparisons().await?.moment;
    entropy.compare_now(CompareNow::All);
    sleep(PAUSE).await;
    let comparisons = entropy.comparisons().await?;

    let confirmations = pending.into_iter().map(|history| {
        let compared = comparisons.begun_after(moment, history.peer);
        confirm(router, history, compared)
    });
    let confirmed: Vec<_> = join_all(confirmations)
        .await
        .into_iter()
        .flatten()
        .collect();

    // This node starts a new timeline when it gives up rows, and those may be the rows that were
    // just compared.
    if confirmed.is_empty() || own_timeline() != timeline {
        return None;
    }
    router.history().adopt(confirmed).await.ok()
}

/// Returns each peer with the shards that it shares with this node and whose read quorum is less
/// than a majority. Shards that are moving in a layout change are omitted, because [`after_sync`]
/// handles them.
fn peers_that_read_alone(router: &Router) -> Sources {
    let layout = router.layout();
    let mut sources = Sources::new();
    for shard in used_shards() {
        if let [set] = layout.write_sets(shard)
            && set.read_quorum < set.majority()
            && set.nodes.contains(&router.node())
        {
            for peer in set.nodes.iter().filter(|peer| **peer != router.node()) {
                sources.entry(*peer).or_default().insert(shard);
            }
        }
    }
    sources
}

/// Fetches the commit history of `peer` for those of `shards` in which the peer is in sync and this
/// node has not adopted its last commit yet.
///
/// Returns `None` if there is no such shard, as in an idle cluster, or if the peer does not
/// respond.
async fn read_if_new(router: &Router, peer: NodeId, shards: ShardSet) -> Option<PendingHistory> {
    let mut query = HistoryQuery {
        shards,
        ..HistoryQuery::default()
    };
    let answer = router.history_of(peer, &query).await?;
    let covered = router.history().shards_with(answer.progress.last);
    query.shards = answer.complete.without(&covered);
    if query.shards.is_empty() {
        return None;
    }

    query.purpose = HistoryPurpose::Adoption;
    Some(PendingHistory {
        peer,
        progress: answer.progress,
        entries: router.history_of(peer, &query).await?.entries,
    })
}

/// Returns the entries of `history` that are safe to adopt: the entries for the shards in
/// `compared`.
///
/// Returns `None` if there are no such entries, if the peer does not respond, or if the peer has
/// started a new timeline since the history was fetched. In the last case, its store may have been
/// rolled back before the comparison.
async fn confirm(
    router: &Router,
    mut history: PendingHistory,
    compared: ShardSet,
) -> Option<Vec<HistoryEntry>> {
    history.entries.retain_mut(|(_, shards)| {
        *shards = shards.within(&compared);
        !shards.is_empty()
    });

    let answer = router
        .history_of(history.peer, &HistoryQuery::default())
        .await?;
    let is_same_run = answer.progress.running == history.progress.running;
    (is_same_run && !history.entries.is_empty()).then_some(history.entries)
}

/// Fetches the commit histories of the peers in `sources`, and stores them locally. Returns whether
/// they were stored.
///
/// Returns `false` if a required peer supplies no history. A peer is required if it serves reads of
/// one of its shards in `required`, unless an operator has declared it dead.
async fn adopt(
    router: &Router,
    mut sources: Sources,
    required: &ShardSet,
    purpose: HistoryPurpose,
) -> bool {
    sources.remove(&router.node());
    let ask = |(peer, shards)| async move {
        let query = HistoryQuery {
            shards,
            changes: Vec::new(),
            purpose,
        };
        (peer, shards, router.history_of(peer, &query).await)
    };
    let answers = join_all(sources.into_iter().map(ask)).await;

    let layout = router.layout();
    let skipped = layout.skipped();
    let mut histories = Vec::new();
    for (peer, shards, answer) in answers {
        let is_read = |shard| layout.read_set(shard).nodes.contains(&peer);
        let is_needed =
            !skipped.contains_key(&peer) && shards.within(required).indexes().any(is_read);

        // A peer that has just restarted reports no shard as in sync until its data is verified.
        match answer.filter(|it| !it.complete.is_empty()) {
            Some(answer) => histories.push(answer.entries),
            None if is_needed => return false,
            None => {}
        }
    }
    drop(layout);

    router.history().adopt(histories).await.is_ok()
}
