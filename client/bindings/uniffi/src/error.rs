//! The error of all calls and callbacks.

use troupe_local_copy::{Error, ErrorKind};

pub(crate) type Result<T, E = CopyError> = std::result::Result<T, E>;

/// A failed call. `code` is the server's or the local copy's error code, such as `Unsent`, or is
/// empty.
#[derive(Clone, Debug, thiserror::Error, uniffi::Error)]
pub(crate) enum CopyError {
    /// The call is invalid, and retrying it will not help.
    #[error("{reason}")]
    InvalidRequest { code: String, reason: String },
    /// The credentials, a quota or the secret do not allow the call.
    #[error("{reason}")]
    Denied { code: String, reason: String },
    /// The server cannot be reached, or has not finished in time. The call can be repeated.
    #[error("{reason}")]
    Unavailable { code: String, reason: String },
    /// The state of an item or of the local copy prevents the call.
    #[error("{reason}")]
    Conflict { code: String, reason: String },
    /// Any other error, such as a full disk.
    #[error("{reason}")]
    Other { code: String, reason: String },
}

impl CopyError {
    pub(crate) fn other(cause: impl std::fmt::Display) -> Self {
        Error::new(ErrorKind::Other, "", cause.to_string()).into()
    }
}

impl From<Error> for CopyError {
    fn from(error: Error) -> Self {
        let Error {
            code,
            message: reason,
            ..
        } = error;
        match error.kind {
            ErrorKind::InvalidRequest => Self::InvalidRequest { code, reason },
            ErrorKind::Denied => Self::Denied { code, reason },
            ErrorKind::Unavailable | ErrorKind::SlowDown | ErrorKind::OutcomeUnknown => {
                Self::Unavailable { code, reason }
            }
            ErrorKind::Conflict | ErrorKind::PreconditionFailed => Self::Conflict { code, reason },
            ErrorKind::Other => Self::Other { code, reason },
        }
    }
}

impl From<CopyError> for Error {
    fn from(error: CopyError) -> Self {
        match error {
            CopyError::InvalidRequest { code, reason } => {
                Self::new(ErrorKind::InvalidRequest, code, reason)
            }
            CopyError::Denied { code, reason } => Self::new(ErrorKind::Denied, code, reason),
            CopyError::Unavailable { code, reason } => {
                Self::new(ErrorKind::Unavailable, code, reason)
            }
            CopyError::Conflict { code, reason } => Self::new(ErrorKind::Conflict, code, reason),
            CopyError::Other { code, reason } => Self::new(ErrorKind::Other, code, reason),
        }
    }
}

/// Without this conversion, any other exception in a callback would become a panic.
impl From<uniffi::UnexpectedUniFFICallbackError> for CopyError {
    fn from(error: uniffi::UnexpectedUniFFICallbackError) -> Self {
        Self::other(error.reason)
    }
}
