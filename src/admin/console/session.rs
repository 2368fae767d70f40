//! Console sessions: signing in and out, the session cookie, and the same-origin check for forms.

use super::fields::{Fields, ROOT, failure};
use super::items::ConsoleItems;
use super::limits::{COOKIES_MAX, LOGIN_BYTES_MAX, SESSION_LIFETIME};
use crate::tickets::{Tickets, random_secret};
use crate::{Admin, CallFailure, audit};
use actix_web::http::StatusCode;
use actix_web::http::header::{COOKIE, HOST, HeaderValue, ORIGIN};
use actix_web::http::uri::Authority;
use actix_web::{HttpRequest, web};
use std::sync::{Arc, OnceLock};
use troupe_base::ids::NodeId;
use troupe_base::process::{cluster_now, lease_now};

pub(super) struct Sessions {
    pub(super) tickets: Tickets<Session>,
    /// The name of the session cookie. It includes the node id, because several nodes may share a
    /// host and cookies do not distinguish ports.
    cookie_name: String,
    is_tls: bool,
}

/// The server-side state of a signed-in browser.
pub(super) struct Session {
    /// The CSRF token that every form must include. Other sites cannot read it.
    pub(super) form_token: String,
    /// The result message of the last submitted form. It is removed when a page has shown it.
    pub(super) notice: Option<Notice>,
}

/// A message that is shown once, on the page that follows a submitted form.
pub(super) struct Notice {
    pub(super) text: String,
    /// Shell commands that set the variables for a new access key, including its secret.
    pub(super) exports: Option<String>,
}

impl Sessions {
    /// Creates an empty set of sessions for `node`. If `is_tls` is set, cookies always get the
    /// `Secure` attribute.
    pub(super) fn new(node: NodeId, is_tls: bool) -> Sessions {
        let cookie_name = format!("troupe-{}", hex::encode(&node.0[..8]));
        Sessions {
            tickets: Tickets::new(SESSION_LIFETIME),
            cookie_name,
            is_tls,
        }
    }

    /// Returns the session secrets in the request's cookies. There can be several, because other
    /// servers on the same host can set a cookie with the same name.
    pub(super) fn secrets<'r>(&self, request: &'r HttpRequest) -> impl Iterator<Item = &'r str> {
        // Split the header as bytes, because another application's cookie may not be valid UTF-8.
        let cookies = request
            .headers()
            .get_all(COOKIE)
            .flat_map(|header| header.as_bytes().split(|byte| *byte == b';'));
        let cookies =
            cookies.filter_map(|cookie| str::from_utf8(cookie).ok()?.trim().split_once('='));
        cookies
            .filter(|(found, _)| *found == self.cookie_name)
            .map(|(_, secret)| secret)
            .take(COOKIES_MAX)
    }

    /// Reads the sign-in form, which contains an admin token or the code of a sign-in link, and
    /// starts a session. Ends the browser's previous session, and returns the `Set-Cookie` value
    /// for the new session.
    pub(super) async fn sign_in(
        &self,
        admin: &Admin,
        request: &HttpRequest,
        payload: web::Payload,
    ) -> Result<HeaderValue, CallFailure> {
        let form = Fields::read(payload, LOGIN_BYTES_MAX).await?;
        let login = match form.get("code") {
            Some(code) => {
                let login = admin
                    .console
                    .as_ref()
                    .and_then(|entrance| entrance.links.take(code, lease_now()));
                login.ok_or(
                    "this link was used before, has expired, or is for another node: \
                     run `troupe console` again",
                )
            }
            None => {
                let token = form.text("token").trim();
                admin.screen(request, Some(token)).await?;
                let login = admin
                    .tokens
                    .identify(token, &admin.control.snapshot(), cluster_now());
                login.ok_or("the token is unknown or has expired")
            }
        };
        let login = login.map_err(|reason| {
            log::warn!("console: signing in was denied: {reason}");
            failure(StatusCode::FORBIDDEN, reason)
        })?;

        let line = audit::begin(admin, login, audit::CONSOLE, request, "SignIn");
        line.note("withLink", form.has("code"));
        audit::finish(&line, None);

        self.end(request);
        let session = Session {
            form_token: random_secret(),
            notice: None,
        };
        let secret = self.tickets.issue(login, session, lease_now());
        Ok(self.cookie(request, &secret, SESSION_LIFETIME.as_secs()))
    }

    /// Ends the request's session, and returns a `Set-Cookie` value that deletes the browser's
    /// session cookie.
    pub(super) fn sign_out(&self, request: &HttpRequest) -> HeaderValue {
        self.end(request);
        self.cookie(request, "", 0)
    }

    fn end(&self, request: &HttpRequest) {
        for secret in self.secrets(request) {
            self.tickets.take(secret, lease_now());
        }
    }

    fn cookie(&self, request: &HttpRequest, secret: &str, seconds: u64) -> HeaderValue {
        let is_proxied_tls = request
            .headers()
            .get(ORIGIN)
            .is_some_and(|origin| origin.as_bytes().starts_with(b"https:"));
        let secure = if self.is_tls || is_proxied_tls {
            "; Secure"
        } else {
            ""
        };
        let name = &self.cookie_name;
        let cookie = format!(
            "{name}={secret}; Path={ROOT}; Max-Age={seconds}; HttpOnly; SameSite=Strict{secure}"
        );
        HeaderValue::try_from(cookie).expect("the cookie is visible ASCII")
    }
}

