//! The limits of the admin API, and the thresholds of its alarms.

use std::time::Duration;

/// A node raises the `disk_low` alarm if less than this percentage of its disk is available.
pub(super) const DISK_AVAILABLE_PERCENT_MIN: u64 = 10;

/// How long before a certificate expires an alarm is raised. Automatic renewal usually happens
/// earlier than this.
pub(super) const CERTIFICATE_NOTICE: Duration = Duration::from_hours(14 * 24);

/// How long before an access key or admin token expires an alarm is raised.
pub(super) const KEY_NOTICE: Duration = Duration::from_hours(7 * 24);

/// The maximum number of expiring access keys and admin tokens that get an alarm. The earliest
/// expirations are reported.
pub(super) const EXPIRING_KEYS_MAX: usize = 20;

/// The maximum number of buckets whose totals are requested in one message between nodes. A longer
/// list is split into several messages.
pub const BUCKETS_PER_REQUEST_MAX: usize = 1000;

/// The maximum number of on-disk snapshots that a node keeps at an operator's request: a week of
/// daily snapshots, plus one. Each snapshot needs disk space for a copy of the store. Further
/// requests are rejected until an operator removes a snapshot.
pub const SNAPSHOTS_REQUESTED_MAX: usize = 8;

/// How long a sign-in link for the console is valid. An expired link is rejected, and the user must
/// create another link.
pub const LINK_LIFETIME: Duration = Duration::from_mins(15);

/// The maximum number of console sessions that one login can have on a node. The same limit applies
/// separately to unused sign-in links. At the limit, the login's oldest session or link is
/// invalidated.
pub(super) const TICKETS_PER_LOGIN_MAX: usize = 32;

/// The maximum number of console sessions on a node, for all logins together. The same limit
/// applies separately to unused sign-in links.
pub(super) const TICKETS_MAX: usize = 512;

/// The maximum and default number of partitions that `ListLargestPartitions` scans. If the bucket
/// has more partitions, `complete` is false in the response.
pub(crate) const PARTITIONS_SCANNED_MAX: u64 = 1_000_000;

/// The quota usage, in percent, at which an alarm is raised.
pub const QUOTA_NOTICE_PERCENT: u64 = 90;

/// The maximum size of a request body, which is enough for a hundred CORS rules. If exceeded, the
/// request fails with 400.
pub(super) const BODY_BYTES_MAX: usize = 1 << 20;

/// How long a client may take to send a request body. If exceeded, the request fails with 408.
pub(super) const BODY_TIMEOUT: Duration = Duration::from_secs(20);

/// How long a wrong token delays the next authentication attempt in the same queue. If all 256
/// connections of the admin port send wrong tokens, an attempt waits for 26 seconds.
pub(super) const GUESS_INTERVAL: Duration = Duration::from_millis(100);

/// The number of queues for authentication attempts, to which client addresses are assigned by
/// hash. More queues would give an attacker with many addresses more guesses per second.
pub(super) const GUESS_QUEUES: usize = 16;

/// How long `GetKeyInfo` waits for the count of a key's stored bytes. On timeout, the response
/// omits `storedBytes`.
///
/// The timeout is short because commands look up a key before they revoke it, and the operator
/// should not have to wait while nodes hang. It still allows for nine round trips between distant
/// sites.
pub(crate) const KEY_COUNT_TIMEOUT: Duration = Duration::from_secs(1);

/// The maximum number of buckets for which `ListBucketsInfo` concurrently counts the bytes of
/// idempotency records. Each count queries every node.
pub(crate) const IDEMPOTENCY_COUNTS_MAX: usize = 64;

/// How long `RetireBackup` waits for a recently restarted node to record that it no longer has a
/// backup repository. The node checks once per second, and then needs one control-plane decree. On
/// timeout, the call fails with 400.
pub(crate) const BACKUP_RECORD_TIMEOUT: Duration = Duration::from_secs(3);
