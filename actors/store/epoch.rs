//! Epochs: deciding whether a reopened store provably lost nothing.
//!
//! A clean close writes a nonce into the environment (the *mark*) and a *witness* file next to it.
//! The witness repeats the nonce and records the inode and change time of the data file. An older
//! data file has another mark or none. A restored folder has another inode or change time, which a
//! copy cannot reproduce.
//!
//! One case is undetectable: the whole disk of a stopped machine is rolled back to a time when the
//! node was also stopped. Its next dots would cover those that it has forgotten, and its peers
//! would delete their values. So only a node without peers resumes an epoch.

use serde::{Deserialize, Serialize};

/// A period during which a store provably lost nothing.
///
/// A random new epoch begins when an environment is new, was restored, or was not closed cleanly. A
/// writer id from another epoch never mints dots again.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Epoch(pub u64);

/// Identifies a data file and its last change.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct FileIdentity {
    pub inode: u64,
    /// The change time, in nanoseconds since 1970.
    pub changed_ns: i128,
}

/// The content of the witness file.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct CleanShutdownMarker {
    /// Equal to the mark in the environment.
    pub nonce: u64,
    /// The data file after its last change.
    pub file: FileIdentity,
}

/// The evidence of how an environment was closed, read before anything is changed.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct CloseEvidence {
    pub epoch: Option<Epoch>,
    /// The nonce of a clean close.
    pub mark: Option<u64>,
    /// The witness file, if it is readable.
    pub shutdown_marker: Option<CleanShutdownMarker>,
    /// The data file; `None` if there is none.
    pub file: Option<FileIdentity>,
}

impl CloseEvidence {
    /// Returns the stored epoch if the environment was closed cleanly and is still the same file,
    /// else `fresh`. The caller must remove the mark and the witness before it writes anything.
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
