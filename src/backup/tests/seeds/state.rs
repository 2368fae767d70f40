//! A simple model of what a cluster contains, and of how a restore changes that. It follows
//! `docs/reference/backups.md`, and shares only the choice of new ids with the production code.

use crate::catalog::BucketEntry;
use crate::limits::LISTED_ITEMS_MAX;
use crate::repository::names::Manifest;
use crate::{BackupTime, PartitionFilter, RestoreCounts, RestoreMode, RestoreOptions, RestoreTime};
use std::collections::{BTreeMap, BTreeSet};
use std::num::NonZeroU64;
use std::rc::Rc;
use troupe_base::ids::BucketId;
use troupe_control::{CorsRule, Limits, Quotas};

/// The sorted siblings of each item that has a value. A sibling is a deletion, or bytes and their
/// expiry.
pub(super) type Items = BTreeMap<(String, String), Vec<Option<(Vec<u8>, Option<u64>)>>>;

/// For a key and `read`, `write` or `owner`, the prefix of that right.
pub(super) type Rights = BTreeMap<(String, &'static str), String>;

#[derive(Clone, PartialEq, Debug, Default)]
pub(super) struct State {
    pub(super) buckets: BTreeMap<BucketId, Bucket>,
    pub(super) keys: BTreeMap<String, Key>,
    pub(super) deleted_keys: BTreeSet<String>,
    /// With the rights that they had last.
    pub(super) deleted_buckets: BTreeMap<BucketId, Rights>,
}

#[derive(Clone, PartialEq, Debug, Default)]
pub(super) struct Bucket {
    pub(super) names: BTreeSet<String>,
    /// A key, and its name for the bucket.
    pub(super) local_names: BTreeSet<(String, String)>,
    pub(super) rights: Rights,
    /// The rights that an operator has denied, and that the keys still lack.
    pub(super) denied: BTreeSet<(String, &'static str)>,
    pub(super) quotas: Quotas,
    pub(super) cors_rules: Vec<CorsRule>,
    pub(super) is_imported: bool,
    /// The bucket whose history it has adopted.
    pub(super) origin: Option<BucketId>,
    pub(super) items: Items,
}

#[derive(Clone, PartialEq, Debug)]
pub(super) struct Key {
    pub(super) name: String,
    pub(super) secret: String,
    pub(super) expires_ms: Option<u64>,
    pub(super) may_create_buckets: bool,
    pub(super) limits: Limits,
    pub(super) is_imported: bool,
    /// Whether the present step has revoked its temporary credentials.
    pub(super) is_signed_out: bool,
}

/// A backup that is listed.
#[derive(Clone)]
pub(super) struct Point {
    pub(super) manifest: Manifest,
    pub(super) state: Rc<State>,
    /// The buckets whose items it holds.
    pub(super) held: BTreeSet<BucketId>,
    pub(super) is_whole: bool,
    pub(super) is_continuous: bool,
    pub(super) has_secrets: bool,
    pub(super) has_secret_marker_keys: bool,
    /// The number of the key to which it is encrypted.
    pub(super) key: Option<usize>,
}

/// What a restore does, and announces.
#[derive(Default)]
pub(super) struct RunResult {
    pub(super) state: State,
    /// For each bucket: whether it is new, and what happens to its items.
    pub(super) buckets: Vec<(bool, RestoreCounts, Vec<[String; 3]>)>,
    pub(super) created_keys: Vec<String>,
    /// Whether `--bucket` creates one that has no name in the backup. If that is interrupted, a
    /// second run takes the bucket for finished, as the reference warns.
    pub(super) creates_a_nameless_bucket: bool,
    /// For each bucket, the number of expiring items and jobs that are left out.
    pub(super) left_out: Vec<u64>,
    /// A part of the error if the restore can be planned, but is refused for lack of a mode.
    pub(super) lacks_mode: Option<&'static str>,
    /// Parts of warnings.
    pub(super) warnings: Vec<String>,
    /// The rules that have decided something.
    pub(super) effects: Vec<&'static str>,
}

impl State {
    /// The bucket with this name or id.
    pub(super) fn named(&self, name: &str) -> Option<BucketId> {
        let mut buckets = self.buckets.iter();
        let found = buckets.find(|(id, it)| it.names.contains(name) || id.to_string() == name);
        found.map(|(id, _)| *id)
    }
}

impl Bucket {
    pub(super) fn refers_to(&self, key: &str) -> bool {
        self.rights.keys().any(|(id, _)| id == key)
            || self.local_names.iter().any(|(id, _)| id == key)
    }

    fn is_nameless(&self) -> bool {
        self.names.is_empty() && self.local_names.is_empty()
    }

    /// Whether it looks as an interrupted restore leaves it. So does a bucket that had only local
    /// names, if it was restored without their keys.
    fn looks_unfinished(&self) -> bool {
        self.is_nameless() && !self.is_imported
    }
}

/// Without the values that have expired by now.
pub(super) fn unexpired(mut items: Items) -> Items {
    let now_ms = BackupTime::now().0;
    let lasts = |(_, expiry): &(Vec<u8>, Option<u64>)| expiry.is_none_or(|ms| ms > now_ms);
    items.retain(|_, values| {
        values.retain(|value| value.as_ref().is_none_or(lasts));
        values.iter().any(Option::is_some)
    });
    items
}

/// The place of the backup that a restore of `bucket` takes, and the bucket's id in it. The error
/// is a part of the refusal's text.
pub(super) fn choose(
    points: &[Point],
    at: BackupTime,
    bucket: Option<&str>,
    present: &State,
    is_authentic: impl Fn(&Point) -> bool,
) -> Result<(usize, Option<BucketId>), String> {
    let mut candidates: Vec<_> = points.iter().enumerate().collect();
    candidates.retain(|(_, point)| point.manifest.time <= at);
    candidates.sort_by_key(|(_, point)| point.manifest.time == at);

    for (place, point) in candidates.into_iter().rev() {
        if !is_authentic(point) {
            return Err("is not authentic".to_owned());
        }
        let held = |id: Option<BucketId>| id.filter(|id| point.held.contains(id));
        let id =
            bucket.and_then(|name| held(point.state.named(name)).or(held(present.named(name))));
        match bucket {
            _ if id.is_some() => return Ok((place, id)),
            _ if !point.is_whole => {}
            None => return Ok((place, None)),
            Some(name) => {
                let time = point.manifest.time;
                return Err(format!("the backup of {time} has no bucket `{name}`"));
            }
        }
    }
    Err(match bucket {
        Some(name) => format!("has no backup of the bucket `{name}`"),
        None => "has no backup of the whole cluster".to_owned(),
    })
}

/// The restore of the first of `points`, which the others follow.
pub(super) struct Restoration<'a> {
    pub(super) points: &'a [Point],
    pub(super) bucket: Option<BucketId>,
    pub(super) options: &'a RestoreOptions,
    pub(super) present: &'a State,
    pub(super) is_same_cluster: bool,
    /// Whether the repository is marked as used by two copies of the cluster.
    pub(super) is_forked: bool,
}

/// One bucket of the backup, and where it goes.
struct Part {
    source: BucketId,
    name: String,
    settings: Bucket,
    existing: Option<BucketId>,
    /// Whether it is created, or finished.
    is_new: bool,
    mode: RestoreMode,
}

impl Restoration<'_> {
    /// The error is a part of the refusal's text.
    pub(super) fn result(&self) -> Result<RunResult, &'static str> {
        let is_exact = self.options.at == Some(RestoreTime::At(self.points[0].manifest.time));
        if self.is_forked && !self.is_same_cluster && !is_exact {
            return Err("two copies of the cluster");
        }

        let sources = self.points[0].held.iter().copied();
        let sources = sources.filter(|id| self.bucket.is_none_or(|chosen| chosen == *id));
        let mut parts: Vec<Part> = sources.map(|id| self.part(id)).collect::<Result<_, _>>()?;
        if self.bucket.is_none() {
            self.check_empty(&parts)?;
        }

        let mut result = RunResult {
            state: self.present.clone(),
            creates_a_nameless_bucket: self.bucket.is_some()
                && parts[0].is_new
                && parts[0].settings.is_nameless(),
            ..RunResult::default()
        };
        let is_recreated = |part: &Part| part.is_new && self.options.into.is_none();
        if self.bucket.is_none() || parts.iter().any(is_recreated) {
            let mut keys = self.points[0].state.keys.clone();
            keys.retain(|id, _| self.bucket.is_none() || parts[0].settings.refers_to(id));
            if self.options.restores_revoked_access {
                for (id, key) in &keys {
                    let own_ms = self.present.keys.get(id).and_then(|own| own.expires_ms);
                    if earlier(own_ms, key.expires_ms) != key.expires_ms {
                        result.warnings.push(format!("{id} keeps its expiration"));
                    }
                }
            } else {
                self.keep_revoked(&mut keys, &mut parts, &mut result)?;
            }
            self.restore_keys(keys, &mut result);
        } else if self.options.restores_revoked_access {
            result.warnings.push("has no effect".to_owned());
        }

        let is_foreign = !self.is_same_cluster;
        let is_filtered = self.options.partitions != PartitionFilter::All;
        let warnings = [
            (is_foreign && self.bucket.is_some(), "of another cluster"),
            (
                is_filtered && parts.iter().any(is_recreated),
                "only the chosen partitions",
            ),
        ];
        let due = warnings.iter().filter(|(is_due, _)| *is_due);
        result
            .warnings
            .extend(due.map(|(_, text)| (*text).to_owned()));

        for part in parts {
            self.restore_bucket(part, &mut result);
        }
        Ok(result)
    }

    fn part(&self, source: BucketId) -> Result<Part, &'static str> {
        let present = self.present;
        let mut settings = self.points[0].state.buckets[&source].clone();
        if let Some(into) = &self.options.into {
            if present.named(into.as_str()).is_some() {
                return Err("is taken");
            }
            let settings = Bucket {
                names: [into.to_string()].into(),
                items: settings.items,
                ..Bucket::default()
            };
            return Ok(Part {
                source,
                name: into.to_string(),
                settings,
                existing: None,
                is_new: true,
                mode: self.options.mode.unwrap_or(RestoreMode::Missing),
            });
        }

        let given = self.options.bucket.clone().unwrap_or_default();
        if present.named(&given) == Some(source) && !present.buckets[&source].looks_unfinished() {
            settings.names.clone_from(&present.buckets[&source].names);
        }
        let name = settings.names.get(&given).or(settings.names.first());
        let name = name.cloned().unwrap_or_else(|| source.to_string());
        let successors = || BucketEntry::new(source, name.clone()).successors();
        let lacks_global_names = |id: &BucketId| {
            let bucket = present.buckets.get(id);
            bucket.is_some_and(|it| it.names.is_empty())
        };
        let existing = present
            .named(&name)
            .or(present.named(&source.to_string()))
            .or_else(|| successors().find(lacks_global_names));
        let is_namesake =
            existing.is_some_and(|id| id != source && successors().all(|it| it != id));
        if is_namesake && given == source.to_string() {
            return Err("now belongs to another one");
        }
        if existing.is_some_and(|id| present.buckets[&id].is_imported) && !settings.is_imported {
            return Err("Garage manages");
        }

        let unfinished = existing
            .map(|id| &present.buckets[&id])
            .filter(|it| it.looks_unfinished() && !settings.is_nameless());
        // No application can have written to it, so what it holds is of an earlier restore.
        let is_private =
            unfinished.is_some_and(|it| it.rights.is_empty()) && existing != Some(source);
        Ok(Part {
            source,
            name,
            settings,
            existing,
            is_new: existing.is_none() || unfinished.is_some(),
            mode: match is_private {
                true => RestoreMode::Exact,
                false => self.options.mode.unwrap_or(RestoreMode::Missing),
            },
        })
    }

    fn check_empty(&self, parts: &[Part]) -> Result<(), &'static str> {
        let is_in_the_way = |(id, bucket): (&BucketId, &Bucket)| {
            let sources = parts.iter().filter(|it| it.existing == Some(*id)).count();
            sources > 1 || (sources == 0 && !bucket.items.is_empty())
        };
        if self.is_same_cluster || self.present.buckets.iter().any(is_in_the_way) {
            return Err("new and empty cluster");
        }
        Ok(())
    }

    fn keep_revoked(
        &self,
        keys: &mut BTreeMap<String, Key>,
        parts: &mut [Part],
        result: &mut RunResult,
    ) -> Result<(), &'static str> {
        let later = &self.points[1..];
        if let Some(newest) = later.last() {
            if self.points[0].key.is_none() && newest.key.is_some() {
                return Err("later ones are");
            }
            keys.retain(|id, _| newest.state.keys.contains_key(id));
            for (id, key) in keys.iter_mut() {
                let last = &newest.state.keys[id];
                key.expires_ms = earlier(key.expires_ms, last.expires_ms);
                key.may_create_buckets &= last.may_create_buckets;
                key.is_imported |= last.is_imported;

                let limits = each_limit(key.limits, last.limits, |then, last| match (then, last) {
                    (Some(then), Some(last)) => Some(then.min(last)),
                    _ => then.or(last),
                });
                if limits != key.limits && !self.is_same_cluster {
                    key.limits = limits;
                    result.warnings.push(format!("{id} got lower limits"));
                    result.effects.push("a key stays throttled");
                }
            }
        }

        for part in parts {
            let last_backed_up = later.iter().rev().find_map(|Point { state, .. }| {
                let id = state.named(&part.source.to_string());
                Some(&state.buckets[&id.or(state.named(&part.name))?].rights)
            });
            let used: Vec<_> = part.ids(false).take_while(|id| self.is_used(*id)).collect();
            let deleted = &self.present.deleted_buckets;
            let when_deleted = used.iter().rev().find_map(|id| deleted.get(id));

            let rights = &mut part.settings.rights;
            let before = rights.clone();
            rights.retain(|(key, _), _| keys.contains_key(key));
            for bound in [last_backed_up, when_deleted].into_iter().flatten() {
                *rights = shared(rights, bound);
            }
            let related = used.iter().chain(&part.existing);
            let related = related.filter_map(|id| self.present.buckets.get(id));
            for right in related.flat_map(|bucket| &bucket.denied) {
                if rights.remove(right).is_some() {
                    result.effects.push("a right stays denied");
                }
            }
            for (right, _) in before
                .iter()
                .filter(|(it, at)| rights.get(*it) != Some(*at))
            {
                result.warnings.push(format!("{} has lost access", right.0));
                result.effects.push("a right stays revoked");
            }
        }
        Ok(())
    }

    fn restore_keys(&self, keys: BTreeMap<String, Key>, result: &mut RunResult) {
        for (id, key) in keys {
            if !result.state.keys.contains_key(&id) {
                if self.is_same_cluster || self.present.deleted_keys.contains(&id) {
                    result.warnings.push("stays deleted".to_owned());
                    result.effects.push("a key stays deleted");
                } else if self.points[0].has_secrets {
                    result.created_keys.push(id.clone());
                    result.state.keys.insert(id.clone(), key.clone());
                    result.effects.push("a key is created");
                } else {
                    result.warnings.push(format!("key import {id}"));
                }
            }

            let present = result.state.keys.get_mut(&id);
            if let Some(present) = present.filter(|_| !self.is_same_cluster) {
                present.limits = each_limit(present.limits, key.limits, Option::or);
                if earlier(present.expires_ms, key.expires_ms) != present.expires_ms {
                    present.expires_ms = key.expires_ms;
                    result.warnings.push(format!("{id} gets its expiration"));
                    result.effects.push("a key gets an earlier expiry");
                }
                present.is_imported |= key.is_imported;
                present.is_signed_out = true;
            }
        }
    }

    fn restore_bucket(&self, part: Part, result: &mut RunResult) {
        let unused = || {
            let mut ids = part.ids(self.options.into.is_some());
            ids.find(|id| !self.is_used(*id)).unwrap()
        };
        let id = part.existing.unwrap_or_else(unused);
        let mut bucket = result.state.buckets.remove(&id).unwrap_or_default();

        let wanted = unexpired(part.settings.items.clone());
        let differs_in_a_sibling = |(key, values): (_, &Vec<_>)| {
            let present = bucket.items.get(key);
            present.is_some_and(|it| it != values && it.iter().any(|it| values.contains(it)))
        };
        if wanted.iter().any(differs_in_a_sibling) {
            result.effects.push("an item differs only in some siblings");
        }

        let is_whole = self.options.partitions == PartitionFilter::All;
        let is_of_client = |(key, values)| !is_whole || wanted.get(key) != Some(values);
        let is_live =
            !part.is_new && (self.is_same_cluster || bucket.items.iter().any(is_of_client));
        if is_live && is_whole && self.options.mode.is_none() {
            result.lacks_mode = Some(match self.is_same_cluster {
                true => "is in use",
                false => "not from this backup",
            });
        }
        let leaves_out = is_live
            && part.mode != RestoreMode::Exact
            && self.bucket.is_some()
            && !self.options.restores_expiring_and_jobs;

        let (counts, listed, left_out) =
            self.restore_items(part.mode, leaves_out, &wanted, &mut bucket.items);
        result.left_out.push(left_out);
        result
            .effects
            .extend((left_out > 0).then_some("an item is left out"));
        let is_in_place = self.is_same_cluster && id == part.source;
        let is_complete = is_whole && counts.kept == 0 && left_out == 0;
        if is_complete && !is_in_place {
            bucket.origin = Some(part.source);
            result.effects.push("a history is adopted");
        }
        result.buckets.push((part.is_new, counts, listed));

        if part.is_new || self.bucket.is_none() {
            bucket.is_imported |= part.settings.is_imported && id == part.source;
            add_settings(&mut bucket, part.settings, &result.state);
        }
        result.state.buckets.insert(id, bucket);
    }

    fn restore_items(
        &self,
        mode: RestoreMode,
        leaves_out: bool,
        wanted: &Items,
        items: &mut Items,
    ) -> (RestoreCounts, Vec<[String; 3]>, u64) {
        let mut keys: BTreeSet<_> = wanted.keys().chain(items.keys()).cloned().collect();
        keys.retain(|key| is_selected(&self.options.partitions, key));

        let mut counts = RestoreCounts::default();
        let mut listed = Vec::new();
        let mut left_out = 0;
        for key in keys {
            let (count, action) = match (wanted.get(&key), items.get(&key)) {
                (_, None) => (&mut counts.added, Some("add")),
                (None, _) if mode == RestoreMode::Exact => (&mut counts.deleted, Some("delete")),
                (None, _) => continue,
                (wanted, present) if wanted == present => (&mut counts.unchanged, None),
                _ if mode == RestoreMode::Missing => (&mut counts.kept, None),
                _ => (&mut counts.changed, Some("change")),
            };
            let mut values = wanted.get(&key).into_iter().flatten().flatten();
            let is_transient =
                values.any(|(_, expiry)| expiry.is_some()) || key.1.starts_with("~job/");
            if leaves_out && is_transient && action.is_some() {
                left_out += 1;
                continue;
            }

            *count += 1;
            if let Some(action) = action {
                items.remove(&key);
                items.extend(wanted.get(&key).map(|values| (key.clone(), values.clone())));
                listed.push([key.0, key.1, action.to_owned()]);
            }
        }
        listed.truncate(LISTED_ITEMS_MAX);
        (counts, listed, left_out)
    }

    fn is_used(&self, id: BucketId) -> bool {
        self.present.buckets.contains_key(&id) || self.present.deleted_buckets.contains_key(&id)
    }
}

