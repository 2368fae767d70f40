//! Signing in and out: the cookie, and the check that a form comes from the console itself.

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
    /// It names the node, because cookies do not distinguish ports, and several nodes may share a
    /// host.
    cookie_name: String,
    is_tls: bool,
}

/// What a node keeps for a browser that has signed in.
pub(super) struct Session {
    /// Every form carries it. Other sites cannot read it.
    pub(super) form_token: String,
    /// The result of the last form, until a page has shown it.
    pub(super) notice: Option<Notice>,
}

/// What the next page shows once.
pub(super) struct Notice {
    pub(super) text: String,
    /// Shell commands that set the variables for a new access key, including its secret.
    pub(super) exports: Option<String>,
}

impl Sessions {
    /// The sessions of a node that has just started.
    pub(super) fn new(node: NodeId, is_tls: bool) -> Sessions {
        let cookie_name = format!("troupe-{}", hex::encode(&node.0[..8]));
        Sessions {
            tickets: Tickets::new(SESSION_LIFETIME),
            cookie_name,
            is_tls,
        }
    }

    /// The secrets in the request's cookies. There can be several, because other servers of the
    /// host can set cookies too.
    pub(super) fn secrets<'r>(&self, request: &'r HttpRequest) -> impl Iterator<Item = &'r str> {
        // The header is split as bytes, because a foreign cookie may hold anything.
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

    /// Exchanges the code of a link, or an admin token, for a session. Returns its cookie.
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

    /// Returns the cookie that removes the browser's own.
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

/// Refuses a form that the browser attributes to another origin. Another port of the same host is
/// another origin.
pub(super) fn check_origin(request: &HttpRequest) -> Result<(), CallFailure> {
    let text = |name: &str| {
        request
            .headers()
            .get(name)
            .map(|value| value.to_str().unwrap_or_default())
    };

    // Browsers send `Sec-Fetch-Site` only with HTTPS and to their own machine.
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
    /// Whether the audit log names items by their keys, which may be personal data.
    pub(super) logs_keys: bool,
    /// The URL at which this machine reaches the node's K2V port. The node sets it when it has
    /// bound that port. It stays empty if the K2V API is on a Unix socket.
    pub(super) local_k2v_url: Arc<OnceLock<String>>,
}

impl Console {
    /// A console without sessions. `is_tls` says whether its listener uses TLS.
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
