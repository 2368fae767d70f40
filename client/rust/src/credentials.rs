//! A client's credentials: either a fixed access key, or a provider function that is called again
//! when the credentials expire or are rejected.

use std::fmt;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use base64::Engine;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use futures_util::future::BoxFuture;
use serde::Deserialize;
use tokio::time::{Instant, timeout};

use crate::error::{Error, Source};
use crate::limits;
use crate::sign::Signer;

/// The cause of [`Error::NoCredentials`] if the wait for the provider function has timed out.
const OVERDUE: &str = "the credentials function has not returned in time";

/// The credentials that the provider function of
/// [`ClientBuilder::with_credentials`](crate::ClientBuilder::with_credentials) returns: an access
/// key, or [temporary credentials](crate::TemporaryCredentials).
///
/// In JSON the fields are `accessKeyId`, `secretAccessKey` and optionally `sessionToken`. The other
/// clients and `troupe key delegate` use the same names.
#[derive(Clone, PartialEq, Eq, Deserialize)]
#[serde(rename_all = "camelCase")]
#[non_exhaustive]
pub struct Credentials {
    /// The id of the access key.
    pub access_key_id: String,
    /// The secret with which requests are signed.
    pub secret_access_key: String,
    /// The session token of temporary credentials, which encodes what they allow and when they
    /// expire. `None` for an access key.
    pub session_token: Option<String>,
}

impl Credentials {
    /// Creates the credentials of an access key. For temporary credentials, also set
    /// [`session_token`](Self::session_token).
    #[must_use]
    pub fn new(access_key_id: impl Into<String>, secret_access_key: impl Into<String>) -> Self {
        Self {
            access_key_id: access_key_id.into(),
            secret_access_key: secret_access_key.into(),
            session_token: None,
        }
    }

    /// Returns the expiry time stored in the session token of temporary credentials. Returns `None`
    /// for an access key, or if the token is malformed.
    #[must_use]
    pub fn expires_at(&self) -> Option<SystemTime> {
        expiry_of(self.session_token.as_deref()?)
    }
}

/// Omits the secret.
impl fmt::Debug for Credentials {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Credentials")
            .field("access_key_id", &self.access_key_id)
            .finish_non_exhaustive()
    }
}

/// The error that a credentials provider function returns if it cannot supply [`Credentials`].
///
/// The `?` operator converts any error into this type. Such an error is treated as a temporary
/// outage: the client calls the provider again after a backoff, and eventually fails the call with
/// [`Error::NoCredentials`].
#[derive(Clone, Debug)]
pub struct CredentialsError {
    cause: Arc<dyn std::error::Error + Send + Sync>,
    is_denial: bool,
}

impl CredentialsError {
    /// Creates an error which means that the user must not get credentials, for example after a
    /// logout. The call is not retried, and fails immediately with [`Error::CredentialsDenied`].
    pub fn denied(cause: impl Into<Source>) -> Self {
        Self {
            is_denial: true,
            ..Self::from(cause)
        }
    }

    fn into_error(self) -> Error {
        if self.is_denial {
            Error::CredentialsDenied(Box::new(self.cause))
        } else {
            Error::NoCredentials(Box::new(self.cause))
        }
    }
}

impl<E: Into<Source>> From<E> for CredentialsError {
    fn from(cause: E) -> Self {
        Self {
            cause: cause.into().into(),
            is_denial: false,
        }
    }
}

/// Decodes the policy in a session token and returns its expiry time, or `None` if the token is
/// malformed.
pub(crate) fn expiry_of(session_token: &str) -> Option<SystemTime> {
    #[derive(Deserialize)]
    struct Policy {
        expires: u64,
    }
    let json = URL_SAFE_NO_PAD.decode(session_token.trim()).ok()?;
    let Policy { expires } = serde_json::from_slice(&json).ok()?;
    UNIX_EPOCH.checked_add(Duration::from_secs(expires))
}

/// The application's function that fetches credentials.
pub(crate) struct Provider(pub(crate) Box<dyn Fn() -> Provided + Send + Sync>);

type Provided = BoxFuture<'static, Result<Credentials, CredentialsError>>;

impl fmt::Debug for Provider {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Provider")
    }
}

