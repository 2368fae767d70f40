//! `CreateConsoleLink`.

use crate::Admin;
use crate::call::{AdminCall, json};
use crate::endpoint::Endpoint;
use crate::error::{AdminError, AdminResult};
use crate::limits::LINK_LIFETIME;
use crate::model::CreateConsoleLinkResponse;
use troupe_base::clock::monotonic_now;

pub(super) fn endpoints() -> Vec<Endpoint> {
    vec![
        Endpoint::post::<CreateConsoleLinkResponse>(
            "CreateConsoleLink",
            create_link,
            "A link that signs one browser in to this node's console, with the caller's rights",
        )
        .extension(),
    ]
}

async fn create_link(admin: &Admin, call: &AdminCall) -> AdminResult {
    let console = admin.console.as_ref().ok_or(AdminError::NoConsole)?;
    let login = call.caller.login().ok_or(AdminError::TokenRefused)?;
    let code = console.links.issue(login, (), monotonic_now());
    json(&CreateConsoleLinkResponse {
        origin: console.origin.clone(),
        path: format!("/console/login?code={code}"),
        expires_in_secs: LINK_LIFETIME.as_secs(),
    })
}
