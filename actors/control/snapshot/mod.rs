//! The immutable view of the control plane that every request reads. Lookups do not allocate.
//!
//! A request makes about ten lookups. The maps use a fast hash instead of SipHash, because only
//! operators choose their keys.

mod index;

pub use index::AccessIndex;

use super::clock_corrections::{ClockCorrections, RevocationDate};
use super::cors::CorsRule;
use super::entities::{BucketNames, ClusterFormat, Limits, Quotas};
use super::merge::Timestamp;
use super::names::{AdminTokenId, Alias, FreeText, KeyId, SecretKey};
use super::state::ControlState;
use crate::layout::{Layout, LayoutVersion, ParameterChanges, StagedRole};
use foldhash::HashMap;
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use troupe_base::clock::WallMs;
use troupe_base::ids::{BucketId, ClusterId, NodeId, PartitionKey};
use troupe_causality::TokenKey;

/// What a key may do with a bucket.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub struct Permissions {
    /// The permission to read items, list partitions and poll.
    pub read: bool,
    /// The permission to insert and delete items.
    pub write: bool,
    /// The permission to change the bucket itself.
    pub owner: bool,
}

impl Permissions {
    pub const ALL: Permissions = Permissions {
        read: true,
        write: true,
        owner: true,
    };

    /// Whether anything is allowed at all.
    pub fn any(self) -> bool {
        self.read || self.write || self.owner
    }
}

/// The partition-key prefixes to which an access key's read and write permissions on a bucket are
/// restricted. A field is `None` if its permission covers the whole bucket or is not granted.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct Prefixes {
    pub read: Option<PartitionKey>,
    pub write: Option<PartitionKey>,
}

/// A bucket that has not been deleted, with its aliases and settings.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Bucket {
    pub id: BucketId,
    /// The creation time, in milliseconds since 1970.
    pub created_ms: u64,
    /// The bucket's global aliases. Like the next two lists, they are sorted.
    pub global_aliases: Vec<Alias>,
    /// The bucket's local aliases, each with the access key that can use it.
    pub local_aliases: Vec<(KeyId, Alias)>,
    /// The access keys that have at least one permission on the bucket.
    pub keys: Vec<KeyId>,
    pub cors_rules: Vec<CorsRule>,
    pub quotas: Quotas,
    /// The timestamp at which the bucket was closed to writes in preparation for deletion. `None`
    /// if the bucket is open.
    pub closed: Option<Timestamp>,
}

impl Bucket {
    /// Returns the bucket's first global alias, or its id if it has no global alias.
    pub fn name(&self) -> String {
        self.global_aliases
            .first()
            .map_or_else(|| self.id.to_string(), ToString::to_string)
    }
}

#[derive(Clone, PartialEq, Eq, Debug)]
pub struct DeletedBucket {
    pub id: BucketId,
    /// The time at which the bucket was deleted, in milliseconds since 1970.
    pub deleted_ms: u64,
    /// The aliases that the bucket had when it was deleted.
    pub names: BucketNames,
}

impl DeletedBucket {
    /// Returns whether the bucket can still be undeleted at `now_ms`, which is possible for 24
    /// hours after its deletion.
    pub fn can_return(&self, now_ms: u64) -> bool {
        now_ms.saturating_sub(self.deleted_ms) <= 24 * 3_600_000
    }
}

/// An access key that exists. It may have expired.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct AccessKey {
    pub id: KeyId,
    /// The secret with which clients sign requests for this key.
    pub secret: SecretKey,
    /// The display name.
    pub name: FreeText,
    /// The creation time, in milliseconds since 1970.
    pub created_ms: u64,
    /// The expiration time, in milliseconds since 1970.
    pub expires_ms: Option<u64>,
    pub may_create_buckets: bool,
    /// The rate and storage limits that the key shares with all its temporary credentials.
    pub limits: Limits,
    /// The dates of the revocations that cover all of this key's temporary credentials, including
    /// revocations for all keys.
    all_revoked: Vec<RevocationDate>,
    permissions: HashMap<BucketId, (Permissions, Prefixes)>,
    local_aliases: HashMap<Alias, BucketId>,
}

