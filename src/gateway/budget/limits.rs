//! Limits on the memory used on behalf of clients, each with its reason and what a client sees at
//! the limit.

use std::time::Duration;

/// The memory budget for requests and data derived from them, in bytes. One access key can use half
/// of the budget, which fits two `InsertBatch` calls of the largest size. If exceeded, the request
/// fails with 503 and is not applied.
pub(crate) const REQUESTS_BYTES_MAX: usize = 512 << 20;

/// The part of [`REQUESTS_BYTES_MAX`] that unauthenticated clients may use, for bodies that must be
/// received before their signature can be verified. Sending such a body needs a key id but no
/// secret. If exceeded, the request fails with 503 and is not applied.
pub(crate) const ANONYMOUS_BYTES_MAX: usize = 128 << 20;

/// The memory budget for responses that clients have not received yet, in bytes. At the limit, a
/// response waits for free space.
pub(crate) const ANSWERS_BYTES_MAX: usize = 256 << 20;

/// The number of bytes that one request may use without being charged to a memory budget. The
/// connection limit bounds the total of these bytes.
pub const UNCOUNTED_BYTES_MAX: usize = 16 << 10;

/// How long a response waits for free space in the memory budget before the request fails with 503.
pub(crate) const SHARE_TIMEOUT: Duration = Duration::from_secs(30);

/// How long a response waits for memory before it may abort other tenants' requests that are making
/// progress. Well-behaved requests usually finish within this time.
pub(super) const TIME_LIMIT: Duration = Duration::from_secs(2);

/// How often a response that waits for memory looks again for requests to abort, if no memory is
/// released in the meantime.
pub(super) const DISPLACE_INTERVAL: Duration = Duration::from_millis(250);

/// The maximum number of other requests' shares that are considered for eviction to make room for
/// one request. This bounds the cost of rejecting a request.
pub(super) const CANDIDATES_MAX: usize = 256;

/// The maximum number of eviction candidates from one tenant. Otherwise one tenant's writes in
/// flight, which cannot be aborted, could fill the list of [`CANDIDATES_MAX`] candidates.
pub(super) const CANDIDATES_PER_TENANT_MAX: usize = 64;

/// The maximum number of responses that are built at once while only their estimated size is
/// reserved: twice the cores of a small machine. Further responses queue, which leaves CPU time for
/// requests with small responses.
pub(crate) const ESTIMATES_MAX: usize = 4;

/// The memory that is reserved for one page of a long response while the page is built, in bytes.
pub(crate) const PAGE_BYTES_ESTIMATE: usize = 512 << 10;

/// The number of copies of a large item that are in memory while it is read from other nodes: the
/// RPC message, the decoded item and the response.
pub(crate) const COPIES_OF_AN_ITEM: usize = 3;
