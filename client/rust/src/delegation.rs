//! Temporary credentials, derived from an access key without a request.
//!
//! ```text
//! session token = base64url, without padding, of the policy in JSON
//! secret        = hex of HMAC-SHA256(the key's secret, "troupe-delegation-v1\n" + session token)
//! ```

use std::fmt;
use std::num::NonZeroU64;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use base64::Engine;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use serde::{Deserialize, Serialize};

use crate::bucket::Bucket;
use crate::call::Call;
use crate::client::CallResponse;
use crate::credentials::{Credentials, expiry_of};
use crate::error::{Error, InvalidArgument};
use crate::expiry::unix_seconds;
use crate::expiry::whole_seconds;
use crate::future::CallFuture;
use crate::limits::SUBJECT_BYTES_MAX;

/// What temporary credentials allow. They never allow more than their key does at the time of a
/// request.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Delegation {
    /// How long they are valid from now, rounded up to whole seconds.
    pub expires_in: Duration,
    /// The partitions that they open.
    pub scope: Scope,
    /// Who gets them: see [`Delegation::subject()`].
    pub subject: Option<String>,
    /// Whether they allow reads.
    pub read: bool,
    /// Whether they allow writes.
    pub write: bool,
    /// The requests a second that they may make. Calls beyond it [wait](Error::SlowDown).
    pub requests_per_second: Option<NonZeroU64>,
    /// The bytes a second that they may send and receive. Calls beyond it wait too.
    pub bytes_per_second: Option<NonZeroU64>,
    /// How much may be stored within the scope. Writes beyond it fail with
    /// [`Error::QuotaExceeded`].
    pub stored_bytes: Option<NonZeroU64>,
}

/// The partitions that temporary credentials open.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum Scope {
    /// Those whose keys begin with this, which must not be empty. End it with a separator: `u/ann`
    /// opens `u/anna` too.
    Prefix(String),
    /// The whole bucket.
    AllPartitions,
}

impl Delegation {
    /// Reads within `scope`.
    #[must_use]
    pub fn read(scope: Scope, expires_in: Duration) -> Self {
        Self {
            expires_in,
            scope,
            subject: None,
            read: true,
            write: false,
            requests_per_second: None,
            bytes_per_second: None,
            stored_bytes: None,
        }
    }

    /// Reads and writes within `scope`.
    #[must_use]
    pub fn read_write(scope: Scope, expires_in: Duration) -> Self {
        Self {
            write: true,
            ..Self::read(scope, expires_in)
        }
    }

    /// Names who gets them, in 1 to 256 bytes without control characters. It grants nothing.
    ///
    /// All credentials of a subject share its rates, whatever their scope, and
    /// [`Bucket::revoke_subject`] ends them together. `stored_bytes` still counts the scope.
    #[must_use]
    pub fn subject(self, subject: impl Into<String>) -> Self {
        Self {
            subject: Some(subject.into()),
            ..self
        }
    }
}

/// Credentials for another program: see
/// [`ClientBuilder::session_token`](crate::ClientBuilder::session_token), or
/// [`ClientBuilder::with_credentials`](crate::ClientBuilder::with_credentials) to have them renewed.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
#[non_exhaustive]
pub struct TemporaryCredentials {
    /// The id of the key that they are derived from (`AWS_ACCESS_KEY_ID`).
    pub access_key_id: String,
    /// Their own secret (`AWS_SECRET_ACCESS_KEY`).
    pub secret_access_key: String,
    /// Their policy (`AWS_SESSION_TOKEN`).
    pub session_token: String,
}

impl TemporaryCredentials {
    /// When they end, as their session token says. `None` if that is malformed.
    #[must_use]
    pub fn expires_at(&self) -> Option<SystemTime> {
        expiry_of(&self.session_token)
    }
}

impl From<TemporaryCredentials> for Credentials {
    fn from(temporary: TemporaryCredentials) -> Self {
        Self {
            access_key_id: temporary.access_key_id,
            secret_access_key: temporary.secret_access_key,
            session_token: Some(temporary.session_token),
        }
    }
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
#[serde(rename_all = "camelCase")]
struct Policy<'a> {
    expires: u64,
    bucket: &'a str,
    #[serde(skip_serializing_if = "Option::is_none")]
    prefix: Option<&'a str>,
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    all_partitions: bool,
    #[serde(skip_serializing_if = "Option::is_none")]
    subject: Option<&'a str>,
    read: bool,
    write: bool,
    /// Milliseconds since 1970.
    issued: u64,
    #[serde(skip_serializing_if = "Option::is_none")]
    requests_per_second: Option<NonZeroU64>,
    #[serde(skip_serializing_if = "Option::is_none")]
    bytes_per_second: Option<NonZeroU64>,
    #[serde(skip_serializing_if = "Option::is_none")]
    stored_bytes: Option<NonZeroU64>,
}

