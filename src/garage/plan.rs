//! Plans an import: a pure function that compares Garage's state with Troupe's, and returns the
//! changes that make Troupe match Garage.

use crate::limits::DECREE_CHANGES_MAX;
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, BTreeSet};
use std::error::Error;
use troupe_base::ids::BucketId;
use troupe_base::limits::CONTROL_TEXT_BYTES_MAX;
use troupe_control::{
    Alias, ControlSnapshot, CorsRule, ImportChange, Imported, KeyId, Permissions, check_cors_rules,
};
use troupe_store::BUCKET_TAG_BYTES;

/// The expiration time that marks an imported key as revoked because Garage no longer has it. The
/// key is expired instead of deleted, because a deletion could not be undone.
pub(crate) const REVOKED_MS: u64 = 0;

#[derive(Default)]
pub(crate) struct Plan {
    /// The changes that remove access: earlier expiration times and denied permissions.
    pub(crate) revocations: Vec<ImportChange>,
    /// All changes that are not in `revocations`, ordered so that each change comes after the
    /// changes that it depends on.
    pub(crate) others: Vec<ImportChange>,
    /// A message for each key, bucket or alias that cannot be imported, with the reason. These do
    /// not block the other changes.
    pub(crate) refusals: Vec<String>,
    /// The buckets that Garage lists and that will be imported buckets in Troupe once the plan is
    /// applied.
    pub(crate) buckets: BTreeSet<BucketId>,
}

impl Plan {
    pub(crate) fn of(garage: &GarageState, troupe: &ControlSnapshot) -> Plan {
        let tags = troupe
            .access
            .bucket_ids
            .iter()
            .map(|id| id.0[..BUCKET_TAG_BYTES].to_vec())
            .collect();
        let mut planner = Planner {
            troupe,
            tags,
            grants: BTreeMap::new(),
            plan: Plan::default(),
        };

        for (id, bucket) in &garage.buckets {
            if let Err(reason) = planner.bucket(id, bucket) {
                planner.plan.refusals.push(format!(
                    "bucket {:?}: {reason}",
                    bucket.aliases.first().unwrap_or(id)
                ));
            }
        }

        // A key is revoked if Garage no longer has it, and also if it cannot be imported.
        for (id, key) in garage.keys.iter().chain(&unread_keys(garage, troupe)) {
            match key.as_ref().map(|key| planner.key(id, key)) {
                Some(Ok(())) => continue,
                Some(Err(reason)) => planner.plan.refusals.push(format!("key {id:?}: {reason}")),
                None => {}
            }
            planner.revoke(id);
        }

        planner.aliases(garage);
        debug_assert!(
            planner
                .plan
                .revocations
                .iter()
                .all(|change| matches!(change, ImportChange::Expire(..) | ImportChange::Deny(..))),
            "the decrees of revocations hold no other change"
        );
        planner.plan
    }

    /// Splits the changes into groups, each of which is applied as one control-plane command
    /// (decree).
    ///
    /// Revocations come first and have their own groups, so that no other change can make them
    /// fail. A change of CORS rules ends its group, because the rules can be large.
    pub(crate) fn decrees(&self) -> impl Iterator<Item = &[ImportChange]> {
        let others = self
            .others
            .split_inclusive(|change| matches!(change, ImportChange::Cors(..)));
        [self.revocations.as_slice()]
            .into_iter()
            .chain(others)
            .flat_map(|changes| changes.chunks(DECREE_CHANGES_MAX))
    }
}

type Refusal = Box<dyn Error>;

/// A bucket alias, paired with the access key that owns it if it is a local alias, or with `None`
/// if it is global.
type Name = (Option<KeyId>, Alias);

struct Planner<'a> {
    troupe: &'a ControlSnapshot,
    /// The bucket id prefixes (the first `BUCKET_TAG_BYTES` bytes) that are already taken. Each
    /// bucket needs a unique prefix.
    tags: BTreeSet<Vec<u8>>,
    /// For each imported key that has been planned so far, the grants that Garage gives it, by
    /// bucket.
    grants: BTreeMap<KeyId, BTreeMap<BucketId, Permissions>>,
    plan: Plan,
}

