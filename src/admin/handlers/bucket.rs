use crate::bucket_deletion::finish_deletion;
use crate::call::AdminCall;
use crate::dates::rfc3339;
use crate::endpoint::Endpoint;
use crate::error::{AdminError, AdminResult};
use crate::limits::IDEMPOTENCY_COUNTS_MAX;
use crate::model::{
    BucketAliasRequest, BucketLocalAlias, CreateBucketRequest, DeletedBucketResp, GetBucketInfoKey,
    GetBucketInfoResponse, ListBucketsResponseItem, UpdateBucketRequestBody,
};
use crate::{Admin, BucketUsage, api, search};
use futures_util::future::join;
use futures_util::{StreamExt, stream};
use std::collections::{BTreeMap, BTreeSet};
use troupe_base::ids::BucketId;
use troupe_base::process::cluster_time;
use troupe_control::{
    Alias, Bucket, Command, ControlError, ControlSnapshot, KeyId, check_cors_origins,
    check_cors_rules,
};
use troupe_quorum::ReadError;
use troupe_quorum::message::transaction::IdempotencyPool;

pub(super) fn endpoints() -> Vec<Endpoint> {
    vec![
        Endpoint::new(api::ListBuckets, list)
            .accepts("totals", "`true` to include the usage of each bucket")
            .paged(),
        Endpoint::new(api::ListBucketsInfo, list_info).paged(),
        Endpoint::new(api::GetBucketInfo, get)
            .accepts("id", "The full id; an alternative to `search`")
            .accepts(
                "globalAlias",
                "An exact global alias; an alternative to `id` and `search`",
            )
            .accepts(
                "search",
                "A name or an id prefix; an alternative to `id` and `globalAlias`",
            ),
        Endpoint::new(api::CreateBucket, create).optional_body(),
        Endpoint::new(api::UpdateBucket, update).by_id(),
        Endpoint::new(api::DeleteBucket, delete).by_id(),
        Endpoint::new(api::ListDeletedBuckets, list_deleted).extension(),
        Endpoint::new(api::UndeleteBucket, undelete)
            .extension()
            .by_id()
            .accepts(
                "globalAlias",
                "A new name, if another bucket has taken an old one",
            ),
        Endpoint::new(api::AddBucketAlias, change_alias),
        Endpoint::new(api::RemoveBucketAlias, change_alias),
    ]
}

async fn list(admin: &Admin, call: &AdminCall) -> AdminResult<Vec<ListBucketsResponseItem>> {
    let mut totals = BTreeMap::new();
    if call.flag("totals")? {
        let buckets = page(&admin.control.snapshot(), call)?
            .iter()
            .map(|bucket| bucket.id)
            .collect();
        totals = admin.data.usage_by_bucket(buckets).await;
    }

    let item = |bucket: &Bucket| ListBucketsResponseItem {
        id: bucket.id.to_string(),
        created: rfc3339(bucket.created_ms),
        global_aliases: bucket.global_aliases.iter().map(Alias::to_string).collect(),
        local_aliases: bucket
            .local_aliases
            .iter()
            .map(|(key, alias)| BucketLocalAlias {
                access_key_id: key.to_string(),
                alias: alias.to_string(),
            })
            .collect(),
        totals: totals.get(&bucket.id).copied(),
    };
    Ok(page(&admin.control.snapshot(), call)?
        .into_iter()
        .map(item)
        .collect())
}

async fn list_info(admin: &Admin, call: &AdminCall) -> AdminResult<Vec<GetBucketInfoResponse>> {
    let ids = page(&admin.control.snapshot(), call)?
        .iter()
        .map(|bucket| bucket.id)
        .collect();
    let usage = admin.data.usage_by_bucket(ids).await;
    let count = |id| async move {
        (
            id,
            admin
                .data
                .idempotency_bytes(IdempotencyPool::Bucket(id))
                .await,
        )
    };
    let counts: Vec<_> = usage.keys().copied().map(count).collect();
    let idempotency_bytes: BTreeMap<_, _> = stream::iter(counts)
        .buffer_unordered(IDEMPOTENCY_COUNTS_MAX)
        .collect()
        .await;

    // A bucket has no usage if no replica of some shard responded, or if the bucket entered the
    // page after the usage was queried. Fail in that case, because omitting the bucket would return
    // an incomplete list.
    let snapshot = admin.control.snapshot();
    let item = |bucket: &Bucket| {
        Some(describe(
            &snapshot,
            bucket,
            *usage.get(&bucket.id)?,
            *idempotency_bytes.get(&bucket.id)?,
        ))
    };
    let items: Option<Vec<_>> = page(&snapshot, call)?.into_iter().map(item).collect();
    items.ok_or(ReadError::Unavailable.into())
}

fn page<'s>(
    snapshot: &'s ControlSnapshot,
    call: &AdminCall,
) -> Result<Vec<&'s Bucket>, AdminError> {
    call.page(snapshot.buckets(), |bucket| bucket.id.to_string())
}

