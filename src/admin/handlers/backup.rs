//! The endpoints that `troupe backup` uses. Their binary bodies are an internal protocol, which
//! requires the command and the node to have the same version.

use crate::audit::APPLIED;
use crate::call::AdminCall;
use crate::endpoint::{BINARY_MEDIA_TYPE, Endpoint};
use crate::error::AdminResult;
use crate::limits::BACKUP_RECORD_TIMEOUT;
use crate::{Admin, api};
use actix_web::HttpResponse;
use tokio::time::timeout;
use troupe_backup::limits::REQUEST_BYTES_MAX;
use troupe_backup::{BackupError, BackupRequest};
use troupe_base::ids::NodeId;
use troupe_control::Command;

const RESTORE: &str = api::RestoreBackup.name;

pub(super) fn endpoints() -> Vec<Endpoint> {
    let endpoint = |call| Endpoint {
        body_bytes_max: REQUEST_BYTES_MAX,
        ..Endpoint::binary(call, serve).extension()
    };

    vec![
        endpoint(api::CreateBackup),
        endpoint(api::RestoreBackup),
        Endpoint::new(api::RetireBackup, retire).extension(),
    ]
}

async fn serve(admin: &Admin, call: &AdminCall) -> AdminResult {
    let request = BackupRequest::decode(&call.body)?;
    match request.summary() {
        Some(summary) => call.audit.note("step", summary),
        None => call.audit.discard(),
    }
    if request.is_write() && call.endpoint != RESTORE {
        return Err(
            BackupError::Refused(format!("only {RESTORE} takes a request that writes")).into(),
        );
    }
    let answer = admin.data.serve_backup(&request).await?;
    if request.has_changed_settings(&answer) {
        call.audit.note(APPLIED, true);
    }
    Ok(HttpResponse::Ok()
        .content_type(BINARY_MEDIA_TYPE)
        .body(answer))
}

async fn retire(admin: &Admin, call: &AdminCall) -> AdminResult<()> {
    let mut changes = admin.control.changes();
    let unconfigured = changes.wait_for(|()| running_backup_node(admin).is_none());
    let _ = timeout(BACKUP_RECORD_TIMEOUT, unconfigured).await;

    // Fail if a running node still has a repository, because that node would continue the backup
    // and register itself again.
    if let Some(node) = running_backup_node(admin) {
        let reason = format!(
            "node {node} still has a backup repository: first remove `[backup]` and the variables \
             TROUPE_BACKUP__… from every node, and restart them"
        );
        return Err(BackupError::Refused(reason).into());
    }

    call.change(admin, Command::RetireBackup).await?;
    Ok(())
}

fn running_backup_node(admin: &Admin) -> Option<NodeId> {
    let control = admin.control.snapshot();
    let recorded = control.backup_nodes.iter().flatten().copied();
    recorded
        .filter(|node| !control.lacks_role(*node))
        .find(|node| *node == admin.identity.node || admin.control.is_linked(*node))
}