impl Planner<'_> {
    fn is_imported(&self, id: BucketId) -> bool {
        self.plan.buckets.contains(&id)
            || self.troupe.bucket(id).is_some()
                && self.troupe.access.imported.contains(&Imported::Bucket(id))
    }

    fn bucket(&mut self, id: &str, wanted: &GarageBucket) -> Result<(), Refusal> {
        let id: BucketId = id.parse().map_err(|_| "its id is not 64 hex digits")?;
        let present = self.troupe.bucket(id);

        // A matching id does not prove that this is the same bucket, because ids are not secret.
        // Rely on the imported flag, which a restore preserves.
        if present.is_some() && !self.is_imported(id) {
            return Err(
                "its id is that of a bucket that was created in Troupe: check that this is your Garage"
                    .into(),
            );
        }
        if present.is_none() {
            let is_tag_free = self.tags.insert(id.0[..BUCKET_TAG_BYTES].to_vec());
            if !is_tag_free {
                return Err(if self.troupe.access.bucket_ids.contains(&id) {
                    "it was deleted in Troupe: run `troupe bucket undelete` within a day, or delete it in Garage too".into()
                } else {
                    "its id begins like that of another bucket: recreate it in Garage".into()
                });
            }
            self.plan.others.push(ImportChange::Bucket(id));
        }
        self.plan.buckets.insert(id);

        let held = present.map_or(&[][..], |bucket| &bucket.cors_rules);
        if let Some(rules) = wanted.cors_rules.as_deref().filter(|rules| *rules != held) {
            check_cors_rules(rules)
                .map_err(|error| format!("{error}: change the rules in Garage"))?;
            self.plan
                .others
                .push(ImportChange::Cors(id, rules.to_vec()));
        }
        Ok(())
    }

    /// Plans the changes that make Troupe's access key `id` and its grants match `wanted`, or
    /// returns the reason why the key cannot be imported.
    ///
    /// An existing key with the same id and secret is treated as the same key, even if it was added
    /// manually or restored from a backup.
    fn key(&mut self, id: &str, wanted: &GarageKey) -> Result<(), Refusal> {
        let id = id.parse()?;
        let secret = wanted.secret.parse()?;
        let name = printable(&wanted.name).parse()?;
        let GarageKey {
            expires_ms,
            may_create_buckets,
            ..
        } = *wanted;

        if self.troupe.access.deleted_keys.contains(&id) {
            return Err(
                "it was deleted in Troupe, which never uses an id again: replace it in Garage"
                    .into(),
            );
        }
        let present = self.troupe.key_by_id(id);
        if present.is_some_and(|key| key.secret != secret) {
            return Err(
                "Troupe has a key of this id with another secret: replace it in Garage".into(),
            );
        }

        let imported = present.filter(|_| self.troupe.access.imported.contains(&Imported::Key(id)));
        // Do not extend the lifetime of a key that an operator has disabled in Troupe, because its
        // secret may have leaked.
        let own_end = present
            .filter(|_| imported.is_none())
            .and_then(|key| key.expires_ms);
        if own_end.is_some_and(|ms| ms < expires_ms.unwrap_or(u64::MAX)) {
            return Err(
                "it was created in Troupe, and expires sooner there: change that with `troupe key set`"
                    .into(),
            );
        }

        // An earlier expiration time removes access, so it belongs to the revocations.
        let sooner = imported.and_then(|key| expires_ms.filter(|ms| !key.is_expired(*ms)));
        self.plan
            .revocations
            .extend(sooner.map(|ms| ImportChange::Expire(id, ms)));

        let held =
            imported.map(|key| (&key.name, sooner.or(key.expires_ms), key.may_create_buckets));
        if held != Some((&name, expires_ms, may_create_buckets)) {
            self.plan.others.push(ImportChange::Key {
                id,
                secret,
                name,
                expires_ms,
                may_create_buckets,
            });
        }

        self.grant(
            id,
            wanted
                .grants
                .iter()
                .filter_map(|(id, grant)| Some((id.parse().ok()?, *grant)))
                .collect(),
        );
        Ok(())
    }

    fn revoke(&mut self, id: &str) {
        if let Some(key) = self
            .troupe
            .key(id)
            .filter(|key| self.troupe.access.imported.contains(&Imported::Key(key.id)))
        {
            if !key.is_expired(REVOKED_MS) {
                self.plan
                    .revocations
                    .push(ImportChange::Expire(key.id, REVOKED_MS));
            }
            self.grant(key.id, BTreeMap::new());
        }
    }

    fn grant(&mut self, key: KeyId, grants: BTreeMap<BucketId, Permissions>) {
        let present = self.troupe.key_by_id(key);
        let buckets = present
            .iter()
            .flat_map(|key| key.buckets())
            .chain(grants.keys().copied());
        for id in buckets
            .filter(|id| self.is_imported(*id))
            .collect::<BTreeSet<_>>()
        {
            let held = present.map_or_default(|key| key.permissions(id));
            let wanted = grants.get(&id).copied().unwrap_or_default();

            // A denial must follow the changes that mark its key and its bucket as imported, so it
            // goes with the revocations only if both are marked already.
            let is_marked = [Imported::Key(key), Imported::Bucket(id)]
                .iter()
                .all(|mark| self.troupe.access.imported.contains(mark));
            let denials = if is_marked {
                &mut self.plan.revocations
            } else {
                &mut self.plan.others
            };
            denials.extend(without(held, wanted).map(|lost| ImportChange::Deny(key, id, lost)));
            self.plan
                .others
                .extend(without(wanted, held).map(|gained| ImportChange::Allow(key, id, gained)));
        }

        self.grants.insert(key, grants);
    }

    fn aliases(&mut self, garage: &GarageState) {
        let mut wanted = self.wanted_aliases(garage);
        for bucket in self.troupe.buckets() {
            let global = bucket
                .global_aliases
                .iter()
                .map(|alias| (None, alias.clone()));
            let local = bucket
                .local_aliases
                .iter()
                .map(|(key, alias)| (Some(*key), alias.clone()));
            for name in global.chain(local) {
                let target = wanted.remove(&name);
                let (key, alias) = name;
                match target {
                    Some(id) if id == bucket.id => {}
                    Some(_) if !self.is_imported(bucket.id) => self.plan.refusals.push(format!(
                        "the name `{alias}` belongs to a bucket that was created in Troupe: give that one another name with \
                         `troupe bucket alias`, and free this one with `troupe bucket unalias`"
                    )),
                    None if !self.loses_alias(key, bucket.id, garage) => {}
                    _ => self.plan.others.push(ImportChange::Alias(key, alias, target)),
                }
            }
        }

        // No bucket in Troupe has the remaining aliases yet.
        self.plan.others.extend(
            wanted
                .into_iter()
                .map(|((key, alias), id)| ImportChange::Alias(key, alias, Some(id))),
        );
    }

    /// Returns whether to remove an alias of the bucket `id` that Garage does not list. `key` is
    /// the owner of a local alias, or `None` for a global alias.
    ///
    /// If Garage no longer lists the bucket itself, the bucket keeps its global aliases, so that
    /// its items can still be found. A local alias of such a bucket would hide a new global alias,
    /// so it is removed together with the key's grant, unless Garage's list of buckets is
    /// incomplete.
    fn loses_alias(&self, key: Option<KeyId>, id: BucketId, garage: &GarageState) -> bool {
        let is_listed = self.plan.buckets.contains(&id);
        let Some(key) = key else { return is_listed };
        let is_gone = !garage.are_buckets_cut && self.is_imported(id);
        self.grants
            .get(&key)
            .is_some_and(|grants| is_listed || is_gone && !grants.contains_key(&id))
    }

    fn wanted_aliases(&mut self, garage: &GarageState) -> BTreeMap<Name, BucketId> {
        let mut wanted = BTreeMap::new();
        for (id, bucket) in &garage.buckets {
            let Some(id) = id.parse().ok().filter(|id| self.plan.buckets.contains(id)) else {
                continue;
            };
            let local = bucket.local_aliases.iter().filter_map(|(key, alias)| {
                key.parse()
                    .ok()
                    .filter(|key| self.grants.contains_key(key))
                    .map(|key| (Some(key), alias))
            });

            let global = bucket.aliases.iter().map(|alias| (None, alias));
            for (key, text) in global.chain(local) {
                match text.parse::<Alias>() {
                    Ok(alias) => _ = wanted.insert((key, alias), id),
                    Err(error) => {
                        self.plan.refusals.push(format!(
                            "the name {text:?} of the bucket {id}: {error}. Replace it in Garage"
                        ));
                    }
                }
            }
        }
        wanted
    }
}

