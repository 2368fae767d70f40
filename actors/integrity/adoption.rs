//! A replica that has become complete from its peers takes over what their histories vouch for.
//! Otherwise followers would be told of a loss once the nodes that they knew are replaced.

use futures_util::future::join_all;
use std::collections::BTreeMap;
use troupe_base::ids::{NodeId, ShardIndex};
use troupe_base::mutation;
use troupe_control::layout::ShardSet;
use troupe_quorum::history::{self, HistoryQuery};
use troupe_quorum::router::Router;

/// Each peer with the shards that this node was compared in with it.
type Sources = BTreeMap<NodeId, ShardSet>;

/// For a node whose shards have recovered from a loss. It may vote once this returns `true`.
pub(crate) async fn after_recovery(router: &Router) -> bool {
    let layout = router.layout();
    let mut sources = Sources::new();
    for shard in ShardIndex::all().filter(|it| router.shards().status(*it).may_vote()) {
        // Recovery compares with the replicas of the oldest version that names this node.
        let mut sets = layout.write_sets(shard).iter();
        let set = sets.find(|set| set.nodes.contains(&router.node()));
        for peer in set.into_iter().flat_map(|set| set.nodes.iter()) {
            sources.entry(*peer).or_default().insert(shard);
        }
    }
    drop(layout);

    adopt(router, sources, &ShardSet::ALL).await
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
        && adopt(router, sources, synced).await
}

/// Returns whether the entries are stored. That needs those of each source at which a shard of
/// `required` is read, unless an operator has declared it dead.
async fn adopt(router: &Router, mut sources: Sources, required: &ShardSet) -> bool {
    mutation!(HistoryNotAdopted => sources.clear());
    sources.remove(&router.node());
    let ask = |(peer, shards)| async move {
        let query = HistoryQuery {
            shards,
            changes: Vec::new(),
            wants_entries: true,
        };
        (peer, shards, history::ask(router, peer, &query).await)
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
