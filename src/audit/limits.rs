//! The bounds of an audit line.

/// Bytes of JSON in one detail. Each is cut by itself, so that a long one hides no other. With the dozen details that
/// a line has at most, it stays below the 48 KiB at which journald would begin another line.
pub(crate) const DETAIL_BYTES_MAX: usize = 2000;
