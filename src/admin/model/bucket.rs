use super::key::ApiBucketKeyPerm;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use serde_json::Value;
use troupe_control::{CorsRule, Quotas};
use troupe_store::totals::BucketTotal;

/// One bucket in a list.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub struct ListBucketsResponseItem {
    /// The bucket id: 64 hex digits.
    pub id: String,
    /// The creation time, in RFC 3339.
    pub created: String,
    /// Global aliases.
    pub global_aliases: Vec<String>,
    /// Aliases that are local to one access key.
    pub local_aliases: Vec<BucketLocalAlias>,
    /// Troupe extension: the bucket's usage. Present only with `totals=true`, and only if a replica
    /// of every shard responds.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub totals: Option<BucketUsage>,
}

/// A deleted bucket that `UndeleteBucket` can restore.
#[derive(Clone, Debug, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub struct DeletedBucketResp {
    /// The bucket id: 64 hex digits.
    pub id: String,
    /// The deletion time, in RFC 3339.
    pub deleted: String,
    /// The global aliases that the bucket had.
    pub global_aliases: Vec<String>,
}

/// The amount of data in a bucket.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default, Serialize, Deserialize, JsonSchema)]
pub struct BucketUsage {
    /// The number of partitions with at least one item that is not deleted.
    pub partitions: u64,
    /// The number of items with at least one value that is not a tombstone.
    pub entries: u64,
    /// The number of items that have concurrent values.
    pub conflicts: u64,
    /// The number of values. Each concurrent value counts separately.
    pub values: u64,
    /// The total length of all values, in bytes.
    pub bytes: u64,
    /// The number of items, including deleted items whose tombstones have not been collected yet.
    #[serde(default, rename = "storedItems")]
    pub stored_items: u64,
    /// The bytes that count towards the `maxSize` quota: the keys, values and overhead of all items
    /// that are not deleted.
    #[serde(default, rename = "storedBytes")]
    pub stored_bytes: u64,
    /// The bytes used by the keys and overhead of deleted items.
    #[serde(default, rename = "tombstoneBytes")]
    pub tombstone_bytes: u64,
}

impl From<BucketTotal> for BucketUsage {
    fn from(
        BucketTotal {
            partitions,
            counters,
            stored_items,
            stored_bytes,
            tombstone_bytes,
        }: BucketTotal,
    ) -> BucketUsage {
        BucketUsage {
            partitions,
            entries: counters.entries,
            conflicts: counters.conflicts,
            values: counters.values,
            bytes: counters.bytes,
            stored_items,
            stored_bytes,
            tombstone_bytes,
        }
    }
}

/// A bucket alias that is local to one access key.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub struct BucketLocalAlias {
    /// The id of the access key.
    pub access_key_id: String,
    /// The alias.
    pub alias: String,
}

/// The details of a bucket. Counts refer to K2V: an object is an item with at least one value that
/// is not a tombstone.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub struct GetBucketInfoResponse {
    /// The bucket id: 64 hex digits.
    pub id: String,
    /// The creation time, in RFC 3339.
    pub created: String,
    /// Global aliases.
    pub global_aliases: Vec<String>,
    /// Always false: Troupe serves no websites.
    pub website_access: bool,
    /// Always null, because Troupe serves no websites.
    #[serde(default)]
    pub website_config: Option<GetBucketInfoWebsiteResponse>,
    /// Access keys that have a permission on the bucket or a local alias for it.
    pub keys: Vec<GetBucketInfoKey>,
    /// The number of items with at least one value that is not a tombstone.
    pub objects: u64,
    /// The total length of all values, in bytes.
    pub bytes: u64,
    /// Always 0. Present for compatibility with Garage.
    pub unfinished_uploads: u64,
    /// Always 0. Present for compatibility with Garage.
    pub unfinished_multipart_uploads: u64,
    /// Always 0. Present for compatibility with Garage.
    pub unfinished_multipart_upload_parts: u64,
    /// Always 0. Present for compatibility with Garage.
    pub unfinished_multipart_upload_bytes: u64,
    /// The bucket's quotas.
    pub quotas: ApiBucketQuotas,
    /// Troupe extension: the number of partitions with at least one item that is not deleted.
    #[serde(default)]
    pub partitions: u64,
    /// The number of items, including deleted items whose tombstones have not been collected yet.
    #[serde(default)]
    pub stored_items: u64,
    /// The bytes that count towards the `maxSize` quota.
    #[serde(default)]
    pub stored_bytes: u64,
    /// The bytes used by the keys and overhead of deleted items.
    #[serde(default)]
    pub tombstone_bytes: u64,
    /// The bytes used by the bucket's idempotency records, which are the stored responses to
    /// requests with an idempotency key. Each node counts only the records that it has written
    /// since it started.
    #[serde(default)]
    pub idempotency_bytes: u64,
    /// The CORS rules.
    #[serde(default)]
    pub cors_rules: Vec<ApiCorsRule>,
}

