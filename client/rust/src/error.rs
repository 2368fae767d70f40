//! The errors of a call, classified by what the caller can do about them.

use crate::limits;
use crate::retry::Failure;
use crate::seconds::Seconds;
use crate::token::{CausalityToken, ETag};
use crate::trace::{self, suffix};
use http::StatusCode;
use serde::Deserialize;
use std::fmt;
use std::time::{Duration, SystemTime};

/// The error of a failed call.
///
/// A write that fails with [`OutcomeUnknown`](Self::OutcomeUnknown) may have been applied. After
/// any other error, the write was not applied. [`class`](Self::class) groups the errors by what the
/// caller can do about them.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum Error {
    /// There is no such item; it was never written.
    #[error("there is no such item ({0})")]
    NoSuchKey(Box<RemoteError>),
    /// The bucket does not exist. Troupe reports this only to access keys that may create buckets.
    /// Other keys get [`Error::AccessDenied`].
    #[error("there is no such bucket ({0})")]
    NoSuchBucket(Box<RemoteError>),
    /// The server denied access: the access key is unknown, the secret is wrong, or the key lacks
    /// the permission.
    ///
    /// The codes `ExpiredToken` and `RevokedToken` mean that temporary credentials have expired or
    /// were revoked, and must be replaced. A client with
    /// [a credentials provider](crate::ClientBuilder::with_credentials) has already tried to renew
    /// them.
    #[error("access denied ({0})")]
    AccessDenied(Box<RemoteError>),
    /// The clocks of the client and the server are too far apart.
    ///
    /// If the server reports its time, as Troupe does, the client
    /// [corrects its clock offset](crate::K2vClient::now) and retries once before it returns this
    /// error.
    #[error("the clocks of client and server are too far apart ({0})")]
    ClockSkew(Box<RemoteError>),
    /// The request was signed for a region or service that differs from the server's.
    #[error("the server does not accept this signature's region or service ({0})")]
    WrongRegion(Box<RemoteError>),
    /// The condition of a write was not met, or an increment was rejected, so nothing was written.
    /// [`failed`](RemoteError::failed) lists the affected items.
    #[error("the condition does not hold, and nothing was written ({0})")]
    PreconditionFailed(Box<RemoteError>),
    /// The item already has the maximum number of concurrent values. Read the item, and write with
    /// its causality token to replace them.
    #[error("the item holds too many concurrent values: read it and write with its token ({0})")]
    TooManyConcurrentValues(Box<RemoteError>),
    /// The causality token or seen marker was not issued by this server.
    #[error("the server does not know this causality token or seen marker ({0})")]
    InvalidToken(Box<RemoteError>),
    /// The seen marker is too old, because the server has garbage-collected tombstones since it was
    /// issued. Poll again without a marker, and treat the result as the complete content of the
    /// range.
    #[error("the seen marker is too old: poll without one, and start again ({0})")]
    MarkerExpired(Box<RemoteError>),
    /// The server may have lost writes since the seen marker was issued, for example in a restore.
    ///
    /// Poll again without a marker, as for [`Error::MarkerExpired`]. Items that are missing from
    /// the result may have been lost and not deleted: see
    /// [`ResetReason::Lost`](crate::ResetReason::Lost).
    #[error("the server may have lost writes since the seen marker ({0})")]
    MarkerLost(Box<RemoteError>),
    /// A key, a value or a body is over the server's limit.
    #[error("over the server's limit ({0})")]
    TooLarge(Box<RemoteError>),
    /// The server refused the request as invalid.
    #[error("the server refused the request ({0})")]
    InvalidRequest(Box<RemoteError>),
    /// The server is temporarily unavailable.
    #[error("the server is not available now ({0})")]
    Unavailable(Box<RemoteError>),
    /// The credentials have exceeded their rate limit, and the [wait](Self::retry_after) that the
    /// server asks for would end after the call's [deadline](field@crate::RetryPolicy::deadline).
    #[error("over the rate limit: try again in {} s ({})", .0.pause().as_secs(), .0)]
    SlowDown(Box<RemoteError>),
    /// The server has no space left. The write was not applied.
    #[error("there is no space left ({0})")]
    InsufficientStorage(Box<RemoteError>),
    /// The write was not applied because it would exceed a quota of the bucket, the access key or
    /// the user.
    #[error("a quota is reached ({0})")]
    QuotaExceeded(Box<RemoteError>),
    /// The server had an internal error, or responded with an unexpected error status.
    #[error("the server failed ({0})")]
    Server(Box<RemoteError>),

    /// The [credentials provider function](crate::ClientBuilder::with_credentials) failed or timed
    /// out. Nothing was sent.
    #[error("the credentials provider failed")]
    NoCredentials(#[source] Source),
    /// The credentials provider function [refused](crate::CredentialsError::denied) to supply
    /// credentials.
    ///
    /// This error also occurs if a write that may have been applied must be retried, but the
    /// provider has switched to a different access key.
    #[error("the credentials provider returned no usable credentials for this call")]
    CredentialsDenied(#[source] Source),
    /// The call timed out.
    #[error("no response within {after:?}")]
    Timeout {
        /// The timeout that was exceeded.
        after: Duration,
    },
    /// The request was not sent, because it was still queued behind the client's other
    /// [concurrent calls](limits::CALLS_MAX) when its time ran out.
    ///
    /// That time is the call's [deadline](field@crate::RetryPolicy::deadline), or the time to wait
    /// for a lock or a job.
    #[error("the request timed out while queued behind other calls of this client")]
    Busy,
    /// No connection could be made: nothing was sent.
    #[error("cannot connect to {endpoint}")]
    Connect {
        /// The URL of the server that could not be reached.
        endpoint: String,
        /// The underlying connection error.
        #[source]
        source: Source,
    },
    /// The server's certificate is not trusted, the TLS handshake failed, or only one side uses
    /// TLS. The server cannot have received the request.
    #[error("nothing was sent to {endpoint}: {reason}")]
    Tls {
        /// The URL of the server with which TLS failed.
        endpoint: String,
        /// The likely cause of the TLS failure.
        reason: TlsFailure,
        /// The underlying TLS or connection error.
        #[source]
        source: Source,
    },
    /// The connection broke before the response was complete. The second field is the
    /// [request id](Self::request_id), if the response headers arrived.
    #[error("the connection broke before the response was complete{}", suffix(.1.as_deref()))]
    Disconnected(#[source] Source, Option<String>),
    /// The response exceeds the client's size limit.
    #[error(
        "the response is longer than {bytes_max} bytes: request less data, or raise \
         `response_bytes_max`"
    )]
    ResponseTooLarge {
        /// The limit, set by
        /// [`ClientBuilder::response_bytes_max`](crate::ClientBuilder::response_bytes_max).
        bytes_max: usize,
    },
    /// The response is not a valid K2V response. The second field is the response's
    /// [request id](Self::request_id), if it has one.
    #[error("the response is not a valid K2V response{}", suffix(.1.as_deref()))]
    InvalidResponse(#[source] InvalidResponse, Option<String>),
    /// The arguments are invalid. Nothing was sent.
    #[error(transparent)]
    InvalidArgument(#[from] InvalidArgument),
    /// The write may or may not have been applied, and may still be applied later.
    ///
    /// The field is the error of one attempt: the last attempt, or the last that a node responded to
    /// if later attempts could not connect. If that error says that nothing was stored, this is true
    /// only of that attempt.
    #[error("the outcome of the write is unknown{}{}", caveat(.0), suffix(.0.request_id()))]
    OutcomeUnknown(#[source] Box<Error>),
    /// An update gave up because another writer changed the item during every attempt, or a merge
    /// of siblings gave up because other writers kept adding values.
    #[error("other writers changed the item in each of {rounds} rounds")]
    Contended {
        /// The number of read-and-write attempts that were made.
        rounds: u32,
    },
    /// [`delete_partitions`](crate::Bucket::delete_partitions) gave up because each of its passes
    /// found new items. The items it found are deleted, but more may have been written since.
    #[error(
        "items are still being written under {prefix:?}: stop or revoke their writers, and delete again"
    )]
    StillWritten {
        /// The partition key prefix that was being deleted.
        prefix: String,
    },
    /// A lock's lease expired, or the lock was deleted, while work was running under it. Another
    /// client may now hold the lock. The field is the last error since the lease was last renewed,
    /// if there was one.
    #[error("the lock was lost before the work was done")]
    LockLost(#[source] Option<Box<Error>>),
    /// A job's lease expired before the worker finished the job, so the job may run again. Calls
    /// never return this error. The queue [reports](crate::Queue::on_interruption) it instead, at
    /// most once for each delivery of the job.
    #[error(
        "job {name:?} has lost its lease, and may run again: a blocked runtime or an outage stops \
         `keep` and `jobs` from renewing the lease. Move long work to `spawn_blocking`, or choose \
         a longer lease"
    )]
    LeaseLost {
        /// The job's name.
        name: String,
    },
    /// The call needs a single value, but the item has several concurrent values that are not
    /// tombstones.
    #[error("the item holds {count} concurrent values: resolve them first")]
    Conflict {
        /// The number of values that are not tombstones.
        count: usize,
    },
    /// A stored value cannot be parsed as JSON of the requested type.
    #[error("the stored value is not JSON of the requested type")]
    Json(#[source] serde_json::Error),
    /// The call needs Troupe's extensions of K2V, and the server does not have them: it sent no
    /// ETag, or no event stream. Nothing was written.
    #[error("the server supports neither transactions, nor conditions, nor expiry, nor events")]
    Unsupported,
}

/// Returns a remark for the message of [`Error::OutcomeUnknown`] if its `cause` seems to contradict
/// it by saying that nothing was sent or stored. Otherwise returns an empty string.
fn caveat(cause: &Error) -> &'static str {
    if cause.leaves_outcome_open() {
        ""
    } else {
        " (the underlying error describes only one attempt)"
    }
}

