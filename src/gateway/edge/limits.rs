//! Limits on connections, each with its reason and what a client sees at the limit.

use std::time::Duration;

/// How long a client may take to send a request's head (request line and headers). The time counts
/// from connecting for the first request, and from the first byte for later requests. If exceeded,
/// the server responds with 408 and closes the connection.
pub(crate) const HEAD_TIMEOUT: Duration = Duration::from_secs(10);

/// The maximum size of an HTTP/1.1 request line and headers: twice what the longest keys and tokens
/// need. If exceeded, the server responds with 431 and closes the connection.
pub(crate) const HEAD_BYTES_MAX: usize = 32 << 10;

/// The maximum number of bytes passed to the HTTP/1.1 parser at a time. A connection keeps a buffer
/// of up to twice this size until it is closed.
pub(super) const PARSED_AT_ONCE_BYTES_MAX: usize = 31 << 10;

/// Idle connections are closed after this time.
pub(crate) const KEEP_ALIVE: Duration = Duration::from_secs(75);

/// The maximum number of bytes read from a connection while a response is in progress, such as
/// pipelined requests. Further input stays in the kernel until the response is sent.
pub(super) const AHEAD_BYTES_MAX: usize = 16 << 10;

/// The maximum number of bytes of an unread request body that are read and discarded after the
/// response, so that the client sees the response instead of a connection reset. This is more than
/// kernels keep in flight.
pub(crate) const LEFTOVER_BYTES_MAX: usize = 8 << 20;

/// How long the server keeps reading and discarding an unread request body after the response.
pub(crate) const LEFTOVER_TIMEOUT: Duration = Duration::from_secs(1);

/// The maximum size of a piece, which is the part of a response that is passed to the connection at
/// a time. The connection keeps a copy until the client receives it, so this limit bounds the
/// connection's memory regardless of the response's length.
pub(super) const PIECE_BYTES_MAX: usize = 32 << 10;

/// The maximum number of unsent response bytes that the TLS layer buffers, in addition to the HTTP
/// layer's buffer: one TLS record with its framing.
pub(super) const TLS_WRITE_BYTES_MAX: usize = 17 << 10;

/// The maximum number of pipelined HTTP/1.1 requests whose headers are parsed before the first is
/// answered. Later bytes stay unparsed, because a parsed request takes thirty times the memory of
/// the shortest raw request.
pub(super) const HEADS_AT_ONCE_MAX: usize = 16;

/// The maximum number of concurrent requests on one HTTP/2 connection: the minimum that the
/// standard recommends. Each request after the first takes a connection slot. The limit is
/// announced to clients, which queue further requests.
pub(super) const HTTP2_STREAMS_MAX: u32 = 100;

/// The maximum size of an HTTP/2 request's headers, counting 32 extra bytes for each header. The
/// longest keys and tokens fit. If exceeded, the request fails with 431.
pub(super) const HTTP2_HEAD_BYTES_MAX: u32 = 16 << 10;

/// The HTTP/2 flow-control window: how many body bytes a client may send on a connection before the
/// application reads them.
pub(super) const HTTP2_WINDOW_BYTES: u32 = 256 << 10;

/// A connection is closed after this time if the client reads none of its response, or if its
/// machine does not answer keep-alive probes.
pub const CLIENT_SILENCE: Duration = Duration::from_secs(60);

/// How often the deadlines of connections are checked.
pub(super) const SWEEP_INTERVAL: Duration = Duration::from_secs(1);

/// The default connection limit of the K2V API, if there are enough file descriptors. Each
/// connection may use about 100 KiB of buffers that no memory budget counts, and about 50 KiB more
/// with TLS. [`super::registry`] describes what happens at the limit.
pub(crate) const CONNECTIONS_MAX_DEFAULT: usize = 16_384;

/// A listener sets aside 1/N of its connection slots for unauthenticated clients, including new
/// connections, where N is this value. They can use more slots while the listener is not full.
pub(super) const UNAUTHENTICATED_DIVISOR: usize = 8;

/// Polls may never use the last 1/N of a listener's connection slots, where N is this value. Half
/// of these slots are for unauthenticated clients, and half for calls other than polls.
pub(super) const NO_POLLS_DIVISOR: usize = 4;