/// Rejects a form that the browser reports as coming from another origin. A different port on the
/// same host counts as another origin.
pub(super) fn check_origin(request: &HttpRequest) -> Result<(), CallFailure> {
    let text = |name: &str| {
        request
            .headers()
            .get(name)
            .map(|value| value.to_str().unwrap_or_default())
    };

    // Browsers send `Sec-Fetch-Site` only over HTTPS and to localhost, so fall back to `Origin`.
    let is_own = match (text("sec-fetch-site"), text(ORIGIN.as_str())) {
        (Some(site), _) => site == "same-origin",
        (None, Some(origin)) => {
            let host =
                text(HOST.as_str()).or_else(|| request.uri().authority().map(Authority::as_str));
            origin
                .split_once("://")
                .is_some_and(|(_, origin)| Some(origin) == host)
        }
        (None, None) => true,
    };

    let refusal = "this form came from another site, or through a proxy that replaces `Host`: nothing was done";
    if is_own {
        Ok(())
    } else {
        Err(failure(StatusCode::FORBIDDEN, refusal))
    }
}

#[derive(Clone)]
pub struct Console {
    pub(super) admin: Admin,
    pub(super) items: ConsoleItems,
    pub(super) sessions: Arc<Sessions>,
    /// Whether the audit log records the partition and sort keys of accessed items. The keys may be
    /// personal data.
    pub(super) logs_keys: bool,
    /// The local URL of the node's K2V port. The node sets it after binding that port. It stays
    /// unset if the K2V API is on a Unix socket.
    pub(super) local_k2v_url: Arc<OnceLock<String>>,
}

impl Console {
    /// Creates a console with no sessions. `is_tls` says whether the admin port uses TLS, and
    /// `logs_keys` whether the audit log records the keys of accessed items.
    pub fn new(
        admin: Admin,
        items: ConsoleItems,
        is_tls: bool,
        logs_keys: bool,
        local_k2v_url: Arc<OnceLock<String>>,
    ) -> Console {
        let sessions = Arc::new(Sessions::new(admin.identity.node, is_tls));
        Console {
            admin,
            items,
            sessions,
            logs_keys,
            local_k2v_url,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::Login;
    use std::time::Duration;

    #[test]
    fn a_session_ends_after_twelve_hours_although_it_is_in_use() {
        let sessions = Sessions::new(NodeId([0; 32]), false).tickets;
        let signed_in = lease_now();
        let secret = sessions.issue(
            Login::Operator,
            Session {
                form_token: String::new(),
                notice: None,
            },
            signed_in,
        );
        let is_valid = |seconds| {
            sessions
                .with(&secret, signed_in + Duration::from_secs(seconds), |_, _| ())
                .is_some()
        };
        assert_eq!(
            [0, 12 * 3600 - 1, 12 * 3600].map(is_valid),
            [true, true, false]
        );
    }
}
