//! The error responses, by status.

use super::responses::ErrorResponse;
use schemars::SchemaGenerator;
use serde_json::{Map, Value, json};

/// Each status with its codes and its meaning.
pub(super) const ERRORS: &[(u16, &[&str], &str)] = &[
    (
        400,
        &[
            "InvalidRequest",
            "InvalidUtf8String",
            "InvalidDigest",
            "InvalidToken",
            "CausalityToken",
            "KeyTooLong",
            "SeenMarkerExpired",
            "AuthorizationHeaderMalformed",
        ],
        "The request is invalid",
    ),
    (
        403,
        &["AccessDenied", "ExpiredToken", "HostRewritten", "QuotaExceeded", "RequestTimeTooSkewed"],
        "The signature, the permission or the quota does not allow the call",
    ),
    (404, &["NoSuchBucket", "NoSuchKey"], "The bucket or the item does not exist"),
    (406, &["NotAcceptable"], "`Accept` allows neither JSON nor raw bytes"),
    (408, &["RequestTimeout"], "The body came too slowly"),
    (
        409,
        &["TooManyConcurrentValues", "OperationAborted"],
        "The item takes no further concurrent value, or the bucket is being deleted",
    ),
    (412, &["PreconditionFailed"], "A condition does not hold"),
    (413, &["EntityTooLarge"], "The body or a value exceeds its limit"),
    (415, &["UnsupportedMediaType"], "The body has a `Content-Encoding`"),
    (500, &["InternalError"], "The node cannot read its store"),
    (501, &["NotImplemented"], "`If-Unmodified-Since` or `Content-Range` would not be honoured"),
    (503, &["ServiceUnavailable"], "Try again or ask another node. A write may have been stored"),
    (507, &["InsufficientStorage"], "The store is full, and the write was not stored"),
];

/// The statuses that any call may fail with.
pub(super) const OF_ALL: &[u16] = &[400, 403, 404, 408, 413, 415, 500, 501, 503];

/// The further statuses of writes.
pub(super) const OF_WRITES: &[u16] = &[409, 412, 507];

/// A reference to the response of a status.
pub(super) fn reference(status: u16) -> Value {
    json!({ "$ref": format!("#/components/responses/Error{status}") })
}

/// The targets of [`reference()`].
pub(super) fn responses(generator: &mut SchemaGenerator) -> Map<String, Value> {
    let schema = generator.subschema_for::<ErrorResponse>();
    let response = |&(status, codes, meaning): &(u16, &[&str], &str)| {
        let mut response = json!({
            "description": format!("{meaning}. Codes: `{}`.", codes.join("`, `")),
            "content": { "application/json": { "schema": schema } },
            "x-codes": codes,
        });
        match status {
            404 | 412 => response["headers"] = super::operation::version_headers(false),
            503 => {
                response["headers"] = json!({ "x-troupe-applied": {
                    "description": "Present if certainly nothing was stored, so that the request may be repeated",
                    "schema": { "type": "string", "enum": ["no"] },
                } });
            }
            _ => {}
        }
        (format!("Error{status}"), response)
    };
    ERRORS.iter().map(response).collect()
}
