//! The limits of the transport between nodes.

use super::{BATCH_BYTES_MAX, MERGES_PER_MESSAGE_MAX, PEER_ADDR_BYTES_MAX};

/// Longest body of a message between nodes, in bytes: the states of the largest batch with their
/// frames and clock. A longer one is not sent, and a peer that sends one is disconnected.
pub const MESSAGE_BYTES_MAX: usize = BATCH_BYTES_MAX + (8 << 20);

/// Bytes of one piece of a message between nodes. A longer message is split into pieces, and short
/// messages are sent between them. A short message thus waits for one piece: 0.5 ms at 1 Gbit/s.
pub const PIECE_BYTES_MAX: usize = 64 << 10;

/// Longest frame between nodes, in bytes: a piece or the largest hello, and the frame's head. A
/// peer that announces a longer one is disconnected before anything is allocated.
pub const FRAME_BYTES_MAX: usize = PIECE_BYTES_MAX + MESSAGE_HEAD_BYTES_MAX;

/// Bytes of the head of a message between nodes, in addition to its body.
pub const MESSAGE_HEAD_BYTES_MAX: usize = (1 << 10) + 8 * CORRELATION_IDS_MAX;

/// Clients' requests that one message between nodes names: one for each merge of a full message.
/// The receiver's log lacks the ids of further ones.
pub const CORRELATION_IDS_MAX: usize = MERGES_PER_MESSAGE_MAX;

/// A node that works longer than this for another node's client logs it, in milliseconds. No such
/// work waits on purpose.
pub const PEER_REQUEST_SLOW_MS: u64 = 1000;

/// Longest body of a request or an answer that passes longer ones in a link's queue, in bytes. A
/// request that names only keys is never longer, so the one-way message that withdraws it cannot
/// pass it.
pub const SMALL_MESSAGE_BYTES_MAX: usize = 8 << 10;

/// Unsent bytes from which a link's socket takes no more (`TCP_NOTSENT_LOWAT`), because nothing can
/// pass what is in the socket. Bytes in flight do not count, so this does not limit the rate of a
/// distant link.
pub const SOCKET_UNSENT_BYTES_MAX: u32 = 32 << 10;

/// Bytes that one link reads before it yields to the other links of its thread.
pub const LINK_READ_YIELD_BYTES: usize = 256 << 10;

/// Longest deadline of a request between nodes, in milliseconds. A longer one is clamped.
pub const REQUEST_DEADLINE_MS_MAX: u64 = 86_400_000;

/// Messages queued for one link, counted separately for small, medium and long ones. Beyond it: not
/// sent.
pub const LINK_QUEUE_MESSAGES_MAX: usize = 16_384;

/// Bytes queued for one link, counted separately for small, medium and long messages: the memory
/// that a slow peer can cost. Beyond it: not sent. A larger message is accepted when nothing else
/// waits.
pub const LINK_QUEUE_BYTES_MAX: usize = 32 << 20;

/// Requests over one link that wait for their answers. Beyond it: not sent.
pub const LINK_REQUESTS_IN_FLIGHT_MAX: usize = 16_384;

/// Requests from one link that are served at once: as many as the peer may have in flight. A batch
/// makes one request per shard, so a few dozen clients with large batches make thousands. Beyond
/// it: refused as busy.
pub const LINK_SERVED_MAX: usize = LINK_REQUESTS_IN_FLIGHT_MAX;

/// Bytes of the requests from one link that are served at once, counted separately for short and
/// long ones. Beyond it: refused as busy. A larger request is accepted when no other is being
/// served.
pub const LINK_SERVED_BYTES_MAX: usize = 64 << 20;

/// Bytes of unsent answers on one link: one and a half times the longest answer. Beyond it the
/// peer's requests are refused as busy.
pub const LINK_ANSWER_BYTES_MAX: usize = MESSAGE_BYTES_MAX / 2 * 3;

/// Default for `rpc_timeout_msec`: how much longer than its deadline a request may take while its
/// link works, and the most that backlogs add to a wait for peers, in milliseconds. It is no
/// estimate, only a bound for a link that moves and gets nowhere. Two full queues take about this
/// long on an uplink of 2 Mbit/s. Beyond it: not sent, or outcome unknown.
pub const TRANSFER_MS_DEFAULT: u64 = 300_000;

/// The values that `rpc_timeout_msec` and `rpc_ping_timeout_msec` may have. A shorter time is below
/// one retransmission of TCP. With a longer one, anti-entropy would give up before the transport.
pub const LINK_TIMEOUT_MS: std::ops::RangeInclusive<u64> = 1000..=600_000;

/// A link whose socket has not kept up with its queue for this many milliseconds has a backlog. A
/// fast link empties a full queue sooner, so that its bursts prolong no wait.
pub const LINK_BACKLOG_MS: u64 = 1000;

/// Milliseconds between two pings of a link.
pub const PING_INTERVAL_MS: u64 = 1000;

/// The same while a request waits for its answer.
pub const PING_INTERVAL_BUSY_MS: u64 = 500;

/// The same on a bulk link that carries nothing. The request link watches the peer, so this only
/// keeps the connection open at routers and firewalls.
pub const PING_INTERVAL_RESTING_MS: u64 = 30_000;

