//! The limits of the transport between nodes.

use super::{BATCH_BYTES_MAX, MERGES_PER_MESSAGE_MAX, PEER_ADDR_BYTES_MAX};

/// The maximum body size of a message between nodes, in bytes. This fits the item states of the
/// largest batch, with their framing and shard clock. A larger message is not sent, and a peer that
/// sends one is disconnected.
pub const MESSAGE_BYTES_MAX: usize = BATCH_BYTES_MAX + (8 << 20);

/// The maximum size of one piece of a message between nodes, in bytes. A larger message is split
/// into pieces, and short messages are interleaved with the pieces. A short message therefore waits
/// for at most one piece: 0.5 ms at 1 Gbit/s.
pub const PIECE_BYTES_MAX: usize = 64 << 10;

/// The maximum size of a frame between nodes, in bytes: a message piece or the largest hello, plus
/// the frame's header. A peer that announces a larger frame is disconnected before anything is
/// allocated.
pub const FRAME_BYTES_MAX: usize = PIECE_BYTES_MAX + MESSAGE_HEAD_BYTES_MAX;

/// The maximum size of the header of a message between nodes, in bytes.
pub const MESSAGE_HEAD_BYTES_MAX: usize = (1 << 10) + 8 * CORRELATION_IDS_MAX;

/// The maximum number of client request ids attached to one message between nodes: one for each
/// merge in a full replication message. Further ids are omitted, and do not appear in the
/// receiver's log.
pub const CORRELATION_IDS_MAX: usize = MERGES_PER_MESSAGE_MAX;

/// A node logs a peer's request as slow if serving it on behalf of a client takes longer than this
/// many milliseconds. Admin API calls are exempt, because they may wait intentionally.
pub const PEER_REQUEST_SLOW_MS: u64 = 1000;

/// The maximum body size of a request or response that may overtake larger messages in a link's
/// queue, in bytes.
///
/// A request that contains only keys is never larger, so the one-way message that cancels such a
/// request cannot overtake it.
pub const SMALL_MESSAGE_BYTES_MAX: usize = 8 << 10;

/// The number of unsent bytes at which a link's socket stops accepting data (`TCP_NOTSENT_LOWAT`).
/// The limit is low because an urgent message cannot overtake data that is already in the socket.
/// Bytes in flight do not count, so this does not limit the throughput of a distant link.
pub const SOCKET_UNSENT_BYTES_MAX: u32 = 32 << 10;

/// The number of bytes that one link reads before it yields to the other links on its thread.
pub const LINK_READ_YIELD_BYTES: usize = 256 << 10;

/// The maximum timeout of a request between nodes, in milliseconds. A longer timeout is clamped.
pub const REQUEST_DEADLINE_MS_MAX: u64 = 86_400_000;

/// The maximum number of messages queued for one link, counted separately for small, medium and
/// large messages. If exceeded, the message is not sent.
pub const LINK_QUEUE_MESSAGES_MAX: usize = 16_384;

/// The maximum bytes queued for one link, counted separately for small, medium and large messages.
/// This bounds the memory used for a slow peer. If exceeded, the message is not sent. A larger
/// message is accepted if nothing else is queued.
pub const LINK_QUEUE_BYTES_MAX: usize = 32 << 20;

/// The maximum number of requests on one link that are waiting for a response. If exceeded, the
/// request is not sent.
pub const LINK_REQUESTS_IN_FLIGHT_MAX: usize = 16_384;

/// The maximum number of requests from one link that are served concurrently, which equals the
/// number that the peer may have in flight. Further requests are rejected as busy.
///
/// A batch makes one request per shard, so a few dozen clients with large batches make thousands of
/// requests.
pub const LINK_SERVED_MAX: usize = LINK_REQUESTS_IN_FLIGHT_MAX;

/// The maximum bytes of the requests from one link that are served concurrently, counted separately
/// for small and large requests. Further requests are rejected as busy. A larger request is
/// accepted if no other request is being served.
pub const LINK_SERVED_BYTES_MAX: usize = 64 << 20;

