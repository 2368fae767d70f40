//! The entities of the control plane. Each is mergeable and persisted as one row.
//!
//! They are encoded with postcard, fields in declaration order.

use super::cors::CorsRule;
use super::merge::{Latest, Merge, Timestamp};
use super::names::{AdminTokenId, Alias, FreeText, KeyId, SecretKey};
use serde::{Deserialize, Serialize};
use std::collections::BTreeSet;
use std::num::NonZeroU64;
use troupe_base::format::{FormatRange, FormatVersion};
use troupe_base::ids::{BucketId, PartitionKey};
use troupe_base::limits::TOKEN_KEYS_MAX;

/// A cluster secret, generated at a node's first start. If several nodes generated one before they
/// met, the oldest seals new tokens, and tokens sealed with the others stay valid.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct ClusterSecret {
    /// When and where it was generated.
    pub drawn: Timestamp,
    /// The key that seals causality tokens and seen markers.
    pub token_key: [u8; 32],
}

impl std::fmt::Debug for ClusterSecret {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("ClusterSecret")
            .field("drawn", &self.drawn)
            .finish_non_exhaustive()
    }
}

/// The oldest secrets of the cluster, up to [`TOKEN_KEYS_MAX`].
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct Secrets(BTreeSet<ClusterSecret>);

impl Secrets {
    /// The secret that seals new tokens.
    pub fn oldest(&self) -> Option<&ClusterSecret> {
        self.0.first()
    }

    /// All secrets, the oldest first.
    pub fn iter(&self) -> impl Iterator<Item = &ClusterSecret> {
        self.0.iter()
    }

    /// The secrets that `other` does not hold.
    pub fn without(&self, other: &Secrets) -> Secrets {
        Secrets(self.0.difference(&other.0).copied().collect())
    }
}

impl FromIterator<ClusterSecret> for Secrets {
    fn from_iter<I: IntoIterator<Item = ClusterSecret>>(secrets: I) -> Secrets {
        Secrets(secrets.into_iter().collect())
    }
}

impl Merge for Secrets {
    fn merge_with(&mut self, other: &Secrets) {
        self.0.extend(&other.0);
        while self.0.len() > TOKEN_KEYS_MAX {
            self.0.pop_last();
        }
    }
}

/// A bucket. Its aliases are separate rows.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct BucketState {
    /// The creation time, in milliseconds since 1970.
    pub created_ms: u64,
    pub cors_rules: Latest<Vec<CorsRule>>,
}

impl Merge for BucketState {
    fn merge_with(&mut self, other: &BucketState) {
        self.created_ms = self.created_ms.min(other.created_ms);
        self.cors_rules.merge_with(&other.cors_rules);
    }
}

/// How far the deletion of a bucket has come.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Debug, Serialize, Deserialize)]
pub enum Closing {
    /// The bucket is in use.
    Open,
    /// It takes no writes, while a node checks that it is empty.
    Closed,
    /// It does not exist for clients. Its permissions, quotas and rules are kept, so that it can be
    /// brought back.
    Deleted(BucketNames),
}

/// The aliases that a bucket had when it was deleted.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Debug, Default, Serialize, Deserialize)]
pub struct BucketNames {
    /// Its global aliases.
    pub global: Vec<Alias>,
    /// Its aliases that were valid for one key.
    pub local: Vec<(KeyId, Alias)>,
}

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug, Default, Serialize, Deserialize)]
pub struct Quotas {
    /// Bytes of keys, values and overhead.
    pub bytes_max: Option<u64>,
    /// Items, including deleted ones until their tombstones are collected.
    pub items_max: Option<u64>,
}

/// What an access key together with its users, or one of these users, may use. `None` is no limit.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug, Default, Serialize, Deserialize)]
pub struct Limits {
    /// Requests a second, at each node.
    pub requests_per_second: Option<NonZeroU64>,
    /// Bytes a second in the bodies of requests and responses, at each node.
    pub bytes_per_second: Option<NonZeroU64>,
    /// Bytes that are stored where it may write, counted as for [`Quotas`].
    pub stored_bytes: Option<NonZeroU64>,
}

/// A change of [`Limits`]. `None` keeps a limit, and `Some(None)` removes it.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct LimitChanges {
    /// See [`Limits::requests_per_second`].
    pub requests_per_second: Option<Option<NonZeroU64>>,
    /// See [`Limits::bytes_per_second`].
    pub bytes_per_second: Option<Option<NonZeroU64>>,
    /// See [`Limits::stored_bytes`].
    pub stored_bytes: Option<Option<NonZeroU64>>,
}

impl Limits {
    /// These limits after the changes.
    #[must_use]
    pub fn with(self, changes: LimitChanges) -> Limits {
        Limits {
            requests_per_second: changes
                .requests_per_second
                .unwrap_or(self.requests_per_second),
            bytes_per_second: changes.bytes_per_second.unwrap_or(self.bytes_per_second),
            stored_bytes: changes.stored_bytes.unwrap_or(self.stored_bytes),
        }
    }
}

/// An access key. Its bucket permissions and limits are separate rows.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct KeyState {
    /// The secret that signs its requests.
    pub secret: Latest<SecretKey>,
    /// The creation time, in milliseconds since 1970.
    pub created_ms: u64,
    /// The display name.
    pub name: Latest<FreeText>,
    /// The expiration time, in milliseconds since 1970.
    pub expires_ms: Latest<Option<u64>>,
    /// Whether it may create buckets. Only S3 lets a key do so; kept for the admin API.
    pub may_create_buckets: Latest<bool>,
}

