//! Signing in and out: the cookie, and the check that a form comes from the console itself.

use super::fields::{Fields, url};
use super::limits::{COOKIES_MAX, LOGIN_BYTES_MAX, SESSION_LIFETIME};
use super::visit::{Notice, failure};
use super::{Console, ROOT, frame, see_other, widgets};
use crate::CallFailure;
use crate::tickets::{Tickets, random_secret};
use actix_web::http::StatusCode;
use actix_web::http::header::{COOKIE, HOST, HeaderValue, ORIGIN, SET_COOKIE};
use actix_web::http::uri::Authority;
use actix_web::{HttpRequest, HttpResponse, web};
use maud::html;
use troupe_base::clock::{monotonic_now, wall_now};

/// What a node keeps for a browser that has signed in.
pub(super) struct Session {
    /// Every form carries it. Other sites cannot read it.
    pub(super) form_token: String,
    /// The result of the last form, until a page has shown it.
    pub(super) notice: Option<Notice>,
}

/// The sessions of a node that has just started.
pub(super) fn no_sessions() -> Tickets<Session> {
    Tickets::new(SESSION_LIFETIME)
}

/// Refuses a form that the browser attributes to another origin. Another port of the same host is another origin.
pub(super) fn check_origin(request: &HttpRequest) -> Result<(), CallFailure> {
    let text = |name: &str| request.headers().get(name).map(|value| value.to_str().unwrap_or_default());
    // Browsers send `Sec-Fetch-Site` only with HTTPS and to their own machine.
    let is_own = match (text("sec-fetch-site"), text(ORIGIN.as_str())) {
        (Some(site), _) => site == "same-origin",
        (None, Some(origin)) => {
            let host = text(HOST.as_str()).or_else(|| request.uri().authority().map(Authority::as_str));
            origin.split_once("://").is_some_and(|(_, origin)| Some(origin) == host)
        }
        (None, None) => true,
    };
    let refusal =
        "this form came from another site, or through a proxy that replaces `Host`: nothing was done";
    if is_own { Ok(()) } else { Err(failure(StatusCode::FORBIDDEN, refusal)) }
}

/// The secrets in the request's cookies. There can be several, because other servers of the host can set cookies too.
pub(super) fn secrets<'r>(console: &Console, request: &'r HttpRequest) -> impl Iterator<Item = &'r str> {
    let name = cookie_name(console);
    // The header is split as bytes, because a foreign cookie may hold anything.
    let cookies =
        request.headers().get_all(COOKIE).flat_map(|header| header.as_bytes().split(|byte| *byte == b';'));
    let cookies = cookies.filter_map(|cookie| str::from_utf8(cookie).ok()?.trim().split_once('='));
    cookies.filter(move |(found, _)| *found == name).map(|(_, secret)| secret).take(COOKIES_MAX)
}

/// Exchanges the code of a link, or an admin token, for a session.
pub(super) async fn sign_in(
    console: &Console,
    request: &HttpRequest,
    payload: web::Payload,
) -> Result<HttpResponse, CallFailure> {
    let (form, admin) = (Fields::read(payload, LOGIN_BYTES_MAX).await?, &console.admin);
    let login = match form.get("code") {
        Some(code) => {
            let login =
                admin.console.as_ref().and_then(|entrance| entrance.links.take(code, monotonic_now()));
            login.ok_or(
                "this link was used before, has expired, or is for another node: run `troupe console` again",
            )
        }
        None => {
            let login =
                admin.tokens.identify(form.text("token").trim(), &admin.control.snapshot(), wall_now());
            login.ok_or("the token is unknown or has expired")
        }
    };
    let login = login.map_err(|reason| {
        log::warn!("console: signing in was denied: {reason}");
        failure(StatusCode::FORBIDDEN, reason)
    })?;
    log::info!("console: {login} signed in");
    end_session(console, request);
    let session = Session { form_token: random_secret(), notice: None };
    let secret = console.sessions.issue(login, session, monotonic_now());
    Ok(with_cookie(console, request, see_other(request, ROOT), &secret, SESSION_LIFETIME.as_secs()))
}

pub(super) fn sign_out(console: &Console, request: &HttpRequest) -> HttpResponse {
    end_session(console, request);
    with_cookie(console, request, see_other(request, &url("/login", &[])), "", 0)
}

/// The sign-in page. Fetching a link does not use it up, so a preview in a chat does no harm: its form does.
pub(super) fn login_page(code: &str, failure: Option<&CallFailure>) -> HttpResponse {
    let content = html! {
        main.login {
            (frame::brand())
            section.card {
                h1 { "Sign in" }
                @if let Some(failure) = failure { (widgets::alert(failure)) }
                form.stack method="post" action=(url("/login", &[])) data-submit[!code.is_empty()] {
                    @if code.is_empty() {
                        label { "Admin token" input type="password" name="token" required autofocus autocomplete="off"; }
                        button.primary { "Sign in" }
                    } @else {
                        input type="hidden" name="code" value=(code);
                        button.primary autofocus { "Open the console" }
                    }
                }
                p.hint { "Or run " code { "troupe console" } " on this node. It prints a link that works once." }
            }
        }
    };
    frame::document(failure.map_or(StatusCode::OK, |failure| failure.status), "Sign in", &content)
}

fn end_session(console: &Console, request: &HttpRequest) {
    for secret in secrets(console, request) {
        console.sessions.take(secret, monotonic_now());
    }
}

/// Cookies do not distinguish ports, and several nodes may share a host.
fn cookie_name(console: &Console) -> String {
    format!("troupe-{}", hex::encode(&console.admin.identity.node.0[..8]))
}

fn with_cookie(
    console: &Console,
    request: &HttpRequest,
    mut response: HttpResponse,
    secret: &str,
    seconds: u64,
) -> HttpResponse {
    let is_proxied_tls =
        request.headers().get(ORIGIN).is_some_and(|origin| origin.as_bytes().starts_with(b"https:"));
    let secure = if console.is_tls || is_proxied_tls { "; Secure" } else { "" };
    let name = cookie_name(console);
    let cookie =
        format!("{name}={secret}; Path={ROOT}; Max-Age={seconds}; HttpOnly; SameSite=Strict{secure}");
    response
        .headers_mut()
        .insert(SET_COOKIE, HeaderValue::try_from(cookie).expect("the cookie is visible ASCII"));
    response
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::Login;
    use std::time::Duration;

    #[test]
    fn a_session_ends_after_twelve_hours_although_it_is_in_use() {
        let (sessions, signed_in) = (no_sessions(), monotonic_now());
        let secret =
            sessions.issue(Login::Operator, Session { form_token: String::new(), notice: None }, signed_in);
        let is_valid =
            |seconds| sessions.with(&secret, signed_in + Duration::from_secs(seconds), |_, _| ()).is_some();
        assert_eq!([0, 12 * 3600 - 1, 12 * 3600].map(is_valid), [true, true, false]);
    }
}
