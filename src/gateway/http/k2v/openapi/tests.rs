use crate::call::Access;
use crate::http::item_limits;
use crate::http::k2v::request::parse;
use crate::http::k2v::{delete_batch, insert_batch, poll_range, read_batch, revoke, take, transact, watch};
use crate::http::limits::*;
use crate::http::query::Query;
use crate::http::route::{Target, route};
use crate::http::words::is_word;
use serde::Deserialize;
use serde_json::{Value, json};
use std::collections::BTreeSet;
use troupe_base::limits::*;

fn document() -> Value {
    serde_json::from_str(super::DOCUMENT).unwrap()
}

/// An operation of the description.
struct Operation {
    method: String,
    /// Without the keyword.
    path: String,
    /// The names in its query.
    all: Vec<String>,
    /// The names that its query must have.
    required: Vec<String>,
    described: Value,
}

fn operations() -> Vec<Operation> {
    let (document, mut operations) = (document(), Vec::new());
    for (path, methods) in
        document["paths"].as_object().unwrap().iter().filter(|(path, _)| *path != item_limits::PATH)
    {
        let (path, keyword) =
            path.split_once('?').map_or((path.as_str(), None), |(path, word)| (path, Some(word)));
        for (method, operation) in methods.as_object().unwrap() {
            let names = |is_wanted: fn(&&Value) -> bool| -> Vec<String> {
                let query =
                    operation["parameters"].as_array().unwrap().iter().filter(|it| it["in"] == "query");
                let names = query.filter(is_wanted).map(|parameter| parameter["name"].as_str().unwrap());
                names.chain(keyword).map(str::to_owned).collect()
            };
            let (all, required) = (names(|_| true), names(|parameter| parameter["required"] == true));
            assert!(keyword.is_none() || all.len() == 1, "generators would add a second '?' to {path}");
            let (method, path, described) = (method.to_uppercase(), path.to_owned(), operation.clone());
            operations.push(Operation { method, path, all, required, described });
        }
    }
    operations
}

/// The fields that `T` is parsed from, as the refusal of another call's word lists them.
fn fields_of<T: Deserialize<'static>>() -> BTreeSet<String> {
    let refusal = parse::<T>(br#"{"watch":1}"#).err().unwrap().to_string();
    refusal.split_once("only").unwrap().1.split('`').skip(1).step_by(2).map(str::to_owned).collect()
}

#[test]
fn the_operations_are_routed_to_every_call_and_state_its_permission() {
    let (_, variants) = include_str!("../../../call.rs").split_once("enum Call {").unwrap();
    let variants = variants.lines().take_while(|line| *line != "}").filter(|line| !line.contains("///"));
    let calls: BTreeSet<String> =
        variants.filter_map(|line| line.trim().strip_suffix(',')).map(Into::into).collect();
    let mut reached = BTreeSet::new();
    for Operation { method, path, all, required, described } in operations() {
        for query in [all.join("&"), required.join("&")] {
            let call = route(&method, &Target::parse(&path).unwrap(), &Query::parse(&query).unwrap());
            let call = call.unwrap();
            let permission = if matches!(call.access(), Access::Read) { "read" } else { "write" };
            assert_eq!(described["x-permission"], permission, "{call:?}");
            reached.insert(format!("{call:?}"));
        }
    }
    assert_eq!(reached, calls);
}

#[test]
fn every_query_parameter_is_described() {
    let fields = format!("{:#?}", Query::default());
    let fields =
        fields.lines().filter_map(|line| Some(line.trim().split_once(':')?.0.trim_start_matches("has_")));
    let fields = fields.filter(|field| *field != "others");
    let described: BTreeSet<String> = operations().into_iter().flat_map(|operation| operation.all).collect();
    assert_eq!(described, fields.map(str::to_owned).collect());
}

#[test]
fn every_described_parameter_and_field_of_a_request_is_a_word() {
    let document = document();
    let schemas = document["components"]["schemas"].as_object().unwrap().iter();
    let bodies = schemas.filter(|(name, _)| name.ends_with("Query") || name.ends_with("Write"));
    let fields = bodies.flat_map(|(_, schema)| schema["properties"].as_object().unwrap().keys().cloned());
    for name in operations().into_iter().flat_map(|operation| operation.all).chain(fields) {
        assert!(is_word(&name), "the other calls would ignore {name}");
    }
}

#[test]
fn every_error_code_is_described() {
    let pairs = include_str!("../../error.rs").split("(StatusCode::").skip(1);
    let codes: BTreeSet<&str> =
        pairs.filter_map(|pair| pair.split_once(')')?.0.split_once(", \"")?.1.strip_suffix('"')).collect();
    let document = document();
    let responses = document["components"]["responses"].as_object().unwrap().values();
    let described = responses.flat_map(|response| response["x-codes"].as_array().unwrap());
    assert_eq!(described.map(|code| code.as_str().unwrap()).collect::<BTreeSet<_>>(), codes);
}

#[test]
fn request_bodies_are_described_with_the_fields_that_are_parsed() {
    let document = document();
    for (name, parsed) in [
        ("BatchWrite", fields_of::<insert_batch::InsertItem<'_>>()),
        ("ReadQuery", fields_of::<read_batch::RawQuery>()),
        ("DeleteQuery", fields_of::<delete_batch::RawQuery>()),
        ("PollQuery", fields_of::<poll_range::RawPoll>()),
        ("RevokeQuery", fields_of::<revoke::RawRevoke>()),
        ("TakeQuery", fields_of::<take::RawTake>()),
        ("TransactQuery", fields_of::<transact::RawTransaction<'_>>()),
        ("OperationQuery", fields_of::<transact::RawOperation<'_>>()),
        ("WatchQuery", fields_of::<watch::WatchQuery>()),
    ] {
        let described = document["components"]["schemas"][name]["properties"].as_object().unwrap();
        assert_eq!(described.keys().cloned().collect::<BTreeSet<_>>(), parsed, "{name}");
    }
}

#[test]
fn the_described_version_and_limits_are_those_of_the_program() {
    let document = document();
    assert_eq!(document["info"]["version"], env!("CARGO_PKG_VERSION"));
    let limits = json!({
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
    });
    assert_eq!(document["x-limits"], limits);
    for line in super::DOCUMENT.lines().map(str::trim) {
        if let Some((r#""maxLength""# | r#""maxItems""# | r#""maximum""#, bound)) = line.split_once(": ") {
            let bound: u64 = bound.trim_end_matches(',').parse().unwrap();
            assert!(limits.as_object().unwrap().values().any(|limit| *limit == bound), "{line} is no limit");
        }
    }
}
