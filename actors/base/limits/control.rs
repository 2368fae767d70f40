//! The limits of the control plane.

/// How long a node in `consistent` mode keeps serving without contact to a majority of the nodes
/// that have a role, in milliseconds. After that, every request fails with 503. A deleted access
/// key can stay valid this long on a partitioned node.
pub const CUT_OFF_AFTER_MS: u64 = 60_000;

/// How long the joining nodes of a layout change may be unreachable before the voters cancel the
/// change, in milliseconds. Meanwhile, writes that need those nodes fail with 503.
///
/// This exceeds [`CUT_OFF_AFTER_MS`] by a margin for clock drift, so a joining node that is only
/// partitioned has stopped serving by then.
pub const JOINING_NODE_ABSENT_MS: u64 = CUT_OFF_AFTER_MS + 2000;

/// How far a peer's timestamp may advance this node's control-plane clock beyond the cluster time,
/// in milliseconds. A register with a later timestamp is still accepted, and a later update of that
/// register gets a timestamp just above the register's timestamp.
pub const CLOCK_PULL_MAX_MS: u64 = 60_000;

/// The clock skew above which a peer's wall clock is reported in the log and in `status`, in
/// milliseconds. If a node's own clock differs from the cluster time by more than this, the node
/// uses the cluster time for timestamps and for serving requests.
pub const CLOCK_SKEW_MS: u64 = 60_000;

/// The maximum number of keys that a cluster keeps for sealing causality tokens. Each node that
/// started before it joined the cluster contributes one key. If exceeded, tokens sealed with the
/// newest keys are rejected with 400, and clients must read again.
pub const TOKEN_KEYS_MAX: usize = 16;

/// The allowed length of a bucket alias, the same as for S3 bucket names. Any other length is
/// rejected with 400.
pub const ALIAS_BYTES: std::ops::RangeInclusive<usize> = 3..=63;

/// The maximum length of free text in the control plane, in bytes: names of access keys and admin
/// tokens, zones, and tags. These texts are printed in tables and gossiped in full. A longer text
/// is rejected with 400.
pub const CONTROL_TEXT_BYTES_MAX: usize = 256;

/// The maximum number of CORS rules per bucket, as in S3. If exceeded, the request fails with 400.
pub const CORS_RULES_MAX: usize = 100;

/// The maximum number of origins, methods or headers in one list of a CORS rule, because every
/// preflight request is compared with each entry. If exceeded, the request fails with 400.
pub const CORS_LIST_MAX: usize = 100;

/// The maximum number of tags per node. If exceeded, the request fails with 400.
pub const NODE_TAGS_MAX: usize = 32;

/// The maximum number of endpoint names in an admin token's scope, which is more than the number of
/// endpoints. If exceeded, the request fails with 400.
pub const ADMIN_SCOPE_MAX: usize = 128;

/// The maximum replication factor. A layout's shard assignment stores this many node indices for
/// each of the [`super::SHARD_COUNT`] shards.
pub const REPLICATION_FACTOR_MAX: usize = 7;

/// The maximum number of control-plane commands queued behind the running command. If exceeded, the
/// command fails with 503 and is not applied.
pub const CONTROL_QUEUE_MAX: usize = 256;

/// How long a control-plane change waits for a majority of the storage nodes, in seconds. The
/// change waits twice: first to be chosen by Paxos, and then to be applied.
///
/// The first wait restarts whenever another change is chosen, up to [`CONTROL_COMMAND_S_MAX`]. On
/// timeout, the request fails with 503, and the error says what is known about the outcome.
pub const CONTROL_CONFIRM_S: u64 = 10;

/// The total time that a control-plane change waits to be chosen by Paxos while competing changes
/// are being chosen, in seconds.
///
/// On timeout, the request fails with 503, and the error says what is known about the outcome. A
/// caller that sets its own timeout must allow for this time plus [`CONTROL_CONFIRM_S`].
pub const CONTROL_COMMAND_S_MAX: u64 = 30;

/// The interval between ticks of the control plane, in milliseconds. Each tick resends small
/// unanswered messages. Duplicates cost no disk flush, so the interval may be shorter than a round
/// trip.
pub const CONTROL_TICK_MS: u64 = 250;

