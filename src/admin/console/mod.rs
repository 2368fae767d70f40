//! The web console: server-rendered pages on the admin port, under `/console`.
//!
//! ```text
//! GET  ─▶ session ─▶ page ───────────────────▶ admin calls, K2V reads ─▶ HTML
//! POST ─▶ same origin ─▶ session ─▶ form token ─▶ admin call, K2V write ─▶ 303 to a page
//! ```
//!
//! The console has no permissions of its own: each call is checked against the scope of the
//! session's admin token. Every page works without JavaScript. The script only fetches the same
//! pages again and replaces parts of them.

mod fields;
mod folders;
mod frame;
mod items;
mod limits;
mod pages;
mod record;
mod session;
mod stored_text;
mod value_kind;
mod visit;
mod widgets;

pub use items::ConsoleItems;
pub use session::Console;

use crate::CallFailure;
use crate::access::is_signed_for_k2v;
use actix_web::guard::fn_guard;
use actix_web::http::header::{HeaderName, HeaderValue};
use actix_web::http::{Method, StatusCode, header};
use actix_web::{HttpRequest, HttpResponse, web};
use fields::{Fields, ROOT, failure};
use limits::FORM_BYTES_MAX;
use troupe_base::clock::monotonic_now;
use visit::{Done, SCRIPT_HEADER, Visit};

const CONTENT_POLICY: &str = "default-src 'none'; script-src 'self'; style-src 'self'; img-src 'self'; \
                              connect-src 'self'; form-action 'self'; base-uri 'none'; frame-ancestors 'none'";

impl Console {
    /// Registers the console's routes with the actix application of the admin port.
    pub fn configure(&self, app: &mut web::ServiceConfig) {
        app.service(
            web::scope(ROOT)
                .guard(fn_guard(|request| {
                    !is_signed_for_k2v(request.head().headers())
                }))
                .app_data(web::Data::new(self.clone()))
                .default_service(web::to(answer)),
        );
    }
}

async fn answer(
    request: HttpRequest,
    payload: web::Payload,
    console: web::Data<Console>,
) -> HttpResponse {
    let started = monotonic_now();
    let path = request
        .path()
        .strip_prefix(ROOT)
        .unwrap_or_default()
        .trim_end_matches('/');
    let answered = route(&console, &request, path, payload).await;
    let mut response = answered.unwrap_or_else(|failure| frame::login_page("", Some(&failure)));

    let headers = response.headers_mut();
    for (name, value) in [
        (header::CONTENT_SECURITY_POLICY, CONTENT_POLICY),
        (header::X_CONTENT_TYPE_OPTIONS, "nosniff"),
        (header::REFERRER_POLICY, "same-origin"),
        (header::CROSS_ORIGIN_RESOURCE_POLICY, "same-origin"),
    ] {
        if !headers.contains_key(&name) {
            headers.insert(name, HeaderValue::from_static(value));
        }
    }

    let timing = format!("total;dur={:.1}", started.elapsed().as_secs_f64() * 1000.0);
    if let Ok(timing) = HeaderValue::try_from(timing) {
        headers.insert(HeaderName::from_static("server-timing"), timing);
    }
    response
}

/// Serves a console request: a static file, the sign-in page, or a page or form that needs a
/// session.
///
/// The caller shows a returned error on the sign-in page. An error within a session is not
/// returned, but rendered as an error page.
async fn route(
    console: &Console,
    request: &HttpRequest,
    path: &str,
    payload: web::Payload,
) -> Result<HttpResponse, CallFailure> {
    console.admin.screen(request, None).await?;

    let is_post = request.method() == Method::POST;
    if is_post {
        session::check_origin(request)?;
    } else if request.method() != Method::GET && request.method() != Method::HEAD {
        return Err(failure(
            StatusCode::METHOD_NOT_ALLOWED,
            "the console takes GET, HEAD and POST",
        ));
    } else if let Some(asset) = frame::asset(path) {
        return Ok(asset);
    }

    if path == "/login" {
        return match is_post {
            true => {
                let cookie = console
                    .sessions
                    .sign_in(&console.admin, request, payload)
                    .await?;
                Ok(with_cookie(see_other(request, ROOT), cookie))
            }
            false => Ok(frame::login_page(
                Fields::parse(request.query_string().as_bytes()).text("code"),
                None,
            )),
        };
    }

    let Some(visit) = Visit::begin(console, request).await? else {
        return match is_post {
            true => Err(failure(
                StatusCode::FORBIDDEN,
                "your session has ended, and nothing was done: sign in again",
            )),
            false => Ok(see_other(request, &fields::url("/login", &[]))),
        };
    };

    let answered = if is_post {
        act(&visit, path, payload).await
    } else {
        pages::show(&visit, path).await
    };
    visit.finish_audit(answered.as_ref().err());
    Ok(answered.unwrap_or_else(|failure| frame::error_page(&visit, &failure)))
}

async fn act(
    visit: &Visit<'_>,
    path: &str,
    payload: web::Payload,
) -> Result<HttpResponse, CallFailure> {
    let form = Fields::read(payload, FORM_BYTES_MAX).await?;
    visit.check_form_token(&form)?;
    if path == "/logout" {
        let cookie = visit.console.sessions.sign_out(visit.request);
        return Ok(with_cookie(
            see_other(visit.request, &fields::url("/login", &[])),
            cookie,
        ));
    }
    let Done { next, notice } = pages::act(visit, path, &form).await?;
    visit.leave(notice);
    Ok(see_other(visit.request, &next))
}

/// Redirects the browser to `location` with status 303. A form that the console's script submitted
/// gets status 204 with the same `Location` header instead, because a script cannot read a
/// redirect.
fn see_other(request: &HttpRequest, location: &str) -> HttpResponse {
    let is_script_form =
        request.method() == Method::POST && request.headers().contains_key(SCRIPT_HEADER);
    let status = if is_script_form {
        StatusCode::NO_CONTENT
    } else {
        StatusCode::SEE_OTHER
    };
    HttpResponse::build(status)
        .insert_header((header::LOCATION, location))
        .finish()
}

fn with_cookie(mut response: HttpResponse, cookie: HeaderValue) -> HttpResponse {
    response.headers_mut().insert(header::SET_COOKIE, cookie);
    response
}
