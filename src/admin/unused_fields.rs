//! Rejects request fields that an endpoint would otherwise ignore. For example, a misspelt
//! `capacity` would turn a node into a gateway, and a misspelt `dryRun` would make a real change.

use super::error::AdminError;
use serde_json::{Deserializer, Value};

/// Fails if the JSON `body` has a field that is missing from `parsed`, the re-serialised result of
/// parsing the body. A field that is `null` counts as absent.
///
/// Serde's `deny_unknown_fields` is not used for this, because it rejects unknown fields that are
/// null, does not work with `flatten`, and is easy to forget.
pub(super) fn check_body(body: &[u8], parsed: &Value) -> Result<(), AdminError> {
    let given = match serde_json::from_slice(body) {
        Ok(given) => given,
        // The body is empty or not JSON, so it has no fields.
        Err(_) if parsed.is_null() => return Ok(()),
        Err(error) => return Err(AdminError::Body(error.to_string())),
    };
    first_unused(&given, parsed, "").map_or(Ok(()), |name| {
        Err(AdminError::Unused {
            kind: "field",
            name,
        })
    })
}

/// Rejects a JSON body that contains a string starting with `$serde_json::`. Call this before
/// parsing a body into any type that contains a [`Value`].
///
/// Under such a reserved field name, `serde_json` parses a string as another JSON document and
/// resets its depth limit. A body with deeply nested documents of this kind would overflow the
/// stack.
pub(super) fn check_names(mut body: &[u8]) -> Result<(), AdminError> {
    while let Some(start) = body.iter().position(|byte| *byte == b'"') {
        let mut strings = Deserializer::from_slice(&body[start..]).into_iter::<String>();
        let name = strings.next().transpose();
        let name = name.map_err(|error| AdminError::Body(error.to_string()))?;
        if let Some(name) = name.filter(|name| name.starts_with("$serde_json::")) {
            return Err(AdminError::Unused {
                kind: "field",
                name,
            });
        }
        body = &body[start + strings.byte_offset()..];
    }
    Ok(())
}

/// Returns the path of the first field that is in `given` but not in `parsed`. The recursion is
/// bounded, because the JSON parser has limited the depth of `given`.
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
            // The fields of a CORS rule have several spellings, and its parser rejects unknown
            // fields itself.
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
            // Tools that use one type for assigning and removing a role send these empty fields
            // with `remove`.
            "roles.zone" => value == "",
            "roles.capacity" => value == 0,
            "roles.tags" => value.as_array().is_some_and(Vec::is_empty),
            // garage-webui sends its whole form to both `CreateKey` and `ImportKey`.
            "isImport" => value.is_boolean(),
            "accessKeyId" | "secretAccessKey" => value == "",
            _ => false,
        }
}
