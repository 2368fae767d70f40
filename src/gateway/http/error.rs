//! The errors of the K2V API, and their mapping to HTTP status codes and response bodies.

use super::delegation::PolicyError;
use super::json::{push_number, push_string};
use super::k2v::accept::NotAcceptable;
use super::k2v::item_version::ItemVersion;
use super::k2v::listing::ListingError;
use super::limits::{
    ERROR_MESSAGE_BYTES_MAX, ERROR_PATH_BYTES_MAX, IDEMPOTENCY_KEY_DIGITS, WATCH_ID_BYTES_MAX,
    WATCH_ID_PARTS_MAX,
};
use super::query::{PercentError, QueryError};
use super::route::RouteError;
use super::sigv4::{Mismatch, SigV4Error};
use crate::call::{Access, Call};
use crate::edge::NOT_APPLIED;
use crate::rate::RateExceeded;
use actix_web::HttpResponse;
use actix_web::http::StatusCode;
use actix_web::http::header::{CONTENT_TYPE, HeaderName, HeaderValue, RETRY_AFTER};
use std::borrow::Cow;
use troupe_base::blocking::BlockingError;
use troupe_base::cluster_time::TimeUnknown;
use troupe_base::ids::KeyError;
use troupe_base::limits::{IDEMPOTENCY_PURGE_INTERVAL_S, TAKE_ITEMS_MAX};
use troupe_base::process::{MachinePaused, cluster_now};
use troupe_base::request_context::current_correlation_id;
use troupe_causality::{MarkerError, TokenError};
use troupe_control::PartitionScope;
use troupe_quorum::ReadError;
use troupe_shard::{PollError, WriteError};

const INVALID: (StatusCode, &str) = (StatusCode::BAD_REQUEST, "InvalidRequest");
const NOT_TEXT: (StatusCode, &str) = (StatusCode::BAD_REQUEST, "InvalidUtf8String");
const KEY_TOO_LONG: (StatusCode, &str) = (StatusCode::BAD_REQUEST, "KeyTooLong");
const UNAVAILABLE: (StatusCode, &str) = (StatusCode::SERVICE_UNAVAILABLE, "ServiceUnavailable");
const PRECONDITION_FAILED: (StatusCode, &str) =
    (StatusCode::PRECONDITION_FAILED, "PreconditionFailed");