impl AccessKey {
    /// Returns whether the key has expired at `now_ms`.
    pub fn is_expired(&self, now_ms: u64) -> bool {
        self.expires_ms.is_some_and(|expires| expires <= now_ms)
    }

    /// Returns the key's permissions on `bucket`. They may be restricted to a partition-key prefix,
    /// so check [`AccessKey::prefixes`] too.
    pub fn permissions(&self, bucket: BucketId) -> Permissions {
        self.permissions
            .get(&bucket)
            .map_or_default(|(permissions, _)| *permissions)
    }

    /// Returns the partition-key prefixes to which the key's permissions on `bucket` are
    /// restricted.
    pub fn prefixes(&self, bucket: BucketId) -> &Prefixes {
        const NONE: &Prefixes = &Prefixes {
            read: None,
            write: None,
        };
        self.grant(bucket).map_or(NONE, |(_, prefixes)| prefixes)
    }

    /// Returns both [`AccessKey::permissions`] and [`AccessKey::prefixes`] for `bucket` in one
    /// lookup, or `None` if the key has no permission on the bucket.
    pub fn grant(&self, bucket: BucketId) -> Option<&(Permissions, Prefixes)> {
        self.permissions.get(&bucket)
    }

    /// Returns the buckets on which the key has at least one permission, in no particular order.
    pub fn buckets(&self) -> impl Iterator<Item = BucketId> {
        self.permissions.keys().copied()
    }

    /// The aliases that are valid for this key only, in no particular order.
    pub fn local_aliases(&self) -> impl Iterator<Item = (&str, BucketId)> {
        self.local_aliases
            .iter()
            .map(|(alias, bucket)| (alias.as_str(), *bucket))
    }
}

/// A token of the admin API that exists. It may have expired.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct AdminToken {
    /// The token's public id, which is the part of the bearer token before the dot.
    pub id: AdminTokenId,
    /// SHA-256 of the whole token.
    pub secret_sha256: [u8; 32],
    /// The display name.
    pub name: FreeText,
    /// The creation time, in milliseconds since 1970.
    pub created_ms: u64,
    /// The expiration time, in milliseconds since 1970.
    pub expires_ms: Option<u64>,
    /// The names of the admin API endpoints that the token may call, or `*` for all.
    pub scope: Vec<String>,
    /// The admin token that created this token, then that token's creator, and so on. See
    /// [`AdminTokenState::creators`](crate::AdminTokenState::creators).
    pub creators: Vec<AdminTokenId>,
}

impl AdminToken {
    /// Returns whether the token has expired at `now_ms`.
    pub fn is_expired(&self, now_ms: u64) -> bool {
        self.expires_ms.is_some_and(|expires| expires <= now_ms)
    }
}

/// An immutable view of the control-plane state (buckets, keys, admin tokens and the layout),
/// indexed for lookups by requests.
#[derive(Clone, Debug)]
pub struct ControlSnapshot {
    pub clock_corrections: ClockCorrections,
    /// The layout that requests are routed by.
    pub layout: Layout,
    /// The key that seals and opens causality tokens and seen markers.
    pub token_key: TokenKey,
    /// The role changes that are staged for the next layout version.
    pub staged_roles: BTreeMap<NodeId, StagedRole>,
    /// The parameter changes that are staged for the next layout version.
    pub staged_parameters: ParameterChanges,
    /// The cluster's identity, once it has a layout.
    pub cluster: Option<ClusterId>,
    /// Every layout version that was applied, the oldest first.
    pub layout_history: Vec<Arc<LayoutVersion>>,
    /// The layout version that was cancelled automatically because its joining nodes were
    /// unreachable. Cleared when an operator applies or reverts a layout change.
    pub cancelled_version: Option<u64>,
    /// The storage nodes that vote on changes of the control plane.
    pub voters: BTreeSet<NodeId>,
    /// The layout version whose storage nodes vote on control-plane changes. This version and all
    /// later versions are still in use.
    pub voter_version: u64,
    pub format: ClusterFormat,
    /// The nodes that may read and write items and make admin calls.
    pub trusted: Trusted,
    pub access: AccessIndex,
    /// The number of imports applied so far, which is used to detect concurrent imports. See
    /// [`Command::Import`](crate::Command::Import).
    pub import_revision: u64,
    /// The nodes that had a backup repository in their configuration when they last ran. `None` if
    /// no continuous backup is expected, because none was ever configured or an operator has
    /// retired it.
    pub backup_nodes: Option<BTreeSet<NodeId>>,
}

