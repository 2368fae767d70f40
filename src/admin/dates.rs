//! Conversions between timestamps and the API's dates.

use super::error::AdminError;
use jiff::Timestamp;
use troupe_base::process::cluster_time;

/// Formats milliseconds since 1970 as RFC 3339. Times beyond the format's range are clamped to its
/// maximum.
pub(super) fn rfc3339(ms: u64) -> String {
    let ms = i64::try_from(ms).unwrap_or(i64::MAX);
    Timestamp::from_millisecond(ms)
        .unwrap_or(Timestamp::MAX)
        .to_string()
}

/// Parses the request fields `expiration` and `neverExpires`.
///
/// Returns `None` to leave the expiration unchanged, `Some(None)` to remove it, and otherwise the
/// new expiration in milliseconds since 1970.
pub(super) fn expiration(
    date: Option<&str>,
    never: bool,
) -> Result<Option<Option<u64>>, AdminError> {
    let field = "expiration";
    match (date, never) {
        (None, false) => Ok(None),
        (None, true) => Ok(Some(None)),
        (Some(_), true) => Err(AdminError::OneOf("`expiration` and `neverExpires`")),
        (Some(date), false) => {
            // Fail if this node does not know the time, because a command on this machine would
            // have computed the date for `--expires-in` from the same wrong clock.
            cluster_time().latest?;
            let expected = "a date after 1970 by RFC 3339, such as 2030-01-31T12:00:00Z";
            let ms = date
                .parse::<Timestamp>()
                .ok()
                .and_then(|t| u64::try_from(t.as_millisecond()).ok());
            ms.map(|ms| Some(Some(ms)))
                .ok_or(AdminError::Field { field, expected })
        }
    }
}
