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

/// A call that failed.
///
/// A write that fails with [`OutcomeUnknown`](Self::OutcomeUnknown) may have been applied. After
/// any other error it was not. [`class`](Self::class) groups the errors by what a caller can do.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum Error {
    /// There is no such item; it was never written.
    #[error("there is no such item ({0})")]
    NoSuchKey(Box<RemoteError>),
    /// There is no such bucket. Troupe reveals this only to keys that may create buckets. Others
    /// get [`Error::AccessDenied`].
    #[error("there is no such bucket ({0})")]
    NoSuchBucket(Box<RemoteError>),
    /// The access key is unknown, the secret is wrong, the key lacks the permission, or temporary
    /// credentials have expired or were revoked (the codes `ExpiredToken` and `RevokedToken`: get
    /// new ones). A client with [a function for credentials](crate::ClientBuilder::with_credentials)
    /// has already asked that.
    #[error("access denied ({0})")]
    AccessDenied(Box<RemoteError>),
    /// The client's clock and the server's are too far apart. If the server names its time, as
    /// Troupe does, the client first [adopts it](crate::K2vClient::now) and sends the request once
    /// more.
    #[error("the clocks of client and server are too far apart ({0})")]
    ClockSkew(Box<RemoteError>),
    /// The request was signed for another region or service than the server's.
    #[error("the server does not accept this signature's region or service ({0})")]
    WrongRegion(Box<RemoteError>),
    /// A condition does not hold, or an addition was refused. The error lists the
    /// [`failed`](RemoteError::failed) items.
    #[error("the condition does not hold, and nothing was written ({0})")]
    PreconditionFailed(Box<RemoteError>),
    /// The item holds too many concurrent values: read it, and write with its token.
    #[error("the item holds too many concurrent values: read it and write with its token ({0})")]
    TooManyConcurrentValues(Box<RemoteError>),
    /// The causality token or seen marker was not issued by this server.
    #[error("the server does not know this causality token or seen marker ({0})")]
    InvalidToken(Box<RemoteError>),
    /// The server has collected tombstones since this seen marker. Poll without one, and treat the
    /// result as the complete content of the range.
    #[error("the seen marker is too old: poll without one, and start again ({0})")]
    MarkerExpired(Box<RemoteError>),
    /// Like [`Error::MarkerExpired`], but see [`ResetReason::Lost`](crate::ResetReason::Lost).
    #[error("the store may have lost writes since the seen marker ({0})")]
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
    /// The credentials are beyond their rate, and the [pause](Self::retry_after) that the server
    /// asks for does not fit into the call's [deadline](field@crate::RetryPolicy::deadline).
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

    /// The [function for credentials](crate::ClientBuilder::with_credentials) has failed, or has not
    /// answered in time. Nothing was sent.
    #[error("the function for credentials has failed")]
    NoCredentials(#[source] Source),
    /// That function has [denied](crate::CredentialsError::denied) them, or has returned another key
    /// than the one under which a write must be repeated.
    #[error("the function for credentials has none for this call")]
    CredentialsDenied(#[source] Source),
    /// The call timed out.
    #[error("no answer within {after:?}")]
    Timeout {
        /// The time allowed.
        after: Duration,
    },
    /// The call's [deadline](field@crate::RetryPolicy::deadline), or the wait for a lock or a job,
    /// ended before the request had its turn among the client's [calls](limits::CALLS_MAX).
    #[error("the request was still in line behind other calls of this client")]
    Busy,
    /// No connection could be made: nothing was sent.
    #[error("cannot connect to {endpoint}")]
    Connect {
        /// The endpoint.
        endpoint: String,
        /// The cause.
        #[source]
        source: Source,
    },
    /// The server's certificate is not trusted, the TLS handshake failed, or only one side speaks
    /// TLS. Nothing was sent that the server could read.
    #[error("nothing was sent to {endpoint}: {reason}")]
    Tls {
        /// The endpoint.
        endpoint: String,
        /// The likely mistake.
        reason: TlsFailure,
        /// The cause.
        #[source]
        source: Source,
    },
    /// The connection broke before the response was complete. Has the [request
    /// id](Self::request_id), if that arrived.
    #[error("the connection broke before the answer was complete{}", suffix(.1.as_deref()))]
    Disconnected(#[source] Source, Option<String>),
    /// The response exceeds the client's size limit.
    #[error(
        "the answer is longer than {bytes_max} bytes: ask for less, or raise `response_bytes_max`"
    )]
    ResponseTooLarge {
        /// The limit, set by
        /// [`ClientBuilder::response_bytes_max`](crate::ClientBuilder::response_bytes_max).
        bytes_max: usize,
    },
    /// The response is not a valid K2V response. Has its [request id](Self::request_id), if any.
    #[error("this is not the answer of a K2V server{}", suffix(.1.as_deref()))]
    InvalidResponse(#[source] InvalidResponse, Option<String>),
    /// The arguments are invalid. Nothing was sent.
    #[error(transparent)]
    InvalidArgument(#[from] InvalidArgument),
    /// The write may or may not have been applied, and may still be applied later. The cause is
    /// inside.
    #[error("the outcome of the write is unknown{}", suffix(.0.request_id()))]
    OutcomeUnknown(#[source] Box<Error>),
    /// Other writers were faster in every round of an update, or kept adding values while siblings
    /// were resolved.
    #[error("other writers changed the item in each of {rounds} rounds")]
    Contended {
        /// How often the item was read and written.
        rounds: u32,
    },
    /// Each pass of [`delete_partitions`](crate::Bucket::delete_partitions) found new items. Those
    /// are deleted, but more may have arrived.
    #[error(
        "items are still being written under {prefix:?}: stop or revoke their writers, and delete again"
    )]
    StillWritten {
        /// The prefix of the partitions.
        prefix: String,
    },
    /// The lease of a lock ended while work ran under it, or the lock was deleted. Another client
    /// may hold it. The source is the last error since the lease was renewed.
    #[error("the lock was lost before the work was done")]
    LockLost(#[source] Option<Box<Error>>),
    /// A job's lease ended before the worker was done. It is never returned: the queue
    /// [reports](crate::Queue::on_interruption) it, once for each delivery.
    #[error(
        "job {name:?} has lost its lease, and may run again: a blocked runtime stops the renewals \
         of `keep` and `jobs`, as does an outage. Move long work to `spawn_blocking`, or choose a \
         longer lease"
    )]
    LeaseLost {
        /// The job's name.
        name: String,
    },
    /// The item has several live values, where one is needed.
    #[error("the item holds {count} concurrent values: resolve them first")]
    Conflict {
        /// The number of live values.
        count: usize,
    },
    /// A stored value is not the JSON of the wanted type.
    #[error("the stored value is not JSON of the wanted type")]
    Json(#[source] serde_json::Error),
    /// The server lacks Troupe's extensions of K2V: it sent no ETag, or no stream of events.
    /// Nothing was written.
    #[error("the server supports neither transactions, nor conditions, nor expiry, nor events")]
    Unsupported,
}

/// The errors, grouped by what a caller can do. Only after the last may a write have been applied.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[expect(
    clippy::exhaustive_enums,
    reason = "each new error joins one of these classes"
)]
pub enum ErrorClass {
    /// The call is wrong for this server or this data, and would fail again.
    InvalidRequest,
    /// The call was served, but the stored value does not parse. Its writer is at fault, or the type
    /// has changed.
    InvalidData,
    /// The credentials do not allow the call.
    Denied,
    /// A condition did not hold: read again and decide.
    PreconditionFailed,
    /// The call could not be served now, and can be repeated.
    Unavailable,
    /// The write may or may not have been applied: read to find out.
    OutcomeUnknown,
}

