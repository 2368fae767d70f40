//! The buckets, access keys and admin tokens of a control-plane snapshot.
//!
//! Every change publishes a new snapshot. The maps are therefore persistent: a clone shares their
//! nodes, and an update copies only the buckets and keys that it changes.
//!
//! Aliases and permissions are rows of their own, called *links* here. A link appears in its bucket
//! and in its key, but only while both exist. Gossip delivers rows in any order, so a link may
//! arrive before its bucket or key.

use super::{AccessKey, AdminToken, Bucket, DeletedBucket, Permissions, Prefixes};
use crate::clock_corrections::RevocationDate;
use crate::cors::CorsRule;
use crate::entities::Imported;
use crate::merge::Lifetime;
use crate::names::{AdminTokenId, Alias, KeyId};
use crate::state::ControlState;
use foldhash::fast::RandomState;
use imbl::shared_ptr::DefaultSharedPtr;
use imbl::{GenericHashMap, OrdMap, OrdSet};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use troupe_base::ids::BucketId;

/// The buckets, access keys and admin tokens of a control-plane state, indexed for lookups. Cheap
/// to clone.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct AccessIndex {
    /// The deleted buckets whose settings are still stored. [`DeletedBucket::can_return`] tells
    /// whether such a bucket can still be undeleted.
    pub deleted_buckets: OrdMap<BucketId, DeletedBucket>,
    /// The permissions that existing keys had on each deleted bucket. They do not grant any access.
    pub former_grants: ByBucketAndKey<(Permissions, Prefixes)>,
    /// For each bucket, the permissions that were explicitly revoked from existing keys and have
    /// not been granted again. Restoring a backup must not grant them.
    pub denied: ByBucketAndKey<Permissions>,
    /// The ids of all buckets, including deleted buckets. Ids are never reused.
    pub bucket_ids: OrdSet<BucketId>,
    /// The ids of deleted access keys. Ids are never reused.
    pub deleted_keys: OrdSet<KeyId>,
    /// The keys and buckets that are marked as imported from another server, even if they have been
    /// deleted since. Later imports may change them.
    pub imported: OrdSet<Imported>,
    pub(super) buckets: FastMap<BucketId, Arc<Bucket>>,
    pub(super) keys: FastMap<KeyId, Arc<AccessKey>>,
    pub(super) admin_tokens: OrdMap<AdminTokenId, AdminToken>,
    pub(super) global_aliases: FastMap<Alias, BucketId>,
    /// For each name that is a local alias of a bucket with CORS rules: the rules of the bucket
    /// with that global alias, if any, followed by the deduplicated rules of all buckets with that
    /// local alias.
    pub(super) local_cors_rules: Arc<BTreeMap<Alias, Vec<CorsRule>>>,
    /// The aliases whose bucket or key does not exist. Each update tries them again. There are
    /// usually none, because deleting a bucket or a key removes its aliases.
    dangling_aliases: OrdSet<Link>,
}

/// A map with no empty inner map.
type ByBucketAndKey<T> = OrdMap<BucketId, OrdMap<KeyId, T>>;

type FastMap<K, V> = GenericHashMap<K, V, RandomState, DefaultSharedPtr>;

/// The id of a row that refers to a bucket.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Debug)]
enum Link {
    GlobalAlias(Alias),
    LocalAlias(KeyId, Alias),
    Grant(KeyId, BucketId),
}

impl AccessIndex {
    pub(crate) fn of(state: &ControlState) -> AccessIndex {
        let mut index = AccessIndex::default();
        index.update(state, state);
        index
    }

