//! The two calls behind `troupe backup`. Their bodies are a protocol between programs of one
//! version.

use crate::Admin;
use crate::audit::APPLIED;
use crate::call::AdminCall;
use crate::endpoint::{BINARY_MEDIA_TYPE, Endpoint, SuccessResponse};
use crate::error::AdminResult;
use actix_web::HttpResponse;
use troupe_backup::limits::REQUEST_BYTES_MAX;
use troupe_backup::{BackupError, BackupRequest};

const RESTORE: &str = "RestoreBackup";

pub(super) fn endpoints() -> Vec<Endpoint> {
    let endpoint = |name, summary| Endpoint {
        body_bytes_max: REQUEST_BYTES_MAX,
        ..Endpoint::post::<()>(name, serve, summary)
            .extension()
            .responds(SuccessResponse::Binary)
    };
    vec![
        endpoint(
            "CreateBackup",
            "For `troupe backup create`: reads all items and all secret keys",
        ),
        endpoint(
            RESTORE,
            "For `troupe backup restore`: also writes items, and creates buckets, keys and permissions",
        ),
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
