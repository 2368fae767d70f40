//! Stale readers. A killed process such as `mdb_copy` never releases its snapshot, which keeps replaced pages from
//! being reused until the map is full.

use heed::{Env, WithoutTls};
use std::path::Path;

/// Releases the snapshots of dead processes.
pub(super) fn clear(env: &Env<WithoutTls>, dir: &Path) -> bool {
    match env.clear_stale_readers() {
        Ok(0) => false,
        Ok(count) => {
            log::info!("{}: forgot {count} readers whose processes are gone", dir.display());
            true
        }
        Err(error) => {
            log::warn!("{}: readers whose processes are gone cannot be told: {error}", dir.display());
            false
        }
    }
}
