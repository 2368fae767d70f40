use crate::call::{AdminCall, json};
use crate::endpoint::Endpoint;
use crate::error::{AdminError, AdminResult};
use crate::model::{FinalizeUpgradeRequest, GetUpgradeStatusResponse};
use crate::{Admin, upgrade};
use std::time::Duration;
use tokio::time::timeout;
use troupe_base::format::FormatVersion;
use troupe_base::limits::CONTROL_CONFIRM_S;
use troupe_control::{Command, ControlError};

pub(super) fn endpoints() -> Vec<Endpoint> {
    vec![
        Endpoint::get::<GetUpgradeStatusResponse>(
            "GetUpgradeStatus",
            status,
            "The format version of the cluster, and those that its nodes support",
        )
        .extension(),
        Endpoint::post::<GetUpgradeStatusResponse>(
            "FinalizeUpgrade",
            finalize,
            "Raise the format version; no node can go back afterwards",
        )
        .takes::<FinalizeUpgradeRequest>()
        .extension(),
    ]
}

async fn status(admin: &Admin, _: &AdminCall) -> AdminResult {
    json(&upgrade::status(admin))
}

async fn finalize(admin: &Admin, call: &AdminCall) -> AdminResult {
    let version = FormatVersion(call.body::<FinalizeUpgradeRequest>()?.format_version);
    let active = admin.control.snapshot().format.active;
    // Otherwise a mistyped version would be blamed on the nodes.
    if version.0.saturating_sub(active.0) > 1 {
        return Err(ControlError::WrongFormatVersion { given: version, active }.into());
    }
    if version == active {
        return json(&upgrade::status(admin));
    }
    check_nodes(admin, version)?;
    let mut changes = admin.control.changes();
    call.change(admin, Command::FinalizeUpgrade { version }).await?;
    let activated = changes.wait_for(|()| admin.control.snapshot().format.active >= version);
    // If a node holds the upgrade up, the answer has the state `finalizing`.
    let _ = timeout(Duration::from_secs(CONTROL_CONFIRM_S), activated).await;
    json(&upgrade::status(admin))
}

/// Keeps an operator from giving up the way back for an upgrade that cannot end now. Safety does not rest on this check.
fn check_nodes(admin: &Admin, version: FormatVersion) -> Result<(), AdminError> {
    let with_role = upgrade::status(admin).nodes.into_iter().filter(|node| node.has_role);
    let obstacles: Vec<String> = with_role
        .filter_map(|node| Some(format!("node {} is {}", node.id, node.obstacle(version.0)?)))
        .collect();
    if obstacles.is_empty() { Ok(()) } else { Err(AdminError::UpgradeNotReady { version, obstacles }) }
}
