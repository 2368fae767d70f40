//! The errors of a call, classified by what the caller can do about them.

mod argument;
mod remote;
mod response;

use std::time::Duration;

use crate::retry::Failure;
use crate::trace::suffix;

pub use argument::InvalidArgument;
pub use remote::{FailedCondition, FailureReason, RemoteError};
pub use response::InvalidResponse;

/// A call that failed.
///
/// A write that fails with [`OutcomeUnknown`](Self::OutcomeUnknown) may have been applied. After any other error it
/// was not. [`class`](Self::class) groups the errors by what a caller can do.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum Error {
    /// There is no such item; it was never written.
    #[error("there is no such item ({0})")]
    NoSuchKey(Box<RemoteError>),
    /// There is no such bucket. Troupe reveals this only to keys that may create buckets. Others get
    /// [`Error::AccessDenied`].
    #[error("there is no such bucket ({0})")]
    NoSuchBucket(Box<RemoteError>),
    /// The access key is unknown, the secret is wrong, the key lacks the permission, or temporary credentials have
    /// expired or were revoked (the codes `ExpiredToken` and `RevokedToken`: get new ones).
    #[error("access denied ({0})")]
    AccessDenied(Box<RemoteError>),
    /// The client's clock and the server's are too far apart. If the server names its time, as Troupe does, the client
    /// first [adopts it](crate::K2vClient::now) and sends the request once more.
    #[error("the clocks of client and server are too far apart ({0})")]
    ClockSkew(Box<RemoteError>),
    /// The request was signed for another region or service than the server's.
    #[error("the server does not accept this signature's region or service ({0})")]
    WrongRegion(Box<RemoteError>),
    /// A condition does not hold, or an addition was refused. The error lists the [`failed`](RemoteError::failed) items.
    #[error("the condition does not hold, and nothing was written ({0})")]
    PreconditionFailed(Box<RemoteError>),
    /// The item holds too many concurrent values: read it, and write with its token.
    #[error("the item holds too many concurrent values: read it and write with its token ({0})")]
    Conflict(Box<RemoteError>),
    /// The causality token or seen marker was not issued by this server.
    #[error("the server does not know this causality token or seen marker ({0})")]
    InvalidToken(Box<RemoteError>),
    /// The server has collected tombstones since this seen marker. Poll without one, and treat the result as the
    /// complete content of the range.
    #[error("the seen marker is too old: poll without one, and start again ({0})")]
    MarkerExpired(Box<RemoteError>),
    /// A key, a value or a body is over the server's limit.
    #[error("over the server's limit ({0})")]
    TooLarge(Box<RemoteError>),
    /// The server refused the request as invalid.
    #[error("the server refused the request ({0})")]
    InvalidRequest(Box<RemoteError>),
    /// The server is temporarily unavailable.
    #[error("the server is not available now ({0})")]
    Unavailable(Box<RemoteError>),
    /// The credentials are beyond their rate, and the [pause](Self::retry_after) that the server asks for does not fit
    /// into the call's [deadline](crate::RetryPolicy::deadline).
    #[error("over the rate limit: try again in {} s ({})", .0.pause().as_secs(), .0)]
    SlowDown(Box<RemoteError>),
    /// The server has no space left. The write was not applied.
    #[error("there is no space left ({0})")]
    InsufficientStorage(Box<RemoteError>),
    /// A quota of the bucket, the key or the user is reached. The write was not applied.
    #[error("a quota is reached ({0})")]
    QuotaExceeded(Box<RemoteError>),
    /// The server failed, or answered with a status that has no meaning here.
    #[error("the server failed ({0})")]
    Server(Box<RemoteError>),

    /// The call timed out.
    #[error("no answer within {after:?}")]
    Timeout {
        /// The time allowed.
        after: Duration,
    },
    /// No connection could be made: nothing was sent.
    #[error("cannot connect to {endpoint}")]
    Connect {
        /// The endpoint.
        endpoint: String,
        /// The cause.
        #[source]
        source: Source,
    },
    /// The server's certificate is not trusted, or the TLS handshake failed. Nothing was sent.
    #[error("cannot make a trusted TLS connection to {endpoint}")]
    Tls {
        /// The endpoint.
        endpoint: String,
        /// The cause.
        #[source]
        source: Source,
    },
    /// The connection broke before the response was complete. Has the [request id](Self::request_id), if that arrived.
    #[error("the connection broke before the answer was complete{}", suffix(.1.as_deref()))]
    Disconnected(#[source] Source, Option<String>),
    /// The response exceeds the client's size limit.
    #[error("the answer is longer than {bytes_max} bytes: ask for less, or raise `response_bytes_max`")]
    ResponseTooLarge {
        /// The limit, set by [`ClientBuilder::response_bytes_max`](crate::ClientBuilder::response_bytes_max).
        bytes_max: usize,
    },
    /// The response is not a valid K2V response. Has its [request id](Self::request_id), if any.
    #[error("this is not the answer of a K2V server{}", suffix(.1.as_deref()))]
    InvalidResponse(#[source] InvalidResponse, Option<String>),
    /// The arguments are invalid. Nothing was sent.
    #[error(transparent)]
    InvalidArgument(#[from] InvalidArgument),
    /// The write may or may not have been applied, and may still be applied later. The cause is inside.
    #[error("the outcome of the write is unknown{}", suffix(.0.request_id()))]
    OutcomeUnknown(#[source] Box<Error>),
    /// Other writers were faster in every round of an update, or kept adding values while siblings were resolved.
    #[error("other writers changed the item in each of {rounds} rounds")]
    StillConflicting {
        /// How often the item was read and written.
        rounds: u32,
    },
    /// The lease of a lock ended while work ran under it, or the lock was deleted. Another client may hold it.
    /// The source is the last error since the lease was renewed.
    #[error("the lock was lost before the work was done")]
    LockLost(#[source] Option<Box<Error>>),
    /// The item has several live values, where one is needed.
    #[error("the item holds {count} concurrent values: resolve them first")]
    Siblings {
        /// The number of live values.
        count: usize,
    },
    /// A value is not the JSON of the wanted type, or has no JSON form.
    #[error("the value cannot be converted from or to JSON")]
    Json(#[source] serde_json::Error),
    /// The server lacks Troupe's extensions of K2V: it sent no ETag, or no stream of events. Nothing was written.
    #[error("the server supports neither transactions, nor conditions, nor expiry, nor events")]
    Unsupported,
}

/// The errors, grouped by what a caller can do. Only after the last may a write have been applied.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ErrorClass {
    /// The call is wrong for this server or this data, and would fail again.
    InvalidRequest,
    /// The credentials do not allow the call.
    Denied,
    /// A condition did not hold: read again and decide.
    PreconditionFailed,
    /// The call could not be served now, and can be repeated.
    Unavailable,
    /// The write may or may not have been applied: read to find out.
    OutcomeUnknown,
}

/// The underlying cause of a connection failure.
pub type Source = Box<dyn std::error::Error + Send + Sync>;

impl From<InvalidResponse> for Error {
    fn from(cause: InvalidResponse) -> Self {
        Self::InvalidResponse(cause, None)
    }
}

impl Error {
    /// The server's error, if the server refused the call.
    #[must_use]
    pub fn remote(&self) -> Option<&RemoteError> {
        match self {
            Self::NoSuchKey(remote)
            | Self::NoSuchBucket(remote)
            | Self::AccessDenied(remote)
            | Self::ClockSkew(remote)
            | Self::WrongRegion(remote)
            | Self::Conflict(remote)
            | Self::InvalidToken(remote)
            | Self::MarkerExpired(remote)
            | Self::TooLarge(remote)
            | Self::InvalidRequest(remote)
            | Self::Unavailable(remote)
            | Self::SlowDown(remote)
            | Self::InsufficientStorage(remote)
            | Self::QuotaExceeded(remote)
            | Self::PreconditionFailed(remote)
            | Self::Server(remote) => Some(remote),
            Self::OutcomeUnknown(cause) => cause.remote(),
            Self::Timeout { .. }
            | Self::Connect { .. }
            | Self::Tls { .. }
            | Self::Disconnected(..)
            | Self::ResponseTooLarge { .. }
            | Self::InvalidResponse(..)
            | Self::InvalidArgument(_)
            | Self::StillConflicting { .. }
            | Self::LockLost(_)
            | Self::Siblings { .. }
            | Self::Json(_)
            | Self::Unsupported => None,
        }
    }

    /// The `x-amz-request-id` of the answer that caused the error. The servers' logs name the request by it.
    #[must_use]
    pub fn request_id(&self) -> Option<&str> {
        match self {
            Self::Disconnected(_, id) | Self::InvalidResponse(_, id) => id.as_deref(),
            Self::OutcomeUnknown(cause) => cause.request_id(),
            _ => self.remote()?.request_id.as_deref(),
        }
    }

    /// How long to wait after [`SlowDown`](Self::SlowDown). `None` for every other error.
    #[must_use]
    pub fn retry_after(&self) -> Option<Duration> {
        let Self::SlowDown(remote) = self else { return None };
        Some(remote.pause())
    }

    /// The class of the error.
    #[must_use]
    pub fn class(&self) -> ErrorClass {
        match self {
            Self::NoSuchKey(_)
            | Self::NoSuchBucket(_)
            | Self::Conflict(_)
            | Self::InvalidToken(_)
            | Self::MarkerExpired(_)
            | Self::TooLarge(_)
            | Self::InvalidRequest(_)
            | Self::ResponseTooLarge { .. }
            | Self::InvalidArgument(_)
            | Self::Siblings { .. }
            | Self::Json(_)
            | Self::Unsupported => ErrorClass::InvalidRequest,
            Self::AccessDenied(_) | Self::ClockSkew(_) | Self::WrongRegion(_) | Self::QuotaExceeded(_) => {
                ErrorClass::Denied
            }
            Self::PreconditionFailed(_) | Self::StillConflicting { .. } | Self::LockLost(_) => {
                ErrorClass::PreconditionFailed
            }
            Self::Unavailable(_)
            | Self::SlowDown(_)
            | Self::InsufficientStorage(_)
            | Self::Server(_)
            | Self::Timeout { .. }
            | Self::Connect { .. }
            | Self::Tls { .. }
            | Self::Disconnected(..)
            | Self::InvalidResponse(..) => ErrorClass::Unavailable,
            Self::OutcomeUnknown(_) => ErrorClass::OutcomeUnknown,
        }
    }

    /// Names the answer whose body could not be read or parsed.
    pub(crate) fn in_answer(mut self, request_id: Option<String>) -> Self {
        if let Self::Disconnected(_, id @ None) | Self::InvalidResponse(_, id @ None) = &mut self {
            *id = request_id;
        }
        self
    }

    /// Whether the server may have executed an attempt that ended with this error.
    pub(crate) fn leaves_outcome_open(&self) -> bool {
        match self {
            Self::Unavailable(remote) | Self::Server(remote) => !remote.is_unapplied,
            Self::Timeout { .. }
            | Self::Disconnected(..)
            | Self::ResponseTooLarge { .. }
            | Self::InvalidResponse(..) => true,
            _ => false,
        }
    }

    /// Classifies the error of an attempt for the retry policy.
    pub(crate) fn failure(&self) -> Failure {
        match self {
            Self::Connect { .. } => Failure::NotSent,
            Self::Unavailable(remote) if remote.is_unapplied => Failure::NotSent,
            Self::Tls { .. } => Failure::Untrusted,
            Self::Unavailable(_) | Self::Disconnected(..) => Failure::OutcomeUnknown,
            Self::Timeout { .. } => Failure::TimedOut,
            _ => Failure::Final,
        }
    }

    /// Whether another node of the same cluster might have answered.
    pub(crate) fn is_endpoint_failure(&self) -> bool {
        self.failure() != Failure::Final
    }

    /// Whether the error is transient: caused by the server and not by the request, so that waiting can help.
    pub(crate) fn is_transient(&self) -> bool {
        matches!(
            self,
            Self::Connect { .. }
                | Self::Unavailable(_)
                | Self::SlowDown(_)
                | Self::Disconnected(..)
                | Self::Timeout { .. }
                | Self::Server(_)
        )
    }
}
