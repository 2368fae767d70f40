//! The bounds of connections: why this number, and what a client sees at the limit.

use std::time::Duration;

/// A client has this long to send a head: from connecting to the end of the first, and from its first byte to its end
/// for each that follows. Beyond it: 408, and the connection is closed.
pub(crate) const HEAD_TIMEOUT: Duration = Duration::from_secs(10);

/// Idle connections are closed after this time.
pub(crate) const KEEP_ALIVE: Duration = Duration::from_secs(75);

/// What is read ahead of the answer that is being made: pipelined requests, or what was sent after a body. The rest
/// stays in the kernel until the answer is sent.
pub(super) const AHEAD_BYTES_MAX: usize = 16 << 10;

/// After an answer that left a body unread, so much of it is read and thrown away, so that the client sees the answer
/// and not a reset: more than kernels keep on the way.
pub(crate) const LEFTOVER_BYTES_MAX: usize = 8 << 20;

/// The same in time.
pub(crate) const LEFTOVER_TIMEOUT: Duration = Duration::from_secs(1);

/// Bytes of an answer that are handed to the connection at a time. They are copied there, and the copy is kept until
/// the client takes it, so this and not the length of the answer is what a connection holds.
pub(super) const PIECE_BYTES_MAX: usize = 32 << 10;

/// What TLS holds of an answer that the client has not taken, beside the pieces of it: one record and its frame.
pub(super) const TLS_WRITE_BYTES_MAX: usize = 17 << 10;

/// Heads that are taken out of what a client sent before the first of their requests is answered. Each takes thirty times its
/// shortest length in memory. What follows them waits as it came.
pub(super) const HEADS_AT_ONCE_MAX: usize = 16;

/// Requests under way on one connection of HTTP/2. Each beside another takes the place of a connection. As many as the standard
/// asks for at least; clients are told, and wait.
pub(super) const HTTP2_STREAMS_MAX: u32 = 100;

/// Bytes of a head of HTTP/2, with 32 more for each header: the longest keys and tokens fit. Beyond it: 431.
pub(super) const HTTP2_HEAD_BYTES_MAX: u32 = 16 << 10;

/// Bytes of bodies that a connection of HTTP/2 may send before somebody takes them.
pub(super) const HTTP2_WINDOW_BYTES: u32 = 256 << 10;

/// A client that takes nothing of its answer for this long, or whose machine is silent while nothing is sent, has its
/// connection closed.
pub(crate) const CLIENT_SILENCE: Duration = Duration::from_secs(60);

/// How often connections are looked at whose time may be over.
pub(super) const SWEEP_INTERVAL: Duration = Duration::from_secs(1);

/// Connections of the K2V API unless the configuration says otherwise, if there are descriptors for so many. Each may
/// hold some 100 KiB of buffers that no budget counts, and some 50 KiB more with TLS. Beyond it: see [`super::registry`].
pub(crate) const CONNECTIONS_MAX_DEFAULT: usize = 16_384;

/// One place in so many is the share of all strangers, new connections included. They get more while the listener is not full.
pub(super) const STRANGERS_DIVISOR: usize = 8;

/// One place in so many is never given to a poll: the share of strangers, and as much again for other calls.
pub(super) const NO_POLLS_DIVISOR: usize = 4;

/// Places that a party may hold for each one that is free. With the default number of connections, a single key can have
/// ten thousand polls. Beyond it: 503, nothing happened.
pub(super) const SHARE_PER_FREE_PLACE: usize = 5;

/// A party may always use one place in so many for calls, so the stalled requests of several others cannot lock it out.
pub(super) const ASSURED_DIVISOR: usize = 64;

/// A body or an answer that moves more slowly lags behind. It is the pace that bodies must keep in the long run.
pub(super) const PROGRESS_BYTES_PER_S_MIN: u32 = 64 << 10;

/// The lag from which a full listener may shed a verified request: longer than a round trip and a lost packet. The client sees
/// its connection closed or its stream reset.
pub(super) const STALLED_AFTER: Duration = Duration::from_secs(1);

/// Of the places that can be shed, one in so many goes at a time: choosing them costs a look at all.
pub(super) const SHED_DIVISOR: usize = 64;

/// A listener with TLS has one thread for handshakes for so many workers, so the budget grows with the machine.
pub(super) const WORKERS_PER_HANDSHAKE_THREAD: usize = 2;

/// Such a thread works for one part in so many of its time, which leaves most of a core to requests. Beyond it: handshakes
/// wait, up to [`HEAD_TIMEOUT`].
pub(super) const HANDSHAKE_TIME_DIVISOR: u32 = 4;

/// How far ahead a thread may spend its budget: a client opens its pool of connections without a pause.
pub(super) const HANDSHAKE_BURST: Duration = Duration::from_millis(100);

/// Queues over which waiting handshakes are spread by address. One address in so many shares its queue with a flood.
pub(super) const HANDSHAKE_QUEUES: usize = 1024;

/// Connections of each listener of the admin API: administration is rare.
pub(super) const ADMIN_CONNECTIONS_MAX: usize = 256;

/// Descriptors for everything that is no client, but for what each thread takes: stores, listeners, pipes, and connections
/// that are being closed. A process that may open fewer is refused with a message before its runtime panics.
pub(super) const DESCRIPTORS_RESERVED: usize = 64;

/// Descriptors that clients leave to the links with other nodes, two for each of them, and to connections on which nodes
/// have not proven yet that they are some; an eighth of all where there are fewer.
pub(super) const DESCRIPTORS_FOR_PEERS: usize = 256;

/// Descriptors that a worker or a lane takes beyond the first of its kind: its event queue, its wakers, its store's files.
pub(super) const DESCRIPTORS_PER_THREAD: usize = 8;
