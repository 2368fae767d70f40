//! The bounds of the control plane.

/// Changes of the control plane that wait for the one being made durable. Beyond it: 503, nothing applied.
pub const CONTROL_QUEUE_MAX: usize = 256;

/// How long a change of the control plane waits for a majority of the nodes that hold shards, in seconds: many times what they
/// take when they can be reached. Beyond it: 503, with what is known of the change.
pub const CONTROL_CONFIRM_S: u64 = 10;

/// Milliseconds between two looks of the control plane at what it waits for. What was lost on the way is sent again.
pub const CONTROL_TICK_MS: u64 = 250;

/// Milliseconds between two exchanges of digests that a node begins, each with the next peer in turn. A lost change is
/// found by the next one.
pub const CONTROL_EXCHANGE_MS: u64 = 1000;

/// Peers per exchange: one, and one more for so many peers, so that a node hears from all within the time after which it
/// counts as cut off, three times over. 40 bytes each.
pub const CONTROL_PEERS_PER_EXCHANGE: usize = 20;

/// Bytes of rows in one message between control planes, unless a single row is larger.
pub const CONTROL_MESSAGE_BYTES_MAX: usize = 256 << 10;

/// Messages with rows that answer one question. The rest is found by the next exchange.
pub const CONTROL_MESSAGES_PER_EXCHANGE: usize = 64;

/// Messages of peers that wait for the disk. Beyond it they are dropped: the next exchange makes up for it.
pub const CONTROL_INBOX_MAX: usize = 4096;

/// How many of these become durable together, at most: 16 MiB, should each be as large as it may.
pub const CONTROL_TAKEN_TOGETHER_MAX: usize = 64;

/// Decrees that a node keeps for peers that missed some. Who missed more compares rows.
pub const DECREES_KEPT_MAX: usize = 64;

/// Bytes of their rows, at most.
pub const DECREES_KEPT_BYTES_MAX: usize = 1 << 20;

/// Milliseconds after which a voter ends what another node proposed and did not bring to an end.
pub const DECREE_FINISHED_AFTER_MS: u64 = 2000;

/// Milliseconds by which each further voter waits longer, so that two do not overtake each other.
pub const DECREE_TURN_MS: u64 = 1000;

/// The latest time that a wall clock is taken to show, in milliseconds since 1970: in the year 6429. A clock beyond it stands
/// still there, so that stamps, dots and numbers of starts can always be counted up.
pub const WALL_MS_MAX: u64 = 1 << 47;

/// How far a proposal may be stamped ahead of the cluster's time and of all earlier stamps, in milliseconds: more than a correct
/// node's stamps ever are. Beyond it voters do not answer, and the command ends with 503.
pub const STAMP_AHEAD_MS_MAX: u64 = 300_000;

/// How far any stamp may be ahead of the cluster's time, in milliseconds: further than any clock. Beyond it the message is dropped.
pub const STAMP_CEILING_MS: u64 = 2 * WALL_MS_MAX;

/// Peers without a role that are sent the layout in one tick. The others ask again a second later.
pub const LAYOUT_ANSWERS_PER_TICK_MAX: usize = 16;

/// Layout versions in one such answer. The peer asks again for the rest.
pub const LAYOUT_ANSWER_VERSIONS_MAX: usize = 128;
