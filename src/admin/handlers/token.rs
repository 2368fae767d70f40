use crate::access::{Caller, ListenerAuth};
use crate::call::AdminCall;
use crate::dates::{expiration, rfc3339};
use crate::endpoint::Endpoint;
use crate::error::{AdminError, AdminResult};
use crate::limits::LINK_LIFETIME;
use crate::model::{
    CreateAdminTokenResponse, CreateConsoleLinkResponse, GetAdminTokenInfoResponse,
    UpdateAdminTokenRequestBody,
};
use crate::tickets::random_secret;
use crate::{Admin, api, search};
use sha2::{Digest, Sha256};
use troupe_base::clock::WallMs;
use troupe_base::process::lease_now;
use troupe_control::{AdminToken, AdminTokenId, Command, FreeText};

const NAME_DEFAULT: &str = "Unnamed token";

pub(super) fn endpoints() -> Vec<Endpoint> {
    vec![
        Endpoint::new(api::ListAdminTokens, list),
        Endpoint::new(api::GetAdminTokenInfo, get).by_id_or_search(),
        Endpoint::new(api::GetCurrentAdminTokenInfo, current),
        Endpoint::new(api::CreateAdminToken, create).optional_body(),
        Endpoint::new(api::UpdateAdminToken, update).by_id(),
        Endpoint::new(api::DeleteAdminToken, delete)
            .by_id()
            .accepts(
                "withDescendants",
                "`true` to also delete the tokens that this token created, directly or indirectly",
            ),
        Endpoint::new(api::CreateConsoleLink, create_link).extension(),
    ]
}

async fn list(admin: &Admin, call: &AdminCall) -> AdminResult<Vec<GetAdminTokenInfoResponse>> {
    let snapshot = admin.control.snapshot();
    let stored = snapshot.admin_tokens().map(|token| info(token, call.now));
    Ok(configured(admin).into_iter().chain(stored).collect())
}

async fn get(admin: &Admin, call: &AdminCall) -> AdminResult<GetAdminTokenInfoResponse> {
    let snapshot = admin.control.snapshot();
    let token = match (call.parameter("id"), call.parameter("search")) {
        (Some(id), None) => {
            let token = id.parse().ok().and_then(|id| snapshot.admin_token(id));
            token.ok_or_else(|| AdminError::NoTokenFound(id.to_owned()))?
        }
        (None, Some(text)) => search::admin_token(&snapshot, text)?,
        _ => return Err(AdminError::OneOf("`id` and `search`")),
    };
    Ok(GetAdminTokenInfoResponse {
        descendants: descendants(admin, token.id),
        ..info(token, call.now)
    })
}

async fn current(admin: &Admin, call: &AdminCall) -> AdminResult<GetAdminTokenInfoResponse> {
    Ok(match (&call.caller, admin.access) {
        (Caller::Token { id, .. }, _) => info_by_id(admin, *id, call.now)?,
        (Caller::Operator, ListenerAuth::Port) => configured_info("admin_token", "*"),
        (Caller::Operator, ListenerAuth::Socket) => configured_info("admin.sock", "*"),
        (Caller::Reader, _) => configured_info("metrics_token", "Metrics"),
    })
}

async fn create(
    admin: &Admin,
    call: &AdminCall<UpdateAdminTokenRequestBody>,
) -> AdminResult<CreateAdminTokenResponse> {
    let asked = call.body_or_default()?;
    let id = AdminTokenId(rand::random());
    call.audit.note("id", id.to_string());
    let secret_token = format!("{id}.{}", random_secret());
    let expires_ms = expiration(asked.expiration.as_deref(), asked.never_expires)?.flatten();
    let scope = checked_scope(asked.scope)?.unwrap_or_else(|| vec!["*".to_owned()]);
    let command = Command::CreateAdminToken {
        id,
        secret_sha256: Sha256::digest(&secret_token).into(),
        name: asked.name.as_deref().unwrap_or(NAME_DEFAULT).parse()?,
        expires_ms,
        scope,
    };
    call.change(admin, command).await?;
    Ok(CreateAdminTokenResponse {
        secret_token,
        info: info_by_id(admin, id, call.now)?,
    })
}