impl Merge for KeyState {
    fn merge_with(&mut self, other: &KeyState) {
        self.secret.merge_with(&other.secret);
        self.created_ms = self.created_ms.min(other.created_ms);
        self.name.merge_with(&other.name);
        self.expires_ms.merge_with(&other.expires_ms);
        self.may_create_buckets
            .merge_with(&other.may_create_buckets);
    }
}

/// The permission to read or to write, together with its prefix of partition keys. Both are one
/// value, so no merge pairs a permission with a prefix that was given for another.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Debug, Serialize, Deserialize)]
pub enum ItemPermission {
    /// Not allowed.
    Denied,
    /// Allowed in the whole bucket.
    Allowed,
    /// Allowed in the partitions whose keys begin with this prefix.
    AllowedWithin(PartitionKey),
    /// Not allowed. The prefix applies again if the permission is granted without one.
    DeniedWithin(PartitionKey),
}

impl ItemPermission {
    pub(super) fn new(is_allowed: bool, prefix: Option<PartitionKey>) -> ItemPermission {
        match (is_allowed, prefix) {
            (false, None) => ItemPermission::Denied,
            (true, None) => ItemPermission::Allowed,
            (true, Some(prefix)) => ItemPermission::AllowedWithin(prefix),
            (false, Some(prefix)) => ItemPermission::DeniedWithin(prefix),
        }
    }

    pub(super) fn is_allowed(&self) -> bool {
        matches!(
            self,
            ItemPermission::Allowed | ItemPermission::AllowedWithin(_)
        )
    }

    pub(super) fn prefix(&self) -> Option<&PartitionKey> {
        match self {
            ItemPermission::Denied | ItemPermission::Allowed => None,
            ItemPermission::AllowedWithin(prefix) | ItemPermission::DeniedWithin(prefix) => {
                Some(prefix)
            }
        }
    }
}

/// The permissions of one key on one bucket. Each is a register, so concurrent grants of different
/// permissions all survive.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct PermissionState {
    /// Read items, list partitions, poll.
    pub read: Latest<ItemPermission>,
    /// Insert and delete items.
    pub write: Latest<ItemPermission>,
    /// Change the bucket itself.
    pub owner: Latest<bool>,
}

impl Merge for PermissionState {
    fn merge_with(&mut self, other: &PermissionState) {
        self.read.merge_with(&other.read);
        self.write.merge_with(&other.write);
        self.owner.merge_with(&other.owner);
    }
}

/// The mark of an entity that came from another server: see
/// [`Command::Import`](crate::Command::Import).
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug, Serialize, Deserialize)]
pub enum Imported {
    Bucket(BucketId),
    Key(KeyId),
}

/// A bearer token of the admin API. Only a hash of its secret is kept.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct AdminTokenState {
    /// SHA-256 of the whole token. The token holds 256 random bits, so a fast hash is as good as a
    /// slow one.
    pub secret_sha256: [u8; 32],
    /// The creation time, in milliseconds since 1970.
    pub created_ms: u64,
    /// The display name.
    pub name: Latest<FreeText>,
    /// The expiration time, in milliseconds since 1970.
    pub expires_ms: Latest<Option<u64>>,
    /// Names of endpoints that it may call; `*` for all of them.
    pub scope: Latest<Vec<String>>,
    /// The token that created it, then that token's creator, and so on. Empty if an operator
    /// created it. Tokens that were already deleted at its creation are left out.
    pub creators: Vec<AdminTokenId>,
}

impl Merge for AdminTokenState {
    fn merge_with(&mut self, other: &AdminTokenState) {
        // These three are set once, together with a random id; the choice only has to be the same
        // everywhere.
        self.creators = (&self.creators).min(&other.creators).clone();
        self.secret_sha256 = self.secret_sha256.min(other.secret_sha256);
        self.created_ms = self.created_ms.min(other.created_ms);
        self.name.merge_with(&other.name);
        self.expires_ms.merge_with(&other.expires_ms);
        self.scope.merge_with(&other.scope);
    }
}

/// A cluster's format version. Both fields only rise.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct ClusterFormat {
    /// The version of everything that another node may read: messages, control rows, tokens and
    /// backups.
    pub active: FormatVersion,
    /// The version that was finalised. It is above `active` until every node with a role has raised
    /// its store.
    pub target: FormatVersion,
}

impl Default for ClusterFormat {
    fn default() -> ClusterFormat {
        ClusterFormat {
            active: FormatVersion::FIRST,
            target: FormatVersion::FIRST,
        }
    }
}

impl Merge for ClusterFormat {
    fn merge_with(&mut self, other: &ClusterFormat) {
        self.active = self.active.max(other.active);
        self.target = self.target.max(other.target);
    }
}

impl ClusterFormat {
    /// The format of a new cluster. It reaches the newest version like any other, because its
    /// founders' programs may differ.
    pub(super) fn founded_by(build: FormatRange) -> ClusterFormat {
        ClusterFormat {
            active: build.oldest,
            target: build.newest,
        }
    }

    /// The format that `build` works with. A node that lacks the cluster's row writes the oldest
    /// version that it can.
    pub(super) fn seen_by(mut self, build: FormatRange) -> ClusterFormat {
        self.merge_with(&ClusterFormat {
            active: build.oldest,
            target: build.oldest,
        });
        self
    }

    /// The version to which `build` raises its store.
    pub(super) fn of_store(self, build: FormatRange) -> FormatVersion {
        self.target.clamp(build.oldest, build.newest)
    }
}
