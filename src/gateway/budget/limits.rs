//! Limits on the memory held for clients, each with its reason and what a client sees at the limit.

use std::time::Duration;

/// Bytes of requests, and of data derived from them, that may be held at once. One access key can
/// use half of it, which fits two InsertBatch calls of the largest size. At the limit: 503, not
/// applied.
pub(crate) const REQUESTS_BYTES_MAX: usize = 512 << 20;

/// The part of [`REQUESTS_BYTES_MAX`] for unauthenticated clients: bodies that must arrive before
/// their signature can be verified. Sending those needs a key id but no secret. At the limit: 503,
/// not applied.
pub(crate) const ANONYMOUS_BYTES_MAX: usize = 128 << 20;

/// Bytes of responses that clients have not received yet. At the limit, a response waits for free
/// space.
pub(crate) const ANSWERS_BYTES_MAX: usize = 256 << 20;

/// Bytes that one request may hold without being counted. The connection limit bounds their total.
pub const UNCOUNTED_BYTES_MAX: usize = 16 << 10;

/// How long a response waits for free space. After that: 503.
pub(crate) const SHARE_TIMEOUT: Duration = Duration::from_secs(30);

/// How long a response waits before it displaces requests that make progress. Honest ones usually
/// end by then.
pub(super) const TIME_LIMIT: Duration = Duration::from_secs(2);

/// How often an account that waits for room looks for requests to displace, if nothing is released
/// meanwhile.
pub(super) const DISPLACE_INTERVAL: Duration = Duration::from_millis(250);

/// Shares that are examined to make room for one request, which bounds the cost of a refusal.
pub(super) const CANDIDATES_MAX: usize = 256;

/// Those of one account among them, so that its writes in progress do not hide other holders.
pub(super) const CANDIDATES_PER_TENANT_MAX: usize = 64;

/// Responses that may be under construction at once, counted only by estimate: twice the cores of a
/// small machine. Other responses queue, which leaves time for requests with small responses.
pub(crate) const ESTIMATES_MAX: usize = 4;

/// The estimate for one page of a long response while it is built.
pub(crate) const PAGE_BYTES_ESTIMATE: usize = 512 << 10;

/// Copies of a large item that exist while it is read from other nodes: the message, the item and
/// the response.
pub(crate) const COPIES_OF_AN_ITEM: usize = 3;