/// Whether a request can use the cached credentials, or must wait until they have been renewed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Need {
    /// The request can use the current credentials, even if another request got `AccessDenied` with
    /// them.
    Any,
    /// The server rejected this request's credentials, so the request must wait for the renewal
    /// that the rejection triggered.
    Renewed,
}

#[derive(Clone, Debug)]
pub(crate) enum CredentialSource {
    Fixed(Arc<Signer>),
    Renewable(Arc<Renewable>),
}

impl CredentialSource {
    /// Creates a source that gets its credentials from `provider`.
    ///
    /// `keyless` is a signer without a key, which supplies the region. Each call of the provider
    /// times out after `time_limit`.
    pub(crate) fn renewable(keyless: Signer, provider: Provider, time_limit: Duration) -> Self {
        Self::Renewable(Arc::new(Renewable {
            keyless,
            provider,
            time_limit,
            state: Mutex::default(),
            asking: tokio::sync::Mutex::default(),
        }))
    }

    /// Returns a signer for the current credentials, or `None` if the provider function must be
    /// called first.
    pub(crate) fn held(&self) -> Option<Arc<Signer>> {
        self.held_for(Need::Any)
    }

    /// Returns the signer if [`Self::get`] would return it without calling the provider function,
    /// and `None` otherwise.
    pub(crate) fn held_for(&self, need: Need) -> Option<Arc<Signer>> {
        match self {
            Self::Fixed(signer) => Some(Arc::clone(signer)),
            Self::Renewable(renewable) => renewable.held(need),
        }
    }

    /// Returns a signer, after calling the provider function if no cached credentials satisfy
    /// `need`.
    ///
    /// Waits for the provider for at most `time_left`, and then fails with
    /// [`Error::NoCredentials`]. `now` returns the estimated time at the server, which is used to
    /// schedule the next renewal.
    pub(crate) async fn get(
        &self,
        need: Need,
        time_left: Duration,
        now: impl FnOnce() -> SystemTime,
    ) -> Result<Arc<Signer>, Error> {
        let renewable = match self {
            Self::Fixed(signer) => return Ok(Arc::clone(signer)),
            Self::Renewable(renewable) => renewable,
        };
        if let Some(signer) = renewable.held(need) {
            return Ok(signer);
        }

        // Run the provider in its own task, so that a call that is dropped or no longer polled does
        // not block other calls that wait for credentials.
        let asking = tokio::spawn(Arc::clone(renewable).ask(need, Instant::now(), now()));
        match timeout(time_left, asking).await {
            Ok(Ok(result)) => result.map_err(CredentialsError::into_error),
            Ok(Err(panic)) => Err(Error::NoCredentials(panic.into())),
            Err(_) => Err(Error::NoCredentials(OVERDUE.into())),
        }
    }

    /// Makes the next request with [`Need::Renewed`] call the provider function, if there is one.
    pub(crate) fn suspect(&self) {
        if let Self::Renewable(renewable) = self {
            renewable.state().is_suspect = true;
        }
    }

    /// Marks the credentials for renewal if `error` suggests that they have expired or were
    /// revoked. `refused` is the signer of the request that failed.
    ///
    /// Returns whether the request should be retried with [`Need::Renewed`].
    pub(crate) fn renew_after(&self, error: &Error, refused: &Arc<Signer>) -> bool {
        let (Self::Renewable(renewable), Error::AccessDenied(remote)) = (self, error) else {
            return false;
        };
        let mut state = renewable.state();
        let is_current = state
            .held
            .as_ref()
            .is_some_and(|held| Arc::ptr_eq(&held.signer, refused));

        match remote.code.as_str() {
            "ExpiredToken" | "RevokedToken" | "AccessDenied" if !is_current => return true,
            "ExpiredToken" | "RevokedToken" => state.held = None,
            // A node does not reveal whether a key was deleted or only lacks a permission. The
            // credentials may therefore still be valid, so other calls keep using them until the
            // provider has returned new credentials.
            "AccessDenied" if state.is_suspect => {}
            "AccessDenied" => {
                let is_recent = |at: Instant| at.elapsed() < limits::DENIED_RENEWAL_INTERVAL;
                if state.denied_at.is_some_and(is_recent) {
                    return false;
                }
                state.denied_at = Some(Instant::now());
                state.is_suspect = true;
            }
            _ => return false,
        }
        true
    }
}