/// Reconstructs the imported keys that Garage has listed but that were not read individually.
/// Starts from each key's state in Troupe, and applies what the key list and the per-bucket grants
/// report.
///
/// Revoked keys are omitted, because a key is reactivated only after its secret has been read from
/// Garage.
fn unread_keys(
    garage: &GarageState,
    troupe: &ControlSnapshot,
) -> BTreeMap<String, Option<GarageKey>> {
    let unread = garage
        .listed_keys
        .iter()
        .filter(|(id, _)| !garage.keys.contains_key(*id));
    let unread = unread.filter_map(|(id, listed)| {
        let key = troupe.key(id).filter(|key| {
            troupe.access.imported.contains(&Imported::Key(key.id)) && !key.is_expired(REVOKED_MS)
        })?;
        let KeySummary {
            name,
            expires_ms,
            may_create_buckets,
            grants,
        } = listed.clone();

        let held = || {
            key.buckets()
                .map(|id| (id.to_string(), key.permissions(id)))
                .collect()
        };
        let mut grants = grants.unwrap_or_else(held);
        // The grants on buckets that were read are replaced below.
        grants.retain(|id, _| !garage.grants.contains_key(id));

        let secret = key.secret.reveal().to_owned();
        let may_create_buckets = may_create_buckets.unwrap_or(key.may_create_buckets);
        Some((
            id.clone(),
            Some(GarageKey {
                secret,
                name,
                expires_ms,
                may_create_buckets,
                grants,
            }),
        ))
    });

    let mut keys: BTreeMap<_, _> = unread.collect();
    for (bucket, grants) in &garage.grants {
        for (id, grant) in grants {
            if let Some(Some(key)) = keys.get_mut(id) {
                key.grants.insert(bucket.clone(), *grant);
            }
        }
    }
    keys
}

