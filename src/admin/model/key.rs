use schemars::JsonSchema;
use serde::{Deserialize, Deserializer, Serialize};
use std::num::NonZeroU64;
use troupe_control::{LimitChanges, Limits};

/// One access key in a list.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub struct ListKeysResponseItem {
    /// The id of the access key.
    pub id: String,
    /// The name of the access key.
    pub name: String,
    /// The creation time, in RFC 3339.
    #[serde(default)]
    pub created: Option<String>,
    /// The expiration time, in RFC 3339. Null if the key never expires.
    #[serde(default)]
    pub expiration: Option<String>,
    /// Whether the key has expired.
    pub expired: bool,
}

/// The details of an access key.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub struct GetKeyInfoResponse {
    /// The id of the access key.
    pub access_key_id: String,
    /// The creation time, in RFC 3339.
    #[serde(default)]
    pub created: Option<String>,
    /// The name of the access key.
    pub name: String,
    /// The expiration time, in RFC 3339. Null if the key never expires.
    #[serde(default)]
    pub expiration: Option<String>,
    /// Whether the key has expired.
    pub expired: bool,
    /// The secret key. Null unless the key was just created or `showSecretKey` was set.
    #[serde(default)]
    pub secret_access_key: Option<String>,
    /// Permissions that are not tied to a bucket.
    pub permissions: KeyPerm,
    /// The buckets on which the key has a permission or a local alias.
    pub buckets: Vec<KeyInfoBucketResponse>,
    /// Troupe extension: the limits of the key. Absent if it has none.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub limits: Option<ApiKeyLimits>,
    /// Troupe extension: the bytes that count towards `limits.storedBytes`. Only `GetKeyInfo`
    /// returns this field, and only for a key with that limit. Absent if the count does not finish
    /// in time.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub stored_bytes: Option<u64>,
    /// Troupe extension: the bytes used by the idempotency records (stored responses) of this key
    /// and its temporary credentials. Present under the same conditions as `storedBytes`. Each node
    /// counts only the records that it has written since it started.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub idempotency_bytes: Option<u64>,
    /// Troupe extension: the time, in RFC 3339, up to which all temporary credentials issued by
    /// this key are revoked. Absent unless a restore or a data loss has caused such a revocation.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub all_revoked_up_to: Option<String>,
}

/// The limits that an access key shares with its temporary credentials. Null means no limit.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub struct ApiKeyLimits {
    /// The maximum number of requests per second, on each node.
    pub requests_per_second: Option<NonZeroU64>,
    /// The maximum bytes per second in request and response bodies, on each node.
    pub bytes_per_second: Option<NonZeroU64>,
    /// The maximum bytes stored in the buckets and prefixes that the key may write to.
    pub stored_bytes: Option<NonZeroU64>,
}

/// Changes the limits of an access key. A limit that is omitted stays unchanged, and null removes
/// it.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
pub struct ApiKeyLimitChanges {
    /// The maximum number of requests per second, on each node.
    #[serde(
        default,
        deserialize_with = "present",
        skip_serializing_if = "Option::is_none"
    )]
    pub requests_per_second: Option<Option<NonZeroU64>>,
    /// The maximum bytes per second in request and response bodies, on each node.
    #[serde(
        default,
        deserialize_with = "present",
        skip_serializing_if = "Option::is_none"
    )]
    pub bytes_per_second: Option<Option<NonZeroU64>>,
    /// The maximum bytes stored in the buckets and prefixes that the key may write to.
    #[serde(
        default,
        deserialize_with = "present",
        skip_serializing_if = "Option::is_none"
    )]
    pub stored_bytes: Option<Option<NonZeroU64>>,
}

/// Revokes the temporary credentials that a key has issued so far for one prefix or subject.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub struct RevokeCredentialsRequest {
    /// The id of the access key.
    pub access_key_id: String,
    /// The bucket id: 64 hex digits.
    pub bucket_id: String,
    /// Revokes the credentials for this prefix or partition key, with or without a subject. A
    /// prefix that ends with a separator also covers the prefixes and partitions below it.
    pub prefix: Option<String>,
    /// Revokes the credentials whose policy has exactly this subject, regardless of their prefix.
    /// An alternative to `prefix`.
    pub subject: Option<String>,
    /// Revokes the credentials whose policy has `allPartitions`. Credentials with a prefix stay
    /// valid. An alternative to `prefix`.
    #[serde(default)]
    pub all_partitions: bool,
}

/// The permissions of a key that are not tied to a bucket.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub struct KeyPerm {
    /// Whether the key may create buckets through the S3 API, which Troupe does not implement.
    #[serde(default)]
    pub create_bucket: bool,
}

/// A bucket on which a key has a permission or a local alias.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub struct KeyInfoBucketResponse {
    /// The bucket id: 64 hex digits.
    pub id: String,
    /// Global aliases.
    pub global_aliases: Vec<String>,
    /// Aliases that are local to this key.
    pub local_aliases: Vec<String>,
    /// The key's permissions on the bucket.
    pub permissions: ApiBucketKeyPerm,
    /// Troupe extension: the prefix of the partition keys that the key may read. Absent unless
    /// reading is restricted.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub read_prefix: Option<String>,
    /// Troupe extension: the prefix of the partition keys that the key may write. Absent unless
    /// writing is restricted.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub write_prefix: Option<String>,
}

