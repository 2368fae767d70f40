//! Temporary credentials, derived from an access key without a request.
//!
//! ```text
//! session token = base64url, without padding, of the policy in JSON
//! secret        = hex of HMAC-SHA256(the key's secret, "troupe-delegation-v1\n" + session token)
//! ```

use std::fmt;
use std::time::{Duration, SystemTime};

use base64::Engine;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use serde::Serialize;

use crate::bucket::Bucket;
use crate::error::{Error, InvalidArgument};
use crate::expiry::unix_seconds;
use crate::poll::whole_seconds;

/// What temporary credentials allow. They never allow more than their key does at the time of a request.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Delegation {
    /// How long they are valid from now, rounded up to whole seconds.
    pub expires_in: Duration,
    /// Only partition keys that begin with this.
    pub prefix: Option<String>,
    /// Whether they allow reads.
    pub read: bool,
    /// Whether they allow writes.
    pub write: bool,
}

impl Delegation {
    /// Reads of the whole bucket.
    #[must_use]
    pub fn read(expires_in: Duration) -> Self {
        Self { expires_in, prefix: None, read: true, write: false }
    }

    /// Reads and writes of the whole bucket.
    #[must_use]
    pub fn read_write(expires_in: Duration) -> Self {
        Self { write: true, ..Self::read(expires_in) }
    }

    /// Only partition keys that begin with `prefix`.
    #[must_use]
    pub fn prefix(mut self, prefix: impl Into<String>) -> Self {
        self.prefix = Some(prefix.into());
        self
    }
}

/// Credentials for another program: see [`ClientBuilder::session_token`](crate::ClientBuilder::session_token).
#[derive(Clone, PartialEq, Eq, Serialize)]
#[serde(rename_all = "camelCase")]
pub struct TemporaryCredentials {
    /// The id of the key that they are derived from (`AWS_ACCESS_KEY_ID`).
    pub access_key_id: String,
    /// Their own secret (`AWS_SECRET_ACCESS_KEY`).
    pub secret_access_key: String,
    /// Their policy (`AWS_SESSION_TOKEN`).
    pub session_token: String,
}

/// Omits the secret.
impl fmt::Debug for TemporaryCredentials {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("TemporaryCredentials")
            .field("access_key_id", &self.access_key_id)
            .finish_non_exhaustive()
    }
}

#[derive(Serialize)]
struct Policy<'a> {
    expires: u64,
    bucket: &'a str,
    #[serde(skip_serializing_if = "Option::is_none")]
    prefix: Option<&'a str>,
    read: bool,
    write: bool,
}

impl Bucket {
    /// Derives temporary credentials for this bucket from the client's key. Nothing is sent. They cannot be revoked one
    /// by one: they end at their time, or with the key's permission.
    ///
    /// # Errors
    /// [`Error::InvalidArgument`] if the client's own credentials are temporary.
    ///
    /// ```
    /// use std::time::Duration;
    /// use k2v_client::{Delegation, K2vClient};
    /// # fn main() -> Result<(), k2v_client::Error> {
    /// # let bucket = K2vClient::new("garage", "http://localhost:3902", "GK1", "secret")?.bucket("app");
    /// let ann = bucket.delegate(&Delegation::read_write(Duration::from_secs(3600)).prefix("u/ann/"))?;
    /// let client = K2vClient::builder("garage", "http://localhost:3902", ann.access_key_id, ann.secret_access_key)
    ///     .session_token(&ann.session_token)
    ///     .build()?;
    /// # drop(client);
    /// # Ok(())
    /// # }
    /// ```
    pub fn delegate(&self, delegation: &Delegation) -> Result<TemporaryCredentials, Error> {
        let policy = Policy {
            expires: unix_seconds(SystemTime::now()).saturating_add(whole_seconds(delegation.expires_in)),
            bucket: &self.name,
            prefix: delegation.prefix.as_deref(),
            read: delegation.read,
            write: delegation.write,
        };
        let session_token =
            URL_SAFE_NO_PAD.encode(serde_json::to_vec(&policy).map_err(InvalidArgument::Json)?);
        let signer = self.client.signer();
        let secret_access_key = signer.derive_secret(&format!("troupe-delegation-v1\n{session_token}"))?;
        Ok(TemporaryCredentials {
            access_key_id: signer.key_id().to_owned(),
            secret_access_key,
            session_token,
        })
    }
}