/// Why client and server did not agree on TLS.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum TlsFailure {
    /// The endpoint is `http`, and its first answer is not HTTP.
    #[error("the port seems to expect TLS, so use https:// or k2vs:// instead")]
    TlsExpected,
    /// The endpoint is `https`, and its answer is not TLS.
    #[error("the port does not speak TLS, so use http:// or k2v:// instead")]
    NoTls,
    /// See [`ClientBuilder::root_certificates_pem`](crate::ClientBuilder::root_certificates_pem).
    #[error("its certificate is not trusted, because no known authority has signed it")]
    UnknownAuthority,
    /// The certificate does not list the endpoint's host.
    #[error("its certificate does not list this host in `subjectAltName`")]
    WrongName,
    /// The server presents the certificate of an authority, which `openssl req -x509` makes by
    /// default.
    #[error(
        "its certificate is that of an authority, which cannot identify a server. Make it again \
         with `-addext basicConstraints=critical,CA:FALSE`"
    )]
    AuthorityAsServer,
    /// Any other, such as an expired certificate. The error's source names it.
    #[error("the TLS handshake failed")]
    Other,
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

    /// The `x-amz-request-id` of the answer that caused the error. The servers' logs name the
    /// request by it.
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
        let Self::SlowDown(remote) = self else {
            return None;
        };
        Some(remote.pause())
    }

    /// The class of the error.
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
            Self::Connect { .. } | Self::NoCredentials(_) => Failure::NotSent,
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

    /// Whether no node has served the attempt. A refusal is a service.
    pub(crate) fn is_outage(&self) -> bool {
        self.class() == ErrorClass::Unavailable
            && !matches!(self, Self::SlowDown(_) | Self::InsufficientStorage(_))
    }

    /// Whether the error is transient: caused by the server and not by the request, so that waiting
    /// can help.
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
    /// The token of a missing item.
    pub token: Option<CausalityToken>,
    /// The ETag of a missing item.
    pub etag: Option<ETag>,
    /// The items whose conditions or additions failed.
    pub failed: Vec<FailedCondition>,
    /// Whether nothing was stored, as `x-troupe-applied: no` or the status says.
    pub is_unapplied: bool,
    /// The server's time in Unix seconds, if it refused the request because the clocks are too far
    /// apart.
    pub server_time: Option<u64>,
    /// The server's region; empty if the response had none.
    pub region: String,
    /// The header `x-amz-request-id`, by which the servers' logs name the request.
    pub request_id: Option<String>,
    /// The header `Retry-After`.
    pub retry_after: Option<Duration>,
}

