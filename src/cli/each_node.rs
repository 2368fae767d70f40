//! Calls that each of several nodes answers separately.

use super::error::CliError;
use std::collections::BTreeMap;

/// How much of a node's id is shown where a table would become too wide.
const ID_CHARS: usize = 16;

/// The query parameter that selects the nodes.
pub(super) fn nodes(all: bool) -> (&'static str, &'static str) {
    ("node", if all { "*" } else { "self" })
}

/// A node's id as tables show it.
pub(super) fn short(node: &str) -> String {
    node.chars().take(ID_CHARS).collect()
}

/// The error of the first node that failed or did not respond.
pub(super) fn failure(errors: &BTreeMap<String, String>) -> Option<CliError> {
    let (node, reason) = errors.first_key_value()?;
    Some(CliError::NodeRefused {
        node: short(node),
        reason: reason.clone(),
    })
}
