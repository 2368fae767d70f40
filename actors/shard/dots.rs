//! Minting dots. No dot is ever minted twice.

use super::ShardLimits;
use sha2::{Digest, Sha256};
use troupe_base::clock::WallMs;
use troupe_base::ids::{ShardIndex, WriterId};
use troupe_base::limits::WATERMARK_STEP_MS;
use troupe_causality::{Context, Dot, Item};
use troupe_store::{Epoch, SequenceNumber, ShardMeta, ShardState};

/// A shard's source of times, and the writer ids that it has minted under.
///
/// Times follow the cluster's time and never step back: `max(newest + 1, time)`, a hybrid logical
/// clock (Kulkarni et al., "Logical Physical Clocks", 2014) without its receive rule, as no input
/// may advance it. A durable watermark runs ahead of the newest time, so that a clean restart
/// resumes above everything that was minted.
#[derive(Clone, Debug)]
pub(super) struct Dots {
    epoch: Epoch,
    /// Oldest first; the last one mints.
    writers: Vec<WriterId>,
    /// See [`ShardMeta::ends`].
    ends: Vec<u64>,
    newest: u64,
    /// A dot above the watermark must be stored together with a higher watermark.
    watermark: u64,
    /// How many writer ids are remembered.
    writers_max: usize,
    /// The seed of further writer ids, and how many were drawn from it.
    seed: [u8; 32],
    drawn: u64,
    is_resumed: bool,
}

impl Dots {
    /// Resumes the stored writer id if it belongs to this epoch, and begins the epoch's first
    /// writer id otherwise.
    ///
    /// The new writer id is stored with its first dot. Until then it is derived from the epoch, so
    /// that a clean restart still recognises the markers that name it. Restoring another image
    /// changes the epoch, so a reader of one image is not assumed to have seen the other.
    pub(super) fn open(
        shard: ShardIndex,
        meta: Option<&ShardMeta>,
        epoch: Epoch,
        limits: ShardLimits,
        seed: [u8; 32],
    ) -> Dots {
        let is_resumed = meta
            .as_ref()
            .is_some_and(|meta| meta.epoch == epoch && !meta.writers.is_empty());

        let (writers, ends, watermark) = meta.map_or_else(Default::default, |meta| {
            (meta.writers.clone(), meta.ends.clone(), meta.watermark)
        });
        let writers_max = limits.writer_history_max;
        let mut dots = Dots {
            epoch,
            writers,
            ends,
            newest: watermark,
            watermark,
            writers_max,
            seed,
            drawn: 0,
            is_resumed,
        };

        if !is_resumed {
            dots.begin_writer(first_writer(shard, epoch));
        }
        dots
    }

    /// Every writer id of this shard, oldest first.
    pub(super) fn writers(&self) -> &[WriterId] {
        &self.writers
    }

    /// The newest time of the newest writer id: nothing above it was minted.
    pub(super) fn newest(&self) -> Option<Dot> {
        self.writers.last().map(|&writer| Dot {
            writer,
            time: self.newest,
        })
    }

    /// The highest serial number of `writer` that the rows may have; `None` if this replica does
    /// not remember minting under it. The rows are a prefix of its history, which a restored image
    /// cuts off at its watermark.
    pub(super) fn end_of(&self, writer: WriterId) -> Option<u64> {
        let at = self.writers.iter().rposition(|known| *known == writer)?;
        Some(self.ends.get(at).copied().unwrap_or(u64::MAX))
    }

    /// The writer id that mints now.
    pub(super) fn writer(&self) -> WriterId {
        self.writers.last().copied().unwrap_or(WriterId(0))
    }

    /// Nothing above it was minted.
    pub(super) fn newest_time(&self) -> u64 {
        self.newest
    }

    /// The time up to which the current writer id's dots were committed before the shard was
    /// opened. After a clean close, that is all of them.
    pub(super) fn committed_before(&self) -> u64 {
        if self.is_resumed { self.newest } else { 0 }
    }

