use super::bucket;
use crate::call::AdminCall;
use crate::dates::{expiration, rfc3339};
use crate::endpoint::Endpoint;
use crate::error::{AdminError, AdminResult};
use crate::limits::KEY_COUNT_TIMEOUT;
use crate::model::{
    BucketKeyPermChangeRequest, GetBucketInfoResponse, GetKeyInfoResponse, ImportKeyRequest,
    KeyInfoBucketResponse, KeyPerm, ListKeysResponseItem, RevokeCredentialsRequest,
    UpdateKeyRequestBody,
};
use crate::{Admin, api, audit, search};
use futures_util::future::join;
use std::collections::BTreeSet;
use tokio::time::timeout;
use troupe_base::clock::WallMs;
use troupe_base::cluster_time::TimeUnknown;
use troupe_base::ids::{BucketId, PartitionKey};
use troupe_base::process::{PauseGuard, cluster_time};
use troupe_base::tenant::Tenant;
use troupe_control::{
    AccessKey, Alias, Bucket, Command, ControlSnapshot, FreeText, KeyId, Limits, Permissions,
    Revocation, SecretKey, User,
};
use troupe_quorum::message::transaction::IdempotencyPool;

const NAME_DEFAULT: &str = "Unnamed key";
const NAME_IMPORTED: &str = "Imported key";

pub(super) fn endpoints() -> Vec<Endpoint> {
    vec![
        Endpoint::new(api::ListKeys, list).paged(),
        Endpoint::new(api::ListKeysInfo, list_info).paged(),
        Endpoint::new(api::GetKeyInfo, get)
            .by_id_or_search()
            .reveals_with("showSecretKey", "`true` to include the secret key"),
        Endpoint::new(api::CreateKey, create).optional_body(),
        Endpoint::new(api::ImportKey, import),
        Endpoint::new(api::UpdateKey, update).by_id(),
        Endpoint::new(api::DeleteKey, delete).by_id(),
        Endpoint::new(api::RevokeCredentials, revoke).extension(),
        Endpoint::new(api::AllowBucketKey, allow),
        Endpoint::new(api::DenyBucketKey, deny),
    ]
}

async fn list(admin: &Admin, call: &AdminCall) -> AdminResult<Vec<ListKeysResponseItem>> {
    let item = |key: &AccessKey| ListKeysResponseItem {
        id: key.id.to_string(),
        name: key.name.to_string(),
        created: Some(rfc3339(key.created_ms)),
        expiration: key.expires_ms.map(rfc3339),
        expired: key.is_expired(call.now.0),
    };
    Ok(page(&admin.control.snapshot(), call)?
        .into_iter()
        .map(item)
        .collect())
}

async fn list_info(admin: &Admin, call: &AdminCall) -> AdminResult<Vec<GetKeyInfoResponse>> {
    let snapshot = admin.control.snapshot();
    let item = |key| info(&snapshot, key, call.now);
    Ok(page(&snapshot, call)?.into_iter().map(item).collect())
}

fn page<'s>(
    snapshot: &'s ControlSnapshot,
    call: &AdminCall,
) -> Result<Vec<&'s AccessKey>, AdminError> {
    call.page(snapshot.keys(), |key| key.id.to_string())
}

async fn get(admin: &Admin, call: &AdminCall) -> AdminResult<GetKeyInfoResponse> {
    let shows_secret = call.flag("showSecretKey")?;
    let snapshot = admin.control.snapshot();
    let key = match (call.parameter("id"), call.parameter("search")) {
        (Some(id), None) => existing(&snapshot, id)?,
        (None, Some(text)) => search::key(&snapshot, text)?,
        _ => return Err(AdminError::OneOf("`id` and `search`")),
    };
    call.audit.note("id", key.id.to_string());

    let count = async || {
        let pool = IdempotencyPool::Key(Tenant::of_key(key.id.fingerprint()));
        let briefly = async |count| timeout(KEY_COUNT_TIMEOUT, count).await.ok();
        join(
            briefly(admin.data.stored_bytes_of_key(key)),
            briefly(admin.data.idempotency_bytes(pool)),
        )
        .await
    };
    let (stored_bytes, idempotency_bytes) = if key.limits.stored_bytes.is_some() {
        count().await
    } else {
        (None, None)
    };

    let secret_access_key = shows_secret.then(|| key.secret.reveal().to_owned());
    Ok(GetKeyInfoResponse {
        secret_access_key,
        stored_bytes,
        idempotency_bytes,
        ..info(&snapshot, key, call.now)
    })
}

