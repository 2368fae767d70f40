//! Tracks the free space of the simulated disk. Writes that grow the store must leave a reserve, so
//! that deletions always fit.

use troupe_store::CommitError;

/// Bytes that only writes that do not grow may use. One deletion writes less.
pub const RESERVE_BYTES: u64 = 256;

/// How large the environment may become.
#[derive(Clone, Debug)]
pub struct Space {
    bytes_max: u64,
    /// The error of a commit that does not fit.
    shortage: CommitError,
}

impl Space {
    pub fn plenty() -> Space {
        Space {
            bytes_max: u64::MAX,
            shortage: CommitError::DiskFull,
        }
    }

    /// As much as an environment of `used` bytes needs, and `left` bytes beyond the reserve.
    pub fn of(used: u64, left: u64, is_map: bool) -> Space {
        let shortage = if is_map {
            CommitError::MapFull
        } else {
            CommitError::DiskFull
        };
        Space {
            bytes_max: used.saturating_add(RESERVE_BYTES).saturating_add(left),
            shortage,
        }
    }

    /// So little that nothing at all can be stored.
    pub fn none() -> Space {
        Space {
            bytes_max: 0,
            shortage: CommitError::DiskFull,
        }
    }

    /// Checks that an environment of `used` bytes has space for a commit of `written` bytes. The
    /// rows that the commit replaces are freed only afterwards.
    pub fn take(&self, used: u64, written: u64, grows: bool) -> Result<(), CommitError> {
        let reserve = if grows { RESERVE_BYTES } else { 0 };
        let needed = used.saturating_add(written).saturating_add(reserve);
        if needed <= self.bytes_max {
            Ok(())
        } else {
            Err(self.shortage.clone())
        }
    }
}
