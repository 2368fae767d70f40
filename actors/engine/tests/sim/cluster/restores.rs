//! The start of a single node, whose disk may have gone back to any earlier state. No peer can
//! repair that, so the oracle takes back its promises. The node must still never mint a dot twice.
//!
//! If the whole machine was rolled back while the node was stopped, the node can detect that only
//! from a token with dots that it never minted. So the first write to each shard then carries such
//! a token.

use super::client::{Client, RequestNumber};
use super::layout::View;
use super::shards::Origin;
use super::world::Cluster;
use crate::disk::{Copy, Disk, Fate};
use crate::follower::Follower;
use crate::invariants::Violation;
use crate::keyspace::{ItemIndex, PARTITIONS, SHARDS};
use crate::limits::SHARD_LIMITS;
use crate::shape::Part;
use crate::token::Token;
use troupe_base::clock::WallMs;
use troupe_base::coverage::{self, Situation};
use troupe_base::ids::{NodeId, WriterId};
use troupe_causality::SeenMarker;
use troupe_shard::ShardCore;
use troupe_store::lane::Fence;
use troupe_store::range::KeyRange;
use troupe_store::{Epoch, Snapshot};

const OPENED: &str = "the environment is opened {?as it was left|after a restore or a loss}: {?a new epoch|the epoch goes on}";

impl Cluster {
    pub(super) fn start_alone(&mut self, node: usize) -> Result<(), Violation> {
        let mut which = self.random.below(16);
        let mut returning = Vec::new();
        let fate = match self.random.below(20) {
            _ if self.is_settling() || !self.shape.has(Part::Rollbacks) => Fate::Kept,
            0..3 => Fate::EnvironmentRestored {
                in_place: self.random.percent(50),
            },
            3..5 => Fate::FolderRestored,
            5..8 => self
                .machine_copy(&self.machines[node].disk)
                .map_or(Fate::Kept, |machine| {
                    (which, returning) = machine;
                    Fate::MachineRestored
                }),
            8 => Fate::Vanished,
            _ => Fate::Kept,
        };
        if self.random.percent(30) && self.shape.has(Part::Clocks) {
            self.set_clock(node);
        }
        let disk = &mut self.machines[node].disk;
        let before = disk.held;
        let opened = disk.reopen(fate, which, Epoch(self.random.next()))?;
        let after = disk.held;
        self.note(
            OPENED,
            &[u64::from(fate != Fate::Kept), u64::from(opened.goes_on)],
        );
        self.trace.explain(|| format!("{fate:?}"));
        for at in ItemIndex::all().filter(|at| before.of(*at) != after.of(*at)) {
            coverage::reach_if(Situation::MarkerFromBeforeRestore, || {
                let mut followers = self
                    .clients
                    .iter()
                    .filter_map(|client| client.follower.as_ref());
                fate != Fate::Kept && followers.any(|follower| follower.marker.is_some())
            });
            self.promises.reset(at, after.of(at).live());
            self.excuse_followers(at, true);
            // What a restore brings back reaches a follower only with the next write, once that is
            // acknowledged.
            for follower in self
                .clients
                .iter_mut()
                .filter_map(|client| client.follower.as_mut())
            {
                follower.seen[at.0].extend(&after.of(at).live());
            }
        }
        for id in opened.last {
            if !self.oracle.ever_held.contains(id) {
                coverage::reach(Situation::UnansweredWriteSurvivesCrash);
                self.write_is_stored(id)?;
            }
        }
        // The layout may be lost too. An operator then applies a new one.
        self.versions.clear();
        self.layout = View::default();
        self.open(node)?;
        self.is_founded()?;
        self.check_replica(node)?;
        if fate == Fate::MachineRestored {
            self.drop_lost_markers(node);
        }
        self.clients_resume();
        returning
            .into_iter()
            .try_for_each(|(at, token)| self.client_returns(node, at, token))
    }

