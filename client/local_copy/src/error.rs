//! The one error type of a local copy. Its kinds and codes are those of the Python and JavaScript clients.

use std::time::Duration;

use serde::{Deserialize, Serialize};

/// The result of a call of a local copy.
pub type Result<T, E = Error> = std::result::Result<T, E>;

/// A failed local call, a failed request, or the reason why an edit is not sent.
///
/// The file stores errors without the details of their responses.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, thiserror::Error)]
#[error("{message}")]
pub struct Error {
    /// What may have happened.
    #[serde(rename = "name")]
    pub kind: ErrorKind,
    /// The server's error code, one of the constants in [`code`], or an empty string.
    pub code: String,
    /// A description for people.
    pub message: String,
    /// The HTTP status, if a response has arrived.
    #[serde(skip)]
    pub status: Option<u16>,
    /// How long the server has asked the client to wait, for [`ErrorKind::SlowDown`].
    #[serde(skip)]
    pub retry_after: Duration,
    /// The sort keys whose conditions have failed, for [`ErrorKind::PreconditionFailed`].
    #[serde(skip)]
    pub failed: Vec<String>,
}

/// Classifies an [`Error`] by what may have happened to the data.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum ErrorKind {
    /// The call is invalid, and retrying it will not help.
    InvalidRequest,
    /// The credentials or a quota do not allow the request.
    Denied,
    /// A condition of a write has failed, and nothing was stored.
    PreconditionFailed,
    /// No node could serve the request, and nothing was stored.
    Unavailable,
    /// The credentials have exceeded their rate limit.
    SlowDown,
    /// The write may or may not be stored.
    OutcomeUnknown,
    /// The state of an item or of the local copy prevents the call.
    Conflict,
    /// Any other error, such as a failure of the device's disk.
    #[serde(rename = "K2VError", other)]
    Other,
}

/// The error codes that a local copy creates or acts on.
pub mod code {
    /// The credentials lack a permission.
    pub const ACCESS_DENIED: &str = "AccessDenied";
    /// The local copy was closed or erased.
    pub const CLOSED: &str = "Closed";
    /// An edit keeps losing to concurrent writes.
    pub const CONTENDED: &str = "Contended";
    /// The device's disk is full. The call has changed nothing.
    pub const DEVICE_FULL: &str = "DeviceFull";
    /// The item exceeds the size limit of the server or of a proxy.
    pub const ENTITY_TOO_LARGE: &str = "EntityTooLarge";
    /// The edit waits for another edit of its group or its move, which was rejected or is held back.
    pub const HELD_BACK: &str = "HeldBack";
    /// The server's disks are full.
    pub const INSUFFICIENT_STORAGE: &str = "InsufficientStorage";
    /// The response did not come from a Troupe node, or was damaged.
    pub const INVALID_RESPONSE: &str = "InvalidResponse";
    /// The sort key exceeds the server's limit.
    pub const KEY_TOO_LONG: &str = "KeyTooLong";
    /// The server may already have the edit, which is held back until the item is set, deleted or reverted.
    pub const MAYBE_SENT: &str = "MaybeSent";
    /// The file or the partition is encrypted, and the local copy was opened without its key ring.
    pub const NEEDS_KEY: &str = "NeedsKey";
    /// A conflict waits for a process that has a merge function.
    pub const NEEDS_MERGE: &str = "NeedsMerge";
    /// A later library has written the file.
    pub const NEWER_VERSION: &str = "NewerVersion";
    /// The application's credentials function has failed.
    pub const NO_CREDENTIALS: &str = "NoCredentials";
    /// The item to move does not exist.
    pub const NO_SUCH_KEY: &str = "NoSuchKey";
    /// The item's partition has left the device since the application read the item.
    pub const NOT_DOWNLOADED: &str = "NotDownloaded";
    /// The file was created without encryption, and cannot be opened with a key ring.
    pub const NOT_ENCRYPTED: &str = "NotEncrypted";
    /// The write would exceed a quota.
    pub const QUOTA_EXCEEDED: &str = "QuotaExceeded";
    /// A response or an event exceeds the client's size limit.
    pub const RESPONSE_TOO_LARGE: &str = "ResponseTooLarge";
    /// SQLite or the operating system has failed for another reason than a full disk.
    pub const STORAGE_UNAVAILABLE: &str = "StorageUnavailable";
    /// A call of `sync` has reached its timeout.
    pub const TIMEOUT: &str = "Timeout";
    /// The item has as many siblings as the server allows.
    pub const TOO_MANY_CONCURRENT_VALUES: &str = "TooManyConcurrentValues";
    /// Requests with this large item break off while other requests succeed.
    pub const UNDELIVERABLE: &str = "Undeliverable";
    /// The local copy belongs to another bucket or cluster.
    pub const UNKNOWN_STORE: &str = "UnknownStore";
    /// The server's version of the item cannot be decrypted. The item keeps its last readable value.
    pub const UNREADABLE: &str = "Unreadable";
    /// The call cannot succeed because of unsent edits.
    pub const UNSENT: &str = "Unsent";
}

impl Error {
    /// Creates an error without the details of a response.
    pub fn new(kind: ErrorKind, code: impl Into<String>, message: impl Into<String>) -> Self {
        Self {
            kind,
            code: code.into(),
            message: message.into(),
            status: None,
            retry_after: Duration::ZERO,
            failed: Vec::new(),
        }
    }

    /// Returns whether the error indicates an outage. Rate limiting and a full server are not outages.
    pub fn is_outage(&self) -> bool {
        let is_failure = matches!(
            self.kind,
            ErrorKind::Unavailable | ErrorKind::OutcomeUnknown
        );
        is_failure
            && !matches!(self.status, Some(429 | 507))
            && self.code != code::RESPONSE_TOO_LARGE
    }

    pub(crate) fn invalid(message: impl Into<String>) -> Self {
        Self::new(ErrorKind::InvalidRequest, "", message)
    }

    pub(crate) fn unavailable(message: impl Into<String>) -> Self {
        Self::new(ErrorKind::Unavailable, "", message)
    }

    pub(crate) fn conflict(code: &str, message: impl Into<String>) -> Self {
        Self::new(ErrorKind::Conflict, code, message)
    }

    pub(crate) fn closed() -> Self {
        let message = "the local copy was closed or erased: open it again";
        Self::new(ErrorKind::InvalidRequest, code::CLOSED, message)
    }

    /// Returns the error as the file stores it.
    pub(crate) fn summary(&self) -> Self {
        Self::new(self.kind, &self.code, &self.message)
    }
}

impl ErrorKind {
    /// Returns the name of the corresponding exception class in Python.
    pub fn name(self) -> &'static str {
        match self {
            Self::InvalidRequest => "InvalidRequest",
            Self::Denied => "Denied",
            Self::PreconditionFailed => "PreconditionFailed",
            Self::Unavailable => "Unavailable",
            Self::SlowDown => "SlowDown",
            Self::OutcomeUnknown => "OutcomeUnknown",
            Self::Conflict => "Conflict",
            Self::Other => "K2VError",
        }
    }

    /// Returns the kind with this [`name`](Self::name), or [`Other`](Self::Other).
    pub fn from_name(name: &str) -> Self {
        serde_json::from_value(name.into()).unwrap_or(Self::Other)
    }
}