/// The interval at which a node starts an exchange of control-plane digests, in milliseconds. Peers
/// are contacted round-robin. If the message with a change is lost, the next exchange detects the
/// difference.
pub const CONTROL_EXCHANGE_MS: u64 = 1000;

/// The time without control-plane changes after which digest exchanges slow down, in milliseconds.
/// Each peer is then contacted once in this time. These exchanges only renew the node's permission
/// to serve requests, which lasts for [`CUT_OFF_AFTER_MS`].
pub const CONTROL_QUIET_MS: u64 = 10_000;

/// How long after a forward jump of its clock (a possible suspension) a node makes requests wait
/// for its peers to renew its permission to serve, in milliseconds. This covers a few digest
/// exchanges. After that, requests fail with 503.
pub const CONTROL_WAKING_MS: u64 = 5000;

/// Each control-plane digest exchange contacts one peer, plus one more for every this many peers. A
/// node therefore reaches every peer three times within [`CUT_OFF_AFTER_MS`]. Each contact costs 40
/// bytes.
pub const CONTROL_PEERS_PER_EXCHANGE: usize = 20;

/// The maximum bytes of rows in one control-plane message. The rows of a single hash bucket are
/// sent together even if they are larger.
pub const CONTROL_MESSAGE_BYTES_MAX: usize = 256 << 10;

/// The maximum number of messages with control-plane rows that are sent in response to one request.
/// The next digest exchange transfers the remaining rows.
pub const CONTROL_MESSAGES_PER_EXCHANGE: usize = 64;

/// The maximum number of control-plane messages from peers that wait to be persisted. Further
/// messages are dropped, and the next digest exchange recovers their content.
pub const CONTROL_INBOX_MAX: usize = 4096;

/// The maximum number of control-plane messages from peers that are persisted in one commit: 16 MiB
/// if each has the maximum size.
pub const CONTROL_MERGE_BATCH_MAX: usize = 64;

/// The number of recent decrees (numbered control-plane changes) that a node keeps for lagging
/// peers. A peer that has missed more decrees catches up by comparing rows.
pub const DECREES_KEPT_MAX: usize = 64;

/// The maximum total size of the rows in the recent decrees (control-plane changes) that a node
/// keeps for lagging peers, in bytes.
pub const DECREES_KEPT_BYTES_MAX: usize = 1 << 20;

/// How long a voter waits after the last request from any proposer before it completes an abandoned
/// control-plane proposal itself, in milliseconds.
///
/// A live proposer announces the result after a round trip and at most three commits: 1.6 s on a
/// slow cluster. Acting too early is safe, because the voter proposes the same decree.
pub const DECREE_FINISHED_AFTER_MS: u64 = 2000;

/// The additional time that each successive voter waits before it completes an abandoned
/// control-plane proposal, in milliseconds, so that two voters do not preempt each other. The first
/// voter's request, which needs no flush, must arrive within this time.
pub const DECREE_STAGGER_MS: u64 = 1000;

/// The maximum wall-clock time, in milliseconds since 1970: the year 6429. A later reading is
/// clamped, so that timestamps, dots and boot numbers can always be incremented.
pub const WALL_MS_MAX: u64 = 1 << 47;

/// How far a control-plane proposal's timestamp may be ahead of the cluster time and of all earlier
/// timestamps, in milliseconds. A correct node never exceeds this. If exceeded, voters do not
/// respond, and the command fails with 503.
pub const TIMESTAMP_AHEAD_MS_MAX: u64 = 300_000;

/// How far any control-plane timestamp may be ahead of the cluster time, in milliseconds. No clock
/// can be this far ahead. A message with a later timestamp is dropped.
pub const TIMESTAMP_CEILING_MS: u64 = 2 * WALL_MS_MAX;

/// The maximum number of peers without a role to which a node sends the layout in one tick. The
/// remaining peers ask again a second later.
pub const LAYOUT_ANSWERS_PER_TICK_MAX: usize = 16;

/// The maximum number of layout versions in one response to a peer's request for the layout. The
/// peer requests the remaining versions again.
pub const LAYOUT_ANSWER_VERSIONS_MAX: usize = 128;
