//! Repairs that reads and scrubs start: of a stale replica, and of a damaged row.

pub(super) mod damaged_row;
pub(super) mod read_repair;
