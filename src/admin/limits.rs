//! The bounds of the admin API and the thresholds of its alarms.

use std::time::Duration;

/// With less of its disk available, in percent, a node reports `disk_low`.
pub(super) const DISK_AVAILABLE_PERCENT_MIN: u64 = 10;

/// How long before its expiry a certificate is reported. Automatic renewals usually happen earlier.
pub(super) const CERTIFICATE_NOTICE: Duration = Duration::from_hours(14 * 24);

/// How long before its expiry an access key or an admin token is reported.
pub(super) const KEY_NOTICE: Duration = Duration::from_hours(7 * 24);

/// How many expiring access keys and admin tokens get an alarm, starting with the first to expire.
pub(super) const EXPIRING_KEYS_MAX: usize = 20;

/// Buckets whose totals one message between nodes requests. A longer list takes several messages.
pub const BUCKETS_PER_REQUEST_MAX: usize = 1000;

/// Requested snapshots that a node keeps: a week of daily ones, plus one. Each needs disk space for
/// a copy of the store. Further requests are refused until an operator removes one.
pub const SNAPSHOTS_REQUESTED_MAX: usize = 8;

/// How long a link to the console is valid. After that the console asks for a new one.
pub const LINK_LIFETIME: Duration = Duration::from_mins(15);

/// Sessions of the console that one admin token has at a node, and unused links. At the limit, its
/// oldest one ends.
pub(super) const TICKETS_PER_LOGIN_MAX: usize = 32;

/// The same for all tokens together.
pub(super) const TICKETS_MAX: usize = 512;

/// Partitions that `ListLargestPartitions` scans at most, and by default. Beyond it, the response
/// is not `complete`.
pub(crate) const PARTITIONS_SCANNED_MAX: u64 = 1_000_000;

/// The use of a quota, in percent, from which it is an alarm.
pub const QUOTA_NOTICE_PERCENT: u64 = 90;

/// The largest request body. A hundred CORS rules fit. At the limit: 400.
pub(super) const BODY_BYTES_MAX: usize = 1 << 20;

/// How long a client may take to send a body. After that: 408.
pub(super) const BODY_TIMEOUT: Duration = Duration::from_secs(20);

/// How long a wrong token delays the next attempt in its queue. Behind all 256 connections of the
/// port, an attempt waits for 26 seconds.
pub(super) const GUESS_INTERVAL: Duration = Duration::from_millis(100);

/// The queues among which addresses are spread. More would allow a guesser with many addresses more
/// attempts.
pub(super) const GUESS_QUEUES: usize = 16;

/// How long `GetKeyInfo` waits for a count of what the key stores. Commands look a key up before
/// they revoke it, also while nodes hang. So it follows the operator's patience, and allows for
/// nine round trips between distant sites. At the limit: the answer lacks `storedBytes`.
pub(crate) const KEY_COUNT_TIMEOUT: Duration = Duration::from_secs(1);

/// Buckets whose outcomes `ListBucketsInfo` counts at the same time. Each count asks every node.
pub(crate) const IDEMPOTENCY_COUNTS_MAX: usize = 64;

/// How long `RetireBackup` waits for a node that has just started to record that it has no
/// repository. The node looks once a second, and then needs one decree. After that: 400.
pub(crate) const BACKUP_RECORD_TIMEOUT: Duration = Duration::from_secs(3);
