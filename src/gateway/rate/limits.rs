//! The bounds of rate limits.

use std::num::NonZeroU64;
use std::time::Duration;

/// An idle caller may use at once what its rate allows in this time. Beyond it: 429.
pub(super) const BURST: Duration = Duration::from_secs(1);

/// The most leaky buckets of users on a node, and the most users with a debt in one bucket of a key. Each takes about 200
/// bytes. Beyond it, the smallest debts are forgiven.
pub(super) const DEBTORS_MAX: usize = if cfg!(test) { 64 } else { 1 << 16 };

/// Revocations a second that one key may ask of one node. Each is a decree, which all nodes store. Beyond it: 429.
pub(super) const REVOCATIONS_PER_S: Option<NonZeroU64> = NonZeroU64::new(10);

/// Users of a key who may owe similar amounts of bytes, if those add up to more than a second's worth. Beyond it, a request
/// of that size gets 429, and a response is slowed down.
pub(super) const SIMILAR_DEBTORS_MAX: usize = 3;

/// Amounts are similar if they differ by at most this factor.
pub(super) const SIMILAR_FACTOR: u128 = 4;

/// Small requests and responses may use a rate of bytes divided by this, whatever their account owes.
pub(super) const RESERVE_DIVISOR: u64 = 4;

/// The largest body that is small. It must also fit into a second of the reserve.
pub(super) const SMALL_BYTES_MAX: u64 = 4 << 10;

/// The least that a body takes from the reserve, so that a debtor cannot start reads without end.
pub(super) const SMALL_BYTES_MIN: u64 = 100;
