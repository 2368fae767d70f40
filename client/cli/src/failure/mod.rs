//! The failure of a command: a message, the next step and an exit code.

use k2v_client::{Error, FailureReason, TlsFailure};
use serde::Serialize;
use std::process::ExitCode;
use std::{fmt, io};

/// Why a command failed.
#[derive(Debug, thiserror::Error)]
pub(crate) enum Failure {
    /// An error of the library: from the server or from the transport.
    #[error("{}", Sentence(.error))]
    K2v { error: Error, kind: CallKind },
    /// The arguments are contradictory or incomplete.
    #[error("{0}")]
    Usage(String),
    /// The server, the key or the bucket is not known, or a profile cannot be used.
    #[error("{0}")]
    Settings(String),
    /// The requested item does not exist.
    #[error("{0}")]
    NotFound(String),
    /// The item has concurrent values, but the command needs a single one.
    #[error("{message}")]
    Conflict { message: String, hint: String },
    /// A lock is taken, or a rate limit is reached.
    #[error("{0}")]
    Refused(String),
    /// The user's command failed with this exit code, which becomes that of the program.
    #[error("the command ended with exit code {0}")]
    #[cfg_attr(not(unix), expect(dead_code, reason = "`lock` and `work` need Unix"))]
    Command(u8),
    /// An I/O error of a file, a pipe or a child process.
    #[error("cannot {doing}: {source}")]
    Io {
        doing: String,
        #[source]
        source: io::Error,
    },
    /// The reader of the output has closed it, as `head` does.
    #[error("the output is closed")]
    OutputClosed,
    /// Any other failure, with exit code 1.
    #[error("{0}")]
    Other(String),
    /// A failure with a custom hint.
    #[error("{0}")]
    Advised(Box<Failure>, String),
    /// A failure that was already reported. Only its exit code remains.
    #[error("{}", .0.1)]
    Explained(Box<(Exit, String)>),
}

/// A library error counts as that of a read. Use [`Failure::write`] for writes.
impl From<Error> for Failure {
    fn from(error: Error) -> Self {
        Self::K2v {
            error,
            kind: CallKind::Read,
        }
    }
}

/// A failure as `-o json` prints it.
#[derive(Debug, Serialize)]
pub(crate) struct FailureJson {
    /// The server's code, such as `NoSuchKey`, or the kind of failure.
    pub(crate) code: String,
    pub(crate) message: String,
    pub(crate) hint: Option<String>,
    exit_code: u8,
    #[serde(skip_serializing_if = "Option::is_none")]
    request_id: Option<String>,
}

impl Failure {
    pub(crate) fn usage(message: impl Into<String>) -> Self {
        Self::Usage(message.into())
    }

    pub(crate) fn other(message: impl Into<String>) -> Self {
        Self::Other(message.into())
    }

    /// For `map_err`: the error of a call that may have changed something.
    pub(crate) fn write(error: Error) -> Self {
        Self::K2v {
            error,
            kind: CallKind::Write,
        }
    }

    /// For `map_err`: adds the action that failed.
    pub(crate) fn io(doing: impl Into<String>) -> impl FnOnce(io::Error) -> Self {
        let doing = doing.into();
        move |source| Self::Io { doing, source }
    }

    /// An error while printing results.
    pub(crate) fn output(source: io::Error) -> Self {
        if source.kind() == io::ErrorKind::BrokenPipe {
            Self::OutputClosed
        } else {
            Self::Io {
                doing: "write the results".into(),
                source,
            }
        }
    }

    /// Replaces the hint of the failure.
    pub(crate) fn with_hint(self, hint: impl Into<String>) -> Self {
        Self::Advised(Box::new(self), hint.into())
    }

    pub(crate) fn exit(&self) -> Exit {
        match self {
            Self::K2v { error, .. } => error.into(),
            Self::Usage(_) | Self::Settings(_) => Exit::Usage,
            Self::NotFound(_) => Exit::NotFound,
            Self::Conflict { .. } => Exit::Conflict,
            Self::Io { .. } | Self::OutputClosed | Self::Other(_) | Self::Command(_) => Exit::Other,
            Self::Refused(_) => Exit::PreconditionFailed,
            Self::Advised(failure, _) => failure.exit(),
            Self::Explained(explained) => explained.0,
        }
    }

    /// Whether the failure is transient, so that the same command may succeed later: it came from
    /// the server, the network or a disk.
    pub(crate) fn is_transient(&self) -> bool {
        matches!(self.exit(), Exit::Unavailable | Exit::Timeout) || matches!(self, Self::Io { .. })
    }

