//! Buckets and access keys as a backup holds them. They are encoded with postcard, fields in this
//! order.

use crate::limits::BUCKET_IDS_MAX;
use crate::record::encode;
use serde::{Deserialize, Serialize};
use sha2::{Digest, Sha256};
use std::collections::BTreeMap;
use std::num::NonZeroU64;
use troupe_base::ids::{BucketId, PartitionKey};
use troupe_causality::MarkerKeys;
use troupe_control::{
    AccessKey, Bucket, ControlSnapshot, CorsRule, Imported, Limits, Permissions, Prefixes, Quotas,
};
use troupe_quorum::message::HistoryEntry;

/// Every backup lists all buckets and keys, also one that holds the items of only some buckets. So
/// each shows what access was withdrawn before it.
#[derive(Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
pub(crate) struct Catalog {
    pub(crate) buckets: Vec<BucketEntry>,
    pub(crate) keys: Vec<KeyEntry>,
    /// A secret. With it, a restored cluster reads the stamps that this one has issued.
    pub(crate) marker_keys: Option<MarkerKeys>,
    /// See [`troupe_data_plane::ClusterHistory`]. The manifest has the rest.
    pub(crate) past_history: Vec<HistoryEntry>,
    /// After a clock was set back, temporary credentials may be dated later than the backup: up to
    /// this time.
    pub(crate) issued_ahead_ms: Option<u64>,
}

#[derive(Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct BucketEntry {
    pub(crate) id: BucketId,
    pub(crate) aliases: Vec<String>,
    /// The id of a key, and its name for the bucket.
    pub(crate) local_aliases: Vec<(String, String)>,
    pub(crate) grants: Vec<GrantEntry>,
    pub(crate) quotas: Quotas,
    pub(crate) cors_rules: Vec<CorsRule>,
    /// Whether a Garage manages it.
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
    /// Whether a Garage manages it, and so can revoke it.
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
            is_imported: control.imported.contains(&Imported::Key(key.id)),
            limits: key.limits,
        };
        Catalog {
            buckets: control
                .buckets()
                .into_iter()
                .map(|bucket| BucketEntry::of(control, bucket))
                .collect(),
            keys: control.keys().into_iter().map(key).collect(),
            marker_keys: with_secrets.then(|| control.token_key.marker_keys().clone()),
            past_history: Vec::new(),
            issued_ahead_ms: None,
        }
    }

    /// The bucket with this global alias or this id.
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

    /// Takes from the keys what they have lost by the time of a `later` catalog.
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

    /// Lowers the limits of the keys to those of a `later` catalog. Returns the keys that it has
    /// changed.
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

    /// Keeps these buckets, and the keys that have a permission on them or a name for them.
    pub(crate) fn narrow_to(&mut self, ids: &[BucketId]) {
        self.buckets.retain(|bucket| ids.contains(&bucket.id));
        self.keys
            .retain(|key| self.buckets.iter().any(|bucket| bucket.refers_to(key)));
    }

    /// Drops the secrets of the keys that a restore of these buckets does not need.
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

    /// Such as `read within "ann/", write`.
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
                .map(|(_, word, prefix)| match prefix {
                    Some(prefix) => format!("{word} within {:?}", prefix.as_str()),
                    None => word.to_owned(),
                });
        parts.collect::<Vec<_>>().join(", ")
    }
}

/// The lower one of each limit, where `None` is no limit.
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

/// Narrows `prefix` to what `other` also covers. Returns whether anything is left.
fn narrow(prefix: &mut Option<PartitionKey>, other: Option<&PartitionKey>) -> bool {
    let Some(other) = other else { return true };
    if prefix
        .as_ref()
        .is_none_or(|own| other.as_str().starts_with(own.as_str()))
    {
        *prefix = Some(other.clone());
    }
    prefix
        .as_ref()
        .is_some_and(|own| own.as_str().starts_with(other.as_str()))
}

impl KeyEntry {
    /// Its expiry, if that is earlier than `other_ms`, where `None` is never.
    pub(crate) fn expiry_before(&self, other_ms: Option<u64>) -> Option<u64> {
        self.expires_ms
            .filter(|own_ms| other_ms.is_none_or(|other_ms| *own_ms < other_ms))
    }
}

impl BucketEntry {
    /// A bucket that has nothing but a name.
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

    /// Its first global alias, or else its id.
    pub(crate) fn name(&self) -> String {
        self.aliases
            .first()
            .cloned()
            .unwrap_or_else(|| self.id.to_string())
    }

    pub(crate) fn is_nameless(&self) -> bool {
        self.aliases.is_empty() && self.local_aliases.is_empty()
    }

    /// Whether an interrupted restore may have left it. Only an imported bucket can lose its last
    /// name, so another one without any has never had one.
    pub(crate) fn may_be_unfinished(&self) -> bool {
        self.is_nameless() && !self.is_imported
    }

    /// The ids under which restores make it anew, in turn: a cluster never uses an id twice.
    pub(crate) fn successors(&self) -> impl Iterator<Item = BucketId> + use<> {
        let original = self.id;
        let name = self.name();
        (0..BUCKET_IDS_MAX).map(move |attempt| {
            BucketId(Sha256::digest(encode(&(original, &name, attempt))).into())
        })
    }

    /// Keeps only the permissions that are also among `later` ones.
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

    /// Takes these permissions from the grant of `key`.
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
            is_imported: control.imported.contains(&Imported::Bucket(bucket.id)),
        }
    }
}
