//! The limits of membership, and of the detection of data loss.

/// The maximum length of a node's address (`host:port`) in bytes: the longest DNS name plus a port.
/// A longer address is not advertised.
pub const PEER_ADDR_BYTES_MAX: usize = 260;

/// The maximum length of the build version and of the host name that a node advertises, in bytes.
/// Linux host names have up to 64 bytes. A message with a longer text is dropped.
pub const ABOUT_BYTES_MAX: usize = 256;

/// The maximum size of a membership gossip packet in bytes, enough for the header and updates about
/// a dozen members. Remaining updates go in the next packet. Larger packets would make a burst of
/// updates more expensive, but no faster.
pub const MEMBERSHIP_PACKET_BYTES_MAX: usize = 1400;

/// The maximum number of members that this node tracks, including members that are down. Packets
/// from further nodes are dropped.
pub const MEMBERS_MAX: usize = 16_384;

/// The maximum number of queued membership messages, which is one second of updates in a cluster of
/// a thousand nodes. Further messages are dropped, which the protocol tolerates.
pub const MEMBERSHIP_INBOX_MAX: usize = 4096;

/// The number of its own past starts that a node records, to detect that another process has run
/// under its node id. If a peer remembers a start that is older than all recorded starts, that does
/// not count as evidence of data loss.
pub const STARTS_REMEMBERED_MAX: usize = 256;

/// How long a starting node waits for the remaining replicas to respond to its data loss check
/// after a majority has responded, in seconds.
///
/// Even on a slow cluster, connecting and responding take under a second. A replica that is down
/// delays the start by this long.
pub const ANSWERS_AWAITED_TICKS: u32 = 3;

/// The interval at which a node saves the newest commits that its peers have reported, in seconds.
/// These records are used to detect a peer's data loss.
///
/// A crash loses at most the reports of this interval and of one save. That could hide a peer's
/// rollback only if the restored disk image is more recent than those reports.
pub const PEER_COMMITS_SAVE_TICKS: u32 = 2;

/// The number of times that a node sends an unchanged commit report to its peers, once per second.
/// The report is repeated because a peer with a full inbox drops it.
pub const COMMIT_REPORT_REPEATS: u32 = 3;

/// The interval at which a node resends an unchanged commit report to its peers after the initial
/// repeats, in seconds.
pub const COMMIT_REPORT_QUIET_TICKS: u32 = 30;