#[derive(Debug)]
pub(crate) struct Renewable {
    keyless: Signer,
    provider: Provider,
    time_limit: Duration,
    state: Mutex<State>,
    /// Locked while the provider function runs, so that only one call of it runs at a time.
    /// Contains the time and the error of the provider's last call, if that call failed.
    asking: tokio::sync::Mutex<Option<(Instant, CredentialsError)>>,
}

#[derive(Debug, Default)]
struct State {
    held: Option<Held>,
    /// When an `AccessDenied` error last triggered a renewal. Used to limit the rate of such
    /// renewals.
    denied_at: Option<Instant>,
    /// Whether a request got `AccessDenied` with the cached credentials, and no renewal has
    /// succeeded since.
    is_suspect: bool,
}

#[derive(Debug)]
struct Held {
    signer: Arc<Signer>,
    /// When to fetch new credentials. `None` if the credentials are used until a node rejects them.
    renew_at: Option<RenewalTime>,
}

/// A time by both local clocks. The monotonic clock stops while a device sleeps, and the wall clock
/// can be set back, so the time has come as soon as either clock says so.
#[derive(Clone, Copy, Debug)]
struct RenewalTime {
    monotonic: Instant,
    wall: SystemTime,
}

impl RenewalTime {
    fn after(delay: Duration) -> Option<Self> {
        Some(Self {
            monotonic: Instant::now().checked_add(delay)?,
            wall: SystemTime::now().checked_add(delay)?,
        })
    }

    fn has_come(self) -> bool {
        self.monotonic <= Instant::now() || self.wall <= SystemTime::now()
    }
}

impl Renewable {
    fn held(&self, need: Need) -> Option<Arc<Signer>> {
        let state = self.state();
        if need == Need::Renewed && state.is_suspect {
            return None;
        }
        let held = state.held.as_ref()?;
        let is_due = held.renew_at.is_some_and(RenewalTime::has_come);
        (!is_due).then(|| Arc::clone(&held.signer))
    }

    /// Calls the provider function, caches the new credentials, and returns their signer.
    ///
    /// Concurrent callers share one call of the provider: a caller that had to wait gets the
    /// credentials or the error of the call it waited for. `wanted_at` is when the caller asked for
    /// credentials, and `server_time` is the server's time at that instant.
    async fn ask(
        self: Arc<Self>,
        need: Need,
        wanted_at: Instant,
        server_time: SystemTime,
    ) -> Result<Arc<Signer>, CredentialsError> {
        let mut last_failure = self.asking.lock().await;
        if let Some(signer) = self.held(need) {
            return Ok(signer);
        }
        if let Some((_, failure)) = last_failure.as_ref().filter(|(at, _)| *at > wanted_at) {
            return Err(failure.clone());
        }

        let result = async {
            let returned = timeout(self.time_limit, self.provider.0()).await;
            let credentials = returned.map_err(|_| OVERDUE)??;
            self.keep(&credentials, server_time + wanted_at.elapsed())
        };
        let result = result.await;
        if result.as_ref().is_err_and(|failure| failure.is_denial) {
            self.state().held = None;
        }
        *last_failure = result
            .as_ref()
            .err()
            .map(|failure| (Instant::now(), failure.clone()));
        result
    }

    fn keep(
        &self,
        credentials: &Credentials,
        now: SystemTime,
    ) -> Result<Arc<Signer>, CredentialsError> {
        let signer = Arc::new(self.keyless.with_key(
            &credentials.access_key_id,
            &credentials.secret_access_key,
            credentials.session_token.as_deref(),
        ));
        signer.check()?;

        // If the new credentials already seem to be due for renewal, schedule no renewal. Otherwise
        // a wrong clock, or a provider that caches credentials, would cause a call of the provider
        // before every request.
        let renew_at = credentials.expires_at().and_then(|end| {
            let life = end.duration_since(now).ok()?;
            RenewalTime::after(life.checked_sub(limits::CREDENTIALS_MARGIN)?)
        });
        let mut state = self.state();
        state.is_suspect = false;
        state.held = Some(Held {
            signer: Arc::clone(&signer),
            renew_at,
        });
        Ok(signer)
    }

    fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }
}