impl ControlSnapshot {
    /// Whether there is a layout, and `node` has no role in any version that is still in use.
    pub fn lacks_role(&self, node: NodeId) -> bool {
        self.layout.is_assigned() && !self.trusted.contains(node)
    }

    /// Looks up an access key by the id string in a request. Returns `None` if the id is malformed
    /// or unknown.
    pub fn key(&self, id: &str) -> Option<&AccessKey> {
        self.key_by_id(id.parse().ok()?)
    }

    /// Returns the cutoff of the revocations that cover all temporary credentials of `key`, as
    /// evaluated at `now`. Credentials issued up to the cutoff are rejected. Returns `None` if
    /// there is no such revocation.
    pub fn all_revoked_up_to_ms(&self, key: &AccessKey, now: WallMs) -> Option<u64> {
        let reach = |date: &RevocationDate| self.clock_corrections.revoked_up_to_ms(*date, now);
        key.all_revoked.iter().map(reach).max()
    }

    /// Returns whether any access key has a revocation that was made while the clocks were behind,
    /// and that recording a clock correction at `now` would date.
    pub fn awaits_clock_correction(&self, now: WallMs) -> bool {
        let mut keys = self.access.keys.values();
        keys.any(|key| self.awaits_date(key, now))
    }

    /// Returns whether `key` has a revocation that was made while the clocks were behind, and that
    /// recording a clock correction at `now` would date.
    pub fn awaits_date(&self, key: &AccessKey, now: WallMs) -> bool {
        let mut dates = key.all_revoked.iter();
        dates.any(|date| self.clock_corrections.can_be_dated(*date, now))
    }

    pub fn key_by_id(&self, id: KeyId) -> Option<&AccessKey> {
        self.access.keys.get(&id).map(Arc::as_ref)
    }

    /// Resolves `name` for `key`: as a local alias, then as a global alias, then as an id in hex.
    pub fn resolve_bucket(&self, name: &str, key: &AccessKey) -> Option<&Bucket> {
        let id = key
            .local_aliases
            .get(name)
            .or_else(|| self.access.global_aliases.get(name))
            .copied();
        self.bucket(id.or_else(|| name.parse().ok())?)
    }

    /// Resolves `name` without a key: as a global alias, then as an id in hex.
    pub fn resolve_global(&self, name: &str) -> Option<&Bucket> {
        let id = self.access.global_aliases.get(name).copied();
        self.bucket(id.or_else(|| name.parse().ok())?)
    }

    /// Returns the CORS rules for an unsigned request to the bucket `name`.
    ///
    /// The rules of the bucket with that global alias come first, followed by the rules of all
    /// buckets that have `name` as a local alias. If `name` is not a local alias, it is resolved by
    /// [`ControlSnapshot::resolve_global`]. Returns an empty slice if no bucket matches.
    pub fn cors_rules(&self, name: &str) -> &[CorsRule] {
        let global = self.resolve_global(name).map(|bucket| &bucket.cors_rules);
        self.access
            .local_cors_rules
            .get(name)
            .or(global)
            .map_or(&[], Vec::as_slice)
    }

    pub fn bucket(&self, id: BucketId) -> Option<&Bucket> {
        self.access.buckets.get(&id).map(Arc::as_ref)
    }