/// Returns the permissions in `all` that are not in `part`, or `None` if there are none.
fn without(all: Permissions, part: Permissions) -> Option<Permissions> {
    let rest = Permissions {
        read: all.read && !part.read,
        write: all.write && !part.write,
        owner: all.owner && !part.owner,
    };
    rest.any().then_some(rest)
}

/// Converts a key's name in Garage to a name that Troupe accepts: truncates it, replaces control
/// characters, and substitutes a default for an empty name. Garage allows any name, and a name
/// should not prevent the import of a key.
fn printable(name: &str) -> String {
    match &name[..name.floor_char_boundary(CONTROL_TEXT_BYTES_MAX)] {
        "" => "Unnamed key".to_owned(),
        name => name.replace(char::is_control, " "),
    }
}

/// The access keys and buckets that were read from Garage. The state can be partial: the absence of
/// a key or bucket does not mean that it was deleted.
#[derive(Clone, Default, Serialize, Deserialize)]
#[cfg_attr(test, derive(Debug))]
pub struct GarageState {
    /// Troupe's import revision from before Garage was read. The state cannot be applied if another
    /// import has incremented the revision since.
    pub(crate) revision: u64,
    /// The access keys that were read individually, by id. `None` means that Garage responded that
    /// the key does not exist.
    pub keys: BTreeMap<String, Option<GarageKey>>,
    /// The buckets that Garage listed, by id.
    pub buckets: BTreeMap<String, GarageBucket>,
    /// Summaries from Garage's list of access keys, by id. An already imported key that was not
    /// read individually (into `keys`) is updated from its summary and from `grants`.
    pub(crate) listed_keys: BTreeMap<String, KeySummary>,
    /// The complete permissions on each bucket whose grants were read, by bucket id and then by
    /// access key id.
    pub(crate) grants: BTreeMap<String, Grants>,
    /// Whether the list of keys is incomplete, so that `listed_keys` may lack keys that exist in
    /// Garage.
    pub(crate) are_keys_cut: bool,
    /// Whether the list of buckets is incomplete, so that `buckets` may lack buckets that exist in
    /// Garage.
    pub(crate) are_buckets_cut: bool,
}

/// Either the permissions of one access key by bucket id, or the permissions on one bucket by
/// access key id.
pub(crate) type Grants = BTreeMap<String, Permissions>;

/// An access key's entry in one of Garage's key lists. `may_create_buckets` and `grants` are set
/// only if the entry comes from `ListKeysInfo`.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub(crate) struct KeySummary {
    pub(crate) name: String,
    pub(crate) expires_ms: Option<u64>,
    pub(crate) may_create_buckets: Option<bool>,
    pub(crate) grants: Option<Grants>,
}

/// An access key as read from Garage. It implements `Debug` only in tests, because it contains the
/// secret.
#[derive(Clone, Serialize, Deserialize)]
#[cfg_attr(test, derive(Debug))]
pub struct GarageKey {
    /// The secret with which the key's requests are signed.
    pub secret: String,
    /// The display name, which may be empty.
    pub name: String,
    /// The expiration time, in milliseconds since 1970.
    pub expires_ms: Option<u64>,
    pub may_create_buckets: bool,
    /// All permissions of the key, by bucket id.
    pub grants: BTreeMap<String, Permissions>,
}

/// A bucket as read from Garage. Quotas are not imported, because Garage's quotas count only S3
/// objects.
#[derive(Clone, Default, Serialize, Deserialize)]
#[cfg_attr(test, derive(Debug))]
pub struct GarageBucket {
    /// The bucket's global aliases.
    pub aliases: Vec<String>,
    /// The bucket's local aliases, as pairs of an access key id and the name that this key uses for
    /// the bucket.
    pub local_aliases: Vec<(String, String)>,
    /// The bucket's CORS rules, or `None` if they were not read from Garage.
    pub cors_rules: Option<Vec<CorsRule>>,
}
