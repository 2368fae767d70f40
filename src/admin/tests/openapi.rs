use crate::handlers::ENDPOINTS;
use crate::openapi::document;
use serde_json::Value;
use std::path::Path;

#[test]
fn the_description_in_docs_is_the_one_that_nodes_serve() {
    let path = Path::new(env!("CARGO_MANIFEST_DIR")).join("../../docs/openapi.json");
    let document = document(&ENDPOINTS);
    if std::env::var_os("TROUPE_TEST_WRITE_OPENAPI").is_some() {
        std::fs::write(&path, format!("{document:#}\n")).unwrap();
    }
    let written: Value = serde_json::from_slice(&std::fs::read(&path).unwrap()).unwrap();
    assert!(
        written == document,
        "the API has changed: write docs/openapi.json anew with `TROUPE_TEST_WRITE_OPENAPI=1 cargo test --workspace --lib openapi`"
    );
}
