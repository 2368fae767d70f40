//! A call of the admin API. Routing, token scopes, the OpenAPI description and `troupe json-api` all read its
//! [`Endpoint`], which stands beside its handler.

use super::call::AdminCall;
use super::error::{AdminError, AdminResult};
use super::{Admin, handlers};
use actix_web::http::Method;
use futures_util::future::LocalBoxFuture;
use schemars::{JsonSchema, Schema, SchemaGenerator};
use std::sync::LazyLock;

/// The name in a scope that lets the console read the items of all buckets.
pub(crate) const READ_ITEMS: &str = "ReadItems";

/// The name in a scope that lets the console write and delete the items of all buckets.
pub(crate) const WRITE_ITEMS: &str = "WriteItems";

/// Every call.
pub(super) static ENDPOINTS: LazyLock<Vec<Endpoint>> = LazyLock::new(handlers::endpoints);

/// A call of the admin API.
pub struct Endpoint {
    /// As used in token scopes.
    pub name: &'static str,
    /// The HTTP method.
    pub method: Method,
    pub(super) path: String,
    pub(super) audience: Audience,
    pub(super) summary: &'static str,
    /// The parameters of its query string.
    pub parameters: Vec<Parameter>,
    pub(super) request_body: Option<RequestBody>,
    pub(super) response: SuccessResponse,
    pub(super) handler: Box<dyn Handler>,
}

/// Who may make a call on the port.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum Audience {
    /// Tokens with the call in their scope.
    Scope,
    /// Those, and the token for metrics. Every client, if the configuration asks for no such token.
    Scrapers,
    /// Every client, within the probes' share of the connections.
    Probes,
    /// Every client.
    Public,
}

/// A parameter of the query string.
#[derive(Clone, Copy, Debug)]
pub struct Parameter {
    /// As written in the query string.
    pub name: &'static str,
    pub(super) meaning: &'static str,
    pub(super) is_required: bool,
}

/// The request body of a call.
#[derive(Clone, Copy)]
pub(super) struct RequestBody {
    pub(super) schema: SchemaOf,
    pub(super) is_required: bool,
}

/// The response of a successful call.
#[derive(Clone, Copy)]
pub(super) enum SuccessResponse {
    Json(SchemaOf),
    Text,
    Tar,
    /// The call always fails, for this reason.
    NotOffered(&'static str),
}

type SchemaOf = fn(&mut SchemaGenerator) -> Schema;

/// An async function that answers an authorised call.
pub(super) trait Handler: Send + Sync + 'static {
    fn run<'c>(&'c self, admin: &'c Admin, call: &'c AdminCall) -> LocalBoxFuture<'c, AdminResult>;
}

impl<F: AsyncFn(&Admin, &AdminCall) -> AdminResult + Send + Sync + 'static> Handler for F {
    fn run<'c>(&'c self, admin: &'c Admin, call: &'c AdminCall) -> LocalBoxFuture<'c, AdminResult> {
        Box::pin(self(admin, call))
    }
}

impl Endpoint {
    /// A `GET` of Garage's API that needs its name in the scope, and returns a `T`.
    pub(super) fn get<T: JsonSchema>(
        name: &'static str,
        handler: impl Handler,
        summary: &'static str,
    ) -> Endpoint {
        Endpoint {
            name,
            method: Method::GET,
            path: format!("/v2/{name}"),
            audience: Audience::Scope,
            summary,
            parameters: Vec::new(),
            request_body: None,
            response: SuccessResponse::Json(SchemaGenerator::subschema_for::<T>),
            handler: Box::new(handler),
        }
    }

    /// Like [`Endpoint::get`], for a `POST`.
    pub(super) fn post<T: JsonSchema>(
        name: &'static str,
        handler: impl Handler,
        summary: &'static str,
    ) -> Endpoint {
        Endpoint { method: Method::POST, ..Endpoint::get::<T>(name, handler, summary) }
    }

