//! The OpenAPI description of the K2V API. It is written by hand. The tests of this module compare it with the routes,
//! parsers, errors and limits, and `tests/openapi` compares it with a node's responses.

#[cfg(test)]
mod tests;

/// The description as JSON. Nodes serve it on the admin port.
pub const DOCUMENT: &str = include_str!("../../../../docs/k2v-openapi.json");
