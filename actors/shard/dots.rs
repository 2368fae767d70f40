//! Mints dots, the unique ids of writes. A dot consists of a writer id and a time, and no dot is
//! ever minted twice.

use super::ShardLimits;
use sha2::{Digest, Sha256};
use troupe_base::clock::WallMs;
use troupe_base::ids::{ShardIndex, WriterId};
use troupe_base::limits::WATERMARK_STEP_MS;
use troupe_causality::{Context, Dot, Item};
use troupe_store::{Epoch, SequenceNumber, ShardMeta, ShardState};

/// The generator of a shard's dots and sequence numbers, with the list of writer ids that the shard
/// has used.
///
/// Times follow the cluster time and never decrease: each is `max(newest + 1, time)`. This is a
/// hybrid logical clock (Kulkarni et al., "Logical Physical Clocks", 2014) without its receive
/// rule, because no input may advance it. A durable watermark is kept ahead of the newest time, so
/// that after a clean restart the shard continues above all times that it has issued.
#[derive(Clone, Debug)]
pub(super) struct Dots {
    epoch: Epoch,
    /// The writer ids that this shard has used, oldest first. The last entry is the current writer
    /// id.
    writers: Vec<WriterId>,
    /// For each writer id except the newest, the last time that it reached. See
    /// [`ShardMeta::ends`].
    ends: Vec<u64>,
    newest: u64,
    /// The upper bound on dot times that is saved in the shard's metadata row. A dot above the
    /// watermark must be committed together with a higher watermark.
    watermark: u64,
    /// The maximum length of `writers`. The oldest writer ids are forgotten first.
    writers_max: usize,
    /// The seed from which further writer ids are generated. `drawn` counts how many have been
    /// generated.
    seed: [u8; 32],
    drawn: u64,
    is_resumed: bool,
}

impl Dots {
    /// Creates the generator from the shard's metadata row. Continues with the stored writer id if
    /// it belongs to `epoch`, and otherwise starts the first writer id of that epoch.
    ///
    /// A new writer id is stored only with its first dot. It is derived from the epoch, so that
    /// seen markers that name it are still recognised after a clean restart. Restoring a disk image
    /// changes the epoch, so a reader of one image is not assumed to have seen another image.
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

    /// Returns the writer ids that this shard remembers using, oldest first.
    pub(super) fn writers(&self) -> &[WriterId] {
        &self.writers
    }

    /// Returns the current writer id with the newest time. No dot with a higher time has been
    /// minted.
    pub(super) fn newest(&self) -> Option<Dot> {
        self.writers.last().map(|&writer| Dot {
            writer,
            time: self.newest,
        })
    }

    /// Returns the highest sequence number of `writer` that this replica's rows can contain, which
    /// is `u64::MAX` for the current writer id. Returns `None` if this replica does not remember
    /// using `writer`.
    ///
    /// The rows contain a prefix of the writer id's changes. In a restored disk image, that prefix
    /// ends at the image's watermark.
    pub(super) fn end_of(&self, writer: WriterId) -> Option<u64> {
        let at = self.writers.iter().rposition(|known| *known == writer)?;
        Some(self.ends.get(at).copied().unwrap_or(u64::MAX))
    }

    /// Returns the writer id under which the shard currently mints dots.
    pub(super) fn writer(&self) -> WriterId {
        self.writers.last().copied().unwrap_or(WriterId(0))
    }

    /// Returns an upper bound on the times of all dots and sequence numbers issued so far.
    pub(super) fn newest_time(&self) -> u64 {
        self.newest
    }

    /// Returns the time up to which the current writer id's dots were committed before the shard
    /// was opened. If the writer id was resumed after a clean shutdown, that covers all its dots.
    /// For a new writer id, returns 0.
    pub(super) fn committed_before(&self) -> u64 {
        if self.is_resumed { self.newest } else { 0 }
    }

    /// Mints a dot for a write to `item` with the causal context `context`.
    ///
    /// If the item or the context contains a dot of the current writer id that this shard never
    /// minted, the shard has lost data without the store noticing, for example because a disk image
    /// was restored. It is then unknown which dots the writer id has used, so the shard first
    /// switches to a new writer id.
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

    /// Issues a sequence number for a change that has no dot of its own, such as a merge. The
    /// number is returned as a `Dot` of the current writer id, and no write will get a dot with
    /// that time.
    pub(super) fn mint_sequence_number(&mut self, now: WallMs) -> Dot {
        self.newest = self.newest.saturating_add(1).max(now.0);
        Dot {
            writer: self.writer(),
            time: self.newest,
        }
    }

    /// Switches to a new writer id if `known` is later than any time minted here, which means that
    /// this replica has lost data. `known` is the newest time of the current writer id that another
    /// replica has seen.
    pub(super) fn retire_if_behind(&mut self, known: u64) {
        if known > self.newest {
            self.draw_writer();
        }
    }

    /// Switches to a new writer id. Needed when other replicas may have dots of the current writer
    /// id that this replica lacks.
    pub(super) fn retire(&mut self) {
        self.draw_writer();
    }

    /// Returns whether the newest time exceeds the watermark, so that the next batch must store the
    /// shard's metadata row.
    pub(super) fn is_dirty(&self) -> bool {
        self.newest > self.watermark
    }

    /// Builds the shard's metadata row for the next batch. First advances the watermark if the
    /// newest time has passed it.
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

    /// Forces the next batch to store the watermark and the writer ids. Called when a new writer id
    /// begins, or when the batch that contained them may have been rejected.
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

/// Derives the first writer id of a shard in an epoch. Epochs are random, so the result is as
/// unique as a random id.
///
/// Seen markers can contain this id before it is stored, so the hashed text must never change.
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
