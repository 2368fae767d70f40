//! Chooses the error to report when the attempts of a call have failed in different ways.
//!
//! If two of three nodes are down, the attempts alternate between failed connections and the third
//! node's 503. Only the 503 explains why the call fails, whichever attempt happens to be the last.

use crate::error::{Error, RemoteError};
use crate::retry::Safety;

/// The most recent response with which a node has reported an outage to one call.
#[derive(Default)]
pub(super) struct LastResponse(Option<RemoteError>);

impl LastResponse {
    /// Keeps the `error` of a failed attempt if it is a node's report of an outage.
    pub(super) fn record(&mut self, error: &Error) {
        if let Error::Unavailable(remote) | Error::Server(remote) = error
            && !remote.is_from_proxy()
        {
            self.0 = Some(RemoteError::clone(remote));
        }
    }

    /// Returns the recorded response if the attempt that failed with `error` got no response, and
    /// otherwise `error` itself.
    ///
    /// The error of a write that may have been applied is never replaced, because it explains why
    /// the outcome is unknown.
    pub(super) fn prefer_to(&self, error: Error, safety: Safety) -> Error {
        let is_replaceable = match &error {
            Error::Connect { .. } | Error::Tls { .. } => true,
            Error::Disconnected(_, None) | Error::Timeout { .. } => safety == Safety::Read,
            _ => false,
        };
        match &self.0 {
            Some(response) if is_replaceable => response.clone().into(),
            Some(_) | None => error,
        }
    }
}
