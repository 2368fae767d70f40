//! Seen markers: the cursors that record which changes of a shard a range poller has already
//! received.

use super::seal::{Binding, MarkerKeys, SealError, TokenKey};
use super::stamp::{HistoryStamp, STAMPED};
use troupe_base::clock::WallMs;
use troupe_base::ids::{PartitionHash, WriterId};
use troupe_base::limits::MARKER_BYTES_MAX;

/// A cursor that records which changes of a partition a reader has seen.
///
/// A pair `(writer, sequence_number)` means that the reader has seen every change up to
/// `sequence_number` at the replica that owns the writer id `writer`, including the writes that the
/// replica merged from its peers. A marker therefore has one pair per contributing replica,
/// regardless of the number of items and epochs. A replica that does not find the writer id in its
/// history treats all changes as unseen, so the reader may get duplicates but misses nothing.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct SeenMarker {
    /// The `(writer id, sequence number)` pairs, in any order. Two pairs with reserved writer ids
    /// may instead contain the time of issue and the "does not expire" flag. The pairs of a
    /// [`HistoryStamp`] may follow at the end.
    pub seen: Vec<(WriterId, u64)>,
}

/// A reserved writer id whose pair contains the time at which the marker was issued. Real writer
/// ids are random, so they do not collide with it.
const ISSUED: WriterId = WriterId(u64::from_be_bytes(*b"issued!!"));

/// A reserved writer id whose pair marks a seen marker as never expiring.
const LASTING: WriterId = WriterId(u64::from_be_bytes(*b"lasting!"));

impl SeenMarker {
    /// Returns a copy of the marker with its time of issue set to `time`, which is when the read
    /// that produced the marker began. The sequence numbers and the history stamp are kept, but the
    /// flag of [`SeenMarker::lasting`] is not.
    #[must_use]
    pub fn issued_at(&self, time: WallMs) -> SeenMarker {
        let stamp = self.seen[self.stamp_start()..].iter().copied();
        SeenMarker {
            seen: self
                .sequence_numbers()
                .chain([(ISSUED, time.0)])
                .chain(stamp)
                .collect(),
        }
    }

    /// Returns the time at which the marker was issued, if it has one. The time cannot be derived
    /// from the sequence numbers, because they do not advance while a shard is idle.
    pub fn issued(&self) -> Option<WallMs> {
        self.seen
            .iter()
            .find(|(writer, _)| *writer == ISSUED)
            .map(|(_, time)| WallMs(*time))
    }

    /// Returns a copy of the marker that never expires. This is for a reader that has another way
    /// to learn of deletions whose tombstones were garbage-collected.
    #[must_use]
    pub fn lasting(&self) -> SeenMarker {
        SeenMarker {
            seen: [&[(LASTING, 0)], &self.seen[..]].concat(),
        }
    }

    /// Returns whether the marker never expires, because it was created by [`SeenMarker::lasting`].
    pub fn is_lasting(&self) -> bool {
        self.seen.contains(&(LASTING, 0))
    }

    /// Returns the minimum of two markers: the writer ids that both contain, each with the lower
    /// sequence number.
    ///
    /// The result is the marker for a whole range if a reader has seen one part of the range up to
    /// `self`, and the rest up to `later`.
    #[must_use]
    pub fn meet(&self, later: &SeenMarker) -> SeenMarker {
        let lower = |&(writer, time): &(WriterId, u64)| {
            later
                .seen
                .iter()
                .find(|pair| pair.0 == writer)
                .map(|pair| (writer, time.min(pair.1)))
        };
        SeenMarker {
            seen: self.seen.iter().filter_map(lower).collect(),
        }
    }

    /// Returns the `(writer id, sequence number)` pair of each replica, without the time of issue,
    /// the "does not expire" flag and the history stamp.
    pub fn sequence_numbers(&self) -> impl Iterator<Item = (WriterId, u64)> {
        self.seen[..self.stamp_start()]
            .iter()
            .copied()
            .filter(|(writer, _)| ![ISSUED, LASTING].contains(writer))
    }

    /// Returns a copy of the marker with `stamp` attached, replacing any earlier history stamp.
    /// `PollRange` clients receive markers in this form.
    #[must_use]
    pub fn stamped(&self, stamp: &HistoryStamp) -> SeenMarker {
        SeenMarker {
            seen: [&self.seen[..self.stamp_start()], &stamp.to_pairs()].concat(),
        }
    }

    /// Removes the history stamp from the marker and returns it. Returns `None` if the marker has
    /// no stamp.
    pub fn take_stamp(&mut self) -> Option<HistoryStamp> {
        let start = self.stamp_start();
        HistoryStamp::from_pairs(&self.seen.split_off(start))
    }

    fn stamp_start(&self) -> usize {
        let found = self.seen.iter().position(|(writer, _)| *writer == STAMPED);
        found.unwrap_or(self.seen.len())
    }
}

/// The reason why a seen marker from a client is rejected.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum MarkerError {
    /// The marker is longer than any marker that the cluster issues.
    #[error("the seen marker is longer than {MARKER_BYTES_MAX} bytes")]
    TooLong,
    /// The marker is not unpadded base64url, or does not decode to a whole number of fields.
    #[error("the seen marker is malformed: pass it back exactly as it was received")]
    Malformed,
    /// The MAC does not match: this cluster did not issue the marker for this partition.
    #[error("the seen marker was not issued by this cluster for this partition")]
    Forged,
}

impl From<SealError> for MarkerError {
    fn from(error: SealError) -> MarkerError {
        match error {
            SealError::TooLong => MarkerError::TooLong,
            SealError::Alphabet | SealError::Length => MarkerError::Malformed,
            SealError::Mac => MarkerError::Forged,
        }
    }
}

impl TokenKey {
    /// Encrypts and authenticates `marker`, and returns the text for the client. The text is valid
    /// for any range of `partition`, and for no other partition.
    pub fn seal_marker(&self, partition: PartitionHash, marker: &SeenMarker) -> String {
        self.seal_marker_pairs(
            Binding {
                partition,
                sort_key: None,
            },
            &marker.seen,
        )
    }

    /// Verifies and decodes a seen marker of `partition`.
    ///
    /// # Errors
    /// [`MarkerError`] if this cluster did not issue the marker for this partition.
    pub fn open_marker(
        &self,
        partition: PartitionHash,
        text: &str,
    ) -> Result<SeenMarker, MarkerError> {
        self.marker_keys().open(partition, text)
    }
}

impl MarkerKeys {
    /// Verifies and decodes a seen marker of `partition`, like [`TokenKey::open_marker`].
    ///
    /// # Errors
    /// [`MarkerError`] if the marker is malformed, or was not sealed for this partition with one of
    /// these keys.
    pub fn open(&self, partition: PartitionHash, text: &str) -> Result<SeenMarker, MarkerError> {
        let binding = Binding {
            partition,
            sort_key: None,
        };
        let seen = self.open_pairs(binding, MARKER_BYTES_MAX, text)?;
        Ok(SeenMarker { seen })
    }
}