/// A group of errors that the caller can handle in the same way. A failed write may have been
/// applied only if its class is `OutcomeUnknown`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[expect(
    clippy::exhaustive_enums,
    reason = "each new error joins one of these classes"
)]
pub enum ErrorClass {
    /// The call is not valid for this server or for the stored data, and would fail again if it
    /// were retried.
    InvalidRequest,
    /// The server returned a value that cannot be parsed as the requested type. Either the value
    /// was written incorrectly, or the type has changed.
    InvalidData,
    /// The credentials do not allow the call.
    Denied,
    /// A condition was not met, or another client interfered. Read the current state, and decide
    /// whether to try again.
    PreconditionFailed,
    /// The call could not be served at the moment, and can be retried.
    Unavailable,
    /// The write may or may not have been applied: read to find out.
    OutcomeUnknown,
}

/// The likely reason why a TLS connection to the server failed.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum TlsFailure {
    /// The endpoint URL uses `http`, but the server's first response is not HTTP, so the port
    /// probably expects TLS. A node's RPC port also responds in this way.
    #[error(
        "the port seems to expect TLS: check that it is the K2V port (3904 by default), and if so, \
         use https:// or k2vs://"
    )]
    TlsExpected,
    /// The endpoint URL uses `https`, but the server does not respond with TLS.
    #[error("the port does not speak TLS, so use http:// or k2v:// instead")]
    NoTls,
    /// The server's certificate is not signed by a trusted certificate authority. To trust another
    /// authority, see
    /// [`ClientBuilder::root_certificates_pem`](crate::ClientBuilder::root_certificates_pem).
    #[error("its certificate is not trusted, because no known authority has signed it")]
    UnknownAuthority,
    /// The certificate does not list the endpoint's host.
    #[error("its certificate does not list this host in `subjectAltName`")]
    WrongName,
    /// The server presents a CA certificate instead of a server certificate. `openssl req -x509`
    /// creates a CA certificate by default.
    #[error(
        "its certificate is a CA certificate, which cannot identify a server. Create it again \
         with `-addext basicConstraints=critical,CA:FALSE`"
    )]
    AuthorityAsServer,
    /// Any other TLS failure, such as an expired certificate. The error's source has the details.
    #[error("the TLS handshake failed")]
    Other,
}