    /// Updates the index after `delta` has been merged into `state`.
    pub(crate) fn update(&mut self, state: &ControlState, delta: &ControlState) {
        let buckets = changed_buckets(delta);
        let keys = changed_keys(state, delta);
        let links = self.changed_links(state, delta, &buckets, &keys);

        // A link is found through its bucket or key, so remove it before they may disappear. In
        // descending order, a deleted bucket's lists shrink from their ends.
        let mut has_cors_changed = false;
        for link in links.iter().rev() {
            has_cors_changed |= self.names_cors_rules(link);
            self.unlink(link);
        }

        for id in buckets {
            let rules_before = self.cors_rules_of(id).to_vec();
            self.update_bucket(state, id);
            has_cors_changed |= self.cors_rules_of(id) != rules_before;
        }
        for id in keys {
            self.update_key(state, id);
        }
        for id in delta.admin_tokens.keys() {
            self.update_admin_token(state, *id);
        }
        self.imported.extend(delta.imported.iter().copied());

        for link in &links {
            self.link(state, link);
            has_cors_changed |= self.names_cors_rules(link);
        }
        if has_cors_changed {
            self.local_cors_rules = Arc::new(self.collect_local_cors_rules(state));
        }
    }

    /// Returns the links that `delta` contains, and those that it may enable or disable because one
    /// of `buckets` or `keys` appears or disappears.
    fn changed_links(
        &self,
        state: &ControlState,
        delta: &ControlState,
        buckets: &BTreeSet<BucketId>,
        keys: &BTreeSet<KeyId>,
    ) -> BTreeSet<Link> {
        let local_alias = |(key, alias): &(KeyId, Alias)| Link::LocalAlias(*key, alias.clone());
        let grant = |(key, id): &(KeyId, BucketId)| Link::Grant(*key, *id);
        let mut links: BTreeSet<Link> = self.dangling_aliases.iter().cloned().collect();
        links.extend(delta.global_aliases.keys().cloned().map(Link::GlobalAlias));
        links.extend(delta.local_aliases.keys().map(local_alias));
        links.extend(delta.permissions.keys().map(grant));

        for &id in buckets {
            match (self.buckets.get(&id), state.live_bucket(id).is_ok()) {
                (None, true) => {
                    let former = self.former_grants.get(&id).into_iter().flatten();
                    links.extend(former.map(|(key, _)| Link::Grant(*key, id)));
                }
                (Some(bucket), false) => {
                    links.extend(bucket.global_aliases.iter().cloned().map(Link::GlobalAlias));
                    links.extend(bucket.local_aliases.iter().map(local_alias));
                    links.extend(bucket.keys.iter().map(|key| Link::Grant(*key, id)));
                }
                (None, false) | (Some(_), true) => {}
            }
        }

        for &id in keys {
            let before = self.keys.get(&id);
            if before.is_some() == state.keys.get(&id).and_then(Lifetime::live).is_some() {
                continue;
            }
            let all_buckets = (id, BucketId([0; 32]))..=(id, BucketId([u8::MAX; 32]));
            let grants = state.permissions.range(all_buckets);
            links.extend(grants.map(|(who, _)| grant(who)));
            let aliases = before.into_iter().flat_map(|key| key.local_aliases.keys());
            links.extend(aliases.map(|alias| Link::LocalAlias(id, alias.clone())));
        }
        links
    }

    /// Removes every trace of `link` from the index.
    fn unlink(&mut self, link: &Link) {
        self.dangling_aliases.remove(link);
        match link {
            Link::GlobalAlias(alias) => {
                let id = self.global_aliases.remove(alias);
                if let Some(bucket) = id.and_then(|id| self.buckets.get_mut(&id)) {
                    remove_sorted(&mut Arc::make_mut(bucket).global_aliases, alias);
                }
            }
            Link::LocalAlias(key, alias) => {
                let owner = self.keys.get_mut(key).map(Arc::make_mut);
                let id = owner.and_then(|owner| owner.local_aliases.remove(alias));
                if let Some(bucket) = id.and_then(|id| self.buckets.get_mut(&id)) {
                    let name = (*key, alias.clone());
                    remove_sorted(&mut Arc::make_mut(bucket).local_aliases, &name);
                }
            }
            Link::Grant(key, id) => {
                remove_entry(&mut self.denied, *id, *key);
                remove_entry(&mut self.former_grants, *id, *key);
                if let Some((bucket, owner)) = self.buckets.get_mut(id).zip(self.keys.get_mut(key))
                {
                    Arc::make_mut(owner).permissions.remove(id);
                    remove_sorted(&mut Arc::make_mut(bucket).keys, key);
                }
            }
        }
    }

