//! The declaration of an admin API endpoint. Routing, token scopes, the OpenAPI description and
//! `troupe json-api` all use the same [`Endpoint`], which is defined next to its handler.

use super::Admin;
use super::access::Audience;
use super::api::{ApiCall, Binary, Get, Post, Text};
use super::call::{AdminCall, json};
use super::error::{AdminError, AdminResult};
use super::limits::BODY_BYTES_MAX;
use actix_web::http::Method;
use futures_util::future::LocalBoxFuture;
use schemars::{JsonSchema, Schema, SchemaGenerator};
use serde::Serialize;
use std::any::TypeId;

/// The scope entry that lets a token read the items of all buckets in the console.
pub(crate) const READ_ITEMS: ScopeEntry = ScopeEntry("ReadItems");

/// The scope entry that lets a token write and delete the items of all buckets in the console.
pub(crate) const WRITE_ITEMS: ScopeEntry = ScopeEntry("WriteItems");

/// The media type of [`SuccessResponse::Binary`].
pub(super) const BINARY_MEDIA_TYPE: &str = "application/octet-stream";

/// An endpoint of the admin API: its route, access rule, parameters and handler.
pub struct Endpoint {
    /// The endpoint's name, such as `ListBuckets`. Token scopes refer to endpoints by this name.
    pub name: &'static str,
    pub method: Method,
    pub(super) path: String,
    pub(super) audience: Audience,
    pub(super) audited: Audited,
    pub(super) summary: &'static str,
    /// The query parameters that the endpoint accepts.
    pub parameters: Vec<Parameter>,
    pub(super) request_body: Option<RequestBody>,
    pub(super) body_bytes_max: usize,
    pub(super) response: SuccessResponse,
    pub(super) handler: Box<dyn Handler>,
}

