//! Finds the bucket or key that a command names.

use super::client::Client;
use super::error::CliError;
use troupe_admin::api;
use troupe_admin::model::{GetBucketInfoResponse, GetKeyInfoResponse};

/// Finds a bucket by name, id or id prefix.
pub(super) async fn find_bucket(
    client: &Client,
    search: &str,
) -> Result<GetBucketInfoResponse, CliError> {
    Ok(client
        .get(api::GetBucketInfo, &[("search", search)])
        .await?)
}

/// Finds a key by id, name or id prefix.
pub(super) async fn find_key(
    client: &Client,
    search: &str,
) -> Result<GetKeyInfoResponse, CliError> {
    Ok(client.get(api::GetKeyInfo, &[("search", search)]).await?)
}

/// Finds a key by id, name or id prefix, and includes its secret in the response.
pub(super) async fn find_key_with_secret(
    client: &Client,
    search: &str,
) -> Result<GetKeyInfoResponse, CliError> {
    Ok(client
        .get(
            api::GetKeyInfo,
            &[("search", search), ("showSecretKey", "true")],
        )
        .await?)
}