/// A boxed error that is the underlying cause of a failure, such as a connection error.
pub type Source = Box<dyn std::error::Error + Send + Sync>;

impl From<InvalidResponse> for Error {
    fn from(cause: InvalidResponse) -> Self {
        Self::InvalidResponse(cause, None)
    }
}

impl Error {
    /// Returns the error response that caused this error, or `None` if the call failed without an
    /// error response.
    #[must_use]
    pub fn remote(&self) -> Option<&RemoteError> {
        match self {
            Self::NoSuchKey(remote)
            | Self::NoSuchBucket(remote)
            | Self::AccessDenied(remote)
            | Self::ClockSkew(remote)
            | Self::WrongRegion(remote)
            | Self::TooManyConcurrentValues(remote)
            | Self::InvalidToken(remote)
            | Self::MarkerExpired(remote)
            | Self::MarkerLost(remote)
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
            | Self::Busy
            | Self::NoCredentials(_)
            | Self::Connect { .. }
            | Self::Tls { .. }
            | Self::Disconnected(..)
            | Self::ResponseTooLarge { .. }
            | Self::InvalidResponse(..)
            | Self::InvalidArgument(_)
            | Self::Contended { .. }
            | Self::StillWritten { .. }
            | Self::LockLost(_)
            | Self::LeaseLost { .. }
            | Self::Conflict { .. }
            | Self::Json(_)
            | Self::CredentialsDenied(_)
            | Self::Unsupported => None,
        }
    }

