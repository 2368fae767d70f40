//! Refuses the parameters and bodies that a call does not declare.

use super::access::Audience;
use super::endpoint::{Endpoint, SuccessResponse};
use super::error::AdminError;
use super::unused::check_body;
use serde_json::Value;
use std::collections::BTreeMap;

/// Checks the query, and the body of a call that takes none. A parameter without a value counts as absent.
pub(super) fn check_request(
    endpoint: &Endpoint,
    query: &[(String, String)],
    body: &[u8],
) -> Result<(), AdminError> {
    // Monitors add parameters of their own.
    let is_monitored = matches!(endpoint.audience, Audience::Probes | Audience::Scrapers);
    if is_monitored || matches!(endpoint.response, SuccessResponse::NotOffered(_)) {
        return Ok(());
    }
    let mut seen = BTreeMap::new();
    for (name, value) in query {
        if !value.is_empty() && !endpoint.parameters.iter().any(|parameter| parameter.name == name) {
            return Err(AdminError::Unused { kind: "parameter", name: name.clone() });
        }
        if seen.insert(name, value).is_some_and(|earlier| earlier != value) {
            return Err(AdminError::Query(format!("`{name}` has several values")));
        }
    }
    // Backups and imports have protocols of their own, which the API describes as bytes.
    let is_opaque = matches!(endpoint.response, SuccessResponse::Binary("application/octet-stream"));
    if is_opaque || endpoint.request_body.is_some() { Ok(()) } else { check_body(body, &Value::Null) }
}
