//! Helpers for admin API calls that return a separate result for each node.

use super::error::CliError;
use std::collections::BTreeMap;

/// The number of characters of a node id that tables show, so that they do not become too wide.
const ID_CHARS: usize = 16;

/// Returns the query parameter that selects all nodes if `all` is set, and otherwise only the node
/// that receives the call.
pub(super) fn nodes(all: bool) -> (&'static str, &'static str) {
    ("node", if all { "*" } else { "self" })
}

/// Shortens a node id to [`ID_CHARS`] characters for display.
pub(super) fn short(node: &str) -> String {
    node.chars().take(ID_CHARS).collect()
}

/// Returns an error for the first node in `errors`, which maps the ids of failed or unresponsive
/// nodes to reasons. Returns `None` if `errors` is empty.
pub(super) fn failure(errors: &BTreeMap<String, String>) -> Option<CliError> {
    let (node, reason) = errors.first_key_value()?;
    Some(CliError::NodeRefused {
        node: short(node),
        reason: reason.clone(),
    })
}