/// Changes an access key. Omitted fields stay unchanged. Also the body of `CreateKey`. Unknown
/// fields are rejected, because a misspelt `expiration` would otherwise result in a key that never
/// expires.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub struct UpdateKeyRequestBody {
    /// The name of the access key.
    #[serde(default)]
    pub name: Option<String>,
    /// The expiration time, in RFC 3339.
    #[serde(default)]
    pub expiration: Option<String>,
    /// Removes the expiration.
    #[serde(default)]
    pub never_expires: bool,
    /// The permissions to grant.
    #[serde(default)]
    pub allow: Option<KeyPerm>,
    /// The permissions to revoke.
    #[serde(default)]
    pub deny: Option<KeyPerm>,
    /// Troupe extension: the changes to the key's limits.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub limits: Option<ApiKeyLimitChanges>,
}

/// Imports an access key from another server.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub struct ImportKeyRequest {
    /// The id of the access key: 8 to 128 ASCII letters, digits, `-`, `_` and `.`.
    pub access_key_id: String,
    /// The secret key: 16 to 256 visible ASCII characters.
    pub secret_access_key: String,
    /// The name of the access key.
    #[serde(default)]
    pub name: Option<String>,
}

/// A key's permissions on a bucket. In a change request: the permissions to change.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub struct ApiBucketKeyPerm {
    /// The permission to read items, list partitions and poll.
    #[serde(default)]
    pub read: bool,
    /// The permission to insert and delete items.
    #[serde(default)]
    pub write: bool,
    /// The permission to change the bucket itself.
    #[serde(default)]
    pub owner: bool,
}

impl From<troupe_control::Permissions> for ApiBucketKeyPerm {
    fn from(permissions: troupe_control::Permissions) -> ApiBucketKeyPerm {
        let troupe_control::Permissions { read, write, owner } = permissions;
        ApiBucketKeyPerm { read, write, owner }
    }
}

impl From<ApiBucketKeyPerm> for troupe_control::Permissions {
    fn from(permissions: ApiBucketKeyPerm) -> troupe_control::Permissions {
        let ApiBucketKeyPerm { read, write, owner } = permissions;
        troupe_control::Permissions { read, write, owner }
    }
}

impl From<Limits> for ApiKeyLimits {
    fn from(limits: Limits) -> ApiKeyLimits {
        let Limits {
            requests_per_second,
            bytes_per_second,
            stored_bytes,
        } = limits;
        ApiKeyLimits {
            requests_per_second,
            bytes_per_second,
            stored_bytes,
        }
    }
}

impl From<ApiKeyLimitChanges> for LimitChanges {
    fn from(changes: ApiKeyLimitChanges) -> LimitChanges {
        let ApiKeyLimitChanges {
            requests_per_second,
            bytes_per_second,
            stored_bytes,
        } = changes;
        LimitChanges {
            requests_per_second,
            bytes_per_second,
            stored_bytes,
        }
    }
}

/// Deserialises a field that is present as `Some`, even if it is null. Together with
/// `serde(default)`, this distinguishes a null field from an omitted field.
fn present<'de, D: Deserializer<'de>, T: Deserialize<'de>>(
    field: D,
) -> Result<Option<T>, D::Error> {
    T::deserialize(field).map(Some)
}

/// The details of an admin token, without its secret.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub struct GetAdminTokenInfoResponse {
    /// The token's id, which is the part of the bearer token before the dot. Null for a token from
    /// the configuration file.
    #[serde(default)]
    pub id: Option<String>,
    /// The creation time, in RFC 3339.
    #[serde(default)]
    pub created: Option<String>,
    /// The id of the token that created this token, or `operator`. Null for a token from the
    /// configuration file.
    #[serde(default)]
    pub created_by: Option<String>,
    /// The ids of the tokens that this token created, directly or indirectly. Only
    /// `GetAdminTokenInfo` returns this field.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub descendants: Vec<String>,
    /// The name of the token.
    pub name: String,
    /// The expiration time, in RFC 3339. Null if the token never expires.
    #[serde(default)]
    pub expiration: Option<String>,
    /// Whether the token has expired.
    pub expired: bool,
    /// The names of the endpoints that the token may call, or `*` for all endpoints.
    pub scope: Vec<String>,
}

/// A new token. No other response contains its secret.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub struct CreateAdminTokenResponse {
    /// The complete bearer token, including its id.
    pub secret_token: String,
    /// The details of the token.
    #[serde(flatten)]
    pub info: GetAdminTokenInfoResponse,
}

/// Changes an admin token. Omitted fields stay unchanged. Also the body of `CreateAdminToken`.
/// Unknown fields are rejected, because a misspelt `scope` would otherwise allow every call.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub struct UpdateAdminTokenRequestBody {
    /// The name of the token.
    #[serde(default)]
    pub name: Option<String>,
    /// The expiration time, in RFC 3339.
    #[serde(default)]
    pub expiration: Option<String>,
    /// Removes the expiration.
    #[serde(default)]
    pub never_expires: bool,
    /// The names of the endpoints that the token may call, or `*` for all endpoints.
    #[serde(default)]
    pub scope: Option<Vec<String>>,
}
