//! The OpenAPI description of the admin API. It is generated from each [`Endpoint`] and the types
//! of its bodies. Nodes serve it, and `docs/openapi.json` is a copy.

use super::endpoint::{BINARY_MEDIA_TYPE, Endpoint, RequestBody, SuccessResponse};
use super::model::ErrorBody;
use schemars::SchemaGenerator;
use schemars::generate::SchemaSettings;
use serde_json::{Map, Value, json};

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
            "description": "Endpoints under /v2/ belong to Garage's admin API. Endpoints under /troupe/ are \
                 Troupe extensions.",
            "version": env!("CARGO_PKG_VERSION"),
            "license": { "name": "Apache-2.0", "identifier": "Apache-2.0" },
        },
        "security": [{ "bearer": [] }],
        "paths": paths,
        "components": {
            "securitySchemes": { "bearer": { "type": "http", "scheme": "bearer" } },
            "responses": { "Error": {
                "description": "The call failed; the body gives the reason",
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
