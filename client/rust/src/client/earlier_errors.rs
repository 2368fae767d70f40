//! Chooses the error to report when the attempts of a call have failed in different ways.
//!
//! If two of three nodes are down, the attempts alternate between failed connections and the third
//! node's 503. Only the 503 explains why the call fails, whichever attempt happens to be the last.
//! Likewise, if the credentials provider hangs, a retry may time out in the call queue, although
//! the provider is the cause.

use crate::error::{Error, RemoteError};
use crate::retry::Safety;

/// The errors of one call's earlier attempts that may explain its failure better than the error of
/// its last attempt.
#[derive(Default)]
pub(super) struct EarlierErrors {
    /// The most recent response with which a node has reported an outage.
    response: Option<RemoteError>,
    /// The cause of the previous attempt's failure, if that attempt got no credentials.
    credentials: Option<String>,
}

impl EarlierErrors {
    /// Keeps the `error` of a failed attempt if it is a node's report of an outage, or a failure of
    /// the credentials provider.
    pub(super) fn record(&mut self, error: &Error) {
        self.credentials = match error {
            Error::NoCredentials(cause) => Some(cause.to_string()),
            _ => None,
        };
        if let Error::Unavailable(remote) | Error::Server(remote) = error
            && !remote.is_from_proxy()
        {
            self.response = Some(RemoteError::clone(remote));
        }
    }

    /// Returns the recorded response if the attempt that failed with `error` got no response, the
    /// provider's failure if the attempt never left the call queue, and otherwise `error` itself.
    ///
    /// The error of a write that may have been applied is never replaced, because it explains why
    /// the outcome is unknown.
    pub(super) fn prefer_to(&self, error: Error, safety: Safety) -> Error {
        if let (Error::Busy, Some(cause)) = (&error, &self.credentials) {
            return Error::NoCredentials(cause.clone().into());
        }

        let is_replaceable = match &error {
            Error::Connect { .. } | Error::Tls { .. } => true,
            Error::Disconnected(_, None) | Error::Timeout { .. } => safety == Safety::Read,
            _ => false,
        };
        match &self.response {
            Some(response) if is_replaceable => response.clone().into(),
            Some(_) | None => error,
        }
    }
}