/// The website configuration of a bucket. Troupe serves no websites.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub struct GetBucketInfoWebsiteResponse {
    /// The document served for a directory.
    pub index_document: String,
    /// The document served for an error.
    #[serde(default)]
    pub error_document: Option<String>,
}

/// An access key with a permission on a bucket or a local alias for it.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub struct GetBucketInfoKey {
    /// The id of the access key.
    pub access_key_id: String,
    /// The name of the access key.
    pub name: String,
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
    /// The key's local aliases for the bucket.
    pub bucket_local_aliases: Vec<String>,
}

/// Limits on a bucket's content.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub struct ApiBucketQuotas {
    /// The maximum total bytes of keys, values and overhead. Null for no limit.
    #[serde(default)]
    pub max_size: Option<u64>,
    /// The maximum number of items that have a value. Null for no limit.
    #[serde(default)]
    pub max_objects: Option<u64>,
}

impl From<Quotas> for ApiBucketQuotas {
    fn from(quotas: Quotas) -> ApiBucketQuotas {
        ApiBucketQuotas {
            max_size: quotas.bytes_max,
            max_objects: quotas.items_max,
        }
    }
}

impl From<ApiBucketQuotas> for Quotas {
    fn from(quotas: ApiBucketQuotas) -> Quotas {
        Quotas {
            bytes_max: quotas.max_size,
            items_max: quotas.max_objects,
        }
    }
}

/// Creates a bucket.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub struct CreateBucketRequest {
    /// A global alias.
    #[serde(default)]
    pub global_alias: Option<String>,
    /// An alias that is local to one access key.
    #[serde(default)]
    pub local_alias: Option<CreateBucketLocalAlias>,
}

/// A local alias for a new bucket.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub struct CreateBucketLocalAlias {
    /// The id of the access key.
    pub access_key_id: String,
    /// The alias.
    pub alias: String,
    /// The key's permissions on the bucket.
    #[serde(default)]
    pub allow: ApiBucketKeyPerm,
}

/// Changes a bucket. Omitted fields stay unchanged.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub struct UpdateBucketRequestBody {
    /// Website settings. Troupe serves no websites, so it accepts only settings that are disabled
    /// and empty.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub website_access: Option<UpdateBucketWebsiteAccess>,
    /// Replaces both quotas: an omitted quota is removed.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub quotas: Option<ApiBucketQuotas>,
    /// Replaces all CORS rules. An empty list removes them.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub cors_rules: Option<Vec<ApiCorsRule>>,
    /// S3 lifecycle rules. Troupe does not support them, so it accepts only an empty list.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub lifecycle_rules: Option<Vec<Value>>,
}

/// The website settings of a bucket.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub struct UpdateBucketWebsiteAccess {
    /// Whether the bucket is served as a website.
    pub enabled: bool,
    /// The document served for a directory.
    #[serde(default)]
    pub index_document: Option<String>,
    /// The document served for an error.
    #[serde(default)]
    pub error_document: Option<String>,
    /// Rules that redirect requests.
    #[serde(default)]
    pub routing_rules: Option<Vec<Value>>,
}

