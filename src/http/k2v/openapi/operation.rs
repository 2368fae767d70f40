//! The path, parameters, body and responses of each call.

use super::errors;
use super::responses::{
    Base64, DeleteResult, ErrorResponse, IndexResult, ItemEvent, PollResult, ReadResult, ReadyEvent,
    ResetEvent, TakeResult, WrittenItem,
};
use crate::http::k2v::{delete_batch, insert_batch, poll_range, read_batch, take, watch};
use crate::http::limits::{
    BATCH_ITEMS_MAX, BATCH_QUERIES_MAX, POLL_TIMEOUT_S_DEFAULT, POLL_TIMEOUT_S_MAX, POLL_TIMEOUT_S_MIN,
    WATCH_PARTITIONS_MAX,
};
use crate::http::route::{Access, Call};
use schemars::{JsonSchema, SchemaGenerator};
use serde_json::{Value, json};
use troupe_actors::limits::{PARTITION_KEY_BYTES_MAX, SORT_KEY_BYTES_MAX};

const ITEM_PATH: &str = "/{bucket}/{partition_key}";
const TOKEN: &str = "X-Garage-Causality-Token";
const NON_MONOTONIC: &str = "X-Garage-Non-Monotonic-Read";
const ABOUT_NON_MONOTONIC: &str =
    "`true`: do not wait for read repair. A later read may then lack an unacknowledged write. Not in a poll";

/// One operation of the document.
pub(super) struct Operation {
    pub(super) method: &'static str,
    pub(super) path: &'static str,
    /// Its Operation Object.
    pub(super) described: Value,
}

/// All operations.
pub(super) fn all(schemas: &mut SchemaGenerator) -> Vec<Operation> {
    let items = list_of::<insert_batch::InsertItem<'_>>(schemas, BATCH_ITEMS_MAX);
    let about_batch = "The items of one partition are written in one transaction. A batch with a condition names one \
        partition and each item once, happens as a whole or not at all, and also needs the permission to read.";
    vec![
        read_item("get", "ReadItem")
            .responds(200, "The values, or the bytes of the only value, as `Accept` allows", {
                let (values, bytes) = (schemas.subschema_for::<Vec<Option<Base64>>>(), binary());
                json!({ "application/json": { "schema": values }, "application/octet-stream": { "schema": bytes } })
            })
            .with_version(200, true),
        read_item("head", "HeadItem").responds(200, "The item exists", Value::Null).with_version(200, true),
        write_item(Call::InsertItem, "put", "Write a value")
            .query("ttl", "The value expires after this many seconds", json!({ "type": "integer", "minimum": 1 }))
            .query("expires", "The value expires at this Unix second. Not with `ttl`", unsigned())
            .body("application/octet-stream", binary()),
        write_item(Call::DeleteItem, "delete", "Delete an item").about("It needs a causality token or a condition."),
        Operation::new(Call::InsertBatch, "post", "/{bucket}", "Write or delete many items")
            .about(about_batch)
            .json_body(items.clone())
            .responds(204, "All items are durable", Value::Null),
        Operation::new(Call::InsertBatch, "post", "/{bucket}?tokens", "Write many items, and get their versions")
            .named("InsertBatchWithTokens")
            .about(about_batch)
            .json_body(items)
            .returns::<Vec<WrittenItem>>(schemas, "One entry for each item, in the order of the batch"),
        Operation::new(Call::ReadBatch, "post", "/{bucket}?search", "Read ranges of items")
            .header(NON_MONOTONIC, ABOUT_NON_MONOTONIC)
            .json_body(list_of::<read_batch::RawQuery>(schemas, BATCH_QUERIES_MAX))
            .returns::<Vec<ReadResult>>(schemas, "One result for each query, in order"),
        Operation::new(Call::DeleteBatch, "post", "/{bucket}?delete", "Delete ranges of items")
            .json_body(list_of::<delete_batch::RawQuery>(schemas, BATCH_QUERIES_MAX))
            .returns::<Vec<DeleteResult>>(schemas, "One result for each query, in order"),
        Operation::new(Call::Take, "post", "/{bucket}/{partition_key}?take", "Read and delete items in one step")
            .about("Each value goes to at most one client. It also needs the permission to read.")
            .json_body(schemas.subschema_for::<take::RawTake>().into())
            .returns::<TakeResult>(schemas, "The only copy of what was deleted"),
        Operation::new(Call::PollRange, "post", "/{bucket}/{partition_key}?poll_range", "Wait until a range changes")
            .about("Without a seen marker, it returns the whole range at once.")
            .json_body(schemas.subschema_for::<poll_range::RawPoll>().into())
            .returns::<PollResult>(schemas, "The changes")
            .responds(304, "Nothing changed before the timeout", Value::Null),
        Operation::new(Call::ReadIndex, "get", "/{bucket}", "List partitions")
            .query("prefix", "Only keys that begin with it", text())
            .query("start", "The first key, inclusive. It must begin with `prefix`", text())
            .query("end", "The last key, exclusive", text())
            .query("limit", "The maximum number of partitions", unsigned())
            .query("reverse", "Whether keys descend from `start`", json!({ "type": "boolean" }))
            .returns::<IndexResult>(schemas, "The partitions"),
        watch_by_url(schemas),
        watch_operation("post", "/{bucket}?watch", schemas)
            .named("WatchWithBody")
            .json_body(schemas.subschema_for::<watch::WatchQuery>().into()),
    ]
}

