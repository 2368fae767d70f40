//! The limits of the control plane.

/// How long a node in the mode `consistent` keeps serving without contact to a majority of the
/// nodes with a role, in milliseconds. A deleted access key can stay valid this long on a
/// partitioned node. Beyond it: 503 for every request.
pub const CUT_OFF_AFTER_MS: u64 = 60_000;

/// How long the new nodes of a layout change may be out of contact before the voters withdraw the
/// change, in milliseconds. Writes that need those nodes get 503 meanwhile. It exceeds
/// [`CUT_OFF_AFTER_MS`], with a margin for clocks that run at different rates, so a node that is
/// only cut off has stopped serving by then.
pub const JOINING_NODE_ABSENT_MS: u64 = CUT_OFF_AFTER_MS + 2000;

/// How far a peer's timestamp may pull this node's clock ahead of the cluster time, in
/// milliseconds. A register with a later timestamp is still accepted, and is overwritten with a
/// timestamp just above its own.
pub const CLOCK_PULL_MAX_MS: u64 = 60_000;

/// How far a peer's wall clock may be off before the log and `status` report it, in milliseconds. A
/// node whose own clock is further than this from the cluster time dates changes and serves by the
/// cluster time.
pub const CLOCK_OFF_MS: u64 = 60_000;

/// Causality token keys that a cluster keeps: one per node that started before it met the others.
/// Beyond it, tokens sealed with the newest keys are refused (400), and clients read again.
pub const TOKEN_KEYS_MAX: usize = 16;

/// Characters of a bucket's alias, as S3 bounds bucket names. Outside it: 400.
pub const ALIAS_BYTES: std::ops::RangeInclusive<usize> = 3..=63;

/// Bytes of free text in the control plane: names of access keys and admin tokens, zones, tags.
/// They are printed in tables and gossiped whole. Beyond it: 400.
pub const CONTROL_TEXT_BYTES_MAX: usize = 256;

/// CORS rules of one bucket, as S3 bounds them. Beyond it: 400.
pub const CORS_RULES_MAX: usize = 100;

/// Origins, methods or headers in one list of one CORS rule. Each is compared on every preflight.
/// Beyond it: 400.
pub const CORS_LIST_MAX: usize = 100;

/// Tags of one node. Beyond it: 400.
pub const NODE_TAGS_MAX: usize = 32;

/// Endpoint names in the scope of one admin token. There are fewer endpoints. Beyond it: 400.
pub const ADMIN_SCOPE_MAX: usize = 128;

/// Largest replication factor. An assignment holds [`super::SHARD_COUNT`] times as many node
/// indices.
pub const REPLICATION_FACTOR_MAX: usize = 7;

/// Control plane commands queued behind the current one. Beyond it: 503, nothing applied.
pub const CONTROL_QUEUE_MAX: usize = 256;

/// How long a control plane change waits for a majority of the storage nodes, in seconds: first to
/// choose the change, and then again to apply it. The first wait restarts whenever another change
/// is chosen, up to [`CONTROL_COMMAND_S_MAX`]. Beyond it: 503, with what is known about the outcome.
pub const CONTROL_CONFIRM_S: u64 = 10;

/// How long a control plane change waits to be chosen while other changes are being chosen, in
/// seconds. A caller that sets a timeout must allow for this time plus [`CONTROL_CONFIRM_S`].
/// Beyond it: 503, with what is known about the outcome.
pub const CONTROL_COMMAND_S_MAX: u64 = 30;

/// Milliseconds between two ticks of the control plane. A tick resends small unanswered messages.
/// Their copies cost no flush, so it may be shorter than a round trip.
pub const CONTROL_TICK_MS: u64 = 250;

/// Milliseconds between two digest exchanges that a node begins, round-robin over its peers. The
/// next exchange finds a lost change.
pub const CONTROL_EXCHANGE_MS: u64 = 1000;

/// After this many milliseconds without news, exchanges slow down until they reach each peer once
/// in that time. They then only renew the permission to serve, which lasts for
/// [`CUT_OFF_AFTER_MS`].
pub const CONTROL_QUIET_MS: u64 = 10_000;

/// For how many milliseconds after a leap of its clock a node lets requests wait until its peers
/// have renewed its permission to serve: a few exchanges. After that they get 503.
pub const CONTROL_WAKING_MS: u64 = 5000;

/// Each exchange contacts one peer, plus one for every this many peers. A node thus reaches every
/// peer three times within [`CUT_OFF_AFTER_MS`]. Each contact costs 40 bytes.
pub const CONTROL_PEERS_PER_EXCHANGE: usize = 20;

/// Bytes of rows in one message between control planes, unless those of one hash bucket are more.
pub const CONTROL_MESSAGE_BYTES_MAX: usize = 256 << 10;

/// Messages with rows in reply to one request. The next exchange finds the rest.
pub const CONTROL_MESSAGES_PER_EXCHANGE: usize = 64;

/// Peer messages that wait for the disk. Further ones are dropped, and the next exchange makes up
/// for them.
pub const CONTROL_INBOX_MAX: usize = 4096;

/// Peer messages that are persisted in one transaction: 16 MiB if each has the largest size.
pub const CONTROL_MERGE_BATCH_MAX: usize = 64;

/// Recent decrees that a node keeps for lagging peers. A peer that missed more compares rows.
pub const DECREES_KEPT_MAX: usize = 64;

/// Bytes of the rows of those decrees.
pub const DECREES_KEPT_BYTES_MAX: usize = 1 << 20;

/// Milliseconds after which a voter completes a proposal that its proposer abandoned. It counts
/// from the last request of any proposer. The outcome follows that after a round trip and at most
/// three commits: 1.6 s on a slow cluster. A voter that acts too early proposes the same decree.
pub const DECREE_FINISHED_AFTER_MS: u64 = 2000;

/// Milliseconds that each further voter waits longer, so that two voters do not preempt each other.
/// The first one's request must arrive in that time, which takes no flush.
pub const DECREE_STAGGER_MS: u64 = 1000;

/// The latest wall clock time, in milliseconds since 1970: the year 6429. A later reading is
/// clamped, so that timestamps, dots and boot numbers can always be incremented.
pub const WALL_MS_MAX: u64 = 1 << 47;

/// How far a proposal may be timestamped ahead of the cluster time and of all earlier timestamps,
/// in milliseconds: more than a correct node's timestamps ever are. Beyond it voters do not answer,
/// and the command ends with 503.
pub const TIMESTAMP_AHEAD_MS_MAX: u64 = 300_000;

/// How far any timestamp may be ahead of the cluster time, in milliseconds: further than any clock.
/// Beyond it the message is dropped.
pub const TIMESTAMP_CEILING_MS: u64 = 2 * WALL_MS_MAX;

/// Peers without a role that are sent the layout in one tick. The others ask again a second later.
pub const LAYOUT_ANSWERS_PER_TICK_MAX: usize = 16;

/// Layout versions in one such answer. The peer asks again for the rest.
pub const LAYOUT_ANSWER_VERSIONS_MAX: usize = 128;