impl RemoteError {
    /// Whether the answer is not a K2V server's, but that of a proxy or a captive portal: it has no
    /// code.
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
        write!(
            f,
            " {}",
            if self.is_from_proxy() {
                "from something that is no K2V server"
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

/// Classifies an error response. A foreign one is an outage, unless it names the request's size or
/// rate.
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
    /// The status has no meaning for this call.
    #[error("the status {0} has no meaning for this call")]
    Status(StatusCode),
    /// The causality token is missing or not text.
    #[error("the answer carries no causality token")]
    NoToken,
    /// The answer to a write has no ETag, so the server has ignored the write's condition and
    /// expiry.
    #[error(
        "the answer carries no ETag: the server has stored a plain write, without condition or expiry"
    )]
    NoETag,
    /// The result of an operation lacks a field.
    #[error("the result of an operation has no `{0}`")]
    MissingField(&'static str),
    /// The times of expiry are malformed, or are not one for each value.
    #[error("the times of expiry do not fit the values")]
    Expiry,
    /// The content type is neither JSON nor a value.
    #[error("the content type is neither `application/json` nor `application/octet-stream`")]
    ContentType,
    /// The JSON does not have the shape that the call promises.
    #[error("the JSON does not have the shape that the call promises")]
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
    #[error("the listing does not move on")]
    NoProgress,
    /// An item without any value, not even a tombstone.
    #[error("the item has no value, not even a tombstone")]
    NoValues,
    /// The response announces more results but not where they start.
    #[error("the answer says that there is more, but not where it starts")]
    NoNextStart,
}

/// Why arguments cannot be sent.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum InvalidArgument {
    /// The endpoint is not an `http` or `https` URL with a host and a valid port.
    #[error(
        "the endpoint is not a URL of the form `http://host:port` or `https://host:port`, nor several with commas between them"
    )]
    Endpoint,
    /// The endpoint has a path, a query or user information.
    #[error("the endpoint must be scheme, host and port only: a signature covers the path")]
    EndpointPath,
    /// The connection URL is malformed. It is not shown, because it holds the secret.
    #[error(
        "K2V_URL must look like k2v://KEY:SECRET@HOST:PORT,HOST:PORT/BUCKET?region=REGION, with k2vs for TLS: \
         percent-encode @ / ? # and % within a part"
    )]
    ConnectionUrl,
    /// Two environment variables contradict each other.
    #[error("{url} and {other} name different {what}: unset one of them")]
    Contradiction {
        /// The variable of the connection URL.
        url: &'static str,
        /// The other variable.
        other: &'static str,
        /// `servers` or `buckets`.
        what: &'static str,
    },
    /// An environment variable that a client is made from is not set, or empty.
    #[error("the environment variable {name} is not set: give it {meaning}")]
    MissingVariable {
        /// The variable.
        name: &'static str,
        /// A description of its expected value.
        meaning: &'static str,
    },
    /// An environment variable is not UTF-8. The source error is omitted, because it would reveal
    /// the secret.
    #[error("the environment variable {name} is not UTF-8")]
    VariableNotUnicode {
        /// The variable.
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
        "the {what} holds a line end or another control character: is there more in its file or variable?"
    )]
    SeveralLines {
        /// The name of the setting.
        what: &'static str,
    },
    /// The region, key or secret holds characters that cannot be sent.
    #[error("the region or the access key holds characters that cannot be sent in a header")]
    Credentials(#[source] http::header::InvalidHeaderValue),
    /// The user agent holds characters that cannot be sent.
    #[error("the user agent holds characters that cannot be sent in a header")]
    UserAgent(#[source] http::header::InvalidHeaderValue),
    /// A bucket name is empty.
    #[error("the bucket name is empty")]
    EmptyBucket,
    /// A URL was given as a bucket name. Sending it would put its secret into logs.
    #[error("the bucket name is a URL: open that with `Bucket::from_url`")]
    UrlAsBucket,
    /// A partition key is empty.
    #[error("the partition key is empty")]
    EmptyPartitionKey,
    /// A sort key is empty.
    #[error("the sort key is empty")]
    EmptySortKey,
    /// A bound of a range to delete or to take from is empty, which usually comes from a variable
    /// that was not set.
    #[error("the {name} of the range is empty: leave it out if the range has none")]
    EmptyBound {
        /// `prefix`, `start` or `end`.
        name: &'static str,
    },
    /// The prefix of a delegation or of a watch of partitions is empty.
    #[error(
        "the prefix is empty: for the whole bucket, use `Scope::AllPartitions` or `watch_all_partitions`"
    )]
    EmptyPrefix,
    /// The subject of temporary credentials is empty, too long, or has a control character.
    #[error(
        "a subject has 1 to {} bytes and no control characters",
        crate::limits::SUBJECT_BYTES_MAX
    )]
    Subject,
    /// A causality token is empty.
    #[error("the causality token is empty: the read that it should come from may have failed")]
    EmptyToken,
    /// A causality token holds characters that no server puts into one.
    #[error("the causality token holds characters that cannot be sent")]
    Token(#[source] http::header::InvalidHeaderValue),
    /// An ETag is empty, or holds characters that no server puts into one.
    #[error("the ETag is empty or malformed: the read that it should come from may have failed")]
    ETag,
    /// A write has both a causality token and a condition.
    #[error(
        "a write takes a causality token or a condition, not both: a condition replaces all values"
    )]
    TokenAndCondition,
    /// A value has no JSON form.
    #[error("the value has no JSON form")]
    Value(#[source] serde_json::Error),
    /// The function of [`update_json`](crate::Partition::update_json) has returned `None`, or
    /// something else that is `null` in JSON.
    #[error(
        "the update would store `null`: with `try_update_json`, return `Edit::Delete`, `Edit::Keep` or `Edit::Set`"
    )]
    NullUpdate,
    /// A deletion has an expiry.
    #[error("a deletion takes no expiry: to delete later, write the value with one")]
    ExpiringDeletion,
    /// A lease or a window is zero.
    #[error("the {name} is zero: give it a duration")]
    ZeroDuration {
        /// `lease` or `window`.
        name: &'static str,
    },
    /// A hit costs nothing, or more than any window allows.
    #[error("the cost of a hit must be from 1 to the limit, which is {limit}")]
    Cost {
        /// The limit of a window.
        limit: u32,
    },
    /// A queue would move jobs that were never tried, or would move them to itself.
    #[error("dead letters need at least one attempt, and another partition than the queue's")]
    DeadLetter,
    /// A presigned URL would be valid for longer than servers accept.
    #[error("a presigned URL is valid for seven days at most")]
    PresignedValidity,
    /// The client's credentials are temporary, and were asked to delegate.
    #[error(
        "temporary credentials cannot be delegated further: use the access key that they come from"
    )]
    AlreadyDelegated,
    /// A method that makes no request needs credentials, and their function must be asked first.
    #[error("the client has no current credentials: await `load_credentials` first")]
    CredentialsNotLoaded,
    /// No root certificate could be loaded from the system.
    #[error("the system has no usable root certificate: pass one with `root_certificates_pem`")]
    NoSystemRoots(#[source] Option<rustls_native_certs::Error>),
    /// The PEM text cannot be read.
    #[error("the root certificates are not PEM")]
    Pem(#[source] rustls::pki_types::pem::Error),
    /// The PEM text holds no usable certificate.
    #[error("the PEM text holds no usable certificate")]
    NoCertificate,
    /// The query cannot be written as JSON.
    #[error("the query cannot be written as JSON")]
    Json(#[source] serde_json::Error),
    /// The TLS library and its cryptography provider have no protocol version in common.
    #[error("TLS offers no usable protocol version")]
    TlsVersions(#[source] rustls::Error),
    /// The requested address is too long for a URL.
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