impl Part {
    fn ids(&self, is_copy: bool) -> impl Iterator<Item = BucketId> + use<> {
        let successors = BucketEntry::new(self.source, self.name.clone()).successors();
        (!is_copy)
            .then_some(self.source)
            .into_iter()
            .chain(successors)
    }
}

/// Gives `bucket` what it lacks, as far as the `rest` of its cluster allows.
fn add_settings(bucket: &mut Bucket, wanted: Bucket, rest: &State) {
    bucket.quotas.bytes_max = bucket.quotas.bytes_max.or(wanted.quotas.bytes_max);
    bucket.quotas.items_max = bucket.quotas.items_max.or(wanted.quotas.items_max);
    if bucket.cors_rules.is_empty() {
        bucket.cors_rules = wanted.cors_rules;
    }
    for (right, prefix) in wanted.rights {
        if rest.keys.contains_key(&right.0) {
            bucket.denied.remove(&right);
            bucket.rights.entry(right).or_insert(prefix);
        }
    }
    for name in wanted.local_names {
        let is_taken = rest
            .buckets
            .values()
            .any(|it| it.local_names.contains(&name));
        if rest.keys.contains_key(&name.0) && !is_taken {
            bucket.local_names.insert(name);
        }
    }
    let free = wanted
        .names
        .into_iter()
        .filter(|it| rest.named(it).is_none());
    bucket.names.extend(free);
}