    /// A new dot for a write with `context` onto `item`.
    ///
    /// If either contains a dot of the current writer id that this shard never minted, the shard
    /// has lost data without the store noticing (an image of the whole disk was restored). The
    /// writer id may then have minted any dot, so it is retired.
    pub(super) fn mint(&mut self, now: WallMs, context: &Context, item: &Item<'_>) -> Dot {
        let writer = match self.writers.last().copied() {
            Some(writer) if self.newest >= newest_known_time(writer, context, item) => writer,
            Some(_) | None => self.draw_writer(),
        };

        self.newest = self.newest.saturating_add(1).max(now.0);
        Dot {
            writer,
            time: self.newest,
        }
    }

    /// The serial number of a change that has no dot of its own, such as a merge. It names the
    /// current writer id, which mints no dot at that time.
    pub(super) fn mint_sequence_number(&mut self, now: WallMs) -> Dot {
        self.newest = self.newest.saturating_add(1).max(now.0);
        Dot {
            writer: self.writer(),
            time: self.newest,
        }
    }

    /// Retires the current writer id if another replica knows a dot of it, at `known`, that was
    /// never minted here.
    pub(super) fn retire_if_behind(&mut self, known: u64) {
        if known > self.newest {
            self.draw_writer();
        }
    }

    /// Begins a new writer id. Needed when other replicas may hold dots of the current writer id
    /// that this replica lacks.
    pub(super) fn retire(&mut self) {
        self.draw_writer();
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
        collected_upto: SequenceNumber,
    ) -> ShardMeta {
        if self.newest > self.watermark {
            self.watermark = self.newest.saturating_add(WATERMARK_STEP_MS);
        }

        ShardMeta {
            epoch: self.epoch,
            writers: self.writers.clone(),
            ends: self.ends.clone(),
            watermark: self.watermark,
            clock,
            state,
            collected_upto,
        }
    }

    /// Has the next batch store the watermark again, because the batch that carried it may have
    /// been refused.
    pub(super) fn mark_dirty(&mut self) {
        self.watermark = 0;
    }

    fn draw_writer(&mut self) -> WriterId {
        let mut hasher = Sha256::new();
        hasher.update(b"troupe further actor of an epoch");
        hasher.update(self.seed);
        hasher.update(self.drawn.to_be_bytes());
        self.drawn += 1;
        let writer = writer_of(hasher);
        self.begin_writer(writer);
        writer
    }

    fn begin_writer(&mut self, writer: WriterId) {
        assert!(!self.writers.contains(&writer), "a writer id begins once");
        self.ends.resize(self.writers.len(), self.newest);
        self.writers.push(writer);

        let surplus = self.writers.len().saturating_sub(self.writers_max);
        self.writers.drain(..surplus);
        self.ends.drain(..surplus);
        debug_assert_eq!(
            self.end_of(writer),
            Some(u64::MAX),
            "the writer id that mints is remembered, and has no end"
        );

        // The new writer id must be stored with its first dot.
        self.mark_dirty();
    }
}

/// The first writer id of a shard in an epoch. Epochs are random, so it is as unique as a random
/// id. Seen markers name it before it is stored, so the hashed text must not change.
fn first_writer(shard: ShardIndex, epoch: Epoch) -> WriterId {
    let mut hasher = Sha256::new();
    hasher.update(b"troupe first actor of an epoch");
    hasher.update(epoch.0.to_be_bytes());
    hasher.update((shard.index() as u64).to_be_bytes());
    writer_of(hasher)
}

fn writer_of(hasher: Sha256) -> WriterId {
    let [a, b, c, d, e, f, g, h, ..]: [u8; 32] = hasher.finalize().into();
    WriterId(u64::from_be_bytes([a, b, c, d, e, f, g, h]))
}

fn newest_known_time(writer: WriterId, context: &Context, item: &Item<'_>) -> u64 {
    context.time_of(writer).max(item.newest_time_of(writer))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_first_writer_id_of_an_epoch_is_the_same_in_every_build() {
        assert_eq!(
            first_writer(ShardIndex::new(2).unwrap(), Epoch(1)),
            WriterId(0x8cd7_2fa2_12fd_348a)
        );
    }
}