    /// Adds `link`, which must not be in the index, with its value in `state`.
    fn link(&mut self, state: &ControlState, link: &Link) {
        match link {
            Link::GlobalAlias(alias) => {
                let Some(id) = *state.global_aliases[alias].get() else {
                    return;
                };
                if let Some(bucket) = self.buckets.get_mut(&id) {
                    self.global_aliases.insert(alias.clone(), id);
                    insert_sorted(&mut Arc::make_mut(bucket).global_aliases, alias.clone());
                } else {
                    self.dangling_aliases.insert(link.clone());
                }
            }
            Link::LocalAlias(key, alias) => {
                let name = (*key, alias.clone());
                let Some(id) = *state.local_aliases[&name].get() else {
                    return;
                };
                if let Some((bucket, owner)) = self.buckets.get_mut(&id).zip(self.keys.get_mut(key))
                {
                    Arc::make_mut(owner).local_aliases.insert(alias.clone(), id);
                    insert_sorted(&mut Arc::make_mut(bucket).local_aliases, name);
                } else {
                    self.dangling_aliases.insert(link.clone());
                }
            }
            Link::Grant(key, id) => self.link_grant(state, *key, *id),
        }
    }

    fn link_grant(&mut self, state: &ControlState, key: KeyId, id: BucketId) {
        let Some(owner) = self.keys.get_mut(&key) else {
            return;
        };
        let permission = &state.permissions[&(key, id)];
        let denied = permission.denied();
        if denied.any() {
            self.denied.entry(id).or_default().insert(key, denied);
        }
        if !permission.get().any() {
            return;
        }

        let grant = (permission.get(), permission.prefixes());
        if let Some(bucket) = self.buckets.get_mut(&id) {
            Arc::make_mut(owner).permissions.insert(id, grant);
            insert_sorted(&mut Arc::make_mut(bucket).keys, key);
        } else {
            self.former_grants.entry(id).or_default().insert(key, grant);
        }
    }

    /// Copies the bucket's own rows from `state`. A bucket that still exists keeps its links.
    fn update_bucket(&mut self, state: &ControlState, id: BucketId) {
        if state.buckets.contains_key(&id) {
            self.bucket_ids.insert(id);
        }
        match state.deleted_bucket(id) {
            Some(deleted) => self.deleted_buckets.insert(id, deleted),
            None => self.deleted_buckets.remove(&id),
        };

        let before = self.buckets.remove(&id).map(Arc::unwrap_or_clone);
        let Ok(bucket) = state.live_bucket(id) else {
            return;
        };
        let (global_aliases, local_aliases, keys) =
            before.map_or_default(|it| (it.global_aliases, it.local_aliases, it.keys));
        let bucket = Bucket {
            id,
            created_ms: bucket.created_ms,
            global_aliases,
            local_aliases,
            keys,
            cors_rules: bucket.cors_rules.get().clone(),
            quotas: state.quotas.get(&id).map_or_default(|quotas| *quotas.get()),
            closed: state.closed_at(id),
        };
        self.buckets.insert(id, Arc::new(bucket));
    }

    /// Copies the access key's own rows from `state`. A key that still exists keeps its links.
    fn update_key(&mut self, state: &ControlState, id: KeyId) {
        let before = self.keys.remove(&id).map(Arc::unwrap_or_clone);
        let key = match state.keys.get(&id) {
            Some(Lifetime::Live(key)) => key,
            Some(Lifetime::Deleted) => {
                self.deleted_keys.insert(id);
                return;
            }
            None => return,
        };
        let (permissions, local_aliases) =
            before.map_or_default(|it| (it.permissions, it.local_aliases));
        let key = AccessKey {
            id,
            secret: key.secret.get().clone(),
            name: key.name.get().clone(),
            created_ms: key.created_ms,
            expires_ms: *key.expires_ms.get(),
            may_create_buckets: *key.may_create_buckets.get(),
            limits: state.limits_of(id),
            all_revoked: all_revoked(state, id),
            permissions,
            local_aliases,
        };
        self.keys.insert(id, Arc::new(key));
    }

