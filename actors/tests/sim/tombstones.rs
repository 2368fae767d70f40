//! A tombstone collection pass, as the actor runs it. It removes the tombstones that the previous pass marked.

use crate::disk::DiskStore;
use crate::invariants::Violation;
use crate::keyspace::SHARDS;
use crate::limits::SHARD_LIMITS;
use crate::local_shards::LocalShards;
use crate::node::stored_row;
use crate::world::World;
use troupe_actors::antientropy::tombstones::Sweep;
use troupe_actors::clock::WallMs;
use troupe_actors::ids::{ItemKey, Partition, SortKey};
use troupe_actors::shard::{Event, Removal, RequestId, ShardCore};
use troupe_actors::store::{Position, StoreError};

/// Scans a shard. Returns the rows to remove now, and the position up to which the next pass may remove rows.
pub(crate) fn sweep(
    store: &DiskStore,
    shards: &[ShardCore],
    shard: usize,
    now: WallMs,
) -> Result<(Vec<(Partition, SortKey)>, Position), Violation> {
    let broken =
        |error: StoreError| Violation { invariant: "a store in memory can be read", what: error.to_string() };
    let upto = Position(now.0.saturating_sub(SHARD_LIMITS.tombstone_delay_ms));
    let seen = LocalShards { store, shards, votes: &[] };
    let mut sweep = Sweep::new(&seen, SHARDS[shard], upto).map_err(broken)?;
    let (mut rows, mut next) = (Vec::new(), Position(0));
    loop {
        let found = sweep.next_page(&seen).map_err(broken)?;
        rows.extend(found.rows);
        next = next.max(found.next);
        if found.is_last {
            return Ok((rows, next));
        }
    }
}

impl World {
    pub(crate) fn collect_tombstones(&mut self) -> Result<(), Violation> {
        let now = self.wall();
        for shard in 0..SHARDS.len() {
            let Some(node) = &mut self.node else { return Ok(()) };
            let (rows, next) = sweep(&self.disk.store, &node.shards, shard, now)?;
            if !rows.is_empty() {
                let mut read = |key: &ItemKey| Ok(stored_row(&self.disk, key));
                let why = Removal::Collected;
                let staged = node.shards[shard].stage_removal(now, why, &rows, &mut read);
                // The next pass retries an overloaded shard.
                let Ok(staged) = staged else { continue };
                node.requests_to_shards += 1;
                let request = RequestId(node.requests_to_shards);
                node.collecting.insert((shard, request));
                self.note("shard {} collects {} tombstones", &[shard as u64, rows.len() as u64]);
                self.shard_steps(shard, Event::Submit { request, staged }, &[])?;
            }
            if next > Position(0) {
                self.note("shard {} marks tombstones for collection up to {}", &[shard as u64, next.0]);
                self.shard_steps(shard, Event::AllowCollection { upto: next, is_sole_replica: true }, &[])?;
                self.shard_steps(shard, Event::StoreRow, &[])?;
            }
        }
        Ok(())
    }
}
