//! The error type of the commands, and its mapping to a message, a hint and an exit code.

use k2v_client::{Error, FailureReason, TlsFailure};
use serde::Serialize;
use std::process::ExitCode;
use std::{fmt, io};

/// Why a command failed.
#[derive(Debug, thiserror::Error)]
pub(crate) enum Failure {
    /// An error from the client library, caused by the server or the transport. `kind` selects the
    /// hint.
    #[error("{}", Sentence(.error))]
    K2v { error: Error, kind: CallKind },
    /// The arguments are contradictory or incomplete.
    #[error("{0}")]
    Usage(String),
    /// A connection setting (endpoint, access key or bucket) is missing or invalid, or a profile
    /// cannot be used.
    #[error("{0}")]
    Settings(String),
    /// The requested item does not exist.
    #[error("{0}")]
    NotFound(String),
    /// The item has concurrent values, but the command needs a single one.
    #[error("{message}")]
    Conflict { message: String, hint: String },
    /// The request was denied because a lock is held by someone else or a rate limit was reached.
    #[error("{0}")]
    Refused(String),
    /// A child command supplied by the user failed with this exit code. `k2v-cli` exits with the
    /// same code.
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
    /// The process reading the standard output closed the pipe, as `head` does. `k2v-cli` then
    /// exits successfully.
    #[error("the output is closed")]
    OutputClosed,
    /// Any other failure, with exit code 1.
    #[error("{0}")]
    Other(String),
    /// A failure together with a hint that replaces its default hint.
    #[error("{0}")]
    Advised(Box<Failure>, String),
    /// A failure with an explicit exit code and message, and no default hint.
    #[error("{}", .0.1)]
    Explained(Box<(Exit, String)>),
}

/// Converts a library error, assuming that the failed call was a read. Use [`Failure::write`] for
/// writes.
impl From<Error> for Failure {
    fn from(error: Error) -> Self {
        Self::K2v {
            error,
            kind: CallKind::Read,
        }
    }
}

/// The JSON object that is printed to the standard error when a command fails with `-o json` or
/// `-o jsonl`.
#[derive(Debug, Serialize)]
pub(crate) struct FailureJson {
    /// The server's error code, such as `NoSuchKey`, or else the name of the exit code, such as
    /// `Usage`.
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

    /// Wraps the library error of a write, so that the hint is the one for writes. For use with
    /// `map_err`.
    pub(crate) fn write(error: Error) -> Self {
        Self::K2v {
            error,
            kind: CallKind::Write,
        }
    }

    /// Returns a function for `map_err` that wraps an I/O error. `doing` is the action that failed,
    /// and is printed as `cannot {doing}: {error}`.
    pub(crate) fn io(doing: impl Into<String>) -> impl FnOnce(io::Error) -> Self {
        let doing = doing.into();
        move |source| Self::Io { doing, source }
    }

    /// Wraps an I/O error from writing to the standard output. A broken pipe becomes
    /// `OutputClosed`.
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

    /// Returns advice on what the user should do next, if there is any for this failure.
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

    /// Converts the failure to the object that is printed with `-o json`.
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

/// Displays a library error followed by its chain of causes, on one line and separated by colons.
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
            // A write that may have been applied must exit with `Timeout` or `Unavailable`,
            // whatever the cause, because the other codes suggest that it was not applied.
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
            // All other errors, including variants that later versions of the library add.
            _ => Self::Other,
        }
    }
}

impl Exit {
    /// Returns the name of the exit code. JSON output uses this name as `code` if the failure has
    /// no server error code.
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

const FOREIGN: &str = "Check any proxy, and whether the network wants a login. The S3 and admin APIs use different \
     ports than K2V.";

const SHORTEN_KEYS: &str = "Shorten the keys: the server's limits are in its manual.";

const REVOKED: &str = "The temporary credentials were revoked: ask their issuer for new ones.";

const SLOW_DOWN: &str =
    "Try again later, wait longer with --request-timeout, or have the limit raised.";

/// Returns advice on what the user should do after the library error `error`, if there is any. The
/// advice may differ between reads and writes.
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
        (error, _) if is_outside_prefix(error) => {
            "Check the partition key, or use credentials that cover it. On the server, `key info KEY` shows what a key covers."
        }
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

/// Returns whether the credentials were accepted, but are restricted to other partitions. Only the
/// message shows this, because the error code is the same as for a wrong secret.
pub(crate) fn is_outside_prefix(error: &Error) -> bool {
    matches!(error, Error::AccessDenied(remote) if remote.message.contains(" only the partition"))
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