    fn update_admin_token(&mut self, state: &ControlState, id: AdminTokenId) {
        let Some(token) = state.admin_tokens.get(&id).and_then(Lifetime::live) else {
            self.admin_tokens.remove(&id);
            return;
        };
        let token = AdminToken {
            id,
            secret_sha256: token.secret_sha256,
            name: token.name.get().clone(),
            created_ms: token.created_ms,
            expires_ms: *token.expires_ms.get(),
            scope: token.scope.get().clone(),
            creators: token.creators.clone(),
        };
        self.admin_tokens.insert(id, token);
    }

    /// Returns whether `link` is currently an alias of a bucket that has CORS rules.
    fn names_cors_rules(&self, link: &Link) -> bool {
        let id = match link {
            Link::GlobalAlias(alias) => self.global_aliases.get(alias),
            Link::LocalAlias(key, alias) => {
                let owner = self.keys.get(key);
                owner.and_then(|owner| owner.local_aliases.get(alias))
            }
            Link::Grant(..) => None,
        };
        id.is_some_and(|id| !self.cors_rules_of(*id).is_empty())
    }

    fn cors_rules_of(&self, id: BucketId) -> &[CorsRule] {
        let bucket = self.buckets.get(&id);
        bucket.map_or(&[], |bucket| &bucket.cors_rules)
    }

    /// Computes `local_cors_rules`. This visits all local aliases, because the aliases of any number
    /// of keys may have the same name.
    fn collect_local_cors_rules(&self, state: &ControlState) -> BTreeMap<Alias, Vec<CorsRule>> {
        let mut by_name: BTreeMap<&Alias, BTreeSet<&CorsRule>> = BTreeMap::new();
        for ((key, alias), target) in &state.local_aliases {
            let rules = target.get().map_or_default(|id| self.cors_rules_of(id));
            if !rules.is_empty() && self.keys.contains_key(key) {
                by_name.entry(alias).or_default().extend(rules);
            }
        }

        // The first matching rule applies. The global bucket's rules go first, so that a local
        // alias cannot override them.
        let with_global = |(name, local): (&Alias, BTreeSet<&CorsRule>)| {
            let id = self.global_aliases.get(name);
            let global = id.map_or_default(|id| self.cors_rules_of(*id));
            let rules = global.iter().chain(local).cloned().collect();
            (name.clone(), rules)
        };
        by_name.into_iter().map(with_global).collect()
    }
}

fn changed_buckets(delta: &ControlState) -> BTreeSet<BucketId> {
    let ids = delta.buckets.keys().chain(delta.closing.keys());
    ids.chain(delta.quotas.keys()).copied().collect()
}

fn changed_keys(state: &ControlState, delta: &ControlState) -> BTreeSet<KeyId> {
    if delta.revoked_up_to_ms.contains_key(&None) {
        return state.keys.keys().copied().collect();
    }
    let revoked = delta.revoked_up_to_ms.keys().flatten();
    let ids = delta.keys.keys().chain(delta.key_limits.keys());
    ids.chain(revoked).copied().collect()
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

fn insert_sorted<T: Ord>(list: &mut Vec<T>, entry: T) {
    if let Err(at) = list.binary_search(&entry) {
        list.insert(at, entry);
    }
}

fn remove_sorted<T: Ord>(list: &mut Vec<T>, entry: &T) {
    if let Ok(at) = list.binary_search(entry) {
        list.remove(at);
    }
}

fn remove_entry<T: Clone>(map: &mut ByBucketAndKey<T>, id: BucketId, key: KeyId) {
    if let Some(by_key) = map.get_mut(&id) {
        by_key.remove(&key);
        if by_key.is_empty() {
            map.remove(&id);
        }
    }
}