/// The maximum bytes of unsent responses on one link: one and a half times the largest response. If
/// exceeded, the peer's requests are rejected as busy.
pub const LINK_ANSWER_BYTES_MAX: usize = MESSAGE_BYTES_MAX / 2 * 3;

/// The default for `rpc_timeout_msec`, in milliseconds: how far a request may exceed its deadline
/// while its link is still transferring data, and the most that link backlogs can extend a wait for
/// peers. On timeout, the request is reported as not sent, or as having an unknown outcome.
///
/// This is not an estimate, only a bound for a link that is alive but never delivers the request.
/// Two full queues take about this long on an uplink of 2 Mbit/s.
pub const TRANSFER_MS_DEFAULT: u64 = 300_000;

/// The allowed range for `rpc_timeout_msec` and `rpc_ping_timeout_msec`. A shorter timeout would
/// not allow one TCP retransmission. With a longer timeout, anti-entropy would give up before the
/// transport does.
pub const LINK_TIMEOUT_MS: std::ops::RangeInclusive<u64> = 1000..=600_000;

/// A link has a backlog if its socket has not kept up with its send queue for this many
/// milliseconds. A backlog extends the timeouts for that peer. A fast link drains a full queue in
/// less time, so short bursts extend no timeout.
pub const LINK_BACKLOG_MS: u64 = 1000;

/// Milliseconds between two pings of a link.
pub const PING_INTERVAL_MS: u64 = 1000;

/// The interval between pings of a link while a request is waiting for its response, in
/// milliseconds.
pub const PING_INTERVAL_BUSY_MS: u64 = 500;

/// The interval between pings of an idle bulk link, in milliseconds. The request link already
/// monitors the peer, so these pings only keep the connection open at routers and firewalls.
pub const PING_INTERVAL_IDLE_MS: u64 = 30_000;

/// Of two linked nodes, the node with the smaller id pings this many milliseconds early, so that
/// the other node can send its own ping in the same packet as its pong. Latency delays all pings
/// equally, and jitter above this value only costs extra packets.
pub const PING_LEAD_MS: u64 = 50;

/// The default for `rpc_ping_timeout_msec`: a link counts as lost if nothing arrives after a ping
/// for this many milliseconds plus [`LINK_ROUND_TRIPS`] round trips.
///
/// This fixed part allows for stalls of a busy peer, which the round-trip time does not predict.
/// Including the wait for the next ping, a request to a nearby peer fails within five seconds after
/// the peer hangs.
pub const PING_TIMEOUT_MS: u64 = 4000;

/// How long a link with the default ping timeout may be silent even if this node has sent no ping,
/// in milliseconds, plus [`LINK_ROUND_TRIPS`] round trips.
///
/// If this node itself has hung, the limit closes its links before it reads requests that their
/// senders have already abandoned.
pub const LINK_SILENCE_MS_MAX: u64 = PING_TIMEOUT_MS + PING_INTERVAL_MS;

/// A peer is suspected to have failed if nothing arrives after a ping for this many milliseconds
/// plus [`LINK_ROUND_TRIPS`] round trips. Other replicas are then preferred, and requests that are
/// past their deadlines fail. The link stays up.
pub const LINK_SUSPECT_MS: u64 = 1500;

/// The number of round trips, as last measured on the link, that is added to each liveness timeout.
/// A full modem queue both delays and drops packets, and TCP needs about three round trips to
/// retransmit a packet twice.
pub const LINK_ROUND_TRIPS: u32 = 4;

/// The cap on the round-trip time that is used to extend a link's liveness timeouts, in
/// milliseconds, so that one late pong cannot hide a dead peer for long.
pub const LINK_ROUND_TRIP_MS_MAX: u64 = 5000;

/// Milliseconds between two checks of a link's deadlines. A timeout may be reported this much late.
pub const LINK_TICK_MS: u64 = 100;

