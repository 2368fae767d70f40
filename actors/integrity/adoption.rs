//! A replica that has been compared with its peers takes over what their histories vouch for.
//! Otherwise subscribers would be told of a loss once the nodes that they knew are replaced.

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

/// [`after_comparisons`] pauses twice in each pass, and so keeps the pace of anti-entropy.
const PAUSE: Duration = Duration::from_millis(ANTI_ENTROPY_INTERVAL_MS / 2);

/// Each peer with the shards that this node was compared in with it.
type Sources = BTreeMap<NodeId, ShardSet>;

/// A peer's history, which this node may adopt once it has caught up with that peer.
struct PendingHistory {
    peer: NodeId,
    progress: StoreProgress,
    entries: Vec<HistoryEntry>,
}

/// Adopts the peers' histories of the shards that have `recovered` from a loss. The node may vote
/// once this returns `true`. Shards that the node has gained since are left to [`after_sync`].
pub(crate) async fn after_recovery(router: &Router, recovered: &ShardSet) -> bool {
    let layout = router.layout();
    let mut sources = Sources::new();
    let is_complete = |shard: &ShardIndex| router.shards().status(*shard).may_vote();
    for shard in recovered.indexes().filter(is_complete) {
        // Recovery compares with the replicas of the oldest version that names this node.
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

    // An older disk may lack the empty change that followed a hand-over of shards.
    router.history().move_past_hand_over().await;
    true
}

/// For a node whose shards `synced` have caught up to a layout version. It may report them once
/// this returns `true`.
pub async fn after_sync(router: &Router, version: u64, synced: &ShardSet) -> bool {
    let node = router.node();
    let layout = router.layout();
    let is_gained = |shard: &ShardIndex| !layout.read_set(*shard).nodes.contains(&node);
    let gained: ShardSet = synced.indexes().filter(is_gained).collect();

    // A replica that stays is compared only if reads are going to ask fewer replicas.
    let compares_all = !layout.comparing_all().is_empty();
    if gained.is_empty() && !compares_all {
        return true;
    }

    // Shards that were reported before are included, so that their entries merge into one.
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

    // In this order, each stamp has either changes of the sources that are adopted, or a change of
    // this node that counts for the shards.
    router.history().received(version, &gained).await.is_ok()
        && adopt(router, sources, synced, HistoryPurpose::HandOver).await
}

/// Where one replica is enough for a read, a stamp may name only that one. Its peers must then know
/// its history before its disk dies, so they keep adopting it. Never returns.
pub async fn after_comparisons(router: Arc<Router>, entropy: AntiEntropy) {
    loop {
        sleep(PAUSE).await;
        compare_and_adopt(&router, &entropy).await;
    }
}

/// Reads the histories first, so that they vouch for nothing that the comparisons have missed.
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

    // This node ends its timeline when it gives up rows, which may be those that were compared.
    if confirmed.is_empty() || own_timeline() != timeline {
        return None;
    }
    router.history().adopt(confirmed).await.ok()
}

/// Shards that are moving are left to [`after_sync`].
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

/// `None` if this node already vouches for the peer's last change, as in an idle cluster.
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

/// The entries for the shards `compared`. `None` if there are none, or if the peer may have gone
/// back before it was compared.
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

/// Returns whether the entries are stored. That needs those of each source at which a shard of
/// `required` is read, unless an operator has declared it dead.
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

        // A source that has just restarted vouches for nothing until its data is verified.
        match answer.filter(|it| !it.complete.is_empty()) {
            Some(answer) => histories.push(answer.entries),
            None if is_needed => return false,
            None => {}
        }
    }
    drop(layout);

    router.history().adopt(histories).await.is_ok()
}