/// The headers that name the version of an item.
pub(super) fn version_headers(are_required: bool) -> Value {
    let header = |meaning| json!({ "description": meaning, "required": are_required, "schema": text() });
    json!({
        TOKEN: header("The causality token for the next write"),
        "ETag": header("For `If-Match`"),
        "x-troupe-etag": header("The same as `ETag`, which a compressing proxy may rewrite"),
    })
}

fn read_item(method: &'static str, name: &str) -> Operation {
    let timeout = format!(
        "With `causality_token`: how long the poll waits, in seconds: {POLL_TIMEOUT_S_DEFAULT} unless given, and clamped to {POLL_TIMEOUT_S_MIN} to \
         {POLL_TIMEOUT_S_MAX}"
    );
    Operation::new(Call::ReadItem, method, ITEM_PATH, "Read an item, or wait until it changes")
        .named(name)
        .about("With `causality_token` this is PollItem. Send `Accept: application/json` to always get a list of values.")
        .of_item()
        .query("causality_token", "Wait until the item differs from what this token has seen", text())
        .query("timeout", &timeout, unsigned())
        .header("If-Match", "Answer 412 unless the item has one of these ETags. Not in a poll")
        .header("If-None-Match", "Answer 304 if the item has one of these ETags. Not in a poll")
        .header(NON_MONOTONIC, ABOUT_NON_MONOTONIC)
        .responds(204, "The item is deleted, and `Accept` allows raw bytes", Value::Null)
        .with_version(204, false)
        .responds(304, "The item has not changed", Value::Null)
        .responds(409, "The item has several values, and `Accept` allows only raw bytes", Value::Null)
        .with_version(409, true)
        .fails_with(&[406, 412])
}

fn write_item(call: Call, method: &'static str, summary: &str) -> Operation {
    Operation::new(call, method, ITEM_PATH, summary)
        .of_item()
        .header(TOKEN, "Replace the values that this token covers. Not with a condition")
        .header(
            "If-Match",
            "Only if the item has this ETag, or with `*` any value. Must be signed, and needs the permission to read",
        )
        .header("If-None-Match", "`*`: only if the item has no value. Must be signed, and needs the permission to read")
        .responds(204, "The write is durable", Value::Null)
        .with_version(204, false)
}

fn watch_operation(method: &'static str, path: &'static str, schemas: &mut SchemaGenerator) -> Operation {
    let events = json!({
        "item": schemas.subschema_for::<ItemEvent>(),
        "reset": schemas.subschema_for::<ResetEvent>(),
        "ready": schemas.subschema_for::<ReadyEvent>(),
        "error": schemas.subschema_for::<ErrorResponse>(),
    });
    Operation::new(Call::Watch, method, path, "Follow partitions or a whole bucket")
        .about("The response does not end, so read it as a stream. `x-events` has the data of each event.")
        .header(
            "Last-Event-ID",
            "The id to resume from. It takes precedence over one in the query or the body",
        )
        .responds(
            200,
            "Server-sent events",
            json!({ "text/event-stream": { "schema": text(), "x-events": events } }),
        )
}

