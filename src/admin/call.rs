//! The parts of a request that handlers use.

use super::access::Caller;
use super::dates::rfc3339;
use super::error::{AdminError, AdminResult};
use super::{Admin, audit};
use actix_web::web::Bytes;
use actix_web::{HttpRequest, HttpResponse};
use serde::Serialize;
use serde::de::DeserializeOwned;
use serde_json::Value;
use std::collections::BTreeMap;
use std::rc::Rc;
use troupe_audit::AuditLine;
use troupe_base::clock::WallMs;
use troupe_base::cluster_time::cluster_now;
use troupe_control::{Command, ControlError};

/// An authorised call.
pub(super) struct AdminCall {
    /// For calls that check their token again.
    pub(super) head: HttpRequest,
    pub(super) endpoint: &'static str,
    query: BTreeMap<String, String>,
    pub(super) body: Bytes,
    pub(super) caller: Caller,
    pub(super) now: WallMs,
    /// It records the query and the body. A handler adds what those do not tell, such as a new id.
    pub(super) audit: Rc<AuditLine>,
}

impl AdminCall {
    pub(super) fn new(
        head: &HttpRequest,
        endpoint: &'static str,
        query: Vec<(String, String)>,
        body: Bytes,
        caller: Caller,
        audit: Rc<AuditLine>,
    ) -> AdminCall {
        let query = BTreeMap::from_iter(query);
        for (name, value) in query.iter().filter(|(_, value)| !value.is_empty()) {
            audit.note(name, value);
        }
        AdminCall {
            head: head.clone(),
            endpoint,
            query,
            body,
            caller,
            now: cluster_now(),
            audit,
        }
    }

    /// Submits a change on behalf of the caller. The control plane checks a token again when it
    /// decides on the change.
    pub(super) async fn change(&self, admin: &Admin, command: Command) -> Result<(), AdminError> {
        let command = match self.caller {
            Caller::Operator => command,
            Caller::Token { id, .. } => Command::ByToken {
                token: id,
                endpoint: self.endpoint,
                command: Box::new(command),
            },
            Caller::Reader => return Err(AdminError::TokenRefused),
        };
        let outcome = admin.control.change(command).await;
        if let (
            Err(ControlError::StrongerToken),
            Caller::Token {
                scope, expires_ms, ..
            },
        ) = (&outcome, &self.caller)
        {
            let expires = expires_ms
                .map(|ms| format!(" and an `expiration` of {} at the latest", rfc3339(ms)));
            return Err(AdminError::BeyondCaller {
                scope: scope.join(", "),
                expires: expires.unwrap_or_default(),
            });
        }
        outcome?;
        self.audit.note(audit::APPLIED, true);
        Ok(())
    }

    pub(super) fn parameter(&self, name: &str) -> Option<&str> {
        self.query
            .get(name)
            .map(String::as_str)
            .filter(|value| !value.is_empty())
    }

    pub(super) fn needed(&self, name: &'static str) -> Result<&str, AdminError> {
        self.parameter(name).ok_or(AdminError::Missing(name))
    }

    pub(super) fn flag(&self, name: &'static str) -> Result<bool, AdminError> {
        match self.parameter(name) {
            None | Some("false") => Ok(false),
            Some("true") => Ok(true),
            Some(_) => Err(AdminError::Field {
                field: name,
                expected: "true or false",
            }),
        }
    }

    /// The part that `offset` and `limit` select of a list that is sorted by id.
    pub(super) fn page<T>(
        &self,
        all: Vec<T>,
        id: impl Fn(&T) -> String,
    ) -> Result<Vec<T>, AdminError> {
        let limit = self.parameter("limit").map_or(Ok(usize::MAX), str::parse);
        let limit = limit.map_err(|_| AdminError::Field {
            field: "limit",
            expected: "a whole number",
        })?;
        let offset = self.parameter("offset").unwrap_or_default();
        let start = all.partition_point(|entry| id(entry).as_str() < offset);
        Ok(all.into_iter().skip(start).take(limit).collect())
    }

    /// Parses the body, and refuses fields that `T` lacks. `T` must serialise each field that is
    /// not `None`.
    pub(super) fn body<T: DeserializeOwned + Serialize>(&self) -> Result<T, AdminError> {
        let parsed: T =
            serde_json::from_slice(&self.body).map_err(|e| AdminError::Body(e.to_string()))?;
        let fields = serde_json::json!(parsed);
        check_body(&self.body, &fields)?;
        audit::note_body(&self.audit, fields);
        Ok(parsed)
    }

    /// Parses an optional body.
    pub(super) fn body_or_default<T: DeserializeOwned + Serialize + Default>(
        &self,
    ) -> Result<T, AdminError> {
        if matches!(self.body.trim_ascii(), b"" | b"null") {
            Ok(T::default())
        } else {
            self.body()
        }
    }
}

pub(super) fn json(body: &impl Serialize) -> AdminResult {
    Ok(HttpResponse::Ok().json(body))
}

// Refuses the fields that a call would ignore. A misspelt `capacity` would make a gateway, and a
// misspelt `dryRun` a real change.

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