/// A name that a token's scope can contain: a call's name, [`READ_ITEMS`] or [`WRITE_ITEMS`].
#[derive(Clone, Copy)]
pub(crate) struct ScopeEntry(pub(crate) &'static str);

impl<const IS_POST: bool, Request, Response> From<ApiCall<IS_POST, Request, Response>>
    for ScopeEntry
{
    fn from(call: ApiCall<IS_POST, Request, Response>) -> ScopeEntry {
        ScopeEntry(call.name)
    }
}

/// When calls to an endpoint are recorded in the audit log.
#[derive(Clone, Copy)]
pub(super) enum Audited {
    /// Every call is recorded. This is the default for `POST` endpoints.
    Always,
    /// A call is recorded if the query parameter with this name is `true`.
    With(&'static str),
    /// No call is recorded. This is the default for `GET` endpoints.
    Never,
}

/// A parameter of the query string.
#[derive(Clone, Copy, Debug)]
pub struct Parameter {
    /// The parameter's name in the query string.
    pub name: &'static str,
    pub(super) meaning: &'static str,
    pub(super) is_required: bool,
}

#[derive(Clone, Copy)]
pub(super) struct RequestBody {
    pub(super) schema: SchemaOf,
    pub(super) is_required: bool,
}

/// The kind of response that an endpoint returns on success.
#[derive(Clone, Copy)]
pub(super) enum SuccessResponse {
    Json(SchemaOf),
    Text,
    /// A binary response, for backups and imports, which have their own protocols. The request body
    /// is binary too.
    Binary,
    /// The endpoint is not supported, and always fails with this reason.
    NotOffered(&'static str),
}

type SchemaOf = fn(&mut SchemaGenerator) -> Schema;

/// An async function that handles an authorised call.
pub(super) trait Handler: Send + Sync + 'static {
    fn run<'c>(&'c self, admin: &'c Admin, call: AdminCall) -> LocalBoxFuture<'c, AdminResult>;
}

impl<F: AsyncFn(&Admin, AdminCall) -> AdminResult + Send + Sync + 'static> Handler for F {
    fn run<'c>(&'c self, admin: &'c Admin, call: AdminCall) -> LocalBoxFuture<'c, AdminResult> {
        Box::pin(self(admin, call))
    }
}

impl Endpoint {
    /// Declares the endpoint for `call`, whose bodies are JSON. A request body is required unless
    /// `Request` is `()`.
    pub(super) fn new<const IS_POST: bool, Request, Response>(
        call: ApiCall<IS_POST, Request, Response>,
        handler: impl AsyncFn(&Admin, &AdminCall<Request>) -> AdminResult<Response>
        + Send
        + Sync
        + 'static,
    ) -> Endpoint
    where
        Request: JsonSchema + 'static,
        Response: JsonSchema + Serialize + 'static,
    {
        let encode = async move |admin: &Admin, call: &AdminCall<Request>| {
            json(&handler(admin, call).await?)
        };
        Endpoint::preencoded(call, encode)
    }

    /// Declares an endpoint like [`Endpoint::new`], for a handler that encodes its JSON response
    /// itself.
    pub(super) fn preencoded<
        const IS_POST: bool,
        Request: JsonSchema + 'static,
        Response: JsonSchema,
    >(
        call: ApiCall<IS_POST, Request, Response>,
        handler: impl AsyncFn(&Admin, &AdminCall<Request>) -> AdminResult + Send + Sync + 'static,
    ) -> Endpoint {
        let method = if IS_POST { Method::POST } else { Method::GET };
        let response = SuccessResponse::Json(SchemaGenerator::subschema_for::<Response>);
        let has_body = TypeId::of::<Request>() != TypeId::of::<()>();
        Endpoint {
            request_body: has_body.then_some(RequestBody {
                schema: SchemaGenerator::subschema_for::<Request>,
                is_required: true,
            }),
            ..Endpoint::with_defaults(call.name, method, response, handler, call.summary)
        }
    }

    /// Declares an endpoint that responds with plain text.
    pub(super) fn text(
        call: Get<Text>,
        handler: impl AsyncFn(&Admin, &AdminCall) -> AdminResult + Send + Sync + 'static,
    ) -> Endpoint {
        Endpoint::with_defaults(
            call.name,
            Method::GET,
            SuccessResponse::Text,
            handler,
            call.summary,
        )
    }

    /// Declares an endpoint whose request and response are binary.
    pub(super) fn binary(
        call: Post<Binary, Binary>,
        handler: impl AsyncFn(&Admin, &AdminCall) -> AdminResult + Send + Sync + 'static,
    ) -> Endpoint {
        Endpoint::with_defaults(
            call.name,
            Method::POST,
            SuccessResponse::Binary,
            handler,
            call.summary,
        )
    }

    /// Declares a Garage endpoint that Troupe does not support. Calls fail with status 501 and
    /// `reason`.
    pub(super) fn not_offered(
        name: &'static str,
        method: Method,
        summary: &'static str,
        reason: &'static str,
    ) -> Endpoint {
        let refuse = async move |_: &Admin, _: &AdminCall| {
            Err(AdminError::NotOffered {
                endpoint: name,
                reason,
            })
        };
        let response = SuccessResponse::NotOffered(reason);
        Endpoint::with_defaults(name, method, response, refuse, summary).read_only()
    }

    /// Declares an endpoint at Garage's path `/v2/{name}`. The caller's token must have `name` in
    /// its scope, and `POST` calls are recorded in the audit log.
    fn with_defaults<Request: 'static>(
        name: &'static str,
        method: Method,
        response: SuccessResponse,
        handler: impl AsyncFn(&Admin, &AdminCall<Request>) -> AdminResult + Send + Sync + 'static,
        summary: &'static str,
    ) -> Endpoint {
        Endpoint {
            name,
            audited: if method == Method::POST {
                Audited::Always
            } else {
                Audited::Never
            },
            method,
            path: format!("/v2/{name}"),
            audience: Audience::Scope,
            summary,
            parameters: Vec::new(),
            request_body: None,
            body_bytes_max: BODY_BYTES_MAX,
            response,
            handler: Box::new(async move |admin: &Admin, call: AdminCall| {
                handler(admin, &call.with_body_type()).await
            }),
        }
    }

    /// Excludes a `POST` endpoint from the audit log. Use this only if the endpoint changes nothing
    /// and reveals no secret.
    pub(super) fn read_only(self) -> Endpoint {
        Endpoint {
            audited: Audited::Never,
            ..self
        }
    }

    /// Declares an optional query parameter that makes a `GET` endpoint reveal a secret. Calls that
    /// set the parameter to `true` are recorded in the audit log.
    pub(super) fn reveals_with(self, name: &'static str, meaning: &'static str) -> Endpoint {
        Endpoint {
            audited: Audited::With(name),
            ..self.accepts(name, meaning)
        }
    }

    /// Returns whether a call with this query must be recorded in the audit log.
    pub(super) fn is_audited(&self, query: &[(String, String)]) -> bool {
        match self.audited {
            Audited::Always => true,
            Audited::With(flag) => query
                .iter()
                .any(|(name, value)| name == flag && value == "true"),
            Audited::Never => false,
        }
    }

    /// Marks the endpoint as a Troupe extension that Garage does not have, which moves it to
    /// `/troupe/v1/`.
    pub(super) fn extension(self) -> Endpoint {
        Endpoint {
            path: format!("/troupe/v1/{}", self.name),
            ..self
        }
    }

    /// Serves the endpoint at a custom `path`, and sets the clients that may call it.
    pub(super) fn at(self, path: &str, audience: Audience) -> Endpoint {
        Endpoint {
            path: path.to_owned(),
            audience,
            ..self
        }
    }

    /// Declares a required query parameter.
    pub(super) fn needs(mut self, name: &'static str, meaning: &'static str) -> Endpoint {
        self.parameters.push(Parameter {
            name,
            meaning,
            is_required: true,
        });
        self
    }

    /// Declares an optional query parameter.
    pub(super) fn accepts(mut self, name: &'static str, meaning: &'static str) -> Endpoint {
        self.parameters.push(Parameter {
            name,
            meaning,
            is_required: false,
        });
        self
    }

    /// Declares the required parameter `id`.
    pub(super) fn by_id(self) -> Endpoint {
        self.needs("id", "The full id")
    }

    /// Declares the parameters `id` and `search`.
    pub(super) fn by_id_or_search(self) -> Endpoint {
        self.accepts("id", "The full id; an alternative to `search`")
            .accepts("search", "A name or an id prefix; an alternative to `id`")
    }

    /// Declares the pagination parameters `offset` and `limit`, which [`AdminCall::page`] reads.
    pub(super) fn paged(self) -> Endpoint {
        self.accepts("offset", "The id at which the list begins, inclusive")
            .accepts(
                "limit",
                "The maximum number of entries to return; by default all",
            )
    }

    /// Declares that the request body may be omitted. The handler must then read the body with
    /// [`AdminCall::body_or_default`].
    pub(super) fn optional_body(mut self) -> Endpoint {
        if let Some(body) = &mut self.request_body {
            body.is_required = false;
        }
        self
    }
}
