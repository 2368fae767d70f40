//! The immutable view of the control plane that every request reads. Lookups do not allocate.
//!
//! A request makes about ten lookups. The maps use a fast hash instead of SipHash, because only
//! operators choose their keys.

use super::clock_corrections::{ClockCorrections, RevocationDate};
use super::cors::CorsRule;
use super::entities::{BucketNames, ClusterFormat, Imported, Limits, Quotas};
use super::merge::{Lifetime, Timestamp};
use super::names::{AdminTokenId, Alias, FreeText, KeyId, SecretKey};
use super::state::ControlState;
use crate::layout::{Layout, LayoutVersion, ParameterChanges, StagedRole};
use foldhash::{HashMap, HashMapExt};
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
#[derive(Clone, Debug)]
pub struct Bucket {
    pub id: BucketId,
    /// The creation time, in milliseconds since 1970.
    pub created_ms: u64,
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

#[derive(Clone, Debug)]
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
#[derive(Clone, Debug)]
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
    local_aliases: HashMap<String, BucketId>,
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
#[derive(Clone, Debug)]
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
    /// The deleted buckets whose settings are still stored. [`DeletedBucket::can_return`] tells
    /// whether such a bucket can still be undeleted.
    pub deleted_buckets: Vec<DeletedBucket>,
    /// The permissions that existing keys had on each deleted bucket. They do not grant any access.
    pub former_grants: BTreeMap<BucketId, BTreeMap<KeyId, (Permissions, Prefixes)>>,
    /// For each bucket, the permissions that were explicitly revoked from existing keys and have
    /// not been granted again. Restoring a backup must not grant them.
    pub denied: BTreeMap<BucketId, BTreeMap<KeyId, Permissions>>,
    /// The ids of all buckets, including deleted buckets. Ids are never reused.
    pub bucket_ids: BTreeSet<BucketId>,
    /// The ids of deleted access keys. Ids are never reused.
    pub deleted_keys: BTreeSet<KeyId>,
    /// The keys and buckets that are marked as imported from another server, even if they have been
    /// deleted since. Later imports may change them.
    pub imported: BTreeSet<Imported>,
    /// The number of imports applied so far, which is used to detect concurrent imports. See
    /// [`Command::Import`](crate::Command::Import).
    pub import_revision: u64,
    /// The nodes that had a backup repository in their configuration when they last ran. `None` if
    /// no continuous backup is expected, because none was ever configured or an operator has
    /// retired it.
    pub backup_nodes: Option<BTreeSet<NodeId>>,
    buckets: HashMap<BucketId, Bucket>,
    keys: HashMap<KeyId, AccessKey>,
    admin_tokens: BTreeMap<AdminTokenId, AdminToken>,
    global_aliases: HashMap<String, BucketId>,
    /// For each name that is a local alias, the CORS rules of the bucket with that global alias, if
    /// any, followed by the deduplicated rules of all buckets with that local alias.
    local_cors_rules: BTreeMap<String, Vec<CorsRule>>,
}

impl ControlSnapshot {
    /// Whether there is a layout, and `node` has no role in any version that is still in use.
    pub fn lacks_role(&self, node: NodeId) -> bool {
        self.layout.is_assigned() && !self.trusted.contains(node)
    }

    /// Looks up an access key by the id string in a request. Returns `None` if the id is malformed
    /// or unknown.
    pub fn key(&self, id: &str) -> Option<&AccessKey> {
        self.keys.get(&id.parse().ok()?)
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
        self.keys.values().any(|key| self.awaits_date(key, now))
    }

    /// Returns whether `key` has a revocation that was made while the clocks were behind, and that
    /// recording a clock correction at `now` would date.
    pub fn awaits_date(&self, key: &AccessKey, now: WallMs) -> bool {
        let mut dates = key.all_revoked.iter();
        dates.any(|date| self.clock_corrections.can_be_dated(*date, now))
    }

    pub fn key_by_id(&self, id: KeyId) -> Option<&AccessKey> {
        self.keys.get(&id)
    }

