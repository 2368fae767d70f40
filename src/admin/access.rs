//! Which caller may call which endpoint.

use super::error::AdminError;
use actix_web::http::header::{AUTHORIZATION, HeaderMap};
use sha2::{Digest, Sha256};
use subtle::ConstantTimeEq;
use troupe_base::clock::WallMs;
use troupe_config::Secret;
use troupe_control::{AdminToken, AdminTokenId, ControlSnapshot};

/// The call that describes the caller's token. Consoles log in with it, so every token may make it.
pub(super) const OWN_TOKEN: &str = "GetCurrentAdminTokenInfo";

/// How a listener identifies its callers.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum ListenerAuth {
    /// A Unix socket of mode 0600: every caller that can open it has all permissions.
    Socket,
    /// A port: bearer tokens.
    Port,
}

impl ListenerAuth {
    /// Its name in the audit log.
    pub(super) fn name(self) -> &'static str {
        match self {
            ListenerAuth::Socket => "socket",
            ListenerAuth::Port => "port",
        }
    }
}

/// The tokens from the configuration file. Scoped tokens are stored in the control plane.
#[derive(Clone, Debug, Default)]
pub struct PortTokens {
    /// Grants all permissions.
    pub admin: Option<Secret>,
    /// Grants access to `/metrics`.
    pub metrics: Option<Secret>,
    /// Whether `/metrics` needs a token even if `metrics` is not set.
    pub metrics_require_token: bool,
}

/// Who may make a call on the port.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum Audience {
    /// Tokens with the call in their scope.
    Scope,
    /// Those, and the token for metrics. Every client, if the configuration asks for no such token.
    Scrapers,
    /// Every client, within the probes' share of the connections.
    Probes,
    /// Every client.
    Public,
}

impl Audience {
    /// Whether the call never needs a token.
    pub(super) fn is_open(self) -> bool {
        matches!(self, Audience::Probes | Audience::Public)
    }
}

/// The caller of an authorised call.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(super) enum Caller {
    /// All permissions, without expiry: the socket, or the token of the configuration.
    Operator,
    /// A token of the control plane: may make these calls until it expires.
    Token {
        id: AdminTokenId,
        scope: Vec<String>,
        expires_ms: Option<u64>,
    },
    /// No particular caller: the call is open to all, or to the token for `/metrics`.
    Reader,
}

impl Caller {
    pub(super) fn login(&self) -> Option<Login> {
        match self {
            Caller::Operator => Some(Login::Operator),
            Caller::Token { id, .. } => Some(Login::Token(*id)),
            Caller::Reader => None,
        }
    }
}

/// What a presented token is, whatever its scope.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum Proof {
    /// A valid token that nobody can guess.
    Strong,
    /// A short token of the configuration.
    Guessable,
    Wrong,
}

/// The holder of an admin token or of the socket, after the proof.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Login {
    /// The socket, or the token of the configuration.
    Operator,
    /// A token of the control plane.
    Token(AdminTokenId),
}

impl std::fmt::Display for Login {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        match self {
            Login::Operator => f.write_str("operator"),
            Login::Token(id) => write!(f, "token:{id}"),
        }
    }
}

impl Login {
    /// The caller, if the token still exists, has not expired, and has `name` in its scope.
    pub(super) fn authorise(
        self,
        name: &str,
        snapshot: &ControlSnapshot,
        now: WallMs,
    ) -> Option<Caller> {
        let Login::Token(id) = self else {
            return Some(Caller::Operator);
        };
        let token = snapshot
            .admin_token(id)
            .filter(|token| !token.is_expired(now.0))?;
        let is_allowed = name == OWN_TOKEN || allows(&token.scope, name);
        is_allowed.then(|| Caller::Token {
            id,
            scope: token.scope.clone(),
            expires_ms: token.expires_ms,
        })
    }
}

