//! Finds and describes the nodes that layout commands name.

use super::error::CliError;
use std::collections::BTreeSet;
use troupe_admin::model::{DownNode, GetClusterLayoutResponse, GetClusterStatusResponse};
use troupe_config::duration;

/// Returns the ids of all nodes that appear in the cluster status, have a role, or have a staged
/// role change.
pub(super) fn known_nodes(
    status: &GetClusterStatusResponse,
    layout: &GetClusterLayoutResponse,
) -> BTreeSet<String> {
    let in_layout = layout.roles.iter().map(|role| &role.id);
    let staged = layout.staged_role_changes.iter().map(|change| &change.id);
    status
        .nodes
        .iter()
        .map(|node| &node.id)
        .chain(in_layout)
        .chain(staged)
        .cloned()
        .collect()
}

/// Returns the only id in `known` that starts with `prefix`. If no id matches and `prefix` has the
/// length of a full id, returns `prefix` itself. Fails otherwise.
pub(super) fn pick_node(known: BTreeSet<String>, prefix: &str) -> Result<String, CliError> {
    // Accept the output of `troupe node id` unchanged.
    let prefix = prefix
        .split_once('@')
        .map_or(prefix, |(id, _)| id)
        .to_ascii_lowercase();
    let found: Vec<_> = known
        .into_iter()
        .filter(|id| id.starts_with(&prefix))
        .collect();
    const ID_CHARS_WHOLE: usize = 64;
    match &found[..] {
        [id] if !prefix.is_empty() => Ok(id.clone()),
        [] if prefix.len() == ID_CHARS_WHOLE => Ok(prefix),
        [] | [_] => Err(CliError::NoSuchNode(prefix)),
        _ => Err(CliError::NodeAmbiguous {
            prefix,
            count: found.len(),
        }),
    }
}

/// Returns a warning that lists the storage nodes of layout version `version` that are down, and
/// explains the effect of applying the version anyway.
pub(super) fn describe_down_nodes(
    version: u64,
    nodes: &[DownNode],
    unserved_shards: u64,
) -> String {
    let mut text = format!("Version {version} gives shards to nodes that are down:\n");
    for node in nodes {
        let hostname = node
            .hostname
            .as_deref()
            .map_or_else(String::new, |name| format!(" ({name})"));
        let since = node.state_secs.map_or_else(
            || "not seen since this node started".to_owned(),
            |secs| format!("{} for {}", node.state, duration(secs)),
        );
        text += &format!(
            "    {}{hostname}: {since}, {} shards\n",
            node.id, node.stored_partitions
        );
    }

    text += "Until they are back, these shards have fewer copies than the layout says";
    if unserved_shards > 0 {
        text += &format!(", {unserved_shards} shards take no writes");
    }
    text + ", and the change cannot finish."
}
