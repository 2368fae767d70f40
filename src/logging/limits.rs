//! The bounds of the log. Lines beyond them are counted, and the count is logged when the window ends.

use std::time::Duration;

/// The period to which the limits below apply.
pub(super) const WINDOW: Duration = Duration::from_secs(60);

/// Lines of one log statement: enough for one about each node of a large cluster.
pub(super) const SITE_LINES_MAX: usize = 100;

/// Equal lines among them: enough to show that something recurs, and few enough to hide no other cause.
pub(super) const EQUAL_LINES_MAX: usize = 5;

/// Lines among them on behalf of one prefix of temporary credentials, so that one user cannot hide the others.
pub(super) const USER_LINES_MAX: usize = 10;

/// Lines of one log statement up to which the first line of each prefix is still written, so that a few users cannot either.
pub(super) const FIRST_LINES_MAX: usize = 1000;

/// How long a thread waits until its line is written. After that no thread waits until the log has caught up.
pub(super) const WRITE_PATIENCE: Duration = Duration::from_secs(1);

/// Lines that wait for a log that takes none: more than the limits above let a node write in most minutes.
pub(super) const QUEUED_LINES_MAX: usize = 4096;
