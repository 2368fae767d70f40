//! The calls of the admin API: one file per subject, with an [`Endpoint`] and a function for each
//! call.

mod backup;
pub(crate) mod bucket;
mod cluster;
mod garage;
mod k2v;
mod key;
mod layout;
mod local;
mod node;
mod token;

use super::access::Audience;
use super::endpoint::{
    BINARY_MEDIA_TYPE, Endpoint, READ_ITEMS, RequestBody, SuccessResponse, WRITE_ITEMS,
};
use super::model::ErrorBody;
use actix_web::http::Method;
use schemars::SchemaGenerator;
use schemars::generate::SchemaSettings;
use serde_json::{Map, Value, json};
use std::sync::LazyLock;

/// Every call.
pub(super) static ENDPOINTS: LazyLock<Vec<Endpoint>> = LazyLock::new(endpoints);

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

pub fn json_calls() -> impl Iterator<Item = &'static Endpoint> {
    ENDPOINTS.iter().filter(|endpoint| {
        !matches!(
            endpoint.response,
            SuccessResponse::Text | SuccessResponse::Binary
        )
    })
}

/// Whether this name in a scope allows anything.
pub fn is_scope(name: &str) -> bool {
    ["*", READ_ITEMS, WRITE_ITEMS].contains(&name) || by_name(name).is_some()
}

fn endpoints() -> Vec<Endpoint> {
    let subjects = [
        backup::endpoints,
        bucket::endpoints,
        cluster::endpoints,
        garage::endpoints,
        k2v::endpoints,
        key::endpoints,
        layout::endpoints,
        local::endpoints,
        node::endpoints,
        token::endpoints,
        not_offered,
    ];
    subjects.iter().flat_map(|endpoints| endpoints()).collect()
}

/// Garage's calls for S3.
fn not_offered() -> Vec<Endpoint> {
    let of_objects = |name, method| {
        let summary = "A call of Garage that does not apply to a K2V store";
        Endpoint::not_offered(
            name,
            method,
            summary,
            "Troupe keeps K2V items, no objects and no blocks",
        )
    };
    let about_domains = "Whether a website is served under a domain";
    vec![
        of_objects("CleanupIncompleteUploads", Method::POST),
        of_objects("InspectObject", Method::GET),
        of_objects("GetBlockInfo", Method::POST),
        of_objects("PurgeBlocks", Method::POST),
        of_objects("RetryBlockResync", Method::POST),
        Endpoint::not_offered(
            "CheckDomain",
            Method::GET,
            about_domains,
            "Troupe serves no websites",
        )
        .at("/check", Audience::Public)
        .needs("domain", "A domain name"),
    ]
}

// The OpenAPI description of the admin API. It is generated from each [`Endpoint`] and the types of
// its bodies. Nodes serve it, and `docs/openapi.json` is a copy.

/// Builds the OpenAPI document.
pub(super) fn document(endpoints: &[Endpoint]) -> Value {
    let settings = SchemaSettings::draft2020_12().with(|settings| {
        settings.definitions_path = "/components/schemas".into();
        settings.meta_schema = None;
    });
    let mut generator = settings.into_generator();
    let mut paths = Map::new();
    for endpoint in endpoints {
        let described = describe(endpoint, &mut generator);
        paths.insert(
            endpoint.path.clone(),
            json!({ endpoint.method.as_str().to_lowercase(): described }),
        );
    }
    let error = generator.subschema_for::<ErrorBody>();
    json!({
        "openapi": "3.1.0",
        "info": {
            "title": "Troupe admin API",
            "description": "Calls below /v2/ are those of Garage's admin API. Calls below /troupe/ are Troupe's own.",
            "version": env!("CARGO_PKG_VERSION"),
            "license": { "name": "Apache-2.0", "identifier": "Apache-2.0" },
        },
        "security": [{ "bearer": [] }],
        "paths": paths,
        "components": {
            "securitySchemes": { "bearer": { "type": "http", "scheme": "bearer" } },
            "responses": { "Error": {
                "description": "The call was refused, and why",
                "content": { "application/json": { "schema": error } },
            } },
            "schemas": generator.take_definitions(true),
        },
    })
}

fn describe(endpoint: &Endpoint, generator: &mut SchemaGenerator) -> Value {
    let parameters = endpoint.parameters.iter().map(|parameter| {
        json!({
            "name": parameter.name,
            "in": "query",
            "required": parameter.is_required,
            "description": parameter.meaning,
            "schema": { "type": "string" },
        })
    });
    let mut described = json!({
        "operationId": endpoint.name,
        "summary": endpoint.summary,
        "parameters": parameters.collect::<Vec<_>>(),
        "responses": { "default": { "$ref": "#/components/responses/Error" } },
    });
    if endpoint.audience.is_open() {
        described["security"] = json!([]);
    }
    if let Some(RequestBody {
        schema,
        is_required,
    }) = endpoint.request_body
    {
        let content = json!({ "application/json": { "schema": schema(generator) } });
        described["requestBody"] = json!({ "required": is_required, "content": content });
    }
    let (status, answer) = match endpoint.response {
        SuccessResponse::Json(schema) => {
            let content = json!({ "application/json": { "schema": schema(generator) } });
            ("200", json!({ "description": "Done", "content": content }))
        }
        SuccessResponse::Text => {
            let content = json!({ "text/plain": { "schema": { "type": "string" } } });
            ("200", json!({ "description": "Yes", "content": content }))
        }
        SuccessResponse::Binary => (
            "200",
            json!({ "description": "Done", "content": { BINARY_MEDIA_TYPE: {} } }),
        ),
        SuccessResponse::NotOffered(reason) => ("501", json!({ "description": reason })),
    };
    described["responses"][status] = answer;
    described
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_call_is_documented() {
        let page = include_str!("../../../docs/reference/admin-api.md");
        for Endpoint { path, .. } in ENDPOINTS.iter() {
            let place = path
                .trim_start_matches("/v2/")
                .trim_start_matches("/troupe/v1/");
            assert!(
                page.contains(place),
                "the reference of the admin API does not name {place}"
            );
        }
    }
}
