//! Limits on connections, each with its reason and what a client sees at the limit.

use std::time::Duration;

/// The time to send a head. It counts from connecting for the first head, and from the first byte
/// for later ones. After that: 408, and the connection is closed.
pub(crate) const HEAD_TIMEOUT: Duration = Duration::from_secs(10);

/// Bytes of an HTTP/1.1 head: twice what the longest keys and tokens need. At the limit: 431, and
/// the connection is closed.
pub(crate) const HEAD_BYTES_MAX: usize = 32 << 10;

/// Bytes that are passed to the HTTP/1.1 parser at a time. A connection keeps a buffer of up to
/// twice that until it is closed.
pub(super) const PARSED_AT_ONCE_BYTES_MAX: usize = 31 << 10;

/// Idle connections are closed after this time.
pub(crate) const KEEP_ALIVE: Duration = Duration::from_secs(75);

/// Bytes read ahead while a response is in progress: pipelined requests, or bytes after a body. The
/// rest stays in the kernel until the response is sent.
pub(super) const AHEAD_BYTES_MAX: usize = 16 << 10;

/// Bytes of an unread body that are discarded after the response, so that the client sees the
/// response instead of a reset. This is more than kernels keep in flight.
pub(crate) const LEFTOVER_BYTES_MAX: usize = 8 << 20;

/// The time limit for discarding an unread body.
pub(crate) const LEFTOVER_TIMEOUT: Duration = Duration::from_secs(1);

/// Response bytes that are passed to the connection at a time. The connection keeps a copy until
/// the client receives it, so this limit bounds its memory regardless of the response's length.
pub(super) const PIECE_BYTES_MAX: usize = 32 << 10;

/// Unsent response bytes that TLS buffers in addition to the pieces: one record and its frame.
pub(super) const TLS_WRITE_BYTES_MAX: usize = 17 << 10;

/// Pipelined heads that are parsed before the first of them is answered. A parsed head takes thirty
/// times the memory of the shortest raw one. Later bytes stay unparsed.
pub(super) const HEADS_AT_ONCE_MAX: usize = 16;

/// Concurrent requests on one HTTP/2 connection: the minimum that the standard recommends. Each
/// request after the first takes a connection slot. The limit is announced to clients, which wait.
pub(super) const HTTP2_STREAMS_MAX: u32 = 100;

/// Bytes of an HTTP/2 head, counting 32 extra for each header. The longest keys and tokens fit. At
/// the limit: 431.
pub(super) const HTTP2_HEAD_BYTES_MAX: u32 = 16 << 10;

/// Body bytes that a client may send on an HTTP/2 connection before the application reads them.
pub(super) const HTTP2_WINDOW_BYTES: u32 = 256 << 10;

/// A connection is closed after this time if the client reads none of its response, or if its
/// machine does not answer keep-alive probes.
pub const CLIENT_SILENCE: Duration = Duration::from_secs(60);

/// How often the deadlines of connections are checked.
pub(super) const SWEEP_INTERVAL: Duration = Duration::from_secs(1);

/// The default connection limit of the K2V API, if there are enough file descriptors. Each
/// connection may hold about 100 KiB of buffers that no budget counts, and about 50 KiB more with
/// TLS. At the limit: see [`super::registry`].
pub(crate) const CONNECTIONS_MAX_DEFAULT: usize = 16_384;

/// The share of all unauthenticated clients, new connections included, is the number of slots
/// divided by this. They can use more while the listener is not full.
pub(super) const UNAUTHENTICATED_DIVISOR: usize = 8;

/// The number of slots divided by this is never given to polls: the unauthenticated share, and as
/// much again for other calls.
pub(super) const NO_POLLS_DIVISOR: usize = 4;

/// Slots that a key may hold for each free slot. With the default connection limit, the users of a
/// single key can have ten thousand polls. At the limit: 503, not applied.
pub(super) const SHARE_PER_FREE_SLOT: u64 = 5;

/// While no more slots are in use than their number divided by this, only polls are charged to
/// their accounts. Other requests then take no lock that workers share.
pub(super) const UNCOUNTED_DIVISOR: usize = 16;

/// The slowest pace at which a connection may take its answers, in bytes a second: that of a poor
/// mobile link.
pub(crate) const ANSWER_BYTES_PER_S_MIN: u64 = 8 << 10;

/// How far a connection may fall behind that pace, in seconds. Beyond it its answers break off.
pub(crate) const ANSWER_GRACE_S: u64 = 30;

/// How far a connection can be ahead of that pace, in bytes. A socket's buffer holds up to 4 MiB,
/// and the kernel reports progress only when a third of it is free.
pub(super) const ANSWER_CREDIT_BYTES_MAX: u64 = 2 << 20;

/// Sweeps that may find a request waiting for its client after its credential has ended. A prompt
/// client gets its 403 or the rest of its answer by then. Beyond it the connection is closed, or
/// the stream reset.
pub(super) const REVOKED_SWEEPS_MAX: u8 = 10;

/// A body or response that moves more slowly than this accumulates lag. Bodies must keep this rate
/// in the long run.
pub(super) const PROGRESS_BYTES_PER_S_MIN: u32 = 64 << 10;

/// The lag from which a full listener may shed a verified request: longer than a round trip and a
/// lost packet. The client sees its connection closed or its stream reset.
pub(super) const STALLED_AFTER: Duration = Duration::from_secs(1);

/// A listener holds its number of slots divided by this as further sockets: new ones that wait for
/// a slot, and shed ones that are not closed yet. At the limit, clients wait in the kernel's
/// backlog, where they cost no descriptor.
pub(super) const SPARE_SOCKETS_DIVISOR: usize = 16;

/// One shedding pass frees the number of candidates divided by this, because choosing them scans
/// all connections.
pub(super) const SHED_DIVISOR: usize = 64;

/// A TLS listener has one handshake thread for this many workers, so the budget grows with the
/// machine.
pub(super) const WORKERS_PER_HANDSHAKE_THREAD: usize = 2;

/// A handshake thread works for its time divided by this, which leaves most of a core to requests.
/// At the limit, handshakes wait for up to [`HEAD_TIMEOUT`].
pub(super) const HANDSHAKE_TIME_DIVISOR: u32 = 4;

/// How far ahead a thread may spend its budget, so that a client can open its connection pool
/// without a pause.
pub(super) const HANDSHAKE_BURST: Duration = Duration::from_millis(100);

/// The number of queues over which waiting handshakes are spread by address. An address shares its
/// queue with a flood with a probability of one in this number.
pub(super) const HANDSHAKE_QUEUES: usize = 1024;

/// Connections of each listener of the admin API: administration is rare.
pub(super) const ADMIN_CONNECTIONS_MAX: usize = 256;

/// Descriptors reserved for stores, listeners, pipes and closing connections, not counting
/// [`DESCRIPTORS_PER_THREAD`]. With a lower limit the process exits with a message, before its
/// runtime can panic.
pub(super) const DESCRIPTORS_RESERVED: usize = 64;

/// Descriptors reserved for links to other nodes (two for each node) and for peer connections that
/// are not authenticated yet. At most an eighth of all descriptors is reserved.
pub(super) const DESCRIPTORS_FOR_PEERS: usize = 256;

/// Descriptors that each additional worker or committer needs: its event queue, its wakers and its
/// store's files.
pub(super) const DESCRIPTORS_PER_THREAD: usize = 8;
