//! Dispatches an admin API request: finds its endpoint, authorises the caller, reads the body and
//! runs the handler.

use super::access::{Audience, Caller, ListenerAuth, Login, bearer, is_signed_for_k2v};
use super::call::AdminCall;
use super::endpoint::{Endpoint, SuccessResponse};
use super::error::{AdminError, AdminResult};
use super::limits::BODY_TIMEOUT;
use super::state::Admin;
use super::unused_fields::{check_body, check_names};
use super::{audit, handlers};
use actix_http::{Request, RequestHead, Response};
use actix_web::body::BoxBody;
use actix_web::http::Method;
use actix_web::http::header::{HeaderName, HeaderValue};
use actix_web::{HttpMessage, HttpRequest, HttpResponse, web};
use serde_json::Value;
use std::collections::BTreeMap;
use std::rc::Rc;
use troupe_audit::AuditLine;
use troupe_base::process::{cluster_now, cluster_time};
use troupe_base::tenant::Tenant;
use troupe_garage::TROUPE_HEADER;
use troupe_gateway::edge;
use troupe_gateway::edge::{PROBES, Purpose, ShareUsedUp};

impl Admin {
    /// Makes the API the default service of an application:
    /// `App::new().configure(|app| admin.clone().configure(app))`.
    pub fn configure(self, app: &mut web::ServiceConfig) {
        app.app_data(web::Data::new(self))
            .default_service(web::to(answer));
    }

    /// Decides whether a client that sent `Expect: 100-continue` may send its body.
    pub fn check_expect(&self, request: &Request) -> Result<(), Response<BoxBody>> {
        // Do not check a token here, because that would bypass the throttling of token guesses and
        // the audit log.
        if bearer(request.headers()).is_some() {
            return Ok(());
        }
        let admitted = admit(self, request.head());
        admitted
            .map(|_| ())
            .map_err(|error| error.response(&self.identity.region, request.path()).into())
    }
}

async fn answer(
    request: HttpRequest,
    payload: web::Payload,
    admin: web::Data<Admin>,
) -> HttpResponse {
    let result = dispatch(&request, payload, &admin).await;
    let mut response =
        result.unwrap_or_else(|error| error.response(&admin.identity.region, request.path()));
    response.headers_mut().insert(
        HeaderName::from_static(TROUPE_HEADER),
        HeaderValue::from_static("1"),
    );
    log::debug!(
        "admin: {} {} {}",
        request.method(),
        request.path(),
        response.status().as_u16()
    );
    response
}

async fn dispatch(request: &HttpRequest, payload: web::Payload, admin: &Admin) -> AdminResult {
    let endpoint = endpoint_of(request.head())?;
    let token = bearer(request.headers()).filter(|_| !admin.tokens.is_open_to(endpoint.audience));
    if endpoint.audience != Audience::Probes {
        admin.screen(request, token).await?;
    }

    let query: Vec<_> = form_urlencoded::parse(request.query_string().as_bytes())
        .into_owned()
        .collect();
    let login = match admin.access {
        ListenerAuth::Socket => Some(Login::Operator),
        ListenerAuth::Port => token.and_then(|token| {
            admin
                .tokens
                .identify(token, &admin.control.snapshot(), cluster_now())
        }),
    };

    // Unauthenticated callers get no audit line, because they could otherwise fill the disk. An
    // audited call must never run without a line, so it is rejected even if its token has become
    // valid since the lookup above.
    let line = Rc::new(match (endpoint.is_audited(&query), login) {
        (false, _) => AuditLine::default(),
        (true, Some(login)) => {
            audit::begin(admin, login, admin.access.name(), request, endpoint.name)
        }
        (true, None) => {
            admit(admin, request.head())?;
            return Err(AdminError::TokenRefused);
        }
    });

    let answer = serve(request, query, payload, admin, Rc::clone(&line)).await;
    audit::finish(&line, answer.as_ref().err().map(AdminError::status));
    answer
}

async fn serve(
    request: &HttpRequest,
    query: Vec<(String, String)>,
    payload: web::Payload,
    admin: &Admin,
    line: Rc<AuditLine>,
) -> AdminResult {
    let check = || admit(admin, request.head());
    let (endpoint, caller) = check()?;
    claim_slot(request, admin, endpoint, &caller)?;
    let body = read_body(payload, &caller, endpoint.body_bytes_max).await?;
    // The token may have been revoked while the body arrived.
    let (_, caller) = check()?;
    check_request(endpoint, &query, &body)?;
    let call = AdminCall::new(request, endpoint.name, query, body, caller, line);
    execute(admin, endpoint, call, || check().map(drop)).await
}

/// Runs the handler of an authorised call. For a `GET` endpoint, calls `check` afterwards to verify
/// that the caller is still authorised.
pub(super) async fn execute(
    admin: &Admin,
    endpoint: &Endpoint,
    call: AdminCall,
    check: impl Fn() -> Result<(), AdminError>,
) -> AdminResult {
    if let Caller::Token {
        expires_ms: Some(end_ms),
        ..
    } = call.caller
    {
        cluster_time().has_passed(end_ms)?;
    }
    let answer = endpoint.handler.run(admin, call).await;
    // Check the token again after a read, because it may have been revoked while the read waited. A
    // completed change is always reported, even if it revoked the caller's own token.
    if endpoint.method.is_safe() {
        check()?;
    }
    answer
}

