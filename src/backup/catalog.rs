//! The catalog: the bucket settings and access keys that a backup stores. The types are encoded
//! with postcard, so the order of their fields is part of the format.

use crate::limits::BUCKET_IDS_MAX;
use crate::record::encode;
use serde::{Deserialize, Serialize};
use sha2::{Digest, Sha256};
use std::collections::BTreeMap;
use std::num::NonZeroU64;
use troupe_base::ids::{BucketId, PartitionKey};
use troupe_causality::MarkerKeys;
use troupe_control::{
    AccessKey, Bucket, ControlSnapshot, CorsRule, Imported, Limits, PartitionScope, Permissions,
    Prefixes, Quotas,
};
use troupe_quorum::message::HistoryEntry;

/// The bucket settings and access keys of a cluster at the time of a backup.
///
/// The catalog lists all buckets and keys, even if the backup contains the items of only some
/// buckets. A restore can therefore learn from any later backup which access has been revoked.
#[derive(Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
pub(crate) struct Catalog {
    pub(crate) buckets: Vec<BucketEntry>,
    pub(crate) keys: Vec<KeyEntry>,
    /// The keys with which a restored cluster reads the seen markers and event ids that the
    /// original cluster issued. If the backup omits secrets or covers only selected buckets, these
    /// are the [portable keys](MarkerKeys::portable), or `None` if release 0.1.0 made the backup.
    pub(crate) marker_keys: Option<MarkerKeys>,
    /// The rarely changing `past` entries of the [`troupe_data_plane::ClusterHistory`]. The
    /// manifest stores the `current` entries.
    pub(crate) past_history: Vec<HistoryEntry>,
    /// The latest issue time that temporary credentials may have, in Unix milliseconds. Set only if
    /// that time is ahead of the cluster time, which happens after a clock has moved backwards.
    pub(crate) issued_ahead_ms: Option<u64>,
}

#[derive(Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct BucketEntry {
    pub(crate) id: BucketId,
    pub(crate) aliases: Vec<String>,
    /// The bucket's local aliases, as pairs of an access key id and the name that this key uses for
    /// the bucket.
    pub(crate) local_aliases: Vec<(String, String)>,
    pub(crate) grants: Vec<GrantEntry>,
    pub(crate) quotas: Quotas,
    pub(crate) cors_rules: Vec<CorsRule>,
    /// Whether the bucket was imported from Garage, which continues to manage its settings.
    pub(crate) is_imported: bool,
}

#[derive(Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct GrantEntry {
    pub(crate) key: String,
    pub(crate) permissions: Permissions,
    pub(crate) read_prefix: Option<PartitionKey>,
    pub(crate) write_prefix: Option<PartitionKey>,
}

#[derive(Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct KeyEntry {
    pub(crate) id: String,
    pub(crate) name: String,
    pub(crate) secret: Option<String>,
    pub(crate) expires_ms: Option<u64>,
    pub(crate) may_create_buckets: bool,
    /// Whether the access key was imported from Garage, which continues to manage the key and can
    /// revoke it.
    pub(crate) is_imported: bool,
    pub(crate) limits: Limits,
}

impl Catalog {
    pub(crate) fn of(control: &ControlSnapshot, with_secrets: bool) -> Catalog {
        let key = |key: &AccessKey| KeyEntry {
            id: key.id.to_string(),
            name: key.name.to_string(),
            secret: with_secrets.then(|| key.secret.reveal().to_owned()),
            expires_ms: key.expires_ms,
            may_create_buckets: key.may_create_buckets,
            is_imported: control.access.imported.contains(&Imported::Key(key.id)),
            limits: key.limits,
        };
        let marker_keys = control.token_key.marker_keys();
        Catalog {
            buckets: control
                .buckets()
                .into_iter()
                .map(|bucket| BucketEntry::of(control, bucket))
                .collect(),
            keys: control.keys().into_iter().map(key).collect(),
            marker_keys: Some(if with_secrets {
                marker_keys.clone()
            } else {
                marker_keys.portable()
            }),
            past_history: Vec::new(),
            issued_ahead_ms: None,
        }
    }

    /// Returns the bucket that has `name` as a global alias, or otherwise the bucket whose id is
    /// `name`.
    pub(crate) fn named(&self, name: &str) -> Option<&BucketEntry> {
        let aliased = self
            .buckets
            .iter()
            .find(|bucket| bucket.aliases.iter().any(|alias| alias == name));
        aliased.or_else(|| self.bucket(name.parse().ok()?))
    }