/// The reason why a K2V request failed. After a 4xx error, the request had no effect. A 503
/// response states whether the request may have had an effect.
#[derive(Debug, thiserror::Error)]
pub enum ApiError {
    #[error(transparent)]
    Signature(#[from] SigV4Error),
    /// The signature does not match. Contains a diagnosis of the likely cause.
    #[error(transparent)]
    Mismatch(Mismatch),
    #[error("these credentials may not {} this bucket, or there is no bucket of this name", access_verb(*.needed))]
    Forbidden { needed: Access },
    /// The request accesses a partition outside the prefix that the credentials permit.
    #[error("these credentials may {} only {scope}", access_verb(*.needed))]
    OutsidePrefix {
        needed: Access,
        scope: PartitionScope,
    },
    /// The signature is valid, but the session token does not contain a valid policy.
    #[error(transparent)]
    Policy(#[from] PolicyError),
    #[error("the temporary credentials have expired: get new ones")]
    ExpiredToken,
    /// The `issued` time of the temporary credentials is in the future. This has the error code
    /// `ExpiredToken`, so that clients renew their credentials after the clocks have been
    /// corrected.
    #[error(
        "the temporary credentials are dated in the future: get new ones. If those are refused too, \
         check their issuer's clock, and that \"issued\" counts Unix milliseconds"
    )]
    IssuedAhead,
    #[error(
        "the temporary credentials were revoked: get new ones, whose policy has a later \"issued\""
    )]
    RevokedToken,
    /// A `Revoke` call was made with temporary credentials, or with a presigned URL whose signature
    /// does not cover the body.
    #[error("a revocation and its body must be signed with the access key's own secret")]
    MayNotRevoke,
    /// A rate limit of the access key or of its user is exceeded.
    #[error(transparent)]
    SlowDown(#[from] RateExceeded),
    #[error("there is no bucket of this name")]
    NoSuchBucket,
    #[error("the item was never written")]
    NoSuchKey(ItemVersion),
    #[error("the item is not what 'if-match' or 'if-none-match' expects: nothing was done")]
    PreconditionFailed(ItemVersion),
    /// The conditions on some items of a batch or transaction are not met. `failed` is a JSON list
    /// of these items.
    #[error("an item {problem}: nothing of the request was stored")]
    BatchPreconditionFailed {
        failed: Vec<u8>,
        problem: &'static str,
    },
    #[error("a condition must be \"absent\", \"exists\" or an ETag as it was received")]
    IfField,
    /// A batch with a condition violates `rule`, and so cannot be applied atomically.
    #[error("a batch with a condition must {rule}")]
    ConditionalBatch { rule: &'static str },
    /// The path does not parse, or no call is defined for it.
    #[error(transparent)]
    Route(#[from] RouteError),
    #[error(transparent)]
    Query(#[from] QueryError),
    #[error("the query parameter '{name}' {rule}")]
    Parameter {
        name: &'static str,
        rule: &'static str,
    },
    #[error("the header '{name}' {rule}")]
    Header {
        name: &'static str,
        rule: &'static str,
    },
    #[error(
        "{call:?} does not take the query parameter '{name}', only '{}': nothing was done, send the request without it",
        taken.join("', '")
    )]
    UnusedParameter {
        call: Call,
        name: String,
        taken: &'static [&'static str],
    },
    #[error(
        "{call:?} does not take the header '{name}': nothing was done, send the request without it"
    )]
    UnusedHeader { call: Call, name: HeaderName },
    #[error(
        "{call:?} takes no body with this method: nothing was done, send the request without it"
    )]
    UnusedBody { call: Call },
    /// A write has both a causality token and a condition. A conditional write replaces all values,
    /// including values that the token does not cover.
    #[error(
        "a write takes a causality token or a condition, which replaces all values: send one of them"
    )]
    TokenAndCondition,
    /// A batch item is a deletion, but has `ttl` or `expires`.
    #[error(
        "a deletion takes neither 'ttl' nor 'expires': to change an expiry, send the value in 'v' again"
    )]
    ExpiringDeletion,
    /// The request has an HTTP header that no call supports and that is unsafe to ignore, such as
    /// `If-Unmodified-Since`.
    #[error(
        "the header '{name}' is not supported: nothing was done. Single items take 'if-match' and \
         'if-none-match', and the items of a batch take \"if\""
    )]
    Condition { name: HeaderName },
    /// The request has a `Content-Encoding`. Accepting it would store the compressed bytes, and
    /// later return them without that header.
    #[error("the header 'content-encoding' is not supported: send the body as it is to be stored")]
    ContentEncoding,
    /// A partition key or sort key is empty or too long.
    #[error(transparent)]
    Key(#[from] KeyError),
    /// The causality token was not issued by this cluster.
    #[error(transparent)]
    Token(#[from] TokenError),
    /// A deletion has a causality token that Garage issued. Such a token covers no value in this
    /// cluster, so nothing would be deleted.
    #[error(
        "the causality token is Garage's, so nothing was deleted: read the item again, and delete \
         it with the token from that response"
    )]
    DeletionWithGarageToken,
    /// The seen marker was not issued by this cluster.
    #[error(transparent)]
    Marker(#[from] MarkerError),
    #[error(transparent)]
    Listing(#[from] ListingError),
    #[error(transparent)]
    NotAcceptable(#[from] NotAcceptable),
    #[error("the body cannot be read: {0}")]
    Json(serde_json::Error),
    #[error("the body is not valid UTF-8")]
    BodyNotText,
    #[error("element {at} of the list, counted from 0: {cause}")]
    Element { at: usize, cause: Box<ApiError> },
    #[error("the value is not base64 (standard alphabet, with padding)")]
    Base64,
    #[error("a list may have at most {elements_max} elements: send several requests")]
    TooManyElements { elements_max: usize },
    #[error("a request body may have at most {bytes_max} bytes")]
    BodyTooLarge { bytes_max: usize },
    #[error(
        "with the rate limit of these credentials, a request body may have at most {bytes_max} \
         bytes: split the request"
    )]
    BodyBeyondRate { bytes_max: usize },
    #[error("a value may have at most {bytes_max} bytes")]
    ValueTooLarge { bytes_max: usize },
    #[error("the body came too slowly: nothing was stored")]
    BodyTimeout,
    #[error("the body ended before it was complete, or is badly framed: nothing was stored")]
    BodyIncomplete,
    /// The memory budget for request bodies is exhausted.
    #[error("too many large requests are in flight: nothing was stored, try again")]
    BodiesBusy,
    /// The memory budget for bodies that must be read before their signature can be verified is
    /// exhausted.
    #[error(
        "too many large requests without x-amz-content-sha256 are in flight: nothing was stored, \
         try again, or send that header"
    )]
    UnprovenBodiesBusy,
    #[error(
        "this access key or user is using its whole share of the node's `connections_max`: \
         nothing was stored, try again with fewer requests or polls at a time"
    )]
    ShareUsedUp,
    /// The memory budget for responses is exhausted by responses that clients have not read yet.
    #[error(
        "too many large responses are waiting to be read by their clients: finish reading your \
         pending responses, and try again"
    )]
    AnswersBusy,
    /// The background thread that hashes or parses a large body failed.
    #[error(transparent)]
    BodyThread(#[from] BlockingError),
    #[error("no CORS rule of the bucket allows this origin, method and headers")]
    CorsForbidden,
    /// The node has no role or has lost contact with the majority, so its view of keys and
    /// permissions may be stale.
    #[error(
        "this node has not heard from a majority of the cluster's nodes lately, or has no role: nothing was done, ask another node"
    )]
    CutOff,
    #[error("this node's disk has completed no write for seconds: ask another node")]
    DiskStalled,
    #[error("the bucket is being deleted and takes no writes: nothing was stored")]
    BucketClosing,
    /// The deletion of the bucket began between the last permission check and the commit of the
    /// write.
    #[error("the deletion of the bucket began during the write: the write may or may not be kept")]
    BucketClosedMeanwhile,
    #[error(
        "the revocations of this access key have used up their {bytes_max} bytes, nothing was revoked: have an operator run `troupe key revoke`, and raise the key's limit of stored bytes above that size"
    )]
    TooManyRevocations { bytes_max: u64 },
    /// The write was not acknowledged.
    #[error(transparent)]
    Write(#[from] WriteError),
    #[error("{}", read_message(.0))]
    Read(#[from] ReadError),
    #[error(
        r#"'partitions' must be a JSON list of one or more partition keys, such as ["notes","tags"], and cannot be combined with 'prefix'"#
    )]
    WatchedPartitions,
    #[error("a watch accepts '{option}' only {with} 'partitions'")]
    WatchOption {
        option: &'static str,
        /// Either "with" or "without".
        with: &'static str,
    },
    #[error(
        "an event id may have {WATCH_ID_BYTES_MAX} bytes and {WATCH_ID_PARTS_MAX} parts: join fewer ids and stamps, and add the others to the id that this watch returns"
    )]
    EventIdTooLong,
    #[error("the 'limit' of a take must be 1 to {TAKE_ITEMS_MAX}")]
    TakeLimit,
    /// A transaction, a `Take` or a conditional write was not acknowledged, and may or may not have
    /// taken effect.
    #[error(
        "the request may or may not have taken effect: if it has an id, send it again to get its \
         result"
    )]
    TransactionUnknown(WriteError),
    #[error("a transaction must {rule}")]
    Transaction { rule: &'static str },
    #[error(
        "the signature of a pipeline must cover its body: sign the body's SHA-256, not UNSIGNED-PAYLOAD"
    )]
    UnsignedPipeline,
    /// An operation of a transaction has an invalid combination of fields.
    #[error("the operation is invalid: {rule}")]
    Operation { rule: &'static str },
    /// The JSON field or query parameter `name` violates `rule`.
    #[error("'{name}' {rule}")]
    Field {
        name: &'static str,
        rule: &'static str,
    },
    #[error("'{name}' must be {min} to {max} seconds")]
    Duration {
        name: &'static str,
        min: String,
        max: String,
    },
    /// The name of a job is too long to fit into the job's sort key.
    #[error("the name of a job may have at most {bytes_max} bytes")]
    JobNameTooLong { bytes_max: usize },
    #[error(
        "'id' must be the time in Unix milliseconds, '-', and {} to {} random hex digits",
        IDEMPOTENCY_KEY_DIGITS.start(), IDEMPOTENCY_KEY_DIGITS.end()
    )]
    IdempotencyKey,
    /// The timestamp in the idempotency key is too far in the future, so its idempotency record
    /// would have to be kept for too long.
    #[error(
        "the time in 'id' is too far ahead of the node's time, which is in the response header \
         'date': nothing was done"
    )]
    IdempotencyKeyTooNew,
    /// A write without a condition has an idempotency key. Such writes store no idempotency record,
    /// so retries cannot be deduplicated.
    #[error(
        "'id' needs a condition, because a plain write takes effect each time it is sent: use Transact"
    )]
    IdWithoutCondition,
    #[error("only part of the batch may have been stored: send it again")]
    PartlyWritten,
    #[error("only some of the items were deleted: send the request again")]
    PartlyDeleted,
    /// The node lost contact with the cluster during a batch write, so the batch cannot be
    /// acknowledged. See [`troupe_data_plane::Replicas::was_cut_off`].
    #[error("this node was cut off from the others during the batch, which may have been stored")]
    BatchCutOff,
    #[error(transparent)]
    Paused(#[from] MachinePaused),
}