    /// The next step to suggest, if any.
    pub(crate) fn hint(&self) -> Option<String> {
        match self {
            Self::K2v { error, kind } => hint_of(error, *kind).map(str::to_owned),
            Self::Usage(_) => Some("`k2v-cli help COMMAND` shows how a command is used.".into()),
            Self::Settings(_) => Some(
                "Paste the lines that `troupe dev` prints, or keep them in a profile: `k2v-cli profile add NAME`."
                    .into(),
            ),
            Self::Conflict { hint, .. } | Self::Advised(_, hint) => Some(hint.clone()),
            Self::NotFound(_)
            | Self::Io { .. }
            | Self::OutputClosed
            | Self::Other(_) | Self::Refused(_) | Self::Command(_)
            | Self::Explained(_) => None,
        }
    }

    /// The failure for programs that read `-o json`.
    pub(crate) fn to_json(&self) -> FailureJson {
        FailureJson {
            code: self.code().to_owned(),
            message: self.to_string(),
            hint: self.hint(),
            exit_code: self.exit() as u8,
            request_id: self
                .library_error()
                .and_then(Error::request_id)
                .map(str::to_owned),
        }
    }

    fn code(&self) -> &str {
        match self.library_error().and_then(Error::remote) {
            Some(remote) if !remote.code.is_empty() => &remote.code,
            Some(_) | None => self.exit().name(),
        }
    }

    fn library_error(&self) -> Option<&Error> {
        match self {
            Self::K2v { error, .. } => Some(error),
            Self::Advised(failure, _) => failure.library_error(),
            _ => None,
        }
    }
}

/// An error with its causes, as one sentence.
pub(crate) struct Sentence<'a>(pub(crate) &'a Error);

impl fmt::Display for Sentence<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}", self.0)?;
        let mut message = self.0.to_string();
        let mut cause = std::error::Error::source(self.0);
        while let Some(error) = cause {
            let text = error.to_string();
            // Some layers repeat the message of their cause.
            if !message.contains(&text) {
                write!(f, ": {text}")?;
            }
            message = text;
            cause = error.source();
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests;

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
            Error::TooManyConcurrentValues(_)
            | Error::Contended { .. }
            | Error::StillWritten { .. }
            | Error::Conflict { .. } => Self::Conflict,
            Error::PreconditionFailed(_) => Self::PreconditionFailed,
            // No other code may stand for a write that was perhaps applied.
            Error::OutcomeUnknown(cause) if matches!(**cause, Error::Timeout { .. }) => {
                Self::Timeout
            }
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
            | Error::InvalidResponse(..)
            | Error::Disconnected(..) => Self::Unavailable,
            Error::Timeout { .. } | Error::Busy => Self::Timeout,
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

/// Whether a call was a read or a write. The same error needs different advice for each.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum CallKind {
    Read,
    Write,
}

const CHECK_ENDPOINT: &str =
    "Check the endpoint (--endpoint, K2V_URL or K2V_ENDPOINT), and that the server runs.";

const FOREIGN: &str = "Check any proxy, and whether the network wants a login. The S3 and admin APIs have other ports than K2V.";

const SHORTEN_KEYS: &str = "Shorten the keys: the server's limits are in its manual.";

const REVOKED: &str = "The temporary credentials were revoked: ask their issuer for new ones.";

const SLOW_DOWN: &str =
    "Try again later, wait longer with --request-timeout, or have the limit raised.";