async fn get(admin: &Admin, call: &AdminCall) -> AdminResult<GetBucketInfoResponse> {
    let snapshot = admin.control.snapshot();
    let asked = (
        call.parameter("id"),
        call.parameter("globalAlias"),
        call.parameter("search"),
    );
    let bucket = match asked {
        (Some(id), None, None) => existing(&snapshot, id)?,
        (None, Some(alias), None) => {
            let bucket = snapshot.resolve_global(alias);
            let is_alias =
                |bucket: &&Bucket| bucket.global_aliases.iter().any(|a| a.as_str() == alias);
            bucket
                .filter(is_alias)
                .ok_or_else(|| AdminError::NoBucketFound(alias.to_owned()))?
        }
        (None, None, Some(text)) => search::bucket(&snapshot, text)?,
        _ => return Err(AdminError::OneOf("`id`, `globalAlias` and `search`")),
    };

    let id = bucket.id;
    drop(snapshot);
    info(admin, id).await
}

async fn create(
    admin: &Admin,
    call: &AdminCall<CreateBucketRequest>,
) -> AdminResult<GetBucketInfoResponse> {
    let asked = call.body_or_default()?;
    let id = BucketId(rand::random());
    call.audit.note("id", id.to_string());
    let global_alias = asked.global_alias.map(|alias| alias.parse()).transpose()?;
    let local_alias = match asked.local_alias {
        Some(local) => Some((
            search::key_id(&local.access_key_id)?,
            local.alias.parse()?,
            local.allow.into(),
        )),
        None => None,
    };

    call.change(
        admin,
        Command::CreateBucket {
            id,
            global_alias,
            local_alias,
        },
    )
    .await?;

    // The new bucket is empty, so no replica is queried, and the call succeeds even if some are
    // down.
    info_with(admin, id, BucketUsage::default(), 0)
}

/// Handles `UpdateBucket`. Sets the CORS rules before the quotas, because only the rules can be
/// invalid, so an invalid request changes nothing.
async fn update(
    admin: &Admin,
    call: &AdminCall<UpdateBucketRequestBody>,
) -> AdminResult<GetBucketInfoResponse> {
    let id = by_id(admin, call)?;
    let asked = call.body()?;

    let refuse = |reason| {
        Err(AdminError::NotOffered {
            endpoint: "this change of a bucket",
            reason,
        })
    };
    if asked
        .website_access
        .is_some_and(|website| !website.is_empty())
    {
        return refuse("Troupe serves no websites");
    }
    if asked.lifecycle_rules.is_some_and(|rules| !rules.is_empty()) {
        return refuse("Troupe has no `lifecycleRules`: write values with a `ttl` instead");
    }

    if let Some(rules) = asked.cors_rules {
        let rules: Vec<_> = rules.into_iter().map(Into::into).collect();
        check_cors_rules(&rules)
            .and_then(|()| check_cors_origins(&rules))
            .map_err(ControlError::from)?;
        call.change(admin, Command::SetCorsRules { id, rules })
            .await?;
    }
    if let Some(quotas) = asked.quotas {
        call.change(
            admin,
            Command::SetQuotas {
                id,
                quotas: quotas.into(),
            },
        )
        .await?;
    }
    info(admin, id).await
}

/// Handles `DeleteBucket`: closes the bucket to writes, and then deletes it if it is empty or
/// reopens it otherwise. A write that commits after the bucket was closed is not acknowledged.
async fn delete(admin: &Admin, call: &AdminCall) -> AdminResult<()> {
    let id = by_id(admin, call)?;
    // The node must know the time, because the one-day period for undeleting the bucket starts now.
    cluster_time().latest?;
    // Close the bucket first, so that no write lands between the emptiness check and the deletion.
    // If this call stops here, another node finishes the deletion.
    call.change(admin, Command::CloseBucket { id }).await?;
    if !finish_deletion(&admin.control, admin.data.as_ref(), id).await? {
        return Err(AdminError::BucketNotEmpty(id));
    }
    Ok(())
}

async fn list_deleted(admin: &Admin, call: &AdminCall) -> AdminResult<Vec<DeletedBucketResp>> {
    let snapshot = admin.control.snapshot();
    let mut buckets: Vec<_> = snapshot.access.deleted_buckets.values().collect();
    buckets.sort_by_key(|bucket| bucket.deleted_ms);
    let buckets = buckets
        .iter()
        .filter(|bucket| bucket.can_return(call.now.0))
        .map(|bucket| DeletedBucketResp {
            id: bucket.id.to_string(),
            deleted: rfc3339(bucket.deleted_ms),
            global_aliases: bucket.names.global.iter().map(Alias::to_string).collect(),
        });
    Ok(buckets.collect())
}

async fn undelete(admin: &Admin, call: &AdminCall) -> AdminResult<GetBucketInfoResponse> {
    let id = call.needed("id")?;
    let id = id
        .parse()
        .map_err(|_| AdminError::NoBucketFound(id.to_owned()))?;
    let alias = call.parameter("globalAlias").map(str::parse).transpose()?;
    call.change(admin, Command::UndeleteBucket { id, alias })
        .await?;
    info(admin, id).await
}