    /// Resolves `name` for `key`: as a local alias, then as a global alias, then as an id in hex.
    pub fn resolve_bucket(&self, name: &str, key: &AccessKey) -> Option<&Bucket> {
        let id = key
            .local_aliases
            .get(name)
            .or_else(|| self.global_aliases.get(name))
            .copied();
        self.buckets.get(&id.or_else(|| name.parse().ok())?)
    }

    /// Resolves `name` without a key: as a global alias, then as an id in hex.
    pub fn resolve_global(&self, name: &str) -> Option<&Bucket> {
        let id = self.global_aliases.get(name).copied();
        self.buckets.get(&id.or_else(|| name.parse().ok())?)
    }

    /// Returns the CORS rules for an unsigned request to the bucket `name`.
    ///
    /// The rules of the bucket with that global alias come first, followed by the rules of all
    /// buckets that have `name` as a local alias. If `name` is not a local alias, it is resolved by
    /// [`ControlSnapshot::resolve_global`]. Returns an empty slice if no bucket matches.
    pub fn cors_rules(&self, name: &str) -> &[CorsRule] {
        let global = self.resolve_global(name).map(|bucket| &bucket.cors_rules);
        self.local_cors_rules
            .get(name)
            .or(global)
            .map_or(&[], Vec::as_slice)
    }

    pub fn bucket(&self, id: BucketId) -> Option<&Bucket> {
        self.buckets.get(&id)
    }

    /// Returns all buckets, sorted by id.
    pub fn buckets(&self) -> Vec<&Bucket> {
        let mut buckets: Vec<_> = self.buckets.values().collect();
        buckets.sort_unstable_by_key(|bucket| bucket.id);
        buckets
    }

    /// Returns all access keys, sorted by id.
    pub fn keys(&self) -> Vec<&AccessKey> {
        let mut keys: Vec<_> = self.keys.values().collect();
        keys.sort_unstable_by_key(|key| key.id);
        keys
    }

    pub fn admin_token(&self, id: AdminTokenId) -> Option<&AdminToken> {
        self.admin_tokens.get(&id)
    }

    /// Returns all admin tokens, sorted by id.
    pub fn admin_tokens(&self) -> impl Iterator<Item = &AdminToken> {
        self.admin_tokens.values()
    }

    /// The snapshot of a node that has not loaded its rows yet.
    pub(super) fn empty(spare: &[u8; 32]) -> ControlSnapshot {
        let state = ControlState::default();
        ControlSnapshot::of(&state, None, spare, &state.layout(), Trusted::Anyone)
    }

    /// Builds a snapshot of `state`. `spare` is used as the key for causality tokens if the state
    /// has no cluster secret yet.
    pub(super) fn of(
        state: &ControlState,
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
        let mut snapshot = ControlSnapshot {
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
            deleted_buckets: state.deleted_buckets().collect(),
            former_grants: BTreeMap::new(),
            denied: BTreeMap::new(),
            bucket_ids: state.buckets.keys().copied().collect(),
            deleted_keys: state
                .keys
                .iter()
                .filter_map(|(id, key)| key.live().is_none().then_some(*id))
                .collect(),
            imported: state.imported.clone(),
            import_revision: state.import_revision,
            backup_nodes: state.backup_nodes().cloned(),
            buckets: live_buckets(state),
            keys: live_keys(state),
            admin_tokens: live_admin_tokens(state),
            global_aliases: HashMap::new(),
            local_cors_rules: BTreeMap::new(),
        };

        snapshot.link_aliases(state);
        snapshot.link_permissions(state);
        snapshot
    }

