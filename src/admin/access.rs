//! Authentication and authorisation for the admin API: decides which caller may call which
//! endpoint.

use super::error::AdminError;
use actix_web::http::header::{AUTHORIZATION, HeaderMap};
use sha2::{Digest, Sha256};
use subtle::ConstantTimeEq;
use troupe_base::clock::WallMs;
use troupe_config::Secret;
use troupe_control::{AdminToken, AdminTokenId, ControlSnapshot};

/// The name of the endpoint that describes the caller's own token. Every valid token may call it
/// regardless of its scope, because consoles use it to log in.
pub(super) const OWN_TOKEN: &str = crate::api::GetCurrentAdminTokenInfo.name;

/// How a listener of the admin API authenticates its callers.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum ListenerAuth {
    /// A Unix socket of mode 0600: every caller that can open it has all permissions.
    Socket,
    /// The admin port: callers authenticate with a bearer token.
    Port,
}

impl ListenerAuth {
    /// Returns the listener's name, for the `via` field of the audit log.
    pub(super) fn name(self) -> &'static str {
        match self {
            ListenerAuth::Socket => "socket",
            ListenerAuth::Port => "port",
        }
    }
}

/// The admin API tokens that are set in the configuration file. Tokens with a scope are stored in
/// the control plane instead.
#[derive(Clone, Debug, Default)]
pub struct PortTokens {
    /// The `admin_token` setting. This token grants all permissions.
    pub admin: Option<Secret>,
    /// The `metrics_token` setting. This token grants access to `/metrics`.
    pub metrics: Option<Secret>,
    /// Whether `/metrics` needs a token even if `metrics` is not set.
    pub metrics_require_token: bool,
}

/// The clients that may call an endpoint on the admin port.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum Audience {
    /// Clients with an admin token whose scope includes the endpoint.
    Scope,
    /// Clients with the metrics token, or with an admin token whose scope includes the endpoint. No
    /// token is needed if the configuration sets neither `metrics_token` nor
    /// `metrics_require_token`.
    Scrapers,
    /// All clients, without a token. Used for health probes, which have their own share of the
    /// port's connections.
    Probes,
    /// All clients, without a token.
    Public,
}

impl Audience {
    /// Returns whether endpoints with this audience never need a token, regardless of the
    /// configuration.
    pub(super) fn is_open(self) -> bool {
        matches!(self, Audience::Probes | Audience::Public)
    }
}

/// The caller of an authorised call.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(super) enum Caller {
    /// A caller on the Unix socket, or with the configuration's `admin_token`. Has all permissions
    /// and never expires.
    Operator,
    /// A caller with an admin token that is stored in the control plane. May call the endpoints in
    /// `scope` until the token expires.
    Token {
        id: AdminTokenId,
        scope: Vec<String>,
        expires_ms: Option<u64>,
    },
    /// An anonymous caller of an endpoint that needs no token, or a caller with the metrics token.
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

/// The result of checking the secret of a presented token. The token's scope is not considered.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum Proof {
    /// The token is valid, and too long to be guessed.
    Strong,
    /// The token is valid, but it comes from the configuration file and is short enough to be
    /// guessed.
    Guessable,
    Wrong,
}

/// An authenticated identity, whose permissions have not been checked yet.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Login {
    /// A caller on the Unix socket, or with the configuration's `admin_token`.
    Operator,
    /// A caller with an admin token that is stored in the control plane.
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
    /// Checks that this login may call the endpoint `name`, and returns the authorised caller.
    ///
    /// Returns `None` if the login's token was deleted, has expired, or lacks `name` in its scope.
    /// No scope is needed for [`OWN_TOKEN`].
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
    /// Returns the login that the bearer token `given` authenticates, or `None` if `given` is not a
    /// valid admin token.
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

    /// Returns whether endpoints with this audience need no token under the current configuration.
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
            // A token is optional here, but a scraper that has one also sees names.
            let given = bearer(headers).filter(|_| is_metrics);
            let login = given.and_then(|given| self.identify(given, snapshot, now));
            let caller = login.and_then(|login| login.authorise(name, snapshot, now));
            return Ok(caller.unwrap_or(Caller::Reader));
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

/// Returns whether the request has a K2V signature, which means that a K2V client has connected to
/// the wrong port. The path alone does not show this, because a bucket may be called `metrics` or
/// `console`.
pub(super) fn is_signed_for_k2v(headers: &HeaderMap) -> bool {
    let authorization = headers
        .get(AUTHORIZATION)
        .and_then(|value| value.to_str().ok());
    authorization.is_some_and(|value| value.contains("/k2v/aws4_request"))
}

/// Returns whether two tokens are equal. Compares their hashes in constant time, so that timing
/// reveals nothing about the expected token, not even its length.
fn same(expected: &str, given: &str) -> bool {
    Sha256::digest(expected)
        .ct_eq(&Sha256::digest(given))
        .into()
}

/// Returns the control plane's admin token that matches the bearer token `given`, unless it has
/// expired. The part of `given` before the dot is the token's id, and the hash of the whole string
/// must match the stored hash.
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

/// Returns whether `scope` contains the endpoint name `name` or the wildcard `*`.
fn allows(scope: &[String], name: &str) -> bool {
    scope
        .iter()
        .any(|allowed| allowed == "*" || allowed == name)
}
