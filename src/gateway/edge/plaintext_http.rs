//! The answer of a TLS port to plain HTTP. A client would take a TLS alert for a broken connection,
//! and could not tell whether its request had an effect.

use actix_web::HttpResponse;
use serde_json::json;
use troupe_base::request_context::current_correlation_id;

/// Whether a connection that begins with this byte speaks HTTP. Methods are in capitals, and no
/// type of TLS record is a letter.
pub(super) fn begins_request(byte: u8) -> bool {
    byte.is_ascii_uppercase()
}

/// A 400, in the form that the errors of the K2V API and the admin API share.
pub(super) fn refusal(region: &str, path: &str) -> HttpResponse {
    HttpResponse::BadRequest().force_close().json(json!({
        "code": "InvalidRequest",
        "message": "this port needs TLS, so nothing was done: use https:// or k2vs://",
        "region": region,
        "path": path,
        "requestId": current_correlation_id().map(|id| id.to_string()),
    }))
}
