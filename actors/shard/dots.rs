//! Minting dots. No dot is ever minted twice.

use super::ShardLimits;
use sha2::{Digest, Sha256};
use troupe_base::clock::WallMs;
use troupe_base::coverage::{self, Situation};
use troupe_base::ids::{ActorId, ShardIndex};
use troupe_base::limits::WATERMARK_STEP_MS;
use troupe_base::mutation::{Mutation, is_on};
use troupe_causality::{Context, Dot, Item};
use troupe_store::{Epoch, Position, ShardMeta, ShardState};

/// A shard's source of times, and the actor ids that it has minted under.
///
/// Times follow the wall clock and never step back: `max(newest + 1, wall clock)`, a hybrid logical clock (Kulkarni et
/// al., "Logical Physical Clocks", 2014) without its receive rule, as no input may advance it. A durable watermark runs
/// ahead of the newest time, so that a clean restart resumes above everything that was minted.
#[derive(Clone, Debug)]
pub(super) struct Dots {
    epoch: Epoch,
    /// Oldest first; the last one mints.
    actors: Vec<ActorId>,
    newest: u64,
    /// A dot above the watermark must be stored together with a higher watermark.
    watermark: u64,
    /// How many actor ids are remembered.
    actors_max: usize,
    /// The seed of further actor ids, and how many were drawn from it.
    seed: [u8; 32],
    drawn: u64,
    is_resumed: bool,
}

impl Dots {
    /// Resumes the stored actor if it belongs to this epoch, and begins the epoch's first actor otherwise.
    ///
    /// The new actor id is stored with its first dot. Until then it is derived from the epoch, so that a clean restart
    /// still recognises the markers that name it. Restoring another image changes the epoch, so a reader of one image
    /// is not assumed to have seen the other.
    pub(super) fn open(
        shard: ShardIndex,
        meta: Option<&ShardMeta>,
        epoch: Epoch,
        limits: ShardLimits,
        seed: [u8; 32],
    ) -> Dots {
        let is_epoch = |stored| stored == epoch || is_on(Mutation::ActorIdReusedAfterDataLoss);
        let is_resumed = meta.as_ref().is_some_and(|meta| is_epoch(meta.epoch) && !meta.actors.is_empty());
        let (actors, watermark) = meta.map_or((Vec::new(), 0), |meta| (meta.actors.clone(), meta.watermark));
        let newest = if is_on(Mutation::WatermarkIgnored) { 0 } else { watermark };
        let actors_max = limits.actor_history_max;
        let mut dots = Dots { epoch, actors, newest, watermark, actors_max, seed, drawn: 0, is_resumed };
        if !is_resumed {
            let is_reused = is_on(Mutation::ActorIdReusedAfterDataLoss);
            dots.begin_actor(first_actor(shard, if is_reused { Epoch(0) } else { epoch }));
        }
        dots
    }

    /// Every actor id of this shard, oldest first.
    pub(super) fn actors(&self) -> &[ActorId] {
        &self.actors
    }

    /// The newest time of the newest actor: nothing above it was minted.
    pub(super) fn newest(&self) -> Option<Dot> {
        self.actors.last().map(|&actor| Dot { actor, time: self.newest })
    }

    /// For a shard that was just opened in a new epoch: the last actor of the previous epoch, and the watermark that it
    /// left.
    pub(super) fn previous(&self) -> Option<Dot> {
        let [.., actor, _] = *self.actors.as_slice() else { return None };
        (!self.is_resumed).then_some(Dot { actor, time: self.newest })
    }

    /// The actor that mints now.
    pub(super) fn actor(&self) -> ActorId {
        self.actors.last().copied().unwrap_or(ActorId(0))
    }

    /// Nothing above it was minted.
    pub(super) fn newest_time(&self) -> u64 {
        self.newest
    }

    /// The time up to which the current actor's dots were committed before the shard was opened. After a clean close,
    /// that is all of them.
    pub(super) fn committed_before(&self) -> u64 {
        if self.is_resumed { self.newest } else { 0 }
    }

