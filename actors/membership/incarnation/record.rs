//! The file `incarnation`: a node's own state and its peers' reports. What changes with each report
//! comes first, so that a save [overwrites one sector](troupe_base::whole_file::WholeFile::save).
//!
//! ```text
//! CRC32C of the rest, u32 BE ‖ "TRPI" ‖ format u8 ‖ incarnation ‖ saved ‖ count varint ‖ count × (node [32] ‖ report) ‖ starts
//!
//! saved = 0 ‖ store ‖ is_new u8   verifying, since it had this store
//!       | 1 ‖ loss                 lost data, and has not recovered
//!       | 2 ‖ store               intact, with this store
//! starts = count varint ‖ count × boot varint   the latest, the present one last
//! ```

use super::message::{CommitReport, IncarnationId};
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use std::fmt;
use troupe_base::ids::NodeId;
use troupe_base::limits::STARTS_REMEMBERED_MAX;
use troupe_transport::Environment;

const MAGIC: &[u8; 4] = b"TRPI";
const FORMAT: u8 = 1;

/// A node's state when it last saved the file.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub enum SavedState {
    /// It was verifying its data.
    Verifying {
        /// Its commits when verification began.
        since: Environment,
        /// Whether its store was empty then.
        is_new: bool,
    },
    /// It had lost data.
    Lost(DataLoss),
    Intact {
        /// A lower bound of its commits.
        store: Environment,
    },
}

/// The contents of the file.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct IncarnationRecord {
    pub incarnation: IncarnationId,
    pub saved: SavedState,
    /// The newest report from each peer.
    pub heard: BTreeMap<NodeId, CommitReport>,
    /// Its latest boot numbers, the current one last.
    pub starts: Vec<u64>,
}

/// The file cannot be decoded.
#[derive(Clone, Copy, PartialEq, Eq, Debug, thiserror::Error)]
pub enum RecordError {
    #[error(
        "it is damaged: remove it, and the node counts towards no read until its data was compared with its peers'"
    )]
    Damaged,
    #[error("it has format {0}, which a newer version of this program wrote")]
    Newer(u8),
}

impl IncarnationRecord {
    pub(super) fn started(&mut self, boot: u64) {
        self.starts.push(boot);
        let too_many = self.starts.len().saturating_sub(STARTS_REMEMBERED_MAX);
        self.starts.drain(..too_many);
    }

    /// The bytes of the file.
    pub fn encode(&self) -> Vec<u8> {
        let mut bytes = [MAGIC.as_slice(), &[FORMAT]].concat();
        bytes.extend(
            postcard::to_allocvec(self).expect("maps know their lengths, and a vector grows"),
        );
        [crc32c::crc32c(&bytes).to_be_bytes().as_slice(), &bytes].concat()
    }

    /// Reads the file.
    pub fn decode(bytes: &[u8]) -> Result<IncarnationRecord, RecordError> {
        let (sum, body) = bytes.split_first_chunk::<4>().ok_or(RecordError::Damaged)?;
        let (format, state) = body
            .strip_prefix(MAGIC)
            .and_then(<[u8]>::split_first)
            .ok_or(RecordError::Damaged)?;
        if u32::from_be_bytes(*sum) != crc32c::crc32c(body) {
            return Err(RecordError::Damaged);
        }
        if *format > FORMAT {
            return Err(RecordError::Newer(*format));
        }
        match postcard::take_from_bytes(state) {
            Ok((state, [])) => Ok(state),
            Ok(_) | Err(_) => Err(RecordError::Damaged),
        }
    }
}

/// How a node lost data.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub enum DataLoss {
    /// A store is an older image: a peer recorded a later commit.
    RolledBack {
        /// The commit that a peer recorded.
        heard: u64,
        /// The newest local commit.
        mine: u64,
    },
    /// The store is new, but a peer has a record of this node.
    Wiped,
    /// A peer recorded a run that this disk does not know: the disk is older, or a copy of it ran.
    Copied,
}

impl fmt::Display for DataLoss {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            DataLoss::RolledBack { heard, mine } => {
                write!(
                    f,
                    "the store is an older image: it ends at commit {mine}, and a peer recorded commit {heard}"
                )
            }
            DataLoss::Copied => f.write_str(
                "the store lacks a whole run of this node: it is an older image, or another process ran on a copy of it",
            ),
            DataLoss::Wiped => f.write_str("the store is new, and peers know of an earlier one of this node"),
        }
    }
}

/// Whether this node still has everything that it acknowledged.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum DataState {
    /// Unknown: too few peers have replied.
    Verifying,
    /// It lost data, and its shards have not all recovered.
    Lost(DataLoss),
    /// It has everything that it ever acknowledged.
    Intact,
}

impl DataState {
    /// Whether this node counts towards the quorum of a read.
    pub fn may_vote(self) -> bool {
        match self {
            DataState::Intact => true,
            DataState::Verifying | DataState::Lost(_) => false,
        }
    }
}

impl fmt::Display for DataState {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            DataState::Verifying => f.write_str("asks its peers whether it lost data"),
            DataState::Lost(loss) => write!(f, "lost data and merges it from its peers: {loss}"),
            DataState::Intact => f.write_str("complete"),
        }
    }
}