impl ApiError {
    /// Adds the position `at` of the element that caused this error in a list of `length` elements.
    ///
    /// Returns the error unchanged if the list has one element, because the client libraries send a
    /// call on a single item as such a list, and their caller has written no list.
    pub(super) fn in_element(self, at: usize, length: usize) -> Self {
        if length == 1 {
            return self;
        }
        Self::Element {
            at,
            cause: Box::new(self),
        }
    }

    /// Returns the HTTP status, and the error code for the response body.
    fn status_and_code(&self) -> (StatusCode, &'static str) {
        use ApiError as E;
        match self {
            E::Signature(error) => signature_status(error),
            E::Mismatch(Mismatch::Host { .. }) => (StatusCode::FORBIDDEN, "HostRewritten"),
            E::Mismatch(_)
            | E::Forbidden { .. }
            | E::OutsidePrefix { .. }
            | E::CorsForbidden
            | E::MayNotRevoke => (StatusCode::FORBIDDEN, "AccessDenied"),
            E::Policy(_) => (StatusCode::BAD_REQUEST, "InvalidToken"),
            E::ExpiredToken | E::IssuedAhead => (StatusCode::FORBIDDEN, "ExpiredToken"),
            E::RevokedToken => (StatusCode::FORBIDDEN, "RevokedToken"),
            E::SlowDown(_) => (StatusCode::TOO_MANY_REQUESTS, "SlowDown"),
            E::NoSuchBucket => (StatusCode::NOT_FOUND, "NoSuchBucket"),
            E::NoSuchKey(_) => (StatusCode::NOT_FOUND, "NoSuchKey"),
            E::PreconditionFailed(_) | E::BatchPreconditionFailed { .. } => PRECONDITION_FAILED,
            E::Route(RouteError::Path(error)) | E::Query(QueryError::Encoding(error)) => {
                match error {
                    PercentError::Escape => INVALID,
                    PercentError::Utf8 => NOT_TEXT,
                }
            }
            E::Key(error) | E::Listing(ListingError::Key(error)) => match error {
                KeyError::Empty(_) => INVALID,
                KeyError::TooLong { .. } => KEY_TOO_LONG,
            },
            E::Token(_) | E::DeletionWithGarageToken => (StatusCode::BAD_REQUEST, "CausalityToken"),
            E::JobNameTooLong { .. } => KEY_TOO_LONG,
            E::IdempotencyKeyTooNew => (StatusCode::BAD_REQUEST, "IdempotencyKeyTooNew"),
            E::BodyNotText => NOT_TEXT,
            E::NotAcceptable(_) => (StatusCode::NOT_ACCEPTABLE, "NotAcceptable"),
            E::Element { cause, .. } => cause.status_and_code(),
            E::Route(_)
            | E::Query(_)
            | E::Parameter { .. }
            | E::Header { .. }
            | E::UnusedParameter { .. }
            | E::UnusedHeader { .. }
            | E::UnusedBody { .. }
            | E::TokenAndCondition
            | E::ExpiringDeletion
            | E::Marker(_)
            | E::Listing(_)
            | E::Json(_)
            | E::Base64
            | E::IfField
            | E::TakeLimit
            | E::Transaction { .. }
            | E::UnsignedPipeline
            | E::Operation { .. }
            | E::Field { .. }
            | E::Duration { .. }
            | E::IdempotencyKey
            | E::IdWithoutCondition
            | E::WatchedPartitions
            | E::WatchOption { .. }
            | E::EventIdTooLong
            | E::ConditionalBatch { .. }
            | E::TooManyElements { .. }
            | E::BodyIncomplete => INVALID,
            E::BodyTooLarge { .. } | E::BodyBeyondRate { .. } | E::ValueTooLarge { .. } => {
                (StatusCode::PAYLOAD_TOO_LARGE, "EntityTooLarge")
            }
            E::Condition { .. } => (StatusCode::NOT_IMPLEMENTED, "NotImplemented"),
            E::ContentEncoding => (StatusCode::UNSUPPORTED_MEDIA_TYPE, "UnsupportedMediaType"),
            E::BodyTimeout => (StatusCode::REQUEST_TIMEOUT, "RequestTimeout"),
            E::Write(error) => write_status(error),
            E::TooManyRevocations { .. } => (StatusCode::FORBIDDEN, "QuotaExceeded"),
            E::BucketClosing => (StatusCode::CONFLICT, "OperationAborted"),
            E::Read(error) => read_status(error),
            E::CutOff
            | E::DiskStalled
            | E::BucketClosedMeanwhile
            | E::BodiesBusy
            | E::UnprovenBodiesBusy
            | E::ShareUsedUp
            | E::AnswersBusy
            | E::BodyThread(_)
            | E::TransactionUnknown(_)
            | E::PartlyWritten
            | E::BatchCutOff
            | E::Paused(_)
            | E::PartlyDeleted => UNAVAILABLE,
        }
    }