/// What both allow.
fn shared(first: &Rights, second: &Rights) -> Rights {
    let covers = |wide: &str, narrow: &str| {
        let is_one = wide.ends_with(|it: char| it.is_ascii_alphanumeric() || !it.is_ascii());
        wide == narrow || (!is_one && narrow.starts_with(wide))
    };
    let mut shared = Rights::new();
    for (right, one) in first {
        match second.get(right) {
            Some(other) if covers(other, one) => shared.insert(right.clone(), one.clone()),
            Some(other) if covers(one, other) => shared.insert(right.clone(), other.clone()),
            _ => None,
        };
    }
    shared
}

fn each_limit(
    first: Limits,
    second: Limits,
    combine: fn(Option<NonZeroU64>, Option<NonZeroU64>) -> Option<NonZeroU64>,
) -> Limits {
    Limits {
        requests_per_second: combine(first.requests_per_second, second.requests_per_second),
        bytes_per_second: combine(first.bytes_per_second, second.bytes_per_second),
        stored_bytes: combine(first.stored_bytes, second.stored_bytes),
    }
}

/// `None` is never.
fn earlier(first_ms: Option<u64>, second_ms: Option<u64>) -> Option<u64> {
    first_ms.into_iter().chain(second_ms).min()
}

pub(super) fn is_selected(
    filter: &PartitionFilter,
    (partition, sort_key): &(String, String),
) -> bool {
    match filter {
        PartitionFilter::All => true,
        PartitionFilter::One(key) => partition == key.as_str(),
        PartitionFilter::Prefix(key) => partition.starts_with(key.as_str()),
        PartitionFilter::Items(key, sort_keys) => {
            partition == key.as_str() && sort_keys.iter().any(|it| it.as_str() == sort_key)
        }
    }
}
