//! Refuses the fields that a call would ignore. A misspelt `capacity` would make a gateway, and a
//! misspelt `dryRun` a real change.

use super::error::AdminError;
use serde_json::{Deserializer, Value};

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
    first_unused(&given, parsed, "").map_or(Ok(()), |name| {
        Err(AdminError::Unused {
            kind: "field",
            name,
        })
    })
}

/// Must precede the parsing of a body into anything that holds a [`Value`].
///
/// Under a reserved field name, `serde_json` takes a string for a further document, and counts its
/// depth from zero. A body of such documents inside each other would overflow the stack.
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
            // garage-webui sends its whole form to both `CreateKey` and `ImportKey`.
            "isImport" => value.is_boolean(),
            "accessKeyId" | "secretAccessKey" => value == "",
            _ => false,
        }
}
