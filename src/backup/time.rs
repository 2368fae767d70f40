use jiff::Timestamp;
use serde::{Serialize, Serializer};
use std::fmt;
use std::time::Duration;
use troupe_base::clock::wall_now;

/// Milliseconds since 1970. It is shown in RFC 3339, exactly, so that a time that was printed selects its backup.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub struct BackupTime(pub u64);

impl BackupTime {
    /// By this machine's clock.
    pub fn now() -> BackupTime {
        BackupTime(wall_now().0)
    }

    /// Zero if `earlier` is later.
    pub fn since(self, earlier: BackupTime) -> Duration {
        Duration::from_millis(self.0.saturating_sub(earlier.0))
    }

    /// The time that is `duration` earlier, but not before 1970.
    #[must_use]
    pub fn minus(self, duration: Duration) -> BackupTime {
        BackupTime(self.0.saturating_sub(duration.as_millis().try_into().unwrap_or(u64::MAX)))
    }

    pub(crate) fn plus(self, duration: Duration) -> BackupTime {
        BackupTime(self.0.saturating_add(duration.as_millis().try_into().unwrap_or(u64::MAX)))
    }

    /// Its hour, such as `2030-01-31T12`.
    pub(crate) fn hour(self) -> String {
        self.timestamp().strftime("%Y-%m-%dT%H").to_string()
    }

    fn timestamp(self) -> Timestamp {
        i64::try_from(self.0)
            .ok()
            .and_then(|ms| Timestamp::from_millisecond(ms).ok())
            .unwrap_or(Timestamp::MAX)
    }
}

impl fmt::Display for BackupTime {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:.3}", self.timestamp())
    }
}

impl Serialize for BackupTime {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.collect_str(self)
    }
}