    /// Returns the `x-amz-request-id` header of the response that caused the error. Use it to find
    /// the request in the servers' logs.
    #[must_use]
    pub fn request_id(&self) -> Option<&str> {
        match self {
            Self::Disconnected(_, id) | Self::InvalidResponse(_, id) => id.as_deref(),
            Self::OutcomeUnknown(cause) => cause.request_id(),
            _ => self.remote()?.request_id.as_deref(),
        }
    }

    /// Returns how long to wait before retrying after [`SlowDown`](Self::SlowDown), or `None` for
    /// every other error.
    #[must_use]
    pub fn retry_after(&self) -> Option<Duration> {
        let Self::SlowDown(remote) = self else {
            return None;
        };
        Some(remote.pause())
    }

    /// Returns the class of this error, which tells the caller how to handle it.
    #[must_use]
    pub fn class(&self) -> ErrorClass {
        match self {
            Self::NoSuchKey(_)
            | Self::NoSuchBucket(_)
            | Self::TooManyConcurrentValues(_)
            | Self::InvalidToken(_)
            | Self::MarkerExpired(_)
            | Self::MarkerLost(_)
            | Self::TooLarge(_)
            | Self::InvalidRequest(_)
            | Self::ResponseTooLarge { .. }
            | Self::InvalidArgument(_)
            | Self::Conflict { .. }
            | Self::Unsupported => ErrorClass::InvalidRequest,
            Self::Json(_) => ErrorClass::InvalidData,
            Self::AccessDenied(_)
            | Self::ClockSkew(_)
            | Self::WrongRegion(_)
            | Self::CredentialsDenied(_)
            | Self::QuotaExceeded(_) => ErrorClass::Denied,
            Self::PreconditionFailed(_)
            | Self::Contended { .. }
            | Self::StillWritten { .. }
            | Self::LockLost(_)
            | Self::LeaseLost { .. } => ErrorClass::PreconditionFailed,
            Self::Unavailable(_)
            | Self::SlowDown(_)
            | Self::InsufficientStorage(_)
            | Self::Server(_)
            | Self::Timeout { .. }
            | Self::Busy
            | Self::NoCredentials(_)
            | Self::Connect { .. }
            | Self::Tls { .. }
            | Self::Disconnected(..)
            | Self::InvalidResponse(..) => ErrorClass::Unavailable,
            Self::OutcomeUnknown(_) => ErrorClass::OutcomeUnknown,
        }
    }

    /// Attaches `request_id` to a `Disconnected` or `InvalidResponse` error that has no request id
    /// yet. Returns other errors unchanged.
    pub(crate) fn in_answer(mut self, request_id: Option<String>) -> Self {
        if let Self::Disconnected(_, id @ None) | Self::InvalidResponse(_, id @ None) = &mut self {
            *id = request_id;
        }
        self
    }

