//! The OpenAPI description of the K2V API. It is generated from the table in [`operation`], the types that requests are
//! parsed into, and the limits. Nodes serve it on the admin port, and `docs/k2v-openapi.json` is a copy.

mod errors;
mod operation;
mod responses;
#[cfg(test)]
mod tests;

use crate::http::limits::{BATCH_ITEMS_MAX, BATCH_QUERIES_MAX, POLL_TIMEOUT_S_MAX, WATCH_PARTITIONS_MAX};
use schemars::generate::SchemaSettings;
use serde_json::{Map, Value, json};
use troupe_actors::limits::{
    BODY_BYTES_MAX_DEFAULT, CONCURRENT_VALUES_MAX_DEFAULT, CONDITIONAL_ITEMS_MAX, ITEM_BYTES_MAX_DEFAULT,
    PARTITION_KEY_BYTES_MAX, SORT_KEY_BYTES_MAX, TAKE_ITEMS_MAX, VALUE_BYTES_MAX_DEFAULT,
};

const ABOUT: &str = "\
K2V stores items under a partition key and a sort key. An item may hold several concurrent values, and a write replaces \
those that its causality token covers.

K2V tells some calls apart by a keyword in the query, which OpenAPI cannot express. Such a keyword is therefore written \
as part of the path, as in `/{bucket}?search`, and the operation has no other query parameter. Watch by `GET` has some, so it uses \
the equivalent path `/{bucket}/`. ReadItem and PollItem are one operation. The method `SEARCH`, which OpenAPI 3.1 \
lacks, is an alternative to `POST` for ReadBatch and PollRange.

A parameter, field or header that is described for one operation is refused by those that do not take it, unless it is a \
field that is `null`.

Keys are limited in bytes of UTF-8, whereas `maxLength` counts characters. `x-limits` has the limits of a node with the \
default configuration. Later versions may add fields, headers, events and error codes.";

/// Builds the OpenAPI document.
pub(crate) fn document() -> Value {
    let settings = SchemaSettings::draft2020_12().with(|settings| {
        settings.definitions_path = "/components/schemas".into();
        settings.meta_schema = None;
    });
    let mut generator = settings.into_generator();
    let mut paths = Map::new();
    for operation in operation::all(&mut generator) {
        let path = paths.entry(operation.path).or_insert_with(|| json!({}));
        path[operation.method] = operation.described;
    }
    let error_responses = errors::responses(&mut generator);
    json!({
        "openapi": "3.1.0",
        "info": {
            "title": "Troupe K2V API",
            "description": ABOUT,
            "version": env!("CARGO_PKG_VERSION"),
            "license": { "name": "Apache-2.0", "identifier": "Apache-2.0" },
        },
        "security": [{ "sigv4": [] }],
        "paths": paths,
        "components": {
            "securitySchemes": { "sigv4": {
                "type": "apiKey",
                "in": "header",
                "name": "Authorization",
                "description": "AWS Signature Version 4 for the service `k2v`, in this header or as a presigned URL. \
                    Temporary credentials also send `X-Amz-Security-Token`.",
                "x-amazon-apigateway-authtype": "awsSigv4",
            } },
            "responses": error_responses,
            "schemas": generator.take_definitions(true),
        },
        "x-limits": {
            "partitionKeyBytes": PARTITION_KEY_BYTES_MAX,
            "sortKeyBytes": SORT_KEY_BYTES_MAX,
            "valueBytes": VALUE_BYTES_MAX_DEFAULT,
            "bodyBytes": BODY_BYTES_MAX_DEFAULT,
            "concurrentValues": CONCURRENT_VALUES_MAX_DEFAULT,
            "concurrentValuesBytes": ITEM_BYTES_MAX_DEFAULT,
            "batchItems": BATCH_ITEMS_MAX,
            "conditionalBatchItems": CONDITIONAL_ITEMS_MAX,
            "batchQueries": BATCH_QUERIES_MAX,
            "takeItems": TAKE_ITEMS_MAX,
            "pollSeconds": POLL_TIMEOUT_S_MAX,
            "watchedPartitions": WATCH_PARTITIONS_MAX,
        },
    })
}