impl Bucket {
    /// Derives temporary credentials for this bucket from the client's key. Nothing is sent. They
    /// end at their time, with the key's permission, or when they are [revoked](Self::revoke).
    /// Their time is counted from [`K2vClient::now`](crate::K2vClient::now).
    ///
    /// # Errors
    /// [`Error::InvalidArgument`] if the prefix is empty, if the subject is invalid, or if the
    /// client's own credentials are temporary.
    ///
    /// ```
    /// use std::time::Duration;
    /// use k2v_client::{Delegation, K2vClient, Scope};
    /// # fn main() -> Result<(), k2v_client::Error> {
    /// # let bucket = K2vClient::new("garage", "http://localhost:3902", "GK1", "secret")?.bucket("app");
    /// let scope = Scope::Prefix("u/ann/".into());
    /// let ann = bucket.delegate(&Delegation::read_write(scope, Duration::from_secs(3600)))?;
    /// let client = K2vClient::builder("garage", "http://localhost:3902", ann.access_key_id, ann.secret_access_key)
    ///     .session_token(&ann.session_token)
    ///     .build()?;
    /// # drop(client);
    /// # Ok(())
    /// # }
    /// ```
    pub fn delegate(&self, delegation: &Delegation) -> Result<TemporaryCredentials, Error> {
        let prefix = match &delegation.scope {
            Scope::Prefix(prefix) if prefix.is_empty() => {
                return Err(InvalidArgument::EmptyPrefix.into());
            }
            Scope::Prefix(prefix) => Some(prefix.as_str()),
            Scope::AllPartitions => None,
        };
        let subject = delegation.subject.as_deref().map(checked).transpose()?;

        let now = self.client.now();
        let policy = Policy {
            expires: unix_seconds(now).saturating_add(whole_seconds(delegation.expires_in)),
            bucket: &self.name,
            prefix,
            all_partitions: prefix.is_none(),
            subject,
            read: delegation.read,
            write: delegation.write,
            issued: unix_millis(now),
            requests_per_second: delegation.requests_per_second,
            bytes_per_second: delegation.bytes_per_second,
            stored_bytes: delegation.stored_bytes,
        };

        let session_token =
            URL_SAFE_NO_PAD.encode(serde_json::to_vec(&policy).map_err(InvalidArgument::Json)?);
        let signer = self.client.signer()?;
        let secret_access_key =
            signer.derive_secret(&format!("troupe-delegation-v1\n{session_token}"))?;
        Ok(TemporaryCredentials {
            access_key_id: signer.key_id().to_owned(),
            secret_access_key,
            session_token,
        })
    }

    /// Ends the temporary credentials that the client's key has issued so far for this bucket and
    /// exactly this prefix, with or without a subject. Later ones work.
    ///
    /// # Errors
    /// [`Error::InvalidArgument`] if the prefix is empty. [`Error::AccessDenied`] if the client's
    /// own credentials are temporary.
    pub fn revoke(&self, prefix: impl AsRef<str>) -> CallFuture<()> {
        let bucket = self.clone();
        let prefix = prefix.as_ref().to_owned();
        CallFuture::new(async move {
            if prefix.is_empty() {
                let what = "prefix to revoke";
                return Err(InvalidArgument::EmptySetting { what }.into());
            }
            bucket.revoke_by("prefix", &prefix).await
        })
    }

    /// Ends the temporary credentials that the client's key has issued so far for this bucket and
    /// this [subject](Delegation::subject()), whatever their scope. Later ones work.
    ///
    /// # Errors
    /// [`Error::InvalidArgument`] if the subject is invalid. [`Error::AccessDenied`] if the
    /// client's own credentials are temporary.
    pub fn revoke_subject(&self, subject: impl AsRef<str>) -> CallFuture<()> {
        let bucket = self.clone();
        let subject = subject.as_ref().to_owned();
        CallFuture::new(async move { bucket.revoke_by("subject", checked(&subject)?).await })
    }

    async fn revoke_by(&self, field: &str, name: &str) -> Result<(), Error> {
        let call = Call::revoke(&self.name, field, name, unix_millis(self.client.now()))?;
        self.client.write(&call, CallResponse::nothing).await
    }
}

/// Delegating sends nothing, so without this check only the holder would learn of the mistake.
fn checked(subject: &str) -> Result<&str, InvalidArgument> {
    if (1..=SUBJECT_BYTES_MAX).contains(&subject.len()) && !subject.contains(char::is_control) {
        Ok(subject)
    } else {
        Err(InvalidArgument::Subject)
    }
}

fn unix_millis(time: SystemTime) -> u64 {
    time.duration_since(UNIX_EPOCH)
        .unwrap_or_default()
        .as_millis()
        .try_into()
        .unwrap_or(u64::MAX)
}
