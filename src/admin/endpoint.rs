//! A call of the admin API. Routing, token scopes, the OpenAPI description and `troupe json-api`
//! all read its [`Endpoint`], which stands beside its handler.

use super::Admin;
use super::access::Audience;
use super::call::AdminCall;
use super::error::{AdminError, AdminResult};
use super::limits::BODY_BYTES_MAX;
use actix_web::http::Method;
use futures_util::future::LocalBoxFuture;
use schemars::{JsonSchema, Schema, SchemaGenerator};

/// The name in a scope that lets the console read the items of all buckets.
pub(crate) const READ_ITEMS: &str = "ReadItems";

/// The name in a scope that lets the console write and delete the items of all buckets.
pub(crate) const WRITE_ITEMS: &str = "WriteItems";

/// The media type of [`SuccessResponse::Binary`].
pub(super) const BINARY_MEDIA_TYPE: &str = "application/octet-stream";

/// A call of the admin API.
pub struct Endpoint {
    /// As used in token scopes.
    pub name: &'static str,
    pub method: Method,
    pub(super) path: String,
    pub(super) audience: Audience,
    pub(super) audited: Audited,
    pub(super) summary: &'static str,
    /// The parameters of its query string.
    pub parameters: Vec<Parameter>,
    pub(super) request_body: Option<RequestBody>,
    pub(super) body_bytes_max: usize,
    pub(super) response: SuccessResponse,
    pub(super) handler: Box<dyn Handler>,
}

/// When a call gets a line in the audit log.
#[derive(Clone, Copy)]
pub(super) enum Audited {
    /// The default of a `POST`.
    Always,
    /// If this parameter is `true`.
    With(&'static str),
    /// The default of a `GET`.
    Never,
}

/// A parameter of the query string.
#[derive(Clone, Copy, Debug)]
pub struct Parameter {
    /// As written in the query string.
    pub name: &'static str,
    pub(super) meaning: &'static str,
    pub(super) is_required: bool,
}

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
    /// Backups and imports have protocols of their own. Their requests are binary too.
    Binary,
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
            audited: Audited::Never,
            summary,
            parameters: Vec::new(),
            request_body: None,
            body_bytes_max: BODY_BYTES_MAX,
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
        Endpoint {
            method: Method::POST,
            audited: Audited::Always,
            ..Endpoint::get::<T>(name, handler, summary)
        }
    }

    /// A call of Garage that Troupe refuses for `reason`.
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
        Endpoint {
            method,
            ..Endpoint::get::<()>(name, refuse, summary)
        }
        .responds(SuccessResponse::NotOffered(reason))
    }

    /// Marks a `POST` that changes nothing and reveals no secret.
    pub(super) fn read_only(self) -> Endpoint {
        Endpoint {
            audited: Audited::Never,
            ..self
        }
    }

    /// Declares an optional query parameter with which a `GET` reveals a secret.
    pub(super) fn reveals_with(self, name: &'static str, meaning: &'static str) -> Endpoint {
        Endpoint {
            audited: Audited::With(name),
            ..self.accepts(name, meaning)
        }
    }

    /// Whether a call with this query gets a line in the audit log.
    pub(super) fn is_audited(&self, query: &[(String, String)]) -> bool {
        match self.audited {
            Audited::Always => true,
            Audited::With(flag) => query
                .iter()
                .any(|(name, value)| name == flag && value == "true"),
            Audited::Never => false,
        }
    }

    /// Marks a call that Garage does not have.
    pub(super) fn extension(self) -> Endpoint {
        Endpoint {
            path: format!("/troupe/v1/{}", self.name),
            ..self
        }
    }

    /// Moves the call to a path of its own, for a wider audience.
    pub(super) fn at(self, path: &str, audience: Audience) -> Endpoint {
        Endpoint {
            path: path.to_owned(),
            audience,
            ..self
        }
    }

    /// Declares a response that is not JSON.
    pub(super) fn responds(self, response: SuccessResponse) -> Endpoint {
        Endpoint { response, ..self }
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
        self.accepts("id", "The full id; or give `search`")
            .accepts("search", "A name, or the beginning of an id; or give `id`")
    }

    /// Declares the parameters of [`AdminCall::page`].
    pub(super) fn paged(self) -> Endpoint {
        self.accepts("offset", "The id at which the list begins, inclusive")
            .accepts("limit", "The most entries to return; by default all")
    }

    /// Declares a required request body.
    pub(super) fn takes<T: JsonSchema>(self) -> Endpoint {
        let schema = SchemaGenerator::subschema_for::<T>;
        Endpoint {
            request_body: Some(RequestBody {
                schema,
                is_required: true,
            }),
            ..self
        }
    }

    /// Declares an optional request body.
    pub(super) fn may_take<T: JsonSchema>(self) -> Endpoint {
        let schema = SchemaGenerator::subschema_for::<T>;
        Endpoint {
            request_body: Some(RequestBody {
                schema,
                is_required: false,
            }),
            ..self
        }
    }
}
