//! Epochs: deciding whether a reopened store has provably lost no data.
//!
//! A clean shutdown writes a nonce into the LMDB environment (the *mark*), and creates a
//! *clean-shutdown marker* file next to it. The file repeats the nonce and records the inode and
//! change time of the data file. An older data file has a different mark or none. A restored
//! directory has a different inode or change time, which copying cannot reproduce.
//!
//! One case is undetectable: the whole disk of a stopped machine is rolled back to a time when the
//! node was also stopped. The node's next dots would then cover the dots that it has forgotten, and
//! its peers would delete the values of the forgotten writes. Therefore only a node without peers
//! resumes an epoch.

use serde::{Deserialize, Serialize};

/// The random id of a period during which a store has provably lost no data.
///
/// A new epoch begins when the store is new, was restored, or was not shut down cleanly. A shard
/// never issues dots under a writer id from an earlier epoch.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Epoch(pub u64);

/// Identifies a data file and its last change.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct FileIdentity {
    pub inode: u64,
    /// The file's change time (`ctime`), in nanoseconds since the Unix epoch.
    pub changed_ns: i128,
}

/// The content of the file that a store writes at the end of a clean shutdown.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct CleanShutdownMarker {
    /// The nonce that the same shutdown also stored in the LMDB environment.
    pub nonce: u64,
    /// The inode and change time of the data file after its last write.
    pub file: FileIdentity,
}

/// The evidence for whether a store was shut down cleanly. It is read when the store is opened,
/// before anything is written.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct CloseEvidence {
    pub epoch: Option<Epoch>,
    /// The nonce that a clean shutdown stored in the LMDB environment, if any.
    pub mark: Option<u64>,
    /// The content of the clean-shutdown marker file, or `None` if the file is missing or
    /// unreadable.
    pub shutdown_marker: Option<CleanShutdownMarker>,
    /// The current inode and change time of the data file, or `None` if the file does not exist.
    pub file: Option<FileIdentity>,
}

impl CloseEvidence {
    /// Returns the stored epoch if the store was shut down cleanly and its data file is unchanged
    /// since then. Otherwise returns `fresh`.
    ///
    /// The caller must remove the stored nonce (`mark`) and the clean-shutdown marker file before
    /// it writes anything.
    pub fn epoch(&self, fresh: Epoch) -> Epoch {
        let is_proven = match (self.mark, self.shutdown_marker, self.file) {
            (Some(nonce), Some(shutdown_marker), Some(file)) => {
                shutdown_marker == CleanShutdownMarker { nonce, file }
            }
            (None, _, _) | (_, None, _) | (_, _, None) => false,
        };
        self.epoch.filter(|_| is_proven).unwrap_or(fresh)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const FILE: FileIdentity = FileIdentity {
        inode: 3,
        changed_ns: 4,
    };
    const CLOSED: CloseEvidence = CloseEvidence {
        epoch: Some(Epoch(1)),
        mark: Some(7),
        shutdown_marker: Some(CleanShutdownMarker {
            nonce: 7,
            file: FILE,
        }),
        file: Some(FILE),
    };

    #[track_caller]
    fn check(left: CloseEvidence, is_resumed: bool) {
        assert_eq!(
            left.epoch(Epoch(2)),
            Epoch(if is_resumed { 1 } else { 2 }),
            "{left:?}"
        );
    }

    #[test]
    fn an_epoch_is_resumed_only_if_all_evidence_agrees() {
        check(CLOSED, true);
        check(
            CloseEvidence {
                mark: None,
                ..CLOSED
            },
            false,
        );
        check(
            CloseEvidence {
                mark: Some(6),
                ..CLOSED
            },
            false,
        );
        check(
            CloseEvidence {
                shutdown_marker: None,
                ..CLOSED
            },
            false,
        );
        check(
            CloseEvidence {
                file: None,
                ..CLOSED
            },
            false,
        );
        check(
            CloseEvidence {
                file: Some(FileIdentity { inode: 4, ..FILE }),
                ..CLOSED
            },
            false,
        );
        check(
            CloseEvidence {
                file: Some(FileIdentity {
                    changed_ns: 5,
                    ..FILE
                }),
                ..CLOSED
            },
            false,
        );
        check(
            CloseEvidence {
                epoch: None,
                ..CLOSED
            },
            false,
        );
    }
}
