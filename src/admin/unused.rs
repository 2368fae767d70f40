//! Refuses the parameters and fields that a call would ignore. A misspelt `capacity` would make a gateway, and a
//! misspelt `dryRun` a real change.

use super::access::Audience;
use super::endpoint::{Endpoint, SuccessResponse};
use super::error::AdminError;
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

/// Checks a JSON body against what was `parsed` from it. A field that is `null` counts as absent.
///
/// Serde's `deny_unknown_fields` refuses nulls, does not work with `flatten`, and can be forgotten.
pub(super) fn check_body(body: &[u8], parsed: &Value) -> Result<(), AdminError> {
    let given = match serde_json::from_slice(body) {
        Ok(given) => given,
        // The body is empty or not JSON, so it has no fields.
        Err(_) if parsed.is_null() => return Ok(()),
        Err(error) => return Err(AdminError::Body(error.to_string())),
    };
    first_unused(&given, parsed, "").map_or(Ok(()), |name| Err(AdminError::Unused { kind: "field", name }))
}

/// The path of the first field that parsing dropped. The parser of `given` has bounded its depth.
fn first_unused(given: &Value, parsed: &Value, path: &str) -> Option<String> {
    if let Value::Array(elements) = given {
        return elements
            .iter()
            .enumerate()
            .find_map(|(at, element)| first_unused(element, &parsed[at], path));
    }
    given.as_object()?.iter().find_map(|(name, value)| {
        let path = format!("{path}{name}");
        match parsed.get(name) {
            // A CORS rule has several spellings, and refuses unknown fields itself.
            Some(_) if path == "corsRules" => None,
            Some(parsed) => first_unused(value, parsed, &format!("{path}.")),
            None => (!asks_for_nothing(&path, value)).then_some(path),
        }
    })
}

fn asks_for_nothing(path: &str, value: &Value) -> bool {
    value.is_null()
        || match path {
            // Tools send back a role as `GetClusterLayout` returned it.
            "roles.storedPartitions" | "roles.usableCapacity" => true,
            // Tools with one type for both changes of a role send these with `remove`.
            "roles.zone" => value == "",
            "roles.capacity" => value == 0,
            "roles.tags" => value.as_array().is_some_and(Vec::is_empty),
            _ => false,
        }
}