impl UpdateBucketWebsiteAccess {
    /// Returns whether website access is disabled and no other website setting is given.
    pub(crate) fn is_empty(&self) -> bool {
        !self.enabled
            && self
                .index_document
                .iter()
                .chain(&self.error_document)
                .all(String::is_empty)
            && self.routing_rules.as_ref().is_none_or(Vec::is_empty)
    }
}

/// Adds or removes an alias: `globalAlias`, or `localAlias` with `accessKeyId`.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub struct BucketAliasRequest {
    /// The bucket id.
    pub bucket_id: String,
    /// A global alias.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub global_alias: Option<String>,
    /// An alias that is local to one access key.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub local_alias: Option<String>,
    /// The id of the access key that `localAlias` belongs to.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub access_key_id: Option<String>,
}

/// Changes a key's permissions on a bucket. Permissions that are false or omitted stay unchanged.
/// Unknown fields are rejected, because a misspelt `prefix` would otherwise grant access to the
/// whole bucket.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub struct BucketKeyPermChangeRequest {
    /// The bucket id.
    pub bucket_id: String,
    /// The id of the access key.
    pub access_key_id: String,
    /// The permissions to change.
    pub permissions: ApiBucketKeyPerm,
    /// Troupe extension for `AllowBucketKey`: restricts the given permissions to this prefix of 1
    /// to 1,024 bytes, and replaces their previous prefix. A prefix that ends with a separator,
    /// such as `/`, covers the partition keys that begin with it. Any other prefix covers only the
    /// partition with exactly that key. If neither `prefix` nor `wholeBucket` is set, an existing
    /// restriction stays in place.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub prefix: Option<String>,
    /// Troupe extension for `AllowBucketKey`: removes the prefix restriction from the given
    /// permissions.
    #[serde(default)]
    pub whole_bucket: bool,
}

/// A CORS rule. The plural field names that S3 tools use, such as `AllowedOrigins` or
/// `allowedOrigins`, are accepted too.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct ApiCorsRule {
    /// An optional name for the rule.
    #[serde(
        default,
        rename = "ID",
        alias = "id",
        skip_serializing_if = "Option::is_none"
    )]
    pub id: Option<String>,
    /// The allowed origins. Each may contain one `*` wildcard.
    #[serde(
        rename = "AllowedOrigin",
        alias = "AllowedOrigins",
        alias = "allowedOrigins"
    )]
    pub allowed_origins: Vec<String>,
    /// The allowed HTTP methods, in upper case.
    #[serde(
        rename = "AllowedMethod",
        alias = "AllowedMethods",
        alias = "allowedMethods"
    )]
    pub allowed_methods: Vec<String>,
    /// The allowed request headers. Each may contain one `*` wildcard.
    #[serde(
        default,
        rename = "AllowedHeader",
        alias = "AllowedHeaders",
        alias = "allowedHeaders"
    )]
    pub allowed_headers: Vec<String>,
    /// Response headers that scripts may see.
    #[serde(
        default,
        rename = "ExposeHeader",
        alias = "ExposeHeaders",
        alias = "exposeHeaders"
    )]
    pub expose_headers: Vec<String>,
    /// How long a browser may cache the preflight response.
    #[serde(
        default,
        rename = "MaxAgeSeconds",
        alias = "maxAgeSeconds",
        skip_serializing_if = "Option::is_none"
    )]
    pub max_age_seconds: Option<u32>,
}

impl From<ApiCorsRule> for CorsRule {
    fn from(rule: ApiCorsRule) -> CorsRule {
        CorsRule {
            id: rule.id,
            allowed_origins: rule.allowed_origins,
            allowed_methods: rule.allowed_methods,
            allowed_headers: rule.allowed_headers,
            expose_headers: rule.expose_headers,
            max_age_seconds: rule.max_age_seconds,
        }
    }
}

impl From<CorsRule> for ApiCorsRule {
    fn from(rule: CorsRule) -> ApiCorsRule {
        ApiCorsRule {
            id: rule.id,
            allowed_origins: rule.allowed_origins,
            allowed_methods: rule.allowed_methods,
            allowed_headers: rule.allowed_headers,
            expose_headers: rule.expose_headers,
            max_age_seconds: rule.max_age_seconds,
        }
    }
}
