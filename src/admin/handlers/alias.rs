use super::bucket::{existing, info};
use crate::call::AdminCall;
use crate::endpoint::Endpoint;
use crate::error::{AdminError, AdminResult};
use crate::model::{BucketAliasRequest, GetBucketInfoResponse};
use crate::{Admin, search};
use troupe_base::ids::BucketId;
use troupe_control::{Alias, Command, KeyId};

enum Name {
    Global(Alias),
    Local(KeyId, Alias),
}

pub(super) fn endpoints() -> Vec<Endpoint> {
    vec![
        Endpoint::post::<GetBucketInfoResponse>("AddBucketAlias", add, "Add an alias to a bucket")
            .takes::<BucketAliasRequest>(),
        Endpoint::post::<GetBucketInfoResponse>("RemoveBucketAlias", remove, "Remove an alias from a bucket")
            .takes::<BucketAliasRequest>(),
    ]
}

async fn add(admin: &Admin, call: &AdminCall) -> AdminResult {
    let (id, name) = read(admin, call)?;
    let command = match name {
        Name::Global(alias) => Command::AddGlobalAlias { id, alias },
        Name::Local(key, alias) => Command::AddLocalAlias { id, key, alias },
    };
    call.change(admin, command).await?;
    info(admin, id).await
}

async fn remove(admin: &Admin, call: &AdminCall) -> AdminResult {
    let (id, name) = read(admin, call)?;
    let command = match name {
        Name::Global(alias) => Command::RemoveGlobalAlias { id, alias },
        Name::Local(key, alias) => Command::RemoveLocalAlias { id, key, alias },
    };
    call.change(admin, command).await?;
    info(admin, id).await
}

fn read(admin: &Admin, call: &AdminCall) -> Result<(BucketId, Name), AdminError> {
    let asked: BucketAliasRequest = call.body()?;
    let id = existing(&admin.control.snapshot(), &asked.bucket_id)?.id;
    let name = match (asked.global_alias, asked.local_alias, asked.access_key_id) {
        (Some(alias), None, None) => Name::Global(alias.parse()?),
        (None, Some(alias), Some(key)) => Name::Local(search::key_id(&key)?, alias.parse()?),
        _ => return Err(AdminError::OneOf("`globalAlias`, and `localAlias` with `accessKeyId`")),
    };
    Ok((id, name))
}
