//! The bounds of the admin API and the thresholds of its findings.

use std::time::Duration;

/// With less of its disk available, in percent, a node reports `disk_low`.
pub(super) const DISK_AVAILABLE_PERCENT_MIN: u64 = 10;

/// How long before its end a certificate is reported. Automatic renewals usually happen earlier.
pub(super) const CERTIFICATE_NOTICE: Duration = Duration::from_hours(14 * 24);

/// How long before its end an access key or an admin token is reported.
pub(super) const KEY_NOTICE: Duration = Duration::from_hours(7 * 24);

/// Access keys and admin tokens that have a finding of their own: those that expire first.
pub(super) const EXPIRING_KEYS_MAX: usize = 20;

/// Buckets whose totals one message between nodes asks for. A longer list takes several.
pub(crate) const BUCKETS_PER_QUESTION_MAX: usize = 1000;

/// Bytes of a downloaded snapshot that are read at a time. The caller's token is checked again for each piece.
pub(super) const SNAPSHOT_PIECE_BYTES: u64 = 256 << 10;

/// Snapshots that are downloaded from a node at the same time: each takes the room of a copy of the store. Beyond it: 503.
pub(crate) const SNAPSHOT_DOWNLOADS_MAX: usize = 1;

/// Requested snapshots that a node keeps: a week of daily ones, and the next. Each takes the room of a copy of the store.
/// Further requests are refused until an operator removes one.
pub(crate) const SNAPSHOTS_REQUESTED_MAX: usize = 8;