    /// Adds the aliases in `state` to the snapshot's buckets, keys and lookup tables, and collects
    /// the CORS rules for each local alias. Skips aliases whose bucket or key no longer exists.
    fn link_aliases(&mut self, state: &ControlState) {
        for (alias, target) in &state.global_aliases {
            if let Some(bucket) = target.get().and_then(|id| self.buckets.get_mut(&id)) {
                self.global_aliases
                    .insert(alias.as_str().to_owned(), bucket.id);
                bucket.global_aliases.push(alias.clone());
            }
        }

        for ((key, alias), target) in &state.local_aliases {
            let bucket = target.get().and_then(|id| self.buckets.get_mut(&id));
            if let (Some(bucket), Some(owner)) = (bucket, self.keys.get_mut(key)) {
                owner
                    .local_aliases
                    .insert(alias.as_str().to_owned(), bucket.id);
                bucket.local_aliases.push((*key, alias.clone()));
                let rules = self
                    .local_cors_rules
                    .entry(alias.as_str().to_owned())
                    .or_default();
                rules.extend_from_slice(&bucket.cors_rules);
            }
        }

        for (name, rules) in &mut self.local_cors_rules {
            rules.sort_unstable();
            rules.dedup();
            // The first matching rule applies. The global bucket's rules go first, so that a local
            // alias cannot override them.
            if let Some(global) = self
                .global_aliases
                .get(name)
                .and_then(|id| self.buckets.get(id))
            {
                rules.splice(..0, global.cors_rules.iter().cloned());
            }
        }
    }

    fn link_permissions(&mut self, state: &ControlState) {
        for ((key, id), permission) in &state.permissions {
            let denied = permission.denied();
            if denied.any() && self.keys.contains_key(key) {
                self.denied.entry(*id).or_default().insert(*key, denied);
            }

            let Some(key) = self.keys.get_mut(key).filter(|_| permission.get().any()) else {
                continue;
            };
            let grant = (permission.get(), permission.prefixes());
            if let Some(bucket) = self.buckets.get_mut(id) {
                key.permissions.insert(*id, grant);
                bucket.keys.push(key.id);
            } else {
                self.former_grants
                    .entry(*id)
                    .or_default()
                    .insert(key.id, grant);
            }
        }
    }
}

fn live_buckets(state: &ControlState) -> HashMap<BucketId, Bucket> {
    let live = state
        .buckets
        .keys()
        .filter_map(|id| Some((*id, state.live_bucket(*id).ok()?)));
    live.map(|(id, bucket)| {
        let quotas = state.quotas.get(&id).map_or_default(|quotas| *quotas.get());
        let bucket = Bucket {
            id,
            created_ms: bucket.created_ms,
            global_aliases: Vec::new(),
            local_aliases: Vec::new(),
            keys: Vec::new(),
            cors_rules: bucket.cors_rules.get().clone(),
            quotas,
            closed: state.closed_at(id),
        };
        (id, bucket)
    })
    .collect()
}

fn live_keys(state: &ControlState) -> HashMap<KeyId, AccessKey> {
    let live = state
        .keys
        .iter()
        .filter_map(|(id, key)| Some((*id, key.live()?)));
    live.map(|(id, key)| {
        let key = AccessKey {
            id,
            secret: key.secret.get().clone(),
            name: key.name.get().clone(),
            created_ms: key.created_ms,
            expires_ms: *key.expires_ms.get(),
            may_create_buckets: *key.may_create_buckets.get(),
            limits: state.limits_of(id),
            all_revoked: all_revoked(state, id),
            permissions: HashMap::new(),
            local_aliases: HashMap::new(),
        };
        (id, key)
    })
    .collect()
}

fn all_revoked(state: &ControlState, key: KeyId) -> Vec<RevocationDate> {
    [Some(key), None]
        .iter()
        .filter_map(|scope| state.revoked_up_to_ms.get(scope))
        .flatten()
        .map(|(&corrections, &unix_ms)| RevocationDate {
            unix_ms,
            corrections,
        })
        .collect()
}

fn live_admin_tokens(state: &ControlState) -> BTreeMap<AdminTokenId, AdminToken> {
    let live = state
        .admin_tokens
        .iter()
        .filter_map(|(id, token)| Some((*id, Lifetime::live(token)?)));
    live.map(|(id, token)| {
        let token = AdminToken {
            id,
            secret_sha256: token.secret_sha256,
            name: token.name.get().clone(),
            created_ms: token.created_ms,
            expires_ms: *token.expires_ms.get(),
            scope: token.scope.get().clone(),
            creators: token.creators.clone(),
        };
        (id, token)
    })
    .collect()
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