/// One access key may use up to this many times the number of connection slots that remain free.
/// With the default connection limit, the users of a single key can have ten thousand polls. If
/// exceeded, the request fails with 503 and is not applied.
pub(super) const SHARE_PER_FREE_SLOT: u64 = 5;

/// While at most 1/N of a listener's connection slots are in use, where N is this value, only polls
/// are charged to their tenants. Other requests then avoid the lock that all workers share.
pub(super) const UNCOUNTED_DIVISOR: usize = 16;

/// The minimum rate at which a client must read responses on a connection, in bytes per second.
/// This is the speed of a poor mobile link.
pub(crate) const ANSWER_BYTES_PER_S_MIN: u64 = 8 << 10;

/// How many seconds a client may fall behind the minimum read rate, [`ANSWER_BYTES_PER_S_MIN`],
/// before the connection's responses are aborted.
pub(crate) const ANSWER_GRACE_S: u64 = 30;

/// The maximum credit, in bytes, that a client can earn by reading responses faster than
/// [`ANSWER_BYTES_PER_S_MIN`]. The credit must be large because a socket's buffer holds up to 4
/// MiB, and the kernel reports progress only when a third of the buffer is free.
pub(super) const ANSWER_CREDIT_BYTES_MAX: u64 = 2 << 20;

/// How many periodic checks (one per [`SWEEP_INTERVAL`]) may find a request waiting for its client
/// after its credential has become invalid. At this count the connection is closed, or the HTTP/2
/// stream is reset. A responsive client has received its 403 or the rest of its response by then.
pub(super) const REVOKED_SWEEPS_MAX: u8 = 10;

/// The transfer rate, in bytes per second, below which a request body or response accumulates lag
/// and eventually counts as stalled. Request bodies must sustain this rate in the long run.
pub(super) const PROGRESS_BYTES_PER_S_MIN: u32 = 64 << 10;

/// How far a client may lag behind the minimum transfer rate before its authenticated request
/// counts as stalled, and may be aborted to make room. This is longer than a round trip plus a lost
/// packet. The client sees its connection closed or its stream reset.
pub(super) const STALLED_AFTER: Duration = Duration::from_secs(1);

/// A listener may have 1/N more sockets than connection slots, where N is this value. The extra
/// sockets are new connections that wait for a slot, and evicted connections that are not closed
/// yet. At the limit, clients wait in the kernel's backlog, where they use no file descriptor.
pub(super) const SPARE_SOCKETS_DIVISOR: usize = 16;

/// A full listener evicts 1/N of the eligible connections in one pass, where N is this value.
/// Evicting in batches spreads the cost of choosing, which scans all connections.
pub(super) const SHED_DIVISOR: usize = 64;

/// A TLS listener has one handshake thread per this many HTTP workers, so that its handshake
/// capacity grows with the machine.
pub(super) const WORKERS_PER_HANDSHAKE_THREAD: usize = 2;

/// A TLS handshake thread works at most 1/N of the time, where N is this value. This leaves most of
/// a core to requests. At the limit, handshakes wait for up to [`HEAD_TIMEOUT`].
pub(super) const HANDSHAKE_TIME_DIVISOR: u32 = 4;

/// The burst allowance of a TLS handshake thread: how far it may run ahead of its time budget. This
/// lets a client open its connection pool without delay.
pub(super) const HANDSHAKE_BURST: Duration = Duration::from_millis(100);

/// The number of queues for waiting TLS handshakes, selected by a hash of the client's address. The
/// chance that a client shares its queue with a flooding address is one in this number.
pub(super) const HANDSHAKE_QUEUES: usize = 1024;

/// The connection limit of each listener of the admin API. It is low because admin requests are
/// rare.
pub(super) const ADMIN_CONNECTIONS_MAX: usize = 256;

/// The file descriptors reserved for stores, listeners, pipes and closing connections, not counting
/// [`DESCRIPTORS_PER_THREAD`]. If the limit of open files is lower, the process exits with a
/// message before its runtime can panic.
pub(super) const DESCRIPTORS_RESERVED: usize = 64;

/// Descriptors reserved for links to other nodes (two for each node) and for peer connections that
/// are not authenticated yet. At most an eighth of all descriptors is reserved.
pub(super) const DESCRIPTORS_FOR_PEERS: usize = 256;

/// Descriptors that each additional worker or committer needs: its event queue, its wakers and its
/// store's files.
pub(super) const DESCRIPTORS_PER_THREAD: usize = 8;
