//! Seen markers: how far a range poller has come in a shard's history.

use super::seal::{Binding, MarkerKeys, SealError, SealPurpose, TokenKey, open};
use super::stamp::{HistoryStamp, STAMPED};
use troupe_base::clock::WallMs;
use troupe_base::ids::{PartitionHash, WriterId};
use troupe_base::limits::MARKER_BYTES_MAX;

/// The changes of a partition that a reader has seen.
///
/// A pair `(writer, sequence_number)` means that the reader has seen every change up to
/// `sequence_number` at the replica that owns `writer`, both its own writes and merged ones. A marker
/// therefore has one pair for each contributing replica, regardless of the number of items and
/// epochs. A replica that does not find the writer id in its history treats nothing as seen: the
/// reader may get duplicates, but misses nothing.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct SeenMarker {
    /// The pairs, in any order. Two of them may hold the time of issue and a flag instead of a
    /// serial number. The pairs of a [`HistoryStamp`] may follow.
    pub seen: Vec<(WriterId, u64)>,
}

/// The pair of this writer id holds the time of issue. Writer ids are random, so no shard has it.
const ISSUED: WriterId = WriterId(u64::from_be_bytes(*b"issued!!"));

/// The pair of this writer id is present in a marker that does not expire.
const LASTING: WriterId = WriterId(u64::from_be_bytes(*b"lasting!"));

impl SeenMarker {
    /// The same serial numbers, with the time at which the read that found them began.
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

    /// The time of issue, if the marker has one. Serial numbers cannot tell it, because those of a
    /// quiet shard stand still.
    pub fn issued(&self) -> Option<WallMs> {
        self.seen
            .iter()
            .find(|(writer, _)| *writer == ISSUED)
            .map(|(_, time)| WallMs(*time))
    }

    /// The same marker for a reader that learns of collected deletions in another way. It does not
    /// expire.
    #[must_use]
    pub fn lasting(&self) -> SeenMarker {
        SeenMarker {
            seen: [&[(LASTING, 0)], &self.seen[..]].concat(),
        }
    }

    /// Whether it was made by [`SeenMarker::lasting`].
    pub fn is_lasting(&self) -> bool {
        self.seen.contains(&(LASTING, 0))
    }

    /// The marker of a reader that has seen one part of a range up to this one, and the rest up to
    /// `later`.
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

    /// The pairs of replicas.
    pub fn sequence_numbers(&self) -> impl Iterator<Item = (WriterId, u64)> {
        self.seen[..self.stamp_start()]
            .iter()
            .copied()
            .filter(|(writer, _)| ![ISSUED, LASTING].contains(writer))
    }

    /// The same marker with this stamp, as a client of PollRange holds it.
    #[must_use]
    pub fn stamped(&self, stamp: &HistoryStamp) -> SeenMarker {
        SeenMarker {
            seen: [&self.seen[..self.stamp_start()], &stamp.to_pairs()].concat(),
        }
    }

    /// Removes the stamp, if the marker has one.
    pub fn take_stamp(&mut self) -> Option<HistoryStamp> {
        let start = self.stamp_start();
        HistoryStamp::from_pairs(&self.seen.split_off(start))
    }

    fn stamp_start(&self) -> usize {
        let found = self.seen.iter().position(|(writer, _)| *writer == STAMPED);
        found.unwrap_or(self.seen.len())
    }
}

/// A seen marker that this cluster did not issue for this partition.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum MarkerError {
    /// More bytes than any marker has.
    #[error("the seen marker is longer than {MARKER_BYTES_MAX} bytes")]
    TooLong,
    /// Not base64url without padding, or not a whole number of fields.
    #[error("the seen marker is malformed: pass it back exactly as it was received")]
    Malformed,
    /// The seal does not match.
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
    /// Seals a marker. It is valid for any range of `partition` and for no other partition.
    pub fn seal_marker(&self, partition: PartitionHash, marker: &SeenMarker) -> String {
        self.seal(
            SealPurpose::Marker,
            Binding {
                partition,
                sort_key: None,
            },
            &marker.seen,
        )
    }

    /// Verifies and decodes a marker of `partition`.
    ///
    /// # Errors
    /// [`MarkerError`] if this cluster did not issue it for this partition.
    pub fn open_marker(
        &self,
        partition: PartitionHash,
        text: &str,
    ) -> Result<SeenMarker, MarkerError> {
        self.marker_keys().open(partition, text)
    }
}

impl MarkerKeys {
    /// As [`TokenKey::open_marker`].
    ///
    /// # Errors
    /// [`MarkerError`].
    pub fn open(&self, partition: PartitionHash, text: &str) -> Result<SeenMarker, MarkerError> {
        let binding = Binding {
            partition,
            sort_key: None,
        };
        let seen = open(
            &self.0,
            SealPurpose::Marker,
            binding,
            MARKER_BYTES_MAX,
            text,
        )?;
        Ok(SeenMarker { seen })
    }
}
