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

/// The permissions and limits of the temporary credentials that [`Bucket::delegate`] creates. The
/// credentials never allow more than the access key they are derived from allows at the time of a
/// request.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Delegation {
    /// How long the credentials are valid after they are created, rounded up to whole seconds.
    pub expires_in: Duration,
    /// The partitions that the credentials give access to.
    pub scope: Scope,
    /// The name of the user who gets the credentials. See [`Delegation::subject()`].
    pub subject: Option<String>,
    /// Whether the credentials allow reads.
    pub read: bool,
    /// Whether the credentials allow writes.
    pub write: bool,
    /// The maximum number of requests per second with these credentials. Calls that exceed the rate
    /// [wait](Error::SlowDown).
    pub requests_per_second: Option<NonZeroU64>,
    /// The maximum number of bytes per second that can be sent and received with these credentials.
    /// Calls that exceed the rate wait.
    pub bytes_per_second: Option<NonZeroU64>,
    /// The maximum number of bytes stored in the partitions of `scope`. If it is exceeded, writes
    /// fail with [`Error::QuotaExceeded`].
    pub stored_bytes: Option<NonZeroU64>,
}

/// The partitions that temporary credentials give access to.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum Scope {
    /// The partitions whose keys begin with this prefix, which must end with a *separator*: an
    /// ASCII character other than a letter or a digit, such as `/`. Otherwise `u/ann` would also
    /// give access to `u/anna`.
    Prefix(String),
    /// The partition with exactly this key.
    Partition(String),
    /// The whole bucket.
    AllPartitions,
}

/// Converts a string to a [`Scope::Prefix`].
impl<T: AsRef<str>> From<T> for Scope {
    fn from(prefix: T) -> Self {
        Self::Prefix(prefix.as_ref().to_owned())
    }
}

impl Delegation {
    /// Creates a delegation that allows only reads within `scope`, and is valid for `expires_in`.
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

    /// Creates a delegation that allows reads and writes within `scope`, and is valid for
    /// `expires_in`.
    #[must_use]
    pub fn read_write(scope: Scope, expires_in: Duration) -> Self {
        Self {
            write: true,
            ..Self::read(scope, expires_in)
        }
    }

    /// Sets the subject, which is the name of the user who gets the credentials. It must have 1 to
    /// 256 bytes and no control characters, and it grants no permissions.
    ///
    /// All credentials with the same subject share their rate limits, whatever their scope, and
    /// [`Bucket::revoke_subject`] revokes them together. `stored_bytes` still applies per scope.
    #[must_use]
    pub fn subject(self, subject: impl Into<String>) -> Self {
        Self {
            subject: Some(subject.into()),
            ..self
        }
    }
}

/// Temporary credentials created by [`Bucket::delegate`], to be handed to another application.
///
/// That application passes them to
/// [`ClientBuilder::session_token`](crate::ClientBuilder::session_token), or uses
/// [`ClientBuilder::with_credentials`](crate::ClientBuilder::with_credentials) to have them
/// renewed.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
#[non_exhaustive]
pub struct TemporaryCredentials {
    /// The id of the access key from which the credentials are derived (`AWS_ACCESS_KEY_ID`).
    pub access_key_id: String,
    /// The derived secret, which differs from the access key's secret (`AWS_SECRET_ACCESS_KEY`).
    pub secret_access_key: String,
    /// The session token, which encodes the permissions and the expiry time (`AWS_SESSION_TOKEN`).
    pub session_token: String,
}

impl TemporaryCredentials {
    /// Returns the expiry time stored in the session token, or `None` if the token is malformed.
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
    #[serde(skip_serializing_if = "Option::is_none")]
    partition: Option<&'a str>,
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    all_partitions: bool,
    #[serde(skip_serializing_if = "Option::is_none")]
    subject: Option<&'a str>,
    read: bool,
    write: bool,
    /// When the credentials were issued, in milliseconds since the Unix epoch.
    issued: u64,
    #[serde(skip_serializing_if = "Option::is_none")]
    requests_per_second: Option<NonZeroU64>,
    #[serde(skip_serializing_if = "Option::is_none")]
    bytes_per_second: Option<NonZeroU64>,
    #[serde(skip_serializing_if = "Option::is_none")]
    stored_bytes: Option<NonZeroU64>,
}