fn watch_by_url(schemas: &mut SchemaGenerator) -> Operation {
    let partitions =
        format!("A JSON list of 1 to {WATCH_PARTITIONS_MAX} partition keys. Without it, the whole bucket");
    watch_operation("get", "/{bucket}/", schemas)
        .parameter(
            "query",
            "watch",
            true,
            "The keyword of this call",
            json!({ "type": "string", "enum": [""] }),
        )
        .query("partitions", &partitions, json!({ "type": "string", "examples": [r#"["notes","tags"]"#] }))
        .query("prefix", "Instead of `partitions`: only partition keys that begin with it", text())
        .query("last_event_id", "The id of the last event that was received, to resume from", text())
}

impl Operation {
    fn new(call: Call, method: &'static str, path: &'static str, summary: &str) -> Operation {
        let (permission, failures) = match call.access() {
            Access::Read => ("read", &[][..]),
            Access::Write => ("write", errors::OF_WRITES),
        };
        let described = json!({
            "operationId": format!("{call:?}"),
            "summary": summary,
            "tags": ["k2v"],
            "parameters": [],
            "responses": {},
            "x-permission": permission,
        });
        let mut operation = Operation { method, path, described };
        operation =
            operation.parameter("path", "bucket", true, "An alias of the bucket, or its id in hex", text());
        if path.starts_with(ITEM_PATH) {
            let key = key(PARTITION_KEY_BYTES_MAX);
            operation = operation.parameter("path", "partition_key", true, "The partition key", key);
        }
        operation.fails_with(errors::OF_ALL).fails_with(failures)
    }

    fn named(mut self, name: &str) -> Operation {
        self.described["operationId"] = name.into();
        self
    }

    fn about(mut self, description: &str) -> Operation {
        self.described["description"] = description.into();
        self
    }

    fn of_item(self) -> Operation {
        self.parameter("query", "sort_key", true, "The sort key", key(SORT_KEY_BYTES_MAX))
    }

    fn query(self, name: &str, meaning: &str, schema: Value) -> Operation {
        self.parameter("query", name, false, meaning, schema)
    }

    fn header(self, name: &str, meaning: &str) -> Operation {
        self.parameter("header", name, false, meaning, text())
    }

    fn parameter(
        mut self,
        place: &str,
        name: &str,
        is_required: bool,
        meaning: &str,
        schema: Value,
    ) -> Operation {
        let mut parameter =
            json!({ "name": name, "in": place, "required": is_required, "description": meaning });
        parameter["schema"] = schema;
        if let Some(parameters) = self.described["parameters"].as_array_mut() {
            parameters.push(parameter);
        }
        self
    }

    fn body(mut self, media_type: &str, schema: Value) -> Operation {
        self.described["requestBody"]["required"] = true.into();
        self.described["requestBody"]["content"][media_type]["schema"] = schema;
        self
    }

    fn json_body(self, schema: Value) -> Operation {
        self.body("application/json", schema)
    }

    /// `content` is null for a response without a body.
    fn responds(mut self, status: u16, meaning: &str, content: Value) -> Operation {
        let response = &mut self.described["responses"][status.to_string()];
        response["description"] = meaning.into();
        if !content.is_null() {
            response["content"] = content;
        }
        self
    }

    fn returns<T: JsonSchema>(self, schemas: &mut SchemaGenerator, meaning: &str) -> Operation {
        self.responds(200, meaning, json!({ "application/json": { "schema": schemas.subschema_for::<T>() } }))
    }

    fn with_version(mut self, status: u16, has_values: bool) -> Operation {
        let mut headers = version_headers(true);
        if has_values {
            let meaning = "If a value expires: Unix seconds or `never` for each value, separated by commas";
            headers["x-troupe-expires"] = json!({ "description": meaning, "schema": text() });
        }
        self.described["responses"][status.to_string()]["headers"] = headers;
        self
    }

    fn fails_with(mut self, statuses: &[u16]) -> Operation {
        for status in statuses {
            // The errors of `HEAD` have no body.
            let bodiless = || json!({ "description": "As for `GET`" });
            self.described["responses"][status.to_string()] =
                if self.method == "head" { bodiless() } else { errors::reference(*status) };
        }
        self
    }
}

fn list_of<T: JsonSchema>(schemas: &mut SchemaGenerator, elements_max: usize) -> Value {
    json!({ "type": "array", "items": schemas.subschema_for::<T>(), "maxItems": elements_max })
}

fn key(bytes_max: usize) -> Value {
    json!({ "type": "string", "minLength": 1, "maxLength": bytes_max })
}

fn text() -> Value {
    json!({ "type": "string" })
}

fn binary() -> Value {
    json!({ "type": "string", "format": "binary" })
}

fn unsigned() -> Value {
    json!({ "type": "integer", "minimum": 0 })
}