/// The next step after an error, if there is one to name.
fn hint_of(error: &Error, kind: CallKind) -> Option<&'static str> {
    Some(match (error, kind) {
        (Error::NoSuchKey(_), _) => {
            "Check both keys: `k2v-cli ls` lists the partitions, `k2v-cli ls PK` their items."
        }
        (Error::NoSuchBucket(_), _) => {
            "Check --bucket or K2V_BUCKET; on the server, `bucket list` shows the buckets, `bucket create` creates \
             one."
        }
        (Error::AccessDenied(remote), _) if remote.code == "HostRewritten" => {
            "The key and its secret are right. In nginx, set `proxy_set_header Host $http_host;`. Troupe's \
             docs/how-to/proxy.md has recipes for other proxies."
        }
        (Error::AccessDenied(remote), _) if remote.code == "ExpiredToken" => {
            "The temporary credentials have expired, or are dated in the future: get new ones, or unset AWS_SESSION_TOKEN and use an access key."
        }
        (Error::AccessDenied(remote), _) if remote.code == "RevokedToken" => REVOKED,
        (Error::SlowDown(_), _) => SLOW_DOWN,
        (Error::AccessDenied(_), CallKind::Read) => {
            "Check the key id, the secret, the bucket's name, and that the key may read this bucket \
             (on the server: `bucket allow BUCKET --read --key KEY`). `k2v-cli doctor` narrows it down."
        }
        (Error::AccessDenied(_), CallKind::Write) => {
            "Check the key id, the secret, the bucket's name, and that the key may write to this bucket \
             (on the server: `bucket allow BUCKET --write --key KEY`). `k2v-cli doctor` narrows it down."
        }
        (Error::ClockSkew(_), _) => {
            "Set this machine's clock (a time service such as NTP does it), then try again."
        }
        (Error::WrongRegion(_), _) => {
            "Give the region of the server's configuration (`s3_region`, by default `garage`) with --region."
        }
        (Error::TooManyConcurrentValues(_), _) => {
            "`k2v-cli conflicts ls PK` shows such items, `k2v-cli resolve PK SK` merges the values of one."
        }
        (Error::Contended { .. }, _) => "Other writers are faster: try again, or stop them first.",
        (Error::PreconditionFailed(remote), _) => {
            refusal_hint(remote.failed.first().map(|item| item.reason))
        }
        (Error::Unsupported, _) => {
            "This needs a Troupe server. `get`, `rm`, and `put` without an expiry work with any."
        }
        (Error::OutcomeUnknown(cause), _) if matches!(**cause, Error::Timeout { .. }) => {
            "The write may have been applied: read before you try again. --request-timeout allows more time."
        }
        (Error::OutcomeUnknown(_), _) => {
            "The write may have been applied: read before you try again. If it persists, check the server's log."
        }
        (Error::InvalidToken(_), _) => {
            "Read the item again and give the token that comes with it, whole and unchanged."
        }
        (Error::TooLarge(remote), _) if remote.code == "KeyTooLong" => SHORTEN_KEYS,
        (Error::TooLarge(_), CallKind::Read) => SHORTEN_KEYS,
        (Error::TooLarge(_), CallKind::Write) => {
            "Split the value, or ask the operator to raise the server's limit."
        }
        (Error::Unavailable(remote), _) if remote.is_from_proxy() => FOREIGN,
        (Error::Unavailable(_) | Error::Disconnected(..), CallKind::Read) => {
            "Try again; if it persists, check the server's log."
        }
        (Error::Unavailable(_) | Error::Disconnected(..), CallKind::Write) => {
            "Nothing was written. Try again; if it persists, check the server's log."
        }
        (Error::InsufficientStorage(_), _) => {
            "Nothing was written. Free space on the server's disk. If it is not full, run `troupe status` there before any restart."
        }
        (Error::QuotaExceeded(_), _) => "`k2v-cli du` shows what is stored, without deleted items.",
        (Error::Timeout { .. }, CallKind::Read) => {
            "Try again, or allow more time with --request-timeout."
        }
        (Error::Timeout { .. }, CallKind::Write) => {
            "Nothing was written. Try again, or allow more time with --request-timeout."
        }
        (Error::Connect { .. }, _) => CHECK_ENDPOINT,
        (Error::Tls { reason, .. }, _) => match reason {
            TlsFailure::UnknownAuthority => {
                "Give the authority that signed the server's certificate with --ca-file."
            }
            TlsFailure::TlsExpected | TlsFailure::NoTls => CHECK_ENDPOINT,
            _ => "Troupe's docs/how-to/tls.md makes a certificate that every client accepts.",
        },
        (Error::ResponseTooLarge { .. }, CallKind::Read) => {
            "Ask for less at once: a narrower range, or fewer items."
        }
        (Error::InvalidResponse(..), _) => FOREIGN,
        _ => return None,
    })
}

fn refusal_hint(reason: Option<FailureReason>) -> &'static str {
    match reason {
        Some(FailureReason::NotInteger | FailureReason::SeveralValues) => {
            "`k2v-cli get PK SK` shows what the item holds."
        }
        Some(FailureReason::BelowMin | FailureReason::AboveMax | FailureReason::Overflow) => {
            "`k2v-cli get PK SK` shows the number."
        }
        _ => "Another writer was first. `k2v-cli get PK SK -o json` shows the item and its ETag.",
    }
}
