use super::document;
use super::errors::ERRORS;
use crate::http::query::Query;
use crate::http::route::{Target, route};
use crate::http::words::is_word;
use serde_json::Value;
use std::collections::BTreeSet;
use std::path::Path;

/// Each operation's method, its path without the keyword, the names in its query, and those that it must have.
fn operations() -> Vec<(String, String, Vec<String>, Vec<String>)> {
    let (document, mut operations) = (document(), Vec::new());
    for (path, methods) in document["paths"].as_object().unwrap() {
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
            operations.push((method.to_uppercase(), path.to_owned(), all, required));
        }
    }
    operations
}

#[test]
fn the_description_in_docs_is_the_one_that_nodes_serve() {
    let (path, document) = (Path::new(env!("CARGO_MANIFEST_DIR")).join("docs/k2v-openapi.json"), document());
    if std::env::var_os("TROUPE_TEST_WRITE_OPENAPI").is_some() {
        std::fs::write(&path, format!("{document:#}\n")).unwrap();
    }
    let written: Value = serde_json::from_slice(&std::fs::read(&path).unwrap()).unwrap();
    assert!(
        written == document,
        "the API has changed: write docs/k2v-openapi.json anew with `TROUPE_TEST_WRITE_OPENAPI=1 cargo test --lib openapi`"
    );
}

#[test]
fn the_operations_are_routed_to_every_call() {
    let (_, variants) = include_str!("../../route.rs").split_once("enum Call {").unwrap();
    let variants = variants.lines().take_while(|line| *line != "}").filter(|line| !line.contains("///"));
    let calls: BTreeSet<String> =
        variants.filter_map(|line| line.trim().strip_suffix(',')).map(Into::into).collect();
    let mut reached = BTreeSet::new();
    for (method, path, all, required) in operations() {
        for query in [all.join("&"), required.join("&")] {
            let call = route(&method, &Target::parse(&path).unwrap(), &Query::parse(&query).unwrap());
            reached.insert(format!("{:?}", call.unwrap()));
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
    let described: BTreeSet<String> = operations().into_iter().flat_map(|(_, _, all, _)| all).collect();
    assert_eq!(described, fields.map(str::to_owned).collect());
}

#[test]
fn every_described_parameter_and_field_of_a_request_is_a_word() {
    let document = document();
    let schemas = document["components"]["schemas"].as_object().unwrap().iter();
    let bodies = schemas.filter(|(name, _)| name.ends_with("Query") || name.ends_with("Write"));
    let fields = bodies.flat_map(|(_, schema)| schema["properties"].as_object().unwrap().keys().cloned());
    for name in operations().into_iter().flat_map(|(_, _, all, _)| all).chain(fields) {
        assert!(is_word(&name), "the other calls would ignore {name}");
    }
}

#[test]
fn every_error_code_is_described() {
    let pairs = include_str!("../../error.rs").split("(StatusCode::").skip(1);
    let codes: BTreeSet<&str> =
        pairs.filter_map(|pair| pair.split_once(')')?.0.split_once(", \"")?.1.strip_suffix('"')).collect();
    assert_eq!(ERRORS.iter().flat_map(|(_, codes, _)| *codes).copied().collect::<BTreeSet<_>>(), codes);
}
