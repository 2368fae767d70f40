//! Clients that return to a machine whose whole disk was rolled back while the node was stopped. The node can detect
//! that only from a token with dots that it never minted. So the first write to each shard carries such a token.

use crate::client::Client;
use crate::disk::Copy;
use crate::invariants::Violation;
use crate::keyspace::{ItemIndex, NODE, PARTITIONS, SHARDS};
use crate::limits::SHARD_LIMITS;
use crate::node::{GroupOfWrites, Inside};
use crate::token::Token;
use crate::world::{RequestNumber, World};
use troupe_actors::causality::SeenMarker;
use troupe_actors::clock::WallMs;
use troupe_actors::ids::ActorId;
use troupe_actors::shard::ShardCore;
use troupe_actors::store::Snapshot;
use troupe_actors::store::lane::Fence;
use troupe_actors::store::range::KeyRange;

impl World {
    /// Picks a copy of a stopped node's disk to roll back to, and the tokens of the returning clients. Prefers a copy
    /// since which the node has minted dots.
    pub(crate) fn machine_copy(&self) -> Option<(usize, Vec<(ItemIndex, Token)>)> {
        let all = (0..self.disk.copies()).filter_map(|which| Some((which, self.returning_tokens(which)?)));
        all.max_by_key(|(which, tokens)| (tokens.len(), *which))
    }

    /// For each shard that minted dots since the copy, a client's token that contains one. `None` if a shard has no
    /// such token, or if the node was not stopped when the copy was made.
    fn returning_tokens(&self, which: usize) -> Option<Vec<(ItemIndex, Token)>> {
        let copy = self.disk.any_copy(which).filter(|copy| copy.is_closed())?;
        let store = copy.open()?;
        let snapshot = store.snapshot().ok()?;
        let mut tokens = Vec::new();
        for at in 0..SHARDS.len() {
            let Some((actor, watermark)) = newest(copy, &snapshot, at) else { continue };
            let is_unknown = |time| time > watermark;
            if !self.oracle.minted(actor).any(is_unknown) {
                continue;
            }
            let known = self.clients.iter().flat_map(Client::tokens).find(|(item, token)| {
                let stored = snapshot.item(item.key()).ok().flatten().unwrap_or_default();
                // A write whose token covers every sibling is never refused.
                let is_taken = stored.siblings().all(|(dot, _)| token.context.covers(dot));
                item.shard() == at && is_taken && is_unknown(token.context.time_of(actor))
            });
            tokens.push(known?.clone());
        }
        Some(tokens)
    }

    /// Sends the returning clients' writes before any other request.
    pub(crate) fn clients_return(&mut self, tokens: Vec<(ItemIndex, Token)>) -> Result<(), Violation> {
        for (item, token) in tokens {
            if !self.oracle.has_capacity(1) {
                return self.crash();
            }
            let id = self.oracle.try_write(item, false, token.seen);
            self.requests_made += 1;
            let request = RequestNumber(self.requests_made);
            let client = self.clients.len() - 1;
            self.note("a client comes back with write {} on item {}", &[id.0 as u64, item.0 as u64]);
            let writes = vec![self.item_write(id, token.context)];
            if let Some(node) = &mut self.node {
                node.open_parts.insert(request, 1);
            }
            let group = GroupOfWrites { client, request, ids: vec![id] };
            self.inside(0, Inside::Write { shard: item.shard(), group, writes });
        }
        Ok(())
    }
}

/// The actor that a shard would resume, and the time above which it never minted.
fn newest(copy: &Copy, snapshot: &impl Snapshot, at: usize) -> Option<(ActorId, u64)> {
    let epoch = copy.epoch()?;
    let meta = snapshot.shard_meta(SHARDS[at]).ok()?;
    let core = ShardCore::open(SHARDS[at], NODE, meta, epoch, SHARD_LIMITS, Fence::first(0), [0; 32]);
    let reach = core.changes(WallMs(0), PARTITIONS[0].hash, &KeyRange::all(), &SeenMarker::default());
    reach.ok()?.marker.seen.first().copied()
}
