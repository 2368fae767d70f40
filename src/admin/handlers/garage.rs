//! The call behind `troupe garage`. Its bodies are a protocol between programs of one version.

use crate::access::Login;
use crate::call::AdminCall;
use crate::endpoint::{BINARY_MEDIA_TYPE, Endpoint, SuccessResponse};
use crate::error::{AdminError, AdminResult};
use crate::{Admin, audit};
use actix_web::HttpResponse;
use troupe_garage::limits::BODY_BYTES_MAX;
use troupe_garage::{GarageError, SYNC_CALL};

pub(super) fn endpoints() -> Vec<Endpoint> {
    let summary = "For `troupe garage`: creates keys and buckets, and can grant any permission";
    let endpoint = Endpoint::post::<()>(SYNC_CALL, serve, summary).extension();
    vec![Endpoint {
        body_bytes_max: BODY_BYTES_MAX,
        ..endpoint.responds(SuccessResponse::Binary)
    }]
}

async fn serve(admin: &Admin, call: &AdminCall) -> AdminResult {
    let login = call.caller.login().ok_or(AdminError::TokenRefused)?;
    let token = match login {
        Login::Operator => None,
        Login::Token(id) => Some(id),
    };
    let initiator = audit::initiator(login, admin.access.name(), &call.head);
    match admin.garage.serve(&call.body, token, &initiator).await {
        Ok(answer) => {
            // Each change has a line of its own, and most requests of a follower make none.
            call.audit.discard();
            Ok(HttpResponse::Ok()
                .content_type(BINARY_MEDIA_TYPE)
                .body(answer))
        }
        Err(GarageError::Control(error)) => Err(error.into()),
        Err(error) => Err(AdminError::Body(error.to_string())),
    }
}