    /// A call of Garage that Troupe refuses for `reason`.
    pub(super) fn not_offered(
        name: &'static str,
        method: Method,
        summary: &'static str,
        reason: &'static str,
    ) -> Endpoint {
        let refuse =
            async move |_: &Admin, _: &AdminCall| Err(AdminError::NotOffered { endpoint: name, reason });
        Endpoint { method, ..Endpoint::get::<()>(name, refuse, summary) }
            .responds(SuccessResponse::NotOffered(reason))
    }

    /// Marks a call that Garage does not have.
    pub(super) fn extension(self) -> Endpoint {
        Endpoint { path: format!("/troupe/v1/{}", self.name), ..self }
    }

    /// Moves the call to a path of its own, for a wider audience.
    pub(super) fn at(self, path: &str, audience: Audience) -> Endpoint {
        Endpoint { path: path.to_owned(), audience, ..self }
    }

    /// Declares a response that is not JSON.
    pub(super) fn responds(self, response: SuccessResponse) -> Endpoint {
        Endpoint { response, ..self }
    }

    /// Declares a required query parameter.
    pub(super) fn needs(mut self, name: &'static str, meaning: &'static str) -> Endpoint {
        self.parameters.push(Parameter { name, meaning, is_required: true });
        self
    }

    /// Declares an optional query parameter.
    pub(super) fn accepts(mut self, name: &'static str, meaning: &'static str) -> Endpoint {
        self.parameters.push(Parameter { name, meaning, is_required: false });
        self
    }

    /// Declares the required parameter `id`.
    pub(super) fn by_id(self) -> Endpoint {
        self.needs("id", "The full id")
    }

    /// Declares the parameters `id` and `search`.
    pub(super) fn by_id_or_search(self) -> Endpoint {
        self.accepts("id", "The full id; or give `search`")
            .accepts("search", "A name, or the beginning of an id; or give `id`")
    }

    /// Declares a required request body.
    pub(super) fn takes<T: JsonSchema>(self) -> Endpoint {
        let schema = SchemaGenerator::subschema_for::<T>;
        Endpoint { request_body: Some(RequestBody { schema, is_required: true }), ..self }
    }

    /// Declares an optional request body.
    pub(super) fn may_take<T: JsonSchema>(self) -> Endpoint {
        let schema = SchemaGenerator::subschema_for::<T>;
        Endpoint { request_body: Some(RequestBody { schema, is_required: false }), ..self }
    }

    /// Whether the call never needs a token.
    pub(super) fn is_open(&self) -> bool {
        matches!(self.audience, Audience::Probes | Audience::Public)
    }
}

/// The call with this name.
pub(crate) fn by_name(name: &str) -> Option<&'static Endpoint> {
    ENDPOINTS.iter().find(|endpoint| endpoint.name == name)
}

/// The call at this path.
pub(super) fn by_path(path: &str) -> Option<&'static Endpoint> {
    ENDPOINTS.iter().find(|endpoint| endpoint.path == path)
}

/// The path of a call. A name that is none gets a path that the node refuses.
pub fn path_of(name: &str) -> &'static str {
    by_name(name).map_or("/v2/", |endpoint| &endpoint.path)
}

/// The calls that return JSON.
pub fn json_calls() -> impl Iterator<Item = &'static Endpoint> {
    ENDPOINTS
        .iter()
        .filter(|endpoint| !matches!(endpoint.response, SuccessResponse::Text | SuccessResponse::Tar))
}

/// Whether this name in a scope allows anything.
pub fn is_scope(name: &str) -> bool {
    ["*", READ_ITEMS, WRITE_ITEMS].contains(&name) || by_name(name).is_some()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_call_is_documented() {
        let page = include_str!("../../docs/reference/admin-api.md");
        for Endpoint { path, .. } in ENDPOINTS.iter() {
            let place = path.trim_start_matches("/v2/").trim_start_matches("/troupe/v1/");
            assert!(page.contains(place), "the reference of the admin API does not name {place}");
        }
    }
}