    /// Returns all buckets, sorted by id.
    pub fn buckets(&self) -> Vec<&Bucket> {
        let mut buckets: Vec<_> = self.access.buckets.values().map(Arc::as_ref).collect();
        buckets.sort_unstable_by_key(|bucket| bucket.id);
        buckets
    }

    /// Returns all access keys, sorted by id.
    pub fn keys(&self) -> Vec<&AccessKey> {
        let mut keys: Vec<_> = self.access.keys.values().map(Arc::as_ref).collect();
        keys.sort_unstable_by_key(|key| key.id);
        keys
    }

    pub fn admin_token(&self, id: AdminTokenId) -> Option<&AdminToken> {
        self.access.admin_tokens.get(&id)
    }

    /// Returns all admin tokens, sorted by id.
    pub fn admin_tokens(&self) -> impl Iterator<Item = &AdminToken> {
        self.access.admin_tokens.values()
    }

    /// The snapshot of a node that has not loaded its rows yet.
    pub(super) fn empty(spare: &[u8; 32]) -> ControlSnapshot {
        let state = ControlState::default();
        let access = AccessIndex::default();
        ControlSnapshot::of(
            &state,
            access,
            None,
            spare,
            &state.layout(),
            Trusted::Anyone,
        )
    }

    /// Builds a snapshot of `state`, whose index is `access`. `spare` is used as the key for
    /// causality tokens if the state has no cluster secret yet.
    pub(super) fn of(
        state: &ControlState,
        access: AccessIndex,
        cluster: Option<ClusterId>,
        spare: &[u8; 32],
        layout: &Layout,
        trusted: Trusted,
    ) -> ControlSnapshot {
        let sealing = state
            .secrets
            .oldest()
            .map_or(spare, |secret| &secret.token_key);
        let others = state.secrets.iter().skip(1).map(|secret| &secret.token_key);
        let token_key = TokenKey::new(sealing)
            .opening(others)
            .in_format(state.format.active);

        let layout_history = state.layouts.values().cloned().collect();
        let staged = state
            .staged_roles
            .iter()
            .map(|(node, change)| (*node, change.get().clone()));
        ControlSnapshot {
            clock_corrections: ClockCorrections(state.clock_corrections.clone()),
            layout: layout.clone(),
            token_key,
            staged_roles: staged
                .filter(|(_, change)| *change != StagedRole::Unchanged)
                .collect(),
            staged_parameters: state.staged_parameters(),
            cluster,
            layout_history,
            cancelled_version: state.cancelled_version(),
            voters: state.voters(),
            voter_version: state.voter_version,
            format: state.format,
            trusted,
            access,
            import_revision: state.import_revision,
            backup_nodes: state.backup_nodes().cloned(),
        }
    }
}

/// The nodes that this node trusts, according to its local view of the layout. Cheap to clone.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Trusted {
    /// Every node is trusted, because no cluster exists yet and so there are no keys or items to
    /// protect.
    Anyone,
    /// The nodes with a role in a layout version that is still in use.
    Nodes(Arc<BTreeSet<NodeId>>),
}

impl Trusted {
    /// Whether `node` is trusted.
    pub fn contains(&self, node: NodeId) -> bool {
        match self {
            Trusted::Anyone => true,
            Trusted::Nodes(nodes) => nodes.contains(&node),
        }
    }

    /// Returns the nodes with a role in layout version `oldest` or later. Returns `Trusted::Anyone`
    /// if there is neither a cluster nor a layout yet.
    pub(super) fn of(state: &ControlState, cluster: Option<ClusterId>, oldest: u64) -> Trusted {
        if cluster.is_none() && state.layouts.is_empty() {
            return Trusted::Anyone;
        }
        let nodes = state
            .layouts
            .range(oldest..)
            .flat_map(|(_, version)| version.roles.keys().copied());
        Trusted::Nodes(Arc::new(nodes.collect()))
    }
}