    pub fn status(&self) -> StatusCode {
        self.status_and_code().0
    }

    /// Returns the error code for the response body, such as `AccessDenied`.
    pub(crate) fn code(&self) -> &'static str {
        self.status_and_code().1
    }

    /// Returns whether this error is a 503 that guarantees that nothing was stored. Errors that are
    /// not explicitly listed give no such guarantee.
    fn is_safe_to_retry(&self) -> bool {
        use ApiError as E;
        let is_not_applied = matches!(self, E::Write(error) if error.is_certainly_not_stored())
            || matches!(self, E::Element { cause, .. } if cause.is_safe_to_retry())
            || matches!(
                self,
                E::Read(_)
                    | E::CutOff
                    | E::DiskStalled
                    | E::BodiesBusy
                    | E::UnprovenBodiesBusy
                    | E::ShareUsedUp
                    | E::AnswersBusy
                    | E::BodyThread(_)
            );
        is_not_applied && self.status() == StatusCode::SERVICE_UNAVAILABLE
    }

    /// Returns the internal cause of the error, if there is one. The cause is logged, but not sent
    /// to the client.
    fn inner_cause(&self) -> Option<String> {
        if let ApiError::Read(ReadError::Store(error)) = self {
            return Some(error.to_string());
        }
        if let ApiError::Write(error) | ApiError::TransactionUnknown(error) = self {
            return std::error::Error::source(error).map(ToString::to_string);
        }
        None
    }

    /// Logs the cause that is hidden from the client, if there is one.
    pub fn log(&self, event: &str) {
        if let Some(cause) = self.inner_cause() {
            log::error!("{event}: {self}: {cause}");
        }
    }

    /// Builds the HTTP response for this error, with the JSON body
    /// `{"code","message","region","path","requestId"}`. Also logs the error's internal cause, if
    /// there is one.
    pub fn response(&self, region: &str, raw_path: &str) -> HttpResponse {
        self.log("a request failed");
        let (status, code) = self.status_and_code();

        let mut body = Vec::with_capacity(256);
        body.extend_from_slice(br#"{"code":"#);
        push_string(&mut body, code);
        body.extend_from_slice(br#","message":"#);
        push_string(
            &mut body,
            &abridged(&self.to_string(), ERROR_MESSAGE_BYTES_MAX),
        );
        body.extend_from_slice(br#","region":"#);
        push_string(&mut body, region);
        body.extend_from_slice(br#","path":"#);
        push_string(&mut body, &abridged(raw_path, ERROR_PATH_BYTES_MAX));
        if let Some(id) = current_correlation_id() {
            body.extend_from_slice(br#","requestId":"#);
            push_string(&mut body, &id.to_string());
        }
        if let ApiError::BatchPreconditionFailed { failed, .. } = self {
            body.extend_from_slice(br#","failed":"#);
            body.extend_from_slice(failed);
        }
        // Include the server's time, so that the client can correct for its clock skew.
        if matches!(
            self,
            ApiError::Signature(SigV4Error::TimeTooSkewed { .. } | SigV4Error::Expired)
        ) {
            body.extend_from_slice(br#","serverTime":"#);
            push_number(&mut body, cluster_now().0 / 1000);
        }
        body.push(b'}');

        let mut response = HttpResponse::build(status);
        if let ApiError::NoSuchKey(version) | ApiError::PreconditionFailed(version) = self {
            response = version.response(status);
        }
        if let ApiError::SlowDown(exceeded) = self {
            response.insert_header((RETRY_AFTER, exceeded.retry_after_s()));
        }
        if matches!(self, ApiError::Write(WriteError::TooManyIdempotencyRecords)) {
            response.insert_header((RETRY_AFTER, IDEMPOTENCY_PURGE_INTERVAL_S));
        }
        if self.is_safe_to_retry() {
            response.insert_header(NOT_APPLIED);
        }
        response
            .insert_header((CONTENT_TYPE, HeaderValue::from_static("application/json")))
            .body(body)
    }
}

impl From<TimeUnknown> for ApiError {
    fn from(unknown: TimeUnknown) -> ApiError {
        ApiError::Read(unknown.into())
    }
}

/// Shortens `text` to about `bytes_max` bytes by replacing its middle with an ellipsis. The end is
/// kept because it usually states the violated rule or the position of the error.
fn abridged(text: &str, bytes_max: usize) -> Cow<'_, str> {
    if text.len() <= bytes_max {
        return Cow::Borrowed(text);
    }
    let start = &text[..text.floor_char_boundary(bytes_max / 2)];
    let end = &text[text.ceil_char_boundary(text.len() - bytes_max / 2)..];
    Cow::Owned(format!("{start}…{end}"))
}

fn read_status(error: &ReadError) -> (StatusCode, &'static str) {
    match error {
        ReadError::Poll(PollError::MarkerExpired) => (StatusCode::BAD_REQUEST, "SeenMarkerExpired"),
        ReadError::Poll(PollError::MarkerLost) => (StatusCode::BAD_REQUEST, "SeenMarkerLost"),
        ReadError::Unavailable
        | ReadError::DataLost
        | ReadError::Time(_)
        | ReadError::TooLarge(_)
        | ReadError::Poll(PollError::TooMany | PollError::Stopping) => UNAVAILABLE,
        ReadError::Store(_) => (StatusCode::INTERNAL_SERVER_ERROR, "InternalError"),
    }
}

/// Returns the client-facing message for a read error. The details of a storage error are omitted,
/// and only logged.
fn read_message(error: &ReadError) -> String {
    match error {
        ReadError::Store(_) => "the node cannot read its store".to_owned(),
        ReadError::Unavailable
        | ReadError::DataLost
        | ReadError::Time(_)
        | ReadError::TooLarge(_)
        | ReadError::Poll(_) => error.to_string(),
    }
}

fn write_status(error: &WriteError) -> (StatusCode, &'static str) {
    match error {
        WriteError::TooManyConcurrentValues { .. } | WriteError::TooManyConcurrentBytes { .. } => {
            (StatusCode::CONFLICT, "TooManyConcurrentValues")
        }
        WriteError::ConditionFailed(_) => PRECONDITION_FAILED,
        WriteError::QuotaExceeded(_) => (StatusCode::FORBIDDEN, "QuotaExceeded"),
        WriteError::BatchTooLarge { .. } => (StatusCode::PAYLOAD_TOO_LARGE, "EntityTooLarge"),
        WriteError::InsufficientStorage(_) => {
            (StatusCode::INSUFFICIENT_STORAGE, "InsufficientStorage")
        }
        WriteError::Unreadable(_) => (StatusCode::INTERNAL_SERVER_ERROR, "InternalError"),
        WriteError::TooManyIdempotencyRecords => (StatusCode::TOO_MANY_REQUESTS, "SlowDown"),
        WriteError::IdReused => (StatusCode::BAD_REQUEST, "IdempotencyKeyReused"),
        WriteError::IdExpired => (StatusCode::CONFLICT, "IdempotencyKeyExpired"),
        WriteError::Overloaded
        | WriteError::AnswerTooLarge { .. }
        | WriteError::NotHere
        | WriteError::Stopping
        | WriteError::NoLayout
        | WriteError::NoCoordinator
        | WriteError::Preempted
        | WriteError::NotAdmitted
        | WriteError::QueueFull
        | WriteError::OutOfCandidates
        | WriteError::Abandoned
        | WriteError::Yielded
        | WriteError::DataLost
        | WriteError::TimeUnknown
        | WriteError::Unknown(_) => UNAVAILABLE,
    }
}

fn signature_status(error: &SigV4Error) -> (StatusCode, &'static str) {
    match error {
        SigV4Error::NoCredentials | SigV4Error::AccessDenied => {
            (StatusCode::FORBIDDEN, "AccessDenied")
        }
        SigV4Error::TimeTooSkewed { .. } | SigV4Error::Expired => {
            (StatusCode::FORBIDDEN, "RequestTimeTooSkewed")
        }
        SigV4Error::Malformed { .. }
        | SigV4Error::WrongRegion { .. }
        | SigV4Error::WrongService
        | SigV4Error::WrongScopeDate => (StatusCode::BAD_REQUEST, "AuthorizationHeaderMalformed"),
        SigV4Error::InvalidSessionToken => (StatusCode::BAD_REQUEST, "InvalidToken"),
        SigV4Error::PayloadMismatch => (StatusCode::BAD_REQUEST, "InvalidDigest"),
        SigV4Error::CredentialsTwice
        | SigV4Error::RepeatedHeader { .. }
        | SigV4Error::RepeatedParameter { .. }
        | SigV4Error::MissingHeader { .. }
        | SigV4Error::MissingParameter { .. }
        | SigV4Error::InvalidDate
        | SigV4Error::InvalidExpires
        | SigV4Error::UnsignedHeader { .. }
        | SigV4Error::AbsentSignedHeader { .. }
        | SigV4Error::InvalidQueryEscape
        | SigV4Error::StreamingPayload
        | SigV4Error::InvalidPayloadHash => INVALID,
    }
}

fn access_verb(access: Access) -> &'static str {
    match access {
        Access::Read => "read",
        Access::Write => "write to",
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use troupe_shard::UnknownCause;

    #[test]
    fn a_caller_without_room_for_idempotency_records_is_told_to_slow_down() {
        let error = ApiError::from(WriteError::TooManyIdempotencyRecords);
        assert_eq!((error.status().as_u16(), error.code()), (429, "SlowDown"));
        assert_eq!(
            error
                .response("region", "/")
                .headers()
                .get(RETRY_AFTER)
                .unwrap(),
            "60"
        );
    }

    #[test]
    fn only_a_503_that_stored_nothing_is_marked_as_not_applied() {
        let is_marked = |error: ApiError| {
            error
                .response("region", "/")
                .headers()
                .contains_key(NOT_APPLIED.0)
        };
        assert!(is_marked(WriteError::NoCoordinator.into()) && is_marked(ApiError::CutOff));
        assert!(!is_marked(
            WriteError::Unknown(UnknownCause::Replicas).into()
        ));
        assert!(!is_marked(ApiError::PartlyWritten) && !is_marked(ApiError::PartlyDeleted));
        assert!(!is_marked(ApiError::BucketClosedMeanwhile));
    }
}
