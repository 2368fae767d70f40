//! Builds the audit log lines for requests to the admin API and the console.

use super::access::Login;
use super::state::Admin;
use actix_web::HttpRequest;
use actix_web::http::StatusCode;
use serde_json::Value;
use troupe_audit::{AuditLine, Initiator};
use troupe_gateway::edge;

/// The value of the audit log's `via` field for requests from the web console.
pub(crate) const CONSOLE: &str = "console";

/// The audit log detail which records that the call's change took effect, even if the call failed
/// afterwards.
pub(crate) const APPLIED: &str = "applied";

/// The audit log detail that lists the nodes on which a call failed.
pub(crate) const FAILED_NODES: &str = "failedNodes";

const TOKEN_NAME: &str = "tokenName";
const FORWARDED_FOR: &str = "forwardedFor";

pub(crate) fn initiator(login: Login, via: &'static str, request: &HttpRequest) -> Initiator {
    Initiator {
        who: login.to_string(),
        via,
        from: edge::client_address(request),
    }
}

pub(crate) fn begin(
    admin: &Admin,
    login: Login,
    via: &'static str,
    request: &HttpRequest,
    action: &'static str,
) -> AuditLine {
    let line = initiator(login, via, request).begin(action);
    if let Login::Token(id) = login {
        line.note(
            TOKEN_NAME,
            admin
                .control
                .snapshot()
                .admin_token(id)
                .map(|token| token.name.as_str()),
        );
    }

    // Record only the last address, which the nearest proxy has appended. The client can forge the
    // earlier addresses.
    let forwarded = request.headers().get_all("x-forwarded-for").last();
    let nearest = forwarded.and_then(|list| list.as_bytes().rsplit(|byte| *byte == b',').next());
    line.note(
        FORWARDED_FOR,
        nearest.map(|address| String::from_utf8_lossy(address.trim_ascii())),
    );
    line
}

/// Records a request body in the audit line, except for top-level fields whose name contains
/// "secret".
pub(crate) fn record_body(line: &AuditLine, mut body: Value) {
    if let Some(fields) = body.as_object_mut() {
        fields.retain(|name, _| !name.to_ascii_lowercase().contains("secret"));
    }
    line.record_fields(body);
}

/// Writes the audit line with the request's result. `failure` is the HTTP status if the request
/// failed.
pub(crate) fn finish(line: &AuditLine, failure: Option<StatusCode>) {
    // Drop the arguments of an invalid request: an argument that is malformed or matches nothing
    // may be a secret in the wrong place.
    if matches!(
        failure,
        Some(StatusCode::BAD_REQUEST | StatusCode::NOT_FOUND)
    ) && !line.has(APPLIED)
    {
        line.keep_only(&[TOKEN_NAME, FORWARDED_FOR]);
    }
    line.note("status", failure.map(|status| status.as_u16()));
    line.finish(match failure {
        None if !line.has(FAILED_NODES) => "ok",
        Some(StatusCode::FORBIDDEN) => "denied",
        Some(status) if status.is_client_error() => "refused",
        None | Some(_) => "failed",
    });
}