fn endpoint_of(head: &RequestHead) -> Result<&'static Endpoint, AdminError> {
    handlers::by_path(head.uri.path())
        .filter(|_| !is_signed_for_k2v(&head.headers))
        .ok_or(AdminError::UnknownEndpoint)
}

/// Finds the request's endpoint, authorises the caller and checks the HTTP method. None of these
/// checks needs the body.
fn admit(admin: &Admin, head: &RequestHead) -> Result<(&'static Endpoint, Caller), AdminError> {
    let RequestHead {
        method, headers, ..
    } = head;
    let endpoint = endpoint_of(head)?;
    let caller = admin.authorise(endpoint.name, endpoint.audience, headers)?;
    // Load balancers probe with HEAD instead of GET.
    let is_head = method == Method::HEAD && endpoint.method == Method::GET;
    if method != endpoint.method && !is_head {
        return Err(AdminError::Method {
            endpoint: endpoint.name,
            method: endpoint.method.to_string(),
        });
    }
    Ok((endpoint, caller))
}

/// The tenant whose share of connections is used by callers on the admin socket and by callers with
/// the configuration's `admin_token`.
pub(crate) const OPERATOR: Tenant = Tenant::of_key(*b"the operator");

/// The tenant whose share of connections is used by callers with the configuration's
/// `metrics_token`.
const SCRAPER: Tenant = Tenant::of_key(*b"metrics read");

/// Counts the request against its caller's share of the listener's connections. Fails with
/// [`AdminError::ShareUsedUp`] if the share is exhausted, unless the request is a health probe.
fn claim_slot(
    request: &HttpRequest,
    admin: &Admin,
    endpoint: &Endpoint,
    caller: &Caller,
) -> Result<(), AdminError> {
    let tenant = match (caller, endpoint.audience) {
        (_, Audience::Probes) => PROBES,
        (Caller::Operator, _) => OPERATOR,
        (Caller::Token { id, .. }, _) => Tenant::of_key(id.0),
        (Caller::Reader, Audience::Scrapers) if admin.tokens.metrics.is_some() => SCRAPER,
        (Caller::Reader, _) => return Ok(()),
    };
    match edge::claim(request, tenant, Purpose::Call) {
        Err(ShareUsedUp) if tenant != PROBES => Err(AdminError::ShareUsedUp),
        // Any client can exhaust the share for probes, so further probes are not rejected. They
        // stay in the share for unauthenticated clients.
        Ok(()) | Err(ShareUsedUp) => Ok(()),
    }
}

/// Reads the request body, up to `bytes_max` bytes and within [`BODY_TIMEOUT`]. For a
/// [`Caller::Reader`], returns an empty body at once, so that an anonymous client cannot make the
/// call wait.
async fn read_body(
    payload: web::Payload,
    caller: &Caller,
    bytes_max: usize,
) -> Result<web::Bytes, AdminError> {
    if *caller == Caller::Reader {
        return Ok(web::Bytes::new());
    }
    match tokio::time::timeout(BODY_TIMEOUT, payload.to_bytes_limited(bytes_max)).await {
        Ok(Ok(Ok(body))) => Ok(body),
        Ok(Ok(Err(error))) => Err(AdminError::Body(error.to_string())),
        Ok(Err(_)) => Err(AdminError::Body(format!(
            "it has more than {bytes_max} bytes"
        ))),
        Err(_) => Err(AdminError::BodyTimeout),
    }
}

/// Rejects unknown query parameters, parameters with conflicting values, and body fields that are
/// sent to an endpoint without a body. An unknown parameter with an empty value is ignored.
fn check_request(
    endpoint: &Endpoint,
    query: &[(String, String)],
    body: &[u8],
) -> Result<(), AdminError> {
    // Monitoring systems add their own query parameters, so probes and scrapes are not checked.
    let is_monitored = matches!(endpoint.audience, Audience::Probes | Audience::Scrapers);
    if is_monitored || matches!(endpoint.response, SuccessResponse::NotOffered(_)) {
        return Ok(());
    }

    let mut seen = BTreeMap::new();
    for (name, value) in query {
        let is_known = endpoint
            .parameters
            .iter()
            .any(|parameter| parameter.name == name);
        if !value.is_empty() && !is_known {
            return Err(AdminError::Unused {
                kind: "parameter",
                name: name.clone(),
            });
        }

        let earlier = seen.insert(name, value);
        if earlier.is_some_and(|earlier| earlier != value) {
            return Err(AdminError::Query(format!("`{name}` has several values")));
        }
    }

    let is_opaque = matches!(endpoint.response, SuccessResponse::Binary);
    if is_opaque || endpoint.request_body.is_some() {
        Ok(())
    } else {
        check_names(body)?;
        check_body(body, &Value::Null)
    }
}
