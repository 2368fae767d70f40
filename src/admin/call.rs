//! The request context that is passed to every admin API handler.

use super::access::Caller;
use super::dates::rfc3339;
use super::error::{AdminError, AdminResult};
use super::unused_fields::{check_body, check_names};
use super::{Admin, audit};
use actix_web::web::Bytes;
use actix_web::{HttpRequest, HttpResponse};
use serde::Serialize;
use serde::de::DeserializeOwned;
use std::collections::BTreeMap;
use std::marker::PhantomData;
use std::rc::Rc;
use troupe_audit::AuditLine;
use troupe_base::clock::WallMs;
use troupe_base::process::cluster_now;
use troupe_control::{Command, ControlError};

/// An authorised request to the admin API, as its handler sees it. `Request` is the type of its
/// JSON body.
pub(super) struct AdminCall<Request = ()> {
    /// The HTTP request, from which a handler can get the client's address for the audit log.
    pub(super) head: HttpRequest,
    pub(super) endpoint: &'static str,
    query: BTreeMap<String, String>,
    pub(super) body: Bytes,
    pub(super) caller: Caller,
    pub(super) now: WallMs,
    /// The call's audit log line. The query and the parsed body are recorded automatically. A
    /// handler adds other details, such as the id of a new bucket.
    pub(super) audit: Rc<AuditLine>,
    body_type: PhantomData<Request>,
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
            body_type: PhantomData,
        }
    }

    /// Sets the type as which [`AdminCall::body`] parses the body.
    pub(super) fn with_body_type<Request>(self) -> AdminCall<Request> {
        AdminCall {
            head: self.head,
            endpoint: self.endpoint,
            query: self.query,
            body: self.body,
            caller: self.caller,
            now: self.now,
            audit: self.audit,
            body_type: PhantomData,
        }
    }
}

impl<Request> AdminCall<Request> {
    /// Submits `command` to the control plane on behalf of the caller, and records its success in
    /// the audit line. If the caller used a stored admin token, the control plane checks the token
    /// again when it decides on the change.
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

        let result = admin.control.change(command).await;
        if let Err(ControlError::StrongerToken) = &result
            && let Caller::Token {
                scope, expires_ms, ..
            } = &self.caller
        {
            let expires = expires_ms
                .map(|ms| format!(" and an `expiration` of {} at the latest", rfc3339(ms)));
            return Err(AdminError::BeyondCaller {
                scope: scope.join(", "),
                expires: expires.unwrap_or_default(),
            });
        }

        result?;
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

    /// Returns the page of `all` that the query parameters `offset` and `limit` select. `all` must
    /// be sorted by id, and `offset` is the id at which the page starts.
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
}

impl<Request: DeserializeOwned + Serialize> AdminCall<Request> {
    /// Parses the JSON body and records it in the audit line. Rejects fields that `Request` does
    /// not have.
    ///
    /// Unknown fields are detected by serialising the parsed value again, so `Request` must
    /// serialise every field that is not `None`.
    pub(super) fn body(&self) -> Result<Request, AdminError> {
        check_names(&self.body)?;
        let parsed: Request =
            serde_json::from_slice(&self.body).map_err(|e| AdminError::Body(e.to_string()))?;
        let fields = serde_json::json!(parsed);
        check_body(&self.body, &fields)?;
        audit::record_body(&self.audit, fields);
        Ok(parsed)
    }

    /// Parses the JSON body like [`AdminCall::body`], but returns the default value if the body is
    /// empty or `null`.
    pub(super) fn body_or_default(&self) -> Result<Request, AdminError>
    where
        Request: Default,
    {
        if matches!(self.body.trim_ascii(), b"" | b"null") {
            Ok(Request::default())
        } else {
            self.body()
        }
    }
}

pub(super) fn json(body: &impl Serialize) -> AdminResult {
    Ok(HttpResponse::Ok().json(body))
}