async fn create(
    admin: &Admin,
    call: &AdminCall<UpdateKeyRequestBody>,
) -> AdminResult<GetKeyInfoResponse> {
    let asked = call.body_or_default()?;
    let id = KeyId::from_random(rand::random());
    call.audit.note("id", id.to_string());
    let secret = SecretKey::from_random(rand::random());
    let secret_access_key = Some(secret.reveal().to_owned());
    let command = Command::CreateKey {
        id,
        secret,
        name: name_or(asked.name, NAME_DEFAULT)?,
        expires_ms: expiration(asked.expiration.as_deref(), asked.never_expires)?.flatten(),
        may_create_buckets: names_creation(asked.allow) && !names_creation(asked.deny),
        limits: Limits::default().with(asked.limits.unwrap_or_default().into()),
    };
    call.change(admin, command).await?;
    Ok(GetKeyInfoResponse {
        secret_access_key,
        ..info_by_id(admin, id, call.now)?
    })
}

async fn import(
    admin: &Admin,
    call: &AdminCall<ImportKeyRequest>,
) -> AdminResult<GetKeyInfoResponse> {
    let asked = call.body()?;
    let id: KeyId = asked.access_key_id.parse()?;
    // Detect a swapped id and secret. Ids are public and logged, so a secret must never be stored
    // as an id.
    let is_swapped = !id.looks_random()
        && asked
            .secret_access_key
            .parse()
            .is_ok_and(|secret: KeyId| secret.looks_random());
    if is_swapped {
        return Err(AdminError::Field {
            field: "secretAccessKey",
            expected: "the secret, not the id: the two are swapped",
        });
    }

    let command = Command::CreateKey {
        id,
        secret: asked.secret_access_key.parse()?,
        name: name_or(asked.name, NAME_IMPORTED)?,
        expires_ms: None,
        may_create_buckets: false,
        limits: Limits::default(),
    };
    call.change(admin, command).await?;
    info_by_id(admin, id, call.now)
}

async fn update(
    admin: &Admin,
    call: &AdminCall<UpdateKeyRequestBody>,
) -> AdminResult<GetKeyInfoResponse> {
    let id = existing(&admin.control.snapshot(), call.needed("id")?)?.id;
    let asked = call.body()?;
    let may_create_buckets = match (names_creation(asked.allow), names_creation(asked.deny)) {
        (true, true) => return Err(AdminError::OneOf("`allow` and `deny`")),
        (true, false) => Some(true),
        (false, true) => Some(false),
        (false, false) => None,
    };
    let name = asked
        .name
        .map(|name| name_or(Some(name), NAME_DEFAULT))
        .transpose()?;
    let expires_ms = expiration(asked.expiration.as_deref(), asked.never_expires)?;
    let limits = asked.limits.unwrap_or_default().into();

    call.change(
        admin,
        Command::UpdateKey {
            id,
            name,
            expires_ms,
            may_create_buckets,
            limits,
        },
    )
    .await?;
    info_by_id(admin, id, call.now)
}

async fn delete(admin: &Admin, call: &AdminCall) -> AdminResult<()> {
    let id = existing(&admin.control.snapshot(), call.needed("id")?)?.id;
    call.change(admin, Command::DeleteKey { id }).await?;
    Ok(())
}

async fn revoke(admin: &Admin, call: &AdminCall<RevokeCredentialsRequest>) -> AdminResult<()> {
    let asked = call.body()?;
    let invalid = |_| AdminError::Field {
        field: "prefix",
        expected: "the prefix of a policy, and not empty",
    };
    let user = match (&asked.prefix, &asked.subject, asked.all_partitions) {
        (Some(prefix), None, false) => User::Prefix(PartitionKey::new(prefix).map_err(invalid)?),
        (None, Some(subject), false) => User::Subject(subject.parse()?),
        (None, None, true) => User::AllPartitions,
        _ => return Err(AdminError::OneOf("`prefix`, `subject` and `allPartitions`")),
    };

    let snapshot = admin.control.snapshot();
    let key = existing(&snapshot, &asked.access_key_id)?.id;
    let pause_guard = PauseGuard::begin();
    let up_to = cluster_time().for_revocations()?;
    let revocation = Revocation::new(
        key,
        user,
        bucket::existing(&snapshot, &asked.bucket_id)?,
        snapshot.clock_corrections.date(up_to.0),
    );
    drop(snapshot);

    admin.data.revoke(revocation).await?;
    call.audit.note(audit::APPLIED, true);

    // Fail if the machine was paused during this call. The revocation could then be dated before
    // the pause, and would miss credentials that were issued during the pause.
    let answer = Ok(());
    pause_guard.check(&answer).map_err(|_| TimeUnknown)?;
    answer
}

fn names_creation(permissions: Option<KeyPerm>) -> bool {
    permissions.is_some_and(|p| p.create_bucket)
}