    pub(crate) fn bucket(&self, id: BucketId) -> Option<&BucketEntry> {
        self.buckets.iter().find(|bucket| bucket.id == id)
    }

    /// Applies to the access keys the restrictions that appear in the `later` catalog.
    ///
    /// Removes keys that `later` no longer lists. The remaining keys get the earlier of the two
    /// expiration times, may create buckets only if both catalogs allow it, and count as imported
    /// if either catalog says so.
    pub(crate) fn restrict_keys(&mut self, later: &Catalog) {
        let later: BTreeMap<&str, &KeyEntry> = later
            .keys
            .iter()
            .map(|key| (key.id.as_str(), key))
            .collect();
        self.keys.retain_mut(|key| {
            let Some(later) = later.get(key.id.as_str()) else {
                return false;
            };
            key.expires_ms = later.expiry_before(key.expires_ms).or(key.expires_ms);
            key.may_create_buckets &= later.may_create_buckets;
            key.is_imported |= later.is_imported;
            true
        });
    }

    /// Lowers each access key's rate and storage limits to the limits in the `later` catalog, where
    /// those are stricter. Returns the ids of the keys that changed.
    pub(crate) fn throttle_keys(&mut self, later: &Catalog) -> Vec<String> {
        let later: BTreeMap<&str, Limits> = later
            .keys
            .iter()
            .map(|key| (key.id.as_str(), key.limits))
            .collect();

        let mut throttled = Vec::new();
        for key in &mut self.keys {
            let later = later.get(key.id.as_str()).copied().unwrap_or_default();
            let limits = lower_limits(key.limits, later);
            if limits != key.limits {
                key.limits = limits;
                throttled.push(key.id.clone());
            }
        }
        throttled
    }

    /// Removes all buckets except `ids`, and all access keys that have neither a permission on a
    /// remaining bucket nor a local alias for one.
    pub(crate) fn narrow_to(&mut self, ids: &[BucketId]) {
        self.buckets.retain(|bucket| ids.contains(&bucket.id));
        self.keys
            .retain(|key| self.buckets.iter().any(|bucket| bucket.refers_to(key)));
    }

    /// Removes the secret of every access key that has neither a permission nor a local alias for
    /// any of the buckets `ids`. A restore of these buckets does not need such secrets.
    pub(crate) fn narrow_secrets_to(&mut self, ids: &[BucketId]) {
        let held: Vec<&BucketEntry> = self
            .buckets
            .iter()
            .filter(|bucket| ids.contains(&bucket.id))
            .collect();
        for key in &mut self.keys {
            if !held.iter().any(|bucket| bucket.refers_to(key)) {
                key.secret = None;
            }
        }
    }
}

impl GrantEntry {
    pub(crate) fn new(key: String, (permissions, prefixes): (Permissions, Prefixes)) -> GrantEntry {
        GrantEntry {
            key,
            permissions,
            read_prefix: prefixes.read,
            write_prefix: prefixes.write,
        }
    }

    /// Formats the permissions and their prefixes for display, for example
    /// `read within "ann/", write`.
    pub(crate) fn describe(&self) -> String {
        let Permissions { read, write, owner } = self.permissions;
        let parts = [
            (read, "read", &self.read_prefix),
            (write, "write", &self.write_prefix),
            (owner, "owner", &None),
        ];
        let parts =
            parts
                .into_iter()
                .filter(|(is_given, ..)| *is_given)
                .map(|(_, word, prefix)| {
                    match prefix
                        .as_ref()
                        .map(|it| PartitionScope::of_prefix(it.as_str()))
                    {
                        Some(PartitionScope::Under(prefix)) => format!("{word} within {prefix:?}"),
                        Some(PartitionScope::One(key)) => format!("{word} only {key:?}"),
                        None => word.to_owned(),
                    }
                });
        parts.collect::<Vec<_>>().join(", ")
    }
}

/// Returns the stricter value of each limit in `first` and `second`. A limit of `None` means
/// unlimited.
fn lower_limits(first: Limits, second: Limits) -> Limits {
    let lower = |limit: fn(Limits) -> Option<NonZeroU64>| {
        [first, second].into_iter().filter_map(limit).min()
    };
    Limits {
        requests_per_second: lower(|limits| limits.requests_per_second),
        bytes_per_second: lower(|limits| limits.bytes_per_second),
        stored_bytes: lower(|limits| limits.stored_bytes),
    }
}

