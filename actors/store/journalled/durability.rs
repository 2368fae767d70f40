//! The durability of an acknowledged write.

/// When a commit returns.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Durability {
    /// After its record is synced. The commit survives any crash.
    Commit,
    /// After its record is written to the page cache. The commit survives a crash of the process. A crash of the
    /// machine may lose the newest groups of the last
    /// [`RELAXED_SYNC_INTERVAL_MS`](troupe_base::limits::RELAXED_SYNC_INTERVAL_MS), each as a whole.
    Relaxed,
}