    /// Picks a copy of a stopped node's disk to roll back to, and the tokens of the returning
    /// clients. Prefers a copy since which the node has minted dots.
    fn machine_copy(&self, disk: &Disk) -> Option<(usize, Vec<(ItemIndex, Token)>)> {
        let all = (0..disk.copies())
            .filter_map(|which| Some((which, self.returning_tokens(disk, which)?)));
        all.max_by_key(|(which, tokens)| (tokens.len(), *which))
    }

    /// For each shard that minted dots since the copy, a client's token that contains one. `None`
    /// if a shard has no such token, or if the node was not stopped when the copy was made.
    fn returning_tokens(&self, disk: &Disk, which: usize) -> Option<Vec<(ItemIndex, Token)>> {
        let copy = disk.any_copy(which).filter(|copy| copy.is_closed())?;
        let store = copy.open()?;
        let snapshot = store.snapshot().ok()?;
        let mut tokens = Vec::new();
        for at in 0..SHARDS.len() {
            let Some((writer, watermark)) = newest(copy, &snapshot, at) else {
                continue;
            };
            let is_unknown = |time| time > watermark;
            if !self.oracle.minted(writer).any(is_unknown) {
                continue;
            }
            let known = self
                .clients
                .iter()
                .flat_map(Client::tokens)
                .find(|(item, token)| {
                    let stored = snapshot.item(item.key()).ok().flatten().unwrap_or_default();
                    // A write whose token covers every sibling is never refused.
                    let is_taken = stored.siblings().all(|(dot, _)| token.context.covers(dot));
                    item.shard() == at && is_taken && is_unknown(token.context.time_of(writer))
                });
            tokens.push(known?.clone());
        }
        Some(tokens)
    }

    /// Followers begin again if their markers have positions that the resumed writer id will use a
    /// second time. The node cannot always detect those (`docs/design/polls.md`).
    fn drop_lost_markers(&mut self, node: usize) {
        let Some(process) = &self.machines[node].process else {
            return;
        };
        for (writer, watermark) in process.shards.iter().filter_map(reach) {
            let is_lost = |marker: &SeenMarker| {
                marker
                    .positions()
                    .any(|(of, time)| of == writer && time > watermark)
            };
            let followers = self
                .clients
                .iter_mut()
                .filter_map(|client| client.follower.as_mut());
            followers
                .filter(|follower| follower.marker.as_ref().is_some_and(is_lost))
                .for_each(Follower::begin_again);
        }
    }

    /// Hands a returning client's write to its shard before any other request.
    fn client_returns(
        &mut self,
        node: usize,
        at: ItemIndex,
        token: Token,
    ) -> Result<(), Violation> {
        if !self.oracle.has_capacity(1) || !self.is_holder(node, at.shard()) {
            return self.crash(node);
        }
        coverage::reach(Situation::MachineRolledBackUnnoticed);
        let id = self.oracle.try_write(at, false, token.seen);
        self.note(
            "a client comes back with write {} on item {}",
            &[id.0 as u64, at.0 as u64],
        );
        self.requests_made += 1;
        let origin = Origin::Client(RequestNumber(self.requests_made));
        self.coordinate(
            node,
            at.shard(),
            origin,
            self.layout_of(node),
            vec![(id, token.context)],
        )
    }
}

/// The writer id that a shard would resume, and the time above which it never minted.
fn newest(copy: &Copy, snapshot: &impl Snapshot, at: usize) -> Option<(WriterId, u64)> {
    let epoch = copy.epoch()?;
    let meta = snapshot.shard_meta(SHARDS[at]).ok()?;
    let core = ShardCore::open(
        SHARDS[at],
        NodeId([1; 32]),
        meta,
        epoch,
        SHARD_LIMITS,
        Fence::first(0),
        [0; 32],
    );
    reach(&core)
}

/// The same for a shard that has just been opened.
fn reach(core: &ShardCore) -> Option<(WriterId, u64)> {
    let reach = core.changes(
        WallMs(0),
        PARTITIONS[0].hash,
        &KeyRange::all(),
        &SeenMarker::default(),
    );
    reach.ok()?.marker.seen.first().copied()
}