/// Narrows `prefix` to the partition keys that the prefix `other` also matches. `None` matches all
/// keys. Returns `false` if the two prefixes have no key in common.
fn narrow(prefix: &mut Option<PartitionKey>, other: Option<&PartitionKey>) -> bool {
    let own = PartitionScope::of_permission(prefix.as_ref());
    let both = own.intersection(PartitionScope::of_permission(other));
    if let Some(both) = &both {
        *prefix = PartitionKey::new(both.name()).ok();
    }
    both.is_some()
}

impl KeyEntry {
    /// Returns the access key's expiration time if it is earlier than `other_ms`, and otherwise
    /// `None`. An `other_ms` of `None` means "never expires".
    pub(crate) fn expiry_before(&self, other_ms: Option<u64>) -> Option<u64> {
        self.expires_ms
            .filter(|own_ms| other_ms.is_none_or(|other_ms| *own_ms < other_ms))
    }
}

impl BucketEntry {
    /// Creates an entry for a bucket with one global alias, and no grants, quotas or CORS rules.
    pub(crate) fn new(id: BucketId, alias: String) -> BucketEntry {
        let (local_aliases, grants, quotas, cors_rules) = Default::default();
        BucketEntry {
            id,
            aliases: vec![alias],
            local_aliases,
            grants,
            quotas,
            cors_rules,
            is_imported: false,
        }
    }

    /// Returns the bucket's first global alias, or its id if it has no global alias.
    pub(crate) fn name(&self) -> String {
        self.aliases
            .first()
            .cloned()
            .unwrap_or_else(|| self.id.to_string())
    }

    pub(crate) fn is_nameless(&self) -> bool {
        self.aliases.is_empty() && self.local_aliases.is_empty()
    }

    /// Returns whether the bucket may have been left behind by an interrupted restore: it has no
    /// alias and is not imported.
    ///
    /// Only an imported bucket can lose its last alias, so such a bucket never had an alias, and a
    /// restore adds the aliases last.
    pub(crate) fn may_be_unfinished(&self) -> bool {
        self.is_nameless() && !self.is_imported
    }

    /// Returns the deterministic sequence of ids that a restore tries when it recreates or copies
    /// this bucket. New ids are needed because a cluster never reuses a bucket id.
    pub(crate) fn successors(&self) -> impl Iterator<Item = BucketId> + use<> {
        let original = self.id;
        let name = self.name();
        (0..BUCKET_IDS_MAX).map(move |attempt| {
            BucketId(Sha256::digest(encode(&(original, &name, attempt))).into())
        })
    }

    /// Intersects the bucket's grants with the `later` grants, including their prefixes. Removes
    /// grants that have no permission left.
    pub(crate) fn restrict_grants(&mut self, later: &[GrantEntry]) {
        self.grants.retain_mut(|grant| {
            let Some(later) = later.iter().find(|later| later.key == grant.key) else {
                return false;
            };
            let held = &mut grant.permissions;
            held.read &= later.permissions.read
                && narrow(&mut grant.read_prefix, later.read_prefix.as_ref());
            held.write &= later.permissions.write
                && narrow(&mut grant.write_prefix, later.write_prefix.as_ref());
            held.owner &= later.permissions.owner;
            held.any()
        });
    }

    /// Removes the permissions `taken` from the grant of the access key `key`, and removes the
    /// grant if no permission is left.
    pub(crate) fn take_away(&mut self, key: &str, taken: Permissions) {
        self.grants.retain_mut(|grant| {
            let held = &mut grant.permissions;
            if grant.key == key {
                held.read &= !taken.read;
                held.write &= !taken.write;
                held.owner &= !taken.owner;
            }
            held.any()
        });
    }

    fn refers_to(&self, key: &KeyEntry) -> bool {
        self.grants.iter().any(|grant| grant.key == key.id)
            || self.local_aliases.iter().any(|(id, _)| *id == key.id)
    }

    fn of(control: &ControlSnapshot, bucket: &Bucket) -> BucketEntry {
        let grants = bucket.keys.iter().filter_map(|key| {
            Some(GrantEntry::new(
                key.to_string(),
                control.key_by_id(*key)?.grant(bucket.id)?.clone(),
            ))
        });
        BucketEntry {
            id: bucket.id,
            aliases: bucket
                .global_aliases
                .iter()
                .map(ToString::to_string)
                .collect(),
            local_aliases: bucket
                .local_aliases
                .iter()
                .map(|(key, alias)| (key.to_string(), alias.to_string()))
                .collect(),
            grants: grants.collect(),
            quotas: bucket.quotas,
            cors_rules: bucket.cors_rules.clone(),
            is_imported: control
                .access
                .imported
                .contains(&Imported::Bucket(bucket.id)),
        }
    }
}