async fn change_alias(
    admin: &Admin,
    call: &AdminCall<BucketAliasRequest>,
) -> AdminResult<GetBucketInfoResponse> {
    let asked = call.body()?;
    let id = existing(&admin.control.snapshot(), &asked.bucket_id)?.id;
    let (key, alias) = match (asked.global_alias, asked.local_alias, asked.access_key_id) {
        (Some(alias), None, None) => (None, alias.parse()?),
        (None, Some(alias), Some(key)) => (Some(search::key_id(&key)?), alias.parse()?),
        _ => {
            return Err(AdminError::OneOf(
                "`globalAlias`, and `localAlias` with `accessKeyId`",
            ));
        }
    };
    let command = match (call.endpoint == api::AddBucketAlias.name, key) {
        (true, None) => Command::AddGlobalAlias { id, alias },
        (true, Some(key)) => Command::AddLocalAlias { id, key, alias },
        (false, None) => Command::RemoveGlobalAlias { id, alias },
        (false, Some(key)) => Command::RemoveLocalAlias { id, key, alias },
    };
    call.change(admin, command).await?;
    info(admin, id).await
}

/// Returns the id in the query parameter `id`, or fails if no such bucket exists.
pub(super) fn by_id<R>(admin: &Admin, call: &AdminCall<R>) -> Result<BucketId, AdminError> {
    Ok(existing(&admin.control.snapshot(), call.needed("id")?)?.id)
}

/// Returns the bucket with exactly this id, or fails with `NoBucketFound`.
pub(super) fn existing<'s>(
    snapshot: &'s ControlSnapshot,
    id: &str,
) -> Result<&'s Bucket, AdminError> {
    let bucket = id.parse().ok().and_then(|id| snapshot.bucket(id));
    bucket.ok_or_else(|| AdminError::NoBucketFound(id.to_owned()))
}

/// Queries a bucket's usage and returns the `GetBucketInfo` response. Calls that change a bucket
/// return the same response.
pub(super) async fn info(admin: &Admin, id: BucketId) -> AdminResult<GetBucketInfoResponse> {
    let (usage, idempotency_bytes) = join(
        admin.data.usage(id),
        admin.data.idempotency_bytes(IdempotencyPool::Bucket(id)),
    )
    .await;
    info_with(admin, id, usage?, idempotency_bytes)
}

fn info_with(
    admin: &Admin,
    id: BucketId,
    usage: BucketUsage,
    idempotency_bytes: u64,
) -> AdminResult<GetBucketInfoResponse> {
    let snapshot = admin.control.snapshot();
    let bucket = snapshot
        .bucket(id)
        .ok_or_else(|| AdminError::NoBucketFound(id.to_string()))?;
    Ok(describe(&snapshot, bucket, usage, idempotency_bytes))
}

fn describe(
    snapshot: &ControlSnapshot,
    bucket: &Bucket,
    usage: BucketUsage,
    idempotency_bytes: u64,
) -> GetBucketInfoResponse {
    GetBucketInfoResponse {
        id: bucket.id.to_string(),
        created: rfc3339(bucket.created_ms),
        global_aliases: bucket.global_aliases.iter().map(Alias::to_string).collect(),
        website_access: false,
        website_config: None,
        keys: keys_of(snapshot, bucket),
        objects: usage.entries,
        bytes: usage.bytes,
        unfinished_uploads: 0,
        unfinished_multipart_uploads: 0,
        unfinished_multipart_upload_parts: 0,
        unfinished_multipart_upload_bytes: 0,
        quotas: bucket.quotas.into(),
        partitions: usage.partitions,
        stored_items: usage.stored_items,
        stored_bytes: usage.stored_bytes,
        tombstone_bytes: usage.tombstone_bytes,
        idempotency_bytes,
        cors_rules: bucket.cors_rules.iter().cloned().map(Into::into).collect(),
    }
}

fn keys_of(snapshot: &ControlSnapshot, bucket: &Bucket) -> Vec<GetBucketInfoKey> {
    let ids: BTreeSet<_> = bucket
        .keys
        .iter()
        .chain(bucket.local_aliases.iter().map(|(key, _)| key))
        .copied()
        .collect();
    let keys = ids.into_iter().filter_map(|id| snapshot.key_by_id(id));

    keys.map(|key| GetBucketInfoKey {
        access_key_id: key.id.to_string(),
        name: key.name.to_string(),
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
        bucket_local_aliases: local_aliases(bucket, key.id),
    })
    .collect()
}

/// Returns the local aliases that `key` has for `bucket`.
pub(super) fn local_aliases(bucket: &Bucket, key: KeyId) -> Vec<String> {
    // The list is sorted. Scanning it for each of the bucket's keys would take quadratic time.
    let all = &bucket.local_aliases;
    let start = all.partition_point(|(owner, _)| *owner < key);
    let own = all[start..].iter().take_while(|(owner, _)| *owner == key);
    own.map(|(_, alias)| alias.to_string()).collect()
}
