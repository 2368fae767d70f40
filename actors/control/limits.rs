//! Bounds of the control plane.

/// A proposer that was outbid pauses this many times as long as it has run. That was about one flush, and its rival needs up
/// to four until the decree is stored here, which ends the pause.
pub(crate) const OUTBID_PAUSE_FACTOR: u32 = 4;

/// The longest such pause, because the rival may have died or changed nothing.
pub(crate) const OUTBID_PAUSE_TICKS_MAX: u32 = 8;

/// A pause for a rival lasts until so many ticks in a row have found the node's disk idle. The rival's next request follows
/// within a round trip and a flush.
pub(crate) const RIVAL_QUIET_TICKS: u32 = 2;

/// A busy disk prolongs the pause only for this many ticks, since it may have other work.
pub(crate) const RIVAL_WORK_TICKS_MAX: u32 = 16;

/// An unanswered decree is sent again one tick later for each so many of its bytes, so that its copies do not fill a thin
/// uplink. That is 0.5 Mbit/s for each peer.
pub(crate) const RESENT_BYTES_PER_TICK: usize = 16 << 10;

/// The shortest id of an access key, as in Garage. Below it: 400.
pub(crate) const KEY_ID_CHARS_MIN: usize = 8;

/// The longest id of an access key, as in AWS IAM. Requests carry ids by value. Beyond it: 400.
pub(crate) const KEY_ID_CHARS_MAX: usize = 128;

/// The shortest secret key, as in Garage. Below it: 400.
pub(crate) const SECRET_CHARS_MIN: usize = 16;

/// The longest secret key. Every node holds all secrets in memory. Beyond it: 400.
pub(crate) const SECRET_CHARS_MAX: usize = 256;

/// The longest chain of existing admin tokens above a new one. Each token stores its chain. Beyond it: 400.
pub(crate) const TOKEN_CREATORS_MAX: usize = 64;

/// The most prefixes of one key whose revocations are kept apart. Every node holds them in memory. Beyond it, the oldest
/// revocation applies to all of the key's temporary credentials.
pub(crate) const KEY_REVOCATIONS_MAX: u16 = 10_000;

/// A key's own calls displace no revocation that is younger, so they spare other users' credentials of up to this age.
pub(crate) const REVOCATION_KEPT_MS: u64 = 3_600_000;

/// With this many revocations younger than [`REVOCATION_KEPT_MS`], a key's calls are paced.
pub(crate) const UNPACED_REVOCATIONS_MAX: usize = 5000;

/// Prefixes that a paced key may revoke in each [`REVOCATION_PACE_MS`]. Beyond it: 429. The slots would suffice for 83, which
/// leaves room for nodes that admit a call at the same moment.
pub(crate) const PACED_REVOCATIONS_MAX: usize = 60;

/// See [`PACED_REVOCATIONS_MAX`].
pub(crate) const REVOCATION_PACE_MS: u64 = 60_000;

/// How long a node that has started waits for its peers before it serves by its own rows, in the modes that allow that.
/// Meanwhile: 503. It is no timeout: a node whose peers answer later accepts revoked keys until they do. It ends before the
/// K2V port opens.
pub(crate) const START_WITHOUT_PEERS_MS: u64 = 4000;
