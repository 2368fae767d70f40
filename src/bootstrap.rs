//! Sets up a cluster without an operator: the first layout, if the configuration gives the number of nodes to expect,
//! and then the default bucket and key.
//!
//! Every node stages its own role, and staged roles spread to the other nodes. When the expected number of roles is
//! known, the node with the smallest id applies them as the first layout. Only one version can become the first. A node
//! that joins later, or with an empty disk, receives the layout from the others, which discards its staged role.

use crate::provision::{Defaults, ProvisionError, audit, provision_defaults, role_of_disk};
use serde_json::json;
use std::time::Duration;
use troupe_base::ids::NodeId;
use troupe_config::Config;
use troupe_control::layout::StagedRole;
use troupe_control::{Command, Control};

/// The interval between checks of the staged roles, and the delay before a failed step is retried.
const CHECK_INTERVAL: Duration = Duration::from_millis(250);

/// Returns once the cluster has a layout and its default bucket and key.
pub(crate) async fn run(config: &Config, control: Control, node: NodeId, defaults: Defaults) {
    let role = role_of_disk(&config.metadata_dir, &config.bootstrap);
    let expect = config.bootstrap.expect.map(std::num::NonZero::get);
    let mut last_error = String::new();
    loop {
        let done = match (control.snapshot().layout.is_assigned(), expect) {
            (true, _) => provision_defaults(&control, &defaults).await.map(|()| true),
            (false, Some(expect)) => {
                offer_role_or_apply_layout(&control, node, expect, &role).await.map(|()| false)
            }
            // The operator creates the layout.
            (false, None) => Ok(false),
        };
        match done {
            Ok(true) => return,
            Ok(false) => {}
            Err(error) => {
                let error = error.to_string();
                if last_error != error {
                    log::warn!("the cluster bootstrap is not finished and will be retried: {error}");
                    last_error = error;
                }
            }
        }
        tokio::time::sleep(CHECK_INTERVAL).await;
    }
}

/// One step towards the first layout.
async fn offer_role_or_apply_layout(
    control: &Control,
    node: NodeId,
    expect: usize,
    role: &StagedRole,
) -> Result<(), ProvisionError> {
    let snapshot = control.snapshot();
    let offered: Vec<NodeId> = snapshot.staged_roles.keys().copied().collect();
    if !offered.contains(&node) {
        let roles = vec![(node, role.clone())];
        control.change(Command::StageLayout { roles, parameters: None }).await?;
        audit("UpdateClusterLayout", json!({ "node": node.to_string(), "expectedNodes": expect }));
    } else if offered.len() >= expect && offered.iter().min() == Some(&node) {
        control.change(Command::ApplyLayout { version: 1 }).await?;
        audit("ApplyClusterLayout", json!({ "version": 1, "nodes": offered.len() }));
    }
    Ok(())
}