    /// A new dot for a write with `context` onto `item`.
    ///
    /// If either contains a dot of the current actor that this shard never minted, the shard has lost data without the
    /// store noticing (an image of the whole disk was restored). The actor may then have minted any dot, so it is
    /// retired.
    pub(super) fn mint(&mut self, now: WallMs, context: &Context, item: &Item<'_>) -> Dot {
        let actor = match self.actors.last().copied() {
            Some(actor) if self.newest >= newest_known_time(actor, context, item) => actor,
            Some(actor) if is_on(Mutation::UnknownDotOfMineTaken) => actor,
            Some(_) | None => {
                coverage::reach(Situation::OwnUnknownDotInToken);
                self.draw_actor()
            }
        };
        coverage::reach_if(Situation::DotMintedBehindWallClock, || {
            self.newest > now.0.saturating_add(WATERMARK_STEP_MS)
        });
        self.newest = self.newest.saturating_add(1).max(now.0);
        Dot { actor, time: self.newest }
    }

    /// The position of a change that has no dot of its own, such as a merge. It names the current actor, which mints no
    /// dot at that time.
    pub(super) fn mint_position(&mut self, now: WallMs) -> Dot {
        self.newest = self.newest.saturating_add(1).max(now.0);
        Dot { actor: self.actor(), time: self.newest }
    }

    /// Retires the current actor if another replica knows a dot of it, at `known`, that was never minted here.
    pub(super) fn retire_if_behind(&mut self, known: u64) {
        if known > self.newest && !is_on(Mutation::UnknownDotOfMineTaken) {
            self.draw_actor();
        }
    }

    /// Begins a new actor. Needed when other replicas may hold dots of the current actor that this replica lacks.
    pub(super) fn retire(&mut self) {
        self.draw_actor();
    }

    /// Whether the shard's row must be stored together with the dots minted so far.
    pub(super) fn is_dirty(&self) -> bool {
        self.newest > self.watermark
    }

    /// The shard's row, to be stored together with the dots minted so far.
    pub(super) fn for_row(
        &mut self,
        clock: Context,
        state: ShardState,
        collected_upto: Position,
    ) -> ShardMeta {
        if self.newest > self.watermark {
            self.watermark = self.newest.saturating_add(WATERMARK_STEP_MS);
        }
        let watermark = if is_on(Mutation::WatermarkNotAhead) { self.newest } else { self.watermark };
        ShardMeta { epoch: self.epoch, actors: self.actors.clone(), watermark, clock, state, collected_upto }
    }

    /// Has the next batch store the watermark again, because the batch that carried it may have been refused.
    pub(super) fn mark_dirty(&mut self) {
        self.watermark = 0;
    }

    fn draw_actor(&mut self) -> ActorId {
        let mut hasher = Sha256::new();
        hasher.update(b"troupe further actor of an epoch");
        hasher.update(self.seed);
        hasher.update(self.drawn.to_be_bytes());
        self.drawn += 1;
        let actor = actor_of(hasher);
        self.begin_actor(actor);
        actor
    }

    fn begin_actor(&mut self, actor: ActorId) {
        self.actors.push(actor);
        let surplus = self.actors.len().saturating_sub(self.actors_max);
        coverage::reach_if(Situation::OldestActorDropped, || surplus > 0);
        self.actors.drain(..surplus);
        self.watermark = 0;
    }
}

/// The first actor id of a shard in an epoch. Epochs are random, so it is as unique as a random id.
fn first_actor(shard: ShardIndex, epoch: Epoch) -> ActorId {
    let mut hasher = Sha256::new();
    hasher.update(b"troupe first actor of an epoch");
    hasher.update(epoch.0.to_be_bytes());
    hasher.update((shard.index() as u64).to_be_bytes());
    actor_of(hasher)
}

fn actor_of(hasher: Sha256) -> ActorId {
    let [a, b, c, d, e, f, g, h, ..]: [u8; 32] = hasher.finalize().into();
    ActorId(u64::from_be_bytes([a, b, c, d, e, f, g, h]))
}

fn newest_known_time(actor: ActorId, context: &Context, item: &Item<'_>) -> u64 {
    context.time_of(actor).max(item.newest_time_of(actor))
}