    /// Returns whether the server may have applied a write whose attempt ended with this error.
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
            Self::Connect { .. } | Self::NoCredentials(_) => Failure::NotSent,
            Self::Unavailable(remote) if remote.is_unapplied => Failure::NotSent,
            Self::Tls { .. } => Failure::Untrusted,
            Self::Unavailable(_) | Self::Disconnected(..) => Failure::OutcomeUnknown,
            Self::Timeout { .. } => Failure::TimedOut,
            _ => Failure::Final,
        }
    }

    /// Returns whether the error is specific to the endpoint that was used, so that another node of
    /// the same cluster might serve the call.
    pub(crate) fn is_endpoint_failure(&self) -> bool {
        self.failure() != Failure::Final
    }

    /// Returns whether the attempt failed because no node was available to process it. A deliberate
    /// rejection by a node, such as `SlowDown` or `InsufficientStorage`, is not an outage.
    pub(crate) fn is_outage(&self) -> bool {
        self.class() == ErrorClass::Unavailable
            && !matches!(self, Self::SlowDown(_) | Self::InsufficientStorage(_))
    }

    /// Returns whether the error is temporary and not caused by the request itself, so that a later
    /// retry may succeed.
    pub(crate) fn is_transient(&self) -> bool {
        matches!(
            self,
            Self::Connect { .. }
                | Self::NoCredentials(_)
                | Self::Unavailable(_)
                | Self::SlowDown(_)
                | Self::Disconnected(..)
                | Self::Timeout { .. }
                | Self::Server(_)
        )
    }
}

/// An error as the server reported it.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct RemoteError {
    /// The HTTP status.
    pub status: StatusCode,
    /// The server's error code, such as `NoSuchKey`; empty if the response had none.
    pub code: String,
    /// The server's message; empty if the response had none.
    pub message: String,
    /// The path of the request; empty if the response had none.
    pub path: String,
    /// The causality token from the response headers. Troupe sends one with `NoSuchKey`, for the
    /// missing item.
    pub token: Option<CausalityToken>,
    /// The ETag from the response headers. Troupe sends one with `NoSuchKey`, for the missing item.
    pub etag: Option<ETag>,
    /// The items whose condition was not met or whose increment was rejected.
    pub failed: Vec<FailedCondition>,
    /// Whether the request certainly had no effect, according to the HTTP status or the header
    /// `x-troupe-applied: no`.
    pub is_unapplied: bool,
    /// The server's time in Unix seconds, if it refused the request because the clocks are too far
    /// apart.
    pub server_time: Option<u64>,
    /// The server's region; empty if the response had none.
    pub region: String,
    /// The `x-amz-request-id` header, which identifies the request in the servers' logs.
    pub request_id: Option<String>,
    /// How long the server asks the client to wait before retrying, from the `Retry-After` header.
    pub retry_after: Option<Duration>,
}

impl RemoteError {
    /// Returns whether the response seems to come from a proxy or a captive portal instead of a K2V
    /// server, because it has no error code.
    #[must_use]
    pub fn is_from_proxy(&self) -> bool {
        self.code.is_empty()
    }

    pub(super) fn pause(&self) -> Duration {
        self.retry_after
            .unwrap_or_default()
            .clamp(limits::RETRY_AFTER_MIN, limits::RETRY_AFTER_MAX)
    }
}

/// An item that made a write fail, because its condition was not met or its increment was rejected.
#[derive(Clone, Debug, PartialEq, Eq, Deserialize)]
pub struct FailedCondition {
    /// The partition key.
    #[serde(rename = "pk")]
    pub partition_key: String,
    /// The sort key.
    #[serde(rename = "sk")]
    pub sort_key: String,
    /// The item's current causality token.
    #[serde(rename = "ct")]
    pub token: CausalityToken,
    /// The item's current ETag.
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

/// The reason why a conditional write or an operation of a transaction failed.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Deserialize)]
#[serde(rename_all = "camelCase")]
#[non_exhaustive]
pub enum FailureReason {
    /// The value to increment is not a 64-bit decimal integer.
    NotInteger,
    /// The item to increment has several concurrent values.
    SeveralValues,
    /// The result of the increment does not fit in 64 bits.
    Overflow,
    /// The result of the increment would be less than the operation's `min`.
    BelowMin,
    /// The result of the increment would be greater than the operation's `max`.
    AboveMax,
    /// The item does not meet the condition, or the job to requeue no longer exists.
    #[default]
    #[serde(other)]
    Condition,
}

impl fmt::Display for RemoteError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}", self.status.as_u16())?;
        write!(
            f,
            " {}",
            if self.is_from_proxy() {
                "from something that is not a K2V server"
            } else {
                &self.code
            }
        )?;
        if !self.message.is_empty() {
            write!(f, ": {}", self.message)?;
        }
        if self.is_from_proxy() && self.status == StatusCode::BAD_REQUEST {
            f.write_str(". If the port expects TLS, use https:// or k2vs://")?;
        }
        f.write_str(&trace::suffix(self.request_id.as_deref()))
    }
}