impl PortTokens {
    /// The login that the secret of an admin token proves.
    pub(crate) fn identify(
        &self,
        given: &str,
        snapshot: &ControlSnapshot,
        now: WallMs,
    ) -> Option<Login> {
        if self
            .admin
            .as_ref()
            .is_some_and(|secret| same(secret.reveal(), given))
        {
            return Some(Login::Operator);
        }
        live_token(snapshot, given, now).map(|token| Login::Token(token.id))
    }

    pub(super) fn proof(&self, given: &str, snapshot: &ControlSnapshot, now: WallMs) -> Proof {
        match self
            .admin
            .iter()
            .chain(&self.metrics)
            .find(|secret| same(secret.reveal(), given))
        {
            Some(secret) if secret.is_short() => Proof::Guessable,
            None if live_token(snapshot, given, now).is_none() => Proof::Wrong,
            Some(_) | None => Proof::Strong,
        }
    }

    /// Whether calls for this audience ignore tokens.
    pub(super) fn is_open_to(&self, audience: Audience) -> bool {
        audience.is_open()
            || (audience == Audience::Scrapers
                && self.metrics.is_none()
                && !self.metrics_require_token)
    }

    /// Authorises a call that arrived on a port, and returns its caller.
    pub(super) fn check(
        &self,
        name: &str,
        audience: Audience,
        headers: &HeaderMap,
        snapshot: &ControlSnapshot,
        now: WallMs,
    ) -> Result<Caller, AdminError> {
        let is_metrics = audience == Audience::Scrapers;
        if self.is_open_to(audience) {
            return Ok(Caller::Reader);
        }

        let is_unconfigured =
            !is_metrics && self.admin.is_none() && snapshot.admin_tokens().next().is_none();
        let refusal = |reason| {
            if is_unconfigured {
                AdminError::NoTokenConfigured
            } else {
                reason
            }
        };

        let given = bearer(headers).ok_or_else(|| refusal(AdminError::NoToken))?;
        let login = self.identify(given, snapshot, now);
        if let Some(caller) = login.and_then(|login| login.authorise(name, snapshot, now)) {
            return Ok(caller);
        }

        let is_about_caller = name == OWN_TOKEN;
        let is_metrics_token = || {
            self.metrics
                .as_ref()
                .is_some_and(|token| same(token.reveal(), given))
        };
        if (is_metrics || is_about_caller) && is_metrics_token() {
            return Ok(Caller::Reader);
        }
        Err(refusal(AdminError::TokenRefused))
    }
}

pub(super) fn bearer(headers: &HeaderMap) -> Option<&str> {
    let (scheme, token) = headers.get(AUTHORIZATION)?.to_str().ok()?.split_once(' ')?;
    scheme.eq_ignore_ascii_case("bearer").then(|| token.trim())
}

/// Whether a K2V client has come to the wrong port. Its path alone does not show that, because a
/// bucket may be called `metrics` or `console`.
pub(super) fn is_signed_for_k2v(headers: &HeaderMap) -> bool {
    let authorization = headers
        .get(AUTHORIZATION)
        .and_then(|value| value.to_str().ok());
    authorization.is_some_and(|value| value.contains("/k2v/aws4_request"))
}

/// Compares hashes, so that timing reveals nothing about the token, not even its length.
fn same(expected: &str, given: &str) -> bool {
    Sha256::digest(expected)
        .ct_eq(&Sha256::digest(given))
        .into()
}

/// The token of the control plane with this secret, unless it has expired. Only the part before the
/// dot is looked up.
fn live_token<'s>(
    snapshot: &'s ControlSnapshot,
    given: &str,
    now: WallMs,
) -> Option<&'s AdminToken> {
    let (id, _) = given.split_once('.')?;
    let token = snapshot.admin_token(id.parse().ok()?)?;
    let is_right = bool::from(Sha256::digest(given).as_slice().ct_eq(&token.secret_sha256));
    (is_right && !token.is_expired(now.0)).then_some(token)
}

/// Whether a scope contains the name of a call, or `*`.
fn allows(scope: &[String], name: &str) -> bool {
    scope
        .iter()
        .any(|allowed| allowed == "*" || allowed == name)
}
