//! The console's client of the admin API. Its calls pass the same scope check and run the same
//! handlers as calls over HTTP.

use super::access::{Caller, Login};
use super::api::{Get, Post};
use super::call::AdminCall;
use super::dispatch::execute;
use super::endpoint::ScopeEntry;
use super::error::AdminError;
use super::{Admin, audit, handlers};
use actix_web::HttpRequest;
use actix_web::body::to_bytes;
use actix_web::http::StatusCode;
use actix_web::web::Bytes;
use serde::Serialize;
use serde::de::DeserializeOwned;
use std::rc::Rc;
use troupe_audit::AuditLine;
use troupe_base::process::cluster_now;
use troupe_base::tenant::Tenant;
use troupe_gateway::edge::{self, Purpose, ShareUsedUp};

/// Calls admin API handlers directly on behalf of a console login. Every call checks the login's
/// token again.
#[derive(Clone)]
pub(crate) struct InProcessClient {
    admin: Admin,
    login: Login,
    /// The browser request for which the calls are made.
    head: HttpRequest,
}

/// The HTTP status and error message of a failed API call or console request.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) struct CallFailure {
    pub(crate) status: StatusCode,
    pub(crate) message: String,
}

impl From<AdminError> for CallFailure {
    fn from(error: AdminError) -> CallFailure {
        CallFailure {
            status: error.status(),
            message: error.to_string(),
        }
    }
}

impl InProcessClient {
    /// Creates a client for `login`, and counts the request against the login's share of the
    /// connections. Fails if that share is exhausted.
    pub(crate) fn new(
        admin: &Admin,
        login: Login,
        head: &HttpRequest,
    ) -> Result<InProcessClient, CallFailure> {
        let tenant = match login {
            Login::Operator => crate::dispatch::OPERATOR,
            Login::Token(id) => Tenant::of_key(id.0),
        };
        edge::claim(head, tenant, Purpose::Call).map_err(|ShareUsedUp| AdminError::ShareUsedUp)?;
        Ok(InProcessClient {
            admin: admin.clone(),
            login,
            head: head.clone(),
        })
    }

    /// Returns whether the login's token is still valid and has `entry` in its scope.
    pub(crate) fn allows(&self, entry: impl Into<ScopeEntry>) -> bool {
        self.caller(entry.into().0).is_ok()
    }

    /// Fails unless the login's token is still valid and has `entry` in its scope.
    pub(crate) fn require(&self, entry: impl Into<ScopeEntry>) -> Result<(), CallFailure> {
        let ScopeEntry(name) = entry.into();
        self.caller(name).map(drop).map_err(|error| match error {
            AdminError::TokenRefused => CallFailure {
                status: error.status(),
                message: format!("this needs {name} in the scope of your admin token"),
            },
            other => other.into(),
        })
    }

    /// Starts an audit log line for `action`, attributed to this login.
    pub(crate) fn audit(&self, action: &'static str) -> AuditLine {
        audit::begin(&self.admin, self.login, audit::CONSOLE, &self.head, action)
    }

    /// Makes a `GET` call, and parses its JSON response.
    pub(crate) async fn get<Response: DeserializeOwned>(
        &self,
        call: Get<Response>,
        query: &[(&str, &str)],
    ) -> Result<Response, CallFailure> {
        parse(call.name, &self.call(call.name, query, Bytes::new()).await?)
    }

    /// Makes a `POST` call with a JSON request body, and parses its JSON response.
    pub(crate) async fn post<Request: Serialize, Response: DeserializeOwned>(
        &self,
        call: Post<Request, Response>,
        query: &[(&str, &str)],
        body: &Request,
    ) -> Result<Response, CallFailure> {
        let body = serde_json::to_vec(body).expect("the bodies of the admin API have a JSON form");
        parse(call.name, &self.call(call.name, query, body.into()).await?)
    }

    async fn call(
        &self,
        name: &'static str,
        query: &[(&str, &str)],
        body: Bytes,
    ) -> Result<Bytes, CallFailure> {
        let endpoint = handlers::by_name(name).ok_or(AdminError::UnknownEndpoint)?;
        let query: Vec<_> = query
            .iter()
            .map(|(name, value)| ((*name).to_owned(), (*value).to_owned()))
            .collect();
        let line = Rc::new(if endpoint.is_audited(&query) {
            self.audit(endpoint.name)
        } else {
            AuditLine::default()
        });

        let answer = async {
            self.require(ScopeEntry(name))?;
            let caller = self.caller(name)?;
            let call = AdminCall::new(
                &self.head,
                endpoint.name,
                query,
                body,
                caller,
                Rc::clone(&line),
            );
            Ok(execute(&self.admin, endpoint, call, || self.caller(name).map(drop)).await?)
        };
        let answer: Result<_, CallFailure> = answer.await;

        audit::finish(&line, answer.as_ref().err().map(|failure| failure.status));
        Ok(to_bytes(answer?.into_body()).await.unwrap_or_default())
    }

    fn caller(&self, name: &str) -> Result<Caller, AdminError> {
        let caller = self
            .login
            .authorise(name, &self.admin.control.snapshot(), cluster_now());
        self.admin
            .if_current(caller.ok_or(AdminError::TokenRefused)?)
    }
}

/// Parses the JSON response to the call `name`.
fn parse<Response: DeserializeOwned>(name: &str, json: &[u8]) -> Result<Response, CallFailure> {
    serde_json::from_slice(json).map_err(|error| CallFailure {
        status: StatusCode::BAD_GATEWAY,
        message: format!("the response to {name} cannot be read: {error}"),
    })
}
