//! The format of the file `incarnation`, which stores a node's own data loss state and its peers'
//! commit reports. The fields that change with each report come first, so that a save
//! [overwrites one sector](troupe_base::whole_file::WholeFile::save).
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

/// A node's data loss detection state, as persisted in the incarnation file.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub enum SavedState {
    /// The node was verifying with its peers that it has not lost data.
    Verifying {
        /// The store's id and newest commit when verification began.
        since: Environment,
        /// Whether the store was empty or had been replaced when verification began.
        is_new: bool,
    },
    /// The node had lost data, and had not recovered yet.
    Lost(DataLoss),
    Intact {
        /// The store's id and newest commit when the node became intact. The store may have more
        /// commits by now.
        store: Environment,
    },
}

/// The contents of the incarnation file: the persistent state of data loss detection.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct IncarnationRecord {
    pub incarnation: IncarnationId,
    pub saved: SavedState,
    /// The newest commit report received from each peer.
    pub heard: BTreeMap<NodeId, CommitReport>,
    /// This node's most recent boot numbers, with the current boot last.
    pub starts: Vec<u64>,
}

/// The reason why the incarnation file cannot be decoded.
#[derive(Clone, Copy, PartialEq, Eq, Debug, thiserror::Error)]
pub enum RecordError {
    #[error(
        "it is damaged: remove it; the node then counts towards no read quorum until its data has \
         been compared with its peers"
    )]
    Damaged,
    #[error("it has format {0}, which a newer version of Troupe wrote")]
    Newer(u8),
}

impl IncarnationRecord {
    pub(super) fn started(&mut self, boot: u64) {
        self.starts.push(boot);
        let too_many = self.starts.len().saturating_sub(STARTS_REMEMBERED_MAX);
        self.starts.drain(..too_many);
    }

    /// Encodes the record as the contents of the incarnation file, including the checksum.
    pub fn encode(&self) -> Vec<u8> {
        let mut bytes = [MAGIC.as_slice(), &[FORMAT]].concat();
        bytes.extend(postcard::to_vec(self).expect("maps know their lengths, and a vector grows"));
        [crc32c::crc32c(&bytes).to_be_bytes().as_slice(), &bytes].concat()
    }

    /// Decodes the contents of the incarnation file. Fails if the file is damaged, or has a newer
    /// format.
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

/// Where the store with which a node starts came from.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum StoreOrigin {
    /// The store is new, or is the same directory as in the previous run.
    Own,
    /// The store is a copy that was made after a clean stop.
    CleanCopy,
    /// The store is a copy that was made while the node was running, or after a crash. The two
    /// cannot be told apart, and the first may lack acknowledged writes.
    CrashImage,
}

/// How a node lost data.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub enum DataLoss {
    /// The store was rolled back to an older image: a peer has recorded a later commit than the
    /// store contains.
    RolledBack {
        /// The commit number that the peer has recorded.
        heard: u64,
        /// The number of the newest commit in the local store, or 0 if the peer's record is for a
        /// different store.
        mine: u64,
    },
    /// The store is new, but a peer has a record of this node.
    Wiped,
    /// The disk is a [crash image](StoreOrigin::CrashImage), or a peer has recorded a run of this
    /// node that is unknown to this disk. In the second case, either the disk is an older image, or
    /// another process has run on a clone of the disk.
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
                "the store may lack writes of this node: it is an older image, or another process ran on a copy of it",
            ),
            DataLoss::Wiped => f.write_str("the store is new, and peers know of an earlier one of this node"),
        }
    }
}

/// Whether this node still has all the writes that it has acknowledged.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum DataState {
    /// It is not known yet whether the node has lost data, because too few peers have replied since
    /// its start.
    Verifying,
    /// The node has lost data, and not all its shards have recovered yet.
    Lost(DataLoss),
    /// The node has all the writes that it has ever acknowledged.
    Intact,
}

impl DataState {
    /// Returns whether a node in this state counts towards read quorums, which is true only for
    /// `Intact`.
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
