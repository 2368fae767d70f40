//! A client's credentials: a fixed key, or a function that is asked again when they have ended.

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

/// What the function of [`ClientBuilder::with_credentials`](crate::ClientBuilder::with_credentials)
/// returns: an access key, or [temporary credentials](crate::TemporaryCredentials).
///
/// In JSON the fields are `accessKeyId`, `secretAccessKey` and optionally `sessionToken`, as the
/// other clients and `troupe key delegate` name them.
#[derive(Clone, PartialEq, Eq, Deserialize)]
#[serde(rename_all = "camelCase")]
#[non_exhaustive]
pub struct Credentials {
    /// The id of the access key.
    pub access_key_id: String,
    /// The secret.
    pub secret_access_key: String,
    /// The policy of temporary credentials.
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

    /// When temporary credentials end, as their session token says. `None` for an access key.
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

/// Why a function has no [`Credentials`].
///
/// `?` makes one from any error. The call then counts that as an outage: it asks again after a
/// pause, and in the end fails with [`Error::NoCredentials`].
#[derive(Clone, Debug)]
pub struct CredentialsError {
    cause: Arc<dyn std::error::Error + Send + Sync>,
    is_denial: bool,
}

impl CredentialsError {
    /// The user is to get none, for example after a logout. The call fails at once with
    /// [`Error::CredentialsDenied`].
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

/// The time at which the policy in a session token ends.
pub(crate) fn expiry_of(session_token: &str) -> Option<SystemTime> {
    #[derive(Deserialize)]
    struct Policy {
        expires: u64,
    }
    let json = URL_SAFE_NO_PAD.decode(session_token.trim()).ok()?;
    let Policy { expires } = serde_json::from_slice(&json).ok()?;
    UNIX_EPOCH.checked_add(Duration::from_secs(expires))
}

/// The application's function.
pub(crate) struct Provider(pub(crate) Box<dyn Fn() -> Provided + Send + Sync>);

type Provided = BoxFuture<'static, Result<Credentials, CredentialsError>>;

impl fmt::Debug for Provider {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Provider")
    }
}

/// Which credentials a request can use.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Need {
    /// The current credentials, even if another request got `AccessDenied` with them.
    Any,
    /// The request was refused, so it waits for the renewal that the refusal has caused.
    Renewed,
}

#[derive(Debug)]
pub(crate) enum CredentialSource {
    Fixed(Arc<Signer>),
    Renewable(Arc<Renewable>),
}

impl CredentialSource {
    /// `keyless` has the region. The provider gets `time_limit` to answer.
    pub(crate) fn renewable(keyless: Signer, provider: Provider, time_limit: Duration) -> Self {
        Self::Renewable(Arc::new(Renewable {
            keyless,
            provider,
            time_limit,
            state: Mutex::default(),
            asking: tokio::sync::Mutex::default(),
        }))
    }

    /// The signer, unless the function must be asked first.
    pub(crate) fn held(&self) -> Option<Arc<Signer>> {
        self.held_for(Need::Any)
    }

    /// Returns the signer if [`Self::get`] would return it without asking the function.
    pub(crate) fn held_for(&self, need: Need) -> Option<Arc<Signer>> {
        match self {
            Self::Fixed(signer) => Some(Arc::clone(signer)),
            Self::Renewable(renewable) => renewable.held(need),
        }
    }

    /// The signer. It waits for the function for at most `time_left`. `now` tells the server's time.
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

        // In a task, so that a call that is dropped or not polled holds up no other.
        let asking = tokio::spawn(Arc::clone(renewable).ask(need, Instant::now(), now()));
        match timeout(time_left, asking).await {
            Ok(Ok(result)) => result.map_err(CredentialsError::into_error),
            Ok(Err(panic)) => Err(Error::NoCredentials(panic.into())),
            Err(elapsed) => Err(Error::NoCredentials(elapsed.into())),
        }
    }

    /// Has the function asked again if `error` may mean that the `refused` credentials have ended.
    /// Returns whether the request should be repeated with [`Need::Renewed`].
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
            // A node does not reveal whether a key is deleted or only lacks a permission. So other
            // calls keep the credentials until the function has returned new ones.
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
    /// Locked while the function runs. It has the last failure, and its time.
    asking: tokio::sync::Mutex<Option<(Instant, CredentialsError)>>,
}

#[derive(Debug, Default)]
struct State {
    held: Option<Held>,
    /// When `AccessDenied` last had the credentials renewed.
    denied_at: Option<Instant>,
    /// Whether the held credentials got `AccessDenied`, and their renewal has not succeeded yet.
    is_suspect: bool,
}

#[derive(Debug)]
struct Held {
    signer: Arc<Signer>,
    /// `None` if they are used until a node refuses them.
    renew_at: Option<Instant>,
}

impl Renewable {
    fn held(&self, need: Need) -> Option<Arc<Signer>> {
        let state = self.state();
        if need == Need::Renewed && state.is_suspect {
            return None;
        }
        let held = state.held.as_ref()?;
        let is_due = held.renew_at.is_some_and(|at| at <= Instant::now());
        (!is_due).then(|| Arc::clone(&held.signer))
    }

    /// Concurrent calls share one call of the function, and its failure too. `server_time` is the
    /// server's time at `wanted_at`.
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
            let credentials = timeout(self.time_limit, self.provider.0()).await??;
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

        // Credentials that seem to be due already have no time of renewal. Otherwise a wrong clock,
        // or a function that caches them, would have it asked before every request.
        let renew_at = credentials.expires_at().and_then(|end| {
            let life = end.duration_since(now).ok()?;
            Instant::now().checked_add(life.checked_sub(limits::CREDENTIALS_MARGIN)?)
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