impl std::error::Error for RemoteError {}

/// Converts an error response into the matching `Error` variant.
///
/// A response without an error code comes from a proxy and becomes `Unavailable`, unless its status
/// says that the request is too large or exceeds a rate limit.
impl From<RemoteError> for Error {
    fn from(remote: RemoteError) -> Self {
        let kind = match (remote.status.as_u16(), remote.code.as_str()) {
            (413 | 414 | 431, _) | (400, "KeyTooLong") => Self::TooLarge,
            (429, _) => Self::SlowDown,
            (408 | 502..=504, _) | (_, "") => Self::Unavailable,
            (404, "NoSuchBucket") => Self::NoSuchBucket,
            (404, "NoSuchKey") => Self::NoSuchKey,
            (403, "RequestTimeTooSkewed") => Self::ClockSkew,
            (403, "QuotaExceeded") => Self::QuotaExceeded,
            (401 | 403, _) => Self::AccessDenied,
            (400, "AuthorizationHeaderMalformed") => Self::WrongRegion,
            (400, "CausalityToken" | "InvalidCausalityToken") => Self::InvalidToken,
            (400, "SeenMarkerExpired") => Self::MarkerExpired,
            (400, "SeenMarkerLost") => Self::MarkerLost,
            (409, "TooManyConcurrentValues") => Self::TooManyConcurrentValues,
            (412, _) => Self::PreconditionFailed,
            (507, _) => Self::InsufficientStorage,
            (400..=499, _) => Self::InvalidRequest,
            _ => Self::Server,
        };
        kind(Box::new(remote))
    }
}

