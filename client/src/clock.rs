//! This machine's clock, corrected by a server's.

use std::sync::atomic::{AtomicI64, Ordering};
use std::time::{Duration, SystemTime};

use crate::expiry::unix_seconds;

/// The last day that the date of a signature can name, in Unix seconds: 9999-12-31.
const TIME_MAX: u64 = 253_402_214_400;

#[derive(Debug, Default)]
pub(crate) struct Clock {
    /// How far the server's clock was ahead when it was adopted.
    offset_s: AtomicI64,
}

impl Clock {
    pub(crate) fn now(&self) -> SystemTime {
        let (now, offset_s) = (SystemTime::now(), self.offset_s.load(Ordering::Relaxed));
        let offset = Duration::from_secs(offset_s.unsigned_abs());
        if offset_s < 0 { now.checked_sub(offset) } else { now.checked_add(offset) }.unwrap_or(now)
    }

    /// Follows a server whose time is now `server_time`, in Unix seconds.
    pub(crate) fn adopt(&self, server_time: u64) {
        let offset_s = server_time.min(TIME_MAX).checked_signed_diff(unix_seconds(SystemTime::now()));
        self.offset_s.store(offset_s.unwrap_or(0), Ordering::Relaxed);
    }
}
