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