/// The maximum number of incoming peer connections that are not authenticated yet. If exceeded, one
/// of these connections is evicted: see `actors/transport/tcp/run.rs`.
pub const HANDSHAKES_MAX: usize = 128;

/// The maximum number of TLS handshakes that a node answers per second. Each handshake costs the
/// node a key exchange and a signature, while replaying a `ClientHello` costs an attacker nothing.
///
/// Further connections wait. Serving [`HANDSHAKES_MAX`] waiting connections takes only a small part
/// of [`HANDSHAKE_MS_MAX`].
pub const HANDSHAKES_PER_SECOND_MAX: u32 = 200;

/// The timeout for authenticating a connection between nodes, in milliseconds. On timeout, the
/// connection is dialed again.
///
/// This is a constant because no round trip has been measured yet, and an unauthenticated peer must
/// not be able to influence it. It allows 1.6 s for each of the handshake's three round trips.
pub const HANDSHAKE_MS_MAX: u64 = 5000;

/// How long a connected peer process has to answer a ping when another process connects with the
/// same node key, in milliseconds.
///
/// This is a constant, so that a machine that restarts after a power failure is admitted within
/// [`HANDSHAKE_MS_MAX`]. A process that answers too late only loses its link: it reconnects, and is
/// kept if it is the older process.
pub const DUPLICATE_ANSWER_MS_MAX: u64 = 1500;

/// How long a duplicate node id (two processes with the same node key) stays reported, in
/// milliseconds. If a service manager keeps restarting the duplicate, each restart renews the
/// report.
pub const DUPLICATE_REPORTED_MS: u64 = 600_000;

/// The number of each peer's most recent processes for which a node keeps ping counts. The counts
/// are sent in every hello, to detect that the peer was reverted to a VM snapshot. A snapshot of an
/// older process is not detected.
pub const PEER_PROCESSES_REMEMBERED_MAX: usize = 32;

/// The maximum number of duplicate node ids that are reported at the same time. Further duplicates
/// are only logged.
pub const DUPLICATES_REPORTED_MAX: usize = 16;

/// The maximum length of the description of a peer process's location, in bytes. The description
/// contains its advertised address and the address that it connects from.
pub const LOCATION_BYTES_MAX: usize = PEER_ADDR_BYTES_MAX + 64;

/// How long `node connect` waits, in milliseconds. This allows one connection attempt after an
/// attempt that was already in progress.
pub const CONNECT_MS_MAX: u64 = HANDSHAKE_MS_MAX + 1000;

/// The backoff between attempts to connect to a peer, in milliseconds. It starts at the lower bound
/// and doubles after each failure, up to the upper bound. Up to half is added as jitter. The
/// backoff plus the attempt stays below the 10 s within which reconnected nodes must serve again.
pub const DIAL_BACKOFF_MS: std::ops::RangeInclusive<u64> = 200..=2_000;

/// When a host name has several addresses, how long one address is tried before the next address is
/// tried in parallel, in milliseconds. The value is from RFC 8305. A longer round trip only costs
/// an extra connection.
pub const DIAL_HEAD_START_MS: u64 = 250;

/// While any peer is disconnected, each configured address without a node id is dialed at this
/// interval in milliseconds, even if a different node was found at that address before. The
/// interval plus the dial stays below the 30 s within which a link must be restored.
pub const DIAL_RECHECK_MS: u64 = 20_000;

/// When two nodes have dialed each other simultaneously, how long the redundant link keeps serving
/// new requests, in milliseconds, because the peer may not have the other link yet. Later requests
/// are explicitly rejected, so even a distant peer is not left with an unknown outcome.
pub const RETIRED_LINK_MS: u64 = 2000;

/// The extra delay before the node with the larger id redials, in milliseconds, so that two nodes
/// rarely dial each other at the same time. A longer handshake only costs an extra connection.
pub const DIAL_STAGGER_MS: u64 = 500;

/// The maximum number of peer addresses that a node keeps, which is more than any cluster has
/// nodes. Further addresses are ignored, unless they are configured.
pub const PEER_ADDRS_MAX: usize = 8192;