async fn update(
    admin: &Admin,
    call: &AdminCall<UpdateAdminTokenRequestBody>,
) -> AdminResult<GetAdminTokenInfoResponse> {
    let id = token_id(call)?;
    let asked = call.body()?;
    let name = asked.name.map(|name| name.parse()).transpose()?;
    let expires_ms = expiration(asked.expiration.as_deref(), asked.never_expires)?;
    let scope = checked_scope(asked.scope)?;
    call.change(
        admin,
        Command::UpdateAdminToken {
            id,
            name,
            expires_ms,
            scope,
        },
    )
    .await?;
    info_by_id(admin, id, call.now)
}

async fn delete(admin: &Admin, call: &AdminCall) -> AdminResult<()> {
    let id = token_id(call)?;
    let with_descendants = call.flag("withDescendants")?;
    call.audit.note("descendants", descendants(admin, id));
    call.change(
        admin,
        Command::DeleteAdminToken {
            id,
            with_descendants,
        },
    )
    .await?;
    Ok(())
}

/// Checks that each name in `scope` is valid printable text, and returns the scope. Unknown names
/// are allowed, because they may be endpoints of a newer version.
fn checked_scope(scope: Option<Vec<String>>) -> Result<Option<Vec<String>>, AdminError> {
    scope
        .iter()
        .flatten()
        .filter(|name| !name.is_empty())
        .try_for_each(|name| name.parse::<FreeText>().map(drop))?;
    Ok(scope)
}

fn descendants(admin: &Admin, of: AdminTokenId) -> Vec<String> {
    let snapshot = admin.control.snapshot();
    snapshot
        .admin_tokens()
        .filter(|token| token.creators.contains(&of))
        .map(|token| token.id.to_string())
        .collect()
}

/// Parses the query parameter `id` as an admin token id. A malformed id is reported as "not found".
fn token_id<R>(call: &AdminCall<R>) -> Result<AdminTokenId, AdminError> {
    let id = call.needed("id")?;
    id.parse()
        .map_err(|_| AdminError::NoTokenFound(id.to_owned()))
}

/// Describes the tokens that are set in the configuration file. They have no id, and cannot be
/// changed through the API.
fn configured(admin: &Admin) -> Vec<GetAdminTokenInfoResponse> {
    let tokens = &admin.tokens;
    let of_admin = tokens
        .admin
        .iter()
        .map(|_| configured_info("admin_token", "*"));
    of_admin
        .chain(
            tokens
                .metrics
                .iter()
                .map(|_| configured_info("metrics_token", "Metrics")),
        )
        .collect()
}

fn configured_info(name: &str, scope: &str) -> GetAdminTokenInfoResponse {
    GetAdminTokenInfoResponse {
        id: None,
        created: None,
        created_by: None,
        descendants: Vec::new(),
        name: format!("{name} (from the configuration)"),
        expiration: None,
        expired: false,
        scope: vec![scope.to_owned()],
    }
}

fn info_by_id(
    admin: &Admin,
    id: AdminTokenId,
    now: WallMs,
) -> Result<GetAdminTokenInfoResponse, AdminError> {
    let snapshot = admin.control.snapshot();
    let token = snapshot
        .admin_token(id)
        .ok_or_else(|| AdminError::NoTokenFound(id.to_string()))?;
    Ok(info(token, now))
}

fn info(token: &AdminToken, now: WallMs) -> GetAdminTokenInfoResponse {
    GetAdminTokenInfoResponse {
        id: Some(token.id.to_string()),
        created: Some(rfc3339(token.created_ms)),
        created_by: Some(
            token
                .creators
                .first()
                .map_or_else(|| "operator".to_owned(), ToString::to_string),
        ),
        descendants: Vec::new(),
        name: token.name.to_string(),
        expiration: token.expires_ms.map(rfc3339),
        expired: token.is_expired(now.0),
        scope: token.scope.clone(),
    }
}

async fn create_link(admin: &Admin, call: &AdminCall) -> AdminResult<CreateConsoleLinkResponse> {
    let console = admin.console.as_ref().ok_or(AdminError::NoConsole)?;
    let login = call.caller.login().ok_or(AdminError::TokenRefused)?;
    let code = console.links.issue(login, (), lease_now());
    Ok(CreateConsoleLinkResponse {
        origin: console.origin.clone(),
        path: format!("/console/login?code={code}"),
        expires_in_secs: LINK_LIFETIME.as_secs(),
    })
}
