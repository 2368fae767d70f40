//! Sets up a new cluster without an operator. Creates the first layout if `bootstrap_expect` is
//! configured, and then the default bucket and key.
//!
//! Every node stages its own role, and staged roles propagate to the other nodes. Once a node has
//! seen the expected number of roles, it applies them as the first layout. The node must be
//! connected to all nodes with a staged role, because each of them has to accept that layout. The
//! nodes try one after another, in the order of their ids, and only one layout can become
//! version 1. A node that joins later, or with an empty disk, receives the layout from the other
//! nodes, and its staged role is discarded.

use super::provision::{Defaults, ProvisionError, audit, provision_defaults, role_of_disk};
use serde_json::json;
use std::time::{Duration, Instant};
use troupe_admin::api;
use troupe_base::clock::monotonic_now;
use troupe_base::ids::NodeId;
use troupe_config::Config;
use troupe_control::layout::StagedRole;
use troupe_control::{Command, Control};

/// The interval between checks of the staged roles, and the delay before a failed step is retried.
const CHECK_INTERVAL: Duration = Duration::from_millis(250);

/// The delay between the attempts of consecutive nodes to apply the first layout. A missing
/// connection is also logged after this long. The value does not need to match the network's
/// latency, because simultaneous attempts only delay each other.
const TURN: Duration = Duration::from_secs(2);

/// Runs the bootstrap, retrying after errors, until the cluster has a layout and its default bucket
/// and key. If `may_found_cluster` is false, the node does not stage a role or create the first
/// layout, and waits for a layout instead.
pub(super) async fn bootstrap(
    config: &Config,
    control: Control,
    node: NodeId,
    defaults: Defaults,
    may_found_cluster: bool,
) {
    let role = role_of_disk(&config.metadata_dir, &config.bootstrap);
    let expect = config.bootstrap.expect.map(std::num::NonZero::get);
    let expect = expect.filter(|_| may_found_cluster);
    let mut last_error = String::new();
    let mut complete_since = None;
    loop {
        let done = match (control.snapshot().layout.is_assigned(), expect) {
            (true, _) => provision_defaults(&control, &defaults).await.map(|()| true),
            (false, Some(expect)) => {
                offer_role_or_apply_layout(&control, node, expect, &role, &mut complete_since)
                    .await
                    .map(|()| false)
            }
            // The layout comes from the operator, or from the cluster that this node belongs to.
            (false, None) => Ok(false),
        };

        match done {
            Ok(true) => return,
            Ok(false) => {}
            Err(error) => {
                let error = error.to_string();
                if last_error != error {
                    log::warn!(
                        "the cluster bootstrap is not finished and will be retried: {error}"
                    );
                    last_error = error;
                }
            }
        }
        tokio::time::sleep(CHECK_INTERVAL).await;
    }
}

/// Takes the next step towards the first layout: stages the role of `node`, or applies the staged
/// roles once there are `expect` of them and it is this node's turn.
///
/// `complete_since` records when this node first saw the expected number of roles.
async fn offer_role_or_apply_layout(
    control: &Control,
    node: NodeId,
    expect: usize,
    role: &StagedRole,
    complete_since: &mut Option<Instant>,
) -> Result<(), ProvisionError> {
    let snapshot = control.snapshot();
    let offered: Vec<NodeId> = snapshot.staged_roles.keys().copied().collect();
    let Some(rank) = offered.iter().position(|other| *other == node) else {
        let roles = vec![(node, role.clone())];
        control
            .change(Command::StageLayout {
                roles,
                parameters: None,
            })
            .await?;
        audit(
            api::UpdateClusterLayout.name,
            json!({ "node": node.to_string(), "expectedNodes": expect }),
        );
        return Ok(());
    };

    if offered.len() < expect {
        return Ok(());
    }

    let waited = complete_since.get_or_insert_with(monotonic_now).elapsed();
    let unlinked = offered
        .iter()
        .filter(|other| **other != node && !control.is_linked(**other));
    let unlinked: Vec<String> = unlinked.map(|other| format!("node {other}")).collect();
    if !unlinked.is_empty() && waited >= TURN {
        return Err(ProvisionError::Unlinked(unlinked.join(", ")));
    }
    if unlinked.is_empty() && waited >= TURN * rank as u32 {
        control.change(Command::ApplyLayout { version: 1 }).await?;
        audit(
            api::ApplyClusterLayout.name,
            json!({ "version": 1, "nodes": offered.len() }),
        );
    }
    Ok(())
}
