//! Exit codes. Scripts depend on them, so they must not change.

use std::process::ExitCode;

use k2v_client::Error;

/// The exit codes, listed in `--help` and in the README.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[repr(u8)]
pub(crate) enum Exit {
    Other = 1,
    Usage = 2,
    NotFound = 3,
    Conflict = 4,
    Authentication = 5,
    Unavailable = 6,
    Timeout = 7,
    PreconditionFailed = 8,
}

impl From<Exit> for ExitCode {
    fn from(exit: Exit) -> Self {
        Self::from(exit as u8)
    }
}

impl From<&Error> for Exit {
    fn from(error: &Error) -> Self {
        match error {
            Error::NoSuchKey(_) | Error::NoSuchBucket(_) => Self::NotFound,
            Error::Conflict(_) | Error::StillConflicting { .. } | Error::Siblings { .. } => Self::Conflict,
            Error::PreconditionFailed(_) => Self::PreconditionFailed,
            // No other code may stand for a write that was perhaps applied.
            Error::OutcomeUnknown(cause) if matches!(**cause, Error::Timeout { .. }) => Self::Timeout,
            Error::OutcomeUnknown(_) => Self::Unavailable,
            Error::AccessDenied(_)
            | Error::ClockSkew(_)
            | Error::WrongRegion(_)
            | Error::QuotaExceeded(_) => Self::Authentication,
            Error::Unavailable(_)
            | Error::SlowDown(_)
            | Error::InsufficientStorage(_)
            | Error::Connect { .. }
            | Error::Tls { .. }
            | Error::Disconnected(..) => Self::Unavailable,
            Error::Timeout { .. } => Self::Timeout,
            Error::InvalidArgument(_) | Error::InvalidToken(_) => Self::Usage,
            // Errors that later versions of the library add.
            _ => Self::Other,
        }
    }
}

impl Exit {
    /// The name of the exit code, for errors without a server error code.
    pub(crate) fn name(self) -> &'static str {
        match self {
            Self::Other => "Failed",
            Self::Usage => "Usage",
            Self::NotFound => "NotFound",
            Self::Conflict => "Conflict",
            Self::Authentication => "Authentication",
            Self::Unavailable => "Unavailable",
            Self::Timeout => "Timeout",
            Self::PreconditionFailed => "PreconditionFailed",
        }
    }
}