/// The node with the smaller id pings this many milliseconds early, so that the other's ping shares
/// a packet with its pong. Distance delays every ping alike. More jitter than this only costs
/// packets.
pub const PING_LEAD_MS: u64 = 50;

/// Default for `rpc_ping_timeout_msec`: how long nothing may arrive after a ping before the link
/// counts as lost, in milliseconds, plus [`LINK_ROUND_TRIPS`]. This part is for the pauses of a
/// busy peer, which no round trip predicts. With the wait for the next ping, a request to a near
/// peer fails within five seconds of a hang.
pub const PING_TIMEOUT_MS: u64 = 4000;

/// How long a link with that timeout may be silent even if this node has sent no ping, in
/// milliseconds, plus [`LINK_ROUND_TRIPS`]. It ends the links of a node that has hung itself,
/// before that node reads requests that their senders have given up.
pub const LINK_SILENCE_MS_MAX: u64 = PING_TIMEOUT_MS + PING_INTERVAL_MS;

/// How long nothing may arrive after a ping before the peer is suspected, in milliseconds, plus
/// [`LINK_ROUND_TRIPS`]. Other replicas are then preferred, and requests that are past their
/// deadlines fail. The link stays up.
pub const LINK_SUSPECT_MS: u64 = 1500;

/// Each wait for a sign of life is longer by this many times the link's latest round trip. A full
/// modem queue both delays and drops packets, and TCP takes about three round trips to repeat one
/// twice.
pub const LINK_ROUND_TRIPS: u32 = 4;

/// The longest round trip that counts for that, in milliseconds, so that one late pong cannot hide
/// a dead peer for long.
pub const LINK_ROUND_TRIP_MS_MAX: u64 = 5000;

/// Milliseconds between two checks of a link's deadlines. A timeout may be reported this much late.
pub const LINK_TICK_MS: u64 = 100;

/// Incoming connections that are not authenticated yet. One more evicts one of them: see
/// `actors/transport/tcp/run.rs`.
pub const HANDSHAKES_MAX: usize = 128;

/// TLS handshakes that a node answers per second. Each costs the node a key exchange and a
/// signature, while replaying a ClientHello costs an attacker nothing. Further connections wait:
/// [`HANDSHAKES_MAX`] of them take a small part of [`HANDSHAKE_MS_MAX`].
pub const HANDSHAKES_PER_SECOND_MAX: u32 = 200;

/// How long a connection may take to authenticate, in milliseconds. A constant, because nothing is
/// measured yet, and a stranger must not choose it. The three round trips of a handshake may take
/// 1.6 s each. Beyond it: dialed again.
pub const HANDSHAKE_MS_MAX: u64 = 5000;

/// How long a peer's process has to answer a ping when another process with the same key connects,
/// in milliseconds. A constant, so that a machine returning from a power cut is admitted within
/// [`HANDSHAKE_MS_MAX`]. A process that answers later only loses its link: it dials again, and
/// stays if it is the older one.
pub const COMPETITOR_ANSWER_MS_MAX: u64 = 1500;

/// How long a duplicate node stays reported, in milliseconds. A service manager that restarts the
/// copy renews the report.
pub const DUPLICATE_REPORTED_MS: u64 = 600_000;

/// The latest processes of each peer whose ping counts a node keeps. They are in every hello. A
/// snapshot of an older process is not recognised as reverted.
pub const PEER_PROCESSES_REMEMBERED_MAX: usize = 32;

/// Duplicate nodes that are reported at once. Further ones are only logged.
pub const DUPLICATES_REPORTED_MAX: usize = 16;

/// Longest description of a process's location: its advertised address and the address that it
/// connects from.
pub const LOCATION_BYTES_MAX: usize = PEER_ADDR_BYTES_MAX + 64;

/// How long `node connect` waits, in milliseconds: one attempt, after one that was already in
/// progress.
pub const CONNECT_MS_MAX: u64 = HANDSHAKE_MS_MAX + 1000;

/// Pause between two attempts to connect to a peer, in milliseconds. It starts at the lower bound
/// and doubles after each failure up to the upper bound. Up to half is added as jitter. Together
/// with the attempt itself it stays below the 10 s within which reconnected nodes must serve.
pub const DIAL_BACKOFF_MS: std::ops::RangeInclusive<u64> = 200..=2_000;

/// Milliseconds for which one address of a name is tried before the next one is tried as well: the
/// value of RFC 8305. If the round trip is longer, that only costs a connection.
pub const DIAL_HEAD_START_MS: u64 = 250;

/// While a peer has no link, each configured address without a node id is dialed this often, in
/// milliseconds, even if another node was found there. With the dial itself it stays below the 30 s
/// within which a link is back.
pub const DIAL_RECHECK_MS: u64 = 20_000;

/// Milliseconds for which the redundant one of two simultaneously dialed links serves new requests,
/// because the peer may not have the other one yet. Later ones are refused, so a distant peer loses
/// no outcome.
pub const RETIRED_LINK_MS: u64 = 2000;

/// Milliseconds that the node with the larger id waits before it redials, so that a pair seldom
/// opens two connections at once. If the handshake takes longer, that only costs a connection.
pub const DIAL_STAGGER_MS: u64 = 500;

/// Peer addresses that a node keeps: more than a cluster has nodes. Further ones are ignored,
/// unless they are configured.
pub const PEER_ADDRS_MAX: usize = 8192;
