//! The failure of a command: a message, the next step and an exit code.

mod exit;
mod hint;

use std::fmt;
use std::io;

use k2v_client::Error;
use serde::Serialize;

pub(crate) use exit::Exit;
use hint::{CallKind, hint_of};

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
        Self::K2v { error, kind: CallKind::Read }
    }
}

/// A failure as `-o json` prints it.
#[derive(Debug, Serialize)]
pub(crate) struct FailureJson {
    /// The server's code, such as `NoSuchKey`, or the kind of failure.
    pub(crate) code: String,
    pub(crate) message: String,
    pub(crate) hint: Option<String>,
    pub(crate) exit_code: u8,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) request_id: Option<String>,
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
        Self::K2v { error, kind: CallKind::Write }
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
            Self::Io { doing: "write the results".into(), source }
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

    /// Whether the failure is transient, so that the same command may succeed later: it came from the server, the
    /// network or a disk.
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
            request_id: self.library_error().and_then(Error::request_id).map(str::to_owned),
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
            Self::Usage(_)
            | Self::Settings(_)
            | Self::NotFound(_)
            | Self::Conflict { .. }
            | Self::Io { .. }
            | Self::OutputClosed
            | Self::Other(_)
            | Self::Refused(_)
            | Self::Command(_)
            | Self::Explained(_) => None,
        }
    }
}

/// An error with its causes, as one sentence.
struct Sentence<'a>(&'a Error);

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