/// Why a response is not a valid K2V response.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum InvalidResponse {
    /// The HTTP status is not one that this call can return.
    #[error("unexpected status {0} for this call")]
    Status(StatusCode),
    /// The causality token is missing or not text.
    #[error("the response has no causality token")]
    NoToken,
    /// The response to a write has no ETag, which means that the server has ignored the write's
    /// condition and expiry.
    #[error(
        "the response has no ETag: the server has stored a plain write, without condition or \
         expiry"
    )]
    NoETag,
    /// The result of an operation lacks a field.
    #[error("the result of an operation has no `{0}`")]
    MissingField(&'static str),
    /// The expiry times in the response are malformed, or their number differs from the number of
    /// values.
    #[error("the expiry times are malformed or do not match the values")]
    Expiry,
    /// The response has a content type that is not valid for the call. An item must be returned as
    /// JSON or as raw bytes.
    #[error("the content type is neither `application/json` nor `application/octet-stream`")]
    ContentType,
    /// The response body is not JSON of the structure that the call expects.
    #[error("the JSON does not have the structure that the call expects")]
    Json(#[from] serde_json::Error),
    /// A batch response has a different number of results than the batch has queries.
    #[error("{sent} queries were sent, {received} results came back")]
    ResultCount {
        /// The number of queries.
        sent: usize,
        /// The number of results.
        received: usize,
    },
    /// The next page does not start after the current one.
    #[error("the next page of the listing does not start after the current page")]
    NoProgress,
    /// An item without any value, not even a tombstone.
    #[error("the item has no value, not even a tombstone")]
    NoValues,
    /// The response announces more results but not where they start.
    #[error("the response announces more results, but not where they start")]
    NoNextStart,
}

/// The syntax of a connection URL, for error messages.
const URL_FORM: &str = "k2v://KEY:SECRET@HOST:PORT,HOST:PORT/BUCKET?region=REGION, with k2vs for \
                        TLS: percent-encode @ / ? # and % within a part";

/// An invalid argument or setting that the client detected before sending a request.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum InvalidArgument {
    /// The endpoint is not an `http` or `https` URL with a host and a valid port.
    #[error(
        "the endpoint is not a URL of the form `http://host:port` or `https://host:port`, nor several with commas between them"
    )]
    Endpoint,
    /// The endpoint has a path, a query or user information.
    #[error(
        "the endpoint must be scheme, host and port only, because the path is part of the request \
         signature"
    )]
    EndpointPath,
    /// The connection URL is malformed. The error does not include the URL, because the URL
    /// contains the secret.
    #[error("a connection URL must look like {}", URL_FORM)]
    ConnectionUrl,
    /// The connection URL in an environment variable is malformed.
    #[error("{name} must look like {}", URL_FORM)]
    UrlVariable {
        /// The name of the environment variable.
        name: &'static str,
    },
    /// Two environment variables contradict each other.
    #[error("{url} and {other} name different {what}: unset one of them")]
    Contradiction {
        /// The name of the environment variable that contains the connection URL.
        url: &'static str,
        /// The name of the environment variable that contradicts the connection URL.
        other: &'static str,
        /// What the two variables disagree about: `servers` or `buckets`.
        what: &'static str,
    },
    /// An environment variable that is required to create a client is not set, or is empty.
    #[error("the environment variable {name} is not set: give it {meaning}")]
    MissingVariable {
        /// The name of the missing environment variable.
        name: &'static str,
        /// A description of the value that the variable should have.
        meaning: &'static str,
    },
    /// An environment variable is not UTF-8. The source error is omitted, because it would reveal
    /// the secret.
    #[error("the environment variable {name} is not UTF-8")]
    VariableNotUnicode {
        /// The name of the environment variable.
        name: &'static str,
    },
    /// The region, the id or the secret of the access key, or a prefix to revoke or delete, is empty.
    #[error("the {what} is empty")]
    EmptySetting {
        /// The name of the setting.
        what: &'static str,
    },
    /// The region, the id or the secret of the access key contains a line end or another control
    /// character. The source error is omitted, because it would reveal the secret.
    #[error(
        "the {what} contains a line end or another control character: check its file or variable \
         for extra lines"
    )]
    SeveralLines {
        /// The name of the setting.
        what: &'static str,
    },
    /// The region, the access key id or the session token contains characters that are not allowed
    /// in an HTTP header.
    #[error("the region or the access key holds characters that cannot be sent in a header")]
    Credentials(#[source] http::header::InvalidHeaderValue),
    /// The user agent contains characters that are not allowed in an HTTP header.
    #[error("the user agent holds characters that cannot be sent in a header")]
    UserAgent(#[source] http::header::InvalidHeaderValue),
    /// A bucket name is empty.
    #[error("the bucket name is empty")]
    EmptyBucket,
    /// A URL was given as a bucket name. The request is not sent, because a secret in the URL would
    /// end up in the servers' logs.
    #[error("the bucket name is a URL: use `Bucket::from_url` to open it")]
    UrlAsBucket,
    /// A partition key is empty.
    #[error("the partition key is empty")]
    EmptyPartitionKey,
    /// A sort key is empty.
    #[error("the sort key is empty")]
    EmptySortKey,
    /// The prefix, start or end of a range to delete or to take from is an empty string. This
    /// usually comes from a variable that was not set.
    #[error("the {name} of the range is empty: omit it if the range has no such bound")]
    EmptyBound {
        /// Which bound is empty: `prefix`, `start` or `end`.
        name: &'static str,
    },
    /// The partition key prefix for temporary credentials or for a watch is empty.
    #[error(
        "the prefix is empty: for the whole bucket, use `Scope::AllPartitions` or `watch_all_partitions`"
    )]
    EmptyPrefix,
    /// A prefix for temporary credentials, a revocation or a deletion does not end with a
    /// separator, so it would cover its neighbours.
    #[error(
        "the prefix {prefix:?} must end with a separator such as `/`, because it would also cover \
         \"{prefix}0\": for exactly one partition, use `Scope::Partition`, or delete it and its \
         receipts with `delete_batch` and `BatchDelete::all`"
    )]
    NoSeparator {
        /// The prefix that was given.
        prefix: String,
    },
    /// The subject of temporary credentials is empty, too long, or has a control character.
    #[error(
        "a subject has 1 to {} bytes and no control characters",
        crate::limits::SUBJECT_BYTES_MAX
    )]
    Subject,
    /// A causality token is empty.
    #[error("the causality token is empty: the read that it should come from may have failed")]
    EmptyToken,
    /// A causality token contains characters that are not allowed in an HTTP header, so no server
    /// can have issued it.
    #[error("the causality token holds characters that cannot be sent")]
    Token(#[source] http::header::InvalidHeaderValue),
    /// An ETag is empty, or contains characters that no server uses in ETags.
    #[error("the ETag is empty or malformed: the read that it should come from may have failed")]
    ETag,
    /// A write has both a causality token and a condition.
    #[error(
        "a write takes a causality token or a condition, not both: a condition replaces all values"
    )]
    TokenAndCondition,
    /// The value to write cannot be serialized as JSON.
    #[error("the value has no JSON form")]
    Value(#[source] serde_json::Error),
    /// The closure passed to [`update_json`](crate::Partition::update_json) returned `None`, or
    /// another value that is serialized as JSON `null`.
    #[error(
        "the update would store `null`: with `try_update_json`, return `Edit::Delete`, `Edit::Keep` or `Edit::Set`"
    )]
    NullUpdate,
    /// An expiry was set on a write that deletes an item.
    #[error(
        "a deletion cannot have an expiry: to delete an item later, write its value with an expiry"
    )]
    ExpiringDeletion,
    /// The lease of a lock or a queue, or the window of a rate limit, has a duration of zero.
    #[error("the {name} is zero: give it a duration")]
    ZeroDuration {
        /// Which duration is zero: `lease` or `window`.
        name: &'static str,
    },
    /// The cost passed to a rate limit is zero, or exceeds the limit for a whole window.
    #[error("the cost of a hit must be from 1 to the limit, which is {limit}")]
    Cost {
        /// The number of hits that the rate limit allows per window.
        limit: u32,
    },
    /// A queue's dead-letter settings are invalid: `max_attempts` is zero, or the dead-letter
    /// partition is the queue's own partition.
    #[error(
        "a dead-letter queue needs `max_attempts` of at least 1, and a different partition from \
         the queue's"
    )]
    DeadLetter,
    /// A presigned URL would be valid for longer than servers accept.
    #[error("a presigned URL is valid for seven days at most")]
    PresignedValidity,
    /// `delegate` was called on a client whose own credentials are temporary. Only an access key
    /// can issue temporary credentials.
    #[error(
        "temporary credentials cannot be delegated further: use the access key that they come from"
    )]
    AlreadyDelegated,
    /// A synchronous method, such as presigning, needs credentials, but the client has no current
    /// credentials from its provider function. Await `load_credentials` first.
    #[error("the client has no current credentials: await `load_credentials` first")]
    CredentialsNotLoaded,
    /// No root certificate could be loaded from the system.
    #[error("the system has no usable root certificate: pass one with `root_certificates_pem`")]
    NoSystemRoots(#[source] Option<rustls_native_certs::Error>),
    /// The root certificates passed to the builder are not valid PEM.
    #[error("the root certificates are not PEM")]
    Pem(#[source] rustls::pki_types::pem::Error),
    /// The PEM text passed to the builder contains no usable root certificate.
    #[error("the PEM text holds no usable certificate")]
    NoCertificate,
    /// The query cannot be written as JSON.
    #[error("the query cannot be written as JSON")]
    Json(#[source] serde_json::Error),
    /// The TLS library and its cryptography provider have no protocol version in common.
    #[error("TLS offers no usable protocol version")]
    TlsVersions(#[source] rustls::Error),
    /// The request's bucket name and keys are too long to fit in a URL.
    #[error("the keys are too long for a URL")]
    Url(#[source] http::uri::InvalidUri),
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
        let found = Error::from(remote.clone());
        let expected = expected(Box::new(remote));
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
        check(404, "", Error::Unavailable);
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
        check(
            409,
            "TooManyConcurrentValues",
            Error::TooManyConcurrentValues,
        );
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
