//! The endpoint that `troupe garage` uses. Its binary bodies are an internal protocol, which
//! requires the command and the node to have the same version.

use crate::access::Login;
use crate::call::AdminCall;
use crate::endpoint::{BINARY_MEDIA_TYPE, Endpoint};
use crate::error::{AdminError, AdminResult};
use crate::{Admin, api, audit};
use actix_web::HttpResponse;
use troupe_garage::GarageError;
use troupe_garage::limits::BODY_BYTES_MAX;

pub(super) fn endpoints() -> Vec<Endpoint> {
    vec![Endpoint {
        body_bytes_max: BODY_BYTES_MAX,
        ..Endpoint::binary(api::SyncWithGarage, serve).extension()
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
            // Discard the request's audit line. Each change gets its own line, and most requests
            // that follow a Garage cluster change nothing.
            call.audit.discard();
            Ok(HttpResponse::Ok()
                .content_type(BINARY_MEDIA_TYPE)
                .body(answer))
        }
        Err(GarageError::Control(error)) => Err(error.into()),
        Err(error) => Err(AdminError::Body(error.to_string())),
    }
}
