use super::bucket::{existing, info};
use crate::call::AdminCall;
use crate::endpoint::Endpoint;
use crate::error::{AdminError, AdminResult};
use crate::model::{BucketKeyPermChangeRequest, GetBucketInfoResponse};
use crate::{Admin, search};
use troupe_base::ids::{BucketId, PartitionKey};
use troupe_control::{Command, KeyId, Permissions};

pub(super) fn endpoints() -> Vec<Endpoint> {
    vec![
        Endpoint::post::<GetBucketInfoResponse>("AllowBucketKey", allow, "Allow a key to use a bucket")
            .takes::<BucketKeyPermChangeRequest>(),
        Endpoint::post::<GetBucketInfoResponse>(
            "DenyBucketKey",
            deny,
            "Revoke permissions of a key on a bucket",
        )
        .takes::<BucketKeyPermChangeRequest>(),
    ]
}

async fn allow(admin: &Admin, call: &AdminCall) -> AdminResult {
    let asked: BucketKeyPermChangeRequest = call.body()?;
    let (key, id, permissions) = read(admin, &asked)?;
    let within = |prefix| Command::AllowWithin { key, id, permissions, prefix };
    let command = match (&asked.prefix, asked.whole_bucket) {
        (None, false) => Command::Allow { key, id, permissions },
        (None, true) => within(None),
        // An empty prefix is more often an unset variable than a wish for the whole bucket.
        (Some(text), false) => {
            let expected =
                "the beginning of a partition key, and not empty: `wholeBucket` lifts a restriction";
            let prefix =
                PartitionKey::new(text).map_err(|_| AdminError::Field { field: "prefix", expected })?;
            within(Some(prefix))
        }
        (Some(_), true) => return Err(AdminError::OneOf("`prefix` and `wholeBucket`")),
    };
    call.change(admin, command).await?;
    info(admin, id).await
}

async fn deny(admin: &Admin, call: &AdminCall) -> AdminResult {
    let asked: BucketKeyPermChangeRequest = call.body()?;
    let (key, id, permissions) = read(admin, &asked)?;
    if asked.prefix.is_some() {
        let expected = "omitted: a permission is denied in the whole bucket, and AllowBucketKey narrows one";
        return Err(AdminError::Field { field: "prefix", expected });
    }
    call.change(admin, Command::Deny { key, id, permissions }).await?;
    info(admin, id).await
}

fn read(
    admin: &Admin,
    asked: &BucketKeyPermChangeRequest,
) -> Result<(KeyId, BucketId, Permissions), AdminError> {
    let id = existing(&admin.control.snapshot(), &asked.bucket_id)?.id;
    Ok((search::key_id(&asked.access_key_id)?, id, asked.permissions.into()))
}
