//! The bounds of the log. Lines beyond them are counted, and the count is logged when the window ends.

use std::time::Duration;

/// The period to which the limits below apply.
pub(super) const WINDOW: Duration = Duration::from_secs(60);

/// Lines of one log statement: enough for one about each node of a large cluster.
pub(super) const SITE_LINES_MAX: usize = 100;

/// Equal lines among them: enough to show that something recurs, and few enough to hide no other cause.
pub(super) const EQUAL_LINES_MAX: usize = 5;
