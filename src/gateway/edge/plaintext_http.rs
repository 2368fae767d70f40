//! Responds with an HTTP error to plaintext HTTP requests on a TLS port. If the server sent a TLS
//! alert instead, the client would see a broken connection, and could not tell whether its request
//! had taken effect.

use actix_web::HttpResponse;
use serde_json::json;
use troupe_base::request_context::current_correlation_id;

/// Returns whether a connection whose first byte is `byte` speaks plaintext HTTP rather than TLS.
/// HTTP methods start with an uppercase letter, and no TLS record type is a letter.
pub(super) fn begins_request(byte: u8) -> bool {
    byte.is_ascii_uppercase()
}

/// Builds the 400 response that tells the client to use TLS, in the JSON error format that the K2V
/// API and the admin API share.
pub(super) fn refusal(region: &str, path: &str) -> HttpResponse {
    HttpResponse::BadRequest().force_close().json(json!({
        "code": "InvalidRequest",
        "message": "this port needs TLS, so nothing was done: use https:// or k2vs://",
        "region": region,
        "path": path,
        "requestId": current_correlation_id().map(|id| id.to_string()),
    }))
}