impl Bucket {
    /// Derives temporary credentials for this bucket from the client's access key, without sending
    /// a request.
    ///
    /// The credentials stop working when they expire, when the access key loses its permission, or
    /// when they are [revoked](Self::revoke). Their lifetime starts at
    /// [`K2vClient::now`](crate::K2vClient::now).
    ///
    /// # Errors
    /// [`Error::InvalidArgument`] if the prefix does not end with a separator, if the partition key
    /// is empty, if the subject is invalid, or if the client's own credentials are temporary.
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
        let (prefix, partition) = match &delegation.scope {
            Scope::Prefix(prefix) if prefix.is_empty() => {
                return Err(InvalidArgument::EmptyPrefix.into());
            }
            Scope::Prefix(prefix) => (Some(checked_prefix(prefix)?), None),
            Scope::Partition(key) if key.is_empty() => {
                return Err(InvalidArgument::EmptyPartitionKey.into());
            }
            Scope::Partition(key) => (None, Some(key.as_str())),
            Scope::AllPartitions => (None, None),
        };
        let subject = delegation.subject.as_deref().map(checked).transpose()?;

        let now = self.client.now();
        let policy = Policy {
            expires: unix_seconds(now).saturating_add(whole_seconds(delegation.expires_in)),
            bucket: &self.name,
            prefix,
            partition,
            all_partitions: delegation.scope == Scope::AllPartitions,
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

    /// Revokes all temporary credentials issued so far from the client's access key for this bucket
    /// and this scope, with or without a subject. Credentials issued later are not affected.
    ///
    /// A string is a [`Scope::Prefix`], which also covers the prefixes and partitions below it. So
    /// does a [`Scope::Partition`] whose key ends with a separator. [`Scope::AllPartitions`] covers
    /// only the credentials that were issued for the whole bucket.
    ///
    /// # Errors
    /// [`Error::InvalidArgument`] if the prefix does not end with a separator, or if the partition
    /// key is empty. [`Error::AccessDenied`] if the client's own credentials are temporary.
    pub fn revoke(&self, scope: impl Into<Scope>) -> CallFuture<()> {
        let bucket = self.clone();
        let scope: Scope = scope.into();
        CallFuture::new(async move {
            // The request has one field for a prefix and a partition.
            let (field, value) = match scope {
                Scope::Prefix(prefix) if prefix.is_empty() => {
                    let what = "prefix to revoke";
                    return Err(InvalidArgument::EmptySetting { what }.into());
                }
                Scope::Prefix(prefix) => ("prefix", checked_prefix(&prefix)?.into()),
                Scope::Partition(key) if key.is_empty() => {
                    return Err(InvalidArgument::EmptyPartitionKey.into());
                }
                Scope::Partition(key) => ("prefix", key.into()),
                Scope::AllPartitions => ("allPartitions", true.into()),
            };
            bucket.revoke_by(field, value).await
        })
    }

    /// Revokes all temporary credentials issued so far from the client's access key for this bucket
    /// and this [subject](Delegation::subject()), whatever their scope. Credentials issued later
    /// are not affected.
    ///
    /// # Errors
    /// [`Error::InvalidArgument`] if the subject is invalid. [`Error::AccessDenied`] if the
    /// client's own credentials are temporary.
    pub fn revoke_subject(&self, subject: impl AsRef<str>) -> CallFuture<()> {
        let bucket = self.clone();
        let subject = subject.as_ref().to_owned();
        CallFuture::new(async move { bucket.revoke_by("subject", checked(&subject)?.into()).await })
    }

    async fn revoke_by(&self, field: &str, value: serde_json::Value) -> Result<(), Error> {
        let call = Call::revoke(&self.name, field, &value, unix_millis(self.client.now()))?;
        self.client.write(&call, CallResponse::nothing).await
    }
}

/// Returns `prefix` if it ends with a [separator](Scope::Prefix), and an error otherwise.
pub(crate) fn checked_prefix(prefix: &str) -> Result<&str, InvalidArgument> {
    if prefix.ends_with(|last: char| last.is_ascii() && !last.is_ascii_alphanumeric()) {
        Ok(prefix)
    } else {
        let prefix = prefix.to_owned();
        Err(InvalidArgument::NoSeparator { prefix })
    }
}

/// Returns `subject` if it has 1 to `SUBJECT_BYTES_MAX` bytes and no control characters, and an
/// error otherwise.
///
/// Delegating sends no request, so without this check an invalid subject would only be noticed when
/// the recipient uses the credentials.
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
