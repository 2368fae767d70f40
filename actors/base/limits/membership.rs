//! The limits of membership, and of the detection of data loss.

/// Longest address of a node, `host:port`, in bytes: the longest DNS name and a port. A longer one
/// is not advertised.
pub const PEER_ADDR_BYTES_MAX: usize = 260;

/// Longest program version and longest host name that a node advertises, in bytes (Linux host names
/// have up to 64). Longer ones are dropped.
pub const ABOUT_BYTES_MAX: usize = 256;

/// Longest membership packet in bytes: the header and updates for a dozen members. The rest goes
/// with the next packet. A larger packet would make a burst of updates more expensive, not faster.
pub const MEMBERSHIP_PACKET_BYTES_MAX: usize = 1400;

/// Members that this node tracks, including those that are down. Packets from further nodes are
/// dropped.
pub const MEMBERS_MAX: usize = 16_384;

/// Queued membership messages: one second of updates in a cluster of a thousand. Further messages
/// are dropped, which the protocol tolerates.
pub const MEMBERSHIP_INBOX_MAX: usize = 4096;

/// Its own past starts that a node records, to detect that another process ran under its id. A
/// peer's report that is more starts old proves nothing.
pub const STARTS_REMEMBERED_MAX: usize = 256;

/// Seconds that a starting node waits for the remaining replicas once a majority has reported the
/// last commit it saw of this node. On a slow cluster a link and an answer take under a second. A
/// replica that is down delays the start this long.
pub const ANSWERS_AWAITED_TICKS: u32 = 3;

/// Seconds between two saves of the newest commits that peers reported. A crash loses at most this
/// interval and one save, which could hide only a restored image that is younger than that.
pub const PEER_COMMITS_SAVE_TICKS: u32 = 2;

/// Seconds in a row in which a node sends the same report of its commits, because a peer with a
/// full inbox drops it.
pub const COMMIT_REPORT_REPEATS: u32 = 3;

/// Seconds between the further copies of that report.
pub const COMMIT_REPORT_QUIET_TICKS: u32 = 30;
