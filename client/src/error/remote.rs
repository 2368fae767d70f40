//! Errors that the server reports, and their classification.

use std::fmt;
use std::time::{Duration, SystemTime};

use http::StatusCode;
use serde::Deserialize;

use super::Error;
use crate::seconds::Seconds;
use crate::token::{CausalityToken, ETag};
use crate::{limits, trace};

/// An error as the server reported it.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct RemoteError {
    /// The HTTP status.
    pub status: StatusCode,
    /// The server's error code, such as `NoSuchKey`; empty if the response had none.
    pub code: String,
    /// The server's message; empty if the response had none.
    pub message: String,
    /// The path of the request; empty if the response had none.
    pub path: String,
    /// The token of a missing item.
    pub token: Option<CausalityToken>,
    /// The ETag of a missing item.
    pub etag: Option<ETag>,
    /// The items whose conditions or additions failed.
    pub failed: Vec<FailedCondition>,
    /// Whether the server has stated that it stored nothing: by `x-troupe-applied: no`, or by a 408.
    pub is_unapplied: bool,
    /// The server's time in Unix seconds, if it refused the request because the clocks are too far apart.
    pub server_time: Option<u64>,
    /// The header `x-amz-request-id`, by which the servers' logs name the request.
    pub request_id: Option<String>,
    /// The header `Retry-After`.
    pub retry_after: Option<Duration>,
}

impl RemoteError {
    pub(super) fn pause(&self) -> Duration {
        self.retry_after.unwrap_or_default().clamp(limits::RETRY_AFTER_MIN, limits::RETRY_AFTER_MAX)
    }
}

/// An item whose condition or addition failed.
#[derive(Clone, Debug, PartialEq, Eq, Deserialize)]
pub struct FailedCondition {
    /// The partition key.
    #[serde(rename = "pk")]
    pub partition_key: String,
    /// The sort key.
    #[serde(rename = "sk")]
    pub sort_key: String,
    /// The item's present token.
    #[serde(rename = "ct")]
    pub token: CausalityToken,
    /// The item's present ETag.
    pub etag: ETag,
    /// Why the operation failed.
    #[serde(default)]
    pub reason: FailureReason,
    expires: Option<Seconds>,
}

impl FailedCondition {
    /// When the item expires, if it does.
    #[must_use]
    pub fn expires_at(&self) -> Option<SystemTime> {
        self.expires?.time()
    }
}

/// Why an operation failed.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Deserialize)]
#[serde(rename_all = "camelCase")]
#[non_exhaustive]
pub enum FailureReason {
    /// The value to add to is not a decimal integer of 64 bits.
    NotInteger,
    /// The item has siblings.
    SeveralValues,
    /// The sum does not fit in 64 bits.
    Overflow,
    /// The sum is less than the minimum.
    BelowMin,
    /// The sum is more than the maximum.
    AboveMax,
    /// The condition does not hold, or the job is gone.
    #[default]
    #[serde(other)]
    Condition,
}

impl fmt::Display for RemoteError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}", self.status.as_u16())?;
        if !self.code.is_empty() {
            write!(f, " {}", self.code)?;
        }
        if !self.message.is_empty() {
            write!(f, ": {}", self.message)?;
        }
        f.write_str(&trace::suffix(self.request_id.as_deref()))
    }
}

impl std::error::Error for RemoteError {}

/// Classifies an error response by its code, or by its status if a proxy responded without a code.
impl From<RemoteError> for Error {
    fn from(remote: RemoteError) -> Self {
        let kind = match (remote.status.as_u16(), remote.code.as_str()) {
            (404, "NoSuchBucket") => Self::NoSuchBucket,
            (404, "NoSuchKey") => Self::NoSuchKey,
            (403, "RequestTimeTooSkewed") => Self::ClockSkew,
            (403, "QuotaExceeded") => Self::QuotaExceeded,
            (401 | 403, _) => Self::AccessDenied,
            (400, "AuthorizationHeaderMalformed") => Self::WrongRegion,
            (400, "CausalityToken" | "InvalidCausalityToken") => Self::InvalidToken,
            (400, "SeenMarkerExpired") => Self::MarkerExpired,
            (413, _) | (400, "KeyTooLong") => Self::TooLarge,
            (409, "TooManyConcurrentValues") => Self::Conflict,
            (412, _) => Self::PreconditionFailed,
            (429, _) => Self::SlowDown,
            (408 | 502..=504, _) => Self::Unavailable,
            (507, _) => Self::InsufficientStorage,
            (400..=499, _) => Self::InvalidRequest,
            _ => Self::Server,
        };
        kind(Box::new(remote))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn check(status: u16, code: &str, expected: fn(Box<RemoteError>) -> Error) {
        let remote = RemoteError {
            status: StatusCode::from_u16(status).unwrap(),
            code: code.into(),
            ..RemoteError::default()
        };
        let (found, expected) = (Error::from(remote.clone()), expected(Box::new(remote)));
        assert_eq!(
            std::mem::discriminant(&found),
            std::mem::discriminant(&expected),
            "{status} {code} became {found:?}"
        );
    }

    #[test]
    fn error_responses_are_classified_by_code_and_status() {
        check(404, "NoSuchKey", Error::NoSuchKey);
        check(404, "NoSuchBucket", Error::NoSuchBucket);
        check(404, "", Error::InvalidRequest);
        check(403, "AccessDenied", Error::AccessDenied);
        check(403, "QuotaExceeded", Error::QuotaExceeded);
        check(403, "RequestTimeTooSkewed", Error::ClockSkew);
        check(400, "AuthorizationHeaderMalformed", Error::WrongRegion);
        check(400, "CausalityToken", Error::InvalidToken);
        check(400, "SeenMarkerExpired", Error::MarkerExpired);
        check(400, "KeyTooLong", Error::TooLarge);
        check(400, "InvalidRequest", Error::InvalidRequest);
        check(406, "NotAcceptable", Error::InvalidRequest);
        check(408, "", Error::Unavailable);
        check(409, "TooManyConcurrentValues", Error::Conflict);
        check(412, "PreconditionFailed", Error::PreconditionFailed);
        check(413, "EntityTooLarge", Error::TooLarge);
        check(429, "", Error::SlowDown);
        check(500, "InternalError", Error::Server);
        check(502, "", Error::Unavailable);
        check(503, "ServiceUnavailable", Error::Unavailable);
        check(504, "", Error::Unavailable);
        check(507, "InsufficientStorage", Error::InsufficientStorage);
    }
}