/// Parses a key's name, and uses `default` if the name is missing or empty. Garage's tools send an
/// empty name for an unnamed key.
fn name_or(name: Option<String>, default: &str) -> Result<FreeText, AdminError> {
    Ok(name
        .filter(|name| !name.is_empty())
        .unwrap_or_else(|| default.to_owned())
        .parse()?)
}

/// Returns the access key with exactly this id, or fails with `NoKeyFound`.
fn existing<'s>(snapshot: &'s ControlSnapshot, id: &str) -> Result<&'s AccessKey, AdminError> {
    snapshot
        .key(id)
        .ok_or_else(|| AdminError::NoKeyFound(id.to_owned()))
}

fn info_by_id(admin: &Admin, id: KeyId, now: WallMs) -> Result<GetKeyInfoResponse, AdminError> {
    let snapshot = admin.control.snapshot();
    Ok(info(&snapshot, existing(&snapshot, id.as_str())?, now))
}

/// Builds the `GetKeyInfo` response for `key`, without its secret and its storage usage.
fn info(snapshot: &ControlSnapshot, key: &AccessKey, now: WallMs) -> GetKeyInfoResponse {
    let named = key.local_aliases().map(|(_, bucket)| bucket);
    let ids: BTreeSet<_> = key.buckets().chain(named).collect();
    let bucket = |bucket: &Bucket| KeyInfoBucketResponse {
        id: bucket.id.to_string(),
        global_aliases: bucket.global_aliases.iter().map(Alias::to_string).collect(),
        local_aliases: bucket::local_aliases(bucket, key.id),
        permissions: key.permissions(bucket.id).into(),
        read_prefix: key
            .prefixes(bucket.id)
            .read
            .as_ref()
            .map(|prefix| prefix.as_str().to_owned()),
        write_prefix: key
            .prefixes(bucket.id)
            .write
            .as_ref()
            .map(|prefix| prefix.as_str().to_owned()),
    };

    GetKeyInfoResponse {
        access_key_id: key.id.to_string(),
        created: Some(rfc3339(key.created_ms)),
        name: key.name.to_string(),
        expiration: key.expires_ms.map(rfc3339),
        expired: key.is_expired(now.0),
        secret_access_key: None,
        permissions: KeyPerm {
            create_bucket: key.may_create_buckets,
        },
        buckets: ids
            .into_iter()
            .filter_map(|id| snapshot.bucket(id))
            .map(bucket)
            .collect(),
        limits: (key.limits != Limits::default()).then(|| key.limits.into()),
        stored_bytes: None,
        idempotency_bytes: None,
        all_revoked_up_to: snapshot.all_revoked_up_to_ms(key, now).map(rfc3339),
    }
}

async fn allow(
    admin: &Admin,
    call: &AdminCall<BucketKeyPermChangeRequest>,
) -> AdminResult<GetBucketInfoResponse> {
    let asked = call.body()?;
    let (key, id, permissions) = read(admin, &asked)?;
    let within = |prefix| Command::AllowWithin {
        key,
        id,
        permissions,
        prefix,
    };

    let command = match (&asked.prefix, asked.whole_bucket) {
        (None, false) => Command::Allow {
            key,
            id,
            permissions,
        },
        (None, true) => within(None),
        // Reject an empty prefix, which is more likely an unset variable than a request for the
        // whole bucket.
        (Some(text), false) => {
            let expected = "the beginning of a partition key, and not empty: `wholeBucket` lifts a restriction";
            let prefix = PartitionKey::new(text).map_err(|_| AdminError::Field {
                field: "prefix",
                expected,
            })?;
            within(Some(prefix))
        }
        (Some(_), true) => return Err(AdminError::OneOf("`prefix` and `wholeBucket`")),
    };

    call.change(admin, command).await?;
    bucket::info(admin, id).await
}

async fn deny(
    admin: &Admin,
    call: &AdminCall<BucketKeyPermChangeRequest>,
) -> AdminResult<GetBucketInfoResponse> {
    let asked = call.body()?;
    let (key, id, permissions) = read(admin, &asked)?;
    if asked.prefix.is_some() {
        let expected =
            "omitted: a permission is denied in the whole bucket, and AllowBucketKey narrows one";
        return Err(AdminError::Field {
            field: "prefix",
            expected,
        });
    }
    call.change(
        admin,
        Command::Deny {
            key,
            id,
            permissions,
        },
    )
    .await?;
    bucket::info(admin, id).await
}

fn read(
    admin: &Admin,
    asked: &BucketKeyPermChangeRequest,
) -> Result<(KeyId, BucketId, Permissions), AdminError> {
    let id = bucket::existing(&admin.control.snapshot(), &asked.bucket_id)?.id;
    Ok((
        search::key_id(&asked.access_key_id)?,
        id,
        asked.permissions.into(),
    ))
}
