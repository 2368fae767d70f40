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

/// A secret key of the cluster, generated at a node's first start.
///
/// If several nodes generated a secret before they connected, the oldest secret seals new causality
/// tokens, and tokens sealed with the other secrets stay valid.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct ClusterSecret {
    /// The time at which the secret was generated, and the node that generated it.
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
    /// Returns the oldest secret, which seals new causality tokens, or `None` if there is no secret
    /// yet.
    pub fn oldest(&self) -> Option<&ClusterSecret> {
        self.0.first()
    }

    /// All secrets, the oldest first.
    pub fn iter(&self) -> impl Iterator<Item = &ClusterSecret> {
        self.0.iter()
    }

    /// Returns the secrets that are in `self` but not in `other`.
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

/// The stage of a bucket's deletion.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Debug, Serialize, Deserialize)]
pub enum Closing {
    /// The bucket is in use.
    Open,
    /// The bucket rejects writes while a node checks that it is empty.
    Closed,
    /// The bucket is deleted and invisible to clients. Its former aliases, permissions, quotas and
    /// CORS rules are kept, so that it can be undeleted.
    Deleted(BucketNames),
}

/// The aliases that a bucket had when it was deleted.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Debug, Default, Serialize, Deserialize)]
pub struct BucketNames {
    /// The bucket's former global aliases.
    pub global: Vec<Alias>,
    /// The bucket's former local aliases, each with the access key that it belonged to.
    pub local: Vec<(KeyId, Alias)>,
}

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug, Default, Serialize, Deserialize)]
pub struct Quotas {
    /// The maximum size of the bucket in bytes, including keys, values and overhead. `None` means
    /// unlimited.
    pub bytes_max: Option<u64>,
    /// The maximum number of items in the bucket. Deleted items count until their tombstones are
    /// collected. `None` means unlimited.
    pub items_max: Option<u64>,
}

/// Rate and storage limits, either for an access key together with all users of its temporary
/// credentials, or for a single user. `None` means unlimited.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug, Default, Serialize, Deserialize)]
pub struct Limits {
    /// The maximum number of requests per second, enforced separately on each node.
    pub requests_per_second: Option<NonZeroU64>,
    /// The maximum number of bytes per second in request and response bodies, enforced separately
    /// on each node.
    pub bytes_per_second: Option<NonZeroU64>,
    /// The maximum number of bytes stored in the partitions that the key or user may write to,
    /// counted in the same way as for [`Quotas`].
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
    /// Returns these limits with `changes` applied.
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
    /// The secret with which clients sign requests for this key.
    pub secret: Latest<SecretKey>,
    /// The creation time, in milliseconds since 1970.
    pub created_ms: u64,
    /// The display name.
    pub name: Latest<FreeText>,
    /// The expiration time, in milliseconds since 1970.
    pub expires_ms: Latest<Option<u64>>,
    /// Whether the key may create buckets. Only the S3 API has such an operation, so the flag is
    /// merely stored and reported by the admin API.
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

/// A read or write permission, together with the partition-key prefix to which it is restricted.
/// Both are stored as one value, so that a merge cannot combine a permission from one change with
/// the prefix from a different change.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Debug, Serialize, Deserialize)]
pub enum ItemPermission {
    /// Not allowed.
    Denied,
    /// Allowed in the whole bucket.
    Allowed,
    /// Allowed in the partitions whose keys begin with this prefix.
    AllowedWithin(PartitionKey),
    /// Not allowed. The prefix is remembered, and applies again if the permission is granted
    /// without specifying a prefix.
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

/// The permissions of one access key on one bucket. Each permission is a separate last-writer-wins
/// register, so concurrent changes to different permissions are all kept.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct PermissionState {
    /// The permission to read items, list partitions and poll.
    pub read: Latest<ItemPermission>,
    /// The permission to insert and delete items.
    pub write: Latest<ItemPermission>,
    /// The permission to change the bucket itself.
    pub owner: Latest<bool>,
}

impl Merge for PermissionState {
    fn merge_with(&mut self, other: &PermissionState) {
        self.read.merge_with(&other.read);
        self.write.merge_with(&other.write);
        self.owner.merge_with(&other.owner);
    }
}

/// Identifies a bucket or access key that was imported from another server. See
/// [`Command::Import`](crate::Command::Import).
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug, Serialize, Deserialize)]
pub enum Imported {
    Bucket(BucketId),
    Key(KeyId),
}

/// A bearer token of the admin API. Only a hash of its secret is kept.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct AdminTokenState {
    /// The SHA-256 hash of the whole token. The token contains 256 random bits, so a slow password
    /// hash is not needed.
    pub secret_sha256: [u8; 32],
    /// The creation time, in milliseconds since 1970.
    pub created_ms: u64,
    /// The display name.
    pub name: Latest<FreeText>,
    /// The expiration time, in milliseconds since 1970.
    pub expires_ms: Latest<Option<u64>>,
    /// The names of the admin API endpoints that the token may call, or `*` for all.
    pub scope: Latest<Vec<String>>,
    /// The token's ancestors: the admin token that created it, then that token's creator, and so
    /// on. Empty if it was not created with a stored admin token. Ancestors that were already
    /// deleted at its creation are omitted.
    pub creators: Vec<AdminTokenId>,
}

impl Merge for AdminTokenState {
    fn merge_with(&mut self, other: &AdminTokenState) {
        // These three fields never change after creation, so any deterministic choice will do.
        self.creators = (&self.creators).min(&other.creators).clone();
        self.secret_sha256 = self.secret_sha256.min(other.secret_sha256);
        self.created_ms = self.created_ms.min(other.created_ms);
        self.name.merge_with(&other.name);
        self.expires_ms.merge_with(&other.expires_ms);
        self.scope.merge_with(&other.scope);
    }
}

/// The active and the target format version of a cluster. Neither version ever decreases.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct ClusterFormat {
    /// The format version in use for everything that another node may read: messages, control-plane
    /// rows, tokens and backups.
    pub active: FormatVersion,
    /// The format version that the last finalised upgrade leads to. It is greater than `active`
    /// until every node with a role has upgraded its store.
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
    /// Returns the format of a new cluster that is founded by a node with the format range `build`.
    ///
    /// The cluster starts at the oldest supported version and reaches the newest version by a
    /// normal upgrade, because the founding nodes may run different builds.
    pub(super) fn founded_by(build: FormatRange) -> ClusterFormat {
        ClusterFormat {
            active: build.oldest,
            target: build.newest,
        }
    }

    /// Returns this format with both versions raised to at least the oldest version that `build`
    /// supports. A node that has not received the cluster's format yet therefore writes the oldest
    /// format that it can.
    pub(super) fn seen_by(mut self, build: FormatRange) -> ClusterFormat {
        self.merge_with(&ClusterFormat {
            active: build.oldest,
            target: build.oldest,
        });
        self
    }

    /// Returns the format version that the local store should have: the target version, clamped to
    /// the range that `build` supports.
    pub(super) fn of_store(self, build: FormatRange) -> FormatVersion {
        self.target.clamp(build.oldest, build.newest)
    }
}
